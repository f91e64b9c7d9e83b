//! Applies the `extends` of scenarios and services.

use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_chain::ChainSet;
use trialnet_files::text::{self, MAX_TOML};
use trialnet_model::codes::scenario as code;

use super::merge::merge;
use crate::diag::{Problem, did_you_mean};
use crate::raw::{self, At};
use crate::source::Source;

/// The most base files of a scenario. Each is parsed with padding for all earlier ones.
const MAX_BASES: usize = 32;

fn find_extends(table: &DeTable<'_>) -> Option<At<String>> {
    let value = table.get("extends")?;
    Some(At::new(&value.span(), value.get_ref().as_str()?.to_owned()))
}

/// Returns the path of the file that the scenario `text`, which is in the file `name`, extends.
pub(crate) fn base_path(name: &str, text: &str) -> Option<At<PathBuf>> {
    let path = find_extends(&raw::parse_document(text, &mut Vec::new())?)?;
    Some(path.with(Source::new(name, text).resolve(&path, &path.at)))
}

/// Parses the scenario in the first file of `source`, and merges it with its base files.
pub(crate) fn read_scenario<'a>(source: &'a Source, out: &mut Vec<Problem>) -> Option<DeTable<'a>> {
    let files = read_lineage(source, out)?;
    if files.len() == 1 {
        let mut root = raw::parse_document(source.text(), out)?;
        raw::expand_validators(&mut root);
        return Some(root);
    }
    if let Some(base) = base_path(source.name(), source.text()) {
        source.set_extends(&base.at);
    }
    let mut merged = DeTable::new();
    // Tables are read in the order of their spans, so inherited groups and networks come first.
    for (name, text) in files.into_iter().rev() {
        let mut own = raw::parse_document(source.include_text(&name, &text).padded_text(), out)?;
        if find_extends(&own).is_some() {
            own.remove("extends");
        }
        // Either spelling replaces the other one in a base file.
        raw::expand_validators(&mut own);
        merge(&mut merged, own, "");
    }
    Some(merged)
}

/// Returns the name and the text of the scenario, of its base, and so on.
pub(crate) fn read_lineage(source: &Source, out: &mut Vec<Problem>) -> Option<Vec<(String, String)>> {
    let mut files = vec![(source.name().to_owned(), source.text().to_owned())];
    while let Some((name, text)) = files.last()
        && let Some(base) = base_path(name, text)
    {
        let real = std::fs::canonicalize(&base.value).ok();
        let is_cycle = files
            .iter()
            .any(|(name, _)| Path::new(name).canonicalize().ok() == real);
        let (message, help) = match text::read(&base, MAX_TOML) {
            Err(error) => (
                format!("cannot read {}: {error}", base.display()),
                "a relative path starts at the directory of the file that contains it",
            ),
            Ok(_) if is_cycle => ("this scenario extends itself".to_owned(), "remove `extends`"),
            Ok(_) if files.len() > MAX_BASES => (
                format!("a scenario can have at most {MAX_BASES} base files"),
                "merge some of them",
            ),
            Ok(text) => {
                files.push((base.display().to_string(), text));
                continue;
            }
        };
        let start = source.include_text(name, text).start;
        let at = start + base.at.start..start + base.at.end;
        out.push(
            Problem::new(code::EXTENDS, &at, message)
                .label("invalid base")
                .help(help),
        );
        return None;
    }
    Some(files)
}

/// Merges each service with the definition that it `extends`.
pub(crate) fn extend_services<'a>(
    root: &mut DeTable<'a>,
    source: &'a Source,
    chains: &ChainSet,
) -> Result<(), Vec<Problem>> {
    let Some(DeValue::Table(services)) = root.get_mut("services").map(Spanned::get_mut) else {
        return Ok(());
    };
    for (_, service) in services.iter_mut() {
        let DeValue::Table(own) = service.get_mut() else {
            continue;
        };
        let mut visited = Vec::new();
        while let Some(name) = find_extends(own) {
            let file = include_service(&name, source, chains).map_err(|problem| vec![*problem])?;
            if visited.contains(&file.start) {
                let problem = Problem::new(code::EXTENDS, &name.at, "this service extends itself");
                return Err(vec![problem.label("forms a cycle").help("remove `extends`")]);
            }
            visited.push(file.start);
            let mut problems = Vec::new();
            let mut base = raw::parse_document(file.padded_text(), &mut problems).ok_or(problems)?;
            own.remove("extends");
            merge(&mut base, std::mem::take(own), "services.NAME.");
            *own = base;
        }
    }
    Ok(())
}

fn include_service<'a>(name: &At<String>, source: &'a Source, chains: &ChainSet) -> Result<&'a Source, Box<Problem>> {
    let (message, help) = if raw::Chain::is_path(name) {
        let path = source.resolve(name, &name.at);
        match source.include(&path, MAX_TOML) {
            Ok(file) => return Ok(file),
            Err(error) => (
                format!("cannot read {}: {error}", source.shown(&path).display()),
                "a relative path starts at the directory of the file that contains it".to_owned(),
            ),
        }
    } else if let Some(text) = chains.services().get(name.as_str()) {
        return Ok(source.include_builtin(name, text));
    } else {
        let help = did_you_mean(name, chains.services().into_keys());
        (format!("unknown built-in service \"{name}\""), help)
    };
    let problem = Problem::new(code::EXTENDS, &name.at, message).label("unknown definition");
    Err(problem.help(help).into())
}
