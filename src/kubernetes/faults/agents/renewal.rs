//! Retries the renewal of the fault rules' lease for as long as that lease allows.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::sync::lock;

use super::connection::RETRY_DELAY;

/// The time for an attempt that starts late. After the host was suspended, the rules may still be active.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after its deadline in which an attempt can return its own error.
const DEADLINE_SLACK: Duration = Duration::from_millis(100);

/// Calls `attempt` with a deadline until it succeeds. `renewed` is the start of the current lease, if there is one;
/// a concurrent rule update changes it.
///
/// # Errors
/// The last error, once four fifths of the lease have passed, so that the run ends before the rules expire.
pub(super) async fn renew_before_expiry<F: Future<Output = Result<(), InfraError>>>(
    renewed: &Mutex<Option<Instant>>,
    lease: Ms,
    attempt: impl Fn(Instant) -> F,
) -> Result<(), InfraError> {
    loop {
        let earliest = Instant::now() + MIN_TIMEOUT;
        let deadline = due(renewed, lease).map_or(earliest, |due| due.max(earliest));
        let error = match timeout_at(deadline + DEADLINE_SLACK, attempt(deadline)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => {
                let message = format!("the node agents' leases were not renewed within {lease}");
                InfraError::new(InfraCode::LeaseLost, message)
            }
        };
        tracing::debug!("could not renew the fault leases on the node agents: {error}");
        match due(renewed, lease) {
            None => return Ok(()),
            Some(due) if Instant::now() + RETRY_DELAY >= due => return Err(error),
            Some(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Returns the time by which the current lease must be renewed; `None` if there is no lease.
fn due(renewed: &Mutex<Option<Instant>>, lease: Ms) -> Option<Instant> {
    lock(renewed).map(|start| start + lease.duration() * 4 / 5)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const LEASE: Ms = Ms::secs(10);

    async fn respond_after(delay: Ms) -> Result<(), InfraError> {
        sleep(delay.duration()).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn one_attempt_may_take_most_of_the_lease() {
        let renewed = Mutex::new(Some(Instant::now()));
        let renewal = renew_before_expiry(&renewed, LEASE, |_| respond_after(Ms::secs(7)));
        renewal.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_is_retried_and_then_reported_before_the_lease_expires() {
        let start = Instant::now();
        let fail = |_| async { Err(InfraError::new(InfraCode::AgentTimeout, "it is not running")) };
        let result = renew_before_expiry(&Mutex::new(Some(start)), LEASE, fail).await;
        assert_eq!(result.unwrap_err().code(), InfraCode::AgentTimeout);
        assert_eq!(start.elapsed().as_millis(), 7900);
    }

    #[tokio::test(start_paused = true)]
    async fn a_concurrent_rule_update_postpones_the_error() {
        let start = Instant::now();
        let renewed = Mutex::new(Some(start));
        let update = async {
            sleep(Duration::from_secs(5)).await;
            *lock(&renewed) = Some(Instant::now());
        };
        let (result, ()) = tokio::join!(renew_before_expiry(&renewed, LEASE, |_| pending()), update);
        assert_eq!(result.unwrap_err().code(), InfraCode::LeaseLost);
        assert_eq!(start.elapsed().as_secs(), 13);
    }

    #[tokio::test(start_paused = true)]
    async fn an_overdue_renewal_is_still_attempted() {
        let renewed = Mutex::new(Some(Instant::now()));
        sleep(LEASE.duration()).await;
        let renewal = renew_before_expiry(&renewed, LEASE, |_| respond_after(Ms(500)));
        renewal.await.unwrap();
    }
}
