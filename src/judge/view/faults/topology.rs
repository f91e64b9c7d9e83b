//! Tracks the nodes that faults on other nodes disconnect, and the nodes whose links the judge cannot rely on.

use std::collections::BTreeSet;

use trialnet_model::topology::disconnected_nodes;

use crate::view::View;

impl View {
    /// Returns the seed nodes and the nodes that the active faults disconnect from the quorum. Adds each of the latter
    /// to the [dependents](super::FaultTrack::dependents) of the faults without which it would be connected.
    pub(super) fn track_disconnected(&mut self, not_started: &[usize]) -> BTreeSet<usize> {
        let is_active = |at: &usize| {
            let tracked = &self.faults[*at];
            tracked.is_declared() && tracked.revert_verified.is_none() && tracked.dropped.is_none()
        };
        let active: Vec<usize> = (0..self.faults.len()).filter(is_active).collect();
        let disconnected = disconnected_nodes(&self.net, &self.effects(&active, not_started));
        for &at in active.iter().filter(|_| !disconnected.is_empty()) {
            let others: Vec<usize> = active.iter().copied().filter(|other| *other != at).collect();
            let anyway = disconnected_nodes(&self.net, &self.effects(&others, not_started));
            let tracked = &mut self.faults[at];
            // All nodes must recover from a partition.
            if !tracked.impact.partitions {
                let caused = &(&disconnected - &anyway) - &tracked.targets.iter().copied().collect();
                tracked.dependents.extend(caused);
            }
        }
        &disconnected | &self.plan.network.discovery.seed_nodes()
    }

    /// Returns the nodes that may have lost their connection to the quorum under any fault: the seed nodes, and the
    /// nodes that have not discovered all their peers yet.
    pub(super) fn weakly_connected(&self) -> BTreeSet<usize> {
        let network = &self.plan.network;
        let seeds = network.discovery.seed_nodes();
        let lacks_peers = |i: &usize| {
            let peers = network.links.iter().filter(|(from, _)| from == i);
            let started =
                peers.filter(|(_, to)| !seeds.contains(to) && self.nodes.get(*to).is_some_and(|to| to.started));
            self.nodes[*i].max_peers < Some(started.count() as u64)
        };
        let discovers = |i: &usize| network.discovery.seeds.iter().any(|(node, _)| node == i);
        let is_weak = |i: &usize| seeds.contains(i) || discovers(i) && lacks_peers(i);
        (0..self.chain_nodes().len()).filter(is_weak).collect()
    }
}
