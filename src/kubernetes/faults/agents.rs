//! The client of the node agents, the privileged DaemonSet that injects faults into pods from outside. It resends the
//! active faults periodically, because a node agent reverts those whose lease is not renewed.

mod connection;
mod renewal;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use itertools::Itertools as _;
use k8s_openapi::api::core::v1::Service;
use kube::Client;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, OnceCell, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::node_agent::protocol::{AgentRequest, DiskRule, Feature, PodRules, Rules};
use trialnet_backend::{BoxFuture, Dns, unsupported};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::{DiskActivity, DiskFault};
use trialnet_model::fault::dns::{DnsFault, DnsResult};
use trialnet_model::record::Record;
use trialnet_model::sync::lock;
use trialnet_model::{AgentRequirements, Ms, NodeName, StepId, Stress};
use trialnet_tasks as tasks;
use trialnet_tasks::join_all;

pub use self::connection::check_installed;
use self::connection::{AgentConnection, Deadlines};
pub(super) use self::rules::DesiredState;
use self::rules::{PlacedRules, ServiceAddress, Target, addresses, target};
use super::{RENEW_TIMEOUT, REQUEST_TIMEOUT};
use crate::api::refusal::Refusal;
use crate::api::watch::{self, NamespaceView, PodWatcher};
use crate::api::{Api, on_node};
use crate::lifecycle::node_agents::{Agents, placement};
use crate::limit::Limit;

/// A run's client for the node agents: the privileged DaemonSet pods that inject packet faults into the run's pods.
pub(crate) struct NodeAgents {
    inner: Arc<Inner>,
    _following: AbortOnDropHandle<()>,
}

struct Inner {
    client: Client,
    limit: Limit,
    run: String,
    /// The agents' DaemonSet, and the key from which the run derives its authentication tokens.
    daemon_set: Agents,
    /// Why the last attempt to schedule node agents on the run's cluster nodes failed; `None` if it succeeded.
    placement_error: Mutex<Option<String>>,
    lease: Ms,
    records: mpsc::UnboundedSender<Record>,
    /// The watch on the run's own pods, as opposed to the node agents' pods.
    pods: PodWatcher,
    agents: PodWatcher,
    services: Vec<ServiceAddress>,
    /// The faults that the node agents should currently apply.
    desired: Mutex<DesiredState>,
    applied: tokio::sync::Mutex<AppliedState>,
    /// When the leases of the run's fault rules were last renewed on all agents; `None` if no fault is active.
    renewed: Mutex<Option<Instant>>,
    renewal_requested: Notify,
    /// Spare connections to the node agents, by cluster node, so that slow probes do not delay rule updates.
    idle_connections: Mutex<BTreeMap<String, Vec<AgentConnection>>>,
}

/// The fault rules that the node agents have acknowledged, and the connections over which they were sent.
#[derive(Default)]
struct AppliedState {
    /// Control connections to the agents, by cluster node.
    connections: BTreeMap<String, AgentConnection>,
    /// For each cluster node, a random ID that changes when its node agent restarts, and the time at which that agent
    /// last acknowledged fault rules.
    agents: BTreeMap<String, (u64, Instant)>,
    /// The fault rules that the node agents have acknowledged, by pod UID.
    rules: BTreeMap<String, PlacedRules>,
}

impl AppliedState {
    /// Notes that the node agent on `host` has applied the fault rules in `pods`, except to the pods listed in
    /// `absent`.
    ///
    /// Returns the UID of each pod whose faults were interrupted since the previous acknowledgement, with the cause.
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
        let expired = before.is_some_and(|(_, acknowledged)| now.duration_since(acknowledged) > lease);
        let mut interrupted = Vec::new();
        for PodRules { pod, rules } in pods {
            let exists = !absent.contains(&pod);
            let earlier = if rules.is_empty() || !exists {
                self.rules.remove(&pod)
            } else {
                self.rules.insert(pod.clone(), (host.to_owned(), rules))
            };
            if !exists {
                continue;
            }
            let Some((_, earlier)) = earlier else { continue };
            if restarted && earlier.ends_with_agent() {
                interrupted.push((pod, Interruption::AgentExited));
            } else if expired {
                interrupted.push((pod, Interruption::LeaseExpired));
            }
        }
        interrupted
    }
}

