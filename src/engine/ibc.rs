//! Sends transfers to other networks, follows their packets, and reads the escrow totals for the closing audit.

use std::sync::Arc;

use tokio::time::{Instant, sleep};
use trialnet_chain::{Ibc, Route};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::ibc::{ChannelEscrow, Transfer};
use trialnet_model::record::reading::Reading;
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::{Condition, Expect, Invariant, Ms, NodeName, Plan, StepId};
use trialnet_rpc::{Rpc, RpcError};

use crate::environment::Environment;
use crate::network::Network;

const POLL_INTERVAL: Ms = Ms(500);

/// This network and another one of the scenario.
struct Ends<'a> {
    ibc: &'static dyn Ibc,
    source: &'a Network,
    destination: Arc<Network>,
}

impl<'a> Ends<'a> {
    fn new(source: &'a Network, environment: &Environment, destination: &str) -> Result<Self, RpcError> {
        let Some(ibc) = source.chain.capabilities().ibc else {
            return Err(RpcError::unsupported("IBC"));
        };
        let Some(destination) = environment.find_network(destination) else {
            return Err(RpcError::Failed {
                cause: RpcFailure::NotSent,
                detail: format!("the network {destination} is not running"),
            });
        };
        Ok(Self {
            ibc,
            source,
            destination,
        })
    }

    async fn route(&self) -> Result<Route<'_>, RpcError> {
        Ok(Route {
            source: &self.source.plan,
            source_rpc: find_highest_node(self.source).await?.1,
            destination: &self.destination.plan,
            destination_rpc: find_highest_node(&self.destination).await?.1,
        })
    }
}

/// Returns the responding node with the newest state. One that lags would report a received packet as timed out.
async fn find_highest_node(network: &Network) -> Result<(NodeName, &Rpc), RpcError> {
    let highest = network
        .engine
        .query(|judge| judge.view().highest_responding_node())
        .await;
    let node = highest.ok_or_else(|| RpcError::Failed {
        cause: RpcFailure::NotSent,
        detail: format!(
            "no responding node of {} has the latest block",
            network.plan.network_name().unwrap_or_default()
        ),
    })?;
    Ok((node.clone(), &network.rpc[&node]))
}

/// Returns the signed transaction of a transfer that is sent to `node`; `None` if no channel is open.
pub(crate) async fn sign_transfer(
    network: &Network,
    environment: &Environment,
    node: &NodeName,
    transfer: &Transfer,
) -> Result<Option<Vec<u8>>, InfraError> {
    let failed = "cannot sign the transfer";
    let ends = Ends::new(network, environment, &transfer.network).context(InfraCode::Rpc, failed)?;
    let route = Route {
        source_rpc: &network.rpc[node],
        source: &network.plan,
        destination: &ends.destination.plan,
        // A transfer can be sent while its destination is down.
        destination_rpc: &ends.destination.rpc[ends.destination.first_node()],
    };
    ends.ibc
        .transfer_tx(route, transfer)
        .await
        .context(InfraCode::Rpc, failed)
}

/// For an `expect.packet` step, keeps recording the packet's state. Never resolves, because the judge ends the step.
pub(crate) async fn follow_packet(network: &Network, environment: &Environment, step: usize, expect: &Expect) -> ! {
    while let Condition::Packet { of, .. } = &expect.condition {
        let began = Instant::now();
        let result = match read_packet(network, environment, of).await {
            Ok(result) => Some(result),
            Err(error) if error.to_failure().0.is_infrastructure() => None,
            Err(error) => Some((
                Reading::Missing(error.to_string()),
                format!("the packet cannot be read: {error}"),
            )),
        };
        if let Some((reading, observed)) = result {
            network.engine.record(Record::Attempt {
                step,
                took: began.elapsed().into(),
                reading,
                observed,
            });
        }
        sleep(POLL_INTERVAL.duration()).await;
    }
    std::future::pending().await
}

/// Returns the state of the packet of the step `id`, and a description.
async fn read_packet(network: &Network, environment: &Environment, id: &StepId) -> Result<(Reading, String), RpcError> {
    let (node, source_rpc) = find_highest_node(network).await?;
    let commits = network.txs.commits_of(&node);
    let commit = commits.into_iter().find(|commit| commit.id == *id);
    let transfer = network.plan.transfers().find(|(step, _)| *step == id);
    let (Some(hash), Some((_, transfer))) = (commit.map(|commit| commit.result.hash), transfer) else {
        let reason = "the transfer is not committed";
        return Ok((Reading::Missing(reason.to_owned()), reason.to_owned()));
    };
    let ends = Ends::new(network, environment, &transfer.network)?;
    let mut route = ends.route().await?;
    route.source_rpc = source_rpc;
    let (packet, state) = ends.ibc.packet_state(route, &hash).await?;
    Ok((
        Reading::Value(state.as_str().into()),
        format!("{packet} is in the state `{}`", state.as_str()),
    ))
}

/// Records the escrow totals with each counterparty, once they agree or `timeouts.settle` has passed.
pub(crate) async fn audit_escrows(network: &Network, environment: &Environment) {
    // Only the fault controller's plan has the steps that were sent during the run.
    let plan = network.faults.current_plan();
    if plan.invariants.disabled.contains(&Invariant::Escrow) {
        return;
    }
    let deadline = Instant::now() + plan.timeouts.settle.duration();
    for counterparty in plan.counterparties() {
        let channels = loop {
            let channels = read_escrows(network, environment, &plan, counterparty).await;
            if Instant::now() > deadline || channels.as_ref().is_ok_and(|channels| are_settled(channels, &plan)) {
                break channels.map_err(|error| error.to_string());
            }
            sleep(POLL_INTERVAL.duration()).await;
        };
        network.engine.record(Record::Escrow {
            counterparty: counterparty.clone(),
            channels,
        });
    }
}

async fn read_escrows(
    network: &Network,
    environment: &Environment,
    plan: &Plan,
    counterparty: &str,
) -> Result<Vec<ChannelEscrow>, RpcError> {
    let ends = Ends::new(network, environment, counterparty)?;
    let mut route = ends.route().await?;
    route.source = plan;
    ends.ibc.escrows(route).await
}

/// Returns whether no packet is pending on these `channels`, and their totals agree.
fn are_settled(channels: &[ChannelEscrow], plan: &Plan) -> bool {
    channels
        .iter()
        .all(|escrow| escrow.pending.is_empty() && escrow.find_mismatch(plan).is_none())
}
