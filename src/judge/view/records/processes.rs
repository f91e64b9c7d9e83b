//! Tracks the starts and exits of the nodes' processes, and whether a step or a fault accounts for them.

use trialnet_logs::crash;
use trialnet_model::Action;
use trialnet_model::record::NodeEvent;

use crate::view::View;
use crate::view::change::Change;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::nodes::process::describe_exit;

impl View {
    /// Records that a process of `node` started or exited, or that the node's data was deleted or corrupted.
    pub(super) fn on_node_event(&mut self, node: NodeId, event: &NodeEvent) {
        let now = self.run.now();
        match event {
            NodeEvent::Started {
                component, generation, ..
            } => self.on_process_started(node, component, *generation),
            NodeEvent::Exited {
                requested,
                component,
                code,
                signal,
                tail,
                cause,
                ..
            } => {
                let last = self.nodes[node].polls().last();
                let was_observed = last.is_none_or(|last| now.since(last.sent) <= MAX_GAP);
                self.nodes.process_mut(node).on_exited(now, was_observed);
                // A chain's definition may allow a crash to lose the latest blocks.
                if *code != Some(0) && self.run.plan().network.may_lose_blocks() {
                    self.nodes.data_mut(node).lower_floor(now, 0);
                }
                if *requested {
                    self.on_requested_exit(node, component);
                } else {
                    let exit = describe_exit(component, *code, *signal) + &crash::explanation(cause.as_deref(), tail);
                    self.nodes.process_mut(node).set_exit(exit.clone(), *code);
                    self.on_unrequested_exit(node, component, &exit);
                }
            }
            NodeEvent::Wiped if self.nodes[node].is_started_by_fault() || self.faults.wipes(node) => {
                self.on_data_lost(node);
                self.txs.mark_wiped(node);
            }
            // A snapshot or a command has replaced the data.
            NodeEvent::Wiped => {
                let highest = self.chain.highest_possible_height(&self.run);
                self.nodes.data_mut(node).on_rollback(now, highest);
            }
            NodeEvent::Damaged { .. } => {
                self.on_data_lost(node);
                self.nodes.data_mut(node).mark_corrupted();
            }
        }
    }

    pub(super) fn on_data_lost(&mut self, node: NodeId) {
        let highest = self.chain.highest_possible_height(&self.run);
        self.nodes.data_mut(node).on_wipe(self.run.now(), highest);
    }

    fn on_unrequested_exit(&mut self, node: NodeId, component: &str, exit: &str) {
        // Only link faults can target such a node, and they cause no exit.
        if self.nodes[node].is_started_by_fault() {
            self.change = Some(Change::UnexpectedExit(node));
            return;
        }
        // An exit at an upgrade height begins the node's upgrade, which then accounts for it.
        self.attribute_configured_halt(node);
        self.attribute_plan_halt_of(node, exit);
        if self.exemptions().of_exit(node, Some(component)).is_some() {
            return;
        }
        let process = self.nodes.process_mut(node);
        process.count_unexpected_restart();
        process.mark_crashed();
        self.change = Some(Change::UnexpectedExit(node));
    }

    fn on_process_started(&mut self, node_id: NodeId, component: &str, generation: u32) {
        self.txs.mark_stale(node_id);
        self.faults.record_restart(&self.run, node_id);
        let node = &self.nodes[node_id];
        let by_step = self
            .steps
            .running_actions(&self.run)
            .any(|action| matches!(action, Action::Start { nodes } if nodes.contains(node.name())));
        let is_expected = generation < 2
            || by_step
            || self.exemptions().of_restart(node_id).is_some()
            || !self.chain.is_past_startup(&self.run, &self.nodes);
        // A restart after a crash needs no finding of its own.
        let is_new = !is_expected && !node.process().crashed();
        let joins = !self.nodes.is_service(node_id) && !node.is_started_by_fault() && (!node.started() || by_step);
        let heights = if self.run.ready().is_some() {
            (self.chain.max_height(), self.chain.highest_possible_height(&self.run))
        } else {
            (0, 0)
        };

        self.nodes
            .process_mut(node_id)
            .on_started(self.run.now(), heights, component, generation);
        self.nodes.data_mut(node_id).on_process_started();
        if joins {
            self.nodes.begin_joining(&self.run, node_id);
            self.upgrades.update_mixed_periods(&self.run, &self.nodes);
        }
        if is_new {
            self.nodes.process_mut(node_id).count_unexpected_restart();
            self.change = Some(Change::UnexpectedRestart(node_id, generation));
        }
    }

    /// Handles an exit of a component of `node` that trialnet caused.
    fn on_requested_exit(&mut self, node: NodeId, component: &str) {
        self.nodes.process_mut(node).forget_restarts(|other| other == component);
        if self.exemptions().of_restart(node).is_some() || self.run.ready().is_none() || self.run.interrupted() {
            return;
        }
        self.nodes.process_mut(node).mark_crashed();
        self.change = Some(Change::UntargetedStop(node));
    }
}
