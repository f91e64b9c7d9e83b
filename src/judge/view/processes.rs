//! Tracks the starts and exits of the nodes' processes, and whether a step or a fault accounts for them.

use trialnet_model::record::NodeEvent;
use trialnet_model::{Action, Invariant, Ms, crash};

use crate::MAX_GAP;
use crate::view::nodes::Corruption;
use crate::view::{Change, View};

impl View {
    /// Records that a process of node `i` started or exited, or that the node's data was deleted or corrupted.
    pub(crate) fn on_node_event(&mut self, i: usize, event: &NodeEvent) {
        let (now, highest, node) = (self.now, self.highest_possible_height(), &mut self.nodes[i]);
        match event {
            NodeEvent::Started { generation, .. } => self.on_process_started(i, *generation),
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
                if *requested {
                    node.restarted = false;
                    return self.on_requested_exit(i);
                }
                let exit = describe_exit(component, *code, *signal) + &crash::explanation(cause.as_deref(), tail);
                (node.exit, node.exit_code) = (Some(exit.clone()), *code);
                self.on_unrequested_exit(i, &exit);
            }
            NodeEvent::Wiped => {
                node.wiped_height = highest;
                (node.wiped, node.floor) = (now, 0);
                self.mark_wiped_after_txs(i);
            }
            NodeEvent::Damaged { .. } => {
                node.wiped_height = highest;
                (node.wiped, node.floor) = (now, 0);
                node.corruption = Corruption::Down;
            }
        }
    }

    fn on_unrequested_exit(&mut self, i: usize, exit: &str) {
        if self.plan.is_twin(i) {
            self.change = Some(Change::UnexpectedExit(i));
            return;
        }
        self.attribute_configured_halt(i);
        self.attribute_plan_exit(i, exit);
        // A corrupted node that fails to start counts against the chain, even while the fault that held it down is
        // being reverted.
        if self.is_exit_excused(i) && self.nodes[i].corruption != Corruption::Started {
            return;
        }
        self.nodes[i].restarts += 1;
        self.nodes[i].crashed = true;
        self.change = Some(Change::UnexpectedExit(i));
    }

    fn on_process_started(&mut self, i: usize, generation: u32) {
        self.mark_txs_stale(i);
        self.record_restart(i);
        let starts_node =
            |action: &Action| matches!(action, Action::Start { nodes } if nodes.contains(&self.nodes[i].name));
        let by_step = self.running_actions().any(starts_node);
        let excused = by_step || self.is_restart_excused(i) || !self.is_past_startup();
        let settle = self.plan.timeouts.settle;
        let (had_crashed, is_service) = (self.nodes[i].crashed, self.is_service(i));
        let node = &mut self.nodes[i];
        node.alive = Some(true);
        node.process_started = self.now;
        node.restarted = generation > 1;
        node.crashed = false;
        node.exit_code = None;
        if node.corruption == Corruption::Down {
            node.corruption = Corruption::Started;
        }
        if !is_service && !self.plan.is_twin(i) && (!node.started || by_step) {
            node.started = true;
            node.join_by = Some(self.now + settle);
            self.views_stale = true;
            self.update_mixed_periods();
        }
        if generation < 2 || excused || had_crashed {
            return;
        }
        self.nodes[i].restarts += 1;
        self.change = Some(Change::UnexpectedRestart(i, generation));
    }

    /// Handles an exit of node `i` that trialnet caused.
    fn on_requested_exit(&mut self, i: usize) {
        if self.is_restart_excused(i) || self.run.ready.is_none() || self.run.interrupted {
            return;
        }
        self.nodes[i].crashed = true;
        self.change = Some(Change::UntargetedStop(i));
    }

    /// Whether a finding already reports an unexpected exit of node `i`, so that the judge no longer waits for the
    /// node.
    pub(crate) fn has_crashed(&self, i: usize) -> bool {
        self.nodes[i].crashed && !self.is_disabled(Invariant::Restarts)
    }

    /// Returns one of `nodes` whose process runs, was started at `since` or later, and has
    /// answered no status poll although the polls reach it.
    pub(crate) fn find_hung_at_start(&self, nodes: &[usize], since: Ms) -> Option<usize> {
        nodes.iter().copied().find(|i| {
            let node = &self.nodes[*i];
            let started = node.process_started;
            let has_responded = node.last.as_ref().is_some_and(|last| last.sent > started);
            let keeps_failing = node.rpc_failure.as_ref().is_some_and(|streak| streak.last > started);
            node.started
                && node.alive == Some(true)
                && started >= since
                && !has_responded
                && keeps_failing
                && !node.is_disconnected()
        })
    }
}

/// Describes a process exit by its signal or its exit code.
pub(crate) fn describe_exit(component: &str, code: Option<i32>, signal: Option<i32>) -> String {
    match (code, signal) {
        (_, Some(signal)) => format!("{component} was terminated by signal {signal}"),
        (Some(code), None) => format!("{component} exited with code {code}"),
        (None, None) => format!("{component} exited"),
    }
}
