//! What all Ethereum networks share: funded accounts and signed transactions.

pub(crate) mod accounts;
mod tx;

use std::ops::RangeInclusive;

use serde_json::json;
use trialnet_chain::accounts::derive_key;
use trialnet_chain::keys::secp256k1::{Key, keccak};
use trialnet_chain::network::{NETWORK_ID, network_id};
use trialnet_chain::tx::{funded_name, sender};
use trialnet_chain::workload::{Bank, SignedTransfer, TransferBalances};
use trialnet_chain::{ConfigProblem, Contracts, Transactions, TxRequest};
use trialnet_model::definition::Definition;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::RpcFailure;
use trialnet_model::{Call, Load, Plan};
use trialnet_rpc::{BatchFuture, EthClient, Rpc, RpcError, RpcFuture};
use trialnet_template::Templates;

use self::accounts::{GENESIS_ALLOC, parse_ethereum_address, parse_wei};
use self::tx::{Offer, Transaction};

/// Parts of the errors with which an execution client rejects a transaction's fee, gas limit or nonce. It has the same
/// words for a sender that cannot pay the fee as for an overdraft, so [`Endpoint::sign_request`] rules that out.
const REJECTED_FEE_OR_NONCE: [&str; 7] = [
    "underpriced",
    "less than block base fee",
    "exceeds the configured cap",
    "exceeds block gas limit",
    "intrinsic gas too low",
    "nonce too low",
    "nonce too high",
];

/// The transactions, contracts and accounts of any Ethereum network whose genesis uses `genesis_alloc` and
/// `network_id`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signer;

impl Transactions for Signer {
    /// The genesis must fund the senders, and have the chain ID for which they sign.
    fn check_definition(&self, definition: &Definition) -> Result<(), ConfigProblem> {
        let templates = Templates::of_definition(definition);
        for name in [GENESIS_ALLOC, NETWORK_ID] {
            if !templates.read(name) {
                let message =
                    format!("no template of the chain definition uses `{name}`, so nodes would refuse transactions");
                let help = "in the genesis, set `alloc` to `{{ genesis_alloc | tojson }}` and `chainId` to \
                            `{{ network_id }}`; or add `send_tx` to `[queries]`";
                return Err(ConfigProblem::of_value(message).with_help(help));
            }
        }
        Ok(())
    }

    fn rejects_fee_or_signature(&self, _plan: &Plan, log: &str) -> bool {
        // A contract may revert with any text.
        !log.contains("execution reverted") && REJECTED_FEE_OR_NONCE.iter().any(|text| log.contains(text))
    }

    /// Builds a transfer with `text` as its data. Its sender and recipient are accounts reserved for the step `id`.
    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8> {
        let to = Some(receiver(plan, id).account());
        transaction(plan, 0, to, text.as_bytes()).sign_transfer(&derive_key(plan, id), 1)
    }

    /// Sends a contract call, or a transfer with `load.size` bytes of data.
    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, numbers: &'a [u64]) -> BatchFuture<'a> {
        Box::pin(async move { Endpoint::of(plan, rpc).send_load(plan, load, rpc, numbers).await })
    }

    fn sign_request<'a>(
        &'a self,
        plan: &'a Plan,
        signer: &'a str,
        request: TxRequest<'a>,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, Vec<u8>> {
        Box::pin(async move { Endpoint::of(plan, rpc).sign_request(plan, signer, request).await })
    }
}

/// A node's JSON-RPC endpoint, and the chain for which it takes transactions.
pub(crate) struct Endpoint {
    pub(crate) client: EthClient,
    pub(crate) chain_id: u64,
}

impl Endpoint {
    fn of(plan: &Plan, rpc: &Rpc) -> Self {
        Self {
            client: create_client(plan, rpc),
            chain_id: network_id(plan),
        }
    }

