//! The top-level help, which groups the commands by task. Clap itself can only print one list.

use clap::Subcommand;
use clap::builder::Styles;
use itertools::Itertools;

use super::Command;
use super::context::format_paragraph;

/// The commands that the help describes, by task. It only names the others.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Write and run scenarios",
        &["init", "run", "validate", "plan", "list", "explain", "faults"],
    ),
    ("Inspect a run", &["report", "logs"]),
    (
        "Work with a running network",
        &["up", "status", "inject", "heal", "exec", "down"],
    ),
    ("Search for bugs", &["explore", "shrink"]),
    ("Check and clean up", &["doctor", "ps", "gc"]),
];

/// Returns clap's help template for `trialnet` itself.
pub(super) fn template() -> String {
    let styles = Styles::default();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let all = Command::augment_subcommands(clap::Command::new("trialnet"));
    let describe = |name: &&str| {
        let about = all.find_subcommand(name).and_then(clap::Command::get_about);
        format!(
            "  {literal}{name:<8}{literal:#}  {}",
            about.expect("a documented command")
        )
    };
    let groups =
        GROUPS.map(|(task, names)| format!("{header}{task}:{header:#}\n{}", names.iter().map(describe).join("\n")));
    let names = all.get_subcommands().map(clap::Command::get_name);
    let others = names.filter(|name| !GROUPS.iter().any(|(_, names)| names.contains(name)));
    let others = format_paragraph(&others.sorted().join(", "), 2, 80);
    format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}\n\n\
         {header}Less common commands{header:#} (see `trialnet help COMMAND`):\n{others}\n\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}",
        groups.join("\n\n")
    )
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::commands::Cli;

    fn all_commands(command: &clap::Command) -> Vec<clap::Command> {
        let below = command.get_subcommands().flat_map(all_commands);
        below.chain([command.clone()]).collect()
    }

    #[test]
    fn the_short_help_fits_80_columns() {
        let mut cli = Cli::command();
        cli.build();
        for mut command in all_commands(&cli) {
            let help = command.render_help().to_string();
            assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
        }
    }
}
