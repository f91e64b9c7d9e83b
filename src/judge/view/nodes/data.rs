//! Which of its blocks a node must still have.

use std::ops::RangeInclusive;

use rangemap::RangeInclusiveSet;
use trialnet_model::Ms;
use trialnet_model::record::Sample;

/// The state of one node's data, as far as steps and faults have changed it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    /// The node's highest height since its data was last removed. A lower height is a regression.
    floor: u64,
    /// When the data was last removed or corrupted; 0 if never.
    wiped: Ms,
    /// The heights whose blocks and transactions the node need no longer have.
    withdrawn: RangeInclusiveSet<u64>,
    /// After a step that may have rolled the node back, until the node reports its height: an upper bound for its
    /// height before that step.
    rollback_from: Option<u64>,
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

    /// Whether the node need no longer have the block and the transactions at `height`.
    pub(crate) fn is_withdrawn(&self, height: u64) -> bool {
        self.withdrawn.contains(&height) || self.rollback_from.is_some_and(|highest| height <= highest)
    }

    /// Whether any height [is withdrawn](Self::is_withdrawn).
    pub(crate) fn has_withdrawn(&self) -> bool {
        !self.withdrawn.is_empty() || self.rollback_from.is_some()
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

    /// Records that the node need no longer have these `heights`.
    pub(in crate::view) fn withdraw(&mut self, heights: RangeInclusive<u64>) {
        if !heights.is_empty() {
            self.withdrawn.insert(heights);
        }
    }

    /// Records that the node may have lost any of its data at the time `at`, when its height was at most `highest`.
    pub(in crate::view) fn on_wipe(&mut self, at: Ms, highest: u64) {
        self.lower_floor(at, 0);
        self.withdraw(0..=highest);
    }

    /// Like [`Self::on_wipe`], but the node keeps its data up to the height that it reports next.
    pub(in crate::view) fn on_rollback(&mut self, at: Ms, highest: u64) {
        self.lower_floor(at, 0);
        self.rollback_from = Some(highest);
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
        // A node may report no block while it loads its data.
        if sample.height == 0 {
            return;
        }
        if self.is_starting_corrupted() {
            self.corruption = Corruption::No;
        }
        if sample.sent >= self.wiped
            && let Some(highest) = self.rollback_from.take()
        {
            self.withdraw(sample.height.saturating_add(1)..=highest);
        }
    }
}
