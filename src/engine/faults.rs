//! The keeper of faults: one task that injects, verifies, ends and reverts them.
//!
//! What a node or a link suffers is a pure function of the set of faults that are on ([`want`], [`shapes`]): a node is down while any
//! fault holds it down, a link is cut while any fault cuts it, latencies add. So overlap, heal and the end of a timed fault are operations on
//! that set, never an "undo".
//!
//! The task itself never awaits the backend. Jobs apply each change, in order for each node and for the links ([`queue`]).

mod apply;
mod looks;
mod queue;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures::future::{join_all, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::error::Trouble;
use trialnet_model::link::{FULL_PACKET, LinkId, LinkShape, PacketShape, rate_queue};
use trialnet_model::process::{NodeState, RunState};
use trialnet_model::record::{FaultState, NodeEvent, Record};
use trialnet_model::spec::NodeSpec;
use trialnet_model::{
    App, BackendKind, DRAIN, Fault, FaultKind, Lasts, Ms, NodeName, OnRestart, Plan, REMOVAL, Removal, STOP_GRACE,
    Start, Stress,
};

use self::apply::DesiredState;
use self::looks::{Changes, next_look};
use self::queue::{Queues, Resource, Ticket};
use self::routes::RouteCheck;
use super::probe::{Delayed, Force, Miss, Pair, Prober, Samples, until};
use super::upgrade::{Move, Unmoved, replace};
use super::{Desk, at, internal, lock};
use crate::backend::{MachineStrike, NodeOps};

/// How long the effect of a fault may take to be seen; and how long, after a revert, what trialnet alone puts back: links, halted processes.
pub(super) const VERIFY: Ms = Ms::secs(5);
/// The same where a busy machine hides it for a while: of a delay.
const PATIENT: Ms = Ms::secs(10);
/// How long a core has to end by itself when its application is gone.
const CORE_ENDS: Ms = Ms::secs(3);
/// How long faults may take to be reverted before a network is removed.
pub(super) const RELEASE: Ms = Ms::secs(5);
/// The files that are looked for in a volume that was emptied.
const LEFT: [&str; 4] = ["*", "*/*", "*/*/*", "*/*/*/*"];
/// How often a revert is tried.
const REVERT_TRIES: u32 = 3;
/// How often it is looked again whether a fault strikes more than it names, where others came meanwhile.
const LOOKS_AGAIN: u32 = 3;
/// The pause before the second try; before the third it is twice as long.
const REVERT_AGAIN: Ms = Ms(300);
/// What waits longer than this says too late how much passes.
const LONG: Ms = Ms(250);

/// What the keeper is asked to do.
#[derive(Debug)]
pub(super) enum Request {
    /// Inject a fault on resolved targets; reply when its effect is verified.
    Inject(Fault, Vec<NodeName>, oneshot::Sender<Result<(), String>>),
    /// Replace the nodes of a batch of an upgrade; reply when they answer, or do not.
    Replace(Fault, Vec<Move>, oneshot::Sender<Result<(), Unmoved>>),
    /// End faults; reply when the revert is verified.
    Heal(Vec<String>, oneshot::Sender<Result<(), String>>),
    /// Start nodes, those that never ran before as they are here if they are; reply when they answer.
    Start(Vec<NodeName>, Vec<NodeSpec>, oneshot::Sender<Result<(), String>>),
    /// End all faults, the last one first.
    EndAll(oneshot::Sender<Result<(), String>>),
    /// Look at all faults that are on; reply when that is done.
    Look(oneshot::Sender<Result<(), String>>),
    /// From the keeper's own jobs: reply with what has to be seen of a fault under the others that are on now.
    LookFor(String, oneshot::Sender<Look>),
    /// Open links and resume nodes, and do not wait: the network is about to be removed.
    Release(oneshot::Sender<()>),
    /// Reply with what is on.
    Tell(oneshot::Sender<Held>),
    /// From the keeper's own jobs: the effect of a fault was seen at this moment, so its time runs.
    Runs(String, Instant),
    /// From the keeper's own jobs: the platform has brought the targets of a fault back, or has not.
    Returned(String, Result<String, String>),
    /// From the keeper's own jobs: another pod or container has taken the place of a target of a fault that does not outlast that.
    Dropped(String, NodeName, String),
    /// From the keeper's own jobs: nobody suffers a fault any more, and all its targets are back.
    Over(String),
    /// From the keeper's own jobs: components of a node are down that should not be.
    Raise(NodeName),
    /// From the keeper's own jobs: processes of these nodes were started anew.
    Remind(Vec<NodeName>),
    /// From the keeper's own jobs: these faults have been looked at for the last time and end now.
    Revert(Vec<String>, oneshot::Sender<Result<(), String>>),
}

/// Asks the keeper.
#[derive(Clone, Debug)]
pub(super) struct Faults {
    requests: mpsc::UnboundedSender<Request>,
    /// What the keeper and its jobs change.
    pub(super) changes: Changes,
}

impl Faults {
    /// Asks, and waits for the reply.
    pub(super) async fn ask<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, String> {
        let answer = self.begin(request).await;
        answer.map_err(|_| "the keeper of faults is gone".to_owned())
    }

    /// Asks at once: whoever asks something later is answered after this was heard.
    pub(super) fn begin<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> oneshot::Receiver<T> {
        let (reply, answer) = oneshot::channel();
        // A keeper that is gone drops the reply.
        drop(self.requests.send(request(reply)));
        answer
    }
}

/// What a keeper knows, for another that takes over from it: with that, what every node and link suffers is known.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Held {
    /// The faults that are on, in the order in which they were injected.
    pub on: Vec<HeldFault>,
    /// Nodes that were started, by themselves or by a step.
    pub present: BTreeSet<NodeName>,
}

/// A fault that is on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HeldFault {
    /// What it does. That it ends by itself after a while does not outlive the keeper that injected it.
    pub fault: Fault,
    /// Whom it struck.
    pub targets: Vec<NodeName>,
    /// Targets that a `start` has brought back since.
    pub started: BTreeSet<NodeName>,
}

impl Held {
    /// Before the first fault.
    #[must_use]
    pub fn begin(plan: &Plan) -> Self {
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

/// A fault that is on, as the keeper has it.
#[derive(Clone, Debug)]
struct Active {
    fault: Fault,
    targets: Vec<NodeName>,
    /// Whether the platform brings them back by itself.
    comes_back: bool,
    /// Targets that a `start` step has brought back since.
    started: BTreeSet<NodeName>,
    /// Whether its effect was seen.
    verified: bool,
    /// Whether others have kept from it all that it could have changed, ever since it came.
    idle: bool,
    ends: Option<Instant>,
    /// When it is looked at next.
    look: Option<Instant>,
    /// Targets for whom it is over, since others have taken their places.
    dropped: BTreeSet<NodeName>,
    /// Who looks whether others have.
    _watching: Option<Arc<AbortOnDropHandle<()>>>,
}

impl Active {
    fn of(
        plan: &Plan,
        HeldFault {
            fault,
            targets,
            started,
        }: HeldFault,
    ) -> Self {
        Self {
            comes_back: plan.comes_back(&fault),
            fault,
            targets,
            started,
            verified: false,
            idle: false,
            ends: None,
            look: None,
            dropped: BTreeSet::new(),
            _watching: None,
        }
    }

    /// Whether it is on a node, unless a `start` has ended that.
    fn is_on(&self, node: &str) -> bool {
        self.targets.iter().any(|target| target == node) && !self.dropped.contains(node)
    }

    /// What was seen of its effect.
    fn told(&self, seen: String) -> String {
        if self.idle {
            format!("nothing has changed yet: {}", self.idleness())
        } else {
            seen
        }
    }

    /// What is to be said of it while it is idle.
    fn idleness(&self) -> String {
        if self.fault.kind.is_of_links() {
            "none of its links had both ends up".to_owned()
        } else {
            format!("other faults kept {} down or halted", self.targets.join(", "))
        }
    }

    /// The targets that still suffer it.
    fn kept(&self) -> Vec<NodeName> {
        let kept = self.targets.iter().filter(|node| !self.dropped.contains(*node));
        kept.cloned().collect()
    }

    /// As if it were still on all of its targets.
    fn whole(&self) -> Self {
        Self {
            dropped: BTreeSet::new(),
            ..self.clone()
        }
    }

    /// Whether its effect is that the platform ends the pods or containers that were there.
    fn is_replaced(&self) -> bool {
        self.comes_back || self.fault.kind == FaultKind::Drain
    }

    fn held(&self) -> HeldFault {
        HeldFault {
            fault: self.fault.clone(),
            targets: self.targets.clone(),
            started: self.started.clone(),
        }
    }
}

/// What a node has to be under the faults that are on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Want {
    /// Not started yet.
    Absent,
    Down,
    Paused,
    /// It may be down, and the platform brings it back.
    Returning,
    Running,
}

/// Owns the faults that are on.
pub(super) struct Keeper {
    plan: Arc<Plan>,
    ops: Arc<dyn NodeOps>,
    prober: Prober,
    desk: Desk,
    on: Vec<Active>,
    /// What becomes of packets because of that.
    force: Force,
    /// Nodes that were started, by themselves or by a step.
    present: BTreeSet<NodeName>,
    /// Faults that have ended, but that the backend has not reverted yet.
    reverting: Arc<Mutex<Vec<Active>>>,
    /// Nodes whose `misbehave` fault ended while they were paused. They are told when they resume.
    still_misbehaving: BTreeSet<NodeName>,
    queues: Queues,
    /// Everything that takes time: effects and reverts that are being verified, nodes that stop or start.
    jobs: JoinSet<()>,
    changes: Changes,
    /// Where jobs report to.
    requests: mpsc::WeakUnboundedSender<Request>,
}

impl Keeper {
    /// Starts the keeper's task; it ends when all who can ask are gone.
    pub(super) fn spawn(plan: Arc<Plan>, prober: Prober, desk: Desk) -> Faults {
        let held = Held::begin(&plan);
        Self::resume(plan, prober, desk, held)
    }

