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

/// An offset in milliseconds that stands for infinity. It is small enough that adding a few does not overflow.
pub(super) const FOREVER: i64 = i64::MAX / 16;

/// Converts a duration to an offset in milliseconds, capped at [`FOREVER`].
pub(super) fn millis(duration: Ms) -> i64 {
    i64::try_from(duration.0).unwrap_or(FOREVER).min(FOREVER)
}

/// A point in the step sequence from which offsets are measured, and the steps whose effects are visible from it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Viewpoint {
    point: usize,
    /// The index of the first step whose effects are ignored; only earlier steps count.
    horizon: usize,
    /// The background step being checked, if any. The analysis must not assume that this step succeeds.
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

    /// The start of a step, after its `when` wait.
    pub(super) const fn before(step: usize) -> Self {
        Self {
            point: 2 * step + 1,
            horizon: step,
            checked_step: None,
        }
    }

    /// The start of a step's `when` wait. It sees the effects of the same steps as [`Self::during`].
    pub(super) const fn waiting(step: &Step) -> Self {
        Self {
            point: 2 * step.index,
            ..Self::during(step)
        }
    }

    /// The end of a step.
    pub(super) const fn after(step: usize) -> Self {
        Self {
            point: 2 * step + 2,
            horizon: step + 1,
            checked_step: None,
        }
    }

    /// The viewpoint of a running step. A background step also sees the effects of later steps.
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
    /// The result with only the certainly active effects.
    pub(super) best_case: QuorumAnalysis,
    /// The result with the possibly active effects added.
    pub(super) worst_case: QuorumAnalysis,
    /// Indices into `Timeline::segments` of the effects that are certainly active.
    pub(super) certain: Vec<usize>,
    /// Indices into `Timeline::segments` of the effects that may or may not be active.
    pub(super) possible: Vec<usize>,
}

impl Outlook {
    /// Returns whether liveness is undetermined even with only the certainly active effects, and so not because of
    /// timing.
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

/// A time span in which something affects the quorum: a fault on all or some of its targets, or a node that has not
/// started.
struct Segment {
    /// The index of the step that injects the fault; `None` for a node that waits for a `start` step.
    step: Option<usize>,
    effects: Vec<Effect>,
    /// Whether the effects are certain while the segment is active.
    certain: bool,
    /// The earliest and latest point of the step sequence at which the segment begins; `None` if active from the start.
    begins: Option<(usize, usize)>,
    /// The events that can end the segment. It ends at whichever occurs first.
    ends: Vec<EndEvent>,
}

/// An event that ends a [`Segment`], such as a fault's expiry or a `heal` step.
struct EndEvent {
    /// The step that ends the segment; the fault's own step if the fault expires.
    step: usize,
    cause: EndCause,
    /// The event's earliest time, as a point of the step sequence and an offset in milliseconds; `None` if unknown.
    earliest: Option<(usize, i64)>,
    latest: (usize, i64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EndCause {
    /// The fault expires.
    Time,
    /// Another step, such as `heal` or `start`, ends the fault.
    Step,
    /// The `expect.recovery` at this step index passes, which implies that the fault has ended.
    Recovery(usize),
}

pub(super) struct Timeline<'a> {
    plan: &'a Plan,
    /// The network model at each stage: element `n` applies after the first `n` voting power changes.
    nets: Vec<NetworkModel>,
    /// The step index of each voting power change.
    changes: Vec<usize>,
    segments: Vec<Segment>,
    /// The minimum and maximum milliseconds from network readiness to each point (start or end of a step).
    point_times: Vec<(i64, i64)>,
    /// The sets of effects that the chaos schedule may have active at any time, excluding the empty set.
    chaos_effects: Vec<Vec<Effect>>,
    cache: RefCell<HashMap<CacheKey, QuorumAnalysis>>,
}

/// The key of a cached quorum calculation: indices into the `nets`, `chaos_effects` and `segments` of a [`Timeline`].
type CacheKey = (usize, Option<usize>, Vec<usize>);

impl<'a> Timeline<'a> {
    /// Predicts whether the chain makes progress `offset` milliseconds after the viewpoint.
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

    /// Returns whether each segment is active `offset` ms after `view`. `forced` overrides one step's segments.
    fn activities(&self, view: Viewpoint, offset: i64, forced: Option<(usize, Activity)>) -> Vec<Activity> {
        let activity = |segment: &Segment| match forced {
            Some((step, activity)) if segment.step == Some(step) => activity,
            _ => self.segment_activity(segment, view, offset),
        };
        self.segments.iter().map(activity).collect()
    }

    /// Predicts liveness at the viewpoint, assuming that the fault of step `fault` is active.
    pub(super) fn outlook_with(&self, view: Viewpoint, fault: usize) -> Outlook {
        self.evaluate_at(view, 0, &self.activities(view, 0, Some((fault, Activity::Certainly))))
    }

    /// Predicts liveness during a step that changes voting powers, after `done` of its changes have taken effect.
    pub(super) fn outlook_after_changes(&self, step: usize, done: usize) -> Outlook {
        let view = Viewpoint::before(step);
        let activities = self.activities(view, 0, None);
        let version = self.changes.iter().filter(|change| **change < step).count() + done;
        self.evaluate_versions(version..=version, &activities)
    }

