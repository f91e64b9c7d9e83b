//! Peer link management and gossip.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use trialnet_model::fault::misbehave::Misbehaviour;

use super::{Host, Peer, RECENT_LIMITS};
use crate::codec::{Flood, Gossip, Message};
use crate::net::{Connected, Frame, Link};
use crate::types::{Address, Height, Tx, sha256};

/// The maximum number of peers that a node is connected to at once.
const MAX_LINKS: usize = 256;
/// Two links to one peer that open within this window count as a simultaneous dial from both sides.
const SIMULTANEOUS: Duration = Duration::from_secs(2);

impl Host {
    pub(super) fn on_connected(&mut self, connected: Connected) {
        let address = connected.peer.address;
        if let Some(peer) = self.peers.get(&address) {
            // Both ends must keep the same link. A second link from the same dialer means that it lost the first. After
            // a simultaneous dial, keep the link dialed by the smaller ID. Otherwise keep the new link, because the
            // other side had none.
            let old = &peer.link;
            let ours_is_smaller = self.identity.address < address;
            let both_dialed = old.peer.dialed != connected.peer.dialed && old.established_at.elapsed() < SIMULTANEOUS;
            if both_dialed && connected.peer.dialed != ours_is_smaller {
                return;
            }
        } else if self.peers.len() >= MAX_LINKS {
            tracing::warn!(peer = %connected.peer.name, "rejected a peer: too many links");
            return;
        }
        self.links_created += 1;
        let name = connected.peer.name.clone();
        let link = Link::start(connected, self.links_created, &self.events);
        let tip = Height(0);
        let before = self.peers.insert(address, Peer { link, tip });
        if before.is_none() {
            tracing::info!(peer = %name, links = self.peers.len(), "linked");
        }
        if let Some(link_watch) = self.link_watches.get(&address) {
            link_watch.send_replace(true);
        }
        self.greet(&address);
        if self.start_at.is_some() && self.peers.len() * 3 >= self.config.peers.len() * 2 {
            self.begin_first_height();
        }
    }

    /// Sends a new peer the messages that it may have missed.
    pub(super) fn greet(&mut self, to: &Address) {
        self.send(to, &Message::Tip(self.announced_tip()));
        if self.misbehaves(Misbehaviour::Freeze) {
            return;
        }
        self.send_recent(to, Height(0));
        for tx in self.mempool.iter().take(1_000).cloned().collect::<Vec<_>>() {
            self.send(to, &Message::Flood(Flood::Tx(tx)));
        }
    }

    /// Catches up after the `freeze` misbehavior: sends peers the messages that were withheld, and asks them to resend
    /// the messages that this node ignored.
    pub(super) fn thaw(&mut self) {
        for peer in self.peers.keys().copied().collect::<Vec<_>>() {
            self.greet(&peer);
        }
        self.send_all(&Message::WantRecent(self.current_height));
    }

    pub(super) fn send_recent(&mut self, to: &Address, from: Height) {
        let recent: Vec<Gossip> = self.recent.range(from..).flat_map(|(_, l)| l.clone()).collect();
        for gossip in recent {
            self.send(to, &Message::Recent(gossip));
        }
    }

    pub(super) fn drop_link(&mut self, address: &Address, reason: &str) {
        if let Some(peer) = self.peers.remove(address) {
            let (name, links) = (&peer.link.peer.name, self.peers.len());
            tracing::info!(peer = %name, links, reason, "link closed");
            if let Some(link_watch) = self.link_watches.get(address) {
                link_watch.send_replace(false);
            }
        }
    }

    pub(super) fn send(&mut self, to: &Address, message: &Message) {
        self.send_frame(to, &Frame::of(message));
    }

    pub(super) fn send_frame(&mut self, to: &Address, frame: &Frame) {
        if self.peers.get(to).is_some_and(|peer| !peer.link.send(frame)) {
            self.drop_link(to, "the peer cannot keep up");
        }
    }

    pub(super) fn send_all(&mut self, message: &Message) {
        self.send_all_frame(&Frame::of(message), None);
    }

    pub(super) fn send_all_frame(&mut self, frame: &Frame, except: Option<&Address>) {
        let others = self.peers.keys().filter(|address| Some(*address) != except);
        for address in others.copied().collect::<Vec<_>>() {
            self.send_frame(&address, frame);
        }
    }

    /// Sends a broadcast that originates at this node to all peers, unless the `freeze` misbehavior is active.
    pub(super) fn flood(&mut self, flood: Flood) {
        if !self.misbehaves(Misbehaviour::Freeze) {
            let frame = Frame::of(&Message::Flood(flood));
            self.seen_frames.insert(frame.payload());
            self.send_all_frame(&frame, None);
        }
    }

