//! Services: processes or pods that run next to the network but are not nodes of the chain.
//!
//! Services are not in [`Network::nodes`](crate::Network::nodes), so chains, the observer and the quorum analysis never
//! see them. Backends run a service like a node. Where a step may target both, a *target index* counts the nodes first,
//! and then the services.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::definition::Component;
use crate::definition::query::Request;
use crate::{NodeName, Plan, Resources};

/// A process that trialnet runs next to the network, such as a relayer, a remote signer or an indexer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Service {
    /// The service's name, which no node or group has.
    pub name: NodeName,
    /// The service's process, which has the name [`Self::COMPONENT`].
    pub component: Component,
    /// The files that are written into the service's home, by relative path.
    pub files: BTreeMap<String, crate::definition::FileSource>,
    /// The readiness check; `None` if the service is ready as soon as its process runs.
    pub ready: Option<Readiness>,
    /// When the service is started.
    pub start: ServiceStart,
    /// The nodes that cannot take part in consensus while the service is down.
    pub required_by: Vec<NodeName>,
    /// The names of the networks that the service reaches through a gateway each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connects: Vec<String>,
    /// Whether this is a gateway: trialnet's own process, which forwards another service's connections to a network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_gateway: bool,
    /// The template of the commands that run in the service when it is first ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setup: Option<crate::plan::command::CommandLine>,
    /// The requests and limits of the service's pod; ignored on the local backend.
    pub resources: Resources,
}

impl Service {
    /// The name of a service's only component.
    pub const COMPONENT: &str = "service";

    /// The name of the service that serves the genesis at the URL in the template variable `genesis_url`.
    pub const GENESIS_SERVER: &str = "trialnet-genesis";
    /// The port on which that service listens.
    pub const GENESIS_PORT: u16 = 8080;
    /// The path of its file, in its home and in the URL.
    pub const GENESIS_FILE: &str = "genesis.json";

    /// Returns whether the service is trialnet's own process.
    #[must_use]
    pub fn is_builtin(&self) -> bool {
        self.is_gateway || self.name == Self::GENESIS_SERVER
    }

    /// Returns the name of the gateway through which this service reaches `network`.
    #[must_use]
    pub fn gateway_to(&self, network: &str) -> NodeName {
        format!("{}-{network}", self.name).into()
    }
}

/// The check that tells whether a running service is ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Readiness {
    /// The port with this name accepts connections.
    Port(String),
    /// This request succeeds.
    Request(Box<Request>),
    /// The current process has logged a line that contains this text.
    Log(String),
}

crate::keywords! {
    /// When a service is started.
    #[derive(Default)]
    pub enum ServiceStart {
        /// The service starts when the chain has a block, before the first step.
        #[default]
        Auto = "auto",
        /// The service starts together with the nodes, for example because they need it to sign.
        WithNodes = "with-nodes",
        /// The service stays down until a `start` step names it.
        Manual = "manual",
    }
}

impl Plan {
    /// Returns the service with this name.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }

    /// Returns the service with this target index; `None` for the index of a node.
    #[must_use]
    pub fn service_at(&self, target: usize) -> Option<&Service> {
        self.services.get(target.checked_sub(self.network.nodes.len())?)
    }

    /// Returns the names of the nodes and then of the services, in the order of their target indices.
    pub fn target_names(&self) -> impl Iterator<Item = &NodeName> {
        let nodes = self.network.nodes.iter().map(|node| &node.name);
        nodes.chain(self.services.iter().map(|service| &service.name))
    }

    /// Returns the target indices of these nodes and services. Ignores unknown names.
    pub fn target_indices<'a, C: FromIterator<usize>>(&self, names: impl IntoIterator<Item = &'a NodeName>) -> C {
        let index = |name| self.target_names().position(|known| known == name);
        names.into_iter().filter_map(index).collect()
    }

    /// Returns the requests and limits of the node or service with this target index.
    #[must_use]
    pub fn resources(&self, target: usize) -> &Resources {
        let service = self.service_at(target);
        service.map_or_else(|| &self.network.nodes[target].resources, |service| &service.resources)
    }

    /// Returns the indices of the nodes that are out of consensus while these targets are down: the nodes among them,
    /// and the nodes that require a service among them.
    #[must_use]
    pub fn nodes_down_with(&self, targets: &[usize]) -> BTreeSet<usize> {
        let nodes = |target: &usize| match self.service_at(*target) {
            Some(service) => self.node_indices(&service.required_by),
            None => vec![*target],
        };
        targets.iter().flat_map(nodes).collect()
    }
}
