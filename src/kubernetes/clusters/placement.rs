//! Decides which cluster runs each node and service of a network.

use itertools::Itertools as _;
use trialnet_model::command::Place;
use trialnet_model::{Action, ObserveFrom, Plan, ScenarioPlan, Step, SyncMode};

use crate::lifecycle::kube_nodes::KubeNodeDemand;

/// The clusters of one `network` of a `scenario`. A context of `None` stands for the default cluster.
#[derive(Clone, Copy)]
pub(super) struct Placement<'a> {
    pub(super) scenario: &'a ScenarioPlan,
    pub(super) network: &'a Plan,
}

impl<'a> Placement<'a> {
    /// Returns the contexts in which the network has a namespace. If the scenario has clients in pods, the first is the
    /// primary cluster, from which they reach every network.
    pub(super) fn contexts(self) -> Vec<Option<&'a str>> {
        let own = self.network.target_names().map(|name| self.context_of(name));
        let primary = self.has_clients().then(|| self.primary_context());
        primary.into_iter().chain(own).unique().collect()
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
    pub(super) fn context_of(self, name: &str) -> Option<&'a str> {
        match self.network.service(name) {
            Some(_) => self.primary_context(),
            None => self.network.kubernetes.context_of(name),
        }
    }

    /// Returns the scenario's demand for dedicated cluster nodes in a context.
    pub(super) fn kube_node_demand(self, context: Option<&str>) -> KubeNodeDemand {
        let mut demand = KubeNodeDemand::default();
        for network in self.scenario.networks() {
            let placement = Self { network, ..self };
            if !placement.contexts().contains(&context) {
                continue;
            }
            let mut targets = network.dedicated_nodes();
            targets.retain(|node| placement.context_of(node) == context);
            if network.network_name() == self.network.network_name() {
                demand.own = demand.total..demand.total + targets.len();
            }
            demand.total += targets.len();
            demand.has_other_pods |= network.target_names().count() > targets.len() || placement.contexts().len() > 1;
        }
        demand
    }

    /// Returns whether pods in other clusters may need more than the nodes' peer ports. Other ports are exposed only
    /// then, because every host that reaches the cluster can use a NodePort.
    pub(super) fn needs_all_ports(self) -> bool {
        let plan = self.network;
        self.has_clients()
            || plan.kubernetes.observe == ObserveFrom::Cluster
            || plan.network.nodes.iter().any(|node| node.sync == SyncMode::State)
            // Without link proxies, a definition may dial any port.
            || plan.has_packet_links() && plan.network.stored_definition().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a network with one node in each of `contexts`. Cluster node faults target the first.
    fn network(name: &str, contexts: &[&str]) -> Plan {
        let mut plan = trialnet_chain::sample::plan("devnode", contexts.len(), 0);
        plan.network_name = Some(name.to_owned());
        for (node, context) in plan.network.nodes.iter().zip(contexts) {
            plan.kubernetes
                .contexts
                .insert(node.name.clone(), (*context).to_owned());
        }
        plan.network
            .preparation
            .kube_nodes
            .insert(plan.network.nodes[0].name.clone());
        plan
    }

    fn placement(scenario: &ScenarioPlan, index: usize) -> Placement<'_> {
        Placement {
            scenario,
            network: &scenario.networks()[index],
        }
    }

    #[test]
    fn a_service_reaches_all_ports_of_every_network_from_the_primary_cluster() {
        let mut scenario = ScenarioPlan::combine(vec![network("hub", &["east"]), network("zone", &["west"])]).unwrap();
        assert!(!placement(&scenario, 0).needs_all_ports());
        assert_eq!(placement(&scenario, 1).contexts(), [Some("west")]);
        scenario.networks_mut()[1]
            .services
            .push(trialnet_model::service::Service {
                name: "relayer".to_owned(),
                ..Default::default()
            });
        assert!(placement(&scenario, 0).needs_all_ports());
        assert_eq!(placement(&scenario, 0).contexts(), [Some("east")]);
        assert_eq!(placement(&scenario, 1).contexts(), [Some("east"), Some("west")]);
        assert_eq!(placement(&scenario, 1).context_of("relayer"), Some("east"));
    }

    #[test]
    fn networks_never_share_a_reserved_cluster_node() {
        let networks = vec![
            network("hub", &["east"]),
            network("far", &["west"]),
            network("zone", &["east", "west"]),
        ];
        let scenario = ScenarioPlan::combine(networks).unwrap();
        let reserved = ["a", "b", "c"].map(str::to_owned);
        for (index, own) in [&["a", "c"][..], &[], &["b"]].into_iter().enumerate() {
            let demand = placement(&scenario, index).kube_node_demand(Some("east"));
            assert_eq!((demand.total, demand.has_other_pods), (2, true));
            assert_eq!(demand.divide(reserved.to_vec()).own, own);
        }
    }
}
