//! Compares trialnet on the current context with a bare `kubectl apply` of the same objects.
//!
//! The objects are read from the cluster during a run, so they have the same images and commands. All observation goes
//! through one `kubectl proxy`: the pod list, and the nodes' RPC through the pod proxy.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::results::{Results, Target};
use super::{
    COMET_SCENARIO, POLL_TIMEOUT, Usage, collect_timings, devnode_scenario, http_get, measure, median, now,
    parse_height, poll_until, require_pass, wait_until_ready,
};
use crate::command::read_output;

/// The variable that names the kubeconfig context that benchmarks may use.
const CONTEXT: &str = "TRIALNET_TEST_CONTEXT";
/// The value of `--backend`.
pub(super) const KUBERNETES: &str = "kubernetes";
/// The scenario name. It is also a label on the run's objects, which excludes unrelated pods from the measurements.
const NAME: &str = "bench-kubernetes";
/// The URL-encoded label selector for the run's objects.
const SELECTOR: &str = "trialnet.dev%2Fscenario%3Dbench-kubernetes";
/// The namespace of the bare objects.
const BARE_NAMESPACE: &str = "bench-kubernetes-bare";

/// The timeout for each wait.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Measures the start and teardown of two networks, and the agent. Skipped without `TRIALNET_TEST_CONTEXT`.
pub(super) fn bench_cluster(repeats: usize, results: &mut Results) -> Result<(), String> {
    let Some(api) = connect()? else {
        return Ok(());
    };
    let size = crate::agent::build_native()?;
    let comet = api.compare(COMET_SCENARIO, 4, 2 * repeats - 1)?;
    let devnodes = api.compare(&devnode_scenario(20, 0, "500ms").replace("200ms", "1s"), 20, repeats)?;
    for (name, [ours, bare], target) in [
        (
            "kind, 4 CometBFT nodes: to height 1 (ms)",
            comet.start,
            Target::RatioAtMost(1.0),
        ),
        ("kind, 20 devnodes: to height 1 (ms)", devnodes.start, Target::None),
        (
            "kind, 20 pods: teardown (ms)",
            devnodes.teardown,
            Target::AtMost(3000.0),
        ),
    ] {
        results.add(name, ours, Some(bare), target);
    }
    results.add_size(
        "the agent: static binary (MB)",
        size as f64 / 1e6,
        None,
        Target::AtMost(10.0),
    );
    results.add_size(
        "the agent: resident in a pod (MB)",
        comet.agent_mb,
        None,
        Target::AtMost(10.0),
    );
    Ok(())
}

/// The number of samples in the soak. Each takes five minutes: half for trialnet, half for the agents.
const SOAK_SAMPLES: usize = 23;
/// The number of samples that are ignored at the start.
const WARM_UP_SAMPLES: usize = 2;
/// The number of samples in a mean.
const SAMPLES_PER_MEAN: usize = 4;
/// Makes glibc return a port-forward's buffers to the kernel when they are freed; see `M_MMAP_THRESHOLD` in mallopt(3).
/// Otherwise, resident memory shows the largest recent burst of connections, not the memory in use.
const RETURN_FREED_BUFFERS: &str = "glibc.malloc.mmap_threshold=4096";
/// The limit on trialnet's peak memory in the soak, which includes the bursts. Peaks of 66 MB have been measured.
const SOAK_PEAK_LIMIT_MB: f64 = 100.0;

