//! Shortens, wraps and sanitizes text.

use std::fmt::Display;

use itertools::Itertools as _;

/// Formats an optional value after a prefix, such as ` on validator-0`; empty for `None`.
#[must_use]
pub fn prefixed(prefix: &str, value: Option<impl Display>) -> String {
    value.map(|value| format!("{prefix}{value}")).unwrap_or_default()
}

/// Returns the name of an enum value as written in scenario files and JSON; empty if it is not serialized as a string.
#[must_use]
pub fn keyword(value: &impl serde::Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(text)) => text,
        _ => String::new(),
    }
}

/// Truncates text to `width` characters, marking the cut with `…`. Removes escape sequences and control characters, so
/// that node output cannot corrupt the terminal.
#[must_use]
pub fn ellipsize(text: &str, width: usize) -> String {
    let text = strip_controls(text);
    if text.chars().count() <= width {
        return text;
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.truncate(short.trim_end().len());
    short.push('…');
    short
}

/// Removes escape sequences, and replaces control characters (including newlines) with spaces.
#[must_use]
pub fn strip_controls(text: &str) -> String {
    let text = anstream::adapter::strip_str(text).to_string();
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Wraps text to at most `lines` lines of `width` characters, at spaces where possible. Marks truncation with `…`.
#[must_use]
pub fn wrap(text: &str, width: usize, lines: usize) -> Vec<String> {
    // A word longer than a line, such as a hash or a path, is split anywhere, but others are not split at hyphens.
    let options = textwrap::Options::new(width)
        .word_separator(textwrap::WordSeparator::AsciiSpace)
        .word_splitter(textwrap::WordSplitter::NoHyphenation)
        .wrap_algorithm(textwrap::WrapAlgorithm::FirstFit);
    let paragraphs = text
        .lines()
        .map(|line| strip_controls(line).split_whitespace().join(" "));
    let text = paragraphs.filter(|paragraph| !paragraph.is_empty()).join("\n");
    let mut wrapped = textwrap::wrap(&text, options).into_iter().map(String::from);
    let mut shown = wrapped.by_ref().take(lines).collect_vec();
    let is_truncated = wrapped.next().is_some();
    if is_truncated && let Some(last) = shown.last_mut() {
        // Drop whole words until ` …` fits.
        while last.chars().count() + 2 > width
            && let Some(space) = last.rfind(' ')
        {
            last.truncate(space);
        }
        *last = ellipsize(&format!("{last} …"), width);
    }
    shown
}

/// Wraps text like [`wrap`], with `indent` spaces before each line. `width` includes the indentation.
#[must_use]
pub fn wrap_indented(text: &str, indent: usize, width: usize, lines: usize) -> Vec<String> {
    let lines = wrap(text, width - indent, lines).into_iter();
    lines.map(|line| format!("{:indent$}{line}", "")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_wraps_and_sanitizes_text() {
        assert_eq!(ellipsize("abcdef", 4), "abc…");
        assert_eq!(ellipsize("a\u{1b}[31mb\u{1b}[0m\tc\n", 9), "ab c ");
        assert_eq!(wrap("one two three", 7, 5), ["one two", "three"]);
        assert_eq!(wrap("one two three four", 7, 2), ["one two", "three …"]);
        assert_eq!(wrap("x 0123456789", 4, 9), ["x", "0123", "4567", "89"]);
        assert_eq!(wrap("first\nsecond", 20, 5), ["first", "second"]);
        assert_eq!(wrap("", 20, 5), [""]);
    }
}
