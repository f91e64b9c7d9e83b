//! Recognizes the halt of a node at the height of an upgrade.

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
        let Some(node) = self.nodes.find(node) else {
            return HaltStatus::Waiting;
        };
        if self.has_logged_halt(node.id(), height) {
            return HaltStatus::Halted;
        }
        if !node.process().has_exited() {
            return HaltStatus::Waiting;
        }
        if node.process().exit_code() == Some(0) && self.may_be_at(node.id(), height) {
            return HaltStatus::Halted;
        }
        self.exit_status(node.id())
    }

    /// Whether the highest height that `node` has reported is `height`, or up to `max_lag` lower.
    fn may_be_at(&self, node: NodeId, height: u64) -> bool {
        let lowest = height.saturating_sub(self.run.plan().invariants.max_lag);
        (lowest..=height).contains(&self.nodes[node].polls().max_height())
    }

    /// Whether `node` may be unable to reach `height`, its configured halt height, until its `peers` run again: one of
    /// them has exited there, and the node still responds with a lower height after the chain has stopped.
    pub(crate) fn is_left_behind(&self, node: &str, height: u64, peers: &[NodeName]) -> bool {
        let Some(node) = self.nodes.find(node) else {
            return false;
        };
        let is_stuck = node
            .polls()
            .last()
            .is_some_and(|last| last.height < height && self.has_chain_stopped(last.sent));
        if !node.is_responding() || !is_stuck {
            return false;
        }
        let mut peers = peers.iter().filter_map(|peer| self.nodes.find(peer));
        peers.any(|peer| {
            peer.process().has_exited() && self.check_configured_halt(peer.name(), height) == HaltStatus::Halted
        })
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
        let mut heights = configured.chain(self.upgrades.proposed_heights());
        heights.any(|height| self.run.reports_halt(line, height))
    }

    /// Whether `node` may have just halted for a proposal, in a plan that does not say how a node reports a halt. Its
    /// last observed height may be up to `max_lag` lower, because polls can miss the last blocks.
    pub(crate) fn may_halt_unrecognized(&self, node: NodeId) -> bool {
        let mut upgrades = self.run.plan().upgrades();
        if upgrades.any(|(_, upgrade)| !upgrade.halt_messages.is_empty()) {
            return false;
        }
        self.upgrades
            .proposed_heights()
            .any(|height| self.may_be_at(node, height))
    }

    /// Checks that `node` has halted at `height`, as an on-chain upgrade plan requires: it still responds, and the
    /// chain has not grown for `MIN_HALT_TIME`. A node that has exited must have logged the halt.
    pub(crate) fn check_plan_halt(&self, node: &str, height: u64) -> HaltStatus {
        let Some(node) = self.nodes.find(node) else {
            return HaltStatus::Waiting;
        };
        if node.process().has_exited() {
            if self.has_logged_halt(node.id(), height) {
                return HaltStatus::Halted;
            }
            return self.exit_status(node.id());
        }
        let Some(last) = node.polls().last() else {
            return HaltStatus::Waiting;
        };
        if last.height > height {
            return HaltStatus::Deviated(format!("the node continued to height {}", last.height));
        }
        // If the rest of the chain has passed the upgrade, it will not stop, so only the log can show the halt.
        if self.chain.quorum_height() > height && self.has_logged_halt(node.id(), height) {
            return HaltStatus::Halted;
        }
        if last.height == height && node.polls().rpc_failure().is_none() && self.has_chain_stopped(last.sent) {
            return HaltStatus::Halted;
        }
        HaltStatus::Waiting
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
        if self.nodes.find(node)?.process().restarted().is_empty() {
            return None;
        }
        self.exited_at_upgrade(node)
    }

    /// Returns the upgrade height at which `node` has exited; `None` if it runs, or exited for another reason.
    pub(crate) fn exited_at_upgrade(&self, node: &str) -> Option<u64> {
        let process = self.nodes.find(node)?.process();
        // The description of an exit outlasts the next start, but its code does not.
        let (Some(exit), Some(_)) = (process.exit(), process.exit_code()) else {
            return None;
        };
        let configured = self.run.plan().upgrades().filter_map(|(_, upgrade)| upgrade.halt);
        let mut heights = configured.chain(self.upgrades.reached().values().copied());
        heights.find(|height| self.run.reports_halt(exit, *height))
    }
}
