//! The readiness checks of services.

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use trialnet_chain::rpc::Connection;
use trialnet_chain::template::Variables;
use trialnet_model::Ms;
use trialnet_model::error::with_causes;
use trialnet_model::process::START_MARKER;
use trialnet_model::service::{Readiness, Service};

use super::{ProbeFailure, Prober};

/// How long a connection through a port-forward must stay open to show that the pod has accepted it.
const FORWARD_WAIT: Ms = Ms::secs(1);

/// What a probe needs in order to check whether a service is ready.
pub(crate) struct ServiceProbe {
    pub(crate) ready: Option<Readiness>,
    /// The transport for requests to any port of the service.
    pub(crate) connection: Connection,
    /// The variables for the templates in a request.
    pub(crate) variables: Variables,
}

impl Prober {
    /// Makes one attempt of the readiness check of the service `name`.
    pub(super) async fn check_ready(&self, name: &str, probe: &ServiceProbe) -> Result<(), ProbeFailure> {
        let result = match &probe.ready {
            None => Ok(()),
            Some(Readiness::Port(port)) => {
                let opened = self.open_port(name, port).await;
                opened.map_err(|reason| format!("port `{port}` accepts no connection: {reason}"))
            }
            Some(Readiness::Request(request)) => {
                let response = probe.connection.send(request, &probe.variables).await;
                response
                    .map(drop)
                    .map_err(|error| format!("`{request}` failed: {error}"))
            }
            Some(Readiness::Log(text)) => self.find_log_line(name, text).await,
        };
        result.map_err(|reason| ProbeFailure::mismatch(format!("{name} is not ready: {reason}")))
    }

    async fn open_port(&self, name: &str, port: &str) -> Result<(), String> {
        let endpoint = self
            .ops
            .nodes
            .endpoint(name, port)
            .map_err(|error| with_causes(&error))?;
        let mut stream = (TcpStream::connect(endpoint.address).await).map_err(|error| error.to_string())?;
        // A port-forward accepts every connection, and resets it if the pod refuses it.
        let Some(forward) = endpoint.port_forward else {
            return Ok(());
        };
        match (
            tokio::time::timeout(FORWARD_WAIT.duration(), stream.read(&mut [0])).await,
            forward.last_failure(),
        ) {
            (Ok(Ok(_)), _) | (Err(_), None) => Ok(()),
            (_, Some((_, reason))) => Err(reason),
            (Ok(Err(error)), None) => Err(error.to_string()),
        }
    }

    /// Checks that the service has logged `text` since its process last started.
    async fn find_log_line(&self, name: &str, text: &str) -> Result<(), String> {
        self.ops
            .nodes
            .sync_logs(name)
            .await
            .map_err(|error| with_causes(&error))?;
        let log = tokio::fs::read(self.ops.nodes.log(name, Service::COMPONENT)).await;
        let log = log.map_err(|error| format!("cannot read its log: {error}"))?;
        let log = String::from_utf8_lossy(&log);
        let mut current = log.lines().rev().take_while(|line| !line.contains(START_MARKER));
        let is_found = current.any(|line| line.contains(text));
        is_found
            .then_some(())
            .ok_or_else(|| format!("it has logged no line with \"{text}\""))
    }
}
