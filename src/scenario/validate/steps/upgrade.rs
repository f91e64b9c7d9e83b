//! Validates upgrades and rollbacks: their nodes, target version and batches.

mod keys;

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::scenario as code;
use trialnet_model::definition::{Component, Executable};
use trialnet_model::plan::upgrade::{Batch, Gate, OnFailure, Proposal, Settings, Strategy, Upgrade};
use trialnet_model::{
    Action, Disruption, Fault, FaultDuration, Ms, NodeName, Plan, ProcessAction, RpcData, StepId, Targets,
};

pub(crate) use self::keys::UpgradeTable;
use self::keys::{GateTable, RollbackTable};
use super::context::StepContext;
use super::data::require_single_component;
use super::references::{RefKind, resolve_or_latest};
use super::repeat::{Repetition, plan_fault};
use super::select::{Selectable, require_up, select_running};
use super::timeline::Timeline;
use crate::raw::{self, At, Named, OptionalKey as _, Selectors};
use crate::validate::component::check_env;
use crate::validate::expectations::finality::finality_timeout;
use crate::validate::needs::{require_governance, require_query};
use crate::validate::network::versions::{
    check_combined_config, check_config, check_version, validate_config_overrides,
};
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;
use crate::validate::values::MAX_DURATION;

/// Default number of blocks that the chain must produce after each upgrade batch.
pub(super) const DEFAULT_GATE_BLOCKS: u64 = 2;
/// Upper bound for an upgrade's `batch`, `max_unavailable` and `gate.blocks`.
const MAX_COUNT: u64 = 1_000_000;
/// The time and the blocks by which the default height of a plan follows its voting period.
const VOTE_MARGIN: (Ms, u64) = (Ms::secs(5), 5);

pub(super) fn validate_upgrade(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    upgrade: &At<UpgradeTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let nodes = &upgrade.nodes;
    let expect_version = &upgrade.expect_version;
    let plan = &upgrade.plan;
    let max_unavailable = &upgrade.max_unavailable;
    let has_settings = upgrade.present.has_any(&["config", "env", "args"]);
    let supervised = validate_supervised(upgrade, out)?;
    if !has_settings && !supervised && !upgrade.present.has("to") {
        if let Some(plan) = plan {
            return plan_without_upgrade(ctx, timeline, &upgrade.value, plan, out);
        }
        let help = "add a version (`to = \"…\"`) or new settings (`config`, `env`, `args`)";
        let message = "this upgrade changes nothing";
        return out.reject(code::UPGRADE, &ctx.key, message, "missing version or settings", help);
    }
    let valid = require_persistent_data(ctx, out);
    let pause = out.duration_or(&upgrade.pause, Ms(1)..=MAX_DURATION, Ms(0));
    let gate = validate_gate(ctx, timeline, upgrade.gate.as_deref(), out);
    let strategy = strategy_of(upgrade);
    let size = batch_size(ctx, strategy, upgrade.batch.as_ref(), out);
    let bound = out.number_in_range(max_unavailable, "max_unavailable", 1, MAX_COUNT);
    let (to, expected, upgraded) = match &upgrade.to {
        Some(to) => {
            check_version(ctx.net, to, out);
            let expected = expected_version(ctx, to, expect_version.as_ref(), out)?;
            let upgraded = nodes_to_upgrade(ctx, timeline, (!has_settings).then_some(to), nodes.as_ref(), out)?;
            require_known_base(ctx, &upgraded, false, out)?;
            (to.clone(), expected, upgraded)
        }
        None if upgrade.present.has("to") => return None,
        None => {
            let upgraded = nodes_to_upgrade(ctx, timeline, None, nodes.as_ref(), out)?;
            let to = common_version(ctx, timeline, &upgraded, out)?;
            let expected = expected_version(ctx, &to, expect_version.as_ref(), out)?;
            (to, expected, upgraded)
        }
    };
    recheck_config(ctx.net, &to, &upgraded, out);
    let settings = validate_upgrade_settings(ctx.net, &upgrade.value, &to, &upgraded, out);
    let (halt, proposal, on_failure) = halt_and_failure_policy(ctx, timeline, strategy, upgrade, &upgraded, out)?;
    let names = ctx.net.names(&upgraded);
    let component = upgraded_component(ctx.net, timeline, upgrade, &to, &upgraded, out);
    for node in upgraded {
        let from = std::mem::replace(&mut timeline.versions[node], to.value.clone());
        check_kept_components(ctx.net, &from, &to, out);
    }
    let mut batches = batches(&ctx.id, strategy, &names, size?);
    for batch in &mut batches {
        batch.forward.component.clone_from(&component);
    }
    let upgrade = Upgrade {
        id: ctx.id.clone(),
        to: to.value.clone(),
        settings,
        undoes: None,
        keys: None,
        halt,
        halt_messages: halt_messages(ctx.net, strategy),
        proposal,
        supervised,
        replays: find_replayed(ctx, upgrade),
        strategy,
        pause: pause?,
        gate: gate?,
        on_failure,
        expect_version: expected,
        max_unavailable: bound.and_then(|bound| usize::try_from(bound).ok()),
        changes: validate_changes(ctx, upgrade, out),
        batches,
    };
    advance_by_pauses(ctx, timeline, &upgrade);
    // The quorum analysis checks whether the chain tolerates `max_unavailable`.
    let size = upgrade.max_batch_size();
    if let Some(max) = max_unavailable
        && upgrade.max_unavailable.is_some_and(|max| size > max)
    {
        let message = format!("a batch takes down {size} nodes, but `max_unavailable` is {max}");
        let help = "use `strategy = \"batch\"` with a smaller `batch`, or \"rolling\"";
        out.report(code::UPGRADE, &max.at, message, "smaller than the batch size", help);
    }
    valid.map(|()| Action::Upgrade(upgrade))
}

