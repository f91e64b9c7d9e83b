//! Checks a scenario's own programs against the chain: an external application, and the components of versions.

use std::collections::BTreeMap;

use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::Component;
use trialnet_model::{App, Capability};

use crate::raw::{self, At, Named};
use crate::validate::component::{check_env, require_executable};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Checks the templates of an external application, and the programs of single components. Both need the nodes.
pub(in crate::validate) fn check_templates(
    net: &CheckedNetwork,
    network: &raw::Network,
    versions: Option<&At<Named<raw::Version>>>,
    out: &mut Reporter<'_>,
) {
    let Some(chain) = net.chain else { return };
    if net.plan.network.nodes.is_empty() {
        return;
    }
    if let Some(app) = &network.app
        && net.plan.network.app.is_some()
    {
        let addresses = placeholder_addresses(chain, &net.plan);
        let variables = NetworkVariables::new(chain, &net.plan, &addresses, &BTreeMap::new()).of_node(0);
        let variables = variables.with("socket", &"app.sock".into());
        if let Some(args) = &app.args {
            check_template(&args.at, variables.render_args(args), out);
        }
        check_env(app.env.as_ref(), &variables, out);
    }
    // A built-in chain takes its own binary from a version's `binary`.
    let mut components = chain.definition(&net.plan.network).components;
    components.retain(|component| !component.runs_node_version());
    let known: Vec<String> = components.into_iter().map(|component| component.name).collect();
    for (name, version) in versions.into_iter().flat_map(|versions| &versions.value.0) {
        check_version_components(net, name, version, &known, out);
    }
}

/// Checks that a version replaces only `known` components, and that each of them can run at that version.
fn check_version_components(
    net: &CheckedNetwork,
    name: &At<String>,
    version: &raw::Version,
    known: &[String],
    out: &mut Reporter<'_>,
) {
    for (component, _) in version.components.iter().flat_map(|tables| &tables.value.0) {
        out.find_component(Some(component), known);
    }
    let network = &net.plan.network;
    let defined = network
        .stored_definition()
        .into_iter()
        .flat_map(|definition| definition.components.clone());
    let components: Vec<Component> = defined.chain(network.app.iter().map(App::component)).collect();
    let short_form = version.present.among(&["binary", "url", "image", "program", "user"]);
    if let Some((key, at)) = short_form.first()
        && network.definition.is_some()
        && (known.len() > 1 || version.components.is_some())
    {
        let message = format!("`{key}` does not say which component it applies to");
        let help = format!(
            "move it to `[versions.\"{name}\".components.NAME]` (known: {})",
            known.join(", ")
        );
        out.report(code::DEFINITION, at, message, "ambiguous", help);
    }
    for component in components {
        let resolved = component.at_version(&net.plan, name);
        if resolved.executable != component.executable && net.plan.network_has(Capability::StartedByRun) {
            let subject = format!("component `{}` at version \"{name}\"", component.name);
            require_executable(code::DEFINITION, &resolved.executable, &subject, &name.at, out);
        }
    }
}
