//! The chain's data types: heights, addresses, validators, blocks, votes and proposals.
//!
//! Hashes are SHA-256, and signatures are ed25519 over [`Signable::sign_bytes`]. An address is the first 20 bytes of
//! the SHA-256 of the public key, as in CometBFT.

use core::{NilOrVal, Round, VoteType};
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use arc_malachitebft_core_types as core;
use arc_malachitebft_signing_ed25519::PublicKey;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::encoding::{Base64, Hex, to_json};

/// The maximum voting power of one validator. It is low enough that quorum calculations do not overflow 64 bits.
pub(crate) const MAX_POWER: u64 = 1 << 40;

/// A block height. The first block has height 1, and 0 means that there is no block yet.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Height(pub u64);

impl fmt::Display for Height {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A SHA-256 hash.
pub(crate) type Hash = Hex<32>;

/// The address of a node or validator.
pub(crate) type Address = Hex<20>;

/// The raw bytes of a transaction, written as base64 in JSON.
pub(crate) type Tx = Base64<Vec<u8>>;

/// Returns the SHA-256 of the JSON of `value`. Different domains give different hashes.
pub(crate) fn digest(domain: &str, value: impl Serialize) -> Hash {
    sha256(&to_json(&(domain, value)))
}

/// Returns the plain SHA-256 of some bytes, which identifies a transaction.
pub(crate) fn sha256(bytes: &[u8]) -> Hash {
    Hex(Sha256::digest(bytes).into())
}

/// Returns the address of a public key.
pub(crate) fn address_of(key: &PublicKey) -> Address {
    let mut address = [0; 20];
    address.copy_from_slice(&Sha256::digest(key.as_bytes())[..20]);
    Hex(address)
}

/// A member of the validator set, with its key and voting power.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Validator {
    /// The validator's name in `genesis.json`, or its address as text if a transaction added it later.
    pub(crate) name: String,
    /// The validator's address: the first 20 bytes of the SHA-256 of `key`.
    pub(crate) address: Address,
    /// The public key that verifies the validator's votes.
    pub(crate) key: PublicKey,
    /// The validator's voting power, from 1 to [`MAX_POWER`].
    pub(crate) power: u64,
}

impl Validator {
    /// Creates a validator and derives its address from its key.
    pub(crate) fn new(name: &str, key: PublicKey, power: u64) -> Self {
        Self {
            name: name.to_owned(),
            address: address_of(&key),
            key,
            power,
        }
    }
}

/// The validators of a height, by power (highest first), then by address; cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ValidatorSet(Arc<SetInner>);

#[derive(Debug, PartialEq, Eq)]
struct SetInner {
    validators: Vec<Validator>,
    total: u64,
    hash: Hash,
    /// The repeating proposer schedule, as indices into `validators`.
    turns: Vec<u16>,
}

/// The maximum length of the proposer schedule. If the voting powers add up to more, they are scaled down.
const MAX_TURNS: u64 = 2_000;

impl ValidatorSet {
    /// Sorts the validators and computes the proposer schedule.
    pub(crate) fn new(mut validators: Vec<Validator>) -> Self {
        validators.sort_by(|a, b| b.power.cmp(&a.power).then(a.address.cmp(&b.address)));
        let powers: Vec<_> = validators.iter().map(|v| (v.address, v.power)).collect();
        Self(Arc::new(SetInner {
            total: validators.iter().map(|v| v.power).sum(),
            hash: digest("validators", powers),
            turns: proposer_schedule(&validators),
            validators,
        }))
    }

    /// Returns the validators by descending power, then by address.
    pub(crate) fn as_slice(&self) -> &[Validator] {
        &self.0.validators
    }

    /// Returns the sum of the validators' powers.
    pub(crate) fn total_power(&self) -> u64 {
        self.0.total
    }

    /// Returns the hash of the validator set, which block headers carry as `validators_hash`.
    pub(crate) fn hash(&self) -> Hash {
        self.0.hash
    }

    /// Returns the validator with this address.
    pub(crate) fn get(&self, address: &Address) -> Option<&Validator> {
        self.0.validators.iter().find(|v| v.address == *address)
    }

    /// Returns the proposer of a height and round. Validators take turns in proportion to their power.
    pub(crate) fn proposer(&self, height: Height, round: Round) -> &Validator {
        let round = u64::from(round.as_u32().unwrap_or(0));
        let turn = height.0.wrapping_add(round) % self.0.turns.len() as u64;
        let index = self.0.turns[usize::try_from(turn).unwrap_or(0)];
        &self.0.validators[usize::from(index)]
    }
}

