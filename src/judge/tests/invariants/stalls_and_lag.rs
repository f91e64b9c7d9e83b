//! Stalls of the chain, and nodes that lag behind it.

use super::*;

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
                id: "cut".into(),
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
            assert!(
                stall.excuse.as_ref().unwrap().cause.contains("exceeded its scope"),
                "{stall:?}"
            );
        } else {
            assert_finding(&report, "liveness/stall", Class::LivenessFailed, None);
        }
    }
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
    for (still, stalls) in [(2000, false), (6000, true)] {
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
            assert_eq!(finding.expected, "the quorum height grows within 3s");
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

/// Returns four validators after a fault has made node 3 unreachable, and node 2 has missed the latest blocks.
fn start_with_unreachable_and_stalled_nodes(disruption: Disruption) -> Sim {
    let mut plan = plan(4);
    let fault = plan.with_fault("victim", disruption, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.mode[3] = Mode::Unreachable(RpcFailure::Timeout);
    sim.inject(fault);
    sim.mode[2] = Mode::Stalled;
    sim.run(1000);
    sim
}

fn hang() -> Disruption {
    Disruption::Misbehave {
        behavior: "hang".to_owned(),
        byzantine: false,
    }
}

#[test]
fn a_halt_at_unequal_heights_is_reported_while_a_node_is_unreachable() {
    for disruption in [sample::PAUSE, hang()] {
        for (halt, verdict) in [(1000, Verdict::Passed), (8000, Verdict::LivenessFailed)] {
            let mut sim = start_with_unreachable_and_stalled_nodes(disruption.clone());
            sim.live = false;
            sim.run(halt);
            sim.mode = vec![Mode::Follows; 4];
            sim.live = true;
            sim.revert("victim");
            sim.run(3000);
            assert_eq!(sim.finish().verdict, verdict, "{disruption:?}: {:?}", sim.findings);
        }
    }
}

#[test]
fn an_unreachable_validator_does_not_hide_the_lag_of_another() {
    for disruption in [sample::PAUSE, hang()] {
        let mut sim = start_with_unreachable_and_stalled_nodes(disruption);
        sim.run(8000);
        let found: Vec<_> = sim
            .summaries()
            .into_iter()
            .map(|(code, node, ..)| (code, node))
            .collect();
        assert_eq!(found, [("liveness/lag", Some("validator-2"))]);
    }
}

#[test]
fn a_node_that_syncs_old_blocks_does_not_hide_a_halt() {
    let mut plan = plan_with_leaf_node();
    plan.invariants.max_lag = 100;
    let fault = plan.with_fault("victim", hang(), &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.mode[4] = Mode::Stalled;
    sim.run(3000);
    sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout);
    sim.inject(fault);
    sim.mode[2] = Mode::Stalled;
    sim.run(400);
    sim.live = false;
    for behind in [2, 1, 0, 0, 0] {
        sim.height[4] = sim.height[2] - behind;
        sim.run(900);
    }
    assert_finding(&sim.tear_down(), "liveness/stall", Class::LivenessFailed, None);
}

#[test]
fn a_validator_that_follows_a_growing_chain_causes_no_stall_when_another_exits() {
    // Node 2 is a validator, and node 4 is not.
    for (follower, is_live, stalls) in [(2, true, false), (2, false, true), (4, true, true)] {
        let mut plan = plan_with_leaf_node();
        plan.invariants.max_lag = 100;
        let kill = plan.with_fault("victim", sample::KILL, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.mode[2] = Mode::Stalled;
        sim.mode[4] = Mode::Stalled;
        sim.run(3000);
        sim.kill(kill, 1);
        sim.live = is_live;
        for _ in 0..6 {
            sim.height[follower] += 1;
            sim.run(1000);
        }
        let stalled = sim.findings.iter().any(|finding| finding.code == "liveness/stall");
        assert_eq!(stalled, stalls, "{:?}", sim.findings);
    }
}

#[test]
fn a_wait_that_too_few_validators_witness_is_inconclusive() {
    for (is_live, time, verdict) in [
        (true, 8000, Verdict::Passed),
        (false, 4000, Verdict::Passed),
        (false, 8000, Verdict::Inconclusive),
    ] {
        let mut plan = plan(4);
        let fault = plan.with_fault("victim", hang(), &[1, 2, 3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(fault);
        sim.mode[1..].fill(Mode::Unreachable(RpcFailure::Timeout));
        sim.live = is_live;
        sim.run(time);
        sim.mode.fill(Mode::Follows);
        sim.live = true;
        sim.revert("victim");
        sim.run(3000);
        let report = sim.finish();
        assert_eq!(report.verdict, verdict, "{is_live} {time}: {:?}", report.findings);
        for finding in &report.findings {
            assert!(
                finding.observed.starts_with("no node reported a new block for 8"),
                "{finding:?}"
            );
        }
    }
}

#[test]
fn a_node_that_exits_while_its_rpc_hangs_proves_no_earlier_stall() {
    for (down, stalls) in [(400, false), (8000, true)] {
        let mut plan = plan(4);
        let kill = plan.with_fault("victim", sample::KILL, &[3], FaultDuration::UntilHealed);
        let hang = plan.with_fault("hang", hang(), &[2], FaultDuration::UntilHealed);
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
    sim.run(8000);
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
fn link_delay_extends_the_stall_limit() {
    for (latency, stalls) in [(100, true), (500, false)] {
        let mut plan = plan(4);
        let kind = sample::delay(vec![("validator-0".into(), "validator-1".into())], Ms(latency), Ms(0));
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
