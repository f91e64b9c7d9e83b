//! Upgrades: the progress of each node, and the periods of mixed versions.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::plan::upgrade::{KeyMove, Upgrade};
use trialnet_model::record::UpgradeState;
use trialnet_model::record::release::ReleaseNote;
use trialnet_model::verdict::{MixedReport, MoveReport, UpgradeReport};
use trialnet_model::{Ms, NodeName, StepId};

use crate::text::join_list;
use crate::view::chain::Chain;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;

/// The shortest period of mixed versions that is reported.
const MIN_MIXED_TIME: Ms = Ms(100);

/// The progress of the run's `upgrade` steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Upgrades {
    /// Passed upgrade proposals whose height has not been reached, as (step ID, height).
    proposals: Vec<(StepId, u64)>,
    /// The heights of the passed proposals that the chain has reached.
    reached: BTreeMap<StepId, u64>,
    nodes: Vec<NodeUpgrade>,
    /// The release notes by step ID.
    releases: BTreeMap<StepId, ReleaseNote>,
    /// Whether an upgrade has begun, or a controller has rolled out a version.
    changes_versions: bool,
    /// The periods during an upgrade in which the network ran more than one version.
    mixed_periods: Vec<MixedReport>,
}

/// The upgrade or rollback of one node.
#[derive(Clone, Debug)]
struct NodeUpgrade {
    step: usize,
    node: NodeId,
    begun: Ms,
    report: MoveReport,
}

impl Upgrades {
    /// Records that a step begins to upgrade `node_id`, or to roll it back, from one version to another.
    pub(super) fn begin(
        &mut self,
        run: &Run,
        nodes: &Nodes,
        step: usize,
        node_id: NodeId,
        (from, to): (&str, &str),
        rollback: bool,
    ) {
        let report = MoveReport {
            node: nodes[node_id].name().clone(),
            from: from.to_owned(),
            to: to.to_owned(),
            rollback,
            begun_ms: run.since_ready(run.now()),
            ..MoveReport::default()
        };
        self.changes_versions = true;
        self.nodes.push(NodeUpgrade {
            step,
            node: node_id,
            begun: run.now(),
            report,
        });
    }

    /// Adds a new state to the report of the node upgrade at `index`.
    pub(super) fn record_progress(&mut self, run: &Run, nodes: &Nodes, index: usize, state: &UpgradeState) {
        let now = run.now();
        let now_ms = run.since_ready(now);
        let NodeUpgrade {
            node, begun, report, ..
        } = &mut self.nodes[index];
        match state {
            UpgradeState::Begun => {}
            UpgradeState::Replaced => {
                report.replaced_ms = Some(now_ms);
            }
            UpgradeState::Verified { reported_version } => {
                report.verified_ms = Some(now_ms);
                report.reported_version = Some(reported_version.clone());
            }
            UpgradeState::Migrated => {
                report.migration_ms = Some(now.since(nodes[*node].process().started_at().max(*begun)).0);
            }
            UpgradeState::Genesis { reported_genesis } => report.genesis = Some(reported_genesis.clone()),
            UpgradeState::Gated { .. } => {
                report.gated_ms = Some(now_ms);
            }
            UpgradeState::Failed { .. } => {
                report.failed_ms = Some(now_ms);
            }
        }
    }

    /// Whether each of `nodes` has passed its health check after its latest upgrade, or rollback, in this step.
    pub(super) fn have_passed_gate(&self, step: usize, nodes: &[NodeId], rollback: bool) -> bool {
        let mut upgrades = nodes.iter().map(|node| self.last_upgrade(step, *node, rollback));
        upgrades.all(|last| last.is_some_and(|last| self.nodes[last].report.gated_ms.is_some()))
    }

    pub(super) fn on_release(&mut self, id: &StepId, note: &ReleaseNote) {
        self.releases.insert(id.to_owned(), note.clone());
    }

    /// Records that a controller has rolled out another version, which `nodes` already show.
    pub(super) fn on_rollout(&mut self, run: &Run, nodes: &Nodes) {
        self.changes_versions = true;
        self.update_mixed_periods(run, nodes);
    }

