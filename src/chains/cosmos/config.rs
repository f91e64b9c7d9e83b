//! The configuration keys that trialnet itself reads.

/// The configuration key for the prefix of account addresses, such as `cosmos`.
pub(super) const BECH32_PREFIX: &str = "bech32_prefix";
/// The configuration key for the prefix of validator operator addresses, such as `cosmosvaloper`.
pub(super) const OPERATOR_PREFIX: &str = "operator_prefix";
/// The configuration key for the prefix of consensus addresses, such as `cosmosvalcons`.
pub(super) const CONSENSUS_PREFIX: &str = "consensus_prefix";
/// The configuration key for the denomination of the staking token.
pub(super) const DENOM: &str = "denom";
/// The configuration key for the version of the `gov` module's messages: `v1` or `v1beta1`.
pub(super) const GOV_VERSION: &str = "gov_version";
/// The configuration key for the price that trialnet's transactions pay for a unit of gas, such as `0.025stake`.
pub(super) const GAS_PRICE: &str = "gas_price";
/// The configuration key for whether trialnet pays more than [`GAS_PRICE`] when the `feemarket` module requires it.
pub(super) const FEE_MARKET: &str = "fee_market";
/// The configuration key for the commission rate of trialnet's validators, such as `0.1`.
pub(super) const COMMISSION_RATE: &str = "commission_rate";
/// The configuration key for the type URL of the accounts' public keys, such as `/cosmos.crypto.secp256k1.PubKey`.
pub(super) const ACCOUNT_KEY_TYPE: &str = "account_key_type";
/// The configuration key for the number of staked tokens per unit of voting power, such as `"1000000"`.
pub(super) const POWER_REDUCTION: &str = "power_reduction";

/// The configuration key for the prices below which a node rejects a transaction.
pub(super) const MINIMUM_GAS_PRICES: &str = "app.minimum-gas-prices";
/// The configuration key that sets the staking token in the genesis, which has the same effect as [`DENOM`].
pub(super) const BOND_DENOM: &str = "genesis.app_state.staking.params.bond_denom";
