//! Several scenario files in one command: sequential runs, concurrent runs and `--fail-fast`.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use crate::support;
use crate::wait::block_until;

/// Writes a scenario with one validator that waits for `wait` and then expects `height`.
fn write_scenario(dir: &Path, name: &str, wait: &str, height: u64) -> PathBuf {
    let file = dir.join(format!("{name}.toml"));
    let text = format!(
        r#"
format = 2
name = "{name}"
[network]
chain = "devnode"
[network.groups.validator]
role = "validator"
count = 1
[[steps]]
wait = "{wait}"
[[steps]]
expect.height = {{ at_least = {height}, within = "5s" }}
"#
    );
    std::fs::write(&file, text).unwrap();
    file
}

fn run(dir: &Path, flags: &[&str], files: &[PathBuf]) -> Child {
    support::trialnet(dir)
        .arg("run")
        .args(flags)
        .arg("--dir")
        .arg(dir.join("runs"))
        .args(files)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Returns the verdict of each named run, or `None` if it has none.
fn verdicts(dir: &Path, names: &[&str]) -> Vec<Option<String>> {
    let verdict = |name: &&str| {
        let text = std::fs::read(dir.join("runs").join(name).join("verdict.json")).ok()?;
        let report: serde_json::Value = serde_json::from_slice(&text).unwrap();
        Some(report["verdict"].as_str().unwrap().to_owned())
    };
    names.iter().map(verdict).collect()
}

#[test]
#[ignore = "starts node processes; depends on the wall clock"]
fn fail_fast_skips_the_scenarios_after_a_failure() {
    let names = ["first", "second", "third"];
    for (flags, second, third) in [
        (&["--jobs", "1", "--fail-fast"][..], None, None),
        (&["--jobs", "1"][..], Some("passed"), Some("passed")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let heights = [1_000_000, 2, 2];
        let files: Vec<_> = names
            .iter()
            .zip(heights)
            .map(|(name, height)| write_scenario(dir.path(), name, "1ms", height))
            .collect();
        let output = run(dir.path(), flags, &files).wait_with_output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(100), "{stderr}");
        let expected = [Some("expectation-failed"), second, third].map(|verdict| verdict.map(str::to_owned));
        assert_eq!(verdicts(dir.path(), &names), expected, "{stderr}");
        assert_eq!(
            String::from_utf8_lossy(&output.stdout).contains("2 not run"),
            second.is_none(),
            "{stderr}"
        );
    }
}

#[test]
#[ignore = "starts node processes"]
fn the_jobs_flag_runs_scenarios_concurrently() {
    let names = ["one", "other"];
    let dir = tempfile::tempdir().unwrap();
    let files = names.map(|name| write_scenario(dir.path(), name, "1m", 2));
    let mut child = run(dir.path(), &["--jobs", "2"], &files);
    let ready = |name: &str| {
        let records = std::fs::read_to_string(dir.path().join("runs").join(name).join("records.jsonl"));
        records.is_ok_and(|text| text.contains("\"ready\""))
    };
    block_until("both runs are ready", || {
        assert!(
            child.try_wait().unwrap().is_none(),
            "trialnet exited before both runs were ready"
        );
        names.iter().all(|name| ready(name))
    });
    assert_eq!(
        verdicts(dir.path(), &names),
        [None, None],
        "one run finished before the other was ready"
    );
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(3));
    let interrupted = [Some("interrupted".to_owned()), Some("interrupted".to_owned())];
    assert_eq!(verdicts(dir.path(), &names), interrupted);
}
