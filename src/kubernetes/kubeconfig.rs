//! Loads a kubeconfig and builds a client for one of its contexts, by the rules of kubectl.
//!
//! `kube` parses the files and implements TLS and authentication. Its rules for file lists, proxies and the choice of
//! credentials differ from those of client-go, so this module applies them itself.
//! `docs/reference/kubernetes.md` lists the differences from kubectl that remain.

mod proxy;
mod resend;

use std::ffi::OsStr;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use http::Uri;
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::{TokioExecutor, TokioIo};
use itertools::Itertools as _;
use kube::client::{Body, ConfigExt};
use kube::config::{AuthInfo, Cluster, ExecInteractiveMode, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use serde_json::json;
use tokio::net::TcpStream;
use tower::{BoxError, ServiceBuilder};
use trialnet_host::env;
use trialnet_model::error::{InfraCode, InfraError, with_causes};
use trialnet_tasks as tasks;

pub(super) use self::proxy::Proxy;
use crate::limit::Limit;

/// The name of the context that stands for the service account of trialnet's own pod.
pub const IN_CLUSTER: &str = "in-cluster";
/// The default kubeconfig, relative to the home directory.
const DEFAULT_FILE: &str = ".kube/config";

/// Timeout for the handshake that identifies the cluster of a desktop application.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the absolute paths of the files that kubectl would merge: `explicit` (`--kubeconfig`), else those in
/// `KUBECONFIG`, else `~/.kube/config`. They need not exist. The list is empty if the pod's service account takes
/// the place of a missing `~/.kube/config`.
pub(super) fn files(explicit: Option<&Path>) -> Vec<PathBuf> {
    let home = std::env::home_dir().filter(|home| home.join(DEFAULT_FILE).exists() || from_service_account().is_none());
    select_files(explicit, std::env::var_os("KUBECONFIG").as_deref(), home)
}

/// Returns the equivalent of client-go's `InClusterConfig`; `None` outside a pod that has a service account token.
fn from_service_account() -> Option<Kubeconfig> {
    let directory = Path::new("/var/run/secrets/kubernetes.io/serviceaccount");
    let token = directory.join("token");
    if !token.exists() {
        return None;
    }
    let host = env::var("KUBERNETES_SERVICE_HOST")?;
    let port = env::var("KUBERNETES_SERVICE_PORT")?;
    let server = if host.contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    };
    let cluster = json!({ "server": server, "certificate-authority": directory.join("ca.crt") });
    let config = json!({
        "current-context": IN_CLUSTER,
        "contexts": [{ "name": IN_CLUSTER, "context": { "cluster": IN_CLUSTER, "user": IN_CLUSTER } }],
        "clusters": [{ "name": IN_CLUSTER, "cluster": cluster }],
        "users": [{ "name": IN_CLUSTER, "user": { "tokenFile": token } }],
    });
    serde_json::from_value(config).ok()
}

fn select_files(explicit: Option<&Path>, variable: Option<&OsStr>, home: Option<PathBuf>) -> Vec<PathBuf> {
    let files: Vec<PathBuf> = match (explicit, variable.filter(|list| !list.is_empty())) {
        (Some(path), _) => vec![path.to_owned()],
        (None, Some(list)) => std::env::split_paths(list).collect(),
        (None, None) => home.iter().map(|home| home.join(DEFAULT_FILE)).collect(),
    };
    // This also drops the empty entries of a list.
    files.iter().filter_map(|file| std::path::absolute(file).ok()).collect()
}

/// Loads the kubeconfig `files` that exist, and merges them. The first file that sets a value wins.
///
/// # Errors
/// `infra/cluster-config` if none exists, or one cannot be read or parsed.
pub(super) fn load(files: &[PathBuf]) -> Result<Kubeconfig, InfraError> {
    let mut merged: Option<Kubeconfig> = None;
    let mut missing = Vec::new();
    for file in files {
        match Kubeconfig::read_from(file) {
            Ok(mut next) => {
                unset_empty_values(&mut next);
                let both = merged.unwrap_or_default().merge(next);
                merged = Some(both.map_err(load_error)?);
            }
            Err(KubeconfigError::ReadConfig(error, _)) if error.kind() == io::ErrorKind::NotFound => {
                missing.push(format!("{}: {error}", file.display()));
            }
            Err(error) => return Err(load_error(format!("{}: {}", file.display(), with_causes(&error)))),
        }
    }
    if files.is_empty() {
        merged = from_service_account();
        missing.push("no file is specified".to_owned());
    }
    merged.ok_or_else(|| load_error(missing.join(", ")))
}

