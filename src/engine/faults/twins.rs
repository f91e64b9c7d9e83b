//! Starts and verifies twins: second instances of validators, with the same consensus key.

use trialnet_backend::ProcessOp;
use trialnet_model::error::InfraError;
use trialnet_model::fault::twin::SYNC_TIMEOUT;
use trialnet_model::fault::volume::{Digest, SnapshotOp};
use trialnet_model::quorum::effects;
use trialnet_model::record::NodeEvent;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::sync::lock;
use trialnet_model::{Ms, Node, NodeName, Plan, quorum};

use super::FaultController;
use super::state::ActiveFault;
use crate::copy_files::copy_files;
use crate::dispatcher::EngineHandle;
use crate::probe::{ProbeFailure, Probed, Prober, poll_probe, poll_until};

/// The name of the snapshot of a twin's home from before its first start. It cannot collide with a step ID.
const INITIAL_HOME: &str = "[twin]";

/// Resets the twin of `validator`, gives it a copy of the validator's files at `paths`, and starts it.
pub(super) async fn start_twin(
    prober: &Prober,
    engine: &EngineHandle,
    validator: &NodeName,
    paths: &[String],
) -> Result<(), InfraError> {
    let twin = Node::twin_name(validator);
    let volumes = prober.ops.volumes()?;
    let name = INITIAL_HOME.to_owned();
    // Every fault starts the twin from the same home, so the first one saves it for the later ones.
    if prober.generation(&twin).await? == 0 {
        volumes.copy(&twin, &SnapshotOp::Save { name }).await?;
    } else {
        let signed = Vec::new();
        volumes.copy(&twin, &SnapshotOp::Restore { name, signed }).await?;
        engine.record_node(&twin, NodeEvent::Wiped);
    }
    copy_files(volumes, validator, &[&twin], paths).await?;
    prober.ops.nodes.control(&twin, ProcessOp::StartLeased).await
}

/// A property that a probe verifies on the twin of a validator.
#[derive(Clone, Copy, Debug)]
pub(super) enum TwinCheck {
    /// The twin runs with the validator's key.
    Runs,
    /// The twin has the validator's key, but need not run.
    HasKey,
    /// The twin has reached this height.
    HasReached(u64),
}

impl TwinCheck {
    /// Returns the check that the twins of `fault` must pass next.
    pub(super) fn of(fault: &ActiveFault) -> Self {
        if fault.fault.expected_refusal().is_some() {
            return Self::HasKey;
        }
        fault.catch_up_goal.map_or(Self::Runs, Self::HasReached)
    }

    /// Returns whether the check is due before the revert, and not after the injection.
    pub(super) const fn is_deferred(self) -> bool {
        matches!(self, Self::HasReached(_))
    }
}

impl FaultController {
    pub(super) async fn check_twin(&self, validator: &NodeName, check: TwinCheck, timeout: Ms) -> Probed {
        match check {
            TwinCheck::Runs => self.verify_twin(validator).await,
            TwinCheck::HasKey => self.verify_twin_key(validator).await.map(|_| Vec::new()),
            TwinCheck::HasReached(goal) => self.verify_twin_height(validator, goal, timeout).await,
        }
    }

    /// Verifies that the twin of `validator` runs with the validator's key. A twin votes only once it has caught up, so
    /// this also waits for that, unless other faults separate it from a quorum.
    async fn verify_twin(&self, validator: &NodeName) -> Probed {
        let twin = Node::twin_name(validator);
        let goal = self.engine.query(|judge| judge.view().quorum_height()).await;
        self.prober
            .wait_for_rpc(&twin, self.plan.timeouts.start, |_| {})
            .await?;
        let key_files = self.verify_twin_key(validator).await?;
        let height = poll_until(SYNC_TIMEOUT, || async {
            let rpc = &self.prober.rpc[&twin];
            let status = rpc.status().await;
            let status = status.map_err(|error| format!("{twin} does not respond to RPC: {error}"))?;
            let mismatch = match rpc.is_catching_up(&status).await {
                Ok(false) if status.height >= goal => return Ok(status.height),
                Ok(_) => format!("{twin} is still catching up, at height {} of {goal}", status.height),
                Err(error) => format!("{twin} does not report whether it has caught up: {error}"),
            };
            if self.defer_catch_up(&twin, goal) {
                return Ok(status.height);
            }
            Err(mismatch)
        });
        let height = height.await?;
        Ok(vec![Evidence::Twin {
            node: twin,
            height,
            key_files,
        }])
    }

