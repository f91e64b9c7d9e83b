//! Account addresses in Bech32 (BIP-173), as the Cosmos SDK derives them.

use bech32::{Bech32, Hrp};
use ripemd::Ripemd160;
use sha2::{Digest as _, Sha256};

/// A text that cannot be the prefix of a Bech32 address.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a Bech32 prefix; use 1 to 83 ASCII characters without spaces or mixed case")]
pub struct InvalidPrefix(String);

/// Returns the address of a compressed secp256k1 public key, such as `cosmos1…` for the prefix `cosmos`.
pub fn bech32_address(public_key: &[u8], prefix: &str) -> Result<String, InvalidPrefix> {
    let prefix = Hrp::parse(prefix).map_err(|_| InvalidPrefix(prefix.to_owned()))?;
    let hash = Ripemd160::digest(Sha256::digest(public_key));
    Ok(bech32::encode::<Bech32>(prefix, &hash).expect("a 20-byte address fits the Bech32 length limit"))
}
