//! `max-stall` on a chain that makes no empty blocks.

use trialnet_model::definition::Definition;
use trialnet_model::record::TxEvent;

use super::*;

/// Longer than `max_stall`, in milliseconds.
const LONG: u64 = 60_000;

/// Returns a network of `plan` that has been idle for long.
fn idle(mut plan: Plan) -> Sim {
    plan.network.adapter_definition = Some(Box::new(Definition {
        blocks_need_txs: true,
        ..Definition::default()
    }));
    let mut sim = Sim::up(&plan);
    sim.live = false;
    sim.run(LONG);
    assert!(sim.findings.is_empty(), "{:?}", sim.findings);
    assert!(!sim.judge.view().needs_block_requests(true));
    sim
}

fn accept_tx(sim: &mut Sim) {
    let event = TxEvent::Accepted {
        node: "validator-0".to_owned(),
        hash: "AB".to_owned(),
    };
    sim.push(Record::Tx {
        id: "t".to_owned(),
        event,
    });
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
