use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Query, State};
use axum::http::Uri;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use trialnet_model::definition::query;
use trialnet_model::record::Header;
use trialnet_testutil::{HANG_GUARD, Relay, reserve_port, step_clock};

use super::*;

/// The behavior of a fake node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Healthy,
    Hang,
    Garbage,
    Redirect,
    Endless,
    Error,
}

/// The state of a fake node.
#[derive(Clone, Debug)]
struct Fake {
    mode: Mode,
    height: u64,
    earliest: u64,
    /// Whether the status claims that the node has every block.
    hides_pruning: bool,
    /// The height from which its hashes diverge.
    fork_from: u64,
    /// Whether its `/block_results` has the state (0.38) or not (0.37).
    states: bool,
    peers: Vec<&'static str>,
    power: u64,
    /// The number of requests, by path.
    requests: BTreeMap<String, usize>,
}

impl Fake {
    fn at(height: u64) -> Self {
        Self {
            mode: Mode::Healthy,
            height,
            earliest: 1,
            hides_pruning: false,
            fork_from: u64::MAX,
            states: true,
            peers: vec!["b", "a"],
            power: 10,
            requests: BTreeMap::new(),
        }
    }

    fn hash(&self, height: u64) -> String {
        let odd = if height >= self.fork_from { "0D" } else { "00" };
        if height == 0 {
            String::new()
        } else {
            format!("{odd}{height:062X}")
        }
    }

    fn respond(&self, path: &str, query: &BTreeMap<String, String>) -> Value {
        let number = |key: &str| query.get(key).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        match path {
            "/status" => json!({
                "node_info": { "network": "test", "version": "1", "moniker": "me" },
                "sync_info": {
                    "latest_block_height": self.height.to_string(),
                    "latest_block_hash": self.hash(self.height),
                    "earliest_block_height": (if self.hides_pruning { 1 } else { self.earliest }).to_string(),
                    "catching_up": false,
                },
            }),
            "/blockchain" => {
                let from = number("minHeight").max(self.earliest);
                let to = number("maxHeight").min(self.height);
                let meta = |height: u64| {
                    json!({
                        "block_id": { "hash": self.hash(height) },
                        "header": {
                            "height": height.to_string(),
                            "time": "2025-01-01T00:00:00Z",
                            "last_block_id": { "hash": self.hash(height - 1) },
                        },
                    })
                };
                json!({ "block_metas": (from..=to).rev().take(20).map(meta).collect::<Vec<_>>() })
            }
            "/block_results" if self.states => {
                json!({ "height": number("height").to_string(), "app_hash": "AgAAAAAAAAA=" })
            }
            "/block_results" => json!({ "height": number("height").to_string() }),
            "/abci_info" => json!({
                "response": { "last_block_height": self.height.to_string(), "last_block_app_hash": "AgAAAAAAAAA=" },
            }),
            "/net_info" => {
                let peers = self
                    .peers
                    .iter()
                    .map(|name| json!({ "node_info": { "moniker": name } }));
                json!({ "n_peers": self.peers.len().to_string(), "peers": peers.collect::<Vec<_>>() })
            }
            "/validators" => json!({
                "block_height": self.height.to_string(),
                "total": "2",
                "validators": [
                    { "address": "AA", "pub_key": { "value": "a-key" }, "voting_power": self.power.to_string() },
                    { "address": "BB", "pub_key": { "value": "b-key" }, "voting_power": "5" },
                ],
            }),
            other => panic!("unexpected request for {other}"),
        }
    }
}

/// A fake node, served on its own port.
#[derive(Clone)]
struct Node(Arc<Mutex<Fake>>);

impl Node {
    /// Serves until the handle is aborted.
    fn serve(&self, listener: TcpListener) -> JoinHandle<()> {
        let router = Router::new().fallback(handle).with_state(self.clone());
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() })
    }

    fn change<T>(&self, change: impl FnOnce(&mut Fake) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn request_count(&self, path: &str) -> usize {
        self.change(|fake| fake.requests.get(path).copied().unwrap_or(0))
    }
}

