//! The error of a request to a node.

use std::fmt;

use trialnet_model::record::RpcFailure;

use crate::{RefusalKind, json};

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
    /// The node responded with an error. Create it with [`Self::refused`].
    #[error("the node returned an error: {message} (code {code})")]
    #[non_exhaustive]
    Refused {
        /// What the error says about the request.
        kind: RefusalKind,
        /// The node's error code.
        code: i64,
        /// A short description for people. It may name the request, and quotes only the start of a long error.
        message: String,
        /// The node's whole, decoded error, with its HTTP status if it has one. It has no words of trialnet.
        answer: String,
        /// Whether the node has refused only a preceding request, such as one in `with`.
        is_indirect: bool,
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

    /// Returns what the node's error says; `None` if the node has not responded with an error.
    #[must_use]
    pub const fn kind(&self) -> Option<RefusalKind> {
        match self {
            Self::Refused { kind, .. } => Some(*kind),
            Self::Failed { .. } | Self::NotFinal(_) => None,
        }
    }

    /// Returns the node's whole, decoded error if the node has refused this very request. `None` if it has refused a
    /// preceding request, has no such method or path, or has not responded with an error.
    #[must_use]
    pub fn own_answer(&self) -> Option<&str> {
        match self {
            Self::Refused {
                kind,
                answer,
                is_indirect: false,
                ..
            } if *kind != RefusalKind::Unsupported => Some(answer),
            _ => None,
        }
    }

    /// Returns whether the node says that it does not have the requested item.
    pub(crate) const fn is_not_found(&self) -> bool {
        match self {
            // A server error says nothing about the item, even if it mentions pruned data.
            Self::Refused { code: 500..600, .. } => false,
            _ => matches!(self.kind(), Some(RefusalKind::Absent | RefusalKind::Pruned)),
        }
    }

    /// Returns whether the node has answered without the requested data, for whatever reason, as opposed to being
    /// unable to answer.
    #[must_use]
    pub fn lacks_data(&self) -> bool {
        match self {
            Self::Refused { kind, .. } => !matches!(kind, RefusalKind::Unavailable | RefusalKind::Unsupported),
            // Some nodes describe an error in a successful response.
            Self::Failed { cause, detail } => *cause == RpcFailure::InvalidResponse && !detail.starts_with(TOO_LARGE),
            Self::NotFinal(_) => false,
        }
    }

    /// Returns the error that says that the chain's RPC protocol does not support `request`.
    #[must_use]
    pub fn unsupported(request: &str) -> Self {
        let message = format!("this chain's RPC does not support the `{request}` request");
        Self::refusal(RefusalKind::Unsupported, METHOD_NOT_FOUND, message, String::new())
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

    /// Returns the error with which a node has responded. `code` is an HTTP status, a JSON-RPC code or a code of the
    /// application, and `answer` has only the node's own words.
    pub fn refused(code: impl TryInto<i64>, answer: String) -> Self {
        Self::described(code.try_into().unwrap_or(i64::MAX), answer.clone(), answer)
    }

    /// Like [`Self::refused`], with another `message` for people than the start of `answer`.
    pub(crate) fn described(code: i64, message: String, answer: String) -> Self {
        Self::refusal(RefusalKind::of(code, &answer), code, message, answer)
    }

    pub(crate) fn refusal(kind: RefusalKind, code: i64, message: String, answer: String) -> Self {
        Self::Refused {
            kind,
            code,
            message: json::truncate(message),
            answer,
            is_indirect: false,
        }
    }

    /// Marks this as the error of a request that precedes the caller's own. `request` names it, such as "`with.tip`".
    pub(crate) fn of_preceding(mut self, request: &str) -> Self {
        if let Self::Refused {
            message, is_indirect, ..
        } = &mut self
        {
            *message = format!("{request}: {message}");
            *is_indirect = true;
        }
        self
    }

    /// Returns the error for a response without the requested item. `message` is in trialnet's words.
    pub(crate) fn absent(message: String) -> Self {
        Self::refusal(RefusalKind::Absent, 0, message, String::new())
    }

    /// Returns the error for a block that the node does not have.
    pub fn no_block(height: u64) -> Self {
        Self::absent(format!("the node has no block {height}"))
    }
}
