//! Inclusive bounds on a number. Expectations and the thresholds of a comparison are all tested here.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Returns whether `value` is within two inclusive bounds. A bound that is `None` admits every value.
#[must_use]
pub fn is_within<T: PartialOrd>(value: T, at_least: Option<T>, at_most: Option<T>) -> bool {
    at_least.is_none_or(|least| value >= least) && at_most.is_none_or(|most| value <= most)
}

/// The expected range of a count, such as a height.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The inclusive lower bound, if any.
    pub at_least: Option<u64>,
    /// The inclusive upper bound, if any.
    pub at_most: Option<u64>,
}

impl Bounds {
    /// Returns the bounds that admit only `value`.
    #[must_use]
    pub const fn exactly(value: u64) -> Self {
        Self {
            at_least: Some(value),
            at_most: Some(value),
        }
    }

    /// Describes the bounds, and a single value as only its number.
    #[must_use]
    pub fn to_short_string(self) -> String {
        match self.at_least {
            Some(only) if self.at_least == self.at_most => only.to_string(),
            _ => self.to_string(),
        }
    }

    /// Returns whether `value` is within the bounds.
    #[must_use]
    pub fn contains(self, value: u64) -> bool {
        is_within(value, self.at_least, self.at_most)
    }

    /// Tests a value that is only known to lie between `least` and `most`, inclusive. Returns `None` if some of those
    /// values are within the bounds and others are not.
    #[must_use]
    pub fn contains_uncertain(self, least: u64, most: u64) -> Option<bool> {
        if self.contains(least) && self.contains(most) {
            return Some(true);
        }
        let is_below = self.at_least.is_some_and(|bound| most < bound);
        let is_above = self.at_most.is_some_and(|bound| least > bound);
        if is_below || is_above {
            return Some(false);
        }
        None
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.at_least, self.at_most) {
            (Some(least), Some(most)) if least == most => write!(f, "exactly {least}"),
            (Some(least), Some(most)) => write!(f, "{least} to {most}"),
            (least, None) => write!(f, "at least {}", least.unwrap_or(0)),
            (None, Some(most)) => write!(f, "at most {most}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_TO_FOUR: Bounds = Bounds {
        at_least: Some(2),
        at_most: Some(4),
    };

    #[test]
    fn both_bounds_are_inclusive() {
        let results = [1, 2, 4, 5].map(|value| TWO_TO_FOUR.contains(value));
        assert_eq!(results, [false, true, true, false]);
        assert!(Bounds::default().contains(u64::MAX));
        assert!(is_within(f64::INFINITY, Some(-10.0), None));
    }

    #[test]
    fn an_uncertain_value_has_a_result_only_if_all_its_values_agree() {
        for (least, most, expected) in [
            (2, 4, Some(true)),
            (0, 1, Some(false)),
            (5, 9, Some(false)),
            (0, 2, None),
            (4, 5, None),
            (1, 5, None),
        ] {
            assert_eq!(
                TWO_TO_FOUR.contains_uncertain(least, most),
                expected,
                "{least}..={most}"
            );
        }
    }
}
