//! The parts of a plan that concern the nodes' clients: requests through Kubernetes Services, and faults on ports.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Action, Capability, Condition, NodeName, Plan};

/// A Kubernetes Service in the run's namespace, through which requests are sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubeService {
    /// The Service's name, without the run's prefix in a shared namespace.
    pub name: String,
    /// The name or number of the Service's port; `None` for the one that leads to the request's port.
    pub port: Option<String>,
}

impl fmt::Display for KubeService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "service/{}", self.name)?;
        self.port.as_ref().map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl Plan {
    /// Returns the Services through which the steps send requests. One may be listed several times.
    pub fn kube_services(&self) -> impl Iterator<Item = &KubeService> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Load(load) => load.service.as_ref(),
            Action::Expect(expect) if let Condition::ServiceResponse(service, ..) = &expect.condition => Some(service),
            _ => None,
        })
    }

    /// Returns the nodes whose ports may get a fault. Their clients on the host connect through proxies from the start.
    #[must_use]
    pub fn port_fault_nodes(&self) -> BTreeSet<NodeName> {
        &self.targets_of(|disruption| disruption.impact().acts_on_clients()) | &self.network.preparation.ports
    }

    /// Returns whether the run needs trialnet's client pod, which connects to Services and probes faults on ports.
    #[must_use]
    pub fn needs_client_pod(&self) -> bool {
        let has_port_fault = self.every_fault().any(|fault| fault.impact().acts_on_clients());
        self.network_has(Capability::Pod) && (has_port_fault || self.kube_services().next().is_some())
    }
}
