//! Parses and formats Kubernetes quantities (`k8s.io/apimachinery/pkg/api/resource`, `quantity.go`).

use std::fmt;

use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive as _};

/// The number of billionths in one unit, which is a core or a byte.
const UNIT: u128 = 1_000_000_000;
const MILLI: u128 = UNIT / 1000;
const MEBI: u128 = UNIT << 20;

/// The longest text that is parsed. The time to convert a number grows with the square of its length.
const MAX_LENGTH: usize = 100;

/// A non-negative amount of a resource, such as `500m` of CPU or `64Mi` of memory. As in Kubernetes, it is exact to a
/// billionth, so that two spellings of one amount are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quantity {
    billionths: u128,
}

impl Quantity {
    /// The quantity `0`.
    pub const ZERO: Self = Self { billionths: 0 };

    /// Returns a number of thousandths, such as millicores.
    #[must_use]
    pub const fn millis(thousandths: u32) -> Self {
        Self {
            billionths: thousandths as u128 * MILLI,
        }
    }

    /// Returns a number of mebibytes.
    #[must_use]
    pub const fn mebibytes(mebibytes: u32) -> Self {
        Self {
            billionths: mebibytes as u128 * MEBI,
        }
    }

    /// Parses a decimal number with a binary suffix, a decimal suffix or an exponent, and rounds it up to a billionth.
    /// Returns `None` if it is invalid, negative or too large.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let suffix = text.trim_start_matches(|char: char| char.is_ascii_digit() || char == '.');
        let number = &text[..text.len() - suffix.len()];
        if text.len() > MAX_LENGTH || !number.contains(|char: char| char.is_ascii_digit()) {
            return None;
        }
        let number: BigDecimal = number.parse().ok()?;
        let billionths = number * parse_suffix(suffix)? * BigDecimal::from(UNIT);
        let billionths = billionths.with_scale_round(0, RoundingMode::Ceiling).to_u128()?;
        Some(Self { billionths })
    }

    /// Returns the number of thousandths, rounded up: 1000 for `1`, and 500 for `500m`.
    #[must_use]
    pub const fn thousandths(self) -> u128 {
        self.billionths.div_ceil(MILLI)
    }

    /// Returns the number of bytes, rounded up, and at most `u64::MAX`.
    #[must_use]
    pub fn bytes(self) -> u64 {
        u64::try_from(self.billionths.div_ceil(UNIT)).unwrap_or(u64::MAX)
    }

    /// Rounds up to a whole number, as a size in bytes needs.
    #[must_use]
    pub const fn ceil(self) -> Self {
        Self {
            billionths: self.billionths.div_ceil(UNIT).saturating_mul(UNIT),
        }
    }

    /// Returns `factor` times the quantity, saturating at the largest one.
    #[must_use]
    pub const fn times(self, factor: usize) -> Self {
        Self {
            billionths: self.billionths.saturating_mul(factor as u128),
        }
    }
}

/// Returns the factor that the suffix of a quantity stands for.
fn parse_suffix(suffix: &str) -> Option<BigDecimal> {
    if let Some(power) = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]
        .iter()
        .position(|known| *known == suffix)
    {
        return Some(BigDecimal::from(1_u64 << (10 * power)));
    }
    let exponent: i8 = match suffix {
        "n" => -9,
        "u" => -6,
        "m" => -3,
        "k" => 3,
        "M" => 6,
        "G" => 9,
        "T" => 12,
        "P" => 15,
        "E" => 18,
        _ => suffix.strip_prefix(['e', 'E'])?.parse().ok()?,
    };
    // The scale of a decimal is the number of digits after its point.
    Some(BigDecimal::new(1.into(), -i64::from(exponent)))
}

/// Writes whole mebibytes as `64Mi`, other whole numbers as `100`, and the rest as `500m`, rounded up.
impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.billionths > 0 && self.billionths.is_multiple_of(MEBI) {
            write!(f, "{}Mi", self.billionths / MEBI)
        } else if self.billionths.is_multiple_of(UNIT) {
            write!(f, "{}", self.billionths / UNIT)
        } else {
            write!(f, "{}m", self.thousandths())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quantity(text: &str) -> Quantity {
        Quantity::parse(text).unwrap()
    }

    #[test]
    fn quantities_parse_as_in_kubernetes() {
        for (text, thousandths) in [
            ("0", 0),
            ("2", 2_000),
            ("50m", 50),
            ("0.5", 500),
            (".5", 500),
            ("1.", 1_000),
            ("1.5Gi", 1_610_612_736_000),
            ("64Mi", 67_108_864_000),
            ("100M", 100_000_000_000),
            ("1k", 1_000_000),
            ("1e3", 1_000_000),
            ("1E3", 1_000_000),
            ("1E", 1_000_000_000_000_000_000_000),
            ("5e-1", 500),
            ("1n", 1),
            ("1e-30", 1),
            ("1500u", 2),
        ] {
            assert_eq!(quantity(text).thousandths(), thousandths, "{text}");
        }
        for text in [
            "",
            "-1",
            "Mi",
            "1 Gi",
            "1mi",
            "1MB",
            "1gi",
            "1.2.3",
            "1..",
            "..1",
            ".",
            "0x10",
            "1e99",
            "1e",
            "99999999999999999999Ei",
            "ä",
        ] {
            assert_eq!(Quantity::parse(text), None, "{text}");
        }
    }

    #[test]
    fn quantities_are_exact() {
        assert_eq!(quantity("700m"), quantity("0.7"));
        assert!(quantity("0.5m") < Quantity::millis(1));
        assert_eq!(quantity("1.1G").bytes(), 1_100_000_000);
        assert_eq!(quantity("1500m").bytes(), 2);
        assert_eq!(quantity("1500m").times(3).ceil(), quantity("5"));
    }

    #[test]
    fn formatted_quantities_round_trip() {
        for (text, formatted) in [
            ("250m", "250m"),
            ("64Mi", "64Mi"),
            ("2Gi", "2048Mi"),
            ("100M", "100000000"),
            ("0", "0"),
        ] {
            assert_eq!(quantity(text).to_string(), formatted);
            assert_eq!(quantity(formatted), quantity(text));
        }
    }
}
