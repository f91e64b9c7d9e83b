mod boundaries;

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

fn mesh(consensus: ConsensusModel, powers: &[u64]) -> NetworkModel {
    let nodes = powers.len();
    NetworkModel {
        consensus,
        powers: powers.to_vec(),
        links: (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| (a, b))).collect(),
        ..NetworkModel::default()
    }
}

fn bft(powers: &[u64]) -> NetworkModel {
    mesh(ConsensusModel::Bft, powers)
}

fn down(nodes: &[usize]) -> Effect {
    Effect::Down(nodes.iter().copied().collect())
}

fn leader(among: &[usize]) -> Effect {
    Effect::SomeDown {
        among: among.iter().copied().collect(),
        count: 1,
    }
}

fn byzantine(nodes: &[usize]) -> Effect {
    Effect::Byzantine(nodes.iter().copied().collect())
}

fn cut(links: &[(usize, usize)]) -> Effect {
    Effect::Cut(links.iter().copied().collect())
}

#[track_caller]
fn assert_analysis(net: &NetworkModel, effects: &[Effect], liveness: ExpectedLiveness, explanation: &str) {
    let analysis = evaluate(net, effects);
    assert_eq!(
        (analysis.liveness, analysis.explanation.as_str()),
        (liveness, explanation)
    );
}

#[test]
fn a_shared_key_counts_once_while_any_of_its_nodes_is_connected() {
    use ExpectedLiveness::{MustHalt, MustProgress, Undetermined};
    let net = NetworkModel {
        signs_for: [(3, 2), (4, 2)].into(),
        ..bft(&[10, 10, 10, 0, 0])
    };
    assert_analysis(
        &net,
        &[down(&[2])],
        MustProgress,
        "30 of 30 voting power online (21 needed)",
    );
    for (effects, expected) in [
        (vec![down(&[2, 3])], MustProgress),
        (vec![down(&[2, 3, 4])], MustHalt),
        (vec![down(&[0, 2])], MustHalt),
        (vec![down(&[2, 3]), cut(&[(0, 4), (1, 4)])], MustHalt),
        (vec![leader(&[2, 3])], MustProgress),
        (vec![leader(&[0, 2])], Undetermined),
        (vec![down(&[2, 3]), leader(&[0, 4])], MustHalt),
    ] {
        assert_eq!(evaluate(&net, &effects).liveness, expected, "{effects:?}");
    }
    assert!(holds_quorum(&net, &[0, 1, 4]));
    assert!(!holds_quorum(&net, &[0, 3, 4]));
    assert_eq!(pick(&net, &[], &[2, 3, 4, 0], Pick::FPlusOne).unwrap(), [0]);
    assert_eq!(pick(&net, &[], &[2, 3, 4], Pick::FPlusOne).unwrap(), [2, 3, 4]);
}

#[test]
fn a_fraction_sets_the_quorum_and_the_tolerated_byzantine_power() {
    let all = [0, 1, 2, 3, 4, 5];
    for (text, needed, byzantine) in [
        (">1/2", 4, 1),
        (">=2/3", 4, 1),
        ("> 2/3", 5, 3),
        (">=3/4", 5, 3),
        (">=1/1", 6, 5),
    ] {
        let net = NetworkModel {
            quorum: QuorumFraction::parse(text),
            ..bft(&[1; 6])
        };
        for count in 0..=all.len() {
            assert_eq!(holds_quorum(&net, &all[..count]), count >= needed, "{text}");
            assert_eq!(tolerates_byzantine(&net, &all[..count]), count <= byzantine, "{text}");
        }
    }
    for text in ["2/3", ">=1/2", ">1/3", ">1/1", ">=4/3", ">1/0", ">0.7"] {
        assert_eq!(QuorumFraction::parse(text), None, "{text}");
    }
}

#[test]
fn exactly_two_thirds_online_halts() {
    let net = bft(&[10; 9]);
    assert_analysis(
        &net,
        &[down(&[0, 1])],
        ExpectedLiveness::MustProgress,
        "70 of 90 voting power online (61 needed)",
    );
    assert_analysis(
        &net,
        &[down(&[0, 1, 2])],
        ExpectedLiveness::MustHalt,
        "60 of 90 voting power online (61 needed)",
    );
}

