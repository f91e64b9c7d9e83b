//! Terminal output: one line per step or per event, a live status below them, and the summary at the end.
//!
//! In CI or without a terminal there is no live status; a line with the state of the nodes is printed periodically.

mod events;

use std::path::{Path, PathBuf};

use trialnet_model::record::{Event, Phase, Record};
use trialnet_model::verdict::{Class, Report, StepEnd};
use trialnet_model::{Ms, Plan, ScenarioPlan};

pub use self::events::describe_event;
use crate::finding;
use crate::layout::is_network_path;
use crate::run_dir::relative_path;
use crate::state::RunState;
use crate::step_lines::{StepLines, heading};
use crate::summary::{Layout, summary};
use crate::text::wrap;
use crate::timings::Timings;
use crate::ui::{LiveStatus, Ui, paint};

/// Interval at which the state of the nodes is printed if status lines cannot be redrawn in place, as in CI. It applies
/// while the network starts, and to verbose output.
const HEARTBEAT_INTERVAL: Ms = Ms::secs(10);
/// The same interval for other output. CI services end a job that prints nothing for some minutes.
const QUIET_HEARTBEAT_INTERVAL: Ms = Ms::secs(60);
/// Minimum interval between redraws of the live status.
const REDRAW: Ms = Ms(100);
/// The most lines of a heading.
const HEADING_LINES: usize = 3;
/// The most lines of a notice, such as the list of an operator's keys that the run overrides.
const NOTICE_LINES: usize = 10;

/// How much a [`Terminal`] prints about a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verbosity {
    /// Whether to print every event and the timings, instead of one line per step.
    pub is_verbose: bool,
    /// Whether the run is one of several. Its lines then start with its name, and its steps have no lines.
    pub is_in_suite: bool,
}

/// Prints the progress and the final summary of one run to the terminal.
pub struct Terminal {
    ui: Ui,
    /// The scenario file, for the command that reproduces the run.
    file: PathBuf,
    plan: ScenarioPlan,
    verbosity: Verbosity,
    networks: Vec<NetworkReporter>,
}

/// Prints the progress of one network.
struct NetworkReporter {
    ui: Ui,
    /// The names of the scenario and the network, printed before each line if they are needed to tell lines apart.
    prefix: String,
    /// The width of a line after its prefix, in columns.
    width: usize,
    verbosity: Verbosity,
    run: RunState,
    live: Option<LiveStatus>,
    /// The time of the last status update: a redraw of the status lines or, as in CI, a line about the nodes.
    last_status: Ms,
    /// The lines of the steps; `None` if they are not printed.
    steps: Option<StepLines>,
    has_heading: bool,
    timings: Timings,
}

impl Terminal {
    /// Creates the reporter for a run of the scenario `file`.
    #[must_use]
    pub fn new(ui: &Ui, plan: &ScenarioPlan, file: &Path, verbosity: Verbosity) -> Self {
        let run_name = verbosity.is_in_suite.then(|| format!("[{}] ", plan.name()));
        let names = plan.networks().iter().filter_map(Plan::network_name);
        let width = names.map(str::len).max().unwrap_or_default();
        let reporter = |network: &Plan| {
            let name = network.network_name().map(|name| format!("{name:<width$} "));
            let prefix = run_name.clone().unwrap_or_default() + &name.unwrap_or_default();
            NetworkReporter::new(ui, network, &prefix, verbosity)
        };
        Self {
            ui: ui.clone(),
            file: file.to_owned(),
            plan: plan.clone(),
            verbosity,
            networks: plan.networks().iter().map(reporter).collect(),
        }
    }

    /// Prints an event of the run and updates the live status. `run_dir` is the directory that stores the event.
    pub fn event(&mut self, run_dir: &Path, event: &Event) {
        let is_source = |network: &&mut NetworkReporter| is_network_path(run_dir, &network.run.plan);
        if let Some(network) = self.networks.iter_mut().find(is_source) {
            network.event(event);
        }
    }

