//! Passes each record to the parts of the [`View`] that it changes.

use std::sync::Arc;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{
    FaultState, MembershipState, Phase, ProposalState, Query, Record, Sample, StepState, TimedRecord, UpgradeState,
};
use trialnet_model::sent::SentStep;
use trialnet_model::upgrade::Upgrade;
use trialnet_model::{Action, Step};

use crate::effects::in_flight_blocks;
use crate::view::View;
use crate::view::change::Change;
use crate::view::nodes::Corruption;
use crate::view::recovery::RECOVERY_SAMPLES;
use crate::view::signatures::Signatures;
use crate::view::upgrade_halts::HaltStatus;

impl View {
    /// Updates the state from the next record.
    pub(crate) fn apply(&mut self, record: &TimedRecord) {
        self.run.now = self.run.now.max(record.at);
        self.change = None;
        self.refresh_quorum();
        if self.run.closed.is_none() {
            self.observe(&record.record);
        }
        self.apply_event(&record.record);
        self.refresh_quorum();
    }

    /// Updates the state from a record that counts only before the teardown, such as a poll result.
    fn observe(&mut self, record: &Record) {
        if let Some(i) = self.nodes.observed_node(record) {
            let was_in_doubt = self.nodes[i].may_be_dead();
            self.observe_node(i, record);
            self.quorum.is_stale |= was_in_doubt != self.nodes[i].may_be_dead();
        }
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
            Record::Tombstoned { validator, slashed } => self.double_signs.on_tombstone(validator, slashed),
            Record::SignersFollowed => self.signatures = Signatures::followed(),
            Record::Signers { height, validators } => self.signatures.on_signers(&self.nodes, *height, validators),
            Record::Load { id, .. }
            | Record::LoadBlock { id, .. }
            | Record::LoadTxResult { id, .. }
            | Record::Followed { id }
            | Record::CommitsRechecked { id, .. }
            | Record::Committed { id, .. } => self.on_load(id, record),
            Record::Upgrade {
                id,
                node,
                from,
                to,
                rollback,
                state,
            } => self.on_upgrade(id, node, (from, to), *rollback, state),
            Record::Membership { id, node, power, state } => {
                if let (Some(i), MembershipState::InForce { height }) = (self.nodes.index_of(node), state) {
                    let cut = self.faults.cut_baseline(&self.run, &self.chain);
                    self.memberships.on_applied(&self.run, id, i, *power, *height, cut);
                }
            }
            Record::Interrupted { .. } => self.run.interrupted = true,
            Record::Stopped { network } => {
                self.run.interrupted = true;
                self.run.stopped_by = Some(network.clone());
            }
            _ => {}
        }
    }

    /// Updates the state of node `i` from a record about it, such as a poll result or a process exit.
    fn observe_node(&mut self, i: usize, record: &Record) {
        let node = &mut self.nodes[i];
        node.track_invalid_responses(record);
        match record {
            Record::Sample(sample) => self.on_sample(i, sample),
            Record::RpcFailure {
                sent, cause, detail, ..
            } => {
                if self.calculator().awaits_quorum(i) {
                    self.nodes[i].join_by = Some(self.run.now + self.run.plan.timeouts.settle);
                    self.quorum.is_stale = true;
                }
                let excused = self.symptoms().is_rpc_excused(i) || self.run.infra_lost;
                self.change = self.nodes.on_rpc_failure(&self.run, i, *sent, *cause, detail, excused);
            }
            Record::Headers { headers, .. } => {
                let heights = headers.iter().map(|header| header.height).filter(|height| *height > 0);
                self.chain.heights.lowest_header = heights.chain(self.chain.heights.lowest_header).min();
            }
            Record::Reorg { height, depth, .. } => self.on_reorg(i, *height, *depth),
            Record::Branch { height, hashes, .. } => self.branches.update(i, *height, hashes),
            Record::Peers { count, sent, .. } => {
                node.answered.insert(Query::Peers, (*sent, self.run.now));
                node.peers = Some(*count);
                // On an attached network, the liveness view depends on whether the nodes form a full mesh.
                self.quorum.is_stale |= node.max_peers < node.peers;
                node.max_peers = node.max_peers.max(node.peers);
            }
            Record::Validators {
                sent, height, powers, ..
            } => {
                node.answered.insert(Query::Validators, (*sent, self.run.now));
                self.chain
                    .on_validator_set(&self.run, &mut self.nodes, &mut self.quorum, i, *height, powers);
            }
            Record::Node { event, .. } => self.on_node_event(i, event),
            Record::Supervisor { responds, .. } => {
                node.supervisor_silent = !responds;
                self.quorum.is_stale = true;
            }
            Record::Diagnosis { round, error, .. } => {
                node.round = *round;
                node.frequent_error.clone_from(error);
            }
            _ => {}
        }
    }

    /// Records that node `i` has replaced `depth` blocks, from `height` on.
    fn on_reorg(&mut self, i: usize, height: u64, depth: u64) {
        let is_expected = self.symptoms().may_diverge(i);
        let node = &mut self.nodes[i];
        node.deepest_reorg = node.deepest_reorg.max(depth);
        self.chain.finality.reorgs += 1;
        if is_expected && depth > self.chain.finality_depth {
            // The abandoned branch may have held transactions with enough confirmations.
            node.wiped_height = node.wiped_height.max(height.saturating_add(depth));
        }
    }

    /// Processes a record that holds an action, a lifecycle event or a log line, including during the teardown.
    fn apply_event(&mut self, record: &Record) {
        match record {
            Record::Begin { .. } => self.run.begun = self.run.begun.or(Some(self.run.now)),
            Record::Phase(phase) => self.enter_phase(*phase),
            Record::Ready if self.run.ready.is_none() => {
                self.run.ready = Some(self.run.now);
                self.run.ready_height = self.chain.heights.quorum;
                self.quorum.is_stale = true;
            }
            Record::StepSent(sent) => self.add_step(sent),
            Record::Step { step, state } => self.on_step_state(*step, state),
            Record::Fault {
                id,
                state,
                targets,
                detail,
                ..
            } => {
                let Some(at) = self.faults.index_of(id) else { return };
                let named = self.nodes.indices_of(targets);
                self.faults.update_targets(&self.run, at, *state, &named);
                self.faults
                    .on_state(&self.run, &mut self.nodes, &self.chain, at, *state, detail);
                if *state == FaultState::RevertVerified {
                    self.settle.restart(&self.run, &mut self.nodes, &self.chain);
                    self.upgrades
                        .apply_rollout_version(&self.run, &mut self.nodes, &self.faults, at);
                }
            }
            Record::Proposal { id, height, state, .. } if *state == ProposalState::Passed => {
                self.upgrades.proposals.push((id.clone(), *height));
                self.upgrades
                    .attribute_plan_halts(&self.run, &self.chain, &mut self.faults);
            }
            Record::Log {
                node,
                pattern,
                line,
                written,
                ..
            } => {
                if let Some(i) = self.nodes.index_of(node) {
                    self.logs
                        .on_line(&self.run, i, pattern, line, written.unwrap_or(self.run.now));
                    if self.run.closed.is_none() {
                        self.attribute_configured_halt(i);
                    }
                }
            }
            Record::LogsRead { step, gaps } => {
                self.logs.reads.insert(*step, gaps.clone());
            }
            Record::InfraError(error) if !self.run.tolerates(error.code()) => {
                self.run.track_lost_control(error.code());
                self.on_infra_error(error.node().and_then(|name| self.nodes.index_of(name)));
            }
            Record::End => self.run.ended = self.run.ended.or(Some(self.run.now)),
            _ => {}
        }
    }

    fn enter_phase(&mut self, phase: Phase) {
        let now = Some(self.run.now);
        match phase {
            Phase::Starting => self.run.starting = self.run.starting.or(now),
            Phase::Settling => {
                self.run.settling = self.run.settling.or(now);
                self.faults.mark_ending(&self.run, |_| true);
                self.settle.begin(&self.run, &mut self.nodes, &self.chain);
            }
            Phase::Auditing => self.run.auditing = self.run.auditing.or(now),
            Phase::TearingDown => self.run.closed = self.run.closed.or(now),
            Phase::Preparing | Phase::Running => {}
        }
    }

    /// Appends a step to the plan, and starts tracking the step and its faults.
    fn add_step(&mut self, sent: &SentStep) {
        Arc::make_mut(&mut self.run.plan).add_step(sent);
        self.steps.push();
        self.faults.add_planned(&self.run);
    }

    fn on_step_state(&mut self, step: usize, state: &StepState) {
        let plan = Arc::clone(&self.run.plan);
        let Some(Step { action, .. }) = plan.steps.get(step) else {
            return;
        };
        let now = self.run.now;
        self.quorum.is_stale |= plan.steps.iter().any(Step::overrules_quorum);
        match state {
            StepState::Waiting => self.steps[step].waiting = Some(now),
            StepState::Began => {
                self.steps.on_started(&self.run, &self.nodes, &self.chain, step);
                self.scopes
                    .begin(&self.run, &self.nodes, &self.quorum, &self.chain, &self.faults, step);
                self.memberships.end_halts(&self.run, action);
                self.faults
                    .mark_ending(&self.run, |tracked| tracked.is_ended_by(action, &plan));
            }
            StepState::Ended => {
                self.steps[step].ended = Some(now);
                if let Action::Start { nodes } = action {
                    self.faults
                        .release_nodes(&self.run, &self.nodes, nodes, self.steps.began(&self.run, step));
                }
            }
            StepState::Failed { code, observed, .. } => {
                self.steps[step].failure_code = Some(*code);
                self.steps[step].ended = Some(now);
                self.steps[step].failed = Some(observed.clone());
            }
        }
    }

    /// Records a successful status poll of node `i`.
    fn on_sample(&mut self, i: usize, sample: &Sample) {
        self.nodes.record_poll(&self.run, i, sample.sent);
        let node = &mut self.nodes[i];
        if node.last.as_ref().is_some_and(|last| last.sent >= sample.sent) {
            return;
        }
        self.change = Some(Change::Sampled(i));
        node.started = !self.run.plan.is_twin(i);
        // The quorum counts a node that a step has started from its first response on.
        self.quorum.is_stale |= node.join_by.is_some() && node.sample_since(node.process_started).is_none();
        node.rpc_failure = None;
        node.last = Some(sample.clone());
        if node.corruption == Corruption::Started && sample.height > 0 {
            node.corruption = Corruption::No;
        }
        node.finalized = node.finalized.max(sample.finalized);
        self.chain.finality.advance(sample);
        self.chain
            .track_branch(&self.run, &mut self.nodes, &self.quorum, i, sample);
        self.update_floor(i, sample);
        self.chain
            .update_heights(&mut self.nodes, &self.quorum, i, sample.height, sample.sent);
        self.upgrades
            .attribute_plan_halts(&self.run, &self.chain, &mut self.faults);
        let slack = in_flight_blocks(&self.chain.net);
        self.faults.observe_cuts(&self.run, i, sample, slack);
        self.memberships.observe_cuts(i, sample, slack);
        self.quorum.raise_cut_base(sample);
        self.faults.count_blocks(&self.run, &self.chain, sample);
        self.scopes
            .count_blocks(&self.run, &self.chain, &self.faults, &self.steps);
        self.track_recovery(i, sample);
    }

    /// Updates the height below which node `i` must not fall.
    fn update_floor(&mut self, i: usize, sample: &Sample) {
        if sample.height < self.nodes[i].floor
            && let Some(kept) = self.faults.regression_floor(&self.run, i)
        {
            // A new pod has none of the old pod's data, and a node loses the blocks that it could not write.
            self.nodes[i].floor = kept;
            self.nodes[i].wiped = sample.sent;
            self.nodes[i].wiped_height = self.chain.highest_possible_height(&self.run);
        }
        if self.symptoms().may_be_separated() {
            // A node disconnects its new blocks before it connects those of another branch, but keeps the older ones.
            return;
        }
        let node = &mut self.nodes[i];
        if sample.sent >= node.wiped {
            node.floor = node.floor.max(sample.height);
        }
    }

    /// Uses a status poll of node `i` to track whether the node has caught up. A node must catch up after a late start,
    /// after a fault is reverted, and after the last step.
    fn track_recovery(&mut self, i: usize, sample: &Sample) {
        let &Sample { height, sent, .. } = sample;
        let q = self.chain.heights.quorum;
        let lag = self.run.plan.invariants.max_lag;
        let is_at_idle_tip = self.recovery().may_idle() && self.branches.is_at_tip(&self.nodes, i);
        let has_passed = |mark: u64| is_at_idle_tip || height > mark && q.saturating_sub(height) <= lag;
        if self.nodes[i].join_by.is_some() && self.chain.has_joined(&self.run, height) {
            self.nodes[i].join_by = None;
            self.quorum.is_stale = true;
        }
        if let Some((mark, from)) = self.settle.mark
            && self.run.auditing.is_none()
        {
            let caught_up = sent >= from && has_passed(mark);
            let node = &mut self.nodes[i];
            node.settled = if caught_up { node.settled + 1 } else { 0 };
        }
        for at in 0..self.faults.len() {
            let tracked = &mut self.faults[at];
            let since = tracked.revert_verified.filter(|since| sent >= *since);
            let (Some(since), None, Some((mark, counts))) = (since, tracked.recovered, &mut tracked.recovery) else {
                continue;
            };
            let count = counts.entry(i).or_insert(0);
            // Votes from before the revert can still finalize older blocks.
            let finalizes = !self.quorum.liveness.recovery_needs_finality || sample.finalized > Some(*mark);
            if finalizes && has_passed(*mark) {
                *count += 1;
            } else if *count < RECOVERY_SAMPLES {
                *count = 0;
            }
            if self.recovery().unrecovered_nodes(at).is_empty() && !self.recovery().must_recover(at).is_empty() {
                self.faults[at].recovered = Some(sent.max(since));
                self.quorum.is_stale = true;
            }
        }
    }

    /// Processes the progress of a node's upgrade.
    fn on_upgrade(&mut self, id: &str, node: &str, (from, to): (&str, &str), rollback: bool, state: &UpgradeState) {
        let (Some(step), Some(i)) = (self.run.upgrade_step(id), self.nodes.index_of(node)) else {
            return;
        };
        if *state == UpgradeState::Begun {
            self.upgrades
                .begin(&self.run, &self.nodes, step, i, (from, to), rollback);
        }
        let Some(at) = self.upgrades.last_upgrade(step, i, rollback) else {
            return;
        };
        self.upgrades.record_progress(&self.run, &self.nodes, at, state);
        match state {
            UpgradeState::Replaced => {
                to.clone_into(&mut self.nodes[i].version);
                self.upgrades.update_mixed_periods(&self.run, &self.nodes);
                if let Action::Upgrade(Upgrade { keys: Some(keys), .. }) = &self.run.plan.steps[step].action
                    && keys.to == node
                {
                    self.nodes.swap_keys(&keys.from, &keys.to);
                    self.chain.update_powers(&self.run, &self.nodes, &mut self.quorum);
                }
            }
            UpgradeState::Gated { .. } => self
                .upgrades
                .on_gate_passed(&self.run, &mut self.faults, step, i, rollback),
            UpgradeState::Failed { .. } => self.faults.fail_batches(&self.run, step, i, rollback),
            _ => {}
        }
    }

    /// If node `i` has halted at its configured halt height, marks the node's upgrade as begun, so that the halt is not
    /// reported as a crash or a stall. A node may reach the halt height before the `upgrade` step starts.
    pub(super) fn attribute_configured_halt(&mut self, i: usize) {
        let name = &self.nodes[i].name;
        let upgrades = self.run.plan.upgrades().map(|(_, upgrade)| upgrade);
        let halts_at = |height| self.upgrade_halts().check_configured_halt(name, height) == HaltStatus::Halted;
        let halting = upgrades.filter(|upgrade| upgrade.halt.is_some_and(halts_at));
        let batches = halting.flat_map(|upgrade| &upgrade.batches);
        let batches = batches.filter(|batch| batch.nodes().contains(name));
        let ids: Vec<String> = batches.map(|batch| batch.forward.id.clone()).collect();
        self.faults.mark_started(&self.run, &ids);
    }

    /// Updates the transaction counts or the commit latencies of the `load` step with this `id`.
    fn on_load(&mut self, id: &str, record: &Record) {
        let has_id = |step: &Step| matches!(&step.action, Action::Load(load) if load.id == id);
        let Some(step) = self.run.plan.steps.iter().position(has_id) else {
            return;
        };
        self.steps[step].load.apply(&self.run.plan, self.run.now, record);
        if matches!(record, Record::Committed { .. })
            && let Some(tx) = self.txs.by_id.get_mut(id)
        {
            tx.failure = None;
        }
    }

    /// Drops the assumption of the scenario that a finding has disproved, if any.
    pub(crate) fn on_finding(&mut self, code: FindingCode, node: Option<usize>, step: Option<usize>) {
        match code {
            FindingCode::Infra(InfraCode::Jailed | InfraCode::AttachPowers) => self.on_infra_error(node),
            FindingCode::ExpectMaxUnavailable => {
                // The chain is not to blame if it loses its quorum now.
                for tracked in self.faults.iter_mut().filter(|tracked| tracked.step == step) {
                    tracked.fault.max_unavailable = None;
                }
                self.quorum.is_stale = true;
            }
            _ => {}
        }
    }

    fn on_infra_error(&mut self, node: Option<usize>) {
        if let Some(i) = node {
            self.nodes[i].has_infra_error = true;
        }
        // The component that maintained a fault may have released it.
        self.faults.mark_ending(&self.run, |_| true);
    }

    /// Computes the [`Quorum`] again if the faults, the nodes or the voting powers have changed.
    fn refresh_quorum(&mut self) {
        let now = self.run.now;
        // Nodes that are still catching up are among the absent ones.
        for at in 0..self.quorum.liveness.absent.len() {
            let node = &mut self.nodes[self.quorum.liveness.absent[at]];
            if node.join_by.is_some_and(|by| now > by) {
                node.join_by = None;
                self.quorum.is_stale = true;
            }
        }
        let in_effect = |at: &usize| self.faults[*at].may_be_in_effect(now);
        let is_certain = |at: &usize| self.faults[*at].is_certain(now);
        let all = 0..self.faults.len();
        let same = all
            .clone()
            .filter(in_effect)
            .eq(self.quorum.liveness.set.iter().copied())
            && all
                .clone()
                .filter(is_certain)
                .eq(self.quorum.safety.set.iter().copied());
        if !self.quorum.is_stale && !self.faults.changed && same {
            return;
        }
        let set: Vec<usize> = all.clone().filter(in_effect).collect();
        let certain: Vec<usize> = all.filter(is_certain).collect();
        self.quorum.is_stale = false;
        self.faults.changed = false;
        // Nodes that are still catching up may already vote.
        let not_started = self.nodes.indices_where(|i| self.nodes.awaits_start(&self.run, i));
        let disconnected = self.faults.track_disconnected(&self.run, &self.chain, &not_started);
        self.quorum.safety = self
            .calculator()
            .safety_view(&self.quorum.safety, certain, &not_started);
        self.quorum.liveness = self
            .calculator()
            .liveness_view(&self.quorum.liveness, set, disconnected);
    }
}
