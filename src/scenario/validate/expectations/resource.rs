//! The `resource` expectation.

use trialnet_model::capability::need;
use trialnet_model::kubernetes::objects::ResourceCheck;
use trialnet_model::record::reading::Predicate;

use super::prelude::*;
use crate::validate::steps::expect::window::validate_window;
use crate::validate::steps::objects::{concerned_group, object_reference};
use crate::validate::template::check_template;

tables! {
    /// Checks a field of a Kubernetes object in the run's namespace, which is read every half second. A missing object
    /// or field meets no condition.
    ExpectResource "`resource`" = "object" {
        /// The object, as `KIND/NAME`, for example "statefulset/node". A template.
        object: String = required,
        /// The group with `deploy` whose cluster has the object. Default: the only such group, if there is exactly
        /// one; otherwise the primary cluster.
        group: String,
        /// JSON pointer to the field, for example "/status/readyReplicas". A template.
        pointer: String = required,
    }
}

const GRAMMAR: Grammar = Grammar {
    nodes: Meaningless("an object belongs to no node; name its pod in `object`, as \"pod/NAME\""),
    tests: Tests::Any,
    same: Meaningless("there is only one object"),
    statistic: Meaningless("a field is not a series of numbers; test it with `for` or `never`"),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Applies,
    never: Applies,
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "devnode"

[network.groups.validator]
count = 4
selector = "app=validator"
deploy.chart = "oci://registry.example/validator"

[[steps]]
expect.resource.object = "statefulset/validator"
expect.resource.pointer = "/status/readyReplicas"
expect.resource.equals = 4
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectResource>(GRAMMAR, EXAMPLES));

impl ExpectationTable for ExpectResource {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let ctx = step.ctx;
        step.out
            .require_of_backend(need::CLUSTER, "`expect.resource`", &step.span)?;
        let window = validate_window(ctx, step.timeline, &step.window, step.out);
        let predicate = step.test()?;
        let object = object_reference(self.object.as_ref()?, ctx.step_variables(None), step.out)?;
        let pointer = self.pointer.as_ref()?;
        let rendered = check_template(&pointer.at, ctx.step_variables(None)?.render(pointer), step.out)?;
        if !rendered.starts_with('/') {
            let help = "write a JSON pointer, such as \"/status/readyReplicas\"";
            return step
                .out
                .reject(code::QUERY, &pointer.at, "invalid pointer", "must start with `/`", help);
        }
        if predicate == Predicate::default() && !ctx.has_parse_error {
            let message = "the value is not tested";
            let help = "add a test, such as `equals = 1`";
            return step
                .out
                .reject(code::BOUNDS, &step.span, message, "same result in every run", help);
        }
        let group = concerned_group(ctx.net, self.group.as_ref(), step.out)?;
        Some(Action::Resource(ResourceCheck {
            object,
            group: group.map(|group| group.name),
            pointer: pointer.value.clone(),
            predicate,
            window: window?,
        }))
    }
}
