//! Describes each event of a run in a line, for verbose output.

use trialnet_model::duration::format_seconds;
use trialnet_model::plan::upgrade::KeyMove;
use trialnet_model::record::{
    Event, FaultState, MembershipState, NodeEvent, Phase, ProposalState, Record, StepState, TxEvent, UpgradeState,
};
use trialnet_model::verdict::Class;
use trialnet_model::{Ms, NodeName, count};

use crate::describe::{describe_exit, describe_power, describe_when};
use crate::finding;
use crate::node_names::format_node_names;
use crate::state::RunState;
use crate::status::phase_name;
use crate::text::{ellipsize, prefixed};
use crate::ui::paint;

/// Maximum length of the detail text (an error or node output) in a progress line, in characters.
const DETAIL_WIDTH: usize = 160;
/// Maximum length of each part of a finding's message, in characters.
const FINDING_WIDTH: usize = 2 * DETAIL_WIDTH;

/// Returns the colored lines that verbose output has for `event`; `None` if it has none. `run` is the state before the
/// event.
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
            let text = format!("{} {id} {}", run.fault_kind(id), describe_fault_state(*state, targets));
            if detail.is_empty() {
                text
            } else {
                format!("{text}: {}", ellipsize(detail, DETAIL_WIDTH))
            }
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
            let label = paint::warn("lost");
            let detail = ellipsize(detail, DETAIL_WIDTH);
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
            let label = paint::bad("exit:");
            let status = describe_exit(*code, *signal);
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

fn describe_fault_state(state: FaultState, targets: &[NodeName]) -> String {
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
    use trialnet_samples::run as sample;

    use super::*;

    #[test]
    fn key_move_is_not_shown_as_upgrade() {
        let plan = sample::load_plan(include_str!("../../../scenarios/upgrades/cometbft-key-moves.toml"));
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
}
