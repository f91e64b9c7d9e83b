//! Checks that a running network has the resources that a sent step needs before the start of a network.

use std::collections::BTreeSet;

use trialnet_chain::{Chain, count_spare_senders};
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::sent::SentStep;
use trialnet_model::{Action, NodeName, Plan};

use super::settings::PreparedResource;
use crate::diag::Problem;

/// The help for a step that no key of `[prepare]` makes possible.
const USE_A_FILE: &str = "write the step in a scenario file, and use `trialnet run`";

/// Compares the `running` plan with `needed`, which was compiled with the step `sent`. `planned_steps` of the file have
/// begun. The problem has no location.
pub(super) fn check(
    chain: &dyn Chain,
    running: &Plan,
    needed: &Plan,
    sent: &SentStep,
    planned_steps: usize,
) -> Result<(), Box<Problem>> {
    let mut extended = running.clone();
    extended.add_step(sent);
    if let Action::Fault(fault) = &sent.step.action {
        for node in fault.started_nodes() {
            check_fault_node(running, needed, &node)?;
        }
    }
    if let Some(node) = extended.fuse_nodes().difference(&running.fuse_nodes()).next() {
        let message =
            format!("`{node}` has already opened its files without the FUSE file system that this fault needs");
        return Err(lacks_resource(message, PreparedResource::Disks, node));
    }
    if let Some(node) = extended
        .port_fault_nodes()
        .difference(&running.port_fault_nodes())
        .next()
    {
        let message = format!("the clients of `{node}` already have addresses that bypass this fault");
        return Err(lacks_resource(message, PreparedResource::Ports, node));
    }
    if let Some(node) = extended.dedicated_nodes().difference(&running.dedicated_nodes()).next() {
        let message = format!("the pod of `{node}` was scheduled without a cluster node of its own");
        return Err(lacks_resource(message, PreparedResource::KubeNodes, node));
    }
    check_configuration(chain, running, needed)?;
    if let Action::Upgrade(upgrade) = &sent.step.action
        && upgrade.halt.is_some()
    {
        let halted = running.upgrades().filter(|(_, earlier)| earlier.halt.is_some());
        if let Some(node) = halted
            .flat_map(|(_, earlier)| earlier.nodes())
            .find(|node| upgrade.nodes().any(|own| own == *node))
        {
            return Err(not_prepared(
                format!("an earlier upgrade has restarted `{node}` without this halt height"),
                USE_A_FILE,
            ));
        }
    }
    if running.network.data.state_dir.is_some() && extended.upgrades().any(|(_, upgrade)| upgrade.keys.is_some()) {
        let message = "the next session would give the moved key back to its first node".to_owned();
        return Err(not_prepared(message, "use a session without --state"));
    }
    check_genesis(chain, running, &extended)?;
    check_order(&extended, planned_steps)
}

/// Checks that a node that a fault starts is in the running network, with the peers that the fault needs.
fn check_fault_node(running: &Plan, needed: &Plan, name: &NodeName) -> Result<(), Box<Problem>> {
    if running.node_index(name).is_none() {
        let mut nodes = needed.network.nodes.iter().filter(|node| node.name == *name);
        let validator = nodes
            .find_map(|node| node.double_signs_as())
            .map_or("", NodeName::as_str);
        let message = format!("the nodes have already started without `{name}` among their peers");
        return Err(lacks_resource(message, PreparedResource::Twins, validator));
    }
    if linked_nodes(running, name) != linked_nodes(needed, name) {
        let message = format!("the nodes have already started with other peers for `{name}`");
        return Err(not_prepared(
            message,
            "remove `peers`, and separate the twin with `partition` or `cut_link`",
        ));
    }
    Ok(())
}

/// Returns the nodes at both ends of the links of the node `name`.
fn linked_nodes(plan: &Plan, name: &NodeName) -> BTreeSet<NodeName> {
    let links = plan.links_of(&plan.node_indices([name])).into_iter();
    links.flat_map(|(one, other)| [one, other]).collect()
}

/// Checks that the step needs no setting or port that the nodes lack, such as a halt height or a metrics port.
fn check_configuration(chain: &dyn Chain, running: &Plan, needed: &Plan) -> Result<(), Box<Problem>> {
    for node in &needed.network.nodes {
        let Some(index) = running.node_index(&node.name) else {
            continue;
        };
        let mut current = running.network.config.clone();
        current.extend(running.network.nodes[index].config.clone());
        let mut wanted = needed.network.config.clone();
        wanted.extend(node.config.clone());
        if let Some((key, value)) = wanted.iter().find(|(key, value)| current.get(*key) != Some(value)) {
            let message = format!(
                "`{}` has already started without a setting that this step needs",
                node.name
            );
            return Err(not_prepared(
                message,
                &format!("start the network with `\"{key}\" = {value}` in the group's `config`"),
            ));
        }
    }
    let reserved = chain.layout(&running.network).ports;
    for port in chain.layout(&needed.network).ports {
        if !reserved.iter().any(|known| known.name == port.name) {
            return Err(not_prepared(
                format!("the nodes have already started without the port `{}`", port.name),
                USE_A_FILE,
            ));
        }
    }
    Ok(())
}

fn check_genesis(chain: &dyn Chain, running: &Plan, extended: &Plan) -> Result<(), Box<Problem>> {
    let funded = running.network.preparation.senders;
    let needed = count_spare_senders(chain, extended);
    if needed > funded {
        let message = format!("the sent steps need {needed} funded accounts, but the genesis has {funded} for them");
        return Err(not_prepared(
            message,
            &format!("start the network with `senders = {needed}` or more under [prepare]"),
        ));
    }
    if let Some(node) = extended.future_sealers().difference(&running.future_sealers()).next() {
        let message = format!("`{node}` has already started without a key to seal blocks with");
        return Err(lacks_resource(message, PreparedResource::Validators, node));
    }
    Ok(())
}

/// Checks that the last step of `plan` changes no version or voting power while a step of the file has yet to do so.
/// The files and transactions of such steps depend on all earlier ones.
fn check_order(plan: &Plan, planned_steps: usize) -> Result<(), Box<Problem>> {
    let mut changes = BTreeSet::new();
    changes.extend(plan.upgrades().map(|(step, _)| step.index));
    changes.extend(plan.proposers().map(|(step, _)| step.index));
    changes.extend(plan.power_changes().map(|(step, ..)| step.index));
    changes.extend(
        plan.steps
            .iter()
            .filter(|step| step.change.is_some())
            .map(|step| step.index),
    );
    // The last step that has begun may still be running.
    let pending = changes
        .range(planned_steps.saturating_sub(1)..)
        .find(|index| !plan.is_sent(**index));
    match pending {
        Some(index) if changes.contains(&(plan.steps.len() - 1)) => {
            let message = format!(
                "step {} of the scenario was prepared for the current versions and voting powers",
                index + 1
            );
            Err(not_prepared(message, "send this step after that one has ended"))
        }
        _ => Ok(()),
    }
}

fn lacks_resource(message: String, resource: PreparedResource, node: &str) -> Box<Problem> {
    let resource = resource.as_str();
    let help = format!(
        "start the network with `trialnet up --prepare {resource}={node}`, or with `{resource} = [\"{node}\"]` under \
         [prepare]"
    );
    not_prepared(message, &help)
}

fn not_prepared(message: String, help: &str) -> Box<Problem> {
    Problem::new(code::NOT_PREPARED, &(0..0), message)
        .label("needs preparation")
        .help(help)
        .into()
}
