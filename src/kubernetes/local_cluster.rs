//! Verifies that an API server belongs to a kind cluster or a minikube profile on this host.
//!
//! The kubeconfig proves nothing: names are arbitrary, and a loopback port may be a tunnel. The server's address must
//! be one that the container engine or minikube reports for a cluster.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::Value;
use trialnet_model::{Provider, env};

use super::command::{CommandError, Invocation};
use super::kubeconfig::{Context, host_and_port};

/// Timeout for one call to the container engine or minikube.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The docker label on a kind node's container; its value is the name of the cluster.
pub(super) const KIND_LABEL: &str = "io.x-k8s.kind.cluster";
const MINIKUBE_LABEL: &str = "name.minikube.sigs.k8s.io";

/// A kind cluster or minikube profile that was confirmed to run on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LocalCluster {
    /// The tool that manages the cluster: kind or minikube.
    pub provider: Provider,
    /// The name of the kind cluster or minikube profile.
    pub name: String,
}

/// The reason why a kubeconfig context could not be confirmed to lead to a cluster on this host.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotLocal {
    #[error("the API server is reached through the proxy {0}")]
    Proxied(String),
    #[error("the server's address is the DNS name of another host")]
    OtherHost,
    /// No local cluster has the server's address. Holds the errors of any failed docker or minikube queries.
    #[error(
        "no running kind cluster or minikube profile on this host has that address{}",
        .0.iter().map(|error| format!(" ({error})")).collect::<Vec<_>>().concat()
    )]
    Unknown(Vec<CommandError>),
    #[error("the local clusters cannot be listed: {0}")]
    Runtime(#[from] std::io::Error),
}

/// Identifies the local cluster that `context` leads to. It blocks while it runs the container engine and minikube,
/// and sends no request to the cluster.
pub(super) fn verify(context: &Context) -> Result<LocalCluster, NotLocal> {
    let (host, port) = host_and_port(&context.server);
    if let Some(proxy) = &context.proxy {
        return Err(NotLocal::Proxied(proxy.to_string()));
    }
    if host.contains('.') && host.parse::<IpAddr>().is_err() {
        return Err(NotLocal::OtherHost);
    }
    // Uses a separate thread, because the caller may or may not be inside a runtime.
    let search = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(Box::pin(search(&host, port, context.has_minikube_extension())))
    };
    let found = std::thread::scope(|scope| scope.spawn(search).join());
    found.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn search(host: &str, port: u16, may_be_minikube: bool) -> Result<LocalCluster, NotLocal> {
    let mut failures = Vec::new();
    let containers = inspect_running_containers(&env::kind_provider()).await;
    let containers = containers.map_err(|error| failures.push(error)).unwrap_or_default();
    let mut found = containers.iter().find_map(|one| match_container(one, host, port));
    if found.is_none() && may_be_minikube {
        let listed = run("minikube", &["profile", "list", "--light", "--output", "json"]).await;
        let listed = listed.map_err(|error| failures.push(error)).unwrap_or_default();
        let listed: Value = serde_json::from_str(&listed).unwrap_or_default();
        found = items(&listed["valid"]).find_map(|one| match_profile(one, host, port));
    }
    found.ok_or(NotLocal::Unknown(failures))
}

async fn run(binary: &str, args: &[&str]) -> Result<String, CommandError> {
    Invocation::new(binary, args, TIMEOUT).output().await
}

