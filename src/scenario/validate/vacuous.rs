//! Detects impossible and vacuous expectations. They have the same result in every run, so they cannot tell a healthy
//! network from a broken one.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Bounds, Condition, Expect, NodeName, Step, Window};

use super::{Checker, StepContext};
use crate::diag::{Problem, list};

impl Checker<'_> {
    /// Returns a message and help if the expectation can never pass.
    pub(super) fn detect_impossible(&self, ctx: &StepContext, expect: &Expect) -> Option<(String, String)> {
        if !self.nodes_known || self.plan.network.attach.is_some() {
            return None;
        }
        // Later steps can also affect the result.
        let later = ctx.background || expect.window == Window::Never;
        match &expect.condition {
            Condition::Peers(Bounds {
                at_least: Some(least), ..
            }) => {
                let others = self.plan.network.nodes.len() as u64 - 1;
                (*least > others).then(|| {
                    let message = format!("a node cannot have {least} peers: there are only {others} other nodes");
                    (message, "lower `at_least`".to_owned())
                })
            }
            Condition::Lag(bounds) | Condition::Restarts(bounds) if expect.window == Window::Never => {
                (bounds.at_least.unwrap_or(0) == 0).then(|| {
                    (
                        "this always fails: `never` forbids the value 0, which every node starts with".to_owned(),
                        "set `at_least` to the lowest forbidden value".to_owned(),
                    )
                })
            }
            Condition::Version { is } if !later => self.impossible_version(is, expect.nodes.as_deref()),
            Condition::Validators { count, powers } if !later => self.impossible_validator_set(*count, powers),
            _ => None,
        }
    }

    /// Returns a message and help text if the expectation can never fail, and so checks nothing.
    pub(super) fn detect_vacuous(&self, expect: &Expect) -> Option<(String, String)> {
        if !self.nodes_known || self.plan.network.attach.is_some() {
            return None;
        }
        let first = self.plan.network.initial_height.unwrap_or(1);
        match &expect.condition {
            Condition::Peers(Bounds {
                at_least: None,
                at_most: Some(most),
            }) => {
                let others = self.plan.network.nodes.len() as u64 - 1;
                (*most >= others).then(|| {
                    let message = format!("a node can never exceed {most} peers: there are only {others} other nodes");
                    (message, "lower `at_most`, or use `at_least`".to_owned())
                })
            }
            // The network only becomes ready once it has its first block.
            Condition::Height(Bounds {
                at_least: Some(least),
                at_most: None,
            }) if expect.nodes.is_none() && (1..=first).contains(least) => Some((
                format!("this can never fail: a ready network already has height {first}"),
                format!("use a height of {} or more, or expect `progress`", first + 1),
            )),
            _ => None,
        }
    }

    /// Warns of `never` expectations on a version that no node can report, which is probably a typo. Call it after all
    /// steps are planned.
    pub(super) fn check_never_versions(&mut self) {
        if self.plan.network.attach.is_some() || self.may_misbehave() {
            return;
        }
        let reported: Option<Vec<BTreeSet<String>>> = (0..self.plan.network.nodes.len())
            .map(|node| self.possible_versions(node))
            .collect();
        let Some(reported) = reported else { return };
        let reported: BTreeSet<String> = reported.into_iter().flatten().collect();
        let known = |is: &String| reported.contains(is) || self.plan.versions.contains_key(is);
        let unknown = |step: &Step| match &step.action {
            Action::Expect(expect) if expect.window == Window::Never => match &expect.condition {
                Condition::Version { is } if !known(is) => Some((step.index, is.clone())),
                _ => None,
            },
            _ => None,
        };
        let unknown: Vec<_> = self.plan.steps.iter().filter_map(unknown).collect();
        let help = format!("possible versions: {}", list(&Vec::from_iter(reported), 6));
        for (step, is) in unknown {
            let message = format!("this can never fail: no node can report version \"{is}\"");
            let problem = Problem::new(
                code::VACUOUS_EXPECTATION,
                &self.spans.get(step).cloned().unwrap_or(0..0),
                message,
            );
            self.warn(problem.label("same result in every run").help(&help));
        }
    }

    /// Returns whether a node may misbehave and report false values.
    fn may_misbehave(&self) -> bool {
        let network = &self.plan.network;
        let misbehaves = |config: &BTreeMap<String, serde_json::Value>| config.contains_key("misbehave");
        misbehaves(&network.config)
            || network.nodes.iter().any(|node| misbehaves(&node.config))
            || (self.plan.upgrades()).any(|(_, upgrade)| misbehaves(&upgrade.settings.config))
            || (self.plan.faults()).any(|(_, fault)| fault.impact().misbehaves)
    }

    fn impossible_version(&self, is: &str, queried: Option<&[NodeName]>) -> Option<(String, String)> {
        // Nodes with a beacon node report two versions, of which the scenario may declare only one.
        let client = self.plan.network.queries().and_then(|queries| queries.client);
        if self.may_misbehave() || client == Some(trialnet_chain::BuiltinClient::EthereumPos) {
            return None;
        }
        let version = self.plan.versions.get(is);
        let reported = version.and_then(|version| version.reported_version.as_ref());
        let fits = |names: &BTreeSet<String>| names.contains(is) || reported.is_some_and(|name| names.contains(name));
        let other_versions = |node: usize| self.possible_versions(node).filter(|names| !fits(names));
        let show = |names: BTreeSet<String>| list(&Vec::from_iter(names), 6);
        if let Some(all) = self
            .all_nodes()
            .into_iter()
            .map(other_versions)
            .collect::<Option<Vec<_>>>()
        {
            let help = format!("possible versions: {}", show(all.into_iter().flatten().collect()));
            return Some((format!("no node can report version \"{is}\" at this step"), help));
        }
        // Every queried node must be able to report the version.
        queried?.iter().find_map(|name| {
            let names = other_versions(self.plan.node_index(name)?)?;
            let help = format!("possible versions for this node: {}", show(names));
            Some((format!("`{name}` cannot report version \"{is}\" at this step"), help))
        })
    }

    /// Returns the versions that a node may report at this step, or `None` if they are unknown.
    fn possible_versions(&self, node: usize) -> Option<BTreeSet<String>> {
        let name = &self.plan.network.nodes[node].name;
        let mut names = BTreeSet::new();
        let mut versions = vec![&self.plan.network.nodes[node].version, &self.node_versions[node]];
        for (_, upgrade) in self.plan.upgrades() {
            if upgrade.nodes().any(|upgraded| upgraded == name) {
                names.insert(upgrade.expect_version.clone());
                versions.push(&upgrade.to);
            }
        }
        for version in versions {
            names.insert(self.plan.versions.get(version)?.reported_version.clone()?);
        }
        Some(names)
    }

    fn impossible_validator_set(
        &self,
        count: Option<u64>,
        powers: &BTreeMap<NodeName, u64>,
    ) -> Option<(String, String)> {
        // The validators of a defined chain need not correspond to its nodes.
        if self.plan.network.definition.is_some() {
            return None;
        }
        for (name, power) in powers {
            let known = self.possible_powers(self.plan.node_index(name)?);
            if !known.contains(power) {
                let known: Vec<String> = known.iter().map(u64::to_string).collect();
                let message = format!("`{name}` cannot have voting power {power} at this step");
                return Some((message, format!("its voting power is {}", known.join(" or "))));
            }
        }
        let known: Vec<BTreeSet<u64>> = (0..self.plan.network.nodes.len())
            .map(|node| self.possible_powers(node))
            .collect();
        let least = known.iter().filter(|powers| !powers.contains(&0)).count() as u64;
        let most = known.iter().filter(|powers| powers.last() > Some(&0)).count() as u64;
        let count = count.filter(|count| !(least..=most).contains(count))?;
        let help = if least == most {
            format!("the validator count is {least}")
        } else {
            format!("the validator count is between {least} and {most}")
        };
        Some((format!("there cannot be {count} validators at this step"), help))
    }

    /// Returns the voting powers that a node may have at this step: its genesis power and any that steps have set.
    fn possible_powers(&self, node: usize) -> BTreeSet<u64> {
        let first = &self.plan.network.nodes[node];
        let given = (self.plan.power_changes())
            .filter(|(_, validator, _)| **validator == first.name)
            .map(|(.., power)| power);
        given.chain([first.power, self.powers[node]]).collect()
    }
}
