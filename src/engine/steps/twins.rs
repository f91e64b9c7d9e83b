//! Waits for twins that must refuse to start.

use tokio::time::{sleep, timeout};
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::error::InfraError;
use trialnet_model::{Fault, Ms, NodeName};

use super::failure::StepFailure;
use crate::network::Network;

/// For how many blocks a twin must follow the chain, without reporting that it syncs, to count as started.
const FOLLOWED_BLOCKS: u64 = 5;
const POLL_INTERVAL: Ms = Ms(100);

/// Waits until the nodes that `fault` has started have exited, if the fault expects that.
pub(super) async fn expect_refusals(network: &Network, fault: &Fault) -> Result<(), StepFailure> {
    let Some(refusal) = fault.expected_refusal() else {
        return Ok(());
    };
    for twin in fault.started_nodes() {
        expect_twin_exit(network, &twin, refusal).await?;
    }
    Ok(())
}

/// Waits until `twin` has exited. The judge compares its error with `refusal`.
async fn expect_twin_exit(network: &Network, twin: &NodeName, refusal: &str) -> Result<(), StepFailure> {
    let expected = format!("{twin} exits with \"{refusal}\"");
    let name = twin.clone();
    let exited = network
        .engine
        .wait_for_condition(move |judge| judge.view().has_exited(&name));
    let limit = network.plan.timeouts.start;
    let followed = tokio::select! {
        () = exited => return Ok(()),
        followed = timeout(limit.duration(), wait_until_following(network, twin)) => followed,
    };
    let Ok(height) = followed else {
        let message = format!("{twin} neither exited nor caught up within {limit}");
        let error = InfraError::new(InfraCode::FaultNoEffect, message);
        return Err(StepFailure::infra(InfraCode::FaultNoEffect, expected, error));
    };
    let observed = format!("{twin} runs with the validator's key, and has followed the chain to height {height}");
    Err(StepFailure::unmet(FindingCode::ExpectTwinExit, expected, observed))
}

/// Resolves to the twin's height once it has caught up, and has then gained [`FOLLOWED_BLOCKS`].
async fn wait_until_following(network: &Network, twin: &NodeName) -> u64 {
    let rpc = &network.rpc[twin];
    let mut goal = network.quorum_height().await + FOLLOWED_BLOCKS;
    loop {
        match rpc.read_sync_status().await.ok().filter(|status| !status.catching_up) {
            Some(status) if status.height >= goal => return status.height,
            Some(_) => {}
            None => goal = network.quorum_height().await + FOLLOWED_BLOCKS,
        }
        sleep(POLL_INTERVAL.duration()).await;
    }
}
