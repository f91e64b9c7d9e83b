//! Validates `[services]`, and decides which steps may select a service.

use serde_json::json;
use trialnet_chain::NodeLayout;
use trialnet_chain::service::service_layout;
use trialnet_chain::template::{PLACEHOLDER, Variables};
use trialnet_model::codes::scenario as code;
use trialnet_model::service::{Readiness, Service, ServiceStart};
use trialnet_model::{Action, RpcData, Step};

use super::Checker;
use super::query::RequestScope;
use crate::diag::Span;
use crate::raw::{self, At, OptionalKey as _};
use crate::select::Nodes;

/// The entries of `[services]`, each with its name.
type Services = [(At<String>, At<raw::Service>)];

impl Checker<'_> {
    /// Adds the services to the plan. Must be called before the network's templates are checked, which may use them.
    pub(super) fn declare_services(&mut self, services: &Services) {
        for (name, raw) in services {
            self.check_name("service name", name, 30);
            let component = self.component(&name.with(Service::COMPONENT.to_owned()), &raw.component);
            let subject = format!("service `{name}`");
            self.require_executable(code::SERVICE, &component.executable, &subject, &name.at);
            for (_, port) in raw.component.ports.iter().flat_map(|ports| &ports.0) {
                if let Some((key, at)) = port.value.0.present.other_than(&["number"]) {
                    let message = format!("`{key}` does not apply to a service, which has no peers");
                    self.report(code::SERVICE, at, message, "no effect", "write only the port number");
                }
            }
            let service = Service {
                name: name.value.clone(),
                component,
                files: self.file_templates(raw.files.as_ref()),
                start: raw.start.value().unwrap_or_default(),
                resources: self.resources(raw.resources.as_ref()),
                ..Service::default()
            };
            self.plan.services.push(service);
        }
    }

    /// Checks the services against the network, and resolves their `required_by`. Must be called before the steps.
    pub(super) fn connect_services(&mut self, services: &Services) {
        for (index, (name, raw)) in services.iter().enumerate() {
            self.resolve_network(raw.network.as_ref());
            let help = "deploy the service next to the pods yourself, or start it with a background `run` step";
            self.forbid_attached(&name.at, "trialnet cannot add a service to attached pods", help);
            let namesakes = self.nodes_where(|node| node.name == name.value || node.group == name.value);
            // `all` is a selector, `job` begins the names of the jobs' logs, and the last is a pod.
            if !namesakes.is_empty() || ["all", "job", "trialnet-observer"].contains(&name.as_str()) {
                let (message, help) = (format!("the name `{name}` is already in use"), "rename the service");
                self.report(code::SERVICE, &name.at, message, "a node, a group or reserved", help);
            }
            if self.plan.services[index].start != ServiceStart::Manual {
                self.timeline.services.insert(self.plan.network.nodes.len() + index);
            }
            let Some(selectors) = &raw.required_by else { continue };
            let nodes = self.select(selectors).unwrap_or_default();
            self.plan.services[index].required_by = self.names(&nodes);
        }
    }

    /// Checks the templates of the plan's service number `index` with the variables that exist when it starts, and adds
    /// its readiness check. Must be called after the steps are in the plan.
    pub(super) fn complete_service(&mut self, index: usize, raw: &raw::Service) -> Option<()> {
        let service = self.plan.services[index].clone();
        let starts = |step: &&Step| matches!(&step.action, Action::Start { nodes } if nodes.contains(&service.name));
        let start = self.plan.steps.iter().find(starts).map(|step| step.index);
        // A manual service that no step starts is still of use in a session.
        self.current = match service.start {
            ServiceStart::Manual => start.unwrap_or(usize::MAX),
            ServiceStart::Auto | ServiceStart::WithNodes => 0,
        };
        // The readiness check is repeated after each restart, so it has only the variables that never change.
        let fixed = self.placeholder_variables(None)?.with_service(&service.name);
        let mut variables = match service.start {
            ServiceStart::WithNodes => fixed.clone(),
            ServiceStart::Auto | ServiceStart::Manual => self.step_variables(None)?.with_service(&service.name),
        };
        if service.start != ServiceStart::WithNodes && self.plan.network.exposes(RpcData::Blocks) {
            variables = variables.with("latest", &json!({ "height": 1, "hash": PLACEHOLDER }));
        }
        self.check_component(&raw.component, &variables);
        self.check_files(raw.files.as_ref(), &variables);
        self.plan.services[index].ready = self.readiness(raw.ready.as_ref()?, &service, &fixed);
        Some(())
    }

    fn readiness(&mut self, raw: &At<raw::Ready>, service: &Service, variables: &Variables) -> Option<Readiness> {
        let has_only = |key| raw.present.other_than(&[key]).is_none();
        let has_pointer = (raw.request.request.iter().chain(&raw.request.grpc)).any(|text| text.contains('#'));
        let layout = service_layout(service);
        match (&raw.log, &raw.request.transport.port) {
            (Some(text), _) if has_only("log") && !text.trim().is_empty() => Some(Readiness::Log(text.value.clone())),
            (_, Some(port)) if has_only("port") => self.find_port(port, &layout).map(Readiness::Port),
            (None, _) if !has_pointer => {
                let request = self.request(&raw.request, &raw.key, RequestScope::new(variables, &layout))?;
                Some(Readiness::Request(Box::new(request)))
            }
            _ => {
                let message = "`ready` takes either the text of a log line, a port, or a request without a pointer";
                let help = "write `{ log = \"listening\" }`, `{ port = \"api\" }` or `{ request = \"/health\" }`";
                self.reject(code::SERVICE, &raw.key, message, "invalid readiness check", help)
            }
        }
    }

    /// Returns the ports and components that each of the selected nodes and services has.
    pub(super) fn common_layout(&self, selectors: Option<&At<raw::Selectors>>) -> Option<NodeLayout> {
        let of_nodes = self.chain?.layout(&self.plan.network);
        let layout = |name: &At<String>| self.plan.service(name).map_or_else(|| of_nodes.clone(), service_layout);
        let intersect = |mut one: NodeLayout, other: NodeLayout| {
            one.ports
                .retain(|port| other.ports.iter().any(|known| known.name == port.name));
            one.components.retain(|name| other.components.contains(name));
            one
        };
        let common = selectors.and_then(|selectors| selectors.iter().map(layout).reduce(intersect));
        Some(common.unwrap_or(of_nodes))
    }

    /// Runs `select`, in which selectors may name services if `allowed` is set.
    pub(crate) fn with_services<T>(&mut self, allowed: bool, select: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.allows_services, allowed);
        let selected = select(self);
        self.allows_services = before;
        selected
    }

    /// Rejects a selection that has a service, except inside [`Self::with_services`].
    pub(crate) fn forbid_services(&mut self, selected: &Nodes, at: &Span) -> Option<()> {
        let service = selected.iter().find_map(|target| self.plan.service_at(*target));
        let Some(service) = service.filter(|_| !self.allows_services) else {
            return Some(());
        };
        let message = format!("`{}` is a service, but only nodes can be selected here", service.name);
        let help = "services support `kill`, `stop`, `restart`, `pause`, `stress` and disk faults without `pick` or \
                    `component`, as well as `start`, `run` and `expect.log`, `restarts`, `rpc` and `metric`";
        self.reject(code::SERVICE, at, message, "selects a service", help)
    }

    /// Records that the nodes and services with these target indices have been started.
    pub(super) fn mark_started(&mut self, targets: &Nodes) {
        let mut nodes = targets.clone();
        let services = nodes.split_off(&self.plan.network.nodes.len());
        self.timeline.services.extend(services);
        self.timeline.started.extend(nodes);
    }
}
