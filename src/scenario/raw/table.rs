//! Defines tables and keyword choices, and derives their parsers and their JSON schema.

use serde_json::{Map, Value, json};
use trialnet_model::codes::scenario as code;

use super::read::{Input, missing_key};
use super::spelling::unknown_key;
use super::value::to_json;
use crate::diag::{Problem, Span};

/// The JSON schemas of all scenario tables by table name, which become the schema's `$defs`.
pub(crate) type Definitions = Map<String, Value>;

/// The tables in whose place the value of one key may stand, as (titles, key): `run = "./check.sh"`.
const SHORT_FORMS: [(&[&str], &str); 8] = [
    (
        &["`kill`", "`stop`", "`restart`", "`pause`", "`isolate`", "`start`"],
        "nodes",
    ),
    (&["`run`"], "command"),
    (&["`tx`"], "value"),
    (&["`join`"], "id"),
    (&["`progress`"], "blocks"),
    (&["`height`"], "at_least"),
    (&["`halt`"], "for"),
    (&["`version`"], "equals"),
];

/// The definition of one key of a scenario table: its name, documentation and JSON schema.
pub(crate) struct Field {
    pub(crate) key: &'static str,
    pub(crate) doc: &'static str,
    pub(crate) required: bool,
    pub(crate) schema: fn(&mut Definitions) -> Value,
}

/// The name and the documentation of a TOML table of the scenario language.
pub(crate) trait Table {
    /// The table's name in the JSON schema and the reference documentation.
    const NAME: &str;
    /// How error messages refer to the table.
    const TITLE: &str;
    const DOC: &str;
}

/// A struct whose fields are TOML keys. It is a whole scenario table, or a set of keys that several tables include.
pub(crate) trait Fields: Default {
    fn fields() -> Vec<Field>;
    /// Parses a TOML entry into the field of the same name. Returns `false` if this type has no such field.
    fn read_field(&mut self, entry: &Input<'_, '_>, out: &mut Vec<Problem>) -> bool;
}

/// The keys that a table contains, in file order. Includes unknown keys and those whose values are invalid.
#[derive(Clone, Debug, Default)]
pub(crate) struct PresentKeys(pub(crate) Vec<(String, Span)>);

impl PresentKeys {
    pub(crate) fn has(&self, key: &str) -> bool {
        self.has_any(&[key])
    }

    pub(crate) fn has_any(&self, keys: &[&str]) -> bool {
        !self.among(keys).is_empty()
    }

    /// Returns each of `keys` that the table contains, with its span, in file order.
    pub(crate) fn among<'k>(&self, keys: &[&'k str]) -> Vec<(&'k str, &Span)> {
        let known = |key: &String| keys.iter().copied().find(|known| known == key);
        self.0.iter().filter_map(|(key, at)| Some((known(key)?, at))).collect()
    }

    /// Returns the first key of the table that is not one of `keys`, with its span.
    pub(crate) fn other_than(&self, keys: &[&str]) -> Option<&(String, Span)> {
        self.0.iter().find(|(key, _)| !keys.contains(&key.as_str()))
    }
}

/// Returns the names of the TOML keys that `T` defines.
pub(crate) fn keys_of<T: Fields>() -> Vec<&'static str> {
    T::fields().iter().map(|field| field.key).collect()
}

