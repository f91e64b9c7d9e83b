//! Renders services. A backend runs a service like a node with one component.

use trialnet_model::definition::Definition;
use trialnet_model::definition::spec::{NodeSpec, WritePolicy};
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::service::{Service, ServiceStart};
use trialnet_template::{TemplateError, Variables};

use crate::adapter::layout::{HOME, NodeLayout};
use crate::definition::{render_component, render_files, service_program};
use crate::error::ChainError;

/// Returns the ports, the volume and the component of a service.
#[must_use]
pub fn service_layout(service: &Service) -> NodeLayout {
    NodeLayout::of(std::slice::from_ref(&service.component))
}

/// Renders the command line and the files of a service. `variables` are those of the network.
///
/// # Errors
/// If a template cannot be rendered, for example because it uses a value that does not exist yet.
pub fn render_service(service: &Service, variables: &Variables) -> Result<NodeSpec, TemplateError> {
    let variables = variables.clone().with_service(&service.name);
    let mut component = render_component(
        &service.component,
        service_program(service),
        &service.resources,
        &variables,
    )?;
    for (path, template) in &service.files {
        // A path that is a template stands for one file for each network that the service connects.
        let is_repeated = path.contains("{{");
        let networks = if is_repeated {
            &service.connects[..]
        } else {
            &[String::new()]
        };
        for network in networks {
            let variables = variables.clone().with("network", &network.as_str().into());
            component.files.extend(render_files(
                &[(variables.render(path)?, template.clone())].into(),
                &variables,
            )?);
        }
    }
    // A signer, for example, keeps its state in one of them.
    for file in &mut component.files {
        if file.write == WritePolicy::Always {
            file.write = WritePolicy::IfChanged;
        }
    }
    Ok(NodeSpec {
        name: service.name.clone(),
        components: vec![component],
        volumes: vec![HOME.into()],
        started: service.start == ServiceStart::WithNodes,
    })
}

/// Returns the spec with which a service is deployed. If a service that starts after the nodes uses values of the
/// running network, the spec has no arguments or files, and the engine replaces it when it starts the service.
pub(crate) fn render_initial(service: &Service, variables: &Variables) -> Result<NodeSpec, ChainError> {
    let mut rendered = render_service(service, variables);
    if rendered.is_err() && service.start != ServiceStart::WithNodes {
        let mut blank = service.clone();
        blank.component.args = CommandLine::default();
        blank.component.env.clear();
        blank.files.clear();
        rendered = render_service(&blank, variables);
    }
    rendered.map_err(|error| ChainError::of_template(&service.name, &error))
}

/// Gives the genesis of the first node among `specs` to the service that serves it, if there is one.
pub(super) fn supply_genesis_server(specs: &mut [NodeSpec], definition: &Definition) -> Result<(), ChainError> {
    let Some(server) = specs.iter().position(|spec| spec.name == Service::GENESIS_SERVER) else {
        return Ok(());
    };
    let path = definition.genesis.as_deref().unwrap_or(Service::GENESIS_FILE);
    let mut files = specs[0].components.iter().flat_map(|component| &component.files);
    let Some(genesis) = files.find(|file| file.path.ends_with(path)) else {
        let reason = "the chain has no genesis file; name it with `genesis = \"PATH\"` in the chain's definition";
        return Err(ChainError::new("`genesis_url`", reason));
    };
    let served = super::file(Service::GENESIS_FILE, genesis.content.clone());
    specs[server].components[0].files.push(served);
    Ok(())
}
