//! A dialect that the file describes: each thing that is known of a node has a question of its own.

use futures::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use trialnet_model::custom::{Ask, Block, Numbers, Question, Questions, fill};
use trialnet_model::record::Header;

use super::{
    MAX_BODY, MAX_HEADERS, MAX_NUMBER, NodeError, Peers, Rpc, RpcError, Status, from_json, no_such, short, upper,
};

/// So many blocks are asked for at the same time.
const AT_ONCE: usize = 4;

pub(super) async fn status(rpc: &Rpc, questions: &Questions) -> Result<Status, RpcError> {
    let height = ask(rpc, questions, &questions.height, number);
    let version = async {
        match &questions.version {
            Some(version) => ask(rpc, questions, version, text).await,
            None => Ok(String::new()),
        }
    };
    // Some say how far they are instead of `true`.
    let is_set = |value: &Value| Ok(!matches!(value, Value::Null | Value::Bool(false)));
    let syncing = async {
        match &questions.syncing {
            Some(syncing) => ask(rpc, questions, syncing, is_set).await,
            None => Ok(false),
        }
    };
    let (height, version, catching_up) = tokio::try_join!(height, version, syncing)?;
    Ok(Status {
        height,
        hash: String::new(),
        earliest: height.min(1),
        catching_up,
        version,
        chain: String::new(),
        moniker: String::new(),
    })
}

pub(super) async fn headers(rpc: &Rpc, questions: &Questions, from: u64, to: u64) -> Result<Vec<Header>, RpcError> {
    let Some(block) = &questions.block else {
        return Ok(Vec::new());
    };
    let from = from.max(to.saturating_sub(MAX_HEADERS - 1));
    let fetch = |height| {
        request(rpc, questions, &block.ask, Some(height), move |answer| {
            (!answer.is_null()).then(|| header(block, height, answer)).transpose()
        })
    };
    let mut responses = stream::iter(from..=to).map(fetch).buffered(AT_ONCE);
    let mut headers = Vec::new();
    while let Some(response) = responses.next().await {
        match response {
            Ok(Some(header)) => headers.push(header),
            Err(error) if headers.is_empty() => return Err(error),
            // What comes after a gap is asked for again.
            Ok(None) | Err(_) => break,
        }
    }
    Ok(headers)
}

fn header(block: &Block, height: u64, answer: &Value) -> Result<Header, RpcError> {
    Ok(Header {
        height,
        hash: hash(find(answer, &block.hash)?)?,
        parent: match &block.parent {
            Some(at) => hash(find(answer, at)?)?,
            None => String::new(),
        },
        time: String::new(),
    })
}

/// The state after a block; `None` where the file does not say how to ask.
pub(super) async fn app_state(rpc: &Rpc, questions: &Questions, height: u64) -> Result<Option<String>, RpcError> {
    let Some(Block {
        ask, state: Some(at), ..
    }) = &questions.block
    else {
        return Ok(None);
    };
    let state = |answer: &Value| match answer {
        Value::Null => Err(RpcError::Refused {
            code: 0,
            words: format!("it has no block {height}"),
        }),
        _ => hash(find(answer, at)?).map(Some),
    };
    request(rpc, questions, ask, Some(height), state).await
}

pub(super) async fn peers(rpc: &Rpc, questions: &Questions) -> Result<Peers, RpcError> {
    let peers = questions.peers.as_ref().ok_or_else(|| no_such("peers"))?;
    let count = |value: &Value| match value {
        Value::Array(list) => Ok(list.len() as u64),
        Value::Object(table) => Ok(table.len() as u64),
        one => number(one),
    };
    let count = ask(rpc, questions, peers, count).await?;
    Ok(Peers {
        count,
        names: Vec::new(),
    })
}

/// Sends a question and decodes the value at its JSON pointer.
async fn ask<T>(
    rpc: &Rpc,
    questions: &Questions,
    question: &Question,
    decode: impl FnOnce(&Value) -> Result<T, RpcError>,
) -> Result<T, RpcError> {
    request(rpc, questions, &question.ask, None, |answer| {
        decode(find(answer, &question.at)?)
    })
    .await
}

/// Sends a request and decodes the result of a method, or the whole body for a path.
async fn request<T>(
    rpc: &Rpc,
    questions: &Questions,
    ask: &Ask,
    height: Option<u64>,
    decode: impl FnOnce(&Value) -> Result<T, RpcError>,
) -> Result<T, RpcError> {
    let numbers = questions.numbers;
    let request = match ask {
        Ask::Get(path) => {
            let path = fill(path, |word| written(word, height, numbers));
            let url = rpc.base.join(&path);
            rpc.client
                .get(url.map_err(|error| RpcError::garbage(format!("`{path}` is no path: {error}")))?)
        }
        Ask::Call { method, params } => {
            let params = with_height(params, height, numbers);
            let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
            rpc.client.post(rpc.base.clone()).json(&body)
        }
    };
    let headers = questions.headers.iter();
    let request = headers.fold(request, |request, (name, value)| request.header(name, value));
    let decode_body = |body: &[u8]| match ask {
        Ask::Get(_) => decode(&from_json(body)?),
        Ask::Call { .. } => {
            let Answer { result, error } = from_json(body)?;
            error.map_or_else(|| decode(&result), |error| Err(error.into()))
        }
    };
    rpc.exchange(request, MAX_BODY, decode_body).await
}

