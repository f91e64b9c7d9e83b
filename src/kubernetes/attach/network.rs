//! A network of attached pods: records what happens to them, and injects faults through the node agents.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use trialnet_agent::node_agent::protocol::AgentRequest;
use trialnet_backend::{BoxFuture, LinkState, Links, NodeOps, Nodes, Pods, ProcessOp, Stressors};
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions, PacketEvidence, ProbeBurst};
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::process::{ComponentState, ExecutionState, NodeState, Replacement, StressEvidence};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, Persistence, Removal, StepId, Stress};
use trialnet_rpc::endpoint::Endpoint;

use super::containers::{Containers, container_names};
use crate::api::logs;
use crate::api::watch::Pod;
use crate::faults::agents::{LazyAgents, NodeAgents};
use crate::faults::packet_links::set_packet_rules;
use crate::faults::udp_probe;
use crate::run::RunPods;

/// A network whose nodes are existing pods that trialnet did not deploy. Controls and observes these pods.
pub(crate) struct AttachedNetwork {
    pods: Arc<RunPods>,
    /// The client of the node agents (a privileged DaemonSet).
    agents: LazyAgents,
    versions: BTreeMap<NodeName, String>,
    persistence: Persistence,
    containers: Mutex<Containers>,
    /// The nodes that a step has paused at least once during the run, even if they have been resumed.
    ever_paused: Mutex<BTreeSet<NodeName>>,
}

impl AttachedNetwork {
    pub(crate) fn new(pods: Arc<RunPods>, agents: LazyAgents, specs: &[NodeSpec], persistence: Persistence) -> Self {
        let mut versions = BTreeMap::new();
        for spec in specs {
            if let Some(component) = spec.components.first() {
                versions.insert(spec.name.clone(), component.version.clone());
            }
        }
        Self {
            pods,
            agents,
            versions,
            persistence,
            containers: Mutex::default(),
            ever_paused: Mutex::default(),
        }
    }

    /// Starts recording the attached pods' container starts and exits. Returns the engine's interfaces to the nodes.
    pub(crate) fn start(self: Arc<Self>) -> NodeOps {
        let this = Arc::clone(&self);
        self.pods.spawn(async move { this.watch().await });
        NodeOps {
            stressors: Some(self.clone()),
            dns: Some(Arc::new(self.agents.clone())),
            pods: Some(self.clone()),
            ..NodeOps::new(self)
        }
    }

    /// Returns whether these are all of the run's nodes. Otherwise they are groups of a network that trialnet has
    /// deployed, whose backend renews the leases.
    fn is_whole_network(&self) -> bool {
        self.pods.watcher.with_view(|view| view.is_attached)
    }

    /// Sets whether a controller is expected to create, replace or remove the pods of `nodes`.
    pub(crate) fn set_replacing(&self, nodes: &[NodeName], is_replacing: bool) {
        for node in nodes {
            self.pods.deletions.set_replacing(node, is_replacing);
            let replacing = &mut lock(&self.containers).replacing;
            if is_replacing {
                replacing.insert(node.clone());
            } else {
                replacing.remove(node);
            }
        }
        self.pods.watcher.await_pods(nodes);
    }

    /// Records the container starts and exits of the attached pods, and reports pods that cannot run. Never returns.
    async fn watch(&self) {
        let client = self.pods.api.client();
        let namespace = &self.pods.scope.namespace;
        let mut watcher = self.pods.watcher.clone();
        let mut reported = HashSet::new();
        loop {
            let (changes, error) = watcher.with_view(|view| {
                let mut containers = lock(&self.containers);
                let mut changes = Vec::new();
                for (node, version) in &self.versions {
                    let updates = containers.update(view, node, version);
                    changes.extend(updates.into_iter().map(|change| (node, change)));
                }
                let error = self.versions.keys().find_map(|node| {
                    let error = view.diagnose_node(node, Instant::now())?;
                    // No step explains a missing image.
                    (error.code == InfraCode::Image || !containers.is_restarting(view, node)).then_some(error)
                });
                (changes, error)
            });
            self.pods.deletions.check().await;
            for (node, (mut event, crashed)) in changes {
                // For an unexpected exit, add the last log lines if they are still available.
                if let Some(crashed) = crashed
                    && let NodeEvent::Exited {
                        tail, cause, signal, ..
                    } = &mut event
                {
                    let log = logs::exit_log(client, namespace, &crashed).await;
                    *tail = log.tail();
                    if cause.is_none() {
                        *cause = log.cause_of_exit(*signal);
                    }
                }
                let node = node.clone();
                self.pods.record(Record::Node { node, event });
            }
            lock(&self.containers).mark_reported();
            if let Some(error) = error
                && reported.insert((error.code, error.node.clone()))
            {
                self.pods.record(logs::explain(client, namespace, error).await);
            }
            watcher.tick().await;
        }
    }

