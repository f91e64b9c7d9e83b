//! Images built from binaries and loaded into a real cluster, and `doctor` output.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::Client;
use kube::api::{Api, DeleteParams, LogParams, PostParams};
use serde_json::json;
use trialnet_kubernetes::access::{self, Activity};
use trialnet_kubernetes::image::BuiltImage;
use trialnet_kubernetes::provider::{Cluster, Flags};
use trialnet_kubernetes::{image, provider};
use trialnet_model::{Kubernetes, Provider};

use super::opt_in::{cluster, test_cluster, tool, trialnet};
use crate::support::{self, require_binary};
use crate::wait::wait_within;

/// A generous timeout for a busy host; the waits normally take a few seconds.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A namespace that is deleted on drop, even if the test fails.
struct TestNamespace {
    client: Client,
    name: String,
}

impl TestNamespace {
    async fn new(client: &Client, purpose: &str) -> Self {
        let name = format!("images-it-{purpose}-{:08x}", rand::random::<u32>());
        let namespace: Namespace = serde_json::from_value(json!({ "metadata": { "name": name, "labels": {
            "pod-security.kubernetes.io/enforce": "restricted",
        } } }))
        .unwrap();
        Api::all(client.clone())
            .create(&PostParams::default(), &namespace)
            .await
            .unwrap();
        Self {
            client: client.clone(),
            name,
        }
    }

    /// Runs a command in an image as user 1000. Returns its exit code and output.
    async fn run(&self, name: &str, built: &BuiltImage, command: &[String]) -> (i32, String) {
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &self.name);
        let pod: Pod = serde_json::from_value(json!({
            "metadata": { "name": name },
            "spec": {
                "restartPolicy": "Never",
                "terminationGracePeriodSeconds": 1,
                "automountServiceAccountToken": false,
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": 1000, "fsGroup": 1000,
                    "seccompProfile": { "type": "RuntimeDefault" },
                },
                "containers": [{
                    "name": "main", "image": built.tag, "imagePullPolicy": "Never", "command": command,
                    "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                }],
            },
        }))
        .unwrap();
        // The default service account is created shortly after the namespace.
        let created = wait_within(TIMEOUT, "the pod is accepted", || async {
            pods.create(&PostParams::default(), &pod)
                .await
                .map_err(|error| error.to_string())
        });
        created.await;
        let code = wait_within(TIMEOUT, "the pod has terminated", || async {
            let pod = pods.get(name).await.map_err(|error| error.to_string())?;
            let status = pod
                .status
                .and_then(|status| status.container_statuses)
                .unwrap_or_default();
            let ended = status.first().and_then(|one| one.state.as_ref()?.terminated.as_ref());
            ended.map(|ended| ended.exit_code).ok_or_else(|| format!("{status:?}"))
        })
        .await;
        (code, pods.logs(name, &LogParams::default()).await.unwrap())
    }
}

impl Drop for TestNamespace {
    fn drop(&mut self) {
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let name = self.name.clone();
        tokio::task::block_in_place(|| {
            tokio::runtime::Handle::current().block_on(async {
                namespaces.delete(&name, &DeleteParams::default()).await.ok();
            });
        });
    }
}

fn to_strings(args: &[&str]) -> Vec<String> {
    args.iter().map(|arg| (*arg).to_owned()).collect()
}

