//! `recovery`: the targets of each chaos fault catch up after its revert, and all nodes do so after the last step.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Ms;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{Phase, Record};

use crate::check::Check;
use crate::findings::{DraftFinding, Findings, Symptom};
use crate::obligations::{Proof, State, each_node};
use crate::text::format_duration;
use crate::view::View;
use crate::view::settle::Settling;

#[derive(Clone, Debug, Default)]
pub(crate) struct Recovery {
    /// The indices of the chaos faults whose deadline has been checked.
    judged_faults: BTreeSet<usize>,
    /// Whether a deadline of the final recovery has expired.
    expired: bool,
    /// After the last step: the final height of each node, and when it last grew.
    finalized: BTreeMap<usize, (u64, Ms)>,
    /// The progress of each node when the final recovery ended.
    result: Option<Vec<Settling>>,
}

impl Check for Recovery {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        if view.run.interrupted || self.result.is_some() {
            return;
        }
        for at in 0..view.faults.len() {
            if self.chaos_deadline(view, at).is_some_and(|due| view.run.now > due) {
                self.judged_faults.insert(at);
                report_chaos_targets(view, at, findings);
            }
        }
        let Some((_, since)) = view.settle.mark else { return };
        if let Some((i, _)) = view.new_sample() {
            let height = view.chain.final_height_of(&view.nodes, i);
            let last = self.finalized.entry(i).or_insert((height, since));
            if height > last.0 {
                *last = (height, view.run.now);
            }
        }
        if !self.expired && view.run.now > since + view.run.plan.timeouts.settle {
            self.check_final_recovery(view, since, findings);
        }
        if matches!(record, Record::Phase(Phase::Auditing | Phase::TearingDown)) {
            self.result = view.recovery().settling();
        }
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        let settle = view.settle.mark.map(|(_, since)| since + view.run.plan.timeouts.settle);
        (0..view.faults.len())
            .filter_map(|at| self.chaos_deadline(view, at))
            .chain(settle)
            .collect()
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        let state = |i: usize| match self.result.as_ref().map(|nodes| nodes[i]) {
            None => State::Unchecked(None),
            Some(Settling::Done) => State::Held,
            Some(Settling::Exempt) if view.nodes.has_crashed(&view.run, i) || view.nodes[i].has_infra_error => {
                State::Unchecked(None)
            }
            Some(Settling::Exempt) => State::Waived(
                view.faults
                    .why_left_down(&view.nodes, i)
                    .unwrap_or("the scenario leaves it without a quorum".to_owned()),
            ),
            Some(pending) => {
                let expected = "the run waits until recovery after the last step completes or times out";
                let observed = format!(
                    "still waiting for {}",
                    view.recovery().describe_settling(i, pending).unwrap_or_default()
                );
                State::unchecked(DraftFinding::new(
                    FindingCode::EvidenceNotEvaluated,
                    view.run.now,
                    expected,
                    observed,
                ))
            }
        };
        vec![Proof::new(
            "recovery",
            &[FindingCode::LivenessNotRecovered],
            each_node(view, state),
        )]
    }
}

impl Recovery {
    pub(crate) const fn has_expired(&self) -> bool {
        self.expired
    }

    /// Returns the deadline by which the targets of the chaos fault at index `at` must catch up. `None` if the fault
    /// has failed or is not reverted yet, if its recovery is already judged, or if the chain is allowed to halt.
    fn chaos_deadline(&self, view: &View, at: usize) -> Option<Ms> {
        let tracked = &view.faults[at];
        let from = tracked
            .revert_verified
            .filter(|_| tracked.step.is_none() && tracked.recovered.is_none())?;
        if tracked.has_failed() || self.judged_faults.contains(&at) {
            return None;
        }
        Some(from.max(view.quorum.liveness.live_since?) + tracked.recovery_timeout)
    }

    /// Reports the nodes that have not recovered within `timeouts.settle` after `since`. The wait for finality lasts
    /// longer while it makes progress, because its length depends on the chain.
    fn check_final_recovery(&mut self, view: &View, since: Ms, findings: &mut Findings) {
        let timeout = view.run.plan.timeouts.settle;
        let mut is_finalizing = false;
        for (i, state) in view.recovery().settling().into_iter().flatten().enumerate() {
            let node = &view.nodes[i];
            let Some(awaited) = view.recovery().describe_settling(i, state) else {
                continue;
            };
            let progressed = match node.finalized {
                Some(_) => self.finalized.get(&i).map_or(since, |(_, at)| *at),
                None => node.grew,
            };
            if matches!(state, Settling::Finalizing(_)) && view.run.now <= progressed + timeout {
                is_finalizing = true;
                continue;
            }
            self.expired = true;
            let code = if node.is_disconnected() {
                FindingCode::Infra(InfraCode::PortForward)
            } else {
                FindingCode::LivenessNotRecovered
            };
            let expected = format!("recovery within {timeout} after the last step");
            let observed = format!("waiting for {awaited}; quorum height is {}", view.chain.heights.quorum);
            let draft = DraftFinding::new(code, since, expected, observed).after_timeout(timeout);
            findings.add(view, draft.on_node(i).at_height(node.height()));
        }
        self.expired |= !is_finalizing;
    }
}

/// Reports the targets of the chaos fault at index `at` that have not recovered. Targets that another fault holds down
/// are checked after that fault.
fn report_chaos_targets(view: &View, at: usize, findings: &mut Findings) {
    let tracked = &view.faults[at];
    let timeout = tracked.recovery_timeout;
    for i in view.recovery().unrecovered_nodes(at) {
        let node = &view.nodes[i];
        if !node.started || node.has_infra_error || view.nodes.has_crashed(&view.run, i) {
            continue;
        }
        let expected = format!(
            "the node catches up within {timeout} after {} {}",
            tracked.fault.keyword(),
            tracked.fault.id
        );
        let observed = format!(
            "{}; quorum height is {}{}",
            node.describe(),
            view.chain.heights.quorum,
            view.recovery().describe_awaited_votes(at)
        );
        let draft = DraftFinding::new(
            FindingCode::LivenessNotRecovered,
            tracked.recovery_start(),
            expected,
            observed,
        );
        findings.add(view, draft.on_node(i).at_height(node.height()).after_timeout(timeout));
    }
}

/// Returns the finding for node `i`, which trialnet has started and which does not respond.
///
/// If the node had to wait for Kubernetes, the timeout began at `restart_wait_began`, and excuses are measured from
/// then.
pub(super) fn hung_at_start_draft(view: &View, i: usize, restart_wait_began: Option<Ms>) -> DraftFinding {
    let node = &view.nodes[i];
    let waited = view.run.now.since(node.process_started);
    let observed = format!(
        "the process has been running for {} without a response; {}",
        format_duration(waited),
        node.describe()
    );
    let draft = DraftFinding::new(
        FindingCode::LivenessNotRecovered,
        node.process_started,
        "the node responds after it is started",
        observed,
    );
    let since = restart_wait_began.unwrap_or(node.process_started);
    let timeout = view.run.now.since(since);
    let symptom = Symptom::MissedDeadline { since, timeout };
    draft.on_node(i).at_height(node.height()).with_symptom(symptom)
}
