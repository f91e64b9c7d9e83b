//! The part of a script that is not its steps.

use std::path::PathBuf;

use toml_edit::Table;
use trialnet_model::{Ms, Plan};

use super::step_text::StepText;
use crate::LoadedScenario;
use crate::document::{Document, network_path, own_path};

/// The number of accounts that a session funds unless its scenario says otherwise. Each `load` step uses 64.
const SESSION_SENDERS: i64 = 400;

trialnet_model::keywords! {
    /// A key of `[prepare]` that selects nodes.
    pub enum PreparedResource {
        /// An address and links for the twin of a validator.
        Twins = "twins",
        /// The FUSE file system for disk faults.
        Disks = "disks",
        /// The proxies for faults on ports.
        Ports = "ports",
        /// A cluster node of the node's own.
        KubeNodes = "cluster_nodes",
        /// The key of a validator, on a chain whose other nodes have none.
        Validators = "validators",
    }
}

/// An addition to a scenario's `[prepare]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedNodes {
    /// The resource that the nodes get.
    pub resource: PreparedResource,
    /// Node selectors, such as `validator-0` or `all`.
    pub selectors: Vec<String>,
}

/// Everything of a scenario but its steps.
#[derive(Clone, Debug)]
pub(super) struct Settings(Document);

impl Settings {
    /// Splits the scenario of one run, and writes down everything that would change with other steps or in another
    /// directory: the seed, the matrix values, the default IDs and the resources that the steps need.
    pub(super) fn of_run(loaded: &LoadedScenario) -> (Self, Vec<StepText>) {
        let mut document: Document = loaded.text.parse().unwrap_or_default();
        let mut steps: Vec<_> = document.take_steps().into_iter().map(StepText::new).collect();
        let mut settings = Self(document);
        for (index, step) in steps.iter_mut().enumerate() {
            if step.action_with_id().is_some() {
                step.set_default("id", format!("step-{}", index + 1));
            }
        }
        settings.select_run(loaded.plan.first());
        let directory = settings.directory().to_string_lossy().into_owned();
        settings.0.set(&["commands", "directory"], directory);
        for plan in loaded.plan.networks() {
            let twins = plan.network.nodes.iter().filter_map(|node| node.twin_of.clone());
            settings.add_prepared(plan, PreparedResource::Twins, twins);
            settings.add_prepared(plan, PreparedResource::Validators, plan.future_sealers());
            settings.add_prepared(plan, PreparedResource::Disks, plan.fuse_nodes());
            settings.add_prepared(plan, PreparedResource::Ports, plan.port_fault_nodes());
            settings.add_prepared(plan, PreparedResource::KubeNodes, plan.dedicated_nodes());
        }
        (settings, steps)
    }

    /// Returns the scenario with these settings and `steps`.
    pub(super) fn join(&self, steps: Vec<Table>) -> Document {
        let mut document = self.0.clone();
        for keys in steps {
            document.push_step_keys(keys);
        }
        document
    }

    /// Returns the directory in which commands run, and from which the paths in sent steps are resolved.
    pub(super) fn directory(&self) -> PathBuf {
        match self.0.get(&["commands", "directory"]) {
            Some(toml::Value::String(directory)) => directory.into(),
            _ => std::env::current_dir().unwrap_or_default(),
        }
    }

    pub(super) fn with_run_timeout(&self, limit: Ms) -> Self {
        let mut settings = self.clone();
        settings.0.set(&["timeouts", "run"], limit.to_string());
        settings
    }

    /// Removes the other sources of faults and transactions from the network of `plan`, and prepares it for sent steps.
    pub(super) fn prepare_session(&mut self, plan: &Plan, extra: &[PreparedNodes]) {
        for key in ["chaos", "load", "outcome"] {
            self.0.remove(&[key]);
            self.0.remove(&own_path(plan, &[key]));
        }
        if !plan.network.differences.is_empty() {
            // A session has no last step, after which a node could get another history.
            let lasting = plan.network.differences.iter().filter(|way| !way.is_history());
            let names: Vec<&str> = lasting.map(|way| way.as_str()).collect();
            self.0.set(&network_path(plan, &["differing"]), names);
        }
        // A developer's breakpoint is a hang, and must not end the session.
        self.0.unshare(plan, "invariants");
        self.0.set_default(&own_path(plan, &["invariants", "continue"]), true);
        self.0.unshare(plan, "prepare");
        self.0.set_default(&own_path(plan, &["prepare", "metrics"]), true);
        self.0
            .set_default(&own_path(plan, &["prepare", "senders"]), SESSION_SENDERS);
        for nodes in extra {
            self.add_prepared(plan, nodes.resource, nodes.selectors.clone());
        }
    }

    /// Sets the seed, and reduces `[matrix]` to the combination of `plan`.
    fn select_run(&mut self, plan: &Plan) {
        self.0.set_seed(plan.seed);
        self.0.remove(&["matrix"]);
        for (key, chosen) in plan.matrix.iter().filter(|(key, _)| *key != "seed") {
            let list = toml::Value::try_from([chosen]).expect("the value was read from TOML");
            self.0.set(&["matrix", key], list);
        }
    }

    /// Adds `selectors` to the `prepare` table of the network of `plan`, which is created even if there are none.
    fn add_prepared(
        &mut self,
        plan: &Plan,
        resource: PreparedResource,
        selectors: impl IntoIterator<Item = impl Into<String>>,
    ) {
        self.0.unshare(plan, "prepare");
        self.0.create_table(&own_path(plan, &["prepare"]));
        let path = own_path(plan, &["prepare", resource.as_str()]);
        for selector in selectors
            .into_iter()
            .map(|selector| toml::Value::String(selector.into()))
        {
            let mut selected = match self.0.get(&path) {
                Some(toml::Value::Array(list)) => list,
                single => single.into_iter().collect(),
            };
            if !selected.contains(&selector) {
                selected.push(selector);
                self.0.set(&path, selected);
            }
        }
    }
}
