//! Queries to the staking and slashing modules for the penalty of a double sign.

use bech32::{Bech32, Hrp};
use prost::Message;
use sha2::{Digest as _, Sha256};

use super::proto;
use crate::rpc::{CometClient, Rpc, RpcError};

/// The number of decimal places with which the SDK encodes a `Dec`, as an integer.
const DEC_PLACES: usize = 18;

/// Returns how much stake the validator with this `operator` address has lost, such as `5 of 100 stake`; `None` unless
/// the validator is tombstoned.
pub(super) async fn tombstone(rpc: &Rpc, operator: &str, denom: &str) -> Result<Option<String>, RpcError> {
    let read_validator = || query(rpc, "/cosmos.staking.v1beta1.Query/Validator", operator);
    let proto::QueryValidatorResponse { validator } = read_validator().await?;
    let proto::PubKey { key } = decode(&validator.consensus_pubkey.value)?;
    let (prefix, _) = operator.rsplit_once("valoper1").unwrap_or_default();
    let prefix = Hrp::parse_unchecked(&format!("{prefix}valcons"));
    let address = bech32::encode::<Bech32>(prefix, &Sha256::digest(key)[..20]).unwrap_or_default();
    let proto::QuerySigningInfoResponse { info } =
        query(rpc, "/cosmos.slashing.v1beta1.Query/SigningInfo", &address).await?;
    if !info.tombstoned {
        return Ok(None);
    }
    // Again, because the first response may be from before the penalty. A share is worth one token until a slash.
    let proto::Validator {
        tokens,
        delegator_shares: shares,
        ..
    } = read_validator().await?.validator;
    let whole_shares = shares
        .get(..shares.len().saturating_sub(DEC_PLACES))
        .unwrap_or_default();
    let amount = |text: &str| text.parse::<u128>().map_err(RpcError::invalid_response);
    let (staked, left) = (amount(whole_shares)?, amount(&tokens)?);
    Ok(Some(format!("{} of {staked} {denom}", staked.saturating_sub(left))))
}

async fn query<T: Message + Default>(rpc: &Rpc, path: &str, address: &str) -> Result<T, RpcError> {
    let request = proto::QueryByAddress {
        address: address.to_owned(),
    };
    let client = CometClient::new(rpc.connection());
    decode(&client.query(path, &request.encode_to_vec(), None).await?)
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, RpcError> {
    T::decode(bytes).map_err(RpcError::invalid_response)
}
