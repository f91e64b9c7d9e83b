//! Benchmarks of the local backend: start and teardown, the link proxies, and the cost of a node.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::results::{Results, Target};
use super::{
    COMET_SCENARIO, COMETBFT, LOCAL, POLL_TIMEOUT, Usage, devnode_scenario, http_get, measure, median, parse_height,
    poll_until, read_report, require_pass, spawn_trialnet, wait_until_ready,
};

pub(super) fn bench_devnode_start(repeats: usize, results: &mut Results) -> Result<(), String> {
    // At five blocks a second, 100 nodes need more than two CPUs.
    let text = devnode_scenario(10, 90, "500ms").replace("200ms", "500ms");
    let runs = (0..repeats).map(|_| measure(&text, LOCAL));
    let runs = runs.collect::<Result<Vec<_>, _>>()?;
    let (start, teardown) = (
        median(runs.iter().map(|run| run.height_3)),
        median(runs.iter().map(|run| run.teardown)),
    );
    results.add(
        "local, 100 devnodes: to height 3 (ms)",
        start as f64,
        None,
        Target::AtMost(5000.0),
    );
    results.add(
        "local, 100 devnodes: teardown (ms)",
        teardown as f64,
        None,
        Target::AtMost(1000.0),
    );
    Ok(())
}

/// Adds up how long the measurements of the nodes' CPU, memory and data size took. Each runs on one thread, so that is
/// an upper bound of their CPU time.
pub(super) fn bench_sampling(results: &mut Results) -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let scenario = devnode_scenario(4, 96, "30s").replace("200ms", "2s");
    let (child, records) = spawn_trialnet(&scenario, dir.path(), LOCAL)?;
    require_pass(child, &records)?;
    let records = fs::read_to_string(&records).map_err(|error| error.to_string())?;
    let time_and_duration = |line: &str| {
        let line: Value = serde_json::from_str(line).ok()?;
        // One measurement gives both the CPU and the memory. Durations are rounded down.
        let usage = Some(&line["record"]["usage"]).filter(|usage| usage["series"] != "cpu")?;
        Some((line["at"].as_f64()?, usage["took"].as_f64()? + 1.0))
    };
    let measurements: Vec<(f64, f64)> = records.lines().filter_map(time_and_duration).collect();
    let [(start, _), .., (end, _)] = measurements[..] else {
        return Err("the run has measured nothing".to_owned());
    };
    let busy: f64 = measurements.iter().map(|(_, took)| took).sum();
    let name = "sampling 100 local nodes (% of one CPU)";
    results.add(name, 100.0 * busy / (end - start), None, Target::AtMost(2.0));
    Ok(())
}

/// The baseline is the same processes, started without trialnet.
pub(super) fn bench_cometbft_start(repeats: usize, results: &mut Results) -> Result<(), String> {
    // CometBFT waits for a random time of up to three seconds before it dials a peer.
    let [ours, bare] = alternate(
        3 * repeats,
        || Ok(measure(COMET_SCENARIO, LOCAL)?.height_1),
        bare_cometbft,
    )?;
    results.add(
        "local, 4 CometBFT nodes: to height 1 (ms)",
        ours,
        Some(bare),
        Target::RatioAtMost(1.1),
    );
    Ok(())
}

