//! Reduces a failing fault schedule in stages: fewer faults, then shorter faults, then fewer target nodes. This module
//! does no I/O: a callback runs each reduced schedule.

use trialnet_model::{Disruption, Fault, FaultDuration, LinkSet, Ms, Plan, ScheduledFault};
use trialnet_scenario::fault_text::smaller_faults;

/// The shortest duration to which `trialnet shrink` reduces a fault. A shorter fault could end before it is verified.
const MIN_DURATION: Ms = Ms(200);
/// The start time to which [`shift_earlier`] moves the first fault, measured from when the network is ready.
const EARLIEST_START: Ms = Ms(500);

/// A list of faults to try while searching for the smallest chaos schedule that reproduces a failure.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Case {
    pub(super) schedule: Vec<ScheduledFault>,
    /// Whether the original scenario's steps run alongside the fault schedule.
    pub(super) with_steps: bool,
}

impl Case {
    fn with_schedule(&self, schedule: Vec<ScheduledFault>) -> Self {
        Self { schedule, ..*self }
    }

    /// Removes the twins that no remaining fault starts from the sides of partitions, because a scenario cannot name
    /// them.
    pub(super) fn without_unused_twins(mut self, plan: &Plan) -> Self {
        let of_steps = plan.faults().filter(|_| self.with_steps).map(|(_, fault)| fault);
        let faults = self.schedule.iter().map(|timed| &timed.fault).chain(of_steps);
        let used: Vec<_> = faults.flat_map(Fault::twins).collect();
        let exists = |name: &String| used.contains(name) || plan.node_index(name).is_none_or(|i| !plan.is_twin(i));
        for disruption in self.schedule.iter_mut().flat_map(|timed| &mut timed.fault.disruptions) {
            if let Disruption::Link(LinkSet::Between(sides), _) = disruption {
                sides.iter_mut().for_each(|side| side.retain(exists));
                sides.retain(|side| !side.is_empty());
            }
        }
        self
    }

    /// Returns this case with the fault at `index` replaced by `fault`.
    fn with_fault(&self, index: usize, fault: Fault) -> Self {
        let mut case = self.clone();
        case.schedule[index].fault = fault;
        case
    }
}

/// Returns the smallest reduction of the fault schedule `case` that still reproduces the failure. The callback `fails`
/// runs several schedules and returns the index of one that failed, or `None` if all passed.
pub(super) async fn minimize(plan: &Plan, case: Case, fails: &mut impl AsyncFnMut(Vec<Case>) -> Option<usize>) -> Case {
    let without_steps = |case: &Case| {
        let schedule = case.schedule.clone();
        case.with_steps
            .then_some(Case {
                schedule,
                with_steps: false,
            })
            .into_iter()
            .collect::<Vec<_>>()
    };
    let mut case = reduce(case, fails, without_steps).await;
    case = remove_faults(case, fails).await;
    case = reduce(case, fails, halve_all).await;
    // A single fault may still be halved when all together cannot, but rarely more than once or twice.
    for index in 0..case.schedule.len() {
        let halve = |case: &Case| {
            let shorter = halve_duration(&case.schedule[index].fault);
            shorter
                .map(|fault| case.with_fault(index, fault))
                .into_iter()
                .collect::<Vec<_>>()
        };
        case = reduce(case, fails, halve).await;
    }
    for index in 0..case.schedule.len() {
        let remove_targets = |case: &Case| {
            let smaller = smaller_faults(plan, &case.schedule[index].fault);
            smaller.into_iter().map(|fault| case.with_fault(index, fault)).collect()
        };
        case = reduce(case, fails, remove_targets).await;
    }
    reduce(case, fails, |case| shift_earlier(case).into_iter().collect::<Vec<_>>()).await
}

/// Repeatedly replaces the fault schedule `case` with a smaller one from `reductions` that still reproduces the
/// failure. Stops when no smaller schedule does.
async fn reduce(
    mut case: Case,
    fails: &mut impl AsyncFnMut(Vec<Case>) -> Option<usize>,
    reductions: impl Fn(&Case) -> Vec<Case>,
) -> Case {
    loop {
        let mut candidates = reductions(&case);
        if candidates.is_empty() {
            return case;
        }
        match fails(candidates.clone()).await {
            Some(index) => case = candidates.swap_remove(index),
            None => return case,
        }
    }
}

/// Removes the faults that are not needed to reproduce the failure, by delta debugging (ddmin; Zeller and Hildebrandt,
/// 2002). If the failure is deterministic, it needs every fault that remains.
async fn remove_faults(mut case: Case, fails: &mut impl AsyncFnMut(Vec<Case>) -> Option<usize>) -> Case {
    let mut parts = 2;
    while case.schedule.len() >= 2 {
        let length = case.schedule.len();
        let chunks: Vec<_> = case.schedule.chunks(length.div_ceil(parts)).collect();
        let count = chunks.len();
        let mut candidates: Vec<_> = chunks.iter().map(|chunk| case.with_schedule(chunk.to_vec())).collect();
        if count > 2 {
            let without = |index: usize| [chunks[..index].concat(), chunks[index + 1..].concat()].concat();
            candidates.extend((0..count).map(|index| case.with_schedule(without(index))));
        }
        match fails(candidates.clone()).await {
            Some(index) => {
                parts = if index < count { 2 } else { count - 1 };
                case = candidates.swap_remove(index);
            }
            None if parts >= length => break,
            None => parts = (parts * 2).min(length),
        }
    }
    case
}

