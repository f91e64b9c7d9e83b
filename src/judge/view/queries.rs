//! The engine's questions to the [`View`]: what the nodes were observed to do, and how far the judge has followed the
//! engine's own actions. Nodes and faults are given by name.

use std::collections::BTreeMap;

use trialnet_model::codes::InfraCode;
use trialnet_model::{Invariant, Ms, NodeName, StepId};

use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::NodeId;
use crate::view::recovery::gate::GateStatus;
use crate::view::settle::Settling;
use crate::view::upgrade_halts::HaltStatus;

impl View {
    /// Returns the step with this index, which may have been sent during the run.
    #[must_use]
    pub fn step(&self, index: usize) -> Option<&trialnet_model::Step> {
        self.run.plan().steps.get(index)
    }

    /// Returns when the backend last finished a stage of the start; zero if it has reported none.
    #[must_use]
    pub const fn last_milestone(&self) -> Ms {
        self.run.last_milestone()
    }

    /// Returns whether the branch of `node` is known up to `height`, as far as the observer records it.
    #[must_use]
    pub fn knows_branch(&self, node: &str, height: u64) -> bool {
        if !self.run.plan().network.records_branches() {
            return true;
        }
        self.nodes
            .id_of(node)
            .is_some_and(|node| self.branches.tip(node) >= height)
    }

    /// Returns the responding node with the greatest height; `None` if all that respond lag behind the chain.
    #[must_use]
    pub fn highest_responding_node(&self) -> Option<NodeName> {
        // The polls of two nodes may be a block apart.
        let least = self.chain.max_height().saturating_sub(1);
        let current = self
            .nodes
            .iter()
            .filter(|node| node.is_responding() && node.height() >= Some(least));
        // Reversed, so that the first node wins a tie.
        let highest = current.rev().max_by_key(|node| node.height())?;
        Some(highest.name().clone())
    }

    /// Returns the height of the upgrade plan that the step with this `id` has passed, once the chain has reached it.
    #[must_use]
    pub fn upgrade_height(&self, id: &StepId) -> Option<u64> {
        self.upgrades.reached().get(id).copied()
    }

    /// Returns the upgrade height at which `node` has exited; `None` if it runs, or exited for another reason.
    #[must_use]
    pub fn exited_at_upgrade(&self, node: &str) -> Option<u64> {
        self.upgrade_halts().exited_at_upgrade(node)
    }

    /// Returns whether `node` is at most one block from the upgrade at `height`, or has logged its halt there.
    #[must_use]
    pub fn has_reached_upgrade(&self, node: &str, height: u64) -> bool {
        let Some(node) = self.nodes.find(node) else {
            return false;
        };
        node.polls().max_height() + 1 >= height || self.upgrade_halts().has_logged_halt(node.id(), height)
    }

    /// Returns whether the miners of a longest-chain network may be separated, so that no block can count as final.
    #[must_use]
    pub fn may_be_separated(&self) -> bool {
        self.exemptions().of_separation().is_some()
    }

    /// Whether `code` means that something other than trialnet removed a pod or the namespace, and the run must end.
    #[must_use]
    pub fn ends_with_deletion(&self, code: InfraCode) -> bool {
        self.run.ends_with_deletion(code)
    }

    /// Describes the auto-started nodes that have no valid status response; `None` if there are none. Nodes that fail
    /// in the same way are grouped, and invalid responses come first.
    #[must_use]
    pub fn startup_failures(&self) -> Option<String> {
        self.nodes.startup_failures(&self.run)
    }

    /// Returns the latest time at which the quorum height provably had not grown; `None` if too few nodes were
    /// observed.
    #[must_use]
    pub fn stall_confirmed_until(&self) -> Option<Ms> {
        self.chain
            .height_confirmed_until(&self.run, &self.nodes, &self.quorum, self.chain.quorum_height())
    }

    /// Whether a fault is finished: its revert was verified, it failed, or it was skipped.
    #[must_use]
    pub fn is_fault_over(&self, id: &StepId) -> bool {
        self.faults.is_over(id)
    }

    /// Whether no chaos fault is active.
    #[must_use]
    pub fn is_chaos_idle(&self) -> bool {
        self.faults.is_chaos_idle()
    }

    /// Whether no fault keeps any of `nodes` stopped or paused. Failed faults and failed upgrade batches are ignored.
    #[must_use]
    pub fn are_free(&self, nodes: &[NodeName]) -> bool {
        self.faults.are_free(&self.nodes, nodes)
    }

    /// Returns the number of nodes that the upgrade `id` has upgraded and that have passed their health check.
    #[must_use]
    pub fn upgraded_count(&self, id: &StepId) -> usize {
        self.upgrades.upgraded_count(&self.run, id)
    }

    /// Returns the hash of a transaction if the node has restarted since it reported the commit.
    #[must_use]
    pub fn stale_tx(&self, id: &StepId, node: &str) -> Option<String> {
        self.txs.stale_tx(&self.nodes, id, node)
    }

