//! Follows the events of a run for the control API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anstream::adapter::strip_str;
use tokio::sync::broadcast;
use tokio::time::Instant;
use trialnet_model::Plan;
use trialnet_model::record::{Event, FaultState, Phase, Record, StepState};
use trialnet_model::verdict::Finding;
use trialnet_report::terminal::ProgressLines;
use trialnet_scenario::script::Position;

use super::api::{RunEvent, RunState};

/// The number of events by which a client may fall behind before it misses some.
const EVENT_BUFFER: usize = 8192;

/// The state of a run after its events so far.
pub(super) struct Progress {
    pub(super) state: RunState,
    pub(super) findings: Vec<Finding>,
    /// The sequence number of the last event.
    pub(super) last_event: u64,
    pub(super) events: broadcast::Sender<Arc<RunEvent>>,
    /// The state of the progress lines, by network name.
    lines: BTreeMap<Option<String>, ProgressLines>,
    /// The number of the file's steps that have begun.
    planned_steps: usize,
    /// When a step last began or ended, or else when the network became ready.
    last_activity: Option<Instant>,
    ended_faults: BTreeSet<String>,
    /// The IDs of the faults whose injection is complete, even if they have ended since.
    pub(super) verified_faults: BTreeSet<String>,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self {
            state: RunState::Starting,
            findings: Vec::new(),
            last_event: 0,
            events: broadcast::Sender::new(EVENT_BUFFER),
            lines: BTreeMap::new(),
            planned_steps: 0,
            last_activity: None,
            ended_faults: BTreeSet::new(),
            verified_faults: BTreeSet::new(),
        }
    }

    /// Returns where a step that is sent now belongs in the scenario.
    pub(super) fn position(&self) -> Position {
        Position {
            planned_steps: self.planned_steps,
            ended_faults: self.ended_faults.clone(),
            idle: self.last_activity.map(|at| at.elapsed().into()).unwrap_or_default(),
        }
    }

    /// Processes an event of the network that has started with `plan`, and passes it to the subscribers.
    pub(super) fn apply(&mut self, plan: &Plan, event: &Event) {
        let network = plan.network_name().map(str::to_owned);
        let lines = self
            .lines
            .entry(network.clone())
            .or_insert_with(|| ProgressLines::new(plan));
        let message = lines.describe(event);
        let mut record = None;
        let mut finding = None;
        match event {
            Event::Record(timed) => {
                self.apply_record(plan, &timed.record);
                record = Some(timed);
            }
            Event::Finding(found) => {
                self.findings.push(Finding {
                    network: network.clone(),
                    ..found.clone()
                });
                finding = self.findings.last();
            }
            Event::Step(_) | Event::Done(_) => return,
        }
        self.last_event += 1;
        if self.events.receiver_count() > 0 {
            drop(self.events.send(Arc::new(RunEvent {
                sequence: self.last_event,
                network,
                message: message.map(|text| strip_str(&text).to_string()),
                record: record.cloned(),
                finding: finding.cloned(),
            })));
        }
    }

    fn apply_record(&mut self, plan: &Plan, record: &Record) {
        match record {
            Record::Ready => {
                self.state = RunState::Running;
                self.last_activity = Some(Instant::now());
            }
            Record::Phase(Phase::Settling | Phase::TearingDown) => self.state = RunState::Finishing,
            Record::Fault {
                id,
                state: FaultState::RevertVerified | FaultState::Skipped,
                ..
            } => {
                self.ended_faults.insert(id.clone());
            }
            Record::Fault {
                id,
                state: FaultState::Verified,
                ..
            } => {
                self.verified_faults.insert(id.clone());
            }
            Record::Held => self.state = RunState::Held,
            Record::Step { step, state } => {
                self.last_activity = Some(Instant::now());
                let is_own = plan.steps.get(*step).is_some_and(|step| step.remote().is_none());
                let is_load = plan.whole_run_load().is_some_and(|load| load.index == *step);
                if *state == StepState::Began && is_own && !is_load {
                    self.planned_steps = self.planned_steps.max(step + 1);
                }
            }
            _ => {}
        }
    }
}
