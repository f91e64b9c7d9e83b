//! Probes of a node's processes, RPC, stressors, volume and cluster node.
//!
//! A `check_*` method makes one attempt, which the caller repeats with [`poll_probe`].

use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::dns::{DnsFault, DnsResult};
use trialnet_model::fault::misbehave;
use trialnet_model::fault::volume::VolumeEvidence;
use trialnet_model::record::RpcFailure;
use trialnet_model::record::evidence::{Evidence, RpcState};
use trialnet_model::record::process::{ComponentState, ExecutionState, NodeState, Replacement, StressEvidence};
use trialnet_model::{Ms, NodeName, StepId, Stress, format_size};
use trialnet_tasks::try_join_all;

use super::{Attempts, ProbeFailure, Probed, Prober, poll_probe, poll_until};

/// The time without a response after which a node's RPC counts as unresponsive.
const SHORT_RPC_TIMEOUT: Ms = Ms(400);
/// The RPC timeout for probes that expect a response or a refused connection. It is long because a port-forward through
/// the Kubernetes API server can be slow to open.
const LONG_RPC_TIMEOUT: Ms = Ms(2000);
/// The timeout for reading a node's version, which may need a command.
const VERSION_TIMEOUT: Ms = Ms::secs(10);
/// How long a devnode may take to crash or hang once the chain has reached the misbehavior's start height.
const MISBEHAVIOR_TIMEOUT: Ms = Ms::secs(10);

/// The reason why an upgraded node is not up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartFailure {
    #[error("{node} ({component}) is down")]
    Exited { node: NodeName, component: String },
    #[error(transparent)]
    Unreachable(ProbeFailure),
}

impl Prober {
    /// Checks that a node's processes are gone and its RPC port is closed, or that the named component is gone.
    pub(crate) async fn check_gone(&self, node: &NodeName, component: Option<&str>) -> Probed {
        let state = self.component_state(node, component).await?;
        require_state(node, &state, ExecutionState::Gone)?;
        if component.is_some() || self.services.contains_key(node) {
            return Ok(processes(node, &state, ExecutionState::Gone, None));
        }
        match self.require_rpc_failure(node, LONG_RPC_TIMEOUT).await? {
            (RpcFailure::Refused, _) => Ok(processes(node, &state, ExecutionState::Gone, Some(RpcState::Closed))),
            (RpcFailure::Timeout, _) if !self.reads_rpc_port => Ok(processes(node, &state, ExecutionState::Gone, None)),
            // A busy host or a broken port-forward.
            (_, detail) => Err(ProbeFailure::inconclusive(format!(
                "cannot tell whether the RPC port of {node} is closed: {detail}"
            ))),
        }
    }

    /// Checks that a node's pod or containers were replaced since `before`. With `new_pod`, the pod must be new or
    /// gone; otherwise each component (or the named one) must be in a new container or gone.
    pub(crate) async fn check_replaced(
        &self,
        node: &NodeName,
        before: &NodeState,
        new_pod: bool,
        component: Option<&str>,
    ) -> Probed {
        let mut evidence = Vec::new();
        for now in &self.component_state(node, component).await?.components {
            let Some(old) = before.components.iter().find(|old| old.name == now.name) else {
                continue;
            };
            let replacement = replacement(old, now, new_pod).ok_or_else(|| {
                ProbeFailure::mismatch(format!("{} of {node} is still {}", now.name, describe_location(now)))
            })?;
            let node = node.to_owned();
            evidence.push(Evidence::Replaced { node, replacement });
        }
        evidence.dedup();
        if evidence.is_empty() {
            let observed = format!("the state of the containers of {node} is unknown");
            return Err(ProbeFailure::inconclusive(observed));
        }
        Ok(evidence)
    }

