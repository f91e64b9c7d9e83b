//! Reads and changes the parameters of any module, by reflection.
//!
//! Parameters are in the JSON form of Protocol Buffers, except that decimals are written like `"0.5"`. The SDK encodes
//! them as multiples of 10^-18.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::{Value, json};
use trialnet_model::record::release::ModuleSettings;
use trialnet_rpc::{CometClient, Rpc, RpcError};

use super::query::query;
use super::schema::{self, Schema, module_of};
use super::{decimal, proto};

/// The field of a response or of a `MsgUpdateParams` that has the parameters.
const PARAMS: &str = "params";
/// The field in which `gov` is told which of its deprecated tables to return as well.
const PARAMS_TYPE: &str = "params_type";

/// The current parameters of a module.
struct Params {
    /// The protobuf package of the module's query, such as `cosmos.staking.v1beta1`.
    package: String,
    /// The type of `values`.
    kind: MessageDescriptor,
    values: Value,
}

/// Returns the versions and the parameters of all modules of the node behind `rpc`.
pub(super) async fn read_settings(rpc: &Rpc) -> Result<ModuleSettings, RpcError> {
    let mut settings = ModuleSettings::new();
    let method = "/cosmos.upgrade.v1beta1.Query/ModuleVersions";
    let proto::QueryModuleVersionsResponse { modules } = query(rpc, method, &()).await?;
    for proto::ModuleVersion { name, version } in modules {
        settings.insert(format!("modules.{name}"), version.into());
    }
    let schema = Schema::read_types(rpc).await?;
    for (module, params) in read_all(&schema, rpc).await? {
        flatten(format!("{PARAMS}.{module}"), params.values, &mut settings);
    }
    Ok(settings)
}

/// Returns a `MsgUpdateParams` for each module in the table `changes`. It keeps the other parameters as they are now.
pub(super) async fn build_updates(changes: &Value, authority: &str, rpc: &Rpc) -> Result<Vec<proto::Any>, RpcError> {
    let schema = Schema::read_types(rpc).await?;
    let mut all = read_all(&schema, rpc).await?;
    let mut updates = Vec::new();
    for (module, changed) in changes.as_object().into_iter().flatten() {
        let Some(params) = all.remove(module) else {
            let known = all.into_keys().collect::<Vec<_>>().join(", ");
            let reason = format!("no module `{module}` has parameters; the chain's are {known}");
            return Err(RpcError::invalid_response(reason));
        };
        let update = build_update(&schema, params, changed, authority);
        updates.push(update.map_err(|reason| RpcError::invalid_response(format!("`params.{module}`: {reason}")))?);
    }
    Ok(updates)
}

fn build_update(schema: &Schema, mut params: Params, changed: &Value, authority: &str) -> Result<proto::Any, String> {
    let message = schema.message_named(&format!("{}.MsgUpdateParams", params.package));
    let message = message.ok_or("the module has no `MsgUpdateParams`; propose its own `message`")?;
    merge(&mut params.values, changed)?;
    convert_numbers(schema, &params.kind, &mut params.values, &scale_decimal);
    let mut update = match params.values {
        values if message.get_field_by_name(PARAMS).is_some() => json!({ PARAMS: values }),
        // The consensus module has each table as a field of the message.
        Value::Object(mut tables) => {
            tables.retain(|name, _| message.get_field_by_name(name).is_some() && name != "authority");
            if let Some((name, _)) = changed
                .as_object()
                .into_iter()
                .flatten()
                .find(|(name, _)| !tables.contains_key(*name))
            {
                return Err(format!("`MsgUpdateParams` cannot change `{name}`"));
            }
            tables.into()
        }
        _ => return Err("the node's parameters cannot be decoded".to_owned()),
    };
    for signer in schema.signer_fields(&message) {
        update[signer.name()] = authority.into();
    }
    update["@type"] = format!("/{}", message.full_name()).into();
    schema.encode_any(&update)
}

/// Replaces the values in `current` that `changed` names. Fails for a name that `current` lacks.
fn merge(current: &mut Value, changed: &Value) -> Result<(), String> {
    let (Value::Object(fields), Value::Object(changes)) = (&mut *current, changed) else {
        *current = changed.clone();
        return Ok(());
    };
    for (name, value) in changes {
        let Some(field) = fields.get_mut(name) else {
            let known = fields.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Err(format!("no parameter is named `{name}`; there are {known}"));
        };
        merge(field, value)?;
    }
    Ok(())
}

/// Returns the parameters of each module that has any, by the last part of its package name, such as `staking`. Two
/// modules that share it have their whole names.
async fn read_all(schema: &Schema, rpc: &Rpc) -> Result<BTreeMap<String, Params>, RpcError> {
    let mut by_module = BTreeMap::new();
    let mut methods: Vec<_> = schema.queries.iter().filter(|method| is_params_query(method)).collect();
    // A later version of a package replaces an earlier one, and `v1` is later than `v1beta1`.
    methods.sort_by_key(|method| format!("{}~", method.parent_service().package_name()));
    for method in methods {
        if let Some(params) = read_params(schema, method, rpc).await? {
            by_module.insert(module_of(&method.output()), params);
        }
    }
    let short = |module: &str| module.rsplit('.').next().unwrap_or_default().to_owned();
    let names: Vec<String> = by_module.keys().map(|module| short(module)).collect();
    let mut all = BTreeMap::new();
    for (module, params) in by_module {
        let is_unique = names.iter().filter(|name| **name == short(&module)).count() == 1;
        all.insert(if is_unique { short(&module) } else { module }, params);
    }
    Ok(all)
}

