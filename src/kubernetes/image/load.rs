//! Loads missing images into the cluster nodes.

use std::fs::File;
use std::time::Duration;

use backon::Retryable as _;
use itertools::Itertools as _;
use serde_json::Value;
use trialnet_model::Provider;
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_tasks as tasks;
use trialnet_tasks::try_join_all;

use super::BuiltImage;
use super::stores::{self, LOAD_TIMEOUT, Store, ctr, query};
use crate::command::{CommandError, Invocation};
use crate::limit::Limit;
use crate::local_cluster::Programs;
use crate::provider::Cluster;

/// How many times an image import is tried, since containerd rejects concurrent imports of the same image.
const IMPORT_ATTEMPTS: usize = 3;

/// Loads each image into the cluster nodes that lack it. Safe to cancel, and to call from several processes at once.
///
/// # Errors
/// `infra/image-load`, with the output of the failed command; also if the cluster can only pull images from a registry.
pub async fn load(cluster: &Cluster, images: &[BuiltImage]) -> Result<(), InfraError> {
    if images.is_empty() {
        return Ok(());
    }
    let loaded = match cluster.provider {
        Provider::Existing => Err("only a local cluster can load images; set `image` to one in a registry".into()),
        Provider::Minikube => load_into_minikube(&cluster.name, images).await,
        provider => Box::pin(load_into_stores(Programs::installed(), provider, &cluster.name, images)).await,
    };
    let message = format!("cannot load {} into the {cluster}", list_tags(images));
    loaded.context(InfraCode::ImageLoad, message)
}

/// Copies the image `name` from the host's container engine, if that has it, into the cluster nodes. Otherwise the
/// cluster shares the engine's images, or pulls the image.
///
/// # Errors
/// `infra/image-load`, with the output of the failed command.
pub async fn copy_from_host(cluster: &Cluster, name: &str) -> Result<(), InfraError> {
    // An archive does not keep a reference by digest.
    if name.contains('@') {
        return Ok(());
    }
    let programs = Programs::installed();
    let copied = Box::pin(copy_into_stores(programs, cluster.provider, &cluster.name, name)).await;
    copied.context(InfraCode::ImageLoad, format!("cannot load {name} into the {cluster}"))
}

