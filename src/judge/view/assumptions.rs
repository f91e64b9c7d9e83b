//! Tests what the quorum analysis of a scenario assumes: the voting powers, and how many nodes a rollout takes down.

use std::collections::BTreeMap;

use trialnet_model::{Capability, Ms, Node};

use crate::view::chain::Chain;
use crate::view::faults::Faults;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, NodeTrack, Nodes};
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

/// A difference between the chain's voting powers and those of the scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PowerMismatch {
    /// These validators have lost their voting power, although no step removes it.
    Jailed(Vec<NodeId>),
    /// The data that the nodes start with has this number of validators, and none of the scenario's.
    OtherValidators(usize),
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
            Self::Attached { reporter, .. } => Some(*reporter),
        }
    }
}

/// Returns the outage of an active rollout that exceeds its `max_unavailable` for [`MIN_OVERLAP`].
pub(super) fn find_excess_outage(run: &Run, nodes: &Nodes, faults: &Faults) -> Option<ExcessOutage> {
    let mut active = faults.iter().filter(|tracked| tracked.is_declared());
    active.find_map(|rollout| {
        let limit = rollout.fault().max_unavailable?;
        let outages = list_outages(run, nodes, faults, rollout);
        outages.iter().find_map(|&(_, since, _)| {
            let covering = (outages.iter()).filter(|(_, from, to)| *from <= since && *to >= since + MIN_OVERLAP);
            let (nodes, ends): (Vec<NodeId>, Vec<Ms>) = covering.map(|(node, _, to)| (*node, *to)).unzip();
            let until = ends.into_iter().min()?;
            (nodes.len() > limit).then_some(ExcessOutage {
                step: rollout.step(),
                limit,
                nodes,
                since,
                until,
            })
        })
    })
}

/// Returns the unavailable targets of a rollout, each with the start and the end of its outage so far. Nodes that
/// another fault targets do not count.
fn list_outages(run: &Run, nodes: &Nodes, faults: &Faults, rollout: &FaultTrack) -> Vec<(NodeId, Ms, Ms)> {
    let has_other_fault = |node: NodeId| {
        let mut others = faults.iter().filter(|other| other.id() != rollout.id());
        others.any(|other| {
            // A node that has responded since a fault was reverted is no longer down because of that fault.
            let is_active = other.revert_verified().is_none() && other.may_be_in_effect(run.now());
            other.impact().explains_rpc_failure() && is_active && other.applies_to(node)
        })
    };
    let outage = |node: &NodeId| {
        let streak = nodes[*node].polls().rpc_failure()?;
        let counts = !streak.cause.is_infrastructure() && !has_other_fault(*node);
        counts.then_some((*node, streak.first_seen.max(rollout.planned()?), streak.last))
    };
    rollout.targets().iter().filter_map(outage).collect()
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
    let is_foreign = || reported.keys().all(|name| nodes.id_of(name).is_none());
    if network.knows_keys() && run.ready().is_none() && !network.data.directories.is_empty() && is_foreign() {
        Some(PowerMismatch::OtherValidators(reported.len()))
    } else if network.knows_keys() {
        find_jailed(run, nodes, chain)
    } else {
        compare_attached_powers(run, node, reported)
    }
}

fn find_jailed(run: &Run, nodes: &Nodes, chain: &Chain) -> Option<PowerMismatch> {
    let plan = run.plan();
    if !plan.network.jails {
        return None;
    }
    let reporters: Vec<&NodeTrack> = nodes
        .chain_nodes()
        .iter()
        .filter(|node| !node.is_started_by_fault())
        .collect();
    let is_confirmed = |name: &str| {
        let sets = reporters.iter().filter_map(|node| node.answers().validators());
        2 * sets.filter(|set| set.power_of(name) == 0).count() > reporters.len()
    };
    let is_removed = |name: &str| plan.power_changes().any(|(_, node, power)| node == name && power == 0);
    // A chaos schedule cannot declare the jailing, and checks its budget against the current powers.
    let double_signs_in_chaos = |name: &str| {
        let mut schedule = plan.chaos.iter().flat_map(|chaos| &chaos.schedule);
        schedule.any(|entry| {
            entry.fault.impact().starts_double_signers() && entry.fault.targets.nodes().iter().any(|node| node == name)
        })
    };
    let jailed = nodes.ids_where(|node_id| {
        let Node { name, power, .. } = &plan.network.nodes[node_id.index()];
        *power > 0
            && chain.power(nodes, node_id) == 0
            && is_confirmed(name)
            && !is_removed(name)
            && !double_signs_in_chaos(name)
    });
    (!jailed.is_empty()).then_some(PowerMismatch::Jailed(jailed))
}

/// On an attached network, the number of validators must be the scenario's, and each share of the total voting power
/// may differ by 1%.
fn compare_attached_powers(run: &Run, reporter: NodeId, reported: &BTreeMap<String, u64>) -> Option<PowerMismatch> {
    let network = &run.plan().network;
    if run.plan().network_has(Capability::GeneratedFiles) || network.has_external_validators() {
        return None;
    }
    let voting = |powers: &mut dyn Iterator<Item = u64>| {
        let mut powers: Vec<u64> = powers.filter(|power| *power > 0).collect();
        powers.sort_unstable_by(|a, b| b.cmp(a));
        powers
    };
    let declared = voting(&mut network.nodes.iter().map(|node| node.power));
    let observed = voting(&mut reported.values().copied());
    let sum = |powers: &[u64]| powers.iter().map(|power| u128::from(*power)).sum::<u128>();
    let (declared_total, observed_total) = (sum(&declared), sum(&observed));
    let near = |(a, b): (&u64, &u64)| {
        (u128::from(*a) * observed_total).abs_diff(u128::from(*b) * declared_total) * 100
            <= declared_total * observed_total
    };
    if declared.len() == observed.len() && declared.iter().zip(&observed).all(near) {
        return None;
    }
    Some(PowerMismatch::Attached {
        reporter,
        declared,
        observed,
    })
}