async fn handle(State(node): State<Node>, uri: Uri, Query(query): Query<BTreeMap<String, String>>) -> Response {
    let (mode, result) = node.change(|fake| {
        *fake.requests.entry(uri.path().to_owned()).or_default() += 1;
        (fake.mode, fake.respond(uri.path(), &query))
    });
    match mode {
        Mode::Healthy => axum::Json(json!({ "jsonrpc": "2.0", "id": -1, "result": result })).into_response(),
        Mode::Hang => std::future::pending().await,
        Mode::Garbage => "<html>".into_response(),
        Mode::Redirect => axum::response::Redirect::temporary("/status").into_response(),
        Mode::Endless => {
            let chunk = Bytes::from(vec![b' '; 256 * 1024]);
            let endless = futures::stream::repeat_with(move || Ok::<_, std::io::Error>(chunk.clone()));
            Response::new(Body::from_stream(endless))
        }
        Mode::Error => axum::Json(json!({ "error": { "code": -1, "message": "no" } })).into_response(),
    }
}

/// A network of fake nodes `n0`, `n1`… under observation.
struct Net {
    nodes: Vec<Node>,
    addresses: Vec<SocketAddr>,
    records: mpsc::Receiver<Record>,
    recorded: Vec<Record>,
    cancel: CancellationToken,
    observer: JoinHandle<()>,
}

impl Net {
    async fn of(fakes: Vec<Fake>) -> Self {
        Self::with(fakes, Ms(20)).await
    }

    async fn with(fakes: Vec<Fake>, interval: Ms) -> Self {
        let mut nodes = Vec::new();
        let mut addresses = Vec::new();
        let mut targets = Vec::new();
        for (index, fake) in fakes.into_iter().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let node = Node(Arc::new(Mutex::new(fake)));
            node.serve(listener);
            nodes.push(node);
            addresses.push(address);
            targets.push(Target {
                node: format!("n{index}").into(),
                endpoint: address.into(),
                client: trialnet_model::definition::query::BuiltinClient::Cometbft.into(),
            });
        }
        Self::observe_targets(nodes, addresses, targets, interval)
    }

    fn observe_targets(nodes: Vec<Node>, addresses: Vec<SocketAddr>, targets: Vec<Target>, interval: Ms) -> Self {
        Self::with_depth(0, nodes, addresses, targets, interval)
    }

    /// Starts an observer that skips the top `depth` blocks.
    fn with_depth(
        depth: u64,
        nodes: Vec<Node>,
        addresses: Vec<SocketAddr>,
        targets: Vec<Target>,
        interval: Ms,
    ) -> Self {
        let (out, records) = mpsc::channel(64);
        let cancel = CancellationToken::new();
        // Only a node that hangs from the start is meant to run into the RPC timeout.
        let hangs = nodes.iter().any(|node| node.change(|fake| fake.mode == Mode::Hang));
        let config = Config {
            records_branches: false,
            targets,
            interval,
            timeout: if hangs { Ms(500) } else { HANG_GUARD },
            validators: BTreeMap::from([("AA".to_owned(), "n0".into())]),
            depth,
            initial_height: Some(1),
            tested: Default::default(),
        };
        let observer = observe(config, Clock::start(), out, cancel.clone());
        Self {
            nodes,
            addresses,
            records,
            recorded: Vec::new(),
            cancel,
            observer,
        }
    }

    /// Collects records until `fits` accepts them; panics on timeout.
    async fn wait_until(&mut self, what: &str, fits: impl Fn(&[Record]) -> bool) {
        let limit = Instant::now() + HANG_GUARD.duration();
        while !fits(&self.recorded) {
            match tokio::time::timeout_at(limit, self.records.recv()).await {
                Ok(Some(record)) => self.recorded.push(record),
                Ok(None) => panic!("the observer exited while waiting for {what}"),
                Err(_) => panic!(
                    "timed out waiting for {what}; last records: {:#?}",
                    &self.recorded[self.recorded.len().saturating_sub(5)..]
                ),
            }
        }
    }

    /// Waits for `more` further status requests, so that any other due work has happened too.
    async fn wait_for_polls(&mut self, node: usize, more: usize) {
        let goal = self.nodes[node].request_count("/status") + more;
        let limit = Instant::now() + HANG_GUARD.duration();
        while self.nodes[node].request_count("/status") < goal {
            assert!(Instant::now() < limit, "the observer stopped polling");
            // Drain the bounded channel, so that the observer does not block.
            if let Ok(Some(record)) = tokio::time::timeout(Duration::from_millis(5), self.records.recv()).await {
                self.recorded.push(record);
            }
        }
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

fn samples(records: &[Record], of: &str) -> Vec<Sample> {
    let sample = |record: &Record| match record {
        Record::Sample(sample) if sample.node == of => Some(sample.clone()),
        _ => None,
    };
    records.iter().filter_map(sample).collect()
}

fn rpc_failures(records: &[Record], of: &str) -> Vec<(Ms, RpcFailure)> {
    let failure = |record: &Record| match record {
        Record::RpcFailure { node, sent, cause, .. } if node == of => Some((*sent, *cause)),
        _ => None,
    };
    records.iter().filter_map(failure).collect()
}

fn headers(records: &[Record], of: &str) -> Vec<Header> {
    let headers = |record: &Record| match record {
        Record::Headers { node, headers, .. } if node == of => Some(headers.clone()),
        _ => None,
    };
    records.iter().filter_map(headers).flatten().collect()
}

fn heights(records: &[Record], of: &str) -> Vec<u64> {
    headers(records, of).iter().map(|header| header.height).collect()
}

fn states(records: &[Record], of: &str) -> Vec<u64> {
    let state = |record: &Record| match record {
        Record::AppState { node, height, .. } if node == of => Some(*height),
        _ => None,
    };
    records.iter().filter_map(state).collect()
}

#[tokio::test(start_paused = true)]
async fn every_height_is_read_once() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(45)]).await;
    net.wait_until("45 headers", |records| heights(records, "n0").len() >= 45)
        .await;
    net.nodes[0].change(|fake| fake.height = 130);
    net.wait_until("130 headers", |records| heights(records, "n0").len() >= 130)
        .await;
    net.wait_for_polls(0, 20).await;
    assert_eq!(heights(&net.recorded, "n0"), (1..=130).collect::<Vec<_>>());
    let headers = headers(&net.recorded, "n0");
    assert_eq!(headers[0].parent, "");
    assert_eq!(headers[80].parent, headers[79].hash);
}

