//! The invariants that are checked throughout a run.

use super::*;

fn stall_node(sim: &mut Sim, i: usize) {
    sim.mode[i] = Mode::Stalled;
}

#[test]
fn a_healthy_run_passes() {
    let mut sim = Sim::up(&plan(4));
    sim.run(5000);
    let report = sim.finish();
    assert_passed(&report);
    assert!(report.coverage.total > 20);
    assert_eq!(report.timings["run"], 5000);
}

#[test]
fn a_fork_names_the_node_in_the_smaller_group() {
    for liar in 0..4 {
        let mut sim = Sim::up(&plan(4));
        sim.wrong_hashes.insert((liar, 9), "OTHER".to_owned());
        sim.run(5000);
        let report = sim.finish();
        let finding = assert_only_finding(&report, "safety/fork", Class::SafetyViolated, Some(liar));
        assert_eq!(finding.height, Some(9));
        assert!(
            finding.observed.starts_with("OTHER from") && finding.observed.contains("parent B8"),
            "{}",
            finding.observed
        );
        assert!(finding.expected.contains("B9 from"), "{}", finding.expected);
        // No other node was named while only two had reported the height.
        let accused: Vec<_> = sim.findings.iter().map(|finding| finding.node.as_deref()).collect();
        assert_eq!(accused, [finding.node.as_deref()]);
    }
}

#[test]
fn the_coverage_of_an_aborted_run_includes_the_height_of_its_fork() {
    let mut sim = Sim::up(&plan(4));
    sim.wrong_hashes.insert((3, 12), "OTHER".to_owned());
    while sim.findings.is_empty() {
        sim.run(200);
    }
    let coverage = sim.tear_down().coverage;
    assert!(coverage.compared >= 12, "{coverage:?}");
}

#[test]
fn a_fork_is_reported_although_a_node_is_not_observed() {
    let mut sim = Sim::up(&plan(4));
    sim.mode[0] = Mode::Unpolled;
    sim.wrong_hashes.insert((3, 9), "OTHER".to_owned());
    let has_fork = |sim: &Sim| sim.findings.iter().any(|finding| finding.code == "safety/fork");
    while sim.height[3] < 9 {
        sim.run(200);
    }
    assert!(!has_fork(&sim), "{:#?}", sim.findings);
    sim.run(2400);
    assert!(has_fork(&sim), "{:#?}", sim.findings);
}

#[test]
fn a_fork_is_detected_after_the_node_exits() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    // The others show height 20 only after node 3 has shown it and died.
    sim.wrong_hashes.insert((3, 20), "OTHER".to_owned());
    sim.sample(3, 20);
    sim.kill(kill, 3);
    sim.run(6000);
    let report = sim.finish();
    assert_eq!(
        assert_finding(&report, "safety/fork", Class::SafetyViolated, Some(3)).height,
        Some(20)
    );
}

#[test]
fn a_lasting_fork_is_one_finding_and_counted() {
    let mut sim = Sim::up(&plan(4));
    for height in 5..20 {
        sim.wrong_hashes.insert((2, height), format!("X{height}"));
    }
    sim.run(5000);
    let report = sim.finish();
    let finding = assert_finding(&report, "safety/fork", Class::SafetyViolated, Some(2));
    assert_eq!(finding.height, Some(5));
    assert!(
        finding.observed.contains("times, last at height"),
        "{}",
        finding.observed
    );
    assert!(report.findings.len() < 4, "{:#?}", report.findings);
}

#[test]
fn a_disabled_invariant_is_listed_and_not_checked() {
    let mut plan = plan(4);
    plan.invariants.disabled.insert(Invariant::Fork);
    let mut sim = Sim::up(&plan);
    sim.wrong_hashes.insert((1, 9), "OTHER".to_owned());
    sim.run(3000);
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(report.disabled_invariants, [Invariant::Fork]);
}

#[test]
fn application_states_are_compared_at_equal_heights() {
    let mut sim = Sim::up(&plan(4));
    for i in 0..4 {
        sim.state(i, 5, "S5");
        sim.state(i, 6, if i == 1 { "WRONG" } else { "S6" });
    }
    sim.run(1000);
    let report = sim.finish();
    let finding = assert_only_finding(&report, "safety/app-state", Class::SafetyViolated, Some(1));
    assert_eq!(finding.height, Some(6));
}

#[test]
fn a_hash_never_changes_on_a_node() {
    let mut sim = Sim::up(&plan(1));
    sim.run(1000);
    sim.wrong_hashes.insert((0, 3), "OTHER".to_owned());
    sim.headers(0, 3, 3);
    let report = sim.finish();
    let finding = assert_only_finding(&report, "safety/hash-change", Class::SafetyViolated, Some(0));
    assert_eq!(finding.height, Some(3));
    assert!(finding.expected.contains("B3") && finding.observed.contains("OTHER"));
}

