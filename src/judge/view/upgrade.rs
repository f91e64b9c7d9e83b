//! Upgrades: the progress of each node, the periods of mixed versions, and the health check between batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trialnet_model::record::UpgradeState;
use trialnet_model::upgrade::{KeyMove, Upgrade};
use trialnet_model::verdict::{MixedReport, MoveReport, UpgradeReport};
use trialnet_model::{Action, Ms, NodeName, Step};

use crate::join_list;
use crate::view::View;
use crate::view::faults::FaultTrack;

/// How long no node may gain a block for the chain to count as halted, unless three block times are longer.
const MIN_HALT_TIME: Ms = Ms::secs(3);
/// The shortest period of mixed versions that is reported.
const MIN_MIXED_TIME: Ms = Ms(100);

/// The status of the health check (gate) that a batch of upgraded nodes must pass before the upgrade continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateStatus {
    /// The upgraded nodes have caught up and the chain has grown. Holds the current quorum height.
    Passed(u64),
    /// The named node's process has exited, so the batch of upgraded nodes can no longer pass its health check.
    Exited(NodeName),
    /// The upgraded nodes are not healthy yet. Holds a node that is still behind, if any, and all nodes' heights as
    /// text.
    Waiting(Option<NodeName>, String),
}

/// Whether a node has halted as an upgrade requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HaltStatus {
    /// The node has not halted yet, or a fault keeps it down so that its halt cannot be observed.
    Waiting,
    /// The node has halted at the required height.
    Halted,
    /// The node exited unexpectedly or passed the required height. Holds a description.
    Deviated(String),
}

/// The progress of the run's `upgrade` steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Upgrades {
    /// Passed upgrade proposals whose height has not been reached, as (step ID, height).
    pub(crate) proposals: Vec<(String, u64)>,
    /// The heights of the passed proposals that the chain has reached.
    reached: Vec<u64>,
    nodes: Vec<NodeUpgrade>,
    /// Whether an upgrade has begun, or a controller has rolled out a version.
    pub(crate) changes_versions: bool,
    /// The periods during an upgrade in which the network ran more than one version.
    pub(crate) mixed_periods: Vec<MixedReport>,
}

/// The upgrade or rollback of one node.
#[derive(Clone, Debug)]
struct NodeUpgrade {
    step: usize,
    node: usize,
    begun: Ms,
    report: MoveReport,
}

impl FaultTrack {
    /// Whether this fault stands for a batch of nodes that is being upgraded and has not passed its health check yet.
    pub(crate) const fn is_upgrading(&self) -> bool {
        self.impact.upgrades && self.planned.is_some() && self.gated.is_none()
    }

    /// Whether the fault currently keeps the node stopped or paused.
    fn holds_down(&self, node: usize) -> bool {
        let down = self.impact.terminates_processes || self.impact.pauses;
        down && self.is_declared() && self.applies_to(node)
    }
}

impl View {
    /// Processes the progress of a node's upgrade.
    pub(crate) fn on_upgrade(
        &mut self,
        id: &str,
        node: &str,
        (from, to): (&str, &str),
        rollback: bool,
        state: &UpgradeState,
    ) {
        let now = self.now;
        let (Some(step), Some(i)) = (self.upgrade_step(id), self.node_index(node)) else {
            return;
        };
        let now_ms = self.since_ready(now);
        if *state == UpgradeState::Begun {
            let report = MoveReport {
                node: node.to_owned(),
                from: from.to_owned(),
                to: to.to_owned(),
                rollback,
                begun_ms: now_ms,
                ..MoveReport::default()
            };
            self.upgrades.changes_versions = true;
            self.upgrades.nodes.push(NodeUpgrade {
                step,
                node: i,
                begun: now,
                report,
            });
        }
        let Some(at) = self.last_upgrade(step, i, rollback) else {
            return;
        };
        let NodeUpgrade { begun, report, .. } = &mut self.upgrades.nodes[at];
        match state {
            UpgradeState::Begun => {}
            UpgradeState::Replaced => {
                report.replaced_ms = Some(now_ms);
                to.clone_into(&mut self.nodes[i].version);
                self.update_mixed_periods();
                let plan = Arc::clone(&self.plan);
                if let Action::Upgrade(Upgrade { keys: Some(keys), .. }) = &plan.steps[step].action
                    && keys.to == node
                {
                    self.swap_keys(&keys.from, &keys.to);
                }
            }
            UpgradeState::Verified { reported_version } => {
                report.verified_ms = Some(now_ms);
                report.reported_version = Some(reported_version.clone());
            }
            UpgradeState::Migrated => {
                report.migration_ms = Some(now.since(self.nodes[i].process_started.max(*begun)).0);
            }
            UpgradeState::Genesis { reported_genesis } => report.genesis = Some(reported_genesis.clone()),
            UpgradeState::Gated { .. } => {
                report.gated_ms = Some(now_ms);
                self.on_gate_passed(step, i, rollback);
            }
            UpgradeState::Failed { .. } => {
                report.failed_ms = Some(now_ms);
                for at in self.batches_of(step, i, rollback) {
                    self.faults[at].failed = Some(now);
                }
                self.views_stale = true;
            }
        }
    }

