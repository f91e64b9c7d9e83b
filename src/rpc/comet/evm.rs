//! The Ethereum transactions of a CometBFT application that has the port [`EVM`].
//!
//! The application wraps each in a transaction of its own, with another hash. Trialnet knows it by Ethereum's hash,
//! which it marks with `0x`.

use serde::Deserialize;

use super::events::Execution;
use super::{CometClient, nullable};
use crate::{EVM, EthClient, NodeClient as _, RpcError};

const PREFIX: &str = "0x";
/// The first byte of an Ethereum transaction with dynamic fees (EIP-1559). No protobuf message can start with it.
const DYNAMIC_FEE_TYPE: u8 = 2;

/// The result of any transaction in a block.
pub(super) struct EvmResult {
    /// Ethereum's hash, if the transaction has one.
    pub(super) hash: Option<String>,
    pub(super) has_succeeded: bool,
}

#[derive(Deserialize)]
struct BlockResults {
    #[serde(default, deserialize_with = "nullable")]
    txs_results: Vec<Execution>,
}

impl CometClient {
    /// Returns the client of the node's port [`EVM`], if it has one.
    #[must_use]
    pub fn evm(&self) -> Option<EthClient> {
        let connection = self.connection.to_port(EVM, None).ok()?;
        (connection.base != self.connection.base).then(|| EthClient::new(connection))
    }

    pub(super) fn evm_for_tx(&self, tx: &[u8]) -> Option<EthClient> {
        tx.starts_with(&[DYNAMIC_FEE_TYPE]).then(|| self.evm())?
    }

    /// Returns the client that can look `hash` up, and the hash without its mark, if it is Ethereum's.
    pub(super) fn evm_for_hash<'a>(&self, hash: &'a str) -> Option<(EthClient, &'a str)> {
        let digits = hash.strip_prefix(PREFIX)?;
        Some((self.evm()?, digits))
    }

    pub(super) async fn read_evm_results(&self, height: u64) -> Result<Vec<EvmResult>, RpcError> {
        let block: BlockResults = self.stream("block_results", ("height", height.to_string())).await?;
        Ok(block.txs_results.into_iter().map(to_evm_result).collect())
    }
}

fn to_evm_result(execution: Execution) -> EvmResult {
    let code = execution.code.0;
    let events = execution.into_details().events;
    let event = &events["ethereum_tx"];
    EvmResult {
        hash: event["ethereumTxHash"].as_str().map(mark),
        // The wrapper of a reverted call succeeds.
        has_succeeded: code == 0 && event["ethereumTxFailed"].is_null(),
    }
}

pub(super) async fn send_txs(evm: EthClient, txs: &[Vec<u8>]) -> Vec<Result<String, RpcError>> {
    let results = evm.send_txs(txs).await;
    results.into_iter().map(|hash| Ok(mark(&hash?))).collect()
}

fn mark(hash: &str) -> String {
    format!("{PREFIX}{}", hash.trim_prefix(PREFIX).to_lowercase())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reverted_call_has_failed_although_its_code_is_zero() {
        let result = |keys: &[&str]| {
            let attributes: Vec<_> = keys.iter().map(|key| json!({ "key": key, "value": "0xAB" })).collect();
            let execution = json!({ "code": 0, "events": [{ "type": "ethereum_tx", "attributes": attributes }] });
            let result = to_evm_result(serde_json::from_value(execution).unwrap());
            (result.hash, result.has_succeeded)
        };
        let hash = Some("0xab".to_owned());
        assert_eq!(result(&["ethereumTxHash"]), (hash.clone(), true));
        assert_eq!(result(&["ethereumTxHash", "ethereumTxFailed"]), (hash, false));
        assert_eq!(result(&[]), (None, true));
    }
}
