//! Requests validator changes one at a time, and waits until the chain's validator set shows each.

use tokio::time::Instant;
use trialnet_chain::rpc::{Rpc, RpcError};
use trialnet_chain::{MembershipMethod, ValidatorVotes, power_tx, validator_key};
use trialnet_model::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::record::{MembershipState, Record, RpcFailure};
use trialnet_model::verdict::Class;
use trialnet_model::{Ms, NodeName};

use super::steps::{Network, StepFailure};
use super::{Message, lock};

/// The interval for resending votes to Clique sealers: a sealer that was down missed the vote, and one that restarted
/// has lost it.
const VOTE_INTERVAL: Ms = Ms::secs(2);

impl Network {
    /// Applies the changes in order.
    pub(super) async fn change_membership(&self, membership: &Membership) -> Result<(), StepFailure> {
        let deadline = Instant::now() + membership.within.duration();
        for change in &membership.changes {
            // The chain jails validators on its own.
            if membership.by != ChangeMethod::Jail {
                let through = self.request_change(membership, change).await?;
                self.record_change(membership, change, MembershipState::Requested { through });
            }
            let height = self.wait_for_change(membership, change, deadline).await;
            // Leftover votes would re-add a validator that is removed later.
            self.discard_votes(membership, change).await;
            let Some(height) = height else {
                let status = self.engine.query(Message::Missing).await;
                return Err(StepFailure::Step {
                    code: "membership/not-in-force",
                    class: Class::ExpectationFailed,
                    expected: format!(
                        "within {}, the chain's validator set shows that {}",
                        membership.within,
                        describe_change(change)
                    ),
                    observed: format!(
                        "the validators are {}; the quorum is at height {}",
                        status.validators, status.quorum_height
                    ),
                });
            };
            // This supersedes any earlier request, even if the chain has jailed the node since.
            lock(&self.unconfirmed).remove(&change.validator);
            self.record_change(membership, change, MembershipState::InForce { height });
        }
        Ok(())
    }

    /// Waits until the validator set shows a change, and returns its height; `None` on timeout.
    async fn wait_for_change(&self, membership: &Membership, change: &PowerChange, deadline: Instant) -> Option<u64> {
        let left = || Ms::from(deadline.saturating_duration_since(Instant::now()));
        let in_force = |reply| Message::Power(change.validator.clone(), change.power, reply);
        while let Some(MembershipMethod::Votes(votes)) = self.adapter.capabilities().membership
            && left() > VOTE_INTERVAL
        {
            if let Some(height) = self.engine.query_within(VOTE_INTERVAL, in_force).await {
                return Some(height);
            }
            if let Err(observed) = self.vote(votes, membership, change).await {
                tracing::debug!("cannot vote on {} now: {observed}", change.validator);
            }
        }
        self.engine.query_within(left(), in_force).await
    }

    /// Waits until the power that a `tx` step requested for a node has taken effect: two changes of one key in a block
    /// halt every CometBFT node (`processChanges` in its `types/validator_set.go`).
    ///
    /// # Errors
    /// It does not take effect within `timeouts.settle`.
    pub(super) async fn wait_for_pending_power(&self, validator: &NodeName) -> Result<(), String> {
        let Some(power) = lock(&self.unconfirmed).get(validator).copied() else {
            return Ok(());
        };
        let timeout = self.plan.timeouts.settle;
        let in_force = |reply| Message::Power(validator.clone(), power, reply);
        if self.engine.query_within(timeout, in_force).await.is_none() {
            return Err(format!(
                "transaction not sent: the power {power} requested earlier for {validator} has not taken effect after \
                 {timeout}, and two changes of one key in a block would halt every node"
            ));
        }
        lock(&self.unconfirmed).remove(validator);
        Ok(())
    }

    /// Requests a change by the chain's mechanism, and returns the nodes that received the request.
    async fn request_change(
        &self,
        membership: &Membership,
        change: &PowerChange,
    ) -> Result<Vec<NodeName>, StepFailure> {
        let result = match self.adapter.capabilities().membership {
            Some(MembershipMethod::Transaction(_)) => self.send_change(membership, change).await,
            Some(MembershipMethod::Votes(votes)) => self.vote(votes, membership, change).await,
            None => Err("trialnet cannot change the validators of this chain".to_owned()),
        };
        result.map_err(|observed| StepFailure::Step {
            code: "membership/refused",
            class: Class::ExpectationFailed,
            expected: format!("a node accepts the change that {}", describe_change(change)),
            observed,
        })
    }