    /// Returns the step of the upgrade `id`, and when its latest upgrade or rollback of node `i` began.
    pub(crate) fn upgrade_begun(&self, id: &str, i: usize, rollback: bool) -> Option<(usize, Ms)> {
        let step = self.upgrade_step(id)?;
        Some((step, self.upgrades.nodes[self.last_upgrade(step, i, rollback)?].begun))
    }

    fn upgrade_step(&self, id: &str) -> Option<usize> {
        let (step, _) = self.plan.upgrades().find(|(_, upgrade)| upgrade.id == id)?;
        Some(step.index)
    }

    /// Returns the index in `upgrades.nodes` of the latest upgrade, or rollback, of node `i` in this step.
    fn last_upgrade(&self, step: usize, i: usize, rollback: bool) -> Option<usize> {
        let matches = |entry: &NodeUpgrade| (entry.step, entry.node, entry.report.rollback) == (step, i, rollback);
        self.upgrades.nodes.iter().rposition(matches)
    }

    /// Records that node `i` passed its health check after an upgrade or rollback. When the last node of a batch
    /// passes, marks the batch as finished, together with any failed batch of the same nodes.
    fn on_gate_passed(&mut self, step: usize, i: usize, rollback: bool) {
        let now = self.now;
        for at in self.batches_of(step, i, rollback) {
            let targets = self.faults[at].targets.clone();
            let mut upgrades = targets.iter().map(|node| self.last_upgrade(step, *node, rollback));
            if !upgrades.all(|last| last.is_some_and(|last| self.upgrades.nodes[last].report.gated_ms.is_some())) {
                continue;
            }
            for (other, tracked) in self.faults.iter_mut().enumerate() {
                let repaired = tracked.failed.is_some() && tracked.targets.iter().all(|node| targets.contains(node));
                if other == at || repaired {
                    tracked.gated = tracked.gated.or(Some(now));
                    tracked.failed = None;
                    tracked.reverted = tracked.reverted.or(Some(now));
                    tracked.revert_verified = tracked.revert_verified.or(Some(now));
                    tracked.recovered = tracked.recovered.or(Some(now));
                }
            }
        }
        self.views_stale = true;
    }

    /// Returns the indices in `faults` of the step's upgrade batches that contain node `i`, or of its rollback batches
    /// if `rollback` is set. The judge tracks each batch of nodes as a fault.
    fn batches_of(&self, step: usize, i: usize, rollback: bool) -> Vec<usize> {
        let upgrades = self.plan.upgrades().filter(|(of, _)| of.index == step);
        let batches = upgrades.flat_map(|(_, upgrade)| &upgrade.batches);
        let faults = batches.map(|batch| if rollback { &batch.rollback } else { &batch.forward });
        let indices = faults.filter_map(|fault| self.fault_index(&fault.id));
        indices.filter(|at| self.faults[*at].targets.contains(&i)).collect()
    }

    /// Starts or ends a period of mixed versions if the set of running versions has changed. Does nothing before an
    /// upgrade.
    pub(crate) fn update_mixed_periods(&mut self) {
        if !self.upgrades.changes_versions {
            return;
        }
        let from_ms = self.since_ready(self.now);
        let started = self.nodes.iter().filter(|node| node.started);
        let versions: BTreeSet<String> = started.map(|node| node.version.clone()).collect();
        let versions = Vec::from_iter(versions);
        let periods = &mut self.upgrades.mixed_periods;
        match periods.last_mut().filter(|mixed| mixed.to_ms.is_none()) {
            Some(open) if open.versions == versions => return,
            Some(open) => open.to_ms = Some(from_ms),
            None => {}
        }
        if versions.len() > 1 {
            periods.push(MixedReport {
                versions,
                from_ms,
                to_ms: None,
            });
        }
    }

