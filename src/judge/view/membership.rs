//! Changes of the validator set: when each takes effect, and block growth after a change that halts the chain.

use std::collections::BTreeMap;

use trialnet_model::record::Sample;
use trialnet_model::{Action, Ms, StepId, Tx, TxBody};

use crate::text::join_list;
use crate::view::faults::Faults;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::quorum::HaltBaseline;
use crate::view::run::Run;

/// The state of a step that changes the validator set.
#[derive(Clone, Debug, Default)]
pub(crate) struct MembershipTrack {
    applied: Vec<AppliedChange>,
    /// The height that the chain must not exceed if the step's changes halt it; `None` until a change takes effect.
    halt_baseline: Option<HaltBaseline>,
    /// When a later step began that may let a halted chain resume, such as a `start` or another validator set change.
    until: Option<Ms>,
}

/// A new voting power that is in effect.
#[derive(Clone, Copy, Debug)]
struct AppliedChange {
    node: NodeId,
    power: u64,
    /// The height of the first validator set with that power.
    height: u64,
}

/// The progress of each step that changes the validator set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memberships {
    by_step: BTreeMap<usize, MembershipTrack>,
}

impl Memberships {
    /// Records the height at which the step `id` changed the voting power of `node`, once the change is in effect.
    pub(super) fn on_applied(
        &mut self,
        run: &Run,
        id: &StepId,
        node: NodeId,
        power: u64,
        height: u64,
        baseline: HaltBaseline,
    ) {
        let Some(step) = run.membership_step(id) else { return };
        let changed = self.by_step.entry(step).or_default();
        changed.applied.push(AppliedChange { node, power, height });
        changed.halt_baseline = Some(baseline);
    }

    /// Stops requiring a halt after earlier validator set changes, if `action` may give the chain a quorum again.
    pub(super) fn end_halts(&mut self, run: &Run, action: &Action) {
        let changes = match action {
            Action::Start { .. } | Action::Heal { .. } | Action::Membership(_) => true,
            Action::Tx(Tx { body, .. }) => matches!(body, TxBody::Power { .. }),
            _ => false,
        };
        if changes {
            for changed in self.by_step.values_mut() {
                changed.until = changed.until.or(Some(run.now()));
            }
        }
    }

    /// Records the height of `node` in the baseline of each change that may still halt the chain.
    pub(super) fn observe_halts(&mut self, node: NodeId, sample: &Sample, slack: u64) {
        for change in self.by_step.values_mut() {
            if change.until.is_none()
                && let Some(baseline) = &mut change.halt_baseline
            {
                baseline.observe(node, sample, slack);
            }
        }
    }

    /// Returns the steps whose changes are in effect, and after which no step may have restored the quorum.
    pub(super) fn halting_steps(&self) -> Vec<usize> {
        let halting = self.by_step.iter().filter(|(_, changed)| changed.until.is_none());
        halting.map(|(step, _)| *step).collect()
    }

    /// Returns the chain's height when the fault or validator set change `id` took effect, and the time from which the
    /// chain may resume, if known. `None` if `id` has not taken effect.
    pub(crate) fn halt_baseline_of<'a>(
        &'a self,
        run: &Run,
        faults: &'a Faults,
        id: &StepId,
    ) -> Option<(&'a HaltBaseline, Option<Ms>)> {
        if let Some(tracked) = faults.find(id) {
            return Some((tracked.halt_baseline()?, tracked.certain_until()));
        }
        let changed = self.by_step.get(&run.membership_step(id)?)?;
        Some((changed.halt_baseline.as_ref()?, changed.until))
    }

    /// Describes the validator set changes that a step made.
    pub(crate) fn describe(&self, nodes: &Nodes, step: usize) -> String {
        let applied = self.by_step.get(&step).map(|changed| changed.applied.as_slice());
        let mut by_height: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for change in applied.unwrap_or_default() {
            let text = format!("{}={}", nodes[change.node].name(), change.power);
            by_height.entry(change.height).or_default().push(text);
        }
        let lines = by_height
            .iter()
            .map(|(height, powers)| format!("{} in the validator set at height {height}", powers.join(", ")));
        join_list(lines)
    }
}
