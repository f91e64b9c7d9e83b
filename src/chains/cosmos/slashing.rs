//! Queries to the staking and slashing modules about penalties.

use bech32::{Bech32, Hrp};
use trialnet_model::{Network, Plan};
use trialnet_rpc::{Rpc, RpcError};

use super::accounts::{consensus_prefix, denom};
use super::query::decode;
use super::{decimal, proto};
use crate::cometbft::consensus_key;

/// The number of decimal places with which the SDK encodes a `Dec`, as an integer.
const DEC_PLACES: usize = 18;

/// Returns how much stake the validator with this `operator` address has lost, such as `5 of 100 stake`; `None` unless
/// the validator is tombstoned.
pub(super) async fn tombstone(plan: &Plan, rpc: &Rpc, operator: &str) -> Result<Option<String>, RpcError> {
    if !read_signing_info(plan, rpc, operator).await?.tombstoned {
        return Ok(None);
    }
    // A share is worth one token until a slash.
    let proto::Validator {
        tokens,
        delegator_shares: shares,
        ..
    } = read_validator(rpc, operator).await?;
    let whole_shares = shares
        .get(..shares.len().saturating_sub(DEC_PLACES))
        .unwrap_or_default();
    let staked: u128 = whole_shares.parse().map_err(RpcError::invalid_response)?;
    let left: u128 = tokens.parse().map_err(RpcError::invalid_response)?;
    Ok(Some(format!(
        "{} of {staked} {}",
        staked.saturating_sub(left),
        denom(plan)
    )))
}

/// Returns the Unix time in seconds after which the validator with this `operator` address can be unjailed.
pub(super) async fn jailed_until(plan: &Plan, rpc: &Rpc, operator: &str) -> Result<u64, RpcError> {
    Ok(read_signing_info(plan, rpc, operator).await?.jailed_until.seconds + 1)
}

/// Returns the stake that remains of `tokens` after a slash for downtime, which is a fraction of the voting power.
pub(super) fn slash_for_downtime(network: &Network, tokens: u128) -> u128 {
    let fraction = network
        .config
        .get("genesis.app_state.slashing.params.slash_fraction_downtime");
    let scaled = fraction.and_then(decimal::from_json).unwrap_or(0);
    let reduction = super::accounts::power_reduction(network);
    let slashed = (tokens / reduction).saturating_mul(scaled) / (decimal::ONE / reduction);
    tokens.saturating_sub(slashed)
}

async fn read_validator(rpc: &Rpc, operator: &str) -> Result<proto::Validator, RpcError> {
    let response: proto::QueryValidatorResponse =
        query(rpc, "/cosmos.staking.v1beta1.Query/Validator", operator).await?;
    Ok(response.validator)
}

async fn read_signing_info(plan: &Plan, rpc: &Rpc, operator: &str) -> Result<proto::SigningInfo, RpcError> {
    let proto::PubKey { key } = decode(&read_validator(rpc, operator).await?.consensus_pubkey.value)?;
    let prefix = Hrp::parse_unchecked(&consensus_prefix(plan));
    let address = bech32::encode::<Bech32>(prefix, &consensus_key::address_of(&key)).unwrap_or_default();
    let response: proto::QuerySigningInfoResponse =
        query(rpc, "/cosmos.slashing.v1beta1.Query/SigningInfo", &address).await?;
    Ok(response.info)
}

async fn query<T: prost::Message + Default>(rpc: &Rpc, method: &str, address: &str) -> Result<T, RpcError> {
    let address = address.to_owned();
    super::query::query(rpc, method, &proto::QueryByAddress { address }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slash_takes_a_fraction_of_the_whole_voting_power() {
        let mut network = Network::default();
        assert_eq!(slash_for_downtime(&network, 10_000_000), 10_000_000);
        network.config.insert(
            "genesis.app_state.slashing.params.slash_fraction_downtime".into(),
            "0.01".into(),
        );
        assert_eq!(slash_for_downtime(&network, 10_000_000), 9_900_000);
        assert_eq!(slash_for_downtime(&network, 9_900_000), 9_810_000);
    }
}
