//! Attach mode: existing pods are the nodes of a run. Trialnet watches them, connects to them and injects faults, but
//! never modifies their objects.
//!
//! The pods are followed like those of a group with `deploy`, whose objects exist already: each selector is a
//! `PodGroup` of the pod watch, and `AttachedNetwork` acts on its nodes. The pods have no supervisor. Instead, the
//! node agents cut links and pause or kill processes, under leases that the kernel enforces, and run probes from inside
//! the pods.
//!
//! Nothing is created, labeled or annotated, so nothing has to be restored. That is why this is a [`Deployer`] of its
//! own: it has a lease and a reaper only for the node agents that it deploys, and never for the user's namespace.

mod containers;
mod network;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use itertools::Itertools as _;
use k8s_openapi::api::core::v1;
use tokio::sync::mpsc;
use trialnet_backend::{BoxFuture, Deployer, NodeOps, Teardown, unsupported};
use trialnet_chain::RPC;
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeAddresses, NodeRequest, NodeSpec};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::record::Record;
use trialnet_model::{AgentRequirements, Attach, AttachGroup, Ms, NodeName, Plan};

pub(crate) use self::network::AttachedNetwork;
use crate::api::access::{self, Activity};
use crate::api::watch::bindings::natural_key;
use crate::api::watch::{NamespaceView, Pod, PodGroup, PodWatcher};
use crate::api::{Api, Cause};
use crate::faults::agents::NodeAgents;
use crate::lifecycle::node_agents::{self, Source};
use crate::objects::RunScope;
use crate::run::{KubernetesOptions, Run, RunPods, UserObjects};

/// How long the initial listing of the pods may take before a single request looks for the cause.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// How many links are probed at startup, to check that the attached pods can reach each other.
const SAMPLE_LINKS: usize = 8;

/// The backend that uses existing pods as the nodes of a run, instead of deploying them.
pub struct Attached {
    run: Run,
    attach: Attach,
    discovered: OnceLock<Discovered>,
    /// Set once the pods have been seen to reach each other.
    connectivity: tokio::sync::OnceCell<()>,
}

/// The result of [`Deployer::reserve`].
struct Discovered {
    api: Api,
    addresses: Addresses,
    sample_links: Vec<LinkId>,
}

impl Attached {
    /// Creates a backend for one run on the pods that `attach` selects. Container starts, exits and pod errors are sent
    /// to `records`. The cluster is not contacted before [`Deployer::reserve`].
    #[must_use]
    pub fn new(options: KubernetesOptions, attach: Attach, records: mpsc::UnboundedSender<Record>) -> Self {
        Self {
            run: Run::new(options, records),
            attach,
            discovered: OnceLock::new(),
            connectivity: tokio::sync::OnceCell::new(),
        }
    }

    /// Connects to the cluster, and checks the permissions and that the namespace exists.
    async fn connect(&self) -> Result<Api, InfraError> {
        let KubernetesOptions { flags, features, .. } = &self.run.options;
        self.run.check_in_progress()?;
        if flags.create {
            let message = "`--create` creates an empty cluster, which has no pods to attach to";
            return Err(InfraError::new(InfraCode::ClusterConfig, message).with_help("remove the flag"));
        }
        let cluster = self.run.choose_cluster().await?;
        let api = self.run.connect(&cluster).await?;
        let namespace = &self.attach.namespace;
        access::require(&api, Activity::Attach(namespace), features).await?;
        match api.get::<v1::Namespace>(None, namespace).await {
            Ok(None) => {
                let message = format!(
                    "the namespace {namespace} in `attach` does not exist in context {}",
                    cluster.context
                );
                let help = format!("`{}` lists the namespaces", api.kubectl(None, "get namespaces"));
                Err(InfraError::new(InfraCode::ObjectMissing, message).with_help(help))
            }
            // Permission to read the pods does not imply permission to read the namespace.
            Err(failure) if failure.cause != Cause::Forbidden => Err(failure.into()),
            _ => Ok(api),
        }
    }

    /// Connects to the node agents, and checks that they meet the `requirements`.
    async fn prepare_agents(&self, requirements: AgentRequirements) -> Result<(), InfraError> {
        let found = self.discovered.get().expect("`apply` has found the pods");
        let pods = self.run.pods().expect("`apply` has found the pods");
        let agents = self
            .run
            .agents
            .get_or_connect(Box::pin(self.connect_to_agents(pods)))
            .await?;
        agents.wait_until_ready(requirements, self.run.options.start).await?;
        if requirements.packets {
            // Later, a fault may have cut the links.
            self.connectivity
                .get_or_try_init(|| self.check_connectivity(agents, &found.sample_links))
                .await?;
        }
        Ok(())
    }

    /// Finds or deploys the node agents, which inject faults into the attached pods. To deploy them, the run creates
    /// an empty namespace, whose expiry removes them if trialnet is killed.
    async fn connect_to_agents(&self, pods: &RunPods) -> Result<NodeAgents, InfraError> {
        let options = &self.run.options;
        let served = self.attach.namespace.as_str();
        let agents = match Box::pin(node_agents::choose(&pods.api, &options.run_id, Some(served))).await? {
            Source::Installed(agents) => agents,
            Source::Own(namespace) => {
                let env = self
                    .run
                    .environment(Activity::EmptyNamespace(&self.run.own_namespace))
                    .await?;
                Box::pin(env.deploy_agents(&namespace, served)).await?
            }
        };
        options.agent_client(agents, pods).await
    }

