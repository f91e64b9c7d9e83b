//! Starts services. One that starts after the nodes is rendered at that time, so that it can use values of the running
//! network.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use trialnet_backend::ProcessOp;
use trialnet_chain::definition::service::render_service;
use trialnet_logs::crash::explain_output;
use trialnet_model::NodeName;
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::{Exec, Exit, format_command};
use trialnet_model::plan::service::{Service, ServiceStart};

use super::state_sync::majority_block;
use crate::environment::Environment;
use crate::network::Network;
use crate::probe::poll_until;

/// Renders and starts services.
pub(crate) struct Services {
    environment: Arc<Environment>,
}

impl Services {
    pub(crate) fn new(environment: Arc<Environment>) -> Self {
        Self { environment }
    }

    /// Starts the services whose `start` is `when`, in order, and waits for each to be ready.
    pub(crate) async fn start_services(&self, network: &Network, when: ServiceStart) -> Result<(), InfraError> {
        let mut services: Vec<_> = network
            .plan
            .services
            .iter()
            .filter(|service| service.start == when)
            .collect();
        services.sort_by_key(|service| !service.is_gateway);
        for service in services {
            let name = &service.name;
            // The backend starts the others together with the nodes.
            if when == ServiceStart::Auto {
                let replacement = self.render_replacement(network, service).await?;
                let op = match &replacement {
                    Some(spec) => ProcessOp::Replace(spec, None),
                    None => ProcessOp::Start,
                };
                network.ops.nodes.control(name, op).await?;
            }
            let ready = network
                .faults
                .prober
                .wait_for_rpc(name, network.plan.timeouts.start, |_| {})
                .await;
            let ready = ready.context(
                InfraCode::ServiceNotReady,
                "the service was not ready within timeouts.start",
            );
            ready.map_err(|error| error.on_node(name))?;
            self.run_setup(network, name).await?;
        }
        Ok(())
    }

    /// Runs the `setup` commands of the service `name`, unless the run that saved the network's state has done so.
    pub(super) async fn run_setup(&self, network: &Network, name: &NodeName) -> Result<(), InfraError> {
        let Some(setup) = network.plan.service(name).and_then(|service| service.setup.as_ref()) else {
            return Ok(());
        };
        if network.plan.network.data.heights.contains_key(name) {
            return Ok(());
        }
        let commands = self
            .environment
            .variables(network)
            .with_service(name)
            .render_commands(setup);
        for args in commands.context(InfraCode::Render, "cannot render the service's `setup`")? {
            let exec = Exec {
                args,
                env: BTreeMap::new(),
                files: BTreeMap::new(),
                timeout: network.plan.timeouts.start,
            };
            let output = network.exec(name, Service::COMPONENT, &exec).await?;
            if output.exit != Exit::Code(0) {
                let message = format!(
                    "the setup command `{}` {}{}",
                    format_command(&exec.args),
                    output.exit.describe(exec.timeout),
                    explain_output(&output)
                );
                return Err(InfraError::new(InfraCode::ServiceNotReady, message).on_node(name));
            }
        }
        Ok(())
    }

    /// Returns the new specs of the services among `starting` that start for the first time and need one.
    pub(super) async fn service_specs(
        &self,
        network: &Network,
        starting: &[NodeName],
    ) -> Result<Vec<NodeSpec>, InfraError> {
        let present = network.faults.started_nodes();
        let mut specs = Vec::new();
        for service in &network.plan.services {
            if starting.contains(&service.name) && !present.contains(&service.name) {
                specs.extend(self.render_replacement(network, service).await?);
            }
        }
        Ok(specs)
    }

    /// Renders a service with the current variables. Returns `None` if it was deployed with the same spec.
    async fn render_replacement(&self, network: &Network, service: &Service) -> Result<Option<NodeSpec>, InfraError> {
        let variables = self.environment.variables(network);
        let mut rendered = render_service(service, &variables);
        // Only a service that uses `latest` depends on nodes that respond.
        let unknown = rendered.as_ref().err().and_then(|error| error.unknown.as_ref());
        if unknown.is_some_and(|(name, _)| name == "latest") {
            let block = poll_until(network.plan.timeouts.start, || {
                majority_block(network.rpc.iter().collect())
            })
            .await;
            let block = block.context(InfraCode::Rpc, "cannot find the latest block for the service");
            let (height, hash, _) = block.map_err(|error| error.on_node(&service.name))?;
            let variables = variables.with("latest", &json!({ "height": height, "hash": hash }));
            rendered = render_service(service, &variables);
        }
        let spec = rendered
            .context(InfraCode::Render, "cannot render the service")
            .map_err(|error| error.on_node(&service.name))?;
        let is_new = !network.prepared.rendered.nodes.contains(&spec);
        Ok(is_new.then_some(NodeSpec { started: true, ..spec }))
    }
}
