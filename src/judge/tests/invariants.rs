//! The invariants that are checked throughout a run.

mod safety;
mod stalls_and_lag;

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
fn a_lost_port_forward_gets_the_settle_timeout_to_return() {
    let mut plan = plan(4);
    plan.timeouts.settle = Ms::secs(90);
    for (outage, is_reported) in [(80_000, false), (92_000, true)] {
        let mut sim = Sim::up(&plan);
        sim.mode[2] = Mode::Unreachable(RpcFailure::PortForward);
        sim.run(outage);
        let findings = sim.tear_down().findings;
        let found = findings.iter().find(|finding| finding.code == "infra/port-forward");
        assert_eq!(found.is_some(), is_reported, "{findings:?}");
        assert!(found.is_none_or(|finding| finding.expected.contains("timeouts.settle")));
    }
}

#[test]
fn a_finding_quotes_the_recent_warnings_about_its_own_pod() {
    let mut sim = Sim::up(&plan(4));
    let warn = |node: &str, reason: &str| Record::PodWarning {
        node: node.into(),
        reason: reason.to_owned(),
        message: "it failed".to_owned(),
    };
    sim.push(warn("validator-2", "FailedScheduling"));
    sim.run(20_000);
    sim.push(warn("validator-1", "Unhealthy"));
    sim.push(warn("validator-2", "FailedPreStopHook"));
    sim.mode[2] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(6000);
    let mut lines = sim.tear_down().findings.swap_remove(0).diagnosis;
    lines.retain(|line| line.contains("Kubernetes"));
    assert_eq!(lines, ["validator-2: Kubernetes reported FailedPreStopHook: it failed"]);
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
        sim.run(if cause == RpcFailure::PortForward { 32_000 } else { 6000 });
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
    sim.run(32_000);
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
fn timeouts_that_alternate_with_slow_port_forwards_are_reported() {
    let mut sim = Sim::up(&plan(4));
    for cause in [RpcFailure::Timeout, RpcFailure::Opening].repeat(9) {
        sim.mode[2] = Mode::Unreachable(cause);
        sim.run(2000);
    }
    assert_only_finding(&sim.tear_down(), "infra/port-forward", Class::Infrastructure, Some(2));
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
    assert!(sim.describe_unsettled().contains("validator-1"));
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
        assert_eq!(sim.judge.view().is_settled(), found);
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
                id: "tx".into(),
                node: "validator-1".into(),
                body: TxBody::Raw("key=1".to_owned()),
                fails: None,
                from: None,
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
                code: parse_code("infra/rpc"),
                class: Class::Infrastructure,
                expected: "validator-1 accepts the transaction".to_owned(),
                observed: "request timed out".to_owned(),
                timeout: None,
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
    let set = |powers: [u64; 4]| {
        names(&[0, 1, 2, 3])
            .into_iter()
            .map(String::from)
            .zip(powers)
            .collect::<BTreeMap<_, _>>()
    };
    for i in [2, 3] {
        stall_node(&mut sim, i);
    }
    sim.run(600);
    assert_eq!(sim.judge.view().quorum_height(), 4);
    for node in names(&[0, 1]) {
        sim.push(Record::Validators {
            node,
            sent: Ms(sim.at),
            height: 5,
            powers: set([100, 100, 10, 10]),
        });
    }
    assert_eq!(sim.judge.view().quorum_height(), 7);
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
                node: format!("validator-{node}").into(),
                sent: Ms(sim.at),
                height: *height,
                powers: [("validator-3".to_owned(), *power)].into(),
            });
        }
        assert_eq!(
            sim.judge.view().describe_validators(),
            format!("validator-3={counts}"),
            "{sets:?}"
        );
    }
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
        node: "validator-2".into(),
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
    let right = names(&[0, 1, 2, 3]).into_iter().map(|name| (name.into(), 10)).collect();
    sim.push(set(right, &sim));
    sim.run(1000);
    if killed {
        sim.revert("k");
    } else {
        sim.inject(step);
        sim.revert("k");
    }
    sim.run(1000);
    let behind = sim.tip - sim.judge.view().quorum_height();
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
