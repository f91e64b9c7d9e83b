//! The client pod: connects to the Services of its namespace for trialnet, as any client in the cluster would.
//!
//! It serves a [tunnel](super::tunnel) on loopback, so only a port-forward reaches it. The host of a `CONNECT` request
//! is the name of a Service, which it resolves only in the pod's own namespace.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::time::{Instant, timeout};
use trialnet_model::Ms;
use trialnet_tasks as tasks;

use super::tunnel::{self, Stream, Tunnel};

/// The port on which the client pod listens, on its 127.0.0.1.
pub const PORT: u16 = 20_000;

/// The request header with the time limit for connecting, and the response header with the time that it took, in ms.
const TIME: &str = "connect-ms";
/// The response header with the reason of a failure.
const REASON: &str = "reason";
/// After this time a DNS query is sent again. The resolver would wait five seconds, which is a request's whole time.
const LOOKUP_RETRY: Duration = Duration::from_secs(1);
/// How often a DNS query is sent.
const LOOKUP_ATTEMPTS: usize = 3;

/// The result of connecting to a Service.
#[derive(Debug)]
pub enum Dialed {
    /// One of the Service's pods has accepted the connection, after this time.
    Connected(Stream, Ms),
    /// The connection has failed for this reason, for example because the Service has no ready endpoint.
    Refused(String),
    /// There was no response in time.
    TimedOut,
}

/// Connects to `port` of the Service `name` through a `tunnel` to the client pod, which waits for at most `limit`.
///
/// # Errors
/// If the tunnel is broken, or the cluster's DNS does not answer. Neither says anything about the Service.
pub async fn dial(tunnel: &Tunnel, name: &str, port: u16, limit: Ms) -> io::Result<Dialed> {
    let request = Request::connect(format!("{name}:{port}")).header(TIME, limit.0);
    let response = tunnel.request(request).await?;
    let reason = read_header(response.headers(), REASON).to_owned();
    match response.status() {
        StatusCode::OK => {
            let took = read_header(response.headers(), TIME)
                .parse()
                .map_err(io::Error::other)?;
            let stream = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
            Ok(Dialed::Connected(TokioIo::new(stream), Ms(took)))
        }
        StatusCode::BAD_GATEWAY => Ok(Dialed::Refused(reason)),
        StatusCode::GATEWAY_TIMEOUT => Ok(Dialed::TimedOut),
        _ => Err(io::Error::other(reason)),
    }
}

/// Checks that the client pod can connect to Services: it responds through `tunnel`, and the cluster's DNS answers it.
///
/// # Errors
/// The reason why it cannot.
pub async fn check(tunnel: &Tunnel) -> io::Result<()> {
    let response = tunnel.request(Request::head("http://localhost/")).await?;
    match response.status() {
        StatusCode::OK => Ok(()),
        _ => Err(io::Error::other(read_header(response.headers(), REASON).to_owned())),
    }
}

fn read_header<'a>(headers: &'a hyper::HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Serves trialnet's tunnels until the future is dropped.
///
/// # Errors
/// If the pod has no cluster DNS, or the port cannot be bound.
pub async fn serve() -> io::Result<()> {
    let config = std::fs::read_to_string("/etc/resolv.conf")?;
    let domain = Domain::of(&config).ok_or_else(|| io::Error::other("the pod does not use the cluster's DNS"))?;
    let domain = Arc::new(domain);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, PORT)).await?;
    tunnel::serve_with(listener, move |request| respond(Arc::clone(&domain), request)).await;
    Ok(())
}

/// The DNS domain of the pod's namespace, such as `ns.svc.cluster.local`.
#[derive(Debug)]
struct Domain {
    namespace: String,
    /// The domain of all Services, such as `svc.cluster.local`.
    services: String,
}

impl Domain {
    /// Reads the first search domain of a `resolv.conf`.
    fn of(config: &str) -> Option<Self> {
        let search = config.lines().find_map(|line| line.strip_prefix("search"))?;
        let (namespace, services) = search.split_whitespace().next()?.split_once('.')?;
        services.starts_with("svc.").then(|| Self {
            namespace: namespace.to_owned(),
            services: services.trim_end_matches('.').to_owned(),
        })
    }

