//! What an error proposes works: each hint and each example is applied to its file, and the error must be gone.

use std::fs;

use trialnet_model::BackendKind;
use trialnet_scenario::{Diagnostics, Problem, Severity};

use super::{diagnose, files, load, stem};
use crate::support::load_file;

/// The codes of text that is not even well formed.
const MALFORMED: [&str; 5] = [
    "scenario/syntax",
    "scenario/unknown-key",
    "scenario/missing-key",
    "scenario/wrong-type",
    "scenario/unknown-value",
];

/// Returns the text in backticks that follows `prefix` at the start of `help`.
fn quoted_after<'h>(help: &'h str, prefix: &str) -> Option<&'h str> {
    Some(help.strip_prefix(prefix)?.strip_prefix(" `")?.split_once('`')?.0)
}

/// Returns the range of the entry with `key` that begins last before the offset `before`.
fn find_entry(text: &str, key: &str, before: usize) -> Option<std::ops::Range<usize>> {
    let start = text[..before.min(text.len())].rfind(&format!("{key} ="))?;
    // The entry is the shortest text after the key that is valid TOML and is followed by a delimiter.
    let mut ends = text[start..]
        .match_indices([',', '}', '\n'])
        .map(|(length, _)| start + length);
    Some(start..ends.find(|end| text[start..*end].parse::<toml::Table>().is_ok())?)
}

/// Applies a help text that dictates an edit: another name or value, or an entry to add or to remove.
fn apply_help(text: &str, problem: &Problem) -> Option<String> {
    let (help, span) = (problem.help.as_deref()?, problem.span.clone());
    let marked = text.get(span.clone())?;
    let line_start = text[..span.start].rfind('\n').map_or(0, |at| at + 1);
    let is_entry = |entry: &&str| entry.parse::<toml::Table>().is_ok() && entry.contains(" = ");
    let mut fixed = text.to_owned();
    if let Some(name) = quoted_after(help, "did you mean") {
        let mut quoted = problem.message.split(['`', '"']).skip(1).step_by(2);
        let wrong = quoted.find(|word| !word.is_empty() && marked.contains(word))?;
        fixed.replace_range(span, &marked.replace(wrong, name));
    } else if let Some(value) = quoted_after(help, "replace the value with") {
        fixed.replace_range(span, value);
    } else if let Some(key) = quoted_after(help, "remove") {
        let end = find_entry(text, key, span.end + 2)?;
        let start = text[..end.start].rfind([' ', '\n']).map_or(0, |before| before + 1);
        fixed.replace_range(start..end.end + usize::from(text[end.end..].starts_with(',')), "");
    } else if let Some(step) = quoted_after(help, "add").filter(|_| help.contains(" before this step")) {
        fixed.insert_str(text[..span.end].rfind("[[steps]]")?, &format!("[[steps]]\n{step}\n"));
    } else if let Some((entry, (_, table))) = quoted_after(help, "add").zip(help.split_once("` under ")) {
        fixed = format!("{text}\n{table}\n{entry}\n");
    } else if let Some(entry) = quoted_after(help, "add").filter(is_entry) {
        let line_end = span.end + text[span.end..].find('\n')?;
        match text[line_start..line_end].find("{ ") {
            Some(brace) => fixed.insert_str(line_start + brace + 1, &format!(" {entry},")),
            None if text[line_start..line_end].ends_with("{}") => fixed.insert_str(line_end - 1, entry),
            None => fixed.insert_str(line_end, &format!("\n{entry}")),
        }
    } else {
        let mut verbs = ["write", "remove the quotes:", "use", "set"].into_iter();
        let entry = verbs.find_map(|verb| quoted_after(help, verb)).filter(is_entry)?;
        let (key, _) = entry.split_once(" = ")?;
        let old = find_entry(text, key, span.end + 2).filter(|old| old.start >= line_start)?;
        fixed.replace_range(old, entry);
    }
    Some(fixed)
}

/// Replaces the step that has `problem` with the problem's example.
fn apply_example(text: &str, problem: &Problem) -> Option<String> {
    let example = &problem.example.as_ref()?.text;
    let start = text[..problem.span.end]
        .rfind("[[steps]]")
        .filter(|_| example.starts_with("[[steps]]"))?;
    let end = text[start + 1..]
        .find("[[steps]]")
        .map_or(text.len(), |length| start + 1 + length);
    Some(format!("{}{example}\n{}", &text[..start], &text[end..]))
}

