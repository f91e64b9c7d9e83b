//! Input that somebody has broken: scenario files, run folders, and what nodes answer. Whatever stands in it, there is an answer in bounded time and memory, and never a panic.
//!
//! Each reader is a fuzz target of bolero with a corpus of its own in `__fuzz__`: `cargo test` tries that and some noise, `cargo bolero test hostile::scenarios` (so for
//! all) goes on from there for as long as one likes, and keeps what it finds beside it. Besides, a seed breaks good input in a few places, which noise never is: the
//! corpus, `fixtures/valid`, `fixtures/invalid`, `scenarios`, and the records of a run on the in-memory double.
//!
//! bolero cannot seed its random inputs, so it generates them only in the full suite. Everywhere else it replays the
//! corpus, and the noise comes from [`rng`].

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
use trialnet_chain::Dialect;
use trialnet_chain::rpc::{Client, Rpc};
use trialnet_model::custom::{Ask, Block, Numbers, Question, Questions};
use trialnet_model::record::Event;
use trialnet_model::{BackendKind, Ms};
use trialnet_report::folder::Folder;
use trialnet_report::{folder, page};
use trialnet_scenario::Look;

use crate::support::{is_full_suite, repetitions, rng};
use crate::trials::{self, Dice};

/// The time limit for one input. It is enforced only in the full suite.
const LIMIT: Duration = Duration::from_secs(20);

/// What a test may allocate at one time, touched or not, in bytes.
const MEMORY: u64 = 100 << 20;

/// Has a test pass in a process of its own, to which the kernel gives no more than [`MEMORY`]. `false` where it has to be done here: in that process, and
/// under a fuzzer, which has its own limit.
fn passed_apart(test: &str) -> bool {
    const APART: &str = "TRIALNET_HOSTILE_APART";
    if std::env::vars_os().any(|(name, _)| name.to_string_lossy().contains("BOLERO_")) {
        return false;
    }
    if std::env::var_os(APART).is_some() {
        setrlimit(Resource::RLIMIT_DATA, MEMORY, MEMORY).unwrap();
        let mut more = Vec::<u8>::new();
        let taken = std::hint::black_box(&mut more).try_reserve(usize::try_from(MEMORY).unwrap());
        assert!(taken.is_err(), "this kernel does not keep to the limit");
        return false;
    }
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("hostile::{test}"), "--nocapture"])
        .env(APART, "1")
        // Its symbols would not fit.
        .env("RUST_BACKTRACE", "0")
        .output()
        .unwrap();
    let [said, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(
        output.status.success() && said.contains(" 1 passed"),
        "{}\n{said}\n{errors}",
        output.status
    );
    true
}

/// How many random inputs bolero generates after the corpus. An explicit count also disables its time budget.
fn fuzz_iterations() -> usize {
    if is_full_suite() { 2000 } else { 0 }
}

