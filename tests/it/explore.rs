//! `trialnet explore`, on real processes.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::support::{self, exe, with_hang_guards};

/// A devnode with a bug: an assertion fails when it starts for the second time.
const NODE: &str = r#"#!/bin/sh
[ -e started ] && first=false || first=true
: >started
printf '{"antithesis_assert": {"assert_type": "always", "hit": true, "must_hit": true, %s}}\n' \
    "\"condition\": $first, \"message\": \"the home is new\"" >"$ANTITHESIS_SDK_LOCAL_OUTPUT"
exec "$TRIALNET" "$@"
"#;

/// A wasmd with a bug: it logs a panic when it has executed a transaction.
const WASMD: &str = r#"#!/bin/bash
[ "$1" = start ] || exec wasmd-0.60.11 "$@"
exec wasmd-0.60.11 "$@" --log_no_color > >(trap '' TERM; sed -u '/num_txs_res=[1-9]/a panic: planted') 2>&1
"#;

#[track_caller]
fn run_command(dir: &Path, arguments: &str, exit_code: i32) -> String {
    let output = support::trialnet(dir).args(arguments.split(' ')).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{printed}");
    printed
}

fn append(path: &Path, text: &str) {
    fs::File::options()
        .append(true)
        .open(path)
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
}

fn write_node(dir: &Path, script: &str) {
    fs::write(dir.join("node"), script).unwrap();
    fs::set_permissions(dir.join("node"), fs::Permissions::from_mode(0o755)).unwrap();
}

/// Returns the names of the features that `explore` can use on `base.toml`.
fn list_features(dir: &Path) -> Vec<String> {
    let printed = run_command(dir, "explore base.toml --list", 0);
    let names = printed.lines().filter_map(|line| line.split_whitespace().nth(1));
    names.map(str::to_owned).collect()
}

/// Returns the path of the scenario that reproduces the only failure in `results`.
fn find_reproducer(dir: &Path) -> PathBuf {
    let mut files = fs::read_dir(dir.join("results/failures")).unwrap();
    files.next().unwrap().unwrap().path()
}

#[test]
#[ignore = "needs wasmd-0.60.11"]
fn generated_transactions_are_replayed_before_a_failure_is_shrunk() {
    support::require_binary("wasmd-0.60.11");
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    write_node(dir, WASMD);
    let base = with_hang_guards(
        "versions.buggy.binary = './node'\n\
         [network]\nchain = 'cosmos-sdk'\nversion = 'buggy'\nblock_time = '500ms'\nvalidators = 1\n",
    );
    fs::write(dir.join("base.toml"), base).unwrap();
    let mut others = list_features(dir);
    others.retain(|name| name != "load.generate" && name != "restart");
    append(&dir.join("base.toml"), &format!("\n[explore]\nexclude = {others:?}\n"));

    run_command(
        dir,
        "explore base.toml --dir results --seed 1 --jobs 1 --candidates 3 --shrink-runs 1",
        100,
    );
    let file = find_reproducer(dir);
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains("replay = [\n") && !text.contains("generate"), "{text}");
    let printed = run_command(dir, &format!("run {}", file.display()), 0);
    assert!(printed.contains("FAILED AS EXPECTED"), "{printed}");
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn a_bug_is_found_shrunk_and_then_known() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        write_node(dir, NODE);
        let base = format!(
            "format = 2\nname = 'base'\n\
         [versions.buggy]\nbinary = './node'\nenv.TRIALNET = {:?}\n\
         [network]\nchain = 'devnode'\nversion = 'buggy'\ngroups.validator.role = 'validator'\n",
            exe()
        );
        let base = with_hang_guards(&base).replace("[invariants]", "[invariants]\nassertions = true");
        fs::write(dir.join("base.toml"), &base).unwrap();
        let mut others = list_features(dir);

        // Runs of the base alone are no evidence.
        fs::write(
            dir.join("idle.toml"),
            format!("{base}\n[explore]\nexclude = {others:?}\n"),
        )
        .unwrap();
        run_command(dir, "explore idle.toml --candidates 1", 102);

        append(&dir.join("idle.toml"), "known = ['no progress']\n");
        assert!(run_command(dir, "explore idle.toml", 94).contains("not the ID of a signature"));

        others.retain(|name| name != "restart");
        append(&dir.join("base.toml"), &format!("\n[explore]\nexclude = {others:?}\n"));

        let explore = "explore base.toml --dir results --seed 1 --candidates 1";
        let printed = run_command(dir, explore, 100);
        assert!(
            printed.contains("safety/assertion: the home is new") && printed.contains("5 of 5 reruns"),
            "{printed}"
        );
        let file = find_reproducer(dir);
        assert_eq!(fs::read_to_string(&file).unwrap().matches("restart = ").count(), 1);
        let printed = run_command(dir, &format!("run {}", file.display()), 0);
        assert!(printed.contains("FAILED AS EXPECTED"), "{printed}");

        append(&dir.join("results/results.jsonl"), "{\"incomplete");
        append(
            &dir.join("base.toml"),
            &format!("known = [{:?}]\n", file.file_stem().unwrap()),
        );
        assert!(run_command(dir, explore, 0).contains("4 candidates: 2 passed, 2 failed"));

        // A new binary may or may not have the bug.
        let base = fs::read_to_string(dir.join("base.toml")).unwrap();
        fs::write(dir.join("base.toml"), base.replace("known = ", "# known = ")).unwrap();
        let resume = format!("{explore} --shrink-runs 0");
        append(&dir.join("node"), "# rebuilt\n");
        assert!(run_command(dir, &resume, 100).contains("3 candidates: 1 passed, 2 failed"));
        write_node(dir, &NODE.replace("first=false", "first=true"));
        assert!(run_command(dir, &resume, 0).contains("no longer occurs"));
        assert!(!file.exists());

        append(&dir.join("base.toml"), "[load]\nrate = 1\n");
        assert!(run_command(dir, explore, 2).contains("another base"));
    }
}
