//! The goals that cover all transactions of a load, including those that are committed after its end.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::record::load::{LoadGoal, Threshold};
use trialnet_model::{Ms, StepId};

use crate::draft::Symptom;
use crate::expect::define::define_goal;
use crate::expect::load_goals::{describe_goal, explain_failure, short_load};
use crate::expect::rule::{Decision, Rule};
use crate::findings::Findings;
use crate::load::LoadView;
use crate::load::goals::Undecided;
use crate::view::View;
use crate::view::load::read_timeout;

/// The time for which the rule is not evaluated again, because each evaluation adds up all blocks of the load.
const INTERVAL: Ms = Ms(200);

#[derive(Clone, Debug)]
pub(super) struct WholeLoadRule {
    of: StepId,
    goal: LoadGoal,
    began: Ms,
    /// For the committed share: how long the transactions may take after the load has ended and the step has begun.
    patience: Ms,
    /// The time after which later commits no longer count; `None` until the load has ended.
    deadline: Option<Ms>,
    evaluated: Option<Ms>,
    observed: String,
}

impl WholeLoadRule {
    pub(super) fn new(of: &StepId, goal: LoadGoal, began: Ms, patience: Ms) -> Self {
        Self {
            of: of.to_owned(),
            goal,
            began,
            patience,
            deadline: None,
            evaluated: None,
            observed: "the load has not ended".to_owned(),
        }
    }

    /// Returns whether the load, which ended at `end`, has met the goal, and sets the deadline.
    fn check(&mut self, load: &LoadView<'_>, end: Ms) -> Result<bool, Undecided> {
        let (limit, percent, deadline) = match self.goal {
            LoadGoal::Throughput(_) => {
                self.deadline = Some(end);
                return load.check_goal(self.goal, load.start(), end);
            }
            LoadGoal::Latency(percent, Threshold::Absolute(most)) => (Some(most), percent as f64, end + most),
            LoadGoal::Latency(_, Threshold::Percent(_)) => return Err(Undecided::NoBaseline),
            LoadGoal::Committed(percent) => (None, percent, end.max(self.began) + self.patience),
        };
        self.deadline = Some(deadline);
        load.check_share(percent, limit, deadline)
    }
}

impl Rule for WholeLoadRule {
    fn evaluate(&mut self, view: &View, _: &Record, findings: &Findings) -> Option<Decision> {
        let now = view.run.now();
        let Some(load) = LoadView::find(view, &self.of) else {
            return Some(Decision::Unobserved(None, "the load has not run".to_owned()));
        };
        let is_overdue = self.deadlines(view).last().is_some_and(|last| now > *last);
        if load.is_running() || !is_overdue && self.evaluated.is_some_and(|last| now.since(last) < INTERVAL) {
            return None;
        }
        self.evaluated = Some(now);
        let (from, to) = (load.start(), load.end());
        let result = self.check(&load, to);
        self.observed = match self.goal {
            LoadGoal::Throughput(_) => describe_goal(&load, findings.starvation(), self.goal, from, to),
            LoadGoal::Latency(percent, _) => load.describe_totals(Some(percent)),
            LoadGoal::Committed(_) => load.describe_totals(None),
        };
        // A result under less load than requested proves nothing.
        let is_complete = match self.goal {
            LoadGoal::Throughput(_) => true,
            LoadGoal::Latency(..) => load.is_wholly_accepted(),
            LoadGoal::Committed(_) => load.is_delivered(),
        };
        Some(match result {
            Ok(true) if is_complete => Decision::Met,
            Ok(true) => short_load(self.goal, from, &self.observed),
            Ok(false) => {
                let limit = load.find_limit(findings.starvation(), from, to);
                let symptom = match self.goal {
                    LoadGoal::Committed(_) if load.has_rejections() => Symptom::Error,
                    _ => Symptom::TooSlow { since: from },
                };
                explain_failure(view, self.goal, limit, from, &self.observed).unwrap_or(Decision::Failed {
                    node: None,
                    when: format!("over the whole load \"{}\"", self.of),
                    symptom,
                })
            }
            Err(reason) if reason.is_pending() && !is_overdue => return None,
            Err(reason) => Decision::Unobserved(None, reason.describe()),
        })
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        let Some(deadline) = self.deadline else {
            return Vec::new();
        };
        vec![deadline, deadline.max(self.began) + read_timeout(view.run.plan())]
    }

    fn define(&self) -> (FindingCode, String) {
        define_goal(self.goal)
    }

    fn describe(&self, _: &View) -> String {
        self.observed.clone()
    }
}
