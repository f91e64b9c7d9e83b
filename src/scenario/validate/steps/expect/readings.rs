//! Validates `expect.metric` and `expect.rpc`.

use trialnet_chain::rpc::prometheus::METRICS;
use trialnet_chain::template::PLACEHOLDER;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::trigger::TriggerEvent;
use trialnet_model::record::reading::{MetricSelector, Predicate, ValueSource, compile_regex, parse_number, text_of};
use trialnet_model::{Condition, Expect, Window};

use super::window::expect_on_nodes;
use crate::raw::{self, At, Named, OptionalKey as _, TestKeys};
use crate::validate::chain::query::{RequestScope, find_port, validate_query};
use crate::validate::network::services::common_layout;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::timeline::Timeline;
use crate::validate::template::check_template;

/// Validates an `expect.metric`.
pub(super) fn expect_metric(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<raw::ExpectMetric>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    ctx.net.chain?;
    let name = raw.name.as_ref()?;
    let port = raw.port.clone().unwrap_or_else(|| At::new(&raw.key, METRICS.into()));
    let path = raw.path.value().unwrap_or_else(|| "/metrics".into());
    check_metric_name(name, out);
    let layout = common_layout(ctx.net, raw.test.nodes.as_ref())?;
    let port = find_port(&port, &layout, out)?;
    let metric = MetricSelector {
        name: name.value.clone(),
        labels: Named::to_map(raw.labels.as_ref()),
        endpoint: (port, path),
    };
    let source = match raw.increase.value() {
        Some(true) => ValueSource::Increase(metric),
        _ => ValueSource::Metric(metric),
    };
    expect_value(ctx, timeline, Some(source), &raw.test, out)
}

fn check_metric_name(name: &At<String>, out: &mut Reporter<'_>) {
    if name.is_empty() || name.contains(['{', ' ']) {
        let help = "write only the name here, and select series with `labels = { key = \"value\" }`";
        out.report(code::QUERY, &name.at, "invalid metric name", "not a name", help);
    }
}

/// Validates a `when.metric` on these `nodes`.
pub(crate) fn validate_metric_event(
    ctx: &StepContext<'_>,
    raw: &At<raw::WhenMetric>,
    nodes: Option<&At<raw::Selectors>>,
    out: &mut Reporter<'_>,
) -> Option<TriggerEvent> {
    let name = raw.name.as_ref()?;
    check_metric_name(name, out);
    let port = find_port(&At::new(&raw.key, METRICS.into()), &common_layout(ctx.net, nodes)?, out)?;
    let test = validate_predicate(ctx, &raw.predicate, out)?;
    if test == Predicate::default() {
        let help = "add a test, such as `at_least = 1`";
        return out.reject(code::BOUNDS, &raw.key, "the value is not tested", "no test", help);
    }
    let metric = MetricSelector {
        name: name.value.clone(),
        labels: Named::to_map(raw.labels.as_ref()),
        endpoint: (port, "/metrics".into()),
    };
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
    let mut variables = ctx.step_variables(None)?;
    if is_on_nodes {
        variables = variables.with_node(&ctx.plan.network.nodes[0].name);
    }
    let layout = common_layout(ctx.net, raw.test.nodes.as_ref())?;
    let mut scope = RequestScope::new(&variables, &layout);
    if is_on_nodes {
        scope = scope.with_query_defaults(ctx.net);
    }
    let query = validate_query(ctx.net, &raw.query, &raw.key, scope, out);
    expect_value(
        ctx,
        timeline,
        query.map(Box::new).map(ValueSource::Response),
        &raw.test,
        out,
    )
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
        same: false,
    })
}

/// Validates the test of a value from `source`, which is `None` if it is invalid.
fn expect_value(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    source: Option<ValueSource>,
    keys: &TestKeys,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let test = Predicate {
        same: keys.same.value() == Some(true),
        ..validate_predicate(ctx, &keys.predicate, out)?
    };
    let is_increase = matches!(source, Some(ValueSource::Increase(_)));
    let condition = source.map(|source| Condition::Value(source, test.clone().into()));
    let expect = expect_on_nodes(ctx, timeline, condition, &keys.nodes, &keys.window, out)?;
    let nodes = expect.nodes.as_ref().map_or(ctx.plan.network.nodes.len(), Vec::len);
    let [least, most] = [&test.at_least, &test.at_most].map(|bound| parse_number(bound.as_ref()?));
    let holds_at_first = (test.test(&0.into())).filter(|_| is_increase && !test.to_string().contains('{'));
    let (message, help) = match (expect.window, holds_at_first) {
        _ if ctx.has_parse_error => return Some(expect),
        _ if test == Predicate::default() => ("the value is not tested", "add a test, such as `equals = 1`"),
        _ if most.is_some() && least > most => ("`at_least` is greater than `at_most`", "swap the two values"),
        _ if test.same && nodes < 2 => ("`same` needs at least two nodes", "select more nodes"),
        (Window::Never, _) if test.same => ("`same` cannot be combined with `never`", "use `within` or `for`"),
        (Window::Now, _) if is_increase => ("`increase` needs a time window", "add `within`, `for` or `never`"),
        (Window::Within(_) | Window::Never, Some(true)) | (Window::For(_), Some(false)) => (
            "the first scrape decides this step, because the increase starts at 0",
            "use `at_least` with `within` for a minimum increase, or `at_most` with `for` for a maximum",
        ),
        _ => return Some(expect),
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
