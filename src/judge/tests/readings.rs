//! `expect.metric` and `expect.rpc`, in each time window and with missing evidence.

use std::assert_matches;

use serde_json::json;
use trialnet_model::record::reading::{MetricSelector, Predicate, Reading};
use trialnet_model::series::{Counter, Series, SeriesCondition, Statistic, Subscription};

use super::*;

const WITHIN: Window = Window::Within(Ms(2000));
const FOR: Window = Window::For(Ms(6000));

fn selector() -> MetricSelector {
    MetricSelector {
        name: "peers".to_owned(),
        labels: BTreeMap::new(),
        endpoint: ("metrics".to_owned(), "/metrics".to_owned()),
    }
}

fn of_metric(statistic: Statistic, test: Predicate) -> Condition {
    let series = Series::Metric(selector());
    Condition::Series(
        SeriesCondition {
            series,
            statistic,
            test,
        }
        .into(),
    )
}

fn reaches(least: u64) -> Predicate {
    Predicate {
        at_least: Some(least.into()),
        ..Predicate::default()
    }
}

fn value(number: u64) -> Reading {
    Reading::Value(number.into())
}

fn failed(cause: RpcFailure) -> Reading {
    Reading::Failed(cause, "words".to_owned())
}

fn missing() -> Reading {
    Reading::Missing("no such metric".to_owned())
}

fn start(condition: Condition, window: Window) -> Sim {
    let mut plan = plan(4);
    plan.with_expect(condition.clone(), None, window);
    let mut sim = Sim::up(&plan);
    sim.began(0);
    sim.push(Record::Condition { step: 0, condition });
    sim
}

/// Polls each node 25 times in ten seconds. `read` maps the number of the poll and the node to a reading.
fn poll(sim: &mut Sim, read: impl Fn(u64, usize) -> Reading) {
    for round in 0..25 {
        sim.run(400);
        for i in 0..4 {
            sim.push(Record::Reading {
                step: 0,
                node: format!("validator-{i}").into(),
                reading: read(round, i),
                took: Ms(0),
            });
        }
    }
}

/// Returns the code and the node of the run's first finding, or `passed`.
fn conclude(mut sim: Sim) -> String {
    sim.ended(0);
    // The nodes keep their last values after the last step.
    sim.push(Record::Phase(Phase::Settling));
    let readings = sim
        .records
        .iter()
        .rev()
        .filter(|timed| matches!(timed.record, Record::Reading { .. }));
    for timed in readings.take(4).cloned().collect::<Vec<_>>() {
        sim.push(timed.record);
    }
    match sim.finish().findings.first() {
        Some(Finding { code, node, .. }) => node
            .iter()
            .map(String::from)
            .chain([code.to_string()])
            .collect::<Vec<_>>()
            .join(" "),
        None => "passed".to_owned(),
    }
}

fn outcome(condition: Condition, window: Window, read: impl Fn(u64, usize) -> Reading) -> String {
    let mut sim = start(condition, window);
    poll(&mut sim, read);
    conclude(sim)
}

#[test]
fn a_counter_is_judged_like_any_series() {
    let of = |counter, statistic, bounds: Bounds| {
        let tested = SeriesCondition {
            series: Series::Counter(counter),
            statistic,
            test: bounds.into(),
        };
        Condition::Series(tested.into())
    };
    let call = Subscription {
        port: "rpc".to_owned(),
        path: "/".to_owned(),
        method: "subscribe".to_owned(),
        params: json!([]),
    };
    let missed = || of(Counter::MissedBlocks(call.clone()), Statistic::Last, at_most(0));
    assert_eq!(outcome(missed(), FOR, |_, _| value(0)), "passed");
    let falls_silent = |round, node| value(u64::from(node == 2 && round > 9));
    assert_eq!(outcome(missed(), FOR, falls_silent), "validator-2 expect/subscription");

    // A minimum is due only at the end of the period.
    let lines = |bounds| {
        of(
            Counter::LogLines(LogPattern::Contains("a".into())),
            Statistic::Max,
            bounds,
        )
    };
    assert_eq!(outcome(lines(at_least(10)), FOR, |round, _| value(round)), "passed");
    assert_eq!(
        outcome(lines(at_least(20)), FOR, |round, _| value(round)),
        "validator-0 expect/log"
    );
    assert_eq!(
        outcome(lines(at_most(10)), FOR, |round, _| value(round)),
        "validator-0 expect/log"
    );
    let incomplete = |_, _| failed(RpcFailure::Broken);
    assert_eq!(
        outcome(lines(at_most(10)), FOR, incomplete),
        "validator-0 evidence/not-evaluated"
    );
}

