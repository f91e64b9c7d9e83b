//! Sends single transactions, and reads account balances.

use std::sync::Arc;

use trialnet_chain::{Balances, ChainError, HOME, parse_messages, tx_bytes};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::Exit;
use trialnet_model::quorum::effects;
use trialnet_model::record::{BalancesResult, Record, TxEvent};
use trialnet_model::{Condition, Expect, Messages, Node, NodeName, Plan, Tx, TxBody};
use trialnet_rpc::{Rpc, RpcError};
use trialnet_tasks::join_all;

use super::failure::StepFailure;
use super::membership::{Refusal, ValidatorSet};
use super::revisions::Revisions;
use crate::backend::unsupported;
use crate::environment::Environment;
use crate::follow::step_txs::{record_tx, refresh_tx, start_tracking};
use crate::network::{Network, RPC_TIMEOUT};
use crate::tx_results::{
    POLL_INTERVAL, SendError, is_malformed, send_and_detect_hang, send_when_synced, with_advice, with_current_fees,
};

/// Encodes, signs and sends the transactions of `tx` steps.
pub(super) struct Transactions {
    environment: Arc<Environment>,
    revisions: Arc<Revisions>,
    validators: Arc<ValidatorSet>,
}

impl Transactions {
    pub(super) fn new(environment: Arc<Environment>, revisions: Arc<Revisions>, validators: Arc<ValidatorSet>) -> Self {
        Self {
            environment,
            revisions,
            validators,
        }
    }

    /// Sends a transaction to one node, and starts polling every node for its commit.
    pub(super) async fn submit_tx(&self, network: &Arc<Network>, tx: &Tx) -> Result<(), StepFailure> {
        let expected = || describe_acceptance(tx);
        let rpc = network.rpc.get(&tx.node).ok_or_else(|| refused(tx, Refusal::NoNode))?;
        let node = tx.node.clone();
        let send = || async move {
            let bytes = Box::pin(self.build_tx(network, rpc, tx))
                .await
                .map_err(SendError::Build)?;
            send_and_detect_hang(network, rpc, &bytes).await
        };
        let hash = match send_when_synced(network, rpc, send).await {
            Ok(hash) => hash,
            Err(SendError::Build(failure)) => return Err(failure),
            Err(SendError::Hung(error)) => {
                let observed = format!("{error}, although the node reported its height meanwhile");
                let failure = StepFailure::unmet(FindingCode::ExpectTxRefused, expected(), observed);
                return Err(failure.with_timeout(RPC_TIMEOUT));
            }
            // The node did not respond, so it may or may not have the transaction.
            Err(SendError::Rpc(error @ RpcError::Failed { .. })) => {
                return Err(StepFailure::infra(InfraCode::Rpc, expected(), error));
            }
            Err(SendError::Rpc(error)) if is_malformed(network, &error.to_string()) => {
                return Err(StepFailure::infra(
                    InfraCode::InvalidTx,
                    expected(),
                    with_advice(network, &error.to_string()),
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
        let encoder = network
            .chain
            .capabilities()
            .messages
            .zip(network.plan.node_index(&tx.node));
        let (encoder, index) = encoder.ok_or_else(|| unsupported("encode messages"))?;
        let failed = "cannot render the message";
        let rendered = self.environment.variables(network).render_json(&messages.template);
        let list = parse_messages(rendered.context(InfraCode::Render, failed)?);
        let list = list.map_err(|reason| InfraError::new(InfraCode::InvalidTx, reason))?;

        let program = self.program_of(network, index).context(InfraCode::Render, failed)?;
        let addresses = network.addresses();
        let home = addresses.nodes.get(&tx.node).and_then(|node| node.volumes.get(HOME));
        let home = home.map(|home| home.to_string_lossy()).unwrap_or_default();
        let exec = encoder.encode_command(&tx.id, &list, &program, &home);
        let component = network.chain.layout(&network.plan.network).components.remove(0);
        let output = network.exec(&tx.node, &component, &exec).await?;
        if output.exit != Exit::Code(0) {
            let exit = output.exit.describe(exec.timeout);
            let cause = output.explain();
            let message = format!("the chain's binary cannot encode the message: it {exit}{cause}");
            return Err(InfraError::new(InfraCode::InvalidTx, message));
        }
        // Older binaries print results on standard error.
        let printed = format!("{}\n{}", output.stderr, output.stdout);
        let signed = encoder.sign(&network.plan, &messages.from, &printed, &network.rpc[&tx.node]);
        signed.await.context(InfraCode::Rpc, "cannot sign the transaction")
    }

    /// Returns the name that stands for the current binary of the node with this index in a command.
    fn program_of(&self, network: &Network, index: usize) -> Result<String, ChainError> {
        let planned = &network.plan.network.nodes[index];
        let node = Node {
            version: self.revisions.version_of(&network.plan, &planned.name),
            ..planned.clone()
        };
        let programs = network.chain.programs(&network.plan, &node)?;
        let mut aliases = programs.iter().flat_map(|(_, program)| program.aliases());
        Ok(aliases.next().unwrap_or_default())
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
