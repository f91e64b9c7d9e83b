//! Tracks the starts and exits of the nodes' processes, and whether a step or a fault accounts for them.

use trialnet_model::record::NodeEvent;
use trialnet_model::{Action, crash};

use crate::view::View;
use crate::view::change::Change;
use crate::view::nodes::{Corruption, MAX_GAP, describe_exit};

impl View {
    /// Records that a process of node `i` started or exited, or that the node's data was deleted or corrupted.
    pub(super) fn on_node_event(&mut self, i: usize, event: &NodeEvent) {
        let now = self.run.now;
        let highest = self.chain.highest_possible_height(&self.run);
        let node = &mut self.nodes[i];
        match event {
            NodeEvent::Started {
                component, generation, ..
            } => self.on_process_started(i, component, *generation),
            NodeEvent::Exited {
                requested,
                component,
                code,
                signal,
                tail,
                cause,
                ..
            } => {
                if node.alive.replace(false) != Some(false) {
                    let is_stale = node.last.as_ref().is_some_and(|last| now.since(last.sent) > MAX_GAP);
                    node.exited_unobserved = is_stale.then_some(now);
                }
                if *code != Some(0) && self.run.plan.network.may_lose_blocks() {
                    node.wiped = now;
                    node.floor = 0;
                }
                if *requested {
                    node.restarted.remove(component);
                    return self.on_requested_exit(i);
                }
                let exit = describe_exit(component, *code, *signal) + &crash::explanation(cause.as_deref(), tail);
                node.exit = Some(exit.clone());
                node.exit_code = *code;
                self.on_unrequested_exit(i, component, &exit);
            }
            NodeEvent::Wiped => {
                node.wiped_height = highest;
                node.wiped = now;
                node.floor = 0;
                self.txs.mark_wiped(&self.faults, i);
            }
            NodeEvent::Damaged { .. } => {
                node.wiped_height = highest;
                node.wiped = now;
                node.floor = 0;
                node.corruption = Corruption::Down;
            }
        }
    }

    fn on_unrequested_exit(&mut self, i: usize, component: &str, exit: &str) {
        if self.run.plan.is_twin(i) {
            self.change = Some(Change::UnexpectedExit(i));
            return;
        }
        self.attribute_configured_halt(i);
        self.upgrades.attribute_plan_exit(&self.run, &mut self.faults, i, exit);
        // A corrupted node that fails to start counts against the chain, even while the fault that held it down is
        // being reverted.
        if self.symptoms().is_exit_excused(i, component) && self.nodes[i].corruption != Corruption::Started {
            return;
        }
        self.nodes[i].restarts += 1;
        self.nodes[i].crashed = true;
        self.change = Some(Change::UnexpectedExit(i));
    }

    fn on_process_started(&mut self, i: usize, component: &str, generation: u32) {
        self.txs.mark_stale(i);
        self.faults.record_restart(&self.run, i);
        let starts_node =
            |action: &Action| matches!(action, Action::Start { nodes } if nodes.contains(&self.nodes[i].name));
        let by_step = self.steps.running_actions(&self.run).any(starts_node);
        let excused =
            by_step || self.symptoms().is_restart_excused(i) || !self.chain.is_past_startup(&self.run, &self.nodes);
        let settle = self.run.plan.timeouts.settle;
        let had_crashed = self.nodes[i].crashed;
        let is_service = self.nodes.is_service(i);
        let start_height = self
            .run
            .ready
            .map_or(0, |_| self.chain.highest_possible_height(&self.run));
        let node = &mut self.nodes[i];
        node.alive = Some(true);
        node.start_height = start_height;
        node.process_started = self.run.now;
        if generation > 1 {
            node.restarted.insert(component.to_owned());
        }
        node.crashed = false;
        node.exit_code = None;
        if node.corruption == Corruption::Down {
            node.corruption = Corruption::Started;
        }
        if !is_service && !self.run.plan.is_twin(i) && (!node.started || by_step) {
            node.started = true;
            node.join_by = Some(self.run.now + settle);
            self.quorum.is_stale = true;
            self.upgrades.update_mixed_periods(&self.run, &self.nodes);
        }
        if generation < 2 || excused || had_crashed {
            return;
        }
        self.nodes[i].restarts += 1;
        self.change = Some(Change::UnexpectedRestart(i, generation));
    }

    /// Handles an exit of node `i` that trialnet caused.
    fn on_requested_exit(&mut self, i: usize) {
        if self.symptoms().is_restart_excused(i) || self.run.ready.is_none() || self.run.interrupted {
            return;
        }
        self.nodes[i].crashed = true;
        self.change = Some(Change::UntargetedStop(i));
    }
}
