//! Probes that verify a fault's effect independently of the code that injected it.
//!
//! Each attempt of a probe either confirms the expected state, contradicts it (a mismatch), or is inconclusive.

mod clock;
mod delay;
mod disk;
mod links;
mod nodes;
mod packets;
mod ports;
mod services;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;
use trialnet_backend::NodeOps;
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::Handshakes;
use trialnet_model::record::FaultState;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::{Ms, NodeName};
use trialnet_rpc::Rpc;

pub(crate) use self::clock::unix_ms;
pub(crate) use self::delay::{DelayedLink, MIN_MEASURABLE_DELAY, count_trips};
pub(crate) use self::nodes::StartFailure;
pub(crate) use self::packets::ActiveRules;
pub(crate) use self::ports::PortCheck;
pub(crate) use self::services::ServiceProbe;

/// The timeout for verifying a fault's effect. It also applies to reverts that need no node to start up, such as
/// restoring links or resuming paused processes.
pub(crate) const VERIFY_TIMEOUT: Ms = Ms::secs(5);

/// The interval between the first attempts of a probe.
const POLL_INTERVAL: Ms = Ms(20);
/// The interval between the attempts of a probe that has run for a long time.
const MAX_POLL_INTERVAL: Ms = Ms::secs(1);
/// The number of consecutive attempts that must contradict the expected state for a probe's failure to be conclusive.
const CONCLUSIVE_ATTEMPTS: u32 = 3;

/// Probes the nodes and links of a run.
pub(crate) struct Prober {
    pub(crate) ops: NodeOps,
    pub(crate) rpc: BTreeMap<NodeName, Rpc>,
    /// Whether a query uses the port `rpc`. A command may wait for a node that is down, instead of failing.
    pub(crate) reads_rpc_port: bool,
    pub(crate) services: BTreeMap<NodeName, ServiceProbe>,
    /// The handshake bytes that a probe sends to each node's peer ports to get a response.
    pub(crate) handshakes: Handshakes,
    /// The packet loss and rate limit rules that may currently apply.
    pub(crate) rules: ActiveRules,
    /// Shared by bursts of datagrams, except that a count of corrupted ones needs it alone: the receiver's kernel has
    /// one counter for all ports.
    pub(crate) burst_lock: tokio::sync::RwLock<()>,
    /// The offset of each calibrated node's clock from the host's, without any fault.
    pub(crate) clock_baselines: std::sync::Mutex<BTreeMap<NodeName, clock::OffsetRange>>,
}

/// The evidence that a probe collected, or its failure.
pub(crate) type Probed = Result<Vec<Evidence>, ProbeFailure>;

/// How many measurements a probe takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SampleSize {
    /// Enough measurements to verify a fault's effect for the first time, or its revert.
    Full,
    /// Few measurements, for rechecking an active fault. Effects that need more measurements are not checked.
    Quick,
}

/// A probe that did not observe the expected state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{observed}")]
pub(crate) struct ProbeFailure {
    /// A description of what the probe's last attempt observed.
    pub(crate) observed: String,
    /// The number of consecutive probe attempts that contradicted the expected state; 0 if the probe was inconclusive.
    pub(crate) mismatches: u32,
    /// The nodes that the fault affects although it should not, most affected first. Empty if the probe failed for
    /// another reason, such as the fault having no effect.
    pub(crate) collateral: Vec<NodeName>,
}

impl ProbeFailure {
    /// Creates the failure of a probe attempt that observed something other than the expected state.
    pub(crate) fn mismatch(observed: impl Into<String>) -> Self {
        Self {
            observed: observed.into(),
            mismatches: 1,
            collateral: Vec::new(),
        }
    }

    /// Creates a failure for a probe that could not run, or whose result may have other causes.
    pub(crate) fn inconclusive(observed: impl Into<String>) -> Self {
        Self {
            mismatches: 0,
            ..Self::mismatch(observed)
        }
    }

    /// Creates a failure that is conclusive without further attempts.
    pub(crate) fn certain(observed: String) -> Self {
        Self {
            mismatches: CONCLUSIVE_ATTEMPTS,
            ..Self::mismatch(observed)
        }
    }

    /// Returns the state to record for the probed fault: `NoEffect` or `ExceededScope`; `None` if the probe was
    /// inconclusive.
    pub(crate) fn state(&self) -> Option<FaultState> {
        match (self.mismatches, self.collateral.is_empty()) {
            (0, _) => None,
            (_, true) => Some(FaultState::NoEffect),
            (_, false) => Some(FaultState::ExceededScope),
        }
    }
}

impl From<InfraError> for ProbeFailure {
    fn from(error: InfraError) -> Self {
        Self::inconclusive(error.to_string())
    }
}

impl<E: Display> From<TimedOut<E>> for ProbeFailure {
    fn from(error: TimedOut<E>) -> Self {
        Self::mismatch(error.to_string())
    }
}

/// The error of [`poll_until`]: the timeout that expired, and the error of the last attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{last} (after {timeout})")]
pub(crate) struct TimedOut<E> {
    pub(crate) last: E,
    pub(crate) timeout: Ms,
}

/// Paces the attempts of a probe, and decides when the probe has failed.
///
/// Inconclusive attempts extend the deadline by their duration, up to twice the timeout. An attempt that contradicts
/// the expected state is retried even after the deadline, until [`CONCLUSIVE_ATTEMPTS`] in a row have done so or three
/// times the timeout has passed.
struct Attempts {
    timeout: Ms,
    begun: Instant,
    attempt_begun: Instant,
    inconclusive_time: Duration,
    mismatches: u32,
}

