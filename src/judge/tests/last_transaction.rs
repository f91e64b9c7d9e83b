//! The chain must make a block after that of the last transaction.

use trialnet_model::record::TxEvent;

use super::debts::tx_plan;
use super::*;

/// Returns a network whose only step has sent a transaction, which the newest block holds. The chain then stands still.
fn after_last_tx(mut plan: Plan, is_commit_known: bool) -> Sim {
    plan.invariants.max_stall = Ms::secs(60);
    let mut sim = Sim::up(&plan);
    let record_tx = |sim: &mut Sim, event| {
        let id = "t".to_owned();
        sim.push(Record::Tx { id, event });
    };
    let node = names(&[0]).concat();
    sim.began(0);
    let accepted = TxEvent::Accepted {
        node: node.clone(),
        hash: "AB".to_owned(),
    };
    record_tx(&mut sim, accepted);
    sim.ended(0);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(BLOCK);
    sim.live = false;
    if is_commit_known {
        let height = sim.tip;
        record_tx(&mut sim, TxEvent::Committed { node, height, code: 0 });
    }
    // The wait for the commits may outlast `timeouts.settle`.
    sim.run(6000);
    assert!(sim.judge.view().is_settled(), "{}", sim.describe_unsettled());
    sim.push(Record::CommitsAwaited);
    sim
}

#[test]
fn a_chain_that_halts_at_the_last_transaction_has_not_recovered() {
    for is_commit_known in [true, false] {
        let mut sim = after_last_tx(tx_plan(), is_commit_known);
        sim.run(4000);
        assert!(!sim.judge.view().is_settled() && !sim.judge.is_settle_over());

        let mut halted = sim.clone();
        halted.run(2000);
        assert_eq!(halted.codes(), ["liveness/not-recovered"; 4]);
        sim.live = true;
        sim.run(BLOCK);
        assert!(sim.judge.view().is_settled());
        assert_passed(&sim.tear_down());
    }
}

#[test]
fn a_chain_that_mines_on_demand_owes_no_further_block() {
    let mut plan = tx_plan();
    plan.network.consensus = ConsensusModel::LongestChain { depth: 2 };
    plan.invariants.disabled.insert(Invariant::MaxStall);
    assert!(after_last_tx(plan, true).judge.view().is_settled());
}
