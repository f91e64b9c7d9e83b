//! The text of one step of a script.

use std::fmt;
use std::path::Path;

use toml_edit::{Array, DocumentMut, InlineTable, Item, Table, Value, value};
use trialnet_model::Ms;
use trialnet_model::codes::scenario as code;

use crate::document::STEP_HEADER;
use crate::validate::steps::keys::COMMON_KEYS;
use crate::{paths, raw};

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

    pub(super) fn new(mut keys: Table) -> Self {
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

impl fmt::Display for StepText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.added, self.body)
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
