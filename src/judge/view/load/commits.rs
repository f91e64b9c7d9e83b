//! Counts the successful transactions in a load's blocks. Where a block's results are unknown, the sample decides.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use trialnet_model::record::load::{BlockResults, Latencies, SAMPLE_RATE};
use trialnet_model::{Load, Ms};

use crate::view::load::LoadTrack;

/// How many transactions must fail, without a success among them, to conclude that all fail.
pub(crate) const CONCLUSIVE_FAILURES: u64 = 3;

/// The transactions of a load in one block.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// When a quorum was first observed to have the block.
    pub(crate) at: Ms,
    pub(crate) height: u64,
    /// The latencies of the transactions that are not known to have failed.
    pub(crate) latencies: Latencies,
    pub(crate) results: BlockResults,
}

impl Block {
    /// Returns the number of the load's transactions in the block, whatever their results.
    pub(crate) fn included(&self) -> u64 {
        self.latencies.count() + self.results.failed
    }

    /// Returns the number of all transactions in the block.
    fn size(&self) -> u64 {
        self.included() + self.results.unmatched
    }
}

/// The results of the transactions that were looked up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SampleResults {
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
}

impl SampleResults {
    pub(crate) const fn count(self) -> u64 {
        self.succeeded + self.failed
    }
}

/// The transactions of a load in several blocks.
#[derive(Debug)]
pub(crate) struct Commits {
    /// The latencies of the transactions that succeeded according to their blocks' results.
    pub(crate) succeeded: Latencies,
    /// The latencies of the transactions in blocks without results.
    pub(crate) unknown: Latencies,
    /// The results of a sample of `unknown`; `None` if it is too small, or misses a part of the blocks.
    pub(crate) sample: Option<SampleResults>,
    pub(crate) failed: u64,
    /// The number of other transactions in the blocks.
    pub(crate) unmatched: u64,
}

impl Commits {
    /// Returns the number of the load's transactions, whatever their results.
    pub(crate) fn included(&self) -> u64 {
        self.succeeded.count() + self.unknown.count() + self.failed
    }

    /// Returns the number of successful transactions, extrapolated from the sample for blocks without results.
    pub(crate) fn estimate(&self) -> Option<f64> {
        let sample = self.sample?;
        let share = sample.succeeded as f64 / sample.count().max(1) as f64;
        Some(self.succeeded.count() as f64 + share * self.unknown.count() as f64)
    }

    /// Returns the latencies of the transactions that the results, or a sample without failures, show as successful.
    pub(crate) fn proven(&self) -> Latencies {
        match self.sample {
            Some(SampleResults { failed: 0, .. }) => Latencies::merge([&self.succeeded, &self.unknown]),
            _ => self.succeeded.clone(),
        }
    }

    /// Returns the latencies of the transactions that may have succeeded.
    pub(crate) fn possible(&self) -> Latencies {
        match self.sample {
            Some(SampleResults {
                succeeded: 0,
                failed: CONCLUSIVE_FAILURES..,
            }) => self.succeeded.clone(),
            _ => Latencies::merge([&self.succeeded, &self.unknown]),
        }
    }
}

/// How many of a load's transactions each block holds, whatever their results.
pub(crate) struct CommitsByHeight {
    /// The transactions that were seen in each block that has any.
    pub(crate) by_height: BTreeMap<u64, u64>,
    /// How many transactions each of them stands for: 1 if the blocks were read, and more for a sample.
    pub(crate) spacing: u64,
}

impl CommitsByHeight {
    /// Estimates the number of transactions in the blocks at these `heights`, which must not be empty.
    pub(crate) fn count(&self, heights: RangeInclusive<u64>) -> u64 {
        let seen: u64 = self.by_height.range(heights).map(|(_, count)| count).sum();
        seen.saturating_mul(self.spacing)
    }
}

/// Returns how many of a node's transactions the engine sends for each one that it looks up.
fn sample_spacing(load: &Load) -> u64 {
    (load.rate / SAMPLE_RATE).ceil() as u64
}

impl LoadTrack {
    /// Returns the transactions of `load` in each block, from the blocks' lists or else from the sample.
    pub(crate) fn commits_by_height(&self, load: &Load) -> CommitsByHeight {
        if self.included == 0 {
            let sampled = self.sample_results.iter();
            return CommitsByHeight {
                by_height: sampled.map(|(height, results)| (*height, results.count())).collect(),
                spacing: sample_spacing(load),
            };
        }
        let blocks = self.blocks.iter().filter(|block| block.included() > 0);
        CommitsByHeight {
            by_height: blocks.map(|block| (block.height, block.included())).collect(),
            spacing: 1,
        }
    }

    /// Returns whether the blocks at these `heights` can have been full: most of those with transactions of the load
    /// have nearly as many as its largest block. That is also the answer if no block was read.
    pub(crate) fn may_have_filled(&self, heights: &RangeInclusive<u64>) -> bool {
        let blocks = self.blocks.iter().filter(|block| block.included() > 0);
        let largest = blocks.clone().map(Block::size).max().unwrap_or(0);
        let (mut full, mut all) = (0_u64, 0);
        for block in blocks.filter(|block| heights.contains(&block.height)) {
            full += u64::from(4 * block.size() >= 3 * largest);
            all += 1;
        }
        2 * full >= all
    }

    /// Adds up the transactions of `load` in some of its blocks.
    pub(crate) fn count_commits<'a>(&self, load: &Load, blocks: impl Iterator<Item = &'a Block> + Clone) -> Commits {
        let (unknown, known): (Vec<&Block>, Vec<&Block>) = blocks.clone().partition(|block| block.results.is_unknown);
        Commits {
            succeeded: Latencies::merge(known.iter().map(|block| &block.latencies)),
            unknown: Latencies::merge(unknown.iter().map(|block| &block.latencies)),
            sample: self.find_sample(load, &unknown),
            failed: blocks.clone().map(|block| block.results.failed).sum(),
            unmatched: blocks.map(|block| block.results.unmatched).sum(),
        }
    }

    /// Returns the results of the lookups in these blocks, if they represent all of the blocks.
    fn find_sample(&self, load: &Load, blocks: &[&Block]) -> Option<SampleResults> {
        let spacing = sample_spacing(load);
        // Each node's transactions are sampled separately, so all nodes may be just short of their next lookup.
        let max_unsampled = spacing * (load.nodes.len() as u64 + 1);
        let mut total = SampleResults::default();
        let mut unsampled = 0;
        for block in blocks {
            match self.sample_results.get(&block.height) {
                Some(results) => {
                    total.succeeded += results.succeeded;
                    total.failed += results.failed;
                    unsampled = 0;
                }
                None => unsampled += block.included(),
            }
            if unsampled > max_unsampled {
                return None;
            }
        }
        let included: u64 = blocks.iter().map(|block| block.included()).sum();
        // At least half of the expected lookups must have a result.
        if 2 * total.count() * spacing < included {
            return None;
        }
        Some(total)
    }
}
