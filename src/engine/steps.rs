//! Runs the steps of a plan. The submodules implement the more complex actions.

mod chaos;
mod corrupt;
mod governance;
mod leader;
mod load;
mod membership;
mod networks;
mod objects;
mod readings;
mod repeat;
mod run;
mod sent;
mod services;
mod snapshots;
mod state_sync;
mod tx_results;
mod txs;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{OptionFuture, try_join};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use trialnet_judge::{Judge, StepOutcome};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{Record, StepState};
use trialnet_model::verdict::Class;
use trialnet_model::{
    Action, BLOCKED_DRAIN_TIME, Condition, Expect, Fault, Ms, NodeName, Removal, StartCondition, Step, Window,
};

pub(crate) use self::load::LoadTracker;
pub(crate) use self::repeat::Series;
pub(crate) use self::sent::SentSteps;
pub(crate) use self::upgrade::Revisions;
use crate::backend::KubeNodeDisruption;
use crate::coordinator::Stage;
use crate::dispatcher::bug;
use crate::faults::FaultError;
use crate::network::Network;

/// How long to wait, after a node did not respond to a `tx` step, for the observer to decide whether the node is
/// unreachable. The judge tolerates three seconds without a response, and each failed request takes two.
const REACHABILITY_TIMEOUT: Ms = Ms::secs(10);

/// The reason why a run ends early. The driver must record any reason other than `Recorded`.
#[derive(Debug)]
pub(crate) enum Abort {
    Recorded,
    InfraError(InfraError),
    /// The other network with this name has failed.
    Stopped(String),
}

/// The failure of a step's action or of its `when` condition.
#[derive(Debug)]
pub(crate) struct StepFailure {
    cause: Cause,
    expected: String,
    observed: String,
}

/// Whether trialnet or the chain caused a [`StepFailure`].
#[derive(Clone, Copy, Debug)]
enum Cause {
    /// Trialnet could not perform the action.
    Infra(InfraCode),
    /// The chain did not do what the step requires.
    Chain(FindingCode, Class),
}

impl StepFailure {
    fn new(cause: Cause, expected: String, observed: impl ToString) -> Self {
        let observed = observed.to_string();
        Self {
            cause,
            expected,
            observed,
        }
    }

    fn infra(code: InfraCode, expected: String, error: impl ToString) -> Self {
        Self::new(Cause::Infra(code), expected, error)
    }

    /// Creates the failure for an expectation that was not met.
    pub(crate) fn unmet(code: FindingCode, expected: String, observed: impl ToString) -> Self {
        Self::new(Cause::Chain(code, Class::ExpectationFailed), expected, observed)
    }

    fn is_infra(&self) -> bool {
        matches!(self.cause, Cause::Infra(_))
    }
}

impl From<StepFailure> for StepState {
    fn from(failure: StepFailure) -> Self {
        let (code, class) = match failure.cause {
            Cause::Infra(code) => (code.into(), Class::Infrastructure),
            Cause::Chain(code, class) => (code, class),
        };
        Self::Failed {
            code,
            class,
            expected: failure.expected,
            observed: failure.observed,
        }
    }
}

/// A running background step. Dropping it aborts the step.
type Background = AbortOnDropHandle<Result<(), Abort>>;

async fn join_background(id: &str, step: Background) -> Result<(), Abort> {
    let failed = |error| bug(format!("the background step {id} did not complete: {error}"));
    step.await.map_err(failed).map_err(Abort::InfraError)?
}

impl Network {
    /// Runs the steps in order. If a failure ends the run, background steps and repeated faults are aborted.
    pub(crate) async fn run_steps(self: &Arc<Self>) -> Result<(), Abort> {
        let (mut background, mut series) = (BTreeMap::new(), JoinSet::new());
        let whole_run_load = self.plan.whole_run_load().map(|step| step.index);
        for step in self.plan.steps.iter().filter(|step| Some(step.index) != whole_run_load) {
            self.current_step.store(step.index, Ordering::Relaxed);
            self.coordinator.enter(Stage::Step(step.index));
            if let Action::Join { id, within } = &step.action {
                self.join(step, id, *within, background.remove(id)).await?;
            } else if step.background {
                let (network, step) = (Arc::clone(self), step.clone());
                let id = step.id.clone().unwrap_or_else(|| format!("step-{}", step.index + 1));
                let task = tokio::spawn(Box::pin(async move { network.run_step(&step).await }));
                background.insert(id, AbortOnDropHandle::new(task));
            } else {
                Box::pin(self.run_step(step)).await?;
                self.repeat(step, &mut series).await;
            }
        }
        self.coordinator.enter(Stage::Finishing);
        for (id, task) in background {
            join_background(&id, task).await?;
        }
        // All repetitions run, even if no step waits for them.
        while series.join_next().await.is_some() {}
        Ok(())
    }

