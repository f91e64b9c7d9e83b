//! When a load and the expectations on it are decided, and how the results are described.

use std::assert_matches;

use trialnet_model::definition::query::BuiltinClient;
use trialnet_model::record::load::Threshold::{Absolute, Percent};
use trialnet_model::record::load::{BlockResults, LoadCounts, LoadGoal};

use super::load_rates::{LoadSim, UNKNOWN, accepted, failed, load_plan};
use super::*;
use crate::view::load::{LoadOutcome, read_timeout};

const THROUGHPUT: LoadGoal = LoadGoal::Throughput(Absolute(85.0));
const LATENCY: LoadGoal = LoadGoal::Latency(95, Absolute(Ms(400)));
/// The index of the expectation in [`goal_plan`].
const GOAL: usize = 1;

/// Returns a plan that measures a load for one second.
fn goal_plan(goal: LoadGoal) -> Plan {
    let (mut plan, of) = (load_plan(), "l".to_owned());
    plan.with_expect(Condition::Load { of: of.into(), goal }, None, Window::For(Ms(1000)));
    plan
}

/// Begins the load and its expectation together.
fn measure(plan: &Plan) -> LoadSim {
    let mut load = LoadSim::begin(plan);
    load.sim.began(GOAL);
    load
}

fn outcome(load: &LoadSim) -> StepOutcome {
    load.sim.judge.step_outcome(GOAL)
}

fn goal_codes(load: &LoadSim) -> Vec<String> {
    assert!(!matches!(outcome(load), StepOutcome::Pending(_)));
    let of_goal = load.sim.findings.iter().filter(|finding| finding.step == Some(GOAL));
    of_goal.map(|finding| finding.code.to_string()).collect()
}

#[track_caller]
fn assert_inconclusive(load: &LoadSim, reason: &str) {
    let outcome = outcome(load);
    assert_matches!(&outcome, StepOutcome::Inconclusive(text) if text.contains(reason));
}

#[test]
fn a_goal_is_decided_once_the_totals_reach_the_end_of_its_window() {
    let mut load = measure(&goal_plan(LATENCY));
    load.blocks_until(800, 20, failed(0));
    assert_eq!(outcome(&load), StepOutcome::Pending(String::new()));
    assert_eq!(load.sim.judge.next_due(), Some(load.time(1001)));
    assert_matches!(outcome(load.at(1000).block(20)), StepOutcome::Pending(_));
    let observed = "100 tx/s committed with a p95 latency of 300ms; 100 offered, 100 accepted";
    assert_eq!(
        outcome(load.totals(accepted(100))),
        StepOutcome::Met(observed.to_owned())
    );
}

#[test]
fn a_goal_waits_for_unread_blocks_until_a_timeout() {
    let mut load = measure(&goal_plan(THROUGHPUT));
    load.at(1000).totals(accepted(100));
    assert_matches!(outcome(load.at(21_000)), StepOutcome::Pending(_));
    assert_eq!(load.sim.judge.next_due(), Some(load.time(21_001)));
    assert_inconclusive(load.at(21_001), "could not find the load's transactions in the blocks");
}

#[test]
fn the_timeout_includes_the_time_to_finality_if_the_nodes_report_it() {
    for (client, blocks) in [(BuiltinClient::Ethereum, 0), (BuiltinClient::EthereumPos, 128)] {
        let mut plan = load_plan();
        plan.network.definition.get_or_insert_default().queries = client.into();
        assert_eq!(read_timeout(&plan), Ms(20_000 + blocks * BLOCK));
    }
}

#[test]
fn a_goal_that_no_later_record_can_decide_is_inconclusive_at_once() {
    let unmatched = BlockResults {
        unmatched: 10,
        ..failed(0)
    };
    for (goal, count, results, reason) in [
        (LoadGoal::Throughput(Percent(50.0)), 20, failed(0), "a percentage needs"),
        (THROUGHPUT, 10, unmatched, "requests were not answered"),
        (THROUGHPUT, 20, UNKNOWN, "the results of the others are unknown"),
    ] {
        let mut load = measure(&goal_plan(goal));
        load.blocks_until(1000, count, results).lookups(&[true, false]);
        load.totals(LoadCounts {
            sent: 100,
            ..accepted(5 * count as u64)
        });
        assert_inconclusive(&load, reason);
    }
}

#[test]
fn the_load_must_run_throughout_the_window() {
    let mut load = measure(&goal_plan(THROUGHPUT));
    load.blocks_until(800, 20, failed(0)).totals(accepted(80)).sim.ended(0);
    assert_inconclusive(load.at(1000), "the load did not run throughout this step");
}

#[test]
fn slow_responses_do_not_count_against_the_chain_behind_a_port_forward() {
    for (backend, code) in [
        (BackendKind::Memory, "expect/throughput"),
        (BackendKind::Kubernetes, "evidence/load-short"),
    ] {
        let mut load = measure(&Plan {
            backend,
            ..goal_plan(THROUGHPUT)
        });
        load.blocks_until(1000, 10, failed(0)).totals(accepted(50));
        assert_eq!(goal_codes(&load), [code]);
    }
}

#[test]
fn starvation_excuses_slow_commits_but_not_failed_transactions() {
    for (failures, code) in [(0, "evidence/starved"), (10, "expect/throughput")] {
        let mut load = measure(&goal_plan(THROUGHPUT));
        load.blocks_until(1000, 10, failed(failures))
            .starve()
            .totals(accepted(100));
        assert_eq!(goal_codes(&load), [code]);
    }
}

