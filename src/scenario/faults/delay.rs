//! The `delay` fault.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use toml::de::DeValue;

use super::prelude::*;
use crate::diag::{Problem, Span, did_you_mean, list};
use crate::raw::{Definitions, Input, Named, Read};
use crate::select::Nodes;

tables! {
    /// Adds latency to all links of some nodes, to the links between two sets of nodes, or to the links between
    /// regions.
    Delay "`delay`" {
        /// Latency added in each direction, from 1ms to 60s. With `regions`, a table such as { eu-us = "40ms",
        /// eu-ap = "120ms", us-ap = "90ms" }.
        latency: Latency = required,
        /// Lists of nodes by region name. `latency` sets the latency for each pair of regions.
        regions: Named<Selectors>,
        /// Maximum random deviation from the latency (uniform, ±). Cannot exceed the latency.
        jitter: Ms,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "between", "for", "every", "times", "on_restart"],
    examples: &[r#"latency = "100ms", nodes = ["validator-0"], for = "5s""#],
    ..FaultType::new::<Delay>()
});

impl FaultTable for Delay {
    fn lower(&self, check: &mut Checker<'_>, step: &FaultStep<'_>) -> Option<Lowered> {
        let latency = self.latency.as_ref()?;
        match (&latency.value, &self.regions) {
            (Latency::Uniform(time), None) => {
                let time = check.duration_in_range(&latency.with(*time), Ms(1), MAX_LATENCY);
                let jitter = time.and_then(|time| self.jitter(check, time));
                let delay = time
                    .zip(jitter)
                    .map(|(time, jitter)| move |links| lower(links, time, jitter));
                check.impair_links(step, delay)
            }
            (Latency::ByRegion(table), Some(regions)) => {
                if let Some((_, at)) = step.shared.present.among(&["nodes", "pick", "between"]).first() {
                    let message = "`regions` cannot be combined with `nodes`, `pick` or `between`";
                    let help = "remove this key; `regions` already selects the nodes";
                    return reject(check, at, message, help);
                }
                self.between_regions(check, regions, &latency.with(table))
            }
            _ if check.step_has_parse_error => None,
            (_, Some(_)) => {
                let message = "`latency` must be a table when `regions` is set";
                let help = "for example `latency = { eu-us = \"40ms\" }`";
                reject(check, &latency.at, message, help)
            }
            (_, None) => {
                let help = "define the regions: `regions = { eu = [\"validator-0\"], us = [\"validator-1\"] }`";
                reject(check, &latency.at, "a `latency` table requires `regions`", help)
            }
        }
    }
}

const MAX_LATENCY: Ms = Ms::secs(60);

/// A pair of region indices, lower first. Equal indices denote the links within one region.
type RegionPair = (usize, usize);

/// Returns a fault that adds the same latency and jitter to each of `links`.
pub(crate) fn lower(links: LinkSet, latency: Ms, jitter: Ms) -> Lowered {
    Lowered::new(
        Disruption::Link(links, Impairment::Delay { latency, jitter }),
        describe(latency, latency, jitter),
    )
}

fn describe(min: Ms, max: Ms, jitter: Ms) -> String {
    let range = if min == max {
        max.to_string()
    } else {
        format!("{min} to {max}")
    };
    match jitter {
        Ms(0) => format!("delay {{links}} by {range} each way"),
        _ => format!("delay {{links}} by {range} ± {jitter} each way"),
    }
}

impl Delay {
    fn jitter(&self, check: &mut Checker<'_>, latency: Ms) -> Option<Ms> {
        check.duration_or(&self.jitter, Ms(0)..=latency, Ms(0))
    }

    /// Builds the fault for latencies between regions, with one [`Disruption`] for each distinct latency.
    fn between_regions(
        &self,
        check: &mut Checker<'_>,
        regions: &At<Named<Selectors>>,
        table: &At<&Named<Ms>>,
    ) -> Option<Lowered> {
        let members = resolve_regions(check, regions);
        let (latencies, members) = (resolve_latencies(check, regions, table)?, members?);
        let region = |node: &NodeName| members.iter().position(|region| region.contains(node));
        let mut links: BTreeMap<Ms, Vec<(NodeName, NodeName)>> = BTreeMap::new();
        for link in check.plan.links_of(&check.all_nodes()) {
            if let (Some(one), Some(other)) = (region(&link.0), region(&link.1))
                && let Some(&latency @ Ms(1..)) = latencies.get(&(one.min(other), one.max(other)))
            {
                links.entry(latency).or_default().push(link);
            }
        }
        let (Some(&min), Some(&max)) = (links.keys().next(), links.keys().last()) else {
            let message = "there are no links to delay";
            let help = "select nodes that are peers and set a latency above 0; `trialnet plan` lists the links";
            return check.reject(code::EMPTY_SELECTION, &regions.at, message, "no matching links", help);
        };
        let jitter = self.jitter(check, min)?;
        let delay = |(latency, pairs)| Disruption::Link(LinkSet::Pairs(pairs), Impairment::Delay { latency, jitter });
        Some(Lowered {
            disruptions: links.into_iter().map(delay).collect(),
            description: describe(min, max, jitter),
            ..Lowered::default()
        })
    }
}

