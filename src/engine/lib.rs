//! The engine: brings a plan's network up, carries out its steps, and puts the world back.
//!
//! One dispatcher owns the run. It takes every record in, stamps it, feeds the judge, hands it to the reporters, and answers those who
//! wait for the judge. The steps run in a task of their own and the faults in another; both only send records and ask. Neither prints, and
//! neither judges.

pub mod backend;
mod backlog;
mod by_hand;
mod corrupt;
mod faults;
mod governance;
mod load;
mod logs;
mod membership;
mod probe;
mod rehearsal;
mod repeat;
mod snapshots;
mod state_sync;
mod stay;
mod steps;
mod upgrade;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use backlog::{Backlog, Input};
pub use by_hand::{Asked, Healer, by_hand};
pub use faults::{Held, HeldFault, all_links};
use futures::FutureExt;
pub use probe::until;
pub use stay::{Hand, Made};
pub use steps::{observer, wanted};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use trialnet_chain::ChainAdapter;
use trialnet_chain::clock::Clock;
use trialnet_chain::observe::line::Told;
use trialnet_judge::{Answer, GateSeen, Judge};
use trialnet_model::record::{Event, Record, Stamped};
use trialnet_model::verdict::{Class, Report, Verdict};
use trialnet_model::{FORMAT, Ms, Plan};
pub use upgrade::later;

use crate::backend::{Deployer, Teardown};

/// What a run needs.
pub struct Setup<'a> {
    /// What to do.
    pub plan: Arc<Plan>,
    /// Unique among all runs.
    pub run: String,
    /// Makes the nodes.
    pub deployer: Arc<dyn Deployer>,
    /// Where the backend reports what happens by itself: processes that started and ended, trouble. What the engine does goes the same way, so
    /// that a cause is heard before its effect, whichever of the two reports first what follows from the other.
    pub records: mpsc::UnboundedSender<Record>,
    /// The other end of it.
    pub events: mpsc::UnboundedReceiver<Record>,
    /// The chain.
    pub adapter: &'static dyn ChainAdapter,
    /// Ends the run early.
    pub cancel: Cancel,
    /// Ends faults of it before their time.
    pub asked: Asked,
    /// Told of everything, in order.
    pub sink: &'a mut (dyn FnMut(Event) + Send),
    /// Whether node homes stay after the run.
    pub keep: Keep,
}

/// Whether node homes stay after the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    /// They go.
    #[default]
    Never,
    /// They stay unless the scenario passed, or was interrupted.
    OnFailure,
    /// They stay.
    Always,
}

/// Ends a run early; copies end the same run.
#[derive(Clone, Debug, Default)]
pub struct Cancel {
    /// Revert faults and tear down.
    pub stop: CancellationToken,
    /// Tear down at once, without grace.
    pub kill: CancellationToken,
    reason: Arc<std::sync::OnceLock<String>>,
}

impl Cancel {
    /// Asks the run to end; `signal` goes into the records.
    pub fn stop(&self, signal: &str) {
        self.reason.get_or_init(|| signal.to_owned());
        self.stop.cancel();
    }

    /// Ends with this one, but can be ended before it.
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

/// How a run ended.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The verdict and all that led to it.
    pub report: Report,
    /// What teardown could not remove, in words.
    pub leftovers: Vec<String>,
}

/// Carries a plan out, from nothing to nothing.
pub async fn run(setup: Setup<'_>) -> Finished {
    carry(setup, false).await.0
}

/// Brings a plan's network up, and leaves it when it is ready: its steps are not carried out. Where it does not become ready, everything is
/// removed as after a run, and nothing but the report is given back.
pub async fn up(setup: Setup<'_>) -> (Finished, Option<Made>) {
    carry(setup, true).await
}

