//! Tracks the state of each step.

use std::ops::{Deref, DerefMut};

use trialnet_model::codes::FindingCode;
use trialnet_model::{Action, Condition, Expect, Finality, Ms, Plan, Step, Window};

use crate::view::chain::Chain;
use crate::view::load::LoadTrack;
use crate::view::nodes::Nodes;
use crate::view::run::Run;

/// The state of a step, built from the records.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepTrack {
    /// When the step began to wait for its `when` condition.
    pub(crate) waiting: Option<Ms>,
    pub(crate) began: Option<Ms>,
    pub(crate) ended: Option<Ms>,
    /// What was observed when the step failed; `None` if it has not failed.
    pub(crate) failed: Option<String>,
    pub(crate) failure_code: Option<FindingCode>,
    /// The quorum height when the step started.
    pub(crate) start_height: u64,
    /// For an `expect` step: the highest height of each node when the step started, by node index.
    pub(crate) start_heights: Vec<u64>,
    /// For an `expect.log` step: the time from which log lines count. This is the start of the most recent step that is
    /// not an `expect`, or the start of the run for a `never` expectation.
    pub(crate) logs_since: Ms,
    pub(crate) load: LoadTrack,
}

impl StepTrack {
    pub(crate) const fn is_running(&self) -> bool {
        self.began.is_some() && self.ended.is_none()
    }
}

/// The state of every step, by index.
#[derive(Clone, Debug)]
pub(crate) struct Steps {
    tracks: Vec<StepTrack>,
}

impl Deref for Steps {
    type Target = [StepTrack];

    fn deref(&self) -> &Self::Target {
        &self.tracks
    }
}

impl DerefMut for Steps {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.tracks
    }
}

impl Steps {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            tracks: vec![StepTrack::default(); plan.steps.len()],
        }
    }

    /// Starts tracking a step that has been appended to the plan.
    pub(super) fn push(&mut self) {
        self.tracks.push(StepTrack::default());
    }

    /// Records the start of a step, from which its expectation is measured.
    pub(super) fn on_started(&mut self, run: &Run, nodes: &Nodes, chain: &Chain, step: usize) {
        let expect = run.expectation(step);
        let is_never = expect.is_some_and(|expect| expect.window == Window::Never);
        let is_remote_expect = |at: usize| run.plan.steps[at].remote().is_some_and(|step| step.keyword == "expect");
        let mut actions = (0..step)
            .rev()
            .filter(|at| !is_never && !run.is_expect(*at) && !is_remote_expect(*at));
        let logs_since = if run.plan.is_sent(step) {
            // Sent steps run between those of the file, so the indices are not in chronological order.
            actions.filter_map(|at| self.tracks[at].began).max()
        } else {
            actions.find_map(|at| self.tracks[at].began)
        };
        let track = &mut self.tracks[step];
        track.began = Some(run.now);
        track.start_height = chain.heights.quorum;
        track.logs_since = logs_since.unwrap_or_default();
        if run.is_expect(step) {
            self.tracks[step].start_heights = nodes.iter().map(|node| node.max_height).collect();
        }
    }

    /// Returns when a step began, or the current time if it has not begun.
    pub(crate) fn began(&self, run: &Run, step: usize) -> Ms {
        self.tracks[step].began.unwrap_or(run.now)
    }

    /// Returns the actions of the steps that have begun and not ended.
    pub(crate) fn running_actions<'a>(&self, run: &'a Run) -> impl Iterator<Item = &'a Action> {
        let steps = run.plan.steps.iter().zip(&self.tracks);
        steps.filter_map(|(step, track)| track.is_running().then_some(&step.action))
    }

    /// Whether a step that expects Kubernetes to refuse an eviction (`expect_blocked`) may have evicted node `i` after
    /// all. That is possible while the step runs, and after it has failed.
    pub(super) fn may_be_evicted(&self, run: &Run, nodes: &Nodes, i: usize) -> bool {
        run.plan.steps.iter().any(|step| {
            let track = &self.tracks[step.index];
            let may_have_evicted = track.began.is_some() && (track.ended.is_none() || track.failed.is_some());
            may_have_evicted
                && matches!(&step.action, Action::Evict { nodes: evicted, .. } if evicted.contains(&nodes[i].name))
        })
    }

    /// Whether the finalized height `finalized` meets the `expect.finality` of `step`.
    pub(crate) fn meets_finality(
        &self,
        run: &Run,
        nodes: &Nodes,
        finality: Finality,
        step: usize,
        finalized: Option<u64>,
    ) -> bool {
        let new_blocks = finalized.unwrap_or(0).saturating_sub(self.start_head(run, nodes, step));
        match finality {
            Finality::Advances(blocks) => new_blocks >= blocks,
            Finality::Stalls => new_blocks == 0,
        }
    }

    /// Returns the height above which blocks are new to the `expect.finality` of `step`: the highest head when the step
    /// began. For a stall, only the listed nodes count, because their side of a partition may be far behind.
    pub(crate) fn start_head(&self, run: &Run, nodes: &Nodes, step: usize) -> u64 {
        let heights = self.tracks[step].start_heights.iter().zip(nodes.iter());
        let listed = match &run.plan.steps[step].action {
            Action::Expect(Expect {
                condition,
                nodes: named,
                ..
            }) if *condition == Condition::Finality(Finality::Stalls) => named.as_ref(),
            _ => None,
        };
        let counted = heights.filter(|(_, node)| listed.is_none_or(|names| names.contains(&node.name)));
        counted.map(|(height, _)| *height).max().unwrap_or(0)
    }
}

/// Whether the judge decides the result of this step.
pub(crate) const fn has_expectation(step: &Step) -> bool {
    matches!(step.action, Action::Expect(_) | Action::Run(_) | Action::Resource(_))
}
