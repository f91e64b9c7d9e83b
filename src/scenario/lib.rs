//! The scenario language: compiles a scenario file to a [`ScenarioPlan`] and reports every problem with its location.
//!
//! There are three stages: `raw` parses tables and values with their spans, `validate` checks their semantics, and
//! `quorum_analysis` checks the steps against the quorum. The first two continue after a problem, so that all problems
//! are reported at once; the quorum analysis requires valid timeouts, network and steps.

pub mod document;
pub mod explore;
pub mod fault_catalog;
pub mod fault_text;
pub mod quorum_analysis;
pub mod reference;
pub mod script;

mod chaos;
mod compose;
mod diag;
mod editor_schema;
mod extension;
mod fault_draft;
mod fault_type;
mod faults;
mod options;
mod paths;
mod raw;
mod source;
mod suite;
mod validate;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

pub use compose::default_name;
pub use compose::params::Assignments;
pub use diag::{Diagnostics, Problem, RenderStyle, Severity};
pub use document::standalone::text_of_run;
pub use editor_schema::editor_schema;
pub use options::Options;
pub use source::read_source;
pub use suite::incomplete_bases;
use trialnet_chain::ChainSet;
use trialnet_model::codes::scenario as code;
use trialnet_model::files::text::normalize;
use trialnet_model::{Plan, ScenarioPlan};
use trialnet_template::remember_refusals;

use crate::compose::bases::Paths;
use crate::diag::{label_problems, merge_problems};
use crate::document::standalone::{to_standalone_text, with_name};
use crate::raw::{OptionalKey as _, Table as _};
use crate::source::Source;

/// One validated run of a scenario file.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    /// The validated scenario, with its defaults and node selectors resolved.
    pub plan: ScenarioPlan,
    /// The scenario text that the plan was compiled from, with its name, and with relative paths made absolute.
    pub text: String,
    /// The warnings about the scenario file. Each run of a `[matrix]` carries the warnings of all runs.
    pub warnings: Diagnostics,
    /// The chains that the scenario was validated with.
    pub chains: &'static ChainSet,
}

impl LoadedScenario {
    /// Gives the steps the line numbers that they have in `original`, from whose text this scenario was compiled again.
    pub fn keep_lines_of(&mut self, original: &Self) {
        let steps = self.plan.networks_mut().iter_mut().flat_map(|plan| &mut plan.steps);
        for (step, original) in steps.zip(original.plan.networks().iter().flat_map(|plan| &plan.steps)) {
            step.line = original.line;
        }
    }
}

/// Reads and validates a scenario file that has a single run.
///
/// # Errors
/// All problems in the file. A `[matrix]` with several runs is also an error; use [`load_all`] for such files.
pub fn load(path: &Path, options: &Options) -> Result<LoadedScenario, Diagnostics> {
    let runs = load_all(path, options)?;
    single_run(&path.display().to_string(), runs)
}

/// Reads and validates a scenario file. Returns its single run, or one run per `[matrix]` combination. Relative paths
/// in the file resolve from its directory.
///
/// # Errors
/// All problems in all runs.
pub fn load_all(path: &Path, options: &Options) -> Result<Vec<LoadedScenario>, Diagnostics> {
    load_with_params(path, &Assignments::new(), options)
}

/// Like [`load_all`], with values for the scenario's parameters. Names that it does not declare are ignored.
///
/// # Errors
/// All problems in all runs.
pub fn load_with_params(
    path: &Path,
    assignments: &Assignments,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    let name = path.display().to_string();
    let text = read_source(path).map_err(|reason| {
        let help = match reason.kind() {
            ErrorKind::InvalidData => "convert it in your editor, or with `iconv -f ENCODING -t UTF-8`",
            ErrorKind::FileTooLarge => "move long texts into files of their own, and name those with `from`",
            _ => "check the path, or create a scenario with `trialnet init FILE`",
        };
        let problem = Problem::new(code::UNREADABLE, &(0..0), format!("cannot read the file: {reason}"))
            .label("unreadable")
            .help(help);
        Diagnostics::new(&name, "", vec![problem])
    })?;
    // Diagnostics quote the file as it was written.
    let written = compile(&name, &text, assignments, options)?;
    let Some(standalone) = to_standalone_text(&name, &text, assignments) else {
        return Ok(written);
    };
    let mut runs = load_all_text(&name, &standalone, options)?;
    for (run, written) in runs.iter_mut().zip(written) {
        run.keep_lines_of(&written);
        run.warnings = written.warnings;
    }
    Ok(runs)
}

/// Validates the text of a scenario that has a single run, and returns the plan of its first network. `name` is the
/// file name shown in diagnostics.
///
/// # Errors
/// All problems in the text, as for [`load`]. Warnings also count as errors; [`load_all_text`] tolerates them.
pub fn load_text(name: &str, text: &str, options: &Options) -> Result<Plan, Diagnostics> {
    let runs = load_all_text(name, text, options)?;
    let LoadedScenario { plan, warnings, .. } = single_run(name, runs)?;
    if warnings.is_empty() {
        Ok(plan.into_first())
    } else {
        Err(warnings)
    }
}

