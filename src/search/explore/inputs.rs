//! Computes the checksums of the binaries and files on which the results of an exploration depend.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_model::Plan;
use trialnet_model::definition::spec::Program;

use crate::generate::Generator;

/// Returns the SHA-256 checksum of each binary and file of the base, by name or path. `find_binary` returns the path of
/// a binary with a name. What this host cannot read is left out, and fails the run of the base if it is needed.
pub fn hash_inputs(generator: &Generator, find_binary: fn(&str) -> Option<PathBuf>) -> BTreeMap<String, String> {
    let mut paths = BTreeMap::new();
    for path in generator.base().included_files() {
        paths.insert(path.display().to_string(), path);
    }
    for plan in generator.plans_of_all_versions() {
        add_paths("", &json!([plan.network, plan.services]), &mut paths);
        for program in list_programs(generator, &plan) {
            // The base states the checksum of a download.
            if let Program::Chain {
                binary: Some(name),
                download: None,
                ..
            } = program
                && let Some(path) = find_binary(&name)
            {
                paths.insert(name, path);
            }
        }
    }
    let mut inputs = BTreeMap::new();
    for (name, path) in paths {
        let mut hasher = Sha256::new();
        if hash_tree(&path, &mut hasher).is_ok() {
            inputs.insert(name, hex::encode(hasher.finalize()));
        }
    }
    inputs
}

/// Returns the programs of the versions and services of `plan`, which comes from `generator`.
#[must_use]
pub fn list_programs(generator: &Generator, plan: &Plan) -> Vec<Program> {
    let versions = generator.base().chain().plan_programs(plan);
    let named = versions.into_iter().flat_map(|(_, programs)| programs).flatten();
    named.map(|(_, program)| program).collect()
}

/// Adds the paths on this host that `value` names, which is the value of `key` in a plan. A plan's paths are absolute.
fn add_paths(key: &str, value: &Value, paths: &mut BTreeMap<String, PathBuf>) {
    match value {
        Value::Array(items) => {
            for item in items {
                add_paths(key, item, paths);
            }
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                add_paths(key, field, paths);
            }
        }
        Value::String(text) => {
            let mut words = vec![text.as_str()];
            if key == "args" {
                words.extend(text.split([' ', '\n', '=']));
            }
            // Other values, such as the path `/` of a request, only look like directories.
            let is_copied = ["from", "inputs"].contains(&key);
            for word in words {
                let path = Path::new(word);
                if path.is_absolute() && (path.is_file() || is_copied && path.is_dir()) {
                    paths.insert(word.to_owned(), path.to_owned());
                }
            }
        }
        _ => {}
    }
}

/// Hashes a file, or the names and files in a directory. It follows no link to a further directory.
fn hash_tree(path: &Path, hasher: &mut Sha256) -> io::Result<()> {
    if path.is_file() {
        return hash_file(path, hasher);
    }
    let mut entries = std::fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        hasher.update(entry.file_name().as_encoded_bytes());
        if entry.file_type()?.is_dir() || entry.path().is_file() {
            hash_tree(&entry.path(), hasher)?;
        }
    }
    Ok(())
}

fn hash_file(path: &Path, hasher: &mut Sha256) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(1 << 20, std::fs::File::open(path)?);
    loop {
        let bytes = reader.fill_buf()?;
        if bytes.is_empty() {
            return Ok(());
        }
        hasher.update(bytes);
        let length = bytes.len();
        reader.consume(length);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use trialnet_model::BackendKind;

    use super::*;
    use crate::tests::generator_of;

    const BASE: &str = r#"
        [network]
        validators = 1
        chain = "DIR/chain.toml"
        files.key = { from = "DIR/key" }
        groups.full = { role = "full", data = "DIR/data" }
    "#;
    const DEFINITION: &str = r#"
        format = 2
        block_time = "1s"
        files."node.conf" = { from = "./node.conf" }
        components.node = { binary = "./node", ports.rpc = 8080, args = "--script=DIR/script" }
        queries.height = "/#/height"
    "#;

    fn hash_base_in(directory: &str) -> BTreeMap<String, String> {
        let generator = generator_of(&BASE.replace("DIR", directory), BackendKind::Local).unwrap();
        hash_inputs(&generator, |path| Some(path.into()))
    }

    #[test]
    fn each_binary_and_file_of_the_base_has_a_checksum() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let root = dir.to_str().unwrap();
        let files = ["chain.toml", "data/db", "key", "node", "node.conf", "script"];
        std::fs::create_dir(dir.join("data")).unwrap();
        for file in files {
            std::fs::write(dir.join(file), "").unwrap();
        }
        std::fs::write(dir.join("chain.toml"), DEFINITION.replace("DIR", root)).unwrap();
        std::fs::set_permissions(dir.join("node"), std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut before = hash_base_in(root);
        assert_eq!(before, hash_base_in(root));
        for file in files {
            let text = std::fs::read_to_string(dir.join(file)).unwrap();
            std::fs::write(dir.join(file), text + "\n# changed\n").unwrap();
            let after = hash_base_in(root);
            assert!(after.keys().eq(before.keys()) && after != before, "{file}: {after:?}");
            before = after;
        }
    }
}
