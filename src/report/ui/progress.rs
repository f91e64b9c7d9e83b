//! Shows the progress of operations on large files: as bars on a terminal, and otherwise as a line every few seconds.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use trialnet_files::progress::{self, Progress};
use trialnet_model::format_size;

use super::Ui;

/// The interval at which the operations are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of polls after which an operation is shown. Most operations end sooner.
const FIRST_POLL: u32 = 5;
/// The number of polls between two lines about an operation, if there are no bars.
const POLLS_PER_LINE: u32 = 50;
/// The layout of a bar, in the template syntax of `indicatif`.
const BAR: &str = "{wide_msg} [{bar:15}] {bytes} of {total_bytes}, {eta} left";

/// The thread that shows the operations of this process. Dropping it clears the bars.
#[derive(Debug)]
pub struct ProgressDisplay(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

/// An operation that has been polled at least once.
struct Operation {
    progress: Weak<Progress>,
    polls: u32,
    bar: Option<ProgressBar>,
}

impl Ui {
    /// Shows the progress of this process's operations on large files on stderr, until the result is dropped.
    #[must_use]
    pub fn show_progress(&self) -> ProgressDisplay {
        let (ui, (stop, stopped)) = (self.clone(), mpsc::channel());
        let thread = std::thread::Builder::new().spawn(move || {
            let mut known = Vec::new();
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                ui.draw_progress(&mut known, &progress::list_active());
            }
        });
        // A command works without the display.
        ProgressDisplay(thread.ok().map(|thread| (stop, thread)))
    }

    fn draw_progress(&self, known: &mut Vec<Operation>, active: &[Arc<Progress>]) {
        let mut earlier = std::mem::take(known);
        for progress in active {
            let index = earlier
                .iter()
                .position(|one| one.progress.as_ptr() == Arc::as_ptr(progress));
            let new = || Operation {
                progress: Arc::downgrade(progress),
                polls: 0,
                bar: None,
            };
            let mut operation = index.map_or_else(new, |index| earlier.swap_remove(index));
            operation.polls += 1;
            let (label, done, total) = (&progress.label, progress.position(), progress.total);
            match &self.bars {
                Some(bars) if operation.polls >= FIRST_POLL => {
                    let bar = operation.bar.get_or_insert_with(|| bars.add(create_bar(progress)));
                    bar.set_position(done);
                }
                None if operation.polls % POLLS_PER_LINE == FIRST_POLL => {
                    self.err(&format!(
                        "{:8}  {label}: {} of {}",
                        "",
                        format_size(done),
                        format_size(total)
                    ));
                }
                _ => {}
            }
            known.push(operation);
        }
    }
}

/// Creates a bar that is cleared when it is dropped.
fn create_bar(progress: &Progress) -> ProgressBar {
    let style = ProgressStyle::with_template(BAR).expect("the template is well formed");
    let bar = ProgressBar::hidden().with_style(style.progress_chars("=> "));
    bar.set_length(progress.total);
    bar.with_message(progress.label.clone())
        .with_finish(ProgressFinish::AndClear)
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn without_a_terminal_a_long_operation_is_printed_periodically() {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let printed = Arc::clone(&lines);
        let ui = Ui {
            err: Arc::new(move |line| {
                printed.lock().unwrap().push(line.trim().to_owned());
                Ok(())
            }),
            ..trialnet_testutil::capture(Ui::with_streams).0
        };
        let (long, mut known) = (Progress::start("reading export.json", 100 << 20), Vec::new());
        for _ in 0..60 {
            long.advance(1 << 20);
            ui.draw_progress(&mut known, &[Progress::start("short", 1), Arc::clone(&long)]);
        }
        let expected = [
            "reading export.json: 5 MiB of 100 MiB",
            "reading export.json: 55 MiB of 100 MiB",
        ];
        assert_eq!(*lines.lock().unwrap(), expected);
        assert_eq!(create_bar(&long).length(), Some(100 << 20));
    }
}
