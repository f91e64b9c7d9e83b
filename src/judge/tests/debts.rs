//! An accepted transaction is owed a commit.

use trialnet_model::record::tx::UncommittedTx;

use super::load_rates::{LoadSim, accepted, failed, load_plan};
use super::*;
use crate::Debt;

/// Returns a transaction that node 0 accepts now.
fn accept(sim: &Sim) -> UncommittedTx {
    UncommittedTx {
        hash: "AB".to_owned(),
        node: names(&[0]).concat().into(),
        accepted: Ms(sim.at),
        height: sim.tip,
        error: None,
    }
}

pub(super) fn tx_plan() -> Plan {
    let mut plan = plan(4);
    let tx = Tx {
        id: "t".into(),
        body: TxBody::Raw("a=1".to_owned()),
        node: names(&[0]).concat().into(),
        fails: None,
        from: None,
    };
    plan.step(Some("t"), Action::Tx(tx));
    plan
}

fn record_uncommitted(sim: &mut Sim, id: &str, tx: UncommittedTx) {
    let id = id.to_owned();
    sim.push(Record::Uncommitted {
        id: id.into(),
        txs: vec![tx],
    });
}

/// Records that the latest block holds a tracked transaction of the load, which has waited for this many blocks.
fn record_wait(sim: &mut Sim, blocks: u64) {
    sim.push(Record::LoadTxResult {
        id: "l".into(),
        height: sim.tip,
        accepted_height: sim.tip - blocks,
        succeeded: true,
    });
}

#[test]
fn a_transaction_is_overdue_after_ten_final_blocks_and_the_time_to_settle() {
    for (time, finalized, debt) in [
        (4800, None, Debt::Open),
        (5000, None, Debt::Overdue),
        (5000, Some(11), Debt::Open),
    ] {
        let mut sim = Sim::up(&tx_plan());
        sim.finalized = finalized;
        let tx = accept(&sim);
        sim.run(time);
        assert_eq!(sim.judge.debt(&"t".into(), &tx), debt, "{time} {finalized:?}");
    }
}

#[test]
fn only_an_answer_shows_that_a_transaction_is_missing() {
    for (error, verdict) in [
        (None, Verdict::ExpectationFailed),
        (Some("timeout"), Verdict::Inconclusive),
    ] {
        let mut sim = Sim::up(&tx_plan());
        sim.began(0);
        let mut tx = accept(&sim);
        sim.ended(0);
        sim.run(6000);
        tx.error = error.map(str::to_owned);
        record_uncommitted(&mut sim, "t", tx);
        assert_eq!(sim.finish().verdict, verdict);
    }
}

