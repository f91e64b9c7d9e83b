//! Governance: the plans of `x/upgrade`, from their proposal to the decision.
//!
//! The messages are those that every SDK since 0.40 reads (`cosmos.gov.v1beta1`).

use trialnet_model::upgrade::Proposal;
use trialnet_model::{Ms, Network, Plan};

use super::proto::{Message, Value, any, field};
use super::tx::{Account, coins};
use super::{GENESIS, bech32_prefix, in_turn, operator, sign};
use crate::rpc::{Rpc, RpcError};
use crate::{Answer, Governance, Stage};

/// What is put down for a proposal: as much as the SDK asks for where a genesis does not say otherwise.
const DEPOSIT: u128 = 10_000_000;
/// For how long is voted where the file does not say otherwise; the genesis says the same.
pub(super) const VOTING: Ms = Ms::secs(10);
/// Where a genesis has it, before SDK 0.47 and since.
const VOTING_KEYS: [&str; 2] = [
    "app_state.gov.voting_params.voting_period",
    "app_state.gov.params.voting_period",
];
/// `VOTE_OPTION_YES`.
const YES: u64 = 1;

/// The module `gov`.
pub(super) struct Gov;

impl Governance for Gov {
    fn voting(&self, network: &Network) -> Ms {
        voting(network)
    }

    fn propose<'a>(&'a self, plan: &'a Plan, step: &'a str, proposal: &'a Proposal, rpc: &'a Rpc) -> Answer<'a, ()> {
        Box::pin(propose(plan, step, proposal, rpc))
    }

    fn vote<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> Answer<'a, ()> {
        Box::pin(vote(plan, step, rpc))
    }

    fn stage<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> Answer<'a, Stage> {
        Box::pin(stage(plan, step, rpc))
    }
}

fn voting(network: &Network) -> Ms {
    let given = VOTING_KEYS.iter().find_map(|key| {
        let value = network.config.get(&format!("{GENESIS}{key}"))?;
        trialnet_model::duration::parse(value.as_str()?).ok()
    });
    given.map_or(VOTING, Ms::from)
}

/// By an account that only this step has.
async fn propose(plan: &Plan, step: &str, proposal: &Proposal, rpc: &Rpc) -> Result<(), RpcError> {
    let account = Account::derive(plan.seed, step, bech32_prefix(plan));
    let upgrade = Message::default().bytes(1, &proposal.plan).number(3, proposal.height);
    let content = Message::default()
        .bytes(1, &proposal.plan)
        .bytes(2, "proposed by a rehearsal")
        .bytes(3, upgrade);
    let submit = Message::default()
        .bytes(1, any("/cosmos.upgrade.v1beta1.SoftwareUpgradeProposal", &content))
        .bytes(2, coins(DEPOSIT))
        .bytes(3, account.address());
    let message = any("/cosmos.gov.v1beta1.MsgSubmitProposal", &submit);
    let sent = in_turn(rpc, 0, |sequence| sign(plan, step, &account, sequence, &message, "")).await;
    sent.map(drop)
}

/// Those without a stake have no weight.
async fn vote(plan: &Plan, step: &str, rpc: &Rpc) -> Result<(), RpcError> {
    for node in &plan.network.nodes {
        let name = operator(&node.name);
        let account = Account::derive(plan.seed, &name, bech32_prefix(plan));
        let ballot = Message::default()
            .number(1, number(plan, step))
            .bytes(2, account.address())
            .number(3, YES);
        let message = any("/cosmos.gov.v1beta1.MsgVote", &ballot);
        // Who is in the genesis has signed that.
        in_turn(rpc, 1, |sequence| sign(plan, &name, &account, sequence, &message, "")).await?;
    }
    Ok(())
}

async fn stage(plan: &Plan, step: &str, rpc: &Rpc) -> Result<Stage, RpcError> {
    let asked = Message::default().number(1, number(plan, step));
    let path = "/cosmos.gov.v1beta1.Query/Proposal";
    let answer = rpc.query(path, asked.as_ref(), None).await?;
    Ok(stage_of(&answer))
}

/// Chains number proposals from 1, and nobody else proposes anything on this one.
fn number(plan: &Plan, step: &str) -> u64 {
    plan.proposals().take_while(|(_, id, _)| *id != step).count() as u64 + 1
}

/// The status (field 3) of the proposal (field 1) in a `QueryProposalResponse`.
fn stage_of(answer: &[u8]) -> Stage {
    let status = match field(answer, 1) {
        Some(Value::Bytes(proposal)) => field(proposal, 3),
        _ => None,
    };
    match status {
        Some(Value::Number(1)) => Stage::Lost("it waits for a larger deposit"),
        Some(Value::Number(2)) => Stage::Open,
        Some(Value::Number(3)) => Stage::Passed,
        Some(Value::Number(4)) => Stage::Lost("it was rejected"),
        Some(Value::Number(5)) => Stage::Lost("it was accepted and could not be carried out: its height was over"),
        _ => Stage::Lost("its status is unknown"),
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::ChainKind;

    use super::*;
    use crate::sample::plan;

    #[test]
    fn a_status_is_read_from_among_the_rest() {
        let of = |status| {
            let content = any("/x", &Message::default().bytes(1, "title"));
            let proposal = Message::default().number(1, 7).bytes(2, content).number(3, status);
            stage_of(Message::default().bytes(1, proposal).as_ref())
        };
        assert_eq!(of(2), Stage::Open);
        assert_eq!(of(3), Stage::Passed);
        assert!(matches!(of(4), Stage::Lost(why) if why.contains("rejected")));
        assert!(matches!(stage_of(b""), Stage::Lost(_)));
    }

    #[test]
    fn the_time_of_a_vote_is_that_of_the_genesis() {
        let mut network = plan(ChainKind::CosmosSdk, 4, 0).network;
        assert_eq!(voting(&network), VOTING);
        let key = format!("{GENESIS}{}", VOTING_KEYS[0]);
        network.config.insert(key, "15s".into());
        assert_eq!(voting(&network), Ms::secs(15));
    }
}
