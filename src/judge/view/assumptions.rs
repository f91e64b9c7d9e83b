//! Tests what the quorum analysis of a scenario assumes: the voting powers, and how many nodes a rollout takes down.

use std::collections::BTreeMap;

use trialnet_model::{Capability, Ms, Plan};

use crate::view::chain::Chain;
use crate::view::faults::Faults;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;

/// How long nodes must fail their polls together to count as unavailable at the same time. Trialnet may reach a new pod
/// slightly later than the controller sees it become ready.
pub(crate) const MIN_OVERLAP: Ms = Ms(1000);

/// A period in which more nodes of a rollout were unavailable than its step allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExcessOutage {
    pub(crate) step: Option<usize>,
    /// The step's `max_unavailable`.
    pub(crate) limit: usize,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) since: Ms,
    pub(crate) until: Ms,
}

/// The time for which one node has failed its polls so far.
struct Outage {
    node: NodeId,
    since: Ms,
    until: Ms,
}

/// A difference between the chain's voting powers and those of the scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PowerMismatch {
    /// These validators have lost their voting power, although no step removes it.
    Jailed(Vec<NodeId>),
    /// The data that the nodes start with has this number of validators, and none of the scenario's.
    OtherValidators(usize),
    /// A deployed node has a validator set with none of the scenario's keys.
    OtherGenesis(NodeId),
    /// An attached node reports other voting powers. Both lists are in descending order.
    Attached {
        reporter: NodeId,
        declared: Vec<u64>,
        observed: Vec<u64>,
    },
}

impl PowerMismatch {
    /// Returns the node that the finding names.
    pub(crate) fn node(&self) -> Option<NodeId> {
        match self {
            Self::Jailed(nodes) => nodes.first().copied(),
            Self::OtherValidators(_) => None,
            Self::OtherGenesis(reporter) | Self::Attached { reporter, .. } => Some(*reporter),
        }
    }
}

/// Returns the outage of an active rollout that exceeds its `max_unavailable` for [`MIN_OVERLAP`].
pub(super) fn find_excess_outage(run: &Run, nodes: &Nodes, faults: &Faults) -> Option<ExcessOutage> {
    for rollout in faults.current().filter(|tracked| tracked.is_declared()) {
        let Some(limit) = rollout.fault().max_unavailable else {
            continue;
        };
        let outages = list_outages(run, nodes, faults, rollout);
        // The number of unavailable nodes rises only when an outage begins.
        for &Outage { since, .. } in &outages {
            let overlapping: Vec<&Outage> = outages
                .iter()
                .filter(|other| other.since <= since && other.until >= since + MIN_OVERLAP)
                .collect();
            if overlapping.len() > limit {
                return Some(ExcessOutage {
                    step: rollout.step(),
                    limit,
                    nodes: overlapping.iter().map(|outage| outage.node).collect(),
                    since,
                    until: overlapping.iter().map(|outage| outage.until).min()?,
                });
            }
        }
    }
    None
}

/// Returns the outages of a rollout's targets. Nodes that another fault targets do not count.
fn list_outages(run: &Run, nodes: &Nodes, faults: &Faults, rollout: &FaultTrack) -> Vec<Outage> {
    let Some(planned) = rollout.planned() else {
        return Vec::new();
    };
    let mut outages = Vec::new();
    for &node in rollout.targets().iter() {
        let Some(streak) = nodes[node].polls().rpc_failure() else {
            continue;
        };
        if streak.cause.is_infrastructure() || has_other_fault(run, faults, rollout, node) {
            continue;
        }
        outages.push(Outage {
            node,
            since: streak.first_seen.max(planned),
            until: streak.last,
        });
    }
    outages
}

/// Whether a fault other than `rollout` may keep `node` from responding.
fn has_other_fault(run: &Run, faults: &Faults, rollout: &FaultTrack, node: NodeId) -> bool {
    faults.current().any(|other| {
        // A node that has responded since a fault was reverted is no longer down because of that fault.
        let is_active = other.revert_verified().is_none() && other.may_be_in_effect(run.now());
        other.id() != rollout.id() && is_active && other.impact().explains_rpc_failure() && other.applies_to(node)
    })
}

