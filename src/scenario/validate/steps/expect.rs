//! The `expect` step, and the checks that its expectations share: the nodes, the test and the time window.

pub(crate) mod load_goals;
pub(crate) mod readings;
pub(crate) mod series;
pub(crate) mod vacuous;
pub(crate) mod window;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, StepId, Window};

use self::vacuous::{detect_decided_at_once, detect_impossible, detect_vacuous};
use super::context::StepContext;
use super::keys::only_key;
use super::references::{RefKind, resolve_or_latest};
use super::timeline::Timeline;
use crate::diag::{Problem, Span};
use crate::expectation_type::{AnyExpectation, Grammar, GrammarKeys, Part};
use crate::raw::{self, At, OptionalKey as _, PredicateKeys, PresentKeys, Selectors, WindowKeys, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::reporter::Reporter;

tables! {
    /// An expectation: exactly one condition that the network must meet.
    ExpectTable "`expect`" {
        ..expectation: AnyExpectation,
    }
}

register_step! {
    /// Checks a condition on the network, such as its height. The step fails if the condition is not met.
    "expect": ExpectTable => validate_expect,
    StepTraits {
        has_default_id: false,
        can_run_in_background: true,
        on_failure: OnFailure::CanContinue,
        selects_targets: false,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
expect.progress = { blocks = 10 }
"#),
    ],
}

/// An `expect` step that is being validated, with the keys of the grammar. An expectation may set a key for which one
/// of its own stands.
pub(crate) struct ExpectStep<'a, 'r> {
    pub(crate) ctx: &'a StepContext<'a>,
    pub(crate) timeline: &'a mut Timeline,
    pub(crate) out: &'a mut Reporter<'r>,
    /// The byte range of the expectation's keyword.
    pub(crate) span: Span,
    /// All keys of the expectation's table, even those with invalid values.
    pub(crate) present: &'a PresentKeys,
    pub(crate) nodes: Option<At<Selectors>>,
    pub(crate) same: bool,
    pub(crate) statistic: Option<At<String>>,
    percentile: Option<At<u64>>,
    pub(crate) of: Option<At<String>>,
    pub(crate) predicate: PredicateKeys,
    pub(crate) window: WindowKeys,
}

impl ExpectStep<'_, '_> {
    pub(crate) fn has_any(&self, keys: &[&str]) -> bool {
        self.present.has_any(keys)
    }

    /// Returns the ID in `of`, or else that of the latest step of this kind.
    pub(crate) fn earlier_step(&mut self, kind: RefKind) -> Option<At<StepId>> {
        resolve_or_latest(self.ctx, &self.of, kind, self.out)
    }

    /// Rejects the first key that has no meaning in a `grammar` which is narrower than that of the expectation.
    pub(crate) fn require_meaning(&mut self, grammar: &Grammar, subject: &str) -> Option<()> {
        let own = self.present.0.iter().filter(|(key, _)| key != "of");
        let of = self.of.as_ref().map(|of| ("of", &of.key));
        for (key, at) in own.map(|(key, at)| (key.as_str(), at)).chain(of) {
            if let Some(Part::Meaningless(reason)) = grammar.part_of(key) {
                self.out.push(raw::meaningless_key(key, at, subject, reason));
                return None;
            }
        }
        Some(())
    }
}

fn validate_expect(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    table: &At<ExpectTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let conditions = raw::keys_of::<ExpectTable>();
    let (_, at) = only_key(&table.present, &conditions, &table.key, ("`expect`", "condition"), out)?;
    let parsed = table.expectation.0.as_ref()?;
    let keys: &GrammarKeys = &parsed.keys;
    let action = parsed.table.lower(&mut ExpectStep {
        ctx,
        timeline,
        out,
        span: at.clone(),
        present: &keys.present,
        nodes: keys.nodes.clone(),
        same: keys.same.value() == Some(true),
        statistic: keys.statistic.clone(),
        percentile: keys.percentile.clone(),
        of: keys.of.clone(),
        predicate: keys.predicate.clone(),
        window: keys.window.clone(),
    })?;
    let Action::Expect(expect) = &action else {
        return Some(action);
    };
    if expect.window == Window::Never && ctx.background {
        let message = "a `never` expectation already runs in the background";
        let help = "remove `background`";
        out.report(code::NO_EFFECT, &ctx.key, message, "`background` has no effect", help);
    }
    if let Some((message, help)) = detect_decided_at_once(expect) {
        return out.reject(code::BOUNDS, at, message, "wrong window", help);
    }
    if let Some((message, help)) = detect_impossible(ctx, timeline, expect) {
        return out.reject(code::BOUNDS, at, message, "same result in every run", help);
    }
    if let Some((message, help)) = detect_vacuous(ctx.net, expect) {
        // With `never`, a condition that always holds always fails.
        if expect.window == Window::Never {
            let message = "this always fails: `never` forbids a condition that holds in every run";
            return out.reject(code::BOUNDS, at, message, "same result in every run", help);
        }
        let problem = Problem::new(code::VACUOUS_EXPECTATION, at, message);
        out.warn(problem.label("same result in every run").help(help));
    }
    Some(action)
}
