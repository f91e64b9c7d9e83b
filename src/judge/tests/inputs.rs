//! Generated loads, and nodes that differ.

use trialnet_model::plan::inputs::{Difference, Generation};
use trialnet_model::record::input::InputEvent;

use super::*;

/// Returns a network in which `validator-3` gets reads, during a generated load.
fn with_inputs() -> Sim {
    let mut plan = plan(4);
    let step = plan.with_load(1.0, &[0], 1000);
    let Action::Load(load) = &mut plan.steps[step].action else {
        unreachable!("the step is a load")
    };
    load.generation = Some(Generation::Random);
    plan.network.differences = [Difference::Reads].into();
    plan.network.nodes[3].group = Difference::Reads.group().to_owned();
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
        let mut sim = with_inputs();
        let (kind, error) = ("MsgSend".to_owned(), error.map(str::to_owned));
        record(&mut sim, 0, InputEvent::Result { kind, error });
        answer_reads(&mut sim, reads);
        sim.run(1000);
        sim.ended(0);
        assert_eq!(sim.finish().verdict, verdict);
    }
}

#[test]
fn a_divergence_names_the_block_and_the_difference() {
    let mut sim = with_inputs();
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