/// Saturates four CometBFT nodes with transactions. In the baseline, the nodes dial each other directly.
pub(super) fn bench_proxies(repeats: usize, results: &mut Results) -> Result<(), String> {
    // Saturated nodes may not serve their blocks, in which the commits are counted, until some time after the load.
    let proxied = format!(
        "{COMET_SCENARIO}[[steps]]\nload = {{ rate = 5000, for = \"15s\" }}\n\
         [[steps]]\nexpect.height = {{ at_least = 30, within = \"3m\" }}\n[invariants]\nmax_stall = \"1m\"\n"
    );
    let args = "count = 4\nargs = [\"--p2p.persistent_peers={% for peer in peers %}\
                {{ peer.keys.ed25519.id }}@{{ peer.ip }}:{{ peer.ports.p2p }},{% endfor %}\"]";
    let direct = proxied.replace("count = 4", args);
    let committed = |text: &str| {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let (child, records) = spawn_trialnet(text, dir.path(), LOCAL)?;
        // The verdict does not matter: an overloaded run may be inconclusive.
        read_report(child, &records)?;
        let records = fs::read_to_string(&records).map_err(|error| error.to_string())?;
        compute_commit_rate(&records).ok_or_else(|| "fewer than two blocks of the load were read".to_owned())
    };
    let [ours, direct] = alternate(repeats, || committed(&proxied), || committed(&direct))?;
    results.add(
        "link proxies: committed tx/s",
        ours,
        Some(direct),
        Target::RatioAtLeast(0.95),
    );
    Ok(())
}

/// Returns the transactions per second between the first and the last block of a load, from the records. The rate in
/// the verdict also needs the transactions' results, which saturated nodes may not serve in time.
fn compute_commit_rate(records: &str) -> Option<u64> {
    let time_and_count = |line: &str| {
        let line: Value = serde_json::from_str(line).ok()?;
        let block = &line["record"]["load-block"];
        let buckets = block["latencies"].as_array()?.iter();
        let count: u64 = buckets.filter_map(|bucket| bucket[1].as_u64()).sum();
        let committed_at = line["at"].as_u64()?.saturating_sub(block["age"].as_u64()?);
        (count > 0).then_some((committed_at, count))
    };
    let blocks: Vec<(u64, u64)> = records.lines().filter_map(time_and_count).collect();
    let ((start, _), later) = blocks.split_first()?;
    let count: u64 = later.iter().map(|(_, count)| count).sum();
    (1000 * count).checked_div(later.last()?.0.saturating_sub(*start))
}

/// Returns the medians of two measurements. They take turns, so that both see the same load on the host.
fn alternate(
    repeats: usize,
    first: impl Fn() -> Result<u64, String>,
    second: impl Fn() -> Result<u64, String>,
) -> Result<[f64; 2], String> {
    let pairs = (0..repeats)
        .map(|_| Ok([first()?, second()?]))
        .collect::<Result<Vec<_>, String>>()?;
    println!("samples, each with its baseline: {pairs:?}");
    Ok([0, 1].map(|side| median(pairs.iter().map(|pair| pair[side])) as f64))
}

/// Measures the average node of four idle validators at one block per second, for the estimates of `plan`.
pub(super) fn bench_node_cost(repeats: usize, results: &mut Results) -> Result<(), String> {
    let seconds = 6 * repeats as u64;
    for (chain, version) in [
        ("devnode", ""),
        ("cometbft", "version = \"0.38.17\""),
        ("ethereum-clique", "version = \"1.13.15\""),
        (
            "cosmos-sdk",
            "version = \"v\"\n[versions.v]\nbinary = \"wasmd-0.60.11\"",
        ),
    ] {
        let text = devnode_scenario(4, 0, &format!("{seconds}s")).replace("devnode", chain);
        let text = text.replace("\"200ms\"", &format!("\"1s\"\n{version}"));
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let (mut child, records) = spawn_trialnet(&text, dir.path(), LOCAL)?;
        let pids = started_pids(&wait_until_ready(&mut child, &records)?);
        // Anonymous memory excludes the binary's pages, which all nodes share.
        let usage = Usage::measure(&pids, "RssAnon:", seconds);
        child.wait().map_err(|error| error.to_string())?;
        results.add(
            &format!("a {chain} node: CPU (% of one)"),
            usage.cpu_percent,
            None,
            Target::None,
        );
        results.add(
            &format!("a {chain} node: memory (MB)"),
            usage.peak_mb,
            None,
            Target::None,
        );
    }
    Ok(())
}

