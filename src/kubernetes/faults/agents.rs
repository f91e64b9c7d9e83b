//! The client of the node agents: keeps the desired faults of a run's pods, and sends them to the agents under a lease.

mod connection;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Service;
use kube::Client;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::node_agent::protocol::{AgentRequest, Feature, PodRules, Rules};
use trialnet_model::error::{InfraCode, InfraError, infra_error, node_infra_error};
use trialnet_model::link::{LinkShape, PacketShape};
use trialnet_model::record::Record;
use trialnet_model::sync::lock;
use trialnet_model::{AgentRequirements, Ms, NodeName, Stress};

use self::connection::{AgentConnection, Deadlines, REQUEST_TIMEOUT, RETRY_DELAY};
use self::rules::{
    PlacedRules, ServiceAddress, Target, add_delays, addresses, container_stressors, packet_rules, rules_of, target,
};
use crate::api::watch::{self, NamespaceView, PodWatcher, State};
use crate::api::{Api, Failure};
use crate::lifecycle::node_agents::{NAME, SYSTEM, placement};

/// A client for the node agents on the cluster nodes of one run's pods. Clones share state.
#[derive(Clone)]
pub(crate) struct NodeAgents {
    inner: Arc<Inner>,
    _following: Arc<AbortOnDropHandle<()>>,
}

struct Inner {
    client: Client,
    run: String,
    /// The key from which tokens are derived.
    key: Vec<u8>,
    /// Why the agents could not be placed on the run's cluster nodes.
    placement_error: Mutex<Option<String>>,
    lease: Ms,
    records: mpsc::UnboundedSender<Record>,
    /// The run's own pods; `agents` has the agents' pods.
    pods: PodWatcher,
    agents: PodWatcher,
    services: Vec<ServiceAddress>,
    /// The faults that should be active.
    desired: Mutex<DesiredState>,
    applied: tokio::sync::Mutex<AppliedState>,
    /// When all rules on the agents were last renewed; `None` if there are none.
    renewed: Mutex<Option<Instant>>,
    /// Idle connections, by cluster node. Probes use these, so that slow probes do not delay commands.
    idle_connections: Mutex<BTreeMap<String, Vec<AgentConnection>>>,
}

/// The faults that the agents should apply.
#[derive(Clone, Default)]
struct DesiredState {
    packets: Vec<PacketShape>,
    /// Links whose packets are delayed in both directions.
    delayed: Vec<LinkShape>,
    /// Paused nodes. A pause applies only to these containers, not to their replacements.
    paused: BTreeMap<NodeName, Target>,
    /// For each node, the IDs of the containers in which its stressors started, and the stressors by fault ID.
    stressors: BTreeMap<NodeName, (Vec<String>, BTreeMap<String, Stress>)>,
}

impl DesiredState {
    fn is_empty(&self) -> bool {
        self.packets.is_empty() && self.delayed.is_empty() && self.paused.is_empty() && self.stressors.is_empty()
    }
}

/// The state that the agents have acknowledged.
struct AppliedState {
    /// Control connections to the agents, by cluster node.
    connections: BTreeMap<String, AgentConnection>,
    /// The incarnation of each cluster node's agent, and the time of its last acknowledgement.
    agents: BTreeMap<String, (u64, Instant)>,
    /// The active rules and cluster node of each pod, by UID.
    rules: BTreeMap<String, PlacedRules>,
}

impl AppliedState {
    /// Records the rules that a cluster node's agent has acknowledged for the next `lease`. Returns the pods whose
    /// earlier rules were interrupted.
    fn record_ack(
        &mut self,
        (host, incarnation): (&str, u64),
        lease: Duration,
        pods: Vec<PodRules>,
        absent: &[String],
    ) -> Vec<(String, Interruption)> {
        let now = Instant::now();
        let before = self.agents.insert(host.to_owned(), (incarnation, now));
        let restarted = before.is_some_and(|(before, _)| before != incarnation);
        let expired = before.is_some_and(|(_, held)| now.duration_since(held) > lease);
        let mut interrupted = Vec::new();
        for PodRules { pod, rules } in pods {
            let there = !absent.contains(&pod);
            let earlier = if rules.is_empty() || !there {
                self.rules.remove(&pod)
            } else {
                self.rules.insert(pod.clone(), (host.to_owned(), rules))
            };
            let Some((_, earlier)) = earlier.filter(|_| there) else {
                continue;
            };
            if restarted && earlier.ends_with_agent() {
                interrupted.push((pod, Interruption::AgentExited));
            } else if expired {
                interrupted.push((pod, Interruption::LeaseExpired));
            }
        }
        interrupted
    }
}

