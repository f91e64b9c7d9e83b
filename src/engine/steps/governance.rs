//! Passes a governance proposal for a software upgrade, and waits until the nodes halt at the upgrade height.

use trialnet_chain::rpc::{Rpc, RpcError};
use trialnet_chain::{Governance, ProposalStatus};
use trialnet_model::evidence::Evidence;
use trialnet_model::record::{FaultState, ProposalState, Record};
use trialnet_model::upgrade::Proposal;
use trialnet_model::{Fault, Ms, NodeName};

use super::StepFailure;
use super::upgrade::batch_failure;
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
    #[error("voting is still open")]
    Open,
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    TimedOut(#[from] Box<TimedOut<ProposalError>>),
}

impl Network {
    /// Submits a governance proposal for an upgrade, has the validators vote for it, and waits until it passes. `nodes`
    /// are the nodes that must halt for the upgrade; RPC requests try them first.
    pub(super) async fn pass_proposal(
        &self,
        step: &str,
        proposal: &Proposal,
        nodes: &[&NodeName],
    ) -> Result<(), StepFailure> {
        let within = proposal.voting + self.plan.timeouts.start;
        let passed = self.propose_and_vote(step, proposal, nodes, within).await;
        let Proposal { plan, height, .. } = proposal;
        let expected = format!("the chain passes the upgrade plan {plan} for height {height} within {within}");
        passed.map_err(|error| StepFailure::unmet("upgrade/plan", expected, error))
    }

    async fn propose_and_vote(
        &self,
        step: &str,
        proposal: &Proposal,
        nodes: &[&NodeName],
        within: Ms,
    ) -> Result<(), ProposalError> {
        let plan = &self.plan;
        let governance: &dyn Governance = self.chain.capabilities().governance.ok_or(ProposalError::Unsupported)?;
        let record = |state| {
            self.engine.record(Record::Proposal {
                id: step.to_owned(),
                plan: proposal.plan.clone(),
                height: proposal.height,
                state,
            });
        };
        self.request_any(nodes, |rpc| async move {
            governance.propose(plan, step, proposal, &rpc).await
        })
        .await?;
        let read_status = || {
            self.request_any(nodes, |rpc| async move {
                governance.proposal_status(plan, step, &rpc).await
            })
        };
        poll_until(plan.timeouts.start, read_status).await.map_err(Box::new)?;
        record(ProposalState::Open);
        self.request_any(nodes, |rpc| async move { governance.vote(plan, step, &rpc).await })
            .await?;
        let decided = || async {
            match read_status().await? {
                ProposalStatus::Open => Err(ProposalError::Open),
                ProposalStatus::Passed => Ok(Ok(())),
                ProposalStatus::Failed(reason) => Ok(Err(ProposalError::Rejected(reason.to_owned()))),
            }
        };
        poll_until(within, decided).await.map_err(Box::new)??;
        record(ProposalState::Passed);
        Ok(())
    }

    /// Sends a request to one node after another, and returns the first successful response or the last error. The
    /// nodes in `first` are tried first, because any other node may be partitioned and never propagate a transaction.
    async fn request_any<T, Response>(
        &self,
        first: &[&NodeName],
        request: impl Fn(Rpc) -> Response,
    ) -> Result<T, ProposalError>
    where
        Response: Future<Output = Result<T, RpcError>>,
    {
        let mut last_error = ProposalError::NoNode;
        let mut all: Vec<_> = self.rpc.iter().collect();
        all.sort_by_key(|(node, _)| !first.contains(node));
        for (node, rpc) in all {
            match request(rpc.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => last_error = ProposalError::Rpc(node.clone(), error),
            }
        }
        Err(last_error)
    }

    /// Injects a halt fault: passes a governance proposal for an upgrade that no node's binary supports, and waits
    /// until the nodes halt.
    pub(super) async fn halt(&self, fault: &Fault, proposal: &Proposal) -> Result<(), StepFailure> {
        let nodes = fault.targets.nodes();
        self.pass_proposal(&fault.id, proposal, &Vec::from_iter(nodes)).await?;
        let halt = self.expect_halt(proposal.height, false).await;
        let failures = halt.check(&self.engine, nodes).await;
        if !failures.is_empty() {
            return Err(batch_failure(failures));
        }
        for state in [FaultState::Planned, FaultState::Injected] {
            self.engine.record_fault(&fault.id, state, nodes, "");
        }
        let halted = Evidence::Halted {
            nodes: nodes.len(),
            height: proposal.height,
        };
        self.engine
            .record_evidence(&fault.id, FaultState::Verified, nodes, vec![halted]);
        Ok(())
    }
}
