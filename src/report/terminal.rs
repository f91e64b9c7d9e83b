//! Terminal output: one line per step or per event, a live status below them, and the summary at the end.
//!
//! In CI or without a terminal there is no live status; a line with the state of the nodes is printed periodically.

use std::path::{Path, PathBuf};

use trialnet_model::duration::format_seconds;
use trialnet_model::plan::upgrade::KeyMove;
use trialnet_model::record::{
    Event, FaultState, MembershipState, NodeEvent, Phase, ProposalState, Record, StepState, TxEvent, UpgradeState,
};
use trialnet_model::verdict::{Class, Report, StepEnd};
use trialnet_model::{Ms, Plan, ScenarioPlan, count};

use crate::describe::{describe_exit, describe_power, describe_when};
use crate::finding;
use crate::node_names::format_node_names;
use crate::run_dir::{is_network_path, relative_path};
use crate::state::RunState;
use crate::status::phase_name;
use crate::step_lines::{StepLines, heading};
use crate::summary::{Layout, summary};
use crate::text::{ellipsize, prefixed, wrap};
use crate::timings::Timings;
use crate::ui::{LiveStatus, Ui, paint};

/// Interval at which the state of the nodes is printed if status lines cannot be redrawn in place, as in CI. It applies
/// while the network starts, and to verbose output.
const HEARTBEAT_INTERVAL: Ms = Ms::secs(10);
/// The same interval for other output. CI services end a job that prints nothing for some minutes.
const QUIET_HEARTBEAT_INTERVAL: Ms = Ms::secs(60);
/// Minimum interval between redraws of the live status.
const REDRAW: Ms = Ms(100);
/// Maximum length of the detail text (an error or node output) in a progress line, in characters.
const DETAIL_WIDTH: usize = 160;
/// Maximum length of each part of a finding's message, in characters.
const FINDING_WIDTH: usize = 2 * DETAIL_WIDTH;
/// The most lines of a heading or a notice.
const NOTICE_LINES: usize = 3;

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
            for line in wrap(&text, self.width, NOTICE_LINES) {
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
        self.last_status = run.now;
        if let Some(live) = &mut self.live {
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
            _ => vec![run.heights()],
        };
        for line in lines {
            match is_verbose {
                true => self.print_with_time(&line),
                false => self.print_notice(&format!("{}: {line}", run.clock())),
            }
        }
    }
}

/// Returns the colored lines that a verbose [`Terminal`] prints for `event`; `None` if it prints none. `run` is the
/// state before the event.
#[must_use]
pub fn describe_event(run: &RunState, event: &Event) -> Option<String> {
    match event {
        Event::Record(timed) => describe_record(run, timed.at, &timed.record),
        Event::Finding(found) => {
            let class = finding::colored_headline(found.class);
            Some(format!("{class}: {}", finding::one_line(found, FINDING_WIDTH)))
        }
        Event::Step(_) | Event::Done(_) => None,
    }
}

fn describe_record(run: &RunState, at: Ms, record: &Record) -> Option<String> {
    Some(match record {
        Record::Begin { seed, .. } => format!("{}, seed {seed}", paint::bold(&run.plan.title())),
        Record::Phase(Phase::Starting) => format!("starting {}", count(run.plan.network.nodes.len(), "node")),
        Record::Phase(phase) => phase_name(*phase),
        Record::Ready => {
            let nodes = count(run.running_nodes(), "node");
            format!("{}: {nodes} up after {}", paint::good("ready"), format_seconds(at))
        }
        Record::Node { node, event } => describe_node_event(run, node, event)?,
        Record::Trigger { step, event } => match event {
            Some(event) => format!("{} triggered: {event:.160}", run.step_number(*step)),
            None => format!("{} not triggered in time", run.step_number(*step)),
        },
        Record::Step { step, .. } if run.is_remote_step(*step) => return None,
        Record::Step { step, state } => describe_step(run, *step, state, at),
        // The `Upgrade` records describe these steps, and "reverted" would read like a rollback.
        Record::Fault { id, state, .. }
            if (FaultState::Injected..=FaultState::RevertVerified).contains(state)
                && run.plan.upgrade_faults().any(|batch| batch.id == *id) =>
        {
            return None;
        }
        Record::Fault {
            id,
            state,
            targets,
            detail,
            ..
        } => {
            let detail = prefixed(": ", (!detail.is_empty()).then(|| ellipsize(detail, DETAIL_WIDTH)));
            format!(
                "{} {id} {}{detail}",
                run.fault_kind(id),
                describe_fault_state(*state, targets)
            )
        }
        Record::Upgrade {
            id,
            node,
            from,
            to,
            rollback,
            state,
        } => {
            let upgrade = run.plan.upgrades().find(|(_, upgrade)| upgrade.id == *id);
            match upgrade.and_then(|(_, upgrade)| upgrade.keys.as_ref()) {
                Some(keys) => describe_key_move(node, keys, state)?,
                None => describe_upgrade(node, (from, to), *rollback, state)?,
            }
        }
        Record::DoubleSign { validator, height, .. } if !run.double_signers.contains(validator) => {
            format!("block {height} has evidence that {validator} double-signed")
        }
        Record::Membership { node, power, state, .. } => {
            let state = match state {
                MembershipState::Requested { through } => format!("requested through {}", format_node_names(through)),
                MembershipState::InForce { height } => format!("{} at height {height}", paint::good("in effect")),
            };
            format!("validators: {}, {state}", describe_power(node, *power))
        }
        Record::Proposal {
            plan, height, state, ..
        } => match state {
            ProposalState::Open => format!("upgrade plan {plan} proposed for height {height}; validators are voting"),
            ProposalState::Passed => {
                let passed = paint::good("passed");
                format!("upgrade plan {plan} {passed}; the nodes will halt at height {height}")
            }
        },
        Record::Tx { id, event } => format!("transaction {id} {}", describe_tx(run, id, event)?),
        Record::Interrupted { signal } => {
            let label = paint::warn("interrupted");
            format!("{label} by {signal}: reverting faults and cleaning up; a second signal kills the nodes")
        }
        Record::Warning(text) => format!("{} {text}", paint::warn("warning:")),
        Record::Held => format!(
            "{}: the network stays up with its faults",
            paint::warn("teardown postponed")
        ),
        Record::Tombstoned { validator, slashed } => format!("{validator} is tombstoned, and slashed by {slashed}"),
        Record::Stopped { network } => format!("{} because the network {network} failed", paint::warn("stopped")),
        Record::Observer { connected, detail } if *connected => format!("observing from inside the cluster; {detail}"),
        Record::Observer { detail, .. } => {
            let (label, detail) = (paint::warn("lost"), ellipsize(detail, DETAIL_WIDTH));
            format!("{label} the connection to the observer: {detail}; judging is suspended until it reconnects")
        }
        // Observations appear in the status, and an infrastructure error as the finding that the judge derives from it.
        _ => return None,
    })
}

