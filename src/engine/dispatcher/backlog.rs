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
enum State {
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
    state: State,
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
    /// Returns the timestamp for a record that arrived at `at`, given the timestamp `last` of the previous record.
    pub(super) fn stamp(&self, last: Ms, at: Ms) -> Ms {
        if self.state == State::Frozen {
            last
        } else {
            last.max(at)
        }
    }

    /// Stops holding back inputs, because teardown has begun and observations are no longer judged.
    pub(super) fn end(&mut self) {
        self.state = State::Finished;
    }

    /// Returns the connection error if the observer has never reported.
    pub(super) fn connect_error(&self) -> Option<&str> {
        self.last_error
            .as_deref()
            .filter(|_| self.state == State::Direct && !self.connected)
    }
}

impl Dispatcher<'_> {
    /// Returns the time of the next tick or of the observer timeout.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.backlog.state {
            State::Direct | State::Finished => {
                let due = self.judge.next_due()?;
                Some(self.clock.instant(due.max(self.last + MIN_TICK_INTERVAL)))
            }
            State::Buffering => self
                .backlog
                .last_message_at
                .map(|last_message_at| last_message_at + OBSERVER_TIMEOUT),
            State::Frozen => None,
        }
    }

    /// Handles the expiry of [`Self::next_deadline`]. Returns whether the run is over.
    pub(super) fn on_deadline(&mut self) -> bool {
        if self.backlog.state != State::Buffering {
            self.process_now(Record::Tick);
            return false;
        }
        let reason = self.backlog.last_error.clone().filter(|_| !self.backlog.connected);
        let reason = reason.unwrap_or_else(|| "the connection is up, but no data arrives".to_owned());
        self.on_observer_lost(format!(
            "it sent no records for {}: {reason}",
            Ms::from(OBSERVER_TIMEOUT)
        ))
    }

    /// Queues or processes a local input. Returns whether the run is over.
    pub(super) fn on_input(&mut self, input: Input) -> bool {
        let at = self.clock.now();
        if matches!(input, Input::ReleaseObserver) {
            return self.stop_waiting();
        }
        if self.backlog.state == State::Buffering {
            // The observer may have been deleted too. Waiting for it would delay the cause and report its loss instead.
            if matches!(&input, Input::Record(Record::InfraError(error)) if self.judge.ends_with_deletion(error.code()))
            {
                self.backlog.waiting.push_front((at, input));
                return self.stop_waiting();
            }
            self.backlog.waiting.push_back((at, input));
            return false;
        }
        self.handle(input, at)
    }

    /// Handles an event from the observer's connection. Returns whether the run is over.
    pub(super) fn on_observer_event(&mut self, event: StreamEvent) -> bool {
        if matches!(self.backlog.state, State::Frozen | State::Finished) {
            return false;
        }
        match event {
            StreamEvent::Record(at, record) => {
                if self.catch_up(at) {
                    return true;
                }
                self.process(record, at);
                false
            }
            StreamEvent::Watermark(at) => self.catch_up(at),
            StreamEvent::Connected(detail) => {
                self.backlog.connected = true;
                let connected = true;
                self.on_input(Input::Record(Record::Observer { connected, detail }))
            }
            StreamEvent::Disconnected(detail) => {
                self.backlog.last_error = Some(detail.clone());
                if !std::mem::take(&mut self.backlog.connected) {
                    return false;
                }
                // The record is processed only after the connection recovers, so log it now.
                tracing::warn!(
                    "lost the connection to the observer: {detail}; judging is suspended until it reconnects"
                );
                let connected = false;
                self.on_input(Input::Record(Record::Observer { connected, detail }))
            }
            StreamEvent::Lost(reason) => self.on_observer_lost(reason),
        }
    }

    /// Processes the queued inputs and the judge's ticks up to `to`, the time up to which the observer has reported.
    fn catch_up(&mut self, to: Ms) -> bool {
        self.backlog.state = State::Buffering;
        self.backlog.last_message_at = Some(Instant::now());
        loop {
            if self.backlog.state != State::Buffering {
                return self.flush();
            }
            let arrived = self.backlog.waiting.front().map(|(at, _)| *at).filter(|at| *at <= to);
            let due = self.judge.next_due().map(|due| due.max(self.last + MIN_TICK_INTERVAL));
            match (due.filter(|due| *due <= to), arrived) {
                (Some(due), arrived) if arrived.is_none_or(|arrived| due < arrived) => self.process(Record::Tick, due),
                (_, Some(_)) => {
                    if let Some((at, input)) = self.backlog.waiting.pop_front()
                        && self.handle(input, at)
                    {
                        return true;
                    }
                }
                (_, None) => return false,
            }
        }
    }

    /// Records that the observer is lost, and freezes the judge's clock.
    fn on_observer_lost(&mut self, reason: String) -> bool {
        if matches!(self.backlog.state, State::Frozen | State::Finished) {
            return false;
        }
        self.backlog.state = State::Frozen;
        // Ahead of the queued inputs, which must not be judged without the missing observations.
        let error = InfraError::new(
            InfraCode::ObserverLost,
            format!("the in-cluster observer was lost: {reason}"),
        );
        self.process(error.into(), self.last);
        self.flush()
    }

    /// Stops waiting for a lagging observer, and processes the queued inputs. Returns whether the run is over.
    fn stop_waiting(&mut self) -> bool {
        if self.backlog.state != State::Buffering {
            return false;
        }
        self.backlog.state = State::Frozen;
        self.flush()
    }

    /// Processes all queued inputs. Returns whether the run is over.
    fn flush(&mut self) -> bool {
        while let Some((at, input)) = self.backlog.waiting.pop_front() {
            if self.handle(input, at) {
                return true;
            }
        }
        false
    }

    fn handle(&mut self, input: Input, at: Ms) -> bool {
        match input {
            Input::Call(call) => {
                call(self);
                false
            }
            Input::ReleaseObserver => false,
            Input::Record(record) => {
                let end = record == Record::End;
                self.process(record, at);
                end
            }
        }
    }
}
