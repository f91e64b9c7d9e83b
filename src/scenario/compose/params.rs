//! Determines the values of a scenario's parameters.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_chain::keys::mnemonic;
use trialnet_model::codes::scenario as code;
use trialnet_secrets as secrets;
use trialnet_template::Templates;

use crate::diag::{Problem, Span};
use crate::raw::{self, At, Named, OptionalKey as _, Parameter, ParameterEntry, ParameterType};

/// The length in bytes from which a text that a template makes of a masked parameter is masked too.
const MIN_DERIVED: usize = 6;

/// The texts that the command line gives to parameters, by parameter name.
pub type Assignments = BTreeMap<String, String>;

/// The parameters of one run, by name.
#[derive(Default)]
pub(crate) struct Values {
    pub(crate) public: IndexMap<String, Value>,
    /// The environment variable of each secret parameter.
    pub(crate) secret: BTreeMap<String, String>,
    /// The value of each masked parameter, by the reference that a stored scenario has in its place.
    pub(crate) masked: BTreeMap<String, String>,
}

impl Values {
    /// Collects the values of a `[params]` table to which [`assign`] and the matrix have been applied.
    pub(crate) fn of(params: Option<&At<Named<ParameterEntry>>>) -> Self {
        let mut values = Self::default();
        for (name, entry) in params.iter().flat_map(|params| &params.value.0) {
            let name = name.value.clone();
            if let Some(Value::String(value)) = entry.0.default.value()
                && is_credential(&name, &entry.0, &value)
            {
                for label in entry.0.env.value().into_iter().chain([format!("params.{name}")]) {
                    values.masked.insert(secrets::reference(&label), value.clone());
                    values
                        .masked
                        .insert(secrets::reference(&format!("{label}:json")), value.clone());
                }
            }
            if is_secret(&entry.0) {
                if let Some(variable) = entry.0.env.value() {
                    values.secret.insert(name, variable);
                }
            } else if let Some(value) = entry.0.default.value() {
                values.public.insert(name, value);
            }
        }
        values
    }

    /// Masks the texts in the `result` of a `template` that has changed a masked parameter, as `| upper` does.
    pub(super) fn mask_derived(&self, template: &str, result: &Value) {
        let known = secrets::current().parameters();
        if known.is_empty() {
            return;
        }
        let syntax = Templates::of_text(template);
        for (name, value) in &self.public {
            let source = list_texts(value).join("\n");
            let shown = known.mask_str(&source);
            if shown == source || !syntax.read_entry("params", name) {
                continue;
            }
            // The label stays the same when a stored scenario is loaded again.
            let label = format!("params.{name}.{:.8}", hex::encode(Sha256::digest(template)));
            for text in list_texts(result) {
                let is_public = shown.contains(text) || template.contains(text);
                if text.len() >= MIN_DERIVED && !is_public && !known.occur_in(text.as_bytes()) {
                    secrets::add(&label, text);
                }
            }
        }
    }
}

fn is_secret(parameter: &Parameter) -> bool {
    parameter.secret.value() == Some(true)
}

/// Returns whether `value` is masked because of the name of the parameter, or of its variable.
fn is_credential(name: &str, parameter: &Parameter, value: &str) -> bool {
    let variable = parameter.env.value().unwrap_or_default();
    parameter.secret.is_none() && (secrets::is_credential(name, value) || secrets::is_credential(&variable, value))
}

fn type_of(parameter: &Parameter) -> ParameterType {
    if let Some(declared) = parameter.r#type.value() {
        return declared;
    }
    let inferred = parameter.default.as_ref().and_then(|value| ParameterType::of(value));
    inferred.unwrap_or(ParameterType::String)
}

/// CI systems define a variable that has no value as empty.
fn read_variable(parameter: &Parameter) -> Option<String> {
    std::env::var(parameter.env.value()?)
        .ok()
        .filter(|text| !text.is_empty())
}

fn read_declarations(root: &DeTable<'_>, out: &mut Vec<Problem>) -> Option<At<Named<ParameterEntry>>> {
    let (key, value) = root.get_key_value("params")?;
    raw::Input::entry(key, value).read(out)
}

fn invalid(span: &Span, message: String, help: impl Into<String>) -> Problem {
    Problem::new(code::PARAMETER, span, message)
        .label("this parameter")
        .help(help)
}

