//! Connects trialnet's own client for a chain definition to a simulated node, through commands.
//!
//! That client needs several requests to tell whether a transaction is final, and the chain can move between them. Only
//! the real code can show whether it copes.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;
use serde_json::json;
use trialnet_model::Ms;
use trialnet_model::definition::query::{Operation, Queries, Query, Request, TxQuery};
use trialnet_model::plan::command::{CommandLine, Exec, ExecOutput, Exit};
use trialnet_rpc::endpoint::{Endpoint, NodeAccess};
use trialnet_rpc::{Client, Rpc};

use crate::Memory;

/// How long each response takes to arrive.
const RESPONSE_TIME: Ms = Ms(15);

struct Commands {
    memory: Memory,
    index: usize,
}

/// Returns a client that can look up transactions on the node with this index.
pub(super) fn query_client(memory: Memory, index: usize) -> Rpc {
    let endpoint = Endpoint {
        node: Some(Arc::new(Commands { memory, index })),
        // A placeholder address.
        ..SocketAddr::from((Ipv4Addr::LOCALHOST, 1)).into()
    };
    let queries = Queries {
        height: Some(command(&["height"])),
        finalized: Some(command(&["finalized"])),
        tx: Some(TxQuery {
            query: command(&["tx", "{{ hash }}"]),
            height: "/height".to_owned(),
            code: Some("/code".to_owned()),
            not_found: None,
        }),
        ..Queries::default()
    };
    Client::default().node(endpoint, queries, Ms::secs(2))
}

fn command(args: &[&str]) -> Query {
    let operation = Operation::Command {
        command: CommandLine::List(args.iter().map(|&arg| arg.to_owned()).collect()),
        component: "node".to_owned(),
    };
    Query {
        request: Request::new("rpc", operation),
        pointer: String::new(),
    }
}

impl Commands {
    fn run(&self, args: &[String]) -> ExecOutput {
        let world = self.memory.lock();
        let node = world.reader(self.index);
        let response = match args[0].as_str() {
            "height" => json!(node.height()),
            "finalized" => json!(node.finalized()),
            _ => json!(
                node.tx(&args[1])
                    .map(|tx| json!({ "height": tx.height, "code": tx.code }))
            ),
        };
        ExecOutput {
            // After an exit code, the client would probe the placeholder address.
            exit: if world.nodes[self.index].listens {
                Exit::Code(0)
            } else {
                Exit::TimedOut
            },
            stdout: response.to_string(),
            stderr: String::new(),
            assertions: String::new(),
        }
    }
}

impl NodeAccess for Commands {
    fn endpoint(&self, _port: &str) -> Result<Endpoint, String> {
        Err("the node has only commands".to_owned())
    }

    fn exec<'a>(&'a self, _component: &'a str, exec: &'a Exec) -> BoxFuture<'a, Result<ExecOutput, String>> {
        Box::pin(async move {
            let output = self.run(&exec.args);
            tokio::time::sleep(RESPONSE_TIME.duration()).await;
            Ok(output)
        })
    }
}
