//! The state of the misbehaviors, and the messages that a misbehaving node sends instead of the correct ones.
//!
//! Each peer may receive something different. A message that one peer must not see is sent to the others as
//! [`Message::Aside`], which they process but do not forward.

use std::collections::HashMap;
use std::time::Duration;

use arc_malachitebft_core_types::{NilOrVal, VoteType};
use tokio::time::Instant;
use trialnet_model::fault::misbehave::{DEADLOCK_WINDOW, Misbehaviour, Spec};

use super::{Host, RECENT_LIMITS};
use crate::codec::{Flood, Gossip, Message, Signed};
use crate::misbehave::Misbehaviours;
use crate::types::{Address, Block, Hash, Header, Height, Proposal, Vote, address_of};

/// How long a node with the `fork` misbehavior withholds its real votes, so that the peers that it deceives commit a
/// different block first.
const VICTIM_COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// By how many blocks a node with the `fork` misbehavior overstates its height. Lagging peers then ask this node for
/// blocks and get no answer, which keeps them from learning of the other branch of the fork.
const CLAIMED_LEAD: u64 = 3;

/// The run-time state of the node's misbehaviors, such as delayed messages and leaked memory.
#[derive(Default)]
pub(super) struct Byzantine {
    /// The time at which the link to each peer was last lost. Tracked only for `deadlock`.
    link_lost_at: HashMap<Address, Instant>,
    /// Whether `deadlock` has stopped consensus.
    pub(super) deadlocked: bool,
    /// The time at which `crash-loop` exits the process.
    pub(super) crash_at: Option<Instant>,
    /// The memory that `leak-memory` has leaked.
    pub(super) leaked: Vec<Vec<u8>>,
    delayed: Vec<DelayedMessage>,
    /// For the `fork` misbehavior: maps the hash of each block that a forking node proposed at the current height to
    /// the hash of the substitute block that the deceived peers receive.
    pub(super) forged: HashMap<Hash, Hash>,
}

struct DelayedMessage {
    due: Instant,
    /// For the `fork` misbehavior: the message is sent early, as soon as the deceived peers have committed this height.
    release_height: Option<Height>,
    to: Address,
    message: Message,
}

impl Byzantine {
    /// Returns the time at which the next delayed message is due.
    pub(super) fn next_delayed_at(&self, misbehaviours: &Misbehaviours) -> Option<Instant> {
        let next = self.delayed.iter().map(|delayed| delayed.due).min();
        next.filter(|_| !misbehaviours.is_active(Misbehaviour::Freeze))
    }
}

impl Host {
    /// Enables a misbehavior, either now or from the height in its spec.
    pub(super) fn enable_misbehaviour(&mut self, spec: Spec) {
        tracing::warn!(%spec, "misbehavior enabled");
        let alone = self.misbehaves(Misbehaviour::CommitAlone);
        self.misbehaviours.set(spec);
        if alone != self.misbehaves(Misbehaviour::CommitAlone) {
            self.restart_height();
        }
    }

    pub(super) fn clear_misbehaviours(&mut self) {
        tracing::warn!("misbehaviors cleared");
        let suspended = self.is_suspended();
        let frozen = self.misbehaves(Misbehaviour::Freeze);
        let alone = self.misbehaves(Misbehaviour::CommitAlone);
        self.misbehaviours.clear();
        self.byzantine.deadlocked = false;
        self.byzantine.crash_at = None;
        self.byzantine.leaked.clear();
        self.sync.forgive_peers();
        if alone {
            self.restart_height();
        }
        if frozen {
            self.thaw();
        }
        if suspended {
            self.feed_recent(self.current_height);
            self.feed_sync();
            self.sync_if_behind();
        }
    }

    /// Handles the loss of the link to a peer. Under the `deadlock` misbehavior, stops consensus if the links to both
    /// validators in the misbehavior's argument were lost within one second.
    pub(super) fn on_link_lost(&mut self, from: Address) {
        let Some((one, other)) = self.misbehaviours.deadlock_pair() else {
            return;
        };
        self.byzantine.link_lost_at.insert(from, Instant::now());
        let lost = |index: usize| {
            let validator = self.genesis.validators.get(index);
            let at = validator.and_then(|v| self.byzantine.link_lost_at.get(&address_of(&v.public_key.0)));
            at.is_some_and(|at| at.elapsed() <= DEADLOCK_WINDOW)
        };
        if !self.byzantine.deadlocked && lost(one) && lost(other) {
            tracing::warn!(one, other, "deadlocked (misbehavior)");
            self.byzantine.deadlocked = true;
        }
    }