fn three_peers() -> Condition {
    of_metric(Statistic::Last, reaches(3))
}

#[test]
fn one_node_decides_each_window() {
    const FAILED: &str = "validator-2 expect/metric";
    const UNOBSERVED: &str = "validator-2 evidence/not-evaluated";
    const LOST: &str = "validator-2 infra/port-forward";
    for (reading, expected, expected_never) in [
        (value(3), "passed", FAILED),
        (value(2), FAILED, "passed"),
        (missing(), FAILED, UNOBSERVED),
        (Reading::Value("NaN".into()), FAILED, UNOBSERVED),
        (failed(RpcFailure::Timeout), UNOBSERVED, UNOBSERVED),
        (failed(RpcFailure::PortForward), LOST, LOST),
    ] {
        let run = |window, others| {
            let read = |_, i| if i == 2 { reading.clone() } else { value(others) };
            outcome(three_peers(), window, read)
        };
        for window in [Window::Now, WITHIN, FOR] {
            assert_eq!(run(window, 3), expected, "{reading:?} {window:?}");
        }
        assert_eq!(run(Window::Never, 0), expected_never, "{reading:?}");
    }
}

#[test]
fn a_step_without_readings_is_inconclusive() {
    for window in [Window::Now, WITHIN, FOR, Window::Never] {
        let mut sim = start(three_peers(), window);
        sim.run(10_000);
        assert_eq!(conclude(sim), "validator-0 evidence/not-evaluated", "{window:?}");
    }
}

#[test]
fn a_value_must_arrive_before_the_deadline() {
    assert_eq!(outcome(three_peers(), WITHIN, |round, _| value(round)), "passed");
    let late = outcome(three_peers(), WITHIN, |round, _| value(round / 2));
    assert_eq!(late, "validator-0 expect/metric");
}

#[test]
fn for_and_never_tolerate_only_short_gaps() {
    for (window, level) in [(FOR, 3), (Window::Never, 0)] {
        for (gap, expected) in [(2..4, "passed"), (2..12, "validator-0 evidence/not-evaluated")] {
            let read = |round: u64, _| match gap.contains(&round) {
                true => failed(RpcFailure::Refused),
                false => value(level),
            };
            assert_eq!(outcome(three_peers(), window, read), expected, "{window:?} {gap:?}");
        }
    }
}

/// Returns the reading of a counter with one series.
fn counter(sum: serde_json::Value) -> Reading {
    let series = vec![(0, sum.clone())];
    Reading::Counters { sum, series }
}

#[test]
fn a_decrease_is_a_reset_only_for_a_counter() {
    let run = |kind: fn(serde_json::Value) -> Reading, least| {
        let level = |round| match round {
            0 => 100,
            1 => 104,
            _ => 6,
        };
        let increase = of_metric(Statistic::Increase, reaches(least));
        outcome(increase, WITHIN, |round: u64, _| kind(json!(level(round))))
    };
    assert_eq!(run(counter, 10), "passed");
    assert_eq!(run(counter, 11), "validator-0 expect/metric");
    assert_eq!(run(Reading::Value, 4), "passed");
    assert_eq!(run(Reading::Value, 5), "validator-0 expect/metric");
}

#[test]
fn a_restart_resets_a_counter_even_if_its_value_does_not_decrease() {
    for (kind, is_violated) in [
        (counter as fn(serde_json::Value) -> Reading, true),
        (Reading::Value, false),
    ] {
        let condition = of_metric(Statistic::Increase, reaches(1));
        let mut plan = plan(4);
        plan.with_expect(condition.clone(), Some(&[1]), Window::Never);
        let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.push(Record::Condition { step: 0, condition });
        poll(&mut sim, |_, _| kind(json!(5)));
        sim.inject(kill);
        sim.exited(1, true);
        sim.started(1, 2);
        poll(&mut sim, |_, _| kind(json!(5)));
        assert_eq!(sim.codes().contains(&"expect/metric"), is_violated, "{:?}", sim.codes());
    }
}

