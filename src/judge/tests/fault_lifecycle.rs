//! Which behavior each fault explains, on which nodes, and for how long.

mod recoveries;

use std::assert_matches;

use trialnet_model::{Attach, Fill, Outage, Removal, Repeat};

use super::chaos::chaos_plan;
use super::*;

const SETTLE: u64 = 5000;

impl Sim {
    /// Returns the codes of the findings, in order of detection.
    pub(super) fn codes(&self) -> Vec<&str> {
        self.findings.iter().map(|finding| finding.code.as_str()).collect()
    }

    /// Returns the code, node, height and time of each finding.
    pub(super) fn summaries(&self) -> Vec<(&str, Option<&str>, Option<u64>, i64)> {
        let reported = self.findings.iter().map(|finding| {
            let Finding {
                code,
                node,
                height,
                since_ms,
                ..
            } = finding;
            (code.as_str(), node.as_deref(), *height, *since_ms)
        });
        reported.collect()
    }
}

fn misbehaves(behavior: &str) -> Disruption {
    Disruption::Misbehave {
        behavior: behavior.to_owned(),
        byzantine: false,
    }
}

const fn fill(percent: u8) -> Disruption {
    sample::disk_fill(Fill { percent, size: 1 })
}

const fn stress(cpu: u32) -> Disruption {
    Disruption::Stress { cpu, memory: 1 }
}

/// RPC failures, unrequested exits and requested exits are reported unless the kind of fault explains them.
#[test]
fn a_fault_explains_only_the_effects_of_its_kind() {
    for (kind, silence, exit, end) in [
        (sample::KILL, true, true, true),
        (sample::STOP, true, true, true),
        (sample::RESTART, true, true, true),
        (sample::remove_pod(Removal::Force), true, true, true),
        (sample::DRAIN, true, true, true),
        (sample::node_failure(Outage::Pause), true, true, true),
        (sample::CORDON, false, false, false),
        (sample::PAUSE, true, false, false),
        (sample::READ_ONLY, true, true, true),
        (fill(100), true, true, true),
        (fill(99), false, false, false),
        (stress(1), true, false, false),
        (stress(0), false, false, false),
        (sample::ISOLATE, false, false, false),
        (misbehaves("hang"), true, false, true),
        (misbehaves("crash"), true, true, true),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", kind.clone(), &[1], FaultDuration::UntilHealed);
        let played = |events: &dyn Fn(&mut Sim)| {
            let mut sim = Sim::up(&plan);
            sim.inject(step);
            events(&mut sim);
            sim.codes().join(", ")
        };
        let found = |explained: bool, code: &str| if explained { String::new() } else { code.to_owned() };
        let silent = played(&|sim| {
            sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout);
            sim.run(4400);
        });
        assert_eq!(silent, found(silence, "liveness/hang"), "{kind:?}");
        assert_eq!(
            played(&|sim| sim.exited(1, false)),
            found(exit, "liveness/exit"),
            "{kind:?}"
        );
        let ended = played(&|sim| sim.exited(1, true));
        assert_eq!(ended, found(end, "infra/fault-exceeded-scope"), "{kind:?}");
    }
}

/// A killed and restarted node exits before the revert of the kill is verified.
#[test]
fn an_exit_after_a_restart_is_not_excused_by_the_kill() {
    for (kind, component, found) in [
        (sample::KILL, None, true),
        (sample::STOP, None, true),
        (sample::KILL, Some("node"), true),
        (sample::remove_pod(Removal::Delete { grace: None }), None, true),
        (sample::remove_pod(Removal::Evict), None, true),
        (sample::DRAIN, None, true),
        (sample::node_failure(Outage::Stop), None, true),
        (sample::remove_pod(Removal::Force), None, false),
        // Other components may exit because of the killed one.
        (sample::KILL, Some("app"), false),
        (sample::READ_ONLY, None, false),
        (misbehaves("crash"), None, false),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", kind.clone(), &[1], FaultDuration::UntilHealed);
        plan.fault_mut(step).component = component.map(str::to_owned);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.exited(1, true);
        sim.started(1, 2);
        sim.exited(1, false);
        assert_eq!(
            sim.codes(),
            if found { vec!["liveness/exit"] } else { vec![] },
            "{kind:?}"
        );
    }
}

