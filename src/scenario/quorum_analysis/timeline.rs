//! The time intervals in which each fault of a plan may be active.
//!
//! The step sequence has one point before and one after each step, with a known minimum and maximum time between any
//! two points. All other events (the start and end of a fault, a voting power change) are expressed relative to these
//! points.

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

/// A point in the step sequence at which the quorum analysis makes a prediction, and which steps it takes into account.
#[derive(Clone, Copy, Debug)]
pub(super) struct Viewpoint {
    /// The position in the step sequence: 0 is network readiness; step `n` starts at `2n + 1` and ends at `2n + 2`.
    point: usize,
    /// The number of steps whose faults are taken into account. Steps from this index on are ignored.
    horizon: usize,
    /// The index of the background step that is being checked, if any. The analysis must not assume that it succeeds.
    checked_step: Option<usize>,
}

impl Viewpoint {
    /// The point at which the network becomes ready.
    pub(super) const fn start() -> Self {
        Self {
            point: 0,
            ..Self::before(0)
        }
    }

    /// The start of step index `step`, once its `when` condition is met.
    pub(super) const fn before(step: usize) -> Self {
        Self {
            point: 2 * step + 1,
            horizon: step,
            checked_step: None,
        }
    }

    /// The moment at which a step starts to wait for its `when` condition. Otherwise like [`Self::during`].
    pub(super) const fn waiting(step: &Step) -> Self {
        Self {
            point: 2 * step.index,
            ..Self::during(step)
        }
    }

    /// The moment at which step index `step` has finished.
    pub(super) const fn after(step: usize) -> Self {
        Self {
            point: 2 * step + 2,
            ..Self::before(step + 1)
        }
    }

    /// The start of a step, as seen by the step itself. For a background step, the faults of later steps also count.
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
    /// Returns the indices of all [`Segment`]s that certainly or possibly affect the quorum.
    pub(super) fn segments(&self) -> Vec<usize> {
        [self.certain.as_slice(), self.possible.as_slice()].concat()
    }

    /// Returns whether the prediction is undetermined regardless of timing, that is, with only the certainly active
    /// faults.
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
    /// The index of the step that injects the fault or upgrades; `None` for a node that waits for a `start` step.
    step: Option<usize>,
    effects: Vec<Effect>,
    /// Whether `effects` certainly apply while the segment is active. If false, the targets may keep working.
    certain: bool,
    /// The earliest and latest [`Viewpoint::point`] at which the segment begins; `None` if it begins before the first
    /// step.
    begins: Option<(usize, usize)>,
    /// The events that can end this [`Segment`]. It ends at whichever occurs first.
    ends: Vec<EndEvent>,
}

/// An event that ends a [`Segment`], such as a fault's expiry or a `heal` step.
struct EndEvent {
    /// The index of the step that causes the event. If a fault expires, this is the step that injected it.
    step: usize,
    cause: EndCause,
    /// The earliest time of the event, as ([`Viewpoint::point`], milliseconds after that point); `None` if unknown.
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
    /// The network's voting powers and links over time: element `n` applies after the first `n` voting power changes.
    nets: Vec<NetworkModel>,
    /// For each voting power change, in order, the index of the step that makes it.
    changes: Vec<usize>,
    segments: Vec<Segment>,
    /// The minimum and maximum milliseconds from network readiness to each step's start and end, by
    /// [`Viewpoint::point`].
    point_times: Vec<(i64, i64)>,
    /// The worst cases of the chaos schedule: each is a non-empty set of quorum effects that are active together.
    chaos_effects: Vec<Vec<Effect>>,
    cache: RefCell<HashMap<CacheKey, QuorumAnalysis>>,
}

/// The inputs of a cached quorum calculation, as indices into [`Timeline`]'s `nets`, `chaos_effects` and `segments`.
type CacheKey = (usize, Option<usize>, Vec<usize>);

impl<'a> Timeline<'a> {
    /// Predicts whether the chain makes progress `offset` milliseconds after the point `view` of the step sequence.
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

    /// Returns whether each [`Segment`] is active `offset` ms after `view`. `forced` is a step index and the activity
    /// to assume for that step's segments.
    fn activities(&self, view: Viewpoint, offset: i64, forced: Option<(usize, Activity)>) -> Vec<Activity> {
        let activity = |segment: &Segment| match forced {
            Some((step, activity)) if segment.step == Some(step) => activity,
            _ => self.segment_activity(segment, view, offset),
        };
        self.segments.iter().map(activity).collect()
    }

    /// Predicts whether the chain makes progress while the restart or upgrade of step index `step` has its nodes down.
    pub(super) fn during(&self, step: usize) -> Outlook {
        let view = Viewpoint::before(step);
        self.evaluate_at(view, 0, &self.activities(view, 0, Some((step, Activity::Certainly))))
    }

    /// Returns the number of voting power changes in the steps before index `step`, which is an index into `nets`.
    fn changes_before(&self, step: usize) -> usize {
        self.changes.iter().filter(|change| **change < step).count()
    }

    /// Returns the [`Segment`]s of the fault, upgrade or validator change at step index `step`.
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

