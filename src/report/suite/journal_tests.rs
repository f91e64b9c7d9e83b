//! Journals of sample runs: what a kill, a merge and a later command leave of their results.

use std::path::Path;

use fs_err as fs;
use trialnet_model::BackendKind;
use trialnet_model::record::Event;
use trialnet_samples::run as sample;

use super::tests::{result, with_verdict};
use super::*;
use crate::exit;
use crate::layout::{JOURNAL, VERDICT};
use crate::run_dir::{RUNS, RunDir};

fn selected(name: &str, shard: usize) -> SelectedRun {
    let value = "stable".to_owned();
    let identity = RunIdentity {
        name: name.to_owned(),
        file: format!("{name}.toml"),
        directory: String::new(),
        has_namesake: false,
        has_twin: false,
        hash: Some(name.to_owned()),
        params: [("release".to_owned(), RunParameter { value, is_given: true })].into(),
        backend: Some(BackendKind::Local),
        seed: Some(1),
    };
    SelectedRun {
        identity,
        shard,
        ..SelectedRun::default()
    }
}

fn begin(dir: &Path, shard: Option<Shard>, runs: &[SelectedRun]) -> Journal {
    let mut journal = Journal::new(shard, 1);
    for run in runs {
        journal.select(run.clone());
    }
    fs::create_dir_all(dir).unwrap();
    journal.store_in(dir).unwrap();
    journal
}

/// Makes an attempt at `run` in the directory `name`.
fn attempt(journal: &mut Journal, run: usize, name: &str, verdict: Verdict) {
    journal.start(run, name, [("noded".to_owned(), "ab".repeat(32))].into());
    let mut run_dir = RunDir::create(&journal.dir().join(name), &sample::plan(), "").unwrap();
    run_dir.event(&Event::Done(with_verdict(verdict))).unwrap();
    journal.conclude(run, name, &result(with_verdict(verdict)));
}

/// Writes a finished suite in which each run has its verdict, or no attempt.
fn write_suite(dir: &Path, runs: &[(SelectedRun, Option<Verdict>)]) {
    let mut journal = begin(dir, None, &runs.iter().map(|(run, _)| run.clone()).collect_vec());
    for (number, (_, verdict)) in runs.iter().enumerate() {
        if let Some(verdict) = verdict {
            attempt(&mut journal, number, &number.to_string(), *verdict);
        }
    }
    journal.finish(SuiteEnd::default()).unwrap();
}

/// Writes one of two shards, which passes its one run, to `parent/NUMBER`. `change` edits its selection.
fn write_shard(parent: &Path, number: usize, change: fn(&mut Vec<SelectedRun>)) {
    let mut runs = vec![selected("a", 1), selected("b", 2)];
    change(&mut runs);
    let shard = Some(Shard { number, count: 2 });
    let mut journal = begin(&parent.join(number.to_string()), shard, &runs);
    attempt(&mut journal, number - 1, "run", Verdict::Passed);
    let wall_time = Ms::secs(20) * number as u64;
    let exit_code = exit::PASSED;
    journal.finish(SuiteEnd { exit_code, wall_time }).unwrap();
}

/// Merges the shards below `dir` into `dir/whole`, and returns the suite as a later command reads it.
fn merge(dir: &Path) -> Result<Suite, MergeError> {
    let shards = Shards::find(&[dir.to_owned()])?;
    let whole = dir.join("whole");
    fs::create_dir(&whole).unwrap();
    let merged = shards.merge(&whole)?;
    let read = Journal::read(&whole)?.unwrap().fold();
    assert_eq!(read.to_json(read.exit_code), merged.to_json(merged.exit_code));
    Ok(read)
}

fn names(failures: Vec<Failure>) -> Vec<String> {
    failures.into_iter().map(|failure| failure.run.name).collect()
}

