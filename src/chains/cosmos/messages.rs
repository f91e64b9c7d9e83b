//! Transactions with a scenario's own messages. The chain's binary converts them from JSON to protobuf, because only it
//! knows its modules. Trialnet then adds the fee and the signature, so the node needs no keyring.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message as _;
use serde_json::{Value, json};
use trialnet_chain::Messages;
use trialnet_chain::accounts::key_name;
use trialnet_model::plan::command::Exec;
use trialnet_model::{Ms, Plan};
use trialnet_rpc::{CometClient, Rpc, RpcError, RpcFuture};

use super::{CosmosSdk, account, expected_sequence, proto, sign_body};

/// The gas limit if the simulation fails. The transaction may still succeed after a pending one.
const FALLBACK_GAS: u64 = 2_000_000;

/// The gas for paying the fee, which the simulation omits.
const FEE_GAS: u64 = 50_000;

impl Messages for CosmosSdk {
    fn encode_command(&self, id: &str, messages: &[Value], program: &str, home: &str) -> Exec {
        let file = format!("trialnet-tx-{id}.json");
        let unsigned = json!({ "body": { "messages": messages }, "auth_info": { "fee": {} } });
        Exec {
            args: [program, "tx", "encode", &file, "--home", home]
                .map(str::to_owned)
                .into(),
            env: BTreeMap::new(),
            files: [(file, unsigned.to_string().into_bytes())].into(),
            timeout: Ms::secs(60),
        }
    }

    fn sign<'a>(&'a self, plan: &'a Plan, from: &'a str, printed: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let unsigned = printed.lines().rev().find_map(parse_printed_tx);
            let unsigned = unsigned.ok_or_else(|| RpcError::invalid_response("`tx encode` printed no transaction"))?;
            sign_with_estimate(plan, from, &unsigned.body, rpc).await
        })
    }
}

/// Parses a line that `tx encode` has printed; `None` unless it is a transaction with a body.
fn parse_printed_tx(line: &str) -> Option<proto::TxRaw> {
    let bytes = BASE64.decode(line).ok()?;
    let tx = proto::TxRaw::decode(&*bytes).ok()?;
    if tx.body.is_empty() {
        return None;
    }
    Some(tx)
}

/// Signs an encoded `TxBody` as the scenario's account `from`, with the sequence and the gas that a simulation shows.
pub(super) async fn sign_with_estimate(plan: &Plan, from: &str, body: &[u8], rpc: &Rpc) -> Result<Vec<u8>, RpcError> {
    let plan = &*super::fee::with_market_price(plan, rpc).await?;
    let name = key_name(from);
    let client = CometClient::new(rpc.connection());
    let signer = account(plan, &name);

    // Unlike a query of the account, a simulation also counts the transactions in the node's mempool.
    let probe = sign_body(plan, &name, &signer, 0, body.to_vec(), 0);
    let mut used = client.simulate(&probe).await;
    let sequence = used.as_ref().err().and_then(expected_sequence);
    if let Some(sequence) = sequence {
        let probe = sign_body(plan, &name, &signer, sequence, body.to_vec(), 0);
        used = client.simulate(&probe).await;
    }
    let gas = match used {
        Ok(used) => (used.saturating_mul(3) / 2).saturating_add(FEE_GAS),
        Err(RpcError::Refused { .. }) => FALLBACK_GAS,
        Err(error) => return Err(error),
    };
    Ok(sign_body(
        plan,
        &name,
        &signer,
        sequence.unwrap_or(0),
        body.to_vec(),
        gas,
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use trialnet_rpc::Client;
    use trialnet_testutil::HANG_GUARD;

    use super::*;

    /// Signs a transaction for a node that expects the sequence 7, and then answers a simulation with `response`.
    async fn auth_info(response: Value) -> proto::AuthInfo {
        let has_asked = Arc::new(AtomicBool::new(false));
        let handler = move |_: axum::http::Uri| {
            let mismatch = json!({ "code": 32, "log": "account sequence mismatch, expected 7, got 0" });
            let is_second = has_asked.swap(true, Ordering::Relaxed);
            let response = if is_second { response.clone() } else { mismatch };
            async move { axum::Json(json!({ "jsonrpc": "2.0", "id": 1, "result": { "response": response } })) }
        };
        let address = trialnet_testutil::serve(handler).await;
        let rpc = Client::default().node(
            address,
            trialnet_model::definition::query::BuiltinClient::Cometbft,
            HANG_GUARD,
        );
        let mut plan = trialnet_samples::plan("cosmos-sdk", 1, 0);
        plan.network.config.insert("gas_price".into(), "0.5uown".into());
        let printed = format!("a warning\n{}\n", BASE64.encode(b"\x0a\x04body"));
        let signed = CosmosSdk.sign(&plan, "alice", &printed, &rpc).await.unwrap();
        let signed = proto::TxRaw::decode(&*signed).unwrap();
        assert_eq!(signed.body, b"body");
        proto::AuthInfo::decode(&*signed.auth_info).unwrap()
    }

    #[tokio::test]
    async fn a_simulation_gives_the_sequence_and_the_gas() {
        let value = BASE64.encode(r#"{"gas_info":{"gas_used":"100000"}}"#);
        let info = auth_info(json!({ "value": value })).await;
        assert_eq!((info.signer_infos[0].sequence, info.fee.gas_limit), (7, 200_000));
        assert_eq!(info.fee.amount[0].amount, "100000");

        let info = auth_info(json!({ "code": 5, "log": "insufficient funds" })).await;
        assert_eq!((info.signer_infos[0].sequence, info.fee.gas_limit), (7, FALLBACK_GAS));
    }
}
