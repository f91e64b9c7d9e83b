//! Failed API calls, classified by their cause.

use std::fmt;
use std::time::Duration;

use http::StatusCode;
use kube::core::{ApiResource, Status};
use trialnet_model::NodeName;
use trialnet_model::error::{InfraCode, InfraError, with_causes};

use super::kubectl;
use super::refusal::Refusal;

/// The advice for an object that the cluster does not admit or schedule.
pub(super) const PATCH_HELP: &str =
    "set labels, tolerations or other fields with `patches` in [backend.kubernetes] or in a --cluster-file";

/// The category of a failed API server call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// RBAC denied the call, or the credentials were rejected.
    Forbidden,
    /// A ResourceQuota of the namespace rejected the object.
    Quota,
    /// An admission controller other than ResourceQuota, such as Pod Security, rejected the object.
    Refused,
    /// The namespace still lacks the service account that pods need.
    NoServiceAccount,
    /// The namespace is being deleted.
    NamespaceGone,
    /// The API server rejected the object or the request as invalid.
    Invalid,
    /// The object or its kind does not exist.
    Missing,
    /// The object was modified concurrently, or a precondition does not hold.
    Conflict,
    /// A PodDisruptionBudget forbids the eviction of the pod.
    EvictionRefused,
    /// The API server is reachable but cannot serve the request, as with HTTP 429 or 5xx.
    Busy,
    /// The API server does not respond.
    Unreachable,
}

impl Cause {
    /// Returns the `infra/…` error code that is reported for this cause.
    #[must_use]
    pub const fn code(self) -> InfraCode {
        match self {
            Self::Forbidden => InfraCode::ClusterForbidden,
            Self::Quota => InfraCode::Quota,
            Self::Refused | Self::NoServiceAccount => InfraCode::ObjectRefused,
            Self::NamespaceGone => InfraCode::NamespaceGone,
            Self::Invalid => InfraCode::ObjectInvalid,
            Self::Missing => InfraCode::ObjectMissing,
            Self::Conflict => InfraCode::ObjectConflict,
            Self::EvictionRefused => InfraCode::EvictionRefused,
            Self::Busy => InfraCode::ClusterBusy,
            Self::Unreachable => InfraCode::ClusterUnreachable,
        }
    }

    /// Returns whether a call that failed with this cause may succeed if it is repeated later.
    pub(crate) const fn is_transient(self) -> bool {
        matches!(self, Self::Busy | Self::Unreachable | Self::Conflict)
    }
}

/// An API server call that failed permanently or ran out of retries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {operation}: {message}")]
pub struct Failure {
    /// The category of the failure, which determines the error code.
    pub cause: Cause,
    /// The error message from the API server, or that of the failed connection.
    pub message: String,
    /// Whether an earlier attempt has failed, which the API server may still have carried out.
    pub(super) was_retried: bool,
    /// The verb and object of the failed call, such as `delete Pod NAME in NAMESPACE`.
    operation: String,
    /// The chain node that the call's object belongs to, if any.
    node: Option<NodeName>,
    /// How the user can fix or diagnose the failure.
    help: String,
}

impl From<Failure> for InfraError {
    fn from(failure: Failure) -> Self {
        let error = Self::new(failure.cause.code(), failure.to_string());
        super::on_node(error, failure.node).with_help(failure.help)
    }
}

/// The kind of request that an API server call makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Apply,
    Create,
    Get,
    List,
    Delete,
    DeleteAll,
    Merge,
    /// A merge patch with a `resourceVersion` or `uid` precondition.
    ConditionalMerge,
    Evict,
}

impl Verb {
    /// Returns two names of the verb: the one for error messages, and the one for `kubectl auth can-i`.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Apply => ("apply", "patch"),
            Self::Create => ("create", "create"),
            Self::Get => ("read", "get"),
            Self::List => ("list", "list"),
            Self::Delete => ("delete", "delete"),
            Self::DeleteAll => ("delete", "deletecollection"),
            Self::Merge | Self::ConditionalMerge => ("patch", "patch"),
            Self::Evict => ("evict", "create --subresource=eviction"),
        }
    }
}

/// An API server call, as far as error messages describe it: the verb and the object that it acts on.
pub(super) struct Operation<'a> {
    pub(super) verb: Verb,
    pub(super) resource: ApiResource,
    pub(super) namespace: Option<&'a str>,
    /// The object's name; empty for a whole collection.
    pub(super) name: &'a str,
    pub(super) node: Option<&'a str>,
}

