//! Starts the runs of a suite, with their repetitions and retries.

use std::num::NonZeroUsize;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_model::sync::lock;
use trialnet_report::exit;
use trialnet_report::run_dir::RunDirAllocator;
use trialnet_report::suite::RunResult;
use trialnet_report::ui::Ui;
use trialnet_run::RunOptions;
use trialnet_run::scheduler::{Demand, Scheduler, Slot};
use trialnet_scenario::Diagnostics;

use super::attempt::{QueuedRun, SharedJournal, run_once};
use super::{Hold, RunArgs, publish_result};
use crate::commands::scenarios::print_diagnostics;
use crate::error::{CommandError, Result};

/// The runs of a suite that have no result yet.
struct Queue<'a> {
    args: &'a RunArgs,
    runs: &'a [QueuedRun],
    options: &'a RunOptions,
    journal: &'a SharedJournal,
    ui: &'a Ui,
    scheduler: Scheduler,
    run_dirs: RunDirAllocator,
    /// The runs that wait for the scheduler. Each resolves with its slot, or without one once `closed` is cancelled.
    waiting: FuturesUnordered<BoxFuture<'static, (QueuedRun, Option<Slot>)>>,
    running: JoinSet<Ended>,
    /// Cancelled when no further run may start, except those that have been promised another attempt.
    closed: CancellationToken,
    /// The number of repetitions that have been queued.
    repetition: usize,
    /// Whether the latest repetition has only been queued ahead: none of its runs has started.
    is_queued_ahead: bool,
    /// The number of the last repetition.
    last_repetition: usize,
    /// The number of runs that have ended or were left out.
    concluded: usize,
    /// The time before which the reports are not written again.
    next_reports: Instant,
    worst: u8,
}

/// An attempt that has ended. It keeps its slot until its result is known, because that may close the queue.
struct Ended {
    queued: QueuedRun,
    slot: Slot,
    result: Result<RunResult>,
}

/// Runs `runs` with their repetitions and retries, and prints a line for each. Returns the worst exit code.
pub(super) async fn run_all(
    args: &RunArgs,
    runs: &[QueuedRun],
    options: &RunOptions,
    journal: &SharedJournal,
    ui: &Ui,
) -> u8 {
    let mut queue = Queue {
        args,
        runs,
        options,
        ui,
        scheduler: Scheduler::new(args.jobs.max(), options.cluster.clone()),
        run_dirs: RunDirAllocator::new(lock(journal).dir()),
        journal,
        waiting: FuturesUnordered::new(),
        running: JoinSet::new(),
        closed: options.cancel.stop.child_token(),
        repetition: 1,
        is_queued_ahead: false,
        last_repetition: args.repetitions(),
        concluded: 0,
        next_reports: Instant::now(),
        worst: exit::PASSED,
    };
    queue.add_repetition(runs.to_vec());
    loop {
        if queue.waiting.is_empty() {
            queue.add_next_repetition();
        }
        tokio::select! {
            biased;
            Some(ended) = queue.running.join_next() => match ended {
                Ok(ended) => queue.conclude(ended),
                Err(_panic) => queue.count_exit_code(exit::INTERNAL_ERROR),
            },
            Some((queued, slot)) = queue.waiting.next() => match slot {
                Some(slot) => queue.start(queued, slot),
                None => queue.leave_out(queued),
            },
            else => break,
        }
    }
    if queue.is_interrupted() && queue.repetition < queue.last_repetition {
        queue.count_exit_code(exit::INTERRUPTED);
    }
    queue.worst
}