/// The reason why a fault that a node agent had injected into a pod was temporarily not in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Interruption {
    /// The node agent's process exited, which ends pauses and other faults that need a live process.
    AgentExited,
    /// Trialnet did not resend the fault rules before their lease expired, so the kernel dropped them.
    LeaseExpired,
    /// The pod started on a cluster node that had no running node agent to apply its rules.
    NoAgent,
}

impl NodeAgents {
    /// Creates a run's client for the node agents, whose rules expire after `lease`. Any interruption of an active
    /// fault is reported to `records`.
    pub(crate) async fn new(
        api: &Api,
        daemon_set: Agents,
        (run, lease): (&str, Ms),
        pods: PodWatcher,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let scope = pods.with_view(|view| view.scope.clone());
        let services = api.list::<Service>(Some(&scope.namespace), &scope.selector()).await?;
        let services = services.iter().filter_map(|service| {
            let spec = service.spec.as_ref()?;
            let selector = spec.selector.clone().filter(|selector| !selector.is_empty())?;
            Some((selector, spec.cluster_ip.as_ref()?.parse().ok()?))
        });
        let inner = Arc::new(Inner {
            client: api.client().clone(),
            limit: api.limit(),
            run: run.to_owned(),
            placement_error: Mutex::default(),
            lease,
            records,
            agents: PodWatcher::spawn(api, &daemon_set.namespace, Some(&daemon_set.selector())),
            daemon_set,
            pods,
            services: services.collect(),
            desired: Mutex::default(),
            applied: tokio::sync::Mutex::default(),
            renewed: Mutex::default(),
            renewal_requested: Notify::new(),
            idle_connections: Mutex::default(),
        });
        let api = api.clone();
        let followed = Arc::clone(&inner);
        let following = tasks::spawn(async move {
            let placing = placement::follow(
                &api,
                &followed.daemon_set,
                followed.pods.clone(),
                &followed.placement_error,
            );
            tokio::join!(
                Box::pin(placing),
                Box::pin(renew_on_request(&followed)),
                Box::pin(reapply_on_changes(Arc::clone(&followed))),
                Box::pin(report_starts_without_agent(&followed)),
            );
        });
        Ok(Self {
            inner,
            _following: AbortOnDropHandle::new(following),
        })
    }

    /// Makes a node agent remount `path` in a node's containers as read-only, or as writable again.
    ///
    /// # Errors
    /// `infra/agent-timeout` or an agent's error; a missing pod or mount, if `read_only` is set.
    pub(crate) async fn remount(&self, node: &NodeName, path: &Path, read_only: bool) -> Result<(), InfraError> {
        let was_mounted = self.try_remount(node, path, read_only).await?;
        if read_only && !was_mounted {
            let message = "the node's volume is not mounted in any running pod";
            return Err(InfraError::new(InfraCode::AgentFailed, message).on_node(node));
        }
        Ok(())
    }

    /// Like [`Self::remount`], but returns whether the node has a pod with that mount.
    async fn try_remount(&self, node: &NodeName, path: &Path, read_only: bool) -> Result<bool, InfraError> {
        let inner = &self.inner;
        let Some((host, pod)) = self.locate(node) else {
            return Ok(false);
        };
        let request = AgentRequest::Mount {
            pod,
            path: path.to_owned(),
            read_only,
        };
        let mut state = inner.applied.lock().await;
        let connection = state.connections.remove(&host);
        let deadlines = Deadlines::allowing_slow_connect(inner.limit);
        let (connection, absent): (_, Vec<String>) = inner.request(&host, connection, &request, deadlines).await?;
        state.connections.insert(host, connection);
        Ok(absent.is_empty())
    }

