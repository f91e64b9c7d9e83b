//! The RPC client for a custom chain whose requests the scenario defines in `[network.custom.rpc]`.

use futures::{StreamExt as _, stream};

use serde_json::Value;
use trialnet_model::custom::{BlockQuery, HeightFormat, RpcQueries, RpcQuery, RpcRequest, fill};
use trialnet_model::record::Header;

use super::json::{self, from_json, normalize_hex, number, parse_result, truncate};
use super::{Committed, Connection, Leader, MAX_BODY, MAX_HEADERS, NodeClient, Peers, RpcError, Status, ValidatorSet};
use crate::RpcFuture;

/// The number of blocks requested concurrently.
const CONCURRENT_REQUESTS: usize = 4;

/// A client that sends the queries of `[network.custom.rpc]`.
pub(crate) struct QueryClient {
    connection: Connection,
    queries: RpcQueries,
}

impl QueryClient {
    pub(crate) fn new(connection: Connection, queries: RpcQueries) -> Self {
        Self { connection, queries }
    }

    /// Sends `query`, selects a value from the response with the query's JSON pointer, and applies `decode` to it.
    /// Returns `None` if `query` is `None`.
    async fn query<T>(
        &self,
        query: Option<&RpcQuery>,
        decode: fn(&Value) -> Result<T, RpcError>,
    ) -> Result<Option<T>, RpcError> {
        let Some(query) = query else { return Ok(None) };
        let decode = |response: &Value| decode(find(response, &query.at)?).map(Some);
        self.request(&query.request, None, decode).await
    }

    /// Sends the request `template` with `{height}` filled in. `decode` gets the `result` of a JSON-RPC call, or the
    /// whole body of a GET request.
    async fn request<T>(
        &self,
        template: &RpcRequest,
        height: Option<u64>,
        decode: impl FnOnce(&Value) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let (connection, numbers) = (&self.connection, self.queries.numbers);
        let request = match template {
            RpcRequest::Get(path) => {
                let path = fill(path, |placeholder| height_placeholder(placeholder, height, numbers));
                let invalid = |error| RpcError::invalid_response(format!("`{path}` is not a valid path: {error}"));
                connection.get(connection.base.join(&path).map_err(invalid)?)
            }
            RpcRequest::Call { method, params } => {
                connection.post(&json::request(1, method, &with_height(params, height, numbers)))
            }
        };
        let headers = self.queries.headers.iter();
        let request = headers.fold(request, |request, (name, value)| request.header(name, value));
        let decode_body = |body: &[u8]| match template {
            RpcRequest::Get(_) => decode(&from_json(body)?),
            RpcRequest::Call { .. } => decode(&parse_result(body)?),
        };
        connection.exchange(request, MAX_BODY, decode_body).await
    }
}