#[test]
fn a_height_may_decrease_only_after_a_wipe() {
    for (wiped, violated) in [(false, true), (true, false)] {
        let mut plan = plan(4);
        let stop = plan.with_fault("s", sample::STOP, &[2], FaultDuration::For(Ms(1000)));
        let mut sim = Sim::up(&plan);
        sim.run(2000);
        sim.kill(stop, 2);
        sim.run(1000);
        if wiped {
            sim.node(2, NodeEvent::Wiped);
        }
        sim.height[2] = 1;
        sim.restart("s", 2);
        sim.run(2000);
        let report = sim.finish();
        if violated {
            let finding = assert_only_finding(&report, "safety/height-regression", Class::SafetyViolated, Some(2));
            assert!(finding.height < Some(12), "{finding:?}");
        } else {
            assert_passed(&report);
        }
    }
}

/// A node keeps the blocks that it wrote before losing write access, but may lose those that it reported since.
#[test]
fn a_node_that_cannot_write_may_lose_only_later_blocks() {
    let full = sample::disk_fill(trialnet_model::Fill { percent: 100, size: 1 });
    for kind in [full, sample::READ_ONLY] {
        for (back, violated) in [(0, false), (1, true)] {
            let mut plan = plan(4);
            let step = plan.with_fault("s", kind.clone(), &[2], FaultDuration::For(Ms(1000)));
            let mut sim = Sim::up(&plan);
            sim.run(2000);
            let before = sim.height[2];
            sim.inject(step);
            sim.run(600);
            assert!(sim.height[2] > before);
            sim.exited(2, false);
            sim.mode[2] = Mode::Unreachable(RpcFailure::Refused);
            sim.run(600);
            sim.height[2] = before - back;
            sim.restart("s", 2);
            sim.sample(2, before - back);
            sim.run(3000);
            let report = sim.finish();
            if violated {
                let finding = assert_only_finding(&report, "safety/height-regression", Class::SafetyViolated, Some(2));
                assert_eq!(
                    finding.expected,
                    format!("a height of {before} or more, as this node reported before")
                );
            } else {
                assert_passed(&report);
            }
        }
    }
}

#[test]
fn a_late_response_is_not_a_height_regression() {
    let mut sim = Sim::up(&plan(4));
    sim.run(2000);
    sim.sample_at(2, 3, sim.at - 1000);
    sim.run(1000);
    assert_passed(&sim.finish());

    let mut sim = Sim::up(&plan(4));
    sim.run(2000);
    sim.at += 1;
    sim.sample(2, 3);
    sim.run(1000);
    assert_eq!(
        assert_only_finding(
            &sim.finish(),
            "safety/height-regression",
            Class::SafetyViolated,
            Some(2)
        )
        .height,
        Some(3)
    );
}

#[test]
fn a_parent_hash_must_match_the_previous_block() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    let header = Header {
        height: sim.tip + 1,
        hash: format!("B{}", sim.tip + 1),
        parent: "ELSE".to_owned(),
        time: "t".to_owned(),
    };
    sim.push(Record::Headers {
        node: "validator-1".to_owned(),
        sent: Ms(sim.at),
        headers: vec![header],
    });
    sim.run(1000);
    let report = sim.finish();
    assert_only_finding(&report, "safety/parent-link", Class::SafetyViolated, Some(1));
}

/// The faulty node reports first, and its next block has a mismatching parent. With one against one, no node is named
/// yet despite the mismatch.
#[test]
fn a_parent_mismatch_at_a_conflicting_height_is_not_reported() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    let height = sim.tip + 1;
    let header = |height: u64, hash: &str, parent: &str| Header {
        height,
        hash: hash.to_owned(),
        parent: parent.to_owned(),
        time: "t".to_owned(),
    };
    let headers_record = |node: &str, at, headers| Record::Headers {
        node: node.to_owned(),
        sent: Ms(at),
        headers,
    };
    let lies = vec![header(height, "LIE", ""), header(height + 1, "NEXT", "TRUTH")];
    sim.push(headers_record("validator-1", sim.at, lies));
    sim.push(headers_record("validator-0", sim.at, vec![header(height, "TRUTH", "")]));
    assert_eq!(sim.findings, []);
    for node in ["validator-2", "validator-3"] {
        sim.push(headers_record(node, sim.at, vec![header(height, "TRUTH", "")]));
    }
    let found: Vec<_> = sim
        .findings
        .iter()
        .map(|found| (found.code.as_str(), found.node.as_deref()))
        .collect();
    assert_eq!(found, [("safety/fork", Some("validator-1"))]);
}

/// With one against one, both findings name the node that contradicts itself.
#[test]
fn a_tied_fork_names_the_node_that_contradicts_itself() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    let below = sim.tip;
    sim.header(1, below + 1, "LIE", "ELSE");
    sim.header(0, below + 1, "TRUTH", &format!("B{below}"));
    let found = sim
        .findings
        .iter()
        .map(|found| (found.code.as_str(), found.node.as_deref()));
    let found: Vec<_> = found.collect();
    let liar = Some("validator-1");
    assert_eq!(found, [("safety/parent-link", liar), ("safety/fork", liar)]);
}

