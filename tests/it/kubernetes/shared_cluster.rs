//! Runs on a cluster with taints, admission policies and other workloads. Each test creates a kind cluster.
//!
//! The cluster file and the Job are those of the book.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use trialnet_host::env;

use super::harness::{RUN_TIMEOUT, four_devnodes};
use super::opt_in::{tool, trialnet};
use crate::support::{instrumented_exe, isolate, repetitions, require_binary, rng};
use crate::wait::block_within;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/shared-cluster");
/// The kinds of the objects that a run creates, apart from its namespace and its volumes.
const KINDS: &str = "pod,statefulset,controllerrevision,job,service,configmap,secret,pvc,pdb,networkpolicy";
/// The time within which the cluster must remove a killed run.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(180);
const RUN: &str = "run scenario.toml --backend kubernetes";
const DOCTOR: &str = "doctor scenario.toml --backend kubernetes";

/// Returns the first code block with this `language` in a page of the book.
fn first_code_block(page: &'static str, language: &str) -> &'static str {
    let (_, rest) = page.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

fn cluster_file() -> &'static str {
    first_code_block(include_str!("../../../docs/shared-clusters.md"), "toml,ignore")
}

/// Returns a scenario that does not end during a test.
fn long_scenario(name: &str) -> String {
    let text = four_devnodes("[[steps]]\nwait = '9m'", "");
    text.replace("NAME", name).replace("count = 4", "count = 2")
}

/// Polls until `describe_pending` returns an empty text.
fn wait_until_empty(timeout: Duration, describe_pending: impl Fn() -> String) -> Duration {
    let start = Instant::now();
    block_within(timeout, "nothing is pending", || {
        let pending = describe_pending();
        pending.is_empty().ok_or(pending)
    });
    start.elapsed()
}

/// A kind cluster, and a working directory with its kubeconfig and the fixtures. Both are deleted on drop.
struct SharedCluster {
    name: String,
    dir: tempfile::TempDir,
}

impl SharedCluster {
    fn create() -> Self {
        let name = format!("shared-{:08x}", rand::random::<u32>());
        let cluster = Self {
            name,
            dir: tempfile::tempdir().unwrap(),
        };
        for file in fs::read_dir(FIXTURES).unwrap().flatten() {
            fs::copy(file.path(), cluster.dir.path().join(file.file_name())).unwrap();
        }
        let image = env::var(env::NODE_IMAGE).map(|image| format!("--image {image}"));
        cluster.kind(&format!(
            "create cluster --config kind.yaml --wait 2m {}",
            image.unwrap_or_default()
        ));
        cluster.kubectl("apply -f one-namespace.yaml");
        cluster
    }

    /// Creates a cluster with the taint, both policies, and the images that the book names.
    fn create_for_jobs() -> Self {
        let cluster = Self::create();
        let cometbft = |version| {
            format!(
                "{} --as cometbft",
                require_binary(&format!("cometbft-{version}")).display()
            )
        };
        for (binary, image) in [
            (instrumented_exe().display().to_string(), "trialnet:1"),
            (String::new(), "trialnet-agent:1"),
            (cometbft("0.38.17"), "cometbft:0.38.17"),
            (cometbft("0.38.26"), "cometbft:0.38.26"),
        ] {
            cluster.trialnet(
                0,
                &format!("image {binary} --name registry.example/{image} --output image.tar"),
            );
            cluster.kind("load image-archive image.tar");
        }
        cluster.kubectl("-n chain-team create deployment unrelated --image registry.k8s.io/pause:3.10.1");
        cluster.kubectl("-n chain-team rollout status deployment/unrelated --timeout 2m");
        cluster.kubectl("taint node --all pool=chain:NoSchedule");
        cluster.kubectl("apply -f sidecar.yaml -f required-label.yaml");
        cluster
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Runs a command with these space-separated arguments, asserts its exit code, and returns its stdout.
    fn execute(&self, command: &mut Command, args: &str, code: i32) -> String {
        command.args(args.split_whitespace()).current_dir(&self.dir);
        let output = command.env("KUBECONFIG", self.path("kubeconfig")).output().unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert_eq!(output.status.code(), Some(code), "{args}:\n{stderr}{stdout}");
        stdout.into_owned()
    }

    fn kind(&self, args: &str) {
        self.execute(&mut tool("kind"), &format!("{args} --name {}", self.name), 0);
    }

    fn kubectl(&self, args: &str) -> String {
        self.execute(&mut tool("kubectl"), args, 0)
    }

    fn trialnet(&self, code: i32, args: &str) -> String {
        self.execute(&mut trialnet(self.dir.path()), args, code)
    }

    fn assert_rejected(&self, args: &str, fragments: &[&str]) {
        let output = self.trialnet(96, args);
        assert!(
            fragments.iter().all(|text| output.contains(text)),
            "{fragments:?} in\n{output}"
        );
    }

    fn apply(&self, manifest: &str) {
        fs::write(self.path("manifest.yaml"), manifest).unwrap();
        self.kubectl("apply -f manifest.yaml");
    }

    /// Replaces the `admin` role of the service account with the one that `trialnet rbac` prints with these flags.
    fn use_printed_role(&self, flags: &str) {
        self.kubectl("-n chain-team delete rolebinding ci --ignore-not-found");
        self.apply(&self.trialnet(0, &format!("rbac --service-account chain-team/ci {flags}")));
    }

    /// Lists the matching objects in the shared namespace, with their resource versions.
    fn list_versions(&self, selector: &str) -> String {
        let columns = "custom-columns=:.kind,:.metadata.name,:.metadata.resourceVersion";
        self.kubectl(&format!(
            "-n chain-team get deployment,{KINDS} --selector={selector} -o {columns}"
        ))
    }

    /// Lists the objects of the runs of a scenario.
    fn list_objects(&self, scenario: &str) -> String {
        self.kubectl(&format!(
            "get namespace,{KINDS} -A -o name -l trialnet.dev/scenario={scenario}"
        ))
    }

    /// Starts the book's Job under this name, and waits until trialnet runs.
    fn start_job(&self, name: &str, scenario: &str, settings: &str) {
        fs::write(self.path("scenario.toml"), scenario).unwrap();
        fs::write(self.path("staging.toml"), settings).unwrap();
        self.kubectl(&format!(
            "-n chain-team create configmap {name} --from-file scenario.toml,staging.toml"
        ));
        let manifest = first_code_block(include_str!("../../../docs/reference/kubernetes.md"), "yaml");
        self.apply(&manifest.replace("chain-test", name));
        self.wait_for_status(name, "state.*.startedAt");
    }

    /// Waits until the status of trialnet's container in a Job has this field, and returns its value.
    fn wait_for_status(&self, job: &str, field: &str) -> String {
        let path = format!("{{.items[*].status.containerStatuses[?(@.name=='trialnet')].{field}}}");
        block_within(RUN_TIMEOUT, &format!("{job} has {field}"), || {
            let value = self.kubectl(&format!("-n chain-team get pod -l job-name={job} -o jsonpath={path}"));
            (!value.is_empty()).then_some(value)
        })
    }

    /// Sends SIGKILL to trialnet's container in a Job.
    fn kill_container(&self, job: &str) {
        let id = self.wait_for_status(job, "containerID").replace("containerd://", "");
        let args = format!(
            "exec {}-control-plane ctr -n k8s.io tasks kill --signal KILL {id}",
            self.name
        );
        self.execute(&mut tool("docker"), &args, 0);
    }

    fn assert_job_passes(&self, job: &str) {
        let code = self.wait_for_status(job, "state.terminated.exitCode");
        println!("{}", self.kubectl(&format!("-n chain-team logs job/{job} -c trialnet")));
        assert_eq!(code, "0");
    }
}

impl Drop for SharedCluster {
    fn drop(&mut self) {
        let mut kind = tool("kind");
        kind.args(["delete", "cluster", "--name", &self.name]);
        drop(kind.env("KUBECONFIG", self.path("kubeconfig")).output());
    }
}

#[test]
#[ignore = "needs a cluster and chain binaries"]
fn patches_satisfy_a_taint_and_a_label_policy_next_to_a_sidecar() {
    let cluster = SharedCluster::create();
    let patches = &cluster_file()[cluster_file().find("[[patches]]").unwrap()..];
    fs::write(cluster.path("patches.toml"), patches).unwrap();
    // The DNS domain is not `cluster.local`.
    cluster.trialnet(0, RUN);
    cluster.kubectl("apply -f sidecar.yaml");
    cluster.trialnet(0, RUN);
    cluster.kubectl("taint node --all pool=chain:NoSchedule");
    cluster.assert_rejected(RUN, &["infra/unschedulable", "`patches`"]);
    cluster.kubectl("apply -f required-label.yaml");
    for command in [DOCTOR, RUN] {
        cluster.trialnet(0, &format!("{command} --cluster-file patches.toml"));
        cluster.assert_rejected(command, &["infra/object-refused", "\"team\"", "`patches`"]);
    }
}

#[test]
#[ignore = "needs a cluster and chain binaries"]
fn the_admin_of_one_namespace_leaves_it_as_it_was() {
    let cluster = SharedCluster::create();
    let token = cluster.kubectl("-n chain-team create token ci");
    cluster.kubectl(&format!("config set-credentials ci --token {token}"));
    cluster.kubectl("config set-context --current --user ci");
    cluster.assert_rejected(RUN, &["infra/cluster-forbidden", "--namespace"]);
    let before = cluster.list_versions("");
    for command in [DOCTOR, RUN, "ps --check", "gc"] {
        cluster.trialnet(0, &format!("{command} --namespace chain-team"));
        assert_eq!(cluster.list_versions(""), before, "after {command}");
    }
}

#[test]
#[ignore = "needs a cluster and chain binaries"]
fn two_jobs_share_a_namespace_with_an_unrelated_deployment() {
    let cluster = SharedCluster::create_for_jobs();
    cluster.use_printed_role("--namespace chain-team");
    let before = cluster.list_versions("app=unrelated");
    for (file, jobs) in [("scenario.toml", &["setup"][..]), ("faults.toml", &["first", "second"])] {
        let scenario = fs::read_to_string(cluster.path(file)).unwrap();
        jobs.iter()
            .for_each(|job| cluster.start_job(job, &scenario, cluster_file()));
        jobs.iter().for_each(|job| cluster.assert_job_passes(job));
    }
    assert_eq!(cluster.list_objects("faults"), "");
    assert_eq!(cluster.list_versions("app=unrelated"), before);
}

#[test]
#[ignore = "needs a cluster and chain binaries"]
fn a_force_deleted_pod_leaves_nothing() {
    let (cluster, mut rng) = (&SharedCluster::create_for_jobs(), rng());
    let own_namespace = cluster_file().replace("namespace = \"chain-team\"", "");
    std::thread::scope(|threads| {
        for (mode, flags, settings) in [
            ("shared", "--namespace chain-team", cluster_file()),
            ("own", "", &own_namespace),
        ] {
            cluster.use_printed_role(flags);
            for trial in 0..repetitions(2, 10) {
                let name = format!("{mode}-{trial}");
                cluster.start_job(&name, &long_scenario(&name), settings);
                let delay = Duration::from_millis(rng.random_range(0..15_000));
                sleep(delay);
                let objects = cluster.list_objects(&name).lines().count();
                // Even a forced deletion sends SIGTERM first, which usually lets trialnet remove the run itself.
                if trial > 0 {
                    cluster.kill_container(&name);
                }
                cluster.kubectl(&format!("-n chain-team delete pod -l job-name={name} --force"));
                cluster.kubectl(&format!("-n chain-team delete job,pvc {name} --wait=false"));
                threads.spawn(move || {
                    let took = wait_until_empty(REMOVAL_TIMEOUT, || cluster.list_objects(&name));
                    println!("{name}: deleted after {delay:?}; its {objects} objects were gone after {took:.0?}");
                });
            }
        }
    });
    let list_rest = || cluster.kubectl(&format!("get namespace,{KINDS} -A -o name -l trialnet.dev/run"));
    wait_until_empty(Duration::from_secs(30), || {
        list_rest() + &cluster.kubectl("get pv -o name")
    });
}

#[test]
#[ignore = "needs a cluster and the right to create PID namespaces"]
fn a_killed_ci_job_leaves_nothing() {
    let cluster = SharedCluster::create();
    fs::write(cluster.path("scenario.toml"), long_scenario("killed")).unwrap();
    // When the shell exits, the kernel kills all processes of its PID namespace.
    let script = format!(
        "\"$0\" {RUN} --dir run & \
         until grep -qs '\"ready\"' run/records.jsonl; do kill -0 $! || exit 1; sleep 1; done"
    );
    let mut unshare = tool("unshare");
    isolate(&mut unshare, cluster.dir.path()).args(["-pf", "--mount-proc", "sh", "-c", &script]);
    cluster.execute(unshare.arg(instrumented_exe()), "", 0);
    assert!(cluster.list_objects("killed").contains("pod/validator-0-0"));
    let took = wait_until_empty(REMOVAL_TIMEOUT, || {
        cluster.list_objects("killed") + &cluster.kubectl("get pv -o name")
    });
    println!("the run was gone after {took:.0?}");
}
