//! Builds the report: classifies the findings, derives the verdict and describes each step and fault.

use std::collections::BTreeMap;

use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::upgrade::KeyMove;
use trialnet_model::verdict::{Class, FaultReport, Finding, Report, StepEnd, StepReport, Verdict};
use trialnet_model::{Action, FORMAT, Ms, Snapshot, Step};

use crate::expect::conditions::describe_condition;
use crate::faults::FaultTrack;
use crate::findings::FindingEntry;
use crate::{Judge, StepOutcome, format_duration, join_list};

/// The codes of liveness findings that count as infrastructure errors if an active fault had undeclared side effects.
const NO_PROGRESS_CODES: [&str; 6] = [
    "liveness/stall",
    "liveness/finality",
    "liveness/lag",
    "liveness/unreachable",
    "liveness/hang",
    "liveness/not-recovered",
];

impl Judge {
    /// Returns the report so far. Before the `End` record, it is the report of a run that was cut off at this point.
    #[must_use]
    pub fn report(&self) -> Report {
        let mut entries = self.findings.entries.clone();
        if self.run.ended.is_none() {
            let to_entry = |draft| FindingEntry::new(draft, self.active_fault_ids());
            entries.extend(self.missing_at_end().into_iter().map(to_entry));
        }
        entries.extend(self.conflict_findings());
        let mut findings: Vec<Finding> = entries.iter().map(|entry| self.to_finding(entry)).collect();
        findings.sort_by(|a, b| (a.class, a.since_ms, &a.code, &a.node).cmp(&(b.class, b.since_ms, &b.code, &b.node)));
        // An exhausted resource is the cause of the other findings of its class; one of the whole host names it best.
        findings.sort_by_key(|finding| {
            let cause = is_exhaustion(&finding.code);
            // A finding about the chain that was reclassified as infrastructure follows the error that explains it.
            let reclassified = finding.class == Class::Infrastructure && !finding.code.starts_with("infra/");
            (finding.class, !cause, cause && finding.node.is_some(), reclassified)
        });
        let verdict = findings.first().map_or(Verdict::Passed, |worst| worst.class);
        let steps = self.plan.steps.iter().filter(|step| step.remote().is_none());
        Report {
            format: FORMAT,
            verdict: verdict.min(self.best_verdict()),
            scenario: self.plan.scenario.clone(),
            seed: self.plan.seed,
            backend: self.plan.backend,
            coverage: self.coverage(),
            finality: self.finality_report(),
            findings,
            steps: steps.map(|step| self.step_report(step)).collect(),
            faults: (self.faults.iter())
                .filter(|tracked| tracked.planned.is_some() || !tracked.impact.upgrades)
                .map(|tracked| self.fault_report(tracked))
                .collect(),
            load: self.load_periods(),
            upgrades: self.upgrade_reports(),
            mixed_versions: self.upgrades.mixed_periods.clone(),
            versions: self.current_versions(),
            timings: self.timings(),
            disabled_invariants: self.plan.invariants.disabled.iter().copied().collect(),
            networks: BTreeMap::new(),
        }
    }

    /// Returns the findings that are new since the last call.
    pub(crate) fn take_new_findings(&mut self) -> Vec<Finding> {
        let conflicts = self.take_new_conflicts();
        let announced = std::mem::replace(&mut self.findings.announced, self.findings.entries.len());
        let entries = conflicts.iter().chain(&self.findings.entries[announced..]);
        entries.map(|entry| self.to_finding(entry)).collect()
    }

    pub(crate) fn to_finding(&self, entry: &FindingEntry) -> Finding {
        let draft = &entry.draft;
        let mut observed = self.with_fatal_line(draft);
        observed.extend(self.invalid_response_for(draft));
        if entry.repeats > 0 {
            let times = match entry.repeats {
                1 => "once".to_owned(),
                count => format!("{count} times"),
            };
            observed = format!("{observed}; repeated {times}");
            observed.extend(entry.last_height.map(|height| format!(", last at height {height}")));
        }
        let mut class = draft.class;
        // A finding that depends on an ineffective fault proves nothing about the chain. Neither does a lack of
        // progress under a fault that exceeded its scope.
        let dependencies = draft.depends_on.iter().map(|at| &self.faults[*at]);
        let lacks_progress = NO_PROGRESS_CODES.contains(&&*draft.code);
        let exceeded_scope = |tracked: &&FaultTrack| {
            lacks_progress && tracked.exceeded_scope && entry.faults.contains(&tracked.fault.id)
        };
        let mut faults = dependencies.chain(self.faults.iter().filter(exceeded_scope));
        let is_outcome = draft.code.starts_with("expect/") || class == Class::Inconclusive;
        let tainted = || self.taint_reason(draft.step.filter(|_| is_outcome)?);
        if let Some(reason) = faults.find_map(FaultTrack::invalid_reason).or_else(tainted) {
            class = Class::Infrastructure;
            observed = format!("{observed}; but {reason}");
        } else if let Some(cause) = self.exhaustion_behind(draft) {
            class = Class::Infrastructure;
            observed = format!("{observed}; probable cause: {cause}");
        }
        Finding {
            code: draft.code.clone().into_owned(),
            class,
            network: None,
            node: draft.node.map(|i| self.nodes[i].name.clone()),
            height: draft.height,
            expected: draft.expected.clone(),
            observed,
            since_ms: self.since_ready(draft.since),
            faults: entry.faults.clone(),
            step: draft.step,
        }
    }

