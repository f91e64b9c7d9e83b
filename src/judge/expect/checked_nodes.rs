//! Selects the nodes on which an expectation is tested.

use trialnet_model::series::BuiltinSeries;
use trialnet_model::{Condition, Expect, ExpectScope, SyncMode, Window};

use crate::view::View;
use crate::view::nodes::NodeId;

/// Returns the nodes that an expectation checks now; empty if it is about the network as a whole.
pub(super) fn checked_nodes(view: &View, expect: &Expect) -> Vec<NodeId> {
    match expect.scope() {
        ExpectScope::Network => Vec::new(),
        ExpectScope::Nodes(names) => view.nodes.ids_of(names),
        ExpectScope::Unaffected => unaffected_nodes(view, expect),
    }
}

/// Whether the expectation is that a line is never logged.
pub(super) fn forbids_line(expect: &Expect) -> bool {
    matches!(expect.condition, Condition::Log(_)) && expect.window == Window::Never
}

/// Returns the nodes of an expectation that names none.
fn unaffected_nodes(view: &View, expect: &Expect) -> Vec<NodeId> {
    let mut nodes = view
        .nodes
        .ids_where(|node| view.nodes[node].started() && applies_to(view, &expect.condition, node));
    // A forbidden line may be read only after its node has been stopped permanently.
    if forbids_line(expect) {
        return nodes;
    }
    // A node's past values count, whatever has become of it. It may have been killed before its first.
    if expect.covers_run()
        && let Some(series) = expect.condition.builtin_series()
    {
        nodes.retain(|node| !view.nodes[*node].process().has_exited() || view.series.has_values(series, *node));
        return nodes;
    }
    // Nodes that are only slowed down are checked too, except for lag when unaffected nodes exist.
    if expect.condition.builtin_series() == Some(BuiltinSeries::Lag) {
        let mut free = nodes.clone();
        free.retain(|node| !view.faults.is_under_fault(&view.quorum, *node));
        if !free.is_empty() {
            return free;
        }
    }
    let mut unaffected = nodes.clone();
    unaffected.retain(|node| !view.faults.is_taken_out(&view.quorum, *node));
    // A partition without a quorum affects all nodes, and a step that begins in it is about them. A period that began
    // earlier describes the whole network.
    if unaffected.is_empty() && matches!(expect.window, Window::Now | Window::Within(_)) && are_links_cut(view) {
        nodes.retain(|node| view.exemptions().of_rpc(*node).is_none());
        return nodes;
    }
    unaffected
}

/// Whether an active fault cuts links.
pub(super) fn are_links_cut(view: &View) -> bool {
    let mut faults = view.faults.current();
    faults.any(|tracked| tracked.is_declared() && tracked.impact().cuts_links())
}

/// Whether `node` can meet `condition` at all.
fn applies_to(view: &View, condition: &Condition, node: NodeId) -> bool {
    // A node that state-synced does not have earlier transactions.
    if let Condition::Tx { of } = condition
        && view.run.plan().network.nodes[node.index()].sync == SyncMode::State
    {
        return view
            .txs
            .by_id()
            .get(of)
            .is_none_or(|tx| !tx.late_nodes().contains(&node));
    }
    // Only validators propose and sign blocks.
    if condition.builtin_series().is_some_and(BuiltinSeries::is_participation) {
        return view.chain.power(&view.nodes, node) > 0;
    }
    true
}
