//! `expect.throughput` and `expect.latency`.

use trialnet_model::load::Threshold::{Absolute, Percent};
use trialnet_model::load::{LoadCounts, LoadGoal};

use super::*;

/// What happens to the 20 transactions that are due in each block time.
#[derive(Clone, Copy)]
struct Flow {
    accepted: u64,
    /// `None` if the block is not read.
    committed: Option<usize>,
    latency: u64,
    /// The milliseconds for which trialnet is busy.
    busy: u64,
}

const HEALTHY: Flow = Flow {
    accepted: 20,
    committed: Some(20),
    latency: 300,
    busy: 1,
};
const HALVED: Flow = Flow {
    accepted: 10,
    committed: Some(10),
    ..HEALTHY
};

/// Returns the codes of the findings of a load that is healthy for `warm_up` blocks, and then checked under `flow`.
fn check(goal: LoadGoal, warm_up: usize, flow: Flow) -> Vec<String> {
    let (mut plan, id) = (plan(4), || "l".to_owned());
    let load = plan.with_load(100.0, &[0], 25_000);
    let step = plan.with_expect(Condition::Load { of: id(), goal }, None, Window::For(Ms(2000)));
    let (mut sim, mut counts) = (Sim::up(&plan), LoadCounts::default());
    for (begins, blocks, flow) in [(load, warm_up, HEALTHY), (step, 125, flow)] {
        sim.began(begins);
        for _ in 0..blocks {
            sim.run(BLOCK);
            counts.accepted += flow.accepted;
            (counts.sent, counts.busy) = (counts.accepted, counts.busy + Ms(flow.busy));
            sim.push(Record::Load {
                id: id(),
                counts: counts.clone(),
            });
            if let Some(committed) = flow.committed {
                let latencies = std::iter::repeat_n(Ms(flow.latency), committed).collect();
                sim.push(Record::LoadBlock {
                    id: id(),
                    height: sim.tip,
                    age: Ms(0),
                    latencies,
                    waiting: Default::default(),
                });
            }
        }
    }
    sim.ended(step);
    sim.ended(load);
    sim.finish().findings.into_iter().map(|finding| finding.code).collect()
}

#[test]
fn throughput_is_compared_with_a_rate_or_a_baseline() {
    for threshold in [Absolute, Percent] {
        assert_eq!(check(LoadGoal::Throughput(threshold(50.0)), 10, HALVED), [""; 0]);
        assert_eq!(
            check(LoadGoal::Throughput(threshold(51.0)), 10, HALVED),
            ["expect/throughput"]
        );
    }
}

#[test]
fn latency_is_compared_with_a_duration_or_a_baseline() {
    for threshold in [Absolute(Ms(600)), Percent(200.0)] {
        let goal = LoadGoal::Latency(95, threshold);
        assert_eq!(
            check(
                goal,
                10,
                Flow {
                    latency: 600,
                    ..HEALTHY
                }
            ),
            [""; 0]
        );
        assert_eq!(
            check(
                goal,
                10,
                Flow {
                    latency: 620,
                    ..HEALTHY
                }
            ),
            ["expect/latency"]
        );
        assert_eq!(check(goal, 10, HALVED), ["evidence/load-short"]);
    }
}

#[test]
fn the_chain_is_not_judged_on_a_load_that_trialnet_limited() {
    for goal in [
        LoadGoal::Throughput(Absolute(80.0)),
        LoadGoal::Latency(95, Absolute(Ms(600))),
    ] {
        assert_eq!(check(goal, 10, Flow { busy: 190, ..HALVED }), ["evidence/load-short"]);
    }
}

#[test]
fn unread_blocks_and_a_missing_baseline_are_inconclusive() {
    let goal = LoadGoal::Throughput(Percent(50.0));
    assert_eq!(
        check(
            goal,
            10,
            Flow {
                committed: None,
                ..HEALTHY
            }
        ),
        ["evidence/not-evaluated"]
    );
    assert_eq!(check(goal, 3, HEALTHY), ["evidence/not-evaluated"]);
}
