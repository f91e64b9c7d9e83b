//! `trialnet shrink`: finds the smallest chaos schedule that still fails.

use std::path::{Path, PathBuf};

use trialnet_engine::Cancel;
use trialnet_model::ScheduledFault;
use trialnet_report::describe;
use trialnet_report::describe::{count, table};
use trialnet_report::run_dir::HOME;
use trialnet_report::ui::{Ui, paint};

use super::ShrinkArgs;
use crate::exit;
use crate::shrink::{self, Failure, ShrinkError, ShrinkOptions, ShrinkResult};

/// Shrinks a failed run. Exit code 0 means that the written scenario reproduced the failure.
pub async fn run(args: &ShrinkArgs, ui: &Ui, exe: &Path, cancel: &Cancel) -> u8 {
    let failure = match shrink::read_failure(&args.run_dir, args.code.as_deref()) {
        Ok(failure) => failure,
        Err(error) => return report_error(ui, &error),
    };
    let output = args
        .output
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("{}-smallest.toml", failure.plan.scenario)));
    if output.exists() {
        ui.err(&format!(
            "{} {} already exists\n help: choose another file with -o",
            paint::bad("error:"),
            output.display()
        ));
        return exit::USAGE;
    }
    let options = ShrinkOptions {
        tries: args.tries.get(),
        repeat: args.repeat.get(),
        // Concurrent runs would inject faults into the same attached pods.
        jobs: if failure.plan.network.attach.is_some() {
            1
        } else {
            args.jobs.get()
        },
        exe: exe.to_owned(),
        cluster: args.cluster.flags(),
        dir: Path::new(HOME).join(format!("shrink-{}", crate::run::run_id())),
        cancel: cancel.clone(),
    };
    ui.err(&format!(
        "shrinking {} of {}, which failed with {}",
        count(failure.schedule.len(), "fault"),
        failure.plan.scenario,
        failure.code
    ));
    let done = Box::pin(shrink::shrink(&failure, &options, &mut |line| ui.err(&line))).await;
    if options.dir.exists()
        && let Err(error) = fs_err::remove_dir_all(&options.dir)
    {
        ui.err(&format!("{} {error}", paint::warn("left behind:")));
    }
    match done {
        Ok(smallest) => write_result(ui, &failure, &smallest, &output),
        Err(error) => report_error(ui, &error),
    }
}

fn write_result(ui: &Ui, failure: &Failure, smallest: &ShrinkResult, output: &Path) -> u8 {
    if let Err(error) = fs_err::write(output, &smallest.text) {
        ui.error(&error, Some("choose another file with -o"));
        return exit::USAGE;
    }
    let runs = count(smallest.runs, "run");
    let left = count(smallest.schedule.len(), "fault");
    ui.out(&format!("kept {left} of {}, after {runs}:", failure.schedule.len()));
    let row = |timed: &ScheduledFault| {
        [
            timed.at.to_string(),
            timed.fault.id.clone(),
            describe::describe_fault(&timed.fault),
        ]
    };
    ui.out(&table("  ", &smallest.schedule.iter().map(row).collect::<Vec<_>>()));
    let how = if smallest.steps_only {
        "as ordinary steps"
    } else {
        "as a chaos schedule, because ordinary steps did not reproduce the failure"
    };
    ui.out(&format!("written to {} {how}", output.display()));
    if smallest.confirmed {
        ui.out(&format!("confirmed: the new scenario fails with {}", failure.code));
        return exit::PASSED;
    }
    ui.err(&format!(
        "{} the written scenario did not reproduce {}: the failure is flaky, or --tries was too low",
        paint::warn("note:"),
        failure.code
    ));
    exit::INCONCLUSIVE
}

fn report_error(ui: &Ui, error: &ShrinkError) -> u8 {
    ui.error(error, Some(error.help()));
    match error {
        ShrinkError::RunDir(_) | ShrinkError::NoChaos | ShrinkError::NotFailed(_) | ShrinkError::NoFaults => {
            exit::USAGE
        }
        ShrinkError::NotReproduced { .. } | ShrinkError::Unwritable(_) => exit::INCONCLUSIVE,
        ShrinkError::Interrupted => exit::INTERRUPTED,
    }
}
