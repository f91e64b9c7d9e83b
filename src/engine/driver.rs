//! The phases of a run: prepare, start the nodes, run the steps, wait for recovery, audit the nodes, and tear down.
//!
//! A failed invariant or an infrastructure error ends the run at once, because waiting adds no evidence. If the
//! scenario expects a failure, the nodes are still audited. The teardown follows on every path.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use futures::FutureExt as _;
use futures::future::try_join;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use trialnet_backend::{Deployer, NodeOps, Nodes, Teardown};
use trialnet_chain::Chain;
use trialnet_judge::Judge;
use trialnet_logs::crash::{ExitLog, TAIL_LABEL};
use trialnet_model::codes::FindingCode;
use trialnet_model::definition::query::Queries;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::service::ServiceStart;
use trialnet_model::record::process::START_MARKER;
use trialnet_model::record::{Phase, Record};
use trialnet_model::sync::lock;
use trialnet_model::verdict::Verdict;
use trialnet_model::{Ms, Plan, StopLimits};
use trialnet_observer::clock::Clock;
use trialnet_observer::stream;
use trialnet_rpc::endpoint::Dialer;
use trialnet_state::Session;
use trialnet_tasks as tasks;

use crate::blocks::{check_first_block_time, mine_first_block, no_blocks, start_block_requests, warm_up};
use crate::clients::{self, HostClients};
use crate::closing::{ClosingAudit, diagnose, shut_down};
use crate::control::Request;
use crate::conversion::Converter;
use crate::coordinator::{Coordinator, Stage};
use crate::dispatcher::{EngineHandle, bug};
use crate::download::download_binaries;
use crate::environment::Environment;
use crate::faults::RELEASE_TIMEOUT;
use crate::follow::participation::start_following_participation;
use crate::init::initialize_nodes;
use crate::logs::read_timeout;
use crate::network::Network;
use crate::prepare::{Prepared, observer, observer_config, prepare, run_blocking};
use crate::publish::Listeners;
use crate::saved_state;
use crate::start_timer::StartTimer;
use crate::state_dir::{StateKeeper, read_versions, stop_network};
use crate::steps::inputs::{make_nodes_differ, record_disputed_block};
use crate::steps::{Abort, Loads, SentSteps, Services, StepFailure, StepRunner, run_chaos, start_scraping};
use crate::stopping::record_earlier_kills;
use crate::{Cancel, Control, Inspector, Keep, diagnostics, usage};

/// The time between SIGTERM and SIGKILL during teardown.
const TEARDOWN_GRACE: Ms = Ms::secs(2);
/// How long teardown waits for a lagging in-cluster observer after the run is cancelled.
const CANCEL_GRACE: Ms = Ms::secs(1);
/// The timeout for rechecking all faults before tearing down a run with findings.
const RECHECK_TIMEOUT: Ms = Ms::secs(8);
/// The interval for checking whether a resource of the host, such as disk space, is exhausted.
const RESOURCE_POLL: Ms = Ms::secs(1);
/// The timeout for reading the remaining log lines of an aborted run. Short, because the verdict is already final.
const ABORTED_READ_TIMEOUT: Ms = Ms::secs(3);
/// How much longer the start waits for a node that has had no peer yet. The first dials of nodes that start together
/// can all fail, and geth dials again only after 35 seconds (`dialHistoryExpiration` in its source).
const REDIAL_TIMEOUT: Ms = Ms::secs(45);
/// How much longer than `timeouts.start` the preparation may take, so that a job that times out can report its output.
const JOB_REPORT_TIME: Ms = Ms::secs(2);
/// The interval for renewing the faults' leases; a fault whose lease is not renewed for ten seconds is reverted.
const RENEW_INTERVAL: Ms = Ms::secs(2);

/// Runs the phases of a run, and tears the network down afterwards.
pub(crate) struct RunDriver {
    pub(crate) plan: Arc<Plan>,
    pub(crate) deployer: Arc<dyn Deployer>,
    pub(crate) chain: &'static dyn Chain,
    pub(crate) engine: EngineHandle,
    pub(crate) clock: Clock,
    pub(crate) cancel: Cancel,
    /// The token that ends the run early. The dispatcher cancels it on a failed invariant or an infrastructure error.
    pub(crate) abort: CancellationToken,
    /// Cancelled when the network is about to be removed.
    pub(crate) over: CancellationToken,
    pub(crate) keep: Keep,
    pub(crate) control: Control,
    /// Whether the network has become ready.
    pub(crate) was_ready: AtomicBool,
    pub(crate) coordinator: Coordinator,
    /// The loads that the steps send. The closing audit looks up their commits again.
    pub(crate) loads: Arc<Loads>,
    /// The running network; set once the nodes have been started.
    pub(crate) network: OnceLock<Arc<Network>>,
    /// The tasks that forward the published ports. They end when the network is removed, so a held one keeps them.
    pub(crate) forwarding: Mutex<JoinSet<()>>,
    /// The plan's state directory, which is locked from the start of the run until its nodes are gone.
    pub(crate) state: Mutex<Option<Arc<StateKeeper>>>,
    pub(crate) run_id: String,
}

