//! The `evidence` expectation.

use trialnet_model::capability::need;

use super::prelude::*;
use crate::raw::Selectors;
use crate::validate::needs::{require_known_keys, require_of_network};
use crate::validate::steps::select::{Selectable, select};

tables! {
    /// Expects a block of this run to hold evidence that validators signed conflicting votes. On a chain that jails
    /// validators, they must also be tombstoned. By default, the step waits for `timeouts.start`.
    Evidence "`evidence`" = "against" {
        /// The validators that must each have evidence against them.
        against: Selectors = required,
    }
}

const GRAMMAR: Grammar = Grammar {
    nodes: Meaningless("evidence is in a block, which all nodes have; name the validators in `against`"),
    tests: Tests::Event,
    same: Part::IS_EVENT,
    statistic: Part::IS_EVENT,
    of: Meaningless("evidence from the whole run counts; name the validators in `against`"),
    within: Applies,
    r#for: Part::HAPPENS_ONCE,
    never: Meaningless("the invariant `double-sign` already forbids evidence that no step explains"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "cometbft"
validators = 4

[[steps]]
twin = { nodes = "validator-0", unsafe_double_sign = true }

[[steps]]
expect.evidence = { against = "validator-0" }
"#,
)];

inventory::submit!(ExpectationType::new::<Evidence>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Evidence {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let condition = self
            .validate_against(step)
            .map(|against| Condition::Evidence { against });
        step.on_event(condition)
    }
}

impl Evidence {
    fn validate_against(&self, step: &mut ExpectStep<'_, '_>) -> Option<Vec<NodeName>> {
        let ExpectStep {
            ctx,
            timeline,
            out,
            span,
            ..
        } = step;
        if !ctx.net.reads_evidence() {
            let chain = out.chains_with(|chain| chain.info().commits_evidence).first_title();
            let message = format!("trialnet can read evidence only from {chain}'s blocks");
            return out.reject_on_chain(span, message, "use `expect.rpc` or `expect.log` instead");
        }
        require_of_network(ctx.net, need::KEYS, "`expect.evidence`", span, out)?;
        require_known_keys(ctx.net, span, out)?;
        let selectors = self.against.as_ref()?;
        let validators = select(ctx, timeline, selectors, Selectable::NODES, out)?;
        for &index in &validators {
            let node = &ctx.plan.network.nodes[index];
            if !ctx.plan.ever_validates(node) {
                let message = format!("`{}` is not a validator, so it signs nothing", node.name);
                return out.reject(
                    code::BOUNDS,
                    &selectors.at,
                    message,
                    "not a validator",
                    "select validators",
                );
            }
            if ctx.plan.network.jails {
                timeline.powers[index] = 0;
            }
        }
        Some(ctx.net.names(&validators))
    }
}
