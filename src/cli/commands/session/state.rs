//! `trialnet up --state`: decides whether a session starts a new network or continues the last one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use trialnet_host::registry::{self, RunLiveness};
use trialnet_model::Plan;
use trialnet_model::codes::scenario as code;
use trialnet_report::exit;
use trialnet_report::run_dir::relative_path;
use trialnet_report::ui::{Ui, paint};
use trialnet_scenario::document::{Document, network_path};
use trialnet_scenario::{Diagnostics, LoadedScenario};
use trialnet_state::{Manifest, StateDir, check_saved_homes};

use crate::commands::scenarios::reject_scenario;
use crate::error::{CommandError, Result};

/// How long the process of a session that has just been killed may still appear to be alive.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `up` waits for the cleanup after a killed session before it says so.
const SILENT_WAIT: Duration = Duration::from_secs(3);
const CLEANUP_POLL: Duration = Duration::from_millis(50);

/// Returns the state directory of one network. `root` is the value of `--state`.
pub(super) fn locate(root: &Path, plan: &Plan) -> Result<PathBuf> {
    let path = plan
        .network_name()
        .map_or_else(|| root.to_owned(), |name| root.join(name));
    // One directory has one path, so that `--restart` finds its session.
    let absolute = path.canonicalize().or_else(|_| std::path::absolute(&path));
    absolute.map_err(|error| CommandError::wrap(exit::USAGE, &error))
}

/// Checks that `session` can continue the networks that are still running in the state directory `root`.
pub(super) fn check_fit(session: &LoadedScenario, root: &Path, ui: &Ui) -> Result<()> {
    let copies = tempfile::tempdir().map_err(|error| CommandError::wrap(exit::INFRASTRUCTURE, &error))?;
    let mut saved = Vec::new();
    for (index, plan) in session.plan.networks().iter().enumerate() {
        let copy = copies.path().join(index.to_string());
        let manifest = StateDir::copy_checkpoint(&locate(root, plan)?, &copy).and_then(|()| Manifest::read(&copy));
        // `apply` checks a network that has no checkpoint.
        saved.push(manifest.ok().map(|manifest| (copy, manifest)));
    }
    load_with_data(session, &saved, root, ui).map(drop)
}

/// Validates `session` again. Each network starts from its directory in `saved`, if it has one.
fn load_with_data(
    session: &LoadedScenario,
    saved: &[Option<(PathBuf, Manifest)>],
    root: &Path,
    ui: &Ui,
) -> Result<LoadedScenario> {
    let mut document: Document = session.text.parse().expect("the scenario is valid");
    let mut seed = session.plan.seed();
    for (plan, saved) in session.plan.networks().iter().zip(saved) {
        // This makes validation reject nodes whose data trialnet cannot keep.
        document.set_default(&network_path(plan, &["data"]), toml::Table::new());
        if let Some((path, manifest)) = saved {
            document.set(&network_path(plan, &["data", "from"]), path.display().to_string());
            seed = manifest.plan.seed;
        }
    }
    document.set_seed(seed);
    let options = trialnet_run::validation_options(session.plan.backend(), Some(seed));
    let loaded = document.load("the session", &options);
    loaded.map_err(|errors| reject_mismatch(&errors, root, ui))
}

/// Returns `session` with its networks in the state directory `root`, continuing those that it already has.
pub(super) async fn apply(session: &LoadedScenario, root: &Path, ui: &Ui) -> Result<LoadedScenario> {
    let mut saved = Vec::new();
    for plan in session.plan.networks() {
        let path = locate(root, plan)?;
        saved.push(recover(&path, ui).await?.map(|manifest| (path, manifest)));
    }
    let mut loaded = load_with_data(session, &saved, root, ui)?;
    for plan in loaded.plan.networks_mut() {
        let path = locate(root, plan)?;
        check_saved_homes(plan, trialnet_chains::chain_by_name(&plan.network.chain)).map_err(|error| {
            reject_directory(&path, &error).with_help(
                "restore the files, or delete the directory to start a new network; to make a node sync again, \
                 `restart` it with `wipe = true` in a session",
            )
        })?;
        let verb = if plan.network.data.from.as_ref() == Some(&path) {
            "continuing the"
        } else {
            "starting a new"
        };
        ui.err(&format!("{verb} network in {}", relative_path(&path).display()));
        plan.network.data.state_dir = Some(path);
    }
    Ok(loaded)
}