    /// Calculates the quorum at the viewpoint with all possibly active faults plus `effect`.
    pub(super) fn evaluate_with(&self, view: Viewpoint, effect: Effect) -> QuorumAnalysis {
        let outlook = self.outlook(view, 0);
        let segments = outlook.certain.iter().chain(&outlook.possible);
        let effects = segments.flat_map(|segment| self.segments[*segment].effects.clone());
        let effects: Vec<Effect> = effects.chain([effect]).collect();
        let version = self.changes.iter().filter(|step| **step < view.horizon).count();
        evaluate(&self.nets[version], &effects)
    }

    /// Predicts liveness once the nodes of a governance upgrade are running again, even for a background step. Nodes
    /// that the proposal stops but the step does not upgrade stay down.
    pub(super) fn outlook_after_proposal(&self, step: usize) -> Outlook {
        let view = Viewpoint::after(step);
        let mut activities = self.activities(view, 0, None);
        // The first segment of an upgrade is its batch.
        if let Some(batch) = self.segments.iter().position(|segment| segment.step == Some(step)) {
            activities[batch] = Activity::Inactive;
        }
        self.evaluate_at(view, 0, &activities)
    }

    /// Returns an explanation if the steps' faults alone leave a quorum, but may not when combined with the chaos
    /// schedule.
    pub(super) fn chaos_conflict(&self, outlook: &Outlook) -> Option<String> {
        if self.chaos_effects.is_empty() || outlook.worst_case.liveness == ExpectedLiveness::MustProgress {
            return None;
        }
        let all: Vec<usize> = outlook.certain.iter().chain(&outlook.possible).copied().collect();
        let alone = self.evaluate_cached(0, None, &all);
        (alone.liveness == ExpectedLiveness::MustProgress).then(|| outlook.worst_case.explanation.clone())
    }

    /// Splits `from..to` (milliseconds after `view`) into intervals in which the liveness prediction is constant.
    pub(super) fn intervals(&self, view: Viewpoint, from: i64, to: i64) -> Vec<(i64, i64, Outlook)> {
        let boundaries = self.boundaries(view, from, to);
        boundaries
            .windows(2)
            .map(|boundary| (boundary[0], boundary[1], self.outlook(view, boundary[0])))
            .collect()
    }

    /// Like [`Self::intervals`], but treats the fault of step `fault` as inactive.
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

    /// Returns the milliseconds after `view` at which the liveness prediction may change, including `from` and `to`.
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

    /// Returns the widest span in which a step's expectation is judged, as offsets from the point before the step.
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

    /// Returns whether a step's fault is active on any of its targets, `offset` milliseconds after `view`.
    pub(super) fn fault_activity(&self, step: usize, view: Viewpoint, offset: i64) -> Activity {
        let segments = self.segments.iter().filter(|segment| segment.step == Some(step));
        segments
            .map(|segment| self.segment_activity(segment, view, offset))
            .max()
            .unwrap_or(Activity::Inactive)
    }

    /// Returns the earliest and latest end of a step's fault on its last target, in milliseconds from `view`.
    pub(super) fn fault_end(&self, step: usize, view: Viewpoint) -> (i64, i64) {
        let ends = self
            .segments
            .iter()
            .filter(|segment| segment.step == Some(step))
            .map(|segment| self.end_range(segment, view));
        ends.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
            .unwrap_or((-FOREVER, -FOREVER))
    }

    /// Returns the minimum and maximum time from one viewpoint to another, in milliseconds.
    pub(super) fn time_between(&self, from: Viewpoint, to: Viewpoint) -> (i64, i64) {
        self.time_to_point(from, to.point)
    }

    /// Returns the step of a fault in `segments` that may have expired by `offset` and that no step has ended.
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

    /// Returns the last step that may have ended one of `segments` by `offset`.
    pub(super) fn ended_by_step(&self, segments: &[usize], view: Viewpoint, offset: i64) -> Option<usize> {
        let ends = segments
            .iter()
            .flat_map(|segment| &self.segments[*segment].ends)
            .filter(|end| is_visible(end, view));
        let over = ends.filter(|end| self.earliest(end, view).is_some_and(|at| at <= offset));
        over.filter(|end| end.cause == EndCause::Step).map(|end| end.step).max()
    }

    /// Returns the IDs of the faults that these segments belong to.
    pub(super) fn fault_ids(&self, segments: &[usize]) -> Vec<&'a str> {
        let steps: BTreeSet<usize> = segments
            .iter()
            .filter_map(|segment| self.segments[*segment].step)
            .collect();
        let faults = self.plan.faults().filter(|(step, _)| steps.contains(&step.index));
        faults.map(|(_, fault)| fault.id.as_str()).collect()
    }

    /// Returns the validators that have not started, according to these segments.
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

    /// Predicts liveness over all validator sets that may be in effect. `versions` are their indices into `nets`.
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
        let at_best = best.expect("every completed power change has begun, so the range is not empty");
        let at_worst = worst.expect("every completed power change has begun, so the range is not empty");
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
