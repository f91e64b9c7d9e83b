//! `--shard`: splits the runs of a suite between CI jobs.

use std::str::FromStr;

/// One of several parts of a suite. Their sizes differ by at most one run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shard {
    /// From 1 to `count`.
    number: usize,
    count: usize,
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text
            .split_once('/')
            .map(|(number, count)| (number.parse(), count.parse()))
        {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => Ok(Self { number, count }),
            _ => Err("expected I/N with I from 1 to N, such as 2/4"),
        }
    }
}

impl Shard {
    /// Returns every Nth run, so that the similar runs of one directory or matrix are spread over all shards.
    pub(super) fn select<T>(self, runs: Vec<T>) -> Vec<T> {
        runs.into_iter().skip(self.number - 1).step_by(self.count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_is_in_exactly_one_shard() {
        let shards = ["1/3", "2/3", "3/3"].map(|text| text.parse::<Shard>().unwrap().select(vec![1, 2, 3, 4]));
        assert_eq!(shards, [vec![1, 4], vec![2], vec![3]]);
        assert!(
            ["0/2", "3/2", "1/0", "1"]
                .iter()
                .all(|text| text.parse::<Shard>().is_err())
        );
    }
}
