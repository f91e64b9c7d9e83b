//! The keys of requests to a node, and of a chain definition's `[queries]`.

use serde_json::{Value, json};
use toml::de::DeValue;
use trialnet_model::definition::query::BuiltinClient;
use trialnet_model::plan::command::CommandLine;

use super::definition::FileContent;
use super::read::{At, Input, Read};
use super::table::{Definitions, keywords, tables};
use super::value::Named;
use crate::diag::Problem;

tables! {
    /// How a request reaches the node.
    TransportKeys "a request" {
        /// Name of the node's port that receives the request. Default: "rpc"; if the node has such a port, "grpc" for
        /// a gRPC method, and "rest" for a path in `/cosmos/`, `/cosmwasm/` or `/ibc/`.
        port: String,
        /// HTTP path to which JSON-RPC calls are posted. Default: "/".
        path: String,
        /// Whether to connect with TLS and verify the node's certificate, or a table of TLS settings. Default: false.
        tls: Tls,
        /// HTTP headers or gRPC metadata, for example { Authorization = "Basic …" }. The values are templates.
        headers: Named<String>,
        /// Path of a `.proto` file that defines the gRPC method. Default: the node is asked by server reflection.
        proto: String,
        /// Path of a file that defines the gRPC method, from `protoc --include_imports --descriptor_set_out`.
        descriptor_set: String,
    }

    /// How the node's TLS certificate is verified.
    TlsKeys "`tls`" {
        /// The trusted certificates in PEM format: a template such as "{{ tls.ca }}", or { from = "./ca.pem" }.
        /// Default: the host's trust store.
        ca: FileContent,
        /// Template of the DNS name that the certificate must be valid for. It is sent to the node, but not resolved.
        /// Default: the IP address that trialnet connects to, which is 127.0.0.1 on Kubernetes.
        server_name: String,
        /// Whether to accept any certificate. Default: false.
        insecure_skip_verify: bool,
    }

    /// A request to a node: one of `request`, `grpc` and `command`.
    RequestKeys "a request" {
        /// An HTTP path ("/status"), which is a template, or the name of a JSON-RPC method ("eth_blockNumber").
        request: String,
        /// Parameters of the JSON-RPC method: a list or a table. Strings in it are templates.
        params: Value,
        /// A gRPC method, as "package.Service/Method".
        grpc: String,
        /// The gRPC request message, or the body that makes an HTTP request a POST. Strings in it are templates. A gRPC
        /// message may also be one template that renders JSON.
        body: Value,
        /// A command that runs inside the node. Its standard output is the response.
        command: CommandLine,
        /// The component in which `command` runs. Default: the first.
        component: String,
        ..transport: TransportKeys,
    }

    /// A request, and the location of a value in its response.
    QueryKeys "a query" {
        /// JSON pointer to the value, such as "/sync/height". For a JSON-RPC method, it is relative to `result`. It may
        /// also follow a `#` in `request` or `grpc`. Default: the whole response.
        pointer: String,
        /// Requests that are sent first, in file order. The response of each is a template variable with its name,
        /// which the later ones can use too.
        with: Named<RequestKeys>,
        /// Template of a text or JSON document that replaces the response before any pointer applies. It reads the
        /// original as `response`, and has the variables of the request, such as `height`.
        transform: String,
        ..request: RequestKeys,
    }

    /// The queries with which trialnet reads a node. A query is a table, or a string of the form "REQUEST#POINTER".
    /// The keys `port`, `path`, `tls`, `headers`, `proto` and `descriptor_set` are defaults for all queries. Checks
    /// that need an omitted query are skipped, unless `client` provides the data.
    Queries "`queries`" {
        /// Query for the latest height. Required without `client`.
        height: Query,
        /// Query for the highest finalized height. Blocks above it are not compared between nodes.
        finalized: Query,
        /// Query for the block at `{{ height }}`.
        block: BlockQuery,
        /// Query for the number of peers, or for a list of peers.
        peers: Query,
        /// Query for whether the node is catching up. Any value but `false` and `null` means that it is.
        syncing: Query,
        /// Query for the version that the node reports.
        version: Query,
        /// Query for the list of current validators.
        validators: ValidatorsQuery,
        /// Query for the list of validators that signed the block at `{{ height }}`. Requires `validator_id`.
        signers: SignersQuery,
        /// Request that submits a transaction, built from `{{ tx.text }}` or `{{ tx.number }}`. The text has the form
        /// `{{ tx.key }}={{ tx.value }}`.
        send_tx: SendTxQuery,
        /// Query for the transaction with the hash `{{ hash }}`.
        tx: TxQuery,
        /// Query for the text that this node stores for `{{ key }}`, for a checked load. `null`, an empty text, or an
        /// error that says "not found" means that the key does not exist.
        read_key: Query,
        /// Request that submits a transaction which gives the validator `{{ validator.id }}` the voting power
        /// `{{ validator.power }}`, of which 0 removes it. Requires `validator_id`.
        set_validator: SendTxQuery,
        /// Request that makes a node mine one block, for `mine` steps. Unless the chain is `on_demand`, trialnet also
        /// sends it once per `block_time`, to the validators in a random order.
        mine: Query,
        /// Requests that set the running nodes up, for example by creating a wallet or a channel.
        init: Vec<At<Init>>,
        ..defaults: TransportKeys,
    }

    /// A request that sets a running node up. When the port `rpc` of every node that starts with the network accepts
    /// connections, these nodes get their requests in turn, each when it has the blocks of the previous one. `height`
    /// may fail until then, and a request that fails on a node without a height is repeated.
    InitRequest "a request of `init`" {
        /// Template that renders as `true` for the nodes that get this request, such as "{{ first }}", "{{ last }}" or
        /// "{{ node.role == 'full' }}". Default: all.
        only_if: String,
        ..query: QueryKeys,
    }

    /// Query for a block. A `null` or error response means that the node does not have the block. The other pointers
    /// are relative to `pointer`.
    BlockQuery "`block`" {
        /// JSON pointer to the block hash. Default: the whole value.
        hash: String,
        /// JSON pointer to the parent block's hash.
        parent: String,
        /// JSON pointer to the state hash after the block.
        state: String,
        /// JSON pointer to the list of the block's transaction hashes, as `send_tx` returns them. A load's throughput
        /// is counted from it.
        txs: String,
        ..query: QueryKeys,
    }

    /// Query for a list of validators. `id` and `power` are relative to each element.
    ValidatorsQuery "`validators`" {
        /// JSON pointer to the validator's name, address or key. Default: the whole element.
        id: String,
        /// JSON pointer to the voting power. Default: each validator has the power 1.
        power: String,
        ..query: QueryKeys,
    }

    /// Query for the list of validators that signed a block.
    SignersQuery "`signers`" {
        /// JSON pointer to the `validator_id`, relative to each element. Default: the whole element.
        id: String,
        ..query: QueryKeys,
    }

    /// Request that submits a transaction. `pointer` locates the transaction's hash.
    SendTxQuery "`send_tx` or `set_validator`" {
        /// JSON pointer into the whole response, to a number that is 0 if the node accepted the transaction.
        code: String,
        /// Whether a successful response means that the transaction is committed, as in a database. Default: false.
        commits: bool,
        ..query: QueryKeys,
    }

    /// Query for a committed transaction. A `null` response or height, or an error that says "not found", means that
    /// it is not committed. `height` and `code` are relative to `pointer`.
    TxQuery "`tx`" {
        /// JSON pointer to the height of the transaction's block.
        height: String = required,
        /// JSON pointer to the result code, of which 0 is success.
        code: String,
        /// Another text in an error that means that the transaction is not committed.
        not_found: String,
        ..query: QueryKeys,
    }
}