#[tokio::test(start_paused = true)]
async fn pruned_node_is_read_from_its_earliest_height() {
    step_clock();
    for hides_pruning in [false, true] {
        let mut net = Net::of(vec![Fake {
            earliest: 31,
            hides_pruning,
            ..Fake::at(50)
        }])
        .await;
        net.wait_until("20 headers", |records| heights(records, "n0").len() >= 20)
            .await;
        assert_eq!(heights(&net.recorded, "n0"), (31..=50).collect::<Vec<_>>());
    }
}

#[tokio::test(start_paused = true)]
async fn new_headers_are_read_while_an_older_request_takes_long() {
    step_clock();
    let node = Node(Arc::new(Mutex::new(Fake::at(3))));
    let router = Router::new().route("/block_results", axum::routing::get(std::future::pending::<()>));
    let router = router.fallback(handle).with_state(node.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    let target = Target {
        node: "n0".into(),
        endpoint: address.into(),
        client: query::BuiltinClient::Cometbft.into(),
    };
    let mut net = Net::observe_targets(vec![node], vec![address], vec![target], Ms(20));
    for height in 4..=16 {
        net.wait_for_polls(0, 25).await;
        net.nodes[0].change(|fake| fake.height = height);
    }
    let read = heights(&net.recorded, "n0");
    assert!(read.iter().any(|height| *height > 11), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_is_syncing_while_its_answer_is_late() {
    step_clock();
    let node = Node(Arc::new(Mutex::new(Fake::at(3))));
    let answer = |State(node): State<Node>| async move {
        if node.request_count("/status") % 4 < 2 {
            tokio::time::sleep(Duration::from_millis(120)).await;
        }
        "true"
    };
    let router = Router::new().route("/syncing", axum::routing::get(answer));
    let router = router.fallback(handle).with_state(node.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    let path = "/syncing".to_owned();
    let mut queries =
        trialnet_model::definition::query::Queries::from(trialnet_model::definition::query::BuiltinClient::Cometbft);
    queries.syncing = Some(query::Query {
        request: query::Request::new("rpc", query::Operation::Http { path, body: None }),
        pointer: String::new(),
    });
    let target = Target {
        node: "n0".into(),
        endpoint: address.into(),
        client: queries.into(),
    };
    let mut net = Net::observe_targets(vec![node], vec![address], vec![target], Ms(20));
    net.wait_for_polls(0, 40).await;
    let samples = samples(&net.recorded, "n0");
    let is_always_syncing = samples.iter().all(|sample| sample.catching_up);
    assert!(!samples.is_empty() && is_always_syncing, "{samples:?}");
}

#[tokio::test(start_paused = true)]
async fn equal_samples_are_heartbeats() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(3)]).await;
    net.wait_until("three samples", |records| samples(records, "n0").len() >= 3)
        .await;
    let sent: Vec<u64> = samples(&net.recorded, "n0")
        .iter()
        .map(|sample| sample.sent.0)
        .collect();
    assert!(sent.windows(2).all(|pair| pair[1] - pair[0] >= 900), "{sent:?}");
    assert!(net.nodes[0].request_count("/status") > 20);
    net.nodes[0].change(|fake| fake.height = 4);
    net.wait_until("the change", |records| {
        samples(records, "n0").last().unwrap().height == 4
    })
    .await;
    let of_four = samples(&net.recorded, "n0")
        .into_iter()
        .find(|sample| sample.height == 4)
        .unwrap();
    assert_eq!(of_four.hash, Fake::at(4).hash(4));
    assert_eq!((of_four.version.as_str(), of_four.chain.as_str()), ("1", "test"));
}

#[tokio::test(start_paused = true)]
async fn hanging_node_does_not_affect_other_nodes() {
    step_clock();
    let mut hanging = Fake::at(9);
    hanging.mode = Mode::Hang;
    let mut net = Net::of(vec![hanging, Fake::at(1)]).await;
    net.wait_until("a timeout", |records| {
        rpc_failures(records, "n0")
            .iter()
            .any(|(_, cause)| *cause == RpcFailure::Timeout)
    })
    .await;
    for height in 2..8 {
        net.nodes[1].change(|fake| fake.height = height);
        net.wait_until("growth", |records| {
            samples(records, "n1")
                .last()
                .is_some_and(|sample| sample.height == height)
        })
        .await;
    }
    assert_eq!(samples(&net.recorded, "n0"), []);
    // The hanging node never has more than one request in flight.
    assert!(net.nodes[0].request_count("/status") < net.nodes[1].request_count("/status"));
    net.nodes[0].change(|fake| fake.mode = Mode::Healthy);
    net.wait_until("a response", |records| !samples(records, "n0").is_empty())
        .await;
}

#[tokio::test(start_paused = true)]
async fn rpc_failure_is_recorded_with_its_cause() {
    step_clock();
    let modes = [Mode::Garbage, Mode::Redirect, Mode::Endless, Mode::Error];
    let fakes = modes.iter().map(|mode| {
        let mut fake = Fake::at(5);
        fake.mode = *mode;
        fake
    });
    let mut net = Net::of(fakes.collect()).await;
    for (index, mode) in modes.into_iter().enumerate() {
        let node = format!("n{index}");
        net.wait_until("an RPC failure", |records| !rpc_failures(records, &node).is_empty())
            .await;
        let (_, cause) = rpc_failures(&net.recorded, &node)[0];
        assert_eq!(cause, RpcFailure::InvalidResponse, "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn blocks_within_the_reorg_depth_are_not_read() {
    step_clock();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let node = Node(Arc::new(Mutex::new(Fake::at(7))));
    node.serve(listener);
    let target = Target {
        node: "n0".into(),
        endpoint: address.into(),
        client: trialnet_model::definition::query::BuiltinClient::Cometbft.into(),
    };
    let mut net = Net::with_depth(2, vec![node.clone()], vec![address], vec![target], Ms(20));
    let highest = |records: &[Record]| {
        let headers = records.iter().filter_map(|record| match record {
            Record::Headers { headers, .. } => headers.last().map(|header| header.height),
            _ => None,
        });
        headers.max()
    };
    net.wait_until("headers", |records| highest(records).is_some()).await;
    net.wait_for_polls(0, 10).await;
    assert_eq!(highest(&net.recorded), Some(5), "the tip is at 7");
    node.change(|fake| fake.height = 9);
    net.wait_until("more headers", |records| highest(records) == Some(7))
        .await;
}

/// Runs in real time because the node has a thread of its own.
#[tokio::test]
async fn node_may_start_late_and_stop_again() {
    let (_reserved, address) = reserve_port();
    let node = Node(Arc::new(Mutex::new(Fake::at(2))));
    let target = Target {
        node: "n0".into(),
        endpoint: address.into(),
        client: trialnet_model::definition::query::BuiltinClient::Cometbft.into(),
    };
    let mut net = Net::observe_targets(vec![node.clone()], vec![address], vec![target], Ms(20));
    net.wait_until("refusals", |records| rpc_failures(records, "n0").len() >= 2)
        .await;
    assert!(
        rpc_failures(&net.recorded, "n0")
            .iter()
            .all(|(_, cause)| *cause == RpcFailure::Refused)
    );
    assert!(rpc_failures(&net.recorded, "n0")[1].0.0 >= 900, "a heartbeat");
    // Use a separate runtime, so that shutting it down closes the node's connections.
    let start = move |node: Node| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
        let entered = runtime.enter();
        node.serve(listener);
        drop(entered);
        runtime
    };
    let running = std::thread::spawn({
        let node = node.clone();
        move || start(node)
    });
    let running = running.join().unwrap();
    net.wait_until("a response", |records| !samples(records, "n0").is_empty())
        .await;
    net.wait_until("headers", |records| heights(records, "n0") == [1, 2])
        .await;
    running.shutdown_background();
    net.wait_until("another RPC failure", |records| {
        matches!(records.last(), Some(Record::RpcFailure { .. }))
    })
    .await;
    assert_eq!(net.addresses, [address]);
}

#[tokio::test(start_paused = true)]
async fn latest_headers_are_reread_after_an_rpc_failure() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(40)]).await;
    net.wait_until("40 headers", |records| heights(records, "n0").len() == 40)
        .await;
    net.nodes[0].change(|fake| fake.mode = Mode::Garbage);
    net.wait_until("an RPC failure", |records| !rpc_failures(records, "n0").is_empty())
        .await;
    net.nodes[0].change(|fake| {
        fake.mode = Mode::Healthy;
        fake.fork_from = 36;
    });
    net.wait_until("the changed hashes", |records| heights(records, "n0").len() >= 45)
        .await;
    assert_eq!(heights(&net.recorded, "n0")[40..], [36, 37, 38, 39, 40]);
    assert!(headers(&net.recorded, "n0")[40].hash.starts_with("0D"));
}