/// The reason why an agent's faults on a pod were temporarily inactive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Interruption {
    /// The agent exited.
    AgentExited,
    /// The lease was not renewed in time.
    LeaseExpired,
}

impl NodeAgents {
    /// Creates the client for a registered run. `key` is the agents' key. Interrupted faults are reported to `records`.
    ///
    /// # Errors
    /// If the run's Services cannot be listed.
    pub(crate) async fn new(
        api: &Api,
        (run, namespace): (&str, &str),
        key: &[u8],
        pods: PodWatcher,
        lease: Ms,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let services = Box::pin(api.list::<Service>(Some(namespace), ""))
            .await
            .map_err(Failure::into_infra_error)?;
        let services = services.iter().filter_map(|service| {
            let spec = service.spec.as_ref()?;
            let selector = spec.selector.clone().filter(|selector| !selector.is_empty())?;
            Some((selector, spec.cluster_ip.as_ref()?.parse().ok()?))
        });
        let inner = Arc::new(Inner {
            client: api.client().clone(),
            run: run.to_owned(),
            key: key.to_vec(),
            placement_error: Mutex::default(),
            lease,
            records,
            agents: PodWatcher::spawn(api, SYSTEM, None),
            pods,
            services: services.collect(),
            desired: Mutex::default(),
            applied: tokio::sync::Mutex::new(AppliedState {
                connections: BTreeMap::new(),
                agents: BTreeMap::new(),
                rules: BTreeMap::new(),
            }),
            renewed: Mutex::default(),
            idle_connections: Mutex::default(),
        });
        let (api, followed) = (api.clone(), Arc::clone(&inner));
        let following = tokio::spawn(Box::pin(async move {
            let placing = placement::follow(&api, &followed.run, followed.pods.clone(), &followed.placement_error);
            tokio::join!(Box::pin(placing), Box::pin(reapply_on_changes(Arc::clone(&followed))));
        }));
        Ok(Self {
            inner,
            _following: Arc::new(AbortOnDropHandle::new(following)),
        })
    }

    /// Remounts a directory in a node's containers as read-only or writable. Reverting succeeds if the pod does not
    /// exist.
    ///
    /// # Errors
    /// `infra/agent-timeout` or an agent's error; a missing pod or mount, if `read_only` is set.
    pub(crate) async fn remount(
        &self,
        node: &str,
        path: &Path,
        read_only: bool,
        timeout: Duration,
    ) -> Result<(), InfraError> {
        let inner = &self.inner;
        let location = inner.pods.with_view(|view| {
            let pod = view.pod_of(node)?;
            Some((pod.uid.clone(), pod.host.clone()?))
        });
        let Some((pod, host)) = location else {
            return if read_only { Err(no_mount(node)) } else { Ok(()) };
        };
        let request = AgentRequest::Mount {
            pod,
            path: path.to_owned(),
            read_only,
        };
        let mut state = inner.applied.lock().await;
        let connection = state.connections.remove(&host);
        let (connection, absent) = inner
            .request::<Vec<String>>(&host, connection, &request, Deadlines::allowing_slow_connect(timeout))
            .await?;
        state.connections.insert(host, connection);
        if read_only && !absent.is_empty() {
            return Err(no_mount(node));
        }
        Ok(())
    }

    /// Waits until an agent responds on every cluster node of the run's pods, and checks that it supports the required
    /// faults. Uses at most half of the `start` timeout, so that this specific error is reported before the general
    /// startup timeout.
    ///
    /// # Errors
    /// `infra/agent-unsupported`; `infra/agent-timeout` with the state of the agent's pod; any error that keeps that
    /// pod from running.
    pub(crate) async fn wait_until_ready(&self, requirements: AgentRequirements, start: Ms) -> Result<(), InfraError> {
        let inner = &self.inner;
        let hosts: BTreeSet<String> =
            (inner.pods).with_view(|view| node_pods(view).filter_map(|pod| pod.host.clone()).collect());
        let commands = hosts.into_iter().map(|host| (host, Vec::new())).collect();
        let mut state = inner.applied.lock().await;
        tokio::select! {
            done = inner.send_rules(&mut state, commands, Deadlines::after(start.duration() / 2)) => done?,
            stuck = inner.wait_for_pod_error() => return Err(stuck),
        }
        let features = [
            (requirements.packets, Feature::Loss, "packet loss"),
            (requirements.delays, Feature::Delay, "packet delay"),
            (requirements.rates, Feature::RateLimit, "rate limits"),
            (requirements.pauses, Feature::Pause, "pausing pod processes"),
            (requirements.stresses, Feature::Stress, "CPU stress in pods"),
        ];
        for (host, connection) in &state.connections {
            for (is_needed, feature, name) in features {
                if let Some(reason) = connection.info.unsupported.get(&feature).filter(|_| is_needed) {
                    let message = format!("no support for {name} on {host}: {reason}");
                    return Err(InfraError::new(InfraCode::AgentUnsupported, message));
                }
            }
        }
        Ok(())
    }

