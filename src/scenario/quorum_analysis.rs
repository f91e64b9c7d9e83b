//! Static quorum analysis of a plan. A scenario that contradicts the analysis is rejected before it starts, and a
//! risky one gets a warning. The quorum calculation is the explanation.
//!
//! Steps run in order, but their durations are unknown: an expectation with `within = "30s"` takes 0 to 30 seconds. At
//! any later time, a timed fault is therefore certainly active, possibly active or inactive. Each point in time is
//! evaluated twice: with only the certain effects, and with the possible effects added. More effects never improve
//! liveness, so the chain must halt if it halts in the first case, and must make progress if it does so in the second.

mod timeline;

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};

use trialnet_model::codes::scenario as code;

use trialnet_model::membership::Membership;
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, NetworkModel, evaluate};
use trialnet_model::upgrade::{Proposal, Upgrade};
use trialnet_model::{
    Action, Bounds, Condition, Expect, ExpectScope, Fault, FaultDuration, FaultKind, Ms, NodeName, Plan,
    StartCondition, Step, StepQuorum, Targets, Window,
};

pub(super) use self::timeline::max_injection_time;
use self::timeline::{Activity, Outlook, Timeline, Viewpoint};
use crate::Severity;

/// The scenario expects something that the quorum analysis rules out.
pub const CONTRADICTION: &str = "quorum/contradiction";
/// A fault halts the chain, and no `expect.halt` declares the halt before it can end.
pub const UNDECLARED_HALT: &str = "quorum/undeclared-halt";
/// An `expect.halt` may last longer than the fault.
pub const HALT_OUTLASTS_FAULT: &str = "quorum/halt-outlasts-fault";
/// The analysis cannot determine whether the chain makes progress.
pub const UNDETERMINED: &str = "quorum/undetermined";
/// An expectation checks only nodes without an active fault, and there may be none.
pub const NO_ELIGIBLE_NODES: &str = "quorum/no-eligible-nodes";
/// An upgrade may take down more nodes at once than the quorum tolerates.
pub const MAX_UNAVAILABLE: &str = "quorum/max-unavailable";
/// The scenario expects recovery from a fault that cannot have ended by then.
pub const RECOVERY_IMPOSSIBLE: &str = "quorum/recovery-impossible";

/// The maximum duration of a step that injects or reverts a fault, starts nodes, sends a transaction or takes one
/// observation.
pub const SHORT_STEP: Ms = Ms::secs(5);

/// The result of the quorum analysis of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanAnalysis {
    /// One quorum calculation per step: for the start of the step or, for a fault, while the fault is active.
    pub steps: Vec<StepQuorum>,
    /// The contradictions and risks, in step order.
    pub problems: Vec<Problem>,
}

/// A contradiction or a risk in a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The step index; also 0 for problems before the first step.
    pub step: usize,
    /// One of the error codes defined in this module.
    pub code: &'static str,
    /// The error message, including the quorum calculation.
    pub message: String,
    /// A suggested fix.
    pub help: String,
}

impl Problem {
    /// Returns whether the problem is a certain contradiction or only a risk.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self.code {
            CONTRADICTION | RECOVERY_IMPOSSIBLE | code::ALREADY_DOWN | code::BOUNDS => Severity::Error,
            _ => Severity::Warning,
        }
    }
}

/// Analyzes every interval of a plan's timeline. Ignores references to unknown steps, which validation reports.
#[must_use]
pub fn analyze_plan(plan: &Plan, consensus: ConsensusModel) -> PlanAnalysis {
    let mut check = Analyzer {
        plan,
        timeline: Timeline::new(plan, consensus),
        model_known: consensus != ConsensusModel::Unknown,
        problems: Vec::new(),
        undetermined_reported: false,
        known_height: plan.network.initial_height.unwrap_or(1),
    };
    let start = check.timeline.outlook(Viewpoint::start(), 0);
    let quorum = (0..plan.steps.len()).map(|step| check.step_quorum(step)).collect();
    if start.liveness == ExpectedLiveness::MustProgress || !check.model_known {
        (0..plan.steps.len()).for_each(|step| check.check_step(step));
    } else {
        check.report(
            0,
            CONTRADICTION,
            format!(
                "the network can never become ready: {}{}",
                start.explanation(),
                check.causes_suffix(&start)
            ),
            "set `start = \"auto\"` on enough validators to reach a quorum".into(),
        );
    }
    PlanAnalysis {
        steps: quorum,
        problems: check.problems,
    }
}

/// Returns the effect of a fault on the quorum when it is active on `targets` (the planned targets, or the resolved
/// leader), or `None` if it has no effect.
#[must_use]
pub fn effects_of(plan: &Plan, fault: &Fault, targets: &[NodeName]) -> Option<Effect> {
    let index = node_indices(plan);
    let targets: Vec<usize> = targets
        .iter()
        .filter_map(|name| index.get(name.as_str()).copied())
        .collect();
    trialnet_model::effects::effects_of(plan, fault, &targets).pop()
}

/// Returns the effect of a planned fault on the quorum, and whether that effect is certain. A leader target is not
/// resolved yet.
fn planned_effect(plan: &Plan, net: &NetworkModel, fault: &Fault) -> Option<(Effect, bool)> {
    let among = match &fault.targets {
        // The effect is uncertain: a drained node may be rescheduled to another cluster node, and a node that cannot
        // write fails only on its next write.
        Targets::Nodes(nodes) => {
            let is_certain = !matches!(
                fault.kind,
                FaultKind::Drain | FaultKind::DiskFill(_) | FaultKind::DiskReadOnly
            );
            return effects_of(plan, fault, nodes).map(|effect| (effect, is_certain));
        }
        Targets::Leader { among } if among.len() == 1 => {
            return effects_of(plan, fault, among).map(|effect| (effect, true));
        }
        Targets::Leader { among } => among,
    };
    let index = node_indices(plan);
    let is_certain = match effects_of(plan, fault, among)? {
        // An isolated node is equivalent to a node that is down, unless it holds a quorum alone.
        Effect::Cut(_) => {
            let others = |node: usize| (0..net.powers.len()).filter(|other| *other != node).collect();
            let halts =
                |node: &usize| evaluate(net, &[Effect::Down(others(*node))]).liveness == ExpectedLiveness::MustHalt;
            among.iter().filter_map(|name| index.get(name.as_str())).all(halts)
        }
        // A Byzantine node is unresponsive at worst and harmless at best.
        Effect::Byzantine(_) => false,
        Effect::Down(_) | Effect::SomeDown { .. } => true,
    };
    let among = among
        .iter()
        .filter_map(|name| index.get(name.as_str()).copied())
        .collect();
    Some((Effect::SomeDown { among, count: 1 }, is_certain))
}

