//! The page of a run that goes on: served at an address of this machine, and told what changes.
//!
//! It is made from the run folder as it grows, so it does not matter whose process runs. Each who looks gets all of the data at first, then what changes in them.
//! Whoever does not know the address with its token gets nothing.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path as Named, State};
use axum::http::header;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Json};
use axum::routing::{get, post};
use axum::{Router, serve as listen};
use futures::stream::{self, Stream};
use serde_json::{Map, Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::folder::{self, FolderError, Records};
use super::page::gather::{Gather, Life};
use super::page::html;
use crate::orders;

/// How often it is looked for what is new.
const LOOK: Duration = Duration::from_millis(500);
/// How long those who look have to take the end in.
const LEAVE: Duration = Duration::from_secs(2);

/// Why the page cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum LiveError {
    /// The run folder cannot be read.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// Nobody can listen there.
    #[error("serve the page at port {port}")]
    Listen {
        /// The port that was asked for.
        port: u16,
        /// Why.
        source: std::io::Error,
    },
}

impl LiveError {
    /// The way out.
    #[must_use]
    pub fn help(&self) -> &'static str {
        match self {
            Self::Folder(error) => error.help(),
            Self::Listen { .. } => "name another port, or none for any that is free",
        }
    }
}

/// The served page; dropping it ends that.
#[derive(Debug)]
pub struct Live {
    /// Its address, the token included.
    pub url: String,
    following: AbortOnDropHandle<Result<(), FolderError>>,
    serving: AbortOnDropHandle<()>,
    leave: CancellationToken,
}

/// Serves the page of the run in `folder`, which may still be going on, at a port of this machine; 0 is any that is free.
///
/// # Errors
/// When it is not a run folder that can be read, or the port is taken.
pub async fn serve(folder: &Path, port: u16) -> Result<Live, LiveError> {
    let mut follower = Follower::new(folder)?;
    let (tell, seen) = watch::channel(Arc::new(follower.look()?));
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let bound = bound.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.map_err(|source| LiveError::Listen { port, source })?;
    let token = format!("{:032x}", rand::random::<u128>());
    let (leave, router) = (CancellationToken::new(), router(&token, seen));
    let serving = listen(listener, router).with_graceful_shutdown(leave.clone().cancelled_owned());
    let serving = tokio::spawn(async move {
        if let Err(error) = serving.await {
            tracing::warn!("the page is not served any more: {error}");
        }
    });
    Ok(Live {
        url: url(address, &token),
        following: AbortOnDropHandle::new(tokio::spawn(follow(follower, tell))),
        serving: AbortOnDropHandle::new(serving),
        leave,
    })
}

impl Live {
    /// Waits until the run is over, and everybody who looks has been told.
    ///
    /// # Errors
    /// When the run folder could not be read to its end.
    pub async fn finished(self) -> Result<(), FolderError> {
        let followed = self.following.await;
        self.leave.cancel();
        // Who is gone does not hold the end up.
        drop(tokio::time::timeout(LEAVE, self.serving).await);
        followed.unwrap_or_else(|panic| Err(std::io::Error::other(panic).into()))
    }
}

fn url(address: SocketAddr, token: &str) -> String {
    format!("http://{address}/{token}/")
}

/// The data of the page at a moment.
#[derive(Debug)]
struct Seen {
    data: Value,
    scenario: String,
    /// The run's id, once it has one.
    run: Option<String>,
    /// Nothing comes after this.
    last: bool,
}

/// Reads what a run writes.
struct Follower {
    folder: PathBuf,
    records: Records,
    gather: Gather,
}

impl Follower {
    fn new(folder: &Path) -> Result<Self, FolderError> {
        let (plan, records) = folder::read(folder)?;
        Ok(Self {
            folder: folder.to_owned(),
            records,
            gather: Gather::new(plan),
        })
    }

    /// Takes in what is new.
    fn look(&mut self) -> Result<Seen, FolderError> {
        // In this order: what nobody writes any more is as it stays.
        let life = match (self.records.are_written(), folder::verdict(&self.folder)?) {
            (_, Some(_)) => Life::Whole,
            (true, None) => Life::Live,
            (false, None) => Life::CutOff,
        };
        while let Some(stamped) = self.records.more()? {
            self.gather.feed(&stamped);
        }
        let data = self.gather.data(&self.folder, life);
        Ok(Seen {
            data: serde_json::to_value(&data).map_err(std::io::Error::other)?,
            scenario: data.scenario,
            run: self.gather.run().map(str::to_owned),
            last: life != Life::Live,
        })
    }
}

/// Tells what is new until the run is over.
async fn follow(mut follower: Follower, tell: watch::Sender<Arc<Seen>>) -> Result<(), FolderError> {
    while !tell.borrow().last {
        tokio::time::sleep(LOOK).await;
        // Records of an hour may be there at once.
        let looked = tokio::task::spawn_blocking(move || {
            let seen = follower.look();
            (follower, seen)
        });
        let (back, seen) = looked.await.map_err(std::io::Error::other)?;
        follower = back;
        tell.send_replace(Arc::new(seen?));
    }
    Ok(())
}

type Page = watch::Receiver<Arc<Seen>>;

