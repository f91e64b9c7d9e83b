//! Runs devnode processes on real sockets under kills, partitions and misbehaviors.

mod effects;
mod misbehaviors;
#[cfg(target_os = "linux")]
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use rand::RngExt as _;
use serde_json::Value;
use trialnet_devnode::{Config, Genesis, GenesisValidator, KeyFile, PeerConfig};

use crate::support::{self, is_full_suite, rng};
use crate::wait::block_until;

/// The timeout of each wait. It allows for a busy host; a passing test needs far less.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a request that is not expected to get a response.
const NO_RESPONSE: Duration = Duration::from_secs(2);

/// A node's home directory, addresses and process (`None` while it is down).
struct Node {
    name: String,
    home: PathBuf,
    rpc: SocketAddr,
    p2p: SocketAddr,
    child: Option<Child>,
}

impl Node {
    fn start(&mut self) {
        self.start_with(&[]);
    }

    fn start_with(&mut self, misbehave: &[&str]) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.home.join("log"))
            .unwrap();
        let mut command = support::trialnet(&self.home);
        command.arg("devnode").arg("--home").arg(&self.home);
        for spec in misbehave {
            command.args(["--misbehave", spec]);
        }
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        self.child = Some(child.unwrap());
    }

    /// Sends SIGKILL and waits for the process to exit.
    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Sends a GET request and returns the HTTP status and the body.
    fn get(&self, path: &str) -> Result<(u16, Value), String> {
        http_request(
            self.rpc,
            &format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"),
        )
    }

    fn is_unresponsive(&self) -> bool {
        let request = "GET /status HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        !matches!(http_request_with_timeout(self.rpc, request, NO_RESPONSE), Ok((200, _)))
    }

    fn result(&self, path: &str) -> Result<Value, String> {
        let (status, body) = self.get(path).map_err(|e| format!("{} {path}: {e}", self.name))?;
        match body.get("result") {
            Some(result) if status == 200 => Ok(result.clone()),
            _ => Err(format!("{} {path}: {status} {body}", self.name)),
        }
    }

    fn height(&self) -> Result<u64, String> {
        let status = self.result("/status")?;
        number(&status["sync_info"]["latest_block_height"])
    }

    fn wait_for_height(&self, height: u64) {
        block_until(&format!("{} at height {height}", self.name), || {
            let now = self.height()?;
            if now >= height { Ok(()) } else { Err(format!("{now}")) }
        });
    }

    fn hash(&self, height: u64) -> Result<String, String> {
        let chain = self.result(&format!("/blockchain?minHeight={height}&maxHeight={height}"))?;
        Ok(chain["block_metas"][0]["block_id"]["hash"]
            .as_str()
            .ok_or("no hash")?
            .to_owned())
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let log = self.log();
            let tail = log.lines().rev().take(25).collect::<Vec<_>>();
            println!("--- {}", self.name);
            for line in tail.iter().rev() {
                println!("{line}");
            }
        }
    }
}

fn number(value: &Value) -> Result<u64, String> {
    let text = value.as_str().ok_or(format!("{value} is not a string"))?;
    text.parse().map_err(|_| format!("{text} is not a number"))
}

fn http_request(to: SocketAddr, request: &str) -> Result<(u16, Value), String> {
    http_request_with_timeout(to, request, TIMEOUT)
}

fn http_request_with_timeout(to: SocketAddr, request: &str, timeout: Duration) -> Result<(u16, Value), String> {
    let mut stream = TcpStream::connect_timeout(&to, timeout).map_err(|e| e.to_string())?;
    stream.set_read_timeout(Some(timeout)).unwrap();
    stream.write_all(request.as_bytes()).map_err(|e| e.to_string())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).map_err(|e| e.to_string())?;
    let response = String::from_utf8_lossy(&response);
    let status = response.split(' ').nth(1).and_then(|s| s.parse().ok());
    let (_, body) = response.split_once("\r\n\r\n").ok_or("no body")?;
    Ok((
        status.ok_or("no status")?,
        serde_json::from_str(body).unwrap_or(Value::Null),
    ))
}

/// Percent-encodes every byte of `text`.
fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// A network whose nodes are not started yet.
struct Net {
    nodes: Vec<Node>,
    keys: Vec<KeyFile>,
    dir: tempfile::TempDir,
}

