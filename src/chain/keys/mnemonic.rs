//! The keys of wallets: BIP-39 mnemonics, and the first account that BIP-44 derives from them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bip32::XPrv;
use bip39::{Error, Mnemonic};
use trialnet_model::KeySeed;
use trialnet_model::sync::lock;
use trialnet_secrets as secrets;

use crate::keys::secp256k1::Key;
use crate::keys::{Purpose, secret};

/// The coin type (SLIP-44) of a chain that configures none. It is that of Ethereum, like [`Key::address`].
pub const DEFAULT_COIN_TYPE: u32 = 60;

/// The keys by mnemonic and coin type. A derivation takes milliseconds, and each template lists all accounts.
static DERIVED: Mutex<BTreeMap<(String, u32), Key>> = Mutex::new(BTreeMap::new());

/// Derives the 24 words of the account `name` from the key seed.
#[must_use]
pub fn generate(seed: KeySeed, name: &str) -> String {
    let entropy = secret(seed, Purpose::Account, &format!("mnemonic of {name}"));
    Mnemonic::from_entropy(&entropy)
        .expect("32 bytes are a valid entropy")
        .to_string()
}

/// Returns the words that the `text` of a plan stands for: its own, or those of the secret that it refers to.
///
/// # Errors
/// If the secret's environment variable is not set.
pub fn reveal(text: &str) -> Result<String, String> {
    match secrets::referenced_variables(text).next() {
        Some(variable) => secrets::read(variable).ok_or_else(|| format!("the variable {variable} is not set")),
        None => Ok(text.to_owned()),
    }
}

/// Checks the words of an English mnemonic, which any white space may separate.
///
/// # Errors
/// What is wrong, without any of the words.
pub fn check(words: &str) -> Result<(), String> {
    match Mnemonic::parse(words.to_lowercase()) {
        Ok(_) => Ok(()),
        Err(Error::BadWordCount(count)) => Err(format!("it has {count} words instead of 12, 15, 18, 21 or 24")),
        Err(Error::UnknownWord(index)) => Err(format!("word {} is not in BIP-39's English list", index + 1)),
        Err(_) => Err("its checksum is wrong, so a word is mistyped or out of order".to_owned()),
    }
}

/// Returns the key at `m/44'/COIN_TYPE'/0'/0/0`; `None` if the words or the coin type are invalid.
#[must_use]
pub fn derive_key(words: &str, coin_type: u32) -> Option<Key> {
    let id = (words.to_owned(), coin_type);
    if let Some(known) = lock(&DERIVED).get(&id) {
        return Some(known.clone());
    }
    let seed = Mnemonic::parse(words.to_lowercase()).ok()?.to_seed("");
    let path = format!("m/44'/{coin_type}'/0'/0/0").parse().ok()?;
    let key = Key::from_bytes(&XPrv::derive_from_path(&seed, &path).ok()?.to_bytes())?;
    lock(&DERIVED).insert(id, key.clone());
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORDS: &str = "test test test test test test test test test test test junk";

    #[test]
    fn derives_the_account_that_wallets_do() {
        // The first account of Hardhat and Anvil.
        let expected = "f39fd6e51aad88f6f4ce6ab8827279cfffb92266";
        assert_eq!(derive_key(WORDS, DEFAULT_COIN_TYPE).unwrap().address(), expected);
        let typed = format!(" {}\n", WORDS.to_uppercase().replace(' ', "\n  "));
        assert_eq!(derive_key(&typed, DEFAULT_COIN_TYPE).unwrap().address(), expected);
        assert_ne!(derive_key(WORDS, 118).unwrap().address(), expected);
    }

    #[test]
    fn an_error_names_the_cause_but_no_word() {
        assert_eq!(check(&generate(KeySeed::Public(1), "alice")), Ok(()));
        assert!(check("test junk").unwrap_err().starts_with("it has 2 words"));
        assert!(
            check(&WORDS.replace("junk", "junc"))
                .unwrap_err()
                .starts_with("word 12 is")
        );
        assert!(check(&WORDS.replace("junk", "test")).unwrap_err().contains("checksum"));
    }
}
