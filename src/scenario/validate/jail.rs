//! Validates jailing for downtime, and unjailing.

use std::ops::Range;

use trialnet_model::Action;
use trialnet_model::codes::scenario as code;
use trialnet_model::membership::{ChangeMethod, Membership, PowerChange};

use super::{Checker, StepContext};
use crate::raw;
use crate::raw::{At, Selectors};

impl Checker<'_> {
    /// Validates the `jailed` key of a `validators` step, or `unjail` if `out` is set.
    pub(super) fn jail(
        &mut self,
        here: &StepContext,
        membership: &raw::Membership,
        selectors: &At<Selectors>,
        out: bool,
    ) -> Option<Action> {
        let keys = membership.table.iter();
        let keyword = if out { "unjail" } else { "jailed" };
        if let Some((other, at)) = keys.clone().find(|(key, _)| key != keyword && key != "within") {
            let message = format!("`{keyword}` cannot be combined with `{other}`, only with `within`");
            let help = "use a separate step for each change";
            return self.reject(code::VALIDATORS, at, message, "conflicting key", help);
        }
        let jailing = self.adapter?.capabilities().jailing;
        if !jailing.is_some_and(|jailing| jailing.has_fast_jailing(&self.plan.network)) {
            let message = "this chain does not jail validators soon enough to wait for it";
            let help = "on a Cosmos SDK chain, shorten the signing window: set \
                 `\"genesis.app_state.slashing.params.signed_blocks_window\" = \"10\"` under [network.config]";
            return self.reject(
                code::UNSUPPORTED,
                &selectors.key,
                message,
                "jailing is not available",
                help,
            );
        }
        let settings = ["downtime_jail_duration", "slash_fraction_downtime"];
        let own = |key: &&String| settings.iter().any(|setting| key.ends_with(setting));
        if let Some(key) = self.plan.network.config.keys().find(own).cloned().filter(|_| out) {
            let message = format!(
                "`unjail` cannot be used with `{key}`: the release time and the resulting voting power would be \
                     unknown"
            );
            let help = "remove that key from [network.config]; validators can then unjail immediately, with their full \
                 voting power";
            return self.reject(
                code::VALIDATORS,
                &selectors.key,
                &message,
                "conflicts with `[network.config]`",
                help,
            );
        }
        let within = match &membership.within {
            Some(_) => self.check_timeout(membership.within.as_ref()),
            None => Some(self.plan.timeouts.start),
        };
        let nodes = self.select(selectors)?;
        let mut changes = Vec::new();
        for node in nodes {
            let power = if out {
                self.unjail_node(node, selectors)?
            } else {
                self.jail_node(node, selectors)?
            };
            self.powers[node] = power;
            changes.push(PowerChange {
                validator: self.plan.network.nodes[node].name.clone(),
                power,
            });
        }
        let through = self.recipients(None, &here.key)?;
        Some(Action::Membership(Membership {
            id: here.id.clone(),
            by: if out { ChangeMethod::Unjail } else { ChangeMethod::Jail },
            changes,
            through: self.names(&through),
            within: within?,
        }))
    }

    /// Records a validator as jailed and returns its new power, 0. A fault must keep it from signing.
    fn jail_node(&mut self, node: usize, selectors: &At<Selectors>) -> Option<u64> {
        let name = self.plan.network.nodes[node].name.clone();
        let power = self.powers[node];
        let (message, label, help) = if power == 0 {
            (
                format!("`{name}` is not a validator at this step"),
                "has no voting power",
                "remove it from the list",
            )
        } else if !self.timeline.is_impaired_until_healed(node) {
            (
                format!("`{name}` may keep or resume signing before it is jailed"),
                "no fault keeps it offline",
                "add a `kill`, `stop`, `pause` or `isolate` without a duration before this step",
            )
        } else {
            self.jailed.insert(node, power);
            return Some(0);
        };
        if self.may_have_rejected(&["validators", "tx", "kill", "stop", "pause", "isolate", "partition"]) {
            return None;
        }
        self.reject(code::VALIDATORS, &selectors.at, message, label, help)
    }

    /// Records a validator as unjailed and returns its previous power. It must be online, or it would be jailed again.
    fn unjail_node(&mut self, node: usize, selectors: &At<Selectors>) -> Option<u64> {
        self.require_up(&[node].into(), selectors, true)?;
        if let Some(power) = self.jailed.get(&node).copied() {
            if self.timeline.is_impaired_until_healed(node) {
                let message = format!(
                    "`{}` still cannot sign, so it would be jailed again",
                    self.plan.network.nodes[node].name
                );
                let help = "heal its fault first";
                return self.reject(code::VALIDATORS, &selectors.at, &message, "still offline", help);
            }
            self.jailed.remove(&node);
            return Some(power);
        }
        if self.may_have_rejected(&["validators"]) {
            return None;
        }
        let message = format!("`{}` is not jailed at this step", self.plan.network.nodes[node].name);
        let help = "wait for it to be jailed first: `validators = { jailed = [\"…\"] }`";
        self.reject(code::VALIDATORS, &selectors.at, message, "not jailed", help)
    }

    /// Reports a problem if the validator is jailed, because a power change would have no effect.
    pub(super) fn require_not_jailed(&mut self, node: usize, at: &Range<usize>) -> Option<()> {
        if !self.jailed.contains_key(&node) {
            return Some(());
        }
        let name = self.plan.network.nodes[node].name.clone();
        let message = format!("`{name}` is jailed at this step, so it has no voting power regardless of its stake");
        let help = format!("unjail it first: `validators = {{ unjail = [\"{name}\"] }}`");
        self.reject(code::VALIDATORS, at, message, "still jailed", &help)
    }
}