#[test]
fn four_validators_tolerate_one_failure_but_not_two() {
    let net = bft(&[10; 4]);
    assert_analysis(
        &net,
        &[],
        ExpectedLiveness::MustProgress,
        "40 of 40 voting power online (27 needed)",
    );
    assert_analysis(
        &net,
        &[down(&[3])],
        ExpectedLiveness::MustProgress,
        "30 of 40 voting power online (27 needed)",
    );
    assert_analysis(
        &net,
        &[down(&[3]), down(&[1])],
        ExpectedLiveness::MustHalt,
        "20 of 40 voting power online (27 needed)",
    );
}

#[test]
fn an_even_split_halts_unless_a_node_relays() {
    let between = [(0, 2), (0, 3), (1, 2), (1, 3)];
    assert_analysis(
        &bft(&[10; 4]),
        &[cut(&between)],
        ExpectedLiveness::MustHalt,
        "20 of 40 voting power online (27 needed), in the largest of 2 partitions",
    );
    let with_relay = bft(&[10, 10, 10, 10, 0]);
    assert_analysis(
        &with_relay,
        &[cut(&between)],
        ExpectedLiveness::MustProgress,
        "40 of 40 voting power online (27 needed)",
    );
    assert_eq!(
        evaluate(&with_relay, &[cut(&between), down(&[4])]).liveness,
        ExpectedLiveness::MustHalt
    );
    assert_eq!(
        evaluate(&with_relay, &[cut(&between), leader(&[4])]).liveness,
        ExpectedLiveness::MustHalt
    );
    assert_eq!(
        evaluate(&with_relay, &[cut(&between), byzantine(&[4])]).liveness,
        ExpectedLiveness::Undetermined
    );
}

#[test]
fn star_topology_halts_without_its_hub() {
    let net = NetworkModel {
        consensus: ConsensusModel::Bft,
        powers: vec![0, 10, 10, 10, 10],
        links: (1..5).map(|leaf| (0, leaf)).collect(),
        ..NetworkModel::default()
    };
    assert_eq!(evaluate(&net, &[down(&[1])]).liveness, ExpectedLiveness::MustProgress);
    assert_eq!(evaluate(&net, &[down(&[0])]).liveness, ExpectedLiveness::MustHalt);
    assert_eq!(
        evaluate(&net, &[leader(&[0, 1])]).liveness,
        ExpectedLiveness::Undetermined
    );
}

#[test]
fn leader_failure_with_unequal_power_can_be_undetermined() {
    let net = bft(&[40, 30, 20, 10]);
    assert_analysis(
        &net,
        &[leader(&[0, 1, 2, 3])],
        ExpectedLiveness::Undetermined,
        "at worst 60 of 100 voting power online (67 needed), at best 90 of 100 voting power online (67 needed), \
         depending on which nodes fail",
    );
    assert_analysis(
        &net,
        &[leader(&[1, 2, 3])],
        ExpectedLiveness::MustProgress,
        "70 of 100 voting power online (67 needed), whichever nodes fail",
    );
}

#[test]
fn misbehaving_power_counts_against_f() {
    let net = bft(&[10; 4]);
    assert_analysis(
        &net,
        &[byzantine(&[0])],
        ExpectedLiveness::MustProgress,
        "30 of 40 voting power online (27 needed), excluding 10 that may misbehave",
    );
    assert_analysis(
        &net,
        &[byzantine(&[0]), down(&[1])],
        ExpectedLiveness::Undetermined,
        "at worst 20 of 40 voting power online (27 needed), at best 30 of 40 voting power online (27 needed), \
         depending on the 10 that may misbehave",
    );
    let two = evaluate(&net, &[byzantine(&[0, 1])]);
    assert_eq!(two.liveness, ExpectedLiveness::Undetermined);
    assert!(
        two.explanation
            .ends_with("; faulty power 20 is at least one third (13.3), so safety is not guaranteed either"),
        "{}",
        two.explanation
    );
    assert_eq!(
        evaluate(&net, &[byzantine(&[0]), down(&[1, 2])]).liveness,
        ExpectedLiveness::MustHalt
    );
    assert_eq!(
        evaluate(&net, &[byzantine(&[0]), down(&[0])]).liveness,
        ExpectedLiveness::MustProgress
    );
}

