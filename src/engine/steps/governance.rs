//! Submits a governance proposal, votes, and waits for the decision. For an upgrade plan, also waits until the nodes
//! halt at its height.

use std::time::SystemTime;

use trialnet_chain::{Governance, ProposalStatus};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_model::plan::upgrade::Proposal;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::record::{FaultState, ProposalState, Record, RpcFailure};
use trialnet_model::{Fault, Ms, NodeName, StepId};
use trialnet_rpc::{Committed, Rpc, RpcError};

use super::failure::StepFailure;
use super::upgrade::{batch_failure, expect_halt};
use crate::network::Network;
use crate::probe::{TimedOut, poll_until};

/// The reason why a governance proposal has not passed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProposalError {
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
    pub(super) fn timeout(&self) -> Option<Ms> {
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
            other => other.is_answer(),
        }
    }

    /// Whether a node has answered, so that another one would fail in the same way.
    pub(super) fn is_answer(&self) -> bool {
        let Self::Rpc(_, error) = self else { return false };
        matches!(error, RpcError::Refused { .. }) || error.to_failure().0 == RpcFailure::InvalidResponse
    }
}

/// Submits a governance proposal for an upgrade, has the validators vote for it, and waits until it passes. `nodes`
/// are the nodes that must halt for the upgrade; RPC requests try them first. Returns the absolute upgrade height.
pub(super) async fn pass_proposal(
    network: &Network,
    step: &StepId,
    proposal: &Proposal,
    nodes: &[&NodeName],
) -> Result<u64, StepFailure> {
    let proposal = proposal.resolve(network.quorum_height().await);
    let within = proposal.voting + network.plan.timeouts.start;
    let passed = propose_and_vote(network, step, &proposal, nodes, within).await;
    let Proposal { plan, height, .. } = proposal;
    let expected = format!("the chain passes the upgrade plan {plan} for height {height} within {within}");
    match passed {
        Ok(()) => Ok(height),
        Err(error) if error.is_infra(height) => Err(StepFailure::infra(InfraCode::InvalidTx, expected, error)),
        Err(error) => Err(StepFailure::unmet(FindingCode::UpgradePlan, expected, &error).with_timeout(error.timeout())),
    }
}

async fn propose_and_vote(
    network: &Network,
    step: &StepId,
    proposal: &Proposal,
    nodes: &[&NodeName],
    within: Ms,
) -> Result<(), ProposalError> {
    let ballot = Ballot::new(network, step, nodes)?;
    let id = ballot
        .submit(|rpc| async move { ballot.governance.propose(&network.plan, step, proposal, &rpc).await })
        .await?;
    record_proposal(network, step, proposal, ProposalState::Open);
    ballot.vote(id).await?;
    ballot.wait_for_decision(id, within).await?;
    record_proposal(network, step, proposal, ProposalState::Passed);
    Ok(())
}

fn record_proposal(network: &Network, step: &StepId, proposal: &Proposal, state: ProposalState) {
    network.engine.record(Record::Proposal {
        id: step.to_owned(),
        plan: proposal.plan.clone(),
        height: proposal.height,
        state,
    });
}

/// The stages of the proposal of the step with the ID `step`. Requests go to `nodes` first.
#[derive(Clone, Copy)]
pub(super) struct Ballot<'a> {
    pub(super) governance: &'static dyn Governance,
    network: &'a Network,
    step: &'a str,
    nodes: &'a [&'a NodeName],
}

