//! Parses individual values: strings, numbers, durations, lists, maps, and values with several possible types.

use std::borrow::Cow;
use std::ops::Range;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use toml::de::{DeInteger, DeValue};
use trialnet_model::Ms;
use trialnet_model::codes::scenario as code;

use super::RpcRequest;
use super::read::{At, Input, Read, unknown_value};
use crate::diag::Problem;

impl Read for String {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::String(text) = from.value {
            return Some(text.as_ref().to_owned());
        }
        let help = match from.value {
            DeValue::Integer(number) => format!("write `{} = \"{number}\"`", from.name),
            DeValue::Float(number) => format!("write `{} = \"{number}\"`", from.name),
            _ => String::new(),
        };
        from.wrong_type("a string", &help, out);
        None
    }
}

impl Read for bool {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Boolean(value) = from.value {
            return Some(*value);
        }
        from.wrong_type("a boolean", "write `true` or `false`, without quotes", out);
        None
    }
}

impl Read for u64 {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let DeValue::Integer(number) = from.value else {
            let help = match from.value {
                DeValue::String(text) if text.parse::<u64>().is_ok() => {
                    format!("remove the quotes: `{} = {text}`", from.name)
                }
                _ => String::new(),
            };
            from.wrong_type("an integer", &help, out);
            return None;
        };
        let read = parse_u64(number);
        if read.is_none() {
            let message = format!(
                "`{}` must be an integer between 0 and {}, found {number}",
                from.name,
                u64::MAX
            );
            out.push(Problem::new(code::OUT_OF_RANGE, &from.at, message).label("out of range"));
        }
        read
    }
}

fn parse_u64(number: &DeInteger<'_>) -> Option<u64> {
    u64::from_str_radix(number.as_str(), number.radix()).ok()
}

impl Read for f64 {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let read = match from.value {
            DeValue::Float(number) => number.as_str().parse().ok(),
            DeValue::Integer(number) if number.radix() == 10 => number.as_str().parse().ok(),
            _ => None,
        };
        if read.is_none() {
            from.wrong_type("a number", "", out);
        }
        read
    }
}

impl<T: Read> Read for Vec<At<T>> {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let DeValue::Array(array) = from.value else {
            let help = match from.value {
                DeValue::String(text) => format!("wrap the value in a list: `{} = [\"{text}\"]`", from.name),
                DeValue::Table(_) if from.name == "steps" => {
                    "start each step with `[[steps]]`, in double brackets".into()
                }
                _ => "wrap the value in [ ], even if there is only one element".into(),
            };
            from.wrong_type("a list", &help, out);
            return None;
        };
        let read: Vec<Option<At<T>>> = array
            .iter()
            .map(|element| {
                let element = Input {
                    name: from.name,
                    key: element.span(),
                    at: element.span(),
                    value: element.get_ref(),
                };
                element.read(out)
            })
            .collect();
        // The remaining steps are still worth checking if one is invalid, but a partial list of nodes would mean
        // something else.
        if from.name == "steps" {
            return Some(read.into_iter().flatten().collect());
        }
        read.into_iter().collect()
    }
}

/// A duration, written as a string with a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(pub(crate) Ms);

impl Read for Time {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let bad = |message: String, help: String| {
            Problem::new(code::BAD_DURATION, &from.at, message)
                .label("expected a string with a unit")
                .help(help)
        };
        let text = match from.value {
            DeValue::String(text) => text.as_ref(),
            DeValue::Integer(number) => {
                let message = format!("missing unit in duration `{}`", from.name);
                out.push(bad(
                    message,
                    format!("write `{} = \"{number}s\"` for seconds, or \"{number}ms\"", from.name),
                ));
                return None;
            }
            DeValue::Float(number) => {
                let message = format!("missing unit in duration `{}`", from.name);
                let millis = (number.as_str().parse::<f64>().unwrap_or(1.0) * 1000.0).round();
                out.push(bad(
                    message,
                    format!("write `{} = \"{millis}ms\"` for {number} seconds", from.name),
                ));
                return None;
            }
            _ => {
                from.wrong_type(
                    "a duration",
                    "a duration is a string with a unit, such as \"500ms\" or \"1m30s\"",
                    out,
                );
                return None;
            }
        };
        match parse_duration(text) {
            Ok(time) => Some(Self(time)),
            Err(reason) => {
                let help = match text.trim().parse::<u64>() {
                    Ok(number) => format!("write \"{number}s\" for seconds, or \"{number}ms\" for milliseconds"),
                    Err(_) => "valid units are ms, s, m and h, for example \"500ms\", \"5s\" or \"1m30s\"".into(),
                };
                out.push(bad(format!("invalid duration \"{text}\": {reason}"), help));
                None
            }
        }
    }
}

