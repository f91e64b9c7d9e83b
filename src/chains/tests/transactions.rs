//! The transactions that every chain builds in the same way.

use trialnet_chain::validator_key;
use trialnet_chain::{ExternalKeys, load_tx, tx_bytes};
use trialnet_model::TxBody;
use trialnet_model::{Plan, Tx};
use trialnet_samples::{plan, set_tx_steps};

fn power(id: &str, power: u64) -> Tx {
    Tx {
        id: id.into(),
        body: TxBody::Power {
            validator: "validator-1".into(),
            power,
        },
        node: "validator-0".into(),
        fails: None,
        from: None,
    }
}

fn text(plan: &Plan, tx: &Tx, version: &str) -> String {
    String::from_utf8(
        tx_bytes(
            crate::chain_by_name(&plan.network.chain),
            plan,
            &ExternalKeys::new(),
            tx,
            version,
        )
        .unwrap(),
    )
    .unwrap()
}

#[test]
fn power_change_uses_format_of_receiving_version() {
    let plan = plan("cometbft", 4, 0);
    let key = validator_key(
        crate::chain_by_name(&plan.network.chain),
        &plan,
        &ExternalKeys::new(),
        "validator-1",
    )
    .unwrap()
    .public;
    assert_eq!(text(&plan, &power("a", 5), "0.38.17"), format!("val=ed25519!{key}!5"));
    assert_eq!(text(&plan, &power("a", 5), "0.37.18"), format!("val:{key}!5"));
    let mut unknown = power("a", 5);
    unknown.body = TxBody::Power {
        validator: "unknown".into(),
        power: 5,
    };
    assert!(
        tx_bytes(
            crate::chain_by_name(&plan.network.chain),
            &plan,
            &ExternalKeys::new(),
            &unknown,
            "0.38.17"
        )
        .is_err()
    );
}

#[test]
fn repeated_power_change_has_different_bytes() {
    let mut plan = plan("devnode", 4, 0);
    set_tx_steps(&mut plan, &[power("a", 0), power("b", 7), power("c", 0)]);
    // This must also hold for steps without IDs.
    plan.steps.iter_mut().for_each(|step| step.id = None);
    assert!(text(&plan, &power("a", 0), "1").ends_with("!0"));
    assert!(text(&plan, &power("b", 7), "1").ends_with("!7"));
    assert!(text(&plan, &power("c", 0), "1").ends_with("!00"));
}

#[test]
fn load_tx_is_unique_and_has_requested_size() {
    let mut first = plan("devnode", 1, 0);
    first.seed = 7;
    let mut second = first.clone();
    second.network.data.earlier_runs = 1;
    assert_ne!(load_tx(&first, "a", 1, 0), load_tx(&second, "a", 1, 0));
    let tx = load_tx(&first, "step-3", 1, 100);
    assert_eq!(tx.len(), 100);
    assert_eq!(tx.iter().filter(|byte| **byte == b'=').count(), 1);
    assert!(!tx.contains(&b':'));
    assert_ne!(tx, load_tx(&first, "step-3", 2, 100));
    assert_ne!(tx, load_tx(&first, "step-4", 1, 100));
    assert_ne!(load_tx(&first, "a=:b", 1, 0), load_tx(&first, "a=:b", 11, 0));
    assert!(load_tx(&first, "a=:b", 1, 0).ends_with(b"=v"));
}
