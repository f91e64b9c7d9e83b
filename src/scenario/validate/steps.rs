//! Validates the steps in order: their common keys, and the references between them.
//!
//! Each action that is not a fault has a module below, which registers it with `register_step!`.

mod api_outage;
pub(crate) mod context;
mod data;
mod declared_failure;
pub(crate) mod expect;
pub(crate) mod fault;
pub(crate) mod generated;
pub(crate) mod heal;
mod join;
pub(crate) mod keys;
pub(crate) mod kube_service;
mod latency;
pub(crate) mod load;
mod membership;
mod messages;
mod mining;
pub(crate) mod network_choice;
pub(crate) mod objects;
mod propose;
pub(crate) mod references;
mod repeat;
mod run;
mod scale;
pub(crate) mod select;
pub(crate) mod timeline;
mod transfer;
mod trigger;
pub(crate) mod tx;
pub(crate) mod upgrade;
mod wait;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, StartCondition, Step, StepId, Window};

use self::context::{CheckedSteps, StepContext};
use self::declared_failure::validate_fails_with;
use self::fault::{require_schedulable, validate_fault};
use self::keys::action_key;
use self::latency::validate_latency;
use self::load::{plan_steady_load, validate_steady_load};
use self::network_choice::{find_owner, plan_remote_step};
use self::references::{RefKind, collect_ids, resolve_ref};
use self::timeline::Timeline;
use super::chaos::validate_chaos;
use super::differing::{closing_steps, history_steps, read_step};
use super::needs::{require_of_network, require_of_nodes};
use super::network::step_prerequisites::{prepare_for_step, prepare_for_upgrades};
use super::phase_results::{CheckedNetwork, CheckedSettings};
use super::reporter::Reporter;
use crate::fault_type::FaultType;
use crate::quorum_analysis::read_allowed_codes;
use crate::raw::{self, At, OptionalKey as _};
use crate::step_type::{OnFailure, PlannedAction, StepTraits, StepType};

/// The steps phase: validates each step against the ones before it, the top-level `[load]`, and the latency of the
/// network. Also returns the state of the nodes after the last step.
pub(super) fn validate_steps<'a>(
    net: &CheckedNetwork,
    settings: &'a CheckedSettings,
    raw: &raw::Scenario,
    out: &mut Reporter<'_>,
) -> (CheckedSteps<'a>, Timeline) {
    let mut steps = CheckedSteps::new(net, settings);
    steps.net.plan.network.latency = raw
        .network
        .as_ref()
        .and_then(|network| validate_latency(&steps, network, out));
    let mut timeline = Timeline::new(net);
    let load = raw.load.as_ref().and_then(|load| {
        let ctx = steps.context(0, "load", &load.key);
        validate_steady_load(&ctx, &timeline, load, out)
    });
    let tables = raw.steps.as_ref().map_or(&[][..], |tables| tables);
    steps.ids = collect_ids(tables, out);
    for (index, table) in tables.iter().enumerate() {
        let end = tables.get(index + 1).map_or(usize::MAX, |next| next.at.start);
        let has_parse_error = out.has_parse_error_in(&(table.at.start..end));
        add_step(&mut steps, &mut timeline, (index, table), has_parse_error, out);
    }
    let differing = raw.network.as_ref().and_then(|network| network.differing.as_ref());
    let has_history = steps.net.plan.network.differences.iter().any(|way| way.is_history());
    if let Some(key) = differing
        && has_history
        && steps.rejected_actions.is_empty()
    {
        // The chaos phase reports the errors.
        let mut ignored = Reporter::new(out.source, out.options);
        let chaos = raw
            .chaos
            .as_ref()
            .and_then(|chaos| validate_chaos(&steps, chaos, &mut ignored));
        let ctx = steps.context(tables.len(), "differing", &key.key);
        let mut generated = closing_steps(&ctx, &timeline, chaos.as_ref(), &key.key, out);
        generated.extend(history_steps(&steps.net.plan, timeline.elapsed));
        for (index, step) in (tables.len()..).zip(&generated) {
            let table = read_step(step, &key.key, out);
            add_step(&mut steps, &mut timeline, (index, &table), false, out);
        }
    }
    prepare_for_upgrades(&mut steps.net);
    if let (Some(table), Some(load)) = (&raw.load, load) {
        let ctx = steps.context(0, "load", &table.key);
        if let Some(step) = plan_steady_load(&ctx, table, load, out) {
            steps.push(step, &table.key);
        }
    }
    (steps, timeline)
}