fn load_error(cause: impl Into<BoxError>) -> InfraError {
    InfraError::new(InfraCode::ClusterConfig, "cannot load a kubeconfig")
        .caused_by(cause.into())
        .with_help("specify one with --kubeconfig or KUBECONFIG, or create a kind cluster with --create")
}

/// Replaces empty strings in `config` with `None`, as client-go does. kubectl itself writes `current-context: ""`.
fn unset_empty_values(config: &mut Kubeconfig) {
    config.kind = None;
    config.api_version = None;
    unset(&mut config.current_context);
    for cluster in config.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        unset(&mut cluster.server);
        unset(&mut cluster.proxy_url);
        unset(&mut cluster.tls_server_name);
        unset(&mut cluster.certificate_authority_data);
        unset_path(&mut cluster.certificate_authority);
    }
    let users = config.auth_infos.iter_mut();
    for user in users.filter_map(|named| named.auth_info.as_mut()) {
        unset(&mut user.username);
        unset(&mut user.impersonate);
        unset(&mut user.impersonate_uid);
        unset(&mut user.client_certificate_data);
        unset_path(&mut user.client_certificate);
        unset_path(&mut user.client_key);
        unset_path(&mut user.token_file);
        for secret in [&mut user.token, &mut user.client_key_data] {
            drop(secret.take_if(|secret| secrecy::ExposeSecret::expose_secret(secret).is_empty()));
        }
    }
}

fn unset(value: &mut Option<String>) {
    value.take_if(|text| text.is_empty());
}

fn unset_path(value: &mut Option<String>) {
    // `kube` has resolved an empty path to the directory of the file.
    value.take_if(|path| path.ends_with('/'));
}

/// Returns ` (available: a, b)` with the kubeconfig's context names, to append to a message; empty if there are none.
pub(super) fn list_contexts(config: &Kubeconfig) -> String {
    let names = config.contexts.iter().map(|named| &named.name).join(", ");
    if names.is_empty() {
        names
    } else {
        format!(" (available: {names})")
    }
}

/// A kubeconfig context, together with the cluster and user entries that it names.
#[derive(Debug)]
pub(super) struct Context {
    name: String,
    /// The name of the kubeconfig's cluster entry that the context refers to.
    pub cluster_name: String,
    /// The URL of the API server. It has a scheme and a host.
    pub server: Uri,
    /// The HTTP or SOCKS proxy through which the API server is reached; `None` for a direct connection.
    pub proxy: Option<Proxy>,
    cluster: Cluster,
    user: AuthInfo,
}

impl Context {
    /// Looks up the context `name` in `config`, and selects its proxy using this process's environment variables.
    ///
    /// # Errors
    /// `infra/cluster-config` if the context or its cluster is missing, or a URL is invalid.
    pub(super) fn resolve(config: &Kubeconfig, name: &str) -> Result<Self, InfraError> {
        Self::resolve_with(config, name, &env::var)
    }

    fn resolve_with(config: &Kubeconfig, name: &str, var: &dyn Fn(&str) -> Option<String>) -> Result<Self, InfraError> {
        let context = config.contexts.iter().find(|named| named.name == name);
        let Some(context) = context.and_then(|named| named.context.as_ref()) else {
            let message = format!("the kubeconfig has no context {name}{}", list_contexts(config));
            return Err(InfraError::new(InfraCode::ClusterConfig, message));
        };
        let invalid = |problem: &str| {
            let message = format!("the cluster {} of the context {name} {problem}", context.cluster);
            InfraError::new(InfraCode::ClusterConfig, message)
        };
        let cluster = config.clusters.iter().find(|named| named.name == context.cluster);
        let cluster = cluster.and_then(|named| named.cluster.clone());
        let cluster = cluster.ok_or_else(|| invalid("does not exist"))?;
        let server = cluster.server.as_deref().ok_or_else(|| invalid("has no server"))?;
        let server = parse_url(server).map_err(|error| invalid("has an invalid server").caused_by(error))?;
        let proxy = Proxy::select(&server, cluster.proxy_url.as_deref(), var);
        let user = config
            .auth_infos
            .iter()
            .find(|named| Some(&named.name) == context.user.as_ref());
        Ok(Self {
            name: name.to_owned(),
            cluster_name: context.cluster.clone(),
            proxy: proxy.map_err(|error| invalid("has an invalid proxy").caused_by(error))?,
            server,
            cluster,
            user: user.and_then(|named| named.auth_info.clone()).unwrap_or_default(),
        })
    }

