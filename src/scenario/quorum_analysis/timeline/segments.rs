//! Builds the [`Timeline`] of a plan: the periods in which faults and upgrades affect the quorum, and what ends them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::effects::{effects_of, nets_of};
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, evaluate};
use trialnet_model::upgrade::Upgrade;
use trialnet_model::{Action, Condition, Expect, Fault, FaultDuration, Ms, OnRestart, Plan, Start, Step, Targets};

use super::{Activity, EndCause, EndEvent, FOREVER, Segment, Timeline, Viewpoint, millis};
use crate::chaos::peak_effects;
use crate::quorum_analysis::SHORT_STEP;
use crate::quorum_analysis::durations::{delay, max_injection_time, max_upgrade_time, points};

impl<'a> Timeline<'a> {
    pub(in crate::quorum_analysis) fn new(plan: &'a Plan, consensus: ConsensusModel) -> Self {
        let mut timeline = Self {
            plan,
            nets: nets_of(plan, consensus),
            changes: plan.power_changes().map(|(step, ..)| step.index).collect(),
            segments: Vec::new(),
            point_times: points(plan),
            chaos_effects: worst_chaos_effects(plan),
            cache: RefCell::default(),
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

    /// Adds a placeholder period ([`Segment`]) for each `validators` step, so that `expect.halt` can name the step as
    /// the cause of a halt. The placeholder takes no node down.
    fn add_memberships(&mut self) {
        for (step, _) in self.plan.memberships() {
            self.push_segment(step, (Vec::new(), true), Vec::new());
        }
    }

    /// Records a period, beginning during `step`, in which `effects` apply to the quorum. If `certain` is false, the
    /// effects may or may not apply. The period lasts until the first of `ends`.
    fn push_segment(&mut self, step: &Step, (effects, certain): (Vec<Effect>, bool), ends: Vec<EndEvent>) {
        self.segments.push(Segment {
            step: Some(step.index),
            effects,
            certain,
            begins: Some((Viewpoint::before(step.index).point, Viewpoint::after(step.index).point)),
            ends,
        });
    }

    fn add_not_started(&mut self) {
        for (index, node) in self.plan.network.nodes.iter().enumerate() {
            if node.start == Start::Manual && !node.is_twin() {
                let started = self.next_start(&node.name, 0);
                self.segments.push(Segment {
                    step: None,
                    effects: vec![Effect::Down([index].into())],
                    certain: true,
                    begins: None,
                    ends: started.map(ended_by).into_iter().collect(),
                });
            }
        }
    }

    fn add_fault(&mut self, step: &Step, fault: &Fault) {
        if matches!(fault.targets, Targets::Leader { .. })
            || !fault.impact().keeps_dead
            || self.plan.auto_restarts(fault)
        {
            return self.add_segment(step, fault, self.planned_effects(step, fault), None);
        }
        // A `start` step ends the fault only for the nodes that it names.
        let mut by_start: BTreeMap<Option<usize>, Vec<usize>> = BTreeMap::new();
        for name in fault.targets.nodes() {
            let started = self.next_start(name, step.index + 1);
            by_start
                .entry(started)
                .or_default()
                .extend(self.plan.target_indices::<Vec<_>>([name]));
        }
        for (started, nodes) in by_start {
            self.add_segment(step, fault, (effects_of(self.plan, fault, &nodes), true), started);
        }
    }

    /// Returns a fault's effects on the quorum, and `true` if they certainly apply (`false` if the targets may keep
    /// voting). With `pick = "leader"`, the target is not known yet, so the effect is "one of the candidate nodes is
    /// down".
    fn planned_effects(&self, step: &Step, fault: &Fault) -> (Vec<Effect>, bool) {
        let targets: Vec<usize> = self.plan.target_indices(fault.targets.nodes());
        let (effects, impact) = (effects_of(self.plan, fault, &targets), fault.impact());
        if matches!(fault.targets, Targets::Nodes(_)) || targets.len() == 1 || effects.is_empty() {
            return (effects, !impact.may_stay_online);
        }
        let net = &self.nets[self.changes_before(step.index)];
        let halts_alone = |node: &usize| {
            let others = (0..net.powers.len()).filter(|other| other != node).collect();
            evaluate(net, &[Effect::Down(others)]).liveness == ExpectedLiveness::MustHalt
        };
        // An isolated node is equivalent to a node that is down, unless it holds a quorum alone. A Byzantine node is
        // unresponsive at worst and harmless at best.
        let is_certain = impact.offline || impact.cuts_links && targets.iter().all(halts_alone);
        let among = targets.into_iter().collect();
        (vec![Effect::SomeDown { among, count: 1 }], is_certain)
    }

    /// Records the period in which an upgrade keeps one batch of nodes down at a time. If a governance proposal halts
    /// nodes that the step does not upgrade, records a second period in which these nodes are down.
    fn add_upgrade(&mut self, step: &Step, upgrade: &Upgrade) {
        let effect = match upgrade.batches.as_slice() {
            [only] => Effect::Down(self.plan.node_indices(only.nodes())),
            _ => Effect::SomeDown {
                among: self.plan.node_indices(upgrade.nodes()),
                count: upgrade.max_batch_size(),
            },
        };
        let (before, after) = (Viewpoint::before(step.index).point, Viewpoint::after(step.index).point);
        let latest = if step.background {
            (before, delay(step).1 + millis(max_upgrade_time(self.plan, upgrade)))
        } else {
            (after, 0)
        };
        let mut ends = vec![expiry(step, (before, 0), latest)];
        // A step that joins the upgrade completes only after the upgrade has ended.
        let joins = |other: &&Step| matches!(&other.action, Action::Join { id, .. } if *id == upgrade.id);
        ends.extend(self.plan.steps.iter().find(joins).map(|join| EndEvent {
            earliest: None,
            ..ended_by(join.index)
        }));
        self.push_segment(step, (vec![effect], true), ends);
        let behind = self.stranded_nodes(upgrade);
        if !behind.is_empty() {
            let moves = |other: &Upgrade| behind.is_subset(&self.plan.node_indices(other.nodes()));
            let later = self.plan.upgrades().filter(|(other, _)| other.index > step.index);
            let later = later.filter(|(_, other)| moves(other));
            let ends = later.map(|(other, _)| ended_by(other.index)).collect();
            self.push_segment(step, (vec![Effect::Down(behind)], true), ends);
        }
    }

    /// Returns the nodes that halt for an upgrade's governance proposal and stay halted, because the step does not
    /// upgrade them. Nodes that already run the new binary do not halt.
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
            .filter(|(_, node)| stays(&node.name) && !node.is_twin())
            .map(|(index, _)| index)
            .collect()
    }

    /// Records the period in which a repeated fault affects the quorum. The exact time of each repetition is unknown,
    /// so the fault counts as possibly active from its first injection until its last repetition ends.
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
        let mut ends = vec![expiry(step, (after, millis(last + least)), (after, millis(latest)))];
        ends.extend(self.later_ends(step, fault));
        self.segments.push(Segment {
            step: Some(step.index),
            effects: self.planned_effects(step, fault).0,
            certain: false,
            begins: Some((after, after)),
            ends,
        });
    }

