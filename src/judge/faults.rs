//! Tracks the lifecycle of each fault, the combined effect of all faults, and the safety checks that apply under them.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::quorum::{Effect, ExpectedLiveness};
use trialnet_model::record::FaultState;
use trialnet_model::verdict::Class;
use trialnet_model::{
    Action, Condition, Expect, Fault, FaultDuration, Impact, Invariant, Ms, NodeName, Plan, Repeat, ScheduledFault,
    Step, Targets, Window,
};

use super::Judge;
use super::effects::{effects_of, in_flight_blocks, required_behavior, sides};
use super::fault_scope::Commits;
use super::findings::DraftFinding;

/// The number of consecutive caught-up samples that count as a recovery.
pub(super) const RECOVERY_SAMPLES: u32 = 3;

/// The lifecycle of a fault, built from the records.
#[derive(Clone, Debug)]
pub(super) struct FaultTrack {
    pub(super) fault: Fault,
    pub(super) impact: Impact,
    /// Whether Kubernetes restarts its targets automatically.
    pub(super) auto_restarts: bool,
    /// The step that injects it; `None` for a chaos fault.
    pub(super) step: Option<usize>,
    /// The ID of the fault that this one repeats.
    pub(super) repeat_of: Option<String>,
    /// The resolved target nodes.
    pub(super) targets: Vec<usize>,
    pub(super) planned: Option<Ms>,
    pub(super) injected: Option<Ms>,
    pub(super) verified: Option<Ms>,
    pub(super) reverted: Option<Ms>,
    pub(super) revert_verified: Option<Ms>,
    /// When its effect was found to be missing, to have vanished, or to exceed its scope.
    pub(super) no_effect: Option<Ms>,
    /// Whether it affected more than it declares.
    pub(super) exceeded_scope: bool,
    /// When its revert failed.
    pub(super) revert_failed: Option<Ms>,
    /// Each target's height before the fault, if the fault may prevent later blocks from being persisted.
    pub(super) persisted_heights: BTreeMap<usize, u64>,
    /// When a target was first replaced, which ends the fault for that target.
    pub(super) dropped: Option<Ms>,
    /// The replaced targets, and when each was replaced.
    pub(super) dropped_targets: BTreeMap<usize, Ms>,
    /// Targets that a `start` step has restarted while the fault still holds others down.
    started: BTreeSet<usize>,
    /// When its revert began.
    pub(super) ending: Option<Ms>,
    /// For an upgrade batch: whether its nodes halted at the upgrade height before the step stopped them.
    pub(super) halted_early: bool,
    /// When it was healed manually, as opposed to by a step or by expiry.
    pub(super) manual_heal: Option<Ms>,
    /// For an upgrade batch: when it passed its gate or was rolled back.
    pub(super) gated: Option<Ms>,
    /// For an upgrade batch: when it failed. The failure has its own finding.
    pub(super) failed: Option<Ms>,
    /// How long after the revert its targets are not judged: the timeout of its `expect.recovery`, or
    /// `timeouts.settle`.
    pub(super) recovery_timeout: Ms,
    /// The max height when the revert was verified, and each node's consecutive caught-up samples since.
    pub(super) recovery: Option<(u64, BTreeMap<usize, u32>)>,
    pub(super) recovered: Option<Ms>,
    /// Why the chaos run skipped it.
    pub(super) skipped: Option<String>,
    /// For a chaos fault: whether its recovery deadline has been checked.
    pub(super) recovery_judged: bool,
    /// The max height when the fault was verified, and any growth beyond it.
    pub(super) cut: Option<CutBaseline>,
    /// The blocks committed while it was active; `None` until it is verified.
    pub(super) commits: Option<Commits>,
    /// When Kubernetes first restarted a target, for a fault that ends in this way.
    pub(super) restarted: Option<Ms>,
}

/// The height at a cut, and any growth after it.
#[derive(Clone, Debug)]
pub(super) struct CutBaseline {
    /// One block time after verification. Only samples sent later are judged.
    pub(super) from: Ms,
    /// The highest height in any sample sent until `from`.
    pub(super) base: u64,
    /// The first sample above `base` plus the in-flight blocks, as (node, height, time).
    pub(super) growth: Option<(usize, u64, Ms)>,
}

/// The combined effect of the faults that may be in effect. Liveness is judged against this pessimistic view.
#[derive(Clone, Debug, Default)]
pub(super) struct LivenessView {
    pub(super) set: Vec<usize>,
    /// Nodes that are not part of the network yet.
    absent: Vec<usize>,
    pub(super) since: Ms,
    pub(super) required: Option<ExpectedLiveness>,
    /// Since when the network has continuously been required to make progress.
    pub(super) live_since: Option<Ms>,
    /// By node: whether it is on a side with a quorum.
    pub(super) quorum_side: Vec<bool>,
    /// The time that link delays add to `max_stall`.
    pub(super) delay_allowance: Ms,
    /// The largest such allowance since the quorum height last grew.
    pub(super) peak_delay_allowance: Ms,
}

