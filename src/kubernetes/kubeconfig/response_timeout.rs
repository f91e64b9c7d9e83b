//! Fails a request whose response does not begin, so that its sender tries again.
//!
//! Without this, a watch whose request was lost would be silent for minutes. No fixed timeout suits both a lost request
//! and a slow server, so it adapts like TCP's: it doubles when it expires, and shrinks while responses are quick.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::error::BoxError;
use trialnet_model::sync::lock;

const MIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the minute after which an API server gives up on a request (`--request-timeout`).
const MAX_TIMEOUT: Duration = Duration::from_secs(80);

/// Returns a client whose requests fail with [`io::ErrorKind::TimedOut`] if the headers of their response are late.
pub(super) fn add_to(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let timeout = Arc::new(Mutex::new(MIN_TIMEOUT));
    let service = tower::service_fn(move |request| Box::pin(send(client.clone(), request, Arc::clone(&timeout))));
    Client::new(service, namespace)
}

async fn send(
    client: Client,
    request: Request<Body>,
    shared: Arc<Mutex<Duration>>,
) -> Result<Response<Body>, BoxError> {
    let (begun, timeout) = (Instant::now(), *lock(&shared));
    let response = tokio::time::timeout(timeout, client.send(request)).await;
    let mut next = lock(&shared);
    let Ok(response) = response else {
        *next = next.max(timeout * 2).min(MAX_TIMEOUT);
        let message = format!("no response within {}", Ms::from(timeout));
        return Err(io::Error::new(io::ErrorKind::TimedOut, message).into());
    };
    let response = response?;
    let seconds = (*next * 3 / 4).max(begun.elapsed() * 2).as_secs();
    *next = Duration::from_secs(seconds).clamp(MIN_TIMEOUT, MAX_TIMEOUT);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_timeout_grows_for_a_slow_server_and_shrinks_for_a_quick_one() {
        // The path is the delay of the response, in seconds.
        let server = tower::service_fn(async |request: Request<Body>| {
            tokio::time::sleep(Duration::from_secs(request.uri().path()[1..].parse().unwrap())).await;
            Ok::<_, Infallible>(Response::new(Body::empty()))
        });
        let client = add_to(Client::new(server, "default"));
        let mut waits = Vec::new();
        for delay in [15, 15, 15, 15, 0, 0, 0, 0, 0, 0, 999] {
            let begun = Instant::now();
            let request = Request::get(format!("/{delay}")).body(Body::empty()).unwrap();
            let is_answered = client.send(request).await.is_ok();
            waits.push((begun.elapsed().as_secs(), is_answered));
        }
        assert_eq!(waits[..4], [(5, false), (10, false), (15, true), (15, true)]);
        assert_eq!(waits[10], (5, false));
    }
}
