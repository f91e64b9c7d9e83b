//! The second pass over a chain that builds blocks without a quorum. The first pass checks what needs blocks. In this
//! one, "progress" means finalizing them.

use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::ExpectedLiveness::{MustHalt, MustProgress};
use trialnet_model::quorum::{Effect, NetworkModel, connected_components, evaluate, time_at_reduced_pace};
use trialnet_model::{Action, Condition, Expect, Finality, Ms, Step, Window};

use super::sums::Outlook;
use super::{Analyzer, PlanAnalysis};

impl Analyzer<'_> {
    /// Adds the problems with finality to the result of the first pass, and explains each step by the stake online.
    pub(super) fn add_finality(mut self, analysis: &mut PlanAnalysis) {
        let plan = self.plan;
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
                    (Condition::Finality(finality), Window::Within(_) | Window::For(_)) => {
                        self.check_finality(step, expect, *finality);
                    }
                    // A transaction counts as committed once its block is finalized.
                    (Condition::Tx { .. }, Window::Within(_)) => {
                        self.check_finality(step, expect, Finality::Advances(1));
                    }
                    (Condition::Progress { blocks }, Window::Within(time)) => {
                        self.check_pace(step, expect, *blocks, time);
                    }
                    _ => {}
                },
                _ => {}
            }
        }
        // A problem with finality replaces the first pass's problem of the same step and code.
        for second in &self.problems {
            analysis
                .problems
                .retain(|first| first.step != second.step || first.code != second.code);
        }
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
    /// down. `outages` are the indices of the active outages.
    fn side_of(&self, node: Option<usize>, outlook: &Outlook, outages: &[usize]) -> (&NetworkModel, Vec<Effect>) {
        let (net, mut effects) = self.sums.inputs(outlook, outages);
        if let Some(node) = node {
            let others = connected_components(net, &effects).into_iter();
            effects.push(Effect::Down(
                others.filter(|side| !side.contains(&node)).flatten().collect(),
            ));
        }
        (net, effects)
    }

    /// Checks that finality advances at some time while the step runs, or stalls throughout.
    fn check_finality(&mut self, step: &Step, expect: &Expect, finality: Finality) {
        let steps = self.sums.concurrent_steps(step);
        let outlooks: Vec<Outlook> = steps.map(|index| self.sums.before(index)).collect();
        for node in self.subjects(expect) {
            // Each outlook with its best and its worst case.
            let mut cases = Vec::new();
            for outlook in &outlooks {
                let [best, worst] = [&outlook.certain, &outlook.outages()].map(|outages| {
                    let (net, effects) = self.side_of(node, outlook, outages);
                    evaluate(net, &effects)
                });
                cases.push((outlook, best, worst));
            }
            let possible = cases.iter().find(|(_, best, _)| best.liveness != MustHalt);
            let certain = cases.iter().find(|(_, _, worst)| worst.liveness == MustProgress);
            let (code, verdict, case) = match (finality, possible, certain) {
                (Finality::Advances(_), _, Some(_)) | (Finality::Stalls, None, _) => continue,
                // The block of a transaction may have been finalized before this step.
                (Finality::Advances(_), None, _) if matches!(expect.condition, Condition::Tx { .. }) => {
                    (code::UNDETERMINED, "may fail", cases.last())
                }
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
            let causes = self.causes_suffix(outlook);
            let key = match expect.condition {
                Condition::Tx { .. } => "expect.tx",
                _ => "expect.finality",
            };
            let message = format!("`{key}` {verdict}{on}: {}{causes}", reason.explanation);
            return self.report(step.index, code, message, help);
        }
    }

    /// Warns of an `expect.progress` that leaves no time for the slots of the validators that are offline.
    fn check_pace(&mut self, step: &Step, expect: &Expect, blocks: u64, within: Ms) {
        let outlook = self.sums.before(step.index);
        let at_full_pace = self.plan.network.block_time * blocks;
        let mut needed = at_full_pace;
        for node in self.subjects(expect) {
            let (net, effects) = self.side_of(node, &outlook, &outlook.certain);
            if let Some(time) = time_at_reduced_pace(net, &effects, at_full_pace) {
                needed = needed.max(time);
            }
        }
        // Proposers are random, so the mean time is often exceeded.
        if needed > at_full_pace && needed * 2 > within {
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