keywords!(impl BuiltinClient);

/// A query: a table, or a string that stands for its `request`.
pub(crate) struct Query(pub(crate) QueryKeys);

impl Read for Query {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return QueryKeys::read(from, out).map(Self);
        }
        let (text, mut keys): (At<String>, _) = (from.read(out)?, QueryKeys::default());
        keys.request.request = Some(text);
        Some(Self(keys))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [{ "type": "string" }, QueryKeys::schema(definitions)] })
    }
}

/// An element of `init`: a table, or a string that stands for its `request`.
pub(crate) struct Init(pub(crate) InitRequest);

impl Read for Init {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return InitRequest::read(from, out).map(Self);
        }
        Some(Self(InitRequest {
            query: Query::read(from, out)?.0,
            ..InitRequest::default()
        }))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [{ "type": "string" }, InitRequest::schema(definitions)] })
    }
}

/// The value of `tls`: a table, `true` for an empty table, or `false` for `None`.
pub(crate) struct Tls(pub(crate) Option<Box<TlsKeys>>);

impl Read for Tls {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let keys = match from.value {
            DeValue::Table(_) => Some(TlsKeys::read(from, out)?),
            _ => bool::read(from, out)?.then(TlsKeys::default),
        };
        Some(Self(keys.map(Box::new)))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [bool::schema(definitions), TlsKeys::schema(definitions)] })
    }
}
