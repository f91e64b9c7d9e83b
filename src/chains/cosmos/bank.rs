//! Queries to the bank module for the supply and the holders of the staking token.

use prost::Message as _;
use trialnet_chain::Balances;
use trialnet_rpc::{CometClient, METHOD_NOT_FOUND, Rpc, RpcError};

use super::proto;
use super::query::is_unknown_method;

/// The number of token holders requested per page of a `DenomOwners` query.
const PAGE: u64 = 500;

/// Returns the sum of all balances, including module accounts, and the bank's supply after the block at `height`.
pub(crate) async fn balances(rpc: &Rpc, denom: &str, height: u64) -> Result<Balances, RpcError> {
    let client = CometClient::new(rpc.connection());
    let request = proto::QuerySupplyOfRequest {
        denom: denom.to_owned(),
    };
    let path = "/cosmos.bank.v1beta1.Query/SupplyOf";
    let response = client.query(path, &request.encode_to_vec(), Some(height)).await?;
    let supply = parse_amount(&response).ok_or_else(|| unreadable("the supply cannot be decoded"))?;
    let mut sum: u128 = 0;
    let mut next = Vec::new();
    loop {
        let request = proto::QueryDenomOwnersRequest {
            denom: denom.to_owned(),
            pagination: proto::PageRequest { key: next, limit: PAGE },
        };
        let path = "/cosmos.bank.v1beta1.Query/DenomOwners";
        let response = match client.query(path, &request.encode_to_vec(), Some(height)).await {
            Err(error) if is_unknown_method(&error) => {
                let reason = "the bank module cannot list the holders of a token, which needs Cosmos SDK 0.46 or later";
                return Err(RpcError::refused(METHOD_NOT_FOUND, reason.to_owned()));
            }
            response => response?,
        };
        let (page_sum, after) =
            parse_holders_page(&response).ok_or_else(|| unreadable("the token holders cannot be decoded"))?;
        sum = sum
            .checked_add(page_sum)
            .ok_or_else(|| unreadable("the sum of the balances overflows 128 bits"))?;
        if after.is_empty() {
            return Ok(Balances { sum, supply });
        }
        next = after;
    }
}

/// Returns the balance of one account after the block at `height`.
pub(super) async fn balance(rpc: &Rpc, address: String, denom: &str, height: u64) -> Result<u128, RpcError> {
    let request = proto::QueryBalanceRequest {
        address,
        denom: denom.to_owned(),
    };
    let client = CometClient::new(rpc.connection());
    let response = client
        .query(
            "/cosmos.bank.v1beta1.Query/Balance",
            &request.encode_to_vec(),
            Some(height),
        )
        .await?;
    parse_amount(&response).ok_or_else(|| unreadable("the balance cannot be decoded"))
}

fn unreadable(what: &str) -> RpcError {
    RpcError::invalid_response(format!("the bank module sent an invalid response: {what}"))
}

/// Decodes a page of token holders. Returns their total balance and the next page's key (empty on the last page).
fn parse_holders_page(response: &[u8]) -> Option<(u128, Vec<u8>)> {
    let page = proto::QueryDenomOwnersResponse::decode(response).ok()?;
    let mut sum: u128 = 0;
    for holder in page.denom_owners {
        sum = sum.checked_add(holder.balance.amount.parse().ok()?)?;
    }
    Some((sum, page.pagination.next_key))
}

fn parse_amount(response: &[u8]) -> Option<u128> {
    let supply = proto::QuerySupplyOfResponse::decode(response).ok()?.amount;
    supply.amount.parse().ok()
}

#[cfg(test)]
mod tests {
    use axum::http::Uri;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use serde_json::json;
    use trialnet_rpc::Client;
    use trialnet_testutil::HANG_GUARD;

    use super::*;
    use crate::cosmos::tx::tests::account;

    /// Encodes a length-delimited field of less than 128 bytes.
    fn field(tag: u8, value: &[u8]) -> Vec<u8> {
        [&[tag << 3 | 2, value.len() as u8], value].concat()
    }

    fn holders(amounts: &[u128]) -> Vec<u8> {
        let holder = |amount: u128| [field(1, b"holder"), field(2, &account().coins(amount).encode_to_vec())].concat();
        amounts.iter().flat_map(|amount| field(1, &holder(*amount))).collect()
    }

    /// Serves a mock node that reports this supply and two pages of holders at height 7.
    async fn bank(supply: u128, pages: [&'static [u128]; 2]) -> Rpc {
        let handler = move |uri: Uri| async move {
            let request = uri.to_string();
            assert!(request.contains("height=7"), "{request}");
            // Literal bytes check the tags independently of `proto`. The second page has the key from the first.
            let has_data = |data: &[u8]| request.contains(&hex::encode(data));
            let value = if request.contains("SupplyOf") {
                assert!(has_data(b"\x0a\x05stake"), "{request}");
                field(1, &account().coins(supply).encode_to_vec())
            } else if has_data(b"\x0a\x05stake\x12\x09\x0a\x04next\x18\xf4\x03") {
                [holders(pages[1]), field(2, b"\x10\x09")].concat()
            } else {
                assert!(has_data(b"\x0a\x05stake\x12\x03\x18\xf4\x03"), "{request}");
                [holders(pages[0]), field(2, &field(1, b"next"))].concat()
            };
            let response = json!({ "code": 0, "log": "", "height": "7", "value": BASE64.encode(value) });
            axum::Json(json!({ "jsonrpc": "2.0", "id": -1, "result": { "response": response } }))
        };
        let address = trialnet_testutil::serve(handler).await;
        Client::default().node(
            address,
            trialnet_model::definition::query::BuiltinClient::Cometbft,
            HANG_GUARD,
        )
    }

    #[tokio::test]
    async fn all_holders_are_added_up() {
        let result = balances(&bank(70, [&[10, 20], &[40]]).await, "stake", 7).await;
        assert_eq!(result, Ok(Balances { sum: 70, supply: 70 }));
        let result = balances(&bank(70, [&[10, 20], &[41]]).await, "stake", 7).await;
        assert_eq!(result, Ok(Balances { sum: 71, supply: 70 }));
    }

    #[test]
    fn malformed_page_is_rejected() {
        let page = holders(&[5]);
        assert_eq!(parse_holders_page(&page), Some((5, Vec::new())));
        assert_eq!(parse_holders_page(&page[..8]), None);
        let without_balance = field(1, &field(1, b"holder"));
        assert_eq!(parse_holders_page(&without_balance), None);
    }
}
