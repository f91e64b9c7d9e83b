//! `--jobs`: the cap on concurrent runs.

use std::fmt;
use std::num::NonZeroUsize;
use std::str::FromStr;

use clap::Args;

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct JobsArg {
    /// The most runs at a time, or `auto` for no fixed limit. A run starts only when the host and the cluster have room
    /// for it.
    #[arg(long, short, value_name = "N", default_value = "auto")]
    jobs: Jobs,
}

impl JobsArg {
    /// Returns the cap; `None` for `auto`.
    pub(super) const fn max(self) -> Option<NonZeroUsize> {
        self.jobs.0
    }
}

impl fmt::Display for JobsArg {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.max() {
            Some(max) => write!(formatter, "--jobs {max}"),
            None => formatter.write_str("--jobs auto"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Jobs(Option<NonZeroUsize>);

impl FromStr for Jobs {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "auto" {
            return Ok(Self(None));
        }
        match text.parse() {
            Ok(max) => Ok(Self(Some(max))),
            Err(_) => Err("expected `auto`, or a number from 1"),
        }
    }
}
