//! Injects faults into the cluster nodes and the API server of the cluster that hosts a deployed network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use trialnet_backend::{BoxFuture, ClusterFaults, KubeNodeDisruption};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::process::{KubeNodeEvidence, KubeNodeState};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName, Outage};
use trialnet_tasks::try_join_all;

use super::network::Network;
use crate::faults::{api_outage, kube_nodes};
use crate::lifecycle::kube_nodes::{CORDONED, restore};
use crate::run::Environment;

/// Injects and reverts faults on cluster nodes and the API server.
pub(super) struct ClusterDisruptor {
    network: Arc<Network>,
    env: Arc<Environment>,
    faults: Mutex<BTreeMap<String, KubeNodeFault>>,
}

/// The record of a `cordon`, `drain` or `node_failure` fault, kept to probe and revert it.
#[derive(Clone)]
struct KubeNodeFault {
    /// The fault to verify on the cluster nodes; `None` once a `cordon` is reverted, so that a probe verifies the
    /// revert.
    disruption: Option<KubeNodeDisruption>,
    kube_nodes: BTreeSet<String>,
    nodes: Vec<NodeName>,
}

impl ClusterDisruptor {
    pub(super) fn new(network: Arc<Network>, env: Arc<Environment>) -> Self {
        let faults = Mutex::default();
        Self { network, env, faults }
    }

    async fn verify(
        &self,
        kube_node: &str,
        disruption: Option<KubeNodeDisruption>,
    ) -> Result<KubeNodeState, InfraError> {
        let api = &self.env.api;
        let namespace = &self.env.own_namespace;
        let cluster = &self.env.cluster;
        match disruption {
            None => kube_nodes::verify_schedulable(api, kube_node).await,
            Some(KubeNodeDisruption::Fail(outage)) => kube_nodes::verify_outage(kube_node, &cluster.name, outage).await,
            Some(KubeNodeDisruption::Cordon) => kube_nodes::verify_cordoned(api, kube_node, namespace).await,
            Some(KubeNodeDisruption::Drain(_)) => {
                kube_nodes::verify_cordoned(api, kube_node, namespace).await?;
                let watcher = &self.network.pods.watcher;
                match watcher.with_view(|view| kube_nodes::nodes_on(view, kube_node).next().cloned()) {
                    Some(node) => {
                        Err(kube_nodes::state_error(kube_node, &format!("still runs the pod of {node}")).on_node(node))
                    }
                    None => Ok(KubeNodeState::Drained),
                }
            }
        }
    }
}

impl ClusterFaults for ClusterDisruptor {
    fn disrupt_kube_nodes<'a>(
        &'a self,
        fault: &'a str,
        nodes: &'a [NodeName],
        disruption: KubeNodeDisruption,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let api = &self.env.api;
            let namespace = &self.env.own_namespace;
            let pods = &self.network.pods;
            let targets = pods
                .watcher
                .with_view(|view| kube_nodes::target_kube_nodes(view, nodes))?;
            self.env.ensure_own_namespace().await?;
            self.env.reaper.acquire_lease(self.env.options.fault_lease).await?;
            // Record the fault before injecting it, because a response may be lost.
            let entry = KubeNodeFault {
                disruption: Some(disruption),
                kube_nodes: targets.clone(),
                nodes: nodes.to_vec(),
            };
            lock(&self.faults).insert(fault.to_owned(), entry);
            if let KubeNodeDisruption::Fail(outage) = disruption {
                for node in nodes {
                    self.network.node(node)?.expect_restart();
                    // The cluster evicts the pods of a cluster node that stays unreachable.
                    pods.deletions.expect_current(node);
                }
                let run = (namespace.as_str(), self.env.cluster.name.as_str());
                let outages = targets
                    .iter()
                    .map(|kube_node| kube_nodes::inject_outage(api, kube_node, run, &self.env.scope, outage));
                return try_join_all(outages).await.map(drop);
            }
            for kube_node in &targets {
                kube_nodes::mark(api, kube_node, namespace, CORDONED).await?;
            }
            if let KubeNodeDisruption::Drain(timeout) = disruption {
                for node in nodes {
                    self.network.evict(node, timeout).await?;
                }
            }
            Ok(())
        })
    }

    fn probe_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<Vec<KubeNodeEvidence>, InfraError>> {
        Box::pin(async move {
            let Some(entry) = lock(&self.faults).get(fault).cloned() else {
                let message = format!("the fault {fault} was not injected into any cluster node");
                return Err(InfraError::new(InfraCode::KubeNodeMissing, message));
            };
            let mut evidence = Vec::new();
            for name in entry.kube_nodes {
                let state = self.verify(&name, entry.disruption).await?;
                evidence.push(KubeNodeEvidence { name, state });
            }
            Ok(evidence)
        })
    }

    fn restore_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let Some(mut entry) = lock(&self.faults).get(fault).cloned() else {
                return Ok(());
            };
            let api = &self.env.api;
            let namespace = &self.env.own_namespace;
            try_join_all(entry.kube_nodes.iter().map(|name| restore(api, name, namespace))).await?;
            let disruption = entry.disruption.take();
            if disruption == Some(KubeNodeDisruption::Fail(Outage::Pause)) {
                // A pause does not restart the containers.
                for node in &entry.nodes {
                    self.network.node(node)?.cancel_restart();
                }
            }
            match disruption {
                // Keep the entry: a probe will check that the cluster nodes are schedulable again.
                None | Some(KubeNodeDisruption::Cordon) => lock(&self.faults).insert(fault.to_owned(), entry),
                Some(_) => lock(&self.faults).remove(fault),
            };
            Ok(())
        })
    }

    fn pause_api_server(&self, duration: Ms) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            api_outage::pause_api_server(
                &self.env.api,
                &self.env.own_namespace,
                &self.env.scope,
                &self.env.cluster.name,
                duration,
            )
            .await
        })
    }
}
