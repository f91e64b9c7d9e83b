//! The fault controller: one task that injects, verifies and reverts faults.
//!
//! The state of each node and link is a pure function of the set of active faults ([`desired_run_state`], [`shapes`]):
//! a node is down while any fault keeps it down, a link is cut while any fault cuts it, and latencies add up. Overlap,
//! healing and expiry are therefore operations on that set, never an "undo".
//!
//! The task itself never awaits the backend. Jobs apply each change, in order for each node and for the links
//! ([`queue`]).

mod apply;
mod queue;
mod recheck;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use backon::Retryable as _;
use futures::future::{join_all, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::error::InfraError;
use trialnet_model::link::{LinkId, LinkShape, PacketShape, TYPICAL_MTU, rate_queue};
use trialnet_model::process::{NodeState, RunState};
use trialnet_model::record::{FaultState, NodeEvent, Record};
use trialnet_model::spec::NodeSpec;
use trialnet_model::{
    App, BackendKind, DRAIN_TIMEOUT, Fault, FaultDuration, FaultKind, Ms, NodeName, OnRestart, Plan, REMOVAL_TIMEOUT,
    Removal, STOP_GRACE, Start, Stress,
};

use self::apply::DesiredState;
use self::queue::{Queues, Resource, Ticket};
use self::recheck::{Changes, next_check_time};
use self::routes::RouteCheck;
use super::probe::{ActiveRules, DelayedLink, ExpectedFlow, ProbeFailure, Prober, SampleSize, poll_until};
use super::upgrade::{BatchError, NodeUpgrade, replace};
use super::{EngineHandle, internal_error, lock, sleep_until_opt};
use crate::backend::{KubeNodeDisruption, LinkState, NodeOps, ProcessOp};

/// The timeout for verifying a fault's effect, and for verifying reverts that depend only on trialnet (links, paused
/// processes).
pub(super) const VERIFY_TIMEOUT: Ms = Ms::secs(5);
/// The verification timeout for delays, which a busy host can mask for a while.
const DELAY_VERIFY_TIMEOUT: Ms = Ms::secs(10);
/// How long the consensus component has to exit after losing its application.
const CORE_EXIT_TIMEOUT: Ms = Ms::secs(3);
/// The timeout for reverting faults before teardown.
pub(super) const RELEASE_TIMEOUT: Ms = Ms::secs(5);
/// The patterns used to look for leftover files in a wiped volume.
const LEFTOVER_PATTERNS: [&str; 4] = ["*", "*/*", "*/*/*", "*/*/*/*"];
/// The maximum number of attempts of a revert.
const REVERT_ATTEMPTS: u32 = 3;
/// How often to recheck a fault that seems to exceed its scope, if other faults started in the meantime.
const SCOPE_RECHECKS: u32 = 3;
/// The backoff before the second attempt; doubled before the third.
const REVERT_BACKOFF: Ms = Ms(300);
/// Links with more latency than this are skipped when measuring throughput.
const MAX_THROUGHPUT_LATENCY: Ms = Ms(250);

/// A request to the fault controller.
#[derive(Debug)]
pub(super) enum Request {
    /// Inject a fault on resolved targets; reply when its effect is verified.
    Inject(Fault, Vec<NodeName>, oneshot::Sender<Result<(), String>>),
    /// Upgrade the nodes of a batch; reply when they respond or have failed.
    Replace(Fault, Vec<NodeUpgrade>, oneshot::Sender<Result<(), BatchError>>),
    /// End faults; reply when the revert is verified.
    Heal(Vec<String>, oneshot::Sender<Result<(), String>>),
    /// Start nodes, using the given specs for those that have never run; reply when they respond.
    Start(Vec<NodeName>, Vec<NodeSpec>, oneshot::Sender<Result<(), String>>),
    /// Heal all faults, newest first.
    EndAll(oneshot::Sender<Result<(), String>>),
    /// Recheck all active faults; reply when done.
    RecheckAll(oneshot::Sender<Result<(), String>>),
    /// Internal: reply with the check for a fault, given the other active faults.
    GetCheck(String, oneshot::Sender<EffectCheck>),
    /// Clear links and resume nodes without verification, because teardown follows.
    Release(oneshot::Sender<()>),
    /// Reply with the active faults.
    GetState(oneshot::Sender<FaultSet>),
    /// Internal: a fault's effect was verified at this instant, which starts its duration.
    Verified(String, Instant),
    /// Internal: the result of waiting for Kubernetes to restart a fault's targets.
    AutoRestarted(String, Result<String, String>),
    /// Internal: the pod or container of a target was replaced, which ends the fault there.
    Dropped(String, NodeName, String),
    /// Internal: a fault has been dropped everywhere, and its targets are up again.
    FullyDropped(String),
    /// Internal: start the components of a node that are unexpectedly down.
    StartComponents(NodeName),
    /// Internal: these nodes were restarted, so their misbehavior must be set again.
    ReapplyMisbehavior(Vec<NodeName>),
    /// Internal: these faults have had their final check; revert them.
    Revert(Vec<String>, oneshot::Sender<Result<(), String>>),
}

/// A handle to the fault controller.
#[derive(Clone, Debug)]
pub(super) struct FaultsHandle {
    requests: mpsc::UnboundedSender<Request>,
    /// The changes that the controller and its jobs have in progress.
    pub(super) changes: Changes,
}

impl FaultsHandle {
    /// Sends a request and waits for the reply.
    pub(super) async fn request<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, String> {
        let answer = self.send(request).await;
        answer.map_err(|_| "the fault controller has stopped".to_owned())
    }

    /// Sends a request immediately, so that it is handled before any later one, and returns the reply channel.
    pub(super) fn send<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> oneshot::Receiver<T> {
        let (reply, answer) = oneshot::channel();
        // If the controller has stopped, the reply channel is dropped.
        drop(self.requests.send(request(reply)));
        answer
    }
}

/// The fault controller's state, from which another controller can resume. It determines the state of every node and
/// link.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultSet {
    /// The active faults, in injection order.
    pub on: Vec<StoredFault>,
    /// The nodes that have been started, with the network or by a step.
    pub present: BTreeSet<NodeName>,
}

/// An active fault, as stored in a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredFault {
    /// The fault. Its expiry timer does not survive the controller that injected it.
    pub fault: Fault,
    /// Its targets.
    pub targets: Vec<NodeName>,
    /// The targets that a `start` has restarted since.
    pub started: BTreeSet<NodeName>,
}

impl FaultSet {
    /// Returns the state before the first fault.
    #[must_use]
    pub fn initial(plan: &Plan) -> Self {
        let present = (plan.network.nodes.iter())
            .filter(|node| node.start == Start::Auto)
            .map(|node| node.name.clone())
            .collect();
        Self {
            on: Vec::new(),
            present,
        }
    }
}

/// An active fault and the controller's bookkeeping for it.
#[derive(Clone, Debug)]
struct ActiveFault {
    fault: Fault,
    targets: Vec<NodeName>,
    /// Whether Kubernetes restarts the targets automatically.
    auto_restarts: bool,
    /// The targets that a `start` step has restarted since.
    started: BTreeSet<NodeName>,
    /// Whether its effect was verified.
    verified: bool,
    /// Whether other faults have masked its entire effect since it was injected.
    masked: bool,
    ends: Option<Instant>,
    /// The time of the next recheck.
    next_check: Option<Instant>,
    /// The targets for which it ended because their pod or container was replaced.
    dropped: BTreeSet<NodeName>,
    /// The task that watches for such replacements.
    _watching: Option<Arc<AbortOnDropHandle<()>>>,
}

impl ActiveFault {
    fn of(
        plan: &Plan,
        StoredFault {
            fault,
            targets,
            started,
        }: StoredFault,
    ) -> Self {
        Self {
            auto_restarts: plan.auto_restarts(&fault),
            fault,
            targets,
            started,
            verified: false,
            masked: false,
            ends: None,
            next_check: None,
            dropped: BTreeSet::new(),
            _watching: None,
        }
    }

    /// Returns whether `node` is a target for which the fault has not been dropped.
    fn affects(&self, node: &str) -> bool {
        self.targets.iter().any(|target| target == node) && !self.dropped.contains(node)
    }

    /// Returns the evidence to record for its effect.
    fn evidence(&self, observed: String) -> String {
        if self.masked {
            format!("no effect yet: {}", self.mask_reason())
        } else {
            observed
        }
    }

    /// Describes why the fault is masked.
    fn mask_reason(&self) -> String {
        if self.fault.kind.is_link_fault() {
            "none of its links had both ends up".to_owned()
        } else {
            format!("other faults kept {} down or paused", self.targets.join(", "))
        }
    }

    /// Returns the targets for which it has not been dropped.
    fn remaining_targets(&self) -> Vec<NodeName> {
        let kept = self.targets.iter().filter(|node| !self.dropped.contains(*node));
        kept.cloned().collect()
    }

    /// Returns a copy without dropped targets.
    fn with_all_targets(&self) -> Self {
        Self {
            dropped: BTreeSet::new(),
            ..self.clone()
        }
    }

    /// Returns whether its effect is that Kubernetes terminates the existing pods or containers.
    fn replaces_targets(&self) -> bool {
        self.auto_restarts || self.fault.kind == FaultKind::Drain
    }

    fn to_stored(&self) -> StoredFault {
        StoredFault {
            fault: self.fault.clone(),
            targets: self.targets.clone(),
            started: self.started.clone(),
        }
    }
}

/// The desired state of a node under the active faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DesiredRunState {
    /// Not started yet.
    Absent,
    Down,
    Paused,
    /// Possibly down, until Kubernetes restarts it.
    Restarting,
    Running,
}

/// The owner of the active faults.
pub(super) struct FaultController {
    plan: Arc<Plan>,
    ops: NodeOps,
    prober: Prober,
    engine: EngineHandle,
    active: Vec<ActiveFault>,
    /// The packet rules that result from the active faults.
    rules: ActiveRules,
    /// The nodes that have been started, with the network or by a step.
    present: BTreeSet<NodeName>,
    /// Faults that have ended, but that the backend has not reverted yet.
    reverting: Arc<Mutex<Vec<ActiveFault>>>,
    /// Nodes whose `misbehave` fault ended while they were paused. It is cleared when they resume.
    still_misbehaving: BTreeSet<NodeName>,
    queues: Queues,
    /// All slow work: verifying effects and reverts, and stopping or starting nodes.
    jobs: JoinSet<()>,
    changes: Changes,
    /// The channel on which jobs report back.
    requests: mpsc::WeakUnboundedSender<Request>,
}