    /// Returns whether the context's cluster entry in the kubeconfig has the `extensions` item that minikube adds.
    pub(super) fn has_minikube_extension(&self) -> bool {
        let mut extensions = self.cluster.extensions.iter().flatten();
        extensions.any(|named| named.extension["provider"] == "minikube.sigs.k8s.io")
    }

    /// Returns whether connections check the server's certificate.
    fn verifies_server(&self) -> bool {
        self.server.scheme_str() == Some("https") && self.cluster.insecure_skip_tls_verify != Some(true)
    }

    /// Returns whether connections accept only servers that this `certificate-authority-data` has signed.
    pub(super) fn trusts_only(&self, authority: &str) -> bool {
        self.verifies_server() && self.cluster.certificate_authority_data.as_deref() == Some(authority)
    }

    /// Returns whether the server has a certificate for the DNS name `name` that the context trusts. Sends one request,
    /// without credentials.
    pub(super) async fn has_certificate_for(&self, name: &str) -> bool {
        let Ok(mut config) = self.client_config() else {
            return false;
        };
        if !self.verifies_server() {
            return false;
        }
        config.tls_server_name = Some(name.to_owned());
        config.auth_info = AuthInfo::default();
        let Ok(client) = Client::try_from(config) else {
            return false;
        };
        // Any response follows a successful handshake.
        let response = client.send(http::Request::new(Body::empty()));
        matches!(
            tokio::time::timeout(Limit::of_command(HANDSHAKE_TIMEOUT).duration(), response).await,
            Ok(Ok(_))
        )
    }

    /// Builds an API server client without automatic retries. Runs the credential plugin, if any, but sends no request.
    ///
    /// # Errors
    /// `infra/cluster-config` if the certificates or credentials cannot be loaded.
    pub(super) async fn connect(self) -> Result<Client, InfraError> {
        let message = format!("cannot use the context {} of the kubeconfig", self.name);
        let hint = self.user.exec.as_ref().and_then(|exec| exec.install_hint.clone());
        let built = tasks::spawn_blocking(move || self.build_client().map(resend::add_to)).await;
        built.map_err(BoxError::from).flatten().map_err(|error| {
            let not_started = matches!(
                error.downcast_ref(),
                Some(kube::Error::Auth(kube::client::AuthError::AuthExecStart(_)))
            );
            let error = InfraError::new(InfraCode::ClusterConfig, message).caused_by(error);
            match hint {
                Some(hint) if not_started => error.with_help(hint.trim()),
                _ => error,
            }
        })
    }

    fn build_client(&self) -> Result<Client, BoxError> {
        let config = self.client_config()?;
        let socks = self.proxy.as_ref().and_then(Proxy::socks_credentials);
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        // Nagle's algorithm would delay the requests that share a port-forward.
        tcp.set_nodelay(true);
        // The default stack of `kube` neither sets that option nor authenticates to a SOCKS proxy.
        match (config.proxy_url.clone(), socks) {
            (None, _) => client_with_connector(config, tcp),
            (Some(proxy), Some((user, password))) => {
                client_with_connector(config, SocksV5::new(proxy, tcp).with_auth(user, password))
            }
            (Some(_), None) => Ok(Client::try_from(config)?),
        }
    }

