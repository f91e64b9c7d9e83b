//! Divides the time of an exploration between new candidates and the shrinking of failures.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::{StreamExt as _, stream};
use tokio::sync::Notify;
use trialnet_model::plan::explore::{CandidateResult, Entry, Failure, Reproducer};
use trialnet_report::exploration::{REPORTS, report_path, run_path};
use trialnet_report::page;
use trialnet_tasks as tasks;

use super::runner::{AdmittedCandidate, CandidateRunner};
use super::store::{Store, read_candidate};
use crate::candidate::Candidate;
use crate::error::{Result, SearchError};
use crate::shrink::minimize::minimize;
use crate::shrink::trials::{Budget, Trials};

/// How often a failure is run again to measure its rate.
const RERUNS: usize = 5;
/// How many run directories are kept for each signature.
const KEPT_RUNS: usize = 3;
/// How many reports of other candidates are kept. One has up to about ten megabytes.
const KEPT_REPORTS: usize = 50;
/// No further failure is shrunk beside the candidates once shrinking has taken one part in this many of the time.
const SHRINKING_SHARE: u32 = 2;

/// The limits of an exploration.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The time after which no run starts.
    pub deadline: SystemTime,
    /// The most candidates to generate.
    pub candidates: usize,
    /// The most runs for shrinking one failure.
    pub shrink_runs: usize,
}

/// An exploration on this host. One task starts its runs and stores their results.
pub struct Search<'a> {
    runner: &'a CandidateRunner,
    store: &'a Store,
    limits: Limits,
    next_seed: Cell<u64>,
    /// Whether the last candidate has ended.
    has_all_candidates: Cell<bool>,
    /// Wakes the shrinker after a new result, and after the last one.
    changed: Notify,
    /// The first error, after which the runs in progress only finish.
    error: RefCell<Option<SearchError>>,
}

impl<'a> Search<'a> {
    /// Creates an exploration whose seeds count up from `first_seed`, or from a random one.
    #[must_use]
    pub fn new(runner: &'a CandidateRunner, store: &'a Store, limits: Limits, first_seed: Option<u32>) -> Self {
        let next_seed = Cell::new(first_seed.unwrap_or_else(rand::random).into());
        Self {
            runner,
            store,
            limits,
            next_seed,
            has_all_candidates: Cell::new(false),
            changed: Notify::new(),
            error: RefCell::new(None),
        }
    }

    /// Runs the base, the failures with earlier inputs, and then candidates until a limit is reached.
    ///
    /// # Errors
    /// If the base fails by itself, a run leaves something behind, or the results cannot be stored. The failure of a
    /// candidate is a result, and not an error.
    pub async fn run(self) -> Result<()> {
        self.run_base().await?;
        let outdated: Vec<_> = self.store.results().outdated_failures().cloned().collect();
        for failure in &outdated {
            self.recheck(failure).await?;
        }
        tokio::join!(Box::pin(self.run_candidates()), Box::pin(self.shrink_failures()));
        self.error.take().map_or(Ok(()), Err)
    }

    fn is_over(&self) -> bool {
        self.runner.stop.is_cancelled() || self.error.borrow().is_some() || self.time_left().is_zero()
    }

    fn time_left(&self) -> Duration {
        self.limits
            .deadline
            .duration_since(SystemTime::now())
            .unwrap_or_default()
    }