/// Links as `(dialer, listener)` node indices.
type Links = Vec<(usize, usize)>;

fn mesh(count: usize) -> Links {
    (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b))).collect()
}

fn line(count: usize) -> Links {
    (1..count).map(|b| (b - 1, b)).collect()
}

impl Net {
    /// Creates one node per entry of `powers`. A node with power 0 is a full node.
    fn new(powers: &[u64], links: &Links) -> Self {
        Self::with_options(powers, links, |_, _, address| address, |_, _| {})
    }

    fn with_options(
        powers: &[u64],
        links: &Links,
        mut route: impl FnMut(usize, usize, SocketAddr) -> SocketAddr,
        configure: impl Fn(usize, &mut Config),
    ) -> Self {
        static COUNTER: AtomicU16 = AtomicU16::new(0);
        // Derives the address block and ports from the PID, so that concurrent tests do not collide.
        let pid = std::process::id();
        let block = pid % 250 + 1;
        let group = u16::try_from(pid / 250 % 150).unwrap();
        let port = 20_000 + group * 200 + COUNTER.fetch_add(2, Ordering::Relaxed) % 200;
        let dir = tempfile::tempdir().unwrap();
        let mut rng = rng();
        let keys: Vec<KeyFile> = powers.iter().map(|_| KeyFile::from_seed(rng.random())).collect();
        let nodes: Vec<Node> = (0..powers.len())
            .map(|index| Node {
                name: format!("node-{index}"),
                home: dir.path().join(index.to_string()),
                p2p: format!("127.77.{block}.{}:{port}", index + 1).parse().unwrap(),
                rpc: format!("127.77.{block}.{}:{}", index + 1, port + 1).parse().unwrap(),
                child: None,
            })
            .collect();
        let validators = powers.iter().enumerate().filter(|(_, power)| **power > 0);
        let genesis = Genesis {
            chain_id: "test".into(),
            genesis_time: SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000),
            validators: validators
                .map(|(index, power)| GenesisValidator {
                    name: nodes[index].name.clone(),
                    public_key: keys[index].public_key(),
                    power: *power,
                })
                .collect(),
        };
        for (index, node) in nodes.iter().enumerate() {
            let required = serde_json::json!({
                "name": node.name,
                "chain_id": "test",
                "p2p_listen": node.p2p.to_string(),
                "rpc_listen": node.rpc.to_string(),
            });
            let mut config: Config = serde_json::from_value(required).unwrap();
            config.block_time = Duration::from_millis(100);
            for (_, to) in links.iter().filter(|(from, _)| *from == index) {
                config.peers.push(PeerConfig {
                    name: nodes[*to].name.clone(),
                    public_key: keys[*to].public_key(),
                    address: route(index, *to, nodes[*to].p2p).to_string(),
                });
            }
            configure(index, &mut config);
            std::fs::create_dir(&node.home).unwrap();
            write_json(&node.home.join("config.json"), &config);
            write_json(&node.home.join("key.json"), &keys[index]);
            write_json(&node.home.join("genesis.json"), &genesis);
        }
        Self { nodes, keys, dir }
    }

    fn start(&mut self) {
        for node in &mut self.nodes {
            node.start();
        }
    }

    /// Waits until every running node reaches `height`.
    fn wait_for_height(&self, height: u64) {
        for node in self.nodes.iter().filter(|n| n.child.is_some()) {
            node.wait_for_height(height);
        }
    }

    /// Returns the maximum height of the running nodes.
    fn max_height(&self) -> u64 {
        let running = self.nodes.iter().filter(|n| n.child.is_some());
        running.filter_map(|n| n.height().ok()).max().unwrap_or(0)
    }

    /// Waits until every running node is `blocks` above the current maximum height.
    fn wait_for_blocks(&self, blocks: u64) {
        self.wait_for_height(self.max_height() + blocks);
    }

    /// Checks that at most one more block is committed during `duration`.
    fn assert_halted(&self, duration: Duration) {
        let top = self.max_height();
        let end = Instant::now() + duration;
        while Instant::now() < end {
            let now = self.max_height();
            assert!(now <= top + 1, "height rose from {top} to {now} without a quorum");
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Checks that all running nodes agree on the latest block hashes and on the app hash.
    fn assert_agreement(&self) {
        let running: Vec<&Node> = self.nodes.iter().filter(|n| n.child.is_some()).collect();
        let common = running.iter().map(|n| n.height().unwrap()).min().unwrap();
        for height in common.saturating_sub(10).max(1)..=common {
            let hashes: BTreeSet<String> = running.iter().map(|n| n.hash(height).unwrap()).collect();
            assert_eq!(hashes.len(), 1, "height {height}: {hashes:?}");
        }
        let results: BTreeSet<String> = running
            .iter()
            .map(|n| n.result(&format!("/block_results?height={common}")).unwrap())
            .map(|r| r["app_hash"].to_string())
            .collect();
        assert_eq!(results.len(), 1, "state at {common}: {results:?}");
    }
}

fn write_json(path: &Path, value: &impl serde::Serialize) {
    std::fs::write(path, serde_json::to_vec_pretty(value).unwrap()).unwrap();
}

#[test]
#[ignore = "starts node processes"]
fn four_validators_make_progress_and_agree() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.start();
    net.wait_for_height(6);
    net.assert_agreement();
    let node = &net.nodes[2];
    block_until("all peers", || {
        let info = node.result("/net_info")?;
        let count = number(&info["n_peers"])?;
        if count == 3 {
            Ok(())
        } else {
            Err(format!("{count} peers"))
        }
    });
    let status = node.result("/status").unwrap();
    assert_eq!(status["node_info"]["moniker"], "node-2");
    assert_eq!(status["node_info"]["network"], "test");
    assert_eq!(status["validator_info"]["voting_power"], "10");
    assert_eq!(status["sync_info"]["catching_up"], false);
    let chain = node.result("/blockchain?minHeight=2&maxHeight=4").unwrap();
    let metas = chain["block_metas"].as_array().unwrap();
    assert_eq!(metas.len(), 3);
    assert_eq!(metas[0]["header"]["height"], "4", "newest first");
    assert_eq!(
        metas[0]["header"]["last_block_id"]["hash"],
        metas[1]["block_id"]["hash"]
    );
    let commit = node.result("/commit?height=3").unwrap();
    assert_eq!(
        commit["signed_header"]["commit"]["block_id"]["hash"],
        metas[1]["block_id"]["hash"]
    );
    assert_eq!(
        commit["signed_header"]["commit"]["signatures"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    let state = node.result("/consensus_state").unwrap();
    assert!(
        state["round_state"]["proposer"]["name"]
            .as_str()
            .unwrap()
            .starts_with("node-")
    );
    let (status, error) = node.get("/block?height=100000").unwrap();
    assert_eq!(status, 500);
    assert!(
        error["error"]["data"]
            .as_str()
            .unwrap()
            .contains("current blockchain height")
    );
    assert_eq!(node.get("/invalid").unwrap().0, 404);
    assert_eq!(node.get("/commit?height=x").unwrap().0, 500);
}

#[test]
#[ignore = "starts node processes"]
fn the_chain_survives_one_kill_halts_at_two_and_recovers() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.start();
    net.wait_for_height(3);
    net.nodes[3].kill();
    net.wait_for_blocks(5);
    net.nodes[2].kill();
    net.assert_halted(Duration::from_secs(2));
    net.nodes[2].start();
    net.wait_for_blocks(5);
    net.nodes[3].start();
    net.wait_for_blocks(5);
    net.assert_agreement();
}

#[test]
#[ignore = "starts node processes"]
fn a_repeatedly_killed_validator_never_double_votes() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.start();
    net.wait_for_height(2);
    for turn in 0..12_u64 {
        // Varies the delay so that kills hit every consensus phase.
        thread::sleep(Duration::from_millis(37 * turn % 230));
        for victim in &mut net.nodes[..2] {
            victim.kill();
        }
        for victim in &mut net.nodes[..2] {
            victim.start();
        }
        block_until("its RPC", || net.nodes[0].height());
    }
    net.wait_for_blocks(12);
    net.assert_agreement();
    let mut votes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut own = 0;
    for node in &net.nodes {
        let wal = std::fs::read_to_string(node.home.join("data/wal.jsonl")).unwrap();
        let id = node.result("/status").unwrap()["validator_info"]["address"].clone();
        for line in wal.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let record: Value = serde_json::from_str(line).unwrap();
            let vote = &record["entry"]["Message"]["Vote"]["message"];
            if vote.is_object() {
                own += usize::from(vote["voter"] == id);
                let key = ["voter", "height", "round", "kind"].map(|k| vote[k].to_string());
                votes
                    .entry(key.join(" "))
                    .or_default()
                    .insert(vote["value"].to_string());
            }
        }
    }
    assert!(own > 20 && votes.len() > 60, "{own} own votes, {} votes", votes.len());
    for (vote, values) in votes {
        assert_eq!(values.len(), 1, "voted twice: {vote}: {values:?}");
    }
    assert!(!net.nodes.iter().any(|n| n.log().contains("voted twice")));
}

