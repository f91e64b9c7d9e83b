//! The assertions that nodes report.

use trialnet_model::record::assertions::{FAILED, INVALID, OUTDATED_SDK, REACHED};

use super::*;

fn start_with_assertions() -> Sim {
    let mut plan = plan(4);
    plan.invariants.assertions = true;
    Sim::up(&plan)
}

#[test]
fn assertions_need_a_report_a_complete_log_and_no_failure() {
    for (pattern, has_gap, code) in [
        (Some(REACHED), false, None),
        (Some(FAILED), false, Some("safety/assertion")),
        (Some(INVALID), false, Some("evidence/not-evaluated")),
        (Some(OUTDATED_SDK), false, Some("evidence/not-evaluated")),
        (Some(REACHED), true, Some("evidence/not-evaluated")),
        (None, false, Some("evidence/not-evaluated")),
    ] {
        let mut sim = start_with_assertions();
        if let Some(pattern) = pattern {
            log_line(&mut sim, 0, pattern, pattern);
        }
        let gaps = has_gap
            .then(|| (names(&[1]).remove(0), "truncated".to_owned()))
            .into_iter()
            .collect();
        sim.push(Record::LogsRead { step: None, gaps });
        assert_eq!(sim.finish().findings.first().map(|finding| finding.code.as_str()), code);
    }
}

#[test]
fn assertions_hold_only_on_the_nodes_that_reported_any() {
    let mut sim = start_with_assertions();
    log_line(&mut sim, 0, REACHED, REACHED);
    sim.push(Record::LogsRead {
        step: None,
        gaps: BTreeMap::new(),
    });
    assert_eq!(
        states(&sim.finish(), "assertions"),
        [(ObligationState::Waived, 3), (ObligationState::Held, 1)]
    );
}

#[test]
fn an_assertion_that_fails_during_the_shutdown_is_a_violation() {
    let mut sim = start_with_assertions();
    sim.push(Record::Phase(Phase::TearingDown));
    log_line(&mut sim, 0, FAILED, FAILED);
    assert_eq!(sim.codes(), ["safety/assertion"]);
}

#[test]
fn an_assertion_is_not_quoted_as_the_cause_of_a_stall() {
    let mut sim = start_with_assertions();
    sim.live = false;
    log_line(&mut sim, 0, REACHED, REACHED);
    sim.run(8000);
    let report = sim.tear_down();
    assert_eq!(report.findings[0].code, "liveness/stall");
    assert!(!report.findings[0].observed.contains(REACHED), "{:?}", report.findings);
}