/// The combined effect of the faults that are certainly active. In this view, a side without a quorum must not grow.
#[derive(Clone, Debug, Default)]
pub(super) struct SafetyView {
    pub(super) set: Vec<usize>,
    absent: Vec<usize>,
    /// The voting powers that the view was computed with.
    powers: Vec<u64>,
    cut: Option<CutBaseline>,
    /// By node: whether it is up on a side without a quorum.
    lacks_quorum: Vec<bool>,
    /// Whether no side has a quorum.
    pub(super) halted: bool,
}

impl FaultTrack {
    /// Returns the initial state of every fault in the plan.
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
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
            let both = upgrade
                .batches
                .iter()
                .flat_map(|batch| [&batch.forward, &batch.rollback]);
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
            Targets::Nodes(names) => names.iter().filter_map(|name| plan.node_index(name)).collect(),
            Targets::Leader { .. } => Vec::new(),
        };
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
            started: BTreeSet::new(),
            ending: None,
            halted_early: false,
            manual_heal: None,
            gated: None,
            failed: None,
            recovery_timeout: recovery_timeout.unwrap_or(plan.timeouts.settle),
            recovery: None,
            recovered: None,
            skipped: None,
            recovery_judged: false,
            cut: None,
            commits: None,
            restarted: None,
        }
    }

    /// Whether `id` names this fault or the fault that it repeats.
    pub(super) fn matches_id(&self, id: &str) -> bool {
        self.fault.id == id || self.repeat_of.as_deref() == Some(id)
    }

    /// Whether this is a repetition that has not been verified yet.
    pub(super) const fn is_pending_repeat(&self) -> bool {
        self.repeat_of.is_some() && self.verified.is_none() && self.skipped.is_none() && !self.has_failed()
    }

    /// Whether the fault, while active, still applies to this node.
    pub(super) fn applies_to(&self, node: usize) -> bool {
        self.targets.contains(&node) && !self.dropped_targets.contains_key(&node) && !self.started.contains(&node)
    }

    /// Whether a `start` step has restarted this target while others are still down.
    pub(super) fn has_released(&self, node: usize) -> bool {
        self.started.contains(&node)
    }

    /// Whether the fault explains the node's behavior. After the node was replaced, it still does for the recovery
    /// timeout, because the replacement has to start up.
    fn explains(&self, node: usize, now: Ms) -> bool {
        let left = self.dropped_targets.get(&node);
        let targeted = self.targets.contains(&node) && !self.started.contains(&node);
        targeted && left.is_none_or(|at| now <= *at + self.recovery_timeout)
    }

    /// Whether the fault is between the start of its step and its verified revert.
    pub(super) const fn is_declared(&self) -> bool {
        self.is_upgrading() || self.planned.is_some() && self.revert_verified.is_none() && self.skipped.is_none()
    }

    /// Whether the fault may still affect its targets: it is declared, or it is reverted and they have not caught up
    /// yet.
    pub(super) fn may_be_in_effect(&self, now: Ms) -> bool {
        match self.revert_verified {
            _ if self.is_upgrading() => true,
            _ if self.planned.is_none() || self.skipped.is_some() => false,
            None => true,
            Some(at) => self.recovered.is_none() && now <= at + self.recovery_timeout,
        }
    }

    /// Returns the time from which its effect is no longer certain.
    pub(super) fn certain_until(&self) -> Option<Ms> {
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
        // Kubernetes may restart a target before its absence is recorded, or reschedule a drained pod on another
        // cluster node. It is unknown when a node needs to write to disk. Passing the height of an upgrade plan is a
        // failure, but not a safety violation.
        self.verified.is_some()
            && !matches!(self.fault.duration, FaultDuration::Immediate)
            && !self.auto_restarts
            && !self.impact.may_stay_online
            && !self.impact.halts_for_upgrade
            && self.certain_until().is_none_or(|until| now < until)
    }

    /// Whether the fault may last until the end of the run: a scenario need not restart a stopped process, or supply
    /// the binary for an upgrade plan.
    pub(super) fn may_persist(&self) -> bool {
        let dead = self.impact.keeps_dead || self.impact.halts_for_upgrade;
        let held = matches!(
            self.fault.duration,
            FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart
        ) && !self.auto_restarts;
        dead && held && self.reverted.is_none()
    }

    /// Whether the fault has no effect on a process started after its injection. If it targets one component, the
    /// others may exit later as a result.
    const fn is_one_shot(&self) -> bool {
        self.impact.one_shot && self.fault.component.is_none()
    }

    /// Whether the fault explains that trialnet stops or starts a target's process. A misbehaving node is restarted if
    /// its misbehavior cannot be cleared.
    pub(super) const fn restarts_processes(&self) -> bool {
        self.impact.explains_exit || self.impact.misbehaves
    }

    /// Whether a `start` step ends the fault for the nodes that it names.
    pub(super) const fn ends_by_start(&self) -> bool {
        self.restarts_processes() && !self.impact.blocks_writes && !self.auto_restarts && !self.impact.on_kube_nodes
    }

    /// Whether its targets' data is deleted with their pods, at a time that only Kubernetes knows.
    const fn removes_data(&self) -> bool {
        self.fault.wipe && self.impact.removes_pods
    }

    /// Returns the time from which its targets can recover, as far as it is known.
    pub(super) fn recovery_start(&self) -> Ms {
        self.revert_verified.or(self.reverted).unwrap_or_default()
    }

    /// Whether the fault certainly stops or pauses every process of each target.
    const fn stops_whole_node(&self) -> bool {
        self.impact.stops_running && self.fault.component.is_none()
    }

    /// Returns why results under this fault prove nothing, if its effect was not as declared.
    pub(super) fn invalid_reason(&self) -> Option<String> {
        let id = &self.fault.id;
        self.no_effect?;
        Some(match (self.exceeded_scope, self.verified) {
            (true, _) => format!("\"{id}\" exceeded its scope"),
            (false, Some(_)) => format!("the effect of \"{id}\" vanished"),
            (false, None) => format!("\"{id}\" had no effect"),
        })
    }

    /// Whether the fault was ineffective, its revert failed, or it is an upgrade batch that failed.
    pub(super) const fn has_failed(&self) -> bool {
        self.no_effect.is_some() || self.revert_failed.is_some() || self.failed.is_some()
    }
}

