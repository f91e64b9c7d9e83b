//! The in-cluster observer reports the same findings as one on the host, even during an API server outage.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kube::config::Kubeconfig;
use serde_json::Value;
use trialnet_testutil::Relay;

use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::opt_in::{self, cluster};
use crate::support;

/// Scenario table that runs the observer as a pod.
const IN_CLUSTER: &str = "[observe]\nfrom = \"cluster\"\n";
/// Duration of the API server outage.
const OUTAGE: Duration = Duration::from_secs(15);

/// Returns the current kubeconfig and the server address of its current context.
fn kubeconfig() -> (Kubeconfig, SocketAddr) {
    let config = opt_in::kubeconfig();
    let name = config.current_context.clone().unwrap();
    let context = config.contexts.iter().find(|known| known.name == name).unwrap();
    let cluster = &context.context.as_ref().unwrap().cluster;
    let cluster = config.clusters.iter().find(|known| known.name == *cluster).unwrap();
    let url: http::Uri = cluster
        .cluster
        .as_ref()
        .unwrap()
        .server
        .as_ref()
        .unwrap()
        .parse()
        .unwrap();
    let address = format!("{}:{}", url.host().unwrap(), url.port_u16().unwrap_or(443));
    (config, address.parse().unwrap())
}

/// Writes `config` to a file that only its owner can read, with the relay as the server of every cluster.
fn write_relay_kubeconfig(mut config: Kubeconfig, relay: SocketAddr, file: &Path) {
    for cluster in &mut config.clusters {
        let cluster = cluster.cluster.as_mut().unwrap();
        cluster.server = Some(format!("https://{relay}"));
    }
    let mut opened = {
        use std::os::unix::fs::OpenOptionsExt as _;
        std::fs::OpenOptions::new()
            .create_new(true)
            .write(true)
            .mode(0o600)
            .open(file)
            .unwrap()
    };
    opened
        .write_all(serde_saphyr::to_string(&config).unwrap().as_bytes())
        .unwrap();
}

