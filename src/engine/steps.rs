//! The phases of a run: prepare, start, run the steps, settle, tear down.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use futures::StreamExt as _;
use futures::future::{OptionFuture, try_join_all};
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use trialnet_chain::clock::Clock;
use trialnet_chain::endpoint::{Dialer, Endpoint};
use trialnet_chain::observe::pod::Settings;
use trialnet_chain::observe::stream;
use trialnet_chain::observe::stream::StreamEvent;
use trialnet_chain::rpc::{Client, ClientFactory, Leader, Rpc};
use trialnet_chain::{Chain, ExternalKeys, RPC, Rendered, observe, validator_key};
use trialnet_judge::StepOutcome;
use trialnet_model::error::InfraError;
use trialnet_model::record::{Phase, Record, StepState};
use trialnet_model::spec::{Component, Job, JobOutput, NodeRequest, NodeSpec, Placement, Port, Program};
use trialnet_model::verdict::{Class, Verdict};
use trialnet_model::{
    Action, Attach, BLOCKED_DRAIN_TIME, Condition, Fault, FaultKind, LEADER_TIMEOUT, Ms, NodeName, ObserveFrom, Plan,
    Removal, StartCondition, Step, SyncMode, Targets, Window, effects,
};

use super::faults::{FaultController, FaultsHandle, RELEASE_TIMEOUT, Request, all_links};
use super::load::{LoadTracker, SubmitError};
use super::logs::{Logs, READ_TIMEOUT};
use super::probe::{Prober, poll_until};
use super::repeat::Series;
use super::upgrade::{Revision, UpgradeSpecs, render_upgrades};
use super::{Cancel, EngineHandle, HealRequests, Keep, Message, RenderInputs, internal_error, lock};
use crate::backend::{Deployer, KubeNodeDisruption, NodeOps, Observer, Teardown};

/// The time between SIGTERM and SIGKILL during teardown.
const TEARDOWN_GRACE: Ms = Ms::secs(2);
/// How long to wait for a lagging observer after the run is cancelled.
const CANCEL_GRACE: Ms = Ms::secs(1);
/// The timeout for rechecking all faults before tearing down a run with findings.
const RECHECK_TIMEOUT: Ms = Ms::secs(8);
/// The interval at which the host's resources are measured.
const RESOURCE_POLL: Ms = Ms::secs(1);
/// The timeout for reading the logs of a run that was aborted: its verdict no longer depends on them.
const ABORTED_READ_TIMEOUT: Ms = Ms::secs(3);
/// The timeout for querying a node for the proposer; short, because the proposer changes quickly.
const PROPOSER_TIMEOUT: Ms = Ms(500);
/// The interval between lease renewals; leases expire after ten seconds.
const RENEW_INTERVAL: Ms = Ms::secs(2);
/// How long the observer may take to determine whether a node that did not respond to a step is unreachable. A node may
/// be unresponsive for three seconds, and each failed request takes two.
const REACHABILITY_TIMEOUT: Ms = Ms::secs(10);
/// How far the judge, which processes records sequentially, may lag.
const JUDGE_LAG: Ms = Ms::secs(5);
/// The timeout of the engine's own RPC requests.
pub(super) const RPC_TIMEOUT: Ms = Ms::secs(5);

/// The driver of a run, shared by the step task, background steps and teardown.
pub(super) struct RunDriver {
    pub(super) plan: Arc<Plan>,
    pub(super) deployer: Arc<dyn Deployer>,
    pub(super) adapter: &'static dyn Chain,
    pub(super) engine: EngineHandle,
    pub(super) clock: Clock,
    pub(super) cancel: Cancel,
    /// Manual heal requests; taken when the steps begin.
    pub(super) heal_requests: Mutex<Option<HealRequests>>,
    /// Cancelled by the dispatcher on a safety violation or an infrastructure error.
    pub(super) abort: CancellationToken,
    /// Cancelled when the network is about to be removed.
    pub(super) over: CancellationToken,
    /// The channel for the in-process observer's records.
    pub(super) samples: mpsc::Sender<Record>,
    /// The channel for events from the in-cluster observer's connection.
    pub(super) observer_events: mpsc::Sender<StreamEvent>,
    pub(super) keep: Keep,
    /// Whether to leave the network running once it is ready.
    pub(super) detach: bool,
    /// The inputs of rendering; set during preparation.
    pub(super) render_inputs: OnceLock<RenderInputs>,
    /// The node specs after each upgrade; set during preparation.
    pub(super) upgrade_specs: OnceLock<UpgradeSpecs>,
}

