//! Spends a budget of runs on the cases that a search tries.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio_util::sync::CancellationToken;

use crate::error::Result;

/// The limits for shrinking one failure.
#[derive(Clone, Copy)]
pub struct Budget {
    /// The maximum total number of runs.
    pub runs: usize,
    /// How many times a case is run before it counts as passing, because a failure may be flaky.
    pub repeat: usize,
    /// The maximum number of concurrent runs.
    pub jobs: usize,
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

    /// Returns the number of runs that have started.
    pub(crate) const fn runs(&self) -> usize {
        self.runs
    }

    /// Runs the `cases` in turn until one fails, and returns its index and its failure; `None` if the budget allows no
    /// further run. `reproduce` runs a case once, and returns the failure if it is the one to reproduce.
    ///
    /// # Errors
    /// The first error of `reproduce`, after all runs have ended.
    pub(crate) async fn find_failing<Case, Failure>(
        &mut self,
        cases: &[Case],
        reproduce: impl AsyncFn(&Case, CancellationToken) -> Result<Option<Failure>>,
    ) -> Result<Option<(usize, Failure)>> {
        let stop = self.stop.child_token();
        let mut waiting = (0..self.budget.repeat).flat_map(|_| 0..cases.len());
        let mut running = FuturesUnordered::new();
        let mut first_failure = None;
        let mut first_error = None;
        loop {
            while running.len() < self.budget.jobs
                && self.runs < self.budget.runs
                && !stop.is_cancelled()
                && let Some(index) = waiting.next()
            {
                self.runs += 1;
                let run = reproduce(&cases[index], stop.child_token());
                running.push(async move { (index, run.await) });
            }
            let Some((index, result)) = running.next().await else {
                break;
            };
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

    use super::*;
    use crate::error::SearchError;

    fn trials(runs: usize, repeat: usize, jobs: usize) -> Trials {
        Trials::new(Budget { runs, repeat, jobs }, &CancellationToken::new())
    }

    #[tokio::test]
    async fn cases_are_repeated_in_turn_until_the_budget_is_spent() {
        let order = RefCell::new(String::new());
        let passes = async |case: &char, _| {
            order.borrow_mut().push(*case);
            Ok(None::<()>)
        };
        let mut trials = trials(7, 2, 1);
        for _ in 0..3 {
            assert_eq!(trials.find_failing(&['a', 'b'], &passes).await.unwrap(), None);
        }
        assert_eq!(order.take(), "abababa");
    }

    #[tokio::test]
    async fn a_failure_stops_the_other_runs_but_hides_no_error() {
        let reproduce = async |case: &&str, stop: CancellationToken| {
            if *case != "fails" {
                stop.cancelled().await;
            }
            match *case {
                "leaks" => Err(SearchError::Leftovers("left behind".to_owned())),
                _ => Ok(Some(())),
            }
        };
        let mut trials = trials(9, 2, 2);
        let found = trials.find_failing(&["slow", "fails", "waits"], &reproduce).await;
        assert_eq!((found.unwrap(), trials.runs()), (Some((1, ())), 2));
        assert!(trials.find_failing(&["leaks", "fails"], &reproduce).await.is_err());
    }
}
