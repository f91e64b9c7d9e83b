//! The keys of `[params]`.

use serde_json::{Value, json};
use toml::de::DeValue;

use super::read::{Input, Read};
use super::table::{Definitions, keywords, tables};
use crate::diag::Problem;

tables! {
    /// A value that differs between runs. Any value of the scenario can read it as `{{ params.NAME }}`.
    Parameter "a parameter" {
        /// The value if neither `--set`, `[matrix]` nor the environment gives one. Without it, one of them must.
        default: Value,
        /// The type of the value. Default: the type of `default`, or else "string".
        r#type: ParameterType,
        /// The environment variable that sets the parameter, unless it is empty.
        env: String,
        /// `true`: the value is masked in all files and output, is read only from `env`, and can be used only in `env`
        /// tables, `expect.log.contains` and an account's `mnemonic`. `false`: it is not masked. Default: a value from
        /// the environment or `--set` is masked if the parameter or its variable is named like a credential.
        secret: bool,
        /// The purpose of the parameter, which is shown if it has no value.
        description: String,
    }
}

keywords! {
    /// The type of a parameter.
    pub(crate) enum ParameterType {
        /// Any text, including a duration or a path.
        String = "string",
        /// A whole number.
        Integer = "integer",
        /// A number that may have a fraction.
        Float = "float",
        /// `true` or `false`.
        Boolean = "boolean",
        /// A TOML list, such as `["a", "b"]`.
        List = "list",
    }
}

impl ParameterType {
    /// Returns the type of `value`; `None` for a table.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        match value {
            Value::String(_) => Some(Self::String),
            Value::Number(number) if number.is_f64() => Some(Self::Float),
            Value::Number(_) => Some(Self::Integer),
            Value::Bool(_) => Some(Self::Boolean),
            Value::Array(_) => Some(Self::List),
            Value::Null | Value::Object(_) => None,
        }
    }

    pub(crate) fn accepts(self, value: &Value) -> bool {
        let is_number = value.is_number() || value.as_str().is_some_and(trialnet_model::number::would_round);
        Self::of(value) == Some(self) || self == Self::Float && is_number
    }
}

/// An entry of `[params]`: a table, or a value that stands for its `default`.
pub(crate) struct ParameterEntry(pub(crate) Parameter);

impl Read for ParameterEntry {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return Parameter::read(from, out).map(Self);
        }
        Some(Self(Parameter {
            default: from.read(out),
            ..Parameter::default()
        }))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        let mut choices = Vec::from(["string", "number", "boolean"].map(|kind| json!({ "type": kind })));
        choices.extend([json!({ "type": "array", "items": {} }), Parameter::schema(definitions)]);
        json!({ "anyOf": choices })
    }
}
