//! `report.html`: a self-contained HTML report of a run.
//!
//! It is built from the run directory of a finished or incomplete run; [`super::live`] serves the same page for a
//! run in progress. The records are downsampled into series (100 nodes for an hour give a page of a few megabytes),
//! which the script draws as SVG above the merged logs. There is no charting library: they do not draw lanes, gaps and
//! curves on one shared axis, and each is several times larger than the script.

pub(super) mod collector;
mod lanes;
mod log_data;
pub(crate) mod series;
mod track;

use std::path::{Path, PathBuf};

use collector::{Collector, PageData};
use itertools::Itertools as _;
use serde::Serialize;
use serde_json::json;
use trialnet_model::definition::Definition;
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{Outcome, ScenarioPlan};

use crate::layout::{JOURNAL, LOGS, PLAN, RunDirError, SUITE_INDEX, SUITE_MANIFEST};
use crate::logs::{LogIndex, MAX_REPORT_BYTES};
use crate::outcome::check_outcome;
use crate::stored_run::{RunProgress, StoredRun};
use crate::text::prefixed;

/// The report's file name in the run directory.
pub const FILE: &str = "report.html";

/// The page's script. The order matters, because the files define constants.
const SCRIPT: &str = concat!(
    "\"use strict\";\n(() => {\n",
    include_str!("page/common.js"),
    include_str!("page/verdict.js"),
    include_str!("page/chart.js"),
    include_str!("page/lanes.js"),
    include_str!("page/logs.js"),
    include_str!("page/address.js"),
    include_str!("page/page.js"),
    "})();\n",
);

/// Renders the HTML report of a run.
///
/// # Errors
/// If the run directory cannot be read.
pub fn page(run_dir: &Path) -> Result<String, RunDirError> {
    let run = StoredRun::open(run_dir)?;
    let report = run.stored_report()?;
    let progress = match report {
        Some(_) => RunProgress::Finished,
        None => RunProgress::Incomplete,
    };
    let (mut networks, mut files) = (Vec::new(), Vec::new());
    let log_bytes = MAX_REPORT_BYTES / run.plan.networks().len() as u64;
    for mut network in run.open_networks()? {
        let logs = LogIndex::open(&network.path).with_unindexed_text();
        networks.push(Collector::read(&mut network)?.data(&logs, log_bytes, progress));
        for directory in [Definition::DIAGNOSTICS_DIR, LOGS] {
            list_files(&network.path.join(directory), &mut files);
        }
    }
    let relative = |path: &PathBuf| Some(path.strip_prefix(&run.path).ok()?.to_str()?.to_owned());
    let document = Document {
        files: files.iter().filter_map(relative).collect(),
        suite: is_in_suite(&run).then(|| format!("../{SUITE_INDEX}")),
        ..Document::new(&run, networks, report.as_ref())
    };
    Ok(html(&document, run.plan.name()))
}

/// Returns whether the run's parent directory is that of a suite.
fn is_in_suite(run: &StoredRun) -> bool {
    let parent = run.path.join("..");
    let has_file = [JOURNAL, SUITE_MANIFEST].iter().any(|name| parent.join(name).is_file());
    has_file && !parent.join(PLAN).exists()
}

/// Adds the files in `directory` and its subdirectories that are not empty, sorted by name.
fn list_files(directory: &Path, files: &mut Vec<PathBuf>) {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.sorted_by_key(std::fs::DirEntry::file_name) {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => list_files(&entry.path(), files),
            Ok(metadata) if metadata.len() > 0 => files.push(entry.path()),
            _ => {}
        }
    }
}

/// The data of the whole page.
#[derive(Serialize)]
pub(super) struct Document {
    scenario: String,
    /// The scenario file; empty if it cannot be read.
    scenario_text: String,
    /// The paths of the logs and diagnostics, relative to the page. The live page has none.
    files: Vec<String>,
    /// The index page of the run's suite, relative to the page.
    suite: Option<String>,
    /// `None` if the scenario has no `[outcome]`, or the run has not ended.
    outcome: Option<OutcomeData>,
    /// The data of each network. They become ready at the same time, so their times are comparable.
    networks: Vec<PageData>,
}

/// How the result of a run compares with its `[outcome]`.
#[derive(Serialize)]
struct OutcomeData {
    /// A description of the expected result.
    expected: String,
    /// The text that replaces the verdict, if that alone would mislead.
    label: Option<&'static str>,
    is_met: bool,
    mismatch: Option<String>,
}

