//! Height transitions, block building and validation, and routing of consensus messages to the core.

use std::time::SystemTime;

use arc_malachitebft_core_consensus::{Input, ProposedValue};
use arc_malachitebft_core_types::{SignedProposal, Validity, ValueOrigin, VoteExtensionPolicy};
use tokio::time::Instant;
use trialnet_model::fault::misbehave::Misbehaviour;

use super::{Host, LINGER, RECENT_LIMITS, millis};
use crate::app::{MAX_BLOCK_BYTES, MAX_BLOCK_TXS};
use crate::codec::{Flood, Gossip, Message};
use crate::context::Ctx;
use crate::misbehave::falsify_if;
use crate::types::{Block, Hash, Header, Height, ValidatorSet};

impl Host {
    pub(super) fn misbehaves(&self, kind: Misbehaviour) -> bool {
        self.misbehaviours.is_active(kind)
    }

    /// Stops consensus and schedules the exit once the node has reached its halt height.
    pub(super) fn check_halt_height(&mut self) {
        let height = self.ledger.height();
        if self.exit_at.is_none() && self.config.halt_height.is_some_and(|last| height.0 >= last) {
            tracing::info!(%height, "halting at the configured halt_height");
            self.exit_at = Some(Instant::now() + LINGER);
        }
    }

    /// Returns whether consensus is suspended by a misbehavior or by the halt height.
    pub(super) fn is_suspended(&self) -> bool {
        self.exit_at.is_some()
            || self.byzantine.deadlocked
            || self.misbehaves(Misbehaviour::Freeze)
            || self.misbehaves(Misbehaviour::Lag)
    }

    /// Starts consensus on the height after the last committed block. Only the first call has an effect.
    pub(super) fn begin_first_height(&mut self) {
        if self.start_at.take().is_some() {
            self.begin_height(self.ledger.next_height());
        }
    }

    pub(super) fn begin_height(&mut self, height: Height) {
        let set = self.ledger.app().validators(height).clone();
        let own = set.get(&self.identity.address).cloned();
        let active = own.is_some();
        let set = match own {
            Some(own) if self.misbehaves(Misbehaviour::CommitAlone) => ValidatorSet::new(vec![own]),
            _ => set,
        };
        if active != self.is_validator {
            tracing::info!(%height, validator = active, "the node's role changed");
        }
        self.is_validator = active;
        self.current_height = height;
        self.blocks.clear();
        self.verifier.valid.clear();
        self.syncing = None;
        self.wants_block = None;
        self.byzantine.forged.clear();
        let pace = Some(self.config.block_time);
        let policy = VoteExtensionPolicy::Disabled;
        self.queue.clear();
        self.queue
            .push_back(Input::StartHeight(height, set, false, pace, policy));
        self.feed_recent(height);
        self.feed_sync();
        self.sync_if_behind();
        if self.sync.missed_messages && self.sync.blocks.is_empty() && self.best_tip() < height {
            // This node missed the messages of this height while it was behind.
            self.sync.missed_messages = false;
            if self.is_validator {
                self.send_all(&Message::WantRecent(height));
            }
        }
    }

    /// Restarts consensus on the current height unless it is decided. Needed when the `commit-alone` misbehavior starts
    /// or ends, because that changes the validator set.
    pub(super) fn restart_height(&mut self) {
        if self.start_at.is_none() && self.current_height > self.ledger.height() {
            self.begin_height(self.current_height);
        }
    }

    pub(super) fn make_block(&self, height: Height) -> Block {
        let txs = self.mempool.for_block();
        let now = self.misbehaviours.clock(millis(SystemTime::now()));
        let wrong = |kind, hash| falsify_if(self.misbehaves(kind), "wrong", hash);
        let header = Header {
            chain_id: self.identity.chain_id.clone(),
            height,
            time_ms: now.max(self.last_time() + 1),
            parent: self.ledger.last_hash(),
            app_hash: wrong(Misbehaviour::BadAppHash, self.app_hash()),
            data_hash: wrong(Misbehaviour::BadBlock, Block::data_hash(&txs)),
            validators_hash: self.ledger.app().validators(height).hash(),
            proposer: self.identity.address,
        };
        Block::new(header, txs)
    }

    /// Returns this node's application hash after the last committed block.
    pub(super) fn app_hash(&self) -> Hash {
        let diverges = self.misbehaves(Misbehaviour::Diverge);
        falsify_if(diverges, "diverged", self.ledger.app().hash())
    }

