//! The lifecycle of one fault.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trialnet_model::{Action, Fault, FaultDuration, Impact, Ms, Plan, StepId, Targets};

use crate::view::catch_up::CatchUp;
use crate::view::faults::FaultId;
use crate::view::nodes::{NodeId, to_indices, to_node_ids};
use crate::view::quorum::HaltBaseline;

/// The growth of the quorum height while one fault was active.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FaultBlocks {
    /// When counting starts: one poll interval after the fault was verified. Blocks seen earlier may predate the fault.
    pub(crate) from: Ms,
    /// The height from which blocks are counted: the highest height that any node reported before counting started.
    pub(crate) base: u64,
    /// The highest quorum height that was observed while the fault was active.
    pub(crate) last: u64,
    /// When the quorum height last grew while the fault was active. Initially the time when the fault was verified.
    pub(crate) grew: Ms,
}

impl FaultBlocks {
    pub(crate) fn new(base: u64, verified: Ms, poll_interval: Ms) -> Self {
        Self {
            from: verified + poll_interval,
            base,
            last: base,
            grew: verified,
        }
    }

    /// Returns the number of blocks committed while the fault was active.
    pub(crate) const fn blocks(&self) -> u64 {
        self.last.saturating_sub(self.base)
    }
}

/// The lifecycle of a fault, built from the records.
#[derive(Clone, Debug)]
pub(crate) struct FaultTrack {
    pub(super) id: FaultId,
    pub(super) fault: Fault,
    pub(super) impact: Impact,
    /// Whether Kubernetes restarts the fault's targets automatically.
    pub(super) auto_restarts: bool,
    /// The index of the step that injects the fault; `None` for a chaos fault.
    pub(super) step: Option<usize>,
    /// For a repetition of a repeated fault: the ID of the first injection.
    pub(super) repeat_of: Option<StepId>,
    /// The target nodes. Empty for a fault on the leader until the leader is known.
    pub(super) targets: Arc<[NodeId]>,
    /// The other nodes that the fault has disconnected from the quorum, such as a validator whose sentries it kills.
    /// Like the targets, they may lag, and must catch up after the revert.
    pub(super) dependents: BTreeSet<NodeId>,
    /// Those dependents that require a service which the fault takes down. They may also exit or stop responding.
    required_by: BTreeSet<NodeId>,
    pub(super) planned: Option<Ms>,
    pub(super) injected: Option<Ms>,
    pub(super) verified: Option<Ms>,
    pub(super) reverted: Option<Ms>,
    pub(super) revert_verified: Option<Ms>,
    /// When a probe found that the fault's effect was absent, had disappeared, or went beyond the declared effect.
    pub(super) no_effect: Option<Ms>,
    /// Whether the fault had side effects, for example on nodes that it does not target.
    pub(super) exceeded_scope: bool,
    /// When reverting the fault failed.
    pub(super) revert_failed: Option<Ms>,
    /// For a fault that blocks disk writes: each target's height before the fault. Later blocks may be lost.
    pub(super) persisted_heights: BTreeMap<NodeId, u64>,
    /// The first time that a target's pod or process was replaced during the fault. The replacement is not affected.
    pub(super) dropped: Option<Ms>,
    /// The targets whose pod or process was replaced during the fault, and when.
    pub(super) dropped_targets: BTreeMap<NodeId, Ms>,
    /// The targets that the fault does not apply to: a `start` step has restarted them or, in an upgrade batch that has
    /// begun with the halt of another target, they still run.
    pub(super) released: BTreeSet<NodeId>,
    /// When the revert began. From then on, the fault is no longer certainly in effect.
    pub(super) ending: Option<Ms>,
    /// For an upgrade batch: whether its nodes halted at the upgrade height before the step stopped them.
    pub(super) halted_early: bool,
    /// When the fault was healed manually, as opposed to by a step or by expiry.
    pub(super) manual_heal: Option<Ms>,
    /// For an upgrade batch: when it passed the health check after its upgrade, or was rolled back.
    pub(super) gated: Option<Ms>,
    /// When the fault's upgrade batch failed, or a restarted target did not come up. Both are failures of the chain.
    pub(super) failed: Option<Ms>,
    /// How long the targets may take to catch up after the revert: the `expect.recovery` timeout, or `timeouts.settle`.
    pub(super) recovery_timeout: Ms,
    /// The targets' progress in catching up; `None` until the revert is verified.
    pub(super) catch_up: Option<CatchUp>,
    pub(super) recovered: Option<Ms>,
    /// Why the fault was skipped instead of injected; `None` if it was not.
    pub(super) skipped: Option<String>,
    /// The height that the chain must not exceed if this fault halts it; `None` until the fault is verified.
    pub(super) halt_baseline: Option<HaltBaseline>,
    /// The blocks committed while the fault was active; `None` until its effect is verified.
    pub(super) commits: Option<FaultBlocks>,
    /// When each target's process first started again while the fault was declared.
    pub(super) restarted: BTreeMap<NodeId, Ms>,
}

