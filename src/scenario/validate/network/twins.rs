//! Adds twins to the network, and validates the steps that start them.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::effects::net_of;
use trialnet_model::random::SeededRng;
use trialnet_model::{Fault, Node, NodeName, Role, Start, SyncMode, quorum};

use crate::diag::Span;
use crate::fault_type::FaultStep;
use crate::raw::{self, At, Selectors};
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;
use crate::validate::steps::select::{Selectable, select_in_network};

/// Returns the nodes that `selectors` may select when their step is validated, which also reports any error.
pub(super) fn twin_candidates(net: &CheckedNetwork, selectors: Option<&At<Selectors>>, out: &Reporter<'_>) -> Nodes {
    let mut unreported = Reporter::new(out.source, out.options);
    let selected =
        selectors.and_then(|selectors| select_in_network(net, selectors, Selectable::NODES, &mut unreported));
    selected.unwrap_or_else(|| net.nodes_where(|node| node.power > 0))
}

/// Returns the validators that a generated schedule may twin. They are the same for the whole run, because a
/// validator that has double-signed still counts against the fault tolerance after its twin has stopped.
pub(crate) fn chaos_twin_validators(net: &CheckedNetwork, chaos: &raw::Chaos, out: &Reporter<'_>) -> Nodes {
    if chaos.weight_of("twin").is_none_or(|weight| weight.value == 0) {
        return Nodes::new();
    }
    let voting = net.nodes_where(|node| node.power > 0 && node.start == Start::Auto);
    let candidates = &twin_candidates(net, chaos.nodes.as_ref(), out) & &voting;
    let model = net_of(&net.plan, net.plan.network.consensus);
    let mut chosen = Vec::new();
    for node in SeededRng::new(net.plan.seed, "[twins]").shuffled(&candidates) {
        chosen.push(node);
        if !quorum::tolerates_byzantine(&model, &chosen) {
            chosen.pop();
        }
    }
    chosen.into_iter().collect()
}

/// Adds a twin for each of `validators` that has none.
pub(super) fn add_twins(net: &mut CheckedNetwork, validators: &Nodes) {
    for &index in validators {
        let validator = net.plan.network.nodes[index].clone();
        let name = Node::twin_name(&validator.name);
        if net.plan.node_index(&name).is_some() {
            continue;
        }
        if let Some(context) = net.plan.kubernetes.contexts.get(&validator.name).cloned() {
            net.plan.kubernetes.contexts.insert(name.clone(), context);
        }
        net.plan.network.nodes.push(Node {
            name,
            role: Role::Full,
            power: 0,
            start: Start::Manual,
            sync: SyncMode::Blocks,
            signs_as: Some(validator.name.clone()),
            twin_of: Some(validator.name.clone()),
            ..validator
        });
    }
}

/// Links each twin to its entries in `twin_peers`, or else to its validator's peers and their twins.
pub(super) fn link_twins(
    net: &mut CheckedNetwork,
    twin_peers: Vec<(NodeName, &At<Selectors>)>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let mut links = BTreeSet::new();
    let mut own_peers = BTreeMap::new();
    for (name, selectors) in twin_peers {
        let twin = net.plan.node_index(&name)?;
        let peers = &select_in_network(net, selectors, Selectable::WITH_FAULT_NODES, out)? - &[twin].into();
        let earlier = own_peers.insert(twin, peers.clone());
        if earlier.is_some_and(|earlier| earlier != peers) || peers.is_empty() {
            let help = "a twin keeps its peers for the whole run; list the same other nodes in each `twin` step";
            return out.reject(
                code::TWIN,
                &selectors.at,
                format!("invalid peers for `{name}`"),
                "invalid peers",
                help,
            );
        }
        for peer in peers {
            // The chain decides which of two peers dials the other.
            let pair = [peer.min(twin), peer.max(twin)];
            let dials = net
                .chain?
                .topology(&pair.map(|node| net.plan.network.nodes[node].clone()));
            links.extend(dials.into_iter().map(|(from, to)| (pair[from], pair[to])));
        }
    }
    let mut twin_of = BTreeMap::new();
    for (twin, validator) in net.plan.double_signers() {
        if !own_peers.contains_key(&twin) {
            twin_of.entry(validator).or_insert(twin);
        }
    }
    for &(from, to) in &net.plan.network.links {
        let from_twin = twin_of.get(&from).copied();
        let to_twin = twin_of.get(&to).copied();
        links.extend(from_twin.map(|twin| (twin, to)));
        links.extend(to_twin.map(|twin| (from, twin)));
        links.extend(from_twin.zip(to_twin));
    }
    net.plan.network.links.extend(links);
    Some(())
}

pub(crate) fn require_unsafe_double_sign(is_set: bool, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if is_set {
        return Some(());
    }
    let message = "a twin makes its validator double-sign";
    let help = "set `unsafe_double_sign = true` to test this deliberately";
    out.reject(code::TWIN, span, message, "needs confirmation", help)
}

