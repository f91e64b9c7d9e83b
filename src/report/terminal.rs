//! Terminal output: one line per event, a live status below them, and the summary at the end.
//!
//! In CI or without a terminal there is no live status; the heights are printed every ten seconds instead.

use std::path::{Path, PathBuf};

use trialnet_model::record::{
    Event, FaultState, MembershipState, NodeEvent, Phase, ProposalState, Record, StepState, TxEvent, UpgradeState,
};
use trialnet_model::upgrade::KeyMove;
use trialnet_model::verdict::{Class, Report};
use trialnet_model::{Ms, Plan, ScenarioPlan};

use crate::describe::{
    count, describe_exit, describe_power, describe_when, ellipsize, format_node_names, format_seconds, prefixed,
};
use crate::run_dir::{is_network_path, relative_path};
use crate::timings::Timings;
use crate::ui::{LiveStatus, Ui, paint};
use crate::view::{View, phase_name};
use crate::{finding, summary};

/// Interval at which the nodes' heights are printed if status lines cannot be redrawn in place, as in CI.
const HEARTBEAT_INTERVAL: Ms = Ms::secs(10);
/// Minimum interval between redraws of the live status.
const REDRAW: Ms = Ms(100);
/// Maximum length of the detail text (an error or node output) in a progress line, in characters.
const DETAIL_WIDTH: usize = 160;
/// Maximum length of each part of a finding's message, in characters.
const FINDING_WIDTH: usize = 2 * DETAIL_WIDTH;

/// Prints the progress and the final summary of one run to the terminal.
pub struct Terminal {
    ui: Ui,
    /// The scenario file, for the command that reproduces the run.
    file: PathBuf,
    plan: ScenarioPlan,
    networks: Vec<NetworkReporter>,
}

/// Prints the progress of one network.
struct NetworkReporter {
    ui: Ui,
    /// The names of the scenario and the network, printed before each line if they are needed to tell lines apart.
    prefix: String,
    view: View,
    live: Option<LiveStatus>,
    /// The time of the next status update: a redraw of the status lines or, as in CI, a line with the nodes' heights.
    next_status: Ms,
    /// The stages of the run; `None` unless they are to be printed.
    timings: Option<Timings>,
}

impl Terminal {
    /// Creates the reporter for a run of the scenario `file`. `prefix_lines` starts each line with the scenario's name,
    /// to tell concurrent runs apart.
    #[must_use]
    pub fn new(ui: &Ui, plan: &ScenarioPlan, file: &Path, prefix_lines: bool) -> Self {
        let prefix = prefix_lines.then(|| paint::dim(&format!("[{}]", plan.name())) + " ");
        let prefix = prefix.unwrap_or_default();
        let names = plan.networks().iter().filter_map(Plan::network_name);
        let width = names.map(str::len).max().unwrap_or_default();
        let mut networks = Vec::new();
        for network in plan.networks() {
            let prefix = match network.network_name() {
                Some(name) => format!("{prefix}{} ", paint::dim(&format!("{name:<width$}"))),
                None => prefix.clone(),
            };
            networks.push(NetworkReporter::new(ui, network, prefix));
        }
        Self {
            ui: ui.clone(),
            file: file.to_owned(),
            plan: plan.clone(),
            networks,
        }
    }

    /// Makes the reporter print the duration of each stage of the run, before the summary.
    pub fn show_timings(&mut self) {
        for network in &mut self.networks {
            network.timings = Some(Timings::new(&network.view.plan));
        }
    }

    /// Prints an event of the run and updates the live status. `run_dir` is the directory that stores the event.
    pub fn event(&mut self, run_dir: &Path, event: &Event) {
        let is_source = |network: &&mut NetworkReporter| is_network_path(run_dir, &network.view.plan);
        if let Some(network) = self.networks.iter_mut().find(is_source) {
            network.event(event);
            // The report of the whole run follows those of its networks.
            if self.plan.is_combined() {
                return;
            }
        }
        if let Event::Done(report) = event {
            self.print_summary(report, run_dir);
        }
    }

