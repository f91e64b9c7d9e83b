//! Validates moving a validator's key to another node. The move is planned as an upgrade of both nodes that changes
//! only their keys.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::upgrade::{Gate, KeyMove, OnFailure, Settings, Strategy, Upgrade};
use trialnet_model::{Action, Keys, Ms};

use super::jail::require_not_jailed;
use super::{MembershipTable, MoveKeyTable};
use crate::diag::Span;
use crate::raw::At;
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::select::{require_running, resolve_node};
use crate::validate::steps::timeline::Timeline;
use crate::validate::steps::upgrade::{
    DEFAULT_GATE_BLOCKS, batch, common_version, expected_version, require_persistent_data,
};

pub(super) fn validate_move_key(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    membership: &MembershipTable,
    key: &At<MoveKeyTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let from_at = key.from.as_ref()?;
    let to_at = key.to.as_ref()?;
    if let Some((other_key, at)) = membership.present.other_than(&["move", "within"]) {
        let message = format!("`{other_key}` cannot be combined with `move`, which does not change the validator set");
        let help = "use a separate step for each change";
        return out.reject(code::VALIDATORS, at, message, "conflicting key", help);
    }
    let within = ctx.timeout_or_default(timeline, &membership.within, 0, out);
    require_movable_key(ctx.net, &key.key, out)?;
    let from = resolve_node(ctx.net, from_at, out)?;
    let to = resolve_node(ctx.net, to_at, out)?;
    check_move_roles(ctx, timeline, from_at, to_at, (from, to), out)?;
    let nodes = Nodes::from([from, to]);
    require_running(ctx, timeline, &[from].into(), &from_at.at, out)?;
    require_running(ctx, timeline, &[to].into(), &to_at.at, out)?;
    require_persistent_data(ctx, out)?;
    for step in ctx.unjoined_steps() {
        if let Action::Upgrade(upgrade) = &step.action
            && upgrade
                .nodes()
                .any(|node| *node == from_at.value || *node == to_at.value)
        {
            let at = step.index + 1;
            let message =
                format!("step {at} may still be upgrading one of these nodes, which would restore its old key");
            let help = "add a `join` step for that upgrade before this step";
            let label = "conflicts with a background upgrade";
            return out.reject(code::VALIDATORS, &key.key, message, label, help);
        }
    }
    let version = common_version(ctx, timeline, &nodes, out)?;
    let expect_version = expected_version(ctx, &version, None, out)?;
    let power = std::mem::take(&mut timeline.powers[from]);
    timeline.powers[to] = power;
    // The engine starts the nodes in this order, so the key's previous owner comes first.
    let names = [ctx.net.name(from), ctx.net.name(to)];
    Some(Action::Upgrade(Upgrade {
        id: ctx.id.clone(),
        to: version.value,
        settings: Settings::default(),
        undoes: None,
        keys: Some(KeyMove {
            from: ctx.net.name(from),
            to: ctx.net.name(to),
            power,
        }),
        halt: None,
        halt_messages: Vec::new(),
        supervised: false,
        replays: None,
        proposal: None,
        strategy: Strategy::AllAtOnce,
        batches: vec![batch(&ctx.id, 0, &names)],
        pause: Ms(0),
        gate: Gate {
            blocks: DEFAULT_GATE_BLOCKS,
            within: within?,
        },
        on_failure: OnFailure::Stop,
        expect_version,
        changes: None,
        max_unavailable: None,
    }))
}

/// Rejects `validators.move` if the chain or the `keys` setting does not allow a key to move with its signing
/// state.
fn require_movable_key(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let chain = net.chain?;
    let help = "replace the validator instead: `validators = { add = [\"full-0\"], remove = [\"validator-0\"] }`";
    if chain.info().files_moved_with_key.is_none() {
        let message = format!(
            "cannot move a key on {}: its signing state cannot be separated from the node's other data, so it \
             could double-sign",
            chain.info().name
        );
        return out.reject_on_chain(span, message, help);
    }
    if net.plan.network.keys == Keys::InPlace {
        let message = "cannot move a key with `keys = \"in-place\"`: the only copy is on its node's volume";
        let help = "use `keys = \"random\"`";
        return out.reject(code::VALIDATORS, span, message, "cannot be moved", help);
    }
    Some(())
}

/// Checks that `from` is a validator and `to` is not.
fn check_move_roles(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    from_at: &At<String>,
    to_at: &At<String>,
    (from, to): (usize, usize),
    out: &mut Reporter<'_>,
) -> Option<()> {
    require_not_jailed(ctx.net, timeline, from, &from_at.at, out)?;
    require_not_jailed(ctx.net, timeline, to, &to_at.at, out)?;
    let (at, message, help) = if from == to {
        (
            to_at,
            format!("`{to_at}` already has this key"),
            "choose a different node",
        )
    } else if timeline.powers[from] == 0 {
        (
            from_at,
            format!("`{from_at}` is not a validator at this step"),
            "set `from` to the validator to replace",
        )
    } else if timeline.powers[to] > 0 {
        (
            to_at,
            format!("`{to_at}` is already a validator with its own key"),
            "choose a full node, or remove this node from the validator set first",
        )
    } else {
        return Some(());
    };
    if ctx.may_have_rejected(&["validators", "tx"]) {
        return None;
    }
    out.reject(code::VALIDATORS, &at.at, message, "invalid node for `move`", help)
}
