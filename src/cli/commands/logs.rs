//! `trialnet logs`: prints the logs of a node in a session.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use futures::{AsyncBufReadExt, TryStreamExt};
use itertools::Itertools;
use trialnet_chain::service::service_layout;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_report::run_dir::LOGS;

use super::Context;
use super::options::ReadClusterArgs;
use crate::error::CommandError;
use crate::exit;
use crate::session::{Session, Sessions};

/// Poll interval of `--follow` for a local log.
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

    #[command(flatten)]
    cluster: ReadClusterArgs,
}

/// Prints the logs of a node's components. If there are several, each line starts with the component's name.
pub(super) async fn run(args: &LogsArgs, Context { ui, cancel, .. }: Context<'_>) -> Result<u8, CommandError> {
    let sessions = Sessions::list(&args.cluster.flags()).await?;
    let (session, target) = sessions.find_with_value(&args.args)?;
    let (node, components) = select_components(session, target).await?;
    let print_component = async |component: &String| {
        let print = |line: &str| match components.len() {
            1 => ui.out(line),
            _ => ui.out(&format!("{component}: {line}")),
        };
        let printed = Box::pin(print_log(args, session, node, component, print)).await;
        printed.map_or_else(|error| CommandError::from(error).print(ui), |()| exit::PASSED)
    };
    let printing = futures::future::join_all(components.iter().map(print_component));
    let exit_codes = cancel.stop.run_until_cancelled(printing).await;
    Ok(exit_codes.map_or(exit::PASSED, exit::worst))
}

/// Parses `target`, written as `NODE[.COMPONENT]`. Returns the node's name and the components whose logs to print.
async fn select_components<'a>(session: &Session, target: &'a str) -> Result<(&'a str, Vec<String>), InfraError> {
    let not_found = |message, help| InfraError::new(InfraCode::SessionNotFound, message).with_help(help);
    let state = session.load_state().await?;
    let network = &state.plan.network;
    let (node, component) = target.split_once('.').unzip();
    let node = node.unwrap_or(target);
    if !state.plan.target_names().any(|known| known == node) {
        let known = state.plan.target_names().join(", ");
        return Err(not_found(
            format!("unknown node {node}"),
            format!("the network has the nodes {known}"),
        ));
    }
    let service = state.plan.service(node).map(service_layout);
    let all = service.unwrap_or_else(|| state.chain().layout(network)).components;
    match component {
        None => Ok((node, all)),
        Some(component) if all.iter().any(|known| known == component) => Ok((node, vec![component.to_owned()])),
        Some(component) => {
            let help = format!("the node has the components {}", all.join(", "));
            Err(not_found(format!("unknown component {component} of {node}"), help))
        }
    }
}

async fn print_log(
    args: &LogsArgs,
    session: &Session,
    node: &str,
    component: &str,
    print: impl Fn(&str),
) -> Result<(), InfraError> {
    let failure = format!("cannot read the log of {node}.{component}");
    match session {
        Session::Local(entry) => {
            let path = entry.run_dir.join(LOGS).join(format!("{node}.{component}.log"));
            print_file(args, &path, print).await.context(InfraCode::Io, failure)
        }
        Session::Cluster(session) => {
            let mut lines = Box::pin(session.log(node, component, args.follow, args.tail))
                .await?
                .lines();
            while let Some(line) = lines.try_next().await.context(InfraCode::SessionLog, &failure)? {
                print(&line);
            }
            Ok(())
        }
    }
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
                let (args, cluster) = Default::default();
                let args = LogsArgs {
                    args,
                    follow: false,
                    tail,
                    cluster,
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
