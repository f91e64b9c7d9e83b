//! `expect.throughput` and `expect.latency`.

use trialnet_model::record::load::Threshold::{Absolute, Percent};
use trialnet_model::record::load::{BlockResults, LoadCounts, LoadGoal};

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
    timed_out: u64,
    results: BlockResults,
    /// Whether each transaction that is looked up has succeeded.
    sample: &'static [bool],
}

const HEALTHY: Flow = Flow {
    accepted: 20,
    committed: Some(20),
    latency: 300,
    busy: 1,
    timed_out: 0,
    results: BlockResults {
        failed: 0,
        is_unknown: false,
        unmatched: 0,
    },
    sample: &[],
};
const HALVED: Flow = Flow {
    accepted: 10,
    committed: Some(10),
    ..HEALTHY
};

/// Returns the codes of the findings of a load that is healthy for `warm_up` blocks, and then checked under `flow`.
fn check(goal: LoadGoal, warm_up: usize, flow: Flow) -> Vec<String> {
    check_phases(goal, warm_up, &[(125, flow)])
}

/// Like [`check`], with several flows that each last a number of blocks.
fn check_phases(goal: LoadGoal, warm_up: usize, phases: &[(usize, Flow)]) -> Vec<String> {
    check_in(Window::For(Ms(2000)), goal, warm_up, phases)
}

/// Like [`check_phases`], in any window. A step that covers the whole load goes on for 30 s after the last flow.
fn check_in(window: Window, goal: LoadGoal, warm_up: usize, phases: &[(usize, Flow)]) -> Vec<String> {
    let (mut plan, id) = (plan(4), || "l".to_owned());
    let load = plan.with_load(100.0, &[0], 25_000);
    let step = plan.with_expect(Condition::Load { of: id().into(), goal }, None, window);
    let (mut sim, mut counts) = (Sim::up(&plan), LoadCounts::default());
    for (begins, phases) in [(load, &[(warm_up, HEALTHY)][..]), (step, phases)] {
        sim.began(begins);
        for flow in phases
            .iter()
            .flat_map(|(blocks, flow)| std::iter::repeat_n(flow, *blocks))
        {
            sim.run(BLOCK);
            counts.accepted += flow.accepted;
            counts.timed_out += flow.timed_out;
            counts.sent = counts.accepted + counts.timed_out;
            counts.busy = counts.busy + Ms(flow.busy);
            for &succeeded in flow.sample {
                sim.push(Record::LoadTxResult {
                    id: id().into(),
                    height: sim.tip,
                    accepted_height: sim.tip - 1,
                    succeeded,
                });
            }
            sim.push(Record::Load {
                id: id().into(),
                counts: counts.clone(),
            });
            if let Some(committed) = flow.committed {
                let latencies = std::iter::repeat_n(Ms(flow.latency), committed).collect();
                sim.push(Record::LoadBlock {
                    id: id().into(),
                    height: sim.tip,
                    age: Ms(0),
                    latencies,
                    waiting: Default::default(),
                    results: flow.results,
                });
            }
        }
    }
    sim.ended(load);
    if window == Window::Now || matches!(goal, LoadGoal::Committed(_)) {
        for _ in 0..30_000 / BLOCK {
            sim.run(BLOCK);
            sim.push(Record::LoadBlock {
                id: id().into(),
                height: sim.tip,
                age: Ms(0),
                latencies: Default::default(),
                waiting: Default::default(),
                results: HEALTHY.results,
            });
        }
    }
    sim.ended(step);
    sim.finish()
        .findings
        .into_iter()
        .map(|finding| finding.code.to_string())
        .collect()
}

#[test]
fn a_goal_without_a_window_covers_the_load_from_its_start() {
    let slow = Flow {
        latency: 900,
        ..HEALTHY
    };
    let lost = Flow {
        committed: Some(10),
        ..HEALTHY
    };
    let latency = |percent| LoadGoal::Latency(percent, Absolute(Ms(600)));
    for (goal, first, expected) in [
        (latency(95), HEALTHY, &[][..]),
        (latency(95), slow, &["expect/latency"]),
        (latency(80), slow, &[]),
        // A transaction that is never committed has missed every bound.
        (latency(95), lost, &["expect/latency"]),
        (LoadGoal::Throughput(Absolute(95.0)), HEALTHY, &[]),
        (LoadGoal::Throughput(Absolute(95.0)), lost, &["expect/throughput"]),
    ] {
        let codes = check_in(Window::Now, goal, 0, &[(25, first), (100, HEALTHY)]);
        assert_eq!(codes, expected, "{goal}");
    }
}