#[test]
fn a_final_clique_block_outweighs_the_branch_of_a_minority() {
    let depths = [1, 2, 3, 4, 5, 21].map(|sealers| ConsensusModel::Clique.finality_depth(sealers));
    assert_eq!(depths, [1, 3, 3, 5, 5, 21]);
    let decreases = depths.map(|depth| ConsensusModel::Clique.max_height_decrease(depth));
    assert_eq!(decreases, [0, 1, 1, 2, 2, 10]);
    assert_eq!(ConsensusModel::Bft.finality_depth(4), 0);
    assert_eq!(ConsensusModel::LongestChain { depth: 6 }.finality_depth(4), 6);
    assert_eq!(
        [
            ConsensusModel::Bft.max_trailing_blocks(7),
            ConsensusModel::Clique.max_trailing_blocks(7)
        ],
        [1, 4]
    );
    assert_eq!(ConsensusModel::LongestChain { depth: 6 }.max_trailing_blocks(7), 6);
}

#[test]
fn unknown_model_is_undetermined_once_a_voter_fails() {
    let net = mesh(ConsensusModel::Unknown, &[1, 1, 0]);
    let liveness = |effects: &[Effect]| evaluate(&net, effects).liveness;
    assert_eq!(liveness(&[]), ExpectedLiveness::MustProgress);
    assert_eq!(liveness(&[down(&[2])]), ExpectedLiveness::MustProgress);
    assert_eq!(liveness(&[down(&[0])]), ExpectedLiveness::Undetermined);
    assert_eq!(liveness(&[leader(&[0, 1])]), ExpectedLiveness::Undetermined);
    assert_eq!(
        liveness(&[leader(&[2])]),
        ExpectedLiveness::MustProgress,
        "node 2 does not vote"
    );
    assert!(pick(&net, &[], &[0, 1], Pick::F).is_err());
    assert_eq!(pick(&net, &[], &[0, 1], Pick::Count(1)), Ok(vec![0]));
}

#[test]
fn non_bft_models_give_each_node_one_vote() {
    let clique = mesh(ConsensusModel::Clique, &[50, 1, 1, 1, 0]);
    assert_analysis(
        &clique,
        &[down(&[0])],
        ExpectedLiveness::MustProgress,
        "3 of 4 sealers online (3 needed)",
    );
    assert_analysis(
        &clique,
        &[down(&[1, 2])],
        ExpectedLiveness::MustHalt,
        "2 of 4 sealers online (3 needed)",
    );
    let raft = mesh(ConsensusModel::Raft, &[1, 1, 1]);
    assert_analysis(
        &raft,
        &[down(&[0])],
        ExpectedLiveness::MustProgress,
        "2 of 3 members online (2 needed)",
    );
    assert_analysis(
        &raft,
        &[down(&[0, 1])],
        ExpectedLiveness::MustHalt,
        "1 of 3 members online (2 needed)",
    );
    assert_analysis(
        &raft,
        &[byzantine(&[0])],
        ExpectedLiveness::Undetermined,
        "2 of 3 members online (2 needed), but 1 may misbehave, which Raft does not tolerate",
    );
    let longest = mesh(ConsensusModel::LongestChain { depth: 6 }, &[1, 1, 0]);
    assert_analysis(
        &longest,
        &[cut(&[(0, 1), (0, 2), (1, 2)])],
        ExpectedLiveness::MustProgress,
        "1 of 2 block producers online (1 needed)",
    );
    assert_analysis(
        &longest,
        &[down(&[0, 1])],
        ExpectedLiveness::MustHalt,
        "0 of 2 block producers online (1 needed)",
    );
    assert_analysis(&bft(&[0, 0]), &[], ExpectedLiveness::MustHalt, "no voting nodes");
}

