//! JSON-RPC subscriptions over a WebSocket, as CometBFT and Ethereum nodes serve them.

use futures::{SinkExt as _, StreamExt as _};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{Error, Message};
use trialnet_model::record::RpcFailure;
use trialnet_model::record::reading::text_of;
use trialnet_model::series::Subscription;

use crate::{Connection, RpcError, json};

/// Where the events of blocks and transactions have their height: four kinds of CometBFT, and two of Ethereum.
const HEIGHT_POINTERS: [&str; 6] = [
    "/result/data/value/header/height",
    "/result/data/value/block/header/height",
    "/result/data/value/height",
    "/result/data/value/TxResult/height",
    "/params/result/number",
    "/params/result/blockNumber",
];

/// The values of `tm.event` in CometBFT 0.34 to 1.0 (`types/events.go`). A node accepts any other, and sends nothing.
pub const COMET_EVENTS: [&str; 19] = [
    "CompleteProposal",
    "Lock",
    "NewBlock",
    "NewBlockEvents",
    "NewBlockHeader",
    "NewEvidence",
    "NewRound",
    "NewRoundStep",
    "PendingTx",
    "Polka",
    "ProposalBlockPart",
    "Relock",
    "TimeoutPropose",
    "TimeoutWait",
    "Tx",
    "Unlock",
    "ValidBlock",
    "ValidatorSetUpdates",
    "Vote",
];

/// Returns the key and the text of each condition like `tm.event='Tx'` in a CometBFT query.
pub fn comet_equalities(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split(" AND ").filter_map(|condition| {
        let (key, value) = condition.split_once('=')?;
        Some((key.trim(), value.trim().strip_prefix('\'')?.strip_suffix('\'')?))
    })
}

/// An event of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// The height of the event's block, if it has one.
    pub height: Option<u64>,
}

/// The events of a subscription that a node has accepted. Dropping it closes the connection.
#[derive(Debug)]
pub struct Events {
    socket: WebSocketStream<TcpStream>,
    /// The events that have overtaken the node's confirmation, newest first.
    early: Vec<Event>,
}

impl Connection {
    /// Opens a subscription whose templates are rendered, and waits until the node has accepted it.
    ///
    /// # Errors
    /// If the node does not respond in time, has no WebSocket at the path, or refuses the call.
    pub async fn subscribe(&self, subscription: &Subscription) -> Result<Events, RpcError> {
        let port = self.to_port(&subscription.port, None)?;
        let opened = port.with_timeout(Box::pin(open(&port, subscription))).await;
        opened.map_err(|error| port.attribute_error(error))
    }
}

async fn open(port: &Connection, subscription: &Subscription) -> Result<Events, RpcError> {
    let connected = TcpStream::connect(port.address()).await;
    let stream = connected.map_err(|error| RpcError::failed(RpcFailure::Refused, error.to_string()))?;
    let url = format!("ws://{}{}", port.address(), subscription.path);
    let (socket, _) = tokio_tungstenite::client_async(url, stream).await.map_err(classify)?;
    let mut events = Events {
        socket,
        early: Vec::new(),
    };
    let call = json::request(1, &subscription.method, &subscription.params);
    events
        .socket
        .send(Message::text(call.to_string()))
        .await
        .map_err(classify)?;
    loop {
        let message = events.receive().await?;
        if let Some(error) = message.get("error") {
            let detail = format!("the node refuses the subscription: {:.300}", error.to_string());
            return Err(RpcError::invalid_response(detail));
        }
        match parse_event(&message) {
            Some(event) => events.early.insert(0, event),
            // A confirmation is empty, or the ID of the subscription.
            None if message["result"].as_object().is_some_and(|fields| !fields.is_empty()) => {
                let detail = format!("`{}` returns a value, and subscribes to nothing", subscription.method);
                return Err(RpcError::invalid_response(detail));
            }
            None => return Ok(events),
        }
    }
}

