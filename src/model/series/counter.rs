//! The series that exist only while a step tests them.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::LogPattern;
use crate::codes::FindingCode;

/// A count that the engine keeps for each node during one step. It never decreases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Counter {
    /// The matching lines in the node's logs, since the last step other than an expectation began.
    LogLines(LogPattern),
    /// The events that a subscription has delivered.
    Events(Subscription),
    /// The blocks that the node has committed during a subscription, without delivering an event for them.
    MissedBlocks(Subscription),
}

impl Counter {
    /// Returns the code of a failed expectation on the count.
    #[must_use]
    pub const fn code(&self) -> FindingCode {
        match self {
            Self::LogLines(_) => FindingCode::ExpectLog,
            Self::Events(_) | Self::MissedBlocks(_) => FindingCode::ExpectSubscription,
        }
    }
}

impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LogLines(pattern) => write!(f, "log lines with \"{pattern}\""),
            Self::Events(subscription) => write!(f, "events of {subscription}"),
            Self::MissedBlocks(subscription) => write!(f, "blocks without an event of {subscription}"),
        }
    }
}

/// A JSON-RPC call over a WebSocket, to which a node responds with a stream of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The name of the node's port.
    pub port: String,
    /// The HTTP path of the WebSocket, starting with `/`.
    pub path: String,
    /// The name of the method.
    pub method: String,
    /// The method's parameters: a list, or a table of named ones. In a plan, the strings are templates.
    pub params: Value,
}

/// Writes the first parameter, which names the events, or else the method.
impl fmt::Display for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.params[0].as_str().unwrap_or(&self.method))
    }
}
