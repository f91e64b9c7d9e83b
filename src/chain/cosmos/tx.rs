//! Transactions of the Cosmos SDK: messages in Protocol Buffers, each signed by the account that it is of.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bech32::{Bech32, Hrp};
use ripemd::Ripemd160;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::proto::{Message, any};
use crate::ethereum::keys::Key;
use crate::keys::Purpose;

/// The token that is staked, as the SDK's own programs call it.
pub(super) const STAKE: &str = "stake";
/// Of it as many are one voting power (`DefaultPowerReduction`).
pub(super) const OF_POWER: u128 = 1_000_000;

/// What any of the transactions here may use, and what each byte costs besides.
const GAS: u64 = 500_000;
const GAS_OF_BYTE: u64 = 10;
/// `SIGN_MODE_DIRECT`: what is signed is what is sent.
const DIRECT: u64 = 1;

/// An account.
pub(super) struct Account {
    key: Key,
    prefix: String,
}

impl Account {
    /// That of a name, on a chain whose addresses begin so.
    pub(super) fn derive(seed: u64, name: &str, prefix: &str) -> Self {
        Self {
            key: Key::derive(seed, Purpose::Account, name),
            prefix: prefix.to_owned(),
        }
    }

    /// Its address.
    pub(super) fn address(&self) -> String {
        self.bech32(&self.prefix)
    }

    /// The same account as a validator's operator.
    pub(super) fn operator(&self) -> String {
        self.bech32(&format!("{}valoper", self.prefix))
    }

    /// BIP-173 around the RIPEMD-160 of the SHA-256 of the public key.
    fn bech32(&self, prefix: &str) -> String {
        let hash = Ripemd160::digest(Sha256::digest(self.public()));
        let prefix = Hrp::parse(prefix).unwrap_or(Hrp::parse_unchecked("cosmos"));
        bech32::encode::<Bech32>(prefix, &hash).expect("20 bytes are short enough")
    }

    /// The public key in its short form: whether y is odd, and x.
    fn public(&self) -> [u8; 33] {
        let point = self.key.point();
        let mut short = [2 + (point[63] & 1); 33];
        short[1..].copy_from_slice(&point[..32]);
        short
    }
}

/// What a transaction is signed for.
#[derive(Clone, Debug)]
pub(super) struct For<'a> {
    pub(super) chain_id: &'a str,
    /// The account's number on that chain; 0 in the genesis.
    pub(super) number: u64,
    /// How many transactions the account has made before.
    pub(super) sequence: u64,
}

/// A transaction of one message.
pub(super) fn signed(message: &Message, memo: &str, account: &Account, of: &For<'_>) -> Vec<u8> {
    let (body, auth, signature) = parts(message, memo, account, of);
    let raw = Message::default().bytes(1, &body).bytes(2, &auth).bytes(3, signature);
    raw.as_ref().to_vec()
}

fn parts(message: &Message, memo: &str, account: &Account, of: &For<'_>) -> (Message, Message, Vec<u8>) {
    let body = Message::default().bytes(1, message).bytes(2, memo);
    let key = any(
        "/cosmos.crypto.secp256k1.PubKey",
        &Message::default().bytes(1, account.public()),
    );
    let mode = Message::default().bytes(1, Message::default().number(1, DIRECT));
    let signer = Message::default().bytes(1, key).bytes(2, mode).number(3, of.sequence);
    let fee = Message::default().number(2, gas(memo));
    let auth = Message::default().bytes(1, signer).bytes(2, fee);
    let document = Message::default()
        .bytes(1, &body)
        .bytes(2, &auth)
        .bytes(3, of.chain_id)
        .number(4, of.number);
    let (r, s, _) = account.key.sign(&Sha256::digest(&document).into());
    (body, auth, [r, s].concat())
}

fn gas(memo: &str) -> u64 {
    GAS + GAS_OF_BYTE * memo.len() as u64
}

pub(super) fn coins(amount: u128) -> Message {
    Message::default().bytes(1, STAKE).bytes(2, amount.to_string())
}

/// Moves one token.
pub(super) fn send(from: &Account, to: &Account) -> Message {
    let send = Message::default()
        .bytes(1, from.address())
        .bytes(2, to.address())
        .bytes(3, coins(1));
    any("/cosmos.bank.v1beta1.MsgSend", &send)
}

/// A validator as its operator makes it: what it is called, its consensus key (ed25519, in base64) and its power.
pub(super) struct Candidate<'a> {
    pub(super) moniker: &'a str,
    pub(super) key: &'a str,
    pub(super) power: u64,
}

