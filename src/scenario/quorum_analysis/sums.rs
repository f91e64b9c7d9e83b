//! The quorum calculation at each point of a plan, for the best and the worst case.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::RangeInclusive;

use trialnet_model::fault::timeline::{Activity, Point};
use trialnet_model::quorum::effects::nets_of;
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, NetworkModel, QuorumAnalysis, evaluate};
use trialnet_model::{Fault, Plan, Step};

use super::outages::{Cause, Outage, Outages, find_outages};
use crate::chaos::peak_effects;

/// Whether the chain makes progress at one point of the plan.
#[derive(Clone, Debug)]
pub(super) struct Outlook {
    pub(super) liveness: ExpectedLiveness,
    /// The quorum calculation with only the `certain` outages.
    pub(super) best_case: QuorumAnalysis,
    /// The quorum calculation with all outages that may be active, and the worst moment of the chaos schedule.
    pub(super) worst_case: QuorumAnalysis,
    /// The indices of the outages that certainly affect the quorum.
    pub(super) certain: Vec<usize>,
    /// The indices of the outages that may or may not affect the quorum.
    pub(super) possible: Vec<usize>,
    /// The number of voting power changes that have taken effect.
    changes: usize,
}

impl Outlook {
    /// Returns the indices of the certain and the possible outages, in step order.
    pub(super) fn outages(&self) -> Vec<usize> {
        let mut all = [self.certain.as_slice(), self.possible.as_slice()].concat();
        all.sort_unstable();
        all
    }

    /// Returns whether progress is unpredictable even if only the certainly active faults are counted. The uncertainty
    /// is then not caused by the timing of the steps.
    pub(super) fn is_inherently_undetermined(&self) -> bool {
        self.liveness == ExpectedLiveness::Undetermined && self.best_case.liveness == ExpectedLiveness::Undetermined
    }

    pub(super) fn explanation(&self) -> &str {
        match self.liveness {
            ExpectedLiveness::MustProgress => &self.worst_case.explanation,
            ExpectedLiveness::MustHalt | ExpectedLiveness::Undetermined => &self.best_case.explanation,
        }
    }
}

/// Calculates the [`Outlook`] at any point of a plan.
pub(super) struct QuorumSums<'a> {
    plan: &'a Plan,
    /// Element `n` is the network after `n` voting power changes.
    nets: Vec<NetworkModel>,
    /// The point at which each voting power change has taken effect.
    changes: Vec<Point>,
    outages: Outages<'a>,
    /// For each outage, the first one that has the same effects.
    first_alike: Vec<usize>,
    /// The worst moments of the chaos schedule, each as the effects of the faults that are active together.
    chaos_effects: Vec<Vec<Effect>>,
    cache: RefCell<HashMap<CacheKey, QuorumAnalysis>>,
}

/// Indices into the [`QuorumSums`] fields `nets`, `chaos_effects` and `outages`.
type CacheKey = (usize, Option<usize>, Vec<usize>);

impl<'a> QuorumSums<'a> {
    pub(super) fn new(plan: &'a Plan, consensus: ConsensusModel) -> Self {
        let nets = nets_of(plan, consensus);
        let changes: Vec<Point> = plan
            .power_changes()
            .map(|(step, ..)| Point::after(step.index))
            .collect();
        let outages = find_outages(plan, |point| &nets[count_power_changes(&changes, point)]);
        Self {
            plan,
            nets,
            changes,
            first_alike: find_first_alike(&outages),
            outages,
            chaos_effects: worst_chaos_effects(plan),
            cache: RefCell::default(),
        }
    }

    pub(super) fn at(&self, point: Point) -> Outlook {
        self.assuming(point, |outage| outage.activity(point))
    }

    /// Returns the outlook at the start of the step with this index.
    pub(super) fn before(&self, step: usize) -> Outlook {
        self.at(Point::before(step))
    }

    /// Returns the outlook at the end of the step with this index.
    pub(super) fn after(&self, step: usize) -> Outlook {
        self.at(Point::after(step))
    }

