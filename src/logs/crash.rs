//! Finds the cause of a crash in the output of a process.
//!
//! Runtimes print the cause first and the stack trace after it, so the last lines of a log rarely explain an exit.
//! [`ExitLog`] discards stack frames as it reads, which keeps the cause near the end however long the trace is, and
//! then matches the remaining lines against a table of patterns. To support another runtime, add a row to that table
//! and a sample of its output to `fixtures/crashes`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::LazyLock;

use regex::bytes::{RegexSet, RegexSetBuilder};
use trialnet_model::plan::command::ExecOutput;

/// How many of a log's last lines are reported verbatim.
const TAIL_LINES: usize = 20;
/// A [`Kind::Crash`] line is ignored if about this many log lines, not counting stack frames, come after it.
const CRASH_DISTANCE: usize = 200;
/// A [`Kind::Error`] line is ignored if more than this many log lines, not counting stack frames, come after it.
const ERROR_DISTANCE: usize = 30;
/// How many consecutive indented lines are kept: enough for a nested message, but not for a stack trace.
const INDENTED_LINES: usize = 4;
/// The length in bytes above which a log line loses its middle. A wrapped error states its cause at its end.
const LINE_BYTES: usize = 2048;
/// How many characters at the start and at the end of a long message are quoted as a cause.
const MESSAGE_START: usize = 200;
const MESSAGE_END: usize = 400;
/// The most lines that the message of a Go panic may have.
const PANIC_LINES: usize = 1000;
const GO_PANIC: &[u8] = b"panic: ";
const ELLIPSIS: &str = " … ";
/// How many bytes at the end of a log file are searched for the cause of a crash. The next larger size is tried only if
/// the smaller one held too few lines other than stack frames.
const SUFFIX_BYTES: [u64; 3] = [128 << 10, 4 << 20, 64 << 20];

/// What a log line that matches a pattern reports. A crash explains an exit more reliably than an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The runtime is aborting the process or one of its threads.
    Crash,
    /// The application reports an error.
    Error,
}

/// Where the cause of a crash is, relative to the log line that matches a pattern.
#[derive(Clone, Copy)]
enum Message {
    /// The cause is on the matching line.
    Line,
    /// The cause is on the matching line and the next one.
    LineAndNext,
    /// The cause is on the next line that is not indented.
    NextUnindented,
}

use Kind::{Crash, Error};
use Message::{Line, LineAndNext, NextUnindented};

/// Patterns for the log lines that state why a process exited. The first row that matches a line applies.
const PATTERNS: &[(&str, Kind, Message)] = &[
    // Go
    (r"^(panic|fatal error): |^SIG[A-Z]+: ", Crash, Line),
    (r"^flag provided but not defined: ", Error, Line),
    // Cosmos SDK binaries log their error after the usage text.
    (r" ERR failure when running app ", Error, Line),
    // Rust
    (r"[Tt]hread '.* panicked at .*:$", Crash, LineAndNext),
    (r"[Tt]hread '.* (panicked at|has overflowed its stack)", Crash, Line),
    (r"^memory allocation of \d+ bytes failed", Crash, Line),
    // Node.js marks the source of an uncaught exception with carets.
    (r"^\s*\^+$", Error, NextUnindented),
    (r"^FATAL ERROR: ", Crash, Line),
    // Java
    (r"^Exception in thread |^#  SIG[A-Z]+ ", Crash, Line),
    (r"^Error occurred during initialization of ", Crash, LineAndNext),
    // Python
    (r"^Traceback \(most recent call last\):$", Error, NextUnindented),
    // C and C++
    (r"^terminate called after throwing ", Crash, LineAndNext),
    (r": Assertion .* failed\.$", Crash, Line),
    // The dynamic loaders of glibc and musl
    (
        r": (error while loading shared libraries|symbol lookup error): ",
        Crash,
        Line,
    ),
    (
        r": version `.*' not found|^Error (loading shared library|relocating) ",
        Crash,
        Line,
    ),
    // Any language: `Error: …`, `Fatal: …`, `TypeError [CODE]: …`, `java.io.IOException: …`, `Caused by: …`
    (r"(?i)^(error|fatal|caused by):$", Error, LineAndNext),
    (
        r"(?i)^([\w.$]*(error|exception)( \[\w+\])?|fatal( \w+ error)?|caused by): ",
        Error,
        Line,
    ),
    // The fatal level of structured loggers
    (
        r#"(^|[\s\[])(FATAL|FTL|CRIT|CRITICAL)[\s\]:]|level"?[=:]"?(fatal|crit)"#,
        Error,
        Line,
    ),
];

