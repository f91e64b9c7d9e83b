//! Passes each record to the parts of the [`View`] that it changes. No part changes another one.

use std::collections::BTreeMap;
use std::sync::Arc;

use trialnet_model::plan::upgrade::Upgrade;
use trialnet_model::record::{
    FaultState, MembershipState, Phase, ProposalState, Record, RpcFailure, Sample, StepState, TimedRecord, UpgradeState,
};
use trialnet_model::{Action, Ms, NodeName, Step};

use crate::effects::in_flight_blocks;
use crate::view::View;
use crate::view::assumptions::{find_excess_outage, find_power_mismatch};
use crate::view::change::Change;
use crate::view::faults::FaultId;
use crate::view::nodes::NodeId;
use crate::view::participation::Participation;
use crate::view::upgrade_halts::HaltStatus;

impl View {
    /// Updates the state from the next record.
    pub(crate) fn apply(&mut self, record: &TimedRecord) {
        self.change = None;
        self.run.advance_to(record.at);
        let record = &record.record;
        let observed = self.nodes.observed_node(record);
        // The time alone can end a fault, or a node's time to catch up.
        let late = self.expire_joining();
        self.refresh_quorum(&late);
        self.run.on_record(record, self.chain.quorum_height());
        if self.run.closed().is_none() {
            match observed {
                Some(node) => self.observe_node(node, record),
                None => self.observe_network(record),
            }
        }
        self.apply_event(record);
        // Only a record about a node changes whether that node can vote.
        self.refresh_quorum(observed.as_slice());
        self.update_demand(record);
        // The series are taken out, so that their update can read all other parts.
        let mut series = std::mem::take(&mut self.series);
        series.apply(self, record);
        self.series = series;
    }

    /// Updates the state of `node` from a record about it, such as a poll result or a process exit.
    fn observe_node(&mut self, node: NodeId, record: &Record) {
        self.nodes.on_answer(&self.run, node, record);
        match record {
            Record::Sample(sample) => self.on_sample(node, sample),
            Record::RpcFailure {
                sent, cause, detail, ..
            } => self.on_rpc_failure(node, *sent, *cause, detail),
            Record::Headers { headers, .. } => self.chain.on_headers(headers),
            Record::Reorg { height, depth, .. } => self.on_reorg(node, *height, *depth),
            Record::Branch { height, hashes, .. } => {
                self.branches.on_blocks(&self.run, &self.nodes, node, *height, hashes);
            }
            Record::Validators { powers, .. } if !self.nodes[node].answers().zero_power() => {
                self.on_validator_set(node, powers);
            }
            Record::Node { event, .. } => self.on_node_event(node, event),
            Record::ForcedKill { .. } => self.on_data_lost(node),
            Record::SyncHold { is_held, .. } => self.nodes.process_mut(node).on_sync_hold(self.run.now(), *is_held),
            Record::Supervisor { responds, .. } => self.nodes.process_mut(node).on_supervisor_status(*responds),
            _ => {}
        }
    }

