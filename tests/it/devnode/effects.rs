//! Checks the effects of misbehaviors that correctly produce no finding. Durations have only lower bounds, so a busy
//! host cannot fail these tests.

use super::*;

/// Starts two linked validators; the first has the given misbehaviors. The propose timeout is long enough that no round
/// times out.
fn start_pair(powers: [u64; 2], specs: &[&str]) -> Net {
    let long_timeout = |_: usize, config: &mut Config| config.timeout_propose = Some(TIMEOUT);
    let mut net = Net::with_options(&powers, &mesh(2), |_, _, address| address, long_timeout);
    net.nodes[0].start_with(specs);
    net.nodes[1].start();
    net
}

/// Returns whether the write-ahead log of `node` contains a `Vote` or `Proposal` (`kind`) from the given node.
fn has_received(node: &Node, kind: &str, sender: &Node) -> bool {
    let status = block_until("its address", || sender.result("/status"));
    let signer = if kind == "Vote" { "voter" } else { "proposer" };
    let wal = std::fs::read_to_string(node.home.join("data/wal.jsonl")).unwrap_or_default();
    let mut records = wal.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.any(|record| record["entry"]["Message"][kind]["message"][signer] == status["validator_info"]["address"])
}

fn wait_for_peer(node: &Node) {
    block_until("a link", || {
        node.result("/net_info").is_ok_and(|info| info["n_peers"] == "1")
    });
}

fn clear_misbehavior(node: &Node) {
    block_until("misbehavior cleared", || node.result("/behave"));
}

#[test]
#[ignore = "starts node processes"]
fn a_frozen_node_withholds_transactions_until_unfrozen() {
    let mut net = Net::new(&[10, 0], &mesh(2));
    net.nodes[1].start_with(&["freeze"]);
    net.nodes[0].start();
    wait_for_peer(&net.nodes[1]);
    let response = net.nodes[1].result("/broadcast_tx_sync?tx=0x613d62").unwrap();
    let tx = format!("/tx?hash=0x{}", response["hash"].as_str().unwrap());
    let validator = &mut net.nodes[0];
    for link in ["an existing", "a new"] {
        wait_for_peer(validator);
        validator.wait_for_height(block_until("its height", || validator.height()) + 4);
        assert!(
            validator.result(&tx).is_err(),
            "the transaction was gossiped over {link} link"
        );
        validator.kill();
        validator.start();
    }
    wait_for_peer(validator);
    clear_misbehavior(&net.nodes[1]);
    block_until("the transaction", || net.nodes[0].result(&tx));
}

#[test]
#[ignore = "starts node processes"]
fn a_frozen_node_withholds_votes_until_unfrozen() {
    let mut net = Net::new(&[10, 10], &mesh(2));
    net.nodes[0].start();
    block_until("its vote", || has_received(&net.nodes[0], "Vote", &net.nodes[0]));
    misbehave(&net.nodes[0], "freeze");
    net.nodes[1].start();
    let [frozen, other] = &net.nodes[..] else { panic!() };
    wait_for_peer(frozen);
    block_until("the other's vote", || has_received(other, "Vote", other));
    assert!(!has_received(other, "Vote", frozen));
    clear_misbehavior(frozen);
    net.wait_for_height(2);
    assert!(has_received(other, "Vote", frozen));
}

#[test]
#[ignore = "starts node processes"]
fn withheld_and_delayed_messages_are_not_received() {
    for (spec, withheld, sent) in [
        ("withhold-votes:node-1", "Vote", "Proposal"),
        ("withhold-proposals:node-1", "Proposal", "Vote"),
        ("delay-votes=1h", "Vote", "Proposal"),
        ("delay-proposals=1h", "Proposal", "Vote"),
    ] {
        // The first validator has a quorum on its own.
        let net = start_pair([10, 1], &[spec]);
        let [liar, victim] = &net.nodes[..] else { panic!() };
        block_until(spec, || has_received(victim, sent, liar));
        net.wait_for_blocks(4);
        assert!(!has_received(victim, withheld, liar), "{spec}");
        clear_misbehavior(liar);
        block_until(spec, || has_received(victim, withheld, liar));
    }
}

#[test]
#[ignore = "starts node processes"]
fn delays_and_a_slow_disk_slow_down_blocks() {
    // Each block needs one vote and three writes from the first validator, and every second block needs its proposal.
    // One more block may already be in progress.
    for (spec, blocks) in [("delay-votes=1s", 2), ("delay-proposals=2s", 2), ("slow-disk=170ms", 4)] {
        let net = start_pair([10, 10], &[]);
        net.wait_for_height(1);
        let (slow, started) = (&net.nodes[0], Instant::now());
        let path = format!("/misbehave?spec={}", encode(&format!("\"{spec}\"")));
        block_until(spec, || slow.result(&path));
        let committed = || slow.log().matches("committed height=").count();
        let before = committed();
        block_until(spec, || committed() > before + blocks);
        assert!(
            started.elapsed() >= Duration::from_secs(2),
            "{spec}: {:?}",
            started.elapsed()
        );
    }
}

#[test]
#[ignore = "starts node processes"]
#[cfg(target_os = "linux")]
fn a_memory_leak_grows_with_each_block() {
    let mut net = Net::new(&[10, 0], &mesh(2));
    net.nodes[0].start();
    net.nodes[1].start_with(&["leak-memory=16", "freeze@8"]);
    net.wait_for_height(8);
    let mib = |index: usize| {
        let pid = net.nodes[index].child.as_ref().unwrap().id();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        resident.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
    };
    assert!(mib(1) > mib(0) + 64, "{} MiB, and {} without a leak", mib(1), mib(0));
}

#[test]
#[ignore = "starts node processes"]
fn clock_skew_appears_in_block_timestamps() {
    let hour = Duration::from_secs(3600);
    let now = SystemTime::now();
    for (spec, expected) in [("clock=1h", now + hour), ("clock=-1h", now - hour)] {
        let mut net = Net::new(&[10], &Vec::new());
        net.nodes[0].start_with(&[spec]);
        net.wait_for_height(1);
        let chain = block_until("its block", || {
            net.nodes[0].result("/blockchain?minHeight=1&maxHeight=1")
        });
        let text = chain["block_metas"][0]["header"]["time"].as_str().unwrap();
        let time = humantime::parse_rfc3339(text).unwrap();
        assert!(
            (expected - hour / 4..expected + hour / 4).contains(&time),
            "{spec}: {text}"
        );
    }
}
