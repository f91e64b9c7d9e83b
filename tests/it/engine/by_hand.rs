//! Somebody ends a fault while its steps go on.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;
use trialnet_engine::{Cancel, Keep, Setup};
use trialnet_model::record::{Event, FaultState, Record};
use trialnet_model::verdict::{Finding, Verdict};
use trialnet_model::*;
use trialnet_testkit::{Memory, Tamper};

use super::{Ended, expect, plan, progress, two_against_two};

/// Runs a plan in which `split` is ended by hand as soon as its effect is verified; also what whoever did it was told, of that and of another fault.
async fn healed(plan: Plan) -> (Ended, Vec<Result<(), String>>) {
    let plan = Arc::new(plan);
    let (memory, reports, events) = Memory::new(Arc::clone(&plan), Tamper::None);
    let (healer, asked) = trialnet_engine::by_hand();
    let (told, mut answers) = mpsc::unbounded_channel();
    let records = Mutex::new(Vec::new());
    let mut sink = |event: Event| {
        let Event::Record(stamped) = event else { return };
        if let Record::Fault { id, state, .. } = &stamped.record
            && *state == FaultState::Verified
        {
            let (healer, id, told) = (healer.clone(), id.clone(), told.clone());
            tokio::spawn(async move {
                told.send(healer.heal("another").await).unwrap();
                told.send(healer.heal(&id).await).unwrap();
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
        adapter: trialnet_chain::adapter(ChainKind::Devnode),
        cancel: Cancel::default(),
        asked,
        sink: &mut sink,
        keep: Keep::Never,
    })
    .await;
    let answers = vec![answers.recv().await.unwrap(), answers.recv().await.unwrap()];
    let ended = Ended {
        finished,
        memory,
        records: records.into_inner().unwrap(),
    };
    (ended, answers)
}

#[tokio::test(start_paused = true)]
async fn a_fault_that_is_ended_by_hand_says_nothing_of_a_halt_and_accuses_nobody() {
    let halt = What::Halt { of: "split".to_owned() };
    let recovery = What::Recovery { of: "split".to_owned() };
    let (ended, answers) = healed(plan(vec![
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
        answers,
        [Err("\"another\" is not on".to_owned()), Ok(())],
        "it returned when the revert was verified"
    );
    ended.verdict(Verdict::Inconclusive);
    let Finding { code, seen, step, .. } = &ended.finished.report.findings[0];
    assert_eq!((code.as_str(), *step), ("evidence/not-evaluated", Some(2)), "{seen}");
    assert!(
        seen.contains("ended before the chain was seen to stand still"),
        "{seen}"
    );
    let states = [
        FaultState::Planned,
        FaultState::Injected,
        FaultState::Verified,
        FaultState::ByHand,
        FaultState::Reverted,
        FaultState::RevertVerified,
    ];
    // The step that ends it as well comes too late, in the midst of this or after it.
    let (late, life): (Vec<_>, Vec<_>) = ended
        .states("split")
        .into_iter()
        .partition(|state| *state == FaultState::AlreadyEnded);
    assert_eq!((late.len(), life.as_slice()), (1, states.as_slice()));
    let life = &ended.finished.report.faults[0];
    assert!(life.by_hand_ms.is_some() && life.recovery_ms.is_some(), "{life:?}");
}
