//! Static quorum analysis of a plan. A scenario that contradicts the analysis is rejected before it starts, and a risky
//! one gets a warning. Each message shows the quorum calculation that led to it.
//!
//! The [fault timeline](trialnet_model::fault::timeline) says which faults are active at each step. Each step is
//! evaluated twice: the best case has only the certainly active faults, and the worst case adds the possibly active
//! ones. More faults never improve liveness, so the chain must halt if it halts in the best case, and must make
//! progress if it does so in the worst case. Only those two results lead to errors; the judge decides the rest during
//! the run.

mod allow;
mod expect;
mod fault_length;
mod finality;
mod halt;
mod outages;
mod schedule;
mod sums;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use trialnet_model::codes::scenario as code;
use trialnet_model::fault::timeline::{Activity, Point};
use trialnet_model::plan::membership::Membership;
use trialnet_model::plan::upgrade::{Proposal, Upgrade};
use trialnet_model::quorum::ExpectedLiveness::{MustHalt, MustProgress, Undetermined};
use trialnet_model::quorum::{ConsensusModel, Effect, evaluate};
use trialnet_model::{Action, FaultDuration, Plan, Step, StepQuorum, Targets};

pub(crate) use self::allow::read_allowed_codes;
use self::outages::Cause;
pub use self::schedule::estimate_run_length;
use self::sums::{Outlook, QuorumSums};
use crate::diag::Severity;

/// The result of the quorum analysis of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanAnalysis {
    /// One quorum calculation per step. It describes the network while the step's fault is active or, if the step
    /// injects no fault, at the start of the step.
    pub steps: Vec<StepQuorum>,
    /// The contradictions and risks, in step order.
    pub problems: Vec<Problem>,
}

/// A contradiction or a risk in a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The index of the step that has the problem; 0 for a problem before the first step.
    pub step: usize,
    /// The diagnostic code, such as `quorum/contradiction`, which `trialnet explain` describes.
    pub code: &'static str,
    /// The message for the user, including the quorum calculation that led to it.
    pub message: String,
    /// Advice that tells the user how to fix the scenario.
    pub help: String,
}

impl Problem {
    /// Returns [`Severity::Error`] if the scenario certainly contradicts itself, and [`Severity::Warning`] for a risk.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self.code {
            code::CONTRADICTION | code::RECOVERY_IMPOSSIBLE | code::BOUNDS => Severity::Error,
            _ => Severity::Warning,
        }
    }
}

/// Analyzes every step of a plan. Omits the problems whose codes their step allows, and ignores references to unknown
/// steps, which validation reports.
#[must_use]
pub fn analyze_plan(plan: &Plan, consensus: ConsensusModel) -> PlanAnalysis {
    let mut check = Analyzer::new(plan, consensus.for_blocks());
    let quorum = (0..plan.steps.len()).map(|step| check.step_quorum(step)).collect();
    check.check_readiness();
    if check.problems.is_empty() {
        for step in 0..plan.steps.len() {
            check.check_step(step);
        }
        check.check_fault_lengths();
    }
    let mut analysis = PlanAnalysis {
        steps: quorum,
        problems: check.problems,
    };
    if consensus.builds_without_quorum() {
        Analyzer::new(plan, consensus).add_finality(&mut analysis);
    }
    analysis
}

struct Analyzer<'a> {
    plan: &'a Plan,
    sums: QuorumSums<'a>,
    /// Whether the consensus model is known. If it is not, the scenario's expectations are not checked against the
    /// quorum.
    model_known: bool,
    problems: Vec<Problem>,
    /// Whether the analysis has already warned that progress under the current faults is unpredictable. Later steps
    /// then do not repeat the warning.
    undetermined_reported: bool,
    /// The greatest height that the chain has certainly reached after the steps checked so far.
    known_height: u64,
}

impl<'a> Analyzer<'a> {
    fn new(plan: &'a Plan, consensus: ConsensusModel) -> Self {
        Self {
            plan,
            sums: QuorumSums::new(plan, consensus),
            model_known: consensus != ConsensusModel::Unknown,
            problems: Vec::new(),
            undetermined_reported: false,
            known_height: plan.network.initial_height.unwrap_or(1),
        }
    }

