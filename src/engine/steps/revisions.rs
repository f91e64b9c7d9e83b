//! Tracks the versions that the nodes run, and ran before their upgrades.

use std::collections::BTreeMap;
use std::sync::Mutex;

use trialnet_model::sync::lock;
use trialnet_model::{NodeName, Plan, StepId};

use crate::prepare::INITIAL;

/// The version of a node, and the upgrade that installed it.
#[derive(Clone, Debug, Default)]
pub(super) struct Revision {
    pub(super) version: String,
    /// The ID of the upgrade that installed the version; [`INITIAL`] for the node's original version.
    pub(super) upgrade: StepId,
}

/// The revisions of all nodes.
#[derive(Default)]
pub(super) struct Revisions(Mutex<State>);

#[derive(Default)]
struct State {
    /// The current revision of each node that an upgrade has restarted.
    current: BTreeMap<NodeName, Revision>,
    /// A node's revision before an upgrade, by upgrade ID and node. An automatic rollback removes the entry.
    previous: BTreeMap<(StepId, NodeName), Revision>,
}

impl Revisions {
    /// Returns the version that a node runs now.
    pub(super) fn version_of(&self, plan: &Plan, node: &NodeName) -> String {
        self.revision_of(plan, node).version
    }

    /// Returns the revision that a node runs now.
    pub(super) fn revision_of(&self, plan: &Plan, name: &str) -> Revision {
        let upgraded = lock(&self.0).current.get(name).cloned();
        let planned = plan.network.nodes.iter().find(|node| node.name == name);
        upgraded.unwrap_or_else(|| Revision {
            version: planned.map(|node| node.version.clone()).unwrap_or_default(),
            upgrade: INITIAL.into(),
        })
    }

    /// Sets a node's revision to `to`, and keeps `from` for a rollback.
    pub(super) fn upgrade(&self, node: &NodeName, from: Revision, to: Revision) {
        let mut state = lock(&self.0);
        state.previous.insert((to.upgrade.clone(), node.clone()), from);
        state.current.insert(node.clone(), to);
    }

    /// Sets a node's revision to the one that it had before the upgrade `id`, and returns that revision.
    pub(super) fn roll_back(&self, id: &StepId, node: &NodeName) -> Revision {
        let mut state = lock(&self.0);
        let key = (id.to_owned(), node.clone());
        let previous = state.previous.get(&key).cloned().unwrap_or_default();
        state.current.insert(node.clone(), previous.clone());
        previous
    }

    /// Notes that the automatic rollback of the upgrade `id` has succeeded on `nodes`.
    pub(super) fn finish_rollback(&self, id: &StepId, nodes: &[NodeName]) {
        let previous = &mut lock(&self.0).previous;
        previous.retain(|(upgrade, node), _| upgrade != id || !nodes.contains(node));
    }

    /// Returns whether the upgrade `id` has changed one of `nodes`, and has not rolled it back automatically.
    pub(super) fn is_any_upgraded(&self, id: &StepId, nodes: &[NodeName]) -> bool {
        let previous = &lock(&self.0).previous;
        nodes
            .iter()
            .any(|node| previous.contains_key(&(id.to_owned(), node.clone())))
    }
}
