//! Loads missing images into the cluster nodes.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use futures::future::try_join_all;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::{Provider, env};

use super::BuiltImage;
use crate::command::Invocation;
use crate::provider::Cluster;

/// The code of all errors in this module.
const CODE: &str = "infra/image-load";
/// The minikube binary.
const MINIKUBE: &str = "minikube";
/// Timeout for a docker or minikube query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for loading one image into one cluster node. On a busy host, unpacking 100 MB takes several seconds.
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// Loads the images that the cluster nodes lack, into all of them in parallel. Several trialnet processes may do this
/// concurrently. Dropping the future leaves no process and no partial image.
///
/// # Errors
/// `infra/image-load`, with the output of the failed command; also if the cluster can only pull images from a registry.
pub async fn load(cluster: &Cluster, images: &[BuiltImage]) -> Result<(), InfraError> {
    if images.is_empty() {
        return Ok(());
    }
    match cluster.provider {
        Provider::Kind => load_into_kind(&env::kind_provider(), &cluster.name, images).await,
        Provider::Minikube => load_into_minikube(&cluster.name, images).await,
        Provider::Existing => {
            let tags: Vec<_> = images.iter().map(|image| image.tag.as_str()).collect();
            Err(infra_error(
                CODE,
                format!(
                    "the cluster of context {} has the images {}",
                    cluster.context,
                    tags.join(", ")
                ),
                "they are built from binaries on this host, and can only be loaded into kind and minikube; set an \
                 `image` that the cluster can pull",
            ))
        }
    }
}

/// Checks that images can be loaded and describes how, without loading any.
///
/// # Errors
/// See [`load`].
pub async fn check_loading(cluster: &Cluster) -> Result<String, InfraError> {
    match cluster.provider {
        Provider::Kind => {
            let docker = env::kind_provider();
            let nodes = kind_nodes(&docker, &cluster.name).await?;
            Ok(format!(
                "built from local binaries and loaded through {docker} into {}",
                nodes.join(", ")
            ))
        }
        Provider::Minikube => {
            Invocation::new(CODE, MINIKUBE, &["image", "ls", "-p", &cluster.name], QUERY_TIMEOUT)
                .output()
                .await?;
            Ok("built from local binaries and loaded through minikube".to_owned())
        }
        Provider::Existing => Ok(
            "pulled by the cluster: each version must set `image`, and [backend.kubernetes] must set `agent_image`"
                .to_owned(),
        ),
    }
}

async fn load_into_kind(docker: &str, cluster: &str, images: &[BuiltImage]) -> Result<(), InfraError> {
    let nodes = kind_nodes(docker, cluster).await?;
    let missing = |node: String| async move {
        let present = ctr(docker, &node, &["images", "ls", "-q"]).await?;
        let present: BTreeSet<&str> = present.lines().map(str::trim).collect();
        let missing: Vec<BuiltImage> = images
            .iter()
            .filter(|image| !present.contains(image.tag.as_str()))
            .cloned()
            .collect();
        Ok::<_, InfraError>((node, missing))
    };
    let query = |nodes: Vec<String>| async { try_join_all(nodes.into_iter().map(&missing)).await };
    let absent = |found: &[(String, Vec<BuiltImage>)]| -> Vec<String> {
        let absent = found.iter().filter(|(_, images)| !images.is_empty());
        absent.map(|(node, _)| node.clone()).collect()
    };
    let nodes = absent(&query(nodes).await?);
    if nodes.is_empty() {
        return Ok(());
    }
    // One trialnet process on this host loads the images; the others then find them present.
    let _lock = lock(cluster).await?;
    let found = query(nodes).await?;
    try_join_all(found.into_iter().map(|(node, images)| async move {
        for image in images {
            import(docker, &node, &image).await?;
        }
        Ok(())
    }))
    .await?;
    Ok(())
}

/// Runs containerd's client on a node of a kind cluster and returns its output.
pub(super) async fn ctr(docker: &str, node: &str, args: &[&str]) -> Result<String, InfraError> {
    let args = [&["exec", node, "ctr", "-n", "k8s.io"], args].concat();
    Invocation::new(CODE, docker, &args, QUERY_TIMEOUT).output().await
}

/// Returns the containers of a kind cluster that run pods, selected by the label that kind itself uses.
async fn kind_nodes(docker: &str, cluster: &str) -> Result<Vec<String>, InfraError> {
    let filter = format!("label=io.x-k8s.kind.cluster={cluster}");
    let format = "{{.Names}} {{.Label \"io.x-k8s.kind.role\"}}";
    let args = ["ps", "--filter", &filter, "--format", format];
    let listed = Invocation::new(CODE, docker, &args, QUERY_TIMEOUT).output().await?;
    let nodes: Vec<String> = listed
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(_, role)| *role != "external-load-balancer")
        .map(|(name, _)| name.to_owned())
        .collect();
    if nodes.is_empty() {
        return Err(infra_error(
            CODE,
            format!("the nodes of the kind cluster {cluster} run in {docker} on this host"),
            format!(
                "`{docker} ps --filter {filter}` shows none; check the cluster's name, and that it is not on another \
                 {docker} host"
            ),
        ));
    }
    Ok(nodes)
}

