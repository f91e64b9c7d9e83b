//! Decides whether something other than the chain accounts for a finding. No other module changes a finding's class.
//!
//! An excuse comes from a measurement of the host or the cluster, or from a failure of trialnet's own faults, services
//! or requests. A node's log never provides one. An excused finding is still reported, with its excuse, and the run
//! cannot pass.
//!
//! An *exemption*, by contrast, comes from the scenario and lets the run pass. A check cannot excuse its own finding.
//! It states the finding's `Symptom`, such as a missed deadline, and the finding's code declares its `Dependency`;
//! `Excuse::covers` decides from these.

pub(crate) mod execution;
mod restarts;
pub(crate) mod starvation;

use trialnet_model::Ms;
use trialnet_model::codes::{Dependency, FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::record::exhaustion::is_exhaustion;
use trialnet_model::record::{FaultState, Record, Sample};
use trialnet_model::verdict::Class;

use crate::draft::{DraftFinding, Symptom};
use crate::excuses::execution::find_failed_execution;
use crate::excuses::restarts::find_late_restart;
use crate::excuses::starvation::{Starvation, tolerable_delay};
use crate::view::View;
use crate::view::change::Change;
use crate::view::faults::FaultId;
use crate::view::nodes::NodeId;
use crate::view::steps::has_expectation;

/// How late the judge may learn that a resource ran out, because resources are polled.
const DETECTION_DELAY: Ms = Ms::secs(5);
/// How late the judge may learn that two clusters lost their connection, which takes several probes to confirm.
const DISCONNECTION_DELAY: Ms = Ms::secs(10);

/// The kind of an excuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Nodes or trialnet did not get the CPU time that they needed.
    Starvation,
    /// The host has run out of disk space, memory or file descriptors.
    Exhaustion,
    /// The clusters of the network have lost their connection.
    Disconnection,
    /// This fault did not work as declared, or could not be reverted.
    FailedFault(FaultId),
    /// Kubernetes was late to restart a target of a fault.
    LateRestart,
    /// Trialnet's file system held a node's sync for a trigger.
    HeldSync,
    /// Trialnet has killed a node before it had shut down. The condition ends when the node has a block again.
    ForcedKill,
    /// One of the user's pods has restarted without its data directory.
    LostDirectory,
    /// The host could not execute a node's binary.
    CannotExecute,
    /// A service has exited.
    ServiceExit,
    /// Trialnet could not read which validators signed the latest blocks.
    UnreadSigners,
    /// Trialnet could not read which branch a node is on, or no branch has won.
    UndecidedBranch,
}

/// A condition outside the chain that accounts for some failures.
#[derive(Clone, Debug)]
pub(crate) struct Excuse {
    pub(crate) cause: Cause,
    pub(crate) description: String,
    /// The nodes on which the condition was measured; empty for the host.
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) from: Ms,
    /// `None` if the condition has not ended.
    pub(crate) until: Option<Ms>,
}

impl Excuse {
    /// Returns the class of a finding with this excuse.
    pub(crate) const fn class(&self) -> Class {
        match self.cause {
            Cause::Starvation
            | Cause::LateRestart
            | Cause::HeldSync
            | Cause::ForcedKill
            | Cause::LostDirectory
            | Cause::UnreadSigners
            | Cause::UndecidedBranch => Class::Inconclusive,
            Cause::Exhaustion
            | Cause::Disconnection
            | Cause::FailedFault(_)
            | Cause::CannotExecute
            | Cause::ServiceExit => Class::Infrastructure,
        }
    }

    /// Returns the excuse that `fault` provides; `None` if it has worked as declared.
    pub(crate) fn of_fault(view: &View, fault: FaultId) -> Option<Self> {
        let tracked = &view.faults[fault];
        let (description, from) = match tracked.invalid_reason() {
            Some(reason) => (reason, tracked.planned()?),
            None => {
                let failed = tracked.revert_failed()?;
                let description = format!("\"{}\" could not be reverted", tracked.fault().id);
                (description, tracked.ending().or(tracked.reverted()).unwrap_or(failed))
            }
        };
        Some(Self {
            cause: Cause::FailedFault(fault),
            description,
            nodes: tracked.targets().to_vec(),
            from,
            until: tracked.revert_verified(),
        })
    }

    /// Whether the condition existed at some time from `from` to `to`. Steps are sequential, so a condition that began
    /// at the time `to` came afterwards.
    pub(crate) fn overlaps(&self, from: Ms, to: Ms) -> bool {
        self.from < to && self.until.is_none_or(|until| from <= until)
    }