#[test]
fn a_failure_survives_a_kill_at_any_later_byte() {
    let temp = tempfile::tempdir().unwrap();
    let mut journal = begin(temp.path(), None, &[selected("fork", 1), selected("later", 1)]);
    let path = temp.path().join(JOURNAL);
    attempt(&mut journal, 0, "fork", Verdict::SafetyViolated);
    attempt(&mut journal, 1, "later", Verdict::Passed);
    let text = fs::read_to_string(&path).unwrap();
    // The run directory has the verdict before the journal does.
    let first_end = text.find("{\"ended\"").unwrap();
    for length in first_end..=text.len() {
        fs::write(&path, &text[..length]).unwrap();
        let suite = Journal::read(temp.path()).unwrap().unwrap().fold();
        assert_eq!(suite.exit_code, exit::SCENARIO_FAILED, "{length}");
        assert_eq!(suite.not_run.len(), 1, "{length}");
        assert_eq!(names(read_failures(temp.path()).unwrap())[0], "fork", "{length}");
    }
}

#[test]
fn a_run_that_was_killed_has_failed_only_if_its_records_prove_it() {
    let records = sample::records();
    for (kept, expected) in [(3, exit::INCONCLUSIVE), (records.len() - 1, exit::SCENARIO_FAILED)] {
        let temp = tempfile::tempdir().unwrap();
        let shard = temp.path().join("shard");
        let mut journal = begin(&shard, Some(Shard::WHOLE), &[selected("fork", 1)]);
        journal.start(0, "fork", Checksums::new());
        let mut run_dir = RunDir::create(&shard.join("fork"), &sample::plan(), "").unwrap();
        for record in &records[..kept] {
            run_dir.event(&Event::Record(record.clone())).unwrap();
        }
        drop(run_dir);
        let suite = merge(temp.path()).unwrap();
        assert_eq!(suite.exit_code, expected);
        assert_eq!(
            suite.junit().unwrap().contains("<failure "),
            expected == exit::SCENARIO_FAILED
        );
        assert!(suite.dir.join("fork/report.html").is_file());
    }
}

#[test]
fn a_suite_that_ends_between_its_runs_has_an_error() {
    for (runs, exit_code) in [
        (1, exit::INTERRUPTED),
        (2, exit::INTERRUPTED),
        (2, exit::INFRASTRUCTURE),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let mut journal = begin(temp.path(), None, &[selected("a", 1), selected("b", 1)][..runs]);
        attempt(&mut journal, 0, "a", Verdict::Passed);
        let wall_time = Ms(0);
        journal.finish(SuiteEnd { exit_code, wall_time }).unwrap();
        let suite = journal.fold();
        assert_eq!(suite.exit_code, exit_code);
        assert_eq!(suite.junit().unwrap().matches("<error ").count(), 1);
    }
}

#[test]
fn a_binary_that_changes_during_a_shard_is_named_and_prevents_a_merge() {
    let temp = tempfile::tempdir().unwrap();
    write_shard(temp.path(), 2, |_| {});
    let shard = Some(Shard { number: 1, count: 2 });
    let mut journal = begin(&temp.path().join("1"), shard, &[selected("a", 1), selected("b", 2)]);
    attempt(&mut journal, 0, "a", Verdict::Infrastructure);
    journal.start(0, "a-2", [("noded".to_owned(), "cd".repeat(32))].into());
    assert_eq!(
        journal.fold().notes,
        ["noded has changed between the runs of this suite"]
    );
    let error = merge(temp.path()).unwrap_err().to_string();
    assert!(
        error.ends_with("noded: SHA-256 abababababab and cdcdcdcdcdcd"),
        "{error}"
    );
}

#[test]
fn a_damaged_line_is_an_error() {
    for line in ["{}", r#"{"ended":{"run":1,"exit_code":0,"was_starved":false}}"#] {
        let temp = tempfile::tempdir().unwrap();
        begin(temp.path(), None, &[selected("a", 1)]);
        let text = fs::read_to_string(temp.path().join(JOURNAL)).unwrap();
        fs::write(temp.path().join(JOURNAL), format!("{text}{line}\n")).unwrap();
        let error = Journal::read(temp.path()).unwrap_err();
        assert!(error.to_string().starts_with("line 3 of "), "{error}");
    }
}