/// A network that has been started.
pub(super) struct Network {
    pub(super) plan: Arc<Plan>,
    pub(super) adapter: &'static dyn Chain,
    pub(super) engine: EngineHandle,
    pub(super) rpc: BTreeMap<NodeName, Rpc>,
    /// The consensus keys that are not derived from the seed.
    pub(super) keys: Mutex<ExternalKeys>,
    pub(super) ops: NodeOps,
    pub(super) faults: FaultsHandle,
    /// The search of the nodes' logs; `None` in a session, which judges nothing.
    pub(super) logs: Option<Logs>,
    /// Cancelled when the network is about to be removed.
    pub(super) over: CancellationToken,
    /// Cancelled when the chaos schedule and all steps except the whole-run load have finished.
    pub(super) steps_done: CancellationToken,
    /// The loads that have begun.
    pub(super) loads: Mutex<Vec<LoadTracker>>,
    /// The index of the current step.
    pub(super) current: AtomicUsize,
    /// The repeated faults, by the ID of the first occurrence.
    pub(super) series: Mutex<BTreeMap<String, Series>>,
    /// The node specs after each upgrade.
    pub(super) upgrade_specs: UpgradeSpecs,
    /// The inputs of rendering; `None` for attached pods.
    pub(super) render_inputs: Option<RenderInputs>,
    /// The current revision of each node.
    pub(super) revisions: Mutex<BTreeMap<NodeName, Revision>>,
    /// Each upgraded node's previous revision, by upgrade ID; removed by an automatic rollback.
    pub(super) previous_revisions: Mutex<BTreeMap<(String, NodeName), Revision>>,
    /// The powers that `tx` steps have requested and that are not known to be in effect yet.
    pub(super) unconfirmed: Mutex<BTreeMap<NodeName, u64>>,
}

/// The reason why the steps end early: either already recorded, or an error to record.
#[derive(Debug)]
enum Abort {
    Recorded,
    InfraError(InfraError),
}

impl From<InfraError> for Abort {
    fn from(error: InfraError) -> Self {
        Self::InfraError(error)
    }
}

/// The failure of a step.
pub(super) enum StepFailure {
    /// The judge has a finding.
    Judged,
    /// The action could not be performed.
    Step {
        code: &'static str,
        class: Class,
        expected: String,
        observed: String,
    },
}

impl RunDriver {
    /// Runs all phases and always tears down, unless the network is ready and is to be left running.
    pub(super) async fn run(self) -> Option<RenderInputs> {
        let driver = Arc::new(self);
        let network = Arc::new(OnceLock::new());
        // A separate task turns a panic into an error, so that the network is still torn down.
        let mut body = tokio::spawn(Box::pin(Arc::clone(&driver).run_phases(Arc::clone(&network))));
        let resources = AbortOnDropHandle::new(tokio::spawn(Arc::clone(&driver).watch_resources()));
        let ended = tokio::select! {
            biased;
            () = driver.cancel.stop.cancelled() => None,
            () = driver.abort.cancelled() => Some(Ok(Err(Abort::Recorded))),
            ended = &mut body => Some(ended),
        };
        body.abort();
        match ended {
            None => driver.engine.record(Record::Interrupted {
                signal: driver.cancel.reason(),
            }),
            Some(Ok(Err(Abort::InfraError(error)))) => driver.engine.record(error.into()),
            Some(Err(panic)) => driver.engine.record(internal_error("trialnet runs the steps", &panic)),
            Some(Ok(Ok(()))) if driver.detach => {
                if let Some(network) = network.get() {
                    network.over.cancel();
                }
                driver.engine.record(Record::End);
                return driver.render_inputs.get().cloned();
            }
            Some(Ok(_)) => {}
        }
        let collecting = driver.collect_evidence(network.get(), resources);
        driver.cancel.stop.run_until_cancelled(Box::pin(collecting)).await;
        if let Some(network) = network.get() {
            driver.recheck_faults(network).await;
        }
        Box::pin(driver.tear_down(network.get())).await;
        None
    }

    /// Measures the host's resources until one is exhausted, and records it.
    async fn watch_resources(self: Arc<Self>) {
        while !self.record_exhaustion().await {
            tokio::time::sleep(RESOURCE_POLL.duration()).await;
        }
    }

    /// Measures the host's resources once. Returns whether one is exhausted.
    async fn record_exhaustion(&self) -> bool {
        let exhausted = self.deployer.exhausted_resource().await;
        exhausted.map(|error| self.engine.record(error.into())).is_some()
    }

    /// Reads the logs to their end and measures the resources a last time, before teardown frees them.
    async fn collect_evidence(&self, network: Option<&Arc<Network>>, watching: AbortOnDropHandle<()>) {
        if let Some(logs) = network.and_then(|network| network.logs.as_ref()) {
            let aborted = self.abort.is_cancelled();
            logs.read_to_end(None, if aborted { ABORTED_READ_TIMEOUT } else { READ_TIMEOUT })
                .await;
        }
        watching.abort();
        // A task that has finished has recorded the exhaustion.
        if watching.await.is_err() {
            self.record_exhaustion().await;
        }
    }

    /// Rechecks the active faults if the run has findings, so that the chain is not blamed for a fault whose effect has
    /// changed.
    async fn recheck_faults(&self, network: &Network) {
        let checking = async {
            if self.engine.query(Message::Verdict).await < Verdict::Infrastructure {
                network.faults.changes.wait_until_idle().await;
                // A stopped fault controller is already a finding.
                drop(network.faults.request(Request::RecheckAll).await);
            }
        };
        tokio::select! {
            () = self.cancel.stop.cancelled() => {}
            result = tokio::time::timeout(RECHECK_TIMEOUT.duration(), checking) => drop(result),
        }
    }

