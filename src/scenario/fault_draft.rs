//! Generates the TOML of any registered fault, for `[chaos]` and `trialnet explore`. Validation then treats it like a
//! fault that a user has written.

use toml::{Table, Value};

use crate::fault_type::FaultType;

/// A fault without its targets.
#[derive(Clone)]
pub(crate) struct FaultDraft {
    pub(crate) kind: &'static FaultType,
    keys: Table,
}

impl FaultDraft {
    /// Returns the fault with the keys of each of its examples, and then with each of its variants.
    pub(crate) fn all_of(kind: &'static FaultType) -> Vec<Self> {
        let parse = |text: &&str| {
            let Ok(Value::Table(mut keys)) = format!("{{ {text} }}").parse() else {
                unreachable!("the unit tests parse all examples and variants");
            };
            keys.retain(|key, _| !["nodes", "for", kind.sets_key].contains(&key));
            Self { kind, keys }
        };
        kind.examples.iter().chain(kind.variants).map(parse).collect()
    }

    pub(crate) fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.keys.insert(key.to_owned(), value.into());
        self
    }

    /// Returns whether the fault acts on the links between two sets of nodes.
    pub(crate) fn has_sides(&self) -> bool {
        !self.kind.shared_keys.contains(&"nodes")
    }

    /// Returns the fault as the action of a step, on `targets` or on the links from the `others` to them.
    pub(crate) fn to_toml(&self, targets: &[String], others: &[String]) -> String {
        let complete = match self.has_sides() {
            true => self
                .clone()
                .with(self.kind.sets_key, vec![others.to_vec(), targets.to_vec()]),
            false => self.clone().with("nodes", targets.to_vec()),
        };
        format!("{} = {}", self.kind.keyword, Value::Table(complete.keys))
    }
}
