//! The validator set: the effective voting powers, when each change takes effect, and block growth after a change that
//! halts the chain.

use std::collections::BTreeMap;

use trialnet_model::membership::Membership;
use trialnet_model::record::MembershipState;
use trialnet_model::{Action, Ms, Step, Tx, TxBody};

use crate::join_list;
use crate::view::View;
use crate::view::faults::views::CutBaseline;

/// The state of a step that changes the validator set.
#[derive(Clone, Debug, Default)]
pub(crate) struct MembershipTrack {
    /// The applied changes, as (node, new power, height of the first validator set with that power).
    applied: Vec<(usize, u64, u64)>,
    /// The height that the chain must not exceed if the step's changes halt it; `None` until a change takes effect.
    pub(crate) cut: Option<CutBaseline>,
    /// When a later step began that may let a halted chain resume, such as a `start` or another validator set change.
    pub(crate) until: Option<Ms>,
}

impl View {
    /// Stores the validator set that node `i` reported, and updates the voting powers. A set without any voting power
    /// is not stored, because it would freeze the quorum height.
    pub(crate) fn on_validator_set(&mut self, i: usize, height: u64, powers: &BTreeMap<String, u64>) {
        self.nodes[i].zero_power = powers.values().all(|power| *power == 0);
        if self.nodes[i].zero_power {
            return;
        }
        self.nodes[i].validators = Some((height, self.by_key_holder(powers)));
        // If the mapping of keys to nodes is unknown, the scenario's voting powers apply.
        if self.plan.network.knows_keys() {
            self.update_powers();
        }
    }

    /// Updates the voting powers from the validator set that most nodes last reported.
    fn update_powers(&mut self) {
        let mut sets: Vec<(usize, u64, &BTreeMap<String, u64>)> = Vec::new();
        let reporters = self.nodes_where(|i| !self.plan.is_twin(i));
        for (height, set) in reporters.iter().filter_map(|i| self.nodes[*i].validators.as_ref()) {
            match sets.iter_mut().find(|(_, _, known)| *known == set) {
                Some((count, at, _)) => {
                    *count += 1;
                    *at = (*at).max(*height);
                }
                None => sets.push((1, *height, set)),
            }
        }
        let Some((_, _, set)) = sets.into_iter().max_by_key(|(count, at, _)| (*count, *at)) else {
            return;
        };
        let power_of = |name: &str| set.get(name).copied().unwrap_or(0);
        let mut powers: Vec<u64> = self.chain_nodes().iter().map(|node| power_of(&node.name)).collect();
        let sum = |powers: &mut dyn Iterator<Item = &u64>| powers.fold(0, |sum: u64, power| sum.saturating_add(*power));
        let foreign = sum(&mut set.values()).saturating_sub(sum(&mut powers.iter()));
        powers.push(foreign);
        if powers != self.net.powers {
            self.net.powers = powers;
            self.views_stale = true;
            self.update_quorum_height(self.now);
        }
    }

    /// Records the height at which the step `id` changed the voting power of `node`, once the change is in effect.
    pub(crate) fn on_membership(&mut self, id: &str, node: &str, power: u64, state: &MembershipState) {
        let (Some(step), Some(i)) = (self.membership_step(id), self.node_index(node)) else {
            return;
        };
        let MembershipState::InForce { height } = state else {
            return;
        };
        let cut = self.cut_baseline();
        let changed = self.memberships.entry(step).or_default();
        changed.applied.push((i, power, *height));
        changed.cut = Some(cut);
    }

    fn membership_step(&self, id: &str) -> Option<usize> {
        let has_id = |(_, membership): &(&Step, &Membership)| membership.id == id;
        self.plan.memberships().find(has_id).map(|(step, _)| step.index)
    }

    /// Stops requiring a halt after earlier validator set changes, if `action` may give the chain a quorum again.
    pub(crate) fn end_membership_halts(&mut self, action: &Action) {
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

    /// Returns the chain's height when the fault or validator set change `id` took effect, and the time from which the
    /// chain may resume, if known. `None` if `id` has not taken effect.
    pub(crate) fn cut_of(&self, id: &str) -> Option<(&CutBaseline, Option<Ms>)> {
        if let Some(tracked) = self.fault_index(id).map(|at| &self.faults[at]) {
            return Some((tracked.cut.as_ref()?, tracked.certain_until()));
        }
        let changed = self.memberships.get(&self.membership_step(id)?)?;
        Some((changed.cut.as_ref()?, changed.until))
    }

    /// Returns `powers` keyed by the node that holds each validator key now. The observer reports each key under the
    /// name of its original node, even after a step has moved the key to another node.
    pub(crate) fn by_key_holder(&self, powers: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let holder = |name: &String| match self.node_index(name) {
            Some(i) => self.nodes[self.nodes[i].key_holder].name.clone(),
            None => name.clone(),
        };
        powers.iter().map(|(name, power)| (holder(name), *power)).collect()
    }

    /// Records that two nodes have exchanged their validator keys, and updates the stored validator sets. The observer
    /// sends no update, because the set on the chain is unchanged.
    pub(crate) fn swap_keys(&mut self, from: &str, to: &str) {
        let (Some(a), Some(b)) = (self.node_index(from), self.node_index(to)) else {
            return;
        };
        for node in &mut self.nodes {
            node.key_holder = match node.key_holder {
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

    /// Returns the validator set that `node` last reported, as (height, voting power by node name).
    #[must_use]
    pub fn validators_of(&self, node: &str) -> Option<(u64, &BTreeMap<String, u64>)> {
        let reported = self.nodes[self.node_index(node)?].validators.as_ref()?;
        Some((reported.0, &reported.1))
    }

    /// Returns the latest height at which a reported validator set gives `node` this voting power. `None` unless the
    /// validator set that most nodes report does so too.
    #[must_use]
    pub fn power_applied_at(&self, node: &str, power: u64) -> Option<u64> {
        let counts = self.net.powers.get(self.node_index(node)?) == Some(&power);
        let sets = self.nodes.iter().filter_map(|node| node.validators.as_ref());
        let reported = sets.filter(|(_, set)| set.get(node).copied().unwrap_or(0) == power);
        reported.map(|(height, _)| *height).max().filter(|_| counts)
    }

    /// Lists the current validators and their voting powers as `name=power`.
    #[must_use]
    pub fn describe_validators(&self) -> String {
        let powers = self.nodes.iter().zip(&self.net.powers);
        let validators = powers.filter(|(_, power)| **power > 0);
        join_list(validators.map(|(node, power)| format!("{}={power}", node.name)))
    }

    /// Describes the validator set changes that a step made.
    pub(crate) fn describe_membership(&self, step: usize) -> String {
        let applied = self.memberships.get(&step).map(|changed| changed.applied.as_slice());
        let mut at: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (i, power, height) in applied.unwrap_or_default() {
            let change = format!("{}={power}", self.nodes[*i].name);
            at.entry(*height).or_default().push(change);
        }
        let describe = |(height, powers): (u64, Vec<String>)| {
            format!("{} in the validator set at height {height}", powers.join(", "))
        };
        join_list(at.into_iter().map(describe))
    }
}
