//! Builds and signs Cosmos SDK transactions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bech32::{Bech32, Hrp};
use prost::Message as _;
use ripemd::Ripemd160;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_chain::keys::secp256k1::{Key, keccak};
use trialnet_model::Plan;

use super::config::COMMISSION_RATE;
use super::decimal::{self, ONE};
use super::fee::{GasPrices, coins_in_json};
use super::proto::{self, Any, Coin, any};

/// The denomination of the staking token in the SDK's own binaries.
pub(super) const STAKE: &str = "stake";
/// The number of staked tokens per unit of voting power in the SDK's own binaries.
pub(super) const DEFAULT_POWER_REDUCTION: u128 = 1_000_000;
/// The type of the accounts' public keys in the SDK's own binaries.
pub(super) const SECP256K1: &str = "/cosmos.crypto.secp256k1.PubKey";

/// The coin type of the SDK's own binaries (SLIP-44).
pub(super) const COSMOS_COIN_TYPE: u32 = 118;

/// The commission rate of a validator unless the chain requires more: 10 %.
pub(super) const DEFAULT_COMMISSION: u128 = ONE / 10;

/// The gas limit of a transaction without a memo.
pub(super) const GAS: u64 = 500_000;
const GAS_PER_BYTE: u64 = 10;
/// The protobuf value of `SIGN_MODE_DIRECT`, in which a signature covers the transaction's protobuf bytes.
const DIRECT: i32 = 1;

/// How a chain writes accounts and stakes.
#[derive(Clone, Debug)]
pub(super) struct Notation {
    /// The type URL of the accounts' public keys.
    pub(super) key_type: String,
    /// The prefix of account addresses, such as `cosmos`.
    pub(super) prefix: String,
    pub(super) operator_prefix: String,
    /// The staking token.
    pub(super) denom: String,
    /// The number of staked tokens per unit of voting power.
    pub(super) power_reduction: u128,
}

/// Returns whether keys of this type URL use Ethereum's hash for addresses and signatures. Each chain has its own
/// package for the type `ethsecp256k1`.
pub(super) fn is_ethereum_key(key_type: &str) -> bool {
    key_type.contains("ethsecp256k1")
}

/// Returns the bytes of the address of `key`, on a chain with or without Ethereum's keys.
pub(super) fn address_bytes(key: &Key, is_ethereum: bool) -> Vec<u8> {
    if is_ethereum {
        return key.account().into();
    }
    Ripemd160::digest(Sha256::digest(key.compressed_point())).to_vec()
}

/// Encodes an address in Bech32 (BIP-173). It is empty for an invalid prefix, which occurs only in a scenario that
/// validation is about to reject.
pub(super) fn encode_address(bytes: &[u8], prefix: &str) -> String {
    let prefix = Hrp::parse(prefix).ok();
    prefix.map_or_default(|prefix| bech32::encode::<Bech32>(prefix, bytes).unwrap_or_default())
}

/// A Cosmos SDK account: its signing key and its address.
pub(super) struct Account {
    key: Key,
    address: Vec<u8>,
    notation: Notation,
}

impl Account {
    pub(super) fn new(key: Key, notation: Notation) -> Self {
        let address = address_bytes(&key, is_ethereum_key(&notation.key_type));
        Self { key, address, notation }
    }

    /// Returns an account with these address bytes, which can only receive.
    pub(super) fn at(self, address: Vec<u8>) -> Self {
        Self { address, ..self }
    }

    /// Returns an amount of the staking token.
    pub(super) fn coins(&self, amount: u128) -> Coin {
        coin((self.notation.denom.clone(), amount))
    }

    /// Returns the account's Bech32 address, such as `cosmos1…`.
    pub(super) fn address(&self) -> String {
        encode_address(&self.address, &self.notation.prefix)
    }

    /// Returns the account's validator operator address, such as `cosmosvaloper1…`.
    pub(super) fn operator(&self) -> String {
        encode_address(&self.address, &self.notation.operator_prefix)
    }

    /// Returns the account's public key as a transaction names it.
    pub(super) fn public_key(&self) -> Any {
        let key = self.key.compressed_point();
        any(&self.notation.key_type, &proto::PubKey { key })
    }

    /// Returns the number of tokens to stake for a voting power. For power 0 it returns one token, because the chain
    /// jails a validator that has no stake, and a later delegation would not unjail it.
    fn stake_of(&self, power: u64) -> u128 {
        (u128::from(power) * self.notation.power_reduction).max(1)
    }

