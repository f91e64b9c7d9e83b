//! Decides whether a wait for Kubernetes to restart a node explains why a timeout expired.
//!
//! The revert probe reports a restart that never happens, but only after `timeouts.start`. An expectation can have
//! an earlier deadline.

use trialnet_model::Ms;
use trialnet_model::codes::Dependency;
use trialnet_model::duration::format_duration;

use crate::draft::{DraftFinding, Symptom};
use crate::excuses::{Cause, Excuse};
use crate::view::View;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;

/// Returns an excuse if a missed deadline depends on a node that was down for the whole timeout and still waits for
/// Kubernetes to restart it, or that waited for more than half of the timeout.
pub(super) fn find_late_restart(view: &View, draft: &DraftFinding) -> Option<Excuse> {
    let Symptom::MissedDeadline { since, timeout } = draft.symptom else {
        return None;
    };
    for tracked in view.faults.iter() {
        let Some(wait_began) = tracked.restart_wait_began() else {
            continue;
        };
        let from = wait_began.max(since);
        for &target in tracked.targets().iter() {
            let until = tracked.restarted().get(&target).copied().or(tracked.revert_verified());
            // Nothing shows that the target of an unverified fault is down.
            if until.is_none() && tracked.verified().is_none() {
                continue;
            }
            let waited = until.unwrap_or(view.run.now()).since(from);
            let was_down_throughout = until.is_none() && tracked.verified().is_some_and(|at| at <= since);
            // Half, not a fifth as for starvation: a normal restart takes seconds, and must not excuse a failure.
            let is_late = was_down_throughout || waited * 2 > timeout;
            if is_late && depends_on_target(view, draft, tracked, target, from) {
                let description = format!(
                    "{} waited {} for Kubernetes to restart it after \"{}\"",
                    view.nodes[target].name(),
                    format_duration(waited),
                    tracked.fault().id
                );
                return Some(Excuse {
                    cause: Cause::LateRestart,
                    description,
                    nodes: vec![target],
                    from,
                    until,
                });
            }
        }
    }
    None
}

/// Whether the absence of `target` from the time `from` on can have caused the finding.
fn depends_on_target(view: &View, draft: &DraftFinding, tracked: &FaultTrack, target: NodeId, from: Ms) -> bool {
    let mut affected = tracked.dependents().iter().copied().chain([target]);
    let had_quorum = view.quorum.liveness().live_since.is_some_and(|live| live <= from);
    let affects_validator = affected.clone().any(|node| view.chain.power(&view.nodes, node) > 0);
    let lost_quorum = !had_quorum && affects_validator;
    let Some(node) = draft.node else {
        return lost_quorum;
    };
    // A node needs no quorum to respond or to exit.
    let needs_quorum = draft.code.dependency() != Dependency::Node && view.nodes[node].polls().rpc_failure().is_none();
    affected.any(|other| other == node) || (lost_quorum && needs_quorum)
}
