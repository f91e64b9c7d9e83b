//! The stored results of the full suite on one revision.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct SuiteResults {
    pub(super) seed: String,
    /// The attempts of each test, by part and test name. A test that has not run yet has none.
    pub(super) parts: BTreeMap<String, BTreeMap<String, Vec<Attempt>>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) seconds: f64,
    /// The output of a failed attempt.
    pub(super) failure: Option<String>,
}

/// The result of a test, or the worst result in a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Passed,
    NotRun,
    /// The test has failed, and passed on a retry.
    Flaky,
    Failed,
}

impl Outcome {
    pub(super) fn of(attempts: &[Attempt]) -> Self {
        match attempts {
            [] => Self::NotRun,
            [.., last] if last.failure.is_some() => Self::Failed,
            [_] => Self::Passed,
            _ => Self::Flaky,
        }
    }
}

impl SuiteResults {
    /// Reads the results. Without a file, starts new ones with `TRIALNET_SEED` or a random seed.
    pub(super) fn load(path: &Path) -> io::Result<Self> {
        if path.exists() {
            return Ok(serde_json::from_slice(&fs_err::read(path)?)?);
        }
        let random_seed = (RandomState::new().hash_one(0) >> 32).to_string();
        Ok(Self {
            seed: std::env::var("TRIALNET_SEED").unwrap_or(random_seed),
            parts: BTreeMap::new(),
        })
    }

    /// Replaces the file atomically.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        fs_err::create_dir_all(path.parent().unwrap_or(path))?;
        let temporary = path.with_extension("tmp");
        fs_err::write(&temporary, serde_json::to_vec_pretty(self)?)?;
        fs_err::rename(temporary, path)
    }

    /// Returns the tests of a part with their attempts.
    fn tests_of(&self, part: &str) -> impl Iterator<Item = (&String, &Vec<Attempt>)> {
        self.parts.get(part).into_iter().flatten()
    }

    pub(super) fn outcome_of(&self, part: &str) -> Outcome {
        let outcomes = self.tests_of(part).map(|(_, attempts)| Outcome::of(attempts));
        outcomes.max().unwrap_or(Outcome::NotRun)
    }

    /// Returns a Markdown table of these parts.
    pub(super) fn format_table<'a>(&self, parts: impl Iterator<Item = &'a str>) -> String {
        let header = "| part | result | passed tests | minutes | failed at least once |\n|---|---|--:|--:|---|\n";
        header.to_owned() + &parts.map(|part| self.format_row(part)).collect::<String>()
    }

    fn format_row(&self, part: &str) -> String {
        let (mut passed, mut seconds, mut failed) = (0, 0.0, Vec::new());
        for (name, attempts) in self.tests_of(part) {
            seconds += attempts.iter().map(|attempt| attempt.seconds).sum::<f64>();
            match Outcome::of(attempts) {
                Outcome::Passed => passed += 1,
                Outcome::NotRun => {}
                Outcome::Flaky | Outcome::Failed => failed.push(format!("`{name}`")),
            }
        }
        let result = match self.outcome_of(part) {
            Outcome::Passed => "passed",
            Outcome::NotRun if passed == 0 => return format!("| {part} | not run | | | |\n"),
            Outcome::NotRun => "incomplete",
            Outcome::Flaky => "FLAKY",
            Outcome::Failed => "FAILED",
        };
        let (total, minutes) = (self.tests_of(part).count(), (seconds / 60.0).ceil());
        format!(
            "| {part} | {result} | {passed} of {total} | {minutes} | {} |\n",
            failed.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_passes_only_if_every_test_passes_at_its_first_attempt() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("full/results.json");
        let attempt = |has_passed: &bool| Attempt {
            seconds: 60.0,
            failure: (!has_passed).then(String::new),
        };
        for (attempts, row) in [
            (&[][..], "incomplete | 1 of 2 | 1 | "),
            (&[true], "passed | 2 of 2 | 2 | "),
            (&[false], "FAILED | 1 of 2 | 2 | `b`"),
            (&[false, true], "FLAKY | 1 of 2 | 3 | `b`"),
        ] {
            let mut results = SuiteResults::load(&path).unwrap();
            let tests = results.parts.entry("local".to_owned()).or_default();
            tests.insert("a".to_owned(), vec![attempt(&true)]);
            tests.insert("b".to_owned(), attempts.iter().map(attempt).collect());
            results.save(&path).unwrap();
            assert_eq!(
                SuiteResults::load(&path).unwrap().format_row("local"),
                format!("| local | {row} |\n")
            );
            assert_eq!(results.outcome_of("cluster"), Outcome::NotRun);
        }
    }
}
