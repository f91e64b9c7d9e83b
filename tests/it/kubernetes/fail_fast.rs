//! Failures that the chain does not cause. Each must end the run promptly with an infrastructure verdict that names the
//! cause.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Event, Namespace, Pod};
use kube::ResourceExt;
use serde_json::{Value, json};
use trialnet_kubernetes::api::{Api, Manifest};
use trialnet_kubernetes::image;
use trialnet_testutil::Relay;

use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::opt_in::{self, cluster, test_cluster, tool};
use crate::support::{is_full_suite, require_binary};
use crate::wait::wait_within;

/// Returns the time allowed between a failure and its finding. Even on a busy host it is below the start timeout.
fn detection_timeout() -> Duration {
    Duration::from_secs(if is_full_suite() { 15 } else { 60 })
}

/// Returns a scenario with two CometBFT validators; `version` is the body of their version table.
fn scenario_with_version(version: &str, more: &str) -> String {
    format!(
        "format = 2\nname = \"NAME\"\n[versions.\"0.38.17\"]\n{version}\n{more}\n\
         [network]\nchain = \"cometbft\"\nversion = \"0.38.17\"\n\
         [network.groups.validator]\nrole = \"validator\"\ncount = 2\n\
         [[steps]]\nexpect.height = {{ at_least = 2, within = \"60s\" }}\n"
    )
}

/// Asserts that the run starts tearing down within [`detection_timeout`] of a Kubernetes event that contains `fact`,
/// and ends with an infrastructure verdict with this code.
async fn assert_fails_fast(api: &Api, mut run: Run, cause: &str, code: &str, fragments: &[&str]) {
    let started = Instant::now();
    let mut observed = None;
    let quoted_code = format!("\"{code}\"");
    let ends = |records: &str| records.contains(&quoted_code) && records.contains("\"tearing-down\"");
    while !ends(&run.records()) {
        if observed.is_none() && has_event(api, &run, cause).await {
            observed = Some(Instant::now());
        }
        assert!(started.elapsed() < RUN_TIMEOUT, "no {code}:\n{}", run.output());
        let exited = run.child.try_wait().unwrap().is_some() && !run.records().contains(&quoted_code);
        assert!(!exited, "the run exited without {code}:\n{}", run.output());
        tokio::time::sleep(super::harness::POLL_INTERVAL).await;
    }
    // The run may have seen the event and ended between two polls.
    let kept = std::fs::read_to_string(run.run_dir().join("events.jsonl")).unwrap_or_default();
    assert!(
        observed.is_some() || kept.contains(cause),
        "no event contains {cause:?}:\n{kept}"
    );
    let took = observed.map(|observed| observed.elapsed()).unwrap_or_default();
    println!("{code}: {took:?} after {cause:?}");
    assert!(took < detection_timeout(), "{took:?}");
    assert_infra_verdict(&mut run, code, fragments).await;
}

/// Returns whether the message or reason of an event in the run's namespace contains `fact`.
async fn has_event(api: &Api, run: &Run, cause: &str) -> bool {
    for namespace in run.namespaces().await {
        let name = namespace.name_any();
        let events = api.list::<Event>(Some(&name), "").await.unwrap_or_default();
        let mentions_fact = |event: &Event| {
            let text = event.message.clone().unwrap_or_default() + &event.reason.clone().unwrap_or_default();
            text.contains(cause)
        };
        if events.iter().any(mentions_fact) {
            return true;
        }
    }
    false
}

/// Asserts exit code 96, an infrastructure verdict whose first finding has this code and these fragments, and a
/// complete cleanup.
async fn assert_infra_verdict(run: &mut Run, code: &str, fragments: &[&str]) {
    let exit = run.wait_for_exit(RUN_TIMEOUT).await;
    let verdict = run.verdict();
    let finding = &verdict["findings"][0];
    assert_eq!(
        (exit, &verdict["verdict"]),
        (Some(96), &json!("infrastructure")),
        "{}",
        run.output()
    );
    assert_eq!(finding["code"], code, "{finding}");
    assert_eq!(finding["class"], "infrastructure", "{finding}");
    let message = finding["observed"].as_str().unwrap().to_owned() + finding["expected"].as_str().unwrap();
    for fragment in fragments {
        assert!(message.contains(fragment), "{message:?} does not contain {fragment:?}");
    }
    run.assert_cleaned_up().await;
}

