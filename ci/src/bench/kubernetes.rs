//! `kubernetes-start`: compares trialnet on the current context with a bare `kubectl apply` of the same objects.
//!
//! The objects are read from the cluster during a run, so they have the same images and commands. All observation goes
//! through one `kubectl proxy`: the pod list, and the nodes' RPC through the pod proxy.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{
    COMET_SCENARIO, MissedTargets, RunTimings, collect_timings, devnode_scenario, http_get, measure, median, now,
    parse_height, poll_until, print_ratios, print_row,
};
use crate::tiers;

/// The value of `--backend`.
const KUBERNETES: &str = "kubernetes";
/// The scenario name. It is also a label on the run's objects, which excludes unrelated pods from the measurements.
const NAME: &str = "bench-kubernetes";
/// The URL-encoded label selector for the run's objects.
const SELECTOR: &str = "trialnet.dev%2Fscenario%3Dbench-kubernetes";
/// The namespace of the bare objects.
const BARE_NAMESPACE: &str = "bench-kubernetes-bare";
/// The number of validators in the CometBFT network.
const VALIDATORS: usize = 4;
/// The timeout for each wait.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the benchmark and prints its table. Without `TRIALNET_TEST_CONTEXT` it is skipped, unless `required` is set.
pub(super) fn bench_start(repeats: usize, required: bool, misses: &mut MissedTargets) -> Result<(), String> {
    let Some(api) = connect(required, "kubernetes-start")? else {
        return Ok(());
    };
    let comet = with_bench_name(COMET_SCENARIO);
    let persistent = with_bench_name(&devnode_scenario(20, 0, "500ms"));
    // Use ephemeral storage, because provisioning time depends only on the cluster.
    let ephemeral = persistent.replace("block_time", "persistence = \"ephemeral\"\nblock_time");
    // Unmeasured warm-up runs build the images and load them into the cluster.
    let objects = api.capture_objects(&format!("{comet}[[steps]]\nwait = \"3s\"\n"))?;
    measure(&with_bench_name(&devnode_scenario(1, 0, "500ms")), KUBERNETES)?;
    println!(
        "\nkubernetes-start, {VALIDATORS} CometBFT validators, images loaded (median of {repeats}; bare: `kubectl \
         apply` of the same objects)"
    );
    let mut bare = Vec::new();
    let mut ours = Vec::new();
    for _ in 0..repeats {
        // Alternate, so that both run under the same cluster load.
        bare.push(bare_apply(&api, &objects)?);
        ours.push(api.measure(&comet)?);
    }
    let of_ours = |value: fn(&RunTimings) -> u64| median(ours.iter().map(|(run, _)| value(run)));
    let rpc = (median(bare.iter().map(|times| times.0)), of_ours(|run| run.rpc_up));
    let first = (median(bare.iter().map(|times| times.1)), of_ours(|run| run.height_1));
    print_ratios(rpc, first, 1.25, misses);
    let all = |text: &str| (0..repeats).map(|_| api.measure(text)).collect::<Result<Vec<_>, _>>();
    let runs = all(&ephemeral)?;
    println!("{:<34} {:>12} {:>9}", "network", "measured", "target");
    print_row(
        "4 CometBFT: pod teardown",
        median(ours.iter().map(|(_, gone)| *gone)),
        3000,
        misses,
    );
    print_row(
        "20 devnodes: all at height 3",
        median(runs.iter().map(|(run, _)| run.height_3)),
        15_000,
        misses,
    );
    print_row(
        "20 devnodes: pod teardown",
        median(runs.iter().map(|(_, gone)| *gone)),
        3000,
        misses,
    );
    // Skipped with `--quick`: it takes nearly a minute, mostly for volume provisioning.
    if repeats > 1 {
        print_row(
            "20 devnodes with a volume each: all at height 3",
            median(all(&persistent)?.iter().map(|(run, _)| run.height_3)),
            15_000,
            misses,
        );
    }
    Ok(())
}

