//! Spends a budget of runs on the cases that a search tries.

use std::pin::pin;

use futures::StreamExt as _;
use futures::stream::{self, FuturesUnordered};
use tokio_util::sync::CancellationToken;

use crate::error::Result;

/// The limits for shrinking one failure.
#[derive(Clone, Copy)]
pub struct Budget {
    /// The maximum total number of runs.
    pub runs: usize,
    /// How many times a case is run before it counts as passing, because a failure may be flaky.
    pub repeat: usize,
}

/// Spends a [`Budget`] on runs.
pub(crate) struct Trials {
    budget: Budget,
    stop: CancellationToken,
    runs: usize,
}

impl Trials {
    /// Creates the trials of one failure. No run starts after `stop` has been cancelled.
    pub(crate) fn new(budget: Budget, stop: &CancellationToken) -> Self {
        Self {
            budget,
            stop: stop.clone(),
            runs: 0,
        }
    }

    /// Returns the number of runs that have counted.
    pub(crate) const fn runs(&self) -> usize {
        self.runs
    }

    /// Runs the `cases` in turn until one fails, and returns its index and its failure; `None` if the budget allows no
    /// further run. `start` waits until a run of a case may start, or returns `None` if none may any more. Its future is
    /// the run, which returns the failure if it is the one to reproduce.
    ///
    /// # Errors
    /// The first error of a run, after all runs have ended.
    pub(crate) async fn find_failing<'a, Case, Failure, Run: Future<Output = Result<Option<Failure>>>>(
        &mut self,
        cases: &'a [Case],
        start: impl AsyncFn(&'a Case, CancellationToken) -> Option<Run>,
    ) -> Result<Option<(usize, Failure)>> {
        let stop = self.stop.child_token();
        let turns = (0..self.budget.repeat).flat_map(|_| 0..cases.len());
        let turns = turns.take(self.budget.runs.saturating_sub(self.runs));
        let mut started = pin!(
            stream::unfold(turns, async |mut turns| {
                let index = turns.next()?;
                if stop.is_cancelled() {
                    return None;
                }
                let run = start(&cases[index], stop.child_token()).await?;
                Some(((index, run), turns))
            })
            .fuse()
        );
        let mut running = FuturesUnordered::new();
        let mut first_failure = None;
        let mut first_error = None;
        loop {
            let (index, result) = tokio::select! {
                biased;
                Some(ended) = running.next() => ended,
                Some((index, run)) = started.next() => {
                    running.push(async move { (index, run.await) });
                    continue;
                }
                else => break,
            };
            // A larger host starts more runs that turn out to be needless, which must not end its search sooner.
            if !stop.is_cancelled() {
                self.runs += 1;
            }
            match result {
                Ok(None) => continue,
                Ok(Some(failure)) => first_failure = first_failure.or(Some((index, failure))),
                Err(error) => first_error = first_error.or(Some(error)),
            }
            // The other runs are no longer needed, but the loop continues until they have torn their networks down.
            stop.cancel();
        }
        match first_error {
            Some(error) => Err(error),
            None => Ok(first_failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::sync::Semaphore;

    use super::*;
    use crate::error::SearchError;

    fn trials(runs: usize, repeat: usize) -> Trials {
        Trials::new(Budget { runs, repeat }, &CancellationToken::new())
    }

    #[tokio::test]
    async fn cases_are_repeated_in_turn_until_the_budget_is_spent() {
        let order = RefCell::new(String::new());
        let passes = async |case: &char, _| {
            order.borrow_mut().push(*case);
            Some(std::future::ready(Ok(None::<()>)))
        };
        let mut trials = trials(7, 2);
        for _ in 0..3 {
            assert_eq!(trials.find_failing(&['a', 'b'], &passes).await.unwrap(), None);
        }
        assert_eq!(order.take(), "abababa");
    }

    #[tokio::test]
    async fn a_failure_stops_the_other_runs_but_hides_no_error() {
        let room = &Semaphore::new(2);
        let started = RefCell::new(Vec::new());
        let start = async |case: &&'static str, stop: CancellationToken| {
            let case = *case;
            let slot = stop.run_until_cancelled(room.acquire()).await?;
            started.borrow_mut().push(case);
            Some(async move {
                let _slot = slot;
                if case != "fails" {
                    stop.cancelled().await;
                }
                match case {
                    "leaks" => Err(SearchError::Leftovers("left behind".to_owned())),
                    _ => Ok(Some(())),
                }
            })
        };
        let mut trials = trials(9, 2);
        let found = trials.find_failing(&["slow", "fails", "waits"], &start).await;
        assert_eq!((found.unwrap(), trials.runs()), (Some((1, ())), 1));
        assert_eq!(started.take(), ["slow", "fails"]);
        assert!(trials.find_failing(&["leaks", "fails"], &start).await.is_err());
    }
}