/// Validates the text of a scenario. Returns its single run, or one run per `[matrix]` combination. `name` is the file
/// name shown in diagnostics; if it is the path of a file, included files are found from its directory.
///
/// # Errors
/// All problems in all runs.
pub fn load_all_text(name: &str, text: &str, options: &Options) -> Result<Vec<LoadedScenario>, Diagnostics> {
    compile(name, &normalize(text), &Assignments::new(), options)
}

fn compile(
    name: &str,
    text: &str,
    assignments: &Assignments,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    remember_refusals(|| compile_runs(name, text, assignments, options))
}

fn compile_runs(
    name: &str,
    text: &str,
    assignments: &Assignments,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    if text.trim().is_empty() {
        let empty = Problem::new(code::MISSING_KEY, &(0..0), "the file is empty")
            .label("empty file")
            .help("create a scenario with `trialnet init FILE`");
        return Err(Diagnostics::new(name, text, vec![empty]));
    }
    if is_definition(Path::new(name), text) {
        let problem = Problem::new(
            code::DEFINITION,
            &(0..0),
            "this file is a chain definition, not a scenario",
        )
        .label("chain definition")
        .help(format!(
            "test it with `trialnet chain check {name}`, or name it in a scenario's `network.chain`"
        ));
        return Err(Diagnostics::new(name, text, vec![problem]));
    }
    let mut problems = Vec::new();
    let source = Source::new(name, text);
    let Some(root) = compose::read_document(name, &source, assignments, Paths::AsWritten, &mut problems) else {
        return Err(Diagnostics::new(name, text, source.locate(problems)));
    };
    let cases = raw::cases(root, options.seed, &mut problems);
    let run_count = cases.len();
    // 32 bits distinguish runs and are short enough to retype. All runs of a matrix share the seed, so they differ only
    // in the matrix values.
    let random_seed = u64::from(rand::random::<u32>());
    let mut plans = Vec::new();
    let mut merged = Vec::new();
    for case in cases {
        let run = case.suffix.clone();
        let found = match build_plan(case, &source, random_seed, options) {
            Ok((plan, warnings)) => {
                plans.push(plan);
                warnings
            }
            Err(problems) => problems,
        };
        merge_problems(&mut merged, &run, found);
    }
    problems.extend(label_problems(merged, run_count));
    problems.extend(find_shared_archive(&plans, text));
    let has_errors = problems.iter().any(|problem| problem.severity == Severity::Error);
    let diagnostics = Diagnostics::new(name, text, source.locate(problems));
    if has_errors {
        return Err(diagnostics);
    }
    let run = |plan| LoadedScenario {
        plan,
        text: with_name(name, text),
        warnings: diagnostics.clone(),
        chains: options.chains,
    };
    Ok(plans.into_iter().map(run).collect())
}

/// Reports a `data.save` that several runs or networks would write. Only the last one's state would remain.
fn find_shared_archive(plans: &[ScenarioPlan], text: &str) -> Option<Problem> {
    let networks = plans.iter().flat_map(ScenarioPlan::networks);
    let mut seen = BTreeSet::new();
    let path = networks
        .filter_map(|plan| plan.network.data.save.as_ref())
        .find(|path| !seen.insert(*path))?;
    let name = path.file_name()?.to_string_lossy();
    let at = text.find(&*name).map_or(0..0, |start| start..start + name.len());
    let problem = Problem::new(
        code::DATA,
        &at,
        format!("several runs or networks save their state to {name}"),
    );
    Some(
        problem
            .label("would be overwritten")
            .help("give each its own path; in a matrix, put a parameter into the path"),
    )
}

/// Validates the `runs` of the scenario `name` again, with the Kubernetes settings in `file`. The path becomes part of
/// the scenario's text, so sessions, repetitions and shrunk scenarios use the same settings.
///
/// # Errors
/// All problems in the file, or in the scenario with these settings.
pub fn with_cluster_file(
    name: &str,
    runs: &[LoadedScenario],
    file: &Path,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    let text = runs.first().map_or("", |run| &run.text);
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    load_all_text(
        name,
        &validate::network::cluster::set_cluster_file(text, &file),
        options,
    )
}

/// Returns whether `text` is a cluster file rather than a scenario: it has only keys of `[backend.kubernetes]`.
#[must_use]
pub fn is_cluster_file(text: &str) -> bool {
    let known = raw::keys_of::<raw::Kubernetes>();
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    !root.is_empty() && root.keys().all(|key| known.contains(&key.get_ref().as_ref()))
}

