//! Follows the events of a run's networks, and passes them to the clients of the control API.

use std::sync::Arc;

use anstream::adapter::strip_str;
use tokio::sync::broadcast;
use tokio::time::Instant;
use trialnet_model::ScenarioPlan;
use trialnet_model::record::{Event, Phase, Record};
use trialnet_model::verdict::Finding;
use trialnet_report::state::RunState;
use trialnet_report::terminal::describe_event;
use trialnet_scenario::script::Position;

use crate::api::{RunEvent, Stage};

/// The number of events by which a client may fall behind before it misses some.
const EVENT_BUFFER: usize = 8192;

/// The state of all networks of a run, and the stream of their events.
pub(crate) struct Progress {
    /// The state of each network, in the order of [`ScenarioPlan::networks`].
    networks: Vec<RunState>,
    /// The sequence number of the last event.
    pub(crate) last_event: u64,
    pub(crate) events: broadcast::Sender<Arc<RunEvent>>,
    /// When a step last began or ended, or else when the network became ready.
    last_activity: Option<Instant>,
    started: Instant,
}

impl Progress {
    pub(crate) fn new(plan: &ScenarioPlan) -> Self {
        Self {
            networks: plan.networks().iter().cloned().map(RunState::new).collect(),
            last_event: 0,
            events: broadcast::Sender::new(EVENT_BUFFER),
            last_activity: None,
            started: Instant::now(),
        }
    }

    /// Processes an event of the network at this position, and passes it to the subscribers.
    pub(crate) fn apply(&mut self, network: usize, event: &Event) {
        let state = &mut self.networks[network];
        let message = describe_event(state, event);
        state.apply(event);
        let (record, finding) = match event {
            Event::Record(timed) => (Some(timed), None),
            Event::Finding(_) => (None, state.findings.last()),
            Event::Step(_) | Event::Done(_) => return,
        };
        if record.is_some_and(|timed| matches!(timed.record, Record::Ready | Record::Step { .. })) {
            self.last_activity = Some(Instant::now());
        }
        self.last_event += 1;
        if self.events.receiver_count() > 0 {
            drop(self.events.send(Arc::new(RunEvent {
                sequence: self.last_event,
                network: state.plan.network_name.clone(),
                message: message.map(|text| strip_str(&text).to_string()),
                record: record.cloned(),
                finding: finding.cloned(),
            })));
        }
    }

    /// Returns the stage of the network that has got furthest.
    pub(crate) fn stage(&self) -> Stage {
        self.networks.iter().map(stage_of).max().unwrap_or(Stage::Starting)
    }

    /// Returns the findings of all networks.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.networks
            .iter()
            .flat_map(|network| network.findings.clone())
            .collect()
    }

    /// Returns whether the injection of the fault `id` was verified. The fault may have ended since.
    pub(crate) fn is_verified(&self, id: &str) -> bool {
        self.networks.iter().any(|network| network.verified_faults.contains(id))
    }

    /// Returns where a step that is sent now belongs in the scenario.
    pub(crate) fn position(&self) -> Position {
        let last_step = self.networks.iter().filter_map(|network| network.last_begun_step).max();
        Position {
            planned_steps: last_step.map_or(0, |step| step + 1),
            ended_faults: self
                .networks
                .iter()
                .flat_map(|network| network.ended_faults.clone())
                .collect(),
            idle: self.last_activity.map(|at| at.elapsed().into()).unwrap_or_default(),
            elapsed: self.started.elapsed().into(),
        }
    }
}

fn stage_of(network: &RunState) -> Stage {
    if network.is_held {
        return Stage::Held;
    }
    match network.phase() {
        Some(Phase::Settling | Phase::Auditing | Phase::TearingDown) => Stage::Finishing,
        _ if network.ready.is_some() => Stage::Running,
        _ => Stage::Starting,
    }
}
