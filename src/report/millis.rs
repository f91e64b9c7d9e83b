//! Times in milliseconds, and other integers, in the range that a JavaScript number holds exactly.

use trialnet_model::Ms;

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;
/// Upper bound for times in milliseconds, chosen so that the sum of two times is still a valid JavaScript date.
pub(crate) const MAX_TIME: i64 = 1 << 51;

/// Converts a time to signed milliseconds, capped at [`MAX_TIME`].
pub(crate) fn ms(time: Ms) -> i64 {
    safe_integer(time.0).min(MAX_TIME)
}
/// Caps a number that a node reported at `MAX_SAFE_INTEGER`, so that JavaScript represents it exactly.
pub(crate) fn safe_integer(number: u64) -> i64 {
    number.min(MAX_SAFE_INTEGER).cast_signed()
}