impl RunDriver {
    /// Runs all phases and records the end of the run. Tears the network down even if the driver itself panics.
    /// Returns descriptions of the resources that could not be removed.
    pub(crate) async fn run(self: Arc<Self>) -> Vec<String> {
        let result = tasks::spawn(Arc::clone(&self).run_and_tear_down()).await;
        self.over.cancel();
        let leftovers = match result {
            Ok(leftovers) => leftovers,
            Err(panic) => {
                self.coordinator.fail();
                self.coordinator.enter(Stage::Closed);
                self.engine
                    .record(bug(format!("cannot tear the network down: {panic}")));
                // The teardown itself may be what panicked.
                let driver = Arc::clone(&self);
                let destroyed = tasks::spawn(async move { driver.destroy(Ms(0), false).await }).await;
                destroyed.unwrap_or_else(|error| {
                    vec![format!(
                        "teardown did not finish: {error}; the remaining resources are removed when this process exits"
                    )]
                })
            }
        };
        self.engine.record(Record::End);
        leftovers
    }

    /// Runs all phases and then tears the network down, even after an error.
    async fn run_and_tear_down(self: Arc<Self>) -> Vec<String> {
        let phases = async {
            // Outside the task, so that an interrupted download has removed its files when the run ends.
            if let Err(error) = Box::pin(download_binaries(&self.plan, self.chain)).await {
                return Ok(Err(Abort::InfraError(error)));
            }
            // A separate task turns a panic into an error, so that the network is still torn down.
            AbortOnDropHandle::new(tasks::spawn(Arc::clone(&self).run_phases())).await
        };
        let resources = AbortOnDropHandle::new(tasks::spawn(Arc::clone(&self).watch_resources()));
        let ended = tokio::select! {
            biased;
            () = self.cancel.stop.cancelled() => None,
            () = self.control.interrupted.cancelled() => None,
            () = self.abort.cancelled() => Some(Ok(Err(Abort::Recorded))),
            ended = phases => Some(ended),
            network = self.coordinator.wait_for_failure() => Some(Ok(Err(Abort::Stopped(network)))),
        };
        if !matches!(ended, Some(Ok(Ok(()) | Err(Abort::Stopped(_))))) {
            self.coordinator.fail();
        }
        let is_complete = matches!(ended, Some(Ok(Ok(()))));
        let has_failed = matches!(ended, Some(Ok(Err(_))));
        match ended {
            None => {
                let signal = if self.control.interrupted.is_cancelled() {
                    "a request to finish".to_owned()
                } else {
                    self.cancel.reason()
                };
                self.engine.record(Record::Interrupted { signal });
            }
            Some(Ok(Err(Abort::InfraError(error)))) => self.engine.record(error),
            Some(Ok(Err(Abort::Stopped(network)))) => self.engine.record(Record::Stopped { network }),
            Some(Err(panic)) => self.engine.record(bug(format!("cannot run the steps: {panic}"))),
            Some(Ok(_)) => {}
        }
        let before_teardown = async {
            self.collect_evidence(resources, is_complete).await;
            let _late = timeout(RECHECK_TIMEOUT.duration(), self.recheck_faults()).await;
            if has_failed {
                Box::pin(self.audit_expected_failure()).await;
            }
        };
        self.cancel.stop.run_until_cancelled(Box::pin(before_teardown)).await;
        Box::pin(self.tear_down(is_complete)).await
    }

    /// Checks the host's resources periodically until one is exhausted, and records that as an infrastructure error.
    async fn watch_resources(self: Arc<Self>) {
        while !self.record_exhaustion().await {
            tokio::time::sleep(RESOURCE_POLL.duration()).await;
        }
    }

