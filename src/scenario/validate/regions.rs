//! Validates `delay` faults with per-region latencies.

use std::collections::BTreeMap;
use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{FaultKind, Ms, Targets};

use super::Checker;
use crate::diag::{Problem, did_you_mean, list};
use crate::raw::{At, Named, Selectors, Time};
use crate::select::Nodes;

/// A pair of region indices, lower first. Equal indices denote the links within one region.
type RegionPair = (usize, usize);

impl Checker<'_> {
    /// Builds the delay for all links between regions. The targets are the endpoints of those links.
    pub(super) fn region_delay(
        &mut self,
        regions: &At<Named<Selectors>>,
        (key, table): (&Range<usize>, &Named<Time>),
        jitter: Option<&At<Time>>,
    ) -> Option<(FaultKind, Targets)> {
        let nodes = self.regions(regions);
        let latencies = self.latencies(regions, key, table);
        let (nodes, latencies) = (nodes?, latencies?);
        let region = |node: usize| nodes.iter().position(|region| region.contains(&node));
        let slow: BTreeMap<RegionPair, Ms> = self
            .links()
            .filter_map(|(a, b)| {
                let (one, other) = (region(a)?, region(b)?);
                let latency = latencies.get(&(one.min(other), one.max(other)))?;
                (latency.0 > 0).then_some(((a, b), *latency))
            })
            .collect();
        let (Some(least), Some(most)) = (slow.values().min().copied(), slow.values().max().copied()) else {
            let problem = Problem::new(code::EMPTY_SELECTION, &regions.at, "there are no links to delay")
                .label("no matching links")
                .help("select nodes that are peers and set a latency above 0; `trialnet plan` lists the links");
            self.problems.push(problem);
            return None;
        };
        let jitter = match jitter {
            Some(_) => self.duration_in_range(jitter, Ms(0), least)?,
            None => Ms(0),
        };
        let name = |node: usize| self.plan.network.nodes[node].name.clone();
        let ends: Nodes = slow.keys().flat_map(|&(a, b)| [a, b]).collect();
        let kind = FaultKind::Delay {
            links: slow.keys().map(|&(a, b)| (name(a), name(b))).collect(),
            latency: most,
            jitter,
            each: slow.into_values().collect(),
        };
        Some((kind, Targets::Nodes(self.names(&ends))))
    }

    /// Resolves the nodes of each region and checks that the regions are disjoint.
    fn regions(&mut self, regions: &At<Named<Selectors>>) -> Option<Vec<Nodes>> {
        let mut found: Vec<Nodes> = Vec::new();
        let mut valid = true;
        for (name, selectors) in &regions.0 {
            valid &= self.check_name("region name", name, 40);
            let Some(nodes) = self.select(selectors) else {
                valid = false;
                continue;
            };
            let twice: Nodes = nodes
                .iter()
                .copied()
                .filter(|node| found.iter().any(|other| other.contains(node)))
                .collect();
            if !twice.is_empty() {
                valid = false;
                let message = format!("nodes in more than one region: {}", list(&self.names(&twice), 6));
                self.reject_regions::<()>(
                    &selectors.at,
                    &message,
                    "put each node in at most one region; the links of unlisted nodes are not delayed",
                );
            }
            found.push(nodes);
        }
        valid.then_some(found)
    }

    /// Returns the latency for each pair of regions.
    fn latencies(
        &mut self,
        regions: &At<Named<Selectors>>,
        key: &Range<usize>,
        table: &Named<Time>,
    ) -> Option<BTreeMap<RegionPair, Ms>> {
        let names: Vec<&str> = regions.0.iter().map(|(name, _)| name.as_str()).collect();
        let mut latencies: BTreeMap<RegionPair, Ms> = BTreeMap::new();
        let mut valid = true;
        for (pair, latency) in &table.0 {
            let two: Vec<RegionPair> = matching_pairs(&names, pair);
            let [two] = two.as_slice() else {
                let message = match two.len() {
                    0 => format!("`{}` is not a pair of regions", pair.value),
                    _ => format!("`{}` is ambiguous: it matches several pairs of regions", pair.value),
                };
                let help = match two.len() {
                    0 => {
                        let known: Vec<String> = all_pairs(&names).map(|(_, pair)| pair).collect();
                        did_you_mean(pair, known.iter().map(String::as_str))
                    }
                    _ => "use region names without dashes".to_owned(),
                };
                valid = false;
                self.reject_regions::<()>(&pair.at, &message, &help);
                continue;
            };
            let Some(time) = self.duration_in_range(Some(latency), Ms(0), Ms::secs(60)) else {
                valid = false;
                continue;
            };
            if latencies.insert(*two, time).is_some() {
                valid = false;
                let message = format!("duplicate latency for `{}`", pair.value);
                self.reject_regions::<()>(
                    &pair.at,
                    &message,
                    "latency applies in both directions, so list each pair once",
                );
            }
        }
        let missing: Vec<String> = all_pairs(&names)
            .filter(|(two, _)| !latencies.contains_key(two))
            .map(|(_, pair)| pair)
            .collect();
        if valid && let Some(first) = missing.first() {
            let message = format!("missing latency for {}", list(&missing, 6));
            return self.reject_regions(
                key,
                &message,
                &format!("add, for example, `{first} = \"80ms\"`; use \"0ms\" for no delay"),
            );
        }
        valid.then_some(latencies)
    }

    /// Reports a problem with `regions`.
    pub(super) fn reject_regions<T>(&mut self, at: &Range<usize>, message: &str, help: &str) -> Option<T> {
        self.reject(code::REGIONS, at, message, "invalid region setup", help)
    }
}

