//! The parts of a network's peer graph that matter only if it is not a full mesh of fixed peers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::quorum::{Effect, ExpectedLiveness, NetworkModel, connected_components, evaluate};

/// Which nodes find their peers through seed nodes. All numbers are indices into the network's nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discovery {
    /// The (node, seed node) pairs in which the node asks the seed node for addresses.
    pub seeds: BTreeSet<(usize, usize)>,
    /// The (dialing, dialed) pairs of the default links of those nodes. Only a seed node is configured to dial them.
    pub links: BTreeSet<(usize, usize)>,
}

impl Discovery {
    /// Returns the seed nodes. They close their connections to hand out addresses, so they may not follow the chain.
    #[must_use]
    pub fn seed_nodes(&self) -> BTreeSet<usize> {
        self.seeds.iter().map(|(_, seed)| *seed).collect()
    }
}

/// Returns the nodes that are up but outside the connected group with the most voting power.
#[must_use]
pub fn outlying_nodes(net: &NetworkModel, effects: &[Effect]) -> BTreeSet<usize> {
    let mut groups = connected_components(net, effects);
    groups.sort_by_key(|group| std::cmp::Reverse((net.power_of(group), group.len())));
    groups.into_iter().skip(1).flatten().collect()
}

/// Returns the nodes that are up but fall behind, because `effects` disconnect them from the nodes that may still make
/// progress. An example is a validator whose sentries are down.
#[must_use]
pub fn disconnected_nodes(net: &NetworkModel, effects: &[Effect]) -> BTreeSet<usize> {
    if effects.is_empty() || evaluate(net, effects).liveness == ExpectedLiveness::MustHalt {
        return BTreeSet::new();
    }
    &outlying_nodes(net, effects) - &outlying_nodes(net, &[])
}