/// Returns the PIDs of the started nodes from the records.
fn started_pids(records: &str) -> Vec<u32> {
    let lines = records
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let pid = |line: Value| u32::try_from(line["record"]["node"]["event"]["started"]["pid"].as_u64()?).ok();
    lines.filter_map(pid).collect()
}

/// Runs the same four processes without trialnet. Returns the milliseconds until all reach height 1.
fn bare_cometbft() -> Result<u64, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let started_at = Instant::now();
    // Uses an address range that trialnet does not allocate.
    let status = Command::new(COMETBFT)
        .args(["testnet", "--v", "4", "--starting-ip-address", "127.200.0.1", "--o"])
        .arg(dir.path())
        .stdout(Stdio::null())
        .status()
        .map_err(|error| error.to_string())?;
    if !status.success() {
        return Err(format!("{COMETBFT} testnet failed ({status})"));
    }
    let mut nodes = Vec::new();
    for index in 0..4 {
        let ip = format!("127.200.0.{}", index + 1);
        let home = dir.path().join(format!("node{index}"));
        let config = home.join("config/config.toml");
        let text = fs::read_to_string(&config).map_err(|error| error.to_string())?;
        fs::write(&config, with_trialnet_settings(&text)).map_err(|error| error.to_string())?;
        let child = Command::new(COMETBFT)
            .args(["start", "--proxy_app", "persistent_kvstore", "--home"])
            .arg(&home)
            .args([
                format!("--p2p.laddr=tcp://{ip}:26656"),
                format!("--rpc.laddr=tcp://{ip}:26657"),
            ])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| error.to_string())?;
        nodes.push((child, ip));
    }
    let at_least = |height: u64| {
        let all = nodes
            .iter()
            .all(|(_, ip)| query_height(ip).is_some_and(|observed| observed >= height));
        all.then(|| u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
    };
    let first = poll_until(Duration::from_secs(60), "height 1", || at_least(1));
    for (mut child, _) in nodes {
        child.kill().map_err(|error| error.to_string())?;
        child.wait().map_err(|error| error.to_string())?;
    }
    first
}

/// Applies the settings that trialnet uses for a 500 ms block time, so that the baseline is comparable.
fn with_trialnet_settings(config: &str) -> String {
    let set = [
        ("flush_throttle_timeout", "10ms"),
        ("peer_gossip_sleep_duration", "20ms"),
        ("timeout_propose", "1500ms"),
        ("timeout_propose_delta", "500ms"),
        ("timeout_prevote", "500ms"),
        ("timeout_prevote_delta", "500ms"),
        ("timeout_precommit", "500ms"),
        ("timeout_precommit_delta", "500ms"),
        ("timeout_commit", "500ms"),
    ];
    let line = |line: &str| match line.split_once(" = ") {
        Some((key, _)) => match set.iter().find(|(known, _)| *known == key) {
            Some((key, value)) => format!("{key} = \"{value}\"\n"),
            None => format!("{line}\n"),
        },
        None => format!("{line}\n"),
    };
    config.lines().map(line).collect()
}

/// Queries the height of the node at `ip`.
fn query_height(ip: &str) -> Option<u64> {
    parse_height(&http_get(format!("{ip}:26657").parse().ok()?, "/status", POLL_TIMEOUT)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_commit_rate_excludes_the_first_block_and_the_time_to_read_a_block() {
        let block = |at: u64, age: u64, latencies: Value| {
            let record = json!({ "load-block": { "age": age, "latencies": latencies } });
            format!("{}\n", json!({ "at": at, "record": record }))
        };
        let first = block(1100, 100, json!([[500, 7]]));
        assert_eq!(compute_commit_rate(&first), None);
        let records = first + &block(9000, 6000, json!([[500, 300], [600, 100]])) + &block(9100, 0, json!([]));
        assert_eq!(compute_commit_rate(&records), Some(200));
    }
}
