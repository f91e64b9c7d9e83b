//! Console output: the only code besides `main.rs` that writes to stdout and stderr.
//!
//! Results go to stdout, progress and errors to stderr. Text may contain ANSI colors, which are stripped when disabled,
//! and must read the same without them. On a terminal outside CI, lines appear above the live status.

pub mod paint;

use std::error::Error;
use std::io::{IsTerminal, Write};
use std::sync::{Arc, Mutex};

use anstream::{AutoStream, ColorChoice};
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use trialnet_model::env;

/// Maximum redraws of the live status per second.
const REDRAW_HZ: u8 = 10;

/// When to use color.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Color {
    /// On a terminal, unless `NO_COLOR` is set.
    #[default]
    Auto,
    /// Always, even in files and pipes.
    Always,
    /// Never.
    Never,
}

/// The console printer. Clones share the same output and can be used from several threads.
///
/// Write errors are ignored: there is nowhere to report them, and a closed pipe (`trialnet list | head`) is not an
/// error.
#[derive(Clone, Debug)]
pub struct Ui {
    sink: Sink,
    bars: Option<MultiProgress>,
}

#[derive(Clone, Debug)]
enum Sink {
    Process { out: ColorChoice, err: ColorChoice },
    Memory(Captured),
}

/// The output of an in-memory printer, without colors.
#[derive(Clone, Debug, Default)]
pub struct Captured {
    text: Arc<Mutex<[String; 2]>>,
}

/// The lines of a live status, cleared on drop.
#[derive(Debug)]
#[must_use]
pub struct LiveStatus {
    bars: Vec<ProgressBar>,
    all: MultiProgress,
}

impl Ui {
    /// Creates a printer for this process's stdout and stderr.
    #[must_use]
    pub fn new(color: Color) -> Self {
        let (out, err) = match color {
            Color::Auto => (
                AutoStream::choice(&std::io::stdout()),
                AutoStream::choice(&std::io::stderr()),
            ),
            Color::Always => (ColorChoice::Always, ColorChoice::Always),
            Color::Never => (ColorChoice::Never, ColorChoice::Never),
        };
        let live = std::io::stderr().is_terminal() && !env::ci() && !env::dumb_terminal();
        let bars = live.then(|| MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(REDRAW_HZ)));
        Self {
            sink: Sink::Process { out, err },
            bars,
        }
    }

    /// Creates an in-memory printer for tests. It has no live status.
    #[must_use]
    pub fn memory() -> (Self, Captured) {
        let captured = Captured::default();
        let ui = Self {
            sink: Sink::Memory(captured.clone()),
            bars: None,
        };
        (ui, captured)
    }

    /// Prints a result to stdout; a newline is added if there is none at the end.
    pub fn out(&self, text: &str) {
        self.write(0, text);
    }

    /// Prints a line of progress to stderr; a newline is added if there is none at the end.
    pub fn err(&self, text: &str) {
        self.write(1, text);
    }

    /// Prints an error and its causes to stderr, followed by `help`.
    pub fn error(&self, error: &dyn Error, help: Option<&str>) {
        let mut parts = vec![error.to_string()];
        let mut cause = error.source();
        while let Some(error) = cause {
            parts.push(error.to_string());
            cause = error.source();
        }
        let mut text = format!("{} {}", paint::bad("error:"), parts.join(": "));
        if let Some(help) = help {
            text.push('\n');
            text.push_str(&paint::good(" help:"));
            text.push(' ');
            text.push_str(help);
        }
        self.err(&text);
    }

    /// Returns whether a live status is shown: stderr is a capable terminal, and this is not CI.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        self.bars.is_some()
    }

    /// Creates a live status of `lines` lines below all other output; `None` if it cannot be shown.
    #[must_use]
    pub fn live(&self, lines: usize) -> Option<LiveStatus> {
        let all = self.bars.clone()?;
        let style = ProgressStyle::with_template("{wide_msg}").expect("the template is well formed");
        let bars = (0..lines)
            .map(|_| all.add(ProgressBar::new_spinner().with_style(style.clone())))
            .collect();
        Some(LiveStatus { bars, all })
    }

    fn write(&self, stream: usize, text: &str) {
        match &self.sink {
            Sink::Memory(captured) => {
                let mut captured = captured.text.lock().expect("no writer panics");
                captured[stream] += &anstream::adapter::strip_str(text).to_string();
                if !text.ends_with('\n') {
                    captured[stream].push('\n');
                }
            }
            Sink::Process { out, err } => {
                let write = || match stream {
                    0 => write_line(AutoStream::new(std::io::stdout().lock(), *out), text),
                    _ => write_line(AutoStream::new(std::io::stderr().lock(), *err), text),
                };
                match &self.bars {
                    Some(bars) => bars.suspend(write),
                    None => write(),
                }
            }
        }
    }
}

impl Captured {
    /// Returns the stdout output so far.
    #[must_use]
    pub fn out(&self) -> String {
        self.text.lock().expect("no writer panics")[0].clone()
    }

    /// Returns the stderr output so far.
    #[must_use]
    pub fn err(&self) -> String {
        self.text.lock().expect("no writer panics")[1].clone()
    }
}

impl LiveStatus {
    /// Replaces the status lines, truncating each to the terminal width. Cheap, because redraws are limited to ten per
    /// second.
    pub fn show(&self, lines: &[String]) {
        for (index, bar) in self.bars.iter().enumerate() {
            bar.set_message(lines.get(index).cloned().unwrap_or_default());
        }
    }
}

impl Drop for LiveStatus {
    fn drop(&mut self) {
        for bar in &self.bars {
            bar.finish_and_clear();
            self.all.remove(bar);
        }
    }
}

fn write_line(mut stream: impl Write, text: &str) {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    write!(stream, "{text}{end}").and_then(|()| stream.flush()).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_printer_separates_streams_and_strips_color() {
        let (ui, captured) = Ui::memory();
        ui.out(&paint::good("fine"));
        ui.err("a line\n");
        assert_eq!(captured.out(), "fine\n");
        assert_eq!(captured.err(), "a line\n");
        assert!(!ui.is_live());
        assert!(ui.live(3).is_none());
    }

    #[test]
    fn error_includes_causes_and_help() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot read the run directory")]
        struct Outer(#[source] std::io::Error);

        let (ui, captured) = Ui::memory();
        ui.error(&Outer(std::io::Error::other("no such file")), Some("pass a directory"));
        assert_eq!(
            captured.err(),
            "error: cannot read the run directory: no such file\n help: pass a directory\n"
        );
    }
}
