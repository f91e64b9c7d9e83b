//! `trialnet explain`: the documentation of a step, a scenario key, a code, or another name in the output.

use clap::Args;
use itertools::Itertools;
use trialnet_model::series::BuiltinSeries;
use trialnet_model::verdict::{MandatoryCheck, ObligationState, Verdict};
use trialnet_model::{Invariant, codes};
use trialnet_report::exit;
use trialnet_report::explanations::explanation_of;
use trialnet_report::ui::{Ui, paint};
use trialnet_scenario::reference::{self, Key};

use super::context::{format_definitions, format_paragraph};
use super::faults::describe_mechanism;
use crate::error::{CommandError, Result};

/// The Jaro-Winkler similarity from which a name is suggested.
const MIN_SIMILARITY: f64 = 0.85;
const MAX_SUGGESTIONS: usize = 3;

#[derive(Clone, Debug, Args)]
pub(crate) struct ExplainArgs {
    /// A step such as `kill`, a key such as `network.block_time`, a code such as `safety/fork`, or a check such as
    /// `max-lag` [default: list the names].
    name: Option<String>,
}

/// Prints the documentation of a name, or lists the names if none is given.
pub(super) fn run(args: &ExplainArgs, ui: &Ui) -> Result {
    let width = ui.width();
    ui.out(&match &args.name {
        Some(name) => explain(name, width)?,
        None => list_names(width),
    });
    Ok(exit::PASSED)
}

fn explain(name: &str, width: usize) -> Result<String> {
    if let Some((code, title)) = codes::find(name) {
        let text = explanation_of(code);
        let heading = format_paragraph(&format!("{code}: {title}"), 0, width).replacen(code, &paint::bold(code), 1);
        return Ok(format!("{heading}\n\n{}", format_paragraph(text, 0, width)));
    }
    let name = name.trim_matches(['[', ']']);
    let mut sections = Vec::from_iter(explain_key(name, width));
    for (kind, term, text) in terms().filter(|(_, term, _)| *term == name) {
        sections.push(format!(
            "{} ({kind})\n\n{}",
            paint::bold(term),
            format_paragraph(text.trim(), 0, width)
        ));
        // The limit of an invariant is a key with the same words.
        let limit = reference::key(&format!("invariants.{}", term.replace('-', "_")));
        sections.extend(limit.filter(|_| term.contains('-')).map(|key| describe_key(key, width)));
    }
    if sections.is_empty() {
        return Err(reject_name(name));
    }
    Ok(sections.join("\n\n"))
}

/// Returns the names that the output has besides codes and keys, each as its kind, itself and its description.
fn terms() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let invariants = (Invariant::VARIANTS.iter()).map(|(term, text)| ("an invariant", term.as_str(), *text));
    let checks = (MandatoryCheck::VARIANTS.iter()).map(|(term, text)| ("a check of every run", term.as_str(), *text));
    let verdicts = (Verdict::VARIANTS.iter()).map(|(term, text)| ("a verdict", term.as_str(), *text));
    let states = (ObligationState::VARIANTS.iter()).map(|(term, text)| ("a state of a check", term.as_str(), *text));
    let series = (BuiltinSeries::VARIANTS.iter()).map(|(term, text)| ("a series", term.as_str(), *text));
    invariants.chain(checks).chain(verdicts).chain(states).chain(series)
}

fn explain_key(name: &str, width: usize) -> Option<String> {
    let keys = reference::search(name);
    // A top-level key, a step or an expectation is more likely meant than a key within one.
    let with_prefix = |prefix| {
        keys.iter()
            .copied()
            .filter(move |key| key.path.strip_prefix(prefix) == Some(name))
    };
    let mut meant = with_prefix("").chain(with_prefix("steps.")).collect_vec();
    if meant.is_empty() {
        meant.extend(with_prefix("steps.expect."));
    }
    match keys.as_slice() {
        [] => None,
        [key] => Some(describe_key(key, width)),
        _ if meant.is_empty() => Some(describe_shared_key(name, &keys, width)),
        _ => {
            let mut sections = meant.iter().map(|key| describe_key(key, width)).collect_vec();
            let others = keys.iter().filter(|key| !meant.contains(key)).map(|key| key.name());
            sections.extend(format_names("See also", others, width));
            Some(sections.join("\n\n"))
        }
    }
}