impl Events {
    /// Waits for the next event. Dropping the future loses none.
    ///
    /// # Errors
    /// If the subscription has ended.
    pub async fn next(&mut self) -> Result<Event, RpcError> {
        if let Some(event) = self.early.pop() {
            return Ok(event);
        }
        loop {
            let message = self.receive().await?;
            if let Some(error) = message.get("error") {
                let detail = format!("the node has ended the subscription: {:.300}", error.to_string());
                return Err(RpcError::failed(RpcFailure::Broken, detail));
            }
            if let Some(event) = parse_event(&message) {
                return Ok(event);
            }
        }
    }

    /// Returns the next JSON message. The socket answers pings meanwhile.
    async fn receive(&mut self) -> Result<Value, RpcError> {
        while let Some(message) = self.socket.next().await {
            let message = message.map_err(classify)?;
            if message.is_text() || message.is_binary() {
                return json::from_json(&message.into_data());
            }
        }
        Err(RpcError::failed(
            RpcFailure::Broken,
            "the WebSocket was closed".to_owned(),
        ))
    }
}

/// Returns the event in a message; `None` for the response to the call. CometBFT sends its events as further responses.
fn parse_event(message: &Value) -> Option<Event> {
    message.get("params").or(message.pointer("/result/data"))?;
    let height = HEIGHT_POINTERS.iter().find_map(|pointer| message.pointer(pointer));
    Some(Event {
        height: height.and_then(parse_height),
    })
}

fn parse_height(value: &Value) -> Option<u64> {
    let text = text_of(value);
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

fn classify(error: Error) -> RpcError {
    match error {
        Error::Http(response) => RpcError::invalid_response(format!(
            "there is no WebSocket at this `port` and `path`: HTTP {}",
            response.status()
        )),
        Error::Capacity(error) => RpcError::invalid_response(error.to_string()),
        error => RpcError::failed(RpcFailure::Broken, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::net::TcpListener;
    use trialnet_testutil::HANG_GUARD;

    use super::*;
    use crate::Client;

    /// Subscribes to a server that answers the call with `messages`, and then closes the connection.
    async fn subscribe(messages: Vec<Value>) -> Result<Events, RpcError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connection = Client::default().connect(listener.local_addr().unwrap().into(), HANG_GUARD);
        trialnet_tasks::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut socket = tokio_tungstenite::accept_async(stream).await.unwrap();
            socket.next().await.unwrap().unwrap();
            for message in messages {
                socket.send(Message::text(message.to_string())).await.unwrap();
            }
            socket.close(None).await.unwrap();
        });
        let subscription = Subscription {
            port: "rpc".to_owned(),
            path: "/".to_owned(),
            method: "subscribe".to_owned(),
            params: json!([]),
        };
        connection.subscribe(&subscription).await
    }

    #[tokio::test]
    async fn events_of_both_protocols_have_their_heights_and_may_overtake_the_confirmation() {
        let header = |height| json!({ "id": 1, "result": { "data": { "value": { "header": { "height": height } } } } });
        let head = json!({ "method": "eth_subscription", "params": { "result": { "number": "0x10" } } });
        let other = json!({ "params": { "result": "0xab" } });
        let confirmation = json!({ "id": 1, "result": {} });
        let messages = vec![header("7"), header("8"), confirmation, head, other];
        let mut events = subscribe(messages).await.unwrap();
        for height in [Some(7), Some(8), Some(16), None] {
            assert_eq!(events.next().await, Ok(Event { height }));
        }
        assert_eq!(events.next().await.unwrap_err().to_failure().0, RpcFailure::Broken);
    }

    #[tokio::test]
    async fn a_call_that_returns_a_value_is_no_subscription() {
        let status = json!({ "id": 1, "result": { "node_info": {} } });
        let (_, detail) = subscribe(vec![status]).await.unwrap_err().to_failure();
        assert!(detail.contains("subscribes to nothing"), "{detail}");
    }

    #[tokio::test]
    async fn a_refusal_is_quoted() {
        let refusal = json!({ "id": 1, "error": { "data": "failed to parse query" } });
        let (cause, detail) = subscribe(vec![refusal]).await.unwrap_err().to_failure();
        assert_eq!(cause, RpcFailure::InvalidResponse);
        assert!(detail.contains("failed to parse query"), "{detail}");
    }
}
