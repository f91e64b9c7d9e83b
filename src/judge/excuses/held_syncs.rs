//! Decides whether a sync that trialnet held for a trigger explains why a timeout expired.

use crate::excuses::starvation::tolerable_delay;
use crate::excuses::{Cause, Excuse};
use crate::findings::{DraftFinding, Symptom};
use crate::text::format_duration;
use crate::view::View;

/// Returns an excuse if a missed deadline depends on a node that waited for trialnet for much of the timeout. A sync is
/// normally held for milliseconds, which excuses nothing.
pub(super) fn find_held_sync(view: &View, draft: &DraftFinding) -> Option<Excuse> {
    let Symptom::MissedDeadline { since, timeout } = draft.symptom else {
        return None;
    };
    let is_involved = |i: usize| draft.node.map_or(view.chain.net.powers[i] > 0, |node| node == i);
    view.nodes.indices_where(is_involved).into_iter().find_map(|i| {
        let node = &view.nodes[i];
        let (from, until) = (node.held_sync.start.max(since), node.held_sync.end.min(view.run.now));
        let held = until.since(from);
        (held > tolerable_delay(timeout)).then(|| Excuse {
            cause: Cause::HeldSync,
            description: format!("trialnet held a sync of {} for {}", node.name, format_duration(held)),
            nodes: vec![i],
            from,
            until: Some(until),
        })
    })
}
