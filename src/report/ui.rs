//! Console output: the only code besides `main.rs` that writes to stdout and stderr.
//!
//! Results go to stdout, progress and errors to stderr. Text may contain ANSI colors, which are stripped when disabled,
//! and must read the same without them. On a terminal outside CI, lines appear above the live status.
//!
//! All text is made [`printable`] here, so that no command has to know which of its text comes from a node.

pub mod annotation;
pub mod paint;
pub mod progress;
mod text;

use std::error::Error;
use std::io::{self, IsTerminal, Write, stderr, stdout};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use anstream::{AutoStream, ColorChoice};
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use trialnet_host::env;
use trialnet_model::error::with_causes;
use trialnet_model::sync::lock;
use trialnet_secrets as secrets;

use crate::text::prefixed;

/// Maximum redraws of the live status per second.
const REDRAW_HZ: u8 = 10;
/// The width of text that does not go to a terminal, and the greatest width on one, in columns.
pub(crate) const MAX_WIDTH: usize = 100;
/// The least width that text is wrapped to, in columns.
const MIN_WIDTH: usize = 40;

/// When to use color.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Color {
    /// Use color on a terminal, unless `NO_COLOR` is set.
    #[default]
    Auto,
    /// Always use color, even in files and pipes.
    Always,
    /// Never use color.
    Never,
}

/// The console printer. Clones share the same output and can be used from several threads.
#[derive(Clone)]
pub struct Ui {
    out: Stream,
    err: Stream,
    /// Draws the status lines of all runs in place; `None` in CI, or if stderr is not a terminal that can redraw lines.
    bars: Option<MultiProgress>,
    width: usize,
    /// Whether a terminal or a CI service may act on what is written to stdout.
    is_interpreted: bool,
    history: Arc<History>,
}

/// A function that writes one line to stdout or stderr and appends the newline.
pub type Stream = Arc<dyn Fn(&str) -> io::Result<()> + Send + Sync>;

/// What a printer and its clones have printed.
#[derive(Default)]
struct History {
    /// The first failed write of a result.
    output_error: OnceLock<io::Error>,
    has_json: AtomicBool,
    errors: Mutex<Vec<PrintedError>>,
}

/// An error that a command has printed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PrintedError {
    /// The code that `trialnet explain` describes.
    pub code: Option<String>,
    /// The path of the file that has the error.
    pub file: Option<String>,
    /// The line in that file, from 1.
    pub line: Option<usize>,
    /// The message, and the advice on further lines.
    pub message: String,
}

/// Returns `text` with its secrets masked, and with nothing that a terminal or a CI service would take for a command.
#[must_use]
pub fn printable(text: &str) -> String {
    // Removing an escape sequence can join the parts of a secret, and escaping a character can hide one.
    let secrets = secrets::current();
    secrets.mask_str(&text::disarm(&secrets.mask_str(text))).into_owned()
}

