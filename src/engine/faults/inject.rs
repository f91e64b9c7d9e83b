//! Injects faults and verifies their effect.

use std::sync::Arc;

use trialnet_backend::ProcessOp;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::evidence::Evidence;
use trialnet_model::record::process::{ExecutionState, NodeState};
use trialnet_model::record::{FaultState, NodeEvent};
use trialnet_model::sync::lock;
use trialnet_model::{App, Disruption, Fault, Ms, Network, NodeName, OnRestart, ProcessAction, REMOVAL_TIME, Removal};
use trialnet_tasks::{join_all, try_join_all};

use super::apply::for_each;
use super::changes::Change;
use super::checks::{NodeCheck, Occasion, ProbeCheck, ProbeChecks};
use super::desired::DesiredState;
use super::queue::Ticket;
use super::routes::RouteCheck;
use super::state::ActiveFault;
use super::{FaultController, FaultError, Outcome};
use crate::probe::{ProbeFailure, Probed, VERIFY_TIMEOUT, poll_probe, poll_until};

/// How long a node's consensus process may take to exit after a fault has killed its ABCI application.
const CORE_EXIT_TIMEOUT: Ms = Ms::secs(3);
/// The patterns used to look for leftover files in a wiped volume.
const LEFTOVER_PATTERNS: [&str; 4] = ["*", "*/*", "*/*/*", "*/*/*/*"];

/// The inputs for injecting and verifying one fault, captured under the controller's lock.
struct Injection {
    fault: ActiveFault,
    desired: DesiredState,
    routes: Option<RouteCheck>,
    checks: Vec<ProbeCheck>,
    /// The number of injections and reverts that had begun when this injection was queued, counting this injection.
    changes_begun: u64,
}

impl FaultController {
    /// Injects a fault on the nodes in `targets`. The returned future resolves when a probe has verified the effect.
    pub(crate) fn inject(self: &Arc<Self>, fault: Fault, targets: Vec<NodeName>) -> Outcome {
        let mut fault = ActiveFault::new(&self.plan, fault, targets);
        self.record(&fault, FaultState::Planned, "");
        if fault.impact.restarts() {
            return self.restart(fault);
        }
        let (change, ticket, injection) = self.update(|state| {
            fault.masked = state.is_masked(&fault);
            state.active.push(fault.clone());
            // A misbehavior may begin much later, and must not postpone rechecks until then.
            let change = self.changes.begin();
            let change = (!fault.impact.misbehaves()).then_some(change);
            let ticket = state.ticket(&fault);
            let injection = Injection {
                desired: state.desired(),
                routes: RouteCheck::new(state, &fault),
                checks: ProbeChecks::of_effect(state, &fault, Occasion::Injection),
                changes_begun: self.changes.begun(),
                fault,
            };
            (change, ticket, injection)
        });
        if injection.fault.fault.on_restart == OnRestart::Drop {
            self.watch_replacements(injection.fault.clone());
        }
        self.spawn(|this| this.run_injection(injection, ticket, change))
    }

    async fn run_injection(
        self: Arc<Self>,
        injection: Injection,
        ticket: Ticket,
        _change: Option<Change>,
    ) -> Result<(), FaultError> {
        let fault = &injection.fault;
        let ticket = ticket.wait().await;
        // Detecting a replacement requires the earlier state.
        let replaced = if fault.auto_restarts || fault.impact.removes_pods() {
            &fault.targets[..]
        } else {
            &[]
        };
        let before = self.prober.states(replaced).await;
        let before = before.map_err(|error| self.report_unverified(&fault.fault, &fault.targets, error.into()))?;
        // After an error the fault may be partly applied, so it stays active and is reverted as usual.
        let applied = self.injector.apply(fault, &injection.desired).await;
        applied.map_err(|error| self.report(error))?;
        drop(ticket);
        self.record(fault, FaultState::Injected, "");
        let verified = self.verify_injection(&injection, &before).await;
        let mut evidence = verified.map_err(|failure| self.report_unverified(&fault.fault, &fault.targets, failure))?;
        self.wipe(fault).await.map_err(|error| self.report(error))?;
        if self.plan.network.app.is_some() && fault.fault.component.as_deref() == Some(App::COMPONENT) {
            let killed = try_join_all(fault.targets.iter().map(|node| self.ensure_core_exits(node))).await;
            evidence.extend(killed.map_err(|error| self.report(error))?.into_iter().flatten());
        }
        if fault.masked {
            evidence = vec![Evidence::Masked {
                nodes: fault.masked_nodes(),
            }];
        }
        self.record_evidence(fault, FaultState::Verified, evidence);
        self.start_timers(fault.id());
        if fault.auto_restarts {
            self.end_after_auto_restart(fault.clone());
        }
        Ok(())
    }