    /// Updates the state from an observation of the whole network, which counts only before the teardown.
    fn observe_network(&mut self, record: &Record) {
        match record {
            Record::Tx { id, event } => self.change = self.txs.on_event(&self.nodes, id, event),
            Record::DoubleSign {
                height,
                validator,
                signed_height,
                ..
            } => {
                self.change = self
                    .double_signs
                    .on_evidence(&self.run, &self.nodes, validator, *signed_height, *height)
            }
            Record::Input { node, event } if let Some(node) = self.nodes.id_of(node) => {
                self.inputs.on_event(&self.nodes, node, event);
            }
            Record::Tombstoned { validator, slashed } => self.double_signs.on_tombstone(validator, slashed),
            Record::ParticipationFollowed { proposers, signers } => {
                self.participation = Participation::followed(&self.chain, *proposers, *signers);
            }
            Record::Participation {
                height,
                proposer,
                signers,
                ..
            } => self
                .participation
                .on_block(&self.run, &self.nodes, *height, proposer, signers),
            Record::Load { id, .. }
            | Record::LoadBlock { id, .. }
            | Record::LoadTxResult { id, .. }
            | Record::Followed { id }
            | Record::CommitsRechecked { id, .. } => self.steps.on_load(&self.run, id, record),
            Record::Committed { id, .. } => {
                self.steps.on_load(&self.run, id, record);
                self.txs.on_load_commit(id);
            }
            Record::Upgrade {
                id,
                node,
                from,
                to,
                rollback,
                state,
            } => self.on_upgrade(id, node, (from, to), *rollback, state),
            Record::Membership { id, node, power, state } => {
                if let MembershipState::InForce { height } = state
                    && let Some(node_id) = self.nodes.id_of(node)
                {
                    let baseline = self.faults.current_halt_baseline(&self.run, &self.chain);
                    self.memberships
                        .on_applied(&self.run, id, node_id, *power, *height, baseline);
                }
            }
            _ => {}
        }
    }

    /// Processes a record that holds an action, a lifecycle event or a log line, including during the teardown.
    fn apply_event(&mut self, record: &Record) {
        match record {
            Record::Phase(Phase::Settling) => {
                self.faults.mark_ending(&self.run, |_| true);
                self.settle.begin(&self.run, &self.chain);
            }
            Record::StepSent(_) => {
                self.steps.push();
                self.faults.add_planned(&self.run);
            }
            Record::Step { step, state } => self.on_step_state(*step, state),
            Record::Fault {
                id,
                state,
                targets,
                detail,
                ..
            } if let Some(fault) = self.faults.id_of(id) => self.on_fault_state(fault, *state, targets, detail),
            Record::Proposal { id, height, state, .. } if *state == ProposalState::Passed => {
                self.upgrades.on_proposal_passed(id, *height);
                self.attribute_plan_halts();
            }
            Record::Log {
                node,
                pattern,
                line,
                written,
                ..
            } => {
                if let Some(node_id) = self.nodes.id_of(node) {
                    self.logs
                        .on_line(&self.run, node_id, pattern, line, written.unwrap_or(self.run.now()));
                    if self.run.closed().is_none() {
                        self.attribute_configured_halt(node_id);
                    }
                }
            }
            Record::LogsRead { step, gaps } => self.logs.on_read(*step, gaps),
            Record::InfraError(error) if !self.run.tolerates(error.code()) => {
                self.on_infra_error(error.node().and_then(|name| self.nodes.id_of(name)));
            }
            _ => {}
        }
    }

    /// Records a successful status poll of `node`: first for the node, then for the chain, whose heights the faults
    /// and the steps read.
    fn on_sample(&mut self, node: NodeId, sample: &Sample) {
        if !self.nodes.on_poll(&self.run, node, sample.sent) {
            return;
        }
        self.change = Some(Change::Sampled(node));
        self.nodes.on_sample(node, sample);
        self.update_floor(node, sample);
        self.branches.on_sample(&self.run, node, sample);

        self.chain.on_sample(&self.run, &self.nodes, &self.quorum, node, sample);
        self.attribute_plan_halts();

        let slack = in_flight_blocks(self.chain.net());
        self.faults.observe_halts(&self.run, node, sample, slack);
        self.memberships.observe_halts(node, sample, slack);
        self.quorum.raise_halt_baseline(sample);
        self.faults.count_blocks(&self.run, &self.chain, sample);
        self.scopes
            .count_blocks(&self.run, &self.chain, &self.faults, &self.steps);
        self.track_recovery(node, sample);
    }