/// Computes one cycle of the proposer schedule by smooth weighted round robin, which spreads each validator's turns
/// evenly.
fn proposer_schedule(validators: &[Validator]) -> Vec<u16> {
    let gcd = validators.iter().fold(0, |acc, v| gcd(acc, v.power)).max(1);
    let mut weights: Vec<u64> = validators.iter().map(|v| v.power / gcd).collect();
    let total: u64 = weights.iter().sum();
    if total > MAX_TURNS {
        for weight in &mut weights {
            let scaled = u128::from(*weight) * u128::from(MAX_TURNS) / u128::from(total);
            *weight = u64::try_from(scaled).unwrap_or(MAX_TURNS).max(1);
        }
    }
    let weights: Vec<i64> = weights.into_iter().map(u64::cast_signed).collect();
    let total: i64 = weights.iter().sum();
    let mut credit = vec![0_i64; weights.len()];
    let mut turns = Vec::new();
    for _ in 0..total {
        let mut best = 0;
        for index in 0..weights.len() {
            credit[index] += weights[index];
            if credit[index] > credit[best] {
                best = index;
            }
        }
        credit[best] -= total;
        turns.push(u16::try_from(best).unwrap_or(0));
    }
    turns
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// A block header. Its hash is the block hash.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Header {
    pub(crate) chain_id: String,
    pub(crate) height: Height,
    /// The proposal time in Unix milliseconds, always later than that of the previous block.
    pub(crate) time_ms: u64,
    /// The hash of the previous block, or zero for the first block.
    pub(crate) parent: Hash,
    /// The application hash after the *previous* block, as in CometBFT.
    pub(crate) app_hash: Hash,
    /// The hash of the transactions.
    pub(crate) data_hash: Hash,
    /// The hash of the validators of this height.
    pub(crate) validators_hash: Hash,
    /// The validator that built the block.
    pub(crate) proposer: Address,
}

/// A header and its transactions, with the cached block hash. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "BlockContents")]
pub(crate) struct Block {
    hash: Hash,
    contents: Arc<BlockContents>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BlockContents {
    /// The block's transactions. This field is serialized first, so that an empty block has a recognizable JSON prefix.
    txs: Vec<Tx>,
    header: Header,
}

impl Block {
    /// Creates a block and computes its hash from the header. Does not check that the header's `data_hash` matches
    /// `txs`.
    pub(crate) fn new(header: Header, txs: Vec<Tx>) -> Self {
        Self {
            hash: digest("block", &header),
            contents: Arc::new(BlockContents { txs, header }),
        }
    }

    /// Returns the `data_hash` that a header must have for these transactions.
    pub(crate) fn data_hash(txs: &[Tx]) -> Hash {
        let hashes: Vec<[u8; 32]> = txs.iter().map(|tx| sha256(&tx.0).0).collect();
        sha256(hashes.as_flattened())
    }

    pub(crate) fn hash(&self) -> Hash {
        self.hash
    }

    pub(crate) fn header(&self) -> &Header {
        &self.contents.header
    }

    pub(crate) fn txs(&self) -> &[Tx] {
        &self.contents.txs
    }
}

impl From<BlockContents> for Block {
    fn from(contents: BlockContents) -> Self {
        Self::new(contents.header, contents.txs)
    }
}

impl Serialize for Block {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.contents.as_ref().serialize(serializer)
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Block({} {})", self.header().height, self.hash)
    }
}

/// A validator's prevote or precommit, without the signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) kind: VoteType,
    pub(crate) height: Height,
    pub(crate) round: Round,
    /// The hash of the block that the validator votes for; `Nil` if the validator votes to commit no block in this
    /// round.
    pub(crate) value: NilOrVal<Hash>,
    pub(crate) voter: Address,
}

/// A block proposed for a height and round, without the proposer's signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) height: Height,
    pub(crate) round: Round,
    /// The proof-of-lock round: an earlier round in which the block got a quorum of prevotes; nil if there is none.
    pub(crate) pol_round: Round,
    pub(crate) block: Block,
    pub(crate) proposer: Address,
}

