//! Checks that expectations and `when` conditions can be met: the chain makes enough progress, and there are nodes
//! to check.

use trialnet_model::codes::scenario as code;
use trialnet_model::fault::timeline::{Activity, Point};
use trialnet_model::quorum::ExpectedLiveness::{MustHalt, MustProgress, Undetermined};
use trialnet_model::record::load::LoadGoal;
use trialnet_model::series::{BuiltinSeries, Counter, Series};
use trialnet_model::{
    Action, Bounds, Condition, Expect, ExpectScope, Fault, NodeName, Plan, StartCondition, Step, Targets, Window,
};

use super::schedule::has_known_block_time;
use super::{Analyzer, format_heal, list_names, upgrade_help};

/// The blocks that an expectation or a `when` condition needs.
struct RequiredProgress<'a> {
    /// The scenario key that needs the blocks, such as `expect.progress`.
    key: &'static str,
    /// The index of the first step whose blocks count. A height, for example, may have been reached at any step.
    since: usize,
    /// The ID of a fault whose end the step waits for.
    awaited_fault: Option<&'a str>,
}

impl RequiredProgress<'_> {
    const fn new(key: &'static str, since: usize) -> Self {
        Self {
            key,
            since,
            awaited_fault: None,
        }
    }
}

impl<'a> Analyzer<'a> {
    /// Checks that the chain can reach the height of a step's `when.height`.
    pub(super) fn check_when_height(&mut self, step: &Step) {
        let Some(StartCondition::Height { height, .. }) = step.when else {
            return;
        };
        if height > self.known_height {
            self.check_progress(step, RequiredProgress::new("when.height", 0));
        }
        if !step.background {
            self.known_height = self.known_height.max(height);
        }
    }

    /// Checks that the chain can commit the proposal and the votes of a `propose` step.
    pub(super) fn check_proposal(&mut self, step: &Step) {
        self.check_progress(step, RequiredProgress::new("propose", step.index));
    }

    pub(super) fn check_expectation(&mut self, step: &Step, expect: &Expect) {
        let waits = matches!(expect.window, Window::Within(_) | Window::For(_));
        let eventually = matches!(expect.window, Window::Within(_));
        if let (Condition::Height(bounds), ExpectScope::Network) = (&expect.condition, expect.scope())
            && self.reject_past_height(step, *bounds, expect.window)
        {
            return;
        }
        self.check_height_reachable(step, expect);
        self.check_block_rate(step, expect);
        match &expect.condition {
            Condition::Halt { of } => self.check_halt(step, of),
            Condition::Recovery { of } => self.check_recovery(step, of),
            Condition::Progress { .. } if waits => {
                // A listed node can make progress by catching up with earlier blocks.
                let since = if expect.nodes.is_some() { 0 } else { step.index };
                self.check_progress(step, RequiredProgress::new("expect.progress", since));
            }
            Condition::Height(bounds) if eventually && bounds.at_least > Some(self.known_height) => {
                self.check_progress(step, RequiredProgress::new("expect.height", 0));
            }
            Condition::Series(tested) => {
                let needs_some = tested.lower_bound() > Some(0.0) && waits;
                match tested.builtin() {
                    Some(BuiltinSeries::Lag) if eventually && needs_some => {
                        self.check_progress(step, RequiredProgress::new("expect.lag", 0));
                    }
                    Some(series) if series == BuiltinSeries::BlockTime || series.is_participation() && needs_some => {
                        self.check_progress(step, RequiredProgress::new("expect", step.index));
                    }
                    None if matches!(tested.series, Series::Counter(Counter::MissedBlocks(_))) => {
                        self.check_progress(step, RequiredProgress::new("expect", step.index));
                    }
                    _ => {}
                }
            }
            Condition::Tx { of } if waits => {
                let sent = self.find_earlier_step(of, step).unwrap_or(step.index);
                self.check_progress(step, RequiredProgress::new("expect.tx", sent));
            }
            // A goal for a whole load needs no further block if the load's transactions are committed.
            Condition::Load { goal, .. } if expect.window == Window::Now || matches!(goal, LoadGoal::Committed(_)) => {}
            Condition::Load { .. } => self.check_progress(step, RequiredProgress::new("expect", step.index)),
            Condition::Evidence { .. } if waits => {
                self.check_progress(step, RequiredProgress::new("expect.evidence", 0));
            }
            // These need no progress; balances are queried at an existing block. Finality is checked in its own pass.
            Condition::Height(_)
            | Condition::Progress { .. }
            | Condition::Tx { .. }
            | Condition::Evidence { .. }
            | Condition::Finality(_)
            | Condition::Version(_)
            | Condition::Validators { .. }
            | Condition::Log(_)
            | Condition::Response(..)
            | Condition::ServiceResponse(..)
            | Condition::Restarts(_)
            | Condition::Reorg(_)
            | Condition::Packet { .. }
            | Condition::Balances => {}
        }
        self.check_eligible_nodes(step, expect);
        if step.may_fail() || step.background || expect.window == Window::Never {
            return;
        }
        match &expect.condition {
            Condition::Height(bounds) => self.known_height = self.known_height.max(bounds.at_least.unwrap_or(0)),
            Condition::Progress { blocks } if expect.nodes.is_none() => {
                self.known_height = self.known_height.saturating_add(*blocks);
            }
            _ => {}
        }
    }

