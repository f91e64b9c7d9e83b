//! Deterministic peer topologies for chains that leave the choice of peers to trialnet.

use trialnet_model::{Node, Role};

/// The largest number of validators that are all connected to each other.
const MAX_MESH_VALIDATORS: usize = 20;

/// Returns the pairs of nodes that are peers, lower index first.
///
/// Up to `max_mesh` nodes form a full mesh. In a larger network, up to 20 validators form a full mesh; beyond 20, each
/// validator connects to the validators 1, 2, 4, 8… positions after it. Each full node then connects to two validators
/// and two earlier full nodes, which spreads the full nodes over the validators.
pub(crate) fn pairs(nodes: &[Node], max_mesh: usize) -> Vec<(usize, usize)> {
    let mut pairs = Vec::new();
    let all: Vec<usize> = (0..nodes.len()).collect();
    if nodes.len() <= max_mesh {
        mesh(&all, &mut pairs);
    } else {
        let (validators, full): (Vec<usize>, Vec<usize>) =
            all.into_iter().partition(|index| nodes[*index].role == Role::Validator);
        if validators.len() <= MAX_MESH_VALIDATORS {
            mesh(&validators, &mut pairs);
        } else {
            chords(&validators, &mut pairs);
        }
        for (position, index) in full.iter().enumerate() {
            let mut peers = Vec::new();
            if !validators.is_empty() {
                peers.push(validators[(2 * position) % validators.len()]);
                peers.push(validators[(2 * position + 1) % validators.len()]);
            }
            if position > 0 {
                peers.push(full[position - 1]);
                peers.push(full[position / 2]);
            }
            let others = peers.into_iter().filter(|peer| peer != index);
            pairs.extend(others.map(|peer| (peer.min(*index), peer.max(*index))));
        }
    }
    pairs.sort_unstable();
    pairs.dedup();
    pairs
}

/// Returns the [`pairs`] in both directions, so that both peers dial.
pub(crate) fn bidirectional(nodes: &[Node], max_mesh: usize) -> Vec<(usize, usize)> {
    let both = |(one, other)| [(one, other), (other, one)];
    pairs(nodes, max_mesh).into_iter().flat_map(both).collect()
}

fn mesh(nodes: &[usize], pairs: &mut Vec<(usize, usize)>) {
    for (position, one) in nodes.iter().enumerate() {
        pairs.extend(nodes[position + 1..].iter().map(|other| (*one, *other)));
    }
}

fn chords(nodes: &[usize], pairs: &mut Vec<(usize, usize)>) {
    for (position, one) in nodes.iter().enumerate() {
        let mut step = 1;
        while step <= nodes.len() / 2 {
            let other = nodes[(position + step) % nodes.len()];
            pairs.push(((*one).min(other), (*one).max(other)));
            step *= 2;
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::sample::plan;

    fn pairs_of(validators: usize, full: usize) -> Vec<(usize, usize)> {
        pairs(&plan("devnode", validators, full).network.nodes, 12)
    }

    #[test]
    fn small_networks_are_a_mesh() {
        assert_eq!(pairs_of(3, 1), [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)]);
        assert_eq!(pairs_of(1, 0), []);
        assert_eq!(pairs_of(12, 0).len(), 66);
    }

    #[test]
    fn large_networks_are_sparse_and_connected() {
        for (validators, full) in [(10, 90), (1, 30), (0, 20), (60, 3), (21, 0)] {
            let pairs = pairs_of(validators, full);
            let count = validators + full;
            assert!(
                pairs.len() < count * 6 + 200,
                "{validators}+{full}: {} pairs",
                pairs.len()
            );
            assert!(pairs.iter().all(|(one, other)| one < other && *other < count));
            let mut group: Vec<usize> = (0..count).collect();
            for (one, other) in &pairs {
                let (a, b) = (group[*one], group[*other]);
                group.iter_mut().filter(|g| **g == b).for_each(|g| *g = a);
            }
            assert!(
                group.iter().all(|g| *g == group[0]),
                "{validators}+{full} is disconnected"
            );
            for node in validators..count {
                let degree = pairs.iter().filter(|(a, b)| *a == node || *b == node).count();
                assert!(
                    degree >= 2 || validators == 0,
                    "node {node} of {validators}+{full}: {degree}"
                );
            }
        }
    }
}
