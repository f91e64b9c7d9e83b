//! Checks of the source code that neither the compiler nor clippy can make.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use trialnet_model::codes;

/// Returns the path below `src` and the text of every product source file, without unit tests.
fn product_sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut sources = Vec::new();
    let mut pending: Vec<PathBuf> = vec![root.clone()];
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") && !name.contains("tests") {
            let text = fs::read_to_string(&path).unwrap();
            let product = text.split("#[cfg(test)]\nmod tests").next().unwrap();
            sources.push((name, product.to_owned()));
        }
    }
    sources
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
    let findings = codes::findings::CODES.iter().map(|(code, ..)| *code);
    let unused: Vec<_> = findings.filter(|code| !used.contains(code)).collect();
    assert!(unused.is_empty(), "remove these from src/model/codes: {unused:?}");
}

#[test]
fn only_the_chain_crate_distinguishes_real_chains() {
    let is_allowed = |name: &str| name.starts_with("chain/") || name == "scenario/raw.rs";
    let kinds = ["ChainKind::Cometbft", "ChainKind::Ethereum", "ChainKind::CosmosSdk"];
    let mut sources = product_sources();
    sources.retain(|(name, text)| !is_allowed(name) && kinds.iter().any(|kind| text.contains(kind)));
    let names: Vec<_> = sources.iter().map(|(name, _)| name).collect();
    assert!(names.is_empty(), "ask the chain adapter instead: {names:?}");
}
