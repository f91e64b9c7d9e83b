//! Sends single transactions, and reads account balances.

use std::sync::Arc;

use trialnet_backend::unsupported;
use trialnet_chain::accounts::signer_name;
use trialnet_chain::{Balances, TxRequest, tx_bytes};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::quorum::effects;
use trialnet_model::record::{BalancesResult, Record, StepState, TxEvent};
use trialnet_model::{Action, Call, Condition, Expect, Messages, NodeName, Plan, Step, StepId, Tx, TxBody};
use trialnet_rpc::{RefusalKind, Rpc, RpcError};
use trialnet_tasks::join_all;
use trialnet_template::Templates;

use super::failure::StepFailure;
use super::membership::{Refusal, ValidatorSet};
use super::messages::MessageEncoder;
use super::rejection::{check_refusal, wait_for_rejection};
use super::revisions::Revisions;
use crate::environment::Environment;
use crate::follow::step_txs::{record_tx, refresh_tx, start_tracking};
use crate::network::{Network, RPC_TIMEOUT};
use crate::probe::poll_until;
use crate::tx_results::{
    POLL_INTERVAL, SendError, correct_sequence, is_malformed, send_and_detect_hang, send_when_synced, with_advice,
    with_current_fees,
};

/// Encodes, signs and sends the transactions of `tx` steps.
pub(super) struct Transactions {
    environment: Arc<Environment>,
    messages: Arc<MessageEncoder>,
    revisions: Arc<Revisions>,
    validators: Arc<ValidatorSet>,
}

impl Transactions {
    pub(super) fn new(
        environment: Arc<Environment>,
        messages: Arc<MessageEncoder>,
        revisions: Arc<Revisions>,
        validators: Arc<ValidatorSet>,
    ) -> Self {
        Self {
            environment,
            messages,
            revisions,
            validators,
        }
    }

    /// Sends a transaction to one node, and starts polling every node for its commit. If the transaction must fail,
    /// waits for that instead. `step` is the index of its step.
    pub(super) async fn submit_tx(&self, network: &Arc<Network>, step: usize, tx: &Tx) -> Result<(), StepFailure> {
        let rpc = network.rpc.get(&tx.node).ok_or_else(|| refused(tx, Refusal::NoNode))?;
        let node = tx.node.clone();
        let send = || async move {
            let bytes = Box::pin(self.build_tx(network, rpc, tx))
                .await
                .map_err(SendError::Build)?;
            match send_and_detect_hang(network, rpc, &bytes).await {
                Err(SendError::Rpc(error)) if let Some(corrected) = correct_sequence(network, &bytes, &error) => {
                    send_and_detect_hang(network, rpc, &corrected).await
                }
                sent => sent,
            }
        };
        let hash = match send_when_synced(network, rpc, send).await {
            Ok(hash) if tx.fails.is_some() => return wait_for_rejection(network, step, tx, &hash).await,
            Ok(hash) => hash,
            Err(SendError::Rpc(error @ RpcError::Refused { .. })) if tx.fails.is_some() => {
                return check_refusal(network, step, tx, &error);
            }
            Err(SendError::Build(failure)) => return Err(failure),
            Err(SendError::Hung(error)) => {
                let observed = format!("{error}, although the node reported its height meanwhile");
                let failure = StepFailure::unmet(FindingCode::ExpectTxRefused, describe_acceptance(tx), observed);
                return Err(failure.with_timeout(RPC_TIMEOUT));
            }
            // The node did not respond, so it may or may not have the transaction.
            Err(SendError::Rpc(error @ RpcError::Failed { .. })) => {
                return Err(StepFailure::infra(InfraCode::Rpc, describe_acceptance(tx), error));
            }
            Err(SendError::Rpc(error)) if is_malformed(network, &error.to_string()) => {
                let advice = with_advice(network, &error.to_string());
                return Err(StepFailure::infra(
                    InfraCode::InvalidTx,
                    describe_acceptance(tx),
                    advice,
                ));
            }
            Err(SendError::Rpc(error)) => {
                let reason = error.to_string();
                record_tx(network, &tx.id, TxEvent::Refused { node, reason });
                return Err(refused(tx, error.into()));
            }
        };
        if let TxBody::Power { validator, power } = &tx.body {
            self.validators.set_pending_power(validator, *power);
        }
        start_tracking(network, &tx.id, node, &hash).await;
        Ok(())
    }