    async fn run_phases(self: Arc<Self>, slot: Arc<OnceLock<Arc<Network>>>) -> Result<(), Abort> {
        let timeouts = self.plan.timeouts.clone();
        self.phase(Phase::Preparing);
        // Outside the start timeout: creating a cluster may take minutes and has its own timeouts.
        self.deployer.prepare_environment().await?;
        let rendered = match tokio::time::timeout(timeouts.start.duration(), self.prepare()).await {
            Ok(rendered) => rendered?,
            Err(_) => return Err(start_timeout(timeouts.start, "preparation did not finish".to_owned()).into()),
        };
        self.phase(Phase::Starting);
        let started = self.clock.now();
        let starting = async {
            // A session is observed only until it is ready; nothing would fetch later records.
            let concurrent = observer(&self.plan, self.adapter, &rendered).filter(|_| !self.detach);
            let dial = concurrent
                .map(|concurrent| self.deployer.add_observer(&concurrent))
                .transpose()?;
            self.deployer.apply(&rendered.nodes).await?;
            let network = self.connect(&rendered, dial)?;
            drop(slot.set(Arc::clone(&network)));
            Ok::<_, InfraError>(network)
        };
        let network = match tokio::time::timeout(timeouts.start.duration(), starting).await {
            Ok(network) => network?,
            Err(_) => {
                let mut observed = "not every process could be started".to_owned();
                let waits = self.deployer.pending_reason();
                if !waits.is_empty() {
                    observed = format!("{observed}: {waits}");
                }
                return Err(start_timeout(timeouts.start, observed).into());
            }
        };
        let left = Ms(timeouts.start.0.saturating_sub(self.clock.now().since(started).0));
        if self.engine.query_within(left, Message::Ready).await.is_none() {
            let status = self.engine.query(Message::Missing).await;
            return Err(start_timeout(timeouts.start, status.ready).into());
        }
        // Allow the same time as for a node that a step starts. The judge reports nodes that still lag.
        self.engine.query_within(timeouts.settle, Message::CaughtUp).await;
        self.engine.record(Record::Ready);
        if self.detach {
            // A node may have exited while another was starting, and a session has no judge to report that later.
            let found = self.engine.query(Message::Verdict).await < Verdict::Infrastructure;
            return if found { Err(Abort::Recorded) } else { Ok(()) };
        }
        self.phase(Phase::Running);
        // Served until teardown.
        let _manual_heals = lock(&self.heal_requests).take().map(|heal_requests| {
            let serving = tokio::spawn(Box::pin(Arc::clone(&network).serve_heal_requests(heal_requests)));
            AbortOnDropHandle::new(serving)
        });
        // An early end of the steps also ends the chaos schedule; otherwise both run to completion.
        let concurrent = futures::future::try_join(Box::pin(network.run_steps()), async {
            Box::pin(network.run_chaos()).await;
            Ok(())
        });
        let steps_done = async {
            concurrent.await?;
            network.steps_done.cancel();
            Ok(())
        };
        let loaded = futures::future::try_join(steps_done, async {
            match network.plan.whole_run_load() {
                Some(step) => Box::pin(network.run_step(step)).await,
                None => Ok(()),
            }
        });
        match tokio::time::timeout(timeouts.run.duration(), loaded).await {
            Ok(done) => drop(done?),
            Err(_) => {
                let failed = StepState::Failed {
                    code: "run/timeout".to_owned(),
                    class: Class::ExpectationFailed,
                    expected: format!("the last step ends within timeouts.run = {}", timeouts.run),
                    observed: "it did not; raise timeouts.run or shorten the steps".to_owned(),
                };
                let step = network.current.load(Ordering::Relaxed);
                self.engine.record(Record::Step { step, state: failed });
                return Err(Abort::Recorded);
            }
        }
        self.phase(Phase::Settling);
        if let Err(observed) = network.faults.request(Request::EndAll).await.and_then(|ended| ended) {
            tracing::warn!("{observed}");
        }
        network.wait_for_loads(timeouts.settle).await;
        // The judge reports what is missing at the timeout, by its own clock, which may lag.
        let _settled = self
            .engine
            .query_within(timeouts.settle + JUDGE_LAG, Message::Settled)
            .await;
        Ok(())
    }

    /// Reserves addresses, runs the setup jobs and renders the files; starts no node.
    async fn prepare(&self) -> Result<Rendered, InfraError> {
        if let Some(attach) = &self.plan.network.attach {
            return self.attach(attach).await;
        }
        let requests = node_requests(&self.plan, self.adapter);
        let addresses = self.deployer.reserve(&requests, &all_links(&self.plan)).await?;
        let refused = |error: trialnet_chain::ChainError| InfraError {
            code: "infra/render".to_owned(),
            node: None,
            expected: "the network can be rendered".to_owned(),
            observed: error.to_string(),
        };
        let jobs = match self.adapter.capabilities().setup {
            Some(setup) => setup.prepare(&self.plan, &addresses).map_err(refused)?,
            None => Vec::new(),
        };
        let outputs = self.run_jobs(&jobs).await?;
        // Prepared once.
        drop(self.render_inputs.set(RenderInputs::new(&addresses, &outputs)));
        let render = |plan: &Plan| self.adapter.render(plan, &addresses, &outputs);
        let rendered = render(&self.plan).map_err(refused)?;
        let upgrade_specs =
            render_upgrades(&self.plan, &rendered, self.adapter.info().halt_key, render).map_err(refused)?;
        // Detect missing binaries before anything runs. State sync nodes get new files when they start.
        let nodes = self.plan.network.nodes.iter().zip(&rendered.nodes);
        let state_sync = nodes
            .filter(|(node, _)| node.sync == SyncMode::State)
            .map(|(_, spec)| spec);
        let provided: Vec<NodeSpec> = upgrade_specs.values().chain(state_sync).cloned().collect();
        self.deployer.prepare_replacements(&provided).await?;
        drop(self.upgrade_specs.set(upgrade_specs));
        Ok(rendered)
    }

