//! Validates jailing for downtime, and unjailing.

use trialnet_model::Action;
use trialnet_model::codes::scenario as code;
use trialnet_model::membership::{ChangeMethod, Membership, PowerChange};

use super::{Checker, StepContext};
use crate::diag::Span;
use crate::fault_type::FaultType;
use crate::raw::{self, At, Selectors};

impl Checker<'_> {
    /// Validates the `jailed` or the `unjail` key of a `validators` step.
    pub(super) fn jail(
        &mut self,
        ctx: &StepContext,
        membership: &raw::Membership,
        selectors: &At<Selectors>,
        unjail: bool,
    ) -> Option<Action> {
        let keyword = if unjail { "unjail" } else { "jailed" };
        if let Some((other, at)) = membership.present.other_than(&[keyword, "within"]) {
            let message = format!("`{keyword}` cannot be combined with `{other}`, only with `within`");
            let help = "use a separate step for each change";
            return self.reject(code::VALIDATORS, at, message, "conflicting key", help);
        }
        let jailing = self.chain?.capabilities().jailing;
        if !jailing.is_some_and(|jailing| jailing.has_fast_jailing(&self.plan.network)) {
            let message = "this chain does not jail offline validators, or takes too long to do so for a test";
            let help = "on a Cosmos SDK chain, shorten the signing window: set \
                 `\"genesis.app_state.slashing.params.signed_blocks_window\" = \"10\"` under [network.config]";
            let label = "jailing is not available";
            return self.reject(code::UNSUPPORTED, &selectors.key, message, label, help);
        }
        let settings = ["downtime_jail_duration", "slash_fraction_downtime"];
        let own = |key: &&String| settings.iter().any(|setting| key.ends_with(setting));
        if let Some(key) = self.plan.network.config.keys().find(own).cloned().filter(|_| unjail) {
            let message = format!(
                "`unjail` cannot be used with `{key}`: the release time and the resulting voting power would be \
                     unknown"
            );
            let help = "remove that key from [network.config]; validators can then unjail immediately, with their full \
                 voting power";
            let label = "conflicts with `[network.config]`";
            return self.reject(code::VALIDATORS, &selectors.key, message, label, help);
        }
        let within = self.timeout_or_start(&membership.within);
        let nodes = self.select(selectors)?;
        let mut changes = Vec::new();
        for node in nodes {
            let power = if unjail {
                self.unjail_node(node, selectors)?
            } else {
                self.jail_node(node, selectors)?
            };
            self.powers[node] = power;
            changes.push(PowerChange {
                validator: self.name(node),
                power,
            });
        }
        let through = self.recipients(None, &ctx.key)?;
        Some(Action::Membership(Membership {
            id: ctx.id.clone(),
            by: if unjail {
                ChangeMethod::Unjail
            } else {
                ChangeMethod::Jail
            },
            changes,
            through: self.names(&through),
            within: within?,
        }))
    }

    /// Records a validator as jailed and returns its new voting power, which is 0. Rejects the step unless a fault
    /// keeps the validator offline, because the chain only jails validators that miss blocks.
    fn jail_node(&mut self, node: usize, selectors: &At<Selectors>) -> Option<u64> {
        let name = self.name(node);
        let power = self.powers[node];
        let (message, label, help) = if power == 0 {
            (
                format!("`{name}` is not a validator at this step"),
                "has no voting power",
                "remove the node from `jailed`",
            )
        } else if !self.timeline.is_impaired_until_healed(node) {
            (
                format!("`{name}` may never be jailed, because it may still be signing blocks"),
                "no fault keeps it offline",
                "add a fault that takes it offline, such as a `stop` without a duration, before this step",
            )
        } else {
            self.jailed.insert(node, power);
            return Some(0);
        };
        // A rejected step may have been meant to give the node voting power, or to take it offline.
        let faults = FaultType::all().map(|kind| kind.keyword);
        if self.may_have_rejected(&faults.chain(["validators", "tx"]).collect::<Vec<_>>()) {
            return None;
        }
        self.reject(code::VALIDATORS, &selectors.at, message, label, help)
    }

    /// Records a validator as unjailed and returns its previous power. It must be online, or it would be jailed again.
    fn unjail_node(&mut self, node: usize, selectors: &At<Selectors>) -> Option<u64> {
        self.require_up(&[node].into(), &selectors.at, true)?;
        let name = self.name(node);
        if !self.jailed.contains_key(&node) {
            if self.may_have_rejected(&["validators"]) {
                return None;
            }
            let message = format!("`{name}` is not jailed at this step");
            let help = "wait for it to be jailed first: `validators = { jailed = [\"…\"] }`";
            return self.reject(code::VALIDATORS, &selectors.at, message, "not jailed", help);
        }
        if self.timeline.is_impaired_until_healed(node) {
            let message = format!("`{name}` still cannot sign, so it would be jailed again");
            let help = "heal the fault that keeps it offline before this step";
            return self.reject(code::VALIDATORS, &selectors.at, message, "still offline", help);
        }
        self.jailed.remove(&node)
    }

    /// Reports a problem if the validator is jailed, because a power change would have no effect.
    pub(super) fn require_not_jailed(&mut self, node: usize, at: &Span) -> Option<()> {
        if !self.jailed.contains_key(&node) {
            return Some(());
        }
        let name = self.name(node);
        let message = format!("`{name}` is jailed at this step, so it has no voting power regardless of its stake");
        let help = format!("unjail it first: `validators = {{ unjail = [\"{name}\"] }}`");
        self.reject(code::VALIDATORS, at, message, "still jailed", help)
    }
}
