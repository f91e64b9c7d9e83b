//! Checks templates before a run, by rendering them with made-up addresses and outputs.

use trialnet_chain::template::TemplateError;
use trialnet_model::codes::scenario as code;

use super::Checker;
use crate::diag::{Span, did_you_mean};

impl Checker<'_> {
    /// Reports the error in `rendered`, the result of rendering the template whose TOML value has the span `at`.
    pub(crate) fn check_template<T>(&mut self, at: &Span, rendered: Result<T, TemplateError>) -> Option<T> {
        // The templates of a chain that is written in Rust test whether this variable is defined.
        let is_optional = self.plan.network.extension.is_some() && self.source.is_builtin_at(at);
        if self.text(at).contains(".advertised") && !is_optional {
            self.require_capability("advertised", "advertised.PORT", at)?;
        }
        let error = match rendered {
            Ok(rendered) => return Some(rendered),
            Err(error) => error,
        };
        let help = match &error.unknown {
            Some((name, known)) => did_you_mean(name, known.iter().map(String::as_str)),
            None => "`trialnet explain scenario/template` describes the syntax".to_owned(),
        };
        // Escapes shift the offsets in a TOML string, so the line is searched for instead.
        let found = self.text(at).find(&error.line).filter(|_| !error.line.is_empty());
        let at = found.map_or_else(
            || at.clone(),
            |start| at.start + start..at.start + start + error.line.len(),
        );
        self.reject(code::TEMPLATE, &at, error.message, "in this template", help)
    }
}
