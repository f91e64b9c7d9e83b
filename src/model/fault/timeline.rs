//! The fault timeline: between which steps each fault is possibly active, and between which it certainly is.
//!
//! The timeline knows the order of the steps, but not their durations. A fault that ends by itself is therefore
//! possibly active from the next step on, until one of these steps proves that it has ended:
//!
//! - a `heal` that names it;
//! - an `expect.recovery` of it, unless the run continues if that step fails;
//! - a `start`, which ends a kill or a stop for each target that it names, and the whole fault with the last target;
//! - for a fault with `on_restart = "drop"`, a step that replaces the containers of all targets.
//!
//! A background step proves nothing before its `join`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Action, Condition, Expect, Fault, FaultDuration, Impairment, NodeName, OnRestart, Plan, Step, StepId, Targets,
};

/// A position in the sequence of steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The index of the step.
    pub step: usize,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Before,
    During,
    After,
}

impl Point {
    /// A point that no run reaches.
    pub const NEVER: Self = Self::after(usize::MAX);

    /// Returns the start of the step with this index. Any time may have passed since the previous step.
    #[must_use]
    pub const fn before(step: usize) -> Self {
        Self {
            step,
            phase: Phase::Before,
        }
    }

    /// Returns the point at which the step's own fault or upgrade is in effect.
    #[must_use]
    pub const fn during(step: usize) -> Self {
        Self {
            step,
            phase: Phase::During,
        }
    }

    /// Returns the moment at which the step lets the next one start.
    #[must_use]
    pub const fn after(step: usize) -> Self {
        Self {
            step,
            phase: Phase::After,
        }
    }
}

/// Whether a fault is active at a [`Point`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// The fault has not been injected, or has certainly ended.
    Inactive,
    /// The answer depends on the timing of the run.
    Possibly,
    /// The fault has been injected, and cannot have ended.
    Certainly,
}

/// The steps between which a fault, or another outage, is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The first point at which it is active.
    pub begins: Point,
    /// The first point at which it may have ended; not after `ends`.
    pub may_end: Point,
    /// The first point at which it has certainly ended.
    pub ends: Point,
}

impl Interval {
    /// Returns an interval that is certainly active from `begins` until `ends`.
    #[must_use]
    pub const fn certain(begins: Point, ends: Point) -> Self {
        Self {
            begins,
            may_end: ends,
            ends,
        }
    }

    /// Returns whether the interval includes `point`.
    #[must_use]
    pub fn activity(&self, point: Point) -> Activity {
        if point < self.begins || point >= self.ends {
            Activity::Inactive
        } else if point >= self.may_end {
            Activity::Possibly
        } else {
            Activity::Certainly
        }
    }

    fn allow_end_at(&mut self, point: Point) {
        self.may_end = self.may_end.min(point);
    }

    fn end_at(&mut self, point: Point) {
        self.allow_end_at(point);
        self.ends = self.ends.min(point);
    }
}

/// The lifetime of a step's fault, including its repetitions.
#[derive(Clone, Debug)]
pub struct Lifetime {
    /// The fault, or its first occurrence.
    pub fault: Fault,
    /// The steps between which the fault is active on any target.
    pub interval: Interval,
    /// The targets for which a `start` step has ended the fault, each with the end of that step.
    started: BTreeMap<NodeName, Point>,
}

impl Lifetime {
    /// Returns the steps between which the fault is active on `target`.
    #[must_use]
    pub fn on_target(&self, target: &str) -> Interval {
        let mut interval = self.interval;
        interval.end_at(self.started.get(target).copied().unwrap_or(Point::NEVER));
        interval
    }

    /// Returns whether the fault may be active on any target at `point`.
    #[must_use]
    pub fn may_be_active(&self, point: Point) -> bool {
        self.interval.activity(point) != Activity::Inactive
    }

    /// Returns the first point at which the fault has certainly ended for one of its targets.
    #[must_use]
    pub fn first_end(&self) -> Point {
        self.started.values().copied().fold(self.interval.ends, Point::min)
    }

