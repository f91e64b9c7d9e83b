//! Sends single transactions, polls until they are committed, and reads account balances.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::Instant;
use trialnet_chain::history::find_pruning_boundary;
use trialnet_chain::rpc::{Committed, METHOD_NOT_FOUND, Rpc, RpcError};
use trialnet_chain::{Balances, tx_bytes};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{BalancesResult, Query, Record, RpcFailure, TxEvent};
use trialnet_model::sync::lock;
use trialnet_model::{Condition, Expect, Ms, NodeName, Tx, TxBody, effects};

use super::StepFailure;
use super::membership::Refusal;
use crate::network::Network;

/// The interval for asking a node whether it has committed a transaction.
pub(super) const POLL_INTERVAL: Ms = Ms(100);
/// The interval for checking that a node still reports a committed transaction, which it could lose in a crash, and
/// for asking whether it has finalized one.
const RECHECK_INTERVAL: Ms = Ms::secs(2);
/// How long the responses to a chain definition's transaction lookup may be unusable before the run fails.
pub(super) const LOOKUP_TIMEOUT: Ms = Ms::secs(3);

/// Returns whether an error shows that a query is wrong, as opposed to a node being down or lacking the data.
fn is_unusable(error: &RpcError) -> bool {
    match error {
        RpcError::Failed { cause, .. } => matches!(cause, RpcFailure::NotSent | RpcFailure::InvalidResponse),
        RpcError::Refused { code, .. } => *code == METHOD_NOT_FOUND,
        RpcError::NotFinal(_) => false,
    }
}

impl Network {
    /// Sends a transaction to one node, and starts polling every node for its commit.
    pub(super) async fn submit_tx(self: &Arc<Self>, tx: &Tx) -> Result<(), StepFailure> {
        let expected = || format!("{} accepts the transaction", tx.node);
        let refused = |refusal: Refusal| StepFailure::unmet(FindingCode::ExpectTxRefused, expected(), refusal);
        let (rpc, bytes) = if let TxBody::Messages(messages) = &tx.body {
            let failed = |error: InfraError| StepFailure::infra(error.code(), expected(), error);
            let signed = Box::pin(self.sign_messages(tx, messages)).await.map_err(failed)?;
            (&self.rpc[&tx.node], signed)
        } else {
            self.prepare_tx(tx).await.map_err(refused)?
        };
        let node = tx.node.clone();
        let hash = match rpc.send_tx(&bytes).await {
            Ok(hash) => hash,
            // The node did not respond, so it may or may not have the transaction.
            Err(error @ RpcError::Failed { .. }) => return Err(StepFailure::infra(InfraCode::Rpc, expected(), error)),
            Err(error) if self.is_malformed(&error.to_string()) => {
                return Err(StepFailure::infra(InfraCode::InvalidTx, expected(), error));
            }
            Err(error) => {
                let reason = error.to_string();
                self.record_tx(&tx.id, TxEvent::Refused { node, reason });
                return Err(refused(error.into()));
            }
        };
        if let TxBody::Power { validator, power } = &tx.body {
            lock(&self.pending_powers).insert(validator.clone(), *power);
        }
        self.record_tx(
            &tx.id,
            TxEvent::Accepted {
                node,
                hash: hash.clone(),
            },
        );
        // One task per node, so that a node that does not respond delays no other.
        for (node, rpc) in self.clients_without_twins() {
            let (node, rpc) = (node.clone(), rpc.clone());
            self.spawn(Arc::clone(self).track_tx(tx.id.clone(), hash.clone(), node, rpc));
        }
        Ok(())
    }

    /// Encodes a transaction, and returns the RPC client of the node to send it to and the bytes. For a voting power
    /// change, first waits for any earlier change to the same validator, and checks that a removal is valid.
    async fn prepare_tx(&self, tx: &Tx) -> Result<(&Rpc, Vec<u8>), Refusal> {
        let rpc = self.rpc.get(&tx.node).ok_or(Refusal::NoNode)?;
        let version = self.version_of(&tx.node);
        let bytes = tx_bytes(self.chain, &self.plan, &lock(&self.keys), tx, &version)?;
        if let TxBody::Power { validator, power } = &tx.body {
            self.wait_for_pending_power(validator).await?;
            if *power == 0 {
                self.check_removable(rpc, validator).await?;
            }
        }
        Ok((rpc, bytes))
    }

    fn record_tx(&self, id: &str, event: TxEvent) {
        let id = id.to_owned();
        self.engine.record(Record::Tx { id, event });
    }

    /// Returns whether a transaction's block has enough confirmations that it can no longer be replaced.
    pub(super) fn is_final(&self, tx: &Committed) -> bool {
        tx.confirmations >= effects::finality_depth(&self.plan)
    }

    /// Returns whether a node that no longer finds the transaction `hash` of the block at `height` has lost it. A
    /// node's finalized height may go back after a crash, so the node first has to finalize that height again.
    pub(super) async fn is_lost(&self, rpc: &Rpc, hash: &str, height: u64) -> bool {
        !self.plan.network.reports_finalized()
            || rpc.status().await.is_ok_and(|status| status.finalized >= Some(height)) && rpc.tx(hash).await == Ok(None)
    }