fn node_indices(plan: &Plan) -> HashMap<&str, usize> {
    plan.network
        .nodes
        .iter()
        .enumerate()
        .map(|(index, node)| (node.name.as_str(), index))
        .collect()
}

struct Analyzer<'a> {
    plan: &'a Plan,
    timeline: Timeline<'a>,
    /// Whether the consensus model is known. If it is not, the scenario's expectations are not checked against the
    /// quorum.
    model_known: bool,
    problems: Vec<Problem>,
    /// Whether the current undetermined state has already been reported.
    undetermined_reported: bool,
    /// A height that the chain has certainly reached.
    known_height: u64,
}

/// The progress that an expectation or a `when` condition requires of the chain.
struct RequiredProgress {
    /// The scenario key that requires the progress, such as `expect.progress`.
    key: &'static str,
    /// The timeout, measured from the start of the step or of its `when` wait.
    within: Ms,
    /// The minimum time for which the chain must make progress.
    min_time: Ms,
}

/// The time in milliseconds for which the chain makes progress during an expectation, in the best and the worst case,
/// and whether each is enough.
struct ProgressTime {
    enough: (bool, bool),
    at_best: i64,
    at_worst: i64,
}

impl Analyzer<'_> {
    fn step_quorum(&mut self, index: usize) -> StepQuorum {
        let step = &self.plan.steps[index];
        let outlook = match &step.action {
            Action::Fault(fault) if fault.duration == FaultDuration::Immediate => {
                self.timeline.outlook_with(Viewpoint::before(index), index)
            }
            Action::Upgrade(_) => self.timeline.outlook_with(Viewpoint::before(index), index),
            Action::Fault(_) | Action::Membership(_) => self.timeline.outlook(Viewpoint::after(index), 0),
            _ => self.timeline.outlook(Viewpoint::before(index), 0),
        };
        StepQuorum {
            step: index,
            liveness: outlook.liveness,
            reason: self.explain(&outlook),
        }
    }

    fn check_step(&mut self, index: usize) {
        let step = &self.plan.steps[index];
        self.check_when_height(step);
        self.check_targets_running(step);
        match &step.action {
            Action::Fault(Fault {
                id,
                kind: FaultKind::Halt(proposal),
                ..
            }) => {
                self.check_voting_period(step, id, proposal);
                self.check_stop_height(step, id, proposal.height);
                self.check_chaos_overlap(index);
            }
            Action::Fault(_) | Action::Heal { .. } | Action::Start { .. } | Action::Tx(_) => {
                self.check_state_change(index);
                self.check_chaos_overlap(index);
            }
            Action::Expect(expect) => self.check_expectation(step, expect),
            Action::Membership(membership) => {
                if self.check_power_changes(step, membership) {
                    self.check_state_change(index);
                    self.check_chaos_overlap(index);
                }
            }
            Action::Upgrade(upgrade) => {
                if let Some(proposal) = &upgrade.proposal {
                    self.check_voting_period(step, &upgrade.id, proposal);
                }
                if let Some(height) = upgrade.halt_height() {
                    self.check_stop_height(step, &upgrade.id, height);
                }
                self.check_upgrade_gates(step, upgrade);
                self.check_max_unavailable(step, upgrade);
                self.check_chaos_overlap(index);
            }
            Action::Wait(_)
            | Action::Load(_)
            | Action::Join { .. }
            | Action::Evict { .. }
            // Its nodes are down already.
            | Action::CorruptFiles(_)
            | Action::Snapshot(_)
            | Action::ApiOutage(_) => {}
        }
    }

    /// Checks that the chain can reach the height of a step's `when.height`.
    fn check_when_height(&mut self, step: &Step) {
        let Some(StartCondition::Height { height, within }) = step.when else {
            return;
        };
        if height > self.known_height {
            let required = RequiredProgress {
                key: "when.height",
                within,
                min_time: self.plan.network.block_time,
            };
            self.check_progress_in(
                step,
                &required,
                (Viewpoint::waiting(step), (0, timeline::millis(within))),
                None,
            );
        }
        if !step.background {
            self.known_height = self.known_height.max(height);
        }
    }

    /// Rejects a step that needs a running node while a timed fault certainly keeps that node down.
    fn check_targets_running(&mut self, step: &Step) {
        let nodes = match &step.action {
            Action::Fault(Fault {
                kind: FaultKind::Restart | FaultKind::Misbehave { .. } | FaultKind::Pause,
                targets: Targets::Nodes(nodes),
                ..
            }) => nodes.as_slice(),
            Action::Tx(tx) => std::slice::from_ref(&tx.node),
            _ => return,
        };
        let plan = self.plan;
        // Pausing a paused node is allowed and extends the pause.
        let longer = matches!(&step.action, Action::Fault(fault) if fault.kind == FaultKind::Pause);
        let keeps_down = |(at, other): (&Step, &'_ Fault)| {
            let FaultDuration::For(duration) = other.duration else {
                return None;
            };
            let node = other.targets.nodes().iter().find(|node| nodes.contains(node))?;
            let down = matches!(
                other.kind,
                FaultKind::Kill | FaultKind::Stop | FaultKind::NodeFailure(_)
            ) || other.kind == FaultKind::Pause && !longer;
            let on = || self.timeline.fault_activity(at.index, Viewpoint::before(step.index), 0) == Activity::Certainly;
            let active = at.index < step.index && down && !plan.auto_restarts(other) && on();
            active.then(|| (other.id.clone(), other.kind.keyword(), duration, node.clone()))
        };
        let Some((id, kind, duration, node)) = plan.faults().find_map(keeps_down) else {
            return;
        };
        let message = format!("`{node}` is still down at this step because of {kind} fault `{id}`");
        let help = format!(
            "wait for the fault to end first: `expect.recovery = {{ of = \"{id}\", within = \"{}\" }}`",
            duration + Ms::secs(30)
        );
        self.report(step.index, code::ALREADY_DOWN, message, help);
    }

    /// Warns of a step that may cost the quorum when combined with the chaos schedule.
    fn check_chaos_overlap(&mut self, index: usize) {
        let outlook = match &self.plan.steps[index].action {
            Action::Fault(fault) if fault.duration == FaultDuration::Immediate => {
                self.timeline.outlook_with(Viewpoint::before(index), index)
            }
            Action::Fault(_) | Action::Membership(_) => self.timeline.outlook(Viewpoint::after(index), 0),
            Action::Upgrade(_) => self.timeline.outlook_with(Viewpoint::before(index), index),
            _ => return,
        };
        if let Some(reason) = self.timeline.chaos_conflict(&outlook) {
            self.undetermined_reported = true;
            self.report(
                index,
                code::QUORUM_CHAOS,
                format!(
                    "the chain may halt if this step overlaps with a fault of the chaos schedule: {reason}{}",
                    self.causes_suffix(&outlook)
                ),
                "target fewer nodes here, lower `chaos.budget`, restrict `chaos.nodes` to other nodes, or set \
                 `allow_halt = true`"
                    .into(),
            );
        }
    }

    /// Checks that the vote on an upgrade proposal can finish before the upgrade height.
    fn check_voting_period(&mut self, step: &Step, id: &str, Proposal { height, voting, .. }: &Proposal) {
        // The proposal and the votes each take an extra block.
        let decided = self
            .known_height
            .saturating_add(voting.0 / self.plan.network.block_time.0.max(1) + 2);
        if self.known_height <= *height && decided >= *height {
            let message = format!(
                "the proposal of `{id}` cannot pass before height {height}: voting takes {voting}, by which time the \
                 chain is at height {decided}"
            );
            let help = format!(
                "use a height of {} or more, to leave a margin for busy nodes",
                decided + 10
            );
            self.report(step.index, CONTRADICTION, message, help);
        }
    }

    /// Checks that no earlier step takes the chain past the height at which the nodes stop.
    fn check_stop_height(&mut self, step: &Step, id: &str, height: u64) {
        if self.known_height > height {
            let message = format!(
                "the nodes of `{id}` stop at height {height}, but earlier steps require at least height {}",
                self.known_height
            );
            let help = format!(
                "use a height of {} or more, or expect fewer blocks in earlier steps",
                self.known_height.saturating_add(1)
            );
            self.report(step.index, CONTRADICTION, message, help);
        }
        self.known_height = self.known_height.max(height);
    }

    /// Checks that the chain can make progress after each upgrade batch, which the gates require.
    fn check_upgrade_gates(&mut self, step: &Step, upgrade: &Upgrade) {
        if !self.model_known {
            return;
        }
        let outlook = match upgrade.proposal {
            Some(_) => self.timeline.outlook_after_proposal(step.index),
            None => self.timeline.outlook(Viewpoint::before(step.index), 0),
        };
        let (code, may) = match outlook.liveness {
            ExpectedLiveness::MustProgress => return,
            ExpectedLiveness::MustHalt => (CONTRADICTION, "cannot"),
            ExpectedLiveness::Undetermined => (UNDETERMINED, "may or may not"),
        };
        let message = format!(
            "`{}` {may} pass its gates, which require the height to increase by {}: {}{}",
            upgrade.id,
            upgrade.gate.blocks,
            self.explain(&outlook),
            self.causes_suffix(&outlook)
        );
        let help = match upgrade.proposal {
            Some(_) => {
                "an upgrade proposal stops every node: upgrade at least a quorum, or omit `nodes` to upgrade all".into()
            }
            None => self.heal_help(&outlook, "before this step"),
        };
        self.report(step.index, code, message, help);
    }

    /// Checks that each voting power change can be committed by the validator set that the previous change leaves.
    /// Reports a problem and returns `false` otherwise.
    fn check_power_changes(&mut self, step: &Step, membership: &Membership) -> bool {
        for (done, change) in membership.changes.iter().enumerate() {
            let outlook = self.timeline.outlook_after_changes(step.index, done);
            let (code, may) = match outlook.liveness {
                ExpectedLiveness::MustProgress => continue,
                ExpectedLiveness::MustHalt => (CONTRADICTION, "cannot"),
                ExpectedLiveness::Undetermined => (UNDETERMINED, "may or may not"),
            };
            let after = match done.checked_sub(1).map(|last| &membership.changes[last]) {
                Some(last) => format!(" once `{}` has power {}", last.validator, last.power),
                None => String::new(),
            };
            let message = format!(
                "`{}` {may} change the power of `{}`{after}, because the chain must commit the change: {}{}",
                membership.id,
                change.validator,
                self.explain(&outlook),
                self.causes_suffix(&outlook)
            );
            let help = if after.is_empty() {
                self.heal_help(&outlook, "before this step")
            } else {
                "start the joining nodes first, or move the change that halts the chain to a separate step".into()
            };
            self.report(step.index, code, message, help);
            return false;
        }
        true
    }

    /// Checks that the chain keeps its quorum with `max_unavailable` nodes down.
    fn check_max_unavailable(&mut self, step: &Step, upgrade: &Upgrade) {
        let Some(most) = upgrade.max_unavailable else { return };
        let among: BTreeSet<usize> = upgrade.nodes().filter_map(|name| self.plan.node_index(name)).collect();
        let count = most.min(among.len());
        let view = Viewpoint::before(step.index);
        let analysis = self.timeline.evaluate_with(view, Effect::SomeDown { among, count });
        if analysis.liveness == ExpectedLiveness::MustProgress {
            return;
        }
        let outlook = self.timeline.outlook(view, 0);
        let message = format!(
            "with `max_unavailable = {most}`, the chain may halt while `{}` upgrades its nodes: {}{}",
            upgrade.id,
            analysis.explanation,
            self.causes_suffix(&outlook)
        );
        let help = "lower `max_unavailable`, heal a fault first, or omit the key if a brief halt is acceptable";
        self.report(step.index, MAX_UNAVAILABLE, message, help.into());
    }

    /// Checks a step that changes the active faults, the running nodes or the voting powers.
    fn check_state_change(&mut self, index: usize) {
        if !self.model_known {
            return;
        }
        let before = self.timeline.outlook(Viewpoint::before(index), 0);
        let after = self.timeline.outlook(Viewpoint::after(index), 0);
        if !after.is_inherently_undetermined() {
            self.undetermined_reported = false;
        } else if !self.undetermined_reported {
            self.undetermined_reported = true;
            self.report(
                index,
                UNDETERMINED,
                format!(
                    "cannot determine whether the chain makes progress after this step: {}{}",
                    after.explanation(),
                    self.causes_suffix(&after)
                ),
                "target fewer nodes so that a quorum always remains, or more so that the chain always halts".into(),
            );
        }
        if after.liveness == ExpectedLiveness::MustHalt
            && before.liveness != ExpectedLiveness::MustHalt
            && !self.is_halt_declared(index)
        {
            self.report_undeclared_halt(index, &after);
        }
        let maybe = after.liveness == ExpectedLiveness::Undetermined && !after.is_inherently_undetermined();
        if maybe && before.liveness == ExpectedLiveness::MustProgress && !self.is_halt_declared(index) {
            self.report_possible_halt(index, &after);
        }
    }

    /// Returns whether a later `expect.halt` declares the halt before it can end.
    fn is_halt_declared(&mut self, index: usize) -> bool {
        for later in index + 1..self.plan.steps.len() {
            if self.timeline.outlook(Viewpoint::before(later), 0).liveness == ExpectedLiveness::MustProgress {
                return false;
            }
            if let Action::Expect(Expect {
                condition: Condition::Halt { of },
                ..
            }) = &self.plan.steps[later].action
            {
                let fault = self.timeline.fault_step(of);
                if fault.is_some_and(|fault| {
                    self.timeline.fault_activity(fault, Viewpoint::before(later), 0) != Activity::Inactive
                }) {
                    return true;
                }
            }
            if self.timeline.outlook(Viewpoint::after(later), 0).liveness == ExpectedLiveness::MustProgress {
                return false;
            }
        }
        false
    }

    fn report_undeclared_halt(&mut self, index: usize, after: &Outlook) {
        let step = &self.plan.steps[index];
        let block = self.plan.network.block_time;
        // Observing for less than two block times does not prove a halt.
        let watch = Ms::secs(5).max(Ms(2 * block.0));
        let (what, help) = match &step.action {
            Action::Fault(fault) => {
                let declare = |hold: &str| {
                    format!(
                        "add `expect.halt = {{ of = \"{}\", for = \"{hold}\" }}` right after it",
                        fault.id
                    )
                };
                let declare = match fault.duration {
                    FaultDuration::For(duration) if duration.0 >= 3 * block.0 => {
                        let most = duration.since(block);
                        format!(
                            "{} (the fault lasts {duration}, so `for` can be at most {most})",
                            declare(&most.min(watch).to_string())
                        )
                    }
                    FaultDuration::For(_) => format!("make the fault last longer and {}", declare(&watch.to_string())),
                    _ => declare(&watch.to_string()),
                };
                (
                    format!("fault `{}`", fault.id),
                    format!("{declare}, or target fewer validators"),
                )
            }
            Action::Membership(Membership { id, .. }) => (
                format!("validator change `{id}`"),
                format!(
                    "start the joining nodes first, or add `expect.halt = {{ of = \"{id}\", for = \"{watch}\" }}` \
                     right after this step"
                ),
            ),
            _ => (
                "this step".into(),
                "bring more voting power online first, or make a smaller power change".into(),
            ),
        };
        // The message already names this step's fault, so list the causes only if there are others.
        let active = self.timeline.fault_ids(&after.certain);
        let sole_cause = matches!(&step.action, Action::Fault(fault) if active == [fault.id.as_str()])
            && self.timeline.not_started(&after.certain).is_empty();
        let causes = if sole_cause {
            String::new()
        } else {
            self.causes_suffix(after)
        };
        let message = format!("{what} leaves {}, so the chain will halt{causes}", after.explanation());
        self.report(index, UNDECLARED_HALT, message, help);
    }

    /// Reports a fault that halts the chain only if an earlier timed fault is still active, which depends on timing.
    fn report_possible_halt(&mut self, index: usize, after: &Outlook) {
        let Action::Fault(Fault { id, .. }) = &self.plan.steps[index].action else {
            return;
        };
        let timed =
            |id: &&str| matches!(self.plan.fault(id), Some(fault) if matches!(fault.duration, FaultDuration::For(_)));
        let others: Vec<&str> = (self.timeline.fault_ids(&after.possible).into_iter())
            .filter(timed)
            .collect();
        let is_certain = self.timeline.fault_ids(&after.certain).contains(&id.as_str());
        let (true, Some(first)) = (is_certain, others.first()) else {
            return;
        };
        self.undetermined_reported = true;
        let message = format!(
            "fault `{id}` may halt the chain, depending on timing: {}{}",
            self.explain(after),
            self.causes_suffix(after)
        );
        let help = format!(
            "wait for `{first}` to end by adding `expect.recovery = {{ of = \"{first}\", within = \"1m\" }}` before \
             this step, or target fewer validators"
        );
        self.report(index, UNDETERMINED, message, help);
    }

    fn check_expectation(&mut self, step: &Step, expect: &Expect) {
        let block = self.plan.network.block_time;
        let blocks = |count: u64| Ms(block.0.saturating_mul(count));
        let within = match expect.window {
            Window::Within(limit) | Window::For(limit) => Some(limit),
            Window::Now | Window::Never => None,
        };
        let eventually = matches!(expect.window, Window::Within(_));
        if let (Condition::Height(bounds), ExpectScope::Network) = (&expect.condition, expect.scope())
            && self.reject_past_height(step, *bounds, expect.window)
        {
            return;
        }
        if self.report_vacuous_bound(step, expect) || self.reject_too_many_blocks(step, expect) {
            return;
        }
        let required = |what: &'static str, needs: Ms| {
            within.map(|within| RequiredProgress {
                key: what,
                within,
                min_time: needs,
            })
        };
        match &expect.condition {
            Condition::Halt { of } => self.check_halt(step, of, expect.window),
            Condition::Progress { blocks: count } => self.check_progress(step, required("expect.progress", blocks(*count)), None),

            Condition::Height(bounds) if eventually && bounds.at_least.is_some_and(|height| height > self.known_height) => {
                self.check_progress(step, required("expect.height", block), None);
            }
            Condition::Lag(bounds) if eventually && bounds.at_least.is_some_and(|behind| behind > 0) => {
                self.check_progress(step, required("expect.lag", blocks(bounds.at_least.unwrap_or(0))), None);
            }
            Condition::Tx { .. } => self.check_progress(step, required("expect.tx", block), None),
            Condition::Recovery { of } => self.check_recovery(step, of, required("expect.recovery", block)),
            Condition::Height(_)
            | Condition::Lag(_)
            | Condition::Peers(_)
            | Condition::Version { .. }
            | Condition::Validators { .. }
            | Condition::Log { .. }
            | Condition::Restarts(_)
            // Balances are queried at an existing block.
            | Condition::Balances => {}
        }
        self.check_eligible_nodes(step, expect);
        if step.continue_on_failure || step.background || expect.window == Window::Never {
            return;
        }
        match &expect.condition {
            Condition::Height(bounds) => self.known_height = self.known_height.max(bounds.at_least.unwrap_or(0)),
            Condition::Progress { blocks } => self.known_height = self.known_height.saturating_add(*blocks),
            _ => {}
        }
    }

    /// Returns whether the block time is known. It is approximate, so checks allow for twice the block rate.
    fn has_known_block_time(&self) -> bool {
        self.model_known && self.plan.network.attach.is_none()
    }

    /// Rejects an expectation of more blocks than the chain can produce in time. Returns whether it was rejected.
    fn reject_too_many_blocks(&mut self, step: &Step, expect: &Expect) -> bool {
        let block = self.plan.network.block_time;
        let (Condition::Progress { blocks }, Window::Within(within)) = (&expect.condition, expect.window) else {
            return false;
        };
        if !self.has_known_block_time()
            || blocks.saturating_sub(1).saturating_mul(block.0) <= within.0.saturating_mul(2)
        {
            return false;
        }
        let message = format!(
            "`expect.progress` cannot pass: the block time is {block}, but {blocks} blocks are expected within {within}"
        );
        let help = format!(
            "allow {} or more, or expect fewer blocks",
            Ms(block.0.saturating_mul(blocks.saturating_add(1)))
        );
        self.report(step.index, CONTRADICTION, message, help);
        true
    }

    /// Warns of a height bound that no run can exceed. Returns whether it did.
    fn report_vacuous_bound(&mut self, step: &Step, expect: &Expect) -> bool {
        let (block, run) = (self.plan.network.block_time, self.plan.timeouts.run);
        let Condition::Height(Bounds {
            at_least: None | Some(0),
            at_most: Some(highest),
        }) = expect.condition
        else {
            return false;
        };
        let reachable = |first: u64| highest <= first + 1 + 2 * run.0 / block.0.max(1);
        if !self.has_known_block_time() || self.plan.network.initial_height.is_none_or(reachable) {
            return false;
        }
        let message = format!(
            "this bound has no effect: with a block time of {block}, the chain cannot exceed height {highest} within \
             the run timeout of {run}"
        );
        let help = "use a height that the chain can exceed, or require a minimum height with `at_least`";
        self.report(step.index, code::VACUOUS_EXPECTATION, message, help.into());
        true
    }

    /// Rejects a height expectation that must fail because the chain is already past the height. Returns whether it was
    /// rejected.
    fn reject_past_height(&mut self, step: &Step, bounds: Bounds, window: Window) -> bool {
        let known = self.known_height;
        let (message, help) = match (bounds, window) {
            (
                Bounds {
                    at_most: Some(most), ..
                },
                Window::Now | Window::Within(_) | Window::For(_),
            ) if most < known => (
                format!(
                    "the chain cannot be at height {most} or below: it has reached at least height {known} by this \
                     step"
                ),
                "move the expectation earlier, or set `nodes` to nodes that may lag",
            ),
            (
                Bounds {
                    at_least: Some(least),
                    at_most: None,
                },
                Window::Never,
            ) if least <= known => (
                format!("this expectation always fails: the chain has reached at least height {known} by this step"),
                "use a greater height as the one that must never be reached",
            ),
            _ => return false,
        };
        self.report(step.index, code::BOUNDS, message, help.into());
        true
    }

    /// Checks that an expectation has at least one node to check. Nodes with an active fault are skipped unless the
    /// expectation names them.
    fn check_eligible_nodes(&mut self, step: &Step, expect: &Expect) {
        if expect.scope() != ExpectScope::Unaffected || expect.window == Window::Never {
            return;
        }
        let (plan, view) = (self.plan, Viewpoint::during(step));
        // A fault that ends before the `within` timeout frees its nodes in time.
        let stays = |fault: usize| match expect.window {
            Window::Within(within) => self.timeline.fault_end(fault, view).0 >= self.timeline.window(step, within).1,
            Window::Now | Window::For(_) | Window::Never => true,
        };
        let over = |(fault, what): &(&Step, &Fault)| {
            let stays_eligible = matches!(what.kind, FaultKind::Partition { .. }) || what.kind.only_slows();
            let on =
                fault.index < step.index && self.timeline.fault_activity(fault.index, view, 0) != Activity::Inactive;
            on && !stays_eligible && stays(fault.index)
        };
        let active: Vec<&Fault> = plan.faults().filter(over).map(|(_, what)| what).collect();
        let Some(ids) = covering_faults(plan.network.nodes.iter().map(|node| &node.name), &active) else {
            return;
        };
        let heal = format!("add {} before this step", format_heal(&ids));
        let help = match expect.condition {
            // These expectations have no `nodes` key.
            Condition::Tx { .. } | Condition::Balances => heal,
            _ => format!("list the nodes explicitly, for example `nodes = [\"all\"]`, or {heal}"),
        };
        self.report(
            step.index,
            NO_ELIGIBLE_NODES,
            format!(
                "this expectation checks only nodes without an active fault, but every node may still be affected by \
                 {}",
                join_with_and(&backticked(&ids))
            ),
            help,
        );
    }

    /// Checks that a recovery can be observed: at least one of the fault's targets must be free of other faults before
    /// `limit`.
    fn check_recovery_observable(&mut self, step: &Step, of: &str, limit: i64) {
        let plan = self.plan;
        let Some(fault) = plan.fault(of) else { return };
        let nodes: Vec<&NodeName> = match &fault.targets {
            _ if matches!(fault.kind, FaultKind::Partition { .. }) => {
                plan.network.nodes.iter().map(|node| &node.name).collect()
            }
            Targets::Nodes(names) => names.iter().collect(),
            Targets::Leader { .. } => return,
        };
        let view = Viewpoint::during(step);
        let keeps_down = |(at, other): &(&Step, &Fault)| {
            let on = at.index < step.index && self.timeline.fault_activity(at.index, view, 0) == Activity::Certainly;
            on && other.id != of && !other.kind.only_slows() && self.timeline.fault_end(at.index, view).0 >= limit
        };
        let active: Vec<&Fault> = plan.faults().filter(keeps_down).map(|(_, other)| other).collect();
        let Some(ids) = covering_faults(nodes.into_iter(), &active) else {
            return;
        };
        self.report(
            step.index,
            NO_ELIGIBLE_NODES,
            format!(
                "recovery from `{of}` cannot be observed: all of its targets are still affected by {}",
                join_with_and(&backticked(&ids))
            ),
            format!(
                "add {} before this step, or expect recovery from that fault instead",
                format_heal(&ids)
            ),
        );
    }

    /// Checks that the chain makes the required progress before the step's timeout. If `after` is set, only the time
    /// after that fault ends counts.
    fn check_progress(&mut self, step: &Step, required: Option<RequiredProgress>, after: Option<usize>) {
        let Some(required) = required else { return };
        let span = self.timeline.window(step, required.within);
        self.check_progress_in(step, &required, (Viewpoint::during(step), span), after);
    }

    /// Checks that the chain makes the required progress in a time span, given as a viewpoint and offsets from it.
    fn check_progress_in(
        &mut self,
        step: &Step,
        required: &RequiredProgress,
        span: (Viewpoint, (i64, i64)),
        after: Option<usize>,
    ) {
        let (view, (begin, to)) = span;
        let needs = required.min_time;
        let (mut from, mut sure_from) = (begin, begin);
        if let Some(fault) = after {
            let (earliest, latest) = self.timeline.fault_end(fault, view);
            from = from.max(earliest);
            sure_from = sure_from.max(latest);
        }
        let intervals = self.timeline.intervals(view, from, to);
        let time = |from: i64, predicate: &dyn Fn(ExpectedLiveness) -> bool| -> i64 {
            let some = intervals
                .iter()
                .filter(|(_, end, outlook)| predicate(outlook.liveness) && *end > from);
            some.map(|(start, end, _)| end - start.max(&from)).sum()
        };
        let enough = |time: i64| time > 0 && (time >= to - begin || time >= timeline::millis(needs));
        let at_best = time(from, &|liveness| liveness != ExpectedLiveness::MustHalt);
        let at_worst = time(sure_from, &|liveness| liveness == ExpectedLiveness::MustProgress);
        let available = ProgressTime {
            enough: (enough(at_best), enough(at_worst)),
            at_best,
            at_worst,
        };
        self.report_insufficient_progress(step, required, &intervals, &available);
    }

    /// Checks progress after a fault that ends when Kubernetes restarts its targets. The restart time is unknown, and
    /// the expectation's timeout starts only then.
    fn check_progress_after_restart(&mut self, step: &Step, required: &RequiredProgress, fault: usize) {
        let view = Viewpoint::during(step);
        let (begin, to) = self.timeline.window(step, required.within);
        let (earliest, latest) = self.timeline.fault_end(fault, view);
        let whole = timeline::millis(required.within);
        let intervals = self
            .timeline
            .intervals_without(view, (earliest.max(begin), to + latest.max(0)), fault);
        let time = |predicate: &dyn Fn(ExpectedLiveness) -> bool| -> i64 {
            let some = intervals.iter().filter(|(_, _, outlook)| predicate(outlook.liveness));
            some.map(|(start, end, _)| end - start).sum()
        };
        let at_best = time(&|liveness| liveness != ExpectedLiveness::MustHalt).min(whole);
        // In the worst case, every interval without guaranteed progress falls within the timeout.
        let at_worst = whole - time(&|liveness| liveness != ExpectedLiveness::MustProgress);
        let enough = |time: i64| time > 0 && (time >= whole || time >= timeline::millis(required.min_time));
        let available = ProgressTime {
            enough: (enough(at_best), enough(at_worst)),
            at_best,
            at_worst: at_worst.max(0),
        };
        self.report_insufficient_progress(step, required, &intervals, &available);
    }

    fn report_insufficient_progress(
        &mut self,
        step: &Step,
        required: &RequiredProgress,
        intervals: &[(i64, i64, Outlook)],
        available: &ProgressTime,
    ) {
        let &RequiredProgress {
            key: what,
            within,
            min_time: needs,
        } = required;
        let &ProgressTime {
            enough: (best_enough, worst_enough),
            at_best,
            at_worst,
        } = available;
        let outlooks = || intervals.iter().rev().map(|(_, _, outlook)| outlook);
        let last = |liveness: ExpectedLiveness| outlooks().find(|outlook| outlook.liveness == liveness);
        if !best_enough {
            let Some(outlook) = last(ExpectedLiveness::MustHalt).or_else(|| outlooks().next()) else {
                return;
            };
            let reason = if at_best == 0 {
                "the chain is halted until the timeout".to_owned()
            } else {
                format!(
                    "it needs {needs} of progress, but within {within} the chain makes progress for at most {}",
                    ms(at_best)
                )
            };
            let message = format!(
                "`{what}` cannot pass: {reason}: {}{}",
                outlook.explanation(),
                self.causes_suffix(outlook)
            );
            let help = self.heal_help(outlook, "before this step, or expect the halt instead");
            self.report(step.index, CONTRADICTION, message, help);
        } else if !worst_enough && !self.undetermined_reported && self.model_known {
            let worst = last(ExpectedLiveness::Undetermined).or_else(|| last(ExpectedLiveness::MustHalt));
            let Some(outlook) = worst.or_else(|| outlooks().next()) else {
                return;
            };
            let reason = if at_worst == 0 {
                "the chain may be halted until the timeout".to_owned()
            } else {
                format!(
                    "it needs {needs} of progress, but within {within} the chain may make progress for only {}",
                    ms(at_worst)
                )
            };
            let message = format!(
                "`{what}` may fail: {reason}: {}{}",
                self.explain(outlook),
                self.causes_suffix(outlook)
            );
            let help = self.heal_help(
                outlook,
                "before this step, wait for the fault to end with `expect.recovery`, or allow more time",
            );
            self.report(step.index, UNDETERMINED, message, help);
        }
    }

    fn check_recovery(&mut self, step: &Step, of: &str, required: Option<RequiredProgress>) {
        let Some((fault, required)) = self.timeline.fault_step(of).zip(required) else {
            return;
        };
        if fault >= step.index {
            return;
        }
        let view = Viewpoint::during(step);
        let comes_back = |fault: &Fault| self.plan.auto_restarts(fault);
        if self.plan.fault(of).is_some_and(comes_back) {
            return self.check_progress_after_restart(step, &required, fault);
        }
        let (_, limit) = self.timeline.window(step, required.within);
        let (earliest, latest) = self.timeline.fault_end(fault, view);
        if latest < limit {
            self.check_recovery_observable(step, of, limit);
            return self.check_progress(step, Some(required), Some(fault));
        }
        let within = required.within;
        let help = format!("heal `{of}` before this step, shorten the fault, or allow more time");
        if latest >= timeline::FOREVER {
            let message = format!("cannot recover from `{of}`: the fault is never healed before this step");
            return self.report(
                step.index,
                RECOVERY_IMPOSSIBLE,
                message,
                format!("add `heal = [\"{of}\"]` before this step"),
            );
        }
        let duration = self.plan.fault(of).map(|fault| fault.duration);
        let duration = match (duration, self.plan.repetitions(fault)) {
            (_, Some((more, last))) => format!("is injected {} times (the last {last} after the first)", more + 1),
            (Some(FaultDuration::For(duration)), None) => format!("lasts {duration}"),
            _ => "ends late".into(),
        };
        let (code, message) = if earliest >= limit {
            let message = format!(
                "cannot recover from `{of}` within {within}: the fault {duration}, with at least {} remaining at this \
                 step",
                ms(earliest)
            );
            (RECOVERY_IMPOSSIBLE, message)
        } else {
            let message = format!(
                "may not recover from `{of}` within {within}: the fault {duration}, with up to {} remaining if earlier \
                 steps finish quickly",
                ms(latest)
            );
            (UNDETERMINED, message)
        };
        self.report(step.index, code, message, help);
    }

    /// Checks an `expect.halt`: the chain must stay halted from the verification of the fault to the end of the
    /// observation.
    fn check_halt(&mut self, step: &Step, of: &str, window: Window) {
        if !self.model_known {
            return;
        }
        let hold = match window {
            Window::For(hold) | Window::Within(hold) => hold,
            Window::Now => Ms(0),
            Window::Never => return,
        };
        let Some(fault) = self.timeline.fault_step(of).filter(|fault| *fault < step.index) else {
            return;
        };
        let at_injection = self.timeline.outlook(Viewpoint::after(fault), 0);
        match at_injection.liveness {
            ExpectedLiveness::MustProgress => return self.report_no_halt(step, of, &at_injection),
            ExpectedLiveness::MustHalt => {}
            // Already reported at the fault's step.
            ExpectedLiveness::Undetermined if at_injection.is_inherently_undetermined() => return,
            ExpectedLiveness::Undetermined => {
                return self.report_early_halt_end(
                    step,
                    of,
                    hold,
                    (Viewpoint::after(fault), 0),
                    &at_injection,
                    &at_injection,
                );
            }
        }
        // The halt must not be interrupted in between. A step's own effect is not active while the step runs.
        let mut spans = Vec::new();
        for between in fault + 1..=step.index {
            for (view, next) in [
                (Viewpoint::after(between - 1), Viewpoint::before(between)),
                (Viewpoint::before(between), Viewpoint::after(between)),
            ] {
                spans.push((view, self.timeline.time_between(view, next).1));
            }
        }
        spans.pop();
        spans.push((Viewpoint::during(step), self.observation_end(step, fault, hold)));
        for (view, to) in spans {
            let intervals = self.timeline.intervals(view, 0, to.max(1));
            let broken = intervals
                .into_iter()
                .find(|(_, _, outlook)| outlook.liveness != ExpectedLiveness::MustHalt);
            if let Some((from, _, outlook)) = broken {
                return self.report_early_halt_end(step, of, hold, (view, from), &at_injection, &outlook);
            }
        }
    }

    /// Returns the latest end of a halt observation, in milliseconds from the start of the step.
    fn observation_end(&self, step: &Step, fault: usize, hold: Ms) -> i64 {
        let (earliest, _) = self
            .timeline
            .time_between(Viewpoint::after(fault), Viewpoint::during(step));
        let block = (timeline::millis(self.plan.network.block_time) - earliest).max(0);
        self.timeline.window(step, hold).1.saturating_add(block)
    }

    fn report_no_halt(&mut self, step: &Step, of: &str, at_injection: &Outlook) {
        let later = (0..step.index).rev().find(|index| {
            matches!(self.plan.steps[*index].action, Action::Fault(_))
                && self.timeline.outlook(Viewpoint::after(*index), 0).liveness == ExpectedLiveness::MustHalt
                && self.timeline.outlook(Viewpoint::before(*index), 0).liveness != ExpectedLiveness::MustHalt
        });
        let later = later.and_then(|index| match &self.plan.steps[index].action {
            Action::Fault(fault) if fault.id != of => Some(&fault.id),
            _ => None,
        });
        let help = match later {
            Some(id) => format!("the halt begins with `{id}`: use `of = \"{id}\"`"),
            None => "expect progress instead, or target more validators".into(),
        };
        let message = format!(
            "`expect.halt` cannot pass: the chain still makes progress after `{of}`: {}{}",
            at_injection.explanation(),
            self.causes_suffix(at_injection)
        );
        self.report(step.index, CONTRADICTION, message, help);
    }

    /// Reports a halt that may end before its observation does, because a fault expires or a step ends it.
    fn report_early_halt_end(
        &mut self,
        step: &Step,
        of: &str,
        hold: Ms,
        when: (Viewpoint, i64),
        at_injection: &Outlook,
        outlook: &Outlook,
    ) {
        let (view, offset) = when;
        let parts = [&at_injection.certain, &at_injection.possible, &outlook.possible];
        let on: Vec<usize> = parts.into_iter().flatten().copied().collect();
        if let Some(expiring) = self.timeline.expiring_fault(&on, view, offset) {
            if let Action::Fault(fault) = &self.plan.steps[expiring].action
                && self.plan.auto_restarts(fault)
            {
                let message = format!(
                    "`expect.halt` may fail: Kubernetes can restart the targets of `{}` at any time: {}{}",
                    fault.id,
                    self.explain(outlook),
                    self.causes_suffix(outlook)
                );
                let help =
                    "keep the nodes down (`kill` with a `down` duration, or until `heal`), or expect recovery instead";
                return self.report(step.index, UNDETERMINED, message, help.into());
            }
            return self.report_halt_outlasts_fault(step, of, hold, expiring, outlook);
        }
        let (after, help) = match self.timeline.ended_by_step(&on, view, offset) {
            Some(by) => (
                format!("after step {}", by + 1),
                format!("move the expectation before step {}", by + 1),
            ),
            None if self.plan.fault(of).is_some_and(|fault| fault.kind == FaultKind::Drain) => (
                "once the drained pods are rescheduled".into(),
                "use a fault that keeps nodes down: `kill`, `stop` or `node_failure`".into(),
            ),
            None => (
                "before the observation ends".into(),
                format!("move the expectation right after `{of}`"),
            ),
        };
        let message = format!(
            "`expect.halt` cannot pass: the chain may resume {after}: {}{}",
            self.explain(outlook),
            self.causes_suffix(outlook)
        );
        self.report(step.index, CONTRADICTION, message, help);
    }

    /// Reports a timed fault that may expire before the halt observation ends.
    fn report_halt_outlasts_fault(&mut self, step: &Step, of: &str, hold: Ms, expiring: usize, outlook: &Outlook) {
        let Action::Fault(Fault {
            id,
            duration: FaultDuration::For(duration),
            ..
        }) = &self.plan.steps[expiring].action
        else {
            return;
        };
        let (_, before) = self
            .timeline
            .time_between(Viewpoint::after(expiring), Viewpoint::during(step));
        let halting = self.timeline.fault_step(of).unwrap_or(expiring);
        let until = before.saturating_add(self.observation_end(step, halting, hold));
        let block = until - before - timeline::millis(hold);
        let mut parts = Vec::new();
        if before > 0 {
            parts.push(format!("up to {} for the steps in between", ms(before)));
        }
        if block > 0 {
            parts.push(format!("{} for an in-flight block", ms(block)));
        }
        parts.push(format!("{hold} of observation"));
        let sum = if parts.len() > 1 {
            format!(" ({})", parts.join(", "))
        } else {
            String::new()
        };
        let message = format!(
            "`expect.halt` may outlast `{id}`, which lasts {duration}: the halt is observed until {} after \
             injection{sum}; {}",
            ms(until),
            self.explain(outlook)
        );
        let most = timeline::millis(*duration) - (until - timeline::millis(hold));
        let help = if most > 0 {
            format!(
                "make `{id}` last at least {}, or reduce `for` to at most {}",
                ms(until),
                ms(most)
            )
        } else {
            format!(
                "make `{id}` last at least {}, or move the expectation right after the fault",
                ms(until)
            )
        };
        self.report(step.index, HALT_OUTLASTS_FAULT, message, help);
    }

    /// Explains an outlook. If it depends on which faults are active, explains both cases.
    fn explain(&self, outlook: &Outlook) -> String {
        if outlook.liveness != ExpectedLiveness::Undetermined || outlook.is_inherently_undetermined() {
            return outlook.explanation().to_owned();
        }
        let possible = join_with_and(&backticked(&self.timeline.fault_ids(&outlook.possible)));
        let (with, without) = (&outlook.worst_case.explanation, &outlook.best_case.explanation);
        if possible.is_empty() {
            return format!("at worst {with}; at best {without}");
        }
        format!("{possible} may be active: if so, {with}; if not, {without}")
    }

    /// Returns a message suffix that lists the certainly active faults and the validators that have not started.
    fn causes_suffix(&self, outlook: &Outlook) -> String {
        let faults = join_with_and(&backticked(&self.timeline.fault_ids(&outlook.certain)));
        let missing = join_with_and(&backticked(&self.timeline.not_started(&outlook.certain)));
        match (faults.is_empty(), missing.is_empty()) {
            (true, true) => String::new(),
            (false, true) => format!("; active faults: {faults}"),
            (true, false) => format!("; not started: {missing}"),
            (false, false) => format!("; active faults: {faults}; not started: {missing}"),
        }
    }

    fn heal_help(&self, outlook: &Outlook, then: &str) -> String {
        let all: Vec<usize> = outlook.certain.iter().chain(&outlook.possible).copied().collect();
        let faults = self.timeline.fault_ids(&all);
        if faults.is_empty() {
            return "start the nodes that are not running, or allow more time".into();
        }
        format!("add {} {then}", format_heal(&faults))
    }

    fn report(&mut self, step: usize, code: &'static str, message: String, help: String) {
        self.problems.push(Problem {
            step,
            code,
            message,
            help,
        });
    }
}

/// Returns the distinct IDs of faults that together target all `nodes`, or `None` if some node is not targeted.
fn covering_faults<'a>(nodes: impl Iterator<Item = &'a NodeName>, faults: &[&'a Fault]) -> Option<Vec<&'a str>> {
    let mut ids: Vec<&str> = Vec::new();
    for node in nodes {
        let keeps_down = |fault: &&&Fault| matches!(&fault.targets, Targets::Nodes(names) if names.contains(node));
        let id = faults.iter().find(keeps_down)?.id.as_str();
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Some(ids)
}

/// Formats the `heal` step that ends these faults.
fn format_heal(ids: &[&str]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("\"{id}\"")).collect();
    format!("`heal = [{}]`", ids.join(", "))
}

fn backticked(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| format!("`{name}`")).collect()
}

fn join_with_and(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

fn ms(offset: i64) -> Ms {
    Ms(u64::try_from(offset).unwrap_or(0))
}