/// Compiles a test binary with random content, so that no cluster node has its image yet.
fn compile_unique_binary(dir: &Path, name: &str, args: &[&str]) -> PathBuf {
    let (code, out) = (dir.join("code.c"), dir.join(name));
    let source = format!(
        "#include <stdio.h>\n#include <unistd.h>\n#include <math.h>\nint main(int n, char **v) {{ volatile double x = \
         n; printf(\"%d {:08x} %g\\n\", (int)getuid(), pow(x, 3)); return 3; }}",
        rand::random::<u32>()
    );
    std::fs::write(&code, source).unwrap();
    let built = Command::new(require_binary("cc"))
        .arg(&code)
        .arg("-o")
        .arg(&out)
        .args(args)
        .arg("-lm")
        .output()
        .unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    out
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn images_built_from_binaries_run_in_pods() {
    let (client, cluster) = (cluster().await.client().clone(), test_cluster());
    let begin = Instant::now();
    let own = image::from_agent(Path::new(env!("CARGO_BIN_EXE_trialnet"))).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let linked = image::from_binary(&compile_unique_binary(dir.path(), "linked", &[]), None, "").unwrap();
    let single = image::from_binary(&compile_unique_binary(dir.path(), "single", &["-static"]), None, "").unwrap();
    let build_time = begin.elapsed();
    let all = [own.clone(), linked.clone(), single.clone()];
    image::load(&cluster, &all).await.unwrap();
    let loaded = begin.elapsed() - build_time;
    image::load(&cluster, &all).await.unwrap();
    let again = begin.elapsed() - build_time - loaded;
    println!("three images built in {build_time:?}, loaded in {loaded:?}, found already loaded in {again:?}");
    let ns = TestNamespace::new(&client, "run").await;
    let own_command = to_strings(&[&own.program, "--version"]);
    let (linked_command, single_command) = (
        to_strings(&[&linked.program, "a"]),
        to_strings(&[&single.program, "a", "b"]),
    );
    let (own, linked, single) = tokio::join!(
        ns.run("own", &own, &own_command),
        ns.run("linked", &linked, &linked_command),
        ns.run("single", &single, &single_command),
    );
    assert_eq!(own, (0, format!("trialnet {}\n", env!("CARGO_PKG_VERSION"))));
    assert!(
        linked.0 == 3 && linked.1.starts_with("1000 ") && linked.1.ends_with(" 8\n"),
        "{linked:?}"
    );
    assert!(
        single.0 == 3 && single.1.starts_with("1000 ") && single.1.ends_with(" 27\n"),
        "{single:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster and chain binaries"]
async fn a_chain_binary_from_the_host_runs_in_a_pod() {
    let (client, cluster) = (cluster().await.client().clone(), test_cluster());
    let built = image::from_binary(&require_binary("cometbft-0.38.17"), None, "").unwrap();
    image::load(&cluster, std::slice::from_ref(&built)).await.unwrap();
    let ns = TestNamespace::new(&client, "chain").await;
    let (code, stdout) = ns.run("chain", &built, &to_strings(&[&built.program, "version"])).await;
    assert!(code == 0 && stdout.starts_with("0.38.17"), "{code}: {stdout}");
}

/// Starts importing an image into a cluster node.
fn import(node: &str, built: &BuiltImage) -> std::process::Child {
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
    let piped = std::process::Stdio::piped;
    let mut child = tool("docker")
        .args(args)
        .stdin(piped())
        .stdout(piped())
        .stderr(piped())
        .spawn()
        .unwrap();
    let (built, stdin) = (built.clone(), child.stdin.take().unwrap());
    std::thread::spawn(move || built.write(stdin).ok());
    child
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn concurrent_loads_of_the_same_image_succeed() {
    let (client, cluster) = (cluster().await.client().clone(), test_cluster());
    let dir = tempfile::tempdir().unwrap();
    let built = image::from_binary(&compile_unique_binary(dir.path(), "twice", &["-static"]), None, "").unwrap();
    let images = [built.clone()];
    try_join_all((0..4).map(|_| image::load(&cluster, &images)))
        .await
        .unwrap();
    if cluster.provider == Provider::Kind {
        // Bypass the lock, as trialnet processes of different users would.
        let other = image::from_binary(&compile_unique_binary(dir.path(), "unlocked", &["-static"]), None, "").unwrap();
        let node = format!("{}-control-plane", cluster.name);
        let imports: Vec<_> = (0..4).map(|_| import(&node, &other)).collect();
        for import in imports {
            let output = import.wait_with_output().unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            // containerd may reject all but one import; `image::load` retries after this error.
            assert!(output.status.success() || stderr.contains("already exists"), "{stderr}");
        }
        image::load(&cluster, &[other]).await.unwrap();
    }
    let ns = TestNamespace::new(&client, "twice").await;
    assert_eq!(ns.run("twice", &built, &to_strings(&[&built.program])).await.0, 3);
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn image_load_errors_name_the_cause() {
    // Loading an image runs docker.
    test_cluster();
    let cluster = Cluster {
        provider: Provider::Kind,
        context: "kind-no-such".into(),
        name: "no-such-cluster".into(),
        server: String::new(),
        kubeconfig: None,
        created: false,
        node_image: None,
    };
    let built = image::from_agent(Path::new(env!("CARGO_BIN_EXE_trialnet"))).unwrap();
    let error = image::load(&cluster, std::slice::from_ref(&built)).await.unwrap_err();
    assert_eq!(error.code().as_str(), "infra/image-load");
    assert!(error.to_string().contains("no-such-cluster"), "{error}");
    let existing = Cluster {
        provider: Provider::Existing,
        ..cluster
    };
    let error = image::load(&existing, &[built]).await.unwrap_err();
    assert!(error.to_string().contains("`image`"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn trialnet_creates_and_deletes_its_own_cluster() {
    test_cluster();
    require_binary("kind");
    let flags = Flags {
        create: true,
        ..Flags::default()
    };
    let cluster = provider::choose(&Kubernetes::default(), &flags).unwrap();
    let kubeconfig = cluster.kubeconfig.clone().unwrap();
    let before = std::env::var_os("KUBECONFIG").map(std::fs::read);
    let used = async {
        cluster.create("it-created").await?;
        let client = cluster.client().await?;
        provider::server_version(&client, provider::API_SERVER_TIMEOUT).await?;
        access::require(
            &trialnet_kubernetes::api::Api::new(client.clone()),
            Activity::Run("trialnet-any"),
            &[].into(),
        )
        .await?;
        let created = provider::list_created().await;
        let (name, created) = created
            .iter()
            .find(|(name, _)| *name == cluster.name)
            .expect("the created cluster is listed");
        assert!(
            !provider::is_abandoned(name, *created, "app.kubernetes.io/managed-by=trialnet", |_| true).await,
            "a new cluster is not abandoned: a run may be about to use it"
        );
        image::check_loading(&cluster).await
    };
    let used = used.await;
    provider::delete_created(&cluster.name).await.unwrap();
    assert!(used.unwrap().contains(&format!("{}-control-plane", cluster.name)));
    assert!(
        !provider::list_created()
            .await
            .iter()
            .any(|(name, _)| *name == cluster.name)
    );
    assert!(!kubeconfig.exists(), "{}", kubeconfig.display());
    let after = std::env::var_os("KUBECONFIG").map(std::fs::read);
    assert!(
        before.map(Result::unwrap) == after.map(Result::unwrap),
        "the user's kubeconfig must be unchanged"
    );
    provider::delete_created(&cluster.name).await.unwrap();
}

/// Returns the exit code and output of `trialnet doctor --backend kubernetes`.
fn doctor(trialnet: &mut Command, args: &[&str]) -> (Option<i32>, String) {
    let command = trialnet.args(["doctor", "--backend", "kubernetes"]).args(args);
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn doctor_reports_an_unreachable_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("config");
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "kind-gone", "users": [],
        "clusters": [{ "name": "gone", "cluster": { "server": "http://127.0.0.1:1" } }],
        "contexts": [{ "name": "kind-gone", "context": { "cluster": "gone", "user": "" } }],
    });
    std::fs::write(&path, config.to_string()).unwrap();
    let mut command = support::trialnet(dir.path());
    // It must not find docker or kind.
    command.env("PATH", dir.path());
    let kubeconfig = format!("--kubeconfig={}", path.display());
    let (code, stdout) = doctor(&mut command, &[&kubeconfig, "--context=kind-gone", "--allow-remote"]);
    assert_eq!(code, Some(96), "{stdout}");
    assert!(
        stdout.contains("infra/cluster-unreachable") && stdout.contains("onnection refused"),
        "{stdout}"
    );
}

#[test]
#[ignore = "needs a cluster"]
fn doctor_describes_a_working_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/quickstart.toml");
    let (code, stdout) = doctor(&mut trialnet(dir.path()), &[scenario.to_str().unwrap()]);
    assert_eq!(code, Some(0), "{stdout}");
    for part in [
        "Kubernetes version",
        "permissions",
        "capacity",
        "requested: ",
        "storage class",
        "Pod Security",
        "images",
    ] {
        assert!(stdout.contains(part), "{part} in\n{stdout}");
    }
}
