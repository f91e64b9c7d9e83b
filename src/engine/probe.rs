//! Probes that verify a fault's effect independently of the injector.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use trialnet_chain::Handshakes;
use trialnet_chain::rpc::Rpc;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::link::{
    DATAGRAM_HEADERS, LinkEvidence, LinkId, LinkProbeOptions, PROBER, PacketEvidence, PacketShape, ProbeBurst,
    TYPICAL_MTU, rate_burst, rate_queue,
};
use trialnet_model::process::{ComponentState, ContainerIdentity, NodeState, RunState, StressEvidence, StressUsage};
use trialnet_model::record::{FaultState, RpcFailure};
use trialnet_model::volume::{VolumeEvidence, Writable};
use trialnet_model::{Ms, NodeName, Stress, format_rate, format_size};

use super::lock;
use crate::backend::NodeOps;

/// The interval between attempts.
const POLL_INTERVAL: Ms = Ms(20);
/// The timeout for the first byte of a new connection over a link.
const FIRST_BYTE_TIMEOUT: Ms = Ms(250);
/// The first-byte timeout when retrying a link that should be open. A proxy may be waiting for CPU, whereas a cut link
/// never delivers.
const RETRY_BYTE_TIMEOUT: Ms = Ms(1000);
/// The time without a response after which a node's RPC counts as unresponsive.
const SHORT_RPC_TIMEOUT: Ms = Ms(400);
/// The RPC timeout when a response or refusal is expected: a connection through the API server may be slow to open.
const LONG_RPC_TIMEOUT: Ms = Ms(2000);
/// The total delay that consecutive slow attempts must add up to. Connections within one attempt are not independent,
/// because a proxy that waits for CPU delays them all; but a busy host does not stall only the proxy for this long
/// across attempts.
const DELAY_SAMPLE_TIME: Ms = Ms(500);
/// The minimum and maximum number of those attempts.
const DELAY_ATTEMPTS: (usize, usize) = (3, 5);
/// How many times slower than its baseline a connection over an undelayed link may be on a busy host. Each hop waits
/// for CPU: over a link, the proxy (twice), the node and the prober; for the baseline, only the node and the prober.
const BASELINE_FACTOR: u64 = 4;
/// The shortest delay that can be measured.
const MIN_MEASURABLE_DELAY: Ms = Ms(10);
/// The slack added to 1.5 times the expected delay, and the number of attempts that must exceed that bound, with none
/// below it, before the delay counts as stronger than requested.
const DELAY_SLACK: Ms = Ms(50);
const MIN_SLOW_ATTEMPTS: u32 = 4;
/// The number of too-slow attempts after which the probe fails without waiting for its timeout.
const MAX_SLOW_ATTEMPTS: u32 = 25;
/// The maximum number of links to probe, sampled at a fixed stride.
const MAX_LINKS: usize = 48;

/// The minimum and maximum number of datagrams per pair of nodes.
const DATAGRAMS: (u32, u32) = (1000, 4000);
/// The number of datagrams in a quick sample.
const QUICK_DATAGRAMS: u32 = 200;
/// The maximum number of pairs to probe for packet loss.
const MAX_LOSS_PAIRS: usize = 24;
/// The duration of a burst that is retried because a faster one could not be counted.
const SLOW_BURST_TIME: Ms = Ms(2000);
/// The maximum number of pairs to probe for a rate limit, which needs more and larger datagrams.
const MAX_RATE_PAIRS: usize = 4;
/// The duration of a rate probe, and its volume as a multiple of what the limit allows.
const FLOOD_TIME: Ms = Ms(1000);
const FLOOD_FACTOR: u64 = 6;

/// The sample size of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SampleSize {
    /// Enough samples to verify the effect.
    Full,
    /// Few samples; effects that are too small for them are not checked.
    Quick,
}

/// The number of failed attempts that make a failure conclusive.
const CONCLUSIVE_ATTEMPTS: u32 = 3;

/// A probe that did not observe the expected state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProbeFailure {
    /// The last observation.
    pub(super) observed: String,
    /// The number of consecutive attempts that contradicted the expected state; 0 if the probe was inconclusive.
    pub(super) mismatches: u32,
    /// The nodes that the fault affects beyond its scope, most affected first. Empty if the requested effect is
    /// missing.
    pub(super) collateral: Vec<NodeName>,
}

impl ProbeFailure {
    /// Creates a failure for a probe that could not run, or whose result may have other causes.
    pub(super) fn inconclusive(observed: impl Into<String>) -> Self {
        Self {
            mismatches: 0,
            ..Self::from(observed.into())
        }
    }

    /// Creates a failure that is conclusive without further attempts.
    pub(super) fn certain(observed: String) -> Self {
        Self {
            mismatches: CONCLUSIVE_ATTEMPTS,
            ..Self::from(observed)
        }
    }

    /// Returns the fault state that this implies; `None` if inconclusive.
    pub(super) fn state(&self) -> Option<FaultState> {
        match (self.mismatches, self.collateral.is_empty()) {
            (0, _) => None,
            (_, true) => Some(FaultState::NoEffect),
            (_, false) => Some(FaultState::ExceededScope),
        }
    }
}

/// One attempt that contradicted the expected state.
impl From<String> for ProbeFailure {
    fn from(observed: String) -> Self {
        Self {
            observed,
            mismatches: 1,
            collateral: Vec::new(),
        }
    }
}

impl From<InfraError> for ProbeFailure {
    fn from(error: InfraError) -> Self {
        Self::inconclusive(error.to_string())
    }
}

/// A delayed link, with the bounds of its one-way delay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DelayedLink {
    pub(super) link: LinkId,
    pub(super) min: Ms,
    pub(super) max: Ms,
}

/// The expected loss and rate of packets from one node to another.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ExpectedFlow {
    pub(super) from: NodeName,
    pub(super) to: NodeName,
    /// The loss probability, from 0 to 1.
    pub(super) loss: f64,
    /// The rate limit in bits per second.
    pub(super) rate: Option<u64>,
}

/// The packet rules that may be in force, for probes that overlap a change. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(super) struct ActiveRules(Arc<Mutex<Vec<Vec<PacketShape>>>>);

impl ActiveRules {
    /// Registers new rules. Until the update is committed, either the old or the new rules may apply.
    pub(super) fn begin_update(&self, shapes: Vec<PacketShape>) {
        lock(&self.0).push(shapes);
    }

    /// Marks the latest rules as the only ones in force.
    pub(super) fn commit_update(&self) {
        let mut all = lock(&self.0);
        let before = all.len().saturating_sub(1);
        all.drain(..before);
    }

    /// Returns all rule sets that may be in force.
    fn candidates(&self) -> Vec<Vec<PacketShape>> {
        lock(&self.0).clone()
    }
}

/// The minimum and maximum loss and rate limit (`None`: unlimited) that may have applied from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct FlowRange {
    loss: (f64, f64),
    rate: (Option<u64>, Option<u64>),
}

fn flow_range<'a>(
    states: impl IntoIterator<Item = &'a Vec<PacketShape>>,
    ExpectedFlow { from, to, .. }: &ExpectedFlow,
) -> FlowRange {
    let of = |shapes: &Vec<PacketShape>| {
        let shape = shapes.iter().find(|shape| (&shape.from, &shape.to) == (from, to));
        let (loss, rate) = shape.map_or((0.0, None), |shape| (shape.loss, shape.rate));
        FlowRange {
            loss: (loss, loss),
            rate: (rate, rate),
        }
    };
    // Unlimited ranks above any limit.
    let most = |rate: &Option<u64>| rate.unwrap_or(u64::MAX);
    let all = states.into_iter().map(of);
    all.reduce(|one, other| FlowRange {
        loss: (one.loss.0.min(other.loss.0), one.loss.1.max(other.loss.1)),
        rate: (
            std::cmp::min_by_key(one.rate.0, other.rate.0, most),
            std::cmp::max_by_key(one.rate.1, other.rate.1, most),
        ),
    })
    .unwrap_or_default()
}

/// Returns the allowed difference between observed and requested loss. For n packets with loss probability p, the
/// observed share has the standard deviation √(p(1−p)/n), and deviates by more than 4.5 of those once in 150,000
/// attempts. One more packet is allowed for loss on the hosts.
fn tolerance(loss: f64, count: u32) -> f64 {
    let count = f64::from(count);
    4.5 * (loss * (1.0 - loss) / count).sqrt() + 1.0 / count
}

/// Returns the number of packets needed to distinguish this loss from none: with n = 40/p the tolerance is at most 0.74
/// p.
fn datagram_count(loss: f64) -> u32 {
    let needed = (DATAGRAMS.0..=DATAGRAMS.1).find(|count| f64::from(*count) * loss >= 40.0);
    if loss > 0.0 {
        needed.unwrap_or(DATAGRAMS.1)
    } else {
        DATAGRAMS.0
    }
}

