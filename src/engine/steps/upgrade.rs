//! Upgrades nodes in batches, checks the network's health after each, and rolls back on failure if requested.

mod replace;
mod supervised;

use std::sync::Arc;

use trialnet_judge::{GateStatus, HaltStatus, Judge, View};
use trialnet_model::codes::FindingCode;
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::upgrade::{Batch, Gate, OnFailure, Upgrade};
use trialnet_model::record::{Record, UpgradeState};
use trialnet_model::sync::lock;
use trialnet_model::{Fault, Ms, NodeName, StepId, Version};
use trialnet_tasks::join_all;

use self::replace::restart_batch;
use super::failure::StepFailure;
use super::governance::pass_proposal;
use super::membership::ValidatorSet;
use super::revisions::{Revision, Revisions};
use crate::dispatcher::EngineHandle;
use crate::faults::FaultError;
use crate::network::Network;
use crate::probe::poll_until;

/// How long to wait for a node's exit record, with its last log lines, after a probe has found that the node exited.
const EXIT_RECORD_TIMEOUT: Ms = Ms(2000);

/// The version change of one node.
#[derive(Clone, Debug)]
struct NodeUpgrade {
    /// The ID of the upgrade step.
    id: StepId,
    node: NodeName,
    from: String,
    to: String,
    rollback: bool,
    /// The version string that the node must report afterwards; `None` if unknown.
    expected_version: Option<String>,
    /// Whether the scenario states that string. Otherwise the binary has.
    is_declared: bool,
    /// Whether the version string cannot show that the binary has changed, so that the executable files must.
    compares_executables: bool,
    /// The genesis that the node must report afterwards; `None` if the genesis does not change.
    genesis: Option<String>,
    spec: NodeSpec,
    /// The signing state files that move with the consensus key; `None` unless the upgrade swaps two nodes' keys.
    key_files: Option<&'static [&'static str]>,
    /// Whether a snapshot of the node's data is saved before the upgrade, and restored on rollback.
    snapshot: bool,
}

/// The halt that a node must reach on its own before it is upgraded.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpectedHalt {
    /// The height at which the node halts.
    height: u64,
    /// How long the node may take to halt.
    within: Ms,
    /// Whether the node's configuration sets the height; otherwise an upgrade plan does.
    configured: bool,
}

/// How the wait for a node's [`ExpectedHalt`] has ended, unless the node failed.
enum NodeHalt {
    Halted,
    LeftBehind,
}

/// The nodes that have not reached an [`ExpectedHalt`].
#[derive(Debug, Default)]
pub(super) struct MissedHalts {
    pub(super) failures: Vec<FailedCheck>,
    /// The nodes that need blocks from nodes which have exited at the halt. Always empty for an upgrade plan, at which
    /// nodes keep running.
    left_behind: Vec<NodeName>,
}

/// The reason why a batch of nodes could not be upgraded or rolled back.
#[derive(Debug)]
enum BatchError {
    /// An infrastructure error, which the fault controller may already have recorded.
    Infrastructure(FaultError),
    /// Checks failed, for single nodes or for the whole batch.
    Failed(Vec<FailedCheck>),
}

impl<E: Into<FaultError>> From<E> for BatchError {
    fn from(error: E) -> Self {
        Self::Infrastructure(error.into())
    }
}

/// Returns [`BatchError::Failed`] unless `failures` is empty.
fn require_none(failures: impl IntoIterator<Item = FailedCheck>) -> Result<(), BatchError> {
    let failures: Vec<FailedCheck> = failures.into_iter().collect();
    if failures.is_empty() {
        Ok(())
    } else {
        Err(BatchError::Failed(failures))
    }
}

/// A check that failed during the upgrade of a batch of nodes.
#[derive(Clone, Debug)]
pub(super) struct FailedCheck {
    code: FindingCode,
    /// The node that failed the check; `None` for the whole batch.
    node: Option<NodeName>,
    expected: String,
    observed: String,
    /// The timeout that has expired; `None` if the check failed for another reason.
    timeout: Option<Ms>,
}

/// Runs upgrades, rollbacks and key moves.
pub(super) struct Upgrades {
    revisions: Arc<Revisions>,
    validators: Arc<ValidatorSet>,
}

impl Upgrades {
    pub(super) fn new(revisions: Arc<Revisions>, validators: Arc<ValidatorSet>) -> Self {
        Self { revisions, validators }
    }

