//! Requests validator set changes one at a time, and waits until each change has taken effect on the chain.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures::future::OptionFuture;
use tokio::time::Instant;
use trialnet_chain::{
    ChainError, ExternalKeys, MembershipMethod, ValidatorKey, ValidatorVotes, power_tx, validator_key,
};
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::plan::upgrade::KeyMove;
use trialnet_model::record::{MembershipState, Record, RpcFailure};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName};
use trialnet_rpc::{Rpc, RpcError};
use trialnet_tasks::join_all;

use super::failure::StepFailure;
use super::revisions::Revisions;
use crate::network::Network;
use crate::tx_results::{
    SendError, correct_sequence, is_malformed, send_when_synced, wait_for_failure, with_advice, with_current_fees,
};

/// The interval for asking validators again to vote for a validator set change. A validator that was down missed
/// the request, and one that restarted has forgotten it.
const VOTE_INTERVAL: Ms = Ms::secs(2);

/// The nodes that received the request for a validator set change, and the hash of its transaction if that is known.
type Request = (Vec<NodeName>, Option<String>);

/// The reason why a transaction or a vote was not sent or not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("trialnet cannot change the validators of this chain")]
    Unsupported,
    #[error("no node is available")]
    NoNode,
    #[error("{0}")]
    NotSent(String),
    #[error("the key of {0} is unknown")]
    UnknownKey(NodeName),
    #[error(
        "transaction not sent: the power {power} requested earlier for {validator} has not taken effect after \
         {timeout}, and two changes of one key in a block would halt every node"
    )]
    Pending {
        validator: NodeName,
        power: u64,
        timeout: Ms,
    },
    #[error(
        "transaction not sent: {validator} is not a validator at height {height}, and removing a non-validator would \
         halt every node"
    )]
    NotAValidator { validator: NodeName, height: u64 },
    #[error(transparent)]
    Encoding(#[from] ChainError),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("{0}: {1}")]
    OnNode(NodeName, Box<Self>),
}

impl Refusal {
    fn on_node(node: &NodeName, refusal: impl Into<Self>) -> Self {
        Self::OnNode(node.to_owned(), Box::new(refusal.into()))
    }
}

/// Changes the validator set, and knows which node has which consensus key.
pub(super) struct ValidatorSet {
    revisions: Arc<Revisions>,
    /// The consensus keys that are not derived from the run's seed: those that setup jobs created or a step swapped.
    keys: Mutex<ExternalKeys>,
    /// The voting power that a `tx` step has requested for each node, until the validator set is seen to contain it.
    pending_powers: Mutex<BTreeMap<NodeName, u64>>,
}

impl ValidatorSet {
    /// Creates the state of a network whose setup jobs have created `keys`.
    pub(super) fn new(keys: ExternalKeys, revisions: Arc<Revisions>) -> Self {
        Self {
            revisions,
            keys: Mutex::new(keys),
            pending_powers: Mutex::default(),
        }
    }

    /// Returns the current consensus keys that are not derived from the run's seed.
    pub(super) fn keys(&self) -> ExternalKeys {
        lock(&self.keys).clone()
    }

    /// Notes that a node has accepted a transaction that gives `validator` this voting power.
    pub(super) fn set_pending_power(&self, validator: &NodeName, power: u64) {
        lock(&self.pending_powers).insert(validator.clone(), power);
    }