    /// Returns the client of the node agents, or an error if they are not deployed. `action` names the attempted
    /// operation in that error, such as "pause a process in".
    fn agents(&self, action: &str) -> Result<&NodeAgents, InfraError> {
        self.agents.get().ok_or_else(|| self.unsupported(action))
    }

    fn unsupported(&self, action: &str) -> InfraError {
        let message = format!(
            "cannot {action} the attached pods in {}, because trialnet did not deploy them",
            self.pods.scope.namespace
        );
        InfraError::new(InfraCode::Unsupported, message)
            .with_help("use another fault, or let trialnet deploy the nodes")
    }

    /// Awaits `terminate`, which kills containers or deletes pods, and keeps the resulting exits from counting as
    /// crashes. `ids` are the IDs of these containers or the UIDs of these pods.
    async fn expect_exits(
        &self,
        ids: &[String],
        terminate: impl Future<Output = Result<(), InfraError>>,
    ) -> Result<(), InfraError> {
        // The pod watch may see an exit before the response arrives.
        lock(&self.containers).expected_exits.extend(ids.iter().cloned());
        let result = terminate.await;
        if result.is_err() {
            lock(&self.containers).expected_exits.retain(|id| !ids.contains(id));
        }
        result
    }

    /// Kills a node's processes; the kubelet restarts them.
    async fn crash(&self, node: &NodeName, component: Option<&str>) -> Result<(), InfraError> {
        let agents = self.agents("kill a process in")?;
        let pod = self.pods.watcher.pod_of(node);
        if pod.is_some_and(|pod| !pod.restarts_with_data) {
            let message = format!(
                "cannot kill the processes of {node}: its containers are not restarted (`restartPolicy: Never`), or \
                 have no volume and would lose their data"
            );
            return Err(InfraError::new(InfraCode::AttachPods, message));
        }
        let target = agents.target(node, component)?;
        let kill = AgentRequest::Kill {
            pod: target.pod.clone(),
            containers: target.ids(),
        };
        self.expect_exits(&target.ids(), agents.request(&target.host, &kill))
            .await
    }
}

impl Nodes for AttachedNetwork {
    fn control<'a>(&'a self, node: &'a NodeName, op: ProcessOp<'a>) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let result = async {
                match op {
                    ProcessOp::Start | ProcessOp::StartLeased | ProcessOp::Replace(..) => {
                        Err(self.unsupported("start a process in"))
                    }
                    ProcessOp::Stop(..) => Err(self.unsupported("stop a process in")),
                    ProcessOp::Kill(_) => Err(self.unsupported("keep a killed process down in")),
                    ProcessOp::Crash(component) => self.crash(node, component).await,
                    ProcessOp::Pause => {
                        lock(&self.ever_paused).insert(node.to_owned());
                        self.agents("pause a process in")?.pause(node).await
                    }
                    ProcessOp::Resume => self.agents("resume a process in")?.resume(node).await,
                }
            };
            result.await.map_err(|error| error.on_node(node))
        })
    }

    fn state<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<NodeState, InfraError>> {
        Box::pin(async move {
            let mut components = self
                .pods
                .watcher
                .with_view(|view| lock(&self.containers).states(view, node));
            if components.is_empty() {
                // A node of a deployed group has no containers until its first pod exists.
                components.push(ComponentState {
                    name: "pod".to_owned(),
                    pid: None,
                    generation: 0,
                    run: ExecutionState::Gone,
                    container: None,
                });
            }
            // The pod status is sufficient for processes that were never paused.
            let was_paused = lock(&self.ever_paused).contains(node);
            if was_paused
                && let Some(agents) = self.agents.get()
                && let Ok(target) = agents.target(node, None)
            {
                let request = AgentRequest::Processes {
                    pod: target.pod.clone(),
                    containers: target.ids(),
                };
                let processes: Vec<Option<(u32, ExecutionState)>> = agents.request(&target.host, &request).await?;
                for ((name, _), process) in target.containers.iter().zip(processes) {
                    if let Some(state) = components
                        .iter_mut()
                        .find(|one| one.name == *name && one.run != ExecutionState::Gone)
                    {
                        state.pid = process.map(|(pid, _)| pid);
                        state.run = process.map_or(ExecutionState::Gone, |(_, run)| run);
                    }
                }
            }
            Ok(NodeState { components })
        })
    }

    fn endpoint(&self, node: &NodeName, port: &str) -> Result<Endpoint, InfraError> {
        self.pods.endpoint(node, port, None)
    }

    fn log(&self, node: &NodeName, component: &str) -> PathBuf {
        let container = self.pods.watcher.with_view(|view| {
            // A node that has no pod yet will have the containers of its group's first node.
            let group = view
                .groups
                .iter()
                .find(|group| group.nodes.iter().any(|own| own == node));
            let first = group.and_then(|group| group.nodes.first()).unwrap_or(node);
            let names = [container_names(view, node), container_names(view, first)].concat();
            names.iter().find(|name| *name == component).or(names.first()).cloned()
        });
        self.pods.log(node, container.as_deref().unwrap_or(component))
    }

    fn sync_logs<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.pods.sync_logs(node).await })
    }

    fn exec_on_host<'a>(
        &'a self,
        exec: &'a Exec,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move { self.pods.exec_on_host(exec, directory).await })
    }

    fn renew_leases(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            if let Some(agents) = self.agents.get()
                && self.is_whole_network()
            {
                agents.request_renewal();
            }
            Ok(())
        })
    }
}