/// Passes each known entry of a table to `read_field`, and reports unknown and missing keys. Returns the keys that the
/// table contains, or `None` if `from` is not a table.
///
/// Neither this nor [`define_table`] is generic, because each of 150 tables would compile its own copy.
pub(crate) fn read_table(
    from: &Input<'_, '_>,
    title: &str,
    fields: &[Field],
    out: &mut Vec<Problem>,
    read_field: &mut dyn FnMut(&Input<'_, '_>, &mut Vec<Problem>) -> bool,
) -> Option<PresentKeys> {
    if !from.value.is_table() {
        if let Some(field) = find_short_form(title, fields) {
            let (name, mut problems) = (field.key, Vec::new());
            read_field(&Input { name, ..from.clone() }, &mut problems);
            if problems.iter().all(|problem| problem.code != code::WRONG_TYPE) {
                out.append(&mut problems);
                return Some(PresentKeys(vec![(name.to_owned(), from.key.clone())]));
            }
        }
        return from.wrong_type("a table", &suggest_table(from, fields), out);
    }
    let mut present = PresentKeys::default();
    let mut misspelled = Vec::new();
    for entry in from.table(title, out)? {
        present.0.push((entry.name.to_owned(), entry.key.clone()));
        if !(fields.iter().any(|field| field.key == entry.name) && read_field(&entry, out)) {
            let known: Vec<_> = fields.iter().map(|field| (field.key, field.doc)).collect();
            let problem = unknown_key(&entry, title, &known);
            misspelled.extend(problem.meant_key);
            out.push(problem);
        }
    }
    let is_missing = |field: &&Field| field.required && !present.has(field.key) && !misspelled.contains(&field.key);
    let missing = fields.iter().filter(is_missing);
    out.extend(missing.map(|field| missing_key(from, title, field)));
    Some(present)
}

/// Returns the key whose value may stand in place of the table with this `title`.
fn find_short_form<'f>(title: &str, fields: &'f [Field]) -> Option<&'f Field> {
    let (_, key) = SHORT_FORMS.iter().find(|(titles, _)| titles.contains(&title))?;
    fields.iter().find(|field| field.key == *key)
}

/// Returns advice for a value that stands in place of a table with `fields`. It quotes the value under the key that it
/// most likely belongs to, unless the table would still be invalid.
fn suggest_table(from: &Input<'_, '_>, fields: &[Field]) -> String {
    let required: Vec<&Field> = fields.iter().filter(|field| field.required).collect();
    let named = |key: &str| fields.iter().find(|field| field.key == key);
    let likely = match required[..] {
        [] if from.name == "upgrade" => named("to"),
        [] => ["of", "at_least", "equals", "nodes"].into_iter().find_map(named),
        [only] => Some(only),
        _ => None,
    };
    let value = to_json(from.value);
    let fits = |field: &&Field| {
        let schema = (field.schema)(&mut Definitions::new()).to_string();
        match value {
            Value::Number(_) => schema.contains("integer") || schema.contains("number"),
            Value::String(_) => schema.contains("string"),
            Value::Array(_) => schema.contains("array"),
            _ => false,
        }
    };
    match likely.filter(fits) {
        Some(field) => format!("replace the value with `{{ {} = {value} }}`", field.key),
        None => "write its keys and their values in braces".to_owned(),
    }
}

/// Adds the schema of a table to `definitions`, and returns the schema of a value that is such a table.
pub(crate) fn define_table([name, title, doc]: [&str; 3], fields: &[Field], definitions: &mut Definitions) -> Value {
    let mut table = json!({ "type": "object", "description": doc.trim(), "additionalProperties": false });
    for field in fields {
        let property = &mut table["properties"][field.key];
        *property = (field.schema)(definitions);
        property["description"] = field.doc.trim().into();
    }
    let required: Vec<&str> = fields
        .iter()
        .filter(|field| field.required)
        .map(|field| field.key)
        .collect();
    if !required.is_empty() {
        table["required"] = required.into();
    }
    if let Some(Field { key, .. }) = find_short_form(title, fields) {
        table["description"] = format!("{} The value of `{key}` can stand in place of the table.", doc.trim()).into();
    }
    definitions.insert(name.to_owned(), table);
    let reference = json!({ "$ref": format!("#/$defs/{name}") });
    match find_short_form(title, fields) {
        Some(field) => json!({ "anyOf": [reference, (field.schema)(definitions)] }),
        None => reference,
    }
}