/// Runs a network with one of four nodes cut off. With `grows`, that node keeps committing blocks.
fn minority(grows: bool, state: Option<FaultState>) -> Report {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
    let heal = plan.with_heal("split");
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    // One block may have been in flight.
    sim.run(200);
    stall_node(&mut sim, 3);
    if grows {
        sim.run(1000);
        sim.mode[3] = Mode::Follows;
    }
    sim.run(2000);
    if let Some(state) = state {
        sim.fault("split", state);
    }
    sim.began(heal);
    sim.mode[3] = Mode::Follows;
    sim.revert("split");
    sim.ended(heal);
    sim.run(1000);
    sim.finish()
}

#[test]
fn a_side_without_quorum_must_not_grow() {
    assert_passed(&minority(false, None));
    let report = minority(true, None);
    let finding = assert_only_finding(&report, "safety/minority-growth", Class::SafetyViolated, Some(3));
    assert_eq!(finding.faults, ["split"]);
    assert!(finding.height.is_some());
}

#[test]
fn growth_under_a_dropped_cut_is_not_a_violation() {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
    let heal = plan.with_heal("split");
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    sim.run(200);
    stall_node(&mut sim, 3);
    sim.fault("split", FaultState::Dropped);
    sim.mode[3] = Mode::Follows;
    sim.run(2000);
    sim.began(heal);
    sim.revert("split");
    sim.ended(heal);
    sim.run(1000);
    assert_passed(&sim.finish());
}

#[test]
fn growth_under_a_cut_that_had_no_effect_proves_nothing() {
    let report = minority(true, Some(FaultState::NoEffect));
    assert_eq!(report.verdict, Verdict::Infrastructure, "{:#?}", report.findings);
    assert!(
        report
            .findings
            .iter()
            .any(|finding| finding.code == "infra/fault-no-effect")
    );
    let growth = report
        .findings
        .iter()
        .find(|finding| finding.code == "safety/minority-growth")
        .unwrap();
    assert!(
        growth.observed.contains("the effect of \"split\" vanished"),
        "{growth:?}"
    );
}

/// A cut exceeds its scope. The finding names the extra node, and the resulting stall is not attributed to the chain.
#[test]
fn a_stall_is_attributed_to_a_fault_that_exceeded_its_scope() {
    let mut plan = plan(4);
    let cut = plan.with_fault("cut", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
    for (state, exceeded_scope) in [
        (None, false),
        (Some(FaultState::NoEffect), false),
        (Some(FaultState::ExceededScope), true),
    ] {
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(cut);
        sim.live = false;
        sim.run(4000);
        if let Some(state) = state {
            sim.push(Record::Fault {
                id: "cut".to_owned(),
                state,
                targets: names(&[1]),
                detail: "links outside its scope are cut".to_owned(),
                evidence: Vec::new(),
            });
        }
        let report = sim.tear_down();
        if exceeded_scope {
            let finding = assert_finding(&report, "infra/fault-exceeded-scope", Class::Infrastructure, Some(1));
            assert_eq!(finding.height, Some(7));
            let stall = assert_finding(&report, "liveness/stall", Class::Infrastructure, None);
            assert!(stall.observed.contains("exceeded its scope"), "{stall:?}");
        } else {
            assert_finding(&report, "liveness/stall", Class::LivenessFailed, None);
        }
    }
}

#[test]
fn a_lost_transaction_is_a_violation() {
    use trialnet_model::record::TxEvent;
    let mut sim = Sim::up(&plan(4));
    let tx = |event| Record::Tx {
        id: "t".to_owned(),
        event,
    };
    let node = || "validator-1".to_owned();
    sim.push(tx(TxEvent::Committed {
        node: node(),
        height: 4,
        code: 0,
    }));
    sim.run(1000);
    sim.push(tx(TxEvent::Lost { node: node() }));
    let report = sim.finish();
    assert_eq!(
        assert_only_finding(&report, "safety/tx-lost", Class::SafetyViolated, Some(1)).height,
        Some(4)
    );
}

#[test]
fn an_ongoing_stall_is_reported() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.live = false;
    sim.run(2800);
    assert!(sim.findings.is_empty(), "{:?}", sim.findings);
    sim.run(2000);
    let found = sim.findings.clone();
    assert_eq!(found.len(), 1, "{found:?}");
    let report = sim.tear_down();
    let finding = assert_only_finding(&report, "liveness/stall", Class::LivenessFailed, None);
    assert_eq!((finding.height, finding.since_ms), (Some(7), 1000));
}

#[test]
fn a_network_that_must_halt_does_not_stall() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[2, 3], FaultDuration::For(Ms::secs(8)));
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.began(kill);
    sim.fault("k", FaultState::Planned);
    for i in [2, 3] {
        sim.exited(i, true);
        sim.mode[i] = Mode::Unreachable(RpcFailure::Refused);
    }
    sim.live = false;
    sim.fault("k", FaultState::Verified);
    sim.ended(kill);
    sim.run(8000);
    for i in [2, 3] {
        sim.started(i, 2);
        sim.mode[i] = Mode::Follows;
    }
    sim.revert("k");
    sim.run(1000);
    sim.live = true;
    sim.run(2000);
    assert_passed(&sim.finish());
}

