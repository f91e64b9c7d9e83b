//! Tracks the state of each step.

use std::sync::Arc;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::StepState;
use trialnet_model::sent::SentStep;
use trialnet_model::{Action, Expect, Ms, Step, Window};

use crate::view::View;
use crate::view::fault_scope::FaultScope;
use crate::view::faults::FaultTrack;
use crate::view::load::LoadTrack;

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
    /// The faults during which the step's expectation must be met, and the blocks committed during them; `None` if
    /// none.
    pub(crate) scope: Option<FaultScope>,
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

impl View {
    /// Appends a step to the plan, and starts tracking the step and its faults.
    pub(crate) fn add_step(&mut self, sent: &SentStep) {
        Arc::make_mut(&mut self.plan).add_step(sent);
        self.steps.push(StepTrack::default());
        for planned in FaultTrack::all(&self.plan) {
            match self.fault_index(&planned.fault.id) {
                // The new step may be the `expect.recovery` of an earlier fault.
                Some(at) => self.faults[at].recovery_timeout = planned.recovery_timeout,
                None => self.faults.push(planned),
            }
        }
    }

    pub(crate) fn on_step_state(&mut self, step: usize, state: &StepState) {
        let plan = Arc::clone(&self.plan);
        let Some(Step { action, .. }) = plan.steps.get(step) else {
            return;
        };
        let now = self.now;
        self.views_stale |= plan.steps.iter().any(Step::overrules_quorum);
        match state {
            StepState::Waiting => self.steps[step].waiting = Some(now),
            StepState::Began => {
                self.on_step_started(step);
                self.end_membership_halts(action);
                self.mark_ending(|tracked| tracked.is_ended_by(action, &plan));
            }
            StepState::Ended => {
                self.steps[step].ended = Some(now);
                if let Action::Start { nodes } = action {
                    self.release_nodes(nodes, self.began(step));
                }
            }
            StepState::Failed { code, observed, .. } => {
                self.steps[step].failure_code = Some(*code);
                self.steps[step].ended = Some(now);
                self.steps[step].failed = Some(observed.clone());
            }
        }
    }

    /// Records the start of a step, from which its expectation is measured.
    fn on_step_started(&mut self, step: usize) {
        let expect = self.expectation(step);
        let is_never = expect.is_some_and(|expect| expect.window == Window::Never);
        let is_remote_expect = |at: usize| {
            self.plan.steps[at]
                .remote()
                .is_some_and(|step| step.keyword == "expect")
        };
        let mut actions = (0..step)
            .rev()
            .filter(|at| !is_never && !self.is_expect(*at) && !is_remote_expect(*at));
        let logs_since = if self.plan.is_sent(step) {
            // Sent steps run between those of the file, so the indices are not in chronological order.
            actions.filter_map(|at| self.steps[at].began).max()
        } else {
            actions.find_map(|at| self.steps[at].began)
        };
        let scope = self.fault_scope(&self.plan.steps[step].action);
        let track = &mut self.steps[step];
        track.began = Some(self.now);
        track.scope = scope;
        track.start_height = self.heights.quorum;
        track.logs_since = logs_since.unwrap_or_default();
        if self.is_expect(step) {
            self.steps[step].start_heights = self.nodes.iter().map(|node| node.max_height).collect();
        }
    }

    /// Returns when a step began, or the current time if it has not begun.
    pub(crate) fn began(&self, step: usize) -> Ms {
        self.steps[step].began.unwrap_or(self.now)
    }

    /// Returns the actions of the steps that have begun and not ended.
    pub(crate) fn running_actions(&self) -> impl Iterator<Item = &Action> {
        let steps = self.plan.steps.iter().zip(&self.steps);
        steps.filter_map(|(step, track)| track.is_running().then_some(&step.action))
    }

    pub(crate) fn expectation(&self, step: usize) -> Option<&Expect> {
        match &self.plan.steps.get(step)?.action {
            Action::Expect(expect) => Some(expect),
            _ => None,
        }
    }

    pub(crate) fn is_expect(&self, step: usize) -> bool {
        self.expectation(step).is_some()
    }
}