    /// Returns the outlook with the voting powers at `point`, if each outage that may be active there has this `activity`.
    pub(super) fn assuming(&self, point: Point, activity: impl Fn(&Outage<'_>) -> Activity) -> Outlook {
        self.calculate(point, 0, activity)
    }

    /// Returns the outlook at `point` without the outages that `is_ignored` accepts.
    pub(super) fn without(&self, point: Point, is_ignored: impl Fn(&Outage<'_>) -> bool) -> Outlook {
        self.assuming(point, |outage| {
            if is_ignored(outage) {
                Activity::Inactive
            } else {
                outage.activity(point)
            }
        })
    }

    /// Returns the outlook once the first `done` voting power changes of a step have taken effect.
    pub(super) fn after_changes(&self, step: usize, done: usize) -> Outlook {
        let point = Point::before(step);
        self.calculate(point, done, |outage| outage.activity(point))
    }

    /// Returns the indices of the steps at whose start `step` may be running: its own and, for a background step, those
    /// up to its `join`. The index after the last step stands for the end of the run.
    pub(super) fn concurrent_steps(&self, step: &Step) -> RangeInclusive<usize> {
        step.index..=self.plan.completion(step).step.min(self.plan.steps.len())
    }

    /// Returns the network of `outlook`, and the effects of the outages with these indices.
    pub(super) fn inputs(&self, outlook: &Outlook, outages: &[usize]) -> (&NetworkModel, Vec<Effect>) {
        (&self.nets[outlook.changes], self.effects(outages))
    }

    /// Returns whether a double signer may run in `outlook`.
    pub(super) fn has_double_signer(&self, outlook: &Outlook) -> bool {
        let outages = outlook.certain.iter().chain(&outlook.possible);
        let mut effects = outages.flat_map(|index| &self.outages[*index].effects);
        effects.any(|effect| matches!(effect, Effect::DoubleSigning(_)))
    }

    /// Checks whether adding a fault of the chaos schedule to the steps' faults may cost the chain its quorum. If so,
    /// returns the quorum calculation as text. Returns `None` if the steps' faults alone may already halt the chain.
    pub(super) fn chaos_conflict(&self, outlook: &Outlook) -> Option<String> {
        if self.chaos_effects.is_empty() || outlook.worst_case.liveness == ExpectedLiveness::MustProgress {
            return None;
        }
        let alone = self.evaluate_cached(outlook.changes, None, &outlook.outages());
        (alone.liveness == ExpectedLiveness::MustProgress).then(|| outlook.worst_case.explanation.clone())
    }

    /// Returns whether the fault `id` is active on any of its targets at the start of the step with this index.
    pub(super) fn fault_activity(&self, id: &str, step: usize) -> Activity {
        let point = Point::before(step);
        let active = self
            .outages
            .active_at(point)
            .into_iter()
            .map(|index| &self.outages[index]);
        let activities = active
            .filter(|outage| outage.is_of(id))
            .map(|outage| outage.activity(point));
        activities.max().unwrap_or(Activity::Inactive)
    }

    /// Returns the faults that have at least this `activity` at the start of the step with this index, in step order.
    /// Each comes with the index of the step that injects it.
    pub(super) fn faults_before(&self, step: usize, activity: Activity) -> Vec<(usize, &'a Fault)> {
        let point = Point::before(step);
        let mut faults = Vec::new();
        for index in self.outages.active_at(point) {
            let outage = &self.outages[index];
            if let Some(fault) = outage.fault()
                && outage.activity(point) >= activity
            {
                faults.push((outage.interval.begins.step, fault));
            }
        }
        faults.dedup_by_key(|(injection, _)| *injection);
        faults
    }

    /// Whether the fault `id` is certainly active for as long as `step` runs.
    pub(super) fn is_active_throughout(&self, id: &str, step: &Step) -> bool {
        self.concurrent_steps(step)
            .all(|index| self.fault_activity(id, index) == Activity::Certainly)
    }

    /// Returns the faults that cause the outages with these indices.
    pub(super) fn faults(&self, outages: &[usize]) -> Vec<&'a Fault> {
        let mut faults: Vec<&Fault> = outages
            .iter()
            .filter_map(|index| self.outages[*index].fault())
            .collect();
        faults.dedup_by(|one, other| one.id == other.id);
        faults
    }

    pub(super) fn fault_ids(&self, outages: &[usize]) -> Vec<&'a str> {
        self.faults(outages)
            .into_iter()
            .map(|fault| fault.id.as_str())
            .collect()
    }

