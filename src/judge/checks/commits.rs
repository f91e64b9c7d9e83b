//! `commits`: a transaction that a node has accepted is owed a commit, whether a `tx` step or a load has sent it.
//!
//! A mempool is not durable and has a size. So the debt is waived if a fault has disturbed the node while the
//! transaction waited, or if the load has overloaded the chain, so that other transactions had to wait for room in
//! the blocks. The waiver gives the share that was lost.

mod waits;

use std::collections::BTreeMap;
use trialnet_model::verdict::MandatoryCheck;

use trialnet_model::codes::FindingCode;
use trialnet_model::duration::format_duration;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::Record;
use trialnet_model::record::tx::UncommittedTx;
use trialnet_model::{Action, Condition, Invariant, Load, Ms, Step, StepId, abbreviate};

use self::waits::Waits;
use crate::check::{Check, CheckId};
use crate::draft::{DraftFinding, Symptom};
use crate::ledger::{Ledger, Subject};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;

const COMMITS: CheckId = CheckId::Mandatory(MandatoryCheck::Commits);
/// The least number of final blocks that must lack a transaction before it is overdue.
const MIN_BLOCKS: u64 = 10;
/// The least number of blocks over which a chain must be busy to count as overloaded.
const MIN_BUSY_BLOCKS: u64 = 5;
/// The least time that those blocks must take.
const MIN_BUSY_TIME: Ms = Ms::secs(3);

/// Whether the chain owes a commit of a transaction that is in no final block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Debt {
    /// The chain has had enough blocks and time to commit it, and nothing accounts for its absence.
    Overdue,
    /// The chain still has time.
    Open,
    /// It is overdue, but the transactions of a load were waiting for room in the blocks.
    Overload,
    /// A fault may have removed it from the mempool, or kept it there.
    Fault,
    /// The chain need not make the blocks that it would take.
    NoBlocks,
    /// An `expect.tx` step has judged it.
    Expected,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Commits {
    /// The quorum height when each load last reported its totals, by ID.
    load_heights: BTreeMap<StepId, u64>,
    waits: Waits,
    /// The debts that the closing audit has found neither paid nor overdue.
    obligations: Vec<(Subject, Obligation)>,
    has_unpaid_debts: bool,
}

impl Check for Commits {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        match record {
            Record::Load { id, .. } | Record::Workload { id, .. } => {
                self.load_heights.insert(id.clone(), view.chain.quorum_height());
            }
            Record::LoadTxResult {
                id,
                height,
                accepted_height,
                ..
            } => self.waits.add(view, id, *accepted_height, *height),
            Record::Uncommitted { id, txs } => self.judge_debts(view, id, txs, ledger),
            _ => {}
        }
    }

    /// The checks `load` and `transactions` hold the evidence for the transactions that were committed.
    fn obligations(&self, _: &View) -> Vec<Obligations> {
        if !self.has_unpaid_debts {
            return Vec::new();
        }
        vec![Obligations::new(COMMITS, self.obligations.clone())]
    }
}

impl Commits {
    /// Returns whether the chain owes a commit of `tx`, which the step `id` has sent.
    pub(crate) fn classify(&self, view: &View, id: &StepId, tx: &UncommittedTx) -> Debt {
        let plan = view.run.plan();
        if plan.steps.iter().any(|step| expects_tx(step, id)) {
            return Debt::Expected;
        }
        // Without gossip, a transaction waits until its own node proposes a block.
        let due_height = tx
            .height
            .saturating_add(MIN_BLOCKS.max(view.nodes.chain_nodes().len() as u64));
        // Behind a Service, any node may have accepted it.
        let mut senders = plan.steps.iter().map(|step| &step.action);
        let is_anywhere =
            senders.any(|step| matches!(step, Action::Load(load) if load.id == *id && load.service.is_some()));
        let holders = match is_anywhere {
            true => view.nodes.ids_of(&Vec::from_iter(plan.target_names().cloned())),
            false => view.nodes.ids_of(std::slice::from_ref(&tx.node)),
        };
        if holders
            .into_iter()
            .any(|node| was_disturbed(view, node, tx, due_height))
        {
            return Debt::Fault;
        }
        if view.lowest_final_height() < due_height {
            // Waiting is worthwhile only if the missing blocks are certain to come.
            let liveness = view.quorum.liveness();
            let must_finalize = liveness.finalizing_since.is_some() || !plan.network.reports_finalized();
            let must_grow = liveness.live_since.is_some() && !view.run.is_disabled(Invariant::MaxStall);
            return if must_grow && must_finalize {
                Debt::Open
            } else {
                Debt::NoBlocks
            };
        }
        if view.run.now().since(tx.accepted) < plan.timeouts.settle {
            return Debt::Open;
        }
        for step in &plan.steps {
            // Another step's load accounts for a loss only if it has lost transactions of its own.
            if let Action::Load(load) = &step.action
                && (load.id == *id || view.steps[step.index].load().has_unfound_txs())
                && self.was_overloaded(view, step, load, tx)
            {
                return Debt::Overload;
            }
        }
        Debt::Overdue
    }

