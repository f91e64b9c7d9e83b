//! `--shard`: splits the runs of a suite between CI jobs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The most parts of a suite.
const MAX_SHARDS: usize = 1000;

/// One of several parts of a suite, written as `2/4`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Shard {
    /// From 1 to `count`.
    pub number: usize,
    /// The number of parts.
    pub count: usize,
}

impl Shard {
    /// The only part of a suite that is not split.
    pub const WHOLE: Self = Self { number: 1, count: 1 };

    /// Returns the number of the shard that gets the run at `position`. Each gets every Nth run, so that the similar
    /// runs of one directory or matrix are spread over all shards.
    #[must_use]
    pub const fn number_for(self, position: usize) -> usize {
        position % self.count + 1
    }
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((number, count)) = text.split_once('/')
            && let Ok(number) = number.parse()
            && let Ok(count @ ..=MAX_SHARDS) = count.parse()
            && (1..=count).contains(&number)
        {
            return Ok(Self { number, count });
        }
        Err(format!(
            "expected I/N, such as 2/4, with I from 1 to N and N up to {MAX_SHARDS}"
        ))
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

impl TryFrom<String> for Shard {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Shard> for String {
    fn from(shard: Shard) -> Self {
        shard.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_part_of_the_suite_is_a_shard() {
        assert_eq!("2/3".parse(), Ok(Shard { number: 2, count: 3 }));
        for text in ["0/2", "3/2", "1/0", "1", "1/1001"] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
    }
}
