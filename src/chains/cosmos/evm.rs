//! Chains that run an EVM beside their modules, such as those of `github.com/cosmos/evm`.

use std::net::IpAddr;

use serde_json::{Value, json};
use trialnet_model::definition::spec::JobOutput;
use trialnet_model::definition::{Definition, Port};
use trialnet_rpc::{CometClient, EVM, Rpc, RpcError};

use super::defaults::{APP_FILE, written_file};
use super::proto;
use super::query::{is_unknown_method, query};
use crate::cometbft::config::CONFIG_FILE;
use crate::ethereum::Endpoint;

/// The port of the EVM's WebSocket server, which starts together with that of [`EVM`].
const WEBSOCKET: &str = "evm-ws";

/// Adds the ports of the EVM.
pub(super) fn add_ports(definition: &mut Definition) {
    for (name, number) in [(EVM, 8545), (WEBSOCKET, 8546)] {
        let port = Port {
            number,
            ..Port::default()
        };
        definition.components[0].ports.entry(name.to_owned()).or_insert(port);
    }
}

/// Sets the listen addresses of the EVM in `app`, the content of `app.toml`. `port_of` returns a reserved port.
pub(super) fn set_addresses(app: &mut Value, ip: IpAddr, port_of: impl Fn(&str) -> Option<u16>) {
    for (name, key) in [(EVM, "address"), (WEBSOCKET, "ws-address")] {
        if let Some(port) = port_of(name) {
            app["json-rpc"][key] = format!("{ip}:{port}").into();
        }
    }
}

/// Returns the table `evm` of the `app.toml` that the setup `job` has written; `None` on a chain without an EVM.
pub(super) fn read_settings(job: &JobOutput) -> Option<toml::Value> {
    toml::from_slice::<toml::Table>(written_file(job, APP_FILE))
        .ok()?
        .remove("evm")
}

/// Returns `defaults`, the `config.toml` of the setup `job`, with the application's mempool if the EVM has one and
/// CometBFT offers that type. The node does not start otherwise, although `init` writes another type.
pub(super) fn with_mempool_type(defaults: String, job: &JobOutput) -> String {
    let has_mempool = read_settings(job).is_some_and(|evm| evm.get("mempool").is_some());
    // Only a comment lists the types.
    let is_offered = String::from_utf8_lossy(written_file(job, CONFIG_FILE)).contains("\"app\"");
    let mut core: toml::Table = defaults.parse().unwrap_or_default();
    match core.get_mut("mempool").and_then(|mempool| mempool.get_mut("type")) {
        Some(kind) if has_mempool && is_offered => *kind = "app".into(),
        _ => return defaults,
    }
    core.to_string()
}

/// Describes the EVM's token in the bank's `state` unless the genesis does. The module does not start without that,
/// although `init` omits it.
pub(super) fn add_token_metadata(state: &mut Value) {
    let Some(denom) = state["evm"]["params"]["evm_denom"].as_str().map(str::to_owned) else {
        return;
    };
    let Some(Value::Array(known)) = state.pointer_mut("/bank/denom_metadata") else {
        return;
    };
    // The list of a large genesis file has references in place of tables.
    if known
        .iter()
        .any(|token| token["base"].as_str().is_none_or(|base| base == denom))
    {
        return;
    }
    let display = format!("whole{denom}");
    known.push(json!({
        "base": denom, "display": display, "name": denom, "symbol": denom.to_uppercase(),
        "denom_units": [{ "denom": denom, "exponent": 0 }, { "denom": display, "exponent": 18 }],
    }));
}

/// Returns the current base fee, as a multiple of 10^-18 of the EVM's token. Empty without such a fee market, which an
/// upgrade may have removed.
pub(super) async fn read_base_fee(rpc: &Rpc) -> Result<Vec<proto::Coin>, RpcError> {
    let amount = match query(rpc, "/cosmos.evm.feemarket.v1.Query/BaseFee", &()).await {
        Ok(proto::QueryBaseFeeResponse { base_fee }) if !base_fee.is_empty() => base_fee,
        Err(error) if !is_unknown_method(&error) => return Err(error),
        _ => return Ok(Vec::new()),
    };
    let response: proto::QueryEvmParamsResponse = query(rpc, "/cosmos.evm.vm.v1.Query/Params", &()).await?;
    let denom = response.params.evm_denom;
    Ok(vec![proto::Coin { denom, amount }])
}

/// Returns the EVM endpoint of the node behind `rpc`. Its chain ID is independent of CometBFT's.
pub(super) async fn connect(rpc: &Rpc) -> Result<Endpoint, RpcError> {
    let client = CometClient::new(rpc.connection()).evm();
    let client = client.ok_or_else(|| RpcError::unsupported("Ethereum transactions"))?;
    let chain_id = client.quantity("eth_chainId", json!([])).await?;
    let chain_id = u64::try_from(chain_id).map_err(RpcError::invalid_response)?;
    Ok(Endpoint { client, chain_id })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_gets_metadata_only_if_it_has_none() {
        let mut state = json!({ "evm": { "params": { "evm_denom": "atest" } }, "bank": { "denom_metadata": [] } });
        add_token_metadata(&mut state);
        add_token_metadata(&mut state);
        let tokens = state["bank"]["denom_metadata"].as_array().unwrap();
        assert_eq!(tokens.len(), 1);
        assert_eq!(
            tokens[0]["denom_units"][1],
            json!({ "denom": tokens[0]["display"], "exponent": 18 })
        );
    }
}
