//! Runs the real chain binaries on the files that the chain adapters render.
//!
//! The binaries must be on PATH under the names that the adapters use. A missing binary fails the test.

mod ethereum;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;
use trialnet_chain::{render_network, validator_key};
use trialnet_chains::chain_by_name;
use trialnet_model::definition::spec::{Addresses, NodeAddresses, NodeSpec, Program};
use trialnet_model::fault::link::LinkId;
use trialnet_model::record::Record;
use trialnet_model::{Ms, NodeName, Plan, Tx, TxBody};
use trialnet_observer::clock::Clock;
use trialnet_observer::{Config, Target, observe};
use trialnet_rpc::{Client, Rpc, Status};
use trialnet_testutil::Relay;

use crate::support::{exe, isolate, require_binary};
use crate::wait::wait_until;

const VERSIONS: [&str; 3] = ["0.37.18", "0.38.17", "1.0.1"];
/// The timeout of each wait. It allows for a busy host; the waits normally take a few seconds.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A network in a temporary directory, with one loopback address per node.
struct Net {
    plan: Plan,
    dir: tempfile::TempDir,
    specs: Vec<NodeSpec>,
    addresses: Vec<SocketAddr>,
    running: Vec<Option<Child>>,
    client: Client,
}

impl Net {
    /// Returns a transaction that sets the voting power of `validator`.
    fn power_tx(&self, validator: &str, power: u64) -> Vec<u8> {
        let change = Tx {
            id: "power".into(),
            body: TxBody::Power {
                validator: validator.into(),
                power,
            },
            node: "validator-0".into(),
            fails: None,
            from: None,
        };
        let version = &self.plan.network.version;
        trialnet_chain::tx_bytes(
            chain_by_name(&self.plan.network.chain),
            &self.plan,
            &trialnet_chain::ExternalKeys::new(),
            &change,
            version,
        )
        .unwrap()
    }

    /// Renders a network of CometBFT validators.
    fn render(version: &str, validators: usize, block_time: Ms, slot: u8) -> Self {
        Self::new(plan("cometbft", version, validators, 0, block_time), slot)
    }

    /// Renders `plan`. `slot` separates the addresses of the tests in this process; the PID separates processes.
    fn new(plan: Plan, slot: u8) -> Self {
        Self::with_routes(plan, slot, |address| address)
    }

    /// Renders `plan` and routes each link to the address that `via` returns for its destination.
    fn with_routes(plan: Plan, slot: u8, mut via: impl FnMut(SocketAddr) -> SocketAddr) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let process = u8::try_from(std::process::id() % 250).unwrap() + 1;
        let ip = |index: usize| Ipv4Addr::new(127, 98, process, slot + u8::try_from(index).unwrap());
        let mut addresses = Addresses::default();
        for (index, node) in plan.network.nodes.iter().enumerate() {
            let node_addresses = NodeAddresses {
                ip: IpAddr::V4(ip(index)),
                host: ip(index).to_string(),
                ports: BTreeMap::from([
                    (trialnet_chain::P2P.to_owned(), 26656),
                    (trialnet_chain::RPC.to_owned(), 26657),
                ]),
                advertised: BTreeMap::new(),
                volumes: BTreeMap::from([("home".to_owned(), dir.path().join(&node.name))]),
            };
            addresses.nodes.insert(node.name.clone(), node_addresses);
        }
        for (from, to) in &plan.network.links {
            let link = LinkId {
                from: plan.network.nodes[*from].name.clone(),
                to: plan.network.nodes[*to].name.clone(),
                port: trialnet_chain::P2P.into(),
            };
            addresses
                .links
                .insert(link, via(SocketAddr::new(IpAddr::V4(ip(*to)), 26656)));
        }
        let specs = render_network(chain_by_name(&plan.network.chain), &plan, &addresses, &BTreeMap::new())
            .unwrap()
            .nodes;
        for spec in &specs {
            for file in &spec.components[0].files {
                let path = dir.path().join(&spec.name).join(&file.path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, file.content.inline_bytes()).unwrap();
            }
        }
        Self {
            addresses: (0..specs.len())
                .map(|index| SocketAddr::new(IpAddr::V4(ip(index)), 26657))
                .collect(),
            running: specs.iter().map(|_| None).collect(),
            client: Client::default(),
            plan,
            dir,
            specs,
        }
    }

    fn home(&self, index: usize) -> PathBuf {
        self.dir.path().join(&self.specs[index].name)
    }

    fn start(&mut self, index: usize) {
        let component = &self.specs[index].components[0];
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.home(index).join("log"))
            .unwrap();
        let child = isolate(&mut Command::new(binary(&component.program)), self.dir.path())
            .args(&component.args)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.running[index] = Some(child);
    }

    fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.running[index].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    fn rpc(&self, index: usize) -> Rpc {
        let factory = trialnet_chain::client_factory(chain_by_name(&self.plan.network.chain), None);
        self.client.node(self.addresses[index], factory, Ms::secs(5))
    }

    /// Waits until a node's status satisfies the predicate. Panics after [`TIMEOUT`].
    async fn wait_for_status(&self, index: usize, description: &str, predicate: impl Fn(&Status) -> bool) -> Status {
        let rpc = self.rpc(index);
        wait_until(description, async || match rpc.status().await {
            Ok(status) if predicate(&status) => Ok(status),
            response => {
                let log = std::fs::read_to_string(self.home(index).join("log")).unwrap_or_default();
                let tail: Vec<&str> = log.lines().rev().take(30).collect();
                Err(format!("{response:?}, log (latest first): {tail:#?}"))
            }
        })
        .await
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for index in 0..self.running.len() {
            self.kill(index);
        }
    }
}

