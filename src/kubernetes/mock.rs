//! A mock API server for unit tests, defined by a function from requests to responses, and fake programs of the host.

use std::sync::{Arc, Mutex};

use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

use crate::local_cluster::Programs;

/// A request received by the mock server.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct MockRequest {
    /// For example `DELETE`.
    pub(super) method: String,
    /// The path, including the query string.
    pub(super) path: String,
    /// The JSON body; `Null` if there is none.
    pub(super) body: Value,
}

impl MockRequest {
    /// Returns the method and the path without the query string, for use in `match`.
    pub(super) fn route(&self) -> String {
        let path = self.path.split('?').next().unwrap_or_default();
        format!("{} {path}", self.method)
    }
}

/// The mock server's response to a request.
pub(super) enum MockResponse {
    /// This status code with a JSON body.
    Json(u16, Value),
    /// One JSON value per line, as in a watch stream, then the end of the body.
    Lines(Vec<Value>),
    /// A plain-text body, such as a log.
    Text(&'static str),
    /// This status code with a plain-text body and a `Retry-After` header in seconds.
    RetryAfter(u16, &'static str, u64),
    /// A connection error with this message.
    ConnectionError(&'static str),
    /// No response at all.
    Hangs,
}

/// Builds a Kubernetes `Status` failure response.
pub(super) fn status(code: u16, reason: &str, message: &str) -> MockResponse {
    MockResponse::Json(
        code,
        json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason, "message": message }),
    )
}

/// Starts a mock server. Returns a client for it and the log of received requests.
pub(super) fn server(
    mut handler: impl FnMut(&MockRequest) -> MockResponse + Send + 'static,
) -> (Client, Arc<Mutex<Vec<MockRequest>>>) {
    let (service, mut handle) = tower_test::mock::pair::<Request<Body>, Response<Body>>();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let log = requests.clone();
    tokio::spawn(async move {
        let mut hanging = Vec::new();
        while let Some((request, send)) = handle.next_request().await {
            let (parts, body) = request.into_parts();
            let bytes = body.collect_bytes().await.unwrap();
            let received = MockRequest {
                method: parts.method.to_string(),
                path: parts.uri.to_string(),
                body: serde_json::from_slice(&bytes).unwrap_or_default(),
            };
            log.lock().unwrap().push(received.clone());
            let respond =
                |response: http::response::Builder, body: String| response.body(Body::from(body.into_bytes())).unwrap();
            match handler(&received) {
                MockResponse::Json(code, value) => {
                    send.send_response(respond(Response::builder().status(code), value.to_string()));
                }
                MockResponse::Lines(values) => {
                    let lines: String = values.iter().map(|value| format!("{value}\n")).collect();
                    send.send_response(respond(Response::builder().status(200), lines));
                }
                MockResponse::Text(text) => send.send_response(respond(Response::builder(), text.to_owned())),
                MockResponse::RetryAfter(code, text, seconds) => send.send_response(respond(
                    Response::builder().status(code).header("Retry-After", seconds),
                    text.to_owned(),
                )),
                MockResponse::ConnectionError(message) => send.send_error(message),
                MockResponse::Hangs => hanging.push(send),
            }
        }
    });
    (Client::new(service, "default"), requests)
}

/// A shell script that stands in for a program of the host, such as `docker`, and logs its arguments.
pub(super) struct FakeProgram {
    /// The script's directory, which it knows as `$dir`.
    pub(super) dir: tempfile::TempDir,
    path: String,
}

impl FakeProgram {
    pub(super) fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("program").display().to_string();
        let text = format!(
            "#!/bin/sh\ndir={}\necho \"$*\" >> $dir/calls\n{script}\n",
            dir.path().display()
        );
        // A child writes the file. If this process did, a process that a parallel test forks could inherit the open
        // file, and executing it would fail with ETXTBSY.
        let written = std::process::Command::new("sh")
            .args(["-c", r#"printf %s "$1" > "$0" && chmod 755 "$0""#, &path, &text])
            .status();
        assert!(written.unwrap().success());
        Self { dir, path }
    }

    /// Returns this script in the place of each program.
    pub(super) fn as_programs(&self) -> Programs<'_> {
        Programs {
            engine: &self.path,
            docker: &self.path,
            rdctl: &self.path,
        }
    }

    /// Returns the arguments of each call that contains `text`, in sorted order.
    pub(super) fn calls_with(&self, text: &str) -> Vec<String> {
        let calls = std::fs::read_to_string(self.dir.path().join("calls")).unwrap();
        let mut calls: Vec<_> = calls
            .lines()
            .filter(|call| call.contains(text))
            .map(str::to_owned)
            .collect();
        calls.sort();
        calls
    }
}
