//! The assertions that nodes report.

use trialnet_model::assertions::{FAILED, INVALID, REACHED};

use super::*;

#[test]
fn assertions_need_a_report_a_complete_log_and_no_failure() {
    for (pattern, has_gap, code) in [
        (Some(REACHED), false, None),
        (Some(FAILED), false, Some("safety/assertion")),
        (Some(INVALID), false, Some("evidence/not-evaluated")),
        (Some(REACHED), true, Some("evidence/not-evaluated")),
        (None, false, Some("evidence/not-evaluated")),
    ] {
        let mut plan = plan(4);
        plan.invariants.assertions = true;
        let mut sim = Sim::up(&plan);
        if let Some(pattern) = pattern {
            sim.push(Record::Log {
                node: names(&[0]).concat(),
                component: "node".into(),
                pattern: pattern.into(),
                line: pattern.into(),
                written: None,
            });
        }
        let gaps = has_gap
            .then(|| (names(&[1]).concat(), "truncated".to_owned()))
            .into_iter()
            .collect();
        sim.push(Record::LogsRead { step: None, gaps });
        assert_eq!(sim.finish().findings.first().map(|finding| finding.code.as_str()), code);
    }
}