async fn import(docker: &str, node: &str, image: &BuiltImage) -> Result<(), InfraError> {
    let args = [
        "exec",
        "-i",
        node,
        "ctr",
        "-n",
        "k8s.io",
        "images",
        "import",
        "--all-platforms",
        "--digests",
        "-",
    ];
    let mut last = None;
    // Another host or user may import the same image concurrently; containerd then rejects one import ("already
    // exists").
    for _ in 0..3 {
        let image = image.clone();
        let call = Invocation::new(CODE, docker, &args, LOAD_TIMEOUT);
        match call.output_with_stdin(move |out| image.write(out)).await {
            Ok(_) => return Ok(()),
            Err(error) => last = Some(error),
        }
    }
    Err(last.expect("at least one attempt was made"))
}

/// Runs `crictl`, which works with each of minikube's container runtimes, on a node and returns its output.
pub(super) async fn minikube_crictl(profile: &str, node: &str, args: &[&str]) -> Result<String, InfraError> {
    let args = [&["ssh", "-p", profile, "--node", node, "--", "sudo", "crictl"], args].concat();
    Invocation::new(CODE, MINIKUBE, &args, QUERY_TIMEOUT).output().await
}

/// Returns the images that at least one running node of the profile lacks.
async fn missing_in_minikube(profile: &str, images: &[BuiltImage]) -> Result<Vec<BuiltImage>, InfraError> {
    let call = |args: &[&str]| Invocation::new(CODE, MINIKUBE, args, QUERY_TIMEOUT).output();
    let nodes = call(&["node", "list", "-p", profile]).await?;
    let nodes: Vec<&str> = nodes
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    let lists = if nodes.len() > 1 {
        // `minikube image ls` prints the union of all nodes.
        let list = |node| async move {
            match minikube_crictl(profile, node, &["images", "--output=json"]).await {
                // A stopped node runs no pods, and `minikube image load` skips it too.
                Err(error) if error.observed.contains("is not running") => Ok(None),
                listed => listed.map(Some),
            }
        };
        try_join_all(nodes.into_iter().map(list)).await?
    } else {
        // The `none` driver, which has only one node, has no `minikube ssh`.
        vec![Some(call(&["image", "ls", "-p", profile]).await?)]
    };
    // A tag ends with a digest of fixed length, so none is part of another.
    let lacking = |image: &&BuiltImage| lists.iter().flatten().any(|list| !list.contains(&image.tag));
    Ok(images.iter().filter(lacking).cloned().collect())
}

async fn load_into_minikube(profile: &str, images: &[BuiltImage]) -> Result<(), InfraError> {
    if missing_in_minikube(profile, images).await?.is_empty() {
        return Ok(());
    }
    let _lock = lock(profile).await?;
    for image in missing_in_minikube(profile, images).await? {
        let io = |error: std::io::Error| {
            infra_error(
                CODE,
                format!("the archive of {} can be written", image.tag),
                error.to_string(),
            )
        };
        let dir = tempfile::Builder::new()
            .prefix("trialnet-image-")
            .tempdir()
            .map_err(io)?;
        let path = dir.path().join("image.tar");
        let write = {
            let (image, path) = (image.clone(), path.clone());
            move || image.write(File::create(path)?)
        };
        let written = tokio::task::spawn_blocking(write).await;
        written.map_err(|panic| io(std::io::Error::other(panic)))?.map_err(io)?;
        let path = path.to_string_lossy();
        let args = ["image", "load", &path, "-p", profile];
        Invocation::new(CODE, MINIKUBE, &args, LOAD_TIMEOUT).output().await?;
    }
    // minikube exits with success even if a node rejected the archive.
    let missing = missing_in_minikube(profile, images).await?;
    if missing.is_empty() {
        return Ok(());
    }
    let tags: Vec<_> = missing.iter().map(|image| image.tag.as_str()).collect();
    Err(infra_error(
        CODE,
        format!("minikube's profile {profile} has the images that were loaded"),
        format!(
            "a node still lacks {}; `minikube logs -p {profile}` may show why",
            tags.join(", ")
        ),
    ))
}