    /// Whether the transactions of `load` were waiting for full blocks just before or just after the chain accepted
    /// `tx`, or it has worked off a backlog since. At least every second block must hold one of them.
    fn was_overloaded(&self, view: &View, step: &Step, load: &Load, tx: &UncommittedTx) -> bool {
        let track = &view.steps[step.index];
        let commits = track.load().commits_by_height(load);
        let Some(&last_commit) = commits.by_height.keys().next_back() else {
            return false;
        };
        let shortest = MIN_BUSY_BLOCKS.max(MIN_BUSY_TIME.0 / view.run.plan().network.block_time.0.max(1));
        let load_end = self.load_heights.get(&load.id).copied().unwrap_or(0);
        // Commits that long after the end of the load show a backlog.
        if last_commit > load_end.max(tx.height).saturating_add(shortest) {
            return true;
        }
        if !self.waits.show_queue_at(&load.id, tx.height) {
            return false;
        }
        // A sample needs more blocks to show the same rate.
        let length = shortest.max(commits.spacing.saturating_mul(4));
        let start = tx.height.saturating_sub(length).max(track.start_height());
        let end = last_commit.clamp(tx.height.saturating_add(shortest), tx.height.saturating_add(length));
        for (from, to) in [(start, tx.height), (tx.height, end)] {
            // Waits alone also vary with skipped slots and late polls.
            if from < to
                && commits.count(from + 1..=to).saturating_mul(2) >= to - from
                && track.load().may_have_filled(&(from + 1..=to))
            {
                return true;
            }
        }
        false
    }

    fn judge_debts(&mut self, view: &View, id: &StepId, txs: &[UncommittedTx], ledger: &mut Ledger) {
        let Some(step) = find_sender(view, id) else { return };
        let mut by_debt: BTreeMap<Debt, Vec<&UncommittedTx>> = BTreeMap::new();
        for tx in txs {
            let debt = match self.classify(view, id, tx) {
                // Only an answer shows that the transaction is missing.
                Debt::Overdue if tx.error.is_some() => Debt::Open,
                debt => debt,
            };
            by_debt.entry(debt).or_default().push(tx);
        }
        for (debt, group) in by_debt {
            // The newest transactions are not overdue yet, but they belong to the share that the chain has dropped.
            let counted = if debt == Debt::Overdue {
                txs.iter().collect()
            } else {
                group.clone()
            };
            let lost = describe_share(view, step, id, &counted);
            let obligation = match debt {
                Debt::Expected => continue,
                Debt::Overdue => {
                    self.has_unpaid_debts = true;
                    ledger.report(view, COMMITS, overdue_draft(view, step, &lost, group[0]));
                    continue;
                }
                Debt::Open => Obligation::unchecked(undecided_draft(view, step, &lost, group[0])),
                Debt::Overload => Obligation::waived(format!("{lost}, under overload")),
                Debt::Fault => Obligation::waived(format!("{lost}, after a fault on the accepting node")),
                Debt::NoBlocks => Obligation::waived(format!("{lost}, and the chain need not make more blocks")),
            };
            self.has_unpaid_debts = true;
            self.obligations.push((None, obligation));
        }
    }
}

/// Returns the `tx` or `load` step with this ID.
fn find_sender<'a>(view: &'a View, id: &StepId) -> Option<&'a Step> {
    view.run.plan().steps.iter().find(|step| match &step.action {
        Action::Tx(tx) => tx.id == *id,
        Action::Load(load) => load.id == *id,
        _ => false,
    })
}

