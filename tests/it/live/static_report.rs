//! `report.html` in a browser: as written by a run, and with synthetic data for timings that a run cannot reproduce.

use std::fs;

use serde_json::{Value, json};

use super::browser::Browser;
use super::trialnet;

/// A scenario that fails at its last step.
const SCENARIO: &str = r#"
format = 2
name = "upgraded"
[network]
chain = "devnode"
version = "0.1.0"
[network.groups.validator]
role = "validator"
[network.groups.full]
role = "full"
[[steps]]
expect.height = { at_least = 3, within = "60s" }
[[steps]]
upgrade = { to = "0.2.0", nodes = ["full-0"], gate = { blocks = 2, within = "60s" } }
[[steps]]
expect.height = { equals = 1_000_000 }
"#;
const DATA: &str = r#"<script type="application/json" id="data">"#;

struct Page {
    browser: Browser,
    dir: tempfile::TempDir,
}

impl Page {
    fn open(&mut self, file: &str) {
        let path = self.dir.path().join(file);
        self.browser.open(&format!("file://{}", path.display()));
        let loaded = format!("location.href.endsWith({file:?}) && document.readyState === 'complete'");
        self.browser.wait_for(&loaded, "location.href");
    }

    /// Opens the run's report with its data replaced by one uneventful minute, modified by `change`.
    fn open_changed(&mut self, file: &str, change: impl FnOnce(&mut Value)) {
        let page = fs::read_to_string(self.dir.path().join("run/report.html")).unwrap();
        let (head, rest) = page.split_once(DATA).unwrap();
        let (data, tail) = rest.split_once("</script>").unwrap();
        let mut document: Value = serde_json::from_str(data).unwrap();
        let data = &mut document["networks"][0];
        data["end"] = json!(60_000);
        data["teardown"] = json!(60_000);
        data["unobserved"] = json!([]);
        data["logs"]["cause"] = Value::Null;
        data["logs"]["messages"] = json!([]);
        data["report"]["faults"] = json!([]);
        change(data);
        let page = format!("{head}{DATA}{document}</script>{tail}");
        fs::write(self.dir.path().join(file), page).unwrap();
        self.open(file);
    }

    /// Asserts that the first element that matches `selector` is visible and contains the text.
    #[track_caller]
    fn assert_text(&mut self, selector: &str, expected: &str) {
        let element = format!("document.querySelector({selector:?})");
        let shown = format!("{element}.checkVisibility() && {element}.textContent");
        let text = self.browser.evaluate(&shown).to_string();
        assert!(
            text.contains(expected),
            "{selector} does not contain {expected:?}: {text}"
        );
    }
}

/// Returns a fault that was active from 20 s to 25 s.
fn fault(id: &str, recovery: Option<u64>) -> Value {
    json!({
        "id": id, "kind": "pause", "targets": ["validator-0"], "planned_ms": 19_900, "injected_ms": 19_950,
        "verified_ms": 20_000, "reverted_ms": 25_000, "revert_verified_ms": 25_100, "recovery_ms": recovery,
    })
}

/// All checks share one test, because starting a run and a browser is slow.
#[test]
#[ignore = "needs Chromium"]
fn the_report_of_a_failed_run_renders_on_a_phone() {
    let mut browser = Browser::start();
    browser.resize(400, 800);
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("upgraded.toml"), SCENARIO).unwrap();
    let arguments = ["run", "upgraded.toml", "--dir", "run"];
    let output = trialnet(dir.path()).args(arguments).output().unwrap();
    assert_eq!(output.status.code(), Some(100), "{output:?}");
    let mut page = Page { browser, dir };
    page.open("run/report.html");
    page.assert_text("#findings", "1000000");
    page.assert_text("#upgrades", "0.1.0 → 0.2.0");
    page.assert_text("[aria-label^='versions from'][aria-label*='0.2.0']", "0.2.0 on 1 node");
    for condition in [
        "innerWidth === 400",
        "document.documentElement.scrollWidth <= document.documentElement.clientWidth",
        "document.querySelector('.lead a[href=\"#finding-0\"]').getBoundingClientRect().bottom < innerHeight",
    ] {
        assert_eq!(page.browser.evaluate(condition), true, "{condition}");
    }
    check_recovery_summary(&mut page);
    check_halt_attribution(&mut page);
    check_observation_gaps(&mut page);
    check_omitted_logs_notice(&mut page);
    assert_eq!(page.browser.problems("file://"), Vec::<String>::new());
}