    /// Upgrades the nodes, and rolls back on failure if the scenario requests it.
    pub(super) async fn upgrade(&self, network: &Arc<Network>, upgrade: &Upgrade) -> Result<(), StepFailure> {
        let halt = match &upgrade.proposal {
            Some(proposal) => {
                let nodes: Vec<_> = upgrade.nodes().collect();
                Some(pass_proposal(network, &upgrade.id, proposal, &nodes).await?)
            }
            None if let Some(id) = upgrade.replays.clone() => Some(
                network
                    .engine
                    .wait_for(move |judge| judge.view().upgrade_height(&id))
                    .await,
            ),
            None => upgrade.halt,
        };
        let mut done: Vec<&Batch> = Vec::new();
        for batch in &upgrade.batches {
            if self.is_rolled_back(upgrade, batch) {
                continue;
            }
            if !done.is_empty() {
                tokio::time::sleep(upgrade.pause.duration()).await;
            }
            done.push(batch);
            match Box::pin(self.run_batch(network, upgrade, batch, halt, false)).await {
                Ok(()) => {
                    if let Some(keys) = &upgrade.keys {
                        self.validators.swap_known_keys(network, keys);
                    }
                }
                Err(failure) if !failure.is_infra() && upgrade.on_failure != OnFailure::Stop => {
                    // Stop at the first failed rollback, because taking more nodes down could cost the quorum.
                    for batch in done.iter().rev() {
                        Box::pin(self.run_batch(network, upgrade, batch, None, true)).await?;
                        self.revisions.finish_rollback(&upgrade.id, batch.nodes());
                    }
                    return Err(failure);
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Returns whether a `rollback` step can skip a batch, because its nodes were never upgraded or are already rolled
    /// back. Restarting them needlessly could cost the quorum.
    fn is_rolled_back(&self, upgrade: &Upgrade, batch: &Batch) -> bool {
        match &upgrade.undoes {
            Some(undone) => !self.revisions.is_any_upgraded(undone, batch.nodes()),
            None => false,
        }
    }

    /// Upgrades a batch or rolls it back, and records the result for each node. With `halt`, the nodes must first halt
    /// at that height.
    async fn run_batch(
        &self,
        network: &Arc<Network>,
        upgrade: &Upgrade,
        batch: &Batch,
        halt: Option<u64>,
        rollback: bool,
    ) -> Result<(), StepFailure> {
        let mut nodes = Vec::new();
        for node in batch.nodes() {
            let planned = self.plan_node(network, upgrade, node, rollback);
            nodes.push(planned.map_err(|error| infra_failure(upgrade, rollback, error.into()))?);
        }
        let halt = match halt {
            Some(height) => Some(expect_halt(network, height, upgrade.halt.is_some()).await),
            None => None,
        };
        let fault = if rollback { &batch.rollback } else { &batch.forward };
        let first = batch.nodes()[0].clone();
        let exited_at = network
            .engine
            .query(move |judge| judge.view().exited_at_upgrade(&first))
            .await;
        let mut failures = match replace_batch(network, fault, &nodes, halt, upgrade).await {
            Ok(()) => return Ok(()),
            Err(BatchError::Infrastructure(error)) => return Err(infra_failure(upgrade, rollback, error)),
            Err(BatchError::Failed(failures)) => failures,
        };
        if !rollback
            && let Some(passed) = halt.map(|halt| halt.height).or(exited_at)
            && let Some(height) = wait_for_next_halt(network, upgrade, batch, &failures, passed).await
        {
            for node in &nodes {
                node.record(&network.engine, UpgradeState::Gated { height });
            }
            return Ok(());
        }
        for failure in &mut failures {
            let exited = failure.code == FindingCode::UpgradeExited;
            if rollback {
                failure.code = FindingCode::UpgradeRollbackFailed;
            }
            for node in &nodes {
                if failure.node.as_ref().is_some_and(|failed| *failed != node.node) {
                    continue;
                }
                if exited {
                    // Wait for the supervisor's exit record, which includes the last log lines.
                    let name = node.node.clone();
                    network
                        .engine
                        .wait_until(EXIT_RECORD_TIMEOUT, move |judge| judge.view().has_exited(&name))
                        .await;
                }
                let state = UpgradeState::Failed {
                    code: failure.code,
                    expected: failure.expected.clone(),
                    observed: failure.observed.clone(),
                    timeout: failure.timeout,
                };
                node.record(&network.engine, state);
            }
        }
        Err(batch_failure(failures))
    }

    /// Determines the version and spec to which a node is upgraded or rolled back, and stores the version in
    /// [`Revisions`].
    fn plan_node(
        &self,
        network: &Network,
        upgrade: &Upgrade,
        node: &NodeName,
        rollback: bool,
    ) -> Result<NodeUpgrade, InfraError> {
        let from = self.revisions.revision_of(&network.plan, node);
        let plan = &network.plan;
        let versions = &network.prepared.versions;
        let (to, declared) = if rollback {
            (self.revisions.roll_back(&upgrade.id, node), "")
        } else {
            let to = Revision {
                version: upgrade.to.clone(),
                upgrade: upgrade.id.clone(),
            };
            self.revisions.upgrade(node, from.clone(), to.clone());
            (to, upgrade.expect_version.as_str())
        };
        let expected_version = versions.expected(plan, &to.version, declared);
        let old_program = plan.versions.get(&from.version).map(Version::executable);
        let new_program = plan.versions.get(&to.version).map(Version::executable);
        let is_ambiguous = expected_version.is_none() || expected_version == versions.reported(plan, &from.version);
        let compares_executables = upgrade.expect_version.is_empty() && is_ambiguous && old_program != new_program;
        let specs = Arc::clone(&lock(&network.prepared.upgrade_specs));
        let old_spec = specs.get(&(node.clone(), from.upgrade.clone()));
        let Some(spec) = specs.get(&(node.clone(), to.upgrade.clone())).cloned() else {
            let message = format!("no configuration was generated for {node} at version {}", to.version);
            return Err(InfraError::new(InfraCode::Render, message));
        };
        let key_files = match upgrade.keys {
            Some(_) => network.chain.info().files_moved_with_key,
            None => None,
        };
        Ok(NodeUpgrade {
            id: upgrade.id.clone(),
            node: node.clone(),
            rollback,
            expected_version,
            is_declared: !upgrade.expect_version.is_empty(),
            compares_executables,
            genesis: changed_genesis(network, old_spec, &spec),
            spec,
            key_files,
            snapshot: upgrade.on_failure == OnFailure::Restore,
            from: from.version,
            to: to.version,
        })
    }
}

/// Decides whether a batch has failed only because its nodes, which replay the chain, have exited at an upgrade
/// above the height `passed`, for which a later step upgrades them. If so, returns that upgrade's height.
async fn wait_for_next_halt(
    network: &Network,
    upgrade: &Upgrade,
    batch: &Batch,
    failures: &[FailedCheck],
    passed: u64,
) -> Option<u64> {
    let later = network
        .plan
        .upgrades()
        .skip_while(|(_, other)| other.id != upgrade.id)
        .skip(1);
    let upgraded_later: Vec<_> = later.flat_map(|(_, other)| other.nodes()).collect();
    let only_exits = failures
        .iter()
        .all(|failure| failure.code == FindingCode::UpgradeExited);
    if !only_exits || !batch.nodes().iter().all(|node| upgraded_later.contains(&node)) {
        return None;
    }
    let nodes = batch.nodes().to_vec();
    let lowest_halt = network.engine.wait_within(upgrade.gate.within, move |judge| {
        let view = judge.view();
        if !nodes.iter().all(|node| view.has_exited(node)) {
            return None;
        }
        // The inner value is `None` if a node has exited for another reason than a halt.
        Some(nodes.iter().map(|node| view.exited_at_upgrade(node)).min().flatten())
    });
    lowest_halt.await?.filter(|height| *height > passed)
}

/// Returns the genesis that the `new` spec configures; `None` if the `old` one configures the same.
fn changed_genesis(network: &Network, old: Option<&NodeSpec>, new: &NodeSpec) -> Option<String> {
    let reports = network.chain.capabilities().genesis_reports?;
    let genesis = reports.configured_genesis(new)?;
    let previous = old.and_then(|old| reports.configured_genesis(old));
    (previous.as_ref() != Some(&genesis)).then_some(genesis)
}

fn infra_failure(upgrade: &Upgrade, rollback: bool, error: FaultError) -> StepFailure {
    let expected = if rollback {
        format!("the nodes of {} are rolled back to their previous version", upgrade.id)
    } else {
        format!("the nodes of {} are upgraded to version {}", upgrade.id, upgrade.to)
    };
    StepFailure::infra(InfraCode::FaultFailed, expected, error)
}

/// Returns the expectation that nodes halt at `height`; `configured` is `false` for an upgrade plan. The timeout
/// is three times the block time for each remaining block, plus `timeouts.start`.
pub(super) async fn expect_halt(network: &Network, height: u64, configured: bool) -> ExpectedHalt {
    let blocks = height.saturating_sub(network.quorum_height().await);
    let block_time = network.plan.network.block_time;
    let within = Ms(block_time.0.saturating_mul(blocks).saturating_mul(3)) + network.plan.timeouts.start;
    ExpectedHalt {
        height,
        within,
        configured,
    }
}

/// Restarts a batch of nodes with their new specs, and waits until the batch passes the upgrade's health check.
async fn replace_batch(
    network: &Arc<Network>,
    fault: &Fault,
    nodes: &[NodeUpgrade],
    halt: Option<ExpectedHalt>,
    upgrade: &Upgrade,
) -> Result<(), BatchError> {
    // Wait for nodes that concurrent faults keep down.
    let names = fault.targets.nodes().to_vec();
    let timeout = network.plan.timeouts.start;
    let unaffected = names.clone();
    let are_free = move |judge: &Judge| judge.view().are_free(&unaffected);
    if !network.engine.wait_until(timeout, are_free).await {
        let message = format!("{} did not recover from other faults in time", names.join(", "));
        return Err(InfraError::new(InfraCode::FaultFailed, message).into());
    }
    if upgrade.supervised
        && let Some(halt) = halt
    {
        Box::pin(supervised::wait_for_switch(network, fault, nodes, halt)).await?;
    } else {
        let restart = restart_batch(Arc::clone(network), fault.clone(), nodes.to_vec(), halt);
        network.faults.spawn_restart("upgrade", names, restart)?.await??;
    }
    // Check the gate first, because it best explains why a node does not respond.
    let height = wait_for_gate(network, fault, upgrade.gate).await?;
    let checked = join_all(nodes.iter().map(|node| check_genesis(network, node))).await;
    require_none(checked.into_iter().flatten())?;
    for node in nodes {
        node.record(&network.engine, UpgradeState::Gated { height });
    }
    Ok(())
}

/// Checks that a node whose genesis was changed reports the new one.
async fn check_genesis(network: &Network, node: &NodeUpgrade) -> Option<FailedCheck> {
    let configured = node.genesis.as_ref()?;
    let rpc = network.rpc.get(&node.node)?;
    let reports = network.chain.capabilities().genesis_reports?;
    let observed = match poll_until(network.plan.timeouts.start, || reports.reported_genesis(rpc)).await {
        Ok(reported_genesis) if reported_genesis == *configured => {
            node.record(&network.engine, UpgradeState::Genesis { reported_genesis });
            return None;
        }
        Ok(reported) => format!("the node reports this genesis: {reported}"),
        Err(error) => format!("the node does not report its genesis: {error}"),
    };
    let expected = format!("runs with the new genesis: {configured}");
    Some(node.failure(FindingCode::UpgradeGenesis, expected, observed))
}

/// Waits until an upgraded batch passes its health check: its nodes catch up, and the chain commits `blocks` more
/// blocks. Returns the height that a quorum of validators has then reached.
async fn wait_for_gate(network: &Network, fault: &Fault, Gate { blocks, within }: Gate) -> Result<u64, BatchError> {
    let from = network.quorum_height().await;
    let goal = from.saturating_add(blocks);
    let id = fault.id.clone();
    let decided = network
        .engine
        .wait_within(within, move |judge| match judge.view().gate_status(&id, goal) {
            GateStatus::Waiting(..) => None,
            status => Some(status),
        });
    let status = match decided.await {
        Some(status) => status,
        None => {
            let id = fault.id.clone();
            network
                .engine
                .query(move |judge| judge.view().gate_status(&id, goal))
                .await
        }
    };
    let timeout = matches!(status, GateStatus::Waiting(..)).then_some(within);
    let (code, node, observed) = match status {
        GateStatus::Passed(height) => return Ok(height),
        GateStatus::Exited(node) => (
            FindingCode::UpgradeExited,
            Some(node),
            "the node's process exited".to_owned(),
        ),
        GateStatus::Waiting(node, observed) => (FindingCode::UpgradeGate, node, observed),
    };
    let nodes = fault.targets.nodes().join(", ");
    let blocks = trialnet_model::count(blocks, "block");
    let expected = format!("{nodes} caught up and the network committed {blocks} from height {from}, within {within}");
    Err(BatchError::Failed(vec![FailedCheck {
        code,
        node,
        expected,
        observed,
        timeout,
    }]))
}

impl NodeUpgrade {
    fn record(&self, engine: &EngineHandle, state: UpgradeState) {
        engine.record(Record::Upgrade {
            id: self.id.clone(),
            node: self.node.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            rollback: self.rollback,
            state,
        });
    }

    /// Returns a failed check of this node. `expected` is prefixed with the node's name.
    fn failure(&self, code: FindingCode, expected: String, observed: String) -> FailedCheck {
        FailedCheck {
            code,
            node: Some(self.node.clone()),
            expected: format!("{} {expected}", self.node),
            observed,
            timeout: None,
        }
    }
}

impl ExpectedHalt {
    /// Waits until each node has halted as expected, has failed to, or is left behind by one of the others.
    pub(super) async fn check(self, engine: &EngineHandle, nodes: &[NodeName]) -> MissedHalts {
        let statuses = join_all(nodes.iter().map(|node| self.wait_for_node(engine, node, nodes))).await;
        let mut missed = MissedHalts::default();
        for (node, status) in nodes.iter().zip(statuses) {
            match status {
                Ok(NodeHalt::Halted) => {}
                Ok(NodeHalt::LeftBehind) => missed.left_behind.push(node.clone()),
                Err(failure) => missed.failures.push(failure),
            }
        }
        missed
    }

    async fn wait_for_node(
        self,
        engine: &EngineHandle,
        node: &NodeName,
        peers: &[NodeName],
    ) -> Result<NodeHalt, FailedCheck> {
        let Self {
            height,
            within,
            configured,
        } = self;
        let check = if configured {
            View::check_configured_halt
        } else {
            View::check_plan_halt
        };
        let name = node.clone();
        let peers = peers.to_vec();
        let decision = engine.wait_within(within, move |judge| match check(judge.view(), &name, height) {
            HaltStatus::Waiting if configured && judge.view().is_left_behind(&name, height, &peers) => {
                Some(Ok(NodeHalt::LeftBehind))
            }
            HaltStatus::Waiting => None,
            HaltStatus::Halted => Some(Ok(NodeHalt::Halted)),
            HaltStatus::Deviated(observed) => Some(Err(observed)),
        });
        let decision = decision.await;
        // A slow host does not explain why a node has continued past the height.
        let name = node.clone();
        let has_continued = move |judge: &Judge| judge.view().height(&name) > Some(height);
        let timed_out = decision.is_none() && !engine.query(has_continued).await;
        let observed = match decision {
            Some(Ok(halt)) => return Ok(halt),
            Some(Err(deviation)) => deviation,
            None => format!(
                "the node did not halt; the quorum is at height {}",
                engine.query(|judge| judge.view().quorum_height()).await
            ),
        };
        let how = if configured {
            "halts"
        } else {
            "halts but keeps responding"
        };
        Err(FailedCheck {
            code: FindingCode::UpgradeHalt,
            node: Some(node.clone()),
            expected: format!("{node} {how} at height {height}, within {within}"),
            observed,
            timeout: timed_out.then_some(within),
        })
    }
}

/// Combines the failed checks of an upgrade batch into one step failure. It takes the code and the expectation from the
/// first check, and lists what each check observed.
pub(super) fn batch_failure(failures: Vec<FailedCheck>) -> StepFailure {
    let observed: Vec<String> = failures.iter().map(|failure| failure.observed.clone()).collect();
    // The minimum is `None` unless every check timed out.
    let timeout = failures.iter().map(|failure| failure.timeout).min().flatten();
    let first = failures.into_iter().next();
    let (code, expected) = first.map_or((FindingCode::UpgradeGate, String::new()), |first| {
        (first.code, first.expected)
    });
    StepFailure::unmet(code, expected, observed.join("; ")).with_timeout(timeout)
}