    /// Calculates the quorum at `view`, assuming that `effect` and all faults that may be active apply together.
    pub(super) fn evaluate_with(&self, view: Viewpoint, effect: Effect) -> QuorumAnalysis {
        let active = self.outlook(view, 0).segments();
        let effects = self.segments_at(&active).flat_map(|segment| segment.effects.clone());
        let effects: Vec<Effect> = effects.chain([effect]).collect();
        evaluate(&self.nets[self.changes_before(view.horizon)], &effects)
    }

    /// Predicts whether the chain makes progress once the governance upgrade at index `step` has restarted its nodes.
    /// Nodes that the proposal stops but the step does not upgrade stay down.
    pub(super) fn outlook_after_proposal(&self, step: usize) -> Outlook {
        let view = Viewpoint::after(step);
        let mut activities = self.activities(view, 0, None);
        // The first segment of an upgrade is its batch.
        if let Some(batch) = self.segments.iter().position(|segment| segment.step == Some(step)) {
            activities[batch] = Activity::Inactive;
        }
        self.evaluate_at(view, 0, &activities)
    }

    /// Returns the quorum calculation, as text, if the chain keeps its quorum under the steps' faults alone but may
    /// lose it when a fault of the chaos schedule is also active.
    pub(super) fn chaos_conflict(&self, outlook: &Outlook) -> Option<String> {
        if self.chaos_effects.is_empty() || outlook.worst_case.liveness == ExpectedLiveness::MustProgress {
            return None;
        }
        let alone = self.evaluate_cached(0, None, &outlook.segments());
        (alone.liveness == ExpectedLiveness::MustProgress).then(|| outlook.worst_case.explanation.clone())
    }

    /// Splits `from..to` (milliseconds after `view`) into intervals with a constant prediction, as (start, end,
    /// prediction). If `without` is the step index of a fault, assumes that this fault is inactive.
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

    /// Returns the times in milliseconds after `view` at which the prediction may change, in order from `from` to `to`.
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

    /// Returns the earliest start and latest end of an expectation that lasts `duration`, in ms after
    /// [`Viewpoint::during`].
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

    /// Returns whether the fault of step index `step` is active on any of its targets at `view`.
    pub(super) fn fault_activity(&self, step: usize, view: Viewpoint) -> Activity {
        let activity = |segment| self.segment_activity(segment, view, 0);
        self.segments_of(step).map(activity).max().unwrap_or(Activity::Inactive)
    }

    /// Returns the earliest and latest time, in ms after `view`, by which the fault of `step` has ended on all targets.
    pub(super) fn fault_end(&self, step: usize, view: Viewpoint) -> (i64, i64) {
        let ends = self.segments_of(step).map(|segment| self.end_range(segment, view));
        ends.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
            .unwrap_or((-FOREVER, -FOREVER))
    }

    /// Returns the minimum and maximum time in milliseconds between two points of the step sequence.
    pub(super) fn time_between(&self, from: Viewpoint, to: Viewpoint) -> (i64, i64) {
        self.time_to_point(from, to.point)
    }

    /// Returns the step index of a fault in `segments` whose duration may have elapsed `offset` ms after `view`, and
    /// that no step has ended by then.
    pub(super) fn expiring_fault(&self, segments: &[usize], view: Viewpoint, offset: i64) -> Option<usize> {
        let has_ended = |segment, cause| self.possible_ends(segment, cause, view, offset).next().is_some();
        let mut segments = self.segments_at(segments);
        segments
            .find(|segment| has_ended(*segment, EndCause::Time) && !has_ended(*segment, EndCause::Step))?
            .step
    }

    /// Returns the index of the last step, such as a `heal`, that may have ended one of `segments` `offset` ms after
    /// `view`.
    pub(super) fn ended_by_step(&self, segments: &[usize], view: Viewpoint, offset: i64) -> Option<usize> {
        let ends = |segment| self.possible_ends(segment, EndCause::Step, view, offset);
        self.segments_at(segments).flat_map(ends).map(|end| end.step).max()
    }

    /// Returns the events with this cause that may have ended `segment` by `offset` milliseconds after `view`.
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

    /// Returns the IDs of the faults that the [`Segment`]s with these indices belong to.
    pub(super) fn fault_ids(&self, segments: &[usize]) -> Vec<&'a str> {
        let steps: BTreeSet<usize> = self.segments_at(segments).filter_map(|segment| segment.step).collect();
        let faults = self.plan.faults().filter(|(step, _)| steps.contains(&step.index));
        faults.map(|(_, fault)| fault.id.as_str()).collect()
    }

    /// Returns the validators that, according to these [`Segment`] indices, still wait for their `start` step.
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

    /// Predicts whether the chain makes progress with any of the validator sets at the indices `versions` of `nets`.
    /// `activities` says which segments are active.
    fn evaluate_versions(&self, versions: RangeInclusive<usize>, activities: &[Activity]) -> Outlook {
        let applies =
            |index: &usize| activities[*index] != Activity::Inactive && !self.segments[*index].effects.is_empty();
        let is_certain = |index: &usize| activities[*index] == Activity::Certainly && self.segments[*index].certain;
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
