//! Tracks the lifecycle of each fault.

pub(crate) mod recovery;
mod symptoms;
mod topology;
pub(crate) mod views;

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::FaultState;
use trialnet_model::{
    Action, Condition, Expect, Fault, FaultDuration, Impact, Ms, NodeName, Plan, Repeat, ScheduledFault, Targets,
    Window,
};

use crate::view::View;
use crate::view::fault_scope::FaultBlocks;
use crate::view::faults::views::CutBaseline;

/// The lifecycle of a fault, built from the records.
#[derive(Clone, Debug)]
pub(crate) struct FaultTrack {
    pub(crate) fault: Fault,
    pub(crate) impact: Impact,
    /// Whether Kubernetes restarts the fault's targets automatically.
    pub(crate) auto_restarts: bool,
    /// The index of the step that injects the fault; `None` for a chaos fault.
    pub(crate) step: Option<usize>,
    /// For a repetition of a repeated fault: the ID of the first injection.
    pub(crate) repeat_of: Option<String>,
    /// The indices of the target nodes. Empty for a fault on the leader until the leader is known.
    pub(crate) targets: Vec<usize>,
    /// The other nodes that the fault has disconnected from the quorum, such as a validator whose sentries it kills.
    /// Like the targets, they may lag, and must catch up after the revert.
    pub(crate) dependents: BTreeSet<usize>,
    /// Those dependents that require a service which the fault takes down. They may also exit or stop responding.
    required_by: BTreeSet<usize>,
    pub(crate) planned: Option<Ms>,
    pub(crate) injected: Option<Ms>,
    pub(crate) verified: Option<Ms>,
    pub(crate) reverted: Option<Ms>,
    pub(crate) revert_verified: Option<Ms>,
    /// When a probe found that the fault's effect was absent, had disappeared, or went beyond the declared effect.
    pub(crate) no_effect: Option<Ms>,
    /// Whether the fault had side effects, for example on nodes that it does not target.
    pub(crate) exceeded_scope: bool,
    /// When reverting the fault failed.
    pub(crate) revert_failed: Option<Ms>,
    /// For a fault that blocks disk writes: each target's height before the fault, by node index. Later blocks may be
    /// lost.
    pub(crate) persisted_heights: BTreeMap<usize, u64>,
    /// The first time that a target's pod or process was replaced during the fault. The replacement is not affected.
    pub(crate) dropped: Option<Ms>,
    /// The targets whose pod or process was replaced during the fault, and when.
    pub(crate) dropped_targets: BTreeMap<usize, Ms>,
    /// The indices of the targets that a `start` step has restarted, and that the fault therefore no longer applies to.
    pub(crate) released: BTreeSet<usize>,
    /// When the revert began. From then on, the fault is no longer certainly in effect.
    pub(crate) ending: Option<Ms>,
    /// For an upgrade batch: whether its nodes halted at the upgrade height before the step stopped them.
    pub(crate) halted_early: bool,
    /// When the fault was healed manually, as opposed to by a step or by expiry.
    pub(crate) manual_heal: Option<Ms>,
    /// For an upgrade batch: when it passed the health check after its upgrade, or was rolled back.
    pub(crate) gated: Option<Ms>,
    /// When the fault's upgrade batch failed, or a restarted target did not come up. Both are failures of the chain.
    pub(crate) failed: Option<Ms>,
    /// How long the targets may take to catch up after the revert: the `expect.recovery` timeout, or `timeouts.settle`.
    pub(crate) recovery_timeout: Ms,
    /// The targets' progress in catching up; `None` until the revert is verified. Holds the height that they must
    /// exceed, and for each node index the number of consecutive polls in which the node was caught up.
    pub(crate) recovery: Option<(u64, BTreeMap<usize, u32>)>,
    pub(crate) recovered: Option<Ms>,
    /// Why the fault was skipped instead of injected; `None` if it was not.
    pub(crate) skipped: Option<String>,
    /// The height that the chain must not exceed if this fault halts it; `None` until the fault is verified.
    pub(crate) cut: Option<CutBaseline>,
    /// The blocks committed while the fault was active; `None` until its effect is verified.
    pub(crate) commits: Option<FaultBlocks>,
    /// When Kubernetes first restarted a target. Only set with `auto_restarts`, where a restart ends the fault.
    pub(crate) restarted: Option<Ms>,
}