    /// Waits until a node agent responds on every cluster node that hosts the run's pods, and checks that each supports
    /// the required faults.
    ///
    /// Waits at most half of the startup timeout `start`, so that the user sees this specific error rather than a
    /// general timeout.
    ///
    /// # Errors
    /// `infra/agent-unsupported`; `infra/agent-timeout` with the state of the agent's pod; any error that keeps that
    /// pod from running.
    pub(crate) async fn wait_until_ready(&self, requirements: AgentRequirements, start: Ms) -> Result<(), InfraError> {
        let inner = &self.inner;
        if requirements.packets || requirements.delays || requirements.rates || requirements.duplicates {
            // Reject unsuitable addresses before the first step.
            let nodes: Vec<_> = inner
                .pods
                .with_view(|view| node_pods(view).filter_map(|pod| pod.node.clone()).collect());
            for node in &nodes {
                self.addresses(node)?;
            }
        }
        let hosts: BTreeSet<String> = inner
            .pods
            .with_view(|view| node_pods(view).filter_map(|pod| pod.host.clone()).collect());
        let commands = hosts.iter().map(|host| (host.clone(), Vec::new())).collect();
        let mut state = inner.applied.lock().await;
        tokio::select! {
            done = inner.send_rules(&mut state, commands, Deadlines::after(start.duration() / 2)) => done?,
            stuck = inner.wait_for_pod_error(&hosts) => return Err(stuck),
        }
        let features = [
            (requirements.packets, Feature::Loss, "packet loss"),
            (requirements.delays, Feature::Delay, "packet delay and rewriting"),
            (requirements.duplicates, Feature::Duplicate, "packet duplication"),
            (requirements.disks, Feature::Disk, "disk faults"),
            (requirements.rates, Feature::RateLimit, "rate limits"),
            (requirements.pauses, Feature::Pause, "pausing pod processes"),
            (requirements.stresses, Feature::Stress, "CPU stress in pods"),
        ];
        for (host, connection) in &state.connections {
            for (is_needed, feature, name) in features {
                if is_needed && let Some(reason) = connection.info.unsupported.get(&feature) {
                    let message = format!("the cluster node {host} does not support {name}: {reason}");
                    let help = "use a cluster whose nodes have that kernel feature, or remove the fault";
                    return Err(InfraError::new(InfraCode::AgentUnsupported, message).with_help(help));
                }
            }
        }
        Ok(())
    }

    /// Returns the running containers of a node, or only that of `component`, with their pod and cluster node.
    pub(crate) fn target(&self, node: &NodeName, component: Option<&str>) -> Result<Target, InfraError> {
        self.inner.pods.with_view(|view| target(view, node, component))
    }

    /// Returns the pod that currently runs a chain node, if any.
    pub(super) fn pod_of(&self, node: &NodeName) -> Option<watch::Pod> {
        self.inner.pods.pod_of(node)
    }

    /// Returns the cluster node and the UID of a node's pod; `None` if it has no scheduled pod.
    pub(super) fn locate(&self, node: &NodeName) -> Option<(String, String)> {
        let pod = self.pod_of(node)?;
        Some((pod.host?, pod.uid))
    }

    /// Applies `change` to the set of faults that should be active, and sends the resulting rules to the node agents.
    pub(super) async fn update(&self, change: impl FnOnce(&mut DesiredState)) -> Result<(), InfraError> {
        change(&mut lock(&self.inner.desired));
        let mut state = self.inner.applied.lock().await;
        self.inner
            .apply(&mut state, Deadlines::allowing_slow_connect(self.inner.limit))
            .await
    }

    /// Pauses a node's running containers. Replacement containers are not paused.
    pub(crate) async fn pause(&self, node: &NodeName) -> Result<(), InfraError> {
        let target = self.target(node, None)?;
        self.update(|desired| drop(desired.paused.insert(node.to_owned(), target)))
            .await
    }

    pub(crate) async fn resume(&self, node: &NodeName) -> Result<(), InfraError> {
        self.update(|desired| drop(desired.paused.remove(node))).await
    }

    /// Replaces the CPU stressors that run in a node's containers with those in `all`, which is keyed by fault ID.
    pub(crate) async fn set_stressors(
        &self,
        node: &NodeName,
        all: &BTreeMap<StepId, Stress>,
    ) -> Result<(), InfraError> {
        let containers = self.target(node, None).map(|target| target.ids()).unwrap_or_default();
        self.update(|desired| {
            desired.stressors.insert(node.to_owned(), (containers, all.clone()));
            desired.stressors.retain(|_, (_, all)| !all.is_empty());
        })
        .await
    }

    /// Keeps the FUSE file system mounted on `path` in a node's containers, with these faults.
    pub(crate) async fn set_disk(
        &self,
        node: &NodeName,
        path: PathBuf,
        faults: &[DiskFault],
    ) -> Result<(), InfraError> {
        let rule = DiskRule {
            path,
            faults: faults.to_vec(),
        };
        self.update(|desired| drop(desired.disks.insert(node.to_owned(), rule)))
            .await
    }

