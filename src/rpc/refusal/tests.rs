use axum::body::Bytes;
use axum::http::{StatusCode, Uri};
use serde_json::{Value, json};
use trialnet_model::definition::query::{Operation, Request};
use trialnet_template::Variables;
use trialnet_testutil::{HANG_GUARD, serve};

use super::RefusalKind::*;
use super::*;
use crate::{Client, CometClient, Connection, NodeClient as _};

#[test]
fn an_error_has_one_kind() {
    for (code, text, kind) in [
        (-32603, "Internal error: tx (AB) not found", Absent),
        (-39001, "Unknown block", Absent),
        (404, "no such transaction", Absent),
        (METHOD_NOT_FOUND, "Method not found", Unsupported),
        (0, "method not found", Unsupported),
        (501, "Not Implemented", Unsupported),
        (503, "block not found", Unavailable),
        (LIMIT_EXCEEDED, "limit exceeded", Unavailable),
        (500, "leader not found", Other),
        (-1, "Block not available (pruned data)", Pruned),
        (-32000, "old data not available due to pruning", Pruned),
        (-32000, "pruning failed: corrupt block", Corrupt),
        (-32000, "pruning failed: no space left on device", Other),
        (-32000, "block 7 could not be pruned", Other),
        (401, "no token", InvalidRequest),
        // This is no gRPC status, but the exit code of a command or the code of an application.
        (12, "memo too large", Other),
    ] {
        assert_eq!(RefusalKind::of(code, text), kind, "{code} {text}");
    }
    for (code, kind) in [(2, Absent), (5, Absent), (12, Unsupported), (14, Unavailable)] {
        assert_eq!(RefusalKind::of_grpc(code, "not found"), kind, "{code}");
    }
}

#[test]
fn only_the_strings_of_a_json_body_are_decoded() {
    let body = br#"{"code": 5,"message":"\"a\" \u003c b\\c\/\u00e9"}"#;
    assert_eq!(decode_body(body), r#"{"code": 5,"message":""a" < b\c/é"}"#);
    assert_eq!(decode_body(br#"open "C:\new""#), r#"open "C:\new""#);
}

/// Connects to a node that answers an unknown path with `default_page`, in which `PATH` stands for that path.
async fn connect(default_page: &'static str) -> Connection {
    let address = serve(move |uri: Uri, body: Bytes| async move {
        let call: Value = serde_json::from_slice(&body).unwrap_or_default();
        let (status, body) = match (uri.path(), call["method"].as_str()) {
            ("/tip", _) => (200, "7".to_owned()),
            ("/block", _) => (500, json!({ "error": "database is closed" }).to_string()),
            ("/long", _) => (
                400,
                format!(r#"{{"trace":"{}","detail":"1 \u003c 2"}}"#, "at ".repeat(500)),
            ),
            ("/tx/AB", _) => (404, "transaction not found".to_owned()),
            ("/api/txs", _) => (404, "404 page not found\n".to_owned()),
            ("/gateway", _) => (501, json!({ "code": 12, "message": "Not Implemented" }).to_string()),
            ("/", Some("long")) => {
                let error = json!({ "code": 3, "message": "at ".repeat(500), "data": ["\"a\""], "name": "LATE" });
                (200, json!({ "error": error }).to_string())
            }
            ("/" | "/tx", _) => {
                let error = json!({ "code": METHOD_NOT_FOUND, "message": "Method not found" });
                (500, json!({ "error": error }).to_string())
            }
            _ => (404, default_page.replace("PATH", &uri.to_string())),
        };
        (StatusCode::from_u16(status).unwrap(), body)
    });
    Client::default().connect(address.await.into(), HANG_GUARD)
}

fn get(path: &str) -> Request {
    Request::get("rpc", path)
}

fn call(method: &str) -> Request {
    let operation = Operation::JsonRpc {
        path: "/".to_owned(),
        method: method.to_owned(),
        params: json!([]),
    };
    Request::new("rpc", operation)
}

async fn own_answer(node: &Connection, request: &Request) -> Option<String> {
    let response = node.verifying_paths().send(request, &Variables::default()).await;
    response.unwrap_err().own_answer().map(str::to_owned)
}

#[tokio::test]
async fn the_answer_is_the_whole_decoded_error_and_lacks_the_request() {
    let node = connect("").await;
    assert_eq!(
        own_answer(&node, &get("/block")).await.unwrap(),
        r#"HTTP 500 Internal Server Error: {"error":"database is closed"}"#
    );
    assert!(own_answer(&node, &get("/long")).await.unwrap().contains("1 < 2"));
    let answer = own_answer(&node, &call("long")).await.unwrap();
    assert!(answer.ends_with(r#"at : [""a""]: {"name":"LATE"}"#), "{answer}");
}

#[tokio::test]
async fn an_unknown_path_or_method_is_no_answer_to_the_request() {
    for default_page in [
        "",
        "no such route",
        "<pre>Cannot GET PATH</pre>",
        r#"{"code":5,"message":"Not Found","details":[]}"#,
        r#"{"message":"Route GET:PATH not found","statusCode":404}"#,
    ] {
        let node = connect(default_page).await;
        for request in [
            get("/txs?hash=AB"),
            get("/api/txs"),
            get("/gateway"),
            get("/tx"),
            call("txs"),
        ] {
            assert_eq!(own_answer(&node, &request).await, None, "{request}: {default_page}");
        }
        let absent = own_answer(&node, &get("/tx/AB")).await;
        assert_eq!(absent.unwrap(), "HTTP 404 Not Found: transaction not found");
    }
}

#[tokio::test]
async fn an_error_of_with_is_no_answer_to_the_request() {
    let mut request = get("/tip");
    request.with = [("earlier".to_owned(), get("/tx/AB"))].into();
    assert_eq!(own_answer(&connect("").await, &request).await, None);
}

#[tokio::test]
async fn a_node_without_the_lookup_does_not_say_that_a_transaction_is_uncommitted() {
    let error = CometClient::new(connect("").await).tx("AB").await.unwrap_err();
    assert_eq!(error.kind(), Some(Unsupported));
}
