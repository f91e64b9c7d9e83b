//! Probes: whether a fault has its effect, seen from outside the injector.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use trialnet_chain::Knocks;
use trialnet_chain::rpc::Rpc;
use trialnet_model::error::Trouble;
use trialnet_model::link::{
    DATAGRAM_HEADERS, FULL_PACKET, LinkEvidence, LinkId, LinkLook, PROBER, PacketEvidence, PacketShape, Volley,
    rate_burst, rate_queue,
};
use trialnet_model::process::{ComponentState, Incarnation, NodeState, RunState, StressEvidence, Stressed};
use trialnet_model::record::{FaultState, Silence};
use trialnet_model::volume::{VolumeEvidence, Writable};
use trialnet_model::{Ms, NodeName, Stress, bits, mebibytes};

use super::lock;
use crate::backend::{MACHINE_MISMATCH, NodeOps};

/// How often a condition is looked at.
const EVERY: Ms = Ms(20);
/// How long a new connection over a link has to bring its first byte.
const FIRST_BYTE: Ms = Ms(250);
/// The same where it has to bring one and did not at first: a proxy may wait for a processor, while over a cut link none comes however long one waits.
const LATE_BYTE: Ms = Ms(1000);
/// How long a node's RPC is silent before a probe takes it for silent.
const RPC: Ms = Ms(400);
/// How long it has to answer, or to refuse, where that is waited for: a connection through a cluster's API server may be slow to open.
const PATIENT: Ms = Ms(2000);
/// In how many looks in a row at links that are delayed all have to be slow. The connections of one look tell no more than one of them: a
/// proxy that waits for a processor holds them all. So long, all in all, no machine holds it look after look, and lets nodes and prober go on.
const SLOW: Ms = Ms(500);
/// And in how many at least, and at most.
const LOOKS: (usize, usize) = (3, 5);
/// How many times as long a connection over a link may take as one past it, on a busy machine and without a delay: each waits for a
/// processor whenever a process has its turn, and over a link these are the proxy (the connection, what comes back), the node and the
/// prober, past it the node and the prober.
const TURNS: u64 = 4;
/// A shorter delay cannot be told from none.
const SHORT: Ms = Ms(10);
/// What a connection may take beside half as much again as its delay explains, and in how many looks at least it has to have been slower than that, and
/// never quicker, until the delay counts as stronger than asked.
const UNEXPLAINED: Ms = Ms(50);
const TOO_SLOW: u32 = 4;
/// After so many there is nothing to wait for.
const CERTAINLY: u32 = 25;
/// At most this many links are probed; which ones is a fixed stride through all of them.
const MOST_LINKS: usize = 48;

/// How many datagrams are sent over a pair of nodes at least, and at most.
const DATAGRAMS: (u32, u32) = (1000, 4000);
/// How many at a glance.
const GLANCE: u32 = 200;
/// At most so many pairs of nodes are sent over.
const MOST_PAIRS: usize = 24;
/// Over which time datagrams are sent that could not be counted when they came faster.
const SLOWER: Ms = Ms(2000);
/// At most so many where a rate is looked for, which takes many and larger datagrams.
const MOST_BOUND: usize = 4;
/// Over which time these are sent, and how many times as much as may pass.
const FLOOD: Ms = Ms(1000);
const OVER: u64 = 6;

/// How many datagrams a look takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Samples {
    /// As many as the claim needs.
    Claim,
    /// Few: what cannot be told with them is not looked at.
    Glance,
}

/// So many looks have to have seen that something is not so.
const ENOUGH: u32 = 3;

/// What a probe looked for was not seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Miss {
    /// What it saw last, in words.
    pub(super) seen: String,
    /// In how many looks in a row it saw that it is not so. None: nobody could look, which says nothing of what was looked for.
    pub(super) looks: u32,
    /// Whom a fault strikes that it does not name, the one that is struck most first. Nobody: it has not the effect that was asked.
    pub(super) besides: Vec<NodeName>,
}

impl Miss {
    /// Nobody could look, or what was seen can have other reasons.
    pub(super) fn blind(seen: impl Into<String>) -> Self {
        Self {
            looks: 0,
            ..Self::from(seen.into())
        }
    }

    /// The evidence is conclusive without further probes.
    pub(super) fn certain(seen: String) -> Self {
        Self {
            looks: ENOUGH,
            ..Self::from(seen)
        }
    }

    /// What this makes of a fault; `None`: nothing is known of it.
    pub(super) fn state(&self) -> Option<FaultState> {
        match (self.looks, self.besides.is_empty()) {
            (0, _) => None,
            (_, true) => Some(FaultState::NoEffect),
            (_, false) => Some(FaultState::Stronger),
        }
    }
}

/// It was looked once, and seen that it is not so.
impl From<String> for Miss {
    fn from(seen: String) -> Self {
        Self {
            seen,
            looks: 1,
            besides: Vec::new(),
        }
    }
}

impl From<Trouble> for Miss {
    fn from(trouble: Trouble) -> Self {
        Self::blind(trouble.to_string())
    }
}

/// A link that is delayed, and by how much each way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Delayed {
    pub(super) link: LinkId,
    pub(super) least: Ms,
    pub(super) most: Ms,
}

/// What has to become of the packets from one node to another.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Pair {
    pub(super) from: NodeName,
    pub(super) to: NodeName,
    /// What share is lost, from 0 to 1.
    pub(super) loss: f64,
    /// Bits a second that pass at most.
    pub(super) rate: Option<u64>,
}

/// What becomes of packets at this moment, for looks during which that may change. Copies are the same.
#[derive(Clone, Debug, Default)]
pub(super) struct Force(Arc<Mutex<Vec<Vec<PacketShape>>>>);

impl Force {
    /// This is about to be so; until it has arrived, either may be.
    pub(super) fn coming(&self, shapes: Vec<PacketShape>) {
        lock(&self.0).push(shapes);
    }

    /// What came last is so.
    pub(super) fn arrived(&self) {
        let mut all = lock(&self.0);
        let before = all.len().saturating_sub(1);
        all.drain(..before);
    }

    /// All that may be so.
    fn now(&self) -> Vec<Vec<PacketShape>> {
        lock(&self.0).clone()
    }
}

/// What may have become of the packets from one node to the other: the least and the greatest share that is lost, the least and the greatest rate
/// (`None`: there was none).
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Range {
    loss: (f64, f64),
    rate: (Option<u64>, Option<u64>),
}

fn range<'a>(states: impl IntoIterator<Item = &'a Vec<PacketShape>>, Pair { from, to, .. }: &Pair) -> Range {
    let of = |shapes: &Vec<PacketShape>| {
        let shape = shapes.iter().find(|shape| (&shape.from, &shape.to) == (from, to));
        let (loss, rate) = shape.map_or((0.0, None), |shape| (shape.loss, shape.rate));
        Range {
            loss: (loss, loss),
            rate: (rate, rate),
        }
    };
    // No bound is more than any.
    let most = |rate: &Option<u64>| rate.unwrap_or(u64::MAX);
    let all = states.into_iter().map(of);
    all.reduce(|one, other| Range {
        loss: (one.loss.0.min(other.loss.0), one.loss.1.max(other.loss.1)),
        rate: (
            std::cmp::min_by_key(one.rate.0, other.rate.0, most),
            std::cmp::max_by_key(one.rate.1, other.rate.1, most),
        ),
    })
    .unwrap_or_default()
}

/// How far the share that is seen lost may be from the one that is asked. Of n packets, each lost with the probability p, the share that is lost
/// has the standard deviation √(p(1−p)/n); it is further off than 4.5 of these once in 150,000 looks. One packet more is granted for what the
/// machines themselves lose.
fn tolerance(loss: f64, count: u32) -> f64 {
    let count = f64::from(count);
    4.5 * (loss * (1.0 - loss) / count).sqrt() + 1.0 / count
}

