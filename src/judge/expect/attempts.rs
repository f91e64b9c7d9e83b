//! The readings that do not come from one node: a command's exit code, a field of a Kubernetes object, or the state of
//! an IBC packet.

use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;
use trialnet_model::kubernetes::objects::ResourceCheck;
use trialnet_model::plan::command::Run;
use trialnet_model::plan::ibc::PacketState;
use trialnet_model::record::Record;
use trialnet_model::record::reading::Predicate;
use trialnet_model::{Expect, Window};

use crate::condition_state::ConditionState;
use crate::draft::Symptom;
use crate::expect::define::define;
use crate::expect::rule::Decision;
use crate::expect::window::{Missing, Observation, Source};
use crate::ledger::Subject;
use crate::view::View;
use crate::view::nodes::polls::MAX_GAP;

/// How long the API server may take to return an object.
const FIELD_TIMEOUT: Ms = Ms::secs(30);

#[derive(Clone, Debug)]
pub(super) struct Attempts {
    step: usize,
    code: FindingCode,
    /// What the step requires, including its window.
    expected: String,
    /// `None` until the engine has rendered the step's templates.
    predicate: Option<Box<Predicate>>,
    timeout: Ms,
    /// The latest attempt, and its description.
    last: Option<(Observation, String)>,
}

impl Attempts {
    pub(super) fn of_command(step: usize, run: &Run) -> Self {
        let expected = format!("`{}` {}", run.command, run.describe_outcome());
        Self {
            step,
            code: FindingCode::ExpectCommand,
            expected,
            predicate: None,
            timeout: run.timeout,
            last: None,
        }
    }

    pub(super) fn of_packet(step: usize, expect: &Expect, state: PacketState) -> Self {
        let (code, mut expected) = define(&expect.condition);
        if let Window::Within(time) = expect.window {
            expected = format!("{expected} within {time}");
        }
        let predicate = Predicate {
            equals: Some(state.as_str().into()),
            ..Predicate::default()
        };
        Self {
            step,
            code,
            expected,
            predicate: Some(predicate.into()),
            timeout: FIELD_TIMEOUT,
            last: None,
        }
    }

    pub(super) fn of_field(step: usize, check: &ResourceCheck) -> Self {
        Self {
            step,
            code: FindingCode::ExpectResource,
            expected: check.to_string(),
            predicate: None,
            timeout: FIELD_TIMEOUT,
            last: None,
        }
    }
}

impl Source for Attempts {
    fn observe(&mut self, view: &View, record: &Record) {
        match record {
            Record::Test {
                step,
                expected,
                predicate,
            } if *step == self.step => {
                self.expected.clone_from(expected);
                self.predicate = Some(predicate.clone());
            }
            Record::Attempt {
                step,
                took,
                reading,
                observed,
            } if *step == self.step => {
                let holds = match (&self.predicate, reading.value()) {
                    (Some(predicate), Some(value)) => predicate.test(value),
                    _ => None,
                };
                let observation = Observation {
                    sent: view.run.now().since(*took),
                    received: view.run.now(),
                    truth: holds.map_or(ConditionState::NoValue, ConditionState::from),
                };
                self.last = Some((observation, observed.clone()));
            }
            _ => {}
        }
    }

    fn subjects(&self, _: &View) -> Vec<Subject> {
        vec![None]
    }

    fn read(&self, _: &View, _: Subject) -> Option<Observation> {
        self.last.as_ref().map(|(observation, _)| *observation)
    }

    fn explain_missing(&self, _: &View, _: Subject) -> Missing {
        match self.code {
            // The command has begun, and has not ended in time.
            FindingCode::ExpectCommand if self.predicate.is_some() => Missing::OwnFailure,
            _ => Missing::Unexplained,
        }
    }

    fn define(&self) -> (FindingCode, String) {
        (self.code, self.expected.clone())
    }

    fn describe(&self, _: &View) -> String {
        match (&self.last, self.code) {
            (Some((_, observed)), _) => observed.clone(),
            (None, FindingCode::ExpectCommand) => "the command was still running".to_owned(),
            (None, FindingCode::ExpectPacket) => "the nodes have not been reached".to_owned(),
            (None, _) => "the API server has not responded".to_owned(),
        }
    }

    /// The last attempt of a window begins only when the previous one has ended.
    fn timeout(&self) -> Ms {
        self.timeout * 2 + MAX_GAP
    }

    fn fail(&self, _: &View, _: Subject, _: String, mut symptom: Symptom) -> Decision {
        // A command can fail on a full disk, or time out on a busy host.
        if self.code == FindingCode::ExpectCommand && symptom == Symptom::WrongValue {
            symptom = match &self.last {
                Some((last, _)) if last.received.since(last.sent) >= self.timeout => Symptom::MissedDeadline {
                    since: last.sent,
                    timeout: self.timeout,
                },
                _ => Symptom::Error,
            };
        }
        Decision::Failed {
            node: None,
            when: String::new(),
            symptom,
        }
    }
}
