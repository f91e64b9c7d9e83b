//! Says why a run failed: adds the state of the nodes and their fatal log lines to the findings, and puts the finding
//! that is closest to the cause first.

use trialnet_logs::crash::{FATAL_LINE_LABEL, TAIL_LABEL};
use trialnet_model::codes::{Dependency, FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::record::exhaustion::is_exhaustion;
use trialnet_model::verdict::{Class, ExcuseReport, Finding};
use trialnet_model::{Ms, NodeName};

use crate::draft::{DraftFinding, Symptom};
use crate::excuses::Cause;
use crate::findings::FindingEntry;
use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::polls::{MAX_GAP, describe_cause};
use crate::view::nodes::{NodeId, NodeTrack};

/// How long before a stall a fatal error may be logged and still explain it. The last height is observed with a delay.
const FATAL_LINE_LEAD: Ms = Ms::secs(5);
/// The most warnings of Kubernetes that a finding quotes. `events.jsonl` has all.
const MAX_POD_WARNINGS: usize = 4;

/// Converts a finding to its public form.
pub(crate) fn to_finding(view: &View, entry: &FindingEntry) -> Finding {
    let draft = &entry.draft;
    let mut observed = with_fatal_line(view, draft);
    if entry.repeats > 0 {
        let times = match entry.repeats {
            1 => "once".to_owned(),
            count => format!("{count} times"),
        };
        observed = format!("{observed}; repeated {times}");
        if let Some(height) = entry.last_height {
            observed = format!("{observed}, last at height {height}");
        }
    }
    Finding {
        code: match entry.excuse.as_ref().map(|excuse| excuse.cause) {
            Some(Cause::Starvation) => FindingCode::EvidenceStarved,
            Some(Cause::LateRestart | Cause::HeldSync | Cause::UnreadSigners) => FindingCode::EvidenceNotEvaluated,
            _ => draft.code,
        },
        class: entry.class(),
        network: None,
        node: draft.node.map(|node| view.nodes[node].name().clone()),
        height: draft.height,
        expected: draft.expected.clone(),
        observed,
        since_ms: view.run.since_ready(draft.since),
        faults: entry.faults.clone(),
        step: draft.step,
        excuse: entry.excuse.as_ref().map(|excuse| ExcuseReport {
            code: draft.code,
            cause: excuse.description.clone(),
            nodes: excuse
                .nodes
                .iter()
                .map(|node| view.nodes[*node].name().clone())
                .collect(),
            from_ms: view.run.since_ready(excuse.from),
            to_ms: excuse.until.map(|at| view.run.since_ready(at)),
        }),
        diagnosis: Vec::new(),
    }
}

/// Returns the findings of a report, worst first. Within a class, causes precede their consequences.
pub(crate) fn rank_findings(view: &View, mut entries: Vec<FindingEntry>) -> Vec<Finding> {
    entries.sort_by_key(|entry| {
        (
            entry.class(),
            distance_from_cause(entry),
            entry.draft.since,
            entry.draft.code.as_str(),
            entry.draft.node,
        )
    });
    let mut findings: Vec<_> = entries.iter().map(|entry| to_finding(view, entry)).collect();
    if let Some(first) = entries.first()
        && lacks_progress(&first.draft)
    {
        // A fatal error is the cause of the missed deadline, so it comes first and gets the diagnosis.
        if let Some(fatal) = find_fatal_error(view, first) {
            findings.insert(0, to_finding(view, &fatal));
        }
        findings[0].diagnosis = diagnose(view, &first.draft);
    }
    if let Some(first) = findings.first_mut()
        && first.class < Class::Infrastructure
    {
        let mut lines = describe_inputs(view, first);
        lines.append(&mut first.diagnosis);
        first.diagnosis = lines;
    }
    if let Some((first, entry)) = findings.first_mut().zip(entries.first()) {
        let mut lines = describe_pod_warnings(view, &entry.draft);
        first.diagnosis.append(&mut lines);
    }
    findings
}

/// Describes the recent warnings of Kubernetes about the finding's node, or about any node if it names none.
fn describe_pod_warnings(view: &View, draft: &DraftFinding) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, reason, message) in view.pod_warnings.near(draft.since) {
        if draft.node.is_none_or(|named| named == node) && !draft.observed.contains(message) {
            lines.push(format!(
                "{}: Kubernetes reported {reason}: {message}",
                view.nodes[node].name()
            ));
        }
    }
    lines.truncate(MAX_POD_WARNINGS);
    lines
}