#[test]
fn a_starved_attempt_is_named_but_does_not_make_a_run_flaky() {
    let mut passed = result(sample::passed());
    passed.retried.push(result(with_verdict(Verdict::Infrastructure)).last);
    passed.retried[0].was_starved = true;
    assert_eq!((passed.status(), passed.count_retries()), (Status::Passed, 0));
    let named = "passed on attempt 2 (starved, infra/binary-not-found)";
    assert!(passed.format_line("1/1", 100).contains(named));
    let suite = Suite {
        results: vec![passed],
        ..Suite::default()
    };
    assert!(suite.junit().unwrap().contains(named));
}

#[test]
fn all_shards_give_one_suite() {
    let temp = tempfile::tempdir().unwrap();
    write_shard(temp.path(), 1, |_| {});
    write_shard(temp.path(), 2, |runs| {
        runs[0].identity.file = "/other/runner/a.toml".to_owned()
    });
    let suite = merge(temp.path()).unwrap();
    assert_eq!(
        suite.results.iter().map(|result| &result.name).collect_vec(),
        ["a", "b"]
    );
    assert_eq!((suite.exit_code, suite.wall_time), (exit::PASSED, Ms::secs(40)));
    assert!(suite.dir.join("run-2/report.html").is_file());
    assert_eq!(read_failures(&suite.dir).unwrap(), []);
}

#[test]
fn results_that_are_no_shard_are_refused_or_named() {
    let temp = tempfile::tempdir().unwrap();
    write_shard(temp.path(), 1, |_| {});
    write_shard(temp.path(), 2, |_| {});
    let single = temp.path().join("single");
    RunDir::create(&single, &sample::plan(), "").unwrap();
    let named = Shards::find(&[temp.path().to_owned(), single]);
    assert!(matches!(named, Err(MergeError::SingleRun(_))), "{named:?}");
    let [note] = merge(temp.path()).unwrap().notes.try_into().unwrap();
    assert!(note.ends_with("single are no shard, and are left out"), "{note}");
}

#[test]
fn a_shard_that_is_incomplete_prevents_a_pass() {
    let damages: [fn(&Path); 3] = [
        |shard| fs::remove_dir_all(shard).unwrap(),
        |shard| fs::remove_file(shard.join("run").join(VERDICT)).unwrap(),
        |shard| {
            let text = fs::read_to_string(shard.join(JOURNAL)).unwrap();
            fs::write(shard.join(JOURNAL), &text[..text.len() - 5]).unwrap();
        },
    ];
    for damage in damages {
        let temp = tempfile::tempdir().unwrap();
        write_shard(temp.path(), 1, |_| {});
        write_shard(temp.path(), 2, |_| {});
        damage(&temp.path().join("2"));
        let suite = merge(temp.path()).unwrap();
        assert_eq!(
            (suite.exit_code, suite.headline().0),
            (exit::INCONCLUSIVE, "NOT PASSED")
        );
        assert_eq!(suite.junit().unwrap().matches("<error ").count(), 1);
    }
}

#[test]
fn shards_that_ran_different_things_are_refused() {
    type Change = fn(&mut Vec<SelectedRun>);
    let changes: [(Change, &str); 6] = [
        (|runs| runs.push(selected("c", 1)), "the number of runs: 2 and 3"),
        (|runs| runs[0] = selected("c", 1), "their runs: a and c"),
        (|runs| runs[0].skip = Some("slow".to_owned()), "whether a is skipped"),
        (
            |runs| runs[0].identity.params.clear(),
            "the parameter `release` of a: stable and none",
        ),
        (
            |runs| runs[0].identity.backend = Some(BackendKind::Kubernetes),
            "the backend",
        ),
        (|runs| runs[0].identity.hash = Some(String::new()), "the scenario of a"),
    ];
    for (change, expected) in changes {
        let temp = tempfile::tempdir().unwrap();
        write_shard(temp.path(), 1, |_| {});
        write_shard(temp.path(), 2, change);
        assert!(
            merge(temp.path()).unwrap_err().to_string().ends_with(expected),
            "{expected}"
        );
    }
    for (old, new, expected) in [
        ("abab", "cdcd", "noded: SHA-256 abababababab and cdcdabababab"),
        ("2/2", "2/3", "the number of shards"),
        ("\"repetitions\":1", "\"repetitions\":2", "the number of repetitions"),
        ("2/2", "1/2", "is in both"),
    ] {
        let temp = tempfile::tempdir().unwrap();
        write_shard(temp.path(), 1, |_| {});
        write_shard(temp.path(), 2, |_| {});
        let path = temp.path().join("2").join(JOURNAL);
        fs::write(&path, fs::read_to_string(&path).unwrap().replacen(old, new, 1)).unwrap();
        assert!(
            merge(temp.path()).unwrap_err().to_string().contains(expected),
            "{expected}"
        );
    }
}

