//! Detects reorganizations: a node replaces blocks that it has not finalized.
//!
//! These blocks are never recorded as headers. The judge gets a height's header only once the node has finalized it, so
//! it never compares a block of an abandoned branch.

use std::collections::BTreeMap;

use trialnet_model::record::Header;
use trialnet_rpc::{MAX_HEADERS, Rpc};

/// The most unfinalized blocks that are remembered. A deeper reorganization is reported with this depth.
const MAX_DEPTH: u64 = 16_384;

/// The branch that a node was last seen on, from its finalized block to its head.
#[derive(Debug, Default)]
pub(crate) struct HeadBranch {
    /// The block hashes by height. Blocks above a head that went back are kept, because the node may get them again.
    hashes: BTreeMap<u64, String>,
    /// The height of the last header that was fetched.
    fetched: u64,
    /// The lowest height that may have changed since [`Self::take_update`] was last called.
    changed_from: Option<u64>,
}

impl HeadBranch {
    /// Fetches the node's next headers up to `head`. If they replace known blocks, returns the lowest replaced height
    /// and the number of abandoned blocks. A failed request is repeated by the next call.
    pub(crate) async fn follow(&mut self, rpc: &Rpc, finalized: u64, head: u64) -> Option<(u64, u64)> {
        let lowest = self.hashes.keys().next().copied().unwrap_or(head).max(1);
        // A node that has lost its blocks may be below all known ones.
        let lowest = lowest.min(head.max(1));
        // The first header is a known one. If it is unchanged, so are its ancestors.
        let mut from = self.fetched.min(head).max(lowest);
        while from <= head {
            let to = head.min(from.saturating_add(MAX_HEADERS - 1));
            let headers = rpc.headers(from, to).await.ok()?;
            let replaced = headers.iter().find(|header| self.is_replaced_by(header));
            let replaced = replaced.map(|header| header.height);
            // The branches may have parted below this range, so look further back.
            if replaced == Some(from) && from > lowest {
                from = from.saturating_sub(MAX_HEADERS - 1).max(lowest);
                continue;
            }
            let last = headers.last()?.height;
            if replaced.is_some() || last != self.fetched {
                self.changed_from = Some(self.changed_from.unwrap_or(from).min(from));
            }
            self.fetched = last;
            let mut reorg = None;
            if let Some(height) = replaced {
                let abandoned = self.hashes.split_off(&height);
                reorg = Some((height, abandoned.len() as u64));
            }
            for header in headers {
                self.hashes.insert(header.height, header.hash);
            }
            let oldest = finalized.clamp(self.fetched.saturating_sub(MAX_DEPTH), self.fetched);
            self.hashes = self.hashes.split_off(&oldest);
            return reorg;
        }
        None
    }

    /// Returns whether another block is known at the height of `header`.
    fn is_replaced_by(&self, header: &Header) -> bool {
        self.hashes
            .get(&header.height)
            .is_some_and(|known| *known != header.hash)
    }

    /// Returns the hashes that have changed since the last call, with the height of the first.
    pub(crate) fn take_update(&mut self) -> Option<(u64, Vec<String>)> {
        let from = self.changed_from.take()?;
        let changed = self.hashes.range(from..=self.fetched);
        let (&first, _) = changed.clone().next()?;
        let hashes = changed.map(|(_, hash)| hash.clone()).collect();
        Some((first, hashes))
    }
}
