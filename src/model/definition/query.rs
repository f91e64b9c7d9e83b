//! Requests to a node, and the queries with which trialnet reads a chain that it has no Rust code for.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::RpcData;
use crate::plan::command::CommandLine;
use crate::quorum::ConsensusModel;

/// A request to a node. Its path, parameters, body, header values and command line are templates.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// The protocol and the content of the request.
    pub operation: Operation,
    /// The name of the node's port that receives the request. A command ignores it.
    pub port: String,
    /// The TLS settings of the connection; `None` for plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Box<Tls>>,
    /// The HTTP headers or gRPC metadata, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// The requests that are sent first and in this order, each with the name of the template variable that holds its
    /// response for the later ones. They have no `with` or `transform` of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<(String, Self)>,
    /// The template of a text that replaces the response, which it reads as the variable `response`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transform: Option<String>,
}

/// How a [`Request`] verifies the node's certificate. The strings are templates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tls {
    /// The trusted certificates in PEM format; `None` for the host's trust store.
    pub ca: Option<String>,
    /// The DNS name that the certificate must be valid for; `None` for the IP address that trialnet connects to.
    pub server_name: Option<String>,
    /// Whether any certificate is accepted.
    pub insecure_skip_verify: bool,
}

/// The protocol and the content of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// An HTTP GET, or a POST if there is a body. The response is the body that the node returns.
    Http {
        /// The path with any query string, starting with `/`.
        path: String,
        /// The body. A string is sent as it is, and any other value as JSON.
        body: Option<Value>,
    },
    /// A JSON-RPC 2.0 call. The response is its `result`.
    JsonRpc {
        /// The HTTP path to which the call is posted.
        path: String,
        /// The name of the method.
        method: String,
        /// The method's parameters: a list, or a table of named ones.
        params: Value,
    },
    /// A gRPC call. The response is the first message that the node returns, as JSON.
    Grpc {
        /// The method, as `package.Service/Method`.
        method: String,
        /// The request message, as JSON or as the text of a JSON object.
        body: Value,
        /// A `FileDescriptorSet` that defines the method, in base64; `None` to use server reflection.
        descriptors: Option<String>,
    },
    /// A command that runs inside the node. The response is its standard output.
    Command {
        /// The program and its arguments.
        command: CommandLine,
        /// The component in whose environment the command runs.
        component: String,
    },
}

impl Request {
    /// Returns a request to the port with this name, without TLS or headers.
    #[must_use]
    pub fn new(port: &str, operation: Operation) -> Self {
        Self {
            operation,
            port: port.to_owned(),
            tls: None,
            headers: BTreeMap::new(),
            with: Vec::new(),
            transform: None,
        }
    }

    /// Returns a GET request for a path on the port with this name.
    #[must_use]
    pub fn get(port: &str, path: &str) -> Self {
        let path = path.to_owned();
        Self::new(port, Operation::Http { path, body: None })
    }

    /// Returns the requests of [`Self::with`], and then this one.
    pub fn sequence(&self) -> impl Iterator<Item = &Self> {
        self.with.iter().map(|(_, earlier)| earlier).chain([self])
    }

    /// Returns the names of the variables that hold the responses to [`Self::with`].
    pub fn response_names(&self) -> impl Iterator<Item = &str> {
        self.with.iter().map(|(name, _)| name.as_str())
    }

    /// Returns whether the request is a command that runs inside the node.
    #[must_use]
    pub const fn is_command(&self) -> bool {
        matches!(self.operation, Operation::Command { .. })
    }
}

impl std::fmt::Display for Request {
    /// Writes the path, method or command line, as the scenario has it.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.operation {
            Operation::Http { path, .. } => f.write_str(path),
            Operation::JsonRpc { method, .. } | Operation::Grpc { method, .. } => f.write_str(method),
            Operation::Command { command, .. } => write!(f, "{command}"),
        }
    }
}

/// A request, and the location of the queried value in its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The request to send to the node.
    pub request: Request,
    /// A JSON pointer (RFC 6901) into the response. Empty for the whole response.
    pub pointer: String,
}

