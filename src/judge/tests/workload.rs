//! Checked loads.

use trialnet_model::workload::{BalanceChange, Execution, Operation, Tokens, WorkloadEvent};

use super::*;

const FIRST: Operation = Operation {
    client: 0,
    number: 0,
    amount: 1,
};
const CONFLICTING: Operation = Operation { amount: 2, ..FIRST };

/// Returns the codes of a run in which node 0 has acknowledged [`FIRST`], and whose audit has these events.
fn judge_audit(audit: impl IntoIterator<Item = WorkloadEvent>) -> Vec<&'static str> {
    let mut plan = plan(4);
    let step = plan.step(
        Some("l"),
        Action::Load(Load {
            id: "l".into(),
            checked: true,
            ..Load::for_blocks()
        }),
    );
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.ended(step);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(6000);
    sim.audit();
    let events = [WorkloadEvent::Acknowledged(FIRST, names(&[0]).concat())]
        .into_iter()
        .chain(audit)
        .collect();
    sim.push(Record::Workload { id: "l".into(), events });
    let mut codes = Vec::from_iter(sim.tear_down().findings.iter().map(|finding| finding.code.as_str()));
    codes.dedup();
    codes
}

fn read_back(node: usize, lost: bool) -> WorkloadEvent {
    WorkloadEvent::ReadBack {
        node: names(&[node]).concat(),
        lost: Vec::from_iter(lost.then(|| "key".to_owned())),
    }
}

/// Each execution costs a fee of 0 to 10. `changes` has the amounts spent and received on each node.
fn judge_transfers(executed: &[(Operation, bool)], changes: &[(i128, i128)]) -> Vec<&'static str> {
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
        WorkloadEvent::Balances(names(&[node]).concat(), vec![change])
    });
    judge_audit([ledger].into_iter().chain(balances))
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
