//! Numbers that are compared, added and subtracted without rounding.
//!
//! A JSON [`Value`] holds only 64-bit numbers. Any other number is therefore kept as a string, from the response or the
//! scenario that has it to the comparison.

use std::fmt;

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use serde_json::Value;

/// The largest distance between the decimal point and a number's last digit. It limits the memory that a sum needs.
const MAX_SCALE: u64 = 100_000;

/// A decimal number of any precision, or an infinity. The default is zero.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Number(Extended);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extended {
    NegativeInfinity,
    Finite(BigDecimal),
    Infinity,
}

impl Number {
    /// Parses a decimal number with an optional exponent, a `0x` integer or an infinity. NaN is not a number.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(digits) = text.strip_prefix("0x") {
            let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            let integer = BigInt::parse_bytes(digits.as_bytes(), 16).filter(|_| is_hex)?;
            return Some(Self(Extended::Finite(integer.into())));
        }
        // This also checks the syntax, because `BigDecimal` accepts more, such as underscores.
        let rounded = text.parse::<f64>().ok().filter(|rounded| !rounded.is_nan())?;
        Some(Self(match text.contains(|char: char| char.is_ascii_digit()) {
            true => {
                let exact: BigDecimal = text.parse().ok()?;
                (exact.fractional_digit_count().unsigned_abs() <= MAX_SCALE).then_some(Extended::Finite(exact))?
            }
            false if rounded < 0.0 => Extended::NegativeInfinity,
            false => Extended::Infinity,
        }))
    }

    /// Returns the sum; `None` for infinities of opposite signs.
    #[must_use]
    pub fn checked_add(&self, other: &Self) -> Option<Self> {
        match (&self.0, &other.0) {
            (Extended::Finite(a), Extended::Finite(b)) => Some(Self(Extended::Finite(a + b))),
            (Extended::Finite(_), _) => Some(other.clone()),
            (_, Extended::Finite(_)) => Some(self.clone()),
            _ => (self == other).then(|| self.clone()),
        }
    }

    /// Returns the difference; `None` for infinities of the same sign.
    #[must_use]
    pub fn checked_sub(&self, other: &Self) -> Option<Self> {
        self.checked_add(&Self(match &other.0 {
            Extended::NegativeInfinity => Extended::Infinity,
            Extended::Finite(number) => Extended::Finite(-number),
            Extended::Infinity => Extended::NegativeInfinity,
        }))
    }

    /// Returns the sum of `terms` as a JSON string, which is `"NaN"` if a term is `None` or the sum is undefined.
    pub fn sum(terms: impl IntoIterator<Item = Option<Self>>) -> Value {
        let sum = (terms.into_iter()).try_fold(Self::default(), |sum, term| sum.checked_add(&term?));
        sum.map_or_else(|| "NaN".into(), |sum| sum.to_string().into())
    }
}

impl Default for Number {
    fn default() -> Self {
        Self(Extended::Finite(BigDecimal::default()))
    }
}

/// Writes all digits without an exponent or trailing zeros, or `inf` or `-inf`.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Extended::NegativeInfinity => f.write_str("-inf"),
            Extended::Finite(number) => number.normalized().write_plain_string(f),
            Extended::Infinity => f.write_str("inf"),
        }
    }
}

/// Returns whether `text` is a number in the syntax of JSON or TOML that a [`Value`] would round.
#[must_use]
pub fn would_round(text: &str) -> bool {
    if !text.ends_with(|char: char| char.is_ascii_digit()) {
        return false;
    }
    match serde_json::from_str::<serde_json::Number>(text.trim_start_matches('+')) {
        Ok(stored) => significant_digits(&stored.to_string()) != significant_digits(text),
        Err(_) => text.parse().is_ok_and(f64::is_infinite),
    }
}

/// Returns the digits of a decimal number, without its exponent and without leading and trailing zeros.
#[must_use]
pub fn significant_digits(text: &str) -> String {
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['+', '-', '.'], "").trim_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(text: &str) -> Number {
        Number::parse(text).unwrap()
    }

    #[test]
    fn numbers_are_ordered_exactly_in_every_notation() {
        let (below_max, max) = (format!("0x{}e", "f".repeat(63)), format!("0x{}", "f".repeat(64)));
        let ascending = [
            "-Inf",
            "-1.000000000000000001",
            "-1",
            "0",
            "1e-400",
            ".5",
            "1.",
            "1000000000000000001e-18",
            "1.000000000000000002",
            &below_max,
            &max,
            "1E+400",
            "+Inf",
        ];
        assert!(ascending.map(number).is_sorted_by(|a, b| a < b));
        for sixteen in ["0x10", "+16.000", "1.6e1", "016"] {
            assert_eq!(number(sixteen), number("16"));
            assert_eq!(number(sixteen).to_string(), "16");
        }
        assert_eq!(number("-0.0"), Number::default());
        for text in ["", "NaN", "0x", "0x-1", "0x1_0", "1_0", "1.2.3", "1e999999999"] {
            assert_eq!(Number::parse(text), None, "{text}");
        }
    }

    #[test]
    fn sums_are_exact() {
        for (terms, sum) in [
            (["0.1", "0.2"], "0.3"),
            (["1e21", "1"], "1000000000000000000001"),
            (["1.5", "-1.5"], "0"),
            (["inf", "1"], "inf"),
            (["inf", "-inf"], "NaN"),
            (["NaN", "1"], "NaN"),
        ] {
            assert_eq!(Number::sum(terms.map(Number::parse)), sum);
        }
    }

    #[test]
    fn only_numbers_that_lose_digits_would_be_rounded() {
        for text in ["1.0000000000000001", "18446744073709551617", "1e400", "-1e-400"] {
            assert!(would_round(text), "{text}");
        }
        for text in [
            "0.1",
            "+1.10",
            "-0.0",
            "1e21",
            "18446744073709551615",
            "inf",
            "0x10",
            "1.2.3",
        ] {
            assert!(!would_round(text), "{text}");
        }
    }
}
