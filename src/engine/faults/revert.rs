//! Ends faults: on a heal, on expiry, when a `start` step or Kubernetes restarts their targets, and at teardown.

use std::sync::Arc;

use backon::Retryable as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use trialnet_backend::ProcessOp;
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::format_offset;
use trialnet_model::record::evidence::{Evidence, describe_masking};
use trialnet_model::record::process::Replacement;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::{Disruption, Ms, NodeName, StepId};
use trialnet_tasks::{join_all, try_join_all};

use super::apply::for_each;
use super::changes::Change;
use super::checks::{NodeCheck, Occasion, ProbeCheck, ProbeChecks};
use super::desired::{DesiredNode, DesiredState};
use super::queue::Ticket;
use super::state::{ActiveFault, State};
use super::{FaultController, FaultError, Outcome};
use crate::probe::{VERIFY_TIMEOUT, poll_probe, unix_ms};

/// The timeout for reverting faults before teardown.
pub(crate) const RELEASE_TIMEOUT: Ms = Ms::secs(5);
/// The maximum number of attempts of a revert.
const REVERT_ATTEMPTS: u32 = 3;
/// The wait before the second attempt to revert a fault; doubled before the third.
const REVERT_BACKOFF: Ms = Ms(300);

/// The inputs for reverting one fault, captured under the controller's lock.
struct Revert {
    fault: ActiveFault,
    desired: DesiredState,
    /// The nodes to bring into the desired state.
    nodes: Vec<NodeName>,
    ticket: Ticket,
    /// The nodes that this revert resumes and must then tell to stop misbehaving, because their `misbehave` fault ended
    /// while they were paused.
    misbehaving: Vec<NodeName>,
}

impl FaultController {
    /// Probes the faults one last time, then reverts them in order. Resolves when all reverts are verified.
    pub(crate) fn heal(self: &Arc<Self>, ids: Vec<StepId>) -> Outcome {
        let rechecks = self.recheck(
            |id| ids.iter().any(|healed| healed == id),
            Occasion::Final,
            VERIFY_TIMEOUT,
        );
        self.spawn(|this| async move {
            rechecks.await?;
            this.revert(&ids).await
        })
    }

    /// Heals all faults, newest first.
    pub(crate) fn heal_all(self: &Arc<Self>) -> Outcome {
        let newest_first = self.list_active().into_iter().rev();
        self.heal(newest_first.map(|active| active.fault.id.clone()).collect())
    }

    /// Reverts these faults and verifies the reverts. Faults that share a node, or that both affect links, are reverted
    /// in the order of `ids`.
    pub(super) fn revert(self: &Arc<Self>, ids: &[StepId]) -> Outcome {
        let (change, changes_begun, reverts, verifications) = self.update(|state| {
            let reverts: Vec<Revert> = ids.iter().filter_map(|id| self.begin_revert(state, id)).collect();
            // Each check expects the state after all of these reverts, so they are not yet listed as pending.
            let mut verifications = Vec::new();
            for Revert { fault, .. } in &reverts {
                let checks = ProbeChecks::of_revert(state, fault, &self.prober.handshakes);
                verifications.push((fault.clone(), checks, self.wait_for_crash(state, fault)));
            }
            for revert in &reverts {
                state.reverting.push(revert.fault.clone());
            }
            let change: Option<Change> = (!reverts.is_empty()).then(|| self.changes.begin());
            (change, self.changes.begun(), reverts, verifications)
        });
        self.spawn(|this| async move {
            // The change lasts until every revert is verified.
            let _change = change;
            let reverted = join_all(reverts.into_iter().map(|revert| this.run_revert(revert))).await;
            let verifications = verifications.into_iter().zip(reverted);
            let verified = verifications.map(|((fault, checks, crash), reverted)| {
                this.verify_revert(fault, reverted, checks, changes_begun, crash)
            });
            join_all(verified).await.into_iter().collect()
        })
    }

    /// Removes a fault from the active faults, and queues its revert. Returns `None` if the fault has already ended.
    fn begin_revert(&self, state: &mut State, id: &StepId) -> Option<Revert> {
        let Some(fault) = state.remove_for_revert(id, unix_ms()) else {
            let targets = state.plan.fault(id).map_or(&[][..], |fault| fault.targets.nodes());
            self.engine.record_fault(id, FaultState::AlreadyEnded, targets, "");
            return None;
        };
        // Chaos faults are not required to have an effect.
        if fault.masked && state.is_of_step(id) {
            self.record_masked(&fault);
        }
        let desired = state.desired();
        if fault.impact.misbehaves() {
            state
                .still_misbehaving
                .extend(desired.select(&fault.targets, DesiredNode::is_paused));
        }
        let mut misbehaving = desired.select(&fault.targets, |node| fault.impact.pauses() && node.is_running());
        misbehaving.retain(|node| state.still_misbehaving.remove(node));
        let (nodes, ticket) = if fault.adopted_offset_ms.is_some() {
            let nodes = state.nodes_with_clocks();
            let ticket = state.queues.enter_nodes(&nodes);
            (nodes, ticket)
        } else {
            (fault.targets.clone(), state.ticket(&fault))
        };
        Some(Revert {
            nodes,
            ticket,
            fault,
            desired,
            misbehaving,
        })
    }

