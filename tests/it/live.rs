//! The live report: it follows a run, heals a fault after confirmation, and rejects requests without the token.

mod browser;
mod static_report;
mod trace_viewer;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use browser::Browser;
use serde_json::Value;
use trialnet_model::verdict::Verdict;

use crate::support::{self, assert_verdict};
use crate::wait::block_until;

/// A scenario that waits until its fault is healed manually.
const SCENARIO: &str = r#"
format = 2
name = "watched"
[network]
chain = "devnode"
block_time = "200ms"
[network.groups.validator]
role = "validator"
count = 4
[timeouts]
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
    dir: tempfile::TempDir,
    child: Child,
}

impl Drop for Run {
    fn drop(&mut self) {
        // The local supervisor cleans up the rest, unless the run has already finished.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Run {
    fn start(arguments: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("watched.toml"), SCENARIO).unwrap();
        let child = trialnet(dir.path())
            .args(["run", "watched.toml", "--verbose", "--dir", "run"])
            .args(arguments)
            .spawn()
            .unwrap();
        Self { dir, child }
    }

    fn run_dir(&self) -> PathBuf {
        self.dir.path().join("run")
    }

    /// Asserts that the run passed and that its report records the manual heal.
    #[track_caller]
    fn assert_passed(&mut self) {
        let mut output = String::new();
        self.child.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        let status = self.child.wait().unwrap();
        let verdict = fs::read_to_string(self.run_dir().join("verdict.json")).unwrap();
        let verdict: Value = serde_json::from_str(&verdict).unwrap();
        assert_verdict(&verdict, Verdict::Passed, &output);
        assert!(status.success(), "{output}");
        assert!(verdict["faults"][0]["manual_heal_ms"].is_number(), "{verdict}");
    }
}

