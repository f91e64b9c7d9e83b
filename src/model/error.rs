//! Infrastructure errors: failures outside the chain under test.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::NodeName;
pub use crate::codes::InfraCode;
use crate::record::Record;

/// An infrastructure error: a failure outside the chain. The engine records it as [`Record::InfraError`].
///
/// It is displayed as `message: cause; help`. The text of the cause is serialized with the message; the cause itself is
/// available from [`std::error::Error::source`] only in the process that created the error.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InfraError {
    code: InfraCode,
    node: Option<NodeName>,
    message: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    help: Vec<String>,
    #[serde(skip)]
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

impl InfraError {
    /// Creates an error. The message says what failed, in lower case and without a final period: "cannot create
    /// /data/home".
    pub fn new(code: InfraCode, message: impl Into<String>) -> Self {
        Self {
            code,
            node: None,
            message: message.into(),
            help: Vec::new(),
            source: None,
        }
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
        let source = source.into();
        self.message = format!("{}: {}", self.message, with_causes(&*source));
        self.source = Some(source.into());
        self
    }

    /// Puts `prefix` and a colon before the message, to say where the error occurred.
    #[must_use]
    pub fn prefixed(mut self, prefix: &str) -> Self {
        self.message = format!("{prefix}: {}", self.message);
        self
    }

    /// Adds advice on how to fix the error.
    #[must_use]
    pub fn with_help(mut self, help: impl Into<String>) -> Self {
        self.help.push(help.into());
        self
    }

    /// Returns the kind of the error.
    #[must_use]
    pub const fn code(&self) -> InfraCode {
        self.code
    }

    /// Returns the affected node, if any.
    #[must_use]
    pub fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// Returns what failed and why, without the advice.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for InfraError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.help.iter().try_for_each(|help| write!(f, "; {help}"))
    }
}

impl std::error::Error for InfraError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.source.as_deref()?)
    }
}

/// Compares the causes by their text, which the message includes.
impl PartialEq for InfraError {
    fn eq(&self, other: &Self) -> bool {
        (self.code, &self.node, &self.message, &self.help) == (other.code, &other.node, &other.message, &other.help)
    }
}

impl Eq for InfraError {}

impl From<InfraError> for Record {
    fn from(error: InfraError) -> Self {
        Self::InfraError(error)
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

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::io;

    use super::*;

    #[test]
    fn an_error_shows_its_cause_once_and_survives_serialization() {
        let failed: io::Result<()> = Err(io::Error::new(io::ErrorKind::NotFound, "no such file"));
        let error = failed.context(InfraCode::Io, "cannot read a.toml").unwrap_err();
        let error = error.on_node("validator-0").with_help("check the path");
        assert_eq!(with_causes(&error), "cannot read a.toml: no such file; check the path");
        assert!(error.source().is_some_and(|source| source.is::<io::Error>()));

        let json = serde_json::to_string(&error).unwrap();
        assert!(json.contains(r#""code":"infra/io""#), "{json}");
        assert_eq!(serde_json::from_str::<InfraError>(&json).unwrap(), error);
    }
}
