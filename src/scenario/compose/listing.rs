//! Gives spans to the values that trialnet has generated, so that validation can read them like parsed ones.
//!
//! Validation orders keys by their spans, and diagnostics quote the text at a span. So a generated value is also added
//! to a listing, which becomes one of the scenario's source files. The listing is never parsed.

use toml::Spanned;
use toml::de::{DeArray, DeString, DeTable, DeValue};
use toml_edit::{Array, InlineTable, Key, Table, Value};

use crate::diag::Span;
use crate::raw::to_number;
use crate::source::Source;

/// The text of the generated values.
pub(crate) struct Listing {
    /// The offset of the text in the scenario's sources.
    start: usize,
    text: String,
    /// The span that all values get in place of their own.
    shared_span: Option<Span>,
}

impl Listing {
    /// Starts a listing after the last file of `source`, which must include no other before [`Self::include_in`].
    pub(crate) fn after(source: &Source) -> Self {
        Self {
            start: source.next_start(),
            text: String::new(),
            shared_span: None,
        }
    }

    /// Starts a listing whose values all have `span`: that of the key for which they were generated.
    pub(crate) fn at(span: &Span) -> Self {
        Self {
            start: 0,
            text: String::new(),
            shared_span: Some(span.clone()),
        }
    }

    /// Makes the listing a file of `source`, which diagnostics show under `name`.
    pub(crate) fn include_in(self, source: &Source, name: &str) {
        source.include_text(name, &self.text);
    }

    /// Adds text between the keys and values.
    pub(crate) fn add_text(&mut self, text: &str) {
        self.text.push_str(text);
    }

    pub(crate) fn add_key(&mut self, key: &str) -> Spanned<DeString<'static>> {
        let start = self.text.len();
        self.add_text(&Key::new(key).display_repr());
        Spanned::new(self.span_from(start), key.to_owned().into())
    }

    pub(crate) fn add_value(&mut self, value: &Value) -> Spanned<DeValue<'static>> {
        let start = self.text.len();
        let converted = match value {
            Value::String(text) => {
                self.add_text(&text.display_repr());
                DeValue::String(text.value().clone().into())
            }
            Value::Boolean(flag) => {
                self.add_text(&flag.display_repr());
                DeValue::Boolean(*flag.value())
            }
            Value::Datetime(time) => {
                self.add_text(&time.display_repr());
                DeValue::Datetime(*time.value())
            }
            Value::Integer(number) => self.add_number(&number.display_repr()),
            Value::Float(number) => self.add_number(&number.display_repr()),
            Value::Array(list) => DeValue::Array(self.add_list(list)),
            Value::InlineTable(table) => DeValue::Table(self.add_inline_table(table)),
        };
        Spanned::new(self.span_from(start), converted)
    }

    /// Adds a table, such as a step, on a line of its own.
    pub(crate) fn add_table(&mut self, table: &Table) -> Spanned<DeTable<'static>> {
        let start = self.text.len();
        let keys = self.add_inline_table(&table.clone().into_inline_table());
        let span = self.span_from(start);
        self.add_text("\n");
        Spanned::new(span, keys)
    }

    fn add_number(&mut self, digits: &str) -> DeValue<'static> {
        self.add_text(digits);
        to_number(digits)
    }

    fn add_list(&mut self, list: &Array) -> DeArray<'static> {
        let mut elements = DeArray::new();
        self.add_text("[");
        for element in list {
            if !elements.is_empty() {
                self.add_text(", ");
            }
            elements.push(self.add_value(element));
        }
        self.add_text("]");
        elements
    }

    fn add_inline_table(&mut self, table: &InlineTable) -> DeTable<'static> {
        let mut keys = DeTable::new();
        self.add_text("{");
        for (key, value) in table {
            self.add_text(if keys.is_empty() { " " } else { ", " });
            let key = self.add_key(key);
            self.add_text(" = ");
            keys.insert(key, self.add_value(value));
        }
        self.add_text(" }");
        keys
    }

    /// Returns the span of the text that has been added since it had the length `start`.
    fn span_from(&self, start: usize) -> Span {
        match &self.shared_span {
            Some(span) => span.clone(),
            None => self.start + start..self.start + self.text.len(),
        }
    }
}