/// Validates the step `table` at position `index`, and adds it to `steps` if it is valid.
fn add_step(
    steps: &mut CheckedSteps<'_>,
    timeline: &mut Timeline,
    (index, table): (usize, &At<raw::Step>),
    has_parse_error: bool,
    out: &mut Reporter<'_>,
) {
    let Some((keyword, key)) = action_key(table, out) else {
        steps.rejected_actions.insert("");
        return;
    };
    prepare_for_step(&mut steps.net, table);
    let plain = steps.context(index, keyword, key);
    let ctx = StepContext {
        id: table.id.value().map_or(plain.id, StepId::from),
        background: table.background.value() == Some(true),
        may_fail: table.r#continue.value() == Some(true) || table.fails_with.is_some(),
        has_parse_error,
        ..plain
    };
    let limit = steps.settings.timeouts.run;
    let was_in_time = timeline.elapsed <= limit;
    let step = validate_step(&ctx, timeline, table, out);
    if was_in_time && timeline.elapsed > limit {
        let subject = format!("the steps up to here take at least {}", timeline.elapsed);
        let help = "increase `run` under [timeouts], or shorten the steps";
        out.push(ctx.run_timeout_problem(&table.at, &subject, help));
    }
    if let Some(step) = step {
        steps.push(step, key);
    } else {
        steps.rejected_actions.insert(keyword);
    }
    let repeats = &mut steps.net.plan.repeats;
    repeats.extend_from_slice(&timeline.repeats[repeats.len()..]);
}

/// Validates one step, and advances `timeline` past it. An invalid step still has the effects of its valid keys, which
/// avoids follow-on errors.
fn validate_step(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    step: &At<raw::Step>,
    out: &mut Reporter<'_>,
) -> Option<Step> {
    let owner = find_owner(ctx, step, out)?;
    if owner != ctx.net.networks.own {
        return Some(plan_remote_step(ctx, timeline, step, owner, out));
    }
    check_modifiers(ctx, step, out);
    let allow = read_allowed_codes(step, out);
    let elapsed_before = timeline.elapsed;
    let when = step
        .when
        .as_ref()
        .and_then(|when| validate_when(ctx, timeline, when, out));
    let planned = validate_action(ctx, timeline, step, out);
    if ctx.background {
        // The step's own delay applies to its choice of nodes, but later steps do not wait for it.
        timeline.elapsed = elapsed_before;
    }
    let PlannedAction(action, change) = planned?;
    ctx.add_action(timeline, action.clone());
    if change.is_none() {
        require_action_needs(ctx, &action, out)?;
    }
    let during = step
        .during
        .as_ref()
        .and_then(|id| validate_during(ctx, timeline, id, &action, out));
    let id = match &action {
        Action::Fault(_)
        | Action::Load(_)
        | Action::Tx(_)
        | Action::Propose(_)
        | Action::Upgrade(_)
        | Action::Membership(_) => Some(ctx.id.clone()),
        _ => step.id.value().map(StepId::from),
    };
    Some(Step {
        index: ctx.index,
        id,
        name: step.name.value(),
        when,
        during: during.map(StepId::from),
        continue_on_failure: step.r#continue.value() == Some(true),
        fails_with: (step.fails_with.as_ref()).and_then(|code| validate_fails_with(ctx, code, &action, out)),
        background: ctx.background,
        allow,
        line: out.line(&step.at),
        action,
        change,
    })
}

/// Checks that `background` and `continue` apply to the step's action.
fn check_modifiers(ctx: &StepContext<'_>, step: &At<raw::Step>, out: &mut Reporter<'_>) {
    let fault = FaultType::find(ctx.action);
    let Some(traits) = StepTraits::of(ctx.action) else {
        return;
    };
    if let Some(at) = step.background.key_span()
        && ctx.background
        && !traits.can_run_in_background
    {
        let help = if fault.is_some() {
            "remove `background`; a fault already stays active during later steps, until its `for` expires or it \
             is healed"
        } else {
            "remove `background`; it only applies to `load`, `wait`, `restart`, `upgrade`, `apply`, `patch`, \
             `run` and `expect`"
        };
        let message = format!("`{}` cannot run in the background", ctx.action);
        out.report(code::BACKGROUND, at, message, "not supported for this action", help);
    }
    if let Some(at) = step.r#continue.key_span()
        && step.r#continue.value() == Some(true)
        && traits.on_failure != OnFailure::CanContinue
    {
        let message = format!(
            "`continue` only applies to `expect`, `run`, `upgrade` and `rollback`, not to `{}`",
            ctx.action
        );
        out.report(code::NO_EFFECT, at, message, "no effect", "remove `continue`");
    }
}

