//! Builds the report: combines the findings, checks for missing evidence and derives the verdict.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::Header;
use trialnet_model::upgrade::{KeyMove, Upgrade};
use trialnet_model::verdict::{Class, Coverage, FaultReport, Finding, Report, StepEnd, StepReport, Verdict};
use trialnet_model::{Action, FORMAT, FaultDuration, Invariant, Ms, Snapshot, Step};

use super::agreement::{AgreementTable, Conflict, Group};
use super::expect::describe_condition;
use super::faults::{FaultTrack, RECOVERY_SAMPLES};
use super::findings::{DraftFinding, FindingEntry};
use super::nodes::ParentMismatch;
use super::{CONFLICT_WAIT, Judge, MAX_GAP, StepOutcome, TIED_CONFLICT_WAIT, format_duration, join_list};

/// The number of blocks after which application states must have been observed. They are polled only once a second.
const APP_STATE_MIN_BLOCKS: u64 = 10;

/// Findings about a lack of progress, which a fault that exceeded its scope may have caused.
const NO_PROGRESS_CODES: [&str; 5] = [
    "liveness/stall",
    "liveness/lag",
    "liveness/unreachable",
    "liveness/hang",
    "liveness/not-recovered",
];

impl Judge {
    pub(super) fn build_report(&self) -> Report {
        let mut entries = self.findings.entries.clone();
        if self.ended.is_none() {
            let faults = self.active_fault_ids();
            let to_entry = |draft| FindingEntry {
                draft,
                faults: faults.clone(),
                repeats: 0,
                last_height: None,
            };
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
        Report {
            format: FORMAT,
            verdict,
            scenario: self.plan.scenario.clone(),
            seed: self.plan.seed,
            backend: self.plan.backend,
            coverage: self.coverage(),
            findings,
            steps: self.plan.steps.iter().map(|step| self.step_report(step)).collect(),
            faults: (self.faults.iter())
                .filter(|tracked| tracked.planned.is_some() || !tracked.impact.upgrades)
                .map(|tracked| self.fault_report(tracked))
                .collect(),
            upgrades: self.upgrade_reports(),
            mixed_versions: self.mixed_reports(),
            versions: self.current_versions(),
            timings: self.timings(),
            disabled_invariants: self.plan.invariants.disabled.iter().copied().collect(),
        }
    }

    /// Returns the findings that are new since the last call.
    pub(super) fn take_new_findings(&mut self) -> Vec<Finding> {
        let mut fresh = Vec::new();
        if self.conflicts_changed && self.is_conflict_reportable() {
            self.conflicts_changed = false;
            for entry in self.conflict_findings() {
                if self
                    .conflicts_announced
                    .insert((entry.draft.code.clone().into_owned(), entry.draft.node))
                {
                    fresh.push(self.to_finding(&entry));
                }
            }
        }
        fresh.extend(
            self.findings.entries[self.announced..]
                .iter()
                .map(|entry| self.to_finding(entry)),
        );
        self.announced = self.findings.entries.len();
        fresh
    }

    /// Whether some conflict can be reported: every reachable node has reported that height, or the wait has expired.
    fn is_conflict_reportable(&self) -> bool {
        let is_missing = |i: usize, conflict: &Conflict| {
            !self.is_rpc_excused(i) && !conflict.groups.iter().any(|group| group.members.contains(i))
        };
        let all_reported = |conflict: &Conflict| !(0..self.nodes.len()).any(|i| is_missing(i, conflict));
        self.conflicts()
            .any(|conflict| self.now > conflict_deadline(conflict) || all_reported(conflict))
            // A second report of the previous height shows whether that height is the wrong one.
            || self
                .parent_mismatches()
                .any(|link| self.now > link.since + CONFLICT_WAIT || self.blocks.reporter_count(link.height - 1) >= 2)
    }

    /// Returns the next time at which the wait for a conflict expires.
    pub(super) fn conflict_due(&self) -> Option<Ms> {
        let conflicts = self.conflicts().map(conflict_deadline);
        let links = self.parent_mismatches().map(|link| link.since + CONFLICT_WAIT);
        let due = conflicts.chain(links).filter(|due| *due >= self.now).min();
        due.filter(|_| self.conflicts_changed)
    }

    fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        let tables = [&self.blocks, &self.states].into_iter();
        let conflicts = tables.flat_map(|table| table.conflicts.values());
        conflicts.filter(|conflict| conflict.is_between_nodes())
    }