async fn carry(setup: Setup<'_>, stay: bool) -> (Finished, Option<Made>) {
    let Setup {
        plan,
        run,
        deployer,
        records,
        mut events,
        adapter,
        cancel,
        asked,
        sink,
        keep,
    } = setup;
    let clock = Clock::start();
    let (messages, mut inbox) = mpsc::unbounded_channel();
    let (samples, mut observed) = mpsc::channel(1024);
    let (line, mut told) = mpsc::channel(1024);
    let desk = Desk { records, messages };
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
    dispatcher.now(Record::Begin {
        format: FORMAT,
        trialnet: env!("CARGO_PKG_VERSION").to_owned(),
        run,
        scenario: plan.scenario.clone(),
        seed: plan.seed,
        backend: plan.backend,
        wall: wall_clock(),
    });
    let lead = steps::Lead {
        plan,
        deployer: Arc::clone(&deployer),
        adapter,
        desk: desk.clone(),
        clock,
        cancel,
        asked: Mutex::new(Some(asked)),
        abort,
        over: over.clone(),
        samples,
        line,
        keep,
        stay,
        made: std::sync::OnceLock::new(),
        later: std::sync::OnceLock::new(),
    };
    let leading = tokio::spawn(async move {
        let led = tokio::spawn(Box::pin(lead.run())).await;
        match led {
            Ok(made) => made,
            Err(panic) => {
                over.cancel();
                remove_all_the_same(deployer, &desk, &panic).await;
                None
            }
        }
    });
    let mut sources = Sources {
        inbox: &mut inbox,
        events: &mut events,
        observed: &mut observed,
        told: &mut told,
    };
    dispatcher.dispatch(&mut sources).await;
    let made = leading.await.unwrap_or_default();
    let report = dispatcher.judge.report();
    (dispatcher.sink)(Event::Done(report.clone()));
    let finished = Finished {
        report,
        leftovers: dispatcher.leftovers,
    };
    (finished, made)
}

/// The lead catches what its steps do wrong; where it fails itself, the network is removed without it, and the run ends with that as a finding.
async fn remove_all_the_same(deployer: Arc<dyn Deployer>, desk: &Desk, panic: &tokio::task::JoinError) {
    desk.record(internal("trialnet takes the network down", panic));
    let at_once = Teardown {
        grace: Ms(0),
        keep_homes: false,
    };
    // It may have been this that failed.
    let removing = tokio::spawn(async move { deployer.destroy(at_once).await });
    let leftovers = removing.await.unwrap_or_else(|error| {
        vec![format!(
            "the teardown did not finish: {error}; what is left goes with this process"
        )]
    });
    desk.ask(|heard| Message::Leftovers(leftovers, heard)).await;
    desk.record(Record::End);
}