    /// Locates the processes of a node, or of one of its components.
    ///
    /// # Errors
    /// If there is no pod, or no matching container is running.
    pub(crate) fn target(&self, node: &str, component: Option<&str>) -> Result<Target, InfraError> {
        let found = self.inner.pods.with_view(|view| target(view, node, component));
        found.map_err(|observed| node_infra_error("infra/io", node, "a running container", observed))
    }

    /// Pauses or resumes a node's processes. Replacement containers are not paused.
    ///
    /// # Errors
    /// As [`NodeAgents::set_packet_rules`], or if there is no running container to pause.
    pub(crate) async fn set_paused(&self, node: &str, on: bool, timeout: Duration) -> Result<(), InfraError> {
        let target = if on { Some(self.target(node, None)?) } else { None };
        {
            let paused = &mut lock(&self.inner.desired).paused;
            match target {
                Some(target) => drop(paused.insert(node.to_owned(), target)),
                None => drop(paused.remove(node)),
            }
        }
        let mut state = self.inner.applied.lock().await;
        self.inner
            .apply(&mut state, Deadlines::allowing_slow_connect(timeout))
            .await
    }

    /// Sets the CPU stressors in a node's containers, by fault ID. A stressor also applies to replacement containers,
    /// unless it is set to be dropped on restart.
    ///
    /// # Errors
    /// As [`NodeAgents::set_packet_rules`].
    pub(crate) async fn stress(
        &self,
        node: &str,
        all: &BTreeMap<String, Stress>,
        timeout: Duration,
    ) -> Result<(), InfraError> {
        let now = self.target(node, None).map(|target| target.ids()).unwrap_or_default();
        {
            let busy = &mut lock(&self.inner.desired).stressors;
            if all.is_empty() {
                busy.remove(node);
            } else {
                busy.insert(node.to_owned(), (now, all.clone()));
            }
        }
        let mut state = self.inner.applied.lock().await;
        self.inner
            .apply(&mut state, Deadlines::allowing_slow_connect(timeout))
            .await
    }

    /// Kills all processes of the target's containers. The kubelet then restarts the containers.
    ///
    /// # Errors
    /// As [`NodeAgents::set_packet_rules`].
    pub(crate) async fn kill(&self, target: &Target, timeout: Duration) -> Result<(), InfraError> {
        let request = AgentRequest::Kill {
            pod: target.pod.clone(),
            containers: target.ids(),
        };
        self.request(&target.host, &request, timeout).await
    }

