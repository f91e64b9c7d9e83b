//! A fatal log line is a failure even if the node goes on, as it does behind a launcher that restarts it.

use super::*;

const PANIC: &str = "panic: index out of range";

fn log_panic(sim: &mut Sim) {
    log_line(sim, 1, "panic: ", PANIC);
}

#[track_caller]
fn assert_fatal_error(report: &Report) {
    let finding = assert_only_finding(report, "liveness/fatal-error", Class::LivenessFailed, Some(1));
    assert!(finding.observed.ends_with(PANIC), "{finding:?}");
    assert!(states(report, "restarts").contains(&(ObligationState::Failed, 1)));
}

#[test]
fn a_fatal_line_ends_the_run_once_its_node_makes_progress() {
    let mut sim = Sim::up(&plan(4));
    log_panic(&mut sim);
    assert!(!sim.judge.should_stop());
    sim.run(4000);
    assert!(sim.judge.should_stop());
    assert_fatal_error(&sim.tear_down());
}

#[test]
fn a_panic_that_the_node_has_handled_is_not_fatal() {
    let recovered = r#"Stopping peer for error err="recovered from panic: unsolicited BlockResponse""#;
    let halted = r#"recovered the WAL, then CONSENSUS FAILURE!!! err="panic: bad vote""#;
    for (pattern, line, codes) in [
        ("panic: ", recovered, &[][..]),
        ("panic: ", "panic: nil map [recovered]", &["liveness/fatal-error"]),
        ("panic: ", "unrecovered panic: nil map", &["liveness/fatal-error"]),
        (
            "panic: ",
            "not recovered from panic: nil map",
            &["liveness/fatal-error"],
        ),
        ("panic: ", "WAL recovered: panic: nil map", &["liveness/fatal-error"]),
        ("panic: ", "[launcher] panic: nil map", &["liveness/fatal-error"]),
        ("CONSENSUS FAILURE!!!", halted, &["liveness/fatal-error"]),
    ] {
        let mut sim = Sim::up(&plan(4));
        log_line(&mut sim, 1, pattern, line);
        sim.run(4000);
        assert_eq!(sim.codes(), codes, "{line}");
    }
}

#[test]
fn a_fatal_line_just_before_the_end_is_a_failure_unless_restarts_are_allowed() {
    let finish = |plan: &Plan| {
        let mut sim = Sim::up(plan);
        log_panic(&mut sim);
        sim.finish()
    };
    assert_fatal_error(&finish(&plan(4)));
    assert_passed(&finish(&plan_without_restarts_check()));
}

#[test]
fn a_fatal_line_adds_nothing_to_the_exit_that_follows_it() {
    let mut sim = Sim::up(&plan(4));
    log_panic(&mut sim);
    sim.exited(1, false);
    assert_only_finding(&sim.tear_down(), "liveness/exit", Class::LivenessFailed, Some(1));
}

#[test]
fn a_fault_accounts_for_a_fatal_line_only_if_it_takes_away_what_the_process_needs() {
    for (fault, target, has_sidecar, is_cause) in [
        (sample::READ_ONLY, 1, false, true),
        (sample::READ_ONLY, 2, false, false),
        (sample::KILL, 1, false, false),
        (sample::KILL, 1, true, true),
        (sample::remove_pod(Removal::Force), 1, false, true),
        (sample::remove_pod(Removal::Evict), 1, false, false),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", fault.clone(), &[target], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        if has_sidecar {
            let started = NodeEvent::Started {
                component: "sidecar".to_owned(),
                pid: 7,
                generation: 1,
                version: String::new(),
            };
            sim.node(1, started);
        }
        sim.kill(step, target);
        log_panic(&mut sim);
        sim.restart("f", target);
        sim.run(4000);
        let expected = if is_cause { &[][..] } else { &["liveness/fatal-error"] };
        assert_eq!(sim.codes(), expected, "{fault:?} on {target}");
    }
}

#[test]
fn a_fatal_line_is_no_failure_on_a_node_that_is_expected_to_log_it() {
    let within = Window::Within(Ms(1000));
    for (pattern, node, window, is_expected) in [
        (LogPattern::Contains("out of range".to_owned()), 1, within, true),
        (LogPattern::Matches("out of .*".to_owned()), 1, within, true),
        (LogPattern::Contains("panic: ".to_owned()), 2, Window::Never, false),
    ] {
        let mut plan = plan(4);
        plan.with_expect(Condition::Log(pattern.clone()), Some(&[node]), window);
        let mut sim = Sim::up(&plan);
        log_panic(&mut sim);
        log_line(&mut sim, 1, &pattern.to_string(), PANIC);
        sim.run(4000);
        assert_eq!(sim.codes().is_empty(), is_expected, "{pattern}");
    }
}

#[test]
fn a_proposal_without_an_upgrade_accounts_for_fatal_lines_only_at_its_height() {
    for (distance, codes) in [(1, &[][..]), (1000, &["liveness/fatal-error"])] {
        let mut sim = Sim::up(&plan(4));
        sim.push(Record::Proposal {
            id: "plan".into(),
            plan: "v2".to_owned(),
            height: sim.tip + distance,
            state: record::ProposalState::Passed,
        });
        log_panic(&mut sim);
        sim.run(4000);
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn a_log_expectation_accounts_for_other_text_of_a_fatal_line_only_during_its_step() {
    for (text, codes) in [("range", &["liveness/fatal-error"][..]), ("panic: ", &[])] {
        let mut plan = plan(4);
        let pattern = LogPattern::Contains(format!("{text}{}", PANIC.split_once(text).unwrap().1));
        let step = plan.with_expect(Condition::Log(pattern.clone()), Some(&[1]), Window::Within(Ms(1000)));
        let mut sim = Sim::up(&plan);
        log_line(&mut sim, 1, &pattern.to_string(), "an ordinary line");
        sim.expect(step, BLOCK);
        sim.run(1000);
        log_panic(&mut sim);
        log_line(&mut sim, 1, &pattern.to_string(), PANIC);
        sim.run(4000);
        assert_eq!(sim.codes(), codes, "{pattern}");
    }
}

#[test]
fn an_incomplete_log_does_not_count_as_free_of_fatal_lines() {
    let without_patterns = Some(trialnet_model::definition::Definition::default());
    for (definition, verdict) in [(None, Verdict::Inconclusive), (without_patterns, Verdict::Passed)] {
        let mut plan = plan(4);
        plan.network.definition = definition;
        let mut sim = Sim::up(&plan);
        sim.push(Record::LogsRead {
            step: None,
            gaps: [(names(&[1]).remove(0), "the stream broke".to_owned())].into(),
        });
        let report = sim.finish();
        assert_eq!(report.verdict, verdict);
        let is_unchecked = states(&report, "restarts").contains(&(ObligationState::Unchecked, 1));
        assert_eq!(is_unchecked, verdict == Verdict::Inconclusive);
    }
}
