//! `trialnet logs`: prints the logs of a node in a running network.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use itertools::Itertools;
use trialnet_model::error::{Context as _, InfraCode};

use super::context::Context;
use super::session::find_with_value;
use crate::control::api::Status;
use crate::error::CommandError;
use crate::exit;

/// Poll interval of `--follow` .
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(crate) struct LogsArgs {
    /// `[NAME] NODE[.COMPONENT]`: a node such as `validator-0`, or one of its processes such as `validator-0.app`. NAME
    /// is a scenario name or run ID, needed only if several networks are running.
    #[arg(value_name = "[NAME] NODE[.COMPONENT]", required = true, num_args = 1..=2)]
    args: Vec<String>,

    /// Keep printing new lines until Ctrl-C.
    #[arg(long, short)]
    follow: bool,

    /// Print only the last N lines.
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
}

/// Prints the logs of a node's components. If there are several, each line starts with the component's name.
pub(super) async fn run(args: &LogsArgs, Context { ui, cancel, .. }: Context<'_>) -> Result<u8, CommandError> {
    let (run, target) = find_with_value(&args.args).await?;
    let components = select_files(&run.status().await?, target)?;
    let print_component = async |(component, path): (&String, &PathBuf)| {
        let print = |line: &str| match components.len() {
            1 => ui.out(line),
            _ => ui.out(&format!("{component}: {line}")),
        };
        let printed = print_file(args, path, print)
            .await
            .context(InfraCode::Io, format!("cannot read the log of {target}"));
        printed.map_or_else(|error| CommandError::from(error).print(ui), |()| exit::PASSED)
    };
    let printing = futures::future::join_all(components.iter().map(print_component));
    let exit_codes = cancel.stop.run_until_cancelled(printing).await;
    Ok(exit_codes.map_or(exit::PASSED, exit::worst))
}

/// Returns the log file of each component that `target` selects, which is written as `NODE[.COMPONENT]`.
fn select_files(status: &Status, target: &str) -> Result<BTreeMap<String, PathBuf>, CommandError> {
    let (name, component) = target.split_once('.').unzip();
    let name = name.unwrap_or(target);
    let Some(node) = status.nodes.iter().find(|node| node.name == name) else {
        let known = status.nodes.iter().map(|node| &node.name).join(", ");
        let help = match known.is_empty() {
            true => format!("no node is up; the logs are in {}", status.info.run_dir.display()),
            false => format!("the network has the nodes {known}"),
        };
        return Err(CommandError::usage(format!("unknown node {name}")).with_help(help));
    };
    let mut files = node.logs.clone();
    files.retain(|known, _| component.is_none_or(|component| known == component));
    if files.is_empty() {
        let help = format!("the node has the components {}", node.logs.keys().join(", "));
        return Err(CommandError::usage(format!("unknown component {target}")).with_help(help));
    }
    Ok(files)
}

async fn print_file(args: &LogsArgs, path: &Path, print: impl Fn(&str)) -> std::io::Result<()> {
    let is_newline = |byte: &u8| *byte == b'\n';
    let (mut file, mut pending) = (fs_err::File::open(path)?, Vec::new());
    file.read_to_end(&mut pending)?;
    if let Some(lines) = args.tail {
        let kept: usize = pending
            .split_inclusive(is_newline)
            .rev()
            .take(lines)
            .map(<[u8]>::len)
            .sum();
        pending.drain(..pending.len() - kept);
    }
    if !args.follow {
        String::from_utf8_lossy(&pending).lines().for_each(print);
        return Ok(());
    }
    loop {
        // An unterminated last line stays in the buffer until the node completes it.
        let complete = pending.iter().rposition(is_newline).map_or(0, |end| end + 1);
        String::from_utf8_lossy(pending.drain(..complete).as_slice())
            .lines()
            .for_each(&print);
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        file.read_to_end(&mut pending)?;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn tail_selects_the_last_lines_of_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["a\nb\nc", "a\nb\nc\n"] {
            std::fs::write(file.path(), text).unwrap();
            for (tail, expected) in [(None, "abc"), (Some(0), ""), (Some(2), "bc"), (Some(9), "abc")] {
                let args = LogsArgs {
                    args: Vec::new(),
                    follow: false,
                    tail,
                };
                let printed = RefCell::new(String::new());
                print_file(&args, file.path(), |line| printed.borrow_mut().push_str(line))
                    .await
                    .unwrap();
                assert_eq!(printed.into_inner(), expected, "{text:?}, {tail:?}");
            }
        }
    }
}
