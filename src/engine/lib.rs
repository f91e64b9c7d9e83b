//! The engine: starts a plan's network, runs its steps, and tears it down.
//!
//! One dispatcher owns the run. It timestamps every record, feeds it to the judge and the reporters, and answers
//! queries about the judge's state. The steps and the faults each run in their own task and only send records and
//! queries; they never print or judge.

pub mod backend;
mod backlog;
mod chaos;
mod corrupt;
mod faults;
mod governance;
mod load;
mod logs;
mod manual_heal;
mod membership;
mod probe;
mod repeat;
mod session;
mod snapshots;
mod state_sync;
mod steps;
mod upgrade;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use backlog::{Backlog, Input};
pub use faults::{FaultSet, StoredFault, all_links};
use futures::FutureExt;
pub use manual_heal::{HealRequests, Healer, heal_channel};
pub use probe::poll_until;
pub use session::{RenderInputs, SessionClient};
pub use steps::{node_requests, observer};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use trialnet_chain::Chain;
use trialnet_chain::clock::Clock;
use trialnet_chain::observe::stream::StreamEvent;
use trialnet_judge::{GateStatus, HaltStatus, Judge, StepOutcome};
use trialnet_model::record::{Event, Record, TimedRecord};
use trialnet_model::verdict::{Class, Report, Verdict};
use trialnet_model::{FORMAT, Ms, Plan};
pub use upgrade::render_upgrades;

use crate::backend::{Deployer, Teardown};

/// The inputs of a run.
pub struct Setup<'a> {
    /// The plan to run.
    pub plan: Arc<Plan>,
    /// The run's unique ID.
    pub run: String,
    /// The backend.
    pub deployer: Arc<dyn Deployer>,
    /// The channel for records from the backend (process starts and exits, errors) and from the engine. Sharing one
    /// channel keeps a cause ahead of its effect, whichever side reports each.
    pub records: mpsc::UnboundedSender<Record>,
    /// The receiver of `records`.
    pub events: mpsc::UnboundedReceiver<Record>,
    /// The chain.
    pub adapter: &'static dyn Chain,
    /// Ends the run early.
    pub cancel: Cancel,
    /// Requests to heal faults manually.
    pub heal_requests: HealRequests,
    /// Receives every event, in order.
    pub sink: &'a mut (dyn FnMut(Event) + Send),
    /// Whether to keep the node homes after the run.
    pub keep: Keep,
}

/// Whether to keep the node homes after the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    /// Remove them.
    #[default]
    Never,
    /// Keep them unless the scenario passed or was interrupted.
    OnFailure,
    /// Keep them.
    Always,
}

/// A handle that cancels a run. Clones cancel the same run.
#[derive(Clone, Debug, Default)]
pub struct Cancel {
    /// Revert faults and tear down.
    pub stop: CancellationToken,
    /// Tear down at once, without grace.
    pub kill: CancellationToken,
    reason: Arc<std::sync::OnceLock<String>>,
}

impl Cancel {
    /// Requests a graceful stop; `signal` is recorded as the reason.
    pub fn stop(&self, signal: &str) {
        self.reason.get_or_init(|| signal.to_owned());
        self.stop.cancel();
    }

    /// Returns a handle that is cancelled with this one, and can also be cancelled on its own.
    #[must_use]
    pub fn child(&self) -> Self {
        Self {
            stop: self.stop.child_token(),
            kill: self.kill.child_token(),
            reason: Arc::default(),
        }
    }

