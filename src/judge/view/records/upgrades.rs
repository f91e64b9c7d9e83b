//! Applies the progress of upgrades, and attributes the halts at upgrade heights to them.

use trialnet_model::plan::upgrade::Upgrade;
use trialnet_model::record::UpgradeState;
use trialnet_model::{Action, StepId};

use crate::view::View;
use crate::view::nodes::NodeId;
use crate::view::upgrade_halts::HaltStatus;

impl View {
    /// Processes the progress of a node's upgrade.
    pub(super) fn on_upgrade(
        &mut self,
        id: &StepId,
        node: &str,
        (from, to): (&str, &str),
        rollback: bool,
        state: &UpgradeState,
    ) {
        let (Some(step), Some(node_id)) = (self.run.upgrade_step(id), self.nodes.id_of(node)) else {
            return;
        };
        if *state == UpgradeState::Begun {
            self.upgrades
                .begin(&self.run, &self.nodes, step, node_id, (from, to), rollback);
        }
        let Some(at) = self.upgrades.last_upgrade(step, node_id, rollback) else {
            return;
        };
        self.upgrades.record_progress(&self.run, &self.nodes, at, state);
        match state {
            UpgradeState::Replaced => {
                self.nodes.set_version(node_id, to);
                self.upgrades.update_mixed_periods(&self.run, &self.nodes);
                if let Action::Upgrade(Upgrade { keys: Some(keys), .. }) = &self.run.plan().steps[step].action
                    && keys.to == node
                {
                    self.nodes.swap_keys(&keys.from, &keys.to);
                    self.chain.update_powers(&self.run, &self.nodes, &self.quorum);
                }
            }
            UpgradeState::Gated { .. } => {
                for batch in self.faults.batches_of(&self.run, step, node_id, rollback) {
                    let targets = self.faults[batch].targets();
                    if self.upgrades.have_passed_gate(step, targets, rollback) {
                        self.faults.mark_gated(&self.run, batch);
                    }
                }
            }
            UpgradeState::Failed { .. } => self.faults.fail_batches(&self.run, step, node_id, rollback),
            _ => {}
        }
    }

    /// If `node` has halted at its configured halt height, marks the node's upgrade as begun, so that the halt is not
    /// reported as a crash or a stall. A node may reach the halt height before the `upgrade` step starts.
    pub(super) fn attribute_configured_halt(&mut self, node: NodeId) {
        let name = self.nodes[node].name();
        let mut ids = Vec::new();
        for (_, upgrade) in self.run.plan().upgrades() {
            if let Some(height) = upgrade.halt
                && self.upgrade_halts().check_configured_halt(name, height) == HaltStatus::Halted
            {
                let batches = upgrade.batches.iter().filter(|batch| batch.nodes().contains(name));
                ids.extend(batches.map(|batch| batch.forward.id.clone()));
            }
        }
        self.faults.mark_started(&self.run, &ids);
    }

    /// If `text`, a log line or an exit of `node`, reports a halt for an upgrade plan, begins the node's next upgrade,
    /// which accounts for the halt. A node that no step upgrades is not exempt.
    pub(super) fn attribute_plan_halt_of(&mut self, node: NodeId, text: &str) {
        let Some(height) = self.upgrades.find_plan_halt(&self.run, text) else {
            return;
        };
        // The line may be read after the node has been upgraded, and has gone on.
        if self.nodes[node].process().has_exited() || self.nodes[node].height() <= Some(height) {
            self.faults.begin_next_upgrade(&self.run, node);
        }
    }

    /// Marks an on-chain upgrade as begun once the chain reaches the height in the upgrade's governance proposal, so
    /// that the resulting halt is not reported as a stall.
    pub(super) fn attribute_plan_halts(&mut self) {
        let halted = self.upgrades.take_reached_plans(&self.run, &self.chain);
        self.faults.mark_started(&self.run, &halted);
    }
}