/// Waits until no other trialnet process of this user is loading into this cluster. The OS releases the lock when its
/// holder exits for any reason.
async fn lock(cluster: &str) -> Result<File, InfraError> {
    let path = crate::state_dir().map(|dir| dir.join(format!("load-{cluster}.lock")));
    let expected = format!("the lock for loading images into {cluster} can be acquired");
    let failed = |observed: String| infra_error(CODE, expected.clone(), observed);
    let path = path.map_err(|error| failed(error.to_string()))?;
    let take = {
        let path = path.clone();
        move || {
            let file = File::options().create(true).truncate(false).write(true).open(path)?;
            file.lock().map(|()| file)
        }
    };
    let taken = tokio::time::timeout(LOAD_TIMEOUT, tokio::task::spawn_blocking(take)).await;
    match taken {
        Err(_) => Err(failed(format!(
            "another trialnet has held {} for {}s",
            shown(&path),
            LOAD_TIMEOUT.as_secs()
        ))),
        Ok(taken) => taken
            .unwrap_or_else(|panic| Err(std::io::Error::other(panic)))
            .map_err(|error| failed(format!("{}: {error}", shown(&path)))),
    }
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use trialnet_testutil::freeze_clock;

    use super::*;

    /// Writes a fake binary that logs its arguments and then runs `script`, with `$dir` set.
    fn fake_binary(dir: &Path, script: &str) -> String {
        let path = dir.join("program");
        let text = format!(
            "#!/bin/sh\ndir={}\necho \"$*\" >> $dir/calls\n{script}\n",
            dir.display()
        );
        // A child writes the file. If this process did, a process that a parallel test forks could inherit the open
        // file, and executing it would fail with ETXTBSY.
        let written = std::process::Command::new("sh")
            .args(["-c", r#"printf %s "$1" > "$0" && chmod 755 "$0""#])
            .arg(&path)
            .arg(text)
            .status();
        assert!(written.unwrap().success());
        path.display().to_string()
    }

    fn calls(dir: &Path) -> Vec<String> {
        let calls = fs::read_to_string(dir.join("calls")).unwrap();
        calls.lines().map(str::to_owned).collect()
    }

    fn test_image() -> BuiltImage {
        crate::image::from_binary(Path::new("true")).unwrap()
    }

    /// A fake docker. The load balancer of a cluster with several control planes runs no pods.
    const DOCKER_SCRIPT: &str = r#"
case "$*" in
"ps "*) printf 'a-control-plane control-plane\na-worker worker\na-external-load-balancer external-load-balancer\n';;
"exec a-worker "*"images ls -q") cat "$dir/there" 2>/dev/null; exit 0;;
"exec a-control-plane "*"images ls -q") echo "$TAG"; cat "$dir/all";;
"exec -i a-worker "*import*) cat > "$dir/archive.tar"; tar -xOf "$dir/archive.tar" manifest.json > "$dir/manifest"; cp "$dir/all" "$dir/there";;
*) echo "unknown call" >&2; exit 2;;
esac"#;

    #[tokio::test(start_paused = true)]
    async fn kind_nodes_get_only_missing_images() {
        let _frozen = freeze_clock();
        let dir = tempfile::tempdir().unwrap();
        let docker = fake_binary(dir.path(), DOCKER_SCRIPT);
        let image = test_image();
        fs::write(
            dir.path().join("all"),
            format!("registry.k8s.io/pause:3.10\n{}\n", image.tag),
        )
        .unwrap();
        load_into_kind(&docker, "trialnet-tests", std::slice::from_ref(&image))
            .await
            .unwrap();
        let imports = |calls: Vec<String>| {
            calls
                .into_iter()
                .filter(|call| call.contains("import"))
                .collect::<Vec<_>>()
        };
        let expected = "exec -i a-worker ctr -n k8s.io images import --all-platforms --digests -";
        assert_eq!(imports(calls(dir.path())), [expected], "the other node has it");
        assert!(
            fs::read_to_string(dir.path().join("manifest"))
                .unwrap()
                .contains(&image.tag)
        );
        let mut bytes = Vec::new();
        image.write(&mut bytes).unwrap();
        assert!(
            fs::read(dir.path().join("archive.tar")).unwrap() == bytes,
            "the whole archive was transferred"
        );
        load_into_kind(&docker, "trialnet-tests", &[image]).await.unwrap();
        assert_eq!(imports(calls(dir.path())).len(), 1, "nothing is loaded twice");
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_import_conflict_is_retried() {
        let _frozen = freeze_clock();
        let dir = tempfile::tempdir().unwrap();
        let refuse =
            "if mkdir \"$dir/first\"; then cat > /dev/null; echo 'ctr: image: already exists' >&2; exit 1; fi; cat >";
        let script = DOCKER_SCRIPT.replace("import*) cat >", &format!("import*) {refuse}"));
        let docker = fake_binary(dir.path(), &script);
        fs::write(dir.path().join("all"), test_image().tag).unwrap();
        load_into_kind(&docker, "trialnet-tests", &[test_image()])
            .await
            .unwrap();
        let imports = calls(dir.path())
            .into_iter()
            .filter(|call| call.contains("import"))
            .count();
        assert_eq!(imports, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn failing_import_is_retried_and_reported() {
        let _frozen = freeze_clock();
        let dir = tempfile::tempdir().unwrap();
        let script = DOCKER_SCRIPT.replace(
            "cat > \"$dir/archive.tar\";",
            "echo 'no space left on device' >&2; exit 1;",
        );
        let docker = fake_binary(dir.path(), &script);
        fs::write(dir.path().join("all"), test_image().tag).unwrap();
        let error = load_into_kind(&docker, "trialnet-tests", &[test_image()])
            .await
            .unwrap_err();
        assert_eq!(error.code, "infra/image-load");
        assert!(error.observed.contains("no space left on device"), "{error}");
        let imports = calls(dir.path())
            .into_iter()
            .filter(|call| call.contains("import"))
            .count();
        assert_eq!(imports, 3);
    }
}
