//! Builds the report: derives the verdict, and describes each check, step and fault.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::upgrade::KeyMove;
use trialnet_model::verdict::{
    CheckReport, FaultReport, Finding, ObligationState, Report, StepEnd, StepReport, Verdict,
};
use trialnet_model::{Action, FORMAT, Ms, Snapshot, Step};

use crate::expect::StepOutcome;
use crate::expect::conditions::describe_condition;
use crate::explain::rank_findings;
use crate::findings::{DraftFinding, FindingEntry};
use crate::view::View;
use crate::view::faults::FaultTrack;
use crate::{Judge, format_duration, join_list};

impl Judge {
    /// Returns the report so far. Before the `End` record, it is the report of a run that was cut off at this point.
    #[must_use]
    pub fn report(&self) -> Report {
        let view = &self.view;
        let mut entries = self.entries();
        if view.run.ended.is_none() {
            let observed = format!("the records end {} after the start", format_duration(view.now));
            let draft = DraftFinding::new(
                FindingCode::RunIncomplete,
                view.now,
                "records up to the end of the run",
                observed,
            );
            entries.push(FindingEntry::new(draft, view.active_fault_ids()));
        }
        let findings = rank_findings(view, entries);
        let checks = Vec::from_iter(self.proofs().into_iter().map(|proof| proof.into_report(view)));
        let steps = view.plan.steps.iter().filter(|step| step.remote().is_none());
        let faults = view
            .faults
            .iter()
            .filter(|tracked| tracked.planned.is_some() || !tracked.impact.upgrades);
        Report {
            format: FORMAT,
            verdict: derive_verdict(view, &findings, &checks),
            scenario: view.plan.scenario.clone(),
            seed: view.plan.seed,
            backend: view.plan.backend,
            coverage: self.checks.agreement.coverage(view),
            finality: view.finality_report(),
            findings,
            checks,
            steps: steps.map(|step| self.step_report(step)).collect(),
            faults: faults.map(|tracked| fault_report(view, tracked)).collect(),
            load: view.load_periods(self.findings.starvation()),
            upgrades: view.upgrade_reports(),
            mixed_versions: view.mixed_periods(),
            versions: view.current_versions(),
            timings: timings(view),
            disabled_invariants: view.plan.invariants.disabled.iter().copied().collect(),
            networks: BTreeMap::new(),
        }
    }

    /// Returns the current result of a step of the run's plan.
    #[must_use]
    pub fn step_report(&self, step: &Step) -> StepReport {
        let view = &self.view;
        let track = &view.steps[step.index];
        let fault = view.faults.iter().find(|tracked| tracked.step == Some(step.index));
        let (state, observed) = match self.step_outcome(step.index) {
            StepOutcome::Pending(observed) => (StepEnd::NotReached, observed),
            StepOutcome::Met(observed) => (StepEnd::Ok, observed),
            StepOutcome::Failed(observed) => (StepEnd::Failed, observed),
            StepOutcome::Inconclusive(observed) => (StepEnd::Inconclusive, observed),
        };
        let text = match &step.action {
            Action::Upgrade(upgrade) => view.describe_upgrade(step.index, upgrade),
            Action::Membership(_) => view.describe_membership(step.index),
            _ => String::new(),
        };
        let (state, observed) = match fault {
            _ if !text.is_empty() && observed.is_empty() => (state, text),
            _ if !text.is_empty() => (state, format!("{text}; {observed}")),
            Some(tracked) if let Some(reason) = tracked.invalid_reason() => (StepEnd::Failed, reason),
            Some(tracked) if observed.is_empty() => (state, describe_verification(tracked)),
            _ => (state, observed),
        };
        let decided = self.checks.expectations.decided_at(step.index);
        StepReport {
            index: step.index,
            title: step_title(step),
            state,
            began_ms: track.began.map(|at| view.since_ready(at)),
            ended_ms: track.ended.or(decided).map(|at| view.since_ready(at)),
            observed,
        }
    }
}

/// Returns the class of the worst finding. Even without one, a run passes only if every obligation is held or waived.
fn derive_verdict(view: &View, findings: &[Finding], checks: &[CheckReport]) -> Verdict {
    let mut obligations = checks.iter().flat_map(|check| &check.obligations);
    let best = if view.run.stopped_by.is_some() {
        Verdict::Interrupted
    } else if obligations.all(|obligation| obligation.state >= ObligationState::Waived) {
        Verdict::Passed
    } else {
        Verdict::Inconclusive
    };
    findings.iter().map(|finding| finding.class).fold(best, Verdict::min)
}

