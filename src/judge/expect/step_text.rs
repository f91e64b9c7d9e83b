//! Describes a step in findings and in the report.

use trialnet_model::codes::FindingCode;
use trialnet_model::plan::upgrade::KeyMove;
use trialnet_model::{Action, Snapshot, Step};

use crate::draft::DraftFinding;
use crate::expect::define::describe_condition;
use crate::text::join_list;
use crate::view::View;

/// Returns the ID or the name of `step`, or else describes it briefly.
pub(crate) fn step_title(step: &Step) -> String {
    if let Some(title) = step.id.as_deref().or(step.name.as_deref()) {
        return title.to_owned();
    }
    if let Some(change) = &step.change {
        return change.change.to_string();
    }

    match &step.action {
        Action::Resource(check) => format!("expect {check}"),
        Action::Fault(fault) => fault.keyword().to_owned(),
        Action::Start { nodes } => format!("start {}", join_list(nodes)),
        Action::Heal { faults } => format!("heal {}", join_list(faults)),
        Action::Remote(remote) => format!("{} in {}", remote.keyword, remote.network),
        Action::Wait(time) => format!("wait {time}"),
        Action::Load(load) => format!("load of {}", load.describe_rate()),
        Action::Run(run) => format!("run {}", run.command),
        Action::Tx(tx) => format!("transaction to {}", tx.node),
        Action::Propose(_) => "governance proposal".to_owned(),
        Action::Evict { nodes, drain } => {
            let name = if *drain { "drain" } else { "eviction" };
            format!("{name} of {} is blocked", nodes.join(", "))
        }
        Action::CorruptFiles(corrupt) => format!("corrupt {} of {}", corrupt.file, join_list(&corrupt.nodes)),
        Action::Snapshot(Snapshot { id, nodes, restore, .. }) => {
            let name = if *restore { "restore snapshot" } else { "snapshot" };
            format!("{name} {id} of {}", join_list(nodes))
        }
        Action::Mine { node, .. } => format!("mine on {node}"),
        Action::ApiOutage(time) => format!("API server outage for {time}"),
        Action::Upgrade(upgrade) => match &upgrade.keys {
            Some(KeyMove { from, to, .. }) => format!("move the key of {from} to {to}"),
            None => format!("upgrade to {}", upgrade.to),
        },
        Action::Membership(membership) => {
            let changes = membership.changes.iter();
            let changes = changes.map(|change| format!("{}={}", change.validator, change.power));
            format!("validators {}", join_list(changes))
        }
        Action::Join { id, .. } => format!("join {id}"),
        Action::Expect(expect) => format!("expect {}", describe_condition(expect)),
    }
}

/// Returns the finding for a step that has not begun or not ended.
pub(crate) fn unfinished_step_draft(view: &View, step: &Step) -> DraftFinding {
    let expected = format!("step {} ({}) completes", step.index + 1, step_title(step));
    let (since, observed) = match view.steps[step.index].began() {
        Some(at) => (at, "the step did not finish"),
        None => (view.run.now(), "the step never started"),
    };
    DraftFinding::new(FindingCode::EvidenceNotEvaluated, since, expected, observed).in_step(step.index)
}
