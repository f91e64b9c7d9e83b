//! Validates every fault with every way to create nodes, in one or several networks and clusters.

use itertools::iproduct;
use trialnet_model::BackendKind;
use trialnet_model::capability::NodeKind;
use trialnet_scenario::{Options, fault_text, load_all_text};

/// Returns a scenario with one step, whose `action` targets validators of this `kind`.
fn scenario(action: &str, kind: NodeKind, has_clusters: bool, has_networks: bool) -> String {
    let chain = if action.starts_with("twin") {
        "cometbft"
    } else {
        "devnode"
    };
    let mut network = format!("chain = '{chain}'\ngroups.validator.role = 'validator'\ngroups.validator.count = 4\n");
    if action.starts_with("disk_fill") {
        network += "persistence = 'memory'\n";
    }
    network += match kind {
        NodeKind::Own(_) => "groups.validator.resources.memory_limit = '512Mi'\n",
        NodeKind::DeployedPod => {
            "groups.validator.selector = 'app=node'\n\
             groups.validator.deploy = { chart = 'a/b', values.nodes = '{{ group.nodes }}' }\n"
        }
        NodeKind::AttachedPod => "attach = { namespace = 'chain', selector = 'app=node' }\n",
    };
    if has_clusters {
        network += "groups.validator.context = 'west'\n";
    }
    let service = "[services.indexer]\nimage = 'indexer'\nprogram = 'indexer'\n";
    let other = "chain = 'devnode'\ngroups.validator.role = 'validator'\n";
    let tables = match (has_networks, kind) {
        (true, _) => format!("[networks.hub]\n{other}[networks.zone]\n{network}{service}[[steps]]\nnetwork = 'zone'"),
        (false, NodeKind::AttachedPod) => format!("[network]\n{network}[[steps]]"),
        (false, _) => format!("[network]\n{network}{service}[[steps]]"),
    };
    format!("format = 2\nname = 'test'\nbackend.kubernetes.node_ports = 'all'\n{tables}\n{action}\n")
}

#[test]
fn a_fault_is_refused_only_for_a_capability_that_its_targets_lack() {
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Kubernetes,
        chains: &trialnet_chains::BUILTIN,
    };
    let kinds = [
        NodeKind::Own(options.backend),
        NodeKind::DeployedPod,
        NodeKind::AttachedPod,
    ];
    for (action, fault) in crate::support::one_in(3, fault_text::examples(&trialnet_chains::BUILTIN)) {
        for (kind, has_clusters, has_networks) in iproduct!(kinds, [false, true], [false, true]) {
            if has_clusters && kind == NodeKind::AttachedPod {
                continue;
            }
            let text = scenario(&action, kind, has_clusters, has_networks);
            match (load_all_text("test.toml", &text, &options), kind.check(&fault.needs())) {
                (Ok(_), Ok(())) => {}
                (Ok(_), Err(unmet)) => panic!("accepted despite {unmet:?}:\n{text}"),
                (Err(errors), Ok(())) => panic!("{errors}\n{text}"),
                (Err(errors), Err(unmet)) => {
                    let first = format!("{:?}", errors.problems()[0]);
                    assert!(
                        first.contains(unmet.need.purpose) && first.contains(unmet.reason),
                        "{errors}\n{text}"
                    );
                }
            }
        }
    }
}
