//! Parses and formats Kubernetes quantities (`k8s.io/apimachinery/pkg/api/resource`, `quantity.go`).

/// Parses a Kubernetes quantity into thousandths, rounded up: `1` is 1000, `500m` is 500. `None` if it is invalid,
/// negative or too large.
#[must_use]
pub fn parse(text: &str) -> Option<u128> {
    let end = text
        .find(|char: char| !char.is_ascii_digit() && char != '.')
        .unwrap_or(text.len());
    let (number, suffix) = text.split_at(end);
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    if part.contains('.') || number.len() > 20 || whole.len() + part.len() == 0 {
        return None;
    }
    let digits: u128 = format!("{whole}{part}").parse().ok()?;
    let position = |suffixes: &[&str]| i32::try_from(suffixes.iter().position(|known| *known == suffix)?).ok();
    // The suffix stands for 1024^binary × 10^decimal.
    let (binary, decimal) = if let Some(index) = position(&["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]) {
        (index.unsigned_abs(), 0)
    } else if let Some(index) = position(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"]) {
        (0, 3 * (index - 3))
    } else {
        let exponent = suffix.strip_prefix(['e', 'E'])?.parse().ok();
        (0, exponent.filter(|exponent| (-9..=18).contains(exponent))?)
    };
    let power: i32 = decimal + 3 - i32::try_from(part.len()).ok()?;
    let (digits, scale) = (
        digits.checked_mul(1024_u128.pow(binary))?,
        10_u128.pow(power.unsigned_abs()),
    );
    if power < 0 {
        Some(digits.div_ceil(scale))
    } else {
        digits.checked_mul(scale)
    }
}

/// Formats a CPU amount given in millicores.
#[must_use]
pub fn cpu(thousandths: u128) -> String {
    format!("{thousandths}m")
}

/// Formats a size given in thousandths of a byte.
#[must_use]
pub fn bytes(thousandths: u128) -> String {
    const MEBI: u128 = 1024 * 1024;
    let bytes = thousandths.div_ceil(1000);
    if bytes > 0 && bytes.is_multiple_of(MEBI) {
        format!("{}Mi", bytes / MEBI)
    } else {
        bytes.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            ("1500u", 2),
        ] {
            assert_eq!(parse(text), Some(thousandths), "{text}");
        }
        for text in [
            "",
            "-1",
            "Mi",
            "1 Gi",
            "1mi",
            "1.2.3",
            ".",
            "1e99",
            "1e",
            "99999999999999999999Ei",
            "ä",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn formatted_quantities_round_trip() {
        assert_eq!(cpu(250), "250m");
        assert_eq!(bytes(parse("64Mi").unwrap()), "64Mi");
        assert_eq!(bytes(parse("2Gi").unwrap()), "2048Mi");
        assert_eq!(bytes(parse("100M").unwrap()), "100000000");
        assert_eq!(bytes(0), "0");
    }
}
