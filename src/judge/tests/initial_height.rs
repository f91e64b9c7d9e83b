//! Chains whose first block is not at height 1, whether or not the plan has that height.

use super::*;

const FIRST: u64 = 5_200_791;

/// Returns a ready network. Only the nodes in `following` have blocks.
fn started(plan: &mut Plan, declared: bool, following: usize) -> Sim {
    plan.network.initial_height = declared.then_some(FIRST);
    let mut sim = Sim::begin(plan);
    sim.tip = FIRST - 1;
    sim.height[..following].fill(FIRST - 1);
    sim.mode[following..].fill(Mode::Stalled);
    sim.ready();
    sim
}

#[test]
fn coverage_starts_at_the_first_block() {
    for declared in [true, false] {
        let mut sim = started(&mut plan(4), declared, 4);
        sim.run(2000);
        let report = sim.finish();
        assert_passed(&report);
        assert_eq!(report.coverage.total, 12);
    }
}

#[test]
fn the_audit_reads_the_heights_that_the_observer_missed() {
    for declared in [true, false] {
        let mut sim = started(&mut plan(4), declared, 4);
        sim.tip += 3;
        sim.height.fill(sim.tip);
        sim.run(2000);
        let report = sim.finish();
        assert_passed(&report);
        assert_eq!((report.coverage.compared, report.coverage.total), (15, 15));
    }
}

#[test]
fn a_node_without_a_block_lags_by_the_blocks_that_exist() {
    for declared in [true, false] {
        let mut sim = started(&mut plan(4), declared, 3);
        let view = sim.judge.view();
        assert_eq!(view.chain.blocks_behind(&view.run, view.quorum_height(), 0), 2);
        sim.run(6000);
        let lag = sim
            .findings
            .iter()
            .find(|finding| finding.code == "liveness/lag")
            .unwrap();
        let behind: u64 = lag.observed.split(' ').next().unwrap().parse().unwrap();
        assert!(behind < 40, "{lag:?}");
    }
}

#[test]
fn a_network_with_a_large_genesis_is_ready_once_every_node_has_the_second_block() {
    let mut plan = plan(4);
    plan.network.initial_height = Some(FIRST);
    plan.network.overrides.genesis_source = Some(trialnet_model::plan::overrides::GenesisSource {
        path: "/export.json".into(),
        size: 1 << 30,
    });
    let mut sim = Sim::begin(&plan);
    for (i, height) in [FIRST + 1, FIRST + 1, FIRST + 1, FIRST].into_iter().enumerate() {
        sim.sample(i, height);
    }
    assert!(sim.judge.view().waiting_for_ready().unwrap().contains("second block"));
    sim.at += BLOCK;
    sim.sample(3, FIRST + 1);
    assert!(sim.judge.view().is_ready());
}

#[test]
fn a_header_at_height_zero_is_not_the_first_block() {
    let mut sim = started(&mut plan(4), false, 3);
    sim.headers(3, 0, 0);
    let view = sim.judge.view();
    assert_eq!(view.chain.blocks_behind(&view.run, FIRST + 1, 0), 2);
}
