//! Validates upgrades and rollbacks: their nodes, target version and batches.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::scenario as code;
use trialnet_model::upgrade::{Batch, Gate, OnFailure, Proposal, Settings, Strategy, Upgrade};
use trialnet_model::{Action, Fault, FaultDuration, FaultKind, Ms, NodeName, OnRestart, RpcData, Targets};

use super::faults::basic_fault;
use super::{Checker, RefKind, StepContext};
use crate::diag::{Problem, list};
use crate::raw;
use crate::raw::{At, Selectors};
use crate::select::Nodes;

/// Default number of blocks that the chain must produce after each batch.
pub(super) const DEFAULT_GATE_BLOCKS: u64 = 2;
/// Upper bound for batch sizes and gate blocks.
const MAX_COUNT: u64 = 1_000_000;

impl Checker<'_> {
    pub(super) fn upgrade(&mut self, here: &StepContext, upgrade: &At<raw::Upgrade>) -> Option<Action> {
        let raw::Upgrade {
            to,
            config: _,
            env: _,
            args: _,
            nodes,
            strategy,
            height,
            plan,
            batch,
            pause,
            gate,
            max_unavailable,
            on_failure,
            expect_version,
            table: keys,
        } = &upgrade.value;
        let given = |key: &str| keys.iter().any(|(present, _)| present == key);
        let set = ["config", "env", "args"].into_iter().any(given);
        if !set && !given("to") {
            if let Some(plan) = plan {
                return self.plan_without_upgrade(here, &upgrade.value, plan);
            }
            let help = "add a version (`to = \"…\"`) or new settings (`config`, `env`, `args`)";
            return self.reject(
                code::UPGRADE,
                &here.key,
                "this upgrade changes nothing",
                "missing version or settings",
                help,
            );
        }
        let valid = self.require_persistent_data(here);
        let pause = match pause {
            Some(_) => self.positive_duration(pause.as_ref()),
            None => Some(Ms(0)),
        };
        let gate = self.gate(gate.as_ref());
        let strategy = strategy.as_ref().map_or(Strategy::Rolling, |strategy| strategy.0);
        let size = self.batch_size(here, strategy, batch.as_ref());
        let bound = match max_unavailable {
            Some(_) => Some(self.number_in_range(max_unavailable.as_ref(), "max_unavailable", 1, MAX_COUNT)?),
            None => None,
        };
        let (to, expected, moved) = match to {
            Some(to) => {
                self.check_version(to);
                let expected = self.expected_version(to, expect_version.as_ref())?;
                let moved = self.nodes_to_upgrade(here, Some(to).filter(|_| !set), nodes.as_ref())?;
                self.require_known_base(here, &moved, false)?;
                (to.clone(), expected, moved)
            }
            None if given("to") => return None,
            None => {
                let moved = self.nodes_to_upgrade(here, None, nodes.as_ref())?;
                let to = self.common_version(here, &moved)?;
                let expected = self.expected_version(&to, expect_version.as_ref())?;
                (to, expected, moved)
            }
        };
        self.recheck_config(&to, &moved);
        let settings = self.upgrade_settings(&upgrade.value, &to, &moved);
        let stops = (strategy, height.as_ref(), plan.as_ref());
        let (halt, proposal, on_failure) = self.halt_and_failure_policy(here, stops, on_failure.as_ref(), &moved)?;
        let names = self.names(&moved);
        for node in moved {
            self.node_versions[node].clone_from(&to.value);
        }
        let batches = batches(&here.id, strategy, &names, size?);
        let upgrade = Upgrade {
            id: here.id.clone(),
            to: to.value.clone(),
            settings,
            undoes: None,
            keys: None,
            halt,
            proposal,
            strategy,
            pause: pause?,
            gate: gate?,
            on_failure,
            expect_version: expected,
            max_unavailable: bound.and_then(|bound| usize::try_from(bound).ok()),
            batches,
        };
        self.advance_by_pauses(here, &upgrade);
        self.check_max_unavailable(&upgrade, max_unavailable.as_ref());
        valid.then_some(Action::Upgrade(upgrade))
    }

    /// Validates the `config`, `env` and `args` that the upgraded nodes receive.
    fn upgrade_settings(&mut self, upgrade: &raw::Upgrade, to: &At<String>, moved: &Nodes) -> Settings {
        let raw::Upgrade { config, env, args, .. } = upgrade;
        let named = env.iter().flat_map(|env| &env.value.0);
        let settings = Settings {
            config: self.config_overrides(config.as_ref(), &to.value),
            env: named
                .map(|(name, value)| (name.value.clone(), value.value.clone()))
                .collect(),
            args: args
                .iter()
                .flat_map(|args| args.iter())
                .map(|arg| arg.value.clone())
                .collect(),
        };
        let after: Vec<_> = moved.iter().map(|node| self.config_after(*node, &settings)).collect();
        self.check_combined_config(config.as_ref(), &after);
        settings
    }

    /// Advances the timeline by the pauses between batches.
    fn advance_by_pauses(&mut self, here: &StepContext, upgrade: &Upgrade) {
        let pauses = upgrade.batches.len().saturating_sub(1) as u64;
        self.advance_time(here, Ms(upgrade.pause.0.saturating_mul(pauses)));
    }

    /// Returns the IDs of a node's upgrades that have not been rolled back, in order.
    fn applied_upgrades(&self, name: &str) -> Vec<String> {
        let mut on: Vec<String> = Vec::new();
        for (_, upgrade) in self.plan.upgrades() {
            match &upgrade.undoes {
                Some(undone) => on.retain(|id| id != undone),
                None if upgrade.nodes().any(|node| node == name) => on.push(upgrade.id.clone()),
                None => {}
            }
        }
        on
    }

    /// Returns a node's config overrides after its earlier upgrades and `settings`.
    fn config_after(&self, node: usize, settings: &Settings) -> BTreeMap<String, serde_json::Value> {
        let node = &self.plan.network.nodes[node];
        let on = self.applied_upgrades(&node.name);
        let earlier = self.plan.upgrades().filter(|(_, upgrade)| on.contains(&upgrade.id));
        let mut config = node.config.clone();
        config.extend(earlier.flat_map(|(_, upgrade)| upgrade.settings.config.clone()));
        config.extend(settings.config.clone());
        config
    }

    /// Validates a `rollback` and plans it as a reverse upgrade.
    pub(super) fn rollback(&mut self, here: &StepContext, rollback: &At<raw::Rollback>) -> Option<Action> {
        let raw::Rollback { of, table: _ } = &rollback.value;
        let of = of.as_ref()?;
        self.resolve_ref(of, RefKind::AnyUpgrade)?;
        let (step, undone) = self.plan.upgrades().find(|(_, upgrade)| upgrade.id == of.value)?;
        let (index, undone) = (step.index, undone.clone());
        let under_way = self.unjoined_steps().any(|step| step.index == index);
        if under_way {
            let message = format!("upgrade `{}` may still be running", of.value);
            let help = format!(
                "wait for it first: `join = {{ id = \"{}\", within = \"5m\" }}`",
                of.value
            );
            return self.reject(code::UPGRADE, &of.at, message, "runs in the background", &help);
        }
        let nodes: Nodes = undone.nodes().filter_map(|name| self.plan.node_index(name)).collect();
        for name in undone.nodes() {
            let on = self.applied_upgrades(name);
            if !on.contains(&undone.id) {
                let message = format!("upgrade `{}` has already been rolled back", of.value);
                return self.reject(
                    code::UPGRADE,
                    &of.at,
                    message,
                    "nothing to roll back",
                    "remove this step",
                );
            }
            if let Some(last) = on.into_iter().next_back().filter(|last| *last != undone.id) {
                let message = format!("the later step `{last}` has also changed `{name}`");
                let help = if self
                    .plan
                    .upgrades()
                    .any(|(_, other)| other.id == last && other.keys.is_some())
                {
                    "a key has moved since then; use an `upgrade` to the previous version instead".to_owned()
                } else {
                    format!("roll that back first: `rollback = {{ of = \"{last}\" }}`")
                };
                return self.reject(
                    code::UPGRADE,
                    &of.at,
                    message,
                    "not the node's most recent upgrade",
                    &help,
                );
            }
        }
        let before: BTreeSet<String> = undone
            .nodes()
            .filter_map(|name| self.plan.version_before(name, &undone.id).map(str::to_owned))
            .collect();
        let mut before = before.into_iter();
        let (Some(to), None) = (before.next(), before.next()) else {
            let message = format!("the nodes of `{}` ran different versions before the upgrade", of.value);
            let help = "use a separate `upgrade` for each previous version";
            return self.reject(code::UPGRADE, &of.at, message, "ambiguous target version", help);
        };
        let to = At {
            key: of.key.clone(),
            at: of.at.clone(),
            value: to,
        };
        let expect_version = self.expected_version(&to, None)?;
        let place = At {
            key: of.key.clone(),
            at: of.at.clone(),
            value: Vec::new(),
        };
        self.require_up(&nodes, &place, true)?;
        for node in nodes {
            self.node_versions[node].clone_from(&to.value);
        }
        let backwards = undone.batches.iter().rev().enumerate();
        let upgrade = Upgrade {
            id: here.id.clone(),
            to: to.value,
            settings: Settings::default(),
            undoes: Some(undone.id),
            keys: None,
            halt: None,
            proposal: None,
            strategy: if undone.strategy == Strategy::AtHeight {
                Strategy::AllAtOnce
            } else {
                undone.strategy
            },
            batches: backwards.map(|(at, one)| batch(&here.id, at, one.nodes())).collect(),
            pause: undone.pause,
            gate: undone.gate,
            on_failure: OnFailure::Stop,
            expect_version,
            max_unavailable: undone.max_unavailable,
        };
        self.advance_by_pauses(here, &upgrade);
        Some(Action::Upgrade(upgrade))
    }

    /// Checks that no node inherits its version or settings from an upgrade that may have been rolled back or may not
    /// have reached it. Node specs are built before the run, from all earlier upgrades.
    fn require_known_base(&mut self, here: &StepContext, moved: &Nodes, keeps_version: bool) -> Option<()> {
        let doubtful = self.names(moved).into_iter().find_map(|name| {
            let on = self.applied_upgrades(&name);
            let (_, upgrade) = self.plan.upgrades().find(|(step, upgrade)| {
                let version = keeps_version && on.last() == Some(&upgrade.id);
                let settings = on.contains(&upgrade.id) && !upgrade.settings.is_empty();
                let first = (upgrade.batches.first()).is_some_and(|batch| batch.nodes().contains(&name));
                step.continue_on_failure && !(first && upgrade.on_failure == OnFailure::Stop) && (version || settings)
            })?;
            let id = &upgrade.id;
            Some(match upgrade.on_failure {
                OnFailure::Stop => format!(
                    "upgrade `{id}` may fail before it reaches `{name}`, but this step would still apply its changes"
                ),
                OnFailure::Rollback | OnFailure::Restore => {
                    format!(
                        "upgrade `{id}` may fail and roll back, but this step would reapply its changes to `{name}`"
                    )
                }
            })
        });
        let Some(message) = doubtful else { return Some(()) };
        let help = "remove `continue` from that upgrade, or move this step before it; if it changes no settings, \
                    setting `to` here is enough";
        self.reject(
            code::UPGRADE,
            &here.key,
            message,
            "depends on an upgrade that may fail",
            help,
        )
    }

    /// Returns the version that all of the nodes currently run, for a step that does not change it.
    pub(super) fn common_version(&mut self, here: &StepContext, moved: &Nodes) -> Option<At<String>> {
        self.require_known_base(here, moved, true)?;
        let mut versions: Vec<String> = moved.iter().map(|node| self.node_versions[*node].clone()).collect();
        versions.sort();
        versions.dedup();
        let [version] = versions.as_slice() else {
            let message = format!(
                "these nodes run different versions at this step: {}",
                versions.join(", ")
            );
            let help = "use a separate step for each version, or set `to`";
            return self.reject(code::UPGRADE, &here.key, message, "ambiguous version", help);
        };
        Some(At {
            key: here.key.clone(),
            at: here.key.clone(),
            value: version.clone(),
        })
    }

    /// Validates `height`, `plan` and `on_failure`. Returns the halt height, the governance proposal and the failure
    /// policy.
    fn halt_and_failure_policy(
        &mut self,
        here: &StepContext,
        (strategy, height, plan): (Strategy, Option<&At<u64>>, Option<&At<String>>),
        on_failure: Option<&At<raw::OnFailure>>,
        moved: &Nodes,
    ) -> Option<(Option<u64>, Option<Proposal>, OnFailure)> {
        let (halt, proposal) = match (strategy, height, plan) {
            (_, _, Some(plan)) => (None, Some(self.proposal(here, strategy, height, plan)?)),
            (Strategy::AtHeight, _, None) => (Some(self.halt_height(here, height, moved)?), None),
            (_, Some(height), None) => {
                let help = "use `strategy = \"at-height\"`; to start the upgrade at a height, use `when = { height = \
                            40, within = \"1m\" }`";
                return self.reject(
                    code::UPGRADE,
                    &height.key,
                    "`height` only applies to `strategy = \"at-height\"`",
                    "no effect",
                    help,
                );
            }
            _ => (None, None),
        };
        match on_failure {
            Some(what) if what.0 != OnFailure::Stop && strategy == Strategy::AtHeight => {
                let message = "an \"at-height\" upgrade cannot roll back on failure: the nodes would halt at the same \
                               height again";
                let help = "remove `on_failure`; a `rollback` step reverts the upgrade without the halt height";
                self.reject(
                    code::UPGRADE,
                    &what.at,
                    message,
                    "not supported with \"at-height\"",
                    help,
                )
            }
            Some(what) if what.0 == OnFailure::Restore => {
                self.require_single_component(&what.at)?;
                if self.adapter?.info().signing_state_files.is_none() && moved.iter().any(|node| self.powers[*node] > 0)
                {
                    let message = "restoring a validator on this chain resets its signing state, so it may double-sign";
                    let help = "use `on_failure = \"rollback\"`, which keeps the current data";
                    return self.reject(code::UPGRADE, &what.at, message, "risks double-signing", help);
                }
                Some((halt, proposal, what.0))
            }
            what => Some((halt, proposal, what.map_or(OnFailure::Stop, |what| what.0))),
        }
    }

    /// Validates the governance upgrade plan that halts the nodes.
    fn proposal(
        &mut self,
        here: &StepContext,
        strategy: Strategy,
        height: Option<&At<u64>>,
        plan: &At<String>,
    ) -> Option<Proposal> {
        let adapter = self.adapter?;
        let Some(voting) = adapter
            .capabilities()
            .governance
            .map(|governance| governance.voting_period(&self.plan.network))
        else {
            let message = format!("{} does not support upgrades through governance", adapter.info().name);
            let help = "remove `plan`; it only applies to Cosmos SDK chains";
            return self.reject(
                code::UNSUPPORTED,
                &plan.key,
                message,
                "not supported on this chain",
                help,
            );
        };
        if strategy != Strategy::AtHeight {
            let help = "add `strategy = \"at-height\"`";
            return self.reject(
                code::UPGRADE,
                &plan.key,
                "`plan` halts all nodes at the same height, so it requires the \"at-height\" strategy",
                "wrong strategy",
                help,
            );
        }
        if plan.value.trim().is_empty() {
            let help = "use the plan name that the new binary knows, for example \"v045-to-v046\"";
            return self.reject(code::UPGRADE, &plan.at, "`plan` must not be empty", "empty", help);
        }
        let Some(_) = height else {
            let help = "add a height after the end of the vote, for example `height = 40`";
            return self.reject(
                code::UPGRADE,
                &here.key,
                "`plan` requires `height`",
                "missing `height`",
                help,
            );
        };
        Some(Proposal {
            plan: plan.value.clone(),
            height: self.number_in_range(height, "height", 2, u64::MAX / 2)?,
            voting,
        })
    }

    /// Validates a `plan` without a new version or settings. It halts the chain for the rest of the run.
    fn plan_without_upgrade(
        &mut self,
        here: &StepContext,
        upgrade: &raw::Upgrade,
        plan: &At<String>,
    ) -> Option<Action> {
        let is_unused = |(key, _): &&(String, _)| !["strategy", "height", "plan"].contains(&key.as_str());
        if let Some((key, at)) = upgrade.table.iter().find(is_unused) {
            let message = format!("`{key}` has no effect: without `to` or new settings, no node is upgraded");
            let help = "add `to = \"…\"` with a version that knows the plan, or remove this key";
            return self.reject(code::UPGRADE, at, message, "no effect", help);
        }
        let strategy = upgrade
            .strategy
            .as_ref()
            .map_or(Strategy::Rolling, |strategy| strategy.0);
        let proposal = self.proposal(here, strategy, upgrade.height.as_ref(), plan)?;
        let nodes = self.nodes_to_upgrade(here, None, None)?;
        let targets = Targets::Nodes(self.names(&nodes));
        let fault = basic_fault(here, FaultKind::Halt(proposal), targets, FaultDuration::UntilHealed);
        Some(self.track_fault(fault))
    }

    /// Validates the height at which the nodes exit. It is set in their initial configuration, or by their previous
    /// upgrade.
    fn halt_height(&mut self, here: &StepContext, height: Option<&At<u64>>, moved: &Nodes) -> Option<u64> {
        let adapter = self.adapter?;
        let Some(key) = adapter.info().halt_key else {
            let message = format!("{} does not support halting at a height", adapter.info().name);
            let help =
                "use another strategy, for example \"all-at-once\" with `when = { height = 40, within = \"1m\" }`";
            return self.reject(
                code::UNSUPPORTED,
                &here.key,
                message,
                "not supported on this chain",
                help,
            );
        };
        let Some(place) = height else {
            let help = "add the last height before the upgrade, for example `height = 40`";
            return self.reject(
                code::UPGRADE,
                &here.key,
                "`strategy = \"at-height\"` requires `height`",
                "missing `height`",
                help,
            );
        };
        let height = self.number_in_range(height, "height", 2, u64::MAX / 2)?;
        for &node in moved {
            let name = self.plan.network.nodes[node].name.clone();
            let earlier = (self.plan.upgrades())
                .filter(|(_, upgrade)| upgrade.halt.is_some() && upgrade.nodes().any(|other| *other == name))
                .last()
                .and_then(|(_, upgrade)| upgrade.halt);
            let at_first = self.plan.network.config.contains_key(key) || {
                let own = &mut self.plan.network.nodes[node].config;
                earlier.is_none() && own.insert(key.to_owned(), height.into()).is_some()
            };
            if at_first {
                let help = "remove that key; this step sets it";
                let message = format!("the configuration of `{name}` already sets `{key}`");
                return self.reject(code::UPGRADE, &place.at, message, "conflicting halt height", help);
            }
            if let Some(earlier) = earlier.filter(|earlier| *earlier >= height) {
                let message = format!("`{name}` already halts at height {earlier} in an earlier upgrade");
                return self.reject(
                    code::UPGRADE,
                    &place.at,
                    message,
                    "must be after the earlier halt",
                    "use a greater height",
                );
            }
        }
        Some(height)
    }

    /// Checks that the nodes keep their data when their pods are replaced.
    pub(super) fn require_persistent_data(&mut self, here: &StepContext) -> bool {
        let kept = self.plan.network.persistence;
        if !kept.is_lost(true) {
            return true;
        }
        let message = format!(
            "this step replaces the nodes, which would lose their data with `persistence = \"{}\"`",
            kept.as_str()
        );
        let _: Option<()> = self.reject(
            code::UPGRADE,
            &here.key,
            message,
            "requires a persistent volume",
            "use `persistence = \"volume\"`, or remove `persistence`",
        );
        false
    }

    fn gate(&mut self, gate: Option<&At<raw::Gate>>) -> Option<Gate> {
        let start = self.plan.timeouts.start;
        let Some(raw::Gate {
            blocks,
            within,
            table: _,
        }) = gate.map(|gate| &gate.value)
        else {
            return Some(Gate {
                blocks: DEFAULT_GATE_BLOCKS,
                within: start,
            });
        };
        let blocks = match blocks {
            Some(_) => self.number_in_range(blocks.as_ref(), "blocks", 1, MAX_COUNT),
            None => Some(DEFAULT_GATE_BLOCKS),
        };
        let within = match within {
            Some(_) => self.check_timeout(within.as_ref()),
            None => Some(start),
        };
        Some(Gate {
            blocks: blocks?,
            within: within?,
        })
    }

    /// Returns the batch size. For a canary, it applies after the first node.
    fn batch_size(&mut self, here: &StepContext, strategy: Strategy, batch: Option<&At<u64>>) -> Option<usize> {
        match (strategy, batch) {
            (Strategy::Batch | Strategy::Canary, Some(_)) => {
                let size = self.number_in_range(batch, "batch", 1, MAX_COUNT)?;
                usize::try_from(size).ok()
            }
            (Strategy::Batch, None) | (Strategy::Rolling | Strategy::AllAtOnce, Some(_))
                if self.step_has_parse_error =>
            {
                None
            }
            (Strategy::Batch, None) => self.reject(
                code::UPGRADE,
                &here.key,
                "`strategy = \"batch\"` requires a batch size",
                "missing `batch`",
                "add `batch = 2`, or use \"rolling\" to upgrade one node at a time",
            ),
            (Strategy::Rolling | Strategy::AllAtOnce | Strategy::AtHeight, Some(size)) => self.reject(
                code::UPGRADE,
                &size.key,
                format!("`batch` does not apply to `strategy = \"{}\"`", strategy.as_str()),
                "no effect",
                "remove `batch`, or use `strategy = \"batch\"`",
            ),
            (Strategy::Rolling | Strategy::Canary, None) => Some(1),
            (Strategy::AllAtOnce | Strategy::AtHeight, None) => Some(usize::MAX),
        }
    }

    /// Returns the version string that upgraded nodes must report, which is needed to verify the upgrade.
    pub(super) fn expected_version(&mut self, to: &At<String>, given: Option<&At<String>>) -> Option<String> {
        self.require_query(RpcData::Version, &to.at)?;
        if let Some(given) = given {
            return Some(given.value.clone());
        }
        let version = self.plan.versions.get(&to.value)?;
        if let Some(reported_version) = &version.reported_version {
            return Some(reported_version.clone());
        }
        if self.step_has_parse_error {
            return None;
        }
        let message = format!(
            "cannot verify the upgrade: the version string that \"{}\" reports is unknown",
            to.value
        );
        let help = format!(
            "add `reported_version = \"…\"` to [versions.\"{}\"], or `expect_version = \"…\"` here",
            to.value
        );
        self.reject(code::UPGRADE, &to.at, message, "reported version unknown", &help)
    }

    /// Resolves the nodes to upgrade. With `to`, none of them may already run that version.
    fn nodes_to_upgrade(
        &mut self,
        here: &StepContext,
        to: Option<&At<String>>,
        nodes: Option<&At<Selectors>>,
    ) -> Option<Nodes> {
        let version = to.map_or("", |to| to.value.as_str());
        let old = |check: &Self, node: &usize| to.is_none() || check.node_versions[*node] != version;
        let Some(selectors) = nodes else {
            if !self.nodes_known {
                return None;
            }
            let free = self.timeline.healthy_nodes();
            let moved: Nodes = free.into_iter().filter(|node| old(self, node)).collect();
            if moved.is_empty() {
                return self.reject(
                    code::EMPTY_SELECTION,
                    &here.key,
                    format!(
                        "no nodes to upgrade: every started node already runs version \"{version}\" or has an active \
                         fault"
                    ),
                    "no eligible nodes",
                    "list the nodes explicitly, heal a fault first, or choose another version",
                );
            }
            return Some(moved);
        };
        let nodes = self.select(selectors)?;
        if !self.require_started(&nodes, selectors) {
            return None;
        }
        self.require_up(&nodes, selectors, true)?;
        let there: Nodes = nodes.iter().copied().filter(|node| !old(self, node)).collect();
        if !there.is_empty() {
            let names = list(&self.names(&there), 6);
            return self.reject(
                code::UPGRADE,
                &selectors.at,
                format!("nodes already running version \"{version}\": {names}"),
                "no effect",
                "exclude these nodes, or choose another version",
            );
        }
        Some(nodes)
    }

    /// Reports existing configuration keys that the target version does not accept.
    fn recheck_config(&mut self, to: &At<String>, moved: &Nodes) {
        let nodes = &self.plan.network.nodes;
        let known = |version: &String| *version == to.value;
        let of_group = |group: &String| moved.iter().any(|node| nodes[*node].group == *group);
        let checked = |group: &Option<String>| match group {
            // The network's config was already checked against every initial version.
            None => known(&self.plan.network.version) || nodes.iter().any(|node| known(&node.version)),
            Some(group) => !of_group(group) || nodes.iter().any(|node| node.group == *group && known(&node.version)),
        };
        let configs: Vec<_> = (self.configs.iter())
            .filter(|(group, _)| !checked(group))
            .map(|(_, config)| config.clone())
            .collect();
        let before = self.problems.len();
        for config in &configs {
            self.check_config(Some(config), &to.value);
        }
        let found: Vec<Problem> = self.problems.drain(before..).collect();
        let here = |problem: Problem| problem.related(&to.at, "nodes are upgraded to this version here");
        for problem in found.into_iter().map(here) {
            let same = |other: &Problem| (other.code, &other.span) == (problem.code, &problem.span);
            if !self.problems.iter().any(same) {
                self.problems.push(problem);
            }
        }
    }

    /// Reports batches that are larger than `max_unavailable`. Quorum analysis checks whether the chain tolerates that
    /// value.
    fn check_max_unavailable(&mut self, upgrade: &Upgrade, bound: Option<&At<u64>>) {
        let (Some(most), Some(at)) = (upgrade.max_unavailable, bound) else {
            return;
        };
        if upgrade.max_batch_size() > most {
            let message = format!(
                "a batch takes down {} nodes, but `max_unavailable` is {most}",
                upgrade.max_batch_size()
            );
            let help = "use `strategy = \"batch\"` with a smaller `batch`, or \"rolling\"";
            let _: Option<()> = self.reject(code::UPGRADE, &at.at, message, "smaller than the batch size", help);
        }
    }
}

/// Splits the nodes into batches, each with an upgrade fault and a rollback fault.
fn batches(id: &str, strategy: Strategy, names: &[NodeName], size: usize) -> Vec<Batch> {
    let (first, rest) = match strategy {
        Strategy::Canary => names.split_at(1),
        Strategy::Rolling | Strategy::Batch | Strategy::AllAtOnce | Strategy::AtHeight => names.split_at(0),
    };
    let parts = first.chunks(1).chain(rest.chunks(size.min(names.len()).max(1)));
    parts.enumerate().map(|(at, nodes)| batch(id, at, nodes)).collect()
}

pub(super) fn batch(id: &str, at: usize, nodes: &[NodeName]) -> Batch {
    let fault = |id: String| Fault {
        id,
        kind: FaultKind::Upgrade,
        targets: Targets::Nodes(nodes.to_vec()),
        duration: FaultDuration::Immediate,
        component: None,
        wipe: false,
        on_restart: OnRestart::default(),
    };
    Batch {
        forward: fault(format!("{id}.{}", at + 1)),
        rollback: fault(format!("{id}.back.{}", at + 1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canary_is_a_separate_first_batch() {
        let names: Vec<NodeName> = (0..5).map(|index| format!("v-{index}")).collect();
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