    pub(super) fn broadcast_tip(&mut self) {
        self.send_all(&Message::Tip(self.announced_tip()));
    }

    pub(super) fn on_frame(&mut self, from: Address, payload: &[u8]) {
        if self.misbehaves(Misbehaviour::Freeze) {
            return;
        }
        // Most broadcasts are duplicates, so drop them before parsing.
        if payload.starts_with(b"{\"Flood\":") && !self.seen_frames.insert(payload) {
            return;
        }
        let message: Message = match serde_json::from_slice(payload) {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(peer = %from, %error, "unreadable message");
                self.drop_link(&from, "it sent an unreadable message");
                return;
            }
        };
        match message {
            Message::Tip(tip) => {
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.tip = tip;
                }
                self.send_delayed();
                self.sync_if_behind();
            }
            Message::Flood(Flood::Tx(tx)) => self.on_tx(from, tx, payload),
            Message::Flood(Flood::Consensus(_, gossip)) => self.on_gossip(from, gossip, Some(payload)),
            Message::Recent(gossip) => self.on_gossip(from, gossip, None),
            Message::Aside(gossip) => self.on_private_message(gossip),
            Message::WantRecent(height) => self.send_recent(&from, height),
            Message::WantBlocks(first, _) if self.denies_blocks(&from, first) => {}
            Message::WantBlocks(first, last) => self.send_blocks(&from, first, last),
            Message::Blocks(blocks) => self.on_blocks(from, blocks),
        }
    }

    pub(super) fn on_tx(&mut self, from: Address, tx: Tx, payload: &[u8]) {
        let known = self.ledger.find_tx(&sha256(&tx.0)).is_some();
        if !known && self.ledger.app().check(&tx.0).is_ok() && self.mempool.add(tx) {
            self.send_all_frame(&Frame::new(payload), Some(&from));
        }
    }

    /// Forwards a consensus message to the other peers and processes it. `payload` holds its encoded bytes if it
    /// arrived as a broadcast, and is `None` if a peer resent it to this node only.
    pub(super) fn on_gossip(&mut self, from: Address, gossip: Gossip, payload: Option<&[u8]>) {
        if !self.is_plausible(&gossip) {
            return;
        }
        let as_flood = || Frame::of(&Message::Flood(Flood::Consensus(0, gossip.clone())));
        let frame = payload.map_or_else(as_flood, Frame::new);
        if payload.is_some() || self.seen_frames.insert(frame.payload()) {
            self.send_all_frame(&frame, Some(&from));
        }
        if self.is_near(&gossip) {
            self.keep_recent(&gossip);
            if !self.is_suspended() {
                self.feed(gossip);
            }
        }
    }

    /// Whether a message is for an uncommitted height and all its signers are validators. The signers are not checked
    /// if the validator set of that height is not known yet.
    pub(super) fn is_plausible(&self, gossip: &Gossip) -> bool {
        let (height, committed) = (gossip.height(), self.ledger.height());
        // The validator sets are final up to two heights ahead.
        height > committed && (height.0 > committed.0 + 2 || gossip.is_from(self.ledger.app().validators(height)))
    }

    /// Whether the message's height is close enough to the committed height for the node to store the message for
    /// later.
    pub(super) fn is_near(&self, gossip: &Gossip) -> bool {
        gossip.height().0 <= self.ledger.height().0 + RECENT_LIMITS.0
    }
}

/// The hashes of recent broadcasts, used to drop duplicates. The older half is discarded when the newer half is full.
#[derive(Default)]
pub(super) struct SeenFrames {
    hasher: RandomState,
    current: HashSet<u64>,
    previous: HashSet<u64>,
}

impl SeenFrames {
    /// Remembers a broadcast's payload. Returns `false` if the same payload was seen recently.
    pub(super) fn insert(&mut self, payload: &[u8]) -> bool {
        let hash = self.hasher.hash_one(payload);
        if self.previous.contains(&hash) || !self.current.insert(hash) {
            return false;
        }
        if self.current.len() >= 8_192 {
            self.previous = std::mem::take(&mut self.current);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seen_frames_are_not_forwarded_again() {
        let mut seen = SeenFrames::default();
        assert!(seen.insert(b"a"));
        assert!(!seen.insert(b"a"));
        for number in 0..9_000_u32 {
            seen.insert(&number.to_be_bytes());
        }
        assert!(!seen.insert(b"a"), "the previous generation still counts");
        for number in 9_000..20_000_u32 {
            seen.insert(&number.to_be_bytes());
        }
        assert!(seen.insert(b"a"), "old frames are forgotten");
    }
}
