//! Splits the text of a scenario into its settings and its steps, edits them, and joins them again.

use std::path::{Path, PathBuf};

use toml_edit::{Array, DocumentMut, InlineTable, Item, Table, Value, value};
use trialnet_model::codes::scenario as code;
use trialnet_model::{Ms, Plan};

use crate::validate::steps::keys::COMMON_KEYS;
use crate::{LoadedScenario, paths, raw};

const STEP_HEADER: &str = "[[steps]]\n";
/// The actions that have no default ID.
const ACTIONS_WITHOUT_ID: [&str; 9] = [
    "mine",
    "expect",
    "wait",
    "heal",
    "join",
    "start",
    "run",
    "restore",
    "api_outage",
];
/// The actions that accept `continue`.
const ACTIONS_THAT_CONTINUE: [&str; 4] = ["expect", "run", "upgrade", "rollback"];
/// The number of accounts that a session funds unless its scenario says otherwise. Each `load` step uses 64.
const SESSION_SENDERS: i64 = 400;

trialnet_model::keywords! {
    /// A key of `[prepare]` that selects nodes.
    pub enum PreparedResource {
        /// An address and links for the twin of a validator.
        Twins = "twins",
        /// The FUSE file system for disk faults.
        Disks = "disks",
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

/// The text of one step.
#[derive(Clone, Debug)]
pub(super) struct StepText {
    /// The lines with the keys that trialnet has added.
    added: String,
    /// The lines as they were written, without table headers.
    body: String,
    /// All keys, written or added.
    keys: Table,
}

impl StepText {
    /// Reads a step that is valid TOML, and resolves its relative paths from `directory`.
    pub(super) fn parse(text: &str, directory: &Path) -> Self {
        let mut step = Self::new(text.parse::<DocumentMut>().unwrap_or_default().into_table());
        if let Some(resolved) = paths::resolve_values(&format!("{STEP_HEADER}{}", step.body), directory) {
            resolved[STEP_HEADER.len()..].clone_into(&mut step.body);
        }
        step
    }

    fn new(mut keys: Table) -> Self {
        remove_headers(&mut keys);
        Self {
            added: String::new(),
            body: keys.to_string().trim().to_owned(),
            keys,
        }
    }

    pub(super) fn body(&self) -> &str {
        &self.body
    }

    pub(super) fn id(&self) -> Option<&str> {
        self.keys.get("id")?.as_str()
    }

    /// Returns the key of the step's action, if a step with that action always has an ID.
    pub(super) fn action_with_id(&self) -> Option<&str> {
        let mut own = raw::keys_of::<raw::Step>()
            .into_iter()
            .filter(|key| self.keys.contains_key(key));
        own.find(|key| !COMMON_KEYS.contains(key) && !ACTIONS_WITHOUT_ID.contains(key))
    }

    /// Adds a key unless the step has it. Returns whether it was added.
    pub(super) fn set_default(&mut self, key: &str, default: impl Into<Value>) -> bool {
        if self.keys.contains_key(key) {
            return false;
        }
        let default = default.into();
        self.added = format!("{}{key} = {default}\n", self.added);
        self.keys.insert(key, value(default));
        true
    }

    /// Makes the step, and thereby all later ones, begin after `delay`. Returns `false` if the step cannot express
    /// that.
    pub(super) fn delay(&mut self, delay: Ms) -> bool {
        let can_delay = !self.keys.contains_key("background") && !self.keys.contains_key("join");
        can_delay && self.set_default("when", InlineTable::from_iter([("after", delay.to_string())]))
    }

    pub(super) fn wait(time: Ms) -> Self {
        Self::new(Table::from_iter([("wait", time.to_string())]))
    }

    pub(super) fn heal(fault: &str, network: Option<&str>) -> Self {
        let mut keys = Table::from_iter(network.map(|name| ("network", name)));
        keys["heal"] = value(Array::from_iter([fault]));
        Self::new(keys)
    }

    pub(super) fn heals(&self, fault: &str) -> bool {
        self.keys.contains_key("heal") && self.refers_to(fault)
    }

    /// Returns whether the step has the string `id`, or the selector `@id`.
    pub(super) fn refers_to(&self, id: &str) -> bool {
        self.body.split(['"', '\'', '@']).any(|part| part == id)
    }

    /// Returns whether validation chooses or checks the step's nodes according to the active faults.
    pub(super) fn selects_targets(&self) -> bool {
        !["expect", "wait", "heal", "join"]
            .iter()
            .any(|action| self.keys.contains_key(action))
    }

    pub(super) fn without_quorum_errors(&self) -> Self {
        let mut step = self.clone();
        step.set_default(
            "allow",
            Array::from_iter([code::CONTRADICTION, code::RECOVERY_IMPOSSIBLE, code::BOUNDS]),
        );
        step
    }

    pub(super) fn continue_on_failure(&mut self) {
        if ACTIONS_THAT_CONTINUE
            .iter()
            .any(|action| self.keys.contains_key(action))
        {
            self.set_default("continue", true);
        }
    }
}

/// Turns the tables that have a header into inline tables, so that the text can follow any header.
fn remove_headers(table: &mut Table) {
    for (mut key, item) in table.iter_mut() {
        match item {
            Item::Table(inner) if inner.is_dotted() => remove_headers(inner),
            Item::Table(_) | Item::ArrayOfTables(_) => {
                item.make_value();
                key.fmt();
            }
            Item::None | Item::Value(_) => {}
        }
    }
}

/// Everything of a scenario but its steps.
#[derive(Clone, Debug)]
pub(super) struct Settings(DocumentMut);

impl Settings {
    /// Splits the text of a scenario. Text that is not TOML gives empty parts.
    pub(super) fn split(text: &str) -> (Self, Vec<StepText>) {
        let mut document: DocumentMut = text.parse().unwrap_or_default();
        let steps = document.remove("steps").unwrap_or_default().into_array_of_tables();
        (
            Self(document),
            steps.unwrap_or_default().into_iter().map(StepText::new).collect(),
        )
    }

    /// Splits the scenario of one run, and writes down everything that would change with other steps or in another
    /// directory: the seed, the matrix values, the default IDs and the resources that the steps need.
    pub(super) fn of_run(loaded: &LoadedScenario) -> (Self, Vec<StepText>) {
        let (mut settings, mut steps) = Self::split(&loaded.text);
        for (index, step) in steps.iter_mut().enumerate() {
            if step.action_with_id().is_some() {
                step.set_default("id", format!("step-{}", index + 1));
            }
        }
        settings.select_run(loaded.plan.first());
        let directory = settings.directory();
        settings.table("commands")["directory"] = value(directory.to_string_lossy().as_ref());
        for plan in loaded.plan.networks() {
            let twins = plan.network.nodes.iter().filter_map(|node| node.twin_of.clone());
            settings.add_prepared(plan, PreparedResource::Twins, twins);
            settings.add_prepared(plan, PreparedResource::Validators, plan.future_sealers());
            settings.add_prepared(plan, PreparedResource::Disks, plan.fuse_nodes());
            settings.add_prepared(plan, PreparedResource::KubeNodes, plan.dedicated_nodes());
        }
        (settings, steps)
    }

    /// Returns the text of a scenario with these settings, which ends with the body of the last step.
    pub(super) fn join<'a>(&self, steps: impl IntoIterator<Item = &'a StepText>) -> String {
        let mut parts = Vec::new();
        for StepText { added, body, .. } in steps {
            parts.push(format!("\n{STEP_HEADER}{added}{body}\n"));
        }
        format!("{}\n{}", self.0.to_string().trim_end(), parts.concat())
    }

    /// Returns the directory in which commands run, and from which the paths in sent steps are resolved.
    pub(super) fn directory(&self) -> PathBuf {
        let set = self
            .0
            .get("commands")
            .and_then(|commands| commands.get("directory")?.as_str());
        set.map_or_else(|| std::env::current_dir().unwrap_or_default(), PathBuf::from)
    }

    pub(super) fn with_run_timeout(&self, limit: Ms) -> Self {
        let mut settings = self.clone();
        settings.table("timeouts")["run"] = value(limit.to_string());
        settings
    }

    /// Declares that steps may be sent, so that the scenario's own need not be complete.
    pub(super) fn allow_more_steps(&mut self) {
        self.table("prepare");
    }

    /// Removes the other sources of faults and transactions from the network of `plan`, and prepares it for sent steps.
    pub(super) fn prepare_session(&mut self, plan: &Plan, extra: &[PreparedNodes]) {
        for key in ["chaos", "load", "outcome"] {
            self.0.remove(key);
            if let Some(network) = plan
                .network_name()
                .and_then(|name| self.0["networks"][name].as_table_like_mut())
            {
                network.remove(key);
            }
        }
        let prepare = self.prepare_table(plan);
        prepare["metrics"].or_insert(value(true));
        prepare["senders"].or_insert(value(SESSION_SENDERS));
        for nodes in extra {
            self.add_prepared(plan, nodes.resource, nodes.selectors.clone());
        }
    }

    /// Sets the seed, and reduces `[matrix]` to the combination of `plan`.
    fn select_run(&mut self, plan: &Plan) {
        // A larger seed can only be given on the command line.
        if let Ok(seed) = i64::try_from(plan.seed) {
            self.0["seed"] = value(seed);
        }
        self.0.remove("matrix");
        for (key, chosen) in plan.matrix.iter().filter(|(key, _)| *key != "seed") {
            let list = toml::Value::try_from([chosen]).expect("the value was read from TOML");
            self.table("matrix")[key] = list.to_string().parse().expect("the text is a TOML value");
        }
    }

    fn add_prepared(&mut self, plan: &Plan, resource: PreparedResource, selectors: impl IntoIterator<Item = String>) {
        let prepare = self.prepare_table(plan);
        for selector in selectors {
            let selected = prepare[resource.as_str()].or_insert(value(Array::new()));
            if let Some(single) = selected.as_str() {
                *selected = value(Array::from_iter([single]));
            }
            if let Some(list) = selected.as_array_mut()
                && !list.iter().any(|known| known.as_str() == Some(&selector))
            {
                list.push(selector);
            }
        }
    }

    /// Returns the `prepare` table that applies only to the network of `plan`, after creating it if necessary.
    fn prepare_table(&mut self, plan: &Plan) -> &mut Item {
        let Some(name) = plan.network_name() else {
            return self.table("prepare");
        };
        let mut shared = self.0.get("prepare").cloned().unwrap_or_else(toml_edit::table);
        shared.make_value();
        self.0["networks"][name]["prepare"].or_insert(shared)
    }

    /// Returns a top-level table, after creating it if necessary.
    fn table(&mut self, name: &str) -> &mut Item {
        self.0[name].or_insert(toml_edit::table())
    }
}
