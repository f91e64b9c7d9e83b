//! The text of one step of a script.

use std::path::Path;

use toml_edit::{Array, DocumentMut, InlineTable, Item, Table, Value, value};
use trialnet_model::Ms;
use trialnet_model::codes::scenario as code;

use crate::document::format_step;
use crate::fault_type::FaultType;
use crate::paths;
use crate::step::{ActionSpec, StepSpec};
use crate::step_type::{OnFailure, StepTraits};
use crate::validate::steps::keys::ACTIONS;

/// One step, with the text and the comments that it was written with.
#[derive(Clone, Debug)]
pub(super) struct StepText {
    /// The keys that trialnet has added.
    added: Table,
    /// The keys as they were written, without table headers.
    written: Table,
    /// The text of `written`.
    body: String,
}

impl StepText {
    /// Reads a step that is valid TOML, and resolves its relative paths from `directory`.
    pub(super) fn parse(text: &str, directory: &Path) -> Self {
        let resolved = paths::write_absolute_paths(text, "steps", directory);
        Self::new(resolved.parse::<DocumentMut>().unwrap_or_default().into_table())
    }

    pub(super) fn new(mut written: Table) -> Self {
        remove_headers(&mut written);
        Self {
            added: Table::new(),
            body: written.to_string().trim().to_owned(),
            written,
        }
    }

    pub(super) fn added_keys(&self) -> &Table {
        &self.added
    }

    /// Returns the added keys, followed by the written ones.
    pub(super) fn to_table(&self) -> Table {
        let mut keys = self.added.clone();
        for (name, item) in &self.written {
            // The comments above a line belong to its key.
            let key = self.written.key(name).expect("the table has this key");
            keys.insert_formatted(key, item.clone());
        }
        keys
    }

    fn has(&self, key: &str) -> bool {
        self.added.contains_key(key) || self.written.contains_key(key)
    }

    pub(super) fn body(&self) -> &str {
        &self.body
    }

    pub(super) fn id(&self) -> Option<&str> {
        self.added.get("id").or(self.written.get("id"))?.as_str()
    }

    /// Returns the key of the step's action, if a step with that action always has an ID.
    pub(super) fn action_with_id(&self) -> Option<&str> {
        let (keyword, traits) = self.action()?;
        traits.has_default_id.then(|| FaultType::long_form(keyword))
    }

    fn action(&self) -> Option<(&'static str, StepTraits)> {
        let keyword = ACTIONS.iter().find(|key| self.has(key))?;
        Some((keyword, StepTraits::of(keyword)?))
    }

    /// Adds a key unless the step has it. Returns whether it was added.
    pub(super) fn set_default(&mut self, key: &str, default: impl Into<Value>) -> bool {
        if self.has(key) {
            return false;
        }
        self.added.insert(key, value(default));
        true
    }

    /// Makes the step, and thereby all later ones, begin after `delay`. Returns `false` if the step cannot express
    /// that.
    pub(super) fn delay(&mut self, delay: Ms) -> bool {
        let can_delay = !self.has("background") && !self.has("join");
        if !can_delay {
            return false;
        }
        self.set_default("when", InlineTable::from_iter([("after", delay.to_string())]))
    }

    pub(super) fn wait(time: Ms) -> Self {
        Self::new(Table::from_iter([("wait", time.to_string())]))
    }

    pub(super) fn heal(fault: &str, network: Option<&str>) -> Self {
        let mut step = StepSpec::new(ActionSpec::Heal(vec![fault.to_owned()]));
        step.network = network.map(str::to_owned);
        Self::new(step.to_table())
    }

    /// Returns texts among which are the IDs of all faults that the step heals; none if it is no `heal` step.
    pub(super) fn healed_faults(&self) -> Vec<&str> {
        if !self.has("heal") {
            return Vec::new();
        }
        self.parts().collect()
    }

    /// Returns whether the step has the string `id`, or the selector `@id`.
    pub(super) fn refers_to(&self, id: &str) -> bool {
        self.parts().any(|part| part == id)
    }

    /// Splits the text so that each string, and the ID in each selector `@id`, is a part.
    fn parts(&self) -> impl Iterator<Item = &str> {
        self.body.split(['"', '\'', '@'])
    }

    /// Returns whether validation chooses or checks the step's nodes according to the active faults.
    pub(super) fn selects_targets(&self) -> bool {
        self.action().is_none_or(|(_, traits)| traits.selects_targets)
    }

    /// Like [`Self::to_table`], for a step whose quorum analysis must not block later steps.
    pub(super) fn to_table_without_quorum_errors(&self) -> Table {
        let mut keys = self.to_table();
        if !self.has("allow") {
            let codes = [code::CONTRADICTION, code::RECOVERY_IMPOSSIBLE, code::BOUNDS];
            keys.insert("allow", value(Array::from_iter(codes)));
        }
        keys
    }

    /// Returns the step as a scenario file has it, with its header.
    pub(super) fn to_section(&self) -> String {
        format_step(&self.to_table())
    }

    pub(super) fn continue_on_failure(&mut self) {
        if self
            .action()
            .is_some_and(|(_, traits)| traits.on_failure == OnFailure::CanContinue)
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
