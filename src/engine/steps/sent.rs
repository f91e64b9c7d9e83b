//! Runs the steps that are sent to a run in progress, beside those of its scenario.
//!
//! The plan only grows: a sent step gets the next free index, so no earlier record changes its meaning. The step is
//! prepared before it is recorded. If that fails, only its sender gets an error, and the verdict is not affected. The
//! same holds for a mistake that shows only when the step runs, such as a misspelled program ([`Judge::refusal`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use trialnet_backend::Deployer;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::sent::SentStep;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::verdict::StepReport;
use trialnet_model::{Action, Plan, Step, StepId};
use trialnet_observer::clock::Clock;
use trialnet_observer::poll_membership;
use trialnet_tasks as tasks;

use super::StepRunner;
use super::failure::Abort;
use crate::control::{AcceptedStep, Reply, Request};
use crate::dispatcher::bug;
use crate::download::download_binaries;
use crate::network::Network;
use crate::prepare::{observer_config, tested_query};

/// Serves the requests of a [`Control`](crate::Control). Dropping it aborts the steps that still run.
pub(crate) struct SentSteps {
    /// The runner whose plan has all accepted steps.
    runner: StepRunner,
    deployer: Arc<dyn Deployer>,
    clock: Clock,
    /// The running steps and heals, except background loads.
    tasks: JoinSet<()>,
    background_loads: JoinSet<()>,
}

impl SentSteps {
    pub(crate) fn new(runner: StepRunner, deployer: Arc<dyn Deployer>, clock: Clock) -> Self {
        Self {
            runner,
            deployer,
            clock,
            tasks: JoinSet::new(),
            background_loads: JoinSet::new(),
        }
    }

    /// Serves requests until `closed` is cancelled, waits for the accepted steps, and then ends the loads that still
    /// run in the background. A failed step is a finding, but does not end the run: its sender decides how to go on.
    pub(crate) async fn serve(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<Request>,
        closed: &CancellationToken,
    ) -> Result<(), Abort> {
        loop {
            tokio::select! {
                biased;
                () = closed.cancelled() => break,
                Some(ended) = self.tasks.join_next() => ended.map_err(panicked)?,
                Some(ended) = self.background_loads.join_next() => ended.map_err(panicked)?,
                Some(request) = inbox.recv() => self.handle(request).await,
            }
        }
        drop(inbox);
        // The scenario's own repetitions have ended by now.
        self.runner.repeated_faults.skip_remaining();
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(panicked)?;
        }
        self.runner.loads.end_all();
        while let Some(ended) = self.background_loads.join_next().await {
            ended.map_err(panicked)?;
        }
        Ok(())
    }

    async fn handle(&mut self, request: Request) {
        // A request takes effect even if its sender no longer waits for the reply.
        match request {
            Request::Step(sent, reply) => drop(reply.send(Box::pin(self.accept(sent)).await)),
            Request::Heal(fault, reply) => {
                let runner = self.runner.clone();
                self.tasks
                    .spawn(async move { drop(reply.send(heal_manually(&runner, fault.into()).await)) });
            }
        }
    }

    /// Prepares a step, adds it to the plan, and starts it.
    async fn accept(&mut self, sent: Box<SentStep>) -> Result<AcceptedStep, InfraError> {
        let mut plan = Plan::clone(&self.runner.network.plan);
        let index = plan.add_step(&sent);
        let step = plan.steps[index].clone();
        Box::pin(download_binaries(&plan, self.runner.network.chain)).await?;
        let limit = plan.timeouts.start;
        let prepared = timeout(limit.duration(), self.prepare(&plan, &step)).await;
        prepared.context(
            InfraCode::StartTimeout,
            format!("cannot prepare the step within timeouts.start = {limit}"),
        )??;

        let runner = self.runner.with_plan(plan);
        let network = &runner.network;
        network.engine.record(Record::StepSent(sent));
        network.faults.set_plan(Arc::clone(&network.plan));
        network.logs.add_step(&step).await;
        self.runner = runner.clone();
        self.poll_for_step(&step);
        runner.current_step.store(index, Ordering::Relaxed);
        let (reply, result) = oneshot::channel();
        let tasks = match step.action {
            Action::Load(_) if step.background => &mut self.background_loads,
            _ => &mut self.tasks,
        };
        tasks.spawn(Box::pin(run_and_report(runner, step, reply)));
        Ok(AcceptedStep { index, result })
    }

    /// Does for the last step of `plan` what a run does before its start for the steps of its scenario.
    async fn prepare(&self, plan: &Plan, step: &Step) -> Result<(), InfraError> {
        let Network {
            chain,
            prepared,
            faults,
            engine,
            ..
        } = &*self.runner.network;
        // The sender of a background step does not wait for its error. Under `when`, the program may be built later.
        if let Action::Run(run) = &step.action
            && step.background
            && step.when.is_none()
        {
            self.runner.commands.check_program(&self.runner.network, run)?;
        }
        Box::pin(prepared.add_step(plan, step, *chain, &*self.deployer, engine)).await?;
        self.deployer.prepare_sent_step(&self.runner.network.plan, plan).await?;
        Box::pin(crate::clients::prepare(plan, &self.runner.network.ops)).await?;
        faults.calibrate_clocks(plan).await
    }

    /// Records the peers, the validators or the rounds once per second while `step` tests them. The observer does so
    /// only for the steps that it knew at its start.
    fn poll_for_step(&self, step: &Step) {
        if tested_query(step).is_none() {
            return;
        }
        let network = Arc::clone(&self.runner.network);
        let config = observer_config(
            &network.plan,
            network.chain,
            &network.prepared.rendered.keys,
            network.targets.clone(),
        );
        let polling = poll_membership(config, self.clock, network.engine.samples.clone());
        let index = step.index;
        self.runner.network.spawn(async move {
            tokio::select! {
                _ = network.wait_for_judgment(index) => {}
                () = polling => {}
            }
        });
    }
}