    fn print_summary(&mut self, report: &Report, run_dir: &Path) {
        // The views also have the steps that were sent during the run.
        for (plan, network) in self.plan.networks_mut().iter_mut().zip(&self.networks) {
            plan.clone_from(&network.view.plan);
        }
        // The displayed name may have a repetition number, which the command that reproduces the run must not have.
        self.plan.rename(&report.scenario);
        self.ui.err("");
        let summary = summary::summary(report, &self.plan, &self.file, &relative_path(run_dir));
        self.ui.out(&summary);
    }
}

impl NetworkReporter {
    fn new(ui: &Ui, plan: &Plan, prefix: String) -> Self {
        let live = ui.live_status();
        Self {
            ui: ui.clone(),
            prefix,
            view: View::new(plan),
            next_status: if live.is_some() { Ms(0) } else { HEARTBEAT_INTERVAL },
            live,
            timings: None,
        }
    }

    fn event(&mut self, event: &Event) {
        for line in apply_event(&mut self.view, event).unwrap_or_default().lines() {
            self.print(line);
        }
        match event {
            Event::Record(timed) => {
                self.timings.iter_mut().for_each(|timings| timings.apply(timed));
                self.show_status();
            }
            Event::Finding(_) => {}
            Event::Done(report) => self.finish(report),
        }
    }

    /// Clears the live status, and prints the tables that precede the summary.
    fn finish(&mut self, report: &Report) {
        self.live = None;
        for table in self
            .timings
            .iter()
            .map(Timings::table)
            .chain(crate::load::tables(&report.load))
        {
            self.ui.err("");
            table
                .lines()
                .for_each(|line| self.ui.out(&format!("{}{line}", self.prefix)));
        }
    }

    fn print(&self, line: &str) {
        let time = self.view.phase.map(|_| self.view.clock());
        let time = paint::dim(&format!("{:>8}", time.unwrap_or_default()));
        self.ui.err(&format!("{}{time}  {line}", self.prefix));
    }

    fn show_status(&mut self) {
        let now = self.view.now;
        if now < self.next_status {
            return;
        }
        if let Some(live) = &self.live {
            live.show(self.view.frame());
            self.next_status = now + REDRAW;
        } else if matches!(
            self.view.phase,
            Some(Phase::Running | Phase::Settling | Phase::Auditing)
        ) {
            self.print(&self.view.heights());
            self.next_status = now + HEARTBEAT_INTERVAL;
        }
    }
}

/// Turns the events of one network into the lines that a [`Terminal`] prints for them.
pub struct ProgressLines(View);

impl ProgressLines {
    /// Creates the state from before the first event of the network of `plan`.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        Self(View::new(plan))
    }

    /// Processes the next event, and returns its colored lines; `None` if it has none.
    pub fn describe(&mut self, event: &Event) -> Option<String> {
        apply_event(&mut self.0, event)
    }
}

/// Updates `view` from an event, and returns the event's colored lines.
fn apply_event(view: &mut View, event: &Event) -> Option<String> {
    match event {
        Event::Record(timed) if view.is_remote_step(&timed.record) => None,
        Event::Record(timed) => {
            // The text depends on the state before the record.
            let text = describe_record(view, timed.at, &timed.record);
            view.apply(timed);
            text
        }
        Event::Finding(found) => {
            view.apply_finding(found);
            let class = finding::colored_headline(found.class);
            Some(format!("{class}: {}", finding::one_line(found, FINDING_WIDTH)))
        }
        Event::Done(_) => None,
    }
}

