//! Reduces a failing case in stages: fewer parts, shorter faults, earlier faults, fewer targets, and fewer nodes. This
//! module does no I/O: a callback runs the smaller cases.

use std::ops::Range;

use itertools::Itertools as _;
use trialnet_model::{Fault, FaultDuration, Ms, Plan};
use trialnet_scenario::fault_text::smaller_faults;

use crate::error::Result;

/// The shortest duration to which a fault is reduced. A shorter fault could end before it is verified.
pub(super) const MIN_DURATION: Ms = Ms(200);

/// The edits by which one kind of case gets smaller. An edit returns `None` if it does not apply.
pub(crate) trait Reducer {
    /// The part of a scenario that the search changes.
    type Case: Clone + PartialEq;

    /// Returns the plan of the network on which the case runs; `None` if the case is invalid, or if a correct chain may
    /// fail it. Such a case is never run.
    fn plan(&self, case: &Self::Case) -> Option<Plan>;

    /// Returns the number of parts, such as faults or settings, that can each be removed as a whole.
    fn count_parts(&self, case: &Self::Case) -> usize;

    /// Removes the parts at these positions.
    fn without_parts(&self, case: &Self::Case, positions: Range<usize>) -> Self::Case;

    /// Returns the faults that may be changed, in the order in which they start.
    fn faults(&self, case: &Self::Case) -> Vec<Fault>;

    /// Replaces the fault that has the ID of `fault`.
    fn with_fault(&self, case: &Self::Case, fault: &Fault) -> Option<Self::Case>;

    /// Makes the fault `id` start earlier.
    fn with_earlier_start(&self, case: &Self::Case, id: &str) -> Option<Self::Case>;

    /// Sets the number of nodes in a group.
    fn with_group_size(&self, case: &Self::Case, group: &str, size: usize) -> Option<Self::Case>;
}

/// Returns the smallest reduction of `case` that still fails. `find_failing` runs several cases, and returns the index
/// of one that failed, or `None` if all passed.
///
/// # Errors
/// The first error of `find_failing`.
pub(crate) async fn minimize<R: Reducer>(
    reducer: &R,
    case: R::Case,
    find_failing: impl AsyncFnMut(&[R::Case]) -> Result<Option<usize>>,
) -> Result<R::Case> {
    let mut search = Minimizer {
        reducer,
        find_failing,
        smallest: case,
        passed: Vec::new(),
    };
    search.remove_parts().await?;
    search.shorten_faults().await?;
    search.start_faults_earlier().await?;
    search.remove_targets().await?;
    search.remove_nodes().await?;
    Ok(search.smallest)
}

struct Minimizer<'a, R: Reducer, F> {
    reducer: &'a R,
    find_failing: F,
    /// The smallest case that has failed.
    smallest: R::Case,
    /// The cases that did not reproduce the failure.
    passed: Vec<R::Case>,
}

