//! Checks of the source code that neither the compiler nor clippy can make.

mod chains;
mod crates;
mod imports;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use trialnet_model::codes;

/// Returns the path below `dir` and the text of every file that has one of these extensions.
fn read_files(dir: &str, extensions: &[&str]) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(dir);
    let mut files = Vec::new();
    let mut pending: Vec<PathBuf> = vec![root.clone()];
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if extensions
            .iter()
            .any(|extension| path.extension() == Some(extension.as_ref()))
        {
            files.push((name, fs::read_to_string(&path).unwrap()));
        }
    }
    files
}

/// Returns the product's source files without their unit tests.
fn product_sources() -> Vec<(String, String)> {
    let mut sources = read_files("src", &["rs"]);
    sources.retain(|(name, _)| !name.contains("tests"));
    for (_, text) in &mut sources {
        text.truncate(text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len()));
    }
    sources
}

/// Nextest ignores a name that matches nothing, so renaming a test could silently remove it from the gate.
#[test]
fn every_test_that_a_nextest_profile_lists_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut list = Command::new(std::env::current_exe().unwrap());
    let ignored = String::from_utf8(list.args(["--list", "--ignored"]).output().unwrap().stdout).unwrap();
    let is_test = |name: &str| ignored.lines().any(|line| line.strip_suffix(": test") == Some(name));
    let is_scenario = |name: &str| {
        root.join(format!("{}.toml", name.trim_start_matches("kubernetes::")))
            .is_file()
    };

    let config = fs::read_to_string(root.join(".config/nextest.toml")).unwrap();
    let names = config
        .lines()
        .filter_map(|line| Some(line.split_once("test(=")?.1.split_once(')')?.0));
    let unknown: Vec<_> = names.filter(|name| !is_test(name) && !is_scenario(name)).collect();
    assert!(unknown.is_empty(), "correct these in .config/nextest.toml: {unknown:?}");
}

#[test]
fn the_architecture_names_only_files_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(root.join("src/ARCHITECTURE.md")).unwrap();
    let path = regex::Regex::new(r"`([a-z_]+/[a-z_/]+(?:\.rs|\.toml|\.md|/))`").unwrap();
    let mut missing = Vec::new();
    for (_, [path]) in path.captures_iter(&text).map(|found| found.extract()) {
        if !root.join("src").join(path).exists() && !root.join(path).exists() {
            missing.push(path);
        }
    }
    assert!(missing.is_empty(), "correct these in src/ARCHITECTURE.md: {missing:?}");
}

#[test]
fn the_code_table_lists_exactly_the_codes_in_use() {
    let family = |code: &str| code.split_once('/').map(|(family, _)| family.to_owned());
    let families: BTreeSet<_> = codes::all().filter_map(|(code, ..)| family(code)).collect();
    let is_code = |literal: &&str| {
        family(literal).is_some_and(|family| families.contains(&family))
            && !literal.ends_with('/')
            && literal.chars().all(|c| c.is_ascii_lowercase() || "-/".contains(c))
    };
    let sources = product_sources();
    let outside_table = sources.iter().filter(|(name, _)| !name.starts_with("model/codes"));
    let literals = outside_table.flat_map(|(_, text)| text.split('"'));
    let used: BTreeSet<&str> = literals.filter(is_code).collect();

    let unknown: Vec<_> = used.iter().filter(|code| codes::find(code).is_none()).collect();
    assert!(unknown.is_empty(), "add these to src/model/codes: {unknown:?}");
    let findings = codes::FindingCode::ALL
        .iter()
        .map(|code| format!("FindingCode::{code:?}"));
    let unused: Vec<_> = findings
        .filter(|code| !sources.iter().any(|(_, text)| text.contains(code)))
        .collect();
    assert!(unused.is_empty(), "remove these from src/model/codes: {unused:?}");
}

#[test]
fn only_the_backends_distinguish_kinds_of_backends_and_nodes() {
    let names_kind = r"BackendKind::[A-Z][a-z]|NodeKind::\w+Pod|is_deployed\(|\.attach\s*\.is_(some|none)\(";
    let names_kind = regex::Regex::new(names_kind).unwrap();
    // Unlike an exhaustive `match`, a comparison still compiles after a backend is added.
    let compares_backend = regex::Regex::new(r"[=!]= BackendKind::[A-Z]|matches!\([^)]*BackendKind::").unwrap();
    let mut found = Vec::new();
    for (name, text) in product_sources() {
        let forbidden = match name.split('/').next().unwrap() {
            // This file derives the kind of nodes from a scenario's keys.
            _ if name == "scenario/validate/needs.rs" => &compares_backend,
            "judge" | "engine" | "scenario" | "report" | "chain" | "chains" | "observer" | "search" => &names_kind,
            _ => &compares_backend,
        };
        found.extend(
            forbidden
                .find_iter(&text)
                .map(|code| format!("{name}: {}", code.as_str())),
        );
    }
    assert!(
        found.is_empty(),
        "ask for a `Capability` or for `BackendKind::properties` instead: {found:#?}"
    );
}

/// The top-level modules of `src/kubernetes`, from the lowest layer to the highest.
const KUBERNETES_LAYERS: [&[&str]; 11] = [
    &["limit", "waits"],
    &[
        "command",
        "container_engine",
        "kubeconfig",
        "local_cluster",
        "persistence",
        "provider",
        "recent",
    ],
    &["image"],
    &["objects"],
    &["api"],
    &["credentials", "lifecycle", "room"],
    &["faults"],
    &["run", "router", "suite_cluster"],
    &["attach", "workers"],
    &["managed"],
    &["clusters"],
];

#[test]
fn kubernetes_modules_use_only_lower_layers() {
    let layer = |module: &str| KUBERNETES_LAYERS.iter().position(|layer| layer.contains(&module));
    for (path, text) in product_sources() {
        let Some(file) = path
            .strip_prefix("kubernetes/")
            .filter(|file| !["lib.rs", "mock.rs"].contains(file))
        else {
            continue;
        };
        let own = layer(file.split(['/', '.']).next().unwrap()).unwrap_or_else(|| panic!("{path} is in no layer"));
        let root = if file.contains('/') {
            "super::super::"
        } else {
            "super::"
        };
        let from_root = text.replace(&format!("use {root}"), "use crate::");
        for rest in from_root.split("crate::").skip(1) {
            let names = match rest.strip_prefix('{') {
                Some(group) => group.split('}').next(),
                None => rest.split(|c: char| !c.is_alphanumeric() && c != '_').next(),
            };
            for name in names.unwrap().trim().split_terminator(',').map(str::trim) {
                // The root re-exports parts of all layers, so only its own function is allowed.
                let is_allowed = name == "state_dir" || layer(name).is_some_and(|used| used <= own);
                assert!(
                    is_allowed,
                    "{path} uses {name}, which is not in its own or a lower layer"
                );
            }
        }
    }
}