    /// Returns whether the upgrade batch with the fault ID `id` is healthy: its nodes have caught up, and the quorum
    /// height has reached `goal`.
    #[must_use]
    pub fn gate_status(&self, id: &str, goal: u64) -> GateStatus {
        let Some(at) = self.fault_index(id) else {
            return GateStatus::Waiting(None, format!("unknown upgrade batch \"{id}\""));
        };
        let tracked = &self.faults[at];
        let has_exited = |i: &&usize| self.nodes[**i].alive == Some(false) && !self.is_held_down(**i);
        if let Some(i) = tracked.targets.iter().find(has_exited) {
            return GateStatus::Exited(self.nodes[*i].name.clone());
        }
        let (q, lag) = (self.heights.quorum, self.plan.invariants.max_lag);
        // A node that caught up once may have stalled since.
        let is_caught_up = |i: &usize| {
            let node = &self.nodes[*i];
            let near = |height: u64| self.blocks_behind(q, height) <= lag;
            node.rpc_failure.is_none() && node.height().is_some_and(near)
        };
        let lagging = if tracked.recovered.is_some() {
            tracked.targets.iter().copied().find(|i| !is_caught_up(i))
        } else {
            let returning = self.unrecovered_nodes(at);
            returning.first().or(tracked.targets.first()).copied()
        };
        match lagging {
            None if q >= goal => GateStatus::Passed(q),
            lagging => {
                let name = lagging.map(|i| self.nodes[i].name.clone());
                let (heights, finality) = (self.describe_heights(), self.describe_awaited_votes(at));
                GateStatus::Waiting(name, format!("quorum height is {q}; {heights}{finality}"))
            }
        }
    }

    /// Whether a fault other than an upgrade keeps node `i` stopped or paused.
    fn is_held_down(&self, i: usize) -> bool {
        let other = |tracked: &&FaultTrack| !tracked.impact.upgrades;
        self.faults.iter().filter(other).any(|tracked| tracked.holds_down(i))
    }

    /// If node `i` has halted at its configured halt height, marks the node's upgrade as begun, so that the halt is not
    /// reported as a crash or a stall. A node may reach the halt height before the `upgrade` step starts.
    pub(crate) fn attribute_configured_halt(&mut self, i: usize) {
        let name = &self.nodes[i].name;
        let upgrades = self.plan.upgrades().map(|(_, upgrade)| upgrade);
        let halts_at = |height| self.check_configured_halt(name, height) == HaltStatus::Halted;
        let halting = upgrades.filter(|upgrade| upgrade.halt.is_some_and(halts_at));
        let batches = halting.flat_map(|upgrade| &upgrade.batches);
        let batches = batches.filter(|batch| batch.nodes().contains(name));
        let ids: Vec<String> = batches.map(|batch| batch.forward.id.clone()).collect();
        self.mark_started(&ids);
    }

    /// If node `i` exited because it synced to the height of an upgrade plan, marks the node's next upgrade as begun,
    /// so that the exit is not reported as a crash. Without such an upgrade, the exit is reported.
    pub(crate) fn attribute_plan_exit(&mut self, i: usize, exit: &str) {
        if !self
            .upgrades
            .reached
            .iter()
            .any(|height| self.reports_halt(exit, *height))
        {
            return;
        }
        let batches = self.plan.upgrades().flat_map(|(_, upgrade)| &upgrade.batches);
        let is_next = |tracked: &&FaultTrack| tracked.targets.contains(&i) && tracked.gated.is_none();
        let tracks = batches.filter_map(|batch| Some(&self.faults[self.fault_index(&batch.forward.id)?]));
        let next = Vec::from_iter(tracks.filter(is_next).take(1).map(|tracked| tracked.fault.id.clone()));
        self.mark_started(&next);
    }

    /// Marks the upgrade batches with these fault IDs as begun, because their nodes have halted at the upgrade height.
    fn mark_started(&mut self, ids: &[String]) {
        for tracked in self.faults.iter_mut().filter(|tracked| ids.contains(&tracked.fault.id)) {
            tracked.halted_early |= tracked.planned.is_none();
            tracked.planned = tracked.planned.or(Some(self.now));
            self.views_stale = true;
        }
    }

