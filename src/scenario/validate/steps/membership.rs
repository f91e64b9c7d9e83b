//! Validates changes to the validator set: additions, removals and voting power.

pub(crate) mod jail;
mod move_key;

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::{Action, Ms};

use self::jail::{require_not_jailed, validate_jail};
use self::move_key::validate_move_key;
use super::context::StepContext;
use super::select::{Selectable, resolve_node, select, select_recipients};
use super::timeline::Timeline;
use crate::diag::Span;
use crate::raw::{At, Named, Selectors, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::needs::{reject_missing_query, require_of_network};
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;
use crate::validate::values::{DEFAULT_POWER, MAX_POWER};

tables! {
    /// Adds or removes validators or changes their voting power. Changes are applied one at a time, each after the
    /// on-chain validator set reflects the previous one.
    MembershipTable "`validators`" {
        /// Nodes to add as validators, using the keys they already have. They do not need to be started.
        add: Selectors,
        /// Voting power of each added validator. Default: 10, as for a group.
        power: u64,
        /// New voting power by node name, for example { validator-0 = 20 }.
        powers: Named<u64>,
        /// Validators to remove from the set. The nodes keep running.
        remove: Selectors,
        /// Moves a validator's key to another node. Can only be combined with `within`.
        r#move: MoveKeyTable,
        /// Waits until the chain jails these validators for downtime, which removes their voting power. Can only be
        /// combined with `within`.
        jailed: Selectors,
        /// Unjails these validators, which must be online again, and restores their voting power. Can only be combined
        /// with `within`.
        unjail: Selectors,
        /// Timeout for all validator changes of this step together. Default: `timeouts.start`.
        within: Ms,
    }

    /// Moves a validator's key: stops two nodes and swaps their consensus keys and signing state. `to` takes over as
    /// the validator, and `from` continues as a full node.
    MoveKeyTable "`move`" {
        /// The validator that currently has the key.
        from: String = required,
        /// The node that receives the key. It must be started and must not be a validator.
        to: String = required,
    }
}

register_step! {
    /// Adds or removes validators or changes their voting power, then waits until the on-chain validator set
    /// reflects the change.
    "validators": MembershipTable => validate_membership,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
validators = { powers = { validator-0 = 12 } }
"#),
        ("move", r#"
[network]
chain = "cometbft"
validators = 4
groups.full = { count = 1 }

[[steps]]
validators.move = { from = "validator-0", to = "full-0" }
"#),
    ],
}

/// A requested change to one node's voting power.
struct RequestedChange {
    node: usize,
    power: u64,
    /// The byte range of the scenario file that requests the change.
    at: Span,
    /// The key of the `validators` step that requests the change: `add`, `powers` or `remove`.
    key: &'static str,
}

fn validate_membership(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    membership: &At<MembershipTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let add = &membership.add;
    let power = &membership.power;
    let unjail = &membership.unjail;
    let help = "remove this step";
    require_of_network(ctx.net, need::KEYS, "`validators`", &ctx.key, out)?;
    if let Some(key) = &membership.r#move {
        return validate_move_key(ctx, timeline, &membership.value, key, out);
    }
    if let Some(nodes) = membership.jailed.as_ref().or(unjail.as_ref()) {
        return validate_jail(ctx, timeline, &membership.value, nodes, unjail.is_some(), out);
    }
    let chain = ctx.net.chain?;
    if ctx.plan.network.definition.is_some() {
        if !ctx.plan.network.has_set_validator() {
            reject_missing_query("set_validator", &ctx.key, out)?;
        }
    } else if chain.capabilities().membership.is_none() {
        let message = format!("validator set changes are not supported on {}", chain.info().name);
        return out.reject_on_chain(&ctx.key, message, help);
    }
    if !membership
        .present
        .has_any(&["add", "powers", "remove", "move", "jailed", "unjail"])
    {
        if ctx.has_parse_error {
            return None;
        }
        let help = "set `add`, `remove`, or `powers = { validator-0 = 20 }`";
        let message = "this step does not change any validator";
        return out.reject(code::VALIDATORS, &ctx.key, message, "no validators listed", help);
    }
    let within = ctx.timeout_or_default(timeline, &membership.within, 0, out);
    let equal_weights = ctx.plan.network.has_equal_votes();
    let added_power = match power {
        Some(at) if add.is_none() => {
            let message = "`power` requires `add`";
            let help = "use `powers = { validator-0 = 20 }`";
            return out.reject(code::VALIDATORS, &at.key, message, "no effect", help);
        }
        Some(_) => out.number_in_range(power.as_ref(), "power", 1, MAX_POWER)?,
        None if equal_weights => 1,
        None => DEFAULT_POWER,
    };
    let requested = requested_changes(ctx, timeline, &membership.value, added_power, equal_weights, out)?;
    let through = select_recipients(ctx, timeline, None, &ctx.key, out)?;
    let mut changes: Vec<PowerChange> = Vec::new();
    for request in &requested {
        let validator = ctx.net.name(request.node);
        if changes.iter().any(|change| change.validator == validator) {
            let message = format!("`{validator}` appears twice in this step");
            let help = "list each node once, or use two steps";
            return out.reject(code::VALIDATORS, &request.at, message, "duplicate node", help);
        }
        check_power_change(ctx, timeline, request, &validator, out)?;
        timeline.powers[request.node] = request.power;
        changes.push(PowerChange {
            validator,
            power: request.power,
        });
    }
    Some(Action::Membership(Membership {
        id: ctx.id.clone(),
        by: ChangeMethod::Request,
        changes,
        through: ctx.net.names(&through),
        within: within?,
    }))
}

