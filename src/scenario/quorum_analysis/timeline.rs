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
use trialnet_model::{Ms, Plan, Step};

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
            horizon: 0,
            checked_step: None,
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
            horizon: step + 1,
            checked_step: None,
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

    /// Predicts whether the chain makes progress at `view`, assuming that the fault of step index `fault` is active.
    pub(super) fn outlook_with(&self, view: Viewpoint, fault: usize) -> Outlook {
        self.evaluate_at(view, 0, &self.activities(view, 0, Some((fault, Activity::Certainly))))
    }

    /// Predicts whether the chain makes progress once the first `done` voting power changes of a step have taken
    /// effect.
    pub(super) fn outlook_after_changes(&self, step: usize, done: usize) -> Outlook {
        let view = Viewpoint::before(step);
        let activities = self.activities(view, 0, None);
        let version = self.changes.iter().filter(|change| **change < step).count() + done;
        self.evaluate_versions(version..=version, &activities)
    }

    /// Calculates the quorum at `view`, assuming that `effect` and all faults that may be active apply together.
    pub(super) fn evaluate_with(&self, view: Viewpoint, effect: Effect) -> QuorumAnalysis {
        let outlook = self.outlook(view, 0);
        let segments = outlook.certain.iter().chain(&outlook.possible);
        let effects = segments.flat_map(|segment| self.segments[*segment].effects.clone());
        let effects: Vec<Effect> = effects.chain([effect]).collect();
        let version = self.changes.iter().filter(|step| **step < view.horizon).count();
        evaluate(&self.nets[version], &effects)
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
        let all: Vec<usize> = outlook.certain.iter().chain(&outlook.possible).copied().collect();
        let alone = self.evaluate_cached(0, None, &all);
        (alone.liveness == ExpectedLiveness::MustProgress).then(|| outlook.worst_case.explanation.clone())
    }

    /// Splits `from..to` (milliseconds after `view`) into intervals with a constant prediction, as (start, end,
    /// prediction).
    pub(super) fn intervals(&self, view: Viewpoint, from: i64, to: i64) -> Vec<(i64, i64, Outlook)> {
        let boundaries = self.boundaries(view, from, to);
        boundaries
            .windows(2)
            .map(|boundary| (boundary[0], boundary[1], self.outlook(view, boundary[0])))
            .collect()
    }

    /// Like [`Self::intervals`], but assumes that the fault injected by step index `fault` is inactive.
    pub(super) fn intervals_without(
        &self,
        view: Viewpoint,
        (from, to): (i64, i64),
        fault: usize,
    ) -> Vec<(i64, i64, Outlook)> {
        let boundaries = self.boundaries(view, from, to);
        let outlook = |boundary: &[i64]| {
            let activities = self.activities(view, boundary[0], Some((fault, Activity::Inactive)));
            (
                boundary[0],
                boundary[1],
                self.evaluate_at(view, boundary[0], &activities),
            )
        };
        boundaries.windows(2).map(outlook).collect()
    }

    /// Returns the times in milliseconds after `view` at which the prediction may change, in order from `from` to `to`.
    fn boundaries(&self, view: Viewpoint, from: i64, to: i64) -> Vec<i64> {
        let mut boundaries = BTreeSet::from([from]);
        for segment in self
            .segments
            .iter()
            .filter(|segment| segment.step.is_none_or(|step| step < view.horizon))
        {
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
        let faults = self.plan.faults().map(|(step, fault)| (step.index, &fault.id));
        let memberships = self
            .plan
            .memberships()
            .map(|(step, membership)| (step.index, &membership.id));
        let mut all = faults.chain(memberships);
        all.find(|(_, known)| *known == id).map(|(step, _)| step)
    }

    /// Returns whether the fault of step index `step` is active on any of its targets, `offset` milliseconds after
    /// `view`.
    pub(super) fn fault_activity(&self, step: usize, view: Viewpoint, offset: i64) -> Activity {
        let segments = self.segments.iter().filter(|segment| segment.step == Some(step));
        segments
            .map(|segment| self.segment_activity(segment, view, offset))
            .max()
            .unwrap_or(Activity::Inactive)
    }

    /// Returns the earliest and latest time, in ms after `view`, by which the fault of `step` has ended on all targets.
    pub(super) fn fault_end(&self, step: usize, view: Viewpoint) -> (i64, i64) {
        let ends = self
            .segments
            .iter()
            .filter(|segment| segment.step == Some(step))
            .map(|segment| self.end_range(segment, view));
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
        let over = |end: &EndEvent| self.earliest(end, view).is_some_and(|at| at <= offset);
        let mut expiring = segments
            .iter()
            .map(|segment| &self.segments[*segment])
            .filter(|segment| {
                let mut ends = segment.ends.iter().filter(|end| is_visible(end, view));
                let by_time = ends.clone().any(|end| end.cause == EndCause::Time && over(end));
                by_time && !ends.any(|end| end.cause == EndCause::Step && over(end))
            });
        expiring.next().and_then(|segment| segment.step)
    }

    /// Returns the index of the last step, such as a `heal`, that may have ended one of `segments` `offset` ms after
    /// `view`.
    pub(super) fn ended_by_step(&self, segments: &[usize], view: Viewpoint, offset: i64) -> Option<usize> {
        let ends = segments
            .iter()
            .flat_map(|segment| &self.segments[*segment].ends)
            .filter(|end| is_visible(end, view));
        let over = ends.filter(|end| self.earliest(end, view).is_some_and(|at| at <= offset));
        over.filter(|end| end.cause == EndCause::Step).map(|end| end.step).max()
    }

    /// Returns the IDs of the faults that the [`Segment`]s with these indices belong to.
    pub(super) fn fault_ids(&self, segments: &[usize]) -> Vec<&'a str> {
        let steps: BTreeSet<usize> = segments
            .iter()
            .filter_map(|segment| self.segments[*segment].step)
            .collect();
        let faults = self.plan.faults().filter(|(step, _)| steps.contains(&step.index));
        faults.map(|(_, fault)| fault.id.as_str()).collect()
    }

    /// Returns the validators that, according to these [`Segment`] indices, still wait for their `start` step.
    pub(super) fn not_started(&self, segments: &[usize]) -> Vec<&'a str> {
        let segments = segments
            .iter()
            .map(|segment| &self.segments[*segment])
            .filter(|segment| segment.step.is_none());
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
        let counts = |segment: usize, activity: Activity| {
            !self.segments[segment].effects.is_empty() && activities[segment] == activity
        };
        let sure = |segment: usize| counts(segment, Activity::Certainly) && self.segments[segment].certain;
        let unsure = |segment: usize| {
            counts(segment, Activity::Possibly)
                || counts(segment, Activity::Certainly) && !self.segments[segment].certain
        };
        let certain: Vec<usize> = (0..activities.len()).filter(|segment| sure(*segment)).collect();
        let possible: Vec<usize> = (0..activities.len()).filter(|segment| unsure(*segment)).collect();
        let all: Vec<usize> = (0..activities.len())
            .filter(|segment| sure(*segment) || unsure(*segment))
            .collect();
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
            let of_steps = segments.iter().flat_map(|segment| &self.segments[*segment].effects);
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
