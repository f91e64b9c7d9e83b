//! Validates `snapshot`, `restore` and `corrupt_files`, which act on the data of nodes that are down.

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Corrupt, NodeName, Snapshot};

use super::context::StepContext;
use super::references::{RefKind, resolve_or_latest};
use super::select::{Selectable, select_started};
use super::timeline::Timeline;
use crate::diag::Span;
use crate::raw::{At, Selectors, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;

tables! {
    /// Flips bits in files of nodes that are down. This cannot be reverted. The nodes may lose data, so a decrease of
    /// their height is not reported as a violation.
    CorruptFilesTable "`corrupt_files`" = "file" {
        /// Target nodes. An earlier `kill` or `stop` must be keeping all of them down.
        nodes: Selectors = required,
        /// File pattern, relative to the node's home directory (its first volume). `*` matches any part of a name:
        /// "data/cs.wal/*".
        file: String = required,
        /// Number of bytes to corrupt in each file, from 1 to 4096, chosen using the seed. Default: 16.
        bytes: u64,
    }

    /// Takes a snapshot of the data of nodes that are down, for a later `restore`.
    SnapshotTable "`snapshot`" = "nodes" {
        /// Target nodes. An earlier `kill` or `stop` must be keeping all of them down.
        nodes: Selectors = required,
    }

    /// Restores nodes' data from a `snapshot`; the nodes must then catch up. A validator's signing state is kept if the
    /// chain stores it in a separate file (CometBFT, Cosmos SDK).
    RestoreTable "`restore`" = "of" {
        /// ID of the `snapshot` step. An earlier `kill` or `stop` must be keeping its nodes down. Default: the latest
        /// snapshot.
        of: String,
        /// Also restores the signing state, so that a validator may double-sign. Required to restore a validator on a
        /// chain that does not keep its signing state in separate files.
        unsafe_double_sign: bool,
    }
}

register_step! {
    /// Corrupts files of nodes that are down.
    "corrupt_files": CorruptFilesTable => validate_corrupt_files,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: Some(need::EDIT_DATA),
    },
    &[
        ("", r#"
[[steps]]
id = "down"
stop = { nodes = "validator-0" }

[[steps]]
corrupt_files = { nodes = "validator-0", file = "data/*" }

[[steps]]
heal = "down"
"#),
    ],
}

register_step! {
    /// Takes a snapshot of the data of nodes that are down.
    "snapshot": SnapshotTable => validate_snapshot,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: Some(need::EDIT_DATA),
    },
    &[("", SNAPSHOT_EXAMPLE)],
}

register_step! {
    /// Restores the data of nodes that are down from a `snapshot`.
    "restore": RestoreTable => validate_restore,
    StepTraits {
        has_default_id: false,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: Some(need::EDIT_DATA),
    },
    &[("", SNAPSHOT_EXAMPLE)],
}

/// The example of both `snapshot` and `restore`.
const SNAPSHOT_EXAMPLE: &str = r#"
[[steps]]
id = "down"
stop = { nodes = "validator-0" }

[[steps]]
id = "backup"
snapshot = { nodes = "validator-0" }

[[steps]]
heal = "down"

[[steps]]
wait = "5s"

[[steps]]
stop = { nodes = "validator-0" }

[[steps]]
restore = { of = "backup", unsafe_double_sign = true }
"#;

/// Default number of bytes to corrupt in each file.
const DEFAULT_BYTES: u64 = 16;

fn validate_snapshot(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    snapshot: &At<SnapshotTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let selectors = snapshot.nodes.as_ref()?;
    let nodes = select_started(ctx, timeline, selectors, Selectable::NODES, out)?;
    require_down(
        ctx,
        timeline,
        &nodes,
        &selectors.at,
        (code::SNAPSHOT, "snapshot the data"),
        out,
    )?;
    let kept = ctx.plan.network.persistence;
    if kept.is_lost(true) {
        let message = format!(
            "snapshots are stored with the node's data, so they would be lost with `persistence = \"{}\"`",
            kept.as_str()
        );
        let help = "use `persistence = \"volume\"`, or remove `persistence`";
        return out.reject(code::SNAPSHOT, &ctx.key, message, "requires a persistent volume", help);
    }
    // The components of a chain definition share the node's home.
    if ctx.plan.network.definition.is_none() {
        require_single_component(ctx.net, &ctx.key, out)?;
    }
    Some(Action::Snapshot(Snapshot {
        id: ctx.id.clone(),
        nodes: ctx.net.names(&nodes),
        restore: false,
        resets_signing_state: false,
    }))
}

