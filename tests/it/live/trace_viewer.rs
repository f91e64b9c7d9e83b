//! The logs in `report.html`: a reader finds the cause of a real stall, and no log line can become markup.

use std::assert_matches;
use std::fs;
use std::path::Path;

use super::browser::Browser;
use super::trialnet;

/// The proposal always arrives after its timeout. The delay begins after CometBFT's first three seconds, in which it
/// dials its peers at random times and logs errors about duplicate connections.
const STALL: &str = r#"
[network]
chain = "cometbft"
block_time = "500ms"
validators = 4
config = { "consensus.timeout_propose" = "400ms", "consensus.timeout_propose_delta" = "0s" }
[invariants]
max_stall = "3s"
[[steps]]
expect.height = { at_least = 9, within = "60s" }
[[steps]]
delay = { latency = "600ms" }
[[steps]]
expect.progress = { blocks = 5, within = "60s" }
"#;

const HOSTILE: &str = "</script><script>window.injected = 1</script><img src=x onerror='window.injected = 1'><!--";

/// The number of lines of a message that occurs once before the stall, and then often.
const RETRIES: usize = 100;

/// A JavaScript function that parses seconds. A time before the network was ready has a typographic minus sign.
const SECONDS: &str = "((text) => parseFloat(text.replace('−', '-')))";

/// Returns the time in seconds, the node and the text of each rendered line.
fn read_lines(browser: &mut Browser) -> Vec<(f64, String, String)> {
    let cells = format!("[...line.children].map((cell, at) => at ? cell.textContent : {SECONDS}(cell.textContent))");
    let lines = format!("[...document.querySelectorAll('#log-lines .line')].map((line) => {cells})");
    serde_json::from_value(browser.evaluate(&lines)).unwrap()
}

/// Returns the interval that the status line of the logs names, in seconds.
fn read_interval(browser: &mut Browser) -> (f64, f64) {
    let status = "document.getElementById('log-status').textContent";
    let times = browser.evaluate(&format!(
        "{status}.match(/from (.+?) s to (.+?) s/).slice(1).map({SECONDS})"
    ));
    serde_json::from_value(times).unwrap()
}

/// Adds the log of another node to a run directory. Each line comes with its time.
fn add_log(run_dir: &Path, node: &str, lines: &[(i64, String)]) {
    let times = run_dir.join("log-times.tsv");
    let mut rows: Vec<String> = fs::read_to_string(&times).unwrap().lines().map(str::to_owned).collect();
    let mut log = String::new();
    for (at, line) in lines {
        log.extend([line, "\n"]);
        rows.push(format!("{at}\t{node}.node.log\t{}", log.len()));
    }
    rows.sort_by_key(|row| row.split('\t').next().unwrap().parse::<i64>().unwrap());
    fs::write(run_dir.join(format!("logs/{node}.node.log")), log).unwrap();
    fs::write(times, rows.join("\n") + "\n").unwrap();
}

#[test]
#[ignore = "needs Chromium and CometBFT"]
fn a_reader_finds_the_cause_of_a_stall_and_logs_cannot_inject_markup() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("stall.toml"), STALL).unwrap();
    let run = trialnet(dir.path())
        .args(["run", "stall.toml", "--dir", "run"])
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&run.stdout).contains("liveness/stall"),
        "{run:?}"
    );
    // Add a hostile line to the stall. As a new error, it is also listed with the finding.
    let run_dir = dir.path().join("run");
    let index = trialnet_report::logs::LogIndex::open(&run_dir);
    let last_timeout = index
        .lines(|_| true)
        .filter(|line| line.text.contains("RoundStepPropose"))
        .last()
        .unwrap();
    fs::remove_file(run_dir.join("report.html")).unwrap();
    add_log(&run_dir, "<b>", &[(last_timeout.at - 2000, format!("ERR {HOSTILE}"))]);
    // Whether a message of CometBFT is unusual depends on how often a busy host has caused it before the stall.
    let first_line = index.lines(|_| true).next().unwrap();
    let mut retries = vec![(first_line.at, "ERR planted retry 0".to_owned())];
    for number in 1..RETRIES {
        retries.push((last_timeout.at - 2000, format!("ERR planted retry {number}")));
    }
    add_log(&run_dir, "planted", &retries);
    assert!(
        trialnet(dir.path())
            .args(["report", "run"])
            .output()
            .unwrap()
            .status
            .success()
    );

    let mut browser = Browser::start();
    browser.resize(1280, 900);
    browser.open(&format!("file://{}", run_dir.join("report.html").display()));
    browser.wait_for(
        "document.querySelector('#log-lines .line') !== null",
        "document.body.innerText",
    );
    let cause = read_interval(&mut browser);
    assert!(
        cause.0 > 0.0,
        "the page opens on the stall, not on the start: {cause:?}"
    );
    assert_eq!(
        browser.evaluate("document.querySelector('svg [data-series=round] .curve') !== null"),
        true
    );

    browser.drag("#time .chart", 0.55, 0.98);
    let (from, to) = read_interval(&mut browser);
    assert!(from > cause.0, "{from} to {to} after {cause:?}");
    browser.type_text("#log-search", "dur=400ms timed out");
    let lines = read_lines(&mut browser);
    assert!(lines.iter().any(|(_, node, _)| node == "validator-0"), "{lines:?}");
    assert!(lines.is_sorted_by_key(|(time, ..)| *time), "{lines:?}");
    for (time, _, text) in &lines {
        // The status line has one decimal.
        assert!(
            (from - 0.1..to + 0.1).contains(time) && text.contains("step=RoundStepPropose"),
            "{time}: {text}"
        );
    }

    browser.type_text("#log-search", "<img src=x");
    browser.evaluate("document.querySelector('#time .chart').dispatchEvent(new MouseEvent('dblclick'))");
    let lines = read_lines(&mut browser);
    assert_matches!(&lines[..], [(_, node, text)] if node == "<b>" && text.ends_with(HOSTILE),
        "{lines:?}");
    let notable = browser.evaluate("[...document.querySelectorAll('.notable button')].map((one) => one.textContent)");
    assert!(notable.as_array().unwrap().contains(&HOSTILE.into()), "{notable}");
    assert_eq!(
        browser.evaluate("'injected' in window || document.images.length > 0"),
        false
    );
    check_whole_run_of_a_message(&mut browser);
    check_clicks_and_keys(&mut browser);
    check_shared_address(&mut browser);
    check_phone(&mut browser);
    assert_eq!(browser.problems("file://"), Vec::<String>::new());
}

