//! Sends single transactions, polls until they are committed, and reads account balances.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::Instant;
use trialnet_chain::rpc::{Committed, METHOD_NOT_FOUND, Rpc, RpcError};
use trialnet_chain::{Balances, ChainError, HOME, parse_messages, tx_bytes};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::Exit;
use trialnet_model::quorum::effects;
use trialnet_model::record::{BalancesResult, Record, RpcFailure, TxEvent};
use trialnet_model::{Condition, Expect, Messages, Ms, Node, NodeName, Plan, Tx, TxBody};

use super::failure::StepFailure;
use super::membership::{Refusal, ValidatorSet};
use super::missing_txs::MissingTxs;
use super::revisions::Revisions;
use super::tx_results::{
    LOOKUP_TIMEOUT, POLL_INTERVAL, SendError, is_final, is_malformed, record_tx_failure, send_and_detect_hang,
    send_when_synced, with_advice, with_current_fees,
};
use crate::backend::unsupported;
use crate::environment::Environment;
use crate::network::{Network, RPC_TIMEOUT};

/// The interval for checking that a node still reports a committed transaction, which it could lose in a crash, and
/// for asking whether it has finalized one.
const RECHECK_INTERVAL: Ms = Ms::secs(2);

/// Returns whether an error shows that a query is wrong, as opposed to a node being down or lacking the data.
fn is_unusable(error: &RpcError) -> bool {
    match error {
        RpcError::Failed { cause, .. } => matches!(cause, RpcFailure::NotSent | RpcFailure::InvalidResponse),
        RpcError::Refused { code, .. } => *code == METHOD_NOT_FOUND,
        RpcError::NotFinal(_) => false,
    }
}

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
        record_tx(
            network,
            &tx.id,
            TxEvent::Accepted {
                node,
                hash: hash.clone(),
            },
        );
        // One task per node, so that a node that does not respond delays no other.
        for (node, rpc) in network.clients_without_twins() {
            let node = node.clone();
            let rpc = rpc.clone();
            network.spawn(track_tx(Arc::clone(network), tx.id.clone(), hash.clone(), node, rpc));
        }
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

fn record_tx(network: &Network, id: &str, event: TxEvent) {
    network.txs.update(id, &event);
    let id = id.to_owned();
    network.engine.record(Record::Tx { id, event });
}

/// Polls a node until it reports the transaction as final, and then keeps checking that the node has not lost it.
async fn track_tx(network: Arc<Network>, id: String, hash: String, node: NodeName, rpc: Rpc) {
    let has_own_lookup = network
        .plan
        .network
        .queries()
        .is_some_and(|queries| queries.tx.is_some());
    let record_lookup = |error| {
        let node = node.clone();
        record_tx(&network, &id, TxEvent::Lookup { node, error });
    };
    let mut committed = None;
    // When the process that last found the transaction was started.
    let mut found_by = None;
    let read_process_start = || {
        let node = node.clone();
        network.engine.query(move |judge| judge.view().process_started(&node))
    };
    let mut unusable_since = None;
    let mut is_failing = false;
    loop {
        let node = node.clone();
        if network.plan.network.consensus.can_diverge()
            && network.engine.query(|judge| judge.view().may_be_separated()).await
        {
            if committed.is_none() {
                is_failing = true;
                let error = Some("no block is final while the network may be split; heal it first".to_owned());
                record_lookup(error);
            }
            network
                .engine
                .wait_for(|judge| (!judge.view().may_be_separated()).then_some(()))
                .await;
        }
        let process = read_process_start().await;
        let found = rpc.tx(&hash).await;
        if matches!(found, Ok(Some(_))) {
            found_by = process;
        }
        // The lookup of a chain definition can be wrong, and must not make the transaction look uncommitted.
        let unusable = found
            .as_ref()
            .err()
            .filter(|error| has_own_lookup && is_unusable(error));
        unusable_since = unusable.map(|_| unusable_since.unwrap_or_else(Instant::now));
        if let Some((error, since)) = unusable.zip(unusable_since)
            && since.elapsed() > LOOKUP_TIMEOUT.duration()
        {
            let failure = InfraError::new(InfraCode::Rpc, format!("cannot look up the transaction {id}: {error}"));
            let help = "correct `tx` in the definition's `[queries]`";
            return network.engine.record(failure.on_node(node).with_help(help));
        }
        // A lookup that fails does not show that the transaction is uncommitted.
        let error = found
            .as_ref()
            .err()
            .filter(|error| !matches!(error, RpcError::NotFinal(_)))
            .map(RpcError::to_string);
        if error.is_some() != is_failing {
            is_failing = error.is_some();
            record_lookup(error);
        }
        match found {
            Ok(Some(tx @ Committed { height, code, .. })) if committed.is_none() && is_final(&network, &tx) => {
                committed = Some(height);
                record_tx_failure(&network, &id, &tx);
                record_tx(&network, &id, TxEvent::Committed { node, height, code });
            }
            // A node that was wiped or has not caught up does not know it either, so only one that had it counts.
            Ok(None) if let Some(height) = committed => {
                let mut missing = MissingTxs::new(&network, &node);
                missing.has_kept_running = found_by == read_process_start().await;
                match missing.is_lost(&hash, height).await {
                    Some(true) => {
                        committed = None;
                        record_tx(&network, &id, TxEvent::Lost { node });
                    }
                    // The node will not find it again. The closing audit examines it once more.
                    Some(false) => return,
                    None => {}
                }
            }
            _ => {}
        }
        let is_imminent = committed.is_none() && !network.plan.network.reports_finalized();
        let wait = if is_imminent { POLL_INTERVAL } else { RECHECK_INTERVAL };
        tokio::time::sleep(wait.duration()).await;
    }
}

/// Polls the nodes for the data that an `expect.tx`, `expect.balances` or `expect.evidence` step needs and the
/// observer does not collect. Never resolves, because the judge decides when the step ends.
pub(super) async fn poll_for_expectation(network: &Network, step: usize, expect: &Expect) -> Infallible {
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

/// Asks a node again whether it has committed the transaction `id` after each restart of the node, and records the
/// commit if so. Never resolves.
async fn refresh_tx(network: &Network, id: &str, node: &NodeName, rpc: &Rpc) -> Infallible {
    loop {
        let tx = (id.to_owned(), node.clone());
        if let Some(hash) = network
            .engine
            .query(move |judge| judge.view().stale_tx(&tx.0, &tx.1))
            .await
            && let Ok(Some(tx @ Committed { height, code, .. })) = rpc.tx(&hash).await
            && is_final(network, &tx)
        {
            let node = node.clone();
            record_tx(network, id, TxEvent::Committed { node, height, code });
        }
        tokio::time::sleep(POLL_INTERVAL.duration()).await;
    }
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
