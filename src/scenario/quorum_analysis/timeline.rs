//! The time intervals in which each fault of a plan may be active.
//!
//! The start and the end of each step are reference points, with a known minimum and maximum time between any two of
//! them. All other events (the start and end of a fault, a voting power change) are expressed relative to these points.

mod segments;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;

use trialnet_model::quorum::{Effect, ExpectedLiveness, NetworkModel, QuorumAnalysis, evaluate};
use trialnet_model::{Action, Ms, Plan, Step};

use super::durations::delay;

/// A time in milliseconds that stands for "never". It is small enough that a sum of several does not overflow.
pub(super) const FOREVER: i64 = i64::MAX / 16;

/// Converts a duration to signed milliseconds, capped at [`FOREVER`].
pub(super) fn millis(duration: Ms) -> i64 {
    i64::try_from(duration.0).unwrap_or(FOREVER).min(FOREVER)
}

/// A position in the step sequence, such as the start of a step, from which the quorum analysis makes predictions. It
/// also determines which steps' faults the predictions include.
#[derive(Clone, Copy, Debug)]
pub(super) struct Viewpoint {
    /// The position in the step sequence: 0 is network readiness; step `n` starts at `2n + 1` and ends at `2n + 2`.
    point: usize,
    /// Predictions include only the faults of steps with an index below this one.
    horizon: usize,
    /// The index of the background step whose outcome is being predicted, if any. To avoid circular reasoning, the
    /// prediction does not assume that `expect.recovery` steps from this index on have passed.
    checked_step: Option<usize>,
}

impl Viewpoint {
    /// Returns the point at which the network becomes ready, before the first step.
    pub(super) const fn start() -> Self {
        Self {
            point: 0,
            ..Self::before(0)
        }
    }

    /// Returns the point at which the step at index `step` starts, after its `when` condition is met.
    pub(super) const fn before(step: usize) -> Self {
        Self {
            point: 2 * step + 1,
            horizon: step,
            checked_step: None,
        }
    }

    /// Returns the point at which `step` begins to wait for its `when` condition. Predictions from this point include
    /// the same faults as with [`Self::during`].
    pub(super) const fn waiting(step: &Step) -> Self {
        Self {
            point: 2 * step.index,
            ..Self::during(step)
        }
    }

    /// Returns the point at which the step at index `step` has finished.
    pub(super) const fn after(step: usize) -> Self {
        Self {
            point: 2 * step + 2,
            ..Self::before(step + 1)
        }
    }

    /// Returns the point at which `step` starts. The predictions from this point include the faults of earlier steps
    /// and, if `step` runs in the background, also the faults of later steps.
    pub(super) const fn during(step: &Step) -> Self {
        let mut view = Self::before(step.index);
        if step.background {
            view.horizon = usize::MAX;
            view.checked_step = Some(step.index);
        }
        view
    }
}

/// Whether a fault is active at a point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Inactive,
    Possibly,
    Certainly,
}

/// The prediction of whether the chain makes progress at one point in time, with its best and worst case.
#[derive(Clone, Debug)]
pub(super) struct Outlook {
    pub(super) liveness: ExpectedLiveness,
    /// The quorum calculation if only the faults that are certainly active are active.
    pub(super) best_case: QuorumAnalysis,
    /// The quorum calculation if every fault that may be active is active.
    pub(super) worst_case: QuorumAnalysis,
    /// The indices of the [`Segment`]s (faults, upgrades and unstarted nodes) that certainly affect the quorum.
    pub(super) certain: Vec<usize>,
    /// The indices of the [`Segment`]s (faults, upgrades and unstarted nodes) that may or may not affect the quorum.
    pub(super) possible: Vec<usize>,
}

