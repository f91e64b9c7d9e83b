//! Reads the file of a chain definition, and merges it with the definition that it `extends`.

use std::cmp::Reverse;

use toml::de::{DeTable, DeValue};
use trialnet_chain::Chain;
use trialnet_model::codes::scenario as code;

use crate::compose::merge::merge;
use crate::diag::{Span, did_you_mean};
use crate::raw::{self, At, Read as _};
use crate::source::Source;
use crate::validate::component::include_file;
use crate::validate::format::is_newer_format;
use crate::validate::reporter::Reporter;

/// The built-in chain that a definition extends, directly or through other files.
pub(super) type Base = Option<&'static dyn Chain>;

/// Returns the keys of the definition in `file`, with those that it inherits.
pub(super) fn read_definition<'a>(file: &'a Source, out: &mut Reporter<'a>) -> Option<(raw::Definition, Base)> {
    let mut lineage = Vec::new();
    let (table, base) = merged_table(file, &mut lineage, out)?;
    let root = raw::Input {
        name: "chain",
        key: file.start..file.start,
        at: file.start..file.start,
        value: &DeValue::Table(table),
    };
    let mut errors = Vec::new();
    let keys = raw::Definition::read(&root, &mut errors);
    if !is_newer_format(keys.as_ref().and_then(|keys| keys.format.as_ref())) {
        out.add_parse_errors(errors);
    }
    let mut keys = keys?;
    if let Some(components) = &mut keys.components {
        // Inherited components start first.
        components.value.0.sort_by_key(|(name, _)| {
            let start = out.source.file_at(&name.at).start;
            Reverse(lineage.iter().position(|file| *file == start))
        });
    }
    Some((keys, base))
}

/// Parses `file` and applies its `extends`. `lineage` has the offsets of the files that extend this one, and gains
/// those of `file` and its bases, in this order.
fn merged_table<'a>(file: &'a Source, lineage: &mut Vec<usize>, out: &mut Reporter<'a>) -> Option<(DeTable<'a>, Base)> {
    lineage.push(file.start);
    let mut errors = Vec::new();
    let own = raw::parse_document(file.padded_text(), &mut errors);
    out.extend(errors);
    let mut own = own?;
    if file.is_builtin {
        // The chain has already read this table into its `ChainInfo`.
        own.remove("adapter");
    }
    if !own.contains_key("format") {
        let message = "missing key `format` in the chain definition";
        let help = "add `format = 2`";
        let at = file.start..file.start;
        out.report(code::MISSING_KEY, &at, message, "`format` is missing", help);
    }
    let extends = own.get("extends");
    let Some(name) = extends.and_then(|name| Some(At::new(&name.span(), name.get_ref().as_str()?.to_owned()))) else {
        return Some((own, None));
    };
    let (parent, base) = if raw::Chain::is_path(&name) {
        (include_file(&name, out)?, None)
    } else {
        let chain = find_extensible(&name, &name.at, out)?;
        (include_builtin(chain, out)?, Some(chain))
    };
    if lineage.contains(&parent.start) {
        let message = "this definition extends itself";
        let help = "remove `extends` from one of the files";
        return out.reject(code::DEFINITION, &name.at, message, "forms a cycle", help);
    }
    let (mut table, inherited) = merged_table(parent, lineage, out)?;
    merge(&mut table, own, "");
    Some((table, base.or(inherited)))
}

/// Returns the definition file of a built-in chain; `None` if it has none.
pub(super) fn include_builtin<'a>(chain: &dyn Chain, out: &Reporter<'a>) -> Option<&'a Source> {
    let info = chain.info();
    Some(out.source.include_builtin(info.name, info.definition_file?))
}

fn find_extensible(name: &str, span: &Span, out: &mut Reporter<'_>) -> Base {
    let chains = out.options.chains;
    let known: Vec<_> = chains
        .chains()
        .filter(|chain| chain.info().definition_file.is_some())
        .collect();
    if let Some(chain) = known.iter().find(|chain| chain.info().name == name) {
        return Some(*chain);
    }
    let message = format!("`extends` takes the path of a definition or a built-in definition, not \"{name}\"");
    let help = did_you_mean(name, known.iter().map(|chain| chain.info().name));
    out.reject(code::UNKNOWN_VALUE, span, message, "unknown definition", help)
}

#[cfg(test)]
mod tests;
