//! The faults, upgrades and unstarted nodes of a plan, and the steps between which each may affect the quorum.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::effects::effects_of;
use trialnet_model::quorum::{Effect, ExpectedLiveness, NetworkModel, evaluate};
use trialnet_model::upgrade::Upgrade;
use trialnet_model::{Action, Condition, Fault, FaultDuration, Node, NodeName, OnRestart, Plan, Start, Step, Targets};

/// A position in the sequence of steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub(super) step: usize,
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
    const NEVER: Self = Self::after(usize::MAX);

    /// Returns the start of the step with this index. Any time may have passed since the previous step.
    pub(super) const fn before(step: usize) -> Self {
        Self {
            step,
            phase: Phase::Before,
        }
    }

    /// Returns the point at which the step's own fault or upgrade is in effect.
    pub(super) const fn during(step: usize) -> Self {
        Self {
            step,
            phase: Phase::During,
        }
    }

    /// Returns the moment at which the step lets the next one start.
    pub(super) const fn after(step: usize) -> Self {
        Self {
            step,
            phase: Phase::After,
        }
    }
}

/// Whether an outage is active at a [`Point`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Inactive,
    Possibly,
    Certainly,
}

/// The reason for an [`Outage`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause<'a> {
    /// The node has `start = "manual"`.
    NotStarted(&'a Node),
    Fault(&'a Fault),
    /// An upgrade restarts one batch of nodes at a time.
    UpgradeBatch,
    /// An upgrade proposal halts the nodes that its step does not upgrade.
    NotUpgraded,
}

/// A range of steps in which some nodes or links are impaired.
#[derive(Debug)]
pub(super) struct Outage<'a> {
    pub(super) cause: Cause<'a>,
    /// Empty for a fault that does not affect the quorum, such as a delay.
    pub(super) effects: Vec<Effect>,
    /// Whether the `effects` certainly apply while the outage is active; `false` if the targets may keep voting.
    pub(super) is_effective: bool,
    pub(super) begins: Point,
    /// The first point at which the outage may have ended without a step that ends it.
    may_end: Point,
    /// The first point at which the outage has certainly ended.
    ends: Point,
}

impl<'a> Outage<'a> {
    /// Creates an outage that is certainly active between two points.
    fn new(cause: Cause<'a>, effects: Vec<Effect>, begins: Point, ends: Point) -> Self {
        Self {
            cause,
            effects,
            is_effective: true,
            begins,
            may_end: ends,
            ends,
        }
    }

    pub(super) fn activity(&self, point: Point) -> Activity {
        if point < self.begins || point >= self.ends {
            Activity::Inactive
        } else if point >= self.may_end {
            Activity::Possibly
        } else {
            Activity::Certainly
        }
    }

    pub(super) const fn fault(&self) -> Option<&'a Fault> {
        match self.cause {
            Cause::Fault(fault) => Some(fault),
            _ => None,
        }
    }

    /// Whether the fault with this ID causes the outage.
    pub(super) fn is_of(&self, id: &str) -> bool {
        self.fault().is_some_and(|fault| fault.id == id)
    }
}

/// Returns the outages of a plan in step order. `net_at` returns the voting powers and links at a point.
pub(super) fn find_outages<'a, 'n>(plan: &'a Plan, net_at: impl Fn(Point) -> &'n NetworkModel) -> Vec<Outage<'a>> {
    let mut outages = Vec::new();
    for (index, node) in plan.network.nodes.iter().enumerate() {
        if node.start == Start::Manual && !node.is_twin() {
            let effects = vec![Effect::Down([index].into())];
            let started = find_start(plan, &node.name, 0);
            outages.push(Outage::new(Cause::NotStarted(node), effects, Point::before(0), started));
        }
    }
    for step in &plan.steps {
        match &step.action {
            Action::Fault(fault) => {
                let net = net_at(Point::before(step.index));
                let mut outage = fault_outage(plan, net, step, fault);
                if fault.on_restart == OnRestart::Drop {
                    end_at_replacement(plan, fault, &outages, &mut outage);
                }
                outages.extend(split_by_start(plan, fault, outage));
            }
            Action::Upgrade(upgrade) => outages.extend(upgrade_outages(plan, step, upgrade)),
            _ => {}
        }
    }
    outages
}

