//! The messages between nodes, and the records of the write-ahead log and the block file. All are JSON.
//!
//! The consensus core's signed messages and certificates do not implement serde, so they are mirrored here.

use core::{Round, RoundCertificateType, SignedMessage, SignedVote, Timeout, TimeoutKind, Validity, ValueOrigin};

use arc_malachitebft_core_consensus::{Input, ProposedValue};
use arc_malachitebft_core_types as core;
use arc_malachitebft_signing_ed25519::Signature;
use serde::{Deserialize, Serialize};

use crate::context::Ctx;
use crate::encoding::Base64;
use crate::types::{Address, Block, Hash, Height, Proposal, Tx, ValidatorSet, Vote, quorum_signers};

/// A message between nodes, after the handshake.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The sender's committed height. Sent on each new block and every second, so it also serves as a keepalive.
    Tip(Height),
    /// Requests the consensus messages that the receiver has from this height on.
    WantRecent(Height),
    /// A consensus message of an uncommitted height, sent to a peer that may have missed it.
    Recent(Gossip),
    /// Requests the blocks in this inclusive range of heights.
    WantBlocks(Height, Height),
    /// Blocks in order. An empty list means that the sender has none of the requested blocks.
    Blocks(Vec<StoredBlock>),
    /// A broadcast. Each node forwards it to its own peers once, so that it reaches all nodes.
    Flood(Flood),
    /// A consensus message that the receiver must not forward. Only misbehaving nodes send it.
    Aside(Gossip),
}

/// A message for all nodes, which each node forwards to its peers once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Flood {
    /// A rebroadcast counter and a consensus message. Each rebroadcast has a new counter value, so that peers do not
    /// drop it as a duplicate.
    Consensus(u32, Gossip),
    /// A pending transaction for the receivers' mempools.
    Tx(Tx),
}

/// A consensus message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Gossip {
    Vote(Signed<Vote>),
    /// A proposal, with the whole block.
    Proposal(Signed<Proposal>),
    /// A quorum of prevotes for the block with this hash.
    Polka(Hash, Certificate),
    /// Votes that prove that other validators have moved on to a later round, so that the receiver can follow them.
    Round(RoundCertificateType, Certificate),
}

impl Gossip {
    pub(crate) fn height(&self) -> Height {
        match self {
            Self::Vote(vote) => vote.message.height,
            Self::Proposal(proposal) => proposal.message.height,
            Self::Polka(_, certificate) | Self::Round(_, certificate) => certificate.height,
        }
    }

    /// Returns whether all signers of the message are in `set`. Does not verify the signatures.
    pub(crate) fn is_from(&self, set: &ValidatorSet) -> bool {
        let is_known = |vote: &Signed<Vote>| set.get(&vote.message.voter).is_some();
        match self {
            Self::Vote(vote) => is_known(vote),
            Self::Proposal(proposal) => set.get(&proposal.message.proposer).is_some(),
            Self::Polka(_, certificate) | Self::Round(_, certificate) => certificate.votes.iter().all(is_known),
        }
    }

    /// Converts the message into an input for the consensus state machine.
    pub(crate) fn into_input(self) -> Input<Ctx> {
        let signed = |votes: Vec<Signed<Vote>>| votes.into_iter().map(Signed::into_core).collect();
        match self {
            Self::Vote(vote) => Input::Vote(vote.into_core()),
            Self::Proposal(proposal) => Input::Proposal(proposal.into_core()),
            Self::Polka(hash, Certificate { height, round, votes }) => {
                Input::PolkaCertificate(core::PolkaCertificate::new(height, round, hash, signed(votes)))
            }
            Self::Round(kind, Certificate { height, round, votes }) => Input::RoundCertificate(
                core::RoundCertificate::new_from_votes(height, round, kind, signed(votes)),
            ),
        }
    }
}

impl From<&core::PolkaCertificate<Ctx>> for Gossip {
    fn from(polka: &core::PolkaCertificate<Ctx>) -> Self {
        let votes = Certificate::new(polka.height, polka.round, polka.votes(&Ctx));
        Self::Polka(polka.value_id, votes)
    }
}

impl From<&core::RoundCertificate<Ctx>> for Gossip {
    fn from(round: &core::RoundCertificate<Ctx>) -> Self {
        let votes = Certificate::new(round.height, round.round, round.votes(&Ctx));
        Self::Round(round.cert_type.clone(), votes)
    }
}

/// A message with its sender's signature.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Signed<T> {
    pub(crate) message: T,
    pub(crate) signature: Base64<[u8; 64]>,
}

impl<T> Signed<T> {
    pub(crate) fn into_core(self) -> SignedMessage<Ctx, T> {
        SignedMessage::new(self.message, Signature::from_bytes(self.signature.0))
    }
}

