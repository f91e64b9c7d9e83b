//! Hash conflicts between nodes, which node a finding names, and which nodes hold a quorum.

use std::collections::BTreeSet;

use trialnet_model::quorum::{Effect, NetworkModel};

use super::super::effects::{Side, holds_quorum, net_of, sides};
use super::*;
use crate::checks::agreement::table::{AgreementTable, HashMatch};

/// Returns a network in which the nodes have reported these application states, in order.
fn with_states(nodes: usize, states: &[(usize, u64, &str)]) -> Sim {
    let mut plan = plan(nodes);
    plan.invariants.disabled.insert(Invariant::MaxStall);
    let mut sim = Sim::up(&plan);
    for (i, height, hash) in states {
        sim.state(*i, *height, hash);
    }
    sim
}

#[test]
fn a_minority_at_another_height_breaks_a_tie() {
    let alone = [(0, 51, "A"), (1, 51, "A"), (2, 51, "A"), (3, 51, "B")];
    let [first, second] = [
        [(0, 50, "A"), (1, 50, "A"), (2, 50, "B"), (3, 50, "B")],
        [(2, 50, "B"), (3, 50, "B"), (0, 50, "A"), (1, 50, "A")],
    ];
    for tie in [first, second] {
        let report = with_states(4, &[tie, alone].concat()).tear_down();
        let expected = [2, 3].map(|i| format!("SafetyViolated safety/app-state of {i} at 50"));
        assert_eq!(summarize(&report.findings), expected, "{tie:?}");
    }
}

#[test]
fn a_tie_blames_no_node_and_lists_both_sides() {
    let states = [(2, 50, "B"), (3, 50, "B"), (0, 50, "A"), (1, 50, "A")];
    let report = with_states(4, &states).tear_down();
    assert_eq!(summarize(&report.findings), ["SafetyViolated safety/app-state at 50"]);
    let Finding { expected, observed, .. } = &report.findings[0];
    assert!(expected.ends_with("B from validator-2, validator-3"), "{expected}");
    assert_eq!(observed, "A from validator-0, validator-1");
}

#[test]
fn a_conflict_is_reported_after_waiting_for_the_other_nodes() {
    for (states, after) in [
        (&[(0, 50, "A"), (1, 50, "B")][..], 20_001),
        (&[(0, 50, "A"), (1, 50, "A"), (2, 50, "B")], 2001),
        (&[(0, 50, "A"), (1, 50, "A"), (2, 50, "A"), (3, 50, "B")], 0),
    ] {
        let mut sim = with_states(4, states);
        let from = sim.at;
        while sim.findings.is_empty() {
            sim.at = sim.judge.next_due().expect("a conflict is held back").0;
            sim.push(Record::Tick);
        }
        assert_eq!(sim.at - from, after, "{states:?}");
    }
}

/// A function that reports a node's hash for a height.
type ReportHash = fn(&mut Sim, usize, u64, &str);

/// The reporting functions for blocks and states, each with the code of its conflict.
const TABLES: [(ReportHash, &str); 2] = [
    (|sim, i, height, hash| sim.header(i, height, hash, ""), "safety/fork"),
    (Sim::state, "safety/app-state"),
];

#[test]
fn a_conflict_names_the_faults_under_which_it_arose() {
    for (report_hash, code) in TABLES {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 10);
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        report_hash(&mut sim, 0, 50, "A");
        report_hash(&mut sim, 1, 50, "B");
        sim.revert("slow");
        report_hash(&mut sim, 2, 50, "A");
        report_hash(&mut sim, 3, 50, "A");
        assert_eq!(summarize(&sim.findings), [format!("SafetyViolated {code} of 1 at 50")]);
        assert_eq!(sim.findings[0].faults, ["slow"]);
    }
}

/// The last report for each of two heights is the conflicting one, and no record follows it.
#[test]
fn each_conflict_is_reported_with_the_record_that_reveals_it() {
    for (report_hash, code) in TABLES {
        let mut sim = Sim::up(&plan(4));
        for i in [0, 1, 3] {
            report_hash(&mut sim, i, 51, "A");
        }
        for i in [0, 1, 2] {
            report_hash(&mut sim, i, 50, "A");
        }
        report_hash(&mut sim, 3, 50, "B");
        report_hash(&mut sim, 2, 51, "B");
        let found = ["3 at 50", "2 at 51"].map(|whose| format!("SafetyViolated {code} of {whose}"));
        assert_eq!(summarize(&sim.findings), found);
    }
}

/// Of 66 conflicting heights, 64 are kept with full evidence.
#[test]
fn conflicts_beyond_those_that_are_kept_are_counted() {
    let mut sim = Sim::up(&plan(4));
    let heights = 50..116;
    sim.wrong_hashes
        .extend(heights.map(|height| ((3, height), format!("ELSE{height}"))));
    for i in 0..4 {
        sim.headers(i, 50, 115);
    }
    let report = sim.tear_down();
    let observed = &assert_only_finding(&report, "safety/fork", Class::SafetyViolated, Some(3)).observed;
    assert!(
        observed.ends_with("; repeated 65 times, last at height 113"),
        "{observed}"
    );
}

