//! Resolves the relative paths of a scenario from the directory of its file.
//!
//! The paths are replaced in the parsed scenario, and also in its text, so that every copy of that (the run directory,
//! a session, a shrunk scenario) refers to the same files from any directory.

use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use crate::diag::Span;
use crate::raw;
use crate::source::Source;

/// Makes each relative file path in `root` absolute. It starts at the directory of the file that contains it.
pub(crate) fn make_paths_absolute(root: &mut DeTable<'_>, source: &Source) {
    for (span, path) in find_relative_paths("", root) {
        if let Ok(absolute) = source.resolve_to_absolute(path, &span)
            && let Some(absolute) = absolute.to_str()
        {
            *path = absolute.to_owned().into();
        }
    }
}

/// Returns `text` with its relative file paths made absolute, starting at `directory`. Line numbers are preserved.
/// `table` is the key of the table that has the keys of `text`, or empty for a whole scenario.
pub(crate) fn write_absolute_paths(text: &str, table: &str, directory: &Path) -> String {
    let mut root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    let mut paths = find_relative_paths(table, &mut root);
    paths.sort_by_key(|(span, _)| span.start);
    let mut resolved = text.to_owned();
    // From the end, so that the earlier spans stay valid.
    for (span, path) in paths.into_iter().rev() {
        if let Ok(absolute) = std::path::absolute(directory.join(&**path))
            && let Some(absolute) = absolute.to_str()
        {
            resolved.replace_range(span, &toml::Value::from(absolute).to_string());
        }
    }
    resolved
}

/// Moves each absolute file path in `root` that is below the directory `old` to the directory `new`.
pub(crate) fn move_paths(root: &mut DeTable<'_>, old: &Path, new: &Path) {
    // Some keys have a path only if it starts with `./`, as it did before it was made absolute.
    let is_moved = |key: &str, value: &str| {
        let rest = Path::new(value).strip_prefix(old);
        rest.is_ok_and(|rest| is_path(key, &format!("./{}", rest.display())))
    };
    for (_, path) in find_paths("", root, &is_moved) {
        let moved: PathBuf = new
            .components()
            .chain(Path::new(&**path).trim_prefix(old).components())
            .collect();
        *path = moved.to_string_lossy().into_owned().into();
    }
}

/// Returns the directory of the file that has the steps, if they run commands and `[commands]` does not say where.
pub(crate) fn find_command_directory(root: &DeTable<'_>, source: &Source) -> Option<PathBuf> {
    let steps = root.get("steps")?;
    let mut list = steps.get_ref().as_array()?.iter();
    if root.contains_key("commands") || !list.any(|step| step.get_ref().get("run").is_some()) {
        return None;
    }
    std::path::absolute(source.resolve(".", &steps.span())).ok()
}

/// Returns whether a value that need not be a path is a relative one.
#[must_use]
pub fn is_explicitly_relative(value: &str) -> bool {
    value.starts_with("./") || value.starts_with("../")
}

/// Returns whether `value` is the path of a file on the host, given its dotted scenario `key`.
fn is_path(key: &str, value: &str) -> bool {
    let parts: Vec<&str> = key.split('.').collect();
    let is_user_data = parts.iter().any(|part| ["env", "config", "set"].contains(part)) && !parts.contains(&"files");
    match parts[..] {
        [.., "deploy" | "apply", "manifests"] | ["steps", "apply"] => !value.contains('\n'),
        [.., "deploy", "chart"] | ["steps", "patch", "chart"] | ["steps", "patch"] => value.starts_with('.'),
        [.., "deploy", "values_files"] | ["steps", "patch", "values_files"] => true,
        ["params", _] | ["params", _, "default"] | ["matrix", "params", _] | [.., "outcome", "when", "params", _] => {
            is_explicitly_relative(value)
        }
        ["params", ..] => false,
        ["steps", "tx" | "propose", "message", .., "file"] => is_explicitly_relative(value),
        [.., "outcome", "when", "chain"] | [.., "outcome", "when", _, "chain"] => raw::Chain::is_path(value),
        ["services", _, "extends"] => raw::Chain::is_path(value),
        ["steps", "patch", ..] | ["backend", ..] => false,
        _ if parts.windows(2).any(|pair| pair == ["deploy", "values"]) => false,
        ["network" | "matrix", "chain"] | ["networks" | "matrix", _, "chain"] => raw::Chain::is_path(value),
        [.., "env", _]
            if !parts
                .iter()
                .any(|part| ["chain", "app", "run", "services"].contains(part)) =>
        {
            is_explicitly_relative(value)
        }
        _ if is_user_data => false,
        [.., "inputs"] if parts.contains(&"chain") => is_explicitly_relative(value),
        [.., "groups", _, "data"] => true,
        // A name without a slash is looked up on PATH.
        [.., "binary"] => !parts.contains(&"files") && value.contains('/'),
        [.., "tls", "ca", "from"] | [.., "data", "from" | "save"] => true,
        [.., "from"] => parts.contains(&"files") || parts.contains(&"genesis"),
        [.., "proto" | "descriptor_set"] => !parts.contains(&"files") && !parts.contains(&"labels"),
        ["commands", "directory"] | ["cluster", "file"] => true,
        _ => false,
    }
}