/// How many packets tell a loss from none: with n = 40/p the tolerance is 0.74 p and less.
fn datagrams(loss: f64) -> u32 {
    let wanted = (DATAGRAMS.0..=DATAGRAMS.1).find(|count| f64::from(*count) * loss >= 40.0);
    if loss > 0.0 {
        wanted.unwrap_or(DATAGRAMS.1)
    } else {
        DATAGRAMS.0
    }
}

/// Datagrams that are several times as much as may pass at this rate, waits in the queue or passes at once. None is so large that it is sent in parts.
fn flood(rate: u64) -> Volley {
    let size = if rate < 1_000_000 { 300 } else { 1200 };
    let passes = rate_burst(rate) + rate_queue(rate) * FULL_PACKET + rate / 8 * FLOOD.0 / 1000;
    let count = OVER * passes / u64::from(size + DATAGRAM_HEADERS);
    Volley {
        count: u32::try_from(count).unwrap_or(u32::MAX),
        size,
        spread: Some(FLOOD),
    }
}

/// The bits a second that arrived.
///
/// # Errors
/// It was more than may be, or less than an eighth; or too little was sent in the time that it took, which tells nothing.
fn rate_seen(evidence: &PacketEvidence, volley: Volley, may: &Range) -> Result<u64, Miss> {
    let PacketEvidence { from, to, .. } = evidence;
    let bytes = |count: u32| u64::from(count) * u64::from(volley.size + DATAGRAM_HEADERS);
    let (sent, received) = (bytes(evidence.sent), bytes(evidence.received));
    let passed = received * 8 * 1000 / evidence.took.0.max(1);
    if let Some(most) = may.rate.1 {
        // Until they were counted more came.
        let passes = rate_burst(most) + most / 8 * evidence.counted.0 / 1000;
        if sent * 2 < passes * 3 {
            return Err(Miss::blind(format!(
                "no more than {sent} bytes left from {from} to {to} in {}, of which {passes} may pass: this machine is too busy",
                evidence.counted
            )));
        }
        if received * 10 > passes * 11 {
            return Err(format!(
                "{received} of {sent} bytes from {from} to {to} arrived within {}, of which {passes} may pass at {}",
                evidence.counted,
                bits(most)
            )
            .into());
        }
    }
    let least = may
        .rate
        .0
        .map_or(sent, |rate| sent.min(rate / 8 * evidence.took.0 / 1000));
    // As long as other packets are lost as well, nothing is said of how few may pass.
    if may.loss.1 == 0.0 && received * 8 < least {
        return Err(format!(
            "{received} of {sent} bytes from {from} to {to} arrived within {}, at least {} should have",
            evidence.counted,
            least / 8
        )
        .into());
    }
    Ok(passed)
}

/// The bits a second that arrived.
///
/// # Errors
/// It was no more than could have at this rate; or the machine took so long that there was nothing left to send.
fn more_than(was: u64, evidence: &PacketEvidence, volley: Volley) -> Result<u64, Miss> {
    let PacketEvidence { from, to, .. } = evidence;
    let bytes = |count: u32| u64::from(count) * u64::from(volley.size + DATAGRAM_HEADERS);
    let (sent, received) = (bytes(evidence.sent), bytes(evidence.received));
    let passes = rate_burst(was) + was / 8 * evidence.counted.0 / 1000;
    if received * 10 > passes * 11 {
        return Ok(received * 8 * 1000 / evidence.counted.0.max(1));
    }
    let seen = format!(
        "{received} of {sent} bytes from {from} to {to} arrived within {}, of which {passes} may have passed at {}",
        evidence.counted,
        bits(was)
    );
    Err(if sent * 2 < passes * 3 {
        Miss::blind(format!("{seen}: this machine is too busy"))
    } else {
        seen.into()
    })
}

/// Looks again and again until `look` gives `Ok`, at most for `limit`.
///
/// # Errors
/// What `look` saw last when the limit ran out.
pub async fn until<T, Look, Looking>(limit: Ms, mut look: Look) -> Result<T, String>
where
    Look: FnMut() -> Looking,
    Looking: Future<Output = Result<T, String>>,
{
    let looking = || {
        let looking = look();
        async move { looking.await.map_err(Miss::from) }
    };
    looked(limit, looking).await.map_err(|miss| miss.seen)
}

/// The same, where a look that could not be taken is told from one that saw that it is not so. What such looks took does not count, up to twice the
/// limit: who waited for a busy machine has seen nothing yet. Nor is one look believed because the machine stood still after it: it takes
/// [`ENOUGH`], unless they take three times the limit.
async fn looked<T, Look, Looking>(limit: Ms, mut look: Look) -> Result<T, Miss>
where
    Look: FnMut() -> Looking,
    Looking: Future<Output = Result<T, Miss>>,
{
    let begun = Instant::now();
    let mut blind = std::time::Duration::ZERO;
    let mut looks: u32 = 0;
    loop {
        let look_begun = Instant::now();
        let miss = match look().await {
            Ok(value) => return Ok(value),
            Err(miss) => miss,
        };
        if miss.looks == 0 {
            looks = 0;
            blind += look_begun.elapsed();
        } else {
            looks = looks.saturating_add(miss.looks);
        }
        let deadline = begun + limit.duration() + blind.min(2 * limit.duration());
        let told = looks == 0 || looks >= ENOUGH || begun.elapsed() >= 3 * limit.duration();
        if told && Instant::now() + EVERY.duration() > deadline {
            let seen = format!("{} (after {limit})", miss.seen);
            return Err(Miss { seen, looks, ..miss });
        }
        tokio::time::sleep(EVERY.duration()).await;
    }
}

/// Why a node that was replaced is not there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Away {
    /// Its process has ended by itself.
    Ended(String),
    /// It did not answer in time.
    Silent(String),
}

/// Probes the nodes and links of a run.
#[derive(Clone)]
pub(super) struct Prober {
    pub(super) ops: std::sync::Arc<dyn NodeOps>,
    pub(super) rpc: BTreeMap<NodeName, Rpc>,
    /// What has to be said to nodes before they answer.
    pub(super) knocks: Knocks,
}

impl Prober {
    /// The processes of a node are gone and nobody listens at its RPC port; or the process of one component is gone.
    pub(super) async fn gone(&self, node: &str, component: Option<&str>, limit: Ms) -> Result<String, Miss> {
        looked(limit, || async {
            let mut state = self.ops.state(node).await?;
            only(&mut state, node, component)?;
            if let Some(alive) = state
                .components
                .iter()
                .find(|component| component.run != RunState::Gone)
            {
                return Err(format!("{} of {node} is still there, pid {:?}", alive.name, alive.pid).into());
            }
            if let Some(component) = component {
                return Ok(format!("{component} of {node} ({}) gone", pids(&state)));
            }
            match self.answers(node, PATIENT).await {
                Err((Silence::Refused, _)) => Ok(format!("{} gone, RPC port closed", pids(&state))),
                // A busy machine, or a way that is broken.
                Err((_, seen)) => Err(Miss::blind(format!("its RPC port is not closed: {seen}"))),
                Ok(()) => Err("its RPC still answers".to_owned().into()),
            }
        })
        .await
    }

    /// The platform has ended what it was asked to end, since `before`: of a removal the pod is another one or gone, else each component
    /// (or the one that is named) is in another container, or gone.
    pub(super) async fn replaced(
        &self,
        node: &str,
        before: &NodeState,
        how: (bool, Option<&str>),
        limit: Ms,
    ) -> Result<String, Miss> {
        let (removed, component) = how;
        looked(limit, || async {
            let mut state = self.ops.state(node).await?;
            only(&mut state, node, component)?;
            let mut seen = Vec::new();
            for now in &state.components {
                let Some(old) = before.components.iter().find(|old| old.name == now.name) else {
                    continue;
                };
                match another(old, now, removed) {
                    Some(evidence) if !seen.contains(&evidence) => seen.push(evidence),
                    Some(_) => {}
                    None => return Err(format!("{} of {node} is still {}", now.name, incarnation(now)).into()),
                }
            }
            match seen.as_slice() {
                [] => Err(Miss::blind(format!("nothing is known of the containers of {node}"))),
                _ => Ok(format!("{node}: {}", seen.join(", "))),
            }
        })
        .await
    }

