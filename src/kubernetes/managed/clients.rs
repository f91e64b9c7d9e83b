//! The view of a network's clients: requests through Services, and faults on single ports.
//!
//! Clients in the cluster reach a port through its pod's IP address, on which the node agent's packet rules act.
//! Port-forwards arrive on loopback and pass those rules, so clients on the host get a proxy in front of theirs.

mod client_pod;
mod service;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use k8s_openapi::api::core::v1::Service;
use tokio::time::Instant;
use trialnet_agent::net::client::Dialed;
use trialnet_agent::net::proxy::PortProxies;
use trialnet_backend::{BoxFuture, Clients, Nodes, Objects as _, unsupported};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::port::{ClientPlace, PortSample, PortShapes};
use trialnet_model::plan::clients::KubeService;
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName, Plan};
use trialnet_rpc::endpoint::NodeAccess;

use self::client_pod::ClientPod;
use self::service::{ServicePorts, check_destination};
use super::replace::Deployment;
use crate::faults::agents::LazyAgents;
use crate::objects::client;
use crate::run::RunPods;

/// The clients' paths to the nodes of a network that trialnet has deployed.
pub(super) struct ClusterClients {
    deployment: Arc<Deployment>,
    pods: Arc<RunPods>,
    nodes: Arc<dyn Nodes>,
    agents: LazyAgents,
    proxies: PortProxies,
    client_pod: Arc<ClientPod>,
    /// The Services that have been read, by their description.
    services: Mutex<BTreeMap<String, Arc<ServicePorts>>>,
}

impl ClusterClients {
    pub(super) fn new(
        deployment: Arc<Deployment>,
        pods: Arc<RunPods>,
        nodes: Arc<dyn Nodes>,
        agents: LazyAgents,
    ) -> Self {
        Self {
            client_pod: Arc::new(ClientPod::new(Arc::clone(&pods))),
            deployment,
            pods,
            nodes,
            agents,
            proxies: PortProxies::default(),
            services: Mutex::default(),
        }
    }

    /// Waits until the client pod can connect to Services. Stores the reason why it cannot yet in `pending`.
    async fn wait_for_client_pod(&self, pending: &mut String) -> Result<(), InfraError> {
        let mut watcher = self.pods.watcher.clone();
        loop {
            if let Some(error) = watcher.with_view(|view| view.diagnose_node(&client::NAME.into(), Instant::now())) {
                return Err(self
                    .deployment
                    .env
                    .explain(watcher.pod_of(&client::NAME.into()), error)
                    .await);
            }
            if watcher.pod_of(&client::NAME.into()).is_some_and(|pod| pod.is_running()) {
                match self.client_pod.check().await {
                    Ok(()) => return Ok(()),
                    Err(reason) => *pending = reason,
                }
            }
            watcher.tick().await;
        }
    }

    /// Reads the plan's Services, and waits up to `timeouts.start` until those with pods accept a connection.
    ///
    /// Readiness probes and kube-proxy lag behind the nodes, which must not fail the first step. A Service that never
    /// accepts one is left to its step.
    async fn prepare_services(&self, plan: &Plan) -> Result<(), InfraError> {
        let deadline = Instant::now() + plan.timeouts.start.duration();
        let mut watcher = self.pods.watcher.clone();
        for service in plan.kube_services() {
            let Some(ports) = self.find_service(service).await? else {
                continue;
            };
            let routed = async {
                while watcher.with_view(|view| ports.has_pods(view)) && !ports.accepts_connection().await {
                    watcher.tick().await;
                }
            };
            let _never = tokio::time::timeout_at(deadline, routed).await;
        }
        Ok(())
    }

    /// Returns the ports of a Service; `None` if it does not exist. It is read once, as a client is configured once.
    async fn find_service(&self, service: &KubeService) -> Result<Option<Arc<ServicePorts>>, InfraError> {
        let key = service.to_string();
        if let Some(known) = lock(&self.services).get(&key) {
            return Ok(Some(Arc::clone(known)));
        }
        let name = format!("service/{}", service.name);
        let Some(object) = self.deployment.env.user_objects.read(&name).await? else {
            return Ok(None);
        };
        let object: Service = serde_json::from_value(object).context(InfraCode::ObjectInvalid, name)?;
        let run = &self.deployment.options.run;
        self.pods
            .watcher
            .with_view(|view| check_destination(&object, run, view))?;
        let ports = ServicePorts::new(service, object, &self.pods.addresses, Arc::clone(&self.client_pod));
        let ports = Arc::clone(lock(&self.services).entry(key).or_insert(ports.into()));
        Ok(Some(ports))
    }

