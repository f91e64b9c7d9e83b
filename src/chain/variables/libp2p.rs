//! A node's identity in the formats of libp2p, for the template variable `keys.libp2p`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use trialnet_model::KeySeed;
use trialnet_template::secret;

use crate::keys::Purpose;
use crate::keys::secp256k1::Key;

/// Returns a node's secp256k1 key as libp2p's protobuf messages in base64 (`private`, `public`), and its peer `id`.
pub(super) fn describe_identity(seed: KeySeed, node: &str) -> Value {
    let key = Key::derive(seed, Purpose::Node, node);
    // Field 1 is the key type, of which 2 is secp256k1. Field 2 is the key, after its length.
    let private = [vec![0x08, 2, 0x12, 32], hex::decode(key.private()).unwrap_or_default()].concat();
    let public = [vec![0x08, 2, 0x12, 33], key.compressed_point()].concat();
    let private = secret(BASE64.encode(private));
    json!({ "private": private, "public": BASE64.encode(&public), "id": encode_peer_id(&public) })
}

/// Returns the peer ID of a 37-byte public key message: its identity multihash, in base58.
fn encode_peer_id(public: &[u8]) -> String {
    // The multihash is a zero byte, the length and the message.
    bs58::encode([&[0, 37], public].concat()).into_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_id_is_the_multihash_of_the_public_key() {
        // The public key of the private key 0x0101…01.
        let public = "08021221031b84c5567b126440995d3ed5aaba0565d71e1834604819ff9c17f5e9d5dd078f";
        let id = encode_peer_id(&hex::decode(public).unwrap());
        assert_eq!(id, "16Uiu2HAmEWQnHq2jLKJypwVnVoQeFCULuyop6atvq2eWjYSUjzNi");
    }
}