    /// Updates the height below which `node` must not fall.
    fn update_floor(&mut self, node: NodeId, sample: &Sample) {
        if sample.height < self.nodes[node].data().floor()
            && let Some(kept) = self.faults.regression_floor(&self.run, node)
        {
            // A new pod has none of the old pod's data, and a node loses the blocks that it could not write.
            let data = self.nodes.data_mut(node);
            data.lower_floor(sample.sent, kept);
            data.withdraw(kept.saturating_add(1)..=self.chain.highest_possible_height(&self.run));
        }
        // A node disconnects its new blocks before it connects those of another branch, but keeps the older ones.
        if self.exemptions().of_separation().is_none() {
            self.nodes.data_mut(node).raise_floor(sample);
        }
    }

    /// Uses a status poll of `node` to track whether the node has caught up. A node must catch up after a late start,
    /// after a fault is reverted, and after the last step.
    fn track_recovery(&mut self, node: NodeId, sample: &Sample) {
        if self.chain.has_joined(&self.run, sample.height) {
            self.nodes.end_joining(node);
        }
        let progress = PollProgress {
            height: sample.height,
            is_near: self.chain.quorum_height().saturating_sub(sample.height) <= self.run.plan().invariants.max_lag,
            is_at_idle_tip: self.recovery().may_idle() && self.branches.is_at_tip(&self.nodes, node),
        };
        self.settle
            .count_poll(&self.run, node, sample.sent, |mark| progress.has_passed(mark));
        for fault in self.faults.ids_where(|tracked| tracked.awaited_catch_up().is_some()) {
            let Some(catch_up) = self.faults[fault].catch_up() else {
                continue;
            };
            // A poll from before the revert says nothing about the recovery.
            if sample.sent < catch_up.since() {
                continue;
            }
            let mark = catch_up.mark();
            // Votes from before the revert can still finalize older blocks.
            let finalizes = !self.quorum.liveness().recovery_needs_finality || sample.finalized > Some(mark);
            self.faults
                .count_poll(fault, node, finalizes && progress.has_passed(mark));
            // While other faults hold all of its nodes down, the recovery from this fault is not proven.
            if self.recovery().unrecovered_nodes(fault).is_empty() && !self.recovery().must_recover(fault).is_empty() {
                self.faults.mark_recovered(fault, sample.sent);
            }
        }
    }

    fn on_rpc_failure(&mut self, node: NodeId, sent: Ms, cause: RpcFailure, detail: &str) {
        // The time in which a node cannot join does not count against it.
        if self.calculator().awaits_quorum(node) {
            self.nodes.begin_joining(&self.run, node);
        }
        let is_expected = self.exemptions().of_rpc(node).is_some() || self.run.infra_lost();
        if !self.nodes.on_poll(&self.run, node, sent) {
            return;
        }
        self.nodes
            .on_rpc_failure(&self.run, node, sent, cause, detail, is_expected);
        if let Some(outage) = find_excess_outage(&self.run, &self.nodes, &self.faults) {
            // The chain is not to blame if it loses its quorum now.
            self.faults.lift_max_unavailable(outage.step);
            self.change = Some(Change::ExcessOutage(outage));
        }
    }

    /// Records that `node` has replaced `depth` blocks, from `height` on.
    fn on_reorg(&mut self, node: NodeId, height: u64, depth: u64) {
        self.branches.on_reorg(node, depth);
        if self.exemptions().of_divergence(node).is_some() && depth > self.chain.finality_depth() {
            // The abandoned branch may have held transactions with enough confirmations.
            self.nodes
                .data_mut(node)
                .withdraw(height..=height.saturating_add(depth));
        }
    }

    fn on_validator_set(&mut self, node: NodeId, powers: &BTreeMap<String, u64>) {
        // If the mapping of keys to nodes is unknown, the scenario's voting powers apply.
        if self.run.plan().network.knows_keys() {
            self.chain.update_powers(&self.run, &self.nodes, &self.quorum);
        }
        if self.has_power_mismatch || self.run.interrupted() {
            return;
        }
        if let Some(mismatch) = find_power_mismatch(&self.run, &self.nodes, &self.chain, node, powers) {
            self.has_power_mismatch = true;
            self.on_infra_error(mismatch.node());
            self.change = Some(Change::PowerMismatch(mismatch));
        }
    }