impl FaultController {
    /// Spawns the controller's task, which ends when all handles are dropped.
    pub(super) fn spawn(plan: Arc<Plan>, prober: Prober, engine: EngineHandle) -> FaultsHandle {
        let held = FaultSet::initial(&plan);
        Self::resume(plan, prober, engine, held)
    }

    /// Spawns a controller that continues from the state of a previous one.
    pub(super) fn resume(plan: Arc<Plan>, prober: Prober, engine: EngineHandle, held: FaultSet) -> FaultsHandle {
        let (requests, mut inbox) = mpsc::unbounded_channel();
        let FaultSet { on, present } = held;
        let known = |held| ActiveFault {
            verified: true,
            ..ActiveFault::of(&plan, held)
        };
        let on = on.into_iter().map(known).collect();
        let ops = prober.ops.clone();
        let (jobs, changes) = (JoinSet::new(), Changes::default());
        let mut controller = Self {
            plan,
            ops,
            prober,
            engine,
            active: on,
            rules: ActiveRules::default(),
            present,
            reverting: Arc::default(),
            still_misbehaving: BTreeSet::new(),
            queues: Queues::default(),
            jobs,
            changes: changes.clone(),
            requests: requests.downgrade(),
        };
        tokio::spawn(async move {
            loop {
                controller.update_masking();
                let next = (controller.active.iter())
                    .flat_map(|active| [active.next_check, active.ends])
                    .flatten()
                    .min();
                tokio::select! {
                    biased;
                    // Timers come first, so that requests cannot delay a fault's expiry.
                    () = sleep_until_opt(next) => controller.handle_timers(),
                    request = inbox.recv() => match request {
                        Some(request) => Box::pin(controller.handle(request)).await,
                        None => return,
                    },
                    Some(done) = controller.jobs.join_next() => {
                        // The requester sees only a closed channel, so record the panic here.
                        if let Err(panic) = done {
                            controller.engine.record(internal_error("the fault controller's jobs do not panic", &panic));
                        }
                    }
                }
            }
        });
        FaultsHandle { requests, changes }
    }

    async fn handle(&mut self, request: Request) {
        match request {
            Request::Inject(fault, targets, reply) => self.inject(fault, targets, reply),
            Request::Replace(fault, moves, reply) => self.replace(fault, moves, reply),
            Request::Heal(ids, reply) => self.heal(ids, reply),
            Request::Start(nodes, new_specs, reply) => self.start(nodes, new_specs, reply),
            Request::GetState(reply) => {
                let on = self.active.iter().map(ActiveFault::to_stored).collect();
                let present = self.present.clone();
                // The requester may have given up.
                drop(reply.send(FaultSet { on, present }));
            }
            Request::EndAll(reply) => {
                let ids = self.active.iter().rev().map(|active| active.fault.id.clone()).collect();
                self.heal(ids, reply);
            }
            Request::Verified(id, since) => {
                if let Some(active) = self.active.iter_mut().find(|active| active.fault.id == id) {
                    active.verified = true;
                    if let FaultDuration::For(duration) = active.fault.duration {
                        active.ends = Some(since + duration.duration());
                    }
                    active.next_check = next_check_time(since, active.ends);
                }
            }
            Request::AutoRestarted(id, observed) => self.finish_auto_restart(&id, observed),
            Request::Dropped(id, node, observed) => self.drop_target(&id, node, observed),
            Request::FullyDropped(id) => {
                if self.active.iter().any(|active| active.fault.id == id) {
                    let (reply, _ignored) = oneshot::channel();
                    self.revert_all(&[id], reply);
                }
            }
            Request::StartComponents(node) => self.start_components(node),
            Request::ReapplyMisbehavior(nodes) => self.reapply_misbehavior(&nodes),
            Request::Revert(ids, reply) => self.revert_all(&ids, reply),
            Request::RecheckAll(reply) => self.recheck_all(reply),
            Request::GetCheck(id, reply) => {
                if let Some(active) = self.active.iter().find(|active| active.fault.id == id) {
                    drop(reply.send(self.effect_check(active)));
                }
            }
            Request::Release(reply) => {
                self.release().await;
                let _ = reply.send(());
            }
        }
    }

    /// Injects a fault, and verifies its effect concurrently with other work.
    fn inject(&mut self, fault: Fault, targets: Vec<NodeName>, reply: Reply) {
        self.engine.record(fault_record(
            &fault.id,
            FaultState::Planned,
            &targets,
            fault.kind.keyword().to_owned(),
        ));
        let held = StoredFault {
            fault,
            targets,
            started: BTreeSet::new(),
        };
        let mut active = ActiveFault::of(&self.plan, held);
        if active.fault.kind == FaultKind::Restart {
            return self.restart(active, reply);
        }
        active._watching =
            (active.fault.on_restart == OnRestart::Drop).then(|| Arc::new(self.watch_replacements(&active)));
        active.masked = self.is_masked(&active);
        let change = self.changes.begin();
        let (changes, mut begun) = (self.changes.clone(), self.changes.begun());
        self.active.push(active.clone());
        let (ticket, desired) = (self.ticket(&active), self.desired());
        let routes = self.route_check(&active);
        let check = self.effect_check(&active);
        // A target that another fault keeps down is paused when that fault restarts it.
        let paused = self.paused_nodes(&active.targets);
        let (engine, prober, requests) = (self.engine.clone(), self.prober.clone(), self.requests.clone());
        let (plan, timeout) = (Arc::clone(&self.plan), self.plan.timeouts.start);
        let is_chaos = self.is_chaos_fault(&active.fault);
        self.jobs.spawn(async move {
            let record =
                |state, detail: String| engine.record(fault_record(&active.fault.id, state, &active.targets, detail));
            // The misbehavior may begin much later.
            let change = Some(change).filter(|_| !matches!(active.fault.kind, FaultKind::Misbehave { .. }));
            let ticket = ticket.wait().await;
            let applied = desired.apply_shared(&active.fault.kind, &active.targets).await;
            // Detecting a replacement requires the earlier state.
            let before = match state_before(&prober, &active).await {
                Ok(before) => before,
                Err(observed) => {
                    return drop(reply.send(Err(record_probe_error(&engine, &active, observed, is_chaos))));
                }
            };
            let observed = match applied {
                Ok(()) => inject_node_fault(&prober, &active, &paused).await,
                Err(error) => Err(error),
            };
            drop(ticket);
            if let Err(error) = observed {
                // The fault may be partly applied, so it stays active and is reverted as usual.
                engine.record(error.clone().into());
                drop(reply.send(Err(error.to_string())));
                return;
            }
            record(FaultState::Injected, String::new());
            // First, because the other probes cannot explain why a node that uses only UDP does not answer them.
            if let Some(routes) = &routes
                && let Err(failure) = routes.wait_for_use(&prober).await
            {
                return drop(reply.send(Err(record_unverified(&engine, &active, failure, is_chaos))));
            }
            let mut effect = match (active.replaces_targets(), check.verify(&prober, None)) {
                (true, check) => match verify_replaced(&prober, &active, &before).await {
                    Ok(replaced) => check.await.map(|observed| join_evidence(replaced, observed)),
                    Err(failure) => Err(failure),
                },
                (false, check) => check.await,
            };
            for _ in 0..SCOPE_RECHECKS {
                // A fault that started in the meantime may explain the effect on non-targets.
                let more = effect.as_ref().is_err_and(|failure| !failure.collateral.is_empty());
                if !more || std::mem::replace(&mut begun, changes.begun()) == changes.begun() {
                    break;
                }
                let Some(check) = current_check(&requests, &active.fault.id).await else {
                    break;
                };
                effect = check.verify(&prober, None).await;
            }
            let observed = match recheck(routes.as_ref(), &prober).await.and(effect) {
                Ok(observed) => observed,
                Err(failure) => return drop(reply.send(Err(record_unverified(&engine, &active, failure, is_chaos)))),
            };
            let observed = match follow_up(&plan, &engine, &prober, &requests, &active).await {
                Ok(more) => join_evidence(observed, more),
                Err(error) => {
                    engine.record(error.clone().into());
                    return drop(reply.send(Err(error.to_string())));
                }
            };
            record(FaultState::Verified, active.evidence(observed));
            let id = active.fault.id.clone();
            let report = |request| notify(&requests, request);
            report(Request::Verified(id.clone(), Instant::now()));
            drop(change);
            drop(reply.send(Ok(())));
            if active.auto_restarts {
                let start = |node: &str| report(Request::StartComponents(node.to_owned()));
                let restarted = wait_for_auto_restart(&prober, &active, timeout, start).await;
                report(Request::AutoRestarted(id, restarted));
            }
        });
    }

    /// Returns whether the fault belongs to the chaos schedule, so that no step waits for it.
    fn is_chaos_fault(&self, fault: &Fault) -> bool {
        let mut schedule = self.plan.chaos.iter().flat_map(|chaos| &chaos.schedule);
        schedule.any(|timed| timed.fault.id == fault.id)
    }

    /// Returns whether other faults mask the fault's entire effect.
    fn is_masked(&self, active: &ActiveFault) -> bool {
        let already: &[DesiredRunState] = match &active.fault.kind {
            kind if kind.is_link_fault() => return self.live_links(links_of(&self.plan, active)).is_empty(),
            _ if active.auto_restarts || active.fault.wipe => return false,
            FaultKind::Kill | FaultKind::Stop => &[DesiredRunState::Absent, DesiredRunState::Down],
            FaultKind::Pause => &[DesiredRunState::Absent, DesiredRunState::Down, DesiredRunState::Paused],
            _ => return false,
        };
        let other = |on: &&ActiveFault| on.fault.id != active.fault.id;
        let others: Vec<ActiveFault> = self.active.iter().filter(other).cloned().collect();
        let mut targets = active.targets.iter();
        targets.all(|node| already.contains(&desired_run_state(&others, &self.present, node)))
    }

    /// Clears the `masked` flag of faults that are no longer masked.
    fn update_masking(&mut self) {
        let idle = self.active.iter().map(|active| active.masked && self.is_masked(active));
        let idle: Vec<bool> = idle.collect();
        for (active, idle) in self.active.iter_mut().zip(idle) {
            active.masked = idle;
        }
    }

    /// The state that the backend must have under the faults that are active now.
    fn desired(&self) -> DesiredState {
        DesiredState {
            plan: Arc::clone(&self.plan),
            prober: self.prober.clone(),
            rules: self.rules.clone(),
            active: self.active.clone(),
            present: self.present.clone(),
        }
    }

