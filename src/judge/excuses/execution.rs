//! Recognizes a binary that the host cannot execute.

use trialnet_model::record::{NodeEvent, Record};

use crate::view::View;
use crate::view::nodes::NodeId;

/// Returns the node of a running network whose new process has exited because it could not be executed. The shim,
/// shells, `env` and the dynamic loader all exit with 126 or 127 then.
pub(crate) fn find_failed_execution(view: &View, record: &Record) -> Option<NodeId> {
    let Record::Node {
        node,
        event:
            NodeEvent::Exited {
                code: Some(126 | 127),
                requested: false,
                ..
            },
    } = record
    else {
        return None;
    };
    let node = view.nodes.id_of(node).filter(|node| !view.nodes.is_service(*node))?;
    let has_responded = view.nodes[node]
        .sample_since(view.nodes[node].process().started_at())
        .is_some();
    // A binary may be on the disk that a fault breaks.
    let has_disk_fault = view.faults.iter().any(|tracked| {
        tracked.impact().blocks_writes() && tracked.applies_to(node) && tracked.may_be_in_effect(view.run.now())
    });
    if view.run.ready().is_none() || has_responded || has_disk_fault {
        return None;
    }
    Some(node)
}
