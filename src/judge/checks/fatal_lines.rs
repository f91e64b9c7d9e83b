//! A part of `restarts`: no node logs one of the chain's fatal errors, unless the scenario accounts for it.
//!
//! The line is the only sign of a crash if a launcher restarts the node. Otherwise it is usually followed by an exit or
//! a stall, whose finding quotes it. A line therefore becomes a finding only when its node has made progress again or
//! the steps are over, and only if no other finding is about that node.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_logs::crash::FATAL_LINE_LABEL;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::assertions;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::verdict::Class;
use trialnet_model::{Capability, Condition, Invariant, LogPattern, Ms, Window};

use crate::check::{Check, CheckId};
use crate::draft::{DraftFinding, Symptom};
use crate::ledger::Ledger;
use crate::obligations::Obligations;
use crate::view::View;
use crate::view::faults::track::FaultTrack;
use crate::view::logs::is_recovered_panic;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;

/// The most lines of one node that wait for a decision.
const MAX_PENDING: usize = 100;

#[derive(Clone, Debug, Default)]
pub(super) struct FatalLines {
    /// By node, the fatal lines that no fault accounts for and that have not been judged, each with its time.
    pending: BTreeMap<NodeId, Vec<(Ms, String)>>,
    /// By node, the components that have been started.
    components: BTreeMap<NodeId, BTreeSet<String>>,
}

impl Check for FatalLines {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        self.track(view, record);
        // The lines of the shutdown wait for the exit codes.
        let is_over = match view.run.closed() {
            None => view.run.auditing().is_some() && !matches!(record, Record::Log { .. }),
            Some(_) => matches!(record, Record::Phase(_) | Record::End),
        };
        for (node, lines) in &mut self.pending {
            judge_due_lines(view, *node, lines, is_over, ledger);
        }
        self.pending.retain(|_, lines| !lines.is_empty());
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    /// The findings fail the obligations of [`super::processes::Restarts`].
    fn obligations(&self, _: &View) -> Vec<Obligations> {
        Vec::new()
    }
}

impl FatalLines {
    fn track(&mut self, view: &View, record: &Record) {
        let (Record::Node { node, .. } | Record::Log { node, .. }) = record else {
            return;
        };
        let Some(node_id) = view.nodes.id_of(node) else { return };
        if view.nodes.is_service(node_id) || view.nodes[node_id].is_started_by_fault() {
            return;
        }
        match record {
            Record::Node {
                event: NodeEvent::Started { component, .. },
                ..
            } => {
                self.components.entry(node_id).or_default().insert(component.clone());
            }
            Record::Log {
                pattern, line, written, ..
            } if !assertions::PATTERNS.contains(&pattern.as_str()) && !is_recovered_panic(pattern, line) => {
                let at = written.unwrap_or(view.run.now());
                // The record exists only because a step searches for this text, which need not be an error.
                let is_search = log_expectations(view, node_id).any(|(_, own, _)| own.to_string() == *pattern);
                let is_accounted_for = is_search
                    || self.is_caused_by_trialnet(view, node_id, at)
                    || view.upgrade_halts().may_halt_unrecognized(node_id);
                let lines = self.pending.entry(node_id).or_default();
                if is_expected(view, node_id, at, pattern, line) {
                    // A line has one record for each pattern that it matches.
                    lines.retain(|(_, other)| other != line);
                } else if !is_accounted_for && lines.len() < MAX_PENDING {
                    lines.push((at, line.clone()));
                }
            }
            _ => {}
        }
    }

    /// Whether a fault or the teardown had, at the time `at`, taken away something that a process of `node` needs:
    /// its disk, its pod, a service or another component. Stopping the process itself accounts for nothing.
    fn is_caused_by_trialnet(&self, view: &View, node: NodeId, at: Ms) -> bool {
        let has_several = self
            .components
            .get(&node)
            .is_some_and(|components| components.len() > 1);
        if view.run.closed().is_some_and(|closed| closed <= at) {
            // An aborted run removes its network in no particular order, and with faults in place.
            return has_several || view.run.auditing().is_none() || view.run.is_disabled(Invariant::CleanShutdown);
        }
        view.faults.iter().any(|tracked| {
            let has_just_ended = tracked.revert_verified().is_some_and(|ended| at <= ended + MAX_GAP);
            let is_current = tracked.is_declared() || has_just_ended;
            is_current && tracked.explains(node, at) && removes_dependency(view, tracked, node, has_several)
        })
    }
}

