//! Mutates the keys, values and templates of the shipped scenarios and definitions. `validate` must give an answer for
//! each, under a cap on its time and memory.

use std::path::{Path, PathBuf};
use std::process::Command;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use rand_chacha::ChaCha8Rng;
use toml::Value;

use crate::support;

/// The number of files that one process validates.
const BATCH: usize = 25;
/// Limits that process to 500 MB, and to two minutes of CPU time as a hang guard.
const CAPS: &str = "ulimit -c 0 && ulimit -d 500000 && ulimit -t 120 && exec \"$@\"";

const INTEGERS: [i64; 10] = [-1, 0, 1, 2, 255, 65_536, 1 << 32, 1 << 53, i64::MAX, i64::MIN];
const FLOATS: [f64; 6] = [0.0, -1.5, 1e-300, 1e300, f64::INFINITY, f64::NAN];
const TEXTS: [&str; 24] = [
    "",
    " ",
    "é\u{0}\n\u{10FEFF}",
    "all",
    "!all",
    "@step-1",
    "0s",
    "1ms",
    "24h",
    "500000000years",
    "18446744073709551615",
    "+18446744073709551615",
    "1e308%",
    "9999999Ei",
    "/dev/zero",
    "./",
    "../../..",
    "'\\",
    "{{",
    "{{ nodes }}",
    "{{ 1 // 0 }}",
    "{{ params }}",
    "{{ 'x' * 1000000000 }}",
    "{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}",
];
/// Templates that would use time or memory without a limit.
const UNBOUNDED: [&str; 4] = [
    "{% for i in range(100000) %}{% for j in range(100000) %}{% endfor %}{% endfor %}",
    "{% for i in range(100000) %}{{ 'x' * 100000 }}{% endfor %}",
    "{% set n = namespace(s='x') %}{% for i in range(64) %}{% set n.s = n.s ~ n.s %}{% endfor %}",
    "{% set n = namespace(s=[]) %}{% for i in range(100000) %}{% set n.s = [n.s] %}{% endfor %}{{ n.s }}",
];

/// Copies the tree `from` to `to`, and appends its TOML files to `found`, in sorted order.
fn copy_tree(from: &Path, to: &Path, found: &mut Vec<(PathBuf, Value)>) {
    fs_err::create_dir_all(to).unwrap();
    let mut names: Vec<_> = fs_err::read_dir(from)
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    names.sort();
    for name in names {
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_dir() {
            copy_tree(&from, &to, found);
            continue;
        }
        fs_err::copy(&from, &to).unwrap();
        if from.extension().is_some_and(|extension| extension == "toml") {
            found.push((to, toml::from_str(&fs_err::read_to_string(from).unwrap()).unwrap()));
        }
    }
}

fn children(value: &mut Value) -> Vec<&mut Value> {
    match value {
        Value::Table(table) => table.iter_mut().map(|(_, child)| child).collect(),
        Value::Array(list) => list.iter_mut().collect(),
        _ => Vec::new(),
    }
}

/// Returns a random value below `value`, which is more likely a leaf than a table.
fn pick<'a>(value: &'a mut Value, rng: &mut ChaCha8Rng) -> &'a mut Value {
    let count = children(value).len();
    if count == 0 {
        return value;
    }
    let child = children(value).swap_remove(rng.random_range(0..count));
    if rng.random_bool(0.2) { child } else { pick(child, rng) }
}

fn mutate_text(text: &str, rng: &mut ChaCha8Rng) -> String {
    let (head, tail) = text.split_at(text.floor_char_boundary(rng.random_range(0..=text.len())));
    match rng.random_range(0..20) {
        0 => format!("{head}{}{tail}", UNBOUNDED.choose(rng).unwrap()),
        1 => format!(
            "{{{{ 1{} }}}}",
            [" + 1", " | abs", ".a", " if 1 else 1"]
                .choose(rng)
                .unwrap()
                .repeat(20_000)
        ),
        2 => text.repeat(1 + 50_000 / (text.len() + 1)),
        3..6 => head.to_owned(),
        6..9 => format!("{head}{}{tail}", TEXTS.choose(rng).unwrap()),
        _ => (*TEXTS.choose(rng).unwrap()).to_owned(),
    }
}