impl<T> From<SignedMessage<Ctx, T>> for Signed<T> {
    fn from(SignedMessage { message, signature }: SignedMessage<Ctx, T>) -> Self {
        let signature = Base64(signature.to_bytes());
        Self { message, signature }
    }
}

/// A set of votes for one height and round, which proves that enough validators have voted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Certificate {
    height: Height,
    round: Round,
    votes: Vec<Signed<Vote>>,
}

impl Certificate {
    fn new(height: Height, round: Round, votes: impl Iterator<Item = SignedVote<Ctx>>) -> Self {
        let votes = votes.map(Signed::from).collect();
        Self { height, round, votes }
    }
}

/// A committed block, as stored on one line of the block file and as sent by sync.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredBlock {
    pub(crate) block: Block,
    /// The round in which the block was decided.
    pub(crate) round: Round,
    /// The validators whose precommits prove the commit, and their signatures.
    pub(crate) signers: Vec<(Address, Base64<[u8; 64]>)>,
}

impl StoredBlock {
    /// Creates the record for a block, with only as many signatures as a quorum of `set` needs.
    pub(crate) fn new(block: Block, certificate: &core::CommitCertificate<Ctx>, set: &ValidatorSet) -> Self {
        let signatures = certificate.commit_signatures.iter();
        let signers = signatures.map(|s| (s.address, Base64(s.signature.to_bytes())));
        Self {
            block,
            round: certificate.round,
            signers: quorum_signers(set, signers.collect(), |signer| signer.0),
        }
    }

    /// Returns the certificate that the core expects from sync, with only as many signatures as a quorum needs.
    pub(crate) fn certificate(&self, set: &ValidatorSet) -> core::ExtendedCommitCertificate<Ctx> {
        let signers = quorum_signers(set, self.signers.clone(), |signer| signer.0).into_iter();
        let signatures = signers.map(|(address, signature)| {
            core::ExtendedCommitSignature::new(address, Signature::from_bytes(signature.0), None)
        });
        core::ExtendedCommitCertificate {
            height: self.block.header().height,
            round: self.round,
            value_id: self.block.hash(),
            commit_signatures: signatures.collect(),
        }
    }
}

/// One line of the write-ahead log: an input that is replayed to the consensus core, in order, after a crash.
#[derive(Serialize, Deserialize)]
pub(crate) struct WalRecord {
    /// The height that was being decided. This field comes first, so that other heights can be skipped without parsing.
    height: Height,
    entry: WalEntry,
}

#[derive(Serialize, Deserialize)]
enum WalEntry {
    /// A consensus message that this node sent or received.
    Message(Gossip),
    Timeout(Timeout),
    /// A block that this node built or checked, with the result of the check.
    Value {
        round: Round,
        /// The earlier round in which this block got a quorum of prevotes; nil if there is none.
        valid_round: Round,
        proposer: Address,
        valid: bool,
        /// Whether the block was fetched from a peer by block sync, as opposed to proposed in consensus.
        synced: bool,
        block: Block,
    },
}

impl WalRecord {
    /// Creates the write-ahead log record for a consensus input; `None` for the kinds of input that are not logged.
    pub(crate) fn from_input(height: Height, input: Input<Ctx>) -> Option<Self> {
        let entry = match input {
            Input::Vote(vote) => WalEntry::Message(Gossip::Vote(vote.into())),
            Input::Proposal(proposal) => WalEntry::Message(Gossip::Proposal(proposal.into())),
            Input::PolkaCertificate(polka) => WalEntry::Message((&polka).into()),
            Input::ProposedValue(value, origin) => WalEntry::Value {
                round: value.round,
                valid_round: value.valid_round,
                proposer: value.proposer,
                valid: value.validity.is_valid(),
                synced: origin.is_sync(),
                block: value.value,
            },
            Input::TimeoutElapsed(timeout) => match timeout.kind {
                TimeoutKind::Propose | TimeoutKind::Prevote | TimeoutKind::Precommit => WalEntry::Timeout(timeout),
                TimeoutKind::Rebroadcast | TimeoutKind::FinalizeHeight(_) => return None,
            },
            Input::StartHeight(..) | Input::RoundCertificate(_) | Input::Propose(_) | Input::SyncValueResponse(_) => {
                return None;
            }
        };
        Some(Self { height, entry })
    }

