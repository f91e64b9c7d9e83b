//! `trialnet list`: lists scenario files without validating them.

use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use itertools::Itertools;
use trialnet_model::count;
use trialnet_report::exit;
use trialnet_report::text::{ellipsize, prefixed};
use trialnet_report::ui::{Ui, paint};

use super::scenarios::{find_files, no_scenario_found};
use crate::error::{Result, UsageContext};

/// Maximum width of a scenario's description, in characters.
const DESCRIPTION_WIDTH: usize = 96;

#[derive(Clone, Debug, Args)]
pub(crate) struct ListArgs {
    /// Files and directories to search.
    #[arg(value_name = "PATHS", default_value = ".", value_hint = ValueHint::AnyPath)]
    paths: Vec<PathBuf>,
}

/// Lists the scenarios in the given files and directories.
pub(super) fn run(args: &ListArgs, ui: &Ui) -> Result {
    let (mut scenarios, mut runs) = (0, 0);
    for path in find_files(&args.paths, ui)? {
        let text = trialnet_scenario::read_source(&path)
            .map_err(|error| std::io::Error::other(format!("cannot read {}: {error}", path.display())))
            .usage_error("scenario files must be readable UTF-8 text")?;
        let Some(entry) = describe_file(&path, &text) else {
            continue;
        };
        let run_names = trialnet_scenario::run_names(&path, &text);
        ui.out(&(entry + &run_names.iter().map(|run| format!("\n    - {run}")).join("")));
        scenarios += 1;
        runs += run_names.len().max(1);
    }
    if scenarios == 0 {
        return Err(no_scenario_found());
    }
    let runs = prefixed(", ", (runs != scenarios).then(|| count(runs, "run")));
    ui.out(&(count(scenarios, "scenario") + &runs));
    Ok(exit::PASSED)
}

/// Renders a scenario's name, chain, path and description; `None` for other TOML files, such as `Cargo.toml`.
fn describe_file(file: &Path, text: &str) -> Option<String> {
    let path = paint::dim(&file.to_string_lossy());
    let table: toml::Table = match toml::from_str(text) {
        Ok(table) => table,
        Err(error) => {
            let problem = paint::warn(&format!("(not valid TOML: {})", error.message()));
            let is_scenario = text.lines().any(|line| line.starts_with("[network"));
            return is_scenario.then(|| format!("{problem}  {path}"));
        }
    };
    let networks = match table.get("networks").and_then(toml::Value::as_table) {
        None if table.contains_key("extends") && !trialnet_scenario::is_definition(file, text) => {
            table.get("network").into_iter().collect::<Vec<_>>()
        }
        Some(networks) => networks.values().collect(),
        None => vec![table.get("network").filter(|network| network.get("chain").is_some())?],
    };
    let string = |key| table.get(key).and_then(toml::Value::as_str);
    let name = paint::bold(&string("name").map_or_else(|| trialnet_scenario::default_name(file), str::to_owned));
    let chains = networks
        .into_iter()
        .filter_map(|network| network.get("chain")?.as_str());
    let chain = chains.map(|chain| format!("  {chain}")).join("");
    let description = string("description").map(|text| ellipsize(text, DESCRIPTION_WIDTH));
    Some(format!("{name}{chain}  {path}{}", prefixed("\n    ", description)))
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
            ("nameless.toml", "[network]\nchain = \"devnode\"\n"),
            ("other.toml", "= invalid"),
        ];
        for (name, text) in files {
            std::fs::write(temp.path().join(name), text).unwrap();
        }
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let paths = vec![temp.path().to_owned()];
        run(&ListArgs { paths }, &ui).unwrap();
        insta::assert_snapshot!(captured.out().replace(&format!("{}/", temp.path().display()), ""));
    }

    #[test]
    fn empty_directory_selects_nothing() {
        let temp = tempfile::tempdir().unwrap();
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let paths = vec![temp.path().to_owned()];
        assert_eq!(
            run(&ListArgs { paths }, &ui).unwrap_err().print(&ui),
            exit::NOTHING_SELECTED
        );
        assert_eq!(captured.err(), "error: no scenario found\n");
    }
}