#[test]
fn picks_by_power() {
    let net = bft(&[40, 30, 20, 10]);
    let choose = |effects: &[Effect], order: &[usize], choice| {
        pick(&net, effects, order, choice).map_err(|error| error.to_string())
    };
    assert_eq!(choose(&[], &[0, 1, 2, 3], Pick::F), Ok(vec![1]));
    assert_eq!(choose(&[], &[3, 0, 2, 1], Pick::F), Ok(vec![3, 2]));
    assert_eq!(
        choose(&[down(&[1])], &[0, 2, 3], Pick::F).unwrap_err(),
        "the chain cannot tolerate a node failure: losing any candidate leaves at best 60 of 100 voting power online \
         (67 needed)"
    );
    assert_eq!(
        choose(&[down(&[0])], &[1, 2, 3], Pick::F).unwrap_err(),
        "the chain cannot tolerate a node failure: 60 of 100 voting power online (67 needed)"
    );
    assert_eq!(choose(&[], &[3, 2, 1, 0], Pick::FPlusOne), Ok(vec![0]));
    assert_eq!(choose(&[], &[3, 2, 1], Pick::FPlusOne), Ok(vec![3, 1]));
    assert_eq!(
        choose(&[], &[3, 2], Pick::FPlusOne).unwrap_err(),
        "losing all 2 candidates does not halt the chain: 70 of 100 voting power online (67 needed)"
    );
    assert_eq!(choose(&[], &[0, 1, 2, 3], Pick::Minority), Ok(vec![0]));
    assert_eq!(choose(&[], &[1, 0, 2, 3], Pick::Minority), Ok(vec![1, 3]));
    assert_eq!(choose(&[], &[2, 0, 3], Pick::Count(2)), Ok(vec![2, 0]));
    assert_eq!(
        choose(&[], &[2, 0, 3], Pick::Count(4)).unwrap_err(),
        "4 nodes were requested from 3 candidates"
    );
    assert_eq!(choose(&[], &[2, 0], Pick::Count(2)), Ok(vec![2, 0]), "all candidates");
    assert_eq!(choose(&[], &[2, 0, 3], Pick::Half), Ok(vec![2]));
    assert_eq!(choose(&[], &[2, 0], Pick::Half), Ok(vec![2]));
    assert_eq!(
        choose(&[], &[2], Pick::Half).unwrap_err(),
        "half of 1 candidate rounds down to zero"
    );
    assert_eq!(
        choose(&[down(&[2])], &[2], Pick::F).unwrap_err(),
        "no candidate is an online voting node"
    );
}

#[test]
fn equal_power_gives_the_standard_bft_thresholds() {
    for (nodes, f) in [(1, 0), (3, 0), (4, 1), (6, 1), (7, 2), (9, 2), (10, 3), (100, 33)] {
        let net = bft(&vec![10; nodes]);
        let order: Vec<usize> = (0..nodes).rev().collect();
        assert_eq!(
            pick(&net, &[], &order, Pick::F).map_or(0, |set| set.len()),
            f,
            "{nodes} nodes"
        );
        assert_eq!(
            pick(&net, &[], &order, Pick::FPlusOne).unwrap(),
            order[..=f],
            "{nodes} nodes"
        );
    }
}

/// 254 nodes, with too many combinations of uncertain nodes to enumerate.
#[test]
fn large_networks_are_evaluated_with_bounds() {
    let net = bft(&[1_000_000_000_000; 254]);
    let all: BTreeSet<usize> = (0..254).collect();
    let some = |count| Effect::SomeDown {
        among: all.clone(),
        count,
    };
    assert_eq!(evaluate(&net, &[some(84)]).liveness, ExpectedLiveness::MustProgress);
    assert_eq!(evaluate(&net, &[some(85)]).liveness, ExpectedLiveness::MustHalt);
    assert_eq!(
        evaluate(&net, &[some(42), some(42)]).liveness,
        ExpectedLiveness::MustProgress
    );
    assert_eq!(
        evaluate(&net, &[some(43), some(43)]).liveness,
        ExpectedLiveness::Undetermined
    );
    // BFT tolerates one Byzantine node; Raft does not.
    assert_eq!(
        evaluate(&net, &[some(42), byzantine(&[0])]).liveness,
        ExpectedLiveness::MustProgress
    );
    let raft = mesh(ConsensusModel::Raft, &[1; 254]);
    assert_eq!(evaluate(&raft, &[some(42)]).liveness, ExpectedLiveness::MustProgress);
    assert_eq!(
        evaluate(&raft, &[some(42), byzantine(&[0])]).liveness,
        ExpectedLiveness::Undetermined
    );
}

