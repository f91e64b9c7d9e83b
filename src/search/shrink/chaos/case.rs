//! The reductions of a chaos schedule.

use std::collections::BTreeMap;
use std::ops::Range;

use trialnet_model::{Action, Capability, Disruption, Fault, LinkSet, Ms, NodeName, Plan, ScheduledFault, Step};
use trialnet_scenario::{Diagnostics, LoadedScenario};

use super::failure::FailedRun;
use crate::generate::makes_targets_faulty;
use crate::shrink::minimize::Reducer;

/// The file name of a smaller scenario in diagnostics.
pub(super) const SCENARIO_NAME: &str = "the smallest scenario";
/// The time to which the first fault is moved, measured from when the network is ready.
pub(super) const EARLIEST_START: Ms = Ms(500);

/// A variant of a failed chaos run.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Case {
    pub(super) schedule: Vec<ScheduledFault>,
    /// Whether the original scenario's steps run alongside the fault schedule.
    pub(super) with_steps: bool,
    /// The number of nodes in each group that has fewer than in the original.
    pub(super) group_sizes: BTreeMap<String, usize>,
}

impl Case {
    /// Returns the case with the original steps and nodes.
    pub(super) const fn new(schedule: Vec<ScheduledFault>) -> Self {
        Self {
            schedule,
            with_steps: true,
            group_sizes: BTreeMap::new(),
        }
    }

    pub(super) fn without_steps(&self) -> Self {
        Self {
            with_steps: false,
            ..self.clone()
        }
    }

    /// Returns the nodes of the original `plan` that the smaller groups lack.
    pub(super) fn removed_nodes(&self, plan: &Plan) -> Vec<NodeName> {
        let mut removed = Vec::new();
        for (group, size) in &self.group_sizes {
            let nodes = plan.network.nodes.iter();
            let members = nodes.filter(|node| node.group == *group && !node.is_started_by_fault());
            removed.extend(members.skip(*size).map(|node| node.name.clone()));
        }
        removed
    }

    /// Removes the nodes that a scenario cannot name from the sides of partitions: the removed nodes, and those that
    /// only a removed fault would start.
    pub(super) fn without_absent_nodes(mut self, plan: &Plan) -> Self {
        let mut started: Vec<_> = self
            .schedule
            .iter()
            .flat_map(|timed| timed.fault.started_nodes())
            .collect();
        if self.with_steps {
            started.extend(plan.faults().flat_map(|(_, fault)| fault.started_nodes()));
        }
        let mut absent = self.removed_nodes(plan);
        for node in &plan.network.nodes {
            if node.is_started_by_fault() && !started.contains(&node.name) {
                absent.push(node.name.clone());
            }
        }
        for disruption in self.schedule.iter_mut().flat_map(|timed| &mut timed.fault.disruptions) {
            if let Disruption::Link(LinkSet::Between(sides), _) = disruption {
                for side in sides.iter_mut() {
                    side.retain(|node| !absent.contains(node));
                }
                sides.retain(|side| !side.is_empty());
            }
        }
        self
    }
}

impl FailedRun {
    /// Returns the scenario of a case; `None` if it is invalid.
    pub(super) fn load(&self, case: &Case) -> Option<LoadedScenario> {
        if case.schedule.is_empty() {
            return None;
        }
        if !case.group_sizes.is_empty() {
            let case = case.clone().without_absent_nodes(&self.plan);
            let document = super::render::as_schedule(self, &case).ok()?;
            let loaded = document.load(SCENARIO_NAME, &self.options);
            return loaded.inspect_err(|problems| tracing::debug!("{problems}")).ok();
        }
        // On the original nodes, the stored plan is used. Validation could reject the actual start times, at which
        // faults may overlap that were scheduled one after the other.
        let mut plan = self.scenario.clone();
        for network in plan.networks_mut() {
            if network.network_name == self.plan.network_name
                && let Some(chaos) = &mut network.chaos
            {
                chaos.schedule.clone_from(&case.schedule);
                // The faults must start at their times, as in the explicit schedule of the result.
                chaos.margin = Ms(0);
            }
            if !case.with_steps {
                remove_steps(network);
            }
        }
        Some(LoadedScenario {
            plan,
            text: self.text.clone(),
            warnings: Diagnostics::default(),
            chains: self.options.chains,
            included_files: Vec::new(),
        })
    }
}

impl Reducer for FailedRun {
    type Case = Case;

    fn plan(&self, case: &Case) -> Option<Plan> {
        let scenario = self.load(case)?.plan;
        let mut networks = scenario.networks().iter();
        networks
            .find(|plan| plan.network_name == self.plan.network_name)
            .cloned()
    }

    fn count_parts(&self, case: &Case) -> usize {
        case.schedule.len()
    }

    fn without_parts(&self, case: &Case, positions: Range<usize>) -> Case {
        let mut smaller = case.clone();
        smaller.schedule.drain(positions);
        smaller
    }

    fn faults(&self, case: &Case) -> Vec<Fault> {
        case.schedule.iter().map(|timed| timed.fault.clone()).collect()
    }

    fn with_fault(&self, case: &Case, fault: &Fault) -> Option<Case> {
        let mut smaller = case.clone();
        let timed = smaller.schedule.iter_mut().find(|timed| timed.fault.id == fault.id)?;
        timed.fault = fault.clone();
        Some(smaller)
    }

    /// Moves the first fault to [`EARLIEST_START`], and the others with it.
    fn with_earlier_start(&self, case: &Case, id: &str) -> Option<Case> {
        let first = case.schedule.first()?;
        if first.fault.id != id {
            return None;
        }
        let mut earlier = case.clone();
        for timed in &mut earlier.schedule {
            timed.at = timed.at.since(first.at.since(EARLIEST_START));
        }
        Some(earlier)
    }

    /// Applies only where validation ensures that a correct chain passes with fewer nodes. It does not for the original
    /// steps, for a schedule with `allow_halt`, or for Byzantine validators, of which a smaller network
    /// tolerates fewer. Trialnet cannot remove a pod that it has not created.
    fn with_group_size(&self, case: &Case, group: &str, size: usize) -> Option<Case> {
        let defines_nodes = self.plan.all_nodes_have(Capability::KnownSpec);
        let has_faulty_nodes = case.schedule.iter().any(|timed| makes_targets_faulty(&timed.fault));
        if case.with_steps || self.plan.chaos.as_ref()?.allow_halt || has_faulty_nodes || !defines_nodes {
            return None;
        }
        let mut smaller = case.clone();
        smaller.group_sizes.insert(group.to_owned(), size);
        Some(smaller)
    }
}

/// Replaces the steps of a network with a short wait. Keeps the load that lasts for the whole run.
fn remove_steps(plan: &mut Plan) {
    plan.quorum = Vec::new();
    plan.repeats = Vec::new();
    let load = plan.whole_run_load().cloned();
    plan.steps = vec![Step::new(0, Action::Wait(Ms::secs(1)))];
    plan.steps.extend(load.map(|step| Step { index: 1, ..step }));
}