/// Counts the cluster nodes without taints.
pub(super) fn count_schedulable_nodes() -> Result<usize, String> {
    let each = "jsonpath={range .items[*]}{.metadata.name} {.spec.taints}{\"\\n\"}{end}";
    let output = Command::new("kubectl").args(["get", "nodes", "-o", each]).output();
    let output = output.map_err(|error| format!("start kubectl: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().filter(|line| line.split_whitespace().count() == 1).count())
}

/// Returns whether a cluster is available for the named benchmark. An unavailable cluster is an error if
/// `TRIALNET_TEST_CONTEXT` is set.
pub(super) fn has_cluster(bench: &str) -> Result<bool, String> {
    Ok(connect(false, bench)?.is_some())
}

fn connect(required: bool, bench: &str) -> Result<Option<ApiProxy>, String> {
    match tiers::require_cluster().and_then(|()| ApiProxy::open()) {
        Ok(api) => Ok(Some(api)),
        Err(reason) if required || std::env::var_os(tiers::CONTEXT).is_some() => Err(format!("{bench}: {reason}")),
        Err(reason) => {
            println!("\n{bench}: skipped on Kubernetes: {reason}");
            Ok(None)
        }
    }
}

fn with_bench_name(text: &str) -> String {
    text.replace("name = \"bench\"", &format!("name = \"{NAME}\""))
}

/// Access to the API server through a `kubectl proxy`, which is killed on drop.
struct ApiProxy {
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
        match http_get(api.address, "/readyz") {
            Some(response) if response.ends_with("ok") => Ok(api),
            response => Err(format!(
                "the API server is not ready: {}",
                response.unwrap_or_default().trim()
            )),
        }
    }

    /// Returns the API server's JSON response for a path.
    fn get_json(&self, path: &str) -> Option<Value> {
        let response = http_get(self.address, path)?;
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

    /// Runs a scenario and returns its objects as a `List` for `kubectl apply` in the namespace [`BARE_NAMESPACE`].
    fn capture_objects(&self, text: &str) -> Result<Vec<u8>, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let spawned = now();
        let (child, records) = super::spawn_trialnet(text, dir.path(), KUBERNETES)?;
        let up = poll_until(TIMEOUT, "ready", || {
            let text = fs::read_to_string(&records).unwrap_or_default();
            text.contains("\"record\":\"ready\"").then_some(())
        });
        let objects = up.and_then(|()| {
            self.objects()
                .ok_or_else(|| "could not read the run's objects".to_owned())
        });
        collect_timings(child, &records, spawned)?;
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects? });
        Ok(list.to_string().into_bytes())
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

    /// Runs a scenario. Returns its timings and the milliseconds from the start of teardown until its pods are deleted.
    fn measure(&self, text: &str) -> Result<(RunTimings, u64), String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let spawned = now();
        let (mut child, records) = super::spawn_trialnet(text, dir.path(), KUBERNETES)?;
        let removing = poll_until(TIMEOUT, "teardown", || {
            let ended = child.try_wait().is_ok_and(|status| status.is_some());
            let text = fs::read_to_string(&records).unwrap_or_default();
            (ended || text.contains("\"tearing-down\"")).then(now)
        });
        let ours = format!("/api/v1/pods?labelSelector={SELECTOR}");
        let gone = poll_until(TIMEOUT, "pod deletion", || {
            self.pods(&ours).is_some_and(|pods| pods.is_empty()).then(now)
        });
        let measured = collect_timings(child, &records, spawned)?;
        Ok((measured, gone?.saturating_sub(removing?)))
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
    object["apiVersion"] = version.into();
    object["kind"] = kind.into();
    object["metadata"] = metadata;
    object
}

/// Applies the same objects without trialnet. Returns the milliseconds from the start of `kubectl apply` until all
/// nodes serve RPC and until all reach height 1.
fn bare_apply(api: &ApiProxy, objects: &[u8]) -> Result<(u64, u64), String> {
    let started_at = Instant::now();
    let times = apply(objects).and_then(|()| {
        let list = format!("/api/v1/namespaces/{BARE_NAMESPACE}/pods");
        let at_least = |height: u64| {
            let pods = api.pods(&list).filter(|pods| pods.len() == VALIDATORS)?;
            let reached = |pod: &String| {
                let status = format!("/api/v1/namespaces/{BARE_NAMESPACE}/pods/{pod}:26657/proxy/status");
                let observed = http_get(api.address, &status).and_then(|response| parse_height(&response));
                observed.is_some_and(|observed| observed >= height)
            };
            pods.iter()
                .all(reached)
                .then(|| u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
        };
        let up = poll_until(TIMEOUT, "all RPC up", || at_least(0))?;
        Ok((up, poll_until(TIMEOUT, "height 1", || at_least(1))?))
    });
    delete_bare_namespace()?;
    times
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

/// Deletes the baseline's namespace and waits for the deletion to finish.
fn delete_bare_namespace() -> Result<(), String> {
    let status = Command::new("kubectl")
        .args([
            "delete",
            "namespace",
            BARE_NAMESPACE,
            "--ignore-not-found",
            "--timeout=120s",
        ])
        .stdout(Stdio::null())
        .status()
        .map_err(|error| format!("start kubectl: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("could not delete namespace {BARE_NAMESPACE} ({status})"))
    }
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
