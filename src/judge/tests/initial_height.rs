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
fn heights_that_were_not_compared_are_still_missing() {
    for declared in [true, false] {
        let mut sim = started(&mut plan(4), declared, 4);
        sim.tip += 3;
        sim.height.fill(sim.tip);
        sim.run(2000);
        let report = sim.finish();
        let finding = assert_only_finding(&report, "evidence/coverage", Class::Inconclusive, None);
        assert_eq!(finding.height, Some(FIRST + 2));
        assert_eq!((report.coverage.compared, report.coverage.total), (12, 15));
    }
}

#[test]
fn a_node_without_a_block_lags_by_the_blocks_that_exist() {
    for declared in [true, false] {
        let mut sim = started(&mut plan(4), declared, 3);
        assert_eq!(sim.judge.blocks_behind(sim.judge.quorum_height(), 0), 2);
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
