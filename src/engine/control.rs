//! The handle with which a caller inspects a run in progress, sends it steps and ends it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::sent::SentStep;
use trialnet_model::sync::lock;
use trialnet_model::verdict::StepReport;

use crate::inspect::Inspector;

/// When a run ends, and what its commands are told about it.
#[derive(Clone, Debug, Default)]
pub struct ControlOptions {
    /// Whether the run waits for [`Control::finish`] after the steps of its scenario.
    pub is_open_ended: bool,
    /// Whether the network of a failed run stays up, with its faults, until [`Control::finish`].
    pub holds_on_failure: bool,
    /// Additional environment variables for the commands that run on the host.
    pub host_env: BTreeMap<String, String>,
}

/// The channel for the response to a [`Request`].
pub(crate) type Reply<T> = oneshot::Sender<Result<T, InfraError>>;

/// A request that changes the network.
pub(crate) enum Request {
    Step(Box<SentStep>, Reply<AcceptedStep>),
    /// Reverts the fault with this ID without a step.
    Heal(String, Reply<()>),
}

/// A step that a run has added to its plan.
#[derive(Debug)]
pub struct AcceptedStep {
    /// The step's index in the plan.
    pub index: usize,
    /// Receives the step's result when the step has ended or, for a background step, at once. An error means that
    /// the step was refused for a mistake in its text, and does not count. The channel closes without a value if the
    /// run ends first.
    pub result: oneshot::Receiver<Result<StepReport, InfraError>>,
}

/// Controls one network of a run. Clones control the same network.
#[derive(Clone)]
pub struct Control {
    pub(crate) options: ControlOptions,
    /// Cancelled by [`Self::finish`].
    pub(crate) finished: CancellationToken,
    /// Cancelled by [`Self::interrupt`].
    pub(crate) interrupted: CancellationToken,
    requests: mpsc::UnboundedSender<Request>,
    /// The receiving end of `requests`, until the run takes it.
    inbox: Arc<Mutex<Option<mpsc::UnboundedReceiver<Request>>>>,
    inspector: Arc<Mutex<Option<Inspector>>>,
}

impl Default for Control {
    fn default() -> Self {
        Self::new(ControlOptions::default())
    }
}

impl Control {
    /// Creates the handle for one [`Setup`](crate::Setup).
    #[must_use]
    pub fn new(options: ControlOptions) -> Self {
        let (requests, inbox) = mpsc::unbounded_channel();
        Self {
            options,
            finished: CancellationToken::new(),
            interrupted: CancellationToken::new(),
            requests,
            inbox: Arc::new(Mutex::new(Some(inbox))),
            inspector: Arc::default(),
        }
    }

    /// Prepares the network for a step, and starts the step beside any others. Waits until the network is ready.
    ///
    /// # Errors
    /// The preparation has failed, which leaves the plan and the verdict unchanged, or the run accepts no more steps.
    pub async fn send(&self, step: SentStep) -> Result<AcceptedStep, InfraError> {
        self.request(|reply| Request::Step(Box::new(step), reply)).await
    }

    /// Reverts a fault earlier than its scenario says, and returns when a probe has verified the revert.
    ///
    /// # Errors
    /// The fault is not active or cannot be reverted, or the run accepts no more steps.
    pub async fn heal(&self, fault: &str) -> Result<(), InfraError> {
        self.request(|reply| Request::Heal(fault.to_owned(), reply)).await
    }

    /// Returns whether the run waits for [`Self::finish`].
    #[must_use]
    pub const fn is_open_ended(&self) -> bool {
        self.options.is_open_ended
    }

    /// Ends an open-ended run once its running steps have ended, and removes a network that is held.
    pub fn finish(&self) {
        self.finished.cancel();
    }

    /// Ends the run without waiting for its steps, so that it cannot pass.
    pub fn interrupt(&self) {
        self.interrupted.cancel();
        self.finish();
    }

    /// Returns read access to the network; `None` before its nodes have started, and once their removal has begun.
    #[must_use]
    pub fn inspector(&self) -> Option<Inspector> {
        lock(&self.inspector).clone()
    }

    pub(crate) fn set_inspector(&self, inspector: Option<Inspector>) {
        *lock(&self.inspector) = inspector;
    }

    /// Returns the channel of the requests. Once it is dropped, all requests fail.
    pub(crate) fn take_inbox(&self) -> mpsc::UnboundedReceiver<Request> {
        lock(&self.inbox).take().expect("each run has its own `Control`")
    }

    async fn request<T>(&self, build: impl FnOnce(Reply<T>) -> Request) -> Result<T, InfraError> {
        let (reply, response) = oneshot::channel();
        // If the run is over, this drops `reply`.
        drop(self.requests.send(build(reply)));
        match response.await {
            Ok(result) => result,
            Err(_) => Err(InfraError::new(InfraCode::RunEnded, "the run accepts no more steps")),
        }
    }
}
