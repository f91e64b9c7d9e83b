//! What a node has said stays true: the results of transactions, its states, and the heights that it serves.

use trialnet_model::record::tx::TxResult;

use super::longest_chain::miners;
use super::*;
use crate::checks::agreement::table::{AgreementTable, HashMatch, MAX_ROWS};

pub(super) fn report_result(sim: &mut Sim, i: usize, height: u64, code: u64) {
    let hash = "AB".to_owned();
    sim.push(Record::TxResults {
        id: "l".into(),
        node: names(&[i]).concat().into(),
        results: vec![TxResult { hash, height, code }],
    });
}

#[test]
fn a_node_with_another_result_than_the_others_is_blamed_even_if_it_reports_first() {
    for (height, code) in [(2, 1), (1, 0)] {
        let mut sim = Sim::up(&plan(4));
        report_result(&mut sim, 2, height, code);
        for i in [0, 1, 3] {
            report_result(&mut sim, i, 2, 0);
        }
        sim.run(2200);
        assert!(sim.judge.should_stop());
        let report = sim.tear_down();
        let finding = assert_only_finding(&report, "safety/tx-result", Class::SafetyViolated, Some(2));
        assert_eq!(
            finding.observed,
            format!("at height {height} with code {code} from validator-2")
        );
    }
}

#[test]
fn a_node_that_changes_a_result_or_a_state_gets_one_finding() {
    for nodes in [1, 4] {
        let mut sim = Sim::up(&plan(nodes));
        (0..nodes).for_each(|i| report_result(&mut sim, i, 2, 0));
        let mut other = sim.clone();
        report_result(&mut sim, 0, 2, 7);
        sim.run(2200);
        assert_only_finding(&sim.tear_down(), "safety/tx-result", Class::SafetyViolated, Some(0));

        other.state(0, 2, "OTHER");
        other.run(2200);
        assert_only_finding(&other.tear_down(), "safety/app-state", Class::SafetyViolated, Some(0));
    }
}

#[test]
fn a_result_from_one_side_of_separated_miners_is_not_final() {
    let mut plan = miners();
    let split = plan.with_split("split", &[&[0, 1], &[2]]);
    let mut sim = Sim::up(&plan);
    sim.inject(split);
    report_result(&mut sim, 2, 3, 0);
    sim.revert("split");
    sim.run(2000);
    (0..3).for_each(|i| report_result(&mut sim, i, 5, 0));
    assert_passed(&sim.finish());
}

#[test]
fn only_a_delay_of_more_than_half_a_block_time_suspends_finality() {
    for (latency, is_suspended) in [(BLOCK / 3, false), (BLOCK / 2, false), (BLOCK / 2 + 1, true)] {
        let mut plan = miners();
        let delay = plan.with_delay("slow", latency);
        let mut sim = Sim::up(&plan);
        sim.inject(delay);
        sim.run(4000);
        sim.wrong_hashes.insert((0, 10), "OTHER".to_owned());
        sim.headers(0, 10, 10);
        assert_eq!(sim.codes().contains(&"safety/hash-change"), !is_suspended, "{latency}");
    }
}

/// Returns a network in its audit, in which node 2 has been restarted at height 22 if `is_restarted`.
fn audited(is_restarted: bool) -> Sim {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[2], FaultDuration::UntilHealed);
    if !is_restarted {
        plan.steps.clear();
    }
    let mut sim = Sim::up(&plan);
    sim.run(4000);
    if is_restarted {
        sim.kill(kill, 2);
        sim.restart("k", 2);
    }
    sim.run(2000);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(1000);
    sim.push(Record::Phase(Phase::Auditing));
    sim
}

fn lack_oldest(sim: &mut Sim, i: usize, below: u64, answer: PrunedAnswer) {
    sim.push(Record::Pruned {
        node: names(&[i]).concat().into(),
        query: Query::Headers,
        below,
        answer,
    });
}

fn corrupted() -> PrunedAnswer {
    PrunedAnswer::Error("database corrupted".to_owned())
}

#[test]
fn an_error_or_a_restart_is_no_proof_of_pruning() {
    for (is_restarted, below, answer, verdict) in [
        (false, 20, PrunedAnswer::NotFound, Verdict::Passed),
        (false, 20, corrupted(), Verdict::Inconclusive),
        (true, 20, PrunedAnswer::NotFound, Verdict::Inconclusive),
        (true, 20, PrunedAnswer::Declared, Verdict::Passed),
        // The new process has had these blocks.
        (true, 30, PrunedAnswer::NotFound, Verdict::Passed),
    ] {
        let mut sim = audited(is_restarted);
        lack_oldest(&mut sim, 2, below, answer.clone());
        sim.audit();
        let report = sim.tear_down();
        assert_eq!(report.verdict, verdict, "{is_restarted} {below} {answer:?}");
        if answer == corrupted() {
            let finding = assert_finding(&report, "evidence/coverage", Class::Inconclusive, Some(2));
            assert!(finding.observed.ends_with("database corrupted"), "{finding:?}");
        }
    }
}