    fn client_config(&self) -> Result<Config, BoxError> {
        let cluster = &self.cluster;
        let mut config = Config::new(self.server.clone());
        config.default_retry = false;
        // An overloaded server may be slow to finish a handshake. The callers limit their requests.
        config.connect_timeout = None;
        config.proxy_url = self.proxy.as_ref().map(|proxy| proxy.url().clone());
        config.tls_server_name.clone_from(&cluster.tls_server_name);
        config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or(false);
        let authority = match (&cluster.certificate_authority_data, &cluster.certificate_authority) {
            (Some(data), _) => {
                let data: String = data.split_whitespace().collect();
                let decoded = base64::engine::general_purpose::STANDARD.decode(data);
                Some(decoded.map_err(|error| format!("certificate-authority-data is not base64: {error}"))?)
            }
            (None, Some(file)) => Some(fs_err::read(file)?),
            (None, None) => None,
        };
        if let Some(authority) = authority {
            if config.accept_invalid_certs {
                return Err("its cluster sets both a certificate authority and insecure-skip-tls-verify".into());
            }
            let blocks = pem::parse_many(authority)?.into_iter();
            let certificates = blocks.filter(|block| block.tag() == "CERTIFICATE");
            config.root_cert = Some(certificates.map(pem::Pem::into_contents).collect());
        }
        config.auth_info = self.credentials()?;
        Ok(config)
    }

    /// Returns the credentials from the context's user entry, chosen by the same precedence rules as in kubectl.
    fn credentials(&self) -> Result<AuthInfo, BoxError> {
        let mut user = self.user.clone();
        if self.server.scheme_str() != Some("https") {
            // Credentials are never sent in clear text.
            return Ok(AuthInfo {
                impersonate: user.impersonate,
                impersonate_uid: user.impersonate_uid,
                impersonate_groups: user.impersonate_groups,
                impersonate_user_extra: user.impersonate_user_extra,
                ..AuthInfo::default()
            });
        }
        if let Some(file) = &user.token_file {
            match fs_err::read_to_string(file) {
                // The file takes precedence. `kube` reloads it periodically, but does not trim it.
                Ok(token) => user.token = (token.trim() != token).then(|| token.trim().into()),
                Err(error) if user.token.is_none() => return Err(error.into()),
                Err(_) => {}
            }
        }
        if user.client_certificate.is_some() || user.client_certificate_data.is_some() {
            user.exec = None;
        }
        if let Some(exec) = &mut user.exec {
            if exec.provide_cluster_info {
                exec.cluster = Some((&self.cluster).try_into()?);
            }
            // The standard input of a helper process is its control channel, which the plugin must not read.
            if !io::stdin().is_terminal() {
                exec.interactive_mode = Some(ExecInteractiveMode::Never);
            }
        }
        Ok(user)
    }
}