    /// Withholds, delays or falsifies an outgoing consensus message if a misbehavior requires it. Returns `false` if
    /// none does, and the caller must broadcast the message normally.
    pub(super) fn send_misbehaving(&mut self, number: u32, gossip: &Gossip) -> bool {
        if self.misbehaves(Misbehaviour::Fork) && self.collude(gossip) {
            return true;
        }
        let kinds = match gossip {
            Gossip::Vote(_) => [
                Misbehaviour::WithholdVotes,
                Misbehaviour::DelayVotes,
                Misbehaviour::EquivocateVotes,
            ],
            Gossip::Proposal(_) => [
                Misbehaviour::WithholdProposals,
                Misbehaviour::DelayProposals,
                Misbehaviour::EquivocateProposals,
            ],
            Gossip::Polka(..) | Gossip::Round(..) => return false,
        };
        let spec = kinds.into_iter().find_map(|kind| self.misbehaviours.active(kind));
        let Some(Spec { kind, peers, .. }) = spec.cloned() else {
            return false;
        };
        let delay = self.misbehaviours.time(kind);
        let flood = |gossip: &Gossip| Message::Flood(Flood::Consensus(number, gossip.clone()));
        let equivocates = kind == kinds[2];
        let usual = if equivocates || peers.is_empty() {
            flood(gossip)
        } else {
            Message::Aside(gossip.clone())
        };
        let conflicting = equivocates.then(|| self.conflicting(gossip)).flatten();
        // A nil vote has no conflicting vote.
        if equivocates && conflicting.is_none() {
            return false;
        }
        for (index, (address, name)) in self.named_peers().into_iter().enumerate() {
            let targeted = if peers.is_empty() {
                !equivocates || index % 2 == 1
            } else {
                peers.contains(&name)
            };
            match (targeted, &conflicting, delay) {
                (false, ..) => self.send(&address, &usual),
                (true, Some(other), _) => self.send(&address, &flood(other)),
                (true, None, Some(delay)) => self.byzantine.delayed.push(DelayedMessage {
                    due: Instant::now() + delay,
                    release_height: None,
                    to: address,
                    message: usual.clone(),
                }),
                (true, None, None) => {}
            }
        }
        true
    }

    /// Returns the peers and their names, in a stable order.
    fn named_peers(&self) -> Vec<(Address, String)> {
        let peers = self.peers.iter();
        peers
            .map(|(address, peer)| (*address, peer.link.peer.name.clone()))
            .collect()
    }

    /// For the `fork` misbehavior: records a proposed block and the different block that the victims receive instead.
    pub(super) fn forge(&mut self, block: &Block) {
        if self.misbehaves(Misbehaviour::Fork) {
            self.byzantine
                .forged
                .insert(block.hash(), alternative_block(block).hash());
            self.broadcast_tip();
        }
    }

    /// Returns the height to announce to peers: the committed height, which the `fork` misbehavior overstates.
    pub(super) fn announced_tip(&self) -> Height {
        let height = self.ledger.height();
        if self.byzantine.forged.is_empty() {
            height
        } else {
            Height(height.0 + CLAIMED_LEAD)
        }
    }

    /// Sends a consensus message under the `fork` misbehavior, which deceives the peers named in its argument.
    ///
    /// The deceived peers receive a substitute block and votes for that block. The other peers receive the real votes
    /// after a delay. Returns `false`, and sends nothing, unless the message concerns a forking node's proposal.
    fn collude(&mut self, gossip: &Gossip) -> bool {
        let forged = &self.byzantine.forged;
        let (for_victims, delay) = match gossip {
            Gossip::Proposal(proposal) if forged.contains_key(&proposal.message.block.hash()) => {
                (self.conflicting(gossip).into_iter().collect(), false)
            }
            Gossip::Vote(Signed { message: vote, .. }) => {
                let NilOrVal::Val(Some(&hash)) = vote.value.map(|hash| forged.get(&hash)) else {
                    return false;
                };
                let cast = |kind| self.revote(vote, kind, NilOrVal::Val(hash));
                match vote.kind {
                    VoteType::Prevote => (vec![cast(VoteType::Prevote), cast(VoteType::Precommit)], true),
                    VoteType::Precommit => (Vec::new(), true),
                }
            }
            Gossip::Polka(hash, _) if forged.contains_key(hash) => (Vec::new(), true),
            _ => return false,
        };
        let peers = self.named_peers();
        let (victims, others): (Vec<_>, Vec<_>) = peers
            .into_iter()
            .partition(|(_, name)| self.misbehaviours.is_victim(name));
        for (address, _) in &victims {
            for gossip in &for_victims {
                self.send(address, &Message::Aside(gossip.clone()));
            }
        }
        for (to, _) in others {
            let message = Message::Aside(gossip.clone());
            if delay {
                self.byzantine.delayed.push(DelayedMessage {
                    due: Instant::now() + VICTIM_COMMIT_TIMEOUT,
                    release_height: Some(gossip.height()),
                    to,
                    message,
                });
            } else {
                self.send(&to, &message);
            }
        }
        self.send_delayed();
        true
    }