/// Describes a key, the keys or keywords of its value, and its example.
fn describe_key(key: &Key, width: usize) -> String {
    let is_step_key = key.name() != key.path;
    let place = if is_step_key { ", in a step" } else { "" };
    let required = if key.required { ", required" } else { "" };
    let heading = format!("{} ({}{required}{place})", key.name(), key.value_type);
    let mut sections = vec![
        format_paragraph(&heading, 0, width).replacen(key.name(), &paint::bold(key.name()), 1),
        format_paragraph(&key.description, 0, width),
    ];
    sections.extend((!key.details.is_empty()).then(|| format_paragraph(&key.details, 0, width)));
    let children = key.children().into_iter().sorted_by_key(|child| !child.required);
    let children = children.map(|child| {
        let required = if child.required { "Required. " } else { "" };
        (
            &child.path[key.path.len() + 1..],
            format!("{required}{}", child.description),
        )
    });
    sections.extend(format_section("Keys", &children.collect_vec(), width));
    sections.extend(format_section(
        "Values",
        &key.keywords(trialnet_chains::Registry::current()),
        width,
    ));
    if is_step_key {
        sections.extend(format_section("Mechanism", &describe_mechanism(key.name()), width));
    }
    sections.extend(key.example().as_deref().map(format_example));
    sections.join("\n\n")
}

/// Describes a key that several tables have: each of its meanings, with the tables in which it has that meaning.
fn describe_shared_key(name: &str, keys: &[&Key], width: usize) -> String {
    let mut sections = vec![format!("{} (a key of {} tables)", paint::bold(name), keys.len())];
    let count = |text: &str| keys.iter().filter(|key| key.description == text).count();
    let meanings = keys.iter().map(|key| &key.description).unique();
    for meaning in meanings.sorted_by_key(|text| std::cmp::Reverse(count(text))) {
        let with_meaning = keys.iter().filter(|key| key.description == *meaning);
        let tables = with_meaning.filter_map(|key| key.parent()).map(Key::name).join(", ");
        let tables = paint::bold(&format_paragraph(&format!("In {tables}:"), 0, width));
        sections.push(format!("{tables}\n{}", format_paragraph(meaning, 2, width)));
    }
    let assignment = format!("{} = ", keys[0].last_name());
    let examples = keys.iter().filter_map(|key| key.example());
    let example = examples.min_by_key(|example| (!example.contains(&assignment), example.len()));
    sections.extend(example.as_deref().map(format_example));
    sections.join("\n\n")
}

fn list_names(width: usize) -> String {
    let codes = codes::all().map(|(code, title)| (code, title)).collect_vec();
    let mut sections: Vec<_> = format_section("Codes", &codes, width).into_iter().collect();
    for (title, table) in [
        ("Top-level keys", None),
        ("Keys of a step", Some("steps")),
        ("Expectations", Some("steps.expect")),
    ] {
        let keys = reference::keys().iter();
        let keys = keys.filter(|key| key.path.rsplit_once('.').map(|(parent, _)| parent) == table);
        sections.extend(format_names(title, keys.map(Key::name), width));
    }
    let checks = Invariant::VARIANTS.iter().map(|(check, _)| check.as_str());
    let checks = checks.chain(MandatoryCheck::VARIANTS.iter().map(|(check, _)| check.as_str()));
    sections.extend(format_names("Checks", checks, width));
    sections.join("\n\n")
}