/// Calls a fuzz target with seeded random bytes.
fn noise(mut target: impl FnMut(&[u8])) {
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

/// Texts that stand in the way of whoever reads numbers, names and tables.
const ODD: [&str; 22] = [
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

/// The text with one to four places broken.
fn broken(text: &[u8], dice: &mut Dice) -> Vec<u8> {
    let mut text = text.to_vec();
    for _ in 0..dice.from(1, 4) {
        let length = text.len() as u64;
        if length == 0 {
            break;
        }
        let at = usize::try_from(dice.from(0, length - 1)).unwrap();
        let end = (at + usize::try_from(dice.from(1, 40)).unwrap()).min(text.len());
        match dice.from(0, 5) {
            0 => drop(text.drain(at..end)),
            1 => {
                let twice = text[at..end].to_vec();
                drop(text.splice(at..at, twice));
            }
            2 => text[at] = u8::try_from(dice.from(0, 255)).unwrap(),
            3 => {
                let odd = dice.one_of(&ODD).unwrap();
                drop(text.splice(at..at, odd.bytes()));
            }
            // A number is replaced as a whole, so that what comes out can often be read.
            _ => {
                let Some(first) = text[at..].iter().position(u8::is_ascii_digit).map(|offset| at + offset) else {
                    continue;
                };
                let last = text[first..].iter().position(|byte| !byte.is_ascii_digit());
                let last = last.map_or(text.len(), |offset| first + offset);
                let odd = dice.one_of(&ODD[..8]).unwrap();
                drop(text.splice(first..last, odd.bytes()));
            }
        }
    }
    text
}

/// Runs something that must neither panic nor take long; says with what, if it does.
fn bear(what: &str, input: &[u8], act: impl FnOnce()) {
    // A process that runs out of memory says nothing more.
    println!("{what}");
    let begun = Instant::now();
    let kept = || {
        let file = std::env::temp_dir().join(format!("trialnet-{}.broken", what.replace(['/', ' '], "-")));
        std::fs::write(&file, input).unwrap();
        format!("{what}: see {}", file.display())
    };
    assert!(catch_unwind(AssertUnwindSafe(act)).is_ok(), "{}", kept());
    if is_full_suite() {
        assert!(begun.elapsed() < LIMIT, "took {:?}: {}", begun.elapsed(), kept());
    }
}

fn files(under: &str, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(under)];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|known| known == extension) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// The files that a target begins with.
#[track_caller]
fn corpus(target: &str, extension: &str) -> Vec<PathBuf> {
    let found = files(&format!("tests/it/__fuzz__/hostile__{target}/corpus"), extension);
    assert!(!found.is_empty(), "{target} has no corpus");
    found
}

fn read_scenario(text: &[u8]) {
    let Ok(text) = str::from_utf8(text) else { return };
    for (backend, capabilities) in [
        (BackendKind::Local, trialnet_local::capabilities()),
        (BackendKind::Kubernetes, trialnet_kubernetes::capabilities()),
    ] {
        let options = trialnet_scenario::Options {
            seed: Some(7),
            backend,
            capabilities,
            adapter: trialnet_chain::adapter,
        };
        match trialnet_scenario::load_all_text("broken.toml", text, &options) {
            // The runs of a matrix differ little, and there may be hundreds.
            Ok(plans) => plans.iter().take(2).for_each(rendering::render),
            Err(problems) => {
                assert!(!problems.problems().is_empty(), "refused without a reason");
                assert!(!problems.render(Look::PLAIN).is_empty());
            }
        }
    }
}

#[test]
fn scenarios() {
    if passed_apart("scenarios") {
        return;
    }
    corpus("scenarios", "toml");
    noise(read_scenario);
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(read_scenario);
}

#[test]
fn run_folders() {
    if passed_apart("run_folders") {
        return;
    }
    corpus("run_folders", "jsonl");
    let place = tempfile::tempdir().unwrap();
    let (plan, text, _) = trials::example();
    drop(Folder::create(place.path(), &plan, &text).unwrap());
    let read = AssertUnwindSafe(|records: &[u8]| {
        std::fs::write(place.path().join(folder::RECORDS), records).unwrap();
        let _unreadable = folder::judge_again(place.path()).is_ok();
        let _unreadable = page::page(place.path()).is_ok();
    });
    noise(|records| read(records));
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(|records: &[u8]| read(records));
}

/// A node that gives one answer to every question.
struct Node {
    runtime: tokio::runtime::Runtime,
    says: Arc<Mutex<Vec<u8>>>,
    rpc: Rpc,
}

impl Node {
    fn new(dialect: Dialect) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let says = Arc::new(Mutex::new(Vec::new()));
        let answer = says.clone();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let server = axum::Router::new().fallback(move || std::future::ready(answer.lock().unwrap().clone()));
        runtime.spawn(async move { axum::serve(listener, server).await });
        let rpc = Client::new().unwrap().node(address, dialect, Ms::secs(120));
        Self { runtime, says, rpc }
    }

    /// Asks everything that a node can be asked; returns what was answered.
    fn ask(&self, answer: &[u8]) -> BTreeSet<&'static str> {
        answer.clone_into(&mut self.says.lock().unwrap());
        let rpc = &self.rpc;
        let account = "ab".repeat(20);
        let answered = self.runtime.block_on(async {
            [
                ("status", rpc.status().await.is_ok()),
                (
                    "headers",
                    rpc.headers(1, 1).await.is_ok_and(|headers| !headers.is_empty()),
                ),
                ("app_state", rpc.app_state(1).await.is_ok_and(|state| state.is_some())),
                ("abci_info", rpc.abci_info().await.is_ok()),
                ("query", rpc.query("/store", b"key", Some(1)).await.is_ok()),
                ("peers", rpc.peers().await.is_ok()),
                ("validators", rpc.validators(None).await.is_ok()),
                ("validators_at", rpc.validators(Some(1)).await.is_ok()),
                ("leader", rpc.leader().await.is_ok()),
                ("send_tx", rpc.send_tx(b"a=b").await.is_ok()),
                ("tx", rpc.tx("AB").await.is_ok_and(|tx| tx.is_some())),
                ("nonce", rpc.nonce(&account).await.is_ok()),
                ("held", rpc.held(std::slice::from_ref(&account), 1).await.is_ok()),
                ("burnt", rpc.burnt(1).await.is_ok()),
            ]
        });
        answered
            .into_iter()
            .filter_map(|(question, ok)| ok.then_some(question))
            .collect()
    }

    /// Asks with the answers of a corpus and with broken ones. Were none of them good, nothing would be tried: so each of these questions has to be answered.
    fn bears(&self, target: &str, questions: &[&str]) {
        let answers: Vec<Vec<u8>> = corpus(target, "json")
            .iter()
            .map(|file| std::fs::read(file).unwrap())
            .collect();
        let answered: BTreeSet<&str> = answers.iter().flat_map(|answer| self.ask(answer)).collect();
        assert_eq!(answered, questions.iter().copied().collect());
        noise(|answer| drop(self.ask(answer)));
        for seed in seeds(30, 600) {
            let mut dice = Dice::new(seed);
            let answer = broken(&dice.one_of(&answers).unwrap(), &mut dice);
            bear(&format!("{target} {seed}"), &answer, || drop(self.ask(&answer)));
        }
    }
}