    /// Returns an event that ends `fault` for each later step that heals the fault or expects recovery from it.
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

    /// For a fault with `on_restart = "drop"`, returns the events in which other steps may end the fault by replacing
    /// its targets' pods or containers.
    ///
    /// The fault certainly ends only if a later fault replaces all of its targets and leaves their cluster nodes
    /// running.
    fn replacement_ends(&self, step: &Step, fault: &Fault) -> Vec<EndEvent> {
        if fault.on_restart == OnRestart::Reapply {
            return Vec::new();
        }
        let never = (Viewpoint::after(step.index).point, FOREVER);
        let is_target = |name: &String| fault.targets.nodes().contains(name);
        // An earlier step matters only if its replacement may still be pending.
        let is_pending = |other: &Step| {
            other.index > step.index
                || self.fault_activity(other.index, Viewpoint::before(step.index)) != Activity::Inactive
        };
        let end = |other: &Step, latest| EndEvent {
            latest,
            ..ended_by(other.index.max(step.index))
        };
        let mut ends = Vec::new();
        for (at, other) in self.plan.faults() {
            let (replaced, impact) = (other.targets.nodes(), other.impact());
            if self.plan.replaces_containers(other) && replaced.iter().any(is_target) && is_pending(at) {
                let known = matches!(other.targets, Targets::Nodes(_));
                let all = known && fault.targets.nodes().iter().all(|name| replaced.contains(name));
                let observed = at.index > step.index && all && !(impact.on_kube_nodes && impact.stops_running);
                let over = (Viewpoint::after(at.index).point, millis(SHORT_STEP));
                ends.push(end(at, if observed { over } else { never }));
            }
        }
        // An upgrade also replaces pods, at unpredictable times.
        for (at, upgrade) in self.plan.upgrades() {
            if upgrade.nodes().any(is_target) && is_pending(at) {
                ends.push(end(at, never));
            }
        }
        ends
    }

