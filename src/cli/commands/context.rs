//! The state and the output that commands share.

use std::path::{Path, PathBuf};

use itertools::Itertools;
use trialnet_engine::{Cancel, Keep};
use trialnet_kubernetes::provider::Flags;
use trialnet_report::text::wrap_indented;
use trialnet_report::ui::{Ui, paint};
use trialnet_run::RunOptions;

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
    ui.json(&serde_json::to_string_pretty(value).expect("all map keys in the value are strings"));
}

/// Wraps a paragraph to `width` columns, including the `indent`.
pub(super) fn format_paragraph(text: &str, indent: usize, width: usize) -> String {
    wrap_indented(text, indent, width, usize::MAX).join("\n")
}

/// Formats terms in an indented column, each followed by its text, which is wrapped to `width` columns.
pub(super) fn format_definitions(rows: &[(impl AsRef<str>, impl AsRef<str>)], width: usize) -> String {
    let longest = rows.iter().map(|(term, _)| term.as_ref().len()).max();
    let indent = (longest.unwrap_or(0) + 4).min(width / 2);
    let mut lines = rows.iter().map(|(term, text)| {
        let (term, text) = (term.as_ref(), format_paragraph(text.as_ref(), indent, width));
        match text.get(term.len() + 2..) {
            Some(rest) if rest.starts_with("  ") => format!("  {}{rest}", paint::bold(term)),
            _ => format!("  {}\n{text}", paint::bold(term)),
        }
    });
    lines.join("\n")
}
