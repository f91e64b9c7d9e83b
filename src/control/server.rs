//! Serves the control API on a run's Unix socket, to processes of the same user only.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Json, Response};
use axum::serve::IncomingStream;
use futures::stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio::net::unix::UCred;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::error::{Context as _, InfraCode};
use trialnet_model::record::json_line;
use trialnet_report::exit;
use trialnet_secrets as secrets;
use trialnet_tasks as tasks;

use crate::api::{ControlError, StepRequest, StepSource};
use crate::live_run::{LiveRun, Sender};

/// How long the clients get to read their last responses after the run.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A listening control socket. Dropping it removes the socket.
pub struct Server {
    socket: PathBuf,
    task: AbortOnDropHandle<io::Result<()>>,
}

impl Server {
    /// Makes the run unreachable for new clients.
    pub fn remove_socket(&self) {
        // `trialnet gc` removes a socket that remains.
        drop(std::fs::remove_file(&self.socket));
    }

    /// Waits until the pending responses have been sent. Call it once [`LiveRun::leftovers`] is set.
    pub async fn close(mut self) {
        drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut self.task).await);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.remove_socket();
    }
}

/// The process at the other end of a connection, as the kernel reports it.
#[derive(Clone, Copy)]
struct Peer(Option<UCred>);

impl Connected<IncomingStream<'_, UnixListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, UnixListener>) -> Self {
        Self(stream.io().peer_cred().ok())
    }
}

/// Listens on the run's socket until the run has ended.
pub fn serve(run: Arc<LiveRun>) -> io::Result<Server> {
    let socket = run.info.control.clone();
    let listener = UnixListener::bind(&socket)?;
    std::fs::set_permissions(&socket, Permissions::from_mode(0o600))?;
    let router = Router::new().fallback(handle).with_state(Arc::clone(&run));
    let serving = axum::serve(listener, router.into_make_service_with_connect_info::<Peer>());
    let serving = serving.with_graceful_shutdown(async move {
        run.leftovers.wait().await;
    });
    Ok(Server {
        socket,
        task: AbortOnDropHandle::new(tasks::spawn(serving.into_future())),
    })
}

async fn handle(
    State(run): State<Arc<LiveRun>>,
    ConnectInfo(Peer(peer)): ConnectInfo<Peer>,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> Response {
    // The socket's mode does not stop root, and is set only after the socket exists.
    let Some(peer) = peer.filter(|peer| peer.uid() == nix::unistd::geteuid().as_raw()) else {
        let error = ControlError::new(InfraCode::Control, "only the user who started the run can control it");
        return (StatusCode::FORBIDDEN, Json(error)).into_response();
    };
    let sender = run.identify_sender(peer.pid().and_then(|pid| pid.try_into().ok()));
    // In a task of its own, a request is completed even if its client disconnects.
    let routed = tasks::spawn(route(run, sender, method, uri, body)).await;
    let error = match routed.context(InfraCode::Internal, "cannot complete the request") {
        Ok(Ok(response)) => return response,
        Ok(Err(error)) => error,
        Err(panic) => panic.into(),
    };
    let status = if error.exit_code == exit::USAGE {
        StatusCode::BAD_REQUEST
    } else if error.code == InfraCode::RunEnded.as_str() {
        StatusCode::CONFLICT
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    };
    (status, respond_masked(error)).into_response()
}

async fn route(
    run: Arc<LiveRun>,
    sender: Sender,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> Result<Response, ControlError> {
    Ok(match (method.as_str(), uri.path()) {
        ("GET", "/v1/run") => respond(&run.info),
        ("GET", "/v1/status") => respond_masked(run.status().await),
        ("GET", "/v1/endpoints") => respond(run.started_networks().endpoints()),
        ("GET", "/v1/accounts") => respond(run.accounts()),
        ("GET", "/v1/env") => respond(run.started_networks().env()),
        ("GET", "/v1/events") => stream_events(run),
        ("POST", "/v1/secrets") => {
            secrets::add_sent(&parse(&body)?);
            respond(json!({}))
        }
        ("POST", "/v1/steps") => {
            let request: StepRequest = parse(&body)?;
            secrets::add_step(&to_json(&request.step));
            respond_masked(run.run_step(request, sender).await?)
        }
        ("POST", "/v1/heal") => respond_masked(run.heal(parse(&body)?, sender).await?),
        ("POST", "/v1/exec") => respond_masked(run.started_networks().exec(parse(&body)?).await?),
        ("POST", "/v1/finish") => respond_masked(run.finish(parse(&body)?).await),
        (method, path) => {
            let message = format!("there is no route {method} {path}; `trialnet schema --control` lists the routes");
            (
                StatusCode::NOT_FOUND,
                Json(ControlError::new(InfraCode::InvalidRequest, message)),
            )
                .into_response()
        }
    })
}

/// Reads a request's body as JSON, whatever its content type. No body counts as an empty object.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ControlError> {
    let body = if body.is_empty() { b"{}" } else { body };
    Ok(serde_json::from_slice(body).context(InfraCode::InvalidRequest, "the request's body is invalid")?)
}

/// Returns the keys of a step, or its text if that is not TOML.
fn to_json(step: &StepSource) -> Value {
    match step {
        StepSource::Toml(text) => toml::from_str(text).unwrap_or_else(|_| json!(text)),
        StepSource::Json(keys) => json!(keys),
    }
}

fn respond(value: impl Serialize) -> Response {
    Json(value).into_response()
}

/// Responds with a value that can contain the text of a node, a command or the scenario.
fn respond_masked(value: impl Serialize + DeserializeOwned) -> Response {
    respond(secrets::current().mask_value(value))
}

/// Returns the events from now until the end of the records, one JSON object per line.
fn stream_events(run: Arc<LiveRun>) -> Response {
    let lines = stream::unfold((run.subscribe(), run), |(mut events, run)| async move {
        loop {
            let received = tokio::select! {
                biased;
                received = events.recv() => received,
                _ = run.report.wait() => return None,
            };
            match received {
                Ok(event) => return Some((json_line(&*event), (events, run))),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    });
    (
        [(header::CONTENT_TYPE, "application/x-ndjson")],
        Body::from_stream(lines),
    )
        .into_response()
}
