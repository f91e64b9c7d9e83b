//! Runs the steps of a plan. The submodules implement the actions, and own the state that outlives a step.
//!
//! A component gets the `Network` with each call. A stored one would be outdated, because each sent step extends the
//! plan.

mod attempts;
mod chaos;
mod corrupt;
mod counters;
mod failure;
mod governance;
pub(crate) mod inputs;
mod leader;
mod load;
mod membership;
mod messages;
mod objects;
mod propose;
mod readings;
mod rejection;
mod release;
mod repeat;
mod revisions;
mod run;
mod sent;
mod services;
mod snapshots;
mod state_sync;
mod triggers;
mod twins;
mod txs;
mod upgrade;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{OptionFuture, try_join};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use trialnet_backend::KubeNodeDisruption;
use trialnet_judge::{Judge, StepOutcome};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_model::record::StepState;
use trialnet_model::verdict::Class;
use trialnet_model::{
    Action, BLOCKED_DRAIN_TIME, Condition, Expect, Fault, Ms, NodeName, Plan, Removal, StartCondition, Step, StepId,
    Window,
};
use trialnet_tasks as tasks;

pub(crate) use self::chaos::run_chaos;
use self::corrupt::corrupt;
use self::failure::Cause;
pub(crate) use self::failure::{Abort, StepFailure};
use self::governance::inject_halt;
use self::leader::resolve_targets;
pub(crate) use self::load::{Loads, wait_for_load_end};
use self::membership::ValidatorSet;
use self::messages::MessageEncoder;
use self::objects::Objects;
use self::propose::propose;
pub(crate) use self::readings::start_scraping;
use self::readings::{record_kept_value, start_polling};
use self::release::upgrade_with_release_note;
use self::repeat::RepeatedFaults;
use self::revisions::Revisions;
use self::run::Commands;
pub(crate) use self::sent::SentSteps;
pub(crate) use self::services::Services;
use self::snapshots::snapshot;
use self::state_sync::state_sync_specs;
use self::triggers::{TriggerWait, release_held_sync};
use self::twins::expect_refusals;
use self::txs::{Transactions, poll_for_expectation, wait_for_read_results};
use self::upgrade::Upgrades;
use crate::before_stop::read_before_stop;
use crate::coordinator::{Coordinator, Stage};
use crate::dispatcher::bug;
use crate::environment::Environment;
use crate::faults::FaultError;
use crate::ibc::follow_packet;
use crate::network::Network;

/// How long to wait, after a node did not respond to a `tx` step, for the observer to decide whether the node is
/// unreachable. The judge tolerates three seconds without a response, and each failed request takes two.
const REACHABILITY_TIMEOUT: Ms = Ms::secs(10);

/// A running background step. Dropping it aborts the step.
type Background = AbortOnDropHandle<Result<(), Abort>>;

async fn join_background(id: &StepId, step: Background) -> Result<(), Abort> {
    match step.await {
        Ok(result) => result,
        Err(error) => {
            let message = format!("the background step {id} did not complete: {error}");
            Err(Abort::InfraError(bug(message)))
        }
    }
}

/// Runs steps by passing each action to its component.
///
/// No component stores the network or its plan: each call gets them as an argument. The runner of a sent step can
/// therefore have a longer plan, and still share all components with the other runners.
#[derive(Clone)]
pub(crate) struct StepRunner {
    network: Arc<Network>,
    coordinator: Coordinator,
    /// The index of the step that was started last.
    current_step: Arc<AtomicUsize>,
    commands: Arc<Commands>,
    environment: Arc<Environment>,
    loads: Arc<Loads>,
    messages: Arc<MessageEncoder>,
    objects: Arc<Objects>,
    repeated_faults: Arc<RepeatedFaults>,
    services: Arc<Services>,
    transactions: Arc<Transactions>,
    upgrades: Arc<Upgrades>,
    validators: Arc<ValidatorSet>,
}