    fn on_step_state(&mut self, step: usize, state: &StepState) {
        let plan = Arc::clone(self.run.plan());
        let Some(Step { action, .. }) = plan.steps.get(step) else {
            return;
        };
        self.steps.on_state(&self.run, &self.nodes, &self.chain, step, state);
        match state {
            StepState::Began => {
                self.scopes
                    .begin(&self.run, &self.nodes, &self.quorum, &self.chain, &self.faults, step);
                self.memberships.end_halts(&self.run, action);
                self.faults
                    .mark_ending(&self.run, |tracked| tracked.is_ended_by(action, &plan));
            }
            StepState::Ended => {
                if let Action::Start { nodes } = action {
                    self.faults
                        .release_nodes(&self.run, &self.nodes, nodes, self.steps.began(&self.run, step));
                }
            }
            StepState::Waiting | StepState::Failed { .. } => {}
        }
    }

    fn on_fault_state(&mut self, fault: FaultId, state: FaultState, named: &[NodeName], detail: &str) {
        self.faults
            .update_targets(&self.run, fault, state, &self.nodes.ids_of(named));
        self.faults
            .on_state(&self.run, &self.nodes, &self.chain, fault, state, detail);
        let tracked = &self.faults[fault];
        if state == FaultState::Planned {
            // An earlier restart is irrelevant to this fault.
            for &node in tracked.targets().iter() {
                let process = self.nodes.process_mut(node);
                process.forget_restarts(|component| tracked.terminates_once(component));
            }
        }
        if state == FaultState::RevertVerified {
            self.settle.restart(&self.run, &self.chain);
            if let Some(version) = tracked.rolled_out_version(self.run.plan()) {
                for &node in tracked.targets().iter() {
                    self.nodes.set_version(node, version);
                }
                self.upgrades.on_rollout(&self.run, &self.nodes);
            }
        }
    }

    /// Processes the progress of a node's upgrade.
    fn on_upgrade(&mut self, id: &str, node: &str, (from, to): (&str, &str), rollback: bool, state: &UpgradeState) {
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

    /// Marks an on-chain upgrade as begun once the chain reaches the height in the upgrade's governance proposal, so
    /// that the resulting halt is not reported as a stall.
    fn attribute_plan_halts(&mut self) {
        let halted = self.upgrades.take_reached_plans(&self.run, &self.chain);
        self.faults.mark_started(&self.run, &halted);
    }

    fn on_infra_error(&mut self, node: Option<NodeId>) {
        if let Some(node_id) = node {
            self.nodes.mark_infra_error(node_id);
        }
        // The component that maintained a fault may have released it.
        self.faults.mark_ending(&self.run, |_| true);
    }

    /// Ends the time to catch up of the nodes whose deadline has passed, and returns them.
    fn expire_joining(&mut self) -> Vec<NodeId> {
        let absent = self.quorum.liveness().absent.iter().copied();
        let late: Vec<NodeId> = absent
            .filter(|node| self.nodes[*node].join_by().is_some_and(|by| self.run.now() > by))
            .collect();
        for &node in &late {
            self.nodes.end_joining(node);
        }
        late
    }

    /// Computes the quorum again if its inputs have changed. Of the nodes, only those `updated` are compared.
    fn refresh_quorum(&mut self, updated: &[NodeId]) {
        let mut inputs = std::mem::take(&mut self.quorum_inputs);
        let has_changed = inputs.update(&self.calculator(), updated);
        self.quorum_inputs = inputs;
        if has_changed {
            self.recompute_quorum();
        }
    }

    pub(crate) fn recompute_quorum(&mut self) {
        let disconnected = self.faults.track_disconnected(&self.run, &self.nodes, &self.chain);
        self.quorum = self.calculator().compute_quorum(&self.quorum, disconnected);
    }
}