static MATCHER: LazyLock<RegexSet> = LazyLock::new(|| {
    let mut builder = RegexSetBuilder::new(PATTERNS.iter().map(|(pattern, ..)| pattern));
    builder.unicode(false).build().expect("the patterns are valid")
});

/// The text that introduces the cause of a crash in a finding's message.
pub const CAUSE_LABEL: &str = "; cause: ";
/// The text that introduces a fatal error from a node's log in a finding's message.
pub const FATAL_LINE_LABEL: &str = "; log: ";

/// The last lines of a process's output, kept to explain why the process exited. Memory use is bounded.
#[derive(Clone, Debug, Default)]
pub struct ExitLog {
    /// The last complete lines of the output, at most [`TAIL_LINES`].
    tail: VecDeque<Vec<u8>>,
    /// The last complete lines that are neither blank nor stack frames.
    messages: VecDeque<Vec<u8>>,
    /// The last line of the output, while its newline has not arrived.
    partial: Vec<u8>,
    /// How many more consecutive indented lines may be added to `messages` before the rest is skipped as a stack trace.
    indented_left: usize,
    /// The message of a Go panic on one line, and its number of lines, until its stack trace begins.
    panic: Option<(Vec<u8>, usize)>,
    /// A cause of the exit that is known without the output.
    external_cause: Option<String>,
}

impl ExitLog {
    /// Creates a log from the complete output of a process.
    #[must_use]
    pub fn from_bytes(output: &[u8]) -> Self {
        let mut log = Self::default();
        log.push(output);
        log
    }

    /// Reads the end of a file, ignoring everything before the byte offset `from`.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn from_file(path: &Path, from: u64) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let end = file.metadata()?.len();
        let mut log = Self::default();
        let mut buffer = vec![0; 64 << 10];
        for size in SUFFIX_BYTES {
            let start = end.saturating_sub(size).max(from);
            file.seek(SeekFrom::Start(start))?;
            let mut suffix = (&file).take(end.saturating_sub(start));
            log = Self::default();
            while let count @ 1.. = suffix.read(&mut buffer)? {
                log.push(&buffer[..count]);
            }
            if start == from || log.messages.len() == CRASH_DISTANCE {
                break;
            }
        }
        Ok(log)
    }

    /// Appends output. Chunks may end anywhere.
    pub fn push(&mut self, mut output: &[u8]) {
        while !output.is_empty() {
            let chunk = output;
            // Reading from a slice cannot fail.
            let chunk = &chunk[..output.skip_until(b'\n').unwrap_or_default()];
            append_bounded(&mut self.partial, chunk);
            if chunk.last() == Some(&b'\n') {
                self.end_line();
            }
        }
    }

    /// Joins the lines of a Go panic, which end at its stack trace.
    fn follow_panic(&mut self) {
        let line = self.partial.trim_ascii();
        if self.partial.starts_with(GO_PANIC) {
            self.panic = Some((line.to_vec(), 1));
        } else if line.starts_with(b"goroutine ") {
            if let Some((message, 2..=PANIC_LINES)) = self.panic.take() {
                if let Some(first) = self.messages.iter().rposition(|line| line.starts_with(GO_PANIC)) {
                    self.messages.truncate(first);
                }
                push_bounded(&mut self.messages, CRASH_DISTANCE, &message);
            }
        } else if let Some((message, lines @ ..=PANIC_LINES)) = &mut self.panic
            && !line.is_empty()
            && !line.starts_with(b"[signal ")
            && !line.starts_with(GO_PANIC)
        {
            append_bounded(message, &[b" ", line].concat());
            *lines += 1;
        }
    }

    fn end_line(&mut self) {
        self.follow_panic();
        let line = self.partial.trim_ascii_end();
        match line.first() {
            None => {}
            Some(b' ' | b'\t') if self.indented_left == 0 => {}
            Some(b' ' | b'\t') => {
                self.indented_left -= 1;
                push_bounded(&mut self.messages, CRASH_DISTANCE, line);
            }
            // A message such as `Corrupt(7)` looks like a call, but follows a line that introduces it.
            Some(_) if is_go_frame(line) && !self.messages.back().is_some_and(|last| last.ends_with(b":")) => {}
            Some(_) => {
                self.indented_left = INDENTED_LINES;
                push_bounded(&mut self.messages, CRASH_DISTANCE, line);
            }
        }
        push_bounded(&mut self.tail, TAIL_LINES, line);
        self.partial.clear();
    }

    /// Returns a copy of the log in which a last line without a newline counts as complete.
    fn terminated(&self) -> Self {
        let mut log = self.clone();
        if !log.partial.is_empty() {
            log.end_line();
        }
        log
    }

    /// Returns the last 20 lines.
    #[must_use]
    pub fn tail(&self) -> Vec<String> {
        let lines = self.terminated().tail.into_iter();
        lines.map(String::from_utf8_lossy_owned).collect()
    }

    /// Returns the log line that states why the process exited, without escape sequences; `None` if no line does.
    ///
    /// One failure often causes others, so the result may join two lines with ` | `: the first line that reports a
    /// crash, and the last line that reports a crash or an error.
    #[must_use]
    pub fn cause(&self) -> Option<String> {
        let plain = |line: &Vec<u8>| {
            let text = String::from_utf8_lossy(line);
            anstream::adapter::strip_str(&text).to_string().trim_end().to_owned()
        };
        let lines: Vec<String> = self.terminated().messages.iter().map(plain).collect();
        let found: Vec<(Kind, String)> = (0..lines.len()).filter_map(|at| cause_at(&lines[at..])).collect();
        let (_, last) = found.last()?;
        Some(match found.iter().find(|(kind, _)| *kind == Crash) {
            Some((_, first)) if first != last => format!("{first} | {last}"),
            _ => last.clone(),
        })
    }

    /// Sets a cause of the exit that the output cannot show, such as an OOM kill.
    pub fn set_external_cause(&mut self, cause: String) {
        self.external_cause = Some(cause);
    }

    /// Returns the external cause, or else [`Self::cause`] unless `signal` is SIGKILL: a process cannot log why it
    /// received that signal.
    #[must_use]
    pub fn cause_of_exit(&self, signal: Option<i32>) -> Option<String> {
        let logged = || self.cause().filter(|_| signal != Some(nix::libc::SIGKILL));
        self.external_cause.clone().or_else(logged)
    }

    /// Returns the cause, or else the last lines, as a suffix for a message about the exit. Empty if there was no
    /// output.
    #[must_use]
    pub fn explanation(&self) -> String {
        explanation(self.cause().as_deref(), &self.tail())
    }
}

