//! A validator's key that moves to another node: an upgrade of both that changes nothing else.

use trialnet_model::codes::scenario as code;
use trialnet_model::upgrade::{Gate, KeyMove, OnFailure, Settings, Strategy, Upgrade};
use trialnet_model::{Action, Keys, Ms, Step};

use super::upgrade::{GROW, batch};
use super::{Check, Here};
use crate::raw;
use crate::raw::At;
use crate::select::Nodes;

impl Check<'_> {
    pub(super) fn move_key(
        &mut self,
        here: &Here,
        membership: &raw::Membership,
        key: &At<raw::MoveKey>,
    ) -> Option<Action> {
        let raw::MoveKey { from, to, table: _ } = &key.value;
        let (from_at, to_at) = (from.as_ref()?, to.as_ref()?);
        let other = |(word, _): &&(String, _)| !["move", "within"].contains(&word.as_str());
        if let Some((word, at)) = membership.table.iter().find(other) {
            let message = format!("`{word}` does not go with `move`, which leaves the validator set as it is");
            return self.odd(
                code::VALIDATORS,
                at,
                message,
                "another change",
                "write a step of its own for each",
            );
        }
        let within = match &membership.within {
            Some(_) => self.limited(membership.within.as_ref()),
            None => Some(self.plan.limits.start),
        };
        self.key_can_move(&key.key)?;
        let (from, to) = (self.node(from_at)?, self.node(to_at)?);
        self.roles(from_at, to_at, (from, to))?;
        let nodes = Nodes::from([from, to]);
        let place = |at: &At<String>| At {
            key: at.key.clone(),
            at: at.at.clone(),
            value: Vec::new(),
        };
        for (node, at) in [(from, from_at), (to, to_at)] {
            if !self.all_started(&Nodes::from([node]), &place(at)) {
                return None;
            }
            self.none_down(&Nodes::from([node]), &place(at), true)?;
        }
        if !self.data_stay(here) {
            return None;
        }
        let moves = |step: &&Step| match &step.action {
            Action::Upgrade(upgrade) => upgrade
                .nodes()
                .any(|node| [from_at, to_at].iter().any(|at| at.value == *node)),
            _ => false,
        };
        let between = self.beside().find(moves).map(|step| step.index + 1);
        if let Some(at) = between {
            let message = format!("step {at} may still replace one of the two, and would bring its former key back");
            return self.odd(
                code::VALIDATORS,
                &key.key,
                message,
                "may come in between",
                "wait for it with `join`",
            );
        }
        let version = self.one_version(here, &nodes)?;
        let expect_version = self.called(&version, None)?;
        let power = std::mem::take(&mut self.powers[from]);
        self.powers[to] = power;
        let name = |node: usize| self.plan.network.nodes[node].name.clone();
        // The old holder first: the engine starts them in this order.
        let names = [name(from), name(to)];
        Some(Action::Upgrade(Upgrade {
            id: here.id.clone(),
            to: version.value,
            settings: Settings::default(),
            undoes: None,
            keys: Some(KeyMove {
                from: name(from),
                to: name(to),
                power,
            }),
            halt: None,
            proposal: None,
            strategy: Strategy::AllAtOnce,
            batches: vec![batch(&here.id, 0, &names)],
            pause: Ms(0),
            gate: Gate {
                grow: GROW,
                within: within?,
            },
            on_failure: OnFailure::Stop,
            expect_version,
            max_unavailable: None,
        }))
    }

    /// Whether a key of this network can change its node without forgetting what it has signed.
    fn key_can_move(&mut self, at: &std::ops::Range<usize>) -> Option<()> {
        let adapter = self.adapter?;
        let help = "have another node vote with its own key: `validators = { add = [\"full-0\"], remove = [\"validator-0\"] }`";
        if adapter.moves_with_key().is_none() {
            let message = format!(
                "on {} what a key has signed cannot be told from its node's other data, so that on another node it could sign twice",
                adapter.name()
            );
            return self.odd(code::NOT_OFFERED, at, message, "not on this chain", help);
        }
        if self.plan.network.keys == Keys::InPlace {
            let message = "keys that are made in place stay there: the only copy is in the volume of its node";
            return self.odd(
                code::VALIDATORS,
                at,
                message,
                "cannot be moved",
                "use `keys = \"seed\"`",
            );
        }
        Some(())
    }

    /// One has to be a validator, the other none.
    fn roles(&mut self, from_at: &At<String>, to_at: &At<String>, (from, to): (usize, usize)) -> Option<()> {
        self.at_large(from, &from_at.at)?;
        self.at_large(to, &to_at.at)?;
        let (at, message, help) = if from == to {
            (
                to_at,
                format!("`{}` has this key already", to_at.value),
                "name another node",
            )
        } else if self.powers[from] == 0 {
            (
                from_at,
                format!("`{}` is no validator here", from_at.value),
                "name the validator whose place is to be taken",
            )
        } else if self.powers[to] > 0 {
            (
                to_at,
                format!("`{}` is a validator here, with a key of its own", to_at.value),
                "name a full node, or remove this one from the validators before",
            )
        } else {
            return Some(());
        };
        if self.may_have_been(&["validators", "tx"]) {
            return None;
        }
        self.odd(code::VALIDATORS, &at.at, message, "not this one", help)
    }
}
