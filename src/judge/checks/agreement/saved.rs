//! Compares the nodes' hashes with those of the run whose saved state they start from.

use std::collections::BTreeMap;

use trialnet_model::Invariant;
use trialnet_model::codes::FindingCode;
use trialnet_model::plan::data::SavedHashes;
use trialnet_model::record::Query;

use crate::check::CheckId;
use crate::checks::agreement::facts::Facts;
use crate::draft::DraftFinding;
use crate::ledger::Ledger;
use crate::view::View;
use crate::view::nodes::NodeId;

/// The most hashes of each kind that are saved with a state. They become a part of each later plan.
const MAX_SAVED: usize = 400;
/// How many of them the closing audit requires from each node. The others are compared if a node reports them.
const MAX_AUDITED: usize = 20;

fn saved_hashes(view: &View, query: Query) -> &[(u64, String)] {
    let hashes = &view.run.plan().network.data.hashes;
    if query == Query::AppState {
        &hashes.states
    } else {
        &hashes.blocks
    }
}

/// Returns at most `count` of the `items`: the last ones and evenly spaced earlier ones, in equal parts.
fn sample<T>(items: &[T], count: usize) -> impl Iterator<Item = &T> {
    let (earlier, last) = items.split_at(items.len().saturating_sub(count / 2));
    let spacing = earlier.len().div_ceil(count / 2).max(1);
    earlier.iter().step_by(spacing).chain(last)
}

/// Returns the heights of the saved state that each node must report during the audit, unless it has pruned them.
pub(super) fn audited_heights(view: &View, query: Query) -> impl Iterator<Item = u64> {
    sample(saved_hashes(view, query), MAX_AUDITED).map(|(height, _)| *height)
}

/// Reports `node` if the saved state has another hash for a final height.
pub(super) fn compare(view: &View, node: NodeId, query: Query, (height, hash): (u64, &str), ledger: &mut Ledger) {
    let hashes = saved_hashes(view, query);
    let Ok(position) = hashes.binary_search_by_key(&height, |(height, _)| *height) else {
        return;
    };
    let saved = &hashes[position].1;
    // A version may have no state hash for a block that another version has executed.
    if saved == hash || saved.is_empty() || hash.is_empty() {
        return;
    }
    let (invariant, code, item) = match query {
        Query::AppState => (Invariant::AppState, FindingCode::SafetyAppState, "application state"),
        _ => (Invariant::HashChange, FindingCode::SafetyHashChange, "hash"),
    };
    let expected = format!("{item} {saved}, as in the run that saved the state");
    let draft = DraftFinding::new(code, view.run.now(), expected, format!("{item} {hash}"));
    ledger.report(
        view,
        CheckId::Invariant(invariant),
        draft.on_node(node).at_height(height),
    );
}

/// Returns a sample of the final hashes that a quorum has reached, including those that this run has inherited.
pub(crate) fn select_for_saving(view: &View, facts: &Facts) -> SavedHashes {
    SavedHashes {
        blocks: select_hashes(view, facts, Query::Headers),
        states: select_hashes(view, facts, Query::AppState),
    }
}

fn select_hashes(view: &View, facts: &Facts, query: Query) -> Vec<(u64, String)> {
    let inherited = saved_hashes(view, query).iter();
    let mut by_height: BTreeMap<_, _> = inherited.map(|(height, hash)| (*height, hash.as_str())).collect();
    by_height.extend(facts.table(query).undisputed(view.chain.quorum_height()));
    let all = Vec::from_iter(by_height);
    sample(&all, MAX_SAVED)
        .map(|&(height, hash)| (height, hash.to_owned()))
        .collect()
}