async fn copy_into_stores(
    programs: Programs<'_>,
    provider: Provider,
    cluster: &str,
    name: &str,
) -> Result<(), BoxError> {
    let engine = match provider {
        Provider::Kind | Provider::K3d => programs.engine,
        Provider::DockerDesktop => programs.docker,
        Provider::Minikube => return Box::pin(copy_into_minikube(programs.engine, cluster, name)).await,
        Provider::RancherDesktop | Provider::Existing => return Ok(()),
    };
    let Some(inspected) = inspect_on_host(engine, name).await else {
        return Ok(());
    };
    let id = inspected["Id"].as_str().unwrap_or_default();
    let reference = full_reference(name);
    let _lock = lock(cluster).await?;
    // containerd does not list the engine's image IDs, so a file on each cluster node records the one that was copied.
    let marker = format!("/run/trialnet-image-{}", name.replace('/', "%"));
    for store in stores::find(programs, provider, cluster).await? {
        let Store::Container { node, .. } = &store else {
            continue;
        };
        let copied = query(engine, &["exec", node, "cat", &marker]).await;
        if copied.is_ok_and(|copied| copied.trim() == id) && store.list().await?.lines().contains(&reference.as_str()) {
            continue;
        }
        let pipeline = r#""$0" save "$1" | "$0" exec -i "$2" ctr -n k8s.io images import --digests ${3:+"$3"} -"#;
        let snapshotter = store.snapshotter_flag().await.unwrap_or_default();
        let import = Invocation::new("sh", &["-c", pipeline, engine, name, node, &snapshotter], LOAD_TIMEOUT);
        import.output().await?;
        // podman gives a short name the registry `localhost`, but the kubelet looks for it under `docker.io`.
        let in_podman = full_reference(&format!("localhost/{name}"));
        let tags = inspected["RepoTags"].as_array();
        if tags.is_some_and(|tags| tags.iter().any(|tag| *tag == in_podman)) {
            ctr(engine, node, &["images", "tag", "--force", &in_podman, &reference]).await?;
        }
        query(engine, &["exec", node, "sh", "-c", r#"echo "$0" > "$1""#, id, &marker]).await?;
    }
    Ok(())
}

/// Returns the host's `engine`'s description of the image `name`; `None` if it lacks the image.
pub(super) async fn inspect_on_host(engine: &str, name: &str) -> Option<Value> {
    let printed = query(engine, &["image", "inspect", name]).await.ok()?;
    serde_json::from_str::<Vec<Value>>(&printed).ok()?.into_iter().next()
}

async fn copy_into_minikube(engine: &str, profile: &str, name: &str) -> Result<(), BoxError> {
    let Some(on_host) = inspect_on_host(engine, name).await else {
        return Ok(());
    };
    let _lock = lock(profile).await?;
    // The two stores may identify an image by different digests.
    let in_cluster = minikube_crictl(profile, profile, &["inspecti", "--output=json", name]).await;
    let in_cluster: Value = serde_json::from_str(&in_cluster.ok().flatten().unwrap_or_default()).unwrap_or_default();
    let spec = &in_cluster["info"]["imageSpec"];
    let has_same_config = ["Env", "Entrypoint", "Cmd"]
        .into_iter()
        .all(|key| spec["config"][key] == on_host["Config"][key]);
    if has_same_config && spec["rootfs"]["diff_ids"] == on_host["RootFS"]["Layers"] {
        return Ok(());
    }
    // Given a name, minikube may load an older image from its cache.
    let dir = tempfile::Builder::new().prefix("trialnet-image-").tempdir()?;
    let archive = dir.path().join("image.tar").display().to_string();
    Invocation::new(engine, &["save", "-o", &archive, name], LOAD_TIMEOUT)
        .output()
        .await?;
    Invocation::new("minikube", &["image", "load", &archive, "-p", profile], LOAD_TIMEOUT)
        .output()
        .await?;
    Ok(())
}

/// Returns the name under which containerd keeps the image `name`: with a registry and a tag.
pub(super) fn full_reference(name: &str) -> String {
    let registry = match name.split_once('/') {
        None => "docker.io/library/",
        Some(("docker.io", path)) if !path.contains('/') => return full_reference(path),
        Some((host, _)) if host == "localhost" || host.contains(['.', ':']) => "",
        Some(_) => "docker.io/",
    };
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    format!("{registry}{name}{}", if has_tag { "" } else { ":latest" })
}

/// Checks that images can be loaded into the cluster, without loading any. Returns a description of the method.
///
/// # Errors
/// See [`load`].
pub async fn check_loading(cluster: &Cluster) -> Result<String, InfraError> {
    let route = match cluster.provider {
        Provider::Existing => {
            let needs = "each chain version must set `image`, and [backend.kubernetes] must set `agent_image`";
            return Ok(format!("pulled by the cluster: {needs}"));
        }
        Provider::Minikube => {
            let listed = query("minikube", &["image", "ls", "-p", &cluster.name]).await;
            listed.map(|_| "minikube".to_owned()).map_err(Into::into)
        }
        provider => {
            let found = stores::find(Programs::installed(), provider, &cluster.name).await;
            found.map(|stores| match stores.first() {
                Some(Store::Container { engine, .. }) => format!("{engine} into {}", stores.iter().join(", ")),
                _ => stores.iter().join(", "),
            })
        }
    };
    let route = route.context(InfraCode::ImageLoad, format!("cannot load images into the {cluster}"))?;
    Ok(format!("built from local binaries and loaded through {route}"))
}

fn list_tags<'a>(images: impl IntoIterator<Item = &'a BuiltImage>) -> String {
    let tags: Vec<_> = images.into_iter().map(|image| image.tag.as_str()).collect();
    tags.join(", ")
}

/// Returns the `images` that are absent from at least one of `lists`, the image listings of the cluster nodes.
fn missing_from<'a>(lists: &[String], images: &'a [BuiltImage]) -> Vec<&'a BuiltImage> {
    // A tag ends with a digest of fixed length, so none is part of another.
    images
        .iter()
        .filter(|image| lists.iter().any(|list| !list.contains(&image.tag)))
        .collect()
}