#[derive(Deserialize)]
struct Answer {
    /// May be `null`, which says that there is no such thing.
    #[serde(default)]
    result: Value,
    error: Option<NodeError>,
}

/// A height inside a text.
fn written(word: &str, height: Option<u64>, numbers: Numbers) -> Option<String> {
    let height = height.filter(|_| word == "height")?;
    Some(match numbers {
        Numbers::Number | Numbers::Decimal => height.to_string(),
        Numbers::Hex => format!("{height:#x}"),
    })
}

/// Parameters with the height in its place.
fn with_height(params: &Value, height: Option<u64>, numbers: Numbers) -> Value {
    let inside = |value: &Value| with_height(value, height, numbers);
    match (params, height) {
        (Value::String(text), Some(height)) if text == "{height}" && numbers == Numbers::Number => height.into(),
        (Value::String(text), _) => fill(text, |word| written(word, height, numbers)).into(),
        (Value::Array(list), _) => list.iter().map(inside).collect(),
        (Value::Object(table), _) => table.iter().map(|(key, value)| (key.clone(), inside(value))).collect(),
        (other, _) => other.clone(),
    }
}

fn find<'a>(answer: &'a Value, at: &str) -> Result<&'a Value, RpcError> {
    let missing = || RpcError::garbage(format!("there is nothing at `{at}`"));
    answer.pointer(at).ok_or_else(missing)
}

/// A number, also one in a string: decimal, or hex after `0x`.
fn number(value: &Value) -> Result<u64, RpcError> {
    let number = match value {
        Value::String(text) => match text.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16).ok(),
            None => text.parse().ok(),
        },
        other => other.as_u64(),
    };
    number
        .filter(|number| *number <= MAX_NUMBER)
        .ok_or_else(|| RpcError::garbage(format!("`{}` is no number", short(value.to_string()))))
}

fn text(value: &Value) -> Result<String, RpcError> {
    match value {
        Value::String(text) => Ok(short(text.clone())),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err(RpcError::garbage(format!("`{}` is no text", short(value.to_string())))),
    }
}