/// Returns the region pairs that a key such as `eu-us` can denote. There may be several, because region names can
/// contain dashes.
fn matching_pairs(names: &[&str], pair: &str) -> Vec<RegionPair> {
    let region = |name: &str| names.iter().position(|known| *known == name);
    let split = |(at, _): (usize, &str)| {
        let (one, other) = (region(&pair[..at])?, region(&pair[at + 1..])?);
        Some((one.min(other), one.max(other)))
    };
    pair.match_indices('-').filter_map(split).collect()
}

/// Returns every pair of distinct regions, with its key.
fn all_pairs(names: &[&str]) -> impl Iterator<Item = (RegionPair, String)> {
    let pair = |(a, b): RegionPair| ((a, b), format!("{}-{}", names[a], names[b]));
    (0..names.len())
        .flat_map(|a| (a + 1..names.len()).map(move |b| (a, b)))
        .map(pair)
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use proptest::prelude::*;
    use trialnet_model::{Action, BackendKind, Plan};

    use super::*;
    use crate::{Options, load_text};

    fn load(text: &str) -> Result<Plan, String> {
        let options = Options {
            seed: Some(1),
            backend: BackendKind::Local,
            capabilities: &trialnet_model::spec::Capabilities {
                backend: "local",
                unsupported: [].into(),
            },
        };
        load_text("regions.toml", text, &options).map_err(|wrong| wrong.to_string())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        /// Each link gets the latency of its endpoints' regions, and all other links get none.
        #[test]
        fn links_get_region_latency(
            region_of in prop::collection::vec(prop::option::of(0_usize..3), 6),
            table in prop::array::uniform6(0_u64..100),
        ) {
            let names = ["eu", "us", "ap"];
            let of = |region: usize| -> Vec<usize> { (0..6).filter(|node| region_of[*node] == Some(region)).collect() };
            let there: Vec<usize> = (0..3).filter(|region| !of(*region).is_empty()).collect();
            let slot = |one: usize, other: usize| match (one.min(other), one.max(other)) {
                (0, last) => last,
                (1, last) => last + 2,
                _ => 5,
            };
            let (mut regions, mut latency) = (String::new(), String::new());
            for (at, one) in there.iter().enumerate() {
                let nodes: Vec<String> = of(*one).iter().map(|node| format!("\"validator-{node}\"")).collect();
                writeln!(regions, "{} = [{}]", names[*one], nodes.join(", ")).expect("writing to a string cannot fail");
                for other in &there[at..] {
                    let time = table[slot(*one, *other)];
                    writeln!(latency, "{}-{} = \"{time}ms\"", names[*one], names[*other]).expect("writing to a string cannot fail");
                }
            }
            let text = format!(
                "format = 2\nname = \"r\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \
                 \"validator\"\ncount = 6\n[[steps]]\n[steps.delay.regions]\n{regions}[steps.delay.latency]\n{latency}"
            );
            let requested = |a: usize, b: usize| match (region_of[a], region_of[b]) {
                (Some(one), Some(other)) => Ms(table[slot(one, other)]),
                _ => Ms(0),
            };
            let pairs = || (0..6).flat_map(|a| (a + 1..6).map(move |b| (a, b)));
            let some = pairs().any(|(a, b)| requested(a, b) > Ms(0));
            let plan = match load(&text) {
                Ok(plan) => plan,
                Err(wrong) => {
                    prop_assert!(!some, "{wrong}\n{text}");
                    return Ok(());
                }
            };
            let Action::Fault(fault) = &plan.steps[0].action else { panic!("a delay is a fault") };
            let name = |node: usize| format!("validator-{node}");
            for (a, b) in pairs() {
                prop_assert_eq!(fault.kind.latency(&name(a), &name(b)), requested(a, b), "{} to {} of {}", a, b, text);
                prop_assert_eq!(fault.kind.latency(&name(b), &name(a)), requested(a, b));
            }
        }
    }

    #[test]
    fn parses_region_pairs() {
        let names = ["eu", "us-east", "us", "east-eu"];
        assert_eq!(matching_pairs(&names, "eu-us-east"), [(0, 1)]);
        assert_eq!(matching_pairs(&names, "us-east-eu"), [(2, 3), (0, 1)], "ambiguous");
        assert_eq!(matching_pairs(&names, "us-eu"), [(0, 2)]);
        assert_eq!(matching_pairs(&names, "eu-eu"), [(0, 0)], "within one region");
        assert_eq!(matching_pairs(&names, "eu"), []);
        assert_eq!(matching_pairs(&names, "-eu"), []);
    }
}