/// Runs a step, sends its result to `reply`, and then waits for the repetitions of its fault.
async fn run_and_report(runner: StepRunner, step: Step, reply: Reply<StepReport>) {
    let network = &runner.network;
    let report = async {
        let step = step.clone();
        let result = network.engine.query(move |judge| match judge.refusal(step.index) {
            Some(error) => Err(error),
            None => Ok(judge.step_report(&step)),
        });
        drop(reply.send(result.await));
    };
    let mut repetitions = JoinSet::new();
    let run = async {
        if run_or_join(&runner, &step).await.is_ok() {
            runner.repeated_faults.repeat(network, &step, &mut repetitions).await;
        }
    };
    if step.background {
        tokio::join!(biased; run, report);
    } else {
        run.await;
        report.await;
    }
    repetitions.join_all().await;
}

fn panicked(error: JoinError) -> Abort {
    Abort::InfraError(bug(format!("a step did not complete: {error}")))
}

async fn run_or_join(runner: &StepRunner, step: &Step) -> Result<(), Abort> {
    let Action::Join { id, within } = &step.action else {
        return Box::pin(runner.run_step(step)).await;
    };
    let network = &runner.network;
    let joined = network
        .plan
        .steps
        .iter()
        .position(|other| other.id.as_ref() == Some(id));
    let waiting = joined.map(|joined| {
        let network = Arc::clone(network);
        AbortOnDropHandle::new(tasks::spawn(async move {
            network.wait_for_judgment(joined).await;
            Ok(())
        }))
    });
    runner.join(step, id, *within, waiting).await
}

async fn heal_manually(runner: &StepRunner, id: StepId) -> Result<(), InfraError> {
    let network = &runner.network;
    let mut all = network.faults.list_active().into_iter();
    let Some(active) = all.find(|active| active.fault.id == id) else {
        return Err(InfraError::new(
            InfraCode::InvalidRequest,
            format!("fault \"{id}\" is not active"),
        ));
    };
    // Record this before the revert: from here on the fault's effect is uncertain.
    network
        .engine
        .record_fault(&id, FaultState::ManualHeal, &active.targets, "");
    let failure = format!("cannot heal {id}");
    let healed = runner.repeated_faults.heal(network, &[id]).await;
    healed.context(InfraCode::RevertFailed, failure)
}
