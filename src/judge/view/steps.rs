//! Tracks the state of each step.

use std::collections::BTreeSet;
use std::ops::Deref;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{Record, StepState};
use trialnet_model::{Action, Condition, Finality, Ms, Plan, Step, StepId, Window};

use crate::view::chain::Chain;
use crate::view::load::LoadTrack;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;

/// The state of a step, built from the records.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepTrack {
    /// When the step began to wait for its `when` condition.
    waiting: Option<Ms>,
    began: Option<Ms>,
    ended: Option<Ms>,
    /// What was observed when the step failed; `None` if it has not failed.
    failed: Option<String>,
    failure_code: Option<FindingCode>,
    /// The error for which a sent step was refused. Such a step has neither a finding nor an obligation.
    refusal: Option<InfraCode>,
    /// The quorum height when the step started.
    start_height: u64,
    /// For an `expect` step: the highest height of each node when the step started, by node index.
    start_heights: Vec<u64>,
    /// For an `expect.log` step: the time from which log lines count. This is the start of the most recent step that is
    /// not an `expect`, or the start of the run for a `never` expectation.
    logs_since: Ms,
    load: LoadTrack,
}

impl StepTrack {
    pub(crate) const fn waiting(&self) -> Option<Ms> {
        self.waiting
    }

    pub(crate) const fn began(&self) -> Option<Ms> {
        self.began
    }

    pub(crate) const fn ended(&self) -> Option<Ms> {
        self.ended
    }

    pub(crate) fn failed(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    pub(crate) const fn failure_code(&self) -> Option<FindingCode> {
        self.failure_code
    }

    pub(crate) const fn refusal(&self) -> Option<InfraCode> {
        self.refusal
    }

    pub(crate) const fn start_height(&self) -> u64 {
        self.start_height
    }

    pub(crate) const fn logs_since(&self) -> Ms {
        self.logs_since
    }

    pub(crate) const fn load(&self) -> &LoadTrack {
        &self.load
    }

    /// For an `expect` step that has begun, returns the highest height that `node` had then.
    pub(crate) fn start_height_of(&self, node: NodeId) -> Option<u64> {
        self.start_heights.get(node.index()).copied()
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.began.is_some() && self.ended.is_none()
    }
}

/// The state of every step, by index.
#[derive(Clone, Debug)]
pub(crate) struct Steps {
    tracks: Vec<StepTrack>,
    /// The indices of the steps that wait for their `when` condition, or are running.
    current: BTreeSet<usize>,
    /// The indices of the steps that have failed.
    failed: BTreeSet<usize>,
}

impl Deref for Steps {
    type Target = [StepTrack];

    fn deref(&self) -> &Self::Target {
        &self.tracks
    }
}

impl Steps {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            tracks: vec![StepTrack::default(); plan.steps.len()],
            current: BTreeSet::new(),
            failed: BTreeSet::new(),
        }
    }

    /// Starts tracking a step that has been appended to the plan.
    pub(super) fn push(&mut self) {
        self.tracks.push(StepTrack::default());
    }

    pub(super) fn on_state(&mut self, run: &Run, nodes: &Nodes, chain: &Chain, step: usize, state: &StepState) {
        let track = &mut self.tracks[step];
        match state {
            StepState::Waiting => track.waiting = Some(run.now()),
            StepState::Began => self.on_started(run, nodes, chain, step),
            StepState::Ended => track.ended = Some(run.now()),
            StepState::Failed { code, observed, .. } => {
                // The sender of a step that has ended, such as one with `never`, no longer waits for an error.
                if let FindingCode::Infra(code) = *code
                    && code.is_mistake_in_step()
                    && track.ended.is_none()
                    && run.plan().can_refuse(&run.plan().steps[step])
                {
                    track.refusal = Some(code);
                } else {
                    track.failure_code = Some(*code);
                }
                track.ended = Some(run.now());
                track.failed = Some(observed.clone());
                self.failed.insert(step);
            }
        }
        if self.tracks[step].ended.is_some() {
            self.current.remove(&step);
        } else {
            self.current.insert(step);
        }
    }

    /// Updates the transaction counts or the commit latencies of the `load` step with this `id`.
    pub(super) fn on_load(&mut self, run: &Run, id: &StepId, record: &Record) {
        if let Some(step) = run.load_step(id) {
            self.tracks[step].load.apply(run.plan(), run.now(), record);
        }
    }

    /// Records the start of a step, from which its expectation is measured.
    fn on_started(&mut self, run: &Run, nodes: &Nodes, chain: &Chain, step: usize) {
        let logs_since = self.find_logs_since(run, step);
        let track = &mut self.tracks[step];
        track.began = Some(run.now());
        track.start_height = chain.quorum_height();
        track.logs_since = logs_since.unwrap_or_default();
        if run.is_expect(step) {
            track.start_heights = nodes.iter().map(|node| node.polls().max_height()).collect();
        }
    }

    /// Returns when the last step before `step` began that is not an expectation; `None` if all log lines count.
    fn find_logs_since(&self, run: &Run, step: usize) -> Option<Ms> {
        if run
            .expectation(step)
            .is_some_and(|expect| expect.window == Window::Never)
        {
            return None;
        }
        let actions = (0..step).filter(|index| {
            let remote = run.plan().steps[*index].remote();
            !run.is_expect(*index) && remote.is_none_or(|remote| remote.keyword != "expect")
        });
        let mut starts = actions.filter_map(|index| self.tracks[index].began);
        if run.plan().is_sent(step) {
            // Sent steps run between those of the file, so the indices are not in chronological order.
            return starts.max();
        }
        starts.next_back()
    }

    /// Returns when a step began, or the current time if it has not begun.
    pub(crate) fn began(&self, run: &Run, step: usize) -> Ms {
        self.tracks[step].began.unwrap_or(run.now())
    }

    /// Returns the indices of the steps that wait for their `when` condition, or are running.
    pub(crate) fn current(&self) -> impl Iterator<Item = usize> {
        self.current.iter().copied()
    }

    /// Returns the indices of the steps that have begun and not ended.
    pub(crate) fn running(&self) -> impl Iterator<Item = usize> {
        self.current().filter(|step| self.tracks[*step].is_running())
    }

    /// Returns the actions of the steps that have begun and not ended.
    pub(crate) fn running_actions<'a>(&self, run: &'a Run) -> impl Iterator<Item = &'a Action> {
        self.running().map(|step| &run.plan().steps[step].action)
    }

    /// Returns a step that expects Kubernetes to refuse an eviction (`expect_blocked`), but may have evicted `node`
    /// after all. That is possible while the step runs, and after it has failed.
    pub(super) fn find_eviction(&self, run: &Run, nodes: &Nodes, node: NodeId) -> Option<usize> {
        self.current.union(&self.failed).copied().find(|step| {
            let action = &run.plan().steps[*step].action;
            self.tracks[*step].began.is_some()
                && matches!(action, Action::Evict { nodes: evicted, .. } if evicted.contains(nodes[node].name()))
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
        let listed = match run.expectation(step) {
            Some(expect) if expect.condition == Condition::Finality(Finality::Stalls) => expect.nodes.as_ref(),
            _ => None,
        };
        let counted = heights.filter(|(_, node)| listed.is_none_or(|names| names.contains(node.name())));
        counted.map(|(height, _)| *height).max().unwrap_or(0)
    }
}

/// Whether the judge decides the result of this step.
pub(crate) const fn has_expectation(step: &Step) -> bool {
    matches!(step.action, Action::Expect(_) | Action::Run(_) | Action::Resource(_))
}
