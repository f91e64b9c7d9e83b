//! Assertions in the local output format of the Antithesis SDK, and the log lines into which trialnet turns them.
//!
//! The format is described at <https://antithesis.com/docs/using_antithesis/sdk/fallback/assert/>.

use serde::Deserialize;
use serde_json::Value;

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
    #[serde(default)]
    location: Value,
    #[serde(default)]
    details: Value,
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
    let events = serde_json::Deserializer::from_slice(json).into_iter::<Line>();
    events.filter_map(move |event| match event {
        Ok(event) => event.antithesis_assert.as_ref().map(describe),
        // The whole line is quoted, because a part of a secret would not be masked.
        Err(error) => Some(format!("{INVALID}{error}: {}", String::from_utf8_lossy(json).trim())),
    })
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
}
