//! Checks which crates depend on which. Cargo rejects a cycle, but not a dependency that only costs build time.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Returns the directories in `src/` of the crates that the crate in `src/DIRECTORY` names as dependencies. Those of its
/// tests do not count.
fn direct_dependencies(directory: &str) -> BTreeSet<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/{directory}/Cargo.toml"));
    let manifest: toml::Table = fs::read_to_string(path).unwrap().parse().unwrap();
    let packages = manifest["dependencies"].as_table().unwrap().keys();
    let directories = packages.filter_map(|package| package.strip_prefix("trialnet-"));
    directories.map(str::to_owned).collect()
}

/// Like [`direct_dependencies`], with the indirect ones.
fn all_dependencies(directory: &str) -> BTreeSet<String> {
    let mut all = direct_dependencies(directory);
    for dependency in all.clone() {
        all.extend(all_dependencies(&dependency));
    }
    all
}

/// Returns the directories in `src/` of all crates.
pub(super) fn list_crates() -> Vec<String> {
    let manifests = super::read_files("src", &["toml"]).into_iter();
    let directories = manifests.filter_map(|(path, _)| Some(path.strip_suffix("/Cargo.toml")?.to_owned()));
    directories.collect()
}

#[test]
fn only_the_top_crates_know_the_built_in_chains() {
    let mut users = list_crates();
    users.retain(|directory| direct_dependencies(directory).contains("chains"));
    users.sort();
    assert_eq!(users, ["cli", "run"], "take a `Chain` or a `ChainSet` as an argument");
}

#[test]
fn a_change_of_the_judge_compiles_no_backend() {
    for backend in ["local", "kubernetes"] {
        assert!(!all_dependencies(backend).contains("judge"), "{backend}");
    }
    assert!(!all_dependencies("control").contains("agent"));
}

#[test]
fn the_agent_compiles_no_chain() {
    let dependencies = all_dependencies("agent");
    assert!(dependencies.contains("rpc"), "{dependencies:?}");
    assert!(!dependencies.contains("chain"), "{dependencies:?}");
}
