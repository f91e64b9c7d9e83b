//! Tracks whether rendered text derives from a secret value, such as a private key, however a template spells it.
//!
//! The code that generates a value marks it with [`secret`]. A template exposes it by reading it, unless its syntax
//! tree shows that it only tests the value, or derives public keys, certificates or signatures from it.

use std::cell::Cell;

use minijinja::Value;
use minijinja::value::Object;
use serde_json::{Value as Json, json};

use crate::syntax::Reads;
use crate::{List, PLACEHOLDER, Table};

/// The only key of a JSON object that stands for a secret value.
const MARK: &str = "\0secret";

thread_local! {
    /// What the current rendering has read.
    static READ: Cell<Exposure> = const { Cell::new(Exposure::NONE) };
    /// What the renderings within the innermost [`track_exposure`] have exposed.
    static EXPOSED: Cell<Exposure> = const { Cell::new(Exposure::NONE) };
}

/// What rendered text can reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exposure {
    /// Whether the text derives from a secret value.
    pub has_secret: bool,
    /// Whether a template has used a table with such a value as a whole, instead of naming its fields.
    pub has_whole_table: bool,
}

impl Exposure {
    const NONE: Self = Self {
        has_secret: false,
        has_whole_table: false,
    };

    const fn or(self, other: Self) -> Self {
        Self {
            has_secret: self.has_secret || other.has_secret,
            has_whole_table: self.has_whole_table || other.has_whole_table,
        }
    }
}

/// Marks the value of a variable, or of a field of a table, as secret. Templates see the value itself. Null, an empty
/// text and a [`PLACEHOLDER`] stay as they are.
#[must_use]
pub fn secret(value: impl Into<Json>) -> Json {
    let value = value.into();
    if value.is_null() || value == "" || value == PLACEHOLDER {
        return value;
    }
    json!({ MARK: value })
}

/// Calls `render`, and returns its result with what the templates that it has rendered expose.
pub fn track_exposure<T>(render: impl FnOnce() -> T) -> (T, Exposure) {
    let outer = EXPOSED.replace(Exposure::NONE);
    let result = render();
    let exposure = EXPOSED.get();
    EXPOSED.set(outer.or(exposure));
    (result, exposure)
}

/// A secret value as a [`Table`] stores it.
#[derive(Debug)]
struct Secret(Value);

impl Object for Secret {}

/// Returns the stored form of `json` if [`secret`] has marked it.
pub(crate) fn from_marked(json: &Json) -> Option<Value> {
    Some(Value::from_object(Secret(crate::from_json(json.get(MARK)?))))
}

/// Returns the value that a table has `stored`, and notes if it is secret.
pub(crate) fn read(stored: &Value) -> Value {
    let Some(Secret(value)) = stored.downcast_object_ref::<Secret>() else {
        return stored.clone();
    };
    READ.set(Exposure {
        has_secret: true,
        ..READ.get()
    });
    value.clone()
}

/// Notes that the current rendering lists the entries of `table`.
pub(crate) fn list(table: &Table) {
    if table.0.values().any(is_secret) {
        READ.set(Exposure {
            has_whole_table: true,
            ..READ.get()
        });
    }
}

/// Calls `render`, which renders `template` with the variables in `context`, and notes what it exposes.
pub(crate) fn observe<T>(template: &str, context: &Value, render: impl FnOnce() -> T) -> T {
    READ.set(Exposure::NONE);
    let result = render();
    let read = READ.get();
    if read.has_secret && can_reveal(template, context) {
        EXPOSED.set(EXPOSED.get().or(read));
    }
    result
}

fn can_reveal(template: &str, context: &Value) -> bool {
    Reads::of(template).is_none_or(|reads| reads.revealed.iter().any(|path| has_secret_at(context, path)))
}

fn is_secret(stored: &Value) -> bool {
    stored.downcast_object_ref::<Secret>().is_some()
}

/// Returns whether the part of a `stored` value at `path` is secret, or has a secret part.
fn has_secret_at(stored: &Value, path: &[String]) -> bool {
    if let Some(table) = stored.downcast_object_ref::<Table>() {
        return match path.split_first() {
            Some((name, rest)) => table.0.get(name).is_some_and(|field| has_secret_at(field, rest)),
            None => table.0.values().any(|field| has_secret_at(field, &[])),
        };
    }
    if let Some(list) = stored.downcast_object_ref::<List>() {
        // The elements of a list have the same fields, whichever the path names.
        let rest = path.get(1..).unwrap_or_default();
        return list.0.iter().any(|element| has_secret_at(element, rest));
    }
    is_secret(stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Variables;

    fn render(template: &str) -> (String, Exposure) {
        let node = json!({ "name": "a", "key": { "private": secret("01".repeat(32)), "public": "02" } });
        let variables = Variables::default()
            .with("nodes", &json!([node]))
            .with_node("a")
            .with("seed", &secret("ab"));
        track_exposure(|| variables.render(template).unwrap())
    }

    #[test]
    fn a_secret_is_exposed_however_the_template_spells_it() {
        assert_eq!(render("{{ seed }}").0, "ab");
        for template in [
            "{{ seed | digest('sha256') | hex }}",
            "{{ node.key.private[2:] | reverse }}",
            "{{ node.key['pri' ~ 'vate'] }}",
            "{{ node.key | tojson }}",
            "{{ node }}",
            "{{ nodes.a.key.private }}",
            "{{ nodes | map(attribute='key') | list | tojson | b64encode }}",
            "{% set key = node.key.private | fromhex %}{{ key | public_key('ed25519') | hex }} {{ key | hex }}",
            "{{ (node.key.private | fromhex | self_signed).private_key }}",
        ] {
            assert!(render(template).1.has_secret, "{template}");
        }
    }

    #[test]
    fn public_values_expose_nothing() {
        for template in [
            "private {{ node.name }} {{ node.key.public }}",
            "{% for node in nodes %}{{ node.key.public }}{% endfor %}",
            "{% if false %}{{ seed }}{% endif %}",
            "{% if seed %}--unlock{% endif %}",
            "{{ node.name }} {{ node.key.private | fromhex | public_key('ed25519') | hex }}",
            "{{ (node.key.private | fromhex | self_signed).certificate }}",
        ] {
            assert_eq!(render(template).1, Exposure::NONE, "{template}");
        }
    }

    #[test]
    fn a_named_field_is_not_the_whole_table() {
        assert!(render("{{ node.key }}").1.has_whole_table);
        assert!(!render("{{ node.key.private }}").1.has_whole_table);
    }
}
