//! Submits, votes on and tracks proposals: upgrade plans, and any other messages.
//!
//! An upgrade can change the version of the `gov` module, and a genesis can have any deposit and earlier proposals. The
//! version, the deposit and the proposal's ID are therefore read from the running chain.

use std::time::{Duration, SystemTime};

use prost::Message;
use trialnet_chain::{Governance, ProposalContent, ProposalStatus};
use trialnet_model::plan::governance::Vote;
use trialnet_model::plan::upgrade::Proposal;
use trialnet_model::record::release::ModuleSettings;
use trialnet_model::{Ms, Network, Plan, Step};
use trialnet_rpc::{CometClient, Rpc, RpcError, RpcFuture};

use super::config::GOV_VERSION;
use super::genesis::{EXPEDITED_VOTING_PERIOD, VOTING_PERIOD};
use super::messages::{parse_printed_body, sign_with_estimate};
use super::proto::{self, Any, any};
use super::tx::{self, Account, module_address};
use super::{GENESIS, account, has_stake, operator, params, send_with_sequence, sign};

/// The two versions of the `gov` module's messages and queries, as they appear in type URLs.
const V1: &str = "v1";
const V1BETA1: &str = "v1beta1";
/// The description of every proposal.
const SUMMARY: &str = "proposed by trialnet";

/// Proposals through the SDK's `gov` module.
pub(super) struct Gov;

impl Governance for Gov {
    fn voting_period(&self, network: &Network, expedited: bool) -> Ms {
        if expedited {
            return configured_period(network, "params.expedited_voting_period").unwrap_or(EXPEDITED_VOTING_PERIOD);
        }
        // `params` replaced `voting_params` in SDK 0.47.
        configured_period(network, "params.voting_period")
            .or_else(|| configured_period(network, "voting_params.voting_period"))
            .unwrap_or(VOTING_PERIOD)
    }

    /// Submits the proposal with the chain's minimum deposit, from an account that only the step `step` uses.
    fn propose<'a>(
        &'a self,
        plan: &'a Plan,
        step: &'a str,
        proposal: &'a Proposal,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, String> {
        Box::pin(async move {
            let (version, params) = query_params(plan, step, rpc).await?;
            let proposer = account(plan, step);
            let submission = Submission {
                version,
                title: &proposal.plan,
                messages: vec![build_upgrade(version, &proposer, proposal)],
                expedited: proposal.expedited,
            };
            submit(plan, step, &submission.build(params, &proposer)?, rpc).await
        })
    }

    fn propose_content<'a>(
        &'a self,
        plan: &'a Plan,
        step: &'a str,
        content: ProposalContent<'a>,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, String> {
        Box::pin(async move {
            let proposer = account(plan, step);
            let mut messages = Vec::new();
            if let Some(printed) = content.printed {
                messages = decode::<proto::TxBody>(&parse_printed_body(printed)?)?.messages;
            }
            if let Some(changes) = content.params {
                let authority = module_address(&proposer.address(), "gov");
                messages.extend(params::build_updates(changes, &authority, rpc).await?);
            }
            let submission = Submission {
                version: V1,
                title: step,
                messages,
                expedited: content.expedited,
            };
            let (_, params) = query_params(plan, step, rpc).await?;
            submit(plan, step, &submission.build(params, &proposer)?, rpc).await
        })
    }

    fn proposal_id<'a>(&'a self, hash: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, u64> {
        Box::pin(async move { parse_proposal_id(&CometClient::new(rpc.connection()).tx_data(hash).await?) })
    }

    fn vote<'a>(&'a self, plan: &'a Plan, step: &'a str, id: u64, rpc: &'a Rpc) -> RpcFuture<'a, Vec<String>> {
        Box::pin(async move {
            let (version, _) = query_params(plan, step, rpc).await?;
            let plan = &*super::fee::with_market_price(plan, rpc).await?;
            let mut hashes = Vec::new();
            for (name, option) in list_votes(plan, step) {
                let account = account(plan, &name);
                let message = build_vote(version, &account, id, option);
                // Genesis validators have used sequence 0 for their genesis transaction.
                let hash =
                    send_with_sequence(rpc, 1, |sequence| sign(plan, &name, &account, sequence, &message, "")).await?;
                hashes.push(hash);
            }
            Ok(hashes)
        })
    }

    fn proposal_status<'a>(&'a self, id: u64, rpc: &'a Rpc) -> RpcFuture<'a, ProposalStatus> {
        Box::pin(async move {
            let response = query(rpc, "Proposal", &proto::QueryProposalRequest { proposal_id: id }).await?;
            parse_status(&response)
        })
    }

    fn voting_end<'a>(&'a self, id: u64, rpc: &'a Rpc) -> RpcFuture<'a, SystemTime> {
        Box::pin(async move {
            let response = query(rpc, "Proposal", &proto::QueryProposalRequest { proposal_id: id }).await?;
            let end = decode::<proto::QueryProposalResponse>(&response)?.proposal.voting_end;
            let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(end.seconds));
            time.ok_or_else(|| RpcError::invalid_response("the proposal has no end of its voting period"))
        })
    }

    fn module_settings<'a>(&'a self, rpc: &'a Rpc) -> RpcFuture<'a, ModuleSettings> {
        Box::pin(params::read_settings(rpc))
    }
}