/// Builds a client like the default one of `kube`, whose connections `connector` opens.
fn client_with_connector<C>(config: Config, connector: C) -> Result<Client, BoxError>
where
    C: tower::Service<Uri, Response = TokioIo<TcpStream>> + Clone + Send + Sync + 'static,
    C::Future: Send + 'static,
    C::Error: std::error::Error + Send + Sync + 'static,
{
    // Without a default, rustls panics in a user's program that also links another provider. An existing one is kept.
    drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
    let mut connector = TimeoutConnector::new(config.rustls_https_connector_with_connector(connector)?);
    connector.set_write_timeout(config.write_timeout);
    let http = hyper_util::client::legacy::Builder::new(TokioExecutor::new()).build::<_, Body>(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(http);
    Ok(Client::new(service, config.default_namespace))
}

/// Parses a URL whose scheme defaults to `http`.
fn parse_url(text: &str) -> Result<Uri, http::uri::InvalidUri> {
    if text.contains("://") {
        text.parse()
    } else {
        format!("http://{text}").parse()
    }
}

/// Returns the host of `url` in lower case and without brackets, and its port or the default port of its scheme.
pub(super) fn host_and_port(url: &Uri) -> (String, u16) {
    let default = match url.scheme_str() {
        Some("https") => 443,
        Some("socks5" | "socks5h") => 1080,
        _ => 80,
    };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    (host.to_ascii_lowercase(), url.port_u16().unwrap_or(default))
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret;
    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn write(file: &Path, current: &str, cluster: &Value, user: &Value) -> PathBuf {
        let config = json!({
            "current-context": current,
            "contexts": [{ "name": "c", "context": { "cluster": "c", "user": "u" } }],
            "clusters": [{ "name": "c", "cluster": cluster }],
            "users": [{ "name": "u", "user": user }],
        });
        std::fs::write(file, config.to_string()).unwrap();
        file.to_owned()
    }

    fn context(dir: &Path, cluster: &Value, user: &Value) -> Context {
        let config = load(&[write(&dir.join("config"), "c", cluster, user)]).unwrap();
        Context::resolve_with(&config, "c", &|_| None).unwrap()
    }

    #[test]
    fn the_flag_precedes_the_variable_and_the_variable_the_home_directory() {
        let select = |explicit: Option<&str>, list: &str| {
            select_files(explicit.map(Path::new), Some(OsStr::new(list)), Some("/home".into()))
        };
        assert_eq!(select(Some("/x"), "/a"), [Path::new("/x")]);
        assert_eq!(select(None, ":/a::/b"), [Path::new("/a"), Path::new("/b")]);
        assert_eq!(select(None, ""), [Path::new("/home/.kube/config")]);
        assert!(select(Some("relative"), "")[0].is_absolute());
    }

    #[test]
    fn missing_files_and_empty_values_are_skipped_in_a_list() {
        let dir = tempfile::tempdir().unwrap();
        let empty = json!({ "token": "", "tokenFile": "", "client-key-data": "" });
        let first = json!({ "server": "https://first", "proxy-url": "", "certificate-authority": "" });
        let files = [
            dir.path().join("missing"),
            write(&dir.path().join("a"), "", &first, &empty),
            write(
                &dir.path().join("b"),
                "c",
                &json!({ "server": "https://second" }),
                &empty,
            ),
        ];
        let merged = load(&files).unwrap();
        assert_eq!(merged.current_context.as_deref(), Some("c"));
        let context = Context::resolve_with(&merged, "c", &|_| None).unwrap();
        let config = context.client_config().unwrap();
        assert_eq!(config.cluster_url, "https://first/");
        assert!(config.proxy_url.is_none() && config.root_cert.is_none() && config.auth_info.token.is_none());
        assert!(
            load(&files[..1])
                .unwrap_err()
                .to_string()
                .contains("missing: No such file")
        );
    }

    #[test]
    fn a_token_file_is_relative_trimmed_preferred_and_never_sent_in_clear_text() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("token"), "from-file\n").unwrap();
        let user = json!({ "token": "inline", "tokenFile": "token" });
        let token = |server: &str| {
            let user = context(dir.path(), &json!({ "server": server }), &user).credentials();
            user.unwrap().token.map(|token| token.expose_secret().to_owned())
        };
        assert_eq!(token("https://cluster").as_deref(), Some("from-file"));
        assert_eq!(token("http://cluster"), None);
        assert_eq!(token("cluster:8080"), None);
    }

    #[tokio::test]
    async fn a_missing_credential_plugin_is_reported_with_its_install_hint() {
        let dir = tempfile::tempdir().unwrap();
        let user = json!({ "exec": { "command": "./plugin", "installHint": "install the plugin" } });
        let context = context(dir.path(), &json!({ "server": "https://cluster" }), &user);
        let error = context.connect().await.err().unwrap();
        assert!(error.to_string().ends_with("; install the plugin"), "{error}");
    }

    /// Returns the first bytes that a proxy receives after each of its `replies`, for a server on loopback.
    async fn record_handshake(proxy: &str, replies: &[&[u8]]) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("{proxy}{}", listener.local_addr().unwrap());
        let cluster = json!({ "server": "https://127.0.0.1:6", "insecure-skip-tls-verify": true, "proxy-url": proxy });
        let client = context(dir.path(), &cluster, &json!({})).connect().await.unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = Vec::with_capacity(4096);
            for reply in replies {
                stream.read_buf(&mut received).await.unwrap();
                stream.write_all(reply).await.unwrap();
            }
            stream.read_buf(&mut received).await.unwrap();
            received
        };
        tokio::select! {
            biased;
            received = serve => received,
            response = client.apiserver_version() => panic!("the proxy was not used: {response:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_go_through_the_proxy_with_its_credentials() {
        let _frozen = trialnet_testutil::freeze_clock();
        let http = String::from_utf8(record_handshake("http://me:p%40ss@", &[]).await).unwrap();
        assert!(
            http.starts_with("CONNECT 127.0.0.1:6 ") && http.contains("Basic bWU6cEBzcw=="),
            "{http}"
        );
        assert_eq!(record_handshake("socks5://", &[]).await, b"\x05\x01\x00");
        let socks = record_handshake("socks5://me:p%40ss@", &[b"\x05\x02"]).await;
        assert_eq!(socks, b"\x05\x01\x02\x01\x02me\x04p@ss");
    }
}