/// Rewrites each parameter as a table whose `default` is its value, so that the document no longer depends on the
/// command line or, except for secrets, on the environment. Adds the secret values to those of this process.
pub(super) fn assign(root: &mut DeTable<'_>, assignments: &Assignments, out: &mut Vec<Problem>) {
    let in_mnemonics = find_mnemonic_templates(root);
    for (name, entry) in read_declarations(root, out)
        .into_iter()
        .flat_map(|params| params.value.0)
    {
        let parameter = &entry.value.0;
        let assigned = assignments.get(&name.value).cloned();
        let assigned = assigned.filter(|text| !refers_to_own_variable(text, parameter));
        if !is_identifier(&name) {
            let help = "use letters, digits and underscores, and start with a letter";
            out.push(invalid(&name.at, format!("invalid parameter name `{name}`"), help));
        }
        if is_secret(parameter) {
            if assigned.is_some() {
                let message =
                    format!("`--set` cannot set the secret `{name}`, because other users can read a command line");
                out.push(invalid(
                    &name.at,
                    message,
                    "set the environment variable that its `env` names",
                ));
            }
            if let (Some(variable), Some(value)) = (parameter.env.value(), read_variable(parameter)) {
                secrets::add(&variable, &value);
            }
            continue;
        }
        if let (Some(false), Some(variable)) = (parameter.secret.value(), parameter.env.value()) {
            secrets::exempt(&variable);
        }
        if assigned.is_some() {
            remove_from_matrix(root, &name);
        }
        let kind = type_of(parameter);
        let (text, variable) = match assigned {
            Some(text) => (Some(text), None),
            None => (read_variable(parameter), parameter.env.value()),
        };
        let given = text.map(|text| parse(&text, kind));
        let mut table = json!({ "type": kind.as_str() });
        let is_given = given.is_some();
        let Some(value) = given.or(parameter.default.value()).map(restore) else {
            continue;
        };
        if is_given && parameter.secret.is_none() && !has_reference(&value) {
            let label = variable.clone().unwrap_or(format!("params.{name}"));
            let is_whole = in_mnemonics.read_entry("params", &name)
                || value.as_str().is_some_and(|text| is_credential(&name, parameter, text));
            // The stored scenario has a reference in its `default`, and reads the variable again.
            if add_secrets(&label, &value, is_whole)
                && let Some(variable) = variable
            {
                table["env"] = variable.into();
            }
        }
        if !has_reference(&value) {
            table["default"] = value;
        } else if let Some(variable) = parameter.env.value() {
            table["env"] = variable.into();
        }
        if let Some(DeValue::Table(params)) = root.get_mut("params").map(Spanned::get_mut) {
            let table = to_toml(&table, &entry.at);
            params.insert(Spanned::new(name.at, name.value.into()), table);
        }
    }
}

/// Returns whether `text`, which a `reproduce` line assigns, only stands for the value of the parameter's variable.
fn refers_to_own_variable(text: &str, parameter: &Parameter) -> bool {
    let variable = parameter.env.value();
    // A part of a value is labeled `VARIABLE.partN`.
    secrets::referenced_variables(text).any(|label| label.split('.').next() == variable.as_deref())
}

/// Returns the templates that give the mnemonics of accounts, in any network.
fn find_mnemonic_templates(root: &DeTable<'_>) -> Templates<'static> {
    let mut networks = Vec::from_iter(root.get("network"));
    networks.extend(values_of(root.get("networks")));
    let accounts = networks
        .into_iter()
        .flat_map(|network| values_of(network.get_ref().get("accounts")));
    let mnemonics = accounts.filter_map(|account| account.get_ref().get("mnemonic")?.get_ref().as_str());
    Templates::of_json(mnemonics.collect())
}

fn values_of<'t, 'i>(table: Option<&'t Spanned<DeValue<'i>>>) -> Vec<&'t Spanned<DeValue<'i>>> {
    let table = table.and_then(|table| table.get_ref().as_table());
    table.into_iter().flatten().map(|(_, value)| value).collect()
}

/// Adds the secrets in the `value` of a parameter to those of this process, under the name `label`. Each of its texts
/// is one if it `is_whole` or a mnemonic, and otherwise may contain some. Returns whether there are any.
fn add_secrets(label: &str, value: &Value, is_whole: bool) -> bool {
    let mut has_any = false;
    for text in list_texts(value) {
        if is_whole || mnemonic::check(text).is_ok() {
            secrets::add(label, text);
            has_any = true;
        } else {
            has_any |= secrets::add_parts(label, text);
        }
    }
    has_any
}

fn list_texts(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(list) => list.iter().flat_map(list_texts).collect(),
        Value::Object(table) => table.values().flat_map(list_texts).collect(),
        _ => Vec::new(),
    }
}

