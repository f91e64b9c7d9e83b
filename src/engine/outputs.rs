//! The output of a network's `run` steps: the template variable `steps`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use trialnet_model::StepId;
use trialnet_model::plan::command::ExecOutput;
use trialnet_model::sync::lock;

/// The output of each `run` step that has an ID, by that ID.
#[derive(Debug, Default)]
pub(crate) struct StepOutputs(Mutex<BTreeMap<String, ExecOutput>>);

impl StepOutputs {
    /// Stores the output of the step `id`, replacing that of an earlier attempt.
    pub(crate) fn insert(&self, id: &StepId, output: &ExecOutput) {
        lock(&self.0).insert(id.to_string(), output.clone());
    }

    /// Returns the outputs by step ID.
    pub(crate) fn to_map(&self) -> BTreeMap<String, ExecOutput> {
        lock(&self.0).clone()
    }
}
