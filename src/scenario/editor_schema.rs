//! The JSON Schema for editors, which check a file as it is written.
//!
//! A validator reports a failed `anyOf` at the value that has it, with the errors of all alternatives. So the keys of a
//! table are never below an `anyOf`: a misspelled key would be reported far from its place.

use serde_json::{Value, json};
use trialnet_chain::ChainSet;

/// Matches a string that reads a parameter.
const PARAMETER_PATTERN: &str = r"params\.";

/// Returns the JSON Schema that editors use to validate scenario files: [`schema`](crate::schema), but for files that
/// may have parameters in their values, several outcomes, and required keys in another file.
#[must_use]
pub fn editor_schema(chains: &ChainSet) -> Value {
    let mut schema = crate::schema(chains);
    if let Some(root) = schema.as_object_mut() {
        root.retain(|key, _| key != "required" && key != "oneOf");
    }
    let strict = schema["$defs"].clone();
    relax_table(&mut schema, &strict);
    for (name, table) in schema["$defs"].as_object_mut().into_iter().flatten() {
        relax_table(table, &strict);
        if let ("Network" | "NamedNetwork" | "Group", Some(keys)) = (name.as_str(), table.as_object_mut()) {
            keys.remove("required");
        }
    }
    schema
}

fn relax_table(table: &mut Value, definitions: &Value) {
    let properties = table.get_mut("properties").and_then(Value::as_object_mut);
    for (key, value) in properties.into_iter().flatten() {
        let description = value.as_object_mut().and_then(|keys| keys.remove("description"));
        if key == "outcome" && value.get("$ref").is_some() {
            *value = json!({ "anyOf": [value, { "type": "array" }], "items": value });
        }
        relax_value(value, definitions);
        if let Some(description) = description {
            value["description"] = description;
        }
    }
}

/// Lets a parameter stand for the value, unless that is a table.
fn relax_value(value: &mut Value, definitions: &Value) {
    let parameter = json!({ "type": "string", "pattern": PARAMETER_PATTERN });
    if !contains_table(value) {
        *value = json!({ "anyOf": [value, parameter] });
    } else if let Some(choices) = value.get_mut("anyOf").and_then(Value::as_array_mut) {
        choices.push(parameter);
        hoist_table(value, definitions);
    } else if value.get("items").is_some() {
        // `items` applies only to arrays, and `pattern` only to strings.
        let mut types = (value["type"].as_array().cloned()).unwrap_or_else(|| vec![value["type"].clone()]);
        if !types.contains(&"string".into()) {
            types.push("string".into());
            value["pattern"] = PARAMETER_PATTERN.into();
        }
        value["type"] = types.into();
    } else if let Some(entry) = value.get_mut("additionalProperties") {
        relax_value(entry, definitions);
    }
}

/// Moves the keys of the table among the value's `anyOf` choices out of that list. They apply only to objects anyway.
fn hoist_table(value: &mut Value, definitions: &Value) {
    let mut choices = value["anyOf"].as_array_mut().into_iter().flatten();
    let Some(choice) = choices.find(|choice| choice.get("$ref").is_some()) else {
        return;
    };
    let mut table = crate::reference::resolve(choice, definitions).clone();
    *choice = json!({ "type": "object" });
    relax_table(&mut table, definitions);
    for keyword in ["properties", "additionalProperties", "required"] {
        if let Some(rule) = table.get_mut(keyword) {
            value[keyword] = rule.take();
        }
    }
}

/// Returns whether the schema refers to a table with fixed keys, at any depth.
fn contains_table(schema: &Value) -> bool {
    match schema {
        Value::Object(keywords) => keywords.contains_key("$ref") || keywords.values().any(contains_table),
        Value::Array(choices) => choices.iter().any(contains_table),
        _ => false,
    }
}
