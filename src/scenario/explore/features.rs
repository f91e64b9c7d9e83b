//! Finds the dimensions of the search space that a base scenario supports.

use std::collections::BTreeMap;

use serde_json::json;
use trialnet_model::definition::Definition;
use trialnet_model::plan::explore::{Feature, FeatureKind};
use trialnet_model::plan::inputs::{Difference, OperationKind};
use trialnet_model::{Disruption, Fault};

use super::base::{Base, path_of};
use super::builder::Builder;
use crate::diag::did_you_mean;
use crate::fault_draft::FaultDraft;
use crate::fault_type::FaultType;

pub(super) const WIPE: &str = "wipe";
pub(super) const RESTORE: &str = "restore";
pub(super) const VALIDATORS: &str = "validators";
pub(super) const UPGRADE: &str = "upgrade";
pub(super) const ROLLBACK: &str = "rollback";
pub(super) const UPGRADE_AT_HEIGHT: &str = "upgrade.height";
pub(super) const UPGRADE_BY_PLAN: &str = "upgrade.plan";
/// The prefix of the name of an operation.
pub(super) const OPERATION: &str = "operation.";

pub(super) const WHEN_FSYNC: &str = "when.fsync";
pub(super) const WHEN_LOG: &str = "when.log";
pub(super) const WHEN_CATCHING_UP: &str = "when.catching_up";
pub(super) const WHEN_HALTED: &str = "when.halted";

pub(super) const SIZE: &str = "size";
pub(super) const POWER: &str = "power";
pub(super) const TOPOLOGY: &str = "topology";
pub(super) const FULL_NODE: &str = "full_node";
pub(super) const LATE_JOIN: &str = "late_join";
pub(super) const GENERATED_LOAD: &str = "load.generate";

/// The height at which a candidate halts its nodes for an upgrade without a plan.
const HALT_HEIGHT: u64 = 25;

/// Returns the name of the feature for nodes that differ in this way.
pub(super) fn name_difference(difference: Difference) -> String {
    format!("differing.{}", difference.as_str())
}

/// Returns the step that upgrades all nodes at one height, which a governance `plan` sets if there is one.
pub(super) fn format_coordinated_upgrade(version: &str, plan: Option<&str>) -> String {
    let halt = match plan {
        Some(plan) => format!("height = \"+20\", plan = {plan:?}"),
        None => format!("height = {HALT_HEIGHT}"),
    };
    format!("upgrade = {{ to = {version:?}, strategy = \"at-height\", {halt} }}")
}

#[derive(Default)]
pub(super) struct Features {
    pub(super) all: Vec<Feature>,
    /// The valid variants of each fault by keyword, each with the fault that it gives on some node.
    pub(super) faults: BTreeMap<&'static str, Vec<(FaultDraft, Fault)>>,
}

impl Features {
    /// Tries each feature on the base.
    pub(super) fn find(base: &Base) -> Result<Self, String> {
        let mut builder = Builder::new(base, 0);
        builder.draft.recover();
        builder.plan = base.check(&builder.draft.to_candidate())?;
        let mut features = Self::default();
        for kind in FaultType::all() {
            features.add_fault(&builder, kind);
        }
        features.add_actions_and_triggers(&builder)?;
        features.add_coordinated_upgrades(&builder)?;
        features.add_settings(&builder)?;
        features.add_inputs(&builder);
        for name in &base.space.exclude {
            match features.all.iter_mut().find(|feature| feature.name == *name) {
                Some(feature) => feature.unavailable = Some("`explore.exclude` lists it".to_owned()),
                None => {
                    let help = did_you_mean(name, features.all.iter().map(|feature| feature.name.as_str()));
                    return Err(format!("`explore.exclude` has the unknown feature `{name}`; {help}"));
                }
            }
        }
        Ok(features)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.all
            .iter()
            .any(|feature| feature.name == name && feature.unavailable.is_none())
    }

    /// Returns the names of the available features of one kind.
    pub(super) fn of_kind(&self, kind: FeatureKind) -> Vec<&str> {
        let available = self
            .all
            .iter()
            .filter(|feature| feature.kind == kind && feature.unavailable.is_none());
        available.map(|feature| feature.name.as_str()).collect()
    }

    fn add(&mut self, kind: FeatureKind, name: &str, unavailable: Option<String>) {
        self.all.push(Feature {
            name: name.to_owned(),
            kind,
            unavailable,
        });
    }

    fn add_fault(&mut self, builder: &Builder<'_>, kind: &'static FaultType) {
        let nodes = builder.nodes();
        let mut valid = Vec::new();
        let mut reason = None;
        for variant in FaultDraft::all_of(kind) {
            match builder.preview(|draft| _ = draft.push(variant.to_toml(&nodes[..1], &nodes[1..]))) {
                Ok(plan) => valid.extend(plan.faults().map(|(_, fault)| (variant.clone(), fault.clone()))),
                Err(error) => reason = reason.or(Some(error)),
            }
        }
        // Validation accepts a node that may serve HTTP.
        let skews_clock = |fault: &Fault| {
            fault
                .disruptions()
                .iter()
                .any(|one| matches!(one, Disruption::Clock(_)))
        };
        if valid.iter().any(|(_, fault)| skews_clock(fault))
            && (builder.plan.network.queries()).is_some_and(|queries| !queries.reads_rpc_port())
        {
            valid.clear();
            reason = Some("its probe needs HTTP on the port `rpc`, which no query uses".to_owned());
        }
        self.add(FeatureKind::Fault, kind.keyword, reason.filter(|_| valid.is_empty()));
        self.faults.insert(kind.keyword, valid);
    }