/// Returns a burst several times larger than the rate, queue and burst size of this limit allow. Its datagrams are
/// small enough not to be fragmented.
fn flood(rate: u64) -> ProbeBurst {
    let size = if rate < 1_000_000 { 300 } else { 1200 };
    let passes = rate_burst(rate) + rate_queue(rate) * TYPICAL_MTU + rate / 8 * FLOOD_TIME.0 / 1000;
    let count = FLOOD_FACTOR * passes / u64::from(size + DATAGRAM_HEADERS);
    ProbeBurst {
        count: u32::try_from(count).unwrap_or(u32::MAX),
        size,
        spread: Some(FLOOD_TIME),
    }
}

/// Returns the measured throughput in bits per second.
///
/// # Errors
/// It exceeds the limit or is below an eighth of it; or too little was sent to be conclusive.
fn check_rate(evidence: &PacketEvidence, burst: ProbeBurst, range: &FlowRange) -> Result<u64, ProbeFailure> {
    let PacketEvidence { from, to, .. } = evidence;
    let bytes = |count: u32| u64::from(count) * u64::from(burst.size + DATAGRAM_HEADERS);
    let (sent, received) = (bytes(evidence.sent), bytes(evidence.received));
    let passed = received * 8 * 1000 / evidence.took.0.max(1);
    if let Some(most) = range.rate.1 {
        // More may have arrived until they were counted.
        let passes = rate_burst(most) + most / 8 * evidence.counted.0 / 1000;
        if sent * 2 < passes * 3 {
            return Err(ProbeFailure::inconclusive(format!(
                "only {sent} bytes were sent from {from} to {to} in {}, and the limit allows {passes}: the host is \
                 too busy",
                evidence.counted
            )));
        }
        if received * 10 > passes * 11 {
            return Err(format!(
                "{received} of {sent} bytes from {from} to {to} arrived within {}, but only {passes} may pass at {}",
                evidence.counted,
                format_rate(most)
            )
            .into());
        }
    }
    let least = range
        .rate
        .0
        .map_or(sent, |rate| sent.min(rate / 8 * evidence.took.0 / 1000));
    // With packet loss as well, there is no lower bound.
    if range.loss.1 == 0.0 && received * 8 < least {
        return Err(format!(
            "{received} of {sent} bytes from {from} to {to} arrived within {}, but at least {} should have",
            evidence.counted,
            least / 8
        )
        .into());
    }
    Ok(passed)
}

/// Returns the measured throughput in bits per second.
///
/// # Errors
/// It does not exceed the former limit `was`; or the host was too slow for a conclusive result.
fn check_rate_exceeds(was: u64, evidence: &PacketEvidence, burst: ProbeBurst) -> Result<u64, ProbeFailure> {
    let PacketEvidence { from, to, .. } = evidence;
    let bytes = |count: u32| u64::from(count) * u64::from(burst.size + DATAGRAM_HEADERS);
    let (sent, received) = (bytes(evidence.sent), bytes(evidence.received));
    let passes = rate_burst(was) + was / 8 * evidence.counted.0 / 1000;
    if received * 10 > passes * 11 {
        return Ok(received * 8 * 1000 / evidence.counted.0.max(1));
    }
    let observed = format!(
        "{received} of {sent} bytes from {from} to {to} arrived within {}, no more than the {passes} allowed at {}",
        evidence.counted,
        format_rate(was)
    );
    Err(if sent * 2 < passes * 3 {
        ProbeFailure::inconclusive(format!("{observed}: the host is too busy"))
    } else {
        observed.into()
    })
}

/// Polls until an attempt returns `Ok` or the timeout expires.
///
/// # Errors
/// The error of the last attempt.
pub async fn poll_until<T, Attempt, Fut>(timeout: Ms, mut attempt: Attempt) -> Result<T, String>
where
    Attempt: FnMut() -> Fut,
    Fut: Future<Output = Result<T, String>>,
{
    let pending = || {
        let pending = attempt();
        async move { pending.await.map_err(ProbeFailure::from) }
    };
    poll_probe(timeout, pending).await.map_err(|failure| failure.observed)
}

/// Polls like [`poll_until`], but distinguishes inconclusive attempts from mismatches. Time spent in inconclusive
/// attempts extends the deadline by up to twice the timeout. So that a stalled host cannot make a single mismatch
/// final, a failure needs [`CONCLUSIVE_ATTEMPTS`] mismatches, unless those take three times the timeout.
async fn poll_probe<T, Attempt, Fut>(timeout: Ms, mut attempt: Attempt) -> Result<T, ProbeFailure>
where
    Attempt: FnMut() -> Fut,
    Fut: Future<Output = Result<T, ProbeFailure>>,
{
    let begun = Instant::now();
    let mut inconclusive_time = std::time::Duration::ZERO;
    let mut attempts: u32 = 0;
    loop {
        let attempt_start = Instant::now();
        let failure = match attempt().await {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };
        if failure.mismatches == 0 {
            attempts = 0;
            inconclusive_time += attempt_start.elapsed();
        } else {
            attempts = attempts.saturating_add(failure.mismatches);
        }
        let deadline = begun + timeout.duration() + inconclusive_time.min(2 * timeout.duration());
        let decided = attempts == 0 || attempts >= CONCLUSIVE_ATTEMPTS || begun.elapsed() >= 3 * timeout.duration();
        if decided && Instant::now() + POLL_INTERVAL.duration() > deadline {
            let observed = format!("{} (after {timeout})", failure.observed);
            return Err(ProbeFailure {
                observed,
                mismatches: attempts,
                ..failure
            });
        }
        tokio::time::sleep(POLL_INTERVAL.duration()).await;
    }
}

/// The reason why an upgraded node is not up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StartFailure {
    /// Its process exited.
    Exited(String),
    /// It did not respond in time.
    Unreachable(String),
}

/// Probes the nodes and links of a run.
#[derive(Clone)]
pub(super) struct Prober {
    pub(super) ops: NodeOps,
    pub(super) rpc: BTreeMap<NodeName, Rpc>,
    /// The handshake bytes that a probe sends to each node's P2P port to get a response.
    pub(super) handshakes: Handshakes,
}

impl Prober {
    /// Verifies that a node's processes are gone and its RPC port is closed, or that the process of one component is
    /// gone.
    pub(super) async fn verify_gone(
        &self,
        node: &str,
        component: Option<&str>,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        poll_probe(timeout, || async {
            let mut state = self.ops.nodes.state(node).await?;
            select_component(&mut state, node, component)?;
            if let Some(alive) = state
                .components
                .iter()
                .find(|component| component.run != RunState::Gone)
            {
                return Err(format!("{} of {node} is still running, pid {:?}", alive.name, alive.pid).into());
            }
            if let Some(component) = component {
                return Ok(format!("{component} of {node} ({}) gone", pids(&state)));
            }
            match self.check_rpc(node, LONG_RPC_TIMEOUT).await {
                Err((RpcFailure::Refused, _)) => Ok(format!("{} gone, RPC port closed", pids(&state))),
                // A busy host or a broken port-forward.
                Err((_, observed)) => Err(ProbeFailure::inconclusive(format!(
                    "its RPC port is not closed: {observed}"
                ))),
                Ok(()) => Err("its RPC still responds".to_owned().into()),
            }
        })
        .await
    }

    /// Verifies a replacement since `before`. For a pod removal, the pod must be new or gone; otherwise each component
    /// (or the named one) must be in a new container or gone.
    pub(super) async fn verify_replaced(
        &self,
        node: &str,
        before: &NodeState,
        method: (bool, Option<&str>),
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let (removed, component) = method;
        poll_probe(timeout, || async {
            let mut state = self.ops.nodes.state(node).await?;
            select_component(&mut state, node, component)?;
            let mut observed = Vec::new();
            for now in &state.components {
                let Some(old) = before.components.iter().find(|old| old.name == now.name) else {
                    continue;
                };
                match replacement_evidence(old, now, removed) {
                    Some(evidence) if !observed.contains(&evidence) => observed.push(evidence),
                    Some(_) => {}
                    None => return Err(format!("{} of {node} is still {}", now.name, describe_location(now)).into()),
                }
            }
            match observed.as_slice() {
                [] => Err(ProbeFailure::inconclusive(format!(
                    "the state of the containers of {node} is unknown"
                ))),
                _ => Ok(format!("{node}: {}", observed.join(", "))),
            }
        })
        .await
    }

