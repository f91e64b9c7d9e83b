//! Copies of nodes' data, made and put back while the nodes are held down.

use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, NodeName, Snapshot};

use super::{Check, Here, Refer};
use crate::diag::list;
use crate::raw;
use crate::raw::At;
use crate::select::Nodes;

impl Check<'_> {
    pub(super) fn snapshot(&mut self, here: &Here, snapshot: &At<raw::Keep>) -> Option<Action> {
        let selectors = snapshot.nodes.as_ref()?;
        let nodes = self.select(selectors)?;
        if !self.all_started(&nodes, selectors) {
            return None;
        }
        self.held_down(&nodes, &selectors.at, (code::SNAPSHOT, "copy the data"))?;
        let kept = self.plan.network.persistence;
        if kept.is_lost(true) {
            let message = format!(
                "a copy is where the data are, and with persistence \"{}\" it goes with them",
                kept.word()
            );
            let help = "use `persistence = \"volume\"`, or leave it out";
            return self.odd(
                code::SNAPSHOT,
                &here.key,
                message,
                "nothing would be left to restore",
                help,
            );
        }
        self.data_in_one_place(&here.key)?;
        Some(Action::Snapshot(Snapshot {
            id: here.id.clone(),
            nodes: self.names(&nodes),
            restore: false,
        }))
    }

    /// Refuses to copy what one copy does not hold.
    pub(super) fn data_in_one_place(&mut self, at: &Range<usize>) -> Option<()> {
        if self.adapter?.components(&self.plan.network).len() > 1 {
            let message = "the data of these nodes are in several places, which one copy does not hold";
            let help = "use an application that runs in the node itself";
            return self.odd(code::SNAPSHOT, at, message, "more than one component", help);
        }
        Some(())
    }

    pub(super) fn restore(&mut self, restore: &At<raw::Restore>) -> Option<Action> {
        let of = restore.of.as_ref()?;
        self.refer(of, Refer::Snapshot)?;
        let (step, snapshot) = self.plan.steps.iter().find_map(|step| match &step.action {
            Action::Snapshot(kept) if kept.id == of.value && !kept.restore => Some((step.index, kept.clone())),
            _ => None,
        })?;
        let nodes: Nodes = snapshot
            .nodes
            .iter()
            .filter_map(|name| self.plan.node_index(name))
            .collect();
        self.held_down(&nodes, &of.at, (code::SNAPSHOT, "replace the data"))?;
        if let Some(name) = self.rekeyed(step, &snapshot.nodes) {
            let message = format!("`{name}` has another key since, and the copy has the old one");
            let help = "take the copy after the key has moved";
            return self.odd(code::SNAPSHOT, &of.at, message, "an old key", help);
        }
        let voting: Nodes = nodes.into_iter().filter(|node| self.powers[*node] > 0).collect();
        let meant = restore.unsafe_double_sign.as_ref().is_some_and(|meant| meant.value);
        if self.adapter?.signed().is_none() && !voting.is_empty() && !meant {
            let names = list(&self.names(&voting), 6);
            let message =
                format!("with older data a validator has forgotten what it signed and may sign twice: {names}");
            let help = "take a copy of nodes that do not vote; or add `unsafe_double_sign = true` if that is what is to be tried";
            return self.odd(code::WIPE, &of.at, message, "older data", help);
        }
        Some(Action::Snapshot(Snapshot {
            restore: true,
            ..snapshot
        }))
    }

    /// The first of these nodes whose consensus key has moved after a step.
    fn rekeyed(&self, step: usize, nodes: &[NodeName]) -> Option<NodeName> {
        let later = self.plan.upgrades().filter(|(other, _)| other.index > step);
        let moves = later.filter(|(_, upgrade)| upgrade.keys.is_some());
        let mut moved = moves.flat_map(|(_, upgrade)| upgrade.nodes());
        moved.find(|name| nodes.contains(name)).cloned()
    }
}