    /// The machines that a fault has struck are as it says.
    pub(super) async fn machines(&self, fault: &str, limit: Ms) -> Result<String, Miss> {
        looked(limit, || async {
            let seen = self.ops.struck_machines(fault).await;
            seen.map_err(|trouble| {
                if MACHINE_MISMATCH.contains(&trouble.code.as_str()) {
                    trouble.to_string().into()
                } else {
                    trouble.into()
                }
            })
        })
        .await
    }

    /// A node does not answer, whatever the reason.
    pub(super) async fn silent(&self, node: &str, limit: Ms) -> Result<String, Miss> {
        looked(limit, || async {
            match self.answers(node, RPC).await {
                Err((_, seen)) => Ok(format!("{node} is silent: {seen}")),
                Ok(()) => Err(format!("{node} still answers").into()),
            }
        })
        .await
    }

    /// The processes of a node are halted and its RPC is silent.
    pub(super) async fn paused(&self, node: &str, limit: Ms) -> Result<String, Miss> {
        looked(limit, || async {
            let state = self.ops.state(node).await?;
            if let Some(other) = state
                .components
                .iter()
                .find(|component| component.run != RunState::Paused)
            {
                return Err(format!("{} of {node} is {:?}", other.name, other.run).into());
            }
            match self.answers(node, RPC).await {
                Err((Silence::Timeout, _)) => Ok(format!("{} halted, RPC silent for {RPC}", pids(&state))),
                // It was halted before it listened.
                Err((Silence::Refused, _)) => Ok(format!("{} halted, nobody listens at its RPC", pids(&state))),
                Err((_, seen)) => Err(Miss::blind(format!("its RPC is not just silent: {seen}"))),
                Ok(()) => Err("its RPC still answers".to_owned().into()),
            }
        })
        .await
    }

    /// So much is used beside each program of a node for a fault. Taking memory or room is work, for which a container may have little of a
    /// processor: `limit` begins anew for as long as more of what was asked is taken within it.
    pub(super) async fn stressed(&self, node: &str, fault: &str, asked: Stress, limit: Ms) -> Result<String, Miss> {
        let (most, more) = (Mutex::new(None), AtomicBool::new(false));
        loop {
            let looking = looked(limit, || async {
                let seen = self.ops.stressed(node, fault).await?;
                let (now, mut most) = (taken(&seen, asked), lock(&most));
                more.fetch_or(most.is_some_and(|most| now > most), Ordering::Relaxed);
                *most = Some(now).max(*most);
                let words = seen.iter().map(|evidence| stress_seen(node, evidence, asked));
                Ok(words.collect::<Result<Vec<_>, _>>()?.join(", "))
            });
            let seen = looking.await;
            if seen.is_ok() || !more.swap(false, Ordering::Relaxed) {
                return seen;
            }
        }
    }

    /// Nobody can write to the volume of a node (or, not `locked`, everybody can): its mount says so, and a file cannot be made.
    pub(super) async fn locked(&self, node: &str, locked: bool, limit: Ms) -> Result<String, Miss> {
        looked(limit, || async {
            let seen = self.ops.volume(node).await?;
            let words = seen.iter().map(|VolumeEvidence { component, seen }| match seen {
                Writable {
                    read_only: true,
                    refused: Some(why),
                } if locked => Ok(format!(
                    "read-only mount, no file can be made ({why}) beside {component} of {node}"
                )),
                Writable {
                    read_only: false,
                    refused: None,
                } if !locked => Ok(format!("a file can be made beside {component} of {node}")),
                Writable { read_only, refused } => Err(format!(
                    "the volume beside {component} of {node} is mounted {}, and {}",
                    if *read_only { "read-only" } else { "writable" },
                    refused.as_deref().unwrap_or("a file can be made"),
                )),
            });
            Ok(words.collect::<Result<Vec<_>, _>>()?.join(", "))
        })
        .await
    }

    /// Nothing is used beside the programs of a node for a fault.
    pub(super) async fn relieved(&self, node: &str, fault: &str, limit: Ms) -> Result<String, Miss> {
        looked(limit, || async {
            let seen = self.ops.stressed(node, fault).await?;
            match seen.iter().find(|evidence| evidence.seen.is_some()) {
                Some(StressEvidence { component, .. }) => {
                    Err(format!("what uses its resources is still beside {component} of {node}").into())
                }
                None => Ok(String::new()),
            }
        })
        .await
    }

    /// No process of a node is halted.
    pub(super) async fn awake(&self, node: &str, limit: Ms) -> Result<String, Miss> {
        looked(limit, || async {
            let state = self.ops.state(node).await?;
            match (state.components.iter()).find(|component| component.run == RunState::Paused) {
                Some(halted) => Err(format!("{} of {node} is still halted, pid {:?}", halted.name, halted.pid).into()),
                None => Ok(format!("{} not halted", pids(&state))),
            }
        })
        .await
    }

    /// A node runs and answers over RPC, in a later generation than `after` where that is given.
    pub(super) async fn answering(&self, node: &str, after: Option<u32>, limit: Ms) -> Result<String, String> {
        until(limit, || async {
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
            self.answers(node, PATIENT).await.map_err(describe_rpc_failure)?;
            Ok(format!("{} runs, RPC answers", pids(&state)))
        })
        .await
    }

    /// A node runs in a later generation than `before` and answers over RPC: the evidence, and what it calls itself.
    pub(super) async fn risen(&self, node: &str, before: &NodeState, limit: Ms) -> Result<(String, String), Away> {
        let Some(rpc) = self.rpc.get(node) else {
            return Err(Away::Silent(format!("{node} has no RPC address")));
        };
        let older = |component: &ComponentState| {
            let old = before.components.iter().find(|old| old.name == component.name);
            old.is_some_and(|old| component.generation <= old.generation)
        };
        let seen = until(limit, || async {
            let state = self.state(node).await?;
            if let Some(old) = state.components.iter().find(|component| older(component)) {
                return Err(format!("{} of {node} is still generation {}", old.name, old.generation));
            }
            // It was started, so nothing but itself can have ended it.
            if let Some(ended) = (state.components.iter()).find(|component| component.run == RunState::Gone) {
                return Ok(Err(format!("{} of {node} ended by itself", ended.name)));
            }
            match rpc.anew(PATIENT).status().await {
                Ok(status) => Ok(Ok((format!("{} runs, RPC answers", pids(&state)), status.version))),
                Err(error) => Err(describe_rpc_failure(error.silence())),
            }
        });
        match seen.await {
            Ok(seen) => seen.map_err(Away::Ended),
            Err(seen) => Err(Away::Silent(seen)),
        }
    }

    /// The platform has brought back the component of a node that was struck. What ended with it left its container, which is all that the platform sees, to the
    /// supervisor: `raise` is to have it started.
    pub(super) async fn returned(&self, node: &str, limit: Ms, raise: impl Fn(&str)) -> Result<String, String> {
        until(limit, || async {
            let state = self.state(node).await?;
            if let Some(down) = (state.components.iter()).find(|component| component.run == RunState::Gone) {
                raise(node);
                return Err(format!("{} of {node} is down", down.name));
            }
            self.answers(node, PATIENT).await.map_err(describe_rpc_failure)?;
            Ok(format!("{} runs, RPC answers", pids(&state)))
        })
        .await
    }

    /// The highest generation of a node's components.
    pub(super) async fn generation(&self, node: &str) -> Result<u32, String> {
        let state = self.state(node).await?;
        Ok(state
            .components
            .iter()
            .map(|component| component.generation)
            .max()
            .unwrap_or(0))
    }

