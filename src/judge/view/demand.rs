//! Decides when a chain that makes no empty blocks must make one. At all other times it is idle, and cannot stall.

use std::collections::{BTreeMap, VecDeque};

use trialnet_model::record::{Record, TxEvent};
use trialnet_model::{Action, Condition, Expect, Ms, StartCondition, Step, StepId, Window};

use crate::view::View;
use crate::view::steps::StepTrack;

/// The number of recent idle periods that are kept. A block lies between any two, so they span any time limit.
const MAX_IDLE_PERIODS: usize = 4096;

/// The reasons why a chain without empty blocks must grow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Demand {
    /// The `tx` steps whose transaction a node has accepted, and that no block has followed, each with the quorum
    /// height at its acceptance.
    pending_txs: BTreeMap<StepId, u64>,
    /// The quorum height when the run last waited for blocks, until a block follows. Otherwise a stall that has begun
    /// during a step would go unnoticed after it.
    awaited_at: Option<u64>,
    /// Since when the chain has had a reason to grow without interruption; `None` while it is idle.
    since: Option<Ms>,
    /// When the chain last had a reason to grow.
    last_demanded: Ms,
    /// The start and the end of each recent period in which the chain neither had to grow, nor grew.
    idle_periods: VecDeque<(Ms, Ms)>,
}

impl View {
    /// Returns from when on the chain must make blocks if it has a quorum; `None` while it may stay idle forever. The
    /// time is in the future while the chain waits for its next empty block, for which it has been `waiting_since`.
    pub(crate) fn blocks_due_from(&self, waiting_since: Ms) -> Option<Ms> {
        let network = &self.run.plan().network;
        let empty_block = match network.empty_block_interval {
            Some(interval) => Some(waiting_since + interval),
            None if network.blocks_need_txs() => None,
            None => Some(waiting_since),
        };
        let demanded = self.demand.since.map(|since| since.max(waiting_since));
        demanded.into_iter().chain(empty_block).min()
    }

    /// Returns the time between `from` and `until` in which the chain was not idle.
    pub(crate) fn busy_time(&self, from: Ms, until: Ms) -> Ms {
        let mut busy = until.since(from);
        for (start, end) in self.demand.idle_periods.iter().rev().take_while(|(_, end)| *end > from) {
            let idle = until.min(*end).since(from.max(*start));
            busy = busy.since(idle);
        }
        busy
    }

    /// Returns whether the engine must send transactions of its own to a chain without empty blocks, because the run
    /// waits for blocks. `has_first_block` says whether the chain makes its first block by itself.
    #[must_use]
    pub fn needs_block_requests(&self, has_first_block: bool) -> bool {
        if self.run.ready().is_none() {
            return !has_first_block;
        }
        self.run.auditing().is_none() && (self.demand.awaited_at.is_some() || self.is_waiting_for_blocks())
    }

    fn is_waiting_for_blocks(&self) -> bool {
        let plan = self.run.plan();
        // Without a lookup, an earlier block may already hold a pending transaction.
        let has_untracked_tx =
            !self.demand.pending_txs.is_empty() && plan.network.queries().is_some_and(|queries| !queries.can_find_tx());
        let mut steps = self.steps.current();
        self.run.settling().is_some()
            || has_untracked_tx
            || self
                .faults
                .current()
                .any(|fault| fault.may_be_in_effect(self.run.now()))
            || steps.any(|step| self.step_needs_blocks(&plan.steps[step], &self.steps[step]))
    }

    /// Returns whether a step is running, and may need blocks that it does not cause itself.
    fn step_needs_blocks(&self, step: &Step, track: &StepTrack) -> bool {
        let awaits_condition = track.waiting().is_some() && track.began().is_none() && track.ended().is_none();
        if awaits_condition {
            return !matches!(step.when, Some(StartCondition::After(_)));
        }
        if !track.is_running() {
            return false;
        }
        match &step.action {
            Action::Wait(_) | Action::Run(_) | Action::Resource(_) | Action::Join { .. } => false,
            Action::Tx(tx) => tx.fails.is_some(),
            Action::Expect(expect) => self.expectation_needs_blocks(expect),
            _ => true,
        }
    }

    fn expectation_needs_blocks(&self, expect: &Expect) -> bool {
        if expect.window == Window::Never {
            return false;
        }
        // A transaction causes its own block, but not those that make it final.
        if matches!(expect.condition, Condition::Tx { .. }) {
            return self.chain.finality_depth() > 0 || self.run.plan().network.reports_finalized();
        }
        expect.condition.traits().needs_blocks
    }

    /// Updates the demand after the other parts have processed `record`.
    pub(super) fn update_demand(&mut self, record: &Record) {
        if self.run.plan().network.blocks_need_txs() {
            self.track_reasons(record);
        }
        if self.run.plan().network.may_be_idle() {
            self.track_idle_time();
        }
    }

    fn track_idle_time(&mut self) {
        let now = self.run.now();
        if self.demand.since.is_some() {
            self.demand.last_demanded = now;
        }
        let next_block = self.chain.quorum_grew() + self.run.plan().network.block_time;
        let start = next_block.max(self.demand.last_demanded);
        if now <= start {
            return;
        }
        let periods = &mut self.demand.idle_periods;
        // A period that continues replaces its earlier entry.
        periods.pop_back_if(|(known, _)| *known == start);
        periods.push_back((start, now));
        if periods.len() > MAX_IDLE_PERIODS {
            periods.pop_front();
        }
    }

    fn track_reasons(&mut self, record: &Record) {
        let height = self.chain.quorum_height();
        if let Record::Tx { id, event } = record {
            self.track_tx(id, event);
        }
        // A block that follows a transaction is all that the transaction can demand.
        self.demand.pending_txs.retain(|_, accepted_at| *accepted_at == height);

        if self.run.ready().is_some() && self.is_waiting_for_blocks() {
            self.demand.awaited_at = Some(height);
        } else if self.demand.awaited_at.is_some_and(|awaited_at| awaited_at < height) {
            self.demand.awaited_at = None;
        }

        if !self.demand.pending_txs.is_empty() || self.needs_block_requests(false) {
            self.demand.since.get_or_insert(self.run.now());
        } else {
            self.demand.since = None;
        }
    }

    fn track_tx(&mut self, id: &StepId, event: &TxEvent) {
        let queries = self.run.plan().network.queries();
        match event {
            // If the response comes only with the commit, the transaction is never pending.
            TxEvent::Accepted { .. } if !queries.is_some_and(|queries| queries.commits_on_send()) => {
                self.demand
                    .pending_txs
                    .insert(id.to_owned(), self.chain.quorum_height());
            }
            TxEvent::Committed { .. } | TxEvent::Failed { .. } => {
                self.demand.pending_txs.remove(id);
            }
            _ => {}
        }
    }
}