    /// Runs a `join` step: waits for the background step `id`. `task` is `None` if an earlier `join` has awaited it.
    async fn join(&self, step: &Step, id: &str, within: Ms, task: Option<Background>) -> Result<(), Abort> {
        self.record_step(step.index, StepState::Began);
        let joining = OptionFuture::from(task.map(|task| join_background(id, task)));
        let Ok(ended) = tokio::time::timeout(within.duration(), joining).await else {
            let failure = StepFailure::unmet(
                FindingCode::RunJoin,
                format!("{id} ends within {within}"),
                "the step is still running",
            );
            return self.fail_step(step, failure);
        };
        self.record_step(step.index, StepState::Ended);
        ended.unwrap_or(Ok(()))
    }

    /// Waits until the step's start condition (`when`) holds, and then runs the step.
    pub(crate) async fn run_step(self: &Arc<Self>, step: &Step) -> Result<(), Abort> {
        if let Some(when) = &step.when {
            self.record_step(step.index, StepState::Waiting);
            if let Err(failure) = self.wait_for_condition(when).await {
                return self.fail_step(step, failure);
            }
        }
        self.record_step(step.index, StepState::Began);
        let mut passed = true;
        if let Action::Expect(expect) = &step.action {
            if let Err(failure) = self.start_polling(step.index, expect) {
                return self.fail_step(step, failure);
            }
            passed = Box::pin(self.expect(step.index, expect)).await;
        } else if let Err(failure) = Box::pin(self.act(step)).await {
            if let Action::Tx(tx) = &step.action
                && failure.is_infra()
            {
                // If the node is unreachable for the observer too, report that rather than the failed request.
                let (node, since) = (tx.node.clone(), self.engine.call(|dispatcher| dispatcher.last).await);
                let is_resolved = move |judge: &Judge| judge.is_failure_resolved(&node, since);
                self.engine.wait_until(REACHABILITY_TIMEOUT, is_resolved).await;
            }
            return self.fail_step(step, failure);
        }
        self.record_step(step.index, StepState::Ended);
        // The judge decides the result of a load, a rollout or a command.
        if (matches!(step.action, Action::Load(_) | Action::Run(_) | Action::Resource(_)) || step.change.is_some())
            && !step.continue_on_failure
        {
            let index = step.index;
            passed = !matches!(
                self.engine.query(move |judge| judge.step_outcome(index)).await,
                StepOutcome::Failed(_)
            );
        }
        let continues = passed || step.continue_on_failure;
        continues.then_some(()).ok_or(Abort::Recorded)
    }

    /// Records the failure of a step. Returns an error, which ends the run, unless the step has `continue_on_failure`.
    fn fail_step(&self, step: &Step, failure: StepFailure) -> Result<(), Abort> {
        self.record_step(step.index, failure.into());
        step.continue_on_failure.then_some(()).ok_or(Abort::Recorded)
    }

    pub(crate) fn record_step(&self, step: usize, state: StepState) {
        if state == StepState::Began && !self.plan.steps[step].is_expectation() {
            self.logs.mark_action();
        }
        self.engine.record(Record::Step { step, state });
    }

    /// Waits until the judge has decided the result of a step. Returns `false` if the step has failed.
    async fn wait_for_judgment(&self, step: usize) -> bool {
        let judged = self.engine.wait_for(move |judge| match judge.step_outcome(step) {
            StepOutcome::Pending(_) => None,
            StepOutcome::Met(_) | StepOutcome::Inconclusive(_) => Some(true),
            StepOutcome::Failed(_) => Some(false),
        });
        judged.await
    }

    async fn wait_for_condition(&self, when: &StartCondition) -> Result<(), StepFailure> {
        match when.clone() {
            StartCondition::After(duration) => tokio::time::sleep(duration.duration()).await,
            StartCondition::Moved { of, nodes, within } => {
                let expected = format!("{nodes} nodes pass the health check of the upgrade {of} within {within}");
                let is_upgraded = move |judge: &Judge| judge.view().upgraded_count(&of) >= nodes;
                if !self.engine.wait_until(within, is_upgraded).await {
                    return Err(StepFailure::unmet(
                        FindingCode::RunWhen,
                        expected,
                        "too few nodes passed the health check",
                    ));
                }
            }
            StartCondition::Height { height, within } => {
                let is_reached = move |judge: &Judge| judge.view().quorum_height() >= height;
                if !self.engine.wait_until(within, is_reached).await {
                    let expected = format!("the quorum reaches height {height} within {within}");
                    let observed = format!("the quorum is at height {}", self.quorum_height().await);
                    let cause = Cause::Chain(FindingCode::RunWhen, Class::LivenessFailed);
                    return Err(StepFailure::new(cause, expected, observed));
                }
            }
        }
        Ok(())
    }

    async fn quorum_height(&self) -> u64 {
        self.engine.query(|judge| judge.view().quorum_height()).await
    }

