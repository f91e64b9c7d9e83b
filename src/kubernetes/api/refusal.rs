//! The texts by which Kubernetes says why it has refused a request.
//!
//! A status code does not show the reason, and a controller's `FailedCreate` event has only the message.

/// A reason for which the API server refuses a request. One message can match several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// RBAC does not allow the verb on the resource.
    Rbac,
    /// Any rejection by authorization or admission, as opposed to a failure to process the request.
    Rejected,
    /// A ValidatingAdmissionPolicy or a webhook denies the request. These choose any status code.
    Policy,
    /// The pod violates the namespace's Pod Security Standard.
    PodSecurity,
    /// The object does not fit in a ResourceQuota.
    QuotaExceeded,
    /// The object violates a constraint of a ResourceQuota.
    QuotaViolated,
    /// A container lacks a request or a limit that a ResourceQuota requires.
    ResourcesUnset,
    /// The controller has not yet computed the status of a new ResourceQuota.
    QuotaPending,
    /// The pod's service account does not exist.
    NoServiceAccount,
    /// The controller has not yet created the default service account of a new namespace.
    NoDefaultServiceAccount,
    /// The namespace is being deleted.
    NamespaceTerminating,
    /// Server-side apply does not know a field of the object.
    UnknownField,
    /// The API server or a webhook was too slow.
    Timeout,
}

impl Refusal {
    /// Returns whether the `message` of a response or an event states this reason.
    pub(crate) fn matches(self, message: &str) -> bool {
        match self {
            Self::Rbac => message.contains(" cannot ") && message.contains(" resource "),
            Self::Rejected => message.contains("is forbidden") || message.contains("denied"),
            Self::Policy => message.contains("denied request") || message.contains("denied the request"),
            Self::PodSecurity => message.contains("violates PodSecurity"),
            Self::QuotaExceeded => message.contains("exceeded quota"),
            Self::QuotaViolated => message.contains("failed quota"),
            Self::ResourcesUnset => message.contains("must specify"),
            Self::QuotaPending => message.contains("status unknown for quota"),
            Self::NoServiceAccount => message.contains("error looking up service account"),
            Self::NoDefaultServiceAccount => message.contains("serviceaccount \"default\" not found"),
            Self::NamespaceTerminating => message.contains("because it is being terminated"),
            Self::UnknownField => message.contains("not declared in schema"),
            Self::Timeout => message.contains("timed out") || message.contains("Timeout"),
        }
    }
}
