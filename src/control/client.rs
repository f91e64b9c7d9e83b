//! The client of the control API.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use itertools::Itertools as _;
use reqwest::{RequestBuilder, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use trialnet_host::env;
use trialnet_host::registry;
use trialnet_model::error::{Context as _, InfraCode};
use trialnet_model::json;
use trialnet_secrets as secrets;
use trialnet_tasks::join_all;

use crate::api::{
    Account, ControlError, Endpoints, ExecRequest, ExecResult, FinishRequest, FinishResult, HealRequest, HealResult,
    RunEvent, RunInfo, Status, StepRequest, StepResult, StepSource,
};
use crate::project;

/// How long a run may take to say who it is. A run whose process is stopped never does.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const NOTHING_RUNS: &str = "no network is running";
const CONNECTION_LOST: &str = "the connection to the run has failed";

/// A connection to a run in progress, which may be in another process. Dropping it does not affect the run.
///
/// Every method fails with `infra/control` if the run cannot be reached.
#[derive(Clone, Debug)]
pub struct RunHandle {
    http: reqwest::Client,
    info: RunInfo,
}

impl RunHandle {
    /// Connects to the control socket of a run.
    pub async fn connect(socket: &Path) -> Result<Self, ControlError> {
        let http =
            trialnet_rpc::unix_http_client(socket).context(InfraCode::Control, "cannot create an HTTP client")?;
        let info = read_json(http.get(url("run")).timeout(CONNECT_TIMEOUT))
            .await
            .map_err(|error| ControlError {
                message: format!("cannot reach the run at {}: {error}", socket.display()),
                ..error
            })?;
        Ok(Self { http, info })
    }

    /// Connects to all of this user's runs on this host, in the order of their scenario names.
    pub async fn list() -> Result<Vec<Self>, ControlError> {
        let state_dir = registry::state_dir().context(InfraCode::Control, "cannot open the run registry")?;
        let sockets = registry::list_sockets(&state_dir);
        let connected = join_all(sockets.iter().map(|socket| Self::connect(socket))).await;
        Ok(connected
            .into_iter()
            .flatten()
            .sorted_by_key(|run| run.info.scenario.clone())
            .collect())
    }

    /// Connects to the run with this scenario name or run ID. Without a name, connects to the run that
    /// `TRIALNET_CONTROL` names, or else to the only one. If that variable has outlasted its run, as in a shell after
    /// `up --restart`, connects to the only run of the current project.
    ///
    /// # Errors
    /// `infra/run-not-found` or `infra/run-ambiguous`.
    pub async fn find(name: Option<&str>) -> Result<Self, ControlError> {
        if let (None, Some(socket)) = (name, env::var(env::CONTROL)) {
            if has_ended(socket.as_ref()) {
                return project::find_only_run().await;
            }
            return Self::connect(socket.as_ref()).await;
        }
        let mut runs = Self::list().await?;
        let all = describe_runs(&runs);
        runs.retain(|run| name.is_none_or(|name| run.has_name(name)));
        match (runs.len(), name) {
            (1, _) => Ok(runs.remove(0)),
            (0, Some(name)) if !all.is_empty() => Err(ControlError::new(
                InfraCode::RunNotFound,
                format!("no run is named {name}; running: {all}"),
            )),
            (0, _) => Err(ControlError::new(InfraCode::RunNotFound, NOTHING_RUNS)),
            _ => Err(ControlError::new(
                InfraCode::RunAmbiguous,
                format!("several runs match; name one of {}", describe_runs(&runs)),
            )),
        }
    }

    /// Like [`Self::find`], for a command that changes the run: without a name, it never reaches another project's.
    pub async fn find_own(name: Option<&str>) -> Result<Self, ControlError> {
        if name.is_none() && env::var(env::CONTROL).is_none() {
            return project::find_only_run().await;
        }
        Self::find(name).await
    }

    /// Returns the identity of the run.
    #[must_use]
    pub const fn info(&self) -> &RunInfo {
        &self.info
    }

    /// Returns whether `name` is the ID of the run or the name of its scenario.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.info.scenario == name || self.info.run == name
    }

    /// Reads the state of the run, its nodes and its faults.
    pub async fn status(&self) -> Result<Status, ControlError> {
        self.get("status").await
    }

    /// Returns the addresses at which this host reaches the nodes, for as long as the run lasts.
    pub async fn endpoints(&self) -> Result<Endpoints, ControlError> {
        self.get("endpoints").await
    }

    /// Returns the funded accounts that the scenario declares, with their keys.
    pub async fn accounts(&self) -> Result<Vec<Account>, ControlError> {
        self.get("accounts").await
    }

    /// Returns the environment variables that a `run` step on the host gets.
    pub async fn env(&self) -> Result<BTreeMap<String, String>, ControlError> {
        self.get("env").await
    }

    /// Runs a step, written as in a scenario but without `[[steps]]`, and waits for its result.
    ///
    /// # Errors
    /// The run has not accepted the step. A step that has run and failed is not an error; see [`StepResult::state`].
    pub async fn step(&self, step: &str) -> Result<StepResult, ControlError> {
        self.send(&StepRequest {
            step: StepSource::Toml(step.to_owned()),
            id: None,
        })
        .await
    }

    /// Like [`Self::step`], with all options.
    pub async fn send(&self, request: &StepRequest) -> Result<StepResult, ControlError> {
        self.post("steps", request).await
    }

    /// Reverts the faults with these IDs or, without any, all active faults. Returns when the reverts are verified.
    pub async fn heal(&self, faults: &[String]) -> Result<HealResult, ControlError> {
        let faults = if faults.is_empty() { None } else { Some(faults.to_vec()) };
        self.post("heal", &HealRequest { faults }).await
    }

    /// Runs a command in a node, and waits for it to end.
    pub async fn exec(&self, request: &ExecRequest) -> Result<ExecResult, ControlError> {
        self.post("exec", request).await
    }

    /// Returns the run's events from now until the end of its records.
    pub async fn events(&self) -> Result<BoxStream<'static, Result<RunEvent, ControlError>>, ControlError> {
        let response = send(self.http.get(url("events"))).await?;
        let events = stream::try_unfold((response, Vec::new()), |(mut response, mut buffer)| async move {
            loop {
                if let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                    let event = json::parse(buffer.drain(..=end).as_slice());
                    let event = event.context(InfraCode::Control, "the run has sent an invalid event")?;
                    return Ok(Some((event, (response, buffer))));
                }
                match response.chunk().await.context(InfraCode::Control, CONNECTION_LOST)? {
                    Some(chunk) => buffer.extend_from_slice(&chunk),
                    None => return Ok(None),
                }
            }
        });
        Ok(events.boxed())
    }

    /// Ends a session as a scenario ends after its last step, removes the network and returns the verdict.
    pub async fn finish(&self) -> Result<FinishResult, ControlError> {
        self.post("finish", &FinishRequest { interrupt: false }).await
    }

    /// Removes the network without the final checks, so that the run cannot pass.
    pub async fn interrupt(&self) -> Result<FinishResult, ControlError> {
        self.post("finish", &FinishRequest { interrupt: true }).await
    }

    async fn get<T: DeserializeOwned>(&self, route: &str) -> Result<T, ControlError> {
        read_json(self.http.get(url(route))).await
    }

    async fn post<T: DeserializeOwned>(&self, route: &str, body: &impl Serialize) -> Result<T, ControlError> {
        // The run knows only the environment in which it was started.
        let credentials = secrets::current().found_in(&serde_json::to_string(body).unwrap_or_default());
        if !credentials.is_empty() {
            send(self.http.post(url("secrets")).json(&credentials)).await?;
        }
        read_json(self.http.post(url(route)).json(body)).await
    }
}

