//! Computes the checksums of the binaries and files on which the results of an exploration depend.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_agent::binary::find_program;
use trialnet_model::definition::spec::Program;
use trialnet_scenario::explore::Generator;

use super::pods::list_programs;

/// Returns the SHA-256 checksum of each binary and file of the base, by name or path. `image` is that of `--pods`, for
/// which only the name is known. What this host cannot read is left out, and fails the run of the base if it is needed.
pub(crate) fn hash_inputs(generator: &Generator, image: Option<&str>) -> BTreeMap<String, String> {
    let mut paths = BTreeMap::new();
    for path in generator.base().included_files() {
        paths.insert(path.display().to_string(), path);
    }
    for plan in generator.plans_of_all_versions() {
        add_paths("", &json!([plan.network, plan.services]), &mut paths);
        for program in list_programs(&plan) {
            // The base states the checksum of a download.
            if let Program::Chain {
                binary: Some(name),
                download: None,
                ..
            } = program
                && let Ok(path) = find_program(&name, None)
            {
                paths.insert(name, path);
            }
        }
    }
    let mut inputs = BTreeMap::new();
    for (name, path) in paths {
        let mut hasher = Sha256::new();
        if hash_tree(&path, &mut hasher).is_ok() {
            inputs.insert(
                name,
                hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect(),
            );
        }
    }
    inputs.extend(image.map(|image| ("--image".to_owned(), image.to_owned())));
    inputs
}

/// Adds the paths on this host that `value` names, which is the value of `key` in a plan. A plan's paths are absolute.
fn add_paths(key: &str, value: &Value, paths: &mut BTreeMap<String, PathBuf>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| add_paths(key, item, paths)),
        Value::Object(fields) => fields.iter().for_each(|(key, field)| add_paths(key, field, paths)),
        Value::String(text) => {
            let words = text.split([' ', '\n', '=']).filter(|_| key == "args");
            // Other values, such as the path `/` of a request, only look like directories.
            let is_copied = ["from", "inputs"].contains(&key);
            for word in words.chain([text.as_str()]) {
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
        let hash = || {
            let options = crate::run::options(BackendKind::Local, Some(1));
            let runs = trialnet_scenario::load_all_text("base", &BASE.replace("DIR", root), &options).unwrap();
            hash_inputs(&Generator::new(&runs[0], false).unwrap(), None)
        };
        let mut before = hash();
        assert_eq!(before, hash());
        for file in files {
            let text = std::fs::read_to_string(dir.join(file)).unwrap();
            std::fs::write(dir.join(file), text + "\n# changed\n").unwrap();
            let after = hash();
            assert!(after.keys().eq(before.keys()) && after != before, "{file}: {after:?}");
            before = after;
        }
    }
}
