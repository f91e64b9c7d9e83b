//! End-to-end runs in which a node mistreats its log, the host runs out of a resource, or the user errs.

use std::path::Path;
use std::process::Command;

use trialnet_model::verdict::Verdict;

use crate::support::{self, assert_verdict};

/// Writes a devnode scenario whose launcher first runs the shell commands `before`.
fn write_scenario(dir: &Path, before: &str, steps: &str) {
    use std::os::unix::fs::PermissionsExt as _;
    let launcher = dir.join("scenario/launcher");
    std::fs::create_dir(dir.join("scenario")).unwrap();
    let script = format!("#!/bin/sh\n{before}\n'{}' \"$@\"\n", support::exe().display());
    std::fs::write(&launcher, script).unwrap();
    std::fs::set_permissions(&launcher, std::fs::Permissions::from_mode(0o755)).unwrap();
    let text = format!(
        "format = 2\nname = \"host\"\n[network]\nchain = \"devnode\"\nversion = \"mine\"\n\
         groups.validator = {{ role = \"validator\" }}\n[versions.mine]\nbinary = \"./launcher\"\n{steps}"
    );
    std::fs::write(dir.join("scenario/host.toml"), support::with_hang_guards(&text)).unwrap();
}

/// Runs the scenario in `dir` with `command`, and returns `verdict.json` and the summary.
fn run(mut command: Command, dir: &Path) -> (serde_json::Value, String) {
    let output = command
        .args(["run", "scenario/host.toml", "--dir", "disk/run"])
        .output()
        .unwrap();
    let summary = String::from_utf8_lossy(&output.stdout).into_owned();
    let report = std::fs::read(dir.join("disk/run/verdict.json")).unwrap_or_else(|_| panic!("{output:?}"));
    (serde_json::from_slice(&report).unwrap(), summary)
}

#[test]
#[ignore = "starts node processes"]
fn a_log_line_after_a_log_flood_is_matched() {
    let flood = "head -c 50000000 /dev/zero | tr '\\0' x; printf 'state is broken'";
    for (window, verdict) in [
        ("never = true", Verdict::ExpectationFailed),
        ("within='1s'", Verdict::Passed),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let steps = format!("[[steps]]\nexpect.log = {{ contains = \"state is broken\", {window} }}\n");
        write_scenario(dir.path(), flood, &steps);
        let (report, summary) = run(support::trialnet(dir.path()), dir.path());
        assert_verdict(&report, verdict, summary);
    }
}

#[test]
#[ignore = "starts node processes"]
fn a_node_cannot_erase_a_line_from_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let steps = "[[steps]]\nexpect.log = { contains = \"state is broken\", never = true }\n";
    write_scenario(dir.path(), "echo state is broken; echo retrying >/dev/stderr", steps);
    let (report, summary) = run(support::trialnet(dir.path()), dir.path());
    assert_verdict(&report, Verdict::ExpectationFailed, summary);
}

#[test]
#[ignore = "starts node processes"]
fn the_descriptor_limit_of_a_node_is_not_blamed_on_the_host() {
    let dir = tempfile::tempdir().unwrap();
    write_scenario(dir.path(), "ulimit -n 12", "[[steps]]\nwait = \"1m\"\n");
    let (report, summary) = run(support::trialnet(dir.path()), dir.path());
    assert_verdict(&report, Verdict::Infrastructure, &summary);
    assert_eq!(report["findings"][0]["code"], "infra/exit-at-start", "{summary}");
}

#[test]
#[ignore = "needs root"]
fn a_full_file_system_is_named_in_the_first_line() {
    for (options, fill, state) in [
        ("size=4m", "cat /dev/zero >full 2>&-", "is full (no disk space left)"),
        ("nr_inodes=100", "touch $(seq 100) 2>&-", "is full (no inodes left)"),
        // This fails without leaving a trace that a measurement could find.
        ("size=4m", "fallocate -l 8M full", "was full for a moment"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        write_scenario(
            dir.path(),
            &format!("(sleep 2; {fill}) &"),
            "[[steps]]\nwait = \"1m\"\n",
        );
        // The mount disappears with its namespace.
        let script = format!(
            "mkdir disk && mount -t tmpfs -o {options} tmpfs disk && \"$0\" run scenario/host.toml --dir disk/run"
        );
        let mut command = Command::new("unshare");
        support::isolate(&mut command, dir.path()).current_dir(dir.path());
        let output = command
            .args(["-m", "sh", "-c", &script])
            .arg(support::exe())
            .output()
            .unwrap();
        let summary = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(96), "{output:?}");
        let cause = format!("the file system {}/disk {state}", dir.path().display());
        assert!(
            summary
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .contains(&cause),
            "{output:?}"
        );
    }
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn a_misspelled_flag_and_a_deleted_home_are_no_failures_of_the_chain() {
        let dir = tempfile::tempdir().unwrap();
        write_scenario(dir.path(), "", "");
        let base = std::fs::read_to_string(dir.path().join("scenario/host.toml")).unwrap();
        let typo = base.replace("[network]\n", "[network]\nargs = \"--no-such-flag\"\n");
        std::fs::write(dir.path().join("scenario/typo.toml"), typo).unwrap();
        let expect = |arguments: &str, code: i32, text: &str| {
            let mut command = support::trialnet(dir.path());
            let output = command.args(arguments.split(' ')).output().unwrap();
            let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(
                output.status.code() == Some(code) && printed.contains(text),
                "{printed}"
            );
        };
        let up = |name: &str| format!("up scenario/{name}.toml --state net --owner {}", std::process::id());
        expect(&up("host"), 0, "starting a new network");
        expect("down host", 0, "the data is kept");

        let home = dir.path().join("net/homes/validator-0/home");
        std::fs::rename(&home, dir.path().join("backup")).unwrap();
        expect(&up("host"), 96, "the home of validator-0 is missing");
        std::fs::create_dir(&home).unwrap();
        expect(&up("host"), 96, "is missing from the home of validator-0");

        std::fs::rename(dir.path().join("backup"), &home).unwrap();
        expect(&up("typo"), 96, "infra/exit-at-start");
    }
}