fn is_params_query(method: &MethodDescriptor) -> bool {
    method.name().ends_with("Params") && method.input().fields().all(|field| field.name() == PARAMS_TYPE)
}

/// Calls a query for parameters. Returns `None` if the binary only links the module's types.
async fn read_params(schema: &Schema, method: &MethodDescriptor, rpc: &Rpc) -> Result<Option<Params>, RpcError> {
    let request = match method.input().get_field_by_name(PARAMS_TYPE) {
        Some(_) => json!({ PARAMS_TYPE: "deposit" }),
        None => json!({}),
    };
    let request = schema::encode(method.input(), &request).map_err(RpcError::invalid_response)?;
    let client = CometClient::new(rpc.connection());
    let response = match client.query(&schema::path_of(method), &request, None).await {
        Err(RpcError::Refused { .. }) => return Ok(None),
        response => response?,
    };
    let mut kind = method.output();
    let message = DynamicMessage::decode(kind.clone(), &response[..]).map_err(RpcError::invalid_response)?;
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false);
    // A value of a type that the node does not describe can still be compared.
    let values = message.serialize_with_options(serde_json::value::Serializer, &options);
    let mut values = values.unwrap_or_else(|_| json!({ PARAMS: hex::encode(&response) }));
    if let Some(Kind::Message(inner)) = kind.get_field_by_name(PARAMS).map(|field| field.kind()) {
        (kind, values) = (inner, values[PARAMS].take());
    }
    convert_numbers(schema, &kind, &mut values, &unscale_decimal);
    let package = method.parent_service().package_name().to_owned();
    Ok(Some(Params { package, kind, values }))
}

/// The conversion of a decimal between two notations. The flag says whether its field has the type `bytes`.
type Conversion<'a> = &'a dyn Fn(&str, bool) -> Option<String>;

/// Applies `convert` to each decimal in `message`, and quotes the numbers in fields for strings.
fn convert_numbers(schema: &Schema, kind: &MessageDescriptor, message: &mut Value, convert: Conversion<'_>) {
    for field in kind.fields().filter(|field| !field.is_map()) {
        let elements = match message.get_mut(field.name()) {
            Some(Value::Array(list)) => list.as_mut_slice(),
            Some(single) => std::slice::from_mut(single),
            None => continue,
        };
        for element in elements {
            convert_field(schema, &field, element, convert);
        }
    }
}

fn convert_field(schema: &Schema, field: &FieldDescriptor, value: &mut Value, convert: Conversion<'_>) {
    match field.kind() {
        Kind::Message(inner) => convert_numbers(schema, &inner, value, convert),
        kind @ (Kind::String | Kind::Bytes) => {
            if value.is_number() {
                *value = value.to_string().into();
            }
            if schema.options_of(field).custom_type.ends_with("Dec")
                && let Some(converted) = value.as_str().and_then(|text| convert(text, kind == Kind::Bytes))
            {
                *value = converted.into();
            }
        }
        _ => {}
    }
}

/// Converts an encoded decimal such as `500000000000000000` to `0.5`.
fn unscale_decimal(encoded: &str, is_bytes: bool) -> Option<String> {
    let text = match is_bytes {
        true => String::from_utf8(BASE64.decode(encoded).ok()?).ok()?,
        false => encoded.to_owned(),
    };
    let (sign, digits) = text.split_at(usize::from(text.starts_with('-')));
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let padded = format!("{digits:0>width$}", width = decimal::DIGITS + 1);
    let (whole, fraction) = padded.split_at(padded.len() - decimal::DIGITS);
    let number = format!("{sign}{whole}.{}", fraction.trim_end_matches('0'));
    Some(number.trim_suffix('.').to_owned())
}

/// Reverses [`unscale_decimal`].
fn scale_decimal(text: &str, is_bytes: bool) -> Option<String> {
    let (sign, number) = text.split_at(usize::from(text.starts_with('-')));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if number.is_empty() || fraction.len() > decimal::DIGITS {
        return None;
    }
    // Go reads a number with a leading zero as octal.
    let digits = format!("{whole}{fraction:0<width$}", width = decimal::DIGITS);
    let scaled = format!("{sign}{:0>1}", digits.trim_start_matches('0'));
    Some(if is_bytes { BASE64.encode(scaled) } else { scaled })
}

/// Adds each value in the table `value` under its dotted path. A list is one value.
fn flatten(path: String, value: Value, settings: &mut ModuleSettings) {
    match value {
        Value::Object(fields) => {
            for (name, inner) in fields {
                flatten(format!("{path}.{name}"), inner, settings);
            }
        }
        Value::Null => {}
        leaf => drop(settings.insert(path, leaf)),
    }
}

#[cfg(test)]
mod tests;
