//! The judge: computes a run's findings and verdict from its records. It has no clock and no I/O, so judging a stored
//! run gives the same result as judging it live.
//!
//! Each record first updates the [`View`] of the nodes, faults and steps, and then goes to every check. A check writes
//! an *evaluation* of the record to the ledger: fine, violated or exempt. From these, each of its *obligations* ends as
//! held, failed, waived or unchecked, and a run passes only if none is failed or unchecked. Checks do not decide who is
//! to blame: the module `excuses` does, for every finding.
//!
//! All times come from the records: [`TimedRecord::at`] is when a record was received, and `sent` is when a node was
//! polled. Late responses are ordered by `sent`.
//!
//! Records hold measurements, not findings. Make every decision that affects the verdict here: for example, a backend
//! reports that a disk is full, and the judge decides whether that explains a stall.

mod check;
mod checks;
mod condition_state;
mod declared_failures;
mod draft;
mod effects;
mod excuses;
mod expect;
mod explain;
mod findings;
mod ledger;
mod load;
mod obligations;
mod report;
mod text;
mod view;

#[cfg(test)]
mod tests;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::error::InfraError;
use trialnet_model::plan::data::SavedHashes;
use trialnet_model::record::tx::UncommittedTx;
use trialnet_model::record::{AuditRequest, Phase, Record, TimedRecord};
use trialnet_model::series::BuiltinSeries;
use trialnet_model::verdict::{Class, Finding};
use trialnet_model::{Ms, NodeName, Plan, StepId};

use crate::checks::Checks;
use crate::checks::agreement::saved;
pub use crate::checks::commits::Debt;
use crate::checks::processes::may_follow_from_halt;
use crate::draft::DraftFinding;
pub use crate::expect::StepOutcome;
use crate::explain::to_finding;
use crate::findings::FindingEntry;
use crate::ledger::Ledger;
use crate::load::LoadView;
use crate::obligations::Conclusion;
pub use crate::view::View;
pub use crate::view::recovery::gate::GateStatus;
pub use crate::view::series::{Point, SeriesId};
pub use crate::view::upgrade_halts::HaltStatus;

/// Processes a run's records in order, and derives the findings and the verdict from them.
#[derive(Clone, Debug)]
pub struct Judge {
    view: View,
    checks: Checks,
    ledger: Ledger,
}