    async fn verify_injection(self: &Arc<Self>, injection: &Injection, before: &[NodeState]) -> Probed {
        let Injection {
            fault, routes, checks, ..
        } = injection;
        // First, because the other probes cannot explain why a node that uses only UDP does not answer them.
        if let Some(routes) = routes {
            routes.wait_for_use(&self.prober).await?;
        }
        let replaced = self.verify_replaced(fault, before).await?;
        let effect = self.verify_across_changes(checks, injection.changes_begun, |state, failure| {
            // Another fault may explain an effect on non-targets, but not a missing effect.
            if failure.collateral.is_empty() {
                return None;
            }
            let fault = state.get(fault.id())?;
            Some(ProbeChecks::of_effect(state, fault, Occasion::Injection))
        });
        let effect = effect.await;
        if let Some(routes) = routes {
            routes.recheck(&self.prober).await?;
        }
        Ok([replaced, effect?].concat())
    }

    /// Verifies that Kubernetes has replaced or terminated the targets' pods or containers. `before` holds the state of
    /// each target before the injection.
    async fn verify_replaced(&self, fault: &ActiveFault, before: &[NodeState]) -> Probed {
        // Like a start, this waits for the kubelet, and possibly for a grace period that only the pod's spec names.
        let mut timeout = REMOVAL_TIME.max(self.plan.timeouts.start);
        for disruption in fault.fault.disruptions() {
            if let Disruption::Process(ProcessAction::RemovePod(Removal::Delete { grace: Some(grace) })) = disruption {
                timeout = timeout + *grace;
            }
        }
        let (new_pod, component) = (fault.impact.removes_pods(), fault.fault.component.as_deref());
        let nodes = fault.targets.iter().zip(before);
        let probes = nodes.map(|(node, before)| {
            poll_probe(timeout, move || {
                self.prober.check_replaced(node, before, new_pod, component)
            })
        });
        Ok(try_join_all(probes).await?.concat())
    }

    /// Records that the effect of a new fault could not be verified, and returns the error.
    ///
    /// An inconclusive probe is recorded only for the chaos schedule and the latency of the network. For other faults,
    /// the step reports it.
    fn report_unverified(&self, fault: &Fault, targets: &[NodeName], failure: ProbeFailure) -> FaultError {
        let Fault { id, .. } = fault;
        self.record_mismatch(id, targets, &failure);
        let mut schedule = self.plan.chaos.iter().flat_map(|chaos| &chaos.schedule);
        let has_no_step = id == Network::LATENCY_ID || schedule.any(|scheduled| scheduled.fault.id == *id);
        if failure.state().is_none() && has_no_step {
            let message = format!("cannot verify the effect of the {} fault {id:?}", fault.keyword());
            self.report(InfraError::new(InfraCode::FaultFailed, message).caused_by(failure.clone()));
        }
        failure.into()
    }

    /// Waits for a node's consensus process to exit after its ABCI application was killed, and kills the process if it
    /// does not. With a request in flight, CometBFT 0.38 may hang during shutdown while still serving RPC.
    async fn ensure_core_exits(self: &Arc<Self>, node: &NodeName) -> Result<Option<Evidence>, InfraError> {
        let nodes = &self.prober.ops.nodes;
        let exited = poll_until(CORE_EXIT_TIMEOUT, || async {
            let mut components = nodes.state(node).await.map_err(drop)?.components.into_iter();
            let runs = components.any(|component| component.name == App::CORE && component.run != ExecutionState::Gone);
            if runs { Err(()) } else { Ok(()) }
        });
        if exited.await.is_ok() {
            return Ok(None);
        }
        nodes.control(node, ProcessOp::Kill(Some(App::CORE))).await?;
        // The fault may have been healed manually in the meantime.
        self.start_components(node);
        Ok(Some(Evidence::Killed {
            node: node.to_owned(),
            component: App::CORE.to_owned(),
            after: CORE_EXIT_TIMEOUT,
        }))
    }

    /// Wipes the targets' volumes if the fault has `wipe` set, and verifies that only kept files are left. A fault
    /// that removes pods needs no wipe, because the data is deleted with the pod.
    async fn wipe(&self, fault: &ActiveFault) -> Result<(), InfraError> {
        if !fault.fault.wipe {
            return Ok(());
        }
        if !fault.impact.removes_pods() {
            for_each(&fault.targets, |node| self.wipe_node(node, &fault.fault.keep)).await?;
        }
        for node in &fault.targets {
            self.engine.record_node(node, NodeEvent::Wiped);
        }
        Ok(())
    }

