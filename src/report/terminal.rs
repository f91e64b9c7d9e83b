//! Terminal output: one line per event, a live status below them, and the summary at the end.
//!
//! In CI or without a terminal there is no live status; the heights are printed every ten seconds instead.

use std::path::{Path, PathBuf};

use trialnet_model::membership::PowerChange;
use trialnet_model::record::{
    Event, FaultState, MembershipState, NodeEvent, Phase, ProposalState, Record, StepState, TxEvent, UpgradeState,
};
use trialnet_model::upgrade::KeyMove;
use trialnet_model::verdict::Class;
use trialnet_model::{Ms, Plan};

use crate::describe::{
    count, describe_when, ellipsize, fault_kind_name, format_node_names, format_seconds, power_change, prefixed,
};
use crate::run_dir::relative_path;
use crate::ui::{LiveStatus, Ui, paint};
use crate::view::{View, phase_name};
use crate::{finding, summary};

/// Interval for printing heights when there is no live status.
const HEARTBEAT_INTERVAL: Ms = Ms::secs(10);
/// Minimum interval between redraws of the live status.
const REDRAW: Ms = Ms(100);
/// Maximum length of the details in a line, in characters.
const DETAIL_WIDTH: usize = 160;
/// Maximum length of each part of a finding's message, in characters.
const FINDING_WIDTH: usize = 2 * DETAIL_WIDTH;

/// The terminal reporter for one run.
#[derive(Debug)]
pub struct Terminal {
    ui: Ui,
    plan: Plan,
    /// The scenario file, for the command that reproduces the run.
    file: PathBuf,
    /// The text before each line.
    prefix: String,
    view: View,
    live: Option<LiveStatus>,
    last_draw: Option<Ms>,
    last_heartbeat: Ms,
}

impl Terminal {
    /// Creates the reporter for a run of the scenario `file`. `prefix_lines` starts each line with the scenario's name,
    /// to tell concurrent runs apart.
    #[must_use]
    pub fn new(ui: &Ui, plan: &Plan, file: &Path, prefix_lines: bool) -> Self {
        let prefix = prefix_lines.then(|| paint::dim(&format!("[{}]", plan.scenario)) + " ");
        Self {
            ui: ui.clone(),
            plan: plan.clone(),
            file: file.to_owned(),
            prefix: prefix.unwrap_or_default(),
            view: View::new(plan),
            live: ui.live(3),
            last_draw: None,
            last_heartbeat: Ms(0),
        }
    }

    /// Shows an event of the run in `run_dir`.
    pub fn event(&mut self, run_dir: &Path, event: &Event) {
        match event {
            Event::Record(timed) => {
                // The lines depend on the state before the record.
                let lines = record_lines(&self.plan, &self.view, timed.at, &timed.record);
                self.view.event(event);
                for line in lines {
                    self.line(&line);
                }
                self.draw();
                self.heartbeat();
            }
            Event::Finding(found) => {
                self.view.event(event);
                let class = finding::colored_headline(found.class);
                self.line(&format!("{class}: {}", finding::one_line(found, FINDING_WIDTH)));
            }
            Event::Done(report) => {
                // Clear the live status before printing the summary.
                self.live = None;
                self.ui.err("");
                let summary = summary::summary(report, &self.plan, &self.file, &relative_path(run_dir));
                self.ui.out(&summary);
            }
        }
    }

    fn line(&self, text: &str) {
        let time = self.view.phase.map(|_| self.view.clock(self.view.now));
        let time = paint::dim(&format!("{:>8}", time.unwrap_or_default()));
        self.ui.err(&format!("{}{time}  {text}", self.prefix));
    }

    fn draw(&mut self) {
        let Some(live) = &self.live else { return };
        if self.last_draw.is_none_or(|drawn| self.view.now.since(drawn) >= REDRAW) {
            self.last_draw = Some(self.view.now);
            live.show(&self.view.frame());
        }
    }

    fn heartbeat(&mut self) {
        let is_running = matches!(self.view.phase, Some(Phase::Running | Phase::Settling));
        if self.live.is_none() && is_running && self.view.now.since(self.last_heartbeat) >= HEARTBEAT_INTERVAL {
            self.last_heartbeat = self.view.now;
            self.line(&self.view.heights());
        }
    }
}

