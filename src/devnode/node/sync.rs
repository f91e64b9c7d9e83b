//! Block sync: requests blocks from peers that are ahead.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use arc_malachitebft_core_consensus::{Input, PeerId, ProposedValue};
use arc_malachitebft_core_types::{Round, Validity, ValueOrigin, ValueResponse};
use tokio::time::Instant;
use trialnet_model::fault::misbehave::Misbehaviour;

use super::Host;
use crate::codec::{Message, StoredBlock};
use crate::context::Ctx;
use crate::net::Frame;
use crate::types::{Address, Height};

/// How long a validator that is one block behind waits for its own consensus before syncing.
const SYNC_DELAY: Duration = Duration::from_millis(150);
/// How long a peer may take to send blocks before another peer is tried.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of blocks per request, and the maximum number of bytes per response.
const SYNC_BATCH: (u64, u64) = (100, 1024 * 1024);

/// The progress of block sync, by which a lagging node fetches committed blocks from its peers.
#[derive(Default)]
pub(super) struct SyncState {
    pending_request: Option<(Address, Instant)>,
    pub(super) blocks: VecDeque<(Address, StoredBlock)>,
    behind_since: Option<Instant>,
    /// The peers that failed to send valid blocks, each with the time until which other peers are asked first.
    avoided: HashMap<Address, Instant>,
    /// When to check again whether blocks must be requested from a peer; `None` if no check is scheduled.
    pub(super) next_check: Option<Instant>,
    /// The time until which sync is paused because every peer sent blocks that this node rejects.
    paused_until: Option<Instant>,
    /// Whether the node has fetched blocks by sync and has not yet asked for the consensus messages that it missed.
    pub(super) missed_messages: bool,
}

impl SyncState {
    /// Resumes block sync with all peers, including peers that sent invalid blocks earlier.
    pub(super) fn forgive_peers(&mut self) {
        self.paused_until = None;
        self.avoided.clear();
    }
}

impl Host {
    pub(super) fn best_tip(&self) -> Height {
        self.peers.values().map(|p| p.tip).max().unwrap_or_default()
    }

    /// Requests blocks if a peer is ahead and no request is pending.
    pub(super) fn sync_if_behind(&mut self) {
        let now = Instant::now();
        let committed = self.ledger.height();
        let best = self.best_tip();
        if best <= committed {
            self.sync.behind_since = None;
            self.sync.next_check = None;
            return;
        }
        if self.is_suspended() || !self.sync.blocks.is_empty() || self.misbehaves(Misbehaviour::CommitAlone) {
            return;
        }
        if let Some(paused_until) = self.sync.paused_until.filter(|paused_until| now < *paused_until) {
            self.sync.next_check = Some(paused_until);
            return;
        }
        let since = *self.sync.behind_since.get_or_insert(now);
        if self.is_validator && best.0 == committed.0 + 1 && now < since + SYNC_DELAY {
            self.sync.next_check = Some(since + SYNC_DELAY);
            return;
        }
        if let Some((peer, at)) = self.sync.pending_request {
            if now < at + SYNC_TIMEOUT && self.peers.contains_key(&peer) {
                self.sync.next_check = Some(at + SYNC_TIMEOUT);
                return;
            }
            self.sync.avoided.insert(peer, now + SYNC_TIMEOUT);
        }
        self.sync.avoided.retain(|_, until| *until > now);
        let avoided = &self.sync.avoided;
        let ahead = self.peers.iter().filter(|(_, peer)| peer.tip > committed);
        let chosen = ahead
            .max_by_key(|(address, peer)| (!avoided.contains_key(*address), peer.tip))
            .map(|(address, _)| *address);
        self.sync.pending_request = None;
        if let Some(peer) = chosen {
            let first = Height(committed.0 + 1);
            let last = Height(committed.0 + SYNC_BATCH.0);
            self.sync.pending_request = Some((peer, now));
            self.sync.next_check = Some(now + SYNC_TIMEOUT);
            self.send(&peer, &Message::WantBlocks(first, last));
        }
    }

