//! The responses that a client in the cluster gets through a Kubernetes Service.
//!
//! Unlike a node, a Service has no fault that excuses it: a request that it does not answer violates the condition. A
//! request that trialnet could not deliver to the cluster is no reading.

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::reading::Reading;
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::{Condition, Ms};

use crate::condition_state::ConditionState;
use crate::draft::{DraftFinding, Symptom};
use crate::expect::define::define;
use crate::expect::rule::Decision;
use crate::expect::window::{Missing, Observation, Source};
use crate::ledger::Subject;
use crate::view::View;
use crate::view::nodes::polls::MAX_GAP;

/// How long the engine waits for a response.
const REQUEST_TIMEOUT: Ms = Ms::secs(5);

#[derive(Clone, Debug)]
pub(super) struct ServiceResponses {
    step: usize,
    /// The engine replaces it with one whose templates are rendered.
    condition: Condition,
    /// The test of the latest request, and how it has failed, if it has. `None` if it did not reach the cluster.
    last: Option<(Observation, Option<RpcFailure>)>,
    /// The description of the latest request's result.
    observed: String,
    /// The latest failure of the path from trialnet to the cluster.
    path_error: Option<String>,
}

impl ServiceResponses {
    pub(super) fn new(step: usize, condition: &Condition) -> Self {
        Self {
            step,
            condition: condition.clone(),
            last: None,
            observed: "no response yet".to_owned(),
            path_error: None,
        }
    }

    fn add(&mut self, sent: Ms, received: Ms, reading: &Reading) {
        let failure = match reading {
            Reading::Failed(cause, detail) if cause.is_infrastructure() => {
                (self.last, self.path_error) = (None, Some(detail.clone()));
                return;
            }
            Reading::Failed(cause, _) => Some(*cause),
            _ => None,
        };
        let holds = match (&self.condition, reading.value()) {
            (Condition::ServiceResponse(.., predicate), Some(value)) => predicate.test(value),
            _ => None,
        };
        let truth = holds.map_or(ConditionState::NoValue, ConditionState::from);
        self.last = Some((Observation { sent, received, truth }, failure));
    }
}

impl Source for ServiceResponses {
    fn observe(&mut self, view: &View, record: &Record) {
        match record {
            Record::Condition { step, condition } if *step == self.step => self.condition = condition.clone(),
            Record::Attempt {
                step,
                took,
                reading,
                observed,
            } if *step == self.step => {
                self.add(view.run.now().since(*took), view.run.now(), reading);
                self.observed.clone_from(observed);
            }
            _ => {}
        }
    }

    fn subjects(&self, _: &View) -> Vec<Subject> {
        vec![None]
    }

    fn read(&self, _: &View, _: Subject) -> Option<Observation> {
        self.last.map(|(observation, _)| observation)
    }

    fn explain_missing(&self, view: &View, _: Subject) -> Missing {
        let began = view.steps.began(&view.run, self.step);
        let since = self.last.map_or(began, |(last, _)| last.received);
        // A request that reaches the cluster ends within its timeout, so only the path can hold it for longer.
        let is_stalled = view.run.now().since(since) > self.timeout();
        let observed = match &self.path_error {
            Some(error) => error.clone(),
            None if is_stalled => format!("the port-forward to the client pod stalled for {}", self.timeout()),
            None => return Missing::Unexplained,
        };
        let (_, condition) = self.define();
        let expected = format!("a connection from trialnet to the cluster, to check the expectation ({condition})");
        let draft = DraftFinding::new(FindingCode::Infra(InfraCode::PortForward), began, expected, observed);
        Missing::Explained(Decision::Other(Box::new(draft)))
    }

    fn define(&self) -> (FindingCode, String) {
        define(&self.condition)
    }

    fn describe(&self, _: &View) -> String {
        self.observed.clone()
    }

    fn timeout(&self) -> Ms {
        REQUEST_TIMEOUT + MAX_GAP
    }

    fn fail(&self, _: &View, _: Subject, when: String, mut symptom: Symptom) -> Decision {
        if symptom == Symptom::WrongValue
            && let Some((last, Some(failure))) = self.last
        {
            // A starved or exhausted host can account for these, but not for a wrong value.
            symptom = match failure {
                RpcFailure::Timeout => Symptom::MissedDeadline {
                    since: last.sent,
                    timeout: REQUEST_TIMEOUT,
                },
                _ => Symptom::Error,
            };
        }
        Decision::Failed {
            node: None,
            when,
            symptom,
        }
    }
}