    /// Whether every chaos fault so far has ended, and its targets have caught up or run out of time to do so.
    #[must_use]
    pub fn has_chaos_settled(&self) -> bool {
        let mut tracks = self.faults.current();
        !tracks.any(|tracked| tracked.step().is_none() && tracked.may_be_in_effect(self.run.now()))
    }

    /// Returns why the chaos fault `id` must not be injected now; `None` if injecting it is safe.
    #[must_use]
    pub fn budget_conflict(&self, id: &StepId) -> Option<String> {
        self.calculator().budget_conflict(id)
    }

    /// Returns whether the upgrade batch with the fault ID `id` is healthy: its nodes have caught up, and the quorum
    /// height has reached `goal`.
    #[must_use]
    pub fn gate_status(&self, id: &StepId, goal: u64) -> GateStatus {
        self.recovery().gate_status(id, goal)
    }

    /// Whether the network has recovered after the last step, the blocks of the steps are final, and no validator owes
    /// a signature.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.recovery().is_settled() && self.list_owed_signatures().is_empty()
    }

    /// Returns the validators that follow the chain after the last step, but have not shown that they still sign. Each
    /// must sign the last block of the steps or a later one; once a later one is known, only those count. A block's
    /// signers are known only with the next block, so the one before counts if the run needs no further block.
    pub(crate) fn list_owed_signatures(&self) -> Vec<NodeId> {
        if self.run.is_disabled(Invariant::Participation) || self.recovery().may_idle() {
            return Vec::new();
        }
        let Some(goal) = self.settle.goal() else {
            return Vec::new();
        };
        let read_height = self.participation.read_height();
        let above = if read_height > goal {
            goal
        } else if read_height < goal && self.settle.accepts_last_block(&self.run) {
            goal.saturating_sub(2)
        } else {
            goal.saturating_sub(1)
        };
        let mut silent = self.nodes.ids_where(|node| {
            self.chain.power(&self.nodes, node) > 0
                && self.participation.is_silent_above(node, above)
                && self.exemptions().of_signature(node).is_none()
        });
        // The quorum calculation in `settling` is slow, and rarely needed.
        if !silent.is_empty() {
            let settling = self.recovery().settling().unwrap_or_default();
            silent.retain(|node| settling.get(node) != Some(&Settling::Exempt));
        }
        silent
    }

    /// Checks that `node` has halted at `height`, its configured halt height: it logged the halt, or exited with code
    /// 0. Its last observed height before an exit may be up to `max_lag` lower, because polls can miss the last blocks.
    #[must_use]
    pub fn check_configured_halt(&self, node: &str, height: u64) -> HaltStatus {
        self.upgrade_halts().check_configured_halt(node, height)
    }

    /// Returns whether `node` may be unable to reach `height`, its configured halt height, until its `peers` run again,
    /// because one of them has exited there.
    #[must_use]
    pub fn is_left_behind(&self, node: &str, height: u64, peers: &[NodeName]) -> bool {
        self.upgrade_halts().is_left_behind(node, height, peers)
    }

    /// Returns the first of `nodes` that has exited, and that no fault other than an upgrade keeps down.
    #[must_use]
    pub fn find_exited(&self, nodes: &[NodeName]) -> Option<NodeName> {
        self.faults.find_exited(&self.nodes, &self.nodes.ids_of(nodes))
    }

    /// Checks that `node` has halted at `height`, as an on-chain upgrade plan requires: it still responds, and the
    /// chain has not grown for `MIN_HALT_TIME`. A node that has exited must have logged the halt.
    #[must_use]
    pub fn check_plan_halt(&self, node: &str, height: u64) -> HaltStatus {
        self.upgrade_halts().check_plan_halt(node, height)
    }

    /// Returns the upgrade height at which `node` has exited after a restart; `None` if it runs, or exited for another
    /// reason.
    #[must_use]
    pub fn halted_at_start(&self, node: &str) -> Option<u64> {
        self.upgrade_halts().halted_at_start(node)
    }

    /// Returns whether the chain must make blocks under the current faults.
    #[must_use]
    pub const fn must_progress(&self) -> bool {
        self.quorum.liveness().live_since.is_some()
    }

    /// Returns whether `node` runs, but need not respond until the faults let it reach a quorum.
    #[must_use]
    pub fn awaits_quorum(&self, node: &str) -> bool {
        let Some(node) = self.nodes.find(node) else {
            return false;
        };
        node.join_by().is_some() && self.calculator().awaits_quorum(node.id())
    }

    /// Returns the height that a quorum of nodes has reached.
    #[must_use]
    pub const fn quorum_height(&self) -> u64 {
        self.chain.quorum_height()
    }

    /// Returns the quorum height at which the network became ready; 0 before that.
    #[must_use]
    pub const fn ready_height(&self) -> u64 {
        self.run.ready_height()
    }

    /// Returns the current version of each node; empty if no node was upgraded.
    #[must_use]
    pub fn upgraded_versions(&self) -> BTreeMap<NodeName, String> {
        self.upgrades.current_versions(&self.nodes)
    }

    /// Returns the last height that a node reported.
    #[must_use]
    pub fn height(&self, node: &str) -> Option<u64> {
        self.nodes.find(node)?.height()
    }

    /// Returns the highest finalized height that a node has reported; `None` if it has reported none.
    #[must_use]
    pub fn finalized_height(&self, node: &str) -> Option<u64> {
        self.nodes.find(node)?.polls().finalized()
    }

    /// Returns the validator set that `node` last reported, as (height, voting power by node name).
    #[must_use]
    pub fn validators_of(&self, node: &str) -> Option<(u64, &BTreeMap<String, u64>)> {
        let reported = self.nodes.find(node)?.answers().validators()?;
        Some((reported.height, &reported.powers))
    }

    /// Returns the latest height at which a reported validator set gives `node` this voting power. `None` unless the
    /// validator set that most nodes report does so too.
    #[must_use]
    pub fn power_applied_at(&self, node: &str, power: u64) -> Option<u64> {
        if self.chain.power(&self.nodes, self.nodes.id_of(node)?) != power {
            return None;
        }
        let sets = self.nodes.iter().filter_map(|reporter| reporter.answers().validators());
        sets.filter(|set| set.power_of(node) == power)
            .map(|set| set.height)
            .max()
    }

    /// Lists the current validators and their voting powers as `name=power`.
    #[must_use]
    pub fn describe_validators(&self) -> String {
        let powers = self.nodes.iter().zip(&self.chain.net().powers);
        let validators = powers.filter(|(_, power)| **power > 0);
        join_list(validators.map(|(node, power)| format!("{}={power}", node.name())))
    }

    /// Whether `node` responds, and no fault keeps it from doing so.
    #[must_use]
    pub fn can_be_read(&self, node: &str) -> bool {
        let Some(node) = self.nodes.find(node) else {
            return false;
        };
        node.is_responding() && !node.process().has_exited() && !self.faults.is_held_down(node.id())
    }

    /// Whether the node's process is known to have exited.
    #[must_use]
    pub fn has_exited(&self, node: &str) -> bool {
        self.nodes.find(node).is_some_and(|node| node.process().has_exited())
    }

    /// Returns when a process of the node was last started.
    #[must_use]
    pub fn process_started(&self, node: &str) -> Option<Ms> {
        Some(self.nodes.find(node)?.process().started_at())
    }

    /// Whether the node's processes were all started before the chain reached `height`.
    #[must_use]
    pub fn has_run_since(&self, node: &str, height: u64) -> bool {
        self.nodes
            .find(node)
            .is_some_and(|node| node.process().start_heights().1 < height)
    }

    /// Whether a process of the node was started after the chain had reached `height`. For the heights around a start,
    /// neither this nor [`Self::has_run_since`] holds.
    #[must_use]
    pub fn has_started_after(&self, node: &str, height: u64) -> bool {
        self.nodes
            .find(node)
            .is_some_and(|node| height <= node.process().start_heights().0)
    }

    /// Whether a node responds, and either reports that it is syncing or is at least two blocks behind the quorum.
    #[must_use]
    pub fn is_catching_up(&self, node: &str) -> bool {
        self.read_is_behind(node) == Some(true)
    }

    /// Whether a node responds, and is not catching up.
    #[must_use]
    pub fn is_in_sync(&self, node: &str) -> bool {
        self.read_is_behind(node) == Some(false)
    }

    /// `None` unless the node's current process responds.
    fn read_is_behind(&self, node: &str) -> Option<bool> {
        let track = self.nodes.find(node).filter(|track| track.is_responding())?;
        let sample = track.sample_since(track.process().started_at())?;
        Some(sample.catching_up || self.quorum_height().saturating_sub(sample.height) >= 2)
    }

    /// Returns the highest height that is final on every responding node that is not catching up; 0 if there is none.
    #[must_use]
    pub fn lowest_final_height(&self) -> u64 {
        let nodes = self.nodes.chain_nodes().iter();
        let current = nodes.filter(|node| node.is_responding() && !self.is_catching_up(node.name()));
        let heights = current.map(|node| self.chain.final_height_of(&self.nodes, node.id()));
        heights.min().unwrap_or(0)
    }

    /// Returns the running nodes that must follow the chain: all but a fault's nodes, seed nodes and disconnected
    /// nodes.
    #[must_use]
    pub fn following_nodes(&self) -> Vec<NodeName> {
        let following = self.nodes.ids_where(|node| {
            let is_running = self.nodes[node].started() && !self.nodes[node].process().has_exited();
            is_running && !self.quorum.liveness().disconnected.contains(&node)
        });
        self.nodes.names(&following)
    }

    /// Whether the backend has finished injecting the fault `id`.
    #[must_use]
    pub fn is_injected(&self, id: &StepId) -> bool {
        self.faults.find(id).is_some_and(|tracked| tracked.injected().is_some())
    }

    /// Returns the number of unexpected exits and restarts of a node; `None` if there is no such node.
    #[must_use]
    pub fn restarts(&self, node: &str) -> Option<u64> {
        Some(self.nodes.find(node)?.process().restarts())
    }
}
