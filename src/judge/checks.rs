//! The checks of a run. Each module holds one check, or a few that read the same records.

pub(crate) mod agreement;
mod faults;
mod lag;
mod load;
pub(crate) mod minority;
pub(crate) mod processes;
mod recovery;
mod regression;
pub(crate) mod responses;
mod rollouts;
mod shutdown;
mod stall;
pub(crate) mod steps;
mod transactions;
mod validators;

use trialnet_model::Ms;
use trialnet_model::record::Record;

use crate::expect::Expectations;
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

/// All checks. Those that tell the engine what to wait for have a field of their own.
#[derive(Clone, Debug)]
pub(crate) struct Checks {
    pub(crate) agreement: agreement::Agreement,
    others: Vec<Box<dyn Check>>,
    pub(crate) expectations: Expectations,
    pub(crate) recovery: recovery::Recovery,
    pub(crate) shutdown: shutdown::Shutdown,
}

impl Checks {
    pub(crate) fn new() -> Self {
        Self {
            agreement: agreement::Agreement::default(),
            others: vec![
                Box::new(regression::HeightRegression::default()),
                Box::new(minority::Minority::default()),
                Box::new(stall::Stall::default()),
                Box::new(stall::FinalityStall::default()),
                Box::new(lag::Lag::default()),
                Box::new(processes::Restarts),
                Box::new(responses::Responses::default()),
                Box::new(validators::ValidatorSet::default()),
                Box::new(transactions::Transactions::default()),
                Box::new(load::Loads::default()),
                Box::new(rollouts::Rollouts),
                Box::new(faults::Faults),
                Box::new(steps::Steps),
            ],
            expectations: Expectations::default(),
            recovery: recovery::Recovery::default(),
            shutdown: shutdown::Shutdown::default(),
        }
    }

    /// Returns the checks in the order of the report.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(dyn Check + 'static)> {
        let first: [&dyn Check; 1] = [&self.agreement];
        let last: [&dyn Check; 3] = [&self.recovery, &self.shutdown, &self.expectations];
        first.into_iter().chain(self.others.iter().map(Box::as_ref)).chain(last)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut (dyn Check + 'static)> {
        let first: [&mut dyn Check; 1] = [&mut self.agreement];
        let last: [&mut dyn Check; 3] = [&mut self.recovery, &mut self.shutdown, &mut self.expectations];
        first
            .into_iter()
            .chain(self.others.iter_mut().map(Box::as_mut))
            .chain(last)
    }
}