    /// The same for a network that another keeper has left.
    pub(super) fn resume(plan: Arc<Plan>, prober: Prober, desk: Desk, held: Held) -> Faults {
        let (requests, mut inbox) = mpsc::unbounded_channel();
        let Held { on, present } = held;
        let known = |held| Active {
            verified: true,
            ..Active::of(&plan, held)
        };
        let on = on.into_iter().map(known).collect();
        let ops = Arc::clone(&prober.ops);
        let (jobs, changes) = (JoinSet::new(), Changes::default());
        let mut keeper = Self {
            plan,
            ops,
            prober,
            desk,
            on,
            force: Force::default(),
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
                keeper.wake();
                let next = (keeper.on.iter())
                    .flat_map(|active| [active.look, active.ends])
                    .flatten()
                    .min();
                tokio::select! {
                    biased;
                    // What is due comes first: nothing that anybody asks for may keep a fault on.
                    () = at(next) => keeper.end_timed(),
                    request = inbox.recv() => match request {
                        Some(request) => Box::pin(keeper.handle(request)).await,
                        None => return,
                    },
                    Some(done) = keeper.jobs.join_next() => {
                        // Whoever asked is told that the keeper is gone; nobody else would hear of it.
                        if let Err(panic) = done {
                            keeper.desk.record(internal("trialnet keeps its faults", &panic));
                        }
                    }
                }
            }
        });
        Faults { requests, changes }
    }

    async fn handle(&mut self, request: Request) {
        match request {
            Request::Inject(fault, targets, reply) => self.inject(fault, targets, reply),
            Request::Replace(fault, moves, reply) => self.replace(fault, moves, reply),
            Request::Heal(ids, reply) => self.heal(ids, reply),
            Request::Start(nodes, anew, reply) => self.start(nodes, anew, reply),
            Request::Tell(reply) => {
                let on = self.on.iter().map(Active::held).collect();
                let present = self.present.clone();
                // Who asked may have given up.
                drop(reply.send(Held { on, present }));
            }
            Request::EndAll(reply) => {
                let ids = self.on.iter().rev().map(|active| active.fault.id.clone()).collect();
                self.heal(ids, reply);
            }
            Request::Runs(id, since) => {
                if let Some(active) = self.on.iter_mut().find(|active| active.fault.id == id) {
                    active.verified = true;
                    if let Lasts::For(duration) = active.fault.lasts {
                        active.ends = Some(since + duration.duration());
                    }
                    active.look = next_look(since, active.ends);
                }
            }
            Request::Returned(id, seen) => self.returned(&id, seen),
            Request::Dropped(id, node, seen) => self.drop_target(&id, node, seen),
            Request::Over(id) => {
                if self.on.iter().any(|active| active.fault.id == id) {
                    let (reply, _ignored) = oneshot::channel();
                    self.revert_all(&[id], reply);
                }
            }
            Request::Raise(node) => self.raise_rest(node),
            Request::Remind(nodes) => self.remind(&nodes),
            Request::Revert(ids, reply) => self.revert_all(&ids, reply),
            Request::Look(reply) => self.look_at_all(reply),
            Request::LookFor(id, reply) => {
                if let Some(active) = self.on.iter().find(|active| active.fault.id == id) {
                    drop(reply.send(self.look_for(active)));
                }
            }
            Request::Release(reply) => {
                self.release().await;
                let _ = reply.send(());
            }
        }
    }

    /// Injects a fault; its effect is verified beside whatever else happens.
    fn inject(&mut self, fault: Fault, targets: Vec<NodeName>, reply: Reply) {
        self.desk.record(fault_record(
            &fault.id,
            FaultState::Planned,
            &targets,
            fault.kind.word().to_owned(),
        ));
        let held = HeldFault {
            fault,
            targets,
            started: BTreeSet::new(),
        };
        let mut active = Active::of(&self.plan, held);
        if active.fault.kind == FaultKind::Restart {
            return self.restart(active, reply);
        }
        active._watching = (active.fault.on_restart == OnRestart::Drop).then(|| Arc::new(self.watch(&active)));
        active.idle = self.is_idle(&active);
        let change = self.changes.begin();
        let (changes, mut begun) = (self.changes.clone(), self.changes.begun());
        self.on.push(active.clone());
        let (ticket, desired) = (self.ticket(&active), self.desired());
        let routes = self.route_check(&active);
        let look = self.look_for(&active);
        // One that another fault has ended is halted when that starts it again.
        let halted = self.halted(&active.targets);
        let (desk, prober, requests) = (self.desk.clone(), self.prober.clone(), self.requests.clone());
        let (plan, limit) = (Arc::clone(&self.plan), self.plan.limits.start);
        let drawn = self.is_drawn(&active.fault);
        self.jobs.spawn(async move {
            let record =
                |state, detail: String| desk.record(fault_record(&active.fault.id, state, &active.targets, detail));
            // Its misbehaviour may begin much later.
            let change = Some(change).filter(|_| !matches!(active.fault.kind, FaultKind::Misbehave { .. }));
            let ticket = ticket.wait().await;
            let struck = desired.apply_shared(&active.fault.kind, &active.targets).await;
            // What the platform replaces can be told from what was there only by what was there.
            let before = match before(&prober, &active).await {
                Ok(before) => before,
                Err(seen) => return drop(reply.send(Err(unseen(&desk, &active, seen, drawn)))),
            };
            let seen = match struck {
                Ok(()) => strike(&prober, &active, &halted).await,
                Err(trouble) => Err(trouble),
            };
            drop(ticket);
            if let Err(trouble) = seen {
                // Half of it may be done, so it stays on and is reverted like any other.
                desk.record(trouble.clone().into());
                drop(reply.send(Err(trouble.to_string())));
                return;
            }
            record(FaultState::Injected, String::new());
            // First, because the other probes cannot explain why a node that uses only UDP does not answer them.
            if let Some(routes) = &routes
                && let Err(miss) = routes.wait_for_use(&prober).await
            {
                return drop(reply.send(Err(unproven(&desk, &active, miss, drawn))));
            }
            let mut effect = match (active.is_replaced(), look.verify(&prober, None)) {
                (true, look) => match replaced(&prober, &active, &before).await {
                    Ok(replaced) => look.await.map(|seen| joined(replaced, seen)),
                    Err(miss) => Err(miss),
                },
                (false, look) => look.await,
            };
            for _ in 0..LOOKS_AGAIN {
                // What it leaves alone may have been struck by another that came meanwhile.
                let more = effect.as_ref().is_err_and(|miss| !miss.besides.is_empty());
                if !more || std::mem::replace(&mut begun, changes.begun()) == changes.begun() {
                    break;
                }
                let Some(look) = look_for_now(&requests, &active.fault.id).await else {
                    break;
                };
                effect = look.verify(&prober, None).await;
            }
            let seen = match recheck(routes.as_ref(), &prober).await.and(effect) {
                Ok(seen) => seen,
                Err(miss) => return drop(reply.send(Err(unproven(&desk, &active, miss, drawn)))),
            };
            let seen = match follow_up(&plan, &desk, &prober, &requests, &active).await {
                Ok(more) => joined(seen, more),
                Err(trouble) => {
                    desk.record(trouble.clone().into());
                    return drop(reply.send(Err(trouble.to_string())));
                }
            };
            record(FaultState::Verified, active.told(seen));
            let id = active.fault.id.clone();
            let say = |request| say(&requests, request);
            say(Request::Runs(id.clone(), Instant::now()));
            drop(change);
            drop(reply.send(Ok(())));
            if active.comes_back {
                let back = if active.fault.component.is_some() {
                    let raise = |node: &str| say(Request::Raise(node.to_owned()));
                    all(active.targets.iter().map(|node| prober.returned(node, limit, raise))).await
                } else {
                    all(active.targets.iter().map(|node| prober.answering(node, None, limit))).await
                };
                say(Request::Returned(id, back));
            }
        });
    }

    /// Whether it is one of the rehearsal, which no step waits for.
    fn is_drawn(&self, fault: &Fault) -> bool {
        let mut drawn = self.plan.chaos.iter().flat_map(|chaos| &chaos.schedule);
        drawn.any(|timed| timed.fault.id == fault.id)
    }

    /// Whether other faults keep from it all that it could change.
    fn is_idle(&self, active: &Active) -> bool {
        let already: &[Want] = match &active.fault.kind {
            kind if kind.is_of_links() => return self.live(links_of(&self.plan, active)).is_empty(),
            _ if active.comes_back || active.fault.wipe => return false,
            FaultKind::Kill | FaultKind::Stop => &[Want::Absent, Want::Down],
            FaultKind::Pause => &[Want::Absent, Want::Down, Want::Paused],
            _ => return false,
        };
        let other = |on: &&Active| on.fault.id != active.fault.id;
        let others: Vec<Active> = self.on.iter().filter(other).cloned().collect();
        let mut targets = active.targets.iter();
        targets.all(|node| already.contains(&want(&others, &self.present, node)))
    }

    /// What others have kept from a fault is its own doing once they have ended.
    fn wake(&mut self) {
        let idle = self.on.iter().map(|active| active.idle && self.is_idle(active));
        let idle: Vec<bool> = idle.collect();
        for (active, idle) in self.on.iter_mut().zip(idle) {
            active.idle = idle;
        }
    }

    /// The state that the backend must have under the faults that are active now.
    fn desired(&self) -> DesiredState {
        DesiredState {
            plan: Arc::clone(&self.plan),
            prober: self.prober.clone(),
            force: self.force.clone(),
            on: self.on.clone(),
            present: self.present.clone(),
        }
    }

    /// Joins the queues of the resources that a fault changes.
    fn ticket(&mut self, active: &Active) -> Ticket {
        if active.fault.kind.is_of_links() {
            self.queues.enter([Resource::Links])
        } else {
            self.queues.enter_nodes(&active.targets)
        }
    }

    /// Looks whether others take the places of a fault's targets.
    fn watch(&self, Active { fault, targets, .. }: &Active) -> AbortOnDropHandle<()> {
        let (ops, requests) = (Arc::clone(&self.ops), self.requests.clone());
        let (id, targets) = (fault.id.clone(), targets.clone());
        AbortOnDropHandle::new(tokio::spawn(async move {
            let look = async |node: &NodeName| match ops.another(node).await {
                Ok(seen) => say(&requests, Request::Dropped(id.clone(), node.clone(), seen)),
                Err(trouble) => tracing::debug!("nobody looks whether {node} is replaced: {trouble}"),
            };
            join_all(targets.iter().map(look)).await;
        }))
    }

    /// Another pod or container has taken the place of a target, which ends the fault there.
    fn drop_target(&mut self, id: &str, node: NodeName, seen: String) {
        let Some(active) = self.on.iter_mut().find(|active| active.fault.id == id) else {
            return;
        };
        active.dropped.insert(node.clone());
        let active = active.clone();
        let change = self.changes.begin();
        self.desk
            .record(fault_record(id, FaultState::Dropped, std::slice::from_ref(&node), seen));
        let (ticket, desired) = (self.ticket(&active), self.desired());
        let over =
            active.kept().is_empty() || active.fault.kind.is_of_links() && links_of(&self.plan, &active).is_empty();
        let (prober, requests, limit) = (self.prober.clone(), self.requests.clone(), self.plan.limits.start);
        self.jobs.spawn(async move {
            let ticket = ticket.wait().await;
            if let Err(trouble) = desired.drop_target(&active.fault.kind, &node).await {
                // The end of the fault tries again, and reports a failure.
                tracing::debug!("{} was dropped on {node}: {trouble}", active.fault.id);
            }
            drop(ticket);
            if over {
                let back = all(active.dropped.iter().map(|node| prober.answering(node, None, limit))).await;
                if let Err(seen) = back {
                    tracing::debug!("{} is over, but not all is back: {seen}", active.fault.id);
                }
                say(&requests, Request::Over(active.fault.id));
            }
            drop(change);
        });
    }

    /// A fault is over because the platform has brought its targets back; or they did not come in time.
    fn returned(&mut self, id: &str, seen: Result<String, String>) {
        // Somebody may have ended it before, and has waited for the same.
        let Some(position) = self.on.iter().position(|active| active.fault.id == id) else {
            return;
        };
        let active = self.on.remove(position);
        let record = |state, detail: String| {
            self.desk
                .record(fault_record(&active.fault.id, state, &active.targets, detail))
        };
        match seen {
            Ok(seen) => {
                record(FaultState::Reverted, String::new());
                record(FaultState::RevertVerified, seen);
            }
            Err(seen) => record(
                FaultState::RevertFailed,
                format!("the platform did not bring it back: {seen}"),
            ),
        }
    }

    /// What has to be seen while a fault is on, given the other faults of this moment.
    fn look_for(&self, active: &Active) -> Look {
        let Active { fault, targets, .. } = active;
        match &fault.kind {
            // What the platform has replaced is looked at beside this, and is not gone for long.
            _ if active.comes_back => Look::NOTHING,
            FaultKind::Drain | FaultKind::Cordon => Look::Machines(fault.id.clone(), Vec::new()),
            FaultKind::Machine(_) => Look::Machines(fault.id.clone(), targets.clone()),
            FaultKind::Kill | FaultKind::Stop | FaultKind::Remove(_) => {
                Look::Gone(targets.clone(), fault.component.clone())
            }
            // What another fault has ended is not halted.
            FaultKind::Pause => Look::Paused(self.halted(&active.kept())),
            FaultKind::Partition { one_way: true, .. } => {
                let cut = self.live(links_of(&self.plan, active));
                Look::Packets {
                    open: self.live(self.untouched(fault_links(&self.plan))),
                    packets: (self.expected(active, true), self.force.clone()),
                    cut,
                }
            }
            FaultKind::Loss { .. } => Look::Packets {
                cut: Vec::new(),
                open: Vec::new(),
                packets: (self.expected(active, true), self.force.clone()),
            },
            FaultKind::Bandwidth { .. } => {
                let streams = self.streams();
                Look::Bound {
                    bound: self.expected(active, false),
                    all: if streams {
                        Vec::new()
                    } else {
                        self.expected(active, true)
                    },
                    open: if streams {
                        self.live(self.untouched(fault_links(&self.plan)))
                    } else {
                        Vec::new()
                    },
                    force: self.force.clone(),
                }
            }
            FaultKind::Partition { .. } | FaultKind::Isolate => {
                let cut = self.live(links_of(&self.plan, active));
                Look::Cut {
                    cut,
                    open: self.live(self.untouched(fault_links(&self.plan))),
                }
            }
            FaultKind::Delay { .. } => {
                let shapes = shapes(&self.plan, &self.on);
                // The delays of a link add up, so that one that does nothing is not hidden by another; those that may end meanwhile apart.
                let stays = |other: &&Active| other.fault.id == fault.id || !matches!(other.fault.lasts, Lasts::For(_));
                let staying = self::shapes(&self.plan, self.on.iter().filter(stays));
                let delayed = |link: LinkId| {
                    let of_it = |shape: &&LinkShape| shape.link == link;
                    let now = shapes.iter().find(of_it)?;
                    let staying = staying.iter().find(of_it)?;
                    let least = Ms(staying.latency.0.saturating_sub(staying.jitter.0));
                    let most = now.latency + now.jitter + self.queued(&link);
                    (!now.cut).then_some(Delayed { link, least, most })
                };
                let links = self.live(links_of(&self.plan, active)).into_iter();
                Look::Slow {
                    links: links.filter_map(delayed).collect(),
                    spared: self.live(self.untouched(fault_links(&self.plan))),
                    samples: Samples::Claim,
                }
            }
            FaultKind::ReadOnly => Look::Locked(self.contained(&active.kept())),
            FaultKind::Stress(_) | FaultKind::Fill(_) => Look::Stressed {
                nodes: self.contained(&active.kept()),
                fault: fault.id.clone(),
                stress: fault.kind.beside().unwrap_or_default(),
            },
            FaultKind::Misbehave { how, .. } => Look::Misbehaving {
                targets: targets.clone(),
                how: how.clone(),
                limit: self.plan.limits.run,
            },
            FaultKind::Restart | FaultKind::Upgrade | FaultKind::Halt(_) => Look::NOTHING,
        }
    }

    /// Stops and starts nodes; all five states of a fault's life in one go.
    fn restart(&mut self, active: Active, reply: Reply) {
        if let Some(node) = active
            .targets
            .iter()
            .find(|node| want(&self.on, &self.present, node) != Want::Running)
        {
            let seen = format!("{node} is held by another fault and cannot be restarted");
            // Of a fault of a step, the step says it.
            if self.plan.faults().all(|(_, fault)| fault.id != active.fault.id) {
                self.desk.record(fault_record(
                    &active.fault.id,
                    FaultState::Skipped,
                    &active.targets,
                    seen.clone(),
                ));
            }
            drop(reply.send(Err(seen)));
            return;
        }
        let (desk, prober, limit) = (self.desk.clone(), self.prober.clone(), self.plan.limits.start);
        let (change, requests) = (self.changes.begin(), self.requests.clone());
        let drawn = self.is_drawn(&active.fault);
        let ticket = self.queues.enter_nodes(&active.targets);
        self.jobs.spawn(async move {
            drop(ticket.wait().await);
            let done = restart(&desk, &prober, &active, limit, drawn).await;
            drop(change);
            say(&requests, Request::Remind(active.targets));
            drop(reply.send(done));
        });
    }

    /// Replaces nodes by others on the same data.
    fn replace(&mut self, fault: Fault, moves: Vec<Move>, reply: oneshot::Sender<Result<(), Unmoved>>) {
        // A node whose replacement has failed is in nobody's hands.
        let held = |node: &&NodeName| want(&self.on, &self.present, node) != Want::Running;
        if let Some(node) = fault.targets.nodes().iter().find(held) {
            let seen = format!("{node} is held by another fault and cannot be replaced");
            drop(reply.send(Err(Unmoved::Undone(seen))));
            return;
        }
        let (desk, prober, limit) = (self.desk.clone(), self.prober.clone(), self.plan.limits.start);
        let (change, requests) = (self.changes.begin(), self.requests.clone());
        let ticket = self.queues.enter_nodes(fault.targets.nodes());
        self.jobs.spawn(async move {
            drop(ticket.wait().await);
            let done = replace(&desk, &prober, &fault, &moves, limit).await;
            drop(change);
            say(&requests, Request::Remind(fault.targets.nodes().to_vec()));
            drop(reply.send(done));
        });
    }

    /// Ends the faults whose time is over, and looks at those that are to be looked at.
    fn end_timed(&mut self) {
        let now = Instant::now();
        self.look_again(now);
        let due = |active: &&Active| active.ends.is_some_and(|ends| ends <= now);
        let ids: Vec<_> = self
            .on
            .iter()
            .filter(due)
            .map(|active| active.fault.id.clone())
            .collect();
        for id in ids {
            let (reply, _ignored) = oneshot::channel();
            self.revert_all(&[id], reply);
        }
    }

    /// Looks at faults for the last time; then they end, in the order given.
    fn heal(&mut self, ids: Vec<String>, reply: Reply) {
        let on: Vec<_> = self
            .on
            .iter()
            .filter(|active| ids.contains(&active.fault.id))
            .cloned()
            .collect();
        let looks = (on.into_iter()).filter_map(|active| Some((self.later_look(&active)?.of_its_own(), active)));
        let looking: Vec<_> = looks.map(|(look, active)| self.look_at(active, look, VERIFY)).collect();
        let requests = self.requests.clone();
        self.jobs.spawn(async move {
            join_all(looking).await;
            say(&requests, Request::Revert(ids, reply));
        });
    }

    /// Ends faults, in the order given for each node and for the links; the reply comes when all reverts are verified.
    fn revert_all(&mut self, ids: &[String], reply: Reply) {
        let (mut verifications, mut reverts, mut changes) = (Vec::new(), Vec::new(), Vec::new());
        for id in ids {
            let Some(position) = self.on.iter().position(|active| active.fault.id == *id) else {
                let targets = self
                    .plan
                    .fault(id)
                    .map(|fault| fault.targets.nodes().to_vec())
                    .unwrap_or_default();
                self.desk
                    .record(fault_record(id, FaultState::AlreadyEnded, &targets, String::new()));
                continue;
            };
            let active = self.on.remove(position);
            // Of what trialnet drew itself, or somebody did by hand, nobody expects anything.
            let expected = self.plan.faults().any(|(_, fault)| fault.id == *id);
            if active.idle && expected {
                let seen = format!("it changed nothing from its begin to its end: {}", active.idleness());
                let record = fault_record(&active.fault.id, FaultState::NoEffect, &active.targets, seen);
                self.desk.record(record);
            }
            changes.push(self.changes.begin());
            let crashed = self.crashed(&active);
            reverts.push(self.revert(active.clone()));
            verifications.push((active, crashed));
        }
        let (desk, prober) = (self.desk.clone(), self.prober.clone());
        let limit = self.plan.limits.start;
        let requests = self.requests.clone();
        let raise = move |node: &str| say(&requests, Request::Raise(node.to_owned()));
        let jobs: Vec<_> = verifications
            .into_iter()
            .map(|(active, crashed)| (self.back(&active), active, crashed))
            .collect();
        // After `back`, whose checks run when these reverts are done.
        lock(&self.reverting).extend(jobs.iter().map(|(_, active, _)| active.clone()));
        self.jobs.spawn(async move {
            // Each check expects the state after all of these reverts.
            let reverted = join_all(reverts).await;
            let verified = join_all(jobs.into_iter().zip(reverted).map(|((back, active, crashed), done)| {
                let (desk, prober, raise) = (&desk, &prober, &raise);
                async move {
                    let record =
                        |state, seen| desk.record(fault_record(&active.fault.id, state, &active.targets, seen));
                    let seen = match done {
                        Ok(()) => tokio::select! {
                            biased;
                            seen = back.verify(prober, limit, raise) => seen,
                            Some(node) = crashed => Err(format!("{node} was started, and has ended by itself")),
                        },
                        Err(trouble) => Err(trouble),
                    };
                    if active.comes_back && seen.is_ok() {
                        record(FaultState::Reverted, String::new());
                    }
                    match seen {
                        Ok(seen) => record(FaultState::RevertVerified, seen),
                        Err(seen) => {
                            record(FaultState::RevertFailed, seen.clone());
                            return Err(format!("{} could not be healed: {seen}", active.fault.id));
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

    /// The first of the nodes that a fault has held down which ends by itself from now on: nobody has to wait for its answer any more.
    fn crashed(&self, active: &Active) -> impl Future<Output = Option<NodeName>> + use<> {
        let held = matches!(active.fault.kind, FaultKind::Kill | FaultKind::Stop) && !active.comes_back;
        let ask = |node: NodeName| {
            let (reply, answer) = oneshot::channel();
            self.desk.tell(super::Message::Crashed(node.clone(), reply));
            async move { answer.await.ok().map(|()| node) }
        };
        let nodes = self.up(&active.targets).into_iter().filter(|_| held);
        let mut asked: FuturesUnordered<_> = nodes.map(ask).collect();
        async move { asked.next().await.flatten() }
    }

    /// Queues the revert of a fault that is no longer in the set. The future carries it out.
    fn revert(&mut self, active: Active) -> impl Future<Output = Result<(), String>> + use<> {
        let (ticket, desired) = (self.ticket(&active), self.desired());
        let (desk, requests) = (self.desk.clone(), self.requests.clone());
        let reverting = Arc::clone(&self.reverting);
        let mut misbehaving = Vec::new();
        if matches!(active.fault.kind, FaultKind::Misbehave { .. }) {
            self.still_misbehaving.extend(self.halted(&active.targets));
        } else if active.fault.kind == FaultKind::Pause {
            let resumed = |node: &&NodeName| want(&self.on, &self.present, node) == Want::Running;
            let resumed = active.targets.iter().filter(resumed);
            misbehaving.extend(resumed.filter_map(|node| self.still_misbehaving.take(node)));
        }
        async move {
            let Active { fault, targets, .. } = &active;
            let _ticket = ticket.wait().await;
            let done = tried(&fault.id, || async {
                desired.settle(&active).await?;
                try_join_all(misbehaving.iter().map(|node| desired.tame(node)))
                    .await
                    .map(drop)
            });
            let done = done.await;
            lock(&reverting).retain(|other| other.fault.id != fault.id);
            // The platform reverts such a fault, and only the probe shows when it has.
            if done.is_ok() && !active.comes_back {
                desk.record(fault_record(&fault.id, FaultState::Reverted, targets, String::new()));
            }
            if fault.kind.ends_processes() {
                say(&requests, Request::Remind(targets.clone()));
            } else if !misbehaving.is_empty() {
                say(&requests, Request::Remind(misbehaving));
            }
            done
        }
    }

    /// Starts what is down of a node, unless a fault holds it down.
    fn raise_rest(&mut self, node: NodeName) {
        if matches!(want(&self.on, &self.present, &node), Want::Running | Want::Returning) {
            let ops = Arc::clone(&self.ops);
            self.jobs.spawn(async move {
                // Whoever looks sees whether it runs.
                if let Err(trouble) = ops.start(&node).await {
                    tracing::debug!("{trouble}");
                }
            });
        }
    }

    /// Tells nodes to misbehave as the faults that are on say: a process that was started anew has forgotten it. One that was to crash has.
    fn remind(&mut self, nodes: &[NodeName]) {
        let limit = self.plan.limits.start;
        for active in &self.on {
            let FaultKind::Misbehave { how, .. } = &active.fault.kind else {
                continue;
            };
            let runs = |node: &&NodeName| want(&self.on, &self.present, node) == Want::Running && active.is_on(node);
            for node in nodes.iter().filter(runs).filter(|_| !how.starts_with("crash")) {
                let (prober, node, how) = (self.prober.clone(), node.clone(), how.clone());
                self.jobs.spawn(async move {
                    let telling = || async { tell(&prober, &node, Some(&how)).await.map_err(|trouble| trouble.seen) };
                    if let Err(seen) = until(limit, telling).await {
                        tracing::debug!("{node} was not told again to misbehave: {seen}");
                    }
                });
            }
        }
    }

    /// The pairs of nodes over which it can be seen that their rate is no longer bound: what waits for long says nothing of that.
    fn freed(&self, active: &Active) -> Vec<Pair> {
        let slow = shapes(&self.plan, &self.on);
        let waits = |pair: &Pair| {
            let long = |shape: &&LinkShape| shape.latency + shape.jitter > LONG;
            slow.iter()
                .filter(long)
                .any(|shape| joins(&shape.link, &pair.from, &pair.to))
        };
        let mut pairs = self.expected(active, false);
        pairs.retain(|pair| pair.rate.is_some() || !waits(pair));
        pairs
    }

    /// How long a full packet may wait in the queue of a link whose rate is bound.
    fn queued(&self, link: &LinkId) -> Ms {
        let filters = filters(&self.plan, &self.on);
        let of_link = filters.iter().filter(|shape| joins(link, &shape.from, &shape.to));
        let waits = of_link
            .filter_map(|shape| shape.rate)
            .map(|rate| Ms(rate_queue(rate) * FULL_PACKET * 8000 / rate.max(1)));
        waits.max().unwrap_or_default()
    }

    /// What has to be seen when a fault is gone, given the faults that are still on.
    fn back(&self, active: &Active) -> Back {
        let active = &active.whole();
        match &active.fault.kind {
            FaultKind::Bandwidth { rate, .. } => Back::Freed {
                links: self.live(self.untouched(links_of(&self.plan, active))),
                pairs: self.freed(active),
                was: *rate,
                force: self.force.clone(),
            },
            kind if kind.loses_packets() => Back::Packets(
                self.live(self.untouched(links_of(&self.plan, active))),
                (self.expected(active, false), self.force.clone()),
            ),
            FaultKind::Partition { .. } | FaultKind::Isolate | FaultKind::Delay { .. } => {
                let links = self.live(self.untouched(links_of(&self.plan, active)));
                let kind @ FaultKind::Delay { jitter, .. } = &active.fault.kind else {
                    return Back::Links(links);
                };
                // A link that is still as slow as the fault made it at least is not healed.
                let least = |link: &LinkId| (link.clone(), kind.latency(&link.from, &link.to).since(*jitter));
                Back::Quick(links.iter().map(least).collect())
            }
            FaultKind::Stress(_) => {
                let up = self.up(&active.targets);
                Back::Relieved(self.contained(&active.targets), active.fault.id.clone(), up)
            }
            FaultKind::Fill(_) => {
                let up = self.up(&active.targets);
                Back::Emptied(self.contained(&active.targets), active.fault.id.clone(), up)
            }
            FaultKind::ReadOnly => {
                let free = |nodes: Vec<NodeName>| nodes.into_iter().filter(|node| !is_locked(&self.on, node)).collect();
                Back::Unlocked(free(self.contained(&active.targets)), self.up(&active.targets))
            }
            FaultKind::Pause => Back::Resumed(self.up(&active.targets)),
            FaultKind::Cordon => Back::Open(active.fault.id.clone()),
            _ if active.comes_back && active.fault.component.is_some() => Back::Returned(self.up(&active.targets)),
            // Nobody halts what the platform brings back: that a pause has ended with it is seen when that is looked at.
            _ if active.comes_back => Back::Nodes(self.up(&active.targets), Vec::new()),
            _ => Back::Nodes(self.up(&active.targets), self.halted(&active.targets)),
        }
    }

    /// Starts nodes: those not yet started, and those that a kill or stop holds down (whose fault ends with its last target).
    fn start(&mut self, nodes: Vec<NodeName>, mut anew: Vec<NodeSpec>, reply: Reply) {
        // Who ran before has a state of its own.
        anew.retain(|spec| !self.present.contains(&spec.name));
        for node in &nodes {
            self.present.insert(node.clone());
            for active in &mut self.on {
                let held = matches!(active.fault.kind, FaultKind::Kill | FaultKind::Stop) && !active.comes_back;
                if held && active.targets.contains(node) {
                    active.started.insert(node.clone());
                }
            }
        }
        let change = self.changes.begin();
        let down = |node: &&NodeName| matches!(want(&self.on, &self.present, node), Want::Running | Want::Paused);
        let old = |node: &&NodeName| !anew.iter().any(|spec| spec.name == **node);
        let raised: Vec<NodeName> = nodes.iter().filter(down).filter(old).cloned().collect();
        let whole = |active: &Active| {
            !active.started.is_empty() && active.targets.iter().all(|target| active.started.contains(target))
        };
        let over: Vec<_> = self.on.extract_if(.., |active| whole(active)).collect();
        let (ticket, desired) = (self.queues.enter_nodes(&nodes), self.desired());
        let requests = self.requests.clone();
        let (desk, prober, limit) = (self.desk.clone(), self.prober.clone(), self.plan.limits.start);
        let halted = self.halted(&nodes);
        let awake = nodes.iter().filter(|node| !halted.contains(node)).cloned().collect();
        self.jobs.spawn(async move {
            let ticket = ticket.wait().await;
            if let Err(trouble) = try_join_all(raised.iter().map(|node| desired.raise(node))).await {
                desk.record(trouble.clone().into());
                drop(reply.send(Err(trouble.to_string())));
                return;
            }
            drop(ticket);
            say(&requests, Request::Remind(nodes));
            for Active { fault, targets, .. } in &over {
                desk.record(fault_record(&fault.id, FaultState::Reverted, targets, String::new()));
            }
            // In a cluster each gets another pod, which nothing else here waits for.
            if let Err(trouble) = try_join_all(anew.iter().map(|spec| prober.ops.replace(spec))).await {
                desk.record(trouble.clone().into());
                drop(reply.send(Err(trouble.to_string())));
                return;
            }
            let seen = Back::Nodes(awake, halted).verify(&prober, limit, |_| {}).await;
            drop(change);
            let (state, detail) = match &seen {
                Ok(seen) => (FaultState::RevertVerified, seen.clone()),
                Err(seen) => (FaultState::RevertFailed, seen.clone()),
            };
            for active in &over {
                desk.record(fault_record(&active.fault.id, state, &active.targets, detail.clone()));
            }
            drop(reply.send(seen.map(drop)));
        });
    }

    /// Takes every fault back, the last one first and without a look at what that does, within [`RELEASE`].
    ///
    /// Faults that affect nothing but their targets' own processes and volumes end with the network, and get no record.
    async fn release(&mut self) {
        // What is still being looked at would be looked at in a network that is going.
        self.jobs.shutdown().await;
        self.on.append(&mut lock(&self.reverting));
        // None waits for the one before: an agent that is away must not keep a node halted.
        let releases = self.on.iter().rev().map(|active| async {
            let releasing = tried(&active.fault.id, || self.let_go(active));
            let done = tokio::time::timeout(RELEASE.duration(), releasing).await;
            done.unwrap_or_else(|_| Err(format!("no answer within {RELEASE}")))
        });
        let released = join_all(releases).await;
        for (active, done) in self.on.drain(..).rev().zip(released) {
            let (state, detail) = match done {
                Ok(false) => continue,
                Ok(true) => (FaultState::Reverted, "the network is being removed".to_owned()),
                Err(seen) => (
                    FaultState::RevertFailed,
                    format!("{seen}; it ends with the network, or with its lease"),
                ),
            };
            self.desk
                .record(fault_record(&active.fault.id, state, &active.targets, detail));
        }
    }

    /// Takes one fault back, as if no other were on. Returns `false` if the fault is left to end with the network.
    async fn let_go(&self, active: &Active) -> Result<bool, Trouble> {
        let done = match &active.fault.kind {
            FaultKind::Pause => {
                let halted = self.halted(&active.targets);
                try_join_all(halted.iter().map(|node| self.ops.resume(node)))
                    .await
                    .map(drop)
            }
            kind if kind.loses_packets() => self.ops.filter(&[]).await,
            kind if kind.is_of_links() => self.ops.shape(&[]).await,
            kind if kind.beside().is_some() => {
                let none = BTreeMap::new();
                try_join_all(active.targets.iter().map(|node| self.ops.stress(node, &none)))
                    .await
                    .map(drop)
            }
            kind if kind.strikes_machines() => self.ops.restore_machines(&active.fault.id).await,
            _ => return Ok(false),
        };
        done.map(|()| true)
    }

    /// Links that no fault concerns.
    fn untouched(&self, links: Vec<LinkId>) -> Vec<LinkId> {
        let shapes = shapes(&self.plan, &self.on);
        let filters = filters(&self.plan, &self.on);
        let shaped = |link: &LinkId| shapes.iter().any(|shape| shape.link == *link);
        let filtered = |link: &LinkId| filters.iter().any(|shape| joins(link, &shape.from, &shape.to));
        (links.into_iter())
            .filter(|link| !shaped(link) && !filtered(link))
            .collect()
    }

    /// Whether what nodes say to each other can be looked at only as streams, over links that carry something.
    fn streams(&self) -> bool {
        self.plan.backend == BackendKind::Local
    }

    /// What share of the packets has to be lost between the nodes that a fault concerns, in each direction, under all faults that are on;
    /// with `others` also between all others.
    fn expected(&self, active: &Active, others: bool) -> Vec<Pair> {
        let filters = filters(&self.plan, &self.on);
        let mut links = links_of(&self.plan, active);
        if others {
            links.extend(fault_links(&self.plan));
        }
        if self.streams() {
            let shapes = shapes(&self.plan, &self.on);
            links.retain(|link| !shapes.iter().any(|shape| shape.cut && shape.link == *link));
        }
        let mut pairs: Vec<Pair> = Vec::new();
        for LinkId { from, to, .. } in self.live(links) {
            for (from, to) in [(&from, &to), (&to, &from)] {
                let shape = (filters.iter()).find(|shape| (&shape.from, &shape.to) == (from, to));
                if !pairs.iter().any(|pair| (&pair.from, &pair.to) == (from, to)) {
                    pairs.push(Pair {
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

    /// The nodes that run and answer.
    fn up(&self, nodes: &[NodeName]) -> Vec<NodeName> {
        let up = |node: &&NodeName| {
            want(&self.on, &self.present, node) == Want::Running
                && !told(&self.on, node, &MUTE)
                && !has_no_room(&self.on, node)
        };
        nodes.iter().filter(up).cloned().collect()
    }

    /// The nodes that are there and that a fault halts.
    fn halted(&self, nodes: &[NodeName]) -> Vec<NodeName> {
        let halted = |node: &&NodeName| want(&self.on, &self.present, node) == Want::Paused;
        nodes.iter().filter(halted).cloned().collect()
    }

    /// The nodes whose containers are there, whatever becomes of the processes in them.
    fn contained(&self, nodes: &[NodeName]) -> Vec<NodeName> {
        let away = |node: &NodeName| {
            let kind = |active: &Active| active.fault.kind.strikes_machines() && active.fault.kind != FaultKind::Cordon;
            let takes = |active: &&Active| active.comes_back || kind(active);
            let mut taken = self.on.iter().filter(takes);
            taken.any(|active| active.targets.contains(node))
        };
        let there = |node: &&NodeName| self.present.contains(*node) && !away(node);
        nodes.iter().filter(there).cloned().collect()
    }

    /// Whether a node may still be down or paused, because the backend has not reverted a fault that has ended.
    fn awaits_revert(&self, node: &str) -> bool {
        let stops = |kind: &FaultKind| kind.ends_processes() || *kind == FaultKind::Pause;
        let reverting = lock(&self.reverting);
        (reverting.iter()).any(|active| stops(&active.fault.kind) && active.is_on(node))
    }

    /// Links whose ends are both up, so that bytes could pass.
    fn live(&self, links: Vec<LinkId>) -> Vec<LinkId> {
        let up = |node: &str| {
            want(&self.on, &self.present, node) == Want::Running
                && !self.awaits_revert(node)
                && !told(&self.on, node, &["crash"])
                && !has_no_room(&self.on, node)
        };
        links
            .into_iter()
            .filter(|link| up(&link.from) && up(&link.to))
            .collect()
    }
}

/// Tries the revert of a fault up to [`REVERT_TRIES`] times; what was in the way at the last, in words.
async fn tried<T, Reverting>(id: &str, revert: impl Fn() -> Reverting) -> Result<T, String>
where
    Reverting: Future<Output = Result<T, Trouble>>,
{
    for tries in 1..REVERT_TRIES {
        let trouble = match revert().await {
            Ok(done) => return Ok(done),
            Err(trouble) => trouble,
        };
        tracing::warn!("revert of {id} failed: {trouble}");
        // Whatever was in the way has a moment to pass, and a longer one the next time.
        tokio::time::sleep(REVERT_AGAIN.duration() * tries).await;
    }
    revert().await.map_err(|trouble| trouble.to_string())
}

/// Tells the keeper something from one of its own jobs; one that is gone has no use for it.
fn say(requests: &mpsc::WeakUnboundedSender<Request>, request: Request) {
    if let Some(requests) = requests.upgrade() {
        drop(requests.send(request));
    }
}

/// The answer to whoever asked the keeper.
type Reply = oneshot::Sender<Result<(), String>>;

/// What has to be seen while a fault is on.
#[derive(Debug)]
pub(super) enum Look {
    /// All processes of these nodes, or of this component of each.
    Gone(Vec<NodeName>, Option<String>),
    Paused(Vec<NodeName>),
    /// The machines that this fault has struck are cordoned, drained or off, and these nodes do not answer.
    Machines(String, Vec<NodeName>),
    Cut {
        cut: Vec<LinkId>,
        open: Vec<LinkId>,
    },
    /// Some links are slow, and others are not.
    Slow {
        links: Vec<Delayed>,
        spared: Vec<LinkId>,
        samples: Samples,
    },
    /// Nothing over some connections, and these shares of packets lost.
    Packets {
        cut: Vec<LinkId>,
        open: Vec<LinkId>,
        packets: (Vec<Pair>, Force),
    },
    /// What passes from node to node where that is bound, and of all others everything but what is lost; bytes over other links.
    Bound {
        bound: Vec<Pair>,
        all: Vec<Pair>,
        open: Vec<LinkId>,
        force: Force,
    },
    /// About these shares of packets lost, at a glance.
    Lost(Vec<Pair>, Force),
    /// So much is used beside each program of these nodes for this fault.
    Stressed {
        nodes: Vec<NodeName>,
        fault: String,
        stress: Stress,
    },
    /// Nobody can write to the volumes of these nodes.
    Locked(Vec<NodeName>),
    Misbehaving {
        targets: Vec<NodeName>,
        how: String,
        limit: Ms,
    },
}

impl Look {
    /// Nothing has to be seen.
    const NOTHING: Self = Self::Gone(Vec::new(), None);

    /// The same without what the fault leaves alone.
    fn of_its_own(self) -> Self {
        let none = Vec::new;
        match self {
            Self::Cut { cut, open: _ } => Self::Cut { cut, open: none() },
            Self::Slow { links, samples, .. } => Self::Slow {
                links,
                spared: none(),
                samples,
            },
            Self::Bound { bound, all, force, .. } => Self::Bound {
                bound,
                all,
                open: none(),
                force,
            },
            other => other,
        }
    }

    /// Looks from outside the injector, where no limit is given for as long as it usually takes; the evidence in words.
    async fn verify(&self, prober: &Prober, limit: Option<Ms>) -> Result<String, Miss> {
        let patient = limit.unwrap_or(PATIENT);
        let limit = limit.unwrap_or(VERIFY);
        match self {
            Self::Gone(nodes, component) => {
                all(nodes.iter().map(|node| prober.gone(node, component.as_deref(), limit))).await
            }
            Self::Paused(nodes) => all(nodes.iter().map(|node| prober.paused(node, limit))).await,
            Self::Machines(fault, silent) => {
                let machines = prober.machines(fault, limit).await?;
                let silent = all(silent.iter().map(|node| prober.silent(node, limit))).await?;
                Ok(joined(machines, silent))
            }
            Self::Cut { cut, open } => prober.cut(cut, open, limit).await,
            Self::Packets { cut, open, packets } => {
                let (pairs, force) = packets;
                let lost = prober.lost(pairs, force, Samples::Claim, limit);
                if cut.is_empty() && open.is_empty() {
                    return lost.await;
                }
                let bytes = prober.cut(cut, open, limit).await?;
                Ok(format!("{bytes}; {}", lost.await?))
            }
            Self::Bound {
                bound,
                all,
                open,
                force,
            } => {
                let passed = prober.bound(bound, force, limit).await?;
                if !open.is_empty() {
                    return Ok(joined(passed, prober.open(open, limit).await?));
                }
                if all.iter().all(|pair| pair.rate.is_some()) {
                    return Ok(passed);
                }
                Ok(joined(passed, prober.lost(all, force, Samples::Claim, limit).await?))
            }
            Self::Lost(pairs, force) => prober.lost(pairs, force, Samples::Glance, limit).await,
            Self::Slow { links, spared, samples } => prober.slow(links, spared, *samples, patient).await,
            Self::Locked(nodes) => all(nodes.iter().map(|node| prober.locked(node, true, limit))).await,
            Self::Stressed { nodes, fault, stress } => {
                all(nodes.iter().map(|node| prober.stressed(node, fault, *stress, limit))).await
            }
            Self::Misbehaving { targets, how, limit } => {
                all(targets.iter().map(|node| prober.misbehaving(node, how, *limit))).await
            }
        }
    }
}

/// What has to be seen when a fault is gone.
enum Back {
    /// Nodes that answer, and those that another fault halts.
    Nodes(Vec<NodeName>, Vec<NodeName>),
    Resumed(Vec<NodeName>),
    /// The machines that this fault had cordoned take pods.
    Open(String),
    /// Nodes of which the platform brings one component back.
    Returned(Vec<NodeName>),
    /// Nodes beside whose programs nothing is used for this fault, and those that answer.
    Relieved(Vec<NodeName>, String, Vec<NodeName>),
    /// The same of nodes some of which may have ended for want of room, and have to be started.
    Emptied(Vec<NodeName>, String, Vec<NodeName>),
    /// Nodes to whose volumes everybody can write, and those of which whatever ended has to be started.
    Unlocked(Vec<NodeName>, Vec<NodeName>),
    /// Links that carry bytes.
    Links(Vec<LinkId>),
    /// The same, each the first byte sooner than its time.
    Quick(BTreeMap<LinkId, Ms>),
    /// Links that carry bytes, and what share of the packets is still lost.
    Packets(Vec<LinkId>, (Vec<Pair>, Force)),
    /// Links that carry bytes, and more of them than they could at this rate in bits a second, unless another binds them.
    Freed {
        links: Vec<LinkId>,
        pairs: Vec<Pair>,
        was: u64,
        force: Force,
    },
}

impl Back {
    /// Nodes have until `limit` to answer; `raise` has started what is down of one.
    async fn verify(&self, prober: &Prober, limit: Ms, raise: impl Fn(&str)) -> Result<String, String> {
        let words = |miss: Miss| miss.seen;
        let nodes = match self {
            Self::Links(links) => return prober.open(links, VERIFY).await.map_err(words),
            Self::Quick(links) => return prober.quick(links, PATIENT).await.map_err(words),
            Self::Packets(links, (pairs, force)) => {
                let packets = prober.lost(pairs, force, Samples::Claim, VERIFY).await.map_err(words)?;
                let bytes = prober.open(links, VERIFY).await.map_err(words)?;
                return Ok(format!("{packets}; {bytes}"));
            }
            Self::Freed {
                links,
                pairs,
                was,
                force,
            } => {
                let freed = prober.freed(pairs, *was, force, VERIFY).await.map_err(words)?;
                let bytes = prober.open(links, VERIFY).await.map_err(words)?;
                return Ok(joined(freed, bytes));
            }
            Self::Resumed(nodes) => {
                all(nodes.iter().map(|node| prober.awake(node, VERIFY)))
                    .await
                    .map_err(words)?;
                nodes
            }
            Self::Open(fault) => return prober.machines(fault, VERIFY).await.map_err(words),
            Self::Returned(nodes) => {
                return all(nodes.iter().map(|node| prober.returned(node, limit, &raise))).await;
            }
            Self::Relieved(nodes, fault, up) => {
                all(nodes.iter().map(|node| prober.relieved(node, fault, VERIFY)))
                    .await
                    .map_err(words)?;
                up
            }
            Self::Unlocked(nodes, up) => {
                let open = all(nodes.iter().map(|node| prober.locked(node, false, VERIFY)));
                let open = open.await.map_err(words)?;
                let back = all(up.iter().map(|node| prober.returned(node, limit, &raise))).await?;
                return Ok(joined(open, back));
            }
            Self::Emptied(nodes, fault, up) => {
                all(nodes.iter().map(|node| prober.relieved(node, fault, VERIFY)))
                    .await
                    .map_err(words)?;
                return all(up.iter().map(|node| prober.returned(node, limit, &raise))).await;
            }
            Self::Nodes(nodes, halted) => {
                let halted = all(halted.iter().map(|node| prober.paused(node, VERIFY)));
                let halted = halted.await.map_err(words)?;
                let up = all(nodes.iter().map(|node| prober.answering(node, None, limit))).await?;
                return Ok(joined(halted, up));
            }
        };
        all(nodes.iter().map(|node| prober.answering(node, None, limit))).await
    }
}

/// The targets of a fault as they are before it strikes, where its effect can be told only by that.
async fn before(prober: &Prober, active: &Active) -> Result<Vec<NodeState>, String> {
    if !active.is_replaced() {
        return Ok(Vec::new());
    }
    try_join_all(active.targets.iter().map(|node| prober.state(node))).await
}

/// That the platform has replaced or ended what a fault struck.
async fn replaced(prober: &Prober, active: &Active, before: &[NodeState]) -> Result<String, Miss> {
    let Active { fault, targets, .. } = active;
    let (removed, limit) = match fault.kind {
        FaultKind::Remove(Removal::Delete { grace }) => (true, REMOVAL + grace.unwrap_or_default()),
        FaultKind::Remove(_) | FaultKind::Drain => (true, REMOVAL),
        // That too is known only when the kubelet has told it.
        _ => (false, REMOVAL),
    };
    let how = (removed, fault.component.as_deref());
    let nodes = targets.iter().zip(before);
    all(nodes.map(|(node, before)| prober.replaced(node, before, how, limit))).await
}

/// What is still to be done when the effect of a fault was seen; in words, what nobody would expect of it.
async fn follow_up(
    plan: &Plan,
    desk: &Desk,
    prober: &Prober,
    requests: &mpsc::WeakUnboundedSender<Request>,
    active: &Active,
) -> Result<String, Trouble> {
    wipe(desk, prober, active).await?;
    if plan.network.app.is_none() || active.fault.component.as_deref() != Some(App::COMPONENT) {
        return Ok(String::new());
    }
    let ended = try_join_all(active.targets.iter().map(|node| end_core(prober, requests, node))).await?;
    Ok(ended.into_iter().fold(String::new(), joined))
}

/// Waits until a core that has lost its application has ended, and kills one that does not: with a request under way CometBFT 0.38 may hang in its
/// shutdown, and goes on answering over RPC.
async fn end_core(
    prober: &Prober,
    requests: &mpsc::WeakUnboundedSender<Request>,
    node: &str,
) -> Result<String, Trouble> {
    let ended = until(CORE_ENDS, || async {
        let mut components = prober.state(node).await?.components.into_iter();
        match components.any(|component| component.name == App::CORE && component.run != RunState::Gone) {
            true => Err(format!("{} of {node} has not ended with its application", App::CORE)),
            false => Ok(()),
        }
    });
    let Err(seen) = ended.await else {
        return Ok(String::new());
    };
    prober.ops.kill(node, Some(App::CORE)).await?;
    // The fault may have been ended by hand meanwhile.
    say(requests, Request::Raise(node.to_owned()));
    Ok(format!("{seen}, and was killed"))
}

/// Empties the volumes of the targets, if the fault says so; the data of a removed pod go with it.
async fn wipe(desk: &Desk, prober: &Prober, Active { fault, targets, .. }: &Active) -> Result<(), Trouble> {
    if !fault.wipe {
        return Ok(());
    }
    if !matches!(fault.kind, FaultKind::Remove(_) | FaultKind::Drain) {
        try_join_all(targets.iter().map(|node| prober.ops.wipe(node))).await?;
        try_join_all(targets.iter().map(|node| is_empty(prober, node))).await?;
    }
    for node in targets {
        desk.record(Record::Node {
            node: node.clone(),
            event: NodeEvent::Wiped,
        });
    }
    Ok(())
}

/// That a look of its own finds none of a node's files any more.
async fn is_empty(prober: &Prober, node: &str) -> Result<(), Trouble> {
    for pattern in LEFT {
        if let Some(left) = prober.ops.digests(node, pattern).await?.first() {
            return Err(Trouble {
                code: "infra/fault-no-effect".to_owned(),
                node: Some(node.to_owned()),
                expected: "no file in a volume that was wiped".to_owned(),
                seen: format!("{} is there, with {} bytes", left.file, left.size),
            });
        }
    }
    Ok(())
}

/// Does to nodes what a fault says, where that is to halt them to those that are there; links have been shaped before.
async fn strike(prober: &Prober, active: &Active, halted: &[NodeName]) -> Result<(), Trouble> {
    let Active { fault, targets, .. } = active;
    let (ops, component) = (&prober.ops, fault.component.as_deref());
    match &fault.kind {
        FaultKind::Kill if active.comes_back => try_join_all(targets.iter().map(|node| ops.crash(node, component)))
            .await
            .map(drop),
        FaultKind::Kill => try_join_all(targets.iter().map(|node| ops.kill(node, component)))
            .await
            .map(drop),
        FaultKind::Remove(how) => try_join_all(targets.iter().map(|node| ops.remove(node, *how)))
            .await
            .map(drop),
        FaultKind::Drain => {
            ops.strike_machines(&fault.id, targets, MachineStrike::Drain(DRAIN))
                .await
        }
        FaultKind::Cordon => ops.strike_machines(&fault.id, targets, MachineStrike::Cordon).await,
        FaultKind::Machine(how) => ops.strike_machines(&fault.id, targets, MachineStrike::Fail(*how)).await,
        FaultKind::Pause => try_join_all(halted.iter().map(|node| ops.pause(node))).await.map(drop),
        FaultKind::ReadOnly => try_join_all(targets.iter().map(|node| ops.lock_volume(node, true)))
            .await
            .map(drop),
        FaultKind::Stop => try_join_all(targets.iter().map(|node| ops.stop(node, STOP_GRACE)))
            .await
            .map(drop),
        FaultKind::Misbehave { how, .. } => try_join_all(targets.iter().map(|node| tell(prober, node, Some(how))))
            .await
            .map(drop),
        _ => Ok(()),
    }
}

/// Tells a devnode to misbehave, or to behave.
async fn tell(prober: &Prober, node: &str, how: Option<&str>) -> Result<(), Trouble> {
    let Some(rpc) = prober.rpc.get(node) else {
        return Ok(());
    };
    let told = match how {
        Some(how) => rpc.misbehave(how).await,
        None => rpc.behave().await,
    };
    told.map_err(|error| Trouble {
        code: "infra/rpc".to_owned(),
        node: Some(node.to_owned()),
        expected: format!("{node} takes the order {}", how.unwrap_or("to behave")),
        seen: error.to_string(),
    })
}

/// Stops and starts the targets of a restart; `drawn` by the rehearsal, or asked for by a step.
async fn restart(desk: &Desk, prober: &Prober, active: &Active, limit: Ms, drawn: bool) -> Result<(), String> {
    let Active { fault, targets, .. } = active;
    let record = |state, detail: String| desk.record(fault_record(&fault.id, state, targets, detail));
    let broken = |trouble: Trouble| {
        desk.record(trouble.clone().into());
        trouble.to_string()
    };
    let old = try_join_all(targets.iter().map(|node| prober.generation(node))).await;
    let old = old.map_err(|seen| unseen(desk, active, seen, drawn))?;
    try_join_all(targets.iter().map(|node| prober.ops.stop(node, STOP_GRACE)))
        .await
        .map_err(broken)?;
    record(FaultState::Injected, String::new());
    let start = || try_join_all(targets.iter().map(|node| prober.ops.start(node)));
    let gone = match all(targets.iter().map(|node| prober.gone(node, None, VERIFY))).await {
        Ok(gone) => gone,
        Err(miss) => {
            let seen = unproven(desk, active, miss, drawn);
            // Whatever could be seen of it, nobody is left down.
            start().await.map_err(broken)?;
            return Err(seen);
        }
    };
    wipe(desk, prober, active).await.map_err(broken)?;
    record(FaultState::Verified, gone);
    start().await.map_err(broken)?;
    record(FaultState::Reverted, String::new());
    let back = all(targets
        .iter()
        .zip(old)
        .map(|(node, old)| prober.answering(node, Some(old), limit)))
    .await;
    let back = back.inspect_err(|seen| record(FaultState::RevertFailed, seen.clone()))?;
    record(FaultState::RevertVerified, back);
    Ok(())
}

/// Records what was seen instead of a fault's effect; nothing where nobody could look.
fn missed(desk: &Desk, active: &Active, miss: &Miss) {
    let besides = &miss.besides;
    let targets = if besides.is_empty() { &active.targets } else { besides };
    if let Some(state) = miss.state() {
        desk.record(fault_record(&active.fault.id, state, targets, miss.seen.clone()));
    }
}

/// Records why a fault that strikes was not seen to have its effect; in words.
fn unproven(desk: &Desk, active: &Active, miss: Miss, drawn: bool) -> String {
    missed(desk, active, &miss);
    match miss.state() {
        Some(_) => miss.seen,
        None => unseen(desk, active, miss.seen, drawn),
    }
}

/// Records that nobody could look at the targets of a fault that the rehearsal has `drawn`: it would be on for ever. Of any other the step that waits
/// for it says so.
fn unseen(desk: &Desk, active: &Active, seen: String, drawn: bool) -> String {
    if drawn {
        let Fault { id, kind, .. } = &active.fault;
        let trouble = Trouble {
            code: "infra/fault-failed".to_owned(),
            node: None,
            expected: format!("somebody can look whether the {} {id:?} has its effect", kind.word()),
            seen: seen.clone(),
        };
        desk.record(trouble.into());
    }
    seen
}

/// What has to be seen of a fault under the others that are on now; `None`: it is over.
async fn look_for_now(requests: &mpsc::WeakUnboundedSender<Request>, id: &str) -> Option<Look> {
    let (reply, answer) = oneshot::channel();
    say(requests, Request::LookFor(id.to_owned(), reply));
    answer.await.ok()
}

/// What a node has to be under these faults.
fn want(on: &[Active], present: &BTreeSet<NodeName>, node: &str) -> Want {
    if !present.contains(node) {
        return Want::Absent;
    }
    let struck = |active: &&Active| active.is_on(node) && !active.started.contains(node);
    let mut want = Want::Running;
    for active in on.iter().filter(struck) {
        match active.fault.kind {
            _ if active.comes_back && want == Want::Running => want = Want::Returning,
            _ if active.comes_back => {}
            FaultKind::Kill | FaultKind::Stop | FaultKind::Machine(_) => return Want::Down,
            FaultKind::Pause => want = Want::Paused,
            // There may be another machine for it.
            FaultKind::Drain if want == Want::Running => want = Want::Returning,
            _ => {}
        }
    }
    want
}

/// The ways to misbehave in which a devnode gives no answer that could be taken.
const MUTE: [&str; 7] = [
    "crash",
    "hang",
    "garbage",
    "endless-body",
    "half-body",
    "wrong-types",
    "redirect",
];

/// Whether a node was told to misbehave in one of these ways, whether that has begun or not.
fn told(on: &[Active], node: &str, ways: &[&str]) -> bool {
    on.iter().any(|active| match &active.fault.kind {
        FaultKind::Misbehave { how, .. } => {
            let word = how.split(['=', ':', '@']).next().unwrap_or_default();
            ways.contains(&word) && active.targets.iter().any(|target| target == node)
        }
        _ => false,
    })
}

/// Whether a node cannot write, and may have ended for it.
fn has_no_room(on: &[Active], node: &str) -> bool {
    on.iter()
        .any(|active| active.fault.kind.stops_writing() && active.is_on(node))
}

/// Whether nobody is to write to the volume of a node.
fn is_locked(on: &[Active], node: &str) -> bool {
    on.iter()
        .any(|active| active.fault.kind == FaultKind::ReadOnly && active.is_on(node))
}

/// What is used beside the programs of a node under these faults: each by itself, so they add up.
fn stresses(on: &[Active], node: &str) -> BTreeMap<String, Stress> {
    let stress = |active: &Active| {
        let drops = active.fault.on_restart == OnRestart::Drop;
        let stress = active.fault.kind.beside()?;
        Some((active.fault.id.clone(), Stress { drops, ..stress }))
    };
    let of_it = on.iter().filter(|active| active.is_on(node));
    of_it.filter_map(stress).collect()
}

/// The shapes of all links that are not clear under these faults.
fn shapes<'a>(plan: &Plan, on: impl IntoIterator<Item = &'a Active>) -> Vec<LinkShape> {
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
            // Where another fault stays, the link is made clear of this one as soon as it is seen.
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

/// Whether a link is between these two, whoever dials.
fn joins(link: &LinkId, one: &str, other: &str) -> bool {
    (link.from == one && link.to == other) || (link.to == one && link.from == other)
}

/// What becomes of packets under these faults: each fault loses them by itself, so the shares that pass are multiplied; of rates the least counts.
fn filters(plan: &Plan, on: &[Active]) -> Vec<PacketShape> {
    let mut all: BTreeMap<(NodeName, NodeName), (f64, Option<u64>)> = BTreeMap::new();
    for active in on.iter().filter(|active| active.fault.kind.loses_packets()) {
        let links = links_of(plan, active);
        let pairs: BTreeSet<_> = (links.iter())
            .flat_map(|link| [(&link.from, &link.to), (&link.to, &link.from)])
            .collect();
        for (from, to) in pairs {
            let (lost, bound) = match &active.fault.kind {
                FaultKind::Loss { percent, .. } => (percent / 100.0, None),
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

/// Whether a fault is meant to affect the traffic between two nodes.
fn concerns(active: &Active, from: &str, to: &str) -> bool {
    let named = match &active.fault.kind {
        FaultKind::Partition { sides, .. } => {
            let side = |node: &str| sides.iter().position(|side| side.iter().any(|name| name == node));
            side(from) != side(to)
        }
        FaultKind::Isolate => active.targets.iter().any(|target| target == from || target == to),
        FaultKind::Delay { links, .. } | FaultKind::Loss { links, .. } | FaultKind::Bandwidth { links, .. } => links
            .iter()
            .any(|(a, b)| (a == from && b == to) || (a == to && b == from)),
        _ => false,
    };
    named && !active.dropped.contains(from) && !active.dropped.contains(to)
}

/// The links that a fault concerns; none for a fault of nodes.
fn links_of(plan: &Plan, active: &Active) -> Vec<LinkId> {
    let mut links = fault_links(plan);
    links.retain(|link| concerns(active, &link.from, &link.to));
    links
}

/// Every link of the plan.
pub fn all_links(plan: &Plan) -> Vec<LinkId> {
    link_ids(plan, &plan.network.links)
}

/// Every link on which a fault can act.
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
async fn recheck(routes: Option<&RouteCheck>, prober: &Prober) -> Result<(), Miss> {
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

/// Evidence that belongs together; either may be empty.
fn joined(one: String, other: String) -> String {
    let parts: Vec<String> = [one, other].into_iter().filter(|part| !part.is_empty()).collect();
    parts.join("; ")
}

/// Waits for all; the evidence of each, or the first that failed.
async fn all<E>(checks: impl Iterator<Item = impl Future<Output = Result<String, E>>>) -> Result<String, E> {
    Ok(try_join_all(checks).await?.join("; "))
}
