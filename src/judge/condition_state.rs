//! The result of testing a condition once.

/// What one observation says about a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConditionState {
    Holds,
    Fails,
    /// The condition can no longer become true.
    Impossible,
    /// The response lacks a value that can be tested. That meets no condition, and is no evidence for `never` either.
    NoValue,
}

impl From<bool> for ConditionState {
    fn from(holds: bool) -> Self {
        if holds { Self::Holds } else { Self::Fails }
    }
}
