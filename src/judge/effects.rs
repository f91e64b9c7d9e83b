//! Translates faults into inputs for the quorum analysis, and computes which nodes can still reach each other.

use trialnet_model::quorum::effects;
pub(crate) use trialnet_model::quorum::holds_quorum;
use trialnet_model::quorum::{Effect, NetworkModel};
use trialnet_model::{Fault, Ms, Plan, Targets, quorum};

/// Returns how many blocks already in progress may still be committed after nodes lose their quorum.
pub(crate) fn in_flight_blocks(net: &NetworkModel) -> u64 {
    net.consensus
        .max_trailing_blocks(net.powers.iter().filter(|power| **power > 0).count())
}

/// Returns the longest time that committing or syncing one block may take because links are delayed by `delay`.
///
/// A block takes three sequential messages, and several rounds if the consensus timeouts are shorter than the delay.
pub(crate) const fn block_time_under_delay(delay: Ms) -> Ms {
    Ms(delay.0.saturating_mul(10))
}

/// Returns the plan's network as input for the quorum analysis. The result's `powers` has one entry per node, and a
/// last entry for the validators that trialnet does not run.
pub(crate) fn net_of(plan: &Plan) -> NetworkModel {
    let mut net = effects::net_of(plan, plan.network.consensus);
    net.powers.push(0);
    net
}

/// Converts a fault into input for the quorum analysis. A fault that takes down a leader that is not known yet is
/// modeled as taking down any one of the nodes that it may choose from.
pub(crate) fn effects_of(plan: &Plan, fault: &Fault, targets: &[usize]) -> Vec<Effect> {
    let mut effects = effects::effects_of(plan, fault, targets);
    if let Targets::Leader { among } = &fault.targets
        && targets.is_empty()
    {
        for effect in &mut effects {
            if matches!(effect, Effect::Down(_)) {
                *effect = Effect::SomeDown {
                    among: plan.node_indices(among),
                    count: 1,
                };
            }
        }
    }
    effects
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
    let components = quorum::connected_components(net, effects).into_iter();
    components
        .map(|nodes| Side {
            has_quorum: holds_quorum(net, &nodes),
            nodes,
        })
        .collect()
}

/// Whether `nodes` together have enough voting power to build blocks, even if they cannot finalize them.
pub(crate) fn can_build_blocks(net: &NetworkModel, nodes: &[usize]) -> bool {
    if net.consensus.builds_without_quorum() {
        net.power_of(nodes) > 0
    } else {
        holds_quorum(net, nodes)
    }
}

/// If no side has a quorum, grants one to the sides with the most voting power, and returns the validators of each.
pub(crate) fn grant_quorum(net: &NetworkModel, sides: &mut [Side]) -> Vec<Vec<usize>> {
    let most = sides.iter().map(|side| net.power_of(&side.nodes)).max().unwrap_or(0);
    if most == 0 || sides.iter().any(|side| side.has_quorum) {
        return Vec::new();
    }
    let mut granted = Vec::new();
    for side in sides.iter_mut().filter(|side| net.power_of(&side.nodes) == most) {
        side.has_quorum = true;
        let validators = side.nodes.iter().copied().filter(|node| net.key_power(*node) > 0);
        granted.push(validators.collect());
    }
    granted
}