/// Faults change more often than `max_stall` (three seconds), and the chain must make progress under each.
#[test]
fn a_stall_across_fault_changes_is_reported() {
    for (still, stalls) in [(8000, false), (10_000, true)] {
        let mut plan = plan(4);
        let isolate = || sample::ISOLATE;
        let cuts: Vec<usize> = (0..8)
            .map(|at| plan.with_fault(&format!("f{at}"), isolate(), &[3], FaultDuration::For(Ms(1000))))
            .collect();
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        let began = sim.at;
        for (at, cut) in cuts.into_iter().enumerate() {
            sim.live = sim.at - began >= still;
            sim.inject(cut);
            sim.mode[3] = Mode::Stalled;
            sim.run(1000);
            sim.mode[3] = Mode::Follows;
            sim.revert(&format!("f{at}"));
            sim.run(1000);
        }
        sim.live = true;
        sim.run(2000);
        let report = sim.finish();
        if stalls {
            let finding = assert_only_finding(&report, "liveness/stall", Class::LivenessFailed, None);
            assert_eq!(finding.expected, "the quorum height grows within 9s");
        } else {
            assert_passed(&report);
        }
    }
}

#[test]
fn a_stall_under_a_tolerable_fault_is_reported() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.kill(kill, 3);
    sim.live = false;
    sim.run(6000);
    let report = sim.tear_down();
    let finding = assert_finding(&report, "liveness/stall", Class::LivenessFailed, None);
    assert_eq!(finding.faults, ["k"]);
}

#[test]
fn a_node_that_exits_while_its_rpc_hangs_proves_no_earlier_stall() {
    for (down, stalls) in [(400, false), (8000, true)] {
        let mut plan = plan(4);
        let kill = plan.with_fault("victim", sample::KILL, &[3], FaultDuration::UntilHealed);
        let kind = Disruption::Misbehave {
            behavior: "hang".to_owned(),
            byzantine: false,
        };
        let hang = plan.with_fault("hang", kind, &[2], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 3);
        sim.inject(hang);
        // The chain grows, but only half of the voting power reports it.
        sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(8000);
        sim.exited(2, true);
        sim.live = false;
        sim.run(down);
        let stalled = sim.findings.iter().any(|finding| finding.code == "liveness/stall");
        assert_eq!(stalled, stalls, "{:?}", sim.findings);
    }
}

#[test]
fn an_unobserved_stall_is_a_gap() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode = vec![Mode::Unpolled; 4];
    sim.run(6000);
    sim.mode = vec![Mode::Follows; 4];
    sim.run(1000);
    let report = sim.finish();
    assert_eq!(report.verdict, Verdict::Inconclusive);
    assert!(
        report.findings.iter().all(|finding| finding.code == "evidence/gap"),
        "{:#?}",
        report.findings
    );
}

#[test]
fn a_stall_while_trialnet_is_starved_is_inconclusive() {
    for (late, code, class) in [
        (500, "liveness/stall", Class::LivenessFailed),
        (700, "evidence/starved", Class::Inconclusive),
    ] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        sim.live = false;
        sim.run(2000);
        sim.push(Record::PollDelay {
            by: Ms(late),
            interval: Ms(200),
        });
        sim.run(3000);
        let report = sim.tear_down();
        assert_only_finding(&report, code, class, None);
    }
}

#[test]
fn a_failure_that_outlasts_late_polls_is_reported() {
    let both = |report: &Report, code: &str| {
        let codes: Vec<&str> = report.findings.iter().map(|finding| finding.code.as_str()).collect();
        assert_eq!(codes, [code, "evidence/starved"], "{:#?}", report.findings);
        assert_eq!(report.verdict, Verdict::LivenessFailed);
    };
    let late = |sim: &mut Sim| {
        sim.push(Record::PollDelay {
            by: Ms(700),
            interval: Ms(200),
        });
    };
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.live = false;
    sim.run(2000);
    late(&mut sim);
    sim.run(6000);
    both(&sim.tear_down(), "liveness/stall");

    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(1000);
    late(&mut sim);
    sim.run(7000);
    both(&sim.tear_down(), "liveness/hang");
}

#[test]
fn a_node_that_fell_behind_while_it_was_starved_has_time_to_catch_up() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    stall_node(&mut sim, 1);
    // Before it exceeds `max_lag`.
    sim.run(600);
    sim.push(Record::PollDelay {
        by: Ms(1000),
        interval: Ms(2000),
    });
    sim.run(4400);
    assert_only_finding(&sim.tear_down(), "evidence/starved", Class::Inconclusive, Some(1));
}

#[test]
fn lag_is_reported_unless_a_fault_explains_it() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    stall_node(&mut sim, 1);
    sim.run(5000);
    sim.mode[1] = Mode::Follows;
    sim.run(1000);
    let report = sim.finish();
    assert_eq!(
        assert_only_finding(&report, "liveness/lag", Class::LivenessFailed, Some(1)).height,
        Some(7)
    );

    let mut plan = plan(4);
    let kind = sample::ISOLATE;
    let cut = plan.with_fault("cut", kind, &[1], FaultDuration::For(Ms::secs(5)));
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(cut);
    stall_node(&mut sim, 1);
    sim.run(5000);
    sim.mode[1] = Mode::Follows;
    sim.revert("cut");
    sim.run(1000);
    let report = sim.finish();
    assert_passed(&report);
    assert!(
        report.faults[0].recovery_ms.is_some_and(|ms| (400..1500).contains(&ms)),
        "{:?}",
        report.faults
    );
}