/// Brute-force reference implementation. Enumerates which uncertain nodes are down and which Byzantine nodes are
/// unresponsive, and computes connectivity by transitive closure.
fn brute_force(net: &NetworkModel, effects: &[Effect]) -> ExpectedLiveness {
    let nodes = net.powers.len();
    let mut downs = vec![0_u32];
    let mut byzantine_mask = 0_u32;
    let mut cuts = BTreeSet::new();
    for effect in effects {
        match effect {
            Effect::Down(set) => downs.iter_mut().for_each(|mask| *mask |= bits(set)),
            Effect::Byzantine(set) | Effect::DoubleSigning(set) => byzantine_mask |= bits(set),
            Effect::Cut(set) => cuts.extend(set.iter().copied()),
            Effect::SomeDown { among, count } => {
                let choices = (0..1_u32 << nodes).filter(|mask| mask & !bits(among) == 0);
                let choices: Vec<u32> = choices
                    .filter(|mask| mask.count_ones() as usize == (*count).min(among.len()))
                    .collect();
                downs = downs
                    .iter()
                    .flat_map(|down| choices.iter().map(move |choice| down | choice))
                    .collect();
            }
        }
    }
    let mut grows = BTreeSet::new();
    for down in downs {
        for silent in (0..1_u32 << nodes).filter(|mask| mask & !byzantine_mask == 0) {
            grows.insert(has_quorum(net, &cuts, down | silent));
        }
        let active = byzantine_mask & !down;
        if net.consensus == ConsensusModel::Raft
            && (0..nodes).any(|node| active & 1 << node != 0 && net.powers[node] > 0)
        {
            // A Byzantine Raft member can do more harm than being unresponsive.
            grows.insert(false);
        }
    }
    match (grows.contains(&true), grows.contains(&false)) {
        (true, false) => ExpectedLiveness::MustProgress,
        (false, _) => ExpectedLiveness::MustHalt,
        (true, true) => ExpectedLiveness::Undetermined,
    }
}

fn bits(set: &BTreeSet<usize>) -> u32 {
    set.iter().map(|node| 1 << node).sum()
}

fn has_quorum(net: &NetworkModel, cuts: &BTreeSet<(usize, usize)>, off: u32) -> bool {
    let nodes = net.powers.len();
    let on = |node: usize| off & 1 << node == 0;
    let linked = |a: usize, b: usize| {
        let link = (a.min(b), a.max(b));
        on(a) && on(b) && (a == b || net.links.contains(&link) && !cuts.contains(&link))
    };
    let mut reach: Vec<Vec<bool>> = (0..nodes).map(|a| (0..nodes).map(|b| linked(a, b)).collect()).collect();
    for via in 0..nodes {
        for from in 0..nodes {
            for to in 0..nodes {
                reach[from][to] |= reach[from][via] && reach[via][to];
            }
        }
    }
    let members = net.powers.iter().filter(|power| **power > 0).count() as u64;
    reach.iter().any(|row| {
        let part = (0..nodes).filter(|node| row[*node]);
        let power: u64 = part.clone().map(|node| net.powers[node]).sum();
        let heads = part.filter(|node| net.powers[*node] > 0).count() as u64;
        match net.consensus {
            ConsensusModel::Bft => 3 * power > 2 * net.powers.iter().sum::<u64>(),
            ConsensusModel::Clique | ConsensusModel::Raft => 2 * heads > members,
            ConsensusModel::LongestChain { .. } => heads > 0,
            ConsensusModel::Gasper { .. } | ConsensusModel::Unknown => unreachable!("this model is never generated"),
        }
    })
}

fn any_consensus() -> impl Strategy<Value = ConsensusModel> {
    prop_oneof![
        3 => Just(ConsensusModel::Bft),
        1 => Just(ConsensusModel::Clique),
        1 => Just(ConsensusModel::Raft),
        1 => Just(ConsensusModel::LongestChain { depth: 3 }),
    ]
}

