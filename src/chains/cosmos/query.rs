//! Queries to the SDK's modules, through CometBFT's `abci_query`.

use prost::Message;
use trialnet_rpc::{CometClient, Rpc, RpcError};

/// Calls a gRPC method such as `/cosmos.bank.v1beta1.Query/SupplyOf` at the node's latest height.
pub(super) async fn query<T: Message + Default>(
    rpc: &Rpc,
    method: &str,
    request: &impl Message,
) -> Result<T, RpcError> {
    let client = CometClient::new(rpc.connection());
    decode(&client.query(method, &request.encode_to_vec(), None).await?)
}

pub(super) fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, RpcError> {
    T::decode(bytes).map_err(RpcError::invalid_response)
}

/// Returns whether the node says that it has no such method. No other error shows which version of a module it has.
pub(super) fn is_unknown_method(error: &RpcError) -> bool {
    matches!(error, RpcError::Refused { message, .. } if message.contains("unknown query path"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_not_ready_does_not_lack_the_method() {
        let refused = |message: &str| is_unknown_method(&RpcError::refused(6_u64, message.to_owned()));
        assert!(refused("unknown query path: unknown request"));
        assert!(!refused(
            "WasmApp is not ready; please wait for first block: invalid height"
        ));
    }
}