/// Returns the colored lines for a record. `view` is the state before the record.
fn record_lines(plan: &Plan, view: &View, at: Ms, record: &Record) -> Vec<String> {
    let line = match record {
        Record::Begin { seed, .. } => format!("{}, seed {seed}", paint::bold(&plan.scenario)),
        Record::Phase(Phase::Starting) => format!("starting {}", count(plan.network.nodes.len(), "node")),
        Record::Phase(phase) => phase_name(*phase).to_owned(),
        Record::Ready => format!("{}: {} up after {}", paint::good("ready"), count(view.responding_nodes(), "node"), format_seconds(at.0)),
        Record::Node { node, event } => return node_lines(node, event),
        Record::Step { step, state } => return step_lines(plan, view, *step, state, at),
        Record::Fault { id, state, targets, detail } => return vec![fault_line(plan, id, *state, targets, detail)],
        Record::Upgrade { id, node, from, to, rollback, state } => {
            let upgrade = plan.upgrades().find(|(_, upgrade)| upgrade.id == *id);
            return match upgrade.and_then(|(_, upgrade)| upgrade.keys.as_ref()) {
                Some(keys) => key_move_lines(node, keys, state),
                None => upgrade_lines(node, (from, to), *rollback, state),
            };
        }
        Record::Membership { node, power, state, .. } => return vec![membership_line(node, *power, state)],
        Record::Proposal { plan, height, state: ProposalState::Open, .. } => {
            format!("upgrade plan {plan} proposed for height {height}; validators are voting")
        }
        Record::Proposal { plan, height, state: ProposalState::Passed, .. } => {
            format!("upgrade plan {plan} {}; the nodes will halt at height {height}", paint::good("passed"))
        }
        Record::Tx { id, event } => return tx_lines(view, id, event),
        Record::Interrupted { signal } => {
            format!("{} by {signal}: reverting faults and cleaning up; a second signal kills", paint::warn("interrupted"))
        }
        Record::Observer { connected: false, detail } => {
            format!("{} the connection to the observer: {}; judging is suspended until it reconnects", paint::warn("lost"), ellipsize(detail, DETAIL_WIDTH))
        }
        Record::Observer { connected: true, detail } => format!("observing from inside the cluster; {detail}"),
        Record::Sample(_)
        | Record::RpcFailure { .. }
        | Record::InvalidResponse { .. }
        | Record::Headers { .. }
        | Record::AppState { .. }
        | Record::Peers { .. }
        | Record::Validators { .. }
        | Record::PollDelay { .. }
        | Record::Log { .. }
| Record::LogsFollowed
| Record::LogsRead { .. }
        | Record::Balances { .. }
        | Record::Load { .. }
        | Record::Followed { .. }
        | Record::Committed { .. }
        | Record::Tick
        // Shown as the finding that the judge derives from it.
        | Record::InfraError { .. }
        | Record::End => return Vec::new(),
    };
    vec![line]
}

fn node_lines(node: &str, event: &NodeEvent) -> Vec<String> {
    match event {
        NodeEvent::Started { pid, generation, .. } if *generation > 1 => {
            let process = if *pid == 0 {
                String::new()
            } else {
                format!("process {pid}, ")
            };
            vec![format!("{node} restarted ({process}generation {generation})")]
        }
        NodeEvent::Exited {
            code,
            signal,
            requested: false,
            tail,
            cause,
            ..
        } => {
            let how = match (code, signal) {
                (_, Some(signal)) => format!("on signal {signal}"),
                (Some(code), None) => format!("with code {code}"),
                (None, None) => "with unknown status".to_owned(),
            };
            let ended = format!("{} {node} exited unexpectedly {how}", paint::bad("exit:"));
            if let Some(cause) = cause {
                return vec![ended, format!("  | {}", ellipsize(cause, 4 * DETAIL_WIDTH))];
            }
            let skip = tail.len().saturating_sub(3);
            let tail = tail
                .iter()
                .skip(skip)
                .map(|line| format!("  | {}", ellipsize(line, DETAIL_WIDTH)));
            std::iter::once(ended).chain(tail).collect()
        }
        NodeEvent::Wiped => vec![format!("{node}: data wiped, as planned")],
        NodeEvent::Damaged { file, offsets, .. } => {
            let bytes = count(offsets.len(), "byte");
            vec![format!("{node}: {bytes} of {file} corrupted, as planned")]
        }
        NodeEvent::Started { .. } | NodeEvent::Exited { .. } => Vec::new(),
    }
}

fn step_lines(plan: &Plan, view: &View, step: usize, state: &StepState, at: Ms) -> Vec<String> {
    let took = || {
        let took = view.step_time(step).map(|until_last| until_last + at.since(view.now));
        took.map(|took| format!(" ({})", format_seconds(took.0)))
            .unwrap_or_default()
    };
    let line = match state {
        StepState::Waiting => {
            let when = plan.steps.get(step).and_then(|step| step.when.as_ref());
            let when = prefixed(" ", when.map(describe_when));
            format!("{} waiting to start{when}", view.step_number(step))
        }
        StepState::Began => view.step_name(step),
        StepState::Ended => {
            let label = match view.failed.get(&step) {
                None => paint::good("done"),
                Some(Class::Inconclusive) => paint::warn("INCONCLUSIVE"),
                Some(_) => paint::bad("FAILED"),
            };
            format!("{} {label}{}", view.step_number(step), took())
        }
        // The details follow as a finding.
        StepState::Failed { .. } => format!("{} {}{}", view.step_number(step), paint::bad("FAILED"), took()),
    };
    vec![line]
}

