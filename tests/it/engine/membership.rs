//! Changes of validators on the double, whose chain never makes one.

use trialnet_model::membership::{By, Membership, PowerChange};

use super::*;

/// A run that wants another power for a validator.
async fn asked(power: u64) -> Ended {
    let membership = Membership {
        id: "swap".to_owned(),
        by: By::Request,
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
async fn a_change_that_the_chain_does_not_make_is_found() {
    let ended = asked(20).await;
    ended.verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("membership/not-in-force", None)]);
    let seen = &ended.finished.report.findings[0].seen;
    assert!(seen.contains("validator-3=10"), "{seen}");
}

#[tokio::test(start_paused = true)]
async fn nobody_is_removed_of_whom_it_is_not_known_that_he_validates() {
    let ended = asked(0).await;
    ended.verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("membership/refused", None)]);
}
