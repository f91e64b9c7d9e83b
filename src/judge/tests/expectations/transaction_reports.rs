//! What each node's reports about a transaction prove, across failed lookups, restarts and state sync.

use super::*;

fn plan_expecting_tx(nodes: Option<&[usize]>) -> Plan {
    plan_expecting(Condition::Tx { of: "t".into() }, nodes, WITHIN_A_SECOND)
}

fn record(sim: &mut Sim, event: TxEvent) {
    let id = "t".to_owned();
    sim.push(Record::Tx { id: id.into(), event });
}

fn accept(sim: &mut Sim) {
    let (node, hash) = ("validator-0".to_owned(), "AB".to_owned());
    record(
        sim,
        TxEvent::Accepted {
            node: node.into(),
            hash,
        },
    );
}

fn commit(sim: &mut Sim, i: usize) {
    let (node, height, code) = (format!("validator-{i}"), 2, 0);
    record(
        sim,
        TxEvent::Committed {
            node: node.into(),
            height,
            code,
        },
    );
}

#[test]
fn a_restarted_node_must_confirm_its_commit() {
    let mut sim = Sim::up(&plan_expecting_tx(Some(&[1])));
    accept(&mut sim);
    commit(&mut sim, 1);
    sim.started(1, 2);
    sim.began(0);
    let unconfirmed = "validator-1: committed earlier, unconfirmed since the node restarted";
    assert_eq!(first_outcome(&sim), ("pending", unconfirmed.into()));
    assert_eq!(
        sim.judge.view().stale_tx(&"t".into(), "validator-1").as_deref(),
        Some("AB")
    );
    commit(&mut sim, 1);
    assert_eq!(first_outcome(&sim), ("met", "validator-1: height 2".into()));
    assert_eq!(sim.judge.view().stale_tx(&"t".into(), "validator-1"), None);
}

#[test]
fn a_failed_lookup_does_not_prove_that_a_transaction_is_missing() {
    for (last, expected) in [(Some("no index"), "inconclusive"), (None, "failed")] {
        let mut sim = begin_step(&plan_expecting_tx(Some(&[1])));
        accept(&mut sim);
        for error in [Some("busy"), last] {
            let (node, error) = ("validator-1".to_owned(), error.map(str::to_owned));
            record(
                &mut sim,
                TxEvent::Lookup {
                    node: node.into(),
                    error,
                },
            );
        }
        sim.run(1200);
        assert_eq!(first_outcome(&sim).0, expected);
    }
}

#[test]
fn a_node_with_state_sync_may_lack_a_transaction_only_if_a_fault_has_wiped_it() {
    for (wipe, target, expected) in [(true, 3, "met"), (false, 3, "pending"), (true, 2, "pending")] {
        let mut plan = plan_expecting_tx(None);
        plan.network.nodes[3].sync = SyncMode::State;
        let kill = plan.with_fault("k", sample::KILL, &[target], FaultDuration::UntilHealed);
        plan.fault_mut(kill).wipe = wipe;
        let mut sim = Sim::up(&plan);
        accept(&mut sim);
        sim.kill(kill, target);
        sim.node(3, NodeEvent::Wiped);
        sim.restart("k", target);
        (0..3).for_each(|i| commit(&mut sim, i));
        sim.began(0);
        assert_eq!(first_outcome(&sim).0, expected, "{wipe} {target}");
    }
}
