//! The keys that trialnet derives for a run, and their formats. This module depends on no other part of the crate.
//!
//! This file has the ed25519 keys, in the formats that CometBFT and the devnode share.

pub mod mnemonic;
pub mod secp256k1;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ed25519_consensus::SigningKey;
use sha2::{Digest, Sha256};
use trialnet_model::{KeySeed, NodeName};

/// The public part of a node's consensus key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatorKey {
    /// The ed25519 public key in base64. Ethereum identifies validators only by address, so there it equals `address`.
    /// For a chain definition, it is the `validator_id`, and `address` is that ID in upper case.
    pub public: String,
    /// The address in upper-case hex: the first 20 bytes of the ed25519 key's SHA-256, or the Ethereum account.
    pub address: String,
}

/// The public consensus keys that nodes generated themselves instead of deriving them from the seed, by node name.
pub type ExternalKeys = BTreeMap<NodeName, ValidatorKey>;

/// Derives a node's ed25519 consensus key from the seed.
pub fn ed25519(seed: KeySeed, node: &str) -> ValidatorKey {
    Key::derive(seed, Purpose::Validator, node).validator()
}

impl ValidatorKey {
    /// Parses a base64 ed25519 public key. Returns `None` unless it decodes to 32 bytes.
    #[must_use]
    pub fn from_base64(public: &str) -> Option<Self> {
        Some(Self::from_bytes(BASE64.decode(public).ok()?.try_into().ok()?))
    }

    fn from_bytes(public: [u8; 32]) -> Self {
        Self {
            public: BASE64.encode(public),
            address: hex::encode_upper(&Sha256::digest(public)[..20]),
        }
    }
}

/// The purpose of a key. A node has one key for each purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The consensus key, which signs votes and blocks.
    Validator,
    /// The P2P key, which identifies the node to its peers.
    Node,
    /// An account key, which signs transactions.
    Account,
}

/// Derives 32 secret bytes from the key seed. Each combination of seed, purpose and owner `name` gives other bytes.
pub(crate) fn secret(seed: KeySeed, purpose: Purpose, name: &str) -> [u8; 32] {
    let purpose: &[u8] = match purpose {
        Purpose::Validator => b"validator",
        Purpose::Node => b"node",
        Purpose::Account => b"account",
    };
    let parts: [&[u8]; 5] = [b"trialnet key 1\0", &seed.to_bytes(), purpose, &[0], name.as_bytes()];
    Sha256::digest(parts.concat()).into()
}

/// An ed25519 key pair for a node's consensus key or P2P identity.
#[derive(Debug)]
pub struct Key(SigningKey);

impl Key {
    /// Derives a node's key from the key seed.
    pub fn derive(seed: KeySeed, purpose: Purpose, node: &str) -> Self {
        Self(SigningKey::from(secret(seed, purpose, node)))
    }

    /// Returns the ed25519 seed, which RFC 8032 calls the private key, in base64.
    pub fn seed_base64(&self) -> String {
        BASE64.encode(self.0.to_bytes())
    }

    /// Returns the private key in CometBFT's format: the seed and the public key (64 bytes), in base64.
    pub fn private_base64(&self) -> String {
        BASE64.encode([self.0.to_bytes(), self.0.verification_key().to_bytes()].concat())
    }

    /// Returns the first 20 bytes of the public key's SHA-256, in lower-case hex. This is the validator address for a
    /// consensus key, and the node ID for a P2P key.
    pub fn id(&self) -> String {
        self.validator().address.to_lowercase()
    }

    /// Returns the public key and its address.
    pub fn validator(&self) -> ValidatorKey {
        ValidatorKey::from_bytes(self.0.verification_key().to_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_vectors() {
        let from_seed = |seed| Key(SigningKey::from(seed));
        let zero = from_seed([0; 32]);
        assert_eq!(zero.validator().public, "O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik=");
        assert_eq!(zero.id(), "139e3940e64b5491722088d9a0d741628fc826e0");
        assert_eq!(from_seed([7; 32]).id(), "fe812c12f3ab4ce6ac5db69ac352f906cb1b11ef");
        assert_eq!(zero.validator().address, "139E3940E64B5491722088D9A0D741628FC826E0");
        let private = BASE64.decode(zero.private_base64()).unwrap();
        assert_eq!(private.len(), 64);
        assert_eq!(private[..32], [0; 32]);
        assert_eq!(BASE64.decode(zero.seed_base64()).unwrap(), [0; 32]);
        assert_eq!(private[32..], zero.0.verification_key().to_bytes());
    }

    #[test]
    fn keys_depend_on_seed_purpose_and_name() {
        let id = |seed, purpose, node| Key::derive(KeySeed::Public(seed), purpose, node).id();
        let one = id(1, Purpose::Validator, "validator-0");
        assert_eq!(one, id(1, Purpose::Validator, "validator-0"));
        assert_ne!(one, id(2, Purpose::Validator, "validator-0"));
        assert_ne!(one, id(1, Purpose::Node, "validator-0"));
        assert_ne!(one, id(1, Purpose::Validator, "validator-1"));
    }
}
