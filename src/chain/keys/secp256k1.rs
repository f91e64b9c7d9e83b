//! Secp256k1 keys, with Ethereum's address format.

use aes::Aes128;
use ctr::cipher::{KeyIvInit as _, StreamCipher as _};
use k256::ecdh::diffie_hellman;
use k256::ecdsa::SigningKey;
use sha2::{Digest as _, Sha256};
use sha3::Keccak256;
use trialnet_model::KeySeed;

use crate::keys::{Purpose, secret};

/// A secp256k1 key pair of an account or node.
#[derive(Clone)]
pub struct Key(SigningKey);

impl Key {
    /// Derives the key of the account or node `name` from the key seed.
    #[must_use]
    pub fn derive(seed: KeySeed, purpose: Purpose, name: &str) -> Self {
        let mut bytes = secret(seed, purpose, name);
        loop {
            if let Some(key) = Self::from_bytes(&bytes) {
                return key;
            }
            bytes = Sha256::digest(bytes).into();
        }
    }

    /// Returns the pair for a private key. About one in 2^127 values is not a valid key, and gives `None`.
    #[must_use]
    pub fn from_bytes(private: &[u8; 32]) -> Option<Self> {
        SigningKey::from_slice(private).ok().map(Self)
    }

    /// Returns the private key.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0.to_bytes().into()
    }

    /// Returns the 32-byte private key in hex, as in a `nodekey` file.
    pub fn private(&self) -> String {
        hex::encode(self.0.to_bytes())
    }

    /// Returns the 64-byte public key in hex, which is also the node ID.
    pub(crate) fn public(&self) -> String {
        hex::encode(self.point())
    }

    /// Returns the account address: the last 20 bytes of the public key's hash.
    pub fn account(&self) -> [u8; 20] {
        keccak(&self.point())[12..].try_into().expect("20 of 32 bytes")
    }

    /// Returns the account address in lower-case hex.
    pub fn address(&self) -> String {
        hex::encode(self.account())
    }

    /// Signs a hash with ECDSA. Returns the signature's `r` and `s`, and its recovery bit (the y parity).
    pub fn sign(&self, hash: &[u8; 32]) -> ([u8; 32], [u8; 32], bool) {
        let (signature, recovery) = self.0.sign_prehash_recoverable(hash);
        let (r, s) = signature.split_bytes();
        (r.into(), s.into(), recovery.is_y_odd())
    }

    /// Returns the ECDH shared secret of two keys.
    pub(crate) fn shared_secret(&self, with: &Self) -> [u8; 32] {
        let shared = diffie_hellman(self.0.as_nonzero_scalar(), with.0.verifying_key().as_affine());
        (*shared.raw_secret_bytes()).into()
    }

    /// Returns the 33-byte compressed public key.
    pub fn compressed_point(&self) -> Vec<u8> {
        self.0.verifying_key().to_sec1_point(true).as_bytes().to_vec()
    }

    /// Returns the 64-byte uncompressed public key.
    pub(crate) fn point(&self) -> [u8; 64] {
        let point = self.0.verifying_key().to_sec1_point(false);
        point.as_bytes()[1..]
            .try_into()
            .expect("an uncompressed point has 65 bytes")
    }
}

/// Returns the Keccak-256 hash.
#[must_use]
pub fn keccak(bytes: &[u8]) -> [u8; 32] {
    Keccak256::digest(bytes).into()
}

/// Encrypts or decrypts `bytes` in place with AES-128-CTR. The AES key is the first half of `derived`, the output of a
/// key derivation function.
pub fn apply_aes_ctr(derived: &[u8; 32], iv: &[u8; 16], bytes: &mut [u8]) {
    let key: &[u8; 16] = derived[..16].try_into().expect("16 of 32 bytes");
    ctr::Ctr128BE::<Aes128>::new(key.into(), iv.into()).apply_keystream(bytes);
}

#[cfg(test)]
impl Key {
    pub(crate) fn shared_with(&self, point: &[u8]) -> [u8; 32] {
        let public = k256::PublicKey::from_sec1_bytes(point).expect("a point");
        (*diffie_hellman(self.0.as_nonzero_scalar(), public.as_affine()).raw_secret_bytes()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(private: &str) -> Key {
        Key::from_bytes(&hex::decode(private).unwrap().try_into().unwrap()).unwrap()
    }

    /// Uses the example key from EIP-155 and its well-known address.
    #[test]
    fn known_accounts() {
        let known = key(&"46".repeat(32));
        assert_eq!(known.address(), "9d8a62f656a8d1615c1294fd71e9cfb3e4855a4f");
        let one = key(&format!("{:064x}", 1));
        assert_eq!(one.address(), "7e5f4552091a69125d5dfcb7b8c2659029395bdf");
        // The public key of private key 1 is the curve's generator.
        assert!(one.public().starts_with("79be667ef9dcbbac55a06295ce870b07"));
        assert_eq!(one.public().len(), 128);
        assert_eq!(one.private(), format!("{:064x}", 1));
        assert_eq!(
            hex::encode(keccak(b"")),
            "c5d2460186f7233c927e7db2dcc703c0e500b653ca82273b7bfad8045d85a470"
        );
    }

    #[test]
    fn no_two_purposes_share_a_key() {
        let address = |seed, purpose, name| Key::derive(KeySeed::Public(seed), purpose, name).address();
        let one = address(1, Purpose::Validator, "sealer-0");
        assert_ne!(one, address(2, Purpose::Validator, "sealer-0"));
        assert_ne!(one, address(1, Purpose::Account, "sealer-0"));
        assert_ne!(one, address(1, Purpose::Validator, "sealer-1"));
    }
}