/// Simulates a force-deleted pod: its replacement starts on the same volume while the old process still runs.
#[test]
#[ignore = "starts node processes"]
fn a_second_node_on_the_same_data_waits_for_the_first_to_exit() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.start();
    net.wait_for_height(2);
    let first = net.nodes[0].home.clone();
    let home = net.dir.path().join("successor");
    std::fs::create_dir(&home).unwrap();
    for file in ["key.json", "genesis.json"] {
        std::fs::copy(first.join(file), home.join(file)).unwrap();
    }
    std::os::unix::fs::symlink(first.join("data"), home.join("data")).unwrap();
    let elsewhere = |address: SocketAddr| SocketAddr::new([127, 77, 251, 1].into(), address.port());
    let mut successor = Node {
        name: "successor".into(),
        rpc: elsewhere(net.nodes[0].rpc),
        p2p: elsewhere(net.nodes[0].p2p),
        home: home.clone(),
        child: None,
    };
    let text = std::fs::read(first.join("config.json")).unwrap();
    let mut config: Config = serde_json::from_slice(&text).unwrap();
    (config.rpc_listen, config.p2p_listen) = (successor.rpc.to_string(), successor.p2p.to_string());
    write_json(&home.join("config.json"), &config);

    successor.start();
    block_until("the successor to detect the locked data", || {
        let log = successor.log();
        if log.contains("the data directory is locked by another node") {
            Ok(())
        } else {
            Err(log)
        }
    });
    net.wait_for_blocks(3);
    assert!(successor.is_unresponsive(), "two nodes are running with the same key");
    net.nodes[0].kill();
    net.nodes.push(successor);
    net.wait_for_blocks(3);
    net.assert_agreement();
}

