//! Expectations that end the same way in every run: none of these could tell a healthy network from a broken one.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Bounds, Expect, FaultKind, NodeName, What, Window};

use super::{Check, Here};
use crate::diag::{Problem, list};

impl Check<'_> {
    /// Why an expectation can never hold, or never fail, and the way out.
    pub(super) fn foregone(&self, here: &Here, expect: &Expect) -> Option<(String, String)> {
        if !self.sound || self.plan.network.attach.is_some() {
            return None;
        }
        // What later steps do may count too.
        let later = here.background || expect.window == Window::Never;
        let first = self.plan.network.initial_height.unwrap_or(1);
        match &expect.what {
            What::Peers(Bounds {
                at_least: Some(least), ..
            }) => {
                let others = self.plan.network.nodes.len() as u64 - 1;
                (*least > others).then(|| {
                    let message = format!("no node can have {least} peers: there are {others} others");
                    (message, "expect no more than there are".to_owned())
                })
            }
            What::Peers(Bounds {
                at_least: None,
                at_most: Some(most),
            }) => {
                let others = self.plan.network.nodes.len() as u64 - 1;
                (*most >= others).then(|| {
                    let message = format!("no node can have more than {most} peers: there are {others} others");
                    (
                        message,
                        "give a number that could be passed, or say `at_least`".to_owned(),
                    )
                })
            }
            // The network is ready with its first block.
            What::Height(Bounds {
                at_least: Some(least),
                at_most: None,
            }) if expect.nodes.is_none() && (1..=first).contains(least) => Some((
                format!("every network that gets ready has height {first}"),
                format!("give a height of {} or more, or expect `progress`", first + 1),
            )),
            What::Lag(bounds) | What::Restarts(bounds) if expect.window == Window::Never => {
                (bounds.at_least.unwrap_or(0) == 0).then(|| {
                    (
                        "this fails at once: every node begins with 0, which must never be".to_owned(),
                        "say from which number on it must not be: `at_least`".to_owned(),
                    )
                })
            }
            What::Version { is } if !later => self.never_called(is, expect.nodes.as_deref()),
            What::Validators { count, powers } if !later => self.never_validators(*count, powers),
            _ => None,
        }
    }

    /// A version that must never come and that no step could bring is a slip of the pen. Known once all steps are.
    pub(super) fn names_nobody_has(&mut self) {
        if self.plan.network.attach.is_some() || self.may_lie() {
            return;
        }
        let called: Option<Vec<BTreeSet<String>>> = (0..self.plan.network.nodes.len())
            .map(|node| self.calls_itself(node))
            .collect();
        let Some(called) = called else { return };
        let called: BTreeSet<String> = called.into_iter().flatten().collect();
        let known = |is: &String| called.contains(is) || self.plan.versions.contains_key(is);
        let mut problems = Vec::new();
        for step in &self.plan.steps {
            let Action::Expect(Expect {
                what: What::Version { is },
                window: Window::Never,
                ..
            }) = &step.action
            else {
                continue;
            };
            if !known(is) {
                let at = self.spans.get(step.index).cloned().unwrap_or(0..0);
                let names: Vec<String> = called.iter().cloned().collect();
                let problem = Problem::new(
                    code::BOUNDS,
                    &at,
                    format!("no node can call itself \"{is}\" here, so this can never fail"),
                )
                .label("the same in every run")
                .help(format!("what they call themselves: {}", list(&names, 6)));
                problems.push(problem);
            }
        }
        self.problems.append(&mut problems);
    }

    /// Whether a node may be told to say what is not so.
    fn may_lie(&self) -> bool {
        let network = &self.plan.network;
        let told = |config: &BTreeMap<String, serde_json::Value>| config.contains_key("misbehave");
        told(&network.config)
            || network.nodes.iter().any(|node| told(&node.config))
            || (self.plan.upgrades()).any(|(_, upgrade)| told(&upgrade.settings.config))
            || (self.plan.faults()).any(|(_, fault)| matches!(fault.kind, FaultKind::Misbehave { .. }))
    }

    fn never_called(&self, is: &str, asked: Option<&[NodeName]>) -> Option<(String, String)> {
        let network = &self.plan.network;
        if self.may_lie() {
            return None;
        }
        let reports = self.plan.versions.get(is).and_then(|version| version.reports.as_ref());
        let fits = |names: &BTreeSet<String>| names.contains(is) || reports.is_some_and(|name| names.contains(name));
        let never = |node: usize| self.calls_itself(node).filter(|names| !fits(names));
        let all: Vec<Option<BTreeSet<String>>> = (0..network.nodes.len()).map(never).collect();
        let (words, names) = match all.iter().cloned().collect::<Option<Vec<_>>>() {
            Some(all) => (
                ["no node can", "what they call themselves"].map(str::to_owned),
                all.into_iter().flatten().collect(),
            ),
            // All that are asked have to call themselves so.
            None => asked?.iter().find_map(|name| {
                let names = all[self.plan.node_index(name)?].clone()?;
                Some(([format!("`{name}` cannot"), "what it calls itself".to_owned()], names))
            })?,
        };
        let names: Vec<String> = names.into_iter().collect();
        let [who, whose] = words;
        Some((
            format!("{who} call itself \"{is}\" here"),
            format!("{whose}: {}", list(&names, 6)),
        ))
    }

    /// What a node may call itself by now; `None`: nobody knows.
    fn calls_itself(&self, node: usize) -> Option<BTreeSet<String>> {
        let name = &self.plan.network.nodes[node].name;
        let mut names = BTreeSet::new();
        let mut versions = vec![&self.plan.network.nodes[node].version, &self.runs[node]];
        for (_, upgrade) in self.plan.upgrades() {
            if upgrade.nodes().any(|moved| moved == name) {
                names.insert(upgrade.expect_version.clone());
                versions.push(&upgrade.to);
            }
        }
        for version in versions {
            names.insert(self.plan.versions.get(version)?.reports.clone()?);
        }
        Some(names)
    }

    fn never_validators(&self, count: Option<u64>, powers: &BTreeMap<NodeName, u64>) -> Option<(String, String)> {
        let list_of = |powers: &BTreeSet<u64>| {
            let powers: Vec<String> = powers.iter().map(u64::to_string).collect();
            powers.join(" or ")
        };
        for (name, power) in powers {
            let known = self.may_have(self.plan.node_index(name)?);
            if !known.contains(power) {
                return Some((
                    format!("`{name}` cannot have the power {power} here"),
                    format!("it has {}", list_of(&known)),
                ));
            }
        }
        let known: Vec<BTreeSet<u64>> = (0..self.plan.network.nodes.len())
            .map(|node| self.may_have(node))
            .collect();
        let sure = known.iter().filter(|powers| !powers.contains(&0)).count() as u64;
        let most = known
            .iter()
            .filter(|powers| powers.iter().any(|power| *power > 0))
            .count() as u64;
        let count = count.filter(|count| !(sure..=most).contains(count))?;
        let there = if sure == most {
            format!("there are {sure}")
        } else {
            format!("there are {sure} to {most}")
        };
        Some((format!("there cannot be {count} validators here"), there))
    }

    /// The powers that a node may have by now: that of the genesis, and those that steps have given it.
    fn may_have(&self, node: usize) -> BTreeSet<u64> {
        let first = &self.plan.network.nodes[node];
        let given = (self.plan.power_changes())
            .filter(|(_, validator, _)| **validator == first.name)
            .map(|(.., power)| power);
        given.chain([first.power, self.powers[node]]).collect()
    }
}
