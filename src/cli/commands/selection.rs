//! The options by which `run` and `list` select runs. A run must satisfy each option that is given.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueHint};
use itertools::Itertools as _;
use trialnet_model::list;
use trialnet_report::exit;
use trialnet_report::run_dir::LATEST;
use trialnet_report::suite::{Shard, read_failed_runs};
use trialnet_report::ui::Ui;

use super::catalog::{Candidate, Catalog};
use super::name_filter::{MAX_NAMES, NameFilter};
use crate::error::{CommandError, Result};

#[derive(Clone, Debug, Default, Args)]
pub(super) struct SelectArgs {
    /// Leave out the run with this name, or else the runs whose names contain it. Can be repeated.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    skip: Vec<String>,

    /// Select the scenarios that have this tag. Can be repeated, to select those that have any of the tags.
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,

    /// Leave out the scenarios that have this tag. Can be repeated.
    #[arg(long, value_name = "TAG")]
    skip_tag: Vec<String>,

    /// Select the runs that failed or got no result in DIR, the directory of a run or a suite, and give them the same
    /// seeds [default DIR: .trialnet/latest].
    #[arg(long, value_name = "DIR", num_args = 0..=1, require_equals = true, default_missing_value = LATEST)]
    #[arg(value_hint = ValueHint::DirPath, conflicts_with = "shard")]
    pub(super) failed: Option<PathBuf>,

    /// Also run the selected scenarios that have a `skip` key.
    #[arg(long)]
    run_skipped: bool,

    /// Split the selected runs into N parts, and select part I. Give every part the same files and options; `trialnet
    /// merge` combines their results.
    #[arg(long, value_name = "I/N")]
    pub(super) shard: Option<Shard>,
}

/// A selected run, and the number of the shard that has it.
pub(super) type ShardedRun<'a> = (Candidate<'a>, usize);

impl SelectArgs {
    /// Returns the selected runs of all shards. Fails if there are none.
    pub(super) fn select<'a>(&self, catalog: &'a Catalog<'_>, ui: &Ui) -> Result<Vec<ShardedRun<'a>>> {
        let all = catalog.all_runs();
        self.check_tags(&all)?;
        let failed = self.failed.as_deref().map(|dir| find_failed(catalog, dir, ui));
        let failed = failed.transpose()?;
        // Adding `--failed` to a command line must not make one of its patterns an error.
        let known = all.iter().chain(failed.iter().flatten());
        let names = known
            .map(|candidate| candidate.run.name.as_str())
            .unique()
            .collect_vec();
        let only = catalog.args.only.to_filter(&names)?;
        let excluded = NameFilter::new(&self.skip, &names);

        let mut runs = failed.unwrap_or(all);
        runs.retain(|Candidate { run, .. }| {
            only.matches(&run.name) && !excluded.matches(&run.name) && self.accepts_tags(&run.tags)
        });
        if runs.is_empty() {
            let error = CommandError::new(
                exit::NOTHING_SELECTED,
                "no run satisfies all of the options that select runs",
            );
            return Err(error.with_help("`trialnet list` shows the names and the tags"));
        }
        if self.run_skipped {
            for candidate in &mut runs {
                candidate.run.skip = None;
            }
        }
        Ok(self.assign_shards(runs))
    }

    /// Returns whether this command has the runs of the shard with this number.
    pub(super) fn is_own_shard(&self, number: usize) -> bool {
        self.shard.is_none_or(|shard| shard.number == number)
    }

    /// Rejects a `--tag` that no scenario has.
    fn check_tags(&self, all: &[Candidate<'_>]) -> Result<()> {
        let known: BTreeSet<&String> = all.iter().flat_map(|candidate| &candidate.run.tags).collect();
        let Some(tag) = self.tag.iter().find(|tag| !known.contains(tag)) else {
            return Ok(());
        };
        let help = if known.is_empty() {
            format!("add `tags = [\"{tag}\"]` at the top of a scenario")
        } else {
            format!("known tags: {}", list(&Vec::from_iter(known), MAX_NAMES))
        };
        Err(CommandError::new(exit::NOTHING_SELECTED, format!("no scenario has the tag `{tag}`")).with_help(help))
    }

    fn accepts_tags(&self, tags: &[String]) -> bool {
        let is_included = self.tag.is_empty() || self.tag.iter().any(|tag| tags.contains(tag));
        is_included && !self.skip_tag.iter().any(|tag| tags.contains(tag))
    }

    fn assign_shards<'a>(&self, runs: Vec<Candidate<'a>>) -> Vec<ShardedRun<'a>> {
        let shard = self.shard.unwrap_or(Shard::WHOLE);
        // A skipped run takes no time, so it must not take the turn of another run.
        let mut started = 0;
        let mut skipped = 0;
        let mut sharded = Vec::new();
        for candidate in runs {
            let position = match candidate.run.skip {
                Some(_) => &mut skipped,
                None => &mut started,
            };
            sharded.push((candidate, shard.number_for(*position)));
            *position += 1;
        }
        sharded
    }
}

/// Returns the runs that repeat those which have not succeeded in `dir`. Fails if there are none.
fn find_failed<'a>(catalog: &'a Catalog<'_>, dir: &Path, ui: &Ui) -> Result<Vec<Candidate<'a>>> {
    if !dir.exists() {
        let error = CommandError::usage(format!("no earlier run at {}", dir.display()));
        return Err(error.with_help("write `--failed=DIR`, with the directory that `--dir` gave the earlier run"));
    }
    let mut runs = Vec::new();
    for failed in read_failed_runs(dir)? {
        let found = catalog.find(&failed);
        if found.is_empty() {
            ui.err(&format!("{} did not pass, but is in none of these files", failed.name));
        }
        runs.extend(found);
    }
    if runs.is_empty() {
        let message = format!("none of these scenarios failed in {}", dir.display());
        return Err(CommandError::new(exit::NOTHING_SELECTED, message));
    }
    // Several repetitions may have failed with one seed.
    let distinct = runs
        .into_iter()
        .unique_by(|Candidate { file, run, seed }| (file.path.clone(), run.name.clone(), *seed));
    Ok(distinct.collect())
}