    fn add_actions_and_triggers(&mut self, builder: &Builder<'_>) -> Result<(), String> {
        let space = &builder.base.space;
        let nodes = &builder.nodes()[..1];
        let try_step = |keys: String| builder.preview(|draft| _ = draft.push(keys)).err();
        // A full node can lose its data even if a validator cannot.
        let data_loss =
            try_step(format!("stop = {{ nodes = {nodes:?}, wipe = true }}")).filter(|_| space.gossip != Some(true));
        self.add(FeatureKind::Action, WIPE, data_loss.clone());
        self.add(FeatureKind::Action, RESTORE, data_loss);
        self.add(
            FeatureKind::Action,
            VALIDATORS,
            try_step(format!("validators.remove = {nodes:?}")),
        );
        if let Some(error) = space
            .upgrades
            .iter()
            .find_map(|version| try_step(format!("upgrade.to = {version:?}")))
        {
            return Err(format!("`explore.upgrades` is invalid: {error}"));
        }
        for name in [UPGRADE, ROLLBACK] {
            self.add(
                FeatureKind::Action,
                name,
                space
                    .upgrades
                    .is_empty()
                    .then(|| "`explore.upgrades` is empty".to_owned()),
            );
        }

        let at_sync = format!("when = {{ fsync = 1, nodes = {nodes:?}, within = '1s' }}\nwait = '1s'");
        self.add(FeatureKind::Trigger, WHEN_FSYNC, try_step(at_sync));
        self.add(
            FeatureKind::Trigger,
            WHEN_LOG,
            space
                .log_triggers
                .is_empty()
                .then(|| "`explore.log_triggers` is empty".to_owned()),
        );
        self.add(FeatureKind::Trigger, WHEN_CATCHING_UP, None);
        self.add(FeatureKind::Trigger, WHEN_HALTED, None);
        Ok(())
    }

    fn add_coordinated_upgrades(&mut self, builder: &Builder<'_>) -> Result<(), String> {
        let space = &builder.base.space;
        let try_upgrade = |version: &str, plan| {
            let step = format_coordinated_upgrade(version, plan);
            builder.preview(|draft| _ = draft.push(step)).err()
        };
        let reason = match space.upgrades.first() {
            Some(version) => try_upgrade(version, None),
            None => Some("`explore.upgrades` is empty".to_owned()),
        };
        self.add(FeatureKind::Action, UPGRADE_AT_HEIGHT, reason);
        if let Some(error) = space
            .plans
            .iter()
            .find_map(|(plan, version)| try_upgrade(version, Some(plan)))
        {
            return Err(format!("`explore.plans` is invalid: {error}"));
        }
        let reason = space.plans.is_empty().then(|| "`explore.plans` is empty".to_owned());
        self.add(FeatureKind::Action, UPGRADE_BY_PLAN, reason);
        Ok(())
    }

    /// Adds the generated load, the ways in which a node can differ, and the chain's maintenance operations.
    fn add_inputs(&mut self, builder: &Builder<'_>) {
        let network = &builder.base.plan.network;
        let try_set = |key: &str, value| builder.preview(|draft| draft.set(None, path_of(key), value)).err();
        self.add(
            FeatureKind::Setting,
            GENERATED_LOAD,
            try_set("load", json!({ "generate": true })),
        );
        for (difference, name) in Difference::VARIANTS
            .iter()
            .map(|(difference, _)| (*difference, difference.as_str()))
        {
            let reason = match network.differences.is_empty() {
                true => try_set("differing", json!([name])),
                false => Some("the base sets `differing`".to_owned()),
            };
            self.add(FeatureKind::Setting, &name_difference(difference), reason);
        }
        for (name, operation) in network.stored_definition().iter().flat_map(|chain| &chain.operations) {
            if matches!(operation.kind, OperationKind::Online | OperationKind::Offline) {
                self.add(FeatureKind::Action, &format!("{OPERATION}{name}"), None);
            }
        }
    }

    fn add_settings(&mut self, builder: &Builder<'_>) -> Result<(), String> {
        let base = builder.base;
        let network = &base.plan.network;
        let has_equal_votes = network.has_equal_votes();
        let is_smallest = builder.count_spare_validators() == 0;
        self.add(
            FeatureKind::Setting,
            SIZE,
            is_smallest.then(|| "the network has the least number of validators".to_owned()),
        );
        self.add(
            FeatureKind::Setting,
            POWER,
            has_equal_votes.then(|| "every validator has one vote".to_owned()),
        );
        for name in [TOPOLOGY, FULL_NODE] {
            let reason = (base.space.gossip != Some(true)).then(|| "`explore.gossip` is not set".to_owned());
            self.add(FeatureKind::Setting, name, reason);
        }
        // A setup between the members would wait for a validator that has not started.
        let involves_all = |chain: &Definition| {
            !chain.queries.init.is_empty() && ![".start", "'start'"].iter().any(|name| chain.mentions(name))
        };
        let cannot_join = base.space.gossip != Some(true) && network.definition.as_ref().is_some_and(involves_all);
        self.add(
            FeatureKind::Setting,
            LATE_JOIN,
            cannot_join.then(|| "the definition has `init`, but no template tests a node's `start`".to_owned()),
        );
        for (key, values) in &base.space.vary {
            let try_value = |value: &serde_json::Value| {
                builder
                    .preview(|draft| draft.set(None, path_of(key), value.clone()))
                    .err()
            };
            let errors: Vec<_> = values.iter().filter_map(try_value).collect();
            // A definition lists the settings of all releases.
            if let Some(error) = errors.first().filter(|_| base.plan.explore.vary.contains_key(key)) {
                return Err(format!("`{key}` in `explore.vary` is invalid: {error}"));
            }
            self.add(
                FeatureKind::Setting,
                key,
                errors.first().filter(|_| errors.len() == values.len()).cloned(),
            );
        }
        Ok(())
    }
}