/// Returns the point by which `step` has finished. For a background step, that is the end of its `join`, if any.
pub(super) fn find_completion(plan: &Plan, step: &Step) -> Point {
    if !step.background {
        return Point::after(step.index);
    }
    let joins = |action: &Action| matches!(action, Action::Join { id, .. } if step.id.as_ref() == Some(id));
    find_step_end(plan, step.index, joins)
}

/// Returns the end of the first step from index `from` on that starts `node`.
fn find_start(plan: &Plan, node: &NodeName, from: usize) -> Point {
    find_step_end(
        plan,
        from,
        |action| matches!(action, Action::Start { nodes } if nodes.contains(node)),
    )
}

/// Returns the end of the first step from index `from` on whose action `matches`, or [`Point::NEVER`].
fn find_step_end(plan: &Plan, from: usize, matches: impl Fn(&Action) -> bool) -> Point {
    let found = plan.steps.iter().skip(from).find(|step| matches(&step.action));
    found.map_or(Point::NEVER, |step| Point::after(step.index))
}

fn fault_outage<'a>(plan: &Plan, net: &NetworkModel, step: &Step, fault: &'a Fault) -> Outage<'a> {
    let may_end = match fault.duration {
        FaultDuration::For(_) => Point::before(step.index + 1),
        FaultDuration::Immediate => Point::after(step.index),
        FaultDuration::UntilKubeletRestart if plan.auto_restarts(fault) => Point::after(step.index),
        FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart => Point::NEVER,
    };
    let mut ends = match fault.duration {
        FaultDuration::Immediate => find_completion(plan, step),
        _ => Point::NEVER,
    };
    for later in &plan.steps[step.index + 1..] {
        let proves_end = match &later.action {
            Action::Heal { faults } => faults.contains(&fault.id),
            Action::Expect(expect) if !later.continue_on_failure => {
                matches!(&expect.condition, Condition::Recovery { of } if *of == fault.id)
            }
            _ => false,
        };
        if proves_end {
            ends = ends.min(find_completion(plan, later));
        }
    }
    let (effects, is_effective) = planned_effects(plan, net, fault);
    Outage {
        cause: Cause::Fault(fault),
        effects,
        is_effective,
        begins: Point::during(step.index),
        may_end,
        ends,
    }
}