fn expects_tx(step: &Step, id: &StepId) -> bool {
    matches!(&step.action, Action::Expect(expect) if matches!(&expect.condition, Condition::Tx { of } if of == id))
}

/// Whether `node` has crashed, or a fault may have cost it `tx` before the chain reached `due_height`.
fn was_disturbed(view: &View, node: NodeId, tx: &UncommittedTx, due_height: u64) -> bool {
    let process = view.nodes[node].process();
    if process.restarts() > 0 && process.started_at() > tx.accepted {
        return true;
    }
    let mut faults = view.faults.iter();
    faults.any(|tracked| can_lose_txs(view, tracked, node) && overlaps_wait(view, tracked, tx, due_height))
}

/// Whether a fault can empty the mempool of `node`, or drop what the node passes on.
fn can_lose_txs(view: &View, tracked: &FaultTrack, node: NodeId) -> bool {
    let impact = tracked.impact();
    if !impact.may_stop_following() && !impact.terminates_processes() {
        return false;
    }
    // A Raft follower hands its transactions to the leader, which may be any node.
    let is_raft = view.run.plan().network.consensus == ConsensusModel::Raft;
    is_raft || tracked.targets().contains(&node) || tracked.dependents().contains(&node)
}

/// Whether a fault was in effect at some time between the acceptance of `tx` and the block at `due_height`.
fn overlaps_wait(view: &View, tracked: &FaultTrack, tx: &UncommittedTx, due_height: u64) -> bool {
    let Some(planned) = tracked.planned() else {
        return false;
    };
    // A fault is over when its targets have recovered, or should have.
    let expired = tracked.revert_verified().map(|at| at + tracked.recovery_timeout());
    if tracked.recovered().or(expired).is_some_and(|end| end <= tx.accepted) {
        return false;
    }
    let plan = view.run.plan();
    let began_in_wait = planned <= tx.accepted + plan.invariants.max_stall.min(plan.timeouts.settle);
    let began_before_due_block = tracked.commits().is_none_or(|commits| commits.base <= due_height);
    began_in_wait || began_before_due_block
}

/// Says how many of the transactions of `step` were not committed.
fn describe_share(view: &View, step: &Step, id: &StepId, txs: &[&UncommittedTx]) -> String {
    if matches!(step.action, Action::Tx(_)) {
        return format!("transaction \"{id}\" was not committed");
    }
    let track = &view.steps[step.index];
    // The transactions that trialnet sends after the end of a load are not a part of its share.
    let lost = txs
        .iter()
        .filter(|tx| track.ended().is_none_or(|ended| tx.accepted <= ended))
        .count();
    if lost == 0 {
        return format!(
            "{} of the transactions that followed \"{id}\" were not committed",
            txs.len()
        );
    }
    let tracked = track.load().tracked().max(lost);
    let percent = (lost * 100).div_ceil(tracked);
    format!("{percent} % of \"{id}\" was not committed ({lost} of {tracked} tracked transactions)")
}

fn overdue_draft(view: &View, step: &Step, lost: &str, first: &UncommittedTx) -> DraftFinding {
    let code = match step.action {
        Action::Tx(_) => FindingCode::ExpectTx,
        _ => FindingCode::ExpectLoad,
    };
    let observed = format!(
        "{lost}; {} accepted {} at height {}, and {} later the chain has finalized height {} without it",
        first.node,
        abbreviate(&first.hash),
        first.height,
        format_duration(view.run.now().since(first.accepted)),
        view.lowest_final_height(),
    );
    let expected = "the chain commits every transaction that a node has accepted";
    DraftFinding::new(code, first.accepted, expected, observed)
        .with_symptom(Symptom::TooSlow { since: first.accepted })
        .at_height(first.height)
        .in_step(step.index)
}

fn undecided_draft(view: &View, step: &Step, lost: &str, first: &UncommittedTx) -> DraftFinding {
    let cause = first.error.as_deref().unwrap_or("the run ended before that was due");
    let expected = "an answer whether each accepted transaction is committed";
    let observed = format!("as far as is known, {lost}: {cause}");
    DraftFinding::not_evaluated(view, expected, observed).in_step(step.index)
}
