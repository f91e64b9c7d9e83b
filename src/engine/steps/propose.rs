//! Runs `propose` steps.

use serde_json::json;
use trialnet_chain::{Governance, ProposalContent, ProposalStatus};
use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_model::plan::governance::Propose;
use trialnet_rpc::{Rpc, RpcError};
use trialnet_tasks::join_all;

use super::failure::StepFailure;
use super::governance::{Ballot, ProposalError};
use super::messages::MessageEncoder;
use crate::environment::Environment;
use crate::network::Network;
use crate::probe::poll_until;
use crate::tx_results::{is_malformed, meets_fails, with_advice};

/// How long the other nodes may take to execute the block that has decided a proposal.
const SPREAD_TIMEOUT: Ms = Ms::secs(3);

/// Submits the proposal of the step with the index `step`, votes, and checks how it ends.
pub(super) async fn propose(
    network: &Network,
    environment: &Environment,
    encoder: &MessageEncoder,
    step: usize,
    proposal: &Propose,
) -> Result<(), StepFailure> {
    let expected = describe_expected(proposal);
    let mut printed = None;
    if let Some(template) = &proposal.message {
        let encoded = encoder
            .encode(network, &proposal.id, &proposal.node, None, template)
            .await;
        match encoded {
            Ok(text) => printed = Some(text),
            Err(error) => return Err(StepFailure::infra(error.code(), expected, error)),
        }
    }
    let mut params = None;
    if let Some(template) = &proposal.params {
        match environment.variables(network).render_json(template) {
            Ok(rendered) => params = Some(rendered),
            Err(error) => return Err(StepFailure::infra(InfraCode::Render, expected, error)),
        }
    }
    let content = ProposalContent {
        printed: printed.as_deref(),
        params: params.as_ref(),
        expedited: proposal.expedited,
    };

    let mut id = None;
    let reason = match decide(network, proposal, content, &mut id).await {
        Ok(()) => String::new(),
        // A failed vote is not the failure of the proposal.
        Err(ProposalError::TxFailed(tx)) if id.is_none() => tx.log,
        Err(ProposalError::Rpc(_, ref error))
            if id.is_none()
                && let Some(answer) = error.own_answer()
                && !answer.is_empty() =>
        {
            answer.to_owned()
        }
        Err(ProposalError::Rejected(reason)) => reason,
        Err(error) => return Err(classify(network, proposal, &error)),
    };
    network.record_result(step, &proposal.id, json!({ "proposal_id": id, "error": reason }));
    let observed = match &proposal.fails {
        None if reason.is_empty() => return Ok(()),
        Some(text) if meets_fails(network, &reason, text) => return Ok(()),
        _ if id.is_none() && is_malformed(network, &reason) => {
            let observed = with_advice(network, &reason);
            return Err(StepFailure::infra(InfraCode::InvalidTx, expected, observed));
        }
        _ if reason.is_empty() => "the proposal passed".to_owned(),
        _ if id.is_none() => format!("the chain refused the submission: {reason}"),
        _ => reason,
    };
    Err(StepFailure::unmet(FindingCode::ExpectProposal, expected, observed))
}

/// Takes a proposal through all of its stages. Sets `id` once the chain has accepted it.
async fn decide(
    network: &Network,
    proposal: &Propose,
    content: ProposalContent<'_>,
    id: &mut Option<u64>,
) -> Result<(), ProposalError> {
    let nodes = [&proposal.node];
    let ballot = Ballot::new(network, &proposal.id, &nodes)?;
    let governance = ballot.governance;
    let plan = &network.plan;
    let submitted = ballot
        .submit(|rpc| async move { governance.propose_content(plan, &proposal.id, content, &rpc).await })
        .await?;
    let id = *id.insert(submitted);
    ballot.vote(id).await?;
    ballot
        .wait_for_decision(id, proposal.voting + plan.timeouts.start)
        .await?;

    // The next step may read the effect from every node at once.
    join_all(network.rpc.values().map(|rpc| wait_for_node(governance, id, rpc))).await;
    Ok(())
}

/// Waits until a node no longer reports the proposal `id` as open, for at most [`SPREAD_TIMEOUT`].
async fn wait_for_node(governance: &dyn Governance, id: u64, rpc: &Rpc) {
    let decided = poll_until(SPREAD_TIMEOUT, || async {
        match governance.proposal_status(id, rpc).await {
            Ok(ProposalStatus::Open) => Err(()),
            _ => Ok(()),
        }
    });
    let _behind = tokio::time::timeout(SPREAD_TIMEOUT.duration(), decided).await;
}

/// Returns the failure of a step whose proposal has not been decided.
fn classify(network: &Network, proposal: &Propose, error: &ProposalError) -> StepFailure {
    let expected = describe_expected(proposal);
    match error {
        ProposalError::Rpc(_, cause) if error.is_answer() && !matches!(cause, RpcError::Refused { .. }) => {
            StepFailure::infra(InfraCode::InvalidTx, expected, cause.to_failure().1)
        }
        _ if is_malformed(network, &error.to_string()) => {
            StepFailure::infra(InfraCode::InvalidTx, expected, with_advice(network, &error.to_string()))
        }
        ProposalError::Rpc(_, RpcError::Failed { .. }) => StepFailure::infra(InfraCode::Rpc, expected, error),
        _ => StepFailure::unmet(FindingCode::ExpectProposal, expected, error).with_timeout(error.timeout()),
    }
}

fn describe_expected(proposal: &Propose) -> String {
    match &proposal.fails {
        Some(text) => format!("the proposal fails with \"{text}\""),
        None => "the proposal passes and is executed".to_owned(),
    }
}