    /// See [`Transactions::send_load`]. The nonce is queried from the node instead of counted locally, because a lost
    /// transaction would leave a gap in the nonces that blocks all later transactions.
    pub(crate) async fn send_load(
        &self,
        plan: &Plan,
        load: &Load,
        rpc: &Rpc,
        numbers: &[u64],
    ) -> Vec<Result<String, RpcError>> {
        let sender = sender(load, numbers[0]);
        let key = derive_key(plan, &sender);
        let first = match self.client.nonce(&key.address()).await {
            Ok(nonce) => nonce,
            Err(error) => return vec![Err(error); numbers.len()],
        };
        let (to, data) = match &load.call {
            Some(Call { contract, input }) => (contract_of(plan, contract), hex::decode(input).unwrap_or_default()),
            None => (receiver(plan, &sender).account(), vec![b'x'; load.size]),
        };
        let mut txs = Vec::new();
        for nonce in (first..).take(numbers.len()) {
            let tx = self.transaction(plan, nonce, Some(to), &data);
            txs.push(match load.call {
                Some(_) => tx.sign_contract_tx(&key),
                None => tx.sign_transfer(&key, 1),
            });
        }
        rpc.send_txs(&txs).await
    }

    /// See [`Transactions::sign_request`]. A sender must be able to pay its whole offer, and a scenario's account may
    /// be poor, so the offer follows the node's estimates.
    pub(crate) async fn sign_request(
        &self,
        plan: &Plan,
        signer: &str,
        request: TxRequest<'_>,
    ) -> Result<Vec<u8>, RpcError> {
        let (to, value, data) = match request {
            TxRequest::Payment { to, amount } => (Some(to), parse_wei(amount).unwrap_or(0), ""),
            TxRequest::Contract { to, data } => (to, 0, data),
        };
        let recipient = to.map(parse_ethereum_address).transpose().map_err(|help| {
            RpcError::invalid_response(format!("invalid address \"{}\"; {help}", to.unwrap_or_default()))
        })?;
        let key = derive_key(plan, signer);
        let call = json!({
            "from": format!("0x{}", key.address()), "to": to,
            "value": format!("{value:#x}"), "data": format!("0x{data}"),
        });
        let estimate = match self.client.quantity("eth_estimateGas", json!([call])).await {
            Ok(gas) => u64::try_from(gas).ok(),
            // The transaction is sent anyway, because the step may expect its failure.
            Err(RpcError::Refused { .. }) => None,
            Err(error) => return Err(error),
        };
        let price = self.client.quantity("eth_gasPrice", json!([])).await?;
        let nonce = self.client.nonce(&key.address()).await?;
        let data = hex::decode(data).unwrap_or_default();
        let tx = self.transaction(plan, nonce, recipient, &data);
        let account = json!([call["from"], "latest"]);
        let balance = match self.client.quantity("eth_getBalance", account).await {
            Ok(balance) => balance,
            // A balance may exceed 128 bits.
            Err(RpcError::Failed {
                cause: RpcFailure::InvalidResponse,
                ..
            }) => u128::MAX,
            Err(error) => return Err(error),
        };
        let offer = Offer::at_market(estimate, price, balance.checked_sub(value)).map_err(|fee| {
            RpcError::invalid_response(format!(
                "0x{} has {balance} wei, too little for a fee of {fee} wei beside the amount; give it a higher balance",
                key.address()
            ))
        })?;
        Ok(tx.sign_with_offer(&key, offer.gas, offer.price, value))
    }

    fn transaction<'a>(&self, plan: &Plan, nonce: u64, to: Option<[u8; 20]>, data: &'a [u8]) -> Transaction<'a> {
        Transaction {
            chain_id: self.chain_id,
            ..transaction(plan, nonce, to, data)
        }
    }
}

impl Bank for Signer {
    fn sign_transfer(&self, plan: &Plan, sender: &str, nonce: u64, amount: u64, size: usize) -> SignedTransfer {
        let to = Some(receiver(plan, sender).account());
        let bytes = transaction(plan, nonce, to, &vec![b'x'; size]).sign_transfer(&derive_key(plan, sender), amount);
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
                sender: read_balance(plan, rpc, derive_key(plan, sender), height).await?,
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
        let to = of.map(|step| contract_of(plan, step));
        transaction(plan, 0, to, &hex::decode(data).unwrap_or_default()).sign_contract_tx(&derive_key(plan, id))
    }
}

/// Returns the key of the account that receives all transfers from the account `from`.
pub(crate) fn receiver(plan: &Plan, from: &str) -> Key {
    derive_key(plan, &format!("to {}", funded_name(plan, from)))
}

/// Returns the address of the contract that the step `id` deploys from its own account.
fn contract_of(plan: &Plan, id: &str) -> [u8; 20] {
    tx::contract_address(&derive_key(plan, id).account())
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