    /// Connects from the client pod to a port of a node, through the node's own Service.
    async fn probe_in_cluster(&self, node: &NodeName, port: &str, timeout: Ms) -> Result<PortSample, InfraError> {
        let number = self.port_number(node, port)?;
        let name = self.pods.scope.name(node);
        let from = ClientPlace::Cluster;
        let (code, reason) = match self.client_pod.dial(&name, number, timeout).await {
            Ok(Dialed::Connected(_, time)) => {
                let round_trip = Some(time);
                return Ok(PortSample { from, round_trip });
            }
            Ok(Dialed::TimedOut) => return Ok(PortSample { from, round_trip: None }),
            // The node or kube-proxy may have refused it, and only the first passes the rules.
            Ok(Dialed::Refused(reason)) => (InfraCode::Io, reason),
            Err(reason) => (InfraCode::PortForward, reason),
        };
        Err(InfraError::new(code, format!("cannot probe {name}:{number}: {reason}")))
    }

    fn port_number(&self, node: &NodeName, port: &str) -> Result<u16, InfraError> {
        match self.pods.addresses.nodes.get(node).and_then(|own| own.ports.get(port)) {
            Some(&number) => Ok(number),
            None => Err(InfraError::new(InfraCode::Io, format!("{node} has no port {port}")).on_node(node)),
        }
    }
}

impl Clients for ClusterClients {
    fn host_address(&self, node: &NodeName, port: &str) -> Result<SocketAddr, InfraError> {
        let forwarded = self.nodes.endpoint(node, port)?.address;
        self.proxies
            .open(node, port, (Ipv4Addr::LOCALHOST, 0).into(), forwarded)
    }

    fn set_port_faults<'a>(&'a self, shapes: &'a PortShapes) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let mut by_number = BTreeMap::new();
            for ((node, port), shape) in shapes {
                self.host_address(node, port)?;
                by_number.insert((node.clone(), self.port_number(node, port)?), *shape);
            }
            self.proxies.set(shapes)?;
            let Some(agents) = self.agents.get() else {
                return Err(unsupported("inject a fault on a port without the node agents"));
            };
            agents.set_ports(by_number).await
        })
    }

    fn probe_port<'a>(
        &'a self,
        node: &'a NodeName,
        port: &'a str,
        timeout: Ms,
    ) -> BoxFuture<'a, Result<Vec<PortSample>, InfraError>> {
        Box::pin(async move {
            let on_host = self.proxies.probe(node, port, timeout);
            let (on_host, in_cluster) = tokio::try_join!(on_host, self.probe_in_cluster(node, port, timeout))?;
            Ok(vec![on_host, in_cluster])
        })
    }

    fn start_client_pod<'a>(&'a self, plan: &'a Plan) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let mut pending = "its pod is not running".to_owned();
            let start = async {
                if self.pods.watcher.pod_of(&client::NAME.into()).is_none() {
                    self.pods
                        .api
                        .apply(&[client::stateful_set(&self.deployment.options)])
                        .await?;
                }
                self.wait_for_client_pod(&mut pending).await
            };
            let limit = plan.timeouts.start;
            let Ok(started) = tokio::time::timeout(limit.duration(), Box::pin(start)).await else {
                let message = format!("{} was not ready within {limit}: {pending}", client::NAME);
                return Err(InfraError::new(InfraCode::StartTimeout, message).with_help("raise `timeouts.start`"));
            };
            started?;
            // A step that is sent later sees its Service as it is then.
            if plan.sent_steps == 0 {
                Box::pin(self.prepare_services(plan)).await?;
            }
            Ok(())
        })
    }

    fn connect_to_service<'a>(
        &'a self,
        service: &'a KubeService,
    ) -> BoxFuture<'a, Result<Arc<dyn NodeAccess>, InfraError>> {
        Box::pin(async move {
            if let Some(ports) = self.find_service(service).await? {
                return Ok(ports as Arc<dyn NodeAccess>);
            }
            let scope = &self.pods.scope;
            let all: Vec<Service> = self.pods.api.list(Some(&scope.namespace), &scope.selector()).await?;
            let names: Vec<String> = all.into_iter().filter_map(|known| known.metadata.name).collect();
            let names = trialnet_model::list(&names, 10);
            let message = format!("the namespace has no Service `{}`, only {names}", service.name);
            Err(InfraError::new(InfraCode::ObjectMissing, message))
        })
    }
}
