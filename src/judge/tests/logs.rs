//! A line counts as absent only from a log that was read to its end.

use std::assert_matches;

use super::*;

fn started(window: Window) -> Sim {
    let mut plan = plan(4);
    let contains = "broken".to_owned();
    plan.with_expect(Condition::Log(LogPattern::Contains(contains)), None, window);
    let mut sim = Sim::up(&plan);
    sim.began(0);
    sim.run(3000);
    sim
}

fn read(sim: &mut Sim, step: Option<usize>, gap: bool) {
    let gaps = gap.then(|| ("validator-1".into(), "it was truncated".to_owned()));
    let gaps = gaps.into_iter().collect();
    sim.push(Record::LogsRead { step, gaps });
}

#[test]
fn never_passes_only_if_the_logs_were_read_to_their_end() {
    for (gap, verdict) in [
        (Some(false), Verdict::Passed),
        (Some(true), Verdict::Inconclusive),
        (None, Verdict::Inconclusive),
    ] {
        let mut sim = started(Window::Never);
        sim.ended(0);
        if let Some(gap) = gap {
            read(&mut sim, None, gap);
        }
        assert_eq!(sim.finish().verdict, verdict, "{gap:?}");
    }
}

#[test]
fn within_waits_for_the_logs_after_its_deadline() {
    for (line, gap, verdict) in [
        (true, false, Verdict::Passed),
        (true, true, Verdict::Passed),
        (false, false, Verdict::ExpectationFailed),
        (false, true, Verdict::Inconclusive),
    ] {
        let mut sim = started(Window::Within(Ms(1000)));
        assert_matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_));
        for i in (0..4).filter(|i| line || *i != 1) {
            log_line(&mut sim, i, "broken", "the state is broken");
        }
        read(&mut sim, Some(0), gap);
        sim.ended(0);
        assert_eq!(sim.finish().verdict, verdict, "line: {line}, gap: {gap}");
    }
}

#[test]
fn a_line_that_is_read_late_is_dated_by_when_it_was_written() {
    let mut plan = plan(4);
    let wait = plan.step(None, Action::Wait(Ms(200)));
    let contains = "ready".to_owned();
    let log = plan.with_expect(
        Condition::Log(LogPattern::Contains(contains)),
        None,
        Window::Within(Ms(1000)),
    );
    let mut sim = Sim::up(&plan);
    let written = Some(Ms(sim.at));
    sim.run(200);
    sim.began(wait);
    sim.ended(wait);
    sim.push(Record::Log {
        node: "validator-0".into(),
        component: "node".to_owned(),
        pattern: "ready".to_owned(),
        line: "ready".to_owned(),
        written,
    });
    assert_matches!(sim.expect(log, 2000), StepOutcome::Failed(_));
}

#[test]
fn every_node_must_log_the_line_unless_one_is_enough() {
    for (any_node, verdict) in [(false, Verdict::ExpectationFailed), (true, Verdict::Passed)] {
        let mut plan = plan(4);
        plan.step(
            None,
            Action::Expect(Expect {
                condition: Condition::Log(LogPattern::Contains("ready".to_owned())),
                nodes: None,
                window: Window::Within(Ms(1000)),
                any_node,
            }),
        );
        let mut sim = Sim::up(&plan);
        log_line(&mut sim, 1, "ready", "ready");
        sim.expect(0, 1200);
        assert_eq!(sim.finish().verdict, verdict);
    }
}

#[test]
fn an_action_in_another_network_makes_earlier_lines_too_old_but_an_expectation_does_not() {
    for (keyword, is_met) in [("kill", false), ("expect", true)] {
        let mut plan = plan(4);
        let remote = plan::networks::RemoteStep {
            network: "other".to_owned(),
            keyword: keyword.to_owned(),
        };
        let remote = plan.step(None, Action::Remote(remote));
        let ready = Condition::Log(LogPattern::Contains("ready".to_owned()));
        let log = plan.with_expect(ready, Some(&[0]), Window::Within(Ms(1000)));
        let mut sim = Sim::up(&plan);
        log_line(&mut sim, 0, "ready", "ready");
        sim.run(200);
        sim.began(remote);
        sim.ended(remote);
        assert_eq!(matches!(sim.expect(log, 0), StepOutcome::Met(_)), is_met, "{keyword}");
    }
}