#[tokio::test(start_paused = true)]
async fn changed_hash_is_detected_without_an_rpc_failure() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(40)]).await;
    net.wait_until("40 headers", |records| heights(records, "n0").len() == 40)
        .await;
    // Checking only the latest header would miss a change at an earlier height.
    net.nodes[0].change(|fake| {
        fake.height = 41;
        fake.fork_from = 39;
    });
    net.wait_until("the changed hashes", |records| {
        heights(records, "n0")[40..].contains(&39)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn headers_are_reread_after_a_height_regression() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(300)]).await;
    net.wait_until("300 headers", |records| heights(records, "n0").len() == 300)
        .await;
    net.nodes[0].change(|fake| {
        fake.height = 3;
        fake.fork_from = 2;
    });
    net.wait_until("the new ones", |records| heights(records, "n0").len() >= 302)
        .await;
    assert_eq!(
        heights(&net.recorded, "n0")[300..],
        [2, 3],
        "the hash at height 1 is unchanged"
    );
}

#[tokio::test(start_paused = true)]
async fn a_changed_hash_of_an_old_height_is_found() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(60)]).await;
    net.wait_until("60 headers", |records| heights(records, "n0").len() == 60)
        .await;
    net.nodes[0].change(|fake| fake.fork_from = 60 - 45);
    // Each round re-reads the last 20 headers and the next 20 older ones.
    net.wait_until("the changed hashes", |records| heights(records, "n0").len() == 60 + 46)
        .await;
    let again = &heights(&net.recorded, "n0")[60..];
    assert_eq!(again[..20], (41..=60).collect::<Vec<_>>());
    assert_eq!(again[20..40], (21..=40).collect::<Vec<_>>());
    assert_eq!(again[40..], (15..=20).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn states_are_sampled_at_heights_shared_by_all_nodes() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(1), Fake::at(1_000)]).await;
    for height in 2..=6 {
        net.wait_until("the state", |records| states(records, "n0").contains(&(height - 1)))
            .await;
        net.nodes[0].change(|fake| fake.height = height);
    }
    assert_eq!(states(&net.recorded, "n0"), [1, 2, 3, 4, 5]);
    net.wait_until("a state", |records| !states(records, "n1").is_empty())
        .await;
    assert!(states(&net.recorded, "n1").iter().all(|height| height % 64 == 0));
}

