//! Membership: asks the chain for other validators, one after the other, and waits until its own validator set says so.

use tokio::time::Instant;
use trialnet_chain::rpc::{Rpc, RpcError};
use trialnet_chain::{ChangedBy, power_tx, validator_key};
use trialnet_model::membership::{By, Membership, PowerChange};
use trialnet_model::record::{MembershipState, Record, Silence};
use trialnet_model::verdict::Class;
use trialnet_model::{Ms, NodeName};

use super::steps::{Failure, Network};
use super::{Message, lock};

/// How often sealers are told how to vote: one that was down has not heard it, and one that starts again has forgotten it.
const VOTE_AGAIN: Ms = Ms::secs(2);

impl Network {
    /// Carries the changes out in their order.
    pub(super) async fn membership(&self, membership: &Membership) -> Result<(), Failure> {
        let deadline = Instant::now() + membership.within.duration();
        for change in &membership.changes {
            // The chain jails by itself.
            if membership.by != By::Jail {
                let through = self.ask_for(membership, change).await?;
                self.changed(membership, change, MembershipState::Asked { through });
            }
            let height = self.in_force(membership, change, deadline).await;
            // Standing votes would bring back who is removed later.
            self.discard(membership, change).await;
            let Some(height) = height else {
                let missing = self.desk.ask(Message::Missing).await;
                return Err(Failure::Step {
                    code: "membership/not-in-force",
                    class: Class::ExpectationFailed,
                    expected: format!(
                        "the chain's validator set says within {} that {}",
                        membership.within,
                        words(change)
                    ),
                    seen: format!(
                        "the validators are {}; a quorum is at height {}",
                        missing.validators, missing.quorum_height
                    ),
                });
            };
            // Whatever was asked before is behind it, also where the chain has jailed the node since.
            lock(&self.unconfirmed).remove(&change.validator);
            self.changed(membership, change, MembershipState::InForce { height });
        }
        Ok(())
    }

    /// Waits until the validator set has a change; the height that it belongs to, unless the time is over before.
    async fn in_force(&self, membership: &Membership, change: &PowerChange, deadline: Instant) -> Option<u64> {
        let left = || Ms::from(deadline.saturating_duration_since(Instant::now()));
        let in_force = |reply| Message::Power(change.validator.clone(), change.power, reply);
        while self.adapter.changes_validators() == Some(ChangedBy::Votes) && left() > VOTE_AGAIN {
            if let Some(height) = self.desk.ask_within(VOTE_AGAIN, in_force).await {
                return Some(height);
            }
            if let Err(seen) = self.vote(membership, change).await {
                tracing::debug!("nobody votes about {} now: {seen}", change.validator);
            }
        }
        self.desk.ask_within(left(), in_force).await
    }

    /// Waits until what a `tx` step has made of a node's power is in force: two changes of one key in a block halt every CometBFT node
    /// (`processChanges` in its `types/validator_set.go`).
    ///
    /// # Errors
    /// It is not within `limits.settle`.
    pub(super) async fn confirmed(&self, validator: &NodeName) -> Result<(), String> {
        let Some(power) = lock(&self.unconfirmed).get(validator).copied() else {
            return Ok(());
        };
        let limit = self.plan.limits.settle;
        let in_force = |reply| Message::Power(validator.clone(), power, reply);
        if self.desk.ask_within(limit, in_force).await.is_none() {
            return Err(format!(
                "the power {power} that {validator} was given before is not in force after {limit}, and two changes of one key in a block would halt \
                 every node: it was not sent"
            ));
        }
        lock(&self.unconfirmed).remove(validator);
        Ok(())
    }

    /// Asks the chain for a change, in its own way; whom.
    async fn ask_for(&self, membership: &Membership, change: &PowerChange) -> Result<Vec<NodeName>, Failure> {
        let asked = match self.adapter.changes_validators() {
            Some(ChangedBy::Transaction) => self.send_change(membership, change).await,
            Some(ChangedBy::Votes) => self.vote(membership, change).await,
            None => Err("trialnet knows no way to change the validators of this chain".to_owned()),
        };
        asked.map_err(|seen| Failure::Step {
            code: "membership/refused",
            class: Class::ExpectationFailed,
            expected: format!("a node takes that {}", words(change)),
            seen,
        })
    }