/// Each container of a pod reports its own events, so those of two components arrive in any order.
#[test]
fn a_pod_deletion_excuses_the_exit_of_each_component_until_its_own_restart() {
    for requested in [true, false] {
        let mut plan = plan(4);
        let deletion = sample::remove_pod(Removal::Delete { grace: None });
        let step = plan.with_fault("f", deletion, &[1], FaultDuration::UntilKubeletRestart);
        let mut sim = Sim::up(&plan);
        sim.kill(step, 1);
        sim.started(1, 2);
        sim.component_exited(1, "app", requested);
        assert_eq!(sim.codes(), [""; 0]);
        sim.exited(1, false);
        assert_eq!(sim.codes(), ["liveness/exit"]);
    }
}

/// One of a node's processes may exit because another was killed, before its own exit is requested. This also applies
/// to a node's second kill.
#[test]
fn a_second_kill_excuses_an_exit_again() {
    let mut plan = plan(4);
    let first = plan.with_fault("first", sample::KILL, &[1], FaultDuration::UntilHealed);
    plan.with_fault("second", sample::KILL, &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(first, 1);
    sim.restart("first", 1);
    sim.run(2000);
    sim.fault("second", FaultState::Planned);
    sim.exited(1, false);
    assert_eq!(sim.codes(), Vec::<String>::new());
    sim.started(1, 3);
    sim.exited(1, false);
    assert_eq!(sim.codes(), ["liveness/exit"], "no fault killed the third process");
}

/// RPC failures count once a `start` has restarted the node. They are excused if the fault still applies, or was
/// injected while the step ran.
#[test]
fn a_start_step_ends_the_fault_that_held_a_node_down() {
    use BackendKind::{Kubernetes, Memory};
    for (kind, duration, backend, before, over) in [
        (sample::KILL, FaultDuration::UntilHealed, Memory, true, true),
        (sample::KILL, FaultDuration::UntilHealed, Memory, false, false),
        (sample::KILL, FaultDuration::UntilKubeletRestart, Memory, true, true),
        (
            sample::KILL,
            FaultDuration::UntilKubeletRestart,
            Kubernetes,
            true,
            false,
        ),
        (sample::READ_ONLY, FaultDuration::UntilHealed, Memory, true, false),
        (
            sample::node_failure(Outage::Stop),
            FaultDuration::UntilHealed,
            Memory,
            true,
            false,
        ),
        (sample::PAUSE, FaultDuration::UntilHealed, Memory, true, false),
        // The engine applies the misbehavior again to the new process.
        (misbehaves("crash"), FaultDuration::UntilHealed, Memory, true, false),
        (misbehaves("hang"), FaultDuration::UntilHealed, Memory, true, false),
    ] {
        let mut plan = plan(4);
        plan.backend = backend;
        let fault = plan.with_fault("f", kind.clone(), &[1], duration);
        let start = plan.step(None, Action::Start { nodes: names(&[1]) });
        let mut sim = Sim::up(&plan);
        if before {
            sim.inject(fault);
        }
        sim.run(200);
        sim.began(start);
        sim.run(200);
        sim.started(1, 2);
        if !before {
            sim.inject(fault);
        }
        sim.ended(start);
        sim.run(1000);
        sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(4400);
        let found = if over { vec!["liveness/hang"] } else { vec![] };
        assert_eq!(sim.codes(), found, "{kind:?} {duration:?} {backend:?} {before}");
    }
}

/// The fault applies to the proposer named in its first record; later records may name no target.
#[test]
fn a_leader_fault_applies_to_the_resolved_target() {
    let mut plan = plan(4);
    let step = plan.with_fault("f", sample::PAUSE, &[], FaultDuration::UntilHealed);
    plan.fault_mut(step).targets = Targets::Leader {
        among: names(&[0, 1, 2, 3]),
    };
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.push(Record::Fault {
        id: "f".into(),
        state: FaultState::Planned,
        targets: names(&[2]),
        detail: String::new(),
        evidence: Vec::new(),
    });
    sim.fault("f", FaultState::Injected);
    sim.fault("f", FaultState::Verified);
    for node in [2, 3] {
        sim.mode[node] = Mode::Unreachable(RpcFailure::Timeout);
    }
    sim.live = false;
    sim.run(4400);
    assert_eq!(sim.report().faults[0].targets, names(&[2]));
    let hangs = |finding: &&Finding| finding.code == "liveness/hang";
    let hanging: Vec<_> = sim.findings.iter().filter(hangs).map(|finding| &finding.node).collect();
    assert_eq!(hanging, [&Some("validator-3".into())]);
}

/// After the last step every fault must be reverted, except those that leave a process stopped.
#[test]
fn only_stopped_processes_may_persist_at_the_end() {
    for (kind, duration, backend, settles) in [
        (sample::KILL, FaultDuration::UntilHealed, BackendKind::Memory, true),
        (
            sample::KILL,
            FaultDuration::UntilKubeletRestart,
            BackendKind::Memory,
            true,
        ),
        (
            sample::KILL,
            FaultDuration::UntilKubeletRestart,
            BackendKind::Kubernetes,
            false,
        ),
        (sample::KILL, FaultDuration::For(Ms(1000)), BackendKind::Memory, false),
        (sample::PAUSE, FaultDuration::UntilHealed, BackendKind::Memory, false),
    ] {
        let mut plan = plan(4);
        plan.backend = backend;
        let step = plan.with_fault("f", kind.clone(), &[1], duration);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.mode[1] = Mode::Unreachable(RpcFailure::Refused);
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        assert_eq!(
            sim.judge.view().is_settled(),
            settles,
            "{kind:?} {duration:?} {backend:?}"
        );
    }
}

/// A node that starts late is judged once it has caught up, or once its timeout expires.
#[test]
fn a_late_node_joins_once_it_is_within_max_lag() {
    for (behind, joined) in [(5, true), (6, false)] {
        let mut plan = plan(5);
        plan.network.nodes[4].start = Start::Manual;
        let start = plan.step(None, Action::Start { nodes: names(&[4]) });
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.began(start);
        sim.started(4, 1);
        sim.mode[4] = Mode::Unpolled;
        sim.sample(4, sim.tip - behind);
        sim.ended(start);
        sim.mode[4] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(SETTLE);
        assert_eq!(sim.codes(), if joined { vec!["liveness/hang"] } else { vec![] });
        sim.run(4000);
        let since = if joined { 1600 } else { 5600 };
        assert_eq!(
            sim.summaries()[0],
            (
                "liveness/hang",
                Some("validator-4"),
                Some(sim.judge.view().height("validator-4").unwrap()),
                since
            )
        );
    }
    // A node without any block has not caught up, however low the other heights are.
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    let start = plan.step(None, Action::Start { nodes: names(&[4]) });
    let mut sim = Sim::up(&plan);
    sim.began(start);
    sim.started(4, 1);
    sim.sample(4, 0);
    sim.ended(start);
    sim.mode[4] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(4800);
    assert_eq!(sim.codes(), [""; 0]);
}

/// A fault's effect vanished. Results from its window prove nothing, but earlier and later ones remain valid.
#[test]
fn an_ineffective_fault_invalidates_results_in_its_window() {
    for (before, reverted, observed, spoilt) in [
        (true, true, true, false),
        (true, false, true, true),
        (false, false, true, false),
        (true, false, false, true),
    ] {
        let mut plan = plan(4);
        let fault = plan.with_fault("f", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
        let peers = plan.with_expect(
            sample::series_in(BuiltinSeries::Peers, at_least(1)),
            Some(&[0]),
            Window::Now,
        );
        let mut sim = Sim::up(&plan);
        let inject = |sim: &mut Sim| {
            sim.inject(fault);
            sim.fault("f", FaultState::NoEffect);
        };
        if before {
            inject(&mut sim);
        }
        if reverted {
            sim.revert("f");
        }
        sim.run(200);
        sim.began(peers);
        sim.run(200);
        if observed {
            sim.push(Record::Peers {
                node: "validator-0".into(),
                sent: Ms(sim.at),
                count: 3,
                names: Vec::new(),
            });
        }
        sim.run(6000);
        if !before {
            inject(&mut sim);
        }
        let outcome = sim.judge.step_outcome(peers);
        assert_eq!(matches!(outcome, StepOutcome::Inconclusive(_)), spoilt, "{outcome:?}");
        // Missing observations then have a known cause, and take its class.
        let report = sim.judge.report();
        let unseen = report
            .findings
            .iter()
            .find(|finding| finding.code == "evidence/not-evaluated");
        assert_eq!(
            unseen.map(|finding| finding.class),
            (!observed).then_some(Class::Infrastructure)
        );
    }
}

#[test]
fn a_fault_step_reports_its_verification() {
    use verdict::StepEnd;
    for (state, end, observed) in [
        (None, StepEnd::Ok, "verified after 0s"),
        (
            Some(FaultState::NoEffect),
            StepEnd::Failed,
            "the effect of \"f\" vanished",
        ),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        if let Some(state) = state {
            sim.fault("f", state);
        }
        let reported = &sim.judge.report().steps[step];
        assert_eq!((reported.state, reported.observed.as_str()), (end, observed));
    }
}

/// For a repeated fault, recovery is measured from the last repetition, and a repetition that never starts is reported.
#[test]
fn a_repeated_fault_ends_with_its_last_repetition() {
    for comes in [true, false] {
        let mut plan = plan(4);
        let first = plan.with_fault("first", sample::ISOLATE, &[3], FaultDuration::For(Ms(1000)));
        let flap = plan.with_fault("flap", sample::ISOLATE, &[3], FaultDuration::For(Ms(1000)));
        let again = Fault {
            id: "flap.2".into(),
            ..plan.fault_mut(flap).clone()
        };
        plan.repeats.push(Repeat {
            step: flap,
            after: Ms(5000),
            fault: again,
        });
        let of = "flap".to_owned();
        let back = plan.with_expect(Condition::Recovery { of: of.into() }, None, Window::Within(Ms(2000)));
        let mut sim = Sim::up(&plan);
        for step in [first, flap] {
            sim.inject(step);
            sim.mode[3] = Mode::Stalled;
            sim.run(1000);
            sim.mode[3] = Mode::Follows;
            sim.revert(["first", "flap"][step]);
            sim.run(800);
        }
        assert_matches!(sim.expect(back, 3000), StepOutcome::Pending(_));
        if comes {
            for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
                sim.fault("flap.2", state);
            }
            sim.mode[3] = Mode::Stalled;
            sim.run(1000);
            sim.mode[3] = Mode::Follows;
            sim.revert("flap.2");
            sim.run(800);
            assert_matches!(sim.judge.step_outcome(back), StepOutcome::Met(_));
            assert_passed(&sim.finish());
        } else {
            let report = sim.finish();
            let missed: Vec<_> = report
                .findings
                .iter()
                .map(|finding| (finding.code.as_str(), finding.step))
                .collect();
            let code = "evidence/not-evaluated";
            assert_eq!(missed, [(code, Some(back)), (code, Some(flap))]);
        }
    }
}

#[test]
fn a_fault_is_over_in_a_terminal_state() {
    use FaultState::*;
    for (states, over) in [
        (&[][..], false),
        (&[Planned, Verified, Reverted], false),
        (&[Planned, Verified, RevertVerified], true),
        (&[Planned, NoEffect], true),
        (&[Planned, Verified, RevertFailed], true),
        (&[Skipped], true),
    ] {
        let mut plan = plan(4);
        plan.with_fault("f", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
        plan.with_fault("other", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        states.iter().for_each(|state| sim.fault("f", *state));
        assert_eq!(sim.judge.view().is_fault_over(&"f".into()), over, "{states:?}");
    }
}

/// The cause must come first in the report, although the step started before it.
#[test]
fn a_step_failure_caused_by_an_infra_error_adds_no_finding() {
    for (node, codes) in [(3, &["infra/image"][..]), (2, &["infra/image", "infra/fault-failed"])] {
        let mut plan = plan(4);
        plan.with_fault("f", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(0);
        sim.push(infra_record("infra/image", Some(node), "it failed"));
        let state = StepState::Failed {
            code: parse_code("infra/fault-failed"),
            class: Class::Infrastructure,
            expected: String::new(),
            observed: String::new(),
            timeout: None,
        };
        sim.push(Record::Step { step: 0, state });
        let mut found = sim.codes();
        found.sort_unstable_by(|a, b| b.cmp(a));
        assert_eq!(found, codes);
    }
}

/// A step fails because of its fault. If the fault already has a finding, the step adds none.
#[test]
fn a_failed_step_is_reported_once() {
    let (effect, revert) = ("infra/fault-failed", "infra/revert-failed");
    for (step, code, state, found) in [
        (0, effect, None, &[(effect, Some(0))][..]),
        (
            0,
            effect,
            Some(FaultState::NoEffect),
            &[("infra/fault-no-effect", Some(0))],
        ),
        (
            0,
            effect,
            Some(FaultState::RevertFailed),
            &[(revert, Some(0)), (effect, Some(0))],
        ),
        (1, revert, None, &[(revert, Some(1))]),
        (1, revert, Some(FaultState::RevertFailed), &[(revert, Some(0))]),
        // The step heals a different fault.
        (
            2,
            revert,
            Some(FaultState::RevertFailed),
            &[(revert, Some(0)), (revert, Some(2))],
        ),
    ] {
        let mut plan = plan(4);
        plan.with_fault("f", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
        plan.with_heal("f");
        plan.with_heal("other");
        let mut sim = Sim::up(&plan);
        sim.inject(0);
        if let Some(state) = state {
            sim.fault("f", state);
        }
        sim.push(Record::Step {
            step,
            state: StepState::Failed {
                code: parse_code(code),
                class: Class::Infrastructure,
                expected: "it is done".to_owned(),
                observed: "it is not".to_owned(),
                timeout: None,
            },
        });
        let reported: Vec<_> = sim
            .findings
            .iter()
            .map(|finding| (finding.code.as_str(), finding.step))
            .collect();
        assert_eq!(reported, found, "{step} {state:?}");
    }
}

/// A failed revert adds no finding if the node was restarted and then crashed.
#[test]
fn a_failed_revert_of_a_crashed_node_is_reported_once() {
    let (exit, revert) = ("liveness/exit", "infra/revert-failed");
    for (kind, requested, off, state, found) in [
        (sample::KILL, false, false, FaultState::RevertFailed, &[exit][..]),
        (sample::KILL, false, true, FaultState::RevertFailed, &[revert]),
        (
            sample::KILL,
            false,
            false,
            FaultState::NoEffect,
            &[exit, "infra/fault-no-effect"],
        ),
        (
            sample::PAUSE,
            true,
            false,
            FaultState::RevertFailed,
            &["infra/fault-exceeded-scope", revert],
        ),
    ] {
        let mut plan = plan(4);
        if off {
            plan.invariants.disabled.insert(Invariant::Restarts);
        }
        let step = plan.with_fault("f", kind, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        if !requested {
            sim.started(1, 2);
        }
        sim.exited(1, requested);
        sim.fault("f", state);
        assert_eq!(sim.codes(), found);
    }
}

/// Removing a pod deletes its data only if the fault declares it, and only while it is active. For a killed process, a
/// wipe has its own record.
#[test]
fn a_height_may_decrease_when_a_pod_loses_its_data() {
    for (kind, wipe, reverted, violated) in [
        (sample::remove_pod(Removal::Force), true, false, false),
        (sample::remove_pod(Removal::Force), true, true, true),
        (sample::remove_pod(Removal::Force), false, false, true),
        (sample::KILL, true, false, true),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", kind.clone(), &[1], FaultDuration::UntilHealed);
        plan.fault_mut(step).wipe = wipe;
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(step);
        if reverted {
            sim.revert("f");
        }
        sim.at += 1;
        sim.sample(1, 3);
        let found = if violated {
            vec!["safety/height-regression"]
        } else {
            vec![]
        };
        assert_eq!(sim.codes(), found, "{kind:?} {wipe} {reverted}");
    }
}

/// The kubelet kills an attached pod that fails its liveness probe during a pause. Trialnet's own pods have no such
/// probe.
#[test]
fn a_pause_may_fail_an_attached_pods_liveness_probe() {
    for (found, kind, target, explained) in [
        (true, sample::PAUSE, 1, true),
        (true, sample::PAUSE, 2, false),
        (true, sample::ISOLATE, 1, false),
        (false, sample::PAUSE, 1, false),
    ] {
        for requested in [true, false] {
            let mut plan = plan(4);
            plan.network.attach = found.then(|| Attach {
                namespace: "theirs".to_owned(),
                selector: String::new(),
                rpc_port: None,
                ports: [].into(),
                parts: Vec::new(),
            });
            let step = plan.with_fault("f", kind.clone(), &[target], FaultDuration::UntilHealed);
            let mut sim = Sim::up(&plan);
            sim.inject(step);
            sim.exited(1, requested);
            assert_eq!(sim.codes().is_empty(), explained, "{kind:?} {target} {requested}");
        }
    }
}

/// An eviction that should be blocked explains an exit while its step runs, and afterwards if it was not blocked.
#[test]
fn an_eviction_explains_an_exit_unless_it_was_blocked() {
    for (node, ended, failed, explained) in [
        (1, false, false, true),
        (1, true, false, false),
        (1, true, true, true),
        (2, false, false, false),
    ] {
        let mut plan = plan(4);
        let nodes = names(&[node]);
        let evict = plan.step(None, Action::Evict { nodes, drain: false });
        let mut sim = Sim::up(&plan);
        sim.began(evict);
        if failed {
            sim.push(Record::Step {
                step: evict,
                state: StepState::Failed {
                    code: parse_code("expect/not-blocked"),
                    class: Class::ExpectationFailed,
                    expected: "it is refused".to_owned(),
                    observed: "it was not".to_owned(),
                    timeout: None,
                },
            });
        } else if ended {
            sim.ended(evict);
        }
        sim.findings.clear();
        sim.exited(1, false);
        assert_eq!(sim.codes().is_empty(), explained, "{node} {ended} {failed}");
    }
}

/// One step kills two nodes and another restarts one of them. Chaos faults may target that node again once it has
/// caught up.
#[test]
fn a_restarted_node_frees_the_fault_budget() {
    let mut plan = chaos_plan(&[1, 2]);
    plan.chaos.as_mut().expect("the plan has a chaos schedule").allow_halt = true;
    let kill = plan.with_fault("k", sample::KILL, &[1, 2], FaultDuration::UntilHealed);
    let start = plan.step(None, Action::Start { nodes: names(&[1]) });
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 1);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Refused);
    sim.live = false;
    sim.run(400);
    sim.began(start);
    sim.started(1, 2);
    sim.ended(start);
    let within_budget =
        |sim: &Sim| ["chaos-1", "chaos-2"].map(|id| sim.judge.view().budget_conflict(&id.into()).is_none());
    assert_eq!(within_budget(&sim), [false, false]);
    sim.mode[1] = Mode::Follows;
    sim.run(400);
    assert_eq!(within_budget(&sim), [true, false]);
}

#[test]
fn before_the_first_block_a_finding_has_no_height() {
    let mut plan = plan(4);
    plan.with_fault("f", sample::ISOLATE, &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::begin(&plan);
    sim.fault("f", FaultState::NoEffect);
    assert_eq!(
        sim.summaries(),
        [("infra/fault-no-effect", Some("validator-1"), None, 0)]
    );
}

/// Hashes reported for height 0 are not compared.
#[test]
fn before_the_first_block_there_is_no_fork() {
    let mut sim = Sim::begin(&plan(2));
    for i in 0..2 {
        sim.wrong_hashes.insert((i, 0), format!("NOTHING-{i}"));
        sim.sample(i, 0);
    }
    sim.at += 30_000;
    sim.push(Record::Tick);
    assert_eq!(sim.codes(), [""; 0]);
}

#[test]
fn a_cut_link_that_disconnects_no_node_does_not_shorten_an_earlier_recovery() {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
    let cut = plan.with_split("cut", &[&[2], &[3]]);
    let mut sim = Sim::up(&plan);
    sim.inject(split);
    sim.mode[3] = Mode::Stalled;
    sim.run(10 * BLOCK);
    sim.revert("split");
    sim.inject(cut);
    sim.run(SETTLE - BLOCK);
    assert_eq!(sim.codes(), [""; 0]);
    sim.run(2 * SETTLE);
    assert_eq!(sim.codes(), ["liveness/lag"]);
}