#[test]
fn a_partition_does_not_excuse_the_side_with_the_quorum() {
    let mut plan = plan(7);
    let split = plan.with_split("split", &[&[0, 1, 2, 3, 4, 5], &[6]]);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    stall_node(&mut sim, 6);
    stall_node(&mut sim, 5);
    sim.run(6000);
    let report = sim.tear_down();
    assert_finding(&report, "liveness/lag", Class::LivenessFailed, Some(5));
}

#[test]
fn an_rpc_failure_is_classified_by_its_cause() {
    for (cause, code, class) in [
        (RpcFailure::Refused, "liveness/unreachable", Class::LivenessFailed),
        (
            RpcFailure::InvalidResponse,
            "liveness/unreachable",
            Class::LivenessFailed,
        ),
        (RpcFailure::Timeout, "liveness/hang", Class::LivenessFailed),
        (RpcFailure::PortForward, "infra/port-forward", Class::Infrastructure),
    ] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        sim.mode[2] = Mode::Unreachable(cause);
        sim.run(if cause == RpcFailure::PortForward { 17_000 } else { 6000 });
        sim.mode[2] = Mode::Follows;
        sim.run(1000);
        let report = sim.finish();
        let finding = assert_only_finding(&report, code, class, Some(2));
        assert!(
            cause == RpcFailure::PortForward || finding.observed.contains("while its process is running"),
            "{}",
            finding.observed
        );
    }
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(2000);
    sim.mode[2] = Mode::Follows;
    sim.run(1000);
    assert_passed(&sim.finish());
}

#[test]
fn port_forward_failures_are_timed_separately_from_node_failures() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode = vec![Mode::Unreachable(RpcFailure::PortForward); 4];
    sim.run(3000);
    sim.mode = vec![Mode::Follows; 4];
    sim.run(1000);
    assert_passed(&sim.finish());
    // One port-forward may be down for longer while the other nodes show the chain's state.
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[2] = Mode::Unreachable(RpcFailure::PortForward);
    sim.run(12_000);
    sim.mode[2] = Mode::Follows;
    sim.run(1000);
    assert_passed(&sim.finish());
    // Two seconds without a port-forward, then two of refused connections: neither lasts long enough.
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    for cause in [RpcFailure::PortForward, RpcFailure::Refused] {
        sim.mode[2] = Mode::Unreachable(cause);
        sim.run(2000);
    }
    sim.mode[2] = Mode::Follows;
    sim.run(1000);
    assert_passed(&sim.finish());
    // A busy cluster gets extra time to open a port-forward, up to a timeout.
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Opening);
    sim.run(20_000);
    let findings = sim.tear_down().findings;
    assert!(
        findings.iter().all(|finding| finding.class == Class::Inconclusive),
        "{findings:?}"
    );
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Opening);
    sim.run(32_000);
    assert_only_finding(&sim.tear_down(), "infra/port-forward", Class::Infrastructure, Some(2));
    // All port-forwards are down. The chain may be healthy, so nothing else is reported.
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode = vec![Mode::Unreachable(RpcFailure::PortForward); 4];
    sim.run(17_000);
    let report = sim.tear_down();
    assert!(
        report
            .findings
            .iter()
            .all(|finding| finding.code == "infra/port-forward"),
        "{report:?}"
    );
    assert_eq!(report.findings.len(), 4);
}

#[test]
fn a_declared_kill_explains_rpc_failures_exit_and_restart() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::For(Ms::secs(6)));
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.kill(kill, 0);
    sim.run(6000);
    sim.restart("k", 0);
    sim.run(3000);
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(report.faults[0].verified_ms, Some(1000));
    assert!(report.faults[0].recovery_ms.is_some());
}

#[test]
fn a_crash_is_one_finding() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.exited(1, false);
    sim.mode[1] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(6000);
    let report = sim.tear_down();
    let finding = assert_only_finding(&report, "liveness/exit", Class::LivenessFailed, Some(1));
    assert!(
        finding.observed.contains("code 13") && finding.observed.contains("last words"),
        "{}",
        finding.observed
    );
    assert_eq!(finding.height, Some(7));
}

#[test]
fn an_external_deletion_is_the_only_finding_with_or_without_a_fault() {
    for code in ["infra/pod-deleted", "infra/pod-evicted", "infra/namespace-gone"] {
        for (has_fault, requested) in [(false, true), (false, false), (true, true), (true, false)] {
            let mut plan = plan(4);
            let kill = has_fault.then(|| plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed));
            let mut sim = Sim::up(&plan);
            if let Some(kill) = kill {
                sim.kill(kill, 0);
            }
            sim.push(infra_record(code, Some(1), "deleted externally"));
            sim.exited(1, requested);
            sim.live = false;
            sim.run(8000);
            let findings = sim.tear_down().findings;
            let codes: Vec<_> = findings.iter().map(|finding| finding.code.as_str()).collect();
            assert_eq!(codes, [code], "fault: {has_fault}, requested exit: {requested}");
        }
    }
}