/// A message that a validator signs.
pub(crate) trait Signable {
    /// Returns the bytes to sign.
    fn sign_bytes(&self, chain_id: &str) -> Hash;
}

impl Signable for Vote {
    fn sign_bytes(&self, chain_id: &str) -> Hash {
        digest("vote", (chain_id, self))
    }
}

impl Signable for Proposal {
    fn sign_bytes(&self, chain_id: &str) -> Hash {
        let proposal = (self.height, self.round, self.pol_round, self.block.hash, self.proposer);
        digest("proposal", (chain_id, proposal))
    }
}

/// Returns the shortest prefix of `signers` with more than two thirds of the power, which is enough to prove a commit.
/// Unknown and duplicate signers are skipped.
pub(crate) fn quorum_signers<T>(set: &ValidatorSet, mut signers: Vec<T>, address: impl Fn(&T) -> Address) -> Vec<T> {
    let mut seen = HashSet::new();
    let mut power = 0_u64;
    signers.retain(|signer| match set.get(&address(signer)) {
        Some(validator) if power * 3 <= set.total_power() * 2 && seen.insert(validator.address) => {
            power += validator.power;
            true
        }
        _ => false,
    });
    signers
}

#[cfg(test)]
mod tests {
    use arc_malachitebft_signing_ed25519::PrivateKey;

    use super::*;

    fn set(powers: &[u64]) -> ValidatorSet {
        let validators = powers.iter().enumerate().map(|(index, power)| {
            let key = PrivateKey::from([u8::try_from(index + 1).unwrap(); 32]).public_key();
            Validator::new(&format!("v{index}"), key, *power)
        });
        ValidatorSet::new(validators.collect())
    }

    #[test]
    fn turns_follow_power() {
        let set = set(&[30, 10, 10, 10]);
        let mut counts = std::collections::BTreeMap::new();
        for height in 1..=60 {
            let name = set.proposer(Height(height), Round::new(0)).name.clone();
            *counts.entry(name).or_insert(0) += 1;
        }
        assert_eq!(counts["v0"], 30);
        assert_eq!(counts["v1"], 10);
        assert_eq!(counts["v2"], 10);
    }

    #[test]
    fn equal_powers_take_strict_turns_and_rounds_move_on() {
        let set = set(&[10, 10, 10, 10]);
        for height in 1..20 {
            let here = &set.proposer(Height(height), Round::new(0)).address;
            let next = &set.proposer(Height(height + 1), Round::new(0)).address;
            assert_ne!(here, next);
            assert_eq!(
                next,
                &set.proposer(Height(height), Round::new(1)).address,
                "the next round has the next proposer"
            );
        }
    }

    #[test]
    fn huge_powers_are_scaled() {
        let set = set(&[MAX_POWER, 1, 1]);
        assert!(set.0.turns.len() <= 2 * usize::try_from(MAX_TURNS).unwrap());
        for name in ["v0", "v1", "v2"] {
            assert!((1..5_000).any(|h| set.proposer(Height(h), Round::new(0)).name == name));
        }
    }

    #[test]
    fn commit_keeps_only_a_quorum_of_signers() {
        let set = set(&[10, 10, 10, 10]);
        let all: Vec<Address> = set.as_slice().iter().map(|v| v.address).collect();
        assert_eq!(quorum_signers(&set, all.clone(), |a| *a).len(), 3);
        let with_noise = vec![all[0], all[0], Hex([9; 20]), all[1], all[2]];
        assert_eq!(quorum_signers(&set, with_noise, |a| *a), all[..3].to_vec());
    }

    #[test]
    fn sign_bytes_differ_by_vote_type_and_chain() {
        let vote = Vote {
            kind: VoteType::Prevote,
            height: Height(3),
            round: Round::new(1),
            value: NilOrVal::Nil,
            voter: Hex([1; 20]),
        };
        let precommit = Vote {
            kind: VoteType::Precommit,
            ..vote.clone()
        };
        assert_ne!(vote.sign_bytes("c"), precommit.sign_bytes("c"));
        assert_ne!(vote.sign_bytes("c"), vote.sign_bytes("d"));
    }

    #[test]
    fn hex_round_trips_and_refuses_other_lengths() {
        let hash = sha256(b"a=b");
        assert_eq!(serde_json::from_slice::<Hash>(&to_json(&hash)).unwrap(), hash);
        assert!(serde_json::from_str::<Hash>("\"AB\"").is_err());
    }
}
