//! `expect.halt` and `expect.recovery`, whose windows follow the lifecycle of a fault.

use trialnet_model::codes::FindingCode;
use trialnet_model::duration::format_duration;
use trialnet_model::record::Record;
use trialnet_model::{Condition, FaultDuration, Ms, StepId, Window};

use crate::draft::DraftFinding;
use crate::draft::Symptom;
use crate::effects::in_flight_blocks;
use crate::expect::define::define;
use crate::expect::rule::{Decision, Rule};
use crate::findings::Findings;
use crate::text::join_list;
use crate::view::View;
use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::quorum::HaltBaseline;

/// No node may gain a block for the required time. The first block time after the fault was verified is a grace period.
#[derive(Clone, Debug)]
pub(super) struct HaltRule {
    of: StepId,
    began: Ms,
    time: Ms,
}

impl HaltRule {
    pub(super) fn new(view: &View, of: &StepId, began: Ms, window: Window) -> Self {
        Self {
            of: of.to_owned(),
            began,
            time: window_length(window).unwrap_or(view.run.plan().invariants.max_stall),
        }
    }
}

impl Rule for HaltRule {
    fn evaluate(&mut self, view: &View, _: &Record, _: &Findings) -> Option<Decision> {
        let Self { of, began, time } = &*self;
        let (baseline, until) = view.memberships.halt_baseline_of(&view.run, &view.faults, of)?;
        if let Some((node, height, sent)) = baseline.growth {
            // Growth is a safety violation if no group of connected nodes had a quorum.
            return Some(if view.quorum.safety().halted {
                Decision::Other(Box::new(growth_draft(view, node, height, baseline.base, sent)))
            } else {
                Decision::Failed {
                    node: Some(node),
                    when: format!("for {time}"),
                    symptom: Symptom::WrongValue,
                }
            });
        }
        // Each block that was still in progress restarts the required time.
        let halted_since = baseline.from.max(*began).max(view.chain.max_grew());
        let end = halted_since + *time;
        if until.is_some_and(|until| until < end && view.run.now() >= until) {
            return Some(Decision::Unobserved(
                None,
                format!("\"{of}\" ended before the chain was observed to halt for {time}"),
            ));
        }
        if view.run.now() < end {
            return None;
        }
        // If no node responds, it suffices that every process is known to be down or paused.
        let started = view.nodes.ids_where(|node_id| view.nodes[node_id].started());
        let all_are_stopped = started
            .iter()
            .all(|node_id| view.faults.is_stopped_since(&view.quorum, *node_id, halted_since));
        // Heights never decrease, so a node with no new block at the end had none in between.
        let responsive = view
            .nodes
            .ids_where(|node_id| view.exemptions().of_rpc(node_id).is_none());
        let all_are_observed = responsive
            .iter()
            .all(|node_id| view.nodes[*node_id].sample_since(end).is_some());
        if all_are_stopped || (!responsive.is_empty() && all_are_observed) {
            return Some(Decision::Met);
        }
        // The polls that follow the end may still be on their way.
        if view.run.now() <= end + MAX_GAP {
            return None;
        }
        let reason = "not every node responded at the end of the expected halt";
        Some(Decision::Unobserved(None, reason.to_owned()))
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        let (from, until) = view
            .memberships
            .halt_baseline_of(&view.run, &view.faults, &self.of)
            .map_or((self.began, None), |(baseline, until)| (baseline.from, until));
        let end = self.began.max(from).max(view.chain.max_grew()) + self.time;
        [end, end + MAX_GAP].into_iter().chain(until).collect()
    }

    fn define(&self) -> (FindingCode, String) {
        define(&Condition::Halt { of: self.of.clone() })
    }

    fn describe(&self, view: &View) -> String {
        let of = &self.of;
        let Some((HaltBaseline { from, base, .. }, _)) = view.memberships.halt_baseline_of(&view.run, &view.faults, of)
        else {
            return format!("the effect of \"{of}\" is not verified yet");
        };
        let unchanged = format_duration(view.run.now().since(view.chain.max_grew().max(*from)));
        let max = view.chain.max_height();
        let heights = view.nodes.describe_heights();
        format!("highest height is {max}, unchanged for {unchanged}; expected a halt at height {base}; {heights}")
    }
}

/// All targets must catch up after the revert is verified; for a repeated fault, after its last repetition.
#[derive(Clone, Debug)]
pub(super) struct RecoveryRule {
    of: StepId,
    began: Ms,
    timeout: Ms,
}

impl RecoveryRule {
    pub(super) fn new(of: &StepId, began: Ms, window: Window) -> Self {
        Self {
            of: of.to_owned(),
            began,
            timeout: window_length(window).unwrap_or_default(),
        }
    }
}