    /// Applies a step's validator set changes in order, and waits for each to take effect.
    pub(super) async fn change_membership(
        &self,
        network: &Network,
        membership: &Membership,
    ) -> Result<(), StepFailure> {
        let mut deadline = Instant::now() + membership.within.duration();
        for change in &membership.changes {
            let mut failure = None;
            if membership.by == ChangeMethod::Unjail {
                // The chain rejects the request of a validator that is still jailed at the deadline.
                let _late =
                    tokio::time::timeout_at(deadline, Box::pin(wait_for_release(network, membership, change))).await;
            }
            // The chain jails validators on its own.
            if membership.by != ChangeMethod::Jail {
                let begun = Instant::now();
                let (through, hash) = self.request_change(network, membership, change).await?;
                // The request may have waited for a node to catch up, and the chain could not apply it before then.
                deadline += begun.elapsed();
                if let (Some(node), Some(hash)) = (through.first(), hash) {
                    let rpc = &network.rpc[node];
                    failure = Some(async move { wait_for_failure(rpc, &hash).await });
                }
                record_change(network, membership, change, MembershipState::Requested { through });
            }
            let height = tokio::select! {
                height = self.wait_for_change(network, membership, change, deadline) => height,
                Some(tx) = OptionFuture::from(failure) => {
                    let reason = format!("the transaction failed {}", tx.describe_failure());
                    return Err(refusal_failure(network, change, reason));
                }
            };
            // Leftover votes would re-add a validator that is removed later.
            self.discard_votes(network, membership, change).await;
            let Some(height) = height else {
                let within = membership.within;
                let change = describe_change(change);
                let expected = format!("within {within}, the chain's validator set shows that {change}");
                let validators = network.engine.query(|judge| judge.view().describe_validators()).await;
                let height = network.quorum_height().await;
                let observed = format!("the validators are {validators}; the quorum is at height {height}");
                return Err(
                    StepFailure::unmet(FindingCode::MembershipNotInForce, expected, observed).with_timeout(within),
                );
            };
            // This supersedes any earlier request, even if the chain has jailed the node since.
            lock(&self.pending_powers).remove(&change.validator);
            record_change(network, membership, change, MembershipState::InForce { height });
        }
        Ok(())
    }

    /// Waits until a voting power change takes effect, and returns the height at which it did; `None` on timeout. On a
    /// chain where validators vote on changes, resends the votes periodically.
    async fn wait_for_change(
        &self,
        network: &Network,
        membership: &Membership,
        change: &PowerChange,
        deadline: Instant,
    ) -> Option<u64> {
        let PowerChange { validator, power } = change;
        while let Some(MembershipMethod::Votes(votes)) = network.chain.capabilities().membership
            && time_until(deadline) > VOTE_INTERVAL
        {
            if let Some(height) = wait_for_power(network, validator, *power, VOTE_INTERVAL).await {
                return Some(height);
            }
            if let Err(refusal) = self.vote(network, votes, membership, change).await {
                tracing::debug!("cannot vote on {} now: {refusal}", change.validator);
            }
        }
        wait_for_power(network, validator, *power, time_until(deadline)).await
    }

    /// Waits until the voting power that an earlier `tx` step requested for a node has taken effect. Two changes to one
    /// validator in the same block halt every CometBFT node (`processChanges` in its `types/validator_set.go`).
    ///
    /// # Errors
    /// The power does not take effect within `timeouts.settle`.
    pub(super) async fn wait_for_pending_power(&self, network: &Network, validator: &NodeName) -> Result<(), Refusal> {
        let Some(power) = lock(&self.pending_powers).get(validator).copied() else {
            return Ok(());
        };
        let timeout = network.plan.timeouts.settle;
        if wait_for_power(network, validator, power, timeout).await.is_none() {
            let validator = validator.clone();
            return Err(Refusal::Pending {
                validator,
                power,
                timeout,
            });
        }
        lock(&self.pending_powers).remove(validator);
        Ok(())
    }

    /// Requests a voting power change by transaction or by votes, depending on the chain. Returns the nodes that
    /// received the request, and the hash of the transaction if it is known.
    async fn request_change(
        &self,
        network: &Network,
        membership: &Membership,
        change: &PowerChange,
    ) -> Result<Request, StepFailure> {
        let result = match network.chain.capabilities().membership {
            Some(MembershipMethod::Transaction(_)) => self.send_change(network, membership, change).await,
            Some(MembershipMethod::Votes(votes)) => {
                let through = self.vote(network, votes, membership, change).await;
                through.map(|through| (through, None))
            }
            None if network.plan.network.has_set_validator() => self.send_change(network, membership, change).await,
            None => Err(Refusal::Unsupported),
        };
        result.map_err(|refusal| match refusal {
            Refusal::NotSent(reason) => {
                let expected = "trialnet can send the request to change the validator set".to_owned();
                StepFailure::infra(InfraCode::InvalidTx, expected, reason)
            }
            refusal => refusal_failure(network, change, refusal.to_string()),
        })
    }

