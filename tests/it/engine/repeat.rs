//! Tests of repeated faults.

use super::*;

/// Builds a plan whose first step kills `validator-1` repeatedly. `after` holds the offsets from the first kill, in
/// milliseconds.
fn repeated(duration: FaultDuration, after: &[u64], rest: Vec<(&'static str, Action)>) -> Plan {
    let first = fault("crash", sample::KILL, &["validator-1"], duration);
    let Action::Fault(again) = first.clone() else {
        unreachable!("it is a fault")
    };
    let mut steps = vec![("crash", first)];
    steps.extend(rest);
    let mut plan = plan(steps);
    let repeat = |(index, after): (usize, &u64)| Repeat {
        step: 0,
        after: Ms(*after),
        fault: Fault {
            id: format!("crash.{}", index + 2).into(),
            ..again.clone()
        },
    };
    plan.repeats = after.iter().enumerate().map(repeat).collect();
    plan
}

fn recovery() -> Action {
    let of = "crash".to_owned();
    expect(Condition::Recovery { of: of.into() }, Window::Within(Ms::secs(10)))
}

/// Returns the time at which a fault reached a state.
fn time_of(ended: &EndedRun, fault: &str, expected: FaultState) -> Ms {
    let found = ended.records.iter().find(
        |stamped| matches!(&stamped.record, Record::Fault { id, state, .. } if id == fault && *state == expected),
    );
    found.unwrap_or_else(|| panic!("{fault} was never {expected:?}")).at
}

const DOWNTIME: FaultDuration = FaultDuration::For(Ms(300));

#[tokio::test(start_paused = true)]
async fn each_occurrence_completes_and_recovery_follows_the_last() {
    let plan = repeated(DOWNTIME, &[1_500, 3_000], vec![("", recovery()), ("", progress(2))]);
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    // The offsets count from the first verified effect, which is later than this.
    let first = time_of(&ended, "crash", FaultState::Planned);
    for (id, after) in [("crash", 0), ("crash.2", 1_500), ("crash.3", 3_000)] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
        let begun = time_of(&ended, id, FaultState::Planned);
        assert!(begun.since(first) >= Ms(after), "{id} at {begun}, the first at {first}");
    }
    let report = &ended.finished.report;
    let over = report.faults[2].revert_verified_ms.unwrap();
    assert!(report.steps[1].ended_ms.unwrap() >= over, "{report:#?}");
    assert!(
        report.faults.iter().all(|fault| fault.recovery_ms.is_some()),
        "{report:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn repeats_run_even_if_no_step_waits_for_them() {
    let ended = run(repeated(DOWNTIME, &[2_000], vec![("", progress(1))]), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("crash.2"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_heal_ends_the_series() {
    let heal = Action::Heal {
        faults: vec!["crash".into()],
    };
    // The heal comes during the second occurrence, which would otherwise outlast the run timeout.
    let wait = Action::Wait(Ms(2_500));
    let mut plan = repeated(
        DOWNTIME,
        &[1_500, 9_000],
        vec![("", wait), ("", heal), ("", recovery())],
    );
    plan.repeats[0].fault.duration = FaultDuration::For(Ms::secs(60));
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("crash"), FULL_LIFECYCLE);
    assert_eq!(ended.states("crash.2"), FULL_LIFECYCLE);
    assert_eq!(ended.states("crash.3"), [FaultState::Skipped]);
    let reason = ended.finished.report.faults[2].skipped.clone();
    assert_eq!(
        reason.as_deref(),
        Some("the repeated fault was healed before this occurrence")
    );
}

#[tokio::test(start_paused = true)]
async fn occurrences_never_overlap() {
    let plan = repeated(FaultDuration::For(Ms(1_500)), &[300], vec![("", recovery())]);
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let over = time_of(&ended, "crash", FaultState::RevertVerified);
    assert!(time_of(&ended, "crash.2", FaultState::Planned) >= over);
}

#[tokio::test(start_paused = true)]
async fn an_overdue_occurrence_is_an_infra_error() {
    let mut plan = repeated(
        FaultDuration::For(Ms::secs(8)),
        &[300],
        vec![("", Action::Wait(Ms::secs(20)))],
    );
    plan.timeouts.start = Ms::secs(10);
    run(plan.clone(), Tamper::None).await.assert_verdict(Verdict::Passed);
    plan.timeouts.start = Ms::secs(6);
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/repeat-late", None)]);
    assert_eq!(ended.states("crash.2"), []);
}

#[tokio::test(start_paused = true)]
async fn a_failed_step_ends_the_series() {
    let height = Bounds {
        at_least: Some(100_000),
        at_most: None,
    };
    let never = expect(Condition::Height(height), Window::Now);
    let ended = run(repeated(DOWNTIME, &[3_000], vec![("", never)]), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.states("crash.2"), []);
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_occurrence_is_an_infra_error() {
    let ended = run_with(
        repeated(DOWNTIME, &[1_500, 3_000], vec![("", recovery())]),
        Tamper::None,
        |memory, _, event| {
            // After the first revert, the injector does nothing.
            if let Event::Record(TimedRecord {
                record: Record::Fault { id, state, .. },
                ..
            }) = event
                && id == "crash"
                && *state == FaultState::RevertVerified
            {
                memory.tamper(Tamper::KillNothing);
            }
        },
    )
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
    assert_eq!(ended.states("crash.3"), []);
}
