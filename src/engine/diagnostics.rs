//! Saves the `diagnostics` of a chain definition, such as goroutine dumps, from the nodes of a failed run.
//!
//! Nothing here sends a record, so the judge never learns whether a request or a write has failed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use trialnet_chain::Chain;
use trialnet_chain::variables::NetworkVariables;
use trialnet_model::definition::Definition;
use trialnet_model::definition::query::Query;
use trialnet_model::{Ms, NodeName, Plan};
use trialnet_rpc::{Connection, MAX_BODY, Rpc};
use trialnet_secrets::write_masked;
use trialnet_tasks::join_all;
use trialnet_template::Variables;

use crate::prepare::RenderInputs;

/// The timeout of each request. It is short, because a node that hangs never responds.
const REQUEST_TIMEOUT: Ms = Ms::secs(3);
/// The time limit for all requests together.
const TOTAL_TIMEOUT: Ms = Ms::secs(10);
/// The maximum number of open requests, so that a large network does not exhaust the host's file descriptors.
const MAX_CONCURRENT: usize = 64;
/// The size in bytes after which a result is truncated. Indentation can make it much larger than the response.
const MAX_FILE: usize = MAX_BODY;

/// Sends each of the chain's diagnostics to each node in `clients`, and writes the result or the error to
/// `diagnostics/NODE/NAME` in `run_dir`. `inputs` is `None` for attached pods.
pub(crate) async fn collect(
    run_dir: &Path,
    chain: &dyn Chain,
    plan: &Plan,
    inputs: Option<&RenderInputs>,
    clients: &BTreeMap<NodeName, Rpc>,
) {
    let diagnostics = chain.definition(&plan.network).diagnostics;
    let addresses = inputs.map(RenderInputs::addresses).unwrap_or_default();
    let outputs = inputs.map(|inputs| inputs.outputs.clone()).unwrap_or_default();
    let network = NetworkVariables::new(chain, plan, &addresses, &outputs);
    let permits = &Semaphore::new(MAX_CONCURRENT);
    let mut requests = Vec::new();
    for (index, node) in plan.network.nodes.iter().enumerate() {
        let Some(client) = clients.get(&node.name) else {
            continue;
        };
        for (name, query) in &diagnostics {
            let connection = client.with_fresh_connections(REQUEST_TIMEOUT).connection();
            let variables = network.of_node(index);
            let directory = run_dir.join(Definition::DIAGNOSTICS_DIR).join(&node.name);
            requests.push(async move {
                let content = fetch(&connection, query, &variables, permits).await;
                if let Err(error) = save(&directory, name, &content) {
                    tracing::warn!("cannot save the diagnostic `{name}` of {}: {error}", node.name);
                }
            });
        }
    }
    join_all(requests).await;
}

/// Sends a query once one of `permits` is free. Returns its result, or a line that starts with `error:`.
async fn fetch(connection: &Connection, query: &Query, variables: &Variables, permits: &Semaphore) -> Vec<u8> {
    let send = async {
        let _permit = permits.acquire().await;
        Box::pin(connection.send(&query.request, variables)).await
    };
    let error = match timeout(TOTAL_TIMEOUT.duration(), send).await {
        Ok(Ok(response)) => match response.pointer(&query.pointer) {
            Some(value) => return format_value(value),
            None => format!("the response has no value at {}", query.pointer),
        },
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the diagnostics of all nodes took longer than {TOTAL_TIMEOUT}"),
    };
    format!("error: `{}` failed: {error}\n", query.request).into_bytes()
}

/// Formats a string as plain text and any other value as indented JSON, up to [`MAX_FILE`] bytes.
fn format_value(value: &Value) -> Vec<u8> {
    let mut content = vec![0; MAX_FILE];
    let mut unused = content.as_mut_slice();
    let is_complete = match value {
        Value::String(text) => io::Write::write_all(&mut unused, text.as_bytes()).is_ok(),
        other => serde_json::to_writer_pretty(&mut unused, other).is_ok(),
    };
    let length = MAX_FILE - unused.len();
    content.truncate(length);
    content.push(b'\n');
    if !is_complete {
        content.extend_from_slice(b"[truncated]\n");
    }
    content
}

fn save(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    write_masked(&directory.join(name), content)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use futures::future::BoxFuture;
    use trialnet_chain::RPC;
    use trialnet_chains::chain_by_name;
    use trialnet_model::definition::query::{BuiltinClient, Operation, Request};
    use trialnet_model::plan::command::{CommandLine, Exec, ExecOutput, Exit};
    use trialnet_rpc::Client;
    use trialnet_rpc::endpoint::{Endpoint, NodeAccess};

    use super::*;

    /// A node without ports, whose commands print their arguments unless it hangs.
    struct FakeNode {
        hangs: bool,
    }

    impl NodeAccess for FakeNode {
        fn endpoint(&self, port: &str) -> Result<Endpoint, String> {
            Err(format!("no port {port}"))
        }

        fn exec<'a>(&'a self, _component: &'a str, exec: &'a Exec) -> BoxFuture<'a, Result<ExecOutput, String>> {
            if self.hangs {
                return Box::pin(std::future::pending());
            }
            let output = ExecOutput {
                exit: Exit::Code(0),
                stdout: exec.args.concat(),
                ..ExecOutput::default()
            };
            Box::pin(async { Ok(output) })
        }
    }

    fn echo(text: &str) -> Request {
        let command = CommandLine::List(vec![text.into()]);
        Request::new(
            RPC,
            Operation::Command {
                command,
                component: "devnode".into(),
            },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn every_request_leaves_its_result_or_its_error() {
        let mut plan = trialnet_samples::plan("devnode", 2, 0);
        for (name, request, pointer) in [
            ("text", echo("stack of {{ node.name }}"), ""),
            ("json", echo(r#"{"result": {"round": 3} }"#), "/result"),
            ("http", Request::get("pprof", "/stacks"), ""),
        ] {
            let query = Query {
                request,
                pointer: pointer.into(),
            };
            let definition = plan.network.adapter_definition.as_mut().unwrap();
            definition.diagnostics.insert(name.into(), query);
        }
        let clients = [("validator-0", true), ("validator-1", false)].map(|(name, hangs)| {
            let mut endpoint = Endpoint::from(SocketAddr::from(([127, 0, 0, 1], 0)));
            endpoint.node = Some(Arc::new(FakeNode { hangs }));
            let client = Client::default().node(endpoint, BuiltinClient::Cometbft, Ms(1));
            (name.into(), client)
        });
        let run_dir = tempfile::tempdir().unwrap();
        let start = tokio::time::Instant::now();
        collect(run_dir.path(), chain_by_name("devnode"), &plan, None, &clients.into()).await;

        assert_eq!(start.elapsed(), TOTAL_TIMEOUT.duration());
        let read = |path| std::fs::read_to_string(run_dir.path().join("diagnostics").join(path)).unwrap();
        assert_eq!(read("validator-1/text"), "stack of validator-1\n");
        assert_eq!(read("validator-1/json"), "{\n  \"round\": 3\n}\n");
        assert_eq!(read("validator-1/http"), "error: `/stacks` failed: no port pprof\n");
        assert!(read("validator-0/text").ends_with("took longer than 10s\n"));
    }

    #[test]
    fn a_large_result_is_truncated() {
        let content = format_value(&"x".repeat(MAX_FILE + 1).into());
        assert_eq!(&content[MAX_FILE - 1..], b"x\n[truncated]\n");
    }
}