    /// Sends the delayed messages that are due.
    pub(super) fn send_delayed(&mut self) {
        if self.byzantine.next_delayed_at(&self.misbehaviours).is_none() {
            return;
        }
        let now = Instant::now();
        let victims = self
            .peers
            .values()
            .filter(|peer| self.misbehaviours.is_victim(&peer.link.peer.name));
        let tips: Vec<Height> = victims.map(|peer| peer.tip).collect();
        // A victim that is further behind can no longer follow.
        let served = |height: Height| !tips.iter().any(|tip| tip.0 + 1 == height.0);
        let due = |delayed: &mut DelayedMessage| delayed.due <= now || delayed.release_height.is_some_and(served);
        let due: Vec<DelayedMessage> = self.byzantine.delayed.extract_if(.., due).collect();
        for DelayedMessage { to, message, .. } in due {
            self.send(&to, &message);
        }
    }

    /// Processes a message that was sent to this node only.
    pub(super) fn on_private_message(&mut self, gossip: Gossip) {
        if !self.is_plausible(&gossip) || !self.is_near(&gossip) {
            return;
        }
        let list = self.private_messages.entry(gossip.height()).or_default();
        if list.len() < RECENT_LIMITS.1 {
            list.push(gossip.clone());
        }
        if !self.is_suspended() {
            self.feed_private_message(gossip);
        }
    }

    /// Queues a consensus message that a misbehaving peer sent directly to this node. Under the `fork` misbehavior, a
    /// proposal received this way comes from an accomplice, so this node also forges a substitute for its block.
    pub(super) fn feed_private_message(&mut self, gossip: Gossip) {
        if let Gossip::Proposal(proposal) = &gossip
            && proposal.message.height == self.current_height
        {
            self.forge(&proposal.message.block);
        }
        self.feed(gossip);
    }

    /// Whether the `fork` misbehavior ignores the request of peer `to` for the blocks from height `first` on.
    pub(super) fn denies_blocks(&self, to: &Address, first: Height) -> bool {
        let name = self.peers.get(to).map(|peer| peer.link.peer.name.as_str());
        let colludes = self.misbehaves(Misbehaviour::Fork);
        colludes && (first > self.ledger.height() || name.is_some_and(|name| self.misbehaviours.is_victim(name)))
    }

    /// Returns a conflicting message: a proposal of a different block, or a nil vote.
    fn conflicting(&self, gossip: &Gossip) -> Option<Gossip> {
        match gossip {
            Gossip::Vote(Signed { message: vote, .. }) => {
                vote.value.is_val().then(|| self.revote(vote, vote.kind, NilOrVal::Nil))
            }
            Gossip::Proposal(Signed { message, .. }) => {
                let block = alternative_block(&message.block);
                let proposal = Proposal { block, ..*message };
                Some(Gossip::Proposal(self.identity.sign(proposal).into()))
            }
            Gossip::Polka(..) | Gossip::Round(..) => None,
        }
    }

    /// Returns a signed vote with the given `kind` and `value`, for the same height and round as `vote`.
    fn revote(&self, vote: &Vote, kind: VoteType, value: NilOrVal<Hash>) -> Gossip {
        Gossip::Vote(self.identity.sign(Vote { kind, value, ..*vote }).into())
    }
}

/// Returns a valid copy of `block` with a different hash, by adding one millisecond to its time.
fn alternative_block(block: &Block) -> Block {
    let header = Header {
        time_ms: block.header().time_ms + 1,
        ..block.header().clone()
    };
    Block::new(header, block.txs().to_vec())
}
