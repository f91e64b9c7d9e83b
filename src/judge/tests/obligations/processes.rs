//! Which exits count against a node, and which failures stop the run.

use trialnet_model::definition::Definition;

use super::*;

fn tearing_down(plan: &Plan) -> Sim {
    let mut sim = settled(plan, 0);
    sim.audit();
    sim.push(Record::Phase(Phase::TearingDown));
    sim
}

#[test]
fn a_chain_may_declare_clean_exit_codes() {
    let mut plan = plan(1);
    plan.network.definition = Some(Definition {
        clean_exit_codes: vec![66],
        ..Definition::default()
    });
    for (code, state) in [(66, Held), (67, Failed)] {
        let mut sim = tearing_down(&plan);
        sim.stopped(0, code);
        assert_eq!(states(&sim.tear_down(), "clean-shutdown"), [(state, 1)]);
    }
}

#[test]
fn a_node_that_is_killed_within_its_grace_period_is_unchecked() {
    let mut sim = tearing_down(&plan(1));
    sim.stopped(0, 137);
    assert_only_finding(&sim.tear_down(), "evidence/not-evaluated", Class::Inconclusive, Some(0));
}

#[test]
fn a_process_that_starts_during_the_teardown_is_not_awaited() {
    let mut sim = tearing_down(&plan(2));
    sim.stopped(0, 0);
    sim.started(0, 2);
    assert_eq!(sim.judge.awaited_shutdowns(), names(&[1]));
}

#[test]
fn the_shutdown_of_an_aborted_run_is_not_judged() {
    let mut sim = Sim::up(&plan(1));
    sim.push(Record::Phase(Phase::TearingDown));
    sim.stopped(0, 66);
    assert_eq!(states(&sim.tear_down(), "clean-shutdown"), [(Unchecked, 1)]);
}

#[test]
fn a_node_may_fail_to_stop_only_if_a_fault_takes_its_disk_or_its_pod() {
    for (kind, target, duration, is_excused) in [
        (sample::READ_ONLY, 1, FaultDuration::UntilHealed, true),
        (sample::READ_ONLY, 2, FaultDuration::UntilHealed, false),
        (sample::DRAIN, 1, FaultDuration::UntilHealed, true),
        (sample::KILL, 1, FaultDuration::UntilKubeletRestart, true),
        (sample::ISOLATE, 1, FaultDuration::UntilHealed, false),
    ] {
        let mut plan = plan(4);
        plan.backend = BackendKind::Kubernetes;
        let fault = plan.with_fault("f", kind.clone(), &[target], duration);
        let stop = plan.with_fault("s", sample::STOP, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(fault);
        sim.inject(stop);
        sim.stopped(1, 66);
        let expected: Vec<_> = (!is_excused).then_some("liveness/shutdown").into_iter().collect();
        assert_eq!(sim.codes(), expected, "{kind:?} on {target}");
    }
}

#[test]
fn exit_code_127_suggests_a_missing_library_only_at_startup() {
    for (mut sim, has_hint) in [(Sim::begin(&plan(1)), true), (Sim::up(&plan(1)), false)] {
        let exit = NodeEvent::Exited {
            component: "node".to_owned(),
            pid: 101,
            generation: 1,
            code: Some(127),
            signal: None,
            requested: false,
            tail: Vec::new(),
            cause: None,
        };
        sim.node(0, exit);
        assert_eq!(sim.findings[0].expected.contains("LD_LIBRARY_PATH"), has_hint);
    }
}

#[test]
fn a_run_may_continue_after_a_violation_but_not_after_an_infrastructure_error() {
    let violations: [fn(&mut Sim); 2] = [
        |sim| (0..2).for_each(|i| sim.state(i, 50, &i.to_string())),
        |sim| sim.sample(0, 1),
    ];
    for violate in violations {
        for continues in [false, true] {
            let mut plan = plan(2);
            plan.invariants.continue_on_failure = continues;
            let mut sim = Sim::up(&plan);
            sim.run(1000);
            sim.at += 1;
            violate(&mut sim);
            assert_eq!(sim.findings[0].class, Class::SafetyViolated);
            assert_eq!(sim.judge.should_stop(), !continues);
            sim.push(infra_record("infra/rpc", None, "words"));
            assert!(sim.judge.should_stop());
        }
    }
}

#[test]
fn an_infrastructure_error_counts_during_the_teardown() {
    let mut sim = tearing_down(&plan(1));
    sim.push(infra_record("infra/disk-full", None, "none is left"));
    assert_only_finding(&sim.tear_down(), "infra/disk-full", Class::Infrastructure, None);
}