    /// Warns of an expectation of more blocks than the chain can produce in time.
    fn check_block_rate(&mut self, step: &Step, expect: &Expect) {
        let block = self.plan.network.block_time;
        let (Condition::Progress { blocks }, Window::Within(within)) = (&expect.condition, expect.window) else {
            return;
        };
        // A node that is catching up gains blocks faster than the chain.
        if !has_known_block_time(self.plan)
            || expect.nodes.is_some()
            || blocks.saturating_sub(1).saturating_mul(block.0) <= within.0.saturating_mul(2)
        {
            return;
        }
        let message = format!(
            "`expect.progress` may fail: the block time is {block}, but {blocks} blocks are expected within {within}"
        );
        let help = format!(
            "allow {} or more, or expect fewer blocks",
            block * blocks.saturating_add(1)
        );
        self.report(step.index, code::UNDETERMINED, message, help);
    }

    /// Warns of an `at_most` height that the chain cannot exceed before the run times out.
    fn check_height_reachable(&mut self, step: &Step, expect: &Expect) {
        let block = self.plan.network.block_time;
        let run = self.plan.timeouts.run;
        let Condition::Height(Bounds {
            at_least: None | Some(0),
            at_most: Some(highest),
        }) = expect.condition
        else {
            return;
        };
        let Some(first) = self.plan.network.initial_height else {
            return;
        };
        if !has_known_block_time(self.plan) || highest <= first + 1 + 2 * run.0 / block.0.max(1) {
            return;
        }
        let message = format!(
            "this bound has no effect: with a block time of {block}, the chain cannot exceed height {highest} within \
             the run timeout of {run}"
        );
        let help = "use a height that the chain can exceed, or require a minimum height with `at_least`";
        self.report(step.index, code::VACUOUS_EXPECTATION, message, help);
    }

    /// Rejects a height expectation that must fail because the chain is already past the height. Returns whether it was
    /// rejected.
    fn reject_past_height(&mut self, step: &Step, bounds: Bounds, window: Window) -> bool {
        let known = self.known_height;
        let (message, help) = match (bounds.at_least, bounds.at_most) {
            (_, Some(max)) if window != Window::Never && max < known => (
                format!(
                    "the chain cannot be at height {max} or below: it has reached at least height {known} by this step"
                ),
                "move the expectation earlier, or set `nodes` to nodes that may lag",
            ),
            (Some(min), None) if window == Window::Never && min <= known => (
                format!("this expectation always fails: the chain has reached at least height {known} by this step"),
                "raise `at_least` to a height that the chain has not reached yet",
            ),
            _ => return false,
        };
        self.report(step.index, code::BOUNDS, message, help);
        true
    }

    /// Checks that an expectation has at least one node to check. Nodes with an active fault are skipped unless the
    /// expectation names them.
    fn check_eligible_nodes(&mut self, step: &Step, expect: &Expect) {
        if expect.scope() != ExpectScope::Unaffected || expect.window == Window::Never {
            return;
        }
        let plan = self.plan;
        let mut active = self.disabling_faults(step);
        active.retain(|fault| !fault.impact().partitions());
        let Some(ids) = covering_faults(plan.network.nodes.iter().map(|node| &node.name), &active) else {
            return;
        };
        let heal = upgrade_help(&active).unwrap_or_else(|| format!("add {} before this step", format_heal(&ids)));
        let help = match expect.condition {
            // These expectations have no `nodes` key.
            Condition::Tx { .. } | Condition::Balances => heal,
            _ => format!("list the nodes explicitly, for example `nodes = [\"all\"]`, or {heal}"),
        };
        let faults = list_names(&ids);
        let message = format!(
            "this expectation checks only nodes without an active fault, but every node is affected by {faults}"
        );
        self.report(step.index, code::NO_ELIGIBLE_NODES, message, help);
    }