fn records(run: &Run) -> Vec<Value> {
    run.records()
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// Returns the heights of the samples requested in `from..to`, in milliseconds since the start of the run.
fn heights(records: &[Value], from: u64, to: u64) -> std::collections::BTreeSet<u64> {
    let samples = records.iter().filter_map(|line| line["record"].get("sample"));
    let within = samples.filter(|sample| (from..to).contains(&sample["sent"].as_u64().unwrap()));
    within.map(|sample| sample["height"].as_u64().unwrap()).collect()
}

/// Returns the median latency of status requests, in milliseconds.
fn median_latency_ms(records: &[Value]) -> u64 {
    let samples = records.iter().filter_map(|line| line["record"].get("sample"));
    let mut took: Vec<u64> = samples.map(|sample| sample["took"].as_u64().unwrap()).collect();
    took.sort_unstable();
    took[took.len() / 2]
}

/// Asserts that judging the run directory again gives the same verdict.
fn assert_verdict_reproducible(run: &Run) {
    let judged = support::trialnet(run.dir.path())
        .args(["judge", "--json"])
        .arg(run.run_dir())
        .output()
        .unwrap();
    let again: Value = serde_json::from_slice(&judged.stdout).unwrap();
    assert_eq!(again, run.verdict());
}

fn read_scenario(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    crate::support::without_outcome(&std::fs::read_to_string(path).unwrap())
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_quickstart_passes_with_host_and_in_cluster_observers() {
    let api = cluster().await;
    let mut took = Vec::new();
    for from in ["", IN_CLUSTER] {
        let mut run = Run::start(&api, &(read_scenario("scenarios/quickstart.toml") + from));
        let code = run.wait_for_exit(RUN_TIMEOUT).await;
        assert_eq!(code, Some(0), "{}", run.output());
        assert_verdict_reproducible(&run);
        let records = records(&run);
        assert_eq!(run.records().contains("\"observer\""), !from.is_empty());
        took.push(median_latency_ms(&records));
        if !from.is_empty() {
            assert!(run.run_dir().join("logs/trialnet-observer-0.observer.log").exists());
        }
        run.assert_cleaned_up().await;
    }
    println!(
        "median RPC latency: {} ms through the API server, {} ms in the cluster",
        took[0], took[1]
    );
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_in_cluster_observer_detects_a_fork() {
    let api = cluster().await;
    let mut run = Run::start(
        &api,
        &(read_scenario("fixtures/scenarios/hash-mismatch.toml") + IN_CLUSTER),
    );
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(100), "{}", run.output());
    let finding = run.verdict()["findings"][0].clone();
    assert_eq!(finding["code"], "safety/fork", "{finding}");
    assert_eq!(
        (&finding["node"], &finding["height"]),
        (&"liar-0".into(), &8.into()),
        "{finding}"
    );
    assert_verdict_reproducible(&run);
    run.assert_cleaned_up().await;
}

/// Runs a scenario through a relay that is cut for [`OUTAGE`] once the chain reaches `height`. Returns the run, its
/// exit code, and the outage in milliseconds since the start of the run.
async fn run_with_outage(scenario: &str, height: u64) -> (Run, Option<i32>, std::ops::Range<u64>) {
    let api = cluster().await;
    let (config, server) = kubeconfig();
    let relay = Relay::start(server);
    let mut run = Run::start_with(&api, scenario, |command, dir| {
        let file = dir.join("kubeconfig");
        write_relay_kubeconfig(config, relay.address, &file);
        opt_in::use_relay(command, &file);
    });
    run.wait_for_record(&format!("\"height\":{height},")).await;
    run.wait_for_record("\"phase\":\"running\"").await;
    let wall = records(&run)[0]["record"]["begin"]["wall"].as_u64().unwrap();
    let now = || u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap() - wall;
    let begin = now();
    assert!(relay.connection_count() > 0, "no connection uses the relay");
    relay.cut();
    tokio::time::sleep(OUTAGE).await;
    relay.route_to(server);
    let end = now();
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    (run, code, begin..end)
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_api_server_outage_is_not_reported_as_a_stall() {
    let steps = "[[steps]]\nwait = \"25s\"\n[[steps]]\nexpect.progress = { blocks = 3, within = \"10s\" }\n";
    let more = format!("[invariants]\nmax_stall = \"6s\"\n{IN_CLUSTER}");
    let (run, code, outage) = run_with_outage(&four_devnodes(steps, &more), 3).await;
    assert_eq!(code, Some(0), "{}", run.output());
    assert_eq!(run.verdict()["findings"], Value::Array(Vec::new()));
    let records = records(&run);
    let observed = heights(&records, outage.start + 1000, outage.end - 1000);
    println!(
        "{} heights were observed during the {OUTAGE:?} API server outage",
        observed.len()
    );
    assert!(observed.len() >= 8, "{observed:?}");
    let (low, high) = (*observed.first().unwrap(), *observed.last().unwrap());
    assert!(high > low + 8, "{observed:?}");
    assert!(
        run.records().contains("\"connected\":false"),
        "the observer was never disconnected"
    );
    assert_verdict_reproducible(&run);
    run.assert_cleaned_up().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_stall_during_an_api_server_outage_is_detected() {
    // Two of the four validators stop voting at a height that the chain reaches in the middle of the outage.
    let scenario = "format = 2\nname = \"NAME\"\n[network]\nchain = \"devnode\"\nblock_time = \"500ms\"\n\
         [network.groups.honest]\nrole = \"validator\"\ncount = 2\n\
         [network.groups.liar]\nrole = \"validator\"\ncount = 2\nconfig = { misbehave = \"silent@26\" }\n\
         [invariants]\nmax_stall = \"6s\"\n[timeouts]\nsettle = \"5s\"\n[observe]\nfrom = \"cluster\"\n\
         [[steps]]\nexpect.height = { at_least = 2, within = \"60s\" }\n[[steps]]\nwait = \"60s\"\n";
    let (run, code, outage) = run_with_outage(scenario, 12).await;
    assert_eq!(code, Some(100), "{}", run.output());
    let finding = run.verdict()["findings"][0].clone();
    assert_eq!(finding["code"], "liveness/stall", "{finding}");
    let records = records(&run);
    let ready = records.iter().find(|line| line["record"] == "ready").unwrap()["at"]
        .as_u64()
        .unwrap();
    let since = ready + finding["since_ms"].as_u64().unwrap();
    println!(
        "the chain stalled at {since} ms; the outage lasted from {} to {} ms",
        outage.start, outage.end
    );
    assert!(outage.contains(&since), "{since} is not in {outage:?}: {finding}");
    assert_verdict_reproducible(&run);
    run.assert_cleaned_up().await;
}
