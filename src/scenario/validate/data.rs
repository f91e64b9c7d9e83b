//! Validates `snapshot`, `restore` and `corrupt_files`, which act on the data of nodes that are down.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Corrupt, NodeName, Snapshot};

use super::{Checker, RefKind, StepContext};
use crate::diag::Span;
use crate::raw::{self, At};
use crate::select::Nodes;

/// Default number of bytes to corrupt in each file.
const DEFAULT_BYTES: u64 = 16;

impl Checker<'_> {
    pub(super) fn snapshot(&mut self, ctx: &StepContext, snapshot: &At<raw::Snapshot>) -> Option<Action> {
        let selectors = snapshot.nodes.as_ref()?;
        let nodes = self.select_started(selectors)?;
        self.require_down(&nodes, &selectors.at, (code::SNAPSHOT, "snapshot the data"))?;
        let kept = self.plan.network.persistence;
        if kept.is_lost(true) {
            let message = format!(
                "snapshots are stored with the node's data, so they would be lost with `persistence = \"{}\"`",
                kept.as_str()
            );
            let help = "use `persistence = \"volume\"`, or remove `persistence`";
            return self.reject(code::SNAPSHOT, &ctx.key, message, "requires a persistent volume", help);
        }
        // The components of a chain definition share the node's home.
        if self.plan.network.definition.is_none() {
            self.require_single_component(&ctx.key)?;
        }
        Some(Action::Snapshot(Snapshot {
            id: ctx.id.clone(),
            nodes: self.names(&nodes),
            restore: false,
            resets_signing_state: false,
        }))
    }

    /// Rejects a snapshot of nodes that consist of several processes, because one snapshot cannot cover all of their
    /// data.
    pub(super) fn require_single_component(&mut self, at: &Span) -> Option<()> {
        if self.chain?.layout(&self.plan.network).components.len() > 1 {
            let message = "cannot snapshot nodes whose data is spread over several components";
            let help = "use an application that runs inside the node's process";
            return self.reject(code::SNAPSHOT, at, message, "more than one component", help);
        }
        Some(())
    }

    /// Returns the paths that record what a validator has signed; `None` if the chain is unknown.
    pub(super) fn signing_state(&self) -> Option<Vec<String>> {
        Some(self.chain?.definition(&self.plan.network).signing_state)
    }

    pub(super) fn restore(&mut self, restore: &At<raw::Restore>) -> Option<Action> {
        let of = restore.of.as_ref()?;
        self.resolve_ref(of, RefKind::Snapshot)?;
        let (step, snapshot) = self.plan.steps.iter().find_map(|step| match &step.action {
            Action::Snapshot(kept) if kept.id == of.value && !kept.restore => Some((step.index, kept.clone())),
            _ => None,
        })?;
        let nodes: Nodes = self.plan.node_indices(&snapshot.nodes);
        self.require_down(&nodes, &of.at, (code::SNAPSHOT, "restore the data"))?;
        if let Some(name) = self.first_rekeyed(step, &snapshot.nodes) {
            let message = format!("the key of `{name}` has moved since the snapshot, which contains the old key");
            let help = "take the snapshot after moving the key";
            return self.reject(code::SNAPSHOT, &of.at, message, "snapshot has an outdated key", help);
        }
        let voting: Nodes = nodes.into_iter().filter(|node| self.powers[*node] > 0).collect();
        let allowed = restore.unsafe_double_sign.as_ref().is_some_and(|allowed| allowed.value);
        if self.signing_state()?.is_empty() && !voting.is_empty() && !allowed {
            let names = self.list(&voting);
            let message = format!("restoring a validator resets its signing state, so it may double-sign: {names}");
            let help = "snapshot only non-validators, or add `unsafe_double_sign = true` to test this deliberately";
            return self.reject(code::WIPE, &of.at, message, "risks double-signing", help);
        }
        Some(Action::Snapshot(Snapshot {
            restore: true,
            resets_signing_state: allowed,
            ..snapshot
        }))
    }

    /// Returns the first of `nodes` whose consensus key is changed by a `validators.move` after step index `step`.
    fn first_rekeyed(&self, step: usize, nodes: &[NodeName]) -> Option<NodeName> {
        let later = self.plan.upgrades().filter(|(other, _)| other.index > step);
        let moves = later.filter(|(_, upgrade)| upgrade.keys.is_some());
        let mut moved = moves.flat_map(|(_, upgrade)| upgrade.nodes());
        moved.find(|name| nodes.contains(name)).cloned()
    }

    pub(super) fn corrupt_files(&mut self, ctx: &StepContext, corrupt: &At<raw::CorruptFiles>) -> Option<Action> {
        let bytes = self.number_or(&corrupt.bytes, "bytes", 1..=4096, DEFAULT_BYTES);
        let file = corrupt.file.as_ref().filter(|file| {
            let valid = Corrupt::is_path(file);
            if !valid {
                let message = format!("\"{file}\" is not a path inside the node's home directory");
                let help = "use a relative path without `..`, for example \"data/cs.wal/*\"";
                self.report(code::CORRUPT_FILES, &file.at, message, "invalid path", help);
            }
            valid
        });
        let selectors = corrupt.nodes.as_ref()?;
        let nodes = self.select_started(selectors)?;
        self.require_down(&nodes, &selectors.at, (code::CORRUPT_FILES, "corrupt the files"))?;
        Some(Action::CorruptFiles(Corrupt {
            id: ctx.id.clone(),
            nodes: self.names(&nodes),
            file: file?.value.clone(),
            bytes: bytes?,
        }))
    }

    /// Rejects the step unless an earlier `kill` or `stop` keeps all processes of the nodes down. `code` is the error
    /// code, and `operation` is the rejected action for the message, such as "snapshot the data".
    fn require_down(&mut self, nodes: &Nodes, at: &Span, (code, operation): (&'static str, &str)) -> Option<()> {
        // If only one component is down, the others may still write.
        let whole = |node: &usize| {
            self.timeline
                .fault_keeping_down(*node, false)
                .is_some_and(|tracked| tracked.fault.component.is_none())
        };
        let Some(up) = nodes.iter().find(|node| !whole(node)) else {
            return Some(());
        };
        if self.may_have_rejected(&["kill", "stop"]) {
            return None;
        }
        let name = self.name(*up);
        let message = format!("cannot {operation} of `{name}`: the node may still be running");
        let help = format!(
            "add `kill = {{ nodes = [\"{name}\"] }}` without a duration before this step, and `heal` it afterwards"
        );
        self.reject(code, at, message, "may be running here", help)
    }
}
