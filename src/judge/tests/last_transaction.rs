//! The chain must make a block after that of the last transaction.

use trialnet_model::record::TxEvent;

use super::debts::tx_plan;
use super::*;

/// Returns a network whose only step has sent a transaction, and whose chain has then made two blocks and
/// stands still. `height` is that of the commit, relative to the step; `None` if it is unknown.
fn after_last_tx(mut plan: Plan, height: Option<u64>) -> Sim {
    plan.invariants.max_stall = Ms::secs(60);
    let mut sim = Sim::up(&plan);
    let record_tx = |sim: &mut Sim, event| {
        let id = "t".to_owned();
        sim.push(Record::Tx { id: id.into(), event });
    };
    let node = names(&[0]).concat();
    sim.began(0);
    let accepted = TxEvent::Accepted {
        node: node.clone().into(),
        hash: "AB".to_owned(),
    };
    record_tx(&mut sim, accepted);
    sim.ended(0);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(2 * BLOCK);
    sim.live = false;
    if let Some(height) = height {
        let height = sim.tip - 2 + height;
        record_tx(
            &mut sim,
            TxEvent::Committed {
                node: node.into(),
                height,
                code: 0,
            },
        );
    }
    // The wait for the commits may outlast `timeouts.settle`.
    sim.run(6000);
    assert!(sim.judge.view().is_settled(), "{}", sim.describe_unsettled());
    sim.push(Record::CommitsAwaited);
    sim
}

#[test]
fn a_chain_that_halts_at_the_last_transaction_has_not_recovered() {
    for height in [Some(1), Some(2), None] {
        let mut sim = after_last_tx(tx_plan(), height);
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
    assert!(after_last_tx(plan, Some(2)).judge.view().is_settled());
}
