//! Validates `expect.rpc`, and the tests of the values that the engine reads from the nodes.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::trigger::TriggerEvent;
use trialnet_model::record::reading::{Predicate, compile_regex, parse_number, text_of};
use trialnet_model::{Condition, Expect, Window};
use trialnet_template::PLACEHOLDER;

use super::window::expect_on_nodes;
use crate::raw::{self, At, OptionalKey as _, TestKeys};
use crate::validate::chain::query::{RequestScope, validate_metric, validate_query};
use crate::validate::network::services::common_layout;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::kube_service::validate_kube_service;
use crate::validate::steps::timeline::Timeline;
use crate::validate::steps::transactions::validate_fails;
use crate::validate::template::check_template;

/// Validates a `when.metric` on these `nodes`.
pub(crate) fn validate_metric_event(
    ctx: &StepContext<'_>,
    raw: &At<raw::WhenMetric>,
    nodes: Option<&At<raw::Selectors>>,
    out: &mut Reporter<'_>,
) -> Option<TriggerEvent> {
    let name = raw.name.as_ref()?;
    let keys = raw::MetricKeys {
        labels: raw.labels.clone(),
        ..raw::MetricKeys::default()
    };
    let metric = validate_metric(name, &keys, &common_layout(ctx.net, nodes)?, out)?;
    let test = validate_predicate(ctx, &raw.predicate, out)?;
    if test == Predicate::default() {
        let help = "add a test, such as `at_least = 1`";
        return out.reject(code::BOUNDS, &raw.key, "the value is not tested", "no test", help);
    }
    Some(TriggerEvent::Metric(metric, test.into()))
}

pub(super) fn expect_rpc(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<raw::ExpectRpc>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let mut selectors = raw.test.nodes.iter().flat_map(|selectors| selectors.iter());
    let is_on_nodes = selectors.all(|name| ctx.plan.service(name).is_none()) && !ctx.plan.network.nodes.is_empty();
    let service = match &raw.service {
        Some(service) => {
            let conflicts = [raw.test.nodes.key_span(), raw.test.same.key_span()];
            Some(validate_kube_service(ctx.net, service, &conflicts, out)?)
        }
        None => None,
    };
    let mut variables = ctx.step_variables(None)?;
    if is_on_nodes && service.is_none() {
        variables = variables.with_node(&ctx.plan.network.nodes[0].name);
    }
    let layout = common_layout(ctx.net, raw.test.nodes.as_ref())?;
    let mut scope = RequestScope::new(&variables, &layout);
    if is_on_nodes {
        scope = scope.with_query_defaults(ctx.net);
    }
    let query = validate_query(ctx.net, &raw.query, &raw.key, scope, out);
    let mut test = validate_test(ctx, &raw.test, &raw.test.predicate, out)?;
    if let Some(fails) = &raw.fails {
        if test != Predicate::default() {
            let message = "`fails` cannot be combined with a test of the value";
            return out.reject(
                code::BOUNDS,
                &fails.key,
                message,
                "an error has no value",
                "remove one of them",
            );
        }
        check_template(&fails.at, ctx.step_variables(None)?.render(fails), out)?;
        test.fails = Some(validate_fails(fails, out)?);
    }
    if let (Some(service), Some(query)) = (&raw.service, &query)
        && query.request.sequence().any(|request| request.is_command())
    {
        let (message, help) = (
            "a command cannot go through a Service",
            "use `nodes`, or send a request",
        );
        return out.reject(code::NO_EFFECT, &service.key, message, "needs a request", help);
    }
    let condition = query.map(|query| match service {
        Some(service) => Condition::ServiceResponse(service, query.into(), test.clone().into()),
        None => Condition::Response(query.into(), test.clone().into()),
    });
    let expect = expect_on_nodes(ctx, timeline, condition, &raw.test.nodes, &raw.test.window, out)?;
    check_test(ctx, &expect, &test, out).map(|()| expect)
}