/// Defines scenario tables, each as `Name "title in diagnostics" { key: Type, … }`. `key: Type = required` makes a key
/// mandatory, and each final `..field: Group` includes the keys of a [`Fields`] type. The doc comments become the
/// schema and the reference.
macro_rules! tables {
    (@required) => { false };
    (@required required) => { true };
    ($($(#[doc = $doc:literal])* $name:ident $title:literal {
        $($(#[doc = $field_doc:literal])* $field:ident: $type:ty $(= $required:ident)?,)*
        $(..$group:ident: $group_type:ty,)*
    })*) => {$(
        $(#[doc = $doc])*
        #[derive(Default)]
        pub(crate) struct $name {
            $(pub(crate) $field: Option<$crate::raw::read::At<$type>>,)*
            $(pub(crate) $group: $group_type,)*
            pub(crate) present: $crate::raw::table::PresentKeys,
        }

        const _: () = {
            use $crate::diag::Problem;
            use $crate::raw::read::{Input, Read};
            use $crate::raw::table::{Definitions, Field, Fields, Table, define_table, read_table};

            impl Table for $name {
                const NAME: &str = stringify!($name);
                const TITLE: &str = $title;
                const DOC: &str = concat!($($doc),*);
            }

            impl Fields for $name {
                fn fields() -> Vec<Field> {
                    let own: Vec<Field> = vec![$(Field {
                        key: stringify!($field).trim_start_matches("r#"),
                        doc: concat!($($field_doc),*),
                        required: tables!(@required $($required)?),
                        schema: <$type as Read>::schema,
                    }),*];
                    own.into_iter()$(.chain(<$group_type as Fields>::fields()))*.collect()
                }

                #[allow(unused_variables, reason = "a table may have no keys of its own")]
                fn read_field(&mut self, entry: &Input<'_, '_>, out: &mut Vec<Problem>) -> bool {
                    $(if entry.name == stringify!($field).trim_start_matches("r#") {
                        self.$field = entry.read(out);
                    } else)* if !(false $(|| self.$group.read_field(entry, out))*) {
                        return false;
                    }
                    self.present.0.push((entry.name.to_owned(), entry.key.clone()));
                    true
                }
            }

            impl Read for $name {
                fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
                    let (mut table, fields) = (Self::default(), Self::fields());
                    table.present =
                        read_table(from, Self::TITLE, &fields, out, &mut |entry, out| table.read_field(entry, out))?;
                    Some(table)
                }

                fn schema(definitions: &mut Definitions) -> serde_json::Value {
                    define_table([Self::NAME, Self::TITLE, Self::DOC], &Self::fields(), definitions)
                }
            }
        };
    )*};
}
pub(crate) use tables;

/// Defines enums with [`trialnet_model::keywords`], and implements [`Read`](super::Read) for them. `impl A, B` does
/// only the latter, for enums of the model.
macro_rules! keywords {
    (impl $($type:ty),*) => {$(
        impl $crate::raw::read::Read for $type {
            fn read(from: &$crate::raw::read::Input<'_, '_>, out: &mut Vec<$crate::diag::Problem>) -> Option<Self> {
                let text = <String as $crate::raw::read::Read>::read(from, out)?;
                let known: Vec<&str> = Self::VARIANTS.iter().map(|(variant, _)| variant.as_str()).collect();
                let found = known.iter().position(|keyword| *keyword == text);
                out.extend(found.is_none().then(|| $crate::raw::read::unknown_value(from, &text, &known)));
                Some(Self::VARIANTS[found?].0)
            }

            fn schema(_: &mut $crate::raw::table::Definitions) -> serde_json::Value {
                let choices = Self::VARIANTS.iter().map(|(variant, description)| {
                    serde_json::json!({ "const": variant.as_str(), "description": description.trim() })
                });
                serde_json::json!({ "oneOf": choices.collect::<Vec<_>>() })
            }
        }
    )*};
    ($($(#[$meta:meta])* $visibility:vis enum $name:ident $variants:tt)*) => {
        trialnet_model::keywords! { $($(#[$meta])* $visibility enum $name $variants)* }
        $crate::raw::table::keywords!(impl $($name),*);
    };
}
pub(crate) use keywords;