    /// Applies a `start` step that names `nodes` and ends at `point`.
    fn start_nodes(&mut self, plan: &Plan, nodes: &[NodeName], point: Point) {
        // The next occurrence of a repeated fault takes the nodes down again.
        let repeats = plan.repetitions(self.interval.begins.step).is_some();
        if repeats || !plan.is_ended_by_start(&self.fault) || !self.may_be_active(point) {
            return;
        }
        let targets = self.fault.targets.nodes();
        for node in nodes.iter().filter(|node| targets.contains(node)) {
            self.started.entry(node.clone()).or_insert(point);
            if matches!(self.fault.targets, Targets::Leader { .. }) {
                self.interval.allow_end_at(point);
            }
        }
        if targets.iter().all(|target| self.started.contains_key(target)) {
            self.interval.end_at(point);
        }
    }

    /// Applies a later step that may replace the containers of the nodes `replaced`.
    fn replace_containers(&mut self, step: &Step, replaced: &[&NodeName]) {
        if self.fault.on_restart != OnRestart::Drop {
            return;
        }
        let targets = self.fault.targets.nodes();
        if targets.iter().any(|target| replaced.contains(&target)) {
            self.interval.allow_end_at(Point::during(step.index));
        }
        // The pods of a stopped cluster node are replaced only when it runs again.
        if let Action::Fault(other) = &step.action
            && matches!(other.targets, Targets::Nodes(_))
            && targets.iter().all(|target| replaced.contains(&target))
            && !(other.impact().acts_on_kube_nodes() && other.impact().stops_running())
        {
            self.interval.end_at(Point::after(step.index));
        }
    }
}

/// The lifetimes of the faults of a sequence of steps. The faults of a chaos schedule have no place in that sequence.
#[derive(Clone, Debug, Default)]
pub struct FaultTimeline {
    /// The lifetimes, by the index of the step that injects the fault.
    by_step: BTreeMap<usize, Lifetime>,
    /// The keys of the lifetimes that no step has certainly ended. A further step can change only these.
    open: BTreeSet<usize>,
}

impl FaultTimeline {
    /// Returns the timeline of all steps of `plan`.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        Self::of_steps(plan, &plan.steps)
    }

    /// Returns the timeline of the steps that certainly run before `step`. The order between a step of the file and a
    /// sent step is unknown, so these are the earlier steps from the same source.
    #[must_use]
    pub fn before(plan: &Plan, step: &Step) -> Self {
        let has_same_source = |other: &&Step| plan.is_sent(other.index) == plan.is_sent(step.index);
        Self::of_steps(plan, plan.steps.iter().take(step.index).filter(has_same_source))
    }

    fn of_steps<'a>(plan: &Plan, steps: impl IntoIterator<Item = &'a Step>) -> Self {
        let mut timeline = Self::default();
        for step in steps {
            timeline.add_step(plan, step);
        }
        timeline
    }

    /// Extends the timeline by the next step. `plan` must have the earlier steps and their repetitions.
    pub fn add_step(&mut self, plan: &Plan, step: &Step) {
        let end = Point::after(step.index);
        let replaced = replaced_nodes(plan, step);
        if !replaced.is_empty() {
            self.update_open(|lifetime| lifetime.replace_containers(step, &replaced));
        }
        let mut finished = step;
        match &step.action {
            Action::Start { nodes } => self.update_open(|lifetime| lifetime.start_nodes(plan, nodes, end)),
            Action::Fault(fault) => self.inject(plan, step.index, fault),
            Action::Join { id, .. } if let Some(joined) = plan.find_step_before(step.index, id) => finished = joined,
            _ => {}
        }
        let ended = faults_over_after(finished);
        if !step.background && !ended.is_empty() {
            self.update_open(|lifetime| {
                if ended.contains(&lifetime.fault.id) {
                    lifetime.interval.end_at(end);
                }
            });
        }
    }

    /// Applies `change` to each lifetime that has no certain end yet.
    fn update_open(&mut self, change: impl Fn(&mut Lifetime)) {
        self.open.retain(|step| {
            let lifetime = self.by_step.get_mut(step).expect("an open step has a lifetime");
            change(lifetime);
            lifetime.interval.ends == Point::NEVER
        });
    }

    /// Returns the lifetime of the fault of the step with this index; `None` if the step injects no fault.
    #[must_use]
    pub fn of_step(&self, step: usize) -> Option<&Lifetime> {
        self.by_step.get(&step)
    }

    /// Returns all lifetimes, in step order.
    pub fn lifetimes(&self) -> impl Iterator<Item = &Lifetime> {
        self.by_step.values()
    }

    /// Returns the faults that may be active at `point`, in step order.
    pub fn active_at(&self, point: Point) -> impl Iterator<Item = &Lifetime> {
        self.lifetimes().filter(move |lifetime| lifetime.may_be_active(point))
    }

    fn inject(&mut self, plan: &Plan, step: usize, fault: &Fault) {
        let mut interval = Interval::certain(Point::during(step), Point::NEVER);
        interval.allow_end_at(match fault.duration {
            FaultDuration::Immediate => Point::after(step),
            FaultDuration::UntilKubeletRestart if plan.auto_restarts(fault) => Point::after(step),
            _ if fault.on_restart == OnRestart::Drop && self.may_be_replacing(plan, step, fault) => Point::after(step),
            FaultDuration::For(_) => Point::before(step + 1),
            FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart => Point::NEVER,
        });
        let lifetime = Lifetime {
            fault: fault.clone(),
            interval,
            started: BTreeMap::new(),
        };
        self.by_step.insert(step, lifetime);
        self.open.insert(step);
    }

    /// Returns whether a step before the one with this index may still replace the containers of a target of `fault`.
    fn may_be_replacing(&self, plan: &Plan, step: usize, fault: &Fault) -> bool {
        let point = Point::during(step);
        let is_running = |earlier: &&Step| match self.of_step(earlier.index) {
            Some(lifetime) => lifetime.may_be_active(point),
            None => earlier.index < step && plan.completion(earlier) > point,
        };
        let running = plan.steps.iter().filter(is_running);
        running
            .flat_map(|earlier| replaced_nodes(plan, earlier))
            .any(|node| fault.targets.nodes().contains(node))
    }
}