/// Rejects a snapshot of nodes that consist of several processes, because one snapshot cannot cover all of their
/// data.
pub(super) fn require_single_component(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if net.chain?.layout(&net.plan.network).components.len() > 1 {
        let message = "cannot snapshot nodes whose data is spread over several components";
        let help = "use an application that runs inside the node's process";
        return out.reject(code::SNAPSHOT, span, message, "more than one component", help);
    }
    Some(())
}

fn validate_restore(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    restore: &At<RestoreTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let of = resolve_or_latest(ctx, &restore.of, RefKind::Snapshot, out)?;
    let (step, snapshot) = ctx.plan.steps.iter().find_map(|step| match &step.action {
        Action::Snapshot(kept) if kept.id == of.value && !kept.restore => Some((step.index, kept.clone())),
        _ => None,
    })?;
    let nodes: Nodes = ctx.plan.node_indices(&snapshot.nodes);
    require_down(ctx, timeline, &nodes, &of.at, (code::SNAPSHOT, "restore the data"), out)?;
    if let Some(name) = first_rekeyed(ctx.net, step, &snapshot.nodes) {
        let message = format!("the key of `{name}` has moved since the snapshot, which contains the old key");
        let help = "take the snapshot after moving the key";
        return out.reject(code::SNAPSHOT, &of.at, message, "snapshot has an outdated key", help);
    }
    let voting: Nodes = nodes.into_iter().filter(|node| timeline.powers[*node] > 0).collect();
    let allowed = restore.unsafe_double_sign.as_ref().is_some_and(|allowed| allowed.value);
    if ctx.net.signing_state().is_none() && !voting.is_empty() && !allowed {
        let names = ctx.net.list(&voting);
        let message = format!("restoring a validator resets its signing state, so it may double-sign: {names}");
        let help = "snapshot only non-validators, set `signing_state` in the chain's definition (`[]` if there is \
                    none), or add `unsafe_double_sign = true` to test this deliberately";
        return out.reject(code::WIPE, &of.at, message, "risks double-signing", help);
    }
    Some(Action::Snapshot(Snapshot {
        restore: true,
        resets_signing_state: allowed,
        ..snapshot
    }))
}

/// Returns the first of `nodes` whose consensus key is changed by a `validators.move` after step index `step`.
fn first_rekeyed(net: &CheckedNetwork, step: usize, nodes: &[NodeName]) -> Option<NodeName> {
    let later = net.plan.upgrades().filter(|(other, _)| other.index > step);
    let moves = later.filter(|(_, upgrade)| upgrade.keys.is_some());
    let mut moved = moves.flat_map(|(_, upgrade)| upgrade.nodes());
    moved.find(|name| nodes.contains(name)).cloned()
}

fn validate_corrupt_files(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    corrupt: &At<CorruptFilesTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let bytes = out.number_or(&corrupt.bytes, "bytes", 1..=4096, DEFAULT_BYTES);
    let file = corrupt.file.as_ref().filter(|file| {
        let valid = Corrupt::is_path(file);
        if !valid {
            let message = format!("\"{file}\" is not a path inside the node's home directory");
            let help = "use a relative path without `..`, for example \"data/cs.wal/*\"";
            out.report(code::CORRUPT_FILES, &file.at, message, "invalid path", help);
        }
        valid
    });
    let selectors = corrupt.nodes.as_ref()?;
    let nodes = select_started(ctx, timeline, selectors, Selectable::NODES, out)?;
    require_down(
        ctx,
        timeline,
        &nodes,
        &selectors.at,
        (code::CORRUPT_FILES, "corrupt the files"),
        out,
    )?;
    Some(Action::CorruptFiles(Corrupt {
        id: ctx.id.clone(),
        nodes: ctx.net.names(&nodes),
        file: file?.value.clone(),
        bytes: bytes?,
    }))
}

/// Rejects the step unless an earlier `kill` or `stop` keeps all processes of the nodes down. `code` is the error
/// code, and `operation` is the rejected action for the message, such as "snapshot the data".
pub(super) fn require_down(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    nodes: &Nodes,
    span: &Span,
    (code, operation): (&'static str, &str),
    out: &mut Reporter<'_>,
) -> Option<()> {
    // If only one component is down, the others may still write.
    let up = nodes.iter().find(|node| {
        let down = timeline.fault_keeping_down(**node, false);
        down.is_none_or(|tracked| tracked.fault.component.is_some())
    });
    let Some(up) = up else { return Some(()) };
    if ctx.may_have_rejected(&["kill", "stop"]) {
        return None;
    }
    let name = ctx.net.name(*up);
    let message = format!("cannot {operation} of `{name}`: the node may still be running");
    let help = format!(
        "add `kill = {{ nodes = [\"{name}\"] }}` without a duration before this step, and `heal` it afterwards"
    );
    out.reject(code, span, message, "may be running here", help)
}
