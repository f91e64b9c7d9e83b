//! Validates a group's `deploy`, which creates its pods from the user's own Kubernetes objects.

mod own_genesis;
mod release;

use serde_json::{Value, json};
use trialnet_chain::definition::RenderedGroup;
use trialnet_chain::variables::placeholder_addresses;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::{Component, Port};
use trialnet_model::kubernetes::objects::{Change, ComponentImage, DeployedGroup, GroupState};
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::service::{Service, ServiceStart};
use trialnet_model::{GroupName, Keys, LinkFaults, Plan, Start};
use trialnet_template::{PLACEHOLDER, Templates, Variables};

pub(crate) use self::own_genesis::detect_own_genesis;
pub(crate) use self::release::{RELEASE_KEYS, validate_release};
use super::kubernetes::check_label_selector;
use super::manifests::{check_manifest, read_manifests};
use crate::raw::{self, At, Named};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// The keys of a group that only apply to pods that trialnet builds.
const POD_KEYS: [&str; 3] = ["start", "sync", "resources"];

/// Validates each group's `deploy`, except for its templates; see `check_deploy_templates`.
pub(super) fn add_deployed_groups(net: &mut CheckedNetwork, groups: &Named<raw::Group>, out: &mut Reporter<'_>) {
    for (name, group) in &groups.0 {
        let deployed = group
            .deploy
            .as_ref()
            .and_then(|deploy| deploy_group(net, &name.as_str().into(), group, deploy, out));
        net.plan.kubernetes.deployed.extend(deployed);
    }
}

fn deploy_group(
    net: &mut CheckedNetwork,
    name: &GroupName,
    group: &raw::Group,
    deploy: &At<raw::Deploy>,
    out: &mut Reporter<'_>,
) -> Option<DeployedGroup> {
    out.require_of_backend(need::CLUSTER, "`deploy`", &deploy.key)?;
    // The pods have no link proxies.
    net.plan.kubernetes.link_faults = LinkFaults::Packets;
    for (key, at) in group.present.among(&POD_KEYS) {
        let message = format!("`{key}` does not apply to a group with `deploy`, whose objects define its pods");
        let help = format!("remove `{key}`; to add nodes later, use `deploy.replicas`");
        out.report(code::DEPLOY, at, message, "no effect", help);
    }
    if !deploy.present.has("chart")
        && deploy.present.has("manifests")
        && let Some((key, at)) = deploy.present.among(&RELEASE_KEYS).first()
    {
        let (message, help) = (
            format!("`{key}` requires `chart`"),
            format!("add `chart`, or remove `{key}`"),
        );
        return out.reject(code::DEPLOY, at, message, "in this `deploy`", help);
    }
    let conflict = if !deploy.present.has_any(&["manifests", "chart"]) {
        Some(("`deploy` has nothing to deploy", "add `manifests` or `chart`"))
    } else if !group.present.has("selector") {
        Some((
            "a group with `deploy` needs a `selector`, so that trialnet finds its pods",
            "add a label selector to the group, such as `selector = \"app=node\"`",
        ))
    } else if net.plan.network.keys == Keys::InPlace {
        Some((
            "keys that are generated in place never leave trialnet's own volumes",
            "remove `keys = \"in-place\"`",
        ))
    } else {
        None
    };
    if let Some((message, help)) = conflict {
        return out.reject(code::DEPLOY, &deploy.key, message, "in this `deploy`", help);
    }
    let members = net.nodes_where(|node| node.group == *name);
    let count = members.len() as u64;
    let replicas = usize::try_from(out.number_or(&deploy.replicas, "replicas", 0..=count, count)?).ok()?;
    for index in members.iter().skip(replicas) {
        net.plan.network.nodes[*index].start = Start::Manual;
    }
    let mut changes = Vec::new();
    if let Some(manifests) = &deploy.manifests {
        changes.push(Change::Apply(read_manifests(manifests, out).unwrap_or_default()));
    }
    if deploy.release.chart.is_some() {
        changes.push(Change::Release(validate_release(name, &deploy.release, None, out)?));
    }
    let selector = group.selector.as_ref()?;
    check_label_selector(selector, out);
    Some(DeployedGroup {
        name: name.to_owned(),
        nodes: net.names(&members),
        replicas,
        selector: selector.value.clone(),
        changes,
        has_own_genesis: false,
    })
}

