//! Tracks the evidence of double signs that the chain commits.

use trialnet_model::{Action, NodeName, Step};

use crate::join_list;
use crate::view::faults::FaultTrack;
use crate::view::{Change, View};

/// What the chain has recorded against one validator.
#[derive(Clone, Debug, Default)]
pub(crate) struct DoubleSignTrack {
    /// A description of the first evidence.
    evidence: Option<String>,
    /// How much stake the validator lost; `None` until it is seen to be tombstoned.
    slashed: Option<String>,
}

impl View {
    /// Records that the block at `height` proves conflicting votes of `validator` at `signed_height`.
    pub(crate) fn on_double_sign(&mut self, validator: &str, signed_height: u64, height: u64) {
        let network = &self.plan.network;
        // Attached pods have a history from before the run.
        let is_history = self.run.ready.is_none() || signed_height < self.run.ready_height;
        if network.attach.is_some() && is_history || network.has_external_validators() {
            return;
        }
        let node = self.node_index(validator).map(|i| self.nodes[i].key_holder);
        let name = node.map_or(validator, |i| &self.nodes[i].name).to_owned();
        let observed = format!("block {height} proves that {name} signed conflicting votes at height {signed_height}");
        let known = &mut self.double_signs.entry(name).or_default().evidence;
        if known.is_some() {
            return;
        }
        *known = Some(observed.clone());
        self.change = Some(Change::DoubleSign(node, observed));
    }

    pub(crate) fn on_tombstone(&mut self, validator: &str, slashed: &str) {
        self.double_signs.entry(validator.to_owned()).or_default().slashed = Some(slashed.to_owned());
    }

    /// Whether the scenario has so far run the key of node `i` twice, or tampered with the node's signing state.
    /// Evidence can be committed long after such a step.
    pub(crate) fn may_double_sign(&self, i: usize) -> bool {
        let by_fault = |tracked: &FaultTrack| {
            let resets_signing_state = tracked.fault.wipe && tracked.fault.keep.is_empty();
            let is_unsafe = tracked.impact.duplicates_key || resets_signing_state;
            is_unsafe && tracked.planned.is_some() && tracked.targets.contains(&i)
        };
        let by_step = |step: &Step| {
            let nodes = match &step.action {
                Action::Snapshot(snapshot) if snapshot.resets_signing_state => &snapshot.nodes,
                Action::CorruptFiles(corrupt) => &corrupt.nodes,
                _ => return false,
            };
            self.steps[step.index].began.is_some() && nodes.contains(&self.nodes[i].name)
        };
        self.faults.iter().any(by_fault) || self.plan.steps.iter().any(by_step)
    }

    /// Whether the chain has committed evidence against `validator` and, if it jails validators, has tombstoned it.
    pub(crate) fn has_evidence_against(&self, validator: &str) -> bool {
        let track = self.double_signs.get(validator);
        track.is_some_and(|track| track.evidence.is_some() && (track.slashed.is_some() || !self.plan.network.jails))
    }

    pub(crate) fn describe_double_signs(&self, against: &[NodeName]) -> String {
        join_list(against.iter().map(|name| {
            let DoubleSignTrack { evidence, slashed } = self.double_signs.get(name).cloned().unwrap_or_default();
            match (evidence, slashed) {
                (None, _) => format!("no evidence against {name} up to height {}", self.heights.quorum),
                (Some(evidence), Some(slashed)) => format!("{evidence}; tombstoned, and slashed by {slashed}"),
                (Some(evidence), None) if self.plan.network.jails => format!("{evidence}, but it is not tombstoned"),
                (Some(evidence), None) => evidence,
            }
        }))
    }
}
