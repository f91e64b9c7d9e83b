//! Chooses the steps of a candidate.

use std::slice;

use trialnet_model::codes::FindingCode;
use trialnet_model::plan::explore::FeatureKind;
use trialnet_model::plan::inputs::OperationKind;
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Fault, FaultDuration, Ms, NodeName};
use trialnet_scenario::step::{
    ActionSpec, EventSpec, ExpectSpec, FaultDraft, MembershipSpec, StepSpec, UpgradeSpec, WhenSpec,
};

use super::builder::{Builder, Draft, process_fault, wait};
use super::features::{
    Features, OPERATION, RESTORE, ROLLBACK, UPGRADE, UPGRADE_AT_HEIGHT, UPGRADE_BY_PLAN, VALIDATORS, WHEN_CATCHING_UP,
    WHEN_FSYNC, WHEN_HALTED, WHEN_LOG, WIPE, coordinated_upgrade,
};
use super::rules::is_exclusive;
use crate::candidate::{CandidateStep, Trigger};

const MAX_ACTIONS: u64 = 6;
/// The most kinds of action in one candidate.
const MAX_KINDS: u64 = 3;
/// How many actions are proposed for each one that the candidate should have.
const ATTEMPTS: u64 = 4;
/// How many block times a step waits for its trigger.
const TRIGGER_BLOCKS: u64 = 4;
/// How many block times an exclusive fault lasts.
const EXCLUSIVE_BLOCKS: u64 = 5;
/// For how many block times a generated load continues after the actions: long enough for the work that a Cosmos SDK
/// module delays, such as the end of a vote, and shorter for a definition's operations.
const MESSAGE_BLOCKS: u64 = 120;
const OPERATION_BLOCKS: u64 = 10;

/// The state of choosing the steps.
struct Actions<'a, 'b> {
    builder: &'a mut Builder<'b>,
    features: &'a Features,
    /// The kinds of trigger that this candidate uses.
    triggers: Vec<&'a str>,
    /// Whether a fault may stay active during later actions.
    overlaps: bool,
    /// The targets of the last fault, which may still be recovering.
    last_targets: Vec<NodeName>,
}

pub(super) fn add_actions(builder: &mut Builder<'_>, features: &Features) {
    let mut all = features.of_kind(FeatureKind::Fault);
    all.extend(features.of_kind(FeatureKind::Action));
    let rng = &mut builder.rng;
    let mut kinds: Vec<&str> = Vec::new();
    for _ in 0..rng.between(1, MAX_KINDS) {
        kinds.extend(rng.choose(&all));
    }
    // One kind among so many would be drawn too rarely for what a release depends on most.
    if features.has(UPGRADE_BY_PLAN) && rng.one_in(2) {
        kinds.push(UPGRADE_BY_PLAN);
    }
    let mut triggers = features.of_kind(FeatureKind::Trigger);
    triggers.retain(|_| rng.one_in(2));
    let wanted = rng.between(1, MAX_ACTIONS);
    let mut actions = Actions {
        overlaps: rng.one_in(2),
        builder,
        features,
        triggers,
        last_targets: Vec::new(),
    };
    let mut added = 0;
    for _ in 0..wanted * ATTEMPTS {
        let Some(&kind) = actions.builder.rng.choose(&kinds) else {
            return;
        };
        if actions.add_action(kind) {
            actions.advance();
            added += 1;
            if added == wanted {
                return;
            }
        } else if actions.builder.rng.one_in(2) {
            // This configuration may not support the kind at all.
            kinds.retain(|other| *other != kind);
            kinds.extend(actions.builder.rng.choose(&all));
        }
    }
}

/// Lets a generated load run on the recovered network.
pub(super) fn add_time_for_inputs(builder: &mut Builder<'_>) {
    if builder.plan.generated_loads().next().is_none() {
        return;
    }
    let network = &builder.plan.network;
    let blocks = match builder.base.chain().capabilities().inputs {
        Some(_) => MESSAGE_BLOCKS,
        None => OPERATION_BLOCKS,
    };
    let time = network.block_time * blocks;
    builder.try_add(|draft| {
        draft.recover();
        draft.push(wait(time));
    });
}

