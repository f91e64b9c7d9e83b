//! Recognizes the halt of a node at the height of an upgrade.

use trialnet_model::record::Sample;
use trialnet_model::{Ms, NodeName};

use crate::view::chain::Chain;
use crate::view::faults::Faults;
use crate::view::logs::Logs;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;
use crate::view::upgrade::Upgrades;

/// How long no node may gain a block for the chain to count as halted, unless three block times are longer.
const MIN_HALT_TIME: Ms = Ms::secs(3);

/// Whether a node has halted as an upgrade requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HaltStatus {
    /// The node has not halted yet, or a fault keeps it down so that its halt cannot be observed.
    Waiting,
    /// The node has halted at the required height.
    Halted,
    /// The node exited unexpectedly or passed the required height. Holds a description.
    Deviated(String),
}

/// Answers whether a node has halted as an upgrade requires.
pub(crate) struct UpgradeHalts<'a> {
    pub(super) run: &'a Run,
    pub(super) nodes: &'a Nodes,
    pub(super) chain: &'a Chain,
    pub(super) faults: &'a Faults,
    pub(super) upgrades: &'a Upgrades,
    pub(super) logs: &'a Logs,
}

impl UpgradeHalts<'_> {
    /// Checks that `node` has halted at `height`, its configured halt height: it logged the halt, or exited with code
    /// 0. Its last observed height before an exit may be up to `max_lag` lower, because polls can miss the last blocks.
    pub(crate) fn check_configured_halt(&self, node: &str, height: u64) -> HaltStatus {
        let node_id = match self.nodes.id_of(node) {
            Some(node_id) if self.has_logged_halt(node_id, height) => return HaltStatus::Halted,
            Some(node_id) if self.nodes[node_id].process().alive() == Some(false) => node_id,
            _ => return HaltStatus::Waiting,
        };
        let near = height.saturating_sub(self.run.plan().invariants.max_lag)..=height;
        if self.nodes[node_id].process().exit_code() == Some(0)
            && near.contains(&self.nodes[node_id].polls().max_height())
        {
            return HaltStatus::Halted;
        }
        self.exit_status(node_id)
    }

    /// Whether `node` may be unable to reach `height`, its configured halt height, until its `peers` run again: one of
    /// them has exited there, and the node still responds with a lower height after the chain has stopped.
    pub(crate) fn is_left_behind(&self, node: &str, height: u64, peers: &[NodeName]) -> bool {
        let Some(node) = self.nodes.id_of(node).map(|node_id| &self.nodes[node_id]) else {
            return false;
        };
        let is_behind = |last: &Sample| last.height < height && self.has_chain_stopped(last.sent);
        let has_exited_at_halt = |peer: &NodeName| {
            let has_exited = |node_id: NodeId| self.nodes[node_id].process().alive() == Some(false);
            self.nodes.id_of(peer).is_some_and(has_exited)
                && self.check_configured_halt(peer, height) == HaltStatus::Halted
        };
        node.is_responding() && node.polls().last().is_some_and(is_behind) && peers.iter().any(has_exited_at_halt)
    }

    /// Whether, at the time `at`, no node had gained a block for long enough that the chain counts as halted.
    fn has_chain_stopped(&self, at: Ms) -> bool {
        at.since(self.chain.max_grew()) >= MIN_HALT_TIME.max(Ms(3 * self.run.plan().network.block_time.0))
    }

    /// Whether `node` has logged that it refuses to execute the block at `height`. A node that does so in consensus
    /// keeps running. One that does so while it starts or syncs exits with an error, every time that it is started.
    pub(super) fn has_logged_halt(&self, node: NodeId, height: u64) -> bool {
        let mut lines = self.logs.last_matches(node).chain(self.nodes[node].process().exit());
        lines.any(|line| self.run.reports_halt(line, height))
    }

    /// Whether a log line reports a halt at the height of one of the scenario's upgrades.
    pub(crate) fn is_planned_halt(&self, line: &str) -> bool {
        let configured = self.run.plan().upgrades().filter_map(|(_, upgrade)| upgrade.halt);
        (configured.chain(self.upgrades.proposed_heights())).any(|height| self.run.reports_halt(line, height))
    }

    /// Whether `node` may have just halted for a proposal, in a plan that does not say how a node reports a halt. Its
    /// last observed height may be up to `max_lag` lower, because polls can miss the last blocks.
    pub(crate) fn may_halt_unrecognized(&self, node: NodeId) -> bool {
        let has_messages = self
            .run
            .plan()
            .upgrades()
            .any(|(_, upgrade)| !upgrade.halt_messages.is_empty());
        let near = |height: u64| height.saturating_sub(self.run.plan().invariants.max_lag)..=height;
        !has_messages
            && self
                .upgrades
                .proposed_heights()
                .any(|height| near(height).contains(&self.nodes[node].polls().max_height()))
    }

    /// Checks that `node` has halted at `height`, as an on-chain upgrade plan requires: it still responds, and the
    /// chain has not grown for `MIN_HALT_TIME`. A node that has exited must have logged the halt.
    pub(crate) fn check_plan_halt(&self, node: &str, height: u64) -> HaltStatus {
        let Some(node_id) = self.nodes.id_of(node) else {
            return HaltStatus::Waiting;
        };
        let node = &self.nodes[node_id];
        let is_stable = |sent: Ms| node.polls().rpc_failure().is_none() && self.has_chain_stopped(sent);
        match node.polls().last() {
            _ if node.process().alive() == Some(false) && self.has_logged_halt(node_id, height) => HaltStatus::Halted,
            // The rest of the chain has passed the upgrade.
            Some(last)
                if last.height <= height
                    && self.chain.quorum_height() > height
                    && self.has_logged_halt(node_id, height) =>
            {
                HaltStatus::Halted
            }
            _ if node.process().alive() == Some(false) => self.exit_status(node_id),
            Some(last) if last.height > height => {
                HaltStatus::Deviated(format!("the node continued to height {}", last.height))
            }
            Some(last) if last.height == height && is_stable(last.sent) => HaltStatus::Halted,
            _ => HaltStatus::Waiting,
        }
    }

    /// Classifies an exit that is not the expected upgrade halt: `Waiting` if a fault stopped `node`, else
    /// `Deviated`.
    fn exit_status(&self, node: NodeId) -> HaltStatus {
        if self.faults.is_held_down(node) {
            return HaltStatus::Waiting;
        }
        let exit = self.nodes[node]
            .process()
            .exit()
            .unwrap_or("the process was terminated");
        HaltStatus::Deviated(format!("{exit}; last height {}", self.nodes[node].polls().max_height()))
    }

    /// Returns the upgrade height at which `node` has exited after a restart; `None` if it runs, or exited for another
    /// reason.
    pub(crate) fn halted_at_start(&self, node: &str) -> Option<u64> {
        let is_restarted = !self.nodes[self.nodes.id_of(node)?].process().restarted().is_empty();
        self.exited_at_upgrade(node).filter(|_| is_restarted)
    }

    /// Returns the upgrade height at which `node` has exited; `None` if it runs, or exited for another reason.
    pub(crate) fn exited_at_upgrade(&self, node: &str) -> Option<u64> {
        let node = &self.nodes[self.nodes.id_of(node)?];
        let exit = (node.process().exit()).filter(|_| node.process().exit_code().is_some())?;
        let configured = self.run.plan().upgrades().filter_map(|(_, upgrade)| upgrade.halt);
        let mut heights = configured.chain(self.upgrades.reached().values().copied());
        heights.find(|height| self.run.reports_halt(exit, *height))
    }
}