impl Attempts {
    fn new(timeout: Ms) -> Self {
        let now = Instant::now();
        Self {
            timeout,
            begun: now,
            attempt_begun: now,
            inconclusive_time: Duration::ZERO,
            mismatches: 0,
        }
    }

    /// Counts a failed attempt, and waits until the next one is due. `mismatches` is 0 if the attempt was inconclusive.
    /// Returns `false` if the probe should give up.
    async fn wait_for_next(&mut self, mismatches: u32) -> bool {
        if mismatches == 0 {
            self.mismatches = 0;
            self.inconclusive_time += self.attempt_begun.elapsed();
        } else {
            self.mismatches = self.mismatches.saturating_add(mismatches);
        }
        let timeout = self.timeout.duration();
        let deadline = self.begun + timeout + self.inconclusive_time.min(2 * timeout);
        let decided = !(1..CONCLUSIVE_ATTEMPTS).contains(&self.mismatches) || self.begun.elapsed() >= 3 * timeout;
        if decided && Instant::now() + POLL_INTERVAL.duration() > deadline {
            return false;
        }
        // Back off, because each attempt may open port-forwards, which takes CPU time from a node that is starting.
        let interval = (self.begun.elapsed() / 20).min(deadline.saturating_duration_since(Instant::now()));
        tokio::time::sleep(interval.clamp(POLL_INTERVAL.duration(), MAX_POLL_INTERVAL.duration())).await;
        self.attempt_begun = Instant::now();
        true
    }

    /// Counts a failed attempt and waits until the next one is due. Returns the final error if the probe must give up.
    async fn retry(&mut self, failure: ProbeFailure) -> Result<(), ProbeFailure> {
        if self.wait_for_next(failure.mismatches).await {
            return Ok(());
        }
        Err(ProbeFailure {
            observed: format!("{failure} (after {})", self.timeout),
            mismatches: self.mismatches,
            ..failure
        })
    }
}

/// Polls until an attempt returns `Ok` or the timeout expires.
///
/// # Errors
/// The error of the last attempt.
pub(crate) async fn poll_until<T, E, Fut>(timeout: Ms, mut attempt: impl FnMut() -> Fut) -> Result<T, TimedOut<E>>
where
    Fut: Future<Output = Result<T, E>>,
{
    let mut attempts = Attempts::new(timeout);
    loop {
        let last = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if !attempts.wait_for_next(1).await {
            return Err(TimedOut { last, timeout });
        }
    }
}

/// Repeats a probe attempt until it succeeds or the timeout expires. Inconclusive attempts extend the timeout (see
/// [`Attempts`]).
pub(crate) async fn poll_probe<T, Fut>(timeout: Ms, mut attempt: impl FnMut() -> Fut) -> Result<T, ProbeFailure>
where
    Fut: Future<Output = Result<T, ProbeFailure>>,
{
    let mut attempts = Attempts::new(timeout);
    loop {
        let failure = match attempt().await {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };
        attempts.retry(failure).await?;
    }
}

/// Returns at most `max` evenly spaced items.
fn sample_evenly<T: Clone>(all: &[T], max: usize) -> Vec<T> {
    let stride = all.len().div_ceil(max).max(1);
    all.iter().step_by(stride).cloned().collect()
}

/// Returns the median, or zero if there are no values.
fn median<T: Copy + Default + Ord>(values: &mut [T]) -> T {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_inconclusive_attempt_is_not_a_mismatch() {
        let result = async |attempts: &[Option<bool>]| {
            let mut attempts = attempts.iter().copied();
            let attempt = || {
                let attempt = attempts.next().unwrap_or(None);
                async move {
                    match attempt {
                        Some(true) => Ok(()),
                        Some(false) => Err(ProbeFailure::mismatch("mismatch")),
                        None => Err(ProbeFailure::inconclusive("inconclusive")),
                    }
                }
            };
            poll_probe(Ms(2 * POLL_INTERVAL.0), attempt)
                .await
                .map_err(|failure| failure.mismatches)
        };
        assert_eq!(result(&[Some(false), Some(false), Some(true)]).await, Ok(()));
        assert_eq!(result(&[Some(false); 3]).await, Err(3));
        // An inconclusive attempt resets the mismatch count.
        assert_eq!(
            result(&[Some(false), None, Some(false), Some(false), Some(false)]).await,
            Err(3)
        );
        assert_eq!(result(&[Some(false), Some(false), None]).await, Err(0));
        assert_eq!(ProbeFailure::inconclusive("").state(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_inconclusive_attempt_is_retried() {
        let result = async |slow: usize| {
            let mut attempts = 0;
            let attempt = || {
                attempts += 1;
                let observed = attempts > slow;
                async move {
                    if observed {
                        return Ok(());
                    }
                    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
                    Err(ProbeFailure::inconclusive("no answer within 5s"))
                }
            };
            poll_probe(Ms::secs(5), attempt)
                .await
                .map_err(|failure| failure.observed)
        };
        assert_eq!(result(2).await, Ok(()));
        assert_eq!(result(9).await, Err("no answer within 5s (after 5s)".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_probe_backs_off_and_ends_on_time() {
        let (begun, mut attempts) = (Instant::now(), 0);
        let attempt = || {
            attempts += 1;
            std::future::ready(Err::<(), _>("not yet"))
        };
        poll_until(Ms::secs(60), attempt).await.unwrap_err();
        assert!(attempts < 200, "{attempts} attempts");
        assert!((59_980..=60_020).contains(&begun.elapsed().as_millis()));
    }
}