fn format_section(title: &str, rows: &[(impl AsRef<str>, impl AsRef<str>)], width: usize) -> Option<String> {
    (!rows.is_empty()).then(|| format!("{title}:\n{}", format_definitions(rows, width)))
}

fn format_names<'a>(title: &str, mut names: impl Iterator<Item = &'a str>, width: usize) -> Option<String> {
    let names = names.join(", ");
    (!names.is_empty()).then(|| format!("{title}:\n{}", format_paragraph(&names, 2, width)))
}

fn format_example(example: &str) -> String {
    let mut lines = example.lines().map(|line| format!("  {line}").trim_end().to_owned());
    format!("Example:\n{}", lines.join("\n"))
}

/// Returns the error for an unknown name, with the most similar keys and codes.
fn reject_name(name: &str) -> CommandError {
    // Each candidate is the text to compare, and the name to suggest.
    let depth = name.matches('.').count();
    let keys = reference::keys().iter().map(|key| {
        let start = key.path.rmatch_indices('.').nth(depth).map_or(0, |(dot, _)| dot + 1);
        (&key.path[start..], &key.path[start..])
    });
    let codes = codes::all().map(|&(code, ..)| match code.split_once('/') {
        Some((_, last)) if !name.contains('/') => (last, code),
        _ => (code, code),
    });
    let lower = name.to_lowercase();
    let similar = (keys
        .chain(codes)
        .chain(terms().map(|(_, term, _)| (term, term)))
        .unique())
    .map(|(text, suggestion)| (strsim::jaro_winkler(text, &lower), suggestion))
    .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
    .sorted_by(|a, b| b.0.total_cmp(&a.0));
    let similar = similar
        .take(MAX_SUGGESTIONS)
        .map(|(_, name)| format!("`{name}`"))
        .join(" or ");
    CommandError::usage(format!("`{name}` is not a step, a key, a code or a check")).with_help(
        match similar.is_empty() {
            true => "`trialnet explain` lists them".to_owned(),
            false => format!("did you mean {similar}?"),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(name: &str) -> String {
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        match explain(name, 80) {
            Ok(text) => ui.out(&text),
            Err(error) => drop(error.print(&ui)),
        }
        captured.out() + &captured.err()
    }

    #[test]
    fn explains_steps_and_keys() {
        for name in ["pause", "network.block_time", "network.persistence", "timeout"] {
            insta::assert_snapshot!(name, print(name));
        }
        assert!(print("progress").starts_with(&print("expect.progress")));
        assert_eq!(print("[chaos]"), print("chaos"));
    }

    #[test]
    fn explains_every_check_verdict_and_series() {
        for (kind, term, _) in terms() {
            assert!(print(term).contains(&format!("{term} ({kind})")), "{}", print(term));
        }
        assert!(print("max-lag").contains("invariants.max_lag"));
    }

    #[test]
    fn every_step_and_expectation_is_shown_with_an_example_in_80_columns() {
        let tables = ["steps", "steps.expect"].map(|path| reference::key(path).unwrap().children());
        for name in (tables.iter().flatten().map(|key| key.name())).chain(["within", "chaos"]) {
            let text = print(name);
            assert!(text.contains("\nExample:\n"), "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        }
    }

    #[test]
    fn a_misspelled_name_gets_a_similar_one_or_no_suggestion() {
        for (name, help) in [
            ("kil", "did you mean `kill`"),
            ("kill_pod", "did you mean `kill`"),
            ("clock", "did you mean `misbehave/clock` or `clock_skew`"),
            ("expect.progres", "did you mean `expect.progress`"),
            ("network.blocktime", "did you mean `network.block_time`"),
            ("max-lga", "did you mean `max-lag`"),
            ("safety/fokr", "did you mean `safety/fork`"),
            ("zzz", "`trialnet explain` lists them"),
        ] {
            assert!(print(name).contains(help), "{}", print(name));
        }
    }
}
