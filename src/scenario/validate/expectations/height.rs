//! The `height` expectation.

use super::prelude::*;
use crate::diag::Problem;

tables! {
    /// Checks the height of nodes or, without `nodes`, the quorum height (the height that a quorum has reached). With
    /// only `at_least`, the step waits for that height.
    Height "`height`" = "at_least" {}
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.height = { at_least = 20 }
"#,
)];

inventory::submit!(ExpectationType::new::<Height>(Grammar::SERIES_OF_NODES, EXAMPLES));

impl ExpectationTable for Height {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        if step.has_statistic() || step.same {
            return step.on_series(Series::Builtin(BuiltinSeries::Height));
        }
        let bounds = step.bounds();
        let awaited = match bounds {
            Some(Bounds {
                at_least: Some(height),
                at_most: None,
            }) => Some(step.ctx.blocks_up_to(height)),
            _ => None,
        };
        let expect = step.on_nodes(bounds.map(Condition::Height), awaited)?;
        let is_first = step
            .ctx
            .plan
            .steps
            .iter()
            .all(|step| matches!(step.action, Action::Wait(_)));
        if let Some(Bounds {
            at_least: Some(height),
            at_most,
        }) = bounds
            && at_most == Some(height)
            && expect.window == Window::Now
            && is_first
        {
            let message = "the height is checked once, and a running chain is unlikely to be at exactly this one";
            let help = format!("to wait for the height, write `at_least = {height}` alone");
            let problem = Problem::new(code::WINDOW, &step.span, message);
            step.out.warn(problem.label("does not wait").help(help));
        }
        Some(Action::Expect(expect))
    }
}
