//! Connections to the node agents, over port-forwards.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, ReadHalf, WriteHalf};
use tokio::time::Instant;
use trialnet_agent::node_agent::protocol::{AgentRequest, AgentResponse, PORT, PROTOCOL, Reply, token};
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::link::PROBER;
use trialnet_model::record::{RpcFailure, json_line};
use trialnet_model::sync::lock;

use super::{Inner, agent, describe, node_pods, unexpected_reply};
use crate::api::port_forward::{self, Connection};
use crate::lifecycle::node_agents::SYSTEM;

/// Timeout for one request to an agent.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a busy cluster to open a port-forward to an agent, when a caller waits for the result. Other agents'
/// leases are not renewed meanwhile.
const PORT_FORWARD_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay between attempts.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The deadlines of a request to an agent.
#[derive(Clone, Copy)]
pub(super) struct Deadlines {
    pub(super) deadline: Instant,
    /// The deadline that applies while a busy cluster is still opening the port-forward.
    pub(super) opening: Instant,
}

impl Deadlines {
    pub(super) fn after(timeout: Duration) -> Self {
        let deadline = Instant::now() + timeout;
        Self {
            deadline,
            opening: deadline,
        }
    }

    pub(super) fn allowing_slow_connect(timeout: Duration) -> Self {
        let opening = Instant::now() + timeout.max(PORT_FORWARD_TIMEOUT);
        Self {
            opening,
            ..Self::after(timeout)
        }
    }
}

impl Inner {
    /// Sends a command to one agent. Returns the connection and the pods that the agent did not find.
    pub(super) async fn send_command(
        &self,
        host: &str,
        connection: Option<AgentConnection>,
        request: &AgentRequest,
        limit: Deadlines,
    ) -> Result<(AgentConnection, Vec<String>), InfraError> {
        match self.request(host, connection, request, limit).await? {
            (connection, Reply::Applied { absent }) => Ok((connection, absent)),
            (_, other) => Err(unexpected_reply(host, &other)),
        }
    }