    /// Starts or ends a period of mixed versions if the set of running versions has changed. Does nothing before an
    /// upgrade.
    pub(super) fn update_mixed_periods(&mut self, run: &Run, nodes: &Nodes) {
        if !self.changes_versions {
            return;
        }
        let from_ms = run.since_ready(run.now());
        let started = nodes.iter().filter(|node| node.started());
        let versions: BTreeSet<String> = started.map(|node| node.version().to_owned()).collect();
        let versions: Vec<_> = versions.into_iter().collect();
        let periods = &mut self.mixed_periods;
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

    /// Returns the height of the upgrade plan at which a node has halted, if the message `text` reports such a halt.
    pub(super) fn find_plan_halt(&self, run: &Run, text: &str) -> Option<u64> {
        self.proposed_heights().find(|height| run.reports_halt(text, *height))
    }

    /// Returns the heights of the upgrade proposals that have passed.
    pub(super) fn proposed_heights(&self) -> impl Iterator<Item = u64> {
        let pending = self.proposals.iter().map(|(_, height)| *height);
        pending.chain(self.reached.values().copied())
    }

    /// Records that the upgrade proposal of the step `id` has passed.
    pub(super) fn on_proposal_passed(&mut self, id: &StepId, height: u64) {
        self.proposals.push((id.to_owned(), height));
    }

    /// Notes the passed proposals whose height the chain has now reached. Returns the fault IDs of their upgrades,
    /// which account for the resulting halt.
    pub(super) fn take_reached_plans(&mut self, run: &Run, chain: &Chain) -> Vec<StepId> {
        let reached = self
            .proposals
            .extract_if(.., |(_, height)| *height <= chain.max_height());
        let mut halted = Vec::new();
        for (id, height) in reached {
            self.reached.insert(id.clone(), height);
            let upgrades = run.plan().upgrades().filter(|(_, upgrade)| upgrade.id == id);
            let batches = upgrades.flat_map(|(_, upgrade)| &upgrade.batches);
            halted.extend(batches.map(|batch| batch.forward.id.clone()));
            // A proposal without an upgrade is a fault of its own, with the step's ID.
            halted.push(id);
        }
        halted
    }

    pub(crate) const fn reached(&self) -> &BTreeMap<StepId, u64> {
        &self.reached
    }

    /// Returns the step of the upgrade `id`, and when its latest upgrade or rollback of `node` began.
    pub(crate) fn begun(&self, run: &Run, id: &StepId, node: NodeId, rollback: bool) -> Option<(usize, Ms)> {
        let step = run.upgrade_step(id)?;
        Some((step, self.nodes[self.last_upgrade(step, node, rollback)?].begun))
    }

    /// Returns the index in `nodes` of the latest upgrade, or rollback, of `node` in this step.
    pub(super) fn last_upgrade(&self, step: usize, node: NodeId, rollback: bool) -> Option<usize> {
        let mut entries = self.nodes.iter();
        entries.rposition(|entry| entry.step == step && entry.node == node && entry.report.rollback == rollback)
    }

    /// Returns the number of nodes that the upgrade `id` has upgraded and that have passed their health check.
    pub(crate) fn upgraded_count(&self, run: &Run, id: &StepId) -> usize {
        let Some(step) = run.upgrade_step(id) else { return 0 };
        let passed = self
            .move_reports(step)
            .filter(|report| !report.rollback && report.gated_ms.is_some());
        passed.count()
    }

    /// Summarizes an upgrade step, for example `3 of 4 nodes upgraded to v2`.
    pub(crate) fn describe(&self, run: &Run, step: usize, upgrade: &Upgrade) -> String {
        let moved = self.upgraded_count(run, &upgrade.id);
        let rolled_back = self
            .move_reports(step)
            .filter(|report| report.rollback && report.gated_ms.is_some());
        let rolled_back: Vec<_> = rolled_back.map(|report| report.node.clone()).collect();
        if let Some(KeyMove { from, to, .. }) = &upgrade.keys {
            // A key move restarts both nodes.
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
        let entries = self.nodes.iter().filter(move |entry| entry.step == step);
        entries.map(|entry| &entry.report)
    }

    /// Returns the periods in which nodes ran different versions, except those between the restarts of one batch.
    pub(crate) fn mixed_periods(&self) -> Vec<MixedReport> {
        let mut periods = self.mixed_periods.clone();
        periods.retain(|mixed| {
            mixed
                .to_ms
                .is_none_or(|to| to.abs_diff(mixed.from_ms) >= MIN_MIXED_TIME.0)
        });
        periods
    }

    pub(crate) fn reports(&self, run: &Run) -> Vec<UpgradeReport> {
        let reports = run.plan().upgrades().map(|(step, upgrade)| UpgradeReport {
            id: upgrade.id.clone(),
            step: step.index,
            to: upgrade.to.clone(),
            nodes: self.move_reports(step.index).cloned().collect(),
            release: self.releases.get(&upgrade.id).cloned(),
        });
        reports.collect()
    }

    /// Returns the version that each node runs now; empty if no node was upgraded.
    pub(crate) fn current_versions(&self, nodes: &Nodes) -> BTreeMap<NodeName, String> {
        if !self.changes_versions {
            return BTreeMap::new();
        }
        let nodes = nodes.chain_nodes().iter();
        nodes
            .map(|node| (node.name().clone(), node.version().to_owned()))
            .collect()
    }
}
