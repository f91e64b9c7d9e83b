//! Parses tables and keywords, keeping the span of every value and reporting every error.

use std::fmt;
use std::ops::Deref;

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};
use trialnet_model::codes::scenario as code;

use super::table::{Definitions, Field};
use crate::diag::{Problem, Span, describe_lookalike, did_you_mean};

/// A value with its source spans.
#[derive(Clone, Debug)]
pub(crate) struct At<T> {
    /// The byte range of the TOML key. A list element has no key, so this is the range of the element itself.
    pub(crate) key: Span,
    /// The byte range of the TOML value in the scenario file.
    pub(crate) at: Span,
    pub(crate) value: T,
}

impl<T> At<T> {
    /// Returns `value` with `span` as the location of both its key and its value.
    pub(crate) fn new(span: &Span, value: T) -> Self {
        let (key, at) = (span.clone(), span.clone());
        Self { key, at, value }
    }

    /// Returns `value` with the source spans of `self`.
    pub(crate) fn with<U>(&self, value: U) -> At<U> {
        let (key, at) = (self.key.clone(), self.at.clone());
        At { key, at, value }
    }
}

/// Accessors for a field of a parsed table. Such a field is `None` if its key is absent or its value is invalid.
pub(crate) trait OptionalKey<T> {
    /// Returns a copy of the key's parsed value, without its source location.
    fn value(&self) -> Option<T>
    where
        T: Clone;
    /// Returns the byte range of the TOML key in the scenario file.
    fn key_span(&self) -> Option<&Span>;
}

impl<T> OptionalKey<T> for Option<At<T>> {
    fn value(&self) -> Option<T>
    where
        T: Clone,
    {
        self.as_ref().map(|given| given.value.clone())
    }

    fn key_span(&self) -> Option<&Span> {
        self.as_ref().map(|given| &given.key)
    }
}

impl<T: fmt::Display> fmt::Display for At<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

impl<T> Deref for At<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

/// A type that can be parsed from a TOML value.
pub(crate) trait Read: Sized {
    /// Parses the value. Always reports a problem when it returns `None`.
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self>;
    /// Returns the JSON schema of this type, and adds the schemas of any nested tables to `definitions`.
    fn schema(definitions: &mut Definitions) -> serde_json::Value;
}

/// A TOML value to parse, with its key and spans.
#[derive(Clone, Debug)]
pub(crate) struct Input<'a, 'i> {
    /// The name of the value's TOML key, for error messages.
    pub(crate) name: &'a str,
    /// The byte range of the value's TOML key in the scenario file.
    pub(crate) key: Span,
    /// The byte range of the TOML value in the scenario file.
    pub(crate) at: Span,
    pub(crate) value: &'a DeValue<'i>,
}

impl<'a, 'i> Input<'a, 'i> {
    pub(crate) fn entry(key: &'a Spanned<DeString<'i>>, value: &'a Spanned<DeValue<'i>>) -> Self {
        Self {
            name: key.get_ref().as_ref(),
            key: key.span(),
            at: value.span(),
            value: value.get_ref(),
        }
    }

    pub(crate) fn read<T: Read>(&self, out: &mut Vec<Problem>) -> Option<At<T>> {
        Some(self.locate(T::read(self, out)?))
    }

    /// Returns `value` with the source spans of this entry.
    pub(crate) fn locate<T>(&self, value: T) -> At<T> {
        At {
            key: self.key.clone(),
            at: self.at.clone(),
            value,
        }
    }

    /// Reports that the value does not have the type `expected`, with `help` unless it is empty. Always returns `None`.
    pub(crate) fn wrong_type<T>(&self, expected: &str, help: &str, out: &mut Vec<Problem>) -> Option<T> {
        let actual = describe(self.value);
        let message = format!("invalid type for `{}`: expected {expected}, found {actual}", self.name);
        let mut problem = Problem::new(code::WRONG_TYPE, &self.at, message).label(format!("found {actual}"));
        problem.help = (!help.is_empty()).then(|| help.to_owned());
        out.push(problem);
        None
    }

    /// Returns the entries of this value in file order. Reports a problem and returns `None` if it is not a table.
    pub(crate) fn table(&self, title: &str, out: &mut Vec<Problem>) -> Option<Vec<Self>> {
        let DeValue::Table(table) = self.value else {
            let help = format!(
                "write {title} as a table with one key for each entry: `{}.NAME = …`",
                self.name
            );
            return self.wrong_type("a table", &help, out);
        };
        self.check_count(table.len(), out)?;
        let mut entries: Vec<Self> = table.iter().map(|(key, value)| Self::entry(key, value)).collect();
        // The parser sorts by key; restore the file order.
        entries.sort_by_key(|entry| entry.key.start);
        Some(entries)
    }