    fn to_finding(&self, entry: &FindingEntry) -> Finding {
        let draft = &entry.draft;
        let mut observed = self.with_fatal_line(draft);
        observed.extend(self.invalid_response_for(draft));
        if entry.repeats > 0 {
            let times = if entry.repeats == 1 {
                "once".to_owned()
            } else {
                format!("{} times", entry.repeats)
            };
            let last = entry
                .last_height
                .map(|height| format!(", last at height {height}"))
                .unwrap_or_default();
            observed = format!("{observed}; repeated {times}{last}");
        }
        let mut class = draft.class;
        // A finding that depends on an ineffective fault proves nothing about the chain. Neither does a lack of
        // progress under a fault that exceeded its scope.
        let dependencies = draft.depends_on.iter().map(|at| &self.faults[*at]);
        let lacks_progress = NO_PROGRESS_CODES.contains(&&*draft.code);
        let exceeded_scope = |tracked: &&FaultTrack| {
            lacks_progress && tracked.exceeded_scope && entry.faults.contains(&tracked.fault.id)
        };
        let broken = dependencies
            .chain(self.faults.iter().filter(exceeded_scope))
            .find_map(FaultTrack::invalid_reason);
        let reason = broken.clone().or_else(|| {
            let step = draft.step.filter(|step| self.is_expect(*step));
            step.and_then(|step| self.taint_reason(step))
        });
        if let Some(reason) = reason
            && (broken.is_some() || draft.code.starts_with("expect/") || class == Class::Inconclusive)
        {
            class = Class::Infrastructure;
            observed = format!("{observed}; but {reason}");
        } else if let Some(cause) = self.exhaustion_behind(draft) {
            class = Class::Infrastructure;
            observed = format!("{observed}; probable cause: {cause}");
        }
        Finding {
            code: draft.code.clone().into_owned(),
            class,
            node: draft.node.map(|i| self.nodes[i].name.clone()),
            height: draft.height,
            expected: draft.expected.clone(),
            observed,
            since_ms: self.since_ready(draft.since),
            faults: entry.faults.clone(),
            step: draft.step,
        }
    }

    /// Returns the milliseconds since the network became ready, or relative to the last record if it has not.
    pub(super) fn since_ready(&self, at: Ms) -> i64 {
        let signed = |ms: Ms| i64::try_from(ms.0).unwrap_or(i64::MAX);
        signed(at) - signed(self.ready.unwrap_or(self.now))
    }

    /// Returns why this step's result proves nothing: a fault in its window was ineffective or could not be reverted.
    pub(super) fn taint_reason(&self, step: usize) -> Option<String> {
        let track = &self.steps[step];
        let began = track.began.filter(|_| self.is_expect(step))?;
        let until = track
            .decided
            .as_ref()
            .map_or(self.closed.unwrap_or(self.now), |(at, _)| *at);
        self.faults.iter().find_map(|tracked| {
            let id = &tracked.fault.id;
            let end = tracked.revert_verified.unwrap_or(Ms(u64::MAX));
            // Steps are sequential, so a fault that started at the time of the decision came after it.
            let in_window = |from: Ms| from < until && began <= end;
            if let Some(flaw) = tracked.invalid_reason()
                && tracked.planned.is_some_and(in_window)
            {
                return Some(flaw);
            }
            let stuck = tracked
                .revert_failed
                .map(|stuck| tracked.ending.or(tracked.reverted).unwrap_or(stuck));
            stuck
                .is_some_and(in_window)
                .then(|| format!("\"{id}\" could not be reverted"))
        })
    }

    /// Returns the findings for forks and diverging application states, based on all reports so far. They name the
    /// nodes in the smaller group.
    fn conflict_findings(&self) -> Vec<FindingEntry> {
        let mut entries = Vec::new();
        if !self.is_disabled(Invariant::Fork) {
            self.add_conflict_findings(&self.blocks, "safety/fork", "block", &mut entries);
        }
        if !self.is_disabled(Invariant::AppState) {
            self.add_conflict_findings(&self.states, "safety/app-state", "application state", &mut entries);
        }
        self.add_mismatch_findings(&mut entries);
        entries
    }

