//! Finds the dimensions of the search space that a base scenario supports.

use std::collections::BTreeMap;

use serde_json::json;
use trialnet_model::definition::Definition;
use trialnet_model::plan::explore::{Feature, FeatureKind};
use trialnet_model::plan::inputs::{Difference, OperationKind};
use trialnet_model::plan::upgrade::Strategy;
use trialnet_model::{Disruption, Fault, Ms};
use trialnet_scenario::step::{
    ActionSpec, EventSpec, FaultDraft, HeightSpec, MembershipSpec, StepSpec, UpgradeSpec, WhenSpec,
};
use trialnet_scenario::{FaultType, did_you_mean};
use trialnet_template::Templates;

use super::base::Base;
use super::builder::{Builder, process_fault, wait};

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
const HALT_HEIGHT: u32 = 25;
/// The number of blocks from the proposal of a governance plan to its upgrade.
const PLAN_BLOCKS: u32 = 20;

const NO_UPGRADES: &str = "`explore.upgrades` is empty";

/// Returns the name of the feature for nodes that differ in this way.
pub(super) fn name_difference(difference: Difference) -> String {
    format!("differing.{}", difference.as_str())
}

/// Returns the step that upgrades all nodes at one height, which a governance `plan` sets if there is one.
pub(super) fn coordinated_upgrade(version: &str, plan: Option<&str>) -> StepSpec {
    let height = match plan {
        Some(_) => HeightSpec::Relative(PLAN_BLOCKS),
        None => HeightSpec::Absolute(HALT_HEIGHT),
    };
    StepSpec::new(UpgradeSpec {
        to: version.to_owned(),
        strategy: Some(Strategy::AtHeight),
        height: Some(height),
        plan: plan.map(str::to_owned),
        ..UpgradeSpec::default()
    })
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
        features.add_actions(&builder)?;
        features.add_triggers(&builder);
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

    /// Adds a feature that is available unless `is_missing`, for which `reason` is the explanation.
    fn add_unless(&mut self, kind: FeatureKind, name: &str, is_missing: bool, reason: &str) {
        self.add(kind, name, is_missing.then(|| reason.to_owned()));
    }

    fn add_fault(&mut self, builder: &Builder<'_>, kind: &'static FaultType) {
        let nodes = builder.nodes();
        let mut valid = Vec::new();
        let mut errors = Vec::new();
        for variant in FaultDraft::all_of(kind) {
            match builder.preview_step(StepSpec::new(variant.aim(&nodes[..1], &nodes[1..]))) {
                Ok(plan) => valid.extend(plan.faults().map(|(_, fault)| (variant.clone(), fault.clone()))),
                Err(error) => errors.push(error),
            }
        }
        // Validation accepts a node that may serve HTTP.
        let queries = builder.plan.network.queries();
        let lacks_http = queries.is_some_and(|queries| !queries.reads_rpc_port());
        if lacks_http && valid.iter().any(|(_, fault)| skews_clock(fault)) {
            valid.clear();
            errors = vec!["its probe needs HTTP on the port `rpc`, which no query uses".to_owned()];
        }
        if valid.is_empty() {
            self.add(FeatureKind::Fault, kind.keyword, errors.into_iter().next());
        } else {
            self.add(FeatureKind::Fault, kind.keyword, None);
        }
        self.faults.insert(kind.keyword, valid);
    }

    fn add_actions(&mut self, builder: &Builder<'_>) -> Result<(), String> {
        let space = &builder.base.space;
        let nodes = &builder.nodes()[..1];
        let mut data_loss = None;
        // With gossip, a full node can lose its data even if a validator cannot.
        if space.gossip != Some(true) {
            let wipe = process_fault("stop").with("wipe", true).on_nodes(nodes);
            data_loss = builder.preview_step(StepSpec::new(wipe)).err();
        }
        self.add(FeatureKind::Action, WIPE, data_loss.clone());
        self.add(FeatureKind::Action, RESTORE, data_loss);

        let removal = StepSpec::new(ActionSpec::Validators {
            change: MembershipSpec::Remove(nodes.to_vec()),
            within: None,
        });
        self.add(FeatureKind::Action, VALIDATORS, builder.preview_step(removal).err());

        for version in &space.upgrades {
            let upgrade = UpgradeSpec {
                to: version.clone(),
                ..UpgradeSpec::default()
            };
            if let Err(error) = builder.preview_step(StepSpec::new(upgrade)) {
                return Err(format!("`explore.upgrades` is invalid: {error}"));
            }
        }
        for name in [UPGRADE, ROLLBACK] {
            self.add_unless(FeatureKind::Action, name, space.upgrades.is_empty(), NO_UPGRADES);
        }
        Ok(())
    }

    fn add_triggers(&mut self, builder: &Builder<'_>) {
        let mut at_sync = wait(Ms::secs(1));
        at_sync.when = Some(WhenSpec {
            nodes: builder.nodes()[..1].to_vec(),
            within: Some(Ms::secs(1)),
            ..WhenSpec::new(EventSpec::Fsync(1))
        });
        self.add(FeatureKind::Trigger, WHEN_FSYNC, builder.preview_step(at_sync).err());
        let lacks_patterns = builder.base.space.log_triggers.is_empty();
        let reason = "`explore.log_triggers` is empty";
        self.add_unless(FeatureKind::Trigger, WHEN_LOG, lacks_patterns, reason);
        self.add(FeatureKind::Trigger, WHEN_CATCHING_UP, None);
        self.add(FeatureKind::Trigger, WHEN_HALTED, None);
    }

    fn add_coordinated_upgrades(&mut self, builder: &Builder<'_>) -> Result<(), String> {
        let space = &builder.base.space;
        let reason = match space.upgrades.first() {
            Some(version) => builder.preview_step(coordinated_upgrade(version, None)).err(),
            None => Some(NO_UPGRADES.to_owned()),
        };
        self.add(FeatureKind::Action, UPGRADE_AT_HEIGHT, reason);
        for (plan, version) in &space.plans {
            if let Err(error) = builder.preview_step(coordinated_upgrade(version, Some(plan))) {
                return Err(format!("`explore.plans` is invalid: {error}"));
            }
        }
        let reason = "`explore.plans` is empty";
        self.add_unless(FeatureKind::Action, UPGRADE_BY_PLAN, space.plans.is_empty(), reason);
        Ok(())
    }

    /// Adds the generated load, the ways in which a node can differ, and the chain's maintenance operations.
    fn add_inputs(&mut self, builder: &Builder<'_>) {
        let network = &builder.base.plan.network;
        let load = builder.preview_setting("load", json!({ "generate": true }));
        self.add(FeatureKind::Setting, GENERATED_LOAD, load.err());
        for (difference, _) in Difference::VARIANTS {
            let reason = if network.differences.is_empty() {
                builder.preview_setting("differing", json!([difference.as_str()])).err()
            } else {
                Some("the base sets `differing`".to_owned())
            };
            self.add(FeatureKind::Setting, &name_difference(*difference), reason);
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
        let lacks_gossip = base.space.gossip != Some(true);
        let is_smallest = builder.count_spare_validators() == 0;
        let cannot_join = lacks_gossip && network.definition.as_ref().is_some_and(setup_needs_all_nodes);
        for (name, is_missing, reason) in [
            (SIZE, is_smallest, "the network has the least number of validators"),
            (POWER, network.has_equal_votes(), "every validator has one vote"),
            (TOPOLOGY, lacks_gossip, "`explore.gossip` is not set"),
            (FULL_NODE, lacks_gossip, "`explore.gossip` is not set"),
            (
                LATE_JOIN,
                cannot_join,
                "the definition has `init`, but no template tests a node's `start`",
            ),
        ] {
            self.add_unless(FeatureKind::Setting, name, is_missing, reason);
        }

        for (key, values) in &base.space.vary {
            let mut errors = Vec::new();
            for value in values {
                errors.extend(builder.preview_setting(key, value.clone()).err());
            }
            // Only the base's own values must all be valid, because a definition lists the settings of all releases.
            if let Some(error) = errors.first()
                && base.plan.explore.vary.contains_key(key)
            {
                return Err(format!("`{key}` in `explore.vary` is invalid: {error}"));
            }
            if errors.len() == values.len() {
                self.add(FeatureKind::Setting, key, errors.into_iter().next());
            } else {
                self.add(FeatureKind::Setting, key, None);
            }
        }
        Ok(())
    }
}

fn skews_clock(fault: &Fault) -> bool {
    let mut disruptions = fault.disruptions.iter();
    disruptions.any(|disruption| matches!(disruption, Disruption::Clock(_)))
}

/// Returns whether the chain has a setup between its members, which would wait for a validator that has not started.
fn setup_needs_all_nodes(chain: &Definition) -> bool {
    !chain.queries.init.is_empty() && !Templates::of_definition(chain).read_field("start")
}