fn check_recovery_summary(page: &mut Page) {
    for (file, recovery, expected) in [
        ("both.html", Some(700), "the network recovered within 700 ms"),
        ("one.html", None, "2 faults, no recovery from second observed;"),
    ] {
        page.open_changed(file, |data| {
            data["report"]["findings"] = json!([]);
            data["report"]["faults"] = json!([fault("first", Some(300)), fault("second", recovery)]);
        });
        page.assert_text(".lead", expected);
    }
}

fn check_halt_attribution(page: &mut Page) {
    // The halt ends during the revert, soon after it, and long after it.
    for (end, long) in [(25_050, "6.05 s"), (26_000, "7 s"), (49_000, "30 s")] {
        page.open_changed(&format!("halt-{end}.html"), |data| {
            data["report"]["faults"] = json!([fault("halt", Some(300))]);
            data["blocks"] = json!([19_000, 200, 1, end, end - 19_000, 1]);
        });
        page.assert_text("#blocks", "before 1 · median 200 ms");
        page.assert_text("#blocks", &format!("during 1 · median {long}"));
        page.assert_text("#blocks", "after: no block");
    }
}

fn check_observation_gaps(page: &mut Page) {
    page.open_changed("unobserved.html", |data| {
        data["report"]["faults"] = json!([fault("unobserved", Some(300))]);
        data["blocks"] = json!([19_000, 200, 1, 39_000, 200, 100]);
        data["unobserved"] = json!([[19_000, 39_000]]);
    });
    page.assert_text("#blocks", "during: not observed");
    page.assert_text("#time", "not observed for 20 s");
    // The keyboard cursor starts in the middle and moves in steps of 1/50.
    let key = "document.querySelector('.chart').dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowLeft', \
               shiftKey: true }))";
    for (times, expected) in [(1, "quorum: not observed"), (12, "quorum at ")] {
        let read = format!("for (let i = 0; i < {times}; i++) {key}; document.querySelector('.tip').textContent");
        let tooltip = page.browser.evaluate(&read).to_string();
        assert!(tooltip.contains(expected), "{tooltip}");
    }
}

fn check_omitted_logs_notice(page: &mut Page) {
    page.open_changed("large.html", |data| data["logs"]["omitted"] = json!([3 << 20, 0]));
    page.assert_text("#part-omitted", "leaves out 3 MiB of earlier lines.");
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "needs Chromium"]
    fn the_reports_of_a_suite_agree_with_its_index_on_a_phone() {
        let dir = tempfile::tempdir().unwrap();
        for (name, command) in [("unexpected", "true"), ("expected", "false")] {
            let text = format!(
                "network = {{ chain = 'devnode', validators = 1 }}\noutcome.verdict = 'expectation-failed'\n\
             steps = [{{ run = '{command}' }}]\n"
            );
            fs::write(dir.path().join(format!("{name}.toml")), text).unwrap();
        }
        let arguments = ["run", "unexpected.toml", "expected.toml", "--dir", "suite"];
        let output = trialnet(dir.path()).args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(100), "{output:?}");
        let browser = Browser::start();
        let mut page = Page { browser, dir };
        page.browser.resize(390, 800);
        for (name, verdict) in [
            ("unexpected", "passed unexpectedly"),
            ("expected", "failed as expected"),
        ] {
            page.open(&format!("suite/{name}/report.html"));
            page.assert_text("#verdict", verdict);
            page.assert_text("#outcome", "expectation failed");
        }
        page.browser.click("#suite");
        page.browser
            .wait_for("document.querySelector('.runs') !== null", "location.href");
        let fits =
            "[...document.querySelectorAll('td')].every((cell) => cell.getBoundingClientRect().right <= innerWidth)";
        assert_eq!(page.browser.evaluate(fits), true);
    }
}
