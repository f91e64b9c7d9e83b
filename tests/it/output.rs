//! What scripts and CI services can rely on in the output of every command.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use serde_json::Value;

use crate::support;

const NETWORK: &str = "network = { chain = 'devnode', validators = 4 }\n";

fn project(scenario: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a.toml"), format!("{NETWORK}{scenario}")).unwrap();
    dir
}

/// Runs a command line that must print one JSON document, which has its exit code.
#[track_caller]
fn document(dir: &Path, line: &str) -> Value {
    let output = support::trialnet(dir).args(line.split(' ')).output().unwrap();
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(document["exit_code"], output.status.code().unwrap(), "{line}");
    document
}

#[test]
fn json_names_the_errors_of_an_invalid_scenario() {
    let dir = project("steps = [{ kill = { nodes = 'validator-4' } }]");
    let printed = document(dir.path(), "run a.toml --json");
    let error = &printed["errors"][0];
    assert_eq!(printed["exit_code"], 94);
    assert_eq!(printed["runs"], Value::Array(Vec::new()));
    assert_eq!((&error["file"], &error["line"]), (&"a.toml".into(), &2.into()));
    assert!(error["message"].to_string().contains("validator-4"), "{error}");
}

#[test]
fn every_command_with_json_prints_a_document_when_it_fails() {
    let dir = project("");
    for line in [
        "run missing.toml",
        "run a.toml --jobs 0",
        "run a.toml --only other",
        "plan missing.toml",
        "judge missing",
        "up missing.toml",
        "status",
        "env",
        "inject wait='1s'",
        "down",
        "faults missing",
    ] {
        let printed = document(dir.path(), &format!("{line} --json"));
        assert_ne!(printed["exit_code"], 0, "{line}");
        assert!(printed["errors"][0]["message"].is_string(), "{line}: {printed}");
    }
}

#[test]
fn lost_output_fails_the_command_but_a_closed_pipe_does_not() {
    let dir = project("");
    for line in ["plan a.toml --json", "list a.toml", "schema", "--help", "--version"] {
        let mut command = support::trialnet(dir.path());
        command.args(line.split(' '));
        let output = command.stdout(File::create("/dev/full").unwrap()).output().unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(96), "{line}");
        assert!(printed.contains("cannot write to standard output"), "{printed}");

        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        assert!(
            command.stdout(Stdio::from(writer)).status().unwrap().success(),
            "{line}"
        );
    }
}

/// Asserts that the only commands to GitHub Actions in the output of `line` are trialnet's own annotations.
#[track_caller]
fn assert_only_text(dir: &Path, line: &str) {
    let mut command = support::trialnet(dir);
    let output = command
        .args(line.split(' '))
        .env("GITHUB_ACTIONS", "true")
        .output()
        .unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(printed.contains("planted"), "{line}: {printed}");
    assert!(
        !printed.contains("##[") && !printed.contains(['\r', '\x1b', '\u{9b}']),
        "{printed:?}"
    );
    for command in printed.lines().filter(|line| line.trim_start().starts_with("::")) {
        assert!(command.starts_with("::error file=a.toml,"), "{line}: {command}");
    }
}

#[test]
fn a_description_stays_text() {
    let dir = project(r#"description = "a\n::error::planted ##[error]planted \u009b2J\r::warning::planted""#);
    assert_only_text(dir.path(), "plan a.toml");
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn the_output_of_services_and_commands_stays_text() {
        let print = r"printf '::error::planted\n50%%\r::warning::planted ##[error]planted \033[2J\302\2332J\n'";
        let dir = project(&format!(
            "services.printer = {{ binary = 'sh', args = ['-c', '''{print}; exec sleep 600'''], ready.log = 'planted' }}\n\
         steps = [{{ run.command = ['sh', '-c', '''{print} >&2; false'''] }}]"
        ));
        for line in [
            "run a.toml --dir run --verbose",
            "logs run printer",
            "judge run",
            "judge run --json",
        ] {
            assert_only_text(dir.path(), line);
        }
    }
}
