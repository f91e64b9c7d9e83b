//! Validates `propose` steps.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::governance::{Propose, Vote};
use trialnet_model::{Action, NodeName};

use super::context::StepContext;
use super::messages::validate_messages;
use super::select::select_recipients;
use super::timeline::Timeline;
use super::tx::{require_transactions, validate_fails};
use crate::raw::{At, Named, OptionalKey as _, keywords, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::needs::require_governance;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

tables! {
    /// A governance proposal with `params`, `message` or both. Later templates read `steps.ID.proposal_id`.
    ProposeTable "`propose`" {
        /// The parameters to change, by module, such as { staking.max_validators = 150 }. The others keep their values.
        /// Strings are templates.
        params: serde_json::Value,
        /// The messages to execute, in the form of `tx.message`. Their authority may be omitted.
        message: serde_json::Value,
        /// The votes by node or group name, such as { validator-0 = "no" }. Default: "yes".
        votes: Named<Vote>,
        /// Whether the proposal is expedited. Requires Cosmos SDK 0.50 or later. Default: false.
        expedited: bool,
        /// Expects the proposal not to take effect, for a reason that contains this text: "rejected" for a lost vote,
        /// or a part of the chain's error.
        fails: String,
    }
}

keywords!(impl Vote);

register_step! {
    /// Cosmos SDK: submits a governance proposal, votes with the validators, and waits until it has been executed.
    "propose": ProposeTable => validate_propose,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[network]
chain = "cosmos-sdk"
validators = 4

[[steps]]
propose.params.staking.max_validators = 150
"#),
    ],
}

fn validate_propose(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    raw: &At<ProposeTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let governance = require_governance(ctx.net, &ctx.key, "this step", "this chain has no governance", out)?;
    require_transactions(ctx.net, &ctx.key, out)?;
    if !raw.present.has_any(&["params", "message"]) && !ctx.has_parse_error {
        let message = "`propose` requires `params` or `message`";
        let help = out.key_hint(ctx.net.chain, "propose.params");
        return out.reject(code::MISSING_KEY, &ctx.key, message, "proposes nothing", help);
    }
    let params = raw.params.as_ref().map(|params| validate_params(ctx, params, out));
    let message = raw.message.as_ref().map(|message| validate_messages(ctx, message, out));
    let fails = raw.fails.as_ref().map(|fails| validate_fails(fails, out));
    let votes = raw.votes.as_ref().map(|votes| validate_votes(ctx, votes, out));
    let node = *select_recipients(ctx, timeline, None, &ctx.key, out)?.first()?;
    if params == Some(None) || message == Some(None) || fails == Some(None) || votes == Some(None) {
        return None;
    }
    let expedited = raw.expedited.value().unwrap_or(false);
    Some(Action::Propose(Propose {
        id: ctx.id.clone(),
        message: message.flatten(),
        params: params.flatten(),
        votes: votes.flatten().unwrap_or_default(),
        expedited,
        fails: fails.flatten(),
        voting: governance.voting_period(&ctx.plan.network, expedited),
        node: ctx.net.name(node),
    }))
}

/// Checks that `params` has a table for each module. Only the running chain knows their names.
fn validate_params(ctx: &StepContext<'_>, params: &At<Value>, out: &mut Reporter<'_>) -> Option<Value> {
    if !has_entries(params) || !params.as_object()?.values().all(has_entries) {
        let message = "`params` must name a module, and the parameters of it to change";
        let help = out.key_hint(ctx.net.chain, "propose.params");
        return out.reject(code::WRONG_TYPE, &params.at, message, "not `MODULE.NAME = VALUE`", help);
    }
    check_template(&params.at, ctx.step_variables(None)?.render_json(params), out)?;
    Some(params.value.clone())
}

fn has_entries(value: &Value) -> bool {
    value.as_object().is_some_and(|table| !table.is_empty())
}

/// Returns the vote of each node that `votes` names. A node's own entry overrides that of its group.
fn validate_votes(
    ctx: &StepContext<'_>,
    votes: &Named<Vote>,
    out: &mut Reporter<'_>,
) -> Option<BTreeMap<NodeName, Vote>> {
    let nodes = &ctx.plan.network.nodes;
    let mut cast = BTreeMap::new();
    for (name, vote) in &votes.0 {
        let known = nodes.iter().flat_map(|node| [node.name.as_str(), node.group.as_str()]);
        out.find_name(code::UNKNOWN_VALUE, "node or group", name, known)?;
        for node in nodes {
            if node.name == name.value {
                cast.insert(node.name.clone(), vote.value);
            } else if node.group == name.value {
                cast.entry(node.name.clone()).or_insert(vote.value);
            }
        }
    }
    Some(cast)
}
