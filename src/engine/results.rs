//! The results of transactions, proposals and kept queries, which later templates read as `steps.ID`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::{Value, json};
use trialnet_model::Step;
use trialnet_model::sync::lock;
use trialnet_rpc::{Committed, TxDetails};

/// The results of a network's steps, by step ID.
#[derive(Debug, Default)]
pub(crate) struct StepResults(Mutex<BTreeMap<String, Value>>);

impl StepResults {
    pub(crate) fn insert(&self, id: &str, result: Value) {
        lock(&self.0).insert(id.to_owned(), result);
    }

    pub(crate) fn get(&self, id: &str) -> Option<Value> {
        lock(&self.0).get(id).cloned()
    }

    /// Returns the results of the steps that the scenario has given an ID.
    pub(crate) fn named(&self) -> BTreeMap<String, Value> {
        let results = lock(&self.0);
        let named = results.iter().filter(|(id, _)| !Step::is_default_id(id));
        named.map(|(id, result)| (id.clone(), result.clone())).collect()
    }
}

/// Returns the result of a committed transaction. It has `error` only if the transaction has failed, and lacks the
/// fields of `details` that are unknown.
pub(crate) fn describe_tx(hash: &str, tx: &Committed, details: Option<TxDetails>) -> Value {
    let mut result = json!({ "hash": hash, "height": tx.height });
    let mut error = tx.log.clone();
    if let Some(details) = details {
        result["gas_used"] = details.gas_used.into();
        result["events"] = details.events;
        if !details.contract.is_empty() {
            result["contract"] = details.contract.into();
        }
        if !details.error.is_empty() {
            error = details.error;
        }
    }
    if tx.code != 0 {
        result["error"] = if error.is_empty() {
            format!("code {}", tx.code)
        } else {
            error
        }
        .into();
    }
    result
}

/// Returns whether the JSON `text` of a step has a template that reads the result of the step `id`.
pub(crate) fn reads_result(text: &str, id: &str) -> bool {
    text.match_indices("steps").any(|(at, word)| {
        let after = text[at + word.len()..].trim_start_matches(['.', '[', '\\', '"', '\'', ' ']);
        let rest = after.strip_prefix(id);
        rest.is_some_and(|rest| !rest.starts_with(|char: char| char.is_alphanumeric() || "-_".contains(char)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_each_notation_of_a_result_and_no_other_step() {
        for template in [
            "{{ steps.pay.hash }}",
            "{{ steps['pay'] }}",
            "{{ steps[\"pay\"].height }}",
        ] {
            assert!(reads_result(&json!([template]).to_string(), "pay"), "{template}");
        }
        for template in [
            "{{ steps.payout.hash }}",
            "{{ steps['pay-2'] }}",
            "pay {{ steps.other }}",
        ] {
            assert!(!reads_result(&json!([template]).to_string(), "pay"), "{template}");
        }
    }
}
