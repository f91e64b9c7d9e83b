//! Fuzzes the parsers of scenario files, run directories and RPC responses. Every input must be handled in bounded time
//! and memory, without a panic.
//!
//! Each parser is a bolero fuzz target with its own corpus in `__fuzz__`. `cargo test` replays the corpus and some
//! random bytes. `cargo bolero test hostile::scenarios` (or any other target) fuzzes until stopped, and stores its
//! findings next to the corpus. Random bytes are rarely close to valid input, so the tests also apply seeded mutations
//! to the corpus, `fixtures/valid`, `fixtures/invalid`, `scenarios`, and the records of a run on the in-memory backend.
//!
//! bolero cannot seed its random inputs, so it generates them only in the full suite. Everywhere else it replays the
//! corpus, and the random bytes come from [`rng`].

mod rendering;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, setrlimit};
use rand::RngExt as _;
use serde_json::json;
use trialnet_model::definition::query::{BlockQuery, BuiltinClient, Operation, Queries, Query, Request};
use trialnet_model::record::Event;
use trialnet_model::verdict::Verdict;
use trialnet_model::{BackendKind, Ms};
use trialnet_report::layout;
use trialnet_report::page;
use trialnet_report::run_dir::RunDir;
use trialnet_report::stored_run::StoredRun;
use trialnet_rpc::{Client, ClientFactory, CometClient, EthClient, Rpc};
use trialnet_scenario::RenderStyle;

use crate::support::{is_full_suite, repetitions, rng};
use crate::trials::{self, SeededRng};

/// The time limit for one input. It is enforced only in the full suite.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// The limit on a test's allocated memory, resident or not, in bytes.
const MEMORY_LIMIT: u64 = 100 << 20;

/// Runs `test` in a subprocess limited to [`MEMORY_LIMIT`], asserts that it passes, and returns `true`.
///
/// Returns `false` if the caller must run the test body itself: in that subprocess, and under a fuzzer, which has its
/// own limit.
fn run_in_subprocess(test: &str) -> bool {
    const SUBPROCESS_VAR: &str = "TRIALNET_HOSTILE_APART";
    if std::env::vars_os().any(|(name, _)| name.to_string_lossy().contains("BOLERO_")) {
        return false;
    }
    if std::env::var_os(SUBPROCESS_VAR).is_some() {
        setrlimit(Resource::RLIMIT_DATA, MEMORY_LIMIT, MEMORY_LIMIT).unwrap();
        let mut more = Vec::<u8>::new();
        let taken = std::hint::black_box(&mut more).try_reserve(usize::try_from(MEMORY_LIMIT).unwrap());
        assert!(taken.is_err(), "this kernel does not enforce RLIMIT_DATA");
        return false;
    }
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("hostile::{test}"), "--nocapture"])
        .env(SUBPROCESS_VAR, "1")
        // The debug symbols would exceed the memory limit.
        .env("RUST_BACKTRACE", "0")
        .output()
        .unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(
        output.status.success() && stdout.contains(" 1 passed"),
        "{}\n{stdout}\n{stderr}",
        output.status
    );
    true
}

/// How many random inputs bolero generates after the corpus. An explicit count also disables its time budget.
fn fuzz_iterations() -> usize {
    if is_full_suite() { 2000 } else { 0 }
}

/// Calls a fuzz target with seeded random bytes.
fn feed_random_bytes(mut target: impl FnMut(&[u8])) {
    let mut rng = rng();
    for _ in 0..10 {
        let input: Vec<u8> = (0..rng.random_range(0..4096)).map(|_| rng.random()).collect();
        target(&input);
    }
}

/// The seeds of mutated inputs: `quick` of them, or `full` in the full suite.
fn seeds(quick: u64, full: u64) -> impl Iterator<Item = u64> {
    let mut rng = rng();
    (0..repetitions(quick, full)).map(move |_| rng.random())
}

/// Edge-case tokens for parsers of numbers, names and tables.
const EDGE_CASES: [&str; 22] = [
    "0",
    "1",
    "-1",
    "18446744073709551615",
    "9223372036854775807",
    "4294967296",
    "1e999",
    "0.0000001",
    "null",
    "true",
    "\"\"",
    "[]",
    "{}",
    "\"1000000000000h\"",
    "\"all\"",
    "\"@x\"",
    "\"!all\"",
    "\"\u{202e}é\\u0000\"",
    "[[[[[[[[",
    "[[steps]]\n",
    "\"validator-99999999999999999999\"",
    "nodes = [\"all\"]",
];