    fn record_change(&self, membership: &Membership, change: &PowerChange, state: MembershipState) {
        self.engine.record(Record::Membership {
            id: membership.id.clone(),
            node: change.validator.clone(),
            power: change.power,
            state,
        });
    }

    /// Sends the transaction to the first node that accepts it. It is never resent: a duplicate removal would halt
    /// every CometBFT node.
    async fn send_change(&self, membership: &Membership, change: &PowerChange) -> Result<Vec<NodeName>, String> {
        self.wait_for_pending_power(&change.validator).await?;
        let mut observed = "no node is available".to_owned();
        for (node, rpc) in self.request_targets(membership) {
            if change.power == 0
                && let Err(why) = self.check_removable(rpc, &change.validator).await
            {
                observed = format!("{node}: {why}");
                continue;
            }
            let version = self.version_of(node);
            let bytes = power_tx(
                self.adapter,
                &self.plan,
                &lock(&self.keys),
                &membership.id,
                change,
                &version,
            );
            match rpc.send_tx(&bytes.map_err(|error| error.to_string())?).await {
                Ok(_) => return Ok(vec![node.clone()]),
                Err(RpcError::Failed {
                    cause: RpcFailure::Refused,
                    detail,
                }) => observed = format!("{node}: {detail}"),
                // It may still have arrived; the validator set will show that.
                Err(RpcError::Failed { .. }) => return Ok(vec![node.clone()]),
                Err(refused) => return Err(format!("{node}: {refused}")),
            }
        }
        Err(observed)
    }

    /// Checks that a key can be removed. Removing a non-validator halts every CometBFT node, so that is never sent.
    ///
    /// # Errors
    /// The key is unknown or not a validator, or the query failed.
    pub(super) async fn check_removable(&self, rpc: &Rpc, validator: &str) -> Result<(), String> {
        let key = validator_key(&self.plan, &lock(&self.keys), validator).ok_or("its key is unknown")?;
        let set = rpc.validators(None).await.map_err(|error| error.to_string())?;
        if set.validators.iter().any(|one| one.address == key.address) {
            return Ok(());
        }
        Err(format!(
            "transaction not sent: {validator} is not a validator at height {}, and removing a non-validator would \
             halt every node",
            set.height
        ))
    }

    /// Sends the vote to all reachable nodes. Non-sealers have no vote, so it is harmless there.
    async fn vote(
        &self,
        votes: &dyn ValidatorVotes,
        membership: &Membership,
        change: &PowerChange,
    ) -> Result<Vec<NodeName>, String> {
        let account = self.account(change)?;
        let (mut through, mut observed) = (Vec::new(), "no node is available".to_owned());
        for (node, rpc) in self.request_targets(membership) {
            match votes.propose(rpc, &account, change.power > 0).await {
                Ok(()) => through.push(node.clone()),
                Err(error) => observed = format!("{node}: {error}"),
            }
        }
        if through.is_empty() { Err(observed) } else { Ok(through) }
    }

    /// Withdraws the votes. A node that is unreachable loses its vote when it restarts.
    async fn discard_votes(&self, membership: &Membership, change: &PowerChange) {
        let Some(MembershipMethod::Votes(votes)) = self.adapter.capabilities().membership else {
            return;
        };
        let Ok(account) = self.account(change) else { return };
        for (node, rpc) in self.request_targets(membership) {
            if let Err(error) = votes.discard(rpc, &account).await {
                tracing::debug!("{node} may still vote on {}: {error}", change.validator);
            }
        }
    }

    fn account(&self, change: &PowerChange) -> Result<String, String> {
        let key = validator_key(&self.plan, &lock(&self.keys), &change.validator);
        Ok(key.ok_or("its account is unknown")?.address.to_lowercase())
    }

    fn request_targets<'a>(&'a self, membership: &'a Membership) -> impl Iterator<Item = (&'a NodeName, &'a Rpc)> {
        let nodes = membership.through.iter();
        nodes.filter_map(|node| Some((node, self.rpc.get(node)?)))
    }

    /// Returns the version that a node runs now.
    pub(super) fn version_of(&self, node: &str) -> String {
        let revisions = lock(&self.revisions);
        revisions.get(node).map(|now| now.version.clone()).unwrap_or_default()
    }
}

/// Describes a change.
fn describe_change(PowerChange { validator, power }: &PowerChange) -> String {
    match power {
        0 => format!("{validator} is no longer a validator"),
        _ => format!("{validator} is a validator with power {power}"),
    }
}
