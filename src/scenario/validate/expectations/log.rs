//! The `log` expectation.

use trialnet_model::series::Counter;

use super::prelude::*;
use crate::validate::steps::expect::readings::{check_regex, non_empty_text};

tables! {
    /// Checks for a line in the nodes' logs, since the last step other than an expectation began. Requires one of
    /// `contains` and `matches`. By default, the step waits for the line for `timeouts.start`. With `never`, the line
    /// must not appear anywhere in the logs, including the shutdown of the nodes. With a bound such as `at_least`, the
    /// step counts each node's lines; `never` then counts from the start of the run to the end of the steps.
    Log "`log`" = "contains" {
        /// Text that the line must contain.
        contains: String,
        /// Regular expression that must match a part of the line.
        matches: String,
        /// If true, one of the nodes is enough for `within`. By default, each of them must log the line.
        any: bool,
    }
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.log = { contains = "panic", never = true }

[[steps]]
expect.log = { contains = "commit", at_least = 20, within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Log>(Grammar::SERIES_OF_NODES, EXAMPLES));

impl ExpectationTable for Log {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let pattern = self.validate_pattern(step);
        let mut action = if step.has_any(&["equals", "at_least", "at_most", "same"]) || step.has_statistic() {
            step.on_series(Series::Counter(Counter::LogLines(pattern?)))?
        } else if let Some(duration) = &step.window.r#for {
            let message = "`for` has no meaning for a line, which has no duration";
            let help =
                "add `at_most = 0` to forbid the line for that time, or `at_least` to count it; `within` waits for one";
            return step
                .out
                .reject(code::NO_EFFECT, &duration.key, message, "needs a bound", help);
        } else {
            Action::Expect(step.on_nodes(pattern.map(Condition::Log), Some(0))?)
        };
        if let Action::Expect(expect) = &mut action
            && let Some(any) = self.any.as_ref().filter(|any| any.value)
        {
            match expect.window {
                Window::Within(_) => expect.any_node = true,
                // A line on any node always counts.
                Window::Never => {}
                Window::Now | Window::For(_) => {
                    let help = "use `within`, or name the node in `nodes`";
                    return step
                        .out
                        .reject(code::NO_EFFECT, &any.key, "`any` requires `within`", "no effect", help);
                }
            }
        }
        Some(action)
    }
}

impl Log {
    fn validate_pattern(&self, step: &mut ExpectStep<'_, '_>) -> Option<LogPattern> {
        if step.present.among(&["contains", "matches"]).len() != 1 {
            let message = "`log` requires exactly one of `contains` and `matches`";
            let help = "use `contains` for plain text, or `matches` for a regular expression";
            return step
                .out
                .reject(code::BOUNDS, &step.span, message, "needs one pattern", help);
        }
        match &self.contains {
            Some(text) => non_empty_text(text, step.out).map(LogPattern::Contains),
            None => check_regex(self.matches.as_ref()?, step.out).map(LogPattern::Matches),
        }
    }
}