/// Compares the chain's voting powers with the scenario's, after `node` has `reported` its validator set.
pub(super) fn find_power_mismatch(
    run: &Run,
    nodes: &Nodes,
    chain: &Chain,
    node: NodeId,
    reported: &BTreeMap<String, u64>,
) -> Option<PowerMismatch> {
    let network = &run.plan().network;
    if !run.plan().can_identify_validators() {
        return compare_attached_powers(run, node, reported);
    }
    // The observer reports a key under the name of its node, so a set without such a name is another chain's.
    if reported.keys().all(|name| nodes.id_of(name).is_none()) {
        if run.ready().is_none() && !network.data.directories.is_empty() {
            return Some(PowerMismatch::OtherValidators(reported.len()));
        }
        // On a busy cluster, the first set may arrive after the network is ready.
        let name = &network.nodes[node.index()].name;
        if !reported.is_empty() && !run.plan().node_has(name, Capability::KnownSpec) {
            return Some(PowerMismatch::OtherGenesis(node));
        }
    }
    find_jailed(run, nodes, chain)
}

fn find_jailed(run: &Run, nodes: &Nodes, chain: &Chain) -> Option<PowerMismatch> {
    let plan = run.plan();
    if !plan.network.jails {
        return None;
    }
    let jailed = nodes.ids_where(|node| {
        let planned = &plan.network.nodes[node.index()];
        planned.power > 0
            && chain.power(nodes, node) == 0
            && is_powerless_for_majority(nodes, &planned.name)
            && !may_lose_power(plan, &planned.name)
    });
    if jailed.is_empty() {
        return None;
    }
    Some(PowerMismatch::Jailed(jailed))
}

/// Whether most nodes report a validator set in which `validator` has no voting power.
fn is_powerless_for_majority(nodes: &Nodes, validator: &str) -> bool {
    let sets = nodes.permanent().filter_map(|node| node.answers().validators());
    let confirmations = sets.filter(|set| set.power_of(validator) == 0).count();
    2 * confirmations > nodes.permanent().count()
}

/// Whether the scenario itself may take the voting power of `validator` away.
fn may_lose_power(plan: &Plan, validator: &str) -> bool {
    if plan
        .power_changes()
        .any(|(_, node, power)| node == validator && power == 0)
    {
        return true;
    }
    // A chaos schedule cannot declare the jailing, and checks its budget against the current powers.
    let mut schedule = plan.chaos.iter().flat_map(|chaos| &chaos.schedule);
    schedule.any(|entry| {
        entry.fault.impact().starts_double_signers() && entry.fault.targets.nodes().iter().any(|node| node == validator)
    })
}

/// In a genesis that trialnet has not made, the number of validators must be the scenario's, and each share of the
/// total voting power may differ by 1%.
fn compare_attached_powers(run: &Run, reporter: NodeId, reported: &BTreeMap<String, u64>) -> Option<PowerMismatch> {
    let network = &run.plan().network;
    if run.plan().uses_generated_files() || network.has_external_validators() {
        return None;
    }
    // It is unknown which node has which key, so the powers are paired by their rank.
    let declared = rank_powers(network.nodes.iter().map(|node| node.power));
    let observed = rank_powers(reported.values().copied());
    if have_same_shares(&declared, &observed) {
        return None;
    }
    Some(PowerMismatch::Attached {
        reporter,
        declared,
        observed,
    })
}

/// Returns the powers other than 0, in descending order.
fn rank_powers(powers: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut powers: Vec<u64> = powers.filter(|power| *power > 0).collect();
    powers.sort_unstable_by(|a, b| b.cmp(a));
    powers
}

/// Whether two lists are equally long, and each entry's share of its list's total differs by at most 1%.
fn have_same_shares(declared: &[u64], observed: &[u64]) -> bool {
    if declared.len() != observed.len() {
        return false;
    }
    let declared_total: u128 = declared.iter().copied().map(u128::from).sum();
    let observed_total: u128 = observed.iter().copied().map(u128::from).sum();
    declared.iter().zip(observed).all(|(declared, observed)| {
        // Both shares are multiplied by both totals, which avoids rounding.
        let difference = (u128::from(*declared) * observed_total).abs_diff(u128::from(*observed) * declared_total);
        difference * 100 <= declared_total * observed_total
    })
}
