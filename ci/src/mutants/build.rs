//! Builds the unit tests in a copy of the workspace that contains every mutant that compiles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use fs_err as fs;
use serde_json::Value;

use super::Result;
use super::instrument::{Instrumented, SWITCH, instrument};
use super::list::Mutant;
use crate::command::cargo;

pub(super) struct Build {
    pub(super) binaries: Vec<TestBinary>,
    /// The IDs of the mutants that do not compile.
    pub(super) unviable: BTreeSet<usize>,
}

pub(super) struct TestBinary {
    pub(super) path: PathBuf,
    /// The directory of its package, in which cargo would run it.
    pub(super) dir: PathBuf,
}

/// Builds the unit tests of `packages` under `dir`. Mutants with compiler errors are removed until the build succeeds.
pub(super) fn build_tests(dir: &Path, packages: &BTreeSet<String>, mutants: &[&Mutant]) -> Result<Build> {
    let workspace = dir.join("workspace");
    let sources = read_workspace()?;
    let mut unviable = BTreeSet::new();
    loop {
        let mut files = BTreeMap::new();
        for of_file in mutants.chunk_by(|a, b| a.file == b.file) {
            let path = of_file[0].file.as_str();
            let viable: Vec<_> = of_file
                .iter()
                .copied()
                .filter(|mutant| !unviable.contains(&mutant.id))
                .collect();
            files.insert(path, instrument(str::from_utf8(&sources[path])?, &viable)?);
        }
        write_workspace(&workspace, &sources, packages, &files)?;
        println!("building {} mutants", mutants.len() - unviable.len());
        let output = cargo(&["test", "--lib", "--no-run", "--quiet", "--message-format=json"])
            .args(packages.iter().map(|package| format!("--package={package}")))
            .args(["--config=profile.dev.opt-level=1", "--config=profile.dev.debug=false"])
            .env("CARGO_TARGET_DIR", dir.join("target"))
            .env("RUSTFLAGS", "--cap-lints=allow")
            .current_dir(&workspace)
            .output()?;
        let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        let messages: Vec<Value> = messages.collect::<serde_json::Result<_>>()?;
        if output.status.success() {
            let binaries = messages.iter().filter_map(parse_test_binary).collect();
            return Ok(Build { binaries, unviable });
        }
        let errors = messages
            .iter()
            .map(|line| &line["message"])
            .filter(|message| message["level"] == "error");
        let failed: Vec<_> = errors.clone().filter_map(|error| find_mutant(error, &files)).collect();
        if failed.is_empty() {
            let errors: String = errors.filter_map(|error| error["rendered"].as_str()).collect();
            return Err(format!("the build failed:\n{errors}{}", String::from_utf8_lossy(&output.stderr)).into());
        }
        // The type error of one replaced iterator spreads to the others of its function, which enclose it.
        let failed: Vec<_> = mutants.iter().filter(|mutant| failed.contains(&mutant.id)).collect();
        let nested = failed.chunk_by(|a, b| a.span.start == b.span.start && a.replacement.starts_with("::std::iter"));
        unviable.extend(nested.filter_map(|group| Some(group.last()?.id)));
    }
}

fn parse_test_binary(message: &Value) -> Option<TestBinary> {
    Some(TestBinary {
        path: message["executable"].as_str()?.into(),
        dir: Path::new(message["manifest_path"].as_str()?).parent()?.into(),
    })
}

/// Returns the ID of the mutant in whose code the compiler has found `error`.
fn find_mutant(error: &Value, files: &BTreeMap<&str, Instrumented>) -> Option<usize> {
    let mut span = error["spans"]
        .as_array()?
        .iter()
        .find(|span| span["is_primary"] == true)?;
    while span["expansion"].is_object() {
        span = &span["expansion"]["span"];
    }
    let offset = span["byte_start"].as_u64()?.try_into().ok()?;
    files.get(span["file_name"].as_str()?)?.mutant_at(offset)
}

/// Returns the content of each file that Git does not ignore, by path.
fn read_workspace() -> Result<BTreeMap<String, Vec<u8>>> {
    let listing = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .output()?;
    if !listing.status.success() {
        return Err("mutation testing needs a Git checkout".into());
    }
    let paths = str::from_utf8(&listing.stdout)?
        .lines()
        .filter(|path| Path::new(path).is_file());
    paths.map(|path| Ok((path.to_owned(), fs::read(path)?))).collect()
}

/// Writes `sources` under `to`, with `mutated` in place of the original files. Unchanged files keep their time of
/// modification, so that cargo does not compile them again.
fn write_workspace(
    to: &Path,
    sources: &BTreeMap<String, Vec<u8>>,
    packages: &BTreeSet<String>,
    mutated: &BTreeMap<&str, Instrumented>,
) -> Result<()> {
    let roots: Vec<_> = packages
        .iter()
        .map(|name| name.replace("trialnet-", "src/") + "/lib.rs")
        .collect();
    for (path, original) in sources {
        let mut content = match mutated.get(path.as_str()) {
            Some(file) => file.text.clone().into_bytes(),
            None => original.clone(),
        };
        if roots.iter().any(|root| root == path) {
            content.extend(SWITCH.bytes());
        }
        let copy = to.join(path);
        if !fs::read(&copy).is_ok_and(|old| old == content) {
            fs::create_dir_all(copy.with_file_name(""))?;
            fs::write(copy, content)?;
        }
    }
    Ok(())
}
