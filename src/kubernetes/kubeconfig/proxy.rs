//! Selects the proxy for an API server as kubectl does: `proxy-url`, else the rules of Go's `httpproxy` package.

use std::fmt;
use std::net::IpAddr;

use http::Uri;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;

use super::{host_and_port, parse_url};

/// A proxy for an API server. It is displayed without its credentials.
#[derive(Debug)]
pub(crate) struct Proxy {
    /// The proxy's URL. Its scheme is `http`, `https` or `socks5`, and its port is explicit.
    url: Uri,
    /// The kubeconfig key or environment variable that configured the proxy, such as `HTTPS_PROXY`.
    source: &'static str,
}

/// An unusable proxy URL. The error names the setting, but not the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error("{0}: {1}")]
    Url(&'static str, #[source] http::uri::InvalidUri),
    #[error("{0} has the scheme {1:?}; use http, https or socks5")]
    Scheme(&'static str, String),
}

impl Proxy {
    /// Selects the proxy for `server`: the kubeconfig's `proxy_url`, or else one from the environment (`var`).
    pub(super) fn select(
        server: &Uri,
        proxy_url: Option<&str>,
        var: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, ProxyError> {
        // It applies to every server, even one on loopback or in NO_PROXY.
        if let Some(url) = proxy_url {
            return Self::parse(url, "proxy-url").map(Some);
        }
        let names = match server.scheme_str() {
            Some("https") => ["HTTPS_PROXY", "https_proxy"],
            _ => ["HTTP_PROXY", "http_proxy"],
        };
        let Some((name, url)) = names.into_iter().find_map(|name| Some((name, var(name)?))) else {
            return Ok(None);
        };
        let no_proxy = var("NO_PROXY").or_else(|| var("no_proxy")).unwrap_or_default();
        if is_direct(server, &no_proxy) {
            return Ok(None);
        }
        Self::parse(&url, name).map(Some)
    }

    fn parse(text: &str, source: &'static str) -> Result<Self, ProxyError> {
        let url = parse_url(text).map_err(|error| ProxyError::Url(source, error))?;
        let scheme = match url.scheme_str().unwrap_or_default() {
            scheme @ ("http" | "https") => scheme,
            // With both, the proxy resolves host names.
            "socks5" | "socks5h" => "socks5",
            other => return Err(ProxyError::Scheme(source, other.to_owned())),
        };
        let user = user_info(&url).map(|user| format!("{user}@")).unwrap_or_default();
        let host = url.host().unwrap_or_default();
        let (_, port) = host_and_port(&url);
        let url = format!("{scheme}://{user}{host}:{port}");
        let url = url.parse().map_err(|error| ProxyError::Url(source, error))?;
        Ok(Self { url, source })
    }

    /// Returns the proxy's URL, including any user name and password.
    pub(super) fn url(&self) -> &Uri {
        &self.url
    }

    /// Returns the user name and password, if this is a SOCKS proxy that has them.
    pub(super) fn socks_credentials(&self) -> Option<(String, String)> {
        if self.url.scheme_str() != Some("socks5") {
            return None;
        }
        let info = user_info(&self.url)?;
        let (user, password) = info.split_once(':').unwrap_or((info, ""));
        Some((percent_decode(user), percent_decode(password)))
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.url.scheme_str().unwrap_or_default();
        let host = self.url.host().unwrap_or_default();
        write!(f, "{scheme}://{host}:{} ({})", host_and_port(&self.url).1, self.source)
    }
}

fn user_info(url: &Uri) -> Option<&str> {
    Some(url.authority()?.as_str().rsplit_once('@')?.0)
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns whether `server` is reached without the proxy of the environment: it is on loopback, or in `no_proxy`.
fn is_direct(server: &Uri, no_proxy: &str) -> bool {
    let (host, port) = host_and_port(server);
    let no_proxy = no_proxy.to_ascii_lowercase();
    host == "localhost"
        || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
        || no_proxy
            .split(',')
            .any(|entry| matches_entry(entry.trim(), &host, port))
}

/// Returns whether one lower-case entry of `NO_PROXY` matches a server. An invalid entry matches nothing.
fn matches_entry(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    let ip = host.parse::<IpAddr>().ok();
    if let Ok(network) = entry.parse::<IpNet>() {
        return ip.is_some_and(|ip| network.contains(&ip));
    }
    let name = match entry.rsplit_once(':') {
        Some(_) if entry.parse::<IpAddr>().is_ok() => entry,
        Some((name, entry_port)) if entry_port.is_empty() || entry_port == port.to_string() => {
            name.trim_matches(['[', ']'])
        }
        Some(_) => return false,
        None => entry,
    };
    if let Some(ip) = ip {
        return name.parse() == Ok(ip);
    }
    // With a leading dot it matches only subdomains.
    match name.strip_prefix("*.").or_else(|| name.strip_prefix('.')) {
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(server: &str, proxy_url: Option<&str>, vars: &[(&str, &str)]) -> Option<String> {
        let var = |name: &str| Some(vars.iter().find(|(known, _)| *known == name)?.1.to_owned());
        let proxy = Proxy::select(&server.parse().unwrap(), proxy_url, &var).unwrap();
        proxy.map(|proxy| proxy.to_string())
    }

    #[test]
    fn proxy_url_applies_always_and_the_variables_by_scheme() {
        let vars = [
            ("https_proxy", "me:secret@s:1"),
            ("HTTP_PROXY", "socks5h://p"),
            ("NO_PROXY", "x,s"),
        ];
        let explicit = Some("socks5://k:9");
        for (server, proxy_url, expected) in [
            ("https://a", None, Some("http://s:1 (https_proxy)")),
            ("http://a", None, Some("socks5://p:1080 (HTTP_PROXY)")),
            ("https://x", None, None),
            ("https://localhost:6443", None, None),
            ("https://127.0.0.9", None, None),
            ("https://[::1]", None, None),
            ("https://x", explicit, Some("socks5://k:9 (proxy-url)")),
            ("https://127.0.0.1", explicit, Some("socks5://k:9 (proxy-url)")),
        ] {
            assert_eq!(select(server, proxy_url, &vars).as_deref(), expected, "{server}");
        }
        assert_eq!(
            select("https://a", None, &[("HTTP_PROXY", "p"), ("ALL_PROXY", "p")]),
            None
        );
    }

    #[test]
    fn no_proxy_is_matched_as_in_go() {
        for (list, server, is_direct) in [
            ("a,*", "k8s.example.com", true),
            (" ,Example.com ,", "k8s.example.com", true),
            ("example.com", "example.com", true),
            ("example.com", "badexample.com", false),
            (".example.com", "example.com", false),
            ("*.example.com", "k8s.example.com", true),
            ("example.com:443", "example.com", true),
            ("example.com:443", "example.com:6443", false),
            ("10.0.0.0/8", "10.1.2.3:6443", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("10.1.2.3:6443", "10.1.2.3:6443", true),
            ("2.3", "10.1.2.3", false),
            ("fd00::1", "[fd00::1]:6443", true),
            ("[fd00::1]:6443", "[fd00::1]:6443", true),
            ("<local>,:,", "example.com", false),
        ] {
            let proxy = select(
                &format!("https://{server}"),
                None,
                &[("HTTPS_PROXY", "p"), ("no_proxy", list)],
            );
            assert_eq!(proxy.is_none(), is_direct, "{list} and {server}");
        }
    }
}
