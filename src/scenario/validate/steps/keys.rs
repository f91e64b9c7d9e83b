//! Finds the action among the keys of a step.

use std::sync::LazyLock;

use trialnet_model::codes::scenario as code;

use crate::diag::Span;
use crate::fault_type::FaultType;
use crate::raw::{self, At};
use crate::validate::reporter::Reporter;

/// The TOML keys of all actions that a step can have, sorted.
pub(crate) static ACTIONS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let keys = raw::keys_of::<raw::Step>().into_iter();
    let mut actions: Vec<&str> = keys.filter(|key| !COMMON_KEYS.contains(key)).collect();
    actions.sort_unstable();
    actions
});

/// Keys that are valid on every step.
pub(crate) const COMMON_KEYS: [&str; 9] = [
    "id",
    "name",
    "network",
    "when",
    "during",
    "continue",
    "fails_with",
    "background",
    "allow",
];

/// Returns the key and span of a step's action, and checks that there is exactly one.
pub(super) fn action_key<'s>(step: &'s At<raw::Step>, out: &mut Reporter<'_>) -> Option<(&'static str, &'s Span)> {
    let (keyword, at) = only_key(&step.present, &ACTIONS, &step.at, ("step", "action"), out)?;
    Some((FaultType::long_form(keyword), at))
}

/// Returns the one key of `choices` that the table at `span` has. Reports a table with none or several.
/// `table` and `choice` are the nouns for the messages.
pub(super) fn only_key<'s>(
    present: &'s raw::PresentKeys,
    choices: &[&'static str],
    span: &Span,
    (table, choice): (&str, &str),
    out: &mut Reporter<'_>,
) -> Option<(&'static str, &'s Span)> {
    match present.among(choices).as_slice() {
        [one] => return Some(*one),
        // The unknown key is probably a misspelled choice, and has already been reported.
        [] if present.other_than(&COMMON_KEYS).is_some() => {}
        [] => {
            let message = format!("this {table} has no {choice}");
            let help = format!("add one of: {}", choices.join(", "));
            out.report(code::ONE_ACTION, span, message, &format!("missing {choice}"), help);
        }
        [(first, first_at), (second, span), rest @ ..] => {
            let message = format!("each {table} takes exactly one {choice}, found `{first}` and `{second}`");
            let help = "use a separate [[steps]] entry for each; steps run in file order";
            let problem = out.report(code::ONE_ACTION, span, message, &format!("second {choice}"), help);
            problem.add_related(first_at, format!("first {choice}"));
            for (_, span) in rest {
                problem.add_related(span, format!("another {choice}"));
            }
        }
    }
    None
}
