//! Converts a plan into the input of the quorum analysis: voting powers, links, and the effect of each fault.

use super::upgrade::Upgrade;
use super::{Action, Fault, FaultKind, Plan};
use crate::quorum::{ConsensusModel, Effect, NetworkModel};

/// Returns a fault's effect on the quorum when it targets these node indices; `None` if it has none, as for a delay or
/// packet loss.
#[must_use]
pub fn effect_of(plan: &Plan, fault: &Fault, targets: &[usize]) -> Option<Effect> {
    let nodes = || targets.iter().copied().collect();
    match &fault.kind {
        FaultKind::Kill
        | FaultKind::Remove(_)
        | FaultKind::Drain
        | FaultKind::NodeFailure(_)
        | FaultKind::Pause
        | FaultKind::Stop
        | FaultKind::Restart
        | FaultKind::Upgrade
        | FaultKind::Halt(_)
        | FaultKind::DiskReadOnly => Some(Effect::Down(nodes())),
        FaultKind::DiskFill(fill) => fill.is_full().then(|| Effect::Down(nodes())),
        FaultKind::Partition { sides, .. } => {
            let name = |node: usize| plan.network.nodes.get(node).map(|node| &node.name);
            let side_of = |node: usize| {
                sides
                    .iter()
                    .position(|side| name(node).is_some_and(|name| side.contains(name)))
            };
            Some(Effect::Cut(
                links(plan).filter(|&(a, b)| side_of(a) != side_of(b)).collect(),
            ))
        }
        FaultKind::Isolate => {
            let touched = |&(a, b): &(usize, usize)| targets.contains(&a) || targets.contains(&b);
            Some(Effect::Cut(links(plan).filter(touched).collect()))
        }
        FaultKind::Misbehave { byzantine: true, .. } => Some(Effect::Byzantine(nodes())),
        FaultKind::Misbehave { byzantine: false, .. }
        | FaultKind::Cordon
        | FaultKind::Delay { .. }
        | FaultKind::PacketLoss { .. }
        | FaultKind::Bandwidth { .. }
        | FaultKind::Stress(_) => None,
    }
}

/// Returns the plan's network with its genesis powers and every node up.
#[must_use]
pub fn net_of(plan: &Plan, consensus: ConsensusModel) -> NetworkModel {
    NetworkModel {
        consensus,
        powers: plan.network.nodes.iter().map(|node| node.power).collect(),
        links: links(plan).collect(),
    }
}

/// Returns the network at genesis and after each voting power change ([`Plan::power_changes`]).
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

/// Returns the number of confirmations after which a block is final. Counts every node that ever validates, so that the
/// depth is constant during a run.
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
