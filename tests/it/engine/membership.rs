//! Tests of validator set changes on the in-memory backend, whose chain applies them only if it knows the keys.

use trialnet_model::definition::Definition;
use trialnet_model::definition::query::{self, Queries, SendTxQuery};
use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_testkit::{Degradation, Request};

use super::*;

/// Returns a plan that requests a new voting power for `validator-3`.
fn plan_power_change(power: u64, within: Ms) -> Plan {
    let membership = Membership {
        id: "swap".into(),
        by: ChangeMethod::Request,
        changes: vec![PowerChange {
            validator: "validator-3".into(),
            power,
        }],
        through: vec!["validator-0".into()],
        within,
    };
    plan(vec![("swap", Action::Membership(membership))])
}

async fn run_power_change(power: u64) -> EndedRun {
    run_with(plan_power_change(power, Ms(500)), Tamper::None, |_, _, _| {}).await
}

/// Runs a power change through a definition's `set_validator` request, which the double can send only `with_keys`.
async fn run_defined_change(with_keys: bool) -> EndedRun {
    let mut plan = plan_power_change(20, Ms::secs(10));
    let query = query::Query {
        request: query::Request::get("rpc", "/"),
        pointer: String::new(),
    };
    plan.network.definition = Some(Definition {
        validator_id: Some("{{ node.name }}".to_owned()),
        queries: Queries {
            set_validator: Some(SendTxQuery {
                query,
                code: None,
                commits: false,
            }),
            ..trialnet_model::definition::query::BuiltinClient::Cometbft.into()
        },
        ..trialnet_chains::chain_by_name("devnode").definition(&plan.network)
    });
    let nodes = plan.network.nodes.iter().filter(|_| with_keys);
    let keys: Vec<_> = nodes
        .map(|node| (node.name.to_string(), node.name.to_uppercase()))
        .collect();
    run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(first) if matches!(first.record, Record::Begin { .. })) {
            memory.set_keys(keys.clone());
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_definitions_request_changes_the_validators() {
    run_defined_change(true).await.assert_verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_cannot_be_sent_is_not_the_chains_failure() {
    let ended = run_defined_change(false).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/invalid-tx", None)]);
}

#[tokio::test(start_paused = true)]
async fn a_change_that_never_takes_effect_is_detected() {
    let ended = run_power_change(20).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("membership/not-in-force", None)]);
    let observed = &ended.finished.report.findings[0].observed;
    assert!(observed.contains("validator-3=10"), "{observed}");
}

#[tokio::test(start_paused = true)]
async fn removing_an_unconfirmed_validator_is_refused() {
    let ended = run_power_change(0).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("membership/refused", None)]);
}

/// Runs an action on `validator-0`, which catches up from the start of the steps until the height `until`.
async fn run_while_syncing(action: Action, until: u64) -> EndedRun {
    run_with_defect(action, NodeDefect::SyncsUntil(until)).await
}

/// Runs an action on `validator-0`, which has a defect from the start of the steps.
async fn run_with_defect(action: Action, defect: NodeDefect) -> EndedRun {
    let mut plan = plan(vec![("", Action::Wait(Ms(100))), ("sent", action)]);
    // A node that syncs for good fails `recovery`, which would end the run just before the step gives up.
    plan.invariants.continue_on_failure = matches!(defect, NodeDefect::SyncsUntil(_));
    run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(timed) if matches!(timed.record, Record::Phase(Phase::Running))) {
            memory.add_defect(&"validator-0".into(), defect);
        }
    })
    .await
}

fn send(body: TxBody) -> Action {
    Action::Tx(Tx {
        id: "sent".into(),
        body,
        node: "validator-0".into(),
        fails: None,
        from: None,
    })
}

fn change_power(within: Ms) -> Action {
    plan_power_change(20, within).steps.remove(0).action
}

#[tokio::test(start_paused = true)]
async fn a_transaction_waits_for_a_node_that_catches_up_but_not_forever() {
    for (until, is_refused) in [(20, false), (u64::MAX, true)] {
        for (action, code) in [
            (send(TxBody::Raw("a=b".to_owned())), "expect/tx-refused"),
            (change_power(Ms(500)), "membership/refused"),
        ] {
            let ended = run_while_syncing(action, until).await;
            let codes = ended.codes();
            assert_eq!(codes.iter().any(|(found, _)| *found == code), is_refused, "{codes:?}");
            assert_eq!(ended.memory.count_txs(), usize::from(!is_refused));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_submission_without_a_response_blames_the_node_unless_the_connection_failed() {
    let submission = |how| NodeDefect::Degraded(Request::SendTx, how);
    for (defect, code) in [
        (submission(Degradation::Hangs), "expect/tx-refused"),
        (submission(Degradation::Disconnected), "infra/rpc"),
        (NodeDefect::Hangs, "liveness/hang"),
    ] {
        let ended = run_with_defect(send(TxBody::Raw("a=b".to_owned())), defect).await;
        assert_eq!(ended.codes().iter().map(|(code, _)| *code).collect::<Vec<_>>(), [code]);
    }
}

/// Without the validators' keys the double applies no change, so both steps fail. They must not fail early.
#[tokio::test(start_paused = true)]
async fn a_change_is_judged_only_after_its_node_has_caught_up() {
    let removal = TxBody::Power {
        validator: "validator-3".into(),
        power: 0,
    };
    // Height 40 follows 2 s after the start, and the steps begin within the first 200 ms.
    let (sync_time, within) = (Ms(1800), Ms::secs(1));
    for (action, shortest) in [(send(removal), sync_time), (change_power(within), sync_time + within)] {
        let timings = run_while_syncing(action, 40).await.finished.report.timings;
        assert!(timings["run"] >= shortest.0, "{timings:?}");
    }
}
