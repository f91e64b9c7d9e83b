//! Detects when the [`Quorum`](super::Quorum) must be computed again, by comparing its inputs with the previous ones.
//!
//! The calculation is too slow to run for every record. The unit tests run it more often, and fail if its result
//! has changed while these inputs have not.

use std::sync::Arc;

use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, NodeTrack};
use crate::view::quorum_calculator::QuorumCalculator;
use crate::view::run::Run;

/// The state from which the quorum was last computed.
#[derive(Clone, Debug, Default)]
pub(in crate::view) struct QuorumInputs {
    nodes: Vec<NodeInput>,
    /// The current faults. No others affect the quorum.
    faults: Vec<FaultInput>,
    powers: Vec<u64>,
    /// A step that is sent during the run may overrule the calculation.
    step_count: usize,
    /// The steps whose validator changes may halt the chain.
    halting_steps: Vec<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeInput {
    started: bool,
    is_absent: bool,
    may_be_offline: bool,
    max_peers: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct FaultInput {
    id: FaultId,
    may_be_in_effect: bool,
    is_certain: bool,
    is_declared: bool,
    is_reverted: bool,
    is_dropped: bool,
    targets: Arc<[NodeId]>,
    released_count: usize,
    max_unavailable: Option<usize>,
}

impl NodeInput {
    fn of(node: &NodeTrack) -> Self {
        Self {
            started: node.started(),
            is_absent: node.is_absent(),
            may_be_offline: node.may_be_offline(),
            max_peers: node.answers().max_peers(),
        }
    }
}

impl FaultInput {
    fn of(run: &Run, tracked: &FaultTrack) -> Self {
        Self {
            id: tracked.id(),
            may_be_in_effect: tracked.may_be_in_effect(run.now()),
            is_certain: tracked.is_certain(run.now()),
            is_declared: tracked.is_declared(),
            is_reverted: tracked.revert_verified().is_some(),
            is_dropped: tracked.dropped().is_some(),
            targets: Arc::clone(tracked.targets()),
            released_count: tracked.released().len(),
            max_unavailable: tracked.fault().max_unavailable,
        }
    }
}

impl QuorumInputs {
    /// Reads the inputs again, and returns whether any has changed. Of the nodes, only those `updated` are read.
    pub(in crate::view) fn update(&mut self, state: &QuorumCalculator<'_>, updated: &[NodeId]) -> bool {
        if self.nodes.is_empty() {
            self.nodes = state.nodes.iter().map(NodeInput::of).collect();
        }
        let mut has_changed = false;
        for &node in updated {
            has_changed |= replace(&mut self.nodes[node.index()], NodeInput::of(&state.nodes[node]));
        }
        let faults = state.faults.current().map(|tracked| FaultInput::of(state.run, tracked));
        has_changed |= replace(&mut self.faults, faults.collect());
        if self.powers != state.chain.net().powers {
            self.powers.clone_from(&state.chain.net().powers);
            has_changed = true;
        }
        has_changed |= replace(&mut self.step_count, state.run.plan().steps.len());
        has_changed |= replace(&mut self.halting_steps, state.memberships.halting_steps());
        has_changed
    }
}

/// Stores `current`, and returns whether it differs from the previous value.
fn replace<T: PartialEq>(stored: &mut T, current: T) -> bool {
    let previous = std::mem::replace(stored, current);
    previous != *stored
}