impl Queue<'_> {
    fn is_interrupted(&self) -> bool {
        self.options.cancel.stop.is_cancelled()
    }

    fn count_exit_code(&mut self, exit_code: u8) {
        self.worst = exit::worst([self.worst, exit_code]);
        if self.worst != exit::PASSED && (self.args.fail_fast || self.args.until_fail) {
            self.closed.cancel();
        }
    }

    /// Queues the runs again with new seeds, if a repetition is left.
    fn add_next_repetition(&mut self) {
        if self.closed.is_cancelled() || self.repetition >= self.last_repetition || self.runs.is_empty() {
            return;
        }
        self.repetition += 1;
        self.is_queued_ahead = true;
        match self.runs.iter().map(|run| reload(run, self.repetition)).collect() {
            Ok(runs) => self.add_repetition(runs),
            Err(diagnostics) => {
                print_diagnostics(&diagnostics, self.ui);
                let name = format!("repetition {}", self.repetition);
                lock(self.journal).add_missing(name, &diagnostics.summary());
                self.last_repetition = self.repetition;
                self.count_exit_code(exit::SCENARIO_INVALID);
            }
        }
    }

    fn add_repetition(&mut self, mut runs: Vec<QueuedRun>) {
        // One run at a time gains nothing from another order.
        if self.args.jobs.max() != Some(NonZeroUsize::MIN) {
            runs.sort_by_cached_key(|run| Demand::of(&run.loaded.plan).start_order());
        }
        for run in runs {
            self.add(run);
        }
    }

    fn add(&mut self, queued: QueuedRun) {
        let mut demand = Demand::of(&queued.loaded.plan);
        if let Some(port) = self.args.serve.filter(|port| *port != 0) {
            demand.claim_port(port);
        }
        if queued.retried.last().is_some_and(|attempt| attempt.was_starved) {
            demand.require_host_alone();
        }
        let closed = if queued.is_repeated() {
            self.options.cancel.stop.clone()
        } else {
            self.closed.clone()
        };
        let scheduler = self.scheduler.clone();
        self.waiting.push(Box::pin(async move {
            let slot = tokio::select! {
                biased;
                () = closed.cancelled() => None,
                slot = scheduler.admit(&queued.loaded.plan, demand) => Some(slot),
            };
            (queued, slot)
        }));
    }

    fn start(&mut self, mut queued: QueuedRun, slot: Slot) {
        self.is_queued_ahead &= queued.is_repeated();
        let run_dir = self.run_dirs.allocate(queued.loaded.plan.name());
        let dir_name = run_dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let options = RunOptions {
            run_dir: Some(run_dir),
            ..self.options.clone()
        };
        let args = self.args.clone();
        let ui = self.ui.clone();
        let journal = Arc::clone(self.journal);
        self.running.spawn(async move {
            queued.record_start(&journal, &dir_name, &options).await;
            let attempt = Box::pin(run_once(queued.clone(), options, args, Some(&slot), &journal, ui));
            let result = match AssertUnwindSafe(attempt).catch_unwind().await {
                Ok(result) => result,
                Err(_) => Err(CommandError::new(exit::INTERNAL_ERROR, "the run has panicked")),
            };
            Ended { queued, slot, result }
        });
    }

    /// Records that the suite has ended before the turn of a run.
    fn leave_out(&mut self, mut queued: QueuedRun) {
        if self.is_interrupted() {
            self.count_exit_code(exit::INTERRUPTED);
        }
        if self.is_queued_ahead && !queued.is_repeated() {
            return;
        }
        // A run that is selected, but has no attempt, counts as not run.
        queued.number_in(self.journal);
        self.concluded += 1;
    }

    /// Stores the result of an attempt, and prints it or queues another attempt.
    fn conclude(&mut self, ended: Ended) {
        let Ended {
            mut queued,
            slot,
            result,
        } = ended;
        let number = queued.number_in(self.journal);
        let mut result = match result {
            Ok(result) => result,
            Err(error) => {
                lock(self.journal).abandon(number, &error.to_string());
                self.concluded += 1;
                return self.count_exit_code(error.print(self.ui));
            }
        };
        let exit_code = exit::for_outcome(&result.plan, &result.last.report);
        let position = format_position(self.concluded + 1, self.count_runs());
        // A held network still uses its run directory.
        let may_repeat = !self.is_interrupted() && self.args.hold == Hold::Never;
        result.last.was_starved = may_repeat && slot.was_starved(&result.plan, &result.last.report);
        lock(self.journal).conclude(number, &result.last.dir_name(), &result);
        if result.last.was_starved {
            self.ui.out(&result.format_starved_line(&position, self.ui.width()));
        } else if may_repeat && exit::is_retryable(exit_code) && result.count_retries() < self.args.retries {
            self.ui.out(&result.format_retry_line(&position, self.ui.width()));
        } else {
            self.concluded += 1;
            self.update_reports(exit_code);
            self.ui.out(&result.format_line(&position, self.ui.width()));
            publish_result(self.args, &result, self.ui);
            return self.count_exit_code(exit_code);
        }
        queued.retried.push(result.last);
        self.add(queued);
    }

    /// Writes the reports so far after a result, so that a job that is killed leaves them. Writing takes longer with
    /// each result, so it gets at most a twentieth of the time, but the first failure is always written.
    fn update_reports(&mut self, exit_code: u8) {
        let began = Instant::now();
        if began < self.next_reports && exit::worst([self.worst, exit_code]) == self.worst {
            return;
        }
        let suite = lock(self.journal).fold();
        // The end of the suite writes them again, and reports an error.
        drop(suite.write_reports());
        self.next_reports = began + 20 * began.elapsed();
    }

    /// Returns the number of runs with all repetitions; `None` if they repeat until one fails.
    fn count_runs(&self) -> Option<usize> {
        match self.args.repetitions() {
            usize::MAX => None,
            times => self.runs.len().checked_mul(times),
        }
    }
}

/// Formats the counter of a result, such as ` 3/12`. `total` is `None` if the runs repeat until one fails.
fn format_position(number: usize, total: Option<usize>) -> String {
    match total.map(|total| total.to_string()) {
        Some(total) => format!("{number:>width$}/{total}", width = total.len()),
        None => number.to_string(),
    }
}

/// Parses a run's scenario text again for the next repetition, which gets a new seed unless one is set.
fn reload(first: &QueuedRun, repetition: usize) -> std::result::Result<QueuedRun, Diagnostics> {
    let loaded = &first.loaded;
    let options = trialnet_run::validation_options(loaded.plan.backend(), first.fixed_seed);
    let runs = trialnet_scenario::load_all_text(&first.selected.identity.file, &loaded.text, &options)?;
    let mut next = first.clone();
    if let Some(same) = runs.into_iter().find(|run| run.plan.name() == loaded.plan.name()) {
        next.loaded = same;
        next.loaded.keep_lines_of(loaded);
    }
    next.number = None;
    next.selected.repetition = Some(repetition);
    next.selected.identity.seed = Some(next.loaded.plan.seed());
    Ok(next)
}
