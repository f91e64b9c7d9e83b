//! The image stores from which the kubelets of a local cluster take their images, and the commands that reach them.

use std::time::Duration;

use serde_json::Value;
use trialnet_model::Provider;
use trialnet_model::error::BoxError;
use trialnet_tasks::try_join_all;

use crate::command::{CommandError, Invocation};
use crate::container_engine;
use crate::local_cluster::{DOCKER_DESKTOP_CONTROL_PLANE, MARKINGS, Programs};

/// Timeout for a query to a container engine, minikube or Rancher Desktop.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for loading one image into one cluster node. On a busy host, unpacking 100 MB takes several seconds.
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// Runs containerd's client in the namespace of the kubelet.
const CTR: [&str; 3] = ["ctr", "-n", "k8s.io"];

/// The images of one cluster node.
#[derive(Clone, Debug)]
pub(super) enum Store<'a> {
    /// containerd in the container `node` of the host's `engine`.
    Container { engine: &'a str, node: String },
    /// A store with docker's `images` and `load` commands. `args` precede them.
    Client {
        program: &'a str,
        args: &'static [&'static str],
    },
}

impl Store<'_> {
    /// Returns the names of the images, one on each line.
    pub(super) async fn list(&self) -> Result<String, CommandError> {
        match self {
            Self::Container { engine, node } => ctr(engine, node, &["images", "ls", "-q"]).await,
            Self::Client { program, args } => {
                query(
                    program,
                    &[args, &["images", "--format", "{{.Repository}}:{{.Tag}}"][..]].concat(),
                )
                .await
            }
        }
    }

    /// Returns the flag that makes `ctr` unpack an image for the kubelet's snapshotter, which `ctr` does not know.
    /// `None` if the store needs none, or does not tell it.
    pub(super) async fn snapshotter_flag(&self) -> Option<String> {
        let Self::Container { engine, node } = self else {
            return None;
        };
        let file_systems = query(engine, &["exec", node, "crictl", "imagefsinfo"]).await.ok()?;
        Some(format!("--snapshotter={}", find_snapshotter(&file_systems)?))
    }

    /// Returns the command that imports an image archive from its standard input, with the [`Self::snapshotter_flag`].
    pub(super) fn import(&self, snapshotter: Option<&str>) -> Invocation {
        match self {
            Self::Container { engine, node } => {
                let import = ["images", "import", "--all-platforms", "--digests"];
                let args = [&["exec", "-i", node][..], &CTR, &import, snapshotter.as_slice(), &["-"]];
                Invocation::new(engine, &args.concat(), LOAD_TIMEOUT)
            }
            Self::Client { program, args } => Invocation::new(program, &[args, &["load"][..]].concat(), LOAD_TIMEOUT),
        }
    }
}

impl std::fmt::Display for Store<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Container { node, .. } => f.write_str(node),
            Self::Client { program, args } => write!(f, "`{} load`", [&[*program][..], args].concat().join(" ")),
        }
    }
}

/// Returns the stores of the cluster `name`. There are none for minikube, which loads images itself, and for a cluster
/// that is not local.
pub(super) async fn find<'a>(
    programs: Programs<'a>,
    provider: Provider,
    name: &str,
) -> Result<Vec<Store<'a>>, BoxError> {
    match provider {
        Provider::Kind | Provider::K3d => find_containers(programs.engine, provider, name).await,
        Provider::DockerDesktop => Ok(find_in_docker_desktop(programs.docker).await),
        Provider::RancherDesktop => Ok(vec![find_in_rancher_desktop(programs.rdctl).await?]),
        Provider::Minikube | Provider::Existing => Ok(Vec::new()),
    }
}

/// Returns the containers of a cluster that run pods, selected by the labels that its tool itself uses.
async fn find_containers<'a>(engine: &'a str, provider: Provider, cluster: &str) -> Result<Vec<Store<'a>>, BoxError> {
    let marking = MARKINGS.into_iter().find(|marking| marking.provider == provider);
    let marking = marking.ok_or("its cluster nodes are not containers")?;
    let filter = format!("label={}={cluster}", marking.cluster_label);
    let names = container_engine::list(engine, &["--filter", &filter]).await?;
    let inspections: Vec<_> = names
        .iter()
        .map(|name| container_engine::inspect(engine, name))
        .collect();
    let containers = try_join_all(inspections).await?;
    let mut stores = Vec::new();
    for (node, container) in names.into_iter().zip(containers) {
        if marking.runs_pods(&container) {
            stores.push(Store::Container { engine, node });
        }
    }
    if stores.is_empty() {
        let help = format!("check the cluster's name, and that it is not on another {engine} host");
        return Err(format!("`{engine} ps --filter {filter}` shows no cluster node; {help}").into());
    }
    Ok(stores)
}

/// In kind mode, the hidden containers are found by the names that kind gives them. In kubeadm mode, there are none,
/// and the kubelet uses the images of the Docker daemon.
async fn find_in_docker_desktop(docker: &str) -> Vec<Store<'_>> {
    let mut stores = Vec::new();
    loop {
        let node = match stores.len() {
            0 => DOCKER_DESKTOP_CONTROL_PLANE.to_owned(),
            1 => "desktop-worker".to_owned(),
            number => format!("desktop-worker{number}"),
        };
        if container_engine::inspect(docker, &node).await.is_err() {
            break;
        }
        stores.push(Store::Container { engine: docker, node });
    }
    if stores.is_empty() {
        stores.push(Store::Client {
            program: docker,
            args: &[],
        });
    }
    stores
}

/// Uses the clients in the VM, because those on the host may be connected to another engine.
async fn find_in_rancher_desktop(rdctl: &str) -> Result<Store<'_>, BoxError> {
    let settings: Value = serde_json::from_str(&query(rdctl, &["list-settings"]).await?)?;
    let args: &[&str] = match settings["containerEngine"]["name"].as_str() {
        Some("moby") => &["shell", "sudo", "docker"],
        Some("containerd") => &["shell", "sudo", "nerdctl", "--namespace", "k8s.io"],
        _ => return Err("`rdctl list-settings` names neither moby nor containerd as the container engine".into()),
    };
    Ok(Store::Client { program: rdctl, args })
}

/// Returns the snapshotter that the output of `crictl imagefsinfo` names in its mount point.
fn find_snapshotter(file_systems: &str) -> Option<&str> {
    let (_, rest) = file_systems.split_once("/io.containerd.snapshotter.v1.")?;
    rest.split(['"', '/']).next()
}

/// Runs a short command, and returns its output.
pub(super) async fn query(binary: &str, args: &[&str]) -> Result<String, CommandError> {
    Invocation::new(binary, args, QUERY_TIMEOUT).output().await
}

/// Runs containerd's client in the container of a cluster node, and returns its output.
pub(super) async fn ctr(engine: &str, node: &str, args: &[&str]) -> Result<String, CommandError> {
    query(engine, &[&["exec", node][..], &CTR, args].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_point_names_the_snapshotter() {
        let output =
            r#"{ "fsId": { "mountpoint": "/var/lib/containerd/io.containerd.snapshotter.v1.fuse-overlayfs" } }"#;
        assert_eq!(find_snapshotter(output), Some("fuse-overlayfs"));
        assert_eq!(
            find_snapshotter(r#"{ "mountpoint": "/var/lib/containers/storage" }"#),
            None
        );
    }
}
