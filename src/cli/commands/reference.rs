//! `trialnet schema`, `init`, `completions` and `man`: commands that output built-in text.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, CommandFactory, ValueHint};
use trialnet_chains::Registry;
use trialnet_model::error::with_causes;
use trialnet_report::exit;
use trialnet_report::layout::RunDirError;
use trialnet_report::run_dir::{HOME, create_git_ignored};
use trialnet_report::ui::{Ui, paint};

use super::context::print_json;
use crate::error::{Result, UsageContext};

/// The file in [`HOME`] to which `init` writes the schema for editors.
const SCHEMA_FILE: &str = "scenario.schema.json";

#[derive(Clone, Debug, Args)]
pub(crate) struct InitArgs {
    /// The file to write; must not exist.
    #[arg(default_value = "scenario.toml", value_hint = ValueHint::FilePath)]
    file: PathBuf,

    /// The chain that the new scenario runs.
    #[arg(long = "chain", value_name = "CHAIN", default_value = "devnode", value_parser = template_parser())]
    template: &'static str,
}

/// Returns a parser that maps the name of a registered chain to its scenario template.
fn template_parser() -> impl TypedValueParser<Value = &'static str> {
    let chains = Registry::current().chains().map(|chain| chain.info());
    let with_template = chains.filter(|info| info.template.is_some());
    PossibleValuesParser::new(with_template.map(|info| PossibleValue::new(info.name).help(info.description))).map(
        |name| {
            trialnet_chains::chain_by_name(&name)
                .info()
                .template
                .unwrap_or_default()
        },
    )
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to generate completions for.
    shell: clap_complete::Shell,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SchemaArgs {
    /// Print the schema of chain definitions.
    #[arg(long)]
    definition: bool,

    /// Print the schema of the control API.
    #[arg(long, conflicts_with = "definition")]
    control: bool,
}

/// Prints the JSON schema of scenario files, chain definitions or the control API.
pub(super) fn schema(args: &SchemaArgs, ui: &Ui) -> Result {
    let schema = if args.definition {
        trialnet_scenario::definition_schema()
    } else if args.control {
        trialnet_control::api::schema()
    } else {
        trialnet_scenario::editor_schema(Registry::current())
    };
    print_json(ui, &schema);
    Ok(exit::PASSED)
}

/// Writes a starter scenario, and beside it the schema that its first line names for editors.
pub(super) fn init(args: &InitArgs, ui: &Ui) -> Result {
    let text = format!("#:schema ./{HOME}/{SCHEMA_FILE}\n\n{}", args.template);
    if let Some(directory) = args.file.parent() {
        fs_err::create_dir_all(directory).usage_error("choose a directory in which you may write")?;
    }
    let file = fs_err::OpenOptions::new().write(true).create_new(true).open(&args.file);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .usage_error("choose a file that does not exist")?;
    // The scenario runs without it.
    if let Err(error) = write_schema(&args.file.with_file_name(HOME)) {
        let (warning, error) = (paint::warn("warning:"), with_causes(&error));
        ui.err(&format!("{warning} cannot write the schema for editors: {error}"));
    }
    let file = args.file.display();
    ui.out(&format!("wrote {file}; run it with: trialnet run {file}"));
    Ok(exit::PASSED)
}

fn write_schema(dir: &Path) -> std::result::Result<(), RunDirError> {
    create_git_ignored(dir)?;
    let schema = format!("{:#}\n", trialnet_scenario::editor_schema(Registry::current()));
    Ok(fs_err::write(dir.join(SCHEMA_FILE), schema)?)
}

/// Prints the completion script of a shell.
pub(super) fn completions(args: &CompletionsArgs, ui: &Ui) -> Result {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut super::Cli::command(), "trialnet", &mut script);
    ui.out(&String::from_utf8_lossy(&script));
    Ok(exit::PASSED)
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ManArgs {
    /// The directory, such as ~/.local/share/man/man1.
    #[arg(value_hint = ValueHint::DirPath)]
    dir: PathBuf,
}

/// Writes one manual page for trialnet, and one for each command.
pub(super) fn write_man_pages(ManArgs { dir }: &ManArgs) -> Result {
    fs_err::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(super::Cli::command(), dir))
        .usage_error("choose a writable directory")?;
    Ok(exit::PASSED)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn scripts_include_flags_for_every_shell() {
        for shell in clap_complete::Shell::value_variants() {
            let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
            completions(&CompletionsArgs { shell: *shell }, &ui).unwrap();
            assert!(captured.out().contains("fail-fast"), "{shell}");
        }
    }
}