/// Writes the request with the parameters of a JSON-RPC call, and the pointer after a `#`.
impl std::fmt::Display for Query {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.request)?;
        if let Operation::JsonRpc { params, .. } = &self.request.operation
            && params.as_array().is_none_or(|list| !list.is_empty())
        {
            f.write_str(&describe_params(params))?;
        }
        if !self.pointer.is_empty() {
            write!(f, "#{}", self.pointer)?;
        }
        Ok(())
    }
}

/// Formats the parameters of a call like `[0x12, {full: true}]`. A text stays as it is: a secret in it is then masked
/// in the same way as in the records, from which a run is judged again.
fn describe_params(params: &Value) -> String {
    match params {
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(describe_params).join(", ")),
        Value::Object(fields) => {
            let mut fields = fields
                .iter()
                .map(|(name, value)| format!("{name}: {}", describe_params(value)));
            format!("{{{}}}", fields.join(", "))
        }
        other => other.to_string(),
    }
}

crate::keywords! {
    /// A client that is built into trialnet.
    pub enum BuiltinClient {
        /// CometBFT's RPC.
        Cometbft = "cometbft",
        /// Ethereum's JSON-RPC.
        Ethereum = "ethereum",
        /// Ethereum with proof of stake: JSON-RPC on the port `rpc`, and the Beacon API on the port `beacon`.
        EthereumPos = "ethereum-pos",
    }
}

impl BuiltinClient {
    /// The client that needs no query for blocks, validators or transactions.
    pub const MOST_CAPABLE: Self = Self::Cometbft;

    /// Returns whether the client sends its requests to the `path` of `[queries]`.
    #[must_use]
    pub const fn takes_path(self) -> bool {
        matches!(self, Self::Ethereum)
    }

    /// Returns whether the client also reads the Beacon API, and with it the finalized height.
    #[must_use]
    pub const fn reads_beacon_api(self) -> bool {
        matches!(self, Self::EthereumPos)
    }

    /// Returns whether the client lists the validators of a chain with this `consensus`.
    #[must_use]
    pub fn lists_validators(self, consensus: ConsensusModel) -> bool {
        // Ethereum's JSON-RPC names the validators only for Clique.
        self != Self::Ethereum || consensus == ConsensusModel::Clique
    }
}

/// How trialnet reads the nodes of a chain: with a built-in client, with queries, or with both. Data that neither
/// provides is unknown and is not judged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Queries {
    /// The client for the data that has no query.
    pub client: Option<BuiltinClient>,
    /// The query for the node's latest height.
    pub height: Option<Query>,
    /// The query for the node's highest finalized height.
    pub finalized: Option<Query>,
    /// The query for the block at the template variable `height`.
    pub block: Option<BlockQuery>,
    /// The query for the number of peers, or for a list of them.
    pub peers: Option<Query>,
    /// The query for whether the node is catching up; `false` or `null` means that it is not.
    pub syncing: Option<Query>,
    /// The query for the node's version string.
    pub version: Option<Query>,
    /// The query for the current validators.
    pub validators: Option<ValidatorsQuery>,
    /// The query for the validators that signed the block at the template variable `height`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signers: Option<ValidatorsQuery>,
    /// The request that submits a transaction, given the template variables `tx.text` and `tx.number`.
    pub send_tx: Option<SendTxQuery>,
    /// The query for the transaction with the template variable `hash`.
    pub tx: Option<TxQuery>,
    /// The query for the value that the node stores for the template variable `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_key: Option<Query>,
    /// The request that submits a change of the validator set, given the template variables `validator.id` and
    /// `validator.power`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_validator: Option<SendTxQuery>,
    /// The request that makes a node mine one block.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mine: Option<Query>,
    /// The requests that each initial node gets once, before the network is ready.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub init: Vec<InitRequest>,
    /// The HTTP path to which the built-in Ethereum client posts its calls; `None` for `/`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_path: Option<String>,
}

/// A request that sets a running node up. Its templates also have the variables `first` and `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitRequest {
    /// The request to send to the node.
    pub request: Request,
    /// A template that renders as `true` for the nodes that get the request; `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only_if: Option<String>,
}

