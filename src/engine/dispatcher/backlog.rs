//! Orders local events against the records of the in-cluster observer.
//!
//! The observer's records arrive late: always slightly, and for as long as its connection is down. The judge therefore
//! runs on the observer's time. Local events are queued with their arrival time, and processed once the observer has
//! reported everything up to that time. The judge sees all records and ticks in time order, so a connection outage
//! delays queries but leaves no gap in the observations. An outage of [`OBSERVER_TIMEOUT`] is an infrastructure error;
//! the judge's clock then stops, so that missing observations cause no findings.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use trialnet_chain::observe::stream::StreamEvent;
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::Record;

use super::{Call, Dispatcher};

/// How long a previously connected in-cluster observer may send nothing before it counts as lost.
const OBSERVER_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum interval between the [`Record::Tick`]s that advance the judge's clock; prevents a busy loop.
const MIN_TICK_INTERVAL: Ms = Ms(5);

/// A record or request for the dispatcher that originates on the host, not in the in-cluster observer.
pub(super) enum Input {
    Record(Record),
    Call(Call),
    /// A request to stop waiting for the in-cluster observer. It is handled on arrival, ahead of queued inputs.
    ReleaseObserver,
}

/// Whether the dispatcher holds back the host's inputs until the in-cluster observer has caught up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// Inputs are processed immediately: the run has no in-cluster observer, or the observer has not reported yet.
    #[default]
    Direct,
    /// Inputs are queued until the observer has reported everything up to their arrival time.
    Buffering,
    /// The in-cluster observer is lost or abandoned: inputs are processed immediately, and the judge's clock stops.
    Frozen,
    /// Teardown has begun: inputs are processed immediately, and observations are no longer judged.
    Finished,
}

/// The host's records and queries that are held back until the in-cluster observer has caught up.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) state: State,
    /// The inputs in arrival order, with their arrival times.
    waiting: VecDeque<(Ms, Input)>,
    /// When the in-cluster observer last sent a record or a watermark.
    last_message_at: Option<Instant>,
    /// Whether the connection to the observer is up.
    connected: bool,
    /// The reason for the last disconnect.
    last_error: Option<String>,
}

impl Backlog {
    /// Returns why the connection to the in-cluster observer is down; `None` if it is up or has not been tried.
    pub(super) fn outage(&self) -> Option<&str> {
        self.last_error.as_deref().filter(|_| !self.connected)
    }
}

impl Dispatcher<'_> {
    /// Returns the time of the next tick or of the observer timeout.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.backlog.state {
            State::Direct | State::Finished => Some(self.clock.instant(self.next_tick()?)),
            State::Buffering => Some(self.backlog.last_message_at? + OBSERVER_TIMEOUT),
            State::Frozen => None,
        }
    }

    /// Returns when the judge next needs a [`Record::Tick`]; `None` if it has no pending deadline.
    fn next_tick(&self) -> Option<Ms> {
        Some(self.judge.next_due()?.max(self.last + MIN_TICK_INTERVAL))
    }

    /// Handles the expiry of [`Self::next_deadline`].
    pub(super) fn on_deadline(&mut self) {
        if self.backlog.state != State::Buffering {
            return self.process_now(Record::Tick);
        }
        let reason = self
            .backlog
            .outage()
            .unwrap_or("the connection is up, but no data arrives");
        self.on_observer_lost(format!(
            "it sent no records for {}: {reason}",
            Ms::from(OBSERVER_TIMEOUT)
        ));
    }

    /// Queues or processes an input from the host.
    pub(super) fn on_input(&mut self, input: Input) {
        let at = self.clock.now();
        match &input {
            _ if self.backlog.state != State::Buffering => self.handle(input, at),
            Input::ReleaseObserver => self.freeze(),
            // The observer may have been deleted too. Waiting for it would delay the cause and report its loss instead.
            Input::Record(Record::InfraError(error)) if self.judge.ends_with_deletion(error.code()) => {
                self.backlog.waiting.push_front((at, input));
                self.freeze();
            }
            _ => self.backlog.waiting.push_back((at, input)),
        }
    }

    /// Handles an event from the connection to the in-cluster observer.
    pub(super) fn on_observer_event(&mut self, event: StreamEvent) {
        match event {
            _ if matches!(self.backlog.state, State::Frozen | State::Finished) => {}
            StreamEvent::Record(at, record) => {
                self.catch_up(at);
                if !self.over {
                    self.process(record, at);
                }
            }
            StreamEvent::Watermark(at) => self.catch_up(at),
            StreamEvent::Connected(detail) => self.set_connected(true, detail),
            StreamEvent::Disconnected(detail) => {
                self.backlog.last_error = Some(detail.clone());
                if self.backlog.connected {
                    // The record is processed only after the connection recovers, so log it now.
                    tracing::warn!(
                        "lost the connection to the observer: {detail}; judging is suspended until it reconnects"
                    );
                    self.set_connected(false, detail);
                }
            }
            StreamEvent::Lost(reason) => self.on_observer_lost(reason),
        }
    }

    fn set_connected(&mut self, connected: bool, detail: String) {
        self.backlog.connected = connected;
        self.on_input(Input::Record(Record::Observer { connected, detail }));
    }

    /// Processes the queued inputs and the judge's ticks up to `to`, the time up to which the observer has reported.
    fn catch_up(&mut self, to: Ms) {
        self.backlog.state = State::Buffering;
        self.backlog.last_message_at = Some(Instant::now());
        while self.backlog.state == State::Buffering && !self.over {
            let arrived = self.backlog.waiting.front().map(|(at, _)| *at).filter(|at| *at <= to);
            match (self.next_tick().filter(|due| *due <= to), arrived) {
                (Some(due), arrived) if arrived.is_none_or(|arrived| due < arrived) => self.process(Record::Tick, due),
                (_, Some(_)) => {
                    if let Some((at, input)) = self.backlog.waiting.pop_front() {
                        self.handle(input, at);
                    }
                }
                (_, None) => return,
            }
        }
        self.flush();
    }

    /// Records that the observer is lost, and stops the judge's clock.
    fn on_observer_lost(&mut self, reason: String) {
        let message = format!("the in-cluster observer was lost: {reason}");
        // Ahead of the queued inputs, which must not be judged without the missing observations.
        self.process(InfraError::new(InfraCode::ObserverLost, message).into(), self.last);
        self.freeze();
    }

    /// Stops waiting for the observer: stops the judge's clock, and processes the queued inputs.
    fn freeze(&mut self) {
        self.backlog.state = State::Frozen;
        self.flush();
    }

    /// Processes all queued inputs, up to the end of the run.
    fn flush(&mut self) {
        while !self.over
            && let Some((at, input)) = self.backlog.waiting.pop_front()
        {
            self.handle(input, at);
        }
    }

    fn handle(&mut self, input: Input, at: Ms) {
        match input {
            Input::Call(call) => call(self),
            Input::Record(record) => self.process(record, at),
            Input::ReleaseObserver => {}
        }
    }
}