    /// Records that a fault has had no effect, because its nodes or links were down for as long as it was active.
    pub(super) fn record_masked(&self, fault: &ActiveFault) {
        let reason = describe_masking(&fault.masked_nodes());
        let detail = format!("the fault had no effect while it was active: {reason}");
        self.record(fault, FaultState::NoEffect, detail);
    }

    async fn run_revert(self: &Arc<Self>, revert: Revert) -> Result<(), InfraError> {
        let Revert { fault, misbehaving, .. } = revert;
        let _ticket = revert.ticket.wait().await;
        self.verify_disks_affected(&fault, &revert.desired).await;
        let result = retry_revert(fault.id(), || async {
            self.injector.restore(&fault, &revert.nodes, &revert.desired).await?;
            self.injector.clear_misbehavior(&misbehaving).await
        });
        let result = result.await;
        self.update(|state| state.reverting.retain(|other| other.id() != fault.id()));
        // Kubernetes reverts such a fault, and only the probe shows when it has.
        if result.is_ok() && !fault.auto_restarts {
            self.record(&fault, FaultState::Reverted, "");
        }
        if let Some(offset) = fault.adopted_offset_ms {
            self.engine.record(Record::Warning(format!(
                "the chain's time may have followed the clocks of \"{}\", so all nodes keep their offset of {}",
                fault.id(),
                format_offset(offset)
            )));
        }
        self.reapply_misbehavior(if fault.impact.terminates_processes() {
            &fault.targets
        } else {
            &misbehaving
        });
        result
    }

    /// Reports a disk fault that is about to end without having affected a target's own I/O. The probes at its
    /// injection cannot show this, because a node may use its disk rarely.
    async fn verify_disks_affected(&self, fault: &ActiveFault, desired: &DesiredState) {
        if !fault.verified || fault.masked {
            return;
        }
        let nodes = desired.select(&fault.remaining_targets(), DesiredNode::has_containers);
        for disruption in fault.fault.disruptions() {
            let Disruption::DiskIo(disk) = disruption else { continue };
            let probes = nodes.iter().map(|node| async move {
                let check = || self.prober.check_disk_affected(node, disk);
                match check().await {
                    // A heal can wait for the node's next operation, but a fault with a duration must end on time.
                    Err(failure) if fault.expires.is_none() || failure.state().is_none() => {
                        poll_probe(VERIFY_TIMEOUT, check).await
                    }
                    result => result,
                }
            });
            for (node, result) in nodes.iter().zip(join_all(probes).await) {
                match result {
                    Ok(()) => {}
                    Err(failure) if failure.state().is_some() => {
                        self.record_mismatch(fault.id(), std::slice::from_ref(node), &failure)
                    }
                    Err(failure) => {
                        let message = format!("cannot verify the effect of the fault {:?} on {node}", fault.id());
                        self.report(InfraError::new(InfraCode::FaultFailed, message).caused_by(failure));
                    }
                }
            }
        }
    }

    async fn verify_revert(
        self: &Arc<Self>,
        fault: ActiveFault,
        reverted: Result<(), InfraError>,
        checks: Vec<ProbeCheck>,
        changes_begun: u64,
        crash: impl Future<Output = Option<NodeName>>,
    ) -> Result<(), FaultError> {
        // A later fault may impair the same links. Checks of nodes are not repeated, because a later kill would then
        // hide a node that hangs.
        let probe = self.verify_across_changes(&checks, changes_begun, |state, _| {
            fault
                .impact
                .acts_on_links()
                .then(|| ProbeChecks::of_revert(state, &fault, &self.prober.handshakes))
        });
        let result = match reverted {
            Ok(()) => tokio::select! {
                biased;
                probed = probe => probed.map_err(FaultError::from),
                Some(node) = crash => Err(FaultError::Exited(node)),
            },
            Err(error) => Err(error.into()),
        };
        self.record_revert(&fault, &result);
        result
            .map(drop)
            .map_err(|error| FaultError::NotHealed(fault.id().to_owned(), Box::new(error)))
    }