#[test]
fn comet_answers() {
    if passed_apart("comet_answers") {
        return;
    }
    let node = AssertUnwindSafe(Node::new(Dialect::Cosmos));
    node.bears(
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
        .for_each(|answer: &[u8]| drop(node.ask(answer)));
}

#[test]
fn eth_answers() {
    if passed_apart("eth_answers") {
        return;
    }
    let node = AssertUnwindSafe(Node::new(Dialect::Eth));
    node.bears(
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
        .for_each(|answer: &[u8]| drop(node.ask(answer)));
}

/// As a file may describe them: by methods, whose result is looked at, or by paths.
#[test]
fn custom_answers() {
    if passed_apart("custom_answers") {
        return;
    }
    let dialect = |ask: &str, under: &str| {
        let question = |at: &str| Question {
            ask: Ask::of(ask, json!([])),
            at: format!("{under}{at}"),
        };
        Dialect::Own(Questions {
            headers: std::collections::BTreeMap::new(),
            numbers: Numbers::Hex,
            height: question("/height"),
            block: Some(Block {
                ask: Ask::of(ask, json!(["{height}"])),
                hash: format!("{under}/block/hash"),
                parent: Some(format!("{under}/block/parent")),
                state: Some(format!("{under}/block/state")),
            }),
            peers: Some(question("/peers")),
            syncing: Some(question("/syncing")),
            version: Some(question("/version")),
        })
    };
    let nodes = [("ask", ""), ("/ask", "/result")].map(|(ask, under)| AssertUnwindSafe(Node::new(dialect(ask, under))));
    for node in &nodes {
        node.bears("custom_answers", &["status", "headers", "app_state", "peers"]);
    }
    bolero::check!()
        .with_iterations(fuzz_iterations())
        .for_each(|answer: &[u8]| {
            for node in &nodes {
                drop(node.ask(answer));
            }
        });
}

#[test]
fn broken_scenarios_are_answered() {
    if passed_apart("broken_scenarios_are_answered") {
        return;
    }
    let mut corpus = files("fixtures/valid", "toml");
    corpus.extend(files("fixtures/invalid", "toml"));
    corpus.extend(files("scenarios", "toml"));
    assert!(corpus.len() > 100, "{}", corpus.len());
    for seed in seeds(200, 4000) {
        let mut dice = Dice::new(seed);
        let file = dice.one_of(&corpus).unwrap();
        let text = broken(&std::fs::read(file).unwrap(), &mut dice);
        bear(&format!("scenario {seed}"), &text, || read_scenario(&text));
    }
}

#[test]
fn broken_run_folders_are_answered() {
    if passed_apart("broken_run_folders_are_answered") {
        return;
    }
    let place = tempfile::tempdir().unwrap();
    let whole = place.path().join("whole");
    let (plan, text, records) = trials::example();
    let mut folder = Folder::create(&whole, &plan, &text).unwrap();
    for record in records {
        folder.event(&Event::Record(record)).unwrap();
    }
    drop(folder);
    let read = |file: &str| std::fs::read(whole.join(file)).unwrap();
    let (plan, records) = (read(folder::PLAN), read(folder::RECORDS));
    let mut judged = 0;
    for seed in seeds(60, 1200) {
        let mut dice = Dice::new(seed);
        let path = place.path().join(seed.to_string());
        std::fs::create_dir(&path).unwrap();
        // The plan is short, and what is wrong with it is wrong for all records.
        let in_plan = dice.from(0, 3) == 0;
        let texts = if in_plan {
            [broken(&plan, &mut dice), records.clone()]
        } else {
            [plan.clone(), broken(&records, &mut dice)]
        };
        for (name, text) in [folder::PLAN, folder::RECORDS].iter().zip(&texts) {
            std::fs::write(path.join(name), text).unwrap();
        }
        bear(&format!("run folder {seed}"), &texts[usize::from(!in_plan)], || {
            judged += u64::from(folder::judge_again(&path).is_ok());
            let _unreadable = page::page(&path).is_ok();
        });
        std::fs::remove_dir_all(&path).unwrap();
    }
    assert!(judged > 5, "only {judged} could be read at all");
}

/// A line that never ends is no reason to read all of it.
#[test]
fn an_endless_record_is_refused() {
    if passed_apart("an_endless_record_is_refused") {
        return;
    }
    let place = tempfile::tempdir().unwrap();
    let (plan, text, _) = trials::example();
    drop(Folder::create(&place.path().join("run"), &plan, &text).unwrap());
    let file = std::fs::File::create(place.path().join("run").join(folder::RECORDS)).unwrap();
    // Nothing but holes: it takes no room on the disk.
    file.set_len(64 << 30).unwrap();
    let begun = Instant::now();
    let error = folder::judge_again(&place.path().join("run")).unwrap_err();
    assert!(error.to_string().contains("line 1"), "{error}");
    if is_full_suite() {
        assert!(begun.elapsed() < LIMIT, "{:?}", begun.elapsed());
    }
}