    /// Verifies the state of a fault's cluster nodes.
    pub(super) async fn verify_kube_nodes(&self, fault: &str, timeout: Ms) -> Result<String, ProbeFailure> {
        poll_probe(timeout, || async {
            let observed = async { self.ops.cluster()?.probe_kube_nodes(fault).await }.await;
            let observed = observed.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "));
            observed.map_err(|error| {
                if matches!(error.code(), InfraCode::KubeNodeState | InfraCode::KubeNodeMissing) {
                    error.to_string().into()
                } else {
                    error.into()
                }
            })
        })
        .await
    }

    /// Verifies that a node does not respond, for any reason.
    pub(super) async fn verify_unreachable(&self, node: &str, timeout: Ms) -> Result<String, ProbeFailure> {
        poll_probe(timeout, || async {
            match self.check_rpc(node, SHORT_RPC_TIMEOUT).await {
                Err((_, observed)) => Ok(format!("{node} is unreachable: {observed}")),
                Ok(()) => Err(format!("{node} still responds").into()),
            }
        })
        .await
    }

    /// Verifies that a node's processes are paused and its RPC does not respond.
    pub(super) async fn verify_paused(&self, node: &str, timeout: Ms) -> Result<String, ProbeFailure> {
        poll_probe(timeout, || async {
            let state = self.ops.nodes.state(node).await?;
            if let Some(other) = state
                .components
                .iter()
                .find(|component| component.run != RunState::Paused)
            {
                return Err(format!("{} of {node} is {:?}", other.name, other.run).into());
            }
            match self.check_rpc(node, SHORT_RPC_TIMEOUT).await {
                Err((RpcFailure::Timeout, _)) => Ok(format!(
                    "{} paused, no RPC response for {SHORT_RPC_TIMEOUT}",
                    pids(&state)
                )),
                // It was paused before it began to listen.
                Err((RpcFailure::Refused, _)) => Ok(format!("{} paused, RPC port closed", pids(&state))),
                Err((_, observed)) => Err(ProbeFailure::inconclusive(format!(
                    "its RPC failed with an error other than a timeout: {observed}"
                ))),
                Ok(()) => Err("its RPC still responds".to_owned().into()),
            }
        })
        .await
    }

    /// Verifies a fault's stressor in each component of a node. A CPU-limited container may allocate memory or disk
    /// space slowly, so the timeout restarts as long as usage keeps growing.
    pub(super) async fn verify_stress(
        &self,
        node: &str,
        fault: &str,
        requested: Stress,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let (most, more) = (Mutex::new(None), AtomicBool::new(false));
        loop {
            let pending = poll_probe(timeout, || async {
                let observed = self.ops.stressors()?.probe_stress(node, fault).await?;
                let (now, mut most) = (stress_progress(&observed, requested), lock(&most));
                more.fetch_or(most.is_some_and(|most| now > most), Ordering::Relaxed);
                *most = Some(now).max(*most);
                let text = observed.iter().map(|evidence| check_stress(node, evidence, requested));
                Ok(text.collect::<Result<Vec<_>, _>>()?.join(", "))
            });
            let observed = pending.await;
            if observed.is_ok() || !more.swap(false, Ordering::Relaxed) {
                return observed;
            }
        }
    }

    /// Verifies that a node's volume is read-only (or writable, if not `locked`), by its mount flags and by creating a
    /// file.
    pub(super) async fn verify_read_only(&self, node: &str, locked: bool, timeout: Ms) -> Result<String, ProbeFailure> {
        poll_probe(timeout, || async {
            let observed = self.ops.mounts()?.probe_volume(node).await?;
            let text = observed
                .iter()
                .map(|VolumeEvidence { component, observed }| match observed {
                    Writable {
                        read_only: true,
                        write_error: Some(reason),
                    } if locked => Ok(format!(
                        "read-only mount in {component} of {node}, cannot create a file ({reason})"
                    )),
                    Writable {
                        read_only: false,
                        write_error: None,
                    } if !locked => Ok(format!("a file can be created in {component} of {node}")),
                    Writable {
                        read_only,
                        write_error: refused,
                    } => Err(format!(
                        "the volume in {component} of {node} is mounted {}, and {}",
                        if *read_only { "read-only" } else { "writable" },
                        refused.as_deref().unwrap_or("a file can be created"),
                    )),
                });
            Ok(text.collect::<Result<Vec<_>, _>>()?.join(", "))
        })
        .await
    }

    /// Verifies that a fault's stressors in a node have stopped.
    pub(super) async fn verify_stress_stopped(
        &self,
        node: &str,
        fault: &str,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        poll_probe(timeout, || async {
            let observed = self.ops.stressors()?.probe_stress(node, fault).await?;
            match observed.iter().find(|evidence| evidence.observed.is_some()) {
                Some(StressEvidence { component, .. }) => {
                    Err(format!("the stressor is still running in {component} of {node}").into())
                }
                None => Ok(String::new()),
            }
        })
        .await
    }

    /// Verifies that no process of a node is paused.
    pub(super) async fn verify_resumed(&self, node: &str, timeout: Ms) -> Result<String, ProbeFailure> {
        poll_probe(timeout, || async {
            let state = self.ops.nodes.state(node).await?;
            match (state.components.iter()).find(|component| component.run == RunState::Paused) {
                Some(paused) => Err(format!("{} of {node} is still paused, pid {:?}", paused.name, paused.pid).into()),
                None => Ok(format!("{} not paused", pids(&state))),
            }
        })
        .await
    }

    /// Waits until a node runs and responds over RPC, in a later generation than `after` if that is set.
    pub(super) async fn wait_for_rpc(&self, node: &str, after: Option<u32>, timeout: Ms) -> Result<String, String> {
        poll_until(timeout, || async {
            let state = self.state(node).await?;
            if let Some(other) = state
                .components
                .iter()
                .find(|component| component.run != RunState::Running)
            {
                return Err(format!("{} of {node} is {:?}", other.name, other.run));
            }
            if let Some(old) = state
                .components
                .iter()
                .find(|component| after.is_some_and(|g| component.generation <= g))
            {
                return Err(format!("{} of {node} is still generation {}", old.name, old.generation));
            }
            self.check_rpc(node, LONG_RPC_TIMEOUT)
                .await
                .map_err(describe_rpc_failure)?;
            Ok(format!("{} running, RPC responds", pids(&state)))
        })
        .await
    }

    /// Waits until a node runs in a later generation than `before` and responds over RPC. Returns the evidence and its
    /// reported version.
    pub(super) async fn wait_for_restart(
        &self,
        node: &str,
        before: &NodeState,
        timeout: Ms,
    ) -> Result<(String, String), StartFailure> {
        let Some(rpc) = self.rpc.get(node) else {
            return Err(StartFailure::Unreachable(format!("{node} has no RPC address")));
        };
        let older = |component: &ComponentState| {
            let old = before.components.iter().find(|old| old.name == component.name);
            old.is_some_and(|old| component.generation <= old.generation)
        };
        let observed = poll_until(timeout, || async {
            let state = self.state(node).await?;
            if let Some(old) = state.components.iter().find(|component| older(component)) {
                return Err(format!("{} of {node} is still generation {}", old.name, old.generation));
            }
            // It was started, so it must have exited on its own.
            if let Some(ended) = (state.components.iter()).find(|component| component.run == RunState::Gone) {
                return Ok(Err(format!("{} of {node} exited", ended.name)));
            }
            match rpc.with_fresh_connections(LONG_RPC_TIMEOUT).status().await {
                Ok(status) => Ok(Ok((format!("{} running, RPC responds", pids(&state)), status.version))),
                Err(error) => Err(describe_rpc_failure(error.to_failure())),
            }
        });
        match observed.await {
            Ok(observed) => observed.map_err(StartFailure::Exited),
            Err(observed) => Err(StartFailure::Unreachable(observed)),
        }
    }

    /// Waits until all components of a node run and it responds. The kubelet restarts only dead containers, so the
    /// callback asks the supervisor to start components that exited inside a live one.
    pub(super) async fn wait_for_components(
        &self,
        node: &str,
        timeout: Ms,
        restart_node: impl Fn(&str),
    ) -> Result<String, String> {
        poll_until(timeout, || async {
            let state = self.state(node).await?;
            if let Some(down) = (state.components.iter()).find(|component| component.run == RunState::Gone) {
                restart_node(node);
                return Err(format!("{} of {node} is down", down.name));
            }
            self.check_rpc(node, LONG_RPC_TIMEOUT)
                .await
                .map_err(describe_rpc_failure)?;
            Ok(format!("{} running, RPC responds", pids(&state)))
        })
        .await
    }

    /// Returns the highest generation of a node's components.
    pub(super) async fn generation(&self, node: &str) -> Result<u32, String> {
        let state = self.state(node).await?;
        Ok(state
            .components
            .iter()
            .map(|component| component.generation)
            .max()
            .unwrap_or(0))
    }

