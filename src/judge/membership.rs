//! Validator set changes: when each takes effect, and block growth after one that halts the chain.

use std::collections::BTreeMap;

use trialnet_model::membership::Membership;
use trialnet_model::record::MembershipState;
use trialnet_model::{Action, Ms, Step, Tx, TxBody};

use super::faults::CutBaseline;
use super::{Judge, join_list};

/// The state of a step that changes the validator set.
#[derive(Clone, Debug, Default)]
pub(super) struct MembershipTrack {
    /// The applied changes, as (node, new power, height of the first validator set with that power).
    applied: Vec<(usize, u64, u64)>,
    /// The max height when the last change took effect, and any growth beyond it.
    pub(super) cut: Option<CutBaseline>,
    /// When a later step began to change the validator set or the set of running nodes.
    pub(super) until: Option<Ms>,
}

impl Judge {
    /// Processes the progress of a voting power change.
    pub(super) fn on_membership(&mut self, id: &str, node: &str, power: u64, state: &MembershipState) {
        let (Some(step), Some(i)) = (self.membership_step(id), self.node_index(node)) else {
            return;
        };
        let MembershipState::InForce { height } = state else {
            return;
        };
        let cut = CutBaseline {
            from: self.now + self.grace_period(),
            base: self.heights.max,
            growth: None,
        };
        let changed = self.memberships.entry(step).or_default();
        changed.applied.push((i, power, *height));
        changed.cut = Some(cut);
    }

    fn membership_step(&self, id: &str) -> Option<usize> {
        let has_id = |(_, membership): &(&Step, &Membership)| membership.id == id;
        self.plan.memberships().find(has_id).map(|(step, _)| step.index)
    }

    /// Ends the halt window of earlier validator set changes if `action` may let the chain resume.
    pub(super) fn end_membership_halts(&mut self, action: &Action) {
        let changes = match action {
            Action::Start { .. } | Action::Heal { .. } | Action::Membership(_) => true,
            Action::Tx(Tx { body, .. }) => matches!(body, TxBody::Power { .. }),
            _ => false,
        };
        if changes {
            for changed in self.memberships.values_mut() {
                changed.until = changed.until.or(Some(self.now));
            }
        }
    }

    /// Returns the baseline of the fault or validator set change `id`, and the time until which it certainly halts the
    /// chain. `None` if it is not verified yet.
    pub(super) fn cut_of(&self, id: &str) -> Option<(&CutBaseline, Option<Ms>)> {
        if let Some(tracked) = self.faults.iter().find(|tracked| tracked.fault.id == id) {
            return Some((tracked.cut.as_ref()?, tracked.certain_until()));
        }
        let changed = self.memberships.get(&self.membership_step(id)?)?;
        Some((changed.cut.as_ref()?, changed.until))
    }

    /// Re-keys a validator set by the current holder of each key. The observer names keys after their original nodes.
    pub(super) fn by_key_holder(&self, powers: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let holder = |name: &String| match self.node_index(name) {
            Some(i) => self.nodes[self.key_holders[i]].name.clone(),
            None => name.clone(),
        };
        powers.iter().map(|(name, power)| (holder(name), *power)).collect()
    }

    /// Swaps the keys of two nodes. The chain's validator set is unchanged, so the observer does not report it again.
    pub(super) fn swap_keys(&mut self, from: &str, to: &str) {
        let (Some(a), Some(b)) = (self.node_index(from), self.node_index(to)) else {
            return;
        };
        for holder in &mut self.key_holders {
            *holder = match *holder {
                holder if holder == a => b,
                holder if holder == b => a,
                other => other,
            };
        }
        for (_, set) in self.nodes.iter_mut().filter_map(|node| node.validators.as_mut()) {
            let powers = (set.remove(from), set.remove(to));
            set.extend(powers.0.map(|power| (to.to_owned(), power)));
            set.extend(powers.1.map(|power| (from.to_owned(), power)));
        }
        self.update_powers();
    }

    /// Returns the height and the validator set that a node last reported, keyed by the current key holders.
    #[must_use]
    pub fn validators_of(&self, node: &str) -> Option<(u64, &BTreeMap<String, u64>)> {
        let reported = self.nodes[self.node_index(node)?].validators.as_ref()?;
        Some((reported.0, &reported.1))
    }

    /// Returns the greatest height at which a reported validator set gives the node this power, provided that the
    /// effective set does too.
    #[must_use]
    pub fn power_applied_at(&self, node: &str, power: u64) -> Option<u64> {
        let counts = self.net.powers.get(self.node_index(node)?) == Some(&power);
        let sets = self.nodes.iter().filter_map(|node| node.validators.as_ref());
        let reported = sets.filter(|(_, set)| set.get(node).copied().unwrap_or(0) == power);
        reported.map(|(height, _)| *height).max().filter(|_| counts)
    }

    /// Describes the effective validator set.
    #[must_use]
    pub fn describe_validators(&self) -> String {
        let powers = self.nodes.iter().zip(&self.net.powers);
        let validators = powers.filter(|(_, power)| **power > 0);
        join_list(validators.map(|(node, power)| format!("{}={power}", node.name)))
    }

    /// Describes the validator set changes that a step made.
    pub(super) fn describe_membership(&self, step: usize) -> String {
        let applied = self.memberships.get(&step).map(|changed| changed.applied.as_slice());
        let mut at: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (i, power, height) in applied.unwrap_or_default() {
            at.entry(*height)
                .or_default()
                .push(format!("{}={power}", self.nodes[*i].name));
        }
        let by_height = at.into_iter();
        join_list(
            by_height.map(|(height, powers)| format!("{} in the validator set at height {height}", powers.join(", "))),
        )
    }
}
