//! A run that ends with the failure of its `outcome` is still audited.

use super::toy::Toy;
use super::*;

/// Runs a checked load, and then a step that fails as the `outcome` expects, while `validator-3` is paused.
async fn run_known_failure(defect: Option<NodeDefect>) -> EndedRun {
    let load = Load {
        checked: true,
        generation: None,
        service: None,
        id: "l".into(),
        rate: 20.0,
        ramp: Vec::new(),
        duration: Some(Ms::secs(2)),
        size: 64,
        call: None,
        nodes: vec!["validator-0".into()],
    };
    let pause = fault("p", sample::PAUSE, &["validator-3"], FaultDuration::UntilHealed);
    let too_fast = expect(Condition::Progress { blocks: 1000 }, Window::Within(Ms::secs(1)));
    let mut plan = plan(vec![("l", Action::Load(load)), ("p", pause), ("", too_fast)]);
    plan.outcome = Some(Outcome {
        verdict: Verdict::LivenessFailed,
        code: Some("expect/progress".to_owned()),
        node: None,
        message_contains: None,
        allowed_codes: Some(Vec::new()),
    });
    let run = run_with_chain(&Toy, plan, Tamper::None, move |memory, _, event| {
        if let Event::Record(TimedRecord { record, .. }) = event
            && *record == Record::Phase(Phase::Starting)
            && let Some(defect) = defect
        {
            memory.add_defect(&"validator-2".into(), defect);
        }
    });
    Box::pin(run).await
}

#[tokio::test(start_paused = true)]
async fn an_expected_failure_hides_no_lost_write() {
    let ended = run_known_failure(Some(NodeDefect::LosesWrites(20))).await;
    ended.assert_verdict(Verdict::SafetyViolated);
    assert_eq!(
        ended.codes(),
        [("safety/tx-lost", Some("validator-2")), ("expect/progress", None)]
    );
}

#[tokio::test(start_paused = true)]
async fn the_audit_after_an_expected_failure_adds_no_finding_for_a_node_that_is_down() {
    let ended = run_known_failure(None).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes(), [("expect/progress", None)]);
}