    /// Converts `at` to milliseconds after the network became ready; negative for earlier times. If the network has not
    /// become ready, the time of the last record is used as zero.
    pub(crate) fn since_ready(&self, at: Ms) -> i64 {
        let signed = |ms: Ms| i64::try_from(ms.0).unwrap_or(i64::MAX);
        signed(at) - signed(self.run.ready.unwrap_or(self.now))
    }

    /// Returns why the result of an `expect` or `run` step is invalid: a fault that overlapped the step did not work or
    /// could not be reverted. `None` if the result is valid.
    pub(crate) fn taint_reason(&self, step: usize) -> Option<String> {
        let track = self.steps.get(step)?;
        let is_run = matches!(self.plan.steps[step].action, Action::Run(_) | Action::Resource(_));
        let began = track.began.filter(|_| is_run || self.is_expect(step))?;
        let decided = track
            .decided
            .as_ref()
            .map(|(at, _)| *at)
            .or(track.ended.filter(|_| is_run));
        let until = decided.or(self.run.closed).unwrap_or(self.now);
        self.faults.iter().find_map(|tracked| {
            let id = &tracked.fault.id;
            let end = tracked.revert_verified.unwrap_or(Ms(u64::MAX));
            // Steps are sequential, so a fault that started at the time of the decision came after it.
            let in_window = |from: Ms| from < until && began <= end;
            if let Some(reason) = tracked.invalid_reason()
                && tracked.planned.is_some_and(in_window)
            {
                return Some(reason);
            }
            let failed = tracked.revert_failed?;
            let stuck_since = tracked.ending.or(tracked.reverted).unwrap_or(failed);
            in_window(stuck_since).then(|| format!("\"{id}\" could not be reverted"))
        })
    }

    pub(crate) fn step_title(&self, step: &Step) -> String {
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

    fn step_report(&self, step: &Step) -> StepReport {
        let track = &self.steps[step.index];
        let fault = self.faults.iter().find(|tracked| tracked.step == Some(step.index));
        let (state, observed) = match self.step_outcome(step.index) {
            StepOutcome::Pending(_) if track.began.is_none() => (StepEnd::NotReached, String::new()),
            StepOutcome::Pending(observed) => (StepEnd::NotReached, observed),
            StepOutcome::Met(observed) => (StepEnd::Ok, observed),
            StepOutcome::Failed(observed) => (StepEnd::Failed, observed),
            StepOutcome::Inconclusive(observed) => (StepEnd::Inconclusive, observed),
        };
        let text = match &step.action {
            Action::Upgrade(upgrade) => self.describe_upgrade(step.index, upgrade),
            Action::Membership(_) => self.describe_membership(step.index),
            _ => String::new(),
        };
        let (state, observed) = match fault {
            _ if !text.is_empty() && observed.is_empty() => (state, text),
            _ if !text.is_empty() => (state, format!("{text}; {observed}")),
            Some(tracked) if let Some(reason) = tracked.invalid_reason() => (StepEnd::Failed, reason),
            Some(tracked) if observed.is_empty() => (state, describe_verification(tracked)),
            _ => (state, observed),
        };
        let decided = track.decided.as_ref().map(|(at, _)| *at);
        StepReport {
            index: step.index,
            title: self.step_title(step),
            state,
            began_ms: track.began.map(|at| self.since_ready(at)),
            ended_ms: track.ended.or(decided).map(|at| self.since_ready(at)),
            observed,
        }
    }

    fn fault_report(&self, tracked: &FaultTrack) -> FaultReport {
        let ms = |at: Option<Ms>| at.map(|at| self.since_ready(at));
        FaultReport {
            id: tracked.fault.id.clone(),
            kind: tracked.fault.keyword().to_owned(),
            targets: tracked.targets.iter().map(|i| self.nodes[*i].name.clone()).collect(),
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
                .map(|(i, at)| (self.nodes[*i].name.clone(), self.since_ready(*at)))
                .collect(),
            skipped: tracked.skipped.clone(),
        }
    }

    fn timings(&self) -> BTreeMap<String, u64> {
        let run = &self.run;
        let spans = [
            ("prepare", run.begun, run.starting),
            ("start", run.starting.or(run.begun), run.ready),
            ("run", run.ready, run.settling.or(run.closed).or(Some(self.now))),
            ("settle", run.settling, run.closed),
            ("teardown", run.closed, run.ended),
        ];
        let span = |(name, from, to): (&str, Option<Ms>, Option<Ms>)| Some((name.to_owned(), to?.since(from?).0));
        spans.into_iter().filter_map(span).collect()
    }
}

fn describe_verification(tracked: &FaultTrack) -> String {
    match (tracked.planned, tracked.verified) {
        (Some(planned), Some(verified)) => format!("verified after {}", format_duration(verified.since(planned))),
        _ => String::new(),
    }
}
