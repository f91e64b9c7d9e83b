//! Decides when the network is ready for the first step.

use trialnet_model::NodeName;
use trialnet_model::{Invariant, Start};

use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::{NodeId, peers_of};

impl View {
    /// Whether a quorum has committed a block, and every node that starts automatically responds to RPC.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        // This runs for every record, and describing a large network is slow, so the cheap conditions come first.
        if self.chain.quorum_height() == 0 {
            return false;
        }
        let mut nodes = self.nodes.chain_nodes().iter();
        if nodes.any(|node| node.started() && node.polls().last().is_none()) {
            return false;
        }
        self.waiting_for_ready().is_none()
    }

    /// Whether every running node is within `max_lag` blocks of the quorum height; always `true` if `max_lag` is
    /// disabled. At startup, a node may lag only because its pod started later than the others.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        if self.run.is_disabled(Invariant::MaxLag) {
            return true;
        }
        let mut running = self
            .nodes
            .chain_nodes()
            .iter()
            .filter(|node| node.process().alive() == Some(true));
        running.all(|node| {
            // A node that still syncs may fall behind again when it switches to consensus.
            let is_syncing = node.polls().last().is_some_and(|last| last.catching_up);
            !is_syncing && self.chain.has_joined(&self.run, node.polls().max_height())
        })
    }

    /// Whether a running node that has links reports no peer, and never has.
    #[must_use]
    pub fn awaits_first_peer(&self) -> bool {
        let links = &self.run.plan().network.links;
        self.nodes.chain_nodes().iter().any(|node| {
            let is_linked = peers_of(links, node.id()).next().is_some();
            is_linked && node.process().alive() == Some(true) && node.answers().max_peers() == Some(0)
        })
    }

    /// Describes what is missing before the network [is ready](Self::is_ready); `None` if nothing is.
    #[must_use]
    pub fn waiting_for_ready(&self) -> Option<String> {
        let missing = self.list_unresponsive_initial_nodes();
        if !missing.is_empty() {
            let missing = join_list(missing.into_iter().map(|node| self.nodes[node].describe()));
            return Some(format!("responses from {missing}"));
        }
        if self.chain.quorum_height() == 0 {
            return Some(format!("the first block; {}", self.nodes.describe_heights()));
        }
        if self.may_be_loading_genesis() {
            return Some(format!(
                "the second block of every node; {}",
                self.nodes.describe_heights()
            ));
        }
        None
    }

    /// Whether a node may still be writing the state of the scenario's own genesis to disk. It reports the first block
    /// before that, and does not respond meanwhile.
    fn may_be_loading_genesis(&self) -> bool {
        let network = &self.run.plan().network;
        if network.overrides.genesis_source.is_none() {
            return false;
        }
        let first = network.initial_height.unwrap_or(1);
        let mut nodes = self.nodes.chain_nodes().iter();
        nodes.any(|node| self.starts_with_network(node.id()) && node.polls().max_height() <= first)
    }

    /// Returns the node whose log best explains why the network is not ready: the first that does not respond.
    #[must_use]
    pub fn first_unresponsive_node(&self) -> Option<NodeName> {
        let node = *self.list_unresponsive_initial_nodes().first()?;
        Some(self.nodes[node].name().clone())
    }

    /// Returns the nodes that start with the network and do not respond.
    pub(crate) fn list_unresponsive_initial_nodes(&self) -> Vec<NodeId> {
        self.nodes.ids_where(|node| {
            let polls = self.nodes[node].polls();
            self.starts_with_network(node) && (polls.last().is_none() || polls.rpc_failure().is_some())
        })
    }

    fn starts_with_network(&self, node: NodeId) -> bool {
        self.run.plan().network.nodes[node.index()].start == Start::Auto
    }
}