fn strategy_of(upgrade: &UpgradeTable) -> Strategy {
    let default = if upgrade.present.has("plan") {
        Strategy::AtHeight
    } else {
        Strategy::Rolling
    };
    upgrade.strategy.value().unwrap_or(default)
}

/// Returns the log messages with which the nodes halt for an upgrade with this `strategy`.
fn halt_messages(net: &CheckedNetwork, strategy: Strategy) -> Vec<String> {
    match net.chain {
        Some(chain) if strategy == Strategy::AtHeight => {
            chain.info().halt_messages.iter().copied().map(str::to_owned).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the names in an upgrade's `changes`, if it has valid ones.
fn validate_changes(ctx: &StepContext<'_>, upgrade: &UpgradeTable, out: &mut Reporter<'_>) -> Option<Vec<String>> {
    let changes = upgrade.changes.as_ref()?;
    require_governance(
        ctx.net,
        &changes.key,
        "`changes`",
        "this chain has no modules to compare",
        out,
    )?;
    for name in changes.iter() {
        if !matches!(name.split('.').next(), Some("modules" | "params")) || name.contains('*') {
            let message = format!("`{name}` is neither a module version nor a parameter");
            let help = out.key_hint(ctx.net.chain, "upgrade.changes");
            return out.reject(code::UPGRADE, &name.at, message, "unknown name", help);
        }
    }
    Some(raw::values(Some(changes)))
}

/// Returns whether the nodes replace their own binary. Rejects the keys that would need a restart by trialnet.
fn validate_supervised(upgrade: &UpgradeTable, out: &mut Reporter<'_>) -> Option<bool> {
    let Some(key) = upgrade.supervised.as_ref().filter(|key| key.value) else {
        return Some(false);
    };
    if let Some((other, at)) = upgrade
        .present
        .among(&["to", "config", "env", "args", "component"])
        .first()
    {
        let message = format!("`{other}` needs a restart by trialnet, but the nodes are `supervised`");
        return out.reject(code::UPGRADE, at, message, "no effect", format!("remove `{other}`"));
    }
    if !upgrade.present.has("plan") || !upgrade.present.has("expect_version") {
        let message = "`supervised` requires `plan` and `expect_version`";
        let help =
            "name the upgrade handler in `plan`, and the version that the new binary reports in `expect_version`";
        return out.reject(code::UPGRADE, &key.key, message, "cannot be verified", help);
    }
    Some(true)
}

/// Returns the ID of the earlier step that has passed the upgrade's `plan`, if the upgrade has no height of its own.
fn find_replayed(ctx: &StepContext<'_>, upgrade: &UpgradeTable) -> Option<StepId> {
    if upgrade.present.has("height") {
        return None;
    }
    let plan = upgrade.plan.as_ref()?;
    let (_, id, _) = ctx
        .plan
        .proposals()
        .find(|(.., proposal)| proposal.plan == plan.value)?;
    Some(id.to_owned())
}

/// Validates an upgrade's `component`. Returns `None` if the upgrade restarts whole nodes.
fn upgraded_component(
    net: &CheckedNetwork,
    timeline: &Timeline,
    upgrade: &UpgradeTable,
    to: &At<String>,
    upgraded: &Nodes,
    out: &mut Reporter<'_>,
) -> Option<String> {
    let name = upgrade.component.as_ref()?;
    let components = net.chain?.definition(&net.plan.network).components;
    let known: Vec<String> = components.iter().map(|component| component.name.clone()).collect();
    let component = out.find_component(Some(name), &known)?;
    if known.len() <= 1 {
        return None;
    }
    let help = "remove `component` to restart whole nodes";
    if let Some(key) = ["config", "env", "args", "height"]
        .iter()
        .find(|key| upgrade.present.has(key))
    {
        let message = format!("`component` cannot be combined with `{key}`, which applies to the whole node");
        return out.reject(code::UPGRADE, &name.key, message, "restarts only one component", help);
    }
    for other in components.iter().filter(|other| other.name != component) {
        let new = program_at(&net.plan, other, to);
        if upgraded
            .iter()
            .any(|node| program_at(&net.plan, other, &timeline.versions[*node]) != new)
        {
            let message = format!("version \"{to}\" also changes the program of `{}`", other.name);
            return out.reject(code::UPGRADE, &name.at, message, "restarts only this component", help);
        }
    }
    Some(component)
}

/// Returns the program that `component` runs on a node of this `version`.
fn program_at(plan: &Plan, component: &Component, version: &str) -> Executable {
    let resolved = component.at_version(plan, version);
    match plan.versions.get(version) {
        Some(of_node) if resolved.runs_node_version() => of_node.executable(),
        _ => resolved.executable,
    }
}

/// Validates the `config`, `env` and `args` that the upgraded nodes receive.
fn validate_upgrade_settings(
    net: &CheckedNetwork,
    upgrade: &UpgradeTable,
    to: &At<String>,
    upgraded: &Nodes,
    out: &mut Reporter<'_>,
) -> Settings {
    let UpgradeTable { config, env, args, .. } = upgrade;
    for (key, _) in config.iter().flat_map(|config| &config.value.0) {
        let configuration = net.chain.map(trialnet_chain::Chain::configuration);
        if configuration.is_some_and(|chain| chain.is_in_genesis(key) && !chain.is_shared(key)) {
            let message = format!("`{key}` is part of the genesis, so an upgrade cannot change it");
            out.report(
                code::CONFIG,
                &key.at,
                message,
                "no effect here",
                "set it in the group's `config`",
            );
        }
    }
    let settings = Settings {
        config: validate_config_overrides(net, config.as_ref(), &to.value, out),
        env: Named::to_map(env.as_ref()),
        args: raw::values(args.as_ref()),
    };
    for variables in net.node_variables(|_| env.is_some() || args.is_some()) {
        check_env(env.as_ref(), &variables, out);
        for arg in args.iter().flat_map(|args| &args.value) {
            check_template(&arg.at, variables.render(arg), out);
        }
    }
    let after: Vec<_> = upgraded
        .iter()
        .map(|node| config_after(net, *node, &settings))
        .collect();
    check_combined_config(net, config.as_ref(), &after, out);
    settings
}

/// Adds the pauses between an upgrade's batches to the minimum time that the steps have taken so far.
fn advance_by_pauses(ctx: &StepContext<'_>, timeline: &mut Timeline, upgrade: &Upgrade) {
    let pauses = upgrade.batches.len().saturating_sub(1) as u64;
    ctx.advance_time(timeline, upgrade.pause * pauses);
}

/// Returns the IDs of a node's upgrades that have not been rolled back, in order.
fn applied_upgrades(net: &CheckedNetwork, name: &str) -> Vec<StepId> {
    let mut applied: Vec<StepId> = Vec::new();
    for (_, upgrade) in net.plan.upgrades() {
        match &upgrade.undoes {
            Some(undone) => applied.retain(|id| id != undone),
            None if upgrade.nodes().any(|node| node == name) => applied.push(upgrade.id.clone()),
            None => {}
        }
    }
    applied
}

/// Returns a node's config overrides after its earlier upgrades and `settings`.
fn config_after(net: &CheckedNetwork, node: usize, settings: &Settings) -> BTreeMap<String, serde_json::Value> {
    let node = &net.plan.network.nodes[node];
    let applied = applied_upgrades(net, &node.name);
    let earlier = net.plan.upgrades().filter(|(_, upgrade)| applied.contains(&upgrade.id));
    let mut config = node.config.clone();
    config.extend(earlier.flat_map(|(_, upgrade)| upgrade.settings.config.clone()));
    config.extend(settings.config.clone());
    config
}

/// Validates a `rollback` step, and returns an upgrade back to the previous version.
pub(super) fn validate_rollback(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    rollback: &At<RollbackTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let of = resolve_or_latest(ctx, &rollback.of, RefKind::AnyUpgrade, out)?;
    let (step, undone) = ctx.plan.upgrades().find(|(_, upgrade)| upgrade.id == of.value)?;
    let index = step.index;
    let undone = undone.clone();
    let is_running = ctx.unjoined_steps().any(|step| step.index == index);
    if is_running {
        let message = format!("upgrade `{of}` may still be running");
        let help = format!("wait for it first: `join = {{ id = \"{of}\", within = \"5m\" }}`");
        return out.reject(code::UPGRADE, &of.at, message, "runs in the background", help);
    }
    let nodes: Nodes = ctx.plan.node_indices(undone.nodes());
    for name in undone.nodes() {
        let applied = applied_upgrades(ctx.net, name);
        if !applied.contains(&undone.id) {
            let message = format!("upgrade `{of}` has already been rolled back");
            let help = "remove this step";
            return out.reject(code::UPGRADE, &of.at, message, "nothing to roll back", help);
        }
        if let Some(last) = applied.into_iter().next_back().filter(|last| *last != undone.id) {
            let message = format!("cannot roll back `{of}`: the later step `{last}` has also changed `{name}`");
            let moves_key = ctx
                .plan
                .upgrades()
                .any(|(_, other)| other.id == last && other.keys.is_some());
            let help = if moves_key {
                "a later step moved a validator key; use an `upgrade` to the previous version instead".to_owned()
            } else {
                format!("roll back the later step first: `rollback = {{ of = \"{last}\" }}`")
            };
            let label = "not the node's most recent upgrade";
            return out.reject(code::UPGRADE, &of.at, message, label, help);
        }
    }
    let before: BTreeSet<String> = undone
        .nodes()
        .filter_map(|name| ctx.plan.version_before(name, &undone.id).map(str::to_owned))
        .collect();
    let mut before = before.into_iter();
    let (Some(to), None) = (before.next(), before.next()) else {
        let message = format!("the nodes of `{of}` ran different versions before the upgrade");
        let help = "use a separate `upgrade` for each previous version";
        return out.reject(code::UPGRADE, &of.at, message, "ambiguous target version", help);
    };
    let to = of.with(to);
    let expect_version = expected_version(ctx, &to, None, out)?;
    require_up(ctx.net, timeline, &nodes, &of.at, true, out)?;
    for node in nodes {
        timeline.versions[node].clone_from(&to.value);
    }
    let backwards = undone.batches.iter().rev().enumerate();
    let upgrade = Upgrade {
        id: ctx.id.clone(),
        to: to.value,
        settings: Settings::default(),
        undoes: Some(undone.id.clone()),
        halt: None,
        proposal: None,
        supervised: false,
        replays: None,
        strategy: if undone.strategy == Strategy::AtHeight {
            Strategy::AllAtOnce
        } else {
            undone.strategy
        },
        batches: backwards
            .map(|(index, undone)| batch(&ctx.id, index, undone.nodes()))
            .collect(),
        on_failure: OnFailure::Stop,
        expect_version,
        keys: None,
        changes: None,
        ..undone
    };
    advance_by_pauses(ctx, timeline, &upgrade);
    Some(Action::Upgrade(upgrade))
}

/// Rejects an upgrade that depends on an earlier upgrade with `continue = true`, which may fail without ending the
/// run.
///
/// Trialnet computes the nodes' configurations before the run, assuming that every upgrade succeeds. An upgrade
/// inherits the settings of earlier upgrades and, if `keeps_version` is set, their version.
fn require_known_base(
    ctx: &StepContext<'_>,
    upgraded: &Nodes,
    keeps_version: bool,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let conflict = ctx.net.names(upgraded).into_iter().find_map(|name| {
        let applied = applied_upgrades(ctx.net, &name);
        let (_, upgrade) = ctx.plan.upgrades().find(|(step, upgrade)| {
            let version = keeps_version && applied.last() == Some(&upgrade.id);
            let settings = applied.contains(&upgrade.id) && !upgrade.settings.is_empty();
            let first = upgrade
                .batches
                .first()
                .is_some_and(|batch| batch.nodes().contains(&name));
            step.may_fail() && !(first && upgrade.on_failure == OnFailure::Stop) && (version || settings)
        })?;
        let id = &upgrade.id;
        Some(match upgrade.on_failure {
            OnFailure::Stop => format!(
                "upgrade `{id}` may fail before it reaches `{name}`, but this step would still apply the changes \
                 of `{id}` to that node"
            ),
            OnFailure::Rollback | OnFailure::Restore => {
                format!(
                    "upgrade `{id}` may fail and roll back, but this step would reapply the changes of `{id}` to \
                     `{name}`"
                )
            }
        })
    });
    let Some(message) = conflict else { return Some(()) };
    let help = "remove `continue` from that upgrade, or move this step before it; if that upgrade changes no \
                settings, you can set `to` in this step instead";
    let label = "depends on an upgrade that may fail";
    out.reject(code::UPGRADE, &ctx.key, message, label, help)
}

/// Returns the version that the `upgraded` nodes run, for a step without `to`. Rejects nodes with different
/// versions.
pub(super) fn common_version(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    upgraded: &Nodes,
    out: &mut Reporter<'_>,
) -> Option<At<String>> {
    require_known_base(ctx, upgraded, true, out)?;
    let mut versions: Vec<String> = upgraded.iter().map(|node| timeline.versions[*node].clone()).collect();
    versions.sort();
    versions.dedup();
    let [version] = versions.as_slice() else {
        let message = format!(
            "these nodes run different versions at this step: {}",
            versions.join(", ")
        );
        let help = "use a separate step for each version, or set `to`";
        return out.reject(code::UPGRADE, &ctx.key, message, "ambiguous version", help);
    };
    Some(At::new(&ctx.key, version.clone()))
}

/// Validates an upgrade's `height`, `plan` and `on_failure`. Returns the height at which the nodes halt, the
/// governance proposal (at most one of these two is set), and the action to take on failure.
fn halt_and_failure_policy(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    strategy: Strategy,
    upgrade: &UpgradeTable,
    upgraded: &Nodes,
    out: &mut Reporter<'_>,
) -> Option<(Option<u64>, Option<Proposal>, OnFailure)> {
    if let Some(expedited) = &upgrade.expedited
        && !upgrade.present.has("plan")
    {
        let help = "add `plan = \"…\"` to upgrade through governance, or remove `expedited`";
        let message = "`expedited` only applies to an upgrade with a `plan`";
        return out.reject(code::UPGRADE, &expedited.key, message, "no effect", help);
    }
    let height = upgrade.height.as_ref();
    // A `height` with a parse error must not also be reported as missing.
    if height.is_none() && upgrade.present.has("height") {
        return None;
    }
    let (halt, proposal) = match (strategy, height, &upgrade.plan) {
        (Strategy::AtHeight, None, Some(_)) if find_replayed(ctx, upgrade).is_some() => (None, None),
        (_, _, Some(plan)) => (None, Some(validate_proposal(ctx, strategy, upgrade, plan, out)?)),
        (Strategy::AtHeight, _, None) => (Some(validate_halt_height(ctx, height, upgraded, out)?), None),
        (_, Some(height), None) => {
            let help = "use `strategy = \"at-height\"`; to start the upgrade at a height, use `when = { height = \
                        40, within = \"1m\" }`";
            let message = "`height` only applies to `strategy = \"at-height\"`";
            return out.reject(code::UPGRADE, &height.key, message, "no effect", help);
        }
        _ => (None, None),
    };
    match &upgrade.on_failure {
        Some(policy) if policy.value != OnFailure::Stop && strategy == Strategy::AtHeight => {
            let message = "an \"at-height\" upgrade cannot roll back on failure: the nodes would halt at the same \
                           height again";
            let help = "remove `on_failure`; a `rollback` step reverts the upgrade without the halt height";
            let label = "not supported with \"at-height\"";
            out.reject(code::UPGRADE, &policy.at, message, label, help)
        }
        Some(policy) if policy.value == OnFailure::Restore => {
            require_single_component(ctx.net, &policy.at, out)?;
            if ctx.net.signing_state().is_none() && upgraded.iter().any(|node| timeline.powers[*node] > 0) {
                let message = "restoring a validator on this chain resets its signing state, so it may double-sign";
                let help = "use `on_failure = \"rollback\"`, which keeps the current data";
                return out.reject(code::UPGRADE, &policy.at, message, "risks double-signing", help);
            }
            Some((halt, proposal, policy.value))
        }
        policy => Some((halt, proposal, policy.value().unwrap_or(OnFailure::Stop))),
    }
}

/// Validates `upgrade.plan`, and returns the governance proposal that halts the nodes at `height`.
fn validate_proposal(
    ctx: &StepContext<'_>,
    strategy: Strategy,
    upgrade: &UpgradeTable,
    plan: &At<String>,
    out: &mut Reporter<'_>,
) -> Option<Proposal> {
    let chain = ctx.net.chain?;
    let expedited = upgrade.expedited.value().unwrap_or(false);
    let message = format!("{} does not support upgrades through governance", chain.info().name);
    let governance = require_governance(ctx.net, &plan.key, "`plan`", &message, out)?;
    let voting = governance.voting_period(&ctx.plan.network, expedited);
    if strategy != Strategy::AtHeight {
        let help = "remove `strategy`";
        let message = "`plan` halts all nodes at the same height, so it requires the \"at-height\" strategy";
        return out.reject(code::UPGRADE, &plan.key, message, "wrong strategy", help);
    }
    if plan.value.trim().is_empty() {
        let help = "use the name of the new binary's upgrade handler, for example \"v045-to-v046\"";
        return out.reject(code::UPGRADE, &plan.at, "`plan` must not be empty", "empty", help);
    }
    let (height, relative) = match &upgrade.height {
        Some(height) => {
            let number = out.number_in_range(&height.with(height.number), "height", 2, u64::MAX / 2)?;
            (number, height.relative)
        }
        None => (
            (voting + VOTE_MARGIN.0).0 / ctx.plan.network.block_time.0.max(1) + VOTE_MARGIN.1,
            true,
        ),
    };
    Some(Proposal {
        plan: plan.value.clone(),
        height,
        relative,
        expedited,
        info: match upgrade.info.value().unwrap_or_default() {
            serde_json::Value::Null => String::new(),
            serde_json::Value::String(text) => text,
            table => table.to_string(),
        },
        voting,
    })
}

/// Validates a `plan` without a new version or settings. It halts the chain for the rest of the run.
fn plan_without_upgrade(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    upgrade: &UpgradeTable,
    plan: &At<String>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    if let Some((key, at)) = upgrade.present.other_than(&["strategy", "height", "plan", "expedited"]) {
        let message = format!("`{key}` has no effect: without `to` or new settings, no node is upgraded");
        let help = "add `to = \"…\"` with a version that implements the upgrade plan, or remove this key";
        return out.reject(code::UPGRADE, at, message, "no effect", help);
    }
    let strategy = strategy_of(upgrade);
    let proposal = validate_proposal(ctx, strategy, upgrade, plan, out)?;
    let nodes = nodes_to_upgrade(ctx, timeline, None, None, out)?;
    let targets = Targets::Nodes(ctx.net.names(&nodes));
    let description = format!(
        "halt {{targets}} at height {} for upgrade plan {}",
        proposal.format_height(),
        proposal.plan
    );
    let halt = vec![Disruption::Halt(proposal)];
    let fault = Fault {
        description,
        ..Fault::new(&ctx.id, "halt", halt, targets, FaultDuration::UntilHealed)
    };
    Some(plan_fault(ctx, timeline, fault, Repetition::default()))
}

/// Validates the height at which the nodes of an "at-height" upgrade halt.
fn validate_halt_height(
    ctx: &StepContext<'_>,
    height: Option<&At<raw::UpgradeHeight>>,
    upgraded: &Nodes,
    out: &mut Reporter<'_>,
) -> Option<u64> {
    let chain = ctx.net.chain?;
    let Some(key) = chain.info().halt_key else {
        let message = format!("{} does not support halting at a height", chain.info().name);
        let help = "use another strategy, for example \"all-at-once\" with `when = { height = 40, within = \"1m\" }`";
        return out.reject_on_chain(&ctx.key, message, help);
    };
    let Some(place) = height else {
        let help = "add the last height before the upgrade, for example `height = 40`";
        let message = "`strategy = \"at-height\"` requires `height`";
        return out.reject(code::UPGRADE, &ctx.key, message, "missing `height`", help);
    };
    if place.relative {
        let message = "a relative `height` requires `plan`, because nodes read their halt height when they start";
        let first = ctx.plan.network.initial_height.unwrap_or(1);
        let example = first.saturating_add(place.number);
        let help = format!("the chain starts at height {first}, so write for example `height = {example}`");
        return out.reject(code::UPGRADE, &place.at, message, "must be absolute", help);
    }
    let height = out.number_in_range(&place.with(place.number), "height", 2, u64::MAX / 2)?;
    for &node in upgraded {
        let name = ctx.net.name(node);
        let of_node = ctx
            .plan
            .upgrades()
            .filter(|(_, upgrade)| upgrade.nodes().any(|other| *other == name));
        let earlier = of_node.filter_map(|(_, upgrade)| upgrade.halt).last();
        let own = &ctx.plan.network.nodes[node].config;
        // A group may set the same height, which lets the step be sent to nodes that already run.
        let differs = own.get(key).is_some_and(|set| *set != height);
        let already_set = ctx.plan.network.config.contains_key(key) || earlier.is_none() && differs;
        if already_set {
            let help = "remove the halt height from `config`; this step sets it";
            let message = format!("the configuration of `{name}` already sets `{key}`");
            return out.reject(code::UPGRADE, &place.at, message, "conflicting halt height", help);
        }
        if let Some(earlier) = earlier.filter(|earlier| *earlier >= height) {
            let message = format!("`{name}` already halts at height {earlier} in an earlier upgrade");
            let help = "use a `height` above that of the earlier upgrade";
            let label = "must be after the earlier halt";
            return out.reject(code::UPGRADE, &place.at, message, label, help);
        }
    }
    Some(height)
}

/// Checks that the nodes keep their data when their pods are replaced.
pub(super) fn require_persistent_data(ctx: &StepContext<'_>, out: &mut Reporter<'_>) -> Option<()> {
    let kept = ctx.plan.network.persistence;
    if !kept.is_lost(true) {
        return Some(());
    }
    let message = format!(
        "this step replaces the nodes, which would lose their data with `persistence = \"{}\"`",
        kept.as_str()
    );
    let help = "use `persistence = \"volume\"`, or remove `persistence`";
    out.reject(code::UPGRADE, &ctx.key, message, "requires a persistent volume", help)
}

fn validate_gate(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    gate: Option<&GateTable>,
    out: &mut Reporter<'_>,
) -> Option<Gate> {
    let defaults = GateTable::default();
    let gate = gate.unwrap_or(&defaults);
    let blocks = out.number_or(&gate.blocks, "blocks", 1..=MAX_COUNT, DEFAULT_GATE_BLOCKS);
    let within = match finality_timeout(ctx.net) {
        Some(timeout) if gate.within.is_none() => Some(ctx.plan.timeouts.start + timeout),
        _ => ctx.timeout_or_default(timeline, &gate.within, 0, out),
    };
    Some(Gate {
        blocks: blocks?,
        within: within?,
    })
}

/// Returns the number of nodes in each upgrade batch. The first batch of a canary upgrade always has one node.
fn batch_size(
    ctx: &StepContext<'_>,
    strategy: Strategy,
    batch: Option<&At<u64>>,
    out: &mut Reporter<'_>,
) -> Option<usize> {
    match (strategy, batch) {
        (Strategy::Batch | Strategy::Canary, Some(_)) => {
            let size = out.number_in_range(batch, "batch", 1, MAX_COUNT)?;
            usize::try_from(size).ok()
        }
        (Strategy::Batch, None) | (Strategy::Rolling | Strategy::AllAtOnce, Some(_)) if ctx.has_parse_error => None,
        (Strategy::Batch, None) => {
            let message = "`strategy = \"batch\"` requires a batch size";
            let help = "add `batch = 2`, or use \"rolling\" to upgrade one node at a time";
            out.reject(code::UPGRADE, &ctx.key, message, "missing `batch`", help)
        }
        (Strategy::Rolling | Strategy::AllAtOnce | Strategy::AtHeight, Some(size)) => {
            let message = format!("`batch` does not apply to `strategy = \"{}\"`", strategy.as_str());
            let help = "remove `batch`, or use `strategy = \"batch\"`";
            out.reject(code::UPGRADE, &size.key, message, "no effect", help)
        }
        (Strategy::Rolling | Strategy::Canary, None) => Some(1),
        (Strategy::AllAtOnce | Strategy::AtHeight, None) => Some(usize::MAX),
    }
}

/// Returns the version string that upgraded nodes must report, which is needed to verify the upgrade. It is empty if the
/// binary will be asked for it.
pub(super) fn expected_version(
    ctx: &StepContext<'_>,
    to: &At<String>,
    given: Option<&At<String>>,
    out: &mut Reporter<'_>,
) -> Option<String> {
    require_query(ctx.net, RpcData::Version, &to.at, out)?;
    if let Some(given) = given {
        return Some(given.value.clone());
    }
    let version = ctx.plan.versions.get(&to.value)?;
    if let Some(reported_version) = &version.reported_version {
        return Some(reported_version.clone());
    }
    if ctx.net.chain?.info().version_command.is_some() {
        return Some(String::new());
    }
    if ctx.has_parse_error {
        return None;
    }
    let message = format!("cannot verify the upgrade: the version string that \"{to}\" reports is unknown");
    let help = format!("add `reported_version = \"…\"` to [versions.\"{to}\"], or `expect_version = \"…\"` here");
    out.reject(code::UPGRADE, &to.at, message, "reported version unknown", help)
}

/// Resolves the nodes to upgrade. If `to` is given, none of the nodes may already run version `to`.
fn nodes_to_upgrade(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    to: Option<&At<String>>,
    nodes: Option<&At<Selectors>>,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    let version = to.map_or("", |to| to.value.as_str());
    let up_to_date: Nodes = (0..timeline.versions.len())
        .filter(|node| to.is_some() && timeline.versions[*node] == version)
        .collect();
    let Some(selectors) = nodes else {
        if !ctx.net.nodes_known {
            return None;
        }
        let upgraded = &timeline.healthy_nodes() - &up_to_date;
        if upgraded.is_empty() {
            let reason = to
                .map(|to| format!("already runs version \"{to}\" or "))
                .unwrap_or_default();
            let message = format!("no nodes to upgrade: every started node {reason}has an active fault");
            let help = "list the nodes explicitly, heal a fault first, or choose another version";
            return out.reject(code::EMPTY_SELECTION, &ctx.key, message, "no eligible nodes", help);
        }
        return Some(upgraded);
    };
    let nodes = select_running(ctx, timeline, selectors, Selectable::NODES, out)?;
    let unchanged = &nodes & &up_to_date;
    if !unchanged.is_empty() {
        let names = ctx.net.list(&unchanged);
        let message = format!("nodes already running version \"{version}\": {names}");
        let help = "exclude these nodes, or choose another version";
        return out.reject(code::UPGRADE, &selectors.at, message, "no effect", help);
    }
    Some(nodes)
}

/// Reports existing configuration keys that the target version does not accept.
fn recheck_config(net: &CheckedNetwork, to: &At<String>, upgraded: &Nodes, out: &mut Reporter<'_>) {
    let nodes = &net.plan.network.nodes;
    let mut found = Reporter::new(out.source, out.options);
    for (group, config) in &net.configs {
        // A `config` was already checked against the initial versions of its nodes.
        let mut at_version = nodes.iter().filter(|node| node.version == to.value);
        let needs_check = match group {
            None => net.plan.network.version != to.value && at_version.next().is_none(),
            Some(group) => {
                upgraded.iter().any(|node| nodes[*node].group == *group) && at_version.all(|node| node.group != *group)
            }
        };
        if needs_check {
            check_config(net.chain, Some(config), &to.value, &mut found);
        }
    }
    for mut problem in found.into_problems() {
        problem.add_related(&to.at, "nodes are upgraded to this version here");
        let mut reported = out.errors().iter();
        if !reported.any(|other| other.code == problem.code && other.span == problem.span) {
            out.push(problem);
        }
    }
}

/// Rejects an upgrade from the version `from` to `to` that would undo an earlier upgrade of another component.
fn check_kept_components(net: &CheckedNetwork, from: &str, to: &At<String>, out: &mut Reporter<'_>) {
    let network = &net.plan.network;
    for version in [from, to.as_str()] {
        if version == network.version
            || network
                .definition
                .as_ref()
                .is_some_and(|chain| chain.version() == version)
        {
            return;
        }
    }
    let (Some(old), Some(new)) = (net.plan.versions.get(from), net.plan.versions.get(&to.value)) else {
        return;
    };
    let dropped = old.components.keys().find(|name| !new.components.contains_key(*name));
    let is_single = network
        .definition
        .as_ref()
        .is_some_and(|chain| chain.components.len() == 1);
    if !is_single && let Some(name) = dropped {
        let message = format!("this upgrade would return `{name}` from version \"{from}\" to its initial program");
        let help = format!("add `[versions.\"{to}\".components.{name}]` with the program that it should run");
        out.report(code::UPGRADE, &to.at, message, "does not name this component", help);
    }
}

/// Splits the nodes of an upgrade into batches of at most `size`. The canary strategy starts with a batch of one.
fn batches(id: &str, strategy: Strategy, names: &[NodeName], size: usize) -> Vec<Batch> {
    let (first, rest) = names.split_at(usize::from(strategy == Strategy::Canary));
    let parts = first.chunks(1).chain(rest.chunks(size.min(names.len()).max(1)));
    parts
        .enumerate()
        .map(|(index, nodes)| batch(id, index, nodes))
        .collect()
}

pub(super) fn batch(id: &str, index: usize, nodes: &[NodeName]) -> Batch {
    Batch {
        forward: replacement(&format!("{id}.{}", index + 1), nodes),
        rollback: replacement(&format!("{id}.back.{}", index + 1), nodes),
    }
}

/// Returns the fault that replaces the `nodes` of one batch.
fn replacement(id: &str, nodes: &[NodeName]) -> Fault {
    let upgrade = Disruption::Process(ProcessAction::Upgrade);
    let targets = Targets::Nodes(nodes.to_vec());
    Fault::new(id, "upgrade", vec![upgrade], targets, FaultDuration::Immediate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canary_is_a_separate_first_batch() {
        let names: Vec<NodeName> = (0..5).map(|index| format!("v-{index}").into()).collect();
        let sizes = |strategy, size| -> Vec<usize> {
            let batches = batches("roll", strategy, &names, size);
            batches.iter().map(|batch| batch.nodes().len()).collect()
        };
        assert_eq!(sizes(Strategy::Rolling, 1), [1, 1, 1, 1, 1]);
        assert_eq!(sizes(Strategy::Batch, 2), [2, 2, 1]);
        assert_eq!(sizes(Strategy::Canary, 2), [1, 2, 2]);
        assert_eq!(sizes(Strategy::AllAtOnce, usize::MAX), [5]);
        let canary = batches("roll", Strategy::Canary, &names[..1], 1);
        assert_eq!(canary.len(), 1, "a canary may be the only node");
        assert_eq!(
            (canary[0].forward.id.as_str(), canary[0].rollback.id.as_str()),
            ("roll.1", "roll.back.1")
        );
    }
}
