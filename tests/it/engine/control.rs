//! Tests of a run's `Control`: sent steps, manual heals and held networks.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::sleep;
use trialnet_engine::{Control, ControlOptions, Setup};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::sent::SentStep;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::verdict::{Finding, StepEnd, StepReport, Verdict};
use trialnet_model::*;
use trialnet_testkit::{Memory, NodeDefect, Tamper};
use trialnet_testutil::sample;

use super::commands::command;
use super::{EndedRun, FULL_LIFECYCLE, expect, fault, plan, progress, run_with_driver, two_against_two};

fn session() -> ControlOptions {
    ControlOptions {
        is_open_ended: true,
        holds_on_failure: true,
        ..ControlOptions::default()
    }
}

/// Runs a plan beside `client`, which begins before the nodes start.
async fn run_with_client(plan: Plan, options: ControlOptions, client: impl AsyncFnOnce(&Control, &Memory)) -> EndedRun {
    let control = Control::new(options);
    let backend = OnceLock::new();
    let chain = trialnet_chains::chain_by_name("devnode");
    let driver = async |setup: Setup<'_>| {
        let control = control.clone();
        trialnet_engine::run(Setup { control, ..setup }).await
    };
    let run = run_with_driver(driver, chain, plan, Tamper::None, |memory, _, _| {
        backend.get_or_init(|| memory.clone());
    });
    let client = async { client(&control, backend.get().unwrap()).await };
    tokio::join!(biased; Box::pin(run), client).0
}

fn to_sent(action: Action) -> SentStep {
    SentStep {
        step: plan(vec![("", action)]).steps.remove(0),
        repeats: Vec::new(),
        versions: indexmap::IndexMap::new(),
        quorum: None,
    }
}

async fn send(control: &Control, action: Action) -> StepEnd {
    try_send(control, to_sent(action)).await.unwrap().state
}