impl Actions<'_, '_> {
    /// Proposes an action of this kind, and returns whether it was added.
    fn add_action(&mut self, kind: &str) -> bool {
        let targets = self.draw_targets();
        match kind {
            WIPE => self.add_wipe(&targets),
            RESTORE => self.add_restore(&targets),
            VALIDATORS => self.add_validator_change(&targets[0]),
            UPGRADE | ROLLBACK => self.add_upgrade(&targets, kind == ROLLBACK),
            UPGRADE_AT_HEIGHT | UPGRADE_BY_PLAN => self.add_coordinated_upgrade(kind, targets),
            _ if let Some(name) = kind.strip_prefix(OPERATION) => self.add_operation(name, &targets[0]),
            _ => {
                let variants = &self.features.faults[kind];
                let (variant, example) = self.builder.rng.choose(variants).expect("it is available");
                self.add_fault(variant, example, targets)
            }
        }
    }

    /// Returns the previous targets, one node, or any number of nodes.
    fn draw_targets(&mut self) -> Vec<NodeName> {
        let mut nodes = self.builder.nodes();
        let rng = &mut self.builder.rng;
        if !self.last_targets.is_empty() && rng.one_in(3) {
            return self.last_targets.clone();
        }
        let count = if rng.one_in(2) {
            1
        } else {
            rng.between(1, nodes.len() as u64)
        };
        while nodes.len() as u64 > count {
            nodes.remove(rng.below(nodes.len() as u64) as usize);
        }
        nodes
    }

    /// Lets time pass after an action, and then ends some of the faults.
    fn advance(&mut self) {
        if !self.builder.draft.deferred.is_empty() {
            self.wait_or_expect_progress();
        }
        for index in (0..self.builder.draft.deferred.len()).rev() {
            if !self.overlaps || self.builder.rng.one_in(3) {
                self.builder
                    .try_add(|draft| draft.candidate.steps.push(draft.deferred.remove(index)));
            }
        }
        if self.builder.rng.one_in(2) {
            self.wait_or_expect_progress();
        }
    }

    fn wait_or_expect_progress(&mut self) {
        let progress = ExpectSpec::Progress {
            blocks: 2,
            within: Some(self.builder.timeout()),
        };
        let prefers_wait = self.builder.rng.one_in(2);
        // The rules reject the expectation while the faults may halt the chain.
        if !prefers_wait && self.builder.try_add_step(StepSpec::new(progress)) {
            return;
        }
        let tenth = self.builder.plan.network.block_time.0.div_ceil(10);
        let time = Ms(self.builder.rng.log_uniform(tenth, 7));
        self.builder.try_add_step(wait(time));
    }

    /// Returns a trigger on `node`, or `None` to start a step at once.
    fn draw_trigger(&mut self, node: &NodeName) -> Option<Trigger> {
        let Builder { rng, plan, draft, base } = &mut *self.builder;
        let next = plan.quorum.get(draft.candidate.steps.len());
        let is_halted = next.is_some_and(|quorum| quorum.liveness == ExpectedLiveness::MustHalt);
        let mut possible = self.triggers.clone();
        possible.retain(|kind| match *kind {
            WHEN_HALTED => is_halted,
            WHEN_CATCHING_UP => self.last_targets.contains(node),
            _ => !is_halted,
        });
        let block_time = plan.network.block_time;
        let kind = *rng.choose(&possible)?;
        let mut when = WhenSpec::new(match kind {
            WHEN_FSYNC => EventSpec::Fsync(rng.log_uniform(1, 4) as u32),
            WHEN_LOG => EventSpec::Log(rng.choose(&base.space.log_triggers)?.clone()),
            WHEN_CATCHING_UP => EventSpec::CatchingUp(true),
            _ => EventSpec::Halted(block_time * 2),
        });
        if kind != WHEN_HALTED {
            when.nodes.push(node.clone());
        }
        // A correct chain need not have the event.
        when.within = Some(block_time * TRIGGER_BLOCKS);
        when.optional = true;
        Some(Trigger {
            feature: kind.to_owned(),
            when,
        })
    }