impl FaultTrack {
    pub(crate) const fn id(&self) -> FaultId {
        self.id
    }

    pub(crate) const fn fault(&self) -> &Fault {
        &self.fault
    }

    pub(crate) const fn impact(&self) -> &Impact {
        &self.impact
    }

    pub(crate) const fn auto_restarts(&self) -> bool {
        self.auto_restarts
    }

    pub(crate) const fn step(&self) -> Option<usize> {
        self.step
    }

    pub(crate) fn repeat_of(&self) -> Option<&str> {
        self.repeat_of.as_deref()
    }

    pub(crate) const fn targets(&self) -> &Arc<[NodeId]> {
        &self.targets
    }

    pub(crate) const fn dependents(&self) -> &BTreeSet<NodeId> {
        &self.dependents
    }

    pub(crate) const fn planned(&self) -> Option<Ms> {
        self.planned
    }

    pub(crate) const fn injected(&self) -> Option<Ms> {
        self.injected
    }

    pub(crate) const fn verified(&self) -> Option<Ms> {
        self.verified
    }

    pub(crate) const fn reverted(&self) -> Option<Ms> {
        self.reverted
    }

    pub(crate) const fn revert_verified(&self) -> Option<Ms> {
        self.revert_verified
    }

    pub(crate) const fn no_effect(&self) -> Option<Ms> {
        self.no_effect
    }

    pub(crate) const fn exceeded_scope(&self) -> bool {
        self.exceeded_scope
    }

    pub(crate) const fn revert_failed(&self) -> Option<Ms> {
        self.revert_failed
    }

    pub(crate) const fn dropped(&self) -> Option<Ms> {
        self.dropped
    }

    pub(crate) const fn dropped_targets(&self) -> &BTreeMap<NodeId, Ms> {
        &self.dropped_targets
    }

    pub(crate) const fn released(&self) -> &BTreeSet<NodeId> {
        &self.released
    }

    pub(crate) const fn ending(&self) -> Option<Ms> {
        self.ending
    }

    pub(crate) const fn manual_heal(&self) -> Option<Ms> {
        self.manual_heal
    }

    pub(crate) const fn gated(&self) -> Option<Ms> {
        self.gated
    }

    pub(crate) const fn failed(&self) -> Option<Ms> {
        self.failed
    }

    pub(crate) const fn recovery_timeout(&self) -> Ms {
        self.recovery_timeout
    }

    pub(crate) const fn catch_up(&self) -> Option<&CatchUp> {
        self.catch_up.as_ref()
    }

    pub(crate) const fn recovered(&self) -> Option<Ms> {
        self.recovered
    }

    pub(crate) fn skipped(&self) -> Option<&str> {
        self.skipped.as_deref()
    }

    pub(crate) const fn halt_baseline(&self) -> Option<&HaltBaseline> {
        self.halt_baseline.as_ref()
    }