    /// Joins the queues of the resources that a fault changes.
    fn ticket(&mut self, active: &ActiveFault) -> Ticket {
        if active.fault.kind.is_link_fault() {
            self.queues.enter([Resource::Links])
        } else {
            self.queues.enter_nodes(&active.targets)
        }
    }

    /// Spawns a task that reports when a target's pod or container is replaced.
    fn watch_replacements(&self, ActiveFault { fault, targets, .. }: &ActiveFault) -> AbortOnDropHandle<()> {
        let (ops, requests) = (self.ops.clone(), self.requests.clone());
        let (id, targets) = (fault.id.clone(), targets.clone());
        AbortOnDropHandle::new(tokio::spawn(async move {
            let watch_node = async |node: &NodeName| match async { ops.pods()?.wait_for_replacement(node).await }.await
            {
                Ok(observed) => notify(
                    &requests,
                    Request::Dropped(id.clone(), node.clone(), format!("{node}: {observed}")),
                ),
                Err(error) => tracing::debug!("cannot watch {node} for a replacement: {error}"),
            };
            join_all(targets.iter().map(watch_node)).await;
        }))
    }

    /// Ends a fault for a target whose pod or container was replaced.
    fn drop_target(&mut self, id: &str, node: NodeName, observed: String) {
        let Some(active) = self.active.iter_mut().find(|active| active.fault.id == id) else {
            return;
        };
        active.dropped.insert(node.clone());
        let active = active.clone();
        let change = self.changes.begin();
        self.engine.record(fault_record(
            id,
            FaultState::Dropped,
            std::slice::from_ref(&node),
            observed,
        ));
        let (ticket, desired) = (self.ticket(&active), self.desired());
        let over = active.remaining_targets().is_empty()
            || active.fault.kind.is_link_fault() && links_of(&self.plan, &active).is_empty();
        let (prober, requests, timeout) = (self.prober.clone(), self.requests.clone(), self.plan.timeouts.start);
        self.jobs.spawn(async move {
            let ticket = ticket.wait().await;
            if let Err(error) = desired.drop_target(&active.fault.kind, &node).await {
                // The end of the fault tries again, and reports a failure.
                tracing::debug!("{} was dropped on {node}: {error}", active.fault.id);
            }
            drop(ticket);
            if over {
                let back = check_all(
                    active
                        .dropped
                        .iter()
                        .map(|node| prober.wait_for_rpc(node, None, timeout)),
                )
                .await;
                if let Err(observed) = back {
                    tracing::debug!(
                        "{} has ended, but not all targets have recovered: {observed}",
                        active.fault.id
                    );
                }
                notify(&requests, Request::FullyDropped(active.fault.id));
            }
            drop(change);
        });
    }

    /// Ends a fault after Kubernetes has restarted its targets, or failed to in time.
    fn finish_auto_restart(&mut self, id: &str, observed: Result<String, String>) {
        // A heal may have ended the fault already, and waits for the same restart.
        let Some(position) = self.active.iter().position(|active| active.fault.id == id) else {
            return;
        };
        let active = self.active.remove(position);
        let record = |state, detail: String| {
            self.engine
                .record(fault_record(&active.fault.id, state, &active.targets, detail))
        };
        match observed {
            Ok(observed) => {
                record(FaultState::Reverted, String::new());
                record(FaultState::RevertVerified, observed);
            }
            Err(observed) => record(
                FaultState::RevertFailed,
                format!("Kubernetes did not restart it: {observed}"),
            ),
        }
    }

    /// Returns the check that verifies a fault's effect, given the other active faults.
    fn effect_check(&self, active: &ActiveFault) -> EffectCheck {
        let ActiveFault { fault, targets, .. } = active;
        match &fault.kind {
            // The replacement is verified separately, and the node is down only briefly.
            _ if active.auto_restarts => EffectCheck::NOTHING,
            FaultKind::Drain | FaultKind::Cordon => EffectCheck::KubeNodes(fault.id.clone(), Vec::new()),
            FaultKind::NodeFailure(_) => EffectCheck::KubeNodes(fault.id.clone(), targets.clone()),
            FaultKind::Kill | FaultKind::Stop | FaultKind::Remove(_) => {
                EffectCheck::Gone(targets.clone(), fault.component.clone())
            }
            // A node that another fault keeps down is not paused.
            FaultKind::Pause => EffectCheck::Paused(self.paused_nodes(&active.remaining_targets())),
            FaultKind::Partition { one_way: true, .. } => {
                let cut = self.live_links(links_of(&self.plan, active));
                EffectCheck::Packets {
                    open: self.live_links(self.unaffected_links(fault_links(&self.plan))),
                    packets: (self.expected_pairs(active, true), self.rules.clone()),
                    cut,
                }
            }
            FaultKind::PacketLoss { .. } => EffectCheck::Packets {
                cut: Vec::new(),
                open: Vec::new(),
                packets: (self.expected_pairs(active, true), self.rules.clone()),
            },
            FaultKind::Bandwidth { .. } => {
                let streams = self.uses_stream_probes();
                EffectCheck::RateLimited {
                    limited: self.expected_pairs(active, false),
                    all: if streams {
                        Vec::new()
                    } else {
                        self.expected_pairs(active, true)
                    },
                    open: if streams {
                        self.live_links(self.unaffected_links(fault_links(&self.plan)))
                    } else {
                        Vec::new()
                    },
                    rules: self.rules.clone(),
                }
            }
            FaultKind::Partition { .. } | FaultKind::Isolate => {
                let cut = self.live_links(links_of(&self.plan, active));
                EffectCheck::Cut {
                    cut,
                    open: self.live_links(self.unaffected_links(fault_links(&self.plan))),
                }
            }
            FaultKind::Delay { .. } => {
                let shapes = shapes(&self.plan, &self.active);
                // Expect the sum of a link's delays, so that one delay cannot hide another that has no effect. The
                // lower bound excludes delays that may expire meanwhile.
                let remains = |other: &&ActiveFault| {
                    other.fault.id == fault.id || !matches!(other.fault.duration, FaultDuration::For(_))
                };
                let staying = self::shapes(&self.plan, self.active.iter().filter(remains));
                let delayed = |link: LinkId| {
                    let of_it = |shape: &&LinkShape| shape.link == link;
                    let now = shapes.iter().find(of_it)?;
                    let staying = staying.iter().find(of_it)?;
                    let least = Ms(staying.latency.0.saturating_sub(staying.jitter.0));
                    let most = now.latency + now.jitter + self.queue_delay(&link);
                    (!now.cut).then_some(DelayedLink {
                        link,
                        min: least,
                        max: most,
                    })
                };
                let links = self.live_links(links_of(&self.plan, active)).into_iter();
                EffectCheck::Slow {
                    links: links.filter_map(delayed).collect(),
                    spared: self.live_links(self.unaffected_links(fault_links(&self.plan))),
                    samples: SampleSize::Full,
                }
            }
            FaultKind::DiskReadOnly => EffectCheck::ReadOnly(self.nodes_with_containers(&active.remaining_targets())),
            FaultKind::Stress(_) | FaultKind::DiskFill(_) => EffectCheck::Stressed {
                nodes: self.nodes_with_containers(&active.remaining_targets()),
                fault: fault.id.clone(),
                stress: fault.kind.stressor().unwrap_or_default(),
            },
            FaultKind::Misbehave { behavior, .. } => EffectCheck::Misbehaving {
                targets: targets.clone(),
                behavior: behavior.clone(),
                timeout: self.plan.timeouts.run,
            },
            FaultKind::Restart | FaultKind::Upgrade | FaultKind::Halt(_) => EffectCheck::NOTHING,
        }
    }

    /// Stops and starts nodes, passing through all five fault states.
    fn restart(&mut self, active: ActiveFault, reply: Reply) {
        if let Some(node) = active
            .targets
            .iter()
            .find(|node| desired_run_state(&self.active, &self.present, node) != DesiredRunState::Running)
        {
            let observed = format!("cannot restart {node}: another fault affects it");
            // If the fault belongs to a step, the step reports this.
            if self.plan.faults().all(|(_, fault)| fault.id != active.fault.id) {
                self.engine.record(fault_record(
                    &active.fault.id,
                    FaultState::Skipped,
                    &active.targets,
                    observed.clone(),
                ));
            }
            drop(reply.send(Err(observed)));
            return;
        }
        let (engine, prober, timeout) = (self.engine.clone(), self.prober.clone(), self.plan.timeouts.start);
        let (change, requests) = (self.changes.begin(), self.requests.clone());
        let is_chaos = self.is_chaos_fault(&active.fault);
        let ticket = self.queues.enter_nodes(&active.targets);
        self.jobs.spawn(async move {
            drop(ticket.wait().await);
            let done = restart(&engine, &prober, &active, timeout, is_chaos).await;
            drop(change);
            notify(&requests, Request::ReapplyMisbehavior(active.targets));
            drop(reply.send(done));
        });
    }

    /// Restarts nodes with new specs on the same data.
    fn replace(&mut self, fault: Fault, moves: Vec<NodeUpgrade>, reply: oneshot::Sender<Result<(), BatchError>>) {
        // A node whose upgrade failed is not under any fault, so it passes this check.
        let held = |node: &&NodeName| desired_run_state(&self.active, &self.present, node) != DesiredRunState::Running;
        if let Some(node) = fault.targets.nodes().iter().find(held) {
            let observed = format!("cannot upgrade {node}: another fault affects it");
            drop(reply.send(Err(BatchError::Infrastructure(observed))));
            return;
        }
        let (engine, prober, timeout) = (self.engine.clone(), self.prober.clone(), self.plan.timeouts.start);
        let (change, requests) = (self.changes.begin(), self.requests.clone());
        let ticket = self.queues.enter_nodes(fault.targets.nodes());
        self.jobs.spawn(async move {
            drop(ticket.wait().await);
            let done = replace(&engine, &prober, &fault, &moves, timeout).await;
            drop(change);
            notify(&requests, Request::ReapplyMisbehavior(fault.targets.nodes().to_vec()));
            drop(reply.send(done));
        });
    }

    /// Runs the rechecks that are due and reverts expired faults.
    fn handle_timers(&mut self) {
        let now = Instant::now();
        self.recheck_due(now);
        let due = |active: &&ActiveFault| active.ends.is_some_and(|ends| ends <= now);
        let ids: Vec<_> = self
            .active
            .iter()
            .filter(due)
            .map(|active| active.fault.id.clone())
            .collect();
        for id in ids {
            let (reply, _ignored) = oneshot::channel();
            self.revert_all(&[id], reply);
        }
    }