#[test]
fn a_fault_that_affects_another_node_is_reported() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    sim.exited(1, true);
    sim.run(400);
    let report = sim.tear_down();
    assert_finding(&report, "infra/fault-exceeded-scope", Class::Infrastructure, Some(1));
}

#[test]
fn an_unexpected_restart_is_reported() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.started(3, 2);
    sim.run(1000);
    assert_only_finding(&sim.finish(), "liveness/restart", Class::LivenessFailed, Some(3));

    let mut plan = plan(4);
    plan.invariants.disabled.insert(Invariant::Restarts);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.started(3, 2);
    sim.run(1000);
    assert_passed(&sim.finish());
}

#[test]
fn an_exit_before_the_first_block_is_infrastructure() {
    let mut sim = Sim::begin(&plan(4));
    sim.live = false;
    sim.run(200);
    sim.exited(1, false);
    let report = sim.tear_down();
    assert_only_finding(&report, "infra/exit-at-start", Class::Infrastructure, Some(1));
}

#[test]
fn a_late_node_is_judged_once_it_has_caught_up() {
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    plan.network.nodes[4].power = 0;
    let start = plan.step(None, Action::Start { nodes: names(&[4]) });
    let mut sim = Sim::up(&plan);
    sim.run(10_000);
    sim.began(start);
    sim.started(4, 1);
    sim.mode[4] = Mode::Follows;
    sim.ended(start);
    sim.run(2000);
    sim.mode[4] = Mode::Stalled;
    let report = {
        let mut joined = Sim::up(&plan);
        joined.run(10_000);
        joined.began(start);
        joined.started(4, 1);
        joined.mode[4] = Mode::Follows;
        joined.ended(start);
        joined.run(3000);
        joined.finish()
    };
    assert_passed(&report);
    sim.run(6000);
    let report = sim.tear_down();
    assert_finding(&report, "liveness/lag", Class::LivenessFailed, Some(4));
}

/// One of two killed nodes is restarted, which ends the kill for that node only.
#[test]
fn a_node_that_a_step_restarted_is_judged_again() {
    let mut plan = plan(7);
    let kill = plan.with_fault("k", sample::KILL, &[5, 6], FaultDuration::UntilHealed);
    let start = plan.step(None, Action::Start { nodes: names(&[5]) });
    let played = |mode: Mode| {
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.kill(kill, 5);
        sim.exited(6, true);
        sim.mode[6] = Mode::Unreachable(RpcFailure::Refused);
        sim.run(1000);
        sim.began(start);
        sim.started(5, 2);
        sim.mode[5] = Mode::Follows;
        sim.ended(start);
        sim.run(2000);
        sim.mode[5] = mode;
        sim.run(8000);
        sim
    };
    assert_passed(&played(Mode::Follows).finish());
    for (mode, code) in [
        (Mode::Stalled, "liveness/lag"),
        (Mode::Unreachable(RpcFailure::Timeout), "liveness/hang"),
    ] {
        assert_finding(&played(mode).tear_down(), code, Class::LivenessFailed, Some(5));
    }
}

/// Killing two of four nodes halts the chain. Once a step restarts one of them, the chain may resume, and does.
#[test]
fn growth_after_a_start_is_no_violation() {
    let mut plan = plan(4);
    let one = plan.with_fault("one", sample::KILL, &[2], FaultDuration::UntilHealed);
    let other = plan.with_fault("other", sample::KILL, &[3], FaultDuration::UntilHealed);
    let start = plan.step(None, Action::Start { nodes: names(&[2]) });
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.kill(one, 2);
    sim.kill(other, 3);
    sim.run(200);
    sim.live = false;
    sim.run(2000);
    sim.began(start);
    sim.started(2, 2);
    // It votes before it has caught up.
    sim.mode[2] = Mode::Stalled;
    sim.live = true;
    sim.run(1000);
    sim.mode[2] = Mode::Follows;
    sim.revert("one");
    sim.ended(start);
    sim.run(2000);
    assert_passed(&sim.finish());
}

#[test]
fn a_run_must_recover_after_the_last_step() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::For(Ms::secs(1)));
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 1);
    sim.run(1000);
    sim.restart("k", 1);
    stall_node(&mut sim, 1);
    sim.push(Record::Phase(Phase::Settling));
    assert!(sim.judge.describe_unsettled().contains("validator-1"));
    sim.run(5200);
    let report = sim.tear_down();
    assert_finding(&report, "liveness/not-recovered", Class::LivenessFailed, Some(1));
}

/// A crash is one finding, and settling does not wait for that node. If the `restarts` invariant is disabled, the node
/// must recover.
#[test]
fn settling_does_not_wait_for_a_crashed_node() {
    for found in [true, false] {
        let mut plan = plan(4);
        if !found {
            plan.invariants.disabled.insert(Invariant::Restarts);
        }
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.exited(1, false);
        sim.mode[1] = Mode::Unreachable(RpcFailure::Refused);
        sim.run(1000);
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        assert_eq!(sim.judge.is_settled(), found);
        sim.run(5000);
        let code = if found {
            "liveness/exit"
        } else {
            "liveness/not-recovered"
        };
        assert_only_finding(&sim.tear_down(), code, Class::LivenessFailed, Some(1));
    }
}

