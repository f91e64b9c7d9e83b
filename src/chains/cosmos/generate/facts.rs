//! The values that a chain has shown, such as IDs and addresses. Values that appeared together stay together, because a
//! message often needs several that fit each other: a group's ID and its administrator, for example.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;
use trialnet_model::random::SeededRng;

/// The most values in a fact.
const MAX_VALUES: usize = 80;
/// The longest value that is kept, in bytes.
const MAX_LENGTH: usize = 200;
/// How many of each module's latest facts are kept.
const MAX_FACTS: usize = 40;
/// How many elements of a list are read.
const MAX_ELEMENTS: usize = 4;

/// The values of one transaction, event or listed object, each with the name of its field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fact(Vec<(String, String)>);

impl Fact {
    /// Adds the strings and numbers in `value`, which is in a field with this `name`.
    pub(super) fn add(&mut self, name: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, inner) in fields {
                    self.add(name, inner);
                }
            }
            Value::Array(list) => {
                for element in list.iter().take(MAX_ELEMENTS) {
                    self.add(name, element);
                }
            }
            Value::String(text) => self.add_text(name, text.clone()),
            Value::Number(number) => self.add_text(name, number.to_string()),
            Value::Null | Value::Bool(_) => {}
        }
    }

    fn add_text(&mut self, name: &str, text: String) {
        let entry = (name.to_owned(), text);
        if (1..=MAX_LENGTH).contains(&entry.1.len()) && self.0.len() < MAX_VALUES && !self.0.contains(&entry) {
            self.0.push(entry);
        }
    }

    /// Adds the attributes of an ABCI event. Those of a typed event are JSON.
    pub(super) fn add_event(&mut self, event: &Value) {
        for attribute in event["attributes"].as_array().into_iter().flatten() {
            let Some(name) = attribute["key"].as_str() else {
                continue;
            };
            let Some(text) = attribute["value"].as_str() else {
                continue;
            };
            match serde_json::from_str::<Value>(text) {
                Ok(parsed) if !parsed.is_number() => self.add(name, &parsed),
                _ => self.add(name, &text.into()),
            }
        }
    }

    pub(super) fn longest_value(&self) -> Option<&str> {
        self.0
            .iter()
            .map(|(_, text)| text.as_str())
            .max_by_key(|text| text.len())
    }

    /// Adds the values of `earlier` whose names this fact lacks.
    pub(super) fn inherit(&mut self, earlier: &Self) {
        let own = self.0.len();
        for (name, text) in &earlier.0 {
            if self.0[..own].iter().all(|(known, _)| known != name) {
                self.add(name, &text.as_str().into());
            }
        }
    }

    /// Draws one of the values that `fits` accepts, for a field with this `name`. A value from a field with the same or
    /// a similar name is likelier; `unrelated` is the weight of any other, where the same name has 16.
    pub(super) fn draw(
        &self,
        rng: &mut SeededRng,
        name: &str,
        unrelated: u64,
        fits: impl Fn(&str) -> bool,
    ) -> Option<&str> {
        let mut choices = Vec::new();
        for (other, text) in &self.0 {
            if !fits(text) {
                continue;
            }
            let weight = if other == name {
                16
            } else if last_word(other) == last_word(name) {
                3
            } else {
                unrelated
            };
            choices.push((text.as_str(), weight));
        }
        rng.weighted(&choices)
    }
}

fn last_word(name: &str) -> &str {
    name.rsplit('_').next().unwrap_or_default()
}

/// The latest facts of each module.
#[derive(Debug, Default)]
pub(super) struct Facts(BTreeMap<String, VecDeque<Fact>>);

impl Facts {
    pub(super) fn add(&mut self, module: &str, fact: Fact) {
        let facts = self.0.entry(module.to_owned()).or_default();
        if !fact.0.is_empty() {
            facts.retain(|other| *other != fact);
            facts.push_front(fact);
            facts.truncate(MAX_FACTS);
        }
    }

    /// Adds the `response` to a query that was built from the fact `request`: one fact for each of some elements of its
    /// list, or else one for all of it.
    pub(super) fn add_response(&mut self, rng: &mut SeededRng, module: &str, request: &Value, response: &Value) {
        let Some(fields) = response.as_object() else { return };
        let mut parts: Vec<(&str, &Value)> = Vec::new();
        if let Some((name, list)) = fields.iter().find_map(|(name, value)| Some((name, value.as_array()?))) {
            for _ in 0..MAX_ELEMENTS {
                if let Some(element) = rng.choose(list) {
                    parts.push((name, element));
                }
            }
        } else if !fields.is_empty() {
            parts.push(("", response));
        }
        for (name, part) in parts {
            let mut fact = Fact::default();
            fact.add(name, part);
            fact.add("", request);
            self.add(module, fact);
        }
    }

    /// Draws a fact, usually a recent one of `module`.
    pub(super) fn draw(&self, rng: &mut SeededRng, module: &str) -> Fact {
        let any = rng.below(self.0.len() as u64) as usize;
        let facts = if let Some(own) = self.0.get(module)
            && !rng.one_in(5)
        {
            own
        } else if let Some(other) = self.0.values().nth(any) {
            other
        } else {
            return Fact::default();
        };
        let length = facts.len() as u64;
        // The newest facts come first, so the lower of two draws favors them.
        let index = rng.below(length).min(rng.below(length));
        facts.get(index as usize).cloned().unwrap_or_default()
    }
}
