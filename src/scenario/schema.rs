//! The JSON Schema for scenario files, generated from the types that parse them.

use serde_json::Value;

use super::raw;

/// Returns the JSON Schema that editors use to validate scenario files.
#[must_use]
pub fn schema() -> Value {
    let mut schema = Value::from(schemars::schema_for!(raw::Scenario));
    remove_null(&mut schema);
    if let Some(root) = schema.as_object_mut() {
        root.insert("title".into(), "Trialnet scenario".into());
    }
    schema
}

/// Removes `null` from a schema recursively: TOML has no null, so an optional value is simply absent.
fn remove_null(value: &mut Value) {
    if let Some(Value::Array(types)) = value.get_mut("type") {
        types.retain(|name| name != "null");
        if let [only] = types.as_slice() {
            value["type"] = only.clone();
        }
    }
    if let Some(Value::Array(choices)) = value.get_mut("anyOf") {
        choices.retain(|choice| choice.get("type") != Some(&Value::from("null")));
        if let [only] = choices.as_slice() {
            let only = only.clone();
            let object = value.as_object_mut().expect("a value with `anyOf` is an object");
            object.remove("anyOf");
            for (key, inner) in only.as_object().into_iter().flatten() {
                object.entry(key.clone()).or_insert_with(|| inner.clone());
            }
        }
    }
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(remove_null),
        Value::Object(members) => members.values_mut().for_each(remove_null),
        _ => {}
    }
}