    /// Returns the last block's timestamp in Unix milliseconds, or the genesis time. The next block must have a later
    /// one.
    pub(super) fn last_time(&self) -> u64 {
        self.ledger
            .last()
            .map_or(millis(self.genesis.genesis_time), |block| block.header().time_ms)
    }

    /// Returns whether a block is a valid successor of the last committed block.
    pub(super) fn is_valid_successor(&self, block: &Block) -> bool {
        let (header, txs) = (block.header(), block.txs());
        let set = self.ledger.app().validators(self.ledger.next_height());
        header.chain_id == self.identity.chain_id
            && header.height == self.ledger.next_height()
            && header.time_ms > self.last_time()
            && header.parent == self.ledger.last_hash()
            && header.app_hash == self.app_hash()
            && header.data_hash == Block::data_hash(txs)
            && header.validators_hash == set.hash()
            && set.get(&header.proposer).is_some()
            && txs.len() <= MAX_BLOCK_TXS
            && txs.iter().map(|tx| tx.0.len()).sum::<usize>() <= MAX_BLOCK_BYTES
    }

    /// Broadcasts a consensus message of this node and stores it for peers that connect later. `again` marks a
    /// rebroadcast.
    pub(super) fn publish(&mut self, gossip: Gossip, again: bool) {
        let suppressed = match &gossip {
            Gossip::Proposal(proposal) => {
                proposal.message.proposer == self.identity.address && self.misbehaves(Misbehaviour::StallAsProposer)
            }
            Gossip::Vote(_) | Gossip::Polka(..) | Gossip::Round(..) => self.misbehaves(Misbehaviour::Silent),
        };
        if suppressed || self.fatal.is_some() {
            return;
        }
        self.repeats += u32::from(again);
        let number = if again { self.repeats } else { 0 };
        if self.send_misbehaving(number, &gossip) {
            return;
        }
        self.keep_recent(&gossip);
        self.flood(Flood::Consensus(number, gossip));
    }

    pub(super) fn keep_recent(&mut self, gossip: &Gossip) {
        let list = self.recent.entry(gossip.height()).or_default();
        if list.len() < RECENT_LIMITS.1 && !list.contains(gossip) {
            list.push(gossip.clone());
        }
    }

    pub(super) fn feed_recent(&mut self, height: Height) {
        for gossip in self.recent.get(&height).cloned().unwrap_or_default() {
            self.feed(gossip);
        }
        for gossip in self.private_messages.get(&height).cloned().unwrap_or_default() {
            self.feed_private_message(gossip);
        }
    }

    /// Queues a message of the current height for the consensus core, if this node participates in consensus.
    pub(super) fn feed(&mut self, gossip: Gossip) {
        let height = gossip.height();
        let ready = height == self.current_height && height > self.ledger.height();
        if !self.is_validator || !ready || self.misbehaves(Misbehaviour::CommitAlone) {
            return;
        }
        match gossip.into_input() {
            Input::Proposal(proposal) => self.feed_proposal(proposal),
            input => self.queue.push_back(input),
        }
    }

    /// Validates a proposed block and queues the proposal for the consensus core. Ignores a proposal that the round's
    /// proposer did not sign.
    pub(super) fn feed_proposal(&mut self, signed: SignedProposal<Ctx>) {
        let proposal = &signed.message;
        let set = self.ledger.app().validators(proposal.height);
        let proposer = set.proposer(proposal.height, proposal.round);
        if proposer.address != proposal.proposer || !self.verifier.verify(proposal, &signed.signature, &proposer.key) {
            let (height, from) = (proposal.height, proposal.proposer);
            tracing::warn!(%height, %from, "ignored a proposal with a wrong proposer or signature");
            return;
        }
        let valid = self.is_valid_successor(&proposal.block);
        if !valid {
            tracing::warn!(height = %proposal.height, hash = %proposal.block.hash(), "proposed block is invalid");
        }
        self.blocks.insert(proposal.block.hash(), proposal.block.clone());
        let value = ProposedValue {
            height: proposal.height,
            round: proposal.round,
            valid_round: proposal.pol_round,
            proposer: proposal.proposer,
            value: proposal.block.clone(),
            validity: Validity::from_bool(valid),
        };
        self.queue
            .push_back(Input::ProposedValue(value, ValueOrigin::Consensus));
        self.queue.push_back(Input::Proposal(signed));
    }
}