fn any_net() -> impl Strategy<Value = NetworkModel> {
    let powers = prop_oneof![vec(0_u64..=4, 1..=7), vec(Just(10_u64), 1..=7)];
    (
        any_consensus(),
        powers,
        prop_oneof![Just(None), vec(any::<bool>(), 21).prop_map(Some)],
    )
        .prop_map(|(consensus, powers, links)| {
            let mut net = mesh(consensus, &powers);
            if let Some(chosen) = links {
                let mut chosen = chosen.into_iter();
                net.links.retain(|_| chosen.next().unwrap());
            }
            net
        })
}

fn any_effect(nodes: usize) -> impl Strategy<Value = Effect> {
    let set = move || btree_set(0..nodes, 0..=nodes.min(3));
    prop_oneof![
        set().prop_map(Effect::Down),
        set().prop_map(Effect::Byzantine),
        (btree_set(0..nodes, 0..=nodes), 0_usize..=2).prop_map(|(among, count)| Effect::SomeDown { among, count }),
        vec((0..nodes, 0..nodes), 0..12).prop_map(|links| {
            Effect::Cut(
                links
                    .into_iter()
                    .filter(|(a, b)| a != b)
                    .map(|(a, b)| (a.min(b), a.max(b)))
                    .collect(),
            )
        }),
    ]
}

fn any_case() -> impl Strategy<Value = (NetworkModel, Vec<Effect>)> {
    any_net().prop_flat_map(|net| {
        let nodes = net.powers.len();
        (Just(net), vec(any_effect(nodes), 0..=4))
    })
}

/// Generates a test case and a random ordering of some of its nodes.
fn any_choice() -> impl Strategy<Value = (NetworkModel, Vec<Effect>, Vec<usize>)> {
    (any_case(), vec(any::<Index>(), 7), 1_usize..=7).prop_map(|((net, effects), places, size)| {
        let mut left: Vec<usize> = (0..net.powers.len()).collect();
        let order = places
            .iter()
            .take(size.min(left.len()))
            .map(|position| left.remove(position.index(left.len())))
            .collect();
        (net, effects, order)
    })
}

fn without(effects: &[Effect], lost: &[usize]) -> Vec<Effect> {
    effects.iter().cloned().chain([down(lost)]).collect()
}

/// Returns the candidates that `Pick::F` and `Pick::FPlusOne` may select.
fn voters(net: &NetworkModel, effects: &[Effect], order: &[usize]) -> Vec<usize> {
    let is_down = |node: &usize| {
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Down(set) if set.contains(node)))
    };
    order
        .iter()
        .copied()
        .filter(|node| net.powers[*node] > 0 && !is_down(node))
        .collect()
}