    /// No byte passes over `cut`, on new and on open connections, while every link of `open` brings bytes.
    pub(super) async fn cut(&self, cut: &[LinkId], open: &[LinkId], limit: Ms) -> Result<String, Miss> {
        let (cut, open) = (strided(cut), strided(open));
        let before = Mutex::new(None);
        // Bytes that were under way when the cut came may still arrive, so more looks are given until the limit.
        let now = looked(limit, || async {
            let known = lock(&before).take();
            let earlier = match known {
                Some(earlier) => earlier,
                None => self.links(&cut).await?,
            };
            let now = self.links(&cut).await?;
            match still(&earlier, &now) {
                Ok(()) => Ok(now),
                Err(seen) => {
                    *lock(&before) = Some(now);
                    Err(Miss::from(seen))
                }
            }
        })
        .await?;
        let connections: usize = now.iter().map(|link| link.open.as_ref().map_or(0, BTreeMap::len)).sum();
        let (others, but) = match self.carrying(&open, &BTreeMap::new(), limit).await {
            Ok(others) => others,
            Err(miss) if miss.looks == 0 => (0, format!("; of {} nobody can tell: {}", open.len(), miss.seen)),
            Err(miss) => {
                let seen = format!("more was cut than asked: {}", miss.seen);
                return Err(Miss { seen, ..miss });
            }
        };
        Ok(format!(
            "no byte on {} new and {connections} open connections in {FIRST_BYTE}; {others} other links carry bytes{but}",
            now.len(),
        ))
    }

    /// A new connection over each link brings bytes. Where a node does not answer past its link either, that is no matter of the link, as long as
    /// there are others.
    pub(super) async fn open(&self, links: &[LinkId], limit: Ms) -> Result<String, Miss> {
        self.quick(&links.iter().map(|link| (link.clone(), Ms(0))).collect(), limit)
            .await
    }

    /// The same, over each link the first byte sooner than its time, unless that is less than [`SHORT`].
    pub(super) async fn quick(&self, below: &BTreeMap<LinkId, Ms>, limit: Ms) -> Result<String, Miss> {
        let links: Vec<LinkId> = below.keys().cloned().collect();
        let (links, but) = self.carrying(&links, below, limit).await?;
        Ok(format!("bytes on {links} new connections{but}"))
    }

    /// The same: over how many links they came, and what else is to be said.
    async fn carrying(
        &self,
        links: &[LinkId],
        below: &BTreeMap<LinkId, Ms>,
        limit: Ms,
    ) -> Result<(usize, String), Miss> {
        let links = strided(links);
        let missing = Mutex::new(links.clone());
        // A busy machine gets more time; but a link that is slow to the end was not seen to be healed.
        let late = Mutex::new(false);
        let patience = Mutex::new(FIRST_BYTE);
        let opened = looked(limit, || async {
            let asked = lock(&missing).clone();
            let look = LinkLook {
                past: true,
                ..self.look(&asked, std::mem::replace(&mut lock(&patience), LATE_BYTE))
            };
            let slow = |evidence: &LinkEvidence| match (evidence.first_byte, below.get(&evidence.link).copied()) {
                (None, _) => true,
                (Some(time), Some(below)) => time >= below && below >= SHORT,
                (Some(_), None) => false,
            };
            let seen = self.ops.probe_links(&asked, look).await?;
            let left: Vec<LinkEvidence> = seen.into_iter().filter(slow).collect();
            *lock(&missing) = left.iter().map(|evidence| evidence.link.clone()).collect();
            *lock(&late) = left.iter().any(|evidence| evidence.first_byte.is_some());
            let of_links = || left.iter().filter(|evidence| is_the_links(evidence));
            let words = |LinkEvidence { link, first_byte, .. }: &LinkEvidence| match first_byte {
                None => format!("no byte from {} to {}", link.to, link.from),
                Some(time) => format!("still {time} from {} to {}", link.to, link.from),
            };
            match (of_links().next(), left.first()) {
                (_, None) => Ok(()),
                (Some(first), _) => Err(Miss {
                    besides: ends(of_links().map(|evidence| &evidence.link)),
                    ..Miss::from(words(first))
                }),
                (None, Some(first)) => Err(Miss::blind(format!(
                    "{}, and little better past the link",
                    words(first)
                ))),
            }
        });
        let opened = opened.await;
        let silent = lock(&missing).len();
        match opened {
            Ok(()) => Ok((links.len(), String::new())),
            Err(miss) if miss.looks > 0 || silent == links.len() || *lock(&late) => Err(miss),
            Err(miss) => Ok((
                links.len() - silent,
                format!("; of {silent} nobody can tell: {}", miss.seen),
            )),
        }
    }

    /// A devnode misbehaves: from the height on that its order names, and visibly where that can be seen from outside at once.
    pub(super) async fn misbehaving(&self, node: &str, how: &str, limit: Ms) -> Result<String, Miss> {
        let (word, height) = match how.split_once('@') {
            Some((word, height)) => (word, height.parse::<u64>().unwrap_or(0)),
            None => (how, 0),
        };
        // The others say how high the chain is: the node itself may lie.
        let begun = until(limit, || async {
            let mut highest = 0;
            for (name, rpc) in &self.rpc {
                if name != node
                    && let Ok(Ok(status)) = tokio::time::timeout(RPC.duration(), rpc.status()).await
                {
                    highest = highest.max(status.height);
                }
            }
            if highest >= height {
                Ok(highest)
            } else {
                Err(format!("the chain is at {highest}, it begins at {height}"))
            }
        })
        .await?;
        match word {
            "crash" => self.gone(node, None, Ms::secs(10)).await,
            "hang" => {
                looked(Ms::secs(10), || async {
                    match self.answers(node, RPC).await {
                        Err((Silence::Timeout, seen)) => Ok(format!("at height {begun}: {seen}")),
                        Err((_, seen)) => Err(Miss::blind(seen)),
                        Ok(()) => Err("its RPC still answers".to_owned().into()),
                    }
                })
                .await
            }
            // What it says and leaves unsaid is for the judge to find; that it took the order is all that a probe can add.
            _ => Ok(format!("{node} took the order {how}, the chain is at {begun}")),
        }
    }

    /// The first byte of a new connection takes as long as it has to over each delayed link, and over the `spared` ones it is quick.
    ///
    /// A busy machine makes connections slow as well, so only those count beside which the same connection past the links was quick; and that one is
    /// slower than asked is believed only when it was so in every look. A single one that is too quick begins the count anew. At a glance only that counts.
    pub(super) async fn slow(
        &self,
        delays: &[Delayed],
        spared: &[LinkId],
        samples: Samples,
        limit: Ms,
    ) -> Result<String, Miss> {
        let pace = Pace::new(strided(delays), strided(spared), |link| {
            self.knocks.contains_key(&link.to)
        });
        let Some((shortest, longest, most)) = pace.range() else {
            return Ok("there is no link to look at".to_owned());
        };
        let glance = samples == Samples::Glance;
        let enough = if glance { 1 } else { looks_at(longest) };
        // There and back, where the node has to be told something first.
        let patience = Ms(2 * most.0) + Ms::secs(1);
        let limit = limit + Ms(most.0 * enough as u64);
        let pace = Mutex::new(pace);
        let paced = looked(limit, || async {
            let links = lock(&pace).links();
            let look = LinkLook {
                past: true,
                ..self.look(&links, patience)
            };
            let now = match self.ops.probe_links(&links, look).await {
                Err(_) if glance => return Ok(Ok(())),
                now => now?,
            };
            match lock(&pace).take(&now, enough) {
                Ok(()) => Ok(Ok(())),
                // Whatever a busy machine does, it makes nothing quicker.
                Err(miss) if glance && (miss.looks == 0 || !miss.besides.is_empty()) => Ok(Ok(())),
                Err(miss) if miss.looks >= CERTAINLY && !miss.besides.is_empty() => Ok(Err(miss)),
                Err(miss) => Err(miss),
            }
        });
        let paced = paced.await;
        let mut pace = lock(&pace);
        match paced {
            Ok(Err(miss)) => Err(miss),
            Err(miss) if miss.looks > 0 || pace.slow < enough => Err(miss),
            Ok(Ok(())) | Err(_) => Ok(format!("{}; {shortest} to {most} asked)", pace.words())),
        }
    }

