//! Validates the keys of a Helm release, in a group's `deploy` or in a `patch` step.

use trialnet_files::template_text;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::template_text::TemplateText;
use trialnet_model::kubernetes::objects::{Chart, Release};
use trialnet_model::kubernetes::yaml;

use super::require_table;
use crate::raw::{self, At};
use crate::validate::component::{refer_to_template, resolve_path};
use crate::validate::reporter::Reporter;

/// The keys of [`raw::ReleaseKeys`].
pub(crate) const RELEASE_KEYS: [&str; 5] = ["chart", "chart_version", "repository", "values_files", "values"];

/// Returns the change of the release `name`. `installed` is its chart so far; without one, `keys` must have `chart`.
pub(crate) fn validate_release(
    name: &str,
    keys: &raw::ReleaseKeys,
    installed: Option<&Chart>,
    out: &mut Reporter<'_>,
) -> Option<Release> {
    let chart = validate_chart(keys, installed, out);
    let files = keys.values_files.iter().flat_map(|files| &files.value);
    let files: Vec<_> = files.map(|path| read_values_file(path, out)).collect();
    let values = require_table(keys.values.as_ref(), out)?;
    let chart = chart?;
    Some(Release {
        name: name.to_owned(),
        changes_chart: installed.is_some_and(|installed| *installed != chart),
        chart,
        values_files: files.into_iter().collect::<Option<_>>()?,
        values,
        timeout: None,
    })
}

/// Returns the chart that `keys` select. A new `chart` keeps neither the version nor the repository of the old one.
fn validate_chart(keys: &raw::ReleaseKeys, installed: Option<&Chart>, out: &mut Reporter<'_>) -> Option<Chart> {
    let mut chart = match &keys.chart {
        Some(chart) => Chart {
            reference: locate_chart(chart, out)?,
            ..Chart::default()
        },
        None => installed?.clone(),
    };
    let is_local = chart.reference.starts_with('/');
    if let Some(repository) = &keys.repository {
        if !repository.contains("://") || repository.starts_with("oci://") {
            let help = "write a URL such as \"https://charts.example\"; for an OCI registry, remove `repository` and \
                        write `chart = \"oci://REGISTRY/NAME\"`";
            let message = "`repository` is not the URL of a chart repository";
            return out.reject(code::DEPLOY, &repository.at, message, "invalid repository", help);
        }
        if chart.reference.contains('/') {
            let message = "with `repository`, `chart` is only the name of the chart";
            let help = "write a name such as `chart = \"node\"`, or remove `repository`";
            return out.reject(code::DEPLOY, &repository.key, message, "conflicting key", help);
        }
        chart.repository = Some(repository.value.clone());
    }
    if let Some(version) = &keys.chart_version {
        // Helm ignores the version of a directory and of an archive.
        if is_local || chart.reference.contains("://") && !chart.reference.starts_with("oci://") {
            let message = "`chart_version` has no effect on a chart that is a directory or an archive";
            let help = "remove `chart_version`, and name the directory or archive of that version in `chart`";
            return out.reject(code::NO_EFFECT, &version.key, message, "no effect", help);
        }
        if version.trim().is_empty() {
            let help = "write a version such as \"1.2.3\"";
            return out.reject(
                code::DEPLOY,
                &version.at,
                "`chart_version` is empty",
                "no version",
                help,
            );
        }
        chart.version = Some(version.value.clone());
    }
    Some(chart)
}

/// Returns the reference that Helm gets for a chart. Checks that a local chart exists.
fn locate_chart(chart: &At<String>, out: &mut Reporter<'_>) -> Option<String> {
    if !chart.starts_with(['.', '/']) {
        return Some(chart.value.clone());
    }
    let path = resolve_path(chart, out);
    if !path.is_file() && !path.join("Chart.yaml").is_file() {
        let shown = out.source.shown(&path);
        let message = format!("{} is neither a chart archive nor has a Chart.yaml", shown.display());
        let help = "a relative path starts at the directory of the file that contains it";
        return out.reject(code::UNREADABLE, &chart.at, message, "not a chart", help);
    }
    Some(std::path::absolute(&path).unwrap_or(path).display().to_string())
}

/// Returns the plan's reference to a values file, which must hold one YAML table or nothing.
fn read_values_file(path: &At<String>, out: &mut Reporter<'_>) -> Option<TemplateText> {
    let file = refer_to_template(path, out)?;
    let message = match yaml::parse_document(template_text::read(&file).ok()?) {
        Ok(values) if values.is_object() || values.is_null() => return Some(file),
        Ok(_) => "the values file is not a YAML table".to_owned(),
        Err(error) => format!("the values file is not one valid YAML document: {error}"),
    };
    let help = "correct the file; it is not a template, so set values that use variables in `values`";
    out.reject(code::DEPLOY, &path.at, message, "invalid values", help)
}
