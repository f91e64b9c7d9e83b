//! The output of a network's `run` steps: the template variable `steps`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::{Value, json};
use trialnet_model::plan::command::ExecOutput;
use trialnet_model::sync::lock;

/// The output of each `run` step that has an ID, by that ID.
#[derive(Debug, Default)]
pub(crate) struct StepOutputs(Mutex<BTreeMap<String, Value>>);

impl StepOutputs {
    /// Stores the output of the step `id`, replacing that of an earlier attempt.
    pub(crate) fn insert(&self, id: &str, output: &ExecOutput) {
        let printed = json!({ "stdout": output.stdout.trim(), "stderr": output.stderr.trim() });
        lock(&self.0).insert(id.to_owned(), printed);
    }

    /// Returns an object with `stdout` and `stderr` for each step ID.
    pub(crate) fn to_map(&self) -> BTreeMap<String, Value> {
        lock(&self.0).clone()
    }
}