    /// Checks once whether a resource of the host is exhausted. If so, records the error and returns `true`.
    async fn record_exhaustion(&self) -> bool {
        let exhausted = self.deployer.exhausted_resource().await;
        exhausted.map(|error| self.engine.record(error)).is_some()
    }

    /// Collects what can explain the failure of a run that ended early, and checks one last time whether a resource of
    /// the host is exhausted. `watching` is the task that makes this check periodically.
    async fn collect_evidence(&self, watching: AbortOnDropHandle<()>, is_complete: bool) {
        if let Some(network) = self.network.get() {
            let verdict = self.engine.verdict().await;
            if verdict != Verdict::Infrastructure
                && let Err(error) = self.deployer.check_connections(verdict < Verdict::Infrastructure).await
            {
                self.engine.record(error);
            }
            if !is_complete {
                // A node that has lost commits in a power loss may be why the run has failed.
                if network
                    .faults
                    .current_plan()
                    .every_fault()
                    .any(|fault| fault.impact().discards_writes())
                {
                    // A node has `timeouts.settle` to execute a write that it does not return yet.
                    let _late = timeout(
                        (self.plan.timeouts.settle * 2).duration(),
                        Box::pin(ClosingAudit::new(network, &self.loads).audit_transactions()),
                    )
                    .await;
                }
                self.read_logs(if self.abort.is_cancelled() {
                    ABORTED_READ_TIMEOUT
                } else {
                    read_timeout(&self.plan)
                })
                .await;
            }
            if self.engine.verdict().await < Verdict::Infrastructure {
                Box::pin(futures::future::join(diagnose(network), record_disputed_block(network))).await;
            }
        }
        watching.abort();
        // A task that has finished has recorded the exhaustion.
        if watching.await.is_err() {
            self.record_exhaustion().await;
        }
    }

    async fn read_logs(&self, timeout: Ms) {
        if let Some(network) = self.network.get() {
            network.logs.read_to_end(None, timeout).await;
        }
    }

    /// Probes the active faults again if the run has findings, so that the chain is not blamed for a fault that stopped
    /// working or affected non-target nodes.
    async fn recheck_faults(&self) {
        if let Some(network) = self.network.get()
            && self.engine.verdict().await < Verdict::Infrastructure
        {
            network.faults.changes.wait_until_idle().await;
            // A failure of the fault controller is already a finding.
            drop(network.faults.recheck_all().await);
        }
    }

    /// Audits the nodes of a scenario that expects a failure, which would otherwise hide a violation of safety.
    async fn audit_expected_failure(&self) {
        if let Some(network) = self.network.get()
            && self.was_ready.load(Ordering::Relaxed)
            && (self.plan.outcome.is_some() || self.coordinator.has_any_outcome())
        {
            let limit = self.plan.timeouts.settle + self.plan.timeouts.run;
            let audit = ClosingAudit::new(network, &self.loads);
            let _late = timeout(limit.duration(), audit.run_after_failure()).await;
        }
    }

    async fn run_phases(self: Arc<Self>) -> Result<(), Abort> {
        let engine = &self.engine;
        let timeouts = &self.plan.timeouts;
        let inbox = self.control.take_inbox();
        let host_env = self.control.options.host_env.clone();
        let environment = Arc::new(Environment::new(self.coordinator.clone(), host_env));
        let network = Box::pin(self.start(&environment)).await.map_err(Abort::InfraError)?;
        network.faults.apply_latency().await.map_err(|_| Abort::Recorded)?;
        self.announce_ready(&network, &environment)
            .await
            .map_err(Abort::InfraError)?;
        self.was_ready.store(true, Ordering::Relaxed);

        engine.record(Record::Phase(Phase::Running));
        start_scraping(&network);
        Box::pin(self.run_all_steps(&network, Arc::clone(&environment), inbox)).await?;
        self.coordinator.synchronize(Stage::Finished).await;

        self.settle(&network).await;
        usage::measure_data(&network).await;
        Box::pin(crate::ibc::audit_escrows(&network, &environment)).await;
        let _late = timeout(
            (timeouts.settle + timeouts.run).duration(),
            Box::pin(ClosingAudit::new(&network, &self.loads).run()),
        )
        .await;
        Ok(())
    }

