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
        let text = match value {
            Value::Object(fields) => return fields.iter().for_each(|(name, value)| self.add(name, value)),
            Value::Array(list) => return list.iter().take(MAX_ELEMENTS).for_each(|value| self.add(name, value)),
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Null | Value::Bool(_) => return,
        };
        let entry = (name.to_owned(), text);
        if (1..=MAX_LENGTH).contains(&entry.1.len()) && self.0.len() < MAX_VALUES && !self.0.contains(&entry) {
            self.0.push(entry);
        }
    }

    /// Adds the attributes of an ABCI event. Those of a typed event are JSON.
    pub(super) fn add_event(&mut self, event: &Value) {
        for attribute in event["attributes"].as_array().into_iter().flatten() {
            let (name, text) = (attribute["key"].as_str(), attribute["value"].as_str());
            let Some((name, text)) = name.zip(text) else { continue };
            let parsed = serde_json::from_str(text)
                .ok()
                .filter(|value: &Value| !value.is_number());
            self.add(name, &parsed.unwrap_or_else(|| text.into()));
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
        let last_word = |name: &'_ str| name.rsplit('_').next().unwrap_or_default().to_owned();
        let weight_of = |other: &str| match other {
            _ if other == name => 16,
            _ if last_word(other) == last_word(name) => 3,
            _ => unrelated,
        };
        let fitting = self.0.iter().filter(|(_, text)| fits(text));
        let choices: Vec<_> = fitting.map(|(other, text)| (text.as_str(), weight_of(other))).collect();
        rng.weighted(&choices)
    }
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
        let mut fields = response.as_object().into_iter().flatten();
        let parts: Vec<(&str, &Value)> = match fields.find_map(|(name, value)| Some((name, value.as_array()?))) {
            Some((name, list)) => (0..MAX_ELEMENTS)
                .filter_map(|_| Some((name.as_str(), rng.choose(list)?)))
                .collect(),
            None if response.as_object().is_some_and(|fields| !fields.is_empty()) => vec![("", response)],
            None => Vec::new(),
        };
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
        let own = self.0.get(module).filter(|_| !rng.one_in(5));
        let Some(facts) = own.or_else(|| self.0.values().nth(any)) else {
            return Fact::default();
        };
        let length = facts.len() as u64;
        let index = rng.below(length).min(rng.below(length));
        facts.get(index as usize).cloned().unwrap_or_default()
    }
}
