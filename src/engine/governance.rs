//! Governance: has a chain pass an upgrade plan, and waits until its nodes stand still for it.

use futures::future::join_all;
use trialnet_chain::rpc::{Rpc, RpcError};
use trialnet_chain::{Governance, Stage};
use trialnet_model::record::{FaultState, ProposalState, Record};
use trialnet_model::upgrade::Proposal;
use trialnet_model::verdict::Class;
use trialnet_model::{Fault, Ms, NodeName};

use super::probe::until;
use super::steps::{Failure, Network};
use super::upgrade::{Stop, failed};

impl Network {
    /// Proposes a plan, has the validators vote for it, and waits until the chain has passed it. `nodes` are those that have to reach its height.
    pub(super) async fn pass(&self, step: &str, proposal: &Proposal, nodes: &[&NodeName]) -> Result<(), Failure> {
        let within = proposal.voting + self.plan.limits.start;
        let passed = self.decided(step, proposal, nodes, within).await;
        passed.map_err(|seen| Failure::Step {
            code: "upgrade/plan",
            class: Class::ExpectationFailed,
            expected: format!(
                "the chain passes the plan {} for height {} within {within}",
                proposal.plan, proposal.height
            ),
            seen,
        })
    }

    async fn decided(&self, step: &str, proposal: &Proposal, nodes: &[&NodeName], within: Ms) -> Result<(), String> {
        let plan = &self.plan;
        let governance: &dyn Governance = self.adapter.governance().ok_or("nobody votes on this chain")?;
        let record = |state| {
            self.desk.record(Record::Proposal {
                id: step.to_owned(),
                plan: proposal.plan.clone(),
                height: proposal.height,
                state,
            });
        };
        self.anybody(nodes, |rpc| async move {
            governance.propose(plan, step, proposal, &rpc).await
        })
        .await?;
        let look = || self.anybody(nodes, |rpc| async move { governance.stage(plan, step, &rpc).await });
        until(plan.limits.start, look).await?;
        record(ProposalState::Open);
        self.anybody(nodes, |rpc| async move { governance.vote(plan, step, &rpc).await })
            .await?;
        let decided = || async {
            match look().await? {
                Stage::Open => Err("it is still voted on".to_owned()),
                Stage::Passed => Ok(Ok(())),
                Stage::Lost(why) => Ok(Err(why.to_owned())),
            }
        };
        until(within, decided).await??;
        record(ProposalState::Passed);
        Ok(())
    }

    /// The first answer that any node gives; where none does, what the last one said. `first` are asked before the others, of which one may be cut off,
    /// and take a transaction that nobody ever hears of.
    async fn anybody<T, Asking>(&self, first: &[&NodeName], ask: impl Fn(Rpc) -> Asking) -> Result<T, String>
    where
        Asking: Future<Output = Result<T, RpcError>>,
    {
        let mut seen = "there is no node to ask".to_owned();
        let mut all: Vec<_> = self.rpc.iter().collect();
        all.sort_by_key(|(node, _)| !first.contains(node));
        for (node, rpc) in all {
            match ask(rpc.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) => seen = format!("{node}: {error}"),
            }
        }
        Err(seen)
    }

    /// Has the chain pass a plan for which nobody has the program, and waits until all nodes stand still.
    pub(super) async fn halt(&self, fault: &Fault, proposal: &Proposal) -> Result<(), Failure> {
        let nodes = fault.targets.nodes();
        self.pass(&fault.id, proposal, &Vec::from_iter(nodes)).await?;
        let stop = Stop {
            height: proposal.height,
            within: self.until_height(proposal.height).await,
            ends: false,
        };
        let missed = join_all(nodes.iter().map(|node| stop.missed(&self.desk, node))).await;
        let missed: Vec<_> = missed.into_iter().flatten().collect();
        if !missed.is_empty() {
            return Err(failed(missed, None));
        }
        let detail = format!(
            "{} nodes stand at height {}, run and answer",
            nodes.len(),
            proposal.height
        );
        for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
            self.desk.record(Record::Fault {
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
