//! `trialnet schema`, `explain` and `init`: commands that output built-in text.

use std::io::Write as _;

use trialnet_model::codes;
use trialnet_report::ui::{Ui, paint};

use super::{ExplainArgs, InitArgs};
use crate::exit;

/// Prints the JSON schema of scenario files.
#[must_use]
pub fn schema(ui: &Ui) -> u8 {
    ui.out(&serde_json::to_string_pretty(&trialnet_scenario::schema()).expect("a schema has only text keys"));
    exit::PASSED
}

/// Explains a code, or lists all codes.
#[must_use]
pub fn explain(args: &ExplainArgs, ui: &Ui) -> u8 {
    let Some(requested) = &args.code else {
        for (code, title, _) in codes::all() {
            ui.out(&format!("{code:<32} {title}"));
        }
        return exit::PASSED;
    };
    let Some((code, title, text)) = codes::find(requested) else {
        let near = codes::all()
            .map(|(code, _, _)| *code)
            .max_by(|a, b| strsim::jaro_winkler(a, requested).total_cmp(&strsim::jaro_winkler(b, requested)));
        let near = near.map(|code| format!("; did you mean {code}?")).unwrap_or_default();
        ui.err(&format!("{} unknown code {requested}{near}", paint::bad("error:")));
        ui.err(&format!("{} `trialnet explain` lists all codes", paint::good(" help:")));
        return exit::USAGE;
    };
    ui.out(&format!("{}: {title}\n\n{text}", paint::bold(code)));
    exit::PASSED
}

/// Writes a starter scenario.
#[must_use]
pub fn init(args: &InitArgs, ui: &Ui) -> u8 {
    let written = fs_err::OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&args.file)
        .and_then(|mut file| file.write_all(args.template.as_bytes()));
    match written {
        Ok(()) => {
            ui.out(&format!(
                "wrote {0}; run it with: trialnet run {0}",
                args.file.display()
            ));
            exit::PASSED
        }
        Err(error) => {
            ui.error(&error, Some("choose a file that does not exist"));
            exit::USAGE
        }
    }
}
