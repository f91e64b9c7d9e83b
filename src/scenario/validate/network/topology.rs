//! Builds and validates the links between nodes, from the chain's default topology and the groups' `peers`, `topology`
//! and `seeds`.

use std::collections::BTreeSet;

use trialnet_chain::Chain;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::topology::outlying_nodes;
use trialnet_model::quorum::effects::net_of;
use trialnet_model::quorum::{ConsensusModel, Effect};
use trialnet_model::{Network, Node, Role, Start};

use crate::diag::Span;
use crate::raw::{self, At, Named, Selectors, Topology};
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;
use crate::validate::steps::select::{Selectable, select_in_network};

/// Pairs of node indices.
type Pairs = BTreeSet<(usize, usize)>;

/// Replaces the network's links, which are the chain's default topology, if a group chooses its peers.
pub(super) fn apply_topology(
    net: &mut CheckedNetwork,
    chain: &dyn Chain,
    groups: &Named<raw::Group>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let mut pairs = Pairs::new();
    let mut defaults = net.all_nodes();
    let mut keys = Vec::new();
    let mut valid = true;
    for (name, group) in &groups.0 {
        let members = net.nodes_where(|node| node.group == name.value);
        if group.peers.is_some() || group.topology.is_some() {
            defaults = &defaults - &members;
        }
        if let Some(topology) = &group.topology {
            let mut path: Vec<usize> = members.iter().copied().collect();
            if topology.value == Topology::Ring {
                path.extend(members.first());
            }
            pairs.extend(path.windows(2).map(|pair| (pair[0], pair[1])));
            keys.push(&topology.key);
        }
        // With an empty list, only other groups name the group's peers.
        if let Some(peers) = group.peers.as_ref().filter(|peers| !peers.is_empty()) {
            let peers = select_in_network(net, peers, Selectable::NODES, out);
            valid &= peers.is_some();
            pairs.extend(combine(&members, &peers.unwrap_or_default()));
        }
        if let Some(seeds) = &group.seeds {
            valid &= add_seeds(net, chain, &members, seeds, out).is_some();
        }
        keys.extend(group.peers.iter().chain(&group.seeds).map(|list| &list.key));
    }
    if !valid {
        return None;
    }
    let key = *keys.first()?;
    if net.plan.network.links.is_empty() {
        let message = "the nodes cannot have peers: there is only one, or the chain has no peer port";
        let help = "remove `peers`, `topology` and `seeds`";
        return out.reject(code::TOPOLOGY, key, message, "no effect", help);
    }
    link_nodes(&mut net.plan.network, chain, &defaults, pairs);
    require_routes(net, key, out)
}

fn add_seeds(
    net: &mut CheckedNetwork,
    chain: &dyn Chain,
    members: &Nodes,
    selectors: &At<Selectors>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let Some(exchange) = chain.info().peer_exchange_key else {
        let chains = out.chains_with(|chain| chain.info().peer_exchange_key.is_some());
        let help = format!("remove `seeds`; seed nodes are available on {} chains", chains.titles());
        return out.reject_on_chain(&selectors.key, "this chain does not support seed nodes", &help);
    };
    let seeds = select_in_network(net, selectors, Selectable::NODES, out)?;
    let off = false.into();
    let shared = net.plan.network.config.get(exchange);
    let no_pex = &(members | &seeds) & &net.nodes_where(|node| node.config.get(exchange).or(shared) == Some(&off));
    let unfit = &seeds & &net.nodes_where(|node| node.role != Role::Full || node.start != Start::Auto);
    let (problem, nodes) = if !unfit.is_empty() {
        ("a seed node must be a full node that starts with the network", unfit)
    } else if !no_pex.is_empty() {
        ("`seeds` requires peer exchange, but `config` turns it off", no_pex)
    } else {
        net.plan.network.discovery.seeds.extend(combine(members, &seeds));
        return Some(());
    };
    let help = format!("change these nodes, or remove `seeds`: {}", net.list(&nodes));
    out.reject(code::TOPOLOGY, &selectors.at, problem, "these seed nodes", help)
}

/// Checks that every node can get blocks from the validators: at the start, and once all nodes have started.
fn require_routes(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let model = net_of(&net.plan, net.plan.network.consensus);
    let seeds = net.plan.network.discovery.seed_nodes();
    let late = &net.nodes_where(|node| node.start == Start::Manual) | &seeds;
    for (absent, when) in [(seeds, ""), (late, " until a later `start` step")] {
        let outlying = outlying_nodes(&model, &[Effect::Down(absent)]);
        if !outlying.is_empty() {
            let message = format!("not connected to the other nodes{when}: {}", net.list(&outlying));
            let help = "add a connected node to their `peers`; a group with `peers` or `topology` has no default \
                        links, and seed nodes do not count because they do not relay blocks reliably";
            return out.reject(code::TOPOLOGY, span, message, "the network is split", help);
        }
    }
    let members = net.nodes_where(|node| node.power > 0 && model.consensus == ConsensusModel::Raft);
    for (one, other) in combine(&members, &members) {
        if one < other && !model.links.contains(&(one, other)) {
            let message = format!("Raft members are not peers: {}", net.list(&[one, other].into()));
            let help = "Raft members do not relay messages, so each must be a peer of all others";
            return out.reject(code::TOPOLOGY, span, message, "not a full mesh", help);
        }
    }
    Some(())
}

