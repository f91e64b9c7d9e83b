use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, Uri};
use futures::future::BoxFuture;
use trialnet_model::definition::query::{Operation, Request, SendTxQuery};
use trialnet_model::plan::command::{CommandLine, Exec, ExecOutput, Exit};
use trialnet_testutil::{HANG_GUARD, serve};

use super::*;
use crate::endpoint::{Endpoint, NodeAccess};
use crate::{Client, Rpc};

/// Serves a node at height 3 with a nonstandard API.
async fn node() -> SocketAddr {
    serve(|uri: Uri, headers: HeaderMap, body: Bytes| async move {
        let request: Value = serde_json::from_slice(&body).unwrap_or_default();
        let response = match (uri.path(), request["method"].as_str()) {
            ("/tip", _) => {
                json!({ "tip": "0x3", "final": 2, "peers": [{ "id": "a", "stake": "7" }, { "id": 5, "stake": 1 }] })
            }
            ("/block/2", _) => json!({ "block": { "id": "0xAb", "before": "cd", "root": null } }),
            ("/block/3", _) => json!({ "block": null }),
            ("/send", _) => json!({ "hash": format!("{}/{}", request["n"], request["text"]), "code": request["n"] }),
            ("/tx/old", _) => json!({ "height": "1", "code": 4 }),
            ("/tx/new", _) => json!({ "height": 3, "code": 0 }),
            ("/tx/zero", _) => json!({ "height": "0", "code": 0 }),
            ("/tx/pending", _) => json!({ "height": null }),
            ("/v1", Some("height")) => json!({ "result": "3" }),
            ("/v1", Some("token")) => json!({ "result": headers["authorization"].to_str().unwrap() }),
            ("/v1", Some("hash")) if request["params"][0].as_u64() <= Some(3) => {
                json!({ "result": format!("hash-{}", request["params"][0]) })
            }
            ("/v1", Some("fail")) => {
                let status = serde_json::from_value(request["params"][0].clone()).unwrap();
                let error = json!({ "error": { "code": -5, "message": "not found" } });
                return (StatusCode::from_u16(status).unwrap(), error.to_string());
            }
            ("/v1", _) => json!({ "error": { "code": -8, "message": "out of range" } }),
            _ => return (StatusCode::NOT_FOUND, "no such page".to_owned()),
        };
        (StatusCode::OK, response.to_string())
    })
    .await
}

/// A node with the port `api`, in which the command `echo TEXT` succeeds, `false` fails, and `sh` finds no program.
struct Access(SocketAddr);

impl NodeAccess for Access {
    fn endpoint(&self, port: &str) -> Result<Endpoint, String> {
        (port == "api")
            .then(|| self.0.into())
            .ok_or_else(|| "no such port".into())
    }

    fn exec<'a>(&'a self, _component: &'a str, exec: &'a Exec) -> BoxFuture<'a, Result<ExecOutput, String>> {
        let output = |code, stdout: String| ExecOutput {
            exit: Exit::Code(code),
            stdout,
            stderr: "warning".into(),
            assertions: String::new(),
        };
        Box::pin(std::future::ready(match exec.args[0].as_str() {
            "echo" => Ok(output(0, format!("{}\n", exec.args[1]))),
            "false" => Ok(output(1, String::new())),
            "sh" => Ok(ExecOutput {
                stderr: "sh: 1: cli: not found".into(),
                ..output(127, String::new())
            }),
            _ => Err("no such program".into()),
        }))
    }

    fn variables(&self) -> Variables {
        Variables::default().with("token", &json!("secret"))
    }
}

async fn rpc(queries: Queries) -> Rpc {
    rpc_at(node().await, queries)
}

fn rpc_at(address: SocketAddr, queries: Queries) -> Rpc {
    // Nothing listens on the RPC port, so that a request that ignores its `port` fails.
    let endpoint = Endpoint {
        node: Some(Arc::new(Access(address))),
        ..SocketAddr::from(([127, 0, 0, 1], 1)).into()
    };
    Client::default().node(endpoint, queries, HANG_GUARD)
}

fn query(operation: Operation, pointer: &str) -> Query {
    Query {
        request: Request::new("api", operation),
        pointer: pointer.to_owned(),
    }
}