    /// Checks that all containers of a node were replaced since `before`, and that the node responds and reports
    /// `version`, if that is set.
    pub(crate) async fn check_rolled_out(&self, node: &NodeName, before: &NodeState, version: Option<&str>) -> Probed {
        self.check_replaced(node, before, false, None).await?;
        let state = self.ops.nodes.state(node).await?;
        require_state(node, &state, ExecutionState::Running)?;
        let reported = self.read_version(node).await?;
        if version.is_some_and(|version| !trialnet_model::Version::matches(&reported, version)) {
            return Err(ProbeFailure::mismatch(format!("{node} reports version {reported}")));
        }
        Ok(processes(
            node,
            &state,
            ExecutionState::Running,
            Some(RpcState::Responds),
        ))
    }

    /// Checks that the cluster nodes that a fault targets are disrupted or, once it is reverted, schedulable again.
    pub(crate) async fn check_kube_nodes(&self, fault: &str) -> Probed {
        match self.ops.cluster()?.probe_kube_nodes(fault).await {
            Ok(states) => Ok(states.into_iter().map(Evidence::KubeNode).collect()),
            Err(error) if matches!(error.code(), InfraCode::KubeNodeState | InfraCode::KubeNodeMissing) => {
                Err(ProbeFailure::mismatch(error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that a node does not respond to RPC. With `hangs`, the request must time out; any other error is
    /// inconclusive.
    pub(crate) async fn check_unreachable(&self, node: &NodeName, hangs: bool) -> Probed {
        let (cause, detail) = self.require_rpc_failure(node, SHORT_RPC_TIMEOUT).await?;
        if hangs && cause != RpcFailure::Timeout {
            return Err(ProbeFailure::inconclusive(detail));
        }
        let node = node.to_owned();
        Ok(vec![Evidence::Unreachable { node, cause, detail }])
    }

    /// Checks that a node's processes are paused and its RPC does not respond.
    pub(crate) async fn check_paused(&self, node: &NodeName) -> Probed {
        let state = self.ops.nodes.state(node).await?;
        require_state(node, &state, ExecutionState::Paused)?;
        if self.services.contains_key(node) {
            return Ok(processes(node, &state, ExecutionState::Paused, None));
        }
        let rpc = match self.require_rpc_failure(node, SHORT_RPC_TIMEOUT).await? {
            (RpcFailure::Timeout, _) => RpcState::Silent(SHORT_RPC_TIMEOUT),
            // It was paused before it began to listen.
            (RpcFailure::Refused, _) => RpcState::Closed,
            (_, detail) => {
                let observed = format!("an RPC request to the paused {node} failed instead of timing out: {detail}");
                return Err(ProbeFailure::inconclusive(observed));
            }
        };
        Ok(processes(node, &state, ExecutionState::Paused, Some(rpc)))
    }

    /// Checks that no process of a node is paused.
    pub(crate) async fn check_resumed(&self, node: &NodeName) -> Probed {
        match find_in_state(&self.ops.nodes.state(node).await?, ExecutionState::Paused) {
            Some(paused) => Err(unexpected_state(node, paused)),
            None => Ok(Vec::new()),
        }
    }

    /// Verifies that a fault's stressor consumes the requested resources in each component of a node. A CPU-limited
    /// container may allocate memory or disk space slowly, so the timeout restarts as long as usage keeps growing.
    pub(crate) async fn verify_stress(
        &self,
        node: &NodeName,
        fault: &StepId,
        requested: Stress,
        timeout: Ms,
    ) -> Probed {
        let stressors = self.ops.stressors()?;
        let mut attempts = Attempts::new(timeout);
        let mut peak = None;
        let mut growing = false;
        loop {
            let measured = stressors.probe_stress(node, fault).await.map_err(ProbeFailure::from);
            let checked = measured.and_then(|measured| {
                let progress = stress_progress(&measured, requested);
                growing |= peak.is_some_and(|peak| progress > peak);
                peak = peak.max(Some(progress));
                measured
                    .iter()
                    .map(|evidence| check_stress(node, evidence, requested))
                    .collect::<Probed>()
            });
            let Err(failure) = checked else { return checked };
            if let Err(failure) = attempts.retry(failure).await {
                if !std::mem::take(&mut growing) {
                    return Err(failure);
                }
                attempts = Attempts::new(timeout);
            }
        }
    }

    /// Checks that the stressors (CPU, memory or disk consumers) that a fault started in a node have stopped.
    pub(crate) async fn check_unstressed(&self, node: &NodeName, fault: &StepId) -> Probed {
        let measured = self.ops.stressors()?.probe_stress(node, fault).await?;
        let Some(StressEvidence { component, .. }) = measured.iter().find(|stressor| stressor.observed.is_some())
        else {
            return Ok(Vec::new());
        };
        let observed = format!("the stressor is still running in {component} of {node}");
        Err(ProbeFailure::mismatch(observed))
    }

    /// Checks that a node's volume is read-only or writable, by its mount flags and by creating a file.
    pub(crate) async fn check_volume(&self, node: &NodeName, read_only: bool) -> Probed {
        let mut evidence = Vec::new();
        for VolumeEvidence { component, observed } in self.ops.mounts()?.probe_volume(node).await? {
            if observed.read_only != read_only || observed.write_error.is_some() != read_only {
                return Err(ProbeFailure::mismatch(format!(
                    "the volume in {component} of {node} is mounted {}, and {}",
                    if observed.read_only { "read-only" } else { "writable" },
                    observed.write_error.as_deref().unwrap_or("a file can be created"),
                )));
            }
            evidence.push(Evidence::Volume {
                node: node.to_owned(),
                component,
                write_error: observed.write_error,
            });
        }
        Ok(evidence)
    }

    /// Checks that a lookup from a node's pod has the result of `fault` if it `is_active`, and otherwise another one.
    pub(crate) async fn check_dns(&self, node: &NodeName, fault: &DnsFault, is_active: bool) -> Probed {
        let name = fault.names[0].replace('*', "trialnet-probe");
        let result = self.ops.dns()?.probe_dns(node, &name).await?;
        let evidence = Evidence::Dns {
            node: node.to_owned(),
            name,
            result,
        };
        if result == DnsResult::Timeout && fault.result != DnsResult::Timeout {
            // This fault drops no response, so the name server or a NetworkPolicy engine was slow.
            return Err(ProbeFailure::inconclusive(evidence.to_string()));
        }
        if (result == fault.result) != is_active {
            return Err(ProbeFailure::mismatch(evidence.to_string()));
        }
        Ok(vec![evidence])
    }

    /// Waits until all components of a node run and it responds, or until a service is ready. Calls `on_down` whenever
    /// a component is down.
    pub(crate) async fn wait_for_rpc(&self, node: &NodeName, timeout: Ms, on_down: impl Fn(&NodeName)) -> Probed {
        let attempt = || async {
            let state = self.ops.nodes.state(node).await?;
            if find_in_state(&state, ExecutionState::Gone).is_some() {
                on_down(node);
            }
            require_state(node, &state, ExecutionState::Running)?;
            if let Some(probe) = self.services.get(node) {
                self.check_ready(node, probe).await?;
                return Ok(processes(node, &state, ExecutionState::Running, None));
            }
            self.check_responds(node).await?;
            Ok::<_, ProbeFailure>(processes(
                node,
                &state,
                ExecutionState::Running,
                Some(RpcState::Responds),
            ))
        };
        Ok(poll_until(timeout, attempt).await?)
    }

    /// Waits until a node, or only its `component`, has restarted since its state was `before`, and the node responds
    /// to RPC. Returns the evidence and the version that the node reports.
    pub(crate) async fn wait_for_restart(
        &self,
        node: &NodeName,
        component: Option<&str>,
        before: &NodeState,
        timeout: Ms,
    ) -> Result<(Vec<Evidence>, String), StartFailure> {
        let outcome = poll_until(timeout, || async {
            let state = self.ops.nodes.state(node).await?;
            let is_target = |now: &ComponentState| component.is_none_or(|name| name == now.name);
            let mut targets = state.components.iter().filter(|now| is_target(now));
            if let Some(old) = targets.find(|now| !has_restarted(now, before)) {
                return Err(ProbeFailure::mismatch(format!(
                    "{} of {node} has not restarted (start count {})",
                    old.name, old.generation
                )));
            }
            // A target was started, so it is gone only if it has exited on its own.
            let exited = state
                .components
                .iter()
                .find(|now| now.run == ExecutionState::Gone || (!is_target(now) && has_restarted(now, before)));
            if let Some(exited) = exited {
                return Ok(Err(StartFailure::Exited {
                    node: node.to_owned(),
                    component: exited.name.clone(),
                }));
            }
            let version = self.read_version(node).await?;
            let evidence = processes(node, &state, ExecutionState::Running, Some(RpcState::Responds));
            Ok(Ok((evidence, version)))
        });
        outcome.await.map_err(|error| StartFailure::Unreachable(error.into()))?
    }

    /// Returns the highest start count among the node's components.
    pub(crate) async fn generation(&self, node: &NodeName) -> Result<u32, InfraError> {
        let components = self.ops.nodes.state(node).await?.components;
        let generations = components.iter().map(|component| component.generation);
        Ok(generations.max().unwrap_or(0))
    }

    /// Reads the state of the processes of all `nodes`.
    pub(crate) async fn states(&self, nodes: &[NodeName]) -> Result<Vec<NodeState>, InfraError> {
        try_join_all(nodes.iter().map(|node| self.ops.nodes.state(node))).await
    }

    /// Waits until the chain reaches the height at which a devnode starts to misbehave. Then verifies that the node has
    /// crashed or hangs, if `behavior` is `crash` or `hang`. A probe cannot observe other misbehaviors.
    pub(crate) async fn verify_misbehavior(&self, node: &NodeName, behavior: &str, timeout: Ms) -> Probed {
        let (_, begins) = behavior.split_once('@').unwrap_or_default();
        let begins: u64 = begins.parse().unwrap_or(0);
        // Get the height from the other nodes, because this one may lie.
        let height = poll_until(timeout, || async {
            let mut highest = 0;
            for (name, rpc) in &self.rpc {
                if name != node
                    && let Ok(Ok(status)) = tokio::time::timeout(SHORT_RPC_TIMEOUT.duration(), rpc.status()).await
                {
                    highest = highest.max(status.height);
                }
            }
            if highest < begins {
                return Err(ProbeFailure::mismatch(format!(
                    "the chain is at height {highest}, and the misbehavior begins only at height {begins}"
                )));
            }
            Ok(highest)
        })
        .await?;
        match misbehave::name_in(behavior) {
            "crash" => poll_probe(MISBEHAVIOR_TIMEOUT, || self.check_gone(node, None)).await,
            "hang" => poll_probe(MISBEHAVIOR_TIMEOUT, || self.check_unreachable(node, true)).await,
            // The judge detects the other misbehaviors; a probe can only confirm that the command was accepted.
            _ => Ok(vec![Evidence::Misbehaving {
                node: node.to_owned(),
                behavior: behavior.to_owned(),
                height,
            }]),
        }
    }

    /// Returns the state of all components of a node, or of the named one.
    async fn component_state(&self, node: &NodeName, component: Option<&str>) -> Result<NodeState, ProbeFailure> {
        let mut state = self.ops.nodes.state(node).await?;
        if let Some(name) = component {
            state.components.retain(|component| component.name == name);
            if state.components.is_empty() {
                return Err(ProbeFailure::mismatch(format!("{node} has no component {name}")));
            }
        }
        Ok(state)
    }

    /// Returns the software version that a node reports over RPC. An invalid or missing response is a failure.
    async fn read_version(&self, node: &NodeName) -> Result<String, ProbeFailure> {
        self.check_responds(node).await?;
        let rpc = self.rpc[node].with_fresh_connections(VERSION_TIMEOUT);
        let version = rpc.read_version().await;
        version.map_err(|error| ProbeFailure::mismatch(format!("{node} does not report its version: {error}")))
    }

    /// Checks that a node gives a valid response to a status request.
    async fn check_responds(&self, node: &NodeName) -> Result<(), ProbeFailure> {
        self.request_status(node, LONG_RPC_TIMEOUT)
            .await
            .map_err(|(cause, detail)| match cause {
                RpcFailure::InvalidResponse => format!("the RPC response of {node} is invalid: {detail}"),
                _ => format!("{node} does not respond to RPC: {detail}"),
            })
            .map_err(ProbeFailure::mismatch)
    }

    /// Checks that a status request to a node fails, and returns the kind of failure and its description.
    async fn require_rpc_failure(&self, node: &NodeName, timeout: Ms) -> Result<(RpcFailure, String), ProbeFailure> {
        let failure = self.request_status(node, timeout).await.err();
        failure.ok_or_else(|| ProbeFailure::mismatch(format!("{node} still responds to RPC")))
    }

    /// Requests a node's status over a new connection.
    async fn request_status(&self, node: &NodeName, timeout: Ms) -> Result<(), (RpcFailure, String)> {
        let Some(rpc) = self.rpc.get(node) else {
            return Err((RpcFailure::InvalidResponse, format!("{node} has no RPC address")));
        };
        // If the node is behind a port-forward, the client knows whether that was open.
        let status = rpc.with_fresh_connections(timeout).status().await;
        status.map(drop).map_err(|error| error.to_failure())
    }
}

fn find_in_state(state: &NodeState, run: ExecutionState) -> Option<&ComponentState> {
    state.components.iter().find(|component| component.run == run)
}

/// Checks that every component of the node is in the state `run` (running, paused or gone).
fn require_state(node: &NodeName, state: &NodeState, run: ExecutionState) -> Result<(), ProbeFailure> {
    let other = state.components.iter().find(|component| component.run != run);
    other.map_or(Ok(()), |other| Err(unexpected_state(node, other)))
}

fn unexpected_state(node: &NodeName, ComponentState { name, pid, run, .. }: &ComponentState) -> ProbeFailure {
    let pid = pid.map(|pid| format!(", pid {pid}")).unwrap_or_default();
    ProbeFailure::mismatch(match run {
        ExecutionState::Gone => format!("{name} of {node} is down"),
        ExecutionState::Running | ExecutionState::Paused => format!("{name} of {node} is still {run}{pid}"),
    })
}

fn processes(node: &NodeName, observed: &NodeState, state: ExecutionState, rpc: Option<RpcState>) -> Vec<Evidence> {
    let components = &observed.components;
    vec![Evidence::Processes {
        node: node.to_owned(),
        components: components.iter().map(|component| component.name.clone()).collect(),
        pids: components.iter().filter_map(|component| component.pid).collect(),
        state,
        rpc,
    }]
}

/// Returns a measure of how much a stressor has allocated: MiB of memory plus percent of disk space, each capped at the
/// requested amount.
fn stress_progress(observed: &[StressEvidence], requested: Stress) -> u64 {
    let percent = requested.fill.map_or(0, |fill| fill.percent);
    let mut progress = 0;
    for usage in observed.iter().filter_map(|evidence| evidence.observed) {
        let mebibytes = usage.memory.min(requested.memory) >> 20;
        progress += mebibytes + u64::from(usage.full.min(percent));
    }
    progress
}

/// Whether a component has started again since the node had the state `before`.
fn has_restarted(now: &ComponentState, before: &NodeState) -> bool {
    !before
        .components
        .iter()
        .any(|old| old.name == now.name && now.generation <= old.generation)
}

/// Checks that the measured usage of a stressor is as requested.
fn check_stress(
    node: &NodeName,
    StressEvidence { component, observed }: &StressEvidence,
    requested: Stress,
) -> Result<Evidence, ProbeFailure> {
    let mismatch = |observed: String| Err(ProbeFailure::mismatch(format!("{observed} in {component} of {node}")));
    let Some(usage) = *observed else {
        return mismatch("no stressor is running".to_owned());
    };
    if usage.busy < requested.cpu {
        return mismatch(format!(
            "only {} of {} stressor threads are runnable",
            usage.busy, requested.cpu
        ));
    }
    if requested.cpu > 0 && usage.used == Ms(0) {
        let observed = format!(
            "the stressor got no CPU time for {} in {component} of {node}",
            usage.took
        );
        return Err(ProbeFailure::inconclusive(observed));
    }
    // The kernel's per-CPU memory counters are updated lazily.
    if usage.memory + (512 << 10) < requested.memory {
        return mismatch(format!(
            "the stressor has allocated only {} of {}",
            format_size(usage.memory),
            format_size(requested.memory)
        ));
    }
    if let Some(fill) = requested.fill.filter(|fill| usage.full < fill.percent) {
        return mismatch(format!(
            "the volume is {} % full instead of {} %",
            usage.full, fill.percent
        ));
    }
    Ok(Evidence::Stress {
        node: node.to_owned(),
        component: component.clone(),
        requested,
        usage,
    })
}

/// Compares two states of a component, and returns how its pod or container was replaced; `None` if neither was. With
/// `new_pod`, a container restart within the same pod does not count.
fn replacement(before: &ComponentState, now: &ComponentState, new_pod: bool) -> Option<Replacement> {
    match (&before.container, &now.container) {
        (Some(old), Some(new)) if old.pod_uid != new.pod_uid => Some(Replacement::PodReplaced {
            old: old.pod_uid.clone(),
            new: new.pod_uid.clone(),
        }),
        (Some(old), None) => Some(Replacement::PodDeleted {
            old: old.pod_uid.clone(),
        }),
        _ if new_pod => None,
        (Some(old), Some(new)) if old.container_id != new.container_id || old.restarts < new.restarts => {
            Some(Replacement::ContainerRestarted { restarts: new.restarts })
        }
        _ => (now.run == ExecutionState::Gone).then_some(Replacement::ContainerExited),
    }
}

/// Describes a component's pod and container.
fn describe_location(component: &ComponentState) -> String {
    let Some(identity) = &component.container else {
        return "outside any pod".to_owned();
    };
    let id = identity.container_id.rsplit('/').next().unwrap_or_default();
    format!(
        "in pod {}, container {id:.12}, with restart count {}",
        identity.pod_uid, identity.restarts
    )
}

#[cfg(test)]
mod tests {
    use trialnet_model::record::process::StressUsage;

    use super::*;

    #[test]
    fn stress_must_reach_the_requested_usage() {
        let check = |observed| {
            let evidence = StressEvidence {
                component: "core".to_owned(),
                observed,
            };
            let requested = Stress {
                fill: None,
                drops: false,
                cpu: 2,
                memory: 3 << 20,
            };
            check_stress(&"a".into(), &evidence, requested)
        };
        let good = StressUsage {
            full: 0,
            busy: 2,
            used: Ms(390),
            took: Ms(300),
            memory: 5 << 20,
        };
        assert_eq!(
            check(Some(good)).unwrap().to_string(),
            "2 threads used 1.3 CPUs and 5 MiB allocated in core of a"
        );
        assert_eq!(check(None).unwrap_err().observed, "no stressor is running in core of a");
        let idle = check(Some(StressUsage { busy: 1, ..good })).unwrap_err();
        assert_eq!(idle.observed, "only 1 of 2 stressor threads are runnable in core of a");
        let starved = check(Some(StressUsage { used: Ms(0), ..good })).unwrap_err();
        assert!(
            starved.observed.contains("no CPU time for 300ms") && starved.mismatches == 0,
            "{starved:?}"
        );
        let small = check(Some(StressUsage {
            memory: 2 << 20,
            ..good
        }));
        assert_eq!(
            small.unwrap_err().observed,
            "the stressor has allocated only 2 MiB of 3 MiB in core of a"
        );
    }
}
