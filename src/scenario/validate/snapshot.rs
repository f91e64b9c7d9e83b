//! Validates `snapshot` and `restore`, which copy the data of nodes that are down.

use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, NodeName, Snapshot};

use super::{Checker, RefKind, StepContext};
use crate::diag::list;
use crate::raw;
use crate::raw::At;
use crate::select::Nodes;

impl Checker<'_> {
    pub(super) fn snapshot(&mut self, here: &StepContext, snapshot: &At<raw::Snapshot>) -> Option<Action> {
        let selectors = snapshot.nodes.as_ref()?;
        let nodes = self.select(selectors)?;
        if !self.require_started(&nodes, selectors) {
            return None;
        }
        self.require_down(&nodes, &selectors.at, (code::SNAPSHOT, "snapshot the data"))?;
        let kept = self.plan.network.persistence;
        if kept.is_lost(true) {
            let message = format!(
                "snapshots are stored with the node's data, so they would be lost with `persistence = \"{}\"`",
                kept.as_str()
            );
            let help = "use `persistence = \"volume\"`, or remove `persistence`";
            return self.reject(code::SNAPSHOT, &here.key, message, "requires a persistent volume", help);
        }
        self.require_single_component(&here.key)?;
        Some(Action::Snapshot(Snapshot {
            id: here.id.clone(),
            nodes: self.names(&nodes),
            restore: false,
        }))
    }

    /// Rejects nodes with several components, because one snapshot cannot cover their data.
    pub(super) fn require_single_component(&mut self, at: &Range<usize>) -> Option<()> {
        if self.adapter?.layout(&self.plan.network).components.len() > 1 {
            let message = "cannot snapshot nodes whose data is spread over several components";
            let help = "use an application that runs inside the node's process";
            return self.reject(code::SNAPSHOT, at, message, "more than one component", help);
        }
        Some(())
    }

    pub(super) fn restore(&mut self, restore: &At<raw::Restore>) -> Option<Action> {
        let of = restore.of.as_ref()?;
        self.resolve_ref(of, RefKind::Snapshot)?;
        let (step, snapshot) = self.plan.steps.iter().find_map(|step| match &step.action {
            Action::Snapshot(kept) if kept.id == of.value && !kept.restore => Some((step.index, kept.clone())),
            _ => None,
        })?;
        let nodes: Nodes = snapshot
            .nodes
            .iter()
            .filter_map(|name| self.plan.node_index(name))
            .collect();
        self.require_down(&nodes, &of.at, (code::SNAPSHOT, "restore the data"))?;
        if let Some(name) = self.first_rekeyed(step, &snapshot.nodes) {
            let message = format!("the key of `{name}` has moved since the snapshot, which contains the old key");
            let help = "take the snapshot after moving the key";
            return self.reject(code::SNAPSHOT, &of.at, message, "snapshot has an outdated key", help);
        }
        let voting: Nodes = nodes.into_iter().filter(|node| self.powers[*node] > 0).collect();
        let allowed = restore.unsafe_double_sign.as_ref().is_some_and(|allowed| allowed.value);
        if self.adapter?.info().signing_state_files.is_none() && !voting.is_empty() && !allowed {
            let names = list(&self.names(&voting), 6);
            let message = format!("restoring a validator resets its signing state, so it may double-sign: {names}");
            let help = "snapshot only non-validators, or add `unsafe_double_sign = true` to test this deliberately";
            return self.reject(code::WIPE, &of.at, message, "risks double-signing", help);
        }
        Some(Action::Snapshot(Snapshot {
            restore: true,
            ..snapshot
        }))
    }

    /// Returns the first of these nodes whose consensus key moved after `step`.
    fn first_rekeyed(&self, step: usize, nodes: &[NodeName]) -> Option<NodeName> {
        let later = self.plan.upgrades().filter(|(other, _)| other.index > step);
        let moves = later.filter(|(_, upgrade)| upgrade.keys.is_some());
        let mut moved = moves.flat_map(|(_, upgrade)| upgrade.nodes());
        moved.find(|name| nodes.contains(name)).cloned()
    }
}
