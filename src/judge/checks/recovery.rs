//! `recovery`: the targets of each chaos fault catch up after its revert, no node stays stuck during the steps, and all
//! nodes catch up after the last step.

mod stuck;

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::record::{Phase, Record};
use trialnet_model::{Invariant, Ms};

use self::stuck::StuckNodes;
use crate::check::{Check, CheckId};
use crate::draft::{DraftFinding, Symptom};
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations, each_node};
use crate::view::View;
use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::settle::Settling;

#[derive(Clone, Debug, Default)]
pub(crate) struct Recovery {
    /// The chaos faults whose deadline has been checked.
    judged_faults: BTreeSet<FaultId>,
    stuck: StuckNodes,
    /// Whether a deadline of the final recovery has expired.
    expired: bool,
    /// After the last step: the final height of each node, and when it last grew.
    finalized: BTreeMap<NodeId, (u64, Ms)>,
    /// After the last step: when each node was last neither syncing nor without peers.
    last_ready: BTreeMap<NodeId, Ms>,
    /// The progress of each node when the final recovery ended.
    result: Option<BTreeMap<NodeId, Settling>>,
}

impl Check for Recovery {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        if view.run.interrupted() || self.result.is_some() {
            return;
        }
        for fault in view.faults.current().map(FaultTrack::id) {
            if self.chaos_deadline(view, fault).is_some_and(|due| view.run.now() > due) {
                self.judged_faults.insert(fault);
                report_chaos_targets(view, fault, ledger);
            }
        }
        let Some(since) = view.settle.since() else {
            return self.stuck.observe(view, ledger);
        };
        // The wait for a block after the last transaction has a deadline of its own.
        if *record == Record::CommitsAwaited && view.settle.last_tx_height().is_some() {
            self.expired = false;
        }
        if let Some((node, _)) = view.new_sample() {
            let height = view.chain.final_height_of(&view.nodes, node);
            let (last_height, grew) = self.finalized.entry(node).or_insert((height, since));
            if height > *last_height {
                *last_height = height;
                *grew = view.run.now();
            }
            if view.recovery().describe_unreadiness(node).is_none() {
                self.last_ready.insert(node, view.run.now());
            }
        }
        if !self.expired && view.run.now() > since + view.run.plan().timeouts.settle {
            self.check_final_recovery(view, since, ledger);
        }
        if matches!(record, Record::Phase(Phase::Auditing | Phase::TearingDown)) {
            self.conclude(view, ledger);
        }
    }

    fn deadlines(&self, view: &View, _: &Ledger) -> Vec<Ms> {
        let settle = view.settle.since().map(|since| since + view.run.plan().timeouts.settle);
        view.faults
            .current()
            .filter_map(|tracked| self.chaos_deadline(view, tracked.id()))
            .chain(settle)
            .collect()
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let list = each_node(view, |node| self.obligation_of(view, node));
        vec![Obligations::new(CheckId::RECOVERY, list)]
    }
}

impl Recovery {
    pub(crate) const fn has_expired(&self) -> bool {
        self.expired
    }

    fn obligation_of(&self, view: &View, node: NodeId) -> Obligation {
        let Some(result) = &self.result else {
            return Obligation::Unchecked(None);
        };
        match result[&node] {
            Settling::Done => Obligation::Evaluated,
            // The run did not wait for the node because of a failure, which waives nothing.
            Settling::Exempt if view.nodes.has_crashed(&view.run, node) || view.nodes[node].has_infra_error() => {
                Obligation::Unchecked(None)
            }
            Settling::Exempt => match view.faults.why_left_down(&view.nodes, node) {
                Some(reason) => Obligation::Waived(reason),
                None => Obligation::waived("the scenario leaves it without a quorum"),
            },
            pending => {
                let expected = "the run waits until recovery after the last step completes or times out";
                let awaited = view.recovery().describe_settling(node, pending).unwrap_or_default();
                let observed = format!("still waiting for {awaited}");
                Obligation::unchecked(DraftFinding::not_evaluated(view, expected, observed))
            }
        }
    }

    /// Stores how far each node has come in the final recovery.
    fn conclude(&mut self, view: &View, ledger: &mut Ledger) {
        self.result = view.recovery().settling();
        for (node, state) in self.result.iter_mut().flatten() {
            // Some clients sync for a moment whenever they have missed a block.
            if *state == Settling::Rejoining && self.last_ready.contains_key(node) {
                *state = Settling::Done;
            }
            if *state == Settling::Done {
                ledger.record(view, CheckId::RECOVERY, Some(*node), Evaluation::Fine);
            }
        }
    }