    /// Verifies that the twin of `validator` has the validator's key files, and returns their number.
    async fn verify_twin_key(&self, validator: &NodeName) -> Result<usize, ProbeFailure> {
        let twin = Node::twin_name(validator);
        let keys = self.key_digests(validator).await?;
        if keys.is_empty() || keys != self.key_digests(&twin).await? {
            let files = self.key_files.join(", ");
            return Err(ProbeFailure::certain(format!(
                "{twin} does not have the key of {validator} in {files}"
            )));
        }
        Ok(keys.len())
    }

    /// Returns whether the active faults separate `twin` from a quorum. A step's twin must then reach the height `goal`
    /// before its revert; chaos faults are not required to have an effect.
    fn defer_catch_up(&self, twin: &NodeName, goal: u64) -> bool {
        let mut state = lock(&self.state);
        if reaches_quorum(&self.plan, state.active.iter().chain(&state.reverting), twin) {
            return false;
        }
        let plan = std::sync::Arc::clone(&state.plan);
        for active in &mut state.active {
            if active.fault.started_nodes().contains(twin)
                && plan.faults().any(|(_, planned)| planned.id == *active.id())
            {
                active.catch_up_goal = Some(goal);
            }
        }
        true
    }

    /// Verifies that the twin of `validator` has reached the height `goal`.
    async fn verify_twin_height(&self, validator: &str, goal: u64, timeout: Ms) -> Probed {
        let twin = Node::twin_name(validator);
        let probe = || async {
            match self.prober.rpc[&twin].status().await {
                Ok(status) if status.height >= goal => Ok(Vec::new()),
                Ok(status) => Err(ProbeFailure::mismatch(format!(
                    "{twin} never caught up: it is at height {} of {goal}",
                    status.height
                ))),
                Err(error) => Err(ProbeFailure::inconclusive(format!(
                    "{twin} does not respond to RPC: {error}"
                ))),
            }
        };
        poll_probe(timeout, probe).await
    }

    /// Returns the digests of a node's key files, and of the files up to two levels below its key directories.
    async fn key_digests(&self, node: &NodeName) -> Result<Vec<Digest>, InfraError> {
        let mut digests = Vec::new();
        for path in &self.key_files {
            for below in ["", "/*", "/*/*"] {
                digests.extend(
                    self.prober
                        .ops
                        .volumes()?
                        .digests(node, &format!("{path}{below}"))
                        .await?,
                );
            }
        }
        Ok(digests)
    }
}

/// Returns whether `twin` is connected to a quorum of validators under `faults`.
fn reaches_quorum<'a>(plan: &Plan, faults: impl Iterator<Item = &'a ActiveFault>, twin: &str) -> bool {
    let net = effects::net_of(plan, plan.network.consensus);
    let mut effects = Vec::new();
    for active in faults {
        let targets: Vec<usize> = plan.node_indices(&active.targets);
        effects.extend(effects::effects_of(plan, &active.fault, &targets));
    }
    let sides = quorum::connected_components(&net, &effects);
    let side = sides
        .into_iter()
        .find(|side| plan.node_index(twin).is_some_and(|twin| side.contains(&twin)));
    let others: Vec<_> = side
        .into_iter()
        .flatten()
        .filter(|node| !plan.is_started_by_fault(*node))
        .collect();
    quorum::fault_tolerance(&net, &others).is_some()
}
