//! The results of the network phase and of the settings phase, which later phases only read.

use std::collections::BTreeSet;
use std::path::PathBuf;

use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_chain::{Chain, RPC};
use trialnet_model::capability::NodeKind;
use trialnet_model::definition::query::Queries;
use trialnet_model::{Attach, Invariants, Node, NodeName, ObserveFrom, Outcome, Plan, Timeouts};
use trialnet_template::Variables;

use crate::diag::{Span, list};
use crate::raw::read::At;
use crate::raw::value::Config;

/// A set of node indices. In a step that may target services, it may also have their target indices.
pub(crate) type Nodes = BTreeSet<usize>;

/// The networks of a scenario, as seen while one of them is validated. Empty for a scenario with `[network]`.
#[derive(Clone, Default)]
pub(super) struct Networks {
    /// The name of the network that is being validated.
    pub(super) own: String,
    /// Every network, in file order.
    pub(super) all: Vec<NetworkSummary>,
    /// The services that connect to this network, each with all the networks that it connects.
    pub(super) clients: Vec<(String, Vec<String>)>,
}

/// The properties of a network that the validation of the other networks needs.
#[derive(Clone)]
pub(super) struct NetworkSummary {
    pub(super) name: String,
    /// The template variables; `None` if the network is invalid.
    pub(super) variables: Option<Variables>,
    /// See [`Plan::first_context`].
    pub(super) first_context: Option<String>,
    /// See [`Plan::default_node_kind`].
    pub(super) node_kind: NodeKind,
    pub(super) attach: Option<Attach>,
    pub(super) has_ibc: bool,
    /// The names of the network's accounts.
    pub(super) accounts: Vec<String>,
    /// The ports of each node, without those for its peers.
    pub(super) client_ports: Vec<trialnet_model::definition::spec::Port>,
    /// The contexts in which the network has pods that trialnet cannot keep off a cluster node.
    pub(super) unplaced_contexts: BTreeSet<Option<String>>,
}

/// A network with its nodes, links, versions and services. After an error, it has the parts that are valid.
#[derive(Clone, Default)]
pub(crate) struct CheckedNetwork {
    /// The network in the form that chain adapters and templates read. The network phase leaves the settings and the
    /// steps empty.
    pub(crate) plan: Plan,
    /// The adapter for the scenario's chain; `None` if `chain` is missing or invalid.
    pub(crate) chain: Option<&'static dyn Chain>,
    /// Whether the node list is complete, so that an unknown node name is an error.
    pub(crate) nodes_known: bool,
    /// The `config` tables of the network and the groups, each with its group name (`None` for the network). They are
    /// validated again against the target version of each upgrade.
    pub(super) configs: Vec<(Option<String>, At<Config>)>,
    pub(super) networks: Networks,
    /// The keys of the chain's definition, whose query defaults also apply to steps.
    pub(super) definition_keys: Option<std::rc::Rc<crate::raw::Definition>>,
    /// Whether the chain, the nodes and the services are valid, as the quorum analysis requires.
    pub(super) can_analyze: bool,
}

impl CheckedNetwork {
    /// Returns the permanent nodes that satisfy `matches`. Those that a fault starts are selected only by name.
    pub(crate) fn nodes_where(&self, matches: impl Fn(&Node) -> bool) -> Nodes {
        let nodes = &self.plan.network.nodes;
        (0..nodes.len())
            .filter(|index| !nodes[*index].is_started_by_fault() && matches(&nodes[*index]))
            .collect()
    }

    /// Returns whether trialnet can read the evidence of double signs from the chain's blocks.
    pub(crate) fn reads_evidence(&self) -> bool {
        self.plan.network.queries().is_some_and(Queries::reads_evidence)
            || self.chain.is_some_and(|chain| chain.info().commits_evidence)
    }

    pub(crate) fn all_nodes(&self) -> Nodes {
        self.nodes_where(|_| true)
    }

    pub(crate) fn name(&self, node: usize) -> NodeName {
        self.plan.node_names([&node]).pop().unwrap_or_default()
    }

    pub(crate) fn names(&self, nodes: &Nodes) -> Vec<NodeName> {
        self.plan.node_names(nodes)
    }

    /// Formats the names of up to six of `nodes` for an error message.
    pub(crate) fn list(&self, nodes: &Nodes) -> String {
        list(&self.names(nodes), 6)
    }

    /// Returns the paths that record what a validator has signed; `None` if they are unknown.
    pub(crate) fn signing_state(&self) -> Option<Vec<String>> {
        self.chain?.definition(&self.plan.network).signing_state
    }

    /// Returns whether the chain's definition connects to the port `rpc` with TLS.
    pub(crate) fn serves_rpc_over_tls(&self) -> bool {
        if let Some(keys) = &self.definition_keys
            && let Some(queries) = &keys.queries
            && queries.defaults.tls.as_ref().is_some_and(|tls| tls.0.is_some())
            && queries.defaults.port.as_ref().is_none_or(|port| port.value == RPC)
        {
            return true;
        }
        let mut polled = self.plan.network.queries().into_iter().flat_map(Queries::polled);
        polled.any(|(_, query)| query.request.port == RPC && query.request.tls.is_some())
    }

    /// Returns placeholders for the variables of the network, and of the node with the index `node`. `None` if the
    /// network is invalid.
    pub(crate) fn placeholder_variables(&self, node: Option<usize>) -> Option<Variables> {
        if !self.nodes_known {
            return None;
        }
        let plan = &self.plan;
        let chain = self.chain?;
        let outputs = chain.placeholder_outputs(plan);
        let addresses = placeholder_addresses(chain, plan);
        let network = NetworkVariables::new(chain, plan, &addresses, &outputs);
        Some(node.map_or_else(|| network.shared.clone(), |node| network.of_node(node)))
    }

    /// Returns the template variables, with placeholders, of one node per group among those that `applies` selects.
    pub(crate) fn node_variables(&self, applies: impl Fn(&Node) -> bool) -> Vec<Variables> {
        let mut groups = BTreeSet::new();
        self.variables_where(|node| applies(node) && groups.insert(node.group.clone()))
    }

    /// Returns the template variables, with placeholders, of each node that `applies` selects.
    pub(crate) fn variables_where(&self, mut applies: impl FnMut(&Node) -> bool) -> Vec<Variables> {
        let chain = match self.chain {
            Some(chain) if self.nodes_known => chain,
            _ => return Vec::new(),
        };
        let plan = &self.plan;
        let outputs = chain.placeholder_outputs(plan);
        let addresses = placeholder_addresses(chain, plan);
        let variables = NetworkVariables::new(chain, plan, &addresses, &outputs);
        let mut nodes: Vec<_> = plan.network.nodes.iter().enumerate().collect();
        nodes.retain(|(_, node)| applies(node));
        nodes.into_iter().map(|(index, _)| variables.of_node(index)).collect()
    }
}

/// The settings that apply to the whole run. An invalid value is replaced by its default.
pub(crate) struct CheckedSettings {
    pub(super) timeouts: Timeouts,
    /// The byte range of the `timeouts.run` value, if the scenario sets it.
    pub(super) run_limit: Option<Span>,
    pub(super) invariants: Invariants,
    pub(super) observe: ObserveFrom,
    pub(super) outcome: Option<Outcome>,
    /// The working directory of commands on the host.
    pub(super) directory: PathBuf,
    /// The `rate` of the top-level `[load]`, if there is one; infinite if it is invalid.
    pub(super) steady_rate: Option<f64>,
    /// Whether the timeouts and the invariants are valid, as the quorum analysis requires.
    pub(super) can_analyze: bool,
}