pub(crate) fn step_title(step: &Step) -> String {
    if let Some(title) = step.id.as_ref().or(step.name.as_ref()) {
        return title.clone();
    }
    let list = |names: &[String]| join_list(names.iter().cloned());
    match &step.action {
        _ if let Some(change) = &step.change => change.change.to_string(),
        Action::Resource(check) => format!("expect {check}"),
        Action::Fault(fault) => fault.keyword().to_owned(),
        Action::Start { nodes } => format!("start {}", list(nodes)),
        Action::Heal { faults } => format!("heal {}", list(faults)),
        Action::Remote(remote) => format!("{} in {}", remote.keyword, remote.network),
        Action::Wait(time) => format!("wait {time}"),
        Action::Load(load) => format!("load of {} tx/s", load.rate),
        Action::Run(run) => format!("run {}", run.command),
        Action::Tx(tx) => format!("transaction to {}", tx.node),
        Action::Evict { nodes, drain } => {
            let name = if *drain { "drain" } else { "eviction" };
            format!("{name} of {} is blocked", nodes.join(", "))
        }
        Action::CorruptFiles(corrupt) => format!("corrupt {} of {}", corrupt.file, list(&corrupt.nodes)),
        Action::Snapshot(Snapshot { id, nodes, restore, .. }) => {
            let name = if *restore { "restore snapshot" } else { "snapshot" };
            format!("{name} {id} of {}", list(nodes))
        }
        Action::ApiOutage(time) => format!("API server outage for {time}"),
        Action::Upgrade(upgrade) => match &upgrade.keys {
            Some(KeyMove { from, to, .. }) => format!("move the key of {from} to {to}"),
            None => format!("upgrade to {}", upgrade.to),
        },
        Action::Membership(membership) => {
            let changes = membership.changes.iter();
            let changes = changes.map(|change| format!("{}={}", change.validator, change.power));
            format!("validators {}", join_list(changes))
        }
        Action::Join { id, .. } => format!("join {id}"),
        Action::Expect(expect) => format!("expect {}", describe_condition(expect)),
    }
}

fn fault_report(view: &View, tracked: &FaultTrack) -> FaultReport {
    let ms = |at: Option<Ms>| at.map(|at| view.since_ready(at));
    FaultReport {
        id: tracked.fault.id.clone(),
        kind: tracked.fault.keyword().to_owned(),
        targets: tracked.targets.iter().map(|i| view.nodes[*i].name.clone()).collect(),
        planned_ms: ms(tracked.planned),
        injected_ms: ms(tracked.injected),
        verified_ms: ms(tracked.verified),
        blocks: tracked.commits.map(|commits| commits.blocks()),
        manual_heal_ms: ms(tracked.manual_heal),
        reverted_ms: ms(tracked.reverted),
        revert_verified_ms: ms(tracked.revert_verified),
        recovery_ms: tracked
            .recovered
            .zip(tracked.revert_verified)
            .map(|(end, start)| end.since(start).0),
        dropped: (tracked.dropped_targets.iter())
            .map(|(i, at)| (view.nodes[*i].name.clone(), view.since_ready(*at)))
            .collect(),
        skipped: tracked.skipped.clone(),
    }
}

fn timings(view: &View) -> BTreeMap<String, u64> {
    let run = &view.run;
    let spans = [
        ("prepare", run.begun, run.starting),
        ("start", run.starting.or(run.begun), run.ready),
        ("run", run.ready, run.settling.or(run.closed).or(Some(view.now))),
        ("settle", run.settling, run.closed),
        ("teardown", run.closed, run.ended),
    ];
    let span = |(name, from, to): (&str, Option<Ms>, Option<Ms>)| Some((name.to_owned(), to?.since(from?).0));
    spans.into_iter().filter_map(span).collect()
}

fn describe_verification(tracked: &FaultTrack) -> String {
    match (tracked.planned, tracked.verified) {
        (Some(planned), Some(verified)) => format!("verified after {}", format_duration(verified.since(planned))),
        _ => String::new(),
    }
}