    /// Returns the parent hash mismatches, except those whose previous height has a conflict and so has the same cause.
    fn parent_mismatches(&self) -> impl Iterator<Item = &ParentMismatch> {
        let undisputed = |link: &&ParentMismatch| !self.blocks.conflicts.contains_key(&(link.height - 1));
        self.links.iter().filter(undisputed)
    }

    fn add_mismatch_findings(&self, entries: &mut Vec<FindingEntry>) {
        let mut by_node = BTreeMap::new();
        for link in self.parent_mismatches() {
            add_once_per_node(entries, &mut by_node, (link.node, link.height), || {
                let (below, parent) = (&link.below, &link.parent);
                let draft = DraftFinding {
                    expected: format!("parent {below}, as this node reported for height {}", link.height - 1),
                    observed: format!("parent {parent}"),
                    ..DraftFinding::new("safety/parent-link", Class::SafetyViolated, link.since)
                };
                (draft, link.faults.clone())
            });
        }
    }

    fn add_conflict_findings(
        &self,
        table: &AgreementTable,
        code: &'static str,
        what: &str,
        entries: &mut Vec<FindingEntry>,
    ) {
        let conflicts = || {
            table
                .conflicts
                .iter()
                .filter(|(_, conflict)| conflict.is_between_nodes())
        };
        // In a tie, suspect the nodes that are in the minority at another height.
        let clear = conflicts().filter(|(_, conflict)| !conflict.is_tied());
        let minorities = clear.flat_map(|(_, conflict)| conflict.split_majority(&BTreeSet::new()).1);
        // Also suspect the nodes that contradict themselves.
        let broken = self.parent_mismatches().map(|link| link.node);
        let suspects: BTreeSet<usize> = minorities
            .flat_map(|group| group.members.iter())
            .chain(broken)
            .collect();
        let mut by_node = BTreeMap::new();
        for (height, conflict) in conflicts() {
            let (most, others) = conflict.split_majority(&suspects);
            for group in others {
                for node in group.members.iter() {
                    add_once_per_node(entries, &mut by_node, (node, *height), || {
                        let draft = DraftFinding {
                            expected: format!("one {what} per height: {}", self.describe_group(most)),
                            observed: self.describe_group(group),
                            ..DraftFinding::new(code, Class::SafetyViolated, conflict.since)
                        };
                        (draft, conflict.faults.clone())
                    });
                }
            }
        }
        if let Some(entry) = entries.last_mut() {
            entry.repeats += table.overflow;
        }
    }

    fn describe_group(&self, group: &Group) -> String {
        let others = group.members.len().saturating_sub(1);
        let more = if others == 0 {
            String::new()
        } else {
            format!(" and {others} more")
        };
        let header = group.header.as_deref().map(describe_header).unwrap_or_default();
        format!("{} from {}{more}{header}", group.hash, self.nodes[group.first].name)
    }

    /// Returns the unmet conditions of the final recovery, each with its node if it has one.
    pub(super) fn unmet_recovery(&self) -> Vec<(Option<usize>, String)> {
        let Some((mark, _)) = self.settle_mark else {
            return vec![(None, "the end of the last step".to_owned())];
        };
        let mut missing = Vec::new();
        let mut remaining = Vec::new();
        for (at, tracked) in self
            .faults
            .iter()
            .enumerate()
            .filter(|(_, tracked)| tracked.is_declared())
        {
            if tracked.may_persist() || tracked.has_failed() {
                remaining.push(at);
            } else {
                missing.push((None, format!("the revert of \"{}\"", tracked.fault.id)));
            }
        }
        let (required, quorum_side) = self.analyze_faults(&remaining);
        let held = |i: usize| remaining.iter().any(|at| self.faults[*at].applies_to(i));
        if required == ExpectedLiveness::MustProgress {
            for (i, node) in self.nodes.iter().enumerate() {
                // A node that started late must catch up now, although the quorum analysis does not count it yet.
                let counts = quorum_side[i] || node.join_by.is_some();
                let awaited = node.started && !node.has_infra_error && !self.has_crashed(i);
                if awaited && counts && !held(i) && node.settled < RECOVERY_SAMPLES {
                    missing.push((
                        Some(i),
                        format!("{} to pass height {mark} and catch up", node.describe()),
                    ));
                }
            }
        }
        if let Some((count, first)) = self
            .uncompared_heights()
            .filter(|_| !self.is_disabled(Invariant::Coverage))
        {
            missing.push((
                None,
                format!("{count} heights from {first} on to be compared between two nodes"),
            ));
        }
        missing
    }

