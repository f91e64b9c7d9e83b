//! Steps as values, for the code that generates them: `explore`, `shrink`, `[chaos]` and the differing nodes.
//!
//! These types have the keys that a generator uses; the whole language is in `raw`. A step reaches validation as a
//! table of values, like one that a user has written. It becomes text only in a file that a user keeps.

mod fault;
mod notation;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Not;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use toml_edit::{ArrayOfTables, Item, Table};
use trialnet_model::plan::upgrade::Strategy;
use trialnet_model::{Ms, NodeName};

pub use self::fault::{FaultDraft, FaultSpec, TargetSpec};
use self::notation::{duration, optional_duration, relative_height};

/// One entry of `[[steps]]`. It is displayed as TOML without that header, and parsed from the same text.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepSpec {
    /// The network that the step acts on, in a scenario with several.
    pub network: Option<String>,
    /// The ID by which other steps refer to the step.
    pub id: Option<String>,
    /// The name in the output and the reports.
    pub name: Option<String>,
    /// The event for which the step waits before its action.
    pub when: Option<WhenSpec>,
    /// The action.
    #[serde(flatten)]
    pub action: ActionSpec,
    /// Whether the next step starts without waiting for this one.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub background: bool,
    /// The codes that are not reported for this step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
}

/// The action of a step. A variant has the name of its key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ActionSpec {
    /// Lets time pass.
    Wait(#[serde(with = "duration")] Ms),
    /// Reverts the faults with these IDs, or `all`.
    Heal(Vec<String>),
    /// Starts nodes or services.
    Start {
        /// Their names.
        nodes: Vec<NodeName>,
    },
    /// Waits for a background step.
    Join {
        /// The ID of that step.
        id: String,
    },
    /// Takes a snapshot of the data of nodes that are down.
    Snapshot {
        /// Their names.
        nodes: Vec<NodeName>,
    },
    /// Restores a snapshot.
    Restore {
        /// The ID of the step that took it.
        of: String,
    },
    /// Changes the version of nodes.
    Upgrade(UpgradeSpec),
    /// Rolls back an upgrade.
    Rollback {
        /// The ID of the upgrade.
        of: String,
    },
    /// Changes the validator set.
    Validators {
        /// The change.
        #[serde(flatten)]
        change: MembershipSpec,
        /// The timeout for the change to take effect.
        #[serde(default, with = "optional_duration")]
        within: Option<Ms>,
    },
    /// Runs an operation of the chain's definition.
    Run {
        /// The name of the operation.
        operation: String,
        /// The node in which it runs.
        node: NodeName,
        /// Whether the step succeeds even if the operation fails.
        optional: bool,
    },
    /// Checks a condition.
    Expect(ExpectSpec),
    /// Injects a fault, whose key is the keyword of its type.
    #[serde(untagged)]
    Fault(FaultSpec),
}

/// The `when` of a step. It is displayed as an inline table, and parsed from the same text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WhenSpec {
    /// The event.
    #[serde(flatten)]
    pub event: EventSpec,
    /// The nodes on any of which the event may occur; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeName>,
    /// The longest time to wait.
    #[serde(default, with = "optional_duration")]
    pub within: Option<Ms>,
    /// Whether the step starts after `within` even without its event.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub optional: bool,
}

/// An event for which a step waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventSpec {
    /// This time has passed.
    After(#[serde(with = "duration")] Ms),
    /// A node has called `fsync` this many times.
    Fsync(u32),
    /// A node has logged a line that matches this regular expression.
    Log(String),
    /// A node is catching up. Only `true` is valid.
    CatchingUp(bool),
    /// The chain has made no block for this time.
    Halted(#[serde(with = "duration")] Ms),
}

/// The keys of an `upgrade`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpgradeSpec {
    /// The new version.
    pub to: String,
    /// The nodes to upgrade; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeName>,
    /// How the nodes are divided into batches.
    pub strategy: Option<Strategy>,
    /// The height at which the nodes halt.
    pub height: Option<HeightSpec>,
    /// The name of the governance plan.
    pub plan: Option<String>,
    /// The health check after each batch.
    pub gate: Option<GateSpec>,
}

/// The height of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum HeightSpec {
    /// This height.
    Absolute(u32),
    /// This many blocks after the start of the step.
    Relative(#[serde(with = "relative_height")] u32),
}

/// The health check of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GateSpec {
    /// The timeout.
    #[serde(with = "duration")]
    pub within: Ms,
}

