//! `trialnet logs`: prints the logs of a run in progress or a finished one, merged by time.

use std::collections::HashMap;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use itertools::{Either, Itertools};
use trialnet_control::RunHandle;
use trialnet_host::env;
use trialnet_model::error::{Context as _, InfraCode};
use trialnet_model::list;
use trialnet_report::exit;
use trialnet_report::layout::{PLAN, SUITE_INDEX, network_path};
use trialnet_report::logs::LogIndex;
use trialnet_report::run_dir::LATEST;
use trialnet_report::stored_run::StoredRun;
use trialnet_tasks::try_join_all;

use super::context::Context;
use crate::error::CommandError;

/// The maximum number of names that an error message lists.
const MAX_NAMES: usize = 20;
/// Poll interval of `--follow`.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(crate) struct LogsArgs {
    /// Nodes such as `validator-0`, or their processes such as `validator-0.app` [default: all nodes]. RUN is a
    /// run directory, or the scenario name or run ID of a running network [default: .trialnet/latest, else the only
    /// running network].
    #[arg(value_name = "[RUN] NODE[.COMPONENT]")]
    args: Vec<String>,

    /// Keep printing new lines until Ctrl-C.
    #[arg(long, short)]
    follow: bool,

    /// Print only the last N lines.
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
}

/// A log file that is printed.
struct Log {
    /// The position of the log's network in the scenario, and that of its file in the network's index.
    position: (usize, usize),
    /// `[NETWORK/]NODE.COMPONENT`.
    name: String,
}

/// Prints the selected logs, merged by time. If there are several, each line starts with the name of its log.
pub(super) async fn run(args: &LogsArgs, Context { ui, cancel, .. }: Context<'_>) -> Result<u8, CommandError> {
    let (run, targets) = match args.args.split_first() {
        Some((first, rest)) if is_run_or_suite(first.as_ref()) => (Some(first.as_str()), rest),
        Some((first, rest)) if RunHandle::find(Some(first)).await.is_ok() => (Some(first.as_str()), rest),
        _ => (None, args.args.as_slice()),
    };
    let (indexes, all) = list_logs(&find_run_dir(run).await?)?;
    let logs = select_logs(all, targets)?;
    let width = logs.iter().map(|log| log.name.len() + 1).max().unwrap_or_default();
    let print = |log: &Log, line: &str| match logs.len() {
        1 => ui.out(line),
        _ => ui.out(&format!("{:width$} {line}", format!("{}:", log.name))),
    };

    let selected: HashMap<_, _> = logs.iter().map(|log| (log.position, log)).collect();
    let selected = &selected;
    let of_networks = indexes.iter().enumerate().map(|(network, index)| {
        let is_selected = move |file| selected.contains_key(&(network, file));
        let lines = match args.tail {
            Some(count) => Either::Left(index.last_lines(is_selected, count)),
            None => Either::Right(index.lines(is_selected)),
        };
        lines.map(move |line| (selected[&(network, line.source)], line))
    });
    let lines = of_networks.kmerge_by(|(_, one), (_, other)| one.at < other.at);
    match args.tail {
        Some(count) => lines.tail(count).for_each(|(log, line)| print(log, &line.text)),
        None => lines.for_each(|(log, line)| print(log, &line.text)),
    }
    if !args.follow {
        return Ok(exit::PASSED);
    }
    let follow_one = async |log: &Log| {
        let (path, offset) = indexes[log.position.0].file(log.position.1);
        let followed = follow(&path, offset, |line| print(log, line)).await;
        followed.context(InfraCode::Io, format!("cannot read the log of {}", log.name))
    };
    let following = try_join_all(logs.iter().map(follow_one));
    cancel.stop.run_until_cancelled(following).await.transpose()?;
    Ok(exit::PASSED)
}

fn is_run_or_suite(dir: &Path) -> bool {
    dir.join(PLAN).is_file() || dir.join(SUITE_INDEX).is_file()
}

/// Returns the directory of the run that the user has named, or else of the default run.
async fn find_run_dir(run: Option<&str>) -> Result<PathBuf, CommandError> {
    // A `run` step means its own run, whichever is the latest.
    let default = env::var(env::CONTROL).is_none().then_some(LATEST);
    let dir = match run.or(default).map(Path::new).filter(|dir| is_run_or_suite(dir)) {
        Some(dir) => dir.to_owned(),
        None => RunHandle::find(run).await?.info().run_dir.clone(),
    };
    if dir.join(SUITE_INDEX).is_file() {
        let error = CommandError::usage(format!("{} is a suite of several runs", dir.display()));
        return Err(error.with_help(format!("name one of them: `trialnet logs {}/NAME NODE`", dir.display())));
    }
    Ok(dir)
}

/// Returns the index of each network of a run, and all their logs.
fn list_logs(run_dir: &Path) -> Result<(Vec<LogIndex>, Vec<Log>), CommandError> {
    let (mut indexes, mut logs) = (Vec::new(), Vec::new());
    for (position, network) in StoredRun::open(run_dir)?.plan.networks().iter().enumerate() {
        let prefix = network
            .network_name()
            .map(|name| format!("{name}/"))
            .unwrap_or_default();
        let index = LogIndex::open(&network_path(run_dir, network)).with_unindexed_text();
        logs.extend(index.sources().enumerate().map(|(file, source)| Log {
            position: (position, file),
            name: format!("{prefix}{source}"),
        }));
        indexes.push(index);
    }
    Ok((indexes, logs))
}

/// Returns the logs that `targets` select, each of which is written as `NODE[.COMPONENT]`; all if there is none.
fn select_logs(mut logs: Vec<Log>, targets: &[String]) -> Result<Vec<Log>, CommandError> {
    let selects = |target: &String, log: &Log| {
        let rest = log.name.strip_prefix(target.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    if logs.is_empty() {
        return Err(CommandError::usage("the run has no logs, because no node has started"));
    }
    if let Some(unknown) = targets
        .iter()
        .find(|target| !logs.iter().any(|log| selects(target, log)))
    {
        let names = logs.iter().map(|log| &log.name).sorted().collect_vec();
        let help = format!("the run has logs of {}", list(&names, MAX_NAMES));
        return Err(CommandError::usage(format!("unknown run, node or component {unknown}")).with_help(help));
    }
    logs.retain(|log| targets.is_empty() || targets.iter().any(|target| selects(target, log)));
    Ok(logs)
}

/// Prints the lines that a file gains after `offset` bytes. Returns only on an error.
async fn follow(path: &Path, offset: u64, print: impl Fn(&str)) -> std::io::Result<()> {
    let (mut file, mut pending) = (fs_err::File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(offset))?;
    loop {
        file.read_to_end(&mut pending)?;
        // An unterminated last line stays in the buffer until the node completes it.
        let complete = pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        String::from_utf8_lossy(pending.drain(..complete).as_slice())
            .lines()
            .for_each(&print);
        tokio::time::sleep(FOLLOW_INTERVAL).await;
    }
}