/// Returns `text` with one to four random mutations.
fn mutate_bytes(text: &[u8], dice: &mut SeededRng) -> Vec<u8> {
    let mut text = text.to_vec();
    for _ in 0..dice.range(1, 4) {
        let length = text.len() as u64;
        if length == 0 {
            break;
        }
        let at = usize::try_from(dice.range(0, length - 1)).unwrap();
        let end = (at + usize::try_from(dice.range(1, 40)).unwrap()).min(text.len());
        match dice.range(0, 5) {
            0 => drop(text.drain(at..end)),
            1 => {
                let twice = text[at..end].to_vec();
                drop(text.splice(at..at, twice));
            }
            2 => text[at] = u8::try_from(dice.range(0, 255)).unwrap(),
            3 => {
                let odd = dice.one_of(&EDGE_CASES).unwrap();
                drop(text.splice(at..at, odd.bytes()));
            }
            // Replaces a whole number, so that the result often still parses.
            _ => {
                let Some(first) = text[at..].iter().position(u8::is_ascii_digit).map(|offset| at + offset) else {
                    continue;
                };
                let last = text[first..].iter().position(|byte| !byte.is_ascii_digit());
                let last = last.map_or(text.len(), |offset| first + offset);
                let odd = dice.one_of(&EDGE_CASES[..8]).unwrap();
                drop(text.splice(first..last, odd.bytes()));
            }
        }
    }
    text
}

/// Runs `act` and checks that it neither panics nor exceeds the time limit. On failure, saves `input` to a file.
fn assert_handles(label: &str, input: &[u8], act: impl FnOnce()) {
    // Prints the label first, because a process that runs out of memory aborts without naming the input.
    println!("{label}");
    let started = Instant::now();
    let save_input = || {
        let file = std::env::temp_dir().join(format!("trialnet-{}.broken", label.replace(['/', ' '], "-")));
        std::fs::write(&file, input).unwrap();
        format!("{label}: see {}", file.display())
    };
    assert!(catch_unwind(AssertUnwindSafe(act)).is_ok(), "{}", save_input());
    if is_full_suite() {
        assert!(
            started.elapsed() < TIME_LIMIT,
            "took {:?}: {}",
            started.elapsed(),
            save_input()
        );
    }
}

fn files(under: &str, extension: &str) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let mut dirs = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(under)];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|known| known == extension) {
                paths.push(path);
            }
        }
    }
    paths.sort();
    paths
}

/// Returns the corpus files of a fuzz target.
#[track_caller]
fn corpus(target: &str, extension: &str) -> Vec<PathBuf> {
    let paths = files(&format!("tests/it/__fuzz__/hostile__{target}/corpus"), extension);
    assert!(!paths.is_empty(), "{target} has no corpus");
    paths
}

fn read_scenario(bytes: &[u8]) {
    is_valid_scenario(&String::from_utf8_lossy(bytes));
}

/// Loads `text` for each backend, and checks that it can be rendered or has a diagnostic.
fn is_valid_scenario(text: &str) -> bool {
    let mut is_valid = false;
    for backend in [BackendKind::Local, BackendKind::Kubernetes] {
        let options = trialnet_scenario::Options {
            seed: Some(7),
            backend,
            chains: &trialnet_chains::BUILTIN,
        };
        match trialnet_scenario::load_all_text("broken.toml", text, &options) {
            // The runs of a matrix differ little, and there may be hundreds.
            Ok(plans) => {
                plans.iter().take(2).for_each(rendering::render);
                is_valid = true;
            }
            Err(problems) => {
                assert!(!problems.problems().is_empty(), "rejected without a diagnostic");
                assert!(!problems.render(RenderStyle::PLAIN).is_empty());
            }
        }
    }
    is_valid
}

#[test]
fn scenarios() {
    if run_in_subprocess("scenarios") {
        return;
    }
    corpus("scenarios", "toml");
    feed_random_bytes(|bytes| {
        let text = String::from_utf8_lossy(bytes);
        assert!(bytes.is_empty() || !is_valid_scenario(&text), "{text}");
    });
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(read_scenario);
}

#[test]
fn run_dirs() {
    if run_in_subprocess("run_dirs") {
        return;
    }
    corpus("run_dirs", "jsonl");
    let dir = tempfile::tempdir().unwrap();
    let (plan, text, _) = trials::example();
    drop(RunDir::create(dir.path(), &plan, &text).unwrap());
    let read = AssertUnwindSafe(|records: &[u8]| {
        std::fs::write(dir.path().join(layout::RECORDS), records).unwrap();
        let _unreadable = page::page(dir.path()).is_ok();
        StoredRun::open(dir.path()).and_then(|run| run.judge()).ok()
    });
    feed_random_bytes(|records| assert!(read(records).is_none_or(|report| report.verdict != Verdict::Passed)));
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(|records: &[u8]| drop(read(records)));
}