fn describe_node_event(run: &RunState, node: &str, event: &NodeEvent) -> Option<String> {
    Some(match event {
        NodeEvent::Started { pid, generation, .. } if *generation > 1 => match pid {
            0 => format!("{node} restarted (generation {generation})"),
            _ => format!("{node} restarted (process {pid}, generation {generation})"),
        },
        NodeEvent::Exited {
            code,
            signal,
            requested: false,
            tail,
            cause,
            ..
        } => {
            let (output, width) = match cause {
                Some(cause) => (std::slice::from_ref(cause), 4 * DETAIL_WIDTH),
                None => (&tail[tail.len().saturating_sub(3)..], DETAIL_WIDTH),
            };
            let output = output.iter().map(|line| format!("\n  | {}", ellipsize(line, width)));
            let (label, status) = (paint::bad("exit:"), describe_exit(*code, *signal));
            let how = run
                .disk_fault_of(node)
                .map_or("unexpectedly".to_owned(), |id| format!("under the disk fault {id},"));
            format!("{label} {node} exited {how} {status}{}", output.collect::<String>())
        }
        NodeEvent::Wiped => format!("{node}: data removed or replaced, as planned"),
        NodeEvent::Damaged { file, offsets, .. } => {
            format!(
                "{node}: {} of {file} corrupted, as planned",
                count(offsets.len(), "byte")
            )
        }
        NodeEvent::Started { .. } | NodeEvent::Exited { .. } => return None,
    })
}

fn describe_step(run: &RunState, step: usize, state: &StepState, at: Ms) -> String {
    let result = match (state, run.worst_class_of(step)) {
        (StepState::Waiting, _) => {
            let when = run.plan.steps.get(step).and_then(|step| step.when.as_ref());
            format!("waiting to start{}", prefixed(" ", when.map(describe_when)))
        }
        (StepState::Began, _) => return run.step_name(step),
        (StepState::Ended, None) => paint::good("done"),
        (StepState::Failed { .. }, None)
            if let Some(code) = run.plan.steps.get(step).and_then(|step| step.fails_with) =>
        {
            format!("failed; it declares {code}")
        }
        (StepState::Ended, Some(Class::Inconclusive)) => paint::warn("INCONCLUSIVE"),
        // The details are in a finding.
        (StepState::Ended | StepState::Failed { .. }, _) => paint::bad("FAILED"),
    };
    let time = (run.running_steps.get(&step)).map(|began| format!(" ({})", format_seconds(at.since(*began))));
    format!("{} {result}{}", run.step_number(step), time.unwrap_or_default())
}

