//! What the engine waits for, and how a run begins and ends.

use super::*;

#[test]
fn a_network_is_not_ready_while_a_node_has_stopped_responding() {
    for (cause, awaited) in [
        (
            RpcFailure::Refused,
            "responses from validator-1 unreachable (connection refused)",
        ),
        (
            RpcFailure::InvalidResponse,
            "responses from validator-1 invalid response (words)",
        ),
    ] {
        let mut sim = Sim::begin(&plan(4));
        sim.run(BLOCK);
        sim.mode[1] = Mode::Unreachable(cause);
        sim.run(BLOCK);
        assert!(!sim.judge.view().is_ready());
        assert_eq!(sim.judge.view().waiting_for_ready().unwrap(), awaited);
    }
}

#[test]
fn the_startup_waits_only_for_nodes_that_start_automatically() {
    let mut plan = plan(2);
    plan.network.nodes[1].start = Start::Manual;
    let mut sim = Sim::begin(&plan);
    assert_eq!(
        sim.judge.view().startup_failures().unwrap(),
        "no response from validator-0 (not observed)"
    );
    sim.sample(0, 0);
    assert_eq!(
        sim.judge.view().waiting_for_ready().unwrap(),
        "the first block; validator-0 0"
    );
}

#[test]
fn a_late_validator_counts_for_the_quorum_from_its_first_response() {
    for (mode, stalls) in [(Mode::Stalled, true), (Mode::Unreachable(RpcFailure::Refused), false)] {
        let mut plan = plan(4);
        plan.network.nodes[3].start = Start::Manual;
        let kill = plan.with_fault("k", sample::KILL, &[2], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.live = false;
        sim.kill(kill, 2);
        sim.started(3, 1);
        sim.mode[3] = mode;
        sim.run(4400);
        assert_eq!(sim.codes().contains(&"liveness/stall"), stalls);
    }
}

#[test]
fn a_failed_request_is_not_resolved_by_a_finding_about_another_node() {
    let mut sim = Sim::up(&plan(4));
    sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(4400);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(BLOCK);
    assert!(sim.judge.is_failure_resolved("validator-1", Ms(sim.at)));
    assert!(!sim.judge.is_failure_resolved("validator-2", Ms(sim.at)));
}

#[test]
fn a_run_that_another_network_ends_is_interrupted_without_a_finding() {
    let mut sim = Sim::up(&plan(4));
    sim.push(Record::Stopped {
        network: "other".to_owned(),
    });
    let report = sim.tear_down();
    assert_eq!((report.verdict, report.findings), (Verdict::Interrupted, Vec::new()));
}

#[test]
fn the_report_times_every_phase() {
    let mut sim = Sim::up(&plan(4));
    sim.run(600);
    let timings = [
        ("prepare", 0),
        ("start", 400),
        ("run", 600),
        ("settle", 2000),
        ("teardown", 100),
    ];
    assert_eq!(
        sim.finish().timings,
        timings.map(|(phase, time)| (phase.to_owned(), time)).into()
    );
}

#[test]
fn a_proposal_that_has_not_passed_does_not_excuse_a_halt() {
    use trialnet_model::record::ProposalState::{Open, Passed};

    for (state, stalls) in [(Open, true), (Passed, false)] {
        let mut plan = plan(4);
        let halt = Disruption::Halt(plan::upgrade::Proposal::default());
        let step = plan.with_fault("v2", halt, &[0, 1, 2, 3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(step);
        sim.push(Record::Proposal {
            id: "v2".into(),
            plan: "v2".to_owned(),
            height: sim.tip,
            state,
        });
        sim.live = false;
        sim.run(4000);
        assert_eq!(sim.codes().contains(&"liveness/stall"), stalls);
    }
}

#[test]
fn a_node_without_voting_power_does_not_confirm_a_stall() {
    let mut plan = plan(2);
    plan.network.nodes[1].power = 0;
    let mut sim = Sim::up(&plan);
    let last_polled = Ms(sim.at);
    sim.push(Record::Validators {
        node: "validator-0".into(),
        sent: last_polled,
        height: 2,
        powers: [("validator-0".to_owned(), 10), ("FOREIGN".to_owned(), 10)].into(),
    });
    sim.live = false;
    sim.mode[0] = Mode::Unpolled;
    sim.run(1000);
    assert_eq!(sim.judge.view().stall_confirmed_until(), Some(last_polled));
}

#[test]
fn a_fault_that_is_sent_during_the_run_is_judged_like_one_of_the_file() {
    let mut sent = plan(4);
    let kill = sent.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan(4));
    sim.push(Record::StepSent(Box::new(plan::sent::SentStep {
        step: sent.steps[kill].clone(),
        repeats: Vec::new(),
        versions: indexmap::IndexMap::new(),
        quorum: None,
    })));
    // The simulation needs the step, but the replay must learn it from the record.
    sim.plan = sent;
    sim.kill(kill, 3);
    sim.plan = plan(4);
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!((report.steps.len(), report.faults.len()), (1, 1));
}

#[test]
fn the_final_recovery_starts_again_when_a_revert_is_verified() {
    let mut plan = plan(4);
    let slow = plan.with_delay("slow", 10);
    let mut sim = Sim::up(&plan);
    sim.inject(slow);
    sim.push(Record::Phase(Phase::Settling));
    sim.fault("slow", FaultState::Reverted);
    sim.run(2000);
    sim.fault("slow", FaultState::RevertVerified);
    assert!(!sim.judge.view().is_settled());
    sim.run(2000);
    assert!(sim.judge.view().is_settled());
}