/// Resolves the nodes of each region and checks that the regions are disjoint.
fn resolve_regions(check: &mut Checker<'_>, regions: &At<Named<Selectors>>) -> Option<Vec<Vec<NodeName>>> {
    let known_problems = check.problems.len();
    let (mut members, mut assigned) = (Vec::new(), Nodes::new());
    for (name, selectors) in &regions.0 {
        check.check_name("region name", name, 40);
        let nodes = check.select(selectors).unwrap_or_default();
        if !nodes.is_disjoint(&assigned) {
            let message = format!("nodes in more than one region: {}", check.list(&(&nodes & &assigned)));
            let help = "put each node in at most one region; the links of unlisted nodes are not delayed";
            reject::<()>(check, &selectors.at, &message, help);
        }
        members.push(check.names(&nodes));
        assigned.extend(nodes);
    }
    (check.nodes_known && check.problems.len() == known_problems).then_some(members)
}

/// Returns the latency for each pair of regions.
fn resolve_latencies(
    check: &mut Checker<'_>,
    regions: &At<Named<Selectors>>,
    table: &At<&Named<Ms>>,
) -> Option<BTreeMap<RegionPair, Ms>> {
    let known_problems = check.problems.len();
    let names: Vec<&str> = regions.0.iter().map(|(name, _)| name.as_str()).collect();
    let mut latencies = BTreeMap::new();
    for (key, latency) in &table.0 {
        let (message, help) = match matching_pairs(&names, key).as_slice() {
            [] => {
                let known: Vec<String> = all_pairs(&names).map(|(_, key)| key).collect();
                let help = did_you_mean(key, known.iter().map(String::as_str));
                (format!("`{key}` is not a pair of regions"), help)
            }
            [pair] => match check.duration_in_range(latency, Ms(0), MAX_LATENCY) {
                Some(time) if latencies.insert(*pair, time).is_some() => (
                    format!("duplicate latency for `{key}`"),
                    "latency applies in both directions, so list each pair once".to_owned(),
                ),
                _ => continue,
            },
            _ => (
                format!("`{key}` is ambiguous: it matches several pairs of regions"),
                "use region names without dashes".to_owned(),
            ),
        };
        reject::<()>(check, &key.at, &message, &help);
    }
    if check.problems.len() > known_problems {
        return None;
    }
    let missing = all_pairs(&names).filter(|(pair, _)| !latencies.contains_key(pair));
    let missing: Vec<String> = missing.map(|(_, key)| key).collect();
    let Some(first) = missing.first() else {
        return Some(latencies);
    };
    let message = format!("missing latency for these pairs of regions: {}", list(&missing, 6));
    let help = format!("add, for example, `{first} = \"80ms\"`; use \"0ms\" for no delay");
    reject(check, &table.key, &message, &help)
}

fn reject<T>(check: &mut Checker<'_>, at: &Span, message: &str, help: &str) -> Option<T> {
    check.reject(code::REGIONS, at, message, "invalid region setup", help)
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

/// Returns every pair of distinct regions, with its key in the `latency` table, such as `eu-us`.
fn all_pairs(names: &[&str]) -> impl Iterator<Item = (RegionPair, String)> {
    let pair = |(a, b): RegionPair| ((a, b), format!("{}-{}", names[a], names[b]));
    (0..names.len())
        .flat_map(|a| (a + 1..names.len()).map(move |b| (a, b)))
        .map(pair)
}

/// Link latency: one value for all links, or one per pair of regions (keyed like `eu-us`).
#[derive(Clone, Debug)]
pub(crate) enum Latency {
    Uniform(Ms),
    ByRegion(Named<Ms>),
}

impl Read for Latency {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Table(_) => Named::read(from, out).map(Self::ByRegion),
            _ => Ms::read(from, out).map(Self::Uniform),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [Ms::schema(definitions), Named::<Ms>::schema(definitions)] })
    }
}

#[cfg(test)]
mod tests;