/// Sends `message` from the account that only the step `step` uses, and returns the transaction's hash.
async fn submit(plan: &Plan, step: &str, message: &Any, rpc: &Rpc) -> Result<String, RpcError> {
    let signed = sign_with_estimate(plan, step, &tx::body(message, ""), rpc).await?;
    rpc.send_tx(&signed).await
}

/// Returns the duration that the scenario sets at `path` in the genesis of the `gov` module.
fn configured_period(network: &Network, path: &str) -> Option<Ms> {
    let value = network.config.get(&format!("{GENESIS}app_state.gov.{path}"))?;
    trialnet_model::duration::parse(value.as_str()?).ok().map(Ms::from)
}

/// Sends a query to the `gov` module: as v1, or as v1beta1 if the node does not have that.
async fn query(rpc: &Rpc, method: &str, request: &impl Message) -> Result<Vec<u8>, RpcError> {
    let client = CometClient::new(rpc.connection());
    let request = request.encode_to_vec();
    let path = format!("/cosmos.gov.{V1}.Query/{method}");
    match client.query(&path, &request, None).await {
        Err(error) if super::query::is_unknown_method(&error) => {
            let path = format!("/cosmos.gov.{V1BETA1}.Query/{method}");
            client.query(&path, &request, None).await
        }
        response => response,
    }
}

/// Returns the version of the messages to send for the step `step`, and the `gov` module's parameters.
async fn query_params(
    plan: &Plan,
    step: &str,
    rpc: &Rpc,
) -> Result<(&'static str, proto::QueryGovParamsResponse), RpcError> {
    let params_type = "deposit".to_owned();
    let response = query(rpc, "Params", &proto::QueryGovParamsRequest { params_type }).await?;
    let response: proto::QueryGovParamsResponse = decode(&response)?;
    // `gov_version` describes the version that the network starts with.
    let mut earlier = plan.upgrades().filter(|(at, _)| at.index < step_index(plan, step));
    let is_initial = plan.saved_plan().is_none() && earlier.all(|(_, upgrade)| upgrade.to == plan.network.version);
    let is_v1 = match plan.network.config.get(GOV_VERSION) {
        Some(version) if is_initial => version == V1,
        // `params` exists since SDK 0.47, the last version that accepts an upgrade in a v1beta1 proposal.
        _ => response.params.is_some(),
    };
    Ok((if is_v1 { V1 } else { V1BETA1 }, response))
}

/// Returns the step with the ID `step`, which submits a proposal.
fn find_step<'a>(plan: &'a Plan, step: &str) -> Option<&'a Step> {
    plan.proposers().find(|(_, id)| *id == step).map(|(found, _)| found)
}

fn step_index(plan: &Plan, step: &str) -> usize {
    find_step(plan, step).map_or(plan.steps.len(), |found| found.index)
}

/// Returns the name of each account that votes on the proposal of the step `step`, with its `VoteOption`.
fn list_votes(plan: &Plan, step: &str) -> Vec<(String, i32)> {
    let mut votes = Vec::new();
    for node in &plan.network.nodes {
        let option = match find_step(plan, step).map_or(Vote::Yes, |found| found.vote_of(&node.name)) {
            Vote::Yes => 1,
            Vote::Abstain => 2,
            Vote::No => 3,
            Vote::Veto => 4,
            Vote::None => continue,
        };
        if has_stake(plan, &node.name, step_index(plan, step)) {
            votes.push((operator(&node.name), option));
        }
    }
    votes
}

/// Builds the content of a proposal that schedules an upgrade, for a `gov` module of this `version`.
fn build_upgrade(version: &str, proposer: &Account, proposal: &Proposal) -> Any {
    let plan = proto::Plan {
        name: proposal.plan.clone(),
        height: proposal.height,
        info: proposal.info.clone(),
    };
    if version == V1 {
        let authority = module_address(&proposer.address(), "gov");
        let upgrade = proto::MsgSoftwareUpgrade { authority, plan };
        return any("/cosmos.upgrade.v1beta1.MsgSoftwareUpgrade", &upgrade);
    }
    let upgrade = proto::SoftwareUpgradeProposal {
        title: proposal.plan.clone(),
        description: SUMMARY.to_owned(),
        plan,
    };
    any("/cosmos.upgrade.v1beta1.SoftwareUpgradeProposal", &upgrade)
}