impl Links for AttachedNetwork {
    fn set_links<'a>(&'a self, state: &'a LinkState) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { set_packet_rules(self.agents.get(), &state.shapes, &state.packets).await })
    }

    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        options: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>> {
        Box::pin(async move {
            if links.is_empty() {
                return Ok(Vec::new());
            }
            self.agents("probe links between")?.probe_links(links, &options).await
        })
    }

    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>> {
        Box::pin(async move { udp_probe::probe(self.agents("probe links between")?, pairs, burst).await })
    }
}

impl Stressors for AttachedNetwork {
    fn set_stressors<'a>(
        &'a self,
        node: &'a NodeName,
        stressors: &'a BTreeMap<StepId, Stress>,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            if self.agents.get().is_none() && stressors.is_empty() {
                return Ok(());
            }
            self.agents("run stressors in")?.set_stressors(node, stressors).await
        })
    }

    fn probe_stress<'a>(
        &'a self,
        node: &'a NodeName,
        fault: &'a StepId,
    ) -> BoxFuture<'a, Result<Vec<StressEvidence>, InfraError>> {
        Box::pin(async move {
            let agents = self.agents("run stressors in")?;
            let target = agents.target(node, None)?;
            let request = AgentRequest::MeasureStress {
                containers: target.ids(),
                fault: fault.to_owned(),
            };
            let usages: Vec<_> = agents.request(&target.host, &request).await?;
            let mut evidence = Vec::new();
            for ((component, _), observed) in target.containers.into_iter().zip(usages) {
                evidence.push(StressEvidence { component, observed });
            }
            Ok(evidence)
        })
    }
}

impl Pods for AttachedNetwork {
    fn remove_pod<'a>(&'a self, node: &'a NodeName, removal: Removal) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let pod = self.pods.require_pod(node)?;
            check_removable(node, &pod, self.persistence)?;
            self.expect_exits(std::slice::from_ref(&pod.uid), self.pods.remove(&pod, removal))
                .await
        })
    }

    fn wait_for_replacement<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Replacement, InfraError>> {
        Box::pin(async move {
            let containers = self.pods.watcher.with_view(|view| container_names(view, node).to_vec());
            Ok(self.pods.wait_for_replacement(node, &containers).await)
        })
    }
}

/// Checks that deleting an attached pod is safe: a controller recreates it, and no data is lost unexpectedly.
fn check_removable(node: &NodeName, pod: &Pod, persistence: Persistence) -> Result<(), InfraError> {
    let (reason, help) = if pod.owner.is_none() {
        (
            "it would not be recreated: no controller owns it",
            "kill its process instead, with `restart = \"kubelet\"`",
        )
    } else if !pod.has_persistent_volume && !persistence.is_lost(true) {
        (
            "its data would be lost: it has no persistent volume",
            "if that is intended, set `persistence = \"memory\"` on the network and `wipe = true` on the step",
        )
    } else {
        return Ok(());
    };
    let error = InfraError::new(
        InfraCode::AttachPods,
        format!("cannot remove the pod {}: {reason}", pod.name),
    );
    Err(error.on_node(node).with_help(help))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::watch::bindings::tests::pod;

    #[test]
    fn pod_without_controller_or_volume_is_not_removed() {
        let owned_pod = Pod {
            has_persistent_volume: true,
            ..pod("tm-0", "a", "s")
        };
        let refused = |pod: &Pod, persistence| {
            check_removable(&"v-0".into(), pod, persistence)
                .err()
                .map(|error| error.to_string())
        };
        assert_eq!(refused(&owned_pod, Persistence::Volume), None);
        let unowned = Pod {
            owner: None,
            ..owned_pod.clone()
        };
        assert!(
            refused(&unowned, Persistence::Volume)
                .unwrap()
                .contains("no controller owns it")
        );
        let ephemeral = Pod {
            has_persistent_volume: false,
            ..owned_pod
        };
        assert!(
            refused(&ephemeral, Persistence::Volume)
                .unwrap()
                .contains("would be lost")
        );
        assert_eq!(refused(&ephemeral, Persistence::Memory), None);
    }
}