fn validate_when(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    when: &At<raw::When>,
    out: &mut Reporter<'_>,
) -> Option<StartCondition> {
    if when.present.has_any(&trigger::EVENTS) || when.present.has_any(&["nodes", "optional"]) {
        return Some(StartCondition::Trigger(
            trigger::validate_trigger(ctx, timeline, when, out)?.into(),
        ));
    }
    let present = &when.present;
    let on_upgrade = present.has_any(&["progress_of", "nodes_done"]);
    let message = match (present.has("height"), present.has("within"), present.has("after")) {
        (false, _, false) if present.has("progress_of") && present.has("nodes_done") => {
            return validate_when_upgraded(ctx, timeline, when, out);
        }
        _ if on_upgrade => "`progress_of` and `nodes_done` must be used together, and allow only `within` beside them",
        (true, _, false) => {
            let height = out.number_in_range(&when.height, "height", 1, u64::MAX / 2);
            let blocks = ctx.blocks_up_to(height.unwrap_or(0));
            let within = ctx.timeout_or_default(timeline, &when.within, blocks, out);
            return Some(StartCondition::Height {
                height: height?,
                within: within?,
            });
        }
        (false, false, true) => {
            let after = out.positive_duration(&when.after)?;
            timeline.elapsed = timeline.elapsed + after;
            return Some(StartCondition::After(after));
        }
        (false, true, _) => "`within` requires `height`, `progress_of` or an event such as `log`",
        (false, false, false) if present.0.is_empty() => "this `when` has no condition",
        (false, false, false) => return None,
        (true, _, true) => "`height` and `after` are mutually exclusive",
    };
    let help = "write `when = { height = 40, within = \"1m\" }`, `when = { after = \"10s\" }` or `when = { \
                progress_of = \"roll\", nodes_done = 2, within = \"2m\" }`";
    out.reject(code::WINDOW, &when.key, message, "in this `when`", help)
}

fn validate_when_upgraded(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    when: &raw::When,
    out: &mut Reporter<'_>,
) -> Option<StartCondition> {
    let of = when.progress_of.as_ref()?;
    let within = ctx.timeout_or_default(timeline, &when.within, 0, out);
    resolve_ref(ctx, of, RefKind::BackgroundUpgrade, out)?;
    let (_, upgrade) = ctx.plan.upgrades().find(|(_, upgrade)| upgrade.id == of.value)?;
    let most = upgrade.nodes().count() as u64;
    let nodes = out.number_in_range(&when.nodes_done, "nodes_done", 1, most)?;
    Some(StartCondition::Moved {
        of: of.as_str().into(),
        nodes: usize::try_from(nodes).ok()?,
        within: within?,
    })
}

/// Rejects an action unless its nodes meet its needs.
fn require_action_needs(ctx: &StepContext<'_>, action: &Action, out: &mut Reporter<'_>) -> Option<()> {
    let (needs, nodes) = action.needs();
    require_of_nodes(ctx.net, &nodes, &needs, &format!("`{}`", ctx.action), &ctx.key, out)
}

/// Validates a step's action. Returns `None` if it is invalid or failed to parse.
fn validate_action(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    step: &raw::Step,
    out: &mut Reporter<'_>,
) -> Option<PlannedAction> {
    let Some(kind) = StepType::find(ctx.action) else {
        return validate_fault(ctx, timeline, step.fault.0.as_ref()?, out).map(Into::into);
    };
    // If no node can meet the need, errors about the step's own keys would mislead.
    if let Some(need) = kind.traits.need {
        require_of_network(ctx.net, need, &format!("`{}`", ctx.action), &ctx.key, out)?;
    }
    let planned = (kind.validate)(ctx, timeline, &step.action, out)?;
    // A replaced pod cannot start on a cordoned cluster node.
    if let Action::Upgrade(upgrade) = &planned.0 {
        let moved: Vec<_> = upgrade.nodes().cloned().collect();
        require_schedulable(ctx, timeline, &moved, out)?;
    }
    Some(planned)
}

/// Validates `during`, and returns the ID of the fault.
fn validate_during(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    id: &At<String>,
    action: &Action,
    out: &mut Reporter<'_>,
) -> Option<String> {
    resolve_ref(ctx, id, RefKind::Healable, out)?;
    let window = match action {
        Action::Expect(expect) if expect.condition.traits().is_restored_by_revert => Some(expect.window),
        Action::Run(run) => Some(run.window),
        Action::Resource(check) => Some(check.window),
        _ => None,
    };
    if !matches!(window, Some(Window::Within(_))) {
        let message =
            "`during` applies only to a step that waits for a condition which the end of a fault could make true";
        let help = match window {
            Some(Window::Now) => "add `within` to the expectation",
            _ => "remove `during`",
        };
        return out.reject(code::NO_EFFECT, &id.key, message, "no effect", help);
    }
    let is_active = timeline.active_faults().any(|tracked| tracked.fault.id == id.value);
    if !is_active && ctx.steps.rejected_actions.is_empty() {
        let help = "move this step before the end of the fault";
        return out.reject(
            code::BOUNDS,
            &id.at,
            format!("`{id}` has ended before this step"),
            "not active",
            help,
        );
    }
    Some(id.value.clone())
}
