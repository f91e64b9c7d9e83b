//! Attach mode: existing pods are the nodes of a run. Trialnet watches them, connects to them and injects faults, but
//! never modifies their objects.
//!
//! Nothing is created, labeled or annotated, so nothing has to be restored. When a fault deletes a pod, its controller
//! recreates it under the same name (a StatefulSet) or a new one (a Deployment); [`PodBindings`] tracks each node from
//! pod to pod. The pods have no supervisor. Instead, the node agents cut links and pause or kill processes, under
//! leases that the kernel enforces, and run probes from inside the pods.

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
use trialnet_chain::RPC;
use trialnet_engine::backend::{Deployer, NodeOps, Teardown, async_trait, unsupported};
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeAddresses, NodeRequest, NodeSpec, Port};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::kubernetes::labels;
use trialnet_model::record::Record;
use trialnet_model::{AgentRequirements, Attach, AttachGroup, Ms, NodeName};

pub(crate) use self::network::AttachedNetwork;
use crate::api::access::{self, Need};
use crate::api::watch::bindings::natural_key;
use crate::api::watch::{self, NamespaceView, Pod, PodBindings, PodWatcher};
use crate::api::{Api, Cause};
use crate::faults::agents::NodeAgents;
use crate::lifecycle::node_agents::{self, Source};
use crate::objects::RunScope;
use crate::provider;
use crate::run::{KubernetesOptions, Run, RunPods, UserObjects};

/// Timeout for the initial pod listing.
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

/// The result of [`Deployer::reserve`]: which existing pod runs each node, and how to reach it.
struct Discovered {
    api: Api,
    bindings: PodBindings,
    addresses: Addresses,
    sample_links: Vec<LinkId>,
}

impl Attached {
    /// Creates a backend for one run on the pods that `attach` selects. Container starts, exits and pod errors are sent
    /// to `records`. Pods are not listed before [`Deployer::reserve`].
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
        let KubernetesOptions {
            settings,
            flags,
            features,
            ..
        } = &self.run.options;
        self.run.check_in_progress()?;
        if flags.create {
            let message = "`--create` creates an empty cluster, which has no pods to attach to";
            return Err(InfraError::new(InfraCode::ClusterConfig, message).with_help("remove the flag"));
        }
        let cluster = provider::choose_async(settings, flags).await?;
        let api = Api::connect(&cluster, provider::API_SERVER_TIMEOUT).await?;
        let namespace = &self.attach.namespace;
        access::require(&api, Need::Attach(namespace), features).await?;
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

