//! Changes of validators: since when each is in force, and what must not grow where one has halted the chain.

use std::collections::BTreeMap;

use trialnet_model::membership::Membership;
use trialnet_model::record::MembershipState;
use trialnet_model::{Action, Ms, Step, Tx, TxBody};

use super::faults::Cut;
use super::{Judge, list};

/// What is known of a step that changes validators.
#[derive(Clone, Debug, Default)]
pub(super) struct Changed {
    /// Each node with its new power, and the height of the validator set that had it first.
    in_force: Vec<(usize, u64, u64)>,
    /// M when the last of them was in force, and what grew beyond it.
    pub(super) cut: Option<Cut>,
    /// Something has begun since that changes who validates, or who runs.
    pub(super) until: Option<Ms>,
}

impl Judge {
    /// Takes in how far a change of a voting power has come.
    pub(super) fn membership(&mut self, id: &str, node: &str, power: u64, state: &MembershipState) {
        let (Some(step), Some(i)) = (self.membership_step(id), self.index(node)) else {
            return;
        };
        let MembershipState::InForce { height } = state else {
            return;
        };
        let cut = Cut {
            from: self.now + self.grace(),
            base: self.heights.m,
            grew: None,
        };
        let changed = self.changed.entry(step).or_default();
        changed.in_force.push((i, power, *height));
        changed.cut = Some(cut);
    }

    fn membership_step(&self, id: &str) -> Option<usize> {
        let of_it = |(_, membership): &(&Step, &Membership)| membership.id == id;
        self.plan.memberships().find(of_it).map(|(step, _)| step.index)
    }

    /// A step begins after which a chain that halts for its validators may go on again.
    pub(super) fn membership_over(&mut self, action: &Action) {
        let changes = match action {
            Action::Start { .. } | Action::Heal { .. } | Action::Membership(_) => true,
            Action::Tx(Tx { body, .. }) => matches!(body, TxBody::Power { .. }),
            _ => false,
        };
        if changes {
            for changed in self.changed.values_mut() {
                changed.until = changed.until.or(Some(self.now));
            }
        }
    }

    /// What halts the chain, a fault or a change of validators: M when it was seen and what grew since, and until when it certainly does. `None`:
    /// it was not seen yet.
    pub(super) fn cut_of(&self, id: &str) -> Option<(&Cut, Option<Ms>)> {
        if let Some(life) = self.faults.iter().find(|life| life.fault.id == id) {
            return Some((life.cut.as_ref()?, life.certain_until()));
        }
        let changed = self.changed.get(&self.membership_step(id)?)?;
        Some((changed.cut.as_ref()?, changed.until))
    }

    /// A validator set in which each power stands for the node that has its key; the observer knows whose it was at first.
    pub(super) fn by_holder(&self, powers: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let holder = |name: &String| match self.index(name) {
            Some(i) => self.nodes[self.holders[i]].name.clone(),
            None => name.clone(),
        };
        powers.iter().map(|(name, power)| (holder(name), *power)).collect()
    }

    /// Two nodes have changed their keys. The chain's validator set is what it was, so nobody tells it again.
    pub(super) fn keys_moved(&mut self, from: &str, to: &str) {
        let (Some(a), Some(b)) = (self.index(from), self.index(to)) else {
            return;
        };
        for holder in &mut self.holders {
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
        self.count_powers();
    }

    /// The validator set that a node told last, by the nodes that have the keys, and its height.
    #[must_use]
    pub fn validators_of(&self, node: &str) -> Option<(u64, &BTreeMap<String, u64>)> {
        let told = self.nodes[self.index(node)?].validators.as_ref()?;
        Some((told.0, &told.1))
    }

    /// Whether a node has this power in the validator set that counts, which has to have been reported: the greatest height for which it was.
    #[must_use]
    pub fn power_in_force(&self, node: &str, power: u64) -> Option<u64> {
        let counts = self.net.powers.get(self.index(node)?) == Some(&power);
        let sets = self.nodes.iter().filter_map(|node| node.validators.as_ref());
        let told = sets.filter(|(_, set)| set.get(node).copied().unwrap_or(0) == power);
        told.map(|(height, _)| *height).max().filter(|_| counts)
    }

    /// The validator set that counts, in words.
    #[must_use]
    pub fn validator_words(&self) -> String {
        let powers = self.nodes.iter().zip(&self.net.powers);
        let validators = powers.filter(|(_, power)| **power > 0);
        list(validators.map(|(node, power)| format!("{}={power}", node.name)))
    }

    /// What became of the validators by a step, in a few words.
    pub(super) fn membership_words(&self, step: usize) -> String {
        let in_force = self.changed.get(&step).map(|changed| changed.in_force.as_slice());
        let mut at: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (i, power, height) in in_force.unwrap_or_default() {
            at.entry(*height)
                .or_default()
                .push(format!("{}={power}", self.nodes[*i].name));
        }
        let words = at.into_iter();
        list(words.map(|(height, powers)| format!("{} in the set of height {height}", powers.join(", "))))
    }
}
