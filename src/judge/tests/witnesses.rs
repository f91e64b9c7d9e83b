//! Who said what of a height, who of them is wrong, and who can decide with whom.

use std::collections::BTreeSet;

use trialnet_model::quorum::{Effect, Net};

use super::super::agreement::Agreement;
use super::super::effects::{Side, enough, net_of, sides};
use super::*;

/// What these nodes say of the application's state at these heights, one after the other.
fn said(nodes: usize, states: &[(usize, u64, &str)]) -> Sim {
    let mut plan = plan(nodes);
    plan.invariants.off.insert(Invariant::MaxStall);
    let mut sim = Sim::up(&plan);
    for (i, height, hash) in states {
        sim.state(*i, *height, hash);
    }
    sim
}

#[test]
fn whoever_is_alone_somewhere_is_wrong_where_two_stand_against_two() {
    let alone = [(0, 51, "A"), (1, 51, "A"), (2, 51, "A"), (3, 51, "B")];
    let [first, second] = [
        [(0, 50, "A"), (1, 50, "A"), (2, 50, "B"), (3, 50, "B")],
        [(2, 50, "B"), (3, 50, "B"), (0, 50, "A"), (1, 50, "A")],
    ];
    for (nodes, states, wrong) in [
        // Nothing else is known: who spoke first is believed.
        (4, first.to_vec(), &[2, 3][..]),
        (4, second.to_vec(), &[0, 1]),
        (4, [first, alone].concat(), &[2, 3]),
        (4, [second, alone].concat(), &[2, 3]),
        (2, vec![(0, 50, "A"), (1, 50, "B")], &[1]),
    ] {
        let expected: Vec<String> = wrong
            .iter()
            .map(|i| format!("SafetyViolated safety/app-state of {i} at 50"))
            .collect();
        assert_eq!(told(&said(nodes, &states).tear_down().findings), expected, "{states:?}");
    }
}

#[test]
fn a_conflict_is_told_when_the_others_had_their_time() {
    for (states, after) in [
        (&[(0, 50, "A"), (1, 50, "B")][..], 20_001),
        (&[(0, 50, "A"), (1, 50, "A"), (2, 50, "B")], 2001),
        (&[(0, 50, "A"), (1, 50, "A"), (2, 50, "A"), (3, 50, "B")], 0),
    ] {
        let mut sim = said(4, states);
        let from = sim.at;
        while sim.found.is_empty() {
            sim.at = sim.judge.next_due().expect("a conflict is held back").0;
            sim.push(Record::Tick);
        }
        assert_eq!(sim.at - from, after, "{states:?}");
    }
}

/// How a node gives a hash for a height.
type Says = fn(&mut Sim, usize, u64, &str);

/// Blocks and states, each with what is found where nodes differ.
const TABLES: [(Says, &str); 2] = [
    (|sim, i, height, hash| sim.header(i, height, hash, ""), "safety/fork"),
    (Sim::state, "safety/app-state"),
];

#[test]
fn a_conflict_names_the_faults_under_which_it_arose() {
    for (says, code) in TABLES {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 10);
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        says(&mut sim, 0, 50, "A");
        says(&mut sim, 1, 50, "B");
        sim.revert("slow");
        says(&mut sim, 2, 50, "A");
        says(&mut sim, 3, 50, "A");
        assert_eq!(told(&sim.found), [format!("SafetyViolated {code} of 1 at 50")]);
        assert_eq!(sim.found[0].faults, ["slow"]);
    }
}

/// The last word on each of two heights is one that differs, and nobody speaks after it.
#[test]
fn each_conflict_is_told_with_the_word_that_shows_it() {
    for (says, code) in TABLES {
        let mut sim = Sim::up(&plan(4));
        for i in [0, 1, 3] {
            says(&mut sim, i, 51, "A");
        }
        for i in [0, 1, 2] {
            says(&mut sim, i, 50, "A");
        }
        says(&mut sim, 3, 50, "B");
        says(&mut sim, 2, 51, "B");
        let found = ["3 at 50", "2 at 51"].map(|whose| format!("SafetyViolated {code} of {whose}"));
        assert_eq!(told(&sim.found), found);
    }
}

/// Of 66 heights 64 are kept with all that was said of them.
#[test]
fn conflicts_beyond_those_that_are_kept_are_counted() {
    let mut sim = Sim::up(&plan(4));
    let heights = 50..116;
    sim.lies
        .extend(heights.map(|height| ((3, height), format!("ELSE{height}"))));
    for i in 0..4 {
        sim.headers(i, 50, 115);
    }
    let report = sim.tear_down();
    let seen = &only(&report, "safety/fork", Class::SafetyViolated, Some(3)).seen;
    assert!(seen.ends_with("; and 65 times more, last at height 113"), "{seen}");
}

#[test]
fn a_broken_link_is_told_at_once_where_the_block_below_is_known() {
    let mut sim = Sim::up(&plan(4));
    sim.push(Record::Headers {
        node: "validator-1".to_owned(),
        sent: Ms(sim.at),
        headers: vec![Header {
            height: 2,
            hash: "B2".to_owned(),
            parent: "ELSE".to_owned(),
            time: "t".to_owned(),
        }],
    });
    assert_eq!(told(&sim.found), ["SafetyViolated safety/parent-link of 1 at 2"]);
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
        };
        let (sent, headers) = (Ms(sim.at), vec![header]);
        sim.push(Record::Headers { node, sent, headers });
    }
    sim.run(1000);
    passes(&sim.finish());

    let mut table = Agreement::new(3);
    for (node, height) in [(0, 1), (1, 1), (0, 2), (0, 3), (2, 3)] {
        table.note(node, height, "A", None, Ms(0));
    }
    assert_eq!(table.compared(u64::MAX), 2);
    let holes = [1, 2, 3, 4].map(|to| table.holes(to));
    assert_eq!(holes, [None, Some((1, 2)), Some((1, 2)), Some((2, 2))]);
}

#[test]
fn who_can_decide() {
    let longest = Engine::LongestChain { depth: 2 };
    for (engine, powers, nodes, can) in [
        // More than two thirds of the power, where power counts.
        (Engine::Bft, &[10, 10, 10, 0][..], &[0, 1][..], false),
        (Engine::Bft, &[10, 10, 11, 0], &[1, 2], true),
        // More than half of those that have any, where heads count.
        (Engine::Clique, &[1, 1, 1, 1, 0], &[0, 1], false),
        (Engine::Clique, &[9, 1, 1, 0, 0], &[1, 2], true),
        (Engine::Raft, &[1, 1, 0], &[0], false),
        // Somebody.
        (longest, &[9, 1, 0], &[1], true),
        (longest, &[9, 1, 0], &[2], false),
        (Engine::Unknown, &[9, 1, 0], &[], false),
    ] {
        let net = Net {
            engine,
            powers: powers.to_vec(),
            links: BTreeSet::new(),
        };
        assert_eq!(enough(&net, nodes), can, "{engine:?}: {nodes:?} of {powers:?}");
    }
}

#[test]
fn whoever_is_down_is_on_no_side() {
    let net = net_of(&plan(4));
    let side = |nodes: &[usize], quorum| Side {
        nodes: nodes.to_vec(),
        quorum,
    };
    // The last holds the keys of strangers.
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
