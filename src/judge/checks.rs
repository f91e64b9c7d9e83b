//! The checks of a run. Each module holds one check, or a few that read the same records.

pub(crate) mod agreement;
mod assertions;
pub(crate) mod commits;
mod declared_failures;
mod escrow;
mod fatal_lines;
mod faults;
mod finality;
mod inputs;
mod lag;
mod latency;
mod load;
pub(crate) mod minority;
mod participation;
pub(crate) mod processes;
mod recovery;
mod regression;
pub(crate) mod responses;
mod shutdown;
mod stall;
pub(crate) mod steps;
mod transactions;
mod workload;

use trialnet_model::record::Record;

use crate::check::Check;
use crate::expect::Expectations;
use crate::ledger::Ledger;
use crate::view::View;

/// All checks. Those that tell the engine what to wait for have a field of their own.
#[derive(Clone, Debug)]
pub(crate) struct Checks {
    pub(crate) agreement: agreement::Agreement,
    others: Vec<Box<dyn Check>>,
    pub(crate) commits: commits::Commits,
    pub(crate) expectations: Expectations,
    pub(crate) declarations: declared_failures::Declarations,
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
                Box::new(finality::FinalityStall::default()),
                Box::new(lag::Lag::default()),
                Box::new(participation::Participation::default()),
                Box::new(processes::Restarts),
                Box::new(responses::Responses::default()),
                Box::new(transactions::Transactions::default()),
                Box::new(escrow::Escrow::default()),
                Box::new(load::Loads::default()),
                Box::new(workload::Workloads::default()),
                Box::new(inputs::Inputs::default()),
                Box::new(assertions::Assertions::default()),
                Box::new(latency::NetworkLatency),
                Box::new(faults::Faults),
                Box::<steps::Steps>::default(),
                Box::new(fatal_lines::FatalLines::default()),
            ],
            commits: commits::Commits::default(),
            expectations: Expectations::default(),
            declarations: declared_failures::Declarations::default(),
            recovery: recovery::Recovery::default(),
            shutdown: shutdown::Shutdown::default(),
        }
    }

    /// Passes a record of the audit that follows a failure to the invariants that get no records of a closed run.
    /// Only violations of safety count, because the failure may account for anything else.
    pub(crate) fn observe_safety(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        ledger.keep_only_safety(true);
        self.agreement.observe(view, record, ledger);
        for check in self.others.iter_mut().filter(|check| !check.judges_teardown()) {
            check.observe(view, record, ledger);
        }
        ledger.keep_only_safety(false);
    }

    /// Returns the checks in the order of the report.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(dyn Check + 'static)> {
        let first: [&dyn Check; 1] = [&self.agreement];
        let last: [&dyn Check; 5] = [
            &self.commits,
            &self.recovery,
            &self.shutdown,
            &self.expectations,
            &self.declarations,
        ];
        first.into_iter().chain(self.others.iter().map(Box::as_ref)).chain(last)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut (dyn Check + 'static)> {
        let first: [&mut dyn Check; 1] = [&mut self.agreement];
        let last: [&mut dyn Check; 5] = [
            &mut self.commits,
            &mut self.recovery,
            &mut self.shutdown,
            &mut self.expectations,
            &mut self.declarations,
        ];
        first
            .into_iter()
            .chain(self.others.iter_mut().map(Box::as_mut))
            .chain(last)
    }
}
