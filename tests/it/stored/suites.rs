//! The suites of format 3, which have a `suite.json` in place of a journal.

use serde_json::{Value, json};

use super::{read_tree, unpack};
use crate::stopping::Project;
use crate::support;

#[track_caller]
fn document(project: &Project, line: &str, exit_code: i32) -> Value {
    let mut command = support::trialnet(&project.path(""));
    command.env_remove(trialnet_host::env::SEED);
    let output = command.args(line.split(' ')).arg("--json").output().unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{line}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

#[test]
fn their_results_are_merged_whole() {
    let project = unpack("d2439e77");
    let repeated = json!([
        "a-release #1",
        "a-release #2",
        "b-wait #1",
        "b-wait #2",
        "d-error #1",
        "d-error #2"
    ]);
    for (dir, runs, not_run) in [
        ("suite", repeated, json!([])),
        ("shards", json!(["a-release", "b-wait", "d-error"]), json!([])),
        ("stopped", json!(["a-release"]), json!(["b-wait", "d-error"])),
        ("killed", json!(["a-release"]), json!(["b-wait"])),
    ] {
        let before = read_tree(&project.path(dir));
        let merged = document(&project, &format!("merge {dir}"), 100);
        assert_eq!(column(&merged["runs"], "name"), runs, "{dir}");
        assert_eq!(column(&merged["not_run"], "name"), not_run, "{dir}");
        assert_eq!(column(&merged["skipped"], "name"), json!(["c-skipped"]), "{dir}");
        if dir == "suite" {
            assert_eq!(
                column(&merged["runs"][5]["retried"], "code"),
                json!(["infra/binary-not-found"])
            );
        }
        assert!(read_tree(&project.path(dir)) == before, "{dir} has changed");
    }
}

#[test]
fn their_failures_are_repeated_with_their_seeds_and_parameters() {
    let project = unpack("d2439e77");
    for (dir, run_dir, names) in [
        (
            "suite",
            "suite/a-release",
            json!(["a-release", "d-error", "a-release", "d-error"]),
        ),
        (
            "stopped",
            "stopped/a-release",
            json!(["a-release", "b-wait", "d-error"]),
        ),
        ("killed", "killed/a-release", json!(["a-release", "b-wait"])),
        ("killed/a-release", "killed/a-release", json!(["a-release"])),
    ] {
        let runs = &document(&project, &format!("list tests --failed={dir}"), 0)["runs"];
        assert_eq!(column(runs, "name"), names, "{dir}");
        let plan: Value = serde_json::from_str(&project.read(&format!("{run_dir}/plan.json"))).unwrap();
        assert_eq!(
            (&runs[0]["seed"], &runs[0]["params"]),
            (&plan["seed"], &json!({ "release": "candidate" }))
        );
    }
}
