//! Faults on the DNS lookups of a pod.

use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Replaces the responses to a pod's DNS queries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsFault {
    /// Glob patterns of the affected names, in lower case; never empty. A name also matches with any domain appended,
    /// because resolvers try their search domains.
    pub names: Vec<String>,
    /// What the pod gets instead of the real response.
    pub result: DnsResult,
}

/// The result of a DNS query for an IPv4 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DnsResult {
    /// The response is the error SERVFAIL.
    ServerFailure,
    /// No response arrives.
    Timeout,
    /// The response has this address.
    Address(Ipv4Addr),
    /// The response has no address.
    NotFound,
}

impl fmt::Display for DnsResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServerFailure => f.write_str("SERVFAIL"),
            Self::Timeout => f.write_str("a timeout"),
            Self::Address(address) => address.fmt(f),
            Self::NotFound => f.write_str("no address"),
        }
    }
}
