//! Checked loads.

use trialnet_model::record::workload::{BalanceChange, Execution, Operation, Submission, Tokens, WorkloadEvent};

use super::*;
use crate::load::LoadView;

const FIRST: Operation = Operation {
    client: 0,
    number: 0,
    amount: 1,
};
const CONFLICTING: Operation = Operation { amount: 2, ..FIRST };

/// Adds a checked load to `plan`, and runs that step.
fn start_load(mut plan: Plan) -> Sim {
    let load = Load {
        id: "l".into(),
        checked: true,
        generation: None,
        service: None,
        ..Load::for_blocks()
    };
    let step = plan.step(Some("l"), Action::Load(load));
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.ended(step);
    sim
}

/// Returns the report of a run in which node 0 has acknowledged [`FIRST`], and whose audit has these events.
fn report_audit(mut sim: Sim, audit: impl IntoIterator<Item = WorkloadEvent>) -> Report {
    sim.push(Record::Phase(Phase::Settling));
    sim.run(6000);
    sim.audit();
    let events = [WorkloadEvent::Acknowledged(FIRST, names(&[0]).concat().into())]
        .into_iter()
        .chain(audit)
        .collect();
    sim.push(Record::Workload { id: "l".into(), events });
    sim.tear_down()
}

fn list_codes(report: &Report) -> Vec<&'static str> {
    let mut codes: Vec<_> = report.findings.iter().map(|finding| finding.code.as_str()).collect();
    codes.dedup();
    codes
}

fn judge_audit(audit: impl IntoIterator<Item = WorkloadEvent>) -> Vec<&'static str> {
    list_codes(&report_audit(start_load(plan(4)), audit))
}

fn read_back(node: usize, lost: bool) -> WorkloadEvent {
    WorkloadEvent::ReadBack {
        node: names(&[node]).concat().into(),
        lost: lost.then(|| "key".to_owned()).into_iter().collect(),
    }
}

/// Each execution costs a fee of 0 to 10. `changes` has the amounts spent and received on each node.
fn report_transfers(executed: &[(Operation, bool)], changes: &[(i128, i128)]) -> Report {
    let execute = |&(operation, succeeded): &(Operation, bool)| Execution {
        operation,
        height: 3,
        succeeded,
        fee: (Tokens(0), Tokens(10)),
    };
    let ledger = WorkloadEvent::Ledger {
        height: 5,
        executions: executed.iter().map(execute).collect(),
    };
    let balances = changes.iter().enumerate().map(|(node, &(spent, received))| {
        let change = BalanceChange {
            client: 0,
            spent: Tokens(spent),
            received: Tokens(received),
        };
        WorkloadEvent::Balances(names(&[node]).concat().into(), vec![change])
    });
    report_audit(start_load(plan(4)), [ledger].into_iter().chain(balances))
}

fn judge_transfers(executed: &[(Operation, bool)], changes: &[(i128, i128)]) -> Vec<&'static str> {
    list_codes(&report_transfers(executed, changes))
}

#[test]
fn every_node_must_return_every_acknowledged_write() {
    assert!(judge_audit((0..4).map(|node| read_back(node, false))).is_empty());
    assert_eq!(
        judge_audit((0..4).map(|node| read_back(node, node == 2))),
        ["safety/tx-lost"]
    );
    assert_eq!(
        judge_audit((0..3).map(|node| read_back(node, false))),
        ["evidence/not-evaluated"]
    );
    assert_eq!(judge_audit([WorkloadEvent::NothingCommitted(None)]), ["expect/load"]);
}

#[test]
fn unreadable_state_is_lost_only_if_the_node_has_served_it() {
    let unreadable = WorkloadEvent::Unreadable(names(&[3]).concat().into(), "missing trie node".to_owned());
    for (serving, code) in [(3, "safety/history-lost"), (0, "evidence/not-evaluated")] {
        let events = [
            WorkloadEvent::Served(names(&[serving]).concat().into()),
            unreadable.clone(),
        ];
        let others = (0..3).map(|node| read_back(node, false));
        assert_eq!(judge_audit(others.chain(events)), [code]);
    }
}

#[test]
fn a_nonce_succeeds_once_with_the_acknowledged_transfer() {
    assert!(judge_transfers(&[(FIRST, true), (FIRST, false), (CONFLICTING, false)], &[(5, 1); 4]).is_empty());
    assert_eq!(judge_transfers(&[(FIRST, false)], &[]), ["safety/tx-lost"]);
    for executed in [
        &[(FIRST, true), (FIRST, true)][..],
        &[(FIRST, true), (CONFLICTING, true)],
        &[(CONFLICTING, true)],
    ] {
        assert_eq!(judge_transfers(executed, &[]), ["safety/double-spend"]);
    }
}

#[test]
fn balances_must_match_the_ledger_and_each_other() {
    for changes in [[(5, 2); 4], [(0, 1); 4], [(12, 1); 4], [(5, 1), (5, 1), (5, 1), (6, 1)]] {
        assert_eq!(judge_transfers(&[(FIRST, true)], &changes), ["safety/balance"]);
    }
    assert_eq!(
        judge_transfers(&[(FIRST, true)], &[(5, 1); 3]),
        ["evidence/not-evaluated"]
    );
}

#[test]
fn a_violation_describes_the_transfers_and_the_range_of_fees() {
    for (second, subject) in [(FIRST, "the same transfer"), (CONFLICTING, "two transfers")] {
        let report = report_transfers(&[(FIRST, true), (second, true)], &[]);
        assert_eq!(
            report.findings[0].observed,
            format!("{subject} succeeded at heights 3 and 3")
        );
    }
    assert_eq!(
        report_transfers(&[(FIRST, true)], &[(12, 1)]).findings[0].expected,
        "client 0 has spent 1 to 11, and its recipient has received 1"
    );
}

#[test]
fn the_report_counts_the_requests_and_has_no_throughput() {
    let sent = [Submission::Accepted, Submission::Rejected, Submission::Accepted]
        .map(|submission| WorkloadEvent::Sent(FIRST, names(&[0]).concat().into(), submission));
    let audit = sent.into_iter().chain((0..4).map(|node| read_back(node, false)));
    let sim = start_load(plan(4));
    assert!(LoadView::find(sim.judge.view(), &"l".into()).is_none());
    let report = report_audit(sim, audit);
    assert_eq!(
        extent(&report, "workload"),
        "1 acknowledged operation (requests: 2 accepted, 1 rejected, 0 unknown)"
    );
}

#[test]
fn a_node_whose_only_peer_is_down_need_not_have_the_writes() {
    let mut plan = plan_with_leaf_node();
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = start_load(plan);
    sim.kill(kill, 3);
    sim.mode[4] = Mode::Stalled;
    assert_passed(&report_audit(sim, (0..3).map(|node| read_back(node, false))));
}