/// Returns whether a runtime aborts the process with this log line, as in a panic.
#[must_use]
pub fn is_crash_line(line: &str) -> bool {
    let first = MATCHER.matches(line.as_bytes()).iter().next();
    first.is_some_and(|row| PATTERNS[row].1 == Crash)
}

/// The text that introduces the last lines of a log in a finding's message.
pub const TAIL_LABEL: &str = "; its last lines: ";

/// Formats `cause`, or else the last five lines of `tail`, as a suffix for a message about an exit.
#[must_use]
pub fn explanation(cause: Option<&str>, tail: &[String]) -> String {
    // A process may survive an error and exit for another reason, which its last line then tends to state.
    let may_be_unrelated = |cause: &str, last: &str| {
        let kind = MATCHER.matches(cause.as_bytes()).iter().next().map(|at| PATTERNS[at].1);
        let last = anstream::adapter::strip_str(last).to_string();
        kind == Some(Error) && !last.starts_with([' ', '\t']) && !cause.contains(last.trim())
    };
    match (cause, tail) {
        (Some(cause), [.., last]) if may_be_unrelated(cause, last) => {
            format!("{CAUSE_LABEL}{cause} | last line: {last}")
        }
        (Some(cause), _) => format!("{CAUSE_LABEL}{cause}"),
        (None, []) => String::new(),
        (None, _) => {
            let lines = tail[tail.len().saturating_sub(5)..].join(" | ");
            // A program may end its last message with an empty line.
            format!("{TAIL_LABEL}{}", lines.trim_end_matches(" | "))
        }
    }
}

/// Returns the kind and text of the cause that `lines[0]` reports, if that line matches one of the crash patterns.
/// `lines` must extend to the end of the log.
fn cause_at(lines: &[String]) -> Option<(Kind, String)> {
    let (line, rest) = lines.split_first()?;
    let (_, kind, message) = PATTERNS[MATCHER.matches(line.as_bytes()).iter().next()?];
    if kind == Error && rest.len() > ERROR_DISTANCE {
        return None;
    }
    let text = match (message, rest.first()) {
        (LineAndNext, Some(next)) => format!("{line} {}", next.trim()),
        (Line | LineAndNext, _) => line.clone(),
        (NextUnindented, _) => rest.iter().find(|line| !line.starts_with([' ', '\t']))?.clone(),
    };
    Some((kind, shorten(text)))
}

