//! Rejects the valid scenarios that a correct chain may not pass.

use std::collections::BTreeSet;

use trialnet_model::codes::scenario as code;
use trialnet_model::fault::timeline::{Activity, FaultTimeline, Point};
use trialnet_model::plan::explore::SearchSpace;
use trialnet_model::quorum::effects::{effects_of, nets_of};
use trialnet_model::quorum::{Effect, ExpectedLiveness, evaluate, tolerates_byzantine};
use trialnet_model::{Action, Condition, Disruption, Fault, Invariant, LinkSet, NodeName, Plan, Start};
use trialnet_scenario::quorum_analysis::analyze_plan;

/// Returns the reason why a correct chain may fail `plan`, if there is one.
pub(super) fn check(plan: &Plan, space: &SearchSpace) -> Result<(), String> {
    check_progress(plan)?;
    let timeline = FaultTimeline::new(plan);
    check_links_in_use(plan, &timeline)?;
    check_slowdowns(plan, &timeline)?;
    check_clock_steps(plan)?;
    if space.gossip != Some(true) {
        check_complete_cuts(plan)?;
    }
    check_fault_model(plan)
}

/// Returns whether a fault must begin on a healthy network, from which it must recover before the next fault. Either
/// its probe needs a chain that makes blocks, or its targets cannot be relied on until they have recovered.
pub(super) fn is_exclusive(fault: &Fault) -> bool {
    let acts_on_io = fault
        .disruptions
        .iter()
        .any(|disruption| matches!(disruption, Disruption::DiskIo(_)));
    acts_on_io || makes_targets_faulty(fault) || fault.impact().drops_packets()
}

/// Returns whether a fault goes beyond crashes and lost messages, from any number of which a chain must recover.
pub(crate) fn makes_targets_faulty(fault: &Fault) -> bool {
    let impact = fault.impact();
    fault.wipe || impact.is_byzantine() || impact.starts_double_signers() || impact.may_stay_online()
}

/// Faults may halt the chain, but no step may need blocks while they do.
fn check_progress(plan: &Plan) -> Result<(), String> {
    for problem in analyze_plan(plan, plan.network.consensus).problems {
        let may_halt = matches!(plan.steps[problem.step].action, Action::Fault(_) | Action::Heal { .. });
        if !may_halt || ![code::UNDECLARED_HALT, code::UNDETERMINED].contains(&problem.code) {
            return Err(problem.message);
        }
    }
    for (step, quorum) in plan.steps.iter().zip(&plan.quorum) {
        let needs_blocks = match &step.action {
            Action::Expect(expect) => matches!(expect.condition, Condition::Progress { .. }),
            action => matches!(action, Action::Membership(_)),
        };
        if needs_blocks
            && (quorum.liveness != ExpectedLiveness::MustProgress
                || plan.invariants.disabled.contains(&Invariant::MaxStall))
        {
            return Err("the chain need not make the blocks that a step waits for".to_owned());
        }
    }
    Ok(())
}

