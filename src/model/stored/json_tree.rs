//! JSON that keeps the order of its keys, which `serde_json::Value` does not. The order of a plan's accounts, for
//! example, decides their numbers in the genesis.

use std::fmt;

use indexmap::IndexMap;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum Json {
    Object(IndexMap<String, Self>),
    Array(Vec<Self>),
    Scalar(Value),
}

impl Json {
    /// Converts any value that can be serialized.
    pub(super) fn of(value: impl Serialize) -> serde_json::Result<Self> {
        serde_json::from_str(&serde_json::to_string(&value)?)
    }

    /// Converts the tree into a value, whose keys are sorted.
    pub(super) fn to_value(&self) -> serde_json::Result<Value> {
        serde_json::to_value(self)
    }

    /// Returns the values at a path of keys or indices that are separated by `/`. `*` stands for all of them.
    pub(super) fn select(&mut self, path: &str) -> Vec<&mut Self> {
        let mut found = vec![self];
        for key in path.split('/') {
            found = found.into_iter().flat_map(|parent| parent.children(key)).collect();
        }
        found
    }

    /// Returns the value with this key or index, or all values for `*`.
    pub(super) fn children(&mut self, key: &str) -> Vec<&mut Self> {
        match (self, key) {
            (Self::Object(fields), "*") => fields.values_mut().collect(),
            (Self::Object(fields), _) => fields.get_mut(key).into_iter().collect(),
            (Self::Array(items), "*") => items.iter_mut().collect(),
            (Self::Array(items), _) => Vec::from_iter(items.get_mut(key.parse().unwrap_or(usize::MAX))),
            (Self::Scalar(_), _) => Vec::new(),
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        match self {
            Self::Object(fields) => fields.get(key),
            _ => None,
        }
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Self> {
        match self {
            Self::Object(fields) => fields.shift_remove(key),
            _ => None,
        }
    }

    /// Sets a key. Does nothing unless this is an object, so that the parser reports the invalid value.
    pub(super) fn insert(&mut self, key: &str, value: impl Serialize) -> serde_json::Result<()> {
        if let Self::Object(fields) = self {
            fields.insert(key.to_owned(), Self::of(value)?);
        }
        Ok(())
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Self::Scalar(value) => value.as_str(),
            _ => None,
        }
    }
}

/// An untagged enum would copy each value once for each level above it.
impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Json, A::Error> {
        IndexMap::deserialize(MapAccessDeserializer::new(fields)).map(Json::Object)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Json, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items)).map(Json::Array)
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }
}