    /// Restarts the final recovery, because the max height may have grown while a fault was being reverted.
    pub(super) fn restart_settle(&mut self) {
        if self.settle_mark.is_none() || self.settle_judged {
            return;
        }
        self.settle_mark = Some((self.heights.max, self.now));
        for node in &mut self.nodes {
            node.settled = 0;
        }
    }

    pub(super) fn settle_due(&self) -> Option<Ms> {
        Some(self.settle_mark?.1 + self.plan.timeouts.settle)
    }

    /// Reports the nodes that have not recovered when `timeouts.settle` expires.
    pub(super) fn check_settle_timeout(&mut self) {
        if self.settle_judged || self.settle_due().is_none_or(|due| self.now <= due) {
            return;
        }
        self.settle_judged = true;
        if self.interrupted || self.infra_lost {
            return;
        }
        let since = self.settle_mark.map_or(self.now, |(_, from)| from);
        for (i, text) in self.unmet_recovery() {
            let Some(i) = i else { continue };
            let draft = DraftFinding {
                node: Some(i),
                height: self.nodes[i].last.as_ref().map(|observed| observed.height),
                expected: format!("recovery within {} after the last step", self.plan.timeouts.settle),
                observed: format!("waiting for {text}; quorum height is {}", self.heights.quorum),
                ..DraftFinding::new("liveness/not-recovered", Class::LivenessFailed, since)
            };
            self.report_unless_starved(draft, self.plan.timeouts.settle);
        }
    }

    /// Returns the number of required heights that were not compared, and the first of them. A height is required only
    /// if at least two nodes that no declared fault has taken out have reached it.
    fn uncompared_heights(&self) -> Option<(u64, u64)> {
        let free = |(i, node): (usize, &super::nodes::NodeTrack)| {
            (node.started && !node.has_infra_error && !self.is_taken_out(i)).then_some(node.max_height)
        };
        let mut best: Vec<u64> = self.nodes.iter().enumerate().filter_map(free).collect();
        best.sort_unstable_by(|a, b| b.cmp(a));
        let second = self.pending.final_height(best.get(1).copied().unwrap_or(0));
        self.blocks.uncompared(self.coverage_height()?.min(second))
    }

    /// Returns the height up to which blocks must be compared: the quorum height at the end of the last step. If the
    /// run did not get that far, it uses two seconds before the end, because headers are fetched after heights.
    fn coverage_height(&self) -> Option<u64> {
        let q = self.coverage_goal.or_else(|| {
            let end = self.closed.unwrap_or(self.now);
            self.ready?;
            Some(self.heights.quorum_at(Ms(end.0.saturating_sub(2000))))
        });
        q.map(|q| self.pending.final_height(q))
    }

    fn coverage(&self) -> Coverage {
        let goal = self.coverage_height().unwrap_or(0);
        let holes = self.blocks.uncompared(goal).map_or(0, |(count, _)| count);
        // An aborted run has no goal of its own, and its findings may concern its very last heights.
        let compared = self
            .blocks
            .count_compared(self.coverage_goal.map_or(u64::MAX, |_| goal));
        Coverage {
            compared,
            total: compared.saturating_add(holes),
            app_states: self.states.count_compared(u64::MAX),
        }
    }

    /// Returns the most severe class so far.
    fn worst_class(&self) -> Class {
        let entries = self
            .findings
            .entries
            .iter()
            .chain(&[])
            .map(|entry| self.to_finding(entry).class);
        let conflicts = self.conflict_findings().into_iter().map(|entry| entry.draft.class);
        entries.chain(conflicts).min().unwrap_or(Class::Passed)
    }