    /// Returns the names of the unstarted validators among the outages with these indices.
    pub(super) fn not_started(&self, outages: &[usize]) -> Vec<&'a str> {
        let mut names = Vec::new();
        for index in outages {
            if let Cause::NotStarted(node) = self.outages[*index].cause
                && self.plan.ever_validates(node)
            {
                names.push(node.name.as_str());
            }
        }
        names
    }

    /// Returns the outlook at `point`, after `further_changes` more voting power changes.
    fn calculate(&self, point: Point, further_changes: usize, activity: impl Fn(&Outage<'_>) -> Activity) -> Outlook {
        let changes = count_power_changes(&self.changes, point) + further_changes;
        let mut certain = Vec::new();
        let mut possible = Vec::new();
        for index in self.outages.active_at(point) {
            let outage = &self.outages[index];
            match (activity(outage), &outage.effects[..]) {
                (Activity::Inactive, _) | (_, []) => {}
                (Activity::Certainly, _) if outage.is_effective => certain.push(index),
                // A double signer can give a side a quorum, so the best case includes those that only may be running.
                (_, [Effect::DoubleSigning(_)]) => certain.push(index),
                _ => possible.push(index),
            }
        }
        let best_case = self.evaluate_cached(changes, None, &certain);
        // The chaos schedule has fixed times but the steps do not, so any of its moments may coincide with this point.
        let all = [certain.as_slice(), possible.as_slice()].concat();
        let moments = (0..self.chaos_effects.len()).map(Some).chain([None]);
        let worst_case = moments
            .map(|moment| self.evaluate_cached(changes, moment, &all))
            .min_by_key(|analysis| analysis.liveness)
            .expect("there is always the moment without chaos faults");
        let liveness = match (best_case.liveness, worst_case.liveness) {
            (ExpectedLiveness::MustHalt, _) => ExpectedLiveness::MustHalt,
            (_, ExpectedLiveness::MustProgress) => ExpectedLiveness::MustProgress,
            _ => ExpectedLiveness::Undetermined,
        };
        Outlook {
            liveness,
            best_case,
            worst_case,
            certain,
            possible,
            changes,
        }
    }

    fn evaluate_cached(&self, changes: usize, moment: Option<usize>, outages: &[usize]) -> QuorumAnalysis {
        // A long scenario repeats few faults, and a node that is down twice is as down as once.
        let mut distinct = Vec::new();
        for first in outages.iter().map(|index| self.first_alike[*index]) {
            if !distinct.contains(&first) {
                distinct.push(first);
            }
        }
        let mut cache = self.cache.borrow_mut();
        let analysis = cache
            .entry((changes, moment, distinct))
            .or_insert_with_key(|(.., distinct)| {
                let mut effects = self.effects(distinct);
                if let Some(moment) = moment {
                    effects.extend_from_slice(&self.chaos_effects[moment]);
                }
                evaluate(&self.nets[changes], &effects)
            });
        analysis.clone()
    }

    fn effects(&self, outages: &[usize]) -> Vec<Effect> {
        outages
            .iter()
            .flat_map(|index| self.outages[*index].effects.clone())
            .collect()
    }
}

/// Returns the number of voting power `changes` that have taken effect at `point`.
fn count_power_changes(changes: &[Point], point: Point) -> usize {
    changes.partition_point(|change| *change <= point)
}

/// Returns for each outage the index of the first one with the same effects. An outage of unknown nodes is like no
/// other, because each may take down different ones.
fn find_first_alike(outages: &[Outage<'_>]) -> Vec<usize> {
    let mut by_effects = HashMap::new();
    let mut first_alike = Vec::new();
    for (index, Outage { effects, .. }) in outages.iter().enumerate() {
        if effects.iter().any(|effect| matches!(effect, Effect::SomeDown { .. })) {
            first_alike.push(index);
        } else {
            first_alike.push(*by_effects.entry(effects).or_insert(index));
        }
    }
    first_alike
}

/// Returns the worst moments of the chaos schedule, each as the combined effects of its faults on the quorum. Returns
/// none with `allow_halt = true`, because the scenario's expectations must then tolerate halts.
fn worst_chaos_effects(plan: &Plan) -> Vec<Vec<Effect>> {
    match &plan.chaos {
        Some(chaos) if !chaos.allow_halt => peak_effects(plan, &chaos.schedule, chaos.margin),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::{FaultDuration, Ms};

    use super::super::tests::mesh;
    use super::*;

    #[test]
    fn a_fault_that_many_steps_repeat_is_calculated_once() {
        let mut plan = mesh(&[10; 4]);
        for number in 0..50 {
            plan = plan.kill(&format!("kill-{number}"), &[0], FaultDuration::For(Ms::secs(1)));
        }
        let sums = QuorumSums::new(&plan.0, ConsensusModel::Bft);
        for step in 0..50 {
            assert_eq!(sums.after(step).liveness, ExpectedLiveness::MustProgress);
        }
        assert_eq!(sums.cache.borrow().len(), 1);
    }
}