fn parse_duration(text: &str) -> Result<Ms, String> {
    let duration = trialnet_model::duration::parse(text).map_err(|error| error.to_string())?;
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return Err("must be a whole number of milliseconds".into());
    }
    Ok(duration.into())
}

impl JsonSchema for Time {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "duration".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": "^\\s*[0-9]+\\s*[a-zA-Zµ]", "examples": ["500ms", "5s", "1m30s"] })
    }
}

/// A rate in bits per second, written as an integer with a `tc` unit. One kbit is 1000 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) u64);

impl Read for Rate {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let DeValue::String(text) = from.value else {
            from.wrong_type(
                "a rate",
                "a rate is a string with a unit, such as \"500kbit\" or \"10mbit\"",
                out,
            );
            return None;
        };
        let rate = parse_rate(text.trim()).filter(|rate| MIN_RATE <= *rate && *rate <= MAX_RATE);
        if rate.is_none() {
            let message = format!(
                "`{}` must be a rate between \"100kbit\" and \"100mbit\", found \"{text}\"",
                from.name
            );
            let problem = Problem::new(code::OUT_OF_RANGE, &from.at, message)
                .label("invalid rate")
                .help(
                    "use kbit (1000 bits per second) or mbit (1000000), for example \"500kbit\"; to block all \
                     traffic, use `partition` or `isolate`",
                );
            out.push(problem);
        }
        rate.map(Self)
    }
}

/// The range that probes can verify. Below it, the initial burst dominates the measurement. Above it, a small host
/// cannot send enough datagrams.
const MIN_RATE: u64 = 100_000;
const MAX_RATE: u64 = 100_000_000;

fn parse_rate(text: &str) -> Option<u64> {
    let units = [("kbit", 1000), ("mbit", 1_000_000)];
    let (number, unit) = units
        .into_iter()
        .find_map(|(name, unit)| Some((text.strip_suffix(name)?, unit)))?;
    number.trim_end().parse::<u64>().ok()?.checked_mul(unit)
}

impl JsonSchema for Rate {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "rate".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": "^\\s*[0-9]+\\s*(kbit|mbit)\\s*$", "examples": ["500kbit", "10mbit"] })
    }
}

/// How long a killed node stays down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Down {
    For(Ms),
    UntilStart,
}

impl Read for Down {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::String(text) if text == "until-start" => Some(Self::UntilStart),
            DeValue::String(text) if !text.trim_start().starts_with(|first: char| first.is_ascii_digit()) => {
                let known = ["until-start", "a duration such as 5s"];
                out.push(unknown_value(from, text, &known, &[]));
                None
            }
            _ => Time::read(from, out).map(|time| Self::For(time.0)),
        }
    }
}

impl JsonSchema for Down {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "down".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [{ "enum": ["until-start"] }, Time::json_schema(generator)] })
    }
}

/// Link latency: one value for all links, or one per pair of regions (keyed like `eu-us`).
#[derive(Clone, Debug)]
pub(crate) enum Latency {
    Uniform(Time),
    ByRegion(Named<Time>),
}

impl Read for Latency {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Table(_) => Named::read(from, out).map(Self::ByRegion),
            _ => Time::read(from, out).map(Self::Uniform),
        }
    }
}

impl JsonSchema for Latency {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "latency".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [Time::json_schema(generator), Named::<Time>::json_schema(generator)] })
    }
}

/// One voting power for all nodes of a group, or one for each.
#[derive(Clone, Debug)]
pub(crate) enum Power {
    Uniform(u64),
    PerNode(Vec<At<u64>>),
}

impl Read for Power {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Array(_) => Vec::read(from, out).map(Self::PerNode),
            DeValue::Integer(_) => u64::read(from, out).map(Self::Uniform),
            _ => {
                let help = "write `power = 10`, or a list with one number per node: `power = [40, 30, 20, 10]`";
                from.wrong_type("an integer or a list of integers", help, out);
                None
            }
        }
    }
}