#[test]
fn a_failure_stays_until_the_same_run_passes() {
    type Change = fn(&mut SelectedRun);
    /// The first verdict, the change to the run, the second verdict, and the failures that remain.
    type Row = (Option<Verdict>, Change, Option<Verdict>, &'static [&'static str]);
    const PASSED: Option<Verdict> = Some(Verdict::Passed);
    let other_seed: Change = |run| run.identity.seed = Some(2);
    let rename: Change = |run| {
        *run = SelectedRun {
            repeats: vec![run.identity.clone()],
            ..selected("renamed", 1)
        };
    };
    let rows: [Row; 13] = [
        (Some(Verdict::SafetyViolated), |_| {}, PASSED, &[]),
        (
            Some(Verdict::SafetyViolated),
            |run| run.identity.hash = None,
            PASSED,
            &[],
        ),
        (Some(Verdict::SafetyViolated), other_seed, PASSED, &["a"]),
        (
            Some(Verdict::SafetyViolated),
            |run| run.identity.params.clear(),
            PASSED,
            &["a"],
        ),
        (
            Some(Verdict::SafetyViolated),
            |run| run.identity.backend = None,
            PASSED,
            &["a"],
        ),
        (
            Some(Verdict::SafetyViolated),
            |run| run.skip = Some(String::new()),
            None,
            &["a"],
        ),
        (
            Some(Verdict::SafetyViolated),
            |_| {},
            Some(Verdict::Interrupted),
            &["a"],
        ),
        (Some(Verdict::SafetyViolated), rename, PASSED, &[]),
        (Some(Verdict::SafetyViolated), rename, None, &["a"]),
        (
            Some(Verdict::SafetyViolated),
            rename,
            Some(Verdict::Infrastructure),
            &["renamed"],
        ),
        (Some(Verdict::Infrastructure), other_seed, PASSED, &["a"]),
        (Some(Verdict::Interrupted), other_seed, PASSED, &[]),
        (None, other_seed, None, &["a"]),
    ];
    for (row, (first, change, second, expected)) in rows.into_iter().enumerate() {
        let temp = tempfile::tempdir().unwrap();
        let runs = temp.path().join(RUNS);
        // The order of the commands is not that of their names.
        write_suite(&runs.join("z"), &[(selected("a", 1), first)]);
        let mut later = selected("a", 1);
        change(&mut later);
        write_suite(&runs.join("y"), &[(later, second)]);
        assert_eq!(
            names(read_project_failures(temp.path()).unwrap().unwrap()),
            expected,
            "row {row}"
        );
    }
}

#[test]
fn a_pass_does_not_hide_another_repetition_with_its_seed() {
    for verdicts in [
        [Verdict::Passed, Verdict::LivenessFailed],
        [Verdict::LivenessFailed, Verdict::Passed],
    ] {
        let temp = tempfile::tempdir().unwrap();
        write_suite(temp.path(), &verdicts.map(|verdict| (selected("a", 1), Some(verdict))));
        assert_eq!(names(read_failures(temp.path()).unwrap()), ["a"]);
    }
}

#[test]
fn a_carried_failure_is_forgotten_only_with_its_directory() {
    let temp = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| temp.path().join(RUNS).join(name));
    write_suite(&first, &[(selected("a", 1), Some(Verdict::SafetyViolated))]);
    let mut journal = begin(&second, None, &[]);
    for failure in read_failures(&first).unwrap() {
        journal.carry(failure);
    }
    assert_eq!(names(read_project_failures(temp.path()).unwrap().unwrap()), ["a"]);
    fs::remove_dir_all(first).unwrap();
    assert_eq!(read_project_failures(temp.path()).unwrap().unwrap(), []);
    assert_eq!(names(read_failures(&second).unwrap()), ["a"]);
}