    /// Records the result of verifying a revert.
    pub(super) fn record_revert(&self, fault: &ActiveFault, result: &Result<Vec<Evidence>, FaultError>) {
        match result {
            Ok(evidence) => {
                if fault.auto_restarts {
                    self.record(fault, FaultState::Reverted, "");
                }
                self.record_evidence(fault, FaultState::RevertVerified, evidence.clone());
            }
            Err(error) => self.record(fault, FaultState::RevertFailed, error),
        }
    }

    /// Watches the nodes that the revert of a kill or stop restarts, and resolves to the first one that exits again.
    /// Resolves to `None` at once if the revert restarts no node.
    fn wait_for_crash(&self, state: &State, fault: &ActiveFault) -> impl Future<Output = Option<NodeName>> + use<> {
        let restarted = state
            .desired()
            .select(&fault.targets, |node| fault.is_ended_by_start && node.responds());
        let mut crashes = FuturesUnordered::new();
        for node in restarted {
            let mut before = None;
            crashes.push(self.engine.wait_for(move |judge| {
                let restarts = judge.view().restarts(&node);
                // An exit counts only after the node has started again.
                let has_restarted = restarts > *before.get_or_insert(restarts);
                (has_restarted && judge.view().has_exited(&node)).then(|| node.clone())
            }));
        }
        async move { crashes.next().await }
    }

    /// Waits in the background until Kubernetes has restarted the fault's targets, and then ends the fault. Records a
    /// failed revert if they do not come back in time.
    pub(super) fn end_after_auto_restart(self: &Arc<Self>, fault: ActiveFault) {
        self.detach(|this| async move {
            let check = NodeCheck::after_auto_restart(&fault);
            let restarted = this.verify_nodes(&fault.targets, &check, VERIFY_TIMEOUT).await;
            // A heal may have ended the fault already, and waits for the same restart.
            this.update(|state| match (state.remove(fault.id()), restarted) {
                (None, _) => {}
                (Some(_), Ok(evidence)) => this.record_revert(&fault, &Ok(evidence)),
                (Some(_), Err(failure)) => this.record(
                    &fault,
                    FaultState::RevertFailed,
                    format!("Kubernetes did not restart the node: {failure}"),
                ),
            });
            Ok(())
        });
    }

    /// Ends a fault on one target, because Kubernetes has replaced the target's pod or one of its containers. If no
    /// node or link remains affected, waits for the replaced nodes to respond, and then reverts the whole fault.
    pub(super) fn drop_target(self: &Arc<Self>, id: &StepId, node: NodeName, replacement: Replacement) {
        let nodes = [node.clone()];
        let queued = self.update(|state| {
            let fault = state.get_mut(id)?;
            fault.dropped.insert(node.clone());
            let fault = fault.clone();
            let evidence = vec![Evidence::Replaced { node, replacement }];
            self.engine.record_evidence(id, FaultState::Dropped, &nodes, evidence);
            Some((self.changes.begin(), state.ticket(&fault), state.desired(), fault))
        });
        let Some((change, ticket, desired, fault)) = queued else {
            return;
        };
        self.detach(|this| async move {
            let _change = change;
            let ticket = ticket.wait().await;
            let restored = if fault.impact.pauses() {
                // Unlike a revert, this also resumes a node that Kubernetes is still restarting.
                this.injector
                    .control(&desired.select(&nodes, |node| !node.is_paused()), ProcessOp::Resume)
                    .await
            } else {
                this.injector.restore(&fault, &nodes, &desired).await
            };
            drop(ticket);
            if fault.remaining_targets().is_empty() || fault.impact.acts_on_links() && fault.links(|_| true).is_empty()
            {
                let id = fault.id();
                let dropped: Vec<_> = fault.dropped.iter().cloned().collect();
                if let Err(failure) = this.verify_nodes(&dropped, &NodeCheck::Responds, VERIFY_TIMEOUT).await {
                    tracing::debug!("{id} has ended, but not all targets have recovered: {failure}");
                }
                if !fault.ended.is_cancelled() {
                    drop(this.revert(std::slice::from_ref(id)));
                }
            }
            // The revert tries again, and reports a failure.
            Ok(restored?)
        });
    }

