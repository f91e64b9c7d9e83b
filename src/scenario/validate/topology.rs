//! Builds and validates the links between nodes, from the chain's default topology and the groups' `peers`, `topology`
//! and `seeds`.

use std::collections::BTreeSet;

use trialnet_chain::Chain;
use trialnet_model::codes::scenario as code;
use trialnet_model::effects::net_of;
use trialnet_model::quorum::{ConsensusModel, Effect};
use trialnet_model::topology::outlying_nodes;
use trialnet_model::{Node, Role, Start};

use super::Checker;
use crate::diag::Span;
use crate::raw::{self, At, Named, Selectors, Topology};
use crate::select::Nodes;

/// Pairs of node indices.
type Pairs = BTreeSet<(usize, usize)>;

/// The links that the groups ask for.
#[derive(Default)]
struct Declared {
    /// The nodes that are not part of the chain's default topology.
    explicit: Nodes,
    /// The pairs of peers, in either order.
    peers: Pairs,
    /// The (node, seed node) pairs.
    seeds: Pairs,
}

impl Checker<'_> {
    /// Replaces the network's links, which are the chain's default topology, if a group chooses its peers.
    pub(super) fn topology(&mut self, chain: &dyn Chain, groups: &Named<raw::Group>) -> Option<()> {
        let key = groups.0.iter().find_map(|(_, group)| {
            let lists = [&group.peers, &group.seeds].into_iter().flatten();
            (lists.map(|list| &list.key).next()).or(group.topology.as_ref().map(|topology| &topology.key))
        })?;
        let help = "remove `peers`, `topology` and `seeds`";
        self.forbid_attached(key, "trialnet cannot choose the peers of attached pods", help)?;
        if self.plan.network.links.is_empty() {
            let message = "the nodes cannot have peers: there is only one, or the chain has no peer port";
            return self.reject(code::TOPOLOGY, key, message, "no effect", help);
        }
        let mut declared = Declared::default();
        let mut valid = true;
        for (name, group) in &groups.0 {
            let members = self.nodes_where(|node| node.group == name.value);
            valid &= self.declare_peers(&mut declared, &members, group).is_some();
            if let Some(seeds) = &group.seeds {
                valid &= self.declare_seeds(&mut declared, &members, seeds, chain).is_some();
            }
        }
        valid.then_some(())?;
        self.link_nodes(chain, declared);
        self.require_one_network(key)?;
        self.require_raft_mesh(key)
    }

    fn declare_peers(&mut self, declared: &mut Declared, members: &Nodes, group: &raw::Group) -> Option<()> {
        if group.peers.is_some() || group.topology.is_some() {
            declared.explicit.extend(members);
        }
        if let Some(topology) = &group.topology {
            let closing = members.first().filter(|_| topology.value == Topology::Ring);
            let successors = members.iter().skip(1).chain(closing);
            declared.peers.extend(members.iter().copied().zip(successors.copied()));
        }
        // With an empty list, only other groups name the group's peers.
        if let Some(peers) = group.peers.as_ref().filter(|peers| !peers.is_empty()) {
            declared.peers.extend(combine(members, &self.select(peers)?));
        }
        Some(())
    }

    fn declare_seeds(
        &mut self,
        declared: &mut Declared,
        members: &Nodes,
        selectors: &At<Selectors>,
        chain: &dyn Chain,
    ) -> Option<()> {
        let Some(exchange) = chain.info().peer_exchange_key else {
            let help = "remove `seeds`; seed nodes are available on CometBFT and Cosmos SDK chains";
            return self.reject_on_chain(&selectors.key, "this chain does not support seed nodes", help);
        };
        let seeds = self.select(selectors)?;
        let unfit = &seeds & &self.nodes_where(|node| node.role != Role::Full || node.start != Start::Auto);
        if !unfit.is_empty() {
            let message = format!("these nodes cannot be seed nodes: {}", self.list(&unfit));
            let help = "a seed node must have `role = \"full\"` and start with the network";
            return self.reject(code::TOPOLOGY, &selectors.at, message, "selected here", help);
        }
        let shared = self.plan.network.config.get(exchange);
        let is_off = |node: &Node| {
            node.config
                .get(exchange)
                .or(shared)
                .is_some_and(|value| *value == false)
        };
        let without = &(members | &seeds) & &self.nodes_where(is_off);
        if !without.is_empty() {
            let message = format!(
                "`seeds` requires peer exchange, which is off on {}",
                self.list(&without)
            );
            let help = format!("remove `\"{exchange}\" = false` from their `config`");
            return self.reject(code::TOPOLOGY, &selectors.key, message, "needs peer exchange", help);
        }
        declared.seeds.extend(combine(members, &seeds));
        Some(())
    }

    fn link_nodes(&mut self, chain: &dyn Chain, mut declared: Declared) {
        let others = Vec::from_iter(&self.all_nodes() - &declared.explicit);
        let network = &mut self.plan.network;
        let default_links = |among: &[usize]| {
            let nodes: Vec<Node> = among.iter().map(|node| network.nodes[*node].clone()).collect();
            let links = chain.topology(&nodes).into_iter();
            links.map(|(from, to)| (among[from], among[to])).collect::<Pairs>()
        };
        let mut links = default_links(&others);
        network.discovery.seeds.clone_from(&declared.seeds);
        let seed_nodes = network.discovery.seed_nodes();
        for &(node, seed) in &declared.seeds {
            declared.peers.insert((node, seed));
            let is_discovered = |link: &&(usize, usize)| {
                (link.0 == node || link.1 == node) && !seed_nodes.contains(&link.0) && !seed_nodes.contains(&link.1)
            };
            for &(from, to) in links.iter().filter(is_discovered) {
                network.discovery.links.insert((from, to));
                // A seed node hands out the addresses of its own peers.
                declared.peers.extend([(from, seed), (to, seed)]);
            }
        }
        for (one, other) in declared.peers.into_iter().filter(|(one, other)| one != other) {
            // The chain decides which of two peers dials the other.
            links.extend(default_links(&[one.min(other), one.max(other)]));
        }
        network.links = links.into_iter().collect();
    }

    /// Checks that every node can get blocks from the validators: at the start, and once all nodes have started.
    fn require_one_network(&mut self, at: &Span) -> Option<()> {
        let net = net_of(&self.plan, self.plan.network.consensus);
        let seeds = self.plan.network.discovery.seed_nodes();
        let late = &self.nodes_where(|node| node.start == Start::Manual) | &seeds;
        for (absent, when) in [(seeds, ""), (late, " until a later `start` step")] {
            let outlying = outlying_nodes(&net, &[Effect::Down(absent)]);
            if !outlying.is_empty() {
                let message = format!("not connected to the other nodes{when}: {}", self.list(&outlying));
                let help = "add a connected node to their `peers`; a group with `peers` or `topology` has no default \
                            links, and seed nodes do not count because they do not relay blocks reliably";
                return self.reject(code::TOPOLOGY, at, message, "the network is split", help);
            }
        }
        Some(())
    }

    /// Checks that all members of a Raft cluster are peers. The quorum analysis assumes that nodes relay messages.
    fn require_raft_mesh(&mut self, at: &Span) -> Option<()> {
        let net = net_of(&self.plan, self.plan.network.consensus);
        let members = self.nodes_where(|node| node.power > 0);
        let is_missing = |pair: &(usize, usize)| pair.0 < pair.1 && !net.links.contains(pair);
        let missing = combine(&members, &members).into_iter().find(is_missing);
        let Some((one, other)) = missing.filter(|_| net.consensus == ConsensusModel::Raft) else {
            return Some(());
        };
        let message = format!("these Raft members are not peers: {}", self.list(&[one, other].into()));
        let help = "Raft members do not relay messages, so each must be a peer of all others";
        self.reject(code::TOPOLOGY, at, message, "not a full mesh", help)
    }
}

