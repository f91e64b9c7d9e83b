//! `trialnet merge`: one report and one exit code for the shards of a suite.

use std::path::PathBuf;

use clap::{Args, ValueHint};
use trialnet_report::suite::{MergeError, Shards, Status};
use trialnet_report::summary::Layout;
use trialnet_report::ui::Ui;
use trialnet_report::{exit, markdown};

use super::context::print_json;
use super::run::{MarkdownArg, create_suite_dir};
use crate::error::{CommandError, Result};

#[derive(Clone, Debug, Args)]
pub(crate) struct MergeArgs {
    /// The directories that `trialnet run --shard` has written, or directories to search for them. The directory of
    /// a whole suite gives that suite, also if it was killed.
    #[arg(required = true, value_name = "DIRS", value_hint = ValueHint::DirPath)]
    shards: Vec<PathBuf>,

    /// The new or empty directory that gets a copy of each run directory, index.html and junit.xml [default: under
    /// .trialnet/runs].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,

    #[command(flatten)]
    markdown: MarkdownArg,

    /// Print the results as JSON to stdout, and everything else to stderr.
    #[arg(long)]
    json: bool,
}

/// Merges the shards, and returns the exit code of the whole suite.
pub(super) fn run(args: &MergeArgs, json_ui: &Ui) -> Result {
    let ui = &if args.json {
        json_ui.without_stdout()
    } else {
        json_ui.clone()
    };
    let shards = Shards::find(&args.shards).map_err(explain)?;
    let dir = create_suite_dir(args.dir.as_deref())?;
    let suite = shards.merge(&dir).map_err(CommandError::during_run)?;
    suite
        .write_reports()
        .map_err(|error| CommandError::during_run(error.into()))?;

    let rows: String = suite.results.iter().map(markdown::row).collect();
    args.markdown
        .append(&[markdown::HEADER, &rows, &markdown::ending(&suite)].concat())?;
    let mut lines = suite.format_skipped(ui.width());
    for (result, number) in suite.results.iter().zip(1..) {
        // The job of its shard has already shown each run.
        if result.status() != Status::Passed || !result.retried.is_empty() {
            let total = suite.results.len().to_string();
            let position = format!("{number:>width$}/{total}", width = total.len());
            lines.push(result.format_line(&position, ui.width()));
        }
    }
    lines.extend(suite.format_not_run(ui.width()));
    let mut sections = vec![lines.join("\n")];
    sections.extend(suite.format_failures(Layout::brief(ui)));
    sections.push(suite.format_totals(ui.width()));
    ui.out(sections.join("\n\n").trim_start_matches('\n'));
    if args.json {
        print_json(json_ui, &suite.to_json(suite.exit_code));
    }
    Ok(suite.exit_code)
}

fn explain(error: MergeError) -> CommandError {
    let help = match error {
        MergeError::Read(error) => return error.into(),
        MergeError::NoShard | MergeError::SingleRun(_) => {
            "pass the `--dir` of each shard, or a directory that contains them"
        }
        MergeError::Duplicate(..) => "give each CI job another number, or remove the directory of the earlier attempt",
        MergeError::DifferentSuites(..) => {
            "give every shard the same files, options and binaries, and remove earlier results"
        }
    };
    CommandError::wrap(exit::USAGE, &error).with_help(help)
}
