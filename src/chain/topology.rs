//! Deterministic peer topologies for chains that leave the choice of peers to trialnet.

use std::collections::BTreeSet;

use trialnet_model::{Node, Role};

/// The largest number of nodes for which every node connects to every other node.
const MAX_MESH_NODES: usize = 12;
/// The largest number of validators that are all connected to each other.
const MAX_MESH_VALIDATORS: usize = 20;

/// Returns the pairs of nodes that are peers, as indices into `nodes` with the lower index first.
///
/// Up to 12 nodes form a full mesh. In a larger network only the validators do, and if there are more than 20, each
/// connects only to the validators 1, 2, 4, 8… positions after it. Each full node of a larger network connects to two
/// validators, assigned round-robin, and to up to two full nodes that precede it in `nodes`.
pub fn pairs(nodes: &[Node]) -> Vec<(usize, usize)> {
    let is_small = nodes.len() <= MAX_MESH_NODES;
    let (core, full): (Vec<usize>, Vec<usize>) =
        (0..nodes.len()).partition(|index| is_small || nodes[*index].role == Role::Validator);
    let count = core.len();
    let mut pairs = BTreeSet::new();
    for (position, node) in core.iter().enumerate() {
        for step in 1..count {
            if count <= MAX_MESH_VALIDATORS || (step.is_power_of_two() && step <= count / 2) {
                pairs.insert(lower_first(*node, core[(position + step) % count]));
            }
        }
    }
    for (position, node) in full.iter().enumerate() {
        let validators = core.iter().cycle().skip(2 * position).take(2);
        let earlier = [&full[position.saturating_sub(1)], &full[position / 2]];
        for peer in validators.chain(earlier) {
            // The first full node has no earlier one, and gets itself.
            if peer != node {
                pairs.insert(lower_first(*node, *peer));
            }
        }
    }
    pairs.into_iter().collect()
}

fn lower_first(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}
