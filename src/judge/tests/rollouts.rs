//! Rollouts, in which a controller replaces pods.

use trialnet_model::kubernetes::objects::{Change, GroupState, StepChange};

use super::*;

const DOWN: Mode = Mode::Unreachable(RpcFailure::Refused);

/// Returns a plan of seven validators whose only step is a rollout of the first three.
fn rollout_plan(max_unavailable: usize) -> (Plan, usize) {
    let mut plan = plan(7);
    let restart = Disruption::Process(trialnet_model::ProcessAction::Restart);
    let step = plan.with_fault("rollout", restart, &[0, 1, 2], FaultDuration::Immediate);
    plan.fault_mut(step).max_unavailable = Some(max_unavailable);
    (plan, step)
}

/// Runs a rollout in which each batch of nodes is in `mode` for 3 s.
fn roll_out(sim: &mut Sim, step: usize, mode: Mode, batches: &[&[usize]]) -> Report {
    sim.run(1000);
    sim.began(step);
    for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
        sim.fault("rollout", state);
    }
    for batch in batches {
        batch.iter().for_each(|i| sim.mode[*i] = mode);
        sim.run(3000);
        batch.iter().for_each(|i| sim.mode[*i] = Mode::Follows);
    }
    sim.run(1000);
    sim.revert("rollout");
    sim.ended(step);
    sim.run(3000);
    sim.finish()
}

#[test]
fn a_rollout_within_its_limit_passes() {
    for (limit, batches) in [(1, &[&[0][..], &[1], &[2]][..]), (2, &[&[0, 1], &[2]])] {
        let (plan, step) = rollout_plan(limit);
        assert_passed(&roll_out(&mut Sim::up(&plan), step, DOWN, batches));
    }
}

#[test]
fn a_rollout_beyond_its_limit_fails_and_names_the_nodes() {
    let (plan, step) = rollout_plan(1);
    let report = roll_out(&mut Sim::up(&plan), step, DOWN, &[&[0], &[1, 2]]);
    let finding = assert_only_finding(&report, "expect/max-unavailable", Class::ExpectationFailed, None);
    assert!(finding.observed.starts_with("validator-1"), "{finding:?}");
    assert!(finding.observed.contains("validator-2"), "{finding:?}");
    assert!(!finding.observed.contains("repeated"), "{finding:?}");
}

#[test]
fn outages_must_overlap_for_a_second_and_late_polls_excuse_only_timeouts() {
    use RpcFailure::{Refused, Timeout};

    for (cause, code) in [(Refused, "expect/max-unavailable"), (Timeout, "evidence/starved")] {
        let (plan, step) = rollout_plan(1);
        let mut sim = Sim::up(&plan);
        sim.began(step);
        sim.fault("rollout", FaultState::Planned);
        for pause in [BLOCK, 999, 1] {
            sim.at += pause;
            sim.push(Record::PollDelay {
                by: Ms(900),
                interval: Ms(BLOCK),
            });
            sim.rpc_failure(0, Refused);
            assert!(sim.findings.is_empty());
            sim.rpc_failure(1, cause);
        }
        assert_eq!(sim.codes(), [code]);
    }
}

#[test]
fn a_fault_that_has_just_ended_does_not_excuse_a_rollout() {
    let (mut plan, step) = rollout_plan(1);
    let restart = Disruption::Process(trialnet_model::ProcessAction::Restart);
    let earlier = plan.with_fault("earlier", restart, &[0, 1], FaultDuration::Immediate);
    plan.invariants.disabled.insert(Invariant::MaxStall);
    let mut sim = Sim::up(&plan);
    sim.inject(earlier);
    sim.revert("earlier");
    // Without new blocks, the earlier fault's nodes never count as recovered.
    sim.live = false;
    let report = roll_out(&mut sim, step, DOWN, &[&[0, 1]]);
    assert_finding(&report, "expect/max-unavailable", Class::ExpectationFailed, None);
}

#[test]
fn a_lost_port_forward_does_not_make_a_node_unavailable() {
    let (plan, step) = rollout_plan(1);
    let lost = Mode::Unreachable(RpcFailure::PortForward);
    let report = roll_out(&mut Sim::up(&plan), step, lost, &[&[0, 1, 2]]);
    let mut codes = report.findings.iter().map(|finding| &finding.code);
    assert!(codes.all(|code| *code != "expect/max-unavailable"), "{report:#?}");
}

#[test]
fn a_rollout_of_a_version_changes_the_version_of_its_nodes() {
    let (mut plan, step) = rollout_plan(1);
    let change = StepChange {
        change: Change::Apply(Vec::new()),
        group: Some(GroupState {
            name: "validator".into(),
            version: "2".to_owned(),
            replicas: 3,
        }),
        expect_version: Some("2".to_owned()),
        within: Ms::secs(10),
    };
    plan.steps[step].change = Some(change);
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.revert("rollout");
    assert_eq!(
        sim.report().versions.into_values().take(4).collect::<Vec<_>>(),
        ["2", "2", "2", "1"]
    );
}

fn record_no_volume(sim: &mut Sim, node: usize) {
    sim.push(Record::NoVolume {
        node: names(&[node]).remove(0),
        pod: "node-0".to_owned(),
    });
}

#[test]
fn a_pod_without_a_volume_ends_the_run_if_a_step_removes_it() {
    let (mut rollout, step) = rollout_plan(1);
    rollout.steps[step].change = Some(StepChange {
        change: Change::Apply(Vec::new()),
        group: None,
        expect_version: None,
        within: Ms::secs(10),
    });
    let mut deletion = plan(7);
    let delete = trialnet_model::ProcessAction::RemovePod(trialnet_model::Removal::Force);
    deletion.with_fault("deleted", Disruption::Process(delete), &[0], FaultDuration::Immediate);
    for mut plan in [rollout, deletion] {
        let mut sim = Sim::begin(&plan);
        record_no_volume(&mut sim, 6);
        assert!(!sim.judge.should_stop(), "no step removes this pod");
        record_no_volume(&mut sim, 0);
        assert!(sim.judge.should_stop());
        assert_finding(&sim.tear_down(), "deploy/no-volume", Class::ExpectationFailed, Some(0));

        plan.network.persistence = trialnet_model::Persistence::Memory;
        let mut sim = Sim::begin(&plan);
        record_no_volume(&mut sim, 0);
        assert!(!sim.judge.should_stop(), "the scenario declares the loss");
    }
}

#[test]
fn a_node_is_not_blamed_for_the_data_that_a_new_pod_without_a_volume_lacks() {
    for has_volume in [true, false] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        if !has_volume {
            record_no_volume(&mut sim, 0);
        }
        sim.at += 1;
        sim.sample(0, 0);
        let report = sim.tear_down();
        assert_eq!(
            report.verdict == Class::SafetyViolated,
            has_volume,
            "{:#?}",
            report.findings
        );
    }
}
