//! Errors outside the chain under test.

use serde::{Deserialize, Serialize};

use crate::NodeName;
pub use crate::codes::InfraCode;
use crate::record::Record;

/// An infrastructure error: a failure outside the chain. The engine records it as [`Record::InfraError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub struct InfraError {
    /// A stable code, for example `infra/binary-not-found`.
    pub code: String,
    /// The affected node, if any.
    pub node: Option<NodeName>,
    /// The expected state.
    pub expected: String,
    /// The observed state, and the remedy.
    pub observed: String,
}

impl InfraError {
    /// Creates an error. The message says what failed, in lower case and without a final period: "cannot create
    /// /data/home".
    pub fn new(code: InfraCode, message: impl Into<String>) -> Self {
        infra_error(code.as_str(), "", message)
    }

    /// Attributes the error to a node.
    #[must_use]
    pub fn on_node(mut self, node: impl Into<NodeName>) -> Self {
        self.node = Some(node.into());
        self
    }

    /// Sets the error that caused this one.
    #[must_use]
    pub fn caused_by(mut self, source: impl Into<BoxError>) -> Self {
        self.observed = format!("{}: {}", self.observed, with_causes(&*source.into()));
        self
    }

    /// Sets the advice on how to fix the error.
    #[must_use]
    pub fn with_help(mut self, help: impl Into<String>) -> Self {
        self.observed = format!("{}; {}", self.observed, help.into());
        self
    }

    /// Returns the kind of the error.
    #[must_use]
    pub fn code(&self) -> InfraCode {
        serde_json::from_value(self.code.as_str().into()).unwrap_or(InfraCode::Internal)
    }

    /// Returns the affected node, if any.
    #[must_use]
    pub fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }
}

/// Shows the message, its causes and the advice.
impl std::fmt::Display for InfraError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if !self.expected.is_empty() {
            write!(f, "{}: ", self.expected)?;
        }
        f.write_str(&self.observed)
    }
}

/// Any error that can be the cause of an [`InfraError`].
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Converts the error of a `Result` into the cause of an [`InfraError`].
pub trait Context<T> {
    /// Wraps the error; `message` says what failed, as in [`InfraError::new`].
    fn context(self, code: InfraCode, message: impl Into<String>) -> Result<T, InfraError>;
}

impl<T, E: Into<BoxError>> Context<T> for Result<T, E> {
    fn context(self, code: InfraCode, message: impl Into<String>) -> Result<T, InfraError> {
        self.map_err(|source| InfraError::new(code, message).caused_by(source))
    }
}

/// Formats an error and its sources as `error: cause: cause`. Skips a cause that an outer message already includes.
#[must_use]
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.map(ToString::to_string).fold(error.to_string(), |text, cause| {
        if text.contains(&cause) {
            text
        } else {
            format!("{text}: {cause}")
        }
    })
}

impl From<InfraError> for Record {
    fn from(
        InfraError {
            code,
            node,
            expected,
            observed,
        }: InfraError,
    ) -> Self {
        Self::InfraError {
            code,
            node,
            expected,
            observed,
        }
    }
}

/// Builds an infrastructure error that is not tied to a node.
pub fn infra_error(code: &str, expected: impl Into<String>, observed: impl Into<String>) -> InfraError {
    InfraError {
        code: code.to_owned(),
        node: None,
        expected: expected.into(),
        observed: observed.into(),
    }
}

/// Builds an infrastructure error for a node.
pub fn node_infra_error(
    code: &str,
    node: &str,
    expected: impl Into<String>,
    observed: impl Into<String>,
) -> InfraError {
    InfraError {
        node: Some(node.to_owned()),
        ..infra_error(code, expected, observed)
    }
}
