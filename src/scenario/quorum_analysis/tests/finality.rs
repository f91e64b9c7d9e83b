//! Tests of the analysis of a chain that builds blocks without a quorum.

use trialnet_model::Finality;

use super::*;

const HELD: FaultDuration = FaultDuration::UntilHealed;

fn gasper() -> PlanBuilder {
    let mut builder = four_validators();
    builder.0.network.consensus = ConsensusModel::Gasper { slots_per_epoch: 8 };
    builder
}

impl PlanBuilder {
    fn advances(self) -> Self {
        self.expect(Condition::Finality(Finality::Advances(1)), Window::Within(secs(60)))
    }

    fn stalls(self) -> Self {
        self.expect(Condition::Finality(Finality::Stalls), Window::For(secs(20)))
    }

    fn only_on(mut self, nodes: &[usize]) -> Self {
        if let Action::Expect(expect) = &mut self.last().action {
            expect.nodes = Some(names(nodes));
        }
        self
    }
}

#[test]
fn half_of_the_stake_builds_blocks_but_does_not_finalize() {
    let halves = || gasper().split("split", &[&[0, 1], &[2, 3]], HELD);
    halves()
        .progress(5, 30)
        .stalls()
        .heal(&["split"])
        .advances()
        .assert_accepted();
    halves().advances().assert_codes(&[(1, code::CONTRADICTION)]);
    halves().halt("split", 5).assert_codes(&[(1, code::CONTRADICTION)]);
    halves().progress(20, 15).assert_codes(&[(1, code::UNDETERMINED)]);
    let reason = &halves().step_results()[0].1;
    assert!(reason.ends_with("; finality stalls"), "{reason}");
}

#[test]
fn each_listed_node_is_analyzed_on_its_own_side() {
    let split = || gasper().split("split", &[&[0, 1, 2], &[3]], HELD);
    split().advances().stalls().only_on(&[3]).assert_accepted();
    split().stalls().assert_codes(&[(1, code::CONTRADICTION)]);
    split()
        .advances()
        .only_on(&[2, 3])
        .assert_codes(&[(1, code::CONTRADICTION)]);
}

#[test]
fn a_stall_may_outlast_a_fault_with_a_duration() {
    gasper()
        .kill("two", &[0, 1], for_secs(10))
        .stalls()
        .assert_codes(&[(1, code::UNDETERMINED)]);
}
