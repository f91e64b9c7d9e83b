//! `max-stall` and `max-finality-stall` on a chain that makes no empty blocks.

use trialnet_model::definition::Definition;
use trialnet_model::record::TxEvent;

use super::*;

/// Longer than `max_stall`, in milliseconds.
const LONG: u64 = 60_000;

fn without_empty_blocks(mut plan: Plan) -> Plan {
    plan.network.adapter_definition = Some(Box::new(Definition {
        blocks_need_txs: true,
        ..Definition::default()
    }));
    plan
}

/// Returns a network of `plan` that has been idle for long.
fn idle(plan: Plan) -> Sim {
    let plan = without_empty_blocks(plan);
    let mut sim = Sim::up(&plan);
    sim.live = false;
    sim.run(LONG);
    assert!(sim.findings.is_empty(), "{:?}", sim.findings);
    assert!(!sim.judge.view().needs_block_requests(true));
    sim
}

fn accept_tx(sim: &mut Sim) {
    let event = TxEvent::Accepted {
        node: "validator-0".into(),
        hash: "AB".to_owned(),
    };
    sim.push(Record::Tx { id: "t".into(), event });
}

fn has_stalled(sim: &Sim) -> bool {
    sim.findings.iter().any(|finding| finding.code == "liveness/stall")
}

#[test]
fn an_idle_chain_passes_if_it_grows_at_the_end() {
    let mut sim = idle(plan(4));
    sim.live = true;
    assert_passed(&sim.finish());
}

#[test]
fn an_idle_chain_that_cannot_grow_at_the_end_does_not_pass() {
    let mut sim = idle(plan(4));
    sim.push(Record::Phase(Phase::Settling));
    assert!(sim.judge.view().needs_block_requests(true));
    sim.run(LONG);
    assert_ne!(sim.tear_down().verdict, Verdict::Passed);
}

#[test]
fn a_stall_counts_from_an_accepted_transaction() {
    for makes_block in [true, false] {
        let mut sim = idle(plan(4));
        accept_tx(&mut sim);
        assert!(
            !sim.judge.view().needs_block_requests(true),
            "the transaction must suffice"
        );
        sim.run(sim.plan.invariants.max_stall.0 / 2);
        assert!(!has_stalled(&sim));
        sim.live = makes_block;
        sim.run(BLOCK);
        sim.live = false;
        sim.run(LONG);
        assert_eq!(has_stalled(&sim), !makes_block);
    }
}

#[test]
fn a_fault_needs_blocks() {
    let mut plan = plan(4);
    let step = plan.with_delay("slow", 10);
    let mut sim = idle(plan);
    sim.inject(step);
    assert!(sim.judge.view().needs_block_requests(true));
    sim.run(LONG);
    assert!(has_stalled(&sim));
}

#[test]
fn only_an_expectation_that_waits_for_blocks_needs_them() {
    for (condition, needs_blocks) in [
        (Condition::Progress { blocks: 3 }, true),
        (Condition::Height(at_least(100)), true),
        (Condition::Height(at_most(100)), false),
    ] {
        let mut plan = plan(4);
        let step = plan.with_expect(condition, None, Window::Within(Ms(LONG)));
        let mut sim = idle(plan);
        sim.began(step);
        assert_eq!(sim.judge.view().needs_block_requests(true), needs_blocks);
    }
}

#[test]
fn a_stall_that_begins_during_a_step_still_counts_after_it() {
    for recovers in [true, false] {
        let mut plan = plan(4);
        let step = plan.with_expect(Condition::Progress { blocks: 1 }, None, Window::Within(Ms(LONG)));
        let mut sim = idle(plan);
        sim.began(step);
        sim.live = true;
        sim.run(3 * BLOCK);
        sim.live = false;
        sim.ended(step);
        sim.run(BLOCK);
        assert!(sim.judge.view().needs_block_requests(true));
        sim.live = recovers;
        sim.run(2 * BLOCK);
        sim.live = false;
        sim.run(LONG);
        assert_eq!(has_stalled(&sim), !recovers);
    }
}

/// Makes one block after each `pause`, and finalizes all but the last two if `finalizes` is set.
fn make_blocks(sim: &mut Sim, blocks: u64, pause: u64, finalizes: bool) {
    for _ in 0..blocks {
        sim.live = false;
        sim.run(pause);
        sim.live = true;
        if finalizes {
            sim.finalized = Some(sim.tip - 1);
        }
        sim.run(BLOCK);
    }
}

#[test]
fn an_interval_between_empty_blocks_is_a_deadline() {
    // Trialnet cannot send transactions to every chain.
    for mut plan in [without_empty_blocks(plan(4)), plan(4)] {
        plan.network.empty_block_interval = Some(Ms::secs(10));
        for (pause, is_stall) in [(12_000, false), (15_000, true)] {
            let mut sim = Sim::up(&plan);
            make_blocks(&mut sim, 3, pause, false);
            assert_eq!(has_stalled(&sim), is_stall, "{pause}");
        }
    }
}

#[test]
fn a_transaction_does_not_wait_for_the_interval() {
    let mut plan = plan(4);
    plan.network.empty_block_interval = Some(Ms(2 * LONG));
    let mut sim = idle(plan);
    accept_tx(&mut sim);
    sim.run(5000);
    assert!(has_stalled(&sim));
}

#[test]
fn a_chain_owes_finality_only_for_the_time_in_which_it_makes_blocks() {
    let mut plan = without_empty_blocks(plan(4));
    plan.invariants.max_finality_stall = Some(Ms::secs(6));
    for (blocks, pause, finalizes, is_failure) in [
        (1, LONG, false, false),
        (5, 10_000, false, false),
        (40, 2000, true, false),
        (40, 2000, false, true),
        (40, 0, false, true),
    ] {
        let mut sim = Sim::begin(&plan);
        sim.finalized = Some(1);
        sim.ready();
        make_blocks(&mut sim, blocks, pause, finalizes);
        let has_failed = sim.findings.iter().any(|finding| finding.code == "liveness/finality");
        assert_eq!(has_failed, is_failure, "{blocks} blocks, {pause} ms apart");
    }
}
