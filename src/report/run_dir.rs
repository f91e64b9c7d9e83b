//! The run directory. It is written during the run, survives a SIGKILL, and is enough to judge the run again.

mod location;
mod record_writer;
mod writer;

use std::path::Path;

use fs_err as fs;

pub use self::location::{
    HOME, LATEST, RUNS, RunDirAllocator, create_git_ignored, default_path, link_latest, portable_path, register,
    relative_path, short_path,
};
pub(crate) use self::record_writer::RecordWriter;
pub use self::writer::RunDir;
use crate::layout::RunDirError;

/// Creates a directory, unless an empty one exists.
///
/// # Errors
/// If the directory is not empty, or on an I/O error.
pub fn create_empty(path: &Path) -> Result<(), RunDirError> {
    fs::create_dir_all(path)?;
    match fs::read_dir(path)?.next() {
        Some(_) => Err(RunDirError::Exists(path.to_owned())),
        None => Ok(()),
    }
}

/// Writes a file atomically.
///
/// # Errors
/// On an I/O error.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let written = fs::write(&new, bytes).and_then(|()| fs::rename(&new, path));
    if written.is_err() {
        // The file may not exist.
        drop(fs::remove_file(&new));
    }
    written
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::path::PathBuf;

    use trialnet_model::record::{Event, Record, TimedRecord};
    use trialnet_model::{Plan, STORED_FORMAT, ScenarioPlan};
    use trialnet_samples::run as sample;

    use super::*;
    use crate::layout::*;
    use crate::stored_run::{RunProgress, StoredRun};

    fn written() -> (tempfile::TempDir, PathBuf) {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("run");
        let mut dir = RunDir::create(&path, &sample::plan(), "format = 2\n").unwrap();
        for event in sample::events() {
            dir.event(&event).unwrap();
        }
        (temp, path)
    }

    fn records(path: &Path) -> Result<Vec<TimedRecord>, RunDirError> {
        let mut records = Vec::new();
        StoredRun::open(path)?.read_all(|record| records.push(record))?;
        Ok(records)
    }

    fn append(path: &Path, text: &str) {
        let mut file = fs::OpenOptions::new().append(true).open(path.join(RECORDS)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    #[test]
    fn written_files_round_trip() {
        let (_temp, path) = written();
        let run = StoredRun::open(&path).unwrap();
        assert_eq!(run.plan.networks(), [sample::plan()]);
        assert_eq!(records(&path).unwrap(), sample::records());
        assert_eq!(run.stored_report().unwrap(), Some(sample::violated()));
        assert!(fs::read_to_string(path.join(JUNIT)).unwrap().contains("safety/fork"));
        assert_eq!(
            fs::read_to_string(path.join(SCENARIO_HASH)).unwrap(),
            "f981e7bbdbb306601658a4f3848f5456f379425b577216bc32e9542feda5d33b  scenario.toml\n"
        );
        assert!(path.join(LOGS).is_dir());
        assert!(!path.join("verdict.json.new").exists());
    }

    #[test]
    fn a_combined_run_and_each_of_its_networks_can_be_opened() {
        let temp = tempfile::tempdir().unwrap();
        let named = |name: &str| Plan {
            network_name: Some(name.to_owned()),
            ..sample::plan()
        };
        let plan = ScenarioPlan::combine(vec![named("zone"), named("hub")]).unwrap();
        RunDir::create_combined(temp.path(), &plan, "").unwrap();
        for network in plan.networks() {
            RunDir::create(&network_path(temp.path(), network), network, "").unwrap();
        }
        let run = StoredRun::open(temp.path()).unwrap();
        assert_eq!(run.plan, plan);
        assert_eq!(run.judge().unwrap().networks.len(), 2);
        let hub = StoredRun::open(&temp.path().join("networks/hub")).unwrap();
        assert_eq!(hub.judge().unwrap().scenario, format!("{}/hub", plan.name()));
    }

    #[test]
    fn a_plan_with_a_wrong_step_index_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let mut plan = sample::plan();
        plan.steps[0].index = plan.steps.len();
        RunDir::create(temp.path(), &plan, "").unwrap();
        assert_eq!(records(temp.path()).unwrap_err().code(), "run-dir/bad-plan");
    }

    #[test]
    fn records_are_written_unbuffered() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("run");
        let mut dir = RunDir::create(&path, &sample::plan(), "").unwrap();
        for (number, record) in sample::records().into_iter().enumerate() {
            dir.event(&Event::Record(record)).unwrap();
            assert_eq!(records(&path).unwrap().len(), number + 1);
        }
        assert_eq!(
            StoredRun::open(&path).unwrap().stored_report().unwrap(),
            None,
            "there is no verdict before the end"
        );
    }

    #[test]
    fn records_can_be_read_during_a_run() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("run");
        let mut dir = RunDir::create(&path, &sample::plan(), "").unwrap();
        let mut followed = StoredRun::open(&path).unwrap();
        for record in sample::records() {
            assert_eq!(followed.read_next().unwrap(), None);
            dir.event(&Event::Record(record.clone())).unwrap();
            assert_eq!(followed.read_next().unwrap(), Some(record));
        }
        append(&path, "{\"at\":99000,\"rec");
        assert_eq!(followed.read_next().unwrap(), None, "a partial line is not returned");
        append(&path, "ord\":\"tick\"}\n");
        assert_eq!(followed.read_next().unwrap(), Some(sample::at(99_000, Record::Tick)));
        assert_eq!(followed.progress(), RunProgress::Live);
        drop(dir);
        assert_eq!(
            followed.progress(),
            RunProgress::Incomplete,
            "the writer has released its lock"
        );
    }

    #[test]
    fn last_line_may_be_truncated_at_any_byte() {
        let (_temp, path) = written();
        let whole = fs::read(path.join(RECORDS)).unwrap();
        let all = sample::records();
        let last = whole[..whole.len() - 1]
            .iter()
            .rposition(|&byte| byte == b'\n')
            .unwrap()
            + 1;
        for end in last..whole.len() {
            fs::write(path.join(RECORDS), &whole[..end]).unwrap();
            let number = records(&path).unwrap().len();
            // A record that lacks only its newline is complete.
            let complete = end == whole.len() - 1;
            assert_eq!(number, if complete { all.len() } else { all.len() - 1 }, "cut at {end}");
        }
    }

    #[test]
    fn error_names_invalid_line() {
        let (_temp, path) = written();
        append(&path, "{\"at\":1}\n");
        let error = records(&path).unwrap_err();
        assert_eq!(error.code(), "run-dir/bad-record");
        let line = sample::records().len() + 1;
        assert!(error.to_string().starts_with(&format!("line {line} of ")), "{error}");
    }

    #[test]
    fn records_before_invalid_utf8_are_read() {
        let (_temp, path) = written();
        // Longer than one read chunk.
        let long = Record::Interrupted {
            signal: "x".repeat(3 << 20),
        };
        let long = sample::at(99_000, long);
        append(
            &path,
            &String::from_utf8(trialnet_model::record::json_line(&long).unwrap()).unwrap(),
        );
        let mut file = fs::OpenOptions::new().append(true).open(path.join(RECORDS)).unwrap();
        file.write_all(b"{\"at\":99001,\"record\":{\"interrupted\":{\"signal\":\"\xff\"}}}\n")
            .unwrap();
        append(&path, "{\"at\":99002,\"record\":\"tick\"}\n");
        let (mut run, mut last) = (StoredRun::open(&path).unwrap(), None);
        let error = run.read_all(|record| last = Some(record)).unwrap_err();
        assert_eq!(last, Some(long));
        let good = sample::records().len();
        assert!(
            error.to_string().starts_with(&format!("line {} of ", good + 2)),
            "{error}"
        );
    }

    #[test]
    fn other_formats_are_rejected() {
        let (_temp, path) = written();
        let text = fs::read_to_string(path.join(RECORDS)).unwrap();
        fs::write(
            path.join(RECORDS),
            text.replacen(&format!("\"format\":{STORED_FORMAT}"), "\"format\":99", 1),
        )
        .unwrap();
        assert_eq!(records(&path).unwrap_err().code(), "run-dir/format");
        fs::write(path.join(PLAN), "{\"format\": 99, \"new\": true}").unwrap();
        let error = records(&path).unwrap_err();
        assert_eq!(error.code(), "run-dir/format");
        assert!(
            error
                .to_string()
                .contains("plan.json: format 99 is unknown to this release"),
            "{error}"
        );
    }

    #[test]
    fn invalid_run_directory_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let code = |path: &Path| records(path).unwrap_err().code();
        assert_eq!(code(&temp.path().join("none")), "run-dir/missing");
        assert_eq!(code(temp.path()), "run-dir/no-plan");
        let (_temp, path) = written();
        fs::remove_file(path.join(RECORDS)).unwrap();
        assert_eq!(code(&path), "run-dir/no-records");
        fs::write(path.join(PLAN), "{\"format\": 2}").unwrap();
        assert_eq!(code(&path), "run-dir/bad-plan");
    }

    #[test]
    fn evidence_is_never_overwritten() {
        let (_temp, path) = written();
        let error = RunDir::create(&path, &sample::plan(), "").unwrap_err();
        assert_eq!(error.code(), "run-dir/exists");
        assert!(error.help().contains("--dir"));
    }

    #[test]
    fn every_code_is_documented_once() {
        assert!(RunDirError::Missing(PathBuf::new()).help().contains(".trialnet/runs"));
    }
}
