//! Expectations about transactions, balances and loads.

use std::assert_matches;

use super::*;

#[test]
fn a_transaction_is_committed_once_and_everywhere() {
    let commit = |sim: &mut Sim, i: usize, height, code| {
        sim.push(Record::Tx {
            id: "t".into(),
            event: TxEvent::Committed {
                node: format!("validator-{i}").into(),
                height,
                code,
            },
        });
    };
    let plan = plan_expecting(Condition::Tx { of: "t".into() }, None, Window::Within(Ms(1000)));
    let (outcome, report) = run_expectation(&plan, 1000, |sim| (0..4).for_each(|i| commit(sim, i, 3, 0)));
    assert_matches!(outcome, StepOutcome::Met(_));
    assert_passed(&report);
    let (_, report) = run_expectation(&plan, 1200, |sim| (0..3).for_each(|i| commit(sim, i, 3, 0)));
    assert_only_finding(&report, "expect/tx", Class::ExpectationFailed, Some(3));
    // A rejection, a different height or an error code fails at once.
    let (outcome, _) = run_expectation(&plan, 200, |sim| commit(sim, 1, 3, 2));
    assert_matches!(outcome, StepOutcome::Failed(_));
    let (outcome, _) = run_expectation(&plan, 200, |sim| (0..4).for_each(|i| commit(sim, i, 3 + i as u64, 0)));
    assert_matches!(outcome, StepOutcome::Failed(_));
    let (outcome, report) = run_expectation(&plan, 200, |sim| {
        sim.push(Record::Tx {
            id: "t".into(),
            event: TxEvent::Refused {
                node: "validator-0".into(),
                reason: "code 2".to_owned(),
            },
        });
    });
    assert_matches!(outcome, StepOutcome::Failed(_));
    assert!(report.findings[0].observed.contains("code 2"));
    // The finding has the application's log.
    let (_, report) = run_expectation(&plan, 200, |sim| {
        let reason = "at height 3 with code 5: insufficient funds".to_owned();
        let (id, event) = ("t".to_owned(), TxEvent::Failed { reason });
        sim.push(Record::Tx { id: id.into(), event });
        commit(sim, 1, 3, 5);
    });
    assert!(report.findings[0].observed.contains("insufficient funds"));
}

#[test]
fn balances_add_up_on_every_node() {
    let balances = |sim: &mut Sim, i: usize, balances| {
        if i == 0 {
            sim.began(0);
        }
        sim.push(Record::Balances {
            step: 0,
            node: format!("validator-{i}").into(),
            height: 2,
            result: balances,
        });
    };
    let known = |sum: &str, supply: &str| BalancesResult::Known {
        sum: sum.to_owned(),
        supply: supply.to_owned(),
    };
    let plan = plan_expecting(Condition::Balances, None, Window::Within(Ms(1000)));
    let (outcome, report) = run_expectation(&plan, 500, |sim| {
        (0..4).for_each(|i| balances(sim, i, known("70", "70")))
    });
    assert_matches!(outcome, StepOutcome::Met(_));
    assert_passed(&report);
    // The sum exceeds the supply, or one node reports a different sum and supply. Both fail at once.
    for (sum, supply) in [("71", "70"), ("71", "71")] {
        let (outcome, report) = run_expectation(&plan, 200, |sim| {
            (0..3).for_each(|i| balances(sim, i, known("70", "70")));
            balances(sim, 3, known(sum, supply));
        });
        assert_matches!(outcome, StepOutcome::Failed(_));
        let finding = assert_only_finding(&report, "expect/balances", Class::ExpectationFailed, Some(3));
        assert!(
            finding.observed.contains("validator-3: 71 at height 2"),
            "{}",
            finding.observed
        );
    }
    // With one against one, the other nodes decide which is right.
    let (outcome, _) = run_expectation(&plan, 500, |sim| {
        balances(sim, 0, known("70", "70"));
        balances(sim, 1, known("71", "71"));
    });
    assert_matches!(outcome, StepOutcome::Pending(_));
    // A missing report is not a failure of the node.
    let (outcome, report) = run_expectation(&plan, 1200, |sim| {
        (0..3).for_each(|i| balances(sim, i, known("70", "70")));
        let why = "the node has no block 2".to_owned();
        balances(sim, 3, BalancesResult::Unknown { reason: why });
    });
    assert_matches!(outcome, StepOutcome::Inconclusive(_));
    let finding = assert_only_finding(&report, "evidence/not-evaluated", Class::Inconclusive, Some(3));
    assert!(
        finding.observed.contains("the node has no block 2"),
        "{}",
        finding.observed
    );
}

