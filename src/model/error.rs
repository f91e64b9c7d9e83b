//! Errors outside the chain under test.

use serde::{Deserialize, Serialize};

use crate::NodeName;
use crate::record::Record;

/// An infrastructure error: a failure outside the chain. The engine records it as [`Record::InfraError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{expected}: {observed}")]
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
