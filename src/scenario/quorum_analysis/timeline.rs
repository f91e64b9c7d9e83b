//! The time intervals in which each fault of a plan may be active.
//!
//! The step sequence has one point before and one after each step, with a known minimum and maximum time between any
//! two points. All other events (the start and end of a fault, a voting power change) are expressed relative to these
//! points.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;

use trialnet_model::effects::nets_of;
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, NetworkModel, QuorumAnalysis, evaluate};
use trialnet_model::upgrade::Upgrade;
use trialnet_model::{
    Action, BLOCKED_DRAIN_TIME, Condition, DRAIN_TIMEOUT, Expect, Fault, FaultDuration, FaultKind, LEADER_TIMEOUT, Ms,
    OUTAGE_TIMEOUT, OnRestart, Plan, REMOVAL_TIMEOUT, Removal, STOP_GRACE, Start, StartCondition, Step, Targets,
    Window,
};

use super::{SHORT_STEP, node_indices, planned_effect};
use crate::chaos::peak_effects;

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
    /// Only steps with a lower index have an effect.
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

    /// The start of a step's `when` wait, with the same horizon as the running step.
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

/// The quorum analysis of one point in time.
#[derive(Clone, Debug)]
pub(super) struct Outlook {
    pub(super) liveness: ExpectedLiveness,
    /// The result with only the certainly active effects.
    pub(super) best_case: QuorumAnalysis,
    /// The result with the possibly active effects added.
    pub(super) worst_case: QuorumAnalysis,
    /// Indices of the segments that are certainly active.
    pub(super) certain: Vec<usize>,
    /// Indices of the segments that are possibly active.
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

/// An effect that is active for a time span: a fault, a fault on a subset of its targets, or a node that has not
/// started.
struct Segment {
    /// The fault's step; `None` for a node that waits for a `start` step.
    step: Option<usize>,
    effect: Option<Effect>,
    /// Whether the effect is certain while the segment is active.
    certain: bool,
    /// The points between which the segment begins; `None` if it is active from the start.
    begins: Option<(usize, usize)>,
    /// The events that can end the segment; the first one does.
    ends: Vec<EndEvent>,
}

/// An event that ends a segment.
struct EndEvent {
    /// The step that ends the segment; the fault's own step if the fault expires.
    step: usize,
    cause: EndCause,
    /// A point and an offset from it in milliseconds; `None` if no earliest time is known.
    earliest: Option<(usize, i64)>,
    latest: (usize, i64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EndCause {
    /// The fault expires.
    Time,
    /// A `heal` or `start` step.
    Step,
    /// The `expect.recovery` at this step index passes, which implies that the fault has ended.
    Recovery(usize),
}

pub(super) struct Timeline<'a> {
    plan: &'a Plan,
    /// The network model after each number of voting power changes, starting with zero.
    nets: Vec<NetworkModel>,
    /// The step index of each voting power change.
    changes: Vec<usize>,
    segments: Vec<Segment>,
    /// The minimum and maximum time from the start to each point, in milliseconds.
    point_times: Vec<(i64, i64)>,
    /// The sets of effects that the chaos schedule may have active at any time, excluding the empty set.
    chaos_effects: Vec<Vec<Effect>>,
    cache: HashMap<(usize, Option<usize>, Vec<usize>), QuorumAnalysis>,
}

impl<'a> Timeline<'a> {
    pub(super) fn new(plan: &'a Plan, consensus: ConsensusModel) -> Self {
        let mut timeline = Self {
            plan,
            nets: nets_of(plan, consensus),
            changes: plan.power_changes().map(|(step, ..)| step.index).collect(),
            segments: Vec::new(),
            point_times: points(plan),
            chaos_effects: worst_chaos_effects(plan),
            cache: HashMap::new(),
        };
        timeline.add_not_started();
        timeline.add_memberships();
        for (step, fault) in plan.faults() {
            timeline.add_fault(step, fault);
            timeline.add_repeats(step, fault);
        }
        for (step, upgrade) in plan.upgrades() {
            timeline.add_upgrade(step, upgrade);
        }
        timeline
    }

