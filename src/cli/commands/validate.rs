//! `trialnet validate`: checks scenario files without starting anything.

use std::path::PathBuf;

use clap::{Args, ValueHint};
use itertools::Itertools;
use trialnet_model::count;
use trialnet_report::exit;
use trialnet_report::ui::Ui;
use trialnet_scenario::LoadedScenario;

use super::options::{Backend, ClusterFileArg, ParamArgs};
use super::scenarios::{LoadArgs, find_files};
use crate::error::Result;

#[derive(Clone, Debug, Args)]
pub(crate) struct ValidateArgs {
    /// Scenario files, or directories to search recursively for *.toml.
    #[arg(required = true, value_name = "FILES", value_hint = ValueHint::AnyPath)]
    files: Vec<PathBuf>,

    /// The backend to validate against.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    /// Treat warnings as errors.
    #[arg(long)]
    deny_warnings: bool,

    #[command(flatten)]
    cluster_file: ClusterFileArg,

    #[command(flatten)]
    params: ParamArgs,
}

/// Validates every scenario file, continuing after an invalid one, and returns the exit code.
pub(super) fn run(args: &ValidateArgs, ui: &Ui) -> Result {
    let mut exit_code = exit::PASSED;
    let load = LoadArgs::all_runs(args.deny_warnings, &args.cluster_file, &args.params);
    let mut valid = Vec::new();
    for file in find_files(&args.files, ui)? {
        match load.load_file(&file, args.backend.into(), None, ui) {
            Ok(runs) => {
                ui.out(&format!("{}: valid {}", file.display(), format_sizes(&runs)));
                valid.extend(runs);
            }
            Err(error) => exit_code = error.print(ui),
        }
    }
    if exit_code == exit::PASSED {
        load.check_assignments(&valid)?;
    }
    Ok(exit_code)
}

/// Formats the size of a scenario, such as `(4 nodes, 5 steps)`. A `[matrix]` gets one line for each of its runs.
fn format_sizes(runs: &[LoadedScenario]) -> String {
    let size = |run: &LoadedScenario| {
        let plans = run.plan.networks().iter();
        let nodes: usize = plans.clone().map(|plan| plan.network.nodes.len()).sum();
        let steps = plans
            .flat_map(|plan| &plan.steps)
            .filter(|step| step.remote().is_none())
            .count();
        format!("({}, {})", count(nodes, "node"), count(steps, "step"))
    };
    match runs {
        [run] if !run.plan.has_matrix() => size(run),
        runs => {
            let mut lines = runs.iter().map(|run| format!("{} {}", run.plan.name(), size(run)));
            format!("({})\n  {}", count(runs.len(), "run"), lines.join("\n  "))
        }
    }
}
