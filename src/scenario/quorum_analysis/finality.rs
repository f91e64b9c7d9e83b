//! The second pass over a chain that builds blocks without a quorum. The first pass checks what needs blocks. In this
//! one, "progress" means finalizing them.

use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::ExpectedLiveness::{MustHalt, MustProgress};
use trialnet_model::quorum::{Effect, NetworkModel, connected_components, evaluate, time_at_reduced_pace};
use trialnet_model::{Action, Condition, Expect, Finality, Ms, Step, Window};

use super::timeline::Viewpoint;
use super::{Analyzer, PlanAnalysis, Problem, step_durations};

/// The most epochs that a healthy chain takes to finalize a new block: the rest of the block's epoch, one to justify
/// the next checkpoint, and one to finalize it.
pub(crate) const EPOCHS_TO_FINALIZE: u64 = 3;
/// The most epochs from the genesis to the first finalized block. The first two epochs justify no checkpoint.
const EPOCHS_TO_FIRST_FINALITY: u64 = EPOCHS_TO_FINALIZE + 2;

impl Analyzer<'_> {
    /// Adds the problems with finality to the result of the first pass, and explains each step by the stake online.
    pub(super) fn add_finality(mut self, analysis: &mut PlanAnalysis) {
        let (plan, durations) = (self.plan, step_durations(self.plan));
        for (step, quorum) in plan.steps.iter().zip(&mut analysis.steps) {
            let finality = self.step_quorum(step.index);
            quorum.reason = finality.reason;
            if finality.liveness == MustHalt && quorum.liveness != MustHalt {
                quorum.reason += "; finality stalls";
            }
            self.check_chaos_overlap(step.index);
            match &step.action {
                Action::Upgrade(upgrade) => self.check_max_unavailable(step, upgrade),
                Action::Expect(expect) => match (&expect.condition, expect.window) {
                    (Condition::Finality(finality), Window::Within(time) | Window::For(time)) => {
                        self.check_finality(step, expect, *finality, time);
                    }
                    // A transaction counts as committed once its block is finalized.
                    (Condition::Tx { .. }, Window::Within(time)) => {
                        self.check_finality(step, expect, Finality::Advances(1), time);
                    }
                    (Condition::Progress { blocks }, Window::Within(time)) => {
                        self.check_pace(step, expect, *blocks, time);
                    }
                    _ => {}
                },
                _ => {}
            }
            self.check_time_to_finalize(step, &durations);
        }
        let key = |problem: &Problem| (problem.step, problem.code);
        (analysis.problems).retain(|first| self.problems.iter().all(|second| key(first) != key(second)));
        analysis.problems.append(&mut self.problems);
        analysis.problems.sort_by_key(|problem| problem.step);
    }

    /// Returns the indices of the nodes that an expectation lists, or one `None` for the network as a whole.
    fn subjects(&self, expect: &Expect) -> Vec<Option<usize>> {
        match &expect.nodes {
            Some(names) => names.iter().map(|name| self.plan.node_index(name)).collect(),
            None => vec![None],
        }
    }

    /// Returns the input of the quorum calculation for the side of `node`: the nodes that it cannot reach count as
    /// down. `segments` are the indices of the active fault periods.
    fn side_of(&self, node: Option<usize>, view: Viewpoint, segments: &[usize]) -> (&NetworkModel, Vec<Effect>) {
        let (net, mut effects) = self.timeline.inputs(view, segments);
        if let Some(node) = node {
            let others = connected_components(net, &effects).into_iter();
            effects.push(Effect::Down(
                others.filter(|side| !side.contains(&node)).flatten().collect(),
            ));
        }
        (net, effects)
    }

    /// Checks that finality advances at some time in the step's window, or stalls throughout it.
    fn check_finality(&mut self, step: &Step, expect: &Expect, finality: Finality, time: Ms) {
        let view = Viewpoint::during(step);
        let (from, to) = self.timeline.window(step, time);
        let intervals = self.timeline.intervals(view, from, to, None);
        for node in self.subjects(expect) {
            let analyze = |segments: &[usize]| {
                let (net, effects) = self.side_of(node, view, segments);
                evaluate(net, &effects)
            };
            // Each interval with its best and its worst case.
            let cases: Vec<_> = (intervals.iter())
                .map(|(_, _, outlook)| (outlook, analyze(&outlook.certain), analyze(&outlook.segments())))
                .collect();
            let possible = cases.iter().find(|(_, best, _)| best.liveness != MustHalt);
            let certain = cases.iter().find(|(_, _, worst)| worst.liveness == MustProgress);
            let (code, verdict, case) = match (finality, possible, certain) {
                (Finality::Advances(_), _, Some(_)) | (Finality::Stalls, None, _) => continue,
                (Finality::Advances(_), None, _) => (code::CONTRADICTION, "cannot pass", cases.last()),
                (Finality::Stalls, ..) if cases.iter().all(|(_, _, worst)| worst.liveness == MustProgress) => {
                    (code::CONTRADICTION, "cannot pass", certain)
                }
                _ => (code::UNDETERMINED, "may fail", possible),
            };
            let Some((outlook, best, worst)) = case else { continue };
            let (reason, help) = match finality {
                Finality::Advances(_) => (worst, self.heal_help(outlook, "before this step")),
                Finality::Stalls => {
                    let help = "keep more than a third of the stake down or cut off until a later `heal`, or list only \
                                the nodes without a quorum in `nodes`";
                    (best, help.to_owned())
                }
            };
            let on = node.map_or(String::new(), |node| {
                format!(" on `{}`", self.plan.network.nodes[node].name)
            });
            let (reason, causes) = (&reason.explanation, self.causes_suffix(outlook));
            let key = match expect.condition {
                Condition::Tx { .. } => "expect.tx",
                _ => "expect.finality",
            };
            let message = format!("`{key}` {verdict}{on}: {reason}{causes}");
            return self.report(step.index, code, message, help);
        }
    }

    /// Warns of an expectation that needs a finalized block, but times out before a healthy chain is sure to have one.
    /// `durations` are the minimum and maximum durations of all steps.
    fn check_time_to_finalize(&mut self, step: &Step, durations: &[(Ms, Ms)]) {
        let (Action::Expect(expect), Some(epoch)) = (&step.action, self.plan.network.epoch()) else {
            return;
        };
        let (Window::Within(within), false) = (expect.window, step.background) else {
            return;
        };
        let mut earlier = self.plan.steps[..step.index].iter();
        // The first step during which the block can have been built.
        let first = match &expect.condition {
            Condition::Finality(_) => Some(step.index),
            Condition::Tx { of } | Condition::Recovery { of } => {
                let is_cause = |other: &Step| match &other.action {
                    Action::Heal { faults } => faults.contains(of),
                    _ => other.id.as_ref() == Some(of),
                };
                earlier.rposition(is_cause).map(|index| index + 1)
            }
            _ => None,
        };
        let Some(first) = first else { return };
        let shortfall = |first: usize, epochs: u64| {
            let available = durations[first..=step.index]
                .iter()
                .fold(Ms(0), |sum, time| sum + time.1);
            (epoch * epochs).since(available)
        };
        let since_genesis = self
            .plan
            .network
            .attach
            .is_none()
            .then(|| shortfall(0, EPOCHS_TO_FIRST_FINALITY));
        let missing = shortfall(first, EPOCHS_TO_FINALIZE).max(since_genesis.unwrap_or_default());
        if missing > Ms(0) && self.problems.iter().all(|problem| problem.step != step.index) {
            let message = format!(
                "this expectation may fail: it needs a finalized block, which takes up to {}, or {} after the genesis",
                epoch * EPOCHS_TO_FINALIZE,
                epoch * EPOCHS_TO_FIRST_FINALITY
            );
            let help = format!("set `within` to {} or more", within + missing);
            self.report(step.index, code::UNDETERMINED, message, help);
        }
    }

    /// Warns of an `expect.progress` that leaves no time for the slots of the validators that are offline.
    fn check_pace(&mut self, step: &Step, expect: &Expect, blocks: u64, within: Ms) {
        let view = Viewpoint::during(step);
        let (outlook, at_full_pace) = (self.timeline.outlook(view, 0), self.plan.network.block_time * blocks);
        let time_on = |node| {
            let (net, effects) = self.side_of(node, view, &outlook.certain);
            time_at_reduced_pace(net, &effects, at_full_pace)
        };
        let needed = self.subjects(expect).into_iter().filter_map(time_on).max();
        // Proposers are random, so the mean time is often exceeded.
        if let Some(needed) = needed.filter(|needed| *needed > at_full_pace && *needed * 2 > within) {
            let message = format!(
                "`expect.progress` may fail: {blocks} blocks take about {needed}, because the slots of offline \
                 validators stay empty{}",
                self.causes_suffix(&outlook)
            );
            let help = format!("allow {} or more, or expect fewer blocks", needed * 2);
            self.report(step.index, code::UNDETERMINED, message, help);
        }
    }
}