impl Operation<'_> {
    /// Returns the verb and the object, such as `delete Pod NAME`.
    pub(super) fn action(&self) -> String {
        let (verb, _) = self.verb.names();
        match self.name {
            "" => format!("{verb} {}", self.resource.plural),
            name => format!("{verb} {} {name}", self.resource.kind),
        }
    }

    /// Builds a [`Failure`] of this call. `context` is the kubeconfig context for the suggested kubectl command.
    pub(super) fn failure(&self, context: Option<&str>, cause: Cause, message: impl Into<String>) -> Failure {
        let plural = &self.resource.plural;
        let namespace = self.namespace;
        let (namespace, arguments) = match cause {
            Cause::Forbidden => (namespace, format!("auth can-i {} {plural}", self.verb.names().1)),
            Cause::Quota => (namespace, "describe resourcequota".to_owned()),
            Cause::NoServiceAccount => (namespace, "get serviceaccounts".to_owned()),
            Cause::Unreachable => (None, "cluster-info".to_owned()),
            Cause::Busy => (None, "get --raw '/readyz?verbose'".to_owned()),
            Cause::Missing if self.verb == Verb::Create => (None, "get namespaces".to_owned()),
            Cause::NamespaceGone => (
                None,
                format!("get namespace {} -o yaml", namespace.unwrap_or(self.name)),
            ),
            Cause::EvictionRefused => (namespace, "get poddisruptionbudget".to_owned()),
            Cause::Invalid | Cause::Refused | Cause::Conflict | Cause::Missing => (
                namespace,
                format!("get {} -o yaml", format!("{plural} {}", self.name).trim_end()),
            ),
        };
        let message: String = message.into();
        let help = match (cause, self.verb) {
            (Cause::Quota, _) if Refusal::ResourcesUnset.matches(&message) => PATCH_HELP.to_owned(),
            // The object does not exist, so kubectl cannot show it.
            (Cause::Invalid | Cause::Refused, Verb::Create | Verb::Apply) => PATCH_HELP.to_owned(),
            _ => format!("for details, run `{}`", kubectl(context, namespace, &arguments)),
        };
        Failure {
            cause,
            message,
            was_retried: false,
            operation: self.to_string(),
            node: self.node.map(NodeName::from),
            help,
        }
    }
}

impl fmt::Display for Operation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.action())?;
        self.namespace.map_or(Ok(()), |namespace| write!(f, " in {namespace}"))
    }
}

/// One failed attempt at an API server call.
pub(super) struct AttemptError {
    pub(super) cause: Cause,
    pub(super) message: String,
    /// The minimum delay before a retry; `None`: do not retry.
    pub(super) retry_after: Option<Duration>,
}

impl AttemptError {
    /// Creates an error after which the API call is retried with the usual backoff.
    pub(super) const fn transient(cause: Cause, message: String) -> Self {
        let retry_after = Some(Duration::ZERO);
        Self {
            cause,
            message,
            retry_after,
        }
    }

    pub(super) fn from_connection(error: &kube::Error) -> Self {
        // A credential plugin failed or returned no credentials.
        if let kube::Error::Auth(_) = error {
            return Self {
                cause: Cause::Forbidden,
                message: with_causes(error),
                retry_after: None,
            };
        }
        Self::transient(Cause::Unreachable, with_causes(error))
    }

    /// Classifies an HTTP error response of the API server, and decides whether to retry. `wait` is its `Retry-After`.
    pub(super) fn from_response(verb: Verb, status: StatusCode, wait: Option<Duration>, body: &[u8]) -> Self {
        let parsed: Status = serde_json::from_slice(body).unwrap_or_default();
        let message = match parsed.message.as_str() {
            "" => String::from_utf8_lossy(body).trim().to_owned(),
            message => message.to_owned(),
        };
        let seconds = parsed.details.as_ref().map_or(0, |details| details.retry_after_seconds);
        let transient = Some(wait.unwrap_or(Duration::from_secs(seconds.into())));
        let writes = matches!(verb, Verb::Apply | Verb::Merge);
        let (cause, retry_after) = match status.as_u16() {
            401 => (Cause::Forbidden, None),
            // Right after a namespace is created, its quota status and service account may not exist yet.
            403 if Refusal::QuotaPending.matches(&message) => (Cause::Quota, transient),
            403 if Refusal::NoServiceAccount.matches(&message) => (Cause::NoServiceAccount, transient),
            403 if Refusal::QuotaExceeded.matches(&message) => (Cause::Quota, None),
            403 if Refusal::QuotaViolated.matches(&message) => (Cause::Quota, None),
            403 if has_cause(&parsed, "NamespaceTerminating") => (Cause::NamespaceGone, None),
            403 if Refusal::NamespaceTerminating.matches(&message) => (Cause::NamespaceGone, None),
            400..=499 if Refusal::Policy.matches(&message) => (Cause::Refused, None),
            403 if message.is_empty() || Refusal::Rbac.matches(&message) => (Cause::Forbidden, None),
            403 => (Cause::Refused, None),
            404 => (Cause::Missing, None),
            409 => (Cause::Conflict, writes.then_some(Duration::ZERO)),
            429 if verb == Verb::Evict && has_cause(&parsed, "DisruptionBudget") => (Cause::EvictionRefused, None),
            429 => (Cause::Busy, transient),
            500 if Refusal::UnknownField.matches(&message) => (Cause::Invalid, None),
            500..=599 => (Cause::Busy, transient),
            _ => (Cause::Invalid, None),
        };
        Self {
            cause,
            message: format!("{} {message}", status.as_u16()).trim_end().to_owned(),
            retry_after,
        }
    }
}

fn has_cause(status: &Status, reason: &str) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == reason)
}

/// Parses `Retry-After` in seconds (RFC 9110, 10.2.3). API servers do not use the date form.
pub(super) fn retry_after(headers: &http::HeaderMap) -> Option<Duration> {
    let seconds = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}
