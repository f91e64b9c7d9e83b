//! `trialnet judge`: recomputes a verdict from a run directory.

use std::path::PathBuf;

use clap::{Args, ValueHint};
use trialnet_model::verdict::Report;
use trialnet_report::exit;
use trialnet_report::layout::{SCENARIO, VERDICT};
use trialnet_report::stored_run::StoredRun;
use trialnet_report::summary::{Layout, summary};
use trialnet_report::ui::{Ui, paint};

use super::context::print_json;
use crate::error::Result;

#[derive(Clone, Debug, Args)]
pub(crate) struct JudgeArgs {
    /// The directory of the run to judge.
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath)]
    run_dir: PathBuf,

    /// Print JSON in the format of verdict.json.
    #[arg(long)]
    json: bool,
}

/// Judges the records in a run directory, prints the verdict and returns its exit code. Adds a note if the stored
/// verdict differs or is missing.
pub(super) fn run(JudgeArgs { run_dir, json }: &JudgeArgs, ui: &Ui) -> Result {
    let run = StoredRun::open(run_dir)?;
    let (report, stored) = (run.judge()?, run.stored_report()?);
    match json {
        true => print_json(ui, &report),
        false => ui.out(&summary(
            &report,
            &run.plan,
            &run_dir.join(SCENARIO),
            run_dir,
            Layout::full(ui),
        )),
    }
    if let Some(note) = mismatch_note(&report, stored.as_ref()) {
        ui.err(&format!("{} {note}", paint::warn("note:")));
    }
    Ok(exit::for_outcome(&run.plan, &report))
}

/// Returns a note if the recomputed report differs from the stored one, or if none was stored.
fn mismatch_note(report: &Report, stored: Option<&Report>) -> Option<String> {
    match stored {
        None => Some(format!("{VERDICT} is missing: the run did not finish")),
        Some(stored) if stored.verdict != report.verdict => Some(format!(
            "{VERDICT} has the verdict \"{}\", but the records give \"{}\"",
            stored.verdict, report.verdict
        )),
        Some(stored) if stored.findings != report.findings => {
            Some(format!("the findings differ from those in {VERDICT}"))
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::Verdict;

    use super::*;

    fn report(verdict: Verdict) -> Report {
        Report {
            verdict,
            ..trialnet_samples::run::passed()
        }
    }

    #[test]
    fn notes_a_different_verdict() {
        let passed = report(Verdict::Passed);
        assert_eq!(mismatch_note(&passed, Some(&passed)), None);
        assert_eq!(
            mismatch_note(&report(Verdict::SafetyViolated), Some(&passed)).as_deref(),
            Some("verdict.json has the verdict \"passed\", but the records give \"safety violated\"")
        );
        assert!(mismatch_note(&passed, None).unwrap().contains("did not finish"));
    }

    #[test]
    fn invalid_run_directory_is_a_usage_error() {
        let temp = tempfile::tempdir().unwrap();
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let args = JudgeArgs {
            run_dir: temp.path().to_owned(),
            json: false,
        };
        assert_eq!(run(&args, &ui).unwrap_err().print(&ui), exit::USAGE);
        let err = captured.err();
        assert!(
            err.contains("contains no plan.json") && err.contains("\n help: "),
            "{err}"
        );
        assert_eq!(captured.out(), "");
    }
}