    fn reason(&self) -> String {
        self.reason.get().cloned().unwrap_or_else(|| "cancelled".to_owned())
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The verdict and its evidence.
    pub report: Report,
    /// Descriptions of the resources that teardown could not remove.
    pub leftovers: Vec<String>,
}

/// Runs a plan from deployment to teardown.
pub async fn run(setup: Setup<'_>) -> Finished {
    execute(setup, false).await.0
}

/// Starts a plan's network and leaves it running, without executing the steps. If it does not become ready, it is torn
/// down and only the report is returned.
pub async fn up(setup: Setup<'_>) -> (Finished, Option<RenderInputs>) {
    execute(setup, true).await
}

async fn execute(setup: Setup<'_>, detach: bool) -> (Finished, Option<RenderInputs>) {
    let Setup {
        plan,
        run,
        deployer,
        records,
        mut events,
        adapter,
        cancel,
        heal_requests,
        sink,
        keep,
    } = setup;
    let clock = Clock::start();
    let (messages, mut inbox) = mpsc::unbounded_channel();
    let (samples, mut observed) = mpsc::channel(1024);
    let (observer_sender, mut observer_events) = mpsc::channel(1024);
    let engine = EngineHandle { records, messages };
    let abort = CancellationToken::new();
    let over = CancellationToken::new();
    let mut dispatcher = Dispatcher {
        judge: Judge::new(&plan),
        clock,
        last: Ms(0),
        sink,
        waiting: Vec::new(),
        abort: abort.clone(),
        leftovers: Vec::new(),
        backlog: Backlog::default(),
    };
    dispatcher.process_now(Record::Begin {
        format: FORMAT,
        trialnet: env!("CARGO_PKG_VERSION").to_owned(),
        run,
        scenario: plan.scenario.clone(),
        seed: plan.seed,
        backend: plan.backend,
        wall: wall_clock(),
    });
    let driver = steps::RunDriver {
        plan,
        deployer: Arc::clone(&deployer),
        adapter,
        engine: engine.clone(),
        clock,
        cancel,
        heal_requests: Mutex::new(Some(heal_requests)),
        abort,
        over: over.clone(),
        samples,
        observer_events: observer_sender,
        keep,
        detach,
        render_inputs: std::sync::OnceLock::new(),
        upgrade_specs: std::sync::OnceLock::new(),
    };
    let driver_task = tokio::spawn(async move {
        let result = tokio::spawn(Box::pin(driver.run())).await;
        match result {
            Ok(network) => network,
            Err(panic) => {
                over.cancel();
                teardown_after_panic(deployer, &engine, &panic).await;
                None
            }
        }
    });
    let mut sources = Sources {
        inbox: &mut inbox,
        events: &mut events,
        observed: &mut observed,
        observer_events: &mut observer_events,
    };
    dispatcher.dispatch(&mut sources).await;
    let network = driver_task.await.unwrap_or_default();
    let report = dispatcher.judge.report();
    (dispatcher.sink)(Event::Done(report.clone()));
    let finished = Finished {
        report,
        leftovers: dispatcher.leftovers,
    };
    (finished, network)
}

/// Tears the network down and records a finding after the run driver itself has panicked. The driver handles panics in
/// its steps.
async fn teardown_after_panic(deployer: Arc<dyn Deployer>, engine: &EngineHandle, panic: &tokio::task::JoinError) {
    engine.record(internal_error("trialnet tears the network down", panic));
    let at_once = Teardown {
        grace: Ms(0),
        keep_homes: false,
    };
    // The teardown itself may be what panicked.
    let removing = tokio::spawn(async move { deployer.destroy(at_once).await });
    let leftovers = removing.await.unwrap_or_else(|error| {
        vec![format!(
            "teardown did not finish: {error}; the remaining resources are removed when this process exits"
        )]
    });
    engine.query(|reply| Message::Leftovers(leftovers, reply)).await;
    engine.record(Record::End);
}

/// A query to the dispatcher.
#[derive(Debug)]
enum Message {
    /// Reply when the network is ready.
    Ready(oneshot::Sender<()>),
    /// Reply when every started node has caught up.
    CaughtUp(oneshot::Sender<()>),
    /// Reply when the quorum height is at least this.
    Height(u64, oneshot::Sender<()>),
    /// Reply when the judge's result for a step is final.
    StepResult(usize, oneshot::Sender<StepOutcome>),
    /// Reply when the network has recovered from all faults.
    Settled(oneshot::Sender<()>),
    /// Reply when no chaos fault is active.
    ChaosIdle(oneshot::Sender<()>),
    /// Reply when a fault is observed to have ended.
    FaultEnded(String, oneshot::Sender<()>),
    /// Reply when the upgrade batch with this fault has passed its gate, which requires this quorum height, or can no
    /// longer pass it.
    Gate(String, u64, oneshot::Sender<GateStatus>),
    /// Reply immediately with the status of that gate.
    GateNow(String, u64, oneshot::Sender<GateStatus>),
    /// Reply when this many nodes of an upgrade have passed their gates.
    Upgraded(String, usize, oneshot::Sender<()>),
    /// Reply with the height at which the effective validator set gives this node this power.
    Power(trialnet_model::NodeName, u64, oneshot::Sender<u64>),
    /// Reply when no fault keeps any of these nodes down.
    Unaffected(Vec<trialnet_model::NodeName>, oneshot::Sender<()>),
    /// Reply when this node has exited; an error describes what happened unless it exited on its own at this height.
    ExitedAt(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    /// Reply when this node has halted at this height; an error describes why it no longer can.
    HaltedAt(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    /// Reply when this node's process is known to be gone.
    Exited(trialnet_model::NodeName, oneshot::Sender<()>),
    /// Reply at this node's next unexpected exit.
    Crashed(trialnet_model::NodeName, oneshot::Sender<()>),
    /// Reply when the state of this node, which did not respond to a request, is known: it has a finding, or responds
    /// to other requests.
    Reachability(trialnet_model::NodeName, oneshot::Sender<()>),
    /// Reply immediately whether the fault budget allows this chaos fault now.
    FaultBudget(String, oneshot::Sender<Result<(), String>>),
    /// Reply immediately with a description of what is missing for *ready*.
    Missing(oneshot::Sender<WaitStatus>),
    /// Reply immediately with this transaction's hash, if this node has restarted since it reported the transaction.
    StaleTx(String, trialnet_model::NodeName, oneshot::Sender<Option<String>>),
    /// Reply immediately with the verdict so far.
    Verdict(oneshot::Sender<Verdict>),
    /// Reply when all earlier records are judged: immediately, unless the in-cluster observer lags.
    Judged(oneshot::Sender<()>),
    /// Stop waiting for the in-cluster observer.
    ReleaseObserver,
    /// The resources that teardown could not remove.
    Leftovers(Vec<String>, oneshot::Sender<()>),
}

/// The judge's current status, for timeout messages.
#[derive(Debug, Default)]
struct WaitStatus {
    ready: String,
    quorum_height: u64,
    /// The effective validator set.
    validators: String,
}

/// A handle for sending records and queries to the dispatcher. Clones share the dispatcher; messages from one task stay
/// in order.
#[derive(Clone, Debug)]
struct EngineHandle {
    records: mpsc::UnboundedSender<Record>,
    messages: mpsc::UnboundedSender<Message>,
}

/// Returns the record for a panic in trialnet.
fn internal_error(expected: &str, panic: &tokio::task::JoinError) -> Record {
    Record::InfraError {
        code: "infra/internal".to_owned(),
        node: None,
        expected: expected.to_owned(),
        observed: format!("{panic}; this is a bug in trialnet"),
    }
}

impl EngineHandle {
    /// Writes a record.
    fn record(&self, record: Record) {
        // The dispatcher is gone only after `End`, when records no longer matter.
        if self.records.send(record).is_err() {
            tracing::debug!("a record arrived after the end of the run");
        }
    }

    fn send(&self, message: Message) {
        // The dispatcher is gone only after `End`, when messages no longer matter.
        if self.messages.send(message).is_err() {
            tracing::debug!("a message arrived after the end of the run");
        }
    }

    async fn query<T>(&self, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> T {
        let (reply, response) = oneshot::channel();
        self.send(message(reply));
        match response.await {
            Ok(response) => response,
            // The run is over, so the waiting task is about to be dropped.
            Err(_) => futures::future::pending().await,
        }
    }

    /// Sends a query and returns `None` on timeout. A late reply still counts if it follows from observations made
    /// before the timeout.
    async fn query_within<T>(&self, timeout: Ms, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> Option<T> {
        let mut request = std::pin::pin!(self.query(message));
        if let Ok(response) = tokio::time::timeout(timeout.duration(), &mut request).await {
            return Some(response);
        }
        self.query(Message::Judged).await;
        request.now_or_never()
    }
}

/// A pending query.
#[derive(Debug)]
enum Waiter {
    Ready(oneshot::Sender<()>),
    CaughtUp(oneshot::Sender<()>),
    Height(u64, oneshot::Sender<()>),
    StepResult(usize, oneshot::Sender<StepOutcome>),
    Settled(oneshot::Sender<()>),
    ChaosIdle(oneshot::Sender<()>),
    FaultEnded(String, oneshot::Sender<()>),
    Gate(String, u64, oneshot::Sender<GateStatus>),
    Upgraded(String, usize, oneshot::Sender<()>),
    Power(trialnet_model::NodeName, u64, oneshot::Sender<u64>),
    Unaffected(Vec<trialnet_model::NodeName>, oneshot::Sender<()>),
    ExitedAt(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    HaltedAt(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    Exited(trialnet_model::NodeName, oneshot::Sender<()>),
    /// Includes the restart count at the time of the query.
    Crashed(trialnet_model::NodeName, Option<u64>, oneshot::Sender<()>),
    /// Includes the time of the query.
    Reachability(trialnet_model::NodeName, Ms, oneshot::Sender<()>),
}

/// Owns the run's state.
struct Dispatcher<'a> {
    judge: Judge,
    clock: Clock,
    last: Ms,
    sink: &'a mut (dyn FnMut(Event) + Send),
    waiting: Vec<Waiter>,
    abort: CancellationToken,
    leftovers: Vec<String>,
    backlog: Backlog,
}

/// The dispatcher's input channels.
struct Sources<'a> {
    inbox: &'a mut mpsc::UnboundedReceiver<Message>,
    events: &'a mut mpsc::UnboundedReceiver<Record>,
    observed: &'a mut mpsc::Receiver<Record>,
    observer_events: &'a mut mpsc::Receiver<StreamEvent>,
}

impl Dispatcher<'_> {
    /// Runs until the last record.
    async fn dispatch(&mut self, sources: &mut Sources<'_>) {
        let Sources {
            inbox,
            events,
            observed,
            observer_events,
        } = sources;
        let (mut observer_open, mut events_open) = (true, true);
        loop {
            let wake = self.next_deadline();
            let over = tokio::select! {
                biased;
                Some(record) = events.recv() => self.on_input(Input::Record(record)),
                message = inbox.recv() => self.on_message(events, message),
                record = observed.recv(), if observer_open => match record {
                    Some(record) => self.on_input(Input::Record(record)),
                    None => { observer_open = false; false }
                },
                observer_events = observer_events.recv(), if events_open => match observer_events {
                    Some(observer_events) => self.on_observer_event(observer_events),
                    None => { events_open = false; false }
                },
                () = sleep_until_opt(wake) => self.on_deadline(),
            };
            if over {
                return;
            }
        }
    }

    /// Handles a query or the closing of the query channel, after first draining the records that were sent before it.
    /// Returns whether the run is over.
    fn on_message(&mut self, events: &mut mpsc::UnboundedReceiver<Record>, message: Option<Message>) -> bool {
        while let Ok(record) = events.try_recv() {
            if self.on_input(Input::Record(record)) {
                return true;
            }
        }
        message.is_none_or(|message| self.on_input(Input::Message(message)))
    }

    /// Answers a query or queues it.
    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Ready(reply) => self.waiting.push(Waiter::Ready(reply)),
            Message::CaughtUp(reply) => self.waiting.push(Waiter::CaughtUp(reply)),
            Message::Height(height, reply) => self.waiting.push(Waiter::Height(height, reply)),
            Message::StepResult(step, reply) => self.waiting.push(Waiter::StepResult(step, reply)),
            Message::Settled(reply) => self.waiting.push(Waiter::Settled(reply)),
            Message::ChaosIdle(reply) => self.waiting.push(Waiter::ChaosIdle(reply)),
            Message::FaultEnded(id, reply) => self.waiting.push(Waiter::FaultEnded(id, reply)),
            Message::Gate(id, goal, reply) => self.waiting.push(Waiter::Gate(id, goal, reply)),
            Message::GateNow(id, goal, reply) => drop(reply.send(self.judge.gate_status(&id, goal))),
            Message::Upgraded(of, nodes, reply) => self.waiting.push(Waiter::Upgraded(of, nodes, reply)),
            Message::Power(node, power, reply) => self.waiting.push(Waiter::Power(node, power, reply)),
            Message::Unaffected(nodes, reply) => self.waiting.push(Waiter::Unaffected(nodes, reply)),
            Message::ExitedAt(node, height, reply) => self.waiting.push(Waiter::ExitedAt(node, height, reply)),
            Message::HaltedAt(node, height, reply) => self.waiting.push(Waiter::HaltedAt(node, height, reply)),
            Message::Exited(node, reply) => self.waiting.push(Waiter::Exited(node, reply)),
            Message::Crashed(node, reply) => {
                let before = self.judge.restarts(&node);
                self.waiting.push(Waiter::Crashed(node, before, reply));
            }
            Message::Reachability(node, reply) => self.waiting.push(Waiter::Reachability(node, self.last, reply)),
            Message::FaultBudget(id, reply) => drop(reply.send(self.judge.budget_conflict(&id).map_or(Ok(()), Err))),
            Message::StaleTx(id, node, reply) => drop(reply.send(self.judge.stale_tx(&id, &node))),
            Message::Missing(reply) => drop(reply.send(self.wait_status())),
            Message::Verdict(reply) => drop(reply.send(self.verdict_now())),
            Message::Judged(reply) => drop(reply.send(())),
            // Already handled on arrival, ahead of the backlog.
            Message::ReleaseObserver => {}
            Message::Leftovers(leftovers, reply) => {
                self.leftovers = leftovers;
                let _: Result<(), ()> = reply.send(());
            }
        }
        self.answer_waiters();
    }

    /// Processes a record with the current time.
    fn process_now(&mut self, record: Record) {
        self.process(record, self.clock.now());
    }

    /// Timestamps, judges and reports a record that arrived at `at`.
    fn process(&mut self, record: Record, at: Ms) {
        self.last = self.backlog.stamp(self.last, at);
        if record == Record::Phase(trialnet_model::record::Phase::TearingDown) {
            self.backlog.end();
        }
        let stamped = TimedRecord { at: self.last, record };
        let findings = self.judge.feed(&stamped);
        (self.sink)(Event::Record(stamped));
        for finding in findings {
            // Safety violations and infrastructure errors are final; a failed expectation ends its own step.
            if matches!(finding.class, Class::SafetyViolated | Class::Infrastructure) {
                self.abort.cancel();
            }
            (self.sink)(Event::Finding(finding));
        }
        self.answer_waiters();
    }

    /// Returns the verdict that the run would have if it ended now.
    fn verdict_now(&self) -> Verdict {
        let mut judge = self.judge.clone();
        for record in [Record::Phase(trialnet_model::record::Phase::TearingDown), Record::End] {
            judge.feed(&TimedRecord { at: self.last, record });
        }
        judge.report().verdict
    }

    fn answer_waiters(&mut self) {
        for waiter in std::mem::take(&mut self.waiting) {
            match waiter {
                Waiter::Ready(reply) if self.judge.is_ready() => drop(reply.send(())),
                Waiter::CaughtUp(reply) if reply.is_closed() || self.judge.is_caught_up() => drop(reply.send(())),
                Waiter::Height(height, reply) if self.judge.quorum_height() >= height => drop(reply.send(())),
                Waiter::Settled(reply) if self.judge.is_settled() || self.judge.is_settle_over() => {
                    let _gone = reply.send(());
                }
                Waiter::ChaosIdle(reply) if self.judge.is_chaos_idle() => drop(reply.send(())),
                Waiter::FaultEnded(id, reply) if self.judge.is_fault_over(&id) => drop(reply.send(())),
                Waiter::Upgraded(of, nodes, reply) if self.judge.upgraded_count(&of) >= nodes => drop(reply.send(())),
                Waiter::Unaffected(nodes, reply) if self.judge.are_free(&nodes) => drop(reply.send(())),
                Waiter::Exited(node, reply) if self.judge.has_exited(&node) => drop(reply.send(())),
                Waiter::Crashed(_, _, reply) if reply.is_closed() => {}
                Waiter::Crashed(node, before, reply)
                    if self.judge.restarts(&node) > before && self.judge.has_exited(&node) =>
                {
                    let _sent = reply.send(());
                }
                Waiter::Reachability(node, since, reply) if self.judge.is_failure_resolved(&node, since) => {
                    let _sent = reply.send(());
                }
                Waiter::Power(node, power, reply) => match self.judge.power_applied_at(&node, power) {
                    Some(height) => drop(reply.send(height)),
                    None => self.waiting.push(Waiter::Power(node, power, reply)),
                },
                Waiter::ExitedAt(node, height, reply) => match self.judge.check_halt_exit(&node, height) {
                    HaltStatus::Halted => drop(reply.send(Ok(()))),
                    HaltStatus::Deviated(observed) => drop(reply.send(Err(observed))),
                    HaltStatus::Waiting => self.waiting.push(Waiter::ExitedAt(node, height, reply)),
                },
                Waiter::HaltedAt(node, height, reply) => match self.judge.check_plan_halt(&node, height) {
                    HaltStatus::Halted => drop(reply.send(Ok(()))),
                    HaltStatus::Deviated(observed) => drop(reply.send(Err(observed))),
                    HaltStatus::Waiting => self.waiting.push(Waiter::HaltedAt(node, height, reply)),
                },
                Waiter::Gate(id, goal, reply) => match self.judge.gate_status(&id, goal) {
                    GateStatus::Waiting(..) => self.waiting.push(Waiter::Gate(id, goal, reply)),
                    outcome => drop(reply.send(outcome)),
                },
                Waiter::StepResult(step, reply) => match self.judge.step_outcome(step) {
                    StepOutcome::Pending(_) => self.waiting.push(Waiter::StepResult(step, reply)),
                    response => drop(reply.send(response)),
                },
                other => self.waiting.push(other),
            }
        }
    }

    fn wait_status(&self) -> WaitStatus {
        let quorum_height = self.judge.quorum_height();
        let ready = match self.judge.startup_failures() {
            None => format!("every node responds, but the quorum is at height {quorum_height}"),
            Some(failures) => format!("{failures}; the quorum is at height {quorum_height}"),
        };
        let disconnected = self
            .backlog
            .connect_error()
            .map(|reason| format!("; the in-cluster observer is unreachable: {reason}"));
        let ready = ready + &disconnected.unwrap_or_default();
        WaitStatus {
            ready,
            quorum_height,
            validators: self.judge.describe_validators(),
        }
    }
}

/// Sleeps until `moment`, or forever if it is `None`.
async fn sleep_until_opt(moment: Option<tokio::time::Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => futures::future::pending().await,
    }
}

/// Returns the Unix time in milliseconds.
fn wall_clock() -> u64 {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    Ms::from(now).0
}

/// Locks a mutex and ignores poisoning: the data under these locks is always consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a record that another thread sends between the polls of the two channels.
    #[test]
    fn earlier_records_are_processed_before_a_query_or_shutdown() {
        let plan = Arc::new(trialnet_chain::sample::plan("devnode", 4, 0));
        let mut received = 0;
        let mut sink = |event| received += usize::from(matches!(event, Event::Record(_)));
        let mut dispatcher = Dispatcher {
            judge: Judge::new(&plan),
            clock: Clock::start(),
            last: Ms(0),
            sink: &mut sink,
            waiting: Vec::new(),
            abort: CancellationToken::new(),
            leftovers: Vec::new(),
            backlog: Backlog::default(),
        };
        let (records, mut events) = mpsc::unbounded_channel();
        records.send(Record::Ready).unwrap();
        assert!(!dispatcher.on_message(&mut events, Some(Message::Judged(oneshot::channel().0))));
        assert!(events.is_empty());
        records.send(Record::End).unwrap();
        assert!(dispatcher.on_message(&mut events, None));
        let report = dispatcher.judge.report();
        assert!(report.findings.iter().all(|finding| finding.code != "run/incomplete"));
        assert_eq!(received, 2);
    }
}