/// Runs `ci/soak.toml`, and compares the memory at its end with that after the warm-up. It compares medians, which a
/// leak raises and a burst of connections does not.
pub(super) fn soak(_repeats: usize, results: &mut Results) -> Result<(), String> {
    require_cluster()?;
    crate::agent::build_native()?;
    let dir = tempfile::TempDir::with_prefix_in("soak-", crate::command::target_dir());
    let dir = dir.map_err(|error| error.to_string())?.keep();
    println!("the run directory stays in {}", dir.display());
    let mut command = super::trialnet();
    command.env("GLIBC_TUNABLES", RETURN_FREED_BUFFERS);
    let (mut child, records) = super::spawn_run(command, include_str!("../../soak.toml"), &dir, KUBERNETES)?;
    wait_until_ready(&mut child, &records)?;
    let (processes, mut samples) = ([vec![child.id()], find_supervisors()], Vec::new());
    let mut peak_mb = 0.0;
    while samples.len() < SOAK_SAMPLES && child.try_wait().is_ok_and(|exit| exit.is_none()) {
        let [trialnet, agent] = processes.each_ref().map(|pids| Usage::measure(pids, "RssAnon:", 150));
        samples.push([trialnet.median_mb, agent.median_mb]);
        peak_mb = trialnet.peak_mb.max(peak_mb);
        println!(
            "minute {}: trialnet {:.1} MB (peak {:.1} MB), agent {:.1} MB",
            5 * samples.len(),
            trialnet.median_mb,
            trialnet.peak_mb,
            agent.median_mb
        );
    }
    require_pass(child, &records)?;
    for (index, name) in ["soak: trialnet's memory (MB)", "soak: the agent's memory (MB)"]
        .into_iter()
        .enumerate()
    {
        let [early, late] = [WARM_UP_SAMPLES, samples.len() - SAMPLES_PER_MEAN].map(|first| {
            let window = &samples[first..][..SAMPLES_PER_MEAN];
            window.iter().map(|medians| medians[index]).sum::<f64>() / SAMPLES_PER_MEAN as f64
        });
        results.add_size(name, late, Some(early), Target::RatioAtMost(1.2));
    }
    let limit = Target::AtMost(SOAK_PEAK_LIMIT_MB);
    results.add_size("soak: trialnet's peak memory (MB)", peak_mb, None, limit);
    Ok(())
}

/// Returns the PIDs of the pods' supervisors, which kind runs on this host.
fn find_supervisors() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let is_supervisor = |entry: &fs::DirEntry| {
        fs::read_to_string(entry.path().join("cmdline")).is_ok_and(|line| line.contains("\0supervise\0--spec\0"))
    };
    entries
        .filter(is_supervisor)
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// The median milliseconds of trialnet and of kubectl for one network, and the agent's memory in it.
struct Comparison {
    start: [f64; 2],
    teardown: [f64; 2],
    agent_mb: f64,
}

/// Checks that the user has opted in to benchmarks on the current context of the kubeconfig.
fn require_cluster() -> Result<(), String> {
    let allowed = std::env::var(CONTEXT).map_err(|_| {
        format!("this benchmark modifies a cluster; set {CONTEXT} to the context of a disposable cluster to allow it")
    })?;
    let output = read_output(Command::new("kubectl").args(["config", "current-context"]))?;
    let current = output.trim();
    if current != allowed {
        return Err(format!(
            "{CONTEXT} is `{allowed}`, but the current context is `{current}`; run `kubectl config use-context \
             {allowed}`"
        ));
    }
    Ok(())
}

/// Connects to the cluster. An unavailable cluster is an error if [`CONTEXT`] is set, and `None` otherwise.
pub(super) fn connect() -> Result<Option<ApiProxy>, String> {
    match require_cluster().and_then(|()| ApiProxy::open()) {
        Ok(api) => Ok(Some(api)),
        Err(reason) if std::env::var_os(CONTEXT).is_some() => Err(reason),
        Err(reason) => {
            println!("skipped: {reason}");
            Ok(None)
        }
    }
}

fn with_bench_name(text: &str) -> String {
    text.replace("name = \"bench\"", &format!("name = \"{NAME}\""))
}

/// Access to the API server through a `kubectl proxy`, which is killed on drop.
pub(super) struct ApiProxy {
    proxy: Child,
    address: SocketAddr,
}

impl Drop for ApiProxy {
    fn drop(&mut self) {
        if self.proxy.kill().is_ok() {
            drop(self.proxy.wait());
        }
    }
}