/// The query for a block. The pointers are relative to the queried value; `null` means that there is no such block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockQuery {
    /// The query for the block.
    pub query: Query,
    /// A JSON pointer to the block's hash.
    pub hash: String,
    /// A JSON pointer to the parent block's hash; `None` if the chain does not report it.
    pub parent: Option<String>,
    /// A JSON pointer to the application state after the block; `None` if the chain does not report it.
    pub state: Option<String>,
    /// A JSON pointer to the list of the block's transaction hashes; `None` if the chain does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txs: Option<String>,
}

/// The query for a list of validators. The pointers are relative to each element.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValidatorsQuery {
    /// The query for the list.
    pub query: Query,
    /// A JSON pointer to the text or number that identifies the validator.
    pub id: String,
    /// A JSON pointer to the voting power; `None` if each validator has one vote.
    pub power: Option<String>,
}

/// The request that submits a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendTxQuery {
    /// The request, and the location of the transaction's hash in its response.
    pub query: Query,
    /// A JSON pointer into the whole response, to a number that is 0 if the node accepted the transaction.
    pub code: Option<String>,
    /// Whether a successful response means that the transaction is committed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commits: bool,
}

impl SendTxQuery {
    /// Returns the template variable `tx`, for a transaction that follows `number` others. `key` and `value` are the
    /// parts of `text` before and after its first `=`.
    #[must_use]
    pub fn describe_tx(text: &str, number: u64) -> Value {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        serde_json::json!({ "text": text, "number": number, "key": key, "value": value })
    }
}

/// The query for a committed transaction. The pointers are relative to the queried value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxQuery {
    /// The query for the transaction.
    pub query: Query,
    /// A JSON pointer to the height of the transaction's block.
    pub height: String,
    /// A JSON pointer to the result code, of which 0 is success; `None` if committed transactions cannot fail.
    pub code: Option<String>,
    /// A further text in an error that means that the transaction is not committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_found: Option<String>,
}

impl From<BuiltinClient> for Queries {
    fn from(client: BuiltinClient) -> Self {
        let finalized = (client == BuiltinClient::EthereumPos).then(|| {
            let operation = Operation::JsonRpc {
                path: "/".to_owned(),
                method: "eth_getBlockByNumber".to_owned(),
                params: serde_json::json!(["finalized", false]),
            };
            Query {
                request: Request::new("rpc", operation),
                pointer: "/number".to_owned(),
            }
        });
        Self {
            client: Some(client),
            finalized,
            ..Self::default()
        }
    }
}

impl Queries {
    /// Returns whether a query provides `data`, or `None` if that is left to the built-in client.
    #[must_use]
    pub fn provides(&self, data: RpcData) -> Option<bool> {
        let block = self.block.as_ref();
        let provided = match data {
            RpcData::Blocks => block.map(|_| true),
            RpcData::Parents => block.map(|block| block.parent.is_some()),
            RpcData::States => block.and_then(|block| block.state.as_ref()).map(|_| true),
            RpcData::Peers => self.peers.as_ref().map(|_| true),
            RpcData::Version => self.version.as_ref().map(|_| true),
            RpcData::Validators => self.validators.as_ref().map(|_| true),
        };
        provided.or_else(|| self.client.is_none().then_some(false))
    }

    /// Returns whether trialnet can find out that a transaction is committed.
    #[must_use]
    pub const fn can_find_tx(&self) -> bool {
        self.tx.is_some() || self.client.is_some()
    }

    /// Returns whether a node responds to a transaction only once it is committed.
    #[must_use]
    pub fn commits_on_send(&self) -> bool {
        self.send_tx.as_ref().is_some_and(|send| send.commits)
    }

    /// Returns whether a node that responds to the height query must also respond to a transaction at once. It need not
    /// if it waits for the commit, and a command or another port may be slow for reasons outside the node.
    #[must_use]
    pub fn can_detect_hung_send(&self) -> bool {
        fn port_of(query: Option<&Query>) -> Option<&str> {
            match query {
                Some(Query { request, .. }) => {
                    (!request.is_command() && request.with.is_empty()).then_some(&request.port)
                }
                // The port of the built-in clients.
                None => Some("rpc"),
            }
        }
        let send_port = port_of(self.send_tx.as_ref().map(|send| &send.query));
        !self.commits_on_send() && send_port.is_some() && send_port == port_of(self.height.as_ref())
    }

