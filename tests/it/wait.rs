//! Polls until a condition holds. The `wait_` functions are asynchronous, and the `block_` functions block.
//!
//! Each takes `what`, the condition in words, and a closure that returns an [`Attempt`]. At the time limit, it panics
//! with `what` and the last error.

use std::fmt::Display;
use std::time::{Duration, Instant};

use itertools::Itertools as _;

/// The limit of a wait on this host: far longer than any operation of local processes takes.
const HANG_GUARD: Duration = Duration::from_secs(90);

/// The result of one poll: a `bool`, an `Option`, or a `Result` whose error says what is still missing.
pub(crate) trait Attempt {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl Attempt for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.ok_or_else(String::new)
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Display> Attempt for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}

/// Returns an attempt that succeeds if nothing is `left`, and otherwise lists it.
pub(crate) fn none_of(left: &[impl Display]) -> Result<(), String> {
    left.is_empty().ok_or_else(|| left.iter().join("\n"))
}

pub(crate) async fn wait_until<A: Attempt>(what: &str, poll: impl AsyncFnMut() -> A) -> A::Value {
    wait_within(HANG_GUARD, what, poll).await
}

/// Also ends a poll that is still running at the `limit`.
pub(crate) async fn wait_within<A: Attempt>(limit: Duration, what: &str, mut poll: impl AsyncFnMut() -> A) -> A::Value {
    let mut last_error = String::new();
    let polling = async {
        loop {
            let began = Instant::now();
            match poll().await.into_result() {
                Ok(value) => return value,
                Err(error) => last_error = error,
            }
            tokio::time::sleep(pause_after(began)).await;
        }
    };
    match tokio::time::timeout(limit, polling).await {
        Ok(value) => value,
        Err(_) => fail(limit, what, &last_error),
    }
}

#[track_caller]
pub(crate) fn block_until<A: Attempt>(what: &str, poll: impl FnMut() -> A) -> A::Value {
    block_within(HANG_GUARD, what, poll)
}

#[track_caller]
pub(crate) fn block_within<A: Attempt>(limit: Duration, what: &str, mut poll: impl FnMut() -> A) -> A::Value {
    let deadline = Instant::now() + limit;
    loop {
        let began = Instant::now();
        match poll().into_result() {
            Ok(value) => return value,
            Err(error) if Instant::now() > deadline => fail(limit, what, &error),
            Err(_) => std::thread::sleep(pause_after(began)),
        }
    }
}

/// A slow poll, such as a request to an API server, is repeated less often, so that it leaves the CPUs to the nodes.
fn pause_after(began: Instant) -> Duration {
    (began.elapsed() * 10).clamp(Duration::from_millis(10), Duration::from_millis(300))
}

#[track_caller]
fn fail(limit: Duration, what: &str, last_error: &str) -> ! {
    panic!("timed out after {limit:?}: {what}\n{last_error}")
}

#[test]
#[should_panic(expected = "timed out after 0ns: the door is open\nit is locked")]
fn a_blocking_wait_fails_with_its_last_error() {
    block_within(Duration::ZERO, "the door is open", || Err::<(), _>("it is locked"));
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "timed out after 90s: the door is open\nit is locked")]
async fn an_asynchronous_wait_fails_with_its_last_error() {
    wait_until("the door is open", async || Err::<(), _>("it is locked")).await;
}