#[tokio::test(start_paused = true)]
async fn state_comes_from_abci_info_before_0_38() {
    step_clock();
    let mut fake = Fake::at(4);
    fake.states = false;
    let mut net = Net::of(vec![fake]).await;
    net.wait_until("a state", |records| states(records, "n0") == [4]).await;
    net.nodes[0].change(|fake| fake.height = 7);
    net.wait_until("a state", |records| states(records, "n0") == [4, 7])
        .await;
    assert_eq!(net.nodes[0].request_count("/block_results"), 1);
}

#[tokio::test(start_paused = true)]
async fn peers_and_validators_are_recorded_when_they_change() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(4)]).await;
    let peers = |records: &[Record]| -> Vec<Vec<String>> {
        let of = |record: &Record| match record {
            Record::Peers { names, count, .. } => {
                assert_eq!(*count, names.len() as u64);
                Some(names.clone())
            }
            _ => None,
        };
        records.iter().filter_map(of).collect()
    };
    let powers = |records: &[Record]| -> Vec<BTreeMap<String, u64>> {
        let of = |record: &Record| match record {
            Record::Validators { powers, .. } => Some(powers.clone()),
            _ => None,
        };
        records.iter().filter_map(of).collect()
    };
    net.wait_until("both", |records| {
        !peers(records).is_empty() && !powers(records).is_empty()
    })
    .await;
    net.nodes[0].change(|fake| {
        fake.peers = vec!["c"];
        fake.power = 7;
    });
    net.wait_until("both again", |records| {
        peers(records).len() > 1 && powers(records).len() > 1
    })
    .await;
    assert_eq!(peers(&net.recorded), [vec!["a", "b"], vec!["c"]]);
    let power = |n0: u64| BTreeMap::from([("n0".to_owned(), n0), ("b-key".to_owned(), 5)]);
    assert_eq!(powers(&net.recorded), [power(10), power(7)]);
}

