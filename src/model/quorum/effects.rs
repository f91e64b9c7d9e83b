//! Converts a plan into the input of the quorum analysis: voting powers, links, and the effect of each fault.

use std::collections::BTreeSet;

use crate::plan::upgrade::Upgrade;
use crate::quorum::{ConsensusModel, Effect, NetworkModel, connected_components};
use crate::{Action, Disruption, Fault, LinkSet, NodeName, Plan};

/// Returns a fault's effects on the quorum when it has these target indices. A delay or packet loss has none, and
/// neither has a fault on a service that no node requires.
#[must_use]
pub fn effects_of(plan: &Plan, fault: &Fault, targets: &[usize]) -> Vec<Effect> {
    let impact = fault.impact();
    let mut effects = Vec::new();
    if impact.takes_offline() {
        let nodes = plan.nodes_down_with(targets);
        let spares_nodes = !targets.is_empty() && nodes.is_empty();
        if !spares_nodes {
            effects.push(match fault.max_unavailable {
                Some(count) => Effect::SomeDown { among: nodes, count },
                None => Effect::Down(nodes),
            });
        }
    }
    if impact.is_byzantine() {
        effects.push(Effect::Byzantine(plan.nodes_down_with(targets)));
    }
    if impact.starts_double_signers() {
        effects.push(Effect::DoubleSigning(plan.nodes_down_with(targets)));
    }
    if impact.cuts_links() {
        effects.push(Effect::Cut(cut_links(plan, fault, &plan.node_names(targets))));
    }
    effects
}

/// Returns the pairs of peers that a fault disconnects when it has these targets, lower index first.
#[must_use]
pub fn cut_links(plan: &Plan, fault: &Fault, targets: &[NodeName]) -> BTreeSet<(usize, usize)> {
    let name = |node: usize| &plan.network.nodes[node].name;
    let mut cut = BTreeSet::new();
    for (set, _) in fault.link_impairments().filter(|(_, impairment)| impairment.is_cut()) {
        cut.extend(links(plan).filter(|&(a, b)| set.contains(targets, name(a), name(b))));
    }
    cut
}

/// Returns the indices of all nodes that a link in `set` connects; empty for [`LinkSet::OfTargets`].
#[must_use]
pub fn linked_nodes(plan: &Plan, set: &LinkSet) -> BTreeSet<usize> {
    if let LinkSet::Pairs(pairs) = set {
        return plan.node_indices(pairs.iter().flat_map(|(a, b)| [a, b]).collect::<BTreeSet<_>>());
    }
    let name = |node: usize| &plan.network.nodes[node].name;
    let links = links(plan).filter(|&(a, b)| set.contains(&[], name(a), name(b)));
    links.flat_map(|(a, b)| [a, b]).collect()
}

/// Returns the nodes outside a partition's main side: the side with the most voting power, or the first such side.
///
/// Returns `None` unless the fault [partitions](crate::Impact::partitions) the network.
#[must_use]
pub fn cut_off_nodes(plan: &Plan, fault: &Fault, powers: &[u64]) -> Option<BTreeSet<usize>> {
    if !fault.impact().partitions() {
        return None;
    }
    let sides = sides(plan, fault);
    let net = NetworkModel {
        powers: powers.to_vec(),
        ..net_of(plan, plan.network.consensus)
    };
    let strongest = sides.iter().rev().max_by_key(|side| net.power_of(side))?;
    let is_cut_off = |node: &usize| !strongest.contains(node) && !plan.is_started_by_fault(*node);
    Some((0..powers.len()).filter(is_cut_off).collect())
}

/// Returns the sides of a partition: the groups of nodes that stay connected, as node indices. They are in the order of
/// the sets that the fault lists, if those cover every node exactly once.
fn sides(plan: &Plan, fault: &Fault) -> Vec<Vec<usize>> {
    let effects = effects_of(plan, fault, &plan.node_indices::<Vec<_>>(fault.targets.nodes()));
    let mut sides = connected_components(&net_of(plan, plan.network.consensus), &effects);
    if let [Disruption::Link(LinkSet::Between(sets), _)] = &fault.disruptions[..]
        && plan.is_divided_into(sets)
    {
        let name = |side: &[usize]| &plan.network.nodes[side[0]].name;
        sides.sort_by_key(|side| sets.iter().position(|set| set.contains(name(side))));
    }
    sides
}

/// Returns the plan's network with its genesis powers and every node up.
///
/// If the validators are external, each node stands for them, because it gets their blocks whatever the others do.
#[must_use]
pub fn net_of(plan: &Plan, consensus: ConsensusModel) -> NetworkModel {
    let least = u64::from(plan.network.has_external_validators());
    NetworkModel {
        consensus,
        powers: plan.network.nodes.iter().map(|node| node.power.max(least)).collect(),
        links: links(plan).collect(),
        double_signers: plan.double_signers().collect(),
        signs_for: (plan.network.signs_for.iter())
            .filter_map(|(node, validator)| plan.node_index(node).zip(plan.node_index(validator)))
            .collect(),
        quorum: plan.network.quorum,
    }
}

/// Returns the network model at genesis and after each voting power change ([`Plan::power_changes`]).
#[must_use]
pub fn nets_of(plan: &Plan, consensus: ConsensusModel) -> Vec<NetworkModel> {
    let mut nets = vec![net_of(plan, consensus)];
    for (step, validator, power) in plan.power_changes() {
        let mut net = nets[nets.len() - 1].clone();
        let mut change = |validator: &str, power| {
            if let Some(node) = plan.node_index(validator) {
                net.powers[node] = power;
            }
        };
        change(validator, power);
        // A key move is atomic: its power is never missing or counted twice.
        if let Action::Upgrade(Upgrade { keys: Some(keys), .. }) = &step.action {
            change(&keys.from, 0);
            change(&keys.to, keys.power);
        }
        nets.push(net);
    }
    nets
}

/// Returns the number of confirmations after which a block is final.
///
/// Where the depth depends on the number of validators (Clique), it is computed from all nodes that are validators at
/// any point of the plan, so it is constant during a run.
#[must_use]
pub fn finality_depth(plan: &Plan) -> u64 {
    let voting = plan
        .network
        .nodes
        .iter()
        .filter(|node| plan.ever_validates(node))
        .count();
    plan.network.consensus.finality_depth(voting)
}

/// Returns the pairs of peers, lower index first.
fn links(plan: &Plan) -> impl Iterator<Item = (usize, usize)> {
    let count = plan.network.nodes.len();
    // A plan that was read from a file may contain invalid indices.
    let others = (plan.network.links.iter()).filter(move |&&(a, b)| a != b && a.max(b) < count);
    others.map(|&(a, b)| (a.min(b), a.max(b)))
}