    /// What arrives of packets that are sent from node to node, each with what may have become of them.
    async fn sent(
        &self,
        pairs: &[&Pair],
        volley: Volley,
        force: &Force,
    ) -> Result<Vec<(Range, PacketEvidence)>, Trouble> {
        let names: Vec<_> = pairs.iter().map(|pair| (pair.from.clone(), pair.to.clone())).collect();
        let mut states = force.now();
        let seen = self.ops.probe_packets(&names, volley).await;
        states.extend(force.now());
        let ranges = pairs.iter().map(|pair| range(&states, pair));
        Ok(ranges.zip(seen?).collect())
    }

    /// The share of datagrams that is lost from node to node is what it has to be, in each direction by itself.
    /// Meanwhile other faults may begin and end: what was in force before and after counts.
    pub(super) async fn lost(
        &self,
        pairs: &[Pair],
        force: &Force,
        samples: Samples,
        limit: Ms,
    ) -> Result<String, Miss> {
        let count = match samples {
            Samples::Claim => (pairs.iter())
                .map(|pair| datagrams(pair.loss))
                .max()
                .unwrap_or_default(),
            Samples::Glance => GLANCE,
        };
        let told =
            |pair: &&Pair| samples == Samples::Claim || pair.loss == 0.0 || pair.loss > tolerance(pair.loss, count);
        // What a fault does comes first, what it leaves alone after it.
        let told = |pair: &&Pair| pair.rate.is_none() && told(pair);
        let (hit, spared): (Vec<&Pair>, Vec<&Pair>) = pairs.iter().filter(told).partition(|pair| pair.loss > 0.0);
        let chosen = [strided_to(&hit, MOST_PAIRS / 2), strided_to(&spared, MOST_PAIRS / 2)].concat();
        if chosen.is_empty() {
            return Ok("no packets to look for".to_owned());
        }
        let slower = AtomicBool::new(false);
        looked(limit, || async {
            let volley = Volley {
                count,
                size: 0,
                spread: slower.load(Ordering::Relaxed).then_some(SLOWER),
            };
            let seen = self.sent(&chosen, volley, force).await.inspect_err(|trouble| {
                if trouble.code == PROBER {
                    slower.store(true, Ordering::Relaxed);
                }
            })?;
            let mut lost = BTreeMap::<String, Vec<f64>>::new();
            for (pair, (range, evidence)) in chosen.iter().zip(&seen) {
                let share = 1.0 - f64::from(evidence.received) / f64::from(evidence.sent.max(1));
                let Range {
                    loss: (least, most),
                    rate: (bound, _),
                } = *range;
                // What passes at a rate is not told from what is lost by the way.
                if bound.is_some() {
                    continue;
                }
                let asked = if least < most {
                    format!("{:.1} to {:.1}", least * 100.0, most * 100.0)
                } else {
                    format!("{:.1}", most * 100.0)
                };
                let (below, above) = (tolerance(least, evidence.sent), tolerance(most, evidence.sent));
                if share < least - below || share > most + above {
                    return Err(format!(
                        "{:.1} % of {} packets from {} to {} were lost, {asked} % (± {:.1}) were asked",
                        share * 100.0,
                        evidence.sent,
                        pair.from,
                        pair.to,
                        below.max(above) * 100.0,
                    )
                    .into());
                }
                lost.entry(asked).or_default().push(share);
            }
            let words = lost.iter().map(|(asked, shares)| {
                let mean = shares.iter().sum::<f64>() / f64::from(u32::try_from(shares.len()).unwrap_or(u32::MAX));
                let directions = if shares.len() == 1 { "direction" } else { "directions" };
                format!(
                    "{:.1} % lost in {} {directions} ({asked} % asked)",
                    mean * 100.0,
                    shares.len()
                )
            });
            let words: Vec<_> = words.collect();
            Ok(format!("of {count} packets each: {}", words.join(", ")))
        })
        .await
    }

    /// Of what is sent from node to node where the rate is bound, no more arrives than may, and no less than an eighth of that: the chain has its share too.
    /// Meanwhile other faults may begin and end: what was in force before and after counts.
    pub(super) async fn bound(&self, pairs: &[Pair], force: &Force, limit: Ms) -> Result<String, Miss> {
        let hit: Vec<&Pair> = pairs.iter().filter(|pair| pair.rate.is_some()).collect();
        let chosen = strided_to(&hit, MOST_BOUND);
        let Some(rate) = chosen.iter().filter_map(|pair| pair.rate).max() else {
            return Ok(String::new());
        };
        let volley = flood(rate);
        looked(limit, || async {
            let mut passed = Vec::new();
            for (range, evidence) in &self.sent(&chosen, volley, force).await? {
                passed.push(rate_seen(evidence, volley, range)?);
            }
            Ok(format!(
                "{}; {} asked, up to {OVER} times as much sent)",
                median_words(passed, chosen.len()),
                bits(rate)
            ))
        })
        .await
    }

    /// More arrives than could have under a rate that was bound before, where none is any more; under another rate, as much as that says.
    pub(super) async fn freed(&self, pairs: &[Pair], was: u64, force: &Force, limit: Ms) -> Result<String, Miss> {
        let still = self.bound(pairs, force, limit).await?;
        let free: Vec<&Pair> = pairs
            .iter()
            .filter(|pair| pair.rate.is_none() && pair.loss <= 0.0)
            .collect();
        let chosen = strided_to(&free, MOST_BOUND);
        if chosen.is_empty() {
            return Ok(still);
        }
        let volley = flood(was);
        let freed = looked(limit, || async {
            let mut passed = Vec::new();
            for (range, evidence) in &self.sent(&chosen, volley, force).await? {
                // Another fault may have bound it meanwhile, or lose what would pass.
                if range.rate.0.is_none() && range.loss.1 <= 0.0 {
                    passed.push(more_than(was, evidence, volley)?);
                }
            }
            Ok(format!("{}; {} before)", median_words(passed, chosen.len()), bits(was)))
        });
        let freed = freed.await?;
        Ok(if still.is_empty() {
            freed
        } else {
            format!("{still}; {freed}")
        })
    }

    async fn links(&self, links: &[LinkId]) -> Result<Vec<LinkEvidence>, Trouble> {
        self.ops.probe_links(links, self.look(links, FIRST_BYTE)).await
    }

    fn look(&self, links: &[LinkId], limit: Ms) -> LinkLook {
        let known = links.iter().filter_map(|link| self.knocks.get_key_value(&link.to));
        LinkLook {
            limit,
            past: false,
            knocks: known.map(|(node, knock)| (node.clone(), knock.clone())).collect(),
        }
    }

    /// What the platform says of a node's processes.
    pub(super) async fn state(&self, node: &str) -> Result<NodeState, String> {
        self.ops.state(node).await.map_err(|trouble| trouble.to_string())
    }

    /// Whether a node answers over a new connection.
    async fn answers(&self, node: &str, patience: Ms) -> Result<(), (Silence, String)> {
        let Some(rpc) = self.rpc.get(node) else {
            return Err((Silence::Garbage, format!("{node} has no RPC address")));
        };
        // Where a way leads to the node, the client knows whether that was open.
        let answer = rpc.anew(patience).status().await;
        answer.map(drop).map_err(|error| error.silence())
    }
}

/// Describes a failed status request, distinguishing an invalid response from no response.
fn describe_rpc_failure((cause, detail): (Silence, String)) -> String {
    match cause {
        Silence::Garbage => format!("its RPC response is invalid: {detail}"),
        _ => format!("its RPC does not answer: {detail}"),
    }
}