    /// Sends a request to a cluster node's agent on a separate connection, concurrently with rule updates.
    ///
    /// # Errors
    /// `infra/agent-timeout` or an agent's error.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        host: &str,
        request: &AgentRequest,
        timeout: Duration,
    ) -> Result<T, InfraError> {
        let inner = &self.inner;
        let connection = lock(&inner.idle_connections).get_mut(host).and_then(Vec::pop);
        let (connection, reply) = inner
            .request(host, connection, request, Deadlines::allowing_slow_connect(timeout))
            .await?;
        lock(&inner.idle_connections)
            .entry(host.to_owned())
            .or_default()
            .push(connection);
        Ok(reply)
    }

    /// Returns the source addresses of a node's packets, as its peers see them.
    ///
    /// # Errors
    /// `infra/agent-unsupported` if its pod has no IPv4 address of its own.
    pub(crate) fn addresses(&self, node: &str) -> Result<Vec<Ipv4Addr>, InfraError> {
        let inner = &self.inner;
        inner.pods.with_view(|view| addresses(view, &inner.services, node))
    }

    /// Replaces the packet rules: losses and rate limits from `shapes`, and delays from `slow`.
    ///
    /// # Errors
    /// `infra/agent-timeout` or an agent's error.
    pub(crate) async fn set_packet_rules(
        &self,
        shapes: &[PacketShape],
        slow: &[LinkShape],
        timeout: Duration,
    ) -> Result<(), InfraError> {
        {
            let desired = &mut lock(&self.inner.desired);
            desired.packets = shapes.to_vec();
            desired.delayed = slow.to_vec();
        }
        let mut state = self.inner.applied.lock().await;
        self.inner
            .apply(&mut state, Deadlines::allowing_slow_connect(timeout))
            .await
    }

    /// Renews the leases. Call this at intervals of `timeout`.
    ///
    /// # Errors
    /// If renewal has failed for so long that the rules in the kernel are about to expire.
    pub(crate) async fn renew(&self, timeout: Duration) -> Result<(), InfraError> {
        let inner = &self.inner;
        if lock(&inner.desired).is_empty() {
            return Ok(());
        }
        let renewed = *lock(&inner.renewed);
        let last = renewed.and_then(|renewed| final_renewal_deadline(renewed, inner.lease.duration(), timeout));
        let deadline = last.unwrap_or_else(|| Instant::now() + timeout);
        let renewing = async {
            let mut state = inner.applied.lock().await;
            let timeout = Deadlines {
                deadline,
                opening: deadline,
            };
            inner.apply(&mut state, timeout).await
        };
        let failed = match tokio::time::timeout_at(deadline + RETRY_DELAY, renewing).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failed)) => failed,
            Err(_) => infra_error(
                "infra/lease-lost",
                format!("the node agents' leases are renewed within {}", inner.lease),
                "a request to an agent took longer",
            ),
        };
        // An immediate failure is retried while there is time. A concurrent rule update also renews the leases.
        let next = Instant::now() + timeout;
        let late = renewed.is_some_and(|renewed| next >= renewed + inner.lease.duration() * 4 / 5);
        if last.is_some() && late && *lock(&inner.renewed) == renewed {
            return Err(failed);
        }
        tracing::debug!("could not renew the node agents' rules: {failed}");
        Ok(())
    }
}

/// Returns the deadline for this renewal if it is the last chance before the rules expire, because the next one, up to
/// twice `timeout` from now, could be too late. The failure must be reported before the chain is seen to make progress.
fn final_renewal_deadline(renewed: Instant, lease: Duration, timeout: Duration) -> Option<Instant> {
    let (now, due) = (Instant::now(), renewed + lease * 4 / 5);
    (now + timeout * 2 >= due).then(|| due.max(now + timeout / 2))
}

/// Reapplies the rules when a pod is replaced, so that its faults persist, and when an agent is replaced, so that its
/// rules are renewed promptly.
async fn reapply_on_changes(inner: Arc<Inner>) {
    let (mut pods, mut agents) = (inner.pods.clone(), inner.agents.clone());
    loop {
        let of_agents = tokio::select! {
            () = pods.changed() => false,
            () = agents.changed() => true,
        };
        if lock(&inner.desired).is_empty() {
            continue;
        }
        let stale = {
            let state = inner.applied.lock().await;
            let all_there = || {
                let runs = |host: &String| inner.agents.with_view(|view| agent(view, host).is_some());
                state.rules.values().all(|(host, _)| runs(host))
            };
            let other = |rules: BTreeMap<String, PlacedRules>| {
                rules.iter().any(|(pod, rules)| state.rules.get(pod) != Some(rules))
            };
            (of_agents && all_there()) || inner.rules().is_ok_and(other)
        };
        if !stale {
            continue;
        }
        let mut state = inner.applied.lock().await;
        if let Err(failed) = inner.apply(&mut state, Deadlines::after(REQUEST_TIMEOUT)).await {
            // The next renewal retries, and reports the error if necessary.
            tracing::debug!("could not send a new pod's rules to its agent yet: {failed}");
        }
    }
}

