//! `report.html`: a self-contained HTML report of a run.
//!
//! It is built from the run directory of a finished or incomplete run; [`super::live`] serves the same page for a
//! run in progress. The records are downsampled into series (100 nodes for an hour give a page of a few megabytes),
//! which the script draws as SVG. There is no charting library: they do not draw lanes, gaps and curves on one
//! shared axis, and each is several times larger than the script.

pub(super) mod collector;
mod metrics;
mod series;
mod track;

use std::path::Path;

use collector::{Collector, PageData};
use serde::Serialize;
use trialnet_model::ScenarioPlan;

use crate::run_dir::RunDirError;
use crate::stored_run::{RunProgress, StoredRun};

/// The report's file name in the run directory.
pub const FILE: &str = "report.html";

/// The page's script. The order matters, because the files define constants.
const SCRIPT: &str = concat!(
    "\"use strict\";\n(() => {\n",
    include_str!("page/common.js"),
    include_str!("page/verdict.js"),
    include_str!("page/chart.js"),
    include_str!("page/page.js"),
    "})();\n",
);

/// Renders the HTML report of a run.
///
/// # Errors
/// If the run directory cannot be read.
pub fn page(run_dir: &Path) -> Result<String, RunDirError> {
    let run = StoredRun::open(run_dir)?;
    let progress = match run.stored_report()? {
        Some(_) => RunProgress::Finished,
        None => RunProgress::Incomplete,
    };
    let mut networks = Vec::new();
    for mut network in run.open_networks()? {
        networks.push(Collector::read(&mut network)?.data(&network.path, progress));
    }
    Ok(html(&Document::new(&run.plan, networks), run.plan.name()))
}

/// The data of the whole page.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Document {
    One(Box<PageData>),
    /// A scenario with `[networks]`. The networks become ready at the same time, so their times are comparable.
    Several {
        scenario: String,
        networks: Vec<PageData>,
    },
}

impl Document {
    /// Combines the data of each of [`ScenarioPlan::networks`].
    pub(super) fn new(plan: &ScenarioPlan, mut networks: Vec<PageData>) -> Self {
        if !plan.is_combined() {
            return Self::One(Box::new(networks.remove(0)));
        }
        let scenario = plan.name().to_owned();
        Self::Several { scenario, networks }
    }
}

/// Returns the HTML report with `data` embedded as JSON. Escapes `<`, so that node output cannot close the script tag.
pub(super) fn html(data: &impl Serialize, scenario: &str) -> String {
    let json = serde_json::to_string(data).expect("the report data has only string keys and finite numbers");
    let json = json.replace('<', "\\u003c");
    let title: String = scenario.chars().filter(|char| !"<>&\"".contains(*char)).collect();
    include_str!("page/page.html")
        .replace("/*STYLE*/", include_str!("page/page.css"))
        .replace("/*SCRIPT*/", SCRIPT)
        .replace("TITLE", &title)
        .replace("/*DATA*/", &json)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trialnet_model::Plan;
    use trialnet_model::record::{Event, TimedRecord};

    use super::super::run_dir::RunDir;
    use super::super::sample;
    use super::*;

    fn write_run_dir(plan: &Plan, records: &[TimedRecord]) -> tempfile::TempDir {
        let temp = tempfile::tempdir().unwrap();
        let mut run_dir = RunDir::create(temp.path(), plan, "").unwrap();
        for record in records {
            run_dir.event(&Event::Record(record.clone())).unwrap();
        }
        temp
    }

    /// Extracts the data embedded in the page.
    fn data(page: &str) -> Value {
        let (_, rest) = page
            .split_once(r#"<script type="application/json" id="data">"#)
            .unwrap();
        serde_json::from_str(rest.split_once("</script>").unwrap().0).unwrap()
    }

    #[test]
    fn renders_self_contained_page() {
        let temp = write_run_dir(&sample::plan(), &sample::records());
        let page = page(temp.path()).unwrap();
        // No placeholders and no external resources remain.
        for text in [
            "/*STYLE*/",
            "/*SCRIPT*/",
            "/*DATA*/",
            "TITLE",
            "src=",
            "@import",
            "url(",
        ] {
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
        assert!(page.contains("<title>ab · trialnet</title>"));
    }
}