impl JsonSchema for Power {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "power".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let number = json_schema!({ "type": "integer", "minimum": 0 });
        json_schema!({ "anyOf": [number, { "type": "array", "items": number }] })
    }
}

/// A table with user-defined keys, in file order.
#[derive(Clone, Debug)]
pub(crate) struct Named<T>(pub(crate) Vec<(At<String>, At<T>)>);

impl<T: Read> Read for Named<T> {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let before = out.len();
        let entries = from.table(&format!("`{}`", from.name), out)?;
        let expected = entries.len();
        let read: Vec<_> = entries
            .into_iter()
            .filter_map(|(key, value)| {
                let name = spanned_name(key.span(), key.get_ref());
                Some((name, Input::entry(key, value).read(out)?))
            })
            .collect();
        // Reject a partial table, because every reference to a dropped name would cause a follow-on error.
        (read.len() == expected || out.len() == before).then_some(Self(read))
    }
}

fn spanned_name(span: Range<usize>, name: &str) -> At<String> {
    At {
        key: span.clone(),
        at: span,
        value: name.to_owned(),
    }
}

impl<T: JsonSchema> JsonSchema for Named<T> {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        format!("named-{}", T::schema_name()).into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object", "additionalProperties": generator.subschema_for::<T>() })
    }
}

/// An arbitrary value, converted to JSON.
#[derive(Clone, Debug)]
pub(crate) struct Json(pub(crate) serde_json::Value);

impl Read for Json {
    fn read(from: &Input<'_, '_>, _out: &mut Vec<Problem>) -> Option<Self> {
        Some(Self(json(from.value)))
    }
}

impl JsonSchema for Json {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "json".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        Schema::default()
    }
}

/// An RPC query: a string, or a table with parameters.
#[derive(Clone, Debug)]
pub(crate) enum RpcQuery {
    Text(String),
    Table(RpcRequest),
}

impl Read for RpcQuery {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Table(_) => RpcRequest::read(from, out).map(Self::Table),
            _ => String::read(from, out).map(Self::Text),
        }
    }
}

impl JsonSchema for RpcQuery {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "question".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [{ "type": "string" }, generator.subschema_for::<RpcRequest>()] })
    }
}

/// Chain-specific configuration by dotted key, whether the keys are quoted or nested.
#[derive(Clone, Debug, Default)]
pub(crate) struct Config(pub(crate) Vec<(At<String>, At<serde_json::Value>)>);

impl Read for Config {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let mut found = Vec::new();
        collect("", from, &mut found, out)?;
        Some(Self(found))
    }
}

fn collect(
    prefix: &str,
    from: &Input<'_, '_>,
    found: &mut Vec<(At<String>, At<serde_json::Value>)>,
    out: &mut Vec<Problem>,
) -> Option<()> {
    for (key, value) in from.table("`config`", out)? {
        let entry = Input::entry(key, value);
        let name = format!("{prefix}{}", entry.name);
        if matches!(entry.value, DeValue::Table(_)) {
            collect(&format!("{name}."), &entry, found, out)?;
            continue;
        }
        let value = At {
            key: entry.key.clone(),
            at: entry.at.clone(),
            value: json(entry.value),
        };
        found.push((spanned_name(key.span(), &name), value));
    }
    Some(())
}

pub(crate) fn json(value: &DeValue<'_>) -> serde_json::Value {
    match value {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix()).map_or_else(
            |_| parse_u64(number).map_or_else(|| number.to_string().into(), Into::into),
            Into::into,
        ),
        DeValue::Float(number) => number
            .as_str()
            .parse::<f64>()
            .map_or(serde_json::Value::Null, Into::into),
        DeValue::Boolean(value) => (*value).into(),
        DeValue::Datetime(when) => when.to_string().into(),
        DeValue::Array(array) => array.iter().map(|element| json(element.get_ref())).collect(),
        DeValue::Table(table) => table
            .iter()
            .map(|(key, value)| (key.get_ref().as_ref().to_owned(), json(value.get_ref())))
            .collect(),
    }
}

impl JsonSchema for Config {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "config".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        assert_eq!(parse_duration("1m30s"), Ok(Ms(90_000)));
        assert_eq!(parse_duration("500ms"), Ok(Ms(500)));
        assert!(parse_duration("5").is_err());
        assert!(parse_duration("10us").is_err());
        assert!(parse_duration("").is_err());
    }
}