    /// Returns the absolute name of a Service, which no resolver completes with other domains; `None` if `service` is
    /// not a plain name.
    fn name_of(&self, service: &str) -> Option<String> {
        let is_plain = service.chars().all(|char| char.is_ascii_alphanumeric() || char == '-');
        is_plain.then(|| format!("{service}.{}.{}.", self.namespace, self.services))
    }

    /// Fails unless the DNS answers for the one Service that every cluster has.
    async fn check(&self) -> Result<(), Failure> {
        let known = format!("kubernetes.default.{}.", self.services);
        if let Err(error) = look_up(&known, 0).await {
            let message = format!("the cluster's DNS has failed: {error}");
            return Err((StatusCode::SERVICE_UNAVAILABLE, message));
        }
        Ok(())
    }
}

/// The status and the reason of a failed request.
type Failure = (StatusCode, String);

async fn look_up(name: &str, port: u16) -> io::Result<SocketAddr> {
    for _ in 0..LOOKUP_ATTEMPTS {
        if let Ok(addresses) = timeout(LOOKUP_RETRY, lookup_host((name, port))).await {
            return addresses?.next().ok_or_else(|| io::ErrorKind::NotFound.into());
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Returns the address of a Service. A headless one has none while it has no ready endpoint.
async fn resolve(domain: &Domain, name: &str, port: u16) -> Result<SocketAddr, Failure> {
    if let Ok(address) = look_up(name, port).await {
        return Ok(address);
    }
    // Only a second failure, right after an answer, is the Service's.
    domain.check().await?;
    look_up(name, port).await.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the cluster's DNS is too slow".to_owned(),
        ),
        _ => (StatusCode::BAD_GATEWAY, "its name has no address".to_owned()),
    })
}

/// Connects a `CONNECT` request to its Service, and returns the time that this took.
async fn connect(domain: &Domain, request: Request<Incoming>) -> Result<Ms, Failure> {
    let name = request.uri().host().and_then(|service| domain.name_of(service));
    let limit = read_header(request.headers(), TIME).parse();
    let (Some(name), Some(port), Ok(limit)) = (name, request.uri().port_u16(), limit) else {
        return Err((StatusCode::BAD_REQUEST, "not a Service of the namespace".to_owned()));
    };
    let address = resolve(domain, &name, port).await?;
    let begun = Instant::now();
    let connected = timeout(Ms(limit).duration(), TcpStream::connect(address)).await;
    let connected = connected.map_err(|_| (StatusCode::GATEWAY_TIMEOUT, String::new()))?;
    let server = connected.map_err(|error| (StatusCode::BAD_GATEWAY, error.kind().to_string()))?;
    let took = begun.elapsed().into();
    // A failure only makes responses slower.
    drop(server.set_nodelay(true));
    tasks::spawn(async move {
        if let Ok(client) = hyper::upgrade::on(request).await {
            tunnel::relay(TokioIo::new(client), server).await;
        }
    });
    Ok(took)
}

async fn respond(domain: Arc<Domain>, request: Request<Incoming>) -> Result<Response<Empty<Bytes>>, !> {
    let result = match *request.method() {
        Method::CONNECT => connect(&domain, request).await,
        _ => domain.check().await.map(|()| Ms(0)),
    };
    let mut response = Response::default();
    match result {
        Ok(took) => drop(response.headers_mut().insert(TIME, took.0.into())),
        Err((status, reason)) => {
            *response.status_mut() = status;
            if let Ok(reason) = reason.parse() {
                response.headers_mut().insert(REASON, reason);
            }
        }
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_services_of_the_own_namespace_have_a_name() {
        let config = "search run.svc.cluster.local svc.cluster.local example.org\nnameserver 10.96.0.10\n";
        let domain = Domain::of(config).unwrap();
        assert_eq!(domain.name_of("rpc").unwrap(), "rpc.run.svc.cluster.local.");
        for other in ["rpc.other", "192.0.2.1", "[::1]"] {
            assert_eq!(domain.name_of(other), None);
        }
        assert!(Domain::of("search corp.example.org\n").is_none());
    }
}
