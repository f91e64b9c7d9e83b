//! The obligations of steps, loads and transactions.

use trialnet_model::definition::Definition;
use trialnet_model::record::TxEvent;
use trialnet_model::record::load::LoadCounts;

use super::*;
use crate::tests::explanations::{fail_step, time_out_step};

/// Returns a network whose only step has been running for a second.
fn in_step() -> Sim {
    let mut plan = plan(1);
    plan.step(None, Action::Wait(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.began(0);
    sim.run(1000);
    sim
}

/// Returns a network that has accepted all transactions of a load.
fn after_load(mut plan: Plan) -> Sim {
    let load = plan.with_load(20.0, &[0], 1000);
    let mut sim = Sim::up(&plan);
    sim.began(load);
    sim.run(1000);
    let counts = LoadCounts {
        sent: 20,
        accepted: 20,
        ..LoadCounts::default()
    };
    sim.push(Record::Load { id: "l".into(), counts });
    sim.ended(load);
    sim
}

fn recheck(sim: &mut Sim, lost_at: Option<u64>, unanswered: u64) {
    sim.push(Record::CommitsRechecked {
        id: "l".into(),
        node: names(&[2]).concat().into(),
        confirmed: 0,
        lost: lost_at.map(|height| ("AB".to_owned(), height)).into_iter().collect(),
        pruned: 0,
        unanswered,
    });
}

#[test]
fn a_step_that_the_infrastructure_fails_is_unchecked() {
    for (code, state) in [("upgrade/gate", Failed), ("infra/rpc", Unchecked)] {
        let mut sim = in_step();
        fail_step(&mut sim, 0, code);
        assert_eq!(states(&sim.tear_down(), "steps"), [(state, 0)], "{code}");
    }
}

#[test]
fn the_host_excuses_a_late_step_but_not_a_wrong_result() {
    for error in [
        Record::PollDelay {
            by: Ms(900),
            interval: Ms(BLOCK),
        },
        infra_record("infra/disk-full", None, "none is left"),
    ] {
        for (code, is_excused) in [("upgrade/gate", true), ("upgrade/version", false)] {
            let mut sim = in_step();
            sim.push(error.clone());
            let fail = if is_excused { time_out_step } else { fail_step };
            fail(&mut sim, 0, code);
            let finding = sim.findings.iter().find(|finding| finding.step == Some(0)).unwrap();
            assert_eq!(finding.excuse.is_some(), is_excused, "{code} after {error:?}");
        }
    }
}

#[test]
fn a_node_that_hangs_in_its_start_step_is_a_failure_of_the_chain() {
    let mut plan = plan(4);
    plan.network.nodes[3].start = Start::Manual;
    plan.step(None, Action::Start { nodes: names(&[3]) });
    let mut sim = Sim::up(&plan);
    sim.began(0);
    sim.started(3, 1);
    sim.run(2000);
    fail_step(&mut sim, 0, "infra/start-failed");
    assert_only_finding(
        &sim.tear_down(),
        "liveness/not-recovered",
        Class::LivenessFailed,
        Some(3),
    );
}

#[test]
fn the_check_of_an_expectation_names_its_step() {
    let mut plan = plan(1);
    let step = plan.with_expect(Condition::Height(at_least(3)), None, Window::Within(Ms(1000)));
    let mut sim = Sim::up(&plan);
    sim.expect(step, 1000);
    let report = sim.finish();
    let of_steps = report
        .checks
        .iter()
        .filter_map(|check| Some((check.step?, check.name.as_str())));
    assert_eq!(of_steps.into_iter().collect::<Vec<_>>(), [(step, "expect/height")]);
}

#[test]
fn the_commits_of_a_load_are_judged_only_if_the_run_has_given_them_time() {
    let settling = || Record::Phase(Phase::Settling);
    let committed = Record::Committed {
        id: "l".into(),
        after: Ms(5),
    };
    let stopped = Record::Stopped {
        network: "other".to_owned(),
    };
    for (records, state) in [
        (vec![settling(), committed], Held),
        (vec![settling()], Failed),
        (vec![], Unchecked),
        (vec![settling(), stopped], Unchecked),
        (vec![settling(), infra_record("infra/rpc", None, "words")], Unchecked),
    ] {
        let mut sim = after_load(plan(1));
        sim.push(Record::Followed { id: "l".into() });
        records.iter().for_each(|record| sim.push(record.clone()));
        assert_eq!(states(&sim.tear_down(), "load"), [(state, 0)], "{records:?}");
    }
}

#[test]
fn the_commits_of_a_load_are_waived_if_no_query_shows_them() {
    let mut plan = plan(1);
    plan.network.definition = Some(Definition::default());
    assert_eq!(states(&after_load(plan).finish(), "load"), [(Waived, 0)]);
}

#[test]
fn a_failed_transaction_fails_its_own_step_unless_an_expectation_will_report_it() {
    for expects in [false, true] {
        let id = || "t".to_owned();
        let mut plan = plan(1);
        let tx = Tx {
            id: id().into(),
            body: TxBody::Raw("a=b".to_owned()),
            node: names(&[0]).concat().into(),
            fails: None,
            from: None,
        };
        plan.step(Some("t"), Action::Tx(tx));
        if expects {
            plan.with_expect(Condition::Tx { of: id().into() }, None, Window::Within(Ms(1000)));
        }
        let mut sim = Sim::up(&plan);
        sim.began(0);
        let event = TxEvent::Failed {
            reason: "with code 5".to_owned(),
        };
        sim.push(Record::Tx { id: id().into(), event });
        let expected: Vec<_> = (!expects)
            .then_some("ExpectationFailed expect/tx in step 0")
            .into_iter()
            .collect();
        assert_eq!(summarize(&sim.findings), expected);
    }
}

/// The node was last seen at height 2, and may have been `max_lag` blocks further.
#[test]
fn a_wipe_accounts_for_every_transaction_that_the_node_may_have_had() {
    let mut sim = Sim::up(&plan(4));
    sim.node(2, NodeEvent::Wiped);
    recheck(&mut sim, Some(7), 0);
    recheck(&mut sim, Some(8), 0);
    assert_eq!(summarize(&sim.findings), ["SafetyViolated safety/tx-lost of 2 at 8"]);
}

#[test]
fn an_unanswered_lookup_leaves_only_its_node_unchecked() {
    let mut sim = settled(&plan(4), 0);
    recheck(&mut sim, None, 1);
    assert_eq!(states(&sim.tear_down(), "transactions"), [(Unchecked, 1)]);
}

#[test]
fn commits_that_a_node_has_pruned_are_listed_and_do_not_count_as_checked() {
    let mut sim = settled(&plan(4), 0);
    for (node, confirmed) in [(1, 1), (2, 0)] {
        sim.push(Record::CommitsRechecked {
            id: "l".into(),
            node: names(&[node]).concat().into(),
            confirmed,
            lost: Vec::new(),
            pruned: 2,
            unanswered: 0,
        });
    }
    let report = sim.tear_down();
    assert_eq!(states(&report, "transactions"), [(Waived, 1), (Held, 1)]);
    assert_eq!(
        extent(&report, "transactions"),
        "1 commit looked up again (4 more pruned or no longer indexed)"
    );
}