    /// Predicts whether the chain makes progress while the fault, upgrade or validator change of step `index` is in
    /// effect; `None` for other steps.
    fn outlook_under(&self, index: usize) -> Option<Outlook> {
        match &self.plan.steps[index].action {
            Action::Fault(fault) if fault.duration == FaultDuration::Immediate => {
                Some(self.sums.at(Point::during(index)))
            }
            Action::Upgrade(_) => Some(self.sums.at(Point::during(index))),
            Action::Fault(_) | Action::Membership(_) => Some(self.sums.after(index)),
            _ => None,
        }
    }

    fn step_quorum(&self, index: usize) -> StepQuorum {
        let outlook = self.outlook_under(index).unwrap_or_else(|| self.sums.before(index));
        StepQuorum {
            step: index,
            liveness: outlook.liveness,
            reason: self.explain(&outlook),
        }
    }

    /// Checks that the nodes that start automatically hold a quorum.
    fn check_readiness(&mut self) {
        let start = self.sums.before(0);
        if start.liveness == MustHalt {
            let message = format!("the network can never become ready: {}", self.state_with_causes(&start));
            let help = "set `start = \"auto\"` on enough validators to reach a quorum";
            self.report(0, code::CONTRADICTION, message, help);
        }
    }

    fn check_step(&mut self, index: usize) {
        let step = &self.plan.steps[index];
        self.check_when_height(step);
        self.check_targets_running(step);
        match &step.action {
            Action::Fault(fault) => {
                match fault.proposal() {
                    Some(proposal) => {
                        self.check_voting_period(step, &fault.id, proposal);
                        self.check_stop_height(step, &fault.id, proposal.resolve(self.known_height).height);
                    }
                    None => self.check_state_change(index),
                }
                self.check_chaos_overlap(index);
            }
            Action::Heal { .. } | Action::Start { .. } | Action::Tx(_) => self.check_state_change(index),
            Action::Expect(expect) => self.check_expectation(step, expect),
            Action::Propose(_) => self.check_proposal(step),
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
                if let Some(height) = upgrade.halt_height(self.known_height) {
                    self.check_stop_height(step, &upgrade.id, height);
                }
                self.check_upgrade_gates(step, upgrade);
                self.check_max_unavailable(step, upgrade);
                self.check_chaos_overlap(index);
            }
            // `corrupt_files` and `snapshot` act on nodes that are down already.
            Action::Wait(_)
            | Action::Remote(_)
            | Action::Load(_)
            | Action::Run(_)
            | Action::Resource(_)
            | Action::Join { .. }
            | Action::Evict { .. }
            | Action::CorruptFiles(_)
            | Action::Snapshot(_)
            | Action::Mine { .. }
            | Action::ApiOutage(_) => {}
        }
    }

    /// Warns of a step that needs a running node while a fault with a duration may still keep that node down.
    fn check_targets_running(&mut self, step: &Step) {
        let (nodes, pauses) = match &step.action {
            Action::Fault(fault)
                if matches!(fault.targets, Targets::Nodes(_)) && fault.impact().needs_running_targets() =>
            {
                (fault.targets.nodes(), fault.impact().pauses())
            }
            Action::Tx(tx) => (std::slice::from_ref(&tx.node), false),
            _ => return,
        };
        for (_, other) in self.sums.faults_before(step.index, Activity::Possibly) {
            // Pausing a paused node is allowed and extends the pause.
            let keeps_down = other.impact().stops_running() && !(other.impact().pauses() && pauses);
            if keeps_down
                && let FaultDuration::For(_) = other.duration
                && let Some(node) = other.targets.nodes().iter().find(|node| nodes.contains(node))
            {
                let id = &other.id;
                let message = format!(
                    "`{node}` may still be down at this step because of {} fault `{id}`",
                    other.keyword
                );
                let help = format!(
                    "wait for the fault to end first: `expect.recovery = {{ of = \"{id}\", within = \"1m\" }}`"
                );
                return self.report(step.index, code::ALREADY_DOWN, message, help);
            }
        }
    }

    /// Warns if a step's faults and those of the chaos schedule together may leave the chain without a quorum.
    fn check_chaos_overlap(&mut self, index: usize) {
        let Some(outlook) = self.outlook_under(index) else {
            return;
        };
        if let Some(reason) = self.sums.chaos_conflict(&outlook) {
            self.undetermined_reported = true;
            let causes = self.causes_suffix(&outlook);
            let message = format!(
                "the chain may halt if this step overlaps with a fault of the chaos schedule: {reason}{causes}"
            );
            let help = "target fewer nodes here, lower `chaos.budget`, restrict `chaos.nodes` to other nodes, or set \
                        `allow_halt = true`";
            self.report(index, code::QUORUM_CHAOS, message, help);
        }
    }

    /// Warns if, at the configured block time, the vote on an upgrade proposal ends after the upgrade height.
    fn check_voting_period(&mut self, step: &Step, id: &str, proposal: &Proposal) {
        let Proposal { height, voting, .. } = *proposal;
        let (start, sign) = if proposal.relative {
            (0, "+")
        } else {
            (self.known_height, "")
        };
        // The proposal and the votes each take an extra block.
        let decided = start.saturating_add(voting.0 / self.plan.network.block_time.0.max(1) + 2);
        if start <= height && decided >= height {
            let message = format!(
                "the proposal of `{id}` may not pass before height {sign}{height}: voting takes {voting}, by which \
                 time the chain is at height {sign}{decided}"
            );
            let help = format!(
                "use a height of {sign}{} or more, to allow for slow votes",
                decided + 10
            );
            self.report(step.index, code::UNDETERMINED, message, help);
        }
    }

    /// Checks that no earlier step takes the chain past `height`, at which the upgrade `id` stops the nodes.
    fn check_stop_height(&mut self, step: &Step, id: &str, height: u64) {
        if self.known_height > height {
            let message = format!(
                "upgrade `{id}` stops its nodes at height {height}, but earlier steps require at least height {}",
                self.known_height
            );
            let help = format!(
                "use a height of {} or more, or expect fewer blocks in earlier steps",
                self.known_height.saturating_add(1)
            );
            self.report(step.index, code::CONTRADICTION, message, help);
        }
        if !step.background {
            self.known_height = self.known_height.max(height);
        }
    }

    /// Checks that the chain can make progress after each upgrade batch, as the batch's health check (gate) requires.
    fn check_upgrade_gates(&mut self, step: &Step, upgrade: &Upgrade) {
        if !self.model_known {
            return;
        }
        let outlook = self.best_outlook(step, |index| {
            let point = match upgrade.proposal {
                // The proposal also halts the nodes that the step does not upgrade.
                Some(_) => Point::before(index).max(Point::after(step.index)),
                None => Point::before(index),
            };
            self.sums.without(point, |outage| {
                matches!(outage.cause, Cause::UpgradeBatch) && outage.interval.begins.step == step.index
            })
        });
        let Some((code, may)) = doubt_about_progress(&outlook) else {
            return;
        };
        let message = format!(
            "`{}` {may} pass its upgrade gates, which require the height to increase by {} after each batch: {}",
            upgrade.id,
            upgrade.gate.blocks,
            self.explain_with_causes(&outlook)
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
            let outlook = self.sums.after_changes(step.index, done);
            let Some((code, may)) = doubt_about_progress(&outlook) else {
                continue;
            };
            let after = match done.checked_sub(1).map(|last| &membership.changes[last]) {
                Some(last) => format!(" once `{}` has power {}", last.validator, last.power),
                None => String::new(),
            };
            let message = format!(
                "`{}` {may} change the power of `{}`{after}, because the chain must commit the change: {}",
                membership.id,
                change.validator,
                self.explain_with_causes(&outlook)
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
        let Some(max) = upgrade.max_unavailable else { return };
        let among: BTreeSet<usize> = self.plan.node_indices(upgrade.nodes());
        let count = among.len().min(max);
        let outlook = self.sums.before(step.index);
        let (net, mut effects) = self.sums.inputs(&outlook, &outlook.outages());
        effects.push(Effect::SomeDown { among, count });
        let analysis = evaluate(net, &effects);
        if analysis.liveness == MustProgress {
            return;
        }
        let message = format!(
            "with `max_unavailable = {max}`, the chain may halt while `{}` upgrades its nodes: {}{}",
            upgrade.id,
            analysis.explanation,
            self.causes_suffix(&outlook)
        );
        let help = "lower `max_unavailable`, heal a fault first, or omit the key if a brief halt is acceptable";
        self.report(step.index, code::MAX_UNAVAILABLE, message, help);
    }

    /// Returns the quorum calculation behind a prediction, as text for a message. If the prediction depends on timing,
    /// the text gives both the best case and the worst case.
    fn explain(&self, outlook: &Outlook) -> String {
        if outlook.liveness != Undetermined || outlook.is_inherently_undetermined() {
            return outlook.explanation().to_owned();
        }
        let possible = list_names(&self.sums.fault_ids(&outlook.possible));
        let with = &outlook.worst_case.explanation;
        let without = &outlook.best_case.explanation;
        if possible.is_empty() {
            return format!("at worst {with}; at best {without}");
        }
        format!("{possible} may be active: if so, {with}; if not, {without}")
    }

    fn explain_with_causes(&self, outlook: &Outlook) -> String {
        self.explain(outlook) + &self.causes_suffix(outlook)
    }

    /// Returns, as text for a message, the quorum calculation behind a prediction, followed by the active faults and
    /// unstarted validators. Unlike [`Self::explain_with_causes`], never gives both the best and the worst case.
    fn state_with_causes(&self, outlook: &Outlook) -> String {
        outlook.explanation().to_owned() + &self.causes_suffix(outlook)
    }

    /// Returns a message suffix that lists the certainly active faults and the validators that have not started.
    fn causes_suffix(&self, outlook: &Outlook) -> String {
        let faults = list_names(&self.sums.fault_ids(&outlook.certain));
        let missing = list_names(&self.sums.not_started(&outlook.certain));
        match (faults.is_empty(), missing.is_empty()) {
            (true, true) => String::new(),
            (false, true) => format!("; active faults: {faults}"),
            (true, false) => format!("; not started: {missing}"),
            (false, false) => format!("; active faults: {faults}; not started: {missing}"),
        }
    }

    /// Returns advice on how to restore the quorum. `then` continues the advice to add a `heal` step.
    fn heal_help(&self, outlook: &Outlook, then: &str) -> String {
        let faults = self.sums.faults(&outlook.outages());
        if let Some(help) = upgrade_help(&faults) {
            return help;
        }
        let healable = faults.iter().filter(|fault| fault.duration != FaultDuration::Immediate);
        let ids: Vec<&str> = healable.map(|fault| fault.id.as_str()).collect();
        if ids.is_empty() {
            return "start the nodes that are not running, or `join` the steps that restart nodes".into();
        }
        format!("add {} {then}", format_heal(&ids))
    }

    /// Returns the most favorable outlook while `step` runs. `outlook_at` returns the one at the start of a step.
    fn best_outlook(&self, step: &Step, outlook_at: impl Fn(usize) -> Outlook) -> Outlook {
        let outlooks = self.sums.concurrent_steps(step).rev().map(outlook_at);
        outlooks
            .max_by_key(|outlook| outlook.liveness)
            .expect("the steps include `step` itself")
    }

    /// Returns the index of the step with this ID, if it precedes `step`.
    fn find_earlier_step(&self, id: &str, step: &Step) -> Option<usize> {
        Some(self.plan.find_step_before(step.index, id)?.index)
    }

    /// Records a problem, unless its step allows the code.
    fn report(&mut self, step: usize, code: &'static str, message: String, help: impl Into<String>) {
        debug_assert!(allow::CODES.contains(&code), "a step must be able to allow {code}");
        let mut help = help.into();
        if let Some(step) = self.plan.steps.get(step) {
            if step.allows(code) {
                return;
            }
            help = format!("{help}\nto overrule the analysis, add `allow = [\"{code}\"]` to this step");
        }
        self.problems.push(Problem {
            step,
            code,
            message,
            help,
        });
    }
}

/// For a step that needs new blocks, returns the error code and the words for the message: "cannot" if the chain is
/// certainly halted, "may or may not" if that is undetermined. Returns `None` if the chain certainly makes progress.
const fn doubt_about_progress(outlook: &Outlook) -> Option<(&'static str, &'static str)> {
    match outlook.liveness {
        MustProgress => None,
        MustHalt => Some((code::CONTRADICTION, "cannot")),
        Undetermined => Some((code::UNDETERMINED, "may or may not")),
    }
}

/// Returns advice if one of the faults is the halt of an upgrade plan, which no `heal` can end.
fn upgrade_help(faults: &[&trialnet_model::Fault]) -> Option<String> {
    let id = &faults.iter().find(|fault| fault.proposal().is_some())?.id;
    Some(format!(
        "set `to` in upgrade `{id}`, so that its nodes get a new version; if they switch by themselves, set \
         `supervised = true` and `expect_version`"
    ))
}

/// Formats the `heal` step that ends these faults.
fn format_heal(ids: &[&str]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("\"{id}\"")).collect();
    format!("`heal = [{}]`", ids.join(", "))
}

/// Formats names in backticks, as in "a, b and c".
fn list_names(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => format!("`{one}`"),
        [first @ .., last] => format!("`{}` and `{last}`", first.join("`, `")),
    }
}