/// Edits each invalid file once per problem. Returns the number of edits, and those that left their problem or added
/// one with a code of `forbidden`.
fn try_edits(edit: fn(&str, &Problem) -> Option<String>, forbidden: &[&str]) -> (usize, Vec<String>) {
    let (mut applied, mut ineffective) = (0, Vec::new());
    for path in files("fixtures/invalid") {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let before = diagnose(&path);
        for problem in before
            .problems()
            .iter()
            .filter(|problem| before.file_of(problem).1 == text)
        {
            let Some(fixed) = edit(&text, problem) else { continue };
            applied += 1;
            let Err(after) = load(&stem(&path), &fixed, Some(7)) else {
                continue;
            };
            let same = |found: &Diagnostics| {
                found
                    .problems()
                    .iter()
                    .filter(|other| other.message == problem.message)
                    .count()
            };
            let malformed = |found: &Diagnostics| {
                found
                    .problems()
                    .iter()
                    .filter(|other| forbidden.contains(&other.code))
                    .count()
            };
            if same(&after) >= same(&before) || malformed(&after) > malformed(&before) {
                ineffective.push(format!("{}: {}: {:?}", stem(&path), problem.message, problem.help));
            }
        }
    }
    (applied, ineffective)
}

#[test]
fn applying_a_hint_removes_its_problem() {
    let (applied, ineffective) = try_edits(apply_help, &["scenario/syntax"]);
    assert!(
        ineffective.is_empty() && applied >= 100,
        "of {applied} edits: {ineffective:#?}"
    );
}

#[test]
fn the_example_of_a_malformed_step_can_replace_it() {
    let edit =
        |text: &str, problem: &Problem| apply_example(text, problem).filter(|_| MALFORMED.contains(&problem.code));
    let (applied, ineffective) = try_edits(edit, &MALFORMED);
    assert!(
        ineffective.is_empty() && applied >= 40,
        "of {applied} edits: {ineffective:#?}"
    );
}

#[test]
fn every_error_in_a_step_has_an_example() {
    for path in files("fixtures/invalid") {
        let found = diagnose(&path);
        let errors = found
            .problems()
            .iter()
            .filter(|problem| problem.severity == Severity::Error);
        for problem in errors.filter(|problem| !problem.code.starts_with("quorum/") && problem.code != MALFORMED[0]) {
            let is_in_step = found.file_of(problem).1[..problem.span.start].contains("[[steps]]");
            assert!(
                !is_in_step || problem.example.is_some(),
                "{}: {problem:?}",
                path.display()
            );
        }
    }
}

#[test]
fn a_short_form_has_the_plan_of_its_long_form() {
    let plan = |network: &str, step: &str| {
        let text = format!(
            "[network]\nchain = 'cometbft'\nvalidators = 4\n{network}\n[[steps]]\n{step}\n[[steps]]\nwait = '1s'\n"
        );
        let mut plan = load("short", &text, Some(7)).unwrap();
        plan.steps.iter_mut().for_each(|step| step.line = 0);
        plan
    };
    for (short, long) in [
        ("kill = 'validator-1'", "kill.nodes = 'validator-1'"),
        ("restart = ['validator-1']", "restart.nodes = 'validator-1'"),
        ("run = './check.sh --all'", "run.command = './check.sh --all'"),
        ("tx = 'a=1'", "tx.value = 'a=1'"),
        ("expect.progress = 3", "expect.progress.blocks = 3"),
        ("expect.height = 9", "expect.height.at_least = 9"),
    ] {
        assert_eq!(plan("", short), plan("", long), "{short}");
    }
    let wait = "wait = '1s'";
    let own = plan("version = 'custom'\n[versions.custom]\nbinary = 'mine'", wait);
    assert_eq!(plan("binary = 'mine'", wait), own);
    let known = plan("version = '0.38.26'\n[versions.'0.38.26']\nbinary = 'mine'", wait);
    assert_eq!(plan("version = '0.38.26'\nbinary = 'mine'", wait), known);
}

#[test]
fn the_length_of_an_expectation_counts_from_the_height_of_an_earlier_when() {
    let warnings = |height: u32| {
        let text = format!(
            "network = {{ chain = 'devnode', block_time = '200ms', validators = 4 }}\n\
             [[steps]]\nwhen.height = 40\nkill = {{ nodes = 'validator-3', for = '5s' }}\n\
             [[steps]]\nexpect.height = {height}\n"
        );
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("when.toml");
        fs::write(&file, text).unwrap();
        let loaded = load_file(&file, BackendKind::Local, Some(7)).unwrap().remove(0);
        Vec::from_iter(loaded.warnings.problems().iter().map(|problem| problem.code))
    };
    assert!(warnings(45).is_empty());
    assert_eq!(warnings(400), ["scenario/fault-too-short"]);
}
