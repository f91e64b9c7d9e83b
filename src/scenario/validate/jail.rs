//! Validators that the chain jails because they sign too few blocks, and lets out again.

use std::ops::Range;

use trialnet_model::Action;
use trialnet_model::codes::scenario as code;
use trialnet_model::membership::{By, Membership, PowerChange};

use super::{Check, Here};
use crate::raw;
use crate::raw::{At, Selectors};

impl Check<'_> {
    /// `jailed`, or else `unjail`, of a `validators` step.
    pub(super) fn jail(
        &mut self,
        here: &Here,
        membership: &raw::Membership,
        selectors: &At<Selectors>,
        out: bool,
    ) -> Option<Action> {
        let keys = membership.table.iter();
        let word = if out { "unjail" } else { "jailed" };
        if let Some((other, at)) = keys.clone().find(|(key, _)| key != word && key != "within") {
            let message = format!("`{word}` goes with nothing else but `within`, and here is `{other}`");
            let help = "write a step of its own for each";
            return self.odd(code::VALIDATORS, at, message, "too much", help);
        }
        if !self.adapter?.jails_soon(&self.plan.network) {
            let message = "no validator of this chain is ever jailed while somebody waits";
            let help = "on a chain of the Cosmos SDK say of how many blocks it has to sign half: `\"genesis.app_state.slashing.params.signed_blocks_window\" = \"10\"` under [network.config]";
            return self.odd(code::NOT_OFFERED, &selectors.key, message, "nobody is jailed", help);
        }
        let settings = ["downtime_jail_duration", "slash_fraction_downtime"];
        let own = |key: &&String| settings.iter().any(|setting| key.ends_with(setting));
        if let Some(key) = self.plan.network.config.keys().find(own).cloned().filter(|_| out) {
            let message =
                format!("`{key}` is set, so that nobody knows when a validator is let out and what power it has then");
            let help =
                "leave that key out of [network.config]: everybody is let out at once then, with all of its power";
            return self.odd(
                code::VALIDATORS,
                &selectors.key,
                &message,
                "not with that setting",
                help,
            );
        }
        let within = match &membership.within {
            Some(_) => self.limited(membership.within.as_ref()),
            None => Some(self.plan.limits.start),
        };
        let nodes = self.select(selectors)?;
        let mut changes = Vec::new();
        for node in nodes {
            let power = if out {
                self.let_out(node, selectors)?
            } else {
                self.put_in(node, selectors)?
            };
            self.powers[node] = power;
            changes.push(PowerChange {
                validator: self.plan.network.nodes[node].name.clone(),
                power,
            });
        }
        let through = self.asked(None, &here.key)?;
        Some(Action::Membership(Membership {
            id: here.id.clone(),
            by: if out { By::Unjail } else { By::Jail },
            changes,
            through: self.names(&through),
            within: within?,
        }))
    }

    /// Who is away loses its power.
    fn put_in(&mut self, node: usize, selectors: &At<Selectors>) -> Option<u64> {
        let name = self.plan.network.nodes[node].name.clone();
        let power = self.powers[node];
        let (message, label, help) = if power == 0 {
            (
                format!("`{name}` is no validator here"),
                "has no power to lose",
                "leave it out",
            )
        } else if !self.timeline.is_away(node) {
            (
                format!("`{name}` may sign its blocks again before it is jailed, as far as the steps before say"),
                "nothing keeps it from signing for good",
                "have a `kill`, `stop`, `pause` or `isolate` take it away before, until it is healed",
            )
        } else {
            self.jailed.insert(node, power);
            return Some(0);
        };
        if self.may_have_been(&["validators", "tx", "kill", "stop", "pause", "isolate", "partition"]) {
            return None;
        }
        self.odd(code::VALIDATORS, &selectors.at, message, label, help)
    }

    /// Who was jailed has the power back that it had. It has to be there, or it would be jailed again.
    fn let_out(&mut self, node: usize, selectors: &At<Selectors>) -> Option<u64> {
        self.none_down(&[node].into(), selectors, true)?;
        if let Some(power) = self.jailed.get(&node).copied() {
            if self.timeline.is_away(node) {
                let message = format!(
                    "`{}` is still kept from signing, and would be jailed again",
                    self.plan.network.nodes[node].name
                );
                let help = "heal the fault that is on it before";
                return self.odd(code::VALIDATORS, &selectors.at, &message, "still away", help);
            }
            self.jailed.remove(&node);
            return Some(power);
        }
        if self.may_have_been(&["validators"]) {
            return None;
        }
        let message = format!("`{}` is not jailed here", self.plan.network.nodes[node].name);
        let help = "first wait until it is: `validators = { jailed = [\"…\"] }`";
        self.odd(code::VALIDATORS, &selectors.at, message, "nothing to ask for", help)
    }

    /// Complains about another power of a validator that is jailed: it would have none all the same.
    pub(super) fn at_large(&mut self, node: usize, at: &Range<usize>) -> Option<()> {
        if !self.jailed.contains_key(&node) {
            return Some(());
        }
        let name = self.plan.network.nodes[node].name.clone();
        let message = format!("`{name}` is jailed here, and has no power whatever is staked for it");
        let help = format!("let it out first: `validators = {{ unjail = [\"{name}\"] }}`");
        self.odd(code::VALIDATORS, at, message, "still jailed", &help)
    }
}