    pub(super) fn send_blocks(&mut self, to: &Address, first: Height, last: Height) {
        let last = last.min(Height(first.0.saturating_add(SYNC_BATCH.0)));
        let lines = match self.ledger.lines(first, last, SYNC_BATCH.1) {
            Ok(lines) => lines,
            Err(error) => {
                self.fatal = Some(error.into());
                return;
            }
        };
        // The lines are already the elements of a `Message::Blocks`, so they need no parsing.
        let payload = [br#"{"Blocks":["#.as_slice(), &lines.join(&b','), b"]}".as_slice()];
        self.send_frame(to, &Frame::new(&payload.concat()));
    }

    pub(super) fn on_blocks(&mut self, from: Address, blocks: Vec<StoredBlock>) {
        if self.sync.pending_request.is_none_or(|(peer, _)| peer != from) {
            return;
        }
        self.sync.pending_request = None;
        self.sync.next_check = None;
        let mut next = self.ledger.height().0 + 1;
        for block in blocks {
            if block.block.header().height.0 == next {
                next += 1;
                self.sync.blocks.push_back((from, block));
            }
        }
        if self.sync.blocks.is_empty() {
            self.sync.avoided.insert(from, Instant::now() + SYNC_TIMEOUT);
        }
        self.begin_first_height();
        self.feed_sync();
    }

    /// Passes the next block fetched from a peer to the consensus core, if the core has reached that height.
    pub(super) fn feed_sync(&mut self) {
        let next = self.ledger.next_height();
        let committed = self
            .sync
            .blocks
            .partition_point(|(_, stored)| stored.block.header().height < next);
        self.sync.blocks.drain(..committed);
        if self.current_height != next || self.syncing.is_some() || self.is_suspended() {
            return;
        }
        let Some((_, stored)) = self.sync.blocks.front() else {
            return;
        };
        let certificate = stored.certificate(self.ledger.app().validators(next));
        let block = stored.block.clone();
        self.blocks.insert(block.hash(), block.clone());
        self.syncing = Some(block);
        self.sync.missed_messages = true;
        let response = ValueResponse::new(core_peer(), axum::body::Bytes::new(), certificate);
        self.queue.push_back(Input::SyncValueResponse(response));
    }

    /// Validates a block fetched from a peer, once the consensus core has verified the block's commit certificate.
    pub(super) fn on_synced(&mut self, response: &ValueResponse<Ctx>, proposer: Address) {
        let Some(block) = self.syncing.clone() else {
            return;
        };
        let valid = self.is_valid_successor(&block);
        if !valid {
            tracing::error!(
                height = %response.certificate.height,
                hash = %block.hash(),
                "a block that the validators committed is invalid in this node's state"
            );
            self.drop_synced();
        }
        let value = ProposedValue {
            height: response.certificate.height,
            round: response.certificate.round,
            valid_round: Round::Nil,
            proposer,
            value: block,
            validity: Validity::from_bool(valid),
        };
        self.queue.push_back(Input::ProposedValue(value, ValueOrigin::Sync));
    }

    /// Discards the blocks of a peer that sent an invalid one, and avoids that peer for a while.
    pub(super) fn drop_synced(&mut self) {
        self.syncing = None;
        if let Some((peer, _)) = self.sync.blocks.front() {
            let until = Instant::now() + 10 * SYNC_TIMEOUT;
            self.sync.avoided.insert(*peer, until);
        }
        self.sync.blocks.clear();
        let now = Instant::now();
        if self.peers.keys().all(|peer| self.sync.avoided.contains_key(peer)) {
            self.sync.paused_until = Some(now + SYNC_TIMEOUT);
        }
        self.sync.next_check = Some(now);
    }
}

/// Returns a dummy peer ID. The consensus core requires one for each synced block, but the node tracks senders itself.
fn core_peer() -> PeerId {
    // An empty identity multihash.
    PeerId::from_bytes(&[0, 0]).expect("a valid multihash")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_peer_id_is_valid() {
        let _peer = core_peer();
    }
}