    /// Checks that the attached pods can connect to each other on the ports that trialnet uses to verify link faults.
    /// If a NetworkPolicy blocked these ports, every link would appear to be cut.
    async fn check_connectivity(&self, agents: &NodeAgents, links: &[LinkId]) -> Result<(), InfraError> {
        // Pods that are not running are reported elsewhere, and a slow pod does not imply a blocked port.
        let evidence = agents.probe_links(links, &Ms::secs(3).into()).await.unwrap_or_default();
        if evidence.is_empty() || evidence.iter().any(|link| link.first_byte.is_some()) {
            return Ok(());
        }
        let namespace = &self.attach.namespace;
        let message = format!("no two pods in {namespace} could connect to each other on a port for link probes");
        let help = "a NetworkPolicy may allow only the chain's ports; allow all traffic between the pods, or remove \
                    the link faults";
        Err(InfraError::new(InfraCode::AttachPods, message).with_help(help))
    }

    /// Returns the addresses of an attached node. Only its ports are known; `attach` may override their numbers.
    fn addresses_of(&self, request: &NodeRequest) -> NodeAddresses {
        let mut ports = BTreeMap::new();
        for port in &request.ports {
            let number = match self.attach.rpc_port {
                Some(number) if port.name == RPC => number,
                _ => self.attach.ports.get(&*port.name).copied().unwrap_or(port.number),
            };
            ports.insert(port.name.to_string(), number);
        }
        NodeAddresses {
            ip: Ipv4Addr::UNSPECIFIED.into(),
            host: String::new(),
            ports,
            advertised: BTreeMap::new(),
            volumes: BTreeMap::new(),
        }
    }
}

impl Deployer for Attached {
    fn run_dir(&self) -> Option<&Path> {
        Some(&self.run.options.run_dir)
    }

    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>> {
        Box::pin(async move {
            let api = self.connect().await?;
            let mut addresses = Addresses::default();
            for request in requests {
                addresses.nodes.insert(request.node.clone(), self.addresses_of(request));
            }
            let discovered = Discovered {
                api,
                addresses,
                sample_links: links.iter().take(SAMPLE_LINKS).cloned().collect(),
            };
            Ok(self.discovered.get_or_init(|| discovered).addresses.clone())
        })
    }

    fn run_job<'a>(&'a self, _job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>> {
        Box::pin(async move { Err(unsupported("run jobs for attached pods")) })
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>> {
        Box::pin(async move {
            let found = self.discovered.get().expect("`reserve` has succeeded");
            let nodes = specs.iter().map(|spec| spec.name.clone()).collect();
            let watcher = watch_pods(&found.api, &self.attach, nodes).await?;
            let pods = self.run.track(&found.api, watcher, found.addresses.clone())?;
            let options = &self.run.options;
            if options.agent_requirements.any() {
                self.prepare_agents(options.agent_requirements).await?;
            }
            let network = Arc::new(AttachedNetwork::new(
                pods,
                self.run.agents.clone(),
                specs,
                options.persistence,
            ));
            let objects = UserObjects::new(&found.api, RunScope::whole(&self.attach.namespace));
            Ok(NodeOps {
                objects: Some(Arc::new(objects)),
                ..network.start()
            })
        })
    }

    fn prepare_sent_step<'a>(&'a self, initial: &'a Plan, plan: &'a Plan) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let requirements = plan.agent_requirements();
            if requirements != initial.agent_requirements() {
                self.prepare_agents(requirements).await?;
            }
            Ok(())
        })
    }

    fn exhausted_resource(&self) -> BoxFuture<'_, Option<InfraError>> {
        Box::pin(async move { self.run.exhausted_resource().await })
    }

    /// Stops the watch and the log streams, and removes the run's own node agents. The pods are not modified.
    fn destroy(&self, _teardown: Teardown) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            self.run.stop();
            if let Some(pods) = self.run.pods() {
                pods.close().await;
            }
            self.run.remove().await
        })
    }
}

/// Starts following the pods that `attach` selects. Fails unless each of the `nodes` has exactly one pod.
async fn watch_pods(api: &Api, attach: &Attach, nodes: Vec<NodeName>) -> Result<PodWatcher, InfraError> {
    let mut parts = attach.parts.clone();
    if parts.is_empty() {
        let selector = String::new();
        parts.push(AttachGroup { selector, nodes });
    }
    let view = NamespaceView {
        is_attached: true,
        ..NamespaceView::of(RunScope::whole(&attach.namespace))
    };
    let watcher = PodWatcher::spawn_from(api, view, Some(&attach.selector));
    for AttachGroup { selector, nodes } in &parts {
        watcher.add_group(PodGroup::new(selector, nodes, nodes.len())?);
    }
    let synced = watcher.wait_until(SYNC_TIMEOUT, |view| view.synced.ok_or("no response"));
    if synced.await.is_err() {
        // The watch only retries. A single request fails with the cause and its code.
        api.list::<k8s_openapi::api::core::v1::Pod>(Some(&attach.namespace), &attach.selector)
            .await?;
    }
    let synced = watcher.wait_until(api.limit().duration(), |view| view.synced.ok_or("no response"));
    let synced = synced.await;
    let failure = format!("cannot list the pods of {}", attach.namespace);
    synced.context(InfraCode::ClusterUnreachable, failure)?;
    watcher.with_view(|view| check_groups(api, attach, &parts, view))?;
    Ok(watcher)
}