/// Returns the `value` from a stored scenario or a `reproduce` line with the credentials that this process has.
fn restore(value: Value) -> Value {
    match value {
        Value::String(text) => secrets::restore(&text).into(),
        Value::Array(list) => list.into_iter().map(restore).collect(),
        Value::Object(table) => table.into_iter().map(|(key, value)| (key, restore(value))).collect(),
        other => other,
    }
}

/// Returns whether `value` has what a stored scenario has in place of a credential.
fn has_reference(value: &Value) -> bool {
    let mut texts = list_texts(value).into_iter();
    texts.any(|text| secrets::referenced_variables(text).next().is_some())
}

pub(super) fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
}

/// Parses a value from the command line or the environment. Text of another type stays a string, which
/// [`read_values`] reports.
fn parse(text: &str, kind: ParameterType) -> Value {
    match DeValue::parse(text) {
        Ok(value) if kind != ParameterType::String => raw::to_json(value.get_ref()),
        _ if crate::paths::is_explicitly_relative(text) => {
            std::path::absolute(text).map_or_else(|_| text.into(), |path| path.to_string_lossy().into())
        }
        _ => text.into(),
    }
}

fn remove_from_matrix(root: &mut DeTable<'_>, name: &str) {
    let Some(DeValue::Table(matrix)) = root.get_mut("matrix").map(Spanned::get_mut) else {
        return;
    };
    matrix.remove(format!("params.{name}").as_str());
    if let Some(DeValue::Table(params)) = matrix.get_mut("params").map(Spanned::get_mut) {
        params.remove(name);
        if params.is_empty() {
            matrix.remove("params");
        }
    }
    if matrix.is_empty() {
        root.remove("matrix");
    }
}

/// Returns the parameters of one run, and reports those that have no value of their type.
pub(crate) fn read_values(root: &DeTable<'_>, out: &mut Vec<Problem>) -> Values {
    let declarations = read_declarations(root, out);
    for (name, entry) in declarations.iter().flat_map(|params| &params.value.0) {
        out.extend(check_value(name, &entry.0));
    }
    Values::of(declarations.as_ref())
}

fn check_value(name: &At<String>, parameter: &Parameter) -> Option<Problem> {
    let kind = type_of(parameter);
    let help = match (&parameter.default, &parameter.env, is_secret(parameter)) {
        (Some(value), _, false) => {
            let message = format!(
                "the parameter `{name}` has the type {}, but its value is {value}",
                kind.as_str()
            );
            return (!kind.accepts(value)).then(|| invalid(&value.at, message, "correct the value, or change `type`"));
        }
        (None, Some(variable), true) if kind == ParameterType::String && is_identifier(variable) => {
            read_variable(parameter)
                .is_none()
                .then(|| format!("set the environment variable {variable}"))?
        }
        (_, _, true) => {
            let message = format!("the secret `{name}` must be a string that only an environment variable sets");
            let help = format!(
                "write `{name} = {{ secret = true, env = \"{}\" }}`",
                name.to_uppercase()
            );
            return Some(invalid(&name.at, message, help));
        }
        (None, Some(variable), false) => {
            format!("pass `--set {name}=VALUE`, or set the environment variable {variable}")
        }
        (None, None, false) => format!("pass `--set {name}=VALUE`, or add a `default`"),
    };
    let purpose = parameter
        .description
        .as_ref()
        .map(|text| format!(" ({text})"))
        .unwrap_or_default();
    Some(invalid(
        &name.at,
        format!("the parameter `{name}`{purpose} has no value"),
        help,
    ))
}

/// Converts a value to TOML, with `span` for all its parts.
pub(super) fn to_toml(value: &Value, span: &Span) -> Spanned<DeValue<'static>> {
    let converted = match value {
        Value::Null => DeValue::String("".into()),
        Value::Bool(flag) => DeValue::Boolean(*flag),
        Value::String(text) => DeValue::String(text.clone().into()),
        Value::Number(number) => raw::to_number(&number.to_string()),
        Value::Array(list) => DeValue::Array(list.iter().map(|element| to_toml(element, span)).collect()),
        Value::Object(table) => {
            let mut converted = DeTable::new();
            for (key, value) in table {
                converted.insert(Spanned::new(span.clone(), key.clone().into()), to_toml(value, span));
            }
            DeValue::Table(converted)
        }
    };
    Spanned::new(span.clone(), converted)
}