async fn try_send(control: &Control, step: SentStep) -> Result<StepReport, InfraError> {
    control.send(step).await?.result.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_session_judges_its_steps_and_outlasts_the_run_timeout() {
    let ended = run_with_client(plan(Vec::new()), session(), async |control, _| {
        let of = || "split".to_owned();
        for action in [
            two_against_two("split"),
            expect(Condition::Halt { of: of().into() }, Window::For(Ms::secs(35))),
            Action::Heal {
                faults: vec![of().into()],
            },
            expect(Condition::Recovery { of: of().into() }, Window::Within(Ms::secs(10))),
        ] {
            assert_eq!(send(control, action).await, StepEnd::Ok);
        }
        control.finish();
    })
    .await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("split"), FULL_LIFECYCLE);
    assert_eq!(ended.finished.report.steps.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_failed_step_decides_the_verdict_but_does_not_end_the_session() {
    let ended = run_with_client(plan(Vec::new()), session(), async |control, _| {
        assert_eq!(send(control, progress(10_000)).await, StepEnd::Failed);
        assert_eq!(send(control, progress(1)).await, StepEnd::Ok);
        control.finish();
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
}

#[tokio::test(start_paused = true)]
async fn a_mistyped_step_is_refused_and_changes_no_verdict() {
    let passing = command("above 0", Window::Now);
    let failing = command("above 9000", Window::Now);
    for (next, verdict) in [(passing, Verdict::Passed), (failing, Verdict::ExpectationFailed)] {
        let ended = run_with_client(plan(Vec::new()), session(), async |control, _| {
            for (text, window, background, code) in [
                ("missing", Window::Now, false, InfraCode::Command),
                ("missing", Window::Within(Ms::secs(1)), false, InfraCode::Command),
                ("missing", Window::Never, false, InfraCode::Command),
                ("./missing", Window::Now, true, InfraCode::Command),
                ("above {{ steps.tpyo.stdout }}", Window::Now, false, InfraCode::Render),
            ] {
                let mut step = to_sent(command(text, window));
                step.step.background = background;
                assert_eq!(try_send(control, step).await.unwrap_err().code(), code, "{text}");
            }
            send(control, next.clone()).await;
            control.finish();
        })
        .await;
        ended.assert_verdict(verdict);
        assert_eq!(ended.finished.report.steps[0].state, StepEnd::NotReached);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mistake_that_its_sender_is_not_told_of_counts_but_does_not_end_the_session() {
    let ended = run_with_client(plan(Vec::new()), session(), async |control, _| {
        let mut step = to_sent(command("above {{ steps.tpyo.stdout }}", Window::Now));
        step.step.background = true;
        try_send(control, step).await.unwrap();
        assert_eq!(send(control, progress(5)).await, StepEnd::Ok);
        control.finish();
    })
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
}

#[tokio::test(start_paused = true)]
async fn a_step_that_still_runs_is_awaited_by_finish_and_cannot_pass_after_an_interruption() {
    for (end, verdict) in [
        (Control::finish as fn(&Control), Verdict::LivenessFailed),
        (Control::interrupt, Verdict::Interrupted),
    ] {
        let ended = run_with_client(plan(Vec::new()), session(), async |control, _| {
            control.send(to_sent(progress(10_000))).await.unwrap();
            end(control);
        })
        .await;
        ended.assert_verdict(verdict);
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_run_ends_its_background_loads_and_blames_the_chain_for_no_other_step() {
    let load = Action::Load(Load {
        id: "l".into(),
        rate: 10.0,
        ramp: Vec::new(),
        duration: Some(Ms::secs(3600)),
        nodes: vec!["validator-0".into()],
        ..Load::for_blocks()
    });
    for (action, verdict) in [
        (load, Verdict::Passed),
        (Action::Wait(Ms::secs(3600)), Verdict::Inconclusive),
    ] {
        for options in [session(), ControlOptions::default()] {
            let plan = plan(vec![("", Action::Wait(Ms::secs(2)))]);
            let ended = run_with_client(plan, options, async |control, _| {
                let mut sent = to_sent(action.clone());
                sent.step.background = true;
                control.send(sent).await.unwrap();
                control.finish();
            });
            ended.await.assert_verdict(verdict);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fault_can_be_sent_during_a_step_of_the_scenario() {
    let steps = vec![("", Action::Wait(Ms::secs(5))), ("", progress(2))];
    let ended = run_with_client(plan(steps), ControlOptions::default(), async |control, _| {
        let stop = fault("victim", sample::STOP, &["validator-1"], FaultDuration::UntilHealed);
        assert_eq!(send(control, stop).await, StepEnd::Ok);
    })
    .await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_failed_invariant_holds_the_network_with_its_faults() {
    let ended = run_with_client(plan(Vec::new()), session(), async |control, memory| {
        send(
            control,
            fault(
                "victim",
                sample::STOP,
                &["validator-1"],
                FaultDuration::For(Ms::secs(20)),
            ),
        )
        .await;
        memory.die(&"validator-2".into(), 3);
        sleep(Duration::from_secs(100)).await;
        let network = control.inspector().unwrap();
        assert_eq!(network.faults().len(), 1);
        let responds: Vec<_> = network
            .read_nodes()
            .await
            .iter()
            .map(|node| node.height.is_some())
            .collect();
        assert_eq!(responds, [true, false, false, true]);
        assert_eq!(
            control.send(to_sent(progress(1))).await.unwrap_err().code(),
            InfraCode::RunEnded
        );
        control.finish();
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert!(ended.records.iter().any(|timed| timed.record == Record::Held));
}

#[tokio::test(start_paused = true)]
async fn neither_a_pass_nor_a_session_that_never_became_ready_is_held() {
    let holding = ControlOptions {
        is_open_ended: false,
        ..session()
    };
    run_with_client(plan(vec![("", progress(2))]), holding, async |_, _| {})
        .await
        .assert_verdict(Verdict::Passed);
    let ended = run_with_client(plan(Vec::new()), session(), async |_, memory| {
        memory.add_defect(&"validator-1".into(), NodeDefect::Late(90));
        sleep(Duration::from_millis(2500)).await;
        memory.die(&"validator-2".into(), 3);
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
}

#[tokio::test(start_paused = true)]
async fn a_manual_heal_makes_a_halt_expectation_inconclusive() {
    let halt = Condition::Halt { of: "split".into() };
    let recovery = Condition::Recovery { of: "split".into() };
    let plan = plan(vec![
        ("", progress(2)),
        ("split", two_against_two("split")),
        ("", expect(halt, Window::For(Ms::secs(5)))),
        (
            "",
            Action::Heal {
                faults: vec!["split".into()],
            },
        ),
        ("", expect(recovery, Window::Within(Ms::secs(10)))),
    ]);
    let ended = run_with_client(plan, ControlOptions::default(), async |control, _| {
        assert_eq!(
            control.heal("another").await.unwrap_err().code(),
            InfraCode::InvalidRequest
        );
        sleep(Duration::from_secs(3)).await;
        control.heal("split").await.unwrap();
    })
    .await;
    ended.assert_verdict(Verdict::Inconclusive);
    let Finding {
        code, observed, step, ..
    } = &ended.finished.report.findings[0];
    assert_eq!(
        (code.as_str(), *step),
        ("evidence/not-evaluated", Some(2)),
        "{observed}"
    );
    assert!(
        observed.contains("ended before the chain was observed to halt"),
        "{observed}"
    );
    let states = [
        FaultState::Planned,
        FaultState::Injected,
        FaultState::Verified,
        FaultState::ManualHeal,
        FaultState::Reverted,
        FaultState::RevertVerified,
    ];
    // The `heal` step runs during or after the manual heal, so it is a no-op.
    let (late, lifecycle): (Vec<_>, Vec<_>) = ended
        .states("split")
        .into_iter()
        .partition(|state| *state == FaultState::AlreadyEnded);
    assert_eq!((late.len(), lifecycle.as_slice()), (1, states.as_slice()));
    let lifecycle = &ended.finished.report.faults[0];
    assert!(
        lifecycle.manual_heal_ms.is_some() && lifecycle.recovery_ms.is_some(),
        "{lifecycle:?}"
    );
}
