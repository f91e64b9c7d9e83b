//! The record of what the checks have evaluated. It is the only evidence on which an obligation can hold.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::record::{Record, Sample};
use trialnet_model::verdict::Class;
use trialnet_model::{Invariant, Ms};

use crate::check::CheckId;
use crate::declared_failures::{DeclaredFailure, DeclaredFailures};
use crate::draft::{DraftFinding, Symptom};
use crate::excuses::Excuse;
use crate::findings::{FindingEntry, Findings};
use crate::view::View;
use crate::view::exemptions::Exemption;
use crate::view::nodes::NodeId;

/// How long after the network is ready a node may be evaluated, and still count as exempt from the first step on.
const FIRST_STEP_TIME: Ms = Ms::secs(1);

/// The node that an evaluation is about; `None` for the network as a whole.
pub(crate) type Subject = Option<NodeId>;

/// What a check concludes from one piece of evidence.
#[derive(Clone, Debug)]
pub(crate) enum Evaluation {
    /// The evidence could have violated the check, and does not.
    Fine,
    Violated(Box<DraftFinding>),
    /// A violation continues that already has its finding.
    StillViolated,
    /// The check does not apply, whatever the evidence shows.
    Exempt(Exemption),
}

impl From<DraftFinding> for Evaluation {
    fn from(draft: DraftFinding) -> Self {
        Self::Violated(Box::new(draft))
    }
}

/// The sum of the evaluations of one check on one subject.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    was_fine: bool,
    /// Whether an evaluation was fine between the beginning of the first step and the end of the last.
    was_fine_in_steps: bool,
    /// The latest exemption in that period.
    exemption_in_steps: Option<Exemption>,
    /// The total time of each exemption, without the current one.
    exempt_times: BTreeMap<Exemption, Ms>,
    /// The exemption of the latest evaluation, and since when it has applied.
    current_exemption: Option<(Exemption, Ms)>,
    /// When the last violation was reported, and whether it had an excuse.
    last_violation: Option<(Ms, bool)>,
}

impl Tally {
    /// Adds an evaluation that was fine, or else had this `exemption`. It applies until the next one.
    fn add(&mut self, view: &View, exemption: Option<Exemption>) {
        let now = view.run.now();
        if let Some(ready) = view.run.ready()
            && view.run.settling().is_none()
        {
            // A fine poll just before the first step's fault must not hide that the node is exempt from then on.
            let is_first_step = self.exemption_in_steps.is_none() && now <= ready + FIRST_STEP_TIME;
            self.was_fine_in_steps |= exemption.is_none() && !is_first_step;
            self.exemption_in_steps = exemption.or(self.exemption_in_steps);
        }
        self.was_fine |= exemption.is_none();
        if self.current_exemption.map(|(current, _)| current) != exemption {
            // Add the time of the exemption that ends now to the totals.
            add_time(&mut self.exempt_times, view, self.current_exemption);
            self.current_exemption = exemption.map(|exemption| (exemption, now));
        }
    }

    pub(crate) const fn was_fine(&self) -> bool {
        self.was_fine
    }

    /// Returns the last exemption of a subject that was exempt from the first step to the last.
    pub(crate) fn exempt_throughout(&self) -> Option<Exemption> {
        if self.was_fine_in_steps {
            return None;
        }
        self.exemption_in_steps
    }

    /// Returns for how long each exemption has applied between the network's readiness and its teardown.
    pub(crate) fn exempt_times(&self, view: &View) -> BTreeMap<Exemption, Ms> {
        let mut times = self.exempt_times.clone();
        add_time(&mut times, view, self.current_exemption);
        times
    }
}

/// Adds to `times` for how long the `current` exemption has applied, if there is one.
fn add_time(times: &mut BTreeMap<Exemption, Ms>, view: &View, current: Option<(Exemption, Ms)>) {
    let Some((exemption, since)) = current else { return };
    let end = view.run.closed().unwrap_or(view.run.now());
    // A network that never became ready has no time to count.
    let start = since.max(view.run.ready().unwrap_or(end));
    let time = times.entry(exemption).or_default();
    *time = *time + end.since(start);
}

/// The evaluations and the findings of all checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    accounts: BTreeMap<CheckId, Account>,
    findings: Findings,
    declared_failures: DeclaredFailures,
    keeps_only_safety: bool,
}

/// The evaluations and the findings of one check.
#[derive(Clone, Debug, Default)]
struct Account {
    tallies: BTreeMap<Subject, Tally>,
    /// The indices of the findings, for [`Findings::get`].
    findings: BTreeSet<usize>,
}

impl Ledger {
    /// Collects the excuses that `record` shows, before the checks get it.
    pub(crate) fn observe(&mut self, view: &View, record: &Record) {
        self.findings.observe(view, record);
    }

    /// Sets whether to discard all findings but violations of safety.
    pub(crate) const fn keep_only_safety(&mut self, keeps_only_safety: bool) {
        self.keeps_only_safety = keeps_only_safety;
    }

    fn discards(&self, draft: &DraftFinding) -> bool {
        self.keeps_only_safety && draft.class != Class::SafetyViolated
    }

    /// Records an evaluation of `check` on `subject`.
    pub(crate) fn record(&mut self, view: &View, check: CheckId, subject: Subject, evaluation: Evaluation) {
        match evaluation {
            Evaluation::Fine => self.tally_mut(check, subject).add(view, None),
            Evaluation::Exempt(exemption) => self.tally_mut(check, subject).add(view, Some(exemption)),
            Evaluation::Violated(draft) => {
                self.report(view, check, *draft);
            }
            Evaluation::StillViolated => {}
        }
    }