    pub(crate) const fn commits(&self) -> Option<FaultBlocks> {
        self.commits
    }

    pub(crate) const fn restarted(&self) -> &BTreeMap<NodeId, Ms> {
        &self.restarted
    }
}

impl FaultTrack {
    /// Creates the tracker of a fault that has not begun. [`Faults`](super::Faults) assigns its ID.
    pub(super) fn new(plan: &Plan, step: Option<usize>, fault: &Fault) -> Self {
        let targets: Vec<usize> = match &fault.targets {
            Targets::Nodes(names) => plan.target_indices(names),
            Targets::Leader { .. } => Vec::new(),
        };
        let mut required_by = BTreeSet::new();
        if fault.impact().takes_offline() {
            let down = plan.nodes_down_with(&targets).into_iter();
            required_by = to_node_ids(down.filter(|node| !targets.contains(node)));
        }
        Self {
            id: FaultId::default(),
            fault: fault.clone(),
            impact: fault.impact(),
            auto_restarts: plan.auto_restarts(fault),
            step,
            repeat_of: None,
            targets: to_node_ids(targets),
            dependents: required_by.clone(),
            required_by,
            planned: None,
            injected: None,
            verified: None,
            reverted: None,
            revert_verified: None,
            no_effect: None,
            exceeded_scope: false,
            revert_failed: None,
            persisted_heights: BTreeMap::new(),
            dropped: None,
            dropped_targets: BTreeMap::new(),
            released: BTreeSet::new(),
            ending: None,
            halted_early: false,
            manual_heal: None,
            gated: None,
            failed: None,
            recovery_timeout: plan.timeouts.settle,
            catch_up: None,
            recovered: None,
            skipped: None,
            halt_baseline: None,
            commits: None,
            restarted: BTreeMap::new(),
        }
    }

    /// Whether `id` is the ID of this fault or, for a repetition, the ID of its first injection.
    pub(crate) fn matches_id(&self, id: &StepId) -> bool {
        self.fault.id == *id || self.repeat_of.as_deref() == Some(id)
    }

    /// Returns the ID by which steps refer to the fault: for a repetition, that of the first injection.
    pub(crate) fn first_id(&self) -> &str {
        self.repeat_of.as_deref().unwrap_or(&self.fault.id)
    }

    /// Whether this is a repetition that has not been verified yet.
    pub(crate) const fn is_pending_repeat(&self) -> bool {
        self.repeat_of.is_some() && self.verified.is_none() && self.skipped.is_none() && !self.has_failed()
    }

    /// Whether `node` is a target that was neither replaced nor restarted by a `start` step during the fault, or
    /// requires a service that is a target.
    pub(crate) fn applies_to(&self, node: NodeId) -> bool {
        if self.required_by.contains(&node) {
            return true;
        }
        self.targets.contains(&node) && !self.dropped_targets.contains_key(&node) && !self.released.contains(&node)
    }

    /// Whether the fault accounts for failures of `node`. If the node's pod or process was replaced during the fault,
    /// failures are accepted only for `recovery_timeout` after the replacement, so that the new process can start.
    pub(crate) fn explains(&self, node: NodeId, now: Ms) -> bool {
        if self.required_by.contains(&node) {
            return true;
        }
        if !self.targets.contains(&node) || self.released.contains(&node) {
            return false;
        }
        let replaced = self.dropped_targets.get(&node);
        replaced.is_none_or(|at| now <= *at + self.recovery_timeout)
    }

    /// Whether the fault's injection has begun and its revert is not verified yet. Such a fault is called *declared*.
    pub(crate) const fn is_declared(&self) -> bool {
        self.is_upgrading() || (self.planned.is_some() && self.revert_verified.is_none() && self.skipped.is_none())
    }

    /// Whether the fault has begun, and its targets have not recovered from it. Any other fault is not declared, in
    /// effect, certain or active, and has no deadline.
    pub(crate) const fn is_current(&self) -> bool {
        self.is_declared() || (self.planned.is_some() && self.recovered.is_none())
    }