/// Returns the colored progress lines for `record`; `None` if the terminal does not show that record. Call this before
/// applying the record to `view`.
fn describe_record(view: &View, at: Ms, record: &Record) -> Option<String> {
    Some(match record {
        Record::Begin { seed, .. } => format!("{}, seed {seed}", paint::bold(&view.plan.title())),
        Record::Phase(Phase::Starting) => format!("starting {}", count(view.plan.network.nodes.len(), "node")),
        Record::Phase(phase) => phase_name(*phase),
        Record::Ready => {
            let nodes = count(view.responding_nodes(), "node");
            format!("{}: {nodes} up after {}", paint::good("ready"), format_seconds(at.0))
        }
        Record::Node { node, event } => describe_node_event(view, node, event)?,
        Record::Trigger { step, event } => match event {
            Some(event) => format!("{} triggered: {event:.160}", view.step_number(*step)),
            None => format!("{} not triggered in time", view.step_number(*step)),
        },
        Record::Step { step, state } => describe_step(view, *step, state, at),
        // The `Upgrade` records describe these steps, and "reverted" would read like a rollback.
        Record::Fault { id, state, .. }
            if (FaultState::Injected..=FaultState::RevertVerified).contains(state)
                && view.plan.upgrade_faults().any(|batch| batch.id == *id) =>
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
                view.fault_kind(id),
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
            let upgrade = view.plan.upgrades().find(|(_, upgrade)| upgrade.id == *id);
            match upgrade.and_then(|(_, upgrade)| upgrade.keys.as_ref()) {
                Some(keys) => describe_key_move(node, keys, state)?,
                None => describe_upgrade(node, (from, to), *rollback, state)?,
            }
        }
        Record::DoubleSign { validator, height, .. } if !view.double_signers.contains(validator) => {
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
        Record::Tx { id, event } => format!("transaction {id} {}", describe_tx(view, id, event)?),
        Record::Interrupted { signal } => {
            let label = paint::warn("interrupted");
            format!("{label} by {signal}: reverting faults and cleaning up; a second signal kills the nodes")
        }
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

fn describe_node_event(view: &View, node: &str, event: &NodeEvent) -> Option<String> {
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
            let how = view
                .disk_fault_of(node)
                .map_or("unexpectedly".to_owned(), |id| format!("under the disk fault {id},"));
            format!("{label} {node} exited {how} {status}{}", output.collect::<String>())
        }
        NodeEvent::Wiped => format!("{node}: data wiped, as planned"),
        NodeEvent::Damaged { file, offsets, .. } => {
            format!(
                "{node}: {} of {file} corrupted, as planned",
                count(offsets.len(), "byte")
            )
        }
        NodeEvent::Started { .. } | NodeEvent::Exited { .. } => return None,
    })
}

fn describe_step(view: &View, step: usize, state: &StepState, at: Ms) -> String {
    let result = match (state, view.failed.get(&step)) {
        (StepState::Waiting, _) => {
            let when = view.plan.steps.get(step).and_then(|step| step.when.as_ref());
            format!("waiting to start{}", prefixed(" ", when.map(describe_when)))
        }
        (StepState::Began, _) => return view.step_name(step),
        (StepState::Ended, None) => paint::good("done"),
        (StepState::Ended, Some(Class::Inconclusive)) => paint::warn("INCONCLUSIVE"),
        // The details are in a finding.
        (StepState::Ended | StepState::Failed { .. }, _) => paint::bad("FAILED"),
    };
    let time = (view.steps.get(&step)).map(|began| format!(" ({})", format_seconds(at.since(*began).0)));
    format!("{} {result}{}", view.step_number(step), time.unwrap_or_default())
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

fn describe_tx(view: &View, id: &str, event: &TxEvent) -> Option<String> {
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
        TxEvent::Committed { .. } | TxEvent::Failed { .. } if view.committed.contains(id) => return None,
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

    fn shown(several: bool) -> (String, String) {
        let (ui, captured) = Ui::memory();
        let plan = sample::plan();
        let mut terminal = Terminal::new(&ui, &plan.into(), Path::new("scenarios/devnode/kill-one.toml"), several);
        for event in sample::events() {
            terminal.event(Path::new("run"), &event);
        }
        (captured.out(), captured.err())
    }

    #[test]
    fn prints_plain_lines() {
        let (out, err) = shown(false);
        assert!(out.starts_with("SAFETY VIOLATED  kill-one"), "{out}");
        insta::assert_snapshot!(err);
    }

    #[test]
    fn key_move_is_not_shown_as_upgrade() {
        let plan = sample::load_plan(include_str!("../../scenarios/upgrades/cometbft-key-moves.toml"));
        assert_eq!(View::new(&plan).fault_kind("replaced.1"), "key move");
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
        Terminal::new(&ui, &sample::plan().into(), Path::new("a"), false).event(Path::new("b"), &Event::Finding(error));
        let line = captured.err();
        assert!(line.ends_with("at height 13: error: cannot create /data\n"), "{line}");
    }

    #[test]
    fn concurrent_runs_prefix_each_line() {
        let (_, err) = shown(true);
        assert!(err.lines().count() > 20);
        for line in err.lines().filter(|line| !line.is_empty()) {
            assert!(line.starts_with("[kill-one] "), "{line}");
        }
    }
}
