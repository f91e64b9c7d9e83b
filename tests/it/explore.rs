//! `trialnet explore`, on real processes.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::support::{self, exe, with_hang_guards};

/// A devnode with a bug: an assertion fails when it starts for the second time.
const NODE: &str = r#"#!/bin/sh
[ -e started ] && first=false || first=true
: >started
printf '{"antithesis_assert": {"assert_type": "always", "hit": true, "must_hit": true, %s}}\n' \
    "\"condition\": $first, \"message\": \"the home is new\"" >"$ANTITHESIS_SDK_LOCAL_OUTPUT"
exec "$TRIALNET" "$@"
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

#[test]
#[ignore = "starts node processes"]
fn a_bug_is_found_shrunk_and_then_known() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    fs::write(dir.join("node"), NODE).unwrap();
    fs::set_permissions(dir.join("node"), fs::Permissions::from_mode(0o755)).unwrap();
    let base = format!(
        "format = 2\nname = 'base'\n\
         [versions.buggy]\nbinary = './node'\nenv.TRIALNET = {:?}\n\
         [network]\nchain = 'devnode'\nversion = 'buggy'\ngroups.validator.role = 'validator'\n",
        exe()
    );
    let base = with_hang_guards(&base).replace("[invariants]", "[invariants]\nassertions = true");
    fs::write(dir.join("base.toml"), &base).unwrap();
    let features = run_command(dir, "explore base.toml --list", 0);
    let mut others: Vec<_> = features
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1))
        .collect();

    // Runs of the base alone are no evidence.
    fs::write(
        dir.join("idle.toml"),
        format!("{base}\n[explore]\nexclude = {others:?}\n"),
    )
    .unwrap();
    run_command(dir, "explore idle.toml --candidates 1", 102);

    append(&dir.join("idle.toml"), "known = ['no progress']\n");
    assert!(run_command(dir, "explore idle.toml", 94).contains("not the ID of a signature"));

    others.retain(|name| *name != "restart");
    append(&dir.join("base.toml"), &format!("\n[explore]\nexclude = {others:?}\n"));

    let explore = "explore base.toml --dir results --seed 1 --candidates 1";
    let printed = run_command(dir, explore, 100);
    assert!(
        printed.contains("safety/assertion: the home is new") && printed.contains("5 of 5 reruns"),
        "{printed}"
    );
    let file = fs::read_dir(dir.join("results/failures"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    assert_eq!(fs::read_to_string(&file).unwrap().matches("restart = ").count(), 1);
    let printed = run_command(dir, &format!("run {}", file.display()), 0);
    assert!(printed.contains("FAILED AS EXPECTED"), "{printed}");

    append(&dir.join("results/results.jsonl"), "{\"incomplete");
    append(
        &dir.join("base.toml"),
        &format!("known = [{:?}]\n", file.file_stem().unwrap()),
    );
    assert!(run_command(dir, explore, 0).contains("4 candidates: 2 passed, 2 failed"));

    append(&dir.join("base.toml"), "[load]\nrate = 1\n");
    assert!(run_command(dir, explore, 2).contains("another base"));
}