/// Removes the middle of a long message.
fn shorten(mut text: String) -> String {
    let start = text.char_indices().nth(MESSAGE_START);
    let end = text.char_indices().nth_back(MESSAGE_END - 1);
    if let Some(((start, _), (end, _))) = start.zip(end)
        && start < end
    {
        text.replace_range(start..end, ELLIPSIS);
    }
    text
}

/// Appends `bytes` to `line`, and removes the middle of a line that exceeds [`LINE_BYTES`].
fn append_bounded(line: &mut Vec<u8>, bytes: &[u8]) {
    line.extend_from_slice(bytes);
    if line.len() > LINE_BYTES {
        let kept = (LINE_BYTES - ELLIPSIS.len()) / 2;
        line.splice(kept..line.len() - kept, ELLIPSIS.bytes());
    }
}

/// Returns whether an unindented line is part of a Go stack trace. Other runtimes indent their stack frames.
fn is_go_frame(line: &[u8]) -> bool {
    let is_call = || line.iter().find(|byte| matches!(byte, b' ' | b'(')) == Some(&b'(');
    line.ends_with(b")") && is_call()
        || line.starts_with(b"goroutine ")
        || line.starts_with(b"created by ")
        || line.starts_with(b"...")
}

/// Appends `line` to `lines`. If `lines` is at `capacity`, removes the oldest line and reuses its allocation.
fn push_bounded(lines: &mut VecDeque<Vec<u8>>, capacity: usize, line: &[u8]) {
    let evicted = if lines.len() == capacity {
        lines.pop_front()
    } else {
        None
    };
    let mut slot = evicted.unwrap_or_default();
    slot.clear();
    slot.extend_from_slice(line);
    lines.push_back(slot);
}

