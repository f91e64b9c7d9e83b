//! Reads an image's entry point from a cluster node's container runtime. The Kubernetes API does not expose it.

use serde_json::Value;
use trialnet_model::Provider;
use trialnet_model::error::InfraError;

use super::load::minikube_crictl;
use super::stores::ctr;
use crate::local_cluster::Programs;
use crate::provider::Cluster;

/// Adds the entry point of `image` to an `error` about a missing binary, by asking the container runtime on the cluster
/// node `host`. Returns `error` unchanged if that fails, as it does if trialnet cannot reach that runtime.
pub async fn add_entry_point(cluster: &Cluster, host: &str, image: &str, error: InfraError) -> InfraError {
    let config = Box::pin(read_config(cluster, host, image)).await;
    let Some(command) = config.as_ref().and_then(entry_point) else {
        return error;
    };
    let message = format!("the entry point of {image} is `{command}`, and {error}");
    let extended = InfraError::new(error.code(), message);
    error.node().into_iter().fold(extended, InfraError::on_node)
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
    let names = ["", "docker.io/", "docker.io/library/"].map(|registry| format!("{registry}{image}"));
    // The columns are name, media type and digest.
    let digest = listed.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        let name = columns.next()?;
        columns.nth(1).filter(|_| names.iter().any(|known| known == name))
    })?;
    let mut pending = vec![digest.to_owned()];
    while let Some(digest) = pending.pop() {
        let Ok(printed) = ctr(engine, host, &["content", "get", &digest]).await else {
            continue;
        };
        let blob: Value = serde_json::from_str(&printed).ok()?;
        if entry_point(&blob).is_some() {
            return Some(blob);
        }
        let manifests = blob["manifests"].as_array().into_iter().flatten().rev();
        let children = manifests.chain([&blob["config"]]);
        pending.extend(children.filter_map(|child| child["digest"].as_str().map(str::to_owned)));
    }
    None
}

/// Returns the image's `ENTRYPOINT`, or else its `CMD`.
fn entry_point(image: &Value) -> Option<String> {
    ["Entrypoint", "Cmd"].into_iter().find_map(|key| {
        let args = image["config"][key].as_array()?;
        let args: Vec<&str> = args.iter().filter_map(Value::as_str).collect();
        (!args.is_empty()).then(|| args.join(" "))
    })
}
