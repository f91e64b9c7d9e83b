//! Limits the port-forwards to a port that refuses connections.
//!
//! Each port-forward costs two TLS handshakes, and no connection to a node that is down can be reused. Without a limit,
//! the polls, probes and transactions for such a node take the CPU that it needs to start.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// The minimum time between two probes of a port.
const PROBE_INTERVAL: Duration = Duration::from_millis(300);

/// Lets concurrent clients share one probe of whether a port still refuses connections.
#[derive(Default)]
pub(super) struct SharedProbe(Mutex<Option<LastProbe>>);

struct LastProbe {
    begun: Instant,
    ended: Instant,
    is_refused: bool,
}

impl SharedProbe {
    /// Returns whether the port refuses connections, by `probe` or by that of another client. A refusal is never older
    /// than this call, so a node that has started is not reported as down.
    pub(super) async fn is_refused(&self, probe: impl Future<Output = bool>) -> bool {
        let called = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some(last) if last.is_refused && last.begun >= called => return true,
            Some(last) if !last.is_refused && last.ended >= called => return false,
            Some(last) => sleep_until(last.ended + PROBE_INTERVAL).await,
            None => {}
        }
        let begun = Instant::now();
        let is_refused = probe.await;
        *last = Some(LastProbe {
            begun,
            ended: Instant::now(),
            is_refused,
        });
        is_refused
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_share_probes_but_get_no_stale_refusal() {
        let shared = SharedProbe::default();
        let listens_from = Instant::now() + Duration::from_millis(1000);
        let probes = Cell::new(0);
        let client = async |arrival: u64| {
            sleep(Duration::from_millis(arrival)).await;
            let probe = async {
                probes.set(probes.get() + 1);
                let is_refused = Instant::now() < listens_from;
                sleep(Duration::from_millis(30)).await;
                is_refused
            };
            shared.is_refused(probe).await
        };
        let refused = join_all((0..1100).map(client)).await;
        assert!(!refused[..900].contains(&false));
        assert!(!refused[1000..].contains(&true));
        assert_eq!(probes.get(), 5);
    }
}
