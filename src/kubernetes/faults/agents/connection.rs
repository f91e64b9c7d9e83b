//! Connections from trialnet to the node agents' pods, over port-forwards.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use tokio::time::Instant;
use trialnet_agent::net::udp_probe::{HANDSHAKE_TIMEOUT, UdpProbe};
use trialnet_agent::node_agent::protocol::{AgentInfo, AgentRequest, PORT};
use trialnet_agent::node_agent::token::Claims;
use trialnet_agent::wire::{self, Connection};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::ProbeBurst;
use trialnet_model::record::RpcFailure;
use trialnet_model::sync::lock;

use super::{Inner, RENEW_TIMEOUT, REQUEST_TIMEOUT, agent, describe, node_pods};
use crate::api::watch::convert_pod;
use crate::api::{Api, port_forward};
use crate::lifecycle::node_agents::Agents;
use crate::limit::Limit;

/// Timeout for one attempt at a request to a node agent.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between attempts at a request to a node agent.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The times at which a request to a node agent stops being retried.
#[derive(Clone, Copy)]
pub(super) struct Deadlines {
    deadline: Instant,
    /// The deadline for retries while a busy cluster is still opening the port-forward; other failures stop at
    /// `deadline`.
    opening: Instant,
}

impl Deadlines {
    pub(super) fn after(timeout: Duration) -> Self {
        let deadline = Instant::now() + timeout;
        let opening = deadline;
        Self { deadline, opening }
    }

    /// Returns the deadlines of a renewal that must end by `latest`. It waits for a slow response or port-forward, but
    /// returns other failures early, so that rule updates can proceed.
    pub(super) fn of_renewal(latest: Instant) -> Self {
        Self {
            deadline: latest.min(Instant::now() + RENEW_TIMEOUT),
            opening: latest,
        }
    }

    /// Returns deadlines of [`REQUEST_TIMEOUT`], or of `limit` while the port-forward is still opening.
    pub(super) fn allowing_slow_connect(limit: Limit) -> Self {
        Self {
            deadline: Instant::now() + REQUEST_TIMEOUT,
            opening: Instant::now() + limit.duration().max(REQUEST_TIMEOUT),
        }
    }
}

/// An open port-forward to a node agent, over which trialnet sends requests.
pub(super) struct AgentConnection {
    connection: Connection,
    /// The claims of this connection's latest token; `None` before it has authenticated.
    claims: Option<Claims>,
    /// The node agent's description of itself, such as its unsupported features, from the last handshake.
    pub(super) info: AgentInfo,
}

