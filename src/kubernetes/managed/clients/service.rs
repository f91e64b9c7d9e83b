//! Finds the ports of a Service that lead to the named ports of the nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use itertools::Itertools as _;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;
use trialnet_agent::net::client::Dialed;
use trialnet_model::Ms;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::clients::KubeService;
use trialnet_model::sync::lock;
use trialnet_rpc::endpoint::{Endpoint, NodeAccess};

use super::client_pod::ClientPod;
use crate::api::watch::{NamespaceView, Pod};
use crate::objects::RUN;

/// How long one of several attempts to connect may take.
const ATTEMPT_LIMIT: Ms = Ms::secs(2);

/// The ports of one Service, as the client pod reaches them.
pub(super) struct ServicePorts {
    /// The Service's name in the cluster.
    name: String,
    ports: Vec<ServicePort>,
    selector: BTreeMap<String, String>,
    /// See [`KubeService::port`].
    chosen: Option<String>,
    /// The number of each named port of the nodes.
    node_ports: BTreeMap<String, u16>,
    client_pod: Arc<ClientPod>,
    /// The loopback endpoints that are open, by the number of the Service's port.
    endpoints: Mutex<BTreeMap<u16, Endpoint>>,
}

impl ServicePorts {
    pub(super) fn new(
        service: &KubeService,
        object: Service,
        addresses: &Addresses,
        client_pod: Arc<ClientPod>,
    ) -> Self {
        let name = object.name_any();
        let spec = object.spec.unwrap_or_default();
        let mut ports = spec.ports.unwrap_or_default();
        ports.retain(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
        // Only a node has advertised addresses.
        let node = addresses.nodes.values().max_by_key(|own| own.advertised.len());
        Self {
            name,
            ports,
            selector: spec.selector.unwrap_or_default(),
            chosen: service.port.clone(),
            node_ports: node.map(|node| node.ports.clone()).unwrap_or_default(),
            client_pod,
            endpoints: Mutex::default(),
        }
    }

    /// Returns whether the Service selects a running pod, ready or not.
    pub(super) fn has_pods(&self, view: &NamespaceView) -> bool {
        view.pods
            .values()
            .any(|pod| pod.is_running() && is_selected(pod, &self.selector))
    }

    /// Returns whether the client pod can connect to any of the Service's ports now.
    pub(super) async fn accepts_connection(&self) -> bool {
        for port in self.ports.iter().filter_map(|port| u16::try_from(port.port).ok()) {
            if let Ok(Dialed::Connected(..)) = self.client_pod.dial(&self.name, port, ATTEMPT_LIMIT).await {
                return true;
            }
        }
        false
    }
}

fn is_selected(pod: &Pod, selector: &BTreeMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| pod.labels.get(key) == Some(value))
}

impl NodeAccess for ServicePorts {
    fn endpoint(&self, port: &str) -> Result<Endpoint, String> {
        let name = &self.name;
        let found = match &self.chosen {
            Some(chosen) => find_named(&self.ports, chosen),
            None => find_leading_to(&self.ports, port, &self.node_ports),
        };
        let Some(number) = found.and_then(|found| u16::try_from(found.port).ok()) else {
            let wanted = self.chosen.as_deref().unwrap_or(port);
            let known = self.ports.iter().map(|known| known.port).join(", ");
            return Err(format!(
                "the Service `{name}` has no port for `{wanted}`; write `service = \"{name}:PORT\"` with one of {known}"
            ));
        };
        let mut endpoints = lock(&self.endpoints);
        if let Some(open) = endpoints.get(&number) {
            return Ok(open.clone());
        }
        let opened = self.client_pod.forward(name, number);
        let opened = opened.map_err(|error| format!("cannot listen on a loopback port: {error}"))?;
        Ok(endpoints.entry(number).or_insert(opened).clone())
    }
}

/// Returns the port with this name or number.
fn find_named<'a>(ports: &'a [ServicePort], name: &str) -> Option<&'a ServicePort> {
    ports
        .iter()
        .find(|port| port.name.as_deref() == Some(name) || port.port.to_string() == name)
}

