//! `clean-shutdown`: after SIGTERM, from a step or at the end of the run, no process of a node reports an error.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::{Invariant, Ms, crash};

use crate::check::Check;
use crate::findings::{DraftFinding, Findings, Symptom};
use crate::obligations::{Proof, State, each_node};
use crate::view::View;
use crate::view::nodes::describe_exit;

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
/// A shell, and some programs, exit with this code plus the number of the signal that terminated them.
const SIGNAL_BASE: i32 = 128;

#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    /// The processes that run, as (node, component).
    running: BTreeSet<(usize, String)>,
    /// The nodes that were killed at the end of the run, and when.
    killed: BTreeMap<usize, Ms>,
}

impl Check for Shutdown {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        let Record::Node { node, event } = record else { return };
        let Some(i) = view
            .nodes
            .index_of(node)
            .filter(|i| !view.nodes.is_service(*i) && !view.run.plan.is_twin(*i))
        else {
            return;
        };
        let is_teardown = view.run.closed.is_some();
        // An aborted run removes its network in no particular order, and with faults in place.
        if view.run.plan.is_attached(node) || is_teardown && view.run.auditing.is_none() {
            return;
        }
        match event {
            NodeEvent::Started { component, .. } if !is_teardown => {
                self.running.insert((i, component.clone()));
            }
            NodeEvent::Exited {
                component,
                code,
                signal,
                requested,
                tail,
                cause,
                ..
            } => {
                let was_running = self.running.remove(&(i, component.clone()));
                if !was_running || !(*requested || is_teardown) || may_fail_to_stop(view, i) {
                    return;
                }
                match signal.or(code.map(|code| code.saturating_sub(SIGNAL_BASE))) {
                    Some(SIGKILL) if is_teardown => {
                        self.killed.insert(i, view.run.now);
                    }
                    Some(SIGKILL | SIGTERM) | None => {}
                    _ if code.is_some_and(|code| is_clean(view, code)) => {}
                    _ => {
                        let observed =
                            describe_exit(component, *code, *signal) + &crash::explanation(cause.as_deref(), tail);
                        let draft = DraftFinding::new(
                            FindingCode::LivenessShutdown,
                            view.run.now,
                            "a clean exit after SIGTERM",
                            observed,
                        );
                        findings.add(
                            view,
                            draft
                                .on_node(i)
                                .at_height(view.nodes[i].max_height)
                                .with_symptom(Symptom::Error),
                        );
                    }
                }
            }
            _ => {}
        }
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        let running = self.running_nodes(view);
        let grace_ended = view.run.closed.unwrap_or(view.run.now) + trialnet_model::STOP_GRACE;
        let state = |i: usize| {
            if view.run.plan.is_attached(&view.nodes[i].name) {
                State::waived("trialnet does not supervise these pods")
            } else if let Some(reason) = view.faults.why_left_down(&view.nodes, i) {
                State::Waived(reason)
            } else if view.run.auditing.is_none() {
                State::Unchecked(None)
            } else if running.contains(&i) || self.killed.get(&i).is_some_and(|at| *at < grace_ended) {
                let expected = "the node's exit code after SIGTERM";
                let draft = DraftFinding::new(
                    FindingCode::EvidenceNotEvaluated,
                    view.run.now,
                    expected,
                    "the node was removed before its exit was observed",
                );
                State::unchecked(draft.on_node(i))
            } else if self.killed.contains_key(&i) {
                State::waived("killed after the grace period, so there is no exit code")
            } else {
                State::Held
            }
        };
        vec![Proof::of(Invariant::CleanShutdown, each_node(view, state))]
    }
}

impl Shutdown {
    /// Returns the nodes with a supervised process that runs, unless the scenario leaves them down.
    pub(crate) fn running_nodes(&self, view: &View) -> BTreeSet<usize> {
        let nodes = self.running.iter().map(|(i, _)| *i);
        nodes
            .filter(|i| view.faults.why_left_down(&view.nodes, *i).is_none())
            .collect()
    }
}

fn is_clean(view: &View, code: i32) -> bool {
    let mut declared = view
        .run
        .plan
        .network
        .stored_definition()
        .into_iter()
        .flat_map(|chain| &chain.clean_exit_codes);
    code == 0 || declared.any(|clean| i32::try_from(*clean) == Ok(code))
}

/// Whether a fault has taken away something that node `i` needs to shut down: its disk, its pod or a service.
fn may_fail_to_stop(view: &View, i: usize) -> bool {
    let mut active = view
        .faults
        .iter()
        .filter(|tracked| tracked.is_declared() && tracked.applies_to(i));
    active.any(|tracked| {
        let impact = tracked.impact;
        impact.blocks_writes || impact.on_kube_nodes || tracked.auto_restarts || !tracked.targets.contains(&i)
    })
}
