//! Expectations that start under a fault.

use std::assert_matches;

use trialnet_model::verdict::StepEnd;

use super::*;

const WITHIN: Window = Window::Within(Ms(30_000));

/// Returns a four-node network in which validator-3 has just been killed for `down` milliseconds. Step 1 is the
/// expectation.
fn killed_for(down: u64, condition: Condition, nodes: Option<&[usize]>) -> Sim {
    let mut plan = plan(4);
    let kill = plan.with_fault("victim", sample::KILL, &[3], FaultDuration::For(Ms(down)));
    plan.with_expect(condition, nodes, WITHIN);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.kill(kill, 3);
    sim
}

/// Runs the expectation on a chain that stops under the fault and grows again after it.
fn run_fragile(sim: &mut Sim, down: u64) -> Report {
    sim.began(1);
    sim.live = false;
    sim.run(down);
    sim.restart("victim", 3);
    sim.live = true;
    sim.run(4000);
    sim.ended(1);
    sim.finish()
}

#[test]
fn progress_under_the_fault_passes_and_is_reported() {
    let mut sim = killed_for(2000, Condition::Progress { blocks: 5 }, None);
    let outcome = sim.expect(1, 2000);
    assert_matches!(
        &outcome,
        StepOutcome::Met(observed) if observed.starts_with("5 blocks were committed during \"victim\"")
    );
    sim.restart("victim", 3);
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(report.faults[0].blocks, Some(9));
}

#[test]
fn progress_after_a_short_fault_is_inconclusive() {
    let mut sim = killed_for(2000, Condition::Progress { blocks: 5 }, None);
    let report = run_fragile(&mut sim, 2000);
    let finding = assert_only_finding(&report, "evidence/fault-ended", Class::Inconclusive, None);
    for text in ["no block was committed during \"victim\" (2s)", "30 of 40"] {
        assert!(finding.observed.contains(text), "{}", finding.observed);
    }
    assert_eq!(report.faults[0].blocks, Some(0));
}

#[test]
fn progress_fails_if_the_stall_under_the_fault_exceeds_max_stall() {
    let mut sim = killed_for(6000, Condition::Progress { blocks: 5 }, None);
    let report = run_fragile(&mut sim, 6000);
    let finding = assert_finding(&report, "expect/progress", Class::LivenessFailed, None);
    assert_eq!(finding.expected, "5 more blocks while \"victim\" is active");
}

#[test]
fn a_stall_is_not_blamed_on_the_chain_if_max_stall_is_disabled() {
    let mut plan = killed_for(6000, Condition::Progress { blocks: 5 }, None).plan;
    plan.invariants.disabled.insert(Invariant::MaxStall);
    let mut sim = Sim::up(&plan);
    sim.kill(0, 3);
    let report = run_fragile(&mut sim, 6000);
    assert_only_finding(&report, "evidence/fault-ended", Class::Inconclusive, None);
}

#[test]
fn a_healthy_chain_under_a_fault_that_is_too_short_is_not_blamed() {
    let mut sim = killed_for(1000, Condition::Progress { blocks: 20 }, None);
    sim.began(1);
    sim.run(1000);
    sim.restart("victim", 3);
    sim.run(5000);
    sim.ended(1);
    let report = sim.finish();
    let finding = assert_only_finding(&report, "evidence/fault-ended", Class::Inconclusive, None);
    assert!(
        finding.observed.contains("4 blocks were committed"),
        "{}",
        finding.observed
    );
}

#[test]
fn blocks_in_flight_are_not_progress() {
    let mut sim = killed_for(2000, Condition::Progress { blocks: 1 }, None);
    sim.began(1);
    sim.run(400);
    sim.live = false;
    sim.run(1600);
    sim.restart("victim", 3);
    sim.live = true;
    sim.run(2000);
    sim.ended(1);
    assert_only_finding(&sim.finish(), "evidence/fault-ended", Class::Inconclusive, None);
}

#[test]
fn height_and_peers_have_to_be_reached_under_the_fault_too() {
    let mut sim = killed_for(2000, Condition::Height(at_least(15)), None);
    let report = run_fragile(&mut sim, 2000);
    assert_only_finding(&report, "evidence/fault-ended", Class::Inconclusive, None);

    let mut sim = killed_for(2000, sample::series_in(BuiltinSeries::Peers, at_least(2)), Some(&[0]));
    let peers = |sim: &mut Sim, count| {
        let (node, sent) = ("validator-0".into(), Ms(sim.at));
        let names = Vec::new();
        sim.push(Record::Peers {
            node,
            sent,
            count,
            names,
        });
    };
    peers(&mut sim, 0);
    sim.began(1);
    sim.run(2000);
    sim.restart("victim", 3);
    peers(&mut sim, 3);
    sim.run(2000);
    sim.ended(1);
    assert_only_finding(&sim.finish(), "evidence/fault-ended", Class::Inconclusive, None);
}

