//! Runs the scenarios that a search tries.

use std::path::Path;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use trialnet_engine::Cancel;
use trialnet_model::record::Event;
use trialnet_report::exit;
use trialnet_scenario::LoadedScenario;
use trialnet_tasks as tasks;

use crate::error::{CommandError, Result};
use crate::run::{self, RunOptions, RunOutcome};

/// Runs a scenario in its own task. `observe` folds the events of each network's directory into a `State`.
///
/// # Errors
/// If the run directory cannot be created, or the run panics.
pub(crate) async fn run_trial<State: Default + Send + 'static>(
    mut scenario: LoadedScenario,
    options: RunOptions,
    observe: impl Fn(&mut State, &Path, &Event) + Send + 'static,
) -> Result<(RunOutcome, State)> {
    // A trial must not overwrite the user's archive.
    for plan in scenario.plan.networks_mut() {
        plan.network.data.save = None;
    }
    let running = tasks::spawn(async move {
        let mut state = State::default();
        let observed = &mut state;
        let outcome = run::run(scenario, options, move |dir, event| observe(observed, dir, event)).await;
        (outcome, state)
    });
    let (outcome, state) = running
        .await
        .map_err(|panic| CommandError::wrap(exit::INTERNAL_ERROR, &panic))?;
    Ok((outcome.map_err(CommandError::during_run)?, state))
}

/// The limits for shrinking one failure.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    /// The maximum total number of runs.
    pub(crate) runs: usize,
    /// How many times a case is run before it counts as passing, because a failure may be flaky.
    pub(crate) repeat: usize,
    /// The maximum number of concurrent runs.
    pub(crate) jobs: usize,
}

/// Spends a [`Budget`] on runs.
pub(crate) struct Trials {
    budget: Budget,
    cancel: Cancel,
    runs: usize,
}

impl Trials {
    /// Creates the trials of one failure. No run starts after `cancel` has been stopped.
    pub(crate) fn new(budget: Budget, cancel: &Cancel) -> Self {
        Self {
            budget,
            cancel: cancel.clone(),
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
        reproduce: impl AsyncFn(&Case, Cancel) -> Result<Option<Failure>>,
    ) -> Result<Option<(usize, Failure)>> {
        let cancel = self.cancel.child();
        let run = async |index: usize| {
            let failure = reproduce(&cases[index], cancel.child()).await?;
            Ok(failure.map(|failure| (index, failure)))
        };
        let mut waiting = (0..self.budget.repeat).flat_map(|_| 0..cases.len());
        let mut running = FuturesUnordered::new();
        let mut found = None;
        loop {
            while running.len() < self.budget.jobs
                && self.runs < self.budget.runs
                && !cancel.stop.is_cancelled()
                && let Some(index) = waiting.next()
            {
                self.runs += 1;
                running.push(run(index));
            }
            match running.next().await {
                None => return found.transpose(),
                Some(Ok(None)) => continue,
                Some(Ok(Some(failing))) => found = found.or(Some(Ok(failing))),
                Some(Err(error)) => found = found.filter(Result::is_err).or(Some(Err(error))),
            }
            cancel.stop("another trial has ended the search");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn trials(runs: usize, repeat: usize, jobs: usize) -> Trials {
        Trials::new(Budget { runs, repeat, jobs }, &Cancel::default())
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
        let reproduce = async |case: &&str, cancel: Cancel| {
            if *case != "fails" {
                cancel.stop.cancelled().await;
            }
            match *case {
                "leaks" => Err(CommandError::new(exit::INFRASTRUCTURE, "left behind")),
                _ => Ok(Some(())),
            }
        };
        let mut trials = trials(9, 2, 2);
        let found = trials.find_failing(&["slow", "fails", "waits"], &reproduce).await;
        assert_eq!((found.unwrap(), trials.runs()), (Some((1, ())), 2));
        assert!(trials.find_failing(&["leaks", "fails"], &reproduce).await.is_err());
    }
}
