//! The load generator, and the counting of its commits.

use trialnet_model::load::{Limit, LoadGoal, LoadPeriod, Threshold};

use super::*;

/// Runs 400 transactions per second on four nodes for nine seconds. After two seconds, injects a fault for four
/// seconds, and checks `goal` during the first three of them.
async fn run_under_load(mut fault: Action, goal: LoadGoal) -> EndedRun {
    let nodes = (0..4).map(|index| format!("validator-{index}")).collect();
    let load = Load {
        id: "l".to_owned(),
        rate: 400.0,
        duration: Some(Ms::secs(9)),
        size: 64,
        call: None,
        nodes,
    };
    if let Action::Fault(fault) = &mut fault {
        fault.duration = FaultDuration::For(Ms::secs(4));
    }
    let goal = expect(
        Condition::Load {
            of: "l".to_owned(),
            goal,
        },
        Window::For(Ms::secs(3)),
    );
    let mut plan = plan(vec![
        ("l", Action::Load(load)),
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
        let ended = run_under_load(pause, LoadGoal::Throughput(Threshold::Percent(percent))).await;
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
