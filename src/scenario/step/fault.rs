//! Any registered fault as a value. Its type, targets and duration are fields, and its other keys are a table.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::{Table, Value};
use trialnet_model::duration::format_exact;
use trialnet_model::{Fault, FaultDuration, LinkSet, Ms, NodeName, Plan};

use super::notation::duration;
use crate::fault_type::FaultType;

/// A fault without its targets.
#[derive(Clone, Debug, PartialEq)]
pub struct FaultDraft {
    /// The type of the fault.
    pub kind: &'static FaultType,
    /// The value of `for`; `None` for a fault that lasts until it is healed, or that ends by itself.
    pub duration: Option<Ms>,
    /// The keys other than those of the targets and the duration, such as `latency`.
    pub keys: Table,
}

/// A fault with its targets: the action of a step, or of an entry in a chaos schedule.
#[derive(Clone, Debug, PartialEq)]
pub struct FaultSpec {
    /// The type and the settings of the fault.
    pub draft: FaultDraft,
    /// The nodes or links on which it acts.
    pub targets: TargetSpec,
}

/// The targets of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetSpec {
    /// These nodes, or all of their links.
    Nodes(Vec<NodeName>),
    /// The links between these sets of nodes.
    Between(Vec<Vec<NodeName>>),
}

impl FaultDraft {
    /// Returns the fault of this type that sets no key.
    #[must_use]
    pub fn new(kind: &'static FaultType) -> Self {
        Self {
            kind,
            duration: None,
            keys: Table::new(),
        }
    }

    /// Returns the fault with the keys of each of its examples, and then with each of its variants. None has a
    /// duration.
    #[must_use]
    pub fn all_of(kind: &'static FaultType) -> Vec<Self> {
        let mut drafts = Vec::new();
        for mut keys in kind.example_tables() {
            for key in ["nodes", "for", kind.sets_key] {
                keys.remove(key);
            }
            drafts.push(Self {
                keys,
                ..Self::new(kind)
            });
        }
        drafts
    }

    /// Returns the fault with one further key.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.keys.insert(key.to_owned(), value.into());
        self
    }

    /// Returns whether the fault can act only on the links between sets of nodes.
    pub(crate) fn has_sides(&self) -> bool {
        !self.kind.shared_keys.contains(&"nodes")
    }

    /// Returns the fault on `nodes`.
    #[must_use]
    pub fn on_nodes(self, nodes: &[NodeName]) -> FaultSpec {
        FaultSpec {
            draft: self,
            targets: TargetSpec::Nodes(nodes.to_vec()),
        }
    }

    /// Returns the fault on `targets` or, if it needs two sides, on the links from the `others` to them.
    #[must_use]
    pub fn aim(&self, targets: &[NodeName], others: &[NodeName]) -> FaultSpec {
        if !self.has_sides() {
            return self.clone().on_nodes(targets);
        }
        FaultSpec {
            draft: self.clone(),
            targets: TargetSpec::Between(vec![others.to_vec(), targets.to_vec()]),
        }
    }
}

impl FaultSpec {
    /// Returns the keys that give `fault` on the network of `plan`. Returns `None` if no key can select its links.
    #[must_use]
    pub fn of(plan: &Plan, fault: &Fault) -> Option<Self> {
        let mut draft = FaultDraft::new(FaultType::find(&fault.keyword)?);
        draft.keys = Table::try_from(&fault.settings).ok()?;
        if let FaultDuration::For(time) = fault.duration {
            draft.duration = Some(time);
        }
        let targets = select_targets(plan, fault)?;
        Some(Self { draft, targets })
    }

    /// Takes the targets and the duration out of the table of a fault.
    fn from_table(kind: &'static FaultType, mut keys: Table) -> Result<Self, toml::de::Error> {
        let targets = if let Some(nodes) = keys.remove("nodes") {
            TargetSpec::Nodes(nodes.try_into()?)
        } else if let Some(sets) = keys.remove(kind.sets_key) {
            TargetSpec::Between(sets.try_into()?)
        } else {
            return Err(toml::de::Error::missing_field("nodes"));
        };
        let duration = keys.remove("for").map(duration::deserialize).transpose()?;
        let draft = FaultDraft { kind, duration, keys };
        Ok(Self { draft, targets })
    }
}

fn select_targets(plan: &Plan, fault: &Fault) -> Option<TargetSpec> {
    let nodes = fault.targets.nodes();
    let Some((links, _)) = fault.link_impairments().next() else {
        return Some(TargetSpec::Nodes(nodes.to_vec()));
    };
    match links {
        LinkSet::OfTargets => Some(TargetSpec::Nodes(nodes.to_vec())),
        LinkSet::Between(sets) => Some(TargetSpec::Between(sets.clone())),
        LinkSet::Pairs(pairs) if *pairs == plan.links_of(&plan.node_indices(nodes)) => {
            Some(TargetSpec::Nodes(nodes.to_vec()))
        }
        LinkSet::Pairs(pairs) => {
            let [(one, other)] = pairs.as_slice() else {
                return None;
            };
            Some(TargetSpec::Between(vec![vec![one.clone()], vec![other.clone()]]))
        }
    }
}

/// A table with one key, the keyword of the fault.
impl Serialize for FaultSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(self.draft.kind.keyword, FaultKeys(self))])
    }
}

/// The table of a fault: its targets, its own keys, and its duration.
struct FaultKeys<'a>(&'a FaultSpec);

impl Serialize for FaultKeys<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let FaultSpec { draft, targets } = self.0;
        let mut table = serializer.serialize_map(None)?;
        match targets {
            TargetSpec::Nodes(nodes) => table.serialize_entry("nodes", nodes)?,
            TargetSpec::Between(sets) => table.serialize_entry(draft.kind.sets_key, sets)?,
        }
        for (key, value) in &draft.keys {
            table.serialize_entry(key, value)?;
        }
        if let Some(time) = draft.duration {
            table.serialize_entry("for", &format_exact(time))?;
        }
        table.end()
    }
}

impl<'de> Deserialize<'de> for FaultSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut actions = BTreeMap::<String, Table>::deserialize(deserializer)?.into_iter();
        let (Some((keyword, keys)), None) = (actions.next(), actions.next()) else {
            return Err(D::Error::custom("expected exactly one fault"));
        };
        let Some(kind) = FaultType::find(&keyword) else {
            return Err(D::Error::custom(format!("unknown fault `{keyword}`")));
        };
        Self::from_table(kind, keys).map_err(D::Error::custom)
    }
}
