//! Passes each record to the parts of the [`View`] that it changes. No part changes another one.

mod polls;
mod processes;
mod upgrades;

use std::collections::BTreeMap;
use std::sync::Arc;

use trialnet_model::record::{FaultState, MembershipState, Phase, ProposalState, Record, StepState, TimedRecord};
use trialnet_model::{Action, NodeName, Step};

use crate::view::View;
use crate::view::assumptions::find_power_mismatch;
use crate::view::change::Change;
use crate::view::faults::FaultId;
use crate::view::nodes::NodeId;
use crate::view::participation::Participation;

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
        if self.run.closed().is_none() || self.run.audits_after_failure() {
            match observed {
                Some(node) => self.observe_node(node, record),
                None => self.observe_network(record),
            }
        }
        self.apply_event(record);
        self.settle.on_record(&self.run, &self.chain, record);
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
            // A pod that replaces another one starts without the node's data.
            Record::NoVolume { node, .. }
                if let Some(node) = self.nodes.id_of(node)
                    && self.nodes[node].polls().last().is_some() =>
            {
                self.on_data_lost(node);
            }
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
                self.settle.begin(&self.run, &self.chain, &self.steps);
            }
            Record::CommitsAwaited => self.settle.await_block_after_txs(&self.run, &self.chain, &self.txs),
            Record::StepSent(_) => {
                self.steps.push();
                let plan = self.run.plan();
                self.faults.add_step(plan, &plan.steps[plan.steps.len() - 1]);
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
            Record::StepResult { step, result } => drop(self.results.insert(*step, result.clone())),
            Record::Release { id, note } => self.upgrades.on_release(id, note),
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
                        self.attribute_plan_halt_of(node_id, line);
                    }
                }
            }
            Record::PodWarning { node, reason, message }
                if let Some(node_id) = self.nodes.id_of(node)
                    && self.run.closed().is_none() =>
            {
                self.pod_warnings.add(self.run.now(), node_id, reason, message);
            }
            Record::LogsRead { step, gaps } => self.logs.on_read(*step, gaps),
            Record::InfraError(error) if !self.run.tolerates(error.code()) => {
                self.on_infra_error(error.node().and_then(|name| self.nodes.id_of(name)));
            }
            _ => {}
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
        if self.run.plan().can_identify_validators() {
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
