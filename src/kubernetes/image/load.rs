//! Loads missing images into the cluster nodes.

use std::fs::File;
use std::time::Duration;

use backon::Retryable as _;
use futures::future::try_join_all;
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_model::{Ms, Provider, env};

use super::BuiltImage;
use crate::command::{CommandError, Invocation};
use crate::local_cluster::KIND_LABEL;
use crate::provider::Cluster;

/// Timeout for a docker or minikube query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for loading one image into one cluster node. On a busy host, unpacking 100 MB takes several seconds.
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// How many times an image import is tried, since containerd rejects concurrent imports of the same image.
const IMPORT_ATTEMPTS: usize = 3;

/// Loads each image into the cluster nodes that lack it. Safe to cancel, and to call from several processes at once.
///
/// # Errors
/// `infra/image-load`, with the output of the failed command; also if the cluster can only pull images from a registry.
pub async fn load(cluster: &Cluster, images: &[BuiltImage]) -> Result<(), InfraError> {
    let loaded = match cluster.provider {
        _ if images.is_empty() => Ok(()),
        Provider::Kind => load_into_kind(&env::kind_provider(), &cluster.name, images).await,
        Provider::Minikube => load_into_minikube(&cluster.name, images).await,
        Provider::Existing => Err("only kind and minikube can load images; set `image` to one in a registry".into()),
    };
    let message = format!("cannot load {} into the {cluster}", list_tags(images));
    loaded.context(InfraCode::ImageLoad, message)
}

/// Copies the image `name` into a kind cluster, if the host's Docker daemon has it. Otherwise the cluster pulls it.
///
/// # Errors
/// `infra/image-load`, with the output of the failed command.
pub async fn copy_from_docker(cluster: &Cluster, name: &str) -> Result<(), InfraError> {
    // An archive does not keep a reference by digest.
    if cluster.provider != Provider::Kind || name.contains('@') {
        return Ok(());
    }
    let copied = copy_into_kind(&env::kind_provider(), &cluster.name, name).await;
    copied.context(InfraCode::ImageLoad, format!("cannot load {name} into the {cluster}"))
}

async fn copy_into_kind(docker: &str, cluster: &str, name: &str) -> Result<(), BoxError> {
    let Ok(id) = query(docker, &["image", "inspect", "--format", "{{.Id}}", name]).await else {
        return Ok(());
    };
    let _lock = lock(cluster).await?;
    // containerd does not list Docker's image IDs, so a file on each cluster node records the one that was copied.
    let marker = format!("/run/trialnet-image-{}", name.replace('/', "%"));
    let import = r#"ctr -n k8s.io images import --digests - && echo "$0" > "$1""#;
    for node in kind_nodes(docker, cluster).await? {
        let copied = query(docker, &["exec", &node, "cat", &marker])
            .await
            .unwrap_or_default();
        if copied.trim() == id.trim() && ctr(docker, &node, &["images", "ls", "-q"]).await?.contains(name) {
            continue;
        }
        let pipeline = r#""$0" save "$1" | "$0" exec -i "$2" sh -c "$3" "$4" "$5""#;
        let args = ["-c", pipeline, docker, name, &node, import, id.trim(), &marker];
        Invocation::new("sh", &args, LOAD_TIMEOUT).output().await?;
    }
    Ok(())
}

/// Checks that images can be loaded into the cluster, without loading any. Returns a description of the method.
///
/// # Errors
/// See [`load`].
pub async fn check_loading(cluster: &Cluster) -> Result<String, InfraError> {
    let route = match cluster.provider {
        Provider::Kind => {
            let docker = env::kind_provider();
            let nodes = kind_nodes(&docker, &cluster.name).await;
            nodes.map(|nodes| format!("{docker} into {}", nodes.join(", ")))
        }
        Provider::Minikube => {
            let listed = query("minikube", &["image", "ls", "-p", &cluster.name]).await;
            listed.map(|_| "minikube".to_owned()).map_err(Into::into)
        }
        Provider::Existing => {
            let needs = "each chain version must set `image`, and [backend.kubernetes] must set `agent_image`";
            return Ok(format!("pulled by the cluster: {needs}"));
        }
    };
    let route = route.context(InfraCode::ImageLoad, format!("cannot load images into the {cluster}"))?;
    Ok(format!("built from local binaries and loaded through {route}"))
}

async fn query(binary: &str, args: &[&str]) -> Result<String, CommandError> {
    Invocation::new(binary, args, QUERY_TIMEOUT).output().await
}

fn list_tags<'a>(images: impl IntoIterator<Item = &'a BuiltImage>) -> String {
    let tags: Vec<_> = images.into_iter().map(|image| image.tag.as_str()).collect();
    tags.join(", ")
}

