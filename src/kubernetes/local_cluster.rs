//! Verifies that an API server is that of a local cluster: kind, k3d, minikube, Docker Desktop or Rancher Desktop.
//!
//! The kubeconfig proves nothing: names are arbitrary, and a loopback port may be a tunnel. The server's address must
//! be one that the container engine or minikube reports for a cluster. A desktop application forwards a loopback port
//! to its VM without reporting it, so the server's certificate identifies such a cluster.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::Value;
use trialnet_model::Provider;
use trialnet_tasks::{join_all, try_join_all};

use super::command::{CommandError, Invocation};
use super::container_engine::{self, Container};
use super::kubeconfig::{Context, host_and_port};

/// Timeout for one call to the program of a local cluster.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The label on a kind node's container; its value is the name of the cluster.
pub(super) const KIND_LABEL: &str = "io.x-k8s.kind.cluster";
/// The name for which the API server of Docker Desktop's kubeadm mode has a certificate. It resolves to loopback.
const DOCKER_DESKTOP_HOST: &str = "kubernetes.docker.internal";
/// The control plane's container in Docker Desktop's kind mode. By default, `docker ps` hides it and its workers.
pub(super) const DOCKER_DESKTOP_CONTROL_PLANE: &str = "desktop-control-plane";
/// The kubeconfig of k3s in Rancher Desktop's VM, which Rancher Desktop copies to the host.
const RANCHER_DESKTOP_KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";

/// How a tool marks the containers of its clusters.
pub(super) struct Marking {
    pub provider: Provider,
    /// The label whose value is the name of the cluster.
    pub cluster_label: &'static str,
    /// The label whose value is the container's role, and the roles that run pods; `None` if all containers do.
    roles: Option<(&'static str, [&'static str; 2])>,
    /// The port of the API server, or of its load balancer; `None` if the user chooses it. Other published ports may
    /// lead anywhere.
    api_port: Option<&'static str>,
}

const KIND: Marking = Marking {
    provider: Provider::Kind,
    cluster_label: KIND_LABEL,
    roles: Some(("io.x-k8s.kind.role", ["control-plane", "worker"])),
    api_port: Some("6443/tcp"),
};

/// The tools whose cluster nodes are containers on this host.
pub(super) const MARKINGS: [Marking; 3] = [
    Marking {
        provider: Provider::Minikube,
        cluster_label: "name.minikube.sigs.k8s.io",
        roles: None,
        api_port: None,
    },
    KIND,
    Marking {
        provider: Provider::K3d,
        cluster_label: "k3d.cluster",
        roles: Some(("k3d.role", ["server", "agent"])),
        api_port: Some("6443/tcp"),
    },
];

impl Marking {
    /// Returns whether `container` is a cluster node, as opposed to a load balancer or a registry.
    pub(super) fn runs_pods(&self, container: &Container) -> bool {
        let Some((label, roles)) = self.roles else {
            return true;
        };
        container.label(label).is_some_and(|role| roles.contains(&role))
    }
}

/// The commands through which trialnet reaches local clusters.
#[derive(Clone, Copy)]
pub(super) struct Programs<'a> {
    /// The container engine of kind, k3d and minikube.
    pub engine: &'a str,
    /// Docker Desktop's client, whichever engine kind uses.
    pub docker: &'a str,
    /// Rancher Desktop's client.
    pub rdctl: &'a str,
}

impl Programs<'_> {
    /// Returns the programs on this host's `PATH`.
    pub(super) fn installed() -> Self {
        Self {
            engine: container_engine::command(),
            docker: "docker",
            rdctl: "rdctl",
        }
    }
}

/// A cluster that was confirmed to run on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LocalCluster {
    /// The tool that manages the cluster.
    pub provider: Provider,
    /// The name of the cluster or minikube profile.
    pub name: String,
}

/// The reason why a kubeconfig context could not be confirmed to lead to a cluster on this host.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotLocal {
    #[error("the API server is reached through the proxy {0}")]
    Proxied(String),
    #[error("the server's address is the DNS name of another host")]
    OtherHost,
    /// No local cluster has the server's address. Holds the errors of any failed engine or minikube queries.
    #[error(
        "no running cluster of kind, k3d, minikube, Docker Desktop or Rancher Desktop on this host has that address{}",
        .0.iter().map(|error| format!(" ({error})")).collect::<Vec<_>>().concat()
    )]
    Unknown(Vec<CommandError>),
    #[error("the local clusters cannot be listed: {0}")]
    Runtime(#[from] std::io::Error),
}

/// Identifies the local cluster that `context` leads to. It blocks while it runs the programs of local clusters, and
/// sends no credentials to the cluster.
pub(super) fn verify(context: &Context) -> Result<LocalCluster, NotLocal> {
    let (host, _) = host_and_port(&context.server);
    if let Some(proxy) = &context.proxy {
        return Err(NotLocal::Proxied(proxy.to_string()));
    }
    if host.contains('.') && host.parse::<IpAddr>().is_err() && host != DOCKER_DESKTOP_HOST {
        return Err(NotLocal::OtherHost);
    }
    // Uses a separate thread, because the caller may or may not be inside a runtime.
    let found = std::thread::scope(|scope| scope.spawn(|| search_blocking(context)).join());
    found.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn search_blocking(context: &Context) -> Result<LocalCluster, NotLocal> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(search(Programs::installed(), context)))
}