    /// Verifies that no bytes pass over `cut`, on new or open connections, while every link of `open` carries bytes.
    pub(super) async fn verify_cut(
        &self,
        cut: &[LinkId],
        open: &[LinkId],
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let (cut, open) = (sample_links(cut), sample_links(open));
        let before = Mutex::new(None);
        // Bytes in flight at the time of the cut may still arrive, so retry until the timeout.
        let now = poll_probe(timeout, || async {
            let known = lock(&before).take();
            let earlier = match known {
                Some(earlier) => earlier,
                None => self.probe_links(&cut).await?,
            };
            let now = self.probe_links(&cut).await?;
            match check_no_traffic(&earlier, &now) {
                Ok(()) => Ok(now),
                Err(observed) => {
                    *lock(&before) = Some(now);
                    Err(ProbeFailure::from(observed))
                }
            }
        })
        .await?;
        let connections: usize = now.iter().map(|link| link.open.as_ref().map_or(0, BTreeMap::len)).sum();
        let (others, caveat) = match self.count_open_links(&open, &BTreeMap::new(), timeout).await {
            Ok(others) => others,
            Err(failure) if failure.mismatches == 0 => (
                0,
                format!("; {} could not be checked: {}", open.len(), failure.observed),
            ),
            Err(failure) => {
                let observed = format!("more links were cut than requested: {}", failure.observed);
                return Err(ProbeFailure { observed, ..failure });
            }
        };
        Ok(format!(
            "no bytes on {} new and {connections} open connections in {FIRST_BYTE_TIMEOUT}; {others} other links \
             carry bytes{caveat}",
            now.len(),
        ))
    }

    /// Verifies that a new connection over each link delivers bytes. Links whose baseline connection also fails are
    /// ignored, unless all do.
    pub(super) async fn verify_open(&self, links: &[LinkId], timeout: Ms) -> Result<String, ProbeFailure> {
        self.verify_latency_below(&links.iter().map(|link| (link.clone(), Ms(0))).collect(), timeout)
            .await
    }

    /// Verifies that each link delivers its first byte in less than its time in `below`. Times under
    /// [`MIN_MEASURABLE_DELAY`] are not enforced.
    pub(super) async fn verify_latency_below(
        &self,
        below: &BTreeMap<LinkId, Ms>,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let links: Vec<LinkId> = below.keys().cloned().collect();
        let (links, caveat) = self.count_open_links(&links, below, timeout).await?;
        Ok(format!("bytes on {links} new connections{caveat}"))
    }

    /// Probes links until they carry bytes. Returns how many did, and a note on those that could not be checked.
    async fn count_open_links(
        &self,
        links: &[LinkId],
        below: &BTreeMap<LinkId, Ms>,
        timeout: Ms,
    ) -> Result<(usize, String), ProbeFailure> {
        let links = sample_links(links);
        let missing = Mutex::new(links.clone());
        // A busy host gets more time, but a link that stays slow does not count as healed.
        let late = Mutex::new(false);
        let byte_timeout = Mutex::new(FIRST_BYTE_TIMEOUT);
        let opened = poll_probe(timeout, || async {
            let requested = lock(&missing).clone();
            let attempt = LinkProbeOptions {
                baseline: true,
                ..self.link_probe(
                    &requested,
                    std::mem::replace(&mut lock(&byte_timeout), RETRY_BYTE_TIMEOUT),
                )
            };
            let slow = |evidence: &LinkEvidence| match (evidence.first_byte, below.get(&evidence.link).copied()) {
                (None, _) => true,
                (Some(time), Some(below)) => time >= below && below >= MIN_MEASURABLE_DELAY,
                (Some(_), None) => false,
            };
            let observed = self.ops.links.probe_links(&requested, attempt).await?;
            let left: Vec<LinkEvidence> = observed.into_iter().filter(slow).collect();
            *lock(&missing) = left.iter().map(|evidence| evidence.link.clone()).collect();
            *lock(&late) = left.iter().any(|evidence| evidence.first_byte.is_some());
            let of_links = || left.iter().filter(|evidence| is_caused_by_link(evidence));
            let text = |LinkEvidence { link, first_byte, .. }: &LinkEvidence| match first_byte {
                None => format!("no bytes from {} to {}", link.to, link.from),
                Some(time) => format!("latency is still {time} from {} to {}", link.to, link.from),
            };
            match (of_links().next(), left.first()) {
                (_, None) => Ok(()),
                (Some(first), _) => Err(ProbeFailure {
                    collateral: endpoints_by_count(of_links().map(|evidence| &evidence.link)),
                    ..ProbeFailure::from(text(first))
                }),
                (None, Some(first)) => Err(ProbeFailure::inconclusive(format!(
                    "{}, but the baseline connection is barely better",
                    text(first)
                ))),
            }
        });
        let opened = opened.await;
        let silent = lock(&missing).len();
        match opened {
            Ok(()) => Ok((links.len(), String::new())),
            Err(failure) if failure.mismatches > 0 || silent == links.len() || *lock(&late) => Err(failure),
            Err(failure) => Ok((
                links.len() - silent,
                format!("; {silent} could not be checked: {}", failure.observed),
            )),
        }
    }

    /// Waits for the height at which a devnode's misbehavior begins, and verifies it if it is immediately visible from
    /// outside.
    pub(super) async fn verify_misbehavior(
        &self,
        node: &str,
        behavior: &str,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let (word, height) = match behavior.split_once('@') {
            Some((word, height)) => (word, height.parse::<u64>().unwrap_or(0)),
            None => (behavior, 0),
        };
        // Get the height from the other nodes, because this one may lie.
        let begun = poll_until(timeout, || async {
            let mut highest = 0;
            for (name, rpc) in &self.rpc {
                if name != node
                    && let Ok(Ok(status)) = tokio::time::timeout(SHORT_RPC_TIMEOUT.duration(), rpc.status()).await
                {
                    highest = highest.max(status.height);
                }
            }
            if highest >= height {
                Ok(highest)
            } else {
                Err(format!(
                    "the chain is at height {highest}, and the misbehavior begins at {height}"
                ))
            }
        })
        .await?;
        match word {
            "crash" => self.verify_gone(node, None, Ms::secs(10)).await,
            "hang" => {
                poll_probe(Ms::secs(10), || async {
                    match self.check_rpc(node, SHORT_RPC_TIMEOUT).await {
                        Err((RpcFailure::Timeout, observed)) => Ok(format!("at height {begun}: {observed}")),
                        Err((_, observed)) => Err(ProbeFailure::inconclusive(observed)),
                        Ok(()) => Err("its RPC still responds".to_owned().into()),
                    }
                })
                .await
            }
            // The judge detects the other misbehaviors; a probe can only confirm that the command was accepted.
            _ => Ok(format!(
                "{node} accepted the command {behavior}, the chain is at height {begun}"
            )),
        }
    }

    /// Verifies the time to first byte: as requested on the delayed links, and short on the `spared` ones.
    ///
    /// A busy host also slows connections, so a slow sample counts only if its baseline was fast, and an excessive
    /// delay only if every attempt shows it. One sample that is too fast resets the count. A quick check looks only for
    /// those.
    pub(super) async fn verify_delay(
        &self,
        delays: &[DelayedLink],
        spared: &[LinkId],
        samples: SampleSize,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let tracker = DelayTracker::new(sample_links(delays), sample_links(spared), |link| {
            self.handshakes.contains_key(&link.to)
        });
        let Some((shortest, longest, most)) = tracker.range() else {
            return Ok("no links to probe".to_owned());
        };
        let quick_sample = samples == SampleSize::Quick;
        let enough = if quick_sample { 1 } else { delay_attempts(longest) };
        // A round trip, in case the node needs a handshake first.
        let byte_timeout = Ms(2 * most.0) + Ms::secs(1);
        let timeout = timeout + Ms(most.0 * enough as u64);
        let tracker = Mutex::new(tracker);
        let paced = poll_probe(timeout, || async {
            let links = lock(&tracker).links();
            let attempt = LinkProbeOptions {
                baseline: true,
                ..self.link_probe(&links, byte_timeout)
            };
            let now = match self.ops.links.probe_links(&links, attempt).await {
                Err(_) if quick_sample => return Ok(Ok(())),
                now => now?,
            };
            match lock(&tracker).add_attempt(&now, enough) {
                Ok(()) => Ok(Ok(())),
                // A busy host can make connections slower, but never faster.
                Err(failure) if quick_sample && (failure.mismatches == 0 || !failure.collateral.is_empty()) => {
                    Ok(Ok(()))
                }
                Err(failure) if failure.mismatches >= MAX_SLOW_ATTEMPTS && !failure.collateral.is_empty() => {
                    Ok(Err(failure))
                }
                Err(failure) => Err(failure),
            }
        });
        let paced = paced.await;
        let mut tracker = lock(&tracker);
        match paced {
            Ok(Err(failure)) => Err(failure),
            Err(failure) if failure.mismatches > 0 || tracker.slow < enough => Err(failure),
            Ok(Ok(())) | Err(_) => Ok(format!("{}; {shortest} to {most} requested)", tracker.summary())),
        }
    }

