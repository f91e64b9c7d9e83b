//! The stored results of the full suite on one revision.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

const TABLE_HEADER: &str = "\
| part | result | passed tests | minutes | commit | seed | failed at least once |
|---|---|--:|--:|---|---|---|
";

#[derive(Serialize, Deserialize)]
pub(super) struct SuiteResults {
    pub(super) revision: String,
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
    /// Applies `change` to the stored results and returns them. The file is locked meanwhile, because parts that use
    /// different clusters may run at the same time.
    pub(super) fn update(path: &Path, revision: &str, change: impl FnOnce(&mut Self)) -> io::Result<Self> {
        fs_err::create_dir_all(path.parent().unwrap_or(path))?;
        let lock = fs_err::File::create(path.with_extension("lock"))?;
        lock.file().lock()?;
        let mut results = Self::load(path, revision)?;
        change(&mut results);
        results.save(path)?;
        Ok(results)
    }

    /// Reads the results. Without a file, starts new ones for `revision`, with `TRIALNET_SEED` or a random seed.
    fn load(path: &Path, revision: &str) -> io::Result<Self> {
        if path.exists() {
            return Self::read(path);
        }
        let random_seed = (RandomState::new().hash_one(0) >> 32).to_string();
        Ok(Self {
            revision: revision.to_owned(),
            seed: std::env::var("TRIALNET_SEED").unwrap_or(random_seed),
            parts: BTreeMap::new(),
        })
    }

    pub(super) fn read(path: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs_err::read(path)?)?)
    }

    /// Replaces the file atomically.
    fn save(&self, path: &Path) -> io::Result<()> {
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

    /// Returns a Markdown table of these parts. A part keeps its row of the `previous` table if it has no result, or if
    /// that row has a failure on this revision, which a pass on another host or with another seed does not refute.
    pub(super) fn format_table<'a>(&self, parts: impl Iterator<Item = &'a str>, previous: &str) -> String {
        let rows = parts.map(|part| {
            let previous_row = previous.lines().find(|row| row.starts_with(&format!("| {part} |")));
            let has_failure = |row: &str| row.contains("| FAILED |") || row.contains("| FLAKY |");
            let is_kept = |row: &str| row.contains(&format!("| {} |", self.revision)) && has_failure(row);
            let row = (self.format_row(part)).filter(|row| has_failure(row) || !previous_row.is_some_and(is_kept));
            let row = row.or(previous_row.map(str::to_owned));
            row.unwrap_or_else(|| format!("| {part} | not run | | | | | |")) + "\n"
        });
        TABLE_HEADER.to_owned() + &rows.collect::<String>()
    }

    /// Returns `None` if no test of the part has run.
    fn format_row(&self, part: &str) -> Option<String> {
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
            Outcome::NotRun if passed == 0 => return None,
            Outcome::NotRun => "incomplete",
            Outcome::Flaky => "FLAKY",
            Outcome::Failed => "FAILED",
        };
        let (total, minutes) = (self.tests_of(part).count(), (seconds / 60.0).ceil());
        let not_run = match total - passed - failed.len() {
            0 => String::new(),
            count => format!(", {count} not run"),
        };
        let (revision, seed, failed) = (&self.revision, &self.seed, failed.join(", "));
        Some(format!(
            "| {part} | {result} | {passed} of {total}{not_run} | {minutes} | {revision} | {seed} | {failed} |"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns results in which the test `a` of the part `local` has passed, and `b` has made these attempts.
    fn sample_results(attempts: &[bool]) -> SuiteResults {
        let attempt = |has_passed: &bool| Attempt {
            seconds: 60.0,
            failure: (!has_passed).then(String::new),
        };
        let tests = [("a", &[true][..]), ("b", attempts)];
        let tests = tests.map(|(name, attempts)| (name.to_owned(), attempts.iter().map(attempt).collect()));
        SuiteResults {
            revision: "abc".to_owned(),
            seed: "7".to_owned(),
            parts: [("local".to_owned(), tests.into())].into(),
        }
    }

    #[test]
    fn a_part_passes_only_if_every_test_passes_at_its_first_attempt() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("full/results.json");
        for (attempts, row) in [
            (&[][..], "incomplete | 1 of 2, 1 not run | 1 | abc | 7 | "),
            (&[true], "passed | 2 of 2 | 2 | abc | 7 | "),
            (&[false], "FAILED | 1 of 2 | 2 | abc | 7 | `b`"),
            (&[false, true], "FLAKY | 1 of 2 | 3 | abc | 7 | `b`"),
        ] {
            SuiteResults::update(&path, "abc", |results| *results = sample_results(attempts)).unwrap();
            let results = SuiteResults::load(&path, "abc").unwrap();
            assert_eq!(results.format_row("local"), Some(format!("| local | {row} |")));
            assert_eq!(results.outcome_of("cluster"), Outcome::NotRun);
        }
    }

    #[test]
    fn concurrent_updates_are_all_stored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.json");
        let add_part = |index: usize| {
            let change = |results: &mut SuiteResults| results.parts.extend([(index.to_string(), BTreeMap::new())]);
            SuiteResults::update(&path, "abc", change).unwrap();
        };
        std::thread::scope(|scope| {
            for index in 0..16 {
                scope.spawn(move || add_part(index));
            }
        });
        assert_eq!(SuiteResults::load(&path, "abc").unwrap().parts.len(), 16);
    }

    #[test]
    fn a_table_keeps_the_rows_of_the_parts_that_ran_elsewhere() {
        let previous = "\
| local | FAILED | 1 of 2 | 2 | old | 1 | `b` |
| cluster-scenarios | passed | 9 of 9 | 5 | old | 1 | |
| deleted | passed | 1 of 1 | 1 | old | 1 | |
";
        let expected = "\
| local | passed | 2 of 2 | 2 | abc | 7 |  |
| cluster | not run | | | | | |
| cluster-scenarios | passed | 9 of 9 | 5 | old | 1 | |
";
        let parts = ["local", "cluster", "cluster-scenarios"];
        let table = sample_results(&[true]).format_table(parts.into_iter(), previous);
        assert_eq!(table, format!("{TABLE_HEADER}{expected}"));
    }

    #[test]
    fn a_pass_does_not_replace_a_failure_on_the_same_revision() {
        let previous = "| local | FAILED | 1 of 2 | 2 | abc | 1 | `b` |\n";
        let table = sample_results(&[true]).format_table(["local"].into_iter(), previous);
        assert_eq!(table, format!("{TABLE_HEADER}{previous}"));
    }
}
