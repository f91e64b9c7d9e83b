//! Builds and signs transfers, contract deployments and contract calls from accounts that the genesis funds.

use alloy_rlp::Encodable;
use trialnet_chain::keys::secp256k1::{Key, keccak};

/// The gas price of a legacy transaction in wei: 100 times the first block's base fee, which may rise.
const GAS_PRICE: u64 = 100_000_000_000;
/// The type of a transaction with dynamic fees (EIP-1559).
const DYNAMIC_FEE_TYPE: u8 = 2;
/// The priority fee per gas in wei, which such a transaction pays on top of its block's base fee.
const PRIORITY_FEE: u64 = 2_000_000_000;
/// The most that such a transaction offers in total, in wei. By default, nodes refuse offers above one ether.
const MAX_TOTAL_FEE: u64 = 900_000_000_000_000_000;
/// The gas that a transfer without data uses.
const TRANSFER_GAS: u64 = 21_000;
/// The gas per byte of a transfer's data since Prague (EIP-7623). Earlier forks charge less.
const GAS_PER_BYTE: u64 = 40;
/// The gas limit of a contract deployment or call. It suffices to deploy a contract of the maximum size, and keeps the
/// fee below geth's cap per transaction.
const CONTRACT_GAS: u64 = 9_000_000;
/// The gas limit of a transaction whose estimate has failed. It may still succeed after a pending one.
const FALLBACK_GAS: u64 = 2_000_000;

/// The most that a transaction may pay.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Offer {
    /// The gas limit.
    pub(super) gas: u64,
    /// The highest price of a unit of gas, in wei.
    pub(super) price: u64,
}

impl Offer {
    /// Adds a margin to a node's estimates: of the gas, if that has succeeded, and of the `price` of a unit of gas in
    /// wei. The sender can pay the result with the wei that are `left` beside the transaction's value. `None` is left
    /// after an overdraft, which the node must get the chance to reject.
    ///
    /// # Errors
    /// The lowest fee in wei, if the sender cannot pay it.
    pub(super) fn at_market(estimate: Option<u64>, price: u128, left: Option<u128>) -> Result<Self, u128> {
        let price = u64::try_from(price).unwrap_or(u64::MAX);
        let price = price.saturating_mul(2).saturating_add(PRIORITY_FEE);
        let needed = estimate.unwrap_or(TRANSFER_GAS);
        let affordable = left.map_or(u128::MAX, |left| left / u128::from(price));
        if affordable < u128::from(needed) {
            return Err(u128::from(needed) * u128::from(price));
        }
        let wanted = estimate.map_or(FALLBACK_GAS, |gas| gas.saturating_add(gas / 2));
        let gas = wanted.min(u64::try_from(affordable).unwrap_or(u64::MAX));
        Ok(Self { gas, price })
    }
}

/// An unsigned Ethereum transaction: a transfer, a contract deployment or a contract call.
pub(super) struct Transaction<'a> {
    /// The number of transactions that the account has already sent.
    pub(super) nonce: u64,
    /// The recipient, or `None` to deploy a contract.
    pub(super) to: Option<[u8; 20]>,
    /// The contract code to deploy, the input of a call, or the payload of a transfer.
    pub(super) data: &'a [u8],
    pub(super) chain_id: u64,
    /// Whether the transaction has a fixed gas price (EIP-155) instead of dynamic fees (EIP-1559).
    pub(super) is_legacy: bool,
}

impl Transaction<'_> {
    /// Signs the transaction as a transfer of `value` wei.
    pub(super) fn sign_transfer(&self, key: &Key, value: u64) -> Vec<u8> {
        self.sign(key, TRANSFER_GAS + GAS_PER_BYTE * self.data.len() as u64, value)
    }

    /// Signs the transaction as a deployment or call with no value.
    pub(super) fn sign_contract_tx(&self, key: &Key) -> Vec<u8> {
        self.sign(key, CONTRACT_GAS, 0)
    }

    /// Signs the transaction with a gas limit and a value in wei.
    ///
    /// With dynamic fees, the sender pays its block's base fee, whatever the offer. The highest offer that nodes accept
    /// therefore follows the base fee as far as possible, without a query.
    fn sign(&self, key: &Key, gas: u64, value: u64) -> Vec<u8> {
        let offer = if self.is_legacy { GAS_PRICE } else { MAX_TOTAL_FEE / gas };
        self.sign_with_offer(key, gas, offer, value.into())
    }

    /// Signs the transaction with an offer of `max_fee` wei per unit of gas.
    pub(super) fn sign_with_offer(&self, key: &Key, gas: u64, max_fee: u64, value: u128) -> Vec<u8> {
        if self.is_legacy {
            return self.sign_legacy(key, max_fee, gas, value);
        }
        let to = self.recipient();
        let access_list = Vec::<u64>::new();
        let fields: &[&dyn Encodable] = &[
            &self.chain_id,
            &self.nonce,
            &PRIORITY_FEE,
            &max_fee,
            &gas,
            &to,
            &value,
            &self.data,
            &access_list,
        ];
        let (r, s, odd) = key.sign(&keccak(&encode_typed(fields, &[])));
        encode_typed(fields, &[&odd, &strip_zeros(&r), &strip_zeros(&s)])
    }

    fn sign_legacy(&self, key: &Key, price: u64, gas: u64, value: u128) -> Vec<u8> {
        let fields: &[&dyn Encodable] = &[&self.nonce, &price, &gas, &self.recipient(), &value, &self.data];
        let (r, s, odd) = key.sign(&keccak(&encode_list(fields, &[&self.chain_id, &0_u64, &0_u64])));
        let v = 2 * self.chain_id + 35 + u64::from(odd);
        encode_list(fields, &[&v, &strip_zeros(&r), &strip_zeros(&s)])
    }

    /// Returns the recipient's address, which is empty for a deployment.
    fn recipient(&self) -> &[u8] {
        self.to.as_ref().map_or(&[], |to| to)
    }
}