impl<R: Reducer, F: AsyncFnMut(&[R::Case]) -> Result<Option<usize>>> Minimizer<'_, R, F> {
    /// Removes chunks of parts, and halves their size down to one part. This is delta debugging (Zeller and
    /// Hildebrandt, 2002) without the runs of a chunk alone, which rarely fail if a failure needs several parts. If the
    /// failure is deterministic, it needs every part that remains.
    async fn remove_parts(&mut self) -> Result<()> {
        let reducer = self.reducer;
        let mut size = reducer.count_parts(&self.smallest);
        loop {
            size = size.min(reducer.count_parts(&self.smallest)).div_ceil(2).max(1);
            self.reduce(|case| {
                // Late parts first, because the run may have failed before them.
                let ends = (1..=reducer.count_parts(case)).rev().step_by(size);
                ends.map(|end| reducer.without_parts(case, end.saturating_sub(size)..end))
                    .collect()
            })
            .await?;
            if size == 1 {
                return Ok(());
            }
        }
    }

    async fn shorten_faults(&mut self) -> Result<()> {
        let reducer = self.reducer;
        self.reduce(|case| {
            let mut shorter = case.clone();
            for half in reducer.faults(case).iter().filter_map(halve_duration) {
                let Some(next) = reducer.with_fault(&shorter, &half) else {
                    return Vec::new();
                };
                shorter = next;
            }
            vec![shorter]
        })
        .await?;
        // A single fault may still be halved when all together cannot, but rarely more than once or twice.
        self.reduce_each_fault(|case, fault| {
            let shorter = halve_duration(fault).and_then(|half| reducer.with_fault(case, &half));
            shorter.into_iter().collect()
        })
        .await
    }

    async fn start_faults_earlier(&mut self) -> Result<()> {
        let reducer = self.reducer;
        self.reduce_each_fault(|case, fault| reducer.with_earlier_start(case, &fault.id).into_iter().collect())
            .await
    }

    async fn remove_targets(&mut self) -> Result<()> {
        let reducer = self.reducer;
        self.reduce_each_fault(|case, fault| {
            let Some(plan) = reducer.plan(case) else {
                return Vec::new();
            };
            let smaller = smaller_faults(&plan, fault);
            smaller
                .iter()
                .filter_map(|fault| reducer.with_fault(case, fault))
                .collect()
        })
        .await
    }

    /// Removes the last node of each group, for as long as the case still fails.
    async fn remove_nodes(&mut self) -> Result<()> {
        let reducer = self.reducer;
        for group in groups_of_nodes(reducer, &self.smallest).into_iter().unique() {
            self.reduce(|case| {
                let groups = groups_of_nodes(reducer, case);
                let size = groups.iter().filter(|other| **other == group).count();
                if size <= 1 {
                    return Vec::new();
                }
                reducer.with_group_size(case, &group, size - 1).into_iter().collect()
            })
            .await?;
        }
        Ok(())
    }

    /// Like [`Self::reduce`], with the `reductions` of one fault after the other.
    async fn reduce_each_fault(&mut self, reductions: impl Fn(&R::Case, &Fault) -> Vec<R::Case>) -> Result<()> {
        let reducer = self.reducer;
        for index in 0..reducer.faults(&self.smallest).len() {
            self.reduce(|case| match reducer.faults(case).get(index) {
                Some(fault) => reductions(case, fault),
                // A case has no faults if it has become invalid, because a file that it includes was changed.
                None => Vec::new(),
            })
            .await?;
        }
        Ok(())
    }

    /// Replaces the smallest case with one of its `reductions` that fails, until none does.
    async fn reduce(&mut self, reductions: impl Fn(&R::Case) -> Vec<R::Case>) -> Result<()> {
        let mut last_position = 0;
        loop {
            let mut all = reductions(&self.smallest).into_iter().enumerate().collect_vec();
            // The reductions before the last successful one have just passed, and would probably pass again.
            all.sort_by_key(|(position, _)| *position < last_position);
            all.retain(|(_, case)| self.is_worth_running(case));
            let (positions, mut cases): (Vec<_>, Vec<_>) = all.into_iter().unzip();
            if cases.is_empty() {
                return Ok(());
            }
            let Some(index) = (self.find_failing)(&cases).await? else {
                self.passed.append(&mut cases);
                return Ok(());
            };
            last_position = positions[index];
            self.smallest = cases.swap_remove(index);
        }
    }

    /// Returns whether a case is new and valid.
    fn is_worth_running(&self, case: &R::Case) -> bool {
        *case != self.smallest && !self.passed.contains(case) && self.reducer.plan(case).is_some()
    }
}

/// Returns the group of each node of a case, except for those that a fault starts.
fn groups_of_nodes<R: Reducer>(reducer: &R, case: &R::Case) -> Vec<String> {
    let Some(plan) = reducer.plan(case) else {
        return Vec::new();
    };
    let nodes = plan
        .network
        .nodes
        .into_iter()
        .filter(|node| !node.is_started_by_fault());
    nodes.map(|node| node.group.into()).collect()
}

/// Returns the fault with half its duration; `None` if it cannot be shortened.
fn halve_duration(fault: &Fault) -> Option<Fault> {
    let FaultDuration::For(duration) = fault.duration else {
        return None;
    };
    // Round to 10 ms for readability.
    let half = Ms(duration.0 / 2 / 10 * 10);
    if half < MIN_DURATION {
        return None;
    }
    Some(Fault {
        duration: FaultDuration::For(half),
        ..fault.clone()
    })
}

/// Minimizes `case` without running anything. Also returns the number of runs that one job would take.
#[cfg(test)]
pub(super) async fn minimize_with<R: Reducer>(
    reducer: &R,
    case: R::Case,
    fails: impl Fn(&R::Case) -> bool,
) -> (R::Case, usize) {
    let mut runs = 0;
    let find_failing = async |cases: &[R::Case]| Ok(cases.iter().inspect(|_| runs += 1).position(&fails));
    let smallest = minimize(reducer, case, find_failing).await.unwrap();
    (smallest, runs)
}