    /// Runs jobs, sequentially per node and concurrently across nodes. Returns their output by name.
    async fn run_jobs(&self, jobs: &[Job]) -> Result<BTreeMap<String, JobOutput>, InfraError> {
        let mut groups: BTreeMap<Option<&str>, Vec<&Job>> = BTreeMap::new();
        for job in jobs {
            groups.entry(job.node.as_deref()).or_default().push(job);
        }
        let run_in_order = |jobs: Vec<&'_ Job>| {
            let names: Vec<Job> = jobs.into_iter().cloned().collect();
            async move {
                let mut outputs = Vec::new();
                for job in names {
                    outputs.push((job.name.clone(), self.deployer.run_job(&job).await?));
                }
                Ok::<_, InfraError>(outputs)
            }
        };
        let groups = try_join_all(groups.into_values().map(run_in_order)).await?;
        Ok(groups.into_iter().flatten().collect())
    }

    /// Builds the specs of attached pods, of which only the RPC port is known.
    async fn attach(&self, attach: &Attach) -> Result<Rendered, InfraError> {
        let ports: Vec<_> = self
            .adapter
            .layout(&self.plan.network)
            .ports
            .into_iter()
            .filter(|port| port.name == RPC)
            .collect();
        let ports: Vec<_> = ports
            .into_iter()
            .map(|port| Port {
                number: attach.rpc_port.unwrap_or(port.number),
                ..port
            })
            .collect();
        let nodes = &self.plan.network.nodes;
        let requests: Vec<_> = (nodes.iter())
            .map(|node| NodeRequest {
                node: node.name.clone(),
                ports: ports.clone(),
                volumes: Vec::new(),
            })
            .collect();
        self.deployer.reserve(&requests, &[]).await?;
        let spec = |node: &trialnet_model::Node| NodeSpec {
            name: node.name.clone(),
            placement: Placement {
                context: self.plan.kubernetes.context.clone(),
                namespace: Some(attach.namespace.clone()),
            },
            components: vec![Component {
                name: "found".to_owned(),
                program: Program::Attached,
                version: node.version.clone(),
                args: Vec::new(),
                env: BTreeMap::new(),
                ports: vec![RPC.to_owned()],
                files: Vec::new(),
                user: None,
                resources: trialnet_model::Resources::default(),
            }],
            volumes: Vec::new(),
            started: true,
        };
        Ok(Rendered {
            nodes: nodes.iter().map(spec).collect(),
            ..Rendered::default()
        })
    }

    /// Starts the observer, the lease renewal and the fault controller.
    fn connect(&self, rendered: &Rendered, dial: Option<Dialer>) -> Result<Arc<Network>, InfraError> {
        let specs = &rendered.nodes;
        let keys = rendered.keys.clone();
        let ops = self.deployer.ops();
        let over = self.over.clone();
        let client = http_client()?;
        let mut rpc = BTreeMap::new();
        let mut targets = Vec::new();
        let factory = ClientFactory::for_chain(self.adapter, self.plan.network.custom_dialect());
        for spec in specs {
            let endpoint = rpc_endpoint(&ops, spec)?;
            rpc.insert(
                spec.name.clone(),
                client.node(endpoint.clone(), factory.clone(), RPC_TIMEOUT),
            );
            targets.push(observe::Target {
                node: spec.name.clone(),
                endpoint,
                client: factory.clone(),
            });
        }
        let recording = (self.engine.clone(), self.clock);
        let logs = Logs::start((&self.plan, self.adapter), specs, ops.clone(), recording, &over);
        if let Some(dial) = dial {
            drop(stream::follow(
                dial,
                self.clock,
                self.observer_events.clone(),
                over.clone(),
            ));
        } else {
            let config = observer_config(&self.plan, &keys, targets);
            drop(observe::observe(config, self.clock, self.samples.clone(), over.clone()));
        }
        tokio::spawn(renew(ops.clone(), self.engine.clone(), over.clone()));
        let prober = Prober {
            ops: ops.clone(),
            rpc: rpc.clone(),
            handshakes: rendered.handshakes.clone(),
        };
        let faults = FaultController::spawn(Arc::clone(&self.plan), prober, self.engine.clone());
        let (plan, engine) = (Arc::clone(&self.plan), self.engine.clone());
        Ok(Arc::new(Network {
            plan,
            engine,
            rpc,
            keys: Mutex::new(keys),
            ops,
            faults,
            logs: Some(logs),
            over,
            steps_done: CancellationToken::new(),
            loads: Mutex::default(),
            adapter: self.adapter,
            current: AtomicUsize::new(0),
            series: Mutex::default(),
            upgrade_specs: self.upgrade_specs.get().cloned().unwrap_or_default(),
            render_inputs: self.render_inputs.get().cloned(),
            revisions: Mutex::new(revisions(&self.plan)),
            previous_revisions: Mutex::default(),
            unconfirmed: Mutex::default(),
        }))
    }

    /// Reverts the faults and removes the network. Never changes the verdict.
    async fn tear_down(&self, network: Option<&Arc<Network>>) {
        self.phase(Phase::TearingDown);
        // The in-cluster observer is removed with the nodes, so fetch its records first.
        tokio::select! {
            () = self.engine.query(Message::Judged) => {}
            () = self.wait_after_cancel() => self.engine.send(Message::ReleaseObserver),
        }
        let keep_homes = match self.keep {
            Keep::Never => false,
            Keep::Always => true,
            Keep::OnFailure => !matches!(
                self.engine.query(Message::Verdict).await,
                Verdict::Passed | Verdict::Interrupted
            ),
        };
        if let Some(network) = network {
            network.over.cancel();
            let release = network.faults.request(Request::Release);
            // The fault controller may be busy.
            let release = tokio::time::timeout((RELEASE_TIMEOUT + TEARDOWN_GRACE).duration(), release);
            drop(self.cancel.kill.run_until_cancelled(release).await);
        }
        let at_once = Teardown {
            grace: Ms(0),
            keep_homes,
        };
        let leftovers = if self.cancel.kill.is_cancelled() {
            self.deployer.destroy(at_once).await
        } else {
            tokio::select! {
                leftovers = self.deployer.destroy(Teardown { grace: TEARDOWN_GRACE, keep_homes }) => leftovers,
                () = self.cancel.kill.cancelled() => self.deployer.destroy(at_once).await,
            }
        };
        // Wait for the reply, because `End` uses a different channel.
        self.engine.query(|reply| Message::Leftovers(leftovers, reply)).await;
        self.engine.record(Record::End);
    }

    /// Resolves shortly after the run is cancelled.
    async fn wait_after_cancel(&self) {
        self.cancel.stop.cancelled().await;
        drop(tokio::time::timeout(CANCEL_GRACE.duration(), self.cancel.kill.cancelled()).await);
    }

    fn phase(&self, phase: Phase) {
        self.engine.record(Record::Phase(phase));
    }
}

