//! Reporters for a run's records: terminal, plain text, run directory, JUnit and HTML.
//!
//! All of them consume one stream of [`Event`]s and can be tested by feeding events. None of them decides the verdict.

pub mod compare;
pub mod describe;
pub mod excerpt;
pub mod heal_socket;
pub mod junit;
mod lines;
pub mod live;
pub mod page;
pub mod repeated;
pub mod run_dir;
pub mod summary;
pub mod terminal;
pub mod ui;
pub mod view;

#[cfg(any(test, feature = "test-support"))]
#[doc(hidden)]
pub mod sample;

use run_dir::{RunDir, RunDirError};
use terminal::Terminal;
use trialnet_model::record::Event;

/// All reporters of one run.
#[derive(Debug)]
pub struct Reporters {
    /// The run directory.
    pub run_dir: Option<RunDir>,
    /// Terminal or plain-text output.
    pub terminal: Option<Terminal>,
}

impl Reporters {
    /// Passes an event to every reporter. The run directory comes first, so that everything displayed is already
    /// stored.
    ///
    /// # Errors
    /// If the run directory cannot be written. The terminal still receives the event.
    pub fn event(&mut self, event: &Event) -> Result<(), RunDirError> {
        let stored = match &mut self.run_dir {
            Some(run_dir) => run_dir.event(event),
            None => Ok(()),
        };
        if let Some(terminal) = &mut self.terminal {
            terminal.event(event);
        }
        stored
    }
}