impl<'a> Ballot<'a> {
    pub(super) fn new(network: &'a Network, step: &'a str, nodes: &'a [&'a NodeName]) -> Result<Self, ProposalError> {
        let Some(governance) = network.chain.capabilities().governance else {
            return Err(ProposalError::Unsupported);
        };
        Ok(Self {
            governance,
            network,
            step,
            nodes,
        })
    }

    /// Calls `send`, which returns the hash of the submission, and returns the ID that the chain gives the proposal.
    pub(super) async fn submit<Sent>(self, send: impl Fn(Rpc) -> Sent) -> Result<u64, ProposalError>
    where
        Sent: Future<Output = Result<String, RpcError>>,
    {
        let hash = &self.request_any(send).await?;
        self.wait_for_success(hash).await?;
        self.request_any(|rpc| async move { self.governance.proposal_id(hash, &rpc).await })
            .await
    }

    /// Casts the step's votes, and waits until each is committed.
    pub(super) async fn vote(self, id: u64) -> Result<(), ProposalError> {
        let hashes = self
            .request_any(|rpc| async move { self.governance.vote(&self.network.plan, self.step, id, &rpc).await })
            .await?;
        for hash in hashes {
            self.wait_for_success(&hash).await?;
        }
        Ok(())
    }

    /// Waits until the proposal has passed, for `within` or until `timeouts.start` after its voting period, which an
    /// earlier proposal may have extended.
    pub(super) async fn wait_for_decision(self, id: u64, within: Ms) -> Result<(), ProposalError> {
        if let Ok(decision) = poll_until(within, || self.read_decision(id)).await {
            return decision;
        }
        let rest = self.read_time_left(id).await.unwrap_or_default();
        match poll_until(rest, || self.read_decision(id)).await {
            Ok(decision) => decision,
            Err(TimedOut { last, .. }) => {
                let timeout = within + rest;
                Err(Box::new(TimedOut { last, timeout }).into())
            }
        }
    }

    /// Returns how the proposal has ended. The outer error is the reason to ask again.
    async fn read_decision(self, id: u64) -> Result<Result<(), ProposalError>, ProposalError> {
        let status = self
            .request_any(|rpc| async move { self.governance.proposal_status(id, &rpc).await })
            .await?;
        match status {
            ProposalStatus::Open => Err(ProposalError::Open),
            ProposalStatus::Passed => Ok(Ok(())),
            ProposalStatus::Failed(reason) => Ok(Err(ProposalError::Rejected(reason))),
        }
    }

    /// Returns the time until `timeouts.start` after the proposal's voting period; `None` if it is unknown or over.
    async fn read_time_left(self, id: u64) -> Option<Ms> {
        let end = self
            .request_any(|rpc| async move { self.governance.voting_end(id, &rpc).await })
            .await;
        let deadline = end.ok()?.checked_add(self.network.plan.timeouts.start.duration())?;
        deadline.duration_since(SystemTime::now()).ok().map(Ms::from)
    }

    /// Waits until a block includes the transaction with this `hash`, and checks its result.
    async fn wait_for_success(self, hash: &str) -> Result<(), ProposalError> {
        let committed = poll_until(self.network.plan.timeouts.start, || self.find_tx(hash))
            .await
            .map_err(Box::new)?;
        if committed.code != 0 {
            return Err(ProposalError::TxFailed(committed));
        }
        Ok(())
    }

    async fn find_tx(self, hash: &str) -> Result<Committed, ProposalError> {
        let found = self.request_any(|rpc| async move { rpc.tx(hash).await }).await?;
        found.ok_or_else(|| ProposalError::Pending(hash.to_owned()))
    }

    /// Sends a request to one node after another, and returns the first successful response, or else the first answer
    /// or the last error. The ballot's own nodes are tried first, because any other node may be partitioned and never
    /// propagate a transaction.
    async fn request_any<T, Response>(self, request: impl Fn(Rpc) -> Response) -> Result<T, ProposalError>
    where
        Response: Future<Output = Result<T, RpcError>>,
    {
        let mut last_error = ProposalError::NoNode;
        let mut all: Vec<_> = self.network.rpc.iter().collect();
        all.sort_by_key(|(node, _)| !self.nodes.contains(node));
        for (node, rpc) in all {
            match request(rpc.clone()).await {
                Ok(response) => return Ok(response),
                Err(_) if last_error.is_answer() => {}
                Err(error) => last_error = ProposalError::Rpc(node.clone(), error),
            }
        }
        Err(last_error)
    }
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