#[test]
fn the_committed_share_needs_proof_either_way() {
    let lost = Flow {
        committed: Some(10),
        ..HEALTHY
    };
    let unanswered = Flow {
        timed_out: 10,
        ..HALVED
    };
    for (percent, first, expected) in [
        (100.0, HEALTHY, &[][..]),
        (90.0, lost, &[]),
        (91.0, lost, &["expect/committed"]),
        (91.0, unanswered, &["evidence/not-evaluated"]),
    ] {
        let codes = check_in(
            Window::Within(Ms(5000)),
            LoadGoal::Committed(percent),
            0,
            &[(25, first), (100, HEALTHY)],
        );
        assert_eq!(codes, expected, "{percent}");
    }
    // Half of the load was never sent.
    let codes = check_in(
        Window::Within(Ms(5000)),
        LoadGoal::Committed(100.0),
        0,
        &[(125, HALVED)],
    );
    assert_eq!(codes, ["evidence/load-short"]);
}

#[test]
fn within_waits_for_a_period_that_meets_the_goal() {
    let check = |slow_blocks| {
        let phases = [(slow_blocks, HALVED), (100 - slow_blocks, HEALTHY)];
        check_in(Window::Within(Ms(6000)), THROUGHPUT, 10, &phases)
    };
    assert_eq!(check(15), [""; 0]);
    assert_eq!(check(40), ["expect/throughput"]);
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

const THROUGHPUT: LoadGoal = LoadGoal::Throughput(Absolute(85.0));
const LATENCY: LoadGoal = LoadGoal::Latency(95, Absolute(Ms(600)));
const STUCK: Flow = Flow {
    committed: Some(0),
    ..HEALTHY
};

fn without_results(sample: &'static [bool]) -> Flow {
    let mut flow = Flow { sample, ..HEALTHY };
    flow.results.is_unknown = true;
    flow
}

#[test]
fn failed_transactions_are_not_committed() {
    let mut flow = Flow {
        committed: Some(10),
        ..HEALTHY
    };
    flow.results.failed = 10;
    assert_eq!(check(THROUGHPUT, 10, flow), ["expect/throughput"]);
    assert_eq!(check(LATENCY, 10, flow), ["expect/latency"]);
}

#[test]
fn without_block_results_only_a_uniform_and_complete_sample_decides() {
    for (goal, code) in [(THROUGHPUT, "expect/throughput"), (LATENCY, "expect/latency")] {
        assert_eq!(check(goal, 10, without_results(&[true])), [""; 0]);
        assert_eq!(check(goal, 10, without_results(&[false])), [code]);
        assert_eq!(
            check(goal, 10, without_results(&[true, false])),
            ["evidence/not-evaluated"]
        );
        let interrupted = [(3, without_results(&[true])), (122, without_results(&[]))];
        assert_eq!(check_phases(goal, 10, &interrupted), ["evidence/not-evaluated"]);
    }
}

#[test]
fn the_time_before_a_late_first_commit_counts() {
    assert_eq!(
        check_phases(THROUGHPUT, 0, &[(4, STUCK), (121, HEALTHY)]),
        ["expect/throughput"]
    );
}

#[test]
fn a_transaction_whose_request_timed_out_may_be_in_a_block() {
    let mut flow = Flow {
        timed_out: 10,
        ..HALVED
    };
    assert_eq!(check(THROUGHPUT, 10, flow), ["expect/throughput"]);
    flow.results.unmatched = 10;
    assert_eq!(check(THROUGHPUT, 10, flow), ["evidence/not-evaluated"]);
}

#[test]
fn without_lookups_a_load_is_judged_by_its_blocks() {
    let codes = |flow| check_phases(LoadGoal::Throughput(Absolute(0.0)), 0, &[(130, flow)]);
    let mut failing = STUCK;
    failing.results.failed = 20;
    assert_eq!(codes(HEALTHY), [""; 0]);
    assert_eq!(codes(STUCK), ["expect/load"]);
    assert_eq!(codes(failing), ["expect/load"]);
    assert_eq!(codes(without_results(&[])), ["evidence/not-evaluated"]);
    assert_eq!(
        codes(Flow {
            accepted: 0,
            timed_out: 20,
            ..STUCK
        }),
        ["evidence/not-evaluated"]
    );
}