/// What stands for a block or a state. Hex is written as everywhere in trialnet, so that no spelling makes a fork.
fn hash(value: &Value) -> Result<String, RpcError> {
    let text = text(value)?;
    let digits = text.strip_prefix("0x").unwrap_or(&text);
    if text.is_empty() {
        return Err(RpcError::garbage("an empty hash"));
    }
    Ok(upper(digits.to_owned()).unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::body::Bytes;
    use axum::http::{HeaderMap, Uri};
    use trialnet_testutil::HANG_GUARD;

    use super::*;
    use crate::Dialect;
    use crate::rpc::Client;

    /// A node at height 3 that speaks like no other.
    async fn node() -> SocketAddr {
        let handler = |uri: Uri, headers: HeaderMap, body: Bytes| async move {
            if uri.path() != "/" {
                return match uri.path() {
                    "/tip" => json!({ "chain": { "tip": "0x3" }, "peers": [{}, {}] }),
                    "/block/2" => json!({ "id": "0xAb", "before": "cd" }),
                    _ => json!(null),
                }
                .to_string();
            }
            let asked: Value = serde_json::from_slice(&body).unwrap();
            let result = match (asked["method"].as_str().unwrap(), &asked["params"]) {
                ("height", _) => json!("3"),
                ("getblockhash", params) => match params[0].as_u64() {
                    Some(height @ 1..=3) => json!(format!("hash-{height}")),
                    _ => return json!({ "error": { "code": -8, "message": "out of range" } }).to_string(),
                },
                ("version", _) => json!(headers["authorization"].to_str().unwrap()),
                ("syncing", _) => json!({ "to": 9 }),
                (other, _) => return json!({ "error": { "code": 1, "message": format!("no {other}") } }).to_string(),
            };
            json!({ "result": result, "error": null }).to_string()
        };
        crate::rpc::serve(handler).await
    }

    fn question(text: &str, at: &str) -> Question {
        Question {
            ask: Ask::of(text, json!([])),
            at: at.to_owned(),
        }
    }

    fn height_only(height: Question) -> Questions {
        Questions {
            headers: [("Authorization".to_owned(), "Basic eA==".to_owned())].into(),
            numbers: Numbers::Number,
            height,
            block: None,
            peers: None,
            syncing: None,
            version: None,
        }
    }

    async fn rpc(questions: Questions) -> Rpc {
        Client::new()
            .unwrap()
            .node(node().await, Dialect::Own(questions), HANG_GUARD)
    }

    #[tokio::test]
    async fn methods() {
        let all = Questions {
            block: Some(Block {
                ask: Ask::of("getblockhash", json!(["{height}"])),
                hash: String::new(),
                parent: None,
                state: None,
            }),
            syncing: Some(question("syncing", "")),
            version: Some(question("version", "")),
            ..height_only(question("height", ""))
        };
        let rpc = rpc(all).await;
        let status = rpc.status().await.unwrap();
        assert_eq!((status.height, status.earliest, status.catching_up), (3, 1, true));
        assert_eq!(status.version, "Basic eA==", "headers go with each request");
        // What the node has, up to the first height that it has not.
        let headers = rpc.headers(2, 5).await.unwrap();
        let hashes: Vec<_> = headers
            .iter()
            .map(|header| (header.height, header.hash.as_str()))
            .collect();
        assert_eq!(hashes, [(2, "hash-2"), (3, "hash-3")]);
        assert_eq!(rpc.app_state(2).await, Ok(None));
        assert!(rpc.peers().await.is_err() && rpc.validators(None).await.is_err());
    }

    #[tokio::test]
    async fn paths() {
        let all = Questions {
            block: Some(Block {
                ask: Ask::of("/block/{height}", Value::Null),
                hash: "/id".into(),
                parent: Some("/before".into()),
                state: Some("/id".into()),
            }),
            peers: Some(question("/tip", "/peers")),
            ..height_only(question("/tip", "/chain/tip"))
        };
        let rpc = rpc(all).await;
        let status = rpc.status().await.unwrap();
        assert_eq!(
            (status.height, status.catching_up, status.version.as_str()),
            (3, false, "")
        );
        let headers = rpc.headers(2, 2).await.unwrap();
        assert_eq!((headers[0].hash.as_str(), headers[0].parent.as_str()), ("AB", "CD"));
        assert_eq!(rpc.app_state(2).await, Ok(Some("AB".to_owned())));
        assert!(matches!(rpc.app_state(3).await, Err(RpcError::Refused { .. })));
        assert_eq!(rpc.peers().await.unwrap().count, 2);
    }

    #[tokio::test]
    async fn what_is_no_answer() {
        for (ask, at) in [
            ("/tip", "/nothing"),
            ("/tip", "/peers"),
            ("/tip", "/chain"),
            ("unheard-of", ""),
        ] {
            let error = rpc(height_only(question(ask, at))).await.status().await.unwrap_err();
            assert!(
                error
                    .to_string()
                    .contains(if at.is_empty() { "unheard-of" } else { "`" }),
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn invalid_responses_are_quoted_with_their_status() {
        for (status, body, expected) in [
            (
                500,
                "database is\nlocked",
                "HTTP 500 Internal Server Error for /tip: not valid JSON; received `database is locked`",
            ),
            (
                404,
                "",
                "HTTP 404 Not Found for /tip: not valid JSON; received an empty body",
            ),
            (
                200,
                r#"{"tip":3}"#,
                r#"HTTP 200 OK for /tip: there is nothing at `/height`; received `{"tip":3}`"#,
            ),
            (
                200,
                r#"{"height":"soon"}"#,
                r#"HTTP 200 OK for /tip: `"soon"` is no number; received `{"height":"soon"}`"#,
            ),
        ] {
            let status = axum::http::StatusCode::from_u16(status).unwrap();
            let address = crate::rpc::serve(move || async move { (status, body) }).await;
            let dialect = Dialect::Own(height_only(question("/tip", "/height")));
            let error = Client::new()
                .unwrap()
                .node(address, dialect, HANG_GUARD)
                .status()
                .await
                .unwrap_err();
            assert!(error.to_string().starts_with(expected), "{error}");
        }
    }

    #[test]
    fn heights_as_the_chain_writes_them() {
        let params = json!(["{height}", false, { "at": "no {height}" }]);
        let written = |numbers| with_height(&params, Some(16), numbers);
        assert_eq!(written(Numbers::Number), json!([16, false, { "at": "no 16" }]));
        assert_eq!(written(Numbers::Decimal), json!(["16", false, { "at": "no 16" }]));
        assert_eq!(written(Numbers::Hex), json!(["0x10", false, { "at": "no 0x10" }]));
        assert_eq!(number(&json!("0x10")), Ok(16));
        assert!(number(&json!(-1)).is_err() && number(&json!("x")).is_err());
    }
}