    /// Sends a command to the file system of [`Self::set_disk`].
    pub(crate) async fn control_disk(&self, node: &NodeName, command: DiskCommand) -> Result<(), InfraError> {
        let Target { host, pod, .. } = self.target(node, None)?;
        self.request(&host, &AgentRequest::ControlDisk { pod, command }).await
    }

    /// Returns how a node has used the file system of [`Self::set_disk`].
    pub(crate) async fn disk_activity(&self, node: &NodeName) -> Result<DiskActivity, InfraError> {
        let Target { host, pod, .. } = self.target(node, None)?;
        self.request(&host, &AgentRequest::ReadDiskActivity { pod }).await
    }

    /// Sends a request to the node agent on `host`, on a spare connection so that it does not delay rule updates.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        host: &str,
        request: &AgentRequest,
    ) -> Result<T, InfraError> {
        let idle = &self.inner.idle_connections;
        let connection = lock(idle).get_mut(host).and_then(Vec::pop);
        let deadlines = Deadlines::allowing_slow_connect(self.inner.limit);
        let (connection, reply) = self.inner.request(host, connection, request, deadlines).await?;
        lock(idle).entry(host.to_owned()).or_default().push(connection);
        Ok(reply)
    }

    /// Returns the source addresses of a node's packets, as its peers see them.
    ///
    /// # Errors
    /// `infra/agent-unsupported` if its pod has no IPv4 address of its own.
    pub(crate) fn addresses(&self, node: &NodeName) -> Result<Vec<Ipv4Addr>, InfraError> {
        let inner = &self.inner;
        inner.pods.with_view(|view| addresses(view, &inner.services, node))
    }

    /// Starts to resend the fault rules to the node agents, so that they do not expire. It does not wait, because a
    /// slow node agent must not delay the other leases. An error is recorded if the rules are about to expire.
    pub(crate) fn request_renewal(&self) {
        self.inner.renewal_requested.notify_one();
    }
}

/// A run's client of the node agents, which exists only once a fault needs them. Clones share the client.
#[derive(Clone, Default)]
pub(crate) struct LazyAgents(Arc<OnceCell<NodeAgents>>);

impl LazyAgents {
    pub(crate) fn get(&self) -> Option<&NodeAgents> {
        self.0.get()
    }

    /// Returns the client, which `connect` creates unless it exists.
    pub(crate) async fn get_or_connect(
        &self,
        connect: impl Future<Output = Result<NodeAgents, InfraError>>,
    ) -> Result<&NodeAgents, InfraError> {
        self.0.get_or_try_init(|| connect).await
    }

    fn require_for_dns(&self) -> Result<&NodeAgents, InfraError> {
        self.get()
            .ok_or_else(|| unsupported("inject DNS faults without the node agents"))
    }
}

impl Dns for LazyAgents {
    fn set_dns_fault<'a>(
        &'a self,
        node: &'a NodeName,
        fault: Option<&'a DnsFault>,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let agents = self.require_for_dns()?;
            let scope = agents.inner.pods.with_view(|view| view.scope.clone());
            // In a shared namespace, the host name of a node has the run's prefix.
            let fault = fault.map(|fault| DnsFault {
                names: fault
                    .names
                    .iter()
                    .flat_map(|name| [name.clone(), scope.name(name)])
                    .dedup()
                    .collect(),
                ..fault.clone()
            });
            agents
                .update(|desired| {
                    desired.dns.remove(node);
                    desired.dns.extend(fault.map(|fault| (node.to_owned(), fault)));
                })
                .await
        })
    }

    fn probe_dns<'a>(&'a self, node: &'a NodeName, name: &'a str) -> BoxFuture<'a, Result<DnsResult, InfraError>> {
        Box::pin(async move {
            let agents = self.require_for_dns()?;
            let Target { host, pod, .. } = agents.target(node, None)?;
            let name = name.to_owned();
            agents.request(&host, &AgentRequest::Resolve { pod, name }).await
        })
    }
}

/// Serves [`NodeAgents::request_renewal`], and records the first error. Never returns.
async fn renew_on_request(inner: &Inner) {
    let mut has_failed = false;
    loop {
        inner.renewal_requested.notified().await;
        let renewal = renewal::renew_before_expiry(&inner.renewed, inner.lease, |deadline| inner.renew(deadline));
        if let Err(error) = renewal.await
            && !has_failed
        {
            has_failed = true;
            // The receiver is gone once the run is over.
            drop(inner.records.send(error.into()));
        }
    }
}