#[test]
fn a_counter_that_first_appears_in_a_window_rose_from_zero() {
    let run = |window, first: u64| {
        let increase = of_metric(Statistic::Increase, reaches(1));
        outcome(increase, window, |round: u64, _| match round < first {
            true => Reading::NoSeries("no such series".to_owned()),
            false => counter(json!(5)),
        })
    };
    assert_eq!(run(WITHIN, 2), "passed");
    assert_eq!(run(Window::Never, 0), "passed");
    assert_eq!(run(Window::Never, 2), "validator-0 expect/metric");
    assert_eq!(run(Window::Never, u64::MAX), "validator-0 evidence/not-evaluated");
}

#[test]
fn long_values_that_differ_only_at_their_end_are_shown_as_different() {
    let mut sim = start(three_peers(), WITHIN);
    poll(&mut sim, |_, i| {
        Reading::Value(format!("{}{}", "a".repeat(500), i / 3).into())
    });
    assert_eq!(sim.findings[0].observed.matches("digest").count(), 2);
}

#[test]
fn same_blames_the_minority_and_needs_a_value_from_every_node() {
    let run = |readings: [Reading; 4]| {
        let predicate = Predicate {
            same: true,
            ..Predicate::default()
        };
        let same = of_metric(Statistic::Last, predicate);
        outcome(same, WITHIN, |_, i| readings[i].clone())
    };
    assert_eq!(run([1, 1, 1, 1].map(value)), "passed");
    assert_eq!(run([2, 1, 1, 1].map(value)), "validator-0 expect/metric");
    assert_eq!(run([2, 2, 1, 1].map(value)), "expect/metric");
    assert_eq!(run(std::array::from_fn(|_| missing())), "expect/metric");
    for empty in [json!(null), json!("")] {
        assert_eq!(
            run(std::array::from_fn(|_| Reading::Value(empty.clone()))),
            "expect/metric"
        );
    }
    let silent = failed(RpcFailure::Timeout);
    assert_eq!(
        run([value(1), value(1), value(1), silent]),
        "validator-3 evidence/not-evaluated"
    );
}

#[test]
fn a_rendered_predicate_replaces_the_planned_one() {
    let mut sim = start(three_peers(), WITHIN);
    let condition = of_metric(Statistic::Last, reaches(7));
    sim.push(Record::Condition { step: 0, condition });
    poll(&mut sim, |_, _| value(3));
    assert_eq!(sim.findings[0].expected, "metric peers at least 7 within 2s");
    assert!(sim.findings[0].observed.ends_with("validator-3: 3"));
}

#[test]
fn a_value_in_a_response_is_judged_like_a_metric() {
    let query = definition::query::Query {
        request: definition::query::Request::get("rpc", "/net_info"),
        pointer: "/peers".to_owned(),
    };
    let peers = Condition::Response(query.into(), reaches(3).into());
    assert_eq!(outcome(peers.clone(), WITHIN, |_, _| value(3)), "passed");
    assert_eq!(outcome(peers, WITHIN, |_, _| value(2)), "validator-0 expect/rpc");
}

#[test]
fn a_service_must_answer_but_is_not_blamed_for_the_path_to_the_cluster() {
    let outcome = |window, read: &dyn Fn(u64) -> Option<Reading>| {
        let service = trialnet_model::plan::clients::KubeService {
            name: "rpc".to_owned(),
            port: None,
        };
        let query = definition::query::Query {
            request: definition::query::Request::get("rpc", "/net_info"),
            pointer: "/peers".to_owned(),
        };
        let mut sim = start(
            Condition::ServiceResponse(service, query.into(), reaches(3).into()),
            window,
        );
        for round in 0..50 {
            sim.run(400);
            if let Some(reading) = read(round) {
                sim.push(Record::Attempt {
                    step: 0,
                    took: Ms(0),
                    reading,
                    observed: String::new(),
                });
            }
        }
        conclude(sim)
    };
    let once = |cause| move |round| Some(if round == 2 { failed(cause) } else { value(3) });
    let lost = |first| {
        move |round| {
            Some(if round < 2 {
                value(first)
            } else {
                failed(RpcFailure::PortForward)
            })
        }
    };
    assert_eq!(outcome(FOR, &|_| Some(value(3))), "passed");
    assert_eq!(outcome(FOR, &once(RpcFailure::Refused)), "expect/rpc");
    assert_eq!(outcome(FOR, &once(RpcFailure::Timeout)), "expect/rpc");
    assert_eq!(outcome(WITHIN, &|_| Some(failed(RpcFailure::Refused))), "expect/rpc");
    assert_eq!(outcome(FOR, &once(RpcFailure::PortForward)), "passed");
    assert_eq!(outcome(FOR, &lost(3)), "infra/port-forward");
    assert_eq!(outcome(WITHIN, &lost(2)), "infra/port-forward");
    assert_eq!(
        outcome(FOR, &|round| (round < 2).then(|| value(3))),
        "infra/port-forward"
    );
}

