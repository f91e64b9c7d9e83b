//! Chooses the steps of a candidate.

use trialnet_model::codes::FindingCode;
use trialnet_model::plan::explore::FeatureKind;
use trialnet_model::plan::inputs::OperationKind;
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Fault, FaultDuration, Ms, NodeName};

use super::builder::{Builder, Draft, format_wait};
use super::features::{
    Features, OPERATION, RESTORE, ROLLBACK, UPGRADE, UPGRADE_AT_HEIGHT, UPGRADE_BY_PLAN, VALIDATORS, WHEN_CATCHING_UP,
    WHEN_FSYNC, WHEN_HALTED, WHEN_LOG, WIPE, format_coordinated_upgrade,
};
use super::rules::is_exclusive;
use crate::fault_draft::FaultDraft;
use crate::raw::write_duration;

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
    let all = [
        features.of_kind(FeatureKind::Fault),
        features.of_kind(FeatureKind::Action),
    ]
    .concat();
    let rng = &mut builder.rng;
    let mut kinds: Vec<_> = (0..rng.between(1, MAX_KINDS))
        .filter_map(|_| rng.choose(&all).copied())
        .collect();
    // One kind among so many would be drawn too rarely for what a release depends on most.
    kinds.extend((features.has(UPGRADE_BY_PLAN) && rng.one_in(2)).then_some(UPGRADE_BY_PLAN));
    let mut triggers = features.of_kind(FeatureKind::Trigger);
    triggers.retain(|_| rng.one_in(2));
    let mut remaining = rng.between(1, MAX_ACTIONS);
    let mut actions = Actions {
        overlaps: rng.one_in(2),
        builder,
        features,
        triggers,
        last_targets: Vec::new(),
    };
    for _ in 0..remaining * ATTEMPTS {
        let Some(&kind) = actions.builder.rng.choose(&kinds).filter(|_| remaining > 0) else {
            return;
        };
        if actions.add_action(kind) {
            remaining -= 1;
            actions.advance();
        } else if actions.builder.rng.one_in(2) {
            // This configuration may not support the kind at all.
            kinds.retain(|other| *other != kind);
            kinds.extend(actions.builder.rng.choose(&all));
        }
    }
}

/// Lets a generated load run on the recovered network.
pub(super) fn add_time_for_inputs(builder: &mut Builder<'_>) {
    let network = &builder.plan.network;
    let has_generator = builder
        .base
        .chains
        .by_name(&network.chain)
        .capabilities()
        .inputs
        .is_some();
    let wait = format_wait(
        network.block_time
            * if has_generator {
                MESSAGE_BLOCKS
            } else {
                OPERATION_BLOCKS
            },
    );
    if builder.plan.generated_loads().next().is_some() {
        builder.try_add(|draft| {
            draft.recover();
            draft.push(wait);
        });
    }
}

