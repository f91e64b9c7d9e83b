//! Lists and compares the links of a plan.

use trialnet_model::Plan;
use trialnet_model::fault::link::LinkId;

/// Returns every link of the plan: one for each dialing node, dialed node and peer port.
pub fn all_links(plan: &Plan) -> Vec<LinkId> {
    link_ids(plan, &plan.network.links)
}

pub(crate) fn link_ids(plan: &Plan, pairs: &[(usize, usize)]) -> Vec<LinkId> {
    let nodes = &plan.network.nodes;
    itertools::iproduct!(pairs, plan.network.peer_port_names())
        .map(|(&(from, to), port)| LinkId {
            from: nodes[from].name.clone(),
            to: nodes[to].name.clone(),
            port: port.to_owned(),
        })
        .collect()
}

/// Returns whether a link connects these two nodes, in either direction.
pub(crate) fn connects(link: &LinkId, one: &str, other: &str) -> bool {
    (link.from == one && link.to == other) || (link.to == one && link.from == other)
}