/// Returns the line that states why a command failed, or else its last lines, as a suffix for a message. Empty if there
/// was no output. Standard error takes precedence.
#[must_use]
pub fn explain_output(output: &ExecOutput) -> String {
    let logs = [&output.stderr, &output.stdout].map(|text| ExitLog::from_bytes(text.as_bytes()));
    let tail = logs.iter().map(ExitLog::tail).find(|tail| !tail.is_empty());
    explanation(
        logs.iter().find_map(ExitLog::cause).as_deref(),
        &tail.unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files in `fixtures/crashes`, which real programs printed, and their causes.
    const SAMPLES: &[(&str, &str)] = &[
        (
            "cometbft-error",
            "ERROR: failed to create node: error reading GenesisDoc at c/config/genesis.json: unexpected end of JSON \
             input",
        ),
        ("geth-fatal", "Fatal: open nothing.toml: no such file or directory"),
        ("go-fatal-error", "fatal error: concurrent map writes"),
        (
            "go-nil-pointer",
            "panic: runtime error: invalid memory address or nil pointer dereference",
        ),
        ("go-signal", "SIGABRT: abort"),
        (
            "java-exception",
            "Exception in thread \"main\" java.lang.IllegalStateException: cannot load the genesis | \
          Caused by: java.lang.NumberFormatException: For input string: \"soon\"",
        ),
        (
            "java-vm",
            "Error occurred during initialization of VM Too small maximum heap",
        ),
        (
            "loader-library",
            "./noded: error while loading shared libraries: librocksdb.so.8: cannot open shared object file: \
          No such file or directory",
        ),
        (
            "loader-symbol",
            "./noded: symbol lookup error: ./noded: undefined symbol: f",
        ),
        (
            "node-error",
            "Error: ENOENT: no such file or directory, open 'genesis.json'",
        ),
        (
            "node-heap",
            "FATAL ERROR: Reached heap limit Allocation failed - JavaScript heap out of memory",
        ),
        ("node-throw", "no peers configured"),
        ("python-chained", "BadGenesis: the genesis has no chain ID"),
        (
            "rust-error",
            "Error: Os { code: 99, kind: AddrNotAvailable, message: \"Cannot assign requested address\" }",
        ),
        (
            "rust-panic",
            "thread 'main' (7380) panicked at main.rs:4:47: cannot read the chain spec: \
          Os { code: 2, kind: NotFound, message: \"No such file or directory\" }",
        ),
        (
            "rust-two-panics",
            "thread '<unnamed>' (7403) panicked at main.rs:5:124: state root mismatch at height 7 | thread 'main' \
             (7402) panicked at main.rs:5:191: called `Result::unwrap()` on an `Err` value: PoisonError { .. }",
        ),
        ("simd-panic", "panic: bad Duration: time: invalid duration \"soon\""),
        ("simd-usage", "Error: unknown flag: --no-such-flag"),
        (
            "wasmd-usage",
            "9:14PM ERR failure when running app err=\"unknown flag: --no-such-flag\"",
        ),
    ];

    fn sample(name: &str) -> String {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../fixtures/crashes/{name}.log"));
        fs_err::read_to_string(path).unwrap()
    }

    fn cause(output: &str) -> Option<String> {
        ExitLog::from_bytes(output.as_bytes()).cause()
    }

    #[test]
    fn finds_the_cause_in_real_output_however_it_is_chunked() {
        for (name, expected) in SAMPLES {
            let mut log = ExitLog::default();
            for chunk in sample(name).trim_end().as_bytes().chunks(7) {
                log.push(chunk);
            }
            assert_eq!(log.cause().as_deref(), Some(*expected), "{name}");
        }
    }

    #[test]
    fn an_earlier_error_does_not_hide_the_last_line() {
        let log = ExitLog::from_bytes(b"error: dial failed, retrying\nconnected\nERR wrong app hash\n");
        assert!(log.explanation().ends_with("ERR wrong app hash"));
    }

    #[test]
    fn finds_the_cause_before_thousands_of_goroutines() {
        let crash = sample("go-fatal-error");
        let goroutine = &crash[crash.find("\ngoroutine ").unwrap()..];
        let earlier = "panic: in an earlier process\n";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{earlier}{crash}{}", goroutine.repeat(5000))).unwrap();
        let log = ExitLog::from_file(file.path(), earlier.len() as u64).unwrap();
        assert_eq!(log.explanation(), "; cause: fatal error: concurrent map writes");
        assert_eq!(log.tail().len(), TAIL_LINES);
    }

    #[test]
    fn ignores_errors_that_the_process_survived() {
        let progress = |lines| "INF committed a block\n".repeat(lines);
        assert_eq!(cause(&format!("Error: peer timed out\n{}", progress(50))), None);
        assert_eq!(cause(&format!("{}{}", sample("go-nil-pointer"), progress(300))), None);
        let log = ExitLog::from_bytes(b"Error: peer timed out\n");
        assert_eq!(log.cause_of_exit(Some(9)), None);
        assert!(log.cause_of_exit(Some(6)).is_some());
    }

    #[test]
    fn keeps_a_message_that_looks_like_a_stack_frame() {
        let found = cause("thread 'main' panicked at db.rs:1:1:\nCorrupt(7)\n");
        assert_eq!(found.unwrap(), "thread 'main' panicked at db.rs:1:1: Corrupt(7)");
    }

    #[test]
    fn falls_back_to_the_last_lines() {
        let log = ExitLog::from_bytes(b"1\n2\n3\n4\n5\n6");
        assert_eq!(log.explanation(), "; its last lines: 2 | 3 | 4 | 5 | 6");
        assert_eq!(ExitLog::default().explanation(), "");
    }

    #[test]
    fn strips_colors_and_bounds_long_lines() {
        assert_eq!(
            cause("\x1b[31mError:\x1b[0m \n   0: no genesis\n").unwrap(),
            "Error: 0: no genesis"
        );
        let long = cause(&format!("panic: {}: the reason", "é".repeat(100_000))).unwrap();
        assert_eq!(long.chars().count(), MESSAGE_START + 3 + MESSAGE_END);
        assert!(
            long.starts_with("panic: é") && long.ends_with("é: the reason"),
            "{long}"
        );
    }

    #[test]
    fn quotes_the_end_of_a_panic_of_many_lines() {
        // Go indents the further lines since 1.23.
        for indent in ["\t", ""] {
            let fields = format!("{indent}  \"field\": \"value\",\n").repeat(300);
            let output = format!(
                "panic: cannot execute '{{\n{fields}{indent}}}': commission too low\n\ngoroutine 1 [running]:\nmain.main()\n"
            );
            let found = cause(&output).unwrap();
            assert!(found.starts_with("panic: cannot execute '{ \"field\""), "{found}");
            assert!(found.ends_with("}': commission too low"), "{found}");
        }
    }
}