    /// Returns the signed transaction of a step, for the current state of the node behind `rpc`.
    async fn build_tx(&self, network: &Network, rpc: &Rpc, tx: &Tx) -> Result<Vec<u8>, StepFailure> {
        let failed = |error: InfraError| StepFailure::infra(error.code(), describe_acceptance(tx), error);
        match &tx.body {
            TxBody::Messages(messages) => self.sign_messages(network, tx, messages).await.map_err(failed),
            TxBody::Transfer(transfer) => {
                let signed = crate::ibc::sign_transfer(network, &self.environment, &tx.node, transfer).await;
                let closed = format!("no transfer channel to {} is open", transfer.network);
                signed
                    .map_err(failed)?
                    .ok_or_else(|| refused(tx, Refusal::NotSent(closed)))
            }
            _ if needs_node(network, tx) => self.sign_request(network, rpc, tx).await.map_err(failed),
            _ => {
                let plan = with_current_fees(network, rpc).await;
                let plan = plan.map_err(|error| StepFailure::infra(InfraCode::Rpc, describe_acceptance(tx), error))?;
                let encoded = self.encode_tx(network, rpc, &plan, tx).await;
                encoded.map_err(|refusal| refused(tx, refusal))
            }
        }
    }

    /// Encodes a transaction with the chain's adapter. For a voting power change, first waits for any earlier change to
    /// the same validator, and checks that a removal is valid.
    async fn encode_tx(&self, network: &Network, rpc: &Rpc, plan: &Plan, tx: &Tx) -> Result<Vec<u8>, Refusal> {
        let version = self.revisions.version_of(&network.plan, &tx.node);
        let bytes = tx_bytes(network.chain, plan, &self.validators.keys(), tx, &version)?;
        if let TxBody::Power { validator, power } = &tx.body {
            self.validators.wait_for_pending_power(network, validator).await?;
            if *power == 0 {
                self.validators.check_removable(network, rpc, validator).await?;
            }
        }
        Ok(bytes)
    }

    /// Has the binary of the receiving node encode the messages of a `tx` step, and returns the signed transaction.
    async fn sign_messages(&self, network: &Network, tx: &Tx, messages: &Messages) -> Result<Vec<u8>, InfraError> {
        let from = Some(messages.from.as_str());
        let printed = self
            .messages
            .encode(network, &tx.id, &tx.node, from, &messages.template)
            .await?;
        let encoder = network.chain.capabilities().messages;
        let encoder = encoder.ok_or_else(|| unsupported("encode messages"))?;
        let signed = encoder.sign(&network.plan, &messages.from, &printed, &network.rpc[&tx.node]);
        signed.await.map_err(|error| cannot_sign(&error))
    }

    /// Signs a payment, a deployment or a call with the nonce and the fee that the node behind `rpc` supplies.
    async fn sign_request(&self, network: &Network, rpc: &Rpc, tx: &Tx) -> Result<Vec<u8>, InfraError> {
        let address;
        let request = match &tx.body {
            TxBody::Payment { to, amount } => {
                address = self.render_recipient(network, to)?;
                TxRequest::Payment { to: &address, amount }
            }
            TxBody::Call(Call { contract, input }) => {
                let result = network.results.get(contract).unwrap_or_default();
                let missing =
                    || InfraError::new(InfraCode::InvalidTx, format!("`{contract}` has deployed no contract"));
                address = result["contract"].as_str().ok_or_else(missing)?.to_owned();
                TxRequest::Contract {
                    to: Some(&address),
                    data: input,
                }
            }
            TxBody::Code(code) => TxRequest::Contract { to: None, data: code },
            _ => return Err(unsupported("sign this transaction")),
        };
        let signer = tx
            .from
            .as_ref()
            .map_or_else(|| tx.id.to_string(), |from| signer_name(&network.plan, from));
        let transactions = network.chain.capabilities().transactions;
        let transactions = transactions.ok_or_else(|| unsupported("sign this transaction"))?;
        let signed = transactions.sign_request(&network.plan, &signer, request, rpc);
        signed.await.map_err(|error| cannot_sign(&error))
    }