    /// Reverts the remaining faults, and waits until the network has recovered and committed what it has accepted.
    async fn settle(&self, network: &Arc<Network>) {
        let engine = &self.engine;
        let timeouts = &self.plan.timeouts;
        engine.record(Record::Phase(Phase::Settling));
        if let Err(error) = network.faults.heal_all().await {
            tracing::warn!("{error}");
        }
        network.faults.recheck_latency().await;
        self.loads.wait_for_first_commits(timeouts.settle).await;
        if self.plan.network.queries().is_none_or(Queries::can_find_tx) {
            // The transaction of the last step may still fail in its block.
            let txs = Arc::clone(&network.txs);
            let limit = self.plan.invariants.max_stall.min(timeouts.settle);
            engine.wait_until(limit, move |_| !txs.has_pending()).await;
        }
        // The judge ends this wait, which lasts beyond `timeouts.settle` while blocks keep becoming final.
        engine.wait_until(timeouts.settle + timeouts.run, has_settled).await;
        Box::pin(self.loads.settle_debts(network)).await;
        engine.record(Record::CommitsAwaited);
        engine.wait_until(timeouts.settle + timeouts.run, has_settled).await;
    }

    /// Runs the scenario's steps, its chaos schedule, its load and the steps that are sent meanwhile. A failure of the
    /// scenario's steps or load ends the others; otherwise all run to completion.
    async fn run_all_steps(
        &self,
        network: &Arc<Network>,
        environment: Arc<Environment>,
        inbox: mpsc::UnboundedReceiver<Request>,
    ) -> Result<(), Abort> {
        let loads = Arc::clone(&self.loads);
        let runner = StepRunner::new(Arc::clone(network), self.coordinator.clone(), environment, loads);
        let closed = CancellationToken::new();
        let own_steps = async {
            try_join(Box::pin(runner.run_steps()), Box::pin(run_chaos(network)).map(Ok)).await?;
            self.wait_for_finish_request().await;
            closed.cancel();
            Ok(())
        };
        let sent_steps = SentSteps::new(runner.clone(), Arc::clone(&self.deployer), self.clock);
        let steps = try_join(own_steps, sent_steps.serve(inbox, &closed));
        let load = async {
            let Some(step) = self.plan.whole_run_load() else {
                return Ok(());
            };
            Box::pin(runner.run_step(step)).await
        };
        let deadline = async {
            self.wait_for_finish_request().await;
            tokio::time::sleep(self.plan.timeouts.run.duration()).await;
        };
        tokio::select! {
            biased;
            ended = try_join(steps, load) => ended.map(drop),
            () = deadline => Err(self.record_run_timeout(&runner, closed.is_cancelled())),
            never = Box::pin(make_nodes_differ(network)) => match never {},
        }
    }

    /// Returns at once unless the run is open-ended.
    async fn wait_for_finish_request(&self) {
        if self.control.options.is_open_ended {
            self.control.finished.cancelled().await;
        }
    }

    /// Records that `timeouts.run` has expired. `own_steps_done` says whether the scenario's own steps have ended.
    fn record_run_timeout(&self, runner: &StepRunner, own_steps_done: bool) -> Abort {
        // The network that runs the current step reports the timeout.
        if let Some(Stage::Step(step)) = self.coordinator.stage()
            && let Some(remote) = self.plan.steps[step].remote()
        {
            return Abort::Stopped(remote.network.clone());
        }
        let expected = format!("the last step ends within timeouts.run = {}", self.plan.timeouts.run);
        // Validation does not limit how long a sent step takes, so the chain is not to blame for it.
        let failure = if own_steps_done {
            let observed = "a step that was sent to the run is still running; raise timeouts.run or shorten the step";
            StepFailure::unevaluated(expected, observed)
        } else {
            let observed = "the steps are still running; raise timeouts.run or shorten the steps";
            StepFailure::unmet(FindingCode::RunTimeout, expected, observed).with_timeout(self.plan.timeouts.run)
        };
        runner.fail_current_step(failure);
        Abort::Recorded
    }

