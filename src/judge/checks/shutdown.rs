//! `clean-shutdown`: after SIGTERM, from a step or at the end of the run, no process of a node reports an error.
//! After a step's SIGTERM, each must also exit within its [`StopLimits`](trialnet_model::StopLimits).

use std::collections::{BTreeMap, BTreeSet};

use trialnet_logs::crash;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::{Capability, Invariant, Ms};

use crate::check::{Check, CheckId};
use crate::draft::{DraftFinding, Symptom};
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations, each_node};
use crate::view::View;
use crate::view::exemptions::Exemption;
use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;
use crate::view::nodes::process::describe_exit;

const CLEAN_SHUTDOWN: CheckId = CheckId::Invariant(Invariant::CleanShutdown);
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
/// A shell, and some programs, exit with this code plus the number of the signal that terminated them.
const SIGNAL_BASE: i32 = 128;

#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    /// The processes that run, as (node, component).
    running: BTreeSet<(NodeId, String)>,
    /// The nodes that were killed at the end of the run, and when.
    killed: BTreeMap<NodeId, Ms>,
}

impl Check for Shutdown {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Node { node, event } = record else { return };
        let Some(node_id) = view.nodes.id_of(node) else { return };
        if view.nodes.is_service(node_id) || view.nodes[node_id].is_started_by_fault() {
            return;
        }
        let is_teardown = view.run.closed().is_some();
        // An aborted run removes its network in no particular order, and with faults in place.
        if !view.run.plan().node_has(node, Capability::Supervisor) || (is_teardown && view.run.auditing().is_none()) {
            return;
        }
        match event {
            NodeEvent::Started { component, .. } if !is_teardown => {
                self.running.insert((node_id, component.clone()));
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
                let was_running = self.running.remove(&(node_id, component.clone()));
                // Any other exit is a matter for the check `restarts`.
                if !was_running || !(*requested || is_teardown) {
                    return;
                }
                if let Some(fault) = find_hindrance(view, node_id) {
                    let exempt = Evaluation::Exempt(Exemption::Fault(fault));
                    ledger.record(view, CLEAN_SHUTDOWN, Some(node_id), exempt);
                    return;
                }
                // An ordinary exit code gives a negative number, which matches no signal.
                let terminated_by = signal.or(code.map(|code| code.saturating_sub(SIGNAL_BASE)));
                let evaluation = match terminated_by {
                    Some(SIGKILL) if is_teardown => {
                        self.killed.insert(node_id, view.run.now());
                        return;
                    }
                    Some(SIGKILL) if let Some(evaluation) = evaluate_kill(view, node_id, component) => evaluation,
                    // The process was killed without a SIGTERM, or its exit status is unknown.
                    Some(SIGKILL) | None => return,
                    Some(SIGTERM) => Evaluation::Fine,
                    _ if code.is_some_and(|code| is_clean(view, code)) => Evaluation::Fine,
                    // A node that replays the chain exits at an upgrade; the SIGTERM for its log line may come first.
                    _ if cause.iter().any(|line| view.upgrade_halts().is_planned_halt(line)) => return,
                    _ => {
                        let observed =
                            describe_exit(component, *code, *signal) + &crash::explanation(cause.as_deref(), tail);
                        let draft =
                            shutdown_draft(view, node_id, view.run.now(), "a clean exit after SIGTERM", observed);
                        draft.with_symptom(Symptom::Error).into()
                    }
                };
                ledger.record(view, CLEAN_SHUTDOWN, Some(node_id), evaluation);
            }
            _ => {}
        }
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let running = self.running_nodes(view);
        let list = each_node(view, |node| self.obligation_of(view, node, running.contains(&node)));
        vec![Obligations::new(CLEAN_SHUTDOWN, list)]
    }
}

impl Shutdown {
    /// Returns the nodes with a supervised process that runs, unless the scenario leaves them down.
    pub(crate) fn running_nodes(&self, view: &View) -> BTreeSet<NodeId> {
        let nodes = self.running.iter().map(|(node, _)| *node);
        nodes
            .filter(|node| view.faults.why_left_down(&view.nodes, *node).is_none())
            .collect()
    }

