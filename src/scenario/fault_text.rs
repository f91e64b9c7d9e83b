//! Writes faults as TOML: the examples for `trialnet faults`, and the reduced faults that `trialnet shrink` tries.

use std::collections::BTreeSet;

use trialnet_model::effects::linked_nodes;
use trialnet_model::spec::Capabilities;
use trialnet_model::{BackendKind, Disruption, Fault, FaultDuration, LinkSet, Ms, NodeName, Plan, Targets};

use crate::fault_type::{FaultStep, FaultType};
use crate::validate::{Checker, StepContext};
use crate::{NetworkContext, Options, load_all_text, raw};

/// The start of a scenario, with the network that each fault's examples are validated against.
const EXAMPLE_NETWORK: &str = r#"
format = 2
name = "example"
[network]
chain = "devnode"
groups.validator = { role = "validator", count = 4, resources = { memory_limit = "512Mi" } }
"#;

/// A backend that supports everything.
static UNRESTRICTED: Capabilities = Capabilities {
    backend: "kubernetes",
    unsupported: std::collections::BTreeMap::new(),
};

const EXAMPLE_OPTIONS: Options<'static> = Options {
    seed: Some(1),
    backend: BackendKind::Kubernetes,
    capabilities: &UNRESTRICTED,
};

/// Returns each example of every fault type, as the TOML of a step's action and the [`Disruption`]s that it causes.
///
/// # Panics
/// If an example is invalid, which the unit tests rule out.
#[must_use]
pub fn examples() -> Vec<(String, Vec<Disruption>)> {
    let scenario = format!("{EXAMPLE_NETWORK}[[steps]]\nwait = \"1s\"");
    let runs = load_all_text("example", &scenario, &EXAMPLE_OPTIONS).expect("the example network is valid");
    let plan = &runs[0].plan;
    let network = NetworkContext {
        plan,
        started: &plan.network.nodes.iter().map(|node| node.name.clone()).collect(),
        active: Vec::new(),
    };
    let lower = |text: &str| {
        let source = crate::source::Source::new("example", text);
        let mut check = Checker::for_session(&source, Vec::new(), &EXAMPLE_OPTIONS, &network);
        let root = raw::parse_document(text, &mut check.problems)?;
        let fault = raw::read::<raw::Step>(root, &mut check.problems)?.fault.0?;
        let step = FaultStep {
            kind: fault.kind,
            ctx: &StepContext::new(String::new(), fault.kind.keyword, &(0..0)),
            shared: &fault.shared,
        };
        Some(fault.table.lower(&mut check, &step)?.disruptions)
    };
    let texts =
        FaultType::all().flat_map(|kind| (kind.examples.iter()).map(|keys| format!("{} = {{ {keys} }}", kind.keyword)));
    texts
        .map(|text| {
            let disruptions = lower(&text).unwrap_or_else(|| panic!("invalid example: {text}"));
            (text, disruptions)
        })
        .collect()
}

/// Formats a fault as the TOML of a step's action. Returns `None` if no TOML key can select the links that it affects.
#[must_use]
pub fn write_fault(plan: &Plan, fault: &Fault) -> Option<String> {
    let kind = FaultType::find(&fault.keyword)?;
    let targets = fault.targets.nodes();
    let selection = match fault.link_impairments().next().map(|(links, _)| links) {
        None | Some(LinkSet::OfTargets) => ("nodes", targets.to_vec().into()),
        Some(LinkSet::Between(sets)) => (kind.sets_key, sets.clone().into()),
        Some(LinkSet::Pairs(pairs)) => match pairs.as_slice() {
            _ if *pairs == plan.links_of(&plan.node_indices(targets)) => ("nodes", targets.to_vec().into()),
            [(a, b)] => ("between", vec![vec![a.clone()], vec![b.clone()]].into()),
            _ => return None,
        },
    };
    let mut keys: Vec<(&str, toml::Value)> = vec![selection];
    for (key, value) in &fault.settings {
        keys.push((key, toml::Value::try_from(value).ok()?));
    }
    if let FaultDuration::For(time) = fault.duration {
        keys.push((kind.duration_key, write_duration(time).into()));
    }
    let keys: Vec<String> = keys.iter().map(|(key, value)| format!("{key} = {value}")).collect();
    Some(format!("{} = {{ {} }}", fault.keyword, keys.join(", ")))
}

/// Writes a duration exactly, in the scenario syntax and without quotes.
#[must_use]
pub fn write_duration(time: Ms) -> String {
    if time.0.is_multiple_of(1000) {
        format!("{}s", time.0 / 1000)
    } else {
        format!("{}ms", time.0)
    }
}

/// Returns the variants of a fault that affect one node fewer.
#[must_use]
pub fn smaller_faults(plan: &Plan, fault: &Fault) -> Vec<Fault> {
    let affected = match fault.impact().twins {
        true => fault.targets.nodes().to_vec(),
        false => plan.node_names(&plan.affected_nodes(fault)),
    };
    let candidates = match fault.link_impairments().next() {
        Some((LinkSet::Between(sets), _)) if !plan.is_divided_into(sets) => sets.concat(),
        _ if affected.len() > 1 => affected.clone(),
        _ => Vec::new(),
    };
    (candidates.iter())
        .filter_map(|node| without_node(plan, fault, &affected, node))
        .collect()
}

fn without_node(plan: &Plan, fault: &Fault, affected: &[NodeName], node: &NodeName) -> Option<Fault> {
    let mut rest: Vec<NodeName> = affected.iter().filter(|other| *other != node).cloned().collect();
    let mut smaller = fault.clone();
    let mut linked = BTreeSet::new();
    for disruption in &mut smaller.disruptions {
        let Disruption::Link(links, _) = disruption else {
            continue;
        };
        match links {
            LinkSet::OfTargets => {}
            LinkSet::Pairs(pairs) => pairs.retain(|(a, b)| rest.contains(a) || rest.contains(b)),
            LinkSet::Between(sets) => {
                let was_divided = plan.is_divided_into(sets);
                sets.iter_mut().for_each(|set| set.retain(|other| other != node));
                sets.retain(|set| !set.is_empty());
                if was_divided {
                    // The node joins the side that makes progress.
                    let unaffected = |set: &&mut Vec<NodeName>| !set.iter().any(|other| rest.contains(other));
                    sets.iter_mut().find(unaffected)?.push(node.clone());
                }
                linked.extend(Some(linked_nodes(plan, links)).filter(|ends| !ends.is_empty())?);
            }
        }
    }
    if !linked.is_empty() {
        rest = plan.node_names(&linked);
    }
    smaller.targets = Targets::Nodes(rest);
    Some(smaller)
}

#[cfg(test)]
mod tests;