fn router(token: &str, page: Page) -> Router {
    Router::new()
        .route(&format!("/{token}/"), get(whole))
        .route(&format!("/{token}/events"), get(events))
        .route(&format!("/{token}/heal/{{fault}}"), post(heal))
        .with_state(page)
}

async fn whole(State(page): State<Page>) -> impl IntoResponse {
    let seen = Arc::clone(&page.borrow());
    let headers = [
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (headers, Html(html(&seen.data, &seen.scenario)))
}

async fn events(State(mut page): State<Page>) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    page.mark_changed();
    let told = stream::unfold((page, None::<Arc<Seen>>), |(mut page, last)| async move {
        if last.as_ref().is_some_and(|last| last.last) {
            return None;
        }
        page.changed().await.ok()?;
        let seen = Arc::clone(&page.borrow_and_update());
        let event = match last {
            None => Event::default().event("whole").json_data(&seen.data),
            Some(last) => {
                let change = change(&last.data, &seen.data).unwrap_or_else(|| json!({ "parts": {} }));
                Event::default().event("change").json_data(change)
            }
        };
        Some((Ok(event.ok()?), (page, Some(seen))))
    });
    Sse::new(told).keep_alive(KeepAlive::default())
}

/// Ends a fault by hand, through the run's own process.
async fn heal(State(page): State<Page>, Named(fault): Named<String>) -> Json<Result<(), String>> {
    let run = page.borrow().run.clone();
    Json(match run {
        Some(run) => orders::heal(&run, &fault).await,
        None => Err("the run has not begun".to_owned()),
    })
}

/// What turns one value into another, as `page.js` applies it: `value` in place of it; `parts` that change, by name or place; or of a list so many to `keep` and what to
/// `add`. `None`: nothing.
fn change(old: &Value, new: &Value) -> Option<Value> {
    let holds = |value: &Value| value.is_array() || value.is_object();
    let parts = |parts: Map<String, Value>| Some(json!({ "parts": parts }));
    match (old, new) {
        (old, new) if old == new => None,
        (Value::Object(old), Value::Object(new)) if old.keys().all(|key| new.contains_key(key)) => {
            let changed = |(key, new): (&String, &Value)| {
                let change = match old.get(key) {
                    Some(old) => change(old, new)?,
                    None => json!({ "value": new }),
                };
                Some((key.clone(), change))
            };
            parts(new.iter().filter_map(changed).collect())
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() && new.iter().all(holds) => {
            let pairs = old.iter().zip(new).enumerate();
            parts(
                pairs
                    .filter_map(|(at, (old, new))| Some((at.to_string(), change(old, new)?)))
                    .collect(),
            )
        }
        (Value::Array(old), Value::Array(new)) => {
            let keep = old.iter().zip(new).take_while(|(old, new)| old == new).count();
            Some(json!({ "keep": keep, "add": new[keep..] }))
        }
        _ => Some(json!({ "value": new })),
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    /// What `page.js` does.
    fn apply(old: Value, change: &Value) -> Value {
        if let Some(value) = change.get("value") {
            return value.clone();
        }
        if let Some(parts) = change["parts"].as_object() {
            let mut new = old;
            for (key, change) in parts {
                let part = match &mut new {
                    Value::Array(list) => &mut list[key.parse::<usize>().unwrap()],
                    Value::Object(map) => map.entry(key.clone()).or_insert(Value::Null),
                    other => panic!("{other} has no parts"),
                };
                *part = apply(part.take(), change);
            }
            return new;
        }
        let keep = usize::try_from(change["keep"].as_u64().unwrap()).unwrap();
        let kept = old.as_array().unwrap()[..keep].iter();
        kept.chain(change["add"].as_array().unwrap()).cloned().collect()
    }

    #[test]
    fn changes_lead_from_one_moment_of_a_run_to_the_next() {
        let mut gather = Gather::new(sample::plan());
        let nowhere = Path::new("");
        let mut last = serde_json::to_value(gather.data(nowhere, Life::Live)).unwrap();
        for (at, record) in sample::records().iter().enumerate() {
            gather.feed(record);
            let life = if at == 20 { Life::Whole } else { Life::Live };
            let next = serde_json::to_value(gather.data(nowhere, life)).unwrap();
            let change = change(&last, &next);
            let led = change.map_or(last.clone(), |change| apply(last, &change));
            assert_eq!(led, next, "record {at}");
            last = led;
        }
    }

    #[test]
    fn what_stays_is_not_told_again() {
        let old =
            json!({ "nodes": [{ "heights": [[1, 2, 3, 4]], "name": "a" }, { "heights": [], "name": "b" }], "end": 4 });
        let new = json!({ "nodes": [{ "heights": [[1, 2, 3, 5, 6, 7]], "name": "a" }, { "heights": [], "name": "b" }], "end": 6 });
        let told = change(&old, &new).unwrap();
        let heights = json!({ "parts": { "0": { "keep": 3, "add": [5, 6, 7] } } });
        let nodes = json!({ "parts": { "0": { "parts": { "heights": heights } } } });
        assert_eq!(told, json!({ "parts": { "nodes": nodes, "end": { "value": 6 } } }));
        assert_eq!(change(&new, &new), None);
    }
}
