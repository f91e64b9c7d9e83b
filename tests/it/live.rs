//! The live page of a run: it follows, it heals after it has asked, and to whoever has no token it says nothing.

mod browser;
mod written;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use browser::{Browser, until};
use serde_json::Value;
use trialnet_model::verdict::Verdict;

use crate::support::{self, assert_verdict};

/// It comes to its end only when somebody ends the fault by hand.
const SCENARIO: &str = r#"
format = 1
name = "watched"
[network]
chain = "devnode"
block_time = "200ms"
[network.groups.validator]
role = "validator"
count = 4
[limits]
run = "20m"
settle = "2m"
[invariants]
max_stall = "2m"
[[steps]]
expect.height = { at_least = 3, within = "60s" }
[[steps]]
id = "asleep"
pause = { nodes = ["validator-3"], for = "5m" }
[[steps]]
expect.recovery = { of = "asleep", within = "6m" }
"#;

struct Run {
    place: tempfile::TempDir,
    child: Child,
}

impl Drop for Run {
    fn drop(&mut self) {
        // Its guard ends the rest; after a run that came to its end there is nothing to do.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Run {
    fn start(arguments: &[&str]) -> Self {
        let place = tempfile::tempdir().unwrap();
        fs::write(place.path().join("watched.toml"), SCENARIO).unwrap();
        let child = trialnet(place.path())
            .args(["run", "watched.toml", "--run-dir", "run"])
            .args(arguments)
            .spawn()
            .unwrap();
        Self { place, child }
    }

    fn folder(&self) -> PathBuf {
        self.place.path().join("run")
    }

    /// That it passed, and that its report says who ended the fault.
    #[track_caller]
    fn passed(&mut self) {
        let mut said = String::new();
        self.child.stdout.take().unwrap().read_to_string(&mut said).unwrap();
        let status = self.child.wait().unwrap();
        let verdict = fs::read_to_string(self.folder().join("verdict.json")).unwrap();
        let verdict: Value = serde_json::from_str(&verdict).unwrap();
        assert_verdict(&verdict, Verdict::Passed, &said);
        assert!(status.success(), "{said}");
        assert!(verdict["faults"][0]["by_hand_ms"].is_number(), "{verdict}");
    }
}

fn trialnet(place: &Path) -> Command {
    let mut command = support::trialnet(place);
    command
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// The first address in what is printed.
#[track_caller]
fn address(printed: impl Read) -> (String, impl BufRead) {
    let mut lines = BufReader::new(printed);
    loop {
        let mut line = String::new();
        assert!(lines.read_line(&mut line).unwrap() > 0, "no address was printed");
        if let Some(at) = line.find("http://") {
            return (line[at..].trim().to_owned(), lines);
        }
    }
}

/// What is answered to a request, up to its end or to this text.
fn ask(method: &str, url: &str, end: &str) -> String {
    let (host, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let mut stream = TcpStream::connect(host).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(90))).unwrap();
    // In HTTP 1.0 the body comes in one piece.
    let request = format!("{method} /{path} HTTP/1.0\r\nHost: {host}\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = Vec::new();
    let mut piece = [0; 4096];
    loop {
        let count = stream.read(&mut piece).unwrap();
        answer.extend_from_slice(&piece[..count]);
        let text = String::from_utf8_lossy(&answer);
        if count == 0 || (!end.is_empty() && text.contains(end)) {
            return text.into_owned();
        }
    }
}

#[test]
#[ignore = "starts node processes"]
fn another_process_watches_a_run_and_ends_its_fault() {
    let mut run = Run::start(&[]);
    let records = run.folder().join("records.jsonl");
    until("the fault is on", || {
        if run.child.try_wait().unwrap().is_some() {
            run.passed();
            panic!("the run ended before its fault was verified");
        }
        let text = fs::read_to_string(&records).ok()?;
        text.contains("\"state\":\"verified\"").then_some(())
    });
    let mut watching = trialnet(run.place.path()).args(["watch", "run"]).spawn().unwrap();
    let (url, _rest) = address(watching.stdout.take().unwrap());
    let origin = url[..url.trim_end_matches('/').rfind('/').unwrap()].to_owned();
    // That none of them has healed is seen below: the fault is still there to be healed.
    for (method, path) in [
        ("GET", ""),
        ("GET", "events"),
        ("GET", "0123456789abcdef0123456789abcdef/"),
        ("POST", "heal/asleep"),
        ("POST", "/heal/asleep"),
        ("POST", "0123456789abcdef0123456789abcdef/heal/asleep"),
    ] {
        let answer = ask(method, &format!("{origin}/{path}"), "");
        assert!(
            answer.starts_with("HTTP/1.0 404") && answer.ends_with("\r\n\r\n"),
            "{method} /{path}: {answer}"
        );
    }
    let page = ask("GET", &url, "");
    assert!(
        page.starts_with("HTTP/1.0 200") && page.contains(r#""life":"live""#),
        "{page}"
    );
    let told = ask("GET", &format!("{url}events"), "event: change");
    assert!(
        told.contains("event: whole") && told.contains(r#""id":"asleep""#),
        "{told}"
    );
    let heal = |fault: &str| ask("POST", &format!("{url}heal/{fault}"), "");
    let refused = heal("nobody");
    assert!(refused.ends_with(r#"{"Err":"\"nobody\" is not on"}"#), "{refused}");
    let healed = heal("asleep");
    assert!(healed.ends_with(r#"{"Ok":null}"#), "{healed}");
    run.passed();
    let Output { status, stderr, .. } = watching.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&stderr);
    assert!(
        status.success() && said.contains("the run is over: passed"),
        "{status}: {said}"
    );
}

#[test]
#[ignore = "needs Chromium"]
fn a_browser_follows_a_run_and_heals_when_it_is_sure() {
    let mut browser = Browser::start();
    let mut run = Run::start(&["--serve"]);
    let (url, rest) = address(run.child.stderr.take().unwrap());
    // Nothing may wait for somebody to read what it prints.
    let reading = std::thread::spawn(move || rest.lines().map_while(Result::ok).collect::<Vec<_>>());
    browser.open(&url);
    let height = "Number(document.getElementById('height')?.textContent)";
    browser.await_true(&format!("{height} > 0"), "document.body.innerText");
    let first = browser.value(height);
    browser.await_true(&format!("{height} > {first}"), "document.body.innerText");
    let lane = "document.querySelector('[data-lane=asleep]')?.dataset.state";
    browser.await_true(&format!("{lane} === 'on'"), lane);
    browser.press("[data-fault=asleep]");
    let asks = "document.querySelector('dialog[open]') !== null";
    browser.await_true(asks, "document.body.innerText");
    browser.press("dialog button:not(.sure)");
    browser.await_true(&format!("!({asks})"), "document.body.innerText");
    assert_eq!(browser.value(lane), "on", "who is not sure changes nothing");
    browser.press("[data-fault=asleep]");
    browser.press("dialog .sure");
    browser.await_true(&format!("{lane} === 'over'"), lane);
    let verdict = "document.getElementById('verdict').textContent";
    browser.await_true(&format!("{verdict} === 'passed'"), verdict);
    let key = "document.querySelector('.chart').dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowLeft', shiftKey: true }))";
    let told = browser.value(&format!(
        "{key}, document.querySelector('[role=status].tip')?.textContent"
    ));
    assert!(
        told.to_string().contains("validator-0: "),
        "heights are read by keyboard: {told}"
    );
    run.passed();
    let printed = reading.join().unwrap().join("\n");
    assert!(printed.contains("ended by hand"), "{printed}");
    let origin = &url[..url.trim_end_matches('/').rfind('/').unwrap()];
    assert_eq!(browser.complaints(origin), Vec::<String>::new());
}

/// A way to a server that can be broken: each line that comes in is one of its own to there.
struct Tunnel {
    port: u16,
    lines: Arc<Mutex<Vec<TcpStream>>>,
}

impl Tunnel {
    fn to(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let lines = Arc::new(Mutex::new(Vec::new()));
        let kept = lines.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&server) else { continue };
                for (mut from, mut to) in [(&near, &far), (&far, &near)]
                    .map(|(from, to)| (from.try_clone().unwrap(), to.try_clone().unwrap()))
                {
                    std::thread::spawn(move || {
                        // Either end may go first.
                        drop(std::io::copy(&mut from, &mut to));
                        drop(to.shutdown(Shutdown::Write));
                    });
                }
                kept.lock().unwrap().extend([near, far]);
            }
        });
        Self { port, lines }
    }

    /// Ends what is open; new lines are taken.
    fn breaks(&self) {
        for line in self.lines.lock().unwrap().drain(..) {
            drop(line.shutdown(Shutdown::Both));
        }
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_page_whose_way_broke_follows_again() {
    let mut browser = Browser::start();
    let mut run = Run::start(&["--serve"]);
    let (url, rest) = address(run.child.stderr.take().unwrap());
    let _reading = std::thread::spawn(move || rest.lines().map_while(Result::ok).count());
    let (server, token) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let tunnel = Tunnel::to(server.to_owned());
    browser.open(&format!("http://127.0.0.1:{}/{token}", tunnel.port));
    let height = "Number(document.getElementById('height')?.textContent)";
    browser.await_true(&format!("{height} > 0"), "document.body.innerText");
    // It says so, until it is told everything again.
    browser.value("new MutationObserver(() => { window.said ||= document.getElementById('lost') !== null }).observe(document.body, { childList: true, subtree: true })");
    tunnel.breaks();
    browser.await_true("window.said === true", "document.body.innerText");
    browser.await_true("document.getElementById('lost') === null", "document.body.innerText");
    let then = browser.value(height);
    browser.await_true(&format!("{height} > {then}"), "document.body.innerText");
}