    fn changed(&self, membership: &Membership, change: &PowerChange, state: MembershipState) {
        self.desk.record(Record::Membership {
            id: membership.id.clone(),
            node: change.validator.clone(),
            power: change.power,
            state,
        });
    }

    /// Hands the transaction to the first node that takes it. It is never sent again: a removal that comes twice would halt every CometBFT node.
    async fn send_change(&self, membership: &Membership, change: &PowerChange) -> Result<Vec<NodeName>, String> {
        self.confirmed(&change.validator).await?;
        let mut seen = "there is no node to ask".to_owned();
        for (node, rpc) in self.asked(membership) {
            if change.power == 0
                && let Err(why) = self.can_go(rpc, &change.validator).await
            {
                seen = format!("{node}: {why}");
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
                Err(RpcError::Silent {
                    cause: Silence::Refused,
                    detail,
                }) => seen = format!("{node}: {detail}"),
                // It may have arrived all the same; the validator set will show it.
                Err(RpcError::Silent { .. }) => return Ok(vec![node.clone()]),
                Err(refused) => return Err(format!("{node}: {refused}")),
            }
        }
        Err(seen)
    }

    /// Whether a key may be removed: the removal of one that is no validator halts every CometBFT node, so it is never sent.
    ///
    /// # Errors
    /// Why not.
    pub(super) async fn can_go(&self, rpc: &Rpc, validator: &str) -> Result<(), String> {
        let key = validator_key(&self.plan, &lock(&self.keys), validator).ok_or("nobody knows its key")?;
        let set = rpc.validators(None).await.map_err(|error| error.to_string())?;
        if set.validators.iter().any(|one| one.address == key.address) {
            return Ok(());
        }
        Err(format!(
            "{validator} is no validator at height {}, and removing a key that is none would halt every node: it was not sent",
            set.height
        ))
    }

    /// Has all sealers vote that can be asked. Who does not seal has no vote, and does no harm.
    async fn vote(&self, membership: &Membership, change: &PowerChange) -> Result<Vec<NodeName>, String> {
        let account = self.account(change)?;
        let (mut through, mut seen) = (Vec::new(), "there is no node to ask".to_owned());
        for (node, rpc) in self.asked(membership) {
            match rpc.propose(&account, change.power > 0).await {
                Ok(()) => through.push(node.clone()),
                Err(error) => seen = format!("{node}: {error}"),
            }
        }
        if through.is_empty() { Err(seen) } else { Ok(through) }
    }

    /// Has nobody vote any more. A node that cannot be told has forgotten it when it starts again.
    async fn discard(&self, membership: &Membership, change: &PowerChange) {
        if self.adapter.changes_validators() != Some(ChangedBy::Votes) {
            return;
        }
        let Ok(account) = self.account(change) else { return };
        for (node, rpc) in self.asked(membership) {
            if let Err(error) = rpc.discard(&account).await {
                tracing::debug!("{node} may still vote about {}: {error}", change.validator);
            }
        }
    }

    fn account(&self, change: &PowerChange) -> Result<String, String> {
        let key = validator_key(&self.plan, &lock(&self.keys), &change.validator);
        Ok(key.ok_or("nobody knows its account")?.address.to_lowercase())
    }

    fn asked<'a>(&'a self, membership: &'a Membership) -> impl Iterator<Item = (&'a NodeName, &'a Rpc)> {
        let nodes = membership.through.iter();
        nodes.filter_map(|node| Some((node, self.rpc.get(node)?)))
    }

    /// The version that a node runs now.
    pub(super) fn version_of(&self, node: &str) -> String {
        let revisions = lock(&self.revisions);
        revisions.get(node).map(|now| now.version.clone()).unwrap_or_default()
    }
}

/// What a change is, in words.
fn words(PowerChange { validator, power }: &PowerChange) -> String {
    match power {
        0 => format!("{validator} is no validator any more"),
        _ => format!("{validator} is a validator with power {power}"),
    }
}