/// An unusual message has as many lines in the whole run as a search finds.
fn check_whole_run_of_a_message(browser: &mut Browser) {
    let whole_run = "document.querySelector('#time .chart').dispatchEvent(new MouseEvent('dblclick'))";
    browser.evaluate(&format!(
        "[...document.querySelectorAll('.notable button')]\
         .find((one) => one.textContent.includes('planted')).click(), {whole_run}"
    ));
    let of_message = read_lines(browser);
    assert_eq!(of_message.len(), RETRIES);
    browser.type_text("#log-search", "\"planted retry\" ERR");
    assert_eq!(of_message, read_lines(browser));
}

fn check_clicks_and_keys(browser: &mut Browser) {
    browser.click("#log-clear");
    assert_eq!(browser.evaluate("document.activeElement.id"), "log-search");
    assert!(
        read_lines(browser)[0].0 < 0.0,
        "the logs begin before the network is ready"
    );
    for (shape, name) in [(".step", "the first step"), ("[data-lane] .verified", "the fault")] {
        browser.click(&format!("#time {shape}"));
        let drawn = format!("document.querySelector('#time {shape}').closest('[data-interval]').dataset.interval");
        let drawn = browser.evaluate(&format!("{drawn}.split(',').map((ms) => ms / 1000)"));
        let (from, to) = read_interval(browser);
        let distance = (from - drawn[0].as_f64().unwrap()).abs() + (to - drawn[1].as_f64().unwrap()).abs();
        assert!(distance < 0.11, "{name}: {from} to {to}, drawn at {drawn}");
    }
    browser.drag("#time .chart", 0.7, 0.7);
    let (from, to) = read_interval(browser);
    let moment = to - from;

    browser.press("0", false);
    browser.press("[", false);
    for _ in 0..10 {
        browser.press("ArrowRight", true);
    }
    browser.press("]", false);
    let (from, to) = read_interval(browser);
    // A moment is 4 % of the run, and the keys have selected 20 %. The status line has one decimal.
    let expected = ((to - from) / 5.0).max(0.5);
    assert!((moment - expected).abs() < 0.13, "{moment} s, not {expected} s");
    browser.drag("#time .chart", 0.5, 0.7);
    let dragged = read_interval(browser);
    // The chart's width includes its labels.
    let ratio = (to - from) / (dragged.1 - dragged.0);
    assert!(
        (0.7..1.1).contains(&ratio),
        "a fifth of the run: {from} to {to}, {dragged:?}"
    );
    let stops = "[...document.querySelectorAll('#logs *')].filter((one) => one.tabIndex >= 0 && !one.hidden).length";
    assert!(browser.evaluate(stops).as_u64().unwrap() < 10);
}

/// A second browser shows the same view at the address of the first.
fn check_shared_address(browser: &mut Browser) {
    browser.drag("#time .chart", 0.5, 0.95);
    browser.click("#zoom-to-selection");
    browser.click("#part-legend button");
    browser.click("button[data-series=round]");
    browser.evaluate(
        "for (const [id, value] of [['log-node', 'validator-1'], ['log-level', 1]]) { \
         const one = document.getElementById(id); one.value = value; one.dispatchEvent(new Event('change')); }",
    );
    browser.type_text("#log-search", "\"timed out\" Propose");
    assert!(!read_lines(browser).is_empty());
    browser.wait_for("location.hash.includes('Propose')", "location.hash");
    let view = "JSON.stringify([\
        document.querySelector('#time svg').innerHTML.replace(/<[^<]*cursor[^>]*><[^>]*>/g, ''), \
        document.getElementById('logs').innerText, \
        [...document.querySelectorAll('input, select, [aria-pressed]')].map((one) => [one.value, one.ariaPressed])])";
    let mut second = Browser::start();
    second.resize(1280, 900);
    second.open(browser.evaluate("location.href").as_str().unwrap());
    second.wait_for(
        "document.querySelector('#log-lines .line') !== null",
        "document.body.innerText",
    );
    assert_eq!(second.evaluate(view), browser.evaluate(view));
    second.open("about:blank");
    second.wait_for("location.href === 'about:blank'", "location.href");
    second.go_back();
    second.wait_for("document.querySelector('#log-lines .line') !== null", "location.href");
    assert_eq!(second.evaluate(view), browser.evaluate(view));
}

/// A finger that scrolls the page from the timeline selects nothing.
fn check_phone(browser: &mut Browser) {
    browser.resize(390, 800);
    let before = read_interval(browser);
    browser.swipe("#time .chart");
    browser.click("h1");
    assert_eq!(read_interval(browser), before);
}