fn describe_fault_state(state: FaultState, targets: &[String]) -> String {
    match state {
        FaultState::Planned => format!("planned on {}", format_node_names(targets)),
        FaultState::Injected => "injected".to_owned(),
        FaultState::Verified => paint::warn("active, verified"),
        FaultState::ManualHeal => paint::warn("healed manually"),
        FaultState::Reverted => "reverted".to_owned(),
        FaultState::RevertVerified => paint::good("revert verified"),
        FaultState::NoEffect => paint::bad("NO EFFECT"),
        FaultState::ExceededScope => paint::bad("EXCEEDED SCOPE"),
        FaultState::RevertFailed => paint::bad("NOT REVERTED"),
        FaultState::AlreadyEnded => "already ended".to_owned(),
        FaultState::Dropped => format!("{} on {}", paint::warn("dropped"), format_node_names(targets)),
        FaultState::Skipped => format!("{} on {}", paint::warn("skipped"), format_node_names(targets)),
    }
}

fn describe_upgrade(node: &str, (from, to): (&str, &str), rollback: bool, state: &UpgradeState) -> Option<String> {
    let label = if rollback { "rollback" } else { "upgrade" };
    Some(match state {
        UpgradeState::Begun if from == to => format!("{label}: restarting {node} with new settings"),
        UpgradeState::Begun => format!("{label}: {node} from {from} to {to}"),
        // The fault records already show this.
        UpgradeState::Replaced => return None,
        UpgradeState::Verified { reported_version } => {
            format!("{label}: {node} restarted and reports version {reported_version}")
        }
        UpgradeState::Migrated => format!("{label}: {node} has executed the upgrade block"),
        UpgradeState::Genesis { reported_genesis } => format!("{label}: {node} reports genesis: {reported_genesis}"),
        UpgradeState::Gated { height } => {
            let label = paint::good(if rollback { "rolled back" } else { "upgraded" });
            format!("{node} {label} to {to}, the network is at height {height}")
        }
        // The details follow as a finding.
        UpgradeState::Failed { .. } => format!("{label}: {node} {}", paint::bad("FAILED")),
    })
}

/// Describes the progress of `node` in a step that moves a validator key from one node to another.
fn describe_key_move(node: &str, KeyMove { from, to, .. }: &KeyMove, state: &UpgradeState) -> Option<String> {
    let running = paint::good("is running");
    let text = match state {
        UpgradeState::Begun if node == to => format!("will receive the key of {from}"),
        UpgradeState::Begun => format!("will hand its key to {to}"),
        // The fault records already show this.
        UpgradeState::Replaced | UpgradeState::Migrated | UpgradeState::Genesis { .. } => return None,
        UpgradeState::Verified { .. } => "restarted".to_owned(),
        UpgradeState::Gated { height } if node == to => {
            format!("{running} with the key of {from}, the network is at height {height}")
        }
        UpgradeState::Gated { height } => format!("{running} without its key, the network is at height {height}"),
        // The details follow as a finding.
        UpgradeState::Failed { .. } => paint::bad("FAILED"),
    };
    Some(format!("validators: {node} {text}"))
}

fn describe_tx(run: &RunState, id: &str, event: &TxEvent) -> Option<String> {
    Some(match event {
        TxEvent::Accepted { node, hash } => format!("accepted by {node} with hash {}", ellipsize(hash, 16)),
        TxEvent::Refused { node, reason } => {
            format!(
                "{} by {node}: {}",
                paint::warn("REJECTED"),
                ellipsize(reason, DETAIL_WIDTH)
            )
        }
        // Show only the first node's commit; the judge waits for all nodes.
        TxEvent::Committed { .. } | TxEvent::Failed { .. } if run.committed_txs.contains(id) => return None,
        TxEvent::Committed { node, height, code } => {
            format!("committed at height {height} on {node}, result code {code}")
        }
        TxEvent::Failed { reason } => format!("{} {}", paint::warn("FAILED"), ellipsize(reason, DETAIL_WIDTH)),
        TxEvent::Lookup { .. } => return None,
        TxEvent::Lost { node } => format!("{} on {node}", paint::bad("LOST")),
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    const VERBOSE: Verbosity = Verbosity {
        is_verbose: true,
        is_in_suite: false,
    };

    /// Returns stdout and stderr of the sample run, which has a fork.
    fn shown(verbosity: Verbosity) -> (String, String) {
        let (ui, captured) = Ui::memory();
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
    fn key_move_is_not_shown_as_upgrade() {
        let plan = sample::load_plan(include_str!("../../scenarios/upgrades/cometbft-key-moves.toml"));
        assert_eq!(RunState::new(plan.clone()).fault_kind("replaced.1"), "key move");
        let keys = plan.upgrades().find_map(|(_, upgrade)| upgrade.keys.clone()).unwrap();
        for state in [
            UpgradeState::Begun,
            UpgradeState::Verified {
                reported_version: "0.38.17".into(),
            },
            UpgradeState::Gated { height: 9 },
        ] {
            for node in ["validator-0", "full-0"] {
                let line = describe_key_move(node, &keys, &state).unwrap();
                assert!(line.starts_with("validators: ") && line.contains(node), "{line}");
            }
        }
    }

    #[test]
    fn an_infrastructure_error_has_no_expected_state() {
        let (ui, captured) = Ui::memory();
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