impl OutcomeData {
    fn of(plan: &ScenarioPlan, report: &Report) -> Option<Self> {
        let outcome = plan.outcome()?;
        let mismatch = check_outcome(plan, report).err();
        let node = outcome.node.as_ref().filter(|node| *node != Outcome::ANY_NODE);
        let finding = prefixed(" with ", outcome.code.as_ref()) + &prefixed(" on ", node);
        Some(Self {
            expected: format!("the verdict \"{}\"{finding}", outcome.verdict),
            label: match (report.verdict == Verdict::Passed, &mismatch) {
                (true, Some(_)) => Some("passed unexpectedly"),
                (false, None) => Some("failed as expected"),
                _ => None,
            },
            is_met: mismatch.is_none(),
            mismatch: mismatch.map(|mismatch| mismatch.to_string()),
        })
    }
}

impl Document {
    /// Combines the data of each of the run's networks. `report` is that of the whole run, once it has ended.
    pub(super) fn new(run: &StoredRun, networks: Vec<PageData>, report: Option<&Report>) -> Self {
        Self {
            suite: None,
            outcome: report.and_then(|report| OutcomeData::of(&run.plan, report)),
            scenario: run.plan.name().to_owned(),
            scenario_text: run.scenario_text().unwrap_or_default(),
            files: Vec::new(),
            networks,
        }
    }
}

/// Returns the HTML report with `data` embedded as JSON. Escapes `<`, so that node output cannot close the script tag.
pub(super) fn html(data: &impl Serialize, scenario: &str) -> String {
    let json = serde_json::to_string(data).expect("the report data has only string keys and finite numbers");
    let json = json.replace('<', "\\u003c");
    crate::html::render(
        scenario,
        include_str!("html/report.html"),
        &json!({ "data": json }),
        Some(SCRIPT),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trialnet_model::Plan;
    use trialnet_model::record::{Event, TimedRecord};
    use trialnet_samples::run as sample;

    use super::super::run_dir::RunDir;
    use super::*;

    fn write_run_dir(plan: &Plan, records: &[TimedRecord]) -> tempfile::TempDir {
        let temp = tempfile::tempdir().unwrap();
        let mut run_dir = RunDir::create(temp.path(), plan, "").unwrap();
        for record in records {
            run_dir.event(&Event::Record(record.clone())).unwrap();
        }
        temp
    }

    /// Extracts the data of the network that is embedded in the page.
    fn data(page: &str) -> Value {
        let (_, rest) = page
            .split_once(r#"<script type="application/json" id="data">"#)
            .unwrap();
        serde_json::from_str::<Value>(rest.split_once("</script>").unwrap().0).unwrap()["networks"][0].take()
    }

    #[test]
    fn renders_self_contained_page() {
        let temp = write_run_dir(&sample::plan(), &sample::records());
        let page = page(temp.path()).unwrap();
        // No placeholders and no external resources remain.
        for text in ["{{", "src=", "@import", "url("] {
            assert!(!page.contains(text), "{text}");
        }
        let links = page.matches("http").count() - page.matches("http-equiv").count();
        assert_eq!(links, page.matches("http://www.w3.org/2000/svg").count());
        let data = data(&page);
        assert_eq!(data["progress"], "incomplete", "there is no verdict.json");
        assert_eq!((&data["start"], &data["end"]), (&json!(-800), &json!(11_600)));
        assert_eq!(data["teardown"], 11_201);
        assert_eq!(data["wall"], 1_795_000_000_800_u64);
        let node = &data["nodes"][0];
        assert_eq!(node["name"], "validator-0");
        assert_eq!(
            node["heights"],
            json!([[-110, 1], [8_190, 41]]),
            "eight seconds without a response are a gap"
        );
        assert_eq!(data["nodes"][2]["restarts"], 0);
        assert_eq!(data["nodes"][2]["events"][1][1], "devnode 1 started, generation 2");
        assert_eq!(data["report"]["faults"][0]["verified_ms"], 1_310);
        let code = data["report"]["findings"][0]["code"].as_str().unwrap();
        assert!(data["titles"][code].is_string());
    }

    #[test]
    fn embedded_text_is_escaped() {
        let plan = Plan {
            description: Some("</script><script>alert(1)</script>".into()),
            scenario: "a<b>".into(),
            ..sample::plan()
        };
        let temp = write_run_dir(&plan, &sample::records());
        let page = page(temp.path()).unwrap();
        assert!(!page.contains("alert(1)</script>"));
        assert_eq!(data(&page)["description"], "</script><script>alert(1)</script>");
        assert!(page.contains("<title>a&lt;b&gt; · trialnet</title>"));
    }
}
