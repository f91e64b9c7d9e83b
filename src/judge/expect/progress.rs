//! Describes how far the chain has come since an `expect.progress` or an `expect.finality` began.

use trialnet_model::duration::format_duration;
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Ms, StepId, quorum};

use crate::text::join_list;
use crate::view::View;
use crate::view::fault_scope::FaultScope;
use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, NodeTrack};

/// Describes the blocks that count for the `expect.progress` of `step`, and the height of each node.
pub(super) fn describe_progress(view: &View, step: usize) -> String {
    let growth = match view.scopes.get(step) {
        Some(scope) => describe_scoped_progress(view, scope),
        None => {
            let start = view.steps[step].start_height();
            format!("quorum height went from {start} to {}", view.chain.quorum_height())
        }
    };
    format!("{growth}; {}", view.nodes.describe_heights())
}

/// Describes the finalized height of `nodes`, or of all started nodes if there are none, for an `expect.finality`.
pub(crate) fn describe_finality(view: &View, step: usize, nodes: &[NodeId]) -> String {
    let listed = view
        .nodes
        .ids_where(|node| view.nodes[node].started() && (nodes.is_empty() || nodes.contains(&node)));
    let heights = join_list(listed.into_iter().map(|node| describe_finalized(&view.nodes[node])));
    let start = view.steps.start_head(&view.run, &view.nodes, step);
    let head = view.chain.max_height();
    format!("head went from {start} to {head}; finalized: {heights}")
}

fn describe_finalized(node: &NodeTrack) -> String {
    match node.polls().last().and_then(|last| last.finalized) {
        Some(finalized) if node.polls().rpc_failure().is_none() => format!("{} {finalized}", node.name()),
        _ => node.describe(),
    }
}

/// Describes the progress under a step's faults, for example `5 blocks were committed during "victim"`.
fn describe_scoped_progress(view: &View, scope: &FaultScope) -> String {
    let names = join_list(scope.ids().iter().map(|id| format!("\"{id}\"")));
    match scope.blocks() {
        0 => {}
        1 => return format!("1 block was committed during {names}"),
        blocks => return format!("{blocks} blocks were committed during {names}"),
    }
    let set: Vec<FaultId> = scope
        .ids()
        .iter()
        .filter_map(|id| find_last_repetition(view, id))
        .collect();
    let faults = set.iter().map(|fault| &view.faults[*fault]);
    // The period in which all of the faults were active.
    let from = faults
        .clone()
        .filter_map(FaultTrack::verified)
        .max()
        .unwrap_or(view.run.now());
    let until = faults
        .clone()
        .filter_map(FaultTrack::active_until)
        .fold(view.run.now(), Ms::min);
    let duration = format_duration(until.since(from));
    let has_earlier_blocks = |tracked: &FaultTrack| tracked.commits().is_some_and(|commits| commits.blocks() > 0);
    let mut text = match faults.clone().all(has_earlier_blocks) {
        true => format!("the only blocks during {names} ({duration}) preceded this step or were already in progress"),
        false => format!("no block was committed during {names} ({duration})"),
    };
    let effects = view.faults.effects(&view.run, &set, &view.nodes.absent());
    let analysis = quorum::evaluate(view.chain.net(), &effects);
    if analysis.liveness == ExpectedLiveness::MustProgress {
        text = format!("{text}, although a quorum was online: {}", analysis.explanation);
    }
    text
}

/// Returns the last verified repetition of the fault with this `id`.
fn find_last_repetition(view: &View, id: &StepId) -> Option<FaultId> {
    let last = view
        .faults
        .repetitions(id)
        .rfind(|tracked| tracked.verified().is_some())?;
    Some(last.id())
}