    /// Returns the address for a payment's `to`: the name of an account or a node, or a template.
    fn render_recipient(&self, network: &Network, to: &str) -> Result<String, InfraError> {
        let template = if network.plan.network.overrides.accounts.contains_key(to) {
            format!("{{{{ accounts['{to}'].address }}}}")
        } else if network.plan.node_index(to).is_some() {
            format!("{{{{ nodes['{to}'].operator.address }}}}")
        } else {
            to.to_owned()
        };
        let rendered = self.environment.variables(network).render(&template);
        rendered.context(InfraCode::Render, "cannot render the recipient")
    }
}

/// Unless the node is unreachable or unavailable, the transaction is at fault, as with an invalid address.
fn cannot_sign(error: &RpcError) -> InfraError {
    let is_invalid = error.is_answer() && error.kind() != Some(RefusalKind::Unavailable);
    let code = if is_invalid {
        InfraCode::InvalidTx
    } else {
        InfraCode::Rpc
    };
    InfraError::new(code, format!("cannot sign the transaction: {error}"))
}

/// Returns whether the plan alone does not determine the nonce, the fee or the recipient of a transaction.
fn needs_node(network: &Network, tx: &Tx) -> bool {
    match &tx.body {
        TxBody::Payment { .. } => true,
        TxBody::Code(_) => !has_own_account(network, tx),
        TxBody::Call(call) => {
            let deployment = network.plan.find_tx(&call.contract);
            !has_own_account(network, tx)
                || deployment.is_some_and(|(_, deployment)| !has_own_account(network, deployment))
        }
        _ => false,
    }
}

/// Whether the chain's adapter signs a contract's transaction with an account of its own.
fn has_own_account(network: &Network, tx: &Tx) -> bool {
    tx.from.is_none() && network.chain.capabilities().contracts.is_some()
}

/// Waits until each earlier transaction whose result a template of `step` reads has succeeded in a final block.
pub(super) async fn wait_for_read_results(
    network: &Arc<Network>,
    environment: &Environment,
    step: &Step,
) -> Result<(), StepFailure> {
    let templates = Templates::of_step(step);
    if !templates.read("steps") {
        return Ok(());
    }
    for earlier in network.plan.steps.iter().take(step.index) {
        let owner = match &earlier.action {
            Action::Remote(remote) => environment.find_network(&remote.network),
            _ => Some(Arc::clone(network)),
        };
        if let Some(owner) = owner
            && let Some(Action::Tx(tx)) = owner.plan.step_at(earlier.index).map(|own| &own.action)
            && tx.fails.is_none()
            && !Step::is_default_id(&tx.id)
            && templates.read_entry("steps", &tx.id)
        {
            if owner.results.get(&tx.id).is_none() {
                network.record_step(step.index, StepState::Waiting);
            }
            wait_for_success(&owner, &tx.id).await?;
        }
    }
    Ok(())
}