fn fault_line(plan: &Plan, id: &str, state: FaultState, targets: &[String], detail: &str) -> String {
    let kind = plan.fault(id).map_or("fault", |fault| fault_kind_name(plan, fault));
    let label = match state {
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
    };
    let detail = if detail.is_empty() {
        String::new()
    } else {
        format!(": {}", ellipsize(detail, DETAIL_WIDTH))
    };
    format!("{kind} {id} {label}{detail}")
}

fn membership_line(node: &str, power: u64, state: &MembershipState) -> String {
    let change = power_change(&PowerChange {
        validator: node.to_owned(),
        power,
    });
    match state {
        MembershipState::Requested { through } => {
            format!("validators: {change}, requested through {}", format_node_names(through))
        }
        MembershipState::InForce { height } => {
            format!("validators: {change}, {} at height {height}", paint::good("in effect"))
        }
    }
}

fn upgrade_lines(node: &str, (from, to): (&str, &str), rollback: bool, state: &UpgradeState) -> Vec<String> {
    let label = if rollback { "rollback" } else { "upgrade" };
    let line = match state {
        UpgradeState::Begun if from == to => format!("{label}: {node} with new settings"),
        UpgradeState::Begun => format!("{label}: {node} from {from} to {to}"),
        // The fault records already show this.
        UpgradeState::Replaced => return Vec::new(),
        UpgradeState::Verified {
            reported_version: reported,
        } => format!("{label}: {node} restarted and reports version {reported}"),
        UpgradeState::Genesis {
            reported_genesis: reported,
        } => format!("{label}: {node} reports genesis: {reported}"),
        UpgradeState::Gated { height } => {
            let label = paint::good(if rollback { "rolled back" } else { "upgraded" });
            format!("{node} {label} to {to}, the network is at height {height}")
        }
        // The details follow as a finding.
        UpgradeState::Failed { .. } => format!("{label}: {node} {}", paint::bad("FAILED")),
    };
    vec![line]
}

/// Returns the lines for the source or the destination node of a key move.
fn key_move_lines(node: &str, KeyMove { from, to, .. }: &KeyMove, state: &UpgradeState) -> Vec<String> {
    let is_destination = node == to;
    let line = match state {
        UpgradeState::Begun if is_destination => format!("validators: {to} will receive the key of {from}"),
        UpgradeState::Begun => format!("validators: {from} will hand its key to {to}"),
        // The fault records already show this.
        UpgradeState::Replaced | UpgradeState::Genesis { .. } => return Vec::new(),
        UpgradeState::Verified { .. } => format!("validators: {node} restarted"),
        UpgradeState::Gated { height } => {
            let how = if is_destination {
                format!("with the key of {from}")
            } else {
                "without its key".to_owned()
            };
            format!(
                "validators: {node} {} {how}, the network is at height {height}",
                paint::good("is running")
            )
        }
        // The details follow as a finding.
        UpgradeState::Failed { .. } => format!("validators: {node} {}", paint::bad("FAILED")),
    };
    vec![line]
}

fn tx_lines(view: &View, id: &str, event: &TxEvent) -> Vec<String> {
    let line = match event {
        TxEvent::Accepted { node, hash } => format!("transaction {id} accepted by {node} as {}", ellipsize(hash, 16)),
        TxEvent::Refused { node, reason } => {
            format!(
                "transaction {id} {} by {node}: {}",
                paint::warn("REJECTED"),
                ellipsize(reason, DETAIL_WIDTH)
            )
        }
        // Show only the first node's commit; the judge waits for all nodes.
        TxEvent::Committed { .. } if view.committed.contains(id) => return Vec::new(),
        TxEvent::Committed { node, height, code } => {
            format!("transaction {id} committed at height {height} on {node}, result code {code}")
        }
        TxEvent::Lost { node } => format!("transaction {id} {} on {node}", paint::bad("LOST")),
    };
    vec![line]
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    fn shown(several: bool) -> (String, String) {
        let (ui, captured) = Ui::memory();
        let plan = sample::plan();
        let mut terminal = Terminal::new(&ui, &plan, Path::new("scenarios/devnode/kill-one.toml"), several);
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
        let planned = fault_line(&plan, "replaced.1", FaultState::Planned, &["full-0".to_owned()], "");
        assert_eq!(planned, "key move replaced.1 planned on full-0");
        let keys = plan.upgrades().find_map(|(_, upgrade)| upgrade.keys.clone()).unwrap();
        for state in [
            UpgradeState::Begun,
            UpgradeState::Verified {
                reported_version: "0.38.17".into(),
            },
            UpgradeState::Gated { height: 9 },
        ] {
            for node in ["validator-0", "full-0"] {
                let line = key_move_lines(node, &keys, &state).concat();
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
        Terminal::new(&ui, &sample::plan(), Path::new("a"), false).event(Path::new("b"), &Event::Finding(error));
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