/// Collects the changes that a `validators` step requests. Additions come first, so that a quorum remains after the
/// removals.
fn requested_changes(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    membership: &MembershipTable,
    added_power: u64,
    equal_weights: bool,
    out: &mut Reporter<'_>,
) -> Option<Vec<RequestedChange>> {
    let mut requested = Vec::new();
    let mut request = |key, nodes: Nodes, power, at: &Span| {
        requested.extend(nodes.into_iter().map(|node| RequestedChange {
            node,
            power,
            at: at.clone(),
            key,
        }));
    };
    if let Some(add) = &membership.add {
        let at = membership.power.as_ref().map_or(&add.at, |power| &power.at);
        require_unit_power(ctx.net, added_power, equal_weights, at, out)?;
        request(
            "add",
            select(ctx, timeline, add, Selectable::NODES, out)?,
            added_power,
            &add.at,
        );
    }
    for (name, given) in membership.powers.iter().flat_map(|powers| &powers.value.0) {
        let node = resolve_node(ctx.net, name, out)?;
        let power = out.number_in_range(given, &name.value, 0, MAX_POWER)?;
        require_unit_power(ctx.net, power, equal_weights, &given.at, out)?;
        request("powers", [node].into(), power, &given.at);
    }
    if let Some(remove) = &membership.remove {
        request(
            "remove",
            select(ctx, timeline, remove, Selectable::NODES, out)?,
            0,
            &remove.at,
        );
    }
    Some(requested)
}

/// Rejects a power above 1 on chains where all validators have equal weight.
fn require_unit_power(
    net: &CheckedNetwork,
    power: u64,
    equal_weights: bool,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    if !equal_weights || power <= 1 {
        return Some(());
    }
    let name = net.plan.network.chain_name();
    let message = format!("every validator has voting power 1 on {name}");
    let help = "use `add` and `remove` without a power";
    out.reject(code::POWER, span, message, "weighted voting is not supported", help)
}

/// Reports a voting power change that has no effect or would halt the chain.
fn check_power_change(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    request: &RequestedChange,
    name: &str,
    out: &mut Reporter<'_>,
) -> Option<()> {
    require_not_jailed(ctx.net, timeline, request.node, &request.at, out)?;
    let before = timeline.powers[request.node];
    let others = timeline.powers.iter().sum::<u64>() - before;
    let (message, label, help) = match (before, request.power) {
        (0, 0) => (
            format!("`{name}` is not a validator at this step, and removing an unknown validator halts every node"),
            "would break the chain",
            "add the node as a validator first, or do not remove it",
        ),
        (_, 0) if others == 0 => (
            format!("cannot remove `{name}`: it is the last validator"),
            "would break the chain",
            "add another validator first",
        ),
        (1.., 1..) if request.key == "add" => (
            format!("`{name}` is already a validator, with voting power {before}"),
            "nothing to add",
            "remove it from `add`; to change its voting power, use `powers`",
        ),
        (before, power) if before == power => (
            format!("`{name}` already has voting power {power}"),
            "no effect",
            "remove this entry, or set a different power",
        ),
        _ => return Some(()),
    };
    if ctx.may_have_rejected(&["validators", "unjail", "tx"]) {
        return None;
    }
    out.reject(code::VALIDATORS, &request.at, message, label, help)
}
