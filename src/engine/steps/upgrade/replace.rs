//! Restarts the nodes of one batch with their new specs.

use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::evidence::Evidence;
use trialnet_model::process::NodeState;
use trialnet_model::record::{FaultState, UpgradeState};
use trialnet_model::volume::SnapshotOp;
use trialnet_model::{Ms, NodeName, STOP_GRACE};

use super::{BatchError, EXITED, ExpectedHalt, FailedCheck, NodeUpgrade, require_none};
use crate::backend::ProcessOp;
use crate::dispatcher::EngineHandle;
use crate::faults::FaultController;
use crate::probe::{ProbeFailure, Prober, StartFailure, VERIFY_TIMEOUT, poll_until};
use crate::steps::snapshots::save_or_restore;

/// The job that restarts one batch of an upgrade's nodes with their new version or settings.
pub(super) struct Replacement {
    /// The ID of the fault that represents this batch in the records.
    pub(super) id: String,
    pub(super) nodes: Vec<NodeUpgrade>,
    /// The halt that the nodes must reach before they are stopped; `None` if they are stopped at once.
    pub(super) halt: Option<ExpectedHalt>,
    /// How long a node may take to respond.
    pub(super) timeout: Ms,
    pub(super) engine: EngineHandle,
}

impl Replacement {
    /// Stops the nodes, starts them with the new version, and waits until they respond and report it. Records the
    /// fault's states along the way.
    pub(super) async fn run(self, faults: Arc<FaultController>) -> Result<(), BatchError> {
        let Self { id, nodes, engine, .. } = &self;
        let (prober, report) = (&faults.prober, |error| faults.report(error));
        let names: Vec<NodeName> = nodes.iter().map(|node| node.node.clone()).collect();
        // Until the nodes halt, the chain is judged as usual.
        let not_halted = match self.halt {
            Some(halt) => halt.check(engine, &names).await,
            None => Vec::new(),
        };
        let change = match nodes.first() {
            Some(node) if node.key_files.is_none() => format!("to {}", node.to),
            _ => "swap consensus keys".to_owned(),
        };
        engine.record_fault(id, FaultState::Planned, &names, change);
        self.record_all(&UpgradeState::Begun);
        require_none(not_halted)?;

        let before = faults.read_states(&names).await?;
        faults
            .control(&names, ProcessOp::Stop(STOP_GRACE))
            .await
            .map_err(report)?;
        engine.record_fault(id, FaultState::Injected, &names, "");
        let gone = try_join_all(names.iter().map(|node| prober.verify_gone(node, None, VERIFY_TIMEOUT))).await;
        if let Some((failure, state)) = gone
            .as_ref()
            .err()
            .and_then(|failure| Some((failure, failure.state()?)))
        {
            engine.record_fault(id, state, &names, failure);
        }
        engine.record_evidence(id, FaultState::Verified, &names, gone?.concat());

        for node in nodes.iter() {
            if let Some(signed) = node.snapshot {
                save_or_restore(
                    &prober.ops,
                    engine,
                    &node.node,
                    &node.id,
                    node.rollback.then_some(signed),
                )
                .await?;
            }
        }
        let started = match &nodes[..] {
            [from, to] if from.key_files.is_some() => swap_keys(prober, from, to).await,
            _ => try_join_all(nodes.iter().map(|node| node.start(prober)))
                .await
                .map(drop),
        };
        started.map_err(report)?;
        engine.record_fault(id, FaultState::Reverted, &names, "");
        self.record_all(&UpgradeState::Replaced);

        // Wait for every node even if one has failed, so that the state of the whole batch is known.
        let verified = join_all(
            nodes
                .iter()
                .zip(&before)
                .map(|(node, before)| self.verify(prober, node, before)),
        )
        .await;
        require_none(verified.iter().filter_map(|result| result.as_ref().err().cloned()))?;
        engine.record_evidence(
            id,
            FaultState::RevertVerified,
            &names,
            verified.into_iter().flatten().flatten().collect(),
        );
        Ok(())
    }

    fn record_all(&self, state: &UpgradeState) {
        for node in &self.nodes {
            node.record(&self.engine, state.clone());
        }
    }

    /// Waits until a node has restarted, and checks the version that it reports.
    async fn verify(
        &self,
        prober: &Prober,
        node: &NodeUpgrade,
        before: &NodeState,
    ) -> Result<Vec<Evidence>, FailedCheck> {
        let restarted = prober.wait_for_restart(&node.node, before, self.timeout).await;
        let (evidence, reported_version) = restarted.map_err(|failure| {
            let code = match failure {
                StartFailure::Exited { .. } => EXITED,
                StartFailure::Unreachable(_) => "upgrade/unreachable",
            };
            node.failure(
                code,
                format!("runs version {} and responds within {}", node.to, self.timeout),
                failure.to_string(),
            )
        })?;
        if let Some(version) = node
            .expected_version
            .as_ref()
            .filter(|version| **version != reported_version)
        {
            let expected = format!("reports {version}, as expected of version {}", node.to);
            return Err(node.failure(
                "upgrade/version",
                expected,
                format!("the node reports {reported_version}"),
            ));
        }
        node.record(&self.engine, UpgradeState::Verified { reported_version });
        Ok(evidence)
    }
}

impl NodeUpgrade {
    async fn start(&self, prober: &Prober) -> Result<(), InfraError> {
        prober
            .ops
            .nodes
            .control(&self.node, ProcessOp::Replace(&self.spec))
            .await
    }
}

/// Restarts two stopped nodes with each other's consensus keys, and copies the signing state of `from` to `to`.
///
/// To prevent double signing, `from` keeps its signing state and starts first. `to` starts only if `from` has started
/// exactly once, which shows that `from` did not run with its old key after the copy.
async fn swap_keys(prober: &Prober, from: &NodeUpgrade, to: &NodeUpgrade) -> Result<(), InfraError> {
    let volumes = prober.ops.volumes()?;
    let refused = |reason: String| {
        let message = format!(
            "cannot move the consensus key of {} to {}: {reason}",
            from.node, to.node
        );
        let help = format!("{} was not started, to prevent double signing", to.node);
        InfraError::new(InfraCode::KeyNotMoved, message)
            .on_node(&from.node)
            .with_help(help)
    };
    let before = prober
        .generation(&from.node)
        .await
        .map_err(|error| refused(error.to_string()))?;
    for file in from.key_files.unwrap_or_default() {
        let text = volumes.read(&from.node, file).await?;
        let write = SnapshotOp::Write {
            file: (*file).to_owned(),
            text: text.clone(),
        };
        volumes.copy(&to.node, &write).await?;
        if volumes.read(&to.node, file).await? != text {
            return Err(refused(format!("{file} differs on {}", to.node)));
        }
    }
    from.start(prober).await?;
    let starts = poll_until(VERIFY_TIMEOUT, || async {
        match prober.generation(&from.node).await?.saturating_sub(before) {
            0 => Err(ProbeFailure::mismatch(format!("{} has not started", from.node))),
            starts => Ok(starts),
        }
    });
    match starts.await.map_err(|error| refused(error.to_string()))? {
        1 => to.start(prober).await,
        starts => Err(refused(format!(
            "the key's old owner has started {starts} times since it was stopped"
        ))),
    }
}
