//! Decodes the error with which a node has answered, and decides what it says.
//!
//! This is the only place that interprets the words of such an error. Everything else asks for its [`RefusalKind`].

use serde::de::IgnoredAny;

use crate::METHOD_NOT_FOUND;

/// The JSON-RPC code for a request that exceeds a rate limit (EIP-1474).
const LIMIT_EXCEEDED: i64 = -32005;
/// The JSON-RPC 2.0 code for a call that is not well formed.
const INVALID_REQUEST: i64 = -32600;
/// The JSON-RPC 2.0 code for wrong parameters.
const INVALID_PARAMS: i64 = -32602;

/// What the error of a node says about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The node does not have the requested item.
    Absent,
    /// The node says that it has pruned the item.
    Pruned,
    /// The node says that its data is damaged.
    Corrupt,
    /// The server cannot handle requests now. That says nothing about the item.
    Unavailable,
    /// The server has no such method or path. That says nothing about the item.
    Unsupported,
    /// The server blames the request, such as its parameters or its credentials.
    InvalidRequest,
    /// Any other error.
    Other,
}

impl RefusalKind {
    /// Classifies an error by its `text` and its `code`: an HTTP status, a JSON-RPC code, or a code of the application.
    pub(crate) fn of(code: i64, text: &str) -> Self {
        let text = text.to_lowercase();
        match code {
            METHOD_NOT_FOUND | 405 | 501 => Self::Unsupported,
            LIMIT_EXCEEDED | 408 | 429 | 502..=504 => Self::Unavailable,
            _ if text.contains("method not found") => Self::Unsupported,
            _ if contains_any(&text, &["corrupt", "checksum mismatch"]) => Self::Corrupt,
            _ if says_pruned(&text) => Self::Pruned,
            404 => Self::Absent,
            // A server error, such as "leader not found", says nothing about the item.
            500..600 => Self::Other,
            _ if contains_any(&text, &["not found", "unknown block"]) => Self::Absent,
            INVALID_REQUEST | INVALID_PARAMS | 400..500 => Self::InvalidRequest,
            _ => Self::Other,
        }
    }

    /// Classifies an error by its `text` and its gRPC status `code`.
    pub(crate) fn of_grpc(code: i64, text: &str) -> Self {
        // The statuses that gRPC's own HTTP gateways use.
        let http_status = match code {
            3 | 9 | 11 => 400, // INVALID_ARGUMENT, FAILED_PRECONDITION, OUT_OF_RANGE
            4 => 504,          // DEADLINE_EXCEEDED
            5 => 404,          // NOT_FOUND
            7 | 16 => 403,     // PERMISSION_DENIED, UNAUTHENTICATED
            8 => 429,          // RESOURCE_EXHAUSTED
            12 => 501,         // UNIMPLEMENTED
            14 => 503,         // UNAVAILABLE
            // Many servers give every error the code UNKNOWN or INTERNAL.
            _ => 0,
        };
        Self::of(http_status, text)
    }
}

/// Returns whether a text in lower case says that data is pruned, as opposed to only mentioning pruning.
fn says_pruned(text: &str) -> bool {
    contains_any(text, &["pruned", "due to pruning"]) && !contains_any(text, &["unpruned", "not pruned", "be pruned"])
}

fn contains_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

/// Returns a body as text. If it is JSON, the escapes in its strings are decoded, and all else stays as it is.
pub(crate) fn decode_body(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let mut rest = text.trim();
    if serde_json::from_str::<IgnoredAny>(rest).is_err() {
        return rest.to_owned();
    }
    let mut decoded = String::new();
    while let Some(start) = rest.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<String>();
        let Some(Ok(string)) = strings.next() else { break };
        decoded.extend([&rest[..start], "\"", &string, "\""]);
        rest = &rest[start + strings.byte_offset()..];
    }
    decoded + rest
}

#[cfg(test)]
mod tests;
