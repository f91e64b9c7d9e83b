//! Validates the setup jobs of a chain definition, and the `inputs` that refer to them.

use trialnet_model::Ms;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::{Component, Job};
use trialnet_template::Variables;

use crate::diag::did_you_mean;
use crate::raw::{self, At, Named, OptionalKey as _};
use crate::validate::component::{
    check_home_path, check_host_path, file_sources, require_executable, to_absolute_template, validate_executable,
};
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Validates a job, except for its templates.
pub(super) fn validate_job(
    job: &At<raw::Job>,
    components: &[Component],
    earlier: &[Job],
    runs_jobs: bool,
    out: &mut Reporter<'_>,
) -> Job {
    if let Some(name) = &job.name
        && out.check_name("job name", name, 20)
        && earlier.iter().any(|other| other.name == name.value)
    {
        let message = format!("another job is named `{name}`");
        out.report(code::BAD_NAME, &name.at, message, "duplicate", "choose another name");
    }
    let executable = validate_executable(&job.executable, out);
    if executable.is_set() && runs_jobs {
        require_executable(code::DEFINITION, &executable, "this job", &job.key, out);
    }
    let component = job.component.as_ref().and_then(|name| {
        if executable.is_set() {
            let message = "`component` cannot be combined with `binary` or `image`";
            return out.reject(code::DEFINITION, &name.key, message, "no effect", "remove one of them");
        }
        let mut known = components.iter().map(|component| component.name.as_str());
        let name = out.find_name(code::UNKNOWN_VALUE, "component", name, known.clone())?;
        known.position(|known| known == name)
    });
    for pattern in job.outputs.iter().flat_map(|outputs| &outputs.value) {
        check_home_path(pattern, out);
    }
    let timeout = out.duration_in_range(&job.timeout, Ms::secs(1), Ms::secs(3600));
    Job {
        name: job.name.value().unwrap_or_default(),
        per_node: job.per.value() != Some(raw::JobScope::Network),
        role: None,
        run: job.run.value().unwrap_or_default(),
        component: component.unwrap_or(0),
        executable,
        env: Named::to_map(job.env.as_ref()),
        files: file_sources(job.files.as_ref(), out),
        genesis: job.genesis.value().unwrap_or_default(),
        inputs: resolve_inputs(job.inputs.as_ref(), out),
        outputs: raw::values(job.outputs.as_ref()),
        timeout,
    }
}

/// Reports a job that asks for the genesis, unless that is one of the definition's `files`.
pub(super) fn check_job_genesis(job: &raw::Job, keys: &raw::Definition, out: &mut Reporter<'_>) {
    let mut files = keys.files.iter().flat_map(|files| &files.value.0);
    if let Some(genesis) = job.genesis.as_ref().filter(|genesis| genesis.value)
        && !files.any(|(path, _)| Some(&path.value) == keys.genesis.value().as_ref())
    {
        let message = "the definition's `genesis` does not name one of its `files`";
        let help = "get a genesis that an earlier job has created with `inputs`";
        out.report(code::DEFINITION, &genesis.key, message, "no genesis to write", help);
    }
}

/// Returns whether an element of `inputs` is a path on the host rather than the name of a job.
pub(super) fn is_host_path(input: &str) -> bool {
    input.starts_with('/') || crate::paths::is_explicitly_relative(input)
}

/// Returns the templates of `inputs`, with absolute paths.
pub(super) fn resolve_inputs(inputs: Option<&At<Vec<At<String>>>>, out: &Reporter<'_>) -> Vec<String> {
    let mut templates = Vec::new();
    for input in inputs.into_iter().flat_map(|inputs| &inputs.value) {
        if is_host_path(input) {
            templates.push(to_absolute_template(input, out).value);
        } else {
            templates.push(input.value.clone());
        }
    }
    templates
}

/// Checks that each of `inputs` is a path on the host, or names one of the `earlier` jobs that has outputs.
pub(super) fn check_inputs(
    inputs: Option<&At<Vec<At<String>>>>,
    earlier: &[Job],
    variables: &Variables,
    out: &mut Reporter<'_>,
) {
    let known = earlier.iter().filter(|job| !job.outputs.is_empty());
    let known: Vec<&str> = known.map(|job| job.name.as_str()).collect();
    for input in inputs.into_iter().flat_map(|inputs| &inputs.value) {
        if is_host_path(input) {
            check_host_path(&to_absolute_template(input, out), variables, out);
            continue;
        }
        let rendered = check_template(&input.at, variables.render(input), out);
        let name = rendered.as_deref().and_then(|text| text.split('/').next());
        if let Some(name) = name.filter(|name| !known.contains(name)) {
            let message = format!("`{name}` is not an earlier job with `outputs`");
            let help = if known.is_empty() {
                "start a path on the host with `./`, or give a job `outputs`".to_owned()
            } else {
                did_you_mean(name, known.iter().copied())
            };
            out.report(code::DEFINITION, &input.at, message, "unknown job", help);
        }
    }
}