    fn obligation_of(&self, view: &View, node: NodeId, is_running: bool) -> Obligation {
        let plan = view.run.plan();
        if !plan.node_has(view.nodes[node].name(), Capability::Supervisor) {
            return Obligation::waived("trialnet does not supervise these pods");
        }
        if let Some(reason) = view.faults.why_left_down(&view.nodes, node) {
            return Obligation::Waived(reason);
        }
        if view.run.auditing().is_none() {
            return Obligation::Unchecked(None);
        }
        // A node that was killed before even the shortest grace period had ended has had no chance to exit.
        let grace_ended = view.run.closed().unwrap_or(view.run.now()) + plan.timeouts.discard_limits().idle;
        let killed = self.killed.get(&node);
        if is_running || killed.is_some_and(|at| *at < grace_ended) {
            let expected = "the node's exit code after SIGTERM";
            let observed = "the node was removed before its exit was observed";
            return Obligation::unchecked(DraftFinding::not_evaluated(view, expected, observed).on_node(node));
        }
        if killed.is_some() {
            return Obligation::waived("killed after the grace period, so there is no exit code");
        }
        Obligation::Evaluated
    }
}

fn is_clean(view: &View, code: i32) -> bool {
    if code == 0 {
        return true;
    }
    let Some(definition) = view.run.plan().network.stored_definition() else {
        return false;
    };
    definition
        .clean_exit_codes
        .iter()
        .any(|clean| i32::try_from(*clean) == Ok(code))
}

fn shutdown_draft(view: &View, node: NodeId, since: Ms, expected: &str, observed: String) -> DraftFinding {
    let draft = DraftFinding::new(FindingCode::LivenessShutdown, since, expected, observed);
    draft.on_node(node).at_height(view.nodes[node].polls().max_height())
}

/// Evaluates a SIGKILL that a component of `node` got during the steps; `None` if it did not follow a SIGTERM.
fn evaluate_kill(view: &View, node: NodeId, component: &str) -> Option<Evaluation> {
    let limits = view.run.plan().timeouts.stop_limits();
    let since = view.run.now().since(limits.idle);
    // The SIGTERM must be old enough for the wait to have timed out.
    let stop = active_faults(view, node)
        .rfind(|tracked| tracked.impact().stops_gracefully() && tracked.planned() <= Some(since))?;
    for other in active_faults(view, node) {
        // A node that is paused, starved or waits for its disk may be unable to exit in time.
        let may_block = other.impact().explains_rpc_failure() && !other.impact().stops_gracefully();
        // A failed upgrade has its own finding.
        if other.has_failed() || (other.id() != stop.id() && may_block) {
            return Some(Evaluation::Exempt(Exemption::Fault(other.id())));
        }
    }
    let expected = format!("an exit after SIGTERM within `timeouts.stop` ({limits})");
    let observed = format!(
        "{component} kept running after the SIGTERM of \"{}\", and was killed",
        stop.fault().id
    );
    Some(
        shutdown_draft(view, node, since, &expected, observed)
            .after_timeout(limits.idle)
            .into(),
    )
}

/// Returns a fault that has taken away something that `node` needs to shut down: its disk, its pod or a service.
fn find_hindrance(view: &View, node: NodeId) -> Option<FaultId> {
    for tracked in active_faults(view, node) {
        let impact = tracked.impact();
        let removes_pod = tracked.auto_restarts() || (impact.acts_on_kube_nodes() && impact.takes_offline());
        let acts_on_service = !tracked.targets().contains(&node);
        if impact.blocks_writes() || removes_pod || acts_on_service {
            return Some(tracked.id());
        }
    }
    None
}

/// Returns the active faults that target `node`, or a service that it requires.
fn active_faults(view: &View, node: NodeId) -> impl DoubleEndedIterator<Item = &FaultTrack> {
    view.faults
        .current()
        .filter(move |tracked| tracked.is_declared() && tracked.applies_to(node))
}
