//! Twins, and the evidence of double signs.

use std::assert_matches;

use super::*;

/// Four validators, and node 4 as the twin of node 0. Step 0 is the fault `twin`.
fn with_twin() -> Plan {
    let mut plan = plan(5);
    let twin = &mut plan.network.nodes[4];
    (twin.role, twin.power, twin.start, twin.twin_of) = (Role::Full, 0, Start::Manual, names(&[0]).pop());
    plan.with_fault(
        "twin",
        Disruption::Twin {
            copy: Vec::new(),
            refusal: None,
        },
        &[0],
        FaultDuration::UntilHealed,
    );
    plan
}

fn start_twin(sim: &mut Sim) {
    sim.inject(0);
    sim.started(4, 1);
    sim.mode[4] = Mode::Follows;
    sim.run(1000);
}

fn commit_evidence(sim: &mut Sim, against: usize) {
    let (node, validator) = (names(&[1]).concat(), names(&[against]).concat());
    sim.push(Record::DoubleSign {
        node: node.into(),
        validator,
        height: 4,
        signed_height: 3,
    });
}

#[test]
fn evidence_is_a_finding_unless_that_validator_has_had_a_twin() {
    for (is_started, against) in [(true, 0), (false, 0), (true, 2)] {
        let mut sim = Sim::up(&with_twin());
        if is_started {
            start_twin(&mut sim);
            sim.exited(4, true);
            sim.revert("twin");
        }
        commit_evidence(&mut sim, against);
        match (is_started, against) {
            (true, 0) => assert_passed(&sim.finish()),
            _ => {
                _ = assert_finding(
                    &sim.tear_down(),
                    "safety/double-sign",
                    Class::SafetyViolated,
                    Some(against),
                )
            }
        }
    }
}

#[test]
fn expected_evidence_needs_a_tombstone_on_a_chain_that_jails() {
    for (jails, has_evidence, is_tombstoned, is_met) in [
        (false, true, false, true),
        (false, false, false, false),
        (true, true, false, false),
        (true, true, true, true),
    ] {
        let mut plan = with_twin();
        plan.network.jails = jails;
        let step = plan.with_expect(
            Condition::Evidence { against: names(&[0]) },
            None,
            Window::Within(Ms(2000)),
        );
        let mut sim = Sim::up(&plan);
        start_twin(&mut sim);
        if has_evidence {
            commit_evidence(&mut sim, 0);
        }
        if is_tombstoned {
            sim.push(Record::Tombstoned {
                validator: names(&[0]).concat().into(),
                slashed: "5 of 100 stake".into(),
            });
        }
        let outcome = sim.expect(step, 3000);
        assert_matches!(
            (&outcome, is_met),
            (StepOutcome::Met(_), true) | (StepOutcome::Failed(_), false),
            "{outcome:?}"
        );
        assert_eq!(
            sim.findings.iter().any(|finding| finding.code == "expect/evidence"),
            !is_met
        );
    }
}

#[test]
fn a_twin_completes_a_quorum_only_apart_from_its_validator() {
    for (growing, stalled, is_legal) in [([2, 3, 4], [0, 1], true), ([0, 1, 4], [2, 3], false)] {
        let mut plan = with_twin();
        let split = plan.with_split("split", &[&growing, &stalled]);
        let mut sim = Sim::up(&plan);
        start_twin(&mut sim);
        sim.inject(split);
        stalled.into_iter().for_each(|i| sim.mode[i] = Mode::Stalled);
        sim.run(5000);
        assert_eq!(sim.summaries().is_empty(), is_legal, "{:?}", sim.summaries());
    }
}

#[test]
fn a_twin_that_lags_or_exits_is_not_a_failure_of_the_chain() {
    let mut sim = Sim::up(&with_twin());
    start_twin(&mut sim);
    sim.mode[4] = Mode::Stalled;
    sim.run(20_000);
    assert_eq!(sim.summaries(), []);
    sim.exited(4, false);
    assert_finding(
        &sim.tear_down(),
        "infra/fault-no-effect",
        Class::Infrastructure,
        Some(4),
    );
}

fn reports_double_sign(sim: &Sim) -> bool {
    sim.findings.iter().any(|finding| finding.code == "safety/double-sign")
}

