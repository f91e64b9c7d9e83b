//! Serialization for the wire, the write-ahead log and the block file.
//!
//! All formats are JSON built from the records below, which mirror the consensus core's types because those do not
//! implement serde. Keys, signatures and transactions are base64; hashes and addresses are upper-case hex.

use core::{NilOrVal, Round, SignedProposal, SignedVote, TimeoutKind, VoteType};

use arc_malachitebft_core_consensus::{Input, ProposedValue};
use arc_malachitebft_core_types as core;
use arc_malachitebft_signing_ed25519::Signature;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use super::types::{Address, Block, Ctx, Hash, Header, Height, Proposal, Vote};

/// Bytes that are written as base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        let bytes = BASE64.decode(&*text).map_err(serde::de::Error::custom)?;
        Ok(Self(bytes))
    }
}

/// A signature, written as base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sig(pub Signature);

impl Serialize for Sig {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64.encode(self.0.to_bytes()))
    }
}

impl<'de> Deserialize<'de> for Sig {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Base64::deserialize(deserializer)?;
        let bytes: [u8; 64] = bytes
            .0
            .try_into()
            .map_err(|_| serde::de::Error::custom("a signature must have 64 bytes"))?;
        Ok(Self(Signature::from_bytes(bytes)))
    }
}

/// A message between nodes, after the handshake.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// The sender's committed height. Sent on each new block and every second, so it also serves as a keepalive.
    Tip(Height),
    /// Requests the consensus messages that the receiver has from this height on.
    WantRecent(Height),
    /// One recent consensus message.
    Recent(Gossip),
    /// Requests the blocks in this inclusive range of heights.
    WantBlocks(Height, Height),
    /// Blocks in order. An empty list means that the sender has none of the requested blocks.
    Blocks(Vec<StoredBlock>),
    /// A broadcast, which each node forwards the first time it receives it.
    Flood(Flood),
    /// A consensus message that the receiver must not forward. Only misbehaving nodes send it.
    Aside(Gossip),
}

/// A broadcast to all nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Flood {
    /// A consensus message. Each rebroadcast has a new number, so that nodes forward it again.
    Consensus(u32, Gossip),
    /// A transaction.
    Tx(Base64),
}

/// A consensus message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Gossip {
    /// A vote.
    Vote(VoteRecord),
    /// A proposal, with the whole block.
    Proposal(Box<ProposalRecord>),
    /// A quorum of prevotes.
    Polka(PolkaRecord),
    /// The votes that justify entering a round.
    Round(RoundRecord),
}

impl Gossip {
    /// Returns the height of the message.
    pub fn height(&self) -> Height {
        match self {
            Self::Vote(vote) => vote.height,
            Self::Proposal(proposal) => proposal.height,
            Self::Polka(polka) => polka.height,
            Self::Round(round) => round.height,
        }
    }
}

/// Decodes a round. Nil is -1, as in the core.
fn round_from(round: i64) -> Round {
    u32::try_from(round).map_or(Round::Nil, Round::new)
}

fn value_from(value: Option<Hash>) -> NilOrVal<Hash> {
    value.map_or(NilOrVal::Nil, NilOrVal::Val)
}

fn value_to(value: &NilOrVal<Hash>) -> Option<Hash> {
    match value {
        NilOrVal::Nil => None,
        NilOrVal::Val(hash) => Some(*hash),
    }
}

/// Prevote or precommit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VoteKind {
    /// The first vote of a round.
    Prevote,
    /// The second vote of a round.
    Precommit,
}

impl From<VoteType> for VoteKind {
    fn from(kind: VoteType) -> Self {
        match kind {
            VoteType::Prevote => Self::Prevote,
            VoteType::Precommit => Self::Precommit,
        }
    }
}

impl From<VoteKind> for VoteType {
    fn from(kind: VoteKind) -> Self {
        match kind {
            VoteKind::Prevote => Self::Prevote,
            VoteKind::Precommit => Self::Precommit,
        }
    }
}

/// A signed vote.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VoteRecord {
    /// Prevote or precommit.
    pub kind: VoteKind,
    /// The height of the vote.
    pub height: Height,
    /// The round of the vote.
    pub round: i64,
    /// The block hash, or `None` for nil.
    pub value: Option<Hash>,
    /// The voter's address.
    pub voter: Address,
    /// The signature over [`vote_sign_bytes`](super::types::vote_sign_bytes).
    pub signature: Sig,
}