fn plan(chain: &str, version: &str, validators: usize, full: usize, block_time: Ms) -> Plan {
    let mut plan = trialnet_samples::plan(chain, validators, full);
    plan.scenario = "real-programs".into();
    plan.seed = 7;
    plan.network.block_time = block_time;
    plan.network.version = version.into();
    for node in &mut plan.network.nodes {
        node.version = version.into();
    }
    plan.versions = [(version.to_owned(), chain_by_name(chain).version(version).unwrap())].into();
    plan
}

/// Returns the path of the binary. Panics if it is a chain binary that is not on PATH.
fn binary(program: &Program) -> PathBuf {
    match program {
        Program::Chain { binary, .. } => require_binary(binary.as_deref().unwrap()),
        Program::Attached => unreachable!(),
        Program::Trialnet => exe(),
    }
}

fn command_stdout(program: &Path, command: &str, home: &Path) -> String {
    let output = Command::new(program)
        .args([command, "--home"])
        .arg(home)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
#[ignore = "needs chain binaries"]
fn cometbft_reads_the_generated_keys() {
    for version in VERSIONS {
        let net = Net::render(version, 2, Ms::secs(1), 1);
        let program = binary(&net.specs[0].components[0].program);
        let id = command_stdout(&program, "show-node-id", &net.home(0));
        let config = std::fs::read_to_string(net.home(1).join("config/config.toml")).unwrap();
        assert!(
            config.contains(&format!("persistent_peers = \"{id}@127.98.")),
            "{id}: {config}"
        );
        let key = command_stdout(&program, "show-validator", &net.home(0));
        let key: serde_json::Value = serde_json::from_str(&key).unwrap();
        assert_eq!(
            key["value"],
            validator_key(
                chain_by_name(&net.plan.network.chain),
                &net.plan,
                &trialnet_chain::ExternalKeys::new(),
                "validator-0"
            )
            .unwrap()
            .public
            .as_str()
        );
    }
}

#[tokio::test]
#[ignore = "needs chain binaries"]
async fn a_single_validator_produces_blocks() {
    for (slot, version) in (10..).zip(VERSIONS) {
        let mut net = Net::render(version, 1, Ms(200), slot);
        net.start(0);
        let status = net
            .wait_for_status(0, "three blocks", |status| status.height >= 3)
            .await;
        let stated = std::process::Command::new(format!("cometbft-{version}"))
            .arg("version")
            .output();
        assert_eq!(
            status.version,
            String::from_utf8(stated.unwrap().stdout).unwrap().trim()
        );
        assert_eq!(status.chain, trialnet_chain::chain_id(&net.plan));
        assert_eq!(status.moniker, "validator-0");
        let rpc = net.rpc(0);
        let key = validator_key(
            chain_by_name(&net.plan.network.chain),
            &net.plan,
            &trialnet_chain::ExternalKeys::new(),
            "validator-0",
        )
        .unwrap();
        assert_eq!(rpc.leader().await.unwrap().address, key.address);
        let set = rpc.validators(None).await.unwrap();
        assert_eq!(
            (set.validators[0].key.as_str(), set.validators[0].power),
            (key.public.as_str(), 10)
        );
        let headers = rpc.headers(1, 3).await.unwrap();
        assert_eq!(headers[2].parent, headers[1].hash);

        let bytes = net.power_tx("validator-0", 25);
        let hash = rpc.send_tx(&bytes).await.unwrap();
        assert_eq!(hash, hex::encode_upper(Sha256::digest(&bytes)));
        rpc.send_tx(&trialnet_chain::load_tx(&net.plan, "load", 0, 200))
            .await
            .unwrap();
        let at = net.rpc(0).status().await.unwrap().height;
        net.wait_for_status(0, "four more blocks", |status| status.height >= at + 4)
            .await;
        let committed = rpc.tx(&hash).await.unwrap().expect("the change is in a block");
        assert_eq!(committed.code, 0);
        assert_eq!(rpc.validators(None).await.unwrap().validators[0].power, 25);
        let state = rpc.app_state(at).await.unwrap();
        assert_eq!(state.is_some(), version != "0.37.18");
        assert!(rpc.latest_app_state().await.unwrap().unwrap().height >= at);
    }
}

#[tokio::test]
#[ignore = "needs chain binaries"]
async fn validators_connect_only_through_their_links() {
    let mut relays = Vec::new();
    let plan = plan("cometbft", "0.38.17", 2, 0, Ms(500));
    let mut net = Net::with_routes(plan, 80, |end| {
        let relay = Relay::start(end);
        let address = relay.address;
        relays.push((relay, end));
        address
    });
    net.start(0);
    net.start(1);
    net.wait_for_status(0, "two blocks", |status| status.height >= 2).await;
    for (relay, _) in &relays {
        relay.cut();
    }
    let nodes = [net.rpc(0), net.rpc(1)];
    wait_until("the peers are disconnected", async || {
        nodes[0].peers().await.unwrap().count + nodes[1].peers().await.unwrap().count == 0
    })
    .await;
    // CometBFT redials a lost peer every 5 to 8 seconds, so it would find any other route within this time.
    let end = Instant::now() + Duration::from_secs(10);
    while Instant::now() < end {
        assert_eq!(nodes[0].peers().await.unwrap().count, 0);
        assert_eq!(nodes[1].peers().await.unwrap().count, 0);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let at = net.wait_for_status(0, "a response", |_| true).await.height;
    for (relay, end) in &relays {
        relay.route_to(*end);
    }
    net.wait_for_status(0, "progress", |status| status.height >= at + 2)
        .await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn the_observer_records_devnode_headers_state_peers_and_power() {
    let mut plan = plan("devnode", env!("CARGO_PKG_VERSION"), 4, 1, Ms(200));
    plan.network.nodes[1]
        .config
        .insert("misbehave".into(), "wrong-hash@4".into());
    let mut net = Net::new(plan, 60);
    let names: Vec<NodeName> = net.specs.iter().map(|spec| spec.name.clone()).collect();
    let target = |(node, address): (&NodeName, &SocketAddr)| Target {
        node: node.clone(),
        endpoint: (*address).into(),
        client: trialnet_model::definition::query::BuiltinClient::Cometbft.into(),
    };
    let chain = chain_by_name(&net.plan.network.chain);
    let key = |name: &NodeName| {
        let key = validator_key(chain, &net.plan, &trialnet_chain::ExternalKeys::new(), name);
        (key.unwrap().address, name.clone())
    };
    let config = Config {
        records_branches: false,
        targets: names.iter().zip(&net.addresses).map(target).collect(),
        interval: Ms(50),
        timeout: Ms::secs(2),
        validators: names.iter().map(key).collect(),
        depth: 0,
        initial_height: Some(1),
        tested: Default::default(),
    };
    let (out, mut records) = tokio::sync::mpsc::channel(64);
    let cancel = CancellationToken::new();
    let observer = observe(config, Clock::start(), out, cancel.clone());
    for index in 0..names.len() {
        net.start(index);
    }
    net.wait_for_status(0, "two blocks", |status| status.height >= 2).await;
    assert_eq!(net.rpc(0).status().await.unwrap().version, env!("CARGO_PKG_VERSION"));
    let bytes = net.power_tx("full-0", 3);
    net.rpc(0).send_tx(&bytes).await.unwrap();
    let mut hashes: BTreeMap<(NodeName, u64), String> = BTreeMap::new();
    let mut states: BTreeMap<u64, BTreeSet<NodeName>> = BTreeMap::new();
    let (mut peers, mut power) = (BTreeSet::new(), 0);
    let has_all_headers = |hashes: &BTreeMap<(NodeName, u64), String>| {
        names
            .iter()
            .all(|name| (1..=8).all(|height| hashes.contains_key(&(name.clone(), height))))
    };
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !has_all_headers(&hashes) || power != 3 || peers.len() < 5 || !states.values().any(|nodes| nodes.len() == 5) {
        let record = tokio::time::timeout_at(deadline, records.recv()).await;
        match record
            .expect("headers, a state, peers and the new power in time")
            .unwrap()
        {
            Record::Headers { node, headers, .. } => {
                hashes.extend(
                    headers
                        .into_iter()
                        .map(|header| ((node.clone(), header.height), header.hash)),
                );
            }
            Record::AppState { node, height, .. } => drop(states.entry(height).or_default().insert(node)),
            Record::Peers { node, count: 4, .. } => drop(peers.insert(node)),
            Record::Validators { powers, .. } => power = powers.get("full-0").copied().unwrap_or(0),
            _ => {}
        }
    }
    for height in 1..=8 {
        let differ = names
            .iter()
            .filter(|name| hashes[&((*name).clone(), height)] != hashes[&(names[0].clone(), height)]);
        let differ: Vec<&NodeName> = differ.collect();
        let liar = if height == 4 { vec!["validator-1"] } else { vec![] };
        assert_eq!(differ, liar, "at height {height}");
    }
    // The node may exit before it responds.
    net.rpc(2).misbehavior().unwrap().misbehave("crash@1").await.ok();
    net.rpc(3)
        .misbehavior()
        .unwrap()
        .misbehave("no such thing")
        .await
        .unwrap_err();
    net.rpc(1).misbehavior().unwrap().behave().await.unwrap();
    let leader = net.rpc(0).leader().await.unwrap().address;
    assert!(names.iter().any(|name| {
        validator_key(
            chain_by_name(&net.plan.network.chain),
            &net.plan,
            &trialnet_chain::ExternalKeys::new(),
            name,
        )
        .unwrap()
        .address
            == leader
    }));
    cancel.cancel();
    observer.await.unwrap();
}
