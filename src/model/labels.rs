//! Parses Kubernetes label selectors for client-side matching. The grammar follows the Kubernetes documentation
//! ("Labels and Selectors"), without the numeric comparisons that only node selectors support.

use std::collections::{BTreeMap, BTreeSet};

/// A parsed label selector. The default matches all labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector(Vec<Expression>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Expression {
    In(String, BTreeSet<String>),
    NotIn(String, BTreeSet<String>),
    Exists(String),
    DoesNotExist(String),
}

impl Selector {
    /// Whether the labels of an object satisfy every requirement.
    #[must_use]
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|expression| match expression {
            Expression::In(key, values) => labels.get(key).is_some_and(|value| values.contains(value)),
            Expression::NotIn(key, values) => labels.get(key).is_none_or(|value| !values.contains(value)),
            Expression::Exists(key) => labels.contains_key(key),
            Expression::DoesNotExist(key) => !labels.contains_key(key),
        })
    }
}

/// A part of a label selector that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not a valid label requirement")]
pub struct InvalidRequirement(String);

/// Parses a label selector. An empty selector matches everything.
///
/// # Errors
/// The first invalid requirement.
pub fn parse(text: &str) -> Result<Selector, InvalidRequirement> {
    if text.trim().is_empty() {
        return Ok(Selector::default());
    }
    let mut open = false;
    let parts = text.split(|c: char| {
        open = (open || c == '(') && c != ')';
        c == ',' && !open
    });
    parts
        .map(|part| parse_requirement(part.trim()))
        .collect::<Result<_, _>>()
        .map(Selector)
}

fn parse_requirement(text: &str) -> Result<Expression, InvalidRequirement> {
    let invalid = || InvalidRequirement(text.to_owned());
    let key = |key: &str| {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
        let good = !key.is_empty() && key.chars().all(plain);
        good.then(|| key.to_owned()).ok_or_else(invalid)
    };
    let value = |value: &str| {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let good = value.len() <= 63 && value.chars().all(plain);
        good.then(|| value.to_owned()).ok_or_else(invalid)
    };
    if let Some((head, values)) = text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        let values: BTreeSet<String> = values
            .split(',')
            .map(|one| value(one.trim()))
            .collect::<Result<_, _>>()?;
        let (label, operator) = head.trim().rsplit_once(char::is_whitespace).ok_or_else(invalid)?;
        let label = key(label.trim())?;
        return match operator {
            "in" => Ok(Expression::In(label, values)),
            "notin" => Ok(Expression::NotIn(label, values)),
            _ => Err(invalid()),
        };
    }
    if let Some((label, is)) = text.split_once("!=") {
        return Ok(Expression::NotIn(key(label.trim())?, [value(is.trim())?].into()));
    }
    if let Some((label, is)) = text.split_once("==").or_else(|| text.split_once('=')) {
        return Ok(Expression::In(key(label.trim())?, [value(is.trim())?].into()));
    }
    match text.strip_prefix('!') {
        Some(label) => Ok(Expression::DoesNotExist(key(label.trim())?)),
        None => Ok(Expression::Exists(key(text)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_like_the_api_server() {
        let labels = [("app", "tm"), ("role", "full"), ("example.com/tier", "")];
        let labels: BTreeMap<String, String> = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        for (text, matches) in [
            ("", true),
            ("app=tm", true),
            ("app==tm, role!=validator", true),
            ("app=tm,role=validator", false),
            ("role in (validator, full),app", true),
            ("role notin (full)", false),
            ("zone notin (a,b)", true),
            ("!zone,!app", false),
            ("example.com/tier=", true),
            ("zone!=a", true),
        ] {
            assert_eq!(parse(text).unwrap().matches(&labels), matches, "{text}");
        }
    }

    #[test]
    fn invalid_selectors_are_rejected() {
        for text in [
            "app=node;",
            "a,,b",
            "=x",
            "a in b",
            "a within (b)",
            "in (b)",
            "a b",
            "a=b=c",
            "a=(b",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
