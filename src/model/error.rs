//! Errors outside the chain under test.

use serde::{Deserialize, Serialize};

use crate::NodeName;
use crate::record::Record;

/// Something outside the chain failed. The engine records it as [`Record::Trouble`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{expected}: {seen}")]
pub struct Trouble {
    /// Stable, for example `infra/program-missing`.
    pub code: String,
    /// The node, if it is about one.
    pub node: Option<NodeName>,
    /// What was expected.
    pub expected: String,
    /// What was seen, and the way out.
    pub seen: String,
}

impl From<Trouble> for Record {
    fn from(
        Trouble {
            code,
            node,
            expected,
            seen,
        }: Trouble,
    ) -> Self {
        Self::Trouble {
            code,
            node,
            expected,
            seen,
        }
    }
}

/// Trouble that is not about one node.
pub fn trouble(code: &str, expected: impl Into<String>, seen: impl Into<String>) -> Trouble {
    Trouble {
        code: code.to_owned(),
        node: None,
        expected: expected.into(),
        seen: seen.into(),
    }
}

/// Trouble with a node.
pub fn node_trouble(code: &str, node: &str, expected: impl Into<String>, seen: impl Into<String>) -> Trouble {
    Trouble {
        node: Some(node.to_owned()),
        ..trouble(code, expected, seen)
    }
}
