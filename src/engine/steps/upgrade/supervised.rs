//! Follows nodes that replace their own binary at the upgrade height, as under Cosmovisor.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::record::{FaultState, UpgradeState};
use trialnet_model::{Fault, Version};
use trialnet_tasks::join_all;

use super::{BatchError, ExpectedHalt, FailedCheck, NodeUpgrade, require_none};
use crate::network::Network;

/// Waits until the nodes have reached the upgrade height and report their new version. Their outage is recorded as the
/// fault `fault`.
pub(super) async fn wait_for_switch(
    network: &Network,
    fault: &Fault,
    nodes: &[NodeUpgrade],
    halt: ExpectedHalt,
) -> Result<(), BatchError> {
    let ExpectedHalt { height, within, .. } = halt;
    let engine = &network.engine;
    let names = fault.targets.nodes();
    let awaited = names.to_vec();
    // A supervisor may stop its node before any poll has seen the last block.
    let is_near = engine.wait_until(within, move |judge| {
        let view = judge.view();
        awaited.iter().any(|node| view.has_reached_upgrade(node, height))
    });
    is_near.await;
    engine.record_fault(&fault.id, FaultState::Planned, names, "by the nodes' own supervisors");
    for node in nodes {
        node.record(engine, UpgradeState::Begun);
    }

    let switched = join_all(nodes.iter().map(|node| wait_for_version(network, node, height))).await;
    require_none(switched.into_iter().filter_map(Result::err))?;
    let halted = Evidence::Halted {
        nodes: names.len(),
        height,
    };
    engine.record_evidence(&fault.id, FaultState::Verified, names, vec![halted]);
    for state in [FaultState::Reverted, FaultState::RevertVerified] {
        engine.record_fault(&fault.id, state, names, "");
    }
    Ok(())
}

/// Polls a node until it reports its new version at `height` or above.
async fn wait_for_version(network: &Network, node: &NodeUpgrade, height: u64) -> Result<(), FailedCheck> {
    let timeout = network.plan.timeouts.start;
    let deadline = tokio::time::Instant::now() + timeout.duration();
    let version = node.expected_version.as_deref().unwrap_or_default();
    let expected = format!("switches to version {version} by itself at height {height}, within {timeout}");
    let rpc = &network.rpc[&node.node];
    loop {
        let name = node.node.clone();
        if network.engine.query(move |judge| judge.view().has_exited(&name)).await {
            return Err(node.failure(
                FindingCode::UpgradeExited,
                expected,
                "the node's process exited".to_owned(),
            ));
        }
        let (code, observed, is_final) = match (rpc.status().await, rpc.read_version().await) {
            (Ok(status), Ok(reported_version))
                if status.height >= height && Version::matches(&reported_version, version) =>
            {
                node.record(&network.engine, UpgradeState::Replaced);
                node.record(&network.engine, UpgradeState::Verified { reported_version });
                return Ok(());
            }
            (Ok(status), Ok(reported)) => {
                let observed = format!("the node reports {reported} at height {}", status.height);
                (FindingCode::UpgradeVersion, observed, status.height > height)
            }
            (Err(error), _) | (_, Err(error)) => (FindingCode::UpgradeUnreachable, error.to_string(), false),
        };
        if is_final || tokio::time::Instant::now() > deadline {
            return Err(FailedCheck {
                timeout: (!is_final).then_some(timeout),
                ..node.failure(code, expected, observed)
            });
        }
        tokio::time::sleep(network.plan.poll_interval().duration()).await;
    }
}