impl Rule for RecoveryRule {
    fn evaluate(&mut self, view: &View, _: &Record, _: &Findings) -> Option<Decision> {
        let series = view.faults.series(&self.of);
        let last = *series.last()?;
        let tracked = &view.faults[last];
        let is_reverting =
            tracked.revert_verified().is_none() && tracked.failed().is_none() && is_revert_expected(view, tracked);
        // A failed revert has its own finding, and invalidates this step.
        if tracked.is_pending_repeat() || is_reverting || tracked.revert_failed().is_some() {
            return None;
        }
        // The window starts when recovery can begin, or at the start of the step if nothing reverts the fault.
        let since = self.began.max(tracked.recovery_start());
        let timeout = self.timeout;
        let deadline = since + timeout;
        let unrecovered = find_unrecovered(view, &series);
        if unrecovered.is_some() && view.run.now() <= deadline {
            return None;
        }
        if series
            .iter()
            .all(|fault| view.faults[*fault].recovered().is_some_and(|at| at <= deadline))
        {
            return Some(Decision::Met);
        }
        let returning = view.recovery().unrecovered_nodes(unrecovered.unwrap_or(last));
        // A node that trialnet has not observed may have recovered.
        if unrecovered.is_some() {
            if let Some(node_id) = returning.iter().find(|node_id| view.nodes[**node_id].is_disconnected()) {
                return Some(Decision::Disconnected(*node_id));
            }
            if !returning
                .iter()
                .any(|node_id| view.nodes[*node_id].was_polled_since(since))
            {
                return Some(Decision::Unobserved(
                    None,
                    "no recovering node was polled before the deadline".to_owned(),
                ));
            }
        }
        Some(Decision::Failed {
            node: returning.first().copied(),
            when: format!("within {timeout}"),
            symptom: Symptom::MissedDeadline { since, timeout },
        })
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        let start = view
            .faults
            .series(&self.of)
            .last()
            .map(|fault| view.faults[*fault].recovery_start());
        vec![self.began.max(start.unwrap_or_default()) + self.timeout]
    }

    fn define(&self) -> (FindingCode, String) {
        define(&Condition::Recovery { of: self.of.clone() })
    }

    fn describe(&self, view: &View) -> String {
        let of = &self.of;
        let series = view.faults.series(of);
        let Some(fault) = find_unrecovered(view, &series).or(series.last().copied()) else {
            return format!("\"{of}\" is unknown");
        };
        let tracked = &view.faults[fault];
        let of = &tracked.fault().id;
        match (tracked.revert_verified(), tracked.recovered(), tracked.catch_up()) {
            (Some(since), Some(recovered), _) => {
                format!("recovered {} after the revert", format_duration(recovered.since(since)))
            }
            (Some(_), None, Some(_)) if view.recovery().unrecovered_nodes(fault).is_empty() => {
                format!("other faults still affect every node that must recover from \"{of}\"")
            }
            (Some(_), None, Some(catch_up)) => {
                let mark = catch_up.mark();
                let returning = join_list(
                    view.recovery()
                        .unrecovered_nodes(fault)
                        .into_iter()
                        .map(|node| view.nodes[node].describe()),
                );
                let quorum = view.chain.quorum_height();
                format!("waiting for {returning} to pass height {mark} and stay caught up; quorum height is {quorum}")
                    + &view.recovery().describe_awaited_votes(fault)
            }
            _ => format!("the revert of \"{of}\" is not verified"),
        }
    }
}

/// Returns the first of a fault's `repetitions` whose targets have not recovered.
fn find_unrecovered(view: &View, repetitions: &[FaultId]) -> Option<FaultId> {
    repetitions
        .iter()
        .copied()
        .find(|fault| view.faults[*fault].recovered().is_none())
}

const fn window_length(window: Window) -> Option<Ms> {
    match window {
        Window::For(time) | Window::Within(time) => Some(time),
        Window::Now | Window::Never => None,
    }
}

/// Whether the fault is being reverted or will be without further steps: when it expires, when Kubernetes restarts
/// the target, or by a step that is running. If so, a wait for the result of the revert will end.
fn is_revert_expected(view: &View, tracked: &FaultTrack) -> bool {
    let is_automatic = match tracked.fault().duration {
        FaultDuration::For(_) => tracked.verified().is_some(),
        FaultDuration::UntilKubeletRestart => tracked.verified().is_some() && tracked.auto_restarts(),
        // The fault controller runs a chaos restart from start to finish.
        FaultDuration::Immediate => tracked.step().is_none_or(|step| view.steps[step].is_running()),
        FaultDuration::UntilHealed => false,
    };
    if is_automatic || tracked.reverted().is_some() || view.run.settling().is_some() {
        return true;
    }
    view.steps
        .running_actions(&view.run)
        .any(|action| tracked.is_ended_by(action, view.run.plan()))
}

/// Builds the finding for a node that committed blocks although it was cut off from a quorum.
pub(crate) fn growth_draft(view: &View, node: NodeId, height: u64, base: u64, sent: Ms) -> DraftFinding {
    let limit = base.saturating_add(in_flight_blocks(view.chain.net()));
    let (code, reason) = if view.quorum.safety().halted {
        (
            FindingCode::SafetyGrewWithoutQuorum,
            "no connected group of nodes has a quorum",
        )
    } else {
        (FindingCode::SafetyMinorityGrowth, "the node is cut off from a quorum")
    };
    let what = if view.chain.net().consensus.builds_without_quorum() {
        "finalized height"
    } else {
        "height"
    };
    let expected = format!("no {what} above {limit} while {reason}: the chain was at {base} when quorum was lost");
    let observed = format!("{what} {height}; {}", view.nodes.describe_heights());
    let mut draft = DraftFinding::new(code, sent, expected, observed);
    draft.depends_on.clone_from(&view.quorum.safety().set);
    draft.on_node(node).at_height(height)
}
