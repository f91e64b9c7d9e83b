//! Restarts the nodes of one batch with their new specs.

use std::collections::BTreeSet;
use std::sync::Arc;

use trialnet_model::codes::FindingCode;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::record::process::NodeState;
use trialnet_model::record::{FaultState, UpgradeState};
use trialnet_model::{Fault, NodeName};
use trialnet_tasks::{join_all, try_join_all};

use super::{BatchError, ExpectedHalt, FailedCheck, MissedHalts, NodeUpgrade, require_none};
use crate::before_stop::read_before_stop;
use crate::faults::FaultController;
use crate::network::Network;
use crate::probe::{ProbeFailure, StartFailure, VERIFY_TIMEOUT, poll_until};
use crate::steps::snapshots::{restore_snapshot, save_snapshot};

/// Stops a batch's nodes, starts them with their new specs, and waits until they respond and report their new
/// version. With `halt`, first waits until they halt. The restart is recorded as the fault `fault`; if that names a
/// component, the other components keep running.
pub(super) async fn restart_batch(
    network: Arc<Network>,
    fault: Fault,
    nodes: Vec<NodeUpgrade>,
    halt: Option<ExpectedHalt>,
) -> Result<(), BatchError> {
    let engine = &network.engine;
    // A node may exit at the halt.
    let old_executables = join_all(nodes.iter().map(|node| read_executables(&network, node))).await;
    let all = nodes.clone();
    let names: Vec<NodeName> = nodes.iter().map(|node| node.node.clone()).collect();
    // Until the nodes halt, the chain is judged as usual.
    let mut missed = wait_for_halt(&network, halt, &names).await;
    let step = network
        .plan
        .upgrades()
        .find(|(_, upgrade)| nodes.iter().any(|node| node.id == upgrade.id));
    if let Some((step, _)) = step {
        Box::pin(read_before_stop(&network, step, &names)).await;
    }
    let change = match nodes.first() {
        Some(node) if node.key_files.is_none() => format!("to {}", node.to),
        _ => "swap consensus keys".to_owned(),
    };
    engine.record_fault(&fault.id, FaultState::Planned, &names, change);
    for node in &nodes {
        node.record(engine, UpgradeState::Begun);
    }

    // A node that is left behind must still execute the last blocks with its old version. It gets them from the nodes
    // that have halted, so those restart first.
    let mut pending = nodes;
    let mut restarted = Vec::new();
    let mut evidence = Vec::new();
    loop {
        let MissedHalts { failures, left_behind } = missed;
        require_none(failures)?;
        let halted: Vec<_> = pending
            .extract_if(.., |node| !left_behind.contains(&node.node))
            .collect();
        evidence.extend(restart_nodes(&network, &fault, &halted, halt).await?);
        if pending.is_empty() {
            break;
        }
        restarted.extend(halted.into_iter().map(|node| node.node));
        missed = tokio::select! {
            biased;
            crash = wait_for_crash(&network, restarted.clone()) => return Err(BatchError::Failed(vec![crash])),
            missed = wait_for_halt(&network, halt, &left_behind) => missed,
        };
    }
    let replaced = all.iter().zip(&old_executables);
    let unchanged = join_all(replaced.map(|(node, old)| check_executables(&network, node, old))).await;
    require_none(unchanged.into_iter().flatten())?;
    engine.record_evidence(&fault.id, FaultState::RevertVerified, &names, evidence);
    Ok(())
}

/// Returns the checksums of the programs that a node runs, if its upgrade compares them. Empty if they are unknown.
async fn read_executables(network: &Network, node: &NodeUpgrade) -> BTreeSet<String> {
    if !node.compares_executables {
        return BTreeSet::new();
    }
    network.ops.nodes.executables(&node.node).await.unwrap_or_default()
}

/// Fails if a node still runs its `old` programs.
async fn check_executables(network: &Network, node: &NodeUpgrade, old: &BTreeSet<String>) -> Option<FailedCheck> {
    if old.is_empty() || read_executables(network, node).await != *old {
        return None;
    }
    let expected = format!("runs the binary of version {}", node.to);
    let observed = format!(
        "the node's executable has the same checksum as at version {}",
        node.from
    );
    Some(node.failure(FindingCode::UpgradeVersion, expected, observed))
}

async fn wait_for_halt(network: &Network, halt: Option<ExpectedHalt>, nodes: &[NodeName]) -> MissedHalts {
    match halt {
        Some(halt) => halt.check(&network.engine, nodes).await,
        None => MissedHalts::default(),
    }
}

/// Waits until one of the `upgraded` nodes exits. The nodes that need its blocks are then not to blame.
async fn wait_for_crash(network: &Network, upgraded: Vec<NodeName>) -> FailedCheck {
    let node = network
        .engine
        .wait_for(move |judge| judge.view().find_exited(&upgraded))
        .await;
    FailedCheck {
        code: FindingCode::UpgradeExited,
        expected: format!("{node} keeps running after its upgrade"),
        observed: "the node's process exited".to_owned(),
        node: Some(node),
        timeout: None,
    }
}