/// Checks that each group in `view` has as many pods as nodes, and shares none. `parts` has the groups' selectors.
fn check_groups(api: &Api, attach: &Attach, parts: &[AttachGroup], view: &NamespaceView) -> Result<(), InfraError> {
    let mut taken = BTreeMap::new();
    for (AttachGroup { selector, nodes }, group) in parts.iter().zip(&view.groups) {
        let mut own = view.pods_in(group).collect_vec();
        own.sort_by_cached_key(|pod| natural_key(&pod.name));
        for Pod { name, .. } in &own {
            if let Some(other) = taken.insert(name, selector) {
                let message = format!("the pod {name} matches the selectors of two groups: {other} and {selector}");
                return Err(InfraError::new(InfraCode::AttachPods, message).with_help("let only one selector match it"));
            }
        }
        if own.len() != nodes.len() {
            return Err(count_mismatch(api, attach, selector, nodes.len(), &own));
        }
    }
    Ok(())
}

/// Builds the error for a selector that matches more or fewer `pods` than the `needed` number of nodes.
fn count_mismatch(api: &Api, attach: &Attach, selector: &str, needed: usize, pods: &[&Pod]) -> InfraError {
    const MAX_NAMES: usize = 20;
    let namespace = &attach.namespace;
    let selector = [&attach.selector, selector]
        .into_iter()
        .filter(|text| !text.trim().is_empty())
        .join(",");
    let names = pods.iter().map(|pod| &pod.name).take(MAX_NAMES).join(", ");
    let found = match pods.len() {
        0 => "none".to_owned(),
        count @ ..=MAX_NAMES => format!("{count}: {names}"),
        count => format!("{count}: {names}, …"),
    };
    let message = format!("the scenario needs {needed} pods in {namespace} matching {selector}, but found {found}");
    let command = api.kubectl(Some(namespace), &format!("get pods --selector '{selector}'"));
    let help = format!("change `count` or the selector; `{command}` lists the pods");
    InfraError::new(InfraCode::AttachPods, message).with_help(help)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::watch::bindings::tests::{bound_uids, pod, view};

    #[tokio::test]
    async fn each_group_binds_its_own_pods() {
        let labelled = |name: &str, role: &str| Pod {
            labels: BTreeMap::from([("role".to_owned(), role.to_owned())]),
            ..pod(name, name, role)
        };
        let part = |selector: &str, nodes: &[&str]| AttachGroup {
            selector: selector.to_owned(),
            nodes: nodes.iter().map(|node| (*node).into()).collect(),
        };
        let attach = Attach {
            namespace: "chain".to_owned(),
            selector: String::new(),
            rpc_port: None,
            ports: [].into(),
            parts: Vec::new(),
        };
        let (client, _) = crate::mock::server(|request| panic!("unexpected request for {}", request.path));
        let api = Api::new(client);
        let pods = [labelled("a", "full"), labelled("b", "validator"), labelled("c", "none")];
        let bind = |parts: Vec<AttachGroup>| {
            let group = |part: &AttachGroup| PodGroup::new(&part.selector, &part.nodes, part.nodes.len()).unwrap();
            let mut view = NamespaceView {
                is_attached: true,
                synced: true,
                pods: view(pods.to_vec()),
                groups: parts.iter().map(group).collect(),
                ..NamespaceView::default()
            };
            view.assign_group_pods();
            check_groups(&api, &attach, &parts, &view).map(|()| view.bindings)
        };
        let mut good = bind(vec![part("role=validator", &["v-0"]), part("role=full", &["f-0"])]).unwrap();
        assert_eq!(bound_uids(&good), [("v-0", "b"), ("f-0", "a")]);
        // A pod of another group never replaces a deleted pod.
        good.rebind(&view(vec![labelled("a", "full"), labelled("d", "full")]));
        assert_eq!(bound_uids(&good), [("v-0", "b"), ("f-0", "a")]);
        let few = bind(vec![part("role=validator", &["v-0", "v-1"])]).unwrap_err();
        assert!(
            few.to_string().contains("2 pods") && few.to_string().contains("1: b"),
            "{few}"
        );
        let twice = bind(vec![
            part("role=full", &["f-0"]),
            part("role!=none,role!=validator", &["x-0"]),
        ]);
        assert!(
            twice
                .unwrap_err()
                .to_string()
                .contains("a matches the selectors of two groups"),
            "one pod, two nodes"
        );
    }
}