/// Returns the port that leads to the nodes' port `name`: the matching one, if there is one. Otherwise, a Service's
/// only port is taken for RPC, unless it leads to another of the `node_ports`.
fn find_leading_to<'a>(
    ports: &'a [ServicePort],
    name: &str,
    node_ports: &BTreeMap<String, u16>,
) -> Option<&'a ServicePort> {
    if let Some(port) = find_matching(ports, name, node_ports.get(name)) {
        return Some(port);
    }
    if let [only] = ports
        && name == "rpc"
        && node_ports
            .iter()
            .all(|(other, number)| find_matching(ports, other, Some(number)).is_none())
    {
        return Some(only);
    }
    None
}

/// Returns the port that targets the nodes' port with this `name` and `number`, or else one with that name or number.
fn find_matching<'a>(ports: &'a [ServicePort], name: &str, number: Option<&u16>) -> Option<&'a ServicePort> {
    let number = number.copied().map(i32::from);
    let targeting = ports.iter().find(|port| match &port.target_port {
        Some(IntOrString::Int(target)) => Some(*target) == number,
        Some(IntOrString::String(target)) => target == name,
        None => false,
    });
    targeting.or_else(|| {
        ports
            .iter()
            .find(|port| port.name.as_deref() == Some(name) || Some(port.port) == number)
    })
}

/// Returns whether `selector` selects pods, all of which belong to the `run`.
fn selects_own_pods(selector: &BTreeMap<String, String>, run: &str, view: &NamespaceView) -> bool {
    let mut selected = view.pods.values().filter(|pod| is_selected(pod, selector)).peekable();
    selected.peek().is_some()
        && selected.all(|pod| pod.node.is_some() || pod.labels.get(RUN).is_some_and(|label| label == run))
}

/// Checks that a Service leads to the pods of the `run`, so that no request or load reaches another workload.
pub(super) fn check_destination(service: &Service, run: &str, view: &NamespaceView) -> Result<(), InfraError> {
    let spec = service.spec.clone().unwrap_or_default();
    let selector = spec.selector.unwrap_or_default();
    let is_of_run = service.labels().get(RUN).is_some_and(|label| label == run);
    let problem = if selector.is_empty() || spec.external_name.is_some() {
        "selects no pods, so it may lead out of the run"
    } else if view.scope.is_shared() && !is_of_run && !selects_own_pods(&selector, run, view) {
        "belongs to another workload of the shared namespace"
    } else {
        return Ok(());
    };
    let message = format!("the Service `{}` {problem}", service.name_any());
    Err(InfraError::new(InfraCode::ObjectInvalid, message).with_help("name a Service that selects the run's pods"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_request_takes_the_port_that_leads_to_its_own() {
        let node_ports = [("rpc".to_owned(), 26657), ("p2p".to_owned(), 26656)].into();
        let find = |ports: Value| {
            let ports: Vec<ServicePort> = serde_json::from_value(ports).unwrap();
            find_leading_to(&ports, "rpc", &node_ports).map(|port| port.port)
        };
        let other = json!({ "name": "metrics", "port": 9090 });
        assert_eq!(find(json!([other, { "port": 80, "targetPort": 26657 }])), Some(80));
        assert_eq!(find(json!([other, { "port": 80, "targetPort": "rpc" }])), Some(80));
        assert_eq!(
            find(json!([other, { "port": 80, "name": "rpc", "targetPort": "http" }])),
            Some(80)
        );
        assert_eq!(find(json!([{ "port": 80, "targetPort": 8080 }])), Some(80));
        assert_eq!(find(json!([{ "port": 26656, "targetPort": 26656 }])), None);
        assert_eq!(find(json!([other, { "port": 80, "targetPort": "http" }])), None);
    }

    #[test]
    fn a_service_that_may_lead_out_of_the_run_is_refused() {
        let check = |spec: Value| {
            let service = serde_json::from_value(json!({ "metadata": { "name": "rpc" }, "spec": spec })).unwrap();
            check_destination(&service, "run", &NamespaceView::default()).map_err(|error| error.code())
        };
        assert_eq!(check(json!({ "selector": { "app": "node" } })), Ok(()));
        assert_eq!(check(json!({})), Err(InfraCode::ObjectInvalid));
        let external = json!({ "selector": { "app": "node" }, "externalName": "example.org" });
        assert_eq!(check(external), Err(InfraCode::ObjectInvalid));
    }
}