#[test]
#[ignore = "starts node processes"]
fn a_full_node_catches_up_after_a_late_start_torn_write_or_wipe() {
    let mut links = mesh(4);
    links.push((4, 1));
    let mut net = Net::new(&[10, 10, 10, 10, 0], &links);
    for node in &mut net.nodes[..4] {
        node.start();
    }
    net.wait_for_height(12);
    net.nodes[4].start();
    net.wait_for_blocks(2);
    net.assert_agreement();
    net.nodes[4].kill();
    let blocks = net.nodes[4].home.join("data/blocks.jsonl");
    let text = std::fs::read(&blocks).unwrap();
    std::fs::write(&blocks, &text[..text.len() - 20]).unwrap();
    net.nodes[4].start();
    net.wait_for_blocks(2);
    net.assert_agreement();
    let status = net.nodes[4].result("/status").unwrap();
    assert_eq!(status["validator_info"]["voting_power"], "0");
    // The node also recovers from losing all its data.
    net.nodes[4].kill();
    std::fs::remove_dir_all(net.nodes[4].home.join("data")).unwrap();
    net.nodes[4].start();
    net.wait_for_blocks(2);
    net.assert_agreement();
}

#[test]
#[ignore = "starts node processes"]
fn full_nodes_relay_consensus_messages_and_transactions() {
    // v - f - v - f - v - f - v: no two validators are linked.
    let mut net = Net::new(&[10, 0, 10, 0, 10, 0, 10], &line(7));
    net.start();
    net.wait_for_height(5);
    let response = net.nodes[0].result("/broadcast_tx_sync?tx=0x613d62").unwrap();
    let hash = response["hash"].as_str().unwrap().to_owned();
    block_until("the transaction", || net.nodes[6].result(&format!("/tx?hash=0x{hash}")));
    net.assert_agreement();
    // Killing a relay splits the line into two halves without a quorum. Restarting it restores progress.
    net.nodes[3].kill();
    net.assert_halted(Duration::from_secs(2));
    net.nodes[3].start();
    net.wait_for_blocks(4);
    net.assert_agreement();
}

