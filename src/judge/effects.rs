//! Translates faults into inputs for the quorum analysis, and computes which nodes can still reach each other.

use std::collections::BTreeSet;

use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, NetworkModel};
use trialnet_model::{Fault, Plan, Targets, effects, quorum};

/// Returns how many blocks already in progress may still be committed after nodes lose their quorum.
pub(crate) fn in_flight_blocks(net: &NetworkModel) -> u64 {
    net.consensus
        .max_trailing_blocks(net.powers.iter().filter(|power| **power > 0).count())
}

/// Returns the plan's network for the quorum analysis. `powers` has one extra entry, for the voting power of validators
/// that are not nodes of the plan.
pub(crate) fn net_of(plan: &Plan) -> NetworkModel {
    let mut net = effects::net_of(plan, plan.network.consensus);
    net.powers.push(0);
    net
}

/// Returns how a fault affects the quorum analysis. If it targets the leader, and the leader is not known yet, any one
/// candidate may be down.
pub(crate) fn effects_of(plan: &Plan, fault: &Fault, targets: &[usize]) -> Vec<Effect> {
    let resolve = |effect| match (effect, &fault.targets, targets) {
        (Effect::Down(_), Targets::Leader { among }, []) => Effect::SomeDown {
            among: plan.node_indices(among),
            count: 1,
        },
        (effect, ..) => effect,
    };
    effects::effects_of(plan, fault, targets)
        .into_iter()
        .map(resolve)
        .collect()
}

/// Returns whether the chain must make progress, must halt, or may do either under these fault effects.
pub(crate) fn required_behavior(net: &NetworkModel, effects: &[Effect]) -> ExpectedLiveness {
    if effects.is_empty() {
        return ExpectedLiveness::MustProgress;
    }
    quorum::evaluate(net, effects).liveness
}

/// Nodes that are up and can reach one another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Side {
    pub(crate) nodes: Vec<usize>,
    /// Whether these nodes together hold a quorum. The power of Byzantine nodes counts toward it.
    pub(crate) has_quorum: bool,
}

/// Returns the groups of nodes that can still reach each other under these fault effects, omitting nodes that are down.
pub(crate) fn sides(net: &NetworkModel, effects: &[Effect]) -> Vec<Side> {
    let mut down = BTreeSet::new();
    let mut cut = BTreeSet::new();
    for effect in effects {
        match effect {
            Effect::Down(nodes) => down.extend(nodes.iter().copied()),
            Effect::Cut(links) => cut.extend(links.iter().copied()),
            Effect::SomeDown { .. } | Effect::Byzantine(_) => {}
        }
    }
    let mut neighbors = vec![Vec::new(); net.powers.len()];
    for &(a, b) in net.links.difference(&cut) {
        neighbors[a].push(b);
        neighbors[b].push(a);
    }
    let mut unvisited: BTreeSet<usize> = (0..net.powers.len()).filter(|node| !down.contains(node)).collect();
    let mut sides = Vec::new();
    while let Some(start) = unvisited.pop_first() {
        let (mut nodes, mut next) = (Vec::new(), vec![start]);
        while let Some(node) = next.pop() {
            nodes.push(node);
            next.extend(neighbors[node].iter().filter(|other| unvisited.remove(other)));
        }
        nodes.sort_unstable();
        let has_quorum = holds_quorum(net, &nodes);
        sides.push(Side { nodes, has_quorum });
    }
    sides
}

/// Whether these nodes hold a quorum.
pub(crate) fn holds_quorum(net: &NetworkModel, nodes: &[usize]) -> bool {
    let sum = |powers: &mut dyn Iterator<Item = u64>| powers.map(|power| weight(net.consensus, power)).sum();
    let part = sum(&mut nodes.iter().filter_map(|&node| net.powers.get(node)).copied());
    let total = sum(&mut net.powers.iter().copied());
    is_quorum(net.consensus, part, total)
}

/// Returns the weight of a node with this voting power in the quorum calculation.
pub(crate) fn weight(consensus: ConsensusModel, power: u64) -> u128 {
    match consensus {
        ConsensusModel::Bft => u128::from(power),
        ConsensusModel::Clique
        | ConsensusModel::Raft
        | ConsensusModel::LongestChain { .. }
        | ConsensusModel::Unknown => u128::from(power > 0),
    }
}

/// Whether `part` of the `total` weight is a quorum.
pub(crate) const fn is_quorum(consensus: ConsensusModel, part: u128, total: u128) -> bool {
    match consensus {
        ConsensusModel::Bft => part * 3 > total * 2,
        ConsensusModel::Clique | ConsensusModel::Raft => part * 2 > total,
        ConsensusModel::LongestChain { .. } | ConsensusModel::Unknown => part > 0,
    }
}
