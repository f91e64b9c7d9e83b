//! `trialnet report`: the HTML report of one run, or a comparison of several, from their run directories.

use std::path::PathBuf;

use clap::{Args, ValueHint};
use itertools::Itertools;
use trialnet_report::compare::{self, RunMetrics};
use trialnet_report::run_dir::LATEST;
use trialnet_report::ui::Ui;
use trialnet_report::{page, suite};

use super::context::Context;
use super::watch;
use crate::error::{CommandError, Result, UsageContext};
use crate::exit;

#[derive(Clone, Debug, Args)]
pub(crate) struct ReportArgs {
    /// Run directories. For one directory, write the run's HTML report, even if the run is incomplete. For several,
    /// print a Markdown table that compares each run with the first.
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath, default_value = LATEST)]
    run_dirs: Vec<PathBuf>,

    /// The file to write [default for one run: RUN_DIR/report.html]. A comparison of several runs is written as HTML if
    /// FILE ends in .html.
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    output: Option<PathBuf>,

    /// Serve the live report of a run in progress on localhost and print its URL; without PORT, use any free port.
    #[arg(long, value_name = "PORT", num_args = 0..=1, require_equals = true, default_missing_value = "0")]
    #[arg(conflicts_with = "output")]
    pub(super) serve: Option<u16>,
}

/// Serves the live report with `--serve`, and otherwise writes the report.
pub(super) async fn run(args: &ReportArgs, context: Context<'_>) -> Result {
    match (args.serve, args.run_dirs.as_slice()) {
        (None, _) => write(args, context.ui),
        (Some(port), [run_dir]) => Box::pin(watch::serve_until_end(run_dir, port, context)).await,
        (Some(_), _) => Err(CommandError::usage("--serve takes one run directory")),
    }
}

/// Writes the report or comparison to a file and prints the path. Without `--output`, a comparison goes to stdout.
fn write(
    ReportArgs {
        run_dirs, output: out, ..
    }: &ReportArgs,
    ui: &Ui,
) -> Result {
    if let [dir] = run_dirs.as_slice()
        && dir.join(suite::INDEX).is_file()
    {
        if out.is_some() {
            let error = CommandError::usage(format!(
                "{} is a suite, whose index links to several reports",
                dir.display()
            ));
            return Err(error.with_help("name one of the run directories in it, or several to compare them"));
        }
        ui.out(&dir.join(suite::INDEX).to_string_lossy());
        return Ok(exit::PASSED);
    }
    let (text, file) = if let [run_dir] = run_dirs.as_slice() {
        let file = out.clone().unwrap_or_else(|| run_dir.join(page::FILE));
        (page::page(run_dir)?, Some(file))
    } else {
        let runs: Vec<_> = run_dirs
            .iter()
            .map(|run_dir| RunMetrics::read(run_dir))
            .flatten_ok()
            .try_collect()?;
        match out.as_ref().and_then(|file| file.extension()) {
            Some(extension) if extension == "html" => (compare::html(&runs), out.clone()),
            _ => (compare::markdown(&runs), out.clone()),
        }
    };
    match file {
        Some(file) => {
            fs_err::write(&file, text).usage_error("choose another file with --output")?;
            ui.out(&file.to_string_lossy());
        }
        None => ui.out(&text),
    }
    Ok(exit::PASSED)
}
