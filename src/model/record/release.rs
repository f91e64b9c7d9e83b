//! The release note of an upgrade: the facts that operators need before they run it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Ms;

/// The module versions and the parameters of an application, by names such as `modules.bank` and
/// `params.staking.max_validators`.
pub type ModuleSettings = BTreeMap<String, Value>;

/// What an upgrade has changed, as one of its nodes shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseNote {
    /// The binary before the upgrade.
    pub old: ReleasedBinary,
    /// The binary after the upgrade.
    pub new: ReleasedBinary,
    /// The height at which the nodes halted; `None` for an upgrade without one.
    pub height: Option<u64>,
    /// The longest time during the upgrade in which the quorum committed no block.
    pub downtime: Ms,
    /// The settings that differ, sorted by name, or why they could not be compared. `None` on a chain without modules.
    pub changes: Option<Result<Vec<SettingChange>, String>>,
}

/// The binary that a node runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedBinary {
    /// The scenario's name for the version.
    pub version: String,
    /// The version that the node reports; empty if it is unknown.
    pub reported: String,
    /// The SHA-256 in hex of each executable file of the node's processes; empty if they are unknown.
    pub checksums: BTreeSet<String>,
}

/// A module version or a parameter with different values before and after an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    /// The key in [`ModuleSettings`].
    pub name: String,
    /// The earlier value as JSON text; `None` if the upgrade has added the setting.
    pub old: Option<String>,
    /// The later value as JSON text; `None` if the upgrade has removed the setting.
    pub new: Option<String>,
}

impl SettingChange {
    /// Returns the differences between two sets of settings, sorted by name.
    #[must_use]
    pub fn list(old: &ModuleSettings, new: &ModuleSettings) -> Vec<Self> {
        let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        let mut changes = Vec::new();
        for name in names {
            if old.get(name) != new.get(name) {
                changes.push(Self {
                    name: name.clone(),
                    old: old.get(name).map(Value::to_string),
                    new: new.get(name).map(Value::to_string),
                });
            }
        }
        changes
    }

    /// Returns whether `name` is that of this setting, or of a table that contains it.
    #[must_use]
    pub fn is_covered_by(&self, name: &str) -> bool {
        let rest = self.name.strip_prefix(name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }
}

impl std::fmt::Display for SettingChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (&self.old, &self.new) {
            (Some(old), Some(new)) => write!(f, "{} {old} → {new}", self.name),
            (None, Some(new)) => write!(f, "{} added as {new}", self.name),
            (_, None) => write!(f, "{} removed", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_changed_added_and_removed_settings() {
        let settings = |table| serde_json::from_value::<ModuleSettings>(table).unwrap();
        let old = settings(json!({ "modules.bank": 4, "modules.crisis": 2, "params.bank.send": true }));
        let new = settings(json!({ "modules.bank": 5, "modules.epochs": 1, "params.bank.send": true }));
        let changes = SettingChange::list(&old, &new);
        assert_eq!(
            Vec::from_iter(changes.iter().map(ToString::to_string)),
            [
                "modules.bank 4 → 5",
                "modules.crisis removed",
                "modules.epochs added as 1"
            ]
        );
        assert!(changes[0].is_covered_by("modules") && changes[0].is_covered_by("modules.bank"));
        assert!(!changes[0].is_covered_by("modules.ban") && !changes[0].is_covered_by("params"));
    }
}
