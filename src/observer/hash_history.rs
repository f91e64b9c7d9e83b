//! Tracks the block hashes that a node reported, so that a header is recorded only when it is new or has changed.

use std::collections::VecDeque;

/// The number of heights whose block hash is remembered. At this capacity, the history takes 64 KB of memory per node.
const CAPACITY: usize = 4096;

/// The recent block hashes of one node, each shortened to a 64-bit digest.
#[derive(Debug, Default)]
pub(crate) struct HashHistory {
    first: u64,
    /// The digest for each height from `first` on; `None` for a height that the node has not reported.
    digests: VecDeque<Option<u64>>,
    /// The lowest height of the last range that [`Self::next_reread_range`] returned.
    reread_from: u64,
}

impl HashHistory {
    /// Stores the block hash for `height`, and returns `true` unless the same hash was already stored.
    pub(crate) fn is_new(&mut self, height: u64, hash: &str) -> bool {
        if self.digests.is_empty() {
            self.first = height;
        }
        // Heights below `first` are not remembered, so they always count as new.
        let Some(above) = height.checked_sub(self.first) else {
            return true;
        };
        let mut at = usize::try_from(above).unwrap_or(usize::MAX);
        let excess = at.saturating_add(1).saturating_sub(CAPACITY);
        if excess > 0 {
            self.digests.drain(..excess.min(self.digests.len()));
            self.first += excess as u64;
            at -= excess;
        }
        if self.digests.len() <= at {
            self.digests.resize(at + 1, None);
        }
        let digest = Some(trialnet_model::hash64(hash));
        let previous = std::mem::replace(&mut self.digests[at], digest);
        previous != digest
    }

    /// Forgets the block hashes above `height`.
    pub(crate) fn forget_above(&mut self, height: u64) {
        let kept = height.saturating_add(1).saturating_sub(self.first);
        self.digests.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
    }

    /// Returns the next heights (first, last) whose headers should be fetched again: up to `count` heights below
    /// `under`. Successive calls move down to the oldest remembered height, and then start again just below `under`.
    pub(crate) fn next_reread_range(&mut self, under: u64, count: u64) -> Option<(u64, u64)> {
        let top = if self.reread_from > self.first {
            self.reread_from.min(under)
        } else {
            under
        };
        if self.digests.is_empty() || top <= self.first {
            return None;
        }
        let from = top.saturating_sub(count).max(self.first);
        self.reread_from = from;
        Some((from, top - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_new_when_first_seen_or_changed() {
        let mut history = HashHistory::default();
        assert!(history.is_new(5, "a") && history.is_new(7, "c"));
        assert!(!history.is_new(5, "a") && !history.is_new(7, "c"));
        assert!(history.is_new(6, "b"), "a skipped height is not remembered");
        assert!(history.is_new(5, "x") && !history.is_new(5, "x"));
        assert!(history.is_new(2, "z"));
        history.forget_above(5);
        assert!(!history.is_new(5, "x") && history.is_new(6, "b"));
        history.forget_above(1);
        assert!(history.is_new(5, "x"));
    }

    #[test]
    fn history_is_bounded() {
        let mut history = HashHistory::default();
        for height in 1..=CAPACITY as u64 + 10 {
            assert!(history.is_new(height, "a"));
        }
        assert_eq!((history.digests.len(), history.first), (CAPACITY, 11));
        assert!(history.is_new(10, "a"));
        assert!(!history.is_new(11, "a"));
        assert!(history.is_new(u64::MAX, "a"), "a large jump in height");
        assert_eq!(history.digests.len(), CAPACITY);
        assert!(!history.is_new(u64::MAX, "a"));
    }

    #[test]
    fn reread_cycles_through_all_older_heights() {
        let mut history = HashHistory::default();
        assert_eq!(history.next_reread_range(9, 20), None);
        for height in 3..=100 {
            history.is_new(height, "a");
        }
        let rounds: Vec<_> = (0..5).map(|_| history.next_reread_range(81, 30)).collect();
        let round = [Some((51, 80)), Some((21, 50)), Some((3, 20))];
        assert_eq!(rounds, [&round[..], &round[..2]].concat());
        assert_eq!(
            history.next_reread_range(15, 30),
            Some((3, 14)),
            "the node's height decreased"
        );
        assert_eq!(history.next_reread_range(3, 30), None, "nothing is older");
    }
}