async fn search(programs: Programs<'_>, context: &Context) -> Result<LocalCluster, NotLocal> {
    let (host, port) = host_and_port(&context.server);
    let mut failures = Vec::new();
    let mut found = None;
    match inspect_running_containers(programs.engine).await {
        Ok(containers) => found = containers.iter().find_map(|one| match_container(one, &host, port)),
        Err(error) => failures.push(error),
    }
    if found.is_none() && context.has_minikube_extension() {
        match run("minikube", &["profile", "list", "--light", "--output", "json"]).await {
            Ok(listed) => {
                let listed: Value = serde_json::from_str(&listed).unwrap_or_default();
                found = items(&listed["valid"]).find_map(|one| match_profile(one, &host, port));
            }
            Err(error) => failures.push(error),
        }
    }
    if let Some(found) = found {
        return Ok(found);
    }
    // Most hosts have neither application, so their errors would explain nothing.
    let provider = if Box::pin(is_docker_desktop(programs.docker, context)).await {
        Provider::DockerDesktop
    } else if is_rancher_desktop(programs.rdctl, context).await {
        Provider::RancherDesktop
    } else {
        return Err(NotLocal::Unknown(failures));
    };
    let name = provider.as_str().to_owned();
    Ok(LocalCluster { provider, name })
}

async fn run(binary: &str, args: &[&str]) -> Result<String, CommandError> {
    Invocation::new(binary, args, TIMEOUT).output().await
}

/// Inspects the running containers that have one of the [`MARKINGS`].
async fn inspect_running_containers(engine: &str) -> Result<Vec<Container>, CommandError> {
    let listings = MARKINGS.map(|marking| async move {
        container_engine::list(engine, &["--filter", &format!("label={}", marking.cluster_label)]).await
    });
    let names = try_join_all(listings).await?;
    // One call each, since a container of another cluster may be removed in the meantime.
    let inspections = names
        .iter()
        .flatten()
        .map(|name| container_engine::inspect(engine, name));
    Ok(join_all(inspections).await.into_iter().flatten().collect())
}

/// Returns whether Docker Desktop runs on this host, and `context` leads to its cluster in either mode.
async fn is_docker_desktop(docker: &str, context: &Context) -> bool {
    let (host, port) = host_and_port(&context.server);
    if !is_loopback(&host) && host != DOCKER_DESKTOP_HOST {
        return false;
    }
    let system = run(docker, &["info", "--format", "{{.OperatingSystem}}"]).await;
    if !system.is_ok_and(|system| system.starts_with("Docker Desktop")) {
        return false;
    }
    let control_plane = container_engine::inspect(docker, DOCKER_DESKTOP_CONTROL_PLANE).await;
    control_plane.is_ok_and(|container| container.status() == "running" && serves_api(&container, &KIND, &host, port))
        || context.has_certificate_for(DOCKER_DESKTOP_HOST).await
}

/// Returns whether `context` accepts only the API server in the VM of Rancher Desktop on this host.
async fn is_rancher_desktop(rdctl: &str, context: &Context) -> bool {
    let key = "certificate-authority-data:";
    let Ok(line) = run(rdctl, &["shell", "sudo", "grep", key, RANCHER_DESKTOP_KUBECONFIG]).await else {
        return false;
    };
    line.trim()
        .strip_prefix(key)
        .is_some_and(|data| context.trusts_only(data.trim()))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns whether a connection to `host` goes to this host's loopback interface.
fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// Returns the cluster that `container` belongs to, if it serves the API at `host:port`.
fn match_container(container: &Container, host: &str, port: u16) -> Option<LocalCluster> {
    let (name, marking) = MARKINGS
        .into_iter()
        .find_map(|marking| Some((container.label(marking.cluster_label)?, marking)))?;
    serves_api(container, &marking, host, port).then(|| LocalCluster {
        provider: marking.provider,
        name: name.to_owned(),
    })
}

/// Returns whether `host:port` is an address of `container`, or the API server port that it publishes.
fn serves_api(container: &Container, marking: &Marking, host: &str, port: u16) -> bool {
    let settings = &container.0["NetworkSettings"];
    for (inner, bindings) in settings["Ports"].as_object().into_iter().flatten() {
        let is_api_port = marking.api_port.is_none_or(|api_port| inner == api_port);
        if is_api_port && items(bindings).any(|binding| is_bound_to(binding, host, port)) {
            return true;
        }
    }
    let mut networks = settings["Networks"].as_object().into_iter().flatten();
    container.name() == host
        || networks.any(|(_, network)| network["IPAddress"] == host || network["GlobalIPv6Address"] == host)
}

/// Returns whether the `binding` of a published port accepts connections to `host:port`.
fn is_bound_to(binding: &Value, host: &str, port: u16) -> bool {
    let covers_host = match binding["HostIp"].as_str().unwrap_or_default() {
        "" | "0.0.0.0" | "::" => is_loopback(host),
        ip @ ("127.0.0.1" | "::1") => host == ip || host == "localhost",
        ip => host == ip,
    };
    covers_host && binding["HostPort"].as_str() == Some(&port.to_string())
}

/// Returns the cluster of a `profile` from `minikube profile list`, if its API server is at `host:port`.
fn match_profile(profile: &Value, host: &str, port: u16) -> Option<LocalCluster> {
    let config = &profile["Config"];
    // That driver installs Kubernetes on another host.
    if config["Driver"] == "ssh" {
        return None;
    }
    let is_virtual_ip = config["KubernetesConfig"]["APIServerHAVIP"] == host;
    if !items(&config["Nodes"]).any(|node| node["Port"] == port && (is_virtual_ip || node["IP"] == host)) {
        return None;
    }
    Some(LocalCluster {
        provider: Provider::Minikube,
        name: profile["Name"].as_str()?.to_owned(),
    })
}

#[cfg(test)]
mod tests;