    /// Checks faults one last time, then reverts them in the given order.
    fn heal(&mut self, ids: Vec<String>, reply: Reply) {
        let on: Vec<_> = self
            .active
            .iter()
            .filter(|active| ids.contains(&active.fault.id))
            .cloned()
            .collect();
        let checks = (on.into_iter()).filter_map(|active| Some((self.periodic_check(&active)?.targets_only(), active)));
        let checking: Vec<_> = checks
            .map(|(check, active)| self.recheck_fault(active, check, VERIFY_TIMEOUT))
            .collect();
        let requests = self.requests.clone();
        self.jobs.spawn(async move {
            join_all(checking).await;
            notify(&requests, Request::Revert(ids, reply));
        });
    }

    /// Ends faults, in the order given for each node and for the links; the reply comes when all reverts are verified.
    fn revert_all(&mut self, ids: &[String], reply: Reply) {
        let (mut verifications, mut reverts, mut changes) = (Vec::new(), Vec::new(), Vec::new());
        for id in ids {
            let Some(position) = self.active.iter().position(|active| active.fault.id == *id) else {
                let targets = self
                    .plan
                    .fault(id)
                    .map(|fault| fault.targets.nodes().to_vec())
                    .unwrap_or_default();
                self.engine
                    .record(fault_record(id, FaultState::AlreadyEnded, &targets, String::new()));
                continue;
            };
            let active = self.active.remove(position);
            // Chaos faults and manual faults are not required to have an effect.
            let expected = self.plan.faults().any(|(_, fault)| fault.id == *id);
            if active.masked && expected {
                let observed = format!("it had no effect while it was active: {}", active.mask_reason());
                let record = fault_record(&active.fault.id, FaultState::NoEffect, &active.targets, observed);
                self.engine.record(record);
            }
            changes.push(self.changes.begin());
            let crashed = self.wait_for_crash(&active);
            reverts.push(self.revert(active.clone()));
            verifications.push((active, crashed));
        }
        let (engine, prober) = (self.engine.clone(), self.prober.clone());
        let timeout = self.plan.timeouts.start;
        let requests = self.requests.clone();
        let restart_node = move |node: &str| notify(&requests, Request::StartComponents(node.to_owned()));
        let jobs: Vec<_> = verifications
            .into_iter()
            .map(|(active, crashed)| (self.revert_check(&active), active, crashed))
            .collect();
        // Must follow the creation of the revert checks, which run when these reverts are done.
        lock(&self.reverting).extend(jobs.iter().map(|(_, active, _)| active.clone()));
        self.jobs.spawn(async move {
            // Each check expects the state after all of these reverts.
            let reverted = join_all(reverts).await;
            let verified = join_all(jobs.into_iter().zip(reverted).map(|((back, active, crashed), done)| {
                let (engine, prober, restart_node) = (&engine, &prober, &restart_node);
                async move {
                    let record = |state, observed| {
                        engine.record(fault_record(&active.fault.id, state, &active.targets, observed))
                    };
                    let observed = match done {
                        Ok(()) => tokio::select! {
                            biased;
                            observed = back.verify(prober, timeout, restart_node) => observed,
                            Some(node) = crashed => Err(format!("{node} was restarted, but exited")),
                        },
                        Err(error) => Err(error),
                    };
                    if active.auto_restarts && observed.is_ok() {
                        record(FaultState::Reverted, String::new());
                    }
                    match observed {
                        Ok(observed) => record(FaultState::RevertVerified, observed),
                        Err(observed) => {
                            record(FaultState::RevertFailed, observed.clone());
                            return Err(format!("{} could not be healed: {observed}", active.fault.id));
                        }
                    }
                    Ok(())
                }
            }))
            .await;
            drop(changes);
            drop(reply.send(verified.into_iter().collect()));
        });
    }

    /// Resolves to the first of a fault's killed or stopped targets that crashes from now on, so that the wait for its
    /// response can end.
    fn wait_for_crash(&self, active: &ActiveFault) -> impl Future<Output = Option<NodeName>> + use<> {
        let held = matches!(active.fault.kind, FaultKind::Kill | FaultKind::Stop) && !active.auto_restarts;
        let request = |node: NodeName| {
            let (reply, answer) = oneshot::channel();
            self.engine.send(super::Message::Crashed(node.clone(), reply));
            async move { answer.await.ok().map(|()| node) }
        };
        let nodes = self.running_nodes(&active.targets).into_iter().filter(|_| held);
        let mut waiters: FuturesUnordered<_> = nodes.map(request).collect();
        async move { waiters.next().await.flatten() }
    }

    /// Queues the revert of a fault that is no longer in the set. The future carries it out.
    fn revert(&mut self, active: ActiveFault) -> impl Future<Output = Result<(), String>> + use<> {
        let (ticket, desired) = (self.ticket(&active), self.desired());
        let (engine, requests) = (self.engine.clone(), self.requests.clone());
        let reverting = Arc::clone(&self.reverting);
        let mut misbehaving = Vec::new();
        if matches!(active.fault.kind, FaultKind::Misbehave { .. }) {
            self.still_misbehaving.extend(self.paused_nodes(&active.targets));
        } else if active.fault.kind == FaultKind::Pause {
            let resumed =
                |node: &&NodeName| desired_run_state(&self.active, &self.present, node) == DesiredRunState::Running;
            let resumed = active.targets.iter().filter(resumed);
            misbehaving.extend(resumed.filter_map(|node| self.still_misbehaving.take(node)));
        }
        async move {
            let ActiveFault { fault, targets, .. } = &active;
            let _ticket = ticket.wait().await;
            let done = retry_revert(&fault.id, || async {
                desired.reconcile(&active).await?;
                try_join_all(misbehaving.iter().map(|node| desired.clear_misbehavior(node)))
                    .await
                    .map(drop)
            });
            let done = done.await;
            lock(&reverting).retain(|other| other.fault.id != fault.id);
            // Kubernetes reverts such a fault, and only the probe shows when it has.
            if done.is_ok() && !active.auto_restarts {
                engine.record(fault_record(&fault.id, FaultState::Reverted, targets, String::new()));
            }
            if fault.kind.terminates_processes() {
                notify(&requests, Request::ReapplyMisbehavior(targets.clone()));
            } else if !misbehaving.is_empty() {
                notify(&requests, Request::ReapplyMisbehavior(misbehaving));
            }
            done
        }
    }

    /// Starts a node's stopped components, unless a fault keeps it down.
    fn start_components(&mut self, node: NodeName) {
        if matches!(
            desired_run_state(&self.active, &self.present, &node),
            DesiredRunState::Running | DesiredRunState::Restarting
        ) {
            let ops = self.ops.clone();
            self.jobs.spawn(async move {
                // The caller's probe checks whether it runs.
                if let Err(error) = ops.nodes.control(&node, ProcessOp::Start).await {
                    tracing::debug!("{error}");
                }
            });
        }
    }

    /// Sends active `misbehave` faults again to restarted nodes, which have lost them. Skips `crash`, which has already
    /// happened.
    fn reapply_misbehavior(&mut self, nodes: &[NodeName]) {
        let timeout = self.plan.timeouts.start;
        for active in &self.active {
            let FaultKind::Misbehave { behavior, .. } = &active.fault.kind else {
                continue;
            };
            let runs = |node: &&NodeName| {
                desired_run_state(&self.active, &self.present, node) == DesiredRunState::Running && active.affects(node)
            };
            for node in nodes.iter().filter(runs).filter(|_| !behavior.starts_with("crash")) {
                let (prober, node, behavior) = (self.prober.clone(), node.clone(), behavior.clone());
                self.jobs.spawn(async move {
                    let send = || async {
                        set_misbehavior(&prober, &node, Some(&behavior))
                            .await
                            .map_err(|error| error.observed)
                    };
                    if let Err(observed) = poll_until(timeout, send).await {
                        tracing::debug!("could not reapply the misbehavior of {node}: {observed}");
                    }
                });
            }
        }
    }

    /// Returns the pairs on which the removal of a rate limit can be measured. Unlimited pairs with high latency are
    /// excluded.
    fn unthrottled_pairs(&self, active: &ActiveFault) -> Vec<ExpectedFlow> {
        let slow = shapes(&self.plan, &self.active);
        let waits = |pair: &ExpectedFlow| {
            let long = |shape: &&LinkShape| shape.latency + shape.jitter > MAX_THROUGHPUT_LATENCY;
            slow.iter()
                .filter(long)
                .any(|shape| connects(&shape.link, &pair.from, &pair.to))
        };
        let mut pairs = self.expected_pairs(active, false);
        pairs.retain(|pair| pair.rate.is_some() || !waits(pair));
        pairs
    }

    /// Returns the maximum queueing delay of a full packet on a rate-limited link.
    fn queue_delay(&self, link: &LinkId) -> Ms {
        let filters = filters(&self.plan, &self.active);
        let of_link = filters.iter().filter(|shape| connects(link, &shape.from, &shape.to));
        let waits = of_link
            .filter_map(|shape| shape.rate)
            .map(|rate| Ms(rate_queue(rate) * TYPICAL_MTU * 8000 / rate.max(1)));
        waits.max().unwrap_or_default()
    }

    /// Returns the check that verifies a fault's revert, given the remaining faults.
    fn revert_check(&self, active: &ActiveFault) -> RevertCheck {
        let active = &active.with_all_targets();
        match &active.fault.kind {
            FaultKind::Bandwidth { rate, .. } => RevertCheck::Unthrottled {
                links: self.live_links(self.unaffected_links(links_of(&self.plan, active))),
                pairs: self.unthrottled_pairs(active),
                was: *rate,
                rules: self.rules.clone(),
            },
            kind if kind.loses_packets() => RevertCheck::Packets(
                self.live_links(self.unaffected_links(links_of(&self.plan, active))),
                (self.expected_pairs(active, false), self.rules.clone()),
            ),
            FaultKind::Partition { .. } | FaultKind::Isolate | FaultKind::Delay { .. } => {
                let links = self.live_links(self.unaffected_links(links_of(&self.plan, active)));
                let kind @ FaultKind::Delay { jitter, .. } = &active.fault.kind else {
                    return RevertCheck::Links(links);
                };
                // A link that still has the fault's minimum latency is not healed.
                let least = |link: &LinkId| (link.clone(), kind.latency(&link.from, &link.to).since(*jitter));
                RevertCheck::Undelayed(links.iter().map(least).collect())
            }
            FaultKind::Stress(_) => {
                let up = self.running_nodes(&active.targets);
                RevertCheck::StressStopped(self.nodes_with_containers(&active.targets), active.fault.id.clone(), up)
            }
            FaultKind::DiskFill(_) => {
                let up = self.running_nodes(&active.targets);
                RevertCheck::SpaceFreed(self.nodes_with_containers(&active.targets), active.fault.id.clone(), up)
            }
            FaultKind::DiskReadOnly => {
                let free = |nodes: Vec<NodeName>| {
                    nodes
                        .into_iter()
                        .filter(|node| !is_read_only(&self.active, node))
                        .collect()
                };
                RevertCheck::Writable(
                    free(self.nodes_with_containers(&active.targets)),
                    self.running_nodes(&active.targets),
                )
            }
            FaultKind::Pause => RevertCheck::Resumed(self.running_nodes(&active.targets)),
            FaultKind::Cordon => RevertCheck::Uncordoned(active.fault.id.clone()),
            _ if active.auto_restarts && active.fault.component.is_some() => {
                RevertCheck::AutoRestarted(self.running_nodes(&active.targets))
            }
            // Nodes that Kubernetes restarts are not paused again; the pause's own recheck detects that.
            _ if active.auto_restarts => RevertCheck::Nodes(self.running_nodes(&active.targets), Vec::new()),
            _ => RevertCheck::Nodes(self.running_nodes(&active.targets), self.paused_nodes(&active.targets)),
        }
    }

