//! The chain's part of a checked load: reading a key, or signing a transfer and reading balances.

use std::ops::RangeInclusive;

use trialnet_model::Plan;
use trialnet_rpc::{Rpc, RpcFuture};

/// The kind of checked load that a network supports.
#[derive(Clone, Copy)]
pub enum Workload {
    /// Transactions of the form `KEY=VALUE`, which [`NodeClient::read_key`](trialnet_rpc::NodeClient::read_key) reads.
    Writes,
    /// Transfers between accounts.
    Transfers(&'static dyn Bank),
}

/// A transaction that transfers tokens.
#[derive(Clone, Debug)]
pub struct SignedTransfer {
    /// The transaction as nodes accept it.
    pub bytes: Vec<u8>,
    /// The transaction's hash, as blocks list it.
    pub hash: String,
    /// The fee in the transferred token, on a chain where the transaction states it; otherwise 0.
    pub stated_fee: u128,
}

/// The balances of the two accounts of a transfer, in the token's smallest unit.
#[derive(Clone, Copy, Debug)]
pub struct TransferBalances {
    /// The account that pays the amount and the fee.
    pub sender: u128,
    /// The account that receives the amount.
    pub recipient: u128,
}

/// Transfers from the funded account that is derived from the name `sender`, to an account that only it pays. Amounts
/// are in the token's smallest unit.
pub trait Bank: Send + Sync {
    /// Signs a transfer of `amount` that carries `size` bytes of data.
    fn sign_transfer(&self, plan: &Plan, sender: &str, nonce: u64, amount: u64, size: usize) -> SignedTransfer;

    /// Queries the balances of the sender and its recipient after the block at `height`.
    fn read_balances<'a>(
        &'a self,
        plan: &'a Plan,
        sender: &'a str,
        rpc: &'a Rpc,
        height: u64,
    ) -> RpcFuture<'a, TransferBalances>;

    /// Returns the fees that the chain may have charged for a transfer that is in a block.
    fn read_fee<'a>(
        &'a self,
        plan: &'a Plan,
        transfer: &'a SignedTransfer,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, RangeInclusive<u128>>;
}
