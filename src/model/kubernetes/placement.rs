//! Decides which cluster runs each node and service of a network.

use crate::plan::command::Place;
use crate::{Action, NodePorts, ObserveFrom, Plan, ScenarioPlan, Step, SyncMode};

/// The clusters of one `network` of a `scenario`. A context of `None` stands for the default cluster.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    /// The scenario that the network belongs to.
    pub scenario: &'a ScenarioPlan,
    /// The network whose nodes and services are placed.
    pub network: &'a Plan,
}

impl<'a> Placement<'a> {
    /// Returns the contexts in which the network has a namespace. If the scenario has clients in pods, the first is the
    /// primary cluster, from which they reach every network.
    #[must_use]
    pub fn contexts(self) -> Vec<Option<&'a str>> {
        let own = self.network.target_names().map(|name| self.context_of(name));
        let primary = self.has_clients().then(|| self.primary_context());
        let mut contexts = Vec::new();
        for context in primary.into_iter().chain(own) {
            if !contexts.contains(&context) {
                contexts.push(context);
            }
        }
        contexts
    }

    /// Returns the context of the scenario's first group that is not attached.
    fn primary_context(self) -> Option<&'a str> {
        let mut networks = self.scenario.networks().iter();
        networks.find(|plan| plan.network.attach.is_none())?.first_context()
    }

    /// Returns whether any network has services or commands in nodes, or expects sent steps as a session does.
    fn has_clients(self) -> bool {
        let runs_in_node =
            |step: &Step| matches!(&step.action, Action::Run(run) if matches!(run.place, Place::Node { .. }));
        self.scenario.networks().iter().any(|plan| {
            !plan.services.is_empty()
                || plan.steps.iter().any(runs_in_node)
                || plan.network.preparation.expects_sent_steps
        })
    }

    /// Returns the context of a node or service.
    #[must_use]
    pub fn context_of(self, name: &str) -> Option<&'a str> {
        match self.network.service(name) {
            Some(_) => self.primary_context(),
            None => self.network.kubernetes.context_of(name),
        }
    }

    /// Returns the ports that the network must expose to its other clusters.
    #[must_use]
    pub fn required_node_ports(self) -> NodePorts {
        match self.contexts().len() {
            _ if self.network.network.attach.is_some() => NodePorts::None,
            0 | 1 => NodePorts::None,
            _ if self.needs_all_ports() => NodePorts::All,
            _ => NodePorts::Peers,
        }
    }

    /// Returns whether pods in other clusters may need more than the nodes' peer ports. Other ports are exposed only
    /// then, because every host that reaches the cluster can use a NodePort.
    fn needs_all_ports(self) -> bool {
        let plan = self.network;
        self.has_clients()
            || plan.kubernetes.observe == ObserveFrom::Cluster
            || plan.network.nodes.iter().any(|node| node.sync == SyncMode::State)
            // Without link proxies, a definition may dial any port.
            || plan.has_packet_links() && !plan.network.is_plain_adapter()
    }
}