impl Inner {
    /// Sends the desired state to the agents.
    async fn apply(&self, state: &mut AppliedState, limit: Deadlines) -> Result<(), InfraError> {
        let mut rules = self.rules()?;
        // Pods that no longer have faults get empty rules once, if they still exist.
        let there: BTreeSet<String> = self
            .pods
            .with_view(|view| view.pods.values().map(|pod| pod.uid.clone()).collect());
        state.rules.retain(|pod, _| there.contains(pod));
        for (pod, (host, _)) in &state.rules {
            rules
                .entry(pod.clone())
                .or_insert_with(|| (host.clone(), Rules::default()));
        }
        let mut commands: BTreeMap<String, Vec<PodRules>> = BTreeMap::new();
        for (pod, (host, rules)) in rules {
            commands.entry(host).or_default().push(PodRules { pod, rules });
        }
        self.send_rules(state, commands, limit).await
    }

    /// Computes the desired rules of each pod, by UID.
    fn rules(&self) -> Result<BTreeMap<String, PlacedRules>, InfraError> {
        let DesiredState {
            packets,
            delayed: slow,
            paused: halted,
            stressors: busy,
        } = lock(&self.desired).clone();
        self.pods.with_view(|view| {
            let mut rules = packet_rules(view, &self.services, &packets)?;
            add_delays(view, &self.services, &slow, &mut rules)?;
            for (node, target) in &halted {
                let same = view.pod_of(node).is_some_and(|pod| pod.uid == target.pod);
                if let Some(rules) = rules_of(&mut rules, view, node).filter(|_| same) {
                    rules.paused = target.ids();
                }
            }
            for (node, (began, all)) in &busy {
                // A node without running containers gets its stressors when it returns.
                let now = target(view, node, None).map(|target| target.ids()).unwrap_or_default();
                if let Some(rules) = rules_of(&mut rules, view, node) {
                    rules.stressors = now.iter().flat_map(|id| container_stressors(id, began, all)).collect();
                }
            }
            Ok(rules)
        })
    }

    /// Sends each cluster node's rules to its agent, concurrently.
    async fn send_rules(
        &self,
        state: &mut AppliedState,
        commands: BTreeMap<String, Vec<PodRules>>,
        limit: Deadlines,
    ) -> Result<(), InfraError> {
        let begun = Instant::now();
        let mut pending = Vec::new();
        for (host, pods) in commands {
            // A connection is put back only after its response is read. Otherwise the next request would receive that
            // response.
            let connection = state.connections.remove(&host);
            pending.push(async move {
                let request = AgentRequest::Apply {
                    lease: self.lease,
                    pods: pods.clone(),
                };
                let done = self.request::<Vec<String>>(&host, connection, &request, limit).await;
                (host, pods, done)
            });
        }
        let mut failed = None;
        for (host, pods, done) in join_all(pending).await {
            match done {
                Ok((connection, absent)) => {
                    let lease = self.lease.duration();
                    for (pod, interruption) in
                        state.record_ack((&host, connection.info.incarnation), lease, pods, &absent)
                    {
                        // The receiver is gone once the run is over.
                        drop(
                            self.records
                                .send(self.interruption_error(&host, &pod, interruption).into()),
                        );
                    }
                    state.connections.insert(host, connection);
                }
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) => Err(error),
            None => {
                *lock(&self.renewed) = (!state.rules.is_empty()).then_some(begun);
                Ok(())
            }
        }
    }

    /// Builds the error for a fault that was temporarily inactive. Observations from that gap must not be blamed on the
    /// chain.
    fn interruption_error(&self, host: &str, pod: &str, interruption: Interruption) -> InfraError {
        let named = |view: &NamespaceView| view.pods.values().find(|known| known.uid == pod)?.node.clone();
        let error = match interruption {
            Interruption::AgentExited => infra_error(
                "infra/agent-timeout",
                format!("the node agent on {host} keeps running while it pauses, delays or stresses a pod"),
                "it exited, which interrupted the fault until a new agent reapplied it",
            ),
            Interruption::LeaseExpired => infra_error(
                "infra/lease-lost",
                format!("the lease of the node agent on {host} is renewed within {}", self.lease),
                "the lease expired, which interrupted the pod's packet fault until it was reapplied",
            ),
        };
        InfraError {
            node: self.pods.with_view(named),
            ..error
        }
    }

    /// Waits for an error that keeps an agent's pod from running.
    async fn wait_for_pod_error(&self) -> InfraError {
        let mut agents = self.agents.clone();
        loop {
            let found = agents.with_view(|view| {
                let now = Instant::now();
                let pods = view.pods.values();
                let pod = pods.filter_map(|pod| view.diagnose_pod(pod, now)).next();
                pod.map(|found| found.error).or_else(|| pod_creation_error(view))
            });
            if let Some(error) = found {
                return error;
            }
            drop(tokio::time::timeout(Duration::from_millis(500), agents.changed()).await);
        }
    }
}

