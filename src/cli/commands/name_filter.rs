//! Selects runs by name, for `--only` and `--skip`.

use clap::Args;
use trialnet_model::list;
use trialnet_report::exit;

use crate::error::{CommandError, Result};

/// The maximum number of names that an error message lists.
pub(super) const MAX_NAMES: usize = 20;

#[derive(Clone, Debug, Default, Args)]
pub(super) struct OnlyArg {
    /// Select the run with this name, or else the runs whose names contain it. A file with a `[matrix]` has several
    /// runs; `trialnet list` shows their names. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub(super) only: Vec<String>,
}

impl OnlyArg {
    /// Returns the filter for runs with these `names`. Fails if a pattern matches none of them.
    pub(super) fn to_filter(&self, names: &[&str]) -> Result<NameFilter<'_>> {
        if self.only.is_empty() {
            // Every name contains the empty text.
            return Ok(NameFilter(vec![Pattern::Substring("")]));
        }
        for pattern in &self.only {
            if !names.iter().any(|name| name.contains(pattern)) {
                let error = CommandError::new(exit::NOTHING_SELECTED, format!("no run matches {pattern}"));
                return Err(error.with_help(format!("available runs: {}", list(names, MAX_NAMES))));
            }
        }
        Ok(NameFilter::new(&self.only, names))
    }
}

/// Matches the names that any of its patterns matches.
pub(super) struct NameFilter<'a>(Vec<Pattern<'a>>);

enum Pattern<'a> {
    Exact(&'a str),
    Substring(&'a str),
}

impl<'a> NameFilter<'a> {
    /// Creates a filter for runs with these `names`. A pattern that is one of them matches only that name.
    pub(super) fn new(patterns: &'a [String], names: &[&str]) -> Self {
        let patterns = patterns.iter().map(|text| {
            if names.contains(&text.as_str()) {
                Pattern::Exact(text)
            } else {
                Pattern::Substring(text)
            }
        });
        Self(patterns.collect())
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| match *pattern {
            Pattern::Exact(text) => name == text,
            Pattern::Substring(text) => name.contains(text),
        })
    }
}
