//! The faults, upgrades and unstarted nodes of a plan, and the steps between which each may affect the quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use trialnet_model::fault::timeline::{Activity, FaultTimeline, Interval, Lifetime, Point};
use trialnet_model::plan::upgrade::Upgrade;
use trialnet_model::quorum::effects::effects_of;
use trialnet_model::quorum::{Effect, ExpectedLiveness, NetworkModel, evaluate};
use trialnet_model::{Action, Fault, Node, NodeName, Plan, Step, Targets};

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
    pub(super) interval: Interval,
}

impl<'a> Outage<'a> {
    /// Creates an outage whose effects certainly apply while it is active.
    fn new(cause: Cause<'a>, effects: Vec<Effect>, interval: Interval) -> Self {
        Self {
            cause,
            effects,
            is_effective: true,
            interval,
        }
    }

    pub(super) fn activity(&self, point: Point) -> Activity {
        self.interval.activity(point)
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

/// Outages in the order of their beginning, with an index that finds the active ones without reading the others.
pub(super) struct Outages<'a> {
    all: Vec<Outage<'a>>,
    /// For each outage, the nearest earlier one that ends later. Those in between have ended whenever it has.
    outlasted_by: Vec<Option<usize>>,
}

impl<'a> Deref for Outages<'a> {
    type Target = [Outage<'a>];

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl<'a> Outages<'a> {
    fn new(all: Vec<Outage<'a>>) -> Self {
        let mut outlasted_by = Vec::new();
        for (index, outage) in all.iter().enumerate() {
            let mut earlier = index.checked_sub(1);
            while let Some(other) = earlier
                && all[other].interval.ends <= outage.interval.ends
            {
                earlier = outlasted_by[other];
            }
            outlasted_by.push(earlier);
        }
        Self { all, outlasted_by }
    }

    /// Returns the indices of the outages that may be active at `point`, in ascending order.
    pub(super) fn active_at(&self, point: Point) -> Vec<usize> {
        let begun = self.all.partition_point(|outage| outage.interval.begins <= point);
        let mut active = Vec::new();
        let mut next = begun.checked_sub(1);
        while let Some(index) = next {
            if self.all[index].interval.ends > point {
                active.push(index);
                next = index.checked_sub(1);
            } else {
                next = self.outlasted_by[index];
            }
        }
        active.reverse();
        active
    }
}

/// Returns the outages of a plan in step order. `net_at` returns the voting powers and links at a point.
pub(super) fn find_outages<'a, 'n>(plan: &'a Plan, net_at: impl Fn(Point) -> &'n NetworkModel) -> Outages<'a> {
    let mut outages = Vec::new();
    for (index, node) in plan.network.nodes.iter().enumerate() {
        if node.is_started_by_step() {
            let effects = vec![Effect::Down([index].into())];
            let start = plan.find_step_end(
                0,
                |action| matches!(action, Action::Start { nodes } if nodes.contains(&node.name)),
            );
            let interval = Interval::certain(Point::before(0), start);
            outages.push(Outage::new(Cause::NotStarted(node), effects, interval));
        }
    }
    let timeline = FaultTimeline::new(plan);
    for step in &plan.steps {
        match &step.action {
            Action::Fault(fault) if let Some(lifetime) = timeline.of_step(step.index) => {
                outages.extend(fault_outages(plan, net_at(Point::before(step.index)), fault, lifetime));
            }
            Action::Upgrade(upgrade) => outages.extend(upgrade_outages(plan, step, upgrade)),
            _ => {}
        }
    }
    Outages::new(outages)
}

/// Returns the outage of a fault. A `kill` or `stop` has one for each set of targets for which it ends together.
fn fault_outages<'a>(plan: &Plan, net: &NetworkModel, fault: &'a Fault, lifetime: &Lifetime) -> Vec<Outage<'a>> {
    let (effects, is_effective) = planned_effects(plan, net, fault);
    let outage = |effects, interval| Outage {
        cause: Cause::Fault(fault),
        effects,
        is_effective,
        interval,
    };
    if lifetime.first_end() == lifetime.interval.ends || matches!(fault.targets, Targets::Leader { .. }) {
        return vec![outage(effects, lifetime.interval)];
    }
    let mut by_end: BTreeMap<Point, Vec<&NodeName>> = BTreeMap::new();
    for name in fault.targets.nodes() {
        by_end.entry(lifetime.on_target(name).ends).or_default().push(name);
    }
    let mut outages = Vec::new();
    for names in by_end.into_values() {
        let interval = lifetime.on_target(names[0]);
        let targets: Vec<usize> = plan.target_indices(names);
        outages.push(outage(effects_of(plan, fault, &targets), interval));
    }
    outages
}