    /// If `record` is the result of a status poll, records its evaluation: `evaluate` for a response, and for a failed
    /// poll the exemption that accounts for it. Any other failed poll is a matter for the check `rpc`.
    pub(crate) fn evaluate_poll(
        &mut self,
        view: &View,
        check: CheckId,
        record: &Record,
        evaluate: impl FnOnce(NodeId, &Sample, &Self) -> Evaluation,
    ) {
        if let Some((node_id, sample)) = view.new_sample() {
            let evaluation = evaluate(node_id, sample, self);
            self.record(view, check, Some(node_id), evaluation);
        } else if let Record::RpcFailure { node, .. } = record
            && let Some(node_id) = view.nodes.id_of(node)
            && let Some(exemption) = view.exemptions().of_rpc(node_id)
        {
            self.record(view, check, Some(node_id), Evaluation::Exempt(exemption));
        }
    }

    /// Stores a finding that fails `check`, or that leaves it unchecked, unless the check is disabled. Returns the
    /// finding's excuse.
    pub(crate) fn report(&mut self, view: &View, check: CheckId, draft: DraftFinding) -> Option<Excuse> {
        if self.discards(&draft) {
            return None;
        }
        if let Some(invariant) = check.invariant()
            && view.run.is_disabled(invariant)
        {
            return None;
        }
        // A pod that was removed externally has its own finding, and explains the errors of faults and processes.
        let follows_processes = matches!(check, CheckId::FAULTS | CheckId::Invariant(Invariant::Restarts));
        if draft.class == Class::Infrastructure && follows_processes && self.findings.has_lost_pod(view) {
            return None;
        }
        let subject = draft.node;
        // The consequences of a declared failure are exempt until it is repaired.
        let mut declared = self.declared_failures.iter();
        if let Some((&step, _)) = declared.find(|(step, failure)| failure.explains(view, **step, &draft)) {
            self.tally_mut(check, subject).add(view, Some(Exemption::Step(step)));
            return None;
        }
        let (index, excuse) = self.findings.add(view, draft)?;
        self.accounts.entry(check).or_default().findings.insert(index);
        self.tally_mut(check, subject).last_violation = Some((view.run.now(), excuse.is_some()));
        excuse
    }

    /// Like [`Self::report`] for the expectation of a step. A safety violation that an invariant has already reported
    /// is attributed to the step instead.
    pub(crate) fn report_for_step(&mut self, view: &View, check: CheckId, draft: DraftFinding) -> Option<Excuse> {
        if draft.class == Class::SafetyViolated
            && let Some(index) = self.findings.assign_to_step(&draft)
        {
            self.accounts.entry(check).or_default().findings.insert(index);
            return None;
        }
        self.report(view, check, draft)
    }

    /// Stores the declared `failure` of the `step` that `began` at this time, and turns its findings into exemptions.
    pub(crate) fn declare(&mut self, view: &View, step: usize, began: Ms, failure: DeclaredFailure) {
        for (index, subject) in self
            .findings
            .declare(|draft| draft.detected >= began && failure.covers(view, step, draft))
        {
            for account in self.accounts.values_mut() {
                if !account.findings.contains(&index) {
                    continue;
                }
                let tally = account.tallies.entry(subject).or_default();
                tally.add(view, Some(Exemption::Step(step)));
                // The violation is reported again if it outlasts the repair.
                tally.last_violation = None;
            }
        }
        self.declared_failures.insert(step, failure);
    }

    pub(crate) const fn declared_failures(&self) -> &DeclaredFailures {
        &self.declared_failures
    }

    /// Stores a finding about the run that belongs to no check, such as an error of the backend.
    pub(crate) fn report_on_run(&mut self, view: &View, draft: DraftFinding) {
        if !self.discards(&draft) {
            self.findings.add(view, draft);
        }
    }

    /// Returns the start of the timeout of a lasting failure, such as a stall, that began at `began`; `None` if that
    /// failure already has its finding. After an excused finding the timeout starts again, so that a failure that
    /// outlasts its excuse is still reported.
    pub(crate) fn timeout_start(&self, check: CheckId, subject: Subject, began: Ms) -> Option<Ms> {
        match self.tally(check, subject).and_then(|tally| tally.last_violation) {
            Some((at, is_excused)) if at > began && is_excused => Some(at),
            Some((at, _)) if at > began => None,
            _ => Some(began),
        }
    }

    /// Whether a finding reports that `node` does not respond or has exited.
    pub(crate) fn reports_down(&self, view: &View, node: NodeId) -> bool {
        if view.nodes.has_crashed(&view.run, node) {
            return true;
        }
        // An earlier finding does not count once the node responds again.
        if view.nodes[node].polls().rpc_failure().is_none() {
            return false;
        }
        self.findings_of(CheckId::RPC).any(|entry| {
            entry.draft.node == Some(node) && matches!(entry.draft.symptom, Symptom::MissedDeadline { .. })
        })
    }

    pub(crate) fn tally(&self, check: CheckId, subject: Subject) -> Option<&Tally> {
        self.accounts.get(&check)?.tallies.get(&subject)
    }

    fn tally_mut(&mut self, check: CheckId, subject: Subject) -> &mut Tally {
        let account = self.accounts.entry(check).or_default();
        account.tallies.entry(subject).or_default()
    }

    /// Returns the findings of one check, in order of detection.
    pub(crate) fn findings_of(&self, check: CheckId) -> impl Iterator<Item = &FindingEntry> {
        let indices = self
            .accounts
            .get(&check)
            .into_iter()
            .flat_map(|account| &account.findings);
        indices.filter_map(|index| self.findings.get(*index))
    }

    pub(crate) const fn findings(&self) -> &Findings {
        &self.findings
    }

    /// Returns the findings that were added since the last call.
    pub(crate) fn take_new_findings(&mut self) -> Vec<FindingEntry> {
        self.findings.take_new()
    }
}