    /// Converts the record back to the consensus input that is replayed after a restart.
    pub(crate) fn into_input(self) -> Input<Ctx> {
        match self.entry {
            WalEntry::Message(gossip) => gossip.into_input(),
            WalEntry::Timeout(timeout) => Input::TimeoutElapsed(timeout),
            WalEntry::Value {
                round,
                valid_round,
                proposer,
                valid,
                synced,
                block,
            } => {
                let value = ProposedValue {
                    height: self.height,
                    round,
                    valid_round,
                    proposer,
                    value: block,
                    validity: Validity::from_bool(valid),
                };
                let origin = if synced {
                    ValueOrigin::Sync
                } else {
                    ValueOrigin::Consensus
                };
                Input::ProposedValue(value, origin)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::core::{NilOrVal, SignedProposal, VoteType};
    use super::*;
    use crate::encoding::Hex;
    use crate::types::Header;

    fn block() -> Block {
        let txs = vec![Base64(b"a=1".to_vec()), Base64(vec![0, 255])];
        let header = Header {
            chain_id: "c".into(),
            height: Height(7),
            time_ms: 5,
            parent: Hex([1; 32]),
            app_hash: Hex([2; 32]),
            data_hash: Block::data_hash(&txs),
            validators_hash: Hex([3; 32]),
            proposer: Hex([4; 20]),
        };
        Block::new(header, txs)
    }

    fn vote(kind: VoteType, value: NilOrVal<Hash>) -> SignedVote<Ctx> {
        let vote = Vote {
            kind,
            height: Height(7),
            round: Round::new(2),
            value,
            voter: Hex([4; 20]),
        };
        SignedVote::new(vote, Signature::from_bytes([7; 64]))
    }

    fn inputs() -> Vec<Input<Ctx>> {
        let block = block();
        let proposal = Proposal {
            height: Height(7),
            round: Round::new(2),
            pol_round: Round::Nil,
            block: block.clone(),
            proposer: Hex([4; 20]),
        };
        let value = ProposedValue {
            height: Height(7),
            round: Round::new(2),
            valid_round: Round::new(1),
            proposer: Hex([4; 20]),
            value: block.clone(),
            validity: Validity::Invalid,
        };
        let polka = core::PolkaCertificate {
            height: Height(7),
            round: Round::new(2),
            value_id: block.hash(),
            polka_signatures: vec![core::PolkaSignature::new(Hex([4; 20]), Signature::from_bytes([9; 64]))],
        };
        vec![
            Input::Vote(vote(VoteType::Prevote, NilOrVal::Nil)),
            Input::Vote(vote(VoteType::Precommit, NilOrVal::Val(block.hash()))),
            Input::Proposal(SignedProposal::new(proposal, Signature::from_bytes([8; 64]))),
            Input::ProposedValue(value, ValueOrigin::Sync),
            Input::TimeoutElapsed(Timeout::precommit(Round::new(2))),
            Input::PolkaCertificate(polka),
        ]
    }

    #[test]
    fn wal_inputs_round_trip() {
        for input in inputs() {
            let record = WalRecord::from_input(Height(7), input.clone()).expect("is logged");
            let line = serde_json::to_string(&record).unwrap();
            assert!(line.starts_with("{\"height\":7,"), "{line}");
            let decoded: WalRecord = serde_json::from_str(&line).unwrap();
            assert_eq!(decoded.into_input(), input);
        }
    }

    #[test]
    fn block_hash_survives_round_trip_and_detects_changes() {
        let block = block();
        let text = serde_json::to_string(&block).unwrap();
        assert_eq!(serde_json::from_str::<Block>(&text).unwrap(), block);
        let other: Block = serde_json::from_str(&text.replace("\"time_ms\":5", "\"time_ms\":6")).unwrap();
        assert_ne!(other.hash(), block.hash());
    }

    #[test]
    fn round_certificates_round_trip() {
        let votes = vec![
            vote(VoteType::Prevote, NilOrVal::Nil),
            vote(VoteType::Precommit, NilOrVal::Val(block().hash())),
        ];
        let certificate =
            core::RoundCertificate::new_from_votes(Height(7), Round::new(2), core::RoundCertificateType::Skip, votes);
        let message = Message::Flood(Flood::Consensus(3, (&certificate).into()));
        let text = serde_json::to_vec(&message).unwrap();
        let decoded: Message = serde_json::from_slice(&text).unwrap();
        let Message::Flood(Flood::Consensus(3, gossip)) = decoded else {
            panic!("decoded a different message");
        };
        assert_eq!(gossip.into_input(), Input::RoundCertificate(certificate));
    }

    #[test]
    fn malformed_messages_are_errors() {
        for text in ["", "{}", "[1]", "{\"Tip\":-1}", "{\"Flood\":{\"Tx\":\"***\"}}"] {
            assert!(serde_json::from_str::<Message>(text).is_err(), "{text}");
        }
    }
}
