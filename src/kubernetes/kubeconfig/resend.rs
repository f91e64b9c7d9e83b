//! Sends a GET request again if its response does not begin.
//!
//! Without this, a watch, a log stream or a port-forward whose request was lost would be silent for minutes. The
//! earlier copies stay open, because no timeout could tell a lost request from a slow server.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{Method, Request, Response};
use kube::Client;
use kube::client::Body;

/// The time until the second copy of a request. It doubles with each copy.
const FIRST_DELAY: Duration = Duration::from_secs(5);

/// Returns a client that repeats each GET request until the response to one of its copies begins.
pub(super) fn add_to(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request| Box::pin(send(client.clone(), request)));
    Client::new(service, namespace)
}

async fn send(client: Client, request: Request<Body>) -> kube::Result<Response<Body>> {
    if request.method() != Method::GET {
        return client.send(request).await;
    }
    let (head, _) = request.into_parts();
    let mut copies = FuturesUnordered::new();
    let mut delay = FIRST_DELAY;
    loop {
        copies.push(client.send(Request::from_parts(head.clone(), Body::empty())));
        if let Ok(Some(response)) = tokio::time::timeout(delay, copies.next()).await {
            return response;
        }
        delay *= 2;
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns the seconds that a request takes if the server answers its copies after these `delays`.
    async fn time_request(method: Method, delays: &'static [u64]) -> u64 {
        let mut delays = delays.iter();
        let server = tower::service_fn(move |_: Request<Body>| {
            let delay = Duration::from_secs(*delays.next().unwrap());
            async move {
                sleep(delay).await;
                Ok::<_, Infallible>(Response::new(Body::empty()))
            }
        });
        let (client, begun) = (add_to(Client::new(server, "default")), Instant::now());
        let request = Request::builder().method(method).body(Body::empty()).unwrap();
        client.send(request).await.unwrap();
        begun.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_read_is_sent_again_and_a_slow_one_is_awaited() {
        assert_eq!(time_request(Method::GET, &[999, 999, 1]).await, 16);
        assert_eq!(time_request(Method::GET, &[20, 20, 20]).await, 20);
        assert_eq!(time_request(Method::POST, &[999]).await, 999);
    }
}
