//! Applies the `[origin]` of the copy of a scenario in a run directory.
//!
//! The copy has only absolute paths. Its `[origin]` names the project that they were in, so that loading the copy can
//! move them to the project of the current directory.

use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_files::find_project_root;

use crate::paths::move_paths;
use crate::raw;
use crate::source::Source;

/// Moves the paths of a scenario that has an `[origin]` to the project of the `current` directory.
pub(super) fn relocate(root: &mut DeTable<'_>, source: &Source, current: &Path) {
    // Validation reports an invalid table.
    let origin = root.get_key_value("origin");
    let Some(origin) =
        origin.and_then(|(key, value)| raw::Input::entry(key, value).read::<raw::Origin>(&mut Vec::new()))
    else {
        return;
    };
    let (Some(directory), Some(file)) = (origin.value.directory, origin.value.file) else {
        return;
    };
    let old = Path::new(&directory.value);
    let new = find_checkout(old, Path::new(&file.value), Path::new(source.name()), current);
    move_paths(root, old, &new);
    if let Some(DeValue::Table(table)) = root.get_mut("origin").map(Spanned::get_mut)
        && let Some(value) = table.get_mut("directory")
    {
        *value = Spanned::new(
            directory.at.clone(),
            DeValue::String(new.to_string_lossy().into_owned().into()),
        );
    }
}

/// Returns the directory that stands for the project `old`, in which the `copy` was made from `file`.
fn find_checkout(old: &Path, file: &Path, copy: &Path, current: &Path) -> PathBuf {
    let copy = copy.canonicalize().ok();
    for directory in current.ancestors() {
        if directory
            .join(file)
            .canonicalize()
            .is_ok_and(|found| Some(found) != copy)
        {
            return directory.to_owned();
        }
    }
    // The file may have been renamed in this checkout.
    if let Some(parent) = file.parent().filter(|parent| parent.file_name().is_some())
        && let Some(directory) = current.ancestors().find(|directory| directory.join(parent).is_dir())
    {
        return directory.to_owned();
    }
    if old.is_dir() {
        return old.to_owned();
    }
    find_project_root(current).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compose::bases::read_scenario;

    /// Returns the paths of a copy from the project `ci`, when it is loaded in the directory `current`.
    fn relocated(temp: &Path, current: &str) -> Vec<String> {
        let ci = temp.join("ci").display().to_string();
        let text = format!(
            "params.node = '{ci}/tests/../node'\nversions.a.binary = '/bin/sh'\nnetwork.config.home = '{ci}/home'\n\
             commands.directory = '{ci}'\norigin = {{ directory = '{ci}', file = 'tests/a.toml' }}"
        );
        let source = Source::new("scenario.toml", &text);
        let mut root = read_scenario(&source, &mut Vec::new()).unwrap();
        relocate(&mut root, &source, &temp.join(current));
        let json = raw::to_json(&DeValue::Table(root));
        let keys = [
            "/params/node",
            "/commands/directory",
            "/versions/a/binary",
            "/network/config/home",
        ];
        let prefix = format!("{}/", temp.display());
        Vec::from(keys.map(|key| json.pointer(key).unwrap().as_str().unwrap().replace(&prefix, "")))
    }

    #[test]
    fn only_the_paths_in_the_project_follow_the_checkout() {
        let temp = tempfile::tempdir().unwrap();
        let expected =
            |project: &str| [&format!("{project}/tests/../node"), project, "/bin/sh", "ci/home"].map(String::from);
        assert_eq!(
            relocated(temp.path(), "other"),
            expected("other"),
            "the project is gone"
        );
        for project in ["ci", "checkout"] {
            std::fs::create_dir_all(temp.path().join(project).join("tests")).unwrap();
            std::fs::write(temp.path().join(project).join("tests/a.toml"), "").unwrap();
        }
        assert_eq!(relocated(temp.path(), "checkout/src"), expected("checkout"));
        assert_eq!(relocated(temp.path(), "other"), expected("ci"), "this is no checkout");
        std::fs::remove_file(temp.path().join("checkout/tests/a.toml")).unwrap();
        assert_eq!(relocated(temp.path(), "checkout"), expected("checkout"));
    }
}