impl StepRunner {
    /// Creates the runner of a network that has run no step yet. The driver also uses the components that it passes.
    pub(crate) fn new(
        network: Arc<Network>,
        coordinator: Coordinator,
        environment: Arc<Environment>,
        loads: Arc<Loads>,
    ) -> Self {
        let revisions = Arc::new(Revisions::default());
        let keys = network.prepared.rendered.keys.clone();
        let validators = Arc::new(ValidatorSet::new(keys, Arc::clone(&revisions)));
        let messages = Arc::new(MessageEncoder::new(Arc::clone(&environment), Arc::clone(&revisions)));
        let transactions = Transactions::new(
            Arc::clone(&environment),
            Arc::clone(&messages),
            Arc::clone(&revisions),
            Arc::clone(&validators),
        );
        Self {
            network,
            coordinator,
            current_step: Arc::default(),
            commands: Arc::new(Commands::new(Arc::clone(&environment))),
            objects: Arc::new(Objects::new(Arc::clone(&environment))),
            repeated_faults: Arc::new(RepeatedFaults::new(Arc::clone(&validators))),
            services: Arc::new(Services::new(Arc::clone(&environment))),
            transactions: Arc::new(transactions),
            upgrades: Arc::new(Upgrades::new(revisions, Arc::clone(&validators))),
            environment,
            loads,
            messages,
            validators,
        }
    }

    /// Returns a runner with the same components, for a plan that has more steps.
    fn with_plan(&self, plan: Plan) -> Self {
        Self {
            network: Arc::new(self.network.with_plan(plan)),
            ..self.clone()
        }
    }

    /// Records a failure of the step that was started last.
    pub(crate) fn fail_current_step(&self, failure: StepFailure) {
        let step = self.current_step.load(Ordering::Relaxed);
        self.network.record_step(step, failure.into());
    }