pub(crate) fn require_key_files(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if !net.chain?.definition(&net.plan.network).key_files.is_empty() {
        return Some(());
    }
    let message = format!(
        "cannot start a twin on {}: the chain has no `key_files`",
        net.plan.network.chain_name()
    );
    let help = "list the files of a validator's key in `key_files` of the chain definition; on devnodes, use \
                `misbehave`";
    out.reject_on_chain(span, message, help)
}

/// Checks that each target of a `twin` fault can get a twin at the current step.
pub(crate) fn check_twin_targets(step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) -> Option<()> {
    let at = step.span();
    require_key_files(step.net, at, out)?;
    for name in fault.targets.nodes() {
        let (problem, help) = if step.timeline.powers[step.net.plan.node_index(name)?] == 0 {
            ("is not a validator at this step", "select validators in `nodes`")
        } else if step.timeline.may_run_in_fault(&Node::twin_name(name)) {
            ("may still have a twin", "heal the earlier `twin` fault first")
        } else if step
            .net
            .plan
            .upgrades()
            .any(|(_, upgrade)| upgrade.nodes().any(|node| node == name))
        {
            (
                "was upgraded, but its twin would run the initial version",
                "move this step before the upgrade",
            )
        } else {
            continue;
        };
        return out.reject(code::TWIN, at, format!("`{name}` {problem}"), "invalid target", help);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use trialnet_model::{LinkSet, Plan};

    use crate::Options;
    use crate::validate::tests::load_text;
    use crate::validate::tests::options;

    fn plan(validators: usize, seed: u64, rest: &str) -> Plan {
        let text = format!(
            "format = 2\nname = \"test\"\nnetwork.chain = \"cometbft\"\n\
             network.groups.v = {{ role = \"validator\", count = {validators} }}\n{rest}"
        );
        load_text(
            "test.toml",
            &text,
            &Options {
                seed: Some(seed),
                ..options()
            },
        )
        .unwrap_or_else(|error| panic!("{error}"))
    }

    fn twin(keys: &str) -> String {
        format!("[[steps]]\ntwin = {{ {keys}, unsafe_double_sign = true }}\n")
    }

    #[test]
    fn the_quorum_analysis_states_whether_safety_must_hold() {
        let reason = |validators, keys| plan(validators, 1, &twin(keys)).quorum.remove(0).reason;
        assert!(reason(4, "nodes = ['v-0']").contains("safety must hold: Byzantine power 10 of 40"));
        assert!(reason(4, "pick = '2'").contains("safety is not guaranteed: Byzantine power 20 of 40"));
        assert!(reason(3, "nodes = ['v-0']").contains("safety is not guaranteed"));
    }

    #[test]
    fn a_twin_has_the_peers_of_its_validator_unless_it_lists_its_own() {
        let dialed = |keys| {
            let plan = plan(4, 1, &twin(keys));
            plan.node_names(
                plan.network
                    .links
                    .iter()
                    .filter(|(from, _)| *from == 4)
                    .map(|(_, to)| to),
            )
        };
        assert_eq!(dialed("nodes = ['v-0', 'v-1']"), ["v-1", "v-2", "v-3", "v-1-twin"]);
        assert_eq!(dialed("nodes = ['v-0'], peers = ['v-3']"), ["v-3"]);
    }

    #[test]
    fn only_validators_are_picked() {
        let rest = "network.groups.f = { role = 'full', count = 8 }\n".to_owned() + &twin("pick = '1'");
        (0..8).for_each(|seed| assert_eq!(plan(4, seed, &rest).double_signers().count(), 4));
    }

    #[test]
    fn an_unlisted_twin_is_on_the_side_of_its_validator() {
        let plan = plan(
            4,
            1,
            &(twin("nodes = ['v-0']") + "[[steps]]\npartition.sides = [['!v-0'], ['v-0']]"),
        );
        let (links, _) = plan
            .every_fault()
            .flat_map(|fault| fault.link_impairments())
            .next()
            .unwrap();
        assert_eq!(
            *links,
            LinkSet::Between(vec![plan.node_names(&[1, 2, 3]), plan.node_names(&[0, 4])])
        );
    }

    #[test]
    fn generated_twins_stay_below_a_third_and_opposite_their_validators() {
        let chaos = "[chaos]\nduration = '20s'\nfor = ['1s', '2s']\nkinds = ['twin', 'partition']\n\
                     unsafe_double_sign = true\n[[steps]]\nwait = '1s'";
        for validators in 4..=10 {
            let plan = plan(validators, validators as u64, chaos);
            assert_eq!(plan.double_signers().count(), (validators - 1) / 3);
            let started: Vec<_> = plan.every_fault().flat_map(|fault| fault.started_nodes()).collect();
            assert!(!started.is_empty() && started.iter().all(|twin| plan.node_index(twin).is_some()));
            for (links, _) in plan.every_fault().flat_map(|fault| fault.link_impairments()) {
                let name = |node: usize| &plan.network.nodes[node].name;
                assert!(plan.double_signers().all(|(twin, validator)| links.contains(
                    &[],
                    name(twin),
                    name(validator)
                )));
            }
        }
    }
}
