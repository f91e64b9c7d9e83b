//! Checks the README's code blocks, the example CI files and the schema against the CLI.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{self, exe, isolate};

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn trialnet(arguments: &[&str]) -> (Option<i32>, String) {
    let state = tempfile::tempdir().unwrap();
    let output = support::trialnet(state.path())
        .args(arguments)
        .current_dir(root())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code(), text)
}

/// The shipped scenarios, relative to the root.
fn shipped() -> Vec<PathBuf> {
    fn below(folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(root().join(folder)).unwrap().flatten() {
            let path = folder.join(entry.file_name());
            if entry.path().is_dir() {
                below(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "toml") {
                found.push(path);
            }
        }
    }
    let mut found = Vec::new();
    below(Path::new("scenarios"), &mut found);
    found.sort();
    found
}

#[test]
fn console_blocks_of_the_readme_run() {
    let text = std::fs::read_to_string(root().join("README.md")).unwrap();
    let commands = text.lines().filter(|line| line.starts_with("$ trialnet ")).count();
    assert!(commands >= 2, "{commands} commands in the README's console blocks");
    let state = tempfile::tempdir().unwrap();
    let cases = trycmd::TestCases::new();
    // trycmd starts the commands itself, so copy the isolated environment. An empty variable counts as unset.
    for (name, value) in support::trialnet(state.path()).get_envs() {
        cases.env(name.to_str().unwrap(), value.unwrap_or_default().to_str().unwrap());
    }
    cases.register_bin("trialnet", exe()).case("README.md").run();
}

/// The blocks that a reader would paste name files and commands that are there.
#[test]
fn other_blocks_of_the_readme_are_good() {
    let text = std::fs::read_to_string(root().join("README.md")).unwrap();
    let blocks: Vec<&str> = text
        .split("\n```")
        .filter_map(|block| block.strip_prefix("toml\n"))
        .collect();
    assert!(!blocks.is_empty());
    let place = tempfile::tempdir().unwrap();
    for block in blocks {
        let file = place.path().join("readme.toml");
        std::fs::write(&file, block).unwrap();
        let (code, text) = trialnet(&["validate", file.to_str().unwrap()]);
        assert_eq!(code, Some(0), "{text}");
    }
    let run = text
        .lines()
        .filter_map(|line| line.strip_prefix("cargo run --release -- run "));
    for line in run {
        let file = line.split(' ').next().unwrap_or_default();
        assert!(root().join(file).is_file(), "the README names {file}");
    }
}

/// Runs `ci/trialnet.sh` on these files. Returns its exit code and the number of JUnit reports that it names.
fn ci_script(files: &[&str]) -> (Option<i32>, usize) {
    let place = tempfile::tempdir().unwrap();
    let folder = place.path().join("runs");
    let output = isolate(&mut Command::new(root().join("ci/trialnet.sh")), place.path())
        .args(["--backend", "local", "--run-dir"])
        .arg(&folder)
        .args(files)
        .env("TRIALNET", exe())
        .current_dir(root())
        .output()
        .unwrap();
    let out = String::from_utf8_lossy(&output.stdout).into_owned();
    let reports: Vec<PathBuf> = out
        .lines()
        .filter_map(|line| line.strip_prefix("junit: "))
        .map(PathBuf::from)
        .collect();
    assert!(
        reports
            .iter()
            .all(|report| report.starts_with(&folder) && report.is_file())
    );
    (output.status.code(), reports.len())
}

/// The script for CI passes its arguments and the exit code on, and says where the evidence is.
#[test]
#[ignore = "starts node processes"]
fn the_script_for_ci_names_the_reports_and_keeps_the_exit_code() {
    let (passes, fails) = ("scenarios/kill-one.toml", "scenarios/caught/another-hash.toml");
    assert_eq!(ci_script(&[passes]), (Some(0), 1));
    assert_eq!(ci_script(&[passes, fails]), (Some(100), 2));
}

#[test]
fn the_script_for_ci_keeps_the_exit_code_of_an_invalid_file() {
    assert_eq!(ci_script(&["Cargo.toml"]), (Some(94), 0));
}

/// The job that users copy asks for what trialnet has.
#[test]
fn the_job_for_ci_uses_commands_and_options_that_are_there() {
    let text = std::fs::read_to_string(root().join("ci/github-actions.yml")).unwrap();
    let job: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
    let steps = job["jobs"]["scenarios"]["steps"].as_array().unwrap();
    let commands: Vec<Vec<&str>> = steps
        .iter()
        .filter_map(|step| step["run"].as_str())
        .filter_map(|run| run.strip_prefix("trialnet "))
        .map(|run| run.split_whitespace().collect())
        .collect();
    assert!(commands.iter().any(|words| words[0] == "run"), "{commands:?}");
    for words in commands {
        let (code, help) = trialnet(&[words[0], "--help"]);
        assert_eq!(code, Some(0), "trialnet {}", words[0]);
        for option in words.iter().filter(|word| word.starts_with("--")) {
            assert!(help.contains(option), "trialnet {} {option}", words[0]);
        }
    }
    let kept = text.matches("if: always()").count();
    assert_eq!(kept, 2, "JUnit and run folders are kept of failed runs too");
}

#[test]
fn the_schema_is_printed_and_every_shipped_scenario_refers_to_it() {
    let (code, text) = trialnet(&["schema"]);
    assert_eq!(code, Some(0));
    let printed: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert!(printed == serde_json::to_value(trialnet_scenario::schema()).unwrap());
    for file in shipped() {
        let text = std::fs::read_to_string(root().join(&file)).unwrap();
        let named = text
            .lines()
            .next()
            .unwrap_or_default()
            .strip_prefix("#:schema ")
            .unwrap_or_default();
        let place = root().join(&file).parent().unwrap().join(named);
        assert!(
            place.ends_with("fixtures/scenario.schema.json") && place.is_file(),
            "{file:?}: {named}"
        );
    }
}
