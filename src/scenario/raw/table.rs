//! Defines tables and keyword choices, and derives their parsers and their JSON schema.

use serde_json::{Map, Value, json};
use toml::de::DeValue;
use trialnet_model::codes::scenario as code;

use super::read::{Input, Read as _, missing_key};
use super::spelling::{meaningless_key, unknown_key};
use super::value::Selectors;
use crate::diag::{Problem, Span};

/// The JSON schemas of all scenario tables by table name, which become the schema's `$defs`.
pub(crate) type Definitions = Map<String, Value>;

/// The definition of one key of a scenario table: its name, documentation and JSON schema.
pub(crate) struct Field {
    pub(crate) key: &'static str,
    pub(crate) doc: &'static str,
    pub(crate) required: bool,
    pub(crate) schema: fn(&mut Definitions) -> Value,
    /// Why the key has no meaning in this table, although similar tables have it. It is then not in the schema.
    pub(crate) refusal: Option<&'static str>,
}

impl Field {
    /// Returns the definition of an optional key.
    pub(crate) fn new(key: &'static str, doc: &'static str, schema: fn(&mut Definitions) -> Value) -> Self {
        Self {
            key,
            doc,
            required: false,
            schema,
            refusal: None,
        }
    }
}

/// The name and the documentation of a TOML table of the scenario language.
pub(crate) trait Table {
    /// The table's name in the JSON schema and the reference documentation.
    const NAME: &str;
    /// How error messages refer to the table.
    const TITLE: &str;
    const DOC: &str;
    /// The key whose value may stand in place of the table, as in `run = "./check.sh"`; empty for none. If it is "of",
    /// or the word "true", then `true` stands for the empty table.
    const MAIN_KEY: &str;
}

/// Returns the title of a table without its backticks.
pub(crate) const fn keyword_of<T: Table>() -> &'static str {
    T::TITLE.split_at(T::TITLE.len() - 1).0.split_at(1).1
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
        let mut found = Vec::new();
        for (key, at) in &self.0 {
            if let Some(known) = keys.iter().find(|known| *known == key) {
                found.push((*known, at));
            }
        }
        found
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

/// The definition of a table, from which it is parsed and described.
///
/// It is not generic, because each of 150 tables would compile its own copy of the methods.
pub(crate) struct Shape {
    name: &'static str,
    title: &'static str,
    doc: &'static str,
    main_key: &'static str,
    fields: Vec<Field>,
}

/// Parses an entry into the field of its name. Returns `false` if there is no such field.
type ReadField<'f> = dyn FnMut(&Input<'_, '_>, &mut Vec<Problem>) -> bool + 'f;

impl Shape {
    /// Returns the definition of the table `T` with these keys.
    pub(crate) const fn of<T: Table>(fields: Vec<Field>) -> Self {
        Self {
            name: T::NAME,
            title: T::TITLE,
            doc: T::DOC,
            main_key: T::MAIN_KEY,
            fields,
        }
    }

