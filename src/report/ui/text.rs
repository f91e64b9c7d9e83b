//! Keeps the text of a node, a command or a file from acting on the terminal or the CI service that shows it.

use std::borrow::Cow;
use std::fmt::Write as _;

use anstream::adapter::strip_str;

/// The texts with which GitHub Actions, Azure Pipelines and TeamCity begin a command anywhere in a line.
const COMMAND_MARKERS: [&str; 3] = ["##[", "##vso[", "##teamcity["];

/// Returns `text` without escape sequences other than colors, with its other control characters escaped, and with a
/// space in each marker of a CI command.
pub(super) fn disarm(text: &str) -> Cow<'_, str> {
    if !text.contains(is_control) && !text.contains("::") && !text.contains("##") {
        return text.into();
    }
    let lines: Vec<String> = text.split('\n').map(disarm_line).collect();
    lines.join("\n").into()
}

/// Like [`disarm`], for a JSON document, whose values do not change.
pub(super) fn disarm_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for char in json.chars() {
        if is_control(char) {
            write!(escaped, "\\u{:04x}", u32::from(char)).expect("a string accepts any text");
        } else {
            escaped.push(char);
        }
    }
    for marker in COMMAND_MARKERS {
        escaped = escaped.replace(marker, &marker.replace('[', "\\u005b"));
    }
    escaped
}

/// Puts a space into each marker with which a CI command can begin in the middle of a line.
fn break_markers(text: &str) -> String {
    let mut text = text.to_owned();
    for marker in COMMAND_MARKERS {
        text = text.replace(marker, &marker.replace('[', " ["));
    }
    text
}

fn disarm_line(line: &str) -> String {
    let line = keep_only_colors(line.trim_suffix('\r'));
    // Colors are removed in a CI log, so one must not hide a command here.
    let plain = strip_str(&line).to_string();
    if is_workflow_command(&plain) {
        return break_markers(&plain.replacen("::", ": :", 1));
    }
    if COMMAND_MARKERS.iter().any(|marker| plain.contains(marker)) {
        return break_markers(&plain);
    }
    line
}

/// Returns whether GitHub Actions takes the line for a command, `::NAME PROPERTIES::MESSAGE`.
fn is_workflow_command(line: &str) -> bool {
    let Some(rest) = line.trim_start().strip_prefix("::") else {
        return false;
    };
    rest.starts_with(|first: char| first.is_ascii_alphabetic()) && rest.contains("::")
}

fn keep_only_colors(line: &str) -> String {
    let mut kept = String::with_capacity(line.len());
    let mut copied = 0;
    for (start, _) in line.match_indices("\x1b[") {
        if let Some(length) = color_length(&line[start..]) {
            push_plain(&mut kept, &line[copied..start]);
            kept += &line[start..start + length];
            copied = start + length;
        }
    }
    push_plain(&mut kept, &line[copied..]);
    kept
}

/// Returns the length of the escape sequence with which `text` begins, if it sets a color or a style that leaves the
/// text visible.
fn color_length(text: &str) -> Option<usize> {
    let rest = &text[2..];
    let end = rest.find(|char: char| !char.is_ascii_digit() && char != ';')?;
    let conceals = rest[..end].split(';').any(|code| code.parse() == Ok(8));
    (rest[end..].starts_with('m') && !conceals).then_some(end + 3)
}

fn push_plain(kept: &mut String, text: &str) {
    for char in strip_str(text).flat_map(str::chars) {
        if is_control(char) {
            kept.extend(char.escape_default());
        } else {
            kept.push(char);
        }
    }
}

/// Returns whether a character moves the cursor, begins an escape sequence or reverses the direction of text.
fn is_control(char: char) -> bool {
    let is_layout = matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_layout || char.is_control() && char != '\n' && char != '\t'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_control_characters_become_text() {
        for (text, shown) in [
            ("a\n   ::error::b", "a\n   : :error::b"),
            (":\x1b[0m:add-mask::b", ": :add-mask::b"),
            ("::warning file=a::b", ": :warning file=a::b"),
            ("50%\r::warning::b\r\nc", "50%\\r::warning::b\nc"),
            (
                "a ##[error]b ###vso[task.complete]",
                "a ## [error]b ###vso [task.complete]",
            ),
            ("a\u{9b}2J\u{202e}", "a\\u{9b}2J\\u{202e}"),
            ("\x1b]52;c;YQ==\x07a\x1b[2J\x1b[8mb\x08", "ab"),
        ] {
            assert_eq!(disarm(text), shown);
        }
    }

    #[test]
    fn ordinary_text_stays() {
        for text in [
            "::1\tlocalhost",
            "std::fmt::Debug",
            "## Title",
            "\x1b[1;31mred\x1b[0m é",
        ] {
            assert_eq!(disarm(text), text);
        }
    }

    #[test]
    fn json_keeps_its_values() {
        let value = serde_json::json!(["##[error]\u{9b}\n::error::a"]);
        let shown = disarm_json(&serde_json::to_string_pretty(&value).unwrap());
        assert!(!shown.contains("##[") && !shown.contains('\u{9b}'), "{shown}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&shown).unwrap(), value);
    }
}
