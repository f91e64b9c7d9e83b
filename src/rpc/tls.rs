//! Verifies the TLS certificates of nodes.

use std::net::SocketAddr;

use reqwest::{ClientBuilder, Url};
use trialnet_model::definition::query::Tls;

use crate::RpcError;

/// A port of a node that serves TLS.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TlsPeer {
    /// The address that trialnet connects to, whatever the server name is.
    pub(crate) address: SocketAddr,
    /// The settings, with their templates rendered.
    pub(crate) settings: Tls,
}

impl TlsPeer {
    /// Returns the URL of the root path. Its host is the name that the certificate is verified against.
    pub(crate) fn base_url(&self) -> Result<Url, RpcError> {
        let authority = match &self.settings.server_name {
            None => self.address.to_string(),
            Some(name) if is_dns_name(name) => format!("{name}:{}", self.address.port()),
            // The HTTP client would connect to an IP address in the URL, instead of to the node.
            Some(name) => {
                return Err(RpcError::not_sent(format!(
                    "`tls.server_name` is not a DNS name: \"{name}\""
                )));
            }
        };
        format!("https://{authority}/").parse().map_err(RpcError::not_sent)
    }
}

/// Returns whether `name` is a host name, as opposed to an IP address or a URL.
#[must_use]
pub fn is_dns_name(name: &str) -> bool {
    let Ok(url) = Url::parse(&format!("https://{name}/")) else {
        return false;
    };
    url.domain().is_some() && name.chars().all(is_allowed_in_name)
}

fn is_allowed_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || "-_.".contains(character)
}

/// Applies the settings of `peer` to an HTTP client; `None` is for a client that does not use TLS.
#[cfg(feature = "tls")]
pub(crate) fn configure(mut builder: ClientBuilder, peer: Option<&TlsPeer>) -> Result<ClientBuilder, RpcError> {
    let Some(TlsPeer { address, settings }) = peer else {
        // By default, the client loads the host's trust store, which is slow and may not exist.
        return Ok(builder.tls_certs_only([]));
    };
    if let Some(name) = &settings.server_name {
        builder = builder.resolve(&name.to_ascii_lowercase(), *address);
    }
    if let Some(pem) = &settings.ca {
        let certificates = reqwest::Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
        if certificates.is_empty() {
            return Err(RpcError::not_sent("`tls.ca` is not a certificate in PEM format"));
        }
        builder = builder.tls_certs_only(certificates);
    }
    Ok(builder.tls_danger_accept_invalid_certs(settings.insecure_skip_verify))
}

/// Fails if the client needs TLS, which the static agent does not have.
#[cfg(not(feature = "tls"))]
pub(crate) fn configure(builder: ClientBuilder, peer: Option<&TlsPeer>) -> Result<ClientBuilder, RpcError> {
    match peer {
        Some(_) => Err(RpcError::not_sent("this binary was built without TLS")),
        None => Ok(builder),
    }
}

/// Returns an infrastructure error with the fix, if `error` was caused by a certificate that failed verification.
#[cfg(feature = "tls")]
pub(crate) fn find_certificate_error(error: &(dyn std::error::Error + 'static)) -> Option<RpcError> {
    use rustls::CertificateError;

    // The `source` of an I/O error skips the error that it wraps.
    if let Some(wrapper) = error.downcast_ref::<std::io::Error>() {
        return find_certificate_error(wrapper.get_ref()?);
    }
    let Some(rustls::Error::InvalidCertificate(reason)) = error.downcast_ref() else {
        return find_certificate_error(error.source()?);
    };
    let fix = match reason {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "set `tls.ca` to its issuer",
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "set `tls.server_name` to one of its names"
        }
        _ => "replace it",
    };
    // The reason comes last, because it may list many names and be truncated.
    Some(RpcError::not_sent(format!(
        "cannot verify the node's certificate; {fix}, or set `tls.insecure_skip_verify = true`: {reason}"
    )))
}

#[cfg(test)]
#[cfg(feature = "tls")]
mod tests;
