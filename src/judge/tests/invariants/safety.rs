//! Safety invariants: forks, changed hashes, height regressions, growth without a quorum and lost transactions.

use super::*;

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
        has_evidence: false,
    };
    sim.push(Record::Headers {
        node: "validator-1".into(),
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
        has_evidence: false,
    };
    let headers_record = |node: &str, at, headers| Record::Headers {
        node: node.into(),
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
        growth
            .excuse
            .as_ref()
            .unwrap()
            .cause
            .contains("the effect of \"split\" vanished"),
        "{growth:?}"
    );
}

#[test]
fn a_lost_transaction_is_a_violation() {
    use trialnet_model::record::TxEvent;
    let mut sim = Sim::up(&plan(4));
    let tx = |event| Record::Tx { id: "t".into(), event };
    let node = || "validator-1".to_owned();
    sim.push(tx(TxEvent::Committed {
        node: node().into(),
        height: 4,
        code: 0,
    }));
    sim.run(1000);
    sim.push(tx(TxEvent::Lost { node: node().into() }));
    let report = sim.finish();
    assert_eq!(
        assert_only_finding(&report, "safety/tx-lost", Class::SafetyViolated, Some(1)).height,
        Some(4)
    );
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
