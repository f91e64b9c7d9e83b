//! Passes a governance proposal for a software upgrade, and waits until the nodes halt at the upgrade height.

use trialnet_chain::{Governance, ProposalStatus};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_model::plan::upgrade::Proposal;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::record::{FaultState, ProposalState, Record};
use trialnet_model::{Fault, Ms, NodeName};
use trialnet_rpc::{Committed, Rpc, RpcError};

use super::failure::StepFailure;
use super::upgrade::{batch_failure, expect_halt};
use crate::network::Network;
use crate::probe::{TimedOut, poll_until};

/// The reason why a governance proposal has not passed.
#[derive(Debug, thiserror::Error)]
enum ProposalError {
    #[error("this chain has no governance")]
    Unsupported,
    #[error("no node is available")]
    NoNode,
    #[error("{0}: {1}")]
    Rpc(NodeName, RpcError),
    #[error("no block includes the transaction {0}")]
    Pending(String),
    #[error("the transaction failed {}", .0.describe_failure())]
    TxFailed(Committed),
    #[error("voting is still open")]
    Open,
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    TimedOut(#[from] Box<TimedOut<ProposalError>>),
}

impl ProposalError {
    /// Returns the timeout that has expired, if any.
    fn timeout(&self) -> Option<Ms> {
        match self {
            Self::TimedOut(timed_out) => Some(timed_out.timeout),
            _ => None,
        }
    }

    /// Whether the chain rejected a request that trialnet built, for another reason than being past `upgrade_height`.
    fn is_infra(&self, upgrade_height: u64) -> bool {
        match self {
            Self::TxFailed(tx) => tx.height < upgrade_height,
            Self::TimedOut(timed_out) => timed_out.last.is_infra(upgrade_height),
            other => matches!(other, Self::Rpc(_, RpcError::Refused { .. })),
        }
    }
}

/// Submits a governance proposal for an upgrade, has the validators vote for it, and waits until it passes. `nodes`
/// are the nodes that must halt for the upgrade; RPC requests try them first. Returns the absolute upgrade height.
pub(super) async fn pass_proposal(
    network: &Network,
    step: &str,
    proposal: &Proposal,
    nodes: &[&NodeName],
) -> Result<u64, StepFailure> {
    let proposal = proposal.resolve(network.quorum_height().await);
    let within = proposal.voting + network.plan.timeouts.start;
    let passed = propose_and_vote(network, step, &proposal, nodes, within).await;
    let Proposal { plan, height, .. } = proposal;
    let expected = format!("the chain passes the upgrade plan {plan} for height {height} within {within}");
    passed.map(|()| height).map_err(|error| match error.is_infra(height) {
        true => StepFailure::infra(InfraCode::InvalidTx, expected, error),
        false => StepFailure::unmet(FindingCode::UpgradePlan, expected, &error).with_timeout(error.timeout()),
    })
}

async fn propose_and_vote(
    network: &Network,
    step: &str,
    proposal: &Proposal,
    nodes: &[&NodeName],
    within: Ms,
) -> Result<(), ProposalError> {
    let plan = &network.plan;
    let governance: &dyn Governance = network
        .chain
        .capabilities()
        .governance
        .ok_or(ProposalError::Unsupported)?;
    let record = |state| {
        network.engine.record(Record::Proposal {
            id: step.to_owned(),
            plan: proposal.plan.clone(),
            height: proposal.height,
            state,
        });
    };
    let propose = |rpc| async move { governance.propose(plan, step, proposal, &rpc).await };
    let hash = &request_any(network, nodes, propose).await?;
    wait_for_success(network, hash, nodes).await?;
    let read_id = |rpc| async move { governance.proposal_id(hash, &rpc).await };
    let id = request_any(network, nodes, read_id).await?;
    record(ProposalState::Open);
    let vote = |rpc| async move { governance.vote(plan, step, id, &rpc).await };
    for hash in request_any(network, nodes, vote).await? {
        wait_for_success(network, &hash, nodes).await?;
    }
    let read_status = |rpc| async move { governance.proposal_status(id, &rpc).await };
    let decided = || async {
        match request_any(network, nodes, read_status).await? {
            ProposalStatus::Open => Err(ProposalError::Open),
            ProposalStatus::Passed => Ok(Ok(())),
            ProposalStatus::Failed(reason) => Ok(Err(ProposalError::Rejected(reason))),
        }
    };
    poll_until(within, decided).await.map_err(Box::new)??;
    record(ProposalState::Passed);
    Ok(())
}

/// Waits until a block includes the transaction with this `hash`, and checks its result.
async fn wait_for_success(network: &Network, hash: &str, nodes: &[&NodeName]) -> Result<(), ProposalError> {
    let look_up = || async {
        let found = request_any(network, nodes, |rpc| async move { rpc.tx(hash).await }).await?;
        found.ok_or_else(|| ProposalError::Pending(hash.to_owned()))
    };
    let committed = poll_until(network.plan.timeouts.start, look_up)
        .await
        .map_err(Box::new)?;
    (committed.code == 0)
        .then_some(())
        .ok_or(ProposalError::TxFailed(committed))
}

/// Sends a request to one node after another, and returns the first successful response, or else the first refusal
/// or the last error. The nodes in `first` are tried first, because any other node may be partitioned and never
/// propagate a transaction.
async fn request_any<T, Response>(
    network: &Network,
    first: &[&NodeName],
    request: impl Fn(Rpc) -> Response,
) -> Result<T, ProposalError>
where
    Response: Future<Output = Result<T, RpcError>>,
{
    let mut last_error = ProposalError::NoNode;
    let mut all: Vec<_> = network.rpc.iter().collect();
    all.sort_by_key(|(node, _)| !first.contains(node));
    for (node, rpc) in all {
        match request(rpc.clone()).await {
            Ok(response) => return Ok(response),
            Err(_) if matches!(last_error, ProposalError::Rpc(_, RpcError::Refused { .. })) => {}
            Err(error) => last_error = ProposalError::Rpc(node.clone(), error),
        }
    }
    Err(last_error)
}

/// Injects a halt fault: passes a governance proposal for an upgrade that no node's binary supports, and waits
/// until the nodes halt.
pub(super) async fn inject_halt(network: &Network, fault: &Fault, proposal: &Proposal) -> Result<(), StepFailure> {
    let nodes = fault.targets.nodes();
    let height = pass_proposal(network, &fault.id, proposal, &nodes.iter().collect::<Vec<_>>()).await?;
    let halt = expect_halt(network, height, false).await;
    let failures = halt.check(&network.engine, nodes).await.failures;
    if !failures.is_empty() {
        return Err(batch_failure(failures));
    }
    for state in [FaultState::Planned, FaultState::Injected] {
        network.engine.record_fault(&fault.id, state, nodes, "");
    }
    let halted = Evidence::Halted {
        nodes: nodes.len(),
        height,
    };
    network
        .engine
        .record_evidence(&fault.id, FaultState::Verified, nodes, vec![halted]);
    Ok(())
}