    /// Checks that `node` has halted at `height`, its configured halt height: it logged the halt, or exited with code
    /// 0. Its last observed height before an exit may be up to `max_lag` lower, because polls can miss the last blocks.
    #[must_use]
    pub fn check_configured_halt(&self, node: &str, height: u64) -> HaltStatus {
        let i = match self.node_index(node) {
            Some(i) if self.has_logged_halt(i, height) => return HaltStatus::Halted,
            Some(i) if self.nodes[i].alive == Some(false) => i,
            _ => return HaltStatus::Waiting,
        };
        let near = height.saturating_sub(self.plan.invariants.max_lag)..=height;
        if self.nodes[i].exit_code == Some(0) && near.contains(&self.nodes[i].max_height) {
            return HaltStatus::Halted;
        }
        self.exit_status(i)
    }

    /// Whether node `i` has logged that it refuses to execute the block at `height`. A node that does so in consensus
    /// keeps running. One that does so while it starts or syncs exits with an error, every time that it is started.
    fn has_logged_halt(&self, i: usize, height: u64) -> bool {
        let mut lines = self.logs.last_matches(i).chain(self.nodes[i].exit.as_deref());
        lines.any(|line| self.reports_halt(line, height))
    }

    /// Returns the upgrade height at which `node` has exited after a restart; `None` if it runs, or exited for another
    /// reason.
    #[must_use]
    pub fn halted_at_start(&self, node: &str) -> Option<u64> {
        let node = &self.nodes[self.node_index(node)?];
        let exit = (node.exit.as_ref()).filter(|_| node.restarted && node.exit_code.is_some())?;
        let configured = self.plan.upgrades().filter_map(|(_, upgrade)| upgrade.halt);
        let mut heights = configured.chain(self.upgrades.reached.iter().copied());
        heights.find(|height| self.reports_halt(exit, *height))
    }

    /// Whether `text` contains one of the chain's messages about a halt at `height`.
    fn reports_halt(&self, text: &str, height: u64) -> bool {
        let mut messages = self.plan.upgrades().flat_map(|(_, upgrade)| &upgrade.halt_messages);
        messages.any(|message| text.contains(&message.replace("{height}", &height.to_string())))
    }

    /// Classifies an exit that is not the expected upgrade halt: `Waiting` if a fault stopped node `i`, else
    /// `Deviated`.
    fn exit_status(&self, i: usize) -> HaltStatus {
        if self.is_held_down(i) {
            return HaltStatus::Waiting;
        }
        let exit = self.nodes[i].exit.as_deref().unwrap_or("the process was terminated");
        HaltStatus::Deviated(format!("{exit}; last height {}", self.nodes[i].max_height))
    }

    /// Marks an on-chain upgrade as begun once the chain reaches the height in the upgrade's governance proposal, so
    /// that the resulting halt is not reported as a stall.
    pub(crate) fn attribute_plan_halts(&mut self) {
        let is_reached = |(_, height): &mut (String, u64)| *height <= self.heights.max;
        let reached: Vec<_> = self.upgrades.proposals.extract_if(.., is_reached).collect();
        for (id, height) in reached {
            self.upgrades.reached.push(height);
            let upgrades = self.plan.upgrades().filter(|(_, upgrade)| upgrade.id == id);
            let batches = upgrades.flat_map(|(_, upgrade)| &upgrade.batches);
            let mut stopped: Vec<String> = batches.map(|batch| batch.forward.id.clone()).collect();
            stopped.push(id);
            self.mark_started(&stopped);
        }
    }

    /// Checks that `node` has halted at `height`, as an on-chain upgrade plan requires: it still responds, and the
    /// chain has not grown for `MIN_HALT_TIME`. A node that has exited must have logged the halt.
    #[must_use]
    pub fn check_plan_halt(&self, node: &str, height: u64) -> HaltStatus {
        let Some(i) = self.node_index(node) else {
            return HaltStatus::Waiting;
        };
        let node = &self.nodes[i];
        let min_time = MIN_HALT_TIME.max(Ms(3 * self.plan.network.block_time.0));
        let is_stable = |sent: Ms| node.rpc_failure.is_none() && sent.since(self.heights.max_grew) >= min_time;
        match &node.last {
            _ if node.alive == Some(false) && self.has_logged_halt(i, height) => HaltStatus::Halted,
            _ if node.alive == Some(false) => self.exit_status(i),
            Some(last) if last.height > height => {
                HaltStatus::Deviated(format!("the node continued to height {}", last.height))
            }
            Some(last) if last.height == height && is_stable(last.sent) => HaltStatus::Halted,
            _ => HaltStatus::Waiting,
        }
    }