    /// Adds a fault. `example` is the same fault on other nodes.
    fn add_fault(&mut self, variant: &FaultDraft, example: &Fault, targets: Vec<NodeName>) -> bool {
        let mut others = self.builder.nodes();
        others.retain(|node| !targets.contains(node));
        // Without gossip, a node cannot route around a missing link.
        if variant.kind.sets_key == "between" && self.builder.base.space.gossip == Some(true) {
            others.retain(|_| self.builder.rng.one_in(2));
        }
        let mut spec = StepSpec::new(variant.aim(&targets, &others));
        let impact = example.impact();
        if impact.only_degrades() && (impact.drops_packets() || impact.consumes_cpu()) {
            // The load may need more than is left.
            spec.allow.push(FindingCode::LivenessStall.to_string());
        }
        let trigger = self.draw_trigger(&targets[0]);
        let hold = self.builder.plan.network.block_time * EXCLUSIVE_BLOCKS;
        let timeout = self.builder.timeout();
        let is_exclusive = is_exclusive(example);
        let is_added = self.builder.try_add(|draft| {
            if is_exclusive {
                draft.recover();
            }
            let step = push_fault(draft, &example.keyword, spec, example.duration, timeout);
            step.feature = Some(example.keyword.clone());
            step.trigger = trigger;
            if !is_exclusive {
                return;
            }
            draft.push(wait(hold));
            if impact.blocks_writes() {
                // A node may stop working after a failed write, until its operator restarts it.
                let kill = StepSpec::new(process_fault("kill").on_nodes(&targets));
                push_fault(draft, "kill", kill, FaultDuration::UntilHealed, timeout);
            }
            draft.recover();
        });
        if is_added {
            self.last_targets = targets;
        }
        is_added
    }

    fn add_wipe(&mut self, nodes: &[NodeName]) -> bool {
        let wipe = StepSpec::new(process_fault("restart").with("wipe", true).on_nodes(nodes));
        let timeout = self.builder.timeout();
        self.builder.try_add(|draft| {
            draft.recover();
            push_fault(draft, WIPE, wipe, FaultDuration::Immediate, timeout).feature = Some(WIPE.to_owned());
            draft.recover();
        })
    }

    /// Takes a backup, and restores it after the nodes have moved on.
    fn add_restore(&mut self, nodes: &[NodeName]) -> bool {
        let timeout = self.builder.timeout();
        self.builder.try_add(|draft| {
            let id = draft.id("backup");
            draft.recover();
            push_stop(draft, "stop-for-backup", nodes, timeout);
            draft.push(StepSpec::new(ActionSpec::Snapshot { nodes: nodes.to_vec() }).with_id(&id));
            draft.recover();
            push_stop(draft, "stop-for-restore", nodes, timeout);
            draft.push_feature(RESTORE, StepSpec::new(ActionSpec::Restore { of: id }));
            draft.recover();
        })
    }

    /// Adds the first valid one of the changes to a node's membership, starting at a random one.
    fn add_validator_change(&mut self, node: &NodeName) -> bool {
        let power = self.builder.rng.log_uniform(1, 7) as u32;
        let mut changes = [
            MembershipSpec::Add(vec![node.clone()]),
            MembershipSpec::Remove(vec![node.clone()]),
            MembershipSpec::Powers([(node.clone(), power)].into()),
        ];
        changes.rotate_left(self.builder.rng.below(3) as usize);
        let within = Some(self.builder.timeout());
        for change in changes {
            let spec = StepSpec::new(ActionSpec::Validators { change, within });
            if self.builder.try_add(|draft| draft.push_feature(VALIDATORS, spec)) {
                return true;
            }
        }
        false
    }