/// Pairs each of `nodes` with each of `others` except itself.
fn combine(nodes: &Nodes, others: &Nodes) -> Pairs {
    let pairs = nodes.iter().flat_map(|node| others.iter().map(|other| (*node, *other)));
    pairs.filter(|(node, other)| node != other).collect()
}

#[cfg(test)]
mod tests {
    use trialnet_model::Action;

    use super::super::tests::load;
    use super::*;

    fn plan(chain: &str, rest: &str) -> trialnet_model::Plan {
        let progress = "[[steps]]\nexpect.progress = { blocks = 1, within = \"30s\" }";
        let text = format!("format = 2\nname = \"test\"\n[network]\nchain = \"{chain}\"\n{rest}\n{progress}");
        load(&text).unwrap()
    }

    fn peers(groups: &str) -> Vec<(usize, usize)> {
        Vec::from_iter(net_of(&plan("devnode", groups), ConsensusModel::Bft).links)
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
        assert_eq!(network.discovery.links, [(1, 3), (2, 3), (3, 1), (3, 2)].into());
    }

    #[test]
    fn a_disconnected_node_receives_no_transaction_by_default() {
        let steps = "[[steps]]\nkill = { nodes = [\"group:sentry\"] }\n[[steps]]\ntx = { value = \"a=b\" }";
        let plan = plan("devnode", &format!("{SENTRIES}{steps}"));
        assert!(matches!(&plan.steps[1].action, Action::Tx(tx) if tx.node == "validator-0"));
    }
}
