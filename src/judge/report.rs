//! Builds the report: derives the verdict, and describes each check, step and fault.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::FindingCode;
use trialnet_model::duration::format_duration;
use trialnet_model::verdict::{
    CheckReport, FaultReport, FinalityReport, Finding, ObligationState, OverlapReport, Report, StepEnd, StepReport,
    Verdict,
};
use trialnet_model::{Action, Condition, Ms, STORED_FORMAT, Step, abbreviate};

use crate::Judge;
use crate::draft::DraftFinding;
use crate::expect::StepOutcome;
use crate::expect::step_text::step_title;
use crate::explain::rank_findings;
use crate::findings::FindingEntry;
use crate::load::LoadView;
use crate::view::View;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;

impl Judge {
    /// Returns the report so far. Before the `End` record, it is the report of a run that was cut off at this point.
    #[must_use]
    pub fn report(&self) -> Report {
        let view = &self.view;
        let mut entries = self.entries();
        if view.run.ended().is_none() {
            let observed = format!("the records end {} after the start", format_duration(view.run.now()));
            let draft = DraftFinding::new(
                FindingCode::RunIncomplete,
                view.run.now(),
                "records up to the end of the run",
                observed,
            );
            entries.push(FindingEntry::new(draft, view.faults.active_ids()));
        }
        let findings = rank_findings(view, entries);
        let checks: Vec<_> = self
            .conclude_checks()
            .into_iter()
            .map(|check| check.into_report(view))
            .collect();
        let steps = view.run.plan().steps.iter().filter(|step| step.remote().is_none());
        // The batches that an upgrade never reached are no skipped faults.
        let faults = view
            .faults
            .iter()
            .filter(|tracked| tracked.planned().is_some() || !tracked.impact().upgrades());
        let starvation = self.ledger.findings().starvation();
        let load = LoadView::all_periods(view, starvation);
        Report {
            format: STORED_FORMAT,
            verdict: derive_verdict(view, &findings, &checks),
            scenario: view.run.plan().title(),
            seed: view.run.plan().seed,
            backend: view.run.plan().backend,
            coverage: self.checks.agreement.coverage(view),
            finality: finality_report(view),
            findings,
            checks,
            steps: steps.map(|step| self.step_report(step)).collect(),
            faults: faults.map(|tracked| fault_report(view, tracked)).collect(),
            ramps: LoadView::all(view).filter_map(|load| load.ramp(starvation)).collect(),
            inputs: view.inputs.coverage().to_vec(),
            differences: view.list_differences(),
            series: view.series_reports(&load),
            participation_blocks: view.participation.blocks(),
            load,
            upgrades: view.upgrades.reports(&view.run),
            mixed_versions: view.upgrades.mixed_periods(),
            versions: self.checks.agreement.current_versions(view),
            timings: timings(view),
            disabled_invariants: view.run.plan().invariants.disabled.iter().copied().collect(),
            networks: BTreeMap::new(),
        }
    }

    /// Returns the current result of a step of the run's plan.
    #[must_use]
    pub fn step_report(&self, step: &Step) -> StepReport {
        let view = &self.view;
        let track = &view.steps[step.index];
        let fault = view.faults.of_step(step.index).next();
        let (mut state, mut observed) = match self.step_outcome(step.index) {
            StepOutcome::Failed(error) if track.refusal().is_some() => {
                (StepEnd::NotReached, format!("refused: {error}"))
            }
            StepOutcome::Pending(observed) => (StepEnd::NotReached, observed),
            StepOutcome::Met(observed) => (StepEnd::Ok, observed),
            StepOutcome::Failed(observed) => (StepEnd::Failed, observed),
            StepOutcome::Inconclusive(observed) => (StepEnd::Inconclusive, observed),
        };
        let progress = match &step.action {
            Action::Upgrade(upgrade) => view.upgrades.describe(&view.run, step.index, upgrade),
            Action::Membership(_) => view.memberships.describe(&view.nodes, step.index),
            _ => String::new(),
        };
        if !progress.is_empty() {
            observed = if observed.is_empty() {
                progress
            } else {
                format!("{progress}; {observed}")
            };
        } else if let Some(tracked) = fault {
            // A probe may find a fault ineffective after its step has ended.
            if let Some(reason) = tracked.invalid_reason() {
                state = StepEnd::Failed;
                observed = reason;
            } else if observed.is_empty() {
                observed = describe_verification(tracked);
            }
        }
        let result = result_of(view, step);
        if observed.is_empty()
            && let Some(error) = result.and_then(|result| result["error"].as_str())
        {
            observed = abbreviate(error);
        }
        let decided = self.checks.expectations.decided_at(step.index);
        let (began, ended) = match track.refusal() {
            Some(_) => (None, None),
            None => (track.began(), track.ended().or(decided)),
        };
        StepReport {
            index: step.index,
            title: step_title(step),
            rendered: self.checks.expectations.rendered(view, step.index),
            state,
            began_ms: since_ready(view, began),
            ended_ms: since_ready(view, ended),
            observed,
            overlap: overlap_report(view, step),
            result: result.cloned(),
        }
    }
}