/// A proposal for a `gov` module of this `version`.
struct Submission<'a> {
    version: &'a str,
    title: &'a str,
    messages: Vec<Any>,
    expedited: bool,
}

impl Submission<'_> {
    /// Builds the message that submits the proposal, with the minimum deposit of these parameters.
    fn build(
        self,
        proto::QueryGovParamsResponse { deposit_params, params }: proto::QueryGovParamsResponse,
        proposer: &Account,
    ) -> Result<Any, RpcError> {
        let mut submit = proto::MsgSubmitProposal {
            messages: self.messages,
            initial_deposit: deposit_params.min_deposit,
            proposer: proposer.address(),
            expedited: self.expedited,
            ..Default::default()
        };
        // SDK 0.46 rejects these fields, and later versions require them.
        if self.version == V1 && params.is_some() {
            self.title.clone_into(&mut submit.title);
            SUMMARY.clone_into(&mut submit.summary);
        }
        if self.expedited {
            submit.initial_deposit = params.unwrap_or_default().expedited_min_deposit;
            if self.version != V1 || submit.initial_deposit.is_empty() {
                let reason = "expedited proposals need gov v1 and SDK 0.50 or later; remove `expedited`";
                return Err(RpcError::invalid_response(reason));
            }
        }
        Ok(any(&format!("/cosmos.gov.{}.MsgSubmitProposal", self.version), &submit))
    }
}

/// Builds the message that casts the `VoteOption` `option` on a proposal.
fn build_vote(version: &str, voter: &Account, proposal_id: u64, option: i32) -> Any {
    let vote = proto::MsgVote {
        proposal_id,
        voter: voter.address(),
        option,
    };
    any(&format!("/cosmos.gov.{version}.MsgVote"), &vote)
}

/// Parses the ID of a proposal from the result data of the transaction that submitted it.
fn parse_proposal_id(result: &[u8]) -> Result<u64, RpcError> {
    let proto::TxMsgData { data, msg_responses } = decode(result)?;
    let response = msg_responses.first().or(data.first());
    let response = response.ok_or_else(|| RpcError::invalid_response("the transaction's result has no proposal ID"))?;
    Ok(decode::<proto::MsgSubmitProposalResponse>(&response.value)?.proposal_id)
}

/// Parses the status of the proposal in a `QueryProposalResponse`.
fn parse_status(response: &[u8]) -> Result<ProposalStatus, RpcError> {
    let proto::Proposal {
        status, failed_reason, ..
    } = decode::<proto::QueryProposalResponse>(response)?.proposal;
    let outcome = match status {
        1 => "the proposal needs a larger deposit",
        2 => return Ok(ProposalStatus::Open),
        3 => return Ok(ProposalStatus::Passed),
        4 => "the proposal was rejected",
        // Before SDK 0.50, the chain does not store the reason.
        5 => "the vote passed, but the chain could not execute the proposal",
        _ => "the proposal has an unknown status",
    };
    let separator = if failed_reason.is_empty() { "" } else { ": " };
    Ok(ProposalStatus::Failed(format!("{outcome}{separator}{failed_reason}")))
}