/// Returns the `images` that are absent from at least one of `lists`, the image listings of the cluster nodes.
fn missing_from<'a>(lists: &[String], images: &'a [BuiltImage]) -> Vec<&'a BuiltImage> {
    // A tag ends with a digest of fixed length, so none is part of another.
    let is_missing = |image: &&BuiltImage| lists.iter().any(|list| !list.contains(&image.tag));
    images.iter().filter(is_missing).collect()
}

async fn load_into_kind(docker: &str, cluster: &str, images: &[BuiltImage]) -> Result<(), BoxError> {
    let nodes = kind_nodes(docker, cluster).await?;
    let list = |node| ctr(docker, node, &["images", "ls", "-q"]);
    let lists = try_join_all(nodes.iter().map(String::as_str).map(list)).await?;
    if missing_from(&lists, images).is_empty() {
        return Ok(());
    }
    // One trialnet process on this host loads the images; the others then find them present.
    let _lock = lock(cluster).await?;
    let loads = nodes.iter().map(|node| load_into_kind_node(docker, node, images));
    try_join_all(loads.collect::<Vec<_>>()).await?;
    Ok(())
}

async fn load_into_kind_node(docker: &str, node: &str, images: &[BuiltImage]) -> Result<(), CommandError> {
    let exec = ["exec", "-i", node, "ctr", "-n", "k8s.io"];
    let args = [&exec[..], &["images", "import", "--all-platforms", "--digests", "-"]].concat();
    let present = ctr(docker, node, &["images", "ls", "-q"]).await?;
    for image in missing_from(&[present], images) {
        let import = || {
            let image = image.clone();
            let import = Invocation::new(docker, &args, LOAD_TIMEOUT).with_stdin(move |out| image.write(out));
            import.output()
        };
        import.retry([Duration::ZERO; IMPORT_ATTEMPTS - 1].into_iter()).await?;
    }
    Ok(())
}

/// Runs containerd's client on a node of a kind cluster and returns its output.
pub(super) async fn ctr(docker: &str, node: &str, args: &[&str]) -> Result<String, CommandError> {
    query(docker, &[&["exec", node, "ctr", "-n", "k8s.io"], args].concat()).await
}

/// Returns the containers of a kind cluster that run pods, selected by the label that kind itself uses.
async fn kind_nodes(docker: &str, cluster: &str) -> Result<Vec<String>, BoxError> {
    let filter = format!("label={KIND_LABEL}={cluster}");
    let format = "{{.Names}} {{.Label \"io.x-k8s.kind.role\"}}";
    let listed = query(docker, &["ps", "--filter", &filter, "--format", format]).await?;
    let nodes: Vec<String> = listed
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(_, role)| *role != "external-load-balancer")
        .map(|(name, _)| name.to_owned())
        .collect();
    if nodes.is_empty() {
        let help = format!("check the cluster's name, and that it is not on another {docker} host");
        return Err(format!("`{docker} ps --filter {filter}` shows no cluster node; {help}").into());
    }
    Ok(nodes)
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
    let list = |node| minikube_crictl(profile, node, &["images", "--output=json"]);
    let lists: Vec<_> = nodes.map(list).collect();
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
        let (image, file) = (image.clone(), fs_err::File::create(&path)?);
        tokio::task::spawn_blocking(move || image.write(file)).await??;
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
    let locking = tokio::task::spawn_blocking(move || file.lock().map(|()| file));
    let timed_out = |_| {
        format!(
            "another trialnet process has held the lock {} for {}",
            path.display(),
            Ms::from(LOAD_TIMEOUT)
        )
    };
    Ok(tokio::time::timeout(LOAD_TIMEOUT, locking)
        .await
        .map_err(timed_out)???)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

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
    async fn an_image_of_the_docker_daemon_is_copied_when_it_has_changed() {
        let _frozen = freeze_clock();
        let dir = tempfile::tempdir().unwrap();
        let script = r#"case "$*" in
            "ps "*) echo "a control-plane";;
            "image inspect "*) cat "$dir/id";;
            "exec a cat "*) cat "$dir/marker";;
            *"images ls -q") echo docker.io/library/mine:dev;;
            "exec -i "*) cat; echo "$7" > "$dir/marker";;
        esac"#;
        let docker = fake_binary(dir.path(), script);
        for (id, saves) in [(None, 0), (Some("1"), 1), (Some("1"), 1), (Some("2"), 2)] {
            if let Some(id) = id {
                fs::write(dir.path().join("id"), id).unwrap();
            }
            copy_into_kind(&docker, "trialnet-tests", "mine:dev").await.unwrap();
            assert_eq!(
                calls(dir.path()).iter().filter(|call| call.starts_with("save")).count(),
                saves
            );
        }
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
        assert!(error.to_string().contains("no space left on device"), "{error}");
        let imports = calls(dir.path())
            .into_iter()
            .filter(|call| call.contains("import"))
            .count();
        assert_eq!(imports, 3);
    }
}
