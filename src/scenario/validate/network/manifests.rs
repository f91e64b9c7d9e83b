//! Reads the manifests of a `deploy` or an `apply`, and checks that they render as Kubernetes objects.

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::template_text::TemplateText;
use trialnet_model::kubernetes::yaml;
use trialnet_template::{PLACEHOLDER, Variables};

use crate::diag::Span;
use crate::raw::At;
use crate::validate::component::{include_template, refer_to_template};
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// The fields without which an object cannot be applied.
const REQUIRED_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata.name"];

/// Returns whether an element of `manifests` is a manifest itself, rather than its path.
fn is_inline(manifest: &str) -> bool {
    manifest.contains('\n')
}

/// Returns the templates of `manifests` for the plan; `None` if a file cannot be read.
pub(crate) fn read_manifests(manifests: &[At<String>], out: &mut Reporter<'_>) -> Option<Vec<TemplateText>> {
    let mut templates = Vec::new();
    for manifest in manifests {
        if is_inline(manifest) {
            templates.push(Some(TemplateText::Inline(manifest.value.clone())));
        } else {
            templates.push(refer_to_template(manifest, out));
        }
    }
    templates.into_iter().collect()
}

/// Renders a manifest with `variables`, and reports it unless its documents are objects.
pub(super) fn check_manifest(manifest: &At<String>, variables: &Variables, out: &mut Reporter<'_>) -> Option<()> {
    let template = if is_inline(manifest) {
        manifest.clone()
    } else {
        include_template(manifest, out)?.spanned_text()
    };
    if template.trim().is_empty() {
        let help = "add an object to it, or remove it from `manifests`";
        return out.reject(code::DEPLOY, &manifest.at, "the manifest is empty", "no objects", help);
    }
    let text = check_template(&template.at, variables.render(&template), out)?;
    // During the run, such a line may be any part of a document.
    if text.lines().any(|line| line.trim() == PLACEHOLDER) {
        return Some(());
    }
    match yaml::parse_objects(&text) {
        Ok(objects) => check_objects(&objects, &manifest.at, out),
        Err(error) => {
            let line = error.location().map_or(1, |location| location.line());
            let span = find_line(&template.at, &text, usize::try_from(line).ok()?, out);
            let message = format!("the manifest is not valid YAML once it is rendered: {error}");
            let help = "check the indentation, brackets and quotes; `{{ VALUE | tojson }}` inserts any value safely";
            out.reject(code::DEPLOY, &span, message, "invalid YAML", help)
        }
    }
}

fn check_objects(objects: &[Value], span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    for (index, object) in objects.iter().enumerate() {
        for field in REQUIRED_FIELDS {
            let value = field.split('.').fold(object, |value, key| &value[key]);
            if !value.is_string() {
                let message = format!("object {} of the manifest has no `{field}`", index + 1);
                let help = "each object needs `apiVersion`, `kind` and `metadata.name`";
                return out.reject(code::DEPLOY, span, message, "not a Kubernetes object", help);
            }
        }
    }
    Some(())
}

/// Returns the span of the line that became the 1-based line `number` of `rendered`. `span` is that of the template,
/// and is the result if that line is unknown.
fn find_line(span: &Span, rendered: &str, number: usize, out: &Reporter<'_>) -> Span {
    let written = out.text(span);
    let lines: Vec<&str> = rendered.lines().collect();
    // An unclosed bracket is noticed after the last line.
    let index = number.min(lines.len()).saturating_sub(1);
    let has_same_lines = written.lines().count() == lines.len() && !written.starts_with(['"', '\'']);
    let mut start = span.start;
    for (own_index, line) in written.split_inclusive('\n').enumerate() {
        let is_source = if has_same_lines {
            own_index == index
        } else {
            lines.get(index) == Some(&line.trim_end_matches('\n'))
        };
        if is_source {
            return start..start + line.trim_end().len();
        }
        start += line.len();
    }
    span.clone()
}