/// Returns whether `text`, the content of `file`, is a chain definition rather than a scenario.
#[must_use]
pub fn is_definition(file: &Path, text: &str) -> bool {
    let shared = raw::keys_of::<raw::Definition>();
    let is_scenario = |text: &str| {
        let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
        raw::keys_of::<raw::Scenario>()
            .iter()
            .any(|key| root.contains_key(*key) && !shared.contains(key))
    };
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    let name = file.display().to_string();
    let bases = compose::bases::read_lineage(&name, &Source::new(&name, text), &mut Vec::new()).unwrap_or_default();
    // A definition has its own `format`, whereas a scenario can inherit it.
    (root.contains_key("components") || root.contains_key("extends") && root.contains_key("format"))
        && !is_scenario(text)
        && !bases.iter().any(|(_, text)| is_scenario(text))
}

/// Returns the names of the runs of `file`, whose content is `text`, if it has a readable `[matrix]`. Does no other
/// validation.
#[must_use]
pub fn run_names(file: &Path, text: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let file = file.display().to_string();
    let source = Source::new(&file, text);
    let Some(root) = compose::read_document(&file, &source, &Assignments::new(), Paths::AsWritten, &mut problems)
    else {
        return Vec::new();
    };
    let name = root.get("name").and_then(|name| name.get_ref().as_str());
    let name = name.unwrap_or_default().to_owned();
    let cases = raw::cases(root, None, &mut problems);
    let named = cases.iter().filter(|case| !case.suffix.is_empty());
    named.map(|case| format!("{name}-{}", case.suffix)).collect()
}

/// Parses and validates one run of a file. Returns its plan and warnings. `random_seed` is used if neither the file nor
/// the options set a seed.
fn build_plan<'a>(
    mut case: raw::Case<'a>,
    source: &'a Source,
    random_seed: u64,
    options: &Options,
) -> Result<(ScenarioPlan, Vec<Problem>), Vec<Problem>> {
    compose::bases::extend_services(&mut case.root, source)?;
    compose::complete_case(&mut case, options.chains)?;
    let raw::Case {
        suffix,
        values,
        mut root,
        ..
    } = case;
    validate::network::cluster::merge_cluster_file(&mut root, source, options)?;
    let settings = validate::network::cluster::read_settings(&root);
    let group_context = validate::network::cluster::find_group_context(&root);
    let (mut plan, mut warnings) = if root.contains_key("networks") {
        validate::networks::validate_networks(root, source, options, random_seed)?
    } else {
        let mut problems = Vec::new();
        let Some(raw) = raw::read::<raw::Scenario>(root, &mut problems) else {
            return Err(problems);
        };
        let seed = options.seed.or(raw.seed.value()).unwrap_or(random_seed);
        let (network, warnings) = validate::validate(&raw, source, problems, options, seed)?;
        (ScenarioPlan::from(network), warnings)
    };
    warnings.extend(validate::network::cluster::apply_settings(
        &settings,
        group_context.as_ref(),
        &mut plan,
        source,
        options,
    )?);
    if !suffix.is_empty() {
        plan.rename(&format!("{}-{suffix}", plan.name()));
    }
    for network in plan.networks_mut() {
        network.matrix.clone_from(&values);
    }
    Ok((plan, warnings))
}

/// Returns the file's single run, or an error if it has several.
fn single_run(name: &str, mut runs: Vec<LoadedScenario>) -> Result<LoadedScenario, Diagnostics> {
    if runs.len() == 1 {
        return Ok(runs.remove(0));
    }
    let message = format!(
        "`[matrix]` expands to {} runs, but this command requires exactly one",
        runs.len()
    );
    let problem = Problem::new(code::MATRIX, &(0..0), message).label("several runs");
    let text = runs.last().map_or("", |run| run.text.as_str());
    Err(Diagnostics::new(name, text, vec![problem.help("remove `[matrix]`")]))
}

/// Returns the JSON Schema of a scenario after its base files and its parameters have been applied.
#[must_use]
pub fn schema(chains: &ChainSet) -> serde_json::Value {
    let mut schema = schema_without_chains();
    let mut names = Vec::new();
    for (name, description) in raw::Chain::list_names(chains) {
        names.push(serde_json::json!({ "const": name, "description": description }));
    }
    for table in [raw::Network::NAME, raw::NamedNetwork::NAME] {
        if let Some(choices) = schema["$defs"][table]["properties"]["chain"]["anyOf"].as_array_mut() {
            choices.splice(..0, names.iter().cloned());
        }
    }
    schema
}

fn schema_without_chains() -> serde_json::Value {
    let mut schema = schema_of::<raw::Scenario>("Trialnet scenario");
    if let Some(required) = schema["required"].as_array_mut() {
        required.retain(|key| key != "network");
    }
    schema["oneOf"] = serde_json::json!([{ "required": ["network"] }, { "required": ["networks"] }]);
    schema
}

/// Returns the JSON Schema that editors use to validate chain definitions.
#[must_use]
pub fn definition_schema() -> serde_json::Value {
    schema_of::<raw::Definition>("Trialnet chain definition")
}

fn schema_of<T: raw::Read + raw::Table>(title: &str) -> serde_json::Value {
    let mut definitions = raw::Definitions::new();
    T::schema(&mut definitions);
    let mut schema = definitions.remove(T::NAME).unwrap_or_default();
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = title.into();
    schema["$defs"] = definitions.into();
    schema
}