/// Returns a node's vote weight.
fn weight(net: &NetworkModel, node: usize) -> u64 {
    match net.consensus {
        ConsensusModel::Bft => net.powers[node],
        _ => net.powers[node].min(1),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn evaluation_matches_brute_force((net, effects) in any_case()) {
        let QuorumAnalysis { liveness, explanation } = evaluate(&net, &effects);
        prop_assert_eq!(liveness, brute_force(&net, &effects), "{}", explanation);
        prop_assert!(!explanation.is_empty());
    }

    #[test]
    fn additional_failure_never_improves_liveness((net, effects) in any_case(), more in btree_set(0_usize..7, 0..3)) {
        let more: Vec<usize> = more.into_iter().filter(|node| *node < net.powers.len()).collect();
        let before = evaluate(&net, &effects).liveness;
        let after = evaluate(&net, &without(&effects, &more)).liveness;
        prop_assert!(before != ExpectedLiveness::MustHalt || after == ExpectedLiveness::MustHalt);
        // Exception: a Byzantine Raft member does less harm when it is down.
        prop_assert!(net.consensus == ConsensusModel::Raft || after != ExpectedLiveness::MustProgress || before == ExpectedLiveness::MustProgress);
    }

    #[test]
    fn f_survives_and_cannot_be_extended((net, effects, order) in any_choice()) {
        let voters = voters(&net, &effects, &order);
        let survives = |set: &[usize]| brute_force(&net, &without(&effects, set)) == ExpectedLiveness::MustProgress;
        match pick(&net, &effects, &order, Pick::F) {
            Ok(set) => {
                prop_assert!(!set.is_empty() && survives(&set));
                for more in voters.iter().filter(|node| !set.contains(node)) {
                    prop_assert!(!survives(&[set.clone(), vec![*more]].concat()));
                }
                // The first candidate whose failure alone is tolerated is always selected.
                prop_assert_eq!(voters.iter().find(|node| survives(&[**node])), set.first());
            }
            Err(_) => prop_assert!(!survives(&[]) || voters.iter().all(|node| !survives(&[*node]))),
        }
    }

    #[test]
    fn f_plus_one_is_the_first_of_the_smallest_sets((net, effects, order) in any_choice()) {
        let voters = voters(&net, &effects, &order);
        let halts = |set: &Vec<usize>| brute_force(&net, &without(&effects, set)) == ExpectedLiveness::MustHalt;
        let first = (1..=voters.len()).find_map(|size| subsets(&voters, size).find(halts));
        let expected = if halts(&Vec::new()) { None } else { first };
        prop_assert_eq!(pick(&net, &effects, &order, Pick::FPlusOne).ok(), expected);
    }

    #[test]
    fn a_minority_is_less_than_half_and_cannot_be_extended((net, effects, order) in any_choice()) {
        let voters = voters(&net, &effects, &order);
        let total: u64 = (0..net.powers.len()).map(|node| weight(&net, node)).sum();
        let less = |set: &[usize]| 2 * set.iter().map(|node| weight(&net, *node)).sum::<u64>() < total;
        match pick(&net, &effects, &order, Pick::Minority) {
            Ok(set) => {
                prop_assert!(!set.is_empty() && less(&set));
                prop_assert!(voters.iter().filter(|node| !set.contains(node)).all(|more| !less(&[set.clone(), vec![*more]].concat())));
            }
            Err(_) => prop_assert!(voters.iter().all(|node| !less(&[*node]))),
        }
    }

    /// A chaos run targets this many arbitrary nodes. One too many would halt the chain and cause a false stall
    /// finding.
    #[test]
    fn fault_tolerance_holds_for_any_choice_of_nodes((net, _, present) in any_choice()) {
        let weigh = |nodes: &[usize]| nodes.iter().map(|node| weight(&net, *node)).sum::<u64>();
        let total = weigh(&(0..net.powers.len()).collect::<Vec<_>>());
        let is_quorum = |power: u64| match net.consensus {
            ConsensusModel::Bft | ConsensusModel::Gasper { .. } => 3 * power > 2 * total,
            ConsensusModel::Clique | ConsensusModel::Raft => 2 * power > total,
            ConsensusModel::LongestChain { .. } | ConsensusModel::Unknown => power > 0,
        };
        let survives = |lost: Vec<usize>| is_quorum(weigh(&present) - weigh(&lost));
        let most = (0..=present.len()).take_while(|size| subsets(&present, *size).all(survives)).last();
        prop_assert_eq!(fault_tolerance(&net, &present), most);
    }

    #[test]
    fn subset_count_matches_binomial_coefficient(items in 0_usize..8, size in 0_usize..8) {
        let items: Vec<usize> = (0..items).collect();
        let all: BTreeSet<Vec<usize>> = subsets(&items, size).collect();
        prop_assert_eq!(all.len(), if size <= items.len() { combinations(items.len(), size) } else { 0 });
        prop_assert!(all.iter().all(|set| set.len() == size));
    }
}

#[test]
fn gasper_finalizes_with_two_thirds_and_builds_blocks_with_any_share() {
    let gasper = |powers: &[u64]| mesh(ConsensusModel::Gasper { slots_per_epoch: 8 }, powers);
    let liveness = |powers: &[u64]| evaluate(&gasper(powers), &[down(&[0])]).liveness;
    assert_eq!(liveness(&[10, 21]), ExpectedLiveness::MustProgress);
    assert_eq!(liveness(&[10, 20]), ExpectedLiveness::Undetermined);
    assert_eq!(liveness(&[10, 19]), ExpectedLiveness::MustHalt);
    let time = |nodes: &[usize]| time_at_reduced_pace(&gasper(&[30, 10]), &[down(nodes)], Ms(100));
    assert_eq!(
        [time(&[]), time(&[0]), time(&[0, 1])],
        [Some(Ms(100)), Some(Ms(400)), None]
    );
}
