//! The load generator, and the counting of its commits.

use trialnet_model::record::load::{Limit, LoadGoal, LoadPeriod, Threshold};

use super::*;

/// Returns 400 transactions per second on four nodes for nine seconds.
fn load() -> Action {
    let nodes = (0..4).map(|index| format!("validator-{index}").into()).collect();
    Action::Load(Load {
        checked: false,
        generation: None,
        service: None,
        id: "l".into(),
        rate: 400.0,
        ramp: Vec::new(),
        duration: Some(Ms::secs(9)),
        size: 64,
        call: None,
        nodes,
    })
}

fn measure(goal: LoadGoal, time: Ms) -> Action {
    expect(Condition::Load { of: "l".into(), goal }, Window::For(time))
}

/// Injects a fault for four seconds after two seconds of load, and checks `goal` for `seconds` from then on.
async fn run_under_load(mut fault: Action, goal: LoadGoal, seconds: u64) -> EndedRun {
    if let Action::Fault(fault) = &mut fault {
        fault.duration = FaultDuration::For(Ms::secs(4));
    }
    let goal = measure(goal, Ms::secs(seconds));
    let mut plan = plan(vec![
        ("l", load()),
        ("", Action::Wait(Ms::secs(2))),
        ("f", fault),
        ("", goal),
    ]);
    (plan.steps[0].background, plan.steps[3].continue_on_failure) = (true, true);
    run_with(plan, Tamper::None, |_, _, _| {}).await
}

fn period<'a>(ended: &'a EndedRun, name: &str) -> &'a LoadPeriod {
    ended
        .finished
        .report
        .load
        .iter()
        .find(|period| period.name == name)
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_paused_node_delays_only_its_own_share() {
    for (percent, verdict) in [(70.0, Verdict::Passed), (80.0, Verdict::ExpectationFailed)] {
        let pause = fault("f", sample::PAUSE, &["validator-3"], FaultDuration::UntilHealed);
        let ended = run_under_load(pause, LoadGoal::Throughput(Threshold::Percent(percent)), 3).await;
        ended.assert_verdict(verdict);
        assert_eq!(period(&ended, "before f").limit, None);
        assert_eq!(period(&ended, "during f").limit, Some(Limit::SlowResponses));
    }
}

#[tokio::test(start_paused = true)]
async fn every_commit_is_counted_and_a_halt_shows_in_the_latency() {
    let ended = run_under_load(
        two_against_two("f"),
        LoadGoal::Latency(95, Threshold::Absolute(Ms(500))),
        3,
    )
    .await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/latency", None)]);
    let observed = &ended.finished.report.steps[0].observed;
    assert!(
        observed.starts_with("sent 3600, accepted 3600, rejected 0; 3600 were in blocks"),
        "{observed}"
    );
    assert!(period(&ended, "before f").latency_ms.unwrap()[2] < 200);
    assert!(period(&ended, "total").latency_ms.unwrap()[2] > 3500);
}

#[tokio::test(start_paused = true)]
async fn catching_up_after_a_fault_is_not_throughput_under_it() {
    let ended = run_under_load(two_against_two("f"), LoadGoal::Throughput(Threshold::Percent(80.0)), 6).await;
    assert_eq!(ended.codes(), [("evidence/fault-ended", None)]);
}

#[tokio::test(start_paused = true)]
async fn the_start_of_a_load_and_the_phase_of_the_blocks_do_not_lower_its_rate() {
    let goal = measure(LoadGoal::Throughput(Threshold::Absolute(385.0)), Ms(3300));
    let mut plan = plan(vec![("l", load()), ("", goal)]);
    (plan.steps[0].background, plan.network.block_time) = (true, Ms(600));
    run(plan, Tamper::None).await.assert_verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn transactions_that_are_stuck_on_one_node_fail_a_latency_bound() {
    let goal = measure(LoadGoal::Latency(99, Threshold::Absolute(Ms::secs(2))), Ms::secs(4));
    let mut plan = plan(vec![("l", load()), ("", goal)]);
    plan.steps[0].background = true;
    run(plan.clone(), Tamper::None).await.assert_verdict(Verdict::Passed);
    let ended = run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(timed) if timed.record == Record::Ready) {
            memory.add_defect(&"validator-3".into(), NodeDefect::WithholdsTxs);
        }
    });
    assert_eq!(ended.await.codes(), [("expect/latency", None)]);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_not_a_rejection() {
    let pause = fault("f", sample::PAUSE, &["validator-3"], FaultDuration::For(Ms::secs(8)));
    let ended = run(plan(vec![("f", pause), ("l", load())]), Tamper::None).await;
    let observed = &ended.finished.report.steps[1].observed;
    assert!(
        observed.contains("rejected 0;") && observed.contains(" timed out;"),
        "{observed}"
    );
}
