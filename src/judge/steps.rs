//! Tracks the state and the outcome of each step.

use std::collections::BTreeMap;
use std::sync::Arc;

use trialnet_model::record::{BalancesResult, StepState};
use trialnet_model::{Action, Condition, Expect, Ms, Step, Window};

use crate::Judge;
use crate::expect::fault_scope::FaultScope;
use crate::expect::readings::Readings;
use crate::findings::DraftFinding;
use crate::load::LoadTrack;

/// The current outcome of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// The step is not decided yet. Holds the latest observation. A `never` expectation stays pending until the
    /// teardown.
    Pending(String),
    /// The step succeeded. Holds what was observed.
    Met(String),
    /// The step failed, and a finding refers to it. Holds what was observed.
    Failed(String),
    /// The step can be judged neither a success nor a failure. Holds the reason.
    Inconclusive(String),
}

/// The state of a step, built from the records.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepTrack {
    /// When the step began to wait for its `when` condition.
    waiting: Option<Ms>,
    pub(crate) began: Option<Ms>,
    pub(crate) ended: Option<Ms>,
    /// What was observed when the step failed; `None` if it has not failed.
    pub(crate) failed: Option<String>,
    /// When the step's expectation was decided, and the outcome.
    pub(crate) decided: Option<(Ms, StepOutcome)>,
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
    /// For an `expect.metric` or `expect.rpc` step: the values polled from each node, by node index.
    pub(crate) readings: BTreeMap<usize, Readings>,
    /// For an `expect.metric` or `expect.rpc` step: its condition, with its templates rendered; `None` until polling
    /// starts.
    pub(crate) condition: Option<Condition>,
    /// For an `expect.balances` step, by node index: the height that was read, and the sum of balances and total
    /// supply.
    pub(crate) balances: BTreeMap<usize, (u64, BalancesResult)>,
}

impl StepTrack {
    pub(crate) const fn is_running(&self) -> bool {
        self.began.is_some() && self.ended.is_none()
    }
}

impl Judge {
    /// Returns the current outcome of the step with this index. A step other than `expect` is `Met` once it has
    /// finished without an error.
    #[must_use]
    pub fn step_outcome(&self, step: usize) -> StepOutcome {
        let Some(track) = self.steps.get(step) else {
            return StepOutcome::Inconclusive("there is no such step".to_owned());
        };
        if let Some(reason) = self.taint_reason(step) {
            return StepOutcome::Inconclusive(reason);
        }
        match (&track.decided, self.expectation(step)) {
            (Some((_, outcome)), _) => outcome.clone(),
            (None, Some(_)) if self.run.infra_lost => {
                StepOutcome::Inconclusive("the infrastructure that ran the nodes is gone".to_owned())
            }
            (None, Some(expect)) => StepOutcome::Pending(self.describe(expect, step)),
            (None, None) => match (&track.failed, track.ended) {
                (Some(observed), _) => StepOutcome::Failed(observed.clone()),
                (None, Some(_)) => StepOutcome::Met(track.load.describe()),
                (None, None) => StepOutcome::Pending(track.load.describe()),
            },
        }
    }

    pub(crate) fn on_step_state(&mut self, step: usize, state: &StepState) {
        let plan = Arc::clone(&self.plan);
        let Some(Step { action, .. }) = plan.steps.get(step) else {
            return;
        };
        let now = self.now;
        match state {
            StepState::Waiting => self.steps[step].waiting = Some(now),
            StepState::Began => {
                self.on_step_started(step);
                self.end_membership_halts(action);
                self.mark_ending(|tracked| tracked.is_ended_by(action, &plan));
            }
            StepState::Ended => {
                self.steps[step].ended = Some(now);
                match action {
                    Action::Load(load) => self.on_load_ended(step, load),
                    Action::Start { nodes } => self.release_nodes(nodes, self.began(step)),
                    _ => {}
                }
            }
            StepState::Failed {
                code,
                class,
                expected,
                observed,
            } => {
                self.steps[step].ended = Some(now);
                self.steps[step].failed = Some(observed.clone());
                if self.is_expect(step) {
                    self.decide(step, StepOutcome::Failed(observed.clone()));
                }
                let reported = self.is_explained_by_fault(code, step) || self.is_explained_by_node(code, step);
                if !self.findings.has_for_step(code, step) && !reported {
                    let draft = DraftFinding::new(code.clone(), self.began(step), expected, observed);
                    let since = self.steps[step].began.or(self.steps[step].waiting).unwrap_or(now);
                    self.report_unless_starved(draft.with_class(*class).in_step(step), since, now.since(since));
                }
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
        let logs_since = actions.find_map(|at| self.steps[at].began);
        let scope = expect.and_then(|expect| self.fault_scope(expect));
        let track = &mut self.steps[step];
        track.began = Some(self.now);
        track.scope = scope;
        track.start_height = self.heights.quorum;
        track.logs_since = logs_since.unwrap_or_default();
        if self.is_expect(step) {
            self.steps[step].start_heights = self.nodes.iter().map(|node| node.max_height).collect();
            self.open.push(step);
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
