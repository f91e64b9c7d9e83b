//! Tests of validator set changes on the in-memory backend, whose chain never applies them.

use trialnet_model::membership::{ChangeMethod, Membership, PowerChange};

use super::*;

/// Runs a plan that requests a new voting power for `validator-3`.
async fn run_power_change(power: u64) -> EndedRun {
    let membership = Membership {
        id: "swap".to_owned(),
        by: ChangeMethod::Request,
        changes: vec![PowerChange {
            validator: "validator-3".to_owned(),
            power,
        }],
        through: vec!["validator-0".to_owned()],
        within: Ms(500),
    };
    let plan = plan(vec![("swap", Action::Membership(membership))]);
    run_with(plan, Tamper::None, |_, _, _| {}).await
}

#[tokio::test(start_paused = true)]
async fn a_change_that_never_takes_effect_is_detected() {
    let ended = run_power_change(20).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("membership/not-in-force", None)]);
    let observed = &ended.finished.report.findings[0].observed;
    assert!(observed.contains("validator-3=10"), "{observed}");
}

#[tokio::test(start_paused = true)]
async fn removing_an_unconfirmed_validator_is_refused() {
    let ended = run_power_change(0).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("membership/refused", None)]);
}
