//! The scenario language: compiles a scenario file to a [`ScenarioPlan`] and reports every problem with its location.
//!
//! There are three stages: `raw` parses tables and values with their spans, `validate` checks their semantics, and
//! `quorum_analysis` checks the steps against the quorum. The first two continue after a problem, so that all problems
//! are reported at once; the quorum analysis requires valid timeouts, network and steps.

pub mod fault_text;
pub mod quorum_analysis;
pub mod script;

mod chaos;
mod diag;
mod extension;
mod fault_type;
mod faults;
mod options;
mod paths;
mod random;
mod raw;
mod source;
mod validate;

use std::path::Path;

pub use diag::{Diagnostics, Problem, RenderStyle, Severity};

pub use options::Options;
use toml::de::{DeTable, DeValue};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table};
use trialnet_model::codes::scenario as code;
use trialnet_model::{Plan, ScenarioPlan};

use crate::diag::{label_problems, merge_problems};
use crate::raw::OptionalKey as _;
use crate::source::{Source, read_source};

/// One validated run of a scenario file.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    /// The validated scenario, with its defaults and node selectors resolved.
    pub plan: ScenarioPlan,
    /// The scenario text that the plan was compiled from, with relative paths made absolute.
    pub text: String,
    /// The warnings about the scenario file. Each run of a `[matrix]` carries the warnings of all runs.
    pub warnings: Diagnostics,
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
    let name = path.display().to_string();
    let text = read_source(path).map_err(|reason| {
        let problem = Problem::new(code::UNREADABLE, &(0..0), format!("cannot read the file: {reason}"))
            .label("unreadable")
            .help("check the path, or create a scenario with `trialnet init FILE`");
        Diagnostics::new(&name, "", vec![problem])
    })?;
    // Diagnostics quote the file as it was written.
    let runs = load_all_text(&name, &text, options)?;
    // A pipe has no directory of its own.
    let directory = path.parent().filter(|_| path.is_file()).unwrap_or(Path::new("."));
    let Some(resolved) = paths::resolve(&text, directory) else {
        return Ok(runs);
    };
    let keep_warnings = |(run, LoadedScenario { warnings, .. })| LoadedScenario { warnings, ..run };
    let resolved = load_all_text(&name, &resolved, options)?;
    Ok(resolved.into_iter().zip(runs).map(keep_warnings).collect())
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
    let mut problems = Vec::new();
    let Some(root) = raw::parse_document(text, &mut problems) else {
        return Err(Diagnostics::new(name, text, problems));
    };
    if text.trim().is_empty() {
        let empty = Problem::new(code::MISSING_KEY, &(0..0), "the file is empty")
            .label("empty file")
            .help("create a scenario with `trialnet init FILE`");
        return Err(Diagnostics::new(name, text, vec![empty]));
    }
    if is_definition(text) {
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
    let cases = raw::cases(root, text, options.seed, &mut problems);
    let run_count = cases.len();
    // 32 bits distinguish runs and are short enough to retype. All runs of a matrix share the seed, so they differ only
    // in the matrix values.
    let random_seed = u64::from(rand::random::<u32>());
    let mut plans = Vec::new();
    let mut merged = Vec::new();
    let source = Source::new(name, text);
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
    let has_errors = problems.iter().any(|problem| problem.severity == Severity::Error);
    let diagnostics = Diagnostics::new(name, text, source.locate(problems));
    if has_errors {
        return Err(diagnostics);
    }
    let run = |plan| LoadedScenario {
        plan,
        text: text.to_owned(),
        warnings: diagnostics.clone(),
    };
    Ok(plans.into_iter().map(run).collect())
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
    load_all_text(name, &validate::cluster::set_cluster_file(text, &file), options)
}

/// Returns whether `text` is a cluster file rather than a scenario: it has only keys of `[backend.kubernetes]`.
#[must_use]
pub fn is_cluster_file(text: &str) -> bool {
    let known = raw::keys_of::<raw::Kubernetes>();
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    !root.is_empty() && root.keys().all(|key| known.contains(&key.get_ref().as_ref()))
}

/// Returns whether `text` is a chain definition rather than a scenario.
#[must_use]
pub fn is_definition(text: &str) -> bool {
    let root = raw::parse_document(text, &mut Vec::new());
    root.is_some_and(|root| {
        (root.contains_key("components") || root.contains_key("extends")) && !root.contains_key("steps")
    })
}

/// Returns the names of a file's runs if it has a readable `[matrix]`. Does no other validation.
#[must_use]
pub fn run_names(text: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let Some(root) = raw::parse_document(text, &mut problems).filter(|root| root.contains_key("matrix")) else {
        return Vec::new();
    };
    let name = root.get("name").and_then(|name| name.get_ref().as_str());
    let name = name.unwrap_or_default().to_owned();
    let cases = raw::cases(root, text, None, &mut problems);
    let named = cases.iter().filter(|case| !case.suffix.is_empty());
    named.map(|case| format!("{name}-{}", case.suffix)).collect()
}

/// Returns the text of a standalone scenario file, without comments, for the `[matrix]` combination that `run` was
/// built from. Returns `None` if `text` has no matrix or no such combination.
#[must_use]
pub fn text_of_run(text: &str, run: &Plan) -> Option<String> {
    let mut problems = Vec::new();
    let root = raw::parse_document(text, &mut problems).filter(|root| root.contains_key("matrix"))?;
    let seed = (!run.matrix.contains_key("seed")).then_some(run.seed);
    let cases = raw::cases(root, text, seed, &mut problems);
    let case = cases.into_iter().find(|case| case.values == run.matrix)?;
    Some(DocumentMut::from(to_ordered_table(&case.root)?).to_string())
}

/// Converts a parsed table for writing. The keys stay in file order, which matters for networks and groups.
fn to_ordered_table(parsed: &DeTable<'_>) -> Option<Table> {
    let mut entries: Vec<_> = parsed.iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut table = Table::new();
    table.set_implicit(!entries.is_empty());
    for (key, value) in entries {
        let name: &str = key.get_ref();
        let item = match value.get_ref() {
            DeValue::Table(inner) => Item::Table(to_ordered_table(inner)?),
            DeValue::Array(list) if !list.is_empty() && list.iter().all(|one| one.get_ref().is_table()) => {
                let mut tables = ArrayOfTables::new();
                for element in list.iter() {
                    tables.push(to_ordered_table(element.get_ref().as_table()?)?);
                }
                Item::ArrayOfTables(tables)
            }
            other => {
                let text = toml::Value::try_from(raw::to_json(other)).ok()?.to_string();
                text.parse::<Item>().ok()?
            }
        };
        table.insert(name, item);
    }
    Some(table)
}

/// Parses and validates one run of a file. Returns its plan and warnings. `random_seed` is used if neither the file nor
/// the options set a seed.
fn build_plan<'a>(
    case: raw::Case<'a>,
    source: &'a Source,
    random_seed: u64,
    options: &Options,
) -> Result<(ScenarioPlan, Vec<Problem>), Vec<Problem>> {
    let raw::Case {
        suffix,
        values,
        mut root,
    } = case;
    validate::cluster::merge_cluster_file(&mut root, source, options)?;
    let settings = validate::cluster::read_settings(&root);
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
    warnings.extend(validate::cluster::apply_settings(
        &settings, &mut plan, source, options,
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

/// Returns the JSON Schema that editors use to validate scenario files.
#[must_use]
pub fn schema() -> serde_json::Value {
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
