//! Tests of validator set changes on the in-memory backend, whose chain applies them only if it knows the keys.

use trialnet_model::definition::Definition;
use trialnet_model::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::query::{self, Queries, SendTxQuery};

use super::*;

/// Returns a plan that requests a new voting power for `validator-3`.
fn plan_power_change(power: u64, within: Ms) -> Plan {
    let membership = Membership {
        id: "swap".to_owned(),
        by: ChangeMethod::Request,
        changes: vec![PowerChange {
            validator: "validator-3".to_owned(),
            power,
        }],
        through: vec!["validator-0".to_owned()],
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
            ..trialnet_chain::BuiltinClient::Cometbft.into()
        },
        ..trialnet_chain::chain_by_name("devnode").definition(&plan.network)
    });
    let nodes = plan.network.nodes.iter().filter(|_| with_keys);
    let keys: Vec<_> = nodes
        .map(|node| (node.name.clone(), node.name.to_uppercase()))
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

#[tokio::test(start_paused = true)]
async fn a_transaction_waits_for_a_node_that_catches_up_but_not_forever() {
    for (until, is_refused) in [(20, false), (u64::MAX, true)] {
        let tx = trialnet_model::Tx {
            id: "write".to_owned(),
            body: trialnet_model::TxBody::Raw("a=b".to_owned()),
            node: "validator-0".to_owned(),
        };
        for (plan, code) in [
            (plan(vec![("write", Action::Tx(tx))]), "expect/tx-refused"),
            (plan_power_change(20, Ms::secs(10)), "membership/refused"),
        ] {
            let ended = run_with(plan, Tamper::None, |memory, _, event| {
                if matches!(event, Event::Record(first) if matches!(first.record, Record::Begin { .. })) {
                    memory.add_defect("validator-0", trialnet_testkit::NodeDefect::SyncsUntil(until));
                }
            })
            .await;
            assert_eq!(
                ended.codes().iter().any(|(found, _)| *found == code),
                is_refused,
                "{:?}",
                ended.codes()
            );
            assert_eq!(ended.memory.count_txs(), usize::from(!is_refused));
        }
    }
}
