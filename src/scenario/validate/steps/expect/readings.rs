//! Validates the test of a value.

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::trigger::TriggerEvent;
use trialnet_model::record::reading::{Predicate, compile_regex, parse_number, text_of};
use trialnet_model::{Action, Bounds, Expect, Window};
use trialnet_template::PLACEHOLDER;

use super::ExpectStep;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::chain::query::validate_metric;
use crate::validate::network::services::common_layout;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::template::check_shown_template;

impl ExpectStep<'_, '_> {
    /// Validates the test of a value that the engine reads. Its strings are templates.
    pub(crate) fn test(&mut self) -> Option<Predicate> {
        Some(Predicate {
            same: self.same,
            ..validate_predicate(self.ctx, &self.predicate, self.out)?
        })
    }

    /// Validates the test of a text, without templates.
    pub(crate) fn text_test(&mut self) -> Option<Predicate> {
        let mut test = Predicate {
            same: self.same,
            ..Predicate::default()
        };
        if let Some(equals) = &self.predicate.equals {
            test.equals = Some(non_empty_text(&equals.with(text_of(equals)), self.out)?.into());
        }
        if let Some(part) = &self.predicate.contains {
            test.contains = Some(non_empty_text(part, self.out)?);
        }
        if let Some(pattern) = &self.predicate.matches {
            test.matches = Some(check_regex(pattern, self.out)?);
        }
        Some(test)
    }

    /// Makes one of the expectation's own keys, if it is given, stand for `at_least`.
    pub(crate) fn use_as_minimum(&mut self, count: Option<&At<u64>>) -> Option<()> {
        let Some(count) = count else { return Some(()) };
        if let Some(other) = self.predicate.at_least.replace(count.with(count.value.into())) {
            let message = "the minimum is given twice";
            return self.out.reject(
                code::BOUNDS,
                &other.key,
                message,
                "conflicting key",
                "remove `at_least`",
            );
        }
        Some(())
    }

    /// Validates the bounds of a whole number.
    pub(crate) fn bounds(&mut self) -> Option<Bounds> {
        let keys = &self.predicate;
        let out = &mut *self.out;
        let at_least = whole_number(keys.at_least.as_ref(), out)?;
        let at_most = whole_number(keys.at_most.as_ref(), out)?;
        if let Some(equals) = whole_number(keys.equals.as_ref(), out)? {
            if at_least.is_some() || at_most.is_some() {
                let message = "`equals` cannot be combined with `at_least` or `at_most`";
                let help = "remove `equals`, or the bounds";
                return out.reject(code::BOUNDS, &equals.key, message, "conflicting key", help);
            }
            return Some(Bounds::exactly(equals.value));
        }
        match (&at_least, &at_most) {
            // The bound is invalid or misspelled, which has been reported.
            (None, None) if self.ctx.has_parse_error => None,
            (None, None) => {
                let message = "this expectation requires `at_least`, `at_most` or `equals`";
                let help = "write `at_least = 5`, `at_most = 10`, or both";
                out.reject(code::BOUNDS, &self.span, message, "no bound", help)
            }
            (Some(min), Some(max)) if min.value > max.value => {
                let message = format!("`at_least` ({min}) is greater than `at_most` ({max})");
                let help = "swap the two values, or remove one";
                let problem = out.report(code::BOUNDS, &max.at, message, "less than `at_least`", help);
                problem.add_related(&min.at, "lower bound set here");
                None
            }
            (Some(min), None) if min.value == 0 => {
                let message = "this can never fail: every value is at least 0";
                out.reject(
                    code::BOUNDS,
                    &min.at,
                    message,
                    "always true",
                    "set `at_least` to 1 or more",
                )
            }
            _ => Some(Bounds {
                at_least: at_least.value(),
                at_most: at_most.value(),
            }),
        }
    }