/// Sets the network's links: the chain's default topology among `defaults`, and links for the `pairs` and seed nodes.
fn link_nodes(network: &mut Network, chain: &dyn Chain, defaults: &Nodes, mut pairs: Pairs) {
    let mut links = default_links(network, chain, defaults);
    for &(node, seed) in &network.discovery.seeds {
        let own = links.iter().filter(|(from, to)| *from == node || *to == node);
        network.discovery.links.extend(own.clone());
        // A seed node hands out the addresses of its own peers.
        pairs.extend(own.map(|(from, _)| (*from, seed)).chain([(node, seed)]));
    }
    // The chain decides which of two peers dials the other.
    for (one, other) in pairs {
        links.extend(default_links(network, chain, &[one, other].into()));
    }
    network.links = links.into_iter().collect();
}

/// Returns the links of the chain's default topology `among` some of the network's nodes.
fn default_links(network: &Network, chain: &dyn Chain, among: &Nodes) -> Pairs {
    let indices: Vec<usize> = among.iter().copied().collect();
    let nodes: Vec<Node> = among.iter().map(|index| network.nodes[*index].clone()).collect();
    let links = chain.topology(&nodes).into_iter();
    links.map(|(from, to)| (indices[from], indices[to])).collect()
}

/// Pairs each of `nodes` with each of `others` except itself.
fn combine(nodes: &Nodes, others: &Nodes) -> Pairs {
    let pairs = nodes.iter().flat_map(|node| others.iter().map(|other| (*node, *other)));
    pairs.filter(|(node, other)| node != other).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use trialnet_model::Action;

    use super::*;
    use crate::validate::tests::load;

    fn plan(chain: &str, rest: &str) -> trialnet_model::Plan {
        let progress = "[[steps]]\nexpect.progress = { blocks = 1, within = \"30s\" }";
        let text = format!("format = 2\nname = \"test\"\n[network]\nchain = \"{chain}\"\n{rest}\n{progress}");
        load(&text).unwrap()
    }

    fn peers(groups: &str) -> Vec<(usize, usize)> {
        net_of(&plan("devnode", groups), ConsensusModel::Bft)
            .links
            .into_iter()
            .collect()
    }

    const SENTRIES: &str = r#"
        groups.hidden = { role = "validator", peers = ["group:sentry"] }
        groups.sentry = { role = "full", count = 2 }
        groups.validator = { role = "validator", power = 30 }
    "#;

    #[test]
    fn a_group_with_peers_leaves_the_default_topology() {
        assert_eq!(peers(SENTRIES), [(0, 1), (0, 2), (1, 2), (1, 3), (2, 3)]);
    }

    #[test]
    fn lines_rings_and_stars() {
        let with = |keys| peers(&format!("groups.v = {{ role = \"validator\", count = 4, {keys} }}"));
        assert_eq!(with("topology = \"line\""), [(0, 1), (1, 2), (2, 3)]);
        assert_eq!(with("topology = \"ring\""), [(0, 1), (0, 3), (1, 2), (2, 3)]);
        assert_eq!(with("peers = [\"v-0\"]"), [(0, 1), (0, 2), (0, 3)]);
    }

    #[test]
    fn only_the_links_of_nodes_with_seeds_are_discovered() {
        let groups = r#"
            groups.seed = { role = "full" }
            groups.validator = { role = "validator", count = 2 }
            groups.joiner = { role = "full", seeds = ["seed-0"] }
        "#;
        let network = plan("cometbft", groups).network;
        assert_eq!(network.links.len(), 12);
        assert_eq!(network.discovery.seeds, [(3, 0)].into());
        assert_eq!(
            network.discovery.links,
            [(0, 3), (1, 3), (2, 3), (3, 0), (3, 1), (3, 2)].into()
        );
    }

    #[test]
    fn a_disconnected_node_receives_no_transaction_by_default() {
        let steps = "[[steps]]\nkill = { nodes = [\"group:sentry\"] }\n[[steps]]\ntx = { value = \"a=b\" }";
        let plan = plan("devnode", &format!("{SENTRIES}{steps}"));
        assert_matches!(&plan.steps[1].action, Action::Tx(tx) if tx.node == "validator-0");
    }
}
