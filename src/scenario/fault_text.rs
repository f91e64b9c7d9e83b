//! The examples of the faults for `trialnet faults`, and the reduced faults that the shrinker tries.

use std::collections::BTreeSet;

use trialnet_chain::ChainSet;
use trialnet_model::quorum::effects::linked_nodes;
use trialnet_model::{BackendKind, Disruption, Fault, LinkSet, NodeName, Plan, Targets};

use crate::fault_type::FaultType;
use crate::{Options, load_all_text};

/// The start of a scenario, with the network that each fault's examples are validated against.
const EXAMPLE_NETWORK: &str = r#"
format = 2
name = "example"
[network]
chain = "devnode"
groups.validator = { role = "validator", count = 4, resources = { memory_limit = "512Mi" } }
"#;

/// Returns each example of every fault type, as the TOML of a step's action and the fault that it causes.
///
/// # Panics
/// If an example is invalid, which the unit tests rule out.
#[must_use]
pub fn examples(chains: &'static ChainSet) -> Vec<(String, Fault)> {
    let mut examples = Vec::new();
    for kind in FaultType::all() {
        for keys in kind.examples {
            let action = format!("{} = {{ {keys} }}", kind.keyword);
            let plan = plan_step(&action, chains);
            let (_, fault) = plan.faults().next().expect("the step is a fault");
            examples.push((action, fault.clone()));
        }
    }
    examples
}

/// Plans a step on the example network, with whichever chain and persistence the fault needs.
fn plan_step(action: &str, chains: &'static ChainSet) -> Plan {
    let options = Options {
        seed: Some(1),
        backend: BackendKind::MOST_CAPABLE,
        chains,
    };
    let load = |chain: &str, persistence: &str| {
        let text = format!("{EXAMPLE_NETWORK}persistence = \"{persistence}\"\n[[steps]]\n{action}");
        load_all_text("example", &text.replace("devnode", chain), &options)
    };
    let runs = load("devnode", "volume").or_else(|problems| load("cometbft", "memory").map_err(|_| problems));
    runs.unwrap_or_else(|problems| panic!("{problems}"))
        .remove(0)
        .plan
        .into_first()
}

/// Returns the variants of a fault that affect one node fewer.
#[must_use]
pub fn smaller_faults(plan: &Plan, fault: &Fault) -> Vec<Fault> {
    let affected = if fault.impact().starts_double_signers() {
        fault.targets.nodes().to_vec()
    } else {
        plan.node_names(&plan.affected_nodes(fault))
    };
    let candidates = match fault.link_impairments().next() {
        Some((LinkSet::Between(sets), _)) if !plan.is_divided_into(sets) => sets.concat(),
        _ if affected.len() > 1 => affected.clone(),
        _ => Vec::new(),
    };
    candidates
        .iter()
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
                for set in sets.iter_mut() {
                    set.retain(|other| other != node);
                }
                sets.retain(|set| !set.is_empty());
                if was_divided {
                    // The node joins the side that makes progress.
                    let unaffected = sets
                        .iter_mut()
                        .find(|set| !set.iter().any(|other| rest.contains(other)))?;
                    unaffected.push(node.clone());
                }
                let ends = linked_nodes(plan, links);
                if ends.is_empty() {
                    return None;
                }
                linked.extend(ends);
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