    /// Sends a burst over each pair, and returns the results with the range of rules that may have applied.
    async fn send_burst(
        &self,
        pairs: &[&ExpectedFlow],
        burst: ProbeBurst,
        rules: &ActiveRules,
    ) -> Result<Vec<(FlowRange, PacketEvidence)>, InfraError> {
        let names: Vec<_> = pairs.iter().map(|pair| (pair.from.clone(), pair.to.clone())).collect();
        let mut states = rules.candidates();
        let observed = self.ops.links.probe_packets(&names, burst).await;
        states.extend(rules.candidates());
        let ranges = pairs.iter().map(|pair| flow_range(&states, pair));
        Ok(ranges.zip(observed?).collect())
    }

    /// Verifies the packet loss in each direction. Other faults may start or end meanwhile, so the rules from both
    /// before and after the probe are allowed.
    pub(super) async fn verify_loss(
        &self,
        pairs: &[ExpectedFlow],
        rules: &ActiveRules,
        samples: SampleSize,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let count = match samples {
            SampleSize::Full => (pairs.iter())
                .map(|pair| datagram_count(pair.loss))
                .max()
                .unwrap_or_default(),
            SampleSize::Quick => QUICK_DATAGRAMS,
        };
        let measurable = |pair: &&ExpectedFlow| {
            samples == SampleSize::Full || pair.loss == 0.0 || pair.loss > tolerance(pair.loss, count)
        };
        // Affected pairs come first, then unaffected ones.
        let measurable = |pair: &&ExpectedFlow| pair.rate.is_none() && measurable(pair);
        let (hit, spared): (Vec<&ExpectedFlow>, Vec<&ExpectedFlow>) =
            pairs.iter().filter(measurable).partition(|pair| pair.loss > 0.0);
        let chosen = [
            sample_evenly(&hit, MAX_LOSS_PAIRS / 2),
            sample_evenly(&spared, MAX_LOSS_PAIRS / 2),
        ]
        .concat();
        if chosen.is_empty() {
            return Ok("no pairs to probe".to_owned());
        }
        let slower = AtomicBool::new(false);
        poll_probe(timeout, || async {
            let burst = ProbeBurst {
                count,
                size: 0,
                spread: slower.load(Ordering::Relaxed).then_some(SLOW_BURST_TIME),
            };
            let observed = self.send_burst(&chosen, burst, rules).await.inspect_err(|error| {
                if error.code == PROBER {
                    slower.store(true, Ordering::Relaxed);
                }
            })?;
            let mut lost = BTreeMap::<String, Vec<f64>>::new();
            for (pair, (range, evidence)) in chosen.iter().zip(&observed) {
                let share = 1.0 - f64::from(evidence.received) / f64::from(evidence.sent.max(1));
                let FlowRange {
                    loss: (least, most),
                    rate: (bound, _),
                } = *range;
                // Drops by a rate limit cannot be distinguished from packet loss.
                if bound.is_some() {
                    continue;
                }
                let requested = if least < most {
                    format!("{:.1} to {:.1}", least * 100.0, most * 100.0)
                } else {
                    format!("{:.1}", most * 100.0)
                };
                let (below, above) = (tolerance(least, evidence.sent), tolerance(most, evidence.sent));
                if share < least - below || share > most + above {
                    return Err(format!(
                        "{:.1} % of {} packets from {} to {} were lost, but {requested} % (± {:.1}) was requested",
                        share * 100.0,
                        evidence.sent,
                        pair.from,
                        pair.to,
                        below.max(above) * 100.0,
                    )
                    .into());
                }
                lost.entry(requested).or_default().push(share);
            }
            let text = lost.iter().map(|(requested, shares)| {
                let mean = shares.iter().sum::<f64>() / f64::from(u32::try_from(shares.len()).unwrap_or(u32::MAX));
                let directions = if shares.len() == 1 { "direction" } else { "directions" };
                format!(
                    "{:.1} % lost in {} {directions} ({requested} % requested)",
                    mean * 100.0,
                    shares.len()
                )
            });
            let text: Vec<_> = text.collect();
            Ok(format!("of {count} packets each: {}", text.join(", ")))
        })
        .await
    }

    /// Verifies that throughput on rate-limited pairs is at most the limit and at least an eighth of it, since the
    /// chain uses a share too. The rules from both before and after the probe are allowed.
    pub(super) async fn verify_rate_limit(
        &self,
        pairs: &[ExpectedFlow],
        rules: &ActiveRules,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let hit: Vec<&ExpectedFlow> = pairs.iter().filter(|pair| pair.rate.is_some()).collect();
        let chosen = sample_evenly(&hit, MAX_RATE_PAIRS);
        let Some(rate) = chosen.iter().filter_map(|pair| pair.rate).max() else {
            return Ok(String::new());
        };
        let burst = flood(rate);
        poll_probe(timeout, || async {
            let mut passed = Vec::new();
            for (range, evidence) in &self.send_burst(&chosen, burst, rules).await? {
                passed.push(check_rate(evidence, burst, range)?);
            }
            Ok(format!(
                "{}; {} requested, up to {FLOOD_FACTOR} times as much sent)",
                format_median(passed, chosen.len()),
                format_rate(rate)
            ))
        })
        .await
    }

    /// Verifies that throughput exceeds the former limit `was` on unlimited pairs, and matches the remaining limit on
    /// the others.
    pub(super) async fn verify_unthrottled(
        &self,
        pairs: &[ExpectedFlow],
        was: u64,
        rules: &ActiveRules,
        timeout: Ms,
    ) -> Result<String, ProbeFailure> {
        let still = self.verify_rate_limit(pairs, rules, timeout).await?;
        let free: Vec<&ExpectedFlow> = pairs
            .iter()
            .filter(|pair| pair.rate.is_none() && pair.loss <= 0.0)
            .collect();
        let chosen = sample_evenly(&free, MAX_RATE_PAIRS);
        if chosen.is_empty() {
            return Ok(still);
        }
        let burst = flood(was);
        let freed = poll_probe(timeout, || async {
            let mut passed = Vec::new();
            for (range, evidence) in &self.send_burst(&chosen, burst, rules).await? {
                // Another fault may have added a rate limit or packet loss meanwhile.
                if range.rate.0.is_none() && range.loss.1 <= 0.0 {
                    passed.push(check_rate_exceeds(was, evidence, burst)?);
                }
            }
            Ok(format!(
                "{}; {} before)",
                format_median(passed, chosen.len()),
                format_rate(was)
            ))
        });
        let freed = freed.await?;
        Ok(if still.is_empty() {
            freed
        } else {
            format!("{still}; {freed}")
        })
    }

    async fn probe_links(&self, links: &[LinkId]) -> Result<Vec<LinkEvidence>, InfraError> {
        self.ops
            .links
            .probe_links(links, self.link_probe(links, FIRST_BYTE_TIMEOUT))
            .await
    }

    fn link_probe(&self, links: &[LinkId], timeout: Ms) -> LinkProbeOptions {
        let known = links.iter().filter_map(|link| self.handshakes.get_key_value(&link.to));
        LinkProbeOptions {
            timeout,
            baseline: false,
            handshakes: known
                .map(|(node, handshake)| (node.clone(), handshake.clone()))
                .collect(),
        }
    }

    /// Returns the state of a node's processes, as the backend reports it.
    pub(super) async fn state(&self, node: &str) -> Result<NodeState, String> {
        self.ops.nodes.state(node).await.map_err(|error| error.to_string())
    }

    /// Checks whether a node responds over a new RPC connection.
    async fn check_rpc(&self, node: &str, rpc_timeout: Ms) -> Result<(), (RpcFailure, String)> {
        let Some(rpc) = self.rpc.get(node) else {
            return Err((RpcFailure::InvalidResponse, format!("{node} has no RPC address")));
        };
        // If the node is behind a port-forward, the client knows whether that was open.
        let answer = rpc.with_fresh_connections(rpc_timeout).status().await;
        answer.map(drop).map_err(|error| error.to_failure())
    }
}

