//! Sizes generated tests: a small, seeded part in the unit tier and the gate, and all of it in the full suite.

use trialnet_host::env;

/// The seed of every random choice unless `TRIALNET_SEED` is set.
const DEFAULT_SEED: u64 = 1;

/// Returns the seed of all random choices in a test: fixed in the gate, random in the full suite.
#[must_use]
pub fn seed() -> u64 {
    env::seed().unwrap().unwrap_or(DEFAULT_SEED)
}

/// Returns whether the test runs in the full suite, which sets `TRIALNET_TEST_FULL`. Only there may a test enforce time
/// limits.
#[must_use]
pub fn is_full_suite() -> bool {
    env::var("TRIALNET_TEST_FULL").is_some()
}

/// Returns how many times a randomized test repeats: `full` in the full suite, `quick` everywhere else.
#[must_use]
pub fn repetitions(quick: u64, full: u64) -> u64 {
    if is_full_suite() { full } else { quick }
}

/// Returns all `cases` in the full suite, and elsewhere one of each `count` in a row, which the [`seed`] selects.
pub fn one_in<T>(count: usize, cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    let step = if is_full_suite() { 1 } else { count };
    cases.into_iter().skip(seed() as usize % step).step_by(step)
}
