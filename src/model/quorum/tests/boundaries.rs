//! The exact thresholds of each consensus model, their explanations, and the limits of the exhaustive search.

use super::ExpectedLiveness::{MustHalt, MustProgress, Undetermined};
use super::*;

const GASPER: ConsensusModel = ConsensusModel::Gasper { slots_per_epoch: 8 };

fn some_down(nodes: usize, count: usize) -> Effect {
    let among = (0..nodes).collect();
    Effect::SomeDown { among, count }
}

#[test]
fn exactly_two_thirds_are_a_quorum_on_gasper_but_not_on_bft() {
    assert!(holds_quorum(&mesh(GASPER, &[20, 10]), &[0]));
    assert!(!holds_quorum(&mesh(GASPER, &[19, 10]), &[0]));
    assert!(!holds_quorum(&bft(&[20, 10]), &[0]));
}

#[test]
fn any_voter_can_build_a_block_on_gasper_or_an_unknown_model() {
    for consensus in [GASPER, ConsensusModel::Unknown] {
        let net = mesh(consensus.for_blocks(), &[1, 9, 0]);
        assert!(holds_quorum(&net, &[0]), "{consensus:?}");
        assert!(!holds_quorum(&net, &[2]), "{consensus:?}");
    }
}

#[test]
fn a_network_without_voters_halts_and_tolerates_no_failure() {
    assert_analysis(&mesh(GASPER, &[0, 0]), &[], MustHalt, "no voting nodes");
    assert_eq!(
        fault_tolerance(&mesh(ConsensusModel::Unknown, &[0, 0]), &[0, 1]),
        Some(0)
    );
}

#[test]
fn picks_relative_to_the_quorum_need_a_known_model() {
    let net = mesh(ConsensusModel::Unknown, &[1; 4]);
    for choice in [Pick::F, Pick::FPlusOne] {
        assert_eq!(pick(&net, &[], &[0, 1], choice), Err(PickError::UnknownModel));
    }
}

#[test]
fn safety_ends_at_exactly_one_third() {
    assert!(tolerates_byzantine(&bft(&[10, 21]), &[0]));
    assert!(!tolerates_byzantine(&bft(&[10, 20]), &[0]));
    let text = evaluate(&bft(&[10, 20]), &[byzantine(&[0])]).explanation;
    assert!(text.contains("faulty power 10 is at least one third (10),"), "{text}");
}

#[test]
fn the_explanation_says_whether_double_signers_may_fork_the_chain() {
    for (validators, expected) in [
        (
            &[0][..],
            "; safety must hold: Byzantine power 10 of 40 is below one third",
        ),
        (
            &[0, 1],
            "; safety is not guaranteed: Byzantine power 20 of 40 is at least one third",
        ),
    ] {
        let net = NetworkModel {
            double_signers: [(4, 0), (5, 1)].into(),
            ..bft(&[10, 10, 10, 10, 0, 0])
        };
        let text = evaluate(&net, &[Effect::DoubleSigning(validators.iter().copied().collect())]).explanation;
        assert!(text.ends_with(expected), "{text}");
    }
}

#[test]
fn the_explanation_omits_effects_that_cost_no_votes() {
    let effects = [cut(&[(0, 1)]), some_down(2, 0)];
    assert_analysis(
        &bft(&[10, 0]),
        &effects,
        MustProgress,
        "10 of 10 voting power online (7 needed)",
    );
}

#[test]
fn the_expected_liveness_is_displayed_in_words() {
    let words = [MustHalt, Undetermined, MustProgress].map(|liveness| liveness.to_string());
    assert_eq!(words, ["must halt", "undetermined", "must make progress"]);
}

#[test]
fn a_large_mesh_stays_connected_down_to_its_last_node() {
    let net = mesh(ConsensusModel::LongestChain { depth: 1 }, &[1; 40]);
    assert_eq!(
        evaluate(&net, &[some_down(40, 20), some_down(40, 19)]).liveness,
        MustProgress
    );
}

#[test]
fn a_search_is_exhaustive_only_within_its_budget() {
    // The last node has a single link, so the bounds cannot show that the network stays connected.
    let mut net = bft(&[1; 90]);
    net.links.retain(|&(a, b)| b != 89 || a == 88);
    assert_eq!(evaluate(&net, &[some_down(40, 1)]).liveness, MustProgress);
    assert_eq!(evaluate(&net, &[some_down(90, 2)]).liveness, Undetermined);
    let order: Vec<_> = (0..88).collect();
    assert_eq!(pick(&net, &[], &order, Pick::FPlusOne).unwrap(), order[..30]);
}

#[test]
fn f_plus_one_skips_a_validator_whose_key_another_node_signs_with() {
    let net = NetworkModel {
        double_signers: [(4, 0)].into(),
        ..bft(&[10, 10, 10, 10, 0])
    };
    assert_eq!(
        pick(
            &net,
            &[Effect::DoubleSigning([0].into())],
            &[0, 1, 2, 3],
            Pick::FPlusOne
        )
        .unwrap(),
        [1, 2]
    );
}
