//! Checks that expectations and `when` conditions can be met: the chain makes enough progress, and there are nodes
//! to check.

use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::ExpectedLiveness::{self, MustHalt, MustProgress, Undetermined};
use trialnet_model::{
    Bounds, Condition, Expect, ExpectScope, Fault, FaultDuration, Ms, NodeName, StartCondition, Step, Targets, Window,
};

use super::timeline::{self, Activity, Outlook, Viewpoint};
use super::{Analyzer, format_heal, list_names, ms};

/// The progress that an expectation or a `when` condition requires of the chain.
struct RequiredProgress {
    /// The scenario key that requires the progress, such as `expect.progress`.
    key: &'static str,
    /// The time allowed for the progress, from the start of the step or, for `when.height`, from the start of the wait.
    within: Ms,
    /// The step can pass only if the chain makes progress for at least this long in total.
    min_time: Ms,
}

impl Analyzer<'_> {
    /// Checks that the chain can reach the height of a step's `when.height`.
    pub(super) fn check_when_height(&mut self, step: &Step) {
        let Some(StartCondition::Height { height, within }) = step.when else {
            return;
        };
        if height > self.known_height {
            let required = RequiredProgress {
                key: "when.height",
                within,
                min_time: self.plan.network.block_time,
            };
            let span = (Viewpoint::waiting(step), (0, timeline::millis(within)));
            self.check_progress_in(step, &required, span, None);
        }
        if !step.background {
            self.known_height = self.known_height.max(height);
        }
    }

    pub(super) fn check_expectation(&mut self, step: &Step, expect: &Expect) {
        let block = self.plan.network.block_time;
        let blocks = |count: u64| block * count;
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
        let required = |key, min_time| within.map(|within| RequiredProgress { key, within, min_time });
        match &expect.condition {
            Condition::Halt { of } => self.check_halt(step, of, expect.window),
            Condition::Progress { blocks: count } => {
                self.check_progress(step, required("expect.progress", blocks(*count)), None)
            }

            Condition::Height(bounds)
                if eventually && bounds.at_least.is_some_and(|height| height > self.known_height) =>
            {
                self.check_progress(step, required("expect.height", block), None);
            }
            Condition::Lag(bounds) if eventually && bounds.at_least.is_some_and(|behind| behind > 0) => {
                self.check_progress(step, required("expect.lag", blocks(bounds.at_least.unwrap_or(0))), None);
            }
            Condition::Tx { .. } => self.check_progress(step, required("expect.tx", block), None),
            Condition::Load { .. } => {
                let Window::For(within) = expect.window else { return };
                let required = RequiredProgress {
                    key: "expect",
                    within,
                    min_time: block,
                };
                self.check_progress(step, Some(required), None);
            }
            Condition::Evidence { .. } => self.check_progress(step, required("expect.evidence", block), None),
            Condition::Recovery { of } => self.check_recovery(step, of, required("expect.recovery", block)),
            // These need no progress; balances are queried at an existing block. Finality is checked in its own pass.
            Condition::Height(_)
            | Condition::Finality(_)
            | Condition::Lag(_)
            | Condition::Peers(_)
            | Condition::Version { .. }
            | Condition::Validators { .. }
            | Condition::Log(_)
            | Condition::Value(..)
            | Condition::Restarts(_)
            | Condition::Balances => {}
        }
        self.check_eligible_nodes(step, expect);
        if step.continue_on_failure || step.background || expect.window == Window::Never {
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

    /// Returns whether blocks can be assumed to arrive every `block_time`. This requires a known consensus model, and
    /// nodes that trialnet configures itself (no attached pods).
    fn has_known_block_time(&self) -> bool {
        self.model_known && self.plan.network.attach.is_none()
    }

    /// Rejects an expectation of more blocks than the chain can produce in time. Returns whether it was rejected.
    fn reject_too_many_blocks(&mut self, step: &Step, expect: &Expect) -> bool {
        let block = self.plan.network.block_time;
        let (Condition::Progress { blocks }, Window::Within(within)) = (&expect.condition, expect.window) else {
            return false;
        };
        // A node that is catching up gains blocks faster than the chain.
        if !self.has_known_block_time()
            || expect.nodes.is_some()
            || blocks.saturating_sub(1).saturating_mul(block.0) <= within.0.saturating_mul(2)
        {
            return false;
        }
        let message = format!(
            "`expect.progress` cannot pass: the block time is {block}, but {blocks} blocks are expected within {within}"
        );
        let help = format!(
            "allow {} or more, or expect fewer blocks",
            block * blocks.saturating_add(1)
        );
        self.report(step.index, code::CONTRADICTION, message, help);
        true
    }

    /// Warns of an `at_most` height that the chain cannot exceed before the run times out. Returns whether it warned.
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
        self.report(step.index, code::VACUOUS_EXPECTATION, message, help);
        true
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
        let (plan, view) = (self.plan, Viewpoint::during(step));
        // A fault that ends before the `within` timeout frees its nodes in time.
        let stays = |fault: usize| match expect.window {
            Window::Within(within) => self.timeline.fault_end(fault, view).0 >= self.timeline.window(step, within).1,
            Window::Now | Window::For(_) | Window::Never => true,
        };
        let over = |(fault, what): &(&Step, &Fault)| {
            let stays_eligible = what.impact().partitions || what.impact().only_degrades();
            let is_active =
                fault.index < step.index && self.timeline.fault_activity(fault.index, view) != Activity::Inactive;
            is_active && !stays_eligible && stays(fault.index)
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
        let faults = list_names(&ids);
        let message = format!(
            "this expectation checks only nodes without an active fault, but every node may still be affected by \
             {faults}"
        );
        self.report(step.index, code::NO_ELIGIBLE_NODES, message, help);
    }

    /// Warns if an `expect.recovery` for the fault `of` has no node to check, because other faults affect all targets
    /// of that fault until the step times out. `limit` is the timeout, in milliseconds from the start of the step.
    fn check_recovery_observable(&mut self, step: &Step, of: &str, limit: i64) {
        let plan = self.plan;
        let Some(fault) = plan.fault(of) else { return };
        let nodes: Vec<&NodeName> = match &fault.targets {
            _ if fault.impact().partitions => plan.network.nodes.iter().map(|node| &node.name).collect(),
            Targets::Nodes(names) => names.iter().collect(),
            Targets::Leader { .. } => return,
        };
        let view = Viewpoint::during(step);
        let keeps_down = |(at, other): &(&Step, &Fault)| {
            let is_active =
                at.index < step.index && self.timeline.fault_activity(at.index, view) == Activity::Certainly;
            is_active
                && other.id != of
                && !other.impact().only_degrades()
                && self.timeline.fault_end(at.index, view).0 >= limit
        };
        let active: Vec<&Fault> = plan.faults().filter(keeps_down).map(|(_, other)| other).collect();
        let Some(ids) = covering_faults(nodes.into_iter(), &active) else {
            return;
        };
        let (faults, heal) = (list_names(&ids), format_heal(&ids));
        let message =
            format!("recovery from `{of}` cannot be observed: all of its targets are still affected by {faults}");
        let help = format!("add {heal} before this step, or expect recovery from the fault that is still active");
        self.report(step.index, code::NO_ELIGIBLE_NODES, message, help);
    }

    /// Checks that the chain makes the required progress before the step's timeout. If `after` is the step index of a
    /// fault, only the time after that fault ends counts.
    fn check_progress(&mut self, step: &Step, required: Option<RequiredProgress>, after: Option<usize>) {
        let Some(required) = required else { return };
        let span = self.timeline.window(step, required.within);
        self.check_progress_in(step, &required, (Viewpoint::during(step), span), after);
    }

    /// Checks that the chain makes the required progress during the time window `span`.
    ///
    /// `span` is a point in the step sequence, with the window's start and end in milliseconds after that point. If
    /// `after` is a fault's step index, only the time after that fault ends counts.
    fn check_progress_in(
        &mut self,
        step: &Step,
        required: &RequiredProgress,
        span: (Viewpoint, (i64, i64)),
        after: Option<usize>,
    ) {
        let (view, (begin, to)) = span;
        let (mut from, mut sure_from) = (begin, begin);
        if let Some(fault) = after {
            let (earliest, latest) = self.timeline.fault_end(fault, view);
            from = from.max(earliest);
            sure_from = sure_from.max(latest);
        }
        let intervals = self.timeline.intervals(view, from, to, None);
        let at_best = total_time(&intervals, from, |liveness| liveness != MustHalt);
        let at_worst = total_time(&intervals, sure_from, |liveness| liveness == MustProgress);
        self.check_progress_time(step, required, &intervals, to - begin, (at_best, at_worst));
    }

    /// Checks that the chain can make progress after Kubernetes restarts the targets of the fault at step index
    /// `fault`. The time of the restart is unknown, and the expectation's timeout only starts to run then.
    fn check_progress_after_restart(&mut self, step: &Step, required: &RequiredProgress, fault: usize) {
        let view = Viewpoint::during(step);
        let (begin, to) = self.timeline.window(step, required.within);
        let (earliest, latest) = self.timeline.fault_end(fault, view);
        let whole = timeline::millis(required.within);
        let from = earliest.max(begin);
        let intervals = self.timeline.intervals(view, from, to + latest.max(0), Some(fault));
        let at_best = total_time(&intervals, from, |liveness| liveness != MustHalt).min(whole);
        // In the worst case, every interval without guaranteed progress falls within the timeout.
        let at_worst = whole - total_time(&intervals, from, |liveness| liveness != MustProgress);
        self.check_progress_time(step, required, &intervals, whole, (at_best, at_worst.max(0)));
    }

    /// Reports a problem if the chain may be halted for too much of a step's time window to make the required progress.
    ///
    /// `span` is the length of the window. `at_best` and `at_worst` are how long the chain makes progress during the
    /// window in the best and the worst case. All three are in milliseconds.
    fn check_progress_time(
        &mut self,
        step: &Step,
        required: &RequiredProgress,
        intervals: &[(i64, i64, Outlook)],
        span: i64,
        (at_best, at_worst): (i64, i64),
    ) {
        let &RequiredProgress { key, within, min_time } = required;
        let is_enough = |time: i64| time > 0 && time >= span.min(timeline::millis(min_time));
        let outlooks = || intervals.iter().rev().map(|(_, _, outlook)| outlook);
        let last = |liveness: ExpectedLiveness| outlooks().find(|outlook| outlook.liveness == liveness);
        let Some(halted) = last(MustHalt).or_else(|| outlooks().next()) else {
            return;
        };
        let needs = format!("the step needs {min_time} of progress, but within {within} the chain");
        if !is_enough(at_best) {
            let reason = match at_best {
                0 => "the chain is halted until the timeout".to_owned(),
                _ => format!("{needs} makes progress for at most {}", ms(at_best)),
            };
            let message = format!("`{key}` cannot pass: {reason}: {}", self.state_with_causes(halted));
            let help = self.heal_help(halted, "before this step, or expect the halt instead");
            self.report(step.index, code::CONTRADICTION, message, help);
        } else if !is_enough(at_worst) && !self.undetermined_reported && self.model_known {
            let outlook = last(Undetermined).unwrap_or(halted);
            let reason = match at_worst {
                0 => "the chain may be halted until the timeout".to_owned(),
                _ => format!("{needs} may make progress for only {}", ms(at_worst)),
            };
            let message = format!("`{key}` may fail: {reason}: {}", self.explain_with_causes(outlook));
            let advice = "before this step, wait for the fault to end with `expect.recovery`, or allow more time";
            self.report(step.index, code::UNDETERMINED, message, self.heal_help(outlook, advice));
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
        let auto_restarts = |fault: &Fault| self.plan.auto_restarts(fault);
        if self.plan.fault(of).is_some_and(auto_restarts) {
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
            let help = format!("add `heal = [\"{of}\"]` before this step");
            return self.report(step.index, code::RECOVERY_IMPOSSIBLE, message, help);
        }
        let duration = self.plan.fault(of).map(|fault| fault.duration);
        let duration = match (duration, self.plan.repetitions(fault)) {
            (_, Some((more, last))) => format!("is injected {} times (the last {last} after the first)", more + 1),
            (Some(FaultDuration::For(duration)), None) => format!("lasts {duration}"),
            _ => "ends too late".into(),
        };
        let (code, message) = if earliest >= limit {
            let message = format!(
                "cannot recover from `{of}` within {within}: the fault {duration}, with at least {} remaining at this \
                 step",
                ms(earliest)
            );
            (code::RECOVERY_IMPOSSIBLE, message)
        } else {
            let message = format!(
                "the nodes may not recover from `{of}` within {within}: the fault {duration}, with up to {} remaining \
                 if earlier steps finish quickly",
                ms(latest)
            );
            (code::UNDETERMINED, message)
        };
        self.report(step.index, code, message, help);
    }
}

/// Returns the total milliseconds of the `intervals` (start, end, prediction) whose prediction satisfies `matches`.
/// Time before `from` is not counted.
fn total_time(intervals: &[(i64, i64, Outlook)], from: i64, matches: fn(ExpectedLiveness) -> bool) -> i64 {
    let matching = intervals.iter().filter(|(_, _, outlook)| matches(outlook.liveness));
    matching.map(|(start, end, _)| (end - start.max(&from)).max(0)).sum()
}

/// Returns the IDs of a subset of `faults` that together target all `nodes`; `None` if no fault targets one of the
/// nodes.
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