    /// Returns the value of `result`, or else ends the exploration with its error.
    fn check<T>(&self, result: Result<T>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.error.borrow_mut().get_or_insert(error);
                None
            }
        }
    }

    /// Returns the next seed that no stored result has.
    fn take_seed(&self) -> u64 {
        let mut seed = self.next_seed.get();
        while self.store.results().has_seed(seed) {
            seed += 1;
        }
        self.next_seed.set(seed + 1);
        seed
    }

    fn find_unshrunk(&self) -> Option<Failure> {
        let results = self.store.results();
        let group = results.new_groups().find(|group| group.rate.is_none())?;
        Some(group.example.clone())
    }

    /// Starts a new candidate whenever there is room for one, and waits for all of them.
    async fn run_candidates(&self) {
        let admitted = stream::unfold((), async |()| Some((self.check(self.admit_candidate().await)??, ())));
        let running = admitted
            .take(self.limits.candidates)
            .for_each_concurrent(None, async |candidate| {
                self.check(self.run_candidate(candidate).await);
            });
        running.await;
        self.has_all_candidates.set(true);
        self.changed.notify_one();
    }

    /// Generates a candidate, and waits for room. Returns `None` if the exploration is over by then.
    async fn admit_candidate(&self) -> Result<Option<AdmittedCandidate>> {
        if self.is_over() {
            return Ok(None);
        }
        let generator = Arc::clone(&self.runner.generator);
        let seed = self.take_seed();
        let candidate = tasks::spawn_blocking(move || generator.generate(seed)).await?;
        let admitted = self.runner.admit(candidate).await?;
        if self.is_over() {
            return Ok(None);
        }
        Ok(admitted)
    }

    /// Shrinks the failures one after the other: beside the candidates for a share of the time, and then without them.
    async fn shrink_failures(&self) {
        let mut shrinking_time = self.time_left() / SHRINKING_SHARE;
        while self.limits.shrink_runs > 0 && !self.is_over() {
            let has_all_candidates = self.has_all_candidates.get();
            if (has_all_candidates || !shrinking_time.is_zero())
                && let Some(failure) = self.find_unshrunk()
            {
                let begun = Instant::now();
                self.check(self.shrink_failure(failure).await);
                shrinking_time = shrinking_time.saturating_sub(begun.elapsed());
            } else if has_all_candidates {
                return;
            } else {
                self.changed.notified().await;
            }
        }
    }

    /// Runs the base without faults. Its failure is not stored, so that a corrected base can use the same directory.
    async fn run_base(&self) -> Result<()> {
        let run_dir = self.store.scratch_dir();
        let base = self.runner.generator.baseline(self.take_seed());
        let Some(result) = self.runner.run(&base, &run_dir).await? else {
            return Ok(());
        };
        let Some(failure) = &result.failure else {
            return self.store_result(result, &run_dir);
        };
        Err(SearchError::BaseFails {
            message: failure.message.clone(),
            blames_chain: failure.blames_chain,
            run_dir: self.keep_run(&run_dir, result.seed),
        })
    }

    /// Runs a failure with earlier inputs again, until it recurs or has stayed away as often as a rate is measured. It
    /// remains outdated if the time runs out, or if a run has no verdict on the chain.
    async fn recheck(&self, outdated: &Failure) -> Result<()> {
        let candidate = read_candidate(outdated)?;
        // A changed definition may rule the candidate out.
        if self.runner.generator.base().check(&candidate).is_err() {
            return self.store.add(&Entry::Fixed(outdated.id.clone()));
        }
        let reruns = if self.limits.shrink_runs == 0 { 1 } else { RERUNS };
        for _ in 0..reruns {
            if self.is_over() || self.count_runs(outdated) > 0 {
                return Ok(());
            }
            let run_dir = self.store.scratch_dir();
            let Some(mut result) = self.runner.run(&candidate, &run_dir).await? else {
                return Ok(());
            };
            let is_judged = result.failure.as_ref().is_none_or(|failure| failure.blames_chain);
            result.seed = self.take_seed();
            self.store_result(result, &run_dir)?;
            if !is_judged {
                return Ok(());
            }
        }
        // This adds nothing if the last run has had the signature.
        self.store.add(&Entry::Fixed(outdated.id.clone()))
    }

    async fn run_candidate(&self, candidate: AdmittedCandidate) -> Result<()> {
        let run_dir = self.store.scratch_dir();
        let Some(result) = self.runner.run_admitted(candidate, &run_dir).await? else {
            return Ok(());
        };
        self.store_result(result, &run_dir)
    }

    /// Stores a result. Keeps its run directory if it is one of the first of its signature.
    fn store_result(&self, result: CandidateResult, run_dir: &Path) -> Result<()> {
        if let Some(failure) = &result.failure
            && self.count_runs(failure) < KEPT_RUNS
        {
            self.keep_run(run_dir, result.seed);
        } else if let Err(error) = self.keep_report(run_dir, result.seed) {
            tracing::debug!("{error}");
        }
        // The store deletes what remains.
        drop(fs_err::remove_dir_all(run_dir));
        self.changed.notify_one();
        self.store.add(&Entry::Candidate(result))
    }

    /// Returns how many stored results have the signature of `failure`.
    fn count_runs(&self, failure: &Failure) -> usize {
        self.store
            .results()
            .group(&failure.id)
            .map_or(0, |group| group.seeds.len())
    }

    /// Moves the report out of a run directory, and deletes those before the latest [`KEPT_REPORTS`].
    fn keep_report(&self, run_dir: &Path, seed: u64) -> std::io::Result<()> {
        let reports = self.store.dir.join(REPORTS);
        fs_err::create_dir_all(&reports)?;
        fs_err::rename(run_dir.join(page::FILE), self.store.dir.join(report_path(seed)))?;
        let mut files = Vec::new();
        for entry in fs_err::read_dir(reports)? {
            let entry = entry?;
            files.push((entry.metadata()?.modified()?, entry.path()));
        }
        files.sort();
        for (_, path) in files.iter().rev().skip(KEPT_REPORTS) {
            fs_err::remove_file(path)?;
        }
        Ok(())
    }

    /// Moves a run directory to its permanent path, and returns that.
    fn keep_run(&self, run_dir: &Path, seed: u64) -> PathBuf {
        let kept = self.store.dir.join(run_path(seed));
        // A failed base may have had the same seed.
        drop(fs_err::remove_dir_all(&kept));
        if let Err(error) = fs_err::create_dir_all(&kept).and_then(|()| fs_err::rename(run_dir, &kept)) {
            tracing::warn!("{error}");
        }
        kept
    }

    /// Runs a candidate, and returns its failure if that has the signature `id`. A failure of the chain with an unseen
    /// signature is stored as a further candidate.
    async fn reproduce(&self, candidate: &Candidate, id: &str) -> Result<Option<Failure>> {
        let run_dir = self.store.scratch_dir();
        let Some(result) = self.runner.run(candidate, &run_dir).await? else {
            return Ok(None);
        };
        if let Some(failure) = &result.failure
            && failure.blames_chain
            && self.count_runs(failure) == 0
        {
            let seed = self.take_seed();
            self.store_result(CandidateResult { seed, ..result }, &run_dir)?;
            return Ok(None);
        }
        drop(fs_err::remove_dir_all(&run_dir));
        Ok(result.failure.filter(|failure| failure.id == id))
    }

    /// Reruns a failure [`RERUNS`] times, or until the exploration is over.
    async fn measure_rate(&self, failure: Failure) -> Result<Reproducer> {
        let candidate = read_candidate(&failure)?;
        let mut rate = Reproducer {
            failure,
            reproduced: 0,
            reruns: 0,
        };
        while rate.reruns < RERUNS && !self.is_over() {
            if self.reproduce(&candidate, &rate.failure.id).await?.is_some() {
                rate.reproduced += 1;
            }
            // An interrupted run says nothing about the rate.
            if !self.runner.stop.is_cancelled() {
                rate.reruns += 1;
            }
        }
        Ok(rate)
    }

    /// Returns the failure of a candidate that replays the transactions of `failure`, if it has the same signature. A
    /// generated load sends other transactions in each run, so it may never repeat the one that caused a failure.
    async fn reproduce_with_replay(&self, failure: &Failure) -> Result<Option<Failure>> {
        let Some(replaying) = read_candidate(failure)?.with_replay(&failure.transactions) else {
            return Ok(None);
        };
        if self.runner.generator.base().check(&replaying).is_err() {
            return Ok(None);
        }
        self.reproduce(&replaying, &failure.id).await
    }

    /// Returns the failure of the smallest candidate that was found with the same signature.
    async fn shrink(&self, mut failure: Failure, budget: Budget) -> Result<Failure> {
        let candidate = read_candidate(&failure)?;
        let mut trials = Trials::new(budget, &self.runner.stop);
        minimize(self.runner.generator.base(), candidate, async |candidates| {
            let Some((index, smaller)) = self.find_failing(&mut trials, candidates, &failure.id).await? else {
                return Ok(None);
            };
            failure = smaller;
            Ok(Some(index))
        })
        .await?;
        Ok(failure)
    }

    /// Runs the `candidates` until one fails with the signature `id`, and returns its index and its failure.
    async fn find_failing(
        &self,
        trials: &mut Trials,
        candidates: &[Candidate],
        id: &str,
    ) -> Result<Option<(usize, Failure)>> {
        // New candidates use the rest of the host, so each run ends before the next one starts.
        let found = trials.find_failing(candidates, async |candidate, _stop| {
            if self.is_over() {
                return None;
            }
            Some(std::future::ready(self.reproduce(candidate, id).await))
        });
        found.await
    }

    /// Measures the rate of a failure, shrinks it, and stores the result.
    async fn shrink_failure(&self, mut failure: Failure) -> Result<()> {
        let id = failure.id.clone();
        self.store.print_progress(&format!("rerunning and shrinking {id}"));
        failure = self.reproduce_with_replay(&failure).await?.unwrap_or(failure);
        let mut best = self.measure_rate(failure.clone()).await?;
        if best.reproduced > 0 {
            let budget = Budget {
                runs: self.limits.shrink_runs,
                // Enough for a candidate with the same rate to fail more often than not.
                repeat: RERUNS.div_ceil(best.reproduced),
            };
            failure = self.shrink(failure, budget).await?;
        }
        let is_incomplete = self.is_over();
        if failure.candidate != best.failure.candidate {
            best = self.measure_rate(failure).await?;
        }
        if is_incomplete || best.reruns < RERUNS {
            // A resumed exploration continues from the smallest candidate.
            best.reproduced = 0;
            best.reruns = 0;
        }
        self.store.add(&Entry::Reproducer(best))
    }
}
