//! Transactions after a power loss, and failures of trialnet's own file system.

use super::*;

fn recheck(sim: &mut Sim, lost: &[u64], unanswered: u64) {
    let lost = lost.iter().map(|height| ("ABCD".to_owned(), *height)).collect();
    sim.push(Record::CommitsRechecked {
        id: "load".into(),
        node: names(&[2]).concat().into(),
        confirmed: 5,
        lost,
        pruned: 0,
        unanswered,
    });
}

#[test]
fn a_lost_transaction_is_named_unless_a_step_wiped_it() {
    let mut sim = Sim::up(&plan(4));
    recheck(&mut sim, &[3], 0);
    let report = sim.finish();
    assert!(
        assert_only_finding(&report, "safety/tx-lost", Class::SafetyViolated, Some(2))
            .expected
            .contains("ABCD")
    );

    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[2], FaultDuration::UntilHealed);
    plan.fault_mut(kill).wipe = true;
    let mut sim = Sim::up(&plan);
    recheck(&mut sim, &[], 0);
    sim.kill(kill, 2);
    sim.node(2, NodeEvent::Wiped);
    sim.restart("k", 2);
    recheck(&mut sim, &[3], 0);
    assert_eq!(sim.summaries(), []);
    sim.run(10_000);
    recheck(&mut sim, &[3, 12], 0);
    assert_eq!(summarize(&sim.findings), ["SafetyViolated safety/tx-lost of 2 at 12"]);
}

#[test]
fn transactions_that_cannot_be_looked_up_again_do_not_pass() {
    let mut sim = Sim::up(&plan(4));
    sim.push(Record::Phase(Phase::Settling));
    recheck(&mut sim, &[], 1);
    assert_only_finding(&sim.finish(), "evidence/not-evaluated", Class::Inconclusive, Some(2));
}

#[test]
fn a_lost_file_system_explains_an_exit_and_is_normal_during_the_teardown() {
    let lost = || infra_record("infra/disk-lost", Some(1), "the node agent has exited");
    let mut sim = Sim::up(&plan(4));
    sim.push(lost());
    sim.exited(1, false);
    assert_only_finding(&sim.tear_down(), "infra/disk-lost", Class::Infrastructure, Some(1));

    let mut sim = Sim::up(&plan(4));
    sim.finish();
    sim.push(lost());
    assert_passed(&sim.report());
}
