//! Validates `expect.metric` and `expect.rpc`, and turns on the metrics of the nodes.

use trialnet_chain::prometheus::METRICS;
use trialnet_chain::template::PLACEHOLDER;
use trialnet_model::codes::scenario as code;
use trialnet_model::reading::{MetricSelector, Predicate, ValueSource, compile_regex, parse_number, text_of};
use trialnet_model::{Condition, Expect, Window};

use super::query::RequestScope;
use super::{Checker, StepContext};
use crate::raw::{self, At, Named, OptionalKey as _, TestKeys};

impl Checker<'_> {
    /// Validates an `expect.metric`. Turns the chain's metrics on, unless the scenario configures them.
    pub(super) fn expect_metric(&mut self, ctx: &StepContext, raw: &At<raw::ExpectMetric>) -> Option<Expect> {
        let (chain, name) = (self.chain?, raw.name.as_ref()?);
        let port = raw.port.clone().unwrap_or_else(|| At::new(&raw.key, METRICS.into()));
        let path = raw.path.value().unwrap_or_else(|| "/metrics".into());
        if let Some(key) = chain.info().metrics_key.filter(|_| port.value == METRICS) {
            self.plan.network.config.entry(key.to_owned()).or_insert(true.into());
        }
        if name.is_empty() || name.contains(['{', ' ']) {
            let help = "write only the name here, and select series with `labels = { key = \"value\" }`";
            self.report(code::QUERY, &name.at, "invalid metric name", "not a name", help);
        }
        let layout = self.common_layout(raw.test.nodes.as_ref())?;
        let port = self.find_port(&port, &layout)?;
        let metric = MetricSelector {
            name: name.value.clone(),
            labels: Named::to_map(raw.labels.as_ref()),
            endpoint: (port, path),
        };
        let source = match raw.increase.value() {
            Some(true) => ValueSource::Increase(metric),
            _ => ValueSource::Metric(metric),
        };
        self.expect_value(ctx, Some(source), &raw.test)
    }

    pub(super) fn expect_rpc(&mut self, ctx: &StepContext, raw: &At<raw::ExpectRpc>) -> Option<Expect> {
        let (variables, layout) = (self.step_variables(None)?, self.common_layout(raw.test.nodes.as_ref())?);
        let query = self.query(&raw.query, &raw.key, RequestScope::new(&variables, &layout));
        self.expect_value(ctx, query.map(Box::new).map(ValueSource::Response), &raw.test)
    }

    /// Validates the templates, bounds and regular expression of a test.
    pub(super) fn predicate(&mut self, keys: &raw::PredicateKeys) -> Option<Predicate> {
        let variables = self.step_variables(None)?;
        for bound in [&keys.at_least, &keys.at_most].into_iter().flatten() {
            let rendered = self.check_template(&bound.at, variables.render_json(bound))?;
            if parse_number(&rendered).is_none() && !text_of(&rendered).contains(PLACEHOLDER) {
                let help = "write a number such as 3 or 0.5, or a template that gives one";
                return self.reject(code::WRONG_TYPE, &bound.at, "invalid bound", "not a number", help);
            }
        }
        if let Some(equals) = &keys.equals {
            self.check_template(&equals.at, variables.render_json(equals))?;
        }
        if let Some(pattern) = &keys.matches {
            let rendered = self.check_template(&pattern.at, variables.render(pattern))?;
            self.check_regex(&pattern.with(rendered))?;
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
    fn expect_value(&mut self, ctx: &StepContext, source: Option<ValueSource>, keys: &TestKeys) -> Option<Expect> {
        let test = Predicate {
            same: keys.same.value() == Some(true),
            ..self.predicate(&keys.predicate)?
        };
        let is_increase = matches!(source, Some(ValueSource::Increase(_)));
        let condition = source.map(|source| Condition::Value(source, test.clone().into()));
        let expect = self.on_nodes(ctx, condition, &keys.nodes, &keys.window)?;
        let nodes = expect.nodes.as_ref().map_or(self.plan.network.nodes.len(), Vec::len);
        let [least, most] = [&test.at_least, &test.at_most].map(|bound| parse_number(bound.as_ref()?));
        let holds_at_first = (test.test(&0.into())).filter(|_| is_increase && !test.to_string().contains('{'));
        let (message, help) = match (expect.window, holds_at_first) {
            _ if self.step_has_parse_error => return Some(expect),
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
        self.reject(code::BOUNDS, &ctx.key, message, "same result in every run", help)
    }

    /// Returns the pattern if it is a valid regular expression that does not match every text.
    pub(super) fn check_regex(&mut self, pattern: &At<String>) -> Option<String> {
        let (message, help) = match compile_regex(pattern) {
            Err(message) => (message, "put a backslash before a literal `(`, `[` or `{`"),
            // Unless it is anchored at both ends, an expression that matches the empty text matches any text.
            Ok(regex) if regex.is_match(b"") && regex.find(b"\x01").is_some_and(|found| found.is_empty()) => {
                ("this expression matches any text".into(), "use `+` in place of `*`")
            }
            Ok(_) => return Some(pattern.value.clone()),
        };
        self.reject(code::BOUNDS, &pattern.at, message, "in this expression", help)
    }

    /// Makes the backend reserve the metrics port if an upgrade turns the metrics on. Call it after all steps.
    pub(super) fn reserve_metrics_for_upgrades(&mut self) {
        if let Some(key) = self.chain.and_then(|chain| chain.info().metrics_key)
            && (self.plan.upgrades()).any(|(_, upgrade)| upgrade.settings.config.contains_key(key))
        {
            self.plan.network.config.entry(key.to_owned()).or_insert(false.into());
        }
    }
}
