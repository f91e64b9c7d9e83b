//! The error of a request to a node.

use std::fmt;

use trialnet_model::record::RpcFailure;

use crate::json;

/// The JSON-RPC 2.0 error code for a method that the server does not have.
pub const METHOD_NOT_FOUND: i64 = -32601;

/// The maximum size of a response body, in bytes.
pub const MAX_BODY: usize = 8 * 1024 * 1024;

const TOO_LARGE: &str = "the response exceeds trialnet's limit of";

/// The error of an RPC request: the node gave no valid response, or it responded with an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The node gave no valid response.
    #[error("{detail}")]
    Failed {
        /// The kind of failure.
        cause: RpcFailure,
        /// The error message, such as "no response within 2s".
        detail: String,
    },
    /// The requested data is in the block at this height, which is not final yet.
    #[error("block {0} is not final yet")]
    NotFinal(u64),
    /// The node responded with an error.
    #[error("the node returned an error: {message} (code {code})")]
    Refused {
        /// The node's error code.
        code: i64,
        /// The node's error message.
        message: String,
    },
}

impl RpcError {
    /// Returns the kind of failure and its description. An error returned by the node counts as an invalid response.
    #[must_use]
    pub fn to_failure(&self) -> (RpcFailure, String) {
        match self {
            Self::Failed { cause, detail } => (*cause, detail.clone()),
            Self::Refused { .. } | Self::NotFinal(_) => (RpcFailure::InvalidResponse, self.to_string()),
        }
    }

    /// Returns whether the node itself has given this answer.
    #[must_use]
    pub fn is_answer(&self) -> bool {
        self.to_failure().0 == RpcFailure::InvalidResponse
    }

    /// Returns whether the node has answered without the requested data, as opposed to being unable to answer.
    #[must_use]
    pub fn is_absence(&self) -> bool {
        match self {
            // 14 is gRPC's UNAVAILABLE. The HTTP statuses are those of a timeout, a rate limit and an unavailable server.
            Self::Refused { code, .. } => !matches!(*code, METHOD_NOT_FOUND | 14 | 408 | 429 | 502..=504),
            // Some nodes describe an error in a successful response.
            Self::Failed { cause, detail } => *cause == RpcFailure::InvalidResponse && !detail.starts_with(TOO_LARGE),
            Self::NotFinal(_) => false,
        }
    }

    /// Returns the error that says that the chain's RPC protocol does not support `request`.
    #[must_use]
    pub fn unsupported(request: &str) -> Self {
        Self::refused(
            METHOD_NOT_FOUND,
            format!("this chain's RPC does not support the `{request}` request"),
        )
    }

    /// Returns the error for a response body that exceeds `limit` bytes, such as [`MAX_BODY`].
    #[must_use]
    pub fn too_large(limit: usize) -> Self {
        Self::invalid_response(format!("{TOO_LARGE} {limit} bytes"))
    }

    pub(crate) fn failed(cause: RpcFailure, detail: impl fmt::Display) -> Self {
        let detail = detail.to_string();
        Self::Failed { cause, detail }
    }

    pub(crate) fn not_sent(detail: impl fmt::Display) -> Self {
        Self::failed(RpcFailure::NotSent, json::truncate(detail.to_string()))
    }

    /// Returns the error for a response that the protocol does not allow.
    pub fn invalid_response(detail: impl fmt::Display) -> Self {
        Self::failed(RpcFailure::InvalidResponse, detail)
    }

    /// Returns the error for a value from a node that is not `expected`, such as "a hash".
    pub(crate) fn invalid_value(value: impl fmt::Display, expected: &str) -> Self {
        Self::invalid_response(format!("`{}` is not {expected}", json::truncate(value.to_string())))
    }

    /// Returns the error with which a node has responded. A long message is truncated.
    pub fn refused(code: impl TryInto<i64>, message: String) -> Self {
        Self::Refused {
            code: code.try_into().unwrap_or(i64::MAX),
            message: json::truncate(message),
        }
    }

    /// Returns the error for a block that the node does not have.
    pub fn no_block(height: u64) -> Self {
        Self::refused(0, format!("the node has no block {height}"))
    }
}
