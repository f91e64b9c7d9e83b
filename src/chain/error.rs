//! The error of everything that a chain generates.

use std::fmt::Display;

use trialnet_model::Node;
use trialnet_template::TemplateError;

use crate::genesis::path::PathError;

/// An error in generating a node's files, the genesis or a transaction from a plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot render {subject}: {reason}")]
pub struct ChainError {
    /// The node or document that could not be rendered.
    pub subject: String,
    /// Why the node or document could not be rendered.
    pub reason: String,
}

impl ChainError {
    /// Creates the error "cannot render `subject`: `reason`".
    pub fn new(subject: impl Display, reason: impl Display) -> Self {
        Self {
            subject: subject.to_string(),
            reason: reason.to_string(),
        }
    }

    /// Returns the error for a template of `subject`, the node or job that was being rendered.
    pub(crate) fn of_template(subject: &str, error: &TemplateError) -> Self {
        match error.line.as_str() {
            "" => Self::new(subject, error),
            line => Self::new(subject, format!("{error} in `{line}`")),
        }
    }

    /// Creates an error in the configuration of a node.
    pub fn of_config(node: &Node, reason: impl Display) -> Self {
        Self::new(format!("the configuration of {}", node.name), reason)
    }
}

impl From<PathError> for ChainError {
    fn from(error: PathError) -> Self {
        Self::new("the configuration", error)
    }
}
