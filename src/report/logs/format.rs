//! Reads the level and the time from a log line, without knowing which program wrote it.

/// The number of bytes at the start of a line in which its level and its timestamp are searched.
const HEADER_BYTES: usize = 80;
/// Time zones differ by multiples of this many milliseconds.
const QUARTER_HOUR: i64 = 15 * 60 * 1000;
/// The maximum length of a [`template`] in bytes.
const MAX_TEMPLATE: usize = 160;

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Debug,
    Info,
    Warning,
    Error,
    Fatal,
}

/// The names of each level. A letter counts only at the start of a line, as in CometBFT's `E[` and klog's `E0105`.
const LEVELS: [(Level, u8, &[&str]); 5] = [
    (Level::Debug, b'D', &["trace", "trc", "debug", "dbg", "dbug"]),
    (Level::Info, b'I', &["info", "inf", "notice"]),
    (Level::Warning, b'W', &["warning", "warn", "wrn"]),
    (Level::Error, b'E', &["error", "err", "eror"]),
    (
        Level::Fatal,
        b'F',
        &["crit", "critical", "fatal", "ftl", "panic", "panicked"],
    ),
];

fn header(line: &str) -> &str {
    &line[..line.floor_char_boundary(HEADER_BYTES)]
}

/// Returns the level that a line states, if any.
pub(super) fn parse_level(line: &str) -> Option<Level> {
    if let [letter, b'[' | b'0' | b'1', b'0'..=b'9', ..] = line.as_bytes()
        && let Some((level, ..)) = LEVELS.iter().find(|(_, own, _)| own == letter)
    {
        return Some(*level);
    }
    // The frames of a stack trace are indented, and may name a file such as `panic.go`.
    if line.starts_with(char::is_whitespace) {
        return None;
    }
    let field = line.starts_with('{').then(|| line.split_once("\"level\":")).flatten();
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || "/.(".contains(letter);
    let mut words = header(field.map_or(line, |(_, rest)| rest)).split(|letter| !is_in_word(letter));
    words.find_map(|word| {
        let has_name = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(word));
        LEVELS
            .iter()
            .find(|(.., names)| has_name(names))
            .map(|(level, ..)| *level)
    })
}

/// Returns the Unix time in milliseconds nearest to `near` that has the minutes, seconds and milliseconds of the line's
/// timestamp in some time zone. A timestamp needs the form `hh:mm:ss.fff`.
pub(super) fn parse_time(line: &str, near: i64) -> Option<i64> {
    const SHAPE: &[u8] = b"00:00:00.000";
    let fits = |(byte, shape): (&u8, &u8)| match shape {
        b'0' => byte.is_ascii_digit(),
        b'.' => matches!(byte, b'.' | b','),
        other => byte == other,
    };
    let mut windows = header(line).as_bytes().windows(SHAPE.len());
    let text = windows.find(|window| window.iter().zip(SHAPE).all(fits))?;
    let number = |digits: &[u8]| digits.iter().fold(0, |sum, digit| 10 * sum + i64::from(digit - b'0'));
    let in_hour = 60_000 * number(&text[3..5]) + 1000 * number(&text[6..8]) + number(&text[9..]);
    Some(near + (in_hour - near + QUARTER_HOUR / 2).rem_euclid(QUARTER_HOUR) - QUARTER_HOUR / 2)
}

/// Returns what all lines of one message have in common: their words, except those with a digit, such as timestamps,
/// heights, hashes and addresses.
pub(super) fn template(line: &str) -> String {
    let mut template = String::new();
    for word in line.split(|letter: char| !letter.is_alphanumeric()) {
        // A short hash may consist of letters alone.
        let is_hash = word.len() >= 4 && word.bytes().all(|byte| matches!(byte, b'A'..=b'F'));
        if !word.is_empty() && !is_hash && !word.bytes().any(|byte| byte.is_ascii_digit()) {
            template.extend([word, " "]);
        }
        if template.len() >= MAX_TEMPLATE {
            break;
        }
    }
    template
}

/// Returns a line without its leading timestamp and level, and with single spaces.
pub(super) fn strip_header(line: &str) -> String {
    let is_time = |word: &str| {
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        word.contains([':', '-', '/']) && 2 * digits >= word.len()
    };
    let is_level = |word: &str| word.len() <= 9 && !word.ends_with(':') && parse_level(word).is_some();
    let mut words = line.split_whitespace().skip_while(|word| is_time(word)).peekable();
    words.next_if(|word| is_level(word));
    itertools::join(words.skip_while(|word| is_time(word)), " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_of_common_formats() {
        for (line, level) in [
            ("E[2026-11-22|16:55:03.424] Stopping peer", Some(Level::Error)),
            ("I[2026-11-22|16:55:03.424] error is a word here", Some(Level::Info)),
            ("W1122 16:55:03.424000 1 main.go:3] slow", Some(Level::Warning)),
            ("4:55PM ERR failed to process module=state", Some(Level::Error)),
            ("WARN [11-22|16:55:03.424] Served error", Some(Level::Warning)),
            (r#"{"error":"none","level":"debug"}"#, Some(Level::Debug)),
            ("t=2026-11-22T16:55:03 level=info msg=error", Some(Level::Info)),
            ("panic: runtime error", Some(Level::Fatal)),
            ("thread 'main' panicked at src/main.rs:3:5:", Some(Level::Fatal)),
            ("runtime/debug.Stack()", None),
            ("panic({0x1, 0x2})", None),
            ("\t/usr/lib/go/src/runtime/panic.go:785 +0x132", None),
            ("", None),
        ] {
            assert_eq!(parse_level(line), level, "{line}");
        }
    }

    #[test]
    fn a_timestamp_is_read_in_any_time_zone() {
        let moment = 1_795_366_503_424;
        for line in [
            "I[2026-11-22|16:55:03.424] service start",
            "2026-11-22T22:40:03.424123+05:45  INFO something",
            "INFO [11-22|08:55:03.424] Imported",
            "2026-11-22 16:55:03,424 WARN",
        ] {
            assert_eq!(parse_time(line, moment + 70), Some(moment), "{line}");
        }
        for line in ["", "4:55PM INF x", "2026-11-22T16:55:03Z"] {
            assert_eq!(parse_time(line, moment), None, "{line}");
        }
    }

    #[test]
    fn a_template_keeps_only_the_constant_words() {
        let line = "I[2026-11-22|16:55:03.424] Timed out    dur=400ms height=5 hash=ABCD step=RoundStepPropose";
        assert_eq!(template(line), "I Timed out dur height hash step RoundStepPropose ");
        assert!(strip_header(line).starts_with("Timed out dur=400ms height=5"));
        assert_eq!(strip_header("4:55PM ERR error  in dial"), "error in dial");
        assert_eq!(strip_header("panic: no"), "panic: no");
    }
}