    /// Evaluates the time `offset` milliseconds after the viewpoint.
    pub(super) fn outlook(&mut self, view: Viewpoint, offset: i64) -> Outlook {
        let on: Vec<Activity> = self
            .segments
            .iter()
            .map(|segment| self.segment_activity(segment, view, offset))
            .collect();
        self.evaluate_at(view, offset, &on)
    }

    /// Evaluates the viewpoint with the fault of step `fault` forced to be active.
    pub(super) fn outlook_with(&mut self, view: Viewpoint, fault: usize) -> Outlook {
        let forced = |segment: &Segment| {
            if segment.step == Some(fault) {
                Activity::Certainly
            } else {
                self.segment_activity(segment, view, 0)
            }
        };
        let on: Vec<Activity> = self.segments.iter().map(forced).collect();
        self.evaluate_at(view, 0, &on)
    }

    /// Evaluates a step that changes voting powers, after `done` of its changes have taken effect.
    pub(super) fn outlook_after_changes(&mut self, step: usize, done: usize) -> Outlook {
        let view = Viewpoint::before(step);
        let on: Vec<Activity> = self
            .segments
            .iter()
            .map(|segment| self.segment_activity(segment, view, 0))
            .collect();
        let version = self.changes.iter().filter(|change| **change < step).count() + done;
        self.evaluate_versions(version..=version, &on)
    }

    /// Evaluates the worst case at the viewpoint with one additional effect.
    pub(super) fn evaluate_with(&mut self, view: Viewpoint, effect: Effect) -> QuorumAnalysis {
        let outlook = self.outlook(view, 0);
        let segments = outlook.certain.iter().chain(&outlook.possible);
        let effects = segments.filter_map(|segment| self.segments[*segment].effect.clone());
        let effects: Vec<Effect> = effects.chain([effect]).collect();
        let version = self.changes.iter().filter(|step| **step < view.horizon).count();
        evaluate(&self.nets[version], &effects)
    }

    /// Evaluates the time at which the nodes of an upgrade by proposal are running again, even for a background step.
    /// Nodes that the proposal stops but the step does not upgrade stay down.
    pub(super) fn outlook_after_proposal(&mut self, step: usize) -> Outlook {
        let view = Viewpoint::after(step);
        let mut on: Vec<Activity> = self
            .segments
            .iter()
            .map(|segment| self.segment_activity(segment, view, 0))
            .collect();
        // The first segment of an upgrade is its batch.
        if let Some(batch) = self.segments.iter().position(|segment| segment.step == Some(step)) {
            on[batch] = Activity::Inactive;
        }
        self.evaluate_at(view, 0, &on)
    }

    /// Returns an explanation if the steps' faults alone leave a quorum, but may not when combined with the chaos
    /// schedule.
    pub(super) fn chaos_conflict(&mut self, outlook: &Outlook) -> Option<String> {
        if self.chaos_effects.is_empty() || outlook.worst_case.liveness == ExpectedLiveness::MustProgress {
            return None;
        }
        let all: Vec<usize> = outlook.certain.iter().chain(&outlook.possible).copied().collect();
        let alone = self.evaluate_cached(0, None, &all);
        (alone.liveness == ExpectedLiveness::MustProgress).then(|| outlook.worst_case.explanation.clone())
    }

    /// Splits a time span into intervals with a constant outlook.
    pub(super) fn intervals(&mut self, view: Viewpoint, from: i64, to: i64) -> Vec<(i64, i64, Outlook)> {
        let boundaries = self.boundaries(view, from, to);
        boundaries
            .windows(2)
            .map(|boundary| (boundary[0], boundary[1], self.outlook(view, boundary[0])))
            .collect()
    }

