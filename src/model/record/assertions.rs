//! Assertions in the local output format of the Antithesis SDK, and the log lines into which trialnet turns them.
//!
//! The format is described at <https://antithesis.com/docs/using_antithesis/sdk/fallback/assert/>.

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

/// The environment variable with the path of the file to which the SDK writes.
pub const OUTPUT_VARIABLE: &str = "ANTITHESIS_SDK_LOCAL_OUTPUT";
/// The value of [`OUTPUT_VARIABLE`] that the supervisor and the command runner replace with a named pipe. It is a path,
/// so that a process which neither of them starts can still open it.
pub const OUTPUT_PLACEHOLDER: &str = "/dev/stdout";

/// The start of every log line about an assertion.
const PREFIX: &str = "trialnet: assertion ";
/// Precedes the message, location and details of a violated assertion.
pub const FAILED: &str = "trialnet: assertion failed: ";
/// Precedes the reason why assertions may be missing, such as a line that is not in the SDK's format.
pub const INVALID: &str = "trialnet: assertion invalid: ";
/// Precedes the message of an assertion that some run should reach.
pub const GOAL: &str = "trialnet: assertion is a goal: ";
/// Precedes the message of an assertion that was evaluated and true.
pub const REACHED: &str = "trialnet: assertion reached: ";
/// A part of the line that the Go SDK before 0.8 logs if its output is a pipe. It then reports nothing.
pub const OUTDATED_SDK: &str = "antithesis-sdk-go *] Failed to truncate file";
/// The texts whose lines are recorded for the judge.
pub const PATTERNS: [&str; 4] = [REACHED, FAILED, INVALID, OUTDATED_SDK];

#[derive(Deserialize)]
struct Line {
    antithesis_assert: Option<Assertion>,
}

#[derive(Deserialize)]
struct Assertion {
    assert_type: AssertType,
    message: String,
    condition: bool,
    /// `false` only declares the assertion.
    hit: bool,
    must_hit: bool,
    // These two are parsed separately, so that an unusual value in them cannot hide a violation.
    location: Option<Box<RawValue>>,
    details: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum AssertType {
    Always,
    Sometimes,
    Reachability,
}

/// Returns the log lines for the assertions in a line of the SDK's output. An SDK may write the line break separately,
/// so the events of concurrent processes can share a line.
pub fn to_log_lines(json: &[u8]) -> impl Iterator<Item = String> {
    let line = String::from_utf8_lossy(json);
    let strict = quote_non_finite_numbers(&line);
    let mut lines = Vec::new();
    for event in serde_json::Deserializer::from_str(&strict).into_iter::<Line>() {
        match event {
            Ok(event) => lines.extend(event.antithesis_assert.as_ref().map(describe)),
            // The whole line is quoted, because a part of a secret would not be masked.
            Err(error) => lines.push(format!("{INVALID}{error}: {}", line.trim())),
        }
    }
    lines.into_iter()
}

/// Turns `NaN`, `-Infinity`, `+Inf` and the like into strings. JSON has no such numbers, but many programs write them.
fn quote_non_finite_numbers(json: &str) -> String {
    let mut strict = String::new();
    let mut in_string = false;
    let mut is_escaped = false;
    let is_delimiter = |char: char| !char.is_ascii_alphanumeric() && !"+-.".contains(char);
    for piece in json.split_inclusive(is_delimiter) {
        let word = piece.trim_end_matches(is_delimiter);
        let delimiter = &piece[word.len()..];
        if !in_string && word.parse().is_ok_and(|number: f64| !number.is_finite()) {
            strict.extend(["\"", word, "\"", delimiter]);
        } else {
            strict.push_str(piece);
        }
        is_escaped &= word.is_empty();
        in_string ^= delimiter == "\"" && !is_escaped;
        is_escaped = delimiter == "\\" && !is_escaped;
    }
    strict
}

/// Returns null for a value that is missing or cannot be represented.
fn parse_or_null(raw: Option<&RawValue>) -> Value {
    raw.and_then(|raw| serde_json::from_str(raw.get()).ok())
        .unwrap_or_default()
}

fn describe(assertion: &Assertion) -> String {
    let Assertion {
        condition,
        must_hit,
        location,
        details,
        ..
    } = assertion;
    let message = assertion.message.replace(char::is_control, " ");
    let (is_true, is_required) = match assertion.assert_type {
        AssertType::Always => (*condition, true),
        AssertType::Sometimes => (*condition, false),
        AssertType::Reachability => (*must_hit, true),
    };
    if assertion.hit && is_true {
        format!("{REACHED}{message}")
    } else if assertion.hit && is_required {
        let location = parse_or_null(location.as_deref());
        let details = parse_or_null(details.as_deref());
        let location = (location["file"].as_str()).map(|file| format!("; at {file}:{}", location["begin_line"]));
        let details = (!details.is_null()).then(|| format!("; details: {details}"));
        format!(
            "{FAILED}{message}{}{}",
            location.unwrap_or_default(),
            details.unwrap_or_default()
        )
    } else if *must_hit {
        format!("{GOAL}{message}")
    } else {
        format!("{PREFIX}declared: {message}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_false_always_and_a_reached_unreachable_fail() {
        for (kind, hit, must_hit, condition, prefix) in [
            ("always", true, true, false, FAILED),
            ("always", true, false, false, FAILED),
            ("always", true, true, true, REACHED),
            ("always", false, true, false, GOAL),
            ("sometimes", true, true, false, GOAL),
            ("sometimes", true, true, true, REACHED),
            ("reachability", true, true, true, REACHED),
            ("reachability", true, false, false, FAILED),
            ("reachability", false, false, false, "trialnet: assertion declared"),
            ("often", true, true, true, INVALID),
        ] {
            let json = serde_json::json!({ "antithesis_assert": {
                "assert_type": kind, "hit": hit, "must_hit": must_hit, "condition": condition, "message": "m",
            }});
            let lines: Vec<_> = to_log_lines(json.to_string().as_bytes()).collect();
            assert!(lines.len() == 1 && lines[0].starts_with(prefix), "{json}: {lines:?}");
        }
        assert_eq!(to_log_lines(br#"{"antithesis_setup": {}}"#).count(), 0);
    }

    #[test]
    fn unusual_details_do_not_hide_a_violation() {
        let nested = "[".repeat(200) + &"]".repeat(200);
        for (details, shown) in [
            (&br#"{"ratio": NaN}"#[..], r#"; details: {"ratio":"NaN"}"#),
            (
                b"[-Infinity,+Inf,-nan,1e999,1.5]",
                r#"; details: ["-Infinity","+Inf","-nan","1e999",1.5]"#,
            ),
            (
                br#"["a \" NaN \n", "\\", NaN]"#,
                r#"; details: ["a \" NaN \n","\\","NaN"]"#,
            ),
            (b"\"\xff\"", "; details: \"\u{fffd}\""),
            (br#""\ud800""#, ""),
            (nested.as_bytes(), ""),
        ] {
            let fields = br#""assert_type": "always", "message": "m", "hit": true, "must_hit": true"#;
            let start = br#"{"antithesis_assert": {"condition": false, "details": "#;
            let json = [start, details, b", ", fields, b"}}"].concat();
            assert_eq!(Vec::from_iter(to_log_lines(&json)), [format!("{FAILED}m{shown}")]);
        }
    }
}