#[tokio::test(start_paused = true)]
async fn poll_delay_is_recorded() {
    step_clock();
    let mut net = Net::with(vec![Fake::at(1)], Ms(100)).await;
    net.wait_until("a sample", |records| !samples(records, "n0").is_empty())
        .await;
    // To the observer, a jump of the clock looks like CPU starvation.
    tokio::time::advance(Duration::from_millis(300)).await;
    net.wait_until("lateness", |records| {
        let late =
            |record: &Record| matches!(record, Record::PollDelay { by, interval } if by.0 >= 100 && *interval == Ms(100));
        records.iter().any(late)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn observer_stops_when_cancelled_or_its_output_is_closed() {
    step_clock();
    let mut net = Net::of(vec![Fake::at(1), Fake::at(1)]).await;
    net.nodes[0].change(|fake| fake.mode = Mode::Hang);
    net.wait_until("a sample", |records| !samples(records, "n1").is_empty())
        .await;
    net.cancel.cancel();
    let ended = tokio::time::timeout(HANG_GUARD.duration(), &mut net.observer).await;
    ended.expect("the observer stops").unwrap();

    let mut net = Net::of(vec![Fake::at(1)]).await;
    net.wait_until("a sample", |records| !samples(records, "n0").is_empty())
        .await;
    net.records.close();
    let ended = tokio::time::timeout(HANG_GUARD.duration(), &mut net.observer).await;
    ended.expect("the observer stops").unwrap();
}

#[tokio::test]
async fn a_connection_to_another_server_is_not_reused_after_a_failed_poll() {
    let node = Node(Arc::new(Mutex::new(Fake::at(3))));
    // It responds like the node at first, so that its connections enter the pool while no poll has failed.
    let other_server = Node(Arc::new(Mutex::new(Fake::at(3))));
    let [node_address, other_address] = [&node, &other_server].map(|server| {
        let (socket, address) = reserve_port();
        server.serve(socket.listen(16).unwrap());
        address
    });
    let service = Relay::start(other_address);
    let target = Target {
        node: "n0".into(),
        endpoint: service.address.into(),
        client: trialnet_model::definition::query::BuiltinClient::Cometbft.into(),
    };
    let mut net = Net::observe_targets(vec![other_server.clone(), node], Vec::new(), vec![target], Ms(20));
    net.wait_for_polls(0, 3).await;
    other_server.change(|fake| fake.mode = Mode::Garbage);
    net.wait_for_polls(0, 3).await;
    service.route_to(node_address);
    net.wait_for_polls(1, 1).await;

    let misdirected_polls = other_server.request_count("/status");
    net.wait_for_polls(1, 10).await;
    assert_eq!(other_server.request_count("/status"), misdirected_polls);
}