impl Actions<'_, '_> {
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
                let (variant, example) = self
                    .builder
                    .rng
                    .choose(&self.features.faults[kind])
                    .expect("it is available");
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
        let progress = format!(
            "expect.progress = {{ blocks = 2, within = {} }}",
            self.builder.timeout()
        );
        if self.builder.rng.one_in(2) || !self.builder.try_add(|draft| _ = draft.push(progress)) {
            let tenth = self.builder.plan.network.block_time.0.div_ceil(10);
            let wait = format_wait(Ms(self.builder.rng.log_uniform(tenth, 7)));
            self.builder.try_add(|draft| _ = draft.push(wait));
        }
    }

    /// Returns the feature and the `when` of a trigger on `node`, or `None` to start a step at once.
    fn draw_trigger(&mut self, node: &NodeName) -> Option<(String, String)> {
        let Builder { rng, plan, draft, base } = &mut *self.builder;
        let next = plan.quorum.get(draft.candidate.steps.len());
        let is_halted = next.is_some_and(|quorum| quorum.liveness == ExpectedLiveness::MustHalt);
        let mut possible = self.triggers.clone();
        possible.retain(|kind| match *kind {
            WHEN_HALTED => is_halted,
            WHEN_CATCHING_UP => self.last_targets.contains(node),
            _ => !is_halted,
        });
        let block = plan.network.block_time;
        let kind = *rng.choose(&possible)?;
        let event = match kind {
            WHEN_FSYNC => format!("fsync = {}, nodes = [{node:?}]", rng.log_uniform(1, 4)),
            WHEN_LOG => format!(
                "log = {}, nodes = [{node:?}]",
                toml::Value::from(rng.choose(&base.space.log_triggers)?.as_str())
            ),
            WHEN_CATCHING_UP => format!("catching_up = true, nodes = [{node:?}]"),
            _ => format!("halted = {:?}", write_duration(block * 2)),
        };
        let within = write_duration(block * TRIGGER_BLOCKS);
        Some((
            kind.to_owned(),
            format!("{{ {event}, within = {within:?}, optional = true }}"),
        ))
    }

    /// Adds a fault. `example` is the same fault on other nodes.
    fn add_fault(&mut self, variant: &FaultDraft, example: &Fault, targets: Vec<NodeName>) -> bool {
        let mut others = self.builder.nodes();
        others.retain(|node| !targets.contains(node));
        // Without gossip, a node cannot route around a missing link.
        if variant.kind.sets_key == "between" && self.builder.base.space.gossip == Some(true) {
            others.retain(|_| self.builder.rng.one_in(2));
        }
        let mut keys = variant.to_toml(&targets, &others);
        let impact = example.impact();
        if impact.only_degrades() && (impact.drops_packets() || impact.consumes_cpu()) {
            // The load may need more than is left.
            keys = format!("{keys}\nallow = [\"{}\"]", FindingCode::LivenessStall);
        }
        let trigger = self.draw_trigger(&targets[0]);
        let hold = format_wait(self.builder.plan.network.block_time * EXCLUSIVE_BLOCKS);
        let timeout = self.builder.timeout();
        let is_exclusive = is_exclusive(example);
        let is_added = self.builder.try_add(|draft| {
            if is_exclusive {
                draft.recover();
            }
            let index = push_fault(draft, example.keyword(), &keys, example.duration, &timeout);
            draft.candidate.steps[index].feature = Some(example.keyword.clone());
            draft.candidate.steps[index].trigger = trigger;
            if is_exclusive {
                draft.push(hold);
                if impact.blocks_writes() {
                    // A node may stop working after a failed write, until its operator restarts it.
                    push_fault(
                        draft,
                        "kill",
                        &format!("kill.nodes = {targets:?}"),
                        FaultDuration::UntilHealed,
                        &timeout,
                    );
                }
                draft.recover();
            }
        });
        if is_added {
            self.last_targets = targets;
        }
        is_added
    }

    fn add_wipe(&mut self, nodes: &[NodeName]) -> bool {
        let timeout = self.builder.timeout();
        self.builder.try_add(|draft| {
            draft.recover();
            let keys = format!("restart = {{ nodes = {nodes:?}, wipe = true }}");
            let index = push_fault(draft, WIPE, &keys, FaultDuration::Immediate, &timeout);
            draft.candidate.steps[index].feature = Some(WIPE.to_owned());
            draft.recover();
        })
    }

    /// Takes a backup, and restores it after the nodes have moved on.
    fn add_restore(&mut self, nodes: &[NodeName]) -> bool {
        let timeout = self.builder.timeout();
        let stop = format!("stop.nodes = {nodes:?}");
        self.builder.try_add(|draft| {
            let id = draft.id("backup");
            draft.recover();
            push_fault(draft, "stop-for-backup", &stop, FaultDuration::UntilHealed, &timeout);
            draft.push(format!("id = {id:?}\nsnapshot.nodes = {nodes:?}"));
            draft.recover();
            push_fault(draft, "stop-for-restore", &stop, FaultDuration::UntilHealed, &timeout);
            draft.push(format!("restore.of = {id:?}")).feature = Some(RESTORE.to_owned());
            draft.recover();
        })
    }

    fn add_validator_change(&mut self, node: &NodeName) -> bool {
        let power = self.builder.rng.log_uniform(1, 7);
        let mut changes = [
            format!("add = [{node:?}]"),
            format!("remove = [{node:?}]"),
            format!("powers.{node} = {power}"),
        ];
        changes.rotate_left(self.builder.rng.below(3) as usize);
        let timeout = self.builder.timeout();
        changes.iter().any(|change| {
            let keys = format!("validators = {{ {change}, within = {timeout} }}");
            self.builder
                .try_add(|draft| draft.push(keys).feature = Some(VALIDATORS.to_owned()))
        })
    }

    /// Runs a maintenance operation, which may fail. The node must survive it.
    fn add_operation(&mut self, name: &str, node: &NodeName) -> bool {
        let definition = self.builder.plan.network.stored_definition();
        let is_offline = definition.is_some_and(|chain| chain.operations[name].kind == OperationKind::Offline);
        let timeout = self.builder.timeout();
        self.last_targets = vec![node.clone()];
        self.builder.try_add(|draft| {
            if is_offline {
                draft.recover();
                let stop = format!("stop.nodes = [{node:?}]");
                push_fault(draft, "stop-for-operation", &stop, FaultDuration::UntilHealed, &timeout);
            }
            let keys = format!("run = {{ operation = {name:?}, node = {node:?}, optional = true }}");
            draft.push(keys).feature = Some(format!("{OPERATION}{name}"));
            if is_offline {
                draft.recover();
            }
        })
    }

    /// Upgrades all nodes at one height, unless the candidate has an upgrade. May restart the `targets` right after it.
    fn add_coordinated_upgrade(&mut self, kind: &str, targets: Vec<NodeName>) -> bool {
        let Builder { rng, plan, base, .. } = &mut *self.builder;
        let plans: Vec<_> = base.space.plans.iter().collect();
        let step = match kind {
            _ if plan.upgrades().next().is_some() => None,
            UPGRADE_BY_PLAN => {
                (rng.choose(&plans)).map(|(plan, version)| format_coordinated_upgrade(version, Some(plan)))
            }
            // After other actions, the chain may have passed the height.
            _ if !self.last_targets.is_empty()
                || plan.faults().next().is_some()
                || plan.memberships().next().is_some() =>
            {
                None
            }
            _ => rng
                .choose(&base.space.upgrades)
                .map(|version| format_coordinated_upgrade(version, None)),
        };
        let Some(step) = step else { return false };
        let is_added = self.builder.try_add(|draft| {
            draft.recover();
            draft.push(step).feature = Some(kind.to_owned());
        });
        if is_added && self.builder.rng.one_in(2) {
            let (keys, timeout) = (format!("restart.nodes = {targets:?}"), self.builder.timeout());
            self.builder
                .try_add(|draft| _ = push_fault(draft, "restart", &keys, FaultDuration::Immediate, &timeout));
            self.last_targets = targets;
        }
        is_added
    }

    fn add_upgrade(&mut self, nodes: &[NodeName], rolls_back: bool) -> bool {
        let version = self
            .builder
            .rng
            .choose(&self.builder.base.space.upgrades)
            .expect("it is available");
        if self.builder.plan.proposals().next().is_some() {
            // The version may not know the state after the plan.
            return false;
        }
        self.builder.try_add(|draft| {
            let id = draft.id(UPGRADE);
            draft.recover();
            draft
                .push(format!(
                    "id = {id:?}\nupgrade = {{ to = {version:?}, nodes = {nodes:?} }}"
                ))
                .feature = Some(UPGRADE.to_owned());
            if rolls_back {
                draft.push(format!("rollback.of = {id:?}")).feature = Some(ROLLBACK.to_owned());
            }
        })
    }
}

/// Adds the step of a fault, defers its end and its recovery, and returns the step's index.
fn push_fault(draft: &mut Draft, name: &str, keys: &str, duration: FaultDuration, timeout: &str) -> usize {
    let id = draft.id(name);
    draft.push(format!("id = {id:?}\n{keys}"));
    if duration == FaultDuration::UntilHealed {
        draft.deferred.push(draft.step(format!("heal = [{id:?}]")));
    }
    draft
        .recoveries
        .push(draft.step(format!("expect.recovery = {{ of = {id:?}, within = {timeout} }}")));
    draft.candidate.steps.len() - 1
}
