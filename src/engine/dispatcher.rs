//! The dispatcher: timestamps records, passes them to the judge and the reporters, and answers queries to the judge.

mod backlog;

use futures::FutureExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use trialnet_judge::Judge;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::evidence::{Evidence, describe};
use trialnet_model::record::{Event, FaultState, NodeEvent, Phase, Record, StepState, TimedRecord};
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{Ms, NodeName, Plan, StepId};
use trialnet_observer::clock::Clock;
use trialnet_observer::stream::StreamEvent;

use self::backlog::{Backlog, Input, State};

/// The capacity, in messages, of the channels from the observer to the dispatcher.
const OBSERVER_BUFFER: usize = 1024;

/// A function that the dispatcher runs once it has processed all earlier records.
type Call = Box<dyn FnOnce(&mut Dispatcher<'_>) + Send>;

/// A callback that the dispatcher calls with the judge after each record, until the callback returns `true`.
type Waiter = Box<dyn FnMut(&Judge) -> bool + Send>;

/// A handle for sending records and queries to the dispatcher. The messages of one task stay in order.
#[derive(Clone, Debug)]
pub(crate) struct EngineHandle {
    pub(crate) records: mpsc::UnboundedSender<Record>,
    /// The channel for the records of the observer (the RPC poller) when it runs in this process.
    pub(crate) samples: mpsc::Sender<Record>,
    /// The channel for events from the in-cluster observer's connection.
    pub(crate) observer_events: mpsc::Sender<StreamEvent>,
    messages: mpsc::UnboundedSender<Input>,
}

/// The receiving ends of an [`EngineHandle`].
pub(crate) struct Inbox {
    records: mpsc::UnboundedReceiver<Record>,
    samples: mpsc::Receiver<Record>,
    observer_events: mpsc::Receiver<StreamEvent>,
    messages: mpsc::UnboundedReceiver<Input>,
}

/// Creates an `EngineHandle` and the dispatcher's matching `Inbox` from the two ends of the record channel.
pub(crate) fn channel(
    sender: mpsc::UnboundedSender<Record>,
    receiver: mpsc::UnboundedReceiver<Record>,
) -> (EngineHandle, Inbox) {
    let (samples, events) = (mpsc::channel(OBSERVER_BUFFER), mpsc::channel(OBSERVER_BUFFER));
    let messages = mpsc::unbounded_channel();
    (
        EngineHandle {
            records: sender,
            samples: samples.0,
            observer_events: events.0,
            messages: messages.0,
        },
        Inbox {
            records: receiver,
            samples: samples.1,
            observer_events: events.1,
            messages: messages.1,
        },
    )
}

/// Returns the error for a panic in trialnet.
pub(crate) fn bug(message: String) -> InfraError {
    InfraError::new(InfraCode::Internal, message).with_help("this is a bug in trialnet")
}

impl EngineHandle {
    /// Sends a record to the dispatcher. Records sent after [`Record::End`] are dropped.
    pub(crate) fn record(&self, record: impl Into<Record>) {
        drop(self.records.send(record.into()));
    }

    /// Records that a fault has entered `state`. `detail` gives the reason, or is empty.
    pub(crate) fn record_fault(&self, id: &StepId, state: FaultState, targets: &[NodeName], detail: impl ToString) {
        let (id, targets, detail) = (id.to_owned(), targets.to_vec(), detail.to_string());
        self.record(Record::Fault {
            id,
            state,
            targets,
            detail,
            evidence: Vec::new(),
        });
    }

    /// Records that a fault has entered `state`, with the probes' evidence for that state.
    pub(crate) fn record_evidence(
        &self,
        id: &StepId,
        state: FaultState,
        targets: &[NodeName],
        evidence: Vec<Evidence>,
    ) {
        let (id, targets, detail) = (id.to_owned(), targets.to_vec(), describe(&evidence));
        self.record(Record::Fault {
            id,
            state,
            targets,
            detail,
            evidence,
        });
    }

    /// Records something that happened to a node.
    pub(crate) fn record_node(&self, node: &NodeName, event: NodeEvent) {
        let node = node.to_owned();
        self.record(Record::Node { node, event });
    }

    /// Tells the dispatcher to stop waiting for the in-cluster observer, and to process the queued records and queries.
    pub(crate) fn release_observer(&self) {
        drop(self.messages.send(Input::ReleaseObserver));
    }

    /// Runs `read` on the dispatcher after all previously sent records have been judged, and returns the result. This
    /// is immediate unless the dispatcher is waiting for the in-cluster observer.
    pub(crate) async fn call<T: Send + 'static>(&self, read: impl FnOnce(&Dispatcher<'_>) -> T + Send + 'static) -> T {
        let (reply, response) = oneshot::channel();
        let call: Call = Box::new(|dispatcher| drop(reply.send(read(dispatcher))));
        drop(self.messages.send(Input::Call(call)));
        receive(response).await
    }

    /// Runs `read` on the judge after all previously sent records have been judged, and returns the result.
    pub(crate) async fn query<T: Send + 'static>(&self, read: impl FnOnce(&Judge) -> T + Send + 'static) -> T {
        self.call(|dispatcher| read(&dispatcher.judge)).await
    }

    /// Waits until `read` returns a value for the judge's state. The dispatcher calls `read` after each record,
    /// starting now rather than when the future is first polled.
    pub(crate) fn wait_for<T, Read>(&self, mut read: Read) -> impl Future<Output = T> + use<T, Read>
    where
        T: Send + 'static,
        Read: FnMut(&Judge) -> Option<T> + Send + 'static,
    {
        let (reply, response) = oneshot::channel();
        let mut reply = Some(reply);
        let mut waiter: Waiter = Box::new(move |judge| {
            if let Some(value) = read(judge) {
                drop(reply.take().map(|reply| reply.send(value)));
            }
            reply.as_ref().is_none_or(oneshot::Sender::is_closed)
        });
        drop(self.messages.send(Input::Call(Box::new(|dispatcher| {
            if !waiter(&dispatcher.judge) {
                dispatcher.waiters.push(waiter);
            }
        }))));
        receive(response)
    }

    /// Waits, without a timeout, until `holds` returns `true`. Like [`Self::wait_for`], it starts now.
    pub(crate) fn wait_for_condition<Holds>(&self, mut holds: Holds) -> impl Future<Output = ()> + use<Holds>
    where
        Holds: FnMut(&Judge) -> bool + Send + 'static,
    {
        self.wait_for(move |judge| holds(judge).then_some(()))
    }

    /// Waits until `read` returns a value for the judge's state. Returns `None` if it has not done so once all records
    /// sent before the timeout are judged.
    pub(crate) async fn wait_within<T: Send + 'static>(
        &self,
        timeout: Ms,
        read: impl FnMut(&Judge) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let mut waiting = std::pin::pin!(self.wait_for(read));
        if let Ok(value) = tokio::time::timeout(timeout.duration(), &mut waiting).await {
            return Some(value);
        }
        self.call(|_| ()).await;
        waiting.now_or_never()
    }

    /// Waits until `holds` returns `true` for the judge's state. Returns `false` on timeout.
    pub(crate) async fn wait_until(&self, timeout: Ms, holds: impl Fn(&Judge) -> bool + Send + 'static) -> bool {
        self.wait_within(timeout, move |judge| holds(judge).then_some(()))
            .await
            .is_some()
    }

    /// Returns the verdict that the run would have if it ended now.
    pub(crate) async fn verdict(&self) -> Verdict {
        let (mut judge, at) = self
            .call(|dispatcher| (dispatcher.judge.clone(), dispatcher.last))
            .await;
        for record in [Record::Phase(Phase::TearingDown), Record::End] {
            judge.feed(&TimedRecord { at, record });
        }
        judge.report().verdict
    }
}