/// What the dispatcher can be asked.
#[derive(Debug)]
enum Message {
    /// Reply when the network is ready.
    Ready(oneshot::Sender<()>),
    /// Reply when every node that was started is with the others.
    Together(oneshot::Sender<()>),
    /// Reply when Q is at least this.
    Height(u64, oneshot::Sender<()>),
    /// Reply when the judge's answer to a step is final.
    Answer(usize, oneshot::Sender<Answer>),
    /// Reply when the network has recovered from everything.
    Settled(oneshot::Sender<()>),
    /// Reply when no fault of the rehearsal is on.
    AtRest(oneshot::Sender<()>),
    /// Reply when a fault is over, as far as anybody can see.
    Over(String, oneshot::Sender<()>),
    /// Reply when the batch of an upgrade with this fault has passed its gate, for which Q has to be at least this; or when it cannot any more.
    Gate(String, u64, oneshot::Sender<GateSeen>),
    /// Reply at once with what that waits for.
    GateNow(String, u64, oneshot::Sender<GateSeen>),
    /// Reply when so many nodes of an upgrade have passed their gates.
    Moved(String, usize, oneshot::Sender<()>),
    /// Reply when the validator set that counts has this power for this node: the height that it belongs to.
    Power(trialnet_model::NodeName, u64, oneshot::Sender<u64>),
    /// Reply when none of these nodes is down for a fault.
    Free(Vec<trialnet_model::NodeName>, oneshot::Sender<()>),
    /// Reply when this node has ended: whether it did so by itself and at this height, and what it did instead.
    Halted(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    /// Reply when this node stands still at this height, or cannot any more: what it did instead.
    Stands(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    /// Reply when the process of this node is known to be gone.
    Ended(trialnet_model::NodeName, oneshot::Sender<()>),
    /// Reply when this node has ended by itself, from now on and without an excuse.
    Crashed(trialnet_model::NodeName, oneshot::Sender<()>),
    /// Reply when it is known what becomes of this node, which left a request unanswered: its silence is a finding, or it answers others.
    Unheard(trialnet_model::NodeName, oneshot::Sender<()>),
    /// Reply at once whether this fault of the rehearsal may strike now.
    Room(String, oneshot::Sender<Result<(), String>>),
    /// Reply at once with what is missing for *ready*, in words.
    Missing(oneshot::Sender<Missing>),
    /// Reply at once with the hash of this transaction, if this node has started since it said that it has it.
    StaleTx(String, trialnet_model::NodeName, oneshot::Sender<Option<String>>),
    /// Reply at once with the verdict so far.
    Verdict(oneshot::Sender<Verdict>),
    /// Reply when everything that came before is judged: at once, unless an observer elsewhere is behind.
    Judged(oneshot::Sender<()>),
    /// Wait no longer for an observer elsewhere.
    LetGo,
    /// What teardown could not remove.
    Leftovers(Vec<String>, oneshot::Sender<()>),
}

/// What the judge still waits for, in words, for messages about limits that ran out.
#[derive(Debug, Default)]
struct Missing {
    ready: String,
    quorum_height: u64,
    /// The validator set that counts.
    validators: String,
}

/// Where records go and questions are asked. Copies lead to the same dispatcher; messages of one task keep their order.
#[derive(Clone, Debug)]
struct Desk {
    records: mpsc::UnboundedSender<Record>,
    messages: mpsc::UnboundedSender<Message>,
}

/// That a part of trialnet itself failed.
fn internal(expected: &str, panic: &tokio::task::JoinError) -> Record {
    Record::Trouble {
        code: "infra/internal".to_owned(),
        node: None,
        expected: expected.to_owned(),
        seen: format!("{panic}; this is a bug of trialnet"),
    }
}

impl Desk {
    /// Writes a record.
    fn record(&self, record: Record) {
        // As below.
        if self.records.send(record).is_err() {
            tracing::debug!("a record came after the end of the run");
        }
    }

    fn tell(&self, message: Message) {
        // The dispatcher outlives all who hold a desk, but for the moments after `End`, when nothing counts any more.
        if self.messages.send(message).is_err() {
            tracing::debug!("a message came after the end of the run");
        }
    }

    async fn ask<T>(&self, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> T {
        let (reply, answer) = oneshot::channel();
        self.tell(message(reply));
        match answer.await {
            Ok(answer) => answer,
            // The run is over: whoever still waits is about to be dropped.
            Err(_) => futures::future::pending().await,
        }
    }

    /// The same, at most for a time; `None` when that is over. An answer that follows from what was observed in that time counts also when it
    /// is late.
    async fn ask_within<T>(&self, limit: Ms, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> Option<T> {
        let mut asking = std::pin::pin!(self.ask(message));
        if let Ok(answer) = tokio::time::timeout(limit.duration(), &mut asking).await {
            return Some(answer);
        }
        self.ask(Message::Judged).await;
        asking.now_or_never()
    }
}

/// Who waits for what.
#[derive(Debug)]
enum Waiter {
    Ready(oneshot::Sender<()>),
    Together(oneshot::Sender<()>),
    Height(u64, oneshot::Sender<()>),
    Answer(usize, oneshot::Sender<Answer>),
    Settled(oneshot::Sender<()>),
    AtRest(oneshot::Sender<()>),
    Over(String, oneshot::Sender<()>),
    Gate(String, u64, oneshot::Sender<GateSeen>),
    Moved(String, usize, oneshot::Sender<()>),
    Power(trialnet_model::NodeName, u64, oneshot::Sender<u64>),
    Free(Vec<trialnet_model::NodeName>, oneshot::Sender<()>),
    Halted(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    Stands(trialnet_model::NodeName, u64, oneshot::Sender<Result<(), String>>),
    Ended(trialnet_model::NodeName, oneshot::Sender<()>),
    /// With how often it had when that was asked.
    Crashed(trialnet_model::NodeName, Option<u64>, oneshot::Sender<()>),
    /// With the moment when it was asked.
    Unheard(trialnet_model::NodeName, Ms, oneshot::Sender<()>),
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

/// Where everything comes from.
struct Sources<'a> {
    inbox: &'a mut mpsc::UnboundedReceiver<Message>,
    events: &'a mut mpsc::UnboundedReceiver<Record>,
    observed: &'a mut mpsc::Receiver<Record>,
    told: &'a mut mpsc::Receiver<Told>,
}

impl Dispatcher<'_> {
    /// Runs until the last record.
    async fn dispatch(&mut self, sources: &mut Sources<'_>) {
        let Sources {
            inbox,
            events,
            observed,
            told,
        } = sources;
        let (mut observer_open, mut line_open) = (true, true);
        loop {
            let wake = self.wakes();
            let over = tokio::select! {
                biased;
                Some(record) = events.recv() => self.came(Input::Record(record)),
                message = inbox.recv() => self.asked(events, message),
                record = observed.recv(), if observer_open => match record {
                    Some(record) => self.came(Input::Record(record)),
                    None => { observer_open = false; false }
                },
                told = told.recv(), if line_open => match told {
                    Some(told) => self.told(told),
                    None => { line_open = false; false }
                },
                () = at(wake) => self.woken(),
            };
            if over {
                return;
            }
        }
    }

    /// Takes a question in, or that nobody is there any more who could ask. Both come after everything that was recorded before them, also
    /// where that came only since the records were looked at.
    fn asked(&mut self, events: &mut mpsc::UnboundedReceiver<Record>, message: Option<Message>) -> bool {
        while let Ok(record) = events.try_recv() {
            if self.came(Input::Record(record)) {
                return true;
            }
        }
        message.is_none_or(|message| self.came(Input::Message(message)))
    }

    /// Handles a question.
    fn hear(&mut self, message: Message) {
        match message {
            Message::Ready(reply) => self.waiting.push(Waiter::Ready(reply)),
            Message::Together(reply) => self.waiting.push(Waiter::Together(reply)),
            Message::Height(height, reply) => self.waiting.push(Waiter::Height(height, reply)),
            Message::Answer(step, reply) => self.waiting.push(Waiter::Answer(step, reply)),
            Message::Settled(reply) => self.waiting.push(Waiter::Settled(reply)),
            Message::AtRest(reply) => self.waiting.push(Waiter::AtRest(reply)),
            Message::Over(id, reply) => self.waiting.push(Waiter::Over(id, reply)),
            Message::Gate(id, goal, reply) => self.waiting.push(Waiter::Gate(id, goal, reply)),
            Message::GateNow(id, goal, reply) => drop(reply.send(self.judge.gate(&id, goal))),
            Message::Moved(of, nodes, reply) => self.waiting.push(Waiter::Moved(of, nodes, reply)),
            Message::Power(node, power, reply) => self.waiting.push(Waiter::Power(node, power, reply)),
            Message::Free(nodes, reply) => self.waiting.push(Waiter::Free(nodes, reply)),
            Message::Halted(node, height, reply) => self.waiting.push(Waiter::Halted(node, height, reply)),
            Message::Stands(node, height, reply) => self.waiting.push(Waiter::Stands(node, height, reply)),
            Message::Ended(node, reply) => self.waiting.push(Waiter::Ended(node, reply)),
            Message::Crashed(node, reply) => {
                let before = self.judge.restarts(&node);
                self.waiting.push(Waiter::Crashed(node, before, reply));
            }
            Message::Unheard(node, reply) => self.waiting.push(Waiter::Unheard(node, self.last, reply)),
            Message::Room(id, reply) => drop(reply.send(self.judge.room_for(&id))),
            Message::StaleTx(id, node, reply) => drop(reply.send(self.judge.stale_tx(&id, &node))),
            Message::Missing(reply) => drop(reply.send(self.missing())),
            Message::Verdict(reply) => drop(reply.send(self.verdict_now())),
            Message::Judged(reply) => drop(reply.send(())),
            // Whoever is let go is so before anything else.
            Message::LetGo => {}
            Message::Leftovers(leftovers, reply) => {
                self.leftovers = leftovers;
                let _: Result<(), ()> = reply.send(());
            }
        }
        self.answer_waiters();
    }

    /// Takes one record in that has just come.
    fn now(&mut self, record: Record) {
        self.take(record, self.clock.now());
    }

    /// Takes one record in that came at a moment: stamps it, judges it, reports it.
    fn take(&mut self, record: Record, at: Ms) {
        self.last = self.backlog.stamp(self.last, at);
        if record == Record::Phase(trialnet_model::record::Phase::TearingDown) {
            self.backlog.end();
        }
        let stamped = Stamped { at: self.last, record };
        let findings = self.judge.feed(&stamped);
        (self.sink)(Event::Record(stamped));
        for finding in findings {
            // What is proved or broken does not get better by waiting; a failed expectation ends its step by itself.
            if matches!(finding.class, Class::SafetyViolated | Class::Infrastructure) {
                self.abort.cancel();
            }
            (self.sink)(Event::Finding(finding));
        }
        self.answer_waiters();
    }

    /// The verdict that the run would have if it ended now.
    fn verdict_now(&self) -> Verdict {
        let mut judge = self.judge.clone();
        for record in [Record::Phase(trialnet_model::record::Phase::TearingDown), Record::End] {
            judge.feed(&Stamped { at: self.last, record });
        }
        judge.report().verdict
    }

    fn answer_waiters(&mut self) {
        for waiter in std::mem::take(&mut self.waiting) {
            match waiter {
                Waiter::Ready(reply) if self.judge.is_ready() => drop(reply.send(())),
                Waiter::Together(reply) if reply.is_closed() || self.judge.is_together() => drop(reply.send(())),
                Waiter::Height(height, reply) if self.judge.quorum_height() >= height => drop(reply.send(())),
                Waiter::Settled(reply) if self.judge.settled().is_ok() || self.judge.is_settle_over() => {
                    let _gone = reply.send(());
                }
                Waiter::AtRest(reply) if self.judge.at_rest() => drop(reply.send(())),
                Waiter::Over(id, reply) if self.judge.is_over(&id) => drop(reply.send(())),
                Waiter::Moved(of, nodes, reply) if self.judge.moved_of(&of) >= nodes => drop(reply.send(())),
                Waiter::Free(nodes, reply) if self.judge.are_free(&nodes) => drop(reply.send(())),
                Waiter::Ended(node, reply) if self.judge.is_gone(&node) => drop(reply.send(())),
                Waiter::Crashed(_, _, reply) if reply.is_closed() => {}
                Waiter::Crashed(node, before, reply)
                    if self.judge.restarts(&node) > before && self.judge.is_gone(&node) =>
                {
                    let _heard = reply.send(());
                }
                Waiter::Unheard(node, since, reply) if self.judge.knows_of(&node, since) => drop(reply.send(())),
                Waiter::Power(node, power, reply) => match self.judge.power_in_force(&node, power) {
                    Some(height) => drop(reply.send(height)),
                    None => self.waiting.push(Waiter::Power(node, power, reply)),
                },
                Waiter::Halted(node, height, reply) => match self.judge.halted(&node, height) {
                    Some(seen) => drop(reply.send(seen)),
                    None => self.waiting.push(Waiter::Halted(node, height, reply)),
                },
                Waiter::Stands(node, height, reply) => match self.judge.stands(&node, height) {
                    Some(seen) => drop(reply.send(seen)),
                    None => self.waiting.push(Waiter::Stands(node, height, reply)),
                },
                Waiter::Gate(id, goal, reply) => match self.judge.gate(&id, goal) {
                    GateSeen::Waits(..) => self.waiting.push(Waiter::Gate(id, goal, reply)),
                    seen => drop(reply.send(seen)),
                },
                Waiter::Answer(step, reply) => match self.judge.answer(step) {
                    Answer::Pending(_) => self.waiting.push(Waiter::Answer(step, reply)),
                    answer => drop(reply.send(answer)),
                },
                other => self.waiting.push(other),
            }
        }
    }

    fn missing(&self) -> Missing {
        let quorum_height = self.judge.quorum_height();
        let ready = match self.judge.startup_failures() {
            None => format!("every node answers, but a quorum is at height {quorum_height}"),
            Some(failures) => format!("{failures}; a quorum is at height {quorum_height}"),
        };
        let unheard = self
            .backlog
            .unheard()
            .map(|why| format!("; the observer in the cluster was not heard: {why}"));
        let ready = ready + &unheard.unwrap_or_default();
        Missing {
            ready,
            quorum_height,
            validators: self.judge.validator_words(),
        }
    }
}

/// Waits for a moment; for ever, if there is none.
async fn at(moment: Option<tokio::time::Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => futures::future::pending().await,
    }
}

/// Unix time in milliseconds.
fn wall_clock() -> u64 {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    Ms::from(now).0
}

/// Locks, also after a panic elsewhere: what is kept under these locks is whole at any moment.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What another thread may do between the look at the records and that at the messages.
    #[test]
    fn what_was_recorded_before_a_question_or_the_last_word_is_heard_before_it() {
        let plan = Arc::new(trialnet_chain::sample::plan(trialnet_model::ChainKind::Devnode, 4, 0));
        let mut heard = 0;
        let mut sink = |event| heard += usize::from(matches!(event, Event::Record(_)));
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
        assert!(!dispatcher.asked(&mut events, Some(Message::Judged(oneshot::channel().0))));
        assert!(events.is_empty());
        records.send(Record::End).unwrap();
        assert!(dispatcher.asked(&mut events, None));
        let report = dispatcher.judge.report();
        assert!(report.findings.iter().all(|finding| finding.code != "run/cut-off"));
        assert_eq!(heard, 2);
    }
}
