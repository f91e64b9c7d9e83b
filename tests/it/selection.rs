//! Selecting, skipping, repeating and sharding the runs of a suite. Each run ends at once, without a chain binary.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::support;

const BASE: &str = "versions.v.binary = 'no-such-binary'\n\
                    network = { chain = 'cometbft', version = 'v', validators = 1 }";
const REASON: &str = "waits for <fix> | 12";

fn project() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("base.toml"), BASE).unwrap();
    for (name, keys) in [
        ("a", "tags = ['smoke']"),
        ("ab", "tags = ['smoke', 'slow']"),
        ("broken", &format!("skip = '{REASON}'")),
        ("seeds", "matrix.seed = [1, 2]"),
    ] {
        fs::write(
            dir.path().join(format!("{name}.toml")),
            format!("extends = 'base.toml'\n{keys}"),
        )
        .unwrap();
    }
    dir
}

/// Runs a command line with `--json` and random seeds, and returns its document.
#[track_caller]
fn document(dir: &Path, line: &str, exit_code: i32) -> Value {
    let mut command = support::trialnet(dir);
    command.env_remove(trialnet_host::env::SEED);
    let output = command.args(line.split(' ')).arg("--json").output().unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{line}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn names(runs: &Value) -> Vec<&str> {
    let runs = runs.as_array().unwrap().iter();
    runs.map(|run| run["name"].as_str().unwrap()).collect()
}

fn seeds(document: &Value) -> BTreeSet<String> {
    let reports = document["runs"].as_array().unwrap().iter().map(|run| &run["report"]);
    reports
        .map(|report| format!("{} {}", report["scenario"], report["seed"]))
        .collect()
}

#[test]
fn a_run_must_satisfy_each_option() {
    let dir = project();
    for (options, expected) in [
        ("--only a --only seed-2", "a seeds-seed-2"),
        ("--skip a --skip seed", "ab broken"),
        ("--tag slow --tag smoke", "a ab"),
        ("--tag smoke --skip-tag slow", "a"),
        ("--shard 2/2", "ab seeds-seed-2"),
        ("--skip a --shard 1/2", "ab broken seeds-seed-2"),
        ("--only seeds --seed 5", "seeds"),
    ] {
        let listed = document(dir.path(), &format!("list . {options}"), 0);
        assert_eq!(names(&listed["runs"]).join(" "), expected, "{options}");
        assert_eq!(listed["runs"][0]["chains"], json!(["cometbft"]));
    }
    for options in ["--only a --only typo", "--tag smoke --tag typo", "--only a --tag slow"] {
        document(dir.path(), &format!("list . {options}"), 4);
    }
}

#[test]
fn only_a_file_that_may_be_selected_must_be_valid() {
    let dir = project();
    let other = dir.path().join("other.toml");
    fs::write(&other, "network.chain = 'devnod'").unwrap();
    document(dir.path(), "run . --only other", 94);
    document(dir.path(), "run . --only ab", 96);
    fs::write(&other, format!("tgas = ['slow']\n{BASE}")).unwrap();
    for command in ["run", "list"] {
        document(dir.path(), &format!("{command} . --tag slow"), 94);
    }
}

#[test]
fn a_skipped_run_is_in_every_report_and_is_no_pass() {
    let dir = project();
    let printed = document(
        dir.path(),
        "run broken.toml --until-fail --dir out --markdown table.md",
        4,
    );
    assert_eq!(
        printed["skipped"],
        json!([{ "name": "broken", "file": "broken.toml", "reason": REASON }])
    );
    assert_eq!(printed["runs"], json!([]));
    for (file, expected) in [
        ("out/junit.xml", r#"<skipped message="waits for &lt;fix&gt; | 12""#),
        ("out/index.html", "waits for &lt;fix&gt; | 12"),
        ("out/index.html", "NOTHING RUN"),
        ("table.md", r"skipped | `broken` |  | `waits for <fix> \| 12` |"),
    ] {
        let text = fs::read_to_string(dir.path().join(file)).unwrap();
        assert!(text.contains(expected), "{text}");
    }
    let forced = document(dir.path(), "run broken.toml --run-skipped", 96);
    assert_eq!(names(&forced["runs"]), ["broken"]);
}

#[test]
fn failed_runs_are_repeated_with_their_seeds() {
    let dir = project();
    document(dir.path(), "run . --failed", 2);
    for (options, runs) in [("--only a", 1), ("--skip ab --repeat 2", 4)] {
        let dir = project();
        let first = document(dir.path(), &format!("run . {options}"), 96);
        let again = document(dir.path(), "run . --failed", 96);
        assert_eq!(seeds(&again), seeds(&first), "{options}");
        assert_eq!(names(&again["runs"]).len(), runs, "{options}");
    }
    document(dir.path(), "run . --tag smoke --jobs 1 --fail-fast --dir out", 96);
    let listed = document(dir.path(), "list . --failed=out", 0);
    assert_eq!(
        names(&listed["runs"]),
        ["a", "ab"],
        "a run that never started has not passed"
    );
}

#[test]
fn a_failure_that_is_not_repeated_stays() {
    let dir = project();
    let write_ab = |keys: &str| {
        fs::write(
            dir.path().join("ab.toml"),
            format!("extends = 'base.toml'\nseed = 1\n{keys}"),
        )
    };
    fs::remove_file(dir.path().join("broken.toml")).unwrap();
    write_ab("tags = ['smoke']").unwrap();
    document(dir.path(), "run . --tag smoke", 96);
    document(dir.path(), "run seeds.toml --only seed-1", 96);
    let one = document(dir.path(), "run . --failed --only ab", 96);
    assert_eq!(
        one["notes"],
        json!(["the options leave out 2 earlier failures: a, seeds-seed-1"])
    );

    fs::rename(dir.path().join("a.toml"), dir.path().join("renamed.toml")).unwrap();
    fs::remove_file(dir.path().join("seeds.toml")).unwrap();
    write_ab("skip = 'later'").unwrap();
    let listed = document(dir.path(), "list . --failed", 0);
    assert_eq!(names(&listed["runs"]), ["renamed"]);
    let rest = document(dir.path(), "run . --failed --only ab --only seeds", 102);
    assert_eq!(
        (names(&rest["not_run"]), &rest["runs"]),
        (vec!["seeds-seed-1", "ab"], &json!([]))
    );
}

#[test]
fn a_failure_follows_the_content_of_its_scenario() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, keys: &str| fs::write(dir.path().join(name), format!("{keys}\n{BASE}")).unwrap();
    write("large.toml", "params.size = 40");
    write("small.toml", "params.size = 4");
    document(dir.path(), "run large.toml", 96);
    fs::remove_file(dir.path().join("large.toml")).unwrap();
    let gone = document(dir.path(), "list . --failed", 0);
    assert_eq!((&gone["runs"], names(&gone["not_run"])), (&json!([]), vec!["large"]));

    write("old.toml", "params.size = 40");
    write("large.toml", "seed = 1");
    assert_eq!(
        names(&document(dir.path(), "list . --failed", 0)["runs"]),
        ["large", "old"]
    );
}

#[test]
fn another_scenario_with_the_same_text_does_not_stand_for_a_failed_one() {
    for (twin, selected) in [("x/twin.toml", "."), ("y/s.toml", "."), ("y/twin.toml", "x")] {
        let dir = tempfile::tempdir().unwrap();
        for file in ["x/s.toml", twin] {
            fs::create_dir_all(dir.path().join(file).parent().unwrap()).unwrap();
            fs::write(dir.path().join(file), BASE).unwrap();
        }
        document(dir.path(), &format!("run {selected}"), 96);
        fs::remove_file(dir.path().join("x/s.toml")).unwrap();
        let listed = document(dir.path(), "list . --failed", 0);
        assert_eq!(names(&listed["not_run"]).len(), 1, "{twin}: {listed}");
    }
}

#[test]
fn a_failure_keeps_its_file_in_another_directory_of_the_project() {
    let dir = tempfile::tempdir().unwrap();
    let other = dir.path().join("other");
    fs::create_dir(&other).unwrap();
    for directory in [dir.path(), &other] {
        fs::write(directory.join("a.toml"), BASE).unwrap();
    }
    document(dir.path(), "run a.toml --dir results", 96);
    document(&other, "list a.toml --failed=../results", 4);
    assert_eq!(
        names(&document(&other, "list ../a.toml --failed=../results", 0)["runs"]),
        ["a"]
    );

    let mut repeat = support::trialnet(dir.path());
    let printed = crate::stopping::capture(repeat.args(["run", ".", "--repeat", "2", "--markdown", "table.md"]), 96);
    assert!(printed.contains("a in other/a.toml  0 of 2 passed"), "{printed}");
    assert!(
        fs::read_to_string(dir.path().join("table.md"))
            .unwrap()
            .contains("`a in other/a.toml #2`")
    );
}

#[test]
fn a_directory_of_results_is_not_taken_for_scenarios() {
    let dir = project();
    document(dir.path(), "run . --tag smoke", 96);
    document(dir.path(), "run . --tag smoke --dir suite", 96);
    document(dir.path(), "run a.toml --dir single", 96);
    for results in ["suite", "single"] {
        document(dir.path(), &format!("run . --failed {results}"), 2);
    }
}

#[test]
fn shards_are_merged() {
    let dir = project();
    document(dir.path(), "run . --shard 1/2 --dir shards/1", 96);
    let partial = document(dir.path(), "merge shards", 96);
    assert_eq!(names(&partial["not_run"]), ["ab", "seeds-seed-2"]);
    document(dir.path(), "run . --shard 2/2 --dir shards/2", 96);
    let whole = document(dir.path(), "merge shards", 96);
    assert_eq!(names(&whole["runs"]), ["a", "ab", "seeds-seed-1", "seeds-seed-2"]);
    assert_eq!(
        (names(&whole["skipped"]), &whole["not_run"]),
        (vec!["broken"], &json!([]))
    );
    document(dir.path(), "merge shards shards/2", 2);
}