#[test]
fn a_load_of_which_nothing_was_accepted_is_a_failure() {
    let mut plan = plan(4);
    let load = plan.with_load(20.0, &[0], 3000);
    for (accepted, fails) in [(0, true), (1, false), (61, false)] {
        let mut sim = Sim::up(&plan);
        sim.began(load);
        for (sent, accepted) in [(20, 0), (61, accepted)] {
            sim.run(1000);
            sim.push(Record::Load {
                id: "l".into(),
                counts: trialnet_model::record::load::LoadCounts {
                    sent,
                    accepted,
                    refused: sent - accepted,
                    ..Default::default()
                },
            });
        }
        sim.ended(load);
        if accepted > 0 {
            sim.push(Record::Committed {
                id: "l".into(),
                after: Ms(5),
            });
        }
        let report = sim.finish();
        let observed = format!("sent 61, accepted {accepted}, rejected {}", 61 - accepted);
        assert_eq!(report.steps[load].observed, observed);
        if fails {
            let finding = assert_only_finding(&report, "expect/load", Class::ExpectationFailed, None);
            assert_eq!((finding.step, &finding.observed), (Some(load), &observed));
            assert_eq!(report.steps[load].state, verdict::StepEnd::Failed);
        } else {
            assert_passed(&report);
        }
    }
}

#[test]
fn a_load_reports_commit_latencies() {
    let mut plan = plan(4);
    let load = plan.with_load(100.0, &[0], 1000);
    let mut sim = Sim::up(&plan);
    sim.began(load);
    sim.run(1000);
    sim.push(Record::Load {
        id: "l".into(),
        counts: trialnet_model::record::load::LoadCounts {
            sent: 100,
            accepted: 100,
            refused: 0,
            ..Default::default()
        },
    });
    sim.ended(load);
    // The last commits are observed after the load has ended.
    for after in (1..=100).rev() {
        let (id, after) = ("l".to_owned(), Ms(after * 10));
        sim.push(Record::Followed { id: id.clone().into() });
        sim.push(Record::Committed { id: id.into(), after });
    }
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(
        report.steps[load].observed,
        "sent 100, accepted 100, rejected 0; 100 of 100 tracked transactions were committed after 500ms (median), \
         950ms (p95), 990ms (p99)"
    );
}

#[test]
fn a_load_of_which_nothing_was_committed_is_a_failure() {
    let mut plan = plan(4);
    let load = plan.with_load(20.0, &[0], 1000);
    let id = || "l".to_owned();
    for committed in [false, true] {
        let mut sim = Sim::up(&plan);
        sim.began(load);
        sim.run(1000);
        (0..3).for_each(|_| sim.push(Record::Followed { id: id().into() }));
        sim.push(Record::Load {
            id: id().into(),
            counts: trialnet_model::record::load::LoadCounts {
                sent: 20,
                accepted: 20,
                refused: 0,
                ..Default::default()
            },
        });
        sim.ended(load);
        if committed {
            sim.push(Record::Committed {
                id: id().into(),
                after: Ms(5),
            });
        }
        let report = sim.finish();
        if committed {
            assert_passed(&report);
            assert!(report.steps[load].observed.contains("1 of 3 tracked"));
            continue;
        }
        let finding = assert_only_finding(&report, "expect/load", Class::ExpectationFailed, None);
        assert_eq!(finding.expected, "some of the load's transactions are committed");
        assert_eq!(
            finding.observed,
            "sent 20, accepted 20, rejected 0; 0 of 3 tracked transactions were committed"
        );
        assert_eq!(finding.step, Some(load));
        assert_eq!(report.steps[load].state, verdict::StepEnd::Failed);
    }
}

#[test]
fn a_commit_reported_before_a_restart_does_not_count() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
    let step = plan.with_expect(Condition::Tx { of: "t".into() }, None, Window::Within(Ms(1000)));
    let tx = |event| Record::Tx { id: "t".into(), event };
    let commit = |i: usize| {
        tx(TxEvent::Committed {
            node: format!("validator-{i}").into(),
            height: 1,
            code: 0,
        })
    };
    for again in [false, true] {
        let mut sim = Sim::up(&plan);
        let (node, hash) = ("validator-0".to_owned(), "AB".to_owned());
        sim.push(tx(TxEvent::Accepted {
            node: node.into(),
            hash,
        }));
        (0..4).for_each(|i| sim.push(commit(i)));
        sim.kill(kill, 1);
        sim.restart("k", 1);
        sim.run(1000);
        assert_eq!(sim.judge.view().stale_tx(&"t".into(), "validator-0"), None);
        assert_eq!(
            sim.judge.view().stale_tx(&"t".into(), "validator-1").as_deref(),
            Some("AB")
        );
        if again {
            sim.push(commit(1));
        }
        sim.expect(step, 1200);
        let report = sim.finish();
        if again {
            assert_passed(&report);
            continue;
        }
        let observed = &assert_only_finding(&report, "expect/tx", Class::ExpectationFailed, Some(1)).observed;
        assert!(observed.contains("validator-0: height 1"), "{observed}");
        assert!(
            observed.contains("validator-1: committed earlier, unconfirmed since the node restarted"),
            "{observed}"
        );
    }
}

