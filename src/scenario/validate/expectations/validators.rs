//! The `validators` expectation.

use std::collections::BTreeMap;
use trialnet_model::capability::need;

use super::prelude::*;
use crate::raw::Named;
use crate::validate::needs::{require_known_keys, require_of_network, require_query};
use crate::validate::reporter::Reporter;
use crate::validate::steps::select::resolve_node;

tables! {
    /// Checks the validator set that nodes report: the number of its members, and their voting powers.
    Validators "`validators`" = "equals" {
        /// Expected voting power by node name.
        powers: Named<u64>,
    }
}

const GRAMMAR: Grammar = Grammar {
    nodes: Applies,
    tests: Tests::Count,
    same: Meaningless("the validator set is a part of each block, which the invariants compare"),
    statistic: Meaningless("the validator set changes only at single blocks; test it with `for` or `never`"),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Applies,
    never: Applies,
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.validators = { equals = 4, within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Validators>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Validators {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let net = step.ctx.net;
        require_query(net, RpcData::Validators, &step.span, step.out)?;
        let has_count = step.has_any(&["equals", "at_least", "at_most"]);
        if !has_count && !step.has_any(&["powers"]) {
            let message = "`validators` requires `equals` or `powers`";
            let help = "write `validators = { equals = 4 }` or `validators = { powers = { validator-0 = 10 } }`";
            step.out
                .report(code::BOUNDS, &step.span, message, "missing `equals` or `powers`", help);
        }
        let count = if has_count {
            validate_count(step).map(Some)
        } else {
            Some(None)
        };
        if let Some(powers) = &self.powers {
            require_of_network(net, need::KEYS, "`powers`", &powers.key, step.out)?;
            require_known_keys(net, &powers.key, step.out)?;
            if powers.value.0.is_empty() && !has_count {
                let message = "this can never fail: `powers` is empty";
                let help = "list validators, as in `powers = { validator-0 = 10 }`, or set `equals`";
                step.out
                    .report(code::BOUNDS, &powers.key, message, "no validators listed", help);
            }
        }
        let powers = named_powers(net, self.powers.as_ref(), step.out);
        let condition = count
            .zip(powers)
            .map(|(count, powers)| Condition::Validators { count, powers });
        step.on_nodes(condition, None).map(Action::Expect)
    }
}

fn validate_count(step: &mut ExpectStep<'_, '_>) -> Option<Bounds> {
    let network = &step.ctx.plan.network;
    // A node of a defined chain may run many validators, as on Ethereum.
    let max = match network.definition {
        Some(_) => u64::from(u32::MAX),
        None => network.nodes.len().max(1) as u64,
    };
    if step.ctx.net.nodes_known
        && let Some(equals) = &step.predicate.equals
    {
        step.out
            .number_in_range(&equals.with(equals.as_u64()?), "equals", 1, max)?;
    }
    step.bounds()
}

fn named_powers(
    net: &CheckedNetwork,
    powers: Option<&At<Named<u64>>>,
    out: &mut Reporter<'_>,
) -> Option<BTreeMap<NodeName, u64>> {
    let mut named = BTreeMap::new();
    let mut valid = true;
    for (name, power) in powers.into_iter().flat_map(|powers| &powers.value.0) {
        valid &= resolve_node(net, name, out).is_some();
        named.insert(name.as_str().into(), power.value);
    }
    valid.then_some(named)
}
