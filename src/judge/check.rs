//! The interface of a check.

use trialnet_model::Ms;
use trialnet_model::record::Record;

use crate::findings::Findings;
use crate::obligations::Proof;
use crate::view::View;

/// A property of a run that must be proven from its records.
pub(crate) trait Check: std::fmt::Debug + dyn_clone::DynClone + Send + Sync {
    /// Processes a record that `view` has already applied, and reports the violations that it shows.
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings);

    /// Returns the evidence that the check has for each of its obligations. [`Proof::conclude`] adds the failures.
    fn proofs(&self, view: &View) -> Vec<Proof>;

    /// Returns the times after which the check can fail without any new observation.
    fn deadlines(&self, _view: &View) -> Vec<Ms> {
        Vec::new()
    }

    /// Whether the check also gets the records that follow the start of the teardown.
    fn judges_teardown(&self) -> bool {
        false
    }
}

dyn_clone::clone_trait_object!(Check);