fn decode<T: Message + Default>(response: &[u8]) -> Result<T, RpcError> {
    T::decode(response)
        .map_err(|error| RpcError::invalid_response(format!("the gov module sent an invalid response: {error}")))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use trialnet_samples::plan;

    use super::*;
    use crate::cosmos::tx::tests::account;

    fn deposit(amount: &str) -> Vec<proto::Coin> {
        let (denom, amount) = ("uatom".to_owned(), amount.to_owned());
        vec![proto::Coin { denom, amount }]
    }

    /// Builds and decodes a submission for a chain that runs the SDK version `0.minor`.
    fn submit(version: &str, minor: u8, expedited: bool) -> Result<(String, proto::MsgSubmitProposal), RpcError> {
        let params = proto::GovParams {
            min_deposit: deposit("7"),
            expedited_min_deposit: if minor >= 50 { deposit("35") } else { Vec::new() },
        };
        let response = proto::QueryGovParamsResponse {
            params: (minor >= 47).then(|| params.clone()),
            deposit_params: params,
        };
        let proposal = Proposal {
            plan: "v2".to_owned(),
            height: 300,
            expedited,
            ..Proposal::default()
        };
        let submission = Submission {
            version,
            title: &proposal.plan,
            messages: vec![build_upgrade(version, &account(), &proposal)],
            expedited,
        };
        let message = submission.build(response, &account())?;
        Ok((message.type_url, decode(&message.value)?))
    }

    #[test]
    fn a_submission_has_only_the_fields_that_the_chain_knows() {
        for (version, minor, content, title) in [
            (V1BETA1, 45, "SoftwareUpgradeProposal", ""),
            (V1, 46, "MsgSoftwareUpgrade", ""),
            (V1BETA1, 47, "SoftwareUpgradeProposal", ""),
            (V1, 53, "MsgSoftwareUpgrade", "v2"),
        ] {
            let (type_url, message) = submit(version, minor, false).unwrap();
            assert_eq!(type_url, format!("/cosmos.gov.{version}.MsgSubmitProposal"));
            assert_eq!(
                message.messages[0].type_url,
                format!("/cosmos.upgrade.v1beta1.{content}")
            );
            assert_eq!(
                (message.title.as_str(), message.summary.is_empty()),
                (title, title.is_empty())
            );
            assert_eq!((message.initial_deposit, message.expedited), (deposit("7"), false));
        }
    }

    #[test]
    fn an_expedited_proposal_has_its_own_deposit() {
        let (_, message) = submit(V1, 50, true).unwrap();
        assert_eq!((message.initial_deposit, message.expedited), (deposit("35"), true));
        for (version, minor) in [(V1, 47), (V1BETA1, 45), (V1BETA1, 50)] {
            let error = submit(version, minor, true).unwrap_err();
            assert!(error.to_string().contains("SDK 0.50"), "{error}");
        }
    }

    #[test]
    fn the_authority_is_the_account_of_the_gov_module() {
        assert_eq!(
            module_address("wasm1qqqq", "gov"),
            "wasm10d07y265gmmuvt4z0w9aw880jnsr700js7zslc"
        );
    }

    #[test]
    fn parses_the_proposal_id_in_both_formats() {
        // A response of type `/x` with the ID 7, in field 1 or 2.
        for tag in [b"\x0a", b"\x12"] {
            let result = [tag.as_slice(), b"\x08\x0a\x02/x\x12\x02\x08\x07"].concat();
            assert_eq!(parse_proposal_id(&result), Ok(7));
        }
        assert!(parse_proposal_id(b"").is_err());
    }

    #[test]
    fn parses_the_status_with_its_reason() {
        let of = |status, reason: &str| {
            let failed_reason = reason.to_owned();
            let proposal = proto::Proposal {
                status,
                failed_reason,
                ..Default::default()
            };
            parse_status(&proto::QueryProposalResponse { proposal }.encode_to_vec()).unwrap()
        };
        assert_eq!(of(2, ""), ProposalStatus::Open);
        assert_eq!(of(3, ""), ProposalStatus::Passed);
        assert_eq!(
            of(4, ""),
            ProposalStatus::Failed("the proposal was rejected".to_owned())
        );
        assert_matches!(of(5, "too late"), ProposalStatus::Failed(reason) if reason.ends_with("proposal: too late"));
    }

    #[test]
    fn operators_with_a_stake_vote_as_the_step_says() {
        let mut plan = plan("cosmos-sdk", 3, 1);
        let all_yes = ["validator-0", "validator-1", "validator-2"].map(|node| (operator(node), 1));
        assert_eq!(list_votes(&plan, "v2"), all_yes);
        let votes = [
            ("validator-0", Vote::None),
            ("validator-2", Vote::Veto),
            ("full-0", Vote::No),
        ];
        let propose = trialnet_model::plan::governance::Propose {
            id: "p".into(),
            votes: votes.map(|(node, vote)| (node.into(), vote)).into(),
            ..Default::default()
        };
        plan.steps = vec![Step::new(0, trialnet_model::Action::Propose(propose))];
        assert_eq!(
            list_votes(&plan, "p"),
            [(operator("validator-1"), 1), (operator("validator-2"), 4)]
        );
    }

    #[test]
    fn voting_period_follows_the_genesis() {
        let mut network = plan("cosmos-sdk", 4, 0).network;
        let periods = |network: &Network| [false, true].map(|expedited| Gov.voting_period(network, expedited));
        assert_eq!(periods(&network), [VOTING_PERIOD, EXPEDITED_VOTING_PERIOD]);
        for (path, period) in [
            ("voting_params.voting_period", "15s"),
            ("params.expedited_voting_period", "8s"),
        ] {
            network
                .config
                .insert(format!("{GENESIS}app_state.gov.{path}"), period.into());
        }
        assert_eq!(periods(&network), [Ms::secs(15), Ms::secs(8)]);
    }
}