#[test]
fn a_missed_goal_is_inconclusive_if_a_gap_in_the_polls_reaches_into_its_window() {
    for (from, code) in [(3200, "evidence/not-evaluated"), (3400, "expect/throughput")] {
        let mut plan = goal_plan(THROUGHPUT);
        plan.invariants.max_stall = Ms::secs(10);
        if let Action::Load(load) = &mut plan.steps[0].action {
            load.duration = None;
        }
        let mut load = LoadSim::begin(&plan);
        load.sim.mode[3] = Mode::Unpolled;
        load.at(3200).sim.mode[3] = Mode::Follows;
        load.at(from).sim.began(GOAL);
        load.blocks_until(4400, 10, failed(0)).totals(accepted(440));
        assert_eq!(goal_codes(&load), [code]);
    }
}

#[test]
fn a_fault_that_is_active_at_the_start_must_last_until_the_last_poll() {
    let last_poll = 1200 - load_plan().poll_interval().0;
    for (disruption, injected, reverted, is_met) in [
        (sample::ISOLATE, 0, 200, true),
        (sample::ISOLATE, 200, 600, false),
        (sample::ISOLATE, 0, last_poll - 1, false),
        (sample::ISOLATE, 0, last_poll, true),
        (sample::ISOLATE, 400, 600, true),
        (sample::UPGRADE, 200, 600, true),
    ] {
        let mut plan = goal_plan(THROUGHPUT);
        let fault = plan.with_fault("f", disruption, &[3], FaultDuration::UntilHealed);
        let mut load = LoadSim::begin(&plan);
        for time in [0, 200, 400, 600, last_poll - 1, last_poll] {
            load.at(time);
            if time == injected {
                load.sim.inject(fault);
            } else if time == reverted {
                load.sim.revert("f");
            }
            if time == 200 {
                load.sim.began(GOAL);
            }
        }
        load.at(1200).block(120).totals(accepted(120));
        let expected = (!is_met).then_some("evidence/fault-ended");
        assert_eq!(goal_codes(&load), expected.as_slice(), "{injected} to {reverted}");
    }
}

#[test]
fn overdue_transactions_count_against_a_latency_goal() {
    let mut load = measure(&goal_plan(LATENCY));
    load.blocks_until(800, 18, failed(0));
    load.at(1000)
        .block_with(18, failed(0), &[500; 10])
        .totals(accepted(100));
    let observed = "90.0 tx/s committed with a p95 latency of 300ms; 10 more were overdue and not committed; \
                    100 offered, 100 accepted";
    assert_eq!(outcome(&load), StepOutcome::Failed(observed.to_owned()));
}

#[test]
fn a_missed_goal_names_the_failures_and_the_last_error_in_its_window() {
    for (time, suffix) in [(0, ""), (200, "; last error: full")] {
        let mut load = measure(&goal_plan(THROUGHPUT));
        load.at(time).totals(LoadCounts {
            error: Some("full".to_owned()),
            ..accepted(0)
        });
        load.at(800).block_with(50, failed(30), &[]);
        load.blocks_until(1000, 20, UNKNOWN)
            .lookups(&[true, false])
            .totals(accepted(100));
        let observed = format!(
            "60.0 tx/s committed; 30 failed in their blocks; 1 of 2 tracked transactions failed; \
             100 offered, 100 accepted; limit: chain (failures){suffix}"
        );
        assert_eq!(outcome(&load), StepOutcome::Failed(observed));
    }
}

#[test]
fn a_load_fails_if_all_of_its_transactions_or_the_last_three_failed() {
    let committed = "some of the load's transactions are committed";
    for (succeeded, failures, expected) in [
        (0, 0, LoadOutcome::Missed(committed)),
        (0, 1, LoadOutcome::Failed(committed)),
        (1, 2, LoadOutcome::Held),
        (1, 3, LoadOutcome::Failed("the load's transactions keep succeeding")),
    ] {
        let mut load = LoadSim::begin(&load_plan());
        load.at(200)
            .block(succeeded)
            .blocks_until(400, 0, failed(failures))
            .totals(accepted(40));
        assert_eq!(load.view().check_commits(false), expected);
    }
}

#[test]
fn a_load_is_described_by_what_has_happened_to_its_transactions() {
    let mut load = LoadSim::begin(&load_plan());
    let describe = |load: &LoadSim| load.sim.judge.view().steps[0].load().describe();
    load.at(200).block(0).totals(accepted(0));
    assert_eq!(describe(&load), "sent 0, accepted 0, rejected 0");

    load.totals(LoadCounts {
        sent: 22,
        timed_out: 2,
        ..accepted(20)
    });
    let totals = "sent 22, accepted 20, rejected 0; 2 timed out";
    assert_eq!(
        describe(&load),
        format!("{totals}; none was found in the blocks up to height 3")
    );

    let in_blocks = "were in blocks after 300ms (median), 300ms (p95), 300ms (p99)";
    let tracked = "0 of 0 tracked ones were seen to succeed";
    assert_eq!(
        describe(load.at(400).block(10)),
        format!("{totals}; 10 {in_blocks}; {tracked}")
    );

    load.blocks_until(600, 0, failed(4));
    for node in names(&[0, 1]) {
        load.sim.push(Record::CommitsRechecked {
            id: "l".into(),
            node,
            confirmed: 3,
            lost: Vec::new(),
            pruned: 0,
            unanswered: 0,
        });
    }
    let confirmed = "6 were looked up and still committed at the end";
    assert_eq!(
        describe(&load),
        format!("{totals}; 14 {in_blocks}; 4 of them failed; {tracked}; {confirmed}")
    );
}
