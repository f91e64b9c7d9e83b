//! Checks that the gate and the nightly jobs together run every test.

use std::collections::BTreeSet;
use std::path::Path;

use fs_err as fs;
use serde_json::Value;

use crate::command::{cargo, read_output};

/// The profiles of `.ci/run`.
const GATE: [&str; 3] = ["unit", "process", "cluster"];
/// The profiles that no workflow runs: the others inherit from `default`, `record` rewrites files, and the operator's
/// scenarios need an image that is built by hand.
const MANUAL: [&str; 3] = ["default", "record", "operator-scenarios"];

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

fn read_profiles() -> toml::Table {
    let config: toml::Table = read(".config/nextest.toml").parse().unwrap();
    config["profile"].as_table().unwrap().clone()
}

/// Returns the profiles that the nightly jobs run.
fn read_nightly_profiles() -> Vec<String> {
    let workflow: Value = serde_saphyr::from_str(&read(".github/workflows/test.yml")).unwrap();
    let jobs = workflow["jobs"]["nightly"]["strategy"]["matrix"]["include"].as_array();
    let tasks = jobs.unwrap().iter().map(|job| job["task"].as_str().unwrap());
    tasks
        .filter_map(|task| Some(task.strip_prefix("full ")?.to_owned()))
        .collect()
}

#[test]
fn every_profile_runs_in_a_workflow() {
    let mut used = BTreeSet::from_iter(read_nightly_profiles());
    used.extend(GATE.into_iter().chain(MANUAL).map(str::to_owned));
    assert_eq!(used, read_profiles().keys().cloned().collect());
}

mod gate {
    use super::*;

    /// Asks nextest for the `#[ignore]`d tests that no nightly profile selects. The unit tier has all others.
    #[test]
    #[ignore = "needs cargo-nextest"]
    fn every_test_runs_in_a_workflow() {
        let profiles = read_profiles();
        let mut filters = Vec::new();
        for name in read_nightly_profiles() {
            if crate::tiers::runs_ignored_tests(&name) {
                filters.push(profiles[&name]["default-filter"].as_str().unwrap());
            }
        }
        let mut list = cargo(&["nextest", "list", "--workspace", "--run-ignored=only"]);
        list.args(["--message-format=oneline", "--filterset"]);
        let left_out = read_output(list.arg(format!("not (({}))", filters.join(") | ("))));
        assert_eq!(left_out.unwrap(), "", "no nightly job runs these");
    }
}