    /// Starts nodes that have not run yet or that a kill or stop keeps down. Such a fault ends when its last target is
    /// started.
    fn start(&mut self, nodes: Vec<NodeName>, mut new_specs: Vec<NodeSpec>, reply: Reply) {
        // A node that has run before keeps its own state.
        new_specs.retain(|spec| !self.present.contains(&spec.name));
        for node in &nodes {
            self.present.insert(node.clone());
            for active in &mut self.active {
                let held = matches!(active.fault.kind, FaultKind::Kill | FaultKind::Stop) && !active.auto_restarts;
                if held && active.targets.contains(node) {
                    active.started.insert(node.clone());
                }
            }
        }
        let change = self.changes.begin();
        let down = |node: &&NodeName| {
            matches!(
                desired_run_state(&self.active, &self.present, node),
                DesiredRunState::Running | DesiredRunState::Paused
            )
        };
        let old = |node: &&NodeName| !new_specs.iter().any(|spec| spec.name == **node);
        let to_start: Vec<NodeName> = nodes.iter().filter(down).filter(old).cloned().collect();
        let whole = |active: &ActiveFault| {
            !active.started.is_empty() && active.targets.iter().all(|target| active.started.contains(target))
        };
        let over: Vec<_> = self.active.extract_if(.., |active| whole(active)).collect();
        let (ticket, desired) = (self.queues.enter_nodes(&nodes), self.desired());
        let requests = self.requests.clone();
        let (engine, prober, timeout) = (self.engine.clone(), self.prober.clone(), self.plan.timeouts.start);
        let paused = self.paused_nodes(&nodes);
        let awake = nodes.iter().filter(|node| !paused.contains(node)).cloned().collect();
        self.jobs.spawn(async move {
            let ticket = ticket.wait().await;
            if let Err(error) = try_join_all(to_start.iter().map(|node| desired.ensure_started(node))).await {
                engine.record(error.clone().into());
                drop(reply.send(Err(error.to_string())));
                return;
            }
            drop(ticket);
            notify(&requests, Request::ReapplyMisbehavior(nodes));
            for ActiveFault { fault, targets, .. } in &over {
                engine.record(fault_record(&fault.id, FaultState::Reverted, targets, String::new()));
            }
            // On Kubernetes each gets a new pod, which other changes need not wait for.
            if let Err(error) = try_join_all(
                new_specs
                    .iter()
                    .map(|spec| prober.ops.nodes.control(&spec.name, ProcessOp::Replace(spec))),
            )
            .await
            {
                engine.record(error.clone().into());
                drop(reply.send(Err(error.to_string())));
                return;
            }
            let observed = RevertCheck::Nodes(awake, paused).verify(&prober, timeout, |_| {}).await;
            drop(change);
            let (state, detail) = match &observed {
                Ok(observed) => (FaultState::RevertVerified, observed.clone()),
                Err(observed) => (FaultState::RevertFailed, observed.clone()),
            };
            for active in &over {
                engine.record(fault_record(&active.fault.id, state, &active.targets, detail.clone()));
            }
            drop(reply.send(observed.map(drop)));
        });
    }

    /// Reverts all faults, newest first and without verification, within [`RELEASE_TIMEOUT`].
    ///
    /// Faults that affect only their targets' own processes and volumes end with the network, and get no record.
    async fn release(&mut self) {
        // Pending checks would probe a network that is being torn down.
        self.jobs.shutdown().await;
        self.active.append(&mut lock(&self.reverting));
        // Revert concurrently: an unreachable agent must not keep a node paused.
        let releases = self.active.iter().rev().map(|active| async {
            let releasing = retry_revert(&active.fault.id, || self.release_fault(active));
            let done = tokio::time::timeout(RELEASE_TIMEOUT.duration(), releasing).await;
            done.unwrap_or_else(|_| Err(format!("no response within {RELEASE_TIMEOUT}")))
        });
        let released = join_all(releases).await;
        for (active, done) in self.active.drain(..).rev().zip(released) {
            let (state, detail) = match done {
                Ok(false) => continue,
                Ok(true) => (FaultState::Reverted, "the network is being removed".to_owned()),
                Err(observed) => (
                    FaultState::RevertFailed,
                    format!("{observed}; it ends with the network, or when its lease expires"),
                ),
            };
            self.engine
                .record(fault_record(&active.fault.id, state, &active.targets, detail));
        }
    }

    /// Reverts one fault, ignoring all others. Returns `false` if the fault is left to end with the network.
    async fn release_fault(&self, active: &ActiveFault) -> Result<bool, InfraError> {
        let done = match &active.fault.kind {
            FaultKind::Pause => {
                let paused = self.paused_nodes(&active.targets);
                try_join_all(
                    paused
                        .iter()
                        .map(|node| self.ops.nodes.control(node, ProcessOp::Resume)),
                )
                .await
                .map(drop)
            }
            kind if kind.is_link_fault() => self.ops.links.set_links(&LinkState::default()).await,
            kind if kind.stressor().is_some() => {
                let none = BTreeMap::new();
                try_join_all(
                    active
                        .targets
                        .iter()
                        .map(|node| async { self.ops.stressors()?.set_stressors(node, &none).await }),
                )
                .await
                .map(drop)
            }
            kind if kind.is_kube_node_fault() => {
                async { self.ops.cluster()?.restore_kube_nodes(&active.fault.id).await }.await
            }
            _ => return Ok(false),
        };
        done.map(|()| true)
    }

    /// Returns the links that no fault affects.
    fn unaffected_links(&self, links: Vec<LinkId>) -> Vec<LinkId> {
        let shapes = shapes(&self.plan, &self.active);
        let filters = filters(&self.plan, &self.active);
        let shaped = |link: &LinkId| shapes.iter().any(|shape| shape.link == *link);
        let filtered = |link: &LinkId| filters.iter().any(|shape| connects(link, &shape.from, &shape.to));
        (links.into_iter())
            .filter(|link| !shaped(link) && !filtered(link))
            .collect()
    }

    /// Returns whether traffic can be probed only as TCP streams, over links that are not cut.
    fn uses_stream_probes(&self) -> bool {
        self.plan.backend == BackendKind::Local
    }

    /// Returns the expected loss and rate, under all active faults, for both directions of a fault's links; with
    /// `others`, of all links.
    fn expected_pairs(&self, active: &ActiveFault, others: bool) -> Vec<ExpectedFlow> {
        let filters = filters(&self.plan, &self.active);
        let mut links = links_of(&self.plan, active);
        if others {
            links.extend(fault_links(&self.plan));
        }
        if self.uses_stream_probes() {
            let shapes = shapes(&self.plan, &self.active);
            links.retain(|link| !shapes.iter().any(|shape| shape.cut && shape.link == *link));
        }
        let mut pairs: Vec<ExpectedFlow> = Vec::new();
        for LinkId { from, to, .. } in self.live_links(links) {
            for (from, to) in [(&from, &to), (&to, &from)] {
                let shape = (filters.iter()).find(|shape| (&shape.from, &shape.to) == (from, to));
                if !pairs.iter().any(|pair| (&pair.from, &pair.to) == (from, to)) {
                    pairs.push(ExpectedFlow {
                        from: from.clone(),
                        to: to.clone(),
                        loss: shape.map_or(0.0, |shape| shape.loss),
                        rate: shape.and_then(|shape| shape.rate),
                    });
                }
            }
        }
        pairs
    }

    /// Returns the nodes that should be running and responding.
    fn running_nodes(&self, nodes: &[NodeName]) -> Vec<NodeName> {
        let up = |node: &&NodeName| {
            desired_run_state(&self.active, &self.present, node) == DesiredRunState::Running
                && !has_misbehavior(&self.active, node, &UNRESPONSIVE_BEHAVIORS)
                && !is_write_blocked(&self.active, node)
        };
        nodes.iter().filter(up).cloned().collect()
    }

    /// Returns the nodes that should be paused.
    fn paused_nodes(&self, nodes: &[NodeName]) -> Vec<NodeName> {
        let paused = |node: &&NodeName| desired_run_state(&self.active, &self.present, node) == DesiredRunState::Paused;
        nodes.iter().filter(paused).cloned().collect()
    }

    /// Returns the nodes whose containers exist, whatever the state of their processes.
    fn nodes_with_containers(&self, nodes: &[NodeName]) -> Vec<NodeName> {
        let away = |node: &NodeName| {
            let kind =
                |active: &ActiveFault| active.fault.kind.is_kube_node_fault() && active.fault.kind != FaultKind::Cordon;
            let takes = |active: &&ActiveFault| active.auto_restarts || kind(active);
            let mut taken = self.active.iter().filter(takes);
            taken.any(|active| active.targets.contains(node))
        };
        let there = |node: &&NodeName| self.present.contains(*node) && !away(node);
        nodes.iter().filter(there).cloned().collect()
    }

    /// Whether a node may still be down or paused, because the backend has not reverted a fault that has ended.
    fn awaits_revert(&self, node: &str) -> bool {
        let stops = |kind: &FaultKind| kind.terminates_processes() || *kind == FaultKind::Pause;
        let reverting = lock(&self.reverting);
        (reverting.iter()).any(|active| stops(&active.fault.kind) && active.affects(node))
    }

