//! Transactions with a scenario's own messages. The chain's binary converts them from JSON to protobuf, because only it
//! knows its modules. Trialnet then adds the fee and the signature, so the node needs no keyring.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message as _;
use serde_json::{Value, json};
use trialnet_chain::Messages;
use trialnet_chain::accounts::signer_name;
use trialnet_chain::chain_id;
use trialnet_model::plan::command::Exec;
use trialnet_model::{Ms, Plan};
use trialnet_rpc::{CometClient, Rpc, RpcError, RpcFuture};

use super::accounts::{account_number, notation, parse_address};
use super::fee::{GasPrices, with_market_price};
use super::query::{is_unknown_method, query};
use super::tx::{self, SignerData, build_tx, encode_address, module_address};
use super::{CosmosSdk, account, expected_sequence, genesis, proto, schema};

/// The gas limit if the simulation fails and the sender is rich enough. The transaction may still succeed after a
/// pending one.
const FALLBACK_GAS: u64 = 2_000_000;
/// The additional gas for each byte of such a transaction.
const FALLBACK_GAS_PER_BYTE: u64 = 30;
/// The size in bytes of the largest body that is simulated. A request has it in hex, and at most a million bytes.
const MAX_PROBE: usize = 490_000;

/// The gas for paying the fee, which the simulation omits.
const FEE_GAS: u64 = 50_000;

impl Messages for CosmosSdk {
    fn fill_signers<'a>(
        &'a self,
        plan: &'a Plan,
        from: Option<&'a str>,
        messages: &'a mut [Value],
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, ()> {
        Box::pin(async move {
            let signer = account(plan, &signer_name(plan, from.unwrap_or_default()));
            let address = match from {
                Some(_) => signer.address(),
                None => module_address(&signer.address(), "gov"),
            };
            let files = match schema::read_files(rpc).await {
                // Before SDK 0.47, nothing says which field names the signer.
                Err(error) if is_unknown_method(&error) => return Ok(()),
                files => files?,
            };
            let files: Vec<_> = (files.iter())
                .filter_map(|file| proto::AnnotatedFile::decode(&file[..]).ok())
                .collect();
            for message in messages {
                fill_signer(&files, message, &address, &signer.operator());
            }
            Ok(())
        })
    }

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
        Box::pin(
            async move { sign_with_estimate(plan, &signer_name(plan, from), &parse_printed_body(printed)?, rpc).await },
        )
    }
}

/// Sets each missing field of `message` that names its signer, to the `address` or to the validator address `operator`.
fn fill_signer(files: &[proto::AnnotatedFile], message: &mut Value, address: &str, operator: &str) {
    let type_url = message["@type"].as_str().unwrap_or_default();
    let (package, name) = type_url.trim_start_matches('/').rsplit_once('.').unwrap_or_default();
    let of_package = files.iter().filter(|file| file.package == package);
    let Some(kind) = of_package
        .flat_map(|file| &file.messages)
        .find(|kind| kind.name == name)
    else {
        return;
    };
    let Some(fields) = message.as_object_mut() else { return };
    for field in kind
        .fields
        .iter()
        .filter(|field| kind.options.signers.contains(&field.name))
    {
        // JSON may also name a field in camel case.
        let plain = field.name.replace('_', "");
        if fields
            .keys()
            .any(|key| key.replace('_', "").eq_ignore_ascii_case(&plain))
        {
            continue;
        }
        let is_operator = field.options.has_type("ValidatorAddressString") || field.name.starts_with("validator_addr");
        fields.insert(field.name.clone(), if is_operator { operator } else { address }.into());
    }
}

/// Returns the encoded `TxBody` that `tx encode` has printed.
pub(super) fn parse_printed_body(printed: &str) -> Result<Vec<u8>, RpcError> {
    let unsigned = printed.lines().rev().find_map(parse_printed_tx);
    let unsigned = unsigned.ok_or_else(|| RpcError::invalid_response("`tx encode` printed no transaction"))?;
    Ok(unsigned.body)
}