/// Returns the `inspect` output of the running containers of kind and minikube.
async fn inspect_running_containers(engine: &str) -> Result<Vec<Value>, CommandError> {
    let list = async |label| run(engine, &["ps", "--quiet", "--filter", &format!("label={label}")]).await;
    let (kind, minikube) = tokio::try_join!(list(KIND_LABEL), list(MINIKUBE_LABEL))?;
    // One call each, since a container of another cluster may be removed in the meantime.
    let ids = kind.split_whitespace().chain(minikube.split_whitespace());
    let inspect = async |id| run(engine, &["inspect", id]).await;
    let outputs = futures::future::join_all(ids.map(inspect)).await.into_iter().flatten();
    let parsed = outputs.flat_map(|output| serde_json::from_str::<Vec<Value>>(&output).unwrap_or_default());
    Ok(parsed.collect())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the cluster that `container` (`docker inspect` output) belongs to, if it serves the API at `host:port`.
fn match_container(container: &Value, host: &str, port: u16) -> Option<LocalCluster> {
    let labels = &container["Config"]["Labels"];
    let (provider, name) = match labels[MINIKUBE_LABEL].as_str() {
        Some(name) => (Provider::Minikube, name),
        None => (Provider::Kind, labels[KIND_LABEL].as_str()?),
    };
    let settings = &container["NetworkSettings"];
    let is_loopback = host
        .parse()
        .is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified());
    let is_bound = |binding: &Value| {
        let covers_host = match binding["HostIp"].as_str().unwrap_or_default() {
            "" | "0.0.0.0" | "::" => is_loopback || host == "localhost",
            ip @ ("127.0.0.1" | "::1") => host == ip || host == "localhost",
            ip => host == ip,
        };
        covers_host && binding["HostPort"].as_str() == Some(&port.to_string())
    };
    // kind can publish further ports, and those may lead anywhere. minikube lets the user choose the API server's port.
    let ports = settings["Ports"].as_object().into_iter().flatten();
    let is_published = ports
        .filter(|(inner, _)| provider == Provider::Minikube || *inner == "6443/tcp")
        .any(|(_, bindings)| items(bindings).any(is_bound));
    let mut networks = settings["Networks"].as_object().into_iter().flatten();
    let is_container = container["Name"].as_str().map(|name| name.trim_start_matches('/')) == Some(host)
        || networks.any(|(_, network)| network["IPAddress"] == host || network["GlobalIPv6Address"] == host);
    (is_published || is_container).then(|| LocalCluster {
        provider,
        name: name.to_owned(),
    })
}

/// Returns the cluster of a `profile` from `minikube profile list`, if its API server is at `host:port`.
fn match_profile(profile: &Value, host: &str, port: u16) -> Option<LocalCluster> {
    let config = &profile["Config"];
    // That driver installs Kubernetes on another host.
    if config["Driver"] == "ssh" {
        return None;
    }
    let is_virtual_ip = config["KubernetesConfig"]["APIServerHAVIP"] == host;
    let serves = |node: &Value| node["Port"] == port && (is_virtual_ip || node["IP"] == host);
    items(&config["Nodes"]).any(serves).then_some(LocalCluster {
        provider: Provider::Minikube,
        name: profile["Name"].as_str()?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_matches_only_the_addresses_of_its_api_server() {
        let container = |label: &str| {
            json!({
                "Name": "/work-control-plane",
                "Config": { "Labels": { label: "work" } },
                "NetworkSettings": {
                    "Ports": {
                        "6443/tcp": [{ "HostIp": "127.0.0.1", "HostPort": "40001" }],
                        "30000/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "8080" }],
                    },
                    "Networks": { "kind": { "IPAddress": "172.18.0.2" } },
                },
            })
        };
        for (host, port, matches) in [
            ("127.0.0.1", 40001, true),
            ("localhost", 40001, true),
            ("172.18.0.2", 6443, true),
            ("work-control-plane", 6443, true),
            ("127.0.0.1", 6443, false),
            ("127.0.0.2", 40001, false),
            ("127.0.0.1", 8080, false),
            ("10.1.2.3", 40001, false),
        ] {
            let found = match_container(&container(KIND_LABEL), host, port);
            let found = found.map(|found| (found.provider, found.name));
            assert_eq!(
                found,
                matches.then(|| (Provider::Kind, "work".to_owned())),
                "{host}:{port}"
            );
        }
        let minikube = match_container(&container(MINIKUBE_LABEL), "172.18.0.2", 8443);
        assert_eq!(minikube.unwrap().provider, Provider::Minikube);
        assert_eq!(match_container(&container("other"), "127.0.0.1", 40001), None);
    }

    #[test]
    fn a_minikube_profile_matches_unless_it_runs_on_another_host() {
        let profile = |driver| json!({ "Name": "vm", "Config": { "Driver": driver, "Nodes": [{ "IP": "192.168.39.7", "Port": 8443 }] } });
        assert_eq!(
            match_profile(&profile("kvm2"), "192.168.39.7", 8443).unwrap().name,
            "vm"
        );
        assert_eq!(match_profile(&profile("kvm2"), "127.0.0.1", 8443), None);
        assert_eq!(match_profile(&profile("ssh"), "192.168.39.7", 8443), None);
    }
}
