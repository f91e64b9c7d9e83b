//! For how many blocks a load's tracked transactions have waited for their commit.

use std::collections::BTreeMap;

/// How many heights on each side of a transaction's acceptance stand for its time. They are counted among those at
/// which a committed transaction was accepted, because few of an overloading load's sample are committed.
const NEIGHBORS: usize = 8;

/// The waits of the tracked transactions that were found in a block.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits {
    /// The longest wait in blocks, by the quorum height at the acceptance.
    longest: BTreeMap<u64, u64>,
    shortest: Option<u64>,
}

impl Waits {
    pub(super) fn add(&mut self, accepted_height: u64, height: u64) {
        let wait = height.saturating_sub(accepted_height);
        let longest = self.longest.entry(accepted_height).or_default();
        *longest = wait.max(*longest);
        self.shortest = Some(wait.min(self.shortest.unwrap_or(wait)));
    }

    /// Returns the shortest wait in blocks; `None` if no transaction was found.
    pub(crate) const fn shortest(&self) -> Option<u64> {
        self.shortest
    }

    /// Returns the longest wait, in blocks, of the transactions that were accepted around `height`; 0 without any.
    pub(crate) fn longest_around(&self, height: u64) -> u64 {
        let earlier = self.longest.range(..height).rev().take(NEIGHBORS);
        let later = self.longest.range(height..).take(NEIGHBORS);
        earlier.chain(later).map(|(_, wait)| *wait).max().unwrap_or(0)
    }
}
