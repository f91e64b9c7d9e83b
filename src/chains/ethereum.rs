//! What all Ethereum networks share: funded accounts and signed transactions.

mod tx;

use std::ops::RangeInclusive;

use serde_json::{Value, json};
use trialnet_chain::accounts::{account_key, parse_wei};
use trialnet_chain::keys::Purpose;
use trialnet_chain::keys::secp256k1::{Key, keccak};
use trialnet_chain::network::network_id;
use trialnet_chain::tx::{funded_name, sender, senders};
use trialnet_chain::workload::{Bank, SignedTransfer, TransferBalances};
use trialnet_chain::{Accounts, Contracts, Transactions};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{Call, Load, Plan};
use trialnet_rpc::{BatchFuture, EthClient, Rpc, RpcError, RpcFuture};

use self::tx::Transaction;

/// The balance of each sender in the genesis, in wei: a million ether.
pub(crate) const BALANCE: u128 = 1_000_000 * 10_u128.pow(18);

/// The transactions, contracts and accounts of any Ethereum network whose genesis uses `genesis_alloc` and
/// `network_id`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signer;

impl Transactions for Signer {
    /// Builds a transfer with `text` as its data. Its sender and recipient are accounts reserved for the step `id`.
    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8> {
        transfer(plan, id, 0, text.as_bytes())
    }

    /// Sends a contract call, or a transfer with `load.size` bytes of data.
    ///
    /// The nonce is queried from the node instead of counted locally, because a lost transaction would leave a gap in
    /// the nonces that blocks all later transactions.
    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, numbers: &'a [u64]) -> BatchFuture<'a> {
        Box::pin(async move {
            let sender = sender(load, numbers[0]);
            let address = account(plan, &sender).address();
            let first = match create_client(plan, rpc).nonce(&address).await {
                Ok(nonce) => nonce,
                Err(error) => return vec![Err(error); numbers.len()],
            };
            let mut txs = Vec::new();
            for nonce in (first..).take(numbers.len()) {
                txs.push(match &load.call {
                    Some(Call { contract, input }) => deploy_or_call(plan, &sender, nonce, Some(contract), input),
                    None => transfer(plan, &sender, nonce, &vec![b'x'; load.size]),
                });
            }
            rpc.send_txs(&txs).await
        })
    }
}

impl Bank for Signer {
    fn sign_transfer(&self, plan: &Plan, sender: &str, nonce: u64, amount: u64, size: usize) -> SignedTransfer {
        let to = Some(receiver(plan, sender).account());
        let bytes = transaction(plan, nonce, to, &vec![b'x'; size]).sign_transfer(&account(plan, sender), amount);
        SignedTransfer {
            hash: hex::encode_upper(keccak(&bytes)),
            stated_fee: 0,
            bytes,
        }
    }

    fn read_balances<'a>(
        &'a self,
        plan: &'a Plan,
        sender: &'a str,
        rpc: &'a Rpc,
        height: u64,
    ) -> RpcFuture<'a, TransferBalances> {
        Box::pin(async move {
            Ok(TransferBalances {
                sender: read_balance(plan, rpc, account(plan, sender), height).await?,
                recipient: read_balance(plan, rpc, receiver(plan, sender), height).await?,
            })
        })
    }

    fn read_fee<'a>(
        &'a self,
        plan: &'a Plan,
        transfer: &'a SignedTransfer,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, RangeInclusive<u128>> {
        Box::pin(async {
            create_client(plan, rpc)
                .paid_fee(&transfer.hash)
                .await
                .map(|fee| fee..=fee)
        })
    }
}

async fn read_balance(plan: &Plan, rpc: &Rpc, key: Key, height: u64) -> Result<u128, RpcError> {
    create_client(plan, rpc).total_balance(&[key.address()], height).await
}

fn create_client(plan: &Plan, rpc: &Rpc) -> EthClient {
    EthClient::new(rpc.connection().with_client_path(plan.network.queries()))
}

impl Contracts for Signer {
    /// Builds a contract deployment or call, signed by an account that only the step `id` uses.
    fn contract_tx(&self, plan: &Plan, id: &str, of: Option<&str>, data: &str) -> Vec<u8> {
        deploy_or_call(plan, id, 0, of, data)
    }
}

/// Returns the value of the template variable `genesis_alloc`: `{"0xADDRESS": {"balance": "0xWEI"}, …}`.
pub(crate) fn genesis_alloc(plan: &Plan) -> Value {
    let senders = sender_addresses(plan).map(|address| (address, BALANCE));
    senders
        .chain(account_balances(plan))
        .map(|(address, wei)| (format!("0x{address}"), json!({ "balance": format!("{wei:#x}") })))
        .collect()
}

/// Returns the key of the account that is derived from `name`, such as the ID of a `tx` step.
fn account(plan: &Plan, name: &str) -> Key {
    Key::derive(plan.key_seed(), Purpose::Account, &funded_name(plan, name))
}

/// Returns the addresses that the `tx` and `load` steps send from.
pub(crate) fn sender_addresses(plan: &Plan) -> impl Iterator<Item = String> {
    let plan = plan.genesis_plan();
    senders(plan).into_iter().map(|name| account(plan, &name).address())
}

/// Returns the key of the account that receives all transfers from the account `from`.
pub(crate) fn receiver(plan: &Plan, from: &str) -> Key {
    account(plan, &format!("to {}", funded_name(plan, from)))
}

/// Builds a transaction from the account `from`. If `of` is `None`, it deploys the hex code `data`. Otherwise it calls
/// the contract that the step `of` deployed, with the hex input `data`.
fn deploy_or_call(plan: &Plan, from: &str, nonce: u64, of: Option<&str>, data: &str) -> Vec<u8> {
    let to = of.map(|step| tx::contract_address(&account(plan, step).account()));
    transaction(plan, nonce, to, &hex::decode(data).unwrap_or_default()).sign_contract_tx(&account(plan, from))
}

fn transfer(plan: &Plan, from: &str, nonce: u64, data: &[u8]) -> Vec<u8> {
    transaction(plan, nonce, Some(receiver(plan, from).account()), data).sign_transfer(&account(plan, from), 1)
}

fn transaction<'a>(plan: &Plan, nonce: u64, to: Option<[u8; 20]>, data: &'a [u8]) -> Transaction<'a> {
    Transaction {
        nonce,
        to,
        data,
        chain_id: network_id(plan),
        // A Clique network may start before London, the fork that introduced dynamic fees.
        is_legacy: plan.network.consensus == ConsensusModel::Clique,
    }
}

/// Returns the address and the balance in wei of each of the scenario's accounts.
pub(crate) fn account_balances(plan: &Plan) -> impl Iterator<Item = (String, u128)> {
    let accounts = plan.network.overrides.accounts.iter();
    accounts.map(|(name, amount)| (account_key(plan, name).address(), parse_wei(amount).unwrap_or(BALANCE)))
}

impl Accounts for Signer {
    fn check_balance(&self, amount: &str) -> Result<(), &'static str> {
        parse_wei(amount).map(drop)
    }

    fn address(&self, plan: &Plan, name: &str) -> String {
        format!("0x{}", account_key(plan, name).address())
    }
}