    /// Prepares and starts the network, and waits until its nodes have caught up.
    async fn start(&self, environment: &Arc<Environment>) -> Result<Arc<Network>, InfraError> {
        let engine = &self.engine;
        let deployer = &*self.deployer;
        let limit = self.plan.timeouts.start;
        engine.record(Record::Phase(Phase::Preparing));
        let is_in_place = deployer.runs_in_state_dir();
        if let Some(path) = &self.plan.network.data.state_dir {
            let run = self.run_id.clone();
            *lock(&self.state) = Some(StateKeeper::open(path, &Session { run, is_in_place })?.into());
        }
        let listeners = Listeners::bind(&self.plan.network.published).await?;
        // Outside the start timeout: creating a cluster may take minutes and has its own timeouts.
        deployer.prepare_environment().await?;
        let mut preparation = Box::pin(prepare(&self.plan, self.chain, deployer, engine));
        let prepared = StartTimer::start(engine, self.clock, limit + JOB_REPORT_TIME)
            .run(&mut preparation)
            .await;
        let mut prepared = prepared.ok_or_else(|| self.backend_timeout("preparation did not finish"))??;

        let inputs = prepared.inputs.as_ref();
        let scratch = inputs.and_then(|inputs| inputs.addresses().scratch).unwrap_or_default();
        let nodes = &prepared.rendered.nodes;
        let specs =
            run_blocking(|| saved_state::add_initial_data(&self.plan, self.chain, nodes, &scratch, is_in_place));
        let mut specs = specs.context(InfraCode::SavedState, "cannot read the nodes' initial data")?;
        let converter = inputs.and_then(|inputs| Converter::new(&self.plan, self.chain, inputs));
        if let Some(converter) = &converter {
            converter.change_specs(&mut specs)?;
        }

        engine.record(Record::Phase(Phase::Starting));
        record_earlier_kills(&self.plan, engine);
        let mut timer = StartTimer::start(engine, self.clock, limit);
        let in_cluster = observer(&self.plan, self.chain, &prepared.rendered);
        let dialer = in_cluster
            .map(|observer| deployer.add_observer(&observer))
            .transpose()?;
        let mut applying = deployer.apply(&specs);
        let applied = timer.run(&mut applying).await;
        let ops = applied.ok_or_else(|| self.backend_timeout("not every process could be started"))??;
        if let Some(path) = &self.plan.network.data.state_dir {
            deployer.protect_state(&self.plan, &specs, path).await?;
        }
        if let Some((converter, inputs)) = converter.zip(prepared.inputs.as_mut()) {
            // The validator is stopped while its data is copied.
            let renewals = renew_leases(Arc::clone(&ops.nodes), engine.clone());
            let _renewals = AbortOnDropHandle::new(tasks::spawn(renewals));
            inputs.account_numbers = Box::pin(converter.convert(&ops, engine, &prepared.rendered.nodes)).await?;
            timer = StartTimer::start(engine, self.clock, limit);
        }
        let network = self.connect(ops, prepared, dialer)?;
        *lock(&self.forwarding) = listeners.forward(&HostClients::new(&self.plan, &network.ops));
        usage::start_measuring(&network);
        environment.publish(&network);
        self.control.set_inspector(Some(Inspector {
            network: Arc::clone(&network),
            environment: Arc::clone(environment),
        }));
        let services = Services::new(Arc::clone(environment));
        // These come first, because the chain may be waiting for one of them.
        Box::pin(services.start_services(&network, ServiceStart::WithNodes)).await?;
        let remaining = timer.remaining().await;
        let mut last_failure = None;
        let initialize = async {
            let height = Box::pin(initialize_nodes(&network, &mut last_failure)).await?;
            Box::pin(mine_first_block(&network, height)).await
        };
        let Ok(initialized) = timeout(remaining.duration(), initialize).await else {
            let nodes = engine.call(|dispatcher| dispatcher.describe_unready()).await;
            let reason = last_failure.unwrap_or_else(|| format!("not every node got its `init` requests: {nodes}"));
            return Err(self.start_timeout(&reason));
        };
        initialized?;
        let mut first_tx = start_block_requests(&network);
        let remaining = timer.remaining().await;
        if !engine.wait_until(remaining, |judge| judge.view().is_ready()).await {
            let nodes = engine.call(|dispatcher| dispatcher.describe_unready()).await;
            let error = self.start_timeout(&(nodes + &Box::pin(quote_unresponsive_node(&network)).await));
            return Err(match first_tx.borrow().clone() {
                Ok(()) => error,
                Err(cause) => error.caused_by(no_blocks(cause)),
            });
        }
        drop(timeout(self.plan.timeouts.settle.duration(), first_tx.wait_for(Result::is_ok)).await);
        first_tx.borrow().clone().map_err(no_blocks)?;
        Box::pin(self.prepare_for_steps(&network)).await?;
        Ok(network)
    }

    fn start_timeout(&self, reason: &str) -> InfraError {
        let limit = self.plan.timeouts.start;
        let message = format!("the network was not ready within timeouts.start = {limit}: {reason}");
        InfraError::new(InfraCode::StartTimeout, message)
    }