/// Prepares the directory for a session, and returns the manifest of its network, if it has one.
async fn recover(path: &Path, ui: &Ui) -> Result<Option<Manifest>> {
    wait_for_cleanup(path, ui).await;
    let reject = |error| reject_directory(path, &error);
    let directory = StateDir::lock(path).map_err(reject)?;
    let session = StateDir::read_session(path);
    let has_network = directory.recover().map_err(reject)?;
    if let Some(session) = session.filter(|session| !session.is_in_place) {
        let (label, run) = (paint::warn("warning:"), session.run);
        ui.err(&format!(
            "{label} run {run} ended before it could save its data, so its blocks are lost"
        ));
    }
    has_network.then(|| Manifest::read(path)).transpose().map_err(reject)
}

/// Returns the error for a state directory that a new session cannot use.
pub(super) fn reject_directory(path: &Path, error: &std::io::Error) -> CommandError {
    let (exit_code, help) = match error.kind() {
        ErrorKind::ResourceBusy => (
            exit::USAGE,
            "add --restart to restart its nodes, or end it with `trialnet down`",
        ),
        ErrorKind::DirectoryNotEmpty => (exit::USAGE, "name a new or empty directory"),
        ErrorKind::Unsupported => (
            exit::USAGE,
            "the directory is unchanged; upgrade trialnet to continue its network",
        ),
        _ => (
            exit::INFRASTRUCTURE,
            "repair the directory, or delete it to start a new network",
        ),
    };
    let message = format!(
        "cannot use the state directory {}: {error}",
        relative_path(path).display()
    );
    CommandError::new(exit_code, message).with_help(help)
}

/// If the last session was killed, waits until its local supervisor has stopped the nodes, or its reaper has saved
/// them. Both have time limits of their own.
async fn wait_for_cleanup(path: &Path, ui: &Ui) {
    let began = Instant::now();
    let mut is_announced = false;
    while let Some(session) = StateDir::read_session(path) {
        let entry = registry::list_runs().into_iter().find(|entry| entry.run == session.run);
        match entry.map(|entry| entry.liveness()) {
            Some(RunLiveness::CleaningUp) => {}
            Some(RunLiveness::Up) if began.elapsed() < EXIT_TIMEOUT => {}
            _ => return,
        }
        if !is_announced && began.elapsed() > SILENT_WAIT {
            ui.err(&format!("waiting for the nodes of run {} to shut down", session.run));
            is_announced = true;
        }
        tokio::time::sleep(CLEANUP_POLL).await;
    }
}

/// Converts the errors about the `data` that [`load_with_data`] has added, which is not in the user's file.
fn reject_mismatch(errors: &Diagnostics, root: &Path, ui: &Ui) -> CommandError {
    let Some(problem) = errors.problems().iter().find(|problem| problem.code == code::DATA) else {
        return reject_scenario(errors, ui);
    };
    let (root, reason) = (root.display(), &problem.message);
    let message = format!(
        "{}: the scenario does not fit the state directory {root}: {reason}",
        code::DATA
    );
    let help = format!("the data is unchanged; adapt the scenario, or delete {root} to start a new network");
    CommandError::new(exit::SCENARIO_INVALID, message).with_help(help)
}

/// Tells the user where the data of a run that has ended is.
///
/// # Errors
/// If the run `run_dir` has not saved it in one of its state directories, `paths`.
pub(super) fn report_saved(paths: &[PathBuf], run_dir: &Path, ui: &Ui) -> Result<()> {
    for path in paths {
        let shown = relative_path(path);
        if StateDir::is_unused(path) {
            ui.err(&format!("no data is kept: {} was deleted", shown.display()));
            continue;
        }
        let has_network = StateDir::has_network(path);
        if !has_network || StateDir::read_session(path).is_some_and(|session| !session.is_in_place) {
            let content = if has_network {
                "that of the previous session"
            } else {
                "no network"
            };
            let message = format!("the data was not saved; {} has {content}", shown.display());
            let help = format!(
                "{} has the cause",
                relative_path(&run_dir.join(trialnet_run::detached::LOG)).display()
            );
            return Err(CommandError::new(exit::INFRASTRUCTURE, message).with_help(help));
        }
        ui.err(&format!("the data is kept in {}", shown.display()));
        let killed = Manifest::read(path).map(|manifest| manifest.plan.network.data.killed);
        for name in killed.unwrap_or_default() {
            let label = paint::warn("warning:");
            ui.err(&format!(
                "{label} {name} may have lost data: it was killed before it had shut down; set `timeouts.stop`"
            ));
        }
    }
    Ok(())
}