/// Returns the result of a step or, for `expect.tx`, that of its transaction.
fn result_of<'a>(view: &'a View, step: &Step) -> Option<&'a serde_json::Value> {
    match view.run.expectation(step.index).map(|expect| &expect.condition) {
        Some(Condition::Tx { of }) => view.results.get(&view.run.plan().find_tx(of)?.0.index),
        _ => view.results.get(&step.index),
    }
}

fn overlap_report(view: &View, step: &Step) -> Option<OverlapReport> {
    let overlap = view.scopes.overlap(step.index)?;
    let faults = overlap.ids().iter().flat_map(|id| view.faults.repetitions(id));
    let targets: BTreeSet<NodeId> = faults.flat_map(|tracked| tracked.targets().iter().copied()).collect();
    // The chain may commit more blocks between the decision and the end of the step.
    let most = match view.run.expectation(step.index).map(|expect| &expect.condition) {
        Some(Condition::Progress { blocks }) => *blocks,
        _ => u64::MAX,
    };
    Some(OverlapReport {
        nodes: targets.iter().map(|node| view.nodes[*node].name().clone()).collect(),
        blocks: overlap.blocks().min(most),
    })
}

/// Returns the class of the worst finding. Even without one, a run passes only if every obligation is held or waived.
fn derive_verdict(view: &View, findings: &[Finding], checks: &[CheckReport]) -> Verdict {
    let mut obligations = checks.iter().flat_map(|check| &check.obligations);
    let best = if view.run.stopped_by().is_some() {
        Verdict::Interrupted
    } else if obligations.all(|obligation| obligation.state >= ObligationState::Waived) {
        Verdict::Passed
    } else {
        Verdict::Inconclusive
    };
    findings.iter().map(|finding| finding.class).fold(best, Verdict::min)
}

/// Returns `None` for a chain with instant finality.
fn finality_report(view: &View) -> Option<FinalityReport> {
    let View { chain, branches, .. } = view;
    let finalized = match chain.finalized_height() {
        Some(height) => height,
        // The nodes report no finalized height, so a block is final at a depth.
        None if view.run.plan().network.records_branches() => chain.final_height(chain.max_height()),
        None => return None,
    };
    let mut report = FinalityReport {
        head: chain.max_height(),
        finalized,
        reorgs: branches.reorgs(),
        ..FinalityReport::default()
    };
    for node in view.nodes.chain_nodes() {
        let seen = branches.deepest_reorg(node.id());
        let unseen = branches.unseen_depth(&view.run, node.id());
        report.max_reorg_depth = report.max_reorg_depth.max(seen);
        if seen > 0 {
            report.reorg_depths.insert(node.name().clone(), seen);
        }
        if unseen > seen {
            report.unseen_depths.insert(node.name().clone(), unseen);
        }
    }
    Some(report)
}

fn fault_report(view: &View, tracked: &FaultTrack) -> FaultReport {
    FaultReport {
        id: tracked.fault().id.clone(),
        kind: tracked.fault().keyword().to_owned(),
        targets: tracked
            .targets()
            .iter()
            .map(|node| view.nodes[*node].name().clone())
            .collect(),
        planned_ms: since_ready(view, tracked.planned()),
        injected_ms: since_ready(view, tracked.injected()),
        verified_ms: since_ready(view, tracked.verified()),
        blocks: tracked.commits().map(|commits| commits.blocks()),
        manual_heal_ms: since_ready(view, tracked.manual_heal()),
        reverted_ms: since_ready(view, tracked.reverted()),
        revert_verified_ms: since_ready(view, tracked.revert_verified()),
        recovery_ms: tracked
            .recovered()
            .zip(tracked.revert_verified())
            .map(|(end, start)| end.since(start).0),
        dropped: (tracked.dropped_targets().iter())
            .map(|(node, at)| (view.nodes[*node].name().clone(), view.run.since_ready(*at)))
            .collect(),
        skipped: tracked.skipped().map(str::to_owned),
    }
}

/// Converts a time to milliseconds from when the network became ready.
fn since_ready(view: &View, at: Option<Ms>) -> Option<i64> {
    at.map(|at| view.run.since_ready(at))
}

/// Returns the length of each phase that the run has had, in milliseconds.
fn timings(view: &View) -> BTreeMap<String, u64> {
    let run = &view.run;
    let spans = [
        ("prepare", run.begun(), run.starting()),
        ("start", run.starting().or(run.begun()), run.ready().or(run.closed())),
        (
            "run",
            run.ready(),
            run.settling().or(run.closed()).or(Some(view.run.now())),
        ),
        ("settle", run.settling(), run.closed()),
        ("teardown", run.closed(), run.ended()),
    ];
    let mut timings = BTreeMap::new();
    for (name, from, to) in spans {
        if let Some(from) = from
            && let Some(to) = to
        {
            timings.insert(name.to_owned(), to.since(from).0);
        }
    }
    timings
}

fn describe_verification(tracked: &FaultTrack) -> String {
    match (tracked.planned(), tracked.verified()) {
        (Some(planned), Some(verified)) => format!("verified after {}", format_duration(verified.since(planned))),
        _ => String::new(),
    }
}