    /// Like [`Self::start_timeout`], and adds the reason why the backend is still waiting.
    fn backend_timeout(&self, summary: &str) -> InfraError {
        match self.deployer.pending_reason().as_str() {
            "" => self.start_timeout(summary),
            reason => self.start_timeout(&format!("{summary}: {reason}")),
        }
    }

    /// Brings a network that has its first block into the state on which the steps and the faults rely.
    async fn prepare_for_steps(&self, network: &Network) -> Result<(), InfraError> {
        Box::pin(check_first_block_time(network)).await?;
        if let Some(rpc) = network.rpc.get(network.first_node())
            && let Ok(Some(problem)) = self.chain.check_detected(&network.plan, rpc).await
        {
            let error = InfraError::new(InfraCode::ConfigKey, problem.message);
            return Err(error.with_help(problem.help.unwrap_or_default()));
        }
        self.wait_until_caught_up().await;
        if self.chain.info().needs_warm_up {
            warm_up(network).await;
        }
        Box::pin(network.faults.check_peer_ports()).await?;
        Box::pin(clients::prepare(&self.plan, &network.ops)).await?;
        Box::pin(network.faults.calibrate_clocks(&self.plan)).await?;
        Box::pin(network.faults.sync_initial_writes()).await
    }

    /// Gives the nodes the same time to catch up as a node that a step starts. The judge reports those that still lag.
    async fn wait_until_caught_up(&self) {
        let engine = &self.engine;
        let settle = self.plan.timeouts.settle;
        if engine.wait_until(settle, |judge| judge.view().is_caught_up()).await {
            return;
        }
        if engine.query(|judge| judge.view().awaits_first_peer()).await {
            engine
                .wait_until(REDIAL_TIMEOUT, |judge| judge.view().is_caught_up())
                .await;
        }
    }

    /// Starts the services that need a ready network, and records that this one is ready once all networks are.
    async fn announce_ready(&self, network: &Arc<Network>, environment: &Arc<Environment>) -> Result<(), InfraError> {
        self.coordinator.synchronize(Stage::Ready).await;
        let services = Services::new(Arc::clone(environment));
        Box::pin(services.start_services(network, ServiceStart::Auto)).await?;
        // The reports count time from `Ready`, so all networks record it at once.
        self.coordinator.synchronize(Stage::Running).await;
        start_following_participation(network);
        if let Some(state) = self.state_keeper() {
            state.start_checkpoints(network)?;
        }
        self.engine.record(Record::Ready);
        Ok(())
    }

    /// Creates the `Network` for started nodes, and starts its background work: searching the logs, observing the
    /// nodes, and renewing the faults' leases. `dialer` connects to the in-cluster observer, if there is one.
    fn connect(&self, ops: NodeOps, prepared: Prepared, dialer: Option<Dialer>) -> Result<Arc<Network>, InfraError> {
        let Self { engine, over, plan, .. } = self;
        let network = Network::new(
            Arc::clone(plan),
            self.chain,
            engine.clone(),
            ops,
            prepared,
            self.clock,
            over.clone(),
        )?;
        if let Some(dialer) = dialer {
            stream::follow(dialer, self.clock, engine.observer_events.clone(), over.clone());
        } else {
            let config = observer_config(
                plan,
                self.chain,
                &network.prepared.rendered.keys,
                network.targets.clone(),
            );
            trialnet_observer::observe(config, self.clock, engine.samples.clone(), over.clone());
        }
        network.spawn(renew_leases(Arc::clone(&network.ops.nodes), engine.clone()));
        Ok(Arc::clone(self.network.get_or_init(|| Arc::new(network))))
    }