#[test]
fn a_boundary_that_moves_or_that_another_node_shares_is_pruning() {
    for (node, below, verdict) in [
        (2, 20, Verdict::Inconclusive),
        (2, 21, Verdict::Passed),
        (1, 18, Verdict::Passed),
        (1, 5, Verdict::Inconclusive),
    ] {
        let mut sim = audited(true);
        lack_oldest(&mut sim, 2, 20, corrupted());
        let answer = if node == 2 { corrupted() } else { PrunedAnswer::NotFound };
        lack_oldest(&mut sim, node, below, answer);
        sim.audit();
        assert_eq!(sim.tear_down().verdict, verdict, "{node} {below}");
    }
}

#[test]
fn a_hole_is_a_loss_once_it_lasts() {
    for (wait, is_damaged, is_lost) in [(2400, false, false), (2600, false, true), (2600, true, false)] {
        let mut sim = audited(true);
        if is_damaged {
            sim.push(Record::ForcedKill {
                node: names(&[2]).concat().into(),
            });
            sim.headers(2, 1, 30);
        }
        sim.headers(2, 1, 7);
        sim.headers(2, 13, 30);
        for time in [0, wait] {
            sim.run(time);
            sim.push(Record::BlocksAbsent {
                node: names(&[2]).concat().into(),
                heights: (8..=12).collect(),
                detail: "no such block".to_owned(),
            });
        }
        assert_eq!(
            sim.codes().contains(&"safety/history-lost"),
            is_lost,
            "{wait} {is_damaged}"
        );
    }
}

/// Has a node answer twice without its second block, `wait` milliseconds apart, and with its neighbors in between.
pub(super) fn lack_second_block(sim: &mut Sim, i: usize, wait: u64) {
    let absence = Record::BlocksAbsent {
        node: names(&[i]).concat().into(),
        heights: vec![2],
        detail: "no such block".to_owned(),
    };
    sim.push(absence.clone());
    sim.at += wait;
    sim.headers(i, 1, 1);
    sim.headers(i, 3, 3);
    sim.push(absence);
}

#[test]
fn a_hole_before_a_stop_is_a_loss_unless_the_block_returns() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    lack_second_block(&mut sim, 2, 100);
    assert!(sim.judge.lacks_blocks("validator-2"));
    sim.run(2600);

    let mut repaired = sim.clone();
    repaired.headers(2, 2, 2);
    assert!(!repaired.judge.lacks_blocks("validator-2"));
    lack_second_block(&mut repaired, 2, 100);
    assert_eq!(repaired.codes(), [""; 0]);

    lack_second_block(&mut sim, 2, 100);
    assert_eq!(sim.codes(), ["safety/history-lost"]);
}

#[test]
fn a_rollback_withdraws_only_the_heights_above_the_restart() {
    for (restart_height, is_reported) in [(20, true), (10, true), (9, false)] {
        let mut plan = plan(4);
        let stop = plan.with_fault("k", sample::KILL, &[2], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.run(4000);
        sim.kill(stop, 2);
        sim.node(2, NodeEvent::Wiped);
        sim.restart("k", 2);
        sim.at += 1;
        sim.sample(2, restart_height);
        sim.push(Record::CommitsRechecked {
            id: "l".into(),
            node: names(&[2]).concat().into(),
            confirmed: 0,
            lost: vec![("AB".to_owned(), 10)],
            pruned: 0,
            unanswered: 0,
        });
        assert_eq!(sim.codes().contains(&"safety/tx-lost"), is_reported, "{restart_height}");
    }
}

#[test]
fn the_unread_states_are_requested_before_a_stop_and_counted_after_it() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[2], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.states = false;
    sim.run(600);
    let requests = sim.judge.requests_before_stop("validator-2", 11);
    let heights: Vec<_> = requests.into_iter().map(|request| request.heights).collect();
    assert_eq!(
        heights,
        [
            vec![1, 8, 9, 10, 11],
            vec![1, 11],
            (2..=10).collect(),
            (2..=7).collect()
        ]
    );

    sim.kill(kill, 2);
    sim.restart("k", 2);
    sim.states = true;
    let report = sim.finish();
    assert_passed(&report);
    let extent = extent(&report, "app-state");
    assert!(extent.ends_with("2 unread when a node stopped"), "{extent}");
}

#[test]
fn a_long_run_keeps_a_bounded_sample_of_its_heights() {
    let last = 2 * MAX_ROWS as u64;
    let mut table = AgreementTable::default();
    for height in 1..=last {
        for node in [0, 1] {
            table.insert(node_id(node), height, "A", None, Ms(0));
        }
    }
    assert!(table.undisputed(last).count() <= MAX_ROWS);
    assert_eq!(table.count_compared(..), last);
    for height in [1024, last - 1] {
        assert_ne!(table.insert(node_id(0), height, "B", None, Ms(0)), HashMatch::Agrees);
    }
}

#[test]
fn a_step_that_changes_the_data_excuses_only_heights_that_the_node_has_not_served_since() {
    for (served_from, verdict) in [(20, Verdict::Passed), (1, Verdict::Inconclusive)] {
        let mut sim = audited(true);
        sim.node(2, NodeEvent::Wiped);
        sim.headers(2, served_from, 30);
        lack_oldest(&mut sim, 2, 20, PrunedAnswer::NotFound);
        sim.audit();
        assert_eq!(sim.tear_down().verdict, verdict, "{served_from}");
    }
}
