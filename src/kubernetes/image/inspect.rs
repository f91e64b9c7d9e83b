//! Reads an image's entry point from a container runtime. The Kubernetes API does not expose it.

use serde_json::Value;
use trialnet_model::error::InfraError;
use trialnet_model::{Provider, PullPolicy};

use super::load::{full_reference, inspect_on_host, minikube_crictl};
use super::stores::{self, LOAD_TIMEOUT, Store, ctr};
use crate::command::Invocation;
use crate::local_cluster::Programs;
use crate::provider::Cluster;

/// Returns the command line that `image` runs by default, from the host's container engine or a node of a local
/// cluster, which pulls the image if necessary. `None` if the image has none, or is out of reach.
pub(crate) async fn read_entry_point(cluster: &Cluster, image: &str, pull: PullPolicy) -> Option<Vec<String>> {
    if let Some(inspected) = inspect_on_host(Programs::installed().engine, image).await {
        return entry_point(&inspected["Config"]);
    }
    let (program, shell, host) = Box::pin(find_node(cluster)).await?;
    let mut config = Box::pin(read_config(cluster, &host, image)).await;
    if config.is_none() && pull != PullPolicy::Never {
        let args: Vec<_> = shell
            .iter()
            .map(String::as_str)
            .chain(["crictl", "pull", image])
            .collect();
        // The kubelet has further credentials, and reports its own failure.
        Invocation::new(program, &args, LOAD_TIMEOUT).output().await.ok()?;
        config = Box::pin(read_config(cluster, &host, image)).await;
    }
    entry_point(&config?["config"])
}

/// Returns a program, the arguments with which that runs a command as root on one cluster node, and that node's name.
async fn find_node(cluster: &Cluster) -> Option<(&'static str, Vec<String>, String)> {
    if cluster.provider == Provider::Minikube {
        let shell = ["ssh", "-p", &cluster.name, "--", "sudo"].map(str::to_owned);
        return Some(("minikube", shell.into(), cluster.name.clone()));
    }
    let stores = stores::find(Programs::installed(), cluster.provider, &cluster.name).await;
    match stores.ok()?.into_iter().next()? {
        Store::Container { engine, node } => Some((engine, vec!["exec".to_owned(), node.clone()], node)),
        Store::Client { .. } => None,
    }
}

/// Adds the entry point of `image` to an `error` about a missing binary, by asking the container runtime on the cluster
/// node `host`. Returns `error` unchanged if that fails, as it does if trialnet cannot reach that runtime.
pub async fn add_entry_point(cluster: &Cluster, host: &str, image: &str, error: InfraError) -> InfraError {
    let config = Box::pin(read_config(cluster, host, image)).await;
    let Some(command) = config.and_then(|config| entry_point(&config["config"])) else {
        return error;
    };
    let message = format!("the entry point of {image} is `{}`, and {error}", command.join(" "));
    let mut extended = InfraError::new(error.code(), message);
    if let Some(node) = error.node() {
        extended = extended.on_node(node);
    }
    extended
}

/// Reads the OCI configuration of an image on the cluster node `host`.
async fn read_config(cluster: &Cluster, host: &str, image: &str) -> Option<Value> {
    match cluster.provider {
        Provider::Kind | Provider::K3d => read_from_containerd(Programs::installed().engine, host, image).await,
        Provider::DockerDesktop => read_from_containerd(Programs::installed().docker, host, image).await,
        Provider::Minikube => {
            let printed = minikube_crictl(&cluster.name, host, &["inspecti", "--output=json", image]).await;
            let mut inspected: Value = serde_json::from_str(&printed.ok()??).ok()?;
            inspected.pointer_mut("/info/imageSpec").map(Value::take)
        }
        Provider::RancherDesktop | Provider::Existing => None,
    }
}

/// Reads an image's OCI configuration from containerd in the container `host`, by following its index and manifest.
async fn read_from_containerd(engine: &str, host: &str, image: &str) -> Option<Value> {
    let listed = ctr(engine, host, &["images", "ls"]).await.ok()?;
    let names = [image.to_owned(), full_reference(image)];
    // The columns are name, media type and digest.
    let digest = listed.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        let name = columns.next()?;
        if names.iter().any(|known| known == name) {
            columns.nth(1)
        } else {
            None
        }
    })?;
    let mut pending = vec![digest.to_owned()];
    while let Some(digest) = pending.pop() {
        let Ok(printed) = ctr(engine, host, &["content", "get", &digest]).await else {
            continue;
        };
        let blob: Value = serde_json::from_str(&printed).ok()?;
        if blob["rootfs"].is_object() {
            return Some(blob);
        }
        let manifests = blob["manifests"].as_array().into_iter().flatten().rev();
        let children = manifests.chain([&blob["config"]]);
        pending.extend(children.filter_map(|child| child["digest"].as_str().map(str::to_owned)));
    }
    None
}

/// Returns the `ENTRYPOINT` and then the `CMD` of an image's `config`; `None` if it has neither.
fn entry_point(config: &Value) -> Option<Vec<String>> {
    let lists = ["Entrypoint", "Cmd"]
        .into_iter()
        .filter_map(|key| config[key].as_array());
    let words: Vec<_> = lists.flatten().filter_map(Value::as_str).map(str::to_owned).collect();
    (!words.is_empty()).then_some(words)
}