impl Judge {
    /// Processes a fault's state change.
    pub(super) fn on_fault_state(&mut self, id: &str, state: FaultState, targets: &[String], detail: &str) {
        let Some(at) = self.faults.iter().position(|tracked| tracked.fault.id == id) else {
            return;
        };
        let now = self.now;
        let resolved: Vec<usize> = targets.iter().filter_map(|name| self.node_index(name)).collect();
        let max_height = self.heights.max;
        let grace = self.grace_period();
        let tracked = &mut self.faults[at];
        // In these two states, the record does not list the fault's targets but other nodes or a subset.
        if !resolved.is_empty() && !matches!(state, FaultState::Dropped | FaultState::ExceededScope) {
            tracked.targets.clone_from(&resolved);
        }
        match state {
            FaultState::Planned => {
                tracked.planned = tracked.planned.or(Some(now));
                if tracked.is_one_shot() {
                    // An earlier restart is irrelevant to this fault.
                    for node in &tracked.targets {
                        self.nodes[*node].restarted = false;
                    }
                }
                if tracked.impact.blocks_writes {
                    let nodes = &self.nodes;
                    tracked.persisted_heights =
                        tracked.targets.iter().map(|node| (*node, nodes[*node].floor)).collect();
                }
            }
            FaultState::Injected => tracked.injected = tracked.injected.or(Some(now)),
            FaultState::Verified => {
                tracked.verified = tracked.verified.or(Some(now));
                tracked
                    .commits
                    .get_or_insert(Commits::new(max_height, now, self.plan.poll_interval()));
                tracked.cut = Some(CutBaseline {
                    from: now + grace,
                    base: max_height,
                    growth: None,
                });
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
            }
            // Probe results during the teardown are meaningless.
            FaultState::NoEffect | FaultState::ExceededScope | FaultState::RevertFailed if self.closed.is_some() => {}
            FaultState::NoEffect => self.report_fault_failure(at, "infra/fault-no-effect", &[], detail),
            FaultState::ExceededScope => self.report_fault_failure(at, "infra/fault-exceeded-scope", &resolved, detail),
            FaultState::RevertFailed => self.report_fault_failure(at, "infra/revert-failed", &[], detail),
            FaultState::AlreadyEnded => {}
            FaultState::Dropped => {
                tracked.dropped = tracked.dropped.or(Some(now));
                tracked
                    .dropped_targets
                    .extend(resolved.into_iter().map(|node| (node, now)));
            }
            FaultState::Skipped => tracked.skipped = Some(detail.to_owned()),
        }
        // Any other state implies that the fault was planned.
        if !matches!(state, FaultState::AlreadyEnded | FaultState::Skipped) {
            let tracked = &mut self.faults[at];
            tracked.planned = tracked.planned.or(Some(now));
        }
        self.views_stale = true;
    }