impl FaultTrack {
    /// Creates a tracker for every fault in the plan: of steps, repetitions, upgrade batches and the chaos schedule.
    pub(crate) fn all(plan: &Plan) -> Vec<Self> {
        let of_steps = plan
            .faults()
            .map(|(step, fault)| Self::new(plan, Some(step.index), fault));
        let repeats = plan.repeats.iter().filter_map(|Repeat { step, fault, .. }| {
            let (_, first) = plan.faults().find(|(of, _)| of.index == *step)?;
            let recovery_timeout = Self::new(plan, Some(*step), first).recovery_timeout;
            Some(Self {
                repeat_of: Some(first.id.clone()),
                recovery_timeout,
                ..Self::new(plan, Some(*step), fault)
            })
        });
        let batches = plan.upgrades().flat_map(|(step, upgrade)| {
            let batches = upgrade.batches.iter();
            let both = batches.flat_map(|batch| [&batch.forward, &batch.rollback]);
            both.map(|fault| Self::new(plan, Some(step.index), fault))
        });
        let scheduled = plan.chaos.iter().flat_map(|chaos| {
            let tracked = |timed: &ScheduledFault| Self {
                recovery_timeout: chaos.recovery,
                ..Self::new(plan, None, &timed.fault)
            };
            chaos.schedule.iter().map(tracked)
        });
        let mut all: Vec<Self> = of_steps.chain(repeats).chain(batches).chain(scheduled).collect();
        // Put each fault before its repetitions. The order matters only for reports.
        all.sort_by_key(|tracked| tracked.step.unwrap_or(usize::MAX));
        all
    }

    fn new(plan: &Plan, step: Option<usize>, fault: &Fault) -> Self {
        let targets = match &fault.targets {
            Targets::Nodes(names) => plan.target_indices(names),
            Targets::Leader { .. } => Vec::new(),
        };
        let mut required_by = plan.nodes_down_with(&targets);
        required_by.retain(|node| fault.impact().offline && !targets.contains(node));
        let recovery_timeout = plan.steps.iter().find_map(|step| match &step.action {
            Action::Expect(Expect {
                condition: Condition::Recovery { of },
                window: Window::Within(within),
                ..
            }) if *of == fault.id => Some(*within),
            _ => None,
        });
        Self {
            fault: fault.clone(),
            impact: fault.impact(),
            auto_restarts: plan.auto_restarts(fault),
            step,
            repeat_of: None,
            targets,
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
            recovery_timeout: recovery_timeout.unwrap_or(plan.timeouts.settle),
            recovery: None,
            recovered: None,
            skipped: None,
            cut: None,
            commits: None,
            restarted: None,
        }
    }

