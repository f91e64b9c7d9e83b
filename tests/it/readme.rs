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

/// Returns the paths of the shipped scenarios, relative to the repository root.
fn shipped_scenarios() -> Vec<PathBuf> {
    fn collect(dir: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(root().join(dir)).unwrap().flatten() {
            let path = dir.join(entry.file_name());
            if entry.path().is_dir() {
                collect(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "toml") {
                found.push(path);
            }
        }
    }
    let mut found = Vec::new();
    collect(Path::new("scenarios"), &mut found);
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

/// The README's TOML blocks are valid scenarios, and its `cargo run` lines name existing files.
#[test]
fn readme_scenarios_are_valid_and_named_files_exist() {
    let text = std::fs::read_to_string(root().join("README.md")).unwrap();
    let blocks: Vec<&str> = text
        .split("\n```")
        .filter_map(|block| block.strip_prefix("toml\n"))
        .collect();
    assert!(!blocks.is_empty());
    let dir = tempfile::tempdir().unwrap();
    for block in blocks {
        let file = dir.path().join("readme.toml");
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
fn run_ci_script(files: &[&str]) -> (Option<i32>, usize) {
    let dir = tempfile::tempdir().unwrap();
    let runs_dir = dir.path().join("runs");
    let output = isolate(&mut Command::new(root().join("ci/trialnet.sh")), dir.path())
        .args(["--backend", "local", "--run-dir"])
        .arg(&runs_dir)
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
            .all(|report| report.starts_with(&runs_dir) && report.is_file())
    );
    (output.status.code(), reports.len())
}

/// The CI script forwards its arguments and the exit code, and prints the paths of the reports.
#[test]
#[ignore = "starts node processes"]
fn the_ci_script_lists_reports_and_keeps_the_exit_code() {
    let (passes, fails) = ("scenarios/kill-one.toml", "scenarios/caught/another-hash.toml");
    assert_eq!(run_ci_script(&[passes]), (Some(0), 1));
    assert_eq!(run_ci_script(&[passes, fails]), (Some(100), 2));
}

#[test]
fn the_ci_script_keeps_the_exit_code_of_an_invalid_file() {
    assert_eq!(run_ci_script(&["Cargo.toml"]), (Some(94), 0));
}

/// The example GitHub Actions job must match the CLI.
#[test]
fn the_ci_job_uses_only_existing_commands_and_options() {
    let text = std::fs::read_to_string(root().join("ci/github-actions.yml")).unwrap();
    let job: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
    let steps = job["jobs"]["scenarios"]["steps"].as_array().unwrap();
    let commands: Vec<Vec<&str>> = steps
        .iter()
        .filter_map(|step| step["run"].as_str())
        .filter_map(|run| run.strip_prefix("trialnet "))
        .map(|run| run.split_whitespace().collect())
        .collect();
    assert!(commands.iter().any(|args| args[0] == "run"), "{commands:?}");
    for args in commands {
        let (code, help) = trialnet(&[args[0], "--help"]);
        assert_eq!(code, Some(0), "trialnet {}", args[0]);
        for option in args.iter().filter(|arg| arg.starts_with("--")) {
            assert!(help.contains(option), "trialnet {} {option}", args[0]);
        }
    }
    let kept = text.matches("if: always()").count();
    assert_eq!(
        kept, 2,
        "JUnit reports and run directories must also be uploaded for failed runs"
    );
}

#[test]
fn the_schema_is_printed_and_every_shipped_scenario_refers_to_it() {
    let (code, text) = trialnet(&["schema"]);
    assert_eq!(code, Some(0));
    let printed: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert!(printed == serde_json::to_value(trialnet_scenario::schema()).unwrap());
    for file in shipped_scenarios() {
        let text = std::fs::read_to_string(root().join(&file)).unwrap();
        let named = text
            .lines()
            .next()
            .unwrap_or_default()
            .strip_prefix("#:schema ")
            .unwrap_or_default();
        let schema_path = root().join(&file).parent().unwrap().join(named);
        assert!(
            schema_path.ends_with("fixtures/scenario.schema.json") && schema_path.is_file(),
            "{file:?}: {named}"
        );
    }
}