    /// Reports missing evidence at the end of observation, unless the run has already failed for a known reason.
    pub(super) fn check_evidence(&mut self) {
        if self.settle_mark.is_some() && !self.settle_judged && self.worst_class() >= Class::Inconclusive {
            let missing = self.unmet_recovery();
            if missing.iter().any(|(i, _)| i.is_some()) {
                self.add_finding(DraftFinding {
                    expected: "the run waits until recovery after the last step completes or times out".to_owned(),
                    observed: format!(
                        "still waiting for {}",
                        join_list(missing.into_iter().map(|(_, text)| text))
                    ),
                    ..DraftFinding::new("evidence/not-evaluated", Class::Inconclusive, self.now)
                });
            }
        }
        let Some(ready) = self.ready.filter(|_| self.worst_class() >= Class::Inconclusive) else {
            return;
        };
        let now = self.now;
        if self.nodes.iter().all(|node| node.last.is_none()) {
            self.add_finding(DraftFinding {
                expected: "status samples from the nodes".to_owned(),
                observed: "no node returned a sample".to_owned(),
                ..DraftFinding::new("evidence/no-samples", Class::Inconclusive, ready)
            });
            return;
        }
        for i in 0..self.nodes.len() {
            if self.is_rpc_excused(i) || self.is_taken_out(i) {
                continue;
            }
            let polled_at = self.nodes[i].last_polled.unwrap_or(ready);
            if self.nodes[i].last.is_none() {
                self.add_finding(DraftFinding {
                    node: Some(i),
                    expected: "a sample from each started node that has no declared fault".to_owned(),
                    observed: "no sample".to_owned(),
                    ..DraftFinding::new("evidence/unreachable", Class::Inconclusive, ready)
                });
            } else if now.since(polled_at) > MAX_GAP.max(self.plan.invariants.max_stall) {
                self.report_gap(i, polled_at, now.since(polled_at));
            }
        }
        let met = |track: &super::expect::StepTrack| matches!(track.decided, Some((_, StepOutcome::Met(_))));
        if self.heights.quorum <= self.ready_height && !self.steps.iter().any(met) {
            self.add_finding(DraftFinding {
                height: Some(self.heights.quorum),
                expected: "a met expectation, or new blocks".to_owned(),
                observed: format!(
                    "no expectation was met and no block was committed; {}",
                    self.describe_heights()
                ),
                ..DraftFinding::new("evidence/no-progress", Class::Inconclusive, ready)
            });
        }
        self.check_load_commits();
        self.check_app_state_evidence(ready);
        if self.is_disabled(Invariant::Coverage) {
            return;
        }
        if let Some((count, first)) = self.uncompared_heights() {
            self.add_finding(DraftFinding {
                height: Some(first),
                expected: "the hash of every height from at least two nodes".to_owned(),
                observed: format!("{count} heights from fewer than two nodes, starting at {first}"),
                ..DraftFinding::new("evidence/coverage", Class::Inconclusive, ready)
            });
        }
    }

    /// Checks that a long enough run has observed some application state. Common heights cannot be required, because
    /// some binaries report only their current state.
    fn check_app_state_evidence(&mut self, ready: Ms) {
        let answered = self.nodes.iter().filter(|node| node.last.is_some()).count();
        let long =
            self.blocks_behind(self.heights.quorum, 0) >= APP_STATE_MIN_BLOCKS && self.now.since(ready) >= MAX_GAP;
        if self.is_disabled(Invariant::AppState) || answered < 2 || !long || !self.states.is_empty() {
            return;
        }
        self.add_finding(DraftFinding {
            height: Some(self.heights.quorum),
            expected: "application states from the nodes, for comparison".to_owned(),
            observed: "no node returned an application state".to_owned(),
            ..DraftFinding::new("evidence/app-state", Class::Inconclusive, ready)
        });
    }