    /// Whether the fault may affect its targets: from the start of its injection until they have caught up after the
    /// revert, or `recovery_timeout` has expired.
    pub(crate) fn may_be_in_effect(&self, now: Ms) -> bool {
        if self.is_declared() {
            return true;
        }
        if self.planned.is_none() || self.skipped.is_some() {
            return false;
        }
        self.recovery_deadline().is_some_and(|deadline| now <= deadline)
    }

    /// Returns when the targets must have caught up; `None` before the revert is verified, and after they have.
    pub(crate) fn recovery_deadline(&self) -> Option<Ms> {
        if self.recovered.is_some() {
            return None;
        }
        Some(self.revert_verified? + self.recovery_timeout)
    }

    /// Returns the earliest time at which the fault may have ended, by revert, expiry or failure; `None` if unknown so
    /// far.
    pub(crate) fn certain_until(&self) -> Option<Ms> {
        let expiry = match (self.fault.duration, self.verified) {
            (FaultDuration::For(time), Some(verified)) => Some(verified + time),
            _ => None,
        };
        let ends = [
            expiry,
            self.ending,
            self.dropped,
            self.reverted,
            self.revert_verified,
            self.no_effect,
        ];
        ends.into_iter().flatten().min()
    }

    /// Whether the fault is verified and its revert has not begun.
    pub(crate) fn is_certain(&self, now: Ms) -> bool {
        // A double signer can give a side a quorum, so the assumption that favors the chain is that it runs.
        if self.impact.starts_double_signers() {
            return self.is_declared();
        }
        if self.verified.is_none() || self.fault.duration == FaultDuration::Immediate {
            return false;
        }
        // Kubernetes may restart a target before its absence is recorded, or reschedule a drained pod on another
        // cluster node. It is unknown when a node needs to write to disk.
        if self.auto_restarts || self.impact.may_stay_online() || self.impact.consumes_disk() {
            return false;
        }
        // Passing the height of an upgrade plan is a failure, but not a safety violation.
        if self.impact.halts_for_upgrade() {
            return false;
        }
        self.certain_until().is_none_or(|until| now < until)
    }

    /// Whether the fault may still be active when the run ends. That is allowed for a node that was stopped and never
    /// restarted, and for a node that halted at an upgrade height.
    pub(crate) fn may_persist(&self) -> bool {
        let dead = self.impact.keeps_dead() || self.impact.halts_for_upgrade();
        let held = matches!(
            self.fault.duration,
            FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart
        ) && !self.auto_restarts;
        dead && held && self.reverted.is_none()
    }

    /// Whether the fault is active and will not be reverted before the teardown.
    pub(crate) fn outlasts_run(&self) -> bool {
        self.is_declared() && (self.may_persist() || self.has_failed())
    }

    /// Whether the fault terminates this component of its targets once, as a kill does. It then does not explain an
    /// exit after the component has restarted.
    pub(crate) fn terminates_once(&self, component: &str) -> bool {
        self.impact.is_one_shot() && self.fault.component.as_ref().is_none_or(|target| target == component)
    }

    /// Whether trialnet may stop or start a target's process because of this fault. This is also true for a
    /// misbehavior, because clearing one may require a restart.
    pub(crate) fn restarts_processes(&self) -> bool {
        self.impact.explains_exit() || self.impact.misbehaves()
    }

    /// Whether a step with this action reverts the fault, at least for some targets.
    pub(crate) fn is_ended_by(&self, action: &Action, plan: &Plan) -> bool {
        match action {
            Action::Heal { faults } => faults.iter().any(|id| self.matches_id(id)),
            Action::Start { nodes } if plan.is_ended_by_start(&self.fault) => {
                let targets = plan.node_names(&to_indices::<Vec<_>>(self.targets.iter()));
                targets.iter().any(|name| nodes.contains(name))
            }
            _ => false,
        }
    }

