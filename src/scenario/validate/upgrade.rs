//! Upgrades: which nodes move to which version, in which batches.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::scenario as code;
use trialnet_model::upgrade::{Batch, Gate, OnFailure, Proposal, Settings, Strategy, Upgrade};
use trialnet_model::{Action, Fault, FaultKind, Lasts, Ms, NodeName, OnRestart, Targets, Told};

use super::faults::plain;
use super::{Check, Here, Refer};
use crate::diag::{Problem, list};
use crate::raw;
use crate::raw::{At, Selectors};
use crate::select::Nodes;

/// How many blocks the network has to grow by after a batch, where the file does not say.
pub(super) const GROW: u64 = 2;
/// The most nodes of a batch, and the most blocks of a gate.
const MOST: u64 = 1_000_000;

impl Check<'_> {
    pub(super) fn upgrade(&mut self, here: &Here, upgrade: &At<raw::Upgrade>) -> Option<Action> {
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
        let given = |key: &str| keys.iter().any(|(seen, _)| seen == key);
        let set = ["config", "env", "args"].into_iter().any(given);
        if !set && !given("to") {
            if let Some(plan) = plan {
                return self.nobody_moves(here, &upgrade.value, plan);
            }
            let help = "add `to = \"…\"`, a version, or settings: `config`, `env`, `args`";
            return self.odd(
                code::UPGRADE,
                &here.key,
                "this upgrade changes nothing",
                "to what?",
                help,
            );
        }
        let good = self.data_stay(here);
        let pause = match pause {
            Some(_) => self.lasting(pause.as_ref()),
            None => Some(Ms(0)),
        };
        let gate = self.gate(gate.as_ref());
        let strategy = strategy.as_ref().map_or(Strategy::Rolling, |strategy| strategy.0);
        let size = self.batch(here, strategy, batch.as_ref());
        let bound = match max_unavailable {
            Some(_) => Some(self.number(max_unavailable.as_ref(), "max_unavailable", 1, MOST)?),
            None => None,
        };
        let (to, expected, moved) = match to {
            Some(to) => {
                self.version(to);
                let expected = self.called(to, expect_version.as_ref())?;
                let moved = self.moved(here, Some(to).filter(|_| !set), nodes.as_ref())?;
                self.builds_on_known(here, &moved, false)?;
                (to.clone(), expected, moved)
            }
            None if given("to") => return None,
            None => {
                let moved = self.moved(here, None, nodes.as_ref())?;
                let to = self.one_version(here, &moved)?;
                let expected = self.called(&to, expect_version.as_ref())?;
                (to, expected, moved)
            }
        };
        self.config_of(&to, &moved);
        let settings = self.settings_of(&upgrade.value, &to, &moved);
        let stops = (strategy, height.as_ref(), plan.as_ref());
        let (halt, proposal, on_failure) = self.ends(here, stops, on_failure.as_ref(), &moved)?;
        let names = self.names(&moved);
        for node in moved {
            self.runs[node].clone_from(&to.value);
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
        self.pauses(here, &upgrade);
        self.within_bound(&upgrade, max_unavailable.as_ref());
        good.then_some(Action::Upgrade(upgrade))
    }

    /// What the nodes that move are given besides their version.
    fn settings_of(&mut self, upgrade: &raw::Upgrade, to: &At<String>, moved: &Nodes) -> Settings {
        let raw::Upgrade { config, env, args, .. } = upgrade;
        let named = env.iter().flat_map(|env| &env.value.0);
        let settings = Settings {
            config: self.config_of_nodes(config.as_ref(), &to.value),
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
        self.together(config.as_ref(), &after);
        settings
    }

    /// Time that passes for certain between the batches.
    fn pauses(&mut self, here: &Here, upgrade: &Upgrade) {
        let pauses = upgrade.batches.len().saturating_sub(1) as u64;
        self.passes(here, Ms(upgrade.pause.0.saturating_mul(pauses)));
    }

    /// The upgrades of a node that were not taken back, in their order.
    fn upgrades_on(&self, name: &str) -> Vec<String> {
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

    /// A node's own configuration keys when it has these settings too.
    fn config_after(&self, node: usize, settings: &Settings) -> BTreeMap<String, serde_json::Value> {
        let node = &self.plan.network.nodes[node];
        let on = self.upgrades_on(&node.name);
        let earlier = self.plan.upgrades().filter(|(_, upgrade)| on.contains(&upgrade.id));
        let mut config = node.config.clone();
        config.extend(earlier.flat_map(|(_, upgrade)| upgrade.settings.config.clone()));
        config.extend(settings.config.clone());
        config
    }

    /// An upgrade the other way.
    pub(super) fn rollback(&mut self, here: &Here, rollback: &At<raw::Rollback>) -> Option<Action> {
        let raw::Rollback { of, table: _ } = &rollback.value;
        let of = of.as_ref()?;
        self.refer(of, Refer::Moved)?;
        let (step, undone) = self.plan.upgrades().find(|(_, upgrade)| upgrade.id == of.value)?;
        let (index, undone) = (step.index, undone.clone());
        let under_way = self.beside().any(|step| step.index == index);
        if under_way {
            let message = format!("`{}` may still be under way", of.value);
            let help = format!(
                "wait for it before: `join = {{ id = \"{}\", within = \"5m\" }}`",
                of.value
            );
            return self.odd(code::UPGRADE, &of.at, message, "in the background", &help);
        }
        let nodes: Nodes = undone.nodes().filter_map(|name| self.plan.node_index(name)).collect();
        for name in undone.nodes() {
            let on = self.upgrades_on(name);
            if !on.contains(&undone.id) {
                let message = format!("`{}` is no upgrade that is still on", of.value);
                return self.odd(
                    code::UPGRADE,
                    &of.at,
                    message,
                    "nothing to take back",
                    "leave this step out",
                );
            }
            if let Some(last) = on.into_iter().next_back().filter(|last| *last != undone.id) {
                let message = format!("`{last}` has changed `{name}` since");
                let help = if self
                    .plan
                    .upgrades()
                    .any(|(_, other)| other.id == last && other.keys.is_some())
                {
                    "a key has moved since: go back by an `upgrade` to the version of before".to_owned()
                } else {
                    format!("take that back first: `rollback = {{ of = \"{last}\" }}`")
                };
                return self.odd(
                    code::UPGRADE,
                    &of.at,
                    message,
                    "not the last of its nodes' upgrades",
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
            let message = format!("the nodes of `{}` were of different versions before", of.value);
            let help = "move them by an `upgrade` for each version, to that version";
            return self.odd(code::UPGRADE, &of.at, message, "back to which?", help);
        };
        let to = At {
            key: of.key.clone(),
            at: of.at.clone(),
            value: to,
        };
        let expect_version = self.called(&to, None)?;
        let place = At {
            key: of.key.clone(),
            at: of.at.clone(),
            value: Vec::new(),
        };
        self.none_down(&nodes, &place, true)?;
        for node in nodes {
            self.runs[node].clone_from(&to.value);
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
        self.pauses(here, &upgrade);
        Some(Action::Upgrade(upgrade))
    }

    /// What a node becomes is made before the run, from all its upgrades so far: so it must not take its version or settings from one that may have gone back, or never have come to it.
    fn builds_on_known(&mut self, here: &Here, moved: &Nodes, keeps_version: bool) -> Option<()> {
        let doubtful = self.names(moved).into_iter().find_map(|name| {
            let on = self.upgrades_on(&name);
            let (_, upgrade) = self.plan.upgrades().find(|(step, upgrade)| {
                let version = keeps_version && on.last() == Some(&upgrade.id);
                let settings = on.contains(&upgrade.id) && !upgrade.settings.is_empty();
                let first = (upgrade.batches.first()).is_some_and(|batch| batch.nodes().contains(&name));
                step.go_on && !(first && upgrade.on_failure == OnFailure::Stop) && (version || settings)
            })?;
            let id = &upgrade.id;
            Some(match upgrade.on_failure {
                OnFailure::Stop => format!(
                    "`{id}` may have failed before it came to `{name}`, and this would give it what that brought"
                ),
                OnFailure::Rollback | OnFailure::Restore => {
                    format!("`{id}` may have failed and gone back, and this would give `{name}` again what it brought")
                }
            })
        });
        let Some(message) = doubtful else { return Some(()) };
        let help = "leave `continue` out there, or put this step before it; after one without settings an `upgrade` with `to` will do";
        self.odd(code::UPGRADE, &here.key, message, "on top of what?", help)
    }

    /// The version of nodes that keep it.
    pub(super) fn one_version(&mut self, here: &Here, moved: &Nodes) -> Option<At<String>> {
        self.builds_on_known(here, moved, true)?;
        let mut versions: Vec<String> = moved.iter().map(|node| self.runs[*node].clone()).collect();
        versions.sort();
        versions.dedup();
        let [version] = versions.as_slice() else {
            let message = format!("these nodes run different versions here: {}", versions.join(", "));
            let help = "change the settings of each version's nodes by a step of its own, or say `to`";
            return self.odd(code::UPGRADE, &here.key, message, "which one?", help);
        };
        Some(At {
            key: here.key.clone(),
            at: here.key.clone(),
            value: version.clone(),
        })
    }

    /// Whether the nodes end by themselves at a height, or stand still there for a plan; and what follows on a failure.
    fn ends(
        &mut self,
        here: &Here,
        (strategy, height, plan): (Strategy, Option<&At<u64>>, Option<&At<String>>),
        on_failure: Option<&At<raw::OnFailure>>,
        moved: &Nodes,
    ) -> Option<(Option<u64>, Option<Proposal>, OnFailure)> {
        let (halt, proposal) = match (strategy, height, plan) {
            (_, _, Some(plan)) => (None, Some(self.proposal(here, strategy, height, plan)?)),
            (Strategy::AtHeight, _, None) => (Some(self.halt_height(here, height, moved)?), None),
            (_, Some(height), None) => {
                let help = "use `strategy = \"at-height\"`; to begin at a height, say `when = { height = 40, within = \"1m\" }`";
                return self.odd(
                    code::UPGRADE,
                    &height.key,
                    "`height` is for \"at-height\"",
                    "no effect",
                    help,
                );
            }
            _ => (None, None),
        };
        match on_failure {
            Some(what) if what.0 != OnFailure::Stop && strategy == Strategy::AtHeight => {
                let message = "what stops at a height would do so at once again, if it went back";
                let help = "leave `on_failure` out; a `rollback` step takes it back without the height";
                self.odd(code::UPGRADE, &what.at, message, "no way back", help)
            }
            Some(what) if what.0 == OnFailure::Restore => {
                self.data_in_one_place(&what.at)?;
                if self.adapter?.signed().is_none() && moved.iter().any(|node| self.powers[*node] > 0) {
                    let message = "with the data of before, a validator of this chain has forgotten what it signed and may sign twice";
                    let help = "use `on_failure = \"rollback\"`, which leaves it the data that it has";
                    return self.odd(code::UPGRADE, &what.at, message, "older data", help);
                }
                Some((halt, proposal, what.0))
            }
            what => Some((halt, proposal, what.map_or(OnFailure::Stop, |what| what.0))),
        }
    }

    /// The plan that stops the nodes.
    fn proposal(
        &mut self,
        here: &Here,
        strategy: Strategy,
        height: Option<&At<u64>>,
        plan: &At<String>,
    ) -> Option<Proposal> {
        let adapter = self.adapter?;
        let Some(voting) = adapter
            .governance()
            .map(|governance| governance.voting(&self.plan.network))
        else {
            let message = format!("no governance of {} decides on upgrades", adapter.name());
            let help = "leave `plan` out; it is for chains of the Cosmos SDK";
            return self.odd(code::NOT_OFFERED, &plan.key, message, "not on this chain", help);
        };
        if strategy != Strategy::AtHeight {
            let help = "add `strategy = \"at-height\"`";
            return self.odd(
                code::UPGRADE,
                &plan.key,
                "a plan stops all nodes at once",
                "at a height",
                help,
            );
        }
        if plan.value.trim().is_empty() {
            let help = "give the name that the new program knows, for example \"v045-to-v046\"";
            return self.odd(code::UPGRADE, &plan.at, "a plan has a name", "none", help);
        }
        let Some(_) = height else {
            let help = "add `height = 40`, which has to come after the vote";
            return self.odd(code::UPGRADE, &here.key, "a plan needs a `height`", "at which?", help);
        };
        Some(Proposal {
            plan: plan.value.clone(),
            height: self.number(height, "height", 2, u64::MAX / 2)?,
            voting,
        })
    }

    /// A plan for which nobody has the program: the chain stands still, and nothing in the file ends that.
    fn nobody_moves(&mut self, here: &Here, upgrade: &raw::Upgrade, plan: &At<String>) -> Option<Action> {
        let odd = |(key, _): &&(String, _)| !["strategy", "height", "plan"].contains(&key.as_str());
        if let Some((key, at)) = upgrade.table.iter().find(odd) {
            let message = format!("`{key}` has no effect: without `to` or settings nobody moves");
            let help = "add `to = \"…\"`, the version that knows the plan, or leave this out";
            return self.odd(code::UPGRADE, at, message, "for whom?", help);
        }
        let strategy = upgrade
            .strategy
            .as_ref()
            .map_or(Strategy::Rolling, |strategy| strategy.0);
        let proposal = self.proposal(here, strategy, upgrade.height.as_ref(), plan)?;
        let nodes = self.moved(here, None, None)?;
        let targets = Targets::Nodes(self.names(&nodes));
        let fault = plain(here, FaultKind::Halt(proposal), targets, Lasts::UntilHealed);
        Some(self.fault(fault))
    }

    /// The height at which nodes end by themselves: their configuration says so from the beginning, or from their last upgrade before it on.
    fn halt_height(&mut self, here: &Here, height: Option<&At<u64>>, moved: &Nodes) -> Option<u64> {
        let adapter = self.adapter?;
        let Some(key) = adapter.halt_key() else {
            let message = format!("a node of {} cannot be told to end at a height", adapter.name());
            let help =
                "use another strategy, for example \"all-at-once\" with `when = { height = 40, within = \"1m\" }`";
            return self.odd(code::NOT_OFFERED, &here.key, message, "not on this chain", help);
        };
        let Some(place) = height else {
            let help = "add `height = 40`: the last height of what they were before";
            return self.odd(
                code::UPGRADE,
                &here.key,
                "\"at-height\" needs a `height`",
                "at which?",
                help,
            );
        };
        let height = self.number(height, "height", 2, u64::MAX / 2)?;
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
                let help = "leave the key out: this step sets it";
                let message = format!("the configuration of `{name}` has `{key}` already");
                return self.odd(code::UPGRADE, &place.at, message, "another height", help);
            }
            if let Some(earlier) = earlier.filter(|earlier| *earlier >= height) {
                let message = format!("`{name}` has ended at height {earlier} before");
                return self.odd(code::UPGRADE, &place.at, message, "not later", "give a greater height");
            }
        }
        Some(height)
    }

    /// An upgrade is one only if the nodes keep their data.
    pub(super) fn data_stay(&mut self, here: &Here) -> bool {
        let kept = self.plan.network.persistence;
        if !kept.is_lost(true) {
            return true;
        }
        let message = format!(
            "an upgrade is of a node with its data, which go with its pod where persistence is \"{}\"",
            kept.word()
        );
        let _: Option<()> = self.odd(
            code::UPGRADE,
            &here.key,
            message,
            "nothing would be left to upgrade",
            "use `persistence = \"volume\"`, or leave it out",
        );
        false
    }

    fn gate(&mut self, gate: Option<&At<raw::Gate>>) -> Option<Gate> {
        let start = self.plan.limits.start;
        let Some(raw::Gate { grow, within, table: _ }) = gate.map(|gate| &gate.value) else {
            return Some(Gate {
                grow: GROW,
                within: start,
            });
        };
        let grow = match grow {
            Some(_) => self.number(grow.as_ref(), "grow", 1, MOST),
            None => Some(GROW),
        };
        let within = match within {
            Some(_) => self.limited(within.as_ref()),
            None => Some(start),
        };
        Some(Gate {
            grow: grow?,
            within: within?,
        })
    }

    /// How many nodes at once, after the first where there is a canary.
    fn batch(&mut self, here: &Here, strategy: Strategy, batch: Option<&At<u64>>) -> Option<usize> {
        match (strategy, batch) {
            (Strategy::Batch | Strategy::Canary, Some(_)) => {
                let size = self.number(batch, "batch", 1, MOST)?;
                usize::try_from(size).ok()
            }
            (Strategy::Batch, None) | (Strategy::Rolling | Strategy::AllAtOnce, Some(_)) if self.broken => None,
            (Strategy::Batch, None) => self.odd(
                code::UPGRADE,
                &here.key,
                "`strategy = \"batch\"` needs to know how many at once",
                "no `batch`",
                "add `batch = 2`, or use \"rolling\", which is one after the other",
            ),
            (Strategy::Rolling | Strategy::AllAtOnce | Strategy::AtHeight, Some(size)) => self.odd(
                code::UPGRADE,
                &size.key,
                format!("`batch` does not go with `strategy = \"{}\"`", strategy.word()),
                "no effect",
                "leave it out, or use `strategy = \"batch\"`",
            ),
            (Strategy::Rolling | Strategy::Canary, None) => Some(1),
            (Strategy::AllAtOnce | Strategy::AtHeight, None) => Some(usize::MAX),
        }
    }

    /// What a node of the new version has to call itself: without that nobody could tell that it runs.
    pub(super) fn called(&mut self, to: &At<String>, given: Option<&At<String>>) -> Option<String> {
        self.told(Told::Version, &to.at)?;
        if let Some(given) = given {
            return Some(given.value.clone());
        }
        let version = self.plan.versions.get(&to.value)?;
        if let Some(reports) = &version.reports {
            return Some(reports.clone());
        }
        if self.broken {
            return None;
        }
        let message = format!(
            "nothing says what a node of version \"{}\" calls itself, so that nobody could tell that it runs",
            to.value
        );
        let help = format!(
            "add `reports = \"…\"` to [versions.\"{}\"], or `expect_version = \"…\"` here",
            to.value
        );
        self.odd(code::UPGRADE, &to.at, message, "cannot be verified", &help)
    }

    /// Whom it moves; where only the version changes, nobody who has it.
    fn moved(&mut self, here: &Here, to: Option<&At<String>>, nodes: Option<&At<Selectors>>) -> Option<Nodes> {
        let version = to.map_or("", |to| to.value.as_str());
        let old = |check: &Self, node: &usize| to.is_none() || check.runs[*node] != version;
        let Some(selectors) = nodes else {
            if !self.sound {
                return None;
            }
            let free = self.timeline.free();
            let moved: Nodes = free.into_iter().filter(|node| old(self, node)).collect();
            if moved.is_empty() {
                return self.odd(
                    code::EMPTY_SELECTION,
                    &here.key,
                    format!("no started node without a declared fault runs another version than \"{version}\" here"),
                    "nobody is left to move",
                    "name the nodes, heal a fault first, or move to another version",
                );
            }
            return Some(moved);
        };
        let nodes = self.select(selectors)?;
        if !self.all_started(&nodes, selectors) {
            return None;
        }
        self.none_down(&nodes, selectors, true)?;
        let there: Nodes = nodes.iter().copied().filter(|node| !old(self, node)).collect();
        if !there.is_empty() {
            let names = list(&self.names(&there), 6);
            return self.odd(
                code::UPGRADE,
                &selectors.at,
                format!("already of version \"{version}\" here: {names}"),
                "nothing would change",
                "leave them out, or move them to another version",
            );
        }
        Some(nodes)
    }

    /// Configuration keys that the new version would not take.
    fn config_of(&mut self, to: &At<String>, moved: &Nodes) {
        let nodes = &self.plan.network.nodes;
        let known = |version: &String| *version == to.value;
        let of_group = |group: &String| moved.iter().any(|node| nodes[*node].group == *group);
        let checked = |group: &Option<String>| match group {
            // The network's own keys were checked for every version that nodes have at first.
            None => known(&self.plan.network.version) || nodes.iter().any(|node| known(&node.version)),
            Some(group) => !of_group(group) || nodes.iter().any(|node| node.group == *group && known(&node.version)),
        };
        let configs: Vec<_> = (self.configs.iter())
            .filter(|(group, _)| !checked(group))
            .map(|(_, config)| config.clone())
            .collect();
        let before = self.problems.len();
        for config in &configs {
            self.config(Some(config), &to.value);
        }
        let found: Vec<Problem> = self.problems.drain(before..).collect();
        let here = |problem: Problem| problem.related(&to.at, "to which nodes move here");
        for problem in found.into_iter().map(here) {
            let same = |other: &Problem| (other.code, &other.span) == (problem.code, &problem.span);
            if !self.problems.iter().any(same) {
                self.problems.push(problem);
            }
        }
    }

    /// Complains about batches that are larger than the file's own bound; what the bound means for the quorum is for the forecast to say.
    fn within_bound(&mut self, upgrade: &Upgrade, bound: Option<&At<u64>>) {
        let (Some(most), Some(at)) = (upgrade.max_unavailable, bound) else {
            return;
        };
        if upgrade.widest() > most {
            let message = format!(
                "{} nodes are away at once, but `max_unavailable` is {most}",
                upgrade.widest()
            );
            let help = "move fewer at once: `strategy = \"batch\"` with a smaller `batch`, or \"rolling\"";
            let _: Option<()> = self.odd(code::UPGRADE, &at.at, message, "less than a batch has", help);
        }
    }
}

/// The batches, each with its two faults.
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
        lasts: Lasts::Itself,
        component: None,
        wipe: false,
        on_restart: OnRestart::default(),
    };
    Batch {
        forth: fault(format!("{id}.{}", at + 1)),
        back: fault(format!("{id}.back.{}", at + 1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canary_goes_first_and_alone() {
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
        assert_eq!(canary.len(), 1, "there may be nobody after it");
        assert_eq!(
            (canary[0].forth.id.as_str(), canary[0].back.id.as_str()),
            ("roll.1", "roll.back.1")
        );
    }
}
