//! Checks that the chain rejects a transaction with the error that its step expects.
//!
//! The judge does not track such a transaction, because to it any failure is a finding.

use serde_json::{Value, json};
use trialnet_model::Tx;
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_rpc::RpcError;

use super::failure::StepFailure;
use crate::network::Network;
use crate::probe::poll_until;
use crate::results::describe_tx;
use crate::tx_results::{is_malformed, meets_fails, rejects_fee_or_signature, with_advice};

/// Waits until a block includes the transaction `hash`, which its node has accepted, and checks its result.
pub(super) async fn wait_for_rejection(network: &Network, step: usize, tx: &Tx, hash: &str) -> Result<(), StepFailure> {
    let rpc = &network.rpc[&tx.node];
    let look_up = || async {
        match rpc.tx(hash).await {
            Ok(Some(found)) => Ok(describe_tx(hash, &found, Some(rpc.tx_details(hash).await?))),
            Ok(None) | Err(RpcError::NotFinal(_)) => Err(None),
            Err(error) => Err(Some(error)),
        }
    };
    let within = network.plan.timeouts.start;
    match poll_until(within, look_up).await.map_err(|timed_out| timed_out.last) {
        Ok(result) => check_rejection(network, step, tx, result),
        Err(Some(error)) => Err(StepFailure::infra(InfraCode::Rpc, describe_expected(tx), error)),
        Err(None) => {
            let observed = format!("{} accepted it, but no final block includes it", tx.node);
            Err(StepFailure::unmet(FindingCode::ExpectTx, describe_expected(tx), observed).with_timeout(within))
        }
    }
}

/// Checks the `error` with which a node has answered the submission of a transaction that must fail.
pub(super) fn check_refusal(network: &Network, step: usize, tx: &Tx, error: &RpcError) -> Result<(), StepFailure> {
    let Some(answer) = error.own_answer() else {
        let observed = format!("{} has not examined it: {error}", tx.node);
        return Err(StepFailure::unmet(
            FindingCode::ExpectTx,
            describe_expected(tx),
            observed,
        ));
    };
    check_rejection(network, step, tx, json!({ "error": answer }))
}

/// Records the `result` of a transaction that must fail, and checks its `error`.
fn check_rejection(network: &Network, step: usize, tx: &Tx, result: Value) -> Result<(), StepFailure> {
    network.record_result(step, &tx.id, result.clone());
    let expected = describe_expected(tx);
    let observed = match result["error"].as_str() {
        Some(error) if meets_fails(network, error, tx.fails.as_deref().unwrap_or_default()) => return Ok(()),
        Some(error) if is_malformed(network, error) || rejects_fee_or_signature(network, error) => {
            return Err(StepFailure::infra(
                InfraCode::InvalidTx,
                expected,
                with_advice(network, error),
            ));
        }
        Some(error) => format!("it failed with another error: {error:.400}"),
        None => format!("it succeeded at height {}", result["height"]),
    };
    Err(StepFailure::unmet(FindingCode::ExpectTx, expected, observed))
}

fn describe_expected(tx: &Tx) -> String {
    format!(
        "the transaction fails with \"{}\"",
        tx.fails.as_deref().unwrap_or_default()
    )
}
