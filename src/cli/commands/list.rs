//! `trialnet list`: lists scenario files.

use std::path::PathBuf;

use fs_err as fs;
use trialnet_report::describe::{count, ellipsize};
use trialnet_report::ui::{Ui, paint};
use trialnet_scenario::run_names;

use super::ListArgs;
use super::files::{FilesError, expand};
use crate::exit;

/// Maximum width of a scenario's description, in characters.
const DESCRIPTION_WIDTH: usize = 96;

/// A scenario file in the listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedScenario {
    /// The file.
    pub path: PathBuf,
    /// Its `name`, or the problem with the file.
    pub name: Result<String, String>,
    /// Its `network.chain`.
    pub chain: Option<String>,
    /// Its `description`.
    pub description: Option<String>,
    /// The names of its runs, if its `[matrix]` gives it several.
    pub runs: Vec<String>,
}

/// Lists the scenarios in the given files and directories.
#[must_use]
pub fn run(args: &ListArgs, ui: &Ui) -> u8 {
    match find(&args.paths) {
        Ok(found) if found.is_empty() => {
            ui.err("no scenario found");
            exit::NOTHING_SELECTED
        }
        Ok(found) => {
            ui.out(&render(&found));
            exit::PASSED
        }
        Err(error) => {
            ui.error(&error, None);
            exit::USAGE
        }
    }
}

/// Finds the scenarios under `paths` without validating them. Other TOML files, such as `Cargo.toml`, are skipped.
///
/// # Errors
/// If a path does not exist or cannot be read.
pub fn find(paths: &[PathBuf]) -> Result<Vec<ListedScenario>, FilesError> {
    let files = expand(paths)?;
    let mut found = Vec::new();
    for path in files {
        let text = fs::read_to_string(&path).map_err(FilesError::Io)?;
        found.extend(parse_entry(path, &text));
    }
    Ok(found)
}

fn parse_entry(path: PathBuf, text: &str) -> Option<ListedScenario> {
    let table: toml::Table = match toml::from_str(text) {
        Ok(table) => table,
        // Invalid TOML that appears to be a scenario.
        Err(error) if text.lines().any(|line| line.starts_with("[network")) => {
            return Some(ListedScenario {
                path,
                name: Err(format!("not valid TOML: {}", error.message())),
                chain: None,
                description: None,
                runs: Vec::new(),
            });
        }
        Err(_) => return None,
    };
    let network = table.get("network").filter(|_| table.contains_key("format"))?;
    let as_string = |value: Option<&toml::Value>| value.and_then(toml::Value::as_str).map(str::to_owned);
    Some(ListedScenario {
        path,
        name: as_string(table.get("name")).ok_or_else(|| "unnamed".to_owned()),
        chain: as_string(network.get("chain")),
        description: as_string(table.get("description")),
        runs: run_names(text),
    })
}

/// Renders the list as colored text.
#[must_use]
pub fn render(found: &[ListedScenario]) -> String {
    let mut lines = Vec::new();
    for ListedScenario {
        path,
        name,
        chain,
        description,
        runs,
    } in found
    {
        let name = match name {
            Ok(name) => paint::bold(name),
            Err(problem) => paint::warn(&format!("({problem})")),
        };
        let chain = chain.as_ref().map(|chain| format!("  {chain}")).unwrap_or_default();
        lines.push(format!("{name}{chain}  {}", paint::dim(&path.display().to_string())));
        lines.extend(
            description
                .as_ref()
                .map(|description| format!("    {}", ellipsize(description, DESCRIPTION_WIDTH))),
        );
        lines.extend(runs.iter().map(|run| format!("    - {run}")));
    }
    let files = count(found.len(), "scenario");
    let runs: usize = found.iter().map(|found| found.runs.len().max(1)).sum();
    lines.push(if runs == found.len() {
        files
    } else {
        format!("{files}, {}", count(runs, "run"))
    });
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_scenarios_and_skips_other_files() {
        let temp = tempfile::tempdir().unwrap();
        let files = [
            (
                "a.toml",
                "format = 2\nname = \"one\"\ndescription = \"What it shows.\"\n[network]\nchain = \"devnode\"\n",
            ),
            (
                "sizes.toml",
                "format = 2\nname = \"sizes\"\n[network]\nchain = \"devnode\"\n[matrix]\nseed = [1, 2]\nversion = \
                 [\"a\", \"b\"]\n",
            ),
            ("Cargo.toml", "[package]\nname = \"x\"\n"),
            ("broken.toml", "format = \n[network]\n"),
            ("nameless.toml", "format = 2\n[network]\n"),
            ("other.toml", "= invalid"),
        ];
        for (name, text) in files {
            fs::write(temp.path().join(name), text).unwrap();
        }
        let mut found = find(&[temp.path().to_owned()]).unwrap();
        for found in &mut found {
            found.path = found.path.file_name().unwrap().into();
        }
        let (ui, captured) = Ui::memory();
        ui.out(&render(&found));
        insta::assert_snapshot!(captured.out());
    }

    #[test]
    fn empty_directory_selects_nothing() {
        let temp = tempfile::tempdir().unwrap();
        let (ui, captured) = Ui::memory();
        let paths = vec![temp.path().to_owned()];
        assert_eq!(run(&ListArgs { paths }, &ui), exit::NOTHING_SELECTED);
        assert_eq!(captured.err(), "no scenario found\n");
    }
}