/// Starts a TCP proxy to `target` that stops forwarding while the flag is set, and returns its address.
fn proxy(target: SocketAddr, blocked: &Arc<AtomicBool>) -> SocketAddr {
    fn pump(mut from: TcpStream, mut to: TcpStream, blocked: &AtomicBool) {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            while blocked.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(10));
            }
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _gone = to.shutdown(std::net::Shutdown::Both);
        let _gone = from.shutdown(std::net::Shutdown::Both);
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let blocked = Arc::clone(blocked);
    thread::spawn(move || {
        while let Ok((near, _)) = listener.accept() {
            let blocked = Arc::clone(&blocked);
            thread::spawn(move || {
                let Ok(far) = TcpStream::connect(target) else { return };
                let (near2, far2) = (near.try_clone().unwrap(), far.try_clone().unwrap());
                let blocked2 = Arc::clone(&blocked);
                thread::spawn(move || pump(near2, far2, &blocked2));
                pump(far, near, &blocked);
            });
        }
    });
    address
}

#[test]
#[ignore = "starts node processes"]
fn an_even_partition_halts_the_chain_until_it_is_healed() {
    for pause in [2, 8] {
        let blocked = Arc::new(AtomicBool::new(false));
        let mut net = Net::with_options(
            &[10; 4],
            &mesh(4),
            |from, to, address| {
                if from < 2 && to >= 2 {
                    proxy(address, &blocked)
                } else {
                    address
                }
            },
            |_, _| {},
        );
        net.start();
        net.wait_for_height(3);
        blocked.store(true, Ordering::Relaxed);
        net.assert_halted(Duration::from_secs(pause));
        blocked.store(false, Ordering::Relaxed);
        let released = Instant::now();
        net.wait_for_blocks(3);
        println!(
            "partitioned for {pause} s: three more blocks {:?} after the heal",
            released.elapsed()
        );
        net.assert_agreement();
    }
}

#[test]
#[ignore = "starts node processes"]
fn nodes_that_dial_each_other_keep_one_connection() {
    let mut links = mesh(3);
    links.extend(mesh(3).into_iter().map(|(a, b)| (b, a)));
    let mut net = Net::new(&[10; 3], &links);
    net.start();
    net.wait_for_height(3);
    for _ in 0..3 {
        net.nodes[1].kill();
        net.nodes[1].start();
        net.wait_for_blocks(2);
    }
    for node in &net.nodes {
        block_until("two peers", || {
            let info = node.result("/net_info")?;
            if info["n_peers"] == "2" {
                Ok(())
            } else {
                Err(info.to_string())
            }
        });
    }
}

#[test]
#[ignore = "starts node processes"]
fn a_peer_with_a_different_genesis_is_rejected() {
    let mut links = mesh(4);
    links.push((4, 0));
    let mut net = Net::new(&[10, 10, 10, 10, 0], &links);
    let path = net.nodes[4].home.join("genesis.json");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace("\"power\": 10", "\"power\": 11")).unwrap();
    net.start();
    for node in &net.nodes[..4] {
        node.wait_for_height(3);
    }
    block_until("the refusal", || {
        let log = net.nodes[0].log();
        if log.contains("rejected an inbound connection") {
            Ok(())
        } else {
            Err(log)
        }
    });
    assert_eq!(net.nodes[4].height(), Ok(0));
}

#[test]
#[ignore = "starts node processes"]
fn malformed_input_does_not_crash_a_node() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.start();
    net.wait_for_height(2);
    let garbage: [&[u8]; 4] = [
        b"GET / HTTP/1.1\r\n\r\n",
        &[0xff; 64],
        &[0, 0, 0, 2, b'{', b'}'],
        &[0, 0, 0, 10, 1],
    ];
    for bytes in garbage {
        for address in [net.nodes[0].p2p, net.nodes[0].rpc] {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(bytes).unwrap();
        }
    }
    let huge = "x".repeat(3_000_000);
    let post = format!("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 3000000\r\n\r\n{huge}");
    let _refused = http_request_with_timeout(net.nodes[0].rpc, &post, NO_RESPONSE);
    for body in ["", "[3]", "{\"method\":3}"] {
        let length = body.len();
        let request =
            format!("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
        assert_eq!(http_request(net.nodes[0].rpc, &request).unwrap().0, 500);
    }
    net.wait_for_blocks(3);
    assert!(!net.nodes[0].log().contains("panicked"));
}