    fn sign(&self, document: &[u8]) -> Vec<u8> {
        if is_ethereum_key(&self.notation.key_type) {
            let (r, s, odd) = self.key.sign(&keccak(document));
            return [&r[..], &s, &[odd.into()]].concat();
        }
        let (r, s, _) = self.key.sign(&Sha256::digest(document).into());
        [r, s].concat()
    }
}

/// Returns the address of the account of `module`, with the same Bech32 prefix as the address `other`.
pub(super) fn module_address(other: &str, module: &str) -> String {
    let (prefix, _) = other.rsplit_once('1').unwrap_or_default();
    bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), &Sha256::digest(module)[..20]).unwrap_or_default()
}

/// The chain and account state that a signature covers.
#[derive(Clone, Debug)]
pub(super) struct SignerData<'a> {
    pub(super) chain_id: &'a str,
    /// The number that the chain assigned to the account. In genesis transactions at height 0, the SDK expects 0.
    pub(super) number: u64,
    /// The number of transactions that the account has already sent.
    pub(super) sequence: u64,
    /// The prices from which the fee is computed.
    pub(super) prices: GasPrices,
}

/// Encodes the `TxBody` of a transaction with one message.
pub(super) fn body(message: &Any, memo: &str) -> Vec<u8> {
    let messages = vec![message.clone()];
    let memo = memo.to_owned();
    proto::TxBody { messages, memo }.encode_to_vec()
}

/// Builds a transaction from an encoded `TxBody`, with an empty signature, which is enough for a simulation.
pub(super) fn build_unsigned_tx(
    body: Vec<u8>,
    gas_limit: u64,
    account: &Account,
    signer_data: &SignerData<'_>,
) -> proto::TxRaw {
    let single = proto::Single { mode: DIRECT };
    let auth_info = proto::AuthInfo {
        signer_infos: vec![proto::SignerInfo {
            public_key: account.public_key(),
            mode_info: proto::ModeInfo { single },
            sequence: signer_data.sequence,
        }],
        fee: proto::Fee {
            amount: signer_data.prices.fee(gas_limit).map(coin).collect(),
            gas_limit,
        },
    };
    proto::TxRaw {
        body,
        auth_info: auth_info.encode_to_vec(),
        signatures: vec![Vec::new()],
    }
}

/// Builds a signed transaction from an encoded `TxBody`. It pays the fee for `gas_limit`.
pub(super) fn build_tx(body: Vec<u8>, gas_limit: u64, account: &Account, signer_data: &SignerData<'_>) -> proto::TxRaw {
    let unsigned = build_unsigned_tx(body, gas_limit, account, signer_data);
    add_signature(unsigned, account, signer_data.chain_id, signer_data.number)
}

/// Signs `tx` for a chain on which `account` has this `number`. Replaces an earlier signature.
pub(super) fn add_signature(tx: proto::TxRaw, account: &Account, chain_id: &str, number: u64) -> proto::TxRaw {
    let document = proto::SignDoc {
        body: tx.body,
        auth_info: tx.auth_info,
        chain_id: chain_id.to_owned(),
        account_number: number,
    };
    proto::TxRaw {
        signatures: vec![account.sign(&document.encode_to_vec())],
        body: document.body,
        auth_info: document.auth_info,
    }
}

/// Returns the gas limit of one of trialnet's own transactions.
pub(super) fn gas(memo: &str) -> u64 {
    GAS + GAS_PER_BYTE * memo.len() as u64
}

pub(super) fn coin((denom, amount): (String, u128)) -> Coin {
    let amount = amount.to_string();
    Coin { denom, amount }
}

/// Builds a message that transfers `amount` of the staking token.
pub(super) fn send(from: &Account, to: &Account, amount: u64) -> Any {
    let send = proto::MsgSend {
        from: from.address(),
        to: to.address(),
        amount: vec![from.coins(amount.into())],
    };
    any("/cosmos.bank.v1beta1.MsgSend", &send)
}

/// Returns the commission rate of the validators that trialnet creates, in multiples of 10^-18.
pub(super) fn commission(plan: &Plan) -> u128 {
    let rate = plan.network.config.get(COMMISSION_RATE);
    rate.and_then(decimal::from_json).unwrap_or(DEFAULT_COMMISSION)
}

