//! The `recovery` expectation.

use super::prelude::*;

tables! {
    /// Expects all targets of a fault (for a partition, all nodes) to catch up with the chain after the fault ends. By
    /// default, the step waits for `timeouts.start`.
    Recovery "`recovery`" = "of" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: Meaningless(
        "write `expect.recovery = {}`: it waits for the targets of the latest fault, or of the step whose `id` is \
         in `of`",
    ),
    tests: Tests::Event,
    same: Part::IS_EVENT,
    statistic: Part::IS_EVENT,
    of: Applies,
    within: Applies,
    r#for: Part::HAPPENS_ONCE,
    never: Meaningless(
        "every run ends with the recovery of all nodes; to expect that a node stays behind, use `expect.lag`",
    ),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
restart = { nodes = "validator-0" }

[[steps]]
expect.recovery = { within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Recovery>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Recovery {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let condition = step
            .earlier_step(RefKind::Fault)
            .map(|of| Condition::Recovery { of: of.value });
        let action = step.on_event(condition.clone());
        // Later steps rely on the recovery, even if this step's timeout is invalid.
        if let (None, Some(condition)) = (&action, condition) {
            let valid_part = Action::Expect(Expect::of_network(condition, Window::Now));
            step.ctx.add_action(step.timeline, valid_part);
        }
        action
    }
}