impl NodeClient for QueryClient {
    fn status(&self) -> RpcFuture<'_, Status> {
        Box::pin(async {
            // Some chains return their sync progress instead of `true`.
            let is_set = |value: &Value| Ok(!matches!(value, Value::Null | Value::Bool(false)));
            let (height, version, syncing) = tokio::try_join!(
                self.query(Some(&self.queries.height), number),
                self.query(self.queries.version.as_ref(), text),
                self.query(self.queries.syncing.as_ref(), is_set),
            )?;
            let height = height.unwrap_or_default();
            Ok(Status {
                height,
                hash: String::new(),
                earliest: height.min(1),
                catching_up: syncing.unwrap_or_default(),
                version: version.unwrap_or_default(),
                chain: String::new(),
                moniker: String::new(),
            })
        })
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        Box::pin(async move {
            let Some(block) = &self.queries.block else {
                return Ok(Vec::new());
            };
            let from = from.max(to.saturating_sub(MAX_HEADERS - 1));
            let fetch = |height| {
                self.request(&block.request, Some(height), move |response| match response {
                    Value::Null => Ok(None),
                    _ => header(block, height, response).map(Some),
                })
            };
            let mut responses = stream::iter(from..=to).map(fetch).buffered(CONCURRENT_REQUESTS);
            let mut headers = Vec::new();
            while let Some(response) = responses.next().await {
                match response {
                    Ok(Some(header)) => headers.push(header),
                    Err(error) if headers.is_empty() => return Err(error),
                    // Headers after a gap are requested again later.
                    Ok(None) | Err(_) => break,
                }
            }
            Ok(headers)
        })
    }

    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        Box::pin(async move {
            let block = self.queries.block.as_ref();
            let Some((block, at)) = block.and_then(|block| Some((block, block.state.as_ref()?))) else {
                return Ok(None);
            };
            let state = |response: &Value| match response {
                Value::Null => Err(RpcError::no_block(height)),
                _ => hash(find(response, at)?).map(Some),
            };
            self.request(&block.request, Some(height), state).await
        })
    }

    fn peers(&self) -> RpcFuture<'_, Peers> {
        Box::pin(async move {
            let count = |value: &Value| match value {
                Value::Array(list) => Ok(list.len() as u64),
                Value::Object(table) => Ok(table.len() as u64),
                one => number(one),
            };
            let count = self.query(self.queries.peers.as_ref(), count).await?;
            Ok(Peers {
                count: count.ok_or_else(|| RpcError::unsupported("peers"))?,
                names: Vec::new(),
            })
        })
    }

    fn validators(&self, _height: Option<u64>) -> RpcFuture<'_, ValidatorSet> {
        Box::pin(async { Err(RpcError::unsupported("validators")) })
    }

    fn leader(&self) -> RpcFuture<'_, Leader> {
        Box::pin(async { Err(RpcError::unsupported("leader")) })
    }

    fn send_tx<'a>(&'a self, _bytes: &'a [u8]) -> RpcFuture<'a, String> {
        Box::pin(async { Err(RpcError::unsupported("send_tx")) })
    }

    fn tx<'a>(&'a self, _hash: &'a str) -> RpcFuture<'a, Option<Committed>> {
        Box::pin(async { Err(RpcError::unsupported("tx")) })
    }
}

fn header(block: &BlockQuery, height: u64, response: &Value) -> Result<Header, RpcError> {
    Ok(Header {
        height,
        hash: hash(find(response, &block.hash)?)?,
        parent: match &block.parent {
            Some(at) => hash(find(response, at)?)?,
            None => String::new(),
        },
        time: String::new(),
    })
}

/// Returns the text that replaces `{height}` in a request, or `None` for any other placeholder.
fn height_placeholder(placeholder: &str, height: Option<u64>, numbers: HeightFormat) -> Option<String> {
    let height = height.filter(|_| placeholder == "height")?;
    Some(match numbers {
        HeightFormat::Number | HeightFormat::Decimal => height.to_string(),
        HeightFormat::Hex => format!("{height:#x}"),
    })
}

/// Replaces the `{height}` placeholders in JSON-RPC parameters with `height`, written in the format `numbers`.
fn with_height(params: &Value, height: Option<u64>, numbers: HeightFormat) -> Value {
    let inside = |value: &Value| with_height(value, height, numbers);
    match (params, height) {
        (Value::String(text), Some(height)) if text == "{height}" && numbers == HeightFormat::Number => height.into(),
        (Value::String(text), _) => fill(text, |placeholder| height_placeholder(placeholder, height, numbers)).into(),
        (Value::Array(list), _) => list.iter().map(inside).collect(),
        (Value::Object(table), _) => table.iter().map(|(key, value)| (key.clone(), inside(value))).collect(),
        (other, _) => other.clone(),
    }
}

fn find<'a>(response: &'a Value, at: &str) -> Result<&'a Value, RpcError> {
    let missing = || RpcError::invalid_response(format!("the response has no value at the JSON pointer `{at}`"));
    response.pointer(at).ok_or_else(missing)
}

fn text(value: &Value) -> Result<String, RpcError> {
    match value {
        Value::String(text) => Ok(truncate(text.clone())),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err(RpcError::invalid_value(value, "a string")),
    }
}