#[test]
fn a_parent_mismatch_is_reported_at_once_if_the_parent_is_confirmed() {
    let mut sim = Sim::up(&plan(4));
    sim.push(Record::Headers {
        node: "validator-1".into(),
        sent: Ms(sim.at),
        headers: vec![Header {
            height: 2,
            hash: "B2".to_owned(),
            parent: "ELSE".to_owned(),
            time: "t".to_owned(),
            has_evidence: false,
        }],
    });
    assert_eq!(
        summarize(&sim.findings),
        ["SafetyViolated safety/parent-link of 1 at 2"]
    );
    assert_eq!(
        sim.findings[0].expected,
        "parent B1, as this node reported for height 1"
    );
}

#[test]
fn a_fork_in_status_responses_waits_for_the_headers_of_both_sides() {
    let mut sim = Sim::up(&plan(3));
    sim.wrong_hashes.insert((2, 3), "X".to_owned());
    sim.at += BLOCK;
    (0..3).for_each(|i| sim.sample(i, 3));
    sim.headers(0, 3, 3);
    assert!(sim.findings.is_empty());
    sim.headers(2, 3, 3);
    let fork = &sim.findings[0];
    assert_eq!(
        fork.expected,
        "one block per height: B3 from validator-0, validator-1 (height 3, parent B2, time t)"
    );
    assert_eq!(fork.observed, "X from validator-2 (height 3, parent B2, time t)");
}

#[test]
fn a_node_that_changes_sides_in_a_conflict_has_changed_its_hash() {
    let mut table = AgreementTable::default();
    let changed = HashMatch::Changed {
        previous: "A".to_owned(),
    };
    // The indices span several words of the bit set.
    for (node, hash, expected) in [
        (128, "A", HashMatch::Agrees),
        (0, "B", HashMatch::Differs),
        (128, "A", HashMatch::Agrees),
        (128, "B", changed),
    ] {
        assert_eq!(table.insert(node_id(node), 1, hash, None, Ms(0)), expected);
    }
}

#[test]
fn only_recent_heights_keep_their_headers() {
    for (tip, is_kept) in [(1000, true), (1001, false)] {
        let mut table = AgreementTable::default();
        for height in 1..=tip {
            table.insert(node_id(0), height, "A", Some(&Header::default()), Ms(0));
        }
        assert_eq!(table.insert(node_id(1), 1, "B", None, Ms(0)), HashMatch::Differs);
        assert_eq!(table.conflicts[&1].groups[0].header.is_some(), is_kept);
    }
}

#[test]
fn two_nodes_are_enough_to_compare() {
    let mut sim = Sim::up(&plan(2));
    // Before the first block there is nothing to compare.
    for node in names(&[0, 1]) {
        let header = Header {
            height: 0,
            hash: format!("made up by {node}"),
            parent: String::new(),
            time: "t".to_owned(),
            has_evidence: false,
        };
        let (sent, headers) = (Ms(sim.at), vec![header]);
        sim.push(Record::Headers { node, sent, headers });
    }
    sim.run(1000);
    assert_passed(&sim.finish());

    let mut table = AgreementTable::default();
    for (node, height) in [(0, 1), (1, 1), (0, 2), (0, 3), (2, 3)] {
        table.insert(node_id(node), height, "A", None, Ms(0));
    }
    assert_eq!(table.count_compared(..=u64::MAX), 2);
    assert_eq!(
        [0, 1].map(|node| table.is_compared_from(node_id(node), 2)),
        [true, false]
    );
}

#[test]
fn quorum_thresholds_depend_on_the_consensus_model() {
    let longest = ConsensusModel::LongestChain { depth: 2 };
    for (consensus, powers, nodes, can) in [
        // BFT needs more than two thirds of the voting power.
        (ConsensusModel::Bft, &[10, 10, 10, 0][..], &[0, 1][..], false),
        (ConsensusModel::Bft, &[10, 10, 11, 0], &[1, 2], true),
        // Models that count nodes need more than half of those with voting power.
        (ConsensusModel::Clique, &[1, 1, 1, 1, 0], &[0, 1], false),
        (ConsensusModel::Clique, &[9, 1, 1, 0, 0], &[1, 2], true),
        (ConsensusModel::Raft, &[1, 1, 0], &[0], false),
        // Any one validator is enough.
        (longest, &[9, 1, 0], &[1], true),
        (longest, &[9, 1, 0], &[2], false),
        (ConsensusModel::Unknown, &[9, 1, 0], &[], false),
    ] {
        let net = NetworkModel {
            consensus,
            powers: powers.to_vec(),
            links: BTreeSet::new(),
            ..NetworkModel::default()
        };
        assert_eq!(holds_quorum(&net, nodes), can, "{consensus:?}: {nodes:?} of {powers:?}");
    }
}

#[test]
fn a_node_that_is_down_is_on_no_side() {
    let net = net_of(&plan(4));
    let side = |nodes: &[usize], quorum| Side {
        nodes: nodes.to_vec(),
        has_quorum: quorum,
    };
    // The last entry holds the keys that belong to no node.
    let strangers = side(&[4], false);
    for (down, up, quorum) in [
        (&[0, 1][..], &[2, 3][..], false),
        (&[2, 3], &[0, 1], false),
        (&[3], &[0, 1, 2], true),
    ] {
        let effects = [Effect::Down(down.iter().copied().collect())];
        assert_eq!(sides(&net, &effects), [side(up, quorum), strangers.clone()]);
    }
}