    fn covers(&self, view: &View, draft: &DraftFinding) -> bool {
        let is_deadline = matches!(draft.symptom, Symptom::MissedDeadline { .. } | Symptom::TooSlow { .. });
        let blames_chain = matches!(draft.class, Class::LivenessFailed | Class::ExpectationFailed);
        let dependency = draft.code.dependency();
        let is_recovery = matches!(dependency, Dependency::Recovery | Dependency::Upgrade);
        let is_concurrent = self.overlaps(draft.since, draft.detected);
        match self.cause {
            Cause::Starvation | Cause::LateRestart | Cause::HeldSync => blames_chain && is_deadline,
            // A node must survive the loss of its peers, so an exit is not excused.
            Cause::Disconnection => blames_chain && is_deadline && draft.detected >= self.from,
            Cause::Exhaustion | Cause::CannotExecute => {
                blames_chain && draft.symptom != Symptom::WrongValue && draft.detected >= self.from
            }
            // An expectation describes the chain under the declared faults, so it says nothing under others.
            Cause::FailedFault(fault) => {
                let is_expectation = draft
                    .step
                    .is_some_and(|step| has_expectation(&view.run.plan().steps[step]))
                    && draft.class != Class::SafetyViolated;
                let was_slowed = blames_chain && is_deadline && view.faults[fault].exceeded_scope();
                let is_premise = draft.depends_on.contains(&fault) && view.faults[fault].no_effect().is_some();
                is_premise || (is_concurrent && (is_expectation || was_slowed))
            }
            // A relayer or an indexer can affect any value that a scenario reads, but not the chain's progress.
            Cause::ServiceExit => {
                dependency == Dependency::Services && draft.symptom != Symptom::WrongValue && is_concurrent
            }
            Cause::ForcedKill if draft.detected < self.from => false,
            Cause::ForcedKill => match draft.code {
                FindingCode::SafetyTxLost | FindingCode::SafetyBalance => {
                    draft.node.is_none_or(|node| self.nodes.contains(&node))
                }
                FindingCode::LivenessExit => {
                    draft.node.is_some_and(|node| self.nodes.contains(&node))
                        && self.until.is_none_or(|until| draft.detected <= until)
                }
                _ => false,
            },
            // A validator without its signing state may sign or build the same heights again.
            Cause::LostDirectory => {
                draft.class < Class::Infrastructure
                    && draft.code != FindingCode::DeployNoVolume
                    && draft.detected >= self.from
            }
            Cause::UndecidedBranch => is_recovery,
            Cause::UnreadSigners => {
                is_recovery
                    && draft
                        .node
                        .is_some_and(|node| view.recovery().awaited_signature(node).is_some())
            }
        }
    }
}

/// The excuses of a run so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Excuses {
    listed: Vec<Excuse>,
    /// Short periods without a CPU, which are an excuse only if they add up within a missed deadline.
    pub(crate) starvation: Starvation,
}

impl Excuses {
    pub(crate) fn observe(&mut self, view: &View, record: &Record) {
        if view.run.closed().is_some() {
            return;
        }
        self.starvation.observe(view, record);
        match record {
            Record::InfraError(error) if is_exhaustion(error.code().into()) => self.listed.push(Excuse {
                cause: Cause::Exhaustion,
                description: error.message().to_owned(),
                nodes: error
                    .node()
                    .and_then(|name| view.nodes.id_of(name))
                    .into_iter()
                    .collect(),
                from: view.run.now().since(DETECTION_DELAY),
                until: None,
            }),
            Record::InfraError(error) if error.code() == InfraCode::ClusterLink => self.listed.push(Excuse {
                cause: Cause::Disconnection,
                description: error.message().to_owned(),
                nodes: Vec::new(),
                from: view.run.now().since(DISCONNECTION_DELAY),
                until: None,
            }),
            Record::ForcedKill { node } => self.listed.push(Excuse {
                cause: Cause::ForcedKill,
                description: format!("trialnet killed {node} before it had shut down, so it may have lost data"),
                nodes: view.nodes.id_of(node).into_iter().collect(),
                from: view.run.now(),
                until: None,
            }),
            Record::Sample(sample) if sample.height > 0 => self.end_forced_kills(view, sample),
            Record::Fault { id, state, .. } => {
                let Some(fault) = view.faults.id_of(id) else { return };
                if matches!(
                    state,
                    FaultState::NoEffect | FaultState::ExceededScope | FaultState::RevertFailed
                ) {
                    self.listed.extend(Excuse::of_fault(view, fault));
                }
                // The excuse of a failed fault ends with its verified revert.
                for excuse in &mut self.listed {
                    if excuse.cause == Cause::FailedFault(fault) {
                        excuse.until = view.faults[fault].revert_verified();
                    }
                }
            }
            _ => {}
        }
        if let Some(node) = view.find_lost_directory()
            && self.listed.iter().all(|excuse| excuse.cause != Cause::LostDirectory)
        {
            self.listed.push(Excuse {
                cause: Cause::LostDirectory,
                description: format!("{} has restarted without its data", view.nodes[node].name()),
                nodes: vec![node],
                from: view.run.now(),
                until: None,
            });
        }
        if let Some(node) = find_failed_execution(view, record) {
            self.listed.push(Excuse {
                cause: Cause::CannotExecute,
                description: format!("the binary of {} could not be executed", view.nodes[node].name()),
                nodes: vec![node],
                from: view.run.now(),
                until: None,
            });
        }
        if let Some(Change::UnexpectedExit(node)) = view.change
            && view.nodes.is_service(node)
            && view.nodes.has_crashed(&view.run, node)
        {
            self.listed.push(Excuse {
                cause: Cause::ServiceExit,
                description: format!("the service {} has exited", view.nodes[node].name()),
                nodes: vec![node],
                from: view.run.now(),
                until: None,
            });
        }
    }

