//! The `version` expectation.

use super::prelude::*;
use crate::validate::needs::require_query;

tables! {
    /// Checks the version string that nodes report. `equals` may also be the name of a version of the scenario.
    ExpectVersion "`version`" = "equals" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: Applies,
    tests: Tests::Text,
    same: Applies,
    statistic: Meaningless("a version is a text, which has no statistics"),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Applies,
    never: Applies,
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.version = { equals = "0.1.0", within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectVersion>(GRAMMAR, EXAMPLES));

impl ExpectationTable for ExpectVersion {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        require_query(step.ctx.net, RpcData::Version, &step.span, step.out)?;
        let test = step.text_test();
        let expect = step.on_nodes(test.clone().map(|test| Condition::Version(test.into())), None)?;
        step.check_test(expect, &test?)
    }
}