    /// Performs the action of a step. Does nothing for `join` and `expect`, which only wait.
    async fn act(self: &Arc<Self>, step: &Step) -> Result<(), StepFailure> {
        match &step.action {
            _ if let Some(change) = &step.change => Box::pin(self.change_objects(step, change)).await?,
            Action::Resource(check) => Box::pin(self.check_resource(step.index, check)).await?,
            Action::Fault(fault) => self.inject(fault).await?,
            Action::Start { nodes } => {
                let expected = format!("the started nodes or services ({}) respond", nodes.join(", "));
                let failed = |error| StepFailure::infra(InfraCode::StartFailed, expected.clone(), error);
                let specs = try_join(self.state_sync_specs(nodes), self.service_specs(nodes)).await;
                let specs = specs.map_err(|error| failed(FaultError::from(error)))?;
                self.faults
                    .start(nodes.clone(), [specs.0, specs.1].concat())
                    .await
                    .map_err(failed)?;
            }
            Action::Heal { faults } => {
                let expected = format!("{} healed", faults.join(", "));
                let failed = |error| StepFailure::infra(InfraCode::RevertFailed, expected, error);
                self.heal(faults).await.map_err(failed)?;
            }
            Action::Remote(remote) => self.coordinator.wait_for_step(&remote.network, step.index).await,
            Action::Wait(duration) => tokio::time::sleep(duration.duration()).await,
            Action::Load(load) => self.load(load).await,
            Action::Run(run) => Box::pin(self.run_command(step, run)).await?,
            Action::Tx(tx) => self.submit_tx(tx).await?,
            Action::Join { .. } | Action::Expect(_) => {}
            Action::Evict { nodes, drain } => {
                for node in nodes {
                    self.expect_blocked_eviction(step, node, *drain).await?;
                }
            }
            Action::CorruptFiles(corrupt) => self.corrupt(corrupt).await?,
            Action::Snapshot(snapshot) => self.snapshot(snapshot).await?,
            Action::ApiOutage(time) => {
                let outage = async { self.ops.cluster()?.pause_api_server(*time).await };
                let expected = format!("the API server is unavailable for {time} and then recovers");
                outage
                    .await
                    .map_err(|error| StepFailure::infra(InfraCode::FaultFailed, expected, error))?;
            }
            Action::Upgrade(upgrade) => self.upgrade(upgrade).await?,
            Action::Membership(membership) => self.change_membership(membership).await?,
        }
        Ok(())
    }

    /// Runs an `expect` step: collects evidence until the judge has decided the step. Returns `false` if it has failed.
    async fn expect(&self, step: usize, expect: &Expect) -> bool {
        // `never` is judged at the end of the run, and logs are searched from their first line.
        if expect.window == Window::Never && !matches!(expect.condition, Condition::Halt { .. }) {
            return true;
        }
        tokio::select! {
            result = self.wait_for_judgment(step) => result,
            never = self.logs.read_at_deadline(step, expect) => match never {},
            never = self.poll_for_expectation(step, expect) => match never {},
        }
    }

    /// Tries to evict a node's pod, and expects its `PodDisruptionBudget` to block the eviction. With `drain`, does so
    /// by draining the pod's cluster node, which is uncordoned afterwards.
    async fn expect_blocked_eviction(&self, step: &Step, node: &NodeName, drain: bool) -> Result<(), StepFailure> {
        let id = format!("refused-{}", step.index + 1);
        let (action, evicted, restored) = if drain {
            let nodes = std::slice::from_ref(node);
            let disruption = KubeNodeDisruption::Drain(BLOCKED_DRAIN_TIME);
            let drained = async { self.ops.cluster()?.disrupt_kube_nodes(&id, nodes, disruption).await }.await;
            let restored = async { self.ops.cluster()?.restore_kube_nodes(&id).await }.await;
            (format!("drain of {node} for {BLOCKED_DRAIN_TIME}"), drained, restored)
        } else {
            let evicted = async { self.ops.pods()?.remove_pod(node, Removal::Evict).await }.await;
            (format!("eviction of {node}"), evicted, Ok(()))
        };
        let expected = format!("the disruption budget blocks the {action}");
        match evicted {
            Ok(()) => Err(StepFailure::unmet(
                FindingCode::ExpectNotBlocked,
                expected,
                "the pod was evicted",
            )),
            Err(error) if error.code() != InfraCode::EvictionRefused => {
                Err(StepFailure::infra(InfraCode::FaultFailed, expected, error))
            }
            Err(_) => restored.map_err(|error| StepFailure::infra(InfraCode::RevertFailed, expected, error)),
        }
    }

    async fn inject(&self, fault: &Fault) -> Result<(), StepFailure> {
        if let Some(proposal) = fault.proposal() {
            return self.halt(fault, proposal).await;
        }
        let failed = |error: FaultError| {
            let expected = format!("the effect of {} ({}) is verified", fault.id, fault.keyword());
            StepFailure::infra(InfraCode::FaultFailed, expected, error)
        };
        let targets = self
            .resolve_targets(fault)
            .await
            .map_err(|error| failed(error.into()))?;
        self.faults.inject(fault.clone(), targets).await.map_err(failed)
    }
}
