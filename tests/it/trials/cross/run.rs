//! Runs a cell, and compares its report with the right verdict.

use std::fmt::Write as _;
use std::sync::Arc;

use itertools::Itertools as _;
use trialnet_chain::{ExternalKeys, validator_key};
use trialnet_chains::chain_by_name;
use trialnet_engine::{Cancel, Control, Keep, Setup};
use trialnet_model::Plan;
use trialnet_model::record::{Event, FaultState, Record, StepState};
use trialnet_model::verdict::{Finding, Report, Verdict};
use trialnet_scenario::RenderStyle;
use trialnet_testkit::{Memory, Tamper};

use super::behaviors::Start;
use super::cell::Cell;
use super::contexts::{Need, Onset};
use super::scenario::{self, EVENT, ONSET};
use crate::trials::{options, runtime};

/// How the result of a cell is wrong.
pub(super) struct Mismatch {
    /// The verdict and the codes, on one line.
    pub(super) summary: String,
    /// The right verdict and the findings.
    pub(super) details: String,
}

/// Runs a cell. If `is_verbose`, prints its records.
pub(super) fn run_cell(cell: &Cell, is_verbose: bool) -> Result<(), Mismatch> {
    let has_pods = matches!(cell.event.need, Need::Pods | Need::SmallVolumes);
    // Warnings are accepted, because some events halt the chain without an `expect.halt`.
    let loaded = trialnet_scenario::load_all_text("cross.toml", &scenario::write(cell), &options(1, has_pods));
    let mut loaded = loaded.map_err(|problems| Mismatch {
        summary: format!("rejected: {}", problems.problems().iter().map(|one| one.code).join(" ")),
        details: problems.render(RenderStyle::PLAIN),
    })?;
    let plan = loaded.remove(0).plan.into_first();
    let (report, has_begun) = runtime().block_on(run_plan(cell, Arc::new(plan), is_verbose));
    if has_begun && is_right(cell, &report) {
        return Ok(());
    }
    let codes = report.findings.iter().map(name_finding).unique().join(", ");
    let early = if has_begun { "" } else { " before the onset" };
    let mut details = format!("expected: {}\nobserved: {}\n", describe_right(cell), report.verdict);
    for finding in &report.findings {
        let Finding { expected, observed, .. } = finding;
        writeln!(details, "  {}: {expected}; {observed}", name_finding(finding)).unwrap();
    }
    Err(Mismatch {
        summary: format!("{}{early} {codes}", report.verdict),
        details,
    })
}

/// Returns the report, and whether the behavior has begun.
async fn run_plan(cell: &Cell, plan: Arc<Plan>, is_verbose: bool) -> (Report, bool) {
    let (memory, records, events) = Memory::new(Arc::clone(&plan), Tamper::None);
    memory.use_replicas();
    memory.set_keys(list_keys(&plan));
    let mut has_begun = false;
    let mut sink = |event: Event| {
        let Event::Record(stamped) = event else { return };
        if is_verbose {
            println!("{}", serde_json::to_string(&stamped).unwrap());
        }
        if !has_begun && is_onset(cell, &plan, &stamped.record) {
            has_begun = true;
            if let Some(quirk) = cell.behavior.quirk {
                memory.begin_quirk(cell.behavior.is_of_one_node.then_some(cell.culprit), quirk);
            }
        }
    };
    let finished = trialnet_engine::run(Setup {
        chain: chain_by_name(&plan.network.chain),
        plan: Arc::clone(&plan),
        run: "cross".to_owned(),
        deployer: Arc::new(memory.clone()),
        records,
        events,
        cancel: Cancel::default(),
        control: Control::default(),
        sink: &mut sink,
        keep: Keep::Never,
    })
    .await;
    (finished.report, has_begun)
}

/// Returns the public key and the address of each node. A chain definition identifies a node by its name.
fn list_keys(plan: &Plan) -> Vec<(String, String)> {
    let chain = chain_by_name(&plan.network.chain);
    let mut keys = Vec::new();
    for node in &plan.network.nodes {
        keys.push(match validator_key(chain, plan, &ExternalKeys::default(), &node.name) {
            Some(key) => (key.public, key.address),
            None => (node.name.to_string(), node.name.to_uppercase()),
        });
    }
    keys
}

fn is_onset(cell: &Cell, plan: &Plan, record: &Record) -> bool {
    match record {
        Record::Begin { .. } => cell.behavior.start == Start::Launch,
        Record::Step { step, state } => *state == StepState::Began && plan.steps[*step].name.as_deref() == Some(ONSET),
        // The batches of an upgrade are faults, whose IDs begin with that of the step.
        Record::Fault { id, state, .. } => {
            cell.onset == Onset::During && *state == FaultState::Verified && id.starts_with(EVENT)
        }
        _ => false,
    }
}

fn is_right(cell: &Cell, report: &Report) -> bool {
    if cell.behavior.is_healthy() {
        return report.verdict == Verdict::Passed;
    }
    let mut is_found = false;
    for finding in &report.findings {
        let is_listed = cell.behavior.codes().contains(&finding.code.as_str());
        let is_placed = !cell.behavior.is_of_one_node || may_be_on(finding, cell.culprit);
        // A defect may cause other failures of liveness, but a violation of safety must be its own.
        if finding.class == Verdict::SafetyViolated && !(is_placed && cell.behavior.violates_safety()) {
            return false;
        }
        is_found |= is_listed && is_placed && finding.excuse.is_none();
    }
    is_found && report.verdict != Verdict::Infrastructure
}

/// Returns whether a finding names `culprit`, or no node. An expectation's `node` is only the first that has missed it.
fn may_be_on(finding: &Finding, culprit: &str) -> bool {
    let is_in_text = finding.code.family() == "expect" && finding.observed.starts_with(culprit);
    is_in_text || finding.node.as_ref().is_none_or(|node| node == culprit)
}

fn describe_right(cell: &Cell) -> String {
    let codes = cell.behavior.codes().join(" or ");
    if cell.behavior.is_healthy() {
        Verdict::Passed.to_string()
    } else if cell.behavior.is_of_one_node {
        format!("{codes} on {}", cell.culprit)
    } else {
        codes
    }
}

fn name_finding(finding: &Finding) -> String {
    match &finding.node {
        Some(node) => format!("{} on {node}", finding.code),
        None => finding.code.to_string(),
    }
}
