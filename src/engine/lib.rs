//! The engine: starts a plan's network, runs its steps, and tears it down.
//!
//! One dispatcher owns the run. It timestamps every record, feeds it to the judge and the reporters, and answers
//! queries about the judge's state. The driver, the steps and the fault controller run in their own tasks and only send
//! records and queries; they never print or judge.
//!
//! The plan expresses many features as ordinary faults and steps, so that probes, records and reports need few special
//! cases. Each occurrence of a repeated fault and each batch of an upgrade is a fault, and `[load]` is a background
//! step.

mod access;
mod before_stop;
mod binaries;
mod blocks;
mod clients;
mod closing;
mod control;
mod conversion;
mod coordinator;
mod copy_files;
mod diagnostics;
mod dispatcher;
pub mod download;
mod driver;
mod environment;
mod faults;
mod follow;
mod ibc;
mod init;
mod inspect;
mod links;
mod logs;
mod network;
mod objects;
mod outputs;
mod prepare;
mod probe;
mod publish;
mod results;
mod saved_state;
mod start_timer;
mod state_dir;
mod steps;
mod stopping;
mod tx_results;
mod tx_tracker;
mod usage;

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use trialnet_backend::Deployer;
use trialnet_chain::Chain;
use trialnet_model::record::{Event, Record};
use trialnet_model::verdict::Report;
use trialnet_model::{Ms, Plan, STORED_FORMAT};
use trialnet_observer::clock::Clock;
use trialnet_tasks as tasks;
use trialnet_tasks::join_all;

pub use crate::control::{AcceptedStep, Control, ControlOptions};
use crate::coordinator::Coordinator;
use crate::dispatcher::Dispatcher;
use crate::driver::RunDriver;
pub use crate::faults::FaultSnapshot;
pub use crate::inspect::{Inspector, NodeSnapshot};
pub use crate::links::all_links;
pub use crate::prepare::{node_requests, observer, render_upgrades};

/// The inputs of a run.
pub struct Setup<'a> {
    /// The plan to run.
    pub plan: Arc<Plan>,
    /// The run's unique ID.
    pub run: String,
    /// The backend that creates and removes the nodes.
    pub deployer: Arc<dyn Deployer>,
    /// The channel on which both the backend and the engine send records. Sharing it keeps the records in order.
    pub records: mpsc::UnboundedSender<Record>,
    /// The receiving end of the [`Self::records`] channel.
    pub events: mpsc::UnboundedReceiver<Record>,
    /// The implementation of the plan's chain.
    pub chain: &'static dyn Chain,
    /// The handle with which the caller ends the run early.
    pub cancel: Cancel,
    /// The handle with which the caller inspects the network and sends it steps.
    pub control: Control,
    /// The callback that receives the run's records, its findings and its final report, in order.
    pub sink: &'a mut (dyn FnMut(Event) + Send),
    /// When to keep the nodes' home directories after the run.
    pub keep: Keep,
}

/// When to keep the nodes' home directories after the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Keep {
    /// Always remove the nodes' home directories.
    #[default]
    Never,
    /// Keep the nodes' home directories unless the run passed or was interrupted.
    OnFailure,
    /// Always keep the nodes' home directories.
    Always,
}

/// A handle that cancels a run. Clones cancel the same run.
#[derive(Clone, Debug, Default)]
pub struct Cancel {
    /// Cancelling this reverts the faults and tears the network down gracefully.
    pub stop: CancellationToken,
    /// Cancelling this tears the network down at once, without a grace period.
    pub kill: CancellationToken,
    reason: Arc<std::sync::OnceLock<String>>,
}

impl Cancel {
    /// Asks the run to stop gracefully. `signal` is the name of the signal, which is recorded as the reason.
    pub fn stop(&self, signal: &str) {
        self.reason.get_or_init(|| signal.to_owned());
        self.stop.cancel();
    }

    /// Returns a handle that is cancelled with this one, and can also be cancelled on its own.
    #[must_use]
    pub fn child(&self) -> Self {
        Self {
            stop: self.stop.child_token(),
            kill: self.kill.child_token(),
            reason: Arc::default(),
        }
    }

    fn reason(&self) -> String {
        self.reason.get().cloned().unwrap_or_else(|| "cancelled".to_owned())
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The verdict and its evidence.
    pub report: Report,
    /// Descriptions of the resources that teardown could not remove.
    pub leftovers: Vec<String>,
}

/// Runs a plan from deployment to teardown.
pub async fn run(setup: Setup<'_>) -> Finished {
    Box::pin(execute(setup, Coordinator::default())).await
}

/// Runs the networks of one scenario together, given one setup for each. Returns their results in the same order.
pub async fn run_networks(setups: Vec<Setup<'_>>) -> Vec<Finished> {
    let all = Coordinator::default();
    let mut runs = Vec::new();
    for setup in setups {
        let coordinator = match setup.plan.network_name() {
            Some(_) => all.add(&setup.plan, setup.control.options.is_open_ended),
            None => Coordinator::default(),
        };
        runs.push(Box::pin(execute(setup, coordinator)));
    }
    join_all(runs).await
}

async fn execute(setup: Setup<'_>, coordinator: Coordinator) -> Finished {
    let plan = setup.plan;
    let clock = Clock::start();
    let abort = CancellationToken::new();
    let (engine, inbox) = dispatcher::channel(setup.records, setup.events);
    let mut dispatcher = Dispatcher::new(&plan, clock, setup.sink, abort.clone());
    dispatcher.process_now(Record::Begin {
        format: STORED_FORMAT,
        trialnet: env!("CARGO_PKG_VERSION").to_owned(),
        run: setup.run.clone(),
        scenario: plan.title(),
        seed: plan.seed,
        backend: plan.backend,
        wall: Ms::from(std::time::UNIX_EPOCH.elapsed().unwrap_or_default()).0,
    });
    let driver = RunDriver {
        plan,
        deployer: setup.deployer,
        chain: setup.chain,
        engine,
        clock,
        cancel: setup.cancel,
        abort,
        over: CancellationToken::new(),
        keep: setup.keep,
        control: setup.control,
        was_ready: false.into(),
        loads: Arc::default(),
        coordinator,
        network: std::sync::OnceLock::new(),
        forwarding: std::sync::Mutex::default(),
        state: std::sync::Mutex::default(),
        run_id: setup.run,
    };
    let driver = tasks::spawn(Arc::new(driver).run());
    let report = dispatcher.run(inbox).await;
    let leftovers = driver.await.unwrap_or_default();
    Finished { report, leftovers }
}