async fn wait_for_success(network: &Network, id: &StepId) -> Result<(), StepFailure> {
    let expected = format!("transaction \"{id}\" succeeds, so that this step can read its result");
    let within = network.plan.timeouts.start;
    let Ok(result) = poll_until(within, || async { network.results.get(id).ok_or(()) }).await else {
        let failure = StepFailure::unmet(FindingCode::ExpectTx, expected, "no final block includes it");
        return Err(failure.with_timeout(within));
    };
    match result["error"].as_str() {
        Some(error) if is_malformed(network, error) => Err(StepFailure::infra(InfraCode::InvalidTx, expected, error)),
        Some(error) => Err(StepFailure::unmet(FindingCode::ExpectTx, expected, error)),
        None => Ok(()),
    }
}

fn describe_acceptance(tx: &Tx) -> String {
    format!("{} accepts the transaction", tx.node)
}

fn refused(tx: &Tx, refusal: Refusal) -> StepFailure {
    StepFailure::unmet(FindingCode::ExpectTxRefused, describe_acceptance(tx), refusal)
}

/// Polls the nodes for the data that an `expect.tx`, `expect.balances` or `expect.evidence` step needs and the
/// observer does not collect. Never resolves, because the judge decides when the step ends.
pub(super) async fn poll_for_expectation(network: &Network, step: usize, expect: &Expect) -> ! {
    if matches!(expect.condition, Condition::Balances) {
        let depth = effects::finality_depth(&network.plan);
        // Wait for a final block after the genesis.
        let final_height = network.engine.wait_for(move |judge| {
            judge
                .view()
                .quorum_height()
                .checked_sub(depth)
                .filter(|height| *height > 0)
        });
        let height = final_height.await;
        let nodes = network.rpc.iter();
        join_all(nodes.map(|(node, rpc)| record_balances(network, step, node, rpc, height))).await;
    }
    if let Condition::Evidence { against } = &expect.condition {
        join_all(against.iter().map(|validator| record_tombstone(network, validator))).await;
    }
    if let Condition::Tx { of } = &expect.condition {
        join_all(network.rpc.iter().map(|(node, rpc)| refresh_tx(network, of, node, rpc))).await;
    }
    std::future::pending().await
}

/// On a chain that jails validators, polls the nodes in turn until one reports `validator` as tombstoned.
async fn record_tombstone(network: &Network, validator: &NodeName) {
    let Some(jailing) = network.chain.capabilities().jailing else {
        return;
    };
    for rpc in network.rpc.values().cycle() {
        match jailing.tombstone(&network.plan, validator, rpc).await {
            Ok(Some(slashed)) => {
                let validator = validator.clone();
                return network.engine.record(Record::Tombstoned { validator, slashed });
            }
            Ok(None) => {}
            Err(error) => tracing::debug!("cannot read whether {validator} is tombstoned: {error}"),
        }
        tokio::time::sleep(network.plan.poll_interval().duration()).await;
    }
}

async fn record_balances(network: &Network, step: usize, node: &NodeName, rpc: &Rpc, height: u64) {
    let mut last = None;
    loop {
        let result = match final_balances(network, rpc, height).await {
            Ok(Balances { sum, supply }) => BalancesResult::Known {
                sum: sum.to_string(),
                supply: supply.to_string(),
            },
            Err(error) => BalancesResult::Unknown {
                reason: error.to_string(),
            },
        };
        let known = matches!(result, BalancesResult::Known { .. });
        if last.as_ref() != Some(&result) {
            last = Some(result.clone());
            network.engine.record(Record::Balances {
                step,
                node: node.clone(),
                height,
                result,
            });
        }
        if known {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL.duration()).await;
    }
}

/// Queries a node for the sum of the account balances and the total supply at `height`. Fails until that block is
/// final on the node.
async fn final_balances(network: &Network, rpc: &Rpc, height: u64) -> Result<Balances, RpcError> {
    if rpc.status().await?.height < height + effects::finality_depth(&network.plan) {
        return Err(RpcError::NotFinal(height));
    }
    let queries = network.chain.capabilities().balances;
    let queries = queries.ok_or_else(|| RpcError::unsupported("balances"))?;
    queries.balances(&network.plan, rpc, height).await
}