/// Resends the fault rules to the node agents whenever a pod is replaced. A node's new pod thus gets the active faults,
/// and a new node agent takes over the rules before they expire.
async fn reapply_on_changes(inner: Arc<Inner>) {
    let mut pods = inner.pods.clone();
    let mut agents = inner.agents.clone();
    loop {
        let of_agents = tokio::select! {
            () = pods.changed() => false,
            () = agents.changed() => true,
        };
        if lock(&inner.desired).is_empty() {
            continue;
        }
        let mut state = inner.applied.lock().await;
        let is_stale = of_agents && inner.has_all_agents(&state) || inner.has_unapplied_rules(&state);
        if is_stale
            && let Err(failed) = inner
                .apply(&mut state, Deadlines::after(connection::CALL_TIMEOUT))
                .await
        {
            // The next renewal retries, and reports the error if necessary.
            tracing::debug!("could not send the fault rules to a node agent; will retry: {failed}");
        }
    }
}

/// Reports each pod that starts on a cluster node without a node agent while a fault cuts its links. Never returns.
///
/// Such a pod reaches its peers until the agent starts, while the judge assumes that it cannot. A delay or partial loss
/// may start late, because no verdict depends on its continuity.
async fn report_starts_without_agent(inner: &Inner) {
    let mut pods = inner.pods.clone();
    let mut started = BTreeSet::new();
    loop {
        let new = pods.with_view(|view| newly_started(view, &mut started));
        let rules = if new.is_empty() { None } else { inner.rules().ok() };
        for (pod, (host, rules)) in rules.iter().flatten().filter(|(pod, _)| new.contains(pod)) {
            let is_cut = rules.losses.iter().any(|rule| rule.loss >= 1.0);
            if is_cut && inner.agents.with_view(|view| agent(view, host).is_none()) {
                let error = inner.interruption_error(host, pod, Interruption::NoAgent);
                // The receiver is gone once the run is over.
                drop(inner.records.send(error.into()));
            }
        }
        pods.changed().await;
    }
}

/// Returns the UIDs of the running pods that are not yet in `started`, and adds them to it.
fn newly_started(view: &NamespaceView, started: &mut BTreeSet<String>) -> Vec<String> {
    let running = view.pods.values().filter(|pod| pod.is_running());
    let uids = running.map(|pod| pod.uid.clone());
    uids.filter(|uid| started.insert(uid.clone())).collect()
}

impl Inner {
    async fn renew(&self, deadline: Instant) -> Result<(), InfraError> {
        if lock(&self.desired).is_empty() {
            return Ok(());
        }
        let mut state = self.applied.lock().await;
        self.apply(&mut state, Deadlines::of_renewal(deadline)).await
    }

    /// Returns whether a node agent is running on each cluster node that has acknowledged fault rules.
    fn has_all_agents(&self, state: &AppliedState) -> bool {
        let mut placed = state.rules.values();
        placed.all(|(host, _)| self.agents.with_view(|view| agent(view, host).is_some()))
    }

    /// Returns whether a pod should have other fault rules than its node agent has acknowledged.
    fn has_unapplied_rules(&self, state: &AppliedState) -> bool {
        let Ok(desired) = self.rules() else { return false };
        desired.iter().any(|(pod, rules)| state.rules.get(pod) != Some(rules))
    }