/// A validator to create: its moniker, its consensus key (in Base64) and its voting power.
pub(super) struct Candidate<'a> {
    pub(super) moniker: &'a str,
    pub(super) key: &'a str,
    pub(super) power: u64,
    /// The commission rate, in multiples of 10^-18.
    pub(super) commission: u128,
}

impl Candidate<'_> {
    /// Returns the commission rate, the maximum rate and the maximum daily change, in multiples of 10^-18.
    fn rates(&self) -> [u128; 3] {
        [self.commission, self.commission.max(ONE / 5), ONE / 100]
    }

    fn key_type_url(&self) -> String {
        format!(
            "/cosmos.crypto.{}.PubKey",
            crate::cometbft::consensus_key::type_of_public(self.key)
        )
    }

    /// Builds the message that creates this validator, with `account` as its operator.
    pub(super) fn message(&self, account: &Account) -> Any {
        let [rate, max_rate, max_change] = self.rates().map(|rate| rate.to_string());
        let moniker = self.moniker.to_owned();
        let key = BASE64.decode(self.key).unwrap_or_default();
        let create = proto::MsgCreateValidator {
            description: proto::Description { moniker },
            commission: proto::CommissionRates {
                rate,
                max_rate,
                max_change,
            },
            min_self_delegation: "1".to_owned(),
            delegator: account.address(),
            validator: account.operator(),
            pubkey: any(&self.key_type_url(), &proto::PubKey { key }),
            value: account.coins(account.stake_of(self.power)),
        };
        any("/cosmos.staking.v1beta1.MsgCreateValidator", &create)
    }

    /// Builds the signed transaction that creates this validator in the genesis, in JSON. `number` is the account
    /// number that the signature covers, and `prices` give the fee.
    pub(super) fn genesis_tx(&self, account: &Account, number: u64, chain_id: &str, prices: GasPrices) -> Value {
        let fee = coins_in_json(prices.fee(GAS));
        let signer_data = SignerData {
            chain_id,
            number,
            sequence: 0,
            prices,
        };
        let tx = build_tx(body(&self.message(account), ""), GAS, account, &signer_data);
        let [rate, max_rate, change] = self.rates().map(decimal::format);
        let public_key = BASE64.encode(account.key.compressed_point());
        json!({
            "body": {
                "messages": [{
                    "@type": "/cosmos.staking.v1beta1.MsgCreateValidator",
                    "description": {
                        "moniker": self.moniker, "identity": "", "website": "", "security_contact": "", "details": "",
                    },
                    "commission": { "rate": rate, "max_rate": max_rate, "max_change_rate": change },
                    "min_self_delegation": "1",
                    "delegator_address": account.address(),
                    "validator_address": account.operator(),
                    "pubkey": { "@type": self.key_type_url(), "key": self.key },
                    "value": { "denom": account.notation.denom, "amount": account.stake_of(self.power).to_string() },
                }],
                "memo": "",
                "timeout_height": "0",
                "extension_options": [],
                "non_critical_extension_options": [],
            },
            "auth_info": {
                "signer_infos": [{
                    "public_key": { "@type": account.notation.key_type, "key": public_key },
                    "mode_info": { "single": { "mode": "SIGN_MODE_DIRECT" } },
                    "sequence": "0",
                }],
                "fee": { "amount": fee, "gas_limit": GAS.to_string(), "payer": "", "granter": "" },
            },
            "signatures": [BASE64.encode(&tx.signatures[0])],
        })
    }
}

/// Builds the delegation or undelegation that changes a validator's power from `before` to `after`.
pub(super) fn restake(account: &Account, before: u64, after: u64) -> Any {
    let name = if after > before { "MsgDelegate" } else { "MsgUndelegate" };
    let stake = proto::MsgDelegate {
        delegator: account.address(),
        validator: account.operator(),
        amount: account.coins(account.stake_of(before).abs_diff(account.stake_of(after))),
    };
    any(&format!("/cosmos.staking.v1beta1.{name}"), &stake)
}

/// Builds the message that unjails a validator.
pub(super) fn unjail(account: &Account) -> Any {
    let validator = account.operator();
    any("/cosmos.slashing.v1beta1.MsgUnjail", &proto::MsgUnjail { validator })
}

#[cfg(test)]
pub(super) mod tests {
    use trialnet_chain::keys::Purpose;
    use trialnet_model::KeySeed;

    use super::*;

    fn notation() -> Notation {
        crate::cosmos::accounts::notation(&trialnet_samples::plan("cosmos-sdk", 1, 0))
    }