/// Describes a failed status request, distinguishing an invalid response from no response.
fn describe_rpc_failure((cause, detail): (RpcFailure, String)) -> String {
    match cause {
        RpcFailure::InvalidResponse => format!("its RPC response is invalid: {detail}"),
        _ => format!("its RPC does not respond: {detail}"),
    }
}

/// Formats the median throughput. The caller appends the comparison and closes the parenthesis.
fn format_median(mut passed: Vec<u64>, directions: usize) -> String {
    passed.sort_unstable();
    let median = passed.get(passed.len() / 2).copied().unwrap_or_default();
    let noun = if directions == 1 { "direction" } else { "directions" };
    format!("throughput {} (median of {directions} {noun}", format_rate(median))
}

/// Removes all components but the named one, if there is one.
fn select_component(state: &mut NodeState, node: &str, component: Option<&str>) -> Result<(), String> {
    let Some(name) = component else { return Ok(()) };
    state.components.retain(|component| component.name == name);
    if state.components.is_empty() {
        return Err(format!("{node} has no component {name}"));
    }
    Ok(())
}

/// Returns a stressor's progress: one unit per MiB and per percent of the volume, capped at the requested amounts.
fn stress_progress(observed: &[StressEvidence], requested: Stress) -> u64 {
    let percent = requested.fill.map_or(0, |fill| fill.percent);
    let steps =
        |observed: StressUsage| (observed.memory.min(requested.memory) >> 20) + u64::from(observed.full.min(percent));
    observed
        .iter()
        .filter_map(|evidence| evidence.observed)
        .map(steps)
        .sum()
}

/// Describes the measured usage of a stressor.
///
/// # Errors
/// The usage is less than requested, or the measurement is inconclusive.
fn check_stress(
    node: &str,
    StressEvidence { component, observed }: &StressEvidence,
    requested: Stress,
) -> Result<String, ProbeFailure> {
    let location = format!("in {component} of {node}");
    let Some(observed) = observed else {
        return Err(format!("no stressor is running {location}").into());
    };
    let StressUsage {
        busy,
        used,
        took,
        memory,
        full,
    } = *observed;
    if busy < requested.cpu {
        return Err(format!("{busy} of {} threads are runnable {location}", requested.cpu).into());
    }
    if requested.cpu > 0 && used == Ms(0) {
        return Err(ProbeFailure::inconclusive(format!(
            "{busy} threads got no CPU time for {took} {location}"
        )));
    }
    // The kernel's per-CPU memory counters are updated lazily.
    if memory + (512 << 10) < requested.memory {
        return Err(format!(
            "{} of {} allocated {location}",
            format_size(memory),
            format_size(requested.memory)
        )
        .into());
    }
    if let Some(fill) = requested.fill
        && full < fill.percent
    {
        return Err(format!("the volume is {full} % full {location}, {} % requested", fill.percent).into());
    }
    let tenths = used.0 * 10 / took.0.max(1);
    let threads = (requested.cpu > 0).then(|| format!("{busy} threads used {}.{} CPUs", tenths / 10, tenths % 10));
    let held = (requested.memory > 0).then(|| format!("{} allocated", format_size(memory)));
    let filled = requested.fill.map(|_| format!("the volume is {full} % full"));
    let text: Vec<_> = threads.into_iter().chain(held).chain(filled).collect();
    Ok(format!("{} {location}", text.join(" and ")))
}

/// Returns evidence that a component's pod or container was replaced, if it was.
fn replacement_evidence(old: &ComponentState, now: &ComponentState, removed: bool) -> Option<String> {
    match (&old.container, &now.container) {
        (Some(old), Some(now)) if old.pod_uid != now.pod_uid => {
            Some(format!("pod {} instead of {}", now.pod_uid, old.pod_uid))
        }
        (Some(old), None) => Some(format!("pod {} is gone", old.pod_uid)),
        _ if removed => None,
        (Some(old), Some(now)) if old.container_id != now.container_id || old.restarts < now.restarts => Some(format!(
            "{} restarted (restart {})",
            format_container(now),
            now.restarts
        )),
        _ if now.run == RunState::Gone => Some(format!("{} gone", now.name)),
        _ => None,
    }
}

fn format_container(identity: &ContainerIdentity) -> String {
    let id = identity.container_id.rsplit('/').next().unwrap_or_default();
    format!("container {}", id.get(..12).unwrap_or(id))
}

/// Describes a component's pod and container.
fn describe_location(component: &ComponentState) -> String {
    match &component.container {
        None => "not in a pod".to_owned(),
        Some(identity) => format!(
            "in pod {}, {}, {} restarts",
            identity.pod_uid,
            format_container(identity),
            identity.restarts
        ),
    }
}

/// Returns the number of attempts needed to verify delays, given the longest of them.
fn delay_attempts(longest: Ms) -> usize {
    let attempts = usize::try_from(DELAY_SAMPLE_TIME.0 / longest.0.max(1)).unwrap_or(DELAY_ATTEMPTS.1);
    attempts.clamp(DELAY_ATTEMPTS.0, DELAY_ATTEMPTS.1)
}

/// Returns the first-byte times that are conclusive evidence of a delay. Each sample comes with its minimum expected
/// time.
///
/// # Errors
/// A connection was faster than its minimum.
fn conclusive_delays<'a>(now: impl Iterator<Item = (&'a LinkEvidence, Ms)>) -> Result<Vec<Ms>, String> {
    let mut times = Vec::new();
    for (evidence, least) in now {
        let (from, to) = (&evidence.link.to, &evidence.link.from);
        let conclusive = least < MIN_MEASURABLE_DELAY
            || evidence
                .baseline
                .is_some_and(|baseline| baseline.0 * BASELINE_FACTOR < least.0);
        match evidence.first_byte {
            Some(time) if time < least => return Err(format!("{time} from {from} to {to}, less than {least}")),
            Some(time) if conclusive => times.push(time),
            Some(_) | None => {}
        }
    }
    Ok(times)
}

/// Returns whether a late or missing byte is due to the link rather than the node or a busy host: the baseline was much
/// faster.
fn is_caused_by_link(
    LinkEvidence {
        first_byte, baseline, ..
    }: &LinkEvidence,
) -> bool {
    baseline.is_some_and(|baseline| first_byte.is_none_or(|time| baseline.0 * BASELINE_FACTOR < time.0))
}

/// Returns the end nodes of these links, most frequent first.
fn endpoints_by_count<'a>(links: impl Iterator<Item = &'a LinkId>) -> Vec<NodeName> {
    let mut counts = BTreeMap::<&NodeName, usize>::new();
    for LinkId { from, to, .. } in links {
        for end in [from, to] {
            *counts.entry(end).or_default() += 1;
        }
    }
    let mut ends: Vec<_> = counts.into_iter().collect();
    ends.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    ends.into_iter().map(|(name, _)| name.clone()).collect()
}

/// The accumulated latency measurements of a delay probe.
struct DelayTracker {
    delays: Vec<DelayedLink>,
    /// The maximum time to first byte of each link: as much as its delay explains or, for other links, the shortest
    /// delay.
    bounds: BTreeMap<LinkId, Ms>,
    /// The links that have met their bound.
    within_bound: BTreeSet<LinkId>,
    /// The links that exceeded their bound despite a fast baseline: the count and the last description.
    late: BTreeMap<LinkId, (u32, String)>,
    /// The number of attempts with a slow connection and a fast baseline, and the times of those connections.
    slow: usize,
    times: Vec<Ms>,
    /// The number of consecutive attempts with a connection that was too fast.
    too_fast: u32,
}

impl DelayTracker {
    fn new(delays: Vec<DelayedLink>, spared: Vec<LinkId>, speaks_second: impl Fn(&LinkId) -> bool) -> Self {
        let explained = |delay: &DelayedLink| {
            // A round trip, plus one more trip if the node needs a handshake.
            let trips = if speaks_second(&delay.link) { 3 } else { 2 };
            (delay.link.clone(), Ms(delay.max.0 * trips * 3 / 2) + DELAY_SLACK)
        };
        let least = delays.iter().map(|delay| delay.min).min().unwrap_or_default();
        let quick = |link| (link, least.max(Ms(2 * MIN_MEASURABLE_DELAY.0)));
        let bounds = spared.into_iter().map(quick).chain(delays.iter().map(explained));
        Self {
            bounds: bounds.collect(),
            delays,
            within_bound: BTreeSet::new(),
            late: BTreeMap::new(),
            slow: 0,
            times: Vec::new(),
            too_fast: 0,
        }
    }

    /// Returns the shortest and longest delay and the longest round trip; `None` if there are no delays.
    fn range(&self) -> Option<(Ms, Ms, Ms)> {
        let least = || self.delays.iter().map(|delay| delay.min);
        let most = self.delays.iter().map(|delay| delay.max).max()?;
        Some((least().min()?, least().max()?, Ms(most.0 * 2)))
    }

