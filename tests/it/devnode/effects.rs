//! Misbehaviours of which the judge rightly finds nothing do what they say. Times are bounded from below only, which a busy machine cannot break.

use super::*;

fn holds(what: &str, mut condition: impl FnMut() -> bool) {
    until(what, || condition().then_some(()).ok_or_else(|| "no".to_owned()));
}

/// Two linked validators, of which the first has these orders. No round ends for being slow.
fn pair(powers: [u64; 2], orders: &[&str]) -> Net {
    let patient = |_: usize, config: &mut Config| config.timeout_propose = Some(LIMIT);
    let mut net = Net::with(&powers, &mesh(2), |_, _, address| address, patient);
    net.nodes[0].start_with(orders);
    net.nodes[1].start();
    net
}

/// Whether a node has taken in a `Vote` or a `Proposal` of another, or of its own.
fn heard(node: &Node, kind: &str, of: &Node) -> bool {
    let status = until("its address", || of.result("/status"));
    let signer = if kind == "Vote" { "voter" } else { "proposer" };
    let wal = std::fs::read_to_string(node.home.join("data/wal.jsonl")).unwrap_or_default();
    let mut records = wal.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.any(|record| record["entry"][kind][signer] == status["validator_info"]["address"])
}

fn linked(node: &Node) {
    holds("a link", || {
        node.result("/net_info").is_ok_and(|info| info["n_peers"] == "1")
    });
}

fn behave(node: &Node) {
    until("it behaves", || node.result("/behave"));
}

#[test]
#[ignore = "starts node processes"]
fn a_frozen_node_keeps_transactions_until_it_behaves() {
    let mut net = Net::new(&[10, 0], &mesh(2));
    net.nodes[1].start_with(&["freeze"]);
    net.nodes[0].start();
    linked(&net.nodes[1]);
    let answer = net.nodes[1].result("/broadcast_tx_sync?tx=0x613d62").unwrap();
    let tx = format!("/tx?hash=0x{}", answer["hash"].as_str().unwrap());
    let validator = &mut net.nodes[0];
    for link in ["that was there", "that is new"] {
        linked(validator);
        validator.reach(until("its height", || validator.height()) + 4);
        assert!(validator.result(&tx).is_err(), "passed on over a link {link}");
        validator.kill();
        validator.start();
    }
    linked(validator);
    behave(&net.nodes[1]);
    until("the transaction", || net.nodes[0].result(&tx));
}

#[test]
#[ignore = "starts node processes"]
fn a_frozen_node_keeps_its_votes_until_it_behaves() {
    let mut net = Net::new(&[10, 10], &mesh(2));
    net.nodes[0].start();
    holds("its vote", || heard(&net.nodes[0], "Vote", &net.nodes[0]));
    misbehave(&net.nodes[0], "freeze");
    net.nodes[1].start();
    let [frozen, other] = &net.nodes[..] else { panic!() };
    linked(frozen);
    holds("the other's vote", || heard(other, "Vote", other));
    assert!(!heard(other, "Vote", frozen));
    behave(frozen);
    net.reach(2);
    assert!(heard(other, "Vote", frozen));
}

#[test]
#[ignore = "starts node processes"]
fn what_is_withheld_or_not_due_is_not_heard() {
    for (order, kept, sent) in [
        ("withhold-votes:node-1", "Vote", "Proposal"),
        ("withhold-proposals:node-1", "Proposal", "Vote"),
        ("delay-votes=1h", "Vote", "Proposal"),
        ("delay-proposals=1h", "Proposal", "Vote"),
    ] {
        // The first decides alone.
        let net = pair([10, 1], &[order]);
        let [liar, victim] = &net.nodes[..] else { panic!() };
        holds(order, || heard(victim, sent, liar));
        net.grow(4);
        assert!(!heard(victim, kept, liar), "{order}");
        behave(liar);
        holds(order, || heard(victim, kept, liar));
    }
}

#[test]
#[ignore = "starts node processes"]
fn what_is_slow_makes_blocks_late() {
    // Each block needs a vote of the first, and three of its writes; every second one its proposal. One more may be under way.
    for (order, blocks) in [("delay-votes=1s", 2), ("delay-proposals=2s", 2), ("slow-disk=170ms", 4)] {
        let net = pair([10, 10], &[]);
        net.reach(1);
        let (slow, begun) = (&net.nodes[0], Instant::now());
        let path = format!("/misbehave?spec={}", encode(&format!("\"{order}\"")));
        until(order, || slow.result(&path));
        let committed = || slow.log().matches("committed height=").count();
        let before = committed();
        holds(order, || committed() > before + blocks);
        assert!(
            begun.elapsed() >= Duration::from_secs(2),
            "{order}: {:?}",
            begun.elapsed()
        );
    }
}

#[test]
#[ignore = "starts node processes"]
#[cfg(target_os = "linux")]
fn a_leak_takes_memory_with_each_block() {
    let mut net = Net::new(&[10, 0], &mesh(2));
    net.nodes[0].start();
    net.nodes[1].start_with(&["leak-memory=16", "freeze@8"]);
    net.reach(8);
    let mib = |index: usize| usage(net.nodes[index].child.as_ref().unwrap().id()).1 / 1024;
    assert!(mib(1) > mib(0) + 64, "{} MiB, and {} without a leak", mib(1), mib(0));
}

#[test]
#[ignore = "starts node processes"]
fn a_wrong_clock_shows_in_blocks() {
    let hour = Duration::from_secs(3600);
    let now = SystemTime::now();
    for (order, meant) in [("clock=1h", now + hour), ("clock=-1h", now - hour)] {
        let mut net = Net::new(&[10], &Vec::new());
        net.nodes[0].start_with(&[order]);
        net.reach(1);
        let chain = until("its block", || {
            net.nodes[0].result("/blockchain?minHeight=1&maxHeight=1")
        });
        let text = chain["block_metas"][0]["header"]["time"].as_str().unwrap();
        let time = humantime::parse_rfc3339(text).unwrap();
        assert!((meant - hour / 4..meant + hour / 4).contains(&time), "{order}: {text}");
    }
}