impl ApiProxy {
    fn open() -> Result<Self, String> {
        let mut proxy = Command::new("kubectl")
            .args(["proxy", "--port=0"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| format!("kubectl: {error}"))?;
        // "Starting to serve on 127.0.0.1:PORT"
        let mut line = String::new();
        let out = proxy.stdout.take().ok_or("kubectl proxy has no output")?;
        let read_result = BufReader::new(out).read_line(&mut line);
        let address = line.trim().rsplit(' ').next().and_then(|text| text.parse().ok());
        // Constructed before the checks, so that an early return also kills the proxy.
        let api = Self {
            proxy,
            address: address.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 0))),
        };
        if read_result.is_err() || address.is_none() {
            return Err("kubectl proxy did not start; check KUBECONFIG".to_owned());
        }
        match http_get(api.address, "/readyz", TIMEOUT) {
            Some(response) if response.ends_with("ok") => Ok(api),
            response => Err(format!(
                "the API server is not ready: {}",
                response.unwrap_or_default().trim()
            )),
        }
    }

    /// Returns the API server's JSON response for a path.
    fn get_json(&self, path: &str) -> Option<Value> {
        let response = http_get(self.address, path, TIMEOUT)?;
        let (_, body) = response.split_once("\r\n\r\n")?;
        serde_json::from_str(body).ok()
    }

    /// Returns the items of a list resource.
    fn list(&self, path: &str) -> Option<Vec<Value>> {
        match self.get_json(path)?["items"].take() {
            Value::Array(items) => Some(items),
            _ => None,
        }
    }

    /// Returns the names of the pods listed at a path.
    fn pods(&self, path: &str) -> Option<Vec<String>> {
        let name = |pod: &Value| pod["metadata"]["name"].as_str().map(str::to_owned);
        self.list(path)?.iter().map(name).collect()
    }

    /// Runs a scenario. Returns its objects as a `List` for `kubectl apply` in the namespace [`BARE_NAMESPACE`], and
    /// the resident memory of its agents in MB.
    fn capture_objects(&self, text: &str) -> Result<(Vec<u8>, f64), String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let spawned = now();
        let (mut child, records) = super::spawn_trialnet(text, dir.path(), KUBERNETES)?;
        wait_until_ready(&mut child, &records)?;
        let objects = self.objects().ok_or("could not read the run's objects");
        let agents = Usage::measure(&find_supervisors(), "VmRSS:", 2);
        collect_timings(child, &records, spawned)?;
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects? });
        Ok((list.to_string().into_bytes(), agents.peak_mb))
    }

    /// Returns the run's objects, without the fields that the API server and controllers added.
    fn objects(&self) -> Option<Vec<Value>> {
        let run = self.list(&format!("/api/v1/namespaces?labelSelector={SELECTOR}"))?;
        let [namespace] = run.as_slice() else { return None };
        let name = namespace["metadata"]["name"].as_str()?;
        let enforce = "pod-security.kubernetes.io/enforce";
        let labels = json!({ enforce: namespace["metadata"]["labels"][enforce] });
        let mut objects = vec![json!({
            "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": BARE_NAMESPACE, "labels": labels },
        })];
        for (version, kind, path) in [
            ("v1", "ResourceQuota", "api/v1/namespaces/{}/resourcequotas"),
            ("v1", "LimitRange", "api/v1/namespaces/{}/limitranges"),
            (
                "policy/v1",
                "PodDisruptionBudget",
                "apis/policy/v1/namespaces/{}/poddisruptionbudgets",
            ),
            ("batch/v1", "Job", "apis/batch/v1/namespaces/{}/jobs"),
            (
                "networking.k8s.io/v1",
                "NetworkPolicy",
                "apis/networking.k8s.io/v1/namespaces/{}/networkpolicies",
            ),
            ("v1", "ConfigMap", "api/v1/namespaces/{}/configmaps"),
            ("v1", "Secret", "api/v1/namespaces/{}/secrets"),
            ("v1", "Service", "api/v1/namespaces/{}/services"),
            ("apps/v1", "StatefulSet", "apis/apps/v1/namespaces/{}/statefulsets"),
        ] {
            let items = self.list(&format!("/{}?labelSelector={SELECTOR}", path.replace("{}", name)))?;
            objects.extend(items.into_iter().map(|object| to_manifest(version, kind, object)));
        }
        Some(objects)
    }

    /// Starts and removes the network of a scenario with this many `nodes`, with trialnet and kubectl in turn.
    fn compare(&self, text: &str, nodes: usize, repeats: usize) -> Result<Comparison, String> {
        let text = with_bench_name(text);
        self.wait_until_idle(NAME)?;
        // This run also loads the images. It waits while the objects and the agents' memory are read.
        let (objects, agent_mb) = self.capture_objects(&format!("{text}[[steps]]\nwait = \"20s\"\n"))?;
        let mut runs = Vec::new();
        for _ in 0..repeats {
            self.wait_until_idle(NAME)?;
            let (start, teardown) = bare_apply(self, &objects, nodes)?;
            self.wait_until_idle(NAME)?;
            let ours = measure(&text, KUBERNETES)?;
            runs.push([ours.height_1, start, ours.teardown, teardown]);
        }
        self.wait_until_idle(NAME)?;
        let column = |index: usize| median(runs.iter().map(|run| run[index])) as f64;
        Ok(Comparison {
            start: [0, 1].map(column),
            teardown: [2, 3].map(column),
            agent_mb,
        })
    }

    /// Waits until the namespaces and the volumes of the scenarios whose names contain `name` are gone.
    pub(super) fn wait_until_idle(&self, name: &str) -> Result<(), String> {
        let is_gone = |path: &str| http_get(self.address, path, TIMEOUT).is_some_and(|list| !list.contains(name));
        poll_until(TIMEOUT, "an idle cluster", || {
            std::thread::sleep(Duration::from_millis(300));
            (is_gone("/api/v1/namespaces") && is_gone("/api/v1/persistentvolumes")).then_some(())
        })
    }
}

