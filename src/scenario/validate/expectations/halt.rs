//! The `halt` expectation.

use super::prelude::*;

tables! {
    /// Expects no new blocks, starting one block time after the injection of a fault was verified. `of` is the fault or
    /// the `validators` step that causes the halt.
    Halt "`halt`" = "for" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: Meaningless(
        "a halt is that of the whole chain; for one node, write `expect.lag = { nodes = \"validator-3\", at_least \
         = 3, within = \"30s\" }`",
    ),
    tests: Tests::Event,
    same: Part::IS_EVENT,
    statistic: Part::IS_EVENT,
    of: Applies,
    within: Meaningless(
        "a halt begins with its fault; give its length in `for`, or start a step after one with `when.halted`",
    ),
    r#for: Required,
    never: Meaningless("the invariant `max-stall` already forbids a halt that no fault explains"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
pause = { nodes = ["validator-0", "validator-1"] }

[[steps]]
expect.halt = { for = "10s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Halt>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Halt {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let ExpectStep { ctx, window, out, .. } = step;
        let duration = out.positive_duration(&window.r#for);
        if let Some((time, key)) = duration.zip(window.r#for.as_ref()) {
            ctx.advance_time(step.timeline, time);
            // A healthy chain may also produce no block in such a short time.
            let block = ctx.plan.network.block_time;
            if ctx.net.nodes_known && ctx.plan.uses_generated_files() && time < block * 2 {
                let message = format!("{time} is too short to prove a halt: the block time is {block}");
                let help = format!("set `for` to at least {}", block * 2);
                out.report(code::BOUNDS, &key.at, message, "less than two block times", help);
            }
        }
        let of = step.earlier_step(RefKind::HaltCause)?.value;
        Some(Action::Expect(Expect::of_network(
            Condition::Halt { of },
            Window::For(duration?),
        )))
    }
}