    /// Runs the steps in order. If a failure ends the run, background steps and repeated faults are aborted.
    pub(crate) async fn run_steps(&self) -> Result<(), Abort> {
        let mut background = BTreeMap::new();
        let mut series = JoinSet::new();
        let whole_run_load = self.network.plan.whole_run_load().map(|step| step.index);
        for step in self
            .network
            .plan
            .steps
            .iter()
            .filter(|step| Some(step.index) != whole_run_load)
        {
            self.current_step.store(step.index, Ordering::Relaxed);
            self.coordinator.enter(Stage::Step(step.index));
            if let Action::Join { id, within } = &step.action {
                self.join(step, id, *within, background.remove(id)).await?;
            } else if step.background {
                let runner = self.clone();
                let step = step.clone();
                let id = step
                    .id
                    .clone()
                    .unwrap_or_else(|| format!("step-{}", step.index + 1).into());
                let mut running = Box::pin(async move { runner.run_step(&step).await });
                // The step must begin before the next one, which could otherwise heal a fault that it has to see.
                let task = match futures::future::poll_immediate(&mut running).await {
                    Some(result) => tasks::spawn(async { result }),
                    None => tasks::spawn(running),
                };
                background.insert(id, AbortOnDropHandle::new(task));
            } else {
                Box::pin(self.run_step(step)).await?;
                self.repeated_faults.repeat(&self.network, step, &mut series).await;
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
    async fn join(&self, step: &Step, id: &StepId, within: Ms, task: Option<Background>) -> Result<(), Abort> {
        if let Err(failure) = self.wait_for_condition(step).await {
            return self.fail_step(step, failure);
        }
        release_held_sync(&self.network, step).await;
        self.network.record_step(step.index, StepState::Began);
        let joining = OptionFuture::from(task.map(|task| join_background(id, task)));
        let Ok(ended) = tokio::time::timeout(within.duration(), joining).await else {
            let failure = StepFailure::unmet(
                FindingCode::RunJoin,
                format!("{id} ends within {within}"),
                "the step is still running",
            )
            .with_timeout(within);
            return self.fail_step(step, failure);
        };
        self.network.record_step(step.index, StepState::Ended);
        ended.unwrap_or(Ok(()))
    }

    /// Waits until the step's start condition (`when`) holds, and then runs the step.
    pub(crate) async fn run_step(&self, step: &Step) -> Result<(), Abort> {
        if let Err(failure) = self.wait_for_condition(step).await {
            return self.fail_step(step, failure);
        }
        let release = Box::pin(release_held_sync(&self.network, step));
        let ((), result) = futures::future::join(release, self.run_action(step)).await;
        if step.fails_with.is_none() {
            return result;
        }
        let index = step.index;
        let outcome = self.network.engine.query(move |judge| judge.step_outcome(index)).await;
        let continues = matches!(outcome, StepOutcome::Met(_)) || step.continue_on_failure;
        continues.ok_or(Abort::Recorded)
    }

    async fn run_action(&self, step: &Step) -> Result<(), Abort> {
        self.network.record_step(step.index, StepState::Began);
        let mut passed = true;
        if let Action::Expect(expect) = &step.action {
            if let Err(failure) = start_polling(&self.network, &self.environment, step.index, expect) {
                return self.fail_step(step, failure);
            }
            passed = Box::pin(self.expect(step.index, expect)).await;
            record_kept_value(&self.network, step.index);
        } else if let Err(failure) = Box::pin(self.act(step)).await {
            if let Action::Tx(tx) = &step.action
                && failure.is_infra()
            {
                // If the node is unreachable for the observer too, report that rather than the failed request.
                let node = tx.node.clone();
                let since = self.network.engine.call(|dispatcher| dispatcher.last).await;
                let is_resolved = move |judge: &Judge| judge.is_failure_resolved(&node, since);
                self.network.engine.wait_until(REACHABILITY_TIMEOUT, is_resolved).await;
            }
            return self.fail_step(step, failure);
        }
        self.network.record_step(step.index, StepState::Ended);
        // The judge decides the result of a load, a rollout or a command.
        if (matches!(step.action, Action::Load(_) | Action::Run(_) | Action::Resource(_)) || step.change.is_some())
            && !step.continue_on_failure
        {
            let index = step.index;
            let outcome = self.network.engine.query(move |judge| judge.step_outcome(index)).await;
            passed = !matches!(outcome, StepOutcome::Failed(_));
        }
        if passed || step.continue_on_failure {
            Ok(())
        } else {
            Err(Abort::Recorded)
        }
    }

    /// Records the failure of a step. Returns an error, which ends the run, unless the step has `continue_on_failure`.
    fn fail_step(&self, step: &Step, failure: StepFailure) -> Result<(), Abort> {
        self.network.record_step(step.index, failure.into());
        step.continue_on_failure.ok_or(Abort::Recorded)
    }

    async fn wait_for_condition(&self, step: &Step) -> Result<(), StepFailure> {
        Box::pin(wait_for_read_results(&self.network, &self.environment, step)).await?;
        let Some(when) = &step.when else { return Ok(()) };
        self.network.record_step(step.index, StepState::Waiting);
        match when.clone() {
            StartCondition::Trigger(trigger) => {
                Box::pin(TriggerWait::new(&self.network, &self.environment, &trigger).run(step.index)).await?
            }
            StartCondition::After(duration) => tokio::time::sleep(duration.duration()).await,
            StartCondition::Moved { of, nodes, within } => {
                let expected = format!("{nodes} nodes pass the health check of the upgrade {of} within {within}");
                let is_upgraded = move |judge: &Judge| judge.view().upgraded_count(&of) >= nodes;
                if !self.network.engine.wait_until(within, is_upgraded).await {
                    let observed = "too few nodes passed the health check";
                    return Err(StepFailure::unmet(FindingCode::RunWhen, expected, observed).with_timeout(within));
                }
            }
            StartCondition::Height { height, within } => {
                let is_reached = move |judge: &Judge| judge.view().quorum_height() >= height;
                if !self.network.engine.wait_until(within, is_reached).await {
                    let expected = format!("the quorum reaches height {height} within {within}");
                    let observed = format!("the quorum is at height {}", self.network.quorum_height().await);
                    let cause = Cause::Chain(FindingCode::RunWhen, Class::LivenessFailed);
                    return Err(StepFailure::new(cause, expected, observed).with_timeout(within));
                }
            }
        }
        Ok(())
    }

    /// Performs the action of a step. Does nothing for `join` and `expect`, which only wait.
    async fn act(&self, step: &Step) -> Result<(), StepFailure> {
        let network = &self.network;
        match &step.action {
            _ if let Some(change) = &step.change => {
                if let Action::Fault(rollout) = &step.action
                    && !step.background
                {
                    Box::pin(read_before_stop(network, step, rollout.targets.nodes())).await;
                }
                Box::pin(self.objects.change_objects(network, step, change)).await?
            }
            Action::Resource(check) => Box::pin(self.objects.check_resource(network, step.index, check)).await?,
            Action::Fault(fault) => self.inject(step, fault).await?,
            Action::Start { nodes } => {
                let expected = format!("the started nodes or services ({}) respond", nodes.join(", "));
                let started = self.start_nodes(nodes).await;
                started.map_err(|error| StepFailure::infra(InfraCode::StartFailed, expected, error))?;
            }
            Action::Heal { faults } => {
                let expected = format!("{} healed", faults.join(", "));
                let healed = self.repeated_faults.heal(network, faults).await;
                healed.map_err(|error| StepFailure::infra(InfraCode::RevertFailed, expected, error))?;
            }
            Action::Remote(remote) => self.coordinator.wait_for_step(&remote.network, step.index).await,
            Action::Mine { node, blocks } => {
                let mined = Box::pin(crate::blocks::mine_blocks(network, node, *blocks)).await;
                mined.map_err(|error| StepFailure::infra(InfraCode::Rpc, format!("{node} mines a block"), error))?;
            }
            Action::Wait(duration) => tokio::time::sleep(duration.duration()).await,
            Action::Load(load) => self.loads.run(network, load).await,
            Action::Run(run) => Box::pin(self.commands.run_command(network, step, run)).await?,
            Action::Tx(tx) => Box::pin(self.transactions.submit_tx(network, step.index, tx)).await?,
            Action::Propose(proposal) => {
                Box::pin(propose(
                    network,
                    &self.environment,
                    &self.messages,
                    step.index,
                    proposal,
                ))
                .await?;
            }
            Action::Join { .. } | Action::Expect(_) => {}
            Action::Evict { nodes, drain } => {
                for node in nodes {
                    self.expect_blocked_eviction(step, node, *drain).await?;
                }
            }
            Action::CorruptFiles(files) => corrupt(network, files).await?,
            Action::Snapshot(request) => snapshot(network, request).await?,
            Action::ApiOutage(time) => {
                let outage = async { network.ops.cluster()?.pause_api_server(*time).await };
                let expected = format!("the API server is unavailable for {time} and then recovers");
                outage
                    .await
                    .map_err(|error| StepFailure::infra(InfraCode::FaultFailed, expected, error))?;
            }
            Action::Upgrade(upgrade) => {
                let upgrading = Box::pin(self.upgrades.upgrade(network, upgrade));
                Box::pin(upgrade_with_release_note(network, upgrade, upgrading)).await?;
            }
            Action::Membership(membership) => self.validators.change_membership(network, membership).await?,
        }
        Ok(())
    }

    /// Starts nodes or services, and runs the setup of each service that starts for the first time.
    async fn start_nodes(&self, nodes: &[NodeName]) -> Result<(), FaultError> {
        let network = &self.network;
        let node_specs = state_sync_specs(network, nodes);
        let service_specs = self.services.service_specs(network, nodes);
        let (mut specs, service_specs) = try_join(node_specs, service_specs).await?;
        specs.extend(service_specs);
        let present = network.faults.started_nodes();
        network.faults.start(nodes.to_vec(), specs).await?;
        for name in nodes.iter().filter(|name| !present.contains(*name)) {
            Box::pin(self.services.run_setup(network, name)).await?;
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
            result = self.network.wait_for_judgment(step) => result,
            never = self.network.logs.read_at_deadline(&self.network.plan, step, expect) => match never {},
            never = Box::pin(follow_packet(&self.network, &self.environment, step, expect)) => match never {},
            never = poll_for_expectation(&self.network, step, expect) => match never {},
        }
    }

    /// Tries to evict a node's pod, and expects its `PodDisruptionBudget` to block the eviction. With `drain`, does so
    /// by draining the pod's cluster node, which is uncordoned afterwards.
    async fn expect_blocked_eviction(&self, step: &Step, node: &NodeName, drain: bool) -> Result<(), StepFailure> {
        let ops = &self.network.ops;
        let id = format!("refused-{}", step.index + 1);
        let (action, evicted, restored) = if drain {
            let nodes = std::slice::from_ref(node);
            let disruption = KubeNodeDisruption::Drain(BLOCKED_DRAIN_TIME);
            let drained = async { ops.cluster()?.disrupt_kube_nodes(&id, nodes, disruption).await }.await;
            let restored = async { ops.cluster()?.restore_kube_nodes(&id).await }.await;
            (format!("drain of {node} for {BLOCKED_DRAIN_TIME}"), drained, restored)
        } else {
            let evicted = async { ops.pods()?.remove_pod(node, Removal::Evict).await }.await;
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

    async fn inject(&self, step: &Step, fault: &Fault) -> Result<(), StepFailure> {
        if let Some(proposal) = fault.proposal() {
            return inject_halt(&self.network, fault, proposal).await;
        }
        if let Err(error) = self.resolve_and_inject(step, fault).await {
            let expected = format!("the effect of {} ({}) is verified", fault.id, fault.keyword());
            return Err(StepFailure::infra(InfraCode::FaultFailed, expected, error));
        }
        Box::pin(expect_refusals(&self.network, fault)).await
    }

    async fn resolve_and_inject(&self, step: &Step, fault: &Fault) -> Result<(), FaultError> {
        let targets = resolve_targets(&self.network, &self.validators, fault).await?;
        // A background fault must be planned before the next step begins.
        if fault.impact().terminates_processes() && !step.background {
            Box::pin(read_before_stop(&self.network, step, &targets)).await;
        }
        self.network.faults.inject(fault.clone(), targets).await
    }
}