    /// Returns the findings for evidence that is missing after the last record.
    pub(super) fn missing_at_end(&self) -> Vec<DraftFinding> {
        let mut missing = Vec::new();
        let now = self.now;
        if self.ended.is_none() {
            missing.push(DraftFinding {
                expected: "records up to the end of the run".to_owned(),
                observed: format!("the records end {} after the start", format_duration(now)),
                ..DraftFinding::new("run/incomplete", Class::Interrupted, now)
            });
            return missing;
        }
        if self.worst_class() < Class::Inconclusive {
            return missing;
        }
        let inconclusive = |code, since, expected: &str, observed: String| DraftFinding {
            expected: expected.to_owned(),
            observed,
            ..DraftFinding::new(code, Class::Inconclusive, since)
        };
        if self.ready.is_none() {
            let observed = self
                .waiting_for_ready()
                .unwrap_or_else(|| "the `ready` record".to_owned());
            missing.push(inconclusive(
                "evidence/not-ready",
                now,
                "a network that is ready",
                format!("waiting for {observed}"),
            ));
        }
        for step in &self.plan.steps {
            let track = &self.steps[step.index];
            let done = if self.is_expect(step.index) {
                track.decided.is_some()
            } else {
                track.ended.is_some()
            };
            if !done {
                let observed = if track.began.is_some() {
                    "it did not finish"
                } else {
                    "it never started"
                };
                missing.push(DraftFinding {
                    step: Some(step.index),
                    ..inconclusive(
                        "evidence/not-evaluated",
                        track.began.unwrap_or(now),
                        &format!("step {} ({}) completes", step.index + 1, self.step_title(step)),
                        observed.to_owned(),
                    )
                });
            }
        }
        for tracked in self.faults.iter().filter(|tracked| !tracked.has_failed()) {
            let id = &tracked.fault.id;
            if let (Some(planned), None) = (tracked.planned, tracked.verified)
                && tracked.fault.duration != FaultDuration::Immediate
            {
                let expected = format!("a probe confirms the effect of \"{id}\"");
                let draft = inconclusive(
                    "evidence/fault-unverified",
                    planned,
                    &expected,
                    "no confirmation was recorded".to_owned(),
                );
                missing.push(DraftFinding {
                    step: tracked.step,
                    ..draft
                });
            }
            let step_ended = |step: usize| self.steps[step].ended.is_some();
            if tracked.is_pending_repeat() && tracked.planned.is_none() && tracked.step.is_some_and(step_ended) {
                let expected = format!("\"{id}\" starts at its scheduled time");
                let draft = inconclusive("evidence/not-evaluated", now, &expected, "it never started".to_owned());
                missing.push(DraftFinding {
                    step: tracked.step,
                    ..draft
                });
            }
            let ended = tracked.reverted.or(tracked.verified.filter(|_| !tracked.may_persist()));
            if let (Some(reverted), None) = (ended, tracked.revert_verified) {
                let expected = format!("a probe confirms the revert of \"{id}\"");
                let draft = inconclusive(
                    "evidence/revert-unverified",
                    reverted,
                    &expected,
                    "no confirmation was recorded".to_owned(),
                );
                missing.push(DraftFinding {
                    step: tracked.step,
                    ..draft
                });
            }
        }
        missing.extend(self.missing_chaos_evidence());
        if missing.is_empty() {
            missing.extend(self.missing_recovery_evidence());
        }
        missing
    }

    /// Returns a finding if a run with no other finding ended before the final recovery was judged.
    fn missing_recovery_evidence(&self) -> Option<DraftFinding> {
        let unjudged = self.phases.contains_key("running") && self.settle_mark.is_none();
        (unjudged && self.worst_class() == Class::Passed).then(|| DraftFinding {
            expected: "recovery after the last step".to_owned(),
            observed: "the run ended before it was judged".to_owned(),
            ..DraftFinding::new("evidence/not-evaluated", Class::Inconclusive, self.now)
        })
    }

