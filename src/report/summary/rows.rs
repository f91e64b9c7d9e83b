//! The texts of a summary's rows about coverage, finality, halts, upgrades and faults.

use std::cmp::Reverse;

use itertools::Itertools as _;
use trialnet_model::duration::{format_seconds, format_short};
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::release::ReleaseNote;
use trialnet_model::verdict::{Coverage, FaultReport, FinalityReport, MoveReport, Report, UpgradeReport};
use trialnet_model::{Action, Invariant, Ms, Plan, Step, count};

use crate::node_names::format_node_names;
use crate::text::{ellipsize, prefixed};
use crate::time::elapsed;

/// Says how many heights two nodes have reported: `98 of 100 heights (98 %) compared on at least two nodes`.
pub(super) fn format_coverage(report: &Report) -> String {
    let Coverage { compared, total, .. } = report.coverage;
    match compared.saturating_mul(100).checked_div(total) {
        Some(percent) => format!("{compared} of {total} heights ({percent} %) compared on at least two nodes"),
        None => "no final blocks observed".to_owned(),
    }
}

/// Formats the heights and the reorganizations: `finalized 96, head 118; 1 reorg, at most 3 blocks deep (a-0: 3)`.
pub(super) fn format_finality(finality: &FinalityReport) -> String {
    let reorgs = match finality.reorgs {
        0 if finality.unseen_depths.is_empty() => "no reorgs".to_owned(),
        0 => "no reorg was observed".to_owned(),
        reorgs => {
            let depth = count(finality.max_reorg_depth, "block");
            let mut nodes: Vec<_> = finality.reorg_depths.iter().collect();
            nodes.sort_by_key(|(_, depth)| Reverse(**depth));
            let nodes: Vec<_> = nodes.iter().map(|(node, depth)| format!("{node}: {depth}")).collect();
            format!(
                "{}, at most {depth} deep ({})",
                count(reorgs, "reorg"),
                trialnet_model::list(&nodes, 4)
            )
        }
    };
    let unseen = finality.unseen_depths.values().max().map(|depth| {
        let nodes = format_node_names(&finality.unseen_depths.keys().cloned().collect_vec());
        format!(
            "the observer may have missed one of up to {} on {nodes}",
            count(*depth, "block")
        )
    });
    format!(
        "finalized {}, head {}; {reorgs}{}",
        finality.finalized,
        finality.head,
        prefixed("; ", unseen)
    )
}

/// Describes each chain halt that the quorum analysis predicted and that no `expect.halt` step checks. Returns nothing
/// if the `minority` invariant (no blocks without a quorum) is disabled, because the halt is then unverified.
pub(super) fn undeclared_halts(report: &Report, plan: &Plan) -> Vec<String> {
    if report.disabled_invariants.contains(&Invariant::Minority) {
        return Vec::new();
    }
    // The steps after a fault with a duration are undetermined, and belong to its halt.
    let periods = plan
        .quorum
        .chunk_by(|one, next| one.liveness == next.liveness || next.liveness == ExpectedLiveness::Undetermined);
    let mut halts = Vec::new();
    for period in periods {
        let first = &period[0];
        let mut steps = period.iter().filter_map(|quorum| plan.steps.get(quorum.step));
        if first.liveness == ExpectedLiveness::MustHalt && !steps.any(declares_halt) {
            let step = first.step + 1;
            halts.push(format!(
                "the chain halted at step {step}, as the quorum analysis predicted: {}",
                first.reason
            ));
        }
    }
    halts
}

fn declares_halt(step: &Step) -> bool {
    // An upgrade at a height is meant to halt the chain.
    step.expected_halt().is_some() || step.overrules_quorum() || matches!(step.action, Action::Upgrade(_))
}

/// Formats an upgrade: `roll: validator-0..2 to 0.38.26 in 9.8s; failed on validator-3; rolled back: validator-2,3`.
pub(super) fn format_upgrade(UpgradeReport { id, to, nodes, .. }: &UpgradeReport) -> String {
    let begun = nodes.iter().map(|one| one.begun_ms).min();
    let ended = nodes
        .iter()
        .filter(|one| !one.rollback)
        .filter_map(|one| one.gated_ms)
        .max();
    let time = prefixed(" in ", elapsed(begun, ended).map(Ms).map(format_seconds));
    let same_version = nodes.iter().all(|one| one.from == one.to);
    let target = if same_version { "new settings" } else { to };
    let mut parts = Vec::new();
    if let Some(names) = select_names(nodes, |one| !one.rollback && one.gated_ms.is_some()) {
        parts.push(format!("{names} to {target}{time}"));
    }
    if let Some(names) = select_names(nodes, |one| !one.rollback && one.failed_ms.is_some()) {
        parts.push(format!("failed on {names}"));
    }
    if let Some(names) = select_names(nodes, |one| one.rollback && one.gated_ms.is_some()) {
        parts.push(format!("rolled back: {names}"));
    }
    if let Some(names) = select_names(nodes, |one| one.rollback && one.failed_ms.is_some()) {
        parts.push(format!("rollback failed: {names}"));
    }
    if let Some(names) = select_names(nodes, |one| one.gated_ms.is_none() && one.failed_ms.is_none()) {
        parts.push(format!("health check not passed: {names}"));
    }
    format!("{id}: {}", parts.join("; "))
}