impl Judge {
    /// Creates a judge for `plan`.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        Self {
            view: View::new(plan),
            checks: Checks::new(),
            ledger: Ledger::default(),
        }
    }

    /// Processes one record and returns the new findings.
    ///
    /// A recurring problem is returned only the first time. [`Judge::report`] counts the repetitions, and may blame a
    /// different node for a hash conflict, or apply an excuse that was measured later.
    pub fn feed(&mut self, record: &TimedRecord) -> Vec<Finding> {
        if record.record == Record::AuditAfterFailure {
            return self.begin_audit_after_failure(record.at);
        }
        // Read before the record is applied, so that every check still gets the record that closes the run.
        let was_closed = self.view.run.closed().is_some();
        let had_ended = self.view.run.ended().is_some();
        self.view.apply(record);
        let record = &record.record;
        self.ledger.observe(&self.view, record);
        for check in self.checks.iter_mut() {
            if !was_closed || check.judges_teardown() {
                check.observe(&self.view, record, &mut self.ledger);
            }
        }
        if self.view.run.audits_after_failure() {
            self.checks.observe_safety(&self.view, record, &mut self.ledger);
        }
        if !was_closed {
            let Checks {
                declarations,
                agreement,
                ..
            } = &mut self.checks;
            declarations.decide(&self.view, record, &mut self.ledger, agreement);
        }
        if *record == Record::End && !had_ended {
            self.report_unchecked();
        }
        // A step's `fails_with` may yet account for the new findings, so they wait until it is decided.
        if declared_failures::is_undecided(&self.view) {
            return Vec::new();
        }
        let conflicts = self.checks.agreement.facts.take_new(&self.view);
        let mut new = self.ledger.findings().select_conflicts(&self.view, conflicts);
        new.extend(self.ledger.take_new_findings());
        new.iter().map(|entry| to_finding(&self.view, entry)).collect()
    }

    /// Closes the run as its teardown would, so that the time of the audit changes no other result, and then begins the
    /// audit. Returns the new findings.
    fn begin_audit_after_failure(&mut self, at: Ms) -> Vec<Finding> {
        let mut new = Vec::new();
        for phase in [Phase::TearingDown, Phase::Auditing] {
            let record = Record::Phase(phase);
            new.extend(self.feed(&TimedRecord { at, record }));
        }
        new
    }

    /// Adds a finding for each unchecked obligation, unless a failure already explains why evidence is missing.
    fn report_unchecked(&mut self) {
        let has_failed = self.entries().iter().any(|entry| entry.class() < Class::Inconclusive);
        if has_failed || self.view.run.interrupted() {
            return;
        }
        let conclusions = self.conclude_checks().into_iter();
        for draft in conclusions.flat_map(Conclusion::into_missing_evidence) {
            if !self.ledger.findings().has_same(&draft) {
                self.ledger.report_on_run(&self.view, draft);
            }
        }
        // A run that never reached its audit must not pass, even if every obligation so far has held.
        if self.view.run.auditing().is_none() && self.ledger.findings().entries().next().is_none() {
            let observed = "the run ended before the recovery was checked";
            self.ledger.report_on_run(
                &self.view,
                DraftFinding::not_evaluated(&self.view, "recovery after the last step", observed),
            );
        }
    }

    /// Returns all findings so far.
    fn entries(&self) -> Vec<FindingEntry> {
        let mut entries: Vec<_> = self.ledger.findings().entries().cloned().collect();
        let conflicts = self.checks.agreement.facts.findings(&self.view);
        entries.extend(self.ledger.findings().select_conflicts(&self.view, conflicts));
        entries
    }

    /// Returns the current state of every obligation.
    fn conclude_checks(&self) -> Vec<Conclusion> {
        let mut all = Vec::new();
        for listed in self.checks.iter().flat_map(|check| check.obligations(&self.view)) {
            // Which node a conflict is blamed on can change with later reports, so the ledger does not store it.
            let conflicts = self.checks.agreement.facts.findings_of(&self.view, listed.check());
            all.push(listed.with_findings(conflicts.iter()));
        }
        obligations::conclude_all(&self.view, &self.ledger, all)
    }

    /// Returns the state of the nodes, faults and steps.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// Returns the next deadline at which a step's outcome or a finding can change even if nothing is observed.
    ///
    /// The engine must feed a tick record at that time. The deadline is always later than the last record; `None` means
    /// that no deadline is pending.
    #[must_use]
    pub fn next_due(&self) -> Option<Ms> {
        if self.view.run.closed().is_some() {
            return None;
        }
        let of_checks = self
            .checks
            .iter()
            .flat_map(|check| check.deadlines(&self.view, &self.ledger));
        // A deadline is missed only after it has passed.
        let due = of_checks.chain(self.view.deadlines()).map(|due| due + Ms(1));
        due.filter(|due| *due > self.view.run.now()).min()
    }

    /// Whether the run must end now: after an infrastructure error, or after a failed invariant unless the scenario
    /// continues. A failed expectation ends its own step.
    #[must_use]
    pub fn should_stop(&self) -> bool {
        let stops_at_failure =
            !self.view.run.plan().invariants.continue_on_failure && !declared_failures::is_undecided(&self.view);
        if stops_at_failure && self.checks.agreement.facts.has_announced() {
            return true;
        }
        self.ledger
            .findings()
            .entries()
            .any(|entry| self.ends_run(entry, stops_at_failure))
    }

    /// Whether the run must end because of `entry`. A failed invariant ends it only if it `stops_at_failure`.
    fn ends_run(&self, entry: &FindingEntry, stops_at_failure: bool) -> bool {
        match entry.class() {
            // If the chain has halted, the run must last until the halt has its own finding.
            Class::Infrastructure if entry.draft.code == FindingCode::Infra(InfraCode::ServiceExited) => {
                !may_follow_from_halt(&self.view, &entry.draft)
            }
            // A mistake in a step fails that step, and harms nothing else.
            Class::Infrastructure
                if let (FindingCode::Infra(code), Some(step)) = (entry.draft.code, entry.draft.step)
                    && code.is_mistake_in_step() =>
            {
                let plan = self.view.run.plan();
                !plan.is_sent(step) && !plan.invariants.continue_on_failure
            }
            Class::Infrastructure => true,
            // After the loss of a node's data, the other checks would blame the chain.
            _ if entry.draft.code == FindingCode::DeployNoVolume => true,
            Class::SafetyViolated => stops_at_failure,
            Class::LivenessFailed => stops_at_failure && entry.draft.step.is_none(),
            _ => false,
        }
    }

    /// Whether the time for the final recovery has expired, so that any unmet condition is in the report.
    #[must_use]
    pub const fn is_settle_over(&self) -> bool {
        self.checks.recovery.has_expired()
    }

    /// Returns the data that the closing audit must still read; empty before the audit and once it is complete.
    #[must_use]
    pub fn audit_requests(&self) -> Vec<AuditRequest> {
        let mut requests = self.checks.agreement.audit_requests(&self.view);
        // The audit would wait in vain for a node that is down. It has its finding, or its fault is still active.
        requests.retain(|request| match self.view.nodes.id_of(&request.node) {
            Some(_) if self.view.run.audits_after_failure() => self.view.can_be_read(&request.node),
            Some(node) => !self.ledger.reports_down(&self.view, node),
            None => true,
        });
        requests
    }

    /// Returns the data to read from `node` before a step stops it, given the final height `head` that it reports now.
    #[must_use]
    pub fn requests_before_stop(&self, node: &str, head: u64) -> Vec<AuditRequest> {
        match self.view.nodes.id_of(node) {
            Some(node) => self.checks.agreement.requests_before_stop(&self.view, node, head),
            None => Vec::new(),
        }
    }

    /// Whether `node` has answered without a block that it has served. That is a loss if it lasts for a few seconds.
    #[must_use]
    pub fn lacks_blocks(&self, node: &str) -> bool {
        let node = self.view.nodes.id_of(node);
        node.is_some_and(|node| self.checks.agreement.lacks_blocks(node))
    }

    /// Returns whether the chain still owes a commit of `tx`, which the step `id` has sent.
    #[must_use]
    pub fn debt(&self, id: &StepId, tx: &UncommittedTx) -> Debt {
        self.checks.commits.classify(&self.view, id, tx)
    }

    /// Returns the hashes to save with the network's state, so that a later run can compare its history with them.
    #[must_use]
    pub fn hashes_to_save(&self) -> SavedHashes {
        saved::select_for_saving(&self.view, &self.checks.agreement.facts)
    }

    /// Returns the lowest height after which two nodes have reported different application states, if any.
    #[must_use]
    pub fn first_disputed_state(&self) -> Option<u64> {
        self.checks.agreement.facts.states.conflicts.keys().next().copied()
    }

    /// Whether a `never` expectation still waits for a reading from after the last step.
    #[must_use]
    pub fn awaits_readings(&self) -> bool {
        self.checks.expectations.awaits_final_readings(&self.view)
    }

    /// Whether an expectation on `series` has begun, and is not decided yet.
    #[must_use]
    pub fn tests(&self, series: BuiltinSeries) -> bool {
        self.checks
            .expectations
            .open_steps()
            .filter_map(|step| self.view.run.expectation(step))
            .any(|expect| expect.condition.builtin_series() == Some(series))
    }

    /// Whether the chain has not kept up with a stage of the ramp with this ID, so that the load can end.
    #[must_use]
    pub fn has_found_limit(&self, load: &StepId) -> bool {
        LoadView::find(&self.view, load).is_some_and(|load| load.has_found_limit(self.ledger.findings().starvation()))
    }

    /// Returns the nodes that trialnet must still stop at the end of the run, to check their shutdown.
    #[must_use]
    pub fn awaited_shutdowns(&self) -> Vec<NodeName> {
        self.view.nodes.names(&self.checks.shutdown.running_nodes(&self.view))
    }

    /// Whether the outcome of a request to `node` that failed at `since` is clear: either the node has responded again,
    /// or a finding reports that the node is down. The engine waits for this.
    #[must_use]
    pub fn is_failure_resolved(&self, node: &str, since: Ms) -> bool {
        self.view.nodes.id_of(node).is_none_or(|node_id| {
            self.ledger.reports_down(&self.view, node_id) || self.view.nodes[node_id].sample_since(since).is_some()
        })
    }

    /// Returns the error for the sender of the step with this index, if the step was refused for a mistake in its text.
    #[must_use]
    pub fn refusal(&self, step: usize) -> Option<InfraError> {
        let track = self.view.steps.get(step)?;
        Some(InfraError::new(track.refusal()?, track.failed()?))
    }

    /// Returns the current outcome of the step with this index. A step without an expectation is `Met` once it has
    /// finished without an error.
    #[must_use]
    pub fn step_outcome(&self, step: usize) -> StepOutcome {
        let Some(track) = self.view.steps.get(step) else {
            return StepOutcome::Inconclusive("there is no such step".to_owned());
        };
        // With `fails_with`, the declaration decides instead of the step's own result.
        if let Some(outcome) = self.checks.declarations.outcome(step) {
            return outcome;
        }
        if let Some(outcome) = self.checks.expectations.outcome(&self.view, step) {
            return outcome;
        }
        if let Some(observed) = track.failed().or_else(|| self.ledger.findings().unmet_result_of(step)) {
            return StepOutcome::Failed(observed.to_owned());
        }
        if track.ended().is_some() {
            StepOutcome::Met(track.load().describe())
        } else {
            StepOutcome::Pending(track.load().describe())
        }
    }
}
