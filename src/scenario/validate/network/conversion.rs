//! Validates `data.convert`, with which the scenario's validator takes over the data of another network.

use trialnet_chain::definition::conversion::conversion_variables;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::data::Conversion;
use trialnet_model::{Action, Role, Start, SyncMode};

use crate::raw::{self, At, OptionalKey as _};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Returns the name of the first group with `data.convert`, and that key.
fn find_key(keys: &raw::Network) -> Option<(&str, &At<CommandLine>)> {
    let mut groups = keys.groups.iter().flat_map(|groups| &groups.0);
    groups.find_map(|(name, group)| Some((name.as_str(), group.data.as_ref()?.0.convert.as_ref()?)))
}

/// Adds the conversion to the plan, whose directories are known.
pub(super) fn apply_conversion(net: &mut CheckedNetwork, keys: &raw::Network, out: &mut Reporter<'_>) -> Option<()> {
    let ((group, args), chain) = find_key(keys).zip(net.chain)?;
    let network = &net.plan.network;
    let validators: Vec<_> = network
        .nodes
        .iter()
        .filter(|node| node.role == Role::Validator)
        .collect();
    let validator = match validators[..] {
        [only] if only.group == group && only.start == Start::Auto => only,
        _ => {
            let message = "a conversion leaves one validator, which must be the only node of this group";
            let help = "give the group `role = \"validator\"` and `count = 1`, and all other groups `role = \"full\"`";
            return out.reject(code::DATA, &args.key, message, "needs a single validator", help);
        }
    };
    let other = network.nodes.iter().find(|node| {
        let has_own_data = node.name != validator.name && network.data.directories.contains_key(&node.name);
        has_own_data || node.sync == SyncMode::State
    });
    if let Some(node) = other {
        let message = format!("{} must start from the converted data", node.name);
        let help = "remove `data` and `sync` from its group";
        return out.reject(code::DATA, &args.key, message, "applies to all nodes", help);
    }
    if network.nodes.len() > 1 && chain.definition(network).data_files.is_empty() {
        let message = "the chain's definition does not say which files the other nodes need";
        return out.reject(
            code::DATA,
            &args.key,
            message,
            "cannot be copied",
            "add `data_files` to the definition",
        );
    }
    let config = keys
        .config
        .iter()
        .flat_map(|config| &config.value.0)
        .map(|(key, _)| key);
    let in_genesis = config.filter(|key| key.starts_with("genesis.")).map(|key| &key.at);
    let fields = keys
        .genesis
        .iter()
        .flat_map(|genesis| [genesis.set.key_span(), genesis.add.key_span()]);
    for span in in_genesis.chain(fields.flatten()) {
        let message = "the converted data has its own state, so the nodes do not read the genesis";
        out.report(code::NO_EFFECT, span, message, "no effect", "remove this key");
    }
    let node = validator.name.clone();
    for variables in net.node_variables(|other| other.name == node) {
        let variables = conversion_variables(chain, &net.plan, &node, variables);
        check_template(&args.at, variables.render_args(args), out)?;
    }
    let args = args.value.clone();
    net.plan.network.data.conversion = Some(Conversion { node, args });
    Some(())
}

/// Reports the first step that a converted network cannot run.
pub(super) fn check_steps(net: &CheckedNetwork, keys: &raw::Network, out: &mut Reporter<'_>) {
    let Some((_, args)) = find_key(keys) else { return };
    for step in &net.plan.steps {
        let reason = match &step.action {
            Action::Membership(_) => "changes voting powers, but the conversion chooses the validator's stake",
            Action::Fault(fault) if fault.wipe => "wipes a node, but no node can replay the conversion",
            _ => continue,
        };
        let message = format!("step {} {reason}", step.index + 1);
        let help = "remove the step, or start from an export with `genesis.from`";
        out.report(code::DATA, &args.key, message, "converts the data", help);
        return;
    }
}
