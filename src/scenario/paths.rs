//! Resolves the relative paths of a scenario from the directory of its file.
//!
//! The paths are replaced in the text, so every copy of it (the run directory, a session, a shrunk scenario) refers to
//! the same files from any directory.

use std::ops::Range;
use std::path::Path;

use toml::Spanned;
use toml::de::DeValue;

use super::raw;

/// Makes the relative file paths in the scenario `text` absolute, resolving them against `directory`. Line numbers are
/// preserved. Returns `None` if the text has no relative path or is not TOML.
pub(super) fn resolve(text: &str, directory: &Path) -> Option<String> {
    let root = raw::parse_document(text, &mut Vec::new())?;
    let mut steps = root
        .get("steps")
        .and_then(|steps| steps.get_ref().as_array())
        .into_iter()
        .flatten();
    if !root.contains_key("commands") && steps.any(|step| step.get_ref().get("run").is_some()) {
        return resolve(&format!("{text}\n[commands]\ndirectory = \".\"\n"), directory);
    }
    resolve_values(text, directory)
}

/// Like [`resolve`], but does not add the directory of the commands.
pub(super) fn resolve_values(text: &str, directory: &Path) -> Option<String> {
    let root = raw::parse_document(text, &mut Vec::new())?;
    let mut paths = Vec::new();
    for (key, value) in &root {
        collect(key.get_ref(), value, &mut paths);
    }
    if paths.is_empty() {
        return None;
    }
    paths.sort_by_key(|(span, _)| span.start);
    let mut resolved = text.to_owned();
    for (span, path) in paths.into_iter().rev() {
        let absolute = std::path::absolute(directory.join(path)).ok()?;
        resolved.replace_range(span, &toml::Value::from(absolute.to_str()?).to_string());
    }
    Some(resolved)
}

/// Returns whether a value that need not be a path is a relative one.
pub(super) fn is_explicitly_relative(value: &str) -> bool {
    value.starts_with("./") || value.starts_with("../")
}

/// Returns whether `value` is the path of a file on the host, given its dotted scenario `key`.
fn is_path(key: &str, value: &str) -> bool {
    let parts: Vec<&str> = key.split('.').collect();
    let is_user_data = parts.iter().any(|part| ["env", "config", "set"].contains(part)) && !parts.contains(&"files");
    match parts[..] {
        [.., "deploy" | "apply", "manifests"] => !value.contains('\n'),
        [.., "deploy", "chart"] => value.starts_with('.'),
        ["params", _] | ["params", _, "default"] | ["matrix", "params", _] | [.., "outcome", "when", "params", _] => {
            is_explicitly_relative(value)
        }
        ["params", ..] => false,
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

/// Collects the relative paths below the dotted `key`, each with the span of its string literal.
fn collect<'a>(key: &str, value: &'a Spanned<DeValue<'_>>, paths: &mut Vec<(Range<usize>, &'a str)>) {
    match value.get_ref() {
        DeValue::Table(table) => {
            // Next to `url`, `binary` is a path in the archive.
            let is_downloaded = table.contains_key("url");
            for (name, value) in table
                .iter()
                .filter(|(name, _)| !is_downloaded || name.get_ref() != "binary")
            {
                collect(&format!("{key}.{}", name.get_ref()), value, paths);
            }
        }
        DeValue::Array(values) => values.iter().for_each(|value| collect(key, value, paths)),
        DeValue::String(path) if is_path(key, path) && !path.starts_with(['/', '{']) => {
            paths.push((value.span(), path));
        }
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
        assert_eq!(resolve(&text(""), Path::new("/work")), Some(text("/work/")));
        assert_eq!(resolve(&text("/work/"), Path::new("/other")), None);
    }

    #[test]
    fn commands_keep_the_directory_of_the_file() {
        let text = "[[steps]]\nrun.command = \"./check\"\n";
        let resolved = resolve(text, Path::new("/work")).unwrap();
        assert_eq!(resolved, format!("{text}\n[commands]\ndirectory = \"/work\"\n"));
        assert_eq!(resolve(&resolved, Path::new("/other")), None);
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