    /// Ends the excuse of each forced kill after which the node has reported the block in `sample`.
    fn end_forced_kills(&mut self, view: &View, sample: &Sample) {
        let Some(node) = view.nodes.id_of(&sample.node) else {
            return;
        };
        for excuse in &mut self.listed {
            if excuse.cause == Cause::ForcedKill && excuse.from < sample.sent && excuse.nodes.contains(&node) {
                excuse.until.get_or_insert(view.run.now());
            }
        }
    }

    pub(crate) const fn count(&self) -> usize {
        self.listed.len()
    }

    /// Returns the excuse for a finding that was detected just now.
    pub(crate) fn find(&self, view: &View, draft: &DraftFinding) -> Option<Excuse> {
        if let Some(excuse) = self.find_listed(view, draft) {
            return Some(excuse);
        }
        // These are not stored, because they depend on the finding's own period or on the current state.
        let candidates = [
            self.starvation.find(view, draft),
            find_late_restart(view, draft),
            find_held_sync(view, draft),
            find_unread_signers(view, draft),
            find_undecided_branch(view, draft),
        ];
        candidates
            .into_iter()
            .flatten()
            .find(|excuse| excuse.covers(view, draft))
    }

    /// Returns an infrastructure error that accounts for a finding, which may be older than the error's record.
    pub(crate) fn find_listed(&self, view: &View, draft: &DraftFinding) -> Option<Excuse> {
        self.listed.iter().find(|excuse| excuse.covers(view, draft)).cloned()
    }
}

/// Returns an excuse if a missed deadline depends on a node that waited for trialnet for much of the timeout. A sync is
/// normally held for milliseconds, which excuses nothing.
fn find_held_sync(view: &View, draft: &DraftFinding) -> Option<Excuse> {
    let Symptom::MissedDeadline { since, timeout } = draft.symptom else {
        return None;
    };
    // A finding about the whole network depends on every validator.
    let involved = view.nodes.ids_where(|node| match draft.node {
        Some(named) => named == node,
        None => view.chain.power(&view.nodes, node) > 0,
    });
    for node_id in involved {
        let node = &view.nodes[node_id];
        let from = node.process().held_sync().start.max(since);
        let until = node.process().held_sync().end.min(view.run.now());
        let held = until.since(from);
        if held > tolerable_delay(timeout) {
            return Some(Excuse {
                cause: Cause::HeldSync,
                description: format!("trialnet held a sync of {} for {}", node.name(), format_duration(held)),
                nodes: vec![node_id],
                from,
                until: Some(until),
            });
        }
    }
    None
}

fn find_unread_signers(view: &View, draft: &DraftFinding) -> Option<Excuse> {
    let height = view.participation.unread_above(&view.run, &view.chain)?;
    Some(Excuse {
        cause: Cause::UnreadSigners,
        description: format!("trialnet could not read the signers of the blocks above {height}"),
        nodes: Vec::new(),
        from: draft.since,
        until: None,
    })
}

fn find_undecided_branch(view: &View, draft: &DraftFinding) -> Option<Excuse> {
    let node = draft.node?;
    Some(Excuse {
        cause: Cause::UndecidedBranch,
        description: view.recovery().explain_undecided_branch(node)?,
        nodes: vec![node],
        from: draft.since,
        until: None,
    })
}
