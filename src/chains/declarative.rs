//! The chains that consist of nothing but a definition: those that scenarios supply, and some built-in ones.

use std::sync::LazyLock;

use serde_json::{Value, json};
use trialnet_chain::workload::Workload;
use trialnet_chain::{
    Accounts, Chain, ChainCapabilities, ChainInfo, ConfigProblem, Configuration, Transactions, TxRequest,
};
use trialnet_model::definition::Definition;
use trialnet_model::definition::query::Queries;
use trialnet_model::{Load, Network, Plan, Version};
use trialnet_rpc::{BatchFuture, Connection, NodeClient, QueryClient, Rpc, RpcFuture};

use crate::ethereum;
use crate::ethereum::accounts::{GENESIS_ALLOC, genesis_alloc, reads_genesis_alloc};
use crate::kvstore::Kvstore;

/// A chain whose nodes are set up and queried as [`Network::definition`] describes.
pub(crate) struct Declarative(LazyLock<ChainInfo>);

/// The chain of every definition that extends no built-in chain.
pub(crate) static CUSTOM: Declarative = Declarative(LazyLock::new(|| ChainInfo {
    is_declarative: true,
    template: Some(include_str!("declarative/starter.toml")),
    // A version may leave the binary to the definition.
    needs_binary: false,
    ..ChainInfo::new(
        Definition::CHAIN,
        "Any node binary, described by a chain definition.",
        "",
    )
}));

pub(crate) static CITA_CLOUD: Declarative = Declarative(LazyLock::new(|| ChainInfo {
    template: Some(include_str!("cita-cloud/starter.toml")),
    ..ChainInfo::from_definition_file(include_str!("cita-cloud/definition.toml"))
}));

pub(crate) static CITA_CLOUD_RAFT: Declarative = Declarative(LazyLock::new(|| {
    ChainInfo::from_definition_file(include_str!("cita-cloud-raft/definition.toml"))
}));

pub(crate) static LITECOIN: Declarative = Declarative(LazyLock::new(|| {
    ChainInfo::from_definition_file(include_str!("litecoin/definition.toml"))
}));

pub(crate) static LITECOIN_ON_DEMAND: Declarative = Declarative(LazyLock::new(|| {
    ChainInfo::from_definition_file(include_str!("litecoin-on-demand/definition.toml"))
}));

pub(crate) static AVALANCHEGO: Declarative = Declarative(LazyLock::new(|| {
    ChainInfo::from_definition_file(include_str!("avalanchego/definition.toml"))
}));

impl Chain for Declarative {
    fn info(&self) -> &ChainInfo {
        &self.0
    }

    fn version(&self, _name: &str) -> Option<Version> {
        None
    }

    fn plan_variables(&self, plan: &Plan) -> Value {
        // Only on demand, because a load has many senders whose keys must be derived.
        if !reads_genesis_alloc(&plan.network) {
            return Value::Null;
        }
        json!({ GENESIS_ALLOC: genesis_alloc(plan) })
    }

    fn accounts(&self, network: &Network) -> Option<&'static dyn Accounts> {
        if reads_genesis_alloc(network) {
            return Some(&ethereum::Signer);
        }
        None
    }

    fn client(&self, connection: Connection, queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(QueryClient::new(connection, queries.cloned().unwrap_or_default()))
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn workload(&self, network: &Network) -> Option<Workload> {
        let queries = network.queries()?;
        if queries.needs_signed_txs() {
            return Some(Workload::Transfers(&ethereum::Signer));
        }
        let can_confirm_writes = queries.commits_on_send() || queries.can_find_tx();
        if queries.read_key.is_none() || !can_confirm_writes {
            return None;
        }
        Some(Workload::Writes)
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            transactions: Some(&CUSTOM),
            contracts: Some(&ethereum::Signer),
            ..ChainCapabilities::default()
        }
    }
}

impl Declarative {
    /// Returns the transactions that suit the client of a definition.
    fn transactions(plan: &Plan) -> &'static dyn Transactions {
        if plan.network.queries().is_some_and(Queries::needs_signed_txs) {
            &ethereum::Signer
        } else {
            &Kvstore
        }
    }
}

impl Transactions for Declarative {
    fn check_definition(&self, definition: &Definition) -> Result<(), ConfigProblem> {
        ethereum::Signer.check_definition(definition)
    }

    fn sign_request<'a>(
        &'a self,
        plan: &'a Plan,
        signer: &'a str,
        request: TxRequest<'a>,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, Vec<u8>> {
        Self::transactions(plan).sign_request(plan, signer, request, rpc)
    }

    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8> {
        Self::transactions(plan).text_tx(plan, id, text)
    }

    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, numbers: &'a [u64]) -> BatchFuture<'a> {
        Self::transactions(plan).send_load(plan, load, rpc, numbers)
    }

    fn rejects_fee_or_signature(&self, plan: &Plan, log: &str) -> bool {
        Self::transactions(plan).rejects_fee_or_signature(plan, log)
    }
}

impl Configuration for Declarative {
    /// Accepts every value. Validation compares the keys with the definition's own `config`.
    fn check_config(&self, _version: &str, _key: &str, _value: &Value) -> Result<(), ConfigProblem> {
        Ok(())
    }

    fn initial_height(&self, _network: &Network) -> Option<u64> {
        None
    }
}