    /// Polls a node until it reports the transaction as final, and then keeps checking that the node has not lost it.
    async fn track_tx(self: Arc<Self>, id: String, hash: String, node: NodeName, rpc: Rpc) {
        let has_own_lookup = self.plan.network.queries().is_some_and(|queries| queries.tx.is_some());
        let (mut committed, mut unusable_since) = (None, None);
        let mut is_failing = false;
        loop {
            let node = node.clone();
            let found = rpc.tx(&hash).await;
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
                return self.engine.record(failure.on_node(node).with_help(help));
            }
            // A lookup that fails does not show that the transaction is uncommitted.
            let error = found
                .as_ref()
                .err()
                .filter(|error| !matches!(error, RpcError::NotFinal(_)))
                .map(RpcError::to_string);
            if error.is_some() != is_failing {
                is_failing = error.is_some();
                self.record_tx(
                    &id,
                    TxEvent::Lookup {
                        node: node.clone(),
                        error,
                    },
                );
            }
            match found {
                Ok(Some(tx @ Committed { height, code, .. })) if committed.is_none() && self.is_final(&tx) => {
                    committed = Some(height);
                    self.record_tx_failure(&id, &tx);
                    self.record_tx(&id, TxEvent::Committed { node, height, code });
                }
                // A node that was wiped or has not caught up does not know it either, so only one that had it counts.
                Ok(None) => {
                    if let Some(height) = committed
                        && self.is_lost(&rpc, &hash, height).await
                        && find_pruning_boundary(&rpc, Query::Headers, height).await.is_none()
                    {
                        committed = None;
                        self.record_tx(&id, TxEvent::Lost { node });
                    }
                }
                _ => {}
            }
            let is_imminent = committed.is_none() && !self.plan.network.reports_finalized();
            let wait = if is_imminent { POLL_INTERVAL } else { RECHECK_INTERVAL };
            tokio::time::sleep(wait.duration()).await;
        }
    }

    /// Polls the nodes for the data that an `expect.tx`, `expect.balances` or `expect.evidence` step needs and the
    /// observer does not collect. Never resolves, because the judge decides when the step ends.
    pub(super) async fn poll_for_expectation(&self, step: usize, expect: &Expect) -> Infallible {
        if matches!(expect.condition, Condition::Balances) {
            let depth = effects::finality_depth(&self.plan);
            // Wait for a final block after the genesis.
            let final_height = self.engine.wait_for(move |judge| {
                judge
                    .view()
                    .quorum_height()
                    .checked_sub(depth)
                    .filter(|height| *height > 0)
            });
            let height = final_height.await;
            let nodes = self.rpc.iter();
            join_all(nodes.map(|(node, rpc)| self.record_balances(step, node, rpc, height))).await;
        }
        if let Condition::Evidence { against } = &expect.condition {
            join_all(against.iter().map(|validator| self.record_tombstone(validator))).await;
        }
        if let Condition::Tx { of } = &expect.condition {
            join_all(self.rpc.iter().map(|(node, rpc)| self.refresh_tx(of, node, rpc))).await;
        }
        std::future::pending().await
    }

    /// Asks a node again whether it has committed the transaction `id` after each restart of the node, and records the
    /// commit if so. Never resolves.
    async fn refresh_tx(&self, id: &str, node: &NodeName, rpc: &Rpc) -> Infallible {
        loop {
            let tx = (id.to_owned(), node.clone());
            if let Some(hash) = self
                .engine
                .query(move |judge| judge.view().stale_tx(&tx.0, &tx.1))
                .await
                && let Ok(Some(tx @ Committed { height, code, .. })) = rpc.tx(&hash).await
                && self.is_final(&tx)
            {
                let node = node.clone();
                self.record_tx(id, TxEvent::Committed { node, height, code });
            }
            tokio::time::sleep(POLL_INTERVAL.duration()).await;
        }
    }

    /// On a chain that jails validators, polls the nodes in turn until one reports `validator` as tombstoned.
    async fn record_tombstone(&self, validator: &NodeName) {
        let Some(jailing) = self.chain.capabilities().jailing else {
            return;
        };
        for rpc in self.rpc.values().cycle() {
            match jailing.tombstone(&self.plan, validator, rpc).await {
                Ok(Some(slashed)) => {
                    let validator = validator.clone();
                    return self.engine.record(Record::Tombstoned { validator, slashed });
                }
                Ok(None) => {}
                Err(error) => tracing::debug!("cannot read whether {validator} is tombstoned: {error}"),
            }
            tokio::time::sleep(self.plan.poll_interval().duration()).await;
        }
    }

    async fn record_balances(&self, step: usize, node: &NodeName, rpc: &Rpc, height: u64) {
        let mut last = None;
        loop {
            let result = match self.final_balances(rpc, height).await {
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
                self.engine.record(Record::Balances {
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
    async fn final_balances(&self, rpc: &Rpc, height: u64) -> Result<Balances, RpcError> {
        if rpc.status().await?.height < height + effects::finality_depth(&self.plan) {
            return Err(RpcError::NotFinal(height));
        }
        let queries = self.chain.capabilities().balances;
        let queries = queries.ok_or_else(|| RpcError::unsupported("balances"))?;
        queries.balances(&self.plan, rpc, height).await
    }
}
