//! The `delay` fault.

use std::collections::BTreeMap;

use trialnet_model::fault::port::PortShape;

use super::port;
use super::prelude::*;
use crate::diag::{Span, did_you_mean, list};
use crate::raw::{self, LinkLatency, Named};
use crate::validate::steps::fault::{impair_links, select_link_ends};

tables! {
    /// Adds latency to all links of some nodes, to the links between two sets of nodes, or to the links between
    /// regions.
    Delay "`delay`" = "latency" {
        /// Latency added in each direction, from 1ms to 60s. With `regions`, a table such as { eu-us = "40ms",
        /// eu-ap = "120ms", us-ap = "90ms" }.
        latency: LinkLatency = required,
        /// Lists of nodes by region name. `latency` sets the latency for each pair of regions.
        regions: Named<Selectors>,
        /// Maximum random deviation from the latency (uniform, ±). Cannot exceed the latency.
        jitter: Ms,
        /// The name of a port, such as "rpc". Only this port of `nodes` is then slow, for its clients; peers notice
        /// nothing.
        port: String,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "between", "for", "every", "times", "on_restart"],
    examples: &[r#"latency = "100ms", nodes = "validator-0", for = "5s""#],
    variants: &[r#"latency = "20ms", jitter = "20ms""#, r#"latency = "300ms""#],
    ..FaultType::new::<Delay>()
});

impl FaultTable for Delay {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let latency = self.latency.as_ref()?;
        if let (Some(_), Some(regions)) = (&self.port, &self.regions) {
            let message = "`regions` cannot be combined with `port`";
            let help = "remove one of them; `port` delays the clients of `nodes`";
            return out.reject(code::NO_EFFECT, &regions.key, message, "conflicting key", help);
        }
        match (&latency.value, &self.regions) {
            (LinkLatency::Uniform(time), None) => {
                let time = out.duration_in_range(&latency.with(*time), Ms(1), MAX_LATENCY);
                let jitter = time.and_then(|time| self.jitter(time, out));
                if let Some(name) = &self.port {
                    let (latency, jitter) = time.zip(jitter)?;
                    let shape = PortShape {
                        cut: false,
                        latency,
                        jitter,
                    };
                    let delayed = format!("port {name} of {{targets}}");
                    let description = describe(latency, latency, jitter).replace("{links}", &delayed);
                    return port::lower(step, name, shape, description, out);
                }
                let delay = time
                    .zip(jitter)
                    .map(|(time, jitter)| move |links| lower(links, time, jitter));
                impair_links(step, delay, out)
            }
            (LinkLatency::ByRegion(table), Some(regions)) => {
                if let Some((_, at)) = step.shared.present.among(&["nodes", "pick", "between"]).first() {
                    let message = "`regions` cannot be combined with `nodes`, `pick` or `between`";
                    let help = "remove this key; `regions` already selects the nodes";
                    return reject(at, message, help, out);
                }
                self.between_regions(step, regions, &latency.with(table), out)
            }
            _ if step.ctx.has_parse_error => None,
            (_, Some(_)) => {
                let message = "`latency` must be a table when `regions` is set";
                let help = "for example `latency = { eu-us = \"40ms\" }`";
                reject(&latency.at, message, help, out)
            }
            (_, None) => {
                let help = "define the regions: `regions = { eu = [\"validator-0\"], us = [\"validator-1\"] }`";
                reject(&latency.at, "a `latency` table requires `regions`", help, out)
            }
        }
    }

    fn check(&self, step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
        port::check_signers(step, self.port.as_ref(), fault, out);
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
    /// Returns the delay that the keys of `[network]` describe.
    pub(crate) fn of_network(network: &raw::Network) -> Self {
        Self {
            latency: network.latency.clone(),
            regions: network.regions.clone(),
            jitter: network.jitter.clone(),
            ..Self::default()
        }
    }

    fn jitter(&self, latency: Ms, out: &mut Reporter<'_>) -> Option<Ms> {
        out.duration_or(&self.jitter, Ms(0)..=latency, Ms(0))
    }

    /// Builds the fault for latencies between regions, with one [`Disruption`] for each distinct latency.
    fn between_regions(
        &self,
        step: &FaultStep<'_>,
        regions: &At<Named<Selectors>>,
        table: &At<&Named<Ms>>,
        out: &mut Reporter<'_>,
    ) -> Option<Lowered> {
        let members = resolve_regions(step, regions, out);
        let latencies = resolve_latencies(regions, table, out)?;
        let members = members?;
        let mut region_of = BTreeMap::new();
        for (region, nodes) in members.iter().enumerate() {
            for node in nodes {
                region_of.entry(node.clone()).or_insert(region);
            }
        }
        // An unlisted double signer is in the region of its validator.
        for (signer, validator) in step.net.plan.double_signers() {
            if let Some(&region) = region_of.get(&step.net.name(validator)) {
                region_of.entry(step.net.name(signer)).or_insert(region);
            }
        }
        let mut links: BTreeMap<Ms, Vec<(NodeName, NodeName)>> = BTreeMap::new();
        for link in step.net.plan.links_of(&step.net.all_nodes()) {
            if let Some(&one) = region_of.get(&link.0)
                && let Some(&other) = region_of.get(&link.1)
                && let Some(&latency @ Ms(1..)) = latencies.get(&(one.min(other), one.max(other)))
            {
                links.entry(latency).or_default().push(link);
            }
        }
        let (Some(&min), Some(&max)) = (links.keys().next(), links.keys().last()) else {
            let message = "there are no links to delay";
            let help = "select nodes that are peers and set a latency above 0; `trialnet plan` lists the links";
            return out.reject(code::EMPTY_SELECTION, &regions.at, message, "no matching links", help);
        };
        let jitter = self.jitter(min, out)?;
        let disruptions = links
            .into_iter()
            .map(|(latency, pairs)| Disruption::Link(LinkSet::Pairs(pairs), Impairment::Delay { latency, jitter }));
        Some(Lowered {
            disruptions: disruptions.collect(),
            description: describe(min, max, jitter),
            ..Lowered::default()
        })
    }
}

/// Resolves the nodes of each region and checks that the regions are disjoint.
fn resolve_regions(
    step: &FaultStep<'_>,
    regions: &At<Named<Selectors>>,
    out: &mut Reporter<'_>,
) -> Option<Vec<Vec<NodeName>>> {
    let known_problems = out.error_count();
    let (mut members, mut assigned) = (Vec::new(), Nodes::new());
    for (name, selectors) in &regions.0 {
        out.check_name("region name", name, 40);
        let nodes = select_link_ends(step, selectors, out).unwrap_or_default();
        if !nodes.is_disjoint(&assigned) {
            let message = format!(
                "nodes in more than one region: {}",
                step.net.list(&(&nodes & &assigned))
            );
            let help = "put each node in at most one region; the links of unlisted nodes are not delayed";
            reject::<()>(&selectors.at, &message, help, out);
        }
        members.push(step.net.names(&nodes));
        assigned.extend(nodes);
    }
    (step.net.nodes_known && out.error_count() == known_problems).then_some(members)
}

/// Returns the latency for each pair of regions.
fn resolve_latencies(
    regions: &At<Named<Selectors>>,
    table: &At<&Named<Ms>>,
    out: &mut Reporter<'_>,
) -> Option<BTreeMap<RegionPair, Ms>> {
    let known_problems = out.error_count();
    let names: Vec<&str> = regions.0.iter().map(|(name, _)| name.as_str()).collect();
    let mut latencies = BTreeMap::new();
    for (key, latency) in &table.0 {
        let (message, help) = match matching_pairs(&names, key).as_slice() {
            [] => {
                let known: Vec<String> = all_pairs(&names).map(|(_, key)| key).collect();
                let help = did_you_mean(key, known.iter().map(String::as_str));
                (format!("`{key}` is not a pair of regions"), help)
            }
            [pair] => match out.duration_in_range(latency, Ms(0), MAX_LATENCY) {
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
        reject::<()>(&key.at, &message, &help, out);
    }
    if out.error_count() > known_problems {
        return None;
    }
    let missing = all_pairs(&names).filter(|(pair, _)| !latencies.contains_key(pair));
    let missing: Vec<String> = missing.map(|(_, key)| key).collect();
    let Some(first) = missing.first() else {
        return Some(latencies);
    };
    let message = format!("missing latency for these pairs of regions: {}", list(&missing, 6));
    let help = format!("add, for example, `{first} = \"80ms\"`; use \"0ms\" for no delay");
    reject(&table.key, &message, &help, out)
}

fn reject<T>(span: &Span, message: &str, help: &str, out: &mut Reporter<'_>) -> Option<T> {
    out.reject(code::REGIONS, span, message, "invalid region setup", help)
}

/// Returns the region pairs that a key such as `eu-us` can denote. There may be several, because region names can
/// contain dashes.
fn matching_pairs(names: &[&str], pair: &str) -> Vec<RegionPair> {
    let mut pairs = Vec::new();
    for (at, _) in pair.match_indices('-') {
        if let Some(one) = names.iter().position(|name| *name == &pair[..at])
            && let Some(other) = names.iter().position(|name| *name == &pair[at + 1..])
        {
            pairs.push((one.min(other), one.max(other)));
        }
    }
    pairs
}

/// Returns every pair of distinct regions, with its key in the `latency` table, such as `eu-us`.
fn all_pairs(names: &[&str]) -> impl Iterator<Item = (RegionPair, String)> {
    (0..names.len())
        .flat_map(|a| (a + 1..names.len()).map(move |b| (a, b)))
        .map(|(a, b)| ((a, b), format!("{}-{}", names[a], names[b])))
}

#[cfg(test)]
mod tests;
