//! Checks of single values: names, durations and numbers.

use std::ops::RangeInclusive;

use trialnet_model::Ms;
use trialnet_model::codes::scenario as code;

use super::reporter::Reporter;
use crate::diag::{Problem, did_you_mean};
use crate::names::suggest_name;
use crate::raw::read::At;

/// The longest duration that any key accepts.
pub(super) const MAX_DURATION: Ms = Ms::secs(24 * 60 * 60);

/// Maximum voting power of a node. The sum over all nodes stays below the chains' integer limits.
pub(super) const MAX_POWER: u64 = 1_000_000_000_000;

/// Default voting power of a validator, the same as in genesis files that CometBFT generates.
pub(super) const DEFAULT_POWER: u64 = 10;

impl Reporter<'_> {
    /// Returns `name` if it is one of `known`, and otherwise reports an unknown `what`.
    pub(crate) fn find_name<'k>(
        &mut self,
        code: &'static str,
        what: &str,
        name: &At<String>,
        known: impl Iterator<Item = &'k str> + Clone,
    ) -> Option<String> {
        if known.clone().any(|known| known == name.value) {
            return Some(name.value.clone());
        }
        let message = format!("unknown {what} `{name}`");
        let help = did_you_mean(name, known);
        self.reject(code, &name.at, message, "not defined", help)
    }

    /// Returns the component that `name` selects among the `known` ones, or the first without a name.
    pub(crate) fn find_component(&mut self, name: Option<&At<String>>, known: &[String]) -> Option<String> {
        let Some(name) = name else {
            return known.first().cloned();
        };
        self.find_name(code::UNKNOWN_VALUE, "component", name, known.iter().map(String::as_str))
    }

    /// Reports each of `texts` that is given, but blank.
    pub(crate) fn require_non_empty(&mut self, texts: &[&Option<At<String>>]) {
        for text in texts.iter().copied().flatten().filter(|text| text.trim().is_empty()) {
            let message = "this value must not be empty";
            let help = "set a value, or remove the key";
            self.report(code::OUT_OF_RANGE, &text.at, message, "empty", help);
        }
    }

    /// Returns whether `name` is a DNS-style label of at most `longest` characters. If not, reports an invalid `what`.
    pub(crate) fn check_name(&mut self, what: &str, name: &At<String>, longest: usize) -> bool {
        let valid = name.len() <= longest
            && name.starts_with(|first: char| first.is_ascii_lowercase())
            && !name.ends_with('-')
            && name
                .chars()
                .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-');
        if !valid {
            let better = suggest_name(name, longest);
            let mut help = format!(
                "use up to {longest} lower-case letters, digits and dashes, starting with a letter and not ending \
                     with a dash"
            );
            if !better.is_empty() {
                help = format!("{help}, for example `{better}`");
            }
            let shown: String = name.chars().take(60).collect();
            let message = format!("invalid {what} \"{shown}\"");
            self.report(code::BAD_NAME, &name.at, message, "invalid name", help);
        }
        valid
    }

    /// Checks that a value is within an inclusive range.
    pub(crate) fn in_range<T: Copy + PartialOrd + std::fmt::Display>(
        &mut self,
        given: &At<T>,
        name: &str,
        min: T,
        max: T,
    ) -> Option<T> {
        if (min..=max).contains(&given.value) {
            return Some(given.value);
        }
        let message = format!("`{name}` must be between {min} and {max}, found {given}");
        self.push(Problem::new(code::OUT_OF_RANGE, &given.at, message).label("out of range"));
        None
    }

    /// Returns `number` if it is in `min..=max`, and otherwise reports an error for the key `name`. Returns `None` if
    /// the number is absent or out of range.
    pub(crate) fn number_in_range<'k>(
        &mut self,
        number: impl Into<Option<&'k At<u64>>>,
        name: &str,
        min: u64,
        max: u64,
    ) -> Option<u64> {
        self.in_range(number.into()?, name, min, max)
    }

    /// Returns the number, or `default` if it is absent. Reports a number outside `range` and returns `None`.
    pub(crate) fn number_or(
        &mut self,
        number: &Option<At<u64>>,
        name: &str,
        range: RangeInclusive<u64>,
        default: u64,
    ) -> Option<u64> {
        let (min, max) = range.into_inner();
        number
            .as_ref()
            .map_or(Some(default), |number| self.in_range(number, name, min, max))
    }

    /// Returns the duration if it is in `min..=max`, and otherwise reports it. Returns `None` if it is absent.
    pub(crate) fn duration_in_range<'k>(
        &mut self,
        time: impl Into<Option<&'k At<Ms>>>,
        min: Ms,
        max: Ms,
    ) -> Option<Ms> {
        let time = time.into()?;
        self.in_range(time, self.text(&time.key), min, max)
    }

    /// Returns the duration, or `default` if it is absent. Reports a duration outside `range` and returns `None`.
    pub(crate) fn duration_or(&mut self, time: &Option<At<Ms>>, range: RangeInclusive<Ms>, default: Ms) -> Option<Ms> {
        let (min, max) = range.into_inner();
        time.as_ref()
            .map_or(Some(default), |time| self.duration_in_range(time, min, max))
    }

    /// Checks that a duration is between 1 ms and one day.
    pub(crate) fn positive_duration<'k>(&mut self, time: impl Into<Option<&'k At<Ms>>>) -> Option<Ms> {
        self.duration_in_range(time, Ms(1), MAX_DURATION)
    }
}
