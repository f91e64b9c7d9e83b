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
    let is_core = |index: &usize| is_small || nodes[*index].role == Role::Validator;
    let (core, full): (Vec<usize>, Vec<usize>) = (0..nodes.len()).partition(is_core);
    let count = core.len();
    let is_linked = |step: &usize| count <= MAX_MESH_VALIDATORS || (step.is_power_of_two() && *step <= count / 2);
    let mut pairs = BTreeSet::new();
    let mut link = |one: usize, other: usize| pairs.insert((one.min(other), one.max(other)));
    for (position, node) in core.iter().enumerate() {
        for step in (1..count).filter(is_linked) {
            link(*node, core[(position + step) % count]);
        }
    }
    for (position, node) in full.iter().enumerate() {
        let validators = core.iter().cycle().skip(2 * position).take(2);
        let earlier = [&full[position.saturating_sub(1)], &full[position / 2]];
        for peer in validators.chain(earlier).filter(|peer| *peer != node) {
            link(*node, *peer);
        }
    }
    pairs.into_iter().collect()
}
