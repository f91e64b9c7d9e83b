//! Checks templates before a run, by rendering them with made-up addresses and outputs.

use toml::de::DeValue;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_template::{TemplateError, Templates, track_exposure};

use super::reporter::Reporter;
use crate::diag::{Span, describe_lookalike, did_you_mean};
use crate::raw;

/// Like [`check_template`], for a text that the records and the reports have as it is rendered. Rejects one that would
/// reveal a key.
pub(super) fn check_shown_template<T>(
    span: &Span,
    render: impl FnOnce() -> Result<T, TemplateError>,
    out: &mut Reporter<'_>,
) -> Option<T> {
    let (rendered, exposure) = track_exposure(render);
    let rendered = check_template(span, rendered, out)?;
    if exposure.has_secret {
        let message = "this value is stored and shown, so it cannot have a private key or a mnemonic";
        return out.reject(
            code::TEMPLATE,
            span,
            message,
            "reveals a key",
            "use the `address` or the `public_key`",
        );
    }
    Some(rendered)
}

/// Reports the error in `rendered`, the result of rendering the template whose TOML value has `span`.
pub(super) fn check_template<T>(span: &Span, rendered: Result<T, TemplateError>, out: &mut Reporter<'_>) -> Option<T> {
    // The built-in templates test whether this variable is defined.
    if !out.source.is_builtin_at(span) && templates_in(out.text(span)).read_field("advertised") {
        out.require_of_backend(need::LOOPBACK, "`advertised.PORT`", span)?;
    }
    let error = match rendered {
        Ok(rendered) => return Some(rendered),
        Err(error) => error,
    };
    let help = match &error.unknown {
        Some((name, known)) => did_you_mean(name, known.iter().map(String::as_str)),
        None if error.exceeds_limit => {
            "check its loops and split long expressions; generate a large file beforehand, and name it with `from`"
                .to_owned()
        }
        None => describe_lookalike(&error.line)
            .unwrap_or_else(|| "`trialnet explain scenario/template` describes the syntax".to_owned()),
    };
    // Escapes shift the offsets in a TOML string, so the line is searched for instead.
    let span = match out.text(span).find(&error.line) {
        Some(start) if !error.line.is_empty() => span.start + start..span.start + start + error.line.len(),
        _ => span.clone(),
    };
    out.reject(code::TEMPLATE, &span, error.message, "in this template", help)
}

/// Returns the templates in the `source` of a TOML value, or of a template's own file.
fn templates_in(source: &str) -> Templates<'_> {
    match DeValue::parse(source) {
        Ok(value) => Templates::of_json(raw::to_json(value.get_ref())),
        Err(_) => Templates::of_text(source),
    }
}