/// Lists the nodes of the selected `moves`; `None` if there are none.
fn select_names(moves: &[MoveReport], is_selected: fn(&MoveReport) -> bool) -> Option<String> {
    let nodes = moves
        .iter()
        .filter(|one| is_selected(one))
        .map(|one| &one.node)
        .collect_vec();
    if nodes.is_empty() {
        return None;
    }
    Some(format_node_names(&nodes))
}

/// Formats the nodes' migration times, slowest first: `v2: validator-1 4.2s, validator-0 3.9s`; `None` without any.
pub(super) fn format_migrations(UpgradeReport { id, nodes, .. }: &UpgradeReport) -> Option<String> {
    let times = nodes.iter().filter_map(|one| Some((one.migration_ms?, &one.node)));
    let slowest_first = times.sorted_by_key(|(time, _)| Reverse(*time));
    let text = (slowest_first.map(|(time, node)| format!("{node} {}", format_seconds(Ms(time))))).join(", ");
    if text.is_empty() {
        return None;
    }
    Some(format!("{id}: {text}"))
}

/// Formats the downtime of a release: `v2: 4.1s at height 27`.
pub(super) fn format_downtime(id: &str, note: &ReleaseNote) -> String {
    format!(
        "{id}: {}{}",
        format_seconds(note.downtime),
        prefixed(" at height ", note.height)
    )
}

/// Formats what a release has changed: `v2: modules.bank 4 → 5`. Lists only the first changes unless `is_full`.
pub(super) fn format_changes(id: &str, note: &ReleaseNote, is_full: bool) -> Option<String> {
    let text = match note.changes.as_ref()? {
        Err(reason) => format!("unknown ({reason})"),
        Ok(changes) if changes.is_empty() => "no module version and no parameter".to_owned(),
        Ok(changes) => {
            let all = changes
                .iter()
                .map(|change| ellipsize(&change.to_string(), 70).to_string());
            trialnet_model::list(&all.collect_vec(), if is_full { usize::MAX } else { 3 })
        }
    };
    Some(format!("{id}: {text}"))
}

/// Formats a fault's timeline: `victim (kill on validator-2): verified in 23 ms, active for 5.1s, 9 blocks committed,
/// revert verified in 110 ms, recovered in 1.9s`. The fault counts as active from its verification until its revert.
pub(super) fn format_fault(fault: &FaultReport) -> String {
    let targets = format_node_names(&fault.targets);
    format!("{} ({} on {targets}): {}", fault.id, fault.kind, format_timeline(fault))
}

fn format_timeline(fault: &FaultReport) -> String {
    if let Some(reason) = &fault.skipped {
        return format!("skipped: {reason}");
    }
    if fault.planned_ms.is_none() {
        return "never injected".to_owned();
    }
    let mut parts = Vec::new();
    if let Some(time) = elapsed(fault.planned_ms, fault.verified_ms) {
        parts.push(format!("verified in {}", format_short(Ms(time))));
    }
    if let Some(time) = elapsed(fault.verified_ms, fault.reverted_ms) {
        parts.push(format!("active for {}", format_short(Ms(time))));
    }
    if let Some(blocks) = fault.blocks {
        parts.push(format!("{} committed", count(blocks, "block")));
    }
    if fault.manual_heal_ms.is_some() {
        parts.push("healed manually".to_owned());
    }
    if let Some(time) = elapsed(fault.reverted_ms, fault.revert_verified_ms) {
        parts.push(format!("revert verified in {}", format_short(Ms(time))));
    }
    if let Some(time) = fault.recovery_ms {
        parts.push(format!("recovered in {}", format_short(Ms(time))));
    }
    if !fault.dropped.is_empty() {
        parts.push(format!(
            "dropped on {}",
            format_node_names(&fault.dropped.keys().collect_vec())
        ));
    }
    if parts.is_empty() {
        return "its effect was not verified".to_owned();
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrations_are_listed_slowest_first() {
        let node = |node: &str, migration_ms| MoveReport {
            node: node.into(),
            migration_ms,
            ..MoveReport::default()
        };
        let mut upgrade = UpgradeReport {
            id: "v2".into(),
            step: 0,
            to: "2".to_owned(),
            nodes: vec![node("a", None)],
            release: None,
        };
        assert_eq!(format_migrations(&upgrade), None);
        upgrade.nodes.extend([node("b", Some(1200)), node("c", Some(4500))]);
        assert_eq!(format_migrations(&upgrade).unwrap(), "v2: c 4.5s, b 1.2s");
    }
}
