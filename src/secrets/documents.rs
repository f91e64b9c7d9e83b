//! Masks the documents that trialnet reads again. Only their strings change, so they keep their structure.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Secrets;

/// A string in the text of a document.
struct Literal {
    /// Its position, including the quotes.
    at: Range<usize>,
    /// Its content, without escapes.
    text: String,
    is_key: bool,
}

/// A [`Literal`] and its new content.
type Edit = (Literal, String);

impl Secrets {
    /// Masks the strings of a JSON document, which stays valid and keeps its layout. A program will read it, so a name
    /// is not masked only because a variable has it as its value; a run has masked its own output already.
    #[must_use]
    pub fn mask_json<'a>(&self, json: &'a str) -> Cow<'a, str> {
        let secrets = self.filter(|secret| secret.is_parameter || secret.is_part() || !secret.is_name());
        let edits = secrets.mask_json_literals(json);
        if edits.is_empty() {
            return json.into();
        }
        apply(json, edits.iter()).into()
    }

    /// Masks the strings in a value, such as an event or a plan. A string that the value's type needs as it is, such as
    /// a keyword that is also a password, stays.
    #[must_use]
    pub fn mask_value<T: Serialize + DeserializeOwned>(&self, value: T) -> T {
        if self.is_empty() {
            return value;
        }
        let json = to_json(&value);
        parse_edited(&json, &self.mask_json_literals(&json)).unwrap_or(value)
    }

    /// Replaces the references in the strings of a value with the text that they stand for.
    #[must_use]
    pub(super) fn unmask_value<T: Serialize + DeserializeOwned>(&self, value: T) -> T {
        let json = to_json(&value);
        let mut edits = Vec::new();
        for literal in list_json_literals(&json) {
            if let Cow::Owned(restored) = self.unmask(literal.text.as_bytes()) {
                edits.push((literal, String::from_utf8_lossy(&restored).into_owned()));
            }
        }
        parse_edited(&json, &edits).unwrap_or(value)
    }

    /// Masks the strings and the comments of a TOML document, which stays valid and keeps its layout. Any other text
    /// is masked as a whole.
    #[must_use]
    pub fn mask_toml<'a>(&self, text: &'a str) -> Cow<'a, str> {
        let Ok(root) = DeTable::parse(text) else {
            return self.mask_str(text);
        };
        let mut literals = Vec::new();
        add_toml_table(root.get_ref(), &mut literals);
        // Only a key in quotes can be data.
        literals.retain(|literal| text[literal.at.clone()].starts_with(['"', '\'']));
        literals.sort_by_key(|literal| literal.at.start);
        let mut masked = String::new();
        let mut copied = 0;
        for literal in &literals {
            masked += &self.mask_comments(&text[copied..literal.at.start]);
            match self.mask_literal(literal) {
                Some(content) => masked += &quote(&content),
                None => masked += &text[literal.at.clone()],
            }
            copied = literal.at.end;
        }
        (masked + &self.mask_comments(&text[copied..])).into()
    }

    /// Masks the comments in a part of a TOML document that has no strings.
    fn mask_comments(&self, part: &str) -> String {
        let mut masked = String::new();
        for line in part.split_inclusive('\n') {
            let (code, comment) = line.split_at(line.find('#').unwrap_or(line.len()));
            masked += code;
            masked += &self.mask_str(comment);
        }
        masked
    }

    fn mask_json_literals(&self, json: &str) -> Vec<Edit> {
        // Without escapes, each string is in the document as it is.
        if self.is_empty() || !json.contains('\\') && !self.occur_in(json.as_bytes()) {
            return Vec::new();
        }
        let mut edits = Vec::new();
        for literal in list_json_literals(json) {
            if let Some(masked) = self.mask_literal(&literal) {
                edits.push((literal, masked));
            }
        }
        edits
    }

    /// Returns the masked content of a string; `None` if it stays as it is.
    fn mask_literal(&self, literal: &Literal) -> Option<String> {
        let text = &literal.text;
        // A node's response can have a token as a key. No other key may change.
        let is_structure = literal.is_key && (is_field_name(text) || !self.has_more_than_names(text));
        if is_structure || self.is_kept(text) {
            return None;
        }
        match self.mask_str(text) {
            Cow::Borrowed(_) => None,
            Cow::Owned(masked) => Some(masked),
        }
    }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all map keys in the value are strings")
}

/// Parses `json` with those `edits` that its type accepts; `None` if there are none.
fn parse_edited<T: DeserializeOwned>(json: &str, edits: &[Edit]) -> Option<T> {
    let texts: BTreeSet<&str> = edits.iter().map(|(literal, _)| literal.text.as_str()).collect();
    let texts = Vec::from_iter(texts);
    let mut accepted: BTreeSet<&str> = BTreeSet::new();
    let mut parsed = None;
    // Usually all are accepted at once. Otherwise a bisection finds the keywords, so that all else is still masked.
    let mut pending = vec![&texts[..]];
    while let Some(group) = pending.pop().filter(|group| !group.is_empty()) {
        let mut tried = accepted.clone();
        tried.extend(group);
        let selected = edits.iter().filter(|(literal, _)| tried.contains(&*literal.text));
        if let Ok(value) = serde_json::from_str(&apply(json, selected)) {
            parsed = Some(value);
            accepted = tried;
        } else if group.len() > 1 {
            let (first, second) = group.split_at(group.len() / 2);
            pending.extend([first, second]);
        }
    }
    parsed
}

/// Returns `json` with `edits`, which are in the order of the text.
fn apply<'a>(json: &str, edits: impl Iterator<Item = &'a Edit>) -> String {
    let mut edited = String::new();
    let mut copied = 0;
    for (literal, content) in edits {
        edited += &json[copied..literal.at.start];
        edited += &quote(content);
        copied = literal.at.end;
    }
    edited + &json[copied..]
}

/// Writes a string for JSON or TOML. Only TOML forbids the character DEL.
fn quote(text: &str) -> String {
    Value::from(text).to_string().replace('\x7f', "\\u007f")
}

fn list_json_literals(json: &str) -> Vec<Literal> {
    let mut literals = Vec::new();
    let mut position = 0;
    while let Some(skipped) = json[position..].find('"') {
        let start = position + skipped;
        let mut strings = serde_json::Deserializer::from_str(&json[start..]).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else { break };
        position = start + strings.byte_offset();
        literals.push(Literal {
            at: start..position,
            text,
            is_key: json[position..].starts_with(':'),
        });
    }
    literals
}

fn add_toml_table(table: &DeTable<'_>, literals: &mut Vec<Literal>) {
    for (key, value) in table {
        literals.push(Literal {
            at: key.span(),
            text: key.get_ref().to_string(),
            is_key: true,
        });
        add_toml_value(value, literals);
    }
}

fn add_toml_value(value: &Spanned<DeValue<'_>>, literals: &mut Vec<Literal>) {
    match value.get_ref() {
        DeValue::String(text) => literals.push(Literal {
            at: value.span(),
            text: text.to_string(),
            is_key: false,
        }),
        DeValue::Array(list) => {
            for element in list.iter() {
                add_toml_value(element, literals);
            }
        }
        DeValue::Table(table) => add_toml_table(table, literals),
        _ => {}
    }
}

fn is_field_name(key: &str) -> bool {
    key.bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte == b'_' || byte == b'-')
}