    /// Whether `id` is the ID of this fault or, for a repetition, the ID of its first injection.
    pub(crate) fn matches_id(&self, id: &str) -> bool {
        self.fault.id == id || self.repeat_of.as_deref() == Some(id)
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
    pub(crate) fn applies_to(&self, node: usize) -> bool {
        let is_current = !self.dropped_targets.contains_key(&node) && !self.released.contains(&node);
        self.targets.contains(&node) && is_current || self.required_by.contains(&node)
    }

    /// Whether the fault accounts for failures of `node`. If the node's pod or process was replaced during the fault,
    /// failures are accepted only for `recovery_timeout` after the replacement, so that the new process can start.
    fn explains(&self, node: usize, now: Ms) -> bool {
        let left = self.dropped_targets.get(&node);
        let targeted = self.targets.contains(&node) && !self.released.contains(&node);
        targeted && left.is_none_or(|at| now <= *at + self.recovery_timeout) || self.required_by.contains(&node)
    }

    /// Whether the fault's injection has begun and its revert is not verified yet. Such a fault is called *declared*.
    pub(crate) const fn is_declared(&self) -> bool {
        self.is_upgrading() || self.planned.is_some() && self.revert_verified.is_none() && self.skipped.is_none()
    }

    /// Whether the fault may affect its targets: from the start of its injection until they have caught up after the
    /// revert, or `recovery_timeout` has expired.
    pub(crate) fn may_be_in_effect(&self, now: Ms) -> bool {
        match self.revert_verified {
            _ if self.is_upgrading() => true,
            _ if self.planned.is_none() || self.skipped.is_some() => false,
            None => true,
            Some(at) => self.recovered.is_none() && now <= at + self.recovery_timeout,
        }
    }

    /// Returns the earliest time at which the fault may have ended, by revert, expiry or failure; `None` if unknown so
    /// far.
    pub(crate) fn certain_until(&self) -> Option<Ms> {
        let timed = match (self.fault.duration, self.verified) {
            (FaultDuration::For(time), Some(verified)) => Some(verified + time),
            _ => None,
        };
        let ended = [
            self.ending,
            self.dropped,
            self.reverted,
            self.revert_verified,
            self.no_effect,
        ];
        (ended.into_iter().chain([timed])).flatten().min()
    }

    /// Whether the fault is verified and its revert has not begun.
    fn is_certain(&self, now: Ms) -> bool {
        // A twin can give a side a quorum, so the assumption that favors the chain is that it runs.
        if self.impact.twins {
            return self.is_declared();
        }
        // Kubernetes may restart a target before its absence is recorded, or reschedule a drained pod on another
        // cluster node. It is unknown when a node needs to write to disk. Passing the height of an upgrade plan is a
        // failure, but not a safety violation.
        self.verified.is_some()
            && !matches!(self.fault.duration, FaultDuration::Immediate)
            && !self.auto_restarts
            && !self.impact.may_stay_online
            && !self.impact.consumes_disk
            && !self.impact.halts_for_upgrade
            && self.certain_until().is_none_or(|until| now < until)
    }

    /// Whether the fault may still be active when the run ends. That is allowed for a node that was stopped and never
    /// restarted, and for a node that halted at an upgrade height.
    pub(crate) fn may_persist(&self) -> bool {
        let dead = self.impact.keeps_dead || self.impact.halts_for_upgrade;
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

    /// Whether the fault is a single action on a whole node, such as a kill. Such a fault does not explain a second
    /// exit after the node has restarted.
    const fn is_one_shot(&self) -> bool {
        self.impact.one_shot && self.fault.component.is_none()
    }

    /// Whether trialnet may stop or start a target's process because of this fault. This is also true for a
    /// misbehavior, because clearing one may require a restart.
    pub(crate) const fn restarts_processes(&self) -> bool {
        self.impact.explains_exit || self.impact.misbehaves
    }

    /// Whether a `start` step ends the fault for the nodes that it names.
    const fn ends_by_start(&self) -> bool {
        self.restarts_processes() && !self.impact.blocks_writes && !self.auto_restarts && !self.impact.on_kube_nodes
    }

    /// Whether a step with this action reverts the fault, at least for some targets.
    pub(crate) fn is_ended_by(&self, action: &Action, plan: &Plan) -> bool {
        match action {
            Action::Heal { faults } => faults.iter().any(|id| self.matches_id(id)),
            Action::Start { nodes } => {
                let is_started = |i: &usize| plan.node_names([i]).iter().any(|name| nodes.contains(name));
                self.ends_by_start() && self.targets.iter().any(is_started)
            }
            _ => false,
        }
    }

    /// Returns when the targets could begin to recover: when the revert was verified or, failing that, performed.
    /// Returns 0 if the fault is not reverted.
    pub(crate) fn recovery_start(&self) -> Ms {
        self.revert_verified.or(self.reverted).unwrap_or_default()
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
}

impl View {
    /// Records that the fault `id` has reached a new state, such as injected or reverted.
    pub(crate) fn on_fault_state(&mut self, id: &str, state: FaultState, targets: &[String], detail: &str) {
        let Some(at) = self.fault_index(id) else { return };
        let now = self.now;
        let resolved = self.node_indices(targets);
        let max_height = self.heights.max;
        let cut = self.cut_baseline();
        let tracked = &mut self.faults[at];
        // In these two states, the record does not list the fault's targets but other nodes or a subset.
        if !resolved.is_empty() && !matches!(state, FaultState::Dropped | FaultState::ExceededScope) {
            tracked.targets.clone_from(&resolved);
        }
        // Any other state implies that the fault was planned.
        if !matches!(state, FaultState::AlreadyEnded | FaultState::Skipped) {
            tracked.planned = tracked.planned.or(Some(now));
        }
        match state {
            FaultState::Planned => {
                if tracked.is_one_shot() {
                    // An earlier restart is irrelevant to this fault.
                    for node in &tracked.targets {
                        self.nodes[*node].restarted = false;
                    }
                }
                if tracked.impact.blocks_writes {
                    let floors = tracked.targets.iter().map(|node| (*node, self.nodes[*node].floor));
                    tracked.persisted_heights = floors.collect();
                }
            }
            FaultState::Injected => tracked.injected = tracked.injected.or(Some(now)),
            FaultState::Verified => {
                tracked.verified = tracked.verified.or(Some(now));
                let commits = FaultBlocks::new(max_height, now, self.plan.poll_interval());
                tracked.commits.get_or_insert(commits);
                tracked.cut = Some(cut);
            }
            FaultState::ManualHeal => {
                tracked.ending = tracked.ending.or(Some(now));
                tracked.manual_heal = tracked.manual_heal.or(Some(now));
            }
            FaultState::Reverted => tracked.reverted = tracked.reverted.or(Some(now)),
            FaultState::RevertVerified => {
                tracked.reverted = tracked.reverted.or(Some(now));
                tracked.revert_verified = tracked.revert_verified.or(Some(now));
                tracked.recovery = Some((max_height, BTreeMap::new()));
                self.restart_settle();
                self.apply_rollout_version(at);
            }
            // Probe results during the teardown are meaningless.
            FaultState::NoEffect | FaultState::ExceededScope | FaultState::RevertFailed
                if self.run.closed.is_some() => {}
            FaultState::RevertFailed => self.on_revert_failed(at),
            // An extra effect may have caused the chain's failure, so it invalidates results as a missing effect does.
            FaultState::NoEffect | FaultState::ExceededScope => {
                tracked.no_effect = tracked.no_effect.or(Some(now));
                tracked.exceeded_scope |= state == FaultState::ExceededScope;
            }
            FaultState::AlreadyEnded => {}
            FaultState::Dropped => {
                tracked.dropped = tracked.dropped.or(Some(now));
                tracked.dropped_targets.extend(resolved.iter().map(|i| (*i, now)));
            }
            FaultState::Skipped => tracked.skipped = Some(detail.to_owned()),
        }

        self.views_stale = true;
    }

    /// Records that no probe has confirmed a revert. If a target was started and does not come up, the revert has
    /// worked.
    fn on_revert_failed(&mut self, at: usize) {
        let tracked = &self.faults[at];
        if self
            .find_hung_at_start(&tracked.targets, tracked.planned.unwrap_or(self.now))
            .is_some()
        {
            self.faults[at].failed.get_or_insert(self.now);
        } else {
            self.faults[at].revert_failed.get_or_insert(self.now);
        }
    }

    /// If the fault at index `at` is a rollout of a version, records that its nodes run that version now.
    pub(crate) fn apply_rollout_version(&mut self, at: usize) {
        let tracked = &self.faults[at];
        let change = tracked.step.and_then(|step| self.plan.steps[step].change.as_ref());
        let change = change.filter(|change| change.expect_version.is_some());
        if let Some(group) = change.and_then(|change| change.group.as_ref()) {
            for i in &tracked.targets {
                self.nodes[*i].version.clone_from(&group.version);
            }
            self.upgrades.changes_versions = true;
            self.update_mixed_periods();
        }
    }

    /// Records that a `start` step, begun at `began`, has restarted `nodes`. Earlier faults no longer apply to them.
    pub(crate) fn release_nodes(&mut self, nodes: &[NodeName], began: Ms) {
        let nodes = self.node_indices(nodes);
        for tracked in &mut self.faults {
            let before = tracked.is_declared() && tracked.planned.is_some_and(|planned| planned <= began);
            if before && tracked.ends_by_start() && tracked.impact.explains_exit {
                let restarted = tracked.targets.iter().filter(|i| nodes.contains(i));
                tracked.released.extend(restarted);
            }
        }
        self.views_stale = true;
    }

    /// Whether the failure of `step` with this `code` needs no finding, because an existing finding about the step's
    /// fault or about one of the fault's targets reports the cause.
    pub(crate) fn is_explained_by_fault(&self, code: FindingCode, step: usize) -> bool {
        let action = &self.plan.steps[step].action;
        let healed =
            |tracked: &FaultTrack| matches!(action, Action::Heal { .. }) && tracked.is_ended_by(action, &self.plan);
        let has_infra_error = |tracked: &FaultTrack| tracked.targets.iter().any(|i| self.nodes[*i].has_infra_error);
        self.faults.iter().any(|tracked| match code {
            FindingCode::Infra(InfraCode::FaultFailed) => {
                tracked.step == Some(step)
                    && (tracked.no_effect.or(tracked.failed).is_some() || has_infra_error(tracked))
            }
            FindingCode::Infra(InfraCode::RevertFailed) => {
                healed(tracked) && tracked.revert_failed.or(tracked.failed).is_some()
            }
            _ => false,
        })
    }

    /// Records that a node's process has started. This ends each fault that waits for Kubernetes to restart the node.
    pub(crate) fn record_restart(&mut self, node: usize) {
        for tracked in &mut self.faults {
            if tracked.auto_restarts && tracked.is_declared() && tracked.targets.contains(&node) {
                tracked.restarted.get_or_insert(self.now);
            }
        }
    }

    /// Records that the revert begins now, for each active fault that `selects` accepts.
    pub(crate) fn mark_ending(&mut self, selects: impl Fn(&FaultTrack) -> bool) {
        let now = self.now;
        for tracked in &mut self.faults {
            if tracked.is_declared() && selects(tracked) {
                tracked.ending = tracked.ending.or(Some(now));
                self.views_stale = true;
            }
        }
    }

    /// Whether a fault is finished: its revert was verified, it failed, or it was skipped.
    #[must_use]
    pub fn is_fault_over(&self, id: &str) -> bool {
        let over = |tracked: &FaultTrack| {
            tracked.revert_verified.is_some() || tracked.has_failed() || tracked.skipped.is_some()
        };
        self.faults.iter().filter(|tracked| tracked.fault.id == id).all(over)
    }

    pub(crate) fn fault_index(&self, id: &str) -> Option<usize> {
        self.faults.iter().position(|tracked| tracked.fault.id == id)
    }

    /// Returns every injection of the fault `id`: the first one and all repetitions.
    pub(crate) fn repetitions(&self, id: &str) -> impl Iterator<Item = &FaultTrack> {
        self.faults.iter().filter(move |tracked| tracked.matches_id(id))
    }

    /// Returns the indices in `faults` of every injection of the fault `id`, including repetitions, unless it was
    /// skipped.
    pub(crate) fn series(&self, id: &str) -> Vec<usize> {
        let of = |at: &usize| self.faults[*at].matches_id(id) && self.faults[*at].skipped.is_none();
        (0..self.faults.len()).filter(of).collect()
    }

    /// Returns the IDs of the active faults.
    pub(crate) fn active_fault_ids(&self) -> Vec<String> {
        let active = self.faults.iter().filter(|tracked| tracked.is_declared());
        active.map(|tracked| tracked.fault.id.clone()).collect()
    }
}