    /// Sends the desired fault rules of all pods to the node agents, which also postpones the expiry of these rules.
    async fn apply(&self, state: &mut AppliedState, limit: Deadlines) -> Result<(), InfraError> {
        let mut rules = self.rules()?;
        // Pods that no longer have faults get empty rules once, if they still exist.
        self.pods.with_view(|view| {
            state
                .rules
                .retain(|uid, _| view.pods.values().any(|pod| pod.uid == *uid))
        });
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

    /// Computes the fault rules that the node agents should apply to each pod, by pod UID.
    fn rules(&self) -> Result<BTreeMap<String, PlacedRules>, InfraError> {
        self.pods
            .with_view(|view| lock(&self.desired).rules(view, &self.services))
    }

    /// Sends `commands`, the fault rules by cluster node, to the node agents concurrently, and updates `state`.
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
        let mut result = Ok(());
        for (host, pods, done) in join_all(pending).await {
            let (connection, absent) = match done {
                Ok(reply) => reply,
                Err(error) => {
                    // The first error is returned, after the other agents' acknowledgements have been noted.
                    result = result.and(Err(error));
                    continue;
                }
            };
            let agent = (host.as_str(), connection.info.incarnation);
            for (pod, interruption) in state.record_ack(agent, self.lease.duration(), pods, &absent) {
                let error = self.interruption_error(&host, &pod, interruption);
                // The receiver is gone once the run is over.
                drop(self.records.send(error.into()));
            }
            state.connections.insert(host, connection);
        }
        result?;
        // A fault stays active while its only target is between two pods, although no agent has rules for it then.
        let is_active = !state.rules.is_empty() || !lock(&self.desired).is_empty();
        *lock(&self.renewed) = is_active.then_some(begun);
        Ok(())
    }

    /// Builds the error that reports that a fault on the pod with the UID `pod` was temporarily not in effect.
    fn interruption_error(&self, host: &str, pod: &str, interruption: Interruption) -> InfraError {
        let (code, cause) = match interruption {
            Interruption::AgentExited => (
                InfraCode::AgentTimeout,
                "exited, which interrupted the fault until a new agent reapplied it",
            ),
            Interruption::LeaseExpired => (
                InfraCode::LeaseLost,
                "got no lease renewal in time, which interrupted the fault until trialnet reapplied it",
            ),
            Interruption::NoAgent => (
                InfraCode::AgentTimeout,
                "was not running yet when the node's new pod started there, so the pod's links were not cut",
            ),
        };
        let error = InfraError::new(code, format!("the node agent on {host} {cause}"));
        let node = self
            .pods
            .with_view(|view| view.pods.values().find(|known| known.uid == pod)?.node.clone());
        on_node(error, node)
    }

    /// Waits until the pod of a node agent for one of these cluster nodes cannot be created or cannot run, and returns
    /// the error.
    async fn wait_for_pod_error(&self, hosts: &BTreeSet<String>) -> InfraError {
        let mut agents = self.agents.clone();
        loop {
            if let Some(error) = agents.with_view(|view| self.find_pod_error(view, hosts)) {
                return error;
            }
            agents.tick().await;
        }
    }

    fn find_pod_error(&self, view: &NamespaceView, hosts: &BTreeSet<String>) -> Option<InfraError> {
        for pod in view.pods.values() {
            let is_needed = match &pod.host {
                Some(host) => hosts.contains(host),
                // Installed agents also have pods for cluster nodes that the run does not use.
                None => !self.daemon_set.is_installed(),
            };
            if is_needed && let Some(error) = view.diagnose_pod(pod, Instant::now()) {
                return Some(error.into());
            }
        }
        pod_creation_error(view, &self.daemon_set.name())
    }
}

/// Returns the pods that run chain nodes, as opposed to jobs or the observer.
fn node_pods(view: &NamespaceView) -> impl Iterator<Item = &watch::Pod> {
    view.pods.values().filter(|pod| pod.node.is_some())
}

/// Returns the node agent's pod on the cluster node `host`, if that pod is running.
fn agent<'a>(view: &'a NamespaceView, host: &str) -> Option<&'a watch::Pod> {
    view.pods
        .values()
        .find(|pod| pod.host.as_deref() == Some(host) && pod.is_running())
}

/// Describes the state of the node agent's pod on the cluster node `host`, for an error message.
fn describe(view: &NamespaceView, host: &str) -> String {
    let pod = view.pods.values().find(|pod| pod.host.as_deref() == Some(host));
    let Some((pod, container)) = pod.and_then(|pod| Some((pod, pod.containers.first()?))) else {
        return format!(
            "its DaemonSet in {} has no pod on that cluster node",
            view.scope.namespace
        );
    };
    let watch::Container { state, restarts, .. } = container;
    format!(
        "its pod {} is {}, and its container {state}; restart count: {restarts}{}",
        pod.name,
        pod.phase,
        view.describe_last_failure([pod])
    )
}