/// Returns a fault's effects on the quorum, and `true` if they certainly apply (`false` if the targets may keep
/// voting). With `pick = "leader"`, the target is not known yet, so the effect is "one of the candidate nodes is
/// down".
fn planned_effects(plan: &Plan, net: &NetworkModel, fault: &Fault) -> (Vec<Effect>, bool) {
    let targets: Vec<usize> = plan.target_indices(fault.targets.nodes());
    let effects = effects_of(plan, fault, &targets);
    let impact = fault.impact();
    if matches!(fault.targets, Targets::Nodes(_)) || targets.len() == 1 || effects.is_empty() {
        return (effects, !impact.may_stay_online);
    }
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

/// Shortens the outage of a fault with `on_restart = "drop"`, which ends for each target whose pod or container is
/// replaced. `earlier` are the outages of the steps before it.
fn end_at_replacement(plan: &Plan, fault: &Fault, earlier: &[Outage<'_>], outage: &mut Outage<'_>) {
    let injection = outage.begins.step;
    let targets = fault.targets.nodes();
    for step in &plan.steps {
        let replaced: Vec<&NodeName> = match &step.action {
            Action::Fault(other) if plan.replaces_containers(other) => other.targets.nodes().iter().collect(),
            Action::Upgrade(upgrade) => upgrade.nodes().collect(),
            _ => continue,
        };
        if !targets.iter().any(|target| replaced.contains(&target)) {
            continue;
        }
        if step.index <= injection {
            let mut of_step = earlier.iter().filter(|other| other.begins == Point::during(step.index));
            if of_step.any(|other| other.activity(outage.begins) != Activity::Inactive) {
                outage.may_end = outage.may_end.min(Point::after(injection));
            }
            continue;
        }
        outage.may_end = outage.may_end.min(Point::during(step.index));
        // The pods of a stopped cluster node are replaced only when it runs again.
        if let Action::Fault(other) = &step.action
            && matches!(other.targets, Targets::Nodes(_))
            && targets.iter().all(|target| replaced.contains(&target))
            && !(other.impact().on_kube_nodes && other.impact().stops_running)
        {
            outage.ends = outage.ends.min(Point::after(step.index));
        }
    }
}

/// Splits the outage of a `kill` or `stop`, because a `start` step ends it only for the nodes that it names.
fn split_by_start<'a>(plan: &Plan, fault: &Fault, outage: Outage<'a>) -> Vec<Outage<'a>> {
    let injection = outage.begins.step;
    let ends_by_start = matches!(fault.targets, Targets::Nodes(_))
        && fault.impact().keeps_dead
        && !plan.auto_restarts(fault)
        && plan.repetitions(injection).is_none();
    if !ends_by_start {
        return vec![outage];
    }
    let mut by_start: BTreeMap<Point, Vec<&NodeName>> = BTreeMap::new();
    for name in fault.targets.nodes() {
        by_start
            .entry(find_start(plan, name, injection))
            .or_default()
            .push(name);
    }
    let part = |(started, names): (Point, Vec<&NodeName>)| Outage {
        effects: effects_of(plan, fault, &plan.target_indices::<Vec<_>>(names)),
        ends: outage.ends.min(started),
        ..outage
    };
    by_start.into_iter().map(part).collect()
}

fn upgrade_outages<'a>(plan: &Plan, step: &Step, upgrade: &Upgrade) -> Vec<Outage<'a>> {
    let begins = Point::during(step.index);
    let batch = match upgrade.batches.as_slice() {
        [only] => Effect::Down(plan.node_indices(only.nodes())),
        _ => Effect::SomeDown {
            among: plan.node_indices(upgrade.nodes()),
            count: upgrade.max_batch_size(),
        },
    };
    let mut outages = vec![Outage {
        may_end: Point::after(step.index),
        ..Outage::new(Cause::UpgradeBatch, vec![batch], begins, find_completion(plan, step))
    }];
    let stranded = stranded_nodes(plan, upgrade);
    if !stranded.is_empty() {
        let upgraded = find_step_end(plan, step.index + 1, |action| match action {
            Action::Upgrade(later) => stranded.is_subset(&plan.node_indices(later.nodes())),
            _ => false,
        });
        let mut outage = Outage::new(Cause::NotUpgraded, vec![Effect::Down(stranded)], begins, upgraded);
        // Later steps can run before a proposal in the background has reached its height.
        outage.is_effective = !step.background;
        outages.push(outage);
    }
    outages
}

/// Returns the nodes that halt for an upgrade's governance proposal and stay halted, because the step does not
/// upgrade them. Nodes that already run the new binary do not halt.
fn stranded_nodes(plan: &Plan, upgrade: &Upgrade) -> BTreeSet<usize> {
    if upgrade.proposal.is_none() {
        return BTreeSet::new();
    }
    let before = |node: &str| plan.version_before(node, &upgrade.id);
    let is_new = |node: &str| before(node) == Some(&upgrade.to);
    // If only the configuration changes, no other node has it yet.
    let changes_binary = !upgrade.nodes().any(|node| is_new(node));
    let nodes = plan.network.nodes.iter().enumerate();
    let stays = |name: &String| upgrade.nodes().all(|node| node != name) && !(changes_binary && is_new(name));
    nodes
        .filter(|(_, node)| stays(&node.name) && !node.is_twin())
        .map(|(index, _)| index)
        .collect()
}
