//! The readiness checks of services.

use trialnet_model::NodeName;
use trialnet_model::definition::query::Request;
use trialnet_model::plan::service::{Readiness, Service};
use trialnet_model::record::RpcFailure::{Broken, InvalidResponse, Timeout};
use trialnet_model::record::process::START_MARKER;
use trialnet_rpc::Connection;
use trialnet_secrets::Secrets;
use trialnet_template::Variables;

use super::{ProbeFailure, Prober};

/// What a probe needs in order to check whether a service is ready.
pub(crate) struct ServiceProbe {
    pub(crate) ready: Option<Readiness>,
    /// The transport for requests to any port of the service.
    pub(crate) connection: Connection,
    /// The variables for the templates in a request.
    pub(crate) variables: Variables,
    /// The secrets that may be masked in the service's log.
    pub(crate) secrets: Secrets,
}

impl Prober {
    /// Makes one attempt of the readiness check of the service `name`.
    pub(super) async fn check_ready(&self, name: &NodeName, probe: &ServiceProbe) -> Result<(), ProbeFailure> {
        let reason = match &probe.ready {
            None => None,
            // A port-forward accepts every connection, so only a request shows whether the pod refuses it.
            Some(Readiness::Port(port)) => {
                let response = probe.connection.send(&Request::get(port, "/"), &probe.variables).await;
                match response {
                    Err(error) if !matches!(error.to_failure().0, InvalidResponse | Broken | Timeout) => {
                        Some(format!("port `{port}` accepts no connection: {error}"))
                    }
                    _ => None,
                }
            }
            Some(Readiness::Request(request)) => {
                let response = probe.connection.send(request, &probe.variables).await;
                response.err().map(|error| format!("`{request}` failed: {error}"))
            }
            Some(Readiness::Log(text)) => {
                self.ops.nodes.sync_logs(name).await?;
                let log = tokio::fs::read(self.ops.nodes.log(name, Service::COMPONENT)).await;
                let log = probe.secrets.unmask(log.as_deref().unwrap_or_default());
                let log = String::from_utf8_lossy(&log);
                let mut current = log.lines().rev().take_while(|line| !line.contains(START_MARKER));
                (!current.any(|line| line.contains(text))).then(|| format!("it has logged no line with \"{text}\""))
            }
        };
        match reason {
            Some(reason) => Err(ProbeFailure::mismatch(format!("{name} is not ready: {reason}"))),
            None => Ok(()),
        }
    }
}
