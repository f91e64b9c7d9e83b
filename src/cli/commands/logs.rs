//! `trialnet logs`: prints the logs of a run in progress or a finished one.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use itertools::Itertools;
use trialnet_model::error::{Context as _, InfraCode};
use trialnet_model::{env, list};
use trialnet_report::run_dir::{LATEST, LOGS, PLAN, RunDirError, network_path};
use trialnet_report::stored_run::StoredRun;
use trialnet_report::suite;

use super::context::Context;
use crate::control::RunHandle;
use crate::error::CommandError;
use crate::exit;

/// The maximum number of names that an error message lists.
const MAX_NAMES: usize = 20;
/// Poll interval of `--follow` .
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(crate) struct LogsArgs {
    /// A node such as `validator-0`, or one of its processes such as `validator-0.app` [default: all nodes]. RUN is a
    /// run directory, or the scenario name or run ID of a running network [default: .trialnet/latest, else the only
    /// running network].
    #[arg(value_name = "[RUN] NODE[.COMPONENT]", num_args = 0..=2)]
    args: Vec<String>,

    /// Keep printing new lines until Ctrl-C.
    #[arg(long, short)]
    follow: bool,

    /// Print only the last N lines.
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
}

/// Prints the selected log files. If there are several, each line starts with the name of its file.
pub(super) async fn run(args: &LogsArgs, Context { ui, cancel, .. }: Context<'_>) -> Result<u8, CommandError> {
    let (run, target) = match args.args.as_slice() {
        [] => (None, None),
        [dir] if StoredRun::open(dir.as_ref()).is_ok() => (Some(dir.as_str()), None),
        [target] => (None, Some(target.as_str())),
        [run, target, ..] => (Some(run.as_str()), Some(target.as_str())),
    };
    let files = select_files(list_files(&find_run_dir(run).await?)?, target)?;
    let print_one = async |(name, path): (&String, &PathBuf)| {
        let print = |line: &str| match files.len() {
            1 => ui.out(line),
            _ => ui.out(&format!("{name}: {line}")),
        };
        let printed = print_file(args, path, print)
            .await
            .context(InfraCode::Io, format!("cannot read the log of {name}"));
        printed.map_or_else(|error| CommandError::from(error).print(ui), |()| exit::PASSED)
    };
    let printing = futures::future::join_all(files.iter().map(print_one));
    let exit_codes = cancel.stop.run_until_cancelled(printing).await;
    Ok(exit_codes.map_or(exit::PASSED, exit::worst))
}

/// Returns the directory of the run that the user has named, or else of the default run.
async fn find_run_dir(run: Option<&str>) -> Result<PathBuf, CommandError> {
    // A `run` step means its own run, whichever is the latest.
    let default = env::var(env::CONTROL).is_none().then_some(LATEST);
    let is_run_or_suite = |dir: &&Path| dir.join(PLAN).is_file() || dir.join(suite::INDEX).is_file();
    let dir = match run.or(default).map(Path::new).filter(is_run_or_suite) {
        Some(dir) => dir.to_owned(),
        None => RunHandle::find(run).await?.info().run_dir.clone(),
    };
    if dir.join(suite::INDEX).is_file() {
        let error = CommandError::usage(format!("{} is a suite of several runs", dir.display()));
        return Err(error.with_help(format!("name one of them: `trialnet logs {}/NAME NODE`", dir.display())));
    }
    Ok(dir)
}

/// Returns the log files of a run by their names, which are `[NETWORK/]NODE.COMPONENT`.
fn list_files(run_dir: &Path) -> Result<BTreeMap<String, PathBuf>, CommandError> {
    let run = StoredRun::open(run_dir)?;
    let mut files = BTreeMap::new();
    for network in run.plan.networks() {
        let prefix = network
            .network_name()
            .map(|name| format!("{name}/"))
            .unwrap_or_default();
        let entries = fs_err::read_dir(network_path(run_dir, network).join(LOGS)).map_err(RunDirError::from)?;
        for entry in entries.flatten() {
            if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".log") {
                files.insert(format!("{prefix}{name}"), entry.path());
            }
        }
    }
    Ok(files)
}

/// Returns the files that `target` selects, which is written as `NODE[.COMPONENT]`. The files of one node are named by
/// their component.
fn select_files(
    all: BTreeMap<String, PathBuf>,
    target: Option<&str>,
) -> Result<BTreeMap<String, PathBuf>, CommandError> {
    let shorten = |name: &str| match target {
        Some(target) if name != target => Some(name.strip_prefix(target)?.strip_prefix('.')?.to_owned()),
        _ => Some(name.to_owned()),
    };
    let selected: BTreeMap<_, _> = (all.iter())
        .filter_map(|(name, path)| Some((shorten(name)?, path.clone())))
        .collect();
    match target {
        _ if all.is_empty() => Err(CommandError::usage("the run has no logs, because no node has started")),
        Some(target) if selected.is_empty() => {
            let help = format!("the run has logs of {}", list(&all.keys().collect_vec(), MAX_NAMES));
            Err(CommandError::usage(format!("unknown node or component {target}")).with_help(help))
        }
        _ => Ok(selected),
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