    /// Reports this table or list if `count` entries are too many. A parsed step takes tens of kilobytes, and each
    /// network, service and group is validated against all others.
    pub(crate) fn check_count(&self, count: usize, out: &mut Vec<Problem>) -> Option<()> {
        let limit = match self.name {
            "networks" => 32,
            "services" | "components" | "jobs" | "versions" => 256,
            "groups" => 2_000,
            _ if self.name == "steps" || self.value.is_table() => 10_000,
            _ => 100_000,
        };
        if count <= limit {
            return Some(());
        }
        let message = format!("`{}` can have at most {limit} entries, found {count}", self.name);
        out.push(Problem::new(code::OUT_OF_RANGE, &self.key, message).label("too many entries"));
        None
    }

    /// Like [`Self::table`], but replaces each nested table with its entries. Pairs each entry with its dotted key.
    pub(crate) fn dotted_entries(&self, title: &str, out: &mut Vec<Problem>) -> Option<Vec<(String, Self)>> {
        let mut entries = Vec::new();
        for entry in self.table(title, out)? {
            if let DeValue::Table(_) = entry.value {
                let nested = entry.dotted_entries(title, out)?.into_iter();
                entries.extend(nested.map(|(key, inner)| (format!("{}.{key}", entry.name), inner)));
            } else {
                entries.push((entry.name.to_owned(), entry));
            }
        }
        Some(entries)
    }
}

fn describe(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "an integer",
        DeValue::Float(_) => "a float",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date or time",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}

/// Parses the TOML document. After a syntax error, reports only syntax errors and returns `None`, because the recovered
/// tables are unreliable.
pub(crate) fn parse_document<'i>(source: &'i str, out: &mut Vec<Problem>) -> Option<DeTable<'i>> {
    let (root, errors) = DeTable::parse_recoverable(source);
    if !errors.is_empty() {
        report_syntax_errors(source, &errors, out);
        return None;
    }
    Some(root.into_inner())
}

/// Parses the root table of a TOML document as a `T`. Adds any problems to `out`.
pub(crate) fn read<T: Read>(root: DeTable<'_>, out: &mut Vec<Problem>) -> Option<T> {
    let from = Input {
        name: "the scenario",
        key: 0..0,
        at: 0..0,
        value: &DeValue::Table(root),
    };
    T::read(&from, out)
}

/// Reports at most one syntax error per line and five in total. If a delimiter is unclosed, reports only the first,
/// because the others are follow-on errors.
fn report_syntax_errors(source: &str, errors: &[toml::de::Error], out: &mut Vec<Problem>) {
    let mut found: Vec<(Span, &str)> = errors
        .iter()
        .map(|error| (error.span().unwrap_or(0..0), error.message()))
        .collect();
    found.sort_by_key(|(span, _)| span.start);
    let unclosed = found.iter().any(|(_, message)| message.starts_with("unclosed"));
    let mut lines = 0;
    let mut line_end = 0;
    for (span, message) in found {
        if lines == 5 || (unclosed && lines == 1) {
            break;
        }
        // Searching for the line of each error would be quadratic in a long line.
        if span.start < line_end {
            continue;
        }
        let rest = source.get(span.start..).unwrap_or_default();
        line_end = span.start + rest.find('\n').unwrap_or(rest.len()) + 1;
        lines += 1;
        let help = "strings need quotes, lists use [ ], and tables use { } on one line or a [header]; see \
                    https://toml.io";
        let problem = Problem::new(code::SYNTAX, &span, format!("invalid TOML: {message}"));
        let line_start = source
            .get(..span.start)
            .and_then(|before| before.rfind('\n'))
            .unwrap_or(0);
        let line = source.get(line_start..line_end - 1).unwrap_or_default();
        let help = describe_lookalike(line).unwrap_or_else(|| help.to_owned());
        out.push(problem.label("syntax error").help(help));
    }
}

pub(crate) fn missing_key(from: &Input<'_, '_>, title: &str, Field { key, doc, .. }: &Field) -> Problem {
    Problem::new(code::MISSING_KEY, &from.key, format!("missing key `{key}` in {title}"))
        .label(format!("`{key}` is missing"))
        .help(format!("add `{key}`: {}", doc.trim()))
}

pub(crate) fn unknown_value(from: &Input<'_, '_>, value: &str, known: &[&str]) -> Problem {
    let message = format!("invalid value \"{value}\" for `{}`", from.name);
    Problem::new(code::UNKNOWN_VALUE, &from.at, message)
        .label("unknown value")
        .help(did_you_mean(value, known.iter().copied()))
}