fn trialnet(dir: &Path) -> Command {
    let mut command = support::trialnet(dir);
    command
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Reads output up to the first URL. Returns the URL and the remaining output.
#[track_caller]
fn read_url(printed: impl Read) -> (String, impl BufRead) {
    let mut lines = BufReader::new(printed);
    loop {
        let mut line = String::new();
        assert!(lines.read_line(&mut line).unwrap() > 0, "no address was printed");
        if let Some(at) = line.find("http://") {
            return (line[at..].trim().to_owned(), lines);
        }
    }
}

/// Sends a request and reads the response until EOF or, if `end` is not empty, until it contains `end`.
fn http_request(method: &str, url: &str, end: &str) -> String {
    let (host, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let mut stream = TcpStream::connect(host).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(90))).unwrap();
    // HTTP/1.0 avoids chunked encoding.
    let request = format!("{method} /{path} HTTP/1.0\r\nHost: {host}\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        let count = stream.read(&mut chunk).unwrap();
        response.extend_from_slice(&chunk[..count]);
        let text = String::from_utf8_lossy(&response);
        if count == 0 || (!end.is_empty() && text.contains(end)) {
            return text.into_owned();
        }
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_browser_follows_a_run_and_heals_after_confirmation() {
    let mut browser = Browser::start();
    let mut run = Run::start(&["--serve"]);
    let (url, rest) = read_url(run.child.stderr.take().unwrap());
    // Drain stderr, so that the run cannot block on a full pipe.
    let reading = std::thread::spawn(move || rest.lines().map_while(Result::ok).collect::<Vec<_>>());
    browser.open(&url);
    let height = "Number(document.getElementById('height')?.textContent)";
    browser.wait_for(&format!("{height} > 0"), "document.body.innerText");
    let first = browser.evaluate(height);
    browser.wait_for(&format!("{height} > {first}"), "document.body.innerText");
    let lane = "document.querySelector('[data-lane=asleep]')?.dataset.state";
    browser.wait_for(&format!("{lane} === 'active'"), lane);
    check_live_log(&mut browser);
    browser.click("[data-fault=asleep]");
    let dialog_open = "document.querySelector('dialog[open]') !== null";
    browser.wait_for(dialog_open, "document.body.innerText");
    browser.click("dialog button:not(.confirm)");
    browser.wait_for(&format!("!({dialog_open})"), "document.body.innerText");
    assert_eq!(
        browser.evaluate(lane),
        "active",
        "canceling the dialog must not heal the fault"
    );
    browser.click("[data-fault=asleep]");
    browser.click("dialog .confirm");
    browser.wait_for(&format!("{lane} === 'reverted'"), lane);
    let verdict = "document.getElementById('verdict').textContent";
    browser.wait_for(&format!("{verdict} === 'passed'"), verdict);
    let key = "document.querySelector('.chart').dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowLeft', \
               shiftKey: true }))";
    let tooltip = browser.evaluate(&format!(
        "{key}, document.querySelector('[role=status].tip')?.textContent"
    ));
    assert!(
        tooltip.to_string().contains("validator-0: "),
        "heights must be readable with the keyboard: {tooltip}"
    );
    run.assert_passed();
    let printed = reading.join().unwrap().join("\n");
    assert!(printed.contains("healed manually"), "{printed}");
    let origin = &url[..url.trim_end_matches('/').rfind('/').unwrap()];
    assert_eq!(browser.problems(origin), Vec::<String>::new());
}

/// A reader who has scrolled up keeps their place and is offered the new lines, and no click is lost to an update.
fn check_live_log(browser: &mut Browser) {
    let list = "document.getElementById('log-lines')";
    let text = "document.getElementById('logs').innerText";
    browser.wait_for(&format!("{list}.scrollTop > 100"), text);
    browser.evaluate(&format!("{list}.scrollTop = 0"));
    browser.wait_for("!document.getElementById('log-new').hidden", text);
    assert_eq!(browser.evaluate(&format!("{list}.scrollTop")), 0);
    browser.click("#log-new");
    browser.wait_for(&format!("{list}.scrollTop > 100"), text);
    for _ in 0..6 {
        browser.type_text("#log-search", "height");
        browser.click("#log-clear");
        assert_eq!(browser.evaluate("document.getElementById('log-search').value"), "");
    }
}

/// A TCP proxy whose connections can be dropped.
struct TcpProxy {
    port: u16,
    connections: Arc<Mutex<Vec<TcpStream>>>,
}

impl TcpProxy {
    fn start(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let lines = Arc::new(Mutex::new(Vec::new()));
        let kept = lines.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(upstream) = TcpStream::connect(&server) else {
                    continue;
                };
                for (mut from, mut to) in [(&client, &upstream), (&upstream, &client)]
                    .map(|(from, to)| (from.try_clone().unwrap(), to.try_clone().unwrap()))
                {
                    std::thread::spawn(move || {
                        // Either side may close first.
                        drop(std::io::copy(&mut from, &mut to));
                        drop(to.shutdown(Shutdown::Write));
                    });
                }
                kept.lock().unwrap().extend([client, upstream]);
            }
        });
        Self {
            port,
            connections: lines,
        }
    }

    /// Closes all open connections. New ones are still accepted.
    fn drop_connections(&self) {
        for line in self.connections.lock().unwrap().drain(..) {
            drop(line.shutdown(Shutdown::Both));
        }
    }
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_reconnects_after_a_lost_connection() {
    let mut browser = Browser::start();
    let mut run = Run::start(&["--serve"]);
    let (url, rest) = read_url(run.child.stderr.take().unwrap());
    let _reading = std::thread::spawn(move || rest.lines().map_while(Result::ok).count());
    let (server, token) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let proxy = TcpProxy::start(server.to_owned());
    browser.open(&format!("http://127.0.0.1:{}/{token}", proxy.port));
    let height = "Number(document.getElementById('height')?.textContent)";
    browser.wait_for(&format!("{height} > 0"), "document.body.innerText");
    // The page shows a notice until it has received the full state again.
    browser.evaluate(
        "new MutationObserver(() => { window.noticeShown ||= document.getElementById('lost') !== null \
         }).observe(document.body, { childList: true, subtree: true })",
    );
    proxy.drop_connections();
    browser.wait_for("window.noticeShown === true", "document.body.innerText");
    browser.wait_for("document.getElementById('lost') === null", "document.body.innerText");
    let then = browser.evaluate(height);
    browser.wait_for(&format!("{height} > {then}"), "document.body.innerText");
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn watch_follows_a_run_and_heals_its_fault() {
        let mut run = Run::start(&[]);
        let records = run.run_dir().join("records.jsonl");
        block_until("the fault is active", || {
            if run.child.try_wait().unwrap().is_some() {
                run.assert_passed();
                panic!("the run ended before its fault was verified");
            }
            let text = fs::read_to_string(&records).ok()?;
            text.contains("\"state\":\"verified\"").then_some(())
        });
        let mut watching = trialnet(run.dir.path())
            .args(["report", "run", "--serve"])
            .spawn()
            .unwrap();
        let (url, _rest) = read_url(watching.stdout.take().unwrap());
        let origin = url[..url.trim_end_matches('/').rfind('/').unwrap()].to_owned();
        // The successful heal below proves that none of these requests healed the fault.
        for (method, path) in [
            ("GET", ""),
            ("GET", "events"),
            ("GET", "0123456789abcdef0123456789abcdef/"),
            ("POST", "heal/asleep"),
            ("POST", "/heal/asleep"),
            ("POST", "0123456789abcdef0123456789abcdef/heal/asleep"),
        ] {
            let response = http_request(method, &format!("{origin}/{path}"), "");
            assert!(
                response.starts_with("HTTP/1.0 404") && response.ends_with("\r\n\r\n"),
                "{method} /{path}: {response}"
            );
        }
        let page = http_request("GET", &url, "");
        assert!(
            page.starts_with("HTTP/1.0 200") && page.contains(r#""progress":"live""#),
            "{page}"
        );
        let events = http_request("GET", &format!("{url}events"), "event: change");
        assert!(
            events.contains("event: snapshot") && events.contains(r#""id":"asleep""#),
            "{events}"
        );
        let heal = |fault: &str| http_request("POST", &format!("{url}heal/{fault}"), "");
        let refused = heal("unknown");
        assert!(
            refused.ends_with(r#"{"Err":"fault \"unknown\" is not active; active faults: asleep"}"#),
            "{refused}"
        );
        let healed = heal("asleep");
        assert!(healed.ends_with(r#"{"Ok":null}"#), "{healed}");
        run.assert_passed();
        let Output { status, stderr, .. } = watching.wait_with_output().unwrap();
        let output = String::from_utf8_lossy(&stderr);
        assert!(
            status.success() && output.contains("the run has finished: passed"),
            "{status}: {output}"
        );
    }
}