/// Returns a fault's effects on the quorum, and `true` if they certainly apply (`false` if the targets may keep
/// voting). With `pick = "leader"`, the target is not known yet, so the effect is "one of the candidate nodes is
/// down".
fn planned_effects(plan: &Plan, net: &NetworkModel, fault: &Fault) -> (Vec<Effect>, bool) {
    let targets: Vec<usize> = plan.target_indices(fault.targets.nodes());
    let effects = effects_of(plan, fault, &targets);
    let impact = fault.impact();
    if matches!(fault.targets, Targets::Nodes(_)) || targets.len() == 1 || effects.is_empty() {
        return (effects, !impact.may_stay_online());
    }
    // An isolated node is equivalent to a node that is down, unless it holds a quorum alone. A Byzantine node is
    // unresponsive at worst and harmless at best.
    let is_certain =
        impact.takes_offline() || impact.cuts_links() && targets.iter().all(|node| halts_alone(net, *node));
    let among = targets.into_iter().collect();
    (vec![Effect::SomeDown { among, count: 1 }], is_certain)
}

/// Returns whether the chain must halt if only `node` is up.
fn halts_alone(net: &NetworkModel, node: usize) -> bool {
    let others = (0..net.powers.len()).filter(|other| *other != node).collect();
    evaluate(net, &[Effect::Down(others)]).liveness == ExpectedLiveness::MustHalt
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
    let interval = Interval {
        begins,
        may_end: Point::after(step.index),
        ends: plan.completion(step),
    };
    let mut outages = vec![Outage::new(Cause::UpgradeBatch, vec![batch], interval)];
    let mut by_end: BTreeMap<Point, BTreeSet<usize>> = BTreeMap::new();
    for node in stranded_nodes(plan, upgrade) {
        let name = &plan.network.nodes[node].name;
        let upgraded = plan.find_step_end(step.index + 1, |action| match action {
            Action::Upgrade(later) => later.nodes().any(|other| other == name),
            _ => false,
        });
        by_end.entry(upgraded).or_default().insert(node);
    }
    for (upgraded, stranded) in by_end {
        let interval = Interval::certain(begins, upgraded);
        let mut outage = Outage::new(Cause::NotUpgraded, vec![Effect::Down(stranded)], interval);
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
    let is_new = |node: &str| plan.version_before(node, &upgrade.id) == Some(&upgrade.to);
    // If only the configuration changes, no other node has it yet.
    let changes_binary = !upgrade.nodes().any(|node| is_new(node));
    let mut stranded = BTreeSet::new();
    for (index, node) in plan.network.nodes.iter().enumerate() {
        let is_upgraded = upgrade.nodes().any(|name| *name == node.name) || changes_binary && is_new(&node.name);
        if !is_upgraded && !node.is_started_by_fault() {
            stranded.insert(index);
        }
    }
    stranded
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_index_finds_the_active_outages_however_they_nest(lengths in vec(0_usize..8, 0..12)) {
            let mut all = Vec::new();
            for (step, length) in lengths.iter().enumerate() {
                let interval = Interval::certain(Point::during(step), Point::after(step + length));
                all.push(Outage::new(Cause::UpgradeBatch, Vec::new(), interval));
            }
            let outages = Outages::new(all);
            for point in (0..20).flat_map(|step| [Point::before(step), Point::during(step), Point::after(step)]) {
                let active = (0..outages.len()).filter(|index| outages[*index].activity(point) != Activity::Inactive);
                prop_assert_eq!(outages.active_at(point), active.collect::<Vec<_>>());
            }
        }
    }
}