    /// Runs a maintenance operation, which may fail. The node must survive it.
    fn add_operation(&mut self, name: &str, node: &NodeName) -> bool {
        let definition = self.builder.plan.network.stored_definition();
        let is_offline = definition.is_some_and(|chain| chain.operations[name].kind == OperationKind::Offline);
        let run = StepSpec::new(ActionSpec::Run {
            operation: name.to_owned(),
            node: node.clone(),
            optional: true,
        });
        let timeout = self.builder.timeout();
        self.last_targets = vec![node.clone()];
        self.builder.try_add(|draft| {
            if is_offline {
                draft.recover();
                push_stop(draft, "stop-for-operation", slice::from_ref(node), timeout);
            }
            draft.push_feature(&format!("{OPERATION}{name}"), run);
            if is_offline {
                draft.recover();
            }
        })
    }

    /// Upgrades all nodes at one height, unless the candidate has an upgrade. May restart the `targets` right after it.
    fn add_coordinated_upgrade(&mut self, kind: &str, targets: Vec<NodeName>) -> bool {
        let Some(upgrade) = self.draw_coordinated_upgrade(kind) else {
            return false;
        };
        let is_added = self.builder.try_add(|draft| {
            draft.recover();
            draft.push_feature(kind, upgrade);
        });
        if is_added && self.builder.rng.one_in(2) {
            let restart = StepSpec::new(process_fault("restart").on_nodes(&targets));
            let timeout = self.builder.timeout();
            self.builder.try_add(|draft| {
                push_fault(draft, "restart", restart, FaultDuration::Immediate, timeout);
            });
            self.last_targets = targets;
        }
        is_added
    }

    fn draw_coordinated_upgrade(&mut self, kind: &str) -> Option<StepSpec> {
        let Builder { rng, plan, base, .. } = &mut *self.builder;
        if plan.upgrades().next().is_some() {
            return None;
        }
        if kind == UPGRADE_BY_PLAN {
            let plans: Vec<_> = base.space.plans.iter().collect();
            let (name, version) = rng.choose(&plans)?;
            return Some(coordinated_upgrade(version, Some(name)));
        }
        // After other actions, the chain may have passed the height.
        if !self.last_targets.is_empty() || plan.faults().next().is_some() || plan.memberships().next().is_some() {
            return None;
        }
        let version = rng.choose(&base.space.upgrades)?;
        Some(coordinated_upgrade(version, None))
    }

    fn add_upgrade(&mut self, nodes: &[NodeName], rolls_back: bool) -> bool {
        let versions = &self.builder.base.space.upgrades;
        let upgrade = UpgradeSpec {
            to: self.builder.rng.choose(versions).expect("it is available").clone(),
            nodes: nodes.to_vec(),
            ..UpgradeSpec::default()
        };
        // The version may not know the state after the plan.
        if self.builder.plan.proposals().next().is_some() {
            return false;
        }
        self.builder.try_add(|draft| {
            let id = draft.id(UPGRADE);
            draft.recover();
            draft.push_feature(UPGRADE, StepSpec::new(upgrade).with_id(&id));
            if rolls_back {
                draft.push_feature(ROLLBACK, StepSpec::new(ActionSpec::Rollback { of: id }));
            }
        })
    }
}

/// Adds the step of a fault with an ID that begins with `name`, and defers its end and its recovery.
fn push_fault<'d>(
    draft: &'d mut Draft,
    name: &str,
    fault: StepSpec,
    duration: FaultDuration,
    timeout: Ms,
) -> &'d mut CandidateStep {
    let id = draft.id(name);
    if duration == FaultDuration::UntilHealed {
        draft.defer(StepSpec::new(ActionSpec::Heal(vec![id.clone()])));
    }
    draft.defer_recovery(StepSpec::new(ExpectSpec::Recovery {
        of: id.clone(),
        within: timeout,
    }));
    draft.push(fault.with_id(&id))
}

/// Stops `nodes` until the draft next recovers.
fn push_stop(draft: &mut Draft, name: &str, nodes: &[NodeName], timeout: Ms) {
    let stop = StepSpec::new(process_fault("stop").on_nodes(nodes));
    push_fault(draft, name, stop, FaultDuration::UntilHealed, timeout);
}
