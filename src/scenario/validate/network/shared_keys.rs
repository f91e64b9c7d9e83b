//! Validates `signs_for`, by which several nodes sign for one validator.

use std::collections::BTreeMap;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Capability, NodeName, Role};

use crate::raw::{self, At, Named, OptionalKey as _};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::steps::select::resolve_node;

/// Returns the validator for which each node of a group with `signs_for` signs.
pub(super) fn validate_shared_keys(
    net: &CheckedNetwork,
    groups: &At<Named<raw::Group>>,
    out: &mut Reporter<'_>,
) -> BTreeMap<NodeName, NodeName> {
    let mut signs_for = BTreeMap::new();
    for (name, group) in &groups.0 {
        let Some(validator) = signed_validator(net, group, out) else {
            continue;
        };
        let network = &net.plan.network;
        for node in network.nodes.iter().filter(|node| node.group == name.value) {
            signs_for.insert(node.name.clone(), validator.clone());
        }
    }
    signs_for
}

/// Returns the group's `signs_for`, if it has a valid one.
fn signed_validator(net: &CheckedNetwork, group: &raw::Group, out: &mut Reporter<'_>) -> Option<NodeName> {
    let validator = group.signs_for.as_ref()?;
    let index = resolve_node(net, validator, out)?;
    let network = &net.plan.network;
    let has_own_setup =
        network.definition.is_some() || !net.plan.network_has(Capability::GeneratedFiles) || group.deploy.is_some();
    let has_signer_port = net
        .chain?
        .layout(network)
        .ports
        .iter()
        .any(|port| port.name == "signer");
    let (message, help) = if group.role.value()? != Role::Full {
        (
            "a validator signs with its own key".to_owned(),
            "set `role = \"full\"` on this group",
        )
    } else if network.nodes[index].role != Role::Validator {
        (
            format!("`{validator}` is not a validator"),
            "name the node whose key is in the genesis",
        )
    } else if !has_own_setup && !has_signer_port {
        (
            format!("these nodes have no remote signer, so they cannot use the key of `{validator}`"),
            out.key_hint(net.chain, "signs_for"),
        )
    } else {
        return Some(validator.as_str().into());
    };
    out.reject(code::POWER, &validator.at, message, "invalid `signs_for`", help)
}

/// Rejects steps after which a group's `signs_for` would no longer be true. Must be called after the steps.
pub(crate) fn check_shared_keys_stay(net: &CheckedNetwork, groups: &At<Named<raw::Group>>, out: &mut Reporter<'_>) {
    for (name, group) in &groups.0 {
        let Some(validator) = &group.signs_for else { continue };
        let members = net.names(&net.nodes_where(|node| node.group == name.value));
        let promotions = net
            .plan
            .power_changes()
            .filter(|(_, node, _)| members.contains(node))
            .map(|(step, ..)| step.index);
        let moves = net.plan.upgrades().filter_map(|(step, upgrade)| {
            let keys = upgrade.keys.as_ref()?;
            (keys.from == validator.value || keys.to == validator.value).then_some(step.index)
        });
        let Some(step) = promotions.chain(moves).min() else {
            continue;
        };
        let message = format!(
            "step {} needs a different key on a node that signs for `{validator}`",
            step + 1
        );
        let help = "use another node in that step, or remove `signs_for`";
        out.report(
            code::VALIDATORS,
            &validator.at,
            message,
            "applies to the whole run",
            help,
        );
    }
}

#[cfg(test)]
mod tests {
    use crate::validate::tests::load;

    const FAILOVER: &str = r#"
        format = 2
        name = "test"
        [network]
        chain = "cometbft"
        groups.validator = { role = "validator", count = 2 }
        groups.primary = { role = "validator", config = { priv_validator_laddr = true } }
        groups.standby = { role = "full", signs_for = "primary-0", config = { priv_validator_laddr = true } }
        [[steps]]
        kill = { nodes = ["primary-0"] }
        [[steps]]
        expect.progress = { blocks = 5, within = "1m" }
    "#;

    #[test]
    fn a_second_node_keeps_a_validator_online() {
        let network = load(FAILOVER).unwrap().network;
        assert_eq!(network.signs_for, [("standby-0".into(), "primary-0".into())].into());
    }

    #[test]
    fn contradictions_are_rejected() {
        let kill = r#"kill = { nodes = ["primary-0"] }"#;
        for (old, new, expected) in [
            (r#"["primary-0"]"#, r#"["primary-0", "standby-0"]"#, "20 of 30"),
            (r#""full""#, r#""validator""#, "its own key"),
            (r#"= "primary-0""#, r#"= "standby-0""#, "is not a validator"),
            ("priv_validator_laddr = true", "", "no remote signer"),
            (kill, r#"validators = { add = ["standby-0"] }"#, "a different key"),
        ] {
            let problems = format!("{:?}", load(&FAILOVER.replace(old, new)).unwrap_err());
            assert!(problems.contains(expected), "{new}: {problems}");
        }
    }
}
