//! `trialnet validate` and `trialnet plan`: static checks that start nothing.

use trialnet_model::Plan;
use trialnet_report::describe::count;
use trialnet_report::ui::Ui;
use trialnet_scenario::{LoadedScenario, RenderStyle};

use super::{PlanArgs, ValidateArgs, plan, runs};
use crate::exit;

/// Checks scenario files.
#[must_use]
pub fn run(args: &ValidateArgs, ui: &Ui) -> u8 {
    let files = match runs::files(&args.files, ui) {
        Ok(files) => files,
        Err(code) => return code,
    };
    let mut code = exit::PASSED;
    for file in files {
        match runs::load_file(&file, args.backend.into(), None, args.deny_warnings, ui) {
            Some(runs) => ui.out(&format!("{}: {}", file.display(), format_valid(&runs))),
            None => code = exit::SCENARIO_INVALID,
        }
    }
    code
}

/// Formats `valid (4 nodes, 5 steps)`; for a `[matrix]`, the number of runs and then one line per run.
fn format_valid(runs: &[LoadedScenario]) -> String {
    let size = |plan: &Plan| {
        let (nodes, steps) = (plan.network.nodes.len(), plan.steps.len());
        format!("({}, {})", count(nodes, "node"), count(steps, "step"))
    };
    match runs {
        [LoadedScenario { plan, .. }] if plan.matrix.is_empty() => format!("valid {}", size(plan)),
        runs => {
            let each = runs
                .iter()
                .map(|LoadedScenario { plan, .. }| format!("\n  {} {}", plan.scenario, size(plan)));
            format!("valid ({}){}", count(runs.len(), "run"), each.collect::<String>())
        }
    }
}

/// Prints the plan of each run of a scenario.
#[must_use]
pub fn plan(args: &PlanArgs, ui: &Ui) -> u8 {
    let files = std::slice::from_ref(&args.file);
    let runs = match runs::load(files, args.backend.into(), args.seed, &args.load, ui) {
        Ok(runs) => runs,
        Err(code) => return code,
    };
    for (at, (_, LoadedScenario { plan, .. })) in runs.iter().enumerate() {
        if args.json {
            ui.out(&serde_json::to_string_pretty(plan).expect("a plan has only text keys and finite numbers"));
            continue;
        }
        if at > 0 {
            ui.out("");
        }
        ui.out(&plan::render_plan(plan));
    }
    exit::PASSED
}

/// The style of diagnostics. [`Ui`] strips the colors when they are disabled.
pub(super) const DIAGNOSTIC_STYLE: RenderStyle = RenderStyle {
    color: true,
    ..RenderStyle::PLAIN
};
