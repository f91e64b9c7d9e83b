//! The live report: serves the HTML report of a run in progress on localhost, and streams updates to it.
//!
//! It follows the run directory, so the run can belong to any process. Each client receives the full data first, then
//! JSON patches (RFC 6902). Access requires the random token in the URL.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path as UrlPath, State};
use axum::http::header;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Json};
use axum::routing::{get, post};
use futures::future::BoxFuture;
use futures::stream::{self, Stream};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::page::collector::Collector;
use super::page::{Document, html};
use crate::layout::RunDirError;
use crate::logs::{LogIndex, MAX_REPORT_BYTES};
use crate::stored_run::{RunProgress, StoredRun};

/// Interval at which the live report server checks the run directory for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The bytes from the end of the logs that each update has. The last update has as many as `report.html`.
const LIVE_LOG_BYTES: u64 = 512 * 1024;
/// Time that browsers get to receive the final update before the live report server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// An error while serving the live report.
#[derive(Debug, thiserror::Error)]
pub enum LiveError {
    /// The run directory cannot be read.
    #[error(transparent)]
    RunDir(#[from] RunDirError),
    /// The port cannot be bound.
    #[error("cannot listen on port {port}")]
    Listen {
        /// The requested port.
        port: u16,
        /// The error from binding the port.
        source: std::io::Error,
    },
}

impl LiveError {
    /// Returns help text that tells the user how to fix the error.
    #[must_use]
    pub fn help(&self) -> &'static str {
        match self {
            Self::RunDir(error) => error.help(),
            Self::Listen { .. } => "choose another port, or omit it to use any free port",
        }
    }
}

/// Asks the run with an ID to heal a fault, which is written as `NETWORK/ID` if there are several networks. The error
/// is a message for the page.
pub type Heal = fn(run: String, fault: String) -> BoxFuture<'static, Result<(), String>>;

/// A running live report server. Dropping it stops the server.
#[derive(Debug)]
pub struct LiveServer {
    /// The URL of the live report, including the random access token.
    pub url: String,
    following: AbortOnDropHandle<Result<(), RunDirError>>,
    serving: AbortOnDropHandle<()>,
    shutdown: CancellationToken,
}

/// Serves the report of the run in `run_dir`, which may be in progress, on a localhost port (0: any free port).
///
/// # Errors
/// If the run directory cannot be read, or the port is in use.
pub async fn serve(run_dir: &Path, port: u16, heal: Heal) -> Result<LiveServer, LiveError> {
    let run = StoredRun::open(run_dir)?;
    let mut follower = Follower::new(run)?;
    let (sender, snapshot) = watch::channel(Arc::new(follower.poll()?));
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let bound = bound.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.map_err(|source| LiveError::Listen { port, source })?;
    let token = format!("{:032x}", rand::random::<u128>());
    let (shutdown, router) = (CancellationToken::new(), router(&token, snapshot, heal));
    let serving = axum::serve(listener, router).with_graceful_shutdown(shutdown.clone().cancelled_owned());
    let serving = tokio::spawn(async move {
        if let Err(error) = serving.await {
            tracing::warn!("the live report server stopped: {error}");
        }
    });
    Ok(LiveServer {
        url: format!("http://{address}/{token}/"),
        following: AbortOnDropHandle::new(tokio::spawn(follow(follower, sender))),
        serving: AbortOnDropHandle::new(serving),
        shutdown,
    })
}

impl LiveServer {
    /// Waits until the run has ended and the connected browsers have received the final update.
    ///
    /// # Errors
    /// If the run directory could not be read to the end.
    pub async fn finished(self) -> Result<(), RunDirError> {
        let followed = self.following.await;
        self.shutdown.cancel();
        // An unresponsive client must not delay shutdown.
        drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, self.serving).await);
        followed.unwrap_or_else(|panic| Err(std::io::Error::other(panic).into()))
    }
}

/// The report data at one point in time.
#[derive(Debug)]
struct Snapshot {
    data: Value,
    /// Whether the run has ended, so that no further snapshot follows.
    is_final: bool,
}

/// Reads the records of a run as they are written, and collects the report data from them.
struct Follower {
    run: StoredRun,
    networks: Vec<(Collector, LogIndex, StoredRun)>,
}