/// A link fault has an effect only if both ends of one of its links are running.
fn check_links_in_use(plan: &Plan, timeline: &FaultTimeline) -> Result<(), String> {
    let manual = plan.network.nodes.iter().filter(|node| node.start == Start::Manual);
    let mut absent: BTreeSet<_> = manual.map(|node| &node.name).collect();
    for step in &plan.steps {
        match &step.action {
            Action::Start { nodes } => absent.retain(|node| !nodes.contains(node)),
            Action::Fault(fault) => {
                let mut down = stopped_nodes(timeline, Point::before(step.index));
                down.extend(&absent);
                if !affects_running_nodes(plan, fault, &down) {
                    return Err(format!("`{}` affects no link between running nodes", fault.id));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the nodes that a fault may keep from running at `point`.
fn stopped_nodes(timeline: &FaultTimeline, point: Point) -> BTreeSet<&NodeName> {
    let mut stopped = BTreeSet::new();
    for lifetime in timeline.lifetimes() {
        if !lifetime.fault.impact().stops_running() {
            continue;
        }
        for node in lifetime.fault.targets.nodes() {
            if lifetime.on_target(node).activity(point) != Activity::Inactive {
                stopped.insert(node);
            }
        }
    }
    stopped
}

/// Returns whether each set of links that `fault` impairs has one without an end among the nodes that are `down`.
fn affects_running_nodes(plan: &Plan, fault: &Fault, down: &BTreeSet<&NodeName>) -> bool {
    let targets = fault.targets.nodes();
    let mut links = plan.links_of(&plan.node_indices(targets));
    links.retain(|(one, other)| !down.contains(one) && !down.contains(other));
    let mut impaired = fault.link_impairments();
    impaired.all(|(set, _)| links.iter().any(|(one, other)| set.contains(targets, one, other)))
}

/// Without gossip, a node cannot route around a missing link, so every node must be on one side of a cut.
fn check_complete_cuts(plan: &Plan) -> Result<(), String> {
    for (_, fault) in plan.faults() {
        for (links, _) in fault.link_impairments() {
            let mut nodes = plan.network.permanent_nodes();
            if let LinkSet::Between(sides) = links
                && let Some(node) = nodes.find(|node| !sides.iter().any(|side| side.contains(&node.name)))
            {
                return Err(format!("`{}` is on no side of `{}`", node.name, fault.id));
            }
        }
    }
    Ok(())
}

/// Overlapping slowdowns of one kind add up. Delays could then exceed a fixed timeout, such as that of a Raft election.
fn check_slowdowns(plan: &Plan, timeline: &FaultTimeline) -> Result<(), String> {
    for (step, fault) in plan.faults().filter(|(_, fault)| fault.impact().only_degrades()) {
        let mut active = timeline.active_at(Point::before(step.index));
        if let Some(other) = active.find(|other| other.fault.keyword == fault.keyword) {
            return Err(format!("`{}` adds to the effect of `{}`", fault.id, other.fault.id));
        }
    }
    Ok(())
}

/// Either the injection or the revert of a skew sets a clock back. A node that is about to sleep until a time of day,
/// as CometBFT does before each height, then sleeps longer by the offset, and must still have time to recover.
fn check_clock_steps(plan: &Plan) -> Result<(), String> {
    for disruption in plan.faults().flat_map(|(_, fault)| &fault.disruptions) {
        if let Disruption::Clock(skew) = disruption
            && skew.offset_ms.unsigned_abs() > plan.timeouts.settle.0 / 2
        {
            return Err("a clock is set back by more than half of `timeouts.settle`".to_owned());
        }
    }
    Ok(())
}

/// In every validator set, the nodes that are never faulty and keep their data must be a quorum.
fn check_fault_model(plan: &Plan) -> Result<(), String> {
    let mut faulty = BTreeSet::new();
    let mut byzantine = BTreeSet::new();
    for step in &plan.steps {
        match &step.action {
            Action::Fault(fault) if makes_targets_faulty(fault) => {
                let targets: Vec<usize> = plan.node_indices(fault.targets.nodes());
                let effects = effects_of(plan, fault, &targets);
                if effects
                    .iter()
                    .any(|effect| matches!(effect, Effect::Byzantine(_) | Effect::DoubleSigning(_)))
                {
                    byzantine.extend(&targets);
                }
                faulty.extend(targets);
            }
            Action::Run(run) if run.changes_data => faulty.extend(plan.node_index(&run.rpc_node)),
            Action::Snapshot(snapshot) => faulty.extend(plan.node_indices::<Vec<_>>(&snapshot.nodes)),
            _ => {}
        }
    }
    if faulty.is_empty() {
        return Ok(());
    }
    let nodes = plan.network.nodes.iter().enumerate();
    faulty.extend(
        nodes
            .filter(|(_, node)| node.is_started_by_step())
            .map(|(index, _)| index),
    );
    let byzantine: Vec<_> = byzantine.into_iter().collect();
    for net in nets_of(plan, plan.network.consensus) {
        let analysis = evaluate(&net, &[Effect::Down(faulty.clone())]);
        if analysis.liveness != ExpectedLiveness::MustProgress {
            return Err(format!("too many nodes are faulty: {}", analysis.explanation));
        }
        if !byzantine.is_empty() && !tolerates_byzantine(&net, &byzantine) {
            return Err("the consensus protocol does not tolerate these Byzantine validators".to_owned());
        }
    }
    Ok(())
}
