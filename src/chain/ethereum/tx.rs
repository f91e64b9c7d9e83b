//! Transactions: transfers that carry bytes, contracts and calls of them, each signed with the key of an account that the genesis funds.

use super::keys::{Key, keccak};
use super::rlp::{big, bytes, list, number};

/// What a transfer pays for a unit of gas: a hundred times what the first block asks for, which with empty blocks only falls.
const GAS_PRICE: u64 = 100_000_000_000;
/// The gas of a transfer, and of a byte that it carries.
const TRANSFER: u64 = 21_000;
const BYTE: u64 = 16;
/// What a contract may use to be made, or in a call: enough for the largest one, and below the ether that geth lets a transaction cost.
const CODE: u64 = 9_000_000;

/// What an account sends.
pub(super) struct Transaction<'a> {
    /// The number of the account's transactions before.
    pub(super) nonce: u64,
    /// Who gets it; `None`: it makes a contract.
    pub(super) to: Option<[u8; 20]>,
    /// What it carries along.
    pub(super) data: &'a [u8],
    pub(super) chain_id: u64,
}

impl Transaction<'_> {
    /// The signed bytes of what moves one wei, as EIP-155 has it.
    pub(super) fn signed(&self, key: &Key) -> Vec<u8> {
        self.signed_with(key, GAS_PRICE, TRANSFER + BYTE * self.data.len() as u64, 1)
    }

    /// The same of what moves nothing and runs code.
    pub(super) fn signed_for_code(&self, key: &Key) -> Vec<u8> {
        self.signed_with(key, GAS_PRICE, CODE, 0)
    }

    fn signed_with(&self, key: &Key, price: u64, gas: u64, value: u64) -> Vec<u8> {
        let head = [
            number(self.nonce),
            number(price),
            number(gas),
            bytes(self.to.as_ref().map_or(&[][..], |to| &to[..])),
            number(value),
            bytes(self.data),
        ]
        .concat();
        let unsigned = [head.clone(), number(self.chain_id), number(0), number(0)].concat();
        let (r, s, odd) = key.sign(&keccak(&list(&unsigned)));
        let v = 2 * self.chain_id + 35 + u64::from(odd);
        list(&[head, number(v), big(&r), big(&s)].concat())
    }
}

/// Where the contract is that an account has made with its first transaction.
pub(super) fn made_by(account: &[u8; 20]) -> [u8; 20] {
    let hash = keccak(&list(&[bytes(account), number(0)].concat()));
    let mut address = [0; 20];
    address.copy_from_slice(&hash[12..]);
    address
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ethereum::keys;

    /// An account whose contracts are known from the main network.
    #[test]
    fn a_contract_is_where_its_maker_says() {
        let account = hex::decode("6ac7ea33f8831ea9dcc53393aaa88b25a785dbf0").unwrap();
        let contract = made_by(&account.try_into().unwrap());
        assert_eq!(hex::encode(contract), "cd234a471b72ba2f1ccf0a70fcaba648a5eecd8d");
    }

    /// The example in EIP-155.
    #[test]
    fn as_eip_155_signs() {
        let transfer = Transaction {
            nonce: 9,
            to: Some([0x35; 20]),
            data: &[],
            chain_id: 1,
        };
        let key = keys::of_private([0x46; 32]);
        let signed = transfer.signed_with(&key, 20_000_000_000, 21_000, 1_000_000_000_000_000_000);
        assert_eq!(
            hex::encode(signed),
            "f86c098504a817c800825208943535353535353535353535353535353535353535880de0b6b3a76400008025a028ef61340bd939bc2195fe537567866003e1a15d\
             3c71ff63e1590620aa636276a067cbe9d8997f761aecb703304b3800ccf555c9f3dc64214b297fb1966a3b6d83"
        );
    }
}