    /// Returns when the targets could begin to recover: when the revert was verified or, failing that, performed.
    /// Returns 0 if the fault is not reverted.
    pub(crate) fn recovery_start(&self) -> Ms {
        self.revert_verified.or(self.reverted).unwrap_or_default()
    }

    /// Returns the wait for the targets to catch up, from the verified revert until they have recovered.
    pub(crate) fn awaited_catch_up(&self) -> Option<&CatchUp> {
        if self.recovered.is_some() {
            return None;
        }
        self.catch_up.as_ref()
    }

    /// Returns the version that the targets run after the fault, if the fault is a rollout of that version.
    pub(crate) fn rolled_out_version<'a>(&self, plan: &'a Plan) -> Option<&'a str> {
        let change = plan.steps[self.step?].change.as_ref()?;
        match (&change.expect_version, &change.group) {
            (Some(_), Some(group)) => Some(&group.version),
            _ => None,
        }
    }

    /// Describes how the fault failed to work as declared, which invalidates results under it; `None` if it worked.
    pub(crate) fn invalid_reason(&self) -> Option<String> {
        let id = &self.fault.id;
        self.no_effect?;
        Some(match (self.exceeded_scope, self.verified) {
            (true, _) => format!("\"{id}\" exceeded its scope"),
            (false, Some(_)) => format!("the effect of \"{id}\" vanished"),
            (false, None) => format!("\"{id}\" had no effect"),
        })
    }

    /// Whether the fault did not work as declared, could not be reverted, or belongs to a failed upgrade batch.
    pub(crate) const fn has_failed(&self) -> bool {
        self.no_effect.is_some() || self.revert_failed.is_some() || self.failed.is_some()
    }

    /// Returns the earliest time at which the fault may have ended, also counting a target's restart by Kubernetes.
    pub(crate) fn active_until(&self) -> Option<Ms> {
        if !self.auto_restarts {
            return self.certain_until();
        }
        self.restarted.values().copied().chain(self.certain_until()).min()
    }

    /// Returns when the targets began to wait for Kubernetes to restart them; `None` if the fault still keeps them
    /// down, or if Kubernetes does not restart them.
    pub(crate) fn restart_wait_began(&self) -> Option<Ms> {
        if self.auto_restarts {
            self.verified
        } else if self.impact.replaces_containers() {
            self.reverted
        } else {
            None
        }
    }

    pub(crate) fn is_active(&self, now: Ms) -> bool {
        self.verified.is_some() && self.active_until().is_none_or(|until| now < until)
    }

    /// Whether this fault stands for a batch of nodes that is being upgraded and has not passed its health check yet.
    pub(crate) const fn is_upgrading(&self) -> bool {
        self.impact.upgrades() && self.planned.is_some() && self.gated.is_none()
    }

    /// Returns the nodes of which no process runs while the fault is active.
    pub(crate) fn stopped_nodes(&self) -> impl Iterator<Item = NodeId> {
        let stops_all = self.impact.stops_running() && self.fault.component.is_none();
        self.targets
            .iter()
            .copied()
            .filter(move |node| stops_all && self.applies_to(*node))
    }

    /// Whether the fault currently keeps the node stopped or paused.
    pub(crate) fn holds_down(&self, node: NodeId) -> bool {
        let down = self.impact.terminates_processes() || self.impact.pauses();
        down && self.is_declared() && self.applies_to(node)
    }

    /// Returns the lowest height to which the fault may reset `node`; `None` if it cannot lower the node's height.
    pub(super) fn regression_floor(&self, node: NodeId, now: Ms) -> Option<u64> {
        if !self.explains(node, now) {
            return None;
        }
        // The data is deleted with the pod, at a time that only Kubernetes knows.
        if self.is_declared() && self.fault.wipe && self.impact.removes_pods() {
            return Some(0);
        }
        // Lost writes show only after a restart, which may come after the heal.
        if self.may_be_in_effect(now) && self.impact.blocks_writes() {
            return Some(self.persisted_heights.get(&node).copied().unwrap_or(0));
        }
        None
    }
}