/// A change of the validator set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipSpec {
    /// These nodes become validators.
    Add(Vec<NodeName>),
    /// These validators leave the set.
    Remove(Vec<NodeName>),
    /// These validators get another voting power.
    Powers(BTreeMap<NodeName, u32>),
}

/// The condition of an `expect`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ExpectSpec {
    /// The chain commits new blocks.
    Progress {
        /// Their number.
        blocks: u32,
        /// The timeout.
        #[serde(default, with = "optional_duration")]
        within: Option<Ms>,
    },
    /// The targets of a fault catch up.
    Recovery {
        /// The ID of the fault.
        of: String,
        /// The timeout.
        #[serde(with = "duration")]
        within: Ms,
    },
    /// Nodes get close to the height of the chain.
    Lag {
        /// Their names.
        nodes: Vec<NodeName>,
        /// The most blocks by which each may be behind.
        at_most: u32,
        /// The timeout.
        #[serde(with = "duration")]
        within: Ms,
    },
}

/// A `[chaos]` table with an explicit schedule.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ChaosSpec {
    /// The timeout for the targets of a fault to catch up after it.
    #[serde(with = "duration")]
    pub recovery: Ms,
    /// Whether the faults may halt the chain.
    #[serde(skip_serializing_if = "Not::not")]
    pub allow_halt: bool,
    /// The most nodes that may have a fault at the same time.
    pub budget: Option<usize>,
    /// The faults, in the order of their starts.
    #[serde(skip)]
    pub schedule: Vec<ScheduledSpec>,
}

/// One entry of `[[chaos.schedule]]`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ScheduledSpec {
    /// The start, measured from when the network is ready.
    #[serde(with = "duration")]
    pub at: Ms,
    /// The ID of the fault.
    pub id: String,
    /// The fault.
    #[serde(flatten)]
    pub fault: FaultSpec,
}

impl StepSpec {
    /// Returns a step that has only an action.
    pub fn new(action: impl Into<ActionSpec>) -> Self {
        Self {
            network: None,
            id: None,
            name: None,
            when: None,
            action: action.into(),
            background: false,
            allow: Vec::new(),
        }
    }

    /// Returns the step with this ID.
    #[must_use]
    pub fn with_id(mut self, id: &str) -> Self {
        self.id = Some(id.to_owned());
        self
    }

    /// Returns the step with this name.
    #[must_use]
    pub fn with_name(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }

    pub(crate) fn to_table(&self) -> Table {
        let mut keys = to_table(self);
        // The book writes `expect.progress = { … }`.
        if let Some(expect) = keys.get_mut("expect").and_then(Item::as_inline_table_mut) {
            expect.set_dotted(true);
        }
        keys
    }
}

impl WhenSpec {
    /// Returns the condition that waits for `event` on any node, with the default timeout.
    #[must_use]
    pub const fn new(event: EventSpec) -> Self {
        Self {
            event,
            nodes: Vec::new(),
            within: None,
            optional: false,
        }
    }
}

impl ChaosSpec {
    /// Returns the table, in which each entry of the schedule has its own header.
    pub(crate) fn to_table(&self) -> Table {
        let schedule: ArrayOfTables = self.schedule.iter().map(ScheduledSpec::to_table).collect();
        let mut keys = to_table(self);
        keys.insert("schedule", Item::ArrayOfTables(schedule));
        keys
    }
}

impl ScheduledSpec {
    pub(crate) fn to_table(&self) -> Table {
        to_table(self)
    }
}

/// Serializes one of this module's structs. Its keys stay in the order of its fields.
fn to_table(spec: &impl Serialize) -> Table {
    let document = toml_edit::ser::to_document(spec).expect("TOML can hold every field of these types");
    document.into_table()
}

impl From<ExpectSpec> for ActionSpec {
    fn from(condition: ExpectSpec) -> Self {
        Self::Expect(condition)
    }
}

impl From<FaultSpec> for ActionSpec {
    fn from(fault: FaultSpec) -> Self {
        Self::Fault(fault)
    }
}

impl From<UpgradeSpec> for ActionSpec {
    fn from(upgrade: UpgradeSpec) -> Self {
        Self::Upgrade(upgrade)
    }
}

impl fmt::Display for StepSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_table().to_string().trim_end())
    }
}

impl FromStr for StepSpec {
    type Err = toml::de::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        toml::from_str(text)
    }
}

impl fmt::Display for WhenSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", to_table(self).into_inline_table())
    }
}

impl FromStr for WhenSpec {
    type Err = toml::de::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::deserialize(toml::de::ValueDeserializer::parse(text)?)
    }
}