/// Creates the HTTP client for all nodes.
pub(super) fn http_client() -> Result<Client, InfraError> {
    Client::new().map_err(|error| InfraError {
        code: "infra/rpc".to_owned(),
        node: None,
        expected: "an HTTP client".to_owned(),
        observed: error.to_string(),
    })
}

/// Returns the RPC endpoint of a node.
pub(super) fn rpc_endpoint(ops: &NodeOps, spec: &NodeSpec) -> Result<Endpoint, InfraError> {
    ops.nodes.endpoint(&spec.name, RPC)
}

/// Returns the ports and volumes to reserve for each node.
pub fn node_requests(plan: &Plan, adapter: &dyn Chain) -> Vec<NodeRequest> {
    let nodes = plan.network.nodes.iter();
    let requests = nodes.map(|node| NodeRequest {
        node: node.name.clone(),
        ports: adapter.layout(&plan.network).ports,
        volumes: adapter.layout(&plan.network).volumes,
    });
    requests.collect()
}

fn start_timeout(timeout: Ms, observed: String) -> InfraError {
    InfraError {
        code: "infra/start-timeout".to_owned(),
        node: None,
        expected: format!("every node responds and a block exists within timeouts.start = {timeout}"),
        observed,
    }
}

/// Renews the leases until teardown.
async fn renew(ops: NodeOps, engine: EngineHandle, over: CancellationToken) {
    let renewing = async {
        loop {
            if let Err(error) = ops.nodes.renew_leases().await {
                engine.record(error.into());
                return;
            }
            tokio::time::sleep(RENEW_INTERVAL.duration()).await;
        }
    };
    let _ = over.run_until_cancelled(renewing).await;
}

impl Network {
    /// Runs the steps in order.
    async fn run_steps(self: &Arc<Self>) -> Result<(), Abort> {
        let mut background: BTreeMap<String, JoinHandle<Result<(), Abort>>> = BTreeMap::new();
        // Dropping the set cancels the repetitions if the steps end early.
        let mut series = JoinSet::new();
        let whole_run_load = self.plan.whole_run_load().map(|step| step.index);
        for step in self.plan.steps.iter().filter(|step| Some(step.index) != whole_run_load) {
            self.current.store(step.index, Ordering::Relaxed);
            if let Action::Join { id, within } = &step.action {
                self.record_step(step, StepState::Began);
                let joined = background.remove(id);
                self.join_step(step, id, *within, joined).await?;
                continue;
            }
            if step.background {
                let (network, step) = (Arc::clone(self), step.clone());
                let key = step.id.clone().unwrap_or_else(|| format!("step-{}", step.index + 1));
                let work = async move { network.run_step(&step).await };
                background.insert(key, tokio::spawn(Box::pin(work)));
            } else {
                Box::pin(self.run_step(step)).await?;
                self.repeat(step, &mut series);
            }
        }
        for (id, handle) in background {
            background_result(&id, handle.await)?;
        }
        // All repetitions run, even if no step waits for them.
        while series.join_next().await.is_some() {}
        Ok(())
    }

    async fn join_step(
        &self,
        step: &Step,
        id: &str,
        within: Ms,
        joined: Option<JoinHandle<Result<(), Abort>>>,
    ) -> Result<(), Abort> {
        let Some(handle) = joined else {
            self.record_step(step, StepState::Ended);
            return Ok(());
        };
        let abort = handle.abort_handle();
        if let Ok(ended) = tokio::time::timeout(within.duration(), handle).await {
            self.record_step(step, StepState::Ended);
            return background_result(id, ended);
        }
        abort.abort();
        let expected = format!("{id} ends within {within}");
        let failure = StepFailure::Step {
            code: "run/join",
            class: Class::ExpectationFailed,
            expected,
            observed: "it is still running".to_owned(),
        };
        self.finish_step(step, Err(failure))
    }