/// Returns the pods that are nodes of the run.
fn node_pods(view: &NamespaceView) -> impl Iterator<Item = &watch::Pod> {
    view.pods.values().filter(|pod| pod.node.is_some())
}

fn no_mount(node: &str) -> InfraError {
    let expected = "a volume mounted in the pod's containers";
    node_infra_error(
        "infra/agent-failed",
        node,
        expected,
        "the node agent found no such mount",
    )
}

/// Returns the running agent pod on a cluster node.
fn agent<'a>(view: &'a NamespaceView, host: &str) -> Option<&'a watch::Pod> {
    let runs = |pod: &&watch::Pod| {
        let running = |container: &watch::Container| matches!(container.state, State::Running { .. });
        pod.host.as_deref() == Some(host) && !pod.deleting && pod.containers.iter().any(running)
    };
    view.pods.values().find(runs)
}

/// Describes the state of the agent pod on a cluster node.
fn describe(view: &NamespaceView, host: &str) -> String {
    let on = |pod: &&watch::Pod| pod.host.as_deref() == Some(host);
    match view.pods.values().find(on) {
        Some(pod) => {
            let states: Vec<String> = (pod.containers.iter())
                .map(|container| format!("{:?}, {} restarts", container.state, container.restarts))
                .collect();
            format!("its pod {} is {} ({})", pod.name, pod.phase, states.join("; "))
        }
        None => format!("{NAME} in {SYSTEM} has no pod on that cluster node"),
    }
}

/// Returns an error if the cluster rejects the DaemonSet's pods.
fn pod_creation_error(view: &NamespaceView) -> Option<InfraError> {
    let event = (view.events.iter()).find(|event| {
        event.kind == "DaemonSet" && event.warning && !event.predates_run && event.reason == "FailedCreate"
    })?;
    // This is transient right after the namespace is created.
    if event.message.contains("error looking up service account") {
        return None;
    }
    let expected = format!("privileged pods for {NAME} in {SYSTEM}");
    Some(infra_error("infra/agent-timeout", expected, event.message.clone()))
}

#[cfg(test)]
mod tests {
    use trialnet_agent::node_agent::protocol::EgressLimit;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_final_renewal_is_due_before_the_lease_expires() {
        let (begun, lease, limit) = (Instant::now(), Duration::from_secs(10), Duration::from_secs(2));
        let after = |seconds: f64| begun + Duration::from_secs_f64(seconds);
        let mut tries = Vec::new();
        for _ in 0..4 {
            tries.push(final_renewal_deadline(begun, lease, limit));
            tokio::time::advance(Duration::from_millis(2500)).await;
        }
        // After the host was suspended, the rules may still be active in the kernel.
        assert_eq!(tries, [None, None, Some(after(8.0)), Some(after(8.5))]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_interruption_is_reported_once() {
        let mut state = AppliedState {
            connections: BTreeMap::new(),
            agents: BTreeMap::new(),
            rules: BTreeMap::new(),
        };
        let halted = Rules {
            paused: vec!["c".to_owned()],
            ..Rules::default()
        };
        let bound = Rules {
            rate_limits: vec![EgressLimit {
                to: Vec::new(),
                rate: 1,
            }],
            ..Rules::default()
        };
        let pods = |halted: &Rules| {
            [("a", halted), ("b", &bound)].map(|(pod, rules)| PodRules {
                pod: pod.to_owned(),
                rules: rules.clone(),
            })
        };
        let lease = Duration::from_secs(10);
        let mut note =
            |incarnation, rules: &Rules| state.record_ack(("host", incarnation), lease, pods(rules).to_vec(), &[]);
        let none = Rules::default();
        assert!(note(1, &halted).is_empty(), "the first time");
        assert!(note(1, &halted).is_empty(), "the same agent");
        let with_agent = [("a".to_owned(), Interruption::AgentExited)];
        assert_eq!(note(2, &halted), with_agent);
        assert!(note(2, &halted).is_empty());
        assert_eq!(note(3, &none), with_agent, "the fault ended before it was reverted");
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease).await;
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease + Duration::from_millis(1)).await;
        assert_eq!(
            note(4, &halted),
            [("b".to_owned(), Interruption::LeaseExpired)],
            "only pods that had rules before"
        );
    }
}