    /// Reports a fault whose effect or revert was not as declared. `besides` lists the affected nodes that it does not
    /// target.
    fn report_fault_failure(&mut self, at: usize, code: &'static str, collateral: &[usize], detail: &str) {
        let now = self.now;
        let tracked = &mut self.faults[at];
        let step = tracked.step;
        let kind = tracked.fault.keyword().to_owned();
        let id = tracked.fault.id.clone();
        let expected = match code {
            "infra/revert-failed" => {
                tracked.revert_failed = tracked.revert_failed.or(Some(now));
                format!("a probe confirms the revert of {kind} \"{id}\"")
            }
            // The extra effect may have caused the chain's failure, so it invalidates results just as a missing effect
            // does.
            _ => {
                tracked.no_effect = tracked.no_effect.or(Some(now));
                if code == "infra/fault-exceeded-scope" {
                    tracked.exceeded_scope = true;
                    format!("{kind} \"{id}\" has only its declared effect")
                } else {
                    format!("a probe confirms the effect of {kind} \"{id}\" until its revert")
                }
            }
        };
        let node = match (collateral, tracked.targets.as_slice()) {
            ([first, ..], _) | ([], [first]) => Some(*first),
            _ => None,
        };
        let height = node.map_or(self.heights.quorum, |i| self.nodes[i].max_height);
        if step.is_some_and(|step| self.findings.has_for_step(code, step)) {
            return;
        }
        // The target was restarted and then exited, which already has a finding.
        let ended = |i: &usize| self.nodes[*i].crashed && self.nodes[*i].exit.is_some();
        let reported = !self.is_disabled(Invariant::Restarts) && self.faults[at].targets.iter().any(ended);
        if code == "infra/revert-failed" && reported {
            return;
        }
        self.add_finding(DraftFinding {
            node,
            height: (height > 0).then_some(height),
            expected,
            observed: detail.to_owned(),
            step,
            ..DraftFinding::new(code, Class::Infrastructure, now)
        });
    }

    /// Ends the faults that held these nodes down, for these nodes only, after a `start` step has restarted them.
    pub(super) fn release_nodes(&mut self, nodes: &[NodeName], began: Ms) {
        let nodes: Vec<usize> = nodes.iter().filter_map(|name| self.node_index(name)).collect();
        for tracked in &mut self.faults {
            let before = tracked.is_declared() && tracked.planned.is_some_and(|planned| planned <= began);
            if before && tracked.ends_by_start() && tracked.impact.explains_exit {
                let back = tracked.targets.iter().filter(|i| nodes.contains(i));
                tracked.started.extend(back);
            }
        }
        self.views_stale = true;
    }

    /// Whether a finding about one of the step's faults, or an infrastructure error on their targets, already explains
    /// this step failure.
    pub(super) fn is_explained_by_fault(&self, code: &str, step: usize) -> bool {
        let healed = |tracked: &FaultTrack| match self.plan.steps.get(step).map(|step| &step.action) {
            Some(Action::Heal { faults }) => faults.iter().any(|id| tracked.matches_id(id)),
            _ => false,
        };
        let has_infra_error = |tracked: &FaultTrack| tracked.targets.iter().any(|i| self.nodes[*i].has_infra_error);
        self.faults.iter().any(|tracked| match code {
            "infra/fault-failed" => {
                tracked.step == Some(step) && (tracked.no_effect.is_some() || has_infra_error(tracked))
            }
            "infra/revert-failed" => healed(tracked) && tracked.revert_failed.is_some(),
            _ => false,
        })
    }

    /// Records that a node's process has started, which ends the faults that leave its restart to Kubernetes.
    pub(super) fn record_restart(&mut self, node: usize) {
        for tracked in &mut self.faults {
            if tracked.auto_restarts && tracked.is_declared() && tracked.targets.contains(&node) {
                tracked.restarted.get_or_insert(self.now);
            }
        }
    }