    /// Returns the links to probe: the delayed ones, and the others until they have proved fast.
    fn links(&self) -> Vec<LinkId> {
        let delayed = self.delays.iter().map(|delay| &delay.link);
        let delayed: BTreeSet<&LinkId> = delayed.collect();
        let all = self.bounds.keys();
        let left = all.filter(|link| delayed.contains(link) || !self.within_bound.contains(*link));
        left.cloned().collect()
    }

    /// Adds the results of one attempt.
    ///
    /// # Errors
    /// The delays are not confirmed yet, or are contradicted.
    fn add_attempt(&mut self, now: &[LinkEvidence], enough: usize) -> Result<(), ProbeFailure> {
        for LinkEvidence {
            link,
            first_byte,
            baseline,
            ..
        } in now
        {
            let Some(&bound) = self.bounds.get(link) else { continue };
            if first_byte.is_some_and(|time| time <= bound) {
                self.within_bound.insert(link.clone());
            } else if baseline.is_some_and(|baseline| baseline.0 * BASELINE_FACTOR < bound.0) {
                let time = first_byte.map_or_else(|| "no bytes".to_owned(), |time| time.to_string());
                let text = format!(
                    "{time} from {} to {}, but the delay explains at most {bound}",
                    link.to, link.from
                );
                let late = self.late.entry(link.clone()).or_default();
                *late = (late.0 + 1, text);
            }
        }
        let least = |link: &LinkId| {
            self.delays
                .iter()
                .find(|delay| delay.link == *link)
                .map(|delay| delay.min)
        };
        let result = conclusive_delays(
            now.iter()
                .filter_map(|evidence| Some((evidence, least(&evidence.link)?))),
        );
        match result {
            Err(observed) => {
                (self.slow, self.times) = (0, Vec::new());
                self.too_fast += 1;
                return Err(ProbeFailure {
                    mismatches: self.too_fast,
                    ..ProbeFailure::from(observed)
                });
            }
            Ok(more) => {
                self.too_fast = 0;
                self.slow += usize::from(!more.is_empty());
                self.times.extend(more);
            }
        }
        if self.slow < enough {
            return Err(ProbeFailure::inconclusive(format!(
                "the host is too busy: the baseline was under a quarter of the delay in only {} of {enough} attempts",
                self.slow
            )));
        }
        let late = || self.late.iter().filter(|(link, _)| !self.within_bound.contains(*link));
        let Some((_, (_, observed))) = late().next() else {
            return Ok(());
        };
        let attempts = late().map(|(_, (attempts, _))| *attempts).max().unwrap_or(0);
        Err(ProbeFailure {
            observed: observed.clone(),
            mismatches: if attempts < MIN_SLOW_ATTEMPTS { 0 } else { attempts },
            collateral: endpoints_by_count(late().map(|(link, _)| link)),
        })
    }

    /// Summarizes the measurements. The caller closes the parenthesis.
    fn summary(&mut self) -> String {
        self.times.sort_unstable();
        let median = self.times.get(self.times.len() / 2).copied().unwrap_or_default();
        format!(
            "first byte after {median} (median of {} connections in {} attempts",
            self.times.len(),
            self.slow
        )
    }
}

/// Checks that no bytes were transferred between two probes of the same links.
fn check_no_traffic(before: &[LinkEvidence], now: &[LinkEvidence]) -> Result<(), String> {
    for (before, now) in before.iter().zip(now) {
        let (from, to) = (&now.link.to, &now.link.from);
        if let Some(time) = now.first_byte {
            return Err(format!(
                "a new connection delivered a byte from {from} to {to} after {time}"
            ));
        }
        check_counters(&before.open, &now.open)
            .map_err(|bytes| format!("{bytes} from {from} to {to} on an open connection"))?;
        check_counters(&before.accepted, &now.accepted)
            .map_err(|bytes| format!("{bytes} from {to} to {from} on an open connection"))?;
    }
    Ok(())
}

/// Checks that no connection, identified by its port, has received more bytes. Passes if either side is unknown.
fn check_counters(before: &Option<BTreeMap<u16, u64>>, now: &Option<BTreeMap<u16, u64>>) -> Result<(), String> {
    let (Some(before), Some(now)) = (before, now) else {
        return Ok(());
    };
    for (port, bytes) in now {
        let more = bytes - before.get(port).copied().unwrap_or(0).min(*bytes);
        if more > 0 {
            return Err(format!("{more} bytes moved"));
        }
    }
    Ok(())
}

/// Samples at most [`MAX_LINKS`] links at a fixed stride, starting with the first.
fn sample_links<T: Clone>(links: &[T]) -> Vec<T> {
    sample_evenly(links, MAX_LINKS)
}

/// Samples at most `most` items at a fixed stride.
fn sample_evenly<T: Clone>(all: &[T], most: usize) -> Vec<T> {
    let stride = all.len().div_ceil(most).max(1);
    all.iter().step_by(stride).cloned().collect()
}

fn pids(state: &NodeState) -> String {
    let pids: BTreeSet<_> = state.components.iter().filter_map(|component| component.pid).collect();
    if pids.is_empty() {
        // For attached pods, the cluster reports no PIDs.
        let names = state.components.iter().map(|component| component.name.as_str());
        return names.collect::<Vec<_>>().join(", ");
    }
    let text: Vec<_> = pids.iter().map(u32::to_string).collect();
    format!("pid {}", text.join(", "))
}

