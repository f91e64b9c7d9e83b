//! Validates changes to the validator set: additions, removals and voting power.

use trialnet_model::Action;
use trialnet_model::codes::scenario as code;
use trialnet_model::membership::{ChangeMethod, Membership, PowerChange};

use super::network::{DEFAULT_POWER, MAX_POWER};
use super::{Checker, StepContext};
use crate::diag::Span;
use crate::raw::{self, At};
use crate::select::Nodes;

/// A requested change to one node's voting power.
struct RequestedChange {
    node: usize,
    power: u64,
    /// The byte range of the scenario file that requests the change.
    at: Span,
    /// The key of the `validators` step that requests the change: `add`, `powers` or `remove`.
    key: &'static str,
}

impl Checker<'_> {
    pub(super) fn membership(&mut self, ctx: &StepContext, membership: &At<raw::Membership>) -> Option<Action> {
        let (add, power, unjail) = (&membership.add, &membership.power, &membership.unjail);
        let help = "remove this step";
        let message = "cannot change the validator set: the keys of attached pods are unknown";
        self.forbid_attached(&ctx.key, message, help)?;
        if let Some(key) = &membership.r#move {
            return self.move_key(ctx, &membership.value, key);
        }
        if let Some(nodes) = membership.jailed.as_ref().or(unjail.as_ref()) {
            return self.jail(ctx, &membership.value, nodes, unjail.is_some());
        }
        let chain = self.chain?;
        if self.plan.network.definition.is_some() {
            if !self.plan.network.has_set_validator() {
                self.reject_missing_query("set_validator", &ctx.key)?;
            }
        } else if chain.capabilities().membership.is_none() {
            let message = format!("validator set changes are not supported on {}", chain.info().name);
            return self.reject_on_chain(&ctx.key, message, help);
        }
        if !membership
            .present
            .has_any(&["add", "powers", "remove", "move", "jailed", "unjail"])
        {
            if self.step_has_parse_error {
                return None;
            }
            let help = "set `add`, `remove`, or `powers = { validator-0 = 20 }`";
            let message = "this step does not change any validator";
            return self.reject(code::VALIDATORS, &ctx.key, message, "no validators listed", help);
        }
        let within = self.timeout_or_start(&membership.within);
        let equal_weights = self.plan.network.has_equal_votes();
        let added_power = match power {
            Some(at) if add.is_none() => {
                let message = "`power` requires `add`";
                let help = "use `powers = { validator-0 = 20 }`";
                return self.reject(code::VALIDATORS, &at.key, message, "no effect", help);
            }
            Some(_) => self.number_in_range(power.as_ref(), "power", 1, MAX_POWER)?,
            None if equal_weights => 1,
            None => DEFAULT_POWER,
        };
        let requested = self.requested_changes(&membership.value, added_power, equal_weights)?;
        let through = self.recipients(None, &ctx.key)?;
        let mut changes: Vec<PowerChange> = Vec::new();
        for request in &requested {
            let validator = self.name(request.node);
            if changes.iter().any(|change| change.validator == validator) {
                let message = format!("`{validator}` appears twice in this step");
                let help = "list each node once, or use two steps";
                return self.reject(code::VALIDATORS, &request.at, message, "duplicate node", help);
            }
            self.check_power_change(request, &validator)?;
            self.powers[request.node] = request.power;
            changes.push(PowerChange {
                validator,
                power: request.power,
            });
        }
        Some(Action::Membership(Membership {
            id: ctx.id.clone(),
            by: ChangeMethod::Request,
            changes,
            through: self.names(&through),
            within: within?,
        }))
    }

    /// Collects the changes that a `validators` step requests. Additions come first, so that a quorum remains after the
    /// removals.
    fn requested_changes(
        &mut self,
        membership: &raw::Membership,
        added_power: u64,
        equal_weights: bool,
    ) -> Option<Vec<RequestedChange>> {
        let mut requested = Vec::new();
        let mut request = |key, nodes: Nodes, power, at: &Span| {
            requested.extend(nodes.into_iter().map(|node| RequestedChange {
                node,
                power,
                at: at.clone(),
                key,
            }));
        };
        if let Some(add) = &membership.add {
            let at = membership.power.as_ref().map_or(&add.at, |power| &power.at);
            self.require_unit_power(added_power, equal_weights, at)?;
            request("add", self.select(add)?, added_power, &add.at);
        }
        for (name, given) in membership.powers.iter().flat_map(|powers| &powers.value.0) {
            let node = self.resolve_node(name)?;
            let power = self.number_in_range(given, &name.value, 0, MAX_POWER)?;
            self.require_unit_power(power, equal_weights, &given.at)?;
            request("powers", [node].into(), power, &given.at);
        }
        if let Some(remove) = &membership.remove {
            request("remove", self.select(remove)?, 0, &remove.at);
        }
        Some(requested)
    }

    /// Rejects a power above 1 on chains where all validators have equal weight.
    fn require_unit_power(&mut self, power: u64, equal_weights: bool, at: &Span) -> Option<()> {
        if !equal_weights || power <= 1 {
            return Some(());
        }
        let name = self.plan.network.chain_name();
        let message = format!("every validator has voting power 1 on {name}");
        let help = "use `add` and `remove` without a power";
        self.reject(code::POWER, at, message, "weighted voting is not supported", help)
    }

    /// Reports a voting power change that has no effect or would halt the chain.
    fn check_power_change(&mut self, request: &RequestedChange, name: &str) -> Option<()> {
        self.require_not_jailed(request.node, &request.at)?;
        let before = self.powers[request.node];
        let others = self.powers.iter().sum::<u64>() - before;
        let (message, label, help) = match (before, request.power) {
            (0, 0) => (
                format!("`{name}` is not a validator at this step, and removing an unknown validator halts every node"),
                "would break the chain",
                "add the node as a validator first, or do not remove it",
            ),
            (_, 0) if others == 0 => (
                format!("cannot remove `{name}`: it is the last validator"),
                "would break the chain",
                "add another validator first",
            ),
            (1.., 1..) if request.key == "add" => (
                format!("`{name}` is already a validator, with voting power {before}"),
                "nothing to add",
                "remove it from `add`; to change its voting power, use `powers`",
            ),
            (before, power) if before == power => (
                format!("`{name}` already has voting power {power}"),
                "no effect",
                "remove this entry, or set a different power",
            ),
            _ => return Some(()),
        };
        if self.may_have_rejected(&["validators", "tx"]) {
            return None;
        }
        self.reject(code::VALIDATORS, &request.at, message, label, help)
    }
}