/// Returns a copy of `case` with the duration of each fault halved where possible; empty if no fault can be shortened.
fn halve_all(case: &Case) -> Vec<Case> {
    let mut shorter = case.clone();
    for ScheduledFault { fault, .. } in &mut shorter.schedule {
        if let Some(half) = halve_duration(fault) {
            *fault = half;
        }
    }
    (shorter != *case).then_some(shorter).into_iter().collect()
}

/// Returns the fault with half its duration; `None` if it cannot be shortened.
fn halve_duration(fault: &Fault) -> Option<Fault> {
    let FaultDuration::For(duration) = fault.duration else {
        return None;
    };
    // Round to 10 ms for readability.
    let half = Ms(duration.0 / 2 / 10 * 10);
    (half >= MIN_DURATION).then(|| Fault {
        duration: FaultDuration::For(half),
        ..fault.clone()
    })
}

/// Shifts all faults earlier, so that the first starts at [`EARLIEST_START`]; `None` if it starts no later than that.
fn shift_earlier(case: &Case) -> Option<Case> {
    let by = case.schedule.first()?.at.since(EARLIEST_START);
    let mut earlier = case.clone();
    for scheduled in &mut earlier.schedule {
        scheduled.at = scheduled.at.since(by);
    }
    (by > Ms(0)).then_some(earlier)
}

#[cfg(test)]
mod tests {
    use trialnet_model::{Targets, sample};
    use trialnet_scenario::sample::plan;

    use super::*;

    fn kill(at: u64, nodes: &[usize]) -> ScheduledFault {
        ScheduledFault {
            at: Ms(at),
            fault: sample::fault(
                &format!("chaos-{at}"),
                sample::KILL,
                Targets::Nodes(nodes.iter().map(|node| format!("validator-{node}")).collect()),
                FaultDuration::For(Ms(1_600)),
            ),
        }
    }

    fn seven_node_plan() -> Plan {
        plan("devnode", 7, 2)
    }

    async fn shrunk(schedule: Vec<ScheduledFault>, fails: impl Fn(&Case) -> bool) -> (Case, usize) {
        let mut runs = 0;
        let mut find_failing = async |cases: Vec<Case>| {
            runs += cases.len();
            cases.iter().position(&fails)
        };
        let case = Case {
            schedule,
            with_steps: true,
        };
        let case = minimize(&seven_node_plan(), case, &mut find_failing).await;
        (case, runs)
    }

    /// Returns whether both nodes of a fixed pair are targeted, regardless of any others.
    fn targets_pair(case: &Case) -> bool {
        let is_targeted = |node: &str| {
            let is_targeted =
                |scheduled: &ScheduledFault| scheduled.fault.targets.nodes().iter().any(|name| name == node);
            case.schedule.iter().any(is_targeted)
        };
        is_targeted("validator-1") && is_targeted("validator-4")
    }

    #[tokio::test]
    async fn a_long_schedule_shrinks_to_the_pair() {
        let schedule: Vec<ScheduledFault> = (0..20).map(|n| kill(1_000 + 100 * n, &[n as usize % 7])).collect();
        let (case, runs) = shrunk(schedule, targets_pair).await;
        assert_eq!(case.schedule.len(), 2);
        assert!(!case.with_steps && targets_pair(&case));
        assert!(
            case.schedule
                .iter()
                .all(|scheduled| scheduled.fault.duration == FaultDuration::For(MIN_DURATION))
        );
        assert_eq!(case.schedule[0].at, EARLIEST_START);
        assert!(runs < 100, "{runs} runs");
    }

    #[tokio::test]
    async fn nodes_that_do_not_matter_are_dropped() {
        let (case, _) = shrunk(vec![kill(1_000, &[0, 1, 2, 4, 6])], targets_pair).await;
        assert_eq!(case.schedule[0].fault.targets.nodes(), ["validator-1", "validator-4"]);
    }

    #[tokio::test]
    async fn parts_that_cause_the_failure_are_kept() {
        let schedule = vec![kill(700, &[1]), kill(900, &[4])];
        let with_steps = |case: &Case| case.with_steps && targets_pair(case) && case.schedule[0].at == Ms(700);
        let (case, _) = shrunk(schedule.clone(), with_steps).await;
        assert!(case.with_steps);
        assert_eq!(case.schedule[0].at, Ms(700));
        let never = |_: &Case| false;
        let (case, _) = shrunk(schedule.clone(), never).await;
        assert_eq!(case.schedule, schedule);
    }
}