#[cfg(test)]
mod tests {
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
            check_stress("a", &evidence, requested)
        };
        let good = StressUsage {
            full: 0,
            busy: 2,
            used: Ms(390),
            took: Ms(300),
            memory: 5 << 20,
        };
        assert_eq!(
            check(Some(good)).unwrap(),
            "2 threads used 1.3 CPUs and 5 MiB allocated in core of a"
        );
        assert_eq!(check(None).unwrap_err().observed, "no stressor is running in core of a");
        let idle = check(Some(StressUsage { busy: 1, ..good })).unwrap_err();
        assert_eq!(idle.observed, "1 of 2 threads are runnable in core of a");
        let starved = check(Some(StressUsage { used: Ms(0), ..good })).unwrap_err();
        assert!(
            starved.observed.contains("no CPU time for 300ms") && starved.mismatches == 0,
            "{starved:?}"
        );
        let small = check(Some(StressUsage {
            memory: 2 << 20,
            ..good
        }));
        assert_eq!(small.unwrap_err().observed, "2 MiB of 3 MiB allocated in core of a");
    }

    #[test]
    fn a_short_delay_needs_more_attempts() {
        let attempts = [0, 40, 100, 300, 1000, 60_000].map(|longest| delay_attempts(Ms(longest)));
        assert_eq!(attempts, [5, 5, 5, 3, 3, 3]);
    }

    fn link_evidence(first_byte: u64, baseline: u64) -> LinkEvidence {
        LinkEvidence {
            link: LinkId {
                from: "a".to_owned(),
                to: "b".to_owned(),
                port: "p2p".to_owned(),
            },
            first_byte: Some(Ms(first_byte)),
            baseline: Some(Ms(baseline)),
            open: None,
            accepted: None,
        }
    }

    #[test]
    fn bytes_at_either_end_disprove_a_cut() {
        let attempt = |open: u64, accepted: u64| LinkEvidence {
            first_byte: None,
            open: Some(BTreeMap::from([(1, open)])),
            accepted: Some(BTreeMap::from([(2, accepted)])),
            ..link_evidence(0, 0)
        };
        let before = [attempt(5, 7)];
        assert_eq!(check_no_traffic(&before, &[attempt(5, 7)]), Ok(()));
        assert_eq!(
            check_no_traffic(&before, &[attempt(4, 7)]),
            Ok(()),
            "a new connection on the same port"
        );
        let result = |open, accepted| check_no_traffic(&before, &[attempt(open, accepted)]).unwrap_err();
        assert_eq!(result(6, 7), "1 bytes moved from b to a on an open connection");
        assert_eq!(result(5, 10), "3 bytes moved from a to b on an open connection");
    }

    #[test]
    fn a_busy_host_is_not_a_remaining_delay() {
        assert!(is_caused_by_link(&link_evidence(90, 2)));
        assert!(!is_caused_by_link(&link_evidence(90, 45)));
    }

    #[test]
    fn a_busy_host_is_not_a_delay() {
        let result = |all: &[LinkEvidence]| conclusive_delays(all.iter().map(|one| (one, Ms(40))));
        assert_eq!(
            result(&[link_evidence(41, 1), link_evidence(90, 9)]),
            Ok(vec![Ms(41), Ms(90)])
        );
        // A slow baseline makes the sample inconclusive.
        assert_eq!(
            result(&[link_evidence(41, 10), link_evidence(300, 250)]),
            Ok(Vec::new())
        );
        let unknown = LinkEvidence {
            baseline: None,
            ..link_evidence(41, 0)
        };
        assert_eq!(result(&[unknown]), Ok(Vec::new()));
        // A sample that is too fast disproves the delay, however busy the host is.
        assert_eq!(
            result(&[link_evidence(90, 1), link_evidence(39, 200)]).unwrap_err(),
            "39ms from b to a, less than 40ms"
        );
    }

    fn link(from: &str, to: &str) -> LinkId {
        LinkId {
            from: from.to_owned(),
            to: to.to_owned(),
            port: "p2p".to_owned(),
        }
    }

    /// Feeds attempts for one link with a 100 ms delay each way and one without, and returns the last result.
    fn track_attempts(attempts: &[(u64, u64, u64)]) -> Result<(), ProbeFailure> {
        let delay = DelayedLink {
            link: link("a", "b"),
            min: Ms(100),
            max: Ms(100),
        };
        let mut tracker = DelayTracker::new(vec![delay], vec![link("b", "c")], |_| false);
        let mut last = Err(ProbeFailure::inconclusive(""));
        for &(slow, spared, baseline) in attempts {
            let of = |link: LinkId, time| LinkEvidence {
                link,
                ..link_evidence(time, baseline)
            };
            last = tracker.add_attempt(&[of(link("a", "b"), slow), of(link("b", "c"), spared)], 3);
        }
        last
    }

    #[test]
    fn a_delay_must_match_the_request() {
        assert_eq!(track_attempts(&[(205, 1, 1); 3]), Ok(()));
        assert_eq!(
            track_attempts(&[(205, 1, 1); 2]).unwrap_err().mismatches,
            0,
            "not enough yet"
        );
        let weak = track_attempts(&[(205, 1, 1), (205, 1, 1), (80, 1, 1), (80, 1, 1)]).unwrap_err();
        assert_eq!((weak.mismatches, weak.state()), (2, Some(FaultState::NoEffect)));
        // Every attempt shows twice the delay, or a delay on an unaffected link.
        for attempts in [[(410, 1, 1); 4], [(205, 205, 1); 4]] {
            assert_eq!(track_attempts(&attempts[..3]).unwrap_err().state(), None);
            let strong = track_attempts(&attempts).unwrap_err();
            assert_eq!(strong.state(), Some(FaultState::ExceededScope), "{strong:?}");
            assert!(strong.collateral.contains(&"b".to_owned()), "{strong:?}");
            // One attempt within bounds is enough to pass.
            let once = [&attempts[..], &[(205, 1, 1)]].concat();
            assert_eq!(track_attempts(&once), Ok(()));
        }
        // If the baseline is slow too, the host is the cause.
        assert_eq!(
            track_attempts(&[(205, 1, 1), (205, 1, 1), (205, 1, 1), (900, 900, 500)]),
            Ok(())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_inconclusive_attempt_is_not_a_mismatch() {
        let result = async |attempts: &[Option<bool>]| {
            let mut attempts = attempts.iter().copied();
            let attempt = || {
                let attempt = attempts.next().unwrap_or(None);
                async move {
                    match attempt {
                        Some(true) => Ok(()),
                        Some(false) => Err(ProbeFailure::from("mismatch".to_owned())),
                        None => Err(ProbeFailure::inconclusive("inconclusive")),
                    }
                }
            };
            poll_probe(Ms(2 * POLL_INTERVAL.0), attempt)
                .await
                .map_err(|failure| failure.mismatches)
        };
        assert_eq!(result(&[Some(false), Some(false), Some(true)]).await, Ok(()));
        assert_eq!(result(&[Some(false); 3]).await, Err(3));
        // An inconclusive attempt resets the mismatch count.
        assert_eq!(
            result(&[Some(false), None, Some(false), Some(false), Some(false)]).await,
            Err(3)
        );
        assert_eq!(result(&[Some(false), Some(false), None]).await, Err(0));
        assert_eq!(ProbeFailure::inconclusive("").state(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_inconclusive_attempt_is_retried() {
        let result = async |slow: usize| {
            let mut attempts = 0;
            let attempt = || {
                attempts += 1;
                let observed = attempts > slow;
                async move {
                    if observed {
                        return Ok(());
                    }
                    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
                    Err(ProbeFailure::inconclusive("no answer within 5s"))
                }
            };
            poll_probe(Ms::secs(5), attempt)
                .await
                .map_err(|failure| failure.observed)
        };
        assert_eq!(result(2).await, Ok(()));
        assert_eq!(result(9).await, Err("no answer within 5s (after 5s)".to_owned()));
    }

    #[test]
    fn old_and_new_rules_are_allowed_during_an_update() {
        let shape = |loss| PacketShape {
            from: "a".to_owned(),
            to: "b".to_owned(),
            loss,
            rate: None,
        };
        let pair = |from: &str, to: &str| ExpectedFlow {
            from: from.to_owned(),
            to: to.to_owned(),
            loss: 0.3,
            rate: None,
        };
        let range = |states: &[Vec<PacketShape>], pair: &ExpectedFlow| flow_range(states, pair).loss;
        let rules = ActiveRules::default();
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.0, 0.0));
        rules.begin_update(vec![shape(0.3)]);
        rules.commit_update();
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.3, 0.3));
        let before = rules.candidates();
        rules.begin_update(vec![shape(0.5)]);
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.3, 0.5));
        rules.commit_update();
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.5, 0.5));
        rules.begin_update(Vec::new());
        rules.commit_update();
        assert_eq!(
            range(&[before.clone(), rules.candidates()].concat(), &pair("a", "b")),
            (0.0, 0.3)
        );
        assert_eq!(range(&before, &pair("b", "a")), (0.0, 0.0));
    }

    #[test]
    fn a_rate_limit_is_distinguished_from_none_and_from_a_busy_host() {
        let rate = 1_000_000;
        let burst = flood(rate);
        let whole = u64::from(burst.size + DATAGRAM_HEADERS);
        let observed = |received: u64, counted: u64| PacketEvidence {
            from: "a".to_owned(),
            to: "b".to_owned(),
            sent: burst.count,
            received: u32::try_from(received / whole).unwrap(),
            took: FLOOD_TIME,
            counted: Ms(counted),
        };
        let range = FlowRange {
            rate: (Some(rate), Some(rate)),
            ..FlowRange::default()
        };
        let result = |received, counted| check_rate(&observed(received, counted), burst, &range);
        let good = result(125_000, 1100).unwrap();
        assert!((980_000..=1_000_000).contains(&good), "{good}");
        let more = result(u64::from(burst.count) * whole, 1100).unwrap_err();
        assert!(
            more.observed.contains("may pass at 1mbit") && more.mismatches == 1,
            "{more:?}"
        );
        assert!(result(10_000, 1100).unwrap_err().observed.contains("should have"));
        let busy = result(125_000, 8000).unwrap_err();
        assert!(busy.observed.contains("too busy") && busy.mismatches == 0, "{busy:?}");
        // If the limit may have ended meanwhile, there is no upper bound.
        let ending = FlowRange {
            rate: (Some(rate), None),
            ..range
        };
        check_rate(&observed(300_000, 1100), burst, &ending).unwrap();
        let lossy = FlowRange {
            loss: (0.0, 0.9),
            ..range
        };
        check_rate(&observed(10_000, 1100), burst, &lossy).unwrap();
    }

    #[test]
    fn a_flood_exceeds_the_rate_and_the_queue() {
        for rate in [100_000, 999_000, 1_000_000, 100_000_000] {
            let ProbeBurst { count, size, .. } = flood(rate);
            let sent = u64::from(count) * u64::from(size + DATAGRAM_HEADERS);
            assert!(sent > 2 * (rate / 8 + rate_queue(rate) * TYPICAL_MTU), "{rate}: {sent}");
            assert!(count > 200, "{rate}: {count}");
        }
    }

    #[test]
    fn the_datagram_count_distinguishes_every_loss_from_none() {
        for percent in 1..=90 {
            let loss = f64::from(percent) / 100.0;
            let count = datagram_count(loss);
            assert!((1000..=4000).contains(&count), "{percent}: {count}");
            assert!(
                loss > tolerance(loss, count),
                "{percent} % of {count} is within the tolerance of no loss"
            );
            assert!(
                tolerance(0.0, count) < loss - tolerance(loss, count),
                "{percent}: no loss could pass for this loss"
            );
        }
        assert_eq!((datagram_count(0.0), datagram_count(1.0)), (1000, 1000));
        assert!(tolerance(1.0, 1000) < 0.002);
    }
}
