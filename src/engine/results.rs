//! The results of transactions, proposals and kept queries, which later templates read as `steps.ID`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::{Value, json};
use trialnet_model::sync::lock;
use trialnet_model::{Step, StepId};
use trialnet_rpc::{Committed, TxDetails};

/// The results of a network's steps, by step ID.
#[derive(Debug, Default)]
pub(crate) struct StepResults(Mutex<BTreeMap<String, Value>>);

impl StepResults {
    pub(crate) fn insert(&self, id: &StepId, result: Value) {
        lock(&self.0).insert(id.to_string(), result);
    }

    pub(crate) fn get(&self, id: &StepId) -> Option<Value> {
        lock(&self.0).get(id.as_str()).cloned()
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
