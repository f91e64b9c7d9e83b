//! Sends the queries that complete a node's status in the background, so that they cannot fail or hold up its polls.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::NodeName;
use trialnet_model::record::Record;
use trialnet_rpc::{Rpc, RpcError, RpcFuture};
use trialnet_tasks as tasks;

/// How long a poll waits for a query that was at least this fast the last time.
const GRACE: Duration = Duration::from_millis(50);

/// Builds the request of a query; `None` if the client does not have the query.
type Request<T> = fn(&Rpc) -> Option<RpcFuture<'_, T>>;

/// The result of a request, and how long it took.
type Response<T> = (Result<T, RpcError>, Duration);

/// A query of one node, with at most one request in flight.
pub(crate) struct SecondaryQuery<T> {
    name: &'static str,
    request: Request<T>,
    pending: Option<AbortOnDropHandle<Option<Response<T>>>>,
    latest: Option<Response<T>>,
    /// Whether a failure has been recorded since the query last succeeded.
    is_reported: bool,
}

impl<T: Clone + Send + 'static> SecondaryQuery<T> {
    pub(crate) const fn new(name: &'static str, request: Request<T>) -> Self {
        Self {
            name,
            request,
            pending: None,
            latest: None,
            is_reported: false,
        }
    }

    /// Forgets the value and the request in flight, because the node may have restarted.
    pub(crate) fn reset(&mut self) {
        self.pending = None;
        self.latest = None;
    }

    /// Returns the current value of a fast query, or the latest value of a slow one; `None` if it is unknown.
    pub(crate) async fn poll(&mut self, rpc: &Rpc) -> Option<T> {
        if let Some(finished) = self.pending.take_if(|task| task.is_finished()) {
            self.latest = finished.await.ok().flatten();
        }
        if self.pending.is_none() && (self.request)(rpc).is_some() {
            let mut task = self.spawn(rpc.clone());
            if self.latest.as_ref().is_some_and(|(_, took)| *took > GRACE) {
                self.pending = Some(task);
            } else if let Ok(response) = timeout(GRACE, &mut task).await {
                self.latest = response.ok().flatten();
            } else {
                // A restart between two polls may be the reason why the query has become slow.
                self.latest = None;
                self.pending = Some(task);
            }
        }
        let (result, _) = self.latest.as_ref()?;
        result.as_ref().ok().cloned()
    }

    /// Whether a request is in flight, and no earlier response stands in for it.
    pub(crate) const fn is_unanswered(&self) -> bool {
        self.pending.is_some() && self.latest.is_none()
    }

    fn spawn(&self, rpc: Rpc) -> AbortOnDropHandle<Option<Response<T>>> {
        let request = self.request;
        let sent = Instant::now();
        AbortOnDropHandle::new(tasks::spawn(async move {
            let result = request(&rpc)?.await;
            Some((result, sent.elapsed()))
        }))
    }

    /// Returns a record for the first failure since the query last succeeded.
    pub(crate) fn take_failure(&mut self, node: &NodeName) -> Option<Record> {
        let (result, _) = self.latest.as_ref()?;
        let Err(error) = result else {
            self.is_reported = false;
            return None;
        };
        if self.is_reported {
            return None;
        }
        self.is_reported = true;
        Some(Record::SecondaryQueryFailed {
            node: node.to_owned(),
            query: self.name.to_owned(),
            detail: error.to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::time::sleep;
    use trialnet_model::Ms;
    use trialnet_model::definition::query::Queries;
    use trialnet_rpc::Client;

    use super::*;

    const SLOW: Duration = Duration::from_secs(1);

    fn rpc() -> Rpc {
        Client::default().node(SocketAddr::from(([127, 0, 0, 1], 1)), Queries::default(), Ms(1))
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_query_does_not_hold_up_polls_or_outlive_a_restart() {
        let mut query = SecondaryQuery::new("version", |_| {
            Some(Box::pin(async {
                sleep(SLOW).await;
                Ok(1)
            }))
        });
        let start = Instant::now();
        assert_eq!(query.poll(&rpc()).await, None);
        sleep(SLOW).await;
        assert_eq!(query.poll(&rpc()).await, Some(1));
        assert_eq!(start.elapsed(), GRACE + SLOW);
        sleep(2 * SLOW).await;
        query.reset();
        assert_eq!(query.poll(&rpc()).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_query_has_no_value_and_is_recorded_once() {
        let mut query = SecondaryQuery::<u8>::new("version", |_| Some(Box::pin(async { Err(RpcError::too_large(0)) })));
        for is_first in [true, false] {
            assert_eq!(query.poll(&rpc()).await, None);
            assert_eq!(query.take_failure(&"a".into()).is_some(), is_first);
        }
    }
}
