//! `trialnet judge`: recomputes a verdict from a run directory.

use std::path::Path;

use trialnet_model::verdict::Report;
use trialnet_report::run_dir::RunDirError;
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{run_dir, summary};

use super::JudgeArgs;
use crate::exit;

/// Judges the records in a run directory, prints the verdict and returns its exit code. Adds a note if the stored
/// verdict differs or is missing.
#[must_use]
pub fn run(args: &JudgeArgs, ui: &Ui) -> u8 {
    match load_reports(&args.run_dir) {
        Ok((report, stored)) => {
            show(args, ui, &report);
            if let Some(note) = mismatch_note(&report, stored.as_ref()) {
                ui.err(&format!("{} {note}", paint::warn("note:")));
            }
            exit::for_report(&report)
        }
        Err(error) => {
            ui.error(&error, Some(error.help()));
            exit::USAGE
        }
    }
}

fn load_reports(path: &Path) -> Result<(Report, Option<Report>), RunDirError> {
    Ok((run_dir::judge_again(path)?, run_dir::verdict(path)?))
}

fn show(args: &JudgeArgs, ui: &Ui, report: &Report) {
    if args.json {
        let text = serde_json::to_string_pretty(report).expect("a report has only text keys and finite numbers");
        return ui.out(&text);
    }
    if let Ok((plan, _)) = run_dir::read(&args.run_dir) {
        ui.out(&summary::summary(
            report,
            &plan,
            &args.run_dir.join(run_dir::SCENARIO),
            &args.run_dir,
        ));
    }
}

/// Returns a note if the recomputed report differs from the stored one, or if none was stored.
fn mismatch_note(report: &Report, stored: Option<&Report>) -> Option<String> {
    let Some(stored) = stored else {
        return Some(format!("{} is missing: the run did not finish", run_dir::VERDICT));
    };
    if stored.verdict != report.verdict {
        return Some(format!(
            "{} has the verdict \"{}\", but the records give \"{}\"",
            run_dir::VERDICT,
            stored.verdict,
            report.verdict
        ));
    }
    (stored.findings != report.findings).then(|| format!("the findings differ from those in {}", run_dir::VERDICT))
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::{Coverage, Verdict};
    use trialnet_model::{BackendKind, FORMAT};

    use super::*;

    fn report(verdict: Verdict) -> Report {
        Report {
            format: FORMAT,
            verdict,
            scenario: "s".into(),
            seed: 1,
            backend: BackendKind::Local,
            coverage: Coverage::default(),
            findings: Vec::new(),
            steps: Vec::new(),
            faults: Vec::new(),
            upgrades: Vec::new(),
            mixed_versions: Vec::new(),
            versions: std::collections::BTreeMap::new(),
            timings: std::collections::BTreeMap::new(),
            disabled_invariants: Vec::new(),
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
        let (ui, captured) = Ui::memory();
        let args = JudgeArgs {
            run_dir: temp.path().to_owned(),
            json: false,
        };
        assert_eq!(run(&args, &ui), exit::USAGE);
        let err = captured.err();
        assert!(
            err.contains("contains no plan.json") && err.contains("\n help: "),
            "{err}"
        );
        assert_eq!(captured.out(), "");
    }
}