#[test]
fn a_load_that_was_not_sent_is_no_evidence() {
    for (sent, killed, short) in [(99, false, true), (101, false, false), (99, true, false)] {
        let mut plan = plan(4);
        let kill = killed.then(|| plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed));
        let load = plan.with_load(100.0, &[0, 1], 2000);
        let mut sim = Sim::up(&plan);
        if let Some(kill) = kill {
            sim.kill(kill, 0);
        }
        sim.began(load);
        sim.run(2000);
        sim.push(Record::Load {
            id: "l".into(),
            counts: trialnet_model::record::load::LoadCounts {
                sent,
                accepted: sent,
                refused: 0,
                ..Default::default()
            },
        });
        sim.ended(load);
        sim.push(Record::Committed {
            id: "l".into(),
            after: Ms(5),
        });
        if killed {
            sim.restart("k", 0);
            sim.run(3000);
        }
        let report = sim.finish();
        if short {
            let finding = assert_only_finding(&report, "evidence/load-short", Class::Inconclusive, None);
            assert_eq!(finding.step, Some(load));
            assert_eq!(
                finding.expected,
                "about 200 transactions are sent: 100 per second for 2s"
            );
        } else {
            assert!(
                report
                    .findings
                    .iter()
                    .all(|finding| finding.code != "evidence/load-short"),
                "{:?}",
                report.findings
            );
        }
    }
}

#[test]
fn a_state_synced_node_need_not_have_earlier_transactions() {
    // Data is lost either under a fault that wipes its target, or under one that does not, in which case older data was
    // restored.
    for (sync, start, lost, requested) in [
        (SyncMode::State, Start::Manual, None, false),
        (SyncMode::State, Start::Auto, None, true),
        (SyncMode::State, Start::Auto, Some((true, 4)), false),
        (SyncMode::State, Start::Auto, Some((true, 3)), true),
        (SyncMode::State, Start::Auto, Some((false, 4)), true),
        (SyncMode::Blocks, Start::Manual, None, true),
        (SyncMode::Blocks, Start::Auto, Some((true, 4)), true),
    ] {
        let mut plan = plan(5);
        let late = &mut plan.network.nodes[4];
        (late.sync, late.start, late.power) = (sync, start, 0);
        let kill = lost.map(|(wipe, target)| {
            let kill = plan.with_fault("kill", sample::KILL, &[target], FaultDuration::UntilHealed);
            if let Action::Fault(fault) = &mut plan.steps[kill].action {
                fault.wipe = wipe;
            }
            kill
        });
        let step = plan.with_expect(Condition::Tx { of: "t".into() }, None, Window::Within(Ms(1000)));
        let mut sim = Sim::up(&plan);
        let (node, hash) = ("validator-0".to_owned(), "AB".to_owned());
        let (height, code) = (1, 0);
        let commits = (names(&[0, 1, 2, 3]).into_iter()).map(|node| TxEvent::Committed { node, height, code });
        for event in [TxEvent::Accepted {
            node: node.into(),
            hash,
        }]
        .into_iter()
        .chain(commits)
        {
            let id = "t".to_owned();
            sim.push(Record::Tx { id: id.into(), event });
        }
        if let Some(kill) = kill {
            sim.inject(kill);
            sim.node(4, NodeEvent::Wiped);
            sim.revert("kill");
        }
        sim.started(4, 1);
        sim.mode[4] = Mode::Follows;
        sim.run(1000);
        sim.expect(step, 1200);
        let report = sim.finish();
        if requested {
            assert_only_finding(&report, "expect/tx", Class::ExpectationFailed, Some(4));
        } else {
            assert_passed(&report);
        }
    }
}

#[test]
fn a_load_fails_if_its_transactions_stop_succeeding() {
    let mut plan = plan(4);
    let load = plan.with_load(20.0, &[0], 1000);
    let id = || "l".to_owned();
    for recovers in [false, true] {
        let mut sim = Sim::up(&plan);
        sim.began(load);
        sim.push(Record::Committed {
            id: id().into(),
            after: Ms(5),
        });
        sim.run(1000);
        let reason = "at height 9 with code 5: send transactions are disabled".to_owned();
        let event = TxEvent::Failed { reason };
        sim.push(Record::Tx { id: id().into(), event });
        if recovers {
            sim.push(Record::Committed {
                id: id().into(),
                after: Ms(5),
            });
        }
        sim.ended(load);
        let report = sim.finish();
        if recovers {
            assert_passed(&report);
        } else {
            let finding = assert_only_finding(&report, "expect/load", Class::ExpectationFailed, None);
            assert!(finding.observed.contains("disabled"), "{finding:?}");
        }
    }
}
