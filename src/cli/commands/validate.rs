//! `trialnet validate` and `trialnet plan`: everything that can be said without starting anything.

use trialnet_model::Plan;
use trialnet_report::ui::Ui;
use trialnet_report::words::count;
use trialnet_scenario::{Loaded, Look};

use super::{PlanArgs, ValidateArgs, plan, runs};
use crate::{exit, run};

/// Checks scenario files.
#[must_use]
pub fn run(args: &ValidateArgs, ui: &Ui) -> u8 {
    let files = match runs::files(&args.files, ui) {
        Ok(files) => files,
        Err(code) => return code,
    };
    let mut code = exit::PASSED;
    for file in files {
        match run::load_all(&file, args.backend.into(), None) {
            Ok(runs) => ui.out(&format!("{}: {}", file.display(), valid(&runs))),
            Err(diagnostics) => {
                ui.err(&diagnostics.render(LOOK));
                code = exit::SCENARIO_INVALID;
            }
        }
    }
    code
}

/// `valid (4 nodes, 5 steps)`; of a file with a `[matrix]` how many runs it has, and each in a line of its own.
fn valid(runs: &[Loaded]) -> String {
    let size = |plan: &Plan| {
        let (nodes, steps) = (plan.network.nodes.len(), plan.steps.len());
        format!("({}, {})", count(nodes, "node"), count(steps, "step"))
    };
    match runs {
        [Loaded { plan, .. }] if plan.matrix.is_empty() => format!("valid {}", size(plan)),
        runs => {
            let each = runs
                .iter()
                .map(|Loaded { plan, .. }| format!("\n  {} {}", plan.scenario, size(plan)));
            format!("valid ({}){}", count(runs.len(), "run"), each.collect::<String>())
        }
    }
}

/// Shows what the runs of a scenario would make and do.
#[must_use]
pub fn plan(args: &PlanArgs, ui: &Ui) -> u8 {
    let files = std::slice::from_ref(&args.file);
    let runs = match runs::load(files, args.backend.into(), args.seed, &args.only, ui) {
        Ok(runs) => runs,
        Err(code) => return code,
    };
    for (at, (_, Loaded { plan, .. })) in runs.iter().enumerate() {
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

/// How diagnostics are drawn here; the printer takes the colours out where none are wanted.
pub(super) const LOOK: Look = Look {
    color: true,
    ..Look::PLAIN
};