    /// Warns if an `expect.recovery` for `fault` has no node to check, because other faults affect all of its
    /// targets.
    fn check_recovery_observable(&mut self, step: &Step, fault: &Fault) {
        let plan = self.plan;
        let of = &fault.id;
        let nodes: Vec<&NodeName> = match &fault.targets {
            _ if fault.impact().partitions() => plan.network.nodes.iter().map(|node| &node.name).collect(),
            Targets::Nodes(names) => names.iter().collect(),
            Targets::Leader { .. } => return,
        };
        let active = self.disabling_faults(step);
        let Some(ids) = covering_faults(nodes.into_iter(), &active) else {
            return;
        };
        let (faults, heal) = (list_names(&ids), format_heal(&ids));
        let message =
            format!("recovery from `{of}` cannot be observed: all of its targets are still affected by {faults}");
        let help = format!("add {heal} before this step, or expect recovery from the fault that is still active");
        self.report(step.index, code::NO_ELIGIBLE_NODES, message, help);
    }

    /// Returns the faults that are certainly active throughout `step`, except those that only slow their targets down.
    fn disabling_faults(&self, step: &Step) -> Vec<&'a Fault> {
        let faults = self.sums.faults_before(step.index, Activity::Certainly).into_iter();
        faults
            .map(|(_, fault)| fault)
            .filter(|fault| !fault.impact().only_degrades() && self.sums.is_active_throughout(&fault.id, step))
            .collect()
    }

    /// Rejects a step that needs blocks if the chain cannot have produced any, and warns if the chain may be halted.
    fn check_progress(&mut self, step: &Step, required: RequiredProgress<'_>) {
        let RequiredProgress {
            key,
            since,
            awaited_fault,
        } = required;
        let waits_across = outlasts_restart(self.plan, step);
        let outlook_at = |index| {
            self.sums.without(Point::before(index), |outage| {
                let ends_by_itself = outage
                    .fault()
                    .is_some_and(|fault| self.plan.auto_restarts(fault) && step.during.as_ref() != Some(&fault.id));
                awaited_fault.is_some_and(|id| outage.is_of(id)) || waits_across && ends_by_itself
            })
        };
        let outlook = self.best_outlook(step, outlook_at);
        let (code, result) = match outlook.liveness {
            MustProgress => return,
            MustHalt if (since..step.index).all(|index| outlook_at(index).liveness == MustHalt) => (
                code::CONTRADICTION,
                "cannot pass: the chain is halted until the timeout",
            ),
            MustHalt => (
                code::UNDETERMINED,
                "fails unless earlier blocks satisfy it, because the chain is halted",
            ),
            Undetermined if self.undetermined_reported || !self.model_known => return,
            Undetermined => (
                code::UNDETERMINED,
                "may fail: the chain may be halted until the timeout",
            ),
        };
        let advice = match outlook.liveness {
            MustHalt => "before this step, or expect the halt instead",
            _ => "before this step, or wait for the fault to end with `expect.recovery`",
        };
        let message = format!("`{key}` {result}: {}", self.explain_with_causes(&outlook));
        self.report(step.index, code, message, self.heal_help(&outlook, advice));
    }

    /// Checks that the fault `of` can end, and that the chain can make progress afterwards.
    fn check_recovery(&mut self, step: &Step, of: &str) {
        let Some(injection) = self.find_earlier_step(of, step) else {
            return;
        };
        if self.sums.is_active_throughout(of, step) {
            let message = format!("cannot recover from `{of}`: the fault is never healed before this step");
            let help = format!("add `heal = [\"{of}\"]` before this step");
            return self.report(step.index, code::RECOVERY_IMPOSSIBLE, message, help);
        }
        if let Action::Fault(fault) = &self.plan.steps[injection].action {
            self.check_recovery_observable(step, fault);
        }
        let earliest_end =
            (injection + 1..step.index).find(|index| self.sums.fault_activity(of, *index) != Activity::Certainly);
        let required = RequiredProgress {
            key: "expect.recovery",
            since: earliest_end.unwrap_or(step.index),
            awaited_fault: Some(of),
        };
        self.check_progress(step, required);
    }
}

/// Returns whether `step` still has the time for its blocks if Kubernetes takes all of `timeouts.start` to restart a
/// node.
fn outlasts_restart(plan: &Plan, step: &Step) -> bool {
    let Action::Expect(expect) = &step.action else {
        return false;
    };
    let Window::Within(limit) = expect.window else {
        return false;
    };
    match expect.condition {
        Condition::Progress { blocks } => limit >= plan.timeouts.start + plan.network.block_time * blocks,
        _ => limit > plan.timeouts.start,
    }
}

/// Returns the IDs of a subset of `faults` that together target all `nodes`; `None` if no fault targets one of the
/// nodes.
fn covering_faults<'a>(nodes: impl Iterator<Item = &'a NodeName>, faults: &[&'a Fault]) -> Option<Vec<&'a str>> {
    let mut ids: Vec<&str> = Vec::new();
    for node in nodes {
        let fault = faults
            .iter()
            .find(|fault| matches!(&fault.targets, Targets::Nodes(names) if names.contains(node)))?;
        let id = fault.id.as_str();
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Some(ids)
}
