//! Validates jailing for downtime, and unjailing.

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::{Action, Ms};

use super::MembershipTable;
use crate::diag::Span;
use crate::fault_type::FaultType;
use crate::raw::{At, Selectors, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::select::{Selectable, require_up, select, select_recipients};
use crate::validate::steps::timeline::Timeline;

tables! {
    /// Unjails validators, which must be online again, and waits until they have their voting power.
    UnjailTable "`unjail`" = "nodes" {
        /// The validators. An earlier `validators = { jailed = … }` must have waited until the chain jailed them.
        nodes: Selectors = required,
        /// Timeout for all of them together. Default: `timeouts.start`.
        within: Ms,
    }
}

register_step! {
    /// Unjails validators. The same as `validators = { unjail = … }`.
    "unjail": UnjailTable => validate_unjail,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: Some(need::KEYS),
    },
    &[
        ("", r#"
[network]
chain = "cosmos-sdk"
validators = 4
genesis.set."app_state.slashing.params.signed_blocks_window" = "10"

[[steps]]
stop = "validator-3"

[[steps]]
validators = { jailed = "validator-3" }

[[steps]]
heal = "all"

[[steps]]
expect.recovery = {}

[[steps]]
unjail = "validator-3"
"#),
    ],
}

fn validate_unjail(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    unjail: &At<UnjailTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let membership = MembershipTable {
        within: unjail.within.clone(),
        ..MembershipTable::default()
    };
    validate_jail(ctx, timeline, &membership, unjail.nodes.as_ref()?, true, out)
}

/// Validates the `jailed` or the `unjail` key of a `validators` step.
pub(super) fn validate_jail(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    membership: &MembershipTable,
    selectors: &At<Selectors>,
    unjail: bool,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let keyword = if unjail { "unjail" } else { "jailed" };
    if let Some((other, at)) = membership.present.other_than(&[keyword, "within"]) {
        let message = format!("`{keyword}` cannot be combined with `{other}`, only with `within`");
        let help = "use a separate step for each change";
        return out.reject(code::VALIDATORS, at, message, "conflicting key", help);
    }
    let jailing = ctx.net.chain?.capabilities().jailing;
    if !jailing.is_some_and(|jailing| jailing.has_fast_jailing(&ctx.plan.network)) {
        let message = "this chain does not jail offline validators, or takes too long to do so for a test";
        let help = out.key_hint(ctx.net.chain, "validators.jailed");
        let label = "jailing is not available";
        return out.reject(code::UNSUPPORTED, &selectors.key, message, label, help);
    }
    let within = ctx.timeout_or_default(timeline, &membership.within, 0, out);
    let nodes = select(ctx, timeline, selectors, Selectable::NODES, out)?;
    let mut changes = Vec::new();
    for node in nodes {
        let power = if unjail {
            unjail_node(ctx, timeline, node, selectors, out)?
        } else {
            jail_node(ctx, timeline, node, selectors, out)?
        };
        timeline.powers[node] = power;
        changes.push(PowerChange {
            validator: ctx.net.name(node),
            power,
        });
    }
    let through = select_recipients(ctx, timeline, None, &ctx.key, out)?;
    Some(Action::Membership(Membership {
        id: ctx.id.clone(),
        by: if unjail {
            ChangeMethod::Unjail
        } else {
            ChangeMethod::Jail
        },
        changes,
        through: ctx.net.names(&through),
        within: within?,
    }))
}

/// Records a validator as jailed and returns its new voting power, which is 0. Rejects the step unless a fault
/// keeps the validator offline, because the chain only jails validators that miss blocks.
fn jail_node(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    node: usize,
    selectors: &At<Selectors>,
    out: &mut Reporter<'_>,
) -> Option<u64> {
    let name = ctx.net.name(node);
    let power = timeline.powers[node];
    let (message, label, help) = if power == 0 {
        (
            format!("`{name}` is not a validator at this step"),
            "has no voting power",
            "remove the node from `jailed`",
        )
    } else if !timeline.is_impaired_until_healed(node) {
        (
            format!("`{name}` may never be jailed, because it may still be signing blocks"),
            "no fault keeps it offline",
            "add a fault that takes it offline, such as a `stop` without a duration, before this step",
        )
    } else {
        timeline.jailed.insert(node, power);
        return Some(0);
    };
    // A rejected step may have been meant to give the node voting power, or to take it offline.
    let faults = FaultType::all().map(|kind| kind.keyword);
    if ctx.may_have_rejected(&faults.chain(["validators", "tx"]).collect::<Vec<_>>()) {
        return None;
    }
    out.reject(code::VALIDATORS, &selectors.at, message, label, help)
}

/// Records a validator as unjailed and returns the power that its slash has left. It must be online, or it would be
/// jailed again.
fn unjail_node(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    node: usize,
    selectors: &At<Selectors>,
    out: &mut Reporter<'_>,
) -> Option<u64> {
    require_up(ctx.net, timeline, &[node].into(), &selectors.at, true, out)?;
    let name = ctx.net.name(node);
    if !timeline.jailed.contains_key(&node) {
        if ctx.may_have_rejected(&["validators"]) {
            return None;
        }
        let message = format!("`{name}` is not jailed at this step");
        let help = "wait for it to be jailed first: `validators = { jailed = [\"…\"] }`";
        return out.reject(code::VALIDATORS, &selectors.at, message, "not jailed", help);
    }
    if timeline.is_impaired_until_healed(node) {
        let message = format!("`{name}` still cannot sign, so it would be jailed again");
        let help = "heal the fault that keeps it offline before this step";
        return out.reject(code::VALIDATORS, &selectors.at, message, "still offline", help);
    }
    timeline.jailed.remove(&node);
    let power = ctx.net.chain?.capabilities().jailing?.power_after_jail(ctx.plan, &name);
    if power == 0 {
        let message = format!("the slash leaves `{name}` less than one unit of voting power");
        return out.reject(
            code::VALIDATORS,
            &selectors.at,
            message,
            "cannot rejoin",
            "give the validator more `power`",
        );
    }
    Some(power)
}

/// Reports a problem if the validator is jailed, because a power change would have no effect.
pub(crate) fn require_not_jailed(
    net: &CheckedNetwork,
    timeline: &Timeline,
    node: usize,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    if !timeline.jailed.contains_key(&node) {
        return Some(());
    }
    let name = net.name(node);
    let message = format!("`{name}` is jailed at this step, so it has no voting power regardless of its stake");
    let help = format!("unjail it first: `validators = {{ unjail = [\"{name}\"] }}`");
    out.reject(code::VALIDATORS, span, message, "still jailed", help)
}
