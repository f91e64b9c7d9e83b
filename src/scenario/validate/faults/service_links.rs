//! Cuts a service off from the networks that it `connects`, by pausing its gateways.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::service::Service;
use trialnet_model::{Disruption, ProcessAction, Targets};

use crate::fault_type::{FaultStep, Lowered};
use crate::raw::{At, Selectors};
use crate::validate::reporter::Reporter;

/// Returns the service that `selectors` name alone, if it has gateways.
pub(super) fn find_client<'a>(step: &FaultStep<'a>, selectors: &At<Selectors>) -> Option<&'a Service> {
    let [name] = &selectors[..] else { return None };
    step.net
        .plan
        .service(name)
        .filter(|service| !service.connects.is_empty())
}

/// Lowers a cut between `service` and these `networks`, or all of its networks.
pub(super) fn cut_off(service: &Service, networks: Option<&At<Selectors>>, out: &mut Reporter<'_>) -> Option<Lowered> {
    let known = service.connects.iter().map(String::as_str);
    let networks: Vec<String> = match networks {
        Some(names) => names
            .iter()
            .map(|name| out.find_name(code::NETWORKS, "network", name, known.clone()))
            .collect::<Option<_>>()?,
        None => service.connects.clone(),
    };
    let description = format!("cut {} off from {}", service.name, networks.join(", "));
    Some(Lowered {
        targets: Some(Targets::Nodes(
            networks.iter().map(|network| service.gateway_to(network)).collect(),
        )),
        ..Lowered::new(Disruption::Process(ProcessAction::Pause), description)
    })
}