/// Restarts `nodes` together with their new specs, as part of the fault `fault`. Returns the evidence that they run.
async fn restart_nodes(
    network: &Network,
    fault: &Fault,
    nodes: &[NodeUpgrade],
    halt: Option<ExpectedHalt>,
) -> Result<Vec<Evidence>, BatchError> {
    let id = &fault.id;
    let engine = &network.engine;
    let faults = &network.faults;
    let component = fault.component.as_deref();
    let names: Vec<NodeName> = nodes.iter().map(|node| node.node.clone()).collect();
    let before = faults.prober.states(&names).await?;
    let gone = faults.stop_targets(fault, &names).await??;
    engine.record_evidence(id, FaultState::Verified, &names, gone);

    for node in nodes.iter().filter(|node| node.snapshot) {
        if node.rollback {
            restore_snapshot(network, &node.node, &node.id, true).await?;
        } else {
            save_snapshot(network, &node.node, &node.id).await?;
        }
    }
    let started = match nodes {
        [from, to] if from.key_files.is_some() => swap_keys(faults, from, to).await,
        _ => try_join_all(nodes.iter().map(|node| faults.injector.replace(&node.spec, component)))
            .await
            .map(drop),
    };
    started.map_err(|error| faults.report(error))?;
    engine.record_fault(id, FaultState::Reverted, &names, "");
    for node in nodes {
        node.record(engine, UpgradeState::Replaced);
    }

    // Wait for every node even if one has failed, so that the state of the whole batch is known.
    let restarted = nodes.iter().zip(&before);
    let checks = restarted.map(|(node, before)| verify_upgraded(network, node, component, before, halt));
    let verified = join_all(checks).await;
    require_none(verified.iter().filter_map(|result| result.as_ref().err().cloned()))?;
    Ok(verified.into_iter().flatten().flatten().collect())
}

/// Waits until a node has restarted, and checks the version that it reports. If an upgrade plan caused the
/// `halt`, also waits for the node's state migration.
async fn verify_upgraded(
    network: &Network,
    node: &NodeUpgrade,
    component: Option<&str>,
    before: &NodeState,
    halt: Option<ExpectedHalt>,
) -> Result<Vec<Evidence>, FailedCheck> {
    let timeout = network.plan.timeouts.start;
    let prober = &network.faults.prober;
    let restarted = prober.wait_for_restart(&node.node, component, before, timeout).await;
    let (evidence, reported_version) = restarted.map_err(|failure| {
        let code = match failure {
            StartFailure::Exited { .. } => FindingCode::UpgradeExited,
            StartFailure::Unreachable(_) => FindingCode::UpgradeUnreachable,
        };
        let expected = format!("runs version {} and responds within {timeout}", node.to);
        FailedCheck {
            timeout: matches!(failure, StartFailure::Unreachable(_)).then_some(timeout),
            ..node.failure(code, expected, failure.to_string())
        }
    })?;
    // An application need not pass its binary's version on to the RPC.
    let is_silent = reported_version.is_empty() && !node.is_declared;
    if let Some(version) = &node.expected_version
        && !is_silent
        && !trialnet_model::Version::matches(&reported_version, version)
    {
        let expected = format!("reports {version}, as expected of version {}", node.to);
        return Err(node.failure(
            FindingCode::UpgradeVersion,
            expected,
            format!("the node reports {reported_version}"),
        ));
    }
    node.record(&network.engine, UpgradeState::Verified { reported_version });
    if let Some(halt) = halt.filter(|halt| !halt.configured && node.from != node.to) {
        record_migration(network, node, halt.height).await;
    }
    Ok(evidence)
}

/// Records when a node has executed the block at `height`. If it exits or times out, the health check reports that.
async fn record_migration(network: &Network, node: &NodeUpgrade, height: u64) {
    let has_migrated = || async {
        let name = node.node.clone();
        match network.rpc[&node.node].latest_app_state().await {
            Ok(state) if state.as_ref().is_none_or(|state| state.height >= height) => Ok(state.is_some()),
            _ if network.engine.query(move |judge| judge.view().has_exited(&name)).await => Ok(false),
            _ => Err(ProbeFailure::mismatch(format!("block {height} is not executed"))),
        }
    };
    if matches!(poll_until(network.plan.timeouts.start, has_migrated).await, Ok(true)) {
        node.record(&network.engine, UpgradeState::Migrated);
    }
}

/// Starts two stopped nodes with each other's consensus keys, and copies the signing state of `from` to `to`.
///
/// To prevent double signing, `from` keeps its signing state and starts first. `to` starts only if `from` has started
/// exactly once, which shows that `from` did not run with its old key after the copy.
async fn swap_keys(faults: &FaultController, from: &NodeUpgrade, to: &NodeUpgrade) -> Result<(), InfraError> {
    let prober = &faults.prober;
    let volumes = faults.prober.ops.volumes()?;
    let before = prober.generation(&from.node).await;
    let before = before.map_err(|error| key_not_moved(from, to, error))?;
    for file in from.key_files.unwrap_or_default() {
        let text = volumes.read(&from.node, file).await?;
        let write = SnapshotOp::Write {
            file: (*file).to_owned(),
            text: text.clone(),
        };
        volumes.copy(&to.node, &write).await?;
        if volumes.read(&to.node, file).await? != text {
            return Err(key_not_moved(from, to, format!("{file} differs on {}", to.node)));
        }
    }
    faults.injector.replace(&from.spec, None).await?;
    let starts = poll_until(VERIFY_TIMEOUT, || async {
        match prober.generation(&from.node).await?.saturating_sub(before) {
            0 => Err(ProbeFailure::mismatch(format!("{} has not started", from.node))),
            starts => Ok(starts),
        }
    });
    let starts = starts.await.map_err(|error| key_not_moved(from, to, error))?;
    if starts != 1 {
        let reason = format!(
            "the key's old owner started {starts} times instead of once, so it may have signed with that key again"
        );
        return Err(key_not_moved(from, to, reason));
    }
    faults.injector.replace(&to.spec, None).await
}

fn key_not_moved(from: &NodeUpgrade, to: &NodeUpgrade, reason: impl std::fmt::Display) -> InfraError {
    let message = format!(
        "cannot move the consensus key of {} to {}: {reason}",
        from.node, to.node
    );
    let help = format!("{} was not started, to prevent double signing", to.node);
    InfraError::new(InfraCode::KeyNotMoved, message)
        .on_node(&from.node)
        .with_help(help)
}
