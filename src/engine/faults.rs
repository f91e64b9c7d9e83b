//! The fault controller: injects, verifies and reverts faults.
//!
//! The [desired state](desired) of the nodes and links is the combined effect of all active faults. Injection, healing
//! and expiry only add a fault to that set or remove one, so faults can overlap freely. Each operation has three parts:
//!
//! 1. Under its lock, the controller changes the set, and derives the desired state and the [`checks`] from it.
//! 2. A task applies that state through the backend ([`apply`]), after earlier changes to the same nodes or links
//!    ([`queue`]).
//! 3. The task runs the checks and records the evidence.

#![warn(clippy::wildcard_enum_match_arm)]

mod apply;
mod changes;
mod checks;
mod clocks;
mod desired;
mod inject;
mod latency;
mod queue;
mod recheck;
mod revert;
mod routes;
mod state;
mod twins;

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trialnet_model::error::InfraError;
use trialnet_model::record::FaultState;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::sync::lock;
use trialnet_model::{Network, NodeName, Plan, StepId};

use self::apply::Injector;
use self::changes::Changes;
pub(crate) use self::revert::RELEASE_TIMEOUT;
pub use self::state::FaultSnapshot;
use self::state::{ActiveFault, State};
use crate::dispatcher::{EngineHandle, bug};
use crate::probe::{ProbeFailure, Prober};

/// The reason why a fault could not be injected, verified or reverted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FaultError {
    #[error(transparent)]
    Backend(#[from] InfraError),
    #[error(transparent)]
    Probe(#[from] ProbeFailure),
    #[error("cannot {action} {node}: another fault affects it")]
    Affected { action: &'static str, node: NodeName },
    #[error("{0} exited again after it was restarted")]
    Exited(NodeName),
    #[error("{0} could not be healed: {1}")]
    NotHealed(StepId, Box<Self>),
    #[error("the fault controller has stopped")]
    Stopped,
}

/// The future result of an injection, recheck or revert. The operation continues if the future is dropped.
pub(crate) type Outcome<T = ()> = BoxFuture<'static, Result<T, FaultError>>;

/// Injects, verifies and reverts faults, and owns the set of active faults.
pub(crate) struct FaultController {
    /// The plan at the start of the run; see [`State::plan`] for all steps.
    plan: Arc<Plan>,
    engine: EngineHandle,
    pub(crate) prober: Arc<Prober>,
    pub(crate) injector: Injector,
    /// The paths, relative to a node's home, that hold its consensus key.
    key_files: Vec<String>,
    /// The injections and reverts in progress.
    pub(crate) changes: Changes,
    state: Mutex<State>,
    /// The controller's background tasks, which await the backend or a timer.
    jobs: TaskTracker,
    /// Cancelling this ends all of the controller's background tasks.
    stop: CancellationToken,
}

impl FaultController {
    /// Creates a controller without faults. Its tasks run until `stop` is cancelled.
    pub(crate) fn new(
        plan: Arc<Plan>,
        engine: EngineHandle,
        prober: Prober,
        key_files: Vec<String>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let state = State::new(Arc::clone(&plan));
        let prober = Arc::new(prober);
        Arc::new(Self {
            injector: Injector::new(Arc::clone(&prober), engine.clone(), plan.timeouts.stop_limits()),
            state: Mutex::new(state),
            key_files,
            plan,
            engine,
            prober,
            changes: Changes::default(),
            jobs: TaskTracker::new(),
            stop,
        })
    }

    /// Returns the active faults, in injection order. The latency of the network is not one of them.
    pub(crate) fn list_active(&self) -> Vec<FaultSnapshot> {
        let state = lock(&self.state);
        let faults = state.active.iter().filter(|active| active.id() != Network::LATENCY_ID);
        faults.map(ActiveFault::to_snapshot).collect()
    }

    /// Returns the nodes and services that have been started at least once.
    pub(crate) fn started_nodes(&self) -> BTreeSet<NodeName> {
        lock(&self.state).present.clone()
    }

    /// Returns the plan, including the steps that were sent during the run.
    pub(crate) fn current_plan(&self) -> Arc<Plan> {
        Arc::clone(&lock(&self.state).plan)
    }

    /// Replaces the plan by one with more steps.
    pub(crate) fn set_plan(&self, plan: Arc<Plan>) {
        lock(&self.state).plan = plan;
    }

    /// Sets whether `nodes` are part of the network, after a controller has added or removed their pods.
    pub(crate) fn set_present(&self, nodes: &[NodeName], is_present: bool) {
        self.update(|state| {
            if is_present {
                state.present.extend(nodes.iter().cloned());
            } else {
                state.present.retain(|node| !nodes.contains(node));
            }
        });
    }

    /// Runs `change` under the state's lock, and then updates which faults are masked (hidden by other faults).
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        state.update_masking();
        result
    }

    /// Spawns a task that runs until it ends or the controller stops. A panic is recorded as an error.
    fn spawn<T, Job>(self: &Arc<Self>, job: impl FnOnce(Arc<Self>) -> Job) -> Outcome<T>
    where
        T: Send + 'static,
        Job: Future<Output = Result<T, FaultError>> + Send + 'static,
    {
        let job = AssertUnwindSafe(job(Arc::clone(self)).boxed()).catch_unwind();
        let engine = self.engine.clone();
        let task = self.jobs.spawn(self.stop.clone().run_until_cancelled_owned(async move {
            job.await.unwrap_or_else(|panic| {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or(panic.downcast_ref().copied()).unwrap_or_default();
                engine.record(bug(format!("the fault controller panicked: {message}")));
                Err(FaultError::Stopped)
            })
        }));
        async { task.await.ok().flatten().unwrap_or(Err(FaultError::Stopped)) }.boxed()
    }

    /// Spawns a task whose result no caller needs; a failure is only logged.
    fn detach<Job>(self: &Arc<Self>, job: impl FnOnce(Arc<Self>) -> Job)
    where
        Job: Future<Output = Result<(), FaultError>> + Send + 'static,
    {
        drop(self.spawn(|this| job(this).inspect_err(|error| tracing::debug!("{error}"))));
    }

    fn record(&self, fault: &ActiveFault, state: FaultState, detail: impl ToString) {
        self.engine.record_fault(fault.id(), state, &fault.targets, detail);
    }

    fn record_evidence(&self, fault: &ActiveFault, state: FaultState, evidence: Vec<Evidence>) {
        self.engine.record_evidence(fault.id(), state, &fault.targets, evidence);
    }

    /// Records a backend error, and returns it as a [`FaultError`].
    pub(crate) fn report(&self, error: InfraError) -> FaultError {
        self.engine.record(error.clone());
        error.into()
    }

    /// Records a failed check of a fault's effect, unless the probe was inconclusive.
    fn record_mismatch(&self, id: &StepId, targets: &[NodeName], failure: &ProbeFailure) {
        let ProbeFailure { collateral, .. } = failure;
        let nodes = if collateral.is_empty() { targets } else { collateral };
        if let Some(state) = failure.state() {
            self.engine.record_fault(id, state, nodes, failure);
        }
    }
}
