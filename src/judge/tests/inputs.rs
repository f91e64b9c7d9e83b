//! Generated loads, and nodes that differ.

use trialnet_model::plan::inputs::{Difference, Generation};
use trialnet_model::record::input::InputEvent;

use super::*;

/// Returns a network in which `validator-3` gets reads, during a generated load.
fn with_inputs(generation: Generation) -> Sim {
    let mut plan = plan(4);
    let step = plan.with_load(1.0, &[0], 1000);
    let Action::Load(load) = &mut plan.steps[step].action else {
        unreachable!("the step is a load")
    };
    load.generation = Some(generation);
    load.id = "inputs".into();
    plan.network.differences = [Difference::Reads].into();
    plan.network.nodes[3].group = Difference::Reads.group().into();
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim
}

fn record(sim: &mut Sim, i: usize, event: InputEvent) {
    let node = names(&[i]).remove(0);
    sim.push(Record::Input { node, event });
}

fn answer_reads(sim: &mut Sim, count: u64) {
    let subjects = vec!["Balance(fees)".to_owned()];
    record(sim, 3, InputEvent::Reads { count, subjects });
}

#[test]
fn a_pass_needs_a_successful_transaction_and_an_answered_read() {
    for (error, reads, verdict) in [
        (None, 5, Verdict::Passed),
        (Some("unauthorized"), 5, Verdict::Inconclusive),
        (None, 0, Verdict::Inconclusive),
    ] {
        let mut sim = with_inputs(Generation::Random);
        let (kind, error) = ("MsgSend".to_owned(), error.map(str::to_owned));
        record(&mut sim, 0, InputEvent::Result { kind, error });
        answer_reads(&mut sim, reads);
        sim.run(1000);
        sim.ended(0);
        assert_eq!(sim.finish().verdict, verdict);
    }
}

#[test]
fn a_replay_must_be_complete_even_if_a_transaction_has_succeeded() {
    let (kind, error) = ("MsgSend".to_owned(), None);
    for (event, verdict) in [
        (InputEvent::Replayed("inputs".into()), Verdict::Passed),
        (InputEvent::Result { kind, error }, Verdict::Inconclusive),
    ] {
        let mut sim = with_inputs(Generation::Replay(Vec::new()));
        record(&mut sim, 0, event);
        answer_reads(&mut sim, 5);
        sim.run(1000);
        sim.ended(0);
        assert_eq!(sim.finish().verdict, verdict);
    }
}

#[test]
fn a_divergence_names_the_block_and_the_difference() {
    let mut sim = with_inputs(Generation::Random);
    answer_reads(&mut sim, 5);
    sim.states = false;
    sim.run(BLOCK);
    let height = sim.tip;
    for i in 0..4 {
        sim.state(i, height, if i == 3 { "wrong" } else { "right" });
    }
    let txs = vec!["ABCDEF0123".to_owned()];
    record(&mut sim, 0, InputEvent::DisputedBlock { height, txs });
    let diagnosis = sim.tear_down().findings.remove(0).diagnosis;
    let block = format!("block {height} has 1 transaction: ABCDEF01");
    assert_eq!(
        diagnosis,
        [&block, "it differs by 5 reads", "the last reads were Balance(fees)"]
    );
}

#[test]
fn a_replay_of_the_chain_may_take_longer_than_a_late_start() {
    for (differences, codes) in [(vec![Difference::Replay], vec![]), (vec![], vec!["liveness/lag"])] {
        let mut plan = plan(5);
        plan.network.differences = differences.into_iter().collect();
        plan.network.nodes[4].group = Difference::Replay.group().into();
        plan.network.nodes[4].start = Start::Manual;
        let start = plan.step(None, Action::Start { nodes: names(&[4]) });
        let mut sim = Sim::up(&plan);
        sim.run(20 * BLOCK);
        sim.began(start);
        sim.started(4, 1);
        sim.ended(start);
        sim.mode[4] = Mode::Unpolled;
        for height in 1..=3 * plan.timeouts.settle.0 / BLOCK {
            sim.run(BLOCK);
            sim.sample(4, height);
        }
        assert_eq!(sim.codes(), codes);
    }
}