/// Validates the templates, bounds and regular expression of a test.
pub(crate) fn validate_predicate(
    ctx: &StepContext<'_>,
    keys: &raw::PredicateKeys,
    out: &mut Reporter<'_>,
) -> Option<Predicate> {
    let variables = ctx.step_variables(None)?;
    for bound in [&keys.at_least, &keys.at_most].into_iter().flatten() {
        let rendered = check_template(&bound.at, variables.render_json(bound), out)?;
        if parse_number(&rendered).is_none() && !text_of(&rendered).contains(PLACEHOLDER) {
            let help = "write a number such as 3 or 0.5, or a template that gives one";
            return out.reject(code::WRONG_TYPE, &bound.at, "invalid bound", "not a number", help);
        }
    }
    if let Some(equals) = &keys.equals {
        check_template(&equals.at, variables.render_json(equals), out)?;
    }
    if let Some(pattern) = &keys.matches {
        let rendered = check_template(&pattern.at, variables.render(pattern), out)?;
        check_regex(&pattern.with(rendered), out)?;
    }
    Some(Predicate {
        equals: keys.equals.value(),
        at_least: keys.at_least.value(),
        at_most: keys.at_most.value(),
        matches: keys.matches.value(),
        ..Predicate::default()
    })
}

/// Validates the test of a value of each node. `predicate` stands for that of `keys`.
pub(super) fn validate_test(
    ctx: &StepContext<'_>,
    keys: &TestKeys,
    predicate: &raw::PredicateKeys,
    out: &mut Reporter<'_>,
) -> Option<Predicate> {
    Some(Predicate {
        same: keys.same.value() == Some(true),
        ..validate_predicate(ctx, predicate, out)?
    })
}

/// Rejects a `test` that gives `expect` the same result in every run.
pub(super) fn check_test(
    ctx: &StepContext<'_>,
    expect: &Expect,
    test: &Predicate,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let nodes = expect.nodes.as_ref().map_or(ctx.plan.network.nodes.len(), Vec::len);
    let [least, most] = [&test.at_least, &test.at_most].map(|bound| parse_number(bound.as_ref()?));
    let (message, help) = match expect.window {
        _ if ctx.has_parse_error => return Some(()),
        _ if *test == Predicate::default() && expect.keeps_value() => match ctx.steps.ids.find(&ctx.id) {
            Some(_) => return Some(()),
            None => (
                "the value is neither tested nor kept",
                "add a test, such as `equals = 1`, or give the step an `id` to read it later as `steps.ID.value`",
            ),
        },
        _ if *test == Predicate::default() => ("the value is not tested", "add a test, such as `equals = 1`"),
        _ if most.is_some() && least > most => ("`at_least` is greater than `at_most`", "swap the two values"),
        _ if test.same && nodes < 2 => ("`same` needs at least two nodes", "select more nodes"),
        Window::Never if test.same => ("`same` cannot be combined with `never`", "use `within` or `for`"),
        _ => return Some(()),
    };
    out.reject(code::BOUNDS, &ctx.key, message, "same result in every run", help)
}

/// Returns the pattern if it is a valid regular expression that does not match every text.
pub(crate) fn check_regex(pattern: &At<String>, out: &mut Reporter<'_>) -> Option<String> {
    let (message, help) = match compile_regex(pattern) {
        Err(message) => (message, "put a backslash before a literal `(`, `[` or `{`"),
        // Unless it is anchored at both ends, an expression that matches the empty text matches any text.
        Ok(regex) if regex.is_match(b"") && regex.find(b"\x01").is_some_and(|found| found.is_empty()) => {
            ("this expression matches any text".into(), "use `+` in place of `*`")
        }
        Ok(_) => return Some(pattern.value.clone()),
    };
    out.reject(code::BOUNDS, &pattern.at, message, "in this expression", help)
}
