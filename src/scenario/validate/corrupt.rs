//! Damage to the files of nodes that are held down.

use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Corrupt};

use super::{Check, Here};
use crate::diag::Problem;
use crate::raw;
use crate::raw::At;
use crate::select::Nodes;

/// How many bytes of a file, where the step does not say.
const BYTES: u64 = 16;

impl Check<'_> {
    pub(super) fn corrupt(&mut self, here: &Here, corrupt: &At<raw::Corrupt>) -> Option<Action> {
        let raw::Corrupt {
            nodes,
            file,
            bytes,
            table: _,
        } = &corrupt.value;
        let bytes = match bytes {
            Some(_) => self.number(bytes.as_ref(), "bytes", 1, 4096),
            None => Some(BYTES),
        };
        let file = file.as_ref().filter(|file| {
            let good = Corrupt::is_path(file);
            if !good {
                let problem = Problem::new(
                    code::CORRUPT,
                    &file.at,
                    format!("\"{}\" names no file below a node's home", file.value),
                )
                .label("not a path below it")
                .help("names with `/` between them, without `..` and without one at the beginning: \"data/cs.wal/*\"");
                self.problems.push(problem);
            }
            good
        });
        let selectors = nodes.as_ref()?;
        let nodes = self.select(selectors)?;
        if !self.all_started(&nodes, selectors) {
            return None;
        }
        self.held_down(&nodes, &selectors.at, (code::CORRUPT, "damage the files"))?;
        Some(Action::Corrupt(Corrupt {
            id: here.id.clone(),
            nodes: self.names(&nodes),
            file: file?.value.clone(),
            bytes: bytes?,
        }))
    }

    /// Complains unless earlier steps hold whole nodes down for certain: what is to be done to their data, by its code and in words.
    pub(super) fn held_down(
        &mut self,
        nodes: &Nodes,
        at: &Range<usize>,
        (code, what): (&'static str, &str),
    ) -> Option<()> {
        // One component of several may be down while others write.
        let whole = |node: &usize| {
            self.timeline
                .down(*node, false)
                .is_some_and(|live| live.fault.component.is_none())
        };
        let Some(up) = nodes.iter().find(|node| !whole(node)) else {
            return Some(());
        };
        if self.may_have_been(&["kill", "stop"]) {
            return None;
        }
        let name = self.plan.network.nodes[*up].name.clone();
        let problem = Problem::new(
            code,
            at,
            format!("`{name}` is not certainly down at this step, and nobody may {what} of a node that writes them"),
        )
        .label("may run here")
        .help(format!(
            "put `kill = {{ nodes = [\"{name}\"] }}` before it, without a duration, and a `heal` after it"
        ));
        self.problems.push(problem);
        None
    }
}