    /// Splits a time span into intervals with a constant outlook, treating the fault of step `fault` as inactive.
    pub(super) fn intervals_without(
        &mut self,
        view: Viewpoint,
        (from, to): (i64, i64),
        fault: usize,
    ) -> Vec<(i64, i64, Outlook)> {
        let boundaries = self.boundaries(view, from, to);
        let outlook = |boundary: &[i64]| {
            let on = |segment: &Segment| match segment.step {
                Some(step) if step == fault => Activity::Inactive,
                _ => self.segment_activity(segment, view, boundary[0]),
            };
            let on: Vec<Activity> = self.segments.iter().map(on).collect();
            (boundary[0], boundary[1], self.evaluate_at(view, boundary[0], &on))
        };
        boundaries.windows(2).map(outlook).collect()
    }

    /// Returns the offsets in a span at which the outlook may change, including both ends.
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

    /// Returns whether any segment of a step's fault is active.
    pub(super) fn fault_activity(&self, step: usize, view: Viewpoint, offset: i64) -> Activity {
        let segments = self.segments.iter().filter(|segment| segment.step == Some(step));
        segments
            .map(|segment| self.segment_activity(segment, view, offset))
            .max()
            .unwrap_or(Activity::Inactive)
    }

    /// Returns the earliest and latest end of the last segment of a step's fault.
    pub(super) fn fault_end(&self, step: usize, view: Viewpoint) -> (i64, i64) {
        let ends = self
            .segments
            .iter()
            .filter(|segment| segment.step == Some(step))
            .map(|segment| self.end_range(segment, view));
        ends.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
            .unwrap_or((-FOREVER, -FOREVER))
    }

    /// Returns the minimum and maximum time from one point to another.
    pub(super) fn time_between(&self, from: Viewpoint, to: Viewpoint) -> (i64, i64) {
        self.time_to_point(from, to.point)
    }

    /// Returns the step of a fault in `parts` that may have expired by `offset` and that no step has ended.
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

    /// Returns the last step that may have ended one of `parts` by `offset`.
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
        let nodes = segments.filter_map(|segment| match &segment.effect {
            Some(Effect::Down(nodes)) => Some(nodes),
            _ => None,
        });
        let nodes = nodes.flatten().map(|node| &self.plan.network.nodes[*node]);
        nodes
            .filter(|node| self.plan.ever_validates(node))
            .map(|node| node.name.as_str())
            .collect()
    }

    fn evaluate_at(&mut self, view: Viewpoint, offset: i64, on: &[Activity]) -> Outlook {
        let done =
            |step: &&usize| self.time_between(view, Viewpoint::after(**step)).1 <= offset && **step < view.horizon;
        let begun =
            |step: &&usize| self.time_between(view, Viewpoint::before(**step)).0 <= offset && **step < view.horizon;
        let versions = self.changes.iter().filter(done).count()..=self.changes.iter().filter(begun).count();
        self.evaluate_versions(versions, on)
    }