/// Whether a fault that applies to `node` takes away something that one of its processes needs. `has_several` says
/// whether the node has several components, which need each other.
fn removes_dependency(view: &View, tracked: &FaultTrack, node: NodeId, has_several: bool) -> bool {
    // A fault that applies to a node which it does not target acts on a service that the node requires.
    if !tracked.targets().contains(&node) {
        return true;
    }
    let impact = tracked.impact();
    if !impact.explains_exit() {
        return false;
    }
    // After a forced deletion, or in a Deployment, the old process may still hold a lock on the data.
    let has_known_spec = view.run.plan().node_has(view.nodes[node].name(), Capability::KnownSpec);
    let may_hold_lock = impact.removes_pods() && (!impact.is_one_shot() || !has_known_spec);
    has_several || may_hold_lock || impact.blocks_writes() || impact.acts_on_kube_nodes() || impact.misbehaves()
}

/// Removes from the pending `lines` of `node` those that need wait no longer, and judges them. Once the wait `is_over`,
/// that is all of them.
fn judge_due_lines(view: &View, node: NodeId, lines: &mut Vec<(Ms, String)>, is_over: bool, ledger: &mut Ledger) {
    // After its repair, a declared failure no longer accounts for the lines that it has caused.
    let failed = ledger
        .declared_failures()
        .iter()
        .find(|(_, failure)| failure.awaits_repair(view, node));
    let failed_since = failed.and_then(|(step, _)| view.steps[*step].began());
    let due: Vec<_> = lines
        .extract_if(.., |(at, _)| {
            let has_progressed = view.nodes[node].polls().grew() > *at + MAX_GAP;
            is_over || has_progressed || failed_since.is_some_and(|since| since <= *at)
        })
        .collect();
    // A long line is recorded once per pattern, and only some of the excerpts show that it reports a halt.
    let mut halt_times = BTreeSet::new();
    for (at, line) in &due {
        if view.upgrade_halts().is_planned_halt(line) {
            halt_times.insert(at);
        }
    }
    for (at, line) in &due {
        if !halt_times.contains(at) {
            judge_line(view, node, *at, line, ledger);
        }
    }
}

/// Returns the index, the pattern and the window of each `expect.log` step that searches the log of `node`.
fn log_expectations(view: &View, node: NodeId) -> impl Iterator<Item = (usize, &LogPattern, Window)> {
    let name = view.nodes[node].name();
    (0..view.run.plan().steps.len()).filter_map(move |step| {
        let expect = view.run.expectation(step)?;
        let is_searched = expect.nodes.as_ref().is_none_or(|nodes| nodes.contains(name));
        match &expect.condition {
            Condition::Log(pattern) if is_searched => Some((step, pattern, expect.window)),
            _ => None,
        }
    })
}

/// Whether an `expect.log` step asks for a `line` of `node` that matched `pattern` at the time `at`: the line can
/// meet that step, or the step names this very fatal error.
fn is_expected(view: &View, node: NodeId, at: Ms, pattern: &str, line: &str) -> bool {
    for (step, own, window) in log_expectations(view, node) {
        if window == Window::Never {
            continue;
        }
        let asks_for_line = match own {
            _ if own.to_string() == pattern => can_meet(view, step, at),
            LogPattern::Contains(text) => line.contains(text) && (can_meet(view, step, at) || text.contains(pattern)),
            LogPattern::Matches(_) => false,
        };
        if asks_for_line {
            return true;
        }
    }
    false
}

/// Whether a line from the time `at` can meet the `expect.log` of `step`, which searches from the beginning of the last
/// action before it.
fn can_meet(view: &View, step: usize, at: Ms) -> bool {
    let last_action = (0..step).rfind(|earlier| !view.run.is_expect(*earlier));
    let has_begun = last_action.is_none_or(|action| view.steps[action].began().is_some_and(|began| began <= at));
    has_begun && view.steps[step].ended().is_none_or(|ended| at <= ended)
}

/// Reports a fatal line of `node_id`, unless another finding covers it.
fn judge_line(view: &View, node_id: NodeId, at: Ms, line: &str, ledger: &mut Ledger) {
    // The finding of a network that never became ready quotes the line.
    if view.run.ready().is_none() || view.nodes[node_id].has_infra_error() {
        return;
    }
    let is_covered = ledger
        .findings()
        .entries()
        .any(|entry| entry.class() < Class::Infrastructure && entry.draft.node.is_none_or(|node| node == node_id));
    if is_covered {
        return;
    }
    let draft = DraftFinding::new(
        FindingCode::LivenessFatalError,
        at,
        "no fatal error in the node's log",
        format!("the node logged a fatal error{FATAL_LINE_LABEL}{line}"),
    );
    ledger.report(
        view,
        CheckId::Invariant(Invariant::Restarts),
        draft.on_node(node_id).with_symptom(Symptom::Error),
    );
}
