//! The first message (auth) of RLPx, Ethereum's P2P protocol. A node sends nothing until it receives this message.

use alloy_rlp::Encodable;
use pbkdf2::hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};
use trialnet_model::KeySeed;

use crate::keys::Purpose;
use crate::keys::secp256k1::{Key, apply_aes_ctr, keccak};

/// The RLPx protocol version in the auth message.
const VERSION: u64 = 4;
/// The number of zero bytes appended to the auth message to distinguish it from the format before EIP-8.
const PADDING: usize = 100;
/// The bytes that ECIES adds: a public key, an initialization vector and a tag.
const ECIES_OVERHEAD: usize = 65 + 16 + 32;

/// Builds the first message of an RLPx handshake with `node`, so that a connectivity probe gets a response from the
/// node's P2P port. The message is signed with a key that no node has.
pub fn auth(seed: KeySeed, node: &str) -> Vec<u8> {
    let target = Key::derive(seed, Purpose::Node, node);
    let initiator = Key::derive(seed, Purpose::Account, &format!("initiator at {node}"));
    let session = Key::derive(seed, Purpose::Account, &format!("session at {node}"));
    let ephemeral = Key::derive(seed, Purpose::Account, &format!("cover at {node}"));
    let nonce = keccak(&session.point());
    let mut secret = initiator.shared_secret(&target);
    for (byte, other) in secret.iter_mut().zip(nonce) {
        *byte ^= other;
    }
    let (r, s, odd) = session.sign(&secret);
    let signature = [&r[..], &s, &[u8::from(odd)]].concat();
    let signature = signature.as_slice();
    let public_key = initiator.point();
    let fields: Vec<&dyn Encodable> = vec![&signature, &public_key, &nonce, &VERSION];
    let message = [alloy_rlp::encode(fields), vec![0; PADDING]].concat();
    encrypt(&ephemeral, &target, nonce, message)
}

/// Encrypts a message for `target` with go-ethereum's public-key scheme (ECIES), and prefixes the result's length.
fn encrypt(ephemeral: &Key, target: &Key, random: [u8; 32], mut message: Vec<u8>) -> Vec<u8> {
    let length = u16::try_from(message.len() + ECIES_OVERHEAD)
        .expect("the auth message is shorter than 64 KB")
        .to_be_bytes();
    let derived: [u8; 32] = Sha256::digest([&[0, 0, 0, 1][..], &ephemeral.shared_secret(target)].concat()).into();
    let iv: [u8; 16] = random[..16].try_into().expect("16 of 32 bytes");
    apply_aes_ctr(&derived, &iv, &mut message);
    let sealed = [&iv[..], &message].concat();
    let mut tag =
        Hmac::<Sha256>::new_from_slice(&Sha256::digest(&derived[16..])).expect("HMAC accepts keys of any length");
    tag.update(&sealed);
    tag.update(&length);
    [
        &length[..],
        &[4],
        &ephemeral.point(),
        &sealed,
        &tag.finalize().into_bytes(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decrypts a message as the node does.
    fn decrypt(target: &Key, sealed: &[u8]) -> Vec<u8> {
        let (length, rest) = sealed.split_at(2);
        assert_eq!(usize::from(u16::from_be_bytes([length[0], length[1]])), rest.len());
        let (ephemeral, rest) = rest.split_at(65);
        let (body, tag) = rest.split_at(rest.len() - 32);
        let shared = target.shared_with(ephemeral);
        let derived: [u8; 32] = Sha256::digest([&[0, 0, 0, 1][..], &shared].concat()).into();
        let mut mac = Hmac::<Sha256>::new_from_slice(&Sha256::digest(&derived[16..])).unwrap();
        mac.update(body);
        mac.update(length);
        mac.verify_slice(tag).unwrap();
        let (iv, body) = body.split_at(16);
        let mut body = body.to_vec();
        apply_aes_ctr(&derived, iv.try_into().unwrap(), &mut body);
        body
    }

    #[test]
    fn auth_message_is_encrypted_for_the_node() {
        let message = auth(KeySeed::Public(7), "sealer-0");
        assert_eq!(message, auth(KeySeed::Public(7), "sealer-0"));
        assert_ne!(message, auth(KeySeed::Public(7), "sealer-1"));
        let opened = decrypt(&Key::derive(KeySeed::Public(7), Purpose::Node, "sealer-0"), &message);
        // A list of 65, 64 and 32 bytes and a number, and the padding.
        assert_eq!(opened[..4], [0xf8, 2 + 65 + 2 + 64 + 1 + 32 + 1, 0xb8, 65]);
        assert_eq!(opened.len(), 2 + 167 + PADDING);
    }
}