impl From<&SignedVote<Ctx>> for VoteRecord {
    fn from(vote: &SignedVote<Ctx>) -> Self {
        Self {
            kind: vote.message.kind.into(),
            height: vote.message.height,
            round: vote.message.round.as_i64(),
            value: value_to(&vote.message.value),
            voter: vote.message.voter,
            signature: Sig(vote.signature),
        }
    }
}

impl From<VoteRecord> for SignedVote<Ctx> {
    fn from(record: VoteRecord) -> Self {
        let vote = Vote {
            kind: record.kind.into(),
            height: record.height,
            round: round_from(record.round),
            value: value_from(record.value),
            voter: record.voter,
        };
        Self::new(vote, record.signature.0)
    }
}

/// A serialized block.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlockRecord {
    /// The transactions. This field comes first, so that empty blocks can be recognized without parsing.
    pub txs: Vec<Base64>,
    /// The header, from which the block hash is computed.
    pub header: Header,
}

impl From<&Block> for BlockRecord {
    fn from(block: &Block) -> Self {
        Self {
            txs: block.txs().iter().cloned().map(Base64).collect(),
            header: block.header().clone(),
        }
    }
}

impl From<BlockRecord> for Block {
    fn from(record: BlockRecord) -> Self {
        Self::new(record.header, record.txs.into_iter().map(|tx| tx.0).collect())
    }
}

/// A signed proposal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProposalRecord {
    /// The height of the proposal.
    pub height: Height,
    /// The round of the proposal.
    pub round: i64,
    /// The round of an earlier quorum of prevotes, or -1.
    pub pol_round: i64,
    /// The proposer's address.
    pub proposer: Address,
    /// The signature over [`proposal_sign_bytes`](super::types::proposal_sign_bytes).
    pub signature: Sig,
    /// The block.
    pub block: BlockRecord,
}

impl From<&SignedProposal<Ctx>> for ProposalRecord {
    fn from(proposal: &SignedProposal<Ctx>) -> Self {
        Self {
            height: proposal.message.height,
            round: proposal.message.round.as_i64(),
            pol_round: proposal.message.pol_round.as_i64(),
            proposer: proposal.message.proposer,
            signature: Sig(proposal.signature),
            block: BlockRecord::from(&proposal.message.block),
        }
    }
}

impl From<ProposalRecord> for SignedProposal<Ctx> {
    fn from(record: ProposalRecord) -> Self {
        let proposal = Proposal {
            height: record.height,
            round: round_from(record.round),
            pol_round: round_from(record.pol_round),
            block: record.block.into(),
            proposer: record.proposer,
        };
        Self::new(proposal, record.signature.0)
    }
}

/// One signature of a certificate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signer {
    /// The signer's address.
    pub address: Address,
    /// The signature of the vote.
    pub signature: Sig,
}

/// A quorum of prevotes for a block.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolkaRecord {
    /// The height of the prevotes.
    pub height: Height,
    /// The round of the prevotes.
    pub round: i64,
    /// The block hash.
    pub value: Hash,
    /// The signatures of the prevotes.
    pub signers: Vec<Signer>,
}

impl From<&core::PolkaCertificate<Ctx>> for PolkaRecord {
    fn from(polka: &core::PolkaCertificate<Ctx>) -> Self {
        let signer = |s: &core::PolkaSignature<Ctx>| Signer {
            address: s.address,
            signature: Sig(s.signature),
        };
        Self {
            height: polka.height,
            round: polka.round.as_i64(),
            value: polka.value_id,
            signers: polka.polka_signatures.iter().map(signer).collect(),
        }
    }
}

impl From<PolkaRecord> for core::PolkaCertificate<Ctx> {
    fn from(record: PolkaRecord) -> Self {
        let signature = |s: Signer| core::PolkaSignature::new(s.address, s.signature.0);
        Self {
            height: record.height,
            round: round_from(record.round),
            value_id: record.value,
            polka_signatures: record.signers.into_iter().map(signature).collect(),
        }
    }
}

/// One vote of a [`RoundRecord`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoundSigner {
    /// Prevote or precommit.
    pub kind: VoteKind,
    /// The block hash, or `None` for nil.
    pub value: Option<Hash>,
    /// The signer's address.
    pub address: Address,
    /// The signature of the vote.
    pub signature: Sig,
}

