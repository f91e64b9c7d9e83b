//! The interface of a check.

use trialnet_model::record::Record;
use trialnet_model::verdict::MandatoryCheck;
use trialnet_model::{Invariant, Ms};

use crate::ledger::Ledger;
use crate::obligations::Obligations;
use crate::view::View;

/// Identifies a row of the report's checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckId {
    /// An invariant, which a scenario can disable.
    Invariant(Invariant),
    /// A check that a scenario cannot disable.
    Mandatory(MandatoryCheck),
    /// The expectation of the step with this index, and its finding code.
    Expectation(usize, &'static str),
}

impl CheckId {
    pub(crate) const FAULTS: Self = Self::Mandatory(MandatoryCheck::Faults);
    pub(crate) const RECOVERY: Self = Self::Mandatory(MandatoryCheck::Recovery);
    pub(crate) const RPC: Self = Self::Mandatory(MandatoryCheck::Rpc);
    pub(crate) const STEPS: Self = Self::Mandatory(MandatoryCheck::Steps);
    pub(crate) const TRANSACTIONS: Self = Self::Mandatory(MandatoryCheck::Transactions);

    pub(crate) const fn invariant(self) -> Option<Invariant> {
        match self {
            Self::Invariant(invariant) => Some(invariant),
            Self::Mandatory(_) | Self::Expectation(..) => None,
        }
    }
}

/// A property of a run that must be proven from its records.
///
/// A check cannot say that it held. An obligation holds only if [`Self::observe`] has recorded a fine evaluation for
/// it.
pub(crate) trait Check: std::fmt::Debug + dyn_clone::DynClone + Send + Sync {
    /// Evaluates a record that `view` has already applied, and writes the result to the `ledger`.
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger);

    /// Returns the subjects that the check must evaluate, and any reason why its evaluations are not enough.
    fn obligations(&self, view: &View) -> Vec<Obligations>;

    /// Returns the times after which the check can fail without any new observation.
    fn deadlines(&self, _view: &View, _ledger: &Ledger) -> Vec<Ms> {
        Vec::new()
    }

    /// Whether the check also gets the records that follow the start of the teardown.
    fn judges_teardown(&self) -> bool {
        false
    }
}

dyn_clone::clone_trait_object!(Check);