    /// Sends a voting power transaction to the first node that accepts it, and returns that node. A transaction that
    /// may have arrived is never resent, because a duplicate removal would halt every CometBFT node.
    async fn send_change(
        &self,
        network: &Network,
        membership: &Membership,
        change: &PowerChange,
    ) -> Result<Request, Refusal> {
        self.wait_for_pending_power(network, &change.validator).await?;
        let mut refusal = Refusal::NoNode;
        // A node that lags has an outdated validator set, and may not accept transactions yet.
        let ranks = request_targets(network, membership).map(|(node, rpc)| async move {
            let status = rpc.read_sync_status().await.ok();
            (status.map(|status| (!status.catching_up, status.height)), node, rpc)
        });
        let mut targets = join_all(ranks).await;
        targets.sort_by_key(|(rank, ..)| Reverse(*rank));
        for (_, node, rpc) in targets {
            if change.power == 0
                && let Err(error) = self.check_removable(network, rpc, &change.validator).await
            {
                refusal = Refusal::on_node(node, error);
                continue;
            }
            let send = || self.send_change_to(network, node, rpc, membership, change);
            let error = match send_when_synced(network, rpc, send).await {
                Ok(hash) => return Ok((vec![node.clone()], Some(hash))),
                Err(SendError::Build(refusal)) => return Err(refusal),
                Err(SendError::Rpc(error) | SendError::Hung(error)) => error,
            };
            match error {
                RpcError::Failed {
                    cause: RpcFailure::NotSent,
                    detail,
                } => return Err(Refusal::NotSent(detail)),
                // The request may still have arrived; the validator set will show that.
                RpcError::Failed { cause, .. } if cause != RpcFailure::Refused => {
                    return Ok((vec![node.clone()], None));
                }
                RpcError::Failed { .. } => refusal = Refusal::on_node(node, error),
                _ => return Err(Refusal::on_node(node, error)),
            }
        }
        Err(refusal)
    }

    /// Sends a voting power change to `node` once, with the chain definition's request or as a transaction of the
    /// adapter, and returns the transaction's hash.
    async fn send_change_to(
        &self,
        network: &Network,
        node: &NodeName,
        rpc: &Rpc,
        membership: &Membership,
        change: &PowerChange,
    ) -> Result<String, SendError<Refusal>> {
        if network.plan.network.has_set_validator() {
            let key = self.key_of(network, &change.validator).map_err(SendError::Build)?;
            return rpc
                .set_validator(&key.public, change.power)
                .await
                .map_err(SendError::Rpc);
        }
        let plan = with_current_fees(network, rpc).await;
        let plan = plan.map_err(|error| SendError::Build(Refusal::NotSent(error.to_string())))?;
        let version = self.revisions.version_of(&network.plan, node);
        let bytes = power_tx(network.chain, &plan, &self.keys(), &membership.id, change, &version);
        let bytes = bytes.map_err(|error| SendError::Build(error.into()))?;
        let mut sent = rpc.send_tx(&bytes).await;
        if let Err(error) = &sent
            && let Some(corrected) = correct_sequence(network, &bytes, error)
        {
            sent = rpc.send_tx(&corrected).await;
        }
        sent.map_err(SendError::Rpc)
    }

    /// Checks that a node is in the validator set before its removal is sent. Removing a non-validator would halt every
    /// CometBFT node.
    ///
    /// # Errors
    /// The node's key is unknown or not in the validator set, or the query failed.
    pub(super) async fn check_removable(
        &self,
        network: &Network,
        rpc: &Rpc,
        validator: &NodeName,
    ) -> Result<(), Refusal> {
        let address = self.key_of(network, validator)?.address;
        let set = rpc.validators(None).await?;
        if set.validators.iter().any(|member| member.address == address) {
            return Ok(());
        }
        Err(Refusal::NotAValidator {
            validator: validator.to_owned(),
            height: set.height,
        })
    }

    /// Asks nodes to vote for a validator change, and returns the nodes that accepted the request.
    async fn vote(
        &self,
        network: &Network,
        votes: &dyn ValidatorVotes,
        membership: &Membership,
        change: &PowerChange,
    ) -> Result<Vec<NodeName>, Refusal> {
        let account = self.key_of(network, &change.validator)?.address.to_lowercase();
        let mut through = Vec::new();
        let mut refusal = Refusal::NoNode;
        for (node, rpc) in request_targets(network, membership) {
            match votes.propose(rpc, &account, change.power > 0).await {
                Ok(()) => through.push(node.clone()),
                Err(error) => refusal = Refusal::on_node(node, error),
            }
        }
        if through.is_empty() { Err(refusal) } else { Ok(through) }
    }