    /// Evaluates the best and worst case over a range of network versions (indices into `nets`).
    fn evaluate_versions(&mut self, versions: RangeInclusive<usize>, on: &[Activity]) -> Outlook {
        let counts =
            |segment: usize, activity: Activity| self.segments[segment].effect.is_some() && on[segment] == activity;
        let sure = |segment: usize| counts(segment, Activity::Certainly) && self.segments[segment].certain;
        let unsure = |segment: usize| {
            counts(segment, Activity::Possibly)
                || counts(segment, Activity::Certainly) && !self.segments[segment].certain
        };
        let certain: Vec<usize> = (0..on.len()).filter(|segment| sure(*segment)).collect();
        let possible: Vec<usize> = (0..on.len()).filter(|segment| unsure(*segment)).collect();
        let all: Vec<usize> = (0..on.len())
            .filter(|segment| sure(*segment) || unsure(*segment))
            .collect();
        let best = versions
            .clone()
            .map(|version| self.evaluate_cached(version, None, &certain))
            .max_by_key(|analysis| rank(analysis.liveness));
        // The chaos schedule has fixed times but the steps do not, so any of its effect sets may be active now.
        let moments = (0..self.chaos_effects.len()).map(Some).chain([None]);
        let worst = versions
            .flat_map(|version| moments.clone().map(move |moment| (version, moment)))
            .map(|(version, moment)| self.evaluate_cached(version, moment, &all))
            .min_by_key(|analysis| rank(analysis.liveness));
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

    fn evaluate_cached(&mut self, version: usize, moment: Option<usize>, segments: &[usize]) -> QuorumAnalysis {
        let Self {
            nets,
            segments: all,
            chaos_effects: effects_by_moment,
            cache,
            ..
        } = self;
        let analysis = cache.entry((version, moment, segments.to_vec())).or_insert_with(|| {
            let of_steps = segments.iter().filter_map(|segment| all[*segment].effect.clone());
            let of_chaos = moment.into_iter().flat_map(|moment| effects_by_moment[moment].clone());
            let effects: Vec<Effect> = of_steps.chain(of_chaos).collect();
            evaluate(&nets[version], &effects)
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

    /// Adds a segment for each validator change. It never ends and takes no node down.
    fn add_memberships(&mut self) {
        for (step, _) in self.plan.memberships() {
            self.segments.push(Segment {
                step: Some(step.index),
                effect: None,
                certain: true,
                begins: Some((Viewpoint::before(step.index).point, Viewpoint::after(step.index).point)),
                ends: Vec::new(),
            });
        }
    }

    fn add_not_started(&mut self) {
        for (index, node) in self.plan.network.nodes.iter().enumerate() {
            if node.start == Start::Manual {
                let started = self.next_start(&node.name, 0);
                self.segments.push(Segment {
                    step: None,
                    effect: Some(Effect::Down(BTreeSet::from([index]))),
                    certain: true,
                    begins: None,
                    ends: started.map(ended_by).into_iter().collect(),
                });
            }
        }
    }

    /// Returns the network model at the start of a step.
    fn net_at(&self, step: usize) -> &NetworkModel {
        &self.nets[self.changes.iter().filter(|change| **change < step).count()]
    }

    fn add_fault(&mut self, step: &Step, fault: &Fault) {
        let held_down = matches!(fault.kind, FaultKind::Kill | FaultKind::Stop) && !self.plan.auto_restarts(fault);
        let Targets::Nodes(targets) = &fault.targets else {
            let planned = planned_effect(self.plan, self.net_at(step.index), fault);
            return self.add_segment(step, fault, planned, None);
        };
        if !held_down {
            let planned = planned_effect(self.plan, self.net_at(step.index), fault);
            return self.add_segment(step, fault, planned, None);
        }
        // A `start` step ends the fault only for the nodes that it names.
        let index = node_indices(self.plan);
        let mut by_start: BTreeMap<Option<usize>, BTreeSet<usize>> = BTreeMap::new();
        for name in targets {
            if let Some(&node) = index.get(name.as_str()) {
                by_start
                    .entry(self.next_start(name, step.index + 1))
                    .or_default()
                    .insert(node);
            }
        }
        for (started, nodes) in by_start {
            self.add_segment(step, fault, Some((Effect::Down(nodes), true)), started);
        }
    }

    /// Adds the segments of an upgrade. At most one batch is down at any time during the step.
    fn add_upgrade(&mut self, step: &Step, upgrade: &Upgrade) {
        let index = node_indices(self.plan);
        let named = |names: &mut dyn Iterator<Item = &String>| -> BTreeSet<usize> {
            names.filter_map(|name| index.get(name.as_str()).copied()).collect()
        };
        let effect = match upgrade.batches.as_slice() {
            [only] => Effect::Down(named(&mut only.nodes().iter())),
            _ => Effect::SomeDown {
                among: named(&mut upgrade.nodes()),
                count: upgrade.max_batch_size(),
            },
        };
        let (before, after) = (Viewpoint::before(step.index).point, Viewpoint::after(step.index).point);
        let latest = if step.background {
            (before, delay(step).1 + millis(max_upgrade_time(self.plan, upgrade)))
        } else {
            (after, 0)
        };
        let ends = std::iter::once(EndEvent {
            step: step.index,
            cause: EndCause::Time,
            earliest: Some((before, 0)),
            latest,
        });
        // A step that joins the upgrade completes only after the upgrade has ended.
        let joins = |other: &&Step| matches!(&other.action, Action::Join { id, .. } if *id == upgrade.id);
        let joined = self.plan.steps.iter().find(joins).map(|join| EndEvent {
            step: join.index,
            cause: EndCause::Step,
            earliest: None,
            latest: (Viewpoint::after(join.index).point, 0),
        });
        self.segments.push(Segment {
            step: Some(step.index),
            effect: Some(effect),
            certain: true,
            begins: Some((before, after)),
            ends: ends.chain(joined).collect(),
        });
        let behind = self.stranded_nodes(upgrade);
        if !behind.is_empty() {
            let moves = |other: &Upgrade| {
                let upgraded = named(&mut other.nodes());
                behind.is_subset(&upgraded)
            };
            let later = self.plan.upgrades().filter(|(other, _)| other.index > step.index);
            let later = later.filter(|(_, other)| moves(other));
            let ends = later.map(|(other, _)| ended_by(other.index)).collect();
            self.segments.push(Segment {
                step: Some(step.index),
                effect: Some(Effect::Down(behind)),
                certain: true,
                begins: Some((before, after)),
                ends,
            });
        }
    }

    /// Returns the nodes that an upgrade's proposal stops but the step does not upgrade. Nodes that already run the new
    /// binary do not stop.
    fn stranded_nodes(&self, upgrade: &Upgrade) -> BTreeSet<usize> {
        if upgrade.proposal.is_none() {
            return BTreeSet::new();
        }
        let before = |node: &str| self.plan.version_before(node, &upgrade.id);
        let is_new = |node: &str| before(node) == Some(&upgrade.to);
        // If only the configuration changes, no other node has it yet.
        let changes_binary = !upgrade.nodes().any(|node| is_new(node));
        let nodes = self.plan.network.nodes.iter().enumerate();
        let stays = |name: &String| upgrade.nodes().all(|node| node != name) && !(changes_binary && is_new(name));
        nodes
            .filter(|(_, node)| stays(&node.name))
            .map(|(index, _)| index)
            .collect()
    }

    /// Adds a segment for the repetitions of a fault. Their exact timing is unknown, so the fault is possibly active
    /// from the first injection until the last one ends.
    fn add_repeats(&mut self, step: &Step, fault: &Fault) {
        let Some((_, last)) = self.plan.repetitions(step.index) else {
            return;
        };
        let (least, most) = match fault.duration {
            FaultDuration::For(duration) => (duration, duration),
            _ => (Ms(0), self.plan.timeouts.start),
        };
        let after = Viewpoint::after(step.index).point;
        let latest = last + self.plan.max_repeat_delay(fault) + max_injection_time(self.plan, fault) + most;
        let mut ends = vec![EndEvent {
            step: step.index,
            cause: EndCause::Time,
            earliest: Some((after, millis(last + least))),
            latest: (after, millis(latest)),
        }];
        ends.extend(self.later_ends(step, fault));
        self.segments.push(Segment {
            step: Some(step.index),
            effect: planned_effect(self.plan, self.net_at(step.index), fault).map(|(effect, _)| effect),
            certain: false,
            begins: Some((after, after)),
            ends,
        });
    }

    /// Returns the end events from later steps that heal a fault or expect recovery from it.
    fn later_ends(&self, step: &Step, fault: &Fault) -> Vec<EndEvent> {
        let later = self.plan.steps[step.index + 1..].iter();
        later
            .filter_map(|later| match &later.action {
                Action::Heal { faults } if faults.contains(&fault.id) => Some(ended_by(later.index)),
                Action::Expect(Expect {
                    condition: Condition::Recovery { of },
                    ..
                }) if *of == fault.id && !later.continue_on_failure => self.recovery_end(later),
                _ => None,
            })
            .collect()
    }

    /// Returns the end events from steps that may replace the pods or containers of a fault's targets, which drops the
    /// fault. The end is certain only if all targets are observed to be replaced, which is impossible while a cluster
    /// node is off.
    fn replacement_ends(&self, step: &Step, fault: &Fault) -> Vec<EndEvent> {
        if fault.on_restart == OnRestart::Reapply {
            return Vec::new();
        }
        let never = (Viewpoint::after(step.index).point, FOREVER);
        let replaces_target = |other: &Fault| {
            let same = |name: &String| fault.targets.nodes().contains(name);
            self.plan.replaces_containers(other) && other.targets.nodes().iter().any(same)
        };
        let ends = self
            .plan
            .faults()
            .filter(|(at, other)| at.index != step.index && replaces_target(other));
        let ends = ends.filter_map(|(at, other)| {
            // An earlier fault matters only if its replacement may still be pending.
            let before = at.index < step.index;
            if before && self.fault_activity(at.index, Viewpoint::before(step.index), 0) == Activity::Inactive {
                return None;
            }
            let begin = if before { step.index } else { at.index };
            let known = |targets: &Targets| matches!(targets, Targets::Nodes(_));
            let is_replaced = |name: &String| other.targets.nodes().contains(name);
            let all = known(&other.targets) && fault.targets.nodes().iter().all(is_replaced);
            let observed = !before && all && !matches!(other.kind, FaultKind::NodeFailure(_));
            let over = (Viewpoint::after(at.index).point, millis(SHORT_STEP));
            Some(EndEvent {
                step: at.index.max(step.index),
                cause: EndCause::Step,
                earliest: Some((Viewpoint::before(begin).point, 0)),
                latest: if observed { over } else { never },
            })
        });
        // An upgrade also replaces pods, at unpredictable times.
        let upgraded = self.plan.upgrades().filter(|(_, upgrade)| {
            let mut nodes = upgrade.nodes();
            nodes.any(|name| fault.targets.nodes().contains(name))
        });
        let upgraded = upgraded.filter(|(at, _)| {
            at.index > step.index
                || self.fault_activity(at.index, Viewpoint::before(step.index), 0) != Activity::Inactive
        });
        let upgraded = upgraded.map(|(at, _)| EndEvent {
            step: at.index.max(step.index),
            cause: EndCause::Step,
            earliest: Some((Viewpoint::before(at.index.max(step.index)).point, 0)),
            latest: never,
        });
        ends.chain(upgraded).collect()
    }

    fn add_segment(&mut self, step: &Step, fault: &Fault, planned: Option<(Effect, bool)>, started: Option<usize>) {
        let (before, after) = (Viewpoint::before(step.index).point, Viewpoint::after(step.index).point);
        let own_time = |earliest: (usize, i64), latest: (usize, i64)| EndEvent {
            step: step.index,
            cause: EndCause::Time,
            earliest: Some(earliest),
            latest,
        };
        let mut ends: Vec<EndEvent> = match fault.duration {
            FaultDuration::For(duration) => vec![own_time((after, millis(duration)), (after, millis(duration)))],
            FaultDuration::Immediate if step.background => {
                let latest = delay(step).1 + millis(max_injection_time(self.plan, fault));
                vec![own_time((before, 0), (before, latest))]
            }
            FaultDuration::Immediate => vec![own_time((before, 0), (after, 0))],
            // The restart may happen immediately or as late as `timeouts.start`, after which the run fails.
            FaultDuration::UntilKubeletRestart if self.plan.auto_restarts(fault) => {
                vec![own_time((before, 0), (after, millis(self.plan.timeouts.start)))]
            }
            FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart => Vec::new(),
        };
        ends.extend(started.map(ended_by));
        ends.extend(self.later_ends(step, fault));
        ends.extend(self.replacement_ends(step, fault));
        let (effect, sure) = planned.map_or((None, true), |(effect, sure)| (Some(effect), sure));
        self.segments.push(Segment {
            step: Some(step.index),
            effect,
            certain: sure,
            begins: Some((before, after)),
            ends,
        });
    }

    /// Returns the end event implied by an `expect.recovery`: the run continues past it only after the fault has ended.
    fn recovery_end(&self, recovery: &Step) -> Option<EndEvent> {
        let joins = |step: &&Step| {
            let Action::Join { id, .. } = &step.action else {
                return false;
            };
            recovery.id.as_ref() == Some(id) && !step.continue_on_failure
        };
        let awaiting_step = if recovery.background {
            self.plan.steps.iter().find(joins)?
        } else {
            recovery
        };
        Some(EndEvent {
            step: awaiting_step.index,
            cause: EndCause::Recovery(recovery.index),
            earliest: None,
            latest: (Viewpoint::after(awaiting_step.index).point, 0),
        })
    }

    /// Returns the first step at or after index `from` that starts the node.
    fn next_start(&self, node: &str, from: usize) -> Option<usize> {
        let starts =
            |step: &&Step| matches!(&step.action, Action::Start { nodes } if nodes.iter().any(|name| name == node));
        self.plan.steps.iter().skip(from).find(starts).map(|step| step.index)
    }
}

/// Returns the worst-case effect sets of the chaos schedule. Returns none if the schedule may halt the chain, because
/// the scenario's expectations must then tolerate halts.
fn worst_chaos_effects(plan: &Plan) -> Vec<Vec<Effect>> {
    match &plan.chaos {
        Some(chaos) if !chaos.allow_halt => peak_effects(plan, &chaos.schedule, chaos.margin),
        _ => Vec::new(),
    }
}

/// Returns the end event for a step that ends faults while it runs.
fn ended_by(step: usize) -> EndEvent {
    EndEvent {
        step,
        cause: EndCause::Step,
        earliest: Some((Viewpoint::before(step).point, 0)),
        latest: (Viewpoint::after(step).point, 0),
    }
}

fn is_visible(end: &EndEvent, view: Viewpoint) -> bool {
    let circular =
        matches!((end.cause, view.checked_step), (EndCause::Recovery(recovery), Some(asking)) if recovery >= asking);
    end.step < view.horizon && !circular
}

/// Returns the minimum and maximum time from the start to each point.
fn points(plan: &Plan) -> Vec<(i64, i64)> {
    let mut now = (0, 0);
    let mut points = vec![now];
    for step in &plan.steps {
        // A background step delays only itself.
        let spans = if step.background {
            [(0, 0); 2]
        } else {
            [delay(step), duration(plan, step)]
        };
        for (least, greatest) in spans {
            now = (FOREVER.min(now.0 + least), FOREVER.min(now.1 + greatest));
            points.push(now);
        }
    }
    points
}

/// Returns the minimum and maximum time that a step waits for its `when`.
fn delay(step: &Step) -> (i64, i64) {
    match &step.when {
        None => (0, 0),
        Some(StartCondition::Height { within, .. } | StartCondition::Moved { within, .. }) => (0, millis(*within)),
        Some(StartCondition::After(delay)) => (millis(*delay), millis(*delay)),
    }
}

/// Returns the minimum and maximum duration of a step.
fn duration(plan: &Plan, step: &Step) -> (i64, i64) {
    let exactly = |duration: Ms| (millis(duration), millis(duration));
    let at_most = |limit: Ms| (0, millis(limit));
    match &step.action {
        Action::Fault(fault) => at_most(max_injection_time(plan, fault)),
        // If Kubernetes restarts the targets, `heal` waits for that. After a cluster node fault, it starts the nodes
        // that were waiting.
        Action::Heal { faults }
            if faults
                .iter()
                .any(|id| auto_restarts(plan, id) || is_kube_node_fault(plan, id)) =>
        {
            at_most(SHORT_STEP + plan.timeouts.start)
        }
        Action::Evict { nodes, drain: true } => {
            at_most(SHORT_STEP + Ms(BLOCKED_DRAIN_TIME.0.saturating_mul(nodes.len() as u64)))
        }
        Action::Start { .. } | Action::Heal { .. } | Action::Tx(_) | Action::Evict { .. } | Action::CorruptFiles(_) => {
            at_most(SHORT_STEP)
        }
        Action::Snapshot(_) => at_most(plan.timeouts.start),
        Action::Wait(duration) | Action::ApiOutage(duration) => exactly(*duration),
        Action::Upgrade(upgrade) => (
            millis(Ms(upgrade
                .pause
                .0
                .saturating_mul(upgrade.batches.len().saturating_sub(1) as u64))),
            millis(max_upgrade_time(plan, upgrade)),
        ),
        Action::Membership(membership) => at_most(SHORT_STEP + membership.within),
        Action::Load(load) => load.duration.map_or((0, 0), exactly),
        Action::Join { within, .. } => at_most(*within),
        Action::Expect(expect) => match (expect.window, &expect.condition) {
            (Window::Now, _) => at_most(SHORT_STEP),
            (Window::Within(limit), Condition::Recovery { of }) if auto_restarts(plan, of) => {
                at_most(limit + plan.timeouts.start)
            }
            (Window::Within(limit), _) => at_most(limit),
            // A block may be in flight when the fault is injected.
            (Window::For(duration), Condition::Halt { .. }) => {
                (millis(duration), millis(duration + plan.network.block_time))
            }
            (Window::For(duration), _) => exactly(duration),
            // Judged concurrently with the following steps.
            (Window::Never, _) => (0, 0),
        },
    }
}

/// Returns whether Kubernetes ends the fault with this ID by restarting its targets.
fn auto_restarts(plan: &Plan, id: &str) -> bool {
    plan.fault(id).is_some_and(|fault| plan.auto_restarts(fault))
}

/// Returns whether the fault with this ID targets cluster nodes.
fn is_kube_node_fault(plan: &Plan, id: &str) -> bool {
    plan.fault(id).is_some_and(|fault| fault.kind.is_kube_node_fault())
}

/// Returns the maximum duration of a successful upgrade.
fn max_upgrade_time(plan: &Plan, upgrade: &Upgrade) -> Ms {
    let batch = SHORT_STEP + STOP_GRACE + REMOVAL_TIMEOUT + plan.timeouts.start + upgrade.gate.within + upgrade.pause;
    // The time to reach a height is unknown, so assume the run timeout.
    let halt = upgrade.halt_height().map_or(Ms(0), |_| plan.timeouts.run);
    Ms(batch.0.saturating_mul(upgrade.batches.len() as u64)) + halt
}

/// Returns the maximum time to inject and verify a fault.
pub(crate) fn max_injection_time(plan: &Plan, fault: &Fault) -> Ms {
    let graceful = matches!(fault.kind, FaultKind::Stop | FaultKind::Restart | FaultKind::Upgrade);
    let leader = matches!(fault.targets, Targets::Leader { .. });
    let grace = if graceful { STOP_GRACE } else { Ms(0) };
    let search = if leader { LEADER_TIMEOUT } else { Ms(0) };
    let removal = match &fault.kind {
        FaultKind::Remove(Removal::Delete { grace }) => REMOVAL_TIMEOUT + grace.unwrap_or_default(),
        FaultKind::Remove(_) => REMOVAL_TIMEOUT,
        FaultKind::Kill if plan.auto_restarts(fault) => REMOVAL_TIMEOUT,
        FaultKind::Drain => DRAIN_TIMEOUT + REMOVAL_TIMEOUT,
        FaultKind::NodeFailure(_) => OUTAGE_TIMEOUT,
        // Verified only when the chain reaches the height.
        FaultKind::Misbehave { behavior: how, .. } if how.contains('@') => plan.timeouts.run,
        FaultKind::Halt(_) => plan.timeouts.run,
        _ => Ms(0),
    };
    SHORT_STEP + grace + search + removal
}

/// Orders liveness from worst to best.
const fn rank(liveness: ExpectedLiveness) -> u8 {
    match liveness {
        ExpectedLiveness::MustHalt => 0,
        ExpectedLiveness::Undetermined => 1,
        ExpectedLiveness::MustProgress => 2,
    }
}
