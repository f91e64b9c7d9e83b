//! Which of its blocks a node must still have.

use trialnet_model::Ms;
use trialnet_model::record::Sample;

/// The state of one node's data, as far as steps and faults have changed it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    /// The node's highest height since its data was last removed. A lower height is a regression.
    floor: u64,
    /// When the data was last removed or corrupted; 0 if never.
    wiped: Ms,
    /// An upper bound for the heights whose data a step has removed or damaged.
    wiped_height: u64,
    corruption: Corruption,
}

/// Whether a node's files were deliberately corrupted, and whether the node has been started since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Corruption {
    #[default]
    No,
    /// A step corrupted the node's files, and the node has not been started since.
    Down,
    /// The node was started on corrupted files, and has not reported a block yet.
    Started,
}

impl Data {
    /// Returns the state of a node that starts with the blocks up to `height`.
    pub(super) fn with_height(height: u64) -> Self {
        Self {
            floor: height,
            ..Self::default()
        }
    }

    pub(crate) const fn floor(&self) -> u64 {
        self.floor
    }

    pub(crate) const fn wiped(&self) -> Ms {
        self.wiped
    }

    pub(crate) const fn wiped_height(&self) -> u64 {
        self.wiped_height
    }

    /// Whether the node was started on corrupted files, and has not reported a block since.
    pub(crate) fn is_starting_corrupted(&self) -> bool {
        self.corruption == Corruption::Started
    }

    /// Records that the node may have fallen back to the height `kept` at the time `at`.
    pub(in crate::view) const fn lower_floor(&mut self, at: Ms, kept: u64) {
        self.wiped = at;
        self.floor = kept;
    }

    /// Records that the node may no longer have the transactions up to `height`.
    pub(in crate::view) fn mark_lost_up_to(&mut self, height: u64) {
        self.wiped_height = self.wiped_height.max(height);
    }

    pub(in crate::view) fn raise_floor(&mut self, sample: &Sample) {
        if sample.sent >= self.wiped {
            self.floor = self.floor.max(sample.height);
        }
    }

    pub(in crate::view) const fn mark_corrupted(&mut self) {
        self.corruption = Corruption::Down;
    }

    pub(in crate::view) fn on_process_started(&mut self) {
        if self.corruption == Corruption::Down {
            self.corruption = Corruption::Started;
        }
    }

    pub(super) fn on_sample(&mut self, sample: &Sample) {
        if self.is_starting_corrupted() && sample.height > 0 {
            self.corruption = Corruption::No;
        }
    }
}