    /// Records that the revert of the matching faults has begun.
    pub(super) fn mark_ending(&mut self, selects: impl Fn(&FaultTrack) -> bool) {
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

    /// Returns the indices of a fault and its repetitions, except skipped ones.
    pub(super) fn series(&self, id: &str) -> Vec<usize> {
        let of = |at: &usize| self.faults[*at].matches_id(id) && self.faults[*at].skipped.is_none();
        (0..self.faults.len()).filter(of).collect()
    }

    /// Returns the IDs of the active faults.
    pub(super) fn active_fault_ids(&self) -> Vec<String> {
        self.faults
            .iter()
            .filter(|tracked| tracked.is_declared())
            .map(|tracked| tracked.fault.id.clone())
            .collect()
    }

    /// Returns how long in-flight messages may take after a cut: one block time plus a round trip over the slowest
    /// delayed link.
    pub(super) fn grace_period(&self) -> Ms {
        let slow = self.max_link_delay();
        self.plan.network.block_time + slow + slow
    }

    fn max_link_delay(&self) -> Ms {
        let in_effect = self.faults.iter().filter(|tracked| tracked.may_be_in_effect(self.now));
        in_effect
            .map(|tracked| tracked.impact.max_delay)
            .max()
            .unwrap_or_default()
    }

    /// Returns the nodes that are not part of the network yet: not started, or started late and still catching up.
    pub(super) fn absent(&self) -> Vec<usize> {
        let absent = |i: &usize| !self.nodes[*i].started || self.nodes[*i].join_by.is_some();
        (0..self.nodes.len()).filter(absent).collect()
    }

    pub(super) fn effects(&self, set: &[usize], absent: &[usize]) -> Vec<Effect> {
        let of = |&at: &usize| {
            let tracked = &self.faults[at];
            let held = tracked.targets.iter().copied().filter(|i| !tracked.started.contains(i));
            effects_of(&self.plan, &tracked.fault, &held.collect::<Vec<_>>())
        };
        let mut effects: Vec<Effect> = set.iter().flat_map(of).collect();
        if !absent.is_empty() {
            effects.push(Effect::Down(absent.iter().copied().collect()));
        }
        effects
    }

    /// Returns the required behavior if only the faults in `set` are active, and whether each node is then on a side
    /// with a quorum.
    pub(super) fn analyze_faults(&self, set: &[usize]) -> (ExpectedLiveness, Vec<bool>) {
        let absent = self.absent();
        let effects = self.effects(set, &absent);
        if effects.is_empty() {
            return (ExpectedLiveness::MustProgress, vec![true; self.nodes.len()]);
        }
        let mut quorum_side = vec![false; self.nodes.len()];
        for side in sides(&self.net, &effects).into_iter().filter(|side| side.has_quorum) {
            for node in side.nodes.into_iter().filter(|node| *node < self.nodes.len()) {
                quorum_side[node] = true;
            }
        }
        let required = match required_behavior(&self.net, &effects) {
            ExpectedLiveness::MustProgress if self.may_lack_links() => ExpectedLiveness::Undetermined,
            required => required,
        };
        (required, quorum_side)
    }

    /// Whether the network may have fewer links than the quorum analysis assumes. Attached nodes count as a full mesh
    /// unless one has too few peers; a network behind sentries, for example, may split when a full mesh would not.
    fn may_lack_links(&self) -> bool {
        let others = self.nodes.len() as u64 - 1;
        self.plan.network.attach.is_some() && self.nodes.iter().any(|node| node.max_peers < Some(others))
    }

    /// Updates both views of the faults. This is cheap if nothing has changed.
    pub(super) fn refresh_views(&mut self) {
        let now = self.now;
        // Nodes that are still catching up are among the absent ones.
        for at in 0..self.liveness_view.absent.len() {
            let node = &mut self.nodes[self.liveness_view.absent[at]];
            if node.join_by.is_some_and(|by| now > by) {
                node.join_by = None;
                self.views_stale = true;
            }
        }
        let in_effect = |at: &usize| self.faults[*at].may_be_in_effect(now);
        let sure = |at: &usize| self.faults[*at].is_certain(now);
        let all = 0..self.faults.len();
        let same = all.clone().filter(in_effect).eq(self.liveness_view.set.iter().copied())
            && all.clone().filter(sure).eq(self.safety_view.set.iter().copied());
        if !self.views_stale && same {
            return;
        }
        let set: Vec<usize> = all.clone().filter(in_effect).collect();
        let certain: Vec<usize> = all.filter(sure).collect();
        self.views_stale = false;
        let absent = self.absent();
        // Nodes that are still catching up may already vote.
        let not_started: Vec<usize> = (0..self.nodes.len()).filter(|i| !self.nodes[*i].started).collect();
        if certain != self.safety_view.set
            || not_started != self.safety_view.absent
            || self.net.powers != self.safety_view.powers
        {
            self.rebuild_safety_view(certain, &not_started);
        }
        let (required, quorum_side) = self.analyze_faults(&set);
        // A block takes three sequential messages, and several rounds if the consensus timeouts are shorter than the
        // link delay.
        let slow = Ms(self.max_link_delay().0.saturating_mul(10));
        let grew = self.heights.quorum_grew > self.liveness_view.since;
        let before = if grew {
            self.liveness_view.delay_allowance
        } else {
            self.liveness_view.peak_delay_allowance
        };
        // Upgrade batches do not reset the stall timer: the total stall across them is what an upgrade tests.
        let other = |at: &&usize| !self.faults[**at].impact.upgrades;
        let same = set.iter().filter(other).eq(self.liveness_view.set.iter().filter(other))
            && absent == self.liveness_view.absent
            && self.liveness_view.required == Some(required);
        let live_since =
            (required == ExpectedLiveness::MustProgress).then(|| self.liveness_view.live_since.unwrap_or(now));
        self.liveness_view = LivenessView {
            since: if same { self.liveness_view.since } else { now },
            live_since,
            set,
            absent,
            required: Some(required),
            quorum_side,
            delay_allowance: slow,
            peak_delay_allowance: before.max(slow),
        };
    }

    fn rebuild_safety_view(&mut self, set: Vec<usize>, absent: &[usize]) {
        let effects = self.effects(&set, absent);
        let sides = sides(&self.net, &effects);
        let mut lacks_quorum = vec![false; self.nodes.len()];
        for side in sides.iter().filter(|side| !side.has_quorum) {
            for &node in side.nodes.iter().filter(|node| **node < self.nodes.len()) {
                lacks_quorum[node] = true;
            }
        }
        self.safety_view = SafetyView {
            cut: (!set.is_empty()).then(|| CutBaseline {
                from: self.now + self.grace_period(),
                base: self.heights.max,
                growth: None,
            }),
            halted: !sides.iter().any(|side| side.has_quorum),
            set,
            absent: absent.to_vec(),
            powers: self.net.powers.clone(),
            lacks_quorum,
        };
    }

    /// Checks whether a sample shows that a node's height rose while its side of a partition had no quorum.
    pub(super) fn check_cut_growth(&mut self, i: usize, height: u64, sent: Ms) {
        let slack = in_flight_blocks(&self.net);
        let now = self.now;
        for tracked in &mut self.faults {
            // A response may reflect a later state than its send time, so it counts only if it arrived before the fault
            // ended.
            let until = tracked.certain_until();
            if let Some(cut) = &mut tracked.cut
                && until.is_none_or(|until| now < until)
            {
                cut.observe(i, height, sent, slack);
            }
        }
        for changed in self.memberships.values_mut() {
            if let Some(cut) = &mut changed.cut
                && changed.until.is_none_or(|until| now < until)
            {
                cut.observe(i, height, sent, slack);
            }
        }
        let disabled = self.is_disabled(Invariant::Minority);
        let Some(cut) = &mut self.safety_view.cut else { return };
        if sent <= cut.from {
            cut.base = cut.base.max(height);
            return;
        }
        let base = cut.base;
        if height <= base.saturating_add(slack) || !self.safety_view.lacks_quorum[i] || disabled {
            return;
        }
        // Further growth under the same cut has the same cause, and counts as a repetition.
        let first = cut.growth.is_none();
        cut.growth.get_or_insert((i, height, sent));
        let draft = self.growth_draft(i, height, base, sent);
        if first {
            self.add_finding(draft);
        } else {
            self.findings.repeat_last(&draft.code, height);
        }
    }

    /// Builds the finding for a node that grew although its side has no quorum.
    pub(super) fn growth_draft(&self, i: usize, height: u64, base: u64, sent: Ms) -> DraftFinding {
        let slack = in_flight_blocks(&self.net);
        let (code, reason) = if self.safety_view.halted {
            ("safety/grew-without-quorum", "no side has a quorum")
        } else {
            ("safety/minority-growth", "its side has no quorum")
        };
        DraftFinding {
            node: Some(i),
            height: Some(height),
            expected: format!(
                "no height above {} while {reason}: the max height at the cut was {base}",
                base.saturating_add(slack)
            ),
            observed: format!("height {height}; {}", self.describe_heights()),
            depends_on: self.safety_view.set.clone(),
            ..DraftFinding::new(code, Class::SafetyViolated, sent)
        }
    }

    /// Counts a sample toward the node's recovery.
    pub(super) fn track_recovery(&mut self, i: usize, height: u64, sent: Ms) {
        let (q, lag) = (self.heights.quorum, self.plan.invariants.max_lag);
        if self.nodes[i].join_by.is_some() && self.has_joined(height) {
            self.nodes[i].join_by = None;
            self.views_stale = true;
        }
        if let Some((mark, from)) = self.settle_mark {
            let caught_up = sent >= from && height > mark && q.saturating_sub(height) <= lag;
            let node = &mut self.nodes[i];
            node.settled = if caught_up { node.settled + 1 } else { 0 };
        }
        for at in 0..self.faults.len() {
            let tracked = &mut self.faults[at];
            let (Some(since), None) = (tracked.revert_verified, tracked.recovered) else {
                continue;
            };
            let Some((mark, counts)) = &mut tracked.recovery else {
                continue;
            };
            if sent < since {
                continue;
            }
            let count = counts.entry(i).or_insert(0);
            if height > *mark && q.saturating_sub(height) <= lag {
                *count += 1;
            } else if *count < RECOVERY_SAMPLES {
                *count = 0;
            }
            if self.unrecovered_nodes(at).is_empty() && self.has_nodes_to_recover(at) {
                self.faults[at].recovered = Some(sent.max(since));
                self.views_stale = true;
            }
        }
    }

    /// Returns the nodes that must recover from a fault: its targets, or all nodes for a partition. Nodes that another
    /// fault holds down are excluded.
    fn must_recover(&self, at: usize) -> Vec<usize> {
        let tracked = &self.faults[at];
        // A batch still waits for nodes that are only slowed down.
        let batch = tracked.impact.upgrades;
        let takes_away =
            |FaultTrack { impact, .. }: &FaultTrack| impact.cuts_links || impact.explains_exit || impact.pauses;
        let held = |node: &usize| {
            // A failed batch holds no node down: its nodes are rolling back or are left as they are. Neither does a
            // fault that only slows nodes down.
            let counts = |tracked: &FaultTrack| {
                tracked.failed.is_none() && !tracked.impact.only_degrades() && (!batch || takes_away(tracked))
            };
            let holds = |tracked: &FaultTrack| tracked.is_declared() && counts(tracked) && tracked.applies_to(*node);
            let by = |(other, tracked): (usize, &FaultTrack)| other != at && holds(tracked);
            self.faults.iter().enumerate().any(by)
        };
        let all = (0..self.nodes.len()).filter(|node| self.nodes[*node].started);
        let nodes: Vec<usize> = if tracked.impact.partitions {
            all.collect()
        } else {
            tracked.targets.clone()
        };
        nodes.into_iter().filter(|node| !held(node)).collect()
    }

    /// Returns the nodes that have not recovered from a fault yet.
    pub(super) fn unrecovered_nodes(&self, at: usize) -> Vec<usize> {
        let Some((_, counts)) = &self.faults[at].recovery else {
            return self.must_recover(at);
        };
        let back = |node: &usize| counts.get(node).is_some_and(|count| *count >= RECOVERY_SAMPLES);
        self.must_recover(at).into_iter().filter(|node| !back(node)).collect()
    }

    fn has_nodes_to_recover(&self, at: usize) -> bool {
        !self.must_recover(at).is_empty()
    }

    /// Whether a declared fault explains an unrequested exit on the node. A kill, stop or restart no longer does once
    /// the process has restarted: an exit then counts against the chain, even before the revert is verified.
    pub(super) fn is_exit_excused(&self, i: usize) -> bool {
        let over = |tracked: &FaultTrack| self.nodes[i].restarted && tracked.is_one_shot();
        let by = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.impact.explains_exit && tracked.explains(i, self.now) && !over(tracked)
        };
        self.faults.iter().any(by) || self.may_be_evicted(i) || self.may_fail_liveness_probe(i)
    }