fn get(path: &str, pointer: &str) -> Query {
    let path = path.to_owned();
    query(Operation::Http { path, body: None }, pointer)
}

fn call(method: &str, params: Value) -> Query {
    let (path, method) = ("/v1".to_owned(), method.to_owned());
    query(Operation::JsonRpc { path, method, params }, "")
}

fn command(text: &str) -> Query {
    let (command, component) = (CommandLine::Text(text.into()), "node".to_owned());
    query(Operation::Command { command, component }, "")
}

fn with_height(height: Query) -> Queries {
    Queries {
        height: Some(height),
        ..Queries::default()
    }
}

#[tokio::test]
async fn json_rpc_calls_have_a_path_headers_and_typed_parameters() {
    let mut version = call("token", json!([]));
    version.request.headers = [("Authorization".into(), "Bearer {{ token }}".into())].into();
    let queries = Queries {
        version: Some(version),
        block: Some(BlockQuery {
            txs: None,
            query: call("hash", json!(["{{ height }}"])),
            hash: String::new(),
            parent: None,
            state: None,
        }),
        ..with_height(call("height", json!([])))
    };
    let rpc = rpc(queries).await;
    let status = rpc.status().await.unwrap();
    assert_eq!((status.height, status.finalized), (3, None));
    assert_eq!(rpc.read_version().await.unwrap(), "Bearer secret");
    // Headers are returned up to the first height that the node lacks.
    let headers = rpc.headers(2, 5).await.unwrap();
    let hashes: Vec<_> = headers.iter().map(|header| header.hash.as_str()).collect();
    assert_eq!(hashes, ["hash-2", "hash-3"]);
    assert_eq!(rpc.app_state(2).await, Ok(None));
    assert!(rpc.peers().await.is_err() && rpc.validators(None).await.is_err());
}

#[tokio::test]
async fn http_paths_give_blocks_peers_and_validators() {
    let queries = Queries {
        finalized: Some(get("/tip", "/final")),
        peers: Some(get("/tip", "/peers")),
        block: Some(BlockQuery {
            txs: None,
            query: get("/block/{{ height }}", "/block"),
            hash: "/id".into(),
            parent: Some("/before".into()),
            state: Some("/id".into()),
        }),
        validators: Some(ValidatorsQuery {
            query: get("/tip", "/peers"),
            id: "/id".into(),
            power: Some("/stake".into()),
        }),
        ..with_height(get("/tip", "/tip"))
    };
    let rpc = rpc(queries).await;
    assert_eq!(rpc.status().await.unwrap().finalized, Some(2));
    let [header] = rpc.headers(2, 3).await.unwrap().try_into().unwrap();
    assert_eq!((header.hash.as_str(), header.parent.as_str()), ("AB", "CD"));
    assert_eq!(rpc.app_state(2).await, Ok(Some("AB".to_owned())));
    assert_matches!(rpc.app_state(3).await, Err(RpcError::Refused { .. }));
    assert_eq!(rpc.peers().await.unwrap().count, 2);
    let validators = rpc.validators(None).await.unwrap().validators;
    let powers: Vec<_> = validators.iter().map(|one| (one.key.as_str(), one.power)).collect();
    assert_eq!(powers, [("a", 7), ("5", 1)]);
}

#[tokio::test]
async fn transactions_are_numbered_and_count_once_finalized() {
    let (path, body) = (
        "/send".to_owned(),
        Some(json!({ "n": "{{ tx.number }}", "text": "{{ tx.text }}" })),
    );
    let queries = Queries {
        finalized: Some(get("/tip", "/final")),
        send_tx: Some(SendTxQuery {
            commits: false,
            query: query(Operation::Http { path, body }, "/hash"),
            code: Some("/code".into()),
        }),
        tx: Some(TxQuery {
            query: get("/tx/{{ hash }}", ""),
            height: "/height".into(),
            code: Some("/code".into()),
            not_found: None,
        }),
        ..with_height(get("/tip", "/tip"))
    };
    let rpc = rpc(queries).await;
    assert_eq!(rpc.send_tx(b"a=b").await.unwrap(), "0/\"a=b\"");
    assert_matches!(rpc.send_tx(b"a=b").await, Err(RpcError::Refused { code: 1, .. }));
    let old = rpc.tx("old").await.unwrap().unwrap();
    assert_eq!((old.height, old.code, old.confirmations), (1, 4, 2));
    assert!(rpc.tx("new").await.unwrap_err().to_string().contains("not final"));
    assert_eq!(rpc.tx("zero").await, Ok(None));
    assert_eq!((rpc.tx("pending").await, rpc.tx("other").await), (Ok(None), Ok(None)));
}

