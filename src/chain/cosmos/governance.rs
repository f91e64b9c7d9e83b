//! Submits, votes on and tracks `x/upgrade` proposals.
//!
//! Uses the `cosmos.gov.v1beta1` messages, which every SDK since 0.40 accepts.

use trialnet_model::upgrade::Proposal;
use trialnet_model::{Ms, Network, Plan};

use super::proto::{Message, Value, any, field};
use super::tx::{Account, coins};
use super::{GENESIS, bech32_prefix, operator, send_with_sequence, sign};
use crate::rpc::{Rpc, RpcError};
use crate::{Governance, ProposalStatus, RpcFuture};

/// The deposit for a proposal, equal to the SDK's default minimum.
const DEPOSIT: u128 = 10_000_000;
/// The default voting period, which is also written to the genesis.
pub(super) const VOTING_PERIOD: Ms = Ms::secs(10);
/// The genesis paths of the voting period, before and since SDK 0.47.
const VOTING_KEYS: [&str; 2] = [
    "app_state.gov.voting_params.voting_period",
    "app_state.gov.params.voting_period",
];
/// `VOTE_OPTION_YES`.
const YES: u64 = 1;

/// The SDK's `gov` module.
pub(super) struct Gov;

impl Governance for Gov {
    fn voting_period(&self, network: &Network) -> Ms {
        voting_period(network)
    }

    fn propose<'a>(&'a self, plan: &'a Plan, step: &'a str, proposal: &'a Proposal, rpc: &'a Rpc) -> RpcFuture<'a, ()> {
        Box::pin(propose(plan, step, proposal, rpc))
    }

    fn vote<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, ()> {
        Box::pin(vote(plan, step, rpc))
    }

    fn proposal_status<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, ProposalStatus> {
        Box::pin(query_status(plan, step, rpc))
    }
}

fn voting_period(network: &Network) -> Ms {
    let given = VOTING_KEYS.iter().find_map(|key| {
        let value = network.config.get(&format!("{GENESIS}{key}"))?;
        trialnet_model::duration::parse(value.as_str()?).ok()
    });
    given.map_or(VOTING_PERIOD, Ms::from)
}

/// Submits the proposal from the step's own account.
async fn propose(plan: &Plan, step: &str, proposal: &Proposal, rpc: &Rpc) -> Result<(), RpcError> {
    let account = Account::derive(plan.seed, step, bech32_prefix(plan));
    let message = build_submission(&account, &proposal.plan, proposal.height);
    let sent = send_with_sequence(rpc, 0, |sequence| sign(plan, step, &account, sequence, &message, "")).await;
    sent.map(drop)
}

/// Builds the message that proposes the upgrade `name` at `height`.
fn build_submission(proposer: &Account, name: &str, height: u64) -> Message {
    let upgrade = Message::default().bytes(1, name).number(3, height);
    let content = Message::default()
        .bytes(1, name)
        .bytes(2, "proposed by trialnet")
        .bytes(3, upgrade);
    let submit = Message::default()
        .bytes(1, any("/cosmos.upgrade.v1beta1.SoftwareUpgradeProposal", &content))
        .bytes(2, coins(DEPOSIT))
        .bytes(3, proposer.address());
    any("/cosmos.gov.v1beta1.MsgSubmitProposal", &submit)
}

/// Votes yes with every operator. Votes of operators without a stake have no weight.
async fn vote(plan: &Plan, step: &str, rpc: &Rpc) -> Result<(), RpcError> {
    for node in &plan.network.nodes {
        let name = operator(&node.name);
        let account = Account::derive(plan.seed, &name, bech32_prefix(plan));
        let message = build_vote(&account, proposal_id(plan, step));
        // Genesis validators have used sequence 0 for their genesis transaction.
        send_with_sequence(rpc, 1, |sequence| sign(plan, &name, &account, sequence, &message, "")).await?;
    }
    Ok(())
}

/// Builds the message that votes yes on a proposal.
fn build_vote(voter: &Account, proposal_id: u64) -> Message {
    let vote = Message::default()
        .number(1, proposal_id)
        .bytes(2, voter.address())
        .number(3, YES);
    any("/cosmos.gov.v1beta1.MsgVote", &vote)
}

async fn query_status(plan: &Plan, step: &str, rpc: &Rpc) -> Result<ProposalStatus, RpcError> {
    let request = Message::default().number(1, proposal_id(plan, step));
    let path = "/cosmos.gov.v1beta1.Query/Proposal";
    let response = rpc.query(path, request.as_ref(), None).await?;
    Ok(parse_status(&response))
}

/// Returns the proposal ID of a step. IDs start at 1, and only trialnet submits proposals on this chain.
fn proposal_id(plan: &Plan, step: &str) -> u64 {
    plan.proposals().take_while(|(_, id, _)| *id != step).count() as u64 + 1
}

/// Parses the status (field 3) of the proposal (field 1) in a `QueryProposalResponse`.
fn parse_status(response: &[u8]) -> ProposalStatus {
    let status = match field(response, 1) {
        Some(Value::Bytes(proposal)) => field(proposal, 3),
        _ => None,
    };
    match status {
        Some(Value::Number(1)) => ProposalStatus::Failed("it is waiting for a larger deposit"),
        Some(Value::Number(2)) => ProposalStatus::Open,
        Some(Value::Number(3)) => ProposalStatus::Passed,
        Some(Value::Number(4)) => ProposalStatus::Failed("it was rejected"),
        Some(Value::Number(5)) => {
            ProposalStatus::Failed("it passed but could not be executed, because the chain was already past its height")
        }
        _ => ProposalStatus::Failed("its status is unknown"),
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::ChainKind;

    use super::*;
    use crate::cosmos::tx::tests::{account, hash_signed};
    use crate::sample::plan;

    #[test]
    fn transaction_bytes_are_stable() {
        let messages = [build_submission(&account(), "v2", 300), build_vote(&account(), 2)];
        assert_eq!(
            messages.map(|message| hash_signed(&message, "", 1)),
            [
                "b690243a5edbba573f21d9ca5fd9291ff27cddbe7eed71a6a37c1da5362d00d5",
                "00802cbd2528e30fdc114cbdd987f1a6c02b55bca22bfa8c1c7f88eb6e9dda49"
            ]
        );
    }

    #[test]
    fn parses_status_among_other_fields() {
        let of = |status| {
            let content = any("/x", &Message::default().bytes(1, "title"));
            let proposal = Message::default().number(1, 7).bytes(2, content).number(3, status);
            parse_status(Message::default().bytes(1, proposal).as_ref())
        };
        assert_eq!(of(2), ProposalStatus::Open);
        assert_eq!(of(3), ProposalStatus::Passed);
        assert!(matches!(of(4), ProposalStatus::Failed(reason) if reason.contains("rejected")));
        assert!(matches!(parse_status(b""), ProposalStatus::Failed(_)));
    }

    #[test]
    fn voting_period_follows_the_genesis() {
        let mut network = plan(ChainKind::CosmosSdk, 4, 0).network;
        assert_eq!(voting_period(&network), VOTING_PERIOD);
        let key = format!("{GENESIS}{}", VOTING_KEYS[0]);
        network.config.insert(key, "15s".into());
        assert_eq!(voting_period(&network), Ms::secs(15));
    }
}