#[test]
fn a_failed_tx_to_an_unreachable_node_is_not_a_separate_finding() {
    for silent in [true, false] {
        let mut plan = plan(4);
        let tx = plan.step(
            Some("tx"),
            Action::Tx(Tx {
                id: "tx".to_owned(),
                node: "validator-1".to_owned(),
                body: TxBody::Raw("key=1".to_owned()),
            }),
        );
        let mut sim = Sim::up(&plan);
        sim.run(400);
        sim.began(tx);
        if silent {
            sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout);
        }
        let since = Ms(sim.at);
        assert!(!sim.judge.is_failure_resolved("validator-1", since));
        sim.run(6000);
        assert!(sim.judge.is_failure_resolved("validator-1", since));
        sim.push(Record::Step {
            step: tx,
            state: StepState::Failed {
                code: "infra/rpc".to_owned(),
                class: Class::Infrastructure,
                expected: "validator-1 accepts the transaction".to_owned(),
                observed: "request timed out".to_owned(),
            },
        });
        let report = sim.tear_down();
        if silent {
            assert_only_finding(&report, "liveness/hang", Class::LivenessFailed, Some(1));
        } else {
            assert_only_finding(&report, "infra/rpc", Class::Infrastructure, None);
        }
    }
}

#[test]
fn a_validator_change_changes_the_quorum() {
    let mut sim = Sim::up(&plan(4));
    sim.run(400);
    let set = |powers: [u64; 4]| names(&[0, 1, 2, 3]).into_iter().zip(powers).collect::<BTreeMap<_, _>>();
    for i in [2, 3] {
        stall_node(&mut sim, i);
    }
    sim.run(600);
    assert_eq!(sim.judge.quorum_height(), 4);
    for node in names(&[0, 1]) {
        sim.push(Record::Validators {
            node,
            sent: Ms(sim.at),
            height: 5,
            powers: set([100, 100, 10, 10]),
        });
    }
    assert_eq!(sim.judge.quorum_height(), 7);
}

/// The set that most nodes reported is effective, with ties going to the greater height.
#[test]
fn the_most_reported_validator_set_is_effective() {
    for (sets, counts) in [
        (&[(1, 5), (1, 5), (2, 9)][..], 1),
        (&[(2, 9), (1, 5), (1, 5)], 1),
        (&[(1, 5), (2, 9)], 2),
        (&[(2, 9), (1, 5)], 2),
        (&[(1, 5), (2, 9), (1, 10), (2, 6)], 1),
    ] {
        let mut sim = Sim::up(&plan(4));
        for (node, (power, height)) in sets.iter().enumerate() {
            sim.push(Record::Validators {
                node: format!("validator-{node}"),
                sent: Ms(sim.at),
                height: *height,
                powers: [("validator-3".to_owned(), *power)].into(),
            });
        }
        assert_eq!(
            sim.judge.describe_validators(),
            format!("validator-3={counts}"),
            "{sets:?}"
        );
    }
}

/// In a tie, a node that was in the minority earlier is suspected. A fork lists the faults that were active when it was
/// observed.
#[test]
fn an_earlier_minority_breaks_a_fork_tie() {
    let mut plan = plan(4);
    let pauses = ["one", "other"].map(|id| plan.with_delay(id, 1));
    let mut sim = Sim::up(&plan);
    for (node, height, hash) in [(0, 9, "ALONE"), (0, 12, "BOTH"), (1, 12, "BOTH")] {
        sim.wrong_hashes.insert((node, height), hash.to_owned());
    }
    sim.inject(pauses[0]);
    while sim.tip < 12 {
        sim.run(BLOCK);
    }
    sim.inject(pauses[1]);
    sim.run(1000);
    let report = sim.judge.report();
    let forks = report.findings.iter().filter(|finding| finding.code == "safety/fork");
    let forks: Vec<_> = forks
        .map(|fork| (fork.node.as_deref(), fork.height, fork.faults.join(" ")))
        .collect();
    let one = || "one".to_owned();
    assert_eq!(
        forks,
        [
            (Some("validator-0"), Some(9), one()),
            (Some("validator-1"), Some(12), one())
        ]
    );
}

#[test]
fn a_declared_restart_is_no_finding() {
    let mut plan = plan(4);
    let step = plan.with_fault("r", sample::RESTART, &[2], FaultDuration::Immediate);
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.fault("r", FaultState::Planned);
    sim.exited(2, true);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(1000);
    sim.fault("r", FaultState::Injected);
    sim.fault("r", FaultState::Verified);
    sim.restart("r", 2);
    sim.ended(step);
    sim.run(1000);
    assert_passed(&sim.finish());
}