impl Ui {
    /// Creates a printer for this process's stdout and stderr.
    #[must_use]
    pub fn new(color: Color) -> Self {
        let (out, err) = match color {
            Color::Auto => (AutoStream::choice(&stdout()), AutoStream::choice(&stderr())),
            Color::Always => (ColorChoice::Always, ColorChoice::Always),
            Color::Never => (ColorChoice::Never, ColorChoice::Never),
        };
        let is_live = stderr().is_terminal() && !env::ci() && env::var(env::TERM).as_deref() != Some("dumb");
        let out: Stream = Arc::new(move |line| writeln!(AutoStream::new(stdout().lock(), out), "{line}"));
        let err: Stream = Arc::new(move |line| {
            // There is nowhere to report this error.
            drop(writeln!(AutoStream::new(stderr().lock(), err), "{line}"));
            Ok(())
        });
        let width = match terminal_size::terminal_size_of(stderr()) {
            Some((columns, _)) => usize::from(columns.0).clamp(MIN_WIDTH, MAX_WIDTH),
            None => MAX_WIDTH,
        };
        Self {
            bars: is_live.then(|| MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(REDRAW_HZ))),
            is_interpreted: stdout().is_terminal() || env::ci() || env::var(env::GITHUB_ACTIONS).is_some(),
            ..Self::with_streams(out, err, width)
        }
    }

    /// Creates a printer without a live status, which wraps text to `width` columns.
    #[must_use]
    pub fn with_streams(out: Stream, err: Stream, width: usize) -> Self {
        Self {
            out,
            err,
            bars: None,
            width,
            is_interpreted: true,
            history: Arc::default(),
        }
    }

    /// Returns the number of columns that text should be wrapped to: the terminal's width, between 40 and 100.
    #[must_use]
    pub const fn width(&self) -> usize {
        self.width
    }

    /// Returns a printer that writes results to stderr too, which leaves stdout to JSON.
    #[must_use]
    pub fn without_stdout(&self) -> Self {
        Self {
            out: Arc::clone(&self.err),
            ..self.clone()
        }
    }

    /// Prints a result to stdout; a newline is added if there is none at the end.
    pub fn out(&self, text: &str) {
        self.write(&self.out, &printable(text));
    }

    /// Prints a JSON document to stdout.
    pub fn json(&self, json: &str) {
        self.history.has_json.store(true, Ordering::Relaxed);
        self.write(&self.out, &text::disarm_json(&secrets::current().mask_json(json)));
    }

    /// Prints the input of another program to stdout, without masking it. Only a terminal or a CI job gets it changed.
    pub fn data(&self, data: &str) {
        if self.is_interpreted {
            self.write(&self.out, &text::disarm(data));
        } else {
            self.write(&self.out, data);
        }
    }

    /// Prints a line of progress to stderr; a newline is added if there is none at the end.
    pub fn err(&self, text: &str) {
        self.write(&self.err, &printable(text));
    }

    /// Prints an error and its causes to stderr, followed by `help`.
    pub fn error(&self, error: &dyn Error, help: Option<&str>) {
        self.coded_error(None, error, help);
    }

    /// Like [`Self::error`], for an error that may have a `code`.
    pub fn coded_error(&self, code: Option<&str>, error: &dyn Error, help: Option<&str>) {
        self.remember(code, with_causes(error) + &prefixed("\n", help));
        let help = prefixed(&format!("\n{} ", paint::good(" help:")), help);
        self.err(&format!("{} {}{help}", paint::bad("error:"), with_causes(error)));
    }

    /// Prints the formatted message for an invalid command line to stderr.
    pub fn usage_error(&self, message: &str) {
        self.remember(None, anstream::adapter::strip_str(message.trim_end()).to_string());
        self.err(message);
    }

    /// Returns the errors that were printed so far.
    #[must_use]
    pub fn printed_errors(&self) -> Vec<PrintedError> {
        lock(&self.history.errors).clone()
    }

    /// Returns whether a JSON document was printed.
    #[must_use]
    pub fn has_printed_json(&self) -> bool {
        self.history.has_json.load(Ordering::Relaxed)
    }

    /// Returns the error of the first result that could not be written. A closed pipe, as in `trialnet list | head`, is
    /// not an error.
    #[must_use]
    pub fn output_error(&self) -> Option<&io::Error> {
        self.history.output_error.get()
    }

    fn remember(&self, code: Option<&str>, message: String) {
        lock(&self.history.errors).push(PrintedError {
            code: code.map(str::to_owned),
            message,
            ..PrintedError::default()
        });
    }

    /// Adds a run's status lines below all other output; `None` if lines cannot be redrawn in place, as in CI.
    pub(crate) fn live_status(&self) -> Option<LiveStatus> {
        let (bars, all) = (Vec::new(), self.bars.clone()?);
        Some(LiveStatus { bars, all })
    }

    fn write(&self, stream: &Stream, text: &str) {
        let write = || stream(text.trim_suffix('\n'));
        let written = match &self.bars {
            Some(bars) => bars.suspend(write),
            None => write(),
        };
        if let Err(error) = written
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            self.history.output_error.get_or_init(|| error);
        }
    }
}

/// A run's status lines, which are redrawn in place and cleared on drop.
pub(crate) struct LiveStatus {
    bars: Vec<ProgressBar>,
    all: MultiProgress,
}

impl LiveStatus {
    /// Replaces the lines, truncating each to the terminal width.
    pub(crate) fn show(&mut self, lines: Vec<String>) {
        self.truncate(lines.len());
        while self.bars.len() < lines.len() {
            let style = ProgressStyle::with_template("{wide_msg}").expect("the template is well formed");
            let bar = ProgressBar::hidden().with_style(style);
            self.bars.push(match self.bars.last() {
                Some(last) => self.all.insert_after(last, bar),
                None => self.all.add(bar),
            });
        }
        for (bar, line) in self.bars.iter().zip(lines) {
            bar.set_message(printable(&line));
        }
    }

    fn truncate(&mut self, lines: usize) {
        for bar in self.bars.drain(lines.min(self.bars.len())..) {
            bar.finish_and_clear();
            self.all.remove(&bar);
        }
    }
}

impl Drop for LiveStatus {
    fn drop(&mut self) {
        self.truncate(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_printer_separates_streams_and_strips_color() {
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        ui.out(&paint::good("fine"));
        ui.err("a line\n");
        assert_eq!(captured.out(), "fine\n");
        assert_eq!(captured.err(), "a line\n");
        assert!(ui.live_status().is_none());
    }

    #[test]
    fn error_includes_causes_and_help() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot read the run directory")]
        struct Outer(#[source] std::io::Error);

        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        ui.error(&Outer(std::io::Error::other("no such file")), Some("pass a directory"));
        assert_eq!(
            captured.err(),
            "error: cannot read the run directory: no such file\n help: pass a directory\n"
        );
    }
}
