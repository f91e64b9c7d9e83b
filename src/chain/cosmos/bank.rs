//! The bank: how much there is of what is staked, and who holds it.

use super::proto::{Message, Value, each, field};
use super::tx::STAKE;
use crate::balances::Balances;
use crate::rpc::{Rpc, RpcError};

/// Holders on a page.
const PAGE: u64 = 500;

/// What all accounts hold after the block of a height, those of modules included, and the supply of which the bank knows.
pub(crate) async fn balances(rpc: &Rpc, height: u64) -> Result<Balances, RpcError> {
    let asked = Message::default().bytes(1, STAKE);
    let path = "/cosmos.bank.v1beta1.Query/SupplyOf";
    let answer = rpc.query(path, asked.as_ref(), Some(height)).await?;
    let supply = coin(&answer, 1).ok_or_else(|| unreadable("the supply"))?;
    let mut sum: u128 = 0;
    let mut next = Vec::new();
    loop {
        let page = Message::default().bytes(1, &next).number(3, PAGE);
        let asked = Message::default().bytes(1, STAKE).bytes(2, page);
        let path = "/cosmos.bank.v1beta1.Query/DenomOwners";
        let answer = rpc.query(path, asked.as_ref(), Some(height)).await?;
        let (held, after) = holders(&answer).ok_or_else(|| unreadable("a page of holders"))?;
        sum = sum.checked_add(held).ok_or_else(|| unreadable("a sum"))?;
        if after.is_empty() {
            return Ok(Balances { sum, supply });
        }
        next = after;
    }
}

fn unreadable(what: &str) -> RpcError {
    RpcError::garbage(format!("{what} that is not as the bank writes it"))
}

/// What the holders on a page have together, and where the next page begins; it is empty after the last.
fn holders(answer: &[u8]) -> Option<(u128, Vec<u8>)> {
    let mut sum: u128 = 0;
    for holder in each(answer, 1)? {
        sum = sum.checked_add(coin(holder, 2)?)?;
    }
    let next = match field(answer, 2) {
        Some(Value::Bytes(page)) => each(page, 1)?.first().map(|next| next.to_vec()),
        _ => None,
    };
    Some((sum, next.unwrap_or_default()))
}

/// The amount of the `Coin` in a field.
fn coin(message: &[u8], wanted: u64) -> Option<u128> {
    let Some(Value::Bytes(coin)) = field(message, wanted) else {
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

    /// A node that tells what there is after the block 7: this supply, and two pages with the holders of these amounts.
    async fn bank(supply: u128, pages: [&'static [u128]; 2]) -> Rpc {
        let handler = move |uri: Uri| async move {
            let asked = uri.to_string();
            assert!(asked.contains("height=7"), "{asked}");
            let holders = |page: &[u128]| {
                let holder = |amount: &u128| Message::default().bytes(1, "somebody").bytes(2, coins(*amount));
                let all = page.iter().map(holder);
                all.fold(Message::default(), |message, holder| message.bytes(1, holder))
            };
            // The second page is asked for by the key that the first one gives.
            let second = asked.contains(&hex::encode("next"));
            let value = match asked.contains("SupplyOf") {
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
        let told = balances(&bank(70, [&[10, 20], &[40]]).await, 7).await;
        assert_eq!(told, Ok(Balances { sum: 70, supply: 70 }));
        let told = balances(&bank(70, [&[10, 20], &[41]]).await, 7).await;
        assert_eq!(told, Ok(Balances { sum: 71, supply: 70 }));
    }

    #[test]
    fn what_is_no_page_adds_up_to_nothing() {
        let holder = Message::default().bytes(1, "somebody").bytes(2, coins(5));
        let page = Message::default().bytes(1, holder);
        assert_eq!(holders(page.as_ref()), Some((5, Vec::new())));
        assert_eq!(holders(&page.as_ref()[..8]), None);
        let nobody = Message::default().bytes(1, Message::default().bytes(1, "somebody"));
        assert_eq!(holders(nobody.as_ref()), None);
    }
}