    fn derive(name: &str) -> Account {
        Account::new(Key::derive(KeySeed::Public(7), Purpose::Account, name), notation())
    }

    pub(in crate::cosmos) fn account() -> Account {
        derive("operator")
    }

    fn signed_tx(message: &Any, memo: &str, account: &Account, signer_data: &SignerData<'_>) -> Vec<u8> {
        build_tx(body(message, memo), gas(memo), account, signer_data).encode_to_vec()
    }

    /// Returns the hash of a signed transaction. `number` is both the account number and the sequence.
    pub(in crate::cosmos) fn hash_signed(message: &Any, memo: &str, number: u64) -> String {
        let signer_data = SignerData {
            chain_id: "a-chain",
            number,
            sequence: number,
            prices: GasPrices::default(),
        };
        hex::encode(Sha256::digest(signed_tx(message, memo, &account(), &signer_data)))
    }

    #[test]
    fn transaction_bytes_are_stable() {
        let (account, receiver) = (account(), derive("receiver"));
        let candidate = Candidate {
            moniker: "validator-0",
            key: "O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik=",
            power: 10,
            commission: DEFAULT_COMMISSION,
        };
        let hashes = [
            hash_signed(&send(&account, &receiver, 1), "", 0),
            hash_signed(&send(&account, &receiver, 1), &"memo".repeat(50), 300),
            hash_signed(&candidate.message(&account), "", 0),
            hash_signed(&restake(&account, 10, 25), "", 1),
            hash_signed(&restake(&account, 10, 0), "", 2),
            hash_signed(&unjail(&account), "", 3),
        ];
        assert_eq!(
            hashes,
            [
                "d8e5161ffd3833bc49766f3b3338e22aa8ce2c6d90846715d24dc79f20f39d63",
                "e2e8a9c25dd2a16a717909c6db82bd063250894efe654fd85d814eab1a4a673a",
                "4239cb34ddfa9d5afb402c02ccec79cacad024ed42da4f0dc89224362c1f3e6d",
                "a5a616ea5691dd439f8ccd251c0d4559b9df9de1770291f1d5a98537e8e61ccd",
                "38ef501cdda00dfb923689205cd1912d7b157b7bec3897e68aa7bd14ba27f9ff",
                "7f5b062031da1e95c877c45d6af3c082bfa06abfd9a4cd38783e6f98f1660681"
            ]
        );
    }

    /// Uses the first of the SDK's key test vectors (`crypto/hd/testdata/test.json`).
    #[test]
    fn account_matches_sdk_test_vector() {
        let key = "91bba8805845210665d7a9c5aff63ef69f7604fbeddb485706d31f04458f572c";
        let key = Key::from_bytes(&hex::decode(key).unwrap().try_into().unwrap()).unwrap();
        let account = Account::new(key, notation());
        assert_eq!(
            hex::encode(account.key.compressed_point()),
            "0210ddc89abc90bbcbec8c63f5a4ebb016b58063b9d1a77854502042bdfcac5e51"
        );
        for (prefix, address) in [("cosmos", account.address()), ("cosmosvaloper", account.operator())] {
            let (hrp, bytes) = bech32::decode(&address).unwrap();
            assert_eq!(hrp.as_str(), prefix);
            assert_eq!(hex::encode(bytes), "72e7d6e9cfa899043a0783752a4876423f8effb8");
        }
    }

    #[test]
    fn json_and_protobuf_forms_have_the_same_signature() {
        let account = account();
        let candidate = Candidate {
            moniker: "validator-0",
            key: "O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik=",
            power: 10,
            commission: DEFAULT_COMMISSION,
        };
        let genesis = candidate.genesis_tx(&account, 0, "a-chain", GasPrices::default());
        let signer_data = SignerData {
            chain_id: "a-chain",
            number: 0,
            sequence: 0,
            prices: GasPrices::default(),
        };
        let sent = signed_tx(&candidate.message(&account), "", &account, &signer_data);
        let signature = BASE64.decode(genesis["signatures"][0].as_str().unwrap()).unwrap();
        assert_eq!(signature.len(), 64);
        assert!(sent.ends_with(&signature));
        assert_eq!(genesis["body"]["messages"][0]["value"]["amount"], "10000000");
        let other = SignerData {
            sequence: 1,
            ..signer_data.clone()
        };
        assert_ne!(sent, signed_tx(&candidate.message(&account), "", &account, &other));
    }
}