    /// Reverts the faults and removes the network. If the run `is_complete`, first shuts the nodes down in order.
    /// Returns descriptions of the resources that could not be removed.
    async fn tear_down(&self, mut is_complete: bool) -> Vec<String> {
        let Cancel { stop, kill, .. } = &self.cancel;
        self.engine.record(Record::Phase(Phase::TearingDown));
        // The in-cluster observer is removed with the nodes, so fetch its records first.
        let cancelled = async {
            stop.cancelled().await;
            let _late = timeout(CANCEL_GRACE.duration(), kill.cancelled()).await;
        };
        tokio::select! {
            () = self.engine.call(|_| ()) => {}
            () = cancelled => self.engine.release_observer(),
        }
        // The judge no longer observes the nodes, so these requests cannot change the verdict.
        stop.run_until_cancelled(Box::pin(self.save_diagnostics())).await;
        // The judge is gone after a hold.
        let mut final_verdict = None;
        let should_hold = self.should_hold().await;
        if should_hold {
            self.coordinator.hold();
        }
        if is_complete && self.engine.verdict().await > Verdict::Infrastructure {
            self.coordinator.mark_passed();
        }
        // The services of another network may use this one for as long as that network is judged.
        kill.run_until_cancelled(self.coordinator.synchronize(Stage::Closed))
            .await;
        self.over.cancel();
        let mut state = self.state_keeper();
        if let Some(unready) = state.take_if(|_| !self.was_ready.load(Ordering::Relaxed)) {
            kill.run_until_cancelled(Box::pin(self.stop_unready_network())).await;
            unready.abandon();
        }
        if let Some(network) = self.network.get() {
            let versions = read_versions(network).await;
            if should_hold || self.coordinator.is_any_held() {
                if is_complete {
                    kill.run_until_cancelled(Box::pin(self.read_logs(read_timeout(&self.plan))))
                        .await;
                }
                final_verdict = Some(self.engine.verdict().await);
                self.hold(network).await;
                is_complete = false;
            }
            self.control.set_inspector(None);
            // A stopped node would start again if its lease expired during the shutdown.
            let renewals = renew_leases(Arc::clone(&network.ops.nodes), self.engine.clone());
            let _renewals = (is_complete || state.is_some()).then(|| AbortOnDropHandle::new(tasks::spawn(renewals)));
            let release = timeout((RELEASE_TIMEOUT + TEARDOWN_GRACE).duration(), network.faults.release());
            kill.run_until_cancelled(release).await;
            if is_complete {
                kill.run_until_cancelled(Box::pin(shut_down(network, self.shutdown_limits())))
                    .await;
                kill.run_until_cancelled(Box::pin(self.read_logs(read_timeout(&self.plan))))
                    .await;
                let saved = kill.run_until_cancelled(Box::pin(self.save_state(network))).await;
                self.record_save_failure(saved.or_else(|| self.plan.network.data.save.is_none().then_some(Ok(()))));
            }
            if let Some(state) = state {
                let has_passed = is_complete && self.engine.verdict().await == Verdict::Passed;
                let save = Box::pin(state.save(network, versions, has_passed));
                self.record_save_failure(kill.run_until_cancelled(save).await);
            }
            network.logs.stop();
        }
        let keep_homes = match self.keep {
            Keep::Never => false,
            Keep::Always => true,
            Keep::OnFailure => {
                let verdict = match final_verdict {
                    Some(verdict) => verdict,
                    None => self.engine.verdict().await,
                };
                !matches!(verdict, Verdict::Passed | Verdict::Interrupted)
            }
        };
        match kill.run_until_cancelled(self.destroy(TEARDOWN_GRACE, keep_homes)).await {
            Some(leftovers) => leftovers,
            None => self.destroy(Ms(0), keep_homes).await,
        }
    }

    /// Returns the limits for stopping the nodes at the end of a complete run.
    fn shutdown_limits(&self) -> StopLimits {
        let data = &self.plan.network.data;
        if data.save.is_some() || data.state_dir.is_some() || self.keep == Keep::Always {
            return self.plan.timeouts.stop_limits();
        }
        self.plan.timeouts.discard_limits()
    }

    /// Lets the nodes of a session that has not become ready shut down, if they run on an earlier session's data.
    async fn stop_unready_network(&self) {
        if let Some(network) = self.network.get()
            && self.deployer.runs_in_state_dir()
            && self.plan.saved_plan().is_some()
        {
            let renewals = renew_leases(Arc::clone(&network.ops.nodes), self.engine.clone());
            let _renewals = AbortOnDropHandle::new(tasks::spawn(renewals));
            stop_network(network).await;
        }
    }

    fn state_keeper(&self) -> Option<Arc<StateKeeper>> {
        lock(&self.state).clone()
    }

    /// Records why the network's data was not saved. `result` is `None` if a signal has cancelled the saving.
    fn record_save_failure(&self, result: Option<Result<(), InfraError>>) {
        let error = match result {
            Some(Ok(())) => return,
            Some(Err(error)) => error,
            None => InfraError::new(InfraCode::SavedState, "a signal has cancelled the saving of the data"),
        };
        // The records of a held run have ended.
        tracing::warn!("{}", trialnet_model::error::with_causes(&error));
        self.engine.record(error);
    }

