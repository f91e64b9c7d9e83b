//! Compiles a parsed scenario: expands its `[matrix]`, and validates each run.

use std::collections::BTreeSet;
use std::path::PathBuf;

use toml::de::DeTable;
use trialnet_chain::ChainSet;
use trialnet_model::ScenarioPlan;
use trialnet_model::codes::scenario as code;
use trialnet_template::remember_refusals;

use crate::diag::{Diagnostics, Problem, Severity, label_problems, merge_problems};
use crate::options::Options;
use crate::raw::{self, OptionalKey as _};
use crate::source::Source;
use crate::validate::network::cluster;
use crate::{compose, validate};

/// One validated run of a scenario file.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    /// The validated scenario, with its defaults and node selectors resolved.
    pub plan: ScenarioPlan,
    /// A scenario text that compiles to this plan in any directory: it has its name, and only absolute paths.
    pub text: String,
    /// The warnings about the scenario file. Each run of a `[matrix]` carries the warnings of all runs.
    pub warnings: Diagnostics,
    /// The chains that the scenario was validated with.
    pub chains: &'static ChainSet,
    /// The files that validation has read, such as a chain definition, without the scenario and its base files.
    pub included_files: Vec<PathBuf>,
}

impl LoadedScenario {
    /// Gives the steps the line numbers that they have in `original`, whose text was compiled for this repetition.
    pub fn keep_lines_of(&mut self, original: &Self) {
        let steps = self.plan.networks_mut().iter_mut().flat_map(|plan| &mut plan.steps);
        for (step, original) in steps.zip(original.plan.networks().iter().flat_map(|plan| &plan.steps)) {
            step.line = original.line;
        }
    }
}

/// A valid scenario.
pub(crate) struct Compiled {
    /// The plan of each run. There is at least one.
    pub(crate) plans: Vec<ScenarioPlan>,
    pub(crate) warnings: Diagnostics,
    chains: &'static ChainSet,
    included_files: Vec<PathBuf>,
}

impl Compiled {
    /// Returns the runs, each with the `text` for its stored copy.
    pub(crate) fn into_runs(self, text: &str) -> Vec<LoadedScenario> {
        let mut runs = Vec::new();
        for plan in self.plans {
            runs.push(LoadedScenario {
                plan,
                text: text.to_owned(),
                warnings: self.warnings.clone(),
                chains: self.chains,
                included_files: self.included_files.clone(),
            });
        }
        runs
    }
}

/// Validates all runs of the scenario `root`, whose spans point into `source`.
///
/// # Errors
/// All problems in all runs.
pub(crate) fn compile<'a>(root: DeTable<'a>, source: &'a Source, options: &Options) -> Result<Compiled, Diagnostics> {
    let mut problems = Vec::new();
    let cases = raw::cases(root, options.seed, &mut problems);
    let run_count = cases.len();
    // 32 bits distinguish runs and are short enough to retype. All runs of a matrix share the seed, so they differ only
    // in the matrix values.
    let random_seed = u64::from(rand::random::<u32>());
    let mut plans = Vec::new();
    let mut merged = Vec::new();
    remember_refusals(|| {
        for case in cases {
            let run = case.suffix.clone();
            let found = match build_plan(case, source, random_seed, options) {
                Ok((plan, warnings)) => {
                    plans.push(plan);
                    warnings
                }
                Err(problems) => problems,
            };
            merge_problems(&mut merged, &run, found);
        }
    });
    problems.extend(label_problems(merged, run_count));
    problems.extend(find_shared_archive(&plans, source.text()));
    let has_errors = problems.iter().any(|problem| problem.severity == Severity::Error);
    let diagnostics = source.diagnose(problems);
    if has_errors {
        return Err(diagnostics);
    }
    Ok(Compiled {
        plans,
        warnings: diagnostics,
        chains: options.chains,
        included_files: source.named_paths(),
    })
}

/// Parses and validates one run of a file. Returns its plan and warnings. `random_seed` is used if neither the file nor
/// the options set a seed.
pub(crate) fn build_plan<'a>(
    mut case: raw::Case<'a>,
    source: &'a Source,
    random_seed: u64,
    options: &Options,
) -> Result<(ScenarioPlan, Vec<Problem>), Vec<Problem>> {
    compose::bases::extend_services(&mut case.root, source, options.chains)?;
    compose::complete_case(&mut case, options.chains)?;
    let raw::Case {
        suffix,
        values,
        mut root,
        ..
    } = case;
    cluster::merge_cluster_file(&mut root, source, options)?;
    let settings = cluster::read_settings(&root);
    let group_context = cluster::find_group_context(&root);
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
    warnings.extend(cluster::apply_settings(
        &settings,
        group_context.as_ref(),
        &mut plan,
        source,
        options,
    )?);
    plan.rename(&raw::run_name(plan.name(), &suffix));
    for network in plan.networks_mut() {
        network.matrix.clone_from(&values);
    }
    Ok((plan, warnings))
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