    /// Returns the plan of the run that has `report`, with the steps that were sent during it.
    #[must_use]
    pub fn final_plan(&self, report: &Report) -> ScenarioPlan {
        let mut plan = self.plan.clone();
        for (plan, network) in plan.networks_mut().iter_mut().zip(&self.networks) {
            plan.clone_from(&network.run.plan);
        }
        // The displayed name may have a repetition number, which the command that reproduces the run must not have.
        plan.rename(&report.scenario);
        plan
    }

    /// Prints the summary, which ends with the verdict and the path of the report.
    pub fn print_summary(&self, report: &Report, run_dir: &Path) {
        let layout = match self.verbosity.is_verbose {
            true => Layout::full(&self.ui),
            false => Layout::brief(&self.ui),
        };
        let plan = self.final_plan(report);
        self.ui.err("");
        self.ui
            .out(&summary(report, &plan, &self.file, &relative_path(run_dir), layout));
    }
}

impl NetworkReporter {
    fn new(ui: &Ui, plan: &Plan, prefix: &str, verbosity: Verbosity) -> Self {
        let width = ui.width().saturating_sub(prefix.len()).max(ui.width() / 2);
        Self {
            ui: ui.clone(),
            prefix: if prefix.is_empty() {
                String::new()
            } else {
                paint::dim(prefix)
            },
            width,
            verbosity,
            run: RunState::new(plan.clone()),
            live: ui.live_status(),
            last_status: Ms(0),
            steps: (verbosity == Verbosity::default()).then(|| StepLines::new(plan, width)),
            has_heading: false,
            timings: Timings::new(plan),
        }
    }

    fn event(&mut self, event: &Event) {
        let text = describe_event(&self.run, event).unwrap_or_default();
        self.run.apply(event);
        if self.verbosity.is_verbose {
            text.lines().for_each(|line| self.print_with_time(line));
        }
        match event {
            Event::Record(timed) => {
                self.timings.apply(timed);
                match timed.record {
                    Record::Ready => self.print_heading(Some(timed.at)),
                    Record::Held
                    | Record::Warning(_)
                    | Record::Stopped { .. }
                    | Record::Observer { connected: false, .. }
                        if !self.verbosity.is_verbose =>
                    {
                        self.print_notice(&text);
                    }
                    _ => {}
                }
                // No record may follow these for a while.
                let is_urgent = matches!(
                    timed.record,
                    Record::Phase(_)
                        | Record::Step { .. }
                        | Record::Milestone(_)
                        | Record::Cluster { .. }
                        | Record::PodWaiting { .. }
                        | Record::BackendWaiting { .. }
                );
                self.show_status(is_urgent);
            }
            // A step that ends undecided gets its line when the run is over.
            Event::Step(result) if result.state != StepEnd::NotReached => {
                if let Some(line) = self.steps.as_mut().and_then(|steps| steps.step(&self.run.plan, result)) {
                    self.print(&line);
                }
            }
            // The teardown may take long after such an error.
            Event::Finding(found) if found.class == Class::Infrastructure && self.steps.is_some() => {
                self.print_heading(None);
                self.print_notice(&finding::label(found));
            }
            Event::Step(_) | Event::Finding(_) => {}
            Event::Done(report) => self.finish(report),
        }
    }

    /// Clears the live status, and prints the lines and the tables that precede the summary.
    fn finish(&mut self, report: &Report) {
        self.live = None;
        self.print_heading(None);
        let lines = self.steps.as_mut().map(|steps| steps.finish(&self.run.plan, report));
        lines.iter().flatten().for_each(|line| self.print(line));
        let is_verbose = self.verbosity.is_verbose;
        if !is_verbose && lines.is_none() {
            return;
        }
        let timings = is_verbose.then(|| self.timings.table());
        for table in timings.into_iter().chain(crate::load::tables(report, !is_verbose)) {
            self.ui.err("");
            table
                .lines()
                .for_each(|line| self.ui.out(&format!("{}{line}", self.prefix)));
        }
    }