    /// Whether the kubelet may have killed an attached pod because a pause made it fail a liveness probe. The early end
    /// of the pause is reported separately.
    fn may_fail_liveness_probe(&self, i: usize) -> bool {
        let by = |tracked: &FaultTrack| {
            tracked.impact.pauses && tracked.may_be_in_effect(self.now) && tracked.explains(i, self.now)
        };
        self.plan.network.attach.is_some() && self.faults.iter().any(by)
    }

    /// Whether an eviction that should have been blocked may have removed the node. If it did, the step has failed.
    fn may_be_evicted(&self, i: usize) -> bool {
        self.plan.steps.iter().any(|step| {
            let track = &self.steps[step.index];
            let went = track.began.is_some() && (track.ended.is_none() || track.failed.is_some());
            went && matches!(&step.action, Action::Evict { nodes, .. } if nodes.contains(&self.nodes[i].name))
        })
    }

    /// Returns the lowest height that declared faults allow the node to fall back to: 0 if its data is deleted, or its
    /// height before it lost write access. `None` if no fault allows a regression.
    pub(super) fn regression_floor(&self, i: usize) -> Option<u64> {
        let of = |tracked: &FaultTrack| {
            if !tracked.explains(i, self.now) {
                None
            } else if tracked.is_declared() && tracked.removes_data() {
                Some(0)
            } else if tracked.may_be_in_effect(self.now) && tracked.impact.blocks_writes {
                // Lost writes show only after a restart, which may come after the heal.
                Some(tracked.persisted_heights.get(&i).copied().unwrap_or(0))
            } else {
                None
            }
        };
        self.faults.iter().filter_map(of).min()
    }

