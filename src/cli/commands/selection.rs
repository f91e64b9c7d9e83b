//! The options by which `run` and `list` select runs. A run must satisfy each option that is given.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueHint};
use itertools::Itertools as _;
use trialnet_model::{count, list};
use trialnet_report::exit;
use trialnet_report::suite::{Failure, RunIdentity, Shard};

use super::catalog::{Candidate, Catalog};
use super::failed::{self, Failed};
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

    /// Select the runs that have failed or got no result, and have not passed since, with their seeds, parameters and
    /// backends. DIR is the directory of a run or a suite [default: all in .trialnet/runs].
    #[arg(long, value_name = "DIR", require_equals = true)]
    #[arg(value_hint = ValueHint::DirPath, conflicts_with = "shard")]
    pub(super) failed: Option<Option<PathBuf>>,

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

/// What a command line selects.
pub(super) struct Selection<'a> {
    /// The runs of all shards.
    pub(super) runs: Vec<ShardedRun<'a>>,
    /// With `--failed`: all earlier failures.
    pub(super) failures: Vec<Failure>,
    /// The name of each selected failure that cannot be repeated, with the reason.
    pub(super) missing: Vec<(String, String)>,
    /// How the runs differ from their failures, and which failures the options have left out.
    pub(super) notes: Vec<String>,
}

impl SelectArgs {
    /// Returns the selected runs. Fails if there are none.
    pub(super) fn select<'a>(&self, catalog: &'a Catalog<'_>) -> Result<Selection<'a>> {
        let all = catalog.all_runs();
        self.check_tags(&all)?;
        let mut failed = match &self.failed {
            Some(dir) => failed::find(catalog, dir.as_deref())?,
            None => Failed::default(),
        };
        // Adding `--failed` to a command line must not make one of its patterns an error.
        let known = all.iter().chain(&failed.runs).map(|candidate| &candidate.run.name);
        let known = known.chain(failed.failures.iter().map(|failure| &failure.run.name));
        let names = known.unique().cloned().collect_vec();
        let names = names.iter().map(String::as_str).collect_vec();
        let only = catalog.args.only.to_filter(&names)?;
        let excluded = NameFilter::new(&self.skip, &names);
        let accepts_name = |name: &str| only.matches(name) && !excluded.matches(name);

        let mut left_out = failed.elsewhere;
        let mut runs = Vec::new();
        for mut candidate in if self.failed.is_some() { failed.runs } else { all } {
            if self.run_skipped {
                candidate.run.skip = None;
            }
            if !accepts_name(&candidate.run.name) || !self.accepts_tags(&candidate.run.tags) {
                left_out.extend(candidate.repeats.into_iter().map(|failure| failure.run));
            } else if self.failed.is_some() && candidate.run.skip.is_some() {
                let reason = "failed earlier, but is skipped; pass --run-skipped, or leave it out with --skip";
                failed.missing.push((catalog.identify(&candidate), reason.to_owned()));
            } else {
                runs.push(candidate);
            }
        }
        let mut missing = Vec::new();
        for (run, reason) in failed.missing {
            if accepts_name(&run.name) {
                missing.push((run.label(), reason));
            } else {
                left_out.push(run);
            }
        }
        let left_out = describe_left_out(&left_out);
        if runs.is_empty() && missing.is_empty() {
            let message = "no run satisfies all of the options that select runs";
            let help = left_out.unwrap_or_else(|| "`trialnet list` shows the names and the tags".to_owned());
            return Err(CommandError::new(exit::NOTHING_SELECTED, message).with_help(help));
        }
        let notes = runs.iter().flat_map(|run| run.notes.clone()).chain(left_out);
        Ok(Selection {
            notes: notes.unique().collect(),
            runs: self.assign_shards(runs),
            failures: failed.failures,
            missing,
        })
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

fn describe_left_out(failures: &[RunIdentity]) -> Option<String> {
    if failures.is_empty() {
        return None;
    }
    let names = failures.iter().map(RunIdentity::label).unique().collect_vec();
    let number = count(failures.len(), "earlier failure");
    Some(format!("the options leave out {number}: {}", list(&names, MAX_NAMES)))
}