/// A path in a parsed scenario, with the span of its string literal.
type FoundPath<'a, 'i> = (Span, &'a mut DeString<'i>);

/// Returns the relative paths in `table`, whose dotted key is `key`.
fn find_relative_paths<'a, 'i>(key: &str, table: &'a mut DeTable<'i>) -> Vec<FoundPath<'a, 'i>> {
    find_paths(key, table, &|key, value| {
        is_path(key, value) && !value.starts_with(['/', '{'])
    })
}

/// Says whether a string with this dotted key and this value is wanted.
type PathFilter<'f> = &'f dyn Fn(&str, &str) -> bool;

fn find_paths<'a, 'i>(key: &str, table: &'a mut DeTable<'i>, is_wanted: PathFilter<'_>) -> Vec<FoundPath<'a, 'i>> {
    // Next to `url`, `binary` is a path in the archive.
    let is_downloaded = table.contains_key("url");
    let mut paths = Vec::new();
    for (name, value) in table.iter_mut() {
        let name = name.get_ref();
        if is_downloaded && name == "binary" {
            continue;
        }
        if key.is_empty() {
            collect(name, value, is_wanted, &mut paths);
        } else {
            collect(&format!("{key}.{name}"), value, is_wanted, &mut paths);
        }
    }
    paths
}

fn collect<'a, 'i>(
    key: &str,
    value: &'a mut Spanned<DeValue<'i>>,
    is_wanted: PathFilter<'_>,
    paths: &mut Vec<FoundPath<'a, 'i>>,
) {
    let span = value.span();
    match value.get_mut() {
        DeValue::Table(table) => paths.extend(find_paths(key, table, is_wanted)),
        DeValue::Array(values) => {
            for value in values.iter_mut() {
                collect(key, value, is_wanted, paths);
            }
        }
        DeValue::String(path) if is_wanted(key, path) => paths.push((span, path)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate::tests::options;

    #[test]
    fn only_relative_paths_on_the_host_are_replaced() {
        let text = |base: &str| {
            format!(
                "[network]\napp = {{ binary = \"{base}bin/app\", program = \"./app\" }} # comment\n\
                 chain.components.a.env.binary = \"./x\"\nchain.files.\"config/a\".from = \"{base}a.j2\"\n\
                 [versions.\"1.0\"]\nbinary = \"{base}../old\"\n\
                 [versions.b]\nbinary = \"on-path\"\n[versions.c]\nbinary = \"/opt/c\"\n\
                 [versions.d]\nurl = \"https://example.com/d.zip\"\nbinary = \"bin/d\"\n\
                 [matrix]\nchain = [\"{base}a.toml\", \"devnode\", \"{base}b/d\"]\n"
            )
        };
        let resolved = write_absolute_paths(&text(""), "", Path::new("/work"));
        assert_eq!(resolved, text("/work/"));
        assert_eq!(write_absolute_paths(&resolved, "", Path::new("/other")), resolved);
    }

    #[test]
    fn commands_keep_the_directory_of_the_file() {
        let (original, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let written =
            "name = 'x'\nnetwork = { chain = 'devnode', validators = 1 }\n[[steps]]\nrun.command = './check'\n";
        let expected = format!("{written}\n[commands]\ndirectory = \"{}\"\n", original.path().display());
        let mut text = written.to_owned();
        for directory in [&original, &other] {
            let file = directory.path().join("scenario.toml");
            std::fs::write(&file, &text).unwrap();
            text = crate::load(&file, &options()).unwrap().text;
            assert_eq!(text, expected);
        }
    }

    #[test]
    fn a_copy_of_the_loaded_text_names_the_same_binary() {
        let (original, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut text =
            "format = 2\nname = \"x\"\n[network]\nchain = \"cometbft\"\nversion = \"mine\"\ngroups.validator = { role \
             = \"validator\" }\n[versions.mine]\nbinary = './noded'\n[[steps]]\nwait = \"1s\"\n"
                .to_owned();
        for directory in [&original, &other] {
            let file = directory.path().join("scenario.toml");
            std::fs::write(&file, &text).unwrap();
            let loaded = crate::load(&file, &options()).unwrap();
            let binary = loaded.plan.first().versions["mine"].binary.as_deref();
            assert_eq!(binary, original.path().join("noded").to_str());
            text = loaded.text;
        }
    }
}
