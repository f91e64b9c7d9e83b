//! `trialnet report`: the HTML report of one run, or a comparison of several, from their run directories.

use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use itertools::Itertools;
use trialnet_report::compare::{Comparison, Side, Threshold};
use trialnet_report::layout::SUITE_INDEX;
use trialnet_report::run_dir::LATEST;
use trialnet_report::ui::Ui;
use trialnet_report::{exit, page};

use super::context::Context;
use super::watch;
use crate::error::{CommandError, Result, UsageContext};

#[derive(Clone, Debug, Args)]
pub(crate) struct ReportArgs {
    /// Run directories. For one directory, write the run's HTML report, even if the run is incomplete. For several,
    /// print a Markdown table that compares each with the first; each may also be the directory of `run --repeat`.
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath, default_value = LATEST)]
    run_dirs: Vec<PathBuf>,

    /// The file to write [default for one run: RUN_DIR/report.html]. A comparison of several runs is written as HTML if
    /// FILE ends in .html.
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    output: Option<PathBuf>,

    /// Exit with 100 if a measurement has changed from the first directory by more than this and than its noise, as in
    /// 'throughput < -10%' or 'latency.p95 > +20%'. The names are those of the table's rows. May be repeated.
    #[arg(long, value_name = "CHANGE", conflicts_with = "serve")]
    fail_if: Vec<Threshold>,

    /// Serve the live report of a run in progress on localhost and print its URL; without PORT, use any free port.
    #[arg(long, value_name = "PORT", num_args = 0..=1, require_equals = true, default_missing_value = "0")]
    #[arg(conflicts_with = "output")]
    pub(super) serve: Option<u16>,
}

/// Serves the live report with `--serve`, and otherwise writes the report.
pub(super) async fn run(args: &ReportArgs, context: Context<'_>) -> Result {
    match (args.serve, args.run_dirs.as_slice()) {
        (None, [run_dir]) => write_page(run_dir, args, context.ui),
        (None, _) => compare(args, context.ui),
        (Some(port), [run_dir]) => Box::pin(watch::serve_until_end(run_dir, port, context)).await,
        (Some(_), _) => Err(CommandError::usage("--serve takes one run directory")),
    }
}

/// Writes the HTML report of one run, and prints its path.
fn write_page(run_dir: &Path, args: &ReportArgs, ui: &Ui) -> Result {
    if !args.fail_if.is_empty() {
        let error = CommandError::usage("--fail-if needs two directories to compare");
        return Err(error.with_help("write `trialnet report BASE CHANGE --fail-if …`"));
    }
    if run_dir.join(SUITE_INDEX).is_file() {
        if args.output.is_some() {
            let error = CommandError::usage(format!(
                "{} is a suite, whose index links to several reports",
                run_dir.display()
            ));
            return Err(error.with_help("name one of the run directories in it, or several to compare them"));
        }
        ui.out(&run_dir.join(SUITE_INDEX).to_string_lossy());
        return Ok(exit::PASSED);
    }
    let file = args.output.clone().unwrap_or_else(|| run_dir.join(page::FILE));
    write_file(&file, &page::page(run_dir)?, ui)?;
    Ok(exit::PASSED)
}

/// Prints a comparison, or writes it to the `--output` file. The exit code is the result of its thresholds.
fn compare(args: &ReportArgs, ui: &Ui) -> Result {
    let comparison = Comparison::new(args.run_dirs.iter().map(|dir| Side::read(dir)).try_collect()?);
    let results = comparison.test(&args.fail_if).map_err(CommandError::usage)?;
    if let Some(file) = &args.output {
        let text = match file.extension() {
            Some(extension) if extension == "html" => comparison.to_html(&results),
            _ => comparison.to_markdown(&results) + "\n",
        };
        write_file(file, &text, ui)?;
        for result in &results {
            ui.err(&format!(
                "{} {}: {}",
                result.headline(),
                result.threshold,
                result.detail
            ));
        }
    } else {
        ui.out(&comparison.to_markdown(&results));
    }
    // A comparison without thresholds has succeeded too.
    let codes = results.iter().map(|result| exit::code(result.verdict));
    Ok(exit::worst(codes.chain([exit::PASSED])))
}

fn write_file(file: &Path, text: &str, ui: &Ui) -> Result<()> {
    fs_err::write(file, text).usage_error("choose another file with --output")?;
    ui.out(&file.to_string_lossy());
    Ok(())
}