    /// Tells the validators to stop voting for a change. Errors are only logged, because a node that is down
    /// forgets its vote when it restarts.
    async fn discard_votes(&self, network: &Network, membership: &Membership, change: &PowerChange) {
        let Some(MembershipMethod::Votes(votes)) = network.chain.capabilities().membership else {
            return;
        };
        let Ok(ValidatorKey { address, .. }) = self.key_of(network, &change.validator) else {
            return;
        };
        for (node, rpc) in request_targets(network, membership) {
            if let Err(error) = votes.discard(rpc, &address.to_lowercase()).await {
                tracing::debug!("cannot withdraw the vote of {node} on {}: {error}", change.validator);
            }
        }
    }

    fn key_of(&self, network: &Network, validator: &NodeName) -> Result<ValidatorKey, Refusal> {
        let key = validator_key(network.chain, &network.plan, &lock(&self.keys), validator);
        key.ok_or_else(|| Refusal::UnknownKey(validator.to_owned()))
    }

    /// Swaps the two nodes' consensus keys, and their pending power requests, in the engine's state.
    pub(super) fn swap_known_keys(&self, network: &Network, KeyMove { from, to, .. }: &KeyMove) {
        let mut keys = lock(&self.keys);
        if let Some(old) = validator_key(network.chain, &network.plan, &keys, from)
            && let Some(new) = validator_key(network.chain, &network.plan, &keys, to)
        {
            keys.insert(to.clone(), old);
            keys.insert(from.clone(), new);
        }
        let mut pending = lock(&self.pending_powers);
        let powers = [(to, pending.remove(from)), (from, pending.remove(to))];
        for (node, power) in powers {
            if let Some(power) = power {
                pending.insert(node.clone(), power);
            }
        }
    }
}

fn time_until(deadline: Instant) -> Ms {
    deadline.saturating_duration_since(Instant::now()).into()
}

/// Waits until the chain's time has passed the end of a validator's jail time.
async fn wait_for_release(network: &Network, membership: &Membership, change: &PowerChange) {
    let Some(jailing) = network.chain.capabilities().jailing else {
        return;
    };
    for node in membership.through.iter().cycle() {
        if let Ok(until) = jailing
            .jailed_until(&network.plan, &membership.id, &change.validator, &network.rpc[node])
            .await
        {
            let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
            tokio::time::sleep(std::time::Duration::from_secs(until).saturating_sub(now)).await;
            break;
        }
        tokio::time::sleep(network.plan.poll_interval().duration()).await;
    }
    // A block has the time of the votes for its parent.
    let height = network.quorum_height().await + 2;
    network
        .engine
        .wait_for(move |judge| (judge.view().quorum_height() >= height).then_some(()))
        .await;
}

/// Waits until a node has the voting power `power`, and returns the height at which it took effect; `None` on
/// timeout.
async fn wait_for_power(network: &Network, node: &NodeName, power: u64, timeout: Ms) -> Option<u64> {
    let node = node.to_owned();
    network
        .engine
        .wait_within(timeout, move |judge| judge.view().power_applied_at(&node, power))
        .await
}

/// Returns the failure of a step whose request was rejected, or failed in a block, for this `reason`.
fn refusal_failure(network: &Network, change: &PowerChange, reason: String) -> StepFailure {
    let expected = format!(
        "a node accepts the request to change the validator set so that {}",
        describe_change(change)
    );
    if is_malformed(network, &reason) {
        return StepFailure::infra(InfraCode::InvalidTx, expected, with_advice(network, &reason));
    }
    StepFailure::unmet(FindingCode::MembershipRefused, expected, reason)
}

fn record_change(network: &Network, membership: &Membership, change: &PowerChange, state: MembershipState) {
    network.engine.record(Record::Membership {
        id: membership.id.clone(),
        node: change.validator.clone(),
        power: change.power,
        state,
    });
}

fn request_targets<'a>(
    network: &'a Network,
    membership: &'a Membership,
) -> impl Iterator<Item = (&'a NodeName, &'a Rpc)> {
    let nodes = membership.through.iter();
    nodes.filter_map(|node| Some((node, network.rpc.get(node)?)))
}

/// Describes the state after a voting power change, such as "validator-3 is no longer a validator".
fn describe_change(PowerChange { validator, power }: &PowerChange) -> String {
    match power {
        0 => format!("{validator} is no longer a validator"),
        _ => format!("{validator} is a validator with power {power}"),
    }
}