    /// Waits for a step's `when`, then runs the step.
    async fn run_step(&self, step: &Step) -> Result<(), Abort> {
        if let Some(when) = &step.when {
            self.record_step(step, StepState::Waiting);
            if let Err(failure) = self.wait_for_condition(when).await {
                return self.finish_step(step, Err(failure));
            }
        }
        self.record_step(step, StepState::Began);
        let done = Box::pin(self.act(step)).await;
        if let (Action::Tx(tx), Err(StepFailure::Step { code: "infra/rpc", .. })) = (&step.action, &done) {
            // If the node is unreachable for the observer too, report that rather than the failed request.
            let query = |reply| Message::Reachability(tx.node.clone(), reply);
            let _known = self.engine.query_within(REACHABILITY_TIMEOUT, query).await;
        }
        self.finish_step(step, done)?;
        // The judge decides the result of a load after it has ended.
        if matches!(step.action, Action::Load(_)) && !step.continue_on_failure {
            let answer = self.engine.query(|reply| Message::StepResult(step.index, reply)).await;
            if matches!(answer, StepOutcome::Failed(_)) {
                return Err(Abort::Recorded);
            }
        }
        Ok(())
    }

    /// Records the end of a step; returns an error if the run must end.
    fn finish_step(&self, step: &Step, done: Result<(), StepFailure>) -> Result<(), Abort> {
        match done {
            Ok(()) => {
                self.record_step(step, StepState::Ended);
                return Ok(());
            }
            Err(StepFailure::Judged) => self.record_step(step, StepState::Ended),
            Err(StepFailure::Step {
                code,
                class,
                expected,
                observed,
            }) => {
                self.record_step(
                    step,
                    StepState::Failed {
                        code: code.to_owned(),
                        class,
                        expected,
                        observed,
                    },
                );
            }
        }
        if step.continue_on_failure {
            Ok(())
        } else {
            Err(Abort::Recorded)
        }
    }

    fn record_step(&self, step: &Step, state: StepState) {
        self.engine.record(Record::Step {
            step: step.index,
            state,
        });
    }

    async fn wait_for_condition(&self, when: &StartCondition) -> Result<(), StepFailure> {
        match when {
            StartCondition::After(duration) => tokio::time::sleep(duration.duration()).await,
            StartCondition::Moved { of, nodes, within } => {
                let query = |reply| Message::Upgraded(of.clone(), *nodes, reply);
                if self.engine.query_within(*within, query).await.is_none() {
                    return Err(StepFailure::Step {
                        code: "run/when",
                        class: Class::ExpectationFailed,
                        expected: format!("{nodes} nodes of {of} have passed their gates within {within}"),
                        observed: "fewer have".to_owned(),
                    });
                }
            }
            StartCondition::Height { height, within } => {
                let reached = self
                    .engine
                    .query_within(*within, |reply| Message::Height(*height, reply));
                if reached.await.is_none() {
                    let status = self.engine.query(Message::Missing).await;
                    return Err(StepFailure::Step {
                        code: "run/when",
                        class: Class::LivenessFailed,
                        expected: format!("the quorum reaches height {height} within {within}"),
                        observed: format!("the quorum is at height {}", status.quorum_height),
                    });
                }
            }
        }
        Ok(())
    }

    pub(super) async fn act(&self, step: &Step) -> Result<(), StepFailure> {
        match &step.action {
            Action::Fault(fault) => self.inject(fault).await,
            Action::Start { nodes } => {
                let started = async {
                    let state_sync = self.state_sync_specs(nodes).await.map_err(|error| error.to_string())?;
                    self.faults
                        .request(|reply| Request::Start(nodes.clone(), state_sync, reply))
                        .await?
                };
                started.await.map_err(|observed| StepFailure::Step {
                    code: "infra/start-failed",
                    class: Class::Infrastructure,
                    expected: format!("{} started and responding", nodes.join(", ")),
                    observed,
                })
            }
            Action::Heal { faults } => self.heal(faults).await.map_err(|observed| StepFailure::Step {
                code: "infra/revert-failed",
                class: Class::Infrastructure,
                expected: format!("{} healed", faults.join(", ")),
                observed,
            }),
            Action::Wait(duration) => {
                tokio::time::sleep(duration.duration()).await;
                Ok(())
            }
            Action::Load(load) => {
                self.load(load).await;
                Ok(())
            }
            Action::Tx(tx) => self.submit_tx(tx).await.map_err(|error| {
                let (code, class, observed) = match error {
                    SubmitError::Refused(observed) => ("expect/tx-refused", Class::ExpectationFailed, observed),
                    SubmitError::NoResponse(observed) => ("infra/rpc", Class::Infrastructure, observed),
                };
                StepFailure::Step {
                    code,
                    class,
                    expected: format!("{} accepts the transaction", tx.node),
                    observed,
                }
            }),
            Action::Join { .. } => Ok(()),
            Action::Evict { nodes, drain: false } => self.evict(nodes).await,
            Action::Evict { nodes, drain: true } => self.expect_blocked_drain(step, nodes).await,
            Action::CorruptFiles(corrupt) => self.corrupt(corrupt).await,
            Action::Snapshot(snapshot) => self.snapshot(snapshot).await,
            Action::ApiOutage(time) => async { self.ops.cluster()?.pause_api_server(*time).await }
                .await
                .map_err(|error| StepFailure::Step {
                    code: "infra/fault-failed",
                    class: Class::Infrastructure,
                    expected: format!("the API server is unavailable for {time} and then recovers"),
                    observed: error.to_string(),
                }),
            Action::Upgrade(upgrade) => self.upgrade(upgrade).await,
            Action::Membership(membership) => self.change_membership(membership).await,
            Action::Expect(expect) => {
                // `never` is judged at the end of the run, and logs are searched from their first line.
                if expect.window == Window::Never && !matches!(expect.condition, Condition::Halt { .. }) {
                    return Ok(());
                }
                let answer = self.engine.query(|reply| Message::StepResult(step.index, reply));
                let reading = self.logs.as_ref().map(|logs| logs.read_at_deadline(step.index, expect));
                let answer = tokio::select! {
                    answer = answer => answer,
                    Some(never) = OptionFuture::from(reading) => match never {},
                    never = self.poll_for_expectation(step.index, expect) => match never {},
                };
                match answer {
                    StepOutcome::Met(_) | StepOutcome::Inconclusive(_) | StepOutcome::Pending(_) => Ok(()),
                    StepOutcome::Failed(_) => Err(StepFailure::Judged),
                }
            }
        }
    }