#[test]
fn an_expectation_that_names_the_target_waits_for_its_return() {
    let mut sim = killed_for(2000, Condition::Height(at_least(15)), Some(&[3]));
    assert_passed(&run_fragile(&mut sim, 2000));
}

#[test]
fn an_expectation_that_starts_after_the_fault_is_not_limited() {
    let mut sim = killed_for(1000, Condition::Progress { blocks: 5 }, None);
    sim.run(1000);
    sim.restart("victim", 3);
    assert_matches!(sim.expect(1, 1000), StepOutcome::Met(_));
}

/// Returns a network in which Kubernetes will restart the killed validator-3. Step 1 expects ten blocks.
fn left_to_kubernetes(during: Option<&str>) -> Sim {
    let mut plan = plan(4);
    plan.backend = BackendKind::Kubernetes;
    let kill = plan.with_fault("victim", sample::KILL, &[3], FaultDuration::UntilKubeletRestart);
    let progress = plan.with_expect(Condition::Progress { blocks: 10 }, None, WITHIN);
    plan.steps[progress].during = during.map(Into::into);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 3);
    sim
}

#[test]
fn an_expectation_counts_across_a_fault_that_kubernetes_ends() {
    for (is_live, blocks) in [(true, 3), (false, 0)] {
        let mut sim = left_to_kubernetes(None);
        sim.live = is_live;
        sim.began(1);
        sim.run(600);
        sim.started(3, 2);
        sim.live = true;
        sim.run(3000);
        let step = sim.judge.step_report(&sim.plan.steps[1]);
        assert_eq!(step.state, StepEnd::Ok, "{step:?}");
        let overlap = step.overlap.unwrap();
        assert_eq!((overlap.nodes, overlap.blocks), (vec!["validator-3".into()], blocks));
    }
}

#[test]
fn the_step_of_a_restart_reports_the_blocks_during_it() {
    let mut plan = plan(4);
    let restart = Disruption::Process(trialnet_model::ProcessAction::Restart);
    let step = plan.with_fault("again", restart, &[3], FaultDuration::Immediate);
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.fault("again", FaultState::Planned);
    sim.run(600);
    assert_eq!(sim.judge.step_report(&plan.steps[step]).overlap.unwrap().blocks, 3);
}

#[test]
fn a_chain_that_stays_halted_after_a_fault_that_kubernetes_ends_fails() {
    let mut sim = left_to_kubernetes(None);
    sim.live = false;
    sim.began(1);
    sim.run(600);
    sim.started(3, 2);
    sim.run(31_000);
    assert_eq!(sim.finish().verdict, Class::LivenessFailed);
}

#[test]
fn during_limits_an_expectation_to_a_fault_that_kubernetes_ends() {
    let mut sim = left_to_kubernetes(Some("victim"));
    assert_matches!(sim.expect(1, 3000), StepOutcome::Met(_));

    for has_begun in [true, false] {
        let mut sim = left_to_kubernetes(Some("victim"));
        if has_begun {
            sim.began(1);
        }
        sim.run(600);
        sim.started(3, 2);
        if !has_begun {
            sim.began(1);
        }
        sim.run(3000);
        assert_matches!(sim.judge.step_outcome(1), StepOutcome::Inconclusive(_));
    }
}

/// Returns a four-node network under the first of two one-second pauses of validator-3. Step 1, the expectation, has
/// started.
fn flapping(condition: Condition, window: Window) -> Sim {
    flapping_on(None, condition, window)
}

fn flapping_on(nodes: Option<&[usize]>, condition: Condition, window: Window) -> Sim {
    let mut plan = plan(4);
    let step = plan.with_fault("flap", sample::PAUSE, &[3], FaultDuration::For(Ms(1000)));
    plan.with_expect(condition, nodes, window);
    let mut fault = plan.fault("flap").unwrap().clone();
    fault.id = "flap-2".into();
    plan.repeats.push(Repeat {
        step,
        after: Ms(3000),
        fault,
    });
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.began(1);
    sim
}

#[test]
fn a_height_reached_between_two_repetitions_is_not_met_by_the_next_one() {
    for (fragile, met) in [(false, true), (true, false)] {
        let height = Sim::up(&plan(4)).judge.view.chain.quorum_height() + 3;
        let mut sim = flapping(Condition::Height(at_least(height)), WITHIN);
        sim.live = !fragile;
        sim.run(1000);
        sim.revert("flap");
        sim.live = true;
        sim.run(2000);
        for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
            sim.fault("flap-2", state);
        }
        sim.live = !fragile;
        sim.run(500);
        let outcome = sim.judge.step_outcome(1);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), met, "{outcome:?}");
        assert_eq!(matches!(outcome, StepOutcome::Inconclusive(_)), !met, "{outcome:?}");
    }
}