/// The median of what passed in so many directions, in words; the bracket is open for what it is compared with.
fn median_words(mut passed: Vec<u64>, directions: usize) -> String {
    passed.sort_unstable();
    let median = passed.get(passed.len() / 2).copied().unwrap_or_default();
    let word = if directions == 1 { "direction" } else { "directions" };
    format!("{} passed (median of {directions} {word}", bits(median))
}

/// Leaves only the component that is meant.
fn only(state: &mut NodeState, node: &str, component: Option<&str>) -> Result<(), String> {
    let Some(name) = component else { return Ok(()) };
    state.components.retain(|component| component.name == name);
    if state.components.is_empty() {
        return Err(format!("{node} has no component {name}"));
    }
    Ok(())
}

/// How far a stress has come: a step for each mebibyte and each percent of a volume, up to what was asked.
fn taken(seen: &[StressEvidence], asked: Stress) -> u64 {
    let percent = asked.fill.map_or(0, |fill| fill.percent);
    let steps = |seen: Stressed| (seen.memory.min(asked.memory) >> 20) + u64::from(seen.full.min(percent));
    seen.iter().filter_map(|evidence| evidence.seen).map(steps).sum()
}

/// What is used beside a program, in words.
///
/// # Errors
/// It is less than what was asked, or that cannot be told.
fn stress_seen(node: &str, StressEvidence { component, seen }: &StressEvidence, asked: Stress) -> Result<String, Miss> {
    let beside = format!("beside {component} of {node}");
    let Some(seen) = seen else {
        return Err(format!("nothing runs {beside}").into());
    };
    let Stressed {
        busy,
        used,
        took,
        memory,
        full,
    } = *seen;
    if busy < asked.cpu {
        return Err(format!("{busy} of {} threads want a processor {beside}", asked.cpu).into());
    }
    if asked.cpu > 0 && used == Ms(0) {
        return Err(Miss::blind(format!(
            "{busy} threads had no processor for {took} {beside}"
        )));
    }
    // The kernel counts each processor's part only now and then.
    if memory + (512 << 10) < asked.memory {
        return Err(format!("{} of {} are held {beside}", mebibytes(memory), mebibytes(asked.memory)).into());
    }
    if let Some(fill) = asked.fill
        && full < fill.percent
    {
        return Err(format!("the volume is {full} % full {beside}, {} % asked", fill.percent).into());
    }
    let tenths = used.0 * 10 / took.0.max(1);
    let threads = (asked.cpu > 0).then(|| format!("{busy} threads had {}.{} processors", tenths / 10, tenths % 10));
    let held = (asked.memory > 0).then(|| format!("{} are held", mebibytes(memory)));
    let filled = asked.fill.map(|_| format!("the volume is {full} % full"));
    let words: Vec<_> = threads.into_iter().chain(held).chain(filled).collect();
    Ok(format!("{} {beside}", words.join(" and ")))
}

/// Evidence that a component is not where it was.
fn another(old: &ComponentState, now: &ComponentState, removed: bool) -> Option<String> {
    match (&old.place, &now.place) {
        (Some(old), Some(now)) if old.pod_uid != now.pod_uid => {
            Some(format!("pod {} instead of {}", now.pod_uid, old.pod_uid))
        }
        (Some(old), None) => Some(format!("pod {} is gone", old.pod_uid)),
        _ if removed => None,
        (Some(old), Some(now)) if old.container_id != now.container_id || old.restarts < now.restarts => {
            Some(format!("{} started again (restart {})", container(now), now.restarts))
        }
        _ if now.run == RunState::Gone => Some(format!("{} gone", now.name)),
        _ => None,
    }
}

fn container(place: &Incarnation) -> String {
    let id = place.container_id.rsplit('/').next().unwrap_or_default();
    format!("container {}", id.get(..12).unwrap_or(id))
}

/// Where a component is, in words.
fn incarnation(component: &ComponentState) -> String {
    match &component.place {
        None => "in no pod".to_owned(),
        Some(place) => format!(
            "in pod {}, {}, {} restarts",
            place.pod_uid,
            container(place),
            place.restarts
        ),
    }
}

/// How many looks a delay needs of which the longest is this one.
fn looks_at(longest: Ms) -> usize {
    let looks = usize::try_from(SLOW.0 / longest.0.max(1)).unwrap_or(LOOKS.1);
    looks.clamp(LOOKS.0, LOOKS.1)
}

/// The times of the connections that tell whether their link is delayed, each given with the time that it takes at least.
///
/// # Errors
/// A connection was quicker than that.
fn delayed<'a>(now: impl Iterator<Item = (&'a LinkEvidence, Ms)>) -> Result<Vec<Ms>, String> {
    let mut times = Vec::new();
    for (evidence, least) in now {
        let (from, to) = (&evidence.link.to, &evidence.link.from);
        let tells = least < SHORT || evidence.past.is_some_and(|past| past.0 * TURNS < least.0);
        match evidence.first_byte {
            Some(time) if time < least => return Err(format!("{time} from {from} to {to}, less than {least}")),
            Some(time) if tells => times.push(time),
            Some(_) | None => {}
        }
    }
    Ok(times)
}

/// Whether it is the link's doing that a byte came late or not at all: past the link one came, and far sooner. Else it may be the node's, or a busy machine's.
fn is_the_links(LinkEvidence { first_byte, past, .. }: &LinkEvidence) -> bool {
    past.is_some_and(|past| first_byte.is_none_or(|time| past.0 * TURNS < time.0))
}