    /// Requests evictions that the disruption budget must block.
    async fn evict(&self, nodes: &[NodeName]) -> Result<(), StepFailure> {
        for node in nodes {
            let expected = format!("the disruption budget blocks the eviction of {node}");
            match async { self.ops.pods()?.remove_pod(node, Removal::Evict).await }.await {
                Err(error) if error.code == "infra/eviction-refused" => {}
                Err(error) => {
                    return Err(StepFailure::Step {
                        code: "infra/fault-failed",
                        class: Class::Infrastructure,
                        expected,
                        observed: error.to_string(),
                    });
                }
                Ok(()) => {
                    return Err(StepFailure::Step {
                        code: "expect/not-blocked",
                        class: Class::ExpectationFailed,
                        expected,
                        observed: "it was evicted".to_owned(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Drains the nodes' cluster nodes one at a time, expects the disruption budget to block each drain, and uncordons
    /// them.
    async fn expect_blocked_drain(&self, step: &Step, nodes: &[NodeName]) -> Result<(), StepFailure> {
        let id = format!("refused-{}", step.index + 1);
        for node in nodes {
            let expected = format!("the disruption budget blocks the drain of {node} for {BLOCKED_DRAIN_TIME}");
            let drained = async {
                self.ops
                    .cluster()?
                    .disrupt_kube_nodes(
                        &id,
                        std::slice::from_ref(node),
                        KubeNodeDisruption::Drain(BLOCKED_DRAIN_TIME),
                    )
                    .await
            }
            .await;
            let restored = async { self.ops.cluster()?.restore_kube_nodes(&id).await }.await;
            let (code, class, observed) = match (drained, restored) {
                (Ok(()), _) => (
                    "expect/not-blocked",
                    Class::ExpectationFailed,
                    "it was evicted".to_owned(),
                ),
                (Err(error), _) if error.code != "infra/eviction-refused" => {
                    ("infra/fault-failed", Class::Infrastructure, error.to_string())
                }
                (Err(_), Err(error)) => ("infra/revert-failed", Class::Infrastructure, error.to_string()),
                (Err(_), Ok(())) => continue,
            };
            return Err(StepFailure::Step {
                code,
                class,
                expected,
                observed,
            });
        }
        Ok(())
    }

    async fn inject(&self, fault: &Fault) -> Result<(), StepFailure> {
        if let FaultKind::Halt(proposal) = &fault.kind {
            return self.halt(fault, proposal).await;
        }
        let broken = |observed| StepFailure::Step {
            code: "infra/fault-failed",
            class: Class::Infrastructure,
            expected: format!("the effect of {} ({}) is verified", fault.id, fault.kind.keyword()),
            observed,
        };
        let targets = self.resolve_targets(fault).await.map_err(broken)?;
        let injected = self
            .faults
            .request(|reply| Request::Inject(fault.clone(), targets, reply))
            .await;
        injected.and_then(|injected| injected).map_err(broken)
    }

    /// Resolves a fault's current targets.
    pub(super) async fn resolve_targets(&self, fault: &Fault) -> Result<Vec<NodeName>, String> {
        match &fault.targets {
            Targets::Nodes(nodes) => Ok(nodes.clone()),
            Targets::Leader { among } => Ok(vec![self.leader(among).await?]),
        }
    }

    /// Waits until the proposer is one of `among`, and returns it.
    async fn leader(&self, among: &[NodeName]) -> Result<NodeName, String> {
        let keys = validators(&self.plan, &lock(&self.keys));
        poll_until(LEADER_TIMEOUT, || async {
            let address = self.proposer().await?;
            let leader = keys.get(&address.to_uppercase()).cloned().unwrap_or(address);
            if among.contains(&leader) {
                return Ok(leader);
            }
            Err(format!(
                "the proposer is {leader}, which is not one of {}",
                among.join(", ")
            ))
        })
        .await
    }

    /// Returns the address of the current proposer, as the nodes report it.
    async fn proposer(&self) -> Result<String, String> {
        let request = |rpc: &Rpc| {
            let rpc = rpc.clone();
            async move { tokio::time::timeout(PROPOSER_TIMEOUT.duration(), rpc.leader()).await }
        };
        let mut responses: FuturesUnordered<_> = self.rpc.values().map(request).collect();
        let (mut reports, mut observed) = (Vec::new(), "no node reported the proposer in time".to_owned());
        while let Some(answer) = responses.next().await {
            match answer {
                Ok(Ok(leader)) => reports.push(leader),
                Ok(Err(error)) => observed = error.to_string(),
                Err(_late) => {}
            }
            // A majority makes the remaining responses unnecessary.
            if let Some((leader, votes)) = agreed_proposer(&reports)
                && 2 * votes > self.rpc.len()
            {
                return Ok(leader.address.clone());
            }
        }
        agreed_proposer(&reports)
            .map(|(leader, _)| leader.address.clone())
            .ok_or(observed)
    }
}

/// Returns the proposer of the latest round on which at least two nodes agree, and their number. This ignores a node
/// that is cut off, lags or lies. If no two agree, the latest report wins.
fn agreed_proposer(reports: &[Leader]) -> Option<(&Leader, usize)> {
    let votes = |leader: &Leader| reports.iter().filter(|other| *other == leader).count();
    let all = reports.iter().map(|leader| (leader, votes(leader)));
    all.max_by_key(|(leader, votes)| (*votes > 1, leader.height, leader.round))
}

fn background_result(id: &str, ended: Result<Result<(), Abort>, tokio::task::JoinError>) -> Result<(), Abort> {
    ended.unwrap_or_else(|error| {
        Err(Abort::InfraError(InfraError {
            code: "infra/internal".to_owned(),
            node: None,
            expected: format!("the background step {id} runs to completion"),
            observed: format!("{error}; this is a bug in trialnet"),
        }))
    })
}

/// Returns the in-cluster observer, if the scenario requests one.
pub fn observer(plan: &Plan, adapter: &dyn Chain, rendered: &Rendered) -> Option<Observer> {
    if plan.kubernetes.observe != ObserveFrom::Cluster {
        return None;
    }
    let observe::Config {
        interval,
        timeout,
        validators,
        depth,
        initial_height,
        targets: _,
    } = observer_config(plan, &rendered.keys, Vec::new());
    let settings = Settings {
        protocol: observe::pod::PROTOCOL,
        chain: adapter.info().name.to_owned(),
        dialect: plan.network.custom_dialect(),
        interval,
        timeout,
        validators,
        depth,
        initial_height,
    };
    let target = |spec: &NodeSpec| (spec.name.clone(), RPC.to_owned());
    Some(Observer {
        targets: rendered.nodes.iter().map(target).collect(),
        settings: serde_json::to_value(settings).expect("settings have only string keys"),
    })
}

/// Returns the observer's configuration.
fn observer_config(plan: &Plan, keys: &ExternalKeys, targets: Vec<observe::Target>) -> observe::Config {
    let interval = plan.poll_interval();
    observe::Config {
        targets,
        interval,
        timeout: Ms::secs(2),
        validators: validators(plan, keys),
        depth: effects::finality_depth(plan),
        initial_height: plan.network.initial_height,
    }
}

/// Returns the initial revision of each node.
pub(super) fn revisions(plan: &Plan) -> BTreeMap<NodeName, Revision> {
    let at_first = |node: &trialnet_model::Node| Revision {
        version: node.version.clone(),
        ..Revision::default()
    };
    let nodes = plan.network.nodes.iter();
    nodes.map(|node| (node.name.clone(), at_first(node))).collect()
}

/// Returns the node names by validator address, in upper-case hex.
fn validators(plan: &Plan, keys: &ExternalKeys) -> BTreeMap<String, NodeName> {
    if !plan.network.knows_keys() {
        return BTreeMap::new();
    }
    let named = |node: &trialnet_model::Node| {
        let key = validator_key(plan, keys, &node.name)?;
        Some((key.address.to_uppercase(), node.name.clone()))
    };
    plan.network.nodes.iter().filter_map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_or_lying_nodes_do_not_decide_the_proposer() {
        let report = |height, round, address: &str| Leader {
            height,
            round,
            address: address.to_owned(),
        };
        let majority =
            |reports: &[Leader]| agreed_proposer(reports).map(|(leader, votes)| (leader.address.clone(), votes));
        let (old, now) = (report(5, 3, "OLD"), report(90, 0, "NOW"));
        assert_eq!(majority(&[]), None);
        assert_eq!(
            majority(&[old.clone(), now.clone(), now.clone()]),
            Some(("NOW".to_owned(), 2))
        );
        // Two nodes were cut off together, and the others are moving to the next height.
        let next = report(91, 0, "NEXT");
        let split = [old.clone(), old.clone(), now.clone(), next.clone(), next, now.clone()];
        assert_eq!(majority(&split), Some(("NEXT".to_owned(), 2)));
        assert_eq!(
            majority(&[report(u64::MAX, 0, "LIAR"), now.clone(), now.clone()]),
            Some(("NOW".to_owned(), 2))
        );
        assert_eq!(majority(&[old, now]), Some(("NOW".to_owned(), 1)));
    }
}