/// The kubelet's health port stands in for a registry that responds with "not found".
#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_missing_image_fails_fast() {
    let api = cluster().await;
    let image = "image = \"127.0.0.1:10248/missing/image:1\"";
    let run = Run::start(&api, &scenario_with_version(image, ""));
    let fragments = [
        "127.0.0.1:10248/missing/image:1",
        "kubectl --context",
        " -n trialnet-shown-",
        "describe pod",
        "objects/pod.validator-",
    ];
    assert_fails_fast(&api, run, "Failed to pull image", "infra/image", &fragments).await;
    let never = scenario_with_version(image, "[backend.kubernetes]\npull_policy = \"never\"");
    let run = Run::start(&api, &never);
    assert_fails_fast(&api, run, "ErrImageNeverPull", "infra/image", &fragments).await;
}

/// The run must not wait for the new revision's pod, which never starts.
#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn an_upgrade_to_a_missing_image_fails_fast() {
    let api = cluster().await;
    require_binary("cometbft-0.38.17");
    let steps = "[[steps]]\nupgrade = { to = \"0.38.26\", nodes = [\"full-0\"] }\n";
    let scenario = format!(
        "format = 2\nname = \"NAME\"\n[versions.\"0.38.26\"]\nimage = \"127.0.0.1:10248/missing/image:2\"\n\
         [network]\nchain = \"cometbft\"\nversion = \"0.38.17\"\n\
         groups = {{ validator.role = \"validator\", full.role = \"full\" }}\n{steps}"
    );
    let fragments = ["127.0.0.1:10248/missing/image:2", "objects/pod.full-0"];
    assert_fails_fast(
        &api,
        Run::start(&api, &scenario),
        "Failed to pull image",
        "infra/image",
        &fragments,
    )
    .await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_exceeded_quota_fails_fast() {
    let api = cluster().await;
    let run = Run::start(&api, &four_devnodes("", "[backend.kubernetes.quota]\npods = \"2\"\n"));
    assert_fails_fast(
        &api,
        run,
        "exceeded quota",
        "infra/quota",
        &["exceeded quota", "pods=2"],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_unschedulable_pod_fails_fast() {
    let api = cluster().await;
    let run = Run::start(&api, &four_devnodes("", "resources = { cpu = \"500\" }\n"));
    assert_fails_fast(
        &api,
        run,
        "Insufficient cpu",
        "infra/unschedulable",
        &["Insufficient cpu"],
    )
    .await;
}

/// Asserts that teardown begins within [`detection_timeout`] of `fact` becoming true and that the verdict is
/// infrastructure. Returns the first finding.
async fn assert_ends_after(run: &mut Run, cause: impl Fn(&Run) -> bool) -> Value {
    let started = Instant::now();
    let (mut observed, mut teardown_at) = (None, None);
    while run.child.try_wait().unwrap().is_none() {
        if observed.is_none() && cause(run) {
            observed = Some(Instant::now());
        }
        if teardown_at.is_none() && run.records().contains("\"tearing-down\"") {
            teardown_at = Some(Instant::now());
        }
        assert!(
            started.elapsed() < RUN_TIMEOUT,
            "the run is still running:\n{}",
            run.output()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(cause(run), "the run ended for another reason:\n{}", run.output());
    let observed = observed.unwrap_or_else(Instant::now);
    let took = teardown_at
        .unwrap_or_else(Instant::now)
        .saturating_duration_since(observed);
    println!("teardown began {took:?} later");
    assert!(took < detection_timeout(), "{took:?}");
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(96), "{}", run.output());
    let verdict = run.verdict();
    assert_eq!(verdict["verdict"], "infrastructure", "{verdict:#}");
    verdict["findings"][0].clone()
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_binary_that_exits_at_startup_fails_fast() {
    let api = cluster().await;
    // `ls` rejects the chain's arguments. The supervisor does not restart it, so there is no crash loop.
    let mut run = Run::start(&api, &scenario_with_version("binary = \"/bin/ls\"", ""));
    let finding = assert_ends_after(&mut run, |run| run.records().contains("\"exited\"")).await;
    assert_eq!(finding["code"], "infra/exit-at-start", "{finding}");
    assert!(
        finding.to_string().contains("unrecognized option"),
        "expected the last log lines: {finding}"
    );
    run.assert_cleaned_up().await;
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn an_exit_at_the_memory_limit_names_the_limit() {
    let api = cluster().await;
    require_binary("cometbft-0.38.17");
    // This application buffers an endless line until it runs out of memory.
    let app = "app = { binary = \"tail\", args = [\"/dev/zero\", \"unix://{{ socket }}\"] }\n[network.groups";
    let resources = "count = 2\nresources = { memory = \"64Mi\", memory_limit = \"64Mi\" }";
    let scenario = scenario_with_version("binary = \"cometbft-0.38.17\"", "").replace("count = 2", resources);
    let scenario = scenario.replace("[network.groups", app);
    let mut run = Run::start(&api, &scenario);
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_ne!(code, Some(0), "{}", run.output());
    let findings = run.verdict()["findings"].to_string();
    assert!(findings.contains("`memory_limit` of 64Mi"), "{findings}");
    assert!(!findings.contains("infra/out-of-memory"), "{findings}");
    run.assert_cleaned_up().await;
}

/// An external pod that exits immediately and that the kubelet keeps restarting.
struct CrashLoop {
    api: Api,
    namespace: String,
}

impl CrashLoop {
    async fn create(api: &Api) -> Self {
        let built = image::from_binary(Path::new("/bin/ls"), None, "").unwrap();
        image::load(&test_cluster(), std::slice::from_ref(&built))
            .await
            .unwrap();
        let namespace = format!("loop-it-{:08x}", rand::random::<u32>());
        let apply = |resource, value| {
            let manifest = Manifest { resource, value };
            async move { api.apply(&[manifest]).await.unwrap() }
        };
        let space = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } });
        apply(kube::api::ApiResource::erase::<Namespace>(&()), space).await;
        let deployment = json!({ "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": { "name": "looping", "namespace": namespace },
            "spec": { "replicas": 1, "selector": { "matchLabels": { "app": "looping" } }, "template": {
                "metadata": { "labels": { "app": "looping" } },
                "spec": { "containers": [{ "name": "main", "image": built.tag, "imagePullPolicy": "Never",
                    "command": [built.program, "--no-such-flag"] }] } } } });
        apply(kube::api::ApiResource::erase::<Deployment>(&()), deployment).await;
        Self {
            api: api.clone(),
            namespace,
        }
    }

    /// Returns whether the container is in `CrashLoopBackOff` after its third restart. That back-off lasts 40 s, so the
    /// container does not exit again while a run attaches.
    async fn is_backing_off(&self) -> bool {
        let pods = self.api.list::<Pod>(Some(&self.namespace), "").await.unwrap();
        let mut statuses = pods
            .into_iter()
            .filter_map(|pod| pod.status?.container_statuses)
            .flatten();
        statuses.any(|status| {
            let waits = status.state.and_then(|state| state.waiting?.reason);
            status.restart_count >= 3 && waits.as_deref() == Some("CrashLoopBackOff")
        })
    }
}

impl Drop for CrashLoop {
    fn drop(&mut self) {
        let context = self.api.context().unwrap();
        let delete = ["--context", context, "delete", "namespace", "--wait=false"];
        let deleted = tool("kubectl").args(delete).arg(&self.namespace).output();
        let deleted = deleted.unwrap();
        assert!(deleted.status.success() || std::thread::panicking(), "{deleted:?}");
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_attached_pod_in_a_crash_loop_fails_fast() {
    let api = cluster().await;
    let looping = CrashLoop::create(&api).await;
    wait_within(RUN_TIMEOUT, "the pod is in CrashLoopBackOff", async || {
        looping.is_backing_off().await
    })
    .await;
    let attach = format!(
        "chain = \"cometbft\"\nversion = \"0.38.17\"\nattach = {{ namespace = \"{}\", selector = \"app=looping\" }}",
        looping.namespace
    );
    let scenario = scenario_with_version("binary = \"cometbft-0.38.17\"", "").replace("count = 2", "count = 1");
    let scenario = scenario.replace("chain = \"cometbft\"\nversion = \"0.38.17\"", &attach);
    let started = Instant::now();
    let mut run = Run::start(&api, &scenario);
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert!(started.elapsed() < detection_timeout(), "{:?}", started.elapsed());
    assert_eq!(code, Some(96), "{}", run.output());
    let verdict = run.verdict();
    let finding = &verdict["findings"][0];
    assert_eq!(finding["code"], "infra/crash-loop", "{verdict:#}");
    assert!(
        finding.to_string().contains("unrecognized option"),
        "expected the last log lines: {finding}"
    );
}

/// Returns the tests' kubeconfig as JSON.
fn kubeconfig() -> Value {
    serde_json::to_value(opt_in::kubeconfig()).unwrap()
}

/// Returns the entry of a kubeconfig list that the current context refers to.
fn current_entry<'a>(config: &'a mut Value, list: &str, what: &str) -> &'a mut Value {
    let current = config["current-context"].clone();
    let contexts = config["contexts"].as_array().unwrap();
    let context = contexts.iter().find(|context| context["name"] == current).unwrap();
    let name = context["context"][what].clone();
    let entries = config[list].as_array_mut().unwrap();
    &mut entries.iter_mut().find(|entry| entry["name"] == name).unwrap()[what]
}

/// Returns the address of the API server.
fn api_server() -> SocketAddr {
    let mut config = kubeconfig();
    let url = current_entry(&mut config, "clusters", "cluster")["server"]
        .as_str()
        .unwrap();
    let authority = url.trim_start_matches("https://").trim_end_matches('/');
    authority.to_socket_addrs().unwrap().find(SocketAddr::is_ipv4).unwrap()
}

/// Writes a copy of the kubeconfig whose server is this loopback port.
fn write_relay_kubeconfig(dir: &Path, port: u16) -> PathBuf {
    let mut config = kubeconfig();
    current_entry(&mut config, "clusters", "cluster")["server"] = json!(format!("https://127.0.0.1:{port}"));
    write_kubeconfig(dir, &config)
}

fn write_kubeconfig(dir: &Path, config: &Value) -> PathBuf {
    let path = dir.join("kubeconfig");
    std::fs::write(&path, config.to_string()).unwrap();
    path
}

fn start_with_kubeconfig(api: &Api, scenario: &str, config: impl FnOnce(&Path) -> PathBuf) -> Run {
    Run::start_with(api, scenario, |command, dir| {
        super::opt_in::use_relay(command, &config(dir));
    })
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_missing_api_server_is_reported_at_once_and_a_silent_one_at_the_start_timeout() {
    let api = cluster().await;
    let (_reserved, closed) = trialnet_testutil::reserve_port();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (address, start, cause) in [
        (closed, "1h", "onnection refused"),
        (
            silent.local_addr().unwrap(),
            "8s",
            "no response within timeouts.start = 8s",
        ),
    ] {
        let scenario = four_devnodes("", &format!("[timeouts]\nstart = \"{start}\""));
        let mut run = start_with_kubeconfig(&api, &scenario, |dir| write_relay_kubeconfig(dir, address.port()));
        assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(96), "{}", run.output());
        let finding = &run.verdict()["findings"][0];
        assert_eq!(finding["code"], "infra/cluster-unreachable", "{finding}");
        assert!(finding.to_string().contains(cause), "{finding}");
        assert!(run.namespaces().await.is_empty());
    }
}

/// Starts a run and disconnects it from the API server during its `wait` step.
async fn start_and_disconnect(api: &Api) -> (Relay, Run) {
    let relay = Relay::start(api_server());
    let scenario = four_devnodes("[[steps]]\nwait = \"5m\"\n", "");
    let mut run = start_with_kubeconfig(api, &scenario, |dir| write_relay_kubeconfig(dir, relay.address.port()));
    run.wait_for_record(r#"{"step":1,"#).await;
    relay.cut();
    (relay, run)
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn losing_the_api_server_is_not_blamed_on_the_chain_and_the_teardown_waits_for_it() {
    let api = cluster().await;
    let (relay, mut run) = start_and_disconnect(&api).await;
    run.wait_for_record("tearing-down").await;
    assert_eq!(run.namespaces().await.len(), 1);
    relay.route_to(api_server());
    assert_infra_verdict(&mut run, "infra/port-forward", &["API server", "timeouts.settle"]).await;
}
