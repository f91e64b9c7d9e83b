//! Merges this process's records and queries with the records of the in-cluster observer, in time order.
//!
//! The observer's records always arrive slightly late, and much later if its connection is down. The judge's clock
//! therefore follows the observer. Local inputs are queued with their arrival time, and processed once the observer has
//! sent all its records up to that time. A connection outage thus delays queries, but leaves no gap in the
//! observations. An outage of [`OBSERVER_TIMEOUT`] is an infrastructure error; the judge's clock then stops, so that
//! missing observations cause no findings.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::Record;
use trialnet_observer::stream::StreamEvent;

use super::{Call, Dispatcher};

/// How long a previously connected in-cluster observer may send nothing before it counts as lost.
const OBSERVER_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum interval between the [`Record::Tick`]s that advance the judge's clock; prevents a busy loop.
const MIN_TICK_INTERVAL: Ms = Ms(5);

/// A record or request that the dispatcher receives from this process, rather than from the in-cluster observer.
pub(super) enum Input {
    Record(Record),
    Call(Call),
    /// A request to stop waiting for the in-cluster observer. It is handled on arrival, ahead of queued inputs.
    ReleaseObserver,
}

/// Whether the dispatcher delays this process's records and queries to wait for the in-cluster observer's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// Inputs are processed immediately, because the run has no in-cluster observer or it has not sent anything yet.
    #[default]
    Direct,
    /// Each input is queued until the in-cluster observer has sent all its records up to the input's arrival time.
    Buffering,
    /// The dispatcher has stopped waiting for the in-cluster observer, which was lost or is no longer needed. Inputs
    /// are processed immediately, and the judge's clock is stopped.
    Frozen,
    /// Teardown has begun: inputs are processed immediately, and observations are no longer judged.
    Finished,
}

/// This process's records and queries that wait until the in-cluster observer has sent all earlier records.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) state: State,
    /// The queued records and queries in arrival order, each with its arrival time.
    waiting: VecDeque<(Ms, Input)>,
    /// When the in-cluster observer last sent a record, or a watermark (the time up to which it has sent all records).
    last_message_at: Option<Instant>,
    /// Whether the connection to the observer is up.
    connected: bool,
    /// The reason why the connection to the in-cluster observer last failed.
    last_error: Option<String>,
}

impl Backlog {
    /// Returns why the connection to the in-cluster observer is down; `None` if it is up or has not been tried.
    pub(super) fn outage(&self) -> Option<&str> {
        if self.connected {
            None
        } else {
            self.last_error.as_deref()
        }
    }
}

impl Dispatcher<'_> {
    /// Returns when the dispatcher must wake up without a message: to advance the judge's clock, or because the
    /// in-cluster observer has been silent for too long.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.backlog.state {
            State::Direct | State::Finished => Some(self.clock.instant(self.next_tick()?)),
            State::Buffering => Some(self.backlog.last_message_at? + OBSERVER_TIMEOUT),
            State::Frozen => None,
        }
    }

    /// Returns when the judge's clock must next be advanced by a [`Record::Tick`]; `None` if no deadline is pending.
    fn next_tick(&self) -> Option<Ms> {
        Some(self.judge.next_due()?.max(self.last + MIN_TICK_INTERVAL))
    }

    /// Called at [`Self::next_deadline`]: advances the judge's clock, or declares the silent in-cluster observer lost.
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

    /// Processes a record or query from this process, or queues it until the in-cluster observer has caught up.
    pub(super) fn on_input(&mut self, input: Input) {
        let at = self.clock.now();
        match &input {
            _ if self.backlog.state != State::Buffering => self.handle(input, at),
            Input::ReleaseObserver => self.freeze(),
            // The observer may have been deleted too. Waiting for it would delay the cause and report its loss instead.
            Input::Record(Record::InfraError(error)) if self.judge.view().ends_with_deletion(error.code()) => {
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

    /// Processes the queued inputs and the judge's deadlines in time order up to `to`. The in-cluster observer has sent
    /// all its records up to that time.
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

    /// Processes all queued inputs. Stops early if one of them ends the run.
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