    /// Saves the state of the stopped network for later runs, if that is requested and the run has passed.
    async fn save_state(&self, network: &Network) -> Result<(), InfraError> {
        if self.keep == Keep::Always
            && let Some(run_dir) = self.deployer.run_dir()
        {
            saved_state::save_manifest(network, run_dir).await?;
        }
        match &self.plan.network.data.save {
            Some(path) if self.coordinator.have_all_passed() && self.engine.verdict().await == Verdict::Passed => {
                saved_state::save_archive(network, path).await
            }
            _ => Ok(()),
        }
    }

    /// Saves the diagnostics that the chain's definition lists, if the chain has failed.
    async fn save_diagnostics(&self) {
        if let Some(network) = self.network.get()
            && let Some(run_dir) = self.deployer.run_dir()
            && self.engine.verdict().await < Verdict::Infrastructure
        {
            let inputs = network.prepared.inputs.as_ref();
            diagnostics::collect(run_dir, self.chain, &network.plan, inputs, &network.rpc).await;
        }
    }

    /// Returns whether the run has failed, and the caller wants to inspect its network.
    async fn should_hold(&self) -> bool {
        let Control { options, finished, .. } = &self.control;
        // The caller of an open-ended run waits for a ready network, and would not know that it must remove this one.
        let has_started = if options.is_open_ended {
            self.was_ready.load(Ordering::Relaxed)
        } else {
            self.network.get().is_some()
        };
        let is_wanted = options.holds_on_failure && !finished.is_cancelled() && !self.cancel.stop.is_cancelled();
        is_wanted && has_started && self.engine.verdict().await <= Verdict::Infrastructure
    }

    /// Ends the records, which makes the verdict final, and keeps the faults in place until the caller ends the run.
    async fn hold(&self, network: &Network) {
        network.logs.stop();
        self.engine.record(Record::Held);
        self.engine.record(Record::End);
        let renewals = renew_leases(Arc::clone(&network.ops.nodes), self.engine.clone());
        let _renewals = AbortOnDropHandle::new(tasks::spawn(renewals));
        self.cancel
            .stop
            .run_until_cancelled(self.control.finished.cancelled())
            .await;
    }

    async fn destroy(&self, grace: Ms, keep_homes: bool) -> Vec<String> {
        let mut forwarding = std::mem::take(&mut *lock(&self.forwarding));
        forwarding.shutdown().await;
        // A slow cluster takes longer than a lease to delete the pods, whose stopped nodes would then start again.
        let keep_stopped = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL.duration()).await;
                if let Some(network) = self.network.get() {
                    drop(network.ops.nodes.renew_leases().await);
                }
            }
        };
        let leftovers = tokio::select! {
            leftovers = self.deployer.destroy(Teardown { grace, keep_homes }) => leftovers,
            never = keep_stopped => never,
        };
        *lock(&self.state) = None;
        leftovers
    }
}

/// Calls [`Nodes::renew_leases`] periodically. Records the first error, and then returns.
async fn renew_leases(nodes: Arc<dyn Nodes>, engine: EngineHandle) {
    loop {
        if let Err(error) = nodes.renew_leases().await {
            return engine.record(error);
        }
        tokio::time::sleep(RENEW_INTERVAL.duration()).await;
    }
}

/// Returns the last log lines of the first node that does not respond, as a suffix for the message of a start timeout.
async fn quote_unresponsive_node(network: &Network) -> String {
    const LINES: usize = 3;
    const SYNC_TIMEOUT: Ms = Ms::secs(3);
    let Some(node) = network
        .engine
        .query(|judge| judge.view().first_unresponsive_node())
        .await
    else {
        return String::new();
    };
    drop(timeout(SYNC_TIMEOUT.duration(), network.ops.nodes.sync_logs(&node)).await);
    let definition = network.chain.definition(&network.plan.network);
    let Some(component) = definition.components.get(definition.question().component) else {
        return String::new();
    };
    let log = ExitLog::from_file(&network.ops.nodes.log(&node, &component.name), 0);
    let mut lines = log.unwrap_or_default().tail();
    lines.retain(|line| !line.is_empty() && !line.starts_with(START_MARKER));
    if lines.is_empty() {
        return String::new();
    }
    format!(
        "{TAIL_LABEL}{node}: {}",
        lines[lines.len().saturating_sub(LINES)..].join(" | ")
    )
}

/// Whether the network has recovered, or the judge has stopped waiting for that.
fn has_settled(judge: &Judge) -> bool {
    judge.view().is_settled() || judge.is_settle_over()
}