#[test]
fn link_delay_extends_the_stall_limit() {
    for (latency, stalls) in [(100, true), (500, false)] {
        let mut plan = plan(4);
        let kind = sample::delay(
            vec![("validator-0".to_owned(), "validator-1".to_owned())],
            Ms(latency),
            Ms(0),
        );
        let slow = plan.with_fault("slow", kind, &[0, 1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        sim.live = false;
        sim.run(6000);
        assert_eq!(
            sim.findings.iter().any(|finding| finding.code == "liveness/stall"),
            stalls
        );
    }
}

#[test]
fn a_split_without_a_declared_halt_is_judged_too() {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1], &[2, 3]]);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    sim.run(2000);
    let report = sim.tear_down();
    assert_eq!(
        assert_finding(&report, "safety/grew-without-quorum", Class::SafetyViolated, Some(0)).step,
        None
    );
}

#[test]
fn rpc_failures_have_their_own_timeout() {
    let mut plan = plan(4);
    plan.invariants.max_stall = Ms::secs(8);
    for cause in [RpcFailure::Refused, RpcFailure::Broken, RpcFailure::Timeout] {
        for (time, found) in [(2400, false), (4400, true)] {
            let mut sim = Sim::up(&plan);
            sim.run(1000);
            sim.mode[2] = Mode::Unreachable(cause);
            sim.run(time);
            sim.mode[2] = Mode::Follows;
            sim.run(1000);
            let report = sim.finish();
            let code = if cause == RpcFailure::Timeout {
                "liveness/hang"
            } else {
                "liveness/unreachable"
            };
            if found {
                assert_only_finding(&report, code, Class::LivenessFailed, Some(2));
            } else {
                assert_passed(&report);
            }
        }
    }
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(1000);
    sim.push(Record::PollDelay {
        by: Ms(700),
        interval: Ms(200),
    });
    sim.run(3400);
    assert_only_finding(&sim.tear_down(), "evidence/starved", Class::Inconclusive, Some(2));
}

/// Runs a network in which node 1 misbehaves, one of its processes exits, and it restarts.
fn run_misbehavior(behavior: &str, requested: bool) -> Report {
    let mut plan = plan(4);
    let kind = Disruption::Misbehave {
        behavior: behavior.to_owned(),
        byzantine: false,
    };
    let step = plan.with_fault("m", kind, &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.run(1000);
    sim.exited(1, requested);
    sim.mode[1] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(1000);
    sim.restart("m", 1);
    sim.run(2000);
    sim.finish()
}

#[test]
fn only_a_crash_excuses_a_node_that_dies() {
    for behavior in ["crash", "crash@12"] {
        assert_passed(&run_misbehavior(behavior, false));
    }
    for behavior in ["wrong-hash", "hang@12", "height-regression=3"] {
        let report = run_misbehavior(behavior, false);
        assert_only_finding(&report, "liveness/exit", Class::LivenessFailed, Some(1));
        // Trialnet may restart a node whose misbehavior cannot be cleared.
        assert_passed(&run_misbehavior(behavior, true));
    }
}

/// Runs a network in which a node reports this validator set for `time` milliseconds, then the correct one.
fn validator_set(powers: &[(&str, u64)], time: u64, killed: bool) -> (u64, Report) {
    let mut plan = plan(4);
    let step = plan.with_fault("k", sample::PAUSE, &[2], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    if killed {
        sim.inject(step);
    }
    let set = |powers: BTreeMap<String, u64>, sim: &Sim| Record::Validators {
        node: "validator-2".to_owned(),
        sent: Ms(sim.at),
        height: sim.tip,
        powers,
    };
    let powers = powers
        .iter()
        .map(|(name, power)| ((*name).to_owned(), *power))
        .collect();
    sim.push(set(powers, &sim));
    sim.run(time);
    let right = names(&[0, 1, 2, 3]).into_iter().map(|name| (name, 10)).collect();
    sim.push(set(right, &sim));
    sim.run(1000);
    if killed {
        sim.revert("k");
    } else {
        sim.inject(step);
        sim.revert("k");
    }
    sim.run(1000);
    let behind = sim.tip - sim.judge.quorum_height();
    (behind, sim.finish())
}

#[test]
fn a_zero_power_validator_set_is_ignored_and_reported_if_it_persists() {
    for powers in [&[][..], &[("validator-0", 0), ("validator-1", 0)]] {
        let (behind, report) = validator_set(powers, 5000, false);
        assert_eq!(behind, 0, "the quorum height keeps growing");
        let finding = assert_only_finding(&report, "liveness/invalid-response", Class::LivenessFailed, Some(2));
        assert!(finding.observed.contains("without any voting power"), "{finding:?}");
        // There is no finding if it is brief or under a fault.
        for (time, killed) in [(1000, false), (5000, true)] {
            let (behind, report) = validator_set(powers, time, killed);
            assert_eq!(behind, 0);
            assert_passed(&report);
        }
    }
    // A set with any voting power, however small, is accepted.
    let (_, report) = validator_set(&[("validator-2", 1)], 5000, false);
    assert!(
        report
            .findings
            .iter()
            .all(|finding| finding.code != "liveness/invalid-response"),
        "{report:#?}"
    );
}
