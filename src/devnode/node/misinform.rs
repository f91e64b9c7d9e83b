//! What a node that was told to misbehave says to the others in place of what it should.
//!
//! Each peer may be told something else. What one of them must not hear of is told to the others *aside*
//! ([`Message::Aside`]): they take it in and pass it on to nobody.

use std::time::Duration;

use arc_malachitebft_core_types::{SignedProposal, SignedVote};
use tokio::time::Instant;
use trialnet_model::misbehave::{Misbehaviour, Spec};

use super::{Host, RECENT};
use crate::codec::{Flood, Gossip, Message, ProposalRecord, Sig, VoteKind, VoteRecord};
use crate::types::{Address, Block, Ctx, Header, Height, proposal_sign_bytes, vote_sign_bytes};

/// The others wait at most so long until the victims of a fork have committed their block.
const SERVED: Duration = Duration::from_secs(1);
/// A conspirator claims to be so far ahead: who falls behind then asks it for blocks, in vain, rather than somebody who has the other block.
const BOAST: u64 = 3;

/// A message that goes out later.
pub(super) struct Late {
    due: Instant,
    /// Sooner if the victims of a fork have committed this height.
    served: Option<Height>,
    to: Address,
    message: Message,
}

impl Host {
    /// Sends a message of our own in the way that this node was told to; `false` where it behaves in that.
    pub(super) fn misinform(&mut self, number: u32, gossip: &Gossip) -> bool {
        if self.misbehaves(Misbehaviour::Fork) && self.conspire(gossip) {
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
        let order = kinds
            .into_iter()
            .find_map(|kind| self.misbehaviours.active(kind, height));
        let Some(Spec { what, peers, .. }) = order.cloned() else {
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
        // A vote for nothing has no opposite.
        let Some(other) = (if equivocates {
            self.contrary(gossip)
        } else {
            Some(gossip.clone())
        }) else {
            return false;
        };
        for (place, (address, name)) in self.everybody().into_iter().enumerate() {
            let meant = if peers.is_empty() {
                !equivocates || place % 2 == 1
            } else {
                peers.contains(&name)
            };
            match (meant, delay) {
                (false, _) => self.send(&address, &usual),
                (true, _) if equivocates => self.send(&address, &flood(&other)),
                (true, Some(delay)) => self.later.push(Late {
                    due: Instant::now() + delay,
                    served: None,
                    to: address,
                    message: usual.clone(),
                }),
                (true, None) => {}
            }
        }
        true
    }

    /// The peers and their names, always in the same order.
    fn everybody(&self) -> Vec<(Address, String)> {
        let peers = self.peers.iter();
        peers
            .map(|(address, peer)| (*address, peer.link.peer.name.clone()))
            .collect()
    }

    fn is_victim(&self, name: &str) -> bool {
        let order = self.misbehaviours.active(Misbehaviour::Fork, self.ledger.height().0);
        order.is_some_and(|order| order.peers.iter().any(|victim| victim == name))
    }

    /// A conspirator proposes this block: its victims will hear of another.
    pub(super) fn forge(&mut self, block: &Block) {
        if self.misbehaves(Misbehaviour::Fork) {
            self.forged.insert(block.hash(), another(block).hash());
            self.tell_tip();
        }
    }

    /// The height that this node tells the others.
    pub(super) fn told_tip(&self) -> Height {
        let height = self.ledger.height();
        if self.forged.is_empty() {
            height
        } else {
            Height(height.0 + BOAST)
        }
    }

    /// Of the block that a conspirator has proposed, the victims are told first, and of another. They hear precommits with the prevotes, so that they
    /// need nobody else; the others' votes are answered once the victims have committed. `false` where no conspirator has proposed.
    fn conspire(&mut self, gossip: &Gossip) -> bool {
        let (for_victims, held) = match gossip {
            Gossip::Proposal(proposal) if self.forged.contains_key(&Block::from(proposal.block.clone()).hash()) => {
                (self.contrary(gossip).into_iter().collect(), false)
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
        let everybody = self.everybody();
        let (victims, others): (Vec<_>, Vec<_>) = everybody.into_iter().partition(|(_, name)| self.is_victim(name));
        for (address, _) in &victims {
            for gossip in &for_victims {
                self.send(address, &Message::Aside(gossip.clone()));
            }
        }
        for (to, _) in others {
            let message = Message::Aside(gossip.clone());
            if held {
                self.later.push(Late {
                    due: Instant::now() + SERVED,
                    served: Some(gossip.height()),
                    to,
                    message,
                });
            } else {
                self.send(&to, &message);
            }
        }
        self.send_late();
        true
    }

    /// When something has to go out that was held back.
    pub(super) fn next_late(&self) -> Option<Instant> {
        let next = self.later.iter().map(|late| late.due).min();
        next.filter(|_| !self.misbehaves(Misbehaviour::Freeze))
    }

    /// Sends what was held back and is due.
    pub(super) fn send_late(&mut self) {
        if self.next_late().is_none() {
            return;
        }
        let now = Instant::now();
        let victims = self.peers.values().filter(|peer| self.is_victim(&peer.link.peer.name));
        let tips: Vec<Height> = victims.map(|peer| peer.tip).collect();
        // Who is further behind cannot follow any more.
        let served = |height: Height| !tips.iter().any(|tip| tip.0 + 1 == height.0);
        let due = |late: &mut Late| late.due <= now || late.served.is_some_and(served);
        let due: Vec<Late> = self.later.extract_if(.., due).collect();
        for Late { to, message, .. } in due {
            self.send(&to, &message);
        }
    }

    /// Takes in what was said to this node alone.
    pub(super) fn on_aside(&mut self, gossip: Gossip) {
        let (height, committed) = (gossip.height(), self.ledger.height());
        let near = height > committed && height.0 <= committed.0 + RECENT.0;
        if !near || (height.0 <= committed.0 + 2 && !self.is_of_validator(&gossip)) {
            return;
        }
        let list = self.aside.entry(height).or_default();
        if list.len() < RECENT.1 {
            list.push(gossip.clone());
        }
        if !self.held() {
            self.feed_aside(gossip);
        }
    }

    /// Whoever conspires knows by this way that the proposer does so too.
    pub(super) fn feed_aside(&mut self, gossip: Gossip) {
        if let Gossip::Proposal(proposal) = &gossip
            && proposal.height == self.working
        {
            self.forge(&Block::from(proposal.block.clone()));
        }
        self.feed(gossip);
    }

    /// Whether somebody who asks for blocks from this height on is left without an answer.
    pub(super) fn denies_blocks(&self, to: &Address, first: Height) -> bool {
        let name = self.peers.get(to).map(|peer| peer.link.peer.name.as_str());
        let conspires = self.misbehaves(Misbehaviour::Fork);
        conspires && (first > self.ledger.height() || name.is_some_and(|name| self.is_victim(name)))
    }

    /// The same message for another block, or for none.
    fn contrary(&self, gossip: &Gossip) -> Option<Gossip> {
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
                proposal.block = another(&proposal.block);
                let bytes = proposal_sign_bytes(&self.identity.chain_id, &proposal);
                let signed = SignedProposal::<Ctx>::new(proposal, self.identity.key.sign(&bytes.0));
                Some(Gossip::Proposal(Box::new(ProposalRecord::from(&signed))))
            }
            Gossip::Polka(_) | Gossip::Round(_) => None,
        }
    }

    /// A vote with the signature that belongs to it.
    fn signed(&self, record: VoteRecord) -> VoteRecord {
        let vote = SignedVote::<Ctx>::from(record.clone()).message;
        let bytes = vote_sign_bytes(&self.identity.chain_id, &vote);
        let signature = Sig(self.identity.key.sign(&bytes.0));
        VoteRecord { signature, ..record }
    }
}

/// A block that is as good as this one: a millisecond later.
fn another(block: &Block) -> Block {
    let header = Header {
        time_ms: block.header().time_ms + 1,
        ..block.header().clone()
    };
    Block::new(header, block.txs().to_vec())
}