    fn print_heading(&mut self, ready: Option<Ms>) {
        if self.steps.is_some() && !std::mem::replace(&mut self.has_heading, true) {
            let text = heading(&self.run.plan, self.run.provider, ready);
            for line in wrap(&text, self.width, HEADING_LINES) {
                self.print(&paint::bold(&line));
            }
        }
    }

    fn print_notice(&self, text: &str) {
        for line in wrap(text, self.width - 4, NOTICE_LINES) {
            self.print(&paint::dim(&format!("    {line}")));
        }
    }

    fn print(&self, line: &str) {
        self.ui.err(&format!("{}{line}", self.prefix));
    }

    fn print_with_time(&self, line: &str) {
        let time = self.run.phase().map(|_| self.run.clock());
        self.print(&format!(
            "{}  {line}",
            paint::dim(&format!("{:>8}", time.unwrap_or_default()))
        ));
    }

    fn show_status(&mut self, is_urgent: bool) {
        let (run, is_verbose) = (&self.run, self.verbosity.is_verbose);
        let interval = match &self.live {
            Some(_) if is_urgent => Ms(0),
            Some(_) => REDRAW,
            None if is_verbose || run.is_starting() && self.steps.is_some() => HEARTBEAT_INTERVAL,
            None => QUIET_HEARTBEAT_INTERVAL,
        };
        if run.now < self.last_status + interval {
            return;
        }
        if let Some(live) = &mut self.live {
            self.last_status = run.now;
            let mut lines = run.frame();
            // Concurrent runs share the screen.
            if self.verbosity.is_in_suite {
                lines.truncate(if run.is_starting() { 2 } else { 1 });
            }
            return live.show(lines);
        }
        let lines = match run.phase() {
            Some(Phase::TearingDown) => Vec::new(),
            _ if run.is_starting() => run.waits(),
            _ => vec![run.labelled_heights()],
        };
        if !lines.is_empty() {
            self.last_status = run.now;
        }
        for line in lines {
            match is_verbose {
                true => self.print_with_time(&line),
                false => self.print_notice(&format!("{}: {line}", run.clock())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

    use super::*;

    const VERBOSE: Verbosity = Verbosity {
        is_verbose: true,
        is_in_suite: false,
    };

    /// Returns stdout and stderr of the sample run, which has a fork.
    fn shown(verbosity: Verbosity) -> (String, String) {
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let file = Path::new("scenarios/devnode/kill-one.toml");
        let mut terminal = Terminal::new(&ui, &sample::plan().into(), file, verbosity);
        for event in sample::events() {
            terminal.event(Path::new("run"), &event);
        }
        terminal.print_summary(&sample::violated(), Path::new("run"));
        (captured.out(), captured.err())
    }

    #[test]
    fn prints_one_line_per_step_by_default() {
        let (out, err) = shown(Verbosity::default());
        insta::assert_snapshot!(err + &out);
    }

    #[test]
    fn prints_plain_lines() {
        let (out, err) = shown(VERBOSE);
        assert!(out.ends_with("\nreport  run/report.html\n"), "{out}");
        insta::assert_snapshot!(err);
    }

    #[test]
    fn an_infrastructure_error_has_no_expected_state() {
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let error = trialnet_model::verdict::Finding {
            expected: String::new(),
            observed: "cannot create /data".into(),
            ..sample::fork()
        };
        Terminal::new(&ui, &sample::plan().into(), Path::new("a"), VERBOSE)
            .event(Path::new("b"), &Event::Finding(error));
        let line = captured.err();
        assert!(line.ends_with("at height 13: error: cannot create /data\n"), "{line}");
    }

    #[test]
    fn concurrent_runs_prefix_each_line() {
        let (_, err) = shown(Verbosity {
            is_in_suite: true,
            ..VERBOSE
        });
        assert!(err.lines().count() > 20);
        for line in err.lines().filter(|line| !line.is_empty()) {
            assert!(line.starts_with("[kill-one] "), "{line}");
        }
    }
}
