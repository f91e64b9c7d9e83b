//! The state and the output that commands share.

use std::path::{Path, PathBuf};

use trialnet_engine::{Cancel, Keep};
use trialnet_kubernetes::provider::Flags;
use trialnet_report::ui::Ui;

use crate::run::RunOptions;

/// The terminal, executable path and cancellation state that commands share.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) ui: &'a Ui,
    /// The executable from which trialnet starts its helper processes.
    pub(crate) exe: &'a Path,
    /// Tells the command to stop when trialnet receives SIGINT, SIGTERM or SIGHUP.
    pub(crate) cancel: &'a Cancel,
}

impl Context<'_> {
    /// Returns the options with which a command runs a scenario. With these options, the run deletes the nodes' data.
    pub(super) fn run_options(&self, run_dir: Option<PathBuf>, cluster: Flags) -> RunOptions {
        RunOptions {
            run_dir,
            keep: Keep::Never,
            exe: self.exe.to_owned(),
            cluster,
            cancel: self.cancel.clone(),
        }
    }
}

/// Prints a value as indented JSON.
pub(super) fn print_json(ui: &Ui, value: &impl serde::Serialize) {
    ui.out(&serde_json::to_string_pretty(value).expect("all map keys in the value are strings"));
}
