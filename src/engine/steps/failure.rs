//! The reasons why a step fails or a run ends early.

use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::StepState;
use trialnet_model::verdict::Class;

/// The reason why a run ends early. The driver must record any reason other than `Recorded`.
#[derive(Debug)]
pub(crate) enum Abort {
    Recorded,
    InfraError(InfraError),
    /// The other network with this name has failed.
    Stopped(String),
}

/// The failure of a step's action or of its `when` condition.
#[derive(Debug)]
pub(crate) struct StepFailure {
    cause: Cause,
    expected: String,
    observed: String,
    timeout: Option<Ms>,
}

/// Whether trialnet or the chain caused a [`StepFailure`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    /// Trialnet could not perform the action.
    Infra(InfraCode),
    /// The chain did not do what the step requires, or not before the run ended.
    Chain(FindingCode, Class),
}

impl StepFailure {
    pub(super) fn new(cause: Cause, expected: String, observed: impl ToString) -> Self {
        let observed = observed.to_string();
        Self {
            cause,
            expected,
            observed,
            timeout: None,
        }
    }

    pub(super) fn infra(code: InfraCode, expected: String, error: impl ToString) -> Self {
        Self::new(Cause::Infra(code), expected, error)
    }

    /// Creates the failure for an expectation that was not met.
    pub(crate) fn unmet(code: FindingCode, expected: String, observed: impl ToString) -> Self {
        Self::new(Cause::Chain(code, Class::ExpectationFailed), expected, observed)
    }

    /// Creates the failure of a step that was ended before it had a result.
    pub(crate) fn unevaluated(expected: String, observed: impl ToString) -> Self {
        Self::new(
            Cause::Chain(FindingCode::EvidenceNotEvaluated, Class::Inconclusive),
            expected,
            observed,
        )
    }

    /// Marks the failure as the expiry of `timeout`, if there is one. A slow host can explain only such a failure.
    pub(crate) fn with_timeout(self, timeout: impl Into<Option<Ms>>) -> Self {
        let timeout = timeout.into();
        Self { timeout, ..self }
    }

    pub(super) fn is_infra(&self) -> bool {
        matches!(self.cause, Cause::Infra(_))
    }
}

impl From<StepFailure> for StepState {
    fn from(failure: StepFailure) -> Self {
        let (code, class) = match failure.cause {
            Cause::Infra(code) => (code.into(), Class::Infrastructure),
            Cause::Chain(code, class) => (code, class),
        };
        Self::Failed {
            code,
            class,
            expected: failure.expected,
            observed: failure.observed,
            timeout: failure.timeout,
        }
    }
}
