//! Submits, votes on and tracks `x/upgrade` proposals.
//!
//! Uses the `cosmos.gov.v1beta1` messages, which every SDK since 0.40 accepts.

use prost::Message as _;
use trialnet_model::upgrade::Proposal;
use trialnet_model::{Ms, Network, Plan};

use super::proto::{self, Any, any};
use super::tx::Account;
use super::{GENESIS, account, operator, send_with_sequence, sign};
use crate::rpc::{CometClient, Rpc};
use crate::{Governance, ProposalStatus, RpcFuture};

/// The deposit for a proposal, equal to the SDK's default minimum.
const DEPOSIT: u128 = 10_000_000;
/// How long a proposal is open for votes, unless the scenario sets another period in the genesis.
pub(super) const VOTING_PERIOD: Ms = Ms::secs(10);
/// The two possible genesis paths of the voting period: for SDK versions before 0.47, and for 0.47 and later.
const VOTING_KEYS: [&str; 2] = [
    "app_state.gov.voting_params.voting_period",
    "app_state.gov.params.voting_period",
];
/// The protobuf value of a yes vote (`VOTE_OPTION_YES`).
const YES: i32 = 1;

/// Upgrade proposals through the SDK's `gov` module.
pub(super) struct Gov;

impl Governance for Gov {
    fn voting_period(&self, network: &Network) -> Ms {
        let given = VOTING_KEYS.iter().find_map(|key| {
            let value = network.config.get(&format!("{GENESIS}{key}"))?;
            trialnet_model::duration::parse(value.as_str()?).ok()
        });
        given.map_or(VOTING_PERIOD, Ms::from)
    }

    /// Submits the proposal from an account that only the step `step` uses.
    fn propose<'a>(&'a self, plan: &'a Plan, step: &'a str, proposal: &'a Proposal, rpc: &'a Rpc) -> RpcFuture<'a, ()> {
        Box::pin(async move {
            let account = account(plan, step);
            let message = build_submission(&account, &proposal.plan, proposal.height);
            let sent = send_with_sequence(rpc, 0, |sequence| sign(plan, step, &account, sequence, &message, "")).await;
            sent.map(drop)
        })
    }

    /// Votes yes from the operator account of every node. Votes from accounts without a stake do not count.
    fn vote<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, ()> {
        Box::pin(async move {
            for node in &plan.network.nodes {
                let name = operator(&node.name);
                let account = account(plan, &name);
                let message = build_vote(&account, proposal_id(plan, step));
                // Genesis validators have used sequence 0 for their genesis transaction.
                send_with_sequence(rpc, 1, |sequence| sign(plan, &name, &account, sequence, &message, "")).await?;
            }
            Ok(())
        })
    }

    fn proposal_status<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, ProposalStatus> {
        Box::pin(async move {
            let proposal_id = proposal_id(plan, step);
            let request = proto::QueryProposalRequest { proposal_id }.encode_to_vec();
            let path = "/cosmos.gov.v1beta1.Query/Proposal";
            let response = CometClient::new(rpc.connection()).query(path, &request, None).await?;
            Ok(parse_status(&response))
        })
    }
}

/// Builds the message that proposes the upgrade `name` at `height`.
fn build_submission(proposer: &Account, name: &str, height: u64) -> Any {
    let content = proto::SoftwareUpgradeProposal {
        title: name.to_owned(),
        description: "proposed by trialnet".to_owned(),
        plan: proto::Plan {
            name: name.to_owned(),
            height,
        },
    };
    let submit = proto::MsgSubmitProposal {
        content: any("/cosmos.upgrade.v1beta1.SoftwareUpgradeProposal", &content),
        initial_deposit: vec![proposer.coins(DEPOSIT)],
        proposer: proposer.address(),
    };
    any("/cosmos.gov.v1beta1.MsgSubmitProposal", &submit)
}

/// Builds the message that votes yes on a proposal.
fn build_vote(voter: &Account, proposal_id: u64) -> Any {
    let vote = proto::MsgVote {
        proposal_id,
        voter: voter.address(),
        option: YES,
    };
    any("/cosmos.gov.v1beta1.MsgVote", &vote)
}

/// Returns the on-chain ID of a step's upgrade proposal. The ID is known in advance, because the chain numbers
/// proposals from 1 and only trialnet submits them.
fn proposal_id(plan: &Plan, step: &str) -> u64 {
    let file = crate::genesis::scenario_file(&plan.network);
    let first = file.pointer("/app_state/gov/starting_proposal_id");
    let first = first.and_then(|id| id.as_str()?.parse().ok()).unwrap_or(1_u64);
    first.saturating_add(plan.proposals().take_while(|(_, id, _)| *id != step).count() as u64)
}

/// Parses the status of the proposal in a `QueryProposalResponse`.
fn parse_status(response: &[u8]) -> ProposalStatus {
    match proto::QueryProposalResponse::decode(response).map(|response| response.proposal.status) {
        Ok(1) => ProposalStatus::Failed("the proposal needs a larger deposit"),
        Ok(2) => ProposalStatus::Open,
        Ok(3) => ProposalStatus::Passed,
        Ok(4) => ProposalStatus::Failed("the proposal was rejected"),
        Ok(5) => ProposalStatus::Failed("the proposal passed, but the chain was already past its upgrade height"),
        _ => ProposalStatus::Failed("the proposal has an unknown status"),
    }
}

#[cfg(test)]
mod tests {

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
        // A proposal with the ID 7, a content of type `/x`, and the status.
        let of = |status| parse_status(&[b"\x0a\x0a\x08\x07\x12\x04\x0a\x02/x\x18".as_slice(), &[status]].concat());
        assert_eq!(of(2), ProposalStatus::Open);
        assert_eq!(of(3), ProposalStatus::Passed);
        assert!(matches!(of(4), ProposalStatus::Failed(reason) if reason.contains("rejected")));
        assert!(matches!(parse_status(b""), ProposalStatus::Failed(_)));
    }

    #[test]
    fn voting_period_follows_the_genesis() {
        let mut network = plan("cosmos-sdk", 4, 0).network;
        assert_eq!(Gov.voting_period(&network), VOTING_PERIOD);
        let key = format!("{GENESIS}{}", VOTING_KEYS[0]);
        network.config.insert(key, "15s".into());
        assert_eq!(Gov.voting_period(&network), Ms::secs(15));
    }
}