/// Describes what was different about the node of `finding`, and the block after which its state differs.
fn describe_inputs(view: &View, finding: &Finding) -> Vec<String> {
    let mut lines = Vec::new();
    if finding.code == FindingCode::SafetyAppState
        && let Some(height) = finding.height
    {
        lines.extend(view.inputs.describe_block(height));
    }
    if let Some(name) = &finding.node
        && let Some(node) = view.nodes.id_of(name)
    {
        for difference in view.describe_differences(node) {
            lines.push(format!("it differs by {difference}"));
        }
        lines.extend(view.inputs.describe_last_reads(node));
    }
    lines
}

/// Returns a finding's position in the usual order of causes and effects.
fn distance_from_cause(entry: &FindingEntry) -> u8 {
    let draft = &entry.draft;
    if is_exhaustion(draft.code) {
        // An exhausted resource of the whole host names the cause best.
        return if draft.node.is_none() { 0 } else { 1 };
    }
    if entry.excuse.is_some() {
        // An infrastructure error has a finding of its own. Any other excused failure is why evidence is missing.
        return if entry.class() == Class::Infrastructure { 5 } else { 1 };
    }
    // An error causes missed deadlines: first those of the invariants, and then those of the steps.
    if draft.class != Class::LivenessFailed || matches!(draft.symptom, Symptom::WrongValue | Symptom::Error) {
        2
    } else if draft.step.is_none() {
        3
    } else {
        4
    }
}

/// Whether a finding reports that the chain or a node did not get new blocks in time.
fn lacks_progress(draft: &DraftFinding) -> bool {
    let needs_blocks = draft.class == Class::LivenessFailed
        || matches!(
            draft.code.dependency(),
            Dependency::Blocks | Dependency::Node | Dependency::Upgrade
        );
    needs_blocks && matches!(draft.symptom, Symptom::MissedDeadline { .. })
}

/// Returns a finding for the first fatal log line after which its node made no progress, if that explains `effect`.
fn find_fatal_error(view: &View, effect: &FindingEntry) -> Option<FindingEntry> {
    // An upgrade's finding names the node and quotes the line itself.
    if effect.excuse.is_some() || effect.draft.code.family() == "upgrade" {
        return None;
    }
    let draft = fatal_error_draft(view, effect.draft.node)?.with_class(effect.class());
    Some(FindingEntry::new(draft, effect.faults.clone()))
}

/// Returns a finding for the first fatal log line after which its node made no progress. It considers the log of
/// `node`, or else those of all nodes that should be running.
pub(crate) fn fatal_error_draft(view: &View, node: Option<NodeId>) -> Option<DraftFinding> {
    let (at, node_id, line) = view.logs.fatal_lines().iter().find(|(at, node_id, _)| {
        let track = &view.nodes[*node_id];
        let should_run = track.started() && !view.faults.is_taken_out(&view.quorum, *node_id);
        let is_concerned = node.map_or(should_run, |named| named == *node_id);
        is_concerned && *at >= track.process().started_at() && track.polls().grew() <= *at + MAX_GAP
    })?;
    let observed = format!("the node has made no progress since{FATAL_LINE_LABEL}{line}");
    let draft = DraftFinding::new(
        FindingCode::LivenessFatalError,
        *at,
        "no fatal error in the node's log",
        observed,
    );
    Some(
        draft
            .on_node(*node_id)
            .at_height(view.nodes[*node_id].polls().max_height()),
    )
}