#[test]
fn only_a_timely_fault_on_the_accepting_node_waives_the_debt() {
    // The kill begins `delay` milliseconds after the acceptance.
    for (target, delay, consensus, debt) in [
        (0, 200, ConsensusModel::Bft, Debt::Fault),
        (0, 4000, ConsensusModel::Bft, Debt::Overdue),
        (1, 200, ConsensusModel::Bft, Debt::Overdue),
        (1, 200, ConsensusModel::Raft, Debt::Fault),
    ] {
        let mut plan = tx_plan();
        plan.network.consensus = consensus;
        let kill = plan.with_fault("k", sample::KILL, &[target], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        let tx = accept(&sim);
        sim.run(delay);
        sim.kill(kill, target);
        sim.restart("k", target);
        sim.run(6000);
        assert_eq!(sim.judge.debt(&"t".into(), &tx), debt, "{target} {delay} {consensus:?}");

        let later = accept(&sim);
        sim.run(6000);
        assert_eq!(sim.judge.debt(&"t".into(), &later), Debt::Overdue);
    }
}

#[test]
fn behind_a_service_a_fault_on_any_node_may_lose_a_transaction() {
    for (service, debt) in [(None, Debt::Overdue), (Some("rpc"), Debt::Fault)] {
        let mut plan = load_plan();
        let Action::Load(load) = &mut plan.steps[0].action else {
            panic!("the first step is a load");
        };
        load.service = service.map(|name| trialnet_model::plan::clients::KubeService {
            name: name.to_owned(),
            port: None,
        });
        let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        let tx = accept(&sim);
        sim.run(200);
        sim.kill(kill, 1);
        sim.restart("k", 1);
        sim.run(6000);
        assert_eq!(sim.judge.debt(&"l".into(), &tx), debt, "{service:?}");
    }
}

#[test]
fn a_fault_waives_no_transaction_that_is_already_overdue() {
    let mut plan = tx_plan();
    plan.invariants.max_stall = Ms::secs(30);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    let tx = accept(&sim);
    sim.run(plan.timeouts.settle.0 + BLOCK);
    sim.kill(kill, 0);
    sim.restart("k", 0);
    assert_eq!(sim.judge.debt(&"t".into(), &tx), Debt::Overdue);
}

#[test]
fn a_loss_is_a_measurement_only_while_the_chain_is_busy() {
    // The load ends at 10 s, and the blocks hold its transactions until `busy_until`.
    for (busy_until, lost_at, debt) in [
        (10_000, 5000, Debt::Overload),
        (10_000, 10_000, Debt::Overload),
        (2000, 6000, Debt::Overdue),
        // The chain works off a backlog.
        (16_000, 9000, Debt::Overload),
        // These follow the load.
        (10_000, 14_000, Debt::Overdue),
    ] {
        let mut load = LoadSim::begin(&load_plan());
        let mut tx = accept(&load.sim);
        for time in (BLOCK..=20_000).step_by(BLOCK as usize) {
            load.blocks_until(time, usize::from(time <= busy_until), failed(0));
            if time <= busy_until {
                record_wait(&mut load.sim, if time < 1000 { 1 } else { 4 });
            }
            if time <= 10_000 {
                load.totals(accepted(time / 10));
            }
            if time == lost_at {
                tx = accept(&load.sim);
            }
        }
        assert_eq!(load.sim.judge.debt(&"l".into(), &tx), debt, "{busy_until} {lost_at}");
    }
}

#[test]
fn a_busy_chain_is_overloaded_only_while_transactions_wait_longer_than_usual() {
    // Every block holds a transaction. Those in this period wait longer, and one is lost at 8 s.
    for (usual, longer, period, debt) in [
        (1, 1, 0..0, Debt::Overdue),
        (1, 3, 2000..12_000, Debt::Overdue),
        (1, 4, 2000..12_000, Debt::Overload),
        (1, 4, 2000..4000, Debt::Overdue),
        // This chain takes long for every transaction.
        (5, 7, 2000..12_000, Debt::Overdue),
        (5, 8, 2000..12_000, Debt::Overload),
    ] {
        let mut load = LoadSim::begin(&load_plan());
        load.at(1000);
        let mut tx = accept(&load.sim);
        for time in (1200..=12_000).step_by(BLOCK as usize) {
            load.blocks_until(time, 1, failed(0)).totals(accepted(time / 10));
            record_wait(&mut load.sim, if period.contains(&time) { longer } else { usual });
            if time == 8000 {
                tx = accept(&load.sim);
            }
        }
        load.at(14_000);
        assert_eq!(
            load.sim.judge.debt(&"l".into(), &tx),
            debt,
            "{usual} {longer} {period:?}"
        );
    }
}

#[test]
fn blocks_that_had_room_show_no_overload() {
    for (largest, debt) in [(4, Debt::Overload), (5, Debt::Overload), (8, Debt::Overdue)] {
        let mut load = LoadSim::begin(&load_plan());
        load.blocks_until(1000, 4, failed(0));
        record_wait(&mut load.sim, 1);
        load.blocks_until(1200, largest, failed(0));
        let tx = accept(&load.sim);
        for time in (1400..=12_000).step_by(BLOCK as usize) {
            load.blocks_until(time, 4, failed(0)).totals(accepted(time / 10));
            record_wait(&mut load.sim, 4);
        }
        load.at(14_000);
        assert_eq!(load.sim.judge.debt(&"l".into(), &tx), debt, "{largest}");
    }
}

#[test]
fn blocks_that_were_observed_late_are_no_wait() {
    let mut load = LoadSim::begin(&load_plan());
    load.blocks_until(2000, 1, failed(0));
    record_wait(&mut load.sim, 1);
    let tx = accept(&load.sim);
    load.sim.tip += 5;
    load.blocks_until(2200, 1, failed(0));
    record_wait(&mut load.sim, 6);
    load.blocks_until(8000, 1, failed(0)).totals(accepted(800));
    assert_eq!(load.sim.judge.debt(&"l".into(), &tx), Debt::Overdue);
}

#[test]
fn the_waiver_of_an_overload_gives_the_share_that_was_lost() {
    let mut load = LoadSim::begin(&load_plan());
    load.blocks_until(2000, 10, failed(0));
    record_wait(&mut load.sim, 1);
    record_wait(&mut load.sim, 5);
    let tx = accept(&load.sim);
    load.blocks_until(4000, 10, failed(0)).totals(accepted(400));
    for _ in 0..8 {
        load.sim.push(Record::Followed { id: "l".into() });
    }
    load.at(8000);
    record_uncommitted(&mut load.sim, "l", tx);
    let report = load.sim.report();
    let check = report.checks.iter().find(|check| check.name == "commits").unwrap();
    assert_eq!(check.obligations[0].state, ObligationState::Waived);
    assert_eq!(
        check.obligations[0].reason,
        "13 % of \"l\" was not committed (1 of 8 tracked transactions), under overload"
    );
}

#[test]
fn a_load_behind_the_backlog_of_another_one_has_no_result() {
    let mut plan = load_plan();
    let Action::Load(first) = plan.steps[0].action.clone() else {
        unreachable!()
    };
    let id = "late".to_owned();
    plan.step(Some("late"), Action::Load(Load { id: id.into(), ..first }));
    for (backlog_until, expected) in [(12_000, "evidence/not-evaluated"), (8000, "expect/load")] {
        let mut load = LoadSim::begin(&plan);
        load.sim.began(1);
        load.sim.push(Record::Followed { id: "late".into() });
        load.blocks_until(4000, 10, failed(0));
        load.sim.push(Record::Phase(Phase::Settling));
        load.blocks_until(backlog_until, 10, failed(0)).at(12_000);
        load.sim.push(Record::Phase(Phase::TearingDown));
        let of_late = load.sim.findings.iter().filter(|finding| finding.step == Some(1));
        assert_eq!(Vec::from_iter(of_late.map(|finding| finding.code.as_str())), [expected]);
    }
}
