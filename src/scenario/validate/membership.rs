//! Who becomes a validator, who is none any more, and who gets another power.

use std::ops::Range;

use trialnet_model::Action;
use trialnet_model::codes::scenario as code;
use trialnet_model::membership::{By, Membership, PowerChange};

use super::network::{MOST_POWER, USUAL_POWER};
use super::{Check, Here};
use crate::raw;
use crate::raw::At;

/// What a step wants of a node.
struct Wanted {
    node: usize,
    power: u64,
    /// Where the file says so.
    at: Range<usize>,
    /// The key that says it: `add`, `powers` or `remove`.
    word: &'static str,
}

impl Check<'_> {
    pub(super) fn membership(&mut self, here: &Here, membership: &At<raw::Membership>) -> Option<Action> {
        let raw::Membership {
            add,
            power,
            powers: _,
            remove: _,
            r#move: key,
            jailed,
            unjail,
            within,
            table: keys,
        } = &membership.value;
        let help = "leave it out: the network's validators stay as they are";
        let message = "nobody knows the keys of found nodes, so they cannot become validators or stop being some";
        if self.not_for_found(&here.key, message, help) {
            return None;
        }
        if let Some(key) = key {
            return self.move_key(here, &membership.value, key);
        }
        if let Some(nodes) = jailed.as_ref().or(unjail.as_ref()) {
            return self.jail(here, &membership.value, nodes, unjail.is_some());
        }
        let adapter = self.adapter?;
        if adapter.changes_validators().is_none() {
            let message = format!("trialnet knows no way to change the validators of {}", adapter.name());
            return self.odd(code::NOT_OFFERED, &here.key, message, "not on this chain", help);
        }
        if !keys
            .iter()
            .any(|(key, _)| ["add", "powers", "remove", "move", "jailed", "unjail"].contains(&key.as_str()))
        {
            if self.broken {
                return None;
            }
            let help = "say whom: `add`, `remove`, or `powers = { validator-0 = 20 }`";
            return self.odd(
                code::VALIDATORS,
                &here.key,
                "this step changes no validator",
                "nobody is named",
                help,
            );
        }
        let within = match within {
            Some(_) => self.limited(within.as_ref()),
            None => Some(self.plan.limits.start),
        };
        let heads = adapter.engine().counts_heads();
        let usual = match power {
            Some(at) if add.is_none() => {
                let message = "`power` is that of the nodes in `add`";
                return self.odd(
                    code::VALIDATORS,
                    &at.key,
                    message,
                    "of nobody",
                    "use `powers = { validator-0 = 20 }`",
                );
            }
            Some(_) => self.number(power.as_ref(), "power", 1, MOST_POWER)?,
            None if heads => 1,
            None => USUAL_POWER,
        };
        let wanted = self.wanted(&membership.value, usual, heads)?;
        let through = self.asked(None, &here.key)?;
        let mut changes: Vec<PowerChange> = Vec::new();
        for one in &wanted {
            let validator = self.plan.network.nodes[one.node].name.clone();
            if changes.iter().any(|change| change.validator == validator) {
                let message = format!("`{validator}` is named twice in this step");
                let help = "say once what it is to be; write two steps if both are meant";
                return self.odd(code::VALIDATORS, &one.at, message, "again", help);
            }
            self.changes_something(one, &validator)?;
            self.powers[one.node] = one.power;
            changes.push(PowerChange {
                validator,
                power: one.power,
            });
        }
        Some(Action::Membership(Membership {
            id: here.id.clone(),
            by: By::Request,
            changes,
            through: self.names(&through),
            within: within?,
        }))
    }

    /// What the step wants of whom. Who comes comes first, so that there is a quorum without those who go.
    fn wanted(&mut self, membership: &raw::Membership, usual: u64, heads: bool) -> Option<Vec<Wanted>> {
        let raw::Membership {
            add,
            power,
            powers,
            remove,
            ..
        } = membership;
        let mut wanted = Vec::new();
        if let Some(add) = add {
            let at = power.as_ref().map_or(&add.at, |power| &power.at);
            self.counts_one(usual, heads, at)?;
            wanted.extend(self.select(add)?.into_iter().map(|node| Wanted {
                node,
                power: usual,
                at: add.at.clone(),
                word: "add",
            }));
        }
        for (name, power) in powers.iter().flat_map(|powers| &powers.value.0) {
            let node = self.node(name)?;
            let power_of = self.number(Some(power), &name.value, 0, MOST_POWER)?;
            if power_of > 0 {
                self.counts_one(power_of, heads, &power.at)?;
            }
            wanted.push(Wanted {
                node,
                power: power_of,
                at: power.at.clone(),
                word: "powers",
            });
        }
        if let Some(remove) = remove {
            wanted.extend(self.select(remove)?.into_iter().map(|node| Wanted {
                node,
                power: 0,
                at: remove.at.clone(),
                word: "remove",
            }));
        }
        Some(wanted)
    }

    /// Where heads are counted, nobody has another power than one.
    fn counts_one(&mut self, power: u64, heads: bool, at: &Range<usize>) -> Option<()> {
        if !heads || power == 1 {
            return Some(());
        }
        let name = self.adapter.map_or("", |adapter| adapter.name());
        let message = format!("on {name} every validator counts one");
        let help = "use `add` and `remove`, without a power";
        self.odd(code::POWER, at, message, "powers differ on other chains", help)
    }

    /// Complains about a change that is none, or that the chain would not survive.
    fn changes_something(&mut self, one: &Wanted, name: &str) -> Option<()> {
        self.at_large(one.node, &one.at)?;
        let before = self.powers[one.node];
        let others = self.powers.iter().sum::<u64>() - before;
        let (message, label, help) = match (before, one.power) {
            (0, 0) => (
                format!("`{name}` is no validator here, and removing a key that is none halts every node"),
                "would break the chain",
                "add it first, or leave it out",
            ),
            (_, 0) if others == 0 => (
                format!("`{name}` is the last validator; without it there is no quorum"),
                "would break the chain",
                "add another one first",
            ),
            (1.., 1..) if one.word == "add" => (
                format!("`{name}` is a validator already here, with power {before}"),
                "nothing to add",
                "leave it out; another power is given by `powers`",
            ),
            (before, power) if before == power => (
                format!("`{name}` has power {power} already here"),
                "nothing would change",
                "leave it out, or give another power",
            ),
            _ => return Some(()),
        };
        if self.may_have_been(&["validators", "tx"]) {
            return None;
        }
        self.odd(code::VALIDATORS, &one.at, message, label, help)
    }
}
