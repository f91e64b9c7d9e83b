//! The steps from each stored format to the next. A step reads and writes only JSON, because the types keep changing.

use serde_json::{Result, Value, json};

use super::json_tree::Json;
use super::{FIRST_FORMAT, Format, STORED_FORMAT};
use crate::error::{InfraCode, InfraError};
use crate::record::TimedRecord;

/// The kinds of stored JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Document {
    /// The plan of one network, without the plan in its `saved_from`.
    Plan,
    /// A line of `records.jsonl` that is invalid in the current format.
    Record,
    /// `verdict.json`.
    Report,
    /// A line of an exploration's `results.jsonl`.
    Entry,
}

type Step = fn(Document, &mut Json) -> Result<()>;

/// The step from each format to the next, beginning with the first.
const STEPS: [Step; (STORED_FORMAT - FIRST_FORMAT) as usize] = [from_2_to_3, from_3_to_4];

/// Changes a document of a known `format` into the current one.
pub(super) fn migrate(document: Document, format: u32, tree: &mut Json) -> Result<()> {
    for step in &STEPS[(format - FIRST_FORMAT) as usize..] {
        step(document, tree)?;
    }
    Ok(())
}

/// In format 2, a full disk could leave the beginning of a record on the same line as a later one.
pub(super) fn recover_records(format: Format, line: &[u8]) -> Option<[TimedRecord; 2]> {
    const START: &[u8] = b"{\"at\":";
    if format != Format(2) || !line.starts_with(b"{") {
        return None;
    }
    let start = memchr::memmem::rfind(line, START)?;
    // Two whole records on one line were not written by trialnet.
    if format.parse_record(&line[..start]).is_ok() {
        return None;
    }
    let next = format.parse_record(&line[start..]).ok()?;
    let gap = TimedRecord {
        at: next.at,
        record: InfraError::new(InfraCode::DiskFull, "records are missing, because the disk was full").into(),
    };
    Some([gap, next])
}

/// Shapes changed while the version stayed 2, so each change applies only where it finds the earlier shape.
fn from_2_to_3(document: Document, tree: &mut Json) -> Result<()> {
    match document {
        Document::Plan => plan_2_to_3(tree),
        Document::Record => record_2_to_3(tree),
        // These have only gained optional keys.
        Document::Report | Document::Entry => Ok(()),
    }
}

/// The suites of format 3 become journals in `report/suite/migration.rs`.
fn from_3_to_4(document: Document, tree: &mut Json) -> Result<()> {
    let path = match document {
        Document::Plan => "steps/*/action/expect/condition",
        Document::Record => "record/step-sent/step/action/expect/condition",
        // These have only gained optional keys and variants.
        Document::Report | Document::Entry => return Ok(()),
    };
    for condition in tree.select(path) {
        // These two conditions could only test for equality.
        for version in condition.select("version") {
            *version = Json::of(json!({ "equals": version.get("is"), "same": false }))?;
        }
        for validators in condition.select("validators") {
            if let Some(count) = validators.remove("count")
                && !count.to_value()?.is_null()
            {
                validators.insert("count", json!({ "at_least": count, "at_most": count }))?;
            }
        }
    }
    Ok(())
}

fn plan_2_to_3(plan: &mut Json) -> Result<()> {
    // The judge must apply the limit that the run had.
    for timeouts in plan.select("timeouts") {
        timeouts.insert("stop", 10_000)?;
    }
    for condition in plan.select("steps/*/action/expect/condition") {
        use_series(condition)?;
    }
    let earlier_runs = std::iter::successors(plan.get("saved_from"), |saved| saved.get("saved_from")).count();
    for network in plan.select("network") {
        if let Some(extension) = network.remove("extension") {
            network.insert("adapter_definition", extension)?;
            network.insert("is_extended", true)?;
        }
        assign_directories(network, earlier_runs)?;
    }
    for key in ["network", "services", "steps"] {
        for part in plan.select(key) {
            order_earlier_requests(part)?;
        }
    }
    Ok(())
}

/// `data.groups` had a directory for each group, and `data.directories` has one for each node. Plans of that time did
/// not count the runs before them.
fn assign_directories(network: &mut Json, earlier_runs: usize) -> Result<()> {
    let Some(groups) = network.select("data").pop().and_then(|data| data.remove("groups")) else {
        return Ok(());
    };
    let mut directories = Json::of(json!({}))?;
    for node in network.select("nodes/*") {
        if let Some(name) = node.get("name").and_then(Json::as_str)
            && let Some(group) = node.get("group").and_then(Json::as_str)
            && let Some(directory) = groups.get(group)
        {
            directories.insert(name, directory)?;
        }
    }
    for data in network.select("data") {
        data.insert("directories", &directories)?;
        data.insert("earlier_runs", earlier_runs)?;
    }
    Ok(())
}

/// The `with` of a request was a table, and is a list of pairs. Requests occur in many places.
fn order_earlier_requests(tree: &mut Json) -> Result<()> {
    let is_request = tree.get("operation").is_some() && tree.get("port").is_some();
    if is_request && let Some(Json::Object(earlier)) = tree.get("with").cloned() {
        return tree.insert("with", Vec::from_iter(earlier));
    }
    for child in tree.children("*") {
        order_earlier_requests(child)?;
    }
    Ok(())
}

/// The conditions `lag`, `peers` and `value` have become `series` and `response`.
fn use_series(condition: &mut Json) -> Result<()> {
    for series in ["lag", "peers"] {
        if let Some(bounds) = condition.remove(series) {
            let test = bounds_to_predicate(&bounds.to_value()?);
            condition.insert("series", json!({ "series": series, "statistic": "last", "test": test }))?;
        }
    }
    let Some(Json::Array(parts)) = condition.get("value").cloned() else {
        return Ok(());
    };
    let [source, test] = parts.as_slice() else {
        return Ok(());
    };
    condition.remove("value");
    if let Some(query) = source.get("response") {
        condition.insert("response", (query, test))?;
    }
    for (key, statistic) in [("metric", "last"), ("increase", "increase")] {
        if let Some(metric) = source.get(key) {
            condition.insert(
                "series",
                json!({ "series": metric, "statistic": statistic, "test": test }),
            )?;
        }
    }
    Ok(())
}

fn bounds_to_predicate(bounds: &Value) -> Value {
    let (least, most) = (&bounds["at_least"], &bounds["at_most"]);
    if least == most {
        return json!({ "equals": least, "same": false });
    }
    json!({ "at_least": least, "at_most": most, "same": false })
}

fn record_2_to_3(line: &mut Json) -> Result<()> {
    for record in line.select("record") {
        if record.as_str() == Some("signers-followed") {
            *record = Json::of(json!({ "participation-followed": { "proposers": false, "signers": true } }))?;
        }
        if let Some(block) = record.remove("signers") {
            let participation = json!({ "height": block.get("height"), "signers": block.get("validators") });
            record.insert("participation", participation)?;
        }
    }
    for path in [
        "record/condition/condition",
        "record/step-sent/step/action/expect/condition",
    ] {
        for condition in line.select(path) {
            use_series(condition)?;
        }
    }
    for reading in line.select("record/*/reading") {
        if let Some(sum) = reading.remove("counter") {
            reading.insert("counters", json!({ "sum": sum, "series": [[0, sum]] }))?;
        }
    }
    for path in [
        "record/rpc-failure/cause",
        "record/fault/evidence/*/cause",
        "record/*/reading/failed/0",
    ] {
        for cause in line.select(path) {
            if cause.as_str() == Some("tunnel") {
                *cause = Json::of("port-forward")?;
            }
        }
    }
    order_earlier_requests(line)
}
