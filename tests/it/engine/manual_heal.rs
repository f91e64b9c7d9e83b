//! Tests of healing a fault manually while the steps are running.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;
use trialnet_engine::{Cancel, Keep, Setup};
use trialnet_model::record::{Event, FaultState, Record};
use trialnet_model::verdict::{Finding, Verdict};
use trialnet_model::*;
use trialnet_testkit::{Memory, Tamper};

use super::{EndedRun, expect, plan, progress, two_against_two};

/// Runs a plan and heals `split` manually as soon as it is verified. Also returns the responses to healing an unknown
/// fault and to healing `split`.
async fn run_with_manual_heal(plan: Plan) -> (EndedRun, Vec<Result<(), String>>) {
    let plan = Arc::new(plan);
    let (memory, reports, events) = Memory::new(Arc::clone(&plan), Tamper::None);
    let (healer, requests) = trialnet_engine::heal_channel();
    let (sender, mut responses) = mpsc::unbounded_channel();
    let records = Mutex::new(Vec::new());
    let mut sink = |event: Event| {
        let Event::Record(stamped) = event else { return };
        if let Record::Fault { id, state, .. } = &stamped.record
            && *state == FaultState::Verified
        {
            let (healer, id, sender) = (healer.clone(), id.clone(), sender.clone());
            tokio::spawn(async move {
                sender
                    .send(healer.heal("another").await.map_err(|error| error.to_string()))
                    .unwrap();
                sender
                    .send(healer.heal(&id).await.map_err(|error| error.to_string()))
                    .unwrap();
            });
        }
        records.lock().unwrap().push(stamped);
    };
    let finished = trialnet_engine::run(Setup {
        plan,
        run: "test".to_owned(),
        deployer: Arc::new(memory.clone()),
        records: reports,
        events,
        chain: trialnet_chain::chain_by_name("devnode"),
        cancel: Cancel::default(),
        heal_requests: requests,
        sink: &mut sink,
        keep: Keep::Never,
    })
    .await;
    let responses = vec![responses.recv().await.unwrap(), responses.recv().await.unwrap()];
    let ended = EndedRun {
        finished,
        memory,
        records: records.into_inner().unwrap(),
    };
    (ended, responses)
}

#[tokio::test(start_paused = true)]
async fn a_manual_heal_makes_a_halt_expectation_inconclusive() {
    let halt = Condition::Halt { of: "split".to_owned() };
    let recovery = Condition::Recovery { of: "split".to_owned() };
    let (ended, responses) = run_with_manual_heal(plan(vec![
        ("", progress(2)),
        ("split", two_against_two("split")),
        ("", expect(halt, Window::For(Ms::secs(5)))),
        (
            "",
            Action::Heal {
                faults: vec!["split".to_owned()],
            },
        ),
        ("", expect(recovery, Window::Within(Ms::secs(10)))),
    ]))
    .await;
    assert_eq!(
        responses,
        [Err("fault \"another\" is not active".to_owned()), Ok(())],
        "the heal returns once the revert is verified"
    );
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
