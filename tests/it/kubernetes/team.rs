//! The parties of a shared cluster: a team with its own credentials, an administrator's node agents, and a bystander.
//! Each deletes its objects on drop.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::{Value, json};
use trialnet_host::binary::AGENT_PATH;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::image;
use trialnet_kubernetes::node_agents::{NAME, SYSTEM};

use super::cluster::wait_until;
use super::harness::Run;
use super::opt_in::{test_cluster, tool, trialnet};
use crate::support::{self, with_hang_guards};

/// Runs kubectl with `input` on its standard input. Returns its output, or its error output if it fails.
pub(super) fn try_kubectl(args: &[&str], input: &str) -> Result<String, String> {
    let mut command = tool("kubectl");
    command
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut kubectl = command.spawn().unwrap();
    // kubectl may fail before it reads its input.
    drop(kubectl.stdin.take().unwrap().write_all(input.as_bytes()));
    let output = kubectl.wait_with_output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

#[track_caller]
pub(super) fn kubectl(args: &[&str], input: &str) -> String {
    try_kubectl(args, input).unwrap_or_else(|error| panic!("kubectl {args:?}: {error}"))
}

/// Writes a kubeconfig with a token of a service account into `dir`, and returns its path.
pub(super) fn write_kubeconfig(dir: &Path, namespace: &str, account: &str) -> PathBuf {
    let token = kubectl(&["-n", namespace, "create", "token", account], "");
    let config = kubectl(&["config", "view", "--raw", "--flatten", "--minify", "-o", "json"], "");
    let mut config: Value = serde_json::from_str(&config).unwrap();
    config["users"][0]["user"] = json!({ "token": token.trim() });
    let path = dir.join("kubeconfig");
    std::fs::write(&path, config.to_string()).unwrap();
    path
}

/// Objects that the administrator has applied.
pub(super) struct Applied(String);

impl Applied {
    pub(super) fn new(manifests: &str) -> Self {
        let applied = Self(manifests.to_owned());
        kubectl(&["apply", "-f", "-"], manifests);
        applied
    }

    /// Applies what `trialnet` prints with these space-separated arguments.
    fn from_output(args: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let output = support::trialnet(dir.path())
            .args(args.split_whitespace())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        Self::new(&String::from_utf8(output.stdout).unwrap())
    }

    /// Creates a namespace with a random name, and returns that name too.
    fn namespace(prefix: &str) -> (Self, String) {
        let name = format!("{prefix}-{:08x}", rand::random::<u32>());
        let manifest = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
        (Self::new(&manifest.to_string()), name)
    }
}

impl Drop for Applied {
    fn drop(&mut self) {
        drop(try_kubectl(
            &["delete", "--ignore-not-found", "--wait=false", "-f", "-"],
            &self.0,
        ));
    }
}

/// Loads the image with the agent into the cluster, and returns its name.
async fn load_agent_image() -> String {
    let built = image::from_agent(&support::instrumented_exe()).unwrap();
    image::load(&test_cluster(), std::slice::from_ref(&built))
        .await
        .unwrap();
    built.tag
}

/// The node agents of `trialnet render --agents`.
pub(super) struct InstalledAgents(Option<Applied>);

impl InstalledAgents {
    pub(super) async fn install(namespaces: &[&str]) -> Self {
        let mut args = format!("render --agents --image {}", load_agent_image().await);
        args.extend(namespaces.iter().flat_map(|name| [" --namespace ", name]));
        let installed = Self(Some(Applied::from_output(&args)));
        kubectl(
            &["-n", SYSTEM, "rollout", "status", "daemonset", NAME, "--timeout=3m"],
            "",
        );
        installed
    }
}

impl Drop for InstalledAgents {
    /// Waits for the deletion, because the next test may create the namespace again.
    fn drop(&mut self) {
        drop(self.0.take());
        drop(try_kubectl(
            &["wait", "--for=delete", "namespace", SYSTEM, "--timeout=3m"],
            "",
        ));
    }
}

/// A test node in a namespace of its own.
pub(super) struct Bystander {
    _objects: Applied,
    pub(super) namespace: String,
    pub(super) uid: String,
    pub(super) ip: String,
}

impl Bystander {
    /// Starts `testnode` with these arguments, and waits until its pod runs.
    pub(super) async fn start(args: &[&str]) -> Self {
        let (objects, namespace) = Applied::namespace("bystander");
        let command = [&[AGENT_PATH, "testnode"], args].concat();
        let container = json!({ "name": "main", "image": load_agent_image().await, "command": command });
        let spec = json!({ "terminationGracePeriodSeconds": 0, "containers": [container] });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": spec });
        // The namespace gets its service account with a delay.
        let create = async || try_kubectl(&["-n", &namespace, "create", "-f", "-"], &pod.to_string()).is_ok();
        wait_until("the pod is admitted", create).await;
        kubectl(
            &[
                "-n",
                &namespace,
                "wait",
                "--for=condition=Ready",
                "pod/web",
                "--timeout=3m",
            ],
            "",
        );
        let read = |field| {
            kubectl(
                &[
                    "-n",
                    &namespace,
                    "get",
                    "pod/web",
                    "-o",
                    &format!("jsonpath={{{field}}}"),
                ],
                "",
            )
        };
        Self {
            uid: read(".metadata.uid"),
            ip: read(".status.podIP"),
            _objects: objects,
            namespace,
        }
    }
}

/// A namespace that denies all traffic except DNS, and its service account `ci`.
pub(super) struct Team {
    pub(super) namespace: String,
    pub(super) kubeconfig: PathBuf,
    objects: Vec<Applied>,
    dir: tempfile::TempDir,
}

impl Team {
    pub(super) fn create() -> Self {
        let (objects, namespace) = Applied::namespace("team");
        kubectl(
            &[
                "label",
                "namespace",
                &namespace,
                "pod-security.kubernetes.io/enforce=restricted",
            ],
            "",
        );
        let policy = include_str!("../../../fixtures/shared-cluster/default-deny.yaml");
        kubectl(&["-n", &namespace, "apply", "-f", "-"], policy);
        kubectl(&["-n", &namespace, "create", "serviceaccount", "ci"], "");
        let dir = tempfile::tempdir().unwrap();
        Self {
            kubeconfig: write_kubeconfig(dir.path(), &namespace, "ci"),
            objects: vec![objects],
            namespace,
            dir,
        }
    }

    /// Binds the roles that `trialnet rbac` prints with these flags.
    pub(super) fn grant(&mut self, flags: &str) {
        let name = &self.namespace;
        let args = format!("rbac --name {name} --service-account {name}/ci {flags}");
        self.objects.push(Applied::from_output(&args));
    }

    /// Runs kubectl with the team's credentials and these space-separated arguments.
    pub(super) fn kubectl(&self, args: &str, input: &str) -> Result<String, String> {
        let kubeconfig = ["--kubeconfig", self.kubeconfig.to_str().unwrap()];
        try_kubectl(
            &kubeconfig
                .into_iter()
                .chain(args.split_whitespace())
                .collect::<Vec<_>>(),
            input,
        )
    }

    /// Starts a run with the team's credentials.
    pub(super) fn start(&self, api: &Api, scenario: &str) -> Run {
        Run::start_with(api, &with_hang_guards(scenario), |command, _| {
            command
                .env("KUBECONFIG", &self.kubeconfig)
                .env(trialnet_host::env::LEASE, "60");
        })
    }

    /// Runs `trialnet doctor` on a scenario with the team's credentials, and returns its exit code and output.
    pub(super) fn doctor(&self, scenario: &str) -> (Option<i32>, String) {
        doctor(self.dir.path(), scenario, Some(&self.kubeconfig))
    }
}

/// Runs `trialnet doctor` on a scenario, and returns its exit code and output.
pub(super) fn doctor(dir: &Path, scenario: &str, kubeconfig: Option<&Path>) -> (Option<i32>, String) {
    std::fs::write(dir.join("doctor.toml"), scenario).unwrap();
    let mut command = trialnet(dir);
    command
        .args(["doctor", "--backend", "kubernetes"])
        .arg(dir.join("doctor.toml"));
    let output = command
        .envs(kubeconfig.map(|path| ("KUBECONFIG", path)))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    (
        output.status.code(),
        text.split_whitespace().collect::<Vec<_>>().join(" "),
    )
}
