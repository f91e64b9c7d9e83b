//! Transactions that trialnet sends: what each chain makes of a step, and a load as the kvstore applications of CometBFT and the devnode read it.

use sha2::{Digest, Sha256};
use trialnet_model::membership::PowerChange;
use trialnet_model::{Call, Plan, Tx, TxBody};

use super::membership::power_tx;
use super::{ChainAdapter, ChainError, ForeignKeys};

/// The bytes of a `tx` step; `version` is what the receiving node runs.
///
/// # Errors
/// A node that the plan does not have, or a contract on a chain without any.
pub fn tx_bytes(
    chain: &dyn ChainAdapter,
    plan: &Plan,
    keys: &ForeignKeys,
    tx: &Tx,
    version: &str,
) -> Result<Vec<u8>, ChainError> {
    let contract = |of, data| {
        let bytes = chain.contract_tx(plan, &tx.id, of, data);
        bytes.ok_or_else(|| ChainError {
            what: format!("the transaction `{}`", tx.id),
            why: "there are no contracts on this chain".to_owned(),
        })
    };
    match &tx.body {
        TxBody::Raw(text) => Ok(chain.text_tx(plan, &tx.id, text)),
        TxBody::Code(code) => contract(None, code),
        TxBody::Call(Call { contract: of, input }) => contract(Some(of), input),
        TxBody::Power { validator, power } => {
            let change = PowerChange {
                validator: validator.clone(),
                power: *power,
            };
            power_tx(chain, plan, keys, &tx.id, &change, version)
        }
    }
}

/// So many transactions of a load may be under way at once; each place among them keeps to one node.
pub const SENDERS: u64 = 64;

/// The `n`th transaction of a load on a kvstore: `key=value`, unique in the run, of `size` bytes (or as few as its key needs, if that is more).
#[must_use]
pub fn load_tx(seed: u64, load: &str, n: u64, size: usize) -> Vec<u8> {
    // The load's id may hold what the application gives a meaning to, so it goes in as a hash.
    let tag = hex::encode(&Sha256::digest(load.as_bytes())[..4]);
    let mut text = format!("load-{seed:x}-{tag}-{n}=v").into_bytes();
    if text.len() < size {
        text.resize(size, b'x');
    }
    text
}

/// The hash by which a transaction is asked for: SHA-256, upper-case hex.
#[must_use]
pub fn tx_hash(bytes: &[u8]) -> String {
    hex::encode_upper(Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use trialnet_model::{ChainKind, TxBody};

    use super::*;
    use crate::sample::{plan, sends};
    use crate::validator_key;

    fn power(id: &str, power: u64) -> Tx {
        Tx {
            id: id.into(),
            body: TxBody::Power {
                validator: "validator-1".into(),
                power,
            },
            node: "validator-0".into(),
        }
    }

    fn text(plan: &Plan, tx: &Tx, version: &str) -> String {
        String::from_utf8(
            tx_bytes(
                crate::adapter(plan.network.chain),
                plan,
                &ForeignKeys::new(),
                tx,
                version,
            )
            .unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn a_power_change_in_the_form_of_the_receiving_version() {
        let plan = plan(ChainKind::Cometbft, 4, 0);
        let key = validator_key(&plan, &ForeignKeys::new(), "validator-1").unwrap().public;
        assert_eq!(text(&plan, &power("a", 5), "0.38.17"), format!("val=ed25519!{key}!5"));
        assert_eq!(text(&plan, &power("a", 5), "0.37.18"), format!("val:{key}!5"));
        let mut unknown = power("a", 5);
        unknown.body = TxBody::Power {
            validator: "nobody".into(),
            power: 5,
        };
        assert!(
            tx_bytes(
                crate::adapter(plan.network.chain),
                &plan,
                &ForeignKeys::new(),
                &unknown,
                "0.38.17"
            )
            .is_err()
        );
    }

    #[test]
    fn the_same_change_twice_gives_other_bytes() {
        let mut plan = plan(ChainKind::Devnode, 4, 0);
        sends(&mut plan, &[power("a", 0), power("b", 7), power("c", 0)]);
        // Also where the file gives its steps no ids.
        plan.steps.iter_mut().for_each(|step| step.id = None);
        assert!(text(&plan, &power("a", 0), "1").ends_with("!0"));
        assert!(text(&plan, &power("b", 7), "1").ends_with("!7"));
        assert!(text(&plan, &power("c", 0), "1").ends_with("!00"));
    }

    #[test]
    fn load_is_unique_and_of_its_size() {
        let tx = load_tx(7, "step-3", 1, 100);
        assert_eq!(tx.len(), 100);
        assert_eq!(tx.iter().filter(|byte| **byte == b'=').count(), 1);
        assert!(!tx.contains(&b':'));
        assert_ne!(tx, load_tx(7, "step-3", 2, 100));
        assert_ne!(tx, load_tx(7, "step-4", 1, 100));
        assert_ne!(load_tx(7, "a=:b", 1, 0), load_tx(7, "a=:b", 11, 0));
        assert!(load_tx(7, "a=:b", 1, 0).ends_with(b"=v"));
    }

    #[test]
    fn hash_as_cometbft_gives_it() {
        assert_eq!(
            tx_hash(b"a=b"),
            "42144F3939C3FFBBF0BF8B1F12AFFB5C23A4C5BD41E0FF672D54A5754F062058"
        );
    }
}