impl Candidate<'_> {
    /// Rates of commission, which nobody here lives on: now, at most, and the most that a day may change.
    const RATES: [&'static str; 3] = ["0.100000000000000000", "0.200000000000000000", "0.010000000000000000"];

    fn stake(&self) -> u128 {
        stake_of(self.power)
    }

    /// The message that makes it a validator.
    pub(super) fn message(&self, account: &Account) -> Message {
        // Decimals are written as whole numbers of 10^-18.
        let rate = |at: usize| Self::RATES[at].replace('.', "").trim_start_matches('0').to_owned();
        let rates = Message::default().bytes(1, rate(0)).bytes(2, rate(1)).bytes(3, rate(2));
        let key = Message::default().bytes(1, BASE64.decode(self.key).unwrap_or_default());
        let create = Message::default()
            .bytes(1, Message::default().bytes(1, self.moniker))
            .bytes(2, rates)
            .bytes(3, "1")
            .bytes(4, account.address())
            .bytes(5, account.operator())
            .bytes(6, any("/cosmos.crypto.ed25519.PubKey", &key))
            .bytes(7, coins(self.stake()));
        any("/cosmos.staking.v1beta1.MsgCreateValidator", &create)
    }

    /// The same, signed, as it stands in a genesis: in JSON, of which the chain makes the bytes again that were signed.
    /// `number` is the account number that the signature covers.
    pub(super) fn in_genesis(&self, account: &Account, number: u64, chain_id: &str) -> Value {
        let of = For {
            chain_id,
            number,
            sequence: 0,
        };
        let (_, _, signature) = parts(&self.message(account), "", account, &of);
        let [rate, most, change] = Self::RATES;
        json!({
            "body": {
                "messages": [{
                    "@type": "/cosmos.staking.v1beta1.MsgCreateValidator",
                    "description": {
                        "moniker": self.moniker, "identity": "", "website": "", "security_contact": "", "details": "",
                    },
                    "commission": { "rate": rate, "max_rate": most, "max_change_rate": change },
                    "min_self_delegation": "1",
                    "delegator_address": account.address(),
                    "validator_address": account.operator(),
                    "pubkey": { "@type": "/cosmos.crypto.ed25519.PubKey", "key": self.key },
                    "value": { "denom": STAKE, "amount": self.stake().to_string() },
                }],
                "memo": "",
                "timeout_height": "0",
                "extension_options": [],
                "non_critical_extension_options": [],
            },
            "auth_info": {
                "signer_infos": [{
                    "public_key": { "@type": "/cosmos.crypto.secp256k1.PubKey", "key": BASE64.encode(account.public()) },
                    "mode_info": { "single": { "mode": "SIGN_MODE_DIRECT" } },
                    "sequence": "0",
                }],
                "fee": { "amount": [], "gas_limit": gas("").to_string(), "payer": "", "granter": "" },
            },
            "signatures": [BASE64.encode(signature)],
        })
    }
}

/// What is staked for a voting power. For none a single token stays: without it the chain would jail the validator, and want more than a stake to have it back.
fn stake_of(power: u64) -> u128 {
    (u128::from(power) * OF_POWER).max(1)
}

/// Stakes so much more with a validator, or takes so much back, that it comes from one voting power to another.
pub(super) fn restake(account: &Account, before: u64, after: u64) -> Message {
    let name = if after > before { "MsgDelegate" } else { "MsgUndelegate" };
    let stake = Message::default()
        .bytes(1, account.address())
        .bytes(2, account.operator())
        .bytes(3, coins(stake_of(before).abs_diff(stake_of(after))));
    any(&format!("/cosmos.staking.v1beta1.{name}"), &stake)
}

/// Asks for a jailed validator to be let out.
pub(super) fn unjail(account: &Account) -> Message {
    any(
        "/cosmos.slashing.v1beta1.MsgUnjail",
        &Message::default().bytes(1, account.operator()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of the vectors with which the SDK tests its keys (`crypto/hd/testdata/test.json`).
    #[test]
    fn a_known_account() {
        let key = "91bba8805845210665d7a9c5aff63ef69f7604fbeddb485706d31f04458f572c";
        let account = Account {
            key: crate::ethereum::keys::of_private(hex::decode(key).unwrap().try_into().unwrap()),
            prefix: "cosmos".to_owned(),
        };
        assert_eq!(
            hex::encode(account.public()),
            "0210ddc89abc90bbcbec8c63f5a4ebb016b58063b9d1a77854502042bdfcac5e51"
        );
        for (prefix, address) in [("cosmos", account.address()), ("cosmosvaloper", account.operator())] {
            let (hrp, bytes) = bech32::decode(&address).unwrap();
            assert_eq!(hrp.as_str(), prefix);
            assert_eq!(hex::encode(bytes), "72e7d6e9cfa899043a0783752a4876423f8effb8");
        }
    }

    #[test]
    fn the_same_is_signed_in_both_forms() {
        let account = Account::derive(7, "operator", "cosmos");
        let candidate = Candidate {
            moniker: "validator-0",
            key: "O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik=",
            power: 10,
        };
        let genesis = candidate.in_genesis(&account, 0, "a-chain");
        let of = For {
            chain_id: "a-chain",
            number: 0,
            sequence: 0,
        };
        let sent = signed(&candidate.message(&account), "", &account, &of);
        let signature = BASE64.decode(genesis["signatures"][0].as_str().unwrap()).unwrap();
        assert_eq!(signature.len(), 64);
        assert!(sent.ends_with(&signature));
        assert_eq!(genesis["body"]["messages"][0]["value"]["amount"], "10000000");
        let other = For { sequence: 1, ..of };
        assert_ne!(sent, signed(&candidate.message(&account), "", &account, &other));
    }
}