/// Converts a list item to a manifest for the namespace [`BARE_NAMESPACE`].
fn to_manifest(version: &str, kind: &str, mut object: Value) -> Value {
    let metadata = &object["metadata"];
    let metadata = json!({ "name": metadata["name"], "namespace": BARE_NAMESPACE, "labels": metadata["labels"] });
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    if kind == "Service"
        && let Some(spec) = object["spec"].as_object_mut()
    {
        spec.remove("clusterIP");
        spec.remove("clusterIPs");
    }
    if kind == "Job" {
        // The captured Job already has a generated selector.
        object["spec"]["manualSelector"] = true.into();
    }
    // The captured run's lease no longer exists, so Kubernetes would delete the claims that it owns.
    if let Some(Value::Array(claims)) = object.pointer_mut("/spec/volumeClaimTemplates") {
        for claim in claims {
            claim["metadata"]["ownerReferences"] = json!([]);
        }
    }
    object["apiVersion"] = version.into();
    object["kind"] = kind.into();
    object["metadata"] = metadata;
    object
}

/// Applies the same objects without trialnet. Returns the milliseconds from the start of `kubectl apply` until all
/// `nodes` reach height 1, and the milliseconds that kubectl takes to delete the pods.
fn bare_apply(api: &ApiProxy, objects: &[u8], nodes: usize) -> Result<(u64, u64), String> {
    let started_at = Instant::now();
    let times = apply(objects).and_then(|()| {
        let list = format!("/api/v1/namespaces/{BARE_NAMESPACE}/pods");
        let at_least = |height: u64| {
            // Faster polling would slow the cluster down, and so favor trialnet.
            std::thread::sleep(Duration::from_millis(100));
            let pods = api.pods(&list).filter(|pods| pods.len() == nodes)?;
            let reached = |pod: &String| {
                let status = format!("/api/v1/namespaces/{BARE_NAMESPACE}/pods/{pod}:26657/proxy/status");
                let observed =
                    http_get(api.address, &status, POLL_TIMEOUT).and_then(|response| parse_height(&response));
                observed.is_some_and(|observed| observed >= height)
            };
            pods.iter()
                .all(reached)
                .then(|| u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
        };
        poll_until(TIMEOUT, "height 1", || at_least(1))
    });
    let deleting = Instant::now();
    delete(&["namespace", BARE_NAMESPACE, "--ignore-not-found", "--wait=false"])?;
    delete(&["pods", "--all", "--force", "--namespace", BARE_NAMESPACE])?;
    Ok((times?, deleting.elapsed().as_millis() as u64))
}

fn apply(objects: &[u8]) -> Result<(), String> {
    let mut kubectl = Command::new("kubectl")
        .args(["apply", "--filename", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .map_err(|error| format!("start kubectl: {error}"))?;
    let mut input = kubectl.stdin.take().ok_or("kubectl has no input")?;
    let written = input.write_all(objects);
    drop(input);
    let status = kubectl.wait().map_err(|error| error.to_string())?;
    written.map_err(|error| error.to_string())?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("kubectl apply failed ({status})"))
    }
}

/// Runs `kubectl delete` with these arguments.
fn delete(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("kubectl").arg("delete").args(arguments).output();
    let output = output.map_err(|error| format!("start kubectl: {error}"))?;
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| String::from_utf8_lossy_owned(output.stderr))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_populated_fields_are_removed() {
        let listed = json!({
            "metadata": {
                "name": "validator-0", "namespace": "trialnet-x", "uid": "u", "resourceVersion": "7", "managedFields": [{}],
                "labels": { "trialnet.dev/scenario": NAME },
            },
            "spec": { "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"], "ports": [{ "port": 26656 }] },
            "status": { "loadBalancer": {} },
        });
        let expected = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "name": "validator-0", "namespace": BARE_NAMESPACE, "labels": { "trialnet.dev/scenario": NAME } },
            "spec": { "ports": [{ "port": 26656 }] },
        });
        assert_eq!(to_manifest("v1", "Service", listed), expected);
        assert!(SELECTOR.ends_with(NAME), "the selector names the scenario");
    }
}