    /// Returns the number of nodes that the upgrade `id` has upgraded and that have passed their health check.
    #[must_use]
    pub fn upgraded_count(&self, id: &str) -> usize {
        let Some(step) = self.upgrade_step(id) else { return 0 };
        let passed = |report: &&MoveReport| !report.rollback && report.gated_ms.is_some();
        self.move_reports(step).filter(passed).count()
    }

    /// Whether no fault keeps any of `nodes` stopped or paused. Failed faults and failed upgrade batches are ignored.
    #[must_use]
    pub fn are_free(&self, nodes: &[NodeName]) -> bool {
        let nodes = self.node_indices(nodes);
        let holds = |tracked: &FaultTrack| {
            let taken = !tracked.halted_early || tracked.injected.is_some();
            !tracked.has_failed() && taken && nodes.iter().any(|i| tracked.holds_down(*i))
        };
        !self.faults.iter().any(holds)
    }

    /// Whether the node's process is known to have exited.
    #[must_use]
    pub fn has_exited(&self, node: &str) -> bool {
        self.node_index(node)
            .is_some_and(|i| self.nodes[i].alive == Some(false))
    }

    /// Returns the number of unexpected exits and restarts of a node; `None` if there is no such node.
    #[must_use]
    pub fn restarts(&self, node: &str) -> Option<u64> {
        Some(self.nodes[self.node_index(node)?].restarts)
    }

    /// Summarizes an upgrade step, for example `3 of 4 nodes upgraded to v2`.
    pub(crate) fn describe_upgrade(&self, step: usize, upgrade: &Upgrade) -> String {
        let moved = self.upgraded_count(&upgrade.id);
        let is_rolled_back = |report: &&MoveReport| report.rollback && report.gated_ms.is_some();
        let rolled_back = self.move_reports(step).filter(is_rolled_back);
        let rolled_back = Vec::from_iter(rolled_back.map(|report| report.node.clone()));
        if let Some(KeyMove { from, to, .. }) = &upgrade.keys {
            return match moved {
                2 => format!("{to} validates with the key of {from}"),
                _ => format!("{to} did not take over the validator key of {from}"),
            };
        }
        let total = upgrade.nodes().count();
        let text = format!("{moved} of {total} nodes upgraded to {}", upgrade.to);
        if rolled_back.is_empty() {
            return text;
        }
        format!("{text}; rolled back: {}", join_list(rolled_back))
    }

    /// Returns the progress of each node's upgrade or rollback in this step.
    fn move_reports(&self, step: usize) -> impl Iterator<Item = &MoveReport> {
        let entries = self.upgrades.nodes.iter().filter(move |entry| entry.step == step);
        entries.map(|entry| &entry.report)
    }

    /// Returns the periods in which nodes ran different versions, except those between the restarts of one batch.
    pub(crate) fn mixed_periods(&self) -> Vec<MixedReport> {
        let lasted = |mixed: &&MixedReport| {
            mixed
                .to_ms
                .is_none_or(|to| to.abs_diff(mixed.from_ms) >= MIN_MIXED_TIME.0)
        };
        self.upgrades.mixed_periods.iter().filter(lasted).cloned().collect()
    }

    pub(crate) fn upgrade_reports(&self) -> Vec<UpgradeReport> {
        let report = |(step, upgrade): (&Step, &Upgrade)| UpgradeReport {
            id: upgrade.id.clone(),
            step: step.index,
            to: upgrade.to.clone(),
            nodes: self.move_reports(step.index).cloned().collect(),
        };
        self.plan.upgrades().map(report).collect()
    }

    /// Returns the version that each node runs now; empty if no node was upgraded.
    pub(crate) fn current_versions(&self) -> BTreeMap<NodeName, String> {
        let nodes = self.chain_nodes().iter().filter(|_| self.upgrades.changes_versions);
        nodes.map(|node| (node.name.clone(), node.version.clone())).collect()
    }
}