    /// Returns the links whose ends are both up.
    fn live_links(&self, links: Vec<LinkId>) -> Vec<LinkId> {
        let up = |node: &str| {
            desired_run_state(&self.active, &self.present, node) == DesiredRunState::Running
                && !self.awaits_revert(node)
                && !has_misbehavior(&self.active, node, &["crash"])
                && !is_write_blocked(&self.active, node)
        };
        links
            .into_iter()
            .filter(|link| up(&link.from) && up(&link.to))
            .collect()
    }
}

/// Attempts a revert up to [`REVERT_ATTEMPTS`] times, and returns the last error if all attempts fail.
async fn retry_revert<T, Reverting>(id: &str, revert: impl Fn() -> Reverting) -> Result<T, String>
where
    Reverting: Future<Output = Result<T, InfraError>>,
{
    revert
        .retry((1..REVERT_ATTEMPTS).map(|attempt| REVERT_BACKOFF.duration() * attempt))
        .notify(|error, _| tracing::warn!("revert of {id} failed: {error}"))
        .await
        .map_err(|error| error.to_string())
}

/// Sends a request from a job to the controller, unless that has stopped.
fn notify(requests: &mpsc::WeakUnboundedSender<Request>, request: Request) {
    if let Some(requests) = requests.upgrade() {
        drop(requests.send(request));
    }
}

/// The reply channel of a request.
type Reply = oneshot::Sender<Result<(), String>>;

/// The evidence required while a fault is active.
#[derive(Debug)]
pub(super) enum EffectCheck {
    /// All processes of these nodes, or of this component in each, are gone.
    Gone(Vec<NodeName>, Option<String>),
    Paused(Vec<NodeName>),
    /// This fault's cluster nodes are cordoned, drained or off, and these nodes do not respond.
    KubeNodes(String, Vec<NodeName>),
    Cut {
        cut: Vec<LinkId>,
        open: Vec<LinkId>,
    },
    /// `links` are delayed, and `spared` are not.
    Slow {
        links: Vec<DelayedLink>,
        spared: Vec<LinkId>,
        samples: SampleSize,
    },
    /// No bytes pass over `cut`, bytes pass over `open`, and packet loss is as expected.
    Packets {
        cut: Vec<LinkId>,
        open: Vec<LinkId>,
        packets: (Vec<ExpectedFlow>, ActiveRules),
    },
    /// Throughput on `bound` is limited, packet loss on `all` is as expected, and bytes pass over `open`.
    RateLimited {
        limited: Vec<ExpectedFlow>,
        all: Vec<ExpectedFlow>,
        open: Vec<LinkId>,
        rules: ActiveRules,
    },
    /// Packet loss is roughly as expected, in a quick sample.
    QuickLoss(Vec<ExpectedFlow>, ActiveRules),
    /// This fault's stressor runs in each component of these nodes.
    Stressed {
        nodes: Vec<NodeName>,
        fault: String,
        stress: Stress,
    },
    /// The volumes of these nodes are read-only.
    ReadOnly(Vec<NodeName>),
    Misbehaving {
        targets: Vec<NodeName>,
        behavior: String,
        timeout: Ms,
    },
}

impl EffectCheck {
    /// A check that always passes.
    const NOTHING: Self = Self::Gone(Vec::new(), None);

    /// Returns the check without the links that the fault should not affect.
    fn targets_only(self) -> Self {
        let none = Vec::new;
        match self {
            Self::Cut { cut, open: _ } => Self::Cut { cut, open: none() },
            Self::Slow { links, samples, .. } => Self::Slow {
                links,
                spared: none(),
                samples,
            },
            Self::RateLimited {
                limited: bound,
                all,
                rules,
                ..
            } => Self::RateLimited {
                limited: bound,
                all,
                open: none(),
                rules,
            },
            other => other,
        }
    }

    /// Probes independently of the injector and returns the evidence. `None` selects the default timeout.
    async fn verify(&self, prober: &Prober, timeout: Option<Ms>) -> Result<String, ProbeFailure> {
        let delay_timeout = timeout.unwrap_or(DELAY_VERIFY_TIMEOUT);
        let timeout = timeout.unwrap_or(VERIFY_TIMEOUT);
        match self {
            Self::Gone(nodes, component) => {
                check_all(
                    nodes
                        .iter()
                        .map(|node| prober.verify_gone(node, component.as_deref(), timeout)),
                )
                .await
            }
            Self::Paused(nodes) => check_all(nodes.iter().map(|node| prober.verify_paused(node, timeout))).await,
            Self::KubeNodes(fault, silent) => {
                let kube_nodes = prober.verify_kube_nodes(fault, timeout).await?;
                let silent = check_all(silent.iter().map(|node| prober.verify_unreachable(node, timeout))).await?;
                Ok(join_evidence(kube_nodes, silent))
            }
            Self::Cut { cut, open } => prober.verify_cut(cut, open, timeout).await,
            Self::Packets { cut, open, packets } => {
                let (pairs, rules) = packets;
                let lost = prober.verify_loss(pairs, rules, SampleSize::Full, timeout);
                if cut.is_empty() && open.is_empty() {
                    return lost.await;
                }
                let bytes = prober.verify_cut(cut, open, timeout).await?;
                Ok(format!("{bytes}; {}", lost.await?))
            }
            Self::RateLimited {
                limited: bound,
                all,
                open,
                rules,
            } => {
                let passed = prober.verify_rate_limit(bound, rules, timeout).await?;
                if !open.is_empty() {
                    return Ok(join_evidence(passed, prober.verify_open(open, timeout).await?));
                }
                if all.iter().all(|pair| pair.rate.is_some()) {
                    return Ok(passed);
                }
                Ok(join_evidence(
                    passed,
                    prober.verify_loss(all, rules, SampleSize::Full, timeout).await?,
                ))
            }
            Self::QuickLoss(pairs, rules) => prober.verify_loss(pairs, rules, SampleSize::Quick, timeout).await,
            Self::Slow { links, spared, samples } => prober.verify_delay(links, spared, *samples, delay_timeout).await,
            Self::ReadOnly(nodes) => {
                check_all(nodes.iter().map(|node| prober.verify_read_only(node, true, timeout))).await
            }
            Self::Stressed { nodes, fault, stress } => {
                check_all(
                    nodes
                        .iter()
                        .map(|node| prober.verify_stress(node, fault, *stress, timeout)),
                )
                .await
            }
            Self::Misbehaving {
                targets,
                behavior,
                timeout,
            } => {
                check_all(
                    targets
                        .iter()
                        .map(|node| prober.verify_misbehavior(node, behavior, *timeout)),
                )
                .await
            }
        }
    }
}

/// The evidence required after a fault is reverted.
enum RevertCheck {
    /// The first nodes respond; the second are paused by another fault.
    Nodes(Vec<NodeName>, Vec<NodeName>),
    Resumed(Vec<NodeName>),
    /// The cluster nodes that this fault cordoned are schedulable.
    Uncordoned(String),
    /// Kubernetes has restarted the killed component of these nodes.
    AutoRestarted(Vec<NodeName>),
    /// This fault's stressor is gone from the first nodes, and the second respond.
    StressStopped(Vec<NodeName>, String, Vec<NodeName>),
    /// The stressor that filled the volumes is gone from the first nodes; the second are restarted if they exited, and
    /// respond.
    SpaceFreed(Vec<NodeName>, String, Vec<NodeName>),
    /// The volumes of the first nodes are writable; the second are restarted if needed, and respond.
    Writable(Vec<NodeName>, Vec<NodeName>),
    /// The links carry bytes.
    Links(Vec<LinkId>),
    /// Each link delivers its first byte in less than the given time.
    Undelayed(BTreeMap<LinkId, Ms>),
    /// The links carry bytes, and packet loss matches the remaining faults.
    Packets(Vec<LinkId>, (Vec<ExpectedFlow>, ActiveRules)),
    /// The links carry bytes, and throughput exceeds the former limit `was` (bits per second) unless another fault
    /// limits it.
    Unthrottled {
        links: Vec<LinkId>,
        pairs: Vec<ExpectedFlow>,
        was: u64,
        rules: ActiveRules,
    },
}

impl RevertCheck {
    /// Verifies the revert. Nodes must respond within the timeout; the callback starts a node's stopped components.
    async fn verify(&self, prober: &Prober, timeout: Ms, restart_node: impl Fn(&str)) -> Result<String, String> {
        let message = |failure: ProbeFailure| failure.observed;
        let nodes = match self {
            Self::Links(links) => return prober.verify_open(links, VERIFY_TIMEOUT).await.map_err(message),
            Self::Undelayed(links) => {
                return prober
                    .verify_latency_below(links, DELAY_VERIFY_TIMEOUT)
                    .await
                    .map_err(message);
            }
            Self::Packets(links, (pairs, rules)) => {
                let packets = prober
                    .verify_loss(pairs, rules, SampleSize::Full, VERIFY_TIMEOUT)
                    .await
                    .map_err(message)?;
                let bytes = prober.verify_open(links, VERIFY_TIMEOUT).await.map_err(message)?;
                return Ok(format!("{packets}; {bytes}"));
            }
            Self::Unthrottled {
                links,
                pairs,
                was,
                rules,
            } => {
                let freed = prober
                    .verify_unthrottled(pairs, *was, rules, VERIFY_TIMEOUT)
                    .await
                    .map_err(message)?;
                let bytes = prober.verify_open(links, VERIFY_TIMEOUT).await.map_err(message)?;
                return Ok(join_evidence(freed, bytes));
            }
            Self::Resumed(nodes) => {
                check_all(nodes.iter().map(|node| prober.verify_resumed(node, VERIFY_TIMEOUT)))
                    .await
                    .map_err(message)?;
                nodes
            }
            Self::Uncordoned(fault) => return prober.verify_kube_nodes(fault, VERIFY_TIMEOUT).await.map_err(message),
            Self::AutoRestarted(nodes) => {
                return check_all(
                    nodes
                        .iter()
                        .map(|node| prober.wait_for_components(node, timeout, &restart_node)),
                )
                .await;
            }
            Self::StressStopped(nodes, fault, up) => {
                check_all(
                    nodes
                        .iter()
                        .map(|node| prober.verify_stress_stopped(node, fault, VERIFY_TIMEOUT)),
                )
                .await
                .map_err(message)?;
                up
            }
            Self::Writable(nodes, up) => {
                let open = check_all(
                    nodes
                        .iter()
                        .map(|node| prober.verify_read_only(node, false, VERIFY_TIMEOUT)),
                );
                let open = open.await.map_err(message)?;
                let back = check_all(
                    up.iter()
                        .map(|node| prober.wait_for_components(node, timeout, &restart_node)),
                )
                .await?;
                return Ok(join_evidence(open, back));
            }
            Self::SpaceFreed(nodes, fault, up) => {
                check_all(
                    nodes
                        .iter()
                        .map(|node| prober.verify_stress_stopped(node, fault, VERIFY_TIMEOUT)),
                )
                .await
                .map_err(message)?;
                return check_all(
                    up.iter()
                        .map(|node| prober.wait_for_components(node, timeout, &restart_node)),
                )
                .await;
            }
            Self::Nodes(nodes, paused) => {
                let paused = check_all(paused.iter().map(|node| prober.verify_paused(node, VERIFY_TIMEOUT)));
                let paused = paused.await.map_err(message)?;
                let up = check_all(nodes.iter().map(|node| prober.wait_for_rpc(node, None, timeout))).await?;
                return Ok(join_evidence(paused, up));
            }
        };
        check_all(nodes.iter().map(|node| prober.wait_for_rpc(node, None, timeout))).await
    }
}

