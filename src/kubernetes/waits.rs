//! Tracks what a run is waiting for, to show it in the progress line and in the message of a timeout.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use trialnet_model::record::Record;
use trialnet_model::sync::lock;

/// How long a request to the API server may take before it is worth showing.
const SLOW_REQUEST: Duration = Duration::from_secs(2);
/// The interval for checking what the run is waiting for.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval for recording a long wait again. Without a terminal, only a record prints a progress line.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The operations of a run that are in progress, oldest first. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits(Arc<Mutex<Vec<Weak<Wait>>>>);

/// An operation that is in progress until this value is dropped.
#[derive(Debug)]
pub(crate) struct Wait {
    description: String,
    /// When a request to the API server counts as slow; `None` for any other operation.
    slow_from: Option<Instant>,
}

impl Waits {
    /// Begins an operation whose `description` is a phrase like "loading the images".
    #[must_use]
    pub(crate) fn begin(&self, description: impl Into<String>) -> Arc<Wait> {
        self.add(description.into(), None)
    }

    /// Begins a request to the API server, whose `action` is a phrase like "delete Pod a-0".
    #[must_use]
    pub(crate) fn begin_request(&self, action: &str) -> Arc<Wait> {
        let description = format!("waiting for the API server to {action}");
        self.add(description, Some(Instant::now() + SLOW_REQUEST))
    }

    fn add(&self, description: String, slow_from: Option<Instant>) -> Arc<Wait> {
        let wait = Arc::new(Wait { description, slow_from });
        let mut all = lock(&self.0);
        all.retain(|wait| wait.strong_count() > 0);
        all.push(Arc::downgrade(&wait));
        wait
    }

    /// Describes the oldest slow request, because other operations wait for it, or else the oldest other operation.
    pub(crate) fn describe(&self) -> Option<String> {
        let all: Vec<_> = lock(&self.0).iter().filter_map(Weak::upgrade).collect();
        let now = Instant::now();
        let request = all.iter().find(|wait| wait.slow_from.is_some_and(|from| from <= now));
        let other = all.iter().find(|wait| wait.slow_from.is_none());
        request.or(other).map(|wait| wait.description.clone())
    }

    /// Records what the run is waiting for, whenever that changes. Never returns.
    pub(crate) async fn record(self, records: mpsc::UnboundedSender<Record>) {
        let mut recorded = None;
        let mut recorded_at = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let reason = self.describe();
            if reason != recorded || (reason.is_some() && recorded_at.elapsed() >= REPEAT_INTERVAL) {
                recorded.clone_from(&reason);
                recorded_at = Instant::now();
                drop(records.send(Record::BackendWaiting { reason }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_is_shown_only_while_it_is_slow() {
        let waits = Waits::default();
        let loading = waits.begin("loading the images");
        let request = waits.begin_request("create Namespace a");
        assert_eq!(waits.describe().unwrap(), "loading the images");
        tokio::time::advance(SLOW_REQUEST).await;
        assert_eq!(
            waits.describe().unwrap(),
            "waiting for the API server to create Namespace a"
        );
        drop(request);
        assert_eq!(waits.describe().unwrap(), "loading the images");
        drop(loading);
        assert_eq!(waits.describe(), None);
    }
}