/// Encodes `fields` and then `suffix` as one RLP list.
fn encode_list(fields: &[&dyn Encodable], suffix: &[&dyn Encodable]) -> Vec<u8> {
    alloy_rlp::encode([fields, suffix].concat())
}

/// Encodes a transaction with dynamic fees: its type, and then the list of [`encode_list`].
fn encode_typed(fields: &[&dyn Encodable], suffix: &[&dyn Encodable]) -> Vec<u8> {
    [vec![DYNAMIC_FEE_TYPE], encode_list(fields, suffix)].concat()
}

/// Removes the leading zeros of a big-endian number, as RLP requires.
fn strip_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Returns the address of the contract that `account` deploys with its first transaction (nonce 0).
pub(super) fn contract_address(account: &[u8; 20]) -> [u8; 20] {
    let hash = keccak(&encode_list(&[account, &0_u64], &[]));
    hash[12..].try_into().expect("20 of 32 bytes")
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_sender_can_pay_the_offer_unless_the_value_is_an_overdraft() {
        let fee = |gas: u64| u128::from(gas * PRIORITY_FEE);
        let gas = |estimate, left| Offer::at_market(estimate, 0, left).map(|offer| offer.gas);
        assert_eq!(gas(Some(30_000), Some(fee(900_000))), Ok(45_000));
        assert_eq!(gas(None, Some(fee(900_000))), Ok(900_000));
        assert_eq!(gas(None, None), Ok(FALLBACK_GAS));
        assert_eq!(gas(Some(30_000), Some(fee(29_999))), Err(fee(30_000)));
    }

    /// Uses an account whose contract addresses are known from mainnet.
    #[test]
    fn contract_address_derives_from_the_deployer() {
        let account = hex::decode("6ac7ea33f8831ea9dcc53393aaa88b25a785dbf0").unwrap();
        let contract = contract_address(&account.try_into().unwrap());
        assert_eq!(hex::encode(contract), "cd234a471b72ba2f1ccf0a70fcaba648a5eecd8d");
    }

    #[test]
    fn dynamic_fees_are_encoded_as_in_eip_1559() {
        let transfer = Transaction {
            nonce: 9,
            to: Some([0x35; 20]),
            data: &[],
            chain_id: 1,
            is_legacy: false,
        };
        let signed = transfer.sign_transfer(&Key::from_bytes(&[0x46; 32]).unwrap(), 1);
        // The chain ID, nonce, priority fee, maximum fee, gas, recipient, value, data and access list.
        let fields = format!(
            "0109847735940086{:012x}82520894{}0180c0",
            MAX_TOTAL_FEE / 21_000,
            "35".repeat(20)
        );
        assert_eq!(signed[..2], [2, 0xf8]);
        assert!(hex::encode(&signed[3..]).starts_with(&fields), "{signed:x?}");
    }

    /// The example in EIP-155.
    #[test]
    fn signature_matches_eip_155_example() {
        let transfer = Transaction {
            nonce: 9,
            to: Some([0x35; 20]),
            data: &[],
            chain_id: 1,
            is_legacy: true,
        };
        let key = Key::from_bytes(&[0x46; 32]).unwrap();
        let signed = transfer.sign_legacy(&key, 20_000_000_000, 21_000, 1_000_000_000_000_000_000);
        assert_eq!(
            hex::encode(signed),
            "f86c098504a817c800825208943535353535353535353535353535353535353535880de0b6b3a76400008025a028ef61340bd939bc2195fe537567866003e1a15d3c71ff63e1590620aa636276a067cbe9d8997f761aecb703304b3800ccf555c9f3dc64214b297fb1966a3b6d83"
        );
    }
}