async fn load_into_stores(
    programs: Programs<'_>,
    provider: Provider,
    cluster: &str,
    images: &[BuiltImage],
) -> Result<(), BoxError> {
    let stores = stores::find(programs, provider, cluster).await?;
    let lists = try_join_all(stores.iter().map(Store::list).collect::<Vec<_>>()).await?;
    if missing_from(&lists, images).is_empty() {
        return Ok(());
    }
    // One trialnet process on this host loads the images; the others then find them present.
    let _lock = lock(cluster).await?;
    let loads: Vec<_> = stores.iter().map(|store| load_into_store(store, images)).collect();
    try_join_all(loads).await?;
    Ok(())
}

async fn load_into_store(store: &Store<'_>, images: &[BuiltImage]) -> Result<(), CommandError> {
    let (list, snapshotter) = tokio::join!(store.list(), store.snapshotter_flag());
    for image in missing_from(&[list?], images) {
        let import = || {
            let image = image.clone();
            store
                .import(snapshotter.as_deref())
                .with_stdin(move |out| image.write(out))
                .output()
        };
        import.retry([Duration::ZERO; IMPORT_ATTEMPTS - 1].into_iter()).await?;
    }
    Ok(())
}

/// Runs `crictl`, which works with each of minikube's container runtimes, on a node and returns its output. Returns
/// `None` if the node is stopped.
pub(super) async fn minikube_crictl(profile: &str, node: &str, args: &[&str]) -> Result<Option<String>, CommandError> {
    let args = [&["ssh", "-p", profile, "--node", node, "--", "sudo", "crictl"], args].concat();
    match query("minikube", &args).await {
        // minikube has no exit code for this.
        Err(error) if error.stderr.contains("is not running") => Ok(None),
        output => output.map(Some),
    }
}

/// Returns the image listing of each running node of a minikube profile. Stopped nodes run no pods and are skipped.
async fn list_minikube_images(profile: &str) -> Result<Vec<String>, CommandError> {
    let nodes = query("minikube", &["node", "list", "-p", profile]).await?;
    let nodes = nodes.lines().filter_map(|line| line.split_whitespace().next());
    let lists: Vec<_> = nodes
        .map(|node| minikube_crictl(profile, node, &["images", "--output=json"]))
        .collect();
    if lists.len() > 1 {
        // `minikube image ls` prints the union of all nodes.
        Ok(try_join_all(lists).await?.into_iter().flatten().collect())
    } else {
        // The `none` driver, which has only one node, has no `minikube ssh`.
        Ok(vec![query("minikube", &["image", "ls", "-p", profile]).await?])
    }
}

async fn load_into_minikube(profile: &str, images: &[BuiltImage]) -> Result<(), BoxError> {
    if missing_from(&list_minikube_images(profile).await?, images).is_empty() {
        return Ok(());
    }
    let _lock = lock(profile).await?;
    let lists = list_minikube_images(profile).await?;
    for image in missing_from(&lists, images) {
        let dir = tempfile::Builder::new().prefix("trialnet-image-").tempdir()?;
        let path = dir.path().join("image.tar");
        let file = fs_err::File::create(&path)?;
        let image = image.clone();
        tasks::spawn_blocking(move || image.write(file)).await??;
        let args = ["image", "load", &path.to_string_lossy(), "-p", profile];
        Invocation::new("minikube", &args, LOAD_TIMEOUT).output().await?;
    }
    // minikube exits with success even if a node rejected the archive.
    let missing = list_tags(missing_from(&list_minikube_images(profile).await?, images));
    if !missing.is_empty() {
        return Err(format!("a cluster node still lacks {missing}; `minikube logs -p {profile}` may show why").into());
    }
    Ok(())
}

/// Acquires a lock file so that only one trialnet process of this user loads images into `cluster` at a time. The OS
/// releases the lock when its holder exits for any reason.
async fn lock(cluster: &str) -> Result<File, BoxError> {
    let path = crate::state_dir()?.join(format!("load-{cluster}.lock"));
    let mut options = fs_err::OpenOptions::new();
    let file = File::from(options.create(true).append(true).open(&path)?);
    let locking = tasks::spawn_blocking(move || file.lock().map(|()| file));
    let limit = Limit::of_command(LOAD_TIMEOUT);
    let Ok(locked) = tokio::time::timeout(limit.duration(), locking).await else {
        let path = path.display();
        return Err(format!("another trialnet process has held the lock {path} for {limit}").into());
    };
    Ok(locked??)
}

#[cfg(test)]
mod tests;