    fn field(&self, key: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.key == key)
    }

    fn accepted_fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().filter(|field| field.refusal.is_none())
    }

    /// Returns the table's key that selects nodes, and the other spelling of it, if the table has exactly one of them.
    fn node_key(&self) -> Option<(&Field, &'static str)> {
        match (self.field("nodes"), self.field("node")) {
            (Some(field), None) => Some((field, "node")),
            (None, Some(field)) => Some((field, "nodes")),
            _ => None,
        }
    }

    fn accepts_true(&self) -> bool {
        matches!(self.main_key, "of" | "true")
    }

    /// Passes each known entry of the table to `read_field`, and reports unknown and missing keys. Returns the keys that
    /// the table contains, or `None` if `from` is neither a table nor its short form.
    pub(crate) fn read(
        &self,
        from: &Input<'_, '_>,
        out: &mut Vec<Problem>,
        read_field: &mut ReadField<'_>,
    ) -> Option<PresentKeys> {
        let mut misspelled = Vec::new();
        let present = if from.value.is_table() {
            self.read_entries(from, &mut misspelled, out, read_field)?
        } else {
            self.read_short_form(from, out, read_field)?
        };
        for field in self.fields.iter().filter(|field| field.required) {
            if !present.has(field.key) && !misspelled.contains(&field.key) {
                out.push(missing_key(from, self.title, field));
            }
        }
        Some(present)
    }

    /// Reads the entries of a table, and adds the keys that its unknown ones probably mean to `misspelled`.
    fn read_entries(
        &self,
        from: &Input<'_, '_>,
        misspelled: &mut Vec<&'static str>,
        out: &mut Vec<Problem>,
        read_field: &mut ReadField<'_>,
    ) -> Option<PresentKeys> {
        let mut present = PresentKeys::default();
        for mut entry in from.table(self.title, out)? {
            let written = entry.name;
            if let Some((field, other)) = self.node_key()
                && (written == other || written == field.key)
            {
                entry.name = field.key;
                let is_repeated = present.has(field.key);
                if !narrow_to_one_node(&mut entry, is_repeated, out) {
                    present.0.push((field.key.to_owned(), entry.key));
                    continue;
                }
            }
            present.0.push((entry.name.to_owned(), entry.key.clone()));
            match self.field(entry.name) {
                Some(Field {
                    refusal: Some(reason), ..
                }) => out.push(meaningless_key(written, &entry.key, self.title, reason)),
                Some(_) if read_field(&entry, out) => {}
                _ => {
                    let known: Vec<_> = self.accepted_fields().map(|field| (field.key, field.doc)).collect();
                    let problem = unknown_key(&entry, self.title, &known);
                    misspelled.extend(problem.meant_key);
                    out.push(problem);
                }
            }
        }
        Some(present)
    }

    /// Reads a value that stands in place of the table.
    fn read_short_form(
        &self,
        from: &Input<'_, '_>,
        out: &mut Vec<Problem>,
        read_field: &mut ReadField<'_>,
    ) -> Option<PresentKeys> {
        if self.accepts_true() && from.value.as_bool() == Some(true) {
            return Some(PresentKeys::default());
        }
        let Some(field) = self.field(self.main_key) else {
            return from.wrong_type("a table", "write its keys and their values in braces", out);
        };
        let name = field.key;
        let mut problems = Vec::new();
        read_field(&Input { name, ..from.clone() }, &mut problems);
        if problems.iter().any(|problem| problem.code == code::WRONG_TYPE) {
            let help = format!("write its keys and their values in braces; a single value stands for `{name}`");
            return from.wrong_type("a table", &help, out);
        }
        out.append(&mut problems);
        Some(PresentKeys(vec![(name.to_owned(), from.key.clone())]))
    }

    /// Adds the schema of the table to `definitions`, and returns the schema of a value that is such a table.
    pub(crate) fn define(&self, definitions: &mut Definitions) -> Value {
        let doc = self.doc.trim();
        let mut table = json!({ "type": "object", "description": doc, "additionalProperties": false });
        let mut required = Vec::new();
        for field in self.accepted_fields() {
            let property = &mut table["properties"][field.key];
            *property = (field.schema)(definitions);
            property["description"] = field.doc.trim().into();
            required.extend(field.required.then_some(field.key));
        }
        // The other spelling is a pattern, so that neither the reference nor an editor lists the key twice.
        if let Some((field, other)) = self.node_key().filter(|(field, _)| field.refusal.is_none()) {
            table["patternProperties"][format!("^{other}$")] = Selectors::schema(definitions);
            if field.required {
                required.retain(|key| *key != field.key);
                table["if"] = json!({ "required": [other] });
                table["else"] = json!({ "required": [field.key] });
            }
        }
        if !required.is_empty() {
            table["required"] = required.into();
        }
        let mut forms = vec![json!({ "$ref": format!("#/$defs/{}", self.name) })];
        if let Some(Field { key, schema, .. }) = self.field(self.main_key) {
            table["description"] = format!("{doc} The value of `{key}` can stand in place of the table.").into();
            forms.push(schema(definitions));
        }
        if self.accepts_true() {
            forms.push(json!({ "type": "boolean" }));
        }
        definitions.insert(self.name.to_owned(), table);
        if forms.len() == 1 {
            forms.remove(0)
        } else {
            json!({ "anyOf": forms })
        }
    }
}

/// Checks the entry that selects nodes, and replaces a list of one with its element if the table takes only one node.
/// Returns `false` after it has reported a problem.
fn narrow_to_one_node(entry: &mut Input<'_, '_>, is_repeated: bool, out: &mut Vec<Problem>) -> bool {
    let problem = match entry.value {
        _ if is_repeated => Problem::new(code::NO_EFFECT, &entry.key, "`node` and `nodes` are the same key")
            .label("given twice")
            .help("remove one of them"),
        DeValue::Array(list) if entry.name == "node" => {
            if let [only] = &list[..] {
                entry.at = only.span();
                entry.value = only.get_ref();
                return true;
            }
            Problem::new(code::WRONG_TYPE, &entry.at, "this step acts on exactly one node")
                .label(format!("{} nodes", list.len()))
                .help("write a step for each node")
        }
        _ => return true,
    };
    out.push(problem);
    false
}

/// Defines scenario tables, each as `Name "title in diagnostics" { key: Type, … }`. `= "key"` after the title names
/// the [main key](Table::MAIN_KEY), `key: Type = required` makes a key mandatory, and each final `..field: Group`
/// includes the keys of a [`Fields`] type. The doc comments become the schema and the reference.
macro_rules! tables {
    (@required) => { false };
    (@required required) => { true };
    ($($(#[doc = $doc:literal])* $name:ident $title:literal $(= $main:literal)? {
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
            use $crate::raw::table::{Definitions, Field, Fields, Shape, Table};

            impl Table for $name {
                const NAME: &str = stringify!($name);
                const TITLE: &str = $title;
                const DOC: &str = concat!($($doc),*);
                const MAIN_KEY: &str = concat!($($main)?);
            }

            impl Fields for $name {
                fn fields() -> Vec<Field> {
                    let own: Vec<Field> = vec![$(Field {
                        key: stringify!($field).trim_start_matches("r#"),
                        doc: concat!($($field_doc),*),
                        required: tables!(@required $($required)?),
                        schema: <$type as Read>::schema,
                        refusal: None,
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
                    let mut table = Self::default();
                    let shape = Shape::of::<Self>(Self::fields());
                    table.present = shape.read(from, out, &mut |entry, out| table.read_field(entry, out))?;
                    Some(table)
                }

                fn schema(definitions: &mut Definitions) -> serde_json::Value {
                    Shape::of::<Self>(Self::fields()).define(definitions)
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
