//! Dotted paths into genesis and configuration documents, such as `gov.min_deposit.0.amount`.

use serde_json::{Map, Value};
use trialnet_template::MAX_SEGMENTS;

use crate::genesis::outline::is_reference;

/// A dotted configuration key that cannot be set in the file that it addresses, such as `genesis.json`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{key}` cannot be set: {reason}")]
pub struct PathError {
    /// The key as written in the scenario, including its prefix.
    pub key: String,
    /// Why the key cannot be set, and what would be valid.
    pub reason: String,
    /// Whether the only problem is that a list on the key's path does not exist. If the key was checked against a
    /// placeholder document, it may still be valid in the real file.
    pub missing: bool,
}

impl PathError {
    /// Creates an error for a `key` that is invalid for a `reason` other than a missing list.
    pub fn invalid(key: &str, reason: impl Into<String>) -> Self {
        Self {
            key: key.to_owned(),
            reason: reason.into(),
            missing: false,
        }
    }
}

/// Returns the value at `path`, if there is one.
pub fn get<'a>(document: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(document, |value, segment| match value {
        Value::Array(list) => list.get(index(segment)?),
        _ => value.get(segment),
    })
}

/// Returns the value in `document` at the dotted path `key`, ignoring the key's `prefix`. Missing tables are created,
/// but list elements are not. A new entry holds `null`.
///
/// # Errors
/// If the path is malformed, has an index that is out of range, or continues into a string, number or boolean.
pub fn entry<'a>(document: &'a mut Value, prefix: &str, key: &str) -> Result<&'a mut Value, PathError> {
    let segments: Vec<&str> = key.trim_prefix(prefix).split('.').collect();
    if segments.len() > MAX_SEGMENTS {
        let reason = format!("a key may have at most {MAX_SEGMENTS} dot-separated parts");
        return Err(PathError::invalid(key, reason));
    }
    if segments
        .iter()
        .any(|segment| segment.is_empty() || segment.contains(['[', ']']))
    {
        let reason = "write names and list indices with one dot between them, as in `coins.0.amount`";
        return Err(PathError::invalid(key, reason));
    }
    let mut slot = document;
    for (depth, segment) in segments.iter().enumerate() {
        let parent = format!("{prefix}{}", segments[..depth].join("."));
        if slot.is_null() {
            if index(segment).is_some() {
                let reason = format!("there is no list `{parent}`; check the spelling, or set the whole list");
                return Err(PathError {
                    missing: true,
                    ..PathError::invalid(key, reason)
                });
            }
            *slot = Map::new().into();
        }
        // A reference in a list stands for any number of elements, so the later indices are unknown.
        let elements = slot.as_array().into_iter().flatten();
        let mut up_to_index = elements.take(index(segment).map_or(0, |at| at.saturating_add(1)));
        if is_reference(slot) || up_to_index.any(is_reference) {
            let reason = format!("`{parent}` is too large to edit; set it as a whole, or change the genesis file");
            return Err(PathError::invalid(key, reason));
        }
        slot = match slot {
            Value::Object(table) => table.entry(*segment).or_insert(Value::Null),
            Value::Array(list) => {
                let length = list.len();
                let Some(element) = index(segment).and_then(|at| list.get_mut(at)) else {
                    let reason = format!(
                        "`{parent}` is a list of length {length} and has no element `{segment}`; \
                         indices start at 0, and to add an element set the whole list"
                    );
                    return Err(PathError::invalid(key, reason));
                };
                element
            }
            scalar => {
                let reason = format!("`{parent}` is {scalar}, not a table or a list");
                return Err(PathError::invalid(key, reason));
            }
        };
    }
    Ok(slot)
}

fn index(segment: &str) -> Option<usize> {
    if !segment.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // A number that overflows is still an index, although no list has it.
    Some(segment.parse().unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_traverse_tables_and_lists() {
        let mut document = json!({ "coins": [{ "amount": "1" }, [0]], "ids": {} });
        for key in ["x.coins.0.amount", "x.coins.1.0", "x.ids.5", "x.new.table"] {
            *entry(&mut document, "x.", key).unwrap() = json!(7);
            assert_eq!(get(&document, &key[2..]), Some(&json!(7)));
        }
        assert_eq!(
            document,
            json!({ "coins": [{ "amount": 7 }, [7]], "ids": { "5": 7 }, "new": { "table": 7 } })
        );
    }

    #[test]
    fn invalid_paths_are_rejected_with_their_key() {
        let deep = "a.".repeat(100_000) + "a";
        for (key, reason) in [
            ("coins.1.amount", "`coins` is a list of length 1"),
            ("coins.99999999999999999999999", "list of length 1"),
            ("coins.-1", "no element `-1`"),
            ("coins.amount", "no element `amount`"),
            ("coins.0.amount.x", "`coins.0.amount` is \"1\""),
            ("height.0", "`height` is 5"),
            ("coin.0", "there is no list `coin`"),
            ("coins[0].amount", "as in `coins.0.amount`"),
            ("coins..amount", "one dot"),
            ("", "one dot"),
            (&deep, "at most 32"),
        ] {
            let mut document = json!({ "coins": [{ "amount": "1" }], "height": 5 });
            let error = entry(&mut document, "", key).unwrap_err();
            assert!(error.key == key && error.reason.contains(reason), "{error}");
        }
    }
}