    /// Returns the step's action, unless `test` gives `expect` the same result in every run.
    pub(crate) fn check_test(&mut self, expect: Expect, test: &Predicate) -> Option<Action> {
        let ctx = self.ctx;
        let nodes = expect.nodes.as_ref().map_or(ctx.plan.network.nodes.len(), Vec::len);
        let [least, most] = [&test.at_least, &test.at_most].map(|bound| parse_number(bound.as_ref()?));
        let is_empty = *test == Predicate::default();
        let (message, help) = match expect.window {
            _ if ctx.has_parse_error => return Some(Action::Expect(expect)),
            _ if is_empty && expect.keeps_value() => match ctx.steps.ids.find(&ctx.id) {
                Some(_) => return Some(Action::Expect(expect)),
                None => (
                    "the value is neither tested nor kept",
                    "add a test, such as `equals = 1`, or give the step an `id` to read it later as `steps.ID.value`",
                ),
            },
            _ if is_empty => ("the value is not tested", "add a test, such as `equals = 1`"),
            _ if most.is_some() && least > most => ("`at_least` is greater than `at_most`", "swap the two values"),
            _ if test.same && nodes < 2 => ("`same` needs at least two nodes", "select more nodes"),
            Window::Never if test.same => ("`same` cannot be combined with `never`", "use `within` or `for`"),
            _ => return Some(Action::Expect(expect)),
        };
        self.out
            .reject(code::BOUNDS, &ctx.key, message, "same result in every run", help)
    }
}

/// Converts a bound, if there is one. Returns `None` if it is not a whole number.
#[expect(
    clippy::option_option,
    reason = "the outer one is the failure, as everywhere in validation"
)]
fn whole_number(bound: Option<&At<Value>>, out: &mut Reporter<'_>) -> Option<Option<At<u64>>> {
    let Some(bound) = bound else { return Some(None) };
    let Some(number) = bound.as_u64() else {
        let message = format!("invalid bound {}: expected an integer of at least 0", bound.value);
        let help = match bound.as_str().map(str::parse::<u64>) {
            Some(Ok(number)) => format!("replace the value with `{number}`"),
            _ => "write a whole number, such as 3".to_owned(),
        };
        return out.reject(code::WRONG_TYPE, &bound.at, message, "not a whole number", help);
    };
    Some(Some(bound.with(number)))
}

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

/// Validates the templates, bounds and regular expression of a test.
fn validate_predicate(ctx: &StepContext<'_>, keys: &raw::PredicateKeys, out: &mut Reporter<'_>) -> Option<Predicate> {
    let variables = ctx.step_variables(None)?;
    for bound in [&keys.at_least, &keys.at_most].into_iter().flatten() {
        let rendered = check_shown_template(&bound.at, || variables.render_json(bound), out)?;
        if parse_number(&rendered).is_none() && !text_of(&rendered).contains(PLACEHOLDER) {
            let help = "write a number such as 3 or 0.5, or a template that gives one";
            return out.reject(code::WRONG_TYPE, &bound.at, "invalid bound", "not a number", help);
        }
    }
    if let Some(equals) = &keys.equals {
        check_shown_template(&equals.at, || variables.render_json(equals), out)?;
    }
    if let Some(part) = &keys.contains {
        check_shown_template(&part.at, || variables.render(part), out)?;
        non_empty_text(part, out)?;
    }
    if let Some(pattern) = &keys.matches {
        let rendered = check_shown_template(&pattern.at, || variables.render(pattern), out)?;
        check_regex(&pattern.with(rendered), out)?;
    }
    Some(Predicate {
        equals: keys.equals.value(),
        at_least: keys.at_least.value(),
        at_most: keys.at_most.value(),
        contains: keys.contains.value(),
        matches: keys.matches.value(),
        ..Predicate::default()
    })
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

pub(crate) fn non_empty_text(text: &At<String>, out: &mut Reporter<'_>) -> Option<String> {
    if text.trim().is_empty() {
        let message = "the expected text must not be empty";
        return out.reject(code::BOUNDS, &text.at, message, "empty", "specify the text to match");
    }
    Some(text.value.clone())
}
