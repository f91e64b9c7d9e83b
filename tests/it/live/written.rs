//! `report.html` in a browser: as a run wrote it, and with made-up data for what a run cannot be timed to do.

use std::fs;

use serde_json::{Value, json};

use super::browser::Browser;
use super::trialnet;

/// It fails at its last step.
const SCENARIO: &str = r#"
format = 1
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
upgrade = { to = "0.2.0", nodes = ["full-0"], gate = { grow = 2, within = "60s" } }
[[steps]]
expect.height = { at_least = 1_000_000 }
"#;
const DATA: &str = r#"<script type="application/json" id="data">"#;

struct Page {
    browser: Browser,
    place: tempfile::TempDir,
}

impl Page {
    fn open(&mut self, file: &str) {
        let path = self.place.path().join(file);
        self.browser.open(&format!("file://{}", path.display()));
        let there = format!("location.href.endsWith({file:?}) && document.readyState === 'complete'");
        self.browser.await_true(&there, "location.href");
    }

    /// Opens the run's page with other data: a minute in which nothing happened, and then this change.
    fn open_changed(&mut self, file: &str, change: impl FnOnce(&mut Value)) {
        let page = fs::read_to_string(self.place.path().join("run/report.html")).unwrap();
        let (head, rest) = page.split_once(DATA).unwrap();
        let (data, tail) = rest.split_once("</script>").unwrap();
        let mut data: Value = serde_json::from_str(data).unwrap();
        data["end"] = json!(60_000);
        data["removal"] = json!(60_000);
        data["unseen"] = json!([]);
        data["report"]["faults"] = json!([]);
        change(&mut data);
        let page = format!("{head}{DATA}{data}</script>{tail}");
        fs::write(self.place.path().join(file), page).unwrap();
        self.open(file);
    }

    /// That the first element of a selector is shown and has these words.
    #[track_caller]
    fn says(&mut self, selector: &str, words: &str) {
        let one = format!("document.querySelector({selector:?})");
        let shown = format!("{one}.checkVisibility() && {one}.textContent");
        let text = self.browser.value(&shown).to_string();
        assert!(text.contains(words), "{selector} does not say {words:?}: {text}");
    }
}

/// One that was on from the twentieth second to the twenty-fifth.
fn fault(id: &str, recovery: Option<u64>) -> Value {
    json!({
        "id": id, "kind": "pause", "targets": ["validator-0"], "planned_ms": 19_900, "injected_ms": 19_950,
        "verified_ms": 20_000, "reverted_ms": 25_000, "revert_verified_ms": 25_100, "recovery_ms": recovery,
    })
}

/// One test, since a run and a browser are what takes time.
#[test]
#[ignore = "needs Chromium"]
fn the_page_of_a_failed_run_on_a_phone() {
    let mut browser = Browser::start();
    browser.resize(400, 800);
    let place = tempfile::tempdir().unwrap();
    fs::write(place.path().join("upgraded.toml"), SCENARIO).unwrap();
    let arguments = ["run", "upgraded.toml", "--run-dir", "run"];
    let output = trialnet(place.path()).args(arguments).output().unwrap();
    assert_eq!(output.status.code(), Some(100), "{output:?}");
    let mut page = Page { browser, place };
    page.open("run/report.html");
    page.says("#findings", "1000000");
    page.says("#upgrades", "0.1.0 → 0.2.0");
    page.says("[aria-label^='versions from'][aria-label*='0.2.0']", "0.2.0 on 1 node");
    for truth in [
        "innerWidth === 400",
        "document.documentElement.scrollWidth <= document.documentElement.clientWidth",
        "document.querySelector('.lead a[href=\"#finding-0\"]').getBoundingClientRect().bottom < innerHeight",
    ] {
        assert_eq!(page.browser.value(truth), true, "{truth}");
    }
    whole_only_after_every_recovery(&mut page);
    a_halt_is_under_its_fault(&mut page);
    what_was_not_observed_is_called_so(&mut page);
    logs_that_are_left_out_are_mentioned(&mut page);
    assert_eq!(page.browser.complaints("file://"), Vec::<String>::new());
}

fn whole_only_after_every_recovery(page: &mut Page) {
    for (file, recovery, words) in [
        ("both.html", Some(700), "the network was whole again within 700 ms"),
        ("one.html", None, "2 faults, no recovery from second was seen;"),
    ] {
        page.open_changed(file, |data| {
            data["report"]["findings"] = json!([]);
            data["report"]["faults"] = json!([fault("first", Some(300)), fault("second", recovery)]);
        });
        page.says(".lead", words);
    }
}

fn a_halt_is_under_its_fault(page: &mut Page) {
    // It ends while the fault is taken back, soon after that, and long after.
    for (end, long) in [(25_050, "6.05 s"), (26_000, "7 s"), (49_000, "30 s")] {
        page.open_changed(&format!("halt-{end}.html"), |data| {
            data["report"]["faults"] = json!([fault("halt", Some(300))]);
            data["blocks"] = json!([19_000, 200, 1, end, end - 19_000, 1]);
        });
        page.says("#blocks", "before 1 · median 200 ms");
        page.says("#blocks", &format!("under it 1 · median {long}"));
        page.says("#blocks", "after: no block");
    }
}

fn what_was_not_observed_is_called_so(page: &mut Page) {
    page.open_changed("unseen.html", |data| {
        data["report"]["faults"] = json!([fault("unseen", Some(300))]);
        data["blocks"] = json!([19_000, 200, 1, 39_000, 200, 100]);
        data["unseen"] = json!([[19_000, 39_000]]);
    });
    page.says("#blocks", "under it: not observed");
    page.says("#time", "not observed for 20 s");
    // Reading begins in the middle, and goes by a fiftieth.
    let key = "document.querySelector('.chart').dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowLeft', shiftKey: true }))";
    for (times, words) in [(1, "quorum: not observed"), (12, "quorum at ")] {
        let read = format!("for (let i = 0; i < {times}; i++) {key}; document.querySelector('.tip').textContent");
        let told = page.browser.value(&read).to_string();
        assert!(told.contains(words), "{told}");
    }
}

fn logs_that_are_left_out_are_mentioned(page: &mut Page) {
    page.open_changed("many.html", |data| {
        data["report"]["findings"] = vec![data["report"]["findings"][0].clone(); 21].into();
    });
    page.says("#finding-20", "first 20 findings only");
    let last = "document.getElementById('finding-19').textContent.includes('findings only')";
    assert_eq!(page.browser.value(last), false);
}
