//! `trialnet report`: the HTML report of one run, or a comparison of several, from their run directories.

use std::path::Path;

use trialnet_report::run_dir::RunDirError;
use trialnet_report::ui::Ui;
use trialnet_report::{compare, page};

use super::ReportArgs;
use crate::exit;

/// Writes the HTML report of one run, even an incomplete one, and prints its path. For several runs, outputs a
/// comparison as Markdown or HTML.
#[must_use]
pub fn run(args: &ReportArgs, ui: &Ui) -> u8 {
    match build_report(args) {
        Ok((text, None)) => {
            ui.out(text.trim_end());
            exit::PASSED
        }
        Ok((text, Some(file))) => match fs_err::write(&file, text) {
            Ok(()) => {
                ui.out(&file.display().to_string());
                exit::PASSED
            }
            Err(error) => {
                ui.error(&error, Some("choose another file with --out"));
                exit::USAGE
            }
        },
        Err(error) => {
            ui.error(&error, Some(error.help()));
            exit::USAGE
        }
    }
}

/// Returns the report and the file to write it to; `None` means stdout.
fn build_report(args: &ReportArgs) -> Result<(String, Option<std::path::PathBuf>), RunDirError> {
    if let [run_dir] = args.run_dirs.as_slice() {
        let file = args.out.clone().unwrap_or_else(|| run_dir.join(page::FILE));
        return Ok((page::page(run_dir)?, Some(file)));
    }
    let runs = compare::read(&args.run_dirs)?;
    let is_page = |file: &Path| file.extension().is_some_and(|extension| extension == "html");
    let text = match &args.out {
        Some(file) if is_page(file) => compare::html(&runs),
        _ => compare::markdown(&runs),
    };
    Ok((text, args.out.clone()))
}