/// Returns an error if the cluster refuses to create the pods of the node agents' DaemonSet `name`.
fn pod_creation_error(view: &NamespaceView, name: &str) -> Option<InfraError> {
    let event = view
        .events
        .iter()
        .rfind(|event| event.kind == "DaemonSet" && event.name == name)?;
    if event.predates_run || event.reason != "FailedCreate" {
        return None;
    }
    // The controller retries. A webhook may have been unreachable, or the new namespace may still lack its service
    // account or the status of its quota.
    let is_transient =
        Refusal::NoServiceAccount.matches(&event.message) || Refusal::QuotaPending.matches(&event.message);
    if is_transient || !Refusal::Rejected.matches(&event.message) {
        return None;
    }
    let message = format!(
        "the cluster rejects the privileged pods of the DaemonSet {name} in {}: {}",
        view.scope.namespace, event.message
    );
    Some(InfraError::new(InfraCode::AgentTimeout, message))
}

#[cfg(test)]
mod tests {
    use trialnet_agent::node_agent::protocol::EgressLimit;

    use super::*;

    /// Returns a view of one pod on the cluster node `host`, whose container has this ID and state.
    fn view_of(id: &str, state: watch::State) -> NamespaceView {
        let container = watch::Container {
            name: "main".to_owned(),
            init: false,
            image: String::new(),
            id: id.to_owned(),
            restarts: 0,
            state,
            last: None,
            initial_restarts: 0,
        };
        let pod = watch::Pod {
            name: "p".to_owned(),
            uid: "uid".to_owned(),
            host: Some("host".to_owned()),
            phase: "Pending".to_owned(),
            containers: vec![container],
            ..watch::Pod::default()
        };
        NamespaceView {
            pods: BTreeMap::from([(pod.name.clone(), pod)]),
            ..NamespaceView::default()
        }
    }

    fn creating() -> watch::State {
        let (reason, message) = ("ContainerCreating".to_owned(), String::new());
        watch::State::Waiting { reason, message }
    }

    #[test]
    fn a_quota_without_a_status_does_not_reject_the_agents() {
        let is_rejected = |reason: &str| {
            let mut view = NamespaceView::default();
            view.events.extend([watch::Event {
                received: Instant::now(),
                predates_run: false,
                time: None,
                warning: true,
                kind: "DaemonSet".to_owned(),
                name: "agents".to_owned(),
                uid: String::new(),
                container: String::new(),
                reason: "FailedCreate".to_owned(),
                message: format!("pods \"agents-x\" is forbidden: {reason}"),
                count: 1,
            }]);
            pod_creation_error(&view, "agents").is_some()
        };
        assert!(is_rejected("exceeded quota: small"));
        assert!(!is_rejected("status unknown for quota: small"));
    }

    #[test]
    fn a_pod_is_newly_started_once_when_its_containers_run() {
        let mut started = BTreeSet::new();
        assert!(newly_started(&view_of("", creating()), &mut started).is_empty());
        let running = view_of("id", watch::State::Running);
        assert_eq!(newly_started(&running, &mut started), ["uid"]);
        assert!(newly_started(&running, &mut started).is_empty());
    }

    #[test]
    fn the_state_of_an_agent_is_a_sentence() {
        assert_eq!(
            describe(&view_of("", creating()), "host"),
            "its pod p is Pending, and its container is waiting (ContainerCreating); restart count: 0"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_interruption_is_reported_once() {
        let mut state = AppliedState::default();
        let paused = Rules {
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
        let pods = |paused: &Rules| {
            [("a", paused), ("b", &bound)].map(|(pod, rules)| PodRules {
                pod: pod.to_owned(),
                rules: rules.clone(),
            })
        };
        let lease = Duration::from_secs(10);
        let mut note =
            |incarnation, rules: &Rules| state.record_ack(("host", incarnation), lease, pods(rules).to_vec(), &[]);
        let none = Rules::default();
        assert!(note(1, &paused).is_empty(), "the first time");
        assert!(note(1, &paused).is_empty(), "the same agent");
        let with_agent = [("a".to_owned(), Interruption::AgentExited)];
        assert_eq!(note(2, &paused), with_agent);
        assert!(note(2, &paused).is_empty());
        assert_eq!(note(3, &none), with_agent, "the fault ended before it was reverted");
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease).await;
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease + Duration::from_millis(1)).await;
        assert_eq!(
            note(4, &paused),
            [("b".to_owned(), Interruption::LeaseExpired)],
            "only pods that had rules before"
        );
    }
}