    /// Runs a `start` step: starts nodes that have not run yet, or that were killed or stopped. A kill or stop fault
    /// ends when all its targets are started. A node's first start uses its entry in `specs`, if it has one.
    pub(crate) fn start(self: &Arc<Self>, nodes: Vec<NodeName>, mut specs: Vec<NodeSpec>) -> Outcome {
        let (change, ticket, desired, ended) = self.update(|state| {
            specs.retain(|spec| !state.present.contains(&spec.name));
            state.present.extend(nodes.iter().cloned());
            let mut ended = Vec::new();
            for fault in state.active.iter_mut().filter(|fault| fault.is_ended_by_start) {
                let started = nodes.iter().filter(|node| fault.targets.contains(node));
                fault.started.extend(started.cloned());
                if fault.targets.iter().all(|target| fault.started.contains(target)) {
                    ended.push(fault.id().to_owned());
                }
            }
            let ended: Vec<ActiveFault> = ended.iter().filter_map(|id| state.remove(id)).collect();
            let ticket = state.queues.enter_nodes(&nodes);
            (self.changes.begin(), ticket, state.desired(), ended)
        });
        self.spawn(|this| async move {
            let _change = change;
            let ticket = ticket.wait().await;
            let mut down = desired.select(&nodes, |node| node.is_running() || node.is_paused());
            down.retain(|node| specs.iter().all(|spec| spec.name != *node));
            let started = for_each(&down, |node| this.injector.ensure_started(node, &desired)).await;
            started.map_err(|error| this.report(error))?;
            drop(ticket);
            this.reapply_misbehavior(&nodes);
            for fault in &ended {
                this.record(fault, FaultState::Reverted, "");
            }
            // On Kubernetes each gets a new pod, which other changes need not wait for.
            let replaced = try_join_all(specs.iter().map(|spec| this.injector.replace(spec, None))).await;
            replaced.map_err(|error| this.report(error))?;
            let checks = [
                ProbeCheck::Nodes(desired.select(&nodes, DesiredNode::is_paused), NodeCheck::Paused),
                ProbeCheck::Nodes(desired.select(&nodes, |node| !node.is_paused()), NodeCheck::Responds),
            ];
            let result = this.verify(&checks, None).await.map_err(FaultError::from);
            for fault in &ended {
                this.record_revert(fault, &result);
            }
            result.map(drop)
        })
    }

    /// Stops the controller and reverts all faults for teardown, without verification and within [`RELEASE_TIMEOUT`].
    ///
    /// Faults that vanish with the nodes, such as kills and read-only volumes, are neither reverted nor recorded.
    pub(crate) async fn release(&self) {
        // Pending checks would probe a network that is being torn down.
        self.stop.cancel();
        self.jobs.close();
        self.jobs.wait().await;
        let (before, mut faults) = self.update(|state| {
            state.active.append(&mut state.reverting);
            (state.desired(), std::mem::take(&mut state.active))
        });
        faults.reverse();
        faults.retain(|ActiveFault { fault, impact, .. }| {
            // Attached pods outlive the run, and so would their DNS faults.
            impact.pauses()
                || impact.acts_on_links()
                || impact.acts_on_kube_nodes()
                || impact.acts_on_dns()
                || fault.stressor().is_some()
        });
        // Revert concurrently: an unreachable agent must not keep a node paused.
        let released = join_all(faults.iter().map(|fault| self.release_fault(fault, &before))).await;
        for (fault, result) in faults.iter().zip(released) {
            match result {
                Ok(()) => self.record(fault, FaultState::Reverted, "the network is being removed"),
                Err(error) => {
                    let detail = format!("{error}; the fault ends when the network is removed or its lease expires");
                    self.record(fault, FaultState::RevertFailed, detail);
                }
            }
        }
    }

    /// Reverts one fault at teardown, ignoring other faults. `before` is the desired state from before the teardown.
    async fn release_fault(&self, fault: &ActiveFault, before: &DesiredState) -> Result<(), InfraError> {
        let paused = before.select(&fault.targets, |node| fault.impact.pauses() && node.is_paused());
        let releasing = retry_revert(fault.id(), || async {
            self.injector.control(&paused, ProcessOp::Resume).await?;
            if fault.impact.acts_on_kube_nodes() {
                self.prober.ops.cluster()?.restore_kube_nodes(fault.id()).await?;
            }
            self.injector
                .apply_shared(fault, &fault.targets, &DesiredState::default())
                .await
        });
        let Ok(released) = tokio::time::timeout(RELEASE_TIMEOUT.duration(), releasing).await else {
            let message = format!("the revert timed out after {RELEASE_TIMEOUT}");
            return Err(InfraError::new(InfraCode::RevertFailed, message));
        };
        released
    }
}

/// Attempts a revert up to [`REVERT_ATTEMPTS`] times, and returns the last error if all attempts fail.
async fn retry_revert<Reverting>(id: &StepId, revert: impl Fn() -> Reverting) -> Result<(), InfraError>
where
    Reverting: Future<Output = Result<(), InfraError>>,
{
    revert
        .retry((1..REVERT_ATTEMPTS).map(|attempt| REVERT_BACKOFF.duration() * attempt))
        .notify(|error, _| tracing::warn!("revert of {id} failed: {error}"))
        .await
}