impl Outlook {
    /// Returns the indices of the [`Segment`]s (faults, upgrades and unstarted nodes) that may affect the quorum,
    /// including those that certainly do.
    pub(super) fn segments(&self) -> Vec<usize> {
        [self.certain.as_slice(), self.possible.as_slice()].concat()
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

/// A period in which the quorum is affected: by a fault on some or all of its targets, by an upgrade, or by a node that
/// has not started.
struct Segment {
    /// The index of the fault, upgrade or `validators` step that causes this period; `None` for a node that has not
    /// started.
    step: Option<usize>,
    effects: Vec<Effect>,
    /// `true` if the `effects` on the quorum certainly apply during this period; `false` if the targets may keep
    /// voting.
    certain: bool,
    /// The earliest and latest position in the step sequence ([`Viewpoint::point`]) at which this period begins; `None`
    /// if it begins before the first step.
    begins: Option<(usize, usize)>,
    /// The events that can end this period. The period ends at the first of them.
    ends: Vec<EndEvent>,
}

/// An event that ends the effect of a fault, an upgrade or an unstarted node on the quorum, such as a `heal` step.
struct EndEvent {
    /// The index of the step that causes the event. If a fault expires, this is the step that injected it.
    step: usize,
    cause: EndCause,
    /// The earliest time of the event: a position in the step sequence ([`Viewpoint::point`]) and the milliseconds
    /// after it. `None` if the event only sets the latest time by which the fault has ended.
    earliest: Option<(usize, i64)>,
    latest: (usize, i64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EndCause {
    /// The fault's duration elapses, or the upgrade or restart finishes.
    Time,
    /// Another step, such as `heal` or `start`, ends the fault.
    Step,
    /// The `expect.recovery` step with this index passes, which implies that the fault has ended.
    Recovery(usize),
}

pub(super) struct Timeline<'a> {
    plan: &'a Plan,
    /// The network's voting powers and links over time: element `n` is the network after `n` voting power changes.
    nets: Vec<NetworkModel>,
    /// For each voting power change, in order, the index of the step that makes it.
    changes: Vec<usize>,
    segments: Vec<Segment>,
    /// For each start and end of a step, the minimum and maximum milliseconds since the network became ready. Indexed
    /// by [`Viewpoint::point`].
    point_times: Vec<(i64, i64)>,
    /// The worst moments of the chaos schedule. Each lists the effects on the quorum of the faults that are active
    /// together, and none is empty.
    chaos_effects: Vec<Vec<Effect>>,
    cache: RefCell<HashMap<CacheKey, QuorumAnalysis>>,
}

/// Identifies a cached quorum calculation: the validator set, the active chaos faults (if any) and the steps' active
/// faults. They are indices into the [`Timeline`] fields `nets`, `chaos_effects` and `segments`, respectively.
type CacheKey = (usize, Option<usize>, Vec<usize>);

impl<'a> Timeline<'a> {
    /// Predicts whether the chain makes progress `offset` milliseconds after `view`, such as the start of a step.
    pub(super) fn outlook(&self, view: Viewpoint, offset: i64) -> Outlook {
        self.evaluate_at(view, offset, &self.activities(view, offset, None))
    }

    /// Predicts whether the chain makes progress at the start of a step.
    pub(super) fn before(&self, step: usize) -> Outlook {
        self.outlook(Viewpoint::before(step), 0)
    }

    /// Predicts whether the chain makes progress at the end of a step.
    pub(super) fn after(&self, step: usize) -> Outlook {
        self.outlook(Viewpoint::after(step), 0)
    }

    /// Returns, for each period that affects the quorum ([`Segment`]), whether it is active `offset` milliseconds after
    /// the point `view`. `forced` overrides the result for the periods of one step, as (step index, result).
    fn activities(&self, view: Viewpoint, offset: i64, forced: Option<(usize, Activity)>) -> Vec<Activity> {
        let activity = |segment: &Segment| match forced {
            Some((step, activity)) if segment.step == Some(step) => activity,
            _ => self.segment_activity(segment, view, offset),
        };
        self.segments.iter().map(activity).collect()
    }

    /// Predicts whether the chain makes progress while the restart or upgrade at index `step` keeps its nodes down.
    pub(super) fn during(&self, step: usize) -> Outlook {
        let view = Viewpoint::before(step);
        self.evaluate_at(view, 0, &self.activities(view, 0, Some((step, Activity::Certainly))))
    }

    /// Returns the number of voting power changes that the steps before index `step` make. The element of `nets` at
    /// this index is the network at the start of that step.
    fn changes_before(&self, step: usize) -> usize {
        self.changes.iter().filter(|change| **change < step).count()
    }

    /// Returns the periods in which the fault, upgrade or validator change at index `step` affects the quorum.
    fn segments_of(&self, step: usize) -> impl Iterator<Item = &Segment> {
        self.segments.iter().filter(move |segment| segment.step == Some(step))
    }

    fn segments_at(&self, indices: &[usize]) -> impl Iterator<Item = &Segment> {
        indices.iter().map(|index| &self.segments[*index])
    }

    /// Predicts whether the chain makes progress once the first `done` voting power changes of a step have taken
    /// effect.
    pub(super) fn outlook_after_changes(&self, step: usize, done: usize) -> Outlook {
        let version = self.changes_before(step) + done;
        self.evaluate_versions(version..=version, &self.activities(Viewpoint::before(step), 0, None))
    }

    /// Calculates whether a quorum remains at the point `view` if `effect` is added to all faults that may be active
    /// there.
    pub(super) fn evaluate_with(&self, view: Viewpoint, effect: Effect) -> QuorumAnalysis {
        let (net, mut effects) = self.inputs(view, &self.outlook(view, 0).segments());
        effects.push(effect);
        evaluate(net, &effects)
    }

    /// Returns the network at the point `view`, and the effects of the [`Segment`]s with these indices.
    pub(super) fn inputs(&self, view: Viewpoint, segments: &[usize]) -> (&NetworkModel, Vec<Effect>) {
        let effects = self.segments_at(segments).flat_map(|segment| segment.effects.clone());
        (&self.nets[self.changes_before(view.horizon)], effects.collect())
    }

    /// Predicts whether the chain makes progress once the governance upgrade at index `step` has restarted its nodes.
    /// The upgrade proposal also halts the nodes that the step does not upgrade, and they count as down.
    pub(super) fn outlook_after_proposal(&self, step: usize) -> Outlook {
        let view = Viewpoint::after(step);
        let mut activities = self.activities(view, 0, None);
        // The first segment of an upgrade is its batch.
        if let Some(batch) = self.segments.iter().position(|segment| segment.step == Some(step)) {
            activities[batch] = Activity::Inactive;
        }
        self.evaluate_at(view, 0, &activities)
    }

    /// Checks whether adding a fault of the chaos schedule to the steps' faults may cost the chain its quorum. If so,
    /// returns the quorum calculation as text. Returns `None` if the steps' faults alone may already halt the chain.
    pub(super) fn chaos_conflict(&self, outlook: &Outlook) -> Option<String> {
        if self.chaos_effects.is_empty() || outlook.worst_case.liveness == ExpectedLiveness::MustProgress {
            return None;
        }
        let alone = self.evaluate_cached(0, None, &outlook.segments());
        (alone.liveness == ExpectedLiveness::MustProgress).then(|| outlook.worst_case.explanation.clone())
    }

    /// Splits `from..to` into intervals in which the liveness prediction does not change, as (start, end, prediction).
    ///
    /// Times are in milliseconds after the point `view`. `without` is the step index of a fault to treat as inactive.
    pub(super) fn intervals(
        &self,
        view: Viewpoint,
        from: i64,
        to: i64,
        without: Option<usize>,
    ) -> Vec<(i64, i64, Outlook)> {
        let forced = without.map(|fault| (fault, Activity::Inactive));
        let outlook = |offset| self.evaluate_at(view, offset, &self.activities(view, offset, forced));
        let interval = |pair: &[i64]| (pair[0], pair[1], outlook(pair[0]));
        self.boundaries(view, from, to).windows(2).map(interval).collect()
    }

    /// Splits `from..to` at each time at which the liveness prediction may change, and returns the sorted boundaries.
    /// All times are in milliseconds after the point `view`.
    fn boundaries(&self, view: Viewpoint, from: i64, to: i64) -> Vec<i64> {
        let mut boundaries = BTreeSet::from([from]);
        let is_seen = |segment: &&Segment| segment.step.is_none_or(|step| step < view.horizon);
        for segment in self.segments.iter().filter(is_seen) {
            let (begin, end) = (self.start_range(segment, view), self.end_range(segment, view));
            boundaries.extend([begin.0, begin.1, end.0, end.1]);
        }
        for &step in self.changes.iter().filter(|step| **step < view.horizon) {
            boundaries.extend([
                self.time_between(view, Viewpoint::before(step)).0,
                self.time_between(view, Viewpoint::after(step)).1,
            ]);
        }
        boundaries
            .into_iter()
            .filter(|boundary| (from..to).contains(boundary))
            .chain([to])
            .collect()
    }

    /// Returns the earliest start and the latest end of the expectation in `step`, which lasts `duration`. Both are in
    /// milliseconds after the point that [`Viewpoint::during`] returns for the step.
    pub(super) fn window(&self, step: &Step, duration: Ms) -> (i64, i64) {
        let (from, to) = if step.background { delay(step) } else { (0, 0) };
        (from, to + millis(duration))
    }

    /// Returns the step index of the fault or validator change with this ID.
    pub(super) fn fault_step(&self, id: &str) -> Option<usize> {
        let has_id = |step: &&Step| match &step.action {
            Action::Fault(fault) => fault.id == id,
            Action::Membership(membership) => membership.id == id,
            _ => false,
        };
        self.plan.steps.iter().find(has_id).map(|step| step.index)
    }

    /// Returns whether the fault injected at index `step` is active on any of its targets at the point `view`.
    pub(super) fn fault_activity(&self, step: usize, view: Viewpoint) -> Activity {
        let activity = |segment| self.segment_activity(segment, view, 0);
        self.segments_of(step).map(activity).max().unwrap_or(Activity::Inactive)
    }

    /// Returns the earliest and latest time by which the fault injected at index `step` has ended on all of its
    /// targets, in milliseconds after the point `view`.
    pub(super) fn fault_end(&self, step: usize, view: Viewpoint) -> (i64, i64) {
        let ends = self.segments_of(step).map(|segment| self.end_range(segment, view));
        ends.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
            .unwrap_or((-FOREVER, -FOREVER))
    }

    /// Returns the minimum and maximum time in milliseconds between two points of the step sequence.
    pub(super) fn time_between(&self, from: Viewpoint, to: Viewpoint) -> (i64, i64) {
        self.time_to_point(from, to.point)
    }

    /// Among the fault periods `segments`, finds a fault that may have expired by `offset` milliseconds after the point
    /// `view`, and returns its step index. Skips faults that a step such as `heal` may have ended by then.
    pub(super) fn expiring_fault(&self, segments: &[usize], view: Viewpoint, offset: i64) -> Option<usize> {
        let has_ended = |segment, cause| self.possible_ends(segment, cause, view, offset).next().is_some();
        let mut segments = self.segments_at(segments);
        segments
            .find(|segment| has_ended(*segment, EndCause::Time) && !has_ended(*segment, EndCause::Step))?
            .step
    }

    /// Returns the index of the last step, such as a `heal`, that may have ended one of the fault periods `segments` by
    /// `offset` milliseconds after the point `view`.
    pub(super) fn ended_by_step(&self, segments: &[usize], view: Viewpoint, offset: i64) -> Option<usize> {
        let ends = |segment| self.possible_ends(segment, EndCause::Step, view, offset);
        self.segments_at(segments).flat_map(ends).map(|end| end.step).max()
    }

    /// Returns the events of the kind `cause` that may have ended the fault period `segment` by `offset` milliseconds
    /// after the point `view`.
    fn possible_ends<'s>(
        &self,
        segment: &'s Segment,
        cause: EndCause,
        view: Viewpoint,
        offset: i64,
    ) -> impl Iterator<Item = &'s EndEvent> {
        let ends = segment
            .ends
            .iter()
            .filter(move |end| end.cause == cause && is_visible(end, view));
        ends.filter(move |end| self.earliest(end, view).is_some_and(|at| at <= offset))
    }

    /// Returns the IDs of the faults that cause the periods ([`Segment`]s) with the indices `segments`.
    pub(super) fn fault_ids(&self, segments: &[usize]) -> Vec<&'a str> {
        let steps: BTreeSet<usize> = self.segments_at(segments).filter_map(|segment| segment.step).collect();
        let faults = self.plan.faults().filter(|(step, _)| steps.contains(&step.index));
        faults.map(|(_, fault)| fault.id.as_str()).collect()
    }