/// Signs a transfer of the coins `amount` to the address `to`, from the account derived from `name`.
pub(super) async fn sign_payment(
    plan: &Plan,
    name: &str,
    to: &str,
    amount: &str,
    rpc: &Rpc,
) -> Result<Vec<u8>, RpcError> {
    let to = match parse_address(to) {
        Some((None, bytes)) => encode_address(&bytes, &notation(plan).prefix),
        Some(_) => to.to_owned(),
        None => return Err(RpcError::invalid_response(format!("\"{to}\" is not an address"))),
    };
    let coins = genesis::parse_amounts(amount).unwrap_or_default();
    let send = proto::MsgSend {
        from: account(plan, name).address(),
        to,
        amount: coins.into_iter().map(tx::coin).collect(),
    };
    let body = tx::body(&proto::any("/cosmos.bank.v1beta1.MsgSend", &send), "");
    sign_with_estimate(plan, name, &body, rpc).await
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

/// Signs an encoded `TxBody` as the account derived from `name`, with the sequence and the gas that a simulation shows.
pub(super) async fn sign_with_estimate(plan: &Plan, name: &str, body: &[u8], rpc: &Rpc) -> Result<Vec<u8>, RpcError> {
    let client = CometClient::new(rpc.connection());
    let signer = account(plan, name);
    let mut data = SignerData {
        chain_id: &chain_id(plan),
        number: read_account_number(plan, name, rpc).await?,
        sequence: 0,
        prices: GasPrices::of(&*with_market_price(plan, rpc).await?),
    };
    let sign = |gas, data: &SignerData<'_>| build_tx(body.to_vec(), gas, &signer, data).encode_to_vec();

    // Unlike a query of the account, a simulation also counts the transactions in the node's mempool.
    let small = tx::body(&tx::send(&signer, &signer, 1), "");
    let probe = build_tx(
        if body.len() > MAX_PROBE { small } else { body.to_vec() },
        0,
        &signer,
        &data,
    );
    let mut used = client.simulate(&probe.encode_to_vec()).await;
    let sequence = used.as_ref().err().and_then(expected_sequence);
    data.sequence = sequence.unwrap_or(0);
    let fallback = FALLBACK_GAS + FALLBACK_GAS_PER_BYTE * body.len() as u64;
    if body.len() > MAX_PROBE {
        return Ok(sign(fallback, &data));
    }
    if sequence.is_some() {
        used = client.simulate(&sign(0, &data)).await;
    }
    let gas = match used {
        Ok(used) => add_margin(used),
        Err(RpcError::Refused { .. }) if can_spare_fee(rpc, &signer.address(), &data.prices, fallback).await? => {
            fallback
        }
        Err(RpcError::Refused { .. }) => {
            let used = read_gas_until_failure(rpc, sign(0, &data)).await;
            used.map_or(fallback, add_margin)
        }
        Err(error) => return Err(error),
    };
    Ok(sign(gas, &data))
}

/// Returns the gas limit for a transaction whose simulation has `used` this much.
const fn add_margin(used: u64) -> u64 {
    (used.saturating_mul(3) / 2).saturating_add(FEE_GAS)
}

/// Returns whether the fee for a `gas` limit takes at most half of each balance of `address`. The chain charges the
/// whole limit before it executes a message, so a higher fee could itself make the message fail.
async fn can_spare_fee(rpc: &Rpc, address: &str, prices: &GasPrices, gas: u64) -> Result<bool, RpcError> {
    let fee: Vec<_> = prices.fee(gas).collect();
    for (denom, amount) in fee {
        let address = address.to_owned();
        let request = proto::QueryBalanceRequest { address, denom };
        let balance = match query(rpc, "/cosmos.bank.v1beta1.Query/Balance", &request).await {
            // Only a balance above 128 bits is no such number.
            Ok(proto::QuerySupplyOfResponse { amount: coin }) => coin.amount.parse().unwrap_or(u128::MAX),
            Err(RpcError::Refused { .. }) => 0,
            Err(error) => return Err(error),
        };
        if amount > balance / 2 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the gas that the simulation of a transaction uses until it fails. Only the error of the gRPC service has it.
async fn read_gas_until_failure(rpc: &Rpc, tx: Vec<u8>) -> Option<u64> {
    let request = proto::SimulateRequest { tx };
    let response = query::<()>(rpc, "/cosmos.tx.v1beta1.Service/Simulate", &request).await;
    let error = response.err()?;
    let (_, after) = error.own_answer()?.rsplit_once("gas used: '")?;
    after.split_once('\'')?.0.parse().ok()
}

/// Returns the number of the account derived from `name`. One that the scenario brings may be in its genesis file.
async fn read_account_number(plan: &Plan, name: &str, rpc: &Rpc) -> Result<u64, RpcError> {
    let overrides = &plan.network.overrides;
    if overrides.account_sources.is_empty() || overrides.first_account_number.is_none() {
        return Ok(account_number(plan, name));
    }
    let address = account(plan, name).address();
    let request = proto::QueryByAddress { address };
    match query(rpc, "/cosmos.auth.v1beta1.Query/AccountInfo", &request).await {
        Ok(proto::QueryAccountInfoResponse { info }) => Ok(info.number),
        Err(RpcError::Refused { .. }) => Ok(account_number(plan, name)),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use trialnet_rpc::Client;
    use trialnet_testutil::HANG_GUARD;

    use super::*;

    /// Signs a transaction for a node that expects the sequence 7, and then answers a simulation with `response`. The
    /// sender has this `balance`.
    async fn auth_info(response: Value, balance: u128) -> proto::AuthInfo {
        let has_asked = Arc::new(AtomicBool::new(false));
        let handler = move |uri: axum::http::Uri| {
            let response = if uri.to_string().contains("Balance") {
                let amount = tx::coin(("uown".to_owned(), balance));
                json!({ "value": BASE64.encode(proto::QuerySupplyOfResponse { amount }.encode_to_vec()) })
            } else if uri.to_string().contains("Simulate") {
                json!({ "code": 6, "log": "inactive proposal with gas used: '40000': unknown request" })
            } else if has_asked.swap(true, Ordering::Relaxed) {
                response.clone()
            } else {
                json!({ "code": 32, "log": "account sequence mismatch, expected 7, got 0" })
            };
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
        let info = auth_info(json!({ "value": value }), 0).await;
        assert_eq!((info.signer_infos[0].sequence, info.fee.gas_limit), (7, 200_000));
        assert_eq!(info.fee.amount[0].amount, "100000");

        let info = auth_info(json!({ "code": 5, "log": "insufficient funds" }), 10_000_000).await;
        assert_eq!(
            (info.signer_infos[0].sequence, info.fee.gas_limit),
            (7, FALLBACK_GAS + 4 * FALLBACK_GAS_PER_BYTE)
        );
    }

    #[tokio::test]
    async fn a_failing_message_of_a_poor_sender_gets_only_the_gas_that_it_uses() {
        let info = auth_info(json!({ "code": 2, "log": "inactive proposal" }), 400_000).await;
        assert_eq!((info.signer_infos[0].sequence, info.fee.gas_limit), (7, 110_000));
    }

    #[test]
    fn only_a_missing_signer_is_filled_in() {
        let kind = |name: &str, signer: &str| proto::AnnotatedMessage {
            name: name.to_owned(),
            fields: vec![proto::AnnotatedField {
                name: signer.to_owned(),
                ..Default::default()
            }],
            options: proto::MessageOptions {
                signers: vec![signer.to_owned()],
            },
        };
        let files = [proto::AnnotatedFile {
            package: "x.v1".to_owned(),
            messages: vec![kind("MsgSend", "from_address"), kind("MsgUnjail", "validator_addr")],
        }];
        let fill = |mut message: Value| {
            fill_signer(&files, &mut message, "me", "my validator");
            message
        };
        assert_eq!(fill(json!({ "@type": "/x.v1.MsgSend" }))["from_address"], "me");
        assert_eq!(
            fill(json!({ "@type": "/x.v1.MsgUnjail" }))["validator_addr"],
            "my validator"
        );
        for complete in [
            json!({ "@type": "/x.v1.MsgSend", "from_address": "other" }),
            json!({ "@type": "/x.v1.MsgSend", "fromAddress": "other" }),
            json!({ "@type": "/y.v1.MsgSend" }),
        ] {
            assert_eq!(fill(complete.clone()), complete);
        }
    }
}
