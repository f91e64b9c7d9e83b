//! Validates `corrupt_files`, which damages files of nodes that are down.

use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Corrupt};

use super::{Checker, StepContext};
use crate::diag::Problem;
use crate::raw;
use crate::raw::At;
use crate::select::Nodes;

/// Default number of bytes to corrupt in each file.
const DEFAULT_BYTES: u64 = 16;

impl Checker<'_> {
    pub(super) fn corrupt_files(&mut self, here: &StepContext, corrupt: &At<raw::CorruptFiles>) -> Option<Action> {
        let raw::CorruptFiles {
            nodes,
            file,
            bytes,
            table: _,
        } = &corrupt.value;
        let bytes = match bytes {
            Some(_) => self.number_in_range(bytes.as_ref(), "bytes", 1, 4096),
            None => Some(DEFAULT_BYTES),
        };
        let file = file.as_ref().filter(|file| {
            let valid = Corrupt::is_path(file);
            if !valid {
                let problem = Problem::new(
                    code::CORRUPT_FILES,
                    &file.at,
                    format!("\"{}\" is not a path inside the node's home directory", file.value),
                )
                .label("invalid path")
                .help("use a relative path without `..`, for example \"data/cs.wal/*\"");
                self.problems.push(problem);
            }
            valid
        });
        let selectors = nodes.as_ref()?;
        let nodes = self.select(selectors)?;
        if !self.require_started(&nodes, selectors) {
            return None;
        }
        self.require_down(&nodes, &selectors.at, (code::CORRUPT_FILES, "corrupt the files"))?;
        Some(Action::CorruptFiles(Corrupt {
            id: here.id.clone(),
            nodes: self.names(&nodes),
            file: file?.value.clone(),
            bytes: bytes?,
        }))
    }

    /// Reports a problem unless earlier steps definitely keep all components of the nodes down. `what` describes the
    /// operation for the message.
    pub(super) fn require_down(
        &mut self,
        nodes: &Nodes,
        at: &Range<usize>,
        (code, what): (&'static str, &str),
    ) -> Option<()> {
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
        let name = self.plan.network.nodes[*up].name.clone();
        let problem = Problem::new(
            code,
            at,
            format!("cannot {what} of `{name}`: the node may still be running"),
        )
        .label("may be running here")
        .help(format!(
            "add `kill = {{ nodes = [\"{name}\"] }}` without a duration before this step, and `heal` it afterwards"
        ));
        self.problems.push(problem);
        None
    }
}