/// Waits for the dispatcher's reply. Never resolves if the run is over, because the caller is then about to be dropped.
async fn receive<T>(response: oneshot::Receiver<T>) -> T {
    match response.await {
        Ok(value) => value,
        Err(_) => std::future::pending().await,
    }
}

/// Timestamps each record of a run, and passes it to the judge and the reporters.
pub(crate) struct Dispatcher<'a> {
    judge: Judge,
    clock: Clock,
    /// The timestamp of the latest record.
    pub(crate) last: Ms,
    sink: &'a mut (dyn FnMut(Event) + Send),
    waiters: Vec<Waiter>,
    /// The token that ends the run early. The dispatcher cancels it on a failed invariant or an infrastructure error.
    abort: CancellationToken,
    backlog: Backlog,
    /// Whether [`Record::End`] has been processed, or all handles have been dropped.
    over: bool,
}

impl<'a> Dispatcher<'a> {
    pub(crate) fn new(
        plan: &std::sync::Arc<Plan>,
        clock: Clock,
        sink: &'a mut (dyn FnMut(Event) + Send),
        abort: CancellationToken,
    ) -> Self {
        Self {
            judge: Judge::new(plan),
            clock,
            last: Ms(0),
            sink,
            waiters: Vec::new(),
            abort,
            backlog: Backlog::default(),
            over: false,
        }
    }