#[test]
fn never_waits_for_a_reading_from_after_the_last_step() {
    for is_violated in [false, true] {
        let query = definition::query::Query {
            request: definition::query::Request::get("rpc", "/health"),
            pointer: "/errors".to_owned(),
        };
        let mut sim = start(Condition::Response(query.into(), reaches(1).into()), Window::Never);
        let read = |sim: &mut Sim, i: usize, errors, took| {
            sim.push(Record::Reading {
                step: 0,
                node: format!("validator-{i}").into(),
                reading: value(errors),
                took: Ms(took),
            });
        };
        sim.ended(0);
        sim.run(BLOCK);
        (0..4).for_each(|i| read(&mut sim, i, 0, 0));
        sim.run(400);
        assert!(!sim.judge.awaits_readings());
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        assert!(sim.judge.view().is_settled() && sim.judge.awaits_readings());

        (0..3).for_each(|i| read(&mut sim, i, 0, 0));
        // This response arrives after the last step, but was requested before its end.
        read(&mut sim, 3, 0, 1001);
        assert!(sim.judge.awaits_readings());
        read(&mut sim, 3, u64::from(is_violated), 0);
        assert!(!sim.judge.awaits_readings());
        let report = sim.tear_down();
        if is_violated {
            assert_only_finding(&report, "expect/rpc", Class::ExpectationFailed, Some(3));
        } else {
            assert_passed(&report);
        }
    }
}

#[test]
fn a_response_beyond_a_limit_of_trialnet_is_an_infrastructure_error() {
    for window in [Window::Now, WITHIN, FOR, Window::Never] {
        let condition = of_metric(Statistic::Last, reaches(3));
        let found = outcome(condition, window, |_, _| failed(RpcFailure::InvalidResponse));
        assert_eq!(found, "validator-0 infra/rpc", "{window:?}");
    }
}

#[test]
fn the_condition_and_readings_of_another_step_are_ignored() {
    let mut sim = start(three_peers(), Window::Never);
    let condition = of_metric(Statistic::Last, reaches(1));
    sim.push(Record::Condition { step: 1, condition });
    for (step, peers) in [(1, 3), (0, 2)] {
        sim.push(Record::Reading {
            step,
            node: "validator-0".into(),
            reading: value(peers),
            took: Ms(0),
        });
    }
    assert_matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_));
}

#[test]
fn nodes_can_agree_on_an_empty_value_that_the_step_asks_for() {
    let predicate = Predicate {
        same: true,
        equals: Some(json!("")),
        ..Predicate::default()
    };
    let empty = of_metric(Statistic::Last, predicate);
    assert_eq!(outcome(empty, WITHIN, |_, _| Reading::Value(json!(""))), "passed");
}

#[test]
fn a_value_that_no_other_node_shares_is_never_the_same() {
    let predicate = Predicate {
        same: true,
        ..Predicate::default()
    };
    let same = of_metric(Statistic::Last, predicate);
    assert_eq!(outcome(same, Window::Never, |_, i| value(i as u64)), "passed");
}

#[test]
fn a_step_in_a_partition_without_a_quorum_checks_all_nodes() {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1], &[2, 3]]);
    let step = plan.with_expect(sample::version_is("2"), None, Window::Now);
    let mut sim = Sim::up(&plan);
    sim.inject(split);
    sim.live = false;
    let outcome = sim.expect(step, 2200);
    assert_matches!(&outcome, StepOutcome::Failed(text) if text.matches("validator-").count() == 4);
}

#[test]
fn a_step_without_any_node_to_check_is_inconclusive() {
    let mut plan = plan(4);
    let pause = plan.with_fault("p", sample::PAUSE, &[0, 1, 2, 3], FaultDuration::UntilHealed);
    let step = plan.with_expect(three_peers(), None, WITHIN);
    let mut sim = Sim::up(&plan);
    sim.inject(pause);
    sim.live = false;
    let outcome = sim.expect(step, 2200);
    let reason = "the value was not observed before the deadline; no node to check";
    assert_matches!(&outcome, StepOutcome::Inconclusive(text) if text.starts_with(reason));
}