/// The reason why one attempt to send a request to a node agent failed.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    /// The node agent responded with an error, so the request is not retried.
    #[error(transparent)]
    Agent(#[from] InfraError),
    #[error(transparent)]
    Broken(#[from] wire::Error),
    #[error("{1}")]
    Connect(RpcFailure, String),
    #[error("it is not running")]
    NoAgent,
    #[error("the request timed out")]
    TimedOut,
}

impl Inner {
    /// Sends a request to the node agent on `host`, retrying until the deadline. Returns the reusable connection and
    /// the reply.
    pub(super) async fn request<T: DeserializeOwned>(
        &self,
        host: &str,
        mut connection: Option<AgentConnection>,
        request: &AgentRequest,
        Deadlines { deadline, opening }: Deadlines,
    ) -> Result<(AgentConnection, T), InfraError> {
        loop {
            let attempt = tokio::time::timeout_at(opening, Box::pin(self.attempt(host, connection.take(), request)));
            let error = match attempt.await.unwrap_or(Err(AttemptError::TimedOut)) {
                Ok(done) => return Ok(done),
                Err(AttemptError::Agent(error)) => return Err(error),
                // A retry would send the datagrams twice, and they would be counted twice.
                Err(AttemptError::Broken(error)) if burst_of(request).is_some() => {
                    let message = format!("lost the connection to the node agent on {host} while it sent UDP probes");
                    return Err(InfraError::new(InfraCode::Prober, message).caused_by(error));
                }
                Err(error) => error,
            };
            let is_opening = matches!(error, AttemptError::Connect(RpcFailure::Opening, _));
            if Instant::now() + RETRY_DELAY >= if is_opening { opening } else { deadline } {
                let state = lock(&self.placement_error).clone();
                let state = state.unwrap_or_else(|| self.agents.with_view(|view| describe(view, host)));
                let message = format!("the node agent on {host} did not handle the request: {error}; {state}");
                let help = "if the cluster is only slow, raise `timeouts.start`";
                return Err(InfraError::new(InfraCode::AgentTimeout, message).with_help(help));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt<T: DeserializeOwned>(
        &self,
        host: &str,
        connection: Option<AgentConnection>,
        request: &AgentRequest,
    ) -> Result<(AgentConnection, T), AttemptError> {
        let mut agent = match connection {
            Some(agent) => agent,
            None => self.connect(host).await?,
        };
        let mut pods: BTreeSet<String> = self.pods.with_view(|view| {
            let on_host = node_pods(view).filter(|pod| pod.host.as_deref() == Some(host));
            on_host.map(|pod| pod.uid.clone()).collect()
        });
        // A pod may have been deleted since the request was built. The agent then reports it as absent.
        pods.extend(request.targets().0.into_iter().cloned());
        let now = SystemTime::now();
        if agent
            .claims
            .as_ref()
            .is_none_or(|claims| claims.pods != pods || claims.needs_renewal(now))
        {
            let claims = Claims::new(&self.run, &self.daemon_set.served, pods, now);
            let hello = AgentRequest::Hello {
                token: claims.sign(&self.daemon_set.key),
            };
            agent.info = wire::decode(agent.connection.call(&hello, CALL_TIMEOUT).await??)?;
            agent.claims = Some(claims);
        }
        // Some requests take time by design.
        let duration = match request {
            AgentRequest::ProbeConnections { timeout, .. } => Some(*timeout),
            _ => burst_of(request).map(|burst| HANDSHAKE_TIMEOUT + burst.spread.unwrap_or_default()),
        };
        let timeout = CALL_TIMEOUT + duration.unwrap_or_default().duration();
        let reply = agent.connection.call(request, timeout).await??;
        Ok((agent, wire::decode(reply)?))
    }

    async fn connect(&self, host: &str) -> Result<AgentConnection, AttemptError> {
        let pod = self.agents.with_view(|view| Some(agent(view, host)?.name.clone()));
        let pod = pod.ok_or(AttemptError::NoAgent)?;
        let stream = port_forward::connect(self.client.clone(), &self.daemon_set.namespace, &pod, PORT).await;
        Ok(AgentConnection {
            connection: Connection::new(stream.map_err(|(cause, reason)| AttemptError::Connect(cause, reason))?),
            claims: None,
            info: AgentInfo::default(),
        })
    }
}

/// Checks that all installed node agents run, and that one of them accepts this version of trialnet and its key.
/// Returns their image.
///
/// # Errors
/// `infra/agent-timeout` with the state of an agent's pod, `infra/agent-refused`, or any API failure.
pub async fn check_installed(api: &Api, agents: &Agents) -> Result<String, InfraError> {
    let pods = api.list(Some(&agents.namespace), &agents.selector()).await?;
    let pods: Vec<_> = pods.into_iter().map(|pod| convert_pod(pod, None)).collect();
    if let Some(stopped) = pods.iter().find(|pod| !pod.is_running()) {
        let message = format!("the pod {} of the installed node agent is not running", stopped.name);
        return Err(unusable(api, agents, message));
    }
    let Some(pod) = pods.first() else {
        return Err(unusable(api, agents, "the installed node agent has no pod".to_owned()));
    };
    let greet = async {
        let stream = port_forward::connect(api.client().clone(), &agents.namespace, &pod.name, PORT).await;
        let mut connection = Connection::new(stream.map_err(|(cause, reason)| AttemptError::Connect(cause, reason))?);
        let token = Claims::new("doctor", &agents.served, BTreeSet::new(), SystemTime::now()).sign(&agents.key);
        Ok(connection.call(&AgentRequest::Hello { token }, CALL_TIMEOUT).await??)
    };
    match Box::pin(greet).await {
        Ok(_) => Ok(pod
            .containers
            .first()
            .map(|container| container.image.clone())
            .unwrap_or_default()),
        Err(AttemptError::Agent(refusal)) => Err(refusal),
        Err(error) => {
            let message = format!("the node agent in the pod {} does not respond: {error}", pod.name);
            Err(unusable(api, agents, message))
        }
    }
}

fn unusable(api: &Api, agents: &Agents, message: String) -> InfraError {
    let describe = api.kubectl(Some(&agents.namespace), "describe daemonsets,pods");
    InfraError::new(InfraCode::AgentTimeout, message).with_help(format!("for details, run `{describe}`"))
}

/// Returns the burst of UDP datagrams that `request` tells a node agent to send; `None` for other requests.
const fn burst_of(request: &AgentRequest) -> Option<ProbeBurst> {
    match request {
        AgentRequest::Udp {
            probe: UdpProbe::Send { burst, .. },
            ..
        } => Some(*burst),
        _ => None,
    }
}
