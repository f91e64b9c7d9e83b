//! The `committed` expectation.

use trialnet_model::record::load::LoadGoal;

use super::prelude::*;
use crate::validate::steps::expect::load_goals;

tables! {
    /// Checks the share of a load's transactions that succeed, of all that were sent to a node. `at_least` is a
    /// percentage, by default "100%". The step waits for the end of the load, and then up to `within` (by default
    /// `timeouts.settle`) for its last transactions.
    Committed "`committed`" = "at_least" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: load_goals::OF_LOAD.nodes,
    tests: Tests::Quantity,
    same: load_goals::OF_LOAD.same,
    statistic: Meaningless("the share is one number for the whole load"),
    of: Applies,
    within: Applies,
    r#for: Meaningless("the share is that of the whole load; for the rate in a period, use `expect.throughput`"),
    never: Meaningless("the share is known only once, after the load has ended"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
load = { rate = 100, for = "10s" }

[[steps]]
expect.committed = { at_least = "99%" }
"#,
)];

inventory::submit!(ExpectationType::new::<Committed>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Committed {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let load = load_goals::find_load(step, None)?;
        let share = minimum_share(step)?;
        let within = match &step.window.within {
            Some(within) => step.ctx.check_timeout(step.timeline, within, step.out)?,
            None => step.ctx.plan.timeouts.settle,
        };
        let condition = Condition::Load {
            of: load.id,
            goal: LoadGoal::Committed(share),
        };
        Some(Action::Expect(Expect::of_network(condition, Window::Within(within))))
    }
}

/// Returns the percentage that the step demands.
fn minimum_share(step: &mut ExpectStep<'_, '_>) -> Option<f64> {
    let help = "write a minimum such as `at_least = \"99%\"`";
    let keys = &step.predicate;
    let bound = match (&keys.at_least, &keys.equals, &keys.at_most) {
        (None, None, None) => return Some(100.0),
        (Some(least), None, None) if least.value == true => return Some(100.0),
        (None, Some(all), None) if all.value == "100%" => return Some(100.0),
        (Some(least), None, None) => least,
        _ => {
            let message = "a further transaction may be committed at any time, so an upper bound has no meaning";
            return step
                .out
                .reject(code::BOUNDS, &step.span, message, "cannot be checked", help);
        }
    };
    let share = load_goals::parse_percentage(bound).filter(|share| *share <= 100.0);
    share.or_else(|| {
        let message = format!("invalid share {}", bound.value);
        step.out.reject(
            code::WRONG_TYPE,
            &bound.at,
            message,
            "not a percentage up to 100%",
            help,
        )
    })
}