#[test]
#[ignore = "starts node processes"]
fn a_node_exits_promptly_and_cleanly_on_sigterm() {
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;
    let mut net = Net::new(&[10], &Vec::new());
    net.start();
    net.wait_for_height(2);
    let mut child = net.nodes[0].child.take().unwrap();
    let before = Instant::now();
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGTERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    if is_full_suite() {
        assert!(before.elapsed() < Duration::from_secs(2), "{:?}", before.elapsed());
    }
    assert!(net.dir.path().exists());
}

fn misbehave(node: &Node, spec: &str) {
    node.result(&format!("/misbehave?spec={}", encode(&format!("\"{spec}\""))))
        .unwrap();
}

#[test]
fn a_node_with_a_mismatched_chain_id_exits_with_an_error() {
    let mut net = Net::with_options(
        &[10],
        &Vec::new(),
        |_, _, a| a,
        |_, config| {
            config.chain_id = "other".into();
        },
    );
    net.start();
    let mut child = net.nodes[0].child.take().unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    let log = net.nodes[0].log();
    assert!(
        log.contains(" ERROR stopped error=config.json has the chain ID 'other'"),
        "{log}"
    );
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn transactions_are_committed_and_change_validators() {
        let mut links = mesh(4);
        links.push((4, 0));
        let mut net = Net::new(&[10, 10, 10, 10, 0], &links);
        net.start();
        net.wait_for_height(2);
        let send = |node: &Node, tx: &str| -> Value {
            node.result(&format!("/broadcast_tx_sync?tx={}", encode(&format!("\"{tx}\""))))
                .unwrap()
        };
        let find = |node: &Node, response: &Value| -> Value {
            let hash = response["hash"].as_str().unwrap().to_owned();
            block_until("the transaction", || node.result(&format!("/tx?hash=0x{hash}")))
        };
        // Submits to a full node and queries another node.
        let response = send(&net.nodes[4], "colour=blue");
        assert_eq!(response["code"], 0);
        let found = find(&net.nodes[2], &response);
        assert_eq!(found["tx_result"]["code"], 0);
        let again = encode("\"colour=blue\"");
        let (_, error) = net.nodes[2].get(&format!("/broadcast_tx_sync?tx={again}")).unwrap();
        assert_eq!(error["error"]["data"], "tx already exists in cache");
        // "b=c" by POST.
        let body = r#"{"jsonrpc":"2.0","id":7,"method":"broadcast_tx_sync","params":{"tx":"Yj1j"}}"#;
        let post = format!(
            "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        );
        let (status, response) = http_request(net.nodes[1].rpc, &post).unwrap();
        assert_eq!((status, &response["id"]), (200, &Value::from(7)));
        find(&net.nodes[3], &response["result"]);

        let key = net.keys[4].public_key().base64();
        let unknown = send(&net.nodes[0], &format!("val=ed25519!{key}!0"));
        assert_eq!(unknown["code"], 5, "{unknown}");
        let response = send(&net.nodes[0], &format!("val=ed25519!{key}!7"));
        let height = number(&find(&net.nodes[0], &response)["height"]).unwrap();
        net.wait_for_height(height + 3);
        for (at, count) in [(height, "4"), (height + 1, "4"), (height + 2, "5")] {
            let set = net.nodes[1].result(&format!("/validators?height={at}")).unwrap();
            assert_eq!(set["total"], count, "at {at}, change in block {height}");
        }
        let status = net.nodes[4].result("/status").unwrap();
        assert_eq!(status["validator_info"]["voting_power"], "7");
        // The new validator votes.
        block_until("a vote of the new validator", || {
            let wal = std::fs::read_to_string(net.nodes[4].home.join("data/wal.jsonl"));
            let me = status["validator_info"]["address"].as_str().unwrap();
            let voter = format!("\"voter\":\"{me}\"");
            wal.unwrap_or_default().contains(&voter)
        });
        net.wait_for_blocks(6);
        net.assert_agreement();
    }
}