#[tokio::test]
async fn the_output_of_a_command_is_a_response() {
    let queries = Queries {
        version: Some(command("echo 1.10")),
        ..with_height(command("echo 7"))
    };
    let client = rpc(queries).await;
    assert_eq!(client.status().await.unwrap().height, 7);
    assert_eq!(client.read_version().await.unwrap(), "1.10");
    let failing = Queries {
        peers: Some(command("false")),
        ..Queries::default()
    };
    let error = rpc(failing).await.peers().await.unwrap_err().to_string();
    assert!(error.contains("`false` failed and printed `warning`"), "{error}");
}

#[tokio::test]
async fn errors_quote_the_response_and_name_the_party_at_fault() {
    use RpcFailure::{InvalidResponse, NotSent};
    for (height, cause, expected) in [
        (
            get("/block/3", "/height"),
            InvalidResponse,
            r#"HTTP 200 OK for /block/3: the response has no value at the JSON pointer `/height`; received `{"block""#,
        ),
        (
            get("/gone", ""),
            InvalidResponse,
            "HTTP 404 Not Found for /gone; received `no such page`",
        ),
        (call("other", json!([])), InvalidResponse, "out of range (code -8)"),
        (
            command("echo soon"),
            InvalidResponse,
            "is not a number; received `soon`",
        ),
        // The failure of a command is explained by the closed RPC port.
        (command("false"), RpcFailure::Refused, "refused"),
        (command("missing"), NotSent, "cannot run `missing`: no such program"),
        (get("/{{ nothing }}", ""), NotSent, "unknown name `nothing`"),
    ] {
        let error = rpc(with_height(height)).await.status().await.unwrap_err();
        assert_eq!(error.to_failure().0, cause, "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_request_can_use_earlier_responses_and_transform_its_own() {
    let with_transform = |template: &str| {
        let mut height = get("/block/{{ tip.final }}", "/sum");
        let earlier = [("tip", "/tip"), ("again", "/block/{{ tip.final }}")];
        height.request.with = earlier.map(|(name, path)| (name.into(), get(path, "").request)).into();
        height.request.transform = Some(template.into());
        with_height(height)
    };
    let sum = with_transform("{{ {'sum': tip.final + response.block.id | length} | tojson }}");
    assert_eq!(rpc(sum).await.status().await.unwrap().height, 6);
    let error = rpc(with_transform("{{ response.blok }}")).await.status().await;
    let (cause, detail) = error.unwrap_err().to_failure();
    assert_eq!(cause, RpcFailure::InvalidResponse);
    assert!(detail.contains("`transform` failed: unknown name `blok`"), "{detail}");
}

#[tokio::test]
async fn an_error_with_the_configured_text_means_not_committed() {
    for (text, is_pending) in [("out of range", true), ("unknown", false)] {
        let queries = Queries {
            tx: Some(TxQuery {
                query: call("tx", json!(["{{ hash }}"])),
                height: "/height".into(),
                code: None,
                not_found: Some(text.into()),
            }),
            ..Queries::default()
        };
        assert_eq!(rpc(queries).await.tx("ab").await == Ok(None), is_pending);
    }
}

#[tokio::test]
async fn a_validator_change_is_built_from_the_id_and_the_power() {
    let (path, body) = (
        "/send".to_owned(),
        Some(json!({ "n": "{{ validator.power }}", "text": "{{ validator.id }}" })),
    );
    let queries = Queries {
        set_validator: Some(SendTxQuery {
            commits: false,
            query: query(Operation::Http { path, body }, "/hash"),
            code: None,
        }),
        ..Queries::default()
    };
    assert_eq!(rpc(queries).await.set_validator("a", 7).await.unwrap(), "7/\"a\"");
}

#[test]
fn a_grpc_message_may_be_one_template() {
    let operation = Operation::Grpc {
        method: "a.B/C".into(),
        body: json!("{% set n = 2 %}{{ {'n': n} | tojson }}"),
        descriptors: None,
    };
    let rendered = crate::RenderedRequest::new(&Request::new("rpc", operation), &Variables::default());
    assert_eq!(rendered.unwrap().body, json!({ "n": 2 }));
}

#[tokio::test]
async fn the_status_does_not_depend_on_secondary_queries() {
    let queries = Queries {
        version: Some(command("false")),
        syncing: Some(command("false")),
        ..with_height(command("echo 7"))
    };
    let status = rpc(queries).await.status().await.unwrap();
    assert_eq!((status.height, status.version.as_str()), (7, ""));
}

#[tokio::test]
async fn a_query_lists_the_signers_of_a_block() {
    let mut queries = with_height(get("/tip", "/tip"));
    assert!(!rpc(queries.clone()).await.shows(BuiltinSeries::Signed));
    queries.signers = Some(ValidatorsQuery {
        query: get("/tip?height={{ height }}", "/peers"),
        id: "/id".into(),
        power: None,
    });
    let rpc = rpc(queries).await;
    assert!(rpc.shows(BuiltinSeries::Signed));
    assert_eq!(rpc.participants(2).await.unwrap().signers, ["A", "5"]);
}

#[tokio::test]
async fn a_block_with_a_null_state_may_be_pruned() {
    let queries = Queries {
        block: Some(BlockQuery {
            txs: None,
            query: get("/block/{{ height }}", "/block"),
            hash: "/id".into(),
            parent: None,
            state: Some("/root".into()),
        }),
        ..with_height(get("/tip", "/tip"))
    };
    let error = rpc(queries).await.app_state(2).await.unwrap_err();
    assert!(error.lacks_data(), "{error}");
}

#[tokio::test]
async fn an_unavailable_server_or_a_missing_program_does_not_mean_that_a_key_is_missing() {
    for (read_key, is_missing) in [
        // Bitcoin Core sends its JSON-RPC errors with this status.
        (call("fail", json!([500])), true),
        (call("fail", json!([503])), false),
        (command("sh -c cli"), false),
    ] {
        let queries = Queries {
            read_key: Some(read_key),
            ..with_height(get("/tip", "/tip"))
        };
        let value = rpc(queries).await.read_key("a").await;
        assert_eq!(value == Ok(String::new()), is_missing, "{value:?}");
    }
}

#[test]
fn long_hashes_and_ids_are_compared_in_full() {
    let long = |start: &str, end: &str| Value::from(start.repeat(500) + end);
    for start in ["ab", "z+"] {
        let [one, other] = ["0", "1"].map(|end| hash(&long(start, end)).unwrap());
        assert!(one != other && one.len() <= MAX_HASH, "{one}");
        assert_ne!(text(&long(start, "0")), text(&long(start, "1")));
    }
    assert_eq!(hash(&long("ab", "")), hash(&format!("0x{}", "AB".repeat(500)).into()));
}

#[tokio::test]
async fn a_block_that_is_replaced_between_two_requests_is_not_final() {
    // The first lookup names a speculative block, whose height is final by the next request.
    let lookups = std::sync::Arc::new(std::sync::atomic::AtomicU64::new(0));
    let address = serve(move |uri: Uri| async move {
        match uri.path() {
            "/tip" => json!({ "tip": 3, "final": 2 }).to_string(),
            _ => json!({ "height": 2 + lookups.fetch_add(1, std::sync::atomic::Ordering::Relaxed) }).to_string(),
        }
    });
    let queries = Queries {
        finalized: Some(get("/tip", "/final")),
        tx: Some(TxQuery {
            query: get("/tx/{{ hash }}", ""),
            height: "/height".into(),
            code: None,
            not_found: None,
        }),
        ..with_height(get("/tip", "/tip"))
    };
    assert_eq!(rpc_at(address.await, queries).tx("a").await, Err(RpcError::NotFinal(3)));
}