    /// Whether a declared fault explains that trialnet stops or starts a process of the node.
    pub(super) fn is_restart_excused(&self, i: usize) -> bool {
        let by = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.restarts_processes() && tracked.explains(i, self.now)
        };
        self.faults.iter().any(by) || self.may_be_evicted(i) || self.may_fail_liveness_probe(i)
    }

    /// Whether the fault's revert is under way or will start automatically: by expiry, by Kubernetes, or by a running
    /// step. If so, a verified or failed revert is recorded in bounded time.
    pub(super) fn is_revert_expected(&self, tracked: &FaultTrack) -> bool {
        let runs = |step: usize| self.steps[step].began.is_some() && self.steps[step].ended.is_none();
        let by_itself = match tracked.fault.duration {
            FaultDuration::For(_) => tracked.verified.is_some(),
            FaultDuration::UntilKubeletRestart => tracked.verified.is_some() && tracked.auto_restarts,
            // The fault controller runs a chaos restart from start to finish.
            FaultDuration::Immediate => tracked.step.is_none_or(runs),
            FaultDuration::UntilHealed => false,
        };
        let ends = |step: &Step| match &step.action {
            Action::Heal { faults } => faults.iter().any(|id| tracked.matches_id(id)),
            Action::Start { nodes } => {
                let started = |i: &usize| nodes.contains(&self.nodes[*i].name);
                tracked.ends_by_start() && tracked.targets.iter().any(started)
            }
            _ => false,
        };
        let being_ended = || self.plan.steps.iter().any(|step| runs(step.index) && ends(step));
        tracked.reverted.is_some() || self.settle_mark.is_some() || by_itself || being_ended()
    }

    /// Whether the node is not expected to respond, for example because of a fault.
    pub(super) fn is_rpc_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let by = |at: &usize| self.faults[*at].impact.explains_rpc_failure && self.faults[*at].explains(i, self.now);
        let excused = !node.started || node.crashed || node.has_infra_error || node.join_by.is_some();
        excused || self.liveness_view.set.iter().any(by) || self.may_be_evicted(i)
    }

    /// Whether a fault has prevented the node from responding at any time since `since`.
    pub(super) fn was_rpc_blocked(&self, i: usize, since: Ms) -> bool {
        let then =
            |tracked: &FaultTrack| tracked.planned.is_some() && tracked.revert_verified.is_none_or(|at| at >= since);
        (self.faults.iter())
            .any(|tracked| tracked.impact.explains_rpc_failure && tracked.targets.contains(&i) && then(tracked))
    }

    /// Whether the node is not expected to keep up, for example because of a fault.
    pub(super) fn is_lag_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let by = |at: &usize| !self.faults[*at].impact.partitions && self.faults[*at].explains(i, self.now);
        // A node that is not started or is still catching up belongs to no side.
        let on_quorum_side = self.liveness_view.quorum_side.get(i).copied().unwrap_or(true);
        node.has_infra_error || !on_quorum_side || self.liveness_view.set.iter().any(by)
    }

    /// Whether a declared fault applies to the node now. A partition applies only to the nodes that it cuts off from
    /// the quorum.
    pub(super) fn is_under_fault(&self, i: usize) -> bool {
        self.is_targeted_now(i, |_| true)
    }

    /// Whether a declared fault does more than slow the node down now, so that it need not respond or keep up.
    pub(super) fn is_taken_out(&self, i: usize) -> bool {
        self.is_targeted_now(i, |tracked| !tracked.impact.only_degrades())
    }

    fn is_targeted_now(&self, i: usize, counts: impl Fn(&FaultTrack) -> bool) -> bool {
        let on_quorum_side = self.liveness_view.quorum_side.get(i).copied().unwrap_or(true);
        let by = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.applies_to(i) && !(tracked.impact.partitions && on_quorum_side)
        };
        self.faults.iter().any(|tracked| counts(tracked) && by(tracked))
    }

    /// Whether a verified fault has kept all of the node's processes stopped or paused since `since`.
    pub(super) fn is_stopped_since(&self, i: usize, since: Ms) -> bool {
        let by = |tracked: &FaultTrack| {
            let all_the_time = tracked.verified.is_some_and(|verified| verified <= since);
            tracked.stops_whole_node() && tracked.applies_to(i) && all_the_time
        };
        self.safety_view.set.iter().any(|at| by(&self.faults[*at]))
    }
}

impl CutBaseline {
    fn observe(&mut self, node: usize, height: u64, sent: Ms, slack: u64) {
        if sent <= self.from {
            self.base = self.base.max(height);
        } else if height > self.base.saturating_add(slack) && self.growth.is_none() {
            self.growth = Some((node, height, sent));
        }
    }
}
