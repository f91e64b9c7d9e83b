//! Tracks the evidence of double signs that the chain commits.

use std::collections::BTreeMap;

use trialnet_model::{Capability, NodeName};

use crate::text::join_list;
use crate::view::chain::Chain;
use crate::view::change::Change;
use crate::view::nodes::Nodes;
use crate::view::run::Run;

/// What the chain has recorded against one validator.
#[derive(Clone, Debug, Default)]
pub(crate) struct DoubleSignTrack {
    /// A description of the first evidence.
    evidence: Option<String>,
    /// How much stake the validator lost; `None` until it is seen to be tombstoned.
    slashed: Option<String>,
}

/// The first evidence against each validator.
#[derive(Clone, Debug, Default)]
pub(crate) struct DoubleSigns {
    /// By the name of the node that has the validator's key, or else by its address.
    by_validator: BTreeMap<NodeName, DoubleSignTrack>,
}

impl DoubleSigns {
    /// Records that the block at `height` proves conflicting votes of `validator` at `signed_height`.
    pub(super) fn on_evidence(
        &mut self,
        run: &Run,
        nodes: &Nodes,
        validator: &str,
        signed_height: u64,
        height: u64,
    ) -> Option<Change> {
        if run.plan().network.has_external_validators() {
            return None;
        }
        // Attached pods have a history from before the run.
        let is_history = run.ready().is_none() || signed_height < run.ready_height();
        if is_history && !run.plan().network_has(Capability::StartedByRun) {
            return None;
        }
        let node = nodes.id_of(validator).map(|node_id| nodes[node_id].key_holder());
        let name = NodeName::from(node.map_or(validator, |node_id| nodes[node_id].name()));
        let observed = format!("block {height} proves that {name} signed conflicting votes at height {signed_height}");
        let known = &mut self.by_validator.entry(name).or_default().evidence;
        if known.is_some() {
            return None;
        }
        *known = Some(observed.clone());
        Some(Change::DoubleSign(node, observed))
    }

    pub(super) fn on_tombstone(&mut self, validator: &NodeName, slashed: &str) {
        self.by_validator.entry(validator.to_owned()).or_default().slashed = Some(slashed.to_owned());
    }

    /// Whether the chain has committed evidence against `validator` and, if it jails validators, has tombstoned it.
    pub(crate) fn has_evidence_against(&self, run: &Run, validator: &str) -> bool {
        let track = self.by_validator.get(validator);
        track.is_some_and(|track| track.evidence.is_some() && (track.slashed.is_some() || !run.plan().network.jails))
    }

    pub(crate) fn describe(&self, run: &Run, chain: &Chain, against: &[NodeName]) -> String {
        join_list(against.iter().map(|name| {
            let DoubleSignTrack { evidence, slashed } = self.by_validator.get(name).cloned().unwrap_or_default();
            match (evidence, slashed) {
                (None, _) => format!("no evidence against {name} up to height {}", chain.quorum_height()),
                (Some(evidence), Some(slashed)) => format!("{evidence}; tombstoned, and slashed by {slashed}"),
                (Some(evidence), None) if run.plan().network.jails => format!("{evidence}, but it is not tombstoned"),
                (Some(evidence), None) => evidence,
            }
        }))
    }
}