/// The nodes at the ends of links, the one with the most of them first.
fn ends<'a>(links: impl Iterator<Item = &'a LinkId>) -> Vec<NodeName> {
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

/// What looks at links have told so far of how slow they are.
struct Pace {
    delays: Vec<Delayed>,
    /// How long the first byte may take over each link: over the delayed ones as long as their delays explain, over others less than these take.
    bounds: BTreeMap<LinkId, Ms>,
    /// Links over which it came in that time.
    fits: BTreeSet<LinkId>,
    /// Links over which it did not, although a connection past the link was quick: how often, and the last time in words.
    late: BTreeMap<LinkId, (u32, String)>,
    /// In how many looks a connection was slow although one past its link was quick, and how long these took.
    slow: usize,
    times: Vec<Ms>,
    /// In how many looks in a row one was too quick.
    quick: u32,
}

impl Pace {
    fn new(delays: Vec<Delayed>, spared: Vec<LinkId>, speaks_second: impl Fn(&LinkId) -> bool) -> Self {
        let explained = |delay: &Delayed| {
            // There and back; and there once more with what the node wants to hear first.
            let ways = if speaks_second(&delay.link) { 3 } else { 2 };
            (delay.link.clone(), Ms(delay.most.0 * ways * 3 / 2) + UNEXPLAINED)
        };
        let least = delays.iter().map(|delay| delay.least).min().unwrap_or_default();
        let quick = |link| (link, least.max(Ms(2 * SHORT.0)));
        let bounds = spared.into_iter().map(quick).chain(delays.iter().map(explained));
        Self {
            bounds: bounds.collect(),
            delays,
            fits: BTreeSet::new(),
            late: BTreeMap::new(),
            slow: 0,
            times: Vec::new(),
            quick: 0,
        }
    }

    /// The least and the greatest delay, and the longest way there and back; `None`: there is none.
    fn range(&self) -> Option<(Ms, Ms, Ms)> {
        let least = || self.delays.iter().map(|delay| delay.least);
        let most = self.delays.iter().map(|delay| delay.most).max()?;
        Some((least().min()?, least().max()?, Ms(most.0 * 2)))
    }

    /// What is to be looked at: the delayed links, and the others until they have shown that they are quick.
    fn links(&self) -> Vec<LinkId> {
        let delayed = self.delays.iter().map(|delay| &delay.link);
        let delayed: BTreeSet<&LinkId> = delayed.collect();
        let all = self.bounds.keys();
        let left = all.filter(|link| delayed.contains(link) || !self.fits.contains(*link));
        left.cloned().collect()
    }

    /// Takes a look in.
    ///
    /// # Errors
    /// It does not show the delays yet, or shows something else.
    fn take(&mut self, now: &[LinkEvidence], enough: usize) -> Result<(), Miss> {
        for LinkEvidence {
            link, first_byte, past, ..
        } in now
        {
            let Some(&bound) = self.bounds.get(link) else { continue };
            if first_byte.is_some_and(|time| time <= bound) {
                self.fits.insert(link.clone());
            } else if past.is_some_and(|past| past.0 * TURNS < bound.0) {
                let time = first_byte.map_or_else(|| "no byte".to_owned(), |time| time.to_string());
                let words = format!(
                    "{time} from {} to {}, no more than {bound} is explained",
                    link.to, link.from
                );
                let late = self.late.entry(link.clone()).or_default();
                *late = (late.0 + 1, words);
            }
        }
        let least = |link: &LinkId| {
            self.delays
                .iter()
                .find(|delay| delay.link == *link)
                .map(|delay| delay.least)
        };
        let told = delayed(
            now.iter()
                .filter_map(|evidence| Some((evidence, least(&evidence.link)?))),
        );
        match told {
            Err(seen) => {
                (self.slow, self.times) = (0, Vec::new());
                self.quick += 1;
                return Err(Miss {
                    looks: self.quick,
                    ..Miss::from(seen)
                });
            }
            Ok(more) => {
                self.quick = 0;
                self.slow += usize::from(!more.is_empty());
                self.times.extend(more);
            }
        }
        if self.slow < enough {
            return Err(Miss::blind(format!(
                "a busy machine: only in {} of {enough} looks a connection past a link took less than a quarter of its delay",
                self.slow
            )));
        }
        let late = || self.late.iter().filter(|(link, _)| !self.fits.contains(*link));
        let Some((_, (_, seen))) = late().next() else {
            return Ok(());
        };
        let looks = late().map(|(_, (looks, _))| *looks).max().unwrap_or(0);
        Err(Miss {
            seen: seen.clone(),
            looks: if looks < TOO_SLOW { 0 } else { looks },
            besides: ends(late().map(|(link, _)| link)),
        })
    }

    /// What was seen, in words that go on.
    fn words(&mut self) -> String {
        self.times.sort_unstable();
        let median = self.times.get(self.times.len() / 2).copied().unwrap_or_default();
        format!(
            "first byte after {median} (median of {} connections in {} looks",
            self.times.len(),
            self.slow
        )
    }
}

/// Whether nothing moved between two looks at the same links.
fn still(before: &[LinkEvidence], now: &[LinkEvidence]) -> Result<(), String> {
    for (before, now) in before.iter().zip(now) {
        let (from, to) = (&now.link.to, &now.link.from);
        if let Some(time) = now.first_byte {
            return Err(format!(
                "a new connection brought a byte from {from} to {to} after {time}"
            ));
        }
        moved(&before.open, &now.open).map_err(|bytes| format!("{bytes} from {from} to {to} on an open connection"))?;
        moved(&before.accepted, &now.accepted)
            .map_err(|bytes| format!("{bytes} from {to} to {from} on an open connection"))?;
    }
    Ok(())
}

/// Whether any open connection has received more than before, by what tells them apart; where either is not known, none has.
fn moved(before: &Option<BTreeMap<u16, u64>>, now: &Option<BTreeMap<u16, u64>>) -> Result<(), String> {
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

/// A bounded choice of links that always holds the first and reaches every part of the list.
fn strided<T: Clone>(links: &[T]) -> Vec<T> {
    strided_to(links, MOST_LINKS)
}

/// The same of anything, at most so many.
fn strided_to<T: Clone>(all: &[T], most: usize) -> Vec<T> {
    let stride = all.len().div_ceil(most).max(1);
    all.iter().step_by(stride).cloned().collect()
}

fn pids(state: &NodeState) -> String {
    let pids: BTreeSet<_> = state.components.iter().filter_map(|component| component.pid).collect();
    if pids.is_empty() {
        // Of found nodes the cluster says only that they run.
        let names = state.components.iter().map(|component| component.name.as_str());
        return names.collect::<Vec<_>>().join(", ");
    }
    let words: Vec<_> = pids.iter().map(u32::to_string).collect();
    format!("pid {}", words.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_is_at_least_what_is_asked() {
        let told = |seen| {
            let evidence = StressEvidence {
                component: "core".to_owned(),
                seen,
            };
            let asked = Stress {
                fill: None,
                drops: false,
                cpu: 2,
                memory: 3 << 20,
            };
            stress_seen("a", &evidence, asked)
        };
        let good = Stressed {
            full: 0,
            busy: 2,
            used: Ms(390),
            took: Ms(300),
            memory: 5 << 20,
        };
        assert_eq!(
            told(Some(good)).unwrap(),
            "2 threads had 1.3 processors and 5 MiB are held beside core of a"
        );
        assert_eq!(told(None).unwrap_err().seen, "nothing runs beside core of a");
        let idle = told(Some(Stressed { busy: 1, ..good })).unwrap_err();
        assert_eq!(idle.seen, "1 of 2 threads want a processor beside core of a");
        let starved = told(Some(Stressed { used: Ms(0), ..good })).unwrap_err();
        assert!(
            starved.seen.contains("no processor for 300ms") && starved.looks == 0,
            "{starved:?}"
        );
        let small = told(Some(Stressed {
            memory: 2 << 20,
            ..good
        }));
        assert_eq!(small.unwrap_err().seen, "2 MiB of 3 MiB are held beside core of a");
    }

    #[test]
    fn a_short_delay_needs_more_looks() {
        let looks = [0, 40, 100, 300, 1000, 60_000].map(|longest| looks_at(Ms(longest)));
        assert_eq!(looks, [5, 5, 5, 3, 3, 3]);
    }

    fn seen(first_byte: u64, past: u64) -> LinkEvidence {
        LinkEvidence {
            link: LinkId {
                from: "a".to_owned(),
                to: "b".to_owned(),
                port: "p2p".to_owned(),
            },
            first_byte: Some(Ms(first_byte)),
            past: Some(Ms(past)),
            open: None,
            accepted: None,
        }
    }

    #[test]
    fn bytes_at_either_end_are_no_cut() {
        let look = |open: u64, accepted: u64| LinkEvidence {
            first_byte: None,
            open: Some(BTreeMap::from([(1, open)])),
            accepted: Some(BTreeMap::from([(2, accepted)])),
            ..seen(0, 0)
        };
        let before = [look(5, 7)];
        assert_eq!(still(&before, &[look(5, 7)]), Ok(()));
        assert_eq!(still(&before, &[look(4, 7)]), Ok(()), "another one at the same port");
        let told = |open, accepted| still(&before, &[look(open, accepted)]).unwrap_err();
        assert_eq!(told(6, 7), "1 bytes moved from b to a on an open connection");
        assert_eq!(told(5, 10), "3 bytes moved from a to b on an open connection");
    }

    #[test]
    fn a_busy_machine_is_no_delay_that_has_stayed() {
        assert!(is_the_links(&seen(90, 2)));
        assert!(!is_the_links(&seen(90, 45)));
    }

    #[test]
    fn a_busy_machine_is_not_a_delay() {
        let told = |all: &[LinkEvidence]| delayed(all.iter().map(|one| (one, Ms(40))));
        assert_eq!(told(&[seen(41, 1), seen(90, 9)]), Ok(vec![Ms(41), Ms(90)]));
        // Slow past the link as well: it says nothing, neither way.
        assert_eq!(told(&[seen(41, 10), seen(300, 250)]), Ok(Vec::new()));
        let unknown = LinkEvidence {
            past: None,
            ..seen(41, 0)
        };
        assert_eq!(told(&[unknown]), Ok(Vec::new()));
        // One that is too quick refutes the delay, however busy the machine is.
        assert_eq!(
            told(&[seen(90, 1), seen(39, 200)]).unwrap_err(),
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

    /// Looks at one link that is delayed by 100 ms each way and one that is not, until there are enough: the last result.
    fn paced(looks: &[(u64, u64, u64)]) -> Result<(), Miss> {
        let delay = Delayed {
            link: link("a", "b"),
            least: Ms(100),
            most: Ms(100),
        };
        let mut pace = Pace::new(vec![delay], vec![link("b", "c")], |_| false);
        let mut last = Err(Miss::blind(""));
        for &(slow, spared, past) in looks {
            let of = |link: LinkId, time| LinkEvidence {
                link,
                ..seen(time, past)
            };
            last = pace.take(&[of(link("a", "b"), slow), of(link("b", "c"), spared)], 3);
        }
        last
    }

    #[test]
    fn a_delay_is_neither_weaker_nor_stronger_than_asked() {
        assert_eq!(paced(&[(205, 1, 1); 3]), Ok(()));
        assert_eq!(paced(&[(205, 1, 1); 2]).unwrap_err().looks, 0, "not enough yet");
        let weak = paced(&[(205, 1, 1), (205, 1, 1), (80, 1, 1), (80, 1, 1)]).unwrap_err();
        assert_eq!((weak.looks, weak.state()), (2, Some(FaultState::NoEffect)));
        // Twice as much, or links are slow that it leaves alone: in all looks.
        for looks in [[(410, 1, 1); 4], [(205, 205, 1); 4]] {
            assert_eq!(paced(&looks[..3]).unwrap_err().state(), None);
            let strong = paced(&looks).unwrap_err();
            assert_eq!(strong.state(), Some(FaultState::Stronger), "{strong:?}");
            assert!(strong.besides.contains(&"b".to_owned()), "{strong:?}");
            // One look in which they are not is enough.
            let once = [&looks[..], &[(205, 1, 1)]].concat();
            assert_eq!(paced(&once), Ok(()));
        }
        // Where connections past the links are slow too, it is the machine.
        assert_eq!(paced(&[(205, 1, 1), (205, 1, 1), (205, 1, 1), (900, 900, 500)]), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_look_that_nobody_could_take_says_nothing() {
        let told = async |looks: &[Option<bool>]| {
            let mut looks = looks.iter().copied();
            let look = || {
                let look = looks.next().unwrap_or(None);
                async move {
                    match look {
                        Some(true) => Ok(()),
                        Some(false) => Err(Miss::from("it is not so".to_owned())),
                        None => Err(Miss::blind("nobody could look")),
                    }
                }
            };
            looked(Ms(2 * EVERY.0), look).await.map_err(|miss| miss.looks)
        };
        assert_eq!(told(&[Some(false), Some(false), Some(true)]).await, Ok(()));
        assert_eq!(told(&[Some(false); 3]).await, Err(3));
        // One that was not so, after which nobody could look for long, shows too little.
        assert_eq!(
            told(&[Some(false), None, Some(false), Some(false), Some(false)]).await,
            Err(3)
        );
        assert_eq!(told(&[Some(false), Some(false), None]).await, Err(0));
        assert_eq!(Miss::blind("").state(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_look_that_took_all_the_time_and_saw_nothing_is_taken_again() {
        let told = async |slow: usize| {
            let mut looks = 0;
            let look = || {
                looks += 1;
                let seen = looks > slow;
                async move {
                    if seen {
                        return Ok(());
                    }
                    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
                    Err(Miss::blind("no answer within 5s"))
                }
            };
            looked(Ms::secs(5), look).await.map_err(|miss| miss.seen)
        };
        assert_eq!(told(2).await, Ok(()));
        assert_eq!(told(9).await, Err("no answer within 5s (after 5s)".to_owned()));
    }

    #[test]
    fn while_something_changes_both_may_be_so() {
        let shape = |loss| PacketShape {
            from: "a".to_owned(),
            to: "b".to_owned(),
            loss,
            rate: None,
        };
        let pair = |from: &str, to: &str| Pair {
            from: from.to_owned(),
            to: to.to_owned(),
            loss: 0.3,
            rate: None,
        };
        let range = |states: &[Vec<PacketShape>], pair: &Pair| range(states, pair).loss;
        let force = Force::default();
        assert_eq!(range(&force.now(), &pair("a", "b")), (0.0, 0.0));
        force.coming(vec![shape(0.3)]);
        force.arrived();
        assert_eq!(range(&force.now(), &pair("a", "b")), (0.3, 0.3));
        let before = force.now();
        force.coming(vec![shape(0.5)]);
        assert_eq!(range(&force.now(), &pair("a", "b")), (0.3, 0.5));
        force.arrived();
        assert_eq!(range(&force.now(), &pair("a", "b")), (0.5, 0.5));
        force.coming(Vec::new());
        force.arrived();
        assert_eq!(
            range(&[before.clone(), force.now()].concat(), &pair("a", "b")),
            (0.0, 0.3)
        );
        assert_eq!(range(&before, &pair("b", "a")), (0.0, 0.0));
    }

    #[test]
    fn a_rate_is_told_from_none_and_from_a_busy_machine() {
        let rate = 1_000_000;
        let volley = flood(rate);
        let whole = u64::from(volley.size + DATAGRAM_HEADERS);
        let seen = |received: u64, counted: u64| PacketEvidence {
            from: "a".to_owned(),
            to: "b".to_owned(),
            sent: volley.count,
            received: u32::try_from(received / whole).unwrap(),
            took: FLOOD,
            counted: Ms(counted),
        };
        let may = Range {
            rate: (Some(rate), Some(rate)),
            ..Range::default()
        };
        let told = |received, counted| rate_seen(&seen(received, counted), volley, &may);
        let good = told(125_000, 1100).unwrap();
        assert!((980_000..=1_000_000).contains(&good), "{good}");
        let more = told(u64::from(volley.count) * whole, 1100).unwrap_err();
        assert!(more.seen.contains("may pass at 1mbit") && more.looks == 1, "{more:?}");
        assert!(told(10_000, 1100).unwrap_err().seen.contains("should have"));
        let busy = told(125_000, 8000).unwrap_err();
        assert!(busy.seen.contains("too busy") && busy.looks == 0, "{busy:?}");
        // While it may have ended meanwhile, nothing is too much.
        let ending = Range {
            rate: (Some(rate), None),
            ..may
        };
        rate_seen(&seen(300_000, 1100), volley, &ending).unwrap();
        let lossy = Range {
            loss: (0.0, 0.9),
            ..may
        };
        rate_seen(&seen(10_000, 1100), volley, &lossy).unwrap();
    }

    #[test]
    fn a_flood_is_more_than_passes_and_waits() {
        for rate in [100_000, 999_000, 1_000_000, 100_000_000] {
            let Volley { count, size, .. } = flood(rate);
            let sent = u64::from(count) * u64::from(size + DATAGRAM_HEADERS);
            assert!(sent > 2 * (rate / 8 + rate_queue(rate) * FULL_PACKET), "{rate}: {sent}");
            assert!(count > 200, "{rate}: {count}");
        }
    }

    #[test]
    fn enough_packets_tell_every_loss_from_none() {
        for percent in 1..=90 {
            let loss = f64::from(percent) / 100.0;
            let count = datagrams(loss);
            assert!((1000..=4000).contains(&count), "{percent}: {count}");
            assert!(loss > tolerance(loss, count), "{percent} % of {count} might be nothing");
            assert!(
                tolerance(0.0, count) < loss - tolerance(loss, count),
                "{percent}: nothing might be it"
            );
        }
        assert_eq!((datagrams(0.0), datagrams(1.0)), (1000, 1000));
        assert!(tolerance(1.0, 1000) < 0.002);
    }
}