/// Changes `value`. `other` is a value from any file, and most often replaces one of the same type.
fn mutate(value: &mut Value, other: Value, rng: &mut ChaCha8Rng) {
    match value {
        _ if rng.random_bool(if value.same_type(&other) { 0.3 } else { 0.05 }) => *value = other,
        Value::String(text) => *text = mutate_text(text, rng),
        Value::Integer(number) => *number = *INTEGERS.choose(rng).unwrap(),
        Value::Float(number) => *number = *FLOATS.choose(rng).unwrap(),
        Value::Boolean(flag) => *flag = !*flag,
        Value::Datetime(_) => *value = other,
        Value::Array(list) => match rng.random_range(0..4) {
            0 => list.truncate(rng.random_range(0..=list.len())),
            1 => list.reverse(),
            2 => list.push(other),
            _ => *list = list.iter().cycle().take(100).cloned().collect(),
        },
        Value::Table(table) => {
            let key = table
                .keys()
                .nth(rng.random_range(0..=table.len()))
                .cloned()
                .unwrap_or_default();
            match (table.remove(&key), other) {
                (None, Value::Table(entries)) => table.extend(entries),
                (Some(entry), _) if rng.random_bool(0.5) => drop(table.insert(mutate_text(&key, rng), entry)),
                _ => {}
            }
        }
    }
}

/// Writes a mutant of one of the `originals` next to that file, and returns the path of a scenario that uses it.
fn write_mutant(originals: &mut [(PathBuf, Value)], number: usize, rng: &mut ChaCha8Rng) -> PathBuf {
    let (original, mut document) = originals.choose(rng).unwrap().clone();
    let is_definition = document.get("components").is_some();
    for _ in 0..rng.random_range(1..=3) {
        let donor = &mut originals[rng.random_range(0..originals.len())].1;
        let other = pick(donor, rng).clone();
        mutate(pick(&mut document, rng), other, rng);
    }
    let path = original.with_file_name(format!("mutant-{number}.toml"));
    fs_err::write(&path, toml::to_string(&document).unwrap()).unwrap();
    if !is_definition {
        return path;
    }
    let scenario = original.with_file_name(format!("user-of-mutant-{number}.toml"));
    fs_err::write(
        &scenario,
        format!("network = {{ chain = './mutant-{number}.toml', validators = 4 }}"),
    )
    .unwrap();
    scenario
}

/// Validates `files`. Returns the number of valid ones, or the end of the output after a crash.
fn validate(dir: &Path, files: &[PathBuf], backend: &str) -> Result<usize, String> {
    let mut command = Command::new("/bin/sh");
    // Without a PATH, the result does not depend on the chain versions that this host has.
    support::isolate(&mut command, dir).current_dir(dir).env("PATH", "");
    command.args(["-c", CAPS, "sh"]).arg(support::exe());
    let output = command
        .args(["validate", "--backend", backend])
        .args(files)
        .output()
        .unwrap();
    if matches!(output.status.code(), Some(0 | 94)) {
        return Ok(String::from_utf8_lossy(&output.stdout).matches(": valid (").count());
    }
    let end = &output.stderr[output.stderr.len().saturating_sub(500)..];
    Err(format!("{}: {}", output.status, String::from_utf8_lossy(end)))
}

#[test]
fn validate_answers_for_every_mutant() {
    let (mut rng, dir) = (support::rng(), tempfile::tempdir().unwrap());
    let mut originals = Vec::new();
    copy_tree(Path::new("scenarios"), &dir.path().join("scenarios"), &mut originals);
    assert!(originals.len() > 100, "only {} scenarios", originals.len());

    let (mut crashes, mut valid) = (Vec::new(), 0);
    for batch in 0..usize::try_from(support::repetitions(4, 200)).unwrap() {
        let numbers = batch * BATCH..(batch + 1) * BATCH;
        let files: Vec<_> = numbers
            .map(|number| write_mutant(&mut originals, number, &mut rng))
            .collect();
        let backend = ["local", "kubernetes"][batch % 2];
        match validate(dir.path(), &files, backend) {
            Ok(count) => valid += count,
            Err(crash) => {
                crashes.push(format!("batch {batch} on {backend}: {crash}"));
                for file in files.chunks(1) {
                    let crash = validate(dir.path(), file, backend).err();
                    crashes.extend(crash.map(|crash| format!("{}: {crash}", file[0].display())));
                }
            }
        }
    }
    assert!(
        crashes.is_empty(),
        "the files are in {}\n{}",
        dir.keep().display(),
        crashes.join("\n")
    );
    assert!(valid >= 10, "only {valid} mutants passed through all of the validation");
}
