//! Queries to the bank module for the supply and the holders of the staking token.

use super::proto::{Message, Value, field, repeated_field};
use super::tx::STAKE;
use crate::balances::Balances;
use crate::rpc::{Rpc, RpcError};

/// The number of holders per page.
const PAGE: u64 = 500;

/// Returns the sum of all balances, including module accounts, and the bank's supply after the block at `height`.
pub(crate) async fn balances(rpc: &Rpc, height: u64) -> Result<Balances, RpcError> {
    let request = Message::default().bytes(1, STAKE);
    let path = "/cosmos.bank.v1beta1.Query/SupplyOf";
    let response = rpc.query(path, request.as_ref(), Some(height)).await?;
    let supply = coin(&response, 1).ok_or_else(|| unreadable("the supply"))?;
    let mut sum: u128 = 0;
    let mut next = Vec::new();
    loop {
        let page = Message::default().bytes(1, &next).number(3, PAGE);
        let request = Message::default().bytes(1, STAKE).bytes(2, page);
        let path = "/cosmos.bank.v1beta1.Query/DenomOwners";
        let response = rpc.query(path, request.as_ref(), Some(height)).await?;
        let (page_sum, after) = parse_holders_page(&response).ok_or_else(|| unreadable("a page of holders"))?;
        sum = sum
            .checked_add(page_sum)
            .ok_or_else(|| unreadable("balances whose sum overflows"))?;
        if after.is_empty() {
            return Ok(Balances { sum, supply });
        }
        next = after;
    }
}

fn unreadable(what: &str) -> RpcError {
    RpcError::invalid_response(format!("an invalid response from the bank module: {what}"))
}

/// Returns the sum of the balances on a page, and the key of the next page, which is empty after the last.
fn parse_holders_page(response: &[u8]) -> Option<(u128, Vec<u8>)> {
    let mut sum: u128 = 0;
    for holder in repeated_field(response, 1)? {
        sum = sum.checked_add(coin(holder, 2)?)?;
    }
    let next = match field(response, 2) {
        Some(Value::Bytes(page)) => repeated_field(page, 1)?.first().map(|next| next.to_vec()),
        _ => None,
    };
    Some((sum, next.unwrap_or_default()))
}

/// Returns the amount of the `Coin` in a field.
fn coin(message: &[u8], field_number: u64) -> Option<u128> {
    let Some(Value::Bytes(coin)) = field(message, field_number) else {
        return None;
    };
    match field(coin, 2) {
        Some(Value::Bytes(amount)) => std::str::from_utf8(amount).ok()?.parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Uri;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use serde_json::json;
    use trialnet_testutil::HANG_GUARD;

    use super::*;
    use crate::Dialect;
    use crate::cosmos::tx::coins;
    use crate::rpc::Client;

    /// Serves a mock node that reports this supply and two pages of holders at height 7.
    async fn bank(supply: u128, pages: [&'static [u128]; 2]) -> Rpc {
        let handler = move |uri: Uri| async move {
            let request = uri.to_string();
            assert!(request.contains("height=7"), "{request}");
            let holders = |page: &[u128]| {
                let holder = |amount: &u128| Message::default().bytes(1, "holder").bytes(2, coins(*amount));
                let all = page.iter().map(holder);
                all.fold(Message::default(), |message, holder| message.bytes(1, holder))
            };
            // The second page is requested with the key from the first.
            let second = request.contains(&hex::encode("next"));
            let value = match request.contains("SupplyOf") {
                true => Message::default().bytes(1, coins(supply)),
                false if second => holders(pages[1]).bytes(2, Message::default().number(2, 9)),
                false => holders(pages[0]).bytes(2, Message::default().bytes(1, "next")),
            };
            let response = json!({ "code": 0, "log": "", "height": "7", "value": BASE64.encode(value) });
            axum::Json(json!({ "jsonrpc": "2.0", "id": -1, "result": { "response": response } }))
        };
        let address = crate::rpc::serve(handler).await;
        Client::new().unwrap().node(address, Dialect::Cosmos, HANG_GUARD)
    }

    #[tokio::test]
    async fn all_holders_are_added_up() {
        let result = balances(&bank(70, [&[10, 20], &[40]]).await, 7).await;
        assert_eq!(result, Ok(Balances { sum: 70, supply: 70 }));
        let result = balances(&bank(70, [&[10, 20], &[41]]).await, 7).await;
        assert_eq!(result, Ok(Balances { sum: 71, supply: 70 }));
    }

    #[test]
    fn malformed_page_is_rejected() {
        let holder = Message::default().bytes(1, "holder").bytes(2, coins(5));
        let page = Message::default().bytes(1, holder);
        assert_eq!(parse_holders_page(page.as_ref()), Some((5, Vec::new())));
        assert_eq!(parse_holders_page(&page.as_ref()[..8]), None);
        let without_balance = Message::default().bytes(1, Message::default().bytes(1, "holder"));
        assert_eq!(parse_holders_page(without_balance.as_ref()), None);
    }
}
