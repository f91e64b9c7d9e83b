//! Waits for the event that starts a step.

use std::sync::Mutex;

use futures::future::select_all;
use tokio::time::{sleep, timeout};
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::error::InfraError;
use trialnet_model::fault::disk::{DiskCommand, MAX_SYNC_HOLD};
use trialnet_model::plan::trigger::{Trigger, TriggerEvent};
use trialnet_model::record::Record;
use trialnet_model::record::reading::{MetricSelector, Predicate, Reading};
use trialnet_model::sync::lock;
use trialnet_model::{Action, Ms, NodeName, StartCondition, Step};

use super::failure::StepFailure;
use super::readings::{ValueSource, read, render_predicate};
use crate::environment::Environment;
use crate::network::Network;

const SYNC_POLL_INTERVAL: Ms = Ms(10);
const METRIC_POLL_INTERVAL: Ms = Ms(100);

/// One wait for a trigger.
pub(super) struct TriggerWait<'a> {
    network: &'a Network,
    environment: &'a Environment,
    trigger: &'a Trigger,
    /// The last reading of the trigger's metric, which explains a timeout.
    last_reading: Mutex<Option<Reading>>,
}

impl<'a> TriggerWait<'a> {
    pub(super) fn new(network: &'a Network, environment: &'a Environment, trigger: &'a Trigger) -> Self {
        Self {
            network,
            environment,
            trigger,
            last_reading: Mutex::default(),
        }
    }

    /// Waits for the event of the step with this index, and records it. [`release_held_sync`] must follow.
    pub(super) async fn run(&self, step: usize) -> Result<(), StepFailure> {
        let Trigger { within, optional, .. } = *self.trigger;
        let expected = format!("{} within {within}", self.trigger);
        let event = match timeout(within.duration(), self.wait_for_event()).await {
            Ok(Ok(event)) => Some(event),
            Ok(Err(error)) => return Err(StepFailure::infra(error.code(), expected, error)),
            Err(_) => None,
        };
        if event.is_none() {
            // A sync may have been held just before the timeout.
            release_sync(self.network, self.trigger).await;
        }
        let may_start = event.is_some() || optional;
        self.network.engine.record(Record::Trigger { step, event });
        if may_start {
            return Ok(());
        }
        match self.explain_timeout().await {
            Ok(observed) => Err(StepFailure::unmet(FindingCode::RunWhen, expected, observed).with_timeout(within)),
            Err(error) => Err(StepFailure::infra(error.code(), expected, error)),
        }
    }

    /// Resolves to a description of the event.
    async fn wait_for_event(&self) -> Result<String, InfraError> {
        let Trigger { event, nodes, .. } = self.trigger;
        match event {
            TriggerEvent::Log(pattern) => {
                let (node, line) = self.network.logs.wait_for_line(nodes, pattern).await;
                Ok(format!("{node} logged: {line}"))
            }
            TriggerEvent::Metric(metric, test) => {
                let waits = nodes
                    .iter()
                    .map(|node| Box::pin(self.wait_for_metric(node, metric, test)));
                let (first, ..) = select_all(waits).await;
                first
            }
            TriggerEvent::CatchingUp => {
                let nodes = nodes.clone();
                let engine = &self.network.engine;
                let node =
                    engine.wait_for(move |judge| nodes.iter().find(|node| judge.view().is_catching_up(node)).cloned());
                Ok(format!("{} is catching up", node.await))
            }
            TriggerEvent::Halted(time) => Ok(self.wait_for_halt(*time).await),
            TriggerEvent::Fsync(nth) => self.wait_for_sync(&nodes[0], *nth).await,
        }
    }

    async fn wait_for_metric(
        &self,
        node: &NodeName,
        metric: &MetricSelector,
        test: &Predicate,
    ) -> Result<String, InfraError> {
        let variables = self.environment.variables(self.network);
        let test = render_predicate(test, &variables)
            .map_err(|error| InfraError::new(InfraCode::Render, "invalid test of the metric").caused_by(error))?;
        let source = ValueSource::Metric(metric.clone());
        let connection = self.network.connection(node);
        loop {
            let reading = read(&connection, &source, &variables).await;
            if let Some(value) = reading.value().filter(|value| test.test(value) == Some(true)) {
                return Ok(format!("{metric} of {node} is {value}"));
            }
            *lock(&self.last_reading) = Some(reading);
            sleep(METRIC_POLL_INTERVAL.duration()).await;
        }
    }

    async fn wait_for_halt(&self, time: Ms) -> String {
        loop {
            let height = self.network.quorum_height().await;
            if !self.network.grows_above(height, time).await {
                return format!("the chain has stayed at height {height} for {time}");
            }
        }
    }

    async fn wait_for_sync(&self, node: &NodeName, nth: u64) -> Result<String, InfraError> {
        let disks = self.network.ops.disks()?;
        let within = self.trigger.within;
        disks.control_disk(node, DiskCommand::HoldSync { nth, within }).await?;
        loop {
            if let Some(file) = disks.disk_activity(node).await?.held_sync {
                self.network.engine.record(Record::SyncHold {
                    node: node.clone(),
                    is_held: true,
                });
                return Ok(format!("{node} is held in fsync {nth}, of {file}"));
            }
            sleep(SYNC_POLL_INTERVAL.duration()).await;
        }
    }

    /// Describes what was observed instead of the event. Fails if trialnet could not have observed the event.
    async fn explain_timeout(&self) -> Result<String, InfraError> {
        if let TriggerEvent::Log(_) = self.trigger.event {
            for node in &self.trigger.nodes {
                self.network.ops.nodes.sync_logs(node).await?;
            }
        }
        match lock(&self.last_reading).take() {
            Some(Reading::Failed(cause, detail)) if cause.is_infrastructure() => {
                Err(InfraError::new(InfraCode::Rpc, detail))
            }
            Some(Reading::Failed(_, detail) | Reading::Missing(detail)) => Ok(detail),
            Some(Reading::Value(value)) => Ok(format!("the last value was {value}")),
            _ => Ok("the event did not occur".to_owned()),
        }
    }
}

/// Releases the sync that the trigger of `step` holds, if any, once the step's fault is injected. A fault that waits
/// for the node, such as a graceful stop or a request, needs the sync to complete, and so does any other action.
pub(super) async fn release_held_sync(network: &Network, step: &Step) {
    let Some(StartCondition::Trigger(trigger)) = &step.when else {
        return;
    };
    if let (TriggerEvent::Fsync(_), Action::Fault(fault)) = (&trigger.event, &step.action)
        && fault.impact().injection_time() == Ms(0)
        && !fault.impact().misbehaves()
    {
        let id = fault.id.clone();
        network
            .engine
            .wait_until(MAX_SYNC_HOLD, move |judge| judge.view().is_injected(&id))
            .await;
    }
    release_sync(network, trigger).await;
}

async fn release_sync(network: &Network, trigger: &Trigger) {
    let (TriggerEvent::Fsync(_), Ok(disks)) = (&trigger.event, network.ops.disks()) else {
        return;
    };
    let node = trigger.nodes[0].clone();
    match disks.control_disk(&node, DiskCommand::ReleaseSync).await {
        Ok(()) => network.engine.record(Record::SyncHold { node, is_held: false }),
        Err(error) => network.engine.record(error),
    }
}