    /// Runs until the last record, and returns the judge's report.
    pub(crate) async fn run(mut self, mut inbox: Inbox) -> Report {
        while !self.over {
            let deadline = self.next_deadline().map(tokio::time::sleep_until);
            tokio::select! {
                biased;
                Some(record) = inbox.records.recv() => self.on_input(Input::Record(record)),
                message = inbox.messages.recv() => self.on_message(&mut inbox.records, message),
                Some(record) = inbox.samples.recv() => self.on_input(Input::Record(record)),
                Some(event) = inbox.observer_events.recv() => self.on_observer_event(event),
                Some(()) = futures::future::OptionFuture::from(deadline) => self.on_deadline(),
            }
        }
        let report = self.judge.report();
        (self.sink)(Event::Done(report.clone()));
        report
    }

    /// Handles a query, after first handling the records that were sent before it. `None` means that the query channel
    /// has closed, which ends the run.
    fn on_message(&mut self, records: &mut mpsc::UnboundedReceiver<Record>, message: Option<Input>) {
        while !self.over
            && let Ok(record) = records.try_recv()
        {
            self.on_input(Input::Record(record));
        }
        match message {
            Some(message) if !self.over => self.on_input(message),
            _ => self.over = true,
        }
    }

    /// Timestamps a record with the current time, and passes it to the judge and the reporters.
    pub(crate) fn process_now(&mut self, record: Record) {
        self.process(record, self.clock.now());
    }

    /// Timestamps, judges and reports a record that arrived at `at`.
    fn process(&mut self, record: Record, at: Ms) {
        if self.backlog.state != State::Frozen {
            self.last = self.last.max(at);
        }
        if record == Record::Phase(Phase::TearingDown) {
            self.backlog.state = State::Finished;
        }
        self.over |= record == Record::End;
        let stamped = TimedRecord { at: self.last, record };
        let findings = self.judge.feed(&stamped);
        let ended = match &stamped.record {
            Record::Step {
                step,
                state: StepState::Ended | StepState::Failed { .. },
            } => self.judge.view().step(*step),
            _ => None,
        };
        let result = ended.map(|step| Event::Step(self.judge.step_report(step)));
        (self.sink)(Event::Record(stamped));
        for event in findings.into_iter().map(Event::Finding).chain(result) {
            (self.sink)(event);
        }
        if self.judge.should_stop() {
            self.abort.cancel();
        }
        self.waiters.retain_mut(|waiter| !waiter(&self.judge));
    }

    /// Describes why the network is not ready.
    pub(crate) fn describe_unready(&self) -> String {
        let height = self.judge.view().quorum_height();
        let nodes = match self.judge.view().startup_failures() {
            None => format!("every node responds, but the quorum is at height {height}"),
            Some(failures) => format!("{failures}; the quorum is at height {height}"),
        };
        if self.backlog.state == State::Direct
            && let Some(reason) = self.backlog.outage()
        {
            return format!("{nodes}; the in-cluster observer is unreachable: {reason}");
        }
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a record that another thread sends between the polls of the two channels.
    #[test]
    fn earlier_records_are_processed_before_a_query_or_shutdown() {
        let plan = std::sync::Arc::new(trialnet_samples::plan("devnode", 4, 0));
        let mut received = 0;
        let mut sink = |event| received += usize::from(matches!(event, Event::Record(_)));
        let mut dispatcher = Dispatcher::new(&plan, Clock::start(), &mut sink, CancellationToken::new());
        let (records, mut events) = mpsc::unbounded_channel();
        records.send(Record::Ready).unwrap();
        dispatcher.on_message(&mut events, Some(Input::Call(Box::new(|_| ()))));
        assert!(events.is_empty() && !dispatcher.over);
        records.send(Record::End).unwrap();
        dispatcher.on_message(&mut events, None);
        assert!(dispatcher.over);
        let report = dispatcher.judge.report();
        assert!(report.findings.iter().all(|finding| finding.code != "run/incomplete"));
        assert_eq!(received, 2);
    }
}