    fn step_title(&self, step: &Step) -> String {
        if let Some(title) = step.id.as_ref().or(step.name.as_ref()) {
            return title.clone();
        }
        match &step.action {
            Action::Fault(fault) => fault.keyword().to_owned(),
            Action::Start { nodes } => format!("start {}", join_list(nodes.iter().cloned())),
            Action::Heal { faults } => format!("heal {}", join_list(faults.iter().cloned())),
            Action::Wait(time) => format!("wait {time}"),
            Action::Load(load) => format!("load of {} tx/s", load.rate),
            Action::Tx(tx) => format!("transaction to {}", tx.node),
            Action::Evict { nodes, drain } => {
                let what = if *drain { "drain" } else { "eviction" };
                format!("{what} of {} is blocked", nodes.join(", "))
            }
            Action::CorruptFiles(corrupt) => {
                format!(
                    "corrupt {} of {}",
                    corrupt.file,
                    join_list(corrupt.nodes.iter().cloned())
                )
            }
            Action::Snapshot(Snapshot { id, nodes, restore }) => {
                let what = if *restore { "restore snapshot" } else { "snapshot" };
                format!("{what} {id} of {}", join_list(nodes.iter().cloned()))
            }
            Action::ApiOutage(time) => format!("API server outage for {time}"),
            Action::Upgrade(Upgrade {
                keys: Some(KeyMove { from, to, .. }),
                ..
            }) => format!("move the key of {from} to {to}"),
            Action::Upgrade(upgrade) => format!("upgrade to {}", upgrade.to),
            Action::Membership(membership) => {
                let changes = membership.changes.iter();
                format!(
                    "validators {}",
                    join_list(changes.map(|change| format!("{}={}", change.validator, change.power)))
                )
            }
            Action::Join { id, .. } => format!("join {id}"),
            Action::Expect(expect) => format!("expect {}", describe_condition(&expect.condition)),
        }
    }

    fn step_report(&self, step: &Step) -> StepReport {
        let track = &self.steps[step.index];
        let fault = self.faults.iter().find(|tracked| tracked.step == Some(step.index));
        let (state, observed) = match self.step_outcome(step.index) {
            StepOutcome::Pending(observed) => (
                StepEnd::NotReached,
                if track.began.is_some() { observed } else { String::new() },
            ),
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
            Some(tracked) if let Some(flaw) = tracked.invalid_reason() => (StepEnd::Failed, flaw),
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
        let phase = |name: &str| self.phases.get(name).copied();
        let closing = self.closed;
        let last_step = phase("settling").or(closing).or(Some(self.now));
        let spans = [
            ("prepare", self.begun, phase("starting")),
            ("start", phase("starting").or(self.begun), self.ready),
            ("run", self.ready, last_step),
            ("settle", phase("settling"), closing),
            ("teardown", closing, self.ended),
        ];
        let span = |(name, from, to): (&str, Option<Ms>, Option<Ms>)| Some((name.to_owned(), to?.since(from?).0));
        spans.into_iter().filter_map(span).collect()
    }
}

/// Adds a finding for a node's first violation, and counts later ones as its repetitions. `by_node` maps each node to
/// the index of its finding.
fn add_once_per_node(
    entries: &mut Vec<FindingEntry>,
    by_node: &mut BTreeMap<usize, usize>,
    (node, height): (usize, u64),
    first: impl FnOnce() -> (DraftFinding, Vec<String>),
) {
    if let Some(&at) = by_node.get(&node) {
        entries[at].repeats += 1;
        entries[at].last_height = Some(height);
        return;
    }
    by_node.insert(node, entries.len());
    let (draft, faults) = first();
    entries.push(FindingEntry {
        draft: DraftFinding {
            node: Some(node),
            height: Some(height),
            ..draft
        },
        faults,
        repeats: 0,
        last_height: None,
    });
}

/// Returns until when reporting a conflict waits for the remaining nodes.
fn conflict_deadline(conflict: &Conflict) -> Ms {
    conflict.since
        + if conflict.is_tied() {
            TIED_CONFLICT_WAIT
        } else {
            CONFLICT_WAIT
        }
}

fn describe_header(header: &Header) -> String {
    format!(
        " (height {}, parent {}, time {})",
        header.height, header.parent, header.time
    )
}

fn describe_verification(tracked: &FaultTrack) -> String {
    match (tracked.planned, tracked.verified) {
        (Some(planned), Some(verified)) => format!("verified after {}", format_duration(verified.since(planned))),
        _ => String::new(),
    }
}