/// The votes that justify entering a round.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoundRecord {
    /// The height of the votes.
    pub height: Height,
    /// The round of the votes.
    pub round: i64,
    /// Whether the votes are precommits of the previous round. Otherwise they are any votes with more than a third of
    /// the power.
    pub precommits: bool,
    /// The votes.
    pub signers: Vec<RoundSigner>,
}

impl From<&core::RoundCertificate<Ctx>> for RoundRecord {
    fn from(round: &core::RoundCertificate<Ctx>) -> Self {
        let signer = |s: &core::RoundSignature<Ctx>| RoundSigner {
            kind: s.vote_type.into(),
            value: value_to(&s.value_id),
            address: s.address,
            signature: Sig(s.signature),
        };
        Self {
            height: round.height,
            round: round.round.as_i64(),
            precommits: round.cert_type == core::RoundCertificateType::Precommit,
            signers: round.round_signatures.iter().map(signer).collect(),
        }
    }
}

impl From<RoundRecord> for core::RoundCertificate<Ctx> {
    fn from(record: RoundRecord) -> Self {
        let signature = |s: RoundSigner| {
            let value = value_from(s.value);
            core::RoundSignature::new(s.kind.into(), value, s.address, s.signature.0)
        };
        Self {
            height: record.height,
            round: round_from(record.round),
            cert_type: if record.precommits {
                core::RoundCertificateType::Precommit
            } else {
                core::RoundCertificateType::Skip
            },
            round_signatures: record.signers.into_iter().map(signature).collect(),
        }
    }
}

/// A committed block, as stored on one line of the block file and as sent by sync.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredBlock {
    /// The block.
    pub block: BlockRecord,
    /// The round in which it was decided.
    pub round: i64,
    /// The precommits that prove the commit, with more than two thirds of the power.
    pub signers: Vec<Signer>,
}

impl StoredBlock {
    /// Creates the record for a block and its certificate.
    pub fn new(block: &Block, certificate: &core::CommitCertificate<Ctx>) -> Self {
        let signer = |s: &core::CommitSignature<Ctx>| Signer {
            address: s.address,
            signature: Sig(s.signature),
        };
        Self {
            block: block.into(),
            round: certificate.round.as_i64(),
            signers: certificate.commit_signatures.iter().map(signer).collect(),
        }
    }

    /// Returns the certificate in the form that the core expects from sync.
    pub fn certificate(&self, hash: Hash) -> core::ExtendedCommitCertificate<Ctx> {
        let signature = |s: &Signer| core::ExtendedCommitSignature::new(s.address, s.signature.0, None);
        core::ExtendedCommitCertificate {
            height: self.block.header.height,
            round: round_from(self.round),
            value_id: hash,
            commit_signatures: self.signers.iter().map(signature).collect(),
        }
    }
}

/// One line of the write-ahead log: an input that is replayed to the consensus core, in order, after a crash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WalRecord {
    /// The height that was being decided. This field comes first, so that other heights can be skipped without parsing.
    pub height: Height,
    /// The input.
    pub entry: WalEntry,
}

/// The input in a write-ahead log record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WalEntry {
    /// A vote from this node or another.
    Vote(VoteRecord),
    /// A proposal.
    Proposal(ProposalRecord),
    /// A block that was validated or built.
    Value {
        /// The round it belongs to.
        round: i64,
        /// The round of an earlier quorum of prevotes, or -1.
        valid_round: i64,
        /// The proposer's address.
        proposer: Address,
        /// Whether the block is valid.
        valid: bool,
        /// Whether the block arrived by sync.
        synced: bool,
        /// The block.
        block: BlockRecord,
    },
    /// An elapsed timeout.
    Timeout {
        /// The step that timed out.
        step: Step,
        /// The round that timed out.
        round: i64,
    },
    /// A quorum of prevotes.
    Polka(PolkaRecord),
}

/// The consensus steps whose timeouts are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// Waiting for a proposal.
    Propose,
    /// Waiting for prevotes.
    Prevote,
    /// Waiting for precommits.
    Precommit,
}

