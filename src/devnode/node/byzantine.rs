//! The messages that a misbehaving node sends instead of the correct ones.
//!
//! Each peer may receive something different. A message that one peer must not see is sent to the others as
//! [`Message::Aside`], which they process but do not forward.

use std::time::Duration;

use arc_malachitebft_core_types::{SignedProposal, SignedVote};
use tokio::time::Instant;
use trialnet_model::misbehave::{Misbehaviour, Spec};

use super::{Host, RECENT_LIMITS};
use crate::codec::{Flood, Gossip, Message, ProposalRecord, Sig, VoteKind, VoteRecord};
use crate::types::{Address, Block, Ctx, Header, Height, proposal_sign_bytes, vote_sign_bytes};

/// How long messages to the other peers are delayed, at most, while the victims of a fork commit their block.
const VICTIM_COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of blocks that a colluding node claims to be ahead. A lagging peer then requests blocks from it, in vain,
/// instead of from a node that has the other block.
const CLAIMED_LEAD: u64 = 3;

/// A delayed message.
pub(super) struct DelayedMessage {
    due: Instant,
    /// Releases the message early once the victims of a fork have committed this height.
    release_height: Option<Height>,
    to: Address,
    message: Message,
}

impl Host {
    /// Sends one of this node's own messages as the active misbehavior requires. Returns `false` if no misbehavior
    /// applies.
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
            Gossip::Polka(_) | Gossip::Round(_) => return false,
        };
        let height = self.ledger.height().0;
        let spec = kinds
            .into_iter()
            .find_map(|kind| self.misbehaviours.active(kind, height));
        let Some(Spec { kind: what, peers, .. }) = spec.cloned() else {
            return false;
        };
        let delay = self.misbehaviours.time(what, height);
        let flood = |gossip: &Gossip| Message::Flood(Flood::Consensus(number, gossip.clone()));
        let equivocates = what == kinds[2];
        let usual = if equivocates || peers.is_empty() {
            flood(gossip)
        } else {
            Message::Aside(gossip.clone())
        };
        // A nil vote has no conflicting vote.
        let Some(other) = (if equivocates {
            self.conflicting(gossip)
        } else {
            Some(gossip.clone())
        }) else {
            return false;
        };
        for (index, (address, name)) in self.named_peers().into_iter().enumerate() {
            let targeted = if peers.is_empty() {
                !equivocates || index % 2 == 1
            } else {
                peers.contains(&name)
            };
            match (targeted, delay) {
                (false, _) => self.send(&address, &usual),
                (true, _) if equivocates => self.send(&address, &flood(&other)),
                (true, Some(delay)) => self.delayed.push(DelayedMessage {
                    due: Instant::now() + delay,
                    release_height: None,
                    to: address,
                    message: usual.clone(),
                }),
                (true, None) => {}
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

    fn is_victim(&self, name: &str) -> bool {
        let spec = self.misbehaviours.active(Misbehaviour::Fork, self.ledger.height().0);
        spec.is_some_and(|spec| spec.peers.iter().any(|victim| victim == name))
    }

    /// Records a block that a colluding node proposed, together with the block that the victims receive instead.
    pub(super) fn forge(&mut self, block: &Block) {
        if self.misbehaves(Misbehaviour::Fork) {
            self.forged.insert(block.hash(), alternative_block(block).hash());
            self.broadcast_tip();
        }
    }

    /// Returns the height that this node announces to its peers.
    pub(super) fn announced_tip(&self) -> Height {
        let height = self.ledger.height();
        if self.forged.is_empty() {
            height
        } else {
            Height(height.0 + CLAIMED_LEAD)
        }
    }

    /// Sends a message for the `fork` misbehavior. The victims first receive a different block, and then precommits
    /// together with the prevotes, so that they need no other votes. Votes to the other peers are delayed until the
    /// victims have committed. Returns `false` if no colluding node proposed the block.
    fn collude(&mut self, gossip: &Gossip) -> bool {
        let (for_victims, delay) = match gossip {
            Gossip::Proposal(proposal) if self.forged.contains_key(&Block::from(proposal.block.clone()).hash()) => {
                (self.conflicting(gossip).into_iter().collect(), false)
            }
            Gossip::Vote(vote) => {
                let Some(forged) = vote.value.and_then(|value| self.forged.get(&value)).copied() else {
                    return false;
                };
                let cast = |kind| {
                    let value = Some(forged);
                    Gossip::Vote(self.signed(VoteRecord {
                        kind,
                        value,
                        ..vote.clone()
                    }))
                };
                let votes = match vote.kind {
                    VoteKind::Prevote => vec![cast(VoteKind::Prevote), cast(VoteKind::Precommit)],
                    VoteKind::Precommit => Vec::new(),
                };
                (votes, true)
            }
            Gossip::Polka(polka) if self.forged.contains_key(&polka.value) => (Vec::new(), true),
            _ => return false,
        };
        let peers = self.named_peers();
        let (victims, others): (Vec<_>, Vec<_>) = peers.into_iter().partition(|(_, name)| self.is_victim(name));
        for (address, _) in &victims {
            for gossip in &for_victims {
                self.send(address, &Message::Aside(gossip.clone()));
            }
        }
        for (to, _) in others {
            let message = Message::Aside(gossip.clone());
            if delay {
                self.delayed.push(DelayedMessage {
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

    /// Returns the time at which the next delayed message is due.
    pub(super) fn next_delayed_at(&self) -> Option<Instant> {
        let next = self.delayed.iter().map(|delayed| delayed.due).min();
        next.filter(|_| !self.misbehaves(Misbehaviour::Freeze))
    }

    /// Sends the delayed messages that are due.
    pub(super) fn send_delayed(&mut self) {
        if self.next_delayed_at().is_none() {
            return;
        }
        let now = Instant::now();
        let victims = self.peers.values().filter(|peer| self.is_victim(&peer.link.peer.name));
        let tips: Vec<Height> = victims.map(|peer| peer.tip).collect();
        // A victim that is further behind can no longer follow.
        let served = |height: Height| !tips.iter().any(|tip| tip.0 + 1 == height.0);
        let due = |delayed: &mut DelayedMessage| delayed.due <= now || delayed.release_height.is_some_and(served);
        let due: Vec<DelayedMessage> = self.delayed.extract_if(.., due).collect();
        for DelayedMessage { to, message, .. } in due {
            self.send(&to, &message);
        }
    }

    /// Processes a message that was sent to this node only.
    pub(super) fn on_private_message(&mut self, gossip: Gossip) {
        let (height, committed) = (gossip.height(), self.ledger.height());
        let near = height > committed && height.0 <= committed.0 + RECENT_LIMITS.0;
        if !near || (height.0 <= committed.0 + 2 && !self.is_from_validator(&gossip)) {
            return;
        }
        let list = self.private_messages.entry(height).or_default();
        if list.len() < RECENT_LIMITS.1 {
            list.push(gossip.clone());
        }
        if !self.is_suspended() {
            self.feed_private_message(gossip);
        }
    }

    /// Queues a message that was sent to this node only. Such a proposal shows a colluding node that the proposer also
    /// colludes.
    pub(super) fn feed_private_message(&mut self, gossip: Gossip) {
        if let Gossip::Proposal(proposal) = &gossip
            && proposal.height == self.current_height
        {
            self.forge(&Block::from(proposal.block.clone()));
        }
        self.feed(gossip);
    }

    /// Returns whether to ignore a peer's request for blocks from this height on.
    pub(super) fn denies_blocks(&self, to: &Address, first: Height) -> bool {
        let name = self.peers.get(to).map(|peer| peer.link.peer.name.as_str());
        let colludes = self.misbehaves(Misbehaviour::Fork);
        colludes && (first > self.ledger.height() || name.is_some_and(|name| self.is_victim(name)))
    }

    /// Returns a conflicting message: a proposal of a different block, or a nil vote.
    fn conflicting(&self, gossip: &Gossip) -> Option<Gossip> {
        match gossip {
            Gossip::Vote(vote) => {
                vote.value?;
                Some(Gossip::Vote(self.signed(VoteRecord {
                    value: None,
                    ..vote.clone()
                })))
            }
            Gossip::Proposal(record) => {
                let mut proposal = SignedProposal::<Ctx>::from(ProposalRecord::clone(record)).message;
                proposal.block = alternative_block(&proposal.block);
                let bytes = proposal_sign_bytes(&self.identity.chain_id, &proposal);
                let signed = SignedProposal::<Ctx>::new(proposal, self.identity.key.sign(&bytes.0));
                Some(Gossip::Proposal(Box::new(ProposalRecord::from(&signed))))
            }
            Gossip::Polka(_) | Gossip::Round(_) => None,
        }
    }

    /// Signs a vote.
    fn signed(&self, record: VoteRecord) -> VoteRecord {
        let vote = SignedVote::<Ctx>::from(record.clone()).message;
        let bytes = vote_sign_bytes(&self.identity.chain_id, &vote);
        let signature = Sig(self.identity.key.sign(&bytes.0));
        VoteRecord { signature, ..record }
    }
}

/// Returns an equally valid block with a time one millisecond later.
fn alternative_block(block: &Block) -> Block {
    let header = Header {
        time_ms: block.header().time_ms + 1,
        ..block.header().clone()
    };
    Block::new(header, block.txs().to_vec())
}