/// Returns the targets' state before injection, if verification needs it.
async fn state_before(prober: &Prober, active: &ActiveFault) -> Result<Vec<NodeState>, String> {
    if !active.replaces_targets() {
        return Ok(Vec::new());
    }
    try_join_all(active.targets.iter().map(|node| prober.state(node))).await
}

/// Verifies that Kubernetes has replaced or terminated the fault's targets.
async fn verify_replaced(prober: &Prober, active: &ActiveFault, before: &[NodeState]) -> Result<String, ProbeFailure> {
    let ActiveFault { fault, targets, .. } = active;
    let (removed, timeout) = match fault.kind {
        FaultKind::Remove(Removal::Delete { grace }) => (true, REMOVAL_TIMEOUT + grace.unwrap_or_default()),
        FaultKind::Remove(_) | FaultKind::Drain => (true, REMOVAL_TIMEOUT),
        // A container restart is also visible only after the kubelet reports it.
        _ => (false, REMOVAL_TIMEOUT),
    };
    let method = (removed, fault.component.as_deref());
    let nodes = targets.iter().zip(before);
    check_all(nodes.map(|(node, before)| prober.verify_replaced(node, before, method, timeout))).await
}

/// Performs the actions that follow verification, and describes anything unexpected.
async fn follow_up(
    plan: &Plan,
    engine: &EngineHandle,
    prober: &Prober,
    requests: &mpsc::WeakUnboundedSender<Request>,
    active: &ActiveFault,
) -> Result<String, InfraError> {
    wipe(engine, prober, active).await?;
    if plan.network.app.is_none() || active.fault.component.as_deref() != Some(App::COMPONENT) {
        return Ok(String::new());
    }
    let ended = try_join_all(
        active
            .targets
            .iter()
            .map(|node| ensure_core_exits(prober, requests, node)),
    )
    .await?;
    Ok(ended.into_iter().fold(String::new(), join_evidence))
}

/// Waits for the consensus component to exit after losing its application, and kills it if it does not. With a request
/// in flight, CometBFT 0.38 may hang during shutdown while still serving RPC.
async fn ensure_core_exits(
    prober: &Prober,
    requests: &mpsc::WeakUnboundedSender<Request>,
    node: &str,
) -> Result<String, InfraError> {
    let ended = poll_until(CORE_EXIT_TIMEOUT, || async {
        let mut components = prober.state(node).await?.components.into_iter();
        match components.any(|component| component.name == App::CORE && component.run != RunState::Gone) {
            true => Err(format!("{} of {node} did not exit with its application", App::CORE)),
            false => Ok(()),
        }
    });
    let Err(observed) = ended.await else {
        return Ok(String::new());
    };
    prober.ops.nodes.control(node, ProcessOp::Kill(Some(App::CORE))).await?;
    // The fault may have been healed manually in the meantime.
    notify(requests, Request::StartComponents(node.to_owned()));
    Ok(format!("{observed}, and was killed"))
}

/// Wipes the targets' volumes if the fault requires it. The data of a removed pod is lost with the pod.
async fn wipe(
    engine: &EngineHandle,
    prober: &Prober,
    ActiveFault { fault, targets, .. }: &ActiveFault,
) -> Result<(), InfraError> {
    if !fault.wipe {
        return Ok(());
    }
    if !matches!(fault.kind, FaultKind::Remove(_) | FaultKind::Drain) {
        try_join_all(
            targets
                .iter()
                .map(|node| async { prober.ops.volumes()?.wipe(node).await }),
        )
        .await?;
        try_join_all(targets.iter().map(|node| verify_wiped(prober, node))).await?;
    }
    for node in targets {
        engine.record(Record::Node {
            node: node.clone(),
            event: NodeEvent::Wiped,
        });
    }
    Ok(())
}

/// Verifies, independently of the wipe, that the node has no files left.
async fn verify_wiped(prober: &Prober, node: &str) -> Result<(), InfraError> {
    for pattern in LEFTOVER_PATTERNS {
        if let Some(left) = prober.ops.volumes()?.digests(node, pattern).await?.first() {
            return Err(InfraError {
                code: "infra/fault-no-effect".to_owned(),
                node: Some(node.to_owned()),
                expected: "no files in the wiped volume".to_owned(),
                observed: format!("{} still exists ({} bytes)", left.file, left.size),
            });
        }
    }
    Ok(())
}

/// Injects a node-level fault. `pause` skips nodes that are down. The caller applies link faults first.
async fn inject_node_fault(prober: &Prober, active: &ActiveFault, paused: &[NodeName]) -> Result<(), InfraError> {
    let ActiveFault { fault, targets, .. } = active;
    let (ops, component) = (&prober.ops, fault.component.as_deref());
    match &fault.kind {
        FaultKind::Kill if active.auto_restarts => try_join_all(
            targets
                .iter()
                .map(|node| ops.nodes.control(node, ProcessOp::Crash(component))),
        )
        .await
        .map(drop),
        FaultKind::Kill => try_join_all(
            targets
                .iter()
                .map(|node| ops.nodes.control(node, ProcessOp::Kill(component))),
        )
        .await
        .map(drop),
        FaultKind::Remove(mode) => try_join_all(
            targets
                .iter()
                .map(|node| async { ops.pods()?.remove_pod(node, *mode).await }),
        )
        .await
        .map(drop),
        FaultKind::Drain => {
            async {
                ops.cluster()?
                    .disrupt_kube_nodes(&fault.id, targets, KubeNodeDisruption::Drain(DRAIN_TIMEOUT))
                    .await
            }
            .await
        }
        FaultKind::Cordon => {
            async {
                ops.cluster()?
                    .disrupt_kube_nodes(&fault.id, targets, KubeNodeDisruption::Cordon)
                    .await
            }
            .await
        }
        FaultKind::NodeFailure(mode) => {
            async {
                ops.cluster()?
                    .disrupt_kube_nodes(&fault.id, targets, KubeNodeDisruption::Fail(*mode))
                    .await
            }
            .await
        }
        FaultKind::Pause => try_join_all(paused.iter().map(|node| ops.nodes.control(node, ProcessOp::Pause)))
            .await
            .map(drop),
        FaultKind::DiskReadOnly => try_join_all(
            targets
                .iter()
                .map(|node| async { ops.mounts()?.set_read_only(node, true).await }),
        )
        .await
        .map(drop),
        FaultKind::Stop => try_join_all(
            targets
                .iter()
                .map(|node| ops.nodes.control(node, ProcessOp::Stop(STOP_GRACE))),
        )
        .await
        .map(drop),
        FaultKind::Misbehave { behavior: mode, .. } => {
            try_join_all(targets.iter().map(|node| set_misbehavior(prober, node, Some(mode))))
                .await
                .map(drop)
        }
        _ => Ok(()),
    }
}

/// Sets a devnode's misbehavior, or clears it if `behavior` is `None`.
async fn set_misbehavior(prober: &Prober, node: &str, behavior: Option<&str>) -> Result<(), InfraError> {
    let Some(rpc) = prober.rpc.get(node) else {
        return Ok(());
    };
    let result = match (rpc.misbehavior(), behavior) {
        (Some(control), Some(behavior)) => control.misbehave(behavior).await,
        (Some(control), None) => control.behave().await,
        (None, _) => Err(trialnet_chain::rpc::RpcError::unsupported("misbehave")),
    };
    result.map_err(|error| InfraError {
        code: "infra/rpc".to_owned(),
        node: Some(node.to_owned()),
        expected: format!(
            "{node} accepts the command {}",
            behavior.unwrap_or("to stop misbehaving")
        ),
        observed: error.to_string(),
    })
}

/// Stops and starts the targets of a restart, which belongs either to a step or to the chaos schedule.
async fn restart(
    engine: &EngineHandle,
    prober: &Prober,
    active: &ActiveFault,
    timeout: Ms,
    is_chaos: bool,
) -> Result<(), String> {
    let ActiveFault { fault, targets, .. } = active;
    let record = |state, detail: String| engine.record(fault_record(&fault.id, state, targets, detail));
    let broken = |error: InfraError| {
        engine.record(error.clone().into());
        error.to_string()
    };
    let old = try_join_all(targets.iter().map(|node| prober.generation(node))).await;
    let old = old.map_err(|observed| record_probe_error(engine, active, observed, is_chaos))?;
    try_join_all(
        targets
            .iter()
            .map(|node| prober.ops.nodes.control(node, ProcessOp::Stop(STOP_GRACE))),
    )
    .await
    .map_err(broken)?;
    record(FaultState::Injected, String::new());
    let start = || {
        try_join_all(
            targets
                .iter()
                .map(|node| prober.ops.nodes.control(node, ProcessOp::Start)),
        )
    };
    let gone = match check_all(
        targets
            .iter()
            .map(|node| prober.verify_gone(node, None, VERIFY_TIMEOUT)),
    )
    .await
    {
        Ok(gone) => gone,
        Err(failure) => {
            let observed = record_unverified(engine, active, failure, is_chaos);
            // Do not leave nodes down, even if verification failed.
            start().await.map_err(broken)?;
            return Err(observed);
        }
    };
    wipe(engine, prober, active).await.map_err(broken)?;
    record(FaultState::Verified, gone);
    start().await.map_err(broken)?;
    record(FaultState::Reverted, String::new());
    let back = check_all(
        targets
            .iter()
            .zip(old)
            .map(|(node, old)| prober.wait_for_rpc(node, Some(old), timeout)),
    )
    .await;
    let back = back.inspect_err(|observed| record(FaultState::RevertFailed, observed.clone()))?;
    record(FaultState::RevertVerified, back);
    Ok(())
}