impl WalRecord {
    /// Creates the record for an input, or `None` if inputs of its kind are not logged.
    pub fn from_input(height: Height, input: &Input<Ctx>) -> Option<Self> {
        let entry = match input {
            Input::Vote(vote) => WalEntry::Vote(vote.into()),
            Input::Proposal(proposal) => WalEntry::Proposal(proposal.into()),
            Input::PolkaCertificate(polka) => WalEntry::Polka(polka.into()),
            Input::ProposedValue(value, origin) => WalEntry::Value {
                round: value.round.as_i64(),
                valid_round: value.valid_round.as_i64(),
                proposer: value.proposer,
                valid: value.validity.is_valid(),
                synced: origin.is_sync(),
                block: (&value.value).into(),
            },
            Input::TimeoutElapsed(timeout) => WalEntry::Timeout {
                step: match timeout.kind {
                    TimeoutKind::Propose => Step::Propose,
                    TimeoutKind::Prevote => Step::Prevote,
                    TimeoutKind::Precommit => Step::Precommit,
                    TimeoutKind::Rebroadcast | TimeoutKind::FinalizeHeight(_) => return None,
                },
                round: timeout.round.as_i64(),
            },
            Input::StartHeight(..) | Input::RoundCertificate(_) | Input::Propose(_) | Input::SyncValueResponse(_) => {
                return None;
            }
        };
        Some(Self { height, entry })
    }

    /// Returns the input to replay.
    pub fn into_input(self) -> Input<Ctx> {
        match self.entry {
            WalEntry::Vote(vote) => Input::Vote(vote.into()),
            WalEntry::Proposal(proposal) => Input::Proposal(proposal.into()),
            WalEntry::Polka(polka) => Input::PolkaCertificate(polka.into()),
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
                    round: round_from(round),
                    valid_round: round_from(valid_round),
                    proposer,
                    value: block.into(),
                    validity: core::Validity::from_bool(valid),
                };
                let origin = if synced {
                    core::ValueOrigin::Sync
                } else {
                    core::ValueOrigin::Consensus
                };
                Input::ProposedValue(value, origin)
            }
            WalEntry::Timeout { step, round } => {
                let round = round_from(round);
                Input::TimeoutElapsed(match step {
                    Step::Propose => core::Timeout::propose(round),
                    Step::Prevote => core::Timeout::prevote(round),
                    Step::Precommit => core::Timeout::precommit(round),
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::core::{Timeout, Validity, ValueOrigin};
    use super::*;
    use crate::types::Hex;

    fn block() -> Block {
        let txs = vec![b"a=1".to_vec(), vec![0, 255]];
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
            let record = WalRecord::from_input(Height(7), &input).expect("is logged");
            let line = serde_json::to_string(&record).unwrap();
            assert!(line.starts_with("{\"height\":7,"), "{line}");
            let decoded: WalRecord = serde_json::from_str(&line).unwrap();
            assert_eq!(decoded.into_input(), input);
        }
    }

    #[test]
    fn block_hash_survives_round_trip_and_detects_changes() {
        let block = block();
        let record = BlockRecord::from(&block);
        let text = serde_json::to_string(&record).unwrap();
        let decoded: BlockRecord = serde_json::from_str(&text).unwrap();
        assert_eq!(Block::from(decoded).hash(), block.hash());
        let other: BlockRecord = serde_json::from_str(&text.replace("\"time_ms\":5", "\"time_ms\":6")).unwrap();
        assert_ne!(Block::from(other).hash(), block.hash());
    }

    #[test]
    fn round_certificates_round_trip() {
        let votes = vec![
            vote(VoteType::Prevote, NilOrVal::Nil),
            vote(VoteType::Precommit, NilOrVal::Val(block().hash())),
        ];
        let certificate =
            core::RoundCertificate::new_from_votes(Height(7), Round::new(2), core::RoundCertificateType::Skip, votes);
        let message = Message::Flood(Flood::Consensus(3, Gossip::Round((&certificate).into())));
        let text = serde_json::to_vec(&message).unwrap();
        let decoded: Message = serde_json::from_slice(&text).unwrap();
        let Message::Flood(Flood::Consensus(3, Gossip::Round(record))) = decoded else {
            panic!("decoded a different message");
        };
        assert_eq!(core::RoundCertificate::from(record), certificate);
    }

    #[test]
    fn malformed_messages_are_errors() {
        for text in ["", "{}", "[1]", "{\"Tip\":-1}", "{\"Flood\":{\"Tx\":\"***\"}}"] {
            assert!(serde_json::from_str::<Message>(text).is_err(), "{text}");
        }
    }
}
