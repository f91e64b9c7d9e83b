//! One attempt at a run, as the terminal shows it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use trialnet_model::record::Event;
use trialnet_model::sync::lock;
use trialnet_model::verdict::Verdict;
use trialnet_report::run_dir::relative_path;
use trialnet_report::suite::{Attempt, Checksums, Journal, RunResult, SelectedRun};
use trialnet_report::terminal::{Terminal, Verbosity};
use trialnet_report::ui::Ui;
use trialnet_run::detached::{DEFAULT_LIFETIME, Detached, Detachment};
use trialnet_run::scheduler::Slot;
use trialnet_run::{Mode, RunOptions, RunOutcome, detached};
use trialnet_scenario::{LoadedScenario, with_origin, with_seed};
use trialnet_secrets as secrets;
use trialnet_tasks as tasks;

use super::{Hold, RunArgs, at_first_event, checksums, print_leftovers, publish_dir};
use crate::commands::status::render_with_commands;
use crate::commands::watch;
use crate::error::{CommandError, Result};

/// The journal of the command, to which its concurrent runs append.
pub(super) type SharedJournal = Arc<Mutex<Journal>>;

/// A run that waits for its next attempt.
#[derive(Clone)]
pub(super) struct QueuedRun {
    pub(super) selected: SelectedRun,
    /// The run's number in the journal; `None` until a further repetition gets its turn.
    pub(super) number: Option<usize>,
    pub(super) loaded: LoadedScenario,
    /// The seed of every repetition; `None` if each gets that of the file, or a new one.
    pub(super) fixed_seed: Option<u64>,
    /// The checksums of the failures that the run repeats.
    pub(super) failed_checksums: Vec<Checksums>,
    pub(super) retried: Vec<Attempt>,
}

impl QueuedRun {
    /// Returns the run's number in the journal, and selects it there if it has none yet.
    pub(super) fn number_in(&mut self, journal: &SharedJournal) -> usize {
        *self
            .number
            .get_or_insert_with(|| lock(journal).select(self.selected.clone()))
    }

    /// Whether the run has already had an attempt.
    pub(super) const fn is_repeated(&self) -> bool {
        !self.retried.is_empty()
    }

    /// Records the start of an attempt in the run directory with the name `dir`.
    pub(super) async fn record_start(&mut self, journal: &SharedJournal, dir: &str, options: &RunOptions) {
        // The reports of an interrupted run must not wait for large files.
        let reading = options.cancel.stop.run_until_cancelled(checksums::read(&self.loaded));
        let checksums = Box::pin(reading).await.unwrap_or_default();
        let number = self.number_in(journal);
        let mut journal = lock(journal);
        for failed in &self.failed_checksums {
            for change in checksums::describe_changes(failed, &checksums) {
                journal.add_note(&change);
            }
        }
        journal.start(number, dir, checksums);
    }
}

/// Makes one attempt at a run, and shows its progress in the terminal and, with `--serve`, as a live report. A run
/// of a suite has a `slot`; a single run stores the `journal` in its own directory.
pub(super) async fn run_once(
    queued: QueuedRun,
    options: RunOptions,
    args: RunArgs,
    slot: Option<&Slot>,
    journal: &SharedJournal,
    ui: Ui,
) -> Result<RunResult> {
    let QueuedRun {
        selected,
        loaded,
        retried,
        ..
    } = queued;
    let name = selected.label();
    let file = PathBuf::from(selected.identity.file);
    let mut loaded = trialnet_run::reload_saved_states(loaded);
    loaded.text = with_origin(&with_seed(&loaded.text, loaded.plan.seed()), &file);
    let mut shown_plan = secrets::mask_plan(&loaded.plan);
    for network in shown_plan.networks_mut() {
        network.kubernetes.namespace = options.cluster.shared_namespace(&network.kubernetes).map(str::to_owned);
    }
    shown_plan.rename(&name);
    let is_verbose = args.verbose;
    let is_in_suite = slot.is_some();
    let mut terminal = Terminal::new(
        &ui,
        &shown_plan,
        &file,
        Verbosity {
            is_verbose,
            is_in_suite,
        },
    );
    let mut server = None;
    let keeps_data = options.keep != trialnet_engine::Keep::Never;
    let mut note_event = at_first_event(&loaded.plan, |run_dir| {
        if !is_in_suite {
            publish_dir(run_dir);
            if let Err(error) = lock(journal).store_in(run_dir) {
                tracing::warn!("`--failed` will not know this run: {error}");
            }
        }
        let serve = |port| tasks::spawn(watch::serve_live_report(run_dir.to_owned(), port, ui.clone()));
        server = args.serve.map(serve);
    });
    let show = |run_dir: &Path, event: &Event| {
        note_event(run_dir);
        if let Some(slot) = slot {
            slot.observe(event);
        }
        terminal.event(run_dir, event);
    };
    let archives: Vec<_> = loaded
        .plan
        .networks()
        .iter()
        .filter_map(|plan| plan.network.data.save.clone())
        .collect();
    let outcome = match args.hold {
        Hold::Never => Box::pin(trialnet_run::run(loaded, options, show))
            .await
            .map_err(CommandError::during_run),
        Hold::OnFailure => Box::pin(run_and_hold(loaded, options, show, &ui)).await,
    };
    drop(note_event);
    if let Some(server) = server
        && let Err(panic) = server.await
    {
        tracing::warn!("the live report task failed: {panic}");
    }
    let outcome = outcome?;
    let homes = relative_path(&outcome.run_dir.join("homes"));
    if keeps_data && homes.is_dir() {
        ui.err(&format!("the nodes' data is kept in {}", homes.display()));
    }
    for archive in archives {
        let result = if outcome.report.verdict == Verdict::Passed {
            "saved"
        } else {
            "did not save"
        };
        ui.err(&format!(
            "{result} the network's state to {}",
            relative_path(&archive).display()
        ));
    }
    print_leftovers(&outcome.leftovers, &ui);
    let RunOutcome { report, run_dir, .. } = outcome;
    if !is_in_suite {
        terminal.print_summary(&report, &run_dir);
    }
    let dir = relative_path(&run_dir);
    Ok(RunResult {
        name,
        file,
        plan: terminal.final_plan(&report),
        retried,
        last: Attempt {
            dir,
            report,
            was_starved: false,
        },
    })
}

/// Runs a scenario in a detached process. If it fails, prints how to reach its network.
async fn run_and_hold(
    loaded: LoadedScenario,
    options: RunOptions,
    show: impl FnMut(&Path, &Event),
    ui: &Ui,
) -> Result<RunOutcome> {
    let detachment = Detachment {
        mode: Mode::HoldOnFailure,
        lifetime: DEFAULT_LIFETIME,
        owner: None,
    };
    match Box::pin(detached::start(loaded, options, detachment, show)).await? {
        Detached::Held(run, outcome) => {
            match run.status().await {
                Ok(status) => ui.out(&format!("\n{}", render_with_commands(&status))),
                Err(error) => ui.error(&error, None),
            }
            Ok(*outcome)
        }
        Detached::Ended(outcome) => Ok(*outcome),
        Detached::Ready(_) => unreachable!("only a session reports that it is ready"),
    }
}