    /// Returns whether trialnet can list the transactions of a block.
    #[must_use]
    pub fn can_list_txs(&self) -> bool {
        self.client.is_some() || self.block.as_ref().is_some_and(|block| block.txs.is_some())
    }

    /// Returns the queries that the observer polls, each with its name.
    pub fn polled(&self) -> impl Iterator<Item = (&'static str, &Query)> {
        let all = [
            ("height", self.height.as_ref()),
            ("finalized", self.finalized.as_ref()),
            ("block", self.block.as_ref().map(|block| &block.query)),
            ("peers", self.peers.as_ref()),
            ("syncing", self.syncing.as_ref()),
            ("version", self.version.as_ref()),
            ("validators", self.validators.as_ref().map(|list| &list.query)),
        ];
        all.into_iter().filter_map(|(name, query)| Some((name, query?)))
    }

    /// Returns whether the client or a polled query shows that the port `rpc` serves HTTP.
    #[must_use]
    pub fn reads_rpc_port(&self) -> bool {
        let is_to_rpc = |(_, query): (_, &Query)| !query.request.is_command() && query.request.port == "rpc";
        self.client.is_some() || self.polled().any(is_to_rpc)
    }

    /// Returns whether a query that the observer polls runs a command in the node.
    #[must_use]
    pub fn polls_with_commands(&self) -> bool {
        let mut requests = self.polled().flat_map(|(_, query)| query.request.sequence());
        requests.any(Request::is_command)
    }

    /// Returns whether trialnet can read the evidence of double signs from the nodes' blocks.
    #[must_use]
    pub fn reads_evidence(&self) -> bool {
        self.client == Some(BuiltinClient::Cometbft) && self.block.is_none()
    }

    /// Returns whether the nodes take only transactions that the chain signs: with an Ethereum client and without
    /// `send_tx`.
    #[must_use]
    pub const fn needs_signed_txs(&self) -> bool {
        self.send_tx.is_none() && matches!(self.client, Some(BuiltinClient::Ethereum | BuiltinClient::EthereumPos))
    }

    /// Returns whether trialnet can submit text as a transaction: with `send_tx`, or to a CometBFT application.
    #[must_use]
    pub fn can_send_tx(&self) -> bool {
        self.send_tx.is_some() || self.client == Some(BuiltinClient::Cometbft)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_shows_the_parameters_of_its_call() {
        let show = |params: Value| {
            let mut request = Request::get("rpc", "/");
            request.operation = Operation::JsonRpc {
                path: "/".to_owned(),
                method: "get".to_owned(),
                params,
            };
            let pointer = "/result".to_owned();
            Query { request, pointer }.to_string()
        };
        assert_eq!(show(serde_json::json!(["\"", { "b": 1 }])), r#"get[", {b: 1}]#/result"#);
        assert_eq!(show(serde_json::json!([])), "get#/result");
    }

    #[test]
    fn a_hung_send_is_detected_only_for_an_immediate_response_on_the_port_of_the_height() {
        let command = Operation::Command {
            command: CommandLine::Text("send".to_owned()),
            component: "node".to_owned(),
        };
        for (request, commits, expected) in [
            (Request::get("rpc", "/tx"), false, true),
            (Request::get("rpc", "/tx"), true, false),
            (Request::get("rest", "/tx"), false, false),
            (Request::new("rpc", command), false, false),
        ] {
            let mut queries = Queries::from(BuiltinClient::Cometbft);
            assert!(queries.can_detect_hung_send());
            let query = Query {
                request,
                pointer: String::new(),
            };
            queries.send_tx = Some(SendTxQuery {
                query,
                code: None,
                commits,
            });
            assert_eq!(queries.can_detect_hung_send(), expected, "{:?}", queries.send_tx);
        }
    }
}