    /// Returns the deadline by which the targets of a chaos fault must catch up. `None` if the fault
    /// has failed or is not reverted yet, if its recovery is already judged, or if the chain is allowed to halt.
    fn chaos_deadline(&self, view: &View, fault: FaultId) -> Option<Ms> {
        let tracked = &view.faults[fault];
        let reverted = tracked.revert_verified()?;
        let is_chaos = tracked.step().is_none();
        let is_decided = tracked.recovered().is_some() || self.judged_faults.contains(&fault);
        if !is_chaos || is_decided || tracked.has_failed() {
            return None;
        }
        // The targets can catch up only while the chain has a quorum.
        let live_since = view.quorum.liveness().live_since?;
        Some(reverted.max(live_since) + tracked.recovery_timeout())
    }

    /// Reports the nodes that have not recovered within `timeouts.settle` after `since`. The waits for finality and
    /// for signatures last longer while they make progress, because their length depends on the chain.
    fn check_final_recovery(&mut self, view: &View, since: Ms, ledger: &mut Ledger) {
        let timeout = view.run.plan().timeouts.settle;
        let mut keeps_waiting = awaits_signatures(view, ledger);
        for (node_id, state) in view.recovery().settling().into_iter().flatten() {
            let node = &view.nodes[node_id];
            let Some(awaited) = view.recovery().describe_settling(node_id, state) else {
                continue;
            };
            let progressed = match node.polls().finalized() {
                Some(_) => self.finalized.get(&node_id).map_or(since, |(_, at)| *at),
                None => node.polls().grew(),
            };
            let may_wait = match state {
                Settling::Finalizing(_) => view.run.now() <= progressed + timeout,
                Settling::Rejoining => {
                    (self.last_ready.get(&node_id)).is_some_and(|at| view.run.now() <= *at + MAX_GAP)
                }
                _ => false,
            };
            if may_wait {
                keeps_waiting = true;
                continue;
            }
            self.expired = true;
            let code = if node.is_disconnected() {
                FindingCode::Infra(InfraCode::PortForward)
            } else {
                FindingCode::LivenessNotRecovered
            };
            let expected = format!("recovery within {timeout} after the last step");
            let observed = format!("waiting for {awaited}; quorum height is {}", view.chain.quorum_height());
            let draft = DraftFinding::new(code, since, expected, observed).after_timeout(timeout);
            ledger.report(view, CheckId::RECOVERY, draft.on_node(node_id).at_height(node.height()));
        }
        if !keeps_waiting {
            self.expired = true;
        }
    }
}

/// Whether further blocks are being read that will decide `participation` for a validator.
fn awaits_signatures(view: &View, ledger: &Ledger) -> bool {
    let check = CheckId::Invariant(Invariant::Participation);
    if view.run.now() > view.participation.last_read() + view.run.plan().timeouts.settle {
        return false;
    }
    let mut owing = view.list_owed_signatures().into_iter();
    owing.any(|node| ledger.findings_of(check).all(|entry| entry.draft.node != Some(node)))
}

/// Reports the targets of a chaos fault that have not recovered. Targets that another fault holds down
/// are checked after that fault.
fn report_chaos_targets(view: &View, fault: FaultId, ledger: &mut Ledger) {
    let tracked = &view.faults[fault];
    let timeout = tracked.recovery_timeout();
    for node_id in view.recovery().unrecovered_nodes(fault) {
        let node = &view.nodes[node_id];
        // These nodes have no process to wait for, or a finding of their own.
        if !node.started() || node.has_infra_error() || view.nodes.has_crashed(&view.run, node_id) {
            continue;
        }
        let expected = format!(
            "the node catches up within {timeout} after {} {}",
            tracked.fault().keyword(),
            tracked.fault().id
        );
        let observed = format!(
            "{}; quorum height is {}{}",
            node.describe(),
            view.chain.quorum_height(),
            view.recovery().describe_awaited_votes(fault)
        );
        let draft = DraftFinding::new(
            FindingCode::LivenessNotRecovered,
            tracked.recovery_start(),
            expected,
            observed,
        );
        ledger.report(
            view,
            CheckId::RECOVERY,
            draft.on_node(node_id).at_height(node.height()).after_timeout(timeout),
        );
    }
}

/// Returns the finding for `node_id`, which trialnet has started and which does not respond.
///
/// If the node had to wait for Kubernetes, the timeout began at `restart_wait_began`, and excuses are measured from
/// then.
pub(super) fn hung_at_start_draft(view: &View, node_id: NodeId, restart_wait_began: Option<Ms>) -> DraftFinding {
    let node = &view.nodes[node_id];
    let waited = view.run.now().since(node.process().started_at());
    let observed = format!(
        "the process has been running for {} without a response; {}",
        format_duration(waited),
        node.describe()
    );
    let draft = DraftFinding::new(
        FindingCode::LivenessNotRecovered,
        node.process().started_at(),
        "the node responds after it is started",
        observed,
    );
    let since = restart_wait_began.unwrap_or(node.process().started_at());
    let timeout = view.run.now().since(since);
    let symptom = Symptom::MissedDeadline { since, timeout };
    draft.on_node(node_id).at_height(node.height()).with_symptom(symptom)
}