    fn add_segment(&mut self, step: &Step, fault: &Fault, planned: (Vec<Effect>, bool), started: Option<usize>) {
        let (before, after) = (Viewpoint::before(step.index).point, Viewpoint::after(step.index).point);
        let mut ends: Vec<EndEvent> = match fault.duration {
            FaultDuration::For(duration) => vec![expiry(step, (after, millis(duration)), (after, millis(duration)))],
            FaultDuration::Immediate if step.background => {
                let latest = delay(step).1 + millis(max_injection_time(self.plan, fault));
                vec![expiry(step, (before, 0), (before, latest))]
            }
            FaultDuration::Immediate => vec![expiry(step, (before, 0), (after, 0))],
            // The restart may happen immediately or as late as `timeouts.start`, after which the run fails.
            FaultDuration::UntilKubeletRestart if self.plan.auto_restarts(fault) => {
                vec![expiry(step, (before, 0), (after, millis(self.plan.timeouts.start)))]
            }
            FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart => Vec::new(),
        };
        ends.extend(started.map(ended_by));
        ends.extend(self.later_ends(step, fault));
        ends.extend(self.replacement_ends(step, fault));
        self.push_segment(step, planned, ends);
    }

    /// Returns the event in which an `expect.recovery` step passes, which proves that the fault it names has ended.
    /// Returns `None` if the expectation runs in the background and no `join` step waits for it.
    fn recovery_end(&self, recovery: &Step) -> Option<EndEvent> {
        let joins = |step: &&Step| {
            matches!(&step.action, Action::Join { id, .. } if recovery.id.as_ref() == Some(id))
                && !step.continue_on_failure
        };
        let awaiting_step = if recovery.background {
            self.plan.steps.iter().find(joins)?
        } else {
            recovery
        };
        Some(EndEvent {
            cause: EndCause::Recovery(recovery.index),
            earliest: None,
            ..ended_by(awaiting_step.index)
        })
    }

    /// Returns the first step at or after index `from` that starts the node.
    fn next_start(&self, node: &str, from: usize) -> Option<usize> {
        let starts =
            |step: &&Step| matches!(&step.action, Action::Start { nodes } if nodes.iter().any(|name| name == node));
        self.plan.steps.iter().skip(from).find(starts).map(|step| step.index)
    }
}

/// Returns the worst moments of the chaos schedule, each as the combined effects of its faults on the quorum. Returns
/// none with `allow_halt = true`, because the scenario's expectations must then tolerate halts.
fn worst_chaos_effects(plan: &Plan) -> Vec<Vec<Effect>> {
    match &plan.chaos {
        Some(chaos) if !chaos.allow_halt => peak_effects(plan, &chaos.schedule, chaos.margin),
        _ => Vec::new(),
    }
}

/// Returns the event in which the step at index `step` ends a fault. The event can occur at any time during that step.
fn ended_by(step: usize) -> EndEvent {
    EndEvent {
        step,
        cause: EndCause::Step,
        earliest: Some((Viewpoint::before(step).point, 0)),
        latest: (Viewpoint::after(step).point, 0),
    }
}

/// Returns the event in which the fault or upgrade of `step` ends on its own, between `earliest` and `latest`. Each of
/// these times is a position in the step sequence and a number of milliseconds after it.
fn expiry(step: &Step, earliest: (usize, i64), latest: (usize, i64)) -> EndEvent {
    EndEvent {
        step: step.index,
        cause: EndCause::Time,
        earliest: Some(earliest),
        latest,
    }
}
