//! Calls the backend to bring the nodes and links into their desired state.
//!
//! The injector gets a snapshot of the desired state, taken when the injection or revert was queued. The snapshots are
//! applied in queue order, so the newest one is applied last.

use std::sync::Arc;

use trialnet_backend::{KubeNodeDisruption, ProcessOp};
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::misbehave;
use trialnet_model::record::RpcFailure;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::sync::lock;
use trialnet_model::{
    DRAIN_TIMEOUT, Disruption, KubeNodeAction, Ms, NodeName, PORT_FORWARD_TIMEOUT, Plan, ProcessAction, StopLimits,
    VolumeCondition,
};
use trialnet_rpc::RpcError;
use trialnet_tasks::try_join_all;

use super::FaultController;
use super::desired::{DesiredNode, DesiredRunState, DesiredState};
use super::state::ActiveFault;
use super::twins::start_twin;
use crate::dispatcher::EngineHandle;
use crate::probe::{Prober, poll_until};
use crate::stopping::Stopper;

/// The grace period when a node is restarted to clear its misbehavior.
const MISBEHAVIOR_GRACE: StopLimits = StopLimits::fixed(Ms(500));

/// Runs an operation on all nodes concurrently.
pub(super) async fn for_each<'a, Op>(nodes: &'a [NodeName], op: impl Fn(&'a NodeName) -> Op) -> Result<(), InfraError>
where
    Op: Future<Output = Result<(), InfraError>> + Send,
{
    let ops: Vec<Op> = nodes.iter().map(op).collect();
    try_join_all(ops).await.map(drop)
}

/// Makes the backend calls of injections and reverts. It has no access to the set of active faults.
pub(crate) struct Injector {
    prober: Arc<Prober>,
    engine: EngineHandle,
    pub(crate) stopper: Stopper,
    stop_limits: StopLimits,
}

impl Injector {
    pub(super) fn new(prober: Arc<Prober>, engine: EngineHandle, stop_limits: StopLimits) -> Self {
        Self {
            stopper: Stopper::new(Arc::clone(&prober.ops.nodes), engine.clone()),
            prober,
            engine,
            stop_limits,
        }
    }

    /// Calls the backend to inject a new fault: to kill its targets, cut its links, and so on.
    pub(super) async fn apply(&self, fault: &ActiveFault, desired: &DesiredState) -> Result<(), InfraError> {
        let ops = &self.prober.ops;
        let targets = &fault.targets;
        let component = fault.fault.component.as_deref();
        self.apply_shared(fault, targets, desired).await?;
        for disruption in fault.fault.disruptions() {
            match disruption {
                Disruption::Process(ProcessAction::Kill) if fault.auto_restarts => {
                    self.control(targets, ProcessOp::Crash(component)).await?
                }
                Disruption::Process(ProcessAction::Kill) => self.control(targets, ProcessOp::Kill(component)).await?,
                Disruption::Process(ProcessAction::Stop) => self.stop(targets, None).await?,
                // A target that another fault keeps down is paused when that fault restarts it.
                Disruption::Process(ProcessAction::Pause) => {
                    self.control(&desired.select(targets, DesiredNode::is_paused), ProcessOp::Pause)
                        .await?
                }
                Disruption::Process(ProcessAction::RemovePod(removal)) => {
                    let pods = ops.pods()?;
                    for_each(targets, |node| pods.remove_pod(node, *removal)).await?;
                }
                Disruption::Volume(VolumeCondition::ReadOnly) => {
                    let mounts = ops.mounts()?;
                    for_each(targets, |node| mounts.set_read_only(node, true)).await?;
                }
                Disruption::KubeNode(action) => {
                    let disruption = match action {
                        KubeNodeAction::Cordon => KubeNodeDisruption::Cordon,
                        KubeNodeAction::Drain => KubeNodeDisruption::Drain(DRAIN_TIMEOUT),
                        KubeNodeAction::Fail(outage) => KubeNodeDisruption::Fail(*outage),
                    };
                    ops.cluster()?
                        .disrupt_kube_nodes(fault.id(), targets, disruption)
                        .await?;
                }
                Disruption::Misbehave { behavior, .. } => {
                    for_each(targets, |node| self.set_misbehavior(node, Some(behavior))).await?
                }
                Disruption::Twin { copy, .. } => {
                    for_each(targets, |node| start_twin(&self.prober, &self.engine, node, copy)).await?
                }
                Disruption::DiscardWrites { torn } => {
                    let command = if *torn { DiskCommand::Tear } else { DiskCommand::Discard };
                    let disks = ops.disks()?;
                    for_each(targets, |node| disks.write_markers(node)).await?;
                    for_each(targets, |node| disks.control_disk(node, command)).await?;
                }
                // Applied above.
                Disruption::Link(..)
                | Disruption::Port(..)
                | Disruption::Stress { .. }
                | Disruption::DiskIo(_)
                | Disruption::Clock(_)
                | Disruption::Dns(_)
                | Disruption::Volume(VolumeCondition::Fill(_)) => {}
                // These are procedures of their own, and never join the active faults.
                Disruption::Process(ProcessAction::Restart | ProcessAction::Upgrade) | Disruption::Halt(_) => {}
            }
        }
        Ok(())
    }

    /// Reverts a fault that has ended: brings `nodes` and the links into the state that the remaining faults require.
    pub(super) async fn restore(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        desired: &DesiredState,
    ) -> Result<(), InfraError> {
        let ops = &self.prober.ops;
        self.apply_shared(fault, nodes, desired).await?;
        for disruption in fault.fault.disruptions() {
            match disruption {
                _ if fault.auto_restarts => {}
                Disruption::Process(ProcessAction::Kill | ProcessAction::Stop | ProcessAction::RemovePod(_)) => {
                    let mut down = desired.select(nodes, |node| node.run < DesiredRunState::Down);
                    down.retain(|node| !fault.started.contains(node));
                    for_each(&down, |node| self.ensure_started(node, desired)).await?;
                }
                Disruption::Process(ProcessAction::Pause) => {
                    self.control(&desired.select(nodes, DesiredNode::is_running), ProcessOp::Resume)
                        .await?
                }
                Disruption::Volume(VolumeCondition::ReadOnly) => {
                    let (mounts, writable) = (ops.mounts()?, desired.select(nodes, |node| !node.read_only));
                    for_each(&writable, |node| mounts.set_read_only(node, false)).await?;
                }
                Disruption::KubeNode(_) => ops.cluster()?.restore_kube_nodes(fault.id()).await?,
                Disruption::Misbehave { .. } => {
                    self.clear_misbehavior(&desired.select(nodes, DesiredNode::is_running))
                        .await?
                }
                Disruption::Twin { .. } => {
                    self.control(&fault.fault.started_nodes(), ProcessOp::Kill(None))
                        .await?
                }
                Disruption::DiscardWrites { .. } => {}
                // Restored above.
                Disruption::Link(..)
                | Disruption::Port(..)
                | Disruption::Stress { .. }
                | Disruption::DiskIo(_)
                | Disruption::Clock(_)
                | Disruption::Dns(_)
                | Disruption::Volume(VolumeCondition::Fill(_)) => {}
                Disruption::Process(ProcessAction::Restart | ProcessAction::Upgrade) | Disruption::Halt(_) => {}
            }
        }
        Ok(())
    }

    /// Applies the settings that overlapping faults share: all links or ports if `fault` affects any, and the
    /// stressors, disk faults, clocks or DNS faults of `nodes`. Each backend call sets the combined state for all
    /// active faults.
    pub(super) async fn apply_shared(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        desired: &DesiredState,
    ) -> Result<(), InfraError> {
        let Prober { ops, rules, .. } = &*self.prober;
        if fault.impact.acts_on_links() {
            let links = desired.link_state();
            rules.begin_update(links.packets.clone());
            ops.links.set_links(&links).await?;
            rules.commit_update();
        }
        if fault.impact.acts_on_clients() {
            ops.clients()?.set_port_faults(&desired.port_shapes()).await?;
        }
        if fault.fault.stressor().is_some() {
            let stressors = ops.stressors()?;
            for_each(nodes, |node| {
                stressors.set_stressors(node, &desired.node(node).stressors)
            })
            .await?;
        }
        for disruption in fault.fault.disruptions() {
            if let Disruption::DiskIo(_) = disruption {
                let disks = ops.disks()?;
                for_each(nodes, |node| {
                    disks.set_disk_faults(node, &desired.node(node).disk_faults)
                })
                .await?;
            } else if let Disruption::Clock(_) = disruption {
                let clocks = ops.clocks()?;
                for_each(nodes, |node| clocks.set_clock(node, desired.node(node).clock)).await?;
            } else if let Disruption::Dns(_) = disruption {
                let dns = ops.dns()?;
                for_each(nodes, |node| dns.set_dns_fault(node, desired.node(node).dns.as_ref())).await?;
            }
        }
        Ok(())
    }

    /// Applies a process operation to all `nodes` concurrently.
    pub(super) async fn control(&self, nodes: &[NodeName], op: ProcessOp<'_>) -> Result<(), InfraError> {
        for_each(nodes, |node| self.prober.ops.nodes.control(node, op)).await
    }

    /// Stops all `nodes`, or one component of each, concurrently.
    pub(super) async fn stop(&self, nodes: &[NodeName], component: Option<&str>) -> Result<(), InfraError> {
        for_each(nodes, |node| self.stopper.stop(node, component, self.stop_limits)).await
    }

    /// Starts a stopped node, or its stopped `component`, with a new spec.
    pub(crate) async fn replace(&self, spec: &NodeSpec, component: Option<&str>) -> Result<(), InfraError> {
        let nodes = &self.prober.ops.nodes;
        nodes.control(&spec.name, ProcessOp::Replace(spec, component)).await
    }

    /// Starts a node unless it is already running, and then pauses it if an active fault requires it to be paused.
    pub(super) async fn ensure_started(&self, node: &NodeName, desired: &DesiredState) -> Result<(), InfraError> {
        let nodes = &self.prober.ops.nodes;
        let is_up = nodes.state(node).await.is_ok_and(|state| {
            state
                .components
                .iter()
                .all(|component| component.run != ExecutionState::Gone)
        });
        if !is_up {
            nodes.control(node, ProcessOp::Start).await?;
        }
        if desired.node(node).is_paused() {
            nodes.control(node, ProcessOp::Pause).await?;
        }
        Ok(())
    }

    /// Clears the nodes' misbehavior over RPC. A hung node cannot receive the command, so it is restarted instead.
    pub(super) async fn clear_misbehavior(&self, nodes: &[NodeName]) -> Result<(), InfraError> {
        let processes = &self.prober.ops.nodes;
        for_each(nodes, |node| async move {
            if self.set_misbehavior(node, None).await.is_err() {
                match processes.control(node, ProcessOp::Stop(MISBEHAVIOR_GRACE, None)).await {
                    // A devnode loses nothing in a crash.
                    Err(error) if error.code() == InfraCode::StopTimeout => {}
                    result => result?,
                }
                processes.control(node, ProcessOp::Start).await?;
            }
            Ok(())
        })
        .await
    }

    /// Sets a devnode's misbehavior, or clears it if `behavior` is `None`.
    async fn set_misbehavior(&self, node: &NodeName, behavior: Option<&str>) -> Result<(), InfraError> {
        let Some(rpc) = self.prober.rpc.get(node) else {
            return Ok(());
        };
        let send = || async {
            let result = match (rpc.misbehavior(), behavior) {
                (Some(control), Some(behavior)) => control.misbehave(behavior).await,
                (Some(control), None) => control.behave().await,
                (None, _) => Err(RpcError::unsupported("misbehave")),
            };
            match result {
                Err(error) if error.to_failure().0 == RpcFailure::Opening => Err(error),
                result => Ok(result),
            }
        };
        let result = poll_until(PORT_FORWARD_TIMEOUT, send).await;
        let result = result.unwrap_or_else(|timed_out| Err(timed_out.last));
        let change = behavior.map_or("stop misbehaving".to_owned(), |name| format!("misbehave ({name})"));
        let result = result.context(InfraCode::Rpc, format!("{node} did not accept the command to {change}"));
        result.map_err(|error| error.on_node(node))
    }
}

impl FaultController {
    /// Checks that the clocks that the faults of `plan` will skew can be skewed and read, unless that is known.
    pub(crate) async fn calibrate_clocks(&self, plan: &Plan) -> Result<(), InfraError> {
        let mut targets: Vec<_> = plan
            .targets_of(|disruption| matches!(disruption, Disruption::Clock(_)))
            .into_iter()
            .collect();
        targets.retain(|node| !lock(&self.prober.clock_baselines).contains_key(node));
        let desired = lock(&self.state).desired();
        let running = desired.select(&targets, |node| node.is_running() && node.clock == ClockSkew::default());
        for_each(&running, |node| async move {
            self.prober.ops.clocks()?.set_clock(node, ClockSkew::default()).await?;
            self.prober.calibrate_clock(node).await
        })
        .await
    }

    /// Protects what the nodes wrote during their first start from a power loss. Nodes rarely sync such files, as geth
    /// does not sync its JWT secret, and a real kernel would write them back within 30 seconds.
    pub(crate) async fn sync_initial_writes(&self) -> Result<(), InfraError> {
        let targets = self.plan.targets_of(|disruption| disruption.impact().discards_writes());
        let targets = &targets | &self.plan.network.preparation.disks;
        let running: Vec<_> = targets.intersection(&lock(&self.state).present).cloned().collect();
        for_each(&running, |node| async move {
            self.prober
                .ops
                .disks()?
                .control_disk(node, DiskCommand::WriteBack)
                .await
        })
        .await
    }

    /// Starts a node's exited components in the background, unless a fault keeps the node down or paused. Errors are
    /// only logged; the caller probes the node afterwards.
    pub(super) fn start_components(self: &Arc<Self>, node: &NodeName) {
        if lock(&self.state).desired().node(node).run <= DesiredRunState::Restarting {
            let node = [node.to_owned()];
            self.detach(|this| async move { Ok(this.injector.control(&node, ProcessOp::Start).await?) });
        }
    }

    /// Tells restarted nodes again to misbehave as their active faults require, because a restart clears the
    /// misbehavior. Skips `crash`, which has already happened.
    pub(super) fn reapply_misbehavior(self: &Arc<Self>, nodes: &[NodeName]) {
        let desired = lock(&self.state).desired();
        for node in desired.select(nodes, DesiredNode::is_running) {
            let behaviors = desired.node(&node).misbehaviors.iter();
            for behavior in behaviors.filter(|behavior| misbehave::name_in(behavior) != "crash") {
                let node = node.clone();
                let behavior = behavior.clone();
                self.detach(|this| async move {
                    let send = || this.injector.set_misbehavior(&node, Some(&behavior));
                    let sent = poll_until(this.plan.timeouts.start, send).await;
                    sent.map_err(|error| super::FaultError::Probe(error.into()))
                });
            }
        }
    }
}
