//! `trialnet list`: lists the runs that `trialnet run` would select, without validating them.

use std::path::PathBuf;

use clap::{Args, ValueHint};
use itertools::Itertools;
use serde_json::{Value, json};
use trialnet_host::env;
use trialnet_model::count;
use trialnet_report::exit;
use trialnet_report::text::{ellipsize, prefixed, strip_controls};
use trialnet_report::ui::{Ui, paint};

use super::catalog::{Candidate, Catalog, ScenarioFile};
use super::context::print_json;
use super::name_filter::OnlyArg;
use super::options::{ClusterFileArg, ParamArgs};
use super::scenarios::{LoadArgs, no_scenario_found};
use super::selection::SelectArgs;
use crate::error::Result;

/// The indentation of the lines below a scenario's name.
const INDENT: &str = "    ";

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ListArgs {
    /// Files and directories to search.
    #[arg(value_name = "PATHS", default_value = ".", value_hint = ValueHint::AnyPath)]
    paths: Vec<PathBuf>,

    #[command(flatten)]
    only: OnlyArg,

    #[command(flatten)]
    select: SelectArgs,

    #[command(flatten)]
    params: ParamArgs,

    /// The seed that `run` gets, which replaces all seeds of a `[matrix]`.
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// Print the runs as JSON.
    #[arg(long)]
    json: bool,
}

/// Lists the selected runs in the given files and directories.
pub(super) fn run(args: &ListArgs, ui: &Ui) -> Result {
    let mut load = LoadArgs::all_runs(false, &ClusterFileArg::default(), &args.params);
    load.only = args.only.clone();
    let mut catalog = Catalog::read(&args.paths, &load, args.seed, None, ui)?;
    catalog.files.retain(may_be_scenario);
    if catalog.files.is_empty() {
        return Err(no_scenario_found());
    }
    catalog.require_complete(ui)?;
    let selection = args.select.select(&catalog)?;
    for (name, reason) in &selection.missing {
        ui.err(&format!("{name} {reason}"));
    }
    for note in &selection.notes {
        ui.err(&format!("{} {note}", paint::warn("note:")));
    }
    let own = selection
        .runs
        .iter()
        .filter(|(_, shard)| args.select.is_own_shard(*shard));
    let runs = own.map(|(run, _)| run).collect_vec();
    if args.json {
        let runs = runs.into_iter().map(|run| to_json(&catalog, run)).collect_vec();
        let missing = selection
            .missing
            .iter()
            .map(|(name, error)| json!({ "name": name, "error": error }));
        print_json(
            ui,
            &json!({ "exit_code": exit::PASSED, "runs": runs, "not_run": missing.collect_vec() }),
        );
        return Ok(exit::PASSED);
    }
    for of_file in runs.chunk_by(|one, next| one.file.path == next.file.path) {
        ui.out(&format_file(of_file, args.select.failed.is_some(), ui.width()));
    }
    ui.out(&format_totals(&runs));
    Ok(exit::PASSED)
}

/// Returns `false` for the other TOML files of a project, such as `Cargo.toml`.
fn may_be_scenario(file: &ScenarioFile) -> bool {
    let Some(text) = &file.text else { return true };
    let mut keys = text.lines().map(|line| line.trim_start_matches([' ', '[']));
    !file.runs.is_empty() || keys.any(|key| key.starts_with("network") || key.starts_with("extends"))
}

/// Renders a scenario's name, chains, path, description and tags, and those of its `runs` that a name or a seed tells
/// apart.
fn format_file(runs: &[&Candidate<'_>], shows_seeds: bool, width: usize) -> String {
    let first = &runs[0].run;
    let chains = runs.iter().flat_map(|candidate| &candidate.run.chains).unique();
    let mut title = vec![paint::bold(&strip_controls(&first.scenario))];
    title.extend(chains.map(|chain| strip_controls(chain)));
    title.push(paint::dim(&runs[0].file.path.to_string_lossy()));

    let mut details = Vec::from_iter(first.description.clone());
    let tags = runs
        .iter()
        .flat_map(|candidate| &candidate.run.tags)
        .unique()
        .join(", ");
    if !tags.is_empty() {
        details.push(format!("tags: {tags}"));
    }
    let mut lines = vec![title.join("  ")];
    for text in details {
        lines.push(format!(
            "{INDENT}{}",
            ellipsize(&text, width.saturating_sub(INDENT.len()))
        ));
    }
    for Candidate { run, seed, .. } in runs {
        let skip = run.skip.as_deref().map(strip_controls);
        let seed = if shows_seeds { *seed } else { None };
        if run.name != run.scenario || seed.is_some() {
            let notes = prefixed(", seed ", seed) + &prefixed(", skipped: ", skip);
            lines.push(format!("{INDENT}- {}{notes}", run.name));
        } else if let Some(reason) = skip {
            lines.push(format!("{INDENT}skipped: {reason}"));
        }
    }
    lines.join("\n")
}

fn format_totals(runs: &[&Candidate<'_>]) -> String {
    let scenarios = runs.iter().map(|candidate| &candidate.file.path).unique().count();
    let mut totals = vec![count(scenarios, "scenario")];
    if runs.len() != scenarios {
        totals.push(count(runs.len(), "run"));
    }
    let skipped = runs.iter().filter(|candidate| candidate.run.skip.is_some()).count();
    if skipped > 0 {
        totals.push(format!("{skipped} skipped"));
    }
    totals.join(", ")
}

fn to_json(catalog: &Catalog<'_>, candidate: &Candidate<'_>) -> Value {
    let Candidate { file, run, seed, .. } = candidate;
    let params = catalog.identify(candidate).params.into_iter();
    json!({
        "name": run.name,
        "file": file.path.to_string_lossy(),
        "description": run.description,
        "chains": run.chains,
        "tags": run.tags,
        "skip": run.skip,
        "seed": seed,
        "params": Value::from_iter(params.map(|(name, param)| (name, param.value))),
    })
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
            (
                "tagged.toml",
                "extends = 'a.toml'\nname = 'two'\ntags = ['smoke']\nskip = 'too slow'\n",
            ),
            ("nameless.toml", "[network]\nchain = \"devnode\"\n"),
            ("other.toml", "= invalid"),
        ];
        for (name, text) in files {
            std::fs::write(temp.path().join(name), text).unwrap();
        }
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let paths = vec![temp.path().to_owned()];
        run(
            &ListArgs {
                paths,
                ..ListArgs::default()
            },
            &ui,
        )
        .unwrap();
        insta::assert_snapshot!(captured.out().replace(&format!("{}/", temp.path().display()), ""));
    }

    #[test]
    fn empty_directory_selects_nothing() {
        let temp = tempfile::tempdir().unwrap();
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let paths = vec![temp.path().to_owned()];
        assert_eq!(
            run(
                &ListArgs {
                    paths,
                    ..ListArgs::default()
                },
                &ui
            )
            .unwrap_err()
            .print(&ui),
            exit::NOTHING_SELECTED
        );
        assert_eq!(captured.err(), "error: no scenario found\n");
    }
}