#[test]
fn only_blocks_during_the_repetitions_of_a_fault_count() {
    for (fragile, met) in [(false, true), (true, false)] {
        let (mut sim, progress) = (flapping(Condition::Progress { blocks: 6 }, WITHIN), 1);
        sim.live = !fragile;
        sim.run(1000);
        sim.revert("flap");
        sim.live = true;
        sim.run(2000);
        assert_matches!(sim.judge.step_outcome(progress), StepOutcome::Pending(_));
        for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
            sim.fault("flap-2", state);
        }
        sim.live = !fragile;
        sim.run(1000);
        let outcome = sim.judge.step_outcome(progress);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), met, "{outcome:?}");
        assert!(!matches!(outcome, StepOutcome::Pending(_)));
    }
}

#[test]
fn progress_that_is_due_between_two_repetitions_fails_only_with_too_few_blocks_in_total() {
    for (blocks, code) in [(4, "evidence/not-evaluated"), (50, "expect/progress")] {
        let mut sim = flapping(Condition::Progress { blocks }, Window::Within(Ms(2000)));
        sim.live = false;
        sim.run(1000);
        sim.revert("flap");
        sim.live = true;
        sim.run(1200);
        let finding = &sim.findings[0];
        assert_eq!(finding.code, code);
        let text = "no block was committed during \"flap\" (1s), although";
        assert!(finding.observed.contains(text), "{finding:?}");
    }
}

#[test]
fn blocks_under_the_fault_that_preceded_the_step_are_mentioned() {
    let mut sim = killed_for(2000, Condition::Progress { blocks: 5 }, None);
    sim.run(600);
    let outcome = sim.expect(1, 0);
    let note = "preceded this step or were already in progress";
    assert_matches!(&outcome, StepOutcome::Pending(text) if text.contains(note));
}

#[test]
fn a_height_reached_after_an_infrastructure_error_has_ended_the_fault_is_not_met() {
    let mut plan = plan(4);
    let delay = plan.with_delay("slow", 50);
    let step = plan.with_expect(Condition::Height(at_least(4)), Some(&[1]), Window::Within(Ms(1000)));
    let mut sim = Sim::up(&plan);
    sim.inject(delay);
    sim.began(step);
    sim.push(infra_record("infra/rpc", None, "words"));
    sim.revert("slow");
    sim.run(1200);
    let outcome = sim.judge.step_outcome(step);
    let reason = "possibly only after a fault had ended";
    assert_matches!(&outcome, StepOutcome::Inconclusive(text) if text.contains(reason));
}

#[test]
fn on_the_quorum_side_a_partition_limits_only_conditions_that_its_end_can_restore() {
    let version = sample::version_is("1");
    for (condition, is_met) in [(Condition::Height(at_least(3)), false), (version, true)] {
        let mut plan = plan(4);
        let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
        let step = plan.with_expect(condition, Some(&[0]), WITHIN);
        let mut sim = Sim::up(&plan);
        sim.inject(split);
        sim.began(step);
        sim.revert("split");
        sim.run(400);
        let outcome = sim.judge.step_outcome(step);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), is_met, "{outcome:?}");
    }
}

#[test]
fn a_chaos_fault_does_not_limit_an_expectation() {
    let mut plan = super::chaos::chaos_plan(&[3]);
    let step = plan.with_expect(Condition::Progress { blocks: 8 }, None, WITHIN);
    let mut sim = Sim::up(&plan);
    sim.inject_chaos("chaos-1", 3);
    assert_matches!(sim.expect(step, 1600), StepOutcome::Met(_));
}

#[test]
fn an_expired_fault_does_not_limit_an_expectation_even_before_its_revert() {
    let mut sim = killed_for(200, Condition::Progress { blocks: 2 }, None);
    sim.run(400);
    assert_matches!(sim.expect(1, 400), StepOutcome::Met(_));
}

#[test]
fn the_progress_of_named_nodes_between_two_repetitions_does_not_count() {
    let mut sim = flapping_on(Some(&[0]), Condition::Progress { blocks: 6 }, WITHIN);
    sim.live = false;
    sim.run(1000);
    sim.revert("flap");
    sim.live = true;
    sim.run(2000);
    for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
        sim.fault("flap-2", state);
    }
    assert_matches!(sim.judge.step_outcome(1), StepOutcome::Inconclusive(_));
}

#[test]
fn the_nodes_outside_the_scope_of_a_fault_do_not_become_its_targets() {
    let mut plan = plan(4);
    let pause = plan.with_fault("p", sample::PAUSE, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.inject(pause);
    sim.push(Record::Fault {
        id: "p".into(),
        state: FaultState::ExceededScope,
        targets: names(&[2]),
        detail: "validator-2 does not respond".to_owned(),
        evidence: Vec::new(),
    });
    assert_eq!(sim.tear_down().faults[0].targets, names(&[0]));
}