#[test]
fn a_double_sign_from_before_the_run_is_ignored_only_on_an_attached_network() {
    // The conflicting votes are at height 3.
    for (is_attached, ready_height, is_reported) in [
        (true, Some(2), true),
        (true, Some(3), true),
        (true, Some(4), false),
        (true, None, false),
        (false, Some(4), true),
    ] {
        let mut plan = plan(4);
        plan.network.attach = is_attached.then(|| Attach {
            namespace: "theirs".to_owned(),
            selector: "app=node".to_owned(),
            rpc_port: None,
            ports: [].into(),
            parts: Vec::new(),
        });
        let mut sim = Sim::begin(&plan);
        if let Some(height) = ready_height {
            sim.run(height * BLOCK);
            sim.push(Record::Ready);
        }
        commit_evidence(&mut sim, 0);
        assert_eq!(reports_double_sign(&sim), is_reported, "{is_attached} {ready_height:?}");
    }
}

#[test]
fn a_node_may_double_sign_once_a_step_has_tampered_with_its_signing_state() {
    let id = || "s".to_owned();
    let kill = |wipe, keep: Option<&str>| {
        let fault = sample::fault(
            "s",
            sample::KILL,
            Targets::Nodes(names(&[0])),
            FaultDuration::UntilHealed,
        );
        let keep: Vec<_> = keep.map(str::to_owned).into_iter().collect();
        Action::Fault(Fault { wipe, keep, ..fault })
    };
    let restore = |resets_signing_state| {
        Action::Snapshot(Snapshot {
            id: id().into(),
            nodes: names(&[0]),
            restore: true,
            resets_signing_state,
        })
    };
    let corrupt = Action::CorruptFiles(Corrupt {
        id: id().into(),
        nodes: names(&[0]),
        file: "state.json".to_owned(),
        bytes: 1,
    });
    for (action, tampers) in [
        (kill(true, None), true),
        (kill(true, Some("state.json")), false),
        (kill(false, None), false),
        (restore(true), true),
        (restore(false), false),
        (corrupt, true),
    ] {
        let mut plan = plan(4);
        plan.step(Some("s"), action.clone());
        for (has_begun, against, is_reported) in [(true, 0, !tampers), (false, 0, true), (true, 2, true)] {
            let mut sim = Sim::up(&plan);
            match action {
                _ if !has_begun => {}
                Action::Fault(_) => sim.kill(0, 0),
                _ => sim.began(0),
            }
            commit_evidence(&mut sim, against);
            assert_eq!(
                reports_double_sign(&sim),
                is_reported,
                "{action:?} {has_begun} {against}"
            );
        }
    }
}

#[test]
fn a_missing_tombstone_is_mentioned_only_on_a_chain_that_jails() {
    for (jails, suffix) in [(false, ""), (true, ", but it is not tombstoned")] {
        let mut plan = plan(4);
        plan.network.jails = jails;
        let step = plan.with_expect(
            Condition::Evidence { against: names(&[0]) },
            None,
            Window::Within(Ms(1000)),
        );
        let mut sim = Sim::up(&plan);
        commit_evidence(&mut sim, 0);
        sim.expect(step, 200);
        let observed = format!("block 4 proves that validator-0 signed conflicting votes at height 3{suffix}");
        assert_eq!(sim.report().steps[step].observed, observed);
    }
}

#[test]
fn a_fault_on_a_twin_alone_ends_with_the_progress_of_the_other_nodes() {
    let mut plan = with_twin();
    let pause = plan.with_fault("f", sample::PAUSE, &[4], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    start_twin(&mut sim);
    sim.inject(pause);
    sim.mode[4] = Mode::Stalled;
    sim.revert("f");
    sim.run(1000);
    assert_eq!(sim.report().faults[1].recovery_ms, Some(600));
}

#[test]
fn a_refusing_twin_must_exit_with_the_expected_error() {
    for (cause, codes) in [
        ("panic: key in use", &[][..]),
        ("panic: nil map", &["expect/twin-exit"]),
    ] {
        let mut plan = with_twin();
        plan.network.nodes[4].name = trialnet_model::Node::twin_name(&plan.network.nodes[0].name);
        plan.fault_mut(0).disruptions = vec![Disruption::Twin {
            copy: Vec::new(),
            refusal: Some("key in use".into()),
        }];
        let mut sim = Sim::up(&plan);
        sim.inject(0);
        let exit = NodeEvent::Exited {
            component: "node".into(),
            pid: 1,
            generation: 1,
            code: Some(2),
            signal: None,
            requested: false,
            tail: vec!["checking for a key in use".into()],
            cause: Some(cause.into()),
        };
        sim.push(Record::Node {
            node: plan.network.nodes[4].name.clone(),
            event: exit,
        });
        assert_eq!(sim.codes(), codes);
    }
}
