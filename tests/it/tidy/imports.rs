//! Checks which files of a crate use which others.
//!
//! A file uses another if it has a path to an item that is defined there. Declaring a module or re-exporting an item is
//! not a use.

use std::collections::{BTreeMap, BTreeSet};

use regex::Regex;

/// The most files that an import cycle may span.
const MAX_CYCLE: usize = 5;

/// The modules that each module uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// The paths in one file, each as its segments.
#[derive(Default)]
struct Paths {
    used: Vec<Vec<String>>,
    /// The paths in `use` declarations, including re-exports.
    imported: Vec<Vec<String>>,
}

/// Returns the paths in each module of the crate in `src/DIRECTORY`, by a name such as `crate::rpc::json`.
fn read_modules(directory: &str) -> BTreeMap<String, Paths> {
    let comment = Regex::new(r"(?m)^\s*//.*$").unwrap();
    let path = Regex::new(r"(?<public>pub\S* )?(?<use>use )?(?<prefix>(?:\w+::)+)(?<names>\w+|\{[^;]*\})").unwrap();
    let test_module = Regex::new(r"#\[cfg\(test\)\]\n(#.*\n)*.*mod tests \{").unwrap();
    let mut modules = BTreeMap::new();
    for (file, text) in super::product_sources() {
        let module = match file.strip_prefix(&format!("{directory}/")) {
            None => continue,
            Some("lib.rs") => "crate".to_owned(),
            Some(file) => format!("crate::{}", file.trim_end_matches(".rs").replace('/', "::")),
        };
        let text = test_module.split(&text).next().unwrap();
        let mut paths = Paths::default();
        for found in path.captures_iter(&comment.replace_all(text, "")) {
            for name in found["names"]
                .split([',', '{', '}'])
                .filter_map(|name| name.split_whitespace().next())
            {
                let full = format!("{}{name}", &found["prefix"]);
                let segments: Vec<String> = full.split("::").map(str::to_owned).collect();
                if found.name("use").is_some() {
                    paths.imported.push(segments.clone());
                }
                if found.name("public").is_none() {
                    paths.used.push(segments);
                }
            }
        }
        modules.insert(module, paths);
    }
    modules
}

/// Returns the module that defines the item at `path`, which is written in `module`. For an item of another crate, that
/// is the module that imports it.
fn resolve(modules: &BTreeMap<String, Paths>, module: &str, path: &[String]) -> String {
    let Some((first, rest)) = path.split_first() else {
        return module.to_owned();
    };
    let next = match first.as_str() {
        "crate" => "crate".to_owned(),
        "self" => module.to_owned(),
        "super" => module.rsplit_once("::").unwrap().0.to_owned(),
        child => format!("{module}::{child}"),
    };
    if modules.contains_key(&next) {
        return resolve(modules, &next, rest);
    }
    let mut imports = modules[module].imported.iter();
    match imports.find(|import| import.last() == Some(first) && import[0] != *first) {
        Some(import) => resolve(modules, module, &[import, rest].concat()),
        None => module.to_owned(),
    }
}

/// Returns the modules that each module uses.
fn import_graph(directory: &str) -> Graph {
    let modules = read_modules(directory);
    let mut graph = BTreeMap::new();
    for (module, paths) in &modules {
        let used: BTreeSet<_> = paths.used.iter().map(|path| resolve(&modules, module, path)).collect();
        graph.insert(module.clone(), used);
    }
    graph
}

/// Returns the directories in `src/` of the crates whose modules have an order.
fn layered_crates() -> Vec<String> {
    let mut directories = super::crates::list_crates();
    // `model` is one data structure: a plan contains its parts, and their modules define the queries on the plan.
    directories.retain(|directory| directory != "model");
    directories
}

/// Returns the largest sets of modules that all depend on each other. A module outside any cycle is a set of its own.
fn find_cycles(graph: &Graph) -> BTreeSet<BTreeSet<String>> {
    let mut reachable = BTreeMap::new();
    for module in graph.keys() {
        let mut visited = BTreeSet::new();
        let mut pending = vec![module];
        while let Some(next) = pending.pop() {
            if visited.insert(next) {
                pending.extend(&graph[next]);
            }
        }
        reachable.insert(module, visited);
    }
    let mut cycles = BTreeSet::new();
    for (module, others) in &reachable {
        let leading_back = others.iter().filter(|other| reachable[*other].contains(module));
        cycles.insert(leading_back.map(|other| (*other).clone()).collect());
    }
    cycles
}

#[test]
fn import_cycles_are_small() {
    for directory in layered_crates() {
        for cycle in find_cycles(&import_graph(&directory)) {
            assert!(
                cycle.len() <= MAX_CYCLE,
                "these modules of `{directory}` all depend on each other: {cycle:?}"
            );
        }
    }
}

/// Returns the file or directory in the root of a crate that contains `module`; empty for `lib.rs`.
fn top_level(module: &str) -> &str {
    module.split("::").nth(1).unwrap_or_default()
}

#[test]
fn no_directory_imports_a_higher_one() {
    for directory in layered_crates() {
        let mut graph: Graph = BTreeMap::new();
        let mut directories = BTreeSet::new();
        for (module, used) in import_graph(&directory) {
            let own = top_level(&module).to_owned();
            if module.matches("::").count() > 1 {
                directories.insert(own.clone());
            }
            let edges = graph.entry(own).or_default();
            // The parser calls a step's module through these registries, and validation calls what the parser has read.
            let is_registry = ["fault_type", "step_type", "expectation_type"].contains(&top_level(&module));
            if directory != "scenario" || !is_registry {
                edges.extend(used.iter().map(|other| top_level(other).to_owned()));
            }
        }
        for cycle in find_cycles(&graph) {
            assert!(
                cycle.len() == 1 || cycle.is_disjoint(&directories),
                "these parts of `{directory}` depend on each other: {cycle:?}; move what they share below them"
            );
        }
    }
}