    /// Returns the names of the validators that have not started yet, given the indices of the active [`Segment`]s.
    pub(super) fn not_started(&self, segments: &[usize]) -> Vec<&'a str> {
        let segments = self.segments_at(segments).filter(|segment| segment.step.is_none());
        let nodes = segments.filter_map(|segment| match &segment.effects[..] {
            [Effect::Down(nodes)] => Some(nodes),
            _ => None,
        });
        let nodes = nodes.flatten().map(|node| &self.plan.network.nodes[*node]);
        nodes
            .filter(|node| self.plan.ever_validates(node))
            .map(|node| node.name.as_str())
            .collect()
    }

    fn evaluate_at(&self, view: Viewpoint, offset: i64, activities: &[Activity]) -> Outlook {
        let done =
            |step: &&usize| self.time_between(view, Viewpoint::after(**step)).1 <= offset && **step < view.horizon;
        let begun =
            |step: &&usize| self.time_between(view, Viewpoint::before(**step)).0 <= offset && **step < view.horizon;
        let versions = self.changes.iter().filter(done).count()..=self.changes.iter().filter(begun).count();
        self.evaluate_versions(versions, activities)
    }

    /// Predicts whether the chain makes progress when it is unknown which of several validator sets is in effect.
    /// `versions` are the indices of these sets in `nets`. `activities` says, for each [`Segment`], whether it is
    /// active.
    fn evaluate_versions(&self, versions: RangeInclusive<usize>, activities: &[Activity]) -> Outlook {
        let applies =
            |index: &usize| activities[*index] != Activity::Inactive && !self.segments[*index].effects.is_empty();
        // A twin can give a side a quorum, so the best case also includes the twins that only may be running.
        let is_certain = |index: &usize| {
            let segment = &self.segments[*index];
            activities[*index] == Activity::Certainly && segment.certain
                || matches!(segment.effects[..], [Effect::Twinned(_)])
        };
        let all: Vec<usize> = (0..activities.len()).filter(applies).collect();
        let (certain, possible): (Vec<usize>, Vec<usize>) = all.iter().copied().partition(is_certain);
        let best = versions
            .clone()
            .map(|version| self.evaluate_cached(version, None, &certain))
            .max_by_key(|analysis| analysis.liveness);
        // The chaos schedule has fixed times but the steps do not, so any of its effect sets may be active now.
        let moments = (0..self.chaos_effects.len()).map(Some).chain([None]);
        let worst = versions
            .flat_map(|version| moments.clone().map(move |moment| (version, moment)))
            .map(|(version, moment)| self.evaluate_cached(version, moment, &all))
            .min_by_key(|analysis| analysis.liveness);
        let at_best = best.expect("at least one validator set is in effect");
        let at_worst = worst.expect("at least one validator set is in effect");
        let liveness = match (at_best.liveness, at_worst.liveness) {
            (ExpectedLiveness::MustHalt, _) => ExpectedLiveness::MustHalt,
            (_, ExpectedLiveness::MustProgress) => ExpectedLiveness::MustProgress,
            _ => ExpectedLiveness::Undetermined,
        };
        Outlook {
            liveness,
            best_case: at_best,
            worst_case: at_worst,
            certain,
            possible,
        }
    }

    fn evaluate_cached(&self, version: usize, moment: Option<usize>, segments: &[usize]) -> QuorumAnalysis {
        let mut cache = self.cache.borrow_mut();
        let analysis = cache.entry((version, moment, segments.to_vec())).or_insert_with(|| {
            let of_steps = self.segments_at(segments).flat_map(|segment| &segment.effects);
            let of_chaos = moment.into_iter().flat_map(|moment| &self.chaos_effects[moment]);
            let effects: Vec<Effect> = of_steps.chain(of_chaos).cloned().collect();
            evaluate(&self.nets[version], &effects)
        });
        analysis.clone()
    }

    fn segment_activity(&self, segment: &Segment, view: Viewpoint, offset: i64) -> Activity {
        if segment.step.is_some_and(|step| step >= view.horizon) {
            return Activity::Inactive;
        }
        let (begin, end) = (self.start_range(segment, view), self.end_range(segment, view));
        if offset < begin.0 || offset >= end.1 {
            Activity::Inactive
        } else if begin.1 <= offset && offset < end.0 {
            Activity::Certainly
        } else {
            Activity::Possibly
        }
    }

    fn start_range(&self, segment: &Segment, view: Viewpoint) -> (i64, i64) {
        segment.begins.map_or((-FOREVER, -FOREVER), |(from, to)| {
            (self.time_to_point(view, from).0, self.time_to_point(view, to).1)
        })
    }

    fn end_range(&self, segment: &Segment, view: Viewpoint) -> (i64, i64) {
        let mut first = (FOREVER, FOREVER);
        for end in segment.ends.iter().filter(|end| is_visible(end, view)) {
            let (point, plus) = end.latest;
            if plus < FOREVER {
                first.1 = first.1.min(self.time_to_point(view, point).1 + plus);
            }
            first.0 = first.0.min(self.earliest(end, view).unwrap_or(FOREVER));
        }
        (first.0.min(first.1), first.1)
    }

    fn earliest(&self, end: &EndEvent, view: Viewpoint) -> Option<i64> {
        end.earliest
            .map(|(point, plus)| self.time_to_point(view, point).0 + plus)
    }

    fn time_to_point(&self, view: Viewpoint, point: usize) -> (i64, i64) {
        let (from, to) = (self.point_times[view.point], self.point_times[point]);
        if point >= view.point {
            (to.0 - from.0, to.1 - from.1)
        } else {
            (to.1 - from.1, to.0 - from.0)
        }
    }
}

fn is_visible(end: &EndEvent, view: Viewpoint) -> bool {
    let circular =
        matches!((end.cause, view.checked_step), (EndCause::Recovery(recovery), Some(asking)) if recovery >= asking);
    end.step < view.horizon && !circular
}