    /// Deletes a node's data except the paths in `keep`, and checks that it is gone.
    async fn wipe_node(&self, node: &NodeName, keep: &[String]) -> Result<(), InfraError> {
        let volumes = self.prober.ops.volumes()?;
        volumes.wipe(node, keep).await?;
        for pattern in LEFTOVER_PATTERNS {
            for left in volumes.digests(node, pattern).await? {
                let file = std::path::Path::new(&left.file);
                if !keep.iter().any(|kept| file.starts_with(kept)) {
                    let message = format!("{} still exists ({} bytes) in the wiped volume", left.file, left.size);
                    return Err(InfraError::new(InfraCode::FaultNoEffect, message).on_node(node));
                }
            }
        }
        Ok(())
    }

    /// Watches the targets' pods while the fault is active. When a target's pod or container is replaced, ends the
    /// fault on that target.
    fn watch_replacements(self: &Arc<Self>, fault: ActiveFault) {
        self.detach(|this| async move {
            let pods = this.prober.ops.pods()?;
            let watches = fault
                .targets
                .iter()
                .map(async |node| match pods.wait_for_replacement(node).await {
                    Ok(replacement) => this.drop_target(fault.id(), node.clone(), replacement),
                    Err(error) => tracing::debug!("cannot watch {node} for a replacement: {error}"),
                });
            fault.ended.run_until_cancelled(join_all(watches)).await;
            Ok(())
        });
    }

    /// Spawns `job`, which restarts `nodes`, once all earlier changes to these nodes are done. `action` is the verb for
    /// the error message, such as "upgrade".
    ///
    /// # Errors
    /// Another fault affects one of the nodes.
    pub(crate) fn spawn_restart<T: Send + 'static>(
        self: &Arc<Self>,
        action: &'static str,
        nodes: Vec<NodeName>,
        job: impl Future<Output = T> + Send + 'static,
    ) -> Result<Outcome<T>, FaultError> {
        let mut state = lock(&self.state);
        let desired = state.desired();
        if let Some(node) = nodes.iter().find(|node| !desired.node(node).is_running()).cloned() {
            return Err(FaultError::Affected { action, node });
        }
        let (change, ticket) = (self.changes.begin(), state.queues.enter_nodes(&nodes));
        drop(state);
        let job = Box::pin(job);
        Ok(self.spawn(|this| async move {
            drop(ticket.wait().await);
            let result = job.await;
            drop(change);
            this.reapply_misbehavior(&nodes);
            Ok(result)
        }))
    }

    /// Injects a restart fault: stops the targets, starts them again, and records the result of verifying both.
    fn restart(self: &Arc<Self>, fault: ActiveFault) -> Outcome {
        let job = Arc::clone(self).run_restart(fault.clone());
        let restarting = self.spawn_restart("restart", fault.targets.clone(), job);
        // If the fault belongs to a step, the step reports this.
        if let Err(error) = &restarting
            && !lock(&self.state).is_of_step(fault.id())
        {
            self.record(&fault, FaultState::Skipped, error);
        }
        Box::pin(async { restarting?.await? })
    }

    /// Stops the targets of a restart or an upgrade, and verifies that their processes are gone. The outer error means
    /// that the backend could not stop them; the inner error means that the verification failed.
    pub(crate) async fn stop_targets(
        self: &Arc<Self>,
        fault: &Fault,
        targets: &[NodeName],
    ) -> Result<Result<Vec<Evidence>, FaultError>, FaultError> {
        let stopped = self.injector.stop(targets, fault.component.as_deref()).await;
        stopped.map_err(|error| self.report(error))?;
        self.engine.record_fault(&fault.id, FaultState::Injected, targets, "");
        let check = NodeCheck::Gone(fault.component.clone());
        let gone = self.verify_nodes(targets, &check, VERIFY_TIMEOUT).await;
        Ok(gone.map_err(|failure| self.report_unverified(fault, targets, failure)))
    }

    async fn run_restart(self: Arc<Self>, fault: ActiveFault) -> Result<(), FaultError> {
        let targets = &fault.targets;
        let gone = self.stop_targets(&fault.fault, targets).await?;
        if let Ok(evidence) = &gone {
            self.wipe(&fault).await.map_err(|error| self.report(error))?;
            self.record_evidence(&fault, FaultState::Verified, evidence.clone());
        }
        // Do not leave nodes down, even if verification failed.
        let started = self.injector.control(targets, ProcessOp::Start).await;
        started.map_err(|error| self.report(error))?;
        gone?;
        self.record(&fault, FaultState::Reverted, "");
        let checks = [ProbeCheck::Nodes(targets.clone(), NodeCheck::Responds)];
        let result = self.verify(&checks, None).await.map_err(FaultError::from);
        self.record_revert(&fault, &result);
        result.map(drop)
    }
}