/// Returns whether no process listens on a control socket. The socket of a killed run remains until its cleanup.
fn has_ended(socket: &Path) -> bool {
    UnixStream::connect(socket)
        .is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused))
}

pub(crate) fn describe(run: &RunHandle) -> String {
    format!("{} (run {})", run.info.scenario, run.info.run)
}

pub(crate) fn describe_runs(runs: &[RunHandle]) -> String {
    runs.iter().map(describe).join(", ")
}

fn url(route: &str) -> String {
    format!("http://localhost/v1/{route}")
}

/// Sends a request, and returns the response if it is not an error.
async fn send(request: RequestBuilder) -> Result<Response, ControlError> {
    let response = request
        .send()
        .await
        .map_err(reqwest::Error::without_url)
        .context(InfraCode::Control, CONNECTION_LOST)?;
    if response.status().is_success() {
        return Ok(response);
    }
    let failure = format!("the run has responded with {}", response.status());
    Err(response.json().await.context(InfraCode::Control, failure)?)
}

async fn read_json<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, ControlError> {
    let body = send(request).await?.bytes().await;
    let body = body.context(InfraCode::Control, CONNECTION_LOST)?;
    let failure = "cannot read the response; the run may be from another version of trialnet";
    Ok(json::parse(&body).context(InfraCode::Control, failure)?)
}