/// Describes the fault that ended last, and the last known state of each node. Nodes in one state share a line.
fn diagnose(view: &View, draft: &DraftFinding) -> Vec<String> {
    let mut lines = Vec::from_iter(describe_last_fault(view, draft.detected));
    let mut nodes = view.nodes.ids_where(|node_id| view.nodes[node_id].started());
    // The finding's own node comes first.
    nodes.sort_by_key(|node_id| draft.node != Some(*node_id));
    let mut groups: Vec<(String, Vec<NodeName>)> = Vec::new();
    for node in nodes.into_iter().map(|node_id| &view.nodes[node_id]) {
        let state = describe_state(node);
        match groups.iter_mut().find(|(known, _)| *known == state) {
            Some((_, names)) => names.push(node.name().clone()),
            None => groups.push((state, vec![node.name().clone()])),
        }
    }
    lines.extend(
        groups
            .into_iter()
            .map(|(state, names)| format!("{}: {state}", trialnet_model::list(&names, 4))),
    );
    lines
}

/// Describes the last fault that had ended at the time `detected`, if any.
fn describe_last_fault(view: &View, detected: Ms) -> Option<String> {
    let ended = view
        .faults
        .iter()
        .filter_map(|tracked| Some((tracked.revert_verified()?, tracked)));
    let (at, tracked) = ended.filter(|(at, _)| *at <= detected).max_by_key(|(at, _)| *at)?;
    let fault = tracked.fault();
    let targets = join_list(tracked.targets().iter().map(|node| view.nodes[*node].name().clone()));
    let ago = format_duration(detected.since(at));
    Some(format!(
        "last fault: {} `{}` on {targets}, ended {ago} earlier",
        fault.keyword(),
        fault.id
    ))
}

fn describe_state(node: &NodeTrack) -> String {
    let mut parts = Vec::new();
    if let Some(height) = node.height() {
        parts.push(format!("height {height}"));
    }
    if node.process().alive() == Some(false) {
        parts.push("not running".to_owned());
    } else if let Some(streak) = node.polls().rpc_failure() {
        parts.push(describe_cause(streak.cause).to_owned());
    } else if let Some(last) = node.polls().last() {
        parts.extend(node.answers().round().map(|round| format!("round {round}")));
        parts.push(if last.catching_up { "syncing" } else { "not syncing" }.to_owned());
        parts.extend(node.answers().peers().map(|peers| trialnet_model::count(peers, "peer")));
    } else {
        parts.push("not observed".to_owned());
    }
    if let Some((line, count)) = node.answers().frequent_error() {
        parts.push(format!("{count} × {line}"));
    }
    parts.join(", ")
}

/// Returns the finding's "observed" text. If the node logged a fatal error, that line replaces the last log lines
/// in the text. An upgrade finding quotes the first fatal error, and a liveness finding quotes the last. A finding
/// about the whole network quotes the error of any node; a start timeout quotes the first of the run.
fn with_fatal_line(view: &View, draft: &DraftFinding) -> String {
    let observed = draft.observed.as_str();
    let mut matching = view
        .logs
        .fatal_lines()
        .iter()
        .filter(|(at, node_id, _)| match draft.node {
            Some(node) => node == *node_id,
            None => *at + FATAL_LINE_LEAD >= draft.since,
        });
    let line = if draft.code.family() == "upgrade" {
        matching.find(|(at, _, _)| *at >= draft.since)
    } else if draft.code.family() == "liveness" && draft.code != FindingCode::LivenessFatalError {
        matching.next_back()
    } else if draft.code == FindingCode::Infra(InfraCode::StartTimeout) {
        view.logs.fatal_lines().first()
    } else {
        None
    };
    let Some((_, node_id, line)) = line else {
        return observed.to_owned();
    };
    let head = observed.split_once(TAIL_LABEL).map_or(observed, |(head, _)| head);
    if head.contains(line.trim()) {
        return head.to_owned();
    }
    match draft.node {
        Some(_) => format!("{head}{FATAL_LINE_LABEL}{line}"),
        None => format!("{head}{FATAL_LINE_LABEL}{}: {line}", view.nodes[*node_id].name()),
    }
}