/// Parses a block or state hash. Hex is normalized, so that different spellings do not look like a fork.
fn hash(value: &Value) -> Result<String, RpcError> {
    let text = text(value)?;
    let digits = text.strip_prefix("0x").unwrap_or(&text);
    if text.is_empty() {
        return Err(RpcError::invalid_response("the response has an empty hash"));
    }
    Ok(normalize_hex(digits.to_owned()).unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::body::Bytes;
    use axum::http::{HeaderMap, Uri};
    use serde_json::json;
    use trialnet_testutil::HANG_GUARD;

    use super::*;
    use crate::Dialect;
    use crate::rpc::{Client, Rpc};

    /// Serves a mock node at height 3 with a nonstandard RPC.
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
            let request: Value = serde_json::from_slice(&body).unwrap();
            let result = match (request["method"].as_str().unwrap(), &request["params"]) {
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

    fn query(text: &str, at: &str) -> RpcQuery {
        RpcQuery {
            request: RpcRequest::of(text, json!([])),
            at: at.to_owned(),
        }
    }

    fn height_only(height: RpcQuery) -> RpcQueries {
        RpcQueries {
            headers: [("Authorization".to_owned(), "Basic eA==".to_owned())].into(),
            numbers: HeightFormat::Number,
            height,
            block: None,
            peers: None,
            syncing: None,
            version: None,
        }
    }

    async fn rpc(queries: RpcQueries) -> Rpc {
        Client::new()
            .unwrap()
            .node(node().await, Dialect::Own(queries), HANG_GUARD)
    }

    #[tokio::test]
    async fn queries_by_json_rpc_method() {
        let all = RpcQueries {
            block: Some(BlockQuery {
                request: RpcRequest::of("getblockhash", json!(["{height}"])),
                hash: String::new(),
                parent: None,
                state: None,
            }),
            syncing: Some(query("syncing", "")),
            version: Some(query("version", "")),
            ..height_only(query("height", ""))
        };
        let rpc = rpc(all).await;
        let status = rpc.status().await.unwrap();
        assert_eq!((status.height, status.earliest, status.catching_up), (3, 1, true));
        assert_eq!(status.version, "Basic eA==", "headers are sent with each request");
        // Headers are returned up to the first height that the node lacks.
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
    async fn queries_by_http_path() {
        let all = RpcQueries {
            block: Some(BlockQuery {
                request: RpcRequest::of("/block/{height}", Value::Null),
                hash: "/id".into(),
                parent: Some("/before".into()),
                state: Some("/id".into()),
            }),
            peers: Some(query("/tip", "/peers")),
            ..height_only(query("/tip", "/chain/tip"))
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
    async fn unusable_responses_are_errors() {
        for (template, at) in [
            ("/tip", "/nothing"),
            ("/tip", "/peers"),
            ("/tip", "/chain"),
            ("unheard-of", ""),
        ] {
            let error = rpc(height_only(query(template, at))).await.status().await.unwrap_err();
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
                "HTTP 500 Internal Server Error for /tip: the response is not valid JSON; received `database is locked`",
            ),
            (
                404,
                "",
                "HTTP 404 Not Found for /tip: the response is not valid JSON; received an empty body",
            ),
            (
                200,
                r#"{"tip":3}"#,
                r#"HTTP 200 OK for /tip: the response has no value at the JSON pointer `/height`; received `{"tip":3}`"#,
            ),
            (
                200,
                r#"{"height":"soon"}"#,
                r#"HTTP 200 OK for /tip: `"soon"` is not a number; received `{"height":"soon"}`"#,
            ),
        ] {
            let status = axum::http::StatusCode::from_u16(status).unwrap();
            let address = crate::rpc::serve(move || async move { (status, body) }).await;
            let dialect = Dialect::Own(height_only(query("/tip", "/height")));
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
    fn heights_use_the_configured_number_format() {
        let params = json!(["{height}", false, { "at": "no {height}" }]);
        let written = |numbers| with_height(&params, Some(16), numbers);
        assert_eq!(written(HeightFormat::Number), json!([16, false, { "at": "no 16" }]));
        assert_eq!(written(HeightFormat::Decimal), json!(["16", false, { "at": "no 16" }]));
        assert_eq!(written(HeightFormat::Hex), json!(["0x10", false, { "at": "no 0x10" }]));
        assert_eq!(number(&json!("0x10")), Ok(16));
        assert!(number(&json!(-1)).is_err() && number(&json!("x")).is_err());
    }
}
