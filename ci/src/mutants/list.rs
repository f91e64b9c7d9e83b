//! Reads the output of `cargo mutants --list --json`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Stdio;

use serde::Deserialize;

use super::Result;
use crate::command::cargo;

/// A replacement of some source text.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Mutant {
    /// The position in the list, which selects the mutant at run time.
    #[serde(skip)]
    pub(super) id: usize,
    /// The file and the change, such as `judge/lib.rs: delete ! in Judge::feed #2` for the second `!` of that function.
    /// It has no line number, so that it survives changes to other functions.
    pub(super) name: String,
    pub(super) package: String,
    /// The path relative to the workspace root.
    pub(super) file: String,
    /// The kind of change, such as `FnValue` or `MatchArm`.
    pub(super) genre: String,
    pub(super) span: Span,
    pub(super) replacement: String,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Span {
    pub(super) start: Position,
    /// The position after the last character.
    pub(super) end: Position,
}

/// Both numbers start at 1. Columns count characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Position {
    pub(super) line: usize,
    pub(super) column: usize,
}

impl Span {
    pub(super) fn byte_range(&self, source: &str) -> Range<usize> {
        let offset = |Position { line, column }| {
            let start: usize = source.split_inclusive('\n').take(line - 1).map(str::len).sum();
            start
                + source[start..]
                    .chars()
                    .take(column - 1)
                    .map(char::len_utf8)
                    .sum::<usize>()
        };
        offset(self.start)..offset(self.end)
    }
}

/// Returns the mutants of the files in `.cargo/mutants.toml`, in source order.
pub(super) fn list_mutants() -> Result<Vec<Mutant>> {
    let output = cargo(&["mutants", "--workspace", "--list", "--json"])
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err("cargo-mutants could not list the mutants".into());
    }
    let mut mutants: Vec<Mutant> = serde_json::from_slice(&output.stdout)?;
    mutants.sort_by_key(|mutant| (mutant.file.clone(), mutant.span.start));
    let mut counts = BTreeMap::new();
    for (id, mutant) in mutants.iter_mut().enumerate() {
        let (_location, change) = mutant.name.split_once(": ").ok_or("a mutant's name has no location")?;
        let name = format!("{}: {change}", mutant.file.trim_start_matches("src/"));
        let count = counts.entry(name.clone()).or_insert(0);
        *count += 1;
        mutant.name = if *count == 1 { name } else { format!("{name} #{count}") };
        mutant.id = id;
    }
    Ok(mutants)
}