/// A fake node that returns the same response to every request.
struct FakeNode {
    runtime: tokio::runtime::Runtime,
    body: Arc<Mutex<Vec<u8>>>,
    rpc: Rpc,
}

impl FakeNode {
    fn new(factory: impl Into<ClientFactory>) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let body = Arc::new(Mutex::new(Vec::new()));
        let response = body.clone();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let server = axum::Router::new().fallback(move || std::future::ready(response.lock().unwrap().clone()));
        runtime.spawn(async move { axum::serve(listener, server).await });
        let rpc = Client::default().node(address, factory, Ms::secs(120));
        Self { runtime, body, rpc }
    }

    /// Sends every kind of request, with the given response body, and returns the names of those that succeeded.
    fn request_all(&self, response: &[u8]) -> BTreeSet<&'static str> {
        response.clone_into(&mut self.body.lock().unwrap());
        let rpc = &self.rpc;
        let (comet, eth) = (CometClient::new(rpc.connection()), EthClient::new(rpc.connection()));
        let account = "ab".repeat(20);
        let succeeded = self.runtime.block_on(async {
            [
                ("status", rpc.status().await.is_ok()),
                (
                    "headers",
                    rpc.headers(1, 1).await.is_ok_and(|headers| !headers.is_empty()),
                ),
                ("app_state", rpc.app_state(1).await.is_ok_and(|state| state.is_some())),
                (
                    "abci_info",
                    rpc.latest_app_state().await.is_ok_and(|state| state.is_some()),
                ),
                ("query", comet.query("/store", b"key", Some(1)).await.is_ok()),
                ("peers", rpc.peers().await.is_ok()),
                ("validators", rpc.validators(None).await.is_ok()),
                ("validators_at", rpc.validators(Some(1)).await.is_ok()),
                ("leader", rpc.leader().await.is_ok()),
                ("send_tx", rpc.send_tx(b"a=b").await.is_ok()),
                ("tx", rpc.tx("AB").await.is_ok_and(|tx| tx.is_some())),
                ("nonce", eth.nonce(&account).await.is_ok()),
                (
                    "held",
                    eth.total_balance(std::slice::from_ref(&account), 1).await.is_ok(),
                ),
                ("burnt", eth.burned_fees(1).await.is_ok()),
            ]
        });
        succeeded
            .into_iter()
            .filter_map(|(name, ok)| ok.then_some(name))
            .collect()
    }

    /// Tests the client with the corpus responses and with mutations of them. Exactly the listed requests must succeed
    /// on the corpus; otherwise the mutations would not exercise their parsers.
    fn fuzz(&self, target: &str, requests: &[&str]) {
        let responses: Vec<Vec<u8>> = corpus(target, "json")
            .iter()
            .map(|file| std::fs::read(file).unwrap())
            .collect();
        let succeeded: BTreeSet<&str> = responses
            .iter()
            .flat_map(|response| self.request_all(response))
            .collect();
        assert_eq!(succeeded, requests.iter().copied().collect());
        feed_random_bytes(|response| drop(self.request_all(response)));
        for seed in seeds(30, 600) {
            let mut dice = SeededRng::new(seed);
            let response = mutate_bytes(&dice.one_of(&responses).unwrap(), &mut dice);
            assert_handles(&format!("{target} {seed}"), &response, || {
                drop(self.request_all(&response))
            });
        }
    }
}

#[test]
fn comet_answers() {
    if run_in_subprocess("comet_answers") {
        return;
    }
    let node = AssertUnwindSafe(FakeNode::new(trialnet_chain::client_factory(
        trialnet_chains::chain_by_name("cosmos-sdk"),
        None,
    )));
    node.fuzz(
        "comet_answers",
        &[
            "status",
            "headers",
            "app_state",
            "abci_info",
            "query",
            "peers",
            "validators",
            "validators_at",
            "leader",
            "send_tx",
            "tx",
        ],
    );
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(|response: &[u8]| drop(node.request_all(response)));
}

#[test]
fn eth_answers() {
    if run_in_subprocess("eth_answers") {
        return;
    }
    let node = AssertUnwindSafe(FakeNode::new(BuiltinClient::Ethereum));
    node.fuzz(
        "eth_answers",
        &[
            "status",
            "headers",
            "app_state",
            "peers",
            "validators",
            "validators_at",
            "leader",
            "send_tx",
            "tx",
            "nonce",
            "held",
            "burnt",
        ],
    );
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(|response: &[u8]| drop(node.request_all(response)));
}