/// Adds the service that serves the genesis, if the objects of a deployed group use its URL.
pub(super) fn add_genesis_server(plan: &mut Plan) {
    let mut changes = plan.kubernetes.deployed.iter().flat_map(|group| &group.changes);
    if !changes.any(|change| Templates::of_change(change).read("genesis_url")) {
        return;
    }
    let port = Port {
        number: Service::GENESIS_PORT,
        ..Port::default()
    };
    plan.services.push(Service {
        name: Service::GENESIS_SERVER.into(),
        component: Component {
            name: Service::COMPONENT.to_owned(),
            version: "genesis".to_owned(),
            args: CommandLine::Text(format!(
                "serve-file {} {}",
                Service::GENESIS_PORT,
                Service::GENESIS_FILE
            )),
            ports: [("http".to_owned(), port)].into(),
            ..Component::default()
        },
        start: ServiceStart::WithNodes,
        ..Service::default()
    });
}

/// Returns `value` if it is a table, and an empty table if it is absent.
pub(crate) fn require_table(value: Option<&At<Value>>, out: &mut Reporter<'_>) -> Option<Value> {
    match value {
        Some(value) if !value.is_object() => {
            let help = "write a table, such as `{ replicas = 3 }`";
            out.reject(code::WRONG_TYPE, &value.at, "expected a table", "not a table", help)
        }
        _ => Some(value.map_or_else(|| json!({}), |value| value.value.clone())),
    }
}

/// Checks the templates of each group's `deploy`. Call it when the nodes' configuration is complete.
pub(crate) fn check_deploy_templates(net: &CheckedNetwork, groups: &Named<raw::Group>, out: &mut Reporter<'_>) {
    for group in net.plan.kubernetes.deployed.clone() {
        let keys = groups.0.iter().find(|(name, _)| name.value == group.name);
        let deploy = keys.and_then(|(_, keys)| keys.deploy.as_ref());
        let state = net.plan.initial_state(&group);
        let variables = net.placeholder_variables(None);
        if let Some((deploy, variables)) = deploy.zip(object_variables(net, variables, Some(&state), out)) {
            check_object_templates(
                deploy.manifests.as_ref(),
                deploy.release.values.as_ref(),
                &variables,
                out,
            );
        }
    }
}

/// Adds placeholders for the variables that only the templates of objects have. `None` if the network is invalid.
pub(crate) fn object_variables(
    net: &CheckedNetwork,
    variables: Option<Variables>,
    state: Option<&GroupState>,
    out: &Reporter<'_>,
) -> Option<Variables> {
    let variables = variables?.with("namespace", &"trialnet".into());
    let Some(state) = state else { return Some(variables) };
    let plan = &net.plan;
    if out.has_errors() {
        return None;
    }
    let chain = net.chain?;
    let addresses = placeholder_addresses(chain, plan);
    let outputs = chain.placeholder_outputs(plan);
    let mut group = RenderedGroup::new(chain, plan, &addresses, &outputs, state).ok()?;
    let image = ComponentImage {
        image: PLACEHOLDER.to_owned(),
        program: PLACEHOLDER.to_owned(),
    };
    let components = group.specs.first()?.components.iter();
    group.images = components.map(|one| (one.name.clone(), image.clone())).collect();
    Some(group.add_variables(variables))
}

pub(crate) fn check_object_templates(
    manifests: Option<&At<Vec<At<String>>>>,
    values: Option<&At<Value>>,
    variables: &Variables,
    out: &mut Reporter<'_>,
) {
    for manifest in manifests.into_iter().flat_map(|manifests| &manifests.value) {
        check_manifest(manifest, variables, out);
    }
    if let Some(values) = values {
        check_template(&values.at, variables.render_json(values), out);
    }
}