/// Returns the IDs of the faults that have certainly ended once `step` has finished.
fn faults_over_after(step: &Step) -> &[StepId] {
    match &step.action {
        Action::Fault(fault) if fault.duration == FaultDuration::Immediate => std::slice::from_ref(&fault.id),
        Action::Heal { faults } => faults,
        Action::Expect(Expect {
            condition: Condition::Recovery { of },
            ..
        }) if !step.may_fail() => std::slice::from_ref(of),
        _ => &[],
    }
}

/// Returns the nodes whose pods or containers `step` may replace.
fn replaced_nodes<'a>(plan: &Plan, step: &'a Step) -> Vec<&'a NodeName> {
    match &step.action {
        Action::Fault(fault) if plan.replaces_containers(fault) => fault.targets.nodes().iter().collect(),
        Action::Upgrade(upgrade) => upgrade.nodes().collect(),
        _ => Vec::new(),
    }
}

impl Plan {
    /// Returns whether `fault` keeps its targets down in such a way that a `start` step ends it for those that it
    /// names.
    #[must_use]
    pub fn is_ended_by_start(&self, fault: &Fault) -> bool {
        fault.impact().keeps_dead() && !self.auto_restarts(fault)
    }

    /// Returns the IDs of the delays that stand for the latency of the network: they never end, and only background
    /// steps and other such delays come before them.
    #[must_use]
    pub fn standing_delays(&self) -> Vec<&str> {
        let timeline = FaultTimeline::new(self);
        let is_delay = |(_, impairment)| matches!(impairment, Impairment::Delay { .. });
        let foreground = self.steps.iter().filter(|step| !step.background);
        let leading = foreground.map_while(|step| match &step.action {
            Action::Fault(fault) if step.when.is_none() && fault.link_impairments().any(is_delay) => {
                (timeline.of_step(step.index)?.interval.may_end == Point::NEVER).then_some(fault.id.as_str())
            }
            _ => None,
        });
        leading.collect()
    }

    /// Returns the point by which `step` has finished. For a background step, that is the end of its `join`, if any.
    #[must_use]
    pub fn completion(&self, step: &Step) -> Point {
        if !step.background {
            return Point::after(step.index);
        }
        let joins = |action: &Action| matches!(action, Action::Join { id, .. } if step.id.as_ref() == Some(id));
        self.find_step_end(step.index, joins)
    }

    /// Returns the end of the first step from index `from` on whose action `matches`, or [`Point::NEVER`].
    pub fn find_step_end(&self, from: usize, matches: impl Fn(&Action) -> bool) -> Point {
        let later = &self.steps[self.steps_before(from).len()..];
        let found = later.iter().find(|step| matches(&step.action));
        found.map_or(Point::NEVER, |step| Point::after(step.index))
    }
}