    /// Sends a request to one agent, retrying until the deadline.
    pub(super) async fn request(
        &self,
        host: &str,
        mut connection: Option<AgentConnection>,
        request: &AgentRequest,
        Deadlines { deadline, opening }: Deadlines,
    ) -> Result<(AgentConnection, Reply), InfraError> {
        loop {
            let tried =
                tokio::time::timeout_at(opening, Box::pin(self.try_request(host, connection.take(), request))).await;
            let (opens, observed) = match tried {
                Ok(Ok((connection, Ok(reply)))) => return Ok((connection, reply)),
                Ok(Ok((_, Err(error)))) => return Err(error),
                // A retry would send the datagrams twice, and they would be counted twice.
                Ok(Err((RpcFailure::Broken, observed))) if matches!(request, AgentRequest::Send { .. }) => {
                    return Err(infra_error(
                        PROBER,
                        format!("the node agent on {host} sends the probe burst exactly once"),
                        observed,
                    ));
                }
                Ok(Err((cause, observed))) => (cause == RpcFailure::Opening, observed),
                Err(_) => (false, "the request timed out".to_owned()),
            };
            if Instant::now() + RETRY_DELAY >= if opens { opening } else { deadline } {
                let expected = format!("the node agent on {host} handles the request");
                let state = lock(&self.placement_error).clone();
                let state = state.unwrap_or_else(|| self.agents.with_view(|view| describe(view, host)));
                let observed = format!("{observed}; {state}");
                return Err(infra_error("infra/agent-timeout", expected, observed));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn try_request(
        &self,
        host: &str,
        connection: Option<AgentConnection>,
        request: &AgentRequest,
    ) -> Result<(AgentConnection, AgentResponse), (RpcFailure, String)> {
        let broken = |reason| (RpcFailure::Broken, reason);
        let mut connection = match connection {
            Some(connection) => connection,
            None => {
                let pod = self
                    .agents
                    .with_view(|view| agent(view, host).map(|pod| pod.name.clone()));
                let pod = pod.ok_or_else(|| broken("no agent is running".to_owned()))?;
                let (read, write) = port_forward::connect(self.client.clone(), SYSTEM, &pod, PORT)
                    .await
                    .map(tokio::io::split)?;
                let lines = BufReader::new(read).lines();
                AgentConnection {
                    lines,
                    write,
                    allowed: None,
                    loss_unsupported: None,
                    delay_unsupported: None,
                    rate_unsupported: None,
                    pause_unsupported: None,
                    stress_unsupported: None,
                    incarnation: 0,
                }
            }
        };
        let mut pods: BTreeSet<String> = self.pods.with_view(|view| {
            let on_host = node_pods(view).filter(|pod| pod.host.as_deref() == Some(host));
            on_host.map(|pod| pod.uid.clone()).collect()
        });
        // A pod may have been deleted since the request was built. The agent then reports it as absent.
        pods.extend(request.targets().0.into_iter().cloned());
        if connection.allowed.as_ref() != Some(&pods) {
            let hello = AgentRequest::Hello {
                protocol: PROTOCOL,
                run: self.run.clone(),
                token: token(&self.key, &self.run, &pods),
                pods: pods.clone(),
            };
            match connection.request(&hello).await.map_err(broken)? {
                Ok(Reply::Hello {
                    incarnation,
                    loss_unsupported: cannot,
                    delay_unsupported,
                    rate_limit_unsupported,
                    pause_unsupported,
                    stress_unsupported,
                    ..
                }) => {
                    connection.allowed = Some(pods);
                    connection.incarnation = incarnation;
                    connection.loss_unsupported = cannot;
                    connection.delay_unsupported = delay_unsupported;
                    connection.rate_unsupported = rate_limit_unsupported;
                    connection.pause_unsupported = pause_unsupported;
                    connection.stress_unsupported = stress_unsupported;
                }
                other => return Ok((connection, other)),
            }
        }
        let response = connection.request(request).await.map_err(broken)?;
        Ok((connection, response))
    }
}

/// A control connection to a node agent.
pub(super) struct AgentConnection {
    lines: Lines<BufReader<ReadHalf<Connection>>>,
    write: WriteHalf<Connection>,
    /// The UIDs of the pods that its last token allows; `None` before the first `Hello`.
    allowed: Option<BTreeSet<String>>,
    /// Identifies the agent process; changes when it restarts.
    pub(super) incarnation: u64,
    /// The reason why packet loss is unsupported, if it is.
    pub(super) loss_unsupported: Option<String>,
    /// The reason why packet delay is unsupported, if it is.
    pub(super) delay_unsupported: Option<String>,
    /// The reason why rate limits are unsupported, if they are.
    pub(super) rate_unsupported: Option<String>,
    /// The reason why pausing processes is unsupported, if it is.
    pub(super) pause_unsupported: Option<String>,
    /// The reason why CPU stress is unsupported, if it is.
    pub(super) stress_unsupported: Option<String>,
}

impl AgentConnection {
    /// Sends a request and reads the response. The outer error is a connection error.
    async fn request(&mut self, request: &AgentRequest) -> Result<AgentResponse, String> {
        let exchange = async {
            self.write.write_all(&json_line(request)?).await?;
            self.write.flush().await?;
            self.lines.next_line().await
        };
        // Some requests take time by design.
        let limit = REQUEST_TIMEOUT
            + match request {
                AgentRequest::ProbeConnections { timeout: limit, .. } => limit.duration(),
                AgentRequest::Send { burst, .. } => burst.spread.unwrap_or_default().duration(),
                _ => Duration::ZERO,
            };
        match tokio::time::timeout(limit, exchange).await {
            Ok(Ok(Some(text))) => {
                serde_json::from_str(&text).map_err(|error| format!("invalid response {text:?}: {error}"))
            }
            Ok(Ok(None)) => Err("the connection was closed".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no response within {}", Ms::from(limit))),
        }
    }
}