/// Records a failed check of a fault's effect, unless the probe was inconclusive.
fn record_mismatch(engine: &EngineHandle, active: &ActiveFault, failure: &ProbeFailure) {
    let collateral = &failure.collateral;
    let targets = if collateral.is_empty() {
        &active.targets
    } else {
        collateral
    };
    if let Some(state) = failure.state() {
        engine.record(fault_record(&active.fault.id, state, targets, failure.observed.clone()));
    }
}

/// Records why a newly injected fault could not be verified, and returns the reason.
fn record_unverified(engine: &EngineHandle, active: &ActiveFault, failure: ProbeFailure, is_chaos: bool) -> String {
    record_mismatch(engine, active, &failure);
    match failure.state() {
        Some(_) => failure.observed,
        None => record_probe_error(engine, active, failure.observed, is_chaos),
    }
}

/// Records an infrastructure error if a chaos fault could not be probed, because it would otherwise stay active
/// forever. For other faults, the waiting step reports the error.
fn record_probe_error(engine: &EngineHandle, active: &ActiveFault, observed: String, is_chaos: bool) -> String {
    if is_chaos {
        let Fault { id, kind, .. } = &active.fault;
        let error = InfraError {
            code: "infra/fault-failed".to_owned(),
            node: None,
            expected: format!("the effect of the {} fault {id:?} can be verified", kind.keyword()),
            observed: observed.clone(),
        };
        engine.record(error.into());
    }
    observed
}

/// Fetches a fault's check under the currently active faults; `None` if the fault has ended.
async fn current_check(requests: &mpsc::WeakUnboundedSender<Request>, id: &str) -> Option<EffectCheck> {
    let (reply, answer) = oneshot::channel();
    notify(requests, Request::GetCheck(id.to_owned(), reply));
    answer.await.ok()
}

/// Returns the desired state of a node under these faults.
fn desired_run_state(on: &[ActiveFault], present: &BTreeSet<NodeName>, node: &str) -> DesiredRunState {
    if !present.contains(node) {
        return DesiredRunState::Absent;
    }
    let affected = |active: &&ActiveFault| active.affects(node) && !active.started.contains(node);
    let mut state = DesiredRunState::Running;
    for active in on.iter().filter(affected) {
        match active.fault.kind {
            _ if active.auto_restarts && state == DesiredRunState::Running => state = DesiredRunState::Restarting,
            _ if active.auto_restarts => {}
            FaultKind::Kill | FaultKind::Stop | FaultKind::NodeFailure(_) => return DesiredRunState::Down,
            FaultKind::Pause => state = DesiredRunState::Paused,
            // It may be rescheduled on another cluster node.
            FaultKind::Drain if state == DesiredRunState::Running => state = DesiredRunState::Restarting,
            _ => {}
        }
    }
    state
}

/// The misbehaviors in which a devnode gives no valid response.
const UNRESPONSIVE_BEHAVIORS: [&str; 7] = [
    "crash",
    "hang",
    "garbage",
    "endless-body",
    "half-body",
    "wrong-types",
    "redirect",
];

/// Returns whether a node was given one of these misbehaviors, even if it has not begun yet.
fn has_misbehavior(on: &[ActiveFault], node: &str, behaviors: &[&str]) -> bool {
    on.iter().any(|active| match &active.fault.kind {
        FaultKind::Misbehave { behavior: spec, .. } => {
            let behavior = spec.split(['=', ':', '@']).next().unwrap_or_default();
            behaviors.contains(&behavior) && active.targets.iter().any(|target| target == node)
        }
        _ => false,
    })
}

/// Returns whether a node cannot write, and so may have exited.
fn is_write_blocked(on: &[ActiveFault], node: &str) -> bool {
    on.iter()
        .any(|active| active.fault.kind.blocks_writes() && active.affects(node))
}

/// Returns whether a node's volume should be read-only.
fn is_read_only(on: &[ActiveFault], node: &str) -> bool {
    on.iter()
        .any(|active| active.fault.kind == FaultKind::DiskReadOnly && active.affects(node))
}

/// Returns a node's stressors under these faults. Each fault has its own, so they add up.
fn stressors(on: &[ActiveFault], node: &str) -> BTreeMap<String, Stress> {
    let stress = |active: &ActiveFault| {
        let drops = active.fault.on_restart == OnRestart::Drop;
        let stress = active.fault.kind.stressor()?;
        Some((active.fault.id.clone(), Stress { drops, ..stress }))
    };
    let of_it = on.iter().filter(|active| active.affects(node));
    of_it.filter_map(stress).collect()
}

/// Returns the shapes of all links that these faults cut or delay.
fn shapes<'a>(plan: &Plan, on: impl IntoIterator<Item = &'a ActiveFault>) -> Vec<LinkShape> {
    let mut shapes: BTreeMap<LinkId, LinkShape> = BTreeMap::new();
    for active in on.into_iter().filter(|active| !active.fault.kind.loses_packets()) {
        for link in links_of(plan, active) {
            let clear = LinkShape {
                link: link.clone(),
                cut: false,
                latency: Ms(0),
                jitter: Ms(0),
                drops: true,
            };
            let shape = shapes.entry(link).or_insert(clear);
            // If a fault that survives restarts shares the link, this one is removed when the replacement is detected.
            shape.drops &= active.fault.on_restart == OnRestart::Drop;
            match &active.fault.kind {
                kind @ FaultKind::Delay { jitter, .. } => {
                    shape.latency = shape.latency + kind.latency(&shape.link.from, &shape.link.to);
                    shape.jitter = shape.jitter + *jitter;
                }
                _ => shape.cut = true,
            }
        }
    }
    shapes.into_values().collect()
}

/// Returns whether a link connects these two nodes, in either direction.
fn connects(link: &LinkId, one: &str, other: &str) -> bool {
    (link.from == one && link.to == other) || (link.to == one && link.from == other)
}

/// Returns the packet rules for these faults. Losses are independent, so delivery probabilities multiply; the lowest
/// rate limit applies.
fn filters(plan: &Plan, on: &[ActiveFault]) -> Vec<PacketShape> {
    let mut all: BTreeMap<(NodeName, NodeName), (f64, Option<u64>)> = BTreeMap::new();
    for active in on.iter().filter(|active| active.fault.kind.loses_packets()) {
        let links = links_of(plan, active);
        let pairs: BTreeSet<_> = (links.iter())
            .flat_map(|link| [(&link.from, &link.to), (&link.to, &link.from)])
            .collect();
        for (from, to) in pairs {
            let (lost, bound) = match &active.fault.kind {
                FaultKind::PacketLoss { percent, .. } => (percent / 100.0, None),
                FaultKind::Bandwidth { rate, .. } => (0.0, Some(*rate)),
                FaultKind::Partition { sides, .. } if sides.first().is_some_and(|first| first.contains(from)) => {
                    (1.0, None)
                }
                _ => (0.0, None),
            };
            let (passes, rate) = all.entry((from.clone(), to.clone())).or_insert((1.0, None));
            *passes *= 1.0 - lost;
            *rate = rate.iter().copied().chain(bound).min();
        }
    }
    let shapes = all.into_iter().map(|((from, to), (passes, rate))| PacketShape {
        from,
        to,
        loss: 1.0 - passes,
        rate,
    });
    shapes
        .filter(|shape| shape.loss > 0.0 || shape.rate.is_some())
        .collect()
}

/// Returns whether a fault is meant to affect the traffic between two nodes.
fn affects_pair(active: &ActiveFault, from: &str, to: &str) -> bool {
    let named = match &active.fault.kind {
        FaultKind::Partition { sides, .. } => {
            let side = |node: &str| sides.iter().position(|side| side.iter().any(|name| name == node));
            side(from) != side(to)
        }
        FaultKind::Isolate => active.targets.iter().any(|target| target == from || target == to),
        FaultKind::Delay { links, .. } | FaultKind::PacketLoss { links, .. } | FaultKind::Bandwidth { links, .. } => {
            links
                .iter()
                .any(|(a, b)| (a == from && b == to) || (a == to && b == from))
        }
        _ => false,
    };
    named && !active.dropped.contains(from) && !active.dropped.contains(to)
}

/// Returns the links that a fault affects; none for a node-level fault.
fn links_of(plan: &Plan, active: &ActiveFault) -> Vec<LinkId> {
    let mut links = fault_links(plan);
    links.retain(|link| affects_pair(active, &link.from, &link.to));
    links
}

/// Returns every link of the plan.
pub fn all_links(plan: &Plan) -> Vec<LinkId> {
    link_ids(plan, &plan.network.links)
}

/// Returns every link on which a fault can act.
fn fault_links(plan: &Plan) -> Vec<LinkId> {
    link_ids(plan, &plan.fault_links())
}

fn link_ids(plan: &Plan, pairs: &[(usize, usize)]) -> Vec<LinkId> {
    let name = |index: usize| plan.network.nodes[index].name.clone();
    let link = |&(from, to): &(usize, usize)| LinkId {
        from: name(from),
        to: name(to),
        port: "p2p".to_owned(),
    };
    pairs.iter().map(link).collect()
}

/// Checks that the nodes do not bypass a fault, if it has a route check.
async fn recheck(routes: Option<&RouteCheck>, prober: &Prober) -> Result<(), ProbeFailure> {
    match routes {
        Some(routes) => routes.recheck(prober).await,
        None => Ok(()),
    }
}

fn fault_record(id: &str, state: FaultState, targets: &[NodeName], detail: String) -> Record {
    Record::Fault {
        id: id.to_owned(),
        state,
        targets: targets.to_vec(),
        detail,
    }
}

/// Joins two pieces of evidence, either of which may be empty.
fn join_evidence(one: String, other: String) -> String {
    let parts: Vec<String> = [one, other].into_iter().filter(|part| !part.is_empty()).collect();
    parts.join("; ")
}

/// Awaits all checks, and returns their joined evidence or the first error.
async fn check_all<E>(checks: impl Iterator<Item = impl Future<Output = Result<String, E>>>) -> Result<String, E> {
    Ok(try_join_all(checks).await?.join("; "))
}

/// Waits until Kubernetes has restarted the targets of a fault. If the fault killed one component, `start` is called
/// for each node whose other components exited too.
async fn wait_for_auto_restart(
    prober: &Prober,
    active: &ActiveFault,
    timeout: Ms,
    start: impl Fn(&str) + Copy,
) -> Result<String, String> {
    let targets = active.targets.iter();
    match active.fault.component {
        Some(_) => check_all(targets.map(|node| prober.wait_for_components(node, timeout, start))).await,
        None => check_all(targets.map(|node| prober.wait_for_rpc(node, None, timeout))).await,
    }
}
