//! Tracks which validators sign the chain's blocks.

use std::collections::BTreeMap;

use trialnet_model::NodeName;

use crate::MAX_GAP;
use crate::view::View;
use crate::view::faults::FaultTrack;
use crate::view::faults::recovery::RECOVERY_SAMPLES;

/// The signers of the blocks that have been read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Signatures {
    /// The highest block whose signers are known.
    read_height: u64,
    /// The highest block that each key has signed, by the index of the node that held the key then.
    last_signed: BTreeMap<usize, u64>,
}

impl View {
    pub(super) fn on_signers(&mut self, height: u64, validators: &[NodeName]) {
        let owners = self.node_indices(validators);
        let Some(signatures) = &mut self.signatures else { return };
        signatures.read_height = signatures.read_height.max(height);
        for owner in owners {
            let last = signatures.last_signed.entry(self.nodes[owner].key_holder).or_default();
            *last = height.max(*last);
        }
    }

    /// Whether node `i` is a validator that must still sign a block above `height` to count as recovered. The votes of
    /// a validator that another fault slows down may always be too late for a block.
    pub(crate) fn lacks_signature(&self, i: usize, height: u64) -> bool {
        let Some(signatures) = &self.signatures else {
            return false;
        };
        let slows = |tracked: &FaultTrack| tracked.is_declared() && !tracked.impact.upgrades && tracked.applies_to(i);
        let is_validator = !self.is_service(i) && self.net.powers[i] > 0;
        is_validator && signatures.last_signed.get(&i) <= Some(&height) && !self.faults.iter().any(slows)
    }

    /// If node `i` has caught up after a fault but has not signed since, returns the height above which it must sign.
    pub(crate) fn awaited_signature(&self, i: usize) -> Option<u64> {
        self.faults.iter().enumerate().find_map(|(at, tracked)| {
            let (mark, counts) = tracked.recovery.as_ref().filter(|_| tracked.recovered.is_none())?;
            let has_caught_up = counts.get(&i) >= Some(&RECOVERY_SAMPLES);
            (has_caught_up && self.unrecovered_nodes(at).contains(&i)).then_some(*mark)
        })
    }

    /// Returns the last height whose signers are known, if reading them has fallen behind the chain.
    pub(crate) fn signers_unread_above(&self) -> Option<u64> {
        let read = self.signatures.as_ref()?.read_height;
        // A block's signatures are final only in the next block.
        (read.saturating_add(1) < self.heights.quorum_at(self.now.since(MAX_GAP))).then_some(read)
    }
}
