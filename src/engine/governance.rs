//! Governance: passes an upgrade proposal, and waits until the nodes halt at its height.

use futures::future::join_all;
use trialnet_chain::rpc::{Rpc, RpcError};
use trialnet_chain::{Governance, ProposalStatus};
use trialnet_model::record::{FaultState, ProposalState, Record};
use trialnet_model::upgrade::Proposal;
use trialnet_model::verdict::Class;
use trialnet_model::{Fault, Ms, NodeName};

use super::probe::poll_until;
use super::steps::{Network, StepFailure};
use super::upgrade::{ExpectedHalt, batch_failure};

impl Network {
    /// Submits a proposal, has the validators vote for it, and waits until it passes. `nodes` are those that must reach
    /// its height.
    pub(super) async fn pass_proposal(
        &self,
        step: &str,
        proposal: &Proposal,
        nodes: &[&NodeName],
    ) -> Result<(), StepFailure> {
        let within = proposal.voting + self.plan.timeouts.start;
        let passed = self.propose_and_vote(step, proposal, nodes, within).await;
        passed.map_err(|observed| StepFailure::Step {
            code: "upgrade/plan",
            class: Class::ExpectationFailed,
            expected: format!(
                "the chain passes the upgrade plan {} for height {} within {within}",
                proposal.plan, proposal.height
            ),
            observed,
        })
    }

    async fn propose_and_vote(
        &self,
        step: &str,
        proposal: &Proposal,
        nodes: &[&NodeName],
        within: Ms,
    ) -> Result<(), String> {
        let plan = &self.plan;
        let governance: &dyn Governance = self
            .adapter
            .capabilities()
            .governance
            .ok_or("this chain has no governance")?;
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
        let read_stage = || {
            self.request_any(nodes, |rpc| async move {
                governance.proposal_status(plan, step, &rpc).await
            })
        };
        poll_until(plan.timeouts.start, read_stage).await?;
        record(ProposalState::Open);
        self.request_any(nodes, |rpc| async move { governance.vote(plan, step, &rpc).await })
            .await?;
        let decided = || async {
            match read_stage().await? {
                ProposalStatus::Open => Err("voting is still open".to_owned()),
                ProposalStatus::Passed => Ok(Ok(())),
                ProposalStatus::Failed(why) => Ok(Err(why.to_owned())),
            }
        };
        poll_until(within, decided).await??;
        record(ProposalState::Passed);
        Ok(())
    }

    /// Returns the first successful response of any node, or the last error. Tries `first` before the others, which may
    /// be cut off and accept a transaction that never propagates.
    async fn request_any<T, Asking>(&self, first: &[&NodeName], request: impl Fn(Rpc) -> Asking) -> Result<T, String>
    where
        Asking: Future<Output = Result<T, RpcError>>,
    {
        let mut observed = "no node is available".to_owned();
        let mut all: Vec<_> = self.rpc.iter().collect();
        all.sort_by_key(|(node, _)| !first.contains(node));
        for (node, rpc) in all {
            match request(rpc.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) => observed = format!("{node}: {error}"),
            }
        }
        Err(observed)
    }

    /// Passes an upgrade plan that no node's binary supports, and waits until all nodes have halted.
    pub(super) async fn halt(&self, fault: &Fault, proposal: &Proposal) -> Result<(), StepFailure> {
        let nodes = fault.targets.nodes();
        self.pass_proposal(&fault.id, proposal, &Vec::from_iter(nodes)).await?;
        let stop = ExpectedHalt {
            height: proposal.height,
            within: self.height_timeout(proposal.height).await,
            exits: false,
        };
        let failures = join_all(nodes.iter().map(|node| stop.check(&self.engine, node))).await;
        let failures: Vec<_> = failures.into_iter().flatten().collect();
        if !failures.is_empty() {
            return Err(batch_failure(failures, None));
        }
        let detail = format!(
            "{} nodes have halted at height {} and still respond",
            nodes.len(),
            proposal.height
        );
        for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
            self.engine.record(Record::Fault {
                id: fault.id.clone(),
                state,
                targets: nodes.to_vec(),
                detail: if state == FaultState::Verified {
                    detail.clone()
                } else {
                    String::new()
                },
            });
        }
        Ok(())
    }
}
