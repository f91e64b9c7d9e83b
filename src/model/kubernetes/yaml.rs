//! Reads YAML as kubectl does: with the numbers and booleans of YAML 1.1, and with the last of two equal keys.

use serde_json::Value;
pub use serde_saphyr::Error;
use serde_saphyr::{DuplicateKeyPolicy, Options};

fn options() -> Options {
    serde_saphyr::options! {
        with_snippet: false,
        legacy_octal_numbers: true,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
    }
}

/// Parses one document.
///
/// # Errors
/// If `text` is not YAML.
pub fn parse_document(text: &str) -> Result<Value, Error> {
    let mut document = serde_saphyr::from_str_with_options(text, options())?;
    convert_whole_numbers(&mut document);
    Ok(document)
}

/// Returns the objects of a manifest in their order. An item of a list, such as `kind: List`, is an object of its own.
///
/// # Errors
/// If `text` is not YAML.
pub fn parse_objects(text: &str) -> Result<Vec<Value>, Error> {
    let mut objects = Vec::new();
    for mut document in serde_saphyr::from_multiple_with_options::<Value>(text, options())? {
        convert_whole_numbers(&mut document);
        add_objects(document, &mut objects);
    }
    Ok(objects)
}

fn add_objects(mut document: Value, objects: &mut Vec<Value>) {
    let item_kind = document["kind"].as_str().and_then(|kind| kind.strip_suffix("List"));
    let Some(item_kind) = item_kind.filter(|_| document.get("items").is_some()).map(str::to_owned) else {
        objects.extend(Some(document).filter(|document| !document.is_null()));
        return;
    };
    let Value::Array(items) = document["items"].take() else {
        return;
    };
    for mut item in items {
        // The items of a list such as `RoleBindingList` may omit their type.
        if item.is_object() && item["kind"].is_null() && item["apiVersion"].is_null() && !item_kind.is_empty() {
            item["kind"] = item_kind.as_str().into();
            item["apiVersion"] = document["apiVersion"].clone();
        }
        add_objects(item, objects);
    }
}

/// Turns numbers such as `1.0` and `1e3` into integers. Go writes them so, and an integer field takes no other form.
fn convert_whole_numbers(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(convert_whole_numbers),
        Value::Array(list) => list.iter_mut().for_each(convert_whole_numbers),
        Value::Number(number) if number.is_f64() => {
            if let Ok(whole) = number.as_f64().unwrap_or(f64::NAN).to_string().parse::<i64>() {
                *value = whole.into();
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The expected values are those of `kubectl create --dry-run=client --output=json`.
    #[test]
    fn values_are_those_of_kubectl() {
        let text = "mode: 0440\nnew: 0o17\nhex: 0x1F\nwhole: 1.0\npower: 1e3\nhalf: 0.5\nflag: yes\nquoted: '0440'\n\
                    date: 2027-01-01\ntwice: first\ntwice: second\n80: port";
        let expected = json!({
            "mode": 288, "new": 15, "hex": 31, "whole": 1, "power": 1000, "half": 0.5, "flag": true, "quoted": "0440",
            "date": "2027-01-01", "twice": "second", "80": "port",
        });
        assert_eq!(parse_document(text).unwrap(), expected);
    }

    #[test]
    fn lists_stand_for_their_items() {
        let text = "kind: List\nitems:\n- { kind: Pod }\n- { kind: RoleList, apiVersion: r/v1, items: [{}] }\n---\n\
                    # empty\n---\nkind: List\nitems:\n---\nkind: AllowList\n";
        let expected = [
            json!({ "kind": "Pod" }),
            json!({ "kind": "Role", "apiVersion": "r/v1" }),
            json!({ "kind": "AllowList" }),
        ];
        assert_eq!(parse_objects(text).unwrap(), expected);
    }
}