impl Follower {
    fn new(run: StoredRun) -> Result<Self, RunDirError> {
        let with_collector = |network: StoredRun| {
            let collector = Collector::new(network.plan.first().clone());
            (collector, LogIndex::open(&network.path), network)
        };
        let networks = run.open_networks()?.into_iter().map(with_collector).collect();
        Ok(Self { run, networks })
    }

    /// Reads the records written since the last call, and returns the updated report data.
    fn poll(&mut self) -> Result<Snapshot, RunDirError> {
        // Check the progress first, so that the final snapshot has all records.
        let progress = self.run.progress();
        let mut networks = Vec::new();
        let log_bytes = match progress {
            RunProgress::Live => LIVE_LOG_BYTES,
            _ => MAX_REPORT_BYTES / self.networks.len() as u64,
        };
        for (collector, logs, network) in &mut self.networks {
            while let Some(record) = network.read_next()? {
                collector.feed(&record);
            }
            logs.refresh();
            networks.push(collector.data(logs, log_bytes, progress));
        }
        let data = Document::new(&self.run, networks, self.run.stored_report()?.as_ref());
        Ok(Snapshot {
            data: serde_json::to_value(&data).map_err(std::io::Error::other)?,
            is_final: progress != RunProgress::Live,
        })
    }
}

/// Sends a new snapshot of the report data to `sender` at every poll, until the run ends.
async fn follow(mut follower: Follower, sender: watch::Sender<Arc<Snapshot>>) -> Result<(), RunDirError> {
    while !sender.borrow().is_final {
        tokio::time::sleep(POLL_INTERVAL).await;
        // There may be an hour of records to read at once.
        let polled = tokio::task::spawn_blocking(move || {
            let snapshot = follower.poll();
            (follower, snapshot)
        });
        let (returned, snapshot) = polled.await.map_err(std::io::Error::other)?;
        follower = returned;
        sender.send_replace(Arc::new(snapshot?));
    }
    Ok(())
}

type Snapshots = watch::Receiver<Arc<Snapshot>>;

fn router(token: &str, page: Snapshots, heal: Heal) -> Router {
    Router::new()
        .route(&format!("/{token}/"), get(index))
        .route(&format!("/{token}/events"), get(events))
        .route(
            &format!("/{token}/heal/{{fault}}"),
            post(move |page, fault| request_heal(page, fault, heal)),
        )
        .with_state(page)
}

async fn index(State(page): State<Snapshots>) -> impl IntoResponse {
    let data = &Arc::clone(&page.borrow()).data;
    let headers = [
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (headers, Html(html(data, data["scenario"].as_str().unwrap_or_default())))
}

async fn events(State(mut page): State<Snapshots>) -> Sse<impl Stream<Item = Result<Event, !>>> {
    page.mark_changed();
    let updates = stream::unfold((page, None::<Arc<Snapshot>>), |(mut page, last)| async move {
        if last.as_ref().is_some_and(|last| last.is_final) {
            return None;
        }
        page.changed().await.ok()?;
        let snapshot = Arc::clone(&page.borrow_and_update());
        let event = match last {
            None => Event::default().event("snapshot").json_data(&snapshot.data),
            Some(last) => Event::default()
                .event("change")
                .json_data(json_patch::diff(&last.data, &snapshot.data)),
        };
        Some((Ok(event.ok()?), (page, Some(snapshot))))
    });
    Sse::new(updates).keep_alive(KeepAlive::default())
}

/// Heals a fault manually, by sending a request to the run's process.
async fn request_heal(
    State(page): State<Snapshots>,
    UrlPath(mut fault): UrlPath<String>,
    heal: Heal,
) -> Json<Result<(), String>> {
    let snapshot = Arc::clone(&page.borrow());
    let networks = &snapshot.data["networks"];
    // With several networks, the fault is written as `POSITION OF THE NETWORK:ID`, and the run has the ID of the first.
    if let Some((position, id)) = fault.split_once(':')
        && let Ok(position) = position.parse::<usize>()
    {
        let network = networks[position]["network_name"].as_str().unwrap_or_default();
        fault = format!("{network}/{id}");
    }
    Json(match networks[0]["run"].as_str() {
        None | Some("") => Err("the run has not started".to_owned()),
        Some(run) => heal(run.to_owned(), fault).await,
    })
}
