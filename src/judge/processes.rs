//! Checks that every exit and restart of a node's process is explained by a step or a fault.

use trialnet_model::error::InfraCode;
use trialnet_model::record::NodeEvent;
use trialnet_model::{Action, Invariant, crash};

use crate::findings::DraftFinding;
use crate::nodes::Corruption;
use crate::{Judge, MAX_GAP};

const SERVICE_EXITED: &str = InfraCode::ServiceExited.as_str();

impl Judge {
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
        if self.plan.is_twin(i) && !self.run.infra_lost {
            let expected = "the twin runs until its fault is reverted";
            return self.report_process_event(i, "infra/fault-no-effect", expected, exit);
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
        if self.is_disabled(Invariant::Restarts) || self.run.infra_lost {
            return;
        }
        let code = match self.is_past_startup() {
            _ if self.is_service(i) => SERVICE_EXITED,
            true => "liveness/exit",
            false => "infra/exit-at-start",
        };
        // The dynamic loader exits with 127 if it cannot find a library.
        let expected = match self.nodes[i].exit_code {
            Some(127) if !self.is_past_startup() => {
                "no unexpected exit (nodes get a clean environment; set variables such as LD_LIBRARY_PATH in `env`)"
            }
            _ => "no unexpected exit",
        };
        let mut hints = self.plan.network.exit_hints.iter();
        let expected = match hints.find(|(text, _)| exit.contains(text.as_str())) {
            Some((_, hint)) => format!("{expected} ({hint})"),
            None => expected.to_owned(),
        };
        self.report_process_event(i, code, &expected, exit);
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
        if self.is_disabled(Invariant::Restarts) || self.run.infra_lost {
            return;
        }
        let observed = format!("a process of the node was restarted ({generation} starts in total)");
        let code = if is_service { SERVICE_EXITED } else { "liveness/restart" };
        self.report_process_event(i, code, "no unexpected restart", &observed);
    }

    /// Handles an exit of node `i` that trialnet caused, and reports it if no step or fault targets the node.
    fn on_requested_exit(&mut self, i: usize) {
        if self.is_restart_excused(i) || self.run.ready.is_none() || self.run.interrupted {
            return;
        }
        self.nodes[i].crashed = true;
        let expected = "faults affect only their targets";
        let observed = "the process was terminated, but no step targets this node";
        self.report_process_event(i, "infra/fault-exceeded-scope", expected, observed);
    }

    /// Whether a finding already reports an unexpected exit of node `i`, so that the judge no longer waits for the
    /// node.
    pub(crate) fn has_crashed(&self, i: usize) -> bool {
        self.nodes[i].crashed && !self.is_disabled(Invariant::Restarts)
    }

    /// Adds a finding about an exit or restart of node `i`, labeled with the highest height that the node has reported.
    fn report_process_event(&mut self, i: usize, code: &'static str, expected: &str, observed: &str) {
        let height = (!self.is_service(i)).then_some(self.nodes[i].max_height);
        let draft = DraftFinding::new(code, self.now, expected, observed);
        self.add_finding(draft.on_node(i).at_height(height));
    }
}

/// Describes a process exit by its signal or its exit code.
fn describe_exit(component: &str, code: Option<i32>, signal: Option<i32>) -> String {
    match (code, signal) {
        (_, Some(signal)) => format!("{component} was terminated by signal {signal}"),
        (Some(code), None) => format!("{component} exited with code {code}"),
        (None, None) => format!("{component} exited"),
    }
}
