//! The default connections between nodes.

use trialnet_chain::topology::pairs;
use trialnet_samples::plan;

fn pairs_of(validators: usize, full: usize) -> Vec<(usize, usize)> {
    pairs(&plan("devnode", validators, full).network.nodes)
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
