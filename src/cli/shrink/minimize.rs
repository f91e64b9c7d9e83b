//! Reduces a fault schedule in stages: fewer faults, then shorter faults, then fewer targets. This module does no I/O:
//! a callback runs each reduced schedule.

use trialnet_model::{FaultDuration, Ms, Plan, ScheduledFault};
use trialnet_scenario::fault_text::smaller_faults;

/// The shortest duration to which a fault is reduced. A shorter fault could end before its effect is verified.
const MIN_DURATION: Ms = Ms(200);
/// The start time to which [`shift_earlier`] moves the first fault, measured from when the network is ready.
const EARLIEST_START: Ms = Ms(500);

/// A chaos schedule to try while searching for the smallest one that reproduces a failure.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Case {
    pub(super) schedule: Vec<ScheduledFault>,
    /// Whether the original scenario's steps run alongside the fault schedule.
    pub(super) with_steps: bool,
}

/// Reduces `case` as far as it still fails. `fails` runs the given candidates and returns the index of one that failed,
/// or `None` if all passed.
pub(super) async fn minimize(plan: &Plan, case: Case, fails: &mut impl AsyncFnMut(Vec<Case>) -> Option<usize>) -> Case {
    let mut case = case;
    let without_steps = Case {
        with_steps: false,
        ..case.clone()
    };
    if fails(vec![without_steps.clone()]).await.is_some() {
        case = without_steps;
    }
    case.schedule = remove_faults(&case, fails).await;
    case.schedule = shorten_faults(&case, fails).await;
    case.schedule = remove_targets(plan, &case, fails).await;
    if let Some(schedule) = shift_earlier(&case.schedule) {
        let sooner = Case {
            schedule,
            ..case.clone()
        };
        if fails(vec![sooner.clone()]).await.is_some() {
            return sooner;
        }
    }
    case
}

/// Removes faults by delta debugging (ddmin; Zeller and Hildebrandt, "Simplifying and isolating failure-inducing
/// input", 2002). If the failure is deterministic, no single fault of the result can be removed.
async fn remove_faults(case: &Case, fails: &mut impl AsyncFnMut(Vec<Case>) -> Option<usize>) -> Vec<ScheduledFault> {
    let mut list = case.schedule.clone();
    let mut parts = 2;
    while list.len() >= 2 {
        let size = list.len().div_ceil(parts);
        let chunks: Vec<Vec<ScheduledFault>> = list.chunks(size).map(<[ScheduledFault]>::to_vec).collect();
        let rests = (0..chunks.len()).map(|left_out| {
            let kept = chunks.iter().enumerate().filter(|(at, _)| *at != left_out);
            kept.flat_map(|(_, chunk)| chunk.clone()).collect::<Vec<_>>()
        });
        let mut tried: Vec<Vec<ScheduledFault>> = chunks.clone();
        if chunks.len() > 2 {
            tried.extend(rests);
        }
        let cases = tried.iter().map(|schedule| Case {
            schedule: schedule.clone(),
            ..case.clone()
        });
        match fails(cases.collect()).await {
            Some(at) => {
                parts = if at < chunks.len() {
                    2
                } else {
                    (chunks.len() - 1).max(2)
                };
                list.clone_from(&tried[at]);
            }
            None if parts >= list.len() => break,
            None => parts = (parts * 2).min(list.len()),
        }
    }
    list
}

/// Halves the fault durations while the schedule still fails: first all together, then one at a time.
async fn shorten_faults(case: &Case, fails: &mut impl AsyncFnMut(Vec<Case>) -> Option<usize>) -> Vec<ScheduledFault> {
    let mut list = case.schedule.clone();
    loop {
        let all: Vec<ScheduledFault> = list
            .iter()
            .map(|scheduled| halve_duration(scheduled).unwrap_or_else(|| scheduled.clone()))
            .collect();
        let tried = Case {
            schedule: all.clone(),
            ..case.clone()
        };
        if all == list || fails(vec![tried]).await.is_none() {
            break;
        }
        list = all;
    }
    for at in 0..list.len() {
        // A single fault may still be halved when all together cannot, but rarely more than once or twice.
        while let Some(half) = halve_duration(&list[at]) {
            let mut schedule = list.clone();
            schedule[at] = half;
            let tried = Case {
                schedule: schedule.clone(),
                ..case.clone()
            };
            if fails(vec![tried]).await.is_none() {
                break;
            }
            list = schedule;
        }
    }
    list
}

/// Removes target nodes from faults that have several, while the schedule still fails.
async fn remove_targets(
    plan: &Plan,
    case: &Case,
    fails: &mut impl AsyncFnMut(Vec<Case>) -> Option<usize>,
) -> Vec<ScheduledFault> {
    let mut list = case.schedule.clone();
    for at in 0..list.len() {
        loop {
            let smaller = smaller_faults(plan, &list[at].fault);
            if smaller.is_empty() {
                break;
            }
            let schedules: Vec<Vec<ScheduledFault>> = smaller
                .into_iter()
                .map(|fault| {
                    let mut schedule = list.clone();
                    schedule[at].fault = fault;
                    schedule
                })
                .collect();
            let cases = schedules.iter().map(|schedule| Case {
                schedule: schedule.clone(),
                ..case.clone()
            });
            match fails(cases.collect()).await {
                Some(which) => list.clone_from(&schedules[which]),
                None => break,
            }
        }
    }
    list
}

/// Returns the fault with half its duration; `None` if it cannot be shortened.
fn halve_duration(scheduled: &ScheduledFault) -> Option<ScheduledFault> {
    let FaultDuration::For(duration) = scheduled.fault.duration else {
        return None;
    };
    // Round to 10 ms for readability.
    let half = Ms(duration.0 / 2 / 10 * 10);
    (half >= MIN_DURATION).then(|| {
        let mut scheduled = scheduled.clone();
        scheduled.fault.duration = FaultDuration::For(half);
        scheduled
    })
}

/// Shifts all faults earlier, so that the first starts at [`EARLIEST_START`]; `None` if it starts no later than that.
fn shift_earlier(schedule: &[ScheduledFault]) -> Option<Vec<ScheduledFault>> {
    let by = schedule.first()?.at.since(EARLIEST_START);
    (by > Ms(0)).then(|| {
        let earlier = |scheduled: &ScheduledFault| ScheduledFault {
            at: scheduled.at.since(by),
            fault: scheduled.fault.clone(),
        };
        schedule.iter().map(earlier).collect()
    })
}

#[cfg(test)]
mod tests {
    use trialnet_chain::sample::plan;
    use trialnet_model::{Targets, sample};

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
