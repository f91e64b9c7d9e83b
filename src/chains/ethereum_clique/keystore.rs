//! Geth's encrypted key files.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_chain::keys::secp256k1::{Key, apply_aes_ctr, keccak};

/// The password of every keystore file. It is not secret: it is stored next to the key, and the network holds nothing
/// of value.
pub(super) const PASSWORD: &str = "trialnet";

/// The PBKDF2 iteration count of a normal keystore file. It is minimal so that geth unlocks the key instantly.
const ROUNDS: u32 = 1;
/// A high PBKDF2 iteration count, with which geth needs about a second to unlock its key. It is used to delay the
/// validator (Clique sealer) whose turn it is to sign block 1.
///
/// Every sealer signs its own block 1, and the block of the sealer whose turn it is wins. Geth broadcasts that block
/// only once, and a sealer discards blocks until it has unlocked its key ("Syncing, discarded propagated block"). A
/// sealer that misses the winning block cannot sign block 2, which can halt the chain permanently. The delay lets the
/// other sealers start first.
const SLOW_ROUNDS: u32 = 2_000_000;

/// The salt of all keystore files. It is fixed so that the derived key can be precomputed.
const SALT: &[u8] = b"trialnet";
/// The PBKDF2 output for [`PASSWORD`], [`SALT`] and [`SLOW_ROUNDS`], precomputed because deriving it is slow.
const SLOW_DERIVED_KEY: [u8; 32] = [
    0xec, 0x6e, 0xdb, 0x95, 0xc1, 0x60, 0x11, 0x46, 0x68, 0x9d, 0xc3, 0xbc, 0x3b, 0x6a, 0x7b, 0x84, 0xe1, 0x29, 0x84,
    0x3a, 0x44, 0xcb, 0xf5, 0x2f, 0x32, 0x48, 0xa9, 0x1e, 0x9f, 0xae, 0x87, 0x83,
];

/// Builds geth's encrypted key file (keystore version 3). If `slow`, unlocking it takes about a second.
pub(crate) fn keystore_file(key: &Key, slow: bool) -> Value {
    let private = key.to_bytes();
    let own: [u8; 32] = Sha256::digest([b"trialnet key file\0", private.as_slice()].concat()).into();
    let (rounds, derived) = match slow {
        true => (SLOW_ROUNDS, SLOW_DERIVED_KEY),
        false => (ROUNDS, derived(PASSWORD, SALT, ROUNDS)),
    };
    let mut cipher = private.to_vec();
    let iv: [u8; 16] = own[..16].try_into().expect("16 of 32 bytes");
    apply_aes_ctr(&derived, &iv, &mut cipher);
    json!({
        "address": key.address(),
        "crypto": {
            "cipher": "aes-128-ctr",
            "cipherparams": { "iv": hex::encode(iv) },
            "ciphertext": hex::encode(&cipher),
            "kdf": "pbkdf2",
            "kdfparams": { "c": rounds, "dklen": 32, "prf": "hmac-sha256", "salt": hex::encode(SALT) },
            "mac": hex::encode(mac(&derived, &cipher)),
        },
        "id": uuid(&own),
        "version": 3,
    })
}

fn derived(password: &str, salt: &[u8], rounds: u32) -> [u8; 32] {
    pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(password.as_bytes(), salt, rounds)
}

/// Returns the checksum (MAC) of an encrypted keystore key, by which geth detects a wrong password.
fn mac(derived: &[u8; 32], cipher: &[u8]) -> [u8; 32] {
    keccak(&[&derived[16..], cipher].concat())
}

/// Formats bytes as a version 4 UUID.
fn uuid(bytes: &[u8; 32]) -> String {
    let mut id: [u8; 16] = bytes[..16].try_into().expect("16 of 32 bytes");
    id[6] = id[6] & 0x0f | 0x40;
    id[8] = id[8] & 0x3f | 0x80;
    let hex = hex::encode(id);
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

#[cfg(test)]
mod tests {
    use trialnet_chain::keys::Purpose;
    use trialnet_model::KeySeed;

    use super::*;

    /// The test vector of the Web3 Secret Storage Definition.
    #[test]
    #[ignore = "slow"]
    fn decrypts_published_keystore_file() {
        let salt = hex::decode("ae3cd4e7013836a3df6bd7241b12db061dbe2c6785853cce422d148a624ce0bd").unwrap();
        let derived = derived("testpassword", &salt, 262_144);
        let mut cipher = hex::decode("5318b4d5bcd28de64ee5559e671353e16f075ecae9f99c7a79a38af5f869aa46").unwrap();
        assert_eq!(
            hex::encode(mac(&derived, &cipher)),
            "517ead924a9d0dc3124507e3393d175ce3ff7c1e96529c6c555ce9e51205e9b2"
        );
        let iv = hex::decode("6087dab2f9fdbbfaddc31a909735c1e6").unwrap();
        apply_aes_ctr(&derived, &iv.try_into().unwrap(), &mut cipher);
        let private = "7a28b5ba57c53603b0b07b56bba752f7784bf506fa95edc395f5cf6c7514fe9d";
        assert_eq!(hex::encode(&cipher), private);
        let key = Key::from_bytes(&cipher.try_into().unwrap()).unwrap();
        assert_eq!(key.address(), "008aeeda4d805471df9b2a5b0f38a0c3bcba786b");
    }

    #[test]
    #[ignore = "slow"]
    fn precomputed_slow_key_is_correct() {
        assert_eq!(derived(PASSWORD, SALT, SLOW_ROUNDS), SLOW_DERIVED_KEY);
    }

    #[test]
    fn keystore_file_is_deterministic_and_holds_the_key() {
        let key = Key::derive(KeySeed::Public(7), Purpose::Validator, "sealer-0");
        let file = keystore_file(&key, false);
        assert_eq!(
            file,
            keystore_file(&Key::derive(KeySeed::Public(7), Purpose::Validator, "sealer-0"), false)
        );
        assert_ne!(
            file,
            keystore_file(&Key::derive(KeySeed::Public(7), Purpose::Validator, "sealer-1"), false)
        );
        let crypto = &file["crypto"];
        let bytes = |value: &Value| hex::decode(value.as_str().unwrap()).unwrap();
        let derived = derived(PASSWORD, &bytes(&crypto["kdfparams"]["salt"]), ROUNDS);
        let mut cipher = bytes(&crypto["ciphertext"]);
        assert_eq!(bytes(&crypto["mac"]), mac(&derived, &cipher));
        apply_aes_ctr(
            &derived,
            &bytes(&crypto["cipherparams"]["iv"]).try_into().unwrap(),
            &mut cipher,
        );
        assert_eq!(hex::encode(cipher), key.private());
        assert_eq!(file["id"].as_str().unwrap().as_bytes()[14], b'4');
    }
}
