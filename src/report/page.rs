//! `report.html`: one file that shows what happened, without anything from elsewhere.
//!
//! Made from the run folder alone, of a run that is over or was cut off; [`super::live`] serves the same page of one that goes on. Here the records become series
//! that are thin enough to be drawn (a hundred nodes and an hour make a page of a few megabytes), and `page/page.js` draws them as SVG. A charting library was not
//! taken: what is to be seen are lanes, gaps and curves over one axis, which they do not draw, and each is several times as long as the script.

pub(super) mod gather;

use std::path::Path;

use gather::{Gather, Life};
use serde::Serialize;

use super::compare::Figures;
use super::folder::{self, FolderError};

/// The file in the run folder.
pub const FILE: &str = "report.html";

/// The page of a run.
///
/// # Errors
/// When it is not a run folder that can be read.
pub fn page(folder: &Path) -> Result<String, FolderError> {
    let gather = gathered(folder)?;
    let life = match folder::verdict(folder)? {
        Some(_) => Life::Whole,
        None => Life::CutOff,
    };
    let data = gather.data(folder, life);
    Ok(html(&data, &data.scenario))
}

/// What is compared of a run with others; it is called by the folder's name.
///
/// # Errors
/// When it is not a run folder that can be read.
pub(super) fn figures(folder: &Path) -> Result<Figures, FolderError> {
    let gather = gathered(folder)?;
    let judged = gather.ready.unwrap_or(i64::MAX)..gather.removal.unwrap_or(i64::MAX);
    let inside = gather.blocks.iter().filter(|growth| judged.contains(&growth.at));
    let mut blocks: Vec<(i64, u64)> = inside.map(|growth| (growth.each, growth.blocks)).collect();
    blocks.sort_unstable();
    Ok(Figures {
        name: folder
            .file_name()
            .unwrap_or(folder.as_os_str())
            .to_string_lossy()
            .into_owned(),
        versions: (gather.plan.network.nodes.iter())
            .map(|node| node.version.clone())
            .collect(),
        report: gather.judge.report(),
        blocks,
        longest: gather.longest().map(|(_, time)| time),
    })
}

/// Everything that a run folder holds.
fn gathered(folder: &Path) -> Result<Gather, FolderError> {
    let (plan, records) = folder::read(folder)?;
    let mut gather = Gather::new(plan);
    for stamped in records {
        gather.feed(&stamped?);
    }
    Ok(gather)
}

/// Fills the data into the page. Whatever a node said, it stays text: `<` cannot end the script.
pub(super) fn html(data: &impl Serialize, scenario: &str) -> String {
    let json = serde_json::to_string(data).expect("data have only text keys and finite numbers");
    let json = json.replace('<', "\\u003c");
    let title: String = scenario.chars().filter(|char| !"<>&\"".contains(*char)).collect();
    include_str!("page/page.html")
        .replace("/*STYLE*/", include_str!("page/page.css"))
        .replace("/*SCRIPT*/", include_str!("page/page.js"))
        .replace("TITLE", &title)
        .replace("/*DATA*/", &json)
}

/// The word that a value has in files.
pub(super) fn word(value: &impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trialnet_model::Plan;
    use trialnet_model::record::{Event, Stamped};

    use super::super::folder::Folder;
    use super::super::sample;
    use super::*;

    fn folder(plan: &Plan, records: &[Stamped]) -> tempfile::TempDir {
        let place = tempfile::tempdir().unwrap();
        let mut folder = Folder::create(place.path(), plan, "").unwrap();
        for record in records {
            folder.event(&Event::Record(record.clone())).unwrap();
        }
        place
    }

    /// What the script reads.
    fn data(page: &str) -> Value {
        let (_, rest) = page
            .split_once(r#"<script type="application/json" id="data">"#)
            .unwrap();
        serde_json::from_str(rest.split_once("</script>").unwrap().0).unwrap()
    }

    #[test]
    fn a_page_of_a_run() {
        let place = folder(&sample::plan(), &sample::records());
        let page = page(place.path()).unwrap();
        // Nothing is left to be filled in, and nothing comes from elsewhere.
        for word in [
            "/*STYLE*/",
            "/*SCRIPT*/",
            "/*DATA*/",
            "TITLE",
            "src=",
            "@import",
            "url(",
        ] {
            assert!(!page.contains(word), "{word}");
        }
        let links = page.matches("http").count() - page.matches("http-equiv").count();
        assert_eq!(links, page.matches("http://www.w3.org/2000/svg").count());
        let data = data(&page);
        assert_eq!(data["life"], "cut-off", "there is no verdict.json");
        assert_eq!((&data["start"], &data["end"]), (&json!(-800), &json!(11_600)));
        assert_eq!(data["removal"], 11_201);
        assert_eq!(data["wall"], 1_795_000_000_800_u64);
        let node = &data["nodes"][0];
        assert_eq!(node["name"], "validator-0");
        assert_eq!(
            node["heights"],
            json!([[-110, 1], [8_190, 41]]),
            "eight seconds without an answer are a gap"
        );
        assert_eq!(data["nodes"][2]["restarts"], 0);
        assert_eq!(data["nodes"][2]["events"][1][1], "devnode 1 started, generation 2");
        assert_eq!(data["report"]["faults"][0]["verified_ms"], 1_310);
        let code = data["report"]["findings"][0]["code"].as_str().unwrap();
        assert!(data["titles"][code].is_string());
    }

    #[test]
    fn what_a_node_says_stays_text() {
        let plan = Plan {
            about: Some("</script><script>alert(1)</script>".into()),
            scenario: "a<b>".into(),
            ..sample::plan()
        };
        let place = folder(&plan, &sample::records());
        let page = page(place.path()).unwrap();
        assert!(!page.contains("alert(1)</script>"));
        assert_eq!(data(&page)["about"], "</script><script>alert(1)</script>");
        assert!(page.contains("<title>ab · trialnet</title>"));
    }
}