/// Covers both request styles of a custom chain: JSON-RPC methods, whose `result` is read, and HTTP paths.
#[test]
fn custom_answers() {
    if run_in_subprocess("custom_answers") {
        return;
    }
    let queries = |request: &Request, under: &str| {
        let query = |at: &str| Query {
            request: request.clone(),
            pointer: format!("{under}{at}"),
        };
        Queries {
            height: Some(query("/height")),
            block: Some(BlockQuery {
                txs: None,
                query: query("/block"),
                hash: "/hash".into(),
                parent: Some("/parent".into()),
                state: Some("/state".into()),
            }),
            peers: Some(query("/peers")),
            syncing: Some(query("/syncing")),
            version: Some(query("/version")),
            ..Queries::default()
        }
    };
    let call = Operation::JsonRpc {
        path: "/".into(),
        method: "ask".into(),
        params: json!([]),
    };
    let nodes = [
        (Request::new("rpc", call), ""),
        (Request::get("rpc", "/ask"), "/result"),
    ]
    .map(|(request, under)| AssertUnwindSafe(FakeNode::new(queries(&request, under))));
    for node in &nodes {
        node.fuzz("custom_answers", &["status", "headers", "app_state", "peers"]);
    }
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(|response: &[u8]| {
            for node in &nodes {
                drop(node.request_all(response));
            }
        });
}

#[test]
fn mutated_scenarios_never_panic() {
    if run_in_subprocess("mutated_scenarios_never_panic") {
        return;
    }
    let mut corpus = files("fixtures/valid", "toml");
    corpus.extend(files("fixtures/invalid", "toml"));
    corpus.extend(files("scenarios", "toml"));
    assert!(corpus.len() > 100, "{}", corpus.len());
    for seed in seeds(50, 4000) {
        let mut dice = SeededRng::new(seed);
        let file = dice.one_of(&corpus).unwrap();
        let text = mutate_bytes(&std::fs::read(file).unwrap(), &mut dice);
        assert_handles(&format!("scenario {seed}"), &text, || read_scenario(&text));
    }
}

#[test]
fn mutated_run_directories_never_panic() {
    if run_in_subprocess("mutated_run_directories_never_panic") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let intact = dir.path().join("whole");
    let (plan, text, records) = trials::example();
    let mut run_dir = RunDir::create(&intact, &plan, &text).unwrap();
    for record in records {
        run_dir.event(&Event::Record(record)).unwrap();
    }
    drop(run_dir);
    let read = |file: &str| std::fs::read(intact.join(file)).unwrap();
    let (plan, records) = (read(layout::PLAN), read(layout::RECORDS));
    let mut judged = 0;
    for seed in seeds(60, 1200) {
        let mut dice = SeededRng::new(seed);
        let path = dir.path().join(seed.to_string());
        std::fs::create_dir(&path).unwrap();
        // Mutates the plan less often: it is short, and an error in it affects all records.
        let in_plan = dice.range(0, 3) == 0;
        let texts = if in_plan {
            [mutate_bytes(&plan, &mut dice), records.clone()]
        } else {
            [plan.clone(), mutate_bytes(&records, &mut dice)]
        };
        for (name, text) in [layout::PLAN, layout::RECORDS].iter().zip(&texts) {
            std::fs::write(path.join(name), text).unwrap();
        }
        assert_handles(&format!("run directory {seed}"), &texts[usize::from(!in_plan)], || {
            judged += u64::from(StoredRun::open(&path).and_then(|run| run.judge()).is_ok());
            let _unreadable = page::page(&path).is_ok();
        });
        std::fs::remove_dir_all(&path).unwrap();
    }
    assert!(judged > 5, "only {judged} mutated run directories were readable");
}

/// The reader must reject an oversized line without reading all of it.
#[test]
fn an_oversized_record_is_rejected() {
    if run_in_subprocess("an_oversized_record_is_rejected") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (plan, text, _) = trials::example();
    drop(RunDir::create(&dir.path().join("run"), &plan, &text).unwrap());
    let file = std::fs::File::create(dir.path().join("run").join(layout::RECORDS)).unwrap();
    // A sparse file, which uses no disk space.
    file.set_len(64 << 30).unwrap();
    let started = Instant::now();
    let error = StoredRun::open(&dir.path().join("run"))
        .and_then(|run| run.judge())
        .unwrap_err();
    assert!(error.to_string().contains("line 1"), "{error}");
    if is_full_suite() {
        assert!(started.elapsed() < TIME_LIMIT, "{:?}", started.elapsed());
    }
}