    /// Finds or deploys the node agents, which inject faults into the attached pods. To deploy them, the run creates
    /// an empty namespace, whose expiry removes them if trialnet is killed.
    async fn connect_to_agents(&self, pods: &RunPods) -> Result<NodeAgents, InfraError> {
        let (options, served) = (&self.run.options, self.attach.namespace.as_str());
        let agents = match Box::pin(node_agents::choose(&pods.api, &options.run_id, Some(served))).await? {
            Source::Installed(agents) => agents,
            Source::Own(namespace) => {
                let env = self
                    .run
                    .environment(Need::EmptyNamespace(&self.run.own_namespace))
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
}

#[async_trait]
impl Deployer for Attached {
    fn run_dir(&self) -> Option<&Path> {
        Some(&self.run.options.run_dir)
    }

    async fn reserve(&self, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        let api = self.connect().await?;
        let pods = api.list(Some(&self.attach.namespace), &self.attach.selector).await?;
        let pods = (pods.into_iter().map(|pod| watch::convert_pod(pod, None))).filter(Pod::is_live);
        let nodes = requests.iter().map(|request| request.node.clone()).collect_vec();
        let number = |port: &Port| {
            let rpc = self.attach.rpc_port.filter(|_| port.name == RPC);
            let given = self.attach.ports.get(&*port.name).copied();
            rpc.or(given).unwrap_or(port.number)
        };
        let of_node = |request: &NodeRequest| NodeAddresses {
            ip: Ipv4Addr::UNSPECIFIED.into(),
            host: String::new(),
            ports: request
                .ports
                .iter()
                .map(|port| (port.name.to_string(), number(port)))
                .collect(),
            advertised: BTreeMap::new(),
            volumes: BTreeMap::new(),
        };
        let discovered = Discovered {
            bindings: bind_pods(&api, &self.attach, &nodes, &pods.collect_vec())?,
            api,
            addresses: Addresses {
                nodes: nodes.into_iter().zip(requests.iter().map(of_node)).collect(),
                ..Addresses::default()
            },
            sample_links: links.iter().take(SAMPLE_LINKS).cloned().collect(),
        };
        Ok(self.discovered.get_or_init(|| discovered).addresses.clone())
    }

    async fn run_job(&self, _job: &Job) -> Result<JobOutput, InfraError> {
        Err(unsupported("run jobs for attached pods"))
    }

    async fn apply(&self, specs: &[NodeSpec]) -> Result<NodeOps, InfraError> {
        let found = self.discovered.get().expect("`reserve` has succeeded");
        let Attach {
            namespace, selector, ..
        } = &self.attach;
        let view = NamespaceView {
            bindings: Some(found.bindings.clone()),
            ..NamespaceView::of(RunScope::whole(namespace))
        };
        let watcher = PodWatcher::spawn_from(&found.api, view, Some(selector));
        let pods = self.run.track(&found.api, watcher, found.addresses.clone())?;
        let synced = pods
            .watcher
            .wait_until(SYNC_TIMEOUT, |view| view.synced.then_some(()).ok_or("no response"));
        (synced.await).context(
            InfraCode::ClusterUnreachable,
            format!("cannot list the pods of {namespace}"),
        )?;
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
        Ok(NodeOps {
            objects: Some(Arc::new(UserObjects::new(&found.api, RunScope::whole(namespace)))),
            ..network.start()
        })
    }

    async fn prepare_agents(&self, requirements: AgentRequirements) -> Result<(), InfraError> {
        let (found, pods) = self
            .discovered
            .get()
            .zip(self.run.pods())
            .expect("`apply` has found the pods");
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

    async fn exhausted_resource(&self) -> Option<InfraError> {
        self.run.exhausted_resource().await
    }

    /// Stops the watch and the log streams, and removes the run's own node agents. The pods are not modified.
    async fn destroy(&self, _teardown: Teardown) -> Vec<String> {
        self.run.stop();
        if let Some(pods) = self.run.pods() {
            pods.close().await;
        }
        self.run.remove().await
    }
}

/// Assigns existing `pods` to `nodes` by the selectors in `attach`. Fails unless each node gets exactly one pod.
fn bind_pods(api: &Api, attach: &Attach, nodes: &[NodeName], pods: &[Pod]) -> Result<PodBindings, InfraError> {
    let all = [AttachGroup {
        selector: String::new(),
        nodes: nodes.to_vec(),
    }];
    let parts = if attach.parts.is_empty() {
        &all[..]
    } else {
        &attach.parts
    };
    let mut bindings = Vec::new();
    let mut taken: BTreeMap<String, &str> = BTreeMap::new();
    for AttachGroup { selector, nodes } in parts {
        // The selector was validated when the scenario was loaded.
        let parsed = labels::parse(selector).context(InfraCode::AttachPods, "invalid label selector in `attach`")?;
        let mut own = pods
            .iter()
            .filter(|pod| parsed.matches(&pod.labels))
            .cloned()
            .collect_vec();
        own.sort_by_cached_key(|pod| natural_key(&pod.name));
        for Pod { name, .. } in &own {
            if let Some(other) = taken.insert(name.clone(), selector) {
                let message = format!("the pod {name} matches the selectors of two groups: {other} and {selector}");
                return Err(InfraError::new(InfraCode::AttachPods, message).with_help("let only one selector match it"));
            }
        }
        if own.len() != nodes.len() {
            return Err(count_mismatch(api, attach, selector, nodes.len(), &own));
        }
        bindings.extend(PodBindings::new(nodes, &parsed, own).0);
    }
    Ok(PodBindings(bindings))
}

/// Builds the error for a selector that matches more or fewer `pods` than the `needed` number of nodes.
fn count_mismatch(api: &Api, attach: &Attach, selector: &str, needed: usize, pods: &[Pod]) -> InfraError {
    const MAX_NAMES: usize = 20;
    let parts = [&attach.selector, selector].into_iter();
    let (namespace, selector) = (
        &attach.namespace,
        parts.filter(|text| !text.trim().is_empty()).join(","),
    );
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
        let labelled = |name: &str, role: &str| watch::Pod {
            labels: BTreeMap::from([("role".to_owned(), role.to_owned())]),
            ..pod(name, name, role)
        };
        let part = |selector: &str, nodes: &[&str]| AttachGroup {
            selector: selector.to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
        };
        let attach = |parts| Attach {
            namespace: "chain".to_owned(),
            selector: String::new(),
            rpc_port: None,
            ports: [].into(),
            parts,
        };
        let (client, _) = crate::mock::server(|request| panic!("unexpected request for {}", request.path));
        let api = Api::new(client);
        let pods = [labelled("a", "full"), labelled("b", "validator"), labelled("c", "none")];
        let bind = |parts| bind_pods(&api, &attach(parts), &[], &pods);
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
